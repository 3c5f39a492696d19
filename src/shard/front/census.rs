//! Keeps the number of keys and the size of each namespace on a core up to date: for the metrics, and for limits of size.
//!
//! `counting` measures one namespace with bounded work. This module decides which one is next, and bounds the share of the core's time.
//! Namespaces with a limit have a task of their own, and so have those near it. So they never wait for the others. The leader of a group
//! has a census too, for its strict namespaces. Databases of Redis clients have counts of their own (`ringkv_keyspace::capacity`).

use super::counting::{Count, Counter, Stored};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_conflict::policy::Policy;
use ringkv_quorum::cluster::Cluster;
use ringkv_runtime::Common;
use ringkv_runtime::sizes::{Measured, Sizes};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// How often the tasks for limits look for work: while a namespace has a limit, and otherwise.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);
pub(super) const IDLE_LOOK_EVERY: Duration = Duration::from_millis(100);
/// A namespace is hurried for this long.
pub(super) const HURRY: Duration = Duration::from_secs(1);
/// A namespace is counted this often even if no write was seen. A sample may have missed the keys that expire.
const RECOUNT_EVERY: Duration = Duration::from_secs(60);
/// Time without counts is saved up to this much, so that a few counts in a row need no rest.
const SAVED_MAX: Duration = Duration::from_secs(30);
/// The time in which a count waits, for the disk or for other tasks, is charged at 1 / this.
const WAITED_PART: u32 = 16;

/// How often a class of namespaces is counted.
#[derive(Clone, Copy)]
struct Cadence {
    /// Between two counts of a namespace, at least: after writes, and while keys only expire.
    pause: Duration,
    expiring_pause: Duration,
    /// All counts of the class take at most 1 / this of the time.
    time_part: u32,
}

const UNLIMITED: Cadence = Cadence { pause: Duration::from_secs(2), expiring_pause: Duration::from_secs(10), time_part: 100 };
const LIMITED: Cadence = Cadence { pause: Duration::from_secs(1), expiring_pause: Duration::from_secs(1), time_part: 30 };
const HURRIED: Cadence = Cadence { pause: LOOK_EVERY, expiring_pause: Duration::from_secs(1), time_part: 8 };

/// A token bucket for the time that counts take.
#[derive(Default)]
struct Allowance {
    /// How much time must pass before the bucket is full again, as of `at`.
    debt: Duration,
    at: Mono,
}

impl Allowance {
    fn debt_at(&self, now: Mono) -> Duration {
        self.debt.saturating_sub(now.since(self.at))
    }

    fn allows(&self, now: Mono) -> bool {
        self.debt_at(now) <= SAVED_MAX
    }

    fn spend(&mut self, cadence: Cadence, began: Mono, took: Duration) {
        *self = Allowance { debt: self.debt_at(began) + took * cadence.time_part, at: began };
    }
}

/// It changes whenever a count may: with a write, with the topology, and with the nodes that are up.
type Mark = (u64, u64, u64);

/// The last count of a namespace.
#[derive(Clone, Copy)]
struct Counted {
    /// None: the disk has failed each time.
    count: Option<Count>,
    began: Mono,
    mark: Mark,
}

impl Counted {
    fn is_due(&self, cadence: Cadence, mark: Mark, now: Mono) -> bool {
        let expires = self.count.is_none_or(|count| count.expires);
        let idle_pause = if expires { cadence.expiring_pause } else { RECOUNT_EVERY };
        now.since(self.began) >= if self.mark == mark { idle_pause } else { cadence.pause }
    }
}

/// See the module.
pub(crate) struct Census {
    common: Rc<Common>,
    cluster: Option<Rc<Cluster>>,
    /// Its number in the node's `Sizes`.
    number: u64,
    counted: RefCell<BTreeMap<NamespaceId, Counted>>,
}

/// Withdraws the sizes of a census when its task ends, as at a leader that steps down.
struct Withdrawal(Rc<Census>);

impl Drop for Withdrawal {
    fn drop(&mut self) {
        self.0.sizes().publish(self.0.number, BTreeMap::new());
    }
}

impl Census {
    pub(crate) fn new(common: &Rc<Common>, cluster: Option<&Rc<Cluster>>) -> Census {
        let number = common.node.redis().sizes.begin_census();
        Census { common: common.clone(), cluster: cluster.cloned(), number, counted: RefCell::default() }
    }

    fn sizes(&self) -> &Sizes {
        &self.common.node.redis().sizes
    }

    /// None: not counted yet.
    pub(crate) fn keys(&self, namespace: NamespaceId) -> Option<u64> {
        Some(self.counted.borrow().get(&namespace)?.count?.keys.round() as u64)
    }

    /// The namespaces that may have keys on this core.
    fn namespaces(&self) -> BTreeMap<NamespaceId, Stored> {
        let (mut all, is_leader) = (BTreeMap::new(), self.common.engine.has_journal());
        let table = if is_leader { self.common.node.redis().strict.table() } else { Some(self.common.namespaces()) };
        if let Some(table) = table {
            let rows = table.rows().iter().filter(|row| !is_leader && row.policy != Policy::Strict);
            all.extend(
                rows.map(|row| (row.id, if row.policy == Policy::Newest { Stored::Values(row.id) } else { Stored::Shares(row.id) })),
            );
            all.extend(table.volumes().filter(|_| self.cluster.is_none()).map(|(volume, row)| (row.id, Stored::Volume(volume))));
        }
        all
    }

    /// Whether the limit of a namespace depends on this census. A strict namespace measures itself for its limit.
    fn is_limited(&self, id: NamespaceId) -> bool {
        self.common.quorum_max_bytes(id).is_some()
    }

    fn mark(&self) -> Mark {
        let alive = |cluster: &Rc<Cluster>| {
            cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| cluster.is_alive(*node)).fold(0, u64::wrapping_add)
        };
        (self.common.engine.change_count(), self.common.epoch.get(), self.cluster.as_ref().map_or(0, alive))
    }

    /// Of the namespaces that are `wanted` and due, the one whose count is the oldest.
    fn next(&self, cadence: Cadence, wanted: impl Fn(NamespaceId) -> bool) -> Option<(NamespaceId, Stored)> {
        let (counted, mark, now) = (self.counted.borrow(), self.mark(), self.common.io.now());
        let is_due = |id: &NamespaceId| wanted(*id) && counted.get(id).is_none_or(|last| last.is_due(cadence, mark, now));
        self.namespaces().into_iter().filter(|(id, _)| is_due(id)).min_by_key(|(id, _)| counted.get(id).map(|last| last.began))
    }

    /// Counts the next of the `wanted` namespaces. False: none is due, or the allowance is spent.
    async fn count_next(&self, cadence: Cadence, allowance: &mut Allowance, wanted: impl Fn(NamespaceId) -> bool) -> bool {
        let (io, mark) = (&self.common.io, self.mark());
        let began = io.read_clock();
        let Some((id, stored)) = allowance.allows(began).then(|| self.next(cadence, wanted)).flatten() else { return false };
        let last = self.counted.borrow().get(&id).and_then(|last| last.count);
        let counter = Counter { common: &self.common, cluster: self.cluster.as_deref(), last };
        let (mut counting, mut worked) = (pin!(counter.count(stored)), Duration::ZERO);
        let timed = std::future::poll_fn(|context| {
            let (before, polled) = (io.read_clock(), counting.as_mut().poll(context));
            worked += io.read_clock().since(before);
            polled
        });
        // A disk that fails is reported by those who ask for data.
        let count = timed.await.ok();
        allowance.spend(cadence, began, worked + io.read_clock().since(began).saturating_sub(worked) / WAITED_PART);
        let (mut counted, namespaces) = (self.counted.borrow_mut(), self.namespaces());
        let last = counted.get(&id).copied();
        // Another task may have begun a count later, and ended it sooner.
        if last.is_none_or(|last| last.began <= began) {
            counted.insert(id, Counted { count: count.or(last.and_then(|last| last.count)), began, mark });
        }
        counted.retain(|id, _| namespaces.contains_key(id));
        let measured = |count: Count| Measured { held_bytes: count.bytes.round() as u64, share_bytes: count.share_bytes.round() as u64 };
        self.sizes().publish(self.number, counted.iter().filter_map(|(id, last)| Some((*id, measured(last.count?)))).collect());
        true
    }

    /// Counts the namespaces without a limit, as long as the core lives.
    pub(crate) async fn keep(self: Rc<Census>) {
        let (_withdrawal, mut allowance) = (Withdrawal(self.clone()), Allowance::default());
        while !self.common.is_ending() {
            if self.count_next(UNLIMITED, &mut allowance, |id| !self.is_limited(id)).await {
                self.common.io.yield_now().await;
            } else {
                self.common.io.tick(UNLIMITED.pause / 2).await;
            }
        }
    }

    /// Counts the namespaces with a limit. This task and the next must not queue behind the writes that they are to stop.
    pub(crate) async fn keep_limited(self: Rc<Census>) {
        let mut allowance = Allowance::default();
        while !self.common.is_ending() {
            if self.common.has_quorum_limits() && self.count_next(LIMITED, &mut allowance, |id| self.is_limited(id)).await {
                self.common.io.yield_now().await;
            } else {
                self.common.io.tick(IDLE_LOOK_EVERY).await;
            }
        }
    }

    /// Counts the namespaces that may soon cross their limit: see `Sizes::hurry`.
    pub(crate) async fn keep_hurried(self: Rc<Census>) {
        let (io, mut allowance) = (&self.common.io, Allowance::default());
        // How often each namespace was hurried, and until when that lasts.
        let mut hurries: BTreeMap<NamespaceId, (u64, Mono)> = BTreeMap::new();
        while !self.common.is_ending() {
            let now = io.now();
            let lasting =
                |(id, times)| (id, hurries.get(&id).copied().filter(|(seen, _)| *seen == times).unwrap_or((times, now.plus(HURRY))));
            hurries = self.sizes().hurries(|id| self.is_limited(id)).into_iter().map(lasting).collect();
            let is_hurried = |id| hurries.get(&id).is_some_and(|(_, until)| now < *until);
            if hurries.keys().copied().any(is_hurried) && self.count_next(HURRIED, &mut allowance, is_hurried).await {
                io.yield_now().await;
            } else {
                io.tick(if self.common.has_quorum_limits() { LOOK_EVERY } else { IDLE_LOOK_EVERY }).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_take_a_bounded_share_of_the_time() {
        let (mut allowance, mut now, mut counted) = (Allowance::default(), Mono::default(), Duration::ZERO);
        let (step, all) = (Duration::from_millis(50), Duration::from_secs(3000));
        while now.since(Mono::default()) < all {
            if allowance.allows(now) {
                allowance.spend(UNLIMITED, now, step);
                counted += step;
            }
            now = now.plus(step);
        }
        assert!((all / 100..=(all + SAVED_MAX) / 100 + step).contains(&counted), "{counted:?}");
    }

    #[test]
    fn a_count_is_due_soon_after_a_write_and_later_if_keys_only_expire() {
        let due_s = |expires, mark| {
            let last = Counted { count: Some(Count { expires, ..Count::default() }), began: Mono::default(), mark: (1, 0, 0) };
            (0..).find(|seconds| last.is_due(UNLIMITED, mark, Mono::default().plus(Duration::from_secs(*seconds)))).unwrap()
        };
        assert_eq!([due_s(false, (2, 0, 0)), due_s(false, (1, 0, 5)), due_s(true, (1, 0, 0)), due_s(false, (1, 0, 0))], [2, 2, 10, 60]);
    }
}
