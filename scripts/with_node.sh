#!/usr/bin/env bash
# Runs a command beside a fresh node on a temporary data folder, then ends the node and demands a clean end.
#
#   scripts/with_node.sh BINARY COMMAND...
#
# In the command, HOST, PORT, ADMIN and REDIS (host:port) stand for the node's addresses: as variables, and as words of their own.
# With RINGKV_SPREAD=1 all its databases are spread over two cores, and no keys are kept together. With RINGKV_SPREAD=nodes it is the
# first of three nodes, over which they are spread. With RINGKV_AGAIN=WORD the node is killed and started again after the command,
# which then runs once more with that word behind it.
set -euo pipefail
# shellcheck source=scripts/node.sh
. "$(dirname "$0")/node.sh"
binary=$1
shift
folder=$(mktemp -d "${TMPDIR:-/tmp}/ringkv-node.XXXXXX")
end() { if [ "${RINGKV_SPREAD:-}" = nodes ]; then stop_node || true; else kill_node; fi; }
trap 'end; rm -rf "$folder"' EXIT

start() {
    case ${RINGKV_SPREAD:-} in
        "") start_node "$binary" "$folder/data" --memory 64MiB ;;
        nodes) start_cluster "$binary" "$folder/data" ;;
        *)
            cores=$(python3 -c 'import os; print(*sorted(os.sched_getaffinity(0))[:2], sep=",")')
            start_node "$binary" "$folder/data" --memory 128MiB --cores "$cores"
            ;;
    esac
}

run() {
    export HOST=$node_host PORT=$node_port ADMIN=$node_admin REDIS=$node_redis
    words=()
    for word in "$@"; do
        case $word in
            HOST | PORT | ADMIN | REDIS) words+=("${!word}") ;;
            *) words+=("$word") ;;
        esac
    done
    code=0
    "${words[@]}" || code=$?
    if [ "$code" -ne 0 ]; then
        tail -n 20 "$folder/data.log/err" >&2
        exit "$code"
    fi
}

start
if [ -n "${RINGKV_SPREAD:-}" ]; then
    for database in {0..15}; do
        # A new cluster may have no leader yet, or change it.
        tries=0
        until "$binary" database spread "$database" --queues-too --port "$node_port" >/dev/null; do
            [ $((tries += 1)) -lt 60 ] || exit 1
            sleep 1
        done
    done
fi
run "$@"
if [ -n "${RINGKV_AGAIN:-}" ]; then
    end
    start
    run "$@" "$RINGKV_AGAIN"
fi
stop_node || { echo "the node ended with code $?" >&2; tail -n 20 "$folder/data.log/err" >&2; exit 1; }
