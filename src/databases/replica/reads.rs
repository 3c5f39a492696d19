//! Decides whether a replica is new enough for a read after READONLY. A node never goes back behind what it has shown.
//!
//! | the engine may lack | so a read waits until |
//! | --- | --- |
//! | entries for which `WAIT` has counted this replica | all are applied that it knows to be committed |
//! | what an earlier life has shown | that life's last index is applied |
//! | what an earlier process has shown | one probe has ended |
//! | what an invalidation or a leader's reply has exposed to a client of this node | a probe has ended that began later |
//!
//! A *probe* asks the leader where its log ends, and ends when this replica has applied that entry. It is the read index of Ongaro's
//! thesis, section 6.4. All waiting reads share one. It travels as `Note::AskLast`.

use super::Replica;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::lease::GRANTED;
use ringkv_cluster::raft::interval::Note;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Boxed, Class};
use ringkv_keyspace::crossing::Crossing;
use ringkv_keyspace::readers::follower::{Freshness, ReadSource, Standing};
use std::cell::{Cell, OnceCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The rounds of probes begin here. Those of a replica in doubt are lower.
pub(super) const PROBE_ROUNDS: u64 = 1 << 63;
/// After this long a read goes to the leader, and an unanswered probe is sent again.
const PATIENCE: Duration = Duration::from_millis(100);
/// The most that a `Freshness::Recent` read is behind.
const RECENT: Duration = GRANTED;

/// A moment at this node.
#[derive(Clone, Copy)]
struct Moment {
    /// See `DatabasesBridge::exposures`.
    exposures: u64,
    at: Mono,
}

/// What one life of a replica leaves to the next in the same process.
#[derive(Default)]
pub(crate) struct ReadFloor {
    /// Earlier lives may have shown the entries up to here.
    index: Cell<u64>,
    /// When the last probe began that has ended.
    probed: Cell<Option<Moment>>,
    /// A client has read at this replica.
    is_read: Cell<bool>,
}

#[derive(Clone, Copy)]
struct Probe {
    began: Moment,
    term: u64,
    sent_at: Option<Mono>,
    /// The leader's answer.
    index: Option<u64>,
}

pub(super) struct Reads {
    floor: Rc<ReadFloor>,
    exposures: Arc<AtomicU64>,
    probe: Cell<Option<Probe>>,
    /// The round of the last probe.
    round: Cell<u64>,
    /// Set once this node serves.
    crossing: OnceCell<Weak<Crossing>>,
    advanced: Signal,
    /// The group moves to or from this node, so `WAIT` may not count it.
    is_moving: Cell<bool>,
}

impl Reads {
    pub(super) fn new(floor: Rc<ReadFloor>, exposures: Arc<AtomicU64>, life: u32) -> Reads {
        let round = Cell::new(PROBE_ROUNDS | u64::from(life) << 40);
        Reads {
            floor,
            exposures,
            probe: Cell::new(None),
            round,
            crossing: OnceCell::new(),
            advanced: Signal::new(),
            is_moving: Cell::new(false),
        }
    }
}

impl ReadSource for Replica {
    fn standing(&self) -> Standing {
        match self.applied.index() > 0 && !self.is_over() && !self.needs_copy() {
            false => Standing::Empty,
            true if self.is_serving.get() => Standing::Leads,
            true => Standing::Follows,
        }
    }

    fn is_fresh(&self, freshness: Freshness) -> bool {
        if !self.reads.floor.is_read.replace(true) {
            self.changed.raise();
        }
        match freshness {
            // Without a leader, old data is better than none at this level.
            Freshness::Any => self.leader().is_none() || self.has_probed(Moment { exposures: 0, at: Mono(0) }, freshness),
            _ if self.reads.is_moving.get() => false,
            _ => self.has_probed(self.moment(), freshness) && self.applied.index() >= self.commit(),
        }
    }

    fn catch_up(self: Rc<Replica>, freshness: Freshness) -> Boxed<'static, bool> {
        Box::pin(async move {
            if self.is_fresh(freshness) {
                return true;
            } else if self.reads.is_moving.get() {
                return false;
            }
            let (arrival, commit) = (self.moment(), self.commit());
            let waiting = async {
                while !self.has_probed(arrival, freshness) || self.applied.index() < commit {
                    self.probe();
                    let is_near = self.reads.probe.get().is_some_and(|probe| self.io.now().since(probe.began.at) < PATIENCE);
                    if !is_near {
                        return false;
                    }
                    self.reads.advanced.wait().await;
                }
                true
            };
            self.io.within(PATIENCE, waiting).await.unwrap_or(false)
        })
    }
}

impl Replica {
    /// Whether this replica has served a read since its process began.
    pub(crate) fn is_read(&self) -> bool {
        self.reads.floor.is_read.get()
    }

    fn moment(&self) -> Moment {
        Moment { exposures: self.reads.exposures.load(Ordering::Acquire), at: self.io.now() }
    }

    /// Whether a read needs no further probe.
    fn has_probed(&self, arrival: Moment, freshness: Freshness) -> bool {
        let ReadFloor { index, probed, .. } = &*self.reads.floor;
        let is_recent = |probed: Moment| freshness != Freshness::Recent || arrival.at <= probed.at.plus(RECENT);
        self.applied.index() >= index.get() && probed.get().is_some_and(|probed| probed.exposures >= arrival.exposures && is_recent(probed))
    }

    /// Called at each tick. A replica catches up before a read needs that, because it may be cut off by then.
    pub(super) fn probe_if_due(self: &Rc<Replica>) {
        let stays = self.setup.nodes.placement().is_none_or(|it| it.owners.contains(&self.me) && it.destination.contains(&self.me));
        self.reads.is_moving.set(!stays);
        if self.reads.probe.get().is_some() || !self.has_probed(self.moment(), Freshness::Monotonic) {
            self.probe();
        }
    }

    /// Begins a probe, or repeats the question of the one under way.
    fn probe(self: &Rc<Replica>) {
        let (reads, term, now) = (&self.reads, self.state.borrow().group.term(), self.io.now());
        let Some(leader) = self.leader().filter(|_| !self.is_over()) else { return reads.probe.set(None) };
        let mut probe = reads.probe.get().filter(|probe| probe.term == term).unwrap_or_else(|| {
            reads.round.update(|round| round + 1);
            Probe { began: self.moment(), term, sent_at: None, index: None }
        });
        if probe.index.is_none() && probe.sent_at.is_none_or(|at| now.since(at) >= PATIENCE) {
            probe.sent_at = Some(now);
            if leader == self.me {
                self.answer_probe(leader, reads.round.get());
            } else {
                self.lines.send_note(leader, &Note::AskLast { round: reads.round.get() });
            }
        }
        reads.probe.set(Some(probe));
    }

    /// From here on this leader answers probes.
    pub(crate) fn serve_probes(&self, crossing: &Rc<Crossing>) {
        self.reads.crossing.get_or_init(|| Rc::downgrade(crossing));
    }

    pub(super) fn answer_probe(self: &Rc<Replica>, from: NodeId, round: u64) {
        let Some(crossing) = self.reads.crossing.get().and_then(Weak::upgrade) else { return };
        let replica = self.clone();
        drop(self.io.spawn(Class::Control, async move {
            let logged = async {
                crossing.await_deliveries().await;
                // An invalidation may leave before its write is proposed.
                replica.until_proposed().await;
            };
            if replica.io.within(GRANTED, logged).await.is_none() || !replica.has_lease() {
                return;
            }
            let last = replica.state.borrow().group.last();
            if from == replica.me {
                return replica.on_probe_answer(round, last);
            }
            replica.hurry_commit(last.index);
            replica.hurry_announcement(last.index);
            replica.lines.send_note(from, &Note::Last { round, last, leads: Some(last.term) });
        }));
    }

    /// Under `interval`, a commit would wait for the next regular flush.
    fn hurry_commit(&self, index: u64) {
        if index > self.commit() {
            self.log.hurry();
        }
    }

    pub(super) fn on_probe_answer(&self, round: u64, last: EntryId) {
        let is_meant = |probe: &Probe| (self.reads.round.get(), probe.term, probe.index) == (round, last.term, None);
        if let Some(probe) = self.reads.probe.get().filter(is_meant) {
            self.reads.probe.set(Some(Probe { index: Some(last.index), ..probe }));
            self.hurry_commit(last.index);
            self.advance_reads();
        }
    }

    /// Ends the probe if its entry is applied, and wakes the waiting reads.
    pub(super) fn advance_reads(&self) {
        let Reads { floor, probe, advanced, .. } = &self.reads;
        if let Some(ended) = probe.get().filter(|probe| probe.index.is_some_and(|index| index <= self.applied.index())) {
            probe.set(None);
            floor.probed.set(Some(ended.began));
            // The group may have lost entries for good, as after `cluster lost`.
            floor.index.set(0);
        }
        advanced.raise();
    }

    /// Called when this life has shown its last entry.
    pub(super) fn raise_read_floor(&self) {
        self.reads.floor.index.update(|index| index.max(self.commit()).max(self.early.answered.get()));
    }
}
