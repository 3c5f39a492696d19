//! Messages of channels: what clients hear, and in which order.

use crate::common::typed::Typed;
use crate::common::{Node, one_core, two_cores};

#[test]
fn messages_reach_their_own_sender_and_clients_that_want_no_answers() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect_resp3(node.redis);
    assert_eq!(client.ask("subscribe news"), "[subscribe news :1]");
    assert_eq!((client.ask("publish news one"), client.answer()), (":1".to_owned(), "[message news one]".to_owned()));
    // In a transaction, they come behind the whole answer.
    for (line, answer) in [("multi", "+OK"), ("publish news two", "+QUEUED"), ("ping", "+QUEUED"), ("exec", "[:1 +PONG]")] {
        assert_eq!(client.ask(line), answer);
    }
    assert_eq!(client.answer(), "[message news two]");
    client.send("client reply off");
    client.send("publish news three");
    client.send("subscribe more");
    assert_eq!((client.answer(), client.answer()), ("[message news three]".to_owned(), "[subscribe more :2]".to_owned()));
    assert_eq!(Typed::connect(node.redis).ask("publish more four"), ":1");
    assert_eq!(client.answer(), "[message more four]");
}

#[test]
fn scripts_publish_to_both_kinds_of_channels_and_never_wait() {
    let node = Node::fresh(&[]);
    let (mut client, mut plain, mut sharded) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!((plain.ask("subscribe c"), sharded.ask("ssubscribe c")), ("[subscribe c :1]".into(), "[ssubscribe c :1]".into()));
    assert_eq!(client.ask("eval \"return {redis.call('publish', 'c', 'x'), redis.call('spublish', 'c', 'y')}\" 0"), "[:1 :1]");
    assert_eq!((plain.answer(), sharded.answer()), ("[message c x]".to_owned(), "[smessage c y]".to_owned()));
    let script = "return {redis.call('wait', 1, 0), redis.call('waitaof', 0, 1, 0), redis.pcall('wait', 'x', 0)}";
    assert_eq!(client.ask(&format!("eval \"{script}\" 0")), "[:0 [:1 :0] -ERR value is not an integer or out of range]");
}

#[test]
fn sharded_channels_are_apart_from_others() {
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::fresh(&["--cores", &cores]);
    let (mut sharded, mut plain, mut client) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(sharded.ask("select 1"), "+OK");
    assert_eq!((sharded.ask("ssubscribe a b"), sharded.answer()), ("[ssubscribe a :1]".to_owned(), "[ssubscribe b :2]".to_owned()));
    assert_eq!((plain.ask("subscribe a"), plain.ask("psubscribe *")), ("[subscribe a :1]".to_owned(), "[psubscribe * :2]".to_owned()));
    while client.ask("pubsub shardnumsub a c") != "[a :1 c :0]" {}
    assert_eq!((client.ask("spublish a one"), sharded.answer()), (":1".to_owned(), "[smessage a one]".to_owned()));
    assert_eq!((client.ask("publish a two"), plain.answer()), (":2".to_owned(), "[message a two]".to_owned()));
    assert_eq!((client.ask("pubsub shardchannels"), client.ask("pubsub channels")), ("[a b]".to_owned(), "[a]".to_owned()));
    assert!(sharded.ask("get a").starts_with("-ERR Can't execute 'get'"));
    assert_eq!((sharded.ask("sunsubscribe"), sharded.answer()), ("[sunsubscribe a :1]".to_owned(), "[sunsubscribe b :0]".to_owned()));
    assert_eq!(sharded.ask("get a"), "$-1");
}
