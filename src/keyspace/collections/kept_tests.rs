//! Nodes that change at random, of which memory has room for some. What is stored always makes them what they are, whatever happens next.

use crate::collections::edit::Change;
use crate::collections::kept::{CollectionCache, Head, Name, Open, Turn, Whole};
use crate::collections::ring::{Bounds, Ring, Slot};
use ringkv_base::bytes::replace;
use ringkv_base::codec::Reader;
use ringkv_base::prng::Prng;
use ringkv_base::record::CollectionType;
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
    rows: BTreeMap<Slot, (u64, Vec<u8>)>,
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
        let end = if len > 500 { len } else { (start + prng.below(9)).min(len) };
        let new_len = if prng.one_in(8) { prng.between(400, 900) } else { prng.below(9) };
        let new = (0..new_len).map(|_| prng.below(256) as u8).collect();
        drawn.insert(id, (start as usize..end as usize, new));
    }
    // Now and then changes are so long that a commit has several rows.
    if prng.one_in(30) {
        for id in 0..6 {
            drawn.insert(id, (0..truth.get(&id).map_or(0, Vec::len), vec![id as u8; 900]));
        }
    }
    drawn.into_iter().map(|(id, (place, new))| (id, place, new)).collect()
}

/// Memory and disk of a database, as `changes` has them.
struct Core {
    kept: CollectionCache,
    ring: Ring,
    bounds: Bounds,
    disk: Disk,
    truth: BTreeMap<u64, Vec<u8>>,
    version: u64,
    /// Changes in place, nodes that were stored whole, and commits of several rows.
    edits: usize,
    whole: usize,
    several: usize,
}

impl Core {
    fn new(bytes_max: usize, bounds: Bounds) -> Core {
        let (kept, ring, disk, truth) = (CollectionCache::new(bytes_max, 1), Ring::default(), Disk::default(), BTreeMap::new());
        Core { kept, ring, bounds, disk, truth, version: 0, edits: 0, whole: 0, several: 0 }
    }

    fn change(&mut self, changes: Vec<(u64, Range<usize>, Vec<u8>)>, is_undone: bool) {
        let (turn, name) = (self.ring.turn(self.bounds), |id| Name::node(3, id));
        let (mut after, mut whole) = (BTreeMap::new(), Vec::new());
        for (id, place, new) in changes {
            let bytes = after.entry(id).or_insert_with(|| self.truth.get(&id).cloned().unwrap_or_default());
            replace(bytes, place.clone(), &new);
            if self.kept.edit_node(name(id), place, &new, turn) { self.edits += 1 } else { whole.push(id) }
        }
        if is_undone {
            return self.kept.undo();
        }
        self.several += usize::from(self.kept.rows_len() > 1);
        for (row, slot) in self.kept.rows().zip(self.ring.slots()) {
            self.version += 1;
            self.disk.rows.insert(slot, (self.version, row.to_vec()));
        }
        self.version += 1;
        self.ring.deleted().for_each(|slot| drop(self.disk.rows.remove(&slot)));
        for part in self.kept.leaving(self.ring.open(), turn) {
            let Whole::Node(id, bytes) = part else { panic!("there are no heads") };
            self.disk.nodes.insert(id, (self.version, bytes.to_vec()));
            self.whole += 1;
        }
        self.ring.stored(&mut self.kept, self.version, self.bounds);
        for id in whole {
            self.disk.nodes.insert(id, (self.version, after[&id].clone()));
            self.kept.replace_node(name(id), &after[&id], self.version, turn.next);
            self.whole += 1;
        }
        self.truth.extend(after);
    }

    /// A node is stored, or its first byte changes.
    fn touch(&mut self, id: u64) {
        let (place, bytes) = if self.truth.contains_key(&id) { (0..1, 1) } else { (0..0, 100) };
        self.change(vec![(id, place, vec![self.version as u8; bytes])], false);
    }

    fn restart(&mut self, bytes_max: usize) {
        self.version += 1;
        self.disk.nodes = self.disk.restored().into_iter().map(|(id, bytes)| (id, (self.version, bytes))).collect();
        self.ring = Ring::of_spare(self.disk.rows.last_key_value().map_or(0, |(slot, _)| slot + 1));
        self.kept = CollectionCache::new(bytes_max, 1);
    }
}

#[test]
#[ignore = "full tier"]
fn what_is_stored_makes_what_was_committed() {
    let mut several = 0;
    for seed in 0..20 {
        let (rows, bytes_max) = [(ROWS, BYTES_MAX), (400, 20 * BYTES_MAX)][seed as usize % 2];
        let (mut prng, mut core) = (Prng::new(seed), Core::new(bytes_max, Bounds { rows, parts: [8, 40, 1_000][seed as usize % 3] }));
        for commit in 1..3_000 {
            core.change(draw(&mut prng, &core.truth), prng.one_in(5));
            let is_true = |(id, bytes): (&u64, &Vec<u8>)| core.kept.node(Name::node(3, *id)).is_none_or(|(found, _)| found == bytes);
            assert!(core.truth.iter().all(is_true), "seed {seed}");
            assert!(core.kept.bytes() <= bytes_max * 5 / 4, "{} bytes", core.kept.bytes());
            assert!(core.disk.rows.len() as u64 <= rows + 8, "{} rows", core.disk.rows.len());
            if commit % 10 == 0 {
                assert_eq!(core.disk.restored(), core.truth, "seed {seed}, commit {commit}");
            }
            if prng.one_in(700) {
                core.restart(bytes_max);
            }
        }
        assert!(core.edits > 1_000, "{} changes in place", core.edits);
        several += core.several;
    }
    assert!(several > 100, "{several} commits had several rows");
}

#[test]
fn rows_are_many_only_while_many_parts_change() {
    let (mut prng, mut core) = (Prng::new(1), Core::new(1 << 20, Bounds { rows: 4_000, parts: 1_000 }));
    (0..10_000).for_each(|_| core.touch(prng.below(300)));
    assert!(core.disk.rows.len() > 2_000 && core.whole < 1_500, "{} rows, {} whole", core.disk.rows.len(), core.whole);
    for _ in 0..10_000 {
        let whole = core.whole;
        core.touch(0);
        assert!(core.whole <= whole + 3, "the others are not stored all at once");
    }
    assert!(core.disk.rows.len() < 200, "{} rows for one part", core.disk.rows.len());
    assert_eq!(core.disk.restored(), core.truth);
}

#[test]
fn parts_that_nobody_changes_any_more_make_room() {
    for (bytes_max, parts) in [(1 << 20, 50), (1 << 16, 1_000)] {
        let mut core = Core::new(bytes_max, Bounds { rows: 4_000, parts });
        for id in 0..200 {
            core.change(vec![(id, 0..0, vec![0; 1_000])], false);
            core.touch(id);
            assert!(core.kept.open_len() <= parts.min(bytes_max / 1_000));
        }
        let edits = core.edits;
        (0..1_000).for_each(|at| core.touch(1_000 + at % 10));
        assert!(core.edits > edits + 900, "{} changes in place", core.edits - edits);
        assert_eq!(core.disk.restored(), core.truth);
    }
}

/// The turn of a row where there are `ROWS`.
fn turn(next: u64) -> Turn {
    Turn { next, horizon: (next + 1).saturating_sub(ROWS), leaving: 0, seldom: ROWS / 2, has_room: true }
}

#[test]
fn heads_are_told_apart_and_go_with_their_volume() {
    let (mut kept, turn, mut open) = (CollectionCache::new(1 << 20, 7), turn(0), Open::new());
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
    let leaving = Turn { horizon: 1, leaving: 1, ..turn };
    assert!(kept.leaving(&open, leaving).eq([Whole::Head(head(b"one", b"abcdefg"))]));
    kept.expire_head(2, b"one", 4);
    (0..kept.tables()).for_each(|table| kept.remove_from(table, 1, |key| key == Some(b"one")));
    assert_eq!((kept.head(1, b"one").is_none(), kept.head(2, b"one").map(|found| found.0)), (true, Some(head(b"one", b"other"))));
    kept.expire_head(2, b"one", 5);
    assert!(!kept.has_heads());
}

#[test]
fn long_parts_are_left_to_the_engine() {
    let (mut kept, turn, name) = (CollectionCache::new(1 << 20, 7), turn(0), Name::node(1, 5));
    kept.add_node(name, vec![1; 16_000], 1, 0);
    assert!(!kept.edit_node(name, 0..0, &[2; 900], turn), "it would be too long");
    assert!(kept.edit_node(name, 0..0, &[2; 300], turn));
    kept.store(2, turn, &mut Open::new());
    kept.replace_node(name, &[1; 17_000], 3, 1);
    assert!(kept.node(name).is_none() && kept.bytes() == 0);
}

#[test]
fn a_full_leaf_is_kept_only_while_somebody_uses_it() {
    let (mut kept, mut open) = (CollectionCache::new(1 << 20, 7), Open::new());
    let [small, idle, busy] = [1, 2, 3].map(|id| Name::node(1, id));
    kept.replace_node(small, &[1; 500], 1, 0);
    kept.replace_node(idle, &[1; 2_000], 1, 0);
    assert!(kept.node(small).is_some() && kept.node(idle).is_none());
    [idle, busy].into_iter().for_each(|name| kept.add_node(name, vec![1; 2_000], 1, 0));
    assert!([small, idle, busy].into_iter().all(|name| kept.edit_node(name, 0..0, b"new", turn(0))));
    kept.store(2, turn(0), &mut open);
    assert!(kept.edit_node(busy, 0..0, b"newer", turn(ROWS - 1)));
    kept.store(3, turn(ROWS - 1), &mut open);
    let last = Turn { leaving: kept.count_leaving(&open, turn(ROWS).horizon), ..turn(ROWS) };
    assert_eq!(kept.leaving(&open, last).count(), 3, "all are stored whole");
    kept.left(&mut open, last);
    assert_eq!([small, idle, busy].map(|name| kept.node(name).is_some()), [true, false, true]);
}

#[test]
fn a_commit_stores_only_so_many_bytes_for_rows_that_go() {
    let mut core = Core::new(64 << 20, Bounds { rows: ROWS, parts: 1_000 });
    (0..600).for_each(|id| core.change(vec![(id, 0..0, vec![0; 16_000])], false));
    (0..600).for_each(|id| core.kept.add_node(Name::node(3, id), vec![0; 16_000], 0, 0));
    for first in [0, 300] {
        core.change((first..first + 300).map(|id| (id, 0..1, vec![1])).collect(), false);
    }
    assert_eq!(core.edits, 600);
    for _ in 0..2 * ROWS {
        let whole = core.whole;
        core.touch(1_000);
        assert!((core.whole - whole) * 16_000 < 2 << 20, "{} parts in one commit", core.whole - whole);
    }
    assert!(core.kept.open_len() <= 1, "all have gone in the end");
    assert_eq!(core.disk.restored(), core.truth);
}

#[test]
#[should_panic(expected = "no part has pending edits")]
fn an_edit_that_is_neither_stored_nor_undone_is_caught() {
    let (mut kept, name) = (CollectionCache::new(1 << 20, 7), Name::node(1, 5));
    kept.add_node(name, vec![1; 100], 1, 0);
    assert!(kept.edit_node(name, 0..1, &[2], turn(0)));
    kept.check_invariants();
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "in the order of their rows")]
fn a_row_number_that_goes_back_is_caught() {
    let (mut kept, mut open) = (CollectionCache::new(1 << 20, 7), Open::new());
    for (id, next) in [(1, 5), (2, 4)] {
        kept.add_node(Name::node(1, id), vec![1; 100], 1, 0);
        assert!(kept.edit_node(Name::node(1, id), 0..1, &[2], turn(next)));
        kept.store(2, turn(next), &mut open);
    }
}
