//! `interval` durability: answers before the disk. `cluster::raft::interval` decides; this gives it the setting, the mark in `START`, and
//! clocks.
//!
//! The leader's `appendfsync` counts for the whole group. Followers send receipts for as long as the leader keeps asking for them.

use super::{Replica, State};
use crate::Planted;
use crate::folder::Start;
use ringkv_base::limits::INTERVAL_MS_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::lease::GRANTED;
use ringkv_cluster::raft::interval::Note;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_cluster::raft::seal::Durable;
use ringkv_engine::{EngineError, Seq};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

/// Answers wait once the oldest undecided entry is this old. It is under `INTERVAL_MS_MAX`, since an answer takes a moment to arrive.
const AHEAD: Duration = Duration::from_millis(INTERVAL_MS_MAX * 9 / 10);
/// How often a leader tells that it wants receipts.
const TELL_EVERY: Duration = Duration::from_millis(GRANTED.as_millis() as u64 / 4);
/// How often a replica in doubt asks the others.
const ASK_EVERY: Duration = Duration::from_millis(40);
/// After so long in doubt it tells the operator whom it waits for, and stops waiting for a node that is being removed.
const PATIENCE: Duration = Duration::from_secs(3);

/// An entry of this leader that is not decided.
struct Undecided {
    index: u64,
    /// The engine's last record in it.
    last: Seq,
    since: Mono,
}

#[derive(Default)]
pub(super) struct Early {
    /// Whether the setting says `interval`. It is there once this node serves.
    is_asked: OnceCell<Box<dyn Fn() -> bool>>,
    undecided: RefCell<VecDeque<Undecided>>,
    /// The index of the last entry that was answered before it was decided.
    pub answered: Cell<u64>,
    tell_at: Cell<Mono>,
    /// When the leader last asked for receipts.
    told_at: Cell<Mono>,
    ask_at: Cell<Mono>,
    /// When it first asked the others, and whether it has warned since.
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

    /// Whether it may have lost entries that were answered.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.state.borrow().interval.is_in_doubt()
    }

    /// Whether a crash has left it free to vote for a log that ends at `last`.
    pub(super) fn may_vote_for(&self, last: EntryId) -> bool {
        self.state.borrow().interval.lets_vote(last) || self.planted == Some(Planted::KilledVotes)
    }

    /// The engine's records so far are in the entry at `index`.
    pub(super) fn note_proposed(&self, index: u64) {
        self.early.undecided.borrow_mut().push_back(Undecided { index, last: self.engine().last(), since: self.io.now() });
    }

    /// After each event of the group: sends a receipt, or lets the engine answer what a majority has in memory.
    pub(super) fn go_ahead(&self) {
        let answerable = {
            let (state, durable) = (&mut *self.state.borrow_mut(), Durable::up_to(self.log.durable()));
            state.interval.review(&state.group);
            if let Some((leader, receipt)) = state.interval.receipt(&state.group, durable) {
                self.lines.tell(leader, &receipt);
            }
            let undecided = &mut *self.early.undecided.borrow_mut();
            undecided.drain(..undecided.partition_point(|entry| entry.index <= state.group.commit()));
            if !self.is_early(state) || undecided.front().is_none_or(|oldest| self.io.read_clock().since(oldest.since) >= AHEAD) {
                return;
            }
            let index = state.interval.answerable(&state.group, durable);
            let newest = undecided.iter().rev().find(|entry| entry.index <= index);
            newest.filter(|entry| entry.index > self.early.answered.get()).map(|entry| (entry.index, entry.last))
        };
        if let Some((index, last)) = answerable {
            self.early.answered.set(index);
            self.engine().answer_early(last);
        }
    }

    /// A note from another replica.
    pub(crate) fn hear_note(&self, from: NodeId, note: Note) {
        if self.is_over() {
            return;
        }
        if let Note::Mode { term, is_on } = note {
            if self.leader() == Some(from) && from != self.me && term == self.state.borrow().group.term() {
                self.early.told_at.set(self.io.now());
                self.set_early_term(is_on.then_some(term));
            }
            return;
        }
        self.drive_all(|State { group, interval, out, .. }| {
            interval.on_note(group, from, note, out).iter().for_each(|answer| self.lines.tell(from, answer));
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

    /// At each tick.
    pub(super) fn keep_early_time(&self, now: Mono) {
        if self.leader() == Some(self.me) {
            self.tell_mode(now);
        } else if now.since(self.early.told_at.get()) > GRANTED {
            self.set_early_term(None);
        }
        if self.is_in_doubt() && now >= self.early.ask_at.get() {
            self.early.ask_at.set(now.plus(ASK_EVERY));
            self.ask_for_last(now);
        }
    }

    /// An older program sends no receipts, and would fall behind a leader that goes ahead. So would a new member.
    fn tell_mode(&self, now: Mono) {
        let (term, is_settled, was_on) = {
            let State { group, interval, .. } = &*self.state.borrow();
            (group.term(), group.is_settled(), interval.term() == Some(group.term()))
        };
        let members = self.members();
        let is_on = self.is_asked_early() && is_settled && !members.all().any(|node| self.lines.is_older(node));
        self.set_early_term(is_on.then_some(term));
        if is_on != was_on || is_on && now >= self.early.tell_at.get() {
            self.early.tell_at.set(now.plus(TELL_EVERY));
            members.all().filter(|node| *node != self.me).for_each(|node| self.lines.tell(node, &Note::Mode { term, is_on }));
        }
    }

    fn ask_for_last(&self, now: Mono) {
        let Early { doubts_since, has_warned, .. } = &self.early;
        doubts_since.set(doubts_since.get().or(Some(now)));
        let (is_late, placement) = (doubts_since.get().is_some_and(|since| now.since(since) > PATIENCE), self.setup.nodes.placement());
        let is_removed = |node| placement.as_ref().is_some_and(|it| is_late && (!it.nodes.contains(&node) || it.leaving == Some(node)));
        let is_excused = |node| self.lines.is_older(node) || is_removed(node) && !self.lines.is_up(node);
        let asked = {
            let State { group, interval, .. } = &mut *self.state.borrow_mut();
            interval.ask(group, is_excused)
        };
        let Some((question, nodes)) = asked else { return };
        nodes.iter().for_each(|node| self.lines.tell(*node, &question));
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

    /// Writes `START` as it is, but with the mark if it had none, and the other way round.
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

    /// The log is closed, so this life has lost nothing. The mark stays only for what an earlier one may have lost.
    pub(crate) async fn remove_mark(&self) -> Result<(), EngineError> {
        if self.written.borrow().is_marked && !self.is_in_doubt() { self.change_mark().await } else { Ok(()) }
    }
}
