#!/usr/bin/env bash
# The memcached port of a node beside memcached itself, and under other people's clients: memccapable, pymemcache and Django.
#
#   scripts/memcached.sh NODE [FLAG...]     the flags go to memcached_diff.py
set -euo pipefail
binary=$(realpath "$1")
shift
cd "$(dirname "$0")/.."
# shellcheck source=scripts/node.sh
. scripts/node.sh
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/memcached-clients")
[ -x "$tools/bin/python" ] || python3 -m venv "$tools"
"$tools/bin/python" -c 'import django, pymemcache, pytest' 2>/dev/null ||
    "$tools/bin/pip" install --quiet --disable-pip-version-check --no-compile 'pymemcache>=4,<5' 'django>=4.2,<6' 'pytest>=8,<10'
folder=$(mktemp -d "${TMPDIR:-/tmp}/ringkv-memcached.XXXXXX")
peer=""
trap 'kill_node; [ -z "$peer" ] || kill "$peer"; rm -rf "$folder"' EXIT

start_node "$binary" "$folder/data" --memory 64MiB --memcached-port 0 --redis-durability interval
port=$(sed -n 's/^ready .*memcached=[^ ]*:\([0-9]*\).*/\1/p' "$folder/data.log/out")
# memcached draws a port, and writes it to this file.
MEMCACHED_PORT_FILENAME=$folder/port memcached -l 127.0.0.1 -p -1 -U 0 -t 1 -u "$(id -un)" &
peer=$!
until [ -s "$folder/port" ]; do
    kill -0 "$peer"
    sleep 0.05
done
python3 -B tests/compat/memcached_diff.py "$port" "$(sed -n 's/^TCP INET: //p' "$folder/port")" "$@"
memccapable -h 127.0.0.1 -p "$port" -t 60
"$tools/bin/python" -B tests/compat/memcached_clients.py "$port"
# pymemcache's own integration tests come with it. Three are left out: that of TLS needs certificates which the package lacks,
# test_misc needs `stats cachedump` and `cache_memlimit`, and one wants a value of 5 MiB to be refused.
tests=$("$tools/bin/python" -c 'import pymemcache; print(pymemcache.__path__[0])')/test
"$tools/bin/python" -B -m pytest "$tests/test_integration.py" --server 127.0.0.1 --port "$port" --quiet --disable-warnings \
    -p no:cacheprovider -k 'not (test_tls or test_misc or test_get_set_large and True)'
stop_node
