//! Sorted sets whose order is in memory answer as those that store it, whatever happens to the order meanwhile.

use super::Memory;
use crate::db::{Db, Done};
use crate::effects::Mode;
use crate::sorted_sets::lift::{fill, has_rank_index, lift, settle};
use crate::sorted_sets::rank_indexes::{MEMBERS_MIN, RankIndexes, Work};
use crate::sorted_sets::scored::SortedSet;
use ringkv_base::prng::Prng;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::cell::RefCell;

type Run = fn(&mut Db<'_>, Args<'_>, &mut Answer<'_>) -> Done;

fn with_rank_indexes(bytes_max: usize) -> Memory {
    Memory { is_warm: true, rank_indexes: Some(RefCell::new(RankIndexes::new(bytes_max, 1))), ..Memory::default() }
}

/// Whether there is more to do.
fn step(memory: &mut Memory, run: Run, key: &str) -> bool {
    step_with(memory, run, key, 0)
}

/// The same for the order of this number.
fn step_with(memory: &mut Memory, run: Run, key: &str, index_id: u64) -> bool {
    let (mut args, mut said) = (OwnedArgs::default(), Vec::new());
    [b"ranks", key.as_bytes(), &index_id.to_be_bytes()].into_iter().for_each(|word| args.push(word));
    memory
        .run_as(Some(Mode::Upkeep), 1, |db| {
            said.clear();
            db.run(run, args.args(), &mut Answer { out: &mut said, is_resp3: false })
        })
        .unwrap();
    said == b":1\r\n"
}

/// Loads an order that a command has missed.
pub(crate) fn load(memory: &mut Memory, key: &[u8]) {
    while step(memory, fill, std::str::from_utf8(key).unwrap()) {}
}

fn rank_index_of(memory: &mut Memory, key: &str) -> Option<u64> {
    memory.run(1, |db| Ok(SortedSet::open(db, key.as_bytes())?.and_then(|(set, _)| set.index_id()))).ok()?
}

pub(crate) fn is_ranked(memory: &mut Memory, key: &str) -> bool {
    memory.run(1, |db| Ok(SortedSet::open(db, key.as_bytes())?.is_some_and(|(set, _)| !set.stores_order()))).unwrap_or(false)
}

fn command(prng: &mut Prng, step: u64) -> String {
    let key = ["a", "b"][prng.below(2) as usize];
    let (member, score) = (format!("m{}", prng.below(900)), prng.below(60));
    let (low, high) = (prng.below(70), prng.below(70));
    // They grow, and are nearly empty in the end.
    let removes = if step < 11_000 { 30 } else { 2 };
    if prng.one_in(removes) {
        return match prng.below(8) {
            0 => format!("zremrangebyrank {key} {low} {}", low + high / 4),
            1 => format!("zremrangebyscore {key} {score} {score}"),
            2 => format!("zpopmin {key} {}", low / 8),
            3 => format!("zpopmax {key}"),
            _ => format!("zrem {key} {member} m{low}"),
        };
    }
    match prng.below(24) {
        0 => format!("zrange {key} {low} {}", low + high),
        1 => format!("zrevrange {key} {low} {} withscores", low + high),
        2 => format!("zrange {key} ({low} {high} byscore limit 3 40 withscores"),
        3 => format!("zrange {key} {high} {low} byscore rev"),
        4 => format!("zrange {key} [m1 (m5 bylex"),
        5 => format!("zcount {key} {low} ({high}"),
        6 => format!("zrank {key} {member} withscore"),
        7 => format!("zrevrank {key} {member}"),
        8 => format!("zrandmember {key} {low}"),
        9 => format!("zscan {key} 0 count 40"),
        10 => format!("zmscore {key} {member} m1 m2"),
        11 => format!("zincrby {key} {} {member}", low as i64 - 35),
        12 => format!("zadd {key} gt ch {score} {member} {low} m{high}"),
        13 => format!("zadd {key} xx incr {score} {member}"),
        14 if step.is_multiple_of(9) => format!("copy {key} c replace"),
        15 if step.is_multiple_of(9) => "zunionstore c 2 a b weights 2 1".to_owned(),
        16 if step.is_multiple_of(40) => format!("rename {key} {}", if key == "a" { "b" } else { "a" }),
        17 if step.is_multiple_of(40) => format!("del {key}"),
        18 => "zrange c 0 20 withscores".to_owned(),
        _ => format!("zadd {key} {score} {member}"),
    }
}

#[test]
#[ignore = "full tier"]
fn an_order_in_memory_changes_no_answer() {
    let (mut ranked, mut stored, mut prng) = (with_rank_indexes(1 << 24), Memory { is_warm: true, ..Memory::default() }, Prng::new(7));
    let mut seen = 0;
    for at in 0..14_000u64 {
        let line = command(&mut prng, at);
        assert_eq!(ranked.ask(&line), stored.ask(&line), "{at}: {line}");
        let key = ["a", "b", "c"][prng.below(3) as usize];
        match prng.below(300) {
            // The order goes into memory in steps, while others write.
            0..100 if step(&mut ranked, lift, key) => drop(step(&mut ranked, fill, key)),
            100 => drop(rank_index_of(&mut ranked, key).map(|index_id| step_with(&mut ranked, settle, key, index_id))),
            // A restart.
            101 => ranked.rank_indexes = Some(RefCell::new(RankIndexes::new(1 << 24, 1))),
            _ => {}
        }
        seen += u64::from(at.is_multiple_of(50) && is_ranked(&mut ranked, key));
        if at.is_multiple_of(500) {
            ranked.check_nodes();
        }
    }
    ranked.check_nodes();
    assert!(seen > 40, "{seen} of 280 looks found a set whose order is in memory");
}

#[test]
fn what_a_command_has_not_finished_is_undone() {
    let mut memory = with_rank_indexes(1 << 24);
    (0..400).for_each(|at| drop(memory.ask(&format!("zadd a {} m{at}", at % 7))));
    while step(&mut memory, lift, "a") {
        while step(&mut memory, fill, "a") {}
    }
    assert!(is_ranked(&mut memory, "a"));
    let all = memory.ask("zrange a 0 -1 withscores");
    let tried = memory.run(1, |db| {
        let (mut set, _) = SortedSet::open(db, b"a")?.ok_or("no set")?;
        for (member, had) in [("m1", 1.0), ("m2", 2.0), ("m1", 50.0)] {
            set.put(db, member.as_bytes(), had * 50.0, Some(had))?;
        }
        set.remove(db, b"m3", 3.0)?;
        assert_eq!(set.rank(db, 100.0, b"m2")?, 397);
        db.writes.clear();
        Err::<(), _>("ERR given up".into())
    });
    assert!(tried.is_err());
    assert_eq!(memory.ask("zrange a 0 -1 withscores"), all);
}

#[test]
fn a_set_that_is_used_much_gets_an_order_and_gives_way_to_others() {
    let mut memory = with_rank_indexes(1 << 17);
    let next = |memory: &mut Memory| memory.rank_indexes.as_ref().and_then(|rank_indexes| rank_indexes.borrow_mut().next_work());
    let keys: Vec<String> = (0..10).map(|at| format!("set{at}")).collect();
    for key in &keys {
        (0..500).for_each(|at| drop(memory.ask(&format!("zadd {key} {at} m{at}"))));
        let work = next(&mut memory).expect("it was used much");
        assert_eq!(work, Work::Lift { database: 0, key: key.clone().into() });
        while next(&mut memory).is_some() {}
        while step(&mut memory, lift, key) {
            while step(&mut memory, fill, key) {}
        }
    }
    let ranked: Vec<bool> = keys.iter().map(|key| is_ranked(&mut memory, key)).collect();
    assert!(ranked[0] && !ranked[9], "there is room for some: {ranked:?}");
    assert_eq!(next(&mut memory), None, "all were used just now");
    memory.passed_ms += 120_000;
    assert!(!step(&mut memory, lift, &keys[9]));
    assert!(matches!(next(&mut memory), Some(Work::Settle { key, .. }) if key == b"set0"));
}

/// A set of members of so many bytes, whose order is in memory if there is room.
pub(crate) fn lifted(bytes_max: usize, members: usize, bytes: usize) -> Memory {
    let mut memory = with_rank_indexes(bytes_max);
    (0..members).for_each(|at| drop(memory.ask(&format!("zadd a {} {at:0bytes$}", at % 7))));
    memory.has_one_slice = true;
    while step(&mut memory, lift, "a") {
        load(&mut memory, b"a");
    }
    memory
}

#[test]
fn an_order_of_long_members_is_made_in_short_steps_of_few_waits() {
    let mut memory = lifted(1 << 24, 1_000, 600);
    assert!(is_ranked(&mut memory, "a"));
    // A restart.
    (memory.rank_indexes, memory.is_warm, memory.loads) = (Some(RefCell::new(RankIndexes::new(1 << 24, 1))), false, 0);
    assert_eq!(memory.ask(&format!("zrank a {:0600}", 7)), ":1");
    assert!(memory.loads < 150, "it waited {} times for 1,000 leaves", memory.loads);
}

#[test]
fn a_set_whose_members_would_not_fit_gets_no_order() {
    assert!(is_ranked(&mut lifted(1 << 17, 500, 20), "a"));
    assert!(!is_ranked(&mut lifted(1 << 17, 500, 300), "a"));
}

#[test]
fn an_order_that_its_set_has_left_goes_and_spares_the_next_one() {
    let mut memory = lifted(1 << 24, 200, 10);
    let (first, next) =
        (rank_index_of(&mut memory, "a").unwrap(), |memory: &Memory| memory.rank_indexes.as_ref()?.borrow_mut().next_work());
    while next(&memory).is_some() {}
    assert!(step_with(&mut memory, has_rank_index, "a", first));
    step_with(&mut memory, settle, "a", first);
    assert_eq!(next(&memory), Some(Work::Check { database: 0, key: b"a".into(), index_id: first }));
    while step(&mut memory, lift, "a") {
        load(&mut memory, b"a");
    }
    assert!(!step_with(&mut memory, has_rank_index, "a", first));
    step_with(&mut memory, settle, "a", first);
    assert!(is_ranked(&mut memory, "a"));
}

#[test]
#[ignore = "full tier"]
fn lifting_ends_for_a_set_of_any_size() {
    let mut memory = with_rank_indexes(1 << 24);
    for count in 1..300 {
        memory.ask("del a");
        memory.ask(&format!("zadd a {}", Vec::from_iter((0..count).map(|at| format!("{at} {at}"))).join(" ")));
        step(&mut memory, lift, "a");
        load(&mut memory, b"a");
        assert!(!step(&mut memory, lift, "a"), "{count} members");
        assert!(count > MEMBERS_MIN || rank_index_of(&mut memory, "a").is_none(), "so many short members fit into the head");
    }
    assert!(is_ranked(&mut memory, "a"));
}

/// Its order fits into the head, while its tree by member still has nodes.
#[test]
fn the_copy_of_a_set_that_has_shrunk_takes_new_scores() {
    let mut memory = with_rank_indexes(1 << 24);
    memory.ask(&format!("zadd a {}", Vec::from_iter((0..200).map(|at| format!("{at} {at}"))).join(" ")));
    while step(&mut memory, lift, "a") {
        load(&mut memory, b"a");
    }
    memory.ask("zremrangebyrank a 60 -1");
    assert!(is_ranked(&mut memory, "a"));
    assert_eq!([memory.ask("copy a b"), memory.ask("zadd b 999 7")], [":1", ":0"]);
    assert_eq!([memory.ask("zrange b -1 -1"), memory.ask("verify-key b")], ["*1 $1 7", "$-1"]);
}

#[test]
fn a_copy_never_shares_the_rank_index_of_its_source() {
    let mut memory = with_rank_indexes(1 << 24);
    memory.ask(&format!("zadd a {}", Vec::from_iter((0..100).map(|at| format!("{at} {at}"))).join(" ")));
    // This fills its leaves.
    memory.ask("zunionstore a 1 a");
    while step(&mut memory, lift, "a") {
        load(&mut memory, b"a");
    }
    // Only a part of the first leaf stays, which fits into the head.
    let mut members = Vec::from_iter((0..100).map(|at| at.to_string()));
    members.sort_by_key(|member| std::cmp::Reverse(crate::storage::tree::place_of(member.as_bytes())));
    memory.ask(&format!("zrem a {}", members[..67].join(" ")));
    let roots = memory.run(1, |db| Ok(SortedSet::open(db, b"a")?.unwrap().0.roots())).unwrap();
    assert!(roots.is_empty() && is_ranked(&mut memory, "a"), "{roots:?}");
    assert_eq!([memory.ask("copy a b"), memory.ask("zadd b -1 new")], [":1", ":1"]);
    assert_eq!(memory.ask("zcount a -inf inf"), ":33");
}
