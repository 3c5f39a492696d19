"""redis-py and Celery with their Sentinel settings, for ../failover_sentinel.py."""

import itertools
import os
import sys
import time
from collections.abc import Callable

SENTINELS = [(host, int(port)) for host, port in (address.split(":") for address in os.environ["SENTINELS"].split(","))]
TIMEOUTS = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5}


def count(send: Callable[[int], object]) -> None:
    for number in itertools.count(1):
        try:
            send(number)
            print("sent", number, flush=True)
        except Exception as error:
            print(time.time(), repr(error), file=sys.stderr)
        time.sleep(0.05)


def redis_py() -> None:
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    from redis.sentinel import Sentinel

    # By default a silent Sentinel is tried several times before the next one.
    sentinel = Sentinel(SENTINELS, sentinel_kwargs={**TIMEOUTS, "retry": Retry(NoBackoff(), 0)})
    master = sentinel.master_for("mymaster", **TIMEOUTS)
    count(lambda number: master.rpush("redis-py", number))


def celery(is_worker: bool) -> None:
    from celery import Celery
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    app = Celery("jobs", broker=";".join(f"sentinel://{host}:{port}" for host, port in SENTINELS))
    # A worker opens about ten connections, and each waits for a frozen Sentinel anew.
    for_sentinels = {"socket_timeout": 0.1, "retry": Retry(NoBackoff(), 0)}
    for_master = {**TIMEOUTS, "health_check_interval": 1}
    app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": for_sentinels, **for_master}
    app.conf.worker_redirect_stdouts = False

    def work(number: int) -> None:
        print("done", number, flush=True)

    job = app.task(name="job")(work)
    if is_worker:
        app.worker_main(["worker", "--pool=solo", "--without-mingle", "--without-gossip", "--loglevel=info"])
    else:
        count(job.delay)


if __name__ == "__main__":
    if sys.argv[1] == "redis-py":
        redis_py()
    else:
        celery(sys.argv[1] == "celery-worker")
