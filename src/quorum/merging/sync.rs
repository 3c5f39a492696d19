//! A read at more than one replica (C3): this replica and the fastest others give each other the shares that they lack.

use super::Merging;
use super::failure::Failure;
use super::open::OpenKey;
use crate::cluster::Cluster;
use crate::serving::shares::{Refusers, first};
use crate::store::{Store, refusal_of};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::BEHIND_RETRY;
use ringkv_conflict::compare::{self, Differences, RANGES_MAX};
use ringkv_conflict::state::ShareCell;
use ringkv_engine::{EngineError, KeyRef};
use ringkv_io::within;
use ringkv_runtime::answers::JUST_EMPTIED;
use ringkv_runtime::errand::Errand;
use ringkv_wire::command::{ErrorCode, Level};
use ringkv_wire::peer::{Head, Refusal};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// A key that is being worked on, and for how long.
#[derive(Clone, Copy)]
pub(super) struct Work<'a> {
    pub key: KeyRef<'a>,
    pub open: &'a OpenKey,
    pub deadline: Mono,
}

impl Merging {
    /// Stores shares here. The key in memory hears of them at once.
    pub(super) fn store(&self, Work { key, open, .. }: Work<'_>, cells: &[ShareCell]) -> Result<(), Failure> {
        if cells.is_empty() {
            return Ok(());
        }
        self.check_tenure(key, open)?;
        Store::put_shares(self.cluster.as_ref().map(|cluster| &cluster.store), &self.engine, key, cells).map_err(|error| match error {
            EngineError::Superseded => Failure::new(ErrorCode::Overloaded, "the replicas of this key are being repaired; try again"),
            error => error.into(),
        })
    }

    pub(super) fn is_linked(&self, namespace: NamespaceId) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.sinks.stamp(namespace) != 0)
    }

    pub(super) fn check_not_emptied(&self, namespace: NamespaceId) -> Result<(), Failure> {
        self.successor(namespace).map_or(Ok(()), |_| Err(Failure::new(ErrorCode::Overloaded, JUST_EMPTIED)))
    }

    /// The vnode has not left this node since the key was opened, and the namespace was not emptied.
    pub(super) fn check_tenure(&self, key: KeyRef<'_>, open: &OpenKey) -> Result<(), Failure> {
        self.check_not_emptied(key.namespace)?;
        let vnode = self.engine.vnode_of(key);
        let is_here = |cluster: &Rc<Cluster>| {
            cluster.store.gives_dots(key.namespace, vnode) && self.engine.tenure(key.namespace, vnode) == open.tenure
        };
        self.cluster.as_ref().is_none_or(is_here).then_some(()).ok_or_else(|| Failure::new(ErrorCode::Overloaded, "the key has just moved"))
    }

    /// Waits until all that the key has now is durable here.
    pub(super) async fn settle(&self, work: Work<'_>) -> Result<(), Failure> {
        let seq = work.open.settled.get();
        if seq <= self.engine.durable() {
            return Ok(());
        }
        Ok(within(&self.io, work.deadline, self.engine.wait_durable(seq)).await.ok_or_else(Failure::late)??)
    }

    /// Afterwards this replica has what `level` of them had in these ranges, and as many have what it had.
    pub(super) async fn sync(
        &self,
        cluster: &Rc<Cluster>,
        work: Work<'_>,
        ranges: &[RangeInclusive<u64>],
        level: Level,
    ) -> Result<(), Failure> {
        let refusers = Refusers::default();
        while self.io.now() < work.deadline {
            self.check_tenure(work.key, work.open)?;
            let roster = cluster.ring.roster(work.key.namespace, work.key.token);
            let others = refusers.others(cluster, &roster, level).map_err(Failure::of_read)?.into_iter().filter(|node| *node != cluster.me);
            let pull = async |node| self.pull(cluster, node, work, ranges).await.inspect_err(|why| _ = refusers.note(node, *why)).ok();
            if let Some(lacking) = first(roster.readers(level) - 1, others.map(pull)).await {
                let lacking = lacking.concat();
                if lacking.is_empty() {
                    return Ok(());
                }
                self.settle(work).await?;
                if cluster.spread(work.key, &lacking, level, work.deadline).await {
                    return Ok(());
                }
            }
            self.io.sleep(BEHIND_RETRY).await;
        }
        Err(Failure::late())
    }

    /// Stores what another replica has beyond this one, and gives what that lacks. The errors are those of `errand`.
    async fn pull(
        &self,
        cluster: &Rc<Cluster>,
        node: u64,
        work: Work<'_>,
        ranges: &[RangeInclusive<u64>],
    ) -> Result<Vec<ShareCell>, Option<Refusal>> {
        let (mut open, mut lacking) = (ranges.to_vec(), Vec::new());
        // What is written meanwhile is sent by its own writer.
        let begun = self.engine.with_clock(|clock| clock.last());
        while !open.is_empty() {
            let ranges = open.split_off(open.len().saturating_sub(RANGES_MAX));
            let found = self.compare(cluster, node, work, &ranges, (0, self.is_linked(work.key.namespace))).await?;
            self.store(work, &found.theirs).map_err(|_| None)?;
            lacking.extend(found.ours.into_iter().filter(|cell| cell.version.hlc() <= begun));
            open.extend(found.open);
        }
        Ok(lacking)
    }

    /// One question to another replica, which stamps above `above` from then on.
    pub(super) async fn compare(
        &self,
        cluster: &Rc<Cluster>,
        node: u64,
        Work { key, open, deadline }: Work<'_>,
        ranges: &[RangeInclusive<u64>],
        (above, knows_link): (u64, bool),
    ) -> Result<Differences, Option<Refusal>> {
        let mut question = Vec::new();
        compare::ask(&open.state.borrow(), ranges, &mut question);
        let errand = Errand::Compare { namespace: key.namespace, key: key.key, above, knows_link, question: &question };
        let answer = cluster.errand(node, self.engine.vnode_of(key), errand, deadline).await?;
        compare::differences(&open.state.borrow(), ranges, &answer).map_err(|_| None)
    }

    /// The other replica's side.
    pub(super) async fn answer_compare(
        &self,
        cluster: &Cluster,
        head: Head,
        key: KeyRef<'_>,
        (above, knows_link, question): (u64, bool, &[u8]),
    ) -> Result<Vec<u8>, Refusal> {
        if self.owner(key.token) != self.core() || !self.is_merging(key.namespace) {
            return Err(Refusal::NotReplica);
        }
        if !knows_link && self.is_linked(key.namespace) {
            return Err(Refusal::NotReplica);
        }
        // Below the ceiling the promise outlasts a restart.
        self.engine.make_ceiling_durable(Version::put(above, 0)).await.map_err(|error| refusal_of(&self.engine, &error))?;
        let open = self.keys.open(self, key).await.map_err(|error| refusal_of(&self.engine, &error))?;
        cluster.store.may_read(head, key)?;
        self.check_tenure(key, &open).map_err(|_| Refusal::NotReplica)?;
        self.engine.with_clock(|clock| clock.observe(above));
        open.was_used.update(|was_used| was_used || above == 0);
        let answer = compare::answer(&open.state.borrow(), question).map_err(|_| Refusal::NotReplica)?;
        self.settle(Work { key, open: &open, deadline: self.deadline(head.deadline_ms) }).await.map_err(|_| Refusal::Stopped)?;
        Ok(answer)
    }
}
