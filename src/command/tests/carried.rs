//! Long strings, JSON documents, Bloom filters and long elements on their way out of a database and into one.

use super::*;
use crate::migrate::piece::{Cut, ITEMS_MAX, Item, Progress};
use crate::rdb::with_foot;
use crate::storage::pieces::PIECE_BYTES;
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_wire::reply::{self, Reply};

const OK: &[u8] = b"+OK\r\n";
/// Each key, with the commands that show its value.
const LOOKS: [(&str, &[&str]); 7] = [
    ("sparse", &["strlen KEY", "bitcount KEY", "getrange KEY 4090 4100", "getrange KEY 19999990 -1"]),
    ("zeros", &["strlen KEY", "bitcount KEY"]),
    ("dense", &["get KEY"]),
    ("small filter", &["bf.debug KEY", "bf.mexists KEY 0 9 x"]),
    ("large filter", &["bf.debug KEY", "bf.scandump KEY 1"]),
    ("small document", &["json.get KEY"]),
    ("large document", &["json.get KEY"]),
];

fn filled() -> Memory {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    ["setrange sparse 4094 across", "setrange sparse 20000000 end", "setbit zeros 160000000 0", "setrange dense 9000 end"]
        .into_iter()
        .for_each(|line| drop(memory.ask(line)));
    memory.ask(&format!("setrange dense 0 {}", "text".repeat(2_000)));
    memory.ones("bf.madd small_filter", 0..10);
    memory.ones("bf.madd large_filter", 0..7_000);
    let members: Vec<String> = (0..3_000).map(|at| format!(r#""m{at}":[{at},1.5,"é\n"]"#)).collect();
    assert_eq!(memory.ask(&format!("json.mset small_document $ [1,2.0,null] large_document $ {{{}}}", members.join(","))), "+OK");
    memory
}

impl Memory {
    fn parsed(&mut self, words: &[&[u8]]) -> Reply {
        let said = self.reply(words);
        reply::read(&mut &said[..], usize::MAX).unwrap_or_else(|_| panic!("{}", said.escape_ascii()))
    }

    pub(super) fn dumped(&mut self, key: &str) -> Vec<u8> {
        let Reply::Bulk(payload) = self.parsed(&[b"dump", key.as_bytes()]) else { panic!("{key} has no payload") };
        payload
    }

    /// The next cursor and the piece.
    fn piece(&mut self, key: &str, cursor: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let Reply::Array(parts) = self.parsed(&[b"dump-piece", key.as_bytes(), cursor, b"5000"]) else { panic!("{key} has no piece") };
        let mut texts = parts.into_iter().filter_map(|part| if let Reply::Bulk(text) = part { Some(text) } else { None });
        (texts.next().unwrap(), texts.collect::<Vec<_>>().concat())
    }

    /// Copies a key to `copy`, sending each command twice. Returns the pieces.
    pub(super) fn copy_in_pieces(&mut self, key: &str) -> Vec<Vec<u8>> {
        let (mut cursor, mut progress, mut pieces) = (b"0".to_vec(), Progress::default(), Vec::new());
        while pieces.is_empty() || cursor != b"0" {
            let (next, piece) = self.piece(key, &cursor);
            let cut = Cut::of(&piece, ITEMS_MAX).unwrap();
            for words in progress.commands(b"copy", 9_000, &cut).iter().flat_map(|words| [words; 2]) {
                let said = self.reply(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
                assert!(said == OK || words[0] == b"unlink", "{key}: {}", said.escape_ascii());
            }
            progress.add(&cut);
            pieces.push(piece);
            cursor = next;
        }
        pieces
    }

    fn assert_copy_of(&mut self, key: &str, looks: &[&str]) {
        for look in looks.iter().chain(&["type KEY"]) {
            let [original, copy] = [key, "copy"].map(|key| self.ask(&look.replace("KEY", key)));
            assert!(original == copy && !original.starts_with("ERR"), "{key}: {look}");
        }
        assert_eq!(self.ask("pttl copy"), ":9000");
        self.check_nodes();
    }
}

#[test]
fn dump_and_restore_carry_them_without_their_holes() {
    let mut memory = filled();
    for (key, looks) in LOOKS.map(|(key, looks)| (key.replace(' ', "_"), looks)) {
        let (payload, stored_bytes) = (memory.dumped(&key), memory.stored_bytes());
        assert_eq!(memory.reply(&[b"restore", b"copy", b"9000", &payload, b"replace"]), OK, "{key}");
        memory.assert_copy_of(&key, looks);
        assert!(payload.len() < 300_000 && memory.stored_bytes() < stored_bytes + 300_000, "{key}");
    }
}

#[test]
fn pieces_carry_them_without_their_holes() {
    let mut memory = filled();
    for (key, looks) in LOOKS.map(|(key, looks)| (key.replace(' ', "_"), looks)) {
        let pieces = memory.copy_in_pieces(&key);
        memory.assert_copy_of(&key, looks);
        assert!(key != "sparse" || pieces.len() == 3 && pieces.concat().len() < 3 * PIECE_BYTES);
        assert!(key != "dense" || pieces[0][0] == 1, "earlier programs know only whole strings");
    }
}

#[test]
fn a_cursor_notices_that_its_string_was_replaced() {
    let mut memory = filled();
    let (cursor, _) = memory.piece("sparse", b"0");
    memory.ask("setrange sparse 5000 changed");
    assert!(!memory.piece("sparse", &cursor).1.is_empty());
    for change in ["copy sparse other", "rename other sparse"] {
        memory.ask(change);
    }
    assert!(memory.reply(&[b"dump-piece", b"sparse", &cursor, b"10"]).starts_with(b"ERR the key has changed"));
}

#[test]
#[ignore = "full tier"]
fn an_item_that_fits_no_word_is_staged() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let value = b"0123456".repeat(VALUE_BYTES_MAX / 7 + 1);
    assert_eq!(memory.reply(&[b"rpush", b"list", b"a", &value, b"z"]), b":3\r\n");
    assert_eq!(memory.copy_in_pieces("list").len(), 3);
    assert!(
        memory.parsed(&[b"lrange", b"copy", b"0", b"-1"])
            == [&b"a"[..], &value, b"z"].into_iter().map(|it| Reply::Bulk(it.into())).collect()
    );
    assert_eq!(memory.ask("exists copy:staged"), ":0");
}

#[test]
fn documents_are_read_and_written_as_redis_has_them() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let payload = |version: u8, parts: &[u8]| with_foot([&b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c"[..], &[version], parts].concat(), 9);
    let text = payload(3, b"\x05\x0b{\"a\":[1,2]}\x00");
    for given in [&text, &payload(2, b"\x05\x0c{\"a\": [1,2]}\x02\x00\x00"), &payload(4, b"\x05\x08\xa1\x61a\xd8\x48\x42\x01\x02\x00")] {
        assert_eq!(memory.reply(&[b"restore", b"doc", b"0", given, b"replace"]), OK);
        assert_eq!(memory.dumped("doc"), text);
    }
    for given in [payload(3, b"\x05\x01{\x00"), payload(4, b"\x05\x01\xa1\x00"), payload(5, b"\x05\x011\x00")] {
        assert_ne!(memory.reply(&[b"restore", b"doc", b"0", &given, b"replace"]), OK);
    }
}

/// Repetitions reach across the parts in which the string is expanded.
#[test]
fn a_long_compressed_string_is_expanded_in_parts() {
    let (mut prng, mut memory) = (Prng::new(6), Memory { is_warm: true, ..Memory::default() });
    let (mut packed, mut text) = (Vec::new(), Vec::new());
    while text.len() <= VALUE_BYTES_MAX {
        if text.len() < 8192 || prng.one_in(9) {
            let literal = &prng.next_u64().to_le_bytes()[prng.below(8) as usize..];
            packed.extend([&[literal.len() as u8 - 1], literal].concat());
            text.extend_from_slice(literal);
        } else {
            let back = prng.between(264, 8191) as usize;
            packed.extend([0xE0 | (back >> 8) as u8, 255, back as u8]);
            text.extend_from_within(text.len() - back - 1..text.len() - back + 263);
        }
    }
    let payload = |len: usize| {
        let [packed_len, len] = [packed.len(), len].map(|len| (len as u32).to_be_bytes());
        with_foot([&[0, 0xC3, 0x80][..], &packed_len, &[0x80], &len, &packed].concat(), 9)
    };
    assert_eq!(memory.reply(&[b"restore", b"k", b"0", &payload(text.len() + 1)]), b"ERR Bad data format");
    assert_eq!(memory.reply(&[b"restore", b"k", b"0", &payload(text.len())]), OK);
    assert!(memory.parsed(&[b"get", b"k"]) == Reply::Bulk(text));
}

/// `Memory::run` checks that a command that fails has written nothing.
#[test]
fn damaged_pieces_and_payloads_change_nothing_or_give_a_sound_value() {
    let (mut memory, mut prng, mut refused) = (filled(), Prng::new(7), 0);
    let mut samples: Vec<Vec<u8>> = ["small_filter", "small_document"].map(|key| memory.piece(key, b"0").1).into();
    for item in [Item::Slice { len: 9_000, offset: 4_095, bytes: b"ab" }, Item::FilterSlice { offset: 5, bytes: b"ab" }] {
        samples.push(Vec::new());
        (0..2).for_each(|_| item.put(samples.last_mut().unwrap()));
    }
    let payloads = ["small_filter", "small_document"].map(|key| memory.dumped(key));
    for _ in 0..3_000 {
        let is_payload = prng.one_in(3);
        let mut bytes = prng.pick(if is_payload { &payloads[..] } else { &samples }).unwrap().clone();
        let at = prng.below(bytes.len().min(60) as u64) as usize;
        bytes[at] = *prng.pick(&[0, 1, 2, 5, 11, 12, 13, 14, 0x7f, 0x80, 0xff]).unwrap();
        let said = match (is_payload, prng.one_in(2)) {
            (true, _) => memory.reply(&[b"restore", b"copy", b"0", &with_foot(bytes[..bytes.len() - 10].to_vec(), 9), b"replace"]),
            (false, true) => memory.reply(&[b"restore-piece", b"copy", b"0", &bytes]),
            (false, false) => memory.reply(&[b"restore-piece", b"copy", b"0", &bytes, b"after", b"1"]),
        };
        if said == OK { drop(memory.piece("copy", b"0")) } else { refused += 1 }
    }
    memory.check_nodes();
    assert!((500..2_900).contains(&refused), "{refused}");
}
