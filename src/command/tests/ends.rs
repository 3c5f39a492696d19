//! Large collections that expire: whatever happens to them before, the background finds what they leave.

use super::*;
use crate::effects::Mode;
use crate::storage::ends::{Roots, list_ended, remove_ended};
use crate::table::Command;

/// Deadline, key and highest nodes.
type Listed = (u64, Vec<u8>, Roots);

/// The rows that the background goes through.
pub(crate) fn listed(memory: &Memory) -> Vec<Listed> {
    let rows = memory.rows.iter().filter(|((space, _), _)| *space == Space::Ends as u8);
    let row = |((_, row), (new, _)): (&(u8, Vec<u8>), &(New, u64))| {
        let New::String(bytes) = new else { panic!("a row holds a string") };
        let roots = bytes.chunks(9).map(|root| (u64::from_be_bytes(*root.first_chunk().unwrap()), root[8])).collect();
        (u64::from_be_bytes(*row.first_chunk().unwrap()), row[8..].to_vec(), roots)
    };
    rows.map(row).collect()
}

fn run(memory: &mut Memory, command: Command, words: &[&[u8]]) {
    let mut args = OwnedArgs::default();
    words.iter().for_each(|word| args.push(word));
    memory.run_as(Some(Mode::Upkeep), 1, |db| db.run(command, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false })).unwrap();
}

/// What the background does, and the sweeper behind it.
fn remove_all_due(memory: &mut Memory) {
    for (deadline_ms, key, _) in listed(memory).into_iter().filter(|row| memory.is_over(row.0)).collect::<Vec<_>>() {
        run(memory, remove_ended, &[b"expired", &key, deadline_ms.to_string().as_bytes()]);
    }
    let left: Vec<_> = memory.rows.keys().filter(|(space, _)| *space == Space::Remains as u8).cloned().collect();
    for (space, row) in left {
        remove_tree(memory, u64::from_be_bytes(*row.first_chunk().unwrap()), row[8]);
        memory.rows.remove(&(space, row));
    }
}

fn remove_tree(memory: &mut Memory, id: u64, height: u8) {
    let Some((New::String(bytes), _)) = memory.rows.remove(&(Space::Nodes as u8, id.to_be_bytes().to_vec())) else { return };
    if height > 1 {
        child_ids(&bytes).unwrap().into_iter().for_each(|child| remove_tree(memory, child, height - 1));
    }
}

#[test]
#[ignore = "full tier"]
fn what_large_collections_leave_when_they_expire_is_found() {
    let many = |from: u64, count: u64, word: &str| (from..from + count).map(|at| format!(" {word}{at}")).collect::<String>();
    let mut prng = Prng::new(7);
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for step in 0..3_000u64 {
        let (key, other, from, ms) = (prng.below(6), prng.below(6), prng.below(3_000), 1 + prng.below(400));
        let line = match prng.below(16) {
            0..3 => format!("rpush l{key}{}", many(from, 300, "value")),
            3 => format!("sadd s{key}{}", many(from, 300, "member")),
            4 => format!("zadd z{key}{}", (from..from + 200).map(|at| format!(" {at} m{at}")).collect::<String>()),
            5 => format!("hset h{key}{}", (from..from + 200).map(|at| format!(" f{at} v")).collect::<String>()),
            6..9 => format!("pexpire {}{key} {ms}", prng.pick(&["l", "s", "z", "h"]).unwrap()),
            9 => format!("persist {}{key}", prng.pick(&["l", "s", "z", "h"]).unwrap()),
            10 => format!("rename l{key} l{other}"),
            11 => format!("copy s{key} s{other} replace"),
            12 => format!("ltrim l{key} {ms} -1"),
            13 => format!("set l{key} short px {ms}"),
            14 => format!("zremrangebyrank z{key} 0 {ms}"),
            _ => format!("del {}{key}", prng.pick(&["l", "s", "z", "h"]).unwrap()),
        };
        memory.ask(&line);
        memory.passed_ms += prng.below(20);
        if step % 10 == 0 {
            memory.check_nodes();
        }
        if step % 90 == 0 {
            remove_all_due(&mut memory);
            memory.check_nodes();
        }
    }
    memory.passed_ms += 1_000;
    remove_all_due(&mut memory);
    memory.check_nodes();
    assert_eq!(listed(&memory), Vec::new(), "nothing expires any more");
}

#[test]
fn collections_of_earlier_releases_are_listed() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let members: String = (0..400).map(|at| format!(" member{at}")).collect();
    memory.ask(&format!("sadd s{members}"));
    memory.ask("pexpire s 50");
    let rows = listed(&memory);
    memory.rows.retain(|(space, _), _| *space != Space::Ends as u8);
    run(&mut memory, list_ended, &[b"list", b"s"]);
    assert!(!rows.is_empty() && listed(&memory) == rows);
    memory.ask("persist s");
    run(&mut memory, list_ended, &[b"list", b"s"]);
    assert_eq!(listed(&memory), Vec::new());
}
