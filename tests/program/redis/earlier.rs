//! Data folders that earlier releases wrote.

use super::Typed;
use crate::common::{Folder, Node, one_core, run, run_program};
use std::fs::{File, create_dir_all};
use std::os::unix::fs::FileExt;

/// Writes a folder as `tests/vectors` have it.
fn unfold(text: &str, folder: &Folder) {
    let mut file: Option<File> = None;
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        if let ["file", name, len] = words[..] {
            let path = folder.data().join(name);
            create_dir_all(path.parent().expect("a folder")).expect("a folder");
            let new = File::create(path).expect("a file");
            new.set_len(len.parse().expect("a length")).expect("room");
            file = Some(new);
        } else {
            let hex = words[1].as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).expect("digits"));
            let bytes: Vec<u8> = hex.map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal")).collect();
            file.as_ref().expect("a file's name comes first").write_all_at(&bytes, words[0].parse().expect("a place")).expect("room");
        }
    }
}

#[test]
fn changes_that_an_earlier_release_stored_as_rows_are_still_there_and_stay() {
    let folder = Folder::new();
    unfold(include_str!("../../vectors/rows_of_changes.txt"), &folder);
    for _ in 0..3 {
        let node = Node::start(&folder.data(), &["--cores", &one_core()]);
        let mut client = Typed::connect(node.redis);
        for (command, answer) in [
            ("hlen hash", ":61"),
            ("hmget hash field:7 field:100 field:8", "[new new old]"),
            ("llen list", ":162"),
            ("lrange list 0 1", "[first value:0]"),
            ("lindex list -1", "last"),
            ("zcard board", ":91"),
            ("zrevrange board 0 0 withscores", "[member:3 1003]"),
            ("zscore board new", "7"),
        ] {
            assert_eq!(client.ask(command), answer, "{command}");
        }
        // New changes are rows, too, and must not give way to those that the earlier release left.
        assert_eq!(client.ask("hset hash field:9 newer"), ":0");
        assert_eq!(client.ask("hget hash field:9"), "newer");
        node.kill();
    }
}

/// A node that read heads from outdated pins wrote this folder, and was killed. Four of its five collections count one too few.
const WRONG_COUNTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors/wrong_counts.tar.gz");

#[test]
fn verify_names_each_wrong_count_and_one_command_mends_all() {
    let folder = Folder::new();
    let data = folder.data().display().to_string();
    create_dir_all(&data).unwrap();
    assert_eq!(run_program("tar", &["-xzf", WRONG_COUNTS, "-C", &data]).code, 0);
    let wrong = [("set", "scard", 123), ("hash", "hlen", 171), ("board", "zcard", 123), ("stream", "xlen", 135)];
    let verified = run(&["verify", &data]);
    assert_eq!((verified.code, verified.out.matches("damaged: ").count()), (5, wrong.len()), "{verified:?}");
    for (key, _, len) in wrong {
        assert!(verified.out.contains(&format!("damaged: database 0, key \"{key}\": it counts {} ", len - 1)), "{verified:?}");
    }
    let node = Node::start(&folder.data(), &["--cores", &one_core()]);
    let mut client = Typed::connect(node.redis);
    assert!(client.ask("smembers set").contains("cannot be read"));
    assert_eq!(client.ask("scard sound"), ":300", "the next reply is not shifted");
    assert_eq!(node.run(&["ns", "create", "strict", "--strict"]).code, 0);
    assert_eq!(run(&["call", "--port", &node.native.port().to_string(), "--namespace", "strict", "sadd", "set", "member"]).code, 0);
    let mended = run(&["database", "mend", "--port", &node.native.port().to_string()]);
    assert_eq!((mended.code, mended.out.lines().last()), (0, Some("6 collections checked, 4 mended")), "{mended:?}");
    for (key, count, len) in wrong {
        assert_eq!(client.ask(&format!("{count} {key}")), format!(":{len}"));
        assert!(client.ask(&format!("expiretime {key}")).starts_with(":41024"), "{key} keeps its deadline");
    }
    node.kill();
    assert_eq!(run(&["verify", &data]).code, 0);
}
