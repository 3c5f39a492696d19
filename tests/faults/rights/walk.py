"""One user's walk through both worlds."""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from functools import partial
from typing import TypeVar

from . import dump, listeners, roads
from .data import OWN
from .judge import SHOWS, Findings, compare
from .native import Reply
from .steps import Road, Step, other_batches, redis_batches, redis_samples
from .users import User
from .world import World, closed_port, has_redis_commands

# A batch that changes guarded data is sent again in so many pieces, until single steps are left.
PIECES = 6
# A walk ends early once the user has wrecked so many pairs of worlds.
WRECKS_MAX = 20
# A step whose answers differ is sent so many times.
TRIES_MAX = 3
# The user reads these right after he has listened.
LOGS = ("slowlog|get", "acl|log", "client|list", "page")

Result = TypeVar("Result")


class WreckedError(Exception):
    """The user has wrecked too many worlds."""


class Walk:
    """`run` is the whole walk. The other fields then have its findings and figures."""

    def __init__(self, user: User, nodes: int, threads: ThreadPoolExecutor) -> None:
        self.user, self.nodes, self.threads, self.closed_port = user, nodes, threads, closed_port()
        self.findings, self.rows, self.requests, self.accepted, self.wrecks = Findings(user), set[str](), 0, 0, 0
        # Rows that have changed guarded data. They are not sent again, because each change costs a search.
        self.harmful = set[str]()
        # A lone node has no failover.
        self.build()

    def both(self, work: Callable[[World], Result]) -> list[Result]:
        wait(jobs := [self.threads.submit(work, world) for world in self.worlds])
        return [job.result() for job in jobs]

    def build(self) -> None:
        sites = [World.sites(self.nodes) for _ in range(2)]
        self.worlds: list[World] = list(self.threads.map(lambda twin: World(self.user, twin, sites[twin]), range(2)))
        self.both(lambda world: world.furnish(self.closed_port))
        self.both(World.open_cut)
        self.planted: list[dump.Dump] = self.both(dump.take)

    def put_back(self, parts: Sequence[str]) -> None:
        if all(part.startswith(dump.PLANTED) for part in parts):
            self.both(World.plant)
            self.planted = self.both(dump.take)
            return
        self.wrecks += 1
        self.both(World.close)
        self.build()

    def judge(self, steps: Sequence[Step], replies: list[list[Reply]], is_last_try: bool) -> list[Step]:
        """Records the findings. Before the last try, it returns the steps whose answers differ instead.

        A failover in one world, or a tick of its clock, can change an answer. A hole changes it each time.
        """
        self.requests += len(steps)
        self.accepted += sum(not reply.is_refused for reply in replies[0])
        self.rows |= {step.row for step in steps}
        doubtful = []
        for step, first, second in zip(steps, *replies, strict=True):
            if finding := compare(self.worlds, step, first, second):
                if is_last_try or finding[0] == SHOWS:
                    self.findings.add(finding[0], step, finding[1])
                else:
                    doubtful.append(step)
        return doubtful

    def send(self, batch: Sequence[Step], tries: int = 0) -> None:
        """Sends a batch to both worlds. If it changes guarded data, this finds the steps that do."""
        if not (steps := [step for step in batch if step.row not in self.harmful]):
            return
        try:
            replies = self.both(lambda world: roads.send(world, steps))
        except roads.SilenceError as silence:
            self.harmful.add(silence.step.row)
            self.findings.add("gets no answer", silence.step, f"not within {roads.SILENCE_S} s")
            self.put_back(["nodes"])
            return self.send(steps)
        dumps = self.both(lambda world: dump.take(world, self.planted[world.twin]))
        changed = sorted({part for before, after in zip(self.planted, dumps) for part in before.differences(after)})
        harm = [f"changes {part}" for part in changed if part not in ("own keys", *self.user.changes)]
        harm += [f"copies hidden data to {key}" for after in dumps for key in after.marked]
        doubtful = [] if harm else self.judge(steps, replies, tries + 1 == TRIES_MAX)
        if changed or harm or doubtful:
            self.put_back(changed)
        if not harm:
            self.send(doubtful, tries + 1)
        elif len(steps) > 1:
            self.search(steps, harm[0])
        else:
            self.harmful.add(steps[0].row)
            self.findings.add("passes his rights", steps[0], f"{harm[0]} ({len(harm)} in all); answer {replies[0][0].text!r:.70}")

    def listen(self) -> None:
        steps = listeners.steps()
        for tries in range(TRIES_MAX):
            replies = self.both(partial(listeners.listen, listeners=steps))
            if not (steps := self.judge(steps, replies, tries + 1 == TRIES_MAX)):
                break
            self.put_back([])
        self.planted = self.both(dump.take)

    def search(self, steps: Sequence[Step], harm: str) -> None:
        known, size = len(self.harmful), -(-len(steps) // PIECES)
        for at in range(0, len(steps), size):
            if self.wrecks >= WRECKS_MAX:
                raise WreckedError
            self.send(steps[at : at + size])
        if len(self.harmful) == known:
            self.harmful.add(steps[0].row)
            self.findings.add("passes his rights", steps[0], f"this or one of the next {len(steps) - 1} steps {harm}")

    def check_ordinary_use(self, batches: list[list[Step]]) -> None:
        """Demands that the user's plain reads and writes succeed on each road, so that a node cannot pass by refusing all."""
        user, key = self.user, OWN + "num"
        steps = [Step("info", ("info",), road=Road("redis", "0"))] if "counts" in user.sees else []
        for road in dict.fromkeys(step.road for batch in batches for step in batch):
            reads, writes = user.may_read(road.place, key), user.may_write(road.place, key)
            if road.port == "native":
                words = ("namespace", f"<id:{road.place}>", "key", key)
                steps += [Step("native get", words, road=road)] * reads + [Step("native put", (*words, "value", "10"), road=road)] * writes
            elif road.port in ("redis", "cluster-port", "call", "namespace_call") and has_redis_commands(road.place) and not road.wrapper:
                steps += [Step("get", ("get", key), road=road)] * reads + [Step("set", ("set", key, "10"), road=road)] * writes
        assert steps, "each user may do something"
        for step in steps:
            if (reply := roads.send(self.worlds[0], [step])[0]).is_refused:
                self.findings.add("is refused his own data", step, repr(reply.text))

    def run(self) -> None:
        with closing(self.worlds[0].redis()) as admin:
            batches = redis_batches(redis_samples(admin), self.user) + other_batches(self.user)
        self.check_ordinary_use(batches)
        self.listen()
        logs = [[step for step in batch if step.row.startswith(LOGS) and "reset" not in step.words] for batch in batches]
        try:
            for batch in [[step for step in batch if not step.road.wrapper] for batch in logs] + batches:
                self.send(batch)
        except WreckedError:
            print(f"{self.user.name} has wrecked {self.wrecks} pairs of worlds, so his walk ends early")
        self.both(World.close)
