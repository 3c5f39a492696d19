//! `interval` durability: the leader answers before its entries are on disk. `ringkv_cluster::raft::interval` holds the rules; this module
//! gives them the setting, the mark in `START`, and clocks.
//!
//! The leader's `appendfsync` counts for the whole group. Followers send receipts for as long as the leader keeps asking for them.

use super::reads::PROBE_ROUNDS;
use super::{Replica, State};
use crate::Planted;
use crate::folder::Start;
use ringkv_base::limits::INTERVAL_MS_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::lease::GRANTED;
use ringkv_cluster::raft::interval::Note;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_cluster::raft::seal::Durable;
use ringkv_engine::{EngineError, Seq};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// Answers wait once the oldest uncommitted entry is this old. It is under `INTERVAL_MS_MAX`, since an answer takes a moment to arrive.
const AHEAD: Duration = Duration::from_millis(INTERVAL_MS_MAX * 9 / 10);
/// How often a leader repeats that it wants receipts.
const TELL_EVERY: Duration = Duration::from_millis(GRANTED.as_millis() as u64 / 4);
/// How often a replica in doubt asks the others.
const ASK_EVERY: Duration = Duration::from_millis(40);
/// After this long in doubt, a replica warns the operator, and stops waiting for a node that is being removed.
const PATIENCE: Duration = Duration::from_secs(3);

/// An entry of this leader that is not committed.
struct Uncommitted {
    index: u64,
    /// The sequence of the engine's last record in this entry.
    last: Seq,
    since: Mono,
}

#[derive(Default)]
pub(super) struct Early {
    /// Tells whether the setting is `interval`. It is set once this node serves.
    is_asked: OnceCell<Box<dyn Fn() -> bool>>,
    uncommitted: RefCell<VecDeque<Uncommitted>>,
    /// The index of the last entry that was answered before it was committed.
    pub answered: Cell<u64>,
    tell_at: Cell<Mono>,
    /// When the leader last asked for receipts.
    told_at: Cell<Mono>,
    ask_at: Cell<Mono>,
    /// When the replica in doubt first asked the others, and whether it has warned the operator since.
    doubts_since: Cell<Option<Mono>>,
    has_warned: Cell<bool>,
}

impl Replica {
    /// From here on `is_asked` says whether clients are to be answered before the disk.
    pub(crate) fn follow_setting(&self, is_asked: impl Fn() -> bool + 'static) {
        self.early.is_asked.get_or_init(|| Box::new(is_asked));
    }

    fn is_asked_early(&self) -> bool {
        self.early.is_asked.get().is_some_and(|is_asked| is_asked()) && !self.is_resigning()
    }

    /// Whether this leader answers before the disk.
    pub(super) fn is_early(&self, state: &State) -> bool {
        state.interval.term().is_some() && self.is_asked_early()
    }

    /// Whether this replica may have lost entries that were answered.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.state.borrow().interval.is_in_doubt()
    }

    /// Whether the replica may vote for a log that ends at `last`, given what it may have lost in a crash.
    pub(super) fn may_vote_for(&self, last: EntryId) -> bool {
        self.state.borrow().interval.lets_vote(last) || Planted::KilledVotes.is_in(self.planted)
    }

    /// Notes that the entry at `index` ends with the engine's newest record.
    pub(super) fn note_proposed(&self, index: u64, last: Seq) {
        self.early.uncommitted.borrow_mut().push_back(Uncommitted { index, last, since: self.io.now() });
    }

    /// After each event of the group: sends a receipt, or lets the engine answer what a majority has in memory.
    pub(super) fn advance_interval(&self) {
        let answerable = {
            let (state, durable) = (&mut *self.state.borrow_mut(), Durable::up_to(self.log.durable()));
            state.interval.review(&state.group);
            if let Some((leader, receipt)) = state.interval.receipt(&state.group, durable) {
                self.lines.send_note(leader, &receipt);
            }
            let uncommitted = &mut *self.early.uncommitted.borrow_mut();
            uncommitted.drain(..uncommitted.partition_point(|entry| entry.index <= state.group.commit()));
            if !self.is_early(state) || uncommitted.front().is_none_or(|oldest| self.io.read_clock().since(oldest.since) >= AHEAD) {
                return;
            }
            let index = state.interval.answerable(&state.group, durable);
            let newest = uncommitted.iter().rev().find(|entry| entry.index <= index);
            newest.filter(|entry| entry.index > self.early.answered.get()).map(|entry| (entry.index, entry.last))
        };
        if let Some((index, last)) = answerable {
            self.early.answered.set(index);
            self.engine().answer_early(last);
        }
    }

    /// Handles a note from another replica.
    pub(crate) fn on_note(self: &Rc<Replica>, from: NodeId, note: Note) {
        if self.is_over() {
            return;
        }
        match note {
            Note::AskLast { round: round @ PROBE_ROUNDS.. } => return self.answer_probe(from, round),
            Note::Last { round: round @ PROBE_ROUNDS.., last, leads: Some(_) } => return self.on_probe_answer(round, last),
            _ => {}
        }
        if let Note::Mode { term, is_on } = note {
            if self.leader() == Some(from) && from != self.me && term == self.state.borrow().group.term() {
                self.early.told_at.set(self.io.now());
                self.set_early_term(is_on.then_some(term));
            }
            return;
        }
        self.drive_all(|State { group, interval, out, .. }| {
            if let Some(answer) = interval.on_note(group, from, note, out) {
                self.lines.send_note(from, &answer);
            }
        });
    }

    fn set_early_term(&self, term: Option<u64>) {
        if self.state.borrow().interval.term() != term {
            self.state.borrow_mut().interval.set_term(term);
            // A hand-over, or a client under `sync`, may wait for the last batches.
            self.log.hurry();
            self.changed.raise();
        }
    }

    /// Called at each tick: renews or expires the mode, and repeats the question of a replica in doubt.
    pub(super) fn keep_early_time(&self, now: Mono) {
        if self.leader() == Some(self.me) {
            self.announce_mode(now);
        } else if now.since(self.early.told_at.get()) > GRANTED {
            self.set_early_term(None);
        }
        if self.is_in_doubt() && now >= self.early.ask_at.get() {
            self.early.ask_at.set(now.plus(ASK_EVERY));
            self.ask_for_last(now);
        }
    }

    /// Tells the followers whether to send receipts. The mode is off during a membership change, because a new member would fall behind a
    /// leader that answers early.
    fn announce_mode(&self, now: Mono) {
        let (term, is_settled, was_on) = {
            let State { group, interval, .. } = &*self.state.borrow();
            (group.term(), group.is_settled(), interval.term() == Some(group.term()))
        };
        let members = self.members();
        let is_on = self.is_asked_early() && is_settled;
        self.set_early_term(is_on.then_some(term));
        if is_on != was_on || is_on && now >= self.early.tell_at.get() {
            self.early.tell_at.set(now.plus(TELL_EVERY));
            members.all().filter(|node| *node != self.me).for_each(|node| self.lines.send_note(node, &Note::Mode { term, is_on }));
        }
    }

    fn ask_for_last(&self, now: Mono) {
        let Early { doubts_since, has_warned, .. } = &self.early;
        doubts_since.set(doubts_since.get().or(Some(now)));
        let is_late = doubts_since.get().is_some_and(|since| now.since(since) > PATIENCE);
        let placement = self.setup.nodes.placement();
        let is_removed = |node| placement.as_ref().is_some_and(|it| is_late && (!it.nodes.contains(&node) || it.leaving == Some(node)));
        let is_excused = |node| is_removed(node) && !self.lines.is_up(node);
        let asked = {
            let State { group, interval, .. } = &mut *self.state.borrow_mut();
            interval.ask(group, is_excused)
        };
        let Some((question, nodes)) = asked else { return };
        nodes.iter().for_each(|node| self.lines.send_note(*node, &question));
        let silent: Vec<String> = nodes.iter().filter(|node| !self.lines.is_up(**node)).map(NodeId::to_string).collect();
        if is_late && !silent.is_empty() && self.leader().is_none() && !has_warned.replace(true) {
            self.setup.host.warn(&format!(
                "this node was killed while the databases had durability interval, and may have lost their last writes: \
                 it votes again when node {} is back or removed",
                silent.join(" and node ")
            ));
        }
    }

    /// Whether `START` should have the mark.
    pub(super) fn wants_mark(&self) -> bool {
        self.state.borrow().interval.wants_mark()
    }

    /// Sets or clears the mark in `START`, and changes nothing else.
    pub(super) async fn change_mark(&self) -> Result<(), EngineError> {
        let is_marked = !self.written.borrow().is_marked;
        if !is_marked {
            self.state.borrow_mut().interval.unmark();
            self.log.wait(self.log.last()).await?;
        }
        let start = Start { is_marked, ..self.written.borrow().clone() };
        self.write_start(start).await?;
        if is_marked {
            self.state.borrow_mut().interval.on_marked();
        }
        Ok(())
    }

    /// Removes the mark after the log was closed, since this life has lost nothing. The mark stays if an earlier life may have lost
    /// entries.
    pub(crate) async fn remove_mark(&self) -> Result<(), EngineError> {
        if self.written.borrow().is_marked && !self.is_in_doubt() { self.change_mark().await } else { Ok(()) }
    }
}
