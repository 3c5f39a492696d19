//! Clients that keep copies of keys are told of every change.

use crate::common::typed::Typed;
use crate::common::{Node, one_core, two_cores};

#[test]
fn a_client_is_told_once_of_the_next_change_of_each_key_that_it_has_read() {
    let node = Node::fresh(&[]);
    let (mut client, mut other) = (Typed::connect_resp3(node.redis), Typed::connect(node.redis));
    assert_eq!((client.ask("client tracking on"), other.ask("mset a 1 b 1 c 1 d 1")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!(client.ask("mget a b"), "[1 1]");
    assert_eq!(client.ask("eval \"redis.call('set', 'd', 2) return redis.call('get', 'c')\" 0"), "1");
    // Each write, who makes it, and what the client hears.
    for (line, heard) in [("incr a", "a"), ("eval \"return redis.call('incr', KEYS[1])\" 1 b", "b"), ("del c", "c")] {
        assert!(other.ask(line).starts_with(':') && other.ask(line).starts_with(':'));
        assert_eq!(client.answer(), format!("[invalidate [{heard}]]"), "{line}");
    }
    assert_eq!((other.ask("incr d"), client.ask("ping")), (":3".to_owned(), "+PONG".to_owned()));
    assert_eq!((client.ask("get d"), client.ask("multi"), client.ask("incr d")), ("3".to_owned(), "+OK".to_owned(), "+QUEUED".to_owned()));
    assert_eq!((client.ask("get a"), client.ask("exec")), ("+QUEUED".to_owned(), "[:4 3]".to_owned()));
    assert_eq!(client.answer(), "[invalidate [d]]", "behind the answer");
    assert_eq!(other.ask("set e 1 px 500"), "+OK");
    if client.ask("get e") == "1" {
        assert_eq!(client.answer(), "[invalidate [e]]", "it has expired");
    }
    assert!(client.ask("info clients").contains("tracking_clients:1") && client.ask("info stats").contains("tracking_total_keys:"));
    // A table that is full forgets keys, and says so.
    assert_eq!((client.ask("mget x y z"), other.ask("config set tracking-table-max-keys 1")), ("[_ _ _]".to_owned(), "+OK".to_owned()));
    assert!((0..2).all(|_| client.answer().starts_with("[invalidate [")));
    assert_eq!(other.ask("flushdb"), "+OK");
    while client.answer() != "[invalidate _]" {}
    let info = client.ask("client list");
    assert!(info.contains("flags=t ") && info.contains("redir=0 "), "{info}");
}

#[test]
fn a_client_that_waited_is_told_of_its_own_change_behind_its_answer() {
    let node = Node::fresh(&[]);
    let (mut client, mut other) = (Typed::connect_resp3(node.redis), Typed::connect_resp3(node.redis));
    assert_eq!((client.ask("client tracking on"), other.ask("client tracking on noloop")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!((client.ask("lrange to 0 -1"), other.ask("lrange to 0 -1")), ("[]".to_owned(), "[]".to_owned()));
    client.send("blmove from to left left 0");
    other.await_clients("blocked_clients:1");
    // Another client's change, though it happens while this one's push is carried out.
    other.send("rpush from x");
    let mut heard = [other.answer(), other.answer()];
    heard.sort();
    assert_eq!(heard, [":1", "[invalidate [to]]"]);
    assert_eq!((client.answer(), client.answer()), ("x".to_owned(), "[invalidate [to]]".to_owned()));
    // What it read when it was served counts.
    client.send("xread block 0 streams s $");
    other.await_clients("blocked_clients:1");
    assert_eq!(other.ask("xadd s 1-1 a b"), "1-1");
    assert_eq!((client.answer(), client.answer()), ("[invalidate [s]]".to_owned(), "%1".to_owned()));
}

#[test]
fn a_transaction_that_empties_a_database_voids_all_copies() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect_resp3(node.redis);
    assert_eq!((client.ask("client tracking on"), client.ask("set a 1"), client.ask("get a")), ("+OK".into(), "+OK".into(), "1".into()));
    assert_eq!((client.ask("multi"), client.ask("flushdb"), client.ask("exec")), ("+OK".into(), "+QUEUED".into(), "[+OK]".into()));
    assert_eq!(client.answer(), "[invalidate _]");
}

#[test]
fn modes_of_tracking_say_which_keys_count_and_who_is_told() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let (mut client, mut ear, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    // The one that is told lies on another core than the one that reads.
    assert_eq!(ear.ask("select 1"), "+OK");
    let id = ear.ask("client id")[1..].to_owned();
    assert_eq!(ear.ask("subscribe __redis__:invalidate"), "[subscribe __redis__:invalidate :1]");
    let heard = |key: &str| format!("[message __redis__:invalidate [{key}]]");

    assert_eq!(client.ask(&format!("client tracking on redirect {id} optin")), "+OK");
    assert_eq!(client.ask("client trackinginfo"), format!("[flags [on optin] redirect :{id} prefixes []]"));
    for line in ["get no", "client caching yes", "get yes", "get no"] {
        client.ask(line);
    }
    assert_eq!((other.ask("set no 1"), other.ask("set yes 1"), ear.answer()), ("+OK".to_owned(), "+OK".to_owned(), heard("yes")));
    assert_eq!((client.ask("client tracking off"), client.ask("client getredir")), ("+OK".to_owned(), ":-1".to_owned()));

    assert_eq!(client.ask(&format!("client tracking on redirect {id} bcast prefix a: prefix b: noloop")), "+OK");
    assert!(client.ask("client tracking on bcast prefix a:1").starts_with("-ERR Prefix 'a:1' overlaps with an existing prefix 'a:'"));
    assert!(client.ask("client tracking on").starts_with("-ERR You can't switch BCAST mode"));
    assert_eq!(
        (client.ask("set a:1 own"), other.ask("mset c:1 1 b:1 1"), ear.answer()),
        ("+OK".to_owned(), "+OK".to_owned(), heard("b:1"))
    );
    // Keys of all databases count, so another core tells of this one as soon as it knows who wants that.
    assert_eq!((other.ask("select 1"), other.ask("set a:2 1"), ear.answer()), ("+OK".to_owned(), "+OK".to_owned(), heard("a:2")));
    assert_eq!((other.ask("flushall"), ear.answer()), ("+OK".to_owned(), "[message __redis__:invalidate $-1]".to_owned()));
    assert!(client.ask("client tracking on redirect 999999").contains("does not exist"));
    drop(ear);
    while !client.ask("client trackinginfo").contains("broken_redirect") {
        other.ask("set a:3 1");
    }
}
