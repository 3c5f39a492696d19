#!/usr/bin/env bash
# Races ringkv against Redis, memcached, RocksDB and the bare disk on this machine, server and load on a CPU each, and prints the ratios.
#
#   scripts/bench.sh [ROW...]      rows: machine cpu hop million durable memory disk, and by name only cluster (three nodes against one, and
#                                  against Redis with two replicas), overwrite (some 20 minutes), share (40M keys, 60 GB of
#                                  disk, some 25 minutes), knobs (what the flags of tuning.md give), redis (what Redis programs
#                                  get, some 15 minutes), larger (its last part: collections of four times the memory, beside
#                                  Kvrocks), growing (resident memory while each type grows), strict (the databases of three
#                                  nodes), tls, memcached (its port), conflicts (CRDTs and siblings), instructions (counted by valgrind),
#                                  spread (one database on two cores), groups (one database on several nodes, some 40 minutes; its
#                                  parts are groups-three, -growth, -scaling, -size, -simulated, -tail, -resident, -away,
#                                  -masters, -unpipelined, -readonly, -queues, -joins, -backup and -bulk),
#                                  overview (the first table of docs/reference/performance.md; writes target/figures/overview.md),
#                                  commands (every data command at three sizes; RINGKV_COMMANDS may name some),
#                                  earlier (pipelines beside another build; its parts are earlier-lone, -cores and -nodes),
#                                  apps (twenty ordinary uses beside Redis 8; its parts are apps-spread and -unspread),
#                                  json (JSON documents and Bloom filters, over strings and sets),
#                                  cold (nine times as much data as memory; its parts are cold-nodes, -compression and -logs),
#                                  crowds (10,000 clients, and slow ones, at three nodes; its parts are crowds-256MiB and -2GiB),
#                                  clients (the native clients at six nodes, beside redis-rs and redis-py; its parts are
#                                  clients-routing and -cpu),
#                                  fleet (20 nodes, the p99 at half load, and the costs of a spread database; its parts
#                                  are fleet-balance, -latency and -costs),
#                                  feed (the change feed, archives and mirrors; its parts are feed-instructions, -build, -costs,
#                                  -lag, -loss, -replay, -restore and -regions),
#                                  regions (linked namespaces, and their archive; it needs root),
#                                  owner (three cores of docs/operations/sizing.md at their full size, beside bare servers and
#                                  Kvrocks; 55 GB of disk, nearly an hour; the limit on Kvrocks's memory needs root),
#                                  heal (six nodes scrub, and mend flipped bits), tenants (a polite one beside one that floods),
#                                  overload (three nodes at up to five times their highest rate; draws target/figures/overload.svg;
#                                  its parts are overload-rates, -namespaces and -tiny),
#                                  partitions (a strict namespace), tail (p99 against rate; draws target/figures/tail.svg)
#                                  and import (RDB files and --follow; sizes of files may follow, as in `import 1G 10G`)
#   scripts/bench.sh figures [ROW...]
#                                  the storage engine alone; rows: dsync fill reads restart expiry slow_reader sim. Writes figures.json
#
# Peers are Debian's packages redis-server, memcached, rocksdb-tools and fio, and kvrocks (from conda-forge, say). A row whose peer is
# missing says so. Writes
# target/figures/bench.json, and for `million` the report target/figures/million.html. Exit code 0 only if every goal was reached.
#
#   RINGKV           the program, with loadgen, bare, gaps and dsync beside it; without it, cargo builds a release
#   RINGKV_SCALE     shrinks keys and times for a quick look: 0.02 is enough to see every row run (1)
#   RINGKV_PEERS     no leaves the peers out
#   RINGKV_EARLIER   another ringkv program, with which `earlier`, `instructions`, `feed-instructions` and `regions` compare
#   RINGKV_EARLIER_TREE   a checkout of another release; `feed-build` then builds both from nothing
#   RINGKV_FIGURES   folder for the data (target/figures); it must lie on the disk that is to be measured, with some 40 GiB free
set -euo pipefail
case ${1:-} in --help | -h) sed -n '2,/^set -/s/^# \{0,1\}//p' "$0"; exit ;; esac
cd "$(dirname "$0")/.."
python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || { echo "bench.sh needs Python 3.15 as python3" >&2; exit 2; }
exec python3 -B -m bench.suites.bench "$@"
