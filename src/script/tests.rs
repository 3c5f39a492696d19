//! Scripts on a keyspace in memory. The answers are those of redis-server 7.4.1.

use super::Scripts;
use super::known::EVALS_MAX;
use super::library::Change;
use ringkv_base::prng::Prng;
use ringkv_command::db::{CommandError, Content, Db, Done, Keyspace, New, Space, Stored, Writes};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

#[derive(Default)]
pub(crate) struct Memory {
    rows: BTreeMap<(u8, Vec<u8>), (New, u64)>,
    /// Keys that have to be loaded first, and those that a script has asked for.
    cold: BTreeSet<Vec<u8>>,
    is_full: bool,
    pub logged: Vec<String>,
    pub pauses: u32,
    /// The script is killed at this pause.
    pub kill_at: Option<u32>,
    /// What other clients do while the script is suspended.
    pub meanwhile: Option<Box<dyn FnMut()>>,
}

impl Keyspace for Memory {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        if self.cold.remove(key) {
            return Err(CommandError::Retry);
        }
        show(self.rows.get(&(space as u8, key.to_vec())).map(|(new, deadline_ms)| match new {
            New::String(bytes) => Stored { content: Content::String(bytes), deadline_ms: *deadline_ms },
            New::Collection(of, bytes) => Stored { content: Content::Collection { of: *of, bytes }, deadline_ms: *deadline_ms },
            New::Absent | New::Deadline | New::Parts => unreachable!("never stored"),
        }));
        Ok(())
    }

    fn new_id(&mut self) -> u64 {
        unreachable!("all collections are small")
    }

    fn has_nodes(&self) -> bool {
        false
    }

    fn has_times(&self) -> bool {
        false
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        self.pauses += 1;
        if let Some(meanwhile) = &mut self.meanwhile {
            meanwhile();
        }
        if self.kill_at.is_some_and(|at| self.pauses >= at) { Err("ERR killed".into()) } else { Ok(1024) }
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn log(&mut self, line: &str) {
        self.logged.push(line.to_owned());
    }
}

fn run(scripts: &Scripts, memory: &mut Memory, args: &OwnedArgs) -> String {
    let (mut writes, mut random, mut out) = (Writes::new(false, 1), Prng::new(1), Vec::new());
    let mut answer = Answer { out: &mut out, is_resp3: false };
    let done = scripts.run(&mut Db::new(memory, &mut writes, &mut random, 1_000), args.args(), &mut answer);
    if done == Err(CommandError::Retry) {
        assert!(writes.messages.is_empty());
        return run(scripts, memory, args);
    }
    for write in writes.rows() {
        let place = (write.space as u8, write.key.clone());
        match &write.new {
            New::Absent => drop(memory.rows.remove(&place)),
            New::Parts => {}
            New::Deadline => memory.rows.get_mut(&place).expect("a value to expire").1 = write.deadline_ms,
            new => drop(memory.rows.insert(place, (new.clone(), write.deadline_ms))),
        }
    }
    match done {
        Ok(_) => String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end().to_owned(),
        Err(CommandError::Reply(text)) => format!("-{text}"),
        Err(CommandError::Retry) => unreachable!(),
    }
}

pub(crate) fn name_of(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}

pub(crate) fn words(all: &[&str]) -> OwnedArgs {
    let mut args = OwnedArgs::default();
    all.iter().for_each(|word| args.push(word.as_bytes()));
    args
}

pub(crate) struct Host {
    pub scripts: Rc<Scripts>,
    pub memory: Memory,
}

impl Host {
    pub(crate) fn new() -> Host {
        Host::with_memory(super::MEMORY_BYTES_MAX)
    }

    pub(crate) fn with_memory(bytes: usize) -> Host {
        Host { scripts: Rc::new(Scripts::with_memory("7.4.1", bytes).unwrap()), memory: Memory::default() }
    }

    pub(crate) fn ask(&mut self, all: &[&str]) -> String {
        run(&self.scripts, &mut self.memory, &words(all))
    }

    /// Runs a script. Its own name in errors is left out.
    pub(crate) fn eval(&mut self, text: &str) -> String {
        let said = self.ask(&["eval", text, "0"]);
        said.replace(&name_of(text.as_bytes()), "SHA")
    }

    pub(crate) fn check(&mut self, cases: &[(&str, &str)]) {
        cases.iter().for_each(|(text, answer)| assert_eq!(self.eval(text), *answer, "{text}"));
    }

    pub(crate) fn function(&self, args: &[&str]) -> Result<Option<String>, String> {
        let args = words(args);
        let (libraries, name) = self.scripts.changed(&Change::of(args.args())?.expect("a change"))?;
        self.scripts.set_libraries(libraries);
        Ok(name)
    }
}

#[test]
fn values_pass_between_lua_and_clients() {
    Host::new().check(&[
        ("return {1, 2, nil, 4}", "*2 :1 :2"),
        ("return {3.99, -3.99, 'a', false, true}", "*5 :3 :-3 $1 a $-1 :1"),
        ("return {1, {err='x'}, {ok='y'}}", "*3 :1 -x +y"),
        ("return 1/0", ":-9223372036854775808"),
        ("return _G", "*0"),
        ("return {double=3.5}", "$3 3.5"),
        ("return {map={a=1}}", "*2 $1 a :1"),
        ("redis.call('set', 'n', 0.1) return redis.call('get', 'n')", "$3 0.1"),
        ("redis.call('set', 'n', 1e15) return redis.call('get', 'n')", "$16 1000000000000000"),
        ("redis.call('set', 'n', 1/3) return redis.call('get', 'n')", "$18 0.3333333333333333"),
        ("return 0.1 .. '|' .. 1e15", "$9 0.1|1e+15"),
        ("return tostring(redis.call('get', 'absent'))", "$5 false"),
        ("redis.setresp(3) return tostring(redis.call('get', 'absent'))", "$3 nil"),
        ("redis.call('hset', 'h', 'f', 'v') redis.setresp(3) return redis.call('hgetall', 'h').map.f", "$1 v"),
        ("redis.call('zadd', 'z', 1.5, 'm') redis.setresp(3) return redis.call('zscore', 'z', 'm')", "$3 1.5"),
        ("return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "*2 $5 7.4.1 :459777"),
        ("math.randomseed(5) return {tostring(math.random()), math.random(10), math.random(5, 7)}", "*3 $16 0.52483957937213 :3 :7"),
    ]);
}

#[test]
fn errors_name_the_script_and_the_line() {
    Host::new().check(&[
        ("return redis.error_reply('oops')", "-ERR oops"),
        ("return redis.error_reply('-MY oops')", "-MY oops"),
        ("error('x')", "-ERR user_script:1: x script: SHA, on @user_script:1."),
        ("\n\nerror({err='MY x'})", "-MY x script: SHA, on @user_script:3."),
        ("error({1, 2})", "-ERR the script raised an error without a text script: SHA, on @user_script:1."),
        ("return redis.call('nope')", "-ERR Unknown Redis command called from script script: SHA, on @user_script:1."),
        ("return redis.pcall('nope')", "-ERR Unknown Redis command called from script"),
        ("return redis.call('get')", "-ERR Wrong number of args calling Redis command from script script: SHA, on @user_script:1."),
        (
            "return redis.call('get', {})",
            "-ERR Lua redis lib command arguments must be strings or integers script: SHA, on @user_script:1.",
        ),
        ("return redis.call()", "-ERR Please specify at least one argument for this redis lib call script: SHA, on @user_script:1."),
        ("return redis.call('eval', '', 0)", "-ERR This Redis command is not allowed from script script: SHA, on @user_script:1."),
        ("redis.call('set', 'x', 'a') return redis.pcall('incr', 'x').err", "$43 ERR value is not an integer or out of range"),
        (
            "local ok, e = pcall(redis.call, 'incr', 'x') return {type(e), e}",
            "*2 $6 string $43 ERR value is not an integer or out of range",
        ),
        ("return select(2, xpcall(function() redis.call('incr', 'x') end, function(e) return type(e) .. #e.err end))", "$7 table43"),
        (
            "return cjson.decode('{')",
            "-ERR user_script:1: Expected object key string but found T_END at character 2 script: SHA, on @user_script:1.",
        ),
        ("local ok, e = pcall(cjson.decode, '{') return e", "$57 Expected object key string but found T_END at character 2"),
        ("x x", "-ERR Error compiling script (new function): user_script:1: '=' expected near 'x'"),
    ]);
}

#[test]
fn no_script_changes_what_others_see() {
    let mut host = Host::new();
    let refused = "-ERR user_script:1: Attempt to modify a readonly table script: SHA, on @user_script:1.";
    let forbidden = "-ERR Attempt to modify a readonly table script: SHA, on @user_script:1.";
    for text in ["type = 'x'", "foo = 1", "KEYS = 1", "redis.call = 1", "string.foo = 1", "getmetatable(_G).__index = {}"] {
        assert_eq!(host.eval(text), refused, "{text}");
    }
    for text in ["getmetatable('').__index = 1", "getfenv(redis.pcall).type = 1", "getfenv(0).type = 1", "getfenv().type = 1"] {
        assert_eq!(host.eval(text), refused, "{text}");
    }
    for text in ["setmetatable(_G, {})", "rawset(_G, 'type', 1)", "rawset(redis, 'call', 1)", "setmetatable(redis, {})"] {
        assert_eq!(host.eval(text), forbidden, "{text}");
    }
    for text in ["getfenv(pcall).x = 1", "getmetatable('').__index.rep = 1", "rawget(_G, 'string').rep = 1"] {
        assert_eq!(host.eval(text), refused, "{text}");
    }
    host.check(&[
        ("table.insert(redis, 1)", forbidden),
        ("table.remove(_G)", forbidden),
        ("table.sort(string)", forbidden),
        ("return #redis + #_G", ":0"),
        ("setfenv(1, {a = 5}) return a", ":5"),
        ("setfenv(1, {a = 5}) return a", ":5"),
        ("cjson.encode_max_depth(1) redis.setresp(3) return 1", ":1"),
        ("return {cjson.encode_max_depth(), redis.call('get', 'absent')}", "*2 :1000 $-1"),
        ("return loadstring(string.dump(function() return 1 end))", "$-1"),
        ("return type(getmetatable(redis))", "$3 nil"),
        ("return foo", "-ERR user_script:1: Script attempted to access nonexistent global variable 'foo' script: SHA, on @user_script:1."),
        ("local n = 0 for _ in pairs(os) do n = n + 1 end return n", ":1"),
    ]);
}

#[test]
fn json_has_the_rules_of_lua_cjson() {
    Host::new().check(&[
        ("return cjson.encode({1, nil, 3})", "$10 [1,null,3]"),
        ("return cjson.encode({})", "$2 {}"),
        ("return cjson.encode({[10]=1})", "$48 [null,null,null,null,null,null,null,null,null,1]"),
        (
            "return cjson.encode({[11]=1})",
            "-ERR user_script:1: Cannot serialise table: excessively sparse array script: SHA, on @user_script:1.",
        ),
        ("cjson.encode_sparse_array(true) return cjson.encode({[11]=1})", "$8 {\"11\":1}"),
        ("return cjson.encode({0.1, 1/3, 1e15, cjson.null})", "$33 [0.1,0.33333333333333,1e+15,null]"),
        ("return cjson.decode('{\"a\":[1,{\"b\":\"c\\\\u00e9\"}]}').a[2].b", "$3 c\u{e9}"),
        ("return cjson.decode('{\"id\":101}').id .. ''", "$3 101"),
        ("return tostring(cjson.empty_array)", "$3 nil"),
        (
            "local t = {} t[1] = t return cjson.encode(t)",
            "-ERR user_script:1: Cannot serialise, excessive nesting (1001) script: SHA, on @user_script:1.",
        ),
    ]);
}

#[test]
fn numbers_are_packed_with_their_alignment() {
    Host::new().check(&[
        ("return {struct.unpack('!4bi', struct.pack('!4bi', 1, -2))}", "*3 :1 :-2 :9"),
        ("return {struct.size('!4bi'), struct.size('bi'), struct.size('!bd')}", "*3 :8 :5 :16"),
        ("return {struct.unpack('>I2bc0', '\\1\\2\\2abc')}", "*3 :258 $2 ab :6"),
        ("return {bit.tobit(2^32 + 5), bit.tobit(2.5), bit.bnot(0)}", "*3 :5 :2 :-1"),
        ("return {cmsgpack.unpack_one(cmsgpack.pack(1, 'a'))}", "*2 :1 :1"),
    ]);
}

#[test]
fn at_the_limit_only_commands_that_add_are_refused() {
    let mut host = Host::new();
    host.memory.is_full = true;
    let no_room = "-OOM command not allowed when used memory > 'maxmemory'.";
    host.check(&[
        ("return redis.call('del', 'lock')", ":0"),
        ("return redis.pcall('set', 'x', 1)", no_room),
        ("redis.call('set', 'x', 1)", &format!("{no_room} script: SHA, on @user_script:1.")),
        ("redis.call('del', 'lock') return redis.call('set', 'x', 1)", "+OK"),
        ("#!lua\nreturn 1", no_room),
        ("#!lua flags=allow-oom\nreturn redis.call('set', 'x', 1)", "+OK"),
        ("#!lua flags=no-writes\nreturn redis.call('get', 'x')", "$1 1"),
    ]);
}

#[test]
fn flags_are_obeyed() {
    let mut host = Host::new();
    let refused = "-ERR Write commands are not allowed from read-only scripts. script: SHA, on @user_script:2.";
    host.check(&[
        ("#!lua flags=no-writes\nreturn redis.call('set', 'x', 1)", refused),
        ("#!lua flags=no-writes\nreturn redis.call('publish', 'x', 1)", refused),
        ("#!lua flags=nope\nreturn 1", "-ERR Unexpected flag in script shebang: nope"),
        ("#!lua name=x\nreturn 1", "-ERR Unknown lua shebang option: name=x"),
        ("#!perl\nreturn 1", "-ERR Unexpected engine in script shebang: #!perl"),
        ("#!lua", "-ERR Invalid script shebang"),
    ]);
    assert!(host.ask(&["eval_ro", "return redis.call('set', 'x', 1)", "0"]).contains("not allowed from read-only scripts"));
    assert_eq!(host.ask(&["eval_ro", "#!lua\nreturn 1", "0"]), "-ERR Can not execute a script with write flag using *_ro command.");
    assert_eq!(host.ask(&["evalsha", "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB", "0"]), "-NOSCRIPT No matching script. Please use EVAL.");
    assert_eq!(host.ask(&["eval", "return 1", "0"]), ":1");
    assert_eq!(host.ask(&["evalsha", "E0E1F9FABFC9D4800C877A703B823AC0578FF8DB", "0"]), ":1");
}

#[test]
fn a_script_that_misses_something_begins_anew() {
    let mut host = Host::new();
    host.memory.cold.extend([b"a".to_vec(), b"b".to_vec()]);
    // Whatever it catches: nothing has happened.
    let text = "for _, key in ipairs(KEYS) do while not pcall(redis.call, 'incr', key) do end end
redis.log(2, 'once') return redis.call('mget', unpack(KEYS))";
    assert_eq!(host.ask(&["eval", text, "2", "a", "b"]), "*2 $1 1 $1 1");
    assert_eq!(host.memory.logged, ["once"]);
}

#[test]
fn scripts_of_eval_make_room_for_each_other() {
    let mut host = Host::new();
    let loaded = host.scripts.load(b"return 'loaded'").unwrap();
    for at in 0..EVALS_MAX + 20 {
        assert_eq!(host.eval(&format!("return {at}")), format!(":{at}"));
        // One that is used stays.
        assert_eq!(host.eval("return 0"), ":0");
    }
    assert_eq!(host.scripts.counts(), (EVALS_MAX + 1, 20));
    assert!(host.scripts.has(loaded.as_bytes()) && host.scripts.has(name_of(b"return 0").as_bytes()));
    assert!(!host.scripts.has(name_of(b"return 1").as_bytes()));
}

#[test]
fn functions_are_registered_and_called() {
    let mut host = Host::new();
    host.scripts.adopt(&[]);
    let code = "#!lua name=a\nlocal x = 5 redis.register_function('f', function(keys, args) x = x + 1 return {x, keys, args} end)";
    assert_eq!(host.function(&["function", "load", code]), Ok(Some("a".to_owned())));
    assert_eq!(host.ask(&["fcall", "F", "1", "k", "b"]), "*3 :6 *1 $1 k *1 $1 b");
    assert_eq!(host.ask(&["fcall_ro", "f", "0"]), "-ERR Can not execute a script with write flag using *_ro command.");
    assert_eq!(host.ask(&["fcall", "g", "0"]), "-ERR Function not found");
    assert_eq!(host.function(&["function", "load", code]).unwrap_err(), "ERR Library 'a' already exists");
    assert_eq!(host.function(&["function", "load", &code.replace("name=a", "name=b")]).unwrap_err(), "ERR Function f already exists");
    let wrong = [
        ("return 1", "No functions registered"),
        (
            "redis.call('get', 'x')",
            "Error registering functions: ERR user_function:2: Script attempted to access nonexistent global variable 'call'",
        ),
        ("redis.register_function(1, 2)", "Error registering functions: ERR second argument to redis.register_function must be a function"),
        ("x x", "Error compiling function: user_function:2: '=' expected near 'x'"),
    ];
    for (body, why) in wrong {
        assert_eq!(host.function(&["function", "load", &format!("#!lua name=c\n{body}")]).unwrap_err(), format!("ERR {why}"));
    }
    let other = "#!lua name=b\nredis.register_function{function_name='n', callback=function() return KEYS end, flags={'no-writes'}}";
    host.function(&["function", "load", other]).unwrap();
    let missing = "-ERR user_function:2: Script attempted to access nonexistent global variable 'KEYS' script: n, on @user_function:2.";
    assert_eq!(host.ask(&["fcall_ro", "n", "0"]), missing);
    // Through a dump, and to another core.
    let (dump, codes) = {
        let libraries = host.scripts.libraries().unwrap();
        (libraries.dump(), libraries.codes().cloned().collect::<Vec<_>>())
    };
    host.function(&["function", "flush"]).unwrap();
    assert_eq!(host.ask(&["fcall", "f", "0"]), "-ERR Function not found");
    let mut restore = words(&["function", "restore"]);
    restore.push(&dump);
    let change = Change::of(restore.args()).unwrap().unwrap();
    host.scripts.set_libraries(host.scripts.changed(&change).unwrap().0);
    assert_eq!(host.scripts.changed(&change).err().unwrap(), "ERR Library a already exists");
    assert_eq!(host.ask(&["fcall", "f", "0"]), "*3 :6 *0 *0");
    let mut second = Host::new();
    second.scripts.adopt(&codes);
    assert_eq!(second.ask(&["fcall", "f", "0"]), "*3 :6 *0 *0");
}

#[test]
fn a_rate_limiter_counts_and_refuses() {
    let mut host = Host::new();
    let limiter = "local current = redis.call('INCR', KEYS[1]) if tonumber(current) == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
if current > tonumber(ARGV[2]) then return {0, redis.call('PTTL', KEYS[1])} end return {1, current}";
    let name = host.scripts.load(limiter.as_bytes()).unwrap();
    let answers = [(); 3].map(|()| host.ask(&["evalsha", &name, "1", "limit:user:17", "60000", "2"]));
    assert_eq!(answers, ["*2 :1 :1", "*2 :1 :2", "*2 :0 :60000"]);
}

#[test]
fn short_scripts_never_pause() {
    let mut host = Host::new();
    for _ in 0..100 {
        assert_eq!(host.eval("local sum = 0 for n = 1, 5000 do sum = sum + n end return sum"), ":12502500");
    }
    assert_eq!(host.memory.pauses, 0);
}

#[test]
fn a_script_gathers_no_more_than_it_may() {
    let host = Host::new();
    let run = |text: &str| {
        let (mut memory, mut writes, mut random, mut out) = (Memory::default(), Writes::new(false, 1), Prng::new(1), Vec::new());
        writes.memory_max = 1 << 20;
        let mut answer = Answer { out: &mut out, is_resp3: false };
        let done =
            host.scripts.run(&mut Db::new(&mut memory, &mut writes, &mut random, 1_000), words(&["eval", text, "0"]).args(), &mut answer);
        assert!(writes.memory() < 2 << 20);
        done.map(drop)
    };
    for text in ["redis.call('set', n, string.rep('x', 1000))", "redis.call('publish', 'c', string.rep('x', 1000))"] {
        let done = run(&format!("for n = 1, 5000 do {text} end"));
        assert!(matches!(&done, Err(CommandError::Reply(why)) if why.contains("more than this node can take")), "{done:?}");
    }
    assert_eq!(run("for n = 1, 50000 do redis.call('incr', 'n') end"), Ok(()), "one key, however often it is written");
}

#[test]
fn a_script_gets_a_set_in_alphabetical_order_from_sort_by_a_constant() {
    let (mut host, script) = (Host::new(), "redis.call('sadd', 's', 'b', 'c', 'a') return redis.call('sort', 's', 'by', 'nosort')");
    assert_eq!(run(&host.scripts, &mut host.memory, &words(&["eval", script, "0"])), "*3 $1 a $1 b $1 c");
}
