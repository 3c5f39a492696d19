#!/usr/bin/env bash
# Client libraries of other people on a node: redis-py and ioredis, from their package registries.
#
#   scripts/redis_clients.sh NODE
#
# With RINGKV_REDIS=HOST:PORT a node that runs there is asked instead, and emptied.
set -euo pipefail
node=$(realpath "$1")
cd "$(dirname "$0")/.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/redis-clients")
mkdir -p "$tools"
[ -x "$tools/bin/python" ] || python3 -m venv "$tools"
"$tools/bin/pip" install --quiet --disable-pip-version-check 'redis>=6,<9'
[ -d "$tools/node_modules/ioredis" ] || npm install --silent --no-audit --no-fund --prefix "$tools" ioredis@5 >/dev/null
cp tests/compat/redis_clients.js "$tools/"
check() { if [ -n "${RINGKV_REDIS:-}" ]; then "$@" "$RINGKV_REDIS"; else scripts/with_node.sh "$node" "$@" REDIS; fi; }
check "$tools/bin/python" -B tests/compat/redis_clients.py
check node "$tools/redis_clients.js"
