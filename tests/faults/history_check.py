"""Judges what clients saw of one key: could a single server have answered so? `tests/faults/histories.py` records it.

Each check returns what is wrong, in words; nothing if all is right. A request that was refused is not in a history, so its effect is an
invented one. A write without an answer never ends: it may take effect at any later time.

The examples are tests: `python3 -m doctest tests/faults/history_check.py`.
"""

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from itertools import pairwise
from typing import NamedTuple

NEVER = math.inf


class Event(NamedTuple):
    """A request, from when it was sent until its answer came, with the value that it wrote or saw. 0 is no value."""

    began: float
    ended: float
    value: int


def register(writes: list[Event], reads: list[Event]) -> list[str]:
    """Linearizability of a key whose writes all differ (Gibbons and Korach, "Testing shared memories", 1997).

    A value was there at least from the first end to the last beginning of the requests that wrote or saw it. No other fits in between.

    >>> register([Event(1, 2, 7), Event(3, 6, 8)], [Event(0, 1, 0), Event(4, 5, 7), Event(7, 8, 8)])
    []
    >>> register([Event(1, 2, 7), Event(3, 4, 8)], [Event(5, 6, 7)])
    ['7 was read after 8 had replaced it']
    >>> register([Event(1, 2, 7)], [Event(3, 4, 0)])
    ['0 was read after 7 had replaced it']
    >>> register([Event(1, 2, 7), Event(3, NEVER, 8)], [Event(4, 5, 7), Event(6, 7, 8)])
    []
    >>> register([Event(1, 2, 7), Event(3, NEVER, 8)], [Event(4, 5, 8), Event(6, 7, 7), Event(8, 9, 8)])
    ['7 and 8 were there at the same time']
    >>> register([Event(3, 4, 7)], [Event(1, 2, 7), Event(5, 6, 9)])
    ['7 was read before it was written', '9 was read before it was written']
    """
    written = {write.value: write for write in [Event(-NEVER, -NEVER, 0), *writes]}
    early = [read for read in reads if read.value not in written or read.ended < written[read.value].began]
    if early:
        return [f"{read.value} was read before it was written" for read in early]
    by_value: defaultdict[int, list[Event]] = defaultdict(list)
    for event in [*written.values(), *reads]:
        by_value[event.value].append(event)
    zones = [(min(one.ended for one in events), max(one.began for one in events), value) for value, events in by_value.items()]
    held = sorted(zone for zone in zones if zone[0] < zone[1])
    wrong = [f"{one[2]} and {other[2]} were there at the same time" for one, other in pairwise(held) if other[0] < one[1]]
    for first_end, last_beginning, value in zones:
        around = bisect_left(held, (last_beginning,)) - 1
        if first_end >= last_beginning and around >= 0 and first_end < held[around][1]:
            wrong.append(f"{held[around][2]} was read after {value} had replaced it")
    return wrong


def out_of_order(ranked: list[tuple[float, Event]]) -> list[tuple[int, int]]:
    """Pairs of values of which the first has the lower rank, although its request began after the other's had ended."""
    wrong, latest = [], Event(-NEVER, -NEVER, 0)
    for _, event in sorted(ranked):
        if event.ended < latest.began:
            wrong.append((latest.value, event.value))
        latest = max(latest, event)
    return wrong


def counter(increments: list[Event], reads: list[Event]) -> list[str]:
    """Linearizability of a counter. The value of an increment is its answer, 0 without one.

    >>> counter([Event(1, 2, 1), Event(3, NEVER, 0), Event(6, 7, 3)], [Event(4, 5, 1), Event(8, 9, 3)])
    []
    >>> counter([Event(1, 2, 1), Event(3, 4, 1)], [])
    ['two increments made 1']
    >>> counter([Event(1, 2, 1), Event(3, 4, 3)], [])
    ['3 was shown after 2 increments']
    >>> counter([Event(1, 2, 1), Event(3, 4, 2)], [Event(5, 6, 1)])
    ['1 was shown after 2']
    """
    answered = [one for one in increments if one.ended < NEVER]
    wrong = [f"two increments made {value}" for value, count in Counter(one.value for one in answered).items() if count > 1]
    beginnings = sorted(one.began for one in increments)
    for event in answered + reads:
        if event.value > (begun := bisect_left(beginnings, event.ended)):
            wrong.append(f"{event.value} was shown after {begun} increments")
    ranked = [(float(one.value), one) for one in answered] + [(one.value + 0.5, one) for one in reads]
    return wrong + [f"{low} was shown after {high}" for low, high in out_of_order(ranked)]


def queue(pushes: list[Event], moves: list[Event], done: list[int], left: list[int]) -> list[str]:
    """A queue whose elements all differ and are moved to a second list. In the end that holds `done`, and the queue `left`.

    >>> queue([Event(1, 2, 7), Event(3, NEVER, 8), Event(4, 5, 9)], [Event(6, 7, 7)], [7], [9, 8])
    []
    >>> queue([Event(1, 2, 7), Event(3, 4, 8)], [], [], [8, 8, 5])
    ['8 is there 2 times', '5 was not pushed', '7 is lost']
    >>> queue([Event(1, 2, 7), Event(3, 4, 8)], [], [8], [7])
    ['8 has overtaken 7', '1 elements were moved by 0 requests']
    >>> queue([Event(1, 2, 7)], [Event(3, 4, 7), Event(5, 6, 7)], [], [7])
    ['7 was taken 2 times', '7 was taken and is not done']
    """
    pushed, found = {push.value: push for push in pushes}, Counter(done + left)
    wrong = [f"{value} is there {count} times" for value, count in found.items() if count > 1]
    wrong += [f"{value} was not pushed" for value in found if value not in pushed]
    wrong += [f"{push.value} is lost" for push in pushes if push.ended < NEVER and push.value not in found]
    taken, places = Counter(move.value for move in moves if move.value), {value: at for at, value in enumerate(done)}
    wrong += [f"{value} was taken {count} times" for value, count in taken.items() if count > 1]
    wrong += [f"{value} was taken and is not done" for value in taken if value not in places]
    if wrong:
        return wrong
    overtaking = out_of_order([(at, pushed[value]) for at, value in enumerate(done + left)])
    overtaking += out_of_order([(places[move.value], move) for move in moves if move.value])
    wrong = [f"{first} has overtaken {second}" for first, second in overtaking]
    requests = sum(1 for move in moves if move.value or move.ended == NEVER)
    return wrong + [f"{len(done)} elements were moved by {requests} requests"] * (len(done) > requests)
