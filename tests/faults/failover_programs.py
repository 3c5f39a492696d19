"""The differential test and client libraries run against a follower while the leader is killed. They must notice nothing."""

import subprocess
import sys
import time

from tests.compat.redis_clients import LIBRARIES
from tests.harness.faults import cause
from tests.harness.nodes import Node, cluster
from tests.harness.processes import install, options, run_test

from .failover_redis import settled_leader

# A program may end before the kill. It then runs again, with an earlier kill.
KILLS = 2
RUNS_MAX = 20
# Each program, and how long it runs before the kill.
PROGRAMS = [("tests.compat.redis_diff --seeds 1-35 --resp both", 3.0), ("tests.compat.redis_clients", 1.0)]


def check(nodes: list[Node], program: str, delay_s: float) -> None:
    kills = 0
    for run in range(RUNS_MAX):
        leader = settled_leader(nodes)
        follower = nodes[leader % len(nodes)]
        with subprocess.Popen([sys.executable, "-m", *program.split(), "--ringkv", f"{follower.host}:{follower.redis_port}"]) as process:
            time.sleep(delay_s * 0.7**run)
            if process.poll() is None:
                cause(nodes, "kill", leader)
                kills += 1
                time.sleep(2)
                cause(nodes, "restart", leader)
        assert process.returncode == 0, f"{program} failed, leaders killed: {kills}"
        if kills == KILLS:
            print(f"{program}: passed, leaders killed: {kills}", flush=True)
            return
    raise AssertionError(f"{program} ends before its leader is killed")


def main(_: object) -> None:
    install(*LIBRARIES)
    nodes = cluster(3)
    for program in PROGRAMS:
        check(nodes, *program)


if __name__ == "__main__":
    run_test(main, options(__doc__))
