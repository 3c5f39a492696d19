//! Backups of long strings, long elements, JSON documents and Bloom filters.

use super::{Keys, bytes, word, word_with};
use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, run};
use ringkv::client::Data;

/// More than one word of a native call holds.
const LONG_BYTES: usize = 17 << 20;

fn start(folder: &Folder, name: &str) -> Node {
    Node::start(&folder.path().join(name), &["--cores", &one_core(), "--memory", "1GiB", "--vnodes", "16"])
}

/// Saves a node of one moment and key by key, and restores each file into another one. Returns the size of the larger file.
fn copy_both_ways(folder: &Folder, from: &Node, looks: &[&str]) -> u64 {
    let (into, file) = (start(folder, "into"), folder.path().join("saved").display().to_string());
    let (mut original, mut restored) = (Typed::connect(from.redis), Typed::connect(into.redis));
    original.dialogue("acl setuser scanner on >pw role:backup -cut -> +OK");
    let (password, mut size) = (folder.file("password", "pw").display().to_string(), 0);
    for flags in [&[][..], &["--user", "scanner", "--secret-file", &password]] {
        let saved = word_with(from, "backup", &file, flags);
        assert!(saved.code == 0 && saved.err.contains("not of one moment") != flags.is_empty(), "{saved:?}");
        assert_eq!(run(&["verify", &file]).code, 0);
        restored.dialogue("flushall -> +OK");
        let said = word(&into, "restore", &file);
        assert_eq!(said.code, 0, "{said:?}");
        for look in looks.iter().chain(&["dbsize"]) {
            let wanted = original.ask(look);
            assert!(restored.ask(look) == wanted && !wanted.starts_with('-'), "{look}: {wanted:.100}");
        }
        size = size.max(std::fs::metadata(&file).expect("it was written").len());
    }
    size
}

#[test]
fn bitmaps_filters_and_documents_come_back_without_their_holes() {
    let folder = Folder::new();
    let from = start(&folder, "from");
    let mut keys = Keys::of_database(&from, 0);
    let numbers = |each: fn(u32) -> String, between| (0..400).map(each).collect::<Vec<_>>().join(between);
    let items = numbers(|at| at.to_string(), " ");
    keys.lines("setbit k:bits 4294967295 1; setbit k:bits 7 1; pexpireat k:bits 4102444800000; bf.reserve k:large 0.001 1000000000");
    keys.lines(&format!("bf.madd k:large {items}; bf.madd k:scaled {items}; bf.add k:small a; json.set k:tiny $ [1.0]"));
    keys.lines(&format!("json.set k:doc $ {{{}}}", numbers(|at| format!(r#""m{at}":["{}"]"#, "x".repeat(at as usize)), ",")));
    let [large, scaled] = ["large", "scaled"].map(|name| format!("bf.mexists k:{name} {items} other"));
    let bitmap = ["strlen k:bits", "bitcount k:bits", "bitpos k:bits 1 1", "pexpiretime k:bits", "memory usage k:bits"];
    let others = [&large, &scaled, "bf.debug k:scaled", "bf.exists k:small a", "json.get k:doc", "json.get k:tiny"];
    assert!(copy_both_ways(&folder, &from, &[&bitmap[..], &others].concat()) < 2 << 20);
}

#[test]
fn values_above_one_word_come_back() {
    let folder = Folder::new();
    let from = start(&folder, "from");
    let (mut client, value) = (Typed::connect(from.redis), b"0123456".repeat(LONG_BYTES / 7));
    for head in ["set k:string", "rpush k:list a", "hset k:hash a 1 b", "xadd k:stream 1-1 f"] {
        client.send_words(&head.split(' ').map(str::as_bytes).chain([&value[..]]).collect::<Vec<_>>());
        assert!(!client.answer().starts_with('-'), "{head}");
    }
    copy_both_ways(&folder, &from, &["get k:string", "lrange k:list 0 -1", "hmget k:hash a b", "xrange k:stream - +"]);
    let printed = word_with(&from, "get", "k:string", &["--database", "0"]);
    assert!(printed.code == 0 && printed.out.as_bytes() == value, "{}", printed.err);
}

#[test]
fn a_filter_keeps_its_items_through_a_crash() {
    let folder = Folder::new();
    let (node, items) = (start(&folder, "node"), (0..600).map(|at| at.to_string()).collect::<Vec<_>>());
    let mut keys = Keys::of_database(&node, 0);
    assert_eq!(keys.lines("bf.reserve f 0.0001 5000"), bytes("OK"));
    items.chunks(3).for_each(|some| _ = keys.lines(&format!("bf.madd f {}", some.join(" "))));
    node.kill();
    let node = start(&folder, "node");
    let mut keys = Keys::of_database(&node, 0);
    assert_eq!(keys.lines(&format!("bf.mexists f {}", items.join(" "))), Data::Array(vec![Data::Number(1); 600]));
    assert_eq!(keys.lines("bf.card f"), Data::Number(600));
}
