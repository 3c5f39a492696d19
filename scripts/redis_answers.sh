#!/usr/bin/env bash
# Gives the same random commands to a node and to a real redis-server, and compares their answers.
#
#   scripts/redis_answers.sh NODE [FLAGS...]     flags of tests/compat/redis_diff.py; without, the seeds of the check
#
# With RINGKV_REDIS=HOST:PORT a node that runs there is asked instead, and emptied.
# With RINGKV_STRESS=SEED the node runs in stress mode. All keys are compared again after a restart.
set -euo pipefail
node=$(realpath "$1")
shift
cd "$(dirname "$0")/.."
folder=$(mktemp -d)
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
redis-server --port "$port" --bind 127.0.0.1 --save "" --dir "$folder" >"$folder/redis.log" &
redis=$!
trap 'kill $redis 2>/dev/null || true; rm -rf "$folder"' EXIT
[ $# -gt 0 ] || set -- --seeds 1-35 --commands 300 --resp both
if [ -n "${RINGKV_STRESS:-}" ]; then
    set -- "$@" --stress
    export RINGKV_AGAIN=--restarted
fi
if [ -n "${RINGKV_REDIS:-}" ]; then
    python3 -B tests/compat/redis_diff.py --redis "127.0.0.1:$port" --ringkv "$RINGKV_REDIS" "$@"
    exit
fi
export port
# shellcheck disable=SC2016
scripts/with_node.sh "$node" bash -c 'exec python3 -B tests/compat/redis_diff.py --redis "127.0.0.1:$port" --ringkv "$REDIS" "$@"' words "$@"
