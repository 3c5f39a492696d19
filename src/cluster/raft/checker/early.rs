//! `interval` in the checker's world. Replicas turn it on and off at any time, write and remove their marks late, sync late, and stop
//! cleanly or crash. Notes are lost, late and repeated like messages.
//!
//! Checked beside all else: a leader has every entry that was answered in an earlier term, unless a majority has lost it in crashes.

use super::{Batch, NET_MAX, NODES, Theme, World, id};
use crate::raft::Planted;
use crate::raft::interval::{Interval, Note};
use crate::raft::members::Members;
use crate::raft::message::{Change, EntryId, NodeId, Record};
use crate::raft::seal::Durable;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// What the world has for `interval`.
#[derive(Default)]
pub(super) struct Early {
    pub is_on: bool,
    /// One of so many steps kills a node.
    killed_one_in: u64,
    notes: Vec<(NodeId, NodeId, Note)>,
    /// Whose disk has the mark.
    pub marks: [bool; NODES],
    /// Entries that were answered before they were committed, with the members of that time.
    answered: BTreeMap<EntryId, Rc<Members>>,
    /// The entries that each node had in memory when it crashed, and who has lost which.
    had: [Vec<EntryId>; NODES],
    lost: BTreeSet<(EntryId, NodeId)>,
}

impl World {
    pub(in crate::raft) fn with_interval(seed: u64, theme: Theme) -> World {
        let mut world = World::new(seed, theme);
        world.early = Early { is_on: true, killed_one_in: [30, 100, 400][world.prng.below(3) as usize], ..Early::default() };
        // Logs are flushed less often.
        world.weights[1] /= [1, 3, 6][world.prng.below(3) as usize];
        world
    }

    pub(super) fn step_early(&mut self, at: usize) {
        if self.prng.one_in(self.early.killed_one_in) {
            self.crash(at);
        }
        if self.prng.one_in(self.early.killed_one_in / 10) {
            self.kill_holder(at);
        }
        match self.prng.below(200) {
            0..100 => self.deliver_any_note(),
            100..120 => self.turn(at, true),
            120 => self.turn(at, false),
            121..140 => self.write_mark(at),
            140..155 => self.ask(at),
            155..170 => self.restart(at),
            170 if self.prng.one_in(4) => self.stop(at),
            _ => {}
        }
    }

    /// A node that has an answered entry only in memory restarts, and then the leader may be lost.
    fn kill_holder(&mut self, at: usize) {
        let node = &self.nodes[at];
        let is_answered = |record: &Record<Batch>| match &record.change {
            Change::Entry { index, entry } => self.early.answered.contains_key(&EntryId { term: entry.term, index: *index }),
            _ => false,
        };
        if node.is_up && node.log[(node.flushed + 1 - node.first) as usize..].iter().any(is_answered) {
            self.crash(at);
            self.restart(at);
            [World::usurp, World::isolate_leader, World::ask][self.prng.below(3) as usize](self, at);
        }
    }

    /// A round without faults.
    pub(super) fn heal_early(&mut self) {
        for (from, to, note) in std::mem::take(&mut self.early.notes) {
            self.deliver_note(from, to, note);
        }
        (0..NODES).for_each(|at| self.ask(at));
    }

    fn send_note(&mut self, from: NodeId, to: NodeId, note: Note) {
        if self.early.notes.len() < NET_MAX {
            self.early.notes.push((from, to, note));
        }
    }

    fn deliver_any_note(&mut self) {
        let notes = &mut self.early.notes;
        if notes.is_empty() {
            return;
        }
        let at = self.prng.below(notes.len() as u64) as usize;
        let (from, to, note) = if self.prng.one_in(10) { notes[at] } else { notes.remove(at) };
        if self.side[from as usize - 1] == self.side[to as usize - 1] && !self.prng.one_in(self.lost_one_in) {
            self.deliver_note(from, to, note);
        }
    }

    fn deliver_note(&mut self, from: NodeId, to: NodeId, note: Note) {
        let node = &mut self.nodes[to as usize - 1];
        if node.is_up {
            let answer = node.interval.on_note(&mut node.group, from, note, &mut node.out);
            answer.into_iter().for_each(|answer| self.send_note(to, from, answer));
            self.settle(to as usize - 1);
        }
    }

    pub(super) fn turn(&mut self, at: usize, is_on: bool) {
        let node = &mut self.nodes[at];
        node.interval.set_term(is_on.then_some(node.group.term()));
    }

    pub(super) fn write_mark(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_up && node.interval.wants_mark() {
            self.early.marks[at] = true;
            node.interval.on_marked();
        } else if node.is_up && self.early.marks[at] {
            node.interval.unmark();
            self.flush(at, true);
            self.early.marks[at] = false;
        }
    }

    /// A clean stop.
    fn stop(&mut self, at: usize) {
        self.turn(at, false);
        self.write_mark(at);
        self.crash(at);
    }

    fn ask(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_up
            && let Some((note, asked)) = node.interval.ask(&node.group, |_| false)
        {
            asked.into_iter().for_each(|to| self.send_note(id(at), to, note));
            self.settle(at);
        }
    }

    pub(super) fn lets_vote(&self, at: usize, last: EntryId) -> bool {
        self.nodes[at].interval.lets_vote(last) || self.planted == Some(Planted::KilledVotes)
    }

    /// Sends a receipt, or answers entries.
    pub(super) fn settle_early(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let (group, durable) = (&node.group, Durable::up_to(node.flushed));
        node.interval.review(group);
        for index in group.commit() + 1..=node.interval.answerable(group, durable) {
            self.early.answered.insert(EntryId { term: group.term(), index }, group.members().clone());
        }
        if let Some((to, note)) = node.interval.receipt(group, durable) {
            self.send_note(id(at), to, note);
        }
    }

    pub(super) fn note_crash(&mut self, at: usize) {
        let entries = self.nodes[at].group.log.newest_first();
        self.early.had[at] = entries.map(|(index, entry)| EntryId { term: entry.term, index }).collect();
    }

    pub(super) fn note_restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.interval = Interval::new(&node.group, node.lives, self.early.marks[at]);
        let is_lost = |entry: &&EntryId| entry.index > node.group.base() && !node.group.log.has(**entry);
        self.early.lost.extend(self.early.had[at].iter().filter(is_lost).map(|entry| (*entry, id(at))));
    }

    /// `at` has begun to lead. Entries that it lacks are gone for good.
    pub(super) fn check_answered(&mut self, at: usize) {
        for (entry, members) in self.early.answered.clone() {
            let group = &self.nodes[at].group;
            if entry.term >= group.term() {
                continue;
            }
            let is_committed = self.committed.get(entry.index as usize - 1) == self.entries.get(&entry);
            let has_lost = |node| self.early.lost.contains(&(entry, node));
            // A node that is down may have lost it, too.
            let may_have_lost = |node| !self.nodes[node as usize - 1].is_up && self.early.had[node as usize - 1].contains(&entry);
            if group.log.has(entry) || entry.index <= group.base() && is_committed {
                let is_rescued = members.all().any(has_lost);
                self.saw(if is_rescued { "answered, and lost by some" } else { "answered" });
            } else if members.agree(|node| has_lost(node) || may_have_lost(node)) {
                self.saw("answered, and lost by a majority");
            } else {
                return self.fail(format!("{entry:?} was answered, and {} leads term {} without it", id(at), group.term()));
            }
            if is_committed {
                self.early.answered.remove(&entry);
            }
        }
    }
}
