//! Goes through the keys in the background, and stores what `conflict::tidy` leaves of their shares (C5). The replica that leads the
//! forgetting of a vnode does it, while all replicas answer and the vnode does not move. A vnode without work for the next day is
//! left alone until then, or until the core stores something.

use super::Merging;
use super::sync::Work;
use ringkv_base::record::{NamespaceId, Version, core_of};
use ringkv_cluster::repair::forget::leads;
use ringkv_conflict::tidy;
use ringkv_engine::KeyRef;
use ringkv_regions::Planted;
use ringkv_regions::ties::{SinkKind, stamp_of};
use ringkv_wire::command::Level;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Between two rounds; less where deleted keys are forgotten sooner.
const ROUND_PAUSE_MS: u64 = 60_000;
/// After a page of keys it rests so many times as long as that took.
const REST_TIMES: u32 = 20;
const CLEAN_MS: u64 = 24 * 3_600_000;
const ANSWER_MS_MAX: u32 = 2_000;

impl Merging {
    /// As long as the core lives.
    pub async fn keep_sweeping(self: Rc<Merging>) {
        let pause =
            Duration::from_millis(self.cluster.as_ref().map_or(ROUND_PAUSE_MS, |cluster| cluster.forget.times.lag_ms.min(ROUND_PAUSE_MS)));
        let (mut clean_until, mut seen) = (BTreeMap::new(), (0, 0));
        while !self.is_ending() {
            self.io.sleep(pause).await;
            let changes = (self.engine.written_cells(), self.epoch.get());
            if std::mem::replace(&mut seen, changes) != changes {
                clean_until.clear();
            }
            for namespace in self.namespaces().rows().iter().map(|row| row.id) {
                let is_due = self.is_merging(namespace) && self.engine.has_namespace(namespace);
                for vnode in (0..self.node.vnodes).filter(|vnode| is_due && core_of(*vnode, self.node.cores) == self.core()) {
                    let (now_ms, is_clean) = (self.now_ms(), Cell::new(true));
                    let is_due = clean_until.get(&(namespace, vnode)).is_none_or(|until_ms| *until_ms <= now_ms);
                    // What fails is tried again in the next round.
                    if is_due && self.sweep_vnode(namespace, vnode, pause, &is_clean).await.is_some() && is_clean.get() {
                        clean_until.insert((namespace, vnode), now_ms + CLEAN_MS);
                    }
                }
            }
        }
    }

    /// The other replicas, if this one is to tidy a vnode now.
    fn witnesses(&self, namespace: NamespaceId, vnode: u32) -> Option<Vec<u64>> {
        let Some(cluster) = &self.cluster else { return Some(Vec::new()) };
        let (nodes, moves) =
            (cluster.ring.party(namespace, vnode), cluster.topology().replicas(vnode, cluster.ring.rf(namespace)).pending.is_some());
        let may_stamp = cluster.clock.may_stamp() && cluster.clock.why_not_stamp().is_none();
        let is_due = !moves && may_stamp && leads(namespace, vnode, &nodes, cluster.me) && nodes.iter().all(|node| cluster.is_alive(*node));
        is_due.then(|| nodes.into_iter().filter(|node| *node != cluster.me).collect())
    }

    async fn sweep_vnode(&self, namespace: NamespaceId, vnode: u32, rest_max: Duration, is_clean: &Cell<bool>) -> Option<()> {
        let mut from = self.first_token(vnode);
        loop {
            self.witnesses(namespace, vnode).filter(|_| !self.is_ending())?;
            let began = self.io.read_clock();
            let (keys, next) = self.engine.keys_with_fields(namespace, from).await.ok()?;
            ringkv_io::executor::signal::all(keys.chunks(8).map(|some| self.tidy_keys(namespace, some, is_clean)).collect()).await;
            self.io.sleep((self.io.read_clock().since(began) * REST_TIMES).min(rest_max / 8)).await;
            let Some(next) = next else { return Some(()) };
            from = next;
        }
    }

    async fn tidy_keys(&self, namespace: NamespaceId, keys: &[Vec<u8>], is_clean: &Cell<bool>) {
        for key in keys {
            let mut from = Some(0);
            while let Some(hash) = from.filter(|_| !self.is_ending()) {
                let mut has_work = true;
                from = self.tidy(self.key(namespace, key), hash, &mut has_work).await;
                is_clean.update(|is_clean| is_clean && !has_work);
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
        }
    }

    /// Tidies some items of a key; the hash to go on at. It clears `has_work` if they need nothing for `CLEAN_MS`.
    async fn tidy(&self, key: KeyRef<'_>, from: u64, has_work: &mut bool) -> Option<u64> {
        let open = self.keys.open(self, key).await.ok()?;
        let others = self.witnesses(key.namespace, self.engine.vnode_of(key))?;
        let (work, version) = (Work { key, open: &open, deadline: self.deadline(ANSWER_MS_MAX) }, self.stamp(key.namespace));
        let ties = self.namespace(key.namespace).filter(|row| !row.has_sink(SinkKind::Loader))?.ties.filter(|ties| ties.stamp() != 0);
        let floor = ties.as_ref().map(|ties| match self.engine.marks(key.namespace, self.engine.vnode_of(key)).floor {
            floor if stamp_of(floor) == ties.stamp() => floor,
            _ => Version::ZERO,
        });
        let tidies = |region| ties.as_ref().is_some_and(|ties| ties.tidies(region));
        let linked =
            floor.filter(|_| self.io.planted() != Some(Planted::TidiesAsOneRegion)).map(|floor| tidy::Linked { floor, tidies: &tidies });
        let (rewrites, next) = tidy::plan(&open.state.borrow(), from, version, self.now_ms(), linked);
        open.was_used.update(|was_used| was_used || next.is_some());
        if rewrites.is_empty() {
            *has_work = !tidy::plan(&open.state.borrow(), from, version, self.now_ms() + CLEAN_MS, None).0.is_empty();
            return next;
        }
        let ranges: Vec<_> = rewrites.iter().map(|rewrite| rewrite.range.clone()).chain(std::iter::once(0..=0)).collect();
        let sums = || ranges.iter().map(|range| open.state.borrow().sum(range)).collect::<Vec<_>>();
        let (planned, mut same) = (sums(), vec![true; ranges.len()]);
        for (cluster, node) in self.cluster.iter().cycle().zip(others) {
            let found = self.compare(cluster, node, work, &ranges, (version.hlc(), ties.is_some())).await.ok()?;
            same.iter_mut().zip(found.same).for_each(|(same, too)| *same &= too);
        }
        same.iter_mut().zip(planned.into_iter().zip(sums())).for_each(|(same, (planned, now))| *same &= planned == now);
        same.pop().filter(|has_same_deadline| *has_same_deadline)?;
        let cells: Vec<_> = rewrites.into_iter().zip(same).filter(|(_, same)| *same).flat_map(|(rewrite, _)| rewrite.cells).collect();
        self.store(work, &cells).ok()?;
        self.figures.tidied.update(|count| count + cells.len() as u64);
        self.settle(work).await.ok()?;
        if let Some(cluster) = &self.cluster {
            cluster.spread(key, &cells, Level::One, work.deadline).await;
        }
        next
    }
}
