//! `XREADGROUP CLAIM`, with and without the index of pending entries.

use super::Memory;
use super::pending::{layout, read_stream};
use ringkv_base::prng::Prng;

#[test]
fn idle_entries_come_by_age_and_before_new_ones() {
    let mut memory = Memory::default();
    read_stream(&mut memory, 4);
    for line in ["xclaim s g ann 0 3-1 idle 50", "xclaim s g ann 0 2-1 idle 70", "xdel s 2-1", "xadd s 5-1 f v", "xadd s 6-1 f v"] {
        memory.ask(line);
    }
    memory.passed_ms = 10;
    let mut expect = |options: &str, entries: &[(u64, u64, u64)]| {
        let each = entries.iter().map(|(id, idle_ms, times)| format!("*4 $3 {id}-1 *2 $1 f $1 v :{idle_ms} :{times}"));
        let wanted = format!("*1 *2 $1 s *{} {}", entries.len(), each.collect::<Vec<_>>().join(" "));
        assert_eq!(memory.ask(&format!("xreadgroup group g ben {options} streams s >")), wanted, "{options}");
    };
    expect("count 2 claim 10", &[(3, 60, 2), (1, 10, 1)]);
    expect("count 1 claim 11", &[(5, 0, 0)]);
    expect("claim 10 noack", &[(4, 10, 1), (6, 0, 0)]);
    assert_eq!(memory.ask("xreadgroup group g ben claim 1 streams s >"), "*-1");
    assert_eq!(memory.ask("xpending s g"), "*4 :5 $3 1-1 $3 5-1 *2 *2 $3 ann $1 1 *2 $3 ben $1 4");
    assert_eq!(memory.ask("xreadgroup group g ben claim 0 streams s 4-1"), "*1 *2 $1 s *1 *2 $3 5-1 *2 $1 f $1 v");
}

#[test]
fn the_index_changes_no_answer() {
    let mut both = [false, true].map(|is_plain| Memory { is_plain, is_warm: is_plain, ..Memory::default() });
    both.iter_mut().for_each(|memory| read_stream(memory, 500));
    let mut prng = Prng::new(1);
    for round in 0..600 {
        let (id, name) = (prng.between(1, 500), prng.below(9));
        let line = match prng.below(12) {
            0 => format!("xack s g {id}-1"),
            1 => format!("xdel s {id}-1"),
            2 => format!("xclaim s g c{name} 0 {id}-1 idle {} force", prng.below(900)),
            3 => format!("xnack s g fail ids 1 {id}-1"),
            4 => format!("xreadgroup group g c{name} count 3 streams s 0"),
            5 => format!("xautoclaim s g c{name} 20 {id} count 3"),
            6 => ["xgroup delconsumer s g c0", "copy s other replace", "xgroup destroy other g", "xadd s * f v"][round % 4].to_owned(),
            _ => format!("xreadgroup group g c{name} count 4 claim {} streams s >", prng.below(300)),
        };
        both.iter_mut().for_each(|memory| memory.passed_ms += 1);
        assert_eq!(both[0].ask(&line), both[1].ask(&line), "{line}");
    }
    assert!(layout(&both[0]) == 6 && layout(&both[1]) == 5);
    both[0].check_nodes();
    both[0].ask("xtrim s maxlen 0 delref");
    assert_eq!(layout(&both[0]), 5);
    both[0].check_nodes();
}

#[test]
fn a_claim_reads_little_of_many_pending_entries() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    read_stream(&mut memory, 6_000);
    memory.ask("xtrim s maxlen 5000");
    memory.passed_ms = 10;
    memory.ask("xreadgroup group g ben count 1 claim 5 streams s >");
    memory.looks = 0;
    assert!(memory.ask("xreadgroup group g ben count 1 claim 5 streams s >").contains("1002-1"));
    assert!(memory.looks < 60, "{}", memory.looks);
}
