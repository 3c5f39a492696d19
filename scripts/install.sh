#!/usr/bin/env bash
# Installs a node as a service of systemd, and takes it away again.
#
#   scripts/install.sh [--binary FILE] [--with-tune] [--no-start] [--root DIR] [--prefix DIR]
#   scripts/install.sh --uninstall [--purge] [--root DIR] [--prefix DIR]
#
#   --binary FILE   the node (bin/ringkv of a tarball, else target/release/ringkv, which cargo build --release makes)
#   --with-tune     also set the machine up at each of its starts (ringkv-tune.service runs tune.sh --apply)
#   --no-start      install only; `systemctl enable --now ringkv` starts it
#   --root DIR      install below DIR, for an image or a package (DESTDIR means the same): no user is made and nothing is started
#   --prefix DIR    in place of /usr/local; /usr is for packages, and puts the units into /usr/lib/systemd/system
#   --uninstall     stop the node and remove what was installed; data, configuration and user stay
#   --purge         with --uninstall: those too
#
# Installs /usr/local/bin/ringkv, /usr/local/lib/ringkv/{preflight,tune,host}.sh, /etc/systemd/system/ringkv.service and
# ringkv-tune.service, manual pages, completions for bash, zsh and fish, and /etc/ringkv/node.toml unless there is one: an operator's is
# never overwritten. The data are in /var/lib/ringkv. A load generator beside the node is installed as ringkv-loadgen.
# Run again it installs a newer node over the old one and restarts it. Exit codes: 0 done, 1 failed, 2 the command line.
set -euo pipefail
umask 022
here=$(dirname "$(realpath -- "$0")")

usage() {
    sed -n '2,/^set -/ { s/^# \{0,1\}//; /^set -/d; p }' "$0"
}

mode=install binary="" tune="" start=1 purge="" root=${DESTDIR:-} prefix=/usr/local
while [ $# -gt 0 ]; do
    case $1 in
        --binary | --root | --prefix)
            [ -n "${2:-}" ] || { echo "install.sh: $1 wants a word after it" >&2; exit 2; }
            case $1 in --binary) binary=$2 ;; --prefix) prefix=${2%/} ;; *) root=$2 ;; esac
            shift
            ;;
        --with-tune) tune=1 ;;
        --no-start) start="" ;;
        --uninstall) mode=uninstall ;;
        --purge) purge=1 ;;
        --help | -h) usage; exit 0 ;;
        *) echo "install.sh: $1 is not known; see --help" >&2; exit 2 ;;
    esac
    shift
done
[ -z "$purge" ] || [ "$mode" = uninstall ] || { echo "install.sh: --purge goes with --uninstall" >&2; exit 2; }
# The prefix goes into units, where other characters have a meaning.
[[ $prefix =~ ^/[A-Za-z0-9_./-]+$ ]] || { echo "install.sh: --prefix wants an absolute path of letters, digits and _ . - /" >&2; exit 2; }
root=${root%/}
if [ -z "$root" ] && [ "$(id -u)" -ne 0 ]; then
    echo "install.sh: root is needed (sudo), or --root DIR to install into a folder" >&2
    exit 1
fi

user=ringkv
bin=$root$prefix/bin/ringkv
lib=$root$prefix/lib/ringkv
pages=$root$prefix/share/man/man1
units=$root/etc/systemd/system
declare -A completions=(
    [bash]=$root$prefix/share/bash-completion/completions/ringkv
    [zsh]=$root$prefix/share/zsh/site-functions/_ringkv
    [fish]=$root$prefix/share/fish/vendor_completions.d/ringkv.fish
)
if [ "$prefix" = /usr ]; then
    units=$root/usr/lib/systemd/system
    completions[zsh]=$root/usr/share/zsh/vendor-completions/_ringkv
fi
config=$root/etc/ringkv
data=$root/var/lib/ringkv

# manager WORD...: systemctl, where this is about the running system and systemd runs it.
manager() {
    [ -z "$root" ] && [ -d /run/systemd/system ] || return 0
    systemctl "$@"
}

make_user() {
    [ -z "$root" ] || return 0
    getent passwd "$user" >/dev/null ||
        useradd --system --user-group --no-create-home --home-dir /var/lib/ringkv --shell /usr/sbin/nologin "$user"
}

# put FILE: standard input becomes a file that all may read.
put() {
    mkdir -p -- "${1%/*}"
    cat >"$1"
}

# The installed program prints its manual pages and completions.
install_help() {
    local command shell
    rm -f -- "$pages"/ringkv-*.1.gz
    "$bin" man | gzip -9n | put "$pages/ringkv.1.gz"
    for command in $("$bin" man | sed -n 's/\\-/-/g; s/^ringkv-\([a-z-]*\)(1)$/\1/p'); do
        "$bin" man "$command" | gzip -9n | put "$pages/ringkv-$command.1.gz"
    done
    for shell in "${!completions[@]}"; do "$bin" completion "$shell" | put "${completions[$shell]}"; done
}

install_all() {
    if [ -z "$binary" ] && [ -e "$here/../bin/ringkv" ]; then
        binary=$here/../bin/ringkv
    elif [ -z "$binary" ]; then
        local target=${CARGO_TARGET_DIR:-$here/../target}
        binary=$target/release/ringkv
    fi
    if ! [ -x "$binary" ]; then
        echo "install.sh: there is no $binary; make it (cargo build --release), or name one with --binary" >&2
        exit 1
    fi
    # A program that does not run here must not replace one that does.
    "$(realpath -- "$binary")" --version >/dev/null || { echo "install.sh: $binary does not run on this machine" >&2; exit 1; }
    make_user
    install -D -m 0755 -- "$binary" "$bin"
    # A tarball has the first name, and cargo builds the second.
    for generator in "$(dirname -- "$binary")"/{ringkv-loadgen,loadgen}; do
        if [ -f "$generator" ] && [ -x "$generator" ]; then
            install -m 0755 -- "$generator" "$bin-loadgen"
            break
        fi
    done
    for script in preflight.sh tune.sh; do install -D -m 0755 -- "$here/$script" "$lib/$script"; done
    install -D -m 0644 -- "$here/host.sh" "$lib/host.sh"
    for unit in ringkv{,-tune,-archive,-mirror,-ship}.service ringkv-snapshot.{service,timer}; do
        sed "s|/usr/local/|$prefix/|" "$here/systemd/$unit" | put "$units/$unit"
    done
    install_help
    if ! [ -e "$config/node.toml" ]; then
        install -d -m 0750 -- "$config"
        install -m 0640 -- "$here/systemd/node.toml" "$config/node.toml"
        [ -n "$root" ] || chown -R "root:$user" "$config"
    fi
    manager daemon-reload
    [ -z "$tune" ] || manager enable --now ringkv-tune.service
    if [ -z "$start" ] || [ -n "$root" ]; then
        echo "installed; systemctl enable --now ringkv starts it"
    elif [ -d /run/systemd/system ]; then
        manager enable ringkv.service
        manager restart ringkv.service
        echo "installed and serving; journalctl -u ringkv shows what it says"
    else
        echo "installed; systemd does not run here, so: $bin --config $config/node.toml"
    fi
    echo "is this machine fit for it: $lib/preflight.sh"
}

uninstall_all() {
    if [ -e "$units/ringkv.service" ]; then manager disable --now ringkv.service; fi
    if [ -e "$units/ringkv-tune.service" ]; then manager disable --now ringkv-tune.service; fi
    if [ -e "$units/ringkv-snapshot.timer" ]; then manager disable --now ringkv-snapshot.timer; fi
    for unit in ringkv-{archive,mirror,ship}.service; do
        if [ -e "$units/$unit" ]; then manager disable --now "$unit"; fi
        rm -f -- "$units/$unit"
    done
    rm -f -- "$units"/ringkv{,-tune,-snapshot}.service "$units/ringkv-snapshot.timer" "$bin"{,-loadgen} "$lib"/{preflight,tune,host}.sh
    rm -f -- "$pages/ringkv.1.gz" "$pages"/ringkv-*.1.gz "${completions[@]}"
    if [ -d "$lib" ]; then rmdir --ignore-fail-on-non-empty -- "$lib"; fi
    manager daemon-reload
    if [ -z "$purge" ]; then
        echo "removed; data ($data) and configuration ($config) are kept: --uninstall --purge removes them too"
        return
    fi
    rm -rf -- "$data" "$config" "$units"/ringkv{,-tune,-snapshot}.service.d
    if [ -z "$root" ] && getent passwd "$user" >/dev/null; then userdel "$user"; fi
    echo "removed, with data, configuration and user"
}

"${mode}_all"
