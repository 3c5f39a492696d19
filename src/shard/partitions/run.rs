//! A job at a replica. The leader runs it, adds what it writes to the open batch, and answers when all that it has seen is applied (R1). A
//! job that writes nothing needs a lease, or a majority that still follows (R9).

use super::Partitions;
use super::compute::{Computed, compute};
use super::job::{Job, may_write};
use super::lead::Lead;
use super::long;
use super::replica::{Replica, State};
use super::row::Moment;
use super::view::{Attempt, Basis};
use crate::flow::pace;
use crate::merging::failure::Failure;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::EngineError;
use ringkv_io::signal::{Either, either};
use ringkv_io::within;
use ringkv_wire::command::Command;
use std::rc::Rc;
use std::time::Duration;

/// Jobs wait while the open batch is this large.
const OPEN_BYTES_MAX: usize = 256 * 1024;
/// A question to the followers is repeated after this long.
const CONFIRM_AGAIN: Duration = Duration::from_millis(100);
/// How often a read begins anew at a replica whose data changes under it. Then it goes to the leader.
const READS_MAX: usize = 3;

/// What became of one try of a job.
pub(crate) enum Verdict {
    /// The client's frames. `waits_for`: it found nothing, and may find more when this batch of this term is applied.
    Answer { frames: Vec<u8>, waits_for: Option<(u64, u64)> },
    /// This try has done nothing.
    Failed(Failure),
    /// The same, because this node cannot lead now. That one may.
    Elsewhere(Option<NodeId>),
    /// It is in a batch, and nobody here knows what becomes of that.
    Lost,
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

    /// The answer to a job that only reads, if it needs nothing to wait for: no disk, no undecided batch and no word from the followers.
    pub(super) fn read_at_once(self: &Rc<Partitions>, job: &Rc<Job>) -> Option<Vec<u8>> {
        let replica = self.replica(job.vnode).filter(|_| self.life.is_on.get())?;
        let state = replica.state.borrow();
        let lead = state.lead.as_ref().filter(|_| state.serves() && !job.reads_anywhere);
        let basis = if job.reads_anywhere { Basis::Applied(state.applied.id.index) } else { Basis::Leader(lead?.term) };
        let computed = compute(&basis.holds(&state).then(|| self.begin(&replica, job, basis))?, None).ok()?;
        let is_settled = |lead: &Lead| computed.seen <= lead.applied && computed.passed_ms <= state.applied.moment.clock_ms;
        let is_safe = lead.is_none_or(|lead| is_settled(lead) && self.has_lease(job.vnode, &state));
        (is_safe && computed.rows.cells.is_empty() && !computed.ran.is_nothing).then_some(computed.frames)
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
        let is_deposed = || replica.state.borrow().leads_in(term).is_none();
        let Either::One(hindrance) = either(self.hindrance(job, deadline), replica.changed.until(is_deposed)).await else { return None };
        if let Some(failure) = hindrance {
            // If this leader is about to resign, the next one runs the job.
            let resigns = self.disk_fault().is_some() && self.can_be_replaced(job.vnode, replica.state.borrow().group.members());
            return (!resigns).then_some(Verdict::Failed(failure));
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
        if may_write(&job.request().command) {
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
            let is_over =
                || lead.handing_since.is_some() && lead.applied == lead.newest() || !self.has_majority(replica.token_range.vnode, &state);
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
        let attempt = self.begin(replica, job, basis);
        if let Command::Scan(scan) = &job.request().command {
            return Ok(Computed { frames: Box::pin(self.scan(replica, job, scan, attempt.now_ms)).await?, ..Computed::default() });
        }
        long::finish(attempt, deadline).await
    }

    fn begin(self: &Rc<Partitions>, replica: &Rc<Replica>, job: &Rc<Job>, basis: Basis) -> Attempt {
        // A key that an earlier leader has seen expire stays so (R11).
        let wall_ms = self.now_ms();
        let now_ms = replica.state.borrow().moment().clock_ms.clamp(wall_ms, wall_ms + 2 * CLOCK_SKEW_MS_MAX);
        let (partitions, replica, job, seed) = (self.clone(), replica.clone(), job.clone(), self.io.random_u64());
        Attempt { partitions, replica, job, basis, now_ms, seed, pins: Default::default(), missing: Default::default() }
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
        for (namespace, key, cell) in rows.cells {
            self.absent.borrow_mut().on_write(namespace, &key);
            lead.cells.insert(namespace, key, batch, cell);
        }
        lead.sweep_ms = lead.sweep_ms.min(computed.ran.sweep_ms.unwrap_or(WallMs::MAX));
        self.mark_dirty(replica, &mut state.journal);
        Some(batch)
    }
}
