//! `DUMP-PIECE` and `RESTORE-PIECE` at a node: small pieces, writers between them, pieces that come twice, and damaged ones.

use super::{Keys, array, bytes};
use crate::common::{Folder, Node};
use ringkv::base::prng::Prng;
use ringkv::client::Data;
use ringkv::command::migrate::piece::{Cut, GroupHash, Item, Progress};
use ringkv::command::streams::stream::Id;
use ringkv::command::streams::stream::producers::{Idempotency, Message};

/// Copies a key to `copy` in pieces of about 300 bytes. Each is sent twice, and `between` runs after each.
fn copy(keys: &mut Keys, key: &str, between: &mut dyn FnMut(&mut Keys)) -> Vec<Vec<u8>> {
    let (mut cursor, mut progress, mut pieces) = (b"0".to_vec(), Progress::default(), Vec::new());
    loop {
        let answer = array(keys.call("dump-piece", &[key.as_bytes(), &cursor, b"300"]));
        let [Data::Bytes(next), Data::Number(0), chunks @ ..] = &answer[..] else { panic!("{answer:?}") };
        if let [Data::Bytes(piece)] = chunks {
            let cut = Cut::of(piece, usize::MAX).expect("a piece");
            let words = progress.commands(b"copy", 0, &cut).remove(0);
            (0..2).for_each(|_| _ = keys.call("restore-piece", &words[1..].iter().map(Vec::as_slice).collect::<Vec<_>>()));
            progress.add(&cut);
            pieces.push(piece.clone());
        }
        if next == b"0" {
            return pieces;
        }
        cursor.clone_from(next);
        between(keys);
    }
}

fn words(range: std::ops::Range<u32>, each: impl Fn(u32) -> String) -> String {
    range.map(each).collect::<Vec<_>>().join(" ")
}

fn start(folder: &Folder) -> Node {
    Node::start(&folder.data(), &["--redis-durability", "interval"])
}

#[test]
fn a_list_that_shifts_between_pieces_loses_and_repeats_nothing() {
    let (folder, mut prng) = (Folder::new(), Prng::new(1));
    let node = start(&folder);
    let mut keys = Keys::of_database(&node, 0);
    keys.lines(&format!("rpush list {}", words(0..2_000, |at| format!("job{at}"))));
    let original = keys.lines("lrange list 0 -1");
    let mut shift = |keys: &mut Keys| {
        let pushes = words(0..prng.between(1, 300) as u32, |at| format!("new{at}"));
        keys.lines(&if prng.one_in(2) { format!("lpush list {pushes}") } else { "lpop list 3".to_owned() });
    };
    keys.lines("copy list whole");
    assert!(copy(&mut keys, "whole", &mut |_| ()).len() > 40);
    assert_eq!(keys.lines("lrange copy 0 -1"), original);
    let mut is_first = true;
    copy(&mut keys, "list", &mut |keys| {
        if !std::mem::take(&mut is_first) {
            shift(keys)
        }
    });
    assert_eq!(keys.lines("lrange copy 0 -1"), original);

    // A list that grows faster than it is read still ends.
    keys.lines(&format!("rpush growing {}", words(0..200, |at| format!("job{at}"))));
    copy(&mut keys, "growing", &mut |keys| _ = keys.lines(&format!("rpush growing {}", words(0..100, |at| format!("new{at}")))));
    assert_eq!(keys.lines("lrange copy 0 199"), keys.lines("lrange growing 0 199"));

    let Data::Bytes(cursor) = array(keys.lines("dump-piece whole 0 300")).remove(0) else { panic!("no cursor") };
    for change in ["lpop whole 100", "set whole text"] {
        keys.lines(change);
        assert!(keys.try_call("dump-piece", &[b"whole", &cursor, b"300"]).is_err_and(|error| error.to_string().contains("changed")));
    }
}

#[test]
fn hashes_sets_and_streams_keep_what_is_there_all_the_time() {
    let folder = Folder::new();
    let node = start(&folder);
    let (mut keys, mut round) = (Keys::of_database(&node, 0), 0);
    keys.lines(&format!("hset hash {}", words(0..2_000, |at| format!("field{at} {at}"))));
    copy(&mut keys, "hash", &mut |keys| {
        round += 1;
        keys.lines(&format!("hset hash {}; hdel hash new{}:1", words(0..9, |at| format!("new{round}:{at} 1")), round - 1));
    });
    let fields = words(0..2_000, |at| format!("field{at}"));
    assert_eq!(keys.lines(&format!("hmget copy {fields}")), keys.lines(&format!("hmget hash {fields}")));

    keys.lines(&format!("zadd board {}; zadd board -inf 7", words(0..600, |at| format!("{at}.5 {at}"))));
    keys.lines(&format!("sadd set {}", words(0..600, |at| format!("member{at}"))));
    for (key, line) in [("board", "zrange KEY 0 -1 withscores"), ("set", "sort KEY alpha")] {
        assert!(copy(&mut keys, key, &mut |_| ()).len() > 2);
        assert_eq!(keys.lines(&line.replace("KEY", "copy")), keys.lines(&line.replace("KEY", key)));
    }

    (1..=200).for_each(|at| _ = keys.lines(&format!("xadd stream {at}-0 n {at}")));
    for group in ["two", "one"] {
        keys.lines(&format!("xgroup create stream {group} 0; xreadgroup group {group} ada count 50 streams stream >"));
    }
    keys.lines("xdel stream 7-0");
    copy(&mut keys, "stream", &mut |_| ());
    assert_eq!(keys.lines("xinfo stream copy full count 0"), keys.lines("xinfo stream stream full count 0"));
    copy(&mut keys, "stream", &mut |keys| _ = keys.lines("xadd stream * n 0; xreadgroup group one ben count 1 streams stream >"));
    for line in ["xrange KEY - 200-0", "xreadgroup group one ada streams KEY 0"] {
        let [original, copied] = ["stream", "copy"].map(|key| format!("{:?}", keys.lines(&line.replace("KEY", key))));
        assert_eq!(original.split_once("Array").map(|parts| parts.1), copied.split_once("Array").map(|parts| parts.1));
    }
}

#[test]
fn damaged_pieces_and_cursors_are_errors_and_a_lost_key_is_noticed() {
    let (folder, mut prng) = (Folder::new(), Prng::new(3));
    let mut node = start(&folder);
    let mut keys = Keys::of_database(&node, 0);
    keys.lines("set a 1; rpush b 1 2; sadd c 1 x; hset d f v g w; hpexpireat d 4102444800000 fields 1 f; zadd e 1 m; xadd f 1-1 f v");
    keys.lines("xgroup create f group 0; xreadgroup group group ada streams f >");
    let pieces: Vec<Vec<u8>> = ["a", "b", "c", "d", "e", "f"].iter().flat_map(|key| copy(&mut keys, key, &mut |_| ())).collect();
    for _ in 0..1_500 {
        let mut piece = prng.pick(&pieces).expect("some").clone();
        let at = prng.below(piece.len() as u64) as usize;
        piece[at] = *prng.pick(&[0, 1, 2, 7, 8, 9, 10, 0x7f, 0xff]).expect("some");
        let after: &[&[u8]] = if prng.one_in(2) { &[b"after", b"2"] } else { &[] };
        let _ = keys.try_call("restore-piece", &[&[&b"copy"[..], b"0", &piece], after].concat());
        let mut cursor = vec![0xff * u8::from(prng.one_in(2)); *prng.pick(&[1, 9, 25, 33]).expect("some")];
        cursor[0] = *prng.pick(b"0lshzpe").expect("some");
        let _ = keys.try_call("dump-piece", &[b"copy", &cursor, b"10"]);
    }
    node.assert_alive();
    keys.lines("del copy");
    for piece in &pieces[1..] {
        assert!(keys.try_call("restore-piece", &[b"copy", b"0", piece, b"after", b"2"]).is_err());
    }
    assert_eq!(keys.lines("type copy"), bytes("none"));
}

#[test]
fn the_bytes_of_pieces_are_frozen() {
    let (id, group, mut piece) = (Id { ms: 1, seq: 2 }, GroupHash(3), Vec::new());
    let items = [
        Item::String(b"a"),
        Item::ListValue(b"b"),
        Item::SetMember(b"c"),
        Item::Field { name: b"d", value: b"e", deadline_ms: 300 },
        Item::Scored { member: b"f", score: 1.0 },
        Item::Counters { last: id, max_deleted: id, added: 4 },
        Item::Entry { id, fields: b"\0\0" },
        Item::Group { name: b"g", last: id, read: Some(4) },
        Item::Consumer { group, name: b"h", seen_ms: 5, active_ms: 6 },
        Item::Pending { group, id, consumer: b"h", given_ms: 7, times: 8 },
        Item::Slice { len: 9, offset: 1, bytes: b"i" },
        Item::Filter(b"j"),
        Item::FilterSlice { offset: 2, bytes: b"k" },
        Item::Json(b"1"),
        Item::Idempotency(Idempotency { duration_s: 1, messages_max: 2, added: 3, duplicates: 4 }),
        Item::Message { message: Message { producer: b"l", name: b"m" }, id },
    ];
    items.iter().for_each(|item| item.put(&mut piece));
    let hex: String = piece.iter().map(|byte| format!("{byte:02x}")).collect();
    let wanted = "010161 020162 030163 0401640165ac02 05000000000000f03f0166 06IDID04 07ID020000 08ID016705 09GROUP01680506 \
                  0aGROUPID01680708 0b01690109 0c016a 0d016b02 0e0131 0f01020304 10ID016c016d";
    assert_eq!(hex, wanted.replace(' ', "").replace("ID", "00000000000000010000000000000002").replace("GROUP", "0300000000000000"));
    assert_eq!(GroupHash::of(b""), GroupHash(0x2D06_8005_38D3_94C2));
}
