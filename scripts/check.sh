#!/usr/bin/env bash
# The one check, for people and for CI: if it passes here, it passes there.
#
#   scripts/check.sh            all steps
#   scripts/check.sh NAME...    only these steps or groups of steps, as in `scripts/check.sh clippy tests`
#
# Each step's output goes to check/NAME.log in cargo's target folder, and is shown when the step fails; the others run on. At the end
# stands the time of each step, the slowest last, and "N passed, N failed" over all tests and steps. With CI=true a skipped step or
# test is a failed one.
#
#   RINGKV_SEEDS           seeds that the simulator runs (50)
#   RINGKV_CLUSTER_SEEDS   seeds of clusters (40)
#   RINGKV_NEXT_SEEDS      seeds of clusters of programs of two versions (20)
#   RINGKV_DATABASE_SEEDS  seeds of a cluster's databases (20)
#   RINGKV_SPREAD_SEEDS    seeds of databases that are spread over a cluster (10)
#   RINGKV_CONFLICT_SEEDS  seeds of namespaces with conflict policies (10)
#   RINGKV_STRICT_SEEDS    seeds of strict namespaces (15)
#   RINGKV_STRESS_SEEDS    seeds in stress mode (40)
set -euo pipefail
cd "$(dirname "$0")/.."
command -v python3 >/dev/null || { echo "scripts/check.sh needs python3" >&2; exit 1; }
exec python3 -B scripts/check.py "$@"
