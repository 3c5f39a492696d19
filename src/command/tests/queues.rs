//! Long lists that are changed where they lie in memory answer as those that are written anew.

use super::Memory;
use crate::db::Db;
use crate::lists::{lpop, rpop};
use ringkv_base::prng::Prng;
use ringkv_wire::resp::{Answer, OwnedArgs};

fn command(prng: &mut Prng, at: u64) -> String {
    let value = format!("{}{at}", "v".repeat(prng.below(300) as usize));
    // It grows, and is nearly empty in the end.
    let is_pushed = if at < 6_000 { !prng.one_in(3) } else { prng.one_in(3) };
    match (prng.below(40), is_pushed) {
        (0, _) => format!("lrange q {} {}", prng.below(30), prng.below(60)),
        (1, _) => format!("lrange q -{} -1", prng.below(30)),
        (2, _) => format!("lset q {} x", prng.below(9)),
        (3, _) => format!("lrem q 1 {value}"),
        (4, _) => format!("rpush q {value} {value}2"),
        (5, _) => "rpoplpush q q".to_owned(),
        (6, _) => format!("lpop q {}", prng.below(5)),
        (7, _) => "llen q".to_owned(),
        (_, true) => format!("{} q {value}", if prng.one_in(2) { "lpush" } else { "rpush" }),
        (_, false) => format!("{} q", if prng.one_in(2) { "lpop" } else { "rpop" }),
    }
}

#[test]
fn a_queue_in_memory_gives_no_other_answer() {
    let mut kept = Memory { is_warm: true, keeps_heads: true, ..Memory::default() };
    let (mut written, mut prng) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(3));
    for at in 0..12_000 {
        let line = command(&mut prng, at);
        assert_eq!(kept.ask(&line), written.ask(&line), "{at}: {line}");
        if at % 1_000 == 0 {
            kept.check_nodes();
        }
    }
    assert!(kept.collections < written.collections / 2, "{} and {} were written", kept.collections, written.collections);
}

#[test]
fn commands_that_run_together_change_the_ends_that_they_have_written() {
    let mut together = Memory { is_warm: true, keeps_heads: true, ..Memory::default() };
    let (mut apart, mut prng) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(4));
    for round in 0..750 {
        let asked = (0..16).map(|at| command(&mut prng, 16 * round + at)).map(|line| (apart.ask(&line), line));
        let (expected, lines): (Vec<String>, Vec<String>) = asked.filter(|(answer, _)| !answer.starts_with("ERR")).unzip();
        assert_eq!(together.ask_together(&lines), expected.join(" "), "{lines:?}");
    }
    together.check_nodes();
    (0..100).for_each(|_| drop(together.ask(&format!("lpush q {}", "v".repeat(100)))));
    let written = together.written;
    together.ask_together(&vec!["lpush q v".to_owned(); 16]);
    assert!(together.written - written < 10, "{} rows and changes", together.written - written);
}

#[test]
fn a_pop_names_the_leaves_that_are_taken_next() {
    for is_front in [true, false] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        (0..1_500).for_each(|_| drop(memory.ask(&format!("rpush q {}", "v".repeat(200)))));
        let (mut taken, mut named) = (Vec::new(), Vec::new());
        while memory.ask("exists q") == ":1" {
            let pop = |db: &mut Db<'_>| {
                let mut args = OwnedArgs::default();
                [b"pop", &b"q"[..]].into_iter().for_each(|word| args.push(word));
                let run = if is_front { lpop } else { rpop };
                run(db, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false })?;
                Ok((db.writes.nodes().iter().find(|node| node.bytes.is_none()).map(|node| node.id), db.writes.next_leaves().to_vec()))
            };
            if let (Some(leaf), next) = memory.run(1, pop).unwrap() {
                taken.push(leaf);
                named.push(next);
            }
        }
        let are_named = |at: usize| named[..at - 50].iter().any(|next| next.contains(&taken[at]));
        // What is left of the last leaf becomes a new one, again and again.
        assert!((70..taken.len() - 10).all(are_named), "long before, also beyond the end of a branch");
        assert!(named.iter().filter(|next| !next.is_empty()).count() < taken.len() / 8);
        assert!(named.iter().enumerate().all(|(at, next)| taken[at + 1..].starts_with(next)), "{taken:?}, {named:?}");
    }
}

#[test]
fn a_list_of_one_value_keeps_its_deadline_when_it_rotates() {
    let mut memory = Memory::default();
    assert_eq!([memory.ask("rpush ring a"), memory.ask("expire ring 90")], [":1", ":1"]);
    for rotate in ["rpoplpush ring ring", "lmove ring ring left right"] {
        assert_eq!([memory.ask(rotate), memory.ask("ttl ring"), memory.ask("llen ring")], ["$1 a", ":90", ":1"]);
    }
}
