//! Nodes that change at random, of which memory has room for some. What is stored always makes them what they are, whatever happens next.

use super::edit::Change;
use super::kept::{Head, Kept, Name, Open, Turn, Whole};
use crate::base::bytes::replace;
use crate::base::codec::Reader;
use crate::base::prng::Prng;
use crate::base::record::CollectionType;
use std::collections::BTreeMap;
use std::ops::Range;

const NODES: u64 = 60;
const ROWS: u64 = 20;
/// Of one core's memory: about a third of the nodes.
const BYTES_MAX: usize = 8_000;

#[derive(Default)]
struct Disk {
    /// With the version of each.
    nodes: BTreeMap<u64, (u64, Vec<u8>)>,
    rows: BTreeMap<u64, (u64, Vec<u8>)>,
}

impl Disk {
    /// What a restart makes of it.
    fn restored(&self) -> BTreeMap<u64, Vec<u8>> {
        let (mut nodes, mut rows) = (self.nodes.clone(), self.rows.values().collect::<Vec<_>>());
        rows.sort_unstable();
        for (version, row) in rows {
            let mut reader = Reader::new(row);
            while !reader.is_empty() {
                let change = Change::read(&mut reader).unwrap();
                let id = u64::from_be_bytes(change.of.1.try_into().unwrap());
                if let Some((_, bytes)) = nodes.get_mut(&id).filter(|(stored, _)| version > stored) {
                    change.make(bytes).unwrap();
                }
            }
        }
        nodes.into_iter().map(|(id, (_, bytes))| (id, bytes)).collect()
    }
}

/// Draws some changes of nodes.
fn draw(prng: &mut Prng, truth: &BTreeMap<u64, Vec<u8>>) -> Vec<(u64, Range<usize>, Vec<u8>)> {
    let mut drawn = BTreeMap::new();
    for _ in 0..prng.between(1, 5) {
        // Some are changed again and again, others hardly ever.
        let id = if prng.one_in(4) { prng.below(NODES) } else { prng.below(6) };
        let len = truth.get(&id).map_or(0, Vec::len) as u64;
        let start = prng.below(len + 1);
        // Now and then changes are so long that a commit has several rows.
        let end = if len > 500 { len } else { (start + prng.below(9)).min(len) };
        let new_len = if prng.one_in(8) { prng.between(400, 900) } else { prng.below(9) };
        let new = (0..new_len).map(|_| prng.below(256) as u8).collect();
        drawn.insert(id, (start as usize..end as usize, new));
    }
    drawn.into_iter().map(|(id, (place, new))| (id, place, new)).collect()
}

#[test]
fn what_is_stored_makes_what_was_committed() {
    let mut several = 0;
    for seed in 0..20 {
        let (mut prng, mut kept, mut open, mut disk) = (Prng::new(seed), Kept::new(BYTES_MAX, seed), Open::new(), Disk::default());
        let (mut truth, mut next, mut edits) = (BTreeMap::<u64, Vec<u8>>::new(), 0, 0);
        for commit in 1..3_000 {
            let (turn, name) = (Turn { next, rows: ROWS }, |id| Name::node(3, id));
            let (mut after, mut whole) = (truth.clone(), Vec::new());
            for (id, place, new) in draw(&mut prng, &truth) {
                let bytes = after.entry(id).or_default();
                replace(bytes, place.clone(), &new);
                if kept.edit_node(name(id), place, &new, turn) {
                    edits += 1;
                } else {
                    whole.push(id);
                }
            }
            if prng.one_in(5) {
                kept.undo();
            } else {
                let (rows, version) = (kept.rows_len(), |at| commit * 64 + at);
                several += usize::from(rows > 1);
                if rows > 0 {
                    for part in kept.leaving(&open, turn.of_last(rows)) {
                        let Whole::Node(id, bytes) = part else { panic!("there are no heads") };
                        disk.nodes.insert(id, (version(rows), bytes.to_vec()));
                    }
                    for (row, at) in kept.rows().zip(next..) {
                        // Later rows are newer, and older than what is stored whole.
                        disk.rows.insert(at % ROWS, (version(at - next), row.to_vec()));
                    }
                    kept.left(&mut open, turn.of_last(rows));
                    kept.store(commit, turn, &mut open);
                    next += rows;
                }
                for id in whole {
                    disk.nodes.insert(id, (version(rows), after[&id].clone()));
                    kept.replace_node(name(id), &after[&id], commit, next);
                }
                truth = after;
            }
            assert!(truth.iter().all(|(id, bytes)| kept.node(name(*id)).is_none_or(|(found, _)| found == bytes)), "seed {seed}");
            assert!(kept.bytes() <= BYTES_MAX * 5 / 4, "{} bytes", kept.bytes());
            if commit % 10 == 0 {
                assert_eq!(disk.restored(), truth, "seed {seed}, commit {commit}");
            }
        }
        assert!(edits > 1_000, "{edits} changes in place");
    }
    assert!(several > 100, "{several} commits had several rows");
}

#[test]
fn heads_are_told_apart_and_go_with_their_volume() {
    let (mut kept, turn, mut open) = (Kept::new(1 << 20, 7), Turn { next: 0, rows: ROWS }, Open::new());
    let head = |key, bytes| Head { key, of: CollectionType::List, deadline_ms: 5, bytes };
    kept.replace_head(1, &head(b"one", b"abcdef"), 0, 0);
    kept.replace_head(2, &head(b"one", b"other"), 0, 0);
    assert!(kept.edit_head(1, &head(b"one", b"abXYdef"), turn));
    let others = [Head { deadline_ms: 6, ..head(b"one", b"") }, Head { of: CollectionType::Set, ..head(b"one", b"") }, head(b"two", b"")];
    assert!(others.iter().all(|other| !kept.edit_head(1, other, turn)), "another deadline, another type, another key");
    assert_eq!(kept.open_head(1, b"one").map(|head| head.bytes), Some(&b"abXYdef"[..]));
    kept.undo();
    assert_eq!((kept.head(1, b"one").unwrap().0, kept.open_head(1, b"one")), (head(b"one", b"abcdef"), None));
    assert!(kept.edit_head(1, &head(b"one", b"abcdefg"), turn));
    let mut row = Reader::new(kept.rows().next().unwrap());
    let mut bytes = b"abcdef".to_vec();
    Change::read(&mut row).unwrap().make(&mut bytes).unwrap();
    assert_eq!((&bytes[..], row.is_empty()), (&b"abcdefg"[..], true));
    kept.store(1, turn, &mut open);
    let leaving = Turn { next: ROWS, ..turn };
    assert!(kept.leaving(&open, leaving).eq([Whole::Head(head(b"one", b"abcdefg"))]));
    kept.expire_head(2, b"one", 4);
    (0..kept.tables()).for_each(|table| kept.remove_from(table, 1, |key| key == Some(b"one")));
    assert_eq!((kept.head(1, b"one").is_none(), kept.head(2, b"one").map(|found| found.0)), (true, Some(head(b"one", b"other"))));
    kept.expire_head(2, b"one", 5);
    assert!(!kept.has_heads());
}

#[test]
fn long_parts_are_left_to_the_engine() {
    let (mut kept, turn, name) = (Kept::new(1 << 20, 7), Turn { next: 0, rows: ROWS }, Name::node(1, 5));
    kept.add_node(name, vec![1; 16_000], 1, 0);
    assert!(!kept.edit_node(name, 0..0, &[2; 900], turn), "it would be too long");
    assert!(kept.edit_node(name, 0..0, &[2; 300], turn));
    kept.store(2, turn, &mut Open::new());
    kept.replace_node(name, &[1; 17_000], 3, 1);
    assert!(kept.node(name).is_none() && kept.bytes() == 0);
}

#[test]
fn a_full_leaf_is_kept_only_while_somebody_uses_it() {
    let (mut kept, mut open) = (Kept::new(1 << 20, 7), Open::new());
    let [small, idle, busy] = [1, 2, 3].map(|id| Name::node(1, id));
    let turn = |next| Turn { next, rows: ROWS };
    kept.replace_node(small, &[1; 500], 1, 0);
    kept.replace_node(idle, &[1; 2_000], 1, 0);
    assert!(kept.node(small).is_some() && kept.node(idle).is_none());
    [idle, busy].into_iter().for_each(|name| kept.add_node(name, vec![1; 2_000], 1, 0));
    assert!([small, idle, busy].into_iter().all(|name| kept.edit_node(name, 0..0, b"new", turn(0))));
    kept.store(2, turn(0), &mut open);
    assert!(kept.edit_node(busy, 0..0, b"newer", turn(ROWS - 1)));
    kept.store(3, turn(ROWS - 1), &mut open);
    assert_eq!(kept.leaving(&open, turn(ROWS)).count(), 3, "all are stored whole");
    kept.left(&mut open, turn(ROWS));
    assert_eq!([small, idle, busy].map(|name| kept.node(name).is_some()), [true, false, true]);
}
