"""Two regions, with delay and loss between them. It needs root.

    switches    planned switches under load. No acknowledged write is lost or counts twice, and no two clusters take writes at once
    runbook     the commands of docs/operations/mirror.md, as typed
"""

import argparse
import re
import shlex
import signal
import textwrap
import threading
import time

from tests.harness.nodes import Node, Site
from tests.harness.processes import ROOT, Process, built, folder, new_path, options, output, run_test, wait_for, workers
from tests.harness.regions import Region, distant_machines, spread_region
from tests.harness.resp import Answer

# These replies leave it open whether a write has run.
UNSURE = (b"-CLUSTERDOWN", b"-TRYAGAIN", b"-UNKNOWN")


class Writer:
    """Counts up, at whichever region takes writes. Each reply shows that this region has all earlier writes, once."""

    def __init__(self, number: int, regions: list[Region]) -> None:
        self.clients = [region.nodes[number % len(region.nodes)].redis() for region in regions]
        self.keys = [f"count:{number}", f"list:{number}"]
        both = f"\"redis.call('rpush', KEYS[2], 'x') return redis.call('incr', KEYS[1])\" 2 {' '.join(self.keys)}"
        transaction = ["multi", f"rpush {self.keys[1]} x", f"incr {self.keys[0]}", "exec"]
        self.requests = [[f"incr {self.keys[0]}"], transaction, [f"eval {both}"]][number % 3]
        self.has_list, self.count, self.unsure, self.region = number % 3 > 0, 0, 0, 0
        self.pauses_s = list[float]()

    def is_done(self, replies: list[Answer]) -> bool:
        if any(part.is_error for part in replies[-1].parts):
            replies = [*replies[-1].parts]
            assert all(reply.is_error for reply in replies), f"half a transaction has run: {replies}"
        if error := next((reply.raw for reply in replies if reply.is_error), None):
            assert b"READONLY" in error or error.startswith(UNSURE), error
            self.unsure += error.startswith(UNSURE)
            return False
        count = int(replies[-1].leaves()[-1])
        assert self.count < count <= self.count + 1 + self.unsure, f"{self.keys[0]} went from {self.count} to {count}"
        self.count, self.unsure = count, 0
        return True

    def run(self, is_over: threading.Event) -> None:
        written_at = time.monotonic()
        while not is_over.wait(0.005) or self.unsure:
            for region, client in enumerate(self.clients):
                if self.is_done(client.pipeline(self.requests)):
                    if region != self.region:
                        self.pauses_s.append(time.monotonic() - written_at)
                    self.region, written_at = region, time.monotonic()

    def check(self) -> None:
        for client in self.clients:
            found = int(client.call(f"get {self.keys[0]}")), int(client.call(f"llen {self.keys[1]}"))
            assert found == (self.count, self.count * self.has_list), (self.keys, found, self.count)


def kill_a_switch(source: Region, mirror: Region) -> None:
    run, client = Process("switch", *mirror.command("mirror", "switch", source.seeds)), source.nodes[0].redis()
    wait_for("the fence", lambda: not run.is_running() or b"READONLY" in client.ask("set probe 1").raw, pause_s=0.01)
    run.kill()


def switch_under_load(regions: list[Region], followers: list[Process], count: int, has_faults: bool) -> list[float]:
    """The first region is the source. Returns the longest pause of a writer in each switch that was not disturbed."""
    writers, pauses_s = [Writer(number, regions) for number in range(6)], []
    with workers(len(writers)) as (threads, is_over):
        runs = [threads.submit(writer.run, is_over) for writer in writers]
        for number in range(count):
            heir = (number + 1) % 2
            source, mirror = regions[1 - heir], regions[heir]
            fault = ["none", "killed", "no follower", "doubled", "none"][number % 5 * has_faults]
            if fault in ("killed", "no follower"):
                followers[heir].kill()
            if fault == "killed":
                kill_a_switch(source, mirror)
            for run in [Process("switch", *mirror.command("mirror", "switch", source.seeds)) for _ in range(1 + (fault == "doubled"))]:
                assert run.process.wait() == 0, run.said()
            if fault in ("killed", "no follower"):
                followers[heir].spawn()
            while any(writer.region != heir for writer in writers):
                assert not (errors := [run.exception() for run in runs if run.done()]), errors
                time.sleep(0.01)
            pause_s = max(writer.pauses_s[-1] for writer in writers)
            pauses_s += [pause_s] * (fault != "killed")
            print(f"switch {number + 1} to {len(mirror.nodes)} nodes, fault: {fault}; writers paused {pause_s:.2f} s", flush=True)
    regions[1 - count % 2].run("mirror", "follow", regions[count % 2].seeds, "--once")
    for writer, ended in zip(writers, runs):
        ended.result()
        writer.check()
        assert len(writer.pauses_s) == count, "both regions have taken writes"
    print(f"{count} switches; both regions have all {sum(writer.count for writer in writers)} writes")
    return pauses_s


def begin_mirror(east: Region, west: Region) -> list[Process]:
    """Returns the follower of each region."""
    east.run("feed", "on")
    followers = [east.follow(west), west.follow(east)]
    followers[1].await_line("in sync")
    return followers


def switches(given: argparse.Namespace) -> None:
    machines, _ = distant_machines(given.round_trip_ms, given.loss)
    regions = [spread_region(machine, nodes) for machine, nodes in zip(machines, given.nodes)]
    followers = begin_mirror(*regions)
    print(f"longest pause: {max(switch_under_load(regions, followers, given.count, has_faults=True)):.2f} s")
    for follower in followers:
        follower.await_line("waiting|in sync")
        follower.stop()
    assert sum(follower.log.read_text().count("the base is complete") for follower in followers) == 1


def typed(nodes: dict[str, Node], title: str = "mirror") -> list[list[str]]:
    """A command for each block of the page that names its region."""
    (programs := new_path("bin")).mkdir()
    (programs / "ringkv").symlink_to(built())
    page, commands = (ROOT / f"docs/operations/{title}.md").read_text(), []
    for name, node in nodes.items():
        page = re.sub(rf"{name}\d:7400", f"{node.host}:{node.port}", page).replace(f"{name}1 -p 7379", f"{node.host} -p {node.redis_port}")
    for name, lines in re.findall(r"(?s)```sh\n *# in (\w+)\n(.*?) *```", page):
        node, (path, here) = nodes[name], (shlex.quote(str(path)) for path in (programs, folder()))
        start = f"cd {here}; export PATH={path}:$PATH RINGKV_ADDRESS={node.host}:{node.port}\n"
        lines = textwrap.dedent(lines).strip()
        commands.append([*node.site.prefix, "sh", "-ec", start + ("" if re.search(r"[|\n]", lines) else "exec ") + lines])
    return commands


def runbook(given: argparse.Namespace) -> None:
    machines, relay = distant_machines(given.round_trip_ms, given.loss)
    east, west = (Node("--memory", "64MiB", "--insecure", "true", site=Site(machine)).ready() for machine in machines)
    feed_on, follow, verify, switch, promote, fence, repair, come_back, rehearse, end_rehearsal = typed({"east": east, "west": west})
    output(*feed_on)
    east.redis().call("set early 1")
    (follower := Process("follower", *follow)).await_line("in sync")
    output(*verify)
    output(*switch)
    Region([east]).run("mirror", "switch", Region([west]).seeds)
    east.redis().call("incr early")
    wait_for("the follower resumes", lambda: west.redis().call("get early") == b"2")

    relay.process.send_signal(signal.SIGSTOP)
    value = bytes(range(256))
    east.redis().pipeline(["multi", ["set", "a key", value], "rpush lost 1", "exec", "select 3", "sadd lost ''"])
    east.kill()
    print(output(*promote))
    assert west.redis().call("rpush lost 0") == b"1"

    relay.process.send_signal(signal.SIGCONT)
    east.restart().redis().call("rpush lost 2")
    print(said := output(*fence))
    assert "saved 3 changes" in said and east.redis().ask("del lost").raw.startswith(b"-READONLY")
    assert east.redis().call("llen lost") == b"2"
    output(*repair)
    print(output(*come_back))
    east.redis().call("incr early")
    wait_for("the follower resumes", lambda: west.redis().call("get early") == b"3")
    for node in (east, west):
        replies = node.redis().pipeline([["get", "a key"], "lrange lost 0 -1", "select 3", "smembers lost"])
        assert [reply.leaves() for reply in replies] == [[value], [b"0", b"1", b"2"], [b"OK"], [b""]], replies

    east_follower = Region([east]).follow(Region([west]))
    print(output(*rehearse))
    west.redis().call("set early rehearsal")
    east_follower.await_line("rehearses")
    follower.stop()
    east.redis().call("incr early")
    print(output(*end_rehearsal))
    assert west.redis().call("get early") == b"4"
    east_follower.stop()


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("case", choices=["switches", "runbook"])
    parser.add_argument("--count", type=int, default=20, help="of switches")
    parser.add_argument("--nodes", type=int, nargs=2, default=[5, 3], metavar="N", help="of the two regions, for switches")
    parser.add_argument("--round-trip-ms", type=float, default=70)
    parser.add_argument("--loss", type=float, default=0.001, help="the share of lost packets")
    run_test(lambda given: (switches if given.case == "switches" else runbook)(given), parser)
