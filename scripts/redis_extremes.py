"""Compares ringkv's answers with those of a real redis-server where a command has an extreme or odd word in the place of a usual one.

    python3 scripts/redis_extremes.py --redis HOST:PORT --ringkv HOST:PORT

The commands are those of tests/vectors/redis.txt, which has every form of each; its first lines make the keys, and both servers get them
anew whenever a command may have changed them. Differences are printed, a few of each command. The exit code is that of redis_diff.py.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from redis_diff import Server, UnusableError, address_of, alike, name_of, shown, typed
from redis_programs import Command

FORMS = Path(__file__).parent.parent / "tests/vectors/redis.txt"
WORDS = b"""
    0 -0 1 -1 +1 01 2 100 255 2147483648 4294967296 1000000000 4611686018427387904 9223372036854775807 -9223372036854775807
    -9223372036854775808 9223372036854775808 18446744073709551615 18446744073709551616 0x10 1.5 -1.5 .5 1e3 1e308 1e309 5e-324 inf -inf
    +inf nan - + * # $ > ( [ (1 (inf [a (a * 0-0 1-1 5-* 1-1-1 #0 #1 u8 i64 u64 str num hash list set zset stream none geo hll count limit
""".split()
WORDS += [b"", b"\x00\xff", b" 1", b"1 ", b"x" * 600]
# They answer with what differs from one server to the other, or take random elements.
SKIPPED = "dump memory object pfselftest pfdebug spop srandmember hrandfield zrandmember move restore".split()
SKIPPED += ["cut", "dump-piece", "restore-keys", "restore-piece", "memcached-get", "memcached-set", "memcached-update"]
SKIPPED += ["restore-staged", "native-adopt", "native-get", "native-put", "native-scan", "native-update", "mend-key", "verify-key"]
EXAMPLES = 4


def lines(makes_keys: bool) -> list[Command]:
    found = [line.removeprefix("= ").encode() for line in FORMS.read_text().splitlines() if line.startswith("=") == makes_keys]
    return [tuple(line.split(b" ")) for line in found if not line.startswith(b"#")]


def commands(seed: int, share: float) -> Iterator[Command]:
    """Each form as it is, with a word less or twice, and with others in the place of each."""
    chance = random.Random(seed)
    for form in lines(makes_keys=False):
        if form[0].decode() in SKIPPED or form[0][:2] in (b"bl", b"br", b"bz") or b"block" in form:
            continue
        yield form
        for at in range(1, len(form)):
            yield form[:at] + form[at + 1 :]
            yield form[:at] + form[at : at + 1] + form[at:]
            yield from (form[:at] + (word,) + form[at + 1 :] for word in WORDS if chance.random() < share)


def compare(redis: Server, ringkv: Server, options: argparse.Namespace) -> int:
    keys = [(b"FLUSHALL",), *lines(makes_keys=True)]
    info = redis.ask([(b"COMMAND", b"INFO", form[0]) for form in lines(makes_keys=False)])
    reads = {row.parts[0].parts[0].text for row in info if b"readonly" in row.raw}
    differences: dict[bytes, list[str]] = defaultdict(list)
    is_changed, count = True, 0
    for command in commands(options.seed, options.share):
        batch = [*(keys if is_changed else []), command]
        redis.send(batch)
        ringkv.send(batch)
        one, other = redis.answers(len(batch))[-1], ringkv.answers(len(batch))[-1]
        is_changed = command[0] not in reads
        count += 1
        if not alike(command, one, other):
            differences[name_of(command)].append(f"{typed(command)[:300]}\n  redis   {shown(one, other)}\n  ringkv  {shown(other, one)}")
    for name, examples in sorted(differences.items()):
        print(f"{name.decode()}: {len(examples):,} times\n" + "\n".join(random.Random(1).sample(examples, min(EXAMPLES, len(examples)))))
    print(f"{count:,} commands, {sum(map(len, differences.values())):,} differences")
    return 1 if differences else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--redis", type=address_of, required=True, metavar="HOST:PORT", help="a redis-server; ALL ITS KEYS ARE DELETED")
    parser.add_argument("--ringkv", type=address_of, required=True, metavar="HOST:PORT", help="ringkv; ALL ITS KEYS ARE DELETED")
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="for the choice of words (%(default)s)")
    parser.add_argument("--share", type=float, default=0.2, metavar="X", help="of the words that are tried in each place (%(default)s)")
    parser.add_argument("--resp", type=int, choices=[2, 3], default=2, help="version of the protocol (%(default)s)")
    options = parser.parse_args()
    try:
        return compare(Server("redis", options.redis, options.resp), Server("ringkv", options.ringkv, options.resp), options)
    except UnusableError as why:
        print(why)
        return 2


if __name__ == "__main__":
    sys.exit(main())
