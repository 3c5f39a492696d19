"""Programs that know one Redis, while its leader is killed again and again: `scripts/failover.sh --programs` calls this.

The differential test and the checks of client libraries run against a node that does not lead. They must notice nothing.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time

from failover_redis import REDIS_PORT_ABOVE, Address, cluster, leader_of

# The node that programs talk to is never killed, so they run again until the leader has been another one and was killed under them.
KILLS = 2
RUNS_MAX = 20
# Each program, and how long it runs before the kill.
PROGRAMS = [("scripts/redis_answers.sh", 3.0), ("scripts/redis_clients.sh", 2.0)]


def run(nodes: list[Address], program: str, delay_s: float) -> tuple[bool, bool]:
    """Whether the program passed, and whether the leader was killed while it ran."""
    leader = leader_of(nodes)
    host, port = nodes[leader % len(nodes)]
    environment = {**os.environ, "RINGKV_REDIS": f"{host}:{port + REDIS_PORT_ABOVE}"}
    with subprocess.Popen([program, os.environ["RINGKV_BINARY"]], env=environment) as process:
        time.sleep(delay_s)
        is_killed = process.poll() is None and cluster("kill", str(leader))
        time.sleep(2)
        is_back = not is_killed or cluster("restart", str(leader))
    return process.returncode == 0 and is_back, is_killed


def passes(nodes: list[Address], program: str, delay_s: float) -> bool:
    kills = 0
    for _ in range(RUNS_MAX):
        has_passed, is_killed = run(nodes, program, delay_s)
        kills, delay_s = kills + is_killed, delay_s * 0.7
        if not has_passed or kills == KILLS:
            break
    print(f"{program}: {'passed' if has_passed else 'FAILED'}, leaders killed: {kills}", flush=True)
    return has_passed and kills == KILLS


def main(target: str) -> int:
    nodes = [(host, int(port)) for host, port in re.findall(r"([\d.]+):(\d+)", target)]
    return 0 if all([passes(nodes, *program) for program in PROGRAMS]) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
