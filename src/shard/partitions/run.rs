//! A job at a replica. The leader runs it, adds what it writes to the open batch, and answers when all that it has seen is applied (R1). A
//! job that writes nothing needs a lease, or a majority that still follows (R9).

use super::Partitions;
use super::job::{Identity, Job, Program, carried};
use super::replica::{Replica, State};
use super::row::{Moment, NOTES};
use super::steps::{self, ANSWER_TOO_LARGE, BUNDLE_TOO_LARGE};
use super::view::{Attempt, Basis, Rows, View};
use super::{long, native};
use crate::base::record::{Body, Cell, Version};
use crate::base::time::{HLC_COUNTER_BITS, Mono, WallMs};
use crate::cluster::coordinator::Planted;
use crate::cluster::raft::message::NodeId;
use crate::command::db::Stop;
use crate::engine::EngineError;
use crate::io::within;
use crate::limits::{CLOCK_SKEW_MS_MAX, DEADLINE_MS_MAX, FRAME_BYTES_MAX, ROUND_ANSWER_BYTES_MAX};
use crate::shard::flow::pace;
use crate::shard::keyspace::stage::Stage;
use crate::shard::merging::failure::Failure;
use crate::wire::command::{Command, ErrorCode};
use crate::wire::native::encode_reply;
use std::rc::Rc;
use std::time::Duration;

pub const TOO_LARGE: &str = "one write to a strict namespace has at most 8 MiB";
/// Jobs wait while the open batch is this large.
const OPEN_BYTES_MAX: usize = 256 * 1024;
/// A note outlives every try of its write, whatever the clocks say.
const NOTE_MS: u64 = 6 * DEADLINE_MS_MAX as u64;
/// A question to the followers is repeated after this long.
const CONFIRM_AGAIN: Duration = Duration::from_millis(100);
/// How often a read begins anew at a replica whose data changes under it. Then it goes to the leader.
const READS_MAX: usize = 3;

/// What became of one try of a job.
pub enum Verdict {
    /// The client's frames. `waits_for`: it found nothing, and may find more when this batch of this term is applied.
    Answer { frames: Vec<u8>, waits_for: Option<(u64, u64)> },
    /// This try has done nothing.
    Failed(Failure),
    /// The same, because this node cannot lead now. That one may.
    Elsewhere(Option<NodeId>),
    /// It is in a batch, and nobody here knows what becomes of that.
    Lost,
}

/// Why a job has not come to its end.
pub enum Hitch {
    Missing,
    Long,
    Failed(Failure),
}

/// What a job comes to.
#[derive(Default)]
pub struct Computed {
    frames: Vec<u8>,
    rows: Rows,
    ran: steps::Ran,
    /// As in `View`.
    seen: u64,
    passed_ms: WallMs,
}

/// Runs a job up to what it writes.
pub fn compute(attempt: &Attempt, stage: Option<&Stage<'_>>) -> Result<Computed, Hitch> {
    let (mut view, mut computed) = (View::new(attempt, stage), Computed::default());
    match compute_once(&mut view, &mut computed) {
        Ok(()) => Ok(Computed { seen: view.seen, passed_ms: view.passed_ms, ..computed }),
        Err(Stop::Missing) => Err(if view.is_long { Hitch::Long } else { Hitch::Missing }),
        Err(Stop::Error(text)) => {
            let is_size = [TOO_LARGE, ANSWER_TOO_LARGE, BUNDLE_TOO_LARGE].contains(&&*text);
            Err(Hitch::Failed(Failure::new(if is_size { ErrorCode::TooLarge } else { ErrorCode::Failed }, text)))
        }
    }
}

fn compute_once(view: &mut View<'_>, Computed { frames, rows, ran, .. }: &mut Computed) -> Result<(), Stop> {
    let Attempt { partitions, job, now_ms, basis, .. } = view.attempt;
    let identity = job.identity;
    if let Some(answered) = identity.map_or(Ok(None), |identity| recall(view, identity))? {
        *frames = answered;
        return Ok(());
    }
    let command = job.request().command;
    let stamp = || match basis {
        Basis::Leader(_) if partitions.is_planted(Planted::PartitionStampFalls) => {
            Version::put(partitions.now_ms() << HLC_COUNTER_BITS | partitions.engine.next_version().hlc() & 0xffff, 0)
        }
        Basis::Leader(_) => partitions.engine.stamp(*now_ms),
        Basis::Applied(_) => Version::ZERO,
    };
    if let Some(program) = carried(&command) {
        *ran = steps::run(view, &Program::decode(program).map_err(|why| why.0)?, stamp(), rows, frames)?;
    } else if !native::read(view, &command, frames)? {
        let reply;
        (reply, ran.sweep_ms) = native::write(view, &command, stamp(), rows)?;
        encode_reply(frames, job.id, &reply);
    }
    if rows.is_too_large() || frames.len() > FRAME_BYTES_MAX {
        return Err(if rows.is_too_large() { TOO_LARGE } else { ANSWER_TOO_LARGE }.into());
    }
    // A repeated job leaves a note even if it writes nothing: an earlier try may still be on its way.
    if let Some(identity) = identity.filter(|identity| identity.is_repeated || !rows.cells.is_empty()) {
        let note = [&identity.number.to_le_bytes()[..], if frames.len() <= ROUND_ANSWER_BYTES_MAX { frames } else { &[] }].concat();
        let life_ms = if partitions.is_planted(Planted::NoteDiesEarly) { CLOCK_SKEW_MS_MAX } else { NOTE_MS };
        rows.add(NOTES, &note_key(view, identity), &Cell::value(stamp(), &note).with_deadline(now_ms + life_ms));
    }
    Ok(())
}

fn note_key(view: &View<'_>, identity: Identity) -> Vec<u8> {
    let Attempt { partitions, job, .. } = view.attempt;
    if partitions.is_planted(Planted::NoteBesideKey) { job.slot.unwrap_or(0).to_le_bytes().to_vec() } else { identity.key() }
}

/// The answer to an earlier try of a write. None: there was none.
fn recall(view: &mut View<'_>, identity: Identity) -> Result<Option<Vec<u8>>, Stop> {
    let (id, seen) = (view.attempt.job.id, view.seen);
    let answered = view.live(NOTES, &note_key(view, identity), |cell| {
        let Some(Body::Bytes(note)) = cell.map(|cell| cell.body) else { return None };
        let (number, frames) = note.split_first_chunk().filter(|(number, _)| u64::from_le_bytes(**number) >= identity.number)?;
        let mut frames = if u64::from_le_bytes(*number) == identity.number { frames.to_vec() } else { Vec::new() };
        if frames.is_empty() {
            encode_reply(
                &mut frames,
                id,
                &Failure::new(ErrorCode::Unknown, "the write has happened, and its large answer was lost").reply(),
            );
        }
        Some(frames)
    })?;
    // The note of another write says nothing about the data.
    view.seen = if answered.is_some() { view.seen } else { seen };
    Ok(answered)
}

impl Partitions {
    /// One try of a job at this node.
    pub(super) async fn run(self: &Rc<Partitions>, job: &Rc<Job>, deadline: Mono) -> Verdict {
        let Some(replica) = self.replica(job.vnode) else { return Verdict::Elsewhere(None) };
        for _ in 0..if job.reads_anywhere { READS_MAX } else { 0 } {
            let basis = Basis::Applied(replica.state.borrow().applied.id.index);
            if !basis.holds(&replica.state.borrow()) {
                break;
            }
            let computed = self.attempt(&replica, job, basis, deadline).await;
            if basis.holds(&replica.state.borrow()) {
                return computed.map_or_else(Verdict::Failed, |Computed { frames, .. }| Verdict::Answer { frames, waits_for: None });
            }
        }
        self.run_as_leader(&replica, job, deadline).await.unwrap_or_else(|| Verdict::Elsewhere(replica.leader()))
    }

    /// Whether a group may still decide something.
    fn has_majority(&self, vnode: u32, state: &State) -> bool {
        state.group.members().agree(|node| self.hears(node, vnode)) && !(self.is_closing() && self.cluster.is_some())
    }

    /// None: nothing has happened, and another node may lead.
    async fn run_as_leader(self: &Rc<Partitions>, replica: &Rc<Replica>, job: &Rc<Job>, deadline: Mono) -> Option<Verdict> {
        let term = replica.state.borrow().lead.as_ref()?.term;
        let turn = self.order.lock(job.vnode.into()).await;
        let may_begin = |state: &State| state.serves() && state.lead.as_ref().is_some_and(|lead| lead.open_bytes() < OPEN_BYTES_MAX);
        self.wait_in_term(replica, term, deadline, may_begin).await?;
        if let Some(failure) = self.hindrance(job, deadline).await {
            return Some(Verdict::Failed(failure));
        }
        let computed = self.attempt(replica, job, Basis::Leader(term), deadline).await;
        let (has_lease, newest) = {
            let state = replica.state.borrow();
            let newest = state.leads_in(term).filter(|_| state.serves() && self.has_majority(job.vnode, &state))?.newest();
            (self.has_lease(job.vnode, &state), newest)
        };
        let (verdict, seen, batch) = match computed {
            Ok(mut computed) => {
                let batch = self.commit(replica, &mut computed);
                let waits_for = computed.ran.is_nothing.then_some((term, batch.unwrap_or(newest) + 1));
                (Verdict::Answer { frames: computed.frames, waits_for }, computed.seen, batch)
            }
            // An error may tell of the data, too.
            Err(failure) => (Verdict::Failed(failure), newest, None),
        };
        drop(turn);
        let is_applied = |state: &State| state.lead.as_ref().is_some_and(|lead| lead.applied >= batch.unwrap_or(seen));
        match self.wait_in_term(replica, term, deadline, is_applied).await {
            None => batch.map(|_| Verdict::Lost),
            Some(()) if batch.is_some() || has_lease => Some(verdict),
            Some(()) => Box::pin(self.confirm(replica, term, deadline)).await.map(|()| verdict),
        }
    }

    /// Why a job may not run. It waits until flushes and merges keep up.
    async fn hindrance(&self, job: &Job, deadline: Mono) -> Option<Failure> {
        if super::serve::may_write(&job.request().command) {
            let cost = pace::cost(job.body.len(), 1);
            if !self.may_write(cost) {
                Box::pin(within(&self.io, deadline, self.pace.join(cost, self.io.now(), &self.engine).come())).await;
            }
            if let Some(why) = self.clock_trouble() {
                return Some(why.into());
            }
            if let Err(error @ (EngineError::DiskFull | EngineError::Stopped(_))) = self.engine.may_grow() {
                return Some(error.into());
            }
        }
        (self.io.now() >= deadline).then(Failure::late)
    }

    /// Waits until something holds while this node leads in `term`. None: it cannot any more, or the time is over.
    async fn wait_in_term(&self, replica: &Replica, term: u64, deadline: Mono, holds: impl Fn(&State) -> bool) -> Option<()> {
        let look = || {
            let state = replica.state.borrow();
            let Some(lead) = state.leads_in(term) else { return Some(false) };
            let is_over = || lead.handing_since.is_some() && lead.applied == lead.newest() || !self.has_majority(replica.arc.vnode, &state);
            if holds(&state) { Some(true) } else { is_over().then_some(false) }
        };
        if look().is_none() {
            within(&self.io, deadline, replica.changed.until(|| look().is_some())).await;
        }
        (look() == Some(true)).then_some(())
    }

    /// Asks a majority whether this node still leads.
    async fn confirm(&self, replica: &Rc<Replica>, term: u64, deadline: Mono) -> Option<()> {
        let mut first = None;
        while self.io.now() < deadline && replica.state.borrow().leads_in(term).is_some() {
            let round = *first.get_or_insert(self.drive(replica, |group, out| group.confirm(out)).ok()?);
            let again = self.io.now().plus(CONFIRM_AGAIN);
            match self.wait_in_term(replica, term, again, |state| state.group.confirmed() >= round).await {
                None if self.io.now() >= again => {}
                outcome => return outcome,
            }
        }
        None
    }

    async fn attempt(
        self: &Rc<Partitions>,
        replica: &Rc<Replica>,
        job: &Rc<Job>,
        basis: Basis,
        deadline: Mono,
    ) -> Result<Computed, Failure> {
        // A key that an earlier leader has seen expire stays so (R11).
        let wall_ms = self.now_ms();
        let now_ms = replica.state.borrow().moment().clock_ms.clamp(wall_ms, wall_ms + 2 * CLOCK_SKEW_MS_MAX);
        if let Command::Scan(scan) = &job.request().command {
            return Ok(Computed { frames: Box::pin(self.scan(replica, job, scan, now_ms)).await?, ..Computed::default() });
        }
        let (partitions, replica, job, seed) = (self.clone(), replica.clone(), job.clone(), self.io.random_u64());
        long::finish(
            Attempt { partitions, replica, job, basis, now_ms, seed, pins: Default::default(), missing: Default::default() },
            deadline,
        )
        .await
    }

    /// Adds what a job writes to the open batch, and gives its number. None: there is nothing.
    fn commit(&self, replica: &Rc<Replica>, computed: &mut Computed) -> Option<u64> {
        let state = &mut *replica.state.borrow_mut();
        // If it has seen a deadline pass that the log has not reached, the log's clock must get there before the client hears of it.
        let is_ahead = computed.passed_ms > state.applied.moment.clock_ms && !self.is_planted(Planted::PartitionOwnClock);
        if computed.rows.cells.is_empty() && !is_ahead {
            return None;
        }
        let (rows, lead) = (std::mem::take(&mut computed.rows), state.lead.as_mut()?);
        let clock_ms = self.now_ms().max(computed.passed_ms);
        let batch = lead.add(&rows.bytes, Moment { stamp: self.engine.stamp(clock_ms), clock_ms });
        rows.cells.into_iter().for_each(|(namespace, key, cell)| lead.cells.insert(namespace, key, batch, cell));
        lead.sweep_ms = lead.sweep_ms.min(computed.ran.sweep_ms.unwrap_or(WallMs::MAX));
        self.mark_dirty(replica, &mut state.journal);
        Some(batch)
    }
}
