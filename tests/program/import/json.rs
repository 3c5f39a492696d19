//! JSON commands of Redis Stack and Valkey: the document arrives equal, or the import names it and ends with code 1.

use super::files::{import_bytes, log};
use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use ringkv::wire::reply::Reply;

const END: &[u8] = b"\xff\0\0\0\0\0\0\0\0";

/// Each case is a document, a command without its key, and then the result, `gone` or `named`.
fn check(server: &[u8], cases: &[&str]) {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let cases: Vec<Vec<&str>> = cases.iter().map(|case| case.split(' ').collect()).collect();
    let mut file = if server.is_empty() { Vec::new() } else { [b"REDIS0011\xfa", server, END].concat() };
    for (at, words) in cases.iter().enumerate() {
        let command = format!("json.{} k{at} {}", words[1], words[2..words.len() - 1].join(" ").replace("KEY", &format!("k{at}")));
        file.extend(log(&[&format!("json.set k{at} . {}", words[0]), &format!("pexpireat k{at} 9000000000000"), &command]));
    }
    let (said, mut client) = (import_bytes(&folder, &file, &node, &[]), Typed::connect(node.redis));
    for (at, words) in cases.iter().enumerate() {
        let found = match client.type_in(&format!("json.get k{at}")) {
            _ if said.out.contains(&format!(" k{at} ")) => "named".to_owned(),
            Reply::Bulk(text) => {
                assert_eq!(client.type_in(&format!("pexpiretime k{at}")), Reply::Int(9_000_000_000_000));
                String::from_utf8_lossy(&text).into_owned()
            }
            _ => "gone".to_owned(),
        };
        assert_eq!(words.last(), Some(&&found[..]), "{words:?}: {said:?}");
    }
    assert_eq!(said.code, i32::from(cases.iter().any(|words| words.contains(&"named"))), "{said:?}");
}

#[test]
fn commands_of_valkey_keep_their_meaning() {
    let cases = [
        r#"{"a":1} del a {}"#,
        r#"{"a":1,"b":2} forget $["a"] {"b":2}"#,
        "[1,2] del $[*] []",
        "[1] del . gone",
        "[1,2,3] arrtrim $ -2 1 [1,2]",
        "[1,2,3] arrtrim $ 0 -1 []",
        r#"[{"a":1},{"a":2}] del $[?(@.a!=1)] [{"a":1}]"#,
        r#"[{"a":1},{}] del $[?(@.a!=1)] named"#,
        r#"[{"a":1},{}] set $[*].a 2 named"#,
        "[1,2] del $[-2] [2]",
        "[1,2] del $[-3] named",
        "[true] clear $[0] named",
        "[3] nummultby $[0] 3 [9]",
        "[9007199254740993] nummultby $[0] 3 named",
        "[1] arrappend $ 0.12345678901234567890123 named",
        r#"[18446744073709551615] arrappend $ "\"123456789012345678901" [18446744073709551615,"\"123456789012345678901"]"#,
        "[1,2] del $[::2] named",
        "[[1,2]] del $.*[?(@>1)] named",
    ];
    check(b"\x0avalkey-ver\x058.1.0", &cases);
}

#[test]
fn commands_of_redis_stack_keep_their_meaning() {
    let cases = [
        r#"{"a":1} del $..a {}"#,
        r#"{"a":1,"b":{"a":2}} del $..a {"b":{}}"#,
        r#"{"a":1,"ab":{"a":2}} del $..a named"#,
        r#"{"a":1,"b":2} del $.* {}"#,
        r#"{"a":1,"ab":2} del $.* named"#,
        "[0,1,0,0,0,0,0,0,0,0,1] del $[?(@==1)] named",
        r#"[{"a":1},{}] del $[?(@.a!=1)] [{"a":1}]"#,
        r#"{"a":1,"b":2} del $[?(@==1)] named"#,
        "[1,2,3] arrtrim $ -2 -1 [2,3]",
        r#"{} mset $.a 1 KEY $.b 2 {"a":1,"b":2}"#,
        "{} mset $.a {} KEY $.a.b 2 named",
    ];
    check(b"\x09redis-ver\x057.4.1", &cases);
}

#[test]
fn an_emptied_document_goes_only_if_the_log_is_of_redis_8() {
    check(b"\x09redis-ver\x058.0.0", &["[1] del $[0] gone"]);
    check(b"", &["[1] del $[0] named", "[1,2] del $[0] [2]", "[1,2] arrtrim $ 0 -1 named"]);
}

#[test]
fn data_of_a_module_is_named_unless_it_is_empty() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    for (parts, code) in [(&b""[..], 0), (b"\x02\0\x05\0", 0), (b"\x02\0\x02\x01", 1), (b"\x05\x01x", 1)] {
        let said = import_bytes(&folder, &[b"REDIS0012\xf7\x81anything\x02\x02", parts, b"\0\0\x01k\x01v", END].concat(), &node, &[]);
        assert!(said.code == code && said.out.contains("copied 1 keys"), "{parts:?}: {said:?}");
    }
}
