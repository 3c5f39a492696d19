//! What a stream remembers of its idempotent producers: its bounds, and its ways into other keys and servers.

use super::Memory;
use crate::db::{New, Space};
use crate::streams::stream::Stream;
use ringkv_base::prng::Prng;
use std::collections::VecDeque;

/// The items of all trees of the stream `s`, without its entries.
fn stored_items(memory: &Memory) -> u64 {
    let (New::Collection(_, bytes), _) = &memory.rows[&(Space::Keys as u8, b"s".to_vec())] else { panic!("a stream") };
    Stream::decode(bytes).unwrap().trees().skip(1).map(|tree| tree.len()).sum()
}

#[test]
fn a_message_is_added_once_until_it_expires_or_is_pushed_out() {
    let (mut memory, mut prng) = (Memory::default(), Prng::new(1));
    memory.ask("xadd s 1 f v");
    memory.ask("xcfgset s idmp-duration 1 idmp-maxsize 5");
    let mut model = vec![VecDeque::<(u64, u64, String)>::new(); 25];
    for round in 0..1_500 {
        memory.passed_ms += if round % 400 == 399 { 700 } else { 5 };
        let (producer, name, now_ms) = (prng.below(25), prng.below(12), 1_000 + memory.passed_ms);
        model.iter_mut().for_each(|known| known.retain(|(_, at_ms, _)| at_ms + 1_000 > now_ms));
        let (answer, known) = (memory.ask(&format!("xadd s idmp p{producer} {name} maxlen 3 * f v")), &mut model[producer as usize]);
        if let Some((.., first)) = known.iter().find(|(other, ..)| *other == name) {
            assert_eq!(&answer, first);
        } else {
            assert!(answer.ends_with(&format!(" {now_ms}-0")), "{answer}");
            known.push_front((name, now_ms, answer));
            known.truncate(5);
        }
        if round % 20 == 0 {
            let (producers, messages) = (model.iter().filter(|known| !known.is_empty()).count(), model.iter().flatten().count());
            assert!(memory.ask("xinfo stream s").contains(&format!("pids-tracked :{producers} $12 iids-tracked :{messages} ")));
        }
    }
    memory.check_nodes();
}

#[test]
fn producers_that_have_gone_take_no_room() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for producer in 0..400 {
        memory.passed_ms += 1_000;
        memory.ask(&format!("xadd s idmp {producer} one * f v"));
    }
    assert_eq!(stored_items(&memory), 3 * 100);
    memory.passed_ms += 100_000;
    memory.ask("xadd s * f v");
    assert_eq!(stored_items(&memory), 0);
    assert!(memory.ask(&format!("xadd s idmp p {} * f v", "x".repeat(40_000))).contains("at most 32768 bytes"));
    memory.check_nodes();
}

#[test]
fn every_kind_of_copy_has_the_messages() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    memory.ask("xgroup create s g 0 mkstream");
    memory.ask("xcfgset s idmp-duration 7 idmp-maxsize 150");
    let add = |key: &str, at: u32| format!("xadd {key} idmp p{} message{at} * f v", at % 2);
    memory.ask_together(&(0..400).map(|at| add("s", at)).collect::<Vec<_>>());
    memory.ask("xreadgroup group g ann count 2 streams s >");
    assert!(memory.copy_in_pieces("s").len() > 3);
    let payload = memory.dumped("s");
    assert_eq!(memory.reply(&[b"restore", b"restored", b"0", &payload]), b"+OK\r\n");
    memory.ask("copy s copied");
    memory.ask("rename copied renamed");
    let answers = ["s", "copy", "restored", "renamed"].map(|key| {
        let lines = (95..400).rev().chain([100, 110]).map(|at| add(key, at)).chain([format!("xinfo stream {key} full")]);
        memory.ask_together(&lines.collect::<Vec<_>>())
    });
    assert!(answers[0].contains("iids-duplicates :301") && answers.iter().all(|answer| *answer == answers[0]));
    memory.check_nodes();
}

#[test]
fn a_payload_of_redis_has_them() {
    let hex = "1b01100000082f79cd900000000000000000004048480000001a00030100010101816602000102010001000181760204010001000101010301816102\
        0101846e616d65058374776f048166028176020a010201000102018176020401ff03810000082f79cd900002810000082f79cd900000000003004064\
        0702017001106fb30167483fc5cfba3e69baf508992c810000082f79cd900001017101c00c810000082f79cd90000202000e002b0cb86be2ca1cf6";
    let payload: Vec<u8> = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let mut memory = Memory::default();
    let restore: [&[u8]; 5] = [b"restore", b"s", b"0", &payload, b"replace"];
    assert_eq!(memory.reply(&restore), b"+OK\r\n");
    assert_eq!(memory.ask("xadd s idmpauto p * name two f v a 1"), "$15 9000000000000-1");
    assert_eq!(memory.ask("xadd s idmp q 12 * f v"), "$15 9000000000000-2");
    assert!(memory.ask("xinfo stream s").contains("idmp-maxsize :7 $12 pids-tracked :2 $12 iids-tracked :2 $10 iids-added :2"));
}
