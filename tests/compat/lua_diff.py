"""Calls the library functions of scripts with seeded random arguments, at a node and at a real redis-server, and compares the results.

The exit code is 1 if a result or an error message differs. Arguments that would hang or end Redis are not
drawn; `src/script/limit_tests.rs` has those.
"""

import argparse
import random
from collections.abc import Callable

from tests.harness.nodes import Node
from tests.harness.peers import redis_server
from tests.harness.processes import options, run_test
from tests.harness.resp import Connection

CALLS_A_SEED = 500

# Writes all results of a call as one string. Keys are sorted, because the two servers hash strings differently.
SHOW = """
local function show(value, depth)
    if type(value) == 'number' then return value ~= value and 'nan' or string.format('%.17g', value) end
    if type(value) == 'string' then return string.format('%q', value) end
    if type(value) == 'boolean' then return tostring(value) end
    if type(value) ~= 'table' or depth > 20 then return type(value) end
    local parts = {}
    for key, inner in pairs(value) do parts[#parts + 1] = show(key, depth + 1) .. '=' .. show(inner, depth + 1) end
    table.sort(parts)
    return '{' .. table.concat(parts, ',') .. '}'
end
local function all(...) return {select('#', ...), ...} end
local function matches(step) local found = {} for a, b in step do found[#found + 1] = {a, b} end return found end
local function changed(change, list, ...) return all(change(list, ...)), list end
"""

PATTERN_ITEMS = (
    "a b c 1 . . %a %d %s %w %p %l %U %S %x %c %z %. %% [ab] [^a] [a-c] [%d%s] []] [^]] [a-] [%a-z] ( ) ( ) () (.) (%a+) (.-) "
    "* + - ? * + - ? ^ $ %1 %2 %0 %b() %bab %f[%w] %f[^a] %f %b [ ] %"
).split()
ODD_VALUES = "nil true false {} type '' 'x' '12' '0x10' 1.5 -0.5 2^32+1 2^53 1/0".split()
JSON_TOKENS = r'{ } [ ] , : , : "a" "b" "\n\u00e9" "\ud83d\ude00" "\ud83d" "\q" " 1 -2.5 1e3 01 0x1f - + true false null nan inf x'.split()
STRUCT_ITEMS = "b B h H l L T i I i1 i2 I3 i8 f d s c2 c0 x < > ! !2 !4 ?".split()


def quoted(text: str) -> str:
    return "'" + "".join(sign if sign.isalnum() and sign.isascii() else f"\\{ord(sign):03d}" for sign in text) + "'"


class Writer:
    """Draws expressions of Lua."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def pick(self, *choices: str) -> str:
        return self.random.choice(choices)

    def some(self, items: list[str] | str, most: int) -> str:
        return quoted("".join(self.random.choices(items, k=self.random.randint(0, most))))

    def mostly(self, usual: str) -> str:
        return self.pick(*ODD_VALUES) if self.random.random() < 0.04 else usual

    def text(self) -> str:
        return self.mostly(self.some('aaabbc1 ()X.%"/\n\0\x7f\xe9', 12))

    def pattern(self) -> str:
        return self.mostly(self.some(PATTERN_ITEMS, 5))

    def index(self) -> str:
        return self.pick("nil", "'2'", "1.5", "true") if self.random.random() < 0.15 else str(self.random.randint(-4, 9))

    def number(self) -> str:
        power = self.random.choice([3, 5, 7, 8, 15, 16, 31, 32, 40, 52])
        whole, fraction = self.random.randint(-(2**power), 2**power), self.random.uniform(-9, 9)
        return self.pick(str(whole), f"2^{power}", f"-2^{power}", repr(fraction), "1e14")

    def value(self, depth: int = 0, fields_max: int = 3) -> str:
        kind = self.random.randrange(7 if depth < 3 else 4)
        if kind < 4:
            return [self.number(), self.some('ab"/\\\n\0\x1f\x7f\xe9', 40), self.pick("true", "false"), "cjson.null"][kind]
        if kind < 6:
            length = self.random.choice([0, 1, 2, 3, 17 >> 3 * depth])
            return "{" + ",".join(self.value(depth + 1, fields_max) for _ in range(length)) + "}"
        keys = self.random.sample(["'a'", "'b'", "'c'", "2", "12", "1.5"], self.random.randint(1, fields_max))
        return "{" + ",".join(f"[{key}]={self.value(depth + 1, fields_max)}" for key in keys) + "}"

    def table(self, item: Callable[[], str]) -> str:
        return "{" + ",".join(item() for _ in range(self.random.choice([0, 1, 2, 3, 5, 20]))) + "}"

    def replacement(self) -> str:
        callbacks = "{a='A',b=false,c={}}", "function(...) return select('#', ...) .. (...) end", "string.upper", "function() end"
        return self.mostly(self.pick(self.some(["x", "%0", "%1", "%2", "%%", "%"], 3), self.pick(*callbacks)))

    def of_strings(self) -> str:
        return self.pick(
            f"string.find({self.text()}, {self.pattern()}, {self.index()})",
            f"string.find({self.text()}, {self.some('ab.', 2)}, {self.index()}, true)",
            f"({self.some('ab ', 6)}):match({self.pattern()})",
            f"string.match({self.text()}, {self.pattern()}, {self.index()})",
            f"matches(string.gmatch({self.text()}, {self.pattern()}))",
            f"string.gsub({self.text()}, {self.pattern()}, {self.replacement()})",
            f"string.gsub({self.text()}, {self.pattern()}, {self.replacement()}, {self.index()})",
            f"string.rep({self.text()}, {self.index()})",
            f"string.format({self.some(['%d', '%5s', '%q', '%.2f', '%x', '%g', '%%', 'a'], 2)}, {self.number()}, {self.text()})",
        )

    def of_tables(self) -> str:
        records = self.table(lambda: f"{{{self.random.randrange(3)},{self.random.randrange(99)}}}")
        return self.pick(
            f"changed(table.insert, {self.table(self.number)}, {self.text()})",
            f"changed(table.insert, {self.table(self.number)}, {self.index()}, 'new')",
            f"changed(table.remove, {self.table(self.number)}, {self.index()})",
            f"changed(table.sort, {self.table(self.random.choice([self.number, self.text]))})",
            f"changed(table.sort, {records}, function(a, b) return a[1] < b[1] end)",
            f"table.concat({self.table(self.text)}, {self.text()}, {self.index()}, {self.index()})",
            f"table.concat({self.table(self.number)}, ',')",
            f"unpack({self.mostly(self.table(self.number))}, {self.index()}, {self.index()})",
        )

    def of_codecs(self) -> str:
        layout, fields = self.some(STRUCT_ITEMS, 4), ", ".join(self.number() for _ in range(4))
        noise = self.some("\x00\x01\x02\x7f\x81\x91\x92\xa1\xc0\xc1\xc2\xca\xcc\xcd\xd0\xd1\xd9\xdc\xff", 12)
        return self.pick(
            f"cjson.encode({self.value(fields_max=1)})",
            f"cjson.decode(cjson.encode({self.value()}))",
            f"cjson.decode({self.some(JSON_TOKENS, 6)})",
            f"cmsgpack.pack({self.value(fields_max=1)}, {self.number()})",
            f"cmsgpack.unpack(cmsgpack.pack({self.value()}))",
            f"cmsgpack.unpack({noise})",
            f"cmsgpack.unpack_limit({noise}, {self.random.randint(0, 3)}, {self.random.randint(0, 3)})",
            f"struct.pack({layout}, {fields})",
            f"struct.unpack({layout}, {noise} .. {noise}, {self.random.randint(0, 5)})",
            f"struct.size({layout})",
        )

    def of_the_rest(self) -> str:
        raised = f"function() error({self.text()}, {self.random.randrange(3)}) end"
        return self.pick(
            f"bit.{self.pick(*'band bor bxor lshift rshift arshift rol ror tobit bnot bswap'.split())}({self.number()}, {self.text()})",
            f"bit.{self.pick(*'band bor bxor lshift rshift arshift rol ror'.split())}({self.number()}, {self.number()})",
            f"bit.tohex({self.number()}, {self.random.randint(-9, 9)})",
            f"math.randomseed({self.random.randint(-99, 2**31 - 1)}), math.random(), math.random({self.index()}, {self.index()})",
            f"math.max({self.number()}, {self.text()})",
            f"pcall({raised})",
            f"xpcall({raised}, function(why) return {{why}} end)",
            f"coroutine.resume(coroutine.create({raised}))",
            f"coroutine.wrap({self.pick(raised, 'function(a) coroutine.yield(a, 2) end', 'type')})(1)",
            f"loadstring({self.some(['return ', '1', '+', 'x', '(', ')'], 4)})",
            f"redis.sha1hex({self.some('ab', 99)}), redis.status_reply({self.some('a -', 4)})",
        )

    def call(self) -> str:
        return self.random.choice([self.of_strings, self.of_strings, self.of_tables, self.of_codecs, self.of_the_rest])()


def compare(node: Connection, redis: Connection, seeds: int) -> int:
    differences = 0
    for seed in range(1, seeds + 1):
        writer = Writer(seed)
        for call in (writer.call() for _ in range(CALLS_A_SEED)):
            request = ("EVAL", f"{SHOW} return show(all(pcall(function() return all({call}) end)), 0)", "0")
            ours, theirs = node.ask(request).raw, redis.ask(request).raw
            if ours != theirs or ours.startswith(b"-"):
                differences += 1
                print(f"seed {seed}: {call}\n  ringkv: {ours!r}\n  Redis:  {theirs!r}")
    print(f"{seeds * CALLS_A_SEED} calls, {differences} differences")
    return differences


def main(given: argparse.Namespace) -> int:
    node = Node("--memory", "64MiB").ready()
    differences = compare(node.redis(), Connection(redis_server().port), given.seeds)
    node.stop()
    return 1 if differences else 0


if __name__ == "__main__":
    parser = options(__doc__)
    parser.add_argument("--seeds", type=int, default=10)
    run_test(main, parser)
