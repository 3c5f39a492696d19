//! Requests, errors and latency by namespace. A request counts at the core that has its client's connection.
//!
//! A connection's [`ConnUsage`] points at the counters of the namespace that it uses, so a request needs no lookup. [`CoreUsage`] has all
//! counters of a core. The core moves their counts to the node's `NodeUsage` when it publishes its metrics. Only that one has series, so
//! their number does not depend on the cores.

use crate::Common;
use crate::latency::Latencies;
use crate::namespaces::NamespaceTable;
use crate::stats::{Stats, Timed};
use ringkv_base::limits::DATABASES;
use ringkv_base::metrics::{Buckets, Kind, Meaning, Report, counter};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// This many namespaces have series of their own: those that this node's clients use first.
pub const NAMED_MAX: usize = 64;
/// The labels of the Redis databases, and of all further namespaces. The name of a namespace has no brackets.
pub const DATABASES_LABEL: &str = "(databases)";
pub const OTHERS_LABEL: &str = "(other)";

static REQUESTS: Meaning = counter("namespace_requests_total", "Requests of this node's clients on all ports, by namespace.");
static ERRORS: Meaning = counter("namespace_errors_total", "Those that were answered with an error, also for lack of rights.");
static TIMES: Meaning =
    Meaning { name: "namespace_request_duration_seconds", help: "As request_duration_seconds, by namespace.", kind: Kind::Histogram };

/// The data that a request is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// The request is about the node, and counts for no namespace.
    #[default]
    Node,
    Namespace(NamespaceId),
    /// A strict namespace, by its volume.
    Volume(u8),
    Databases,
}

impl Target {
    /// What a number of the Redis port stands for now.
    #[inline]
    pub fn of_database(common: &Common, number: u8) -> Target {
        if number >= DATABASES {
            Target::Volume(number)
        } else if common.node.redis().is_merging(number) {
            common.namespaces().behind(number).map_or(Target::Databases, |row| Target::Namespace(row.id))
        } else {
            Target::Databases
        }
    }
}

/// What a core has counted for one label since it last published.
#[derive(Default)]
pub(crate) struct Counters {
    requests: Cell<u64>,
    errors: Cell<u64>,
    pub times: Latencies,
}

impl Counters {
    /// None: nothing was counted.
    fn take(&self) -> Option<Usage> {
        if self.requests.get() == 0 && self.errors.get() == 0 && self.times.is_empty() {
            return None;
        }
        let usage = Usage { requests: self.requests.take(), errors: self.errors.take(), times: self.times.buckets() };
        self.times.clear();
        Some(usage)
    }
}

/// The counters of one core.
#[derive(Default)]
pub struct CoreUsage {
    /// By name. An entry stays while a connection uses it, and until its counts are published.
    namespaces: RefCell<BTreeMap<String, Rc<Counters>>>,
    databases: Rc<Counters>,
    /// Of requests for a namespace that does not exist.
    unknown: Rc<Counters>,
}

impl CoreUsage {
    /// None: the table has no such namespace.
    fn of_namespace(&self, table: &NamespaceTable, target: Target) -> Option<Rc<Counters>> {
        let row = match target {
            Target::Namespace(id) => table.meant_by(id)?,
            Target::Volume(volume) => table.volumes().find(|(other, _)| *other == volume)?.1,
            Target::Node | Target::Databases => return None,
        };
        let known = self.namespaces.borrow().get(&row.name).cloned();
        Some(known.unwrap_or_else(|| self.namespaces.borrow_mut().entry(row.name.clone()).or_default().clone()))
    }
}

/// Counts and times the requests of one connection.
///
/// A native connection calls `begin` for each request, perhaps `time`, and later `end`. A Redis client gets its answers in order, so it
/// calls `count`, `count_error` and `took` for the target that it has now.
#[derive(Default)]
pub struct ConnUsage {
    /// What `counters` are for. None: they are to be looked up again.
    target: Cell<Option<Target>>,
    counters: RefCell<Option<Rc<Counters>>>,
    /// The unanswered requests that have other counters, by id. The connection's limit of requests bounds them.
    apart: RefCell<BTreeMap<u64, Option<Rc<Counters>>>>,
    has_apart: Cell<bool>,
    /// The request whose time is being measured.
    timed: Cell<Option<Timed>>,
}

impl ConnUsage {
    /// Counts a native request. `pending` gives the number of the connection's unanswered requests, with this one.
    #[inline(always)]
    pub fn begin(&self, common: &Common, id: u64, target: Target, pending: impl FnOnce() -> usize) {
        if self.target.get() == Some(target) {
            self.add_requests(1);
        } else {
            self.begin_other(&common.stats.usage, &common.namespaces(), id, target, pending());
        }
    }

    #[inline(never)]
    fn begin_other(&self, core: &CoreUsage, table: &NamespaceTable, id: u64, target: Target, pending: usize) {
        if pending <= 1 + self.apart.borrow().len() {
            self.turn_to(core, table, target);
            return self.add_requests(1);
        }
        // Earlier requests still need the present counters.
        let (_, counters) = look_up(core, table, target);
        counters.iter().for_each(|counters| counters.requests.update(|count| count + 1));
        self.apart.borrow_mut().insert(id, counters);
        self.has_apart.set(true);
    }

    #[inline(never)]
    fn turn_to(&self, core: &CoreUsage, table: &NamespaceTable, target: Target) {
        let (target, counters) = look_up(core, table, target);
        self.target.set(target);
        self.counters.replace(counters);
    }

    #[inline(always)]
    fn add_requests(&self, more: u64) {
        if let Some(counters) = &*self.counters.borrow() {
            counters.requests.update(|count| count + more);
        }
    }

    /// Measures the time of this request, unless that of another one is being measured.
    #[inline(always)]
    pub fn time(&self, id: u64, kind: u16, now: Mono) {
        if self.timed.get().is_none() {
            self.timed.set(Some(Timed { id, kind, since: now }));
        }
    }

    /// Takes the final answer to a native request.
    #[inline(always)]
    pub(crate) fn end(&self, stats: &Stats, id: u64, is_error: bool, now: Mono) {
        if self.has_apart.get() || is_error {
            self.end_rare(stats, id, is_error, now);
        } else {
            self.end_time(stats, id, self.counters.borrow().as_deref(), now);
        }
    }

    #[inline(never)]
    fn end_rare(&self, stats: &Stats, id: u64, is_error: bool, now: Mono) {
        let mut apart = self.apart.borrow_mut();
        let counters = apart.remove(&id).unwrap_or_else(|| self.counters.borrow().clone());
        self.has_apart.set(!apart.is_empty());
        counters.iter().for_each(|counters| counters.errors.update(|count| count + u64::from(is_error)));
        self.end_time(stats, id, counters.as_deref(), now);
    }

    #[inline(always)]
    fn end_time(&self, stats: &Stats, id: u64, counters: Option<&Counters>, now: Mono) {
        if let Some(timed) = self.timed.get().filter(|timed| timed.id == id) {
            stats.took(timed.kind, counters, timed.since, now);
            self.timed.set(None);
        }
    }

    /// Counts commands of a Redis client.
    #[inline]
    pub fn count(&self, common: &Common, target: Target, commands: usize) {
        if self.target.get() != Some(target) {
            self.turn_to(&common.stats.usage, &common.namespaces(), target);
        }
        self.add_requests(commands as u64);
    }

    pub fn count_error(&self, common: &Common, target: Target) {
        self.count(common, target, 0);
        self.counters.borrow().iter().for_each(|counters| counters.errors.update(|count| count + 1));
    }

    /// A Redis client has got the answers to the commands that arrived at `since`.
    #[inline]
    pub fn took(&self, common: &Common, since: Mono) {
        common.stats.took(crate::stats::REDIS, self.counters.borrow().as_deref(), since, common.io.now());
    }
}

/// The counters of a target, and the target itself if they stay right for it. An unknown namespace may be created later.
fn look_up(core: &CoreUsage, table: &NamespaceTable, target: Target) -> (Option<Target>, Option<Rc<Counters>>) {
    match (target, core.of_namespace(table, target)) {
        (Target::Node, _) => (Some(target), None),
        (Target::Databases, _) => (Some(target), Some(core.databases.clone())),
        (_, None) => (None, Some(core.unknown.clone())),
        (_, counters) => (Some(target), counters),
    }
}

/// What was counted for one label.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub requests: u64,
    pub errors: u64,
    pub times: Buckets,
}

impl Usage {
    fn add(&mut self, more: &Usage) {
        self.requests += more.requests;
        self.errors += more.errors;
        self.times.add(&more.times);
    }
}

/// The sums over a node's cores. A series only rises, and ends with its namespace.
#[derive(Default)]
pub(crate) struct NodeUsage {
    named: BTreeMap<String, (NamespaceId, Usage)>,
    databases: Usage,
    others: Usage,
}

impl NodeUsage {
    /// Takes the counts of a core, whose table may be older or newer than those of the other cores.
    pub(crate) fn take_from(&mut self, core: &CoreUsage, table: &NamespaceTable) {
        self.named.retain(|name, (id, _)| !table.is_removed(*id) || table.by_name(name).is_some());
        core.databases.take().iter().for_each(|usage| self.databases.add(usage));
        core.unknown.take().iter().for_each(|usage| self.others.add(usage));
        core.namespaces.borrow_mut().retain(|name, counters| {
            counters.take().iter().for_each(|usage| self.series_of(name, table).add(usage));
            Rc::strong_count(counters) > 1
        });
    }

    fn series_of(&mut self, name: &str, table: &NamespaceTable) -> &mut Usage {
        let Some(row) = table.by_name(name).filter(|_| self.named.len() < NAMED_MAX || self.named.contains_key(name)) else {
            return &mut self.others;
        };
        let (id, usage) = self.named.entry(name.to_owned()).or_default();
        *id = row.id.max(*id);
        usage
    }

    /// All series, with their labels.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &Usage)> {
        let named = self.named.iter().map(|(name, (_, usage))| (name.as_str(), usage));
        named.chain([(DATABASES_LABEL, &self.databases), (OTHERS_LABEL, &self.others)])
    }

    pub(crate) fn report(&self, report: &mut Report) {
        for (label, usage) in self.all() {
            let labels = [("namespace", label)];
            report.count(&REQUESTS, &labels, usage.requests);
            report.count(&ERRORS, &labels, usage.errors);
            if usage.times.count() > 0 {
                report.buckets(&TIMES, &labels, usage.times.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::command::{Compression, Durability, LevelsAsked, NamespaceSpec};

    fn with(table: &NamespaceTable, name: &str) -> NamespaceTable {
        let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
        table.with(&NamespaceSpec { name, default_ttl_ms: 0, durability, compression, levels, replicas: 3 }).unwrap()
    }

    fn target(table: &NamespaceTable, name: &str) -> Target {
        Target::Namespace(table.by_name(name).unwrap().id)
    }

    fn counts(node: &NodeUsage, label: &str) -> Option<(u64, u64)> {
        node.all().find(|(other, _)| *other == label).map(|(_, usage)| (usage.requests, usage.errors))
    }

    #[test]
    fn answers_in_any_order_count_for_the_namespace_of_their_request() {
        let table = with(&NamespaceTable::fresh(Durability::Sync), "shop");
        let (stats, conn, mut node) = (Stats::default(), ConnUsage::default(), NodeUsage::default());
        let targets = [target(&table, "default"), target(&table, "shop"), Target::Node, Target::Databases, Target::Namespace(99)];
        for (id, target) in targets.into_iter().enumerate() {
            conn.begin_other(&stats.usage, &table, id as u64, target, id + 1);
        }
        for (id, is_error) in [(1, true), (2, true), (0, false), (4, true), (3, false)] {
            conn.end(&stats, id, is_error, Mono(0));
        }
        node.take_from(&stats.usage, &table);
        let found = ["default", "shop", DATABASES_LABEL, OTHERS_LABEL].map(|label| counts(&node, label).unwrap());
        assert_eq!((found, conn.has_apart.get()), ([(1, 0), (1, 1), (1, 0), (1, 1)], false));
    }

    #[test]
    fn series_are_bounded_and_a_removed_namespace_frees_its_place() {
        let (cores, mut node) = ([CoreUsage::default(), CoreUsage::default()], NodeUsage::default());
        let use_once = |node: &mut NodeUsage, table: &NamespaceTable, name: &str| {
            for core in &cores {
                ConnUsage::default().begin_other(core, table, 0, target(table, name), 1);
                node.take_from(core, table);
                assert!(core.namespaces.borrow().is_empty());
            }
        };
        let first = NamespaceTable::fresh(Durability::Sync);
        let mut table = first.clone();
        for name in (0..NAMED_MAX + 3).map(|number| number.to_string()) {
            table = with(&table, &name);
            use_once(&mut node, &table, &name);
        }
        assert_eq!((node.all().count(), counts(&node, "0"), counts(&node, OTHERS_LABEL)), (NAMED_MAX + 2, Some((2, 0)), Some((6, 0))));
        node.take_from(&cores[0], &first);
        assert_eq!(counts(&node, "0"), Some((2, 0)), "a core with an old table removes nothing");
        table = table.without("0").unwrap();
        for name in (0..2_000).map(|number| format!("nightly-{number}")) {
            table = with(&table, &name);
            use_once(&mut node, &table, &name);
            assert_eq!(
                (node.all().count(), counts(&node, &name), counts(&node, OTHERS_LABEL)),
                (NAMED_MAX + 2, Some((2, 0)), Some((6, 0)))
            );
            table = table.without(&name).unwrap();
        }
    }
}
