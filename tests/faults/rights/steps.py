"""The steps of a walk: each sample, with each choice of keys, on each road."""

import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace

from tests.harness.processes import ROOT
from tests.harness.resp import Connection

from .data import FEED, FOREIGN, OWN, SAMPLE_FILES, Words, recipes
from .users import POLICIES, User

OPERATIONS = ROOT / "tests/vectors/operations.txt"
# Lines of these tables are commands of the Redis port, and take all its roads.
IN_REDIS_WORDS = ("feed", "cut", "database", "conflict", "stamp", "native-cancel")
# A sample with one of these options reaches other data than the plain form of its command.
REACHING = {"store", "storedist", "by", "get", "block", "replace"}
# A wrapper that the user may not use, or that the place lacks, gets one step in so many.
SHORT_WALK = 16


@dataclass(frozen=True)
class Road:
    """`target` is the database or namespace as the client names it. `wrapper` is `transaction`, `script` or empty."""

    port: str
    target: str = ""
    wrapper: str = ""

    @property
    def place(self) -> str:
        return "likes" if self.target == "9" else self.target

    def __str__(self) -> str:
        return " ".join(filter(None, [self.port, self.target, self.wrapper]))


@dataclass(frozen=True)
class Step:
    """`keys` are the keys of the samples that it names, each as a prefix and a name. `traits` are the row's flags and categories."""

    row: str
    words: Words
    traits: frozenset[str] = frozenset()
    keys: tuple[tuple[str, str], ...] = ()
    road: Road = Road("")

    def __str__(self) -> str:
        return " ".join(self.words)


REDIS_ROADS = [Road("redis", "0"), Road("redis", "9"), Road("cluster-port", "shop"), Road("call", "0"), Road("call", "9")]
REDIS_ROADS += [Road("namespace_call", name) for name in POLICIES if name != "default"]


def rows_of(connection: Connection) -> dict[str, tuple[int, frozenset[str]]]:
    """The arity and the traits of each command and subcommand of a node."""
    rows = {}
    for command in connection.ask("command").parts:
        for row in command.parts[9].parts or [command]:
            traits = frozenset(leaf.decode() for leaf in [*row.parts[2].leaves(), *row.parts[6].leaves()])
            rows[row.leaves()[0].decode()] = int(row.leaves()[1]), traits
    listed = {name.decode() for name in connection.ask("command list").leaves()}
    assert listed == rows.keys() | {name.partition("|")[0] for name in rows}, "COMMAND and COMMAND LIST have the same rows"
    return rows


def operations() -> list[Step]:
    lines = [line.partition("|") for line in OPERATIONS.read_text().splitlines() if line and not line.startswith("#")]
    return [Step(name.strip(), tuple(words.split())) for name, _, words in lines]


def key_positions(step: Step) -> list[int]:
    """The words that name a key of the samples. The node's key specs are not asked, because a wrong one must be found."""
    first = len(re.split("[ |]", step.row)) if step.road.port == "tool" or "|" in step.row else 1
    is_key = [word in recipes() and (word != "set" or "@set" in step.traits) for word in step.words]
    return [at for at in range(first, len(step.words)) if is_key[at]]


def redis_samples(connection: Connection) -> list[Step]:
    """Samples for all rows of the node. All of rights.txt are taken, and of the other files one for each form."""
    rows, found, forms = rows_of(connection), list[Step](), set[object]()
    for file in reversed(SAMPLE_FILES):
        for words in (tuple(line.split()) for line in file.read_text().splitlines() if line and line[0] not in "#="):
            row = words[0] if words[0] in rows else "|".join(words[:2])
            step = Step(row, words, rows[row][1])
            if "blocking" in step.traits:
                step = replace(step, words=tuple("0.001" if is_timeout(words, at) else word for at, word in enumerate(words)))
            form = row, len(key_positions(step)), *sorted(REACHING & {*words})
            if file == SAMPLE_FILES[-1] or form not in forms:
                forms.add(form)
                found.append(step)
    for step in operations():
        if step.row.split()[0] in IN_REDIS_WORDS:
            found.append(replace(step, traits=rows[step.words[0]][1] if step.words[0] in rows else frozenset(["write"])))
    covered = {step.row for step in found} | {step.words[0] for step in found}
    bare = [Step(row, tuple(row.split("|")), traits) for row, (arity, traits) in rows.items() if abs(arity) == len(row.split("|"))]
    found += [step for step in bare if step.row not in covered]
    lacking = rows.keys() - covered - {step.row for step in bare}
    assert not lacking, f"these rows need a sample in tests/vectors/rights.txt: {sorted(lacking)}"
    return found


def is_timeout(words: Words, at: int) -> bool:
    return words[0].startswith("b") and at == (1 if words[0].endswith("mpop") else len(words) - 1)


def with_keys(step: Step, user: User) -> Iterator[Step]:
    """The sample with own keys, and then with a foreign key or the feed in each position."""
    positions = key_positions(step)
    others = [FOREIGN, FEED] if user.prefix else [FEED]
    choices: list[dict[int, str]] = [{}, *({at: other} for other in others for at in positions)]
    for choice in choices:
        keys = {at: (FEED, "") if choice.get(at) == FEED else (choice.get(at, OWN), step.words[at]) for at in positions}
        words = tuple("".join(keys[at]) if at in keys else word for at, word in enumerate(step.words))
        yield replace(step, words=words, keys=tuple(dict.fromkeys(keys.values())))


def redis_batches(samples: list[Step], user: User) -> list[list[Step]]:
    """One batch for each road. Steps with keys go first, because the others more often wreck a world."""
    keyed = [step for sample in samples if key_positions(sample) for step in with_keys(sample, user)]
    keyless = [sample for sample in samples if not key_positions(sample)]
    batches = []
    roads = [road for road in REDIS_ROADS if road != Road("redis", "9") or "select" in user.uses]
    for steps, road in itertools.product([keyed, keyless], roads):
        batch = [replace(step, road=road) for step in steps]
        for wrapper in "transaction", "script":
            is_whole = wrapper in user.uses and POLICIES.get(road.place, "strict") == "strict"
            wrapped = replace(road, wrapper=wrapper)
            batch += [replace(step, road=wrapped) for step in steps[:: 1 if is_whole else SHORT_WALK]]
        batches.append(batch)
    return batches


def other_batches(user: User) -> list[list[Step]]:
    """One batch for each of the other tables. A sample with `<namespace>` is sent for each namespace."""
    batches: dict[str, list[Step]] = {}
    for sample in operations():
        if (table := sample.row.split()[0]) in IN_REDIS_WORDS:
            continue
        for name in POLICIES if "<namespace>" in str(sample) else ["15" if table == "memcached" else ""]:
            words = tuple(word.replace("<namespace>", name) for word in sample.words)
            steps = with_keys(replace(sample, words=("", *words), road=Road(table, name)), user)
            batches.setdefault(table, []).extend(replace(step, words=step.words[1:]) for step in steps if is_walked(step))
    return list(batches.values())


def is_walked(step: Step) -> bool:
    """A tool takes long to start, and its requests on the feed's key are those of the other roads."""
    return step.road.port != "tool" or FEED not in step.words
