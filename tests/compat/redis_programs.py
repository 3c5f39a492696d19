"""Random commands of the Redis protocol for redis_diff.py: few keys and values, which collide, and every option of Redis 7.0.

A line of COMMANDS is written like the syntax in a command's manual page:

    WORD          this word, in either case
    <key>         a word of this kind: see WORDS, PHRASES and Writer.drawn
    (a | b)       one of them
    (a b)+        one to six times
    [a | b]       one of them, or nothing
    [a | b]*      none to three of them, in any order, so that they contradict each other now and then

A number in front says how often the line comes up, compared with the others of its group.

Every second seed gives its words and collections a shape: see tests/compat/redis_shapes.py.

Nothing depends on the clock to within a second: a deadline is long past, at least 100 s ahead, or in the year 2100.
"""

import random
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from .redis_shapes import BALLAST, KEY_BYTES_MAX, Shape

Command = tuple[bytes, ...]

COMMANDS = {
    "strings": """
        6 SET <key> <value>
        5 SET <key> <value> [NX | XX | GET | KEEPTTL | EX <ttl> | PX <ttl_ms> | EXAT <deadline> | PXAT <deadline_ms>]*
        SETEX <key> <ttl> <value>
        PSETEX <key> <ttl_ms> <value>
        SETNX <key> <value>
        GETSET <key> <value>
        3 GET <key>
        GETDEL <key>
        2 GETEX <key> [EX <ttl> | PX <ttl_ms> | EXAT <deadline> | PXAT <deadline_ms> | PERSIST]*
        MGET (<any_key>)+
        MSET (<key> <value>)+
        MSETNX (<key> <value>)+
        2 APPEND <key> <value>
        STRLEN <key>
        2 INCR <key>
        DECR <key>
        2 INCRBY <key> <integer>
        DECRBY <key> <integer>
        3 INCRBYFLOAT <key> <float>
        GETRANGE <key> <indexes>
        SUBSTR <key> <indexes>
        2 SETRANGE <key> <offset> <value>
        2 LCS <key> <key> [LEN | IDX | MINMATCHLEN <integer> | WITHMATCHLEN]*
    """,
    "bits": """
        3 SET <key> <value>
        6 SETBIT <key> <bit_at> (0 | 1 | 1 | <index>)
        2 GETBIT <key> <bit_at>
        3 BITCOUNT <key> [<index> <index> [BYTE | BIT]]
        3 BITPOS <key> (0 | 1 | <index>) [<index>]
        3 BITPOS <key> (0 | 1) <index> <index> [BYTE | BIT]
        3 BITOP (AND | OR | XOR) <key> (<key>)+
        BITOP NOT <key> <key>
        6 BITFIELD <key> [OVERFLOW (WRAP | SAT | FAIL)] <field> [<field> | OVERFLOW (WRAP | SAT | FAIL) <field>]*
        BITFIELD_RO <key> GET <width> <bit_at>
        GET <key>
        APPEND <key> <value>
    """,
    "keys": """
        5 SET <key> <value>
        RPUSH <key> (<member>)+
        SADD <key> (<member>)+
        HSET <key> (<member> <value>)+
        ZADD <key> (<score> <member>)+
        2 DEL <any_key> [<any_key>]
        UNLINK <any_key> [<any_key>]
        2 EXISTS (<any_key>)+
        TYPE <any_key>
        TOUCH (<any_key>)+
        4 EXPIRE <any_key> <ttl> [NX | XX | GT | LT]*
        3 PEXPIRE <any_key> <ttl_ms> [NX | XX | GT | LT]*
        4 EXPIREAT <any_key> <deadline> [NX | XX | GT | LT]*
        3 PEXPIREAT <any_key> <deadline_ms> [NX | XX | GT | LT]*
        2 TTL <any_key>
        2 PTTL <any_key>
        2 EXPIRETIME <any_key>
        2 PEXPIRETIME <any_key>
        2 PERSIST <any_key>
        3 RENAME <any_key> <any_key>
        2 RENAMENX <any_key> <any_key>
        3 COPY <any_key> <any_key> [REPLACE]*
        2 COPY <any_key> <any_key> [DB <database> | REPLACE]*
        2 MOVE <any_key> <database>
        DUMP <any_key>
        2 RESTORE <any_key> (0 | 0 | <ttl_ms>) <payload> [REPLACE | REPLACE | ABSTTL | IDLETIME <count> | FREQ <count>]*
        DBSIZE
        RANDOMKEY
        4 SORT <any_key> [ALPHA | ASC | DESC | <limit> | BY <pattern> | GET <pattern> | GET # | STORE <key>]*
        SORT_RO <any_key> [ALPHA | DESC | <limit> | GET #]*
        2 KEYS <glob>
        3 SCAN <cursor> [MATCH <glob> | COUNT <count> | TYPE <type>]*
    """,
    "hashes": """
        8 HSET <key> (<member> <value>)+
        HMSET <key> (<member> <value>)+
        2 HSETNX <key> <member> <value>
        3 HGET <key> <member>
        HMGET <key> (<member>)+
        2 HGETALL <key>
        HKEYS <key>
        HVALS <key>
        HLEN <key>
        HEXISTS <key> <member>
        2 HDEL <key> (<member>)+
        3 HINCRBY <key> <member> <integer>
        3 HINCRBYFLOAT <key> <member> <float>
        HSTRLEN <key> <member>
        HRANDFIELD <key> [<drawn> [WITHVALUES]]
        2 HSCAN <key> <cursor> [MATCH <glob> | COUNT <count>]*
    """,
    "sets": """
        12 SADD <key> (<member>)+
        2 SREM <key> (<member>)+
        SISMEMBER <key> <member>
        SMISMEMBER <key> (<member>)+
        2 SMEMBERS <key>
        SCARD <key>
        2 SMOVE <key> <key> <member>
        SINTER (<key>)+
        2 SINTERCARD <keys> [LIMIT <count>]*
        SUNION (<key>)+
        SDIFF (<key>)+
        SINTERSTORE <key> (<key>)+
        SUNIONSTORE <key> (<key>)+
        SDIFFSTORE <key> (<key>)+
        SPOP <key> <all_or_none>
        SRANDMEMBER <key> [<drawn>]
        2 SSCAN <key> <cursor> [MATCH <glob> | COUNT <count>]*
    """,
    "zsets": """
        16 ZADD <key> (<score> <member>)+
        10 ZADD <key> [NX | XX | GT | LT | CH | INCR]* <score> <member> [<score> <member>]
        ZSCORE <key> <member>
        ZMSCORE <key> (<member>)+
        2 ZINCRBY <key> <score> <member>
        ZCARD <key>
        ZCOUNT <key> <bounds>
        ZRANK <key> <member>
        ZREVRANK <key> <member>
        3 ZRANGE <key> <indexes> [REV | REV | WITHSCORES | WITHSCORES | <limit>]*
        3 ZRANGE <key> <bounds> BYSCORE [REV | WITHSCORES | <limit>]*
        ZREVRANGE <key> <indexes> [WITHSCORES]
        ZRANGEBYSCORE <key> <bounds> [WITHSCORES | <limit>]*
        ZREVRANGEBYSCORE <key> <bounds> [WITHSCORES | <limit>]*
        ZRANGESTORE <key> <key> <indexes> [REV | REV | <limit>]*
        ZRANGESTORE <key> <key> <bounds> BYSCORE [REV | <limit>]*
        2 ZREM <key> (<member>)+
        ZREMRANGEBYRANK <key> <indexes>
        ZREMRANGEBYSCORE <key> <bounds>
        ZPOPMIN <key> [<count>]
        ZPOPMAX <key> [<count>]
        ZMPOP <keys> (MIN | MAX) [COUNT <count>]*
        2 ZUNION <keys> [WEIGHTS <weights> | AGGREGATE (SUM | MIN | MAX) | WITHSCORES]*
        2 ZINTER <keys> [WEIGHTS <weights> | AGGREGATE (SUM | MIN | MAX) | WITHSCORES]*
        ZDIFF <keys> [WITHSCORES]*
        ZINTERCARD <keys> [LIMIT <count>]*
        2 ZUNIONSTORE <key> <keys> [WEIGHTS <weights> | AGGREGATE (SUM | MIN | MAX)]*
        ZINTERSTORE <key> <keys> [WEIGHTS <weights> | AGGREGATE (SUM | MIN | MAX)]*
        ZDIFFSTORE <key> <keys>
        ZRANDMEMBER <key> [<drawn> [WITHSCORES]]
        2 ZSCAN <key> <cursor> [MATCH <glob> | COUNT <count>]*
        9 ZADD <lex_key> (0 <member>)+
        ZLEXCOUNT <lex_key> <lexes>
        2 ZRANGE <lex_key> <lexes> BYLEX [REV | WITHSCORES | <limit>]*
        ZRANGEBYLEX <lex_key> <lexes> [<limit>]*
        ZREVRANGEBYLEX <lex_key> <lexes> [<limit>]*
        ZRANGESTORE <lex_key> <lex_key> <lexes> BYLEX [REV | <limit>]*
        ZREMRANGEBYLEX <lex_key> <lexes>
    """,
    "lists": """
        4 LPUSH <key> (<member>)+
        4 RPUSH <key> (<member>)+
        LPUSHX <key> (<member>)+
        RPUSHX <key> (<member>)+
        LPOP <key> [<count>]
        RPOP <key> [<count>]
        LLEN <key>
        3 LRANGE <key> <indexes>
        2 LINDEX <key> <index>
        2 LSET <key> <index> <member>
        2 LINSERT <key> (BEFORE | AFTER) <member> <member>
        2 LREM <key> <integer> <member>
        LTRIM <key> <indexes>
        3 LPOS <key> <member> [RANK <integer> | COUNT <integer> | MAXLEN <integer>]*
        2 LMOVE <key> <key> (LEFT | RIGHT) (LEFT | RIGHT)
        RPOPLPUSH <key> <key>
        2 LMPOP <keys> (LEFT | RIGHT) [COUNT <count>]*
    """,
    "streams": """
        12 XADD <key> <id> (<member> <value>)+
        4 XADD <key> [NOMKSTREAM] [<trim>] <id> <member> <value>
        XLEN <key>
        3 XRANGE <key> <id_range> [COUNT <count>]
        XREVRANGE <key> <id_range> [COUNT <count>]
        2 XDEL <key> (<id>)+
        XTRIM <key> <trim>
        XSETID <key> <id> [ENTRIESADDED <count> MAXDELETEDID <id>]
        2 XREAD [COUNT <count>] STREAMS <key> <id>
        XREAD STREAMS <key> <key> <id> <id>
        6 XGROUP CREATE <key> <group> (0 | $ | <id>) [MKSTREAM]
        XGROUP SETID <key> <group> (0 | $ | <id>)
        XGROUP CREATECONSUMER <key> <group> <consumer>
        XGROUP DELCONSUMER <key> <group> <consumer>
        XGROUP DESTROY <key> <group>
        8 XREADGROUP GROUP <group> <consumer> [COUNT <count>] [NOACK] STREAMS <key> (> | > | > | <id> | $)
        3 XACK <key> <group> (<id>)+
        3 XPENDING <key> <group>
        3 XPENDING <key> <group> <id_range> <count> [<consumer>]
        3 XCLAIM <key> <group> <consumer> 0 (<id>)+ [JUSTID | FORCE | RETRYCOUNT <count> | LASTID <id>]*
        2 XAUTOCLAIM <key> <group> <consumer> 0 <id> [COUNT <count> | JUSTID]*
        XINFO STREAM <key>
    """,
    "places": """
        8 GEOADD <key> [NX | XX | CH]* (<longitude> <latitude> <member>)+
        2 GEODIST <key> <member> <member> [<unit>]
        GEOHASH <key> (<member>)+
        GEOPOS <key> (<member>)+
        3 GEORADIUS <key> <longitude> <latitude> <distance> <unit> [<shown> | <shown> | STORE <key> | STOREDIST <key>]*
        GEORADIUS_RO <key> <longitude> <latitude> <distance> <unit> [<shown>]*
        2 GEORADIUSBYMEMBER <key> <member> <distance> <unit> [<shown> | <shown> | STORE <key> | STOREDIST <key>]*
        GEORADIUSBYMEMBER_RO <key> <member> <distance> <unit> [<shown>]*
        6 GEOSEARCH <key> <around> <within> [<shown>]*
        3 GEOSEARCHSTORE <key> <key> <around> <within> [<shown> | STOREDIST]*
        ZREM <key> <member>
    """,
    "counts": """
        8 PFADD <key> (<member>)+
        PFADD <key>
        4 PFCOUNT (<key>)+
        3 PFMERGE <key> (<key>)+
        PFDEBUG (ENCODING | DECODE | TODENSE) <key>
        2 GET <key>
        SETRANGE <key> <offset> <value>
    """,
    "transactions": """
        8 MULTI
        3 WATCH (<any_key>)+
        UNWATCH
        EXEC
        DISCARD
        4 SET <key> <value>
        2 GET <key>
        4 INCR <key>
        2 RPUSH <key> <value>
        DEL <key>
    """,
}

# What any group does to its own keys now and then, for answers such as WRONGTYPE.
STRAYS = """
    SET <key> <value>
    RPUSH <key> <member>
    SADD <key> (<member>)+
    HSET <key> <member> <value>
    ZADD <key> <score> <member>
    12 DEL <key>
    SET <lex_key> <value>
    3 DEL <lex_key>
    GETT <key>
    SET2 <key> <value> <value>
"""

# Kinds of several words. Half of the ranges hold everything.
PHRASES = {
    "indexes": "(0 -1 | <index> <index>)",
    "bounds": "(-inf +inf | +inf -inf | <bound> <bound> | <bound> <bound>)",
    "lexes": "(- + | + - | <lex> <lex> | <lex> <lex>)",
    "limit": "LIMIT (0 | 1 | <index>) <index>",
    "field": "(GET <width> <bit_at> | SET <width> <bit_at> <integer> | INCRBY <width> <bit_at> <integer>)",
    "id_range": "(- + | <id> + | <id> <id> | (<id> +)",
    "trim": "(MAXLEN | MINID) [= | =] <id>",
    "around": "(FROMMEMBER <member> | FROMLONLAT <longitude> <latitude>)",
    "within": "(BYRADIUS <distance> <unit> | BYBOX <distance> <distance> <unit>)",
    "shown": "(WITHCOORD | WITHDIST | WITHHASH | ASC | DESC | COUNT <count> | COUNT <count> ANY)",
    "cursor": "(0 | 0 | 0 | 0 | 0 | <not_a_cursor>)",
}

# In a transaction, what ends it, or is refused there.
ENDINGS = """
    12 EXEC
    2 DISCARD
    MULTI
    WATCH <key>
"""

# Some come alone: they walk all pages, or count keys whose time is over. MOVE and COPY to
# another database are refused in a transaction.
NOT_IN_TRANSACTIONS = {b"SCAN", b"HSCAN", b"SSCAN", b"ZSCAN", b"DBSIZE", b"MOVE"}
# With a word less it would take a random element, and the two servers would differ from then on.
KEEP_WORDS = {b"SPOP"}
# With a word more, Redis 7.0 does not queue them, and 7.2 does.
NEWER_ARITY = {b"ZRANK", b"ZREVRANK"}
MAKE_KEYS = {b"SET", b"RPUSH", b"SADD", b"HSET", b"ZADD", b"RESTORE", b"SORT"}
# Runs the commands in its arguments, each behind its number of words.
SCRIPT = b"""local all, at = {}, 1
while ARGV[at] do local last = at + ARGV[at] all[#all + 1] = redis.pcall(unpack(ARGV, at + 1, last)) at = last + 1 end return all"""

PREFIXES = dict(zip(COMMANDS, ["string", "bit", "key", "hash", "set", "zset", "list", "stream", "geo", "pf", "tx"]))
KEYS = {group: [f"{prefix}{number}".encode() for number in range(1, 8)] for group, prefix in PREFIXES.items()}
KEYS["strings"].insert(2, b"")
KEYS["keys"].insert(2, b"\x00key\r\n\xff")
# Ranges by name mean something only where all scores are equal: no other command writes to these.
LEX_KEYS = [b"lex1", b"lex2", b"lex3"]
# In some shapes, one of these stands in the place of a group's second key.
LONG_KEYS = {group: keys[1].rjust(KEY_BYTES_MAX, b"k") for group, keys in KEYS.items()}
ALL_KEYS = [*(key for keys in KEYS.values() for key in keys), *LEX_KEYS, *LONG_KEYS.values()]

EDGES = [b"9223372036854775807", b"-9223372036854775808", b"9223372036854775806", b"9223372036854775808", b"-9223372036854775809"]
ODD_INTEGERS = [*EDGES, b"", b"abc", b" 12", b"1.5", b"+1", b"-0", b"007"]
ODD_FLOATS = b"1e17 -0.0 inf -inf +Infinity nan 1.5abc 2.5e-308 0x10 1e-7 .5 123456789.125".split() + [b"", b" 12", b"12 "]
COUNTS = b"1 1 2 3 5".split()
PAYLOADS = """
    00c139300a009d94ea2793fc08b9
    12010212120000000300816102dffb028362626204ff0a0086605c5f3d22e464
    10121200000004008166020101816702817602ff0a002d70a0e76dcca767
"""
YEAR_2100 = 4_102_444_800
# Usual words of each kind, and odd ones that come up once in ten times.
WORDS: dict[str, tuple[list[bytes], list[bytes]]] = {
    "value": (b"a ab abcab hello 0 1 5 10 -3 1.5 3.0".split(), [*EDGES, *ODD_FLOATS, b"\x00\xff\r\n", b"\"'\\", b"x" * 100]),
    "member": (b"a b c d e 1 2 3".split(), [b"", b"\x00\xff\r\n", b"A", b"ab", b"-0", b"1.0", b"007", b"m" * 70, *EDGES]),
    "integer": (b"0 1 2 3 -1 -2 10".split(), ODD_INTEGERS),
    "float": (b"0 1 2 -1 0.5 1.5 3.0 0.1 -0.25".split(), [*EDGES, *ODD_FLOATS]),
    "score": (b"0 1 1 2 3 -1 1.5 3.0".split(), [*EDGES, *ODD_FLOATS, b"0.1"]),
    "index": (b"0 0 1 2 3 -1 -1 -2 -3 5".split(), [*ODD_INTEGERS, b"100", b"-100"]),
    "count": (COUNTS, [*ODD_INTEGERS, b"0", b"-1"]),
    # Between 20 and what a string may hold nothing, as it would take that much memory.
    "offset": (b"0 1 2 5 20".split(), [*ODD_INTEGERS, b"-1", b"536870912"]),
    "bit_at": (b"0 1 5 7 8 9 20 63".split(), [*ODD_INTEGERS, b"-1", b"4294967296", b"#1", b"#-1"]),
    "width": (b"u1 u3 u8 i8 i5 i64 u63 i1".split(), b"u64 i65 u0 i x8 i08 u-1".split()),
    "bound": (b"-inf +inf 0 1 2 3 (0 (1 (2".split(), b"( nan (nan abc (inf [1 1e17 (-0.0 inf".split() + [b""]),
    "lex": (b"- - + + [a [b (b [c (d [e".split(), b"a [ ( -inf +a".split() + [b"", b"[\x00\xff", b"(ab"]),
    "glob": (b"* *1 s* [hlsz]* [^s]* ?et[1-3] [a-d] ?".split(), b"[ [a \\* set\\1 ** *e*t*2* [z-a]* [^]".split() + [b""]),
    "pattern": (b"string* hash*->a nokey *->b key*".split(), [b"*", b"", b"#", b"*->"]),
    "type": (b"string hash list set zset stream".split(), b"STRING foo".split()),
    "database": ([b"1", b"2"], [b"0", b"16", b"-1", b"abc"]),
    # What Redis dumps: a number, a list and a hash. Nothing, and a wrong sum.
    "payload": (
        [*map(bytes.fromhex, PAYLOADS.split())],
        [b"", b"\x00\xc1\x39\x30\x0a\x00\x9d\x94\xea\x27\x93\xfc\x08\xb8"],
    ),
    "id": (
        b"1 2 3 4 5 6 7 8 9 1-1 2-1 3-* 4-* 5-* 6-1 7-2 8-* 9-*".split(),
        b"0 0-0 5-0 1-* abc 1-2-3 - + 18446744073709551615-1".split() + [b""],
    ),
    "distance": (b"0 100 1000 5000.5 20000 1e7".split(), ODD_FLOATS),
    "unit": (b"m km km km mi ft KM".split(), [b"", b"yd"]),
    "group": ([b"g", b"g", b"h"], [b""]),
    "consumer": ([b"ann", b"ann", b"bob"], [b""]),
    "not_a_cursor": ([b"abc"], [b" 0", b"1.5", b"18446744073709551616"]),
    # More than there are, some, or none of them; with repetitions if negative.
    "drawn": (b"1000 1000 1 2 -3".split(), [b"0", b"abc", b""]),
    "all_or_none": ([b"1000"], [b"0", b"-1", b"abc"]),
    "deadline": ([b"%d" % (YEAR_2100 + hours * 3600) for hours in range(3)] + [b"1"], [*ODD_INTEGERS, b"0", b"-1"]),
    "deadline_ms": ([b"%d" % ((YEAR_2100 + hours * 3600) * 1000) for hours in range(3)] + [b"1"], [*ODD_INTEGERS, b"0", b"-1"]),
}
# Instead of seconds from now. None of them is a small positive number.
ODD_TTLS = [*EDGES, b"0", b"-1", b"-100", b"abc", b"", b"1.5"]


@dataclass(frozen=True)
class Step:
    """A command; if joined, it is sent together with the one before it."""

    words: Command
    joined: bool


@dataclass
class Part:
    """Alternatives in a line of COMMANDS. It stands for `least` to `most` of them in a row."""

    least: int = 1
    most: int = 1
    choices: list[list[str | Part]] = field(default_factory=lambda: [[]])


TOKENS = re.compile(r"\]\*|\)\+|[][()|]|[^][()|\s]+")
MANY = 6
ENDS = {")": (1, 1), ")+": (1, MANY), "]": (0, 1), "]*": (0, 3)}


def parse(tokens: Iterator[str]) -> Part:
    """Reads up to the end of the part that the tokens are in."""
    part = Part()
    for token in tokens:
        if token in ENDS:
            part.least, part.most = ENDS[token]
            break
        if token == "|":
            part.choices.append([])
        else:
            part.choices[-1].append(parse(tokens) if token in "([" else token)
    return part


class Lines:
    """The lines of a group, to choose from."""

    def __init__(self, text: str) -> None:
        self.parts: list[Part] = []
        self.weights: list[int] = []
        for line in text.strip().splitlines():
            tokens = TOKENS.findall(line)
            self.weights.append(int(tokens.pop(0)) if tokens[0].isdigit() else 1)
            self.parts.append(parse(iter(tokens)))


GROUPS = {group: Lines(text) for group, text in COMMANDS.items()}
PARTS = {kind: parse(iter(TOKENS.findall(text))) for kind, text in PHRASES.items()}
STRAY, ENDING = Lines(STRAYS), Lines(ENDINGS)


class Writer:
    """Writes the commands of one seed. Most seeds have only some groups and some of their keys, which see more commands then."""

    def __init__(self, seed: int, groups: list[str]) -> None:
        self.random = random.Random(seed)
        self.groups = self.random.sample(groups, self.few(1, len(groups)))
        self.keys = self.random.choice([3, 5, 8])
        # The group of the command, and of most keys that may be of any type.
        self.group = self.any_group = self.groups[0]
        self.shape = Shape(seed) if seed % 2 == 0 else None
        self.in_transaction = False
        self.ttls: set[int] = set()
        # How many keys the command names, for as many weights.
        self.named = 0

    def chance(self, of: float) -> bool:
        return self.random.random() < of

    def few(self, least: int, most: int) -> int:
        """A number of this range, rather a small one."""
        return min(self.random.randint(least, most), self.random.randint(least, most))

    def command(self) -> Command:
        self.group, self.any_group = self.random.choices(self.groups, k=2)
        lines = GROUPS[self.group]
        if self.in_transaction and self.chance(0.2):
            lines = ENDING
        elif self.chance(0.04):
            lines = STRAY
        words = self.written(self.random.choices(lines.parts, lines.weights)[0])
        name = words[0].upper()
        if self.in_transaction and (name in NOT_IN_TRANSACTIONS or (name == b"COPY" and len(words) > 4)):
            return self.command()
        if name == b"WATCH" and not {*words}.isdisjoint([*KEYS["streams"], LONG_KEYS["streams"]]):
            # Redis does not count what readers of a group do as a change.
            return self.command()
        if self.in_transaction and name == b"MULTI" and lines is not ENDING:
            return self.command()
        keeps_words = name in KEEP_WORDS or (self.in_transaction and name in NEWER_ARITY)
        command = self.misshapen(words) if not keeps_words and self.chance(0.025) else tuple(words)
        if name == b"EXEC" or (name in (b"MULTI", b"DISCARD") and len(command) == 1):
            self.in_transaction = name == b"MULTI"
        return command

    def misshapen(self, words: list[bytes]) -> Command:
        """The same with a word less, a word more, or the name alone."""
        how = self.random.randrange(4)
        if how == 0:
            return (words[0],)
        if how == 1:
            return (*words, self.random.choice([b"", b"extra", b"WITHSCORES"]))
        return tuple(words[: max(1, len(words) - 1)])

    def written(self, part: Part) -> list[bytes]:
        words: list[bytes] = []
        count = self.few(part.least, part.most)
        if self.shape and part.most == MANY and "<member>" in part.choices[0]:
            count = self.shape.repeats(count)
        for _ in range(count):
            for item in self.random.choice(part.choices):
                if isinstance(item, Part):
                    words += self.written(item)
                elif item[1:-1] in PARTS:
                    words += self.written(PARTS[item[1:-1]])
                elif item.startswith("<"):
                    words += self.drawn(item[1:-1])
                else:
                    words.append((item.lower() if self.chance(0.1) else item).encode())
        return words

    def drawn(self, kind: str) -> list[bytes]:
        """Words of a kind. Most kinds are one word of WORDS."""
        match kind:
            case "key":
                return [self.key(self.random.choice(self.groups) if self.chance(0.03) else self.group)]
            case "any_key":
                return [self.key(self.random.choice(self.groups) if self.chance(0.05) else self.any_group)]
            case "lex_key":
                return [LEX_KEYS[self.few(0, len(LEX_KEYS) - 1)]]
            case "keys":
                return self.counted_keys()
            case "weights":
                # Now and then one too many.
                return [word for _ in range(self.named + self.chance(0.05)) for word in self.drawn("float")]
            case "longitude" | "latitude" if not self.chance(0.05):
                # No two places are as far from a third: their order would be anybody's.
                most = 180 if kind == "longitude" else 85
                return [b"%.6f" % self.random.uniform(-most, most)]
            case "longitude" | "latitude":
                return [self.random.choice([*ODD_FLOATS, b"180", b"-180", b"85.05112878", b"-85.05112878", b"90"])]
            case "ttl" | "ttl_ms":
                return [self.ttl(1 if kind == "ttl" else 1000)]
        usual, odd = WORDS[kind]
        word = self.random.choice(odd if self.chance(0.1) else usual)
        return [self.shape.shaped(kind, word) if self.shape else word]

    def key(self, group: str) -> bytes:
        """One of the group's keys, rather one of the first."""
        keys = KEYS[group][: self.keys]
        at = self.few(0, len(keys) - 1)
        return LONG_KEYS[group] if at == 1 and self.shape and self.shape.has_long_keys else keys[at]

    def counted_keys(self) -> list[bytes]:
        """Some keys behind their number, which is wrong now and then."""
        self.named = self.few(1, 4)
        count = b"%d" % self.named
        if self.chance(0.05):
            count = self.random.choice([b"0", b"1", b"5", *ODD_INTEGERS])
        return [count, *(word for _ in range(self.named) for word in self.drawn("key"))]

    def ttl(self, in_a_second: int) -> bytes:
        """Time from now on. No two are alike: which of them ends later does not depend on when they were set."""
        if self.chance(0.15):
            return self.random.choice(ODD_TTLS)
        seconds = 100 * self.random.randint(1, 100_000)
        while seconds in self.ttls:
            seconds += 100
        self.ttls.add(seconds)
        return b"%d" % (seconds * in_a_second)


def program(seed: int, groups: list[str]) -> Iterator[Step]:
    """The commands of a seed, without end; some come in pipelines of up to ten."""
    writer, left = Writer(seed, groups), 0
    while True:
        if writer.shape and not writer.in_transaction and writer.chance(0.01) and writer.shape.takes_ballast():
            writer.in_transaction = True
            yield from (Step(words, joined=False) for words in [(b"MULTI",), *BALLAST])
        yield Step(writer.command(), joined=left > 0)
        if left > 0:
            left -= 1
        elif writer.chance(0.04):
            left = writer.random.randint(1, 9)


def meeting_program(seed: int, groups: list[str]) -> Iterator[Step]:
    """Like `program`, but transactions and scripts of several commands meet on three keys, which hold many members."""
    typed = [group for group in groups if group not in ("keys", "transactions")] or ["keys"]
    group = typed[seed % len(typed)]
    writer, shape = Writer(seed, [group]), Shape(seed)
    shape.bounds, shape.members, shape.has_long_keys = [22, 22], 60, False
    writer.keys, writer.shape = 3, shape

    def command() -> Command:
        lines = GROUPS["keys" if writer.chance(0.25) else group]
        words = writer.written(writer.random.choices(lines.parts, lines.weights)[0])
        name = words[0].upper()
        # A key that has another type than its commands need shows little.
        changes_type = lines is not GROUPS[group] and name in MAKE_KEYS
        is_refused = name in NOT_IN_TRANSACTIONS or (name == b"COPY" and len(words) > 4)
        return command() if changes_type or is_refused else tuple(words)

    while True:
        commands = [command() for _ in range(writer.random.randint(2, 12))]
        if writer.chance(0.6):
            commands = [(b"MULTI",), *commands, (b"EXEC",)]
        elif writer.chance(0.7):
            commands = [(b"EVAL", SCRIPT, b"0", *(word for words in commands for word in (b"%d" % len(words), *words)))]
        yield from (Step(words, joined=at > 0) for at, words in enumerate(commands))


def scripted(command: Command) -> list[Command]:
    """The commands that this one runs with SCRIPT."""
    inner: list[Command] = []
    rest = command[3:] if command[:2] == (b"EVAL", SCRIPT) else ()
    while rest:
        end = 1 + int(rest[0])
        inner.append(rest[1:end])
        rest = rest[end:]
    return inner
