//! The stored counts of pending entries are exact, and spare the walk over them.

use super::Memory;
use crate::db::{New, Space};
use ringkv_base::prng::Prng;
use std::collections::BTreeMap;

/// A stream of which `ann` has read `len` entries.
pub(super) fn read_stream(memory: &mut Memory, len: u64) {
    memory.ask("xgroup create s g 0 mkstream");
    memory.ask_together(&(1..=len).map(|id| format!("xadd s {id}-1 f v")).collect::<Vec<_>>());
    memory.ask("xreadgroup group g ann streams s >");
}

pub(super) fn layout(memory: &Memory) -> u8 {
    let (New::Collection(_, bytes), _) = &memory.rows[&(Space::Keys as u8, b"s".to_vec())] else { panic!("a stream") };
    bytes[0]
}

/// The summary of XPENDING is what its list of all entries gives.
fn check_summary(memory: &mut Memory) {
    let listed = memory.ask("xpending s g - + 100000");
    let entries: Vec<Vec<&str>> = listed.split("*4 ").skip(1).map(|entry| entry.split(' ').collect()).collect();
    let mut counts = BTreeMap::<&str, usize>::new();
    entries.iter().for_each(|entry| *counts.entry(entry[3]).or_default() += 1);
    let bulk = |text: &str| format!("${} {text}", text.len());
    let each: String = counts.iter().map(|(name, count)| format!(" *2 {} {}", bulk(name), bulk(&count.to_string()))).collect();
    let (first, last) = (bulk(entries[0][1]), bulk(entries[entries.len() - 1][1]));
    assert_eq!(memory.ask("xpending s g"), format!("*4 :{} {first} {last} *{}{each}", entries.len(), counts.len()));
    for (name, count) in counts.iter().filter(|(name, _)| !name.is_empty()) {
        assert!(memory.ask(&format!("xpending s g - + 100000 {name}")).starts_with(&format!("*{count} ")));
    }
}

#[test]
fn counts_follow_every_command() {
    let (mut memory, mut prng) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(2));
    read_stream(&mut memory, 300);
    for _ in 0..400 {
        let (id, name) = (1 + prng.below(320), ["bob", "cy", "di"][prng.below(3) as usize]);
        let line = match prng.below(12) {
            0 => format!("xack s g {id}-1 {id}-1"),
            1 => format!("xautoclaim s g {name} 0 {id} count 3"),
            2 => format!("xnack s g fail ids 1 {id}-1 force"),
            3 => format!("xdelex s delref ids 1 {id}-1"),
            4 => format!("xackdel s g ids 1 {id}-1"),
            5 => format!("xdel s {id}-1"),
            6 => format!("xreadgroup group g {name} count 2 streams s {id}"),
            7 => format!("xreadgroup group g {name} count 5 streams s >"),
            8 if prng.one_in(3) => format!("xgroup delconsumer s g {name}"),
            9 if prng.one_in(3) => format!("xgroup setid s g {id}"),
            _ => format!("xclaim s g {name} 0 {id}-1 force"),
        };
        assert!(!memory.ask(&line).starts_with("ERR"), "{line}");
        check_summary(&mut memory);
    }
    assert_eq!(layout(&memory), 5);
}

#[test]
fn summaries_do_not_walk_the_pending_entries() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    read_stream(&mut memory, 5_000);
    memory.ask("xclaim s g bob 0 1-1");
    memory.ask("xgroup createconsumer s g cy");
    let lines = ["xpending s g", "xinfo consumers s g", "xreadgroup group g cy streams s 0", "xpending s g - + 9 bob"];
    for line in lines.into_iter().chain(["xgroup delconsumer s g cy", "xgroup delconsumer s g bob"]) {
        memory.looks = 0;
        memory.ask(line);
        assert!(memory.looks <= 16, "{line}: {} lookups", memory.looks);
    }
    check_summary(&mut memory);
}

#[test]
fn a_deleted_entry_is_not_delivered_again() {
    let mut memory = Memory::default();
    read_stream(&mut memory, 3);
    memory.ask("xtrim s maxlen 2");
    memory.ask("xdel s 3-1");
    memory.passed_ms = 50;
    assert_eq!(memory.ask("xreadgroup group g ann streams s 0"), "*1 *2 $1 s *3 *2 $3 1-1 *-1 *2 $3 2-1 *2 $1 f $1 v *2 $3 3-1 *-1");
    assert_eq!(memory.ask("xpending s g - + 9"), "*3 *4 $3 1-1 $3 ann :50 :1 *4 $3 2-1 $3 ann :0 :2 *4 $3 3-1 $3 ann :50 :1");
    assert_eq!(memory.ask("xautoclaim s g ben 900 0 count 1"), "*3 $3 2-1 *0 *1 $3 1-1");
    assert_eq!(memory.ask("xautoclaim s g ben 900 2-1"), "*3 $3 0-0 *0 *1 $3 3-1");
}
