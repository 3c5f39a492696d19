//! The partitions of a core from its start to its end. Nothing runs until there is a strict namespace.

use super::Partitions;
use super::post::BEAT_EVERY;
use super::replica::Replica;
use super::row::{GROUPS, TokenRange};
use super::stored::{STATE_KEY, Stored, batch_key, outside};
use ringkv_base::codec::Malformed;
use ringkv_base::limits::PARTITION_NAMESPACES;
use ringkv_base::record::Version;
use ringkv_base::time::{HLC_COUNTER_BITS, Mono, WallMs};
use ringkv_cluster::lease::Leases;
use ringkv_cluster::raft::message::{Data, EntryId};
use ringkv_engine::{Batch, EngineError};
use ringkv_io::Class;
use ringkv_io::signal::all;
use std::rc::Rc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(25);
/// While there is no strict namespace.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const READ_AT_ONCE: usize = 32;
/// The key in `GROUPS` under which a core counts its starts.
const STARTS_KEY: &[u8] = b"starts";
/// Starts are counted from the seconds since then on, so that they also rise where the number of cores has changed.
const YEAR_2020_S: u64 = 1_577_836_800;

impl Partitions {
    fn vnodes(&self) -> impl Iterator<Item = u32> + use<> {
        (u32::from(self.core())..self.node.vnodes).step_by(self.node.cores.into())
    }

    /// Reads the groups that the engine has. `is_restored`: the data folder is a snapshot.
    ///
    /// # Errors
    /// Damage, and terms that contradict each other; of the disk.
    pub(crate) async fn load(&self, is_restored: bool) -> Result<(), EngineError> {
        let vnodes: Vec<u32> = self.vnodes().filter(|_| self.engine.has_namespace(GROUPS)).collect();
        for some in vnodes.chunks(READ_AT_ONCE) {
            for read in all(some.iter().map(|vnode| self.read_group(*vnode)).collect()).await {
                let Some(replica) = read? else { continue };
                if is_restored {
                    replica.state.borrow_mut().applied.is_restored = true;
                    self.drive(&replica, |group, out| group.relog(out));
                }
                self.add_replica(&replica);
            }
        }
        self.life.is_loaded.set(true);
        Ok(())
    }

    async fn read_group(&self, vnode: u32) -> Result<Option<Rc<Replica>>, EngineError> {
        let (token_range, file) = (TokenRange { vnode, vnodes: self.node.vnodes }, || format!("the log of partition {vnode}"));
        let Some(value) = self.engine.read_value(token_range.key(GROUPS, STATE_KEY), 0).await? else { return Ok(None) };
        let mut stored = Stored::decode(&value.bytes).map_err(|what| EngineError::corrupt(&file(), 0, what))?;
        for (index, entry) in (stored.applied.id.index + 1..).zip(&mut stored.entries).filter(|(_, entry)| outside(entry).is_some()) {
            let batch = self.engine.read_value(token_range.key(GROUPS, &batch_key(EntryId { term: entry.term, index })), 0).await?;
            entry.data = Data::Batch(batch.ok_or_else(|| EngineError::corrupt(&file(), index, Malformed("a batch is gone")))?.bytes.into());
        }
        let contradiction = |what| EngineError::Corrupt { file: file(), offset: 0, what: format!("terms contradict each other: {what:?}") };
        Replica::new(token_range, self.me, stored).map(Some).map_err(contradiction)
    }

    /// Runs the groups as long as the core lives.
    pub(crate) async fn keep_running(self: Rc<Partitions>) {
        let is_needed = || self.life.is_wanted.get() || !self.replicas.borrow().is_empty() || self.namespaces().has_strict();
        // A disk that is full may have room later.
        while !self.is_ending() && (!is_needed() || self.count_start().await.is_err()) {
            self.io.sleep(LOOK_EVERY).await;
        }
        self.life.is_on.set(true);
        drop(self.io.spawn(Class::Replication, self.clone().keep_looking()));
        drop(self.io.spawn(Class::Replication, self.clone().keep_copying()));
        drop(self.io.spawn(Class::Background, self.clone().keep_sweeping()));
        drop(self.io.spawn(Class::Background, self.clone().keep_forgetting()));
        let (mut epoch, mut beat_at, mut last) = (None, Mono::default(), self.io.now());
        while !self.is_ending() {
            let now = self.io.now();
            self.post.pass(now.since(std::mem::replace(&mut last, now)).min(4 * TICK));
            self.trusted_ms().into_iter().for_each(|now_ms| self.engine.reclaim_until(now_ms));
            let is_new = epoch.replace(self.epoch()) != Some(self.epoch());
            let is_news = self.check_fitness() || is_new;
            if is_news || now >= beat_at {
                self.beat();
                beat_at = now.plus(BEAT_EVERY);
            }
            if is_new {
                let is_held = |vnode: &u32| self.placement(*vnode).is_some_and(|placement| placement.holders().contains(&self.me));
                self.vnodes().filter(is_held).for_each(|vnode| drop(self.meet(vnode)));
            }
            if self.post.has_news.take() || is_news {
                self.wake_all();
            }
            self.work.handed.set(0);
            self.tend_all().await;
            self.io.sleep(TICK).await;
        }
        // Requests must not wait for letters that nobody reads any more.
        self.wake_all();
    }

    /// Leases of this start must differ from all earlier ones.
    async fn count_start(&self) -> Result<(), EngineError> {
        let Some(vnode) = self.vnodes().next() else { return Ok(()) };
        let key = TokenRange { vnode, vnodes: self.node.vnodes }.key(GROUPS, STARTS_KEY);
        let last = self.engine.read_value(key, 0).await?.and_then(|value| value.bytes.try_into().ok()).map(u32::from_le_bytes);
        let start =
            last.map_or(1, |last| last.saturating_add(1)).max((self.now_ms() / 1000).saturating_sub(YEAR_2020_S).min(1 << 31) as u32);
        let mut batch = Batch::new(true);
        batch.put_value(key, &start.to_le_bytes(), self.engine.next_version(), 0);
        // A full disk must not keep a node from answering reads: then the clock alone tells the starts apart.
        match self.engine.write_admitted(&batch) {
            Err(EngineError::DiskFull) if last.is_some_and(|last| last + 1 < start) => {}
            written => self.engine.wait_durable(written?).await?,
        }
        let may_have_granted = self.cluster.is_some() && (last.is_some() || !self.replicas.borrow().is_empty());
        self.post.leases.replace(Leases::new(self.io.read_clock(), start, may_have_granted));
        Ok(())
    }

    /// The time, once this node has compared its clock with the others'. A wrong clock must not drop values that other replicas keep.
    fn trusted_ms(&self) -> Option<WallMs> {
        self.cluster.as_ref().filter(|cluster| cluster.knows_clocks()).map(|cluster| cluster.now_ms())
    }

    /// Why this node gives no versions. It tells the operator.
    pub(super) fn clock_trouble(&self) -> Option<String> {
        self.cluster.as_ref()?.why_not_stamp()
    }

    /// The node stops: hands over what others can lead. Call it until it is true.
    pub(crate) fn leave(&self) -> bool {
        if !self.life.is_on.get() || self.cluster.is_none() {
            return true;
        }
        if !self.life.is_leaving.replace(true) {
            self.check_fitness();
            self.beat();
        }
        let mut is_done = true;
        for replica in self.all_replicas().iter().filter(|replica| replica.leader() == Some(self.me)) {
            is_done &= !self.hand_over(replica);
        }
        is_done
    }

    /// Lets merges drop old tombstones. No other replica needs them: a copy compares keys.
    async fn keep_forgetting(self: Rc<Partitions>) {
        // The engine of a node alone does that for all namespaces.
        let Some(lag_ms) = self.cluster.as_ref().map(|cluster| cluster.forget_lag_ms()) else { return };
        while !self.is_ending() {
            self.io.sleep(Duration::from_millis((lag_ms / 8).max(500))).await;
            if let Some(now_ms) = self.trusted_ms().filter(|_| !self.is_ending()) {
                let floor = Version::put(now_ms.saturating_sub(lag_ms) << HLC_COUNTER_BITS, 0);
                // A disk that fails is told by those who ask for data.
                let _ = self.engine.forget_below(PARTITION_NAMESPACES, floor).await;
            }
        }
    }
}
