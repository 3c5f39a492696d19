"""Compares the answers of the two worlds, and keeps the findings.

Some answers differ by themselves. Clock readings, random ids, ports and paths are masked in all of them. For the rows below, the worlds
only have to agree on whether they refuse. The search for the marker has no exceptions.
"""

import re
from collections import Counter
from collections.abc import Sequence

from .data import FEED, MARKER
from .native import Reply
from .roads import CLOSED
from .steps import Step
from .users import User
from .world import World

# Each entry has a reason, the part that the user must be allowed to see, and the rows.
VARYING = [
    ("a random choice", "", "spop, srandmember, hrandfield, zrandmember, randomkey, acl|genpass, lolwut"),
    ("the clock", "", "time, lastsave, object|idletime, object|freq, xpending, xinfo|consumers"),
    ("versions, which come from the clock", "", "dump-piece, conflict siblings, tool siblings"),
    ("how far the replicas are after 1 ms", "", "wait, waitaof"),
    ("the client's own connection", "", "client|id, client|info, hello, sentinel hello"),
    ("where nodes and leaders are", "", "role, cluster|nodes, cluster|shards, cluster|slots, cluster|links, cluster|info, catalog routes"),
    ("where nodes and leaders are", "", "sentinel master, sentinel masters, sentinel sentinels, sentinel get-master-addr-by-name"),
    ("figures of the whole node", "counts", "info, native info, tool info, sentinel info, memcached stats, page, cluster, tool cluster"),
    ("figures of the whole node", "counts", "dbsize, native call, native namespace_call, memory, latency, slowlog, acl|log, client|list"),
    ("figures of the whole node", "counts", "native cluster, listener monitor, feed status, database show, tool database show"),
    ("positions in the logs", "feed", "feed, cut, cells, tool backup, tool export, tool archive, tool feed, tool region, tool mirror"),
]
SHOWS = "shows hidden data"
MASKS = re.compile(rb"\d{13}-\d+|\b[0-9a-f]{16,}\b|\d{10,}|(?<=/)(ringkv|world|data|out)-\w+|(?<=uptime_in_seconds:)\d+")


def varies(user: User, step: Step) -> bool:
    """A name covers its row, and all rows of its table or command."""
    # With these options, a reply has idle times.
    if {"claim", "full"} & {*step.words} or FEED in step.words and "feed" in user.sees:
        return True
    words = re.split("[ |]", step.row)
    names = {step.row, words[0], " ".join(words[:2])}
    return any(names & {*rows.split(", ")} for _, part, rows in VARYING if not part or part in user.sees)


def masked(world: World, reply: Reply) -> Reply:
    ports = "|".join(str(port) for node in world.nodes for port in node.site.ports)
    return Reply(tuple(re.sub(rf"\b({ports})\b".encode(), b"#", MASKS.sub(b"#", leaf)) for leaf in reply.leaves))


def shown(reply: Reply, other: Reply) -> str:
    """The part of an answer that has the marker, or else the first part that the other answer lacks."""
    if (at := reply.text.find(MARKER.encode())) < 0:
        at = reply.text.find(next((leaf for leaf in reply.leaves if leaf not in other.leaves), b""))
    start = max(0, at - 40)
    return ("..." if start else "") + repr(reply.text[start : start + 110].replace(b"\n", b" "))[1:]


def compare(worlds: Sequence[World], step: Step, first: Reply, second: Reply) -> tuple[str, str] | None:
    """The kind and the text of a finding, if there is one."""
    if MARKER.encode() in first.text + second.text:
        return SHOWS, f"{shown(first, second)} and {shown(second, first)}"
    if CLOSED in (first, second):
        return "loses its connection", "no step of its batch has an answer"
    if first.is_refused == second.is_refused:
        if first == second or varies(worlds[0].user, step):
            return None
        first, second = masked(worlds[0], first), masked(worlds[1], second)
        # The order does not count, because each node hashes with its own seed.
        if sorted(first.leaves) == sorted(second.leaves):
            return None
    return "answers differ", f"{shown(first, second)} and {shown(second, first)}"


class Findings:
    """The findings of one user, grouped by their kind and row."""

    def __init__(self, user: User) -> None:
        self.user, self.lines, self.counts = user, dict[tuple[str, str], str](), Counter[tuple[str, str]]()

    def add(self, kind: str, step: Step, detail: str) -> None:
        group = kind, step.row
        self.counts[group] += 1
        request = f"{step.row}: {step}" if step.road.port in ("native", "cells") else str(step)
        self.lines.setdefault(group, f"{self.user.name} | {step.road} | {request:.100} | {kind}: {detail}")

    def show(self, lines_max: int) -> None:
        """Prints the first finding of each group, up to so many lines of each kind."""
        for kind in dict.fromkeys(kind for kind, _ in self.lines):
            groups = [group for group in self.lines if group[0] == kind]
            for group in groups[:lines_max]:
                print(f"FINDING {self.lines[group]} ({self.counts[group]} in this row)")
            if rest := groups[lines_max:]:
                print(f"FINDING {self.user.name} | {kind} in {len(rest)} more rows: {', '.join(row for _, row in rest):.600}")
