"""Prints the microseconds of this process's CPU for a get, as src/cpu.rs does: cpu.py LEVEL|redis ADDRESS SECONDS TASKS"""

import asyncio
import sys
import time
from typing import Any

import redis
import redis.asyncio
import ringkv

KEYS = [b"key:%012d" % number for number in range(1000)]
VALUE = b"x" * 100
WARM_UP_S = 0.5


async def count(client: Any, seconds: float, tasks: int) -> int:
    until = time.monotonic() + seconds

    async def work(first: int) -> int:
        gets = 0
        while time.monotonic() < until:
            found = client.get(KEYS[(first + gets) % len(KEYS)])
            assert (await found if tasks else found) == VALUE
            gets += 1
        return gets

    return sum(await asyncio.gather(*map(work, range(0, len(KEYS), len(KEYS) // max(1, tasks)))))


async def main(side: Any, address: str, seconds: float, tasks: int) -> None:
    """No tasks means the blocking client."""
    client: Any
    if side != "redis":
        client = (ringkv.AsyncClient if tasks else ringkv.Client)(address, level=side)
    else:
        client = (redis.asyncio.RedisCluster if tasks else redis.RedisCluster).from_url(f"redis://{address}")
    await count(client, WARM_UP_S, tasks)
    before = time.process_time()
    gets = await count(client, seconds, tasks)
    print(1e6 * (time.process_time() - before) / gets)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], float(sys.argv[3]), int(sys.argv[4])))
