//! Commands that read a part of a string which the engine stores in chunks.

use crate::common::typed::Typed;
use crate::common::{Folder, Node};

/// Compares ranges and bits around the borders of chunks with the whole string.
const COMPARE: &str = "local all = redis.call('get', 'k') \
    for _, at in ipairs{0, 65534, 65535, 65536, 131071, #all - 1, #all, #all + 70000} do \
    for _, len in ipairs{1, 3, 70000, 300000} do assert(redis.call('getrange', 'k', at, at + len - 1) == all:sub(at + 1, at + len)) end \
    local one, two = all:byte(at + 1) or 0, all:byte(at + 2) or 0 assert(redis.call('getbit', 'k', 8 * at + 7) == one % 2) \
    assert(redis.call('bitfield', 'k', 'get', 'u12', 8 * at + 4)[1] == one % 16 * 256 + two) end return redis.call('strlen', 'k')";

#[test]
fn parts_of_a_long_string_are_those_of_the_whole_wherever_it_is() {
    let (folder, script) = (Folder::new(), |before: &str| format!("eval \"{before} {COMPARE}\" 0"));
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    for (text, len) in [("abcdefghijk", ":220000"), ("0123456", ":140000")] {
        assert_eq!(client.ask(&script(&format!("redis.call('set', 'k', string.rep('{text}', 20000))"))), len);
        assert_eq!([client.ask("expire k 90000"), client.ask(&script(""))], [":1", len]);
    }
    node.client().snapshot("flushed").expect("it is taken");
    drop(node);
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    assert_eq!(
        ["getrange k -2 -1", &script(""), "type k", "persist k", "del k", "strlen k"].map(|line| client.ask(line)),
        ["56", ":140000", "+string", ":1", ":1", ":0"]
    );
}
