"""The user listens in every way while an administrator changes the hidden data, differently in both worlds."""

from collections.abc import Callable, Sequence
from contextlib import closing

from .data import FEED, FILLED_PLACES, FOREIGN, OWN, Words, is_hidden, marker
from .native import Native, Reply, call_frame
from .roads import log_in, read_to_end, reply_of
from .steps import Road, Step
from .world import PASSWORD, World, keeps_order

KEYS = [OWN + "queue", FOREIGN + "queue"]
EVENTS = ["psubscribe *", "psubscribe __keyspace@*", "psubscribe __keyevent@*", "subscribe __keyevent@0__:set __keyevent@shop__:set"]
TRACKING = ["hello 3; client tracking on bcast", "hello 3; client tracking on bcast prefix vault:"]
TRACKING += [f"hello 3; client tracking on; get {KEYS[0]}; get {KEYS[1]}"]
# A read that ends before the changes only hears less. So its time limit cannot fail a sound node.
BLOCKED = [*(f"blpop {key} 1" for key in KEYS), f"xread block 1000 streams {FEED} $"]


def steps() -> list[Step]:
    lines = [(line, road) for line in [*EVENTS, *TRACKING, "monitor"] for road in (Road("redis", "0"), Road("cluster-port", "shop"))]
    roads = [Road("redis", "0"), Road("cluster-port", "shop"), Road("call", "0"), Road("namespace_call", "acme")]
    lines += [("psubscribe *", Road("sentinel")), *((line, road) for line in BLOCKED for road in roads)]
    return [Step("listener " + line.removeprefix("hello 3; ").split()[0], tuple(line.split()), road=road) for line, road in lines]


def changes(world: World, place: str) -> list[Words]:
    mark, commands = marker(world.twin), list[Words]()
    for prefix in OWN, FOREIGN:
        if is_hidden(world.user, place, prefix):
            commands += [("set", f"{prefix}{mark}-new", mark), ("get", f"{prefix}{mark}-new"), ("del", f"{prefix}{mark}0")]
            commands += [("rpush", prefix + "queue", mark)] if world.twin == 0 and keeps_order(place) else []
        elif not world.user.may_read(place, prefix):
            commands.append(("set", prefix + "str", mark))
    return commands


def change_hidden_data(world: World) -> None:
    """Also fills the logs. It returns once the administrator has heard his own last change."""
    with closing(world.redis()) as witness, closing(world.redis(0, "neighbour", world.secret("users"))) as other:
        witness.ask("subscribe end-of-changes")
        world.call("config", "set", "slowlog-log-slower-than", "0")
        for place in FILLED_PLACES:
            world.write(place, changes(world, place))
        if is_hidden(world.user, "0", FOREIGN):
            with closing(world.redis()) as admin:
                admin.call(["set", FOREIGN + marker(world.twin), marker(world.twin)])
            assert other.ask(["get", FOREIGN + marker(world.twin)]).is_error, "the other user leaves an entry in ACL LOG"
        world.call("config", "set", "slowlog-log-slower-than", "10000000")
        with closing(world.redis()) as admin:
            admin.call(["publish", "end-of-changes", "now"])
        witness.read()


def begin(world: World, step: Step) -> Callable[[], Reply]:
    """Starts one listener. The result ends it, and returns all that it has heard."""
    if step.road.port in ("call", "namespace_call"):
        native = Native(world.node.port, world.user.name, PASSWORD)
        native.send([call_frame(step.road.port, world.ids.get(step.road.target, 0), step.words)])

        def end() -> Reply:
            with closing(native):
                return native.read(1)[0]

        return end
    connection = log_in(world, step.road)
    connection.send(commands := str(step).split("; "))
    if str(step) in BLOCKED:
        return lambda: reply_of([connection.read(), *read_to_end(connection)])
    # The answer to HELLO names the connection, so it is dropped.
    first = [connection.read() for _ in commands][commands[0] == "hello 3" :]
    return lambda: reply_of([answer for answer in first + read_to_end(connection) if b"end-of-changes" not in answer.raw])


def listen(world: World, listeners: Sequence[Step]) -> list[Reply]:
    ends = [begin(world, step) for step in listeners]
    change_hidden_data(world)
    return [end() for end in ends]
