//! Strings in pieces, against the same commands on strings that are stored whole.

use super::*;
use crate::effects::Mode;
use crate::storage::pieces::PIECE_BYTES;
use crate::strings::long_strings::WHOLE_BYTES_MAX;

impl Memory {
    /// The reply to a command, or its error.
    pub(super) fn reply(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let (mut args, mut out) = (OwnedArgs::default(), Vec::new());
        words.iter().for_each(|word| args.push(word));
        let (How::Run(run) | How::Between(run)) = find(words[0]).expect("a command").how else { panic!("it is not pure") };
        let done = self.run_as(Some(Mode::Source), 1, |db| {
            out.clear();
            db.run(run, args.args(), &mut Answer { out: &mut out, is_resp3: false })
        });
        if let Err(CommandError::Reply(text)) = done { text.as_bytes().to_vec() } else { out }
    }

    fn is_in_pieces(&self, key: &str) -> bool {
        matches!(self.rows[&(Space::Keys as u8, key.into())].0, New::Collection(CollectionType::String, _))
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.rows.values().map(|(new, _)| if let New::String(bytes) | New::Collection(_, bytes) = new { bytes.len() } else { 0 }).sum()
    }
}

/// A command on the keys `a` to `c`. Its offsets lie near the ends of pieces.
fn drawn_command(prng: &mut Prng) -> Vec<Vec<u8>> {
    let mut byte = || (prng.below(12) * PIECE_BYTES as u64 + prng.below(7)).saturating_sub(3) as i64;
    let (at, other) = (byte(), byte());
    let mut key = || ["a", "b", "c"][prng.below(3) as usize];
    let (key, second, third) = (key(), key(), key());
    let (bit, flag) = (8 * at + prng.below(8) as i64, prng.below(2));
    let value = vec![[0, 0xff, b'x'][prng.below(3) as usize]; [1, 5, PIECE_BYTES, 3 * PIECE_BYTES + 1][prng.below(4) as usize]];
    let line = match prng.below(20) {
        0 | 1 => format!("setbit {key} {bit} {flag}"),
        2 => format!("getbit {key} {bit}"),
        3 | 4 => format!("setrange {key} {at} VALUE"),
        5 => format!("append {key} VALUE"),
        6 => format!("getrange {key} {} {other}", at - 20_000),
        7 => format!("bitcount {key} {bit} {} bit", 8 * other + 3),
        8 => format!("bitpos {key} {flag} {at}"),
        9 => format!("bitpos {key} {flag} {bit} {} bit", 8 * other + 3),
        10 => format!("bitfield {key} incrby u13 {bit} 777 get i64 {} set i64 {} -2 get u13 {bit}", (bit - 9).max(0), bit + 5),
        11 => format!("bitop {} {key} {second} {third}", ["and", "or", "xor", "diff", "one"][prng.below(5) as usize]),
        12 => format!("{} {key} {second}", ["rename", "copy", "mget"][prng.below(3) as usize]),
        13 => format!("{} {key}", ["getdel", "incr", "type", "digest", "persist", "llen"][prng.below(6) as usize]),
        14 => format!("{} {key} 100", ["expire", "getset", "incrbyfloat", "delifeq"][prng.below(4) as usize]),
        15 => format!("bitop not {key} {second}"),
        16 => format!("{} {key}", ["strlen", "ttl", "bitcount"][prng.below(3) as usize]),
        _ => format!("get {key}"),
    };
    line.split(' ').map(|word| if word == "VALUE" { value.clone() } else { word.into() }).collect()
}

#[test]
#[ignore = "full tier"]
fn a_string_in_pieces_answers_as_a_whole_one() {
    for seed in 0..6 {
        let mut whole = Memory { is_warm: true, is_plain: true, ..Memory::default() };
        let (mut split, mut prng, mut in_pieces) = (Memory { is_warm: seed % 3 > 0, ..Memory::default() }, Prng::new(seed), 0);
        for step in 0..500 {
            let words = drawn_command(&mut prng);
            let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
            assert!(split.reply(&words) == whole.reply(&words), "seed {seed}, step {step}: {}", words[0].escape_ascii());
            in_pieces += split.rows.values().filter(|(new, _)| matches!(new, New::Collection(..))).count();
            split.check_nodes();
        }
        assert!(in_pieces > 500 && whole.rows.len() <= 3, "seed {seed}: {in_pieces}");
    }
}

#[test]
fn holes_take_no_room_and_no_work() {
    let mut memory = Memory { is_warm: true, has_one_slice: true, ..Memory::default() };
    assert_eq!(memory.ask("setbit b 4294967295 1"), ":0");
    assert_eq!(memory.ask("setbit b 7 1"), ":0");
    assert_eq!(memory.ask("strlen b"), ":536870912");
    assert_eq!(memory.ask("bitcount b"), ":2");
    assert_eq!(memory.ask("bitpos b 1 1"), ":4294967295");
    assert_eq!(memory.ask("bitpos b 0 5000"), ":40000");
    assert!(memory.stored_bytes() < 3 * PIECE_BYTES, "{}", memory.stored_bytes());
    assert_eq!(memory.ask("setbit b 4294967296 1"), "ERR bit offset is not an integer or out of range");
    assert_eq!(memory.ask("append b x"), "ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    assert!(memory.ask("get b").starts_with("ERR the answer would have more than 256 MiB"));
}

#[test]
fn a_change_of_a_long_string_touches_only_what_it_changes() {
    let mut memory = Memory { is_warm: true, stores_left: Some(100), ..Memory::default() };
    let value: Vec<u8> = (0..3 * WHOLE_BYTES_MAX + 5).map(|at| (at % 251) as u8).collect();
    assert_eq!(memory.reply(&[b"set", b"s", &value]), b"+OK\r\n");
    assert!(memory.is_in_pieces("s") && memory.stores_left < Some(100));
    assert!(memory.reply(&[b"get", b"s"]) == [format!("${}\r\n", value.len()).as_bytes(), &value, b"\r\n"].concat());
    for line in ["setbit s 9000001 1", "append s end", "setrange s 70000 new", "bitfield s incrby u8 800 1", "expire s 9", "rename s t"] {
        let (looks, written) = (memory.looks, memory.written);
        assert!(!memory.ask(line).starts_with("ERR"), "{line}");
        assert!(
            memory.looks - looks < 16 && memory.written - written <= 4,
            "{line}: {} {}",
            memory.looks - looks,
            memory.written - written
        );
    }
    memory.check_nodes();
}

#[test]
fn a_whole_string_goes_into_pieces_when_it_changes() {
    let mut memory = Memory { is_warm: true, is_plain: true, ..Memory::default() };
    assert_eq!(memory.ask("setrange s 2000000 x"), ":2000001");
    assert!(!memory.is_in_pieces("s"));
    assert_eq!(memory.ask("setbit s 134217728 1"), "ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    memory.is_plain = false;
    assert_eq!(memory.ask("append s y"), ":2000002");
    assert!(memory.is_in_pieces("s") && memory.stored_bytes() < 2 * PIECE_BYTES);
    assert_eq!(memory.ask("getrange s -2 -1"), "$2 xy");
}
