//! Scripts that are large, deep, endless or hostile. Work is counted here, not timed: these threads have no stopwatch.

use super::library::Change;
use super::merge;
use super::tests::{Host, name_of, words};
use ringkv_base::stopwatch;
use ringkv_base::time::Mono;
use std::cell::Cell;

/// Small enough that scripts reach it quickly.
const SMALL_MEMORY: usize = 4 << 20;

/// Each of these takes from seconds to years within one call of a library function, or within a few instructions.
const ENDLESS: &[&str] = &[
    "string.match('x' .. string.rep(' ', 150000) .. 'x', '^%s*(.-)%s*$')",
    "string.find(string.rep('a', 60), string.rep('a?', 60) .. string.rep('a', 60) .. 'b')",
    "string.find(string.rep('a', 200000), '.-b')",
    "string.find(string.rep('(', 200000), '%b()')",
    "string.find(string.rep('a', 200000), '(a*)%1b')",
    "string.find(string.rep('a', 200000), '[' .. string.rep('b', 200000) .. ']')",
    "string.find(string.rep('a', 200000), '%f[' .. string.rep('b', 200000) .. ']')",
    "string.gsub(string.rep('a', 200000), 'a*b', '')",
    "string.gsub(string.rep('a', 200000), '()', string.rep('%0', 100000))",
    "for _ in string.gmatch(string.rep('a', 200000), 'a+b') do end",
    "for _ in string.gfind(string.rep('a', 200000), 'a+b') do end",
    "table.insert({}, -2^31, 1)",
    "table.remove(gaps(), 1)",
    "table.sort(gaps(), rawequal)",
    "table.foreachi(gaps(), string.gmatch('', 'x'))",
    "local t = {} for n = 1, 20000 do t[n] = string.rep('x', n == 1 and 500000 or 0) t[n] = t[1] end table.sort(t)",
    "cjson.encode(tree(60))",
    "cmsgpack.pack(bush())",
    "struct.size(string.rep(' ', 20000000))",
    "redis.sha1hex(string.rep('x', 5000000))",
    "bit.band(unpack(many(string.rep(' ', 500000) .. '1', 7000)))",
    "loadstring('return ' .. string.rep('a or ', 100000) .. 'a')",
    "load(math.random)",
    "local function spawn(depth) for _ = 1, depth do coroutine.wrap(spawn)(depth - 1) end end spawn(30)",
    "local s = string.rep('x', 1000000) for n = 1, 1000 do local t = s .. n end",
];

/// Tables that look far larger than they are.
const HELPERS: &str = "
local function gaps()
    local keys = {} for power = 0, 29 do keys[#keys + 1] = '[' .. 2^power .. '] = 1' end
    return loadstring('return {' .. table.concat(keys, ',') .. '}')()
end
local function tree(depth) local t = {} for _ = 1, depth do t = {t, t} end return t end
local function bush() local t = {} for n = 1, 16 do t[n] = t end return t end
local function many(value, count) local t = {} for n = 1, count do t[n] = value end return t end
";

fn with_helpers(text: &str) -> String {
    format!("{} {text}", HELPERS.replace('\n', " "))
}

fn assert_killed(host: &mut Host, text: &str) {
    (host.memory.pauses, host.memory.kill_at) = (0, Some(4));
    let said = host.eval(&with_helpers(text));
    assert!(said.starts_with("-ERR killed script: SHA"), "{text}: {said:.200}");
    assert_eq!(host.memory.pauses, 4, "{text}: nothing runs after the kill");
    host.memory.kill_at = None;
    assert_eq!(host.eval("return 1"), ":1", "after {text}");
}

/// Runs scripts that must fail with an error that contains a text.
fn assert_refused(host: &mut Host, cases: &[(&str, &str)]) {
    for (text, why) in cases {
        let said = host.eval(&with_helpers(text));
        assert!(said.starts_with('-') && said.contains(why), "{text}: {said:.200}");
        assert_eq!(host.eval("return #string.rep('x', 1000000)"), ":1000000", "after {text}");
    }
}

#[test]
#[ignore = "full tier"]
fn library_calls_pause_and_are_killed() {
    let mut host = Host::new();
    ENDLESS.iter().for_each(|text| assert_killed(&mut host, text));
    assert_killed(&mut host, "return tree(60)");
    assert_killed(&mut host, "local t = {} t.map = {[t] = t} return t");
}

#[test]
fn no_script_catches_its_kill() {
    let mut host = Host::new();
    for endless in ["while true do end", "string.find(string.rep('a', 9999), 'a*a*b')"] {
        for catcher in [
            "while true do pcall(f) end",
            "pcall(pcall, f) return 1",
            "xpcall(f, function() while true do end end) return 1",
            "xpcall(error, f) return 1",
            "while true do coroutine.resume(coroutine.create(f)) end",
            "pcall(coroutine.wrap(function() pcall(f) end)) return 1",
            "load(f) return 1",
            "pcall(table.sort, {1, 2}, f) return 1",
            "pcall(string.gsub, 'a', 'a', setmetatable({}, {__index = f})) return 1",
            "pcall(tostring, setmetatable({}, {__tostring = f})) return 1",
        ] {
            assert_killed(&mut host, &format!("local function f() {endless} end {catcher}"));
        }
    }
}

#[test]
fn the_parser_of_eval_pauses_and_that_of_script_load_gives_up() {
    let mut host = Host::new();
    host.memory.kill_at = Some(1);
    let long = format!("return {}a", "a or ".repeat(200_000));
    assert_eq!(host.eval(&long), "-ERR killed");
    install_slow_stopwatch();
    assert_eq!(host.scripts.load(long.as_bytes()), Err(super::TOO_SLOW_TO_COMPILE.into()));
    assert_eq!(host.scripts.counts().0, 0);
}

thread_local! {
    static READINGS: Cell<u64> = const { Cell::new(0) };
}

/// From now on, 50 ms pass between any two readings of this thread's stopwatch.
fn install_slow_stopwatch() {
    stopwatch::install(|| {
        READINGS.set(READINGS.get() + 1);
        Mono(READINGS.get() * 50_000_000)
    });
}

#[test]
fn slow_instructions_are_paid_by_their_time() {
    let mut host = Host::new();
    // Comparisons allocate nothing and call nothing, so only the stopwatch sees them.
    let text = "local a, b = string.rep('x', 100), string.rep('x', 101) for _ = 1, 2000 do local _ = a < b end return 1";
    assert_eq!((host.eval(text).as_str(), host.memory.pauses), (":1", 0));
    install_slow_stopwatch();
    assert_killed(&mut host, text);
    assert_eq!(merge::run(text.as_bytes(), b"k", &[]), Err("the function takes too long".to_owned()));
}

#[test]
fn the_meter_is_read_more_often_when_strings_are_long() {
    stopwatch::install(|| {
        READINGS.set(READINGS.get() + 1);
        Mono(0)
    });
    let readings = |bytes: usize, loops: usize| {
        let before = READINGS.get();
        Host::new().eval(&format!("local s = string.rep('x', {bytes}) coroutine.wrap(function() for _ = 1, {loops} do end end)()"));
        READINGS.get() - before
    };
    assert!(readings(10, 8000) - readings(10, 0) < 10);
    assert!(readings(16 << 20, 8000) - readings(16 << 20, 0) >= 900);
}

#[test]
fn a_library_is_loaded_and_timed_out_while_a_script_is_suspended() {
    let mut host = Host::new();
    let scripts = host.scripts.clone();
    host.memory.meanwhile = Some(Box::new(move || {
        let load = |code: &str| scripts.changed(&Change::of(words(&["function", "load", code]).args()).unwrap().unwrap()).map(drop);
        assert_eq!(load("#!lua name=a\nredis.register_function('f', function() end)"), Ok(()));
        install_slow_stopwatch();
        for endless in ["while true do end", "(' '):rep(150000):find(' *x')"] {
            assert_eq!(
                load(&format!("#!lua name=a\n{endless}")).unwrap_err(),
                "ERR Error registering functions: ERR FUNCTION LOAD timeout"
            );
        }
        stopwatch::install(|| Mono(0));
        scripts.load(b"return 'other'").unwrap();
        scripts.forget();
    }));
    let text = "cjson.encode_number_precision(2) for _ = 1, 500000 do end local s = ('a'):rep(100000):gsub('a', 'b')
local f = loadstring(string.rep('n = 1 ', 10000)) return {#s, type(f), cjson.encode(1.234), tostring(coroutine.running())}";
    assert_eq!(host.eval(text), "*4 :100000 $8 function $3 1.2 $3 nil");
    assert!(host.memory.pauses > 4);
}

#[test]
#[ignore = "full tier"]
fn merge_functions_have_the_same_guards() {
    let error = |text: &str| merge::run(text.as_bytes(), b"k", &[b"a", b"b"]).unwrap_err();
    assert_eq!(error("while true do end"), "the function takes more than a million steps");
    assert_eq!(error("return (' '):rep(60000):find(' *x')"), "the function takes too long");
    assert_eq!(error("return ('x'):rep(2^30)"), "not enough memory");
    assert_eq!(error("return unpack({}, 0, 2^31 - 1)"), "merge:1: too many results to unpack");
    let large = "local t = {} for n = 1, 10000 do t[n] = 'v' .. n end return #cjson.decode(cjson.encode(t))";
    assert_eq!(merge::run(large.as_bytes(), b"k", &[]), Ok(b"10000".to_vec()));
}

#[test]
#[ignore = "full tier"]
fn tables_of_100_000_entries_pass_through_every_library() {
    let mut host = Host::new();
    let text = "local list, map = {}, {} for n = 1, 100000 do table.insert(list, 'v' .. n) map['k' .. n] = {'v' .. n} end
local function count(t) local n = 0 for _ in pairs(t) do n = n + 1 end return n end
return {#cjson.decode(cjson.encode(list)), #cmsgpack.unpack(cmsgpack.pack(list)), #table.concat(list, ','),
    count(cjson.decode(cjson.encode(map))), count(cmsgpack.unpack(cmsgpack.pack(map)))}";
    assert_eq!(host.eval(text), "*5 :100000 :100000 :688894 :100000 :100000");
    let keys: Vec<String> = (0..100_000).map(|at| at.to_string()).collect();
    let request: Vec<&str> = ["eval", "return ARGV", "0"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    assert!(host.ask(&request).starts_with("*100000 $1 0 $1 1 "));
    // As many arguments as `unpack` gives, through each way of calling.
    host.check(&[
        (&with_helpers("return #redis.call('mget', unpack(many('k', 7999)))"), ":7999"),
        (&with_helpers("return #select(2, pcall(redis.call, 'mget', unpack(many('k', 7999))))"), ":7999"),
        (&with_helpers("return #{cmsgpack.unpack(cmsgpack.pack(unpack(many('k', 7900))))}"), ":7900"),
        (&with_helpers("return #{coroutine.wrap(function(...) return ... end)(unpack(many('k', 7900)))}"), ":7900"),
    ]);
}

#[test]
#[ignore = "full tier"]
fn a_core_keeps_100_000_loaded_scripts() {
    let mut host = Host::with_memory(16 << 20);
    let text = |at: usize| format!("return {at}");
    for at in 0..100_000 {
        host.scripts.load(text(at).as_bytes()).unwrap();
    }
    assert_eq!(host.scripts.counts(), (100_000, 0));
    for at in [0, 50_000, 99_999] {
        assert_eq!(host.ask(&["evalsha", &name_of(text(at).as_bytes()), "0"]), format!(":{at}"));
    }
    let padded = |at: usize| format!("return {at} --{}", "x".repeat(1_000_000));
    let refused = (0..50).find_map(|at| host.scripts.restore(padded(at).as_bytes(), true).err());
    assert_eq!(refused, Some("ERR all scripts together have at most 48 MiB: SCRIPT FLUSH forgets them".into()));
}

#[test]
fn a_library_registers_10_000_functions_but_not_without_bound() {
    let mut host = Host::new();
    let library = |count: u32, description: &str| {
        let register = format!("redis.register_function{{function_name = 'f' .. n, callback = function() return n end, {description}}}");
        format!("#!lua name=many\nlocal long = ('x'):rep(500000) for n = 1, {count} do {register} end")
    };
    let refused = host.function(&["function", "load", &library(100, "description = long")]).unwrap_err();
    assert!(refused.ends_with("the library registers too many functions"), "{refused}");
    host.function(&["function", "load", &library(10_000, "")]).unwrap();
    assert_eq!(host.ask(&["fcall", "f10000", "0"]), ":10000");
}

#[test]
fn memory_is_bounded_on_both_sides() {
    let mut host = Host::with_memory(SMALL_MEMORY);
    let full = "not enough memory";
    assert_refused(
        &mut host,
        &[
            ("local s = 'x' while true do s = s .. s end", full),
            ("local t = {} while true do table.insert(t, 1) end", full),
            ("local t = {} while true do t[#t + 1] = coroutine.wrap(gaps) end", full),
            ("return string.rep('x', 2^31 - 1)", full),
            ("return table.concat(many(string.rep('x', 100000), 1000))", full),
            ("return string.gsub(string.rep('x', 100000), 'x', string.rep('y', 1000))", full),
            ("local s = string.rep('x', 500000) local function f() return (string.gsub(s .. 'y', 'y', f)) end f()", full),
            ("return string.format(string.rep('%s', 1000), unpack(many(string.rep('x', 100000), 1000)))", full),
            ("return math.max(unpack(many(string.rep(' ', 100000) .. '1', 1000)))", full),
            ("return cjson.encode(many(string.rep('x', 100000), 1000))", full),
            ("cjson.encode_sparse_array(false, 0) return cjson.encode({[2^40] = 1})", full),
            ("return cjson.decode('[' .. string.rep('{},', 200000) .. '1]')", full),
            ("return cmsgpack.pack(many(string.rep('x', 100000), 1000))", full),
            ("return cmsgpack.unpack('\\221\\255\\255\\255\\255' .. string.rep('\\144', 200000))", full),
            ("return struct.pack(string.rep('s', 1000), unpack(many(string.rep('x', 100000), 1000)))", full),
            ("redis.call('set', 'k', string.rep('x', 1000000)) return redis.call('mget', unpack(many('k', 9)))", "the answer would"),
            ("return redis.call('mget', unpack(many(string.rep('x', 100000), 1000)))", "larger than the memory of scripts"),
            ("return many(string.rep('x', 100000), 1000)", "the answer would have more than 4 MiB"),
            ("return many({err = string.rep('x', 100000)}, 1000)", "the answer would have more than 4 MiB"),
            ("return {many({ok = string.rep('x', 100000)}, 1000)}", "the answer would have more than 4 MiB"),
        ],
    );
    // Garbage does not count, although more than half of the memory is alive.
    let text = "local t = {} for n = 1, 25 do t[n] = string.rep('x', 100000) .. n end for n = 1, 200 do local s = t[1] .. n end return 1";
    assert_eq!(host.eval(text), ":1");
    host.eval("redis.log(3, string.rep('x', 1000000))");
    assert_eq!(host.memory.logged[0].len(), 4096);
}

/// Threads of tests have 2 MiB of stack, as long commands do.
#[test]
fn recursion_ends_with_an_error() {
    let mut host = Host::new();
    let overflow = "stack overflow";
    assert_refused(
        &mut host,
        &[
            ("local function f() return 1 + f() end f()", overflow),
            ("local function f() string.gsub('a', 'a', f) end f()", overflow),
            ("local function f() table.sort({1, 2}, f) end f()", overflow),
            ("local function f() table.foreach({1}, f) end f()", overflow),
            ("local function f() error(select(2, pcall(f)), 0) end f()", overflow),
            ("local function f() coroutine.wrap(f)() end f()", overflow),
            ("local function f() error(select(2, load(f)), 0) end f()", overflow),
            ("local t = {} setmetatable(t, {__index = function() string.gsub('a', 'a', t) end}) return t.x", overflow),
            ("local function f() string.format('%s', tostring(setmetatable({}, {__tostring = f}))) end f()", overflow),
            ("error(select(2, xpcall(error, error)), 0)", "error in error handling"),
            ("assert(loadstring(string.rep('(', 100000)))", "too many syntax levels"),
            ("cjson.encode_max_depth(2^31 - 1) local t = {} t.a = t return cjson.encode(t)", "excessive nesting"),
            ("cjson.decode_max_depth(2^31 - 1) return cjson.decode(string.rep('[', 100000))", "too many nested data structures"),
            ("return cmsgpack.unpack(string.rep('\\145', 100000))", "too many nested values"),
            ("return string.find(string.rep('a', 200000), string.rep('a?', 200000))", "pattern too complex"),
            ("return string.find('a', string.rep('(', 100000))", "too many captures"),
        ],
    );
    host.check(&[
        ("return {string.find(string.rep('a', 50000), string.rep('a?', 50000))}", "*2 :1 :50000"),
        ("return #cjson.encode(cjson.decode(string.rep('{\"a\":', 1000) .. 1 .. string.rep('}', 1000)))", ":6001"),
        // The deepest native code, called from the deepest level that Lua allows.
        (
            "local s = string.rep('\\145', 100) .. '\\1' local function f() pcall(string.gsub, 'a', 'a', f) cmsgpack.unpack(s) end f()",
            "$-1",
        ),
    ]);
    assert!(host.eval("local t = {} t[1] = t return t").ends_with("*1 -ERR reached lua stack limit"));
}

/// The table in `docs/reference/lua.md` names these cases.
#[test]
fn advisories_of_redis_do_not_apply() {
    let mut host = Host::new();
    let (too_many, missing) = ("too many results to unpack", "nonexistent global variable");
    assert_refused(
        &mut host,
        &[
            // CVE-2025-46817
            ("return unpack({1, 2, 3}, 0, 2^31 - 1)", too_many),
            ("return unpack({1, 2, 3}, -2, 2^31 - 1)", too_many),
            ("return unpack({1, 2, 3}, -2^31, 2^31 - 1)", too_many),
            // CVE-2025-46818, CVE-2022-24735
            ("setfenv(redis.call, {})", "cannot change environment"),
            ("setfenv(pcall, {})", "cannot change environment"),
            ("setfenv('0', {})", "cannot change environment"),
            ("getmetatable('').__index = {}", "readonly"),
            ("setmetatable(cjson.null, {})", "table expected"),
            // CVE-2025-46819: the count of `=` stays far below 2^31.
            ("return loadstring('return [' .. string.rep('=', 2^31 - 100))", "not enough memory"),
            ("assert(loadstring('return [' .. string.rep('=', 100000)))", "invalid long string delimiter"),
            // CVE-2024-46981, CVE-2022-0543
            ("return newproxy(true)", missing),
            ("return package", missing),
            ("return debug", missing),
            // CVE-2018-11218, CVE-2021-32626
            ("return cmsgpack.unpack(string.rep('\\1', 100000))", "too many values"),
            ("return struct.unpack(string.rep('b', 100000), string.rep('x', 100000))", "too many results"),
            // CVE-2018-11219, CVE-2015-8080, CVE-2020-14147
            ("return struct.unpack('bc0', '\\255', 2^63)", "offset must be 1 or greater"),
            ("return struct.unpack('b', 'x', 0/0)", "offset must be 1 or greater"),
            ("return struct.unpack('bc0', '\\255x')", "data string too short"),
            ("return struct.pack('>I2147483648', '10')", "integral size overflow"),
            ("return struct.pack('>I2147483647', '10')", "larger than limit"),
            // CVE-2015-4335
            ("assert(loadstring(string.dump(gaps)))", "unexpected symbol near 'char(27)'"),
            ("local s = string.dump(gaps) assert(load(function() local t = s s = nil return t end))", "unexpected symbol near 'char(27)'"),
        ],
    );
    host.check(&[
        // CVE-2025-46817
        ("return {unpack({[2^31 - 1] = 1, [-2^31] = 2}, 2^31 - 1, 2^31 - 1), (unpack({[-2^31] = 2}, -2^31, -2^31))}", "*2 :1 :2"),
        // CVE-2024-31449
        ("return bit.tohex(65535, -2147483648)", "$8 0000FFFF"),
        // CVE-2025-67733
        ("return {{err = 'a\\r\\n+b'}, {ok = 'a\\r\\n+b'}, redis.error_reply('A a\\r\\n+b')}", "*3 -a  +b +a  +b -A a  +b"),
        // CVE-2014-5461
        (&format!("local function f({}...) return 1 end return coroutine.wrap(function() return f() end)()", parameters(190)), ":1"),
    ]);
    // CVE-2025-49844: the collector runs within the parser's first token, and then the chunk's name is used.
    let text = "for n = 1, 300 do collectgarbage('step')
local _, why = loadstring('x' .. n .. ' x', '=' .. string.rep('n', n) .. '\\0' .. n)
assert(why:find('^n+:1:'), why) end return 1";
    assert_eq!(host.eval(text), ":1");
    // CVE-2022-24736
    assert!(host.eval("end setmetatable(_G, nil) function f()").starts_with("-ERR Error compiling script"));
}

/// The collection is due right after a call with open results, when Lua's top is far below the end of the frame.
#[test]
fn a_collection_in_the_hook_keeps_all_registers() {
    let text = format!(
        "local function f() type(string.rep('x', 1100000)) local {0}last = {1}1 local t = {{{0}last}} return #t end
for _ = 1, 50 do assert(coroutine.wrap(f)() == 191) end return 1",
        parameters(190),
        "1, ".repeat(190)
    );
    assert_eq!(Host::with_memory(SMALL_MEMORY).eval(&text), ":1");
}

fn parameters(count: usize) -> String {
    (0..count).map(|at| format!("p{at}, ")).collect()
}

#[test]
fn the_name_of_a_chunk_outlives_a_collection_within_the_parser() {
    let mut host = Host::with_memory(SMALL_MEMORY);
    let scripts = host.scripts.clone();
    // The library runs out of memory, which collects all garbage, and its strings take the place of what was freed.
    let code = "#!lua name=a\nlocal t = {} for n = 1000000, 1000999 do t[n] = n .. '' end local s = ('x'):rep(4000000)";
    host.memory.meanwhile = Some(Box::new(move || {
        assert!(scripts.changed(&Change::Load { code: code.as_bytes(), replaces: false }).is_err());
    }));
    let text = "return (select(2, loadstring(string.rep(' ', 150000) .. 'x x', '=' .. 'anchor\\0')))";
    assert_eq!(host.eval(text), "$31 anchor:1: '=' expected near 'x'");
    assert!(host.memory.pauses > 0);
}

/// Walks everything that a script can reach, and tries each way of writing to it.
#[test]
fn nothing_that_two_scripts_reach_can_be_changed() {
    let text = "local seen, count = {[KEYS or seen] = true, [ARGV or seen] = true}, 0
local function visit(value)
    if seen[value] then return end
    if type(value) == 'function' then
        seen[value] = true
        assert(not pcall(setfenv, value, {}), 'a shared function is written in Lua')
        visit(getfenv(value))
    elseif type(value) == 'table' then
        seen[value], count = true, count + 1
        for _, write in ipairs({rawset, table.insert, function(t, k, v) t[k] = v end}) do assert(not pcall(write, value, 1, 1)) end
        assert(not pcall(setmetatable, value, {}) and not pcall(table.sort, value) and not pcall(table.remove, value))
        assert(next(value) == nil)
        for _, inner in pairs(value) do visit(inner) end
    end
    if getmetatable(value) then visit(getmetatable(value)) end
end
for _, root in ipairs({_G, getfenv(0), getfenv(1), getfenv(loadstring('')), '', 1, true, cjson.null}) do visit(root) end
return count";
    let mut host = Host::new();
    assert_eq!(host.eval(&text.replace(" or seen", "")), ":13");
    let code = format!("#!lua name=walk\nredis.register_function('walk', function() local KEYS, ARGV, seen = 1, 2, 3 {text} end)");
    host.function(&["function", "load", &code]).unwrap();
    assert_eq!(host.ask(&["fcall", "walk", "0"]), ":13");
}

#[test]
fn a_function_does_not_see_the_arguments_of_the_last_script() {
    let mut host = Host::new();
    let code = "#!lua name=a\nredis.register_function('f', function()
return {rawget(getfenv(0), 'ARGV') or 0, (pcall(loadstring('return ARGV')))} end)";
    host.function(&["function", "load", code]).unwrap();
    assert_eq!(host.ask(&["eval", "return 1", "0", "secret"]), ":1");
    assert_eq!(host.ask(&["fcall", "f", "0"]), "*2 :0 $-1");
}
