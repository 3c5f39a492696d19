//! Commands on a keyspace in memory, of which a part is "on disk" at first: so every command is begun anew again and again.

use super::db::{CommandError, Content, Db, Done, Keyspace, New, Space, Stored, Writes};
use super::table::{How, find};
use crate::effects::Mode;
use crate::sorted_sets::rank_indexes::RankIndexes;
use crate::storage::collection::{List, Members, SortedSet, roots_of};
use crate::storage::nodes::{Subtrees, remains_key};
use crate::storage::tree::child_ids;
use ringkv_base::prng::Prng;
use ringkv_base::record::{CollectionType, Version};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

mod algebra;
mod bloom;
mod bounds;
mod carried;
mod claims;
mod coverage;
mod effects;
mod ends;
mod extremes;
mod fields;
mod json;
mod long_strings;
mod mirror;
mod newer;
mod pending;
mod producers;
mod queues;
mod ranked;
mod shapes;
mod wide;

/// A space and a key in it.
type Place = (u8, Vec<u8>);

#[derive(Default)]
struct Memory {
    rows: BTreeMap<Place, (New, u64)>,
    loaded: HashSet<Place>,
    wanted: Vec<Place>,
    ids: u64,
    /// Nothing is ever missing.
    is_warm: bool,
    /// How often a command looked at a key or a node.
    looks: usize,
    /// Rows that commands have written, and collections among them.
    written: usize,
    collections: usize,
    /// Since the first second of all times.
    passed_ms: u64,
    /// Values as they were before a command changed them in place.
    edited: Vec<(Place, (New, u64))>,
    /// How often a command began anew.
    loads: usize,
    /// What keys hold can be changed in place, too, and hashes are wide.
    keeps_heads: bool,
    /// Strings stay whole, as in a strict namespace, and pending entries get no index.
    is_plain: bool,
    /// No command may take long.
    has_one_slice: bool,
    /// How often a command has used up its slice.
    pauses: usize,
    /// So often nodes can be stored ahead before that fails. None: they never are.
    stores_left: Option<usize>,
    /// Orders of sorted sets in memory, where there are some.
    rank_indexes: Option<RefCell<RankIndexes>>,
    mirror: mirror::Mirror,
}

impl Keyspace for Memory {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        self.looks += 1;
        let place = (space as u8, key.to_vec());
        if !self.is_warm && !self.loaded.contains(&place) {
            self.wanted.push(place);
            return Err(CommandError::Retry);
        }
        show(self.rows.get(&place).map(mirror::stored));
        Ok(())
    }

    fn new_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    fn version_of(&mut self, _key: &[u8]) -> Result<Version, CommandError> {
        Ok(Version::put(1, 0))
    }

    fn stamp(&mut self) -> Result<Version, CommandError> {
        Ok(Version::put(2, 0))
    }

    /// Every other node can be changed in place.
    fn edit_node(&mut self, id: u64, place: Range<usize>, new: &[u8]) -> bool {
        let key = (Space::Nodes as u8, id.to_be_bytes().to_vec());
        let Some((New::String(bytes), _)) = self.rows.get_mut(&key).filter(|_| id.is_multiple_of(2)) else { return false };
        self.edited.push((key, (New::String(bytes.clone()), 0)));
        bytes.splice(place, new.iter().copied());
        true
    }

    fn look_at_head(&mut self, key: &[u8], show: &mut dyn FnMut(Stored<'_>)) -> Result<bool, CommandError> {
        let found = self.rows.get(&(Space::Keys as u8, key.to_vec())).filter(|_| self.keeps_heads);
        let Some((New::Collection(of, bytes), deadline_ms)) = found else { return Ok(false) };
        show(Stored { content: Content::Collection { of: *of, bytes }, deadline_ms: *deadline_ms });
        Ok(true)
    }

    fn has_large_values(&self) -> bool {
        !self.is_plain
    }

    fn indexes_pending(&self) -> bool {
        !self.is_plain
    }

    fn has_wide_hashes(&self) -> bool {
        self.keeps_heads
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        assert!(!self.has_one_slice, "it takes more than one slice");
        self.pauses += 1;
        Ok(u32::MAX)
    }

    fn can_store_ahead(&self) -> bool {
        self.stores_left.is_some()
    }

    fn store_ahead(&mut self, Subtrees { nodes, listed, unlisted }: Subtrees) -> Done {
        self.stores_left = Some(self.stores_left.and_then(|left| left.checked_sub(1)).ok_or("ERR the disk is full")?);
        self.rows.extend(nodes.into_iter().map(|(id, node)| ((Space::Nodes as u8, id.to_be_bytes().to_vec()), (New::String(node), 0))));
        let place = |(id, height)| (Space::Remains as u8, remains_key(id, height));
        self.rows.extend(listed.into_iter().map(|root| (place(root), (New::String(Vec::new()), 0))));
        unlisted.into_iter().for_each(|root| assert!(self.rows.remove(&place(root)).is_some()));
        Ok(())
    }

    fn edit_head_at(&mut self, key: &[u8], changes: &[(Range<usize>, &[u8])]) -> bool {
        let key = (Space::Keys as u8, key.to_vec());
        let Some((New::Collection(of, bytes), deadline_ms)) = self.rows.get_mut(&key).filter(|_| self.keeps_heads) else { return false };
        self.edited.push((key, (New::Collection(*of, bytes.clone()), *deadline_ms)));
        changes.iter().for_each(|(place, new)| drop(bytes.splice(place.clone(), new.iter().copied())));
        true
    }

    fn rank_indexes(&self) -> Option<(RefMut<'_, RankIndexes>, u16)> {
        self.rank_indexes.as_ref().map(|rank_indexes| (rank_indexes.borrow_mut(), 0))
    }

    fn want(&mut self, space: Space, key: Vec<u8>) {
        self.wanted.push((space as u8, key));
    }

    fn has_times(&self) -> bool {
        self.rows.keys().any(|(space, _)| *space == Space::Times as u8)
    }

    fn has_nodes(&self) -> bool {
        true
    }
}

impl Memory {
    fn store(&mut self, writes: &Writes) {
        writes.check_invariants();
        self.written += writes.len();
        for node in writes.nodes() {
            let place = (Space::Nodes as u8, node.id.to_be_bytes().to_vec());
            match &node.bytes {
                None => drop(self.rows.remove(&place)),
                Some(bytes) => drop(self.rows.insert(place, (New::String(bytes.clone()), 0))),
            }
        }
        for write in writes.rows() {
            let place = (write.space as u8, write.key.clone());
            self.collections += usize::from(matches!(write.new, New::Collection(..)));
            match &write.new {
                New::Absent => drop(self.rows.remove(&place)),
                New::Parts => {}
                New::Deadline => self.rows.get_mut(&place).expect("a value to expire").1 = write.deadline_ms,
                new => drop(self.rows.insert(place, (new.clone(), write.deadline_ms))),
            }
        }
    }

    /// What was changed in place is as it was before.
    fn undo(&mut self) {
        for (key, had) in std::mem::take(&mut self.edited).into_iter().rev() {
            self.rows.insert(key, had);
        }
        self.rank_indexes.iter().for_each(|rank_indexes| rank_indexes.borrow_mut().undo());
    }

    /// Runs something to its end, loading what it misses.
    fn run<T>(&mut self, seed: u64, what: impl FnMut(&mut Db<'_>) -> Result<T, CommandError>) -> Result<T, CommandError> {
        self.run_as(None, seed, what)
    }

    /// The same with the change feed on, if there is a mode.
    fn run_as<T>(
        &mut self,
        mode: Option<Mode>,
        seed: u64,
        mut what: impl FnMut(&mut Db<'_>) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        self.loaded.clear();
        loop {
            let (mut writes, mut random, now_ms) = (Writes::new(false, seed), Prng::new(seed), 1_000 + self.passed_ms);
            if let Some(mode) = mode {
                writes.recorder.get_or_insert_default().mode = mode;
            }
            let done = what(&mut Db::new(self, &mut writes, &mut random, now_ms));
            if done.is_err() {
                self.undo();
            }
            self.edited.clear();
            match done {
                Err(CommandError::Retry) => {
                    assert!(!self.wanted.is_empty());
                    self.loads += 1;
                    let wanted = std::mem::take(&mut self.wanted);
                    wanted.iter().filter(|(space, _)| *space == Space::Ranks as u8).for_each(|(_, key)| ranked::load(self, key));
                    self.loaded.extend(wanted);
                }
                Err(error) => {
                    assert!(writes.is_empty(), "a command that fails has written nothing");
                    return Err(error);
                }
                Ok(given) => {
                    self.store(&writes);
                    self.replay(&writes);
                    self.rank_indexes.iter().for_each(|rank_indexes| _ = rank_indexes.borrow_mut().store(1));
                    return Ok(given);
                }
            }
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.ask_together(&[line.to_owned()])
    }

    /// Runs commands as one: all of their answers, or the first error.
    fn ask_together(&mut self, lines: &[String]) -> String {
        let mut out = Vec::new();
        let done = self.run_as(Some(Mode::Source), 1, |db| {
            out.clear();
            lines.iter().try_for_each(|line| {
                let mut args = OwnedArgs::default();
                line.split(' ').for_each(|word| args.push(word.as_bytes()));
                let how = find(&args.args()[0]).expect("a command").how;
                let (How::Run(run) | How::Between(run) | How::Wait(run, _) | How::WaitIf(run)) = how else { panic!("{line} is not pure") };
                db.run(run, args.args(), &mut Answer { out: &mut out, is_resp3: false })
            })
        });
        match done {
            Ok(()) => String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end().to_owned(),
            Err(CommandError::Reply(text)) => text.into_owned(),
            Err(CommandError::Retry) => unreachable!(),
        }
    }

    /// Whether a deadline has passed.
    fn is_over(&self, deadline_ms: u64) -> bool {
        (1..=1_000 + self.passed_ms).contains(&deadline_ms)
    }

    /// Every node is reached from a key, from one that has expired, or from what is to be removed, and from one place only.
    fn check_nodes(&mut self) {
        self.check_nodes_with(Vec::new());
        self.check_mirror();
    }

    /// The same with trees that belong to no key.
    fn check_nodes_with(&mut self, mut roots: Vec<(u64, u8)>) {
        let ended = ends::listed(self);
        for ((space, key), (new, deadline_ms)) in &self.rows {
            match new {
                New::Collection(of, bytes) if !self.is_over(*deadline_ms) => {
                    let own = roots_of(*of, bytes).unwrap();
                    let is_listed = ended.iter().any(|row| *row == (*deadline_ms, key.clone(), own.clone()));
                    assert!(*deadline_ms == 0 || own.is_empty() || is_listed, "{} is not listed", key.escape_ascii());
                    roots.extend(own);
                }
                New::String(_) if *space == Space::Remains as u8 => {
                    roots.push((u64::from_be_bytes(*key.first_chunk().unwrap()), key[8]));
                }
                _ => {}
            }
        }
        for (_, _, left) in ended.into_iter().filter(|(deadline_ms, ..)| self.is_over(*deadline_ms)) {
            let is_there = |id: &u64| self.rows.contains_key(&(Space::Nodes as u8, id.to_be_bytes().to_vec()));
            let new: Vec<_> = left.into_iter().filter(|root| !roots.contains(root) && is_there(&root.0)).collect();
            roots.extend(new);
        }
        let mut reached = BTreeSet::new();
        while let Some((id, height)) = roots.pop() {
            assert!(reached.insert(id), "node {id} has two parents");
            let Some((New::String(bytes), _)) = self.rows.get(&(Space::Nodes as u8, id.to_be_bytes().to_vec())) else {
                panic!("node {id} is missing")
            };
            if height > 1 {
                roots.extend(child_ids(bytes).unwrap().into_iter().map(|child| (child, height - 1)));
            }
        }
        let nodes = self.rows.keys().filter(|(space, _)| *space == Space::Nodes as u8).count();
        assert_eq!(nodes, reached.len(), "nodes that nothing names");
    }
}

#[test]
fn hashes_hold_what_a_map_holds_at_any_size() {
    for (seed, fields, value_bytes) in [(1, 20, 8), (2, 3_000, 12), (3, 300, 700)] {
        let (mut memory, mut prng, mut model) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(seed), BTreeMap::new());
        for step in 0..4_000u64 {
            // It grows, and is emptied in the end.
            let removes = if step < 2_500 { prng.one_in(4) } else { !prng.one_in(12) };
            let field = format!("field:{}", prng.below(fields)).into_bytes();
            let value = vec![b'a' + prng.below(26) as u8; prng.below(value_bytes) as usize];
            memory.is_warm = !prng.one_in(50);
            let had = memory
                .run(step, |db| {
                    let mut hash = Members::hash(db, b"h")?;
                    let had = if removes { hash.remove(db, &field)? } else { hash.put(db, &field, &value)? };
                    assert_eq!(hash.get(db, &field)?.as_ref(), (!removes).then_some(&value), "seen at once");
                    hash.save(db, b"h")?;
                    Ok(had)
                })
                .unwrap();
            assert_eq!(had, if removes { model.remove(&field) } else { model.insert(field, value) });
        }
        let all: BTreeMap<Vec<u8>, Vec<u8>> = memory.run(0, |db| Members::hash(db, b"h")?.all(db)).unwrap().into_iter().collect();
        assert_eq!(all, model);
        memory.check_nodes();
    }
}

#[test]
fn a_scan_shows_all_that_stays_while_others_come_and_go() {
    let (mut memory, mut prng) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(5));
    let stays: Vec<Vec<u8>> = (0..800).map(|at| format!("stays:{at}").into_bytes()).collect();
    let change = |memory: &mut Memory, add: &[Vec<u8>], remove: &[Vec<u8>]| {
        memory
            .run(0, |db| {
                let mut set = Members::set(db, b"s")?;
                add.iter().try_for_each(|member| set.put(db, member, b"").map(|_| ()))?;
                remove.iter().try_for_each(|member| set.remove(db, member).map(|_| ()))?;
                set.save(db, b"s")
            })
            .unwrap();
    };
    change(&mut memory, &stays, &[]);
    let (mut from, mut seen, mut guests) = (0, HashSet::new(), Vec::new());
    loop {
        let found = memory.run(0, |db| {
            let (set, mut found) = (Members::set(db, b"s")?, Vec::new());
            let next = set.scan(db, from, 10, &mut |member, _| found.push(member.to_vec()))?;
            Ok((next, found))
        });
        let (next, found) = found.unwrap();
        seen.extend(found);
        if next == 0 {
            break;
        }
        from = next;
        let new: Vec<Vec<u8>> = (0..prng.below(60)).map(|_| prng.next_u64().to_be_bytes().to_vec()).collect();
        change(&mut memory, &new, &guests);
        guests = new;
    }
    assert!(stays.iter().all(|member| seen.contains(member)));
    memory.check_nodes();
}

#[test]
fn lists_keep_their_order_at_any_size() {
    for (seed, value_bytes) in [(1, 6), (2, 90), (3, 3_000)] {
        let (mut memory, mut prng, mut model) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(seed), Vec::<Vec<u8>>::new());
        for step in 0..3_000u64 {
            let value = vec![b'a' + prng.below(26) as u8; prng.below(value_bytes) as usize];
            let (what, is_front, place) =
                (prng.below(if step < 2_000 { 12 } else { 30 }), prng.one_in(2), prng.below(model.len().max(1) as u64));
            let mut popped = None;
            memory
                .run(step, |db| {
                    let (mut list, _) = List::open(db, b"l")?.unwrap_or_else(|| (List::empty(), 0));
                    match what {
                        0..7 => list.push(db, is_front, &value)?,
                        7 if !model.is_empty() => list.set_at(db, place, &value)?,
                        8 => list.insert_at(db, place, &value)?,
                        9 if !model.is_empty() => list.remove_at(db, place)?,
                        10 if !model.is_empty() => list.drop_ends(db, place.min(30), 0)?,
                        _ => popped = Some(list.pop(db, is_front)?),
                    }
                    list.save(db, b"l", 0)?;
                    Ok(())
                })
                .unwrap();
            match (what, popped) {
                (_, Some(popped)) if is_front => assert_eq!(popped, (!model.is_empty()).then(|| model.remove(0))),
                (_, Some(popped)) => assert_eq!(popped, model.pop()),
                (0..7, _) => model.insert(if is_front { 0 } else { model.len() }, value),
                (7, _) => model[place as usize] = value,
                (8, _) => model.insert(place as usize, value),
                (9, _) => drop(model.remove(place as usize)),
                _ => drop(model.drain(..place.min(30) as usize)),
            }
            if step % 50 == 0 && !model.is_empty() {
                let (from, is_back) = (prng.below(model.len() as u64), prng.one_in(2));
                let shown = memory.run(0, |db| {
                    let mut shown = Vec::new();
                    List::open(db, b"l")?.unwrap().0.walk(db, from, is_back, &mut |value| {
                        shown.push(value.to_vec());
                        Ok(shown.len() < 40)
                    })?;
                    Ok(shown)
                });
                let at = from as usize;
                let expected: Vec<Vec<u8>> = if is_back {
                    model[..=at].iter().rev().take(40).cloned().collect()
                } else {
                    model[at..].iter().take(40).cloned().collect()
                };
                assert_eq!(shown.unwrap(), expected);
            }
        }
        memory.check_nodes();
    }
}

#[test]
fn sorted_sets_know_scores_and_ranks_at_any_size() {
    for (seed, members) in [(1, 12), (2, 1_500)] {
        let (mut memory, mut prng, mut model) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(seed), BTreeMap::new());
        for step in 0..4_000u64 {
            let removes = if step < 2_500 { prng.one_in(5) } else { !prng.one_in(10) };
            let (member, score) = (format!("m{}", prng.below(members)).into_bytes(), prng.below(40) as f64 - 20.0);
            memory
                .run(step, |db| {
                    let (mut set, _) = SortedSet::open(db, b"z")?.unwrap_or_else(|| (SortedSet::empty(), 0));
                    let had = set.score(db, &member)?;
                    assert_eq!(had, model.get(&member).copied());
                    match (had, removes) {
                        (Some(had), true) => set.remove(db, &member, had)?,
                        (None, true) => {}
                        _ => set.put(db, &member, score, had)?,
                    }
                    set.save(db, b"z", 0)?;
                    Ok(())
                })
                .unwrap();
            _ = if removes { model.remove(&member) } else { model.insert(member, score) };
        }
        let mut expected: Vec<(Vec<u8>, f64)> = model.into_iter().collect();
        expected.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0)));
        let (all, ranks) = memory
            .run(0, |db| {
                let set = SortedSet::open(db, b"z")?.map_or_else(SortedSet::empty, |(set, _)| set);
                let all = set.range(db, 0, set.len(), false)?;
                let rank = |(member, score): &(Vec<u8>, f64)| set.rank(db, *score, member);
                let ranks: Result<Vec<u64>, CommandError> = all.clone().iter().map(rank).collect();
                Ok((all, ranks?))
            })
            .unwrap();
        assert_eq!(all, expected);
        assert!(ranks.into_iter().eq(0..expected.len() as u64));
        memory.check_nodes();
    }
}

#[test]
fn what_is_added_at_the_end_writes_little_however_much_there_is() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for at in 1..=4_000 {
        memory.ask(&format!("xadd s {at}-1 field {}", "v".repeat(100)));
    }
    let before = memory.written;
    (4_001..=5_000).for_each(|at| drop(memory.ask(&format!("xadd s {at}-1 field {}", "v".repeat(100)))));
    assert!(memory.written - before < 2_800, "the key, a leaf, and where it is full a branch: {}", memory.written - before);
    assert_eq!((memory.ask("xlen s"), memory.ask("xrange s 4999 + count 1").contains("4999-1")), (":5000".to_owned(), true));
    for left in [700, 40, 1] {
        memory.ask(&format!("xtrim s maxlen {left}"));
        assert_eq!(memory.ask("xlen s"), format!(":{left}"));
    }
    memory.check_nodes();
}

#[test]
#[ignore = "full tier"]
fn damaged_nodes_are_answered_and_nothing_panics() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for at in 0..3_000 {
        memory.ask(&format!("zadd z {at} m{at}"));
        memory.ask(&format!("rpush l {at}"));
        memory.ask(&format!("xadd s {}-1 field {at}", at + 1));
        memory.ask(&format!("hset h f{at} {at}"));
    }
    let commands = ["zadd z 1500 m7", "zrank z m2000", "zrem z m2999", "lpop l", "rpop l 9", "lindex l 1500", "linsert l before 2000 x"];
    let more =
        ["rpush l x", "xadd s * f v", "xrange s 900 2000", "xtrim s maxlen 100", "hset h f9 x", "hdel h f8", "hgetall h", "zrange z 9 -9"];
    let nodes: Vec<_> = memory.rows.keys().filter(|(space, _)| *space == Space::Nodes as u8).cloned().collect();
    let mut prng = Prng::new(5);
    for _ in 0..300 {
        let place = &nodes[prng.below(nodes.len() as u64) as usize];
        let whole = memory.rows[place].clone();
        let New::String(bytes) = &mut memory.rows.get_mut(place).unwrap().0 else { panic!("a node is a string") };
        for _ in 0..=prng.below(3) {
            let at = prng.below(bytes.len().min(24) as u64) as usize;
            bytes[at] = [0, 1, 0x7f, 0x80, 0xff, prng.below(256) as u8][prng.below(6) as usize];
        }
        for line in commands.iter().chain(&more) {
            let mut args = OwnedArgs::default();
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            let (How::Run(run) | How::Wait(run, _) | How::WaitIf(run)) = find(&args.args()[0]).unwrap().how else { panic!("{line}") };
            let (mut writes, mut random, mut out) = (Writes::new(false, 1), Prng::new(1), Vec::new());
            let mut db = Db::new(&mut memory, &mut writes, &mut random, 1_000);
            // Nothing is stored: the next one meets the same damage.
            let _ = run(&mut db, args.args(), &mut Answer { out: &mut out, is_resp3: false });
            memory.undo();
        }
        memory.rows.insert(place.clone(), whole);
    }
    assert_eq!((memory.ask("zrank z m2000"), memory.ask("xlen s")), (":2000".to_owned(), ":3000".to_owned()));
}

#[test]
fn programs_that_take_every_count_for_right_are_not_shown_others() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let layout = |memory: &Memory, key: &[u8]| match &memory.rows[&(Space::Keys as u8, key.to_vec())].0 {
        New::Collection(_, bytes) => bytes[0],
        other => panic!("{other:?}"),
    };
    for (count, layouts) in [(3, [1, 1, 1, 1]), (2_000, [3, 3, 3, 1])] {
        for at in 0..count {
            memory.ask(&format!("zadd z {at} m{at}"));
            memory.ask(&format!("rpush l {at}"));
            memory.ask(&format!("xadd s {at}-1 field {at}"));
            memory.ask(&format!("sadd t {at}x"));
        }
        assert_eq!([b"z", b"l", b"s", b"t"].map(|key| layout(&memory, key)), layouts);
        memory.ask("del z l s t");
    }
}

#[test]
fn large_collections_are_renamed_copied_replaced_and_deleted_with_their_nodes() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let many: Vec<String> = (0..2_000).map(|at| format!("{at} m{at}")).collect();
    memory.ask(&format!("zadd z {}", many.join(" ")));
    memory.ask(&format!("rpush l {}", many.join(" ")));
    assert_eq!(memory.ask("rename z y"), "+OK");
    assert_eq!(memory.ask("copy y x"), ":1");
    memory.check_nodes();
    assert_eq!((memory.ask("zscore x m1999"), memory.ask("exists z")), ("$4 1999".to_owned(), ":0".to_owned()));
    assert_eq!((memory.ask("set l short"), memory.ask("del y")), ("+OK".to_owned(), ":1".to_owned()));
    memory.check_nodes();
    assert_eq!(memory.ask("zrank x m7"), ":7");
    assert_eq!(memory.rows.keys().filter(|(space, _)| *space == Space::Remains as u8).count(), 3, "a list, and two trees of a sorted set");
    assert!(matches!(memory.rows[&(0, b"x".to_vec())].0, New::Collection(CollectionType::SortedSet, _)));
}

#[test]
fn commands_answer_as_redis_does() {
    let mut memory = Memory::default();
    let dialogue = [
        ("set k v nx get", "$-1"),
        ("set k w px 9 nx", "$-1"),
        ("get k", "$1 v"),
        ("append k w", ":2"),
        ("getrange k -1 -1", "$1 w"),
        ("incr k", "ERR value is not an integer or out of range"),
        ("lpush k a", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("set n 10.50", "+OK"),
        ("incrbyfloat n 0.1", "$4 10.6"),
        ("set n 3 ex 100", "+OK"),
        ("incrby n 4", ":7"),
        ("ttl n", ":100"),
        ("expire n 50 gt", ":0"),
        ("expire n -1", ":1"),
        ("exists n", ":0"),
        ("hset h a 1 b 2 a 3", ":2"),
        ("hgetall h", "*4 $1 a $1 3 $1 b $1 2"),
        ("hgetall none", "*0"),
        ("zadd z 1 a 1 b 2 c", ":3"),
        ("zrange z (1 +inf byscore withscores", "*2 $1 c $1 2"),
        ("zrange z 0 -1 rev limit 1 1", "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"),
        ("zrevrangebyscore z +inf -inf limit 1 1", "*1 $1 b"),
        ("zadd z xx incr 5 none", "$-1"),
        ("zmpop 1 none min", "*-1"),
        ("xadd last 18446744073709551615-* a 1", "$22 18446744073709551615-0"),
        ("xadd last 5-5-* a 1", "ERR Invalid stream ID specified as stream command argument"),
        ("zadd mixed 1 a 2 b 3 c 4 d", ":4"),
        ("zrangebylex mixed [b (d", "*2 $1 b $1 c"),
        ("zrange mixed + (b bylex rev", "*2 $1 d $1 c"),
        ("zlexcount mixed - [b", ":2"),
        (
            "zrandmember z -9223372036854775808",
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        ),
        ("zrandmember z -1000000000", "ERR value is out of range"),
        ("zrandmember none -1000000000 withscores", "*0"),
        ("rpush l a b c b", ":4"),
        ("lpos l b rank -1", ":3"),
        ("lrem l -1 b", ":1"),
        ("linsert l before b x", ":4"),
        ("lrange l 0 -1", "*4 $1 a $1 x $1 b $1 c"),
        ("lpop l 0", "*0"),
        ("lpop none 1", "*-1"),
        ("ltrim l 1 2", "+OK"),
        ("lmove l m left right", "$1 x"),
        ("type none", "+none"),
        ("sadd s a b", ":2"),
        ("sinterstore t s none", ":0"),
        ("xadd x 5-1 f v", "$3 5-1"),
        ("xsetid x 9-1 entriesadded 1 maxdeletedid 8-1", "+OK"),
        ("xsetid x 7-1", "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"),
        ("lcs k k len", ":2"),
    ];
    for (line, expected) in dialogue {
        assert_eq!(memory.ask(line), expected, "{line}");
    }
}

#[test]
fn streams_tell_of_as_many_nodes_as_redis_would_have() {
    let mut memory = Memory::default();
    for (entries, nodes) in [(100, 1), (201, 3)] {
        while memory.ask("xlen s") != format!(":{entries}") {
            memory.ask("xadd s * field value");
        }
        let said = memory.ask("xinfo stream s");
        assert!(said.contains(&format!("$15 radix-tree-keys :{nodes} $16 radix-tree-nodes :{}", nodes + 1)), "{said}");
    }
    assert_eq!(memory.ask("xgroup create s g $ entriesread 203"), "+OK");
    assert!(memory.ask("xinfo groups s").ends_with("$12 entries-read :203 $3 lag :-2"), "more were read than there ever were");
}

#[test]
fn any_words_are_answered_and_nothing_panics() {
    const WORDS: &str = "a b 0 1 -1 2 -9223372036854775808 9223372036854775807 inf -inf (1 [a ( - + nx xx gt lt ch incr get ex px exat \
                         pxat keepttl persist limit byscore bylex rev withscores weights aggregate sum min max count match * left right \
                         before after rank maxlen len idx minmatchlen withmatchlen withvalues replace db encoding 1e308 nan 0x10 \
                         streams group create mkstream > $ * 1-1 5-* maxlen ~ = minid justid force idle noack";
    let words: Vec<&str> = WORDS.split_whitespace().collect();
    let (mut memory, mut prng) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(11));
    let pure: Vec<_> = super::table::TABLE
        .iter()
        .filter(|row| row.name != "pfselftest")
        .filter(|row| matches!(row.how, How::Run(_) | How::Between(_) | How::Wait(..) | How::WaitIf(_)))
        .collect();
    for _ in 0..60_000 {
        let row = prng.pick(&pure).expect("some");
        let count = usize::from(row.arity.unsigned_abs()) + if row.arity < 0 { prng.below(6) as usize } else { 0 };
        let mut line = vec![row.name];
        line.resize_with(count, || prng.pick(&words).expect("some"));
        memory.ask(&line.join(" "));
    }
    memory.check_nodes();
}

#[test]
fn restore_takes_an_idle_time_or_a_frequency_not_both() {
    for options in ["idletime 3 freq 3", "freq 3 replace idletime 3"] {
        assert_eq!(Memory::default().ask(&format!("restore key 0 payload {options}")), "ERR syntax error");
    }
}

#[test]
fn both_zeros_are_one_score() {
    let mut memory = Memory::default();
    memory.ask("zadd z 1 a -1 b 2 c");
    for line in ["zunion 1 z weights 0", "zinter 1 z weights 0"] {
        assert_eq!(memory.ask(line), "*3 $1 a $1 b $1 c");
    }
    memory.ask("zunionstore stored 1 z weights 0");
    assert_eq!((memory.ask("zrange stored 0 -1"), memory.ask("zrank stored b")), ("*3 $1 a $1 b $1 c".to_owned(), ":1".to_owned()));
    memory.ask("rpush l -0 +0");
    assert_eq!(memory.ask("sort l"), "*2 $2 +0 $2 -0");
}
