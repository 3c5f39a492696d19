#!/usr/bin/env bash
# The full tier of tests, for people and for CI. `cargo test` is the quick tier. CONTRIBUTING.md names the packages that this needs.
#
#   scripts/check.sh                  the next three steps
#   scripts/check.sh lint             rustfmt, shellcheck, ruff, mypy and ansible-lint
#   scripts/check.sh api              the client without the server, the examples of its manual and of rustdoc, and `cargo package`
#   scripts/check.sh tests [NAME...]  clippy, and all tests with all their seeds; or the tests whose names contain a NAME
#   scripts/check.sh search [SECONDS] fresh seeds of each kind of simulation, for this time in all (600)
#
# A test or lint whose program is missing is skipped. With CI=true it fails.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1
failed=()
# Steps that run beside the tests. Alone they would leave CPUs idle.
beside=()

run() {
    echo "[$SECONDS s] $*"
    "$@" || { failed+=("$*") && false; }
}

if_installed() {
    if [ "${CI:-}" = true ] || command -v "$1" >/dev/null; then run "$@"; else echo "SKIPPED: $1 is not installed"; fi
}

lint() {
    run cargo fmt --all --check
    run rustfmt --edition 2024 --check client/python/src/lib.rs bench/clients/src/main.rs
    if_installed shellcheck -x .ci/* scripts/*.sh scripts/debian/* scripts/ansible/roles/*/files/*.sh tests/packaging/*.sh
    if_installed ruff check
    if_installed mypy
    cd scripts/ansible && if_installed ansible-lint -q
    cd ../.. || exit 1
}

# Checks examples in a crate outside the workspace. It has only the dependencies of the Nth such block in the client's README.
outside() (
    crate=$(mktemp -d) && trap 'rm -r "$crate"' EXIT
    mkdir -p "$crate/src/bin" && cp "${@:2}" "$crate/src/bin" && cp Cargo.lock "$crate" || exit
    printf '[package]\nname = "outside"\nedition = "2024"\n[workspace]\n[profile.dev]\ndebug = false\n' >"$crate/Cargo.toml"
    awk -v n="$1" '/^```/ { on = /toml/ && ++seen == n; next } on' client/README.md | sed "s|\.\./ringkv|$PWD|" >>"$crate/Cargo.toml"
    cargo check --quiet --offline --manifest-path "$crate/Cargo.toml" --target-dir "${CARGO_TARGET_DIR:-target}"
)

api() {
    local client=(cargo check --quiet --locked -p ringkv --no-default-features --features)
    run "${client[@]}" client
    run "${client[@]}" tokio --examples
    run outside 1 client/examples/{tour,cache,queue}.rs
    run outside 2 client/examples/*.rs
    run cargo test --quiet --locked --doc
    run cargo package --quiet --workspace --no-verify --allow-dirty
}

tests() {
    cargo nextest --version >/dev/null 2>&1 || { echo "the full tier needs cargo-nextest; see CONTRIBUTING.md" >&2 && exit 1; }
    run cargo test --quiet --locked --no-run --lib --test '*' --benches --examples || return
    local chosen=(--locked --cargo-quiet --lib --test '*' --run-ignored all "$@") part
    [ -n "$(cargo nextest list "${chosen[@]}")" ] || { echo "no test has such a name: $*" >&2 && exit 2; }
    local nextest=(cargo nextest run "${chosen[@]}" --no-tests pass --profile)
    local -A pids
    export RINGKV_SEEDS=${RINGKV_SEEDS:-all} NEXTEST_SHOW_PROGRESS=none
    # Tests add a line here when they skip themselves.
    RINGKV_SKIPPED=$(mktemp) && export RINGKV_SKIPPED
    trap 'kill "${pids[@]}" 2>/dev/null; wait; exit 130' INT TERM
    echo "[$SECONDS s] cargo nextest run"
    nice -n 19 "${nextest[@]}" compute &
    pids[compute]=$!
    "${nextest[@]}" processes &
    pids[processes]=$!
    RINGKV_IO=epoll "${nextest[@]}" epoll &
    pids[epoll]=$!
    for part in "${beside[@]}"; do
        nice -n 10 scripts/check.sh "$part" &
        pids[$part]=$!
    done
    for part in "${!pids[@]}"; do
        wait "${pids[$part]}" || failed+=("the part $part")
    done
    grep . "$RINGKV_SKIPPED"
    rm "$RINGKV_SKIPPED"
}

search() {
    local seconds=${1:-600} kind
    local kinds=("" --cluster "--cluster --upgrades" --conflicts --databases --spread --strict --stress --crowds
        --overload --clients --archives --regions)
    [[ $seconds =~ ^[1-9][0-9]{0,8}$ ]] || { echo "search takes a number of seconds, not $seconds" >&2 && exit 2; }
    run cargo build --locked --profile sim --package ringkv-sim || return
    for kind in "${kinds[@]}"; do
        # shellcheck disable=SC2086 # A kind has up to two flags.
        run cargo --quiet sim $kind --seconds $(((seconds - 1) / ${#kinds[@]} + 1))
    done
}

[ "${1:-}" = search ] || source .ci/env
case ${1:-} in
    "") lint; beside=(api); tests ;;
    lint | api | tests | search) "$@" ;;
    -h | --help) sed -n '2,/^set/s/^# \?//p' scripts/check.sh && exit ;;
    *) tests "$@" ;;
esac
for step in "${failed[@]}"; do echo "FAILED: $step"; done
[ ${#failed[@]} -eq 0 ] && echo "[$SECONDS s] ${1:-all} passed"
