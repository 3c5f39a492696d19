//! Lua scripts at a real node: large inputs, long library calls and `SCRIPT KILL`.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, run, two_cores};

/// Takes minutes: the time grows with the square of the length.
const TRIM: &str = "return #string.match('x' .. string.rep(' ', 150000) .. 'x', '^%s*(.-)%s*$')";

#[test]
fn large_and_deep_inputs_end_no_node() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    let elements: String = (0..10_000).map(|at| format!(" v{at}")).collect();
    assert_eq!(client.ask(&format!("rpush list{elements}")), ":10000");
    let deepest = "local function f() pcall(string.gsub, 'a', 'a', f) redis.call('lrange', 'list', 0, 0) end f() return 1";
    for (script, answer) in [
        ("return #cjson.encode(redis.call('lrange', 'list', 0, -1))", ":78891"),
        ("return unpack({}, 0, 2^31 - 1)", "-ERR user_script:1: too many results to unpack"),
        ("return (string.find(string.rep('a', 50000), string.rep('a?', 50000)))", ":1"),
        (deepest, ":1"),
        // The same on the stack of a long command.
        (&format!("for _ = 1, 1000000 do end {deepest}"), ":1"),
    ] {
        let said = client.ask(&format!("eval \"{script}\" 0"));
        assert!(said.starts_with(answer), "{script}: {said}");
    }
}

#[test]
fn one_long_call_lets_others_go_on_and_is_killed() {
    let node = Node::fresh(&[]);
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(other.ask("config set busy-reply-threshold 1"), "+OK");
    // The second script has no library call in its loop, and counts few instructions for its time.
    let comparing = "local a = string.rep('x', 8000000) local b = a .. 'y' while a < b do end";
    for script in [TRIM, comparing] {
        client.send(&format!("eval \"{script}\" 0"));
        while !other.ask("set b 1").starts_with("-BUSY") {}
        other.dialogue("select 2 -> +OK; set a 1 -> +OK; select 0 -> +OK; script kill -> +OK");
        assert!(client.answer().starts_with("-ERR Script killed by user"), "{script}");
    }
    let library = format!("#!lua name=slow\\nlocal string = '' {}", TRIM.replace("return #", "local _ = "));
    assert!(client.ask(&format!("function load \"{library}\"")).ends_with("FUNCTION LOAD timeout"));
}

#[test]
fn one_long_call_ends_at_the_limit_of_a_strict_namespace() {
    let node = Node::fresh(&["--redis-cluster-port", "0", "--vnodes", "16"]);
    assert_eq!(run(&["namespace", "create", "accounts", "--strict", "--port", &node.native.port().to_string()]).code, 0);
    let (mut client, mut other) = (Typed::connect(node.slots), Typed::connect(node.slots));
    client.send(&format!("eval \"redis.call('set', KEYS[1], 1) {TRIM}\" 1 a"));
    other.dialogue("set b 1 -> +OK");
    let said = client.answer();
    assert!(said.contains("may take 5 s") || said.starts_with("-TRYAGAIN"), "{said}");
    client.dialogue("exists a -> :0; eval \"return 1\" 1 a -> :1");
}

#[test]
fn time_advances_in_a_script_and_no_key_expires_in_it() {
    // In a spread database these keys lie on several cores.
    let body = "local function ms() local time = redis.call('time') return time[1] * 1000 + time[2] / 1000 end \
                for key = 1, 8 do redis.call('set', key, 'v', 'px', 5) end local runs = redis.call('incr', 'runs') \
                local stop = ms() + 30 repeat until ms() > stop return {runs, redis.call('pttl', 8)}";
    let cores = two_cores().unwrap_or_else(one_core);
    for flags in [&[][..], &["--spread", "0", "--cores", &cores]] {
        let folder = Folder::new();
        let node = Node::start(&folder.data(), flags);
        Typed::connect(node.redis).dialogue(&format!(
            "eval \"{body}\" 0 -> [:1 :5]; multi -> +OK; eval \"{body}\" 0 -> +QUEUED; exec -> [[:2 :5]]; \
             function load \"#!lua name=clock\\nredis.register_function('wait', function() {body} end)\" -> clock; fcall wait 0 -> [:3 :5]"
        ));
    }
}
