//! JSON documents on a real node. The tests of `ringkv-command` have the meaning of each command.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, run, two_cores};

/// A script that sets its key to a document of about 400 KB, with a long array and a wide object.
const LARGE: &str = "eval \"local a, o = {}, {} for i = 1, 5000 do a[i] = {n = i} o['k' .. i] = string.rep('x', 60) end \
                     return redis.call('json.set', KEYS[1], '$', cjson.encode{a = a, o = o})\" 1";

#[test]
fn edits_of_small_and_large_documents_are_there_after_kill_9() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    client.dialogue(&format!("{LARGE} large -> +OK; json.set small $ [{}0] -> +OK; expire large 9000 -> :1", "1,".repeat(400)));
    for round in 1..=200 {
        client.dialogue(&format!("json.numincrby small [-1] 1 -> {round}; json.del large o.k{round} -> :1"));
        client.dialogue(&format!("json.arrinsert large a 7 {round} -> :{}; json.numincrby large a[-1].n 1 -> {0}", 5_000 + round));
    }
    let before = ["json.get small", "json.get large"].map(|line| client.ask(line));
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(["json.get small", "json.get large"].map(|line| client.ask(line)), before);
    client.dialogue("json.get large $.a[7,8] -> [200,199]; json.objlen large o -> :4800; persist large -> :1");
}

#[test]
fn a_failed_command_leaves_its_transaction_and_its_script_whole() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    client.dialogue(&format!("{LARGE} d -> +OK; json.set d $.a[1].n 9223372036854775807 -> +OK"));
    client.dialogue("multi -> +OK; incr n -> +QUEUED; json.numincrby d $.a[0:3].n 1 -> +QUEUED; json.arrpop d a -> +QUEUED");
    assert_eq!(client.ask("exec"), r#"[:1 -ERR numeric overflow {"n":5000}]"#);
    let script = "redis.pcall('json.numincrby', 'd', '$.a[0:3].n', 1) return redis.call('json.numincrby', 'd', '$.a[0,2].n', 1)";
    client.dialogue(&format!("eval \"{script}\" 0 -> [2,4]; json.arrlen d a -> :4999; get n -> 1"));
}

#[test]
fn documents_are_set_together_and_renamed_across_cores() {
    let node = Node::fresh(&["--cores", &two_cores().unwrap_or_else(one_core), "--memory", "256MiB", "--spread", "0"]);
    let mut client = Typed::connect(node.redis);
    assert!(becomes(PATIENCE, || run(&["database", "show", "0", "--port", &node.native.port().to_string()]).out.contains("state: spread")));
    let keys = ["a", "b", "c", "d", "e", "f"];
    keys.iter().for_each(|key| client.dialogue(&format!("{LARGE} {key} -> +OK")));
    let (set, all) = (keys.map(|key| format!("{key} $.a[9].n 0")).join(" "), keys.join(" "));
    client.dialogue(&format!("json.mset {set} f $.a[9999] 1 -> out of range; json.mget {all} a[9].n -> [10 10 10 10 10 10]"));
    client.dialogue(&format!("json.mset {set} -> +OK; json.mget {all} a[9].n -> [0 0 0 0 0 0]"));
    let text = client.ask("json.get a");
    keys.windows(2).for_each(|two| client.dialogue(&format!("rename {} {} -> +OK", two[0], two[1])));
    client.dialogue("copy f a -> :1; json.clear f -> :1; dbsize -> :2");
    assert_eq!(client.ask("json.get a"), text);
}

#[test]
fn clients_find_json_among_modules_categories_and_notifications() {
    let node = Node::fresh(&[]);
    let (mut client, mut listener) = (Typed::connect(node.redis), Typed::connect_resp3(node.redis));
    assert_eq!(client.ask("module list"), "[[name ReJSON ver :80800 path  args []] [name bf ver :80800 path  args []]]");
    assert!(client.ask("info modules").contains("module:name=ReJSON,ver=80800"));
    client.dialogue("ft.search index * -> search (FT.*) is not part of ringkv; config set notify-keyspace-events Kd -> +OK");
    client.dialogue("json.set d $ [1,true] -> +OK; scan 0 type ReJSON-RL -> [0 [d]]");
    listener.dialogue("json.get d format EXPAND $ -> [[[:1 #t]]]; json.type d $[0] -> [[integer]]; json.numincrby d [0] 0.5 -> [,1.5]");
    listener.dialogue("subscribe __keyspace@0__:d -> [subscribe __keyspace@0__:d :1]");
    client.dialogue("json.toggle d $[0] -> [$-1]; json.arrpop d -> true");
    assert_eq!(listener.answer(), "[message __keyspace@0__:d json.arrpop]");
    client.dialogue("acl setuser reader on >secret ~d +@json -@write -> +OK; auth reader secret -> +OK; json.get d -> [1.5]");
    client.dialogue("json.del d -> NOPERM; get d -> NOPERM; json.debug memory other -> NOPERM; json.mget d other $ -> NOPERM");
}
