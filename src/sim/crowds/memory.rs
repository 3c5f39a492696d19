//! Checks a node's memory account after a crowd: against its limit, against the allocator, and for leaks.

use super::connection::Checked;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, POOL_IDLE_BYTES_MAX, UNFINISHED_BYTES_FREE};
use ringkv_io::memory::ledger::HeapLedger;
use ringkv_io::sim::{MachineId, World};
use ringkv_runtime::plan::Plan;
use std::sync::Arc;
use std::time::Duration;

/// One holder in each stage may overdraw the account. This covers the largest upload of `habits`, and a value for each other stage.
const OVERDRAFT_BYTES: usize = 6 << 20;
/// Of each engine, outside the account: its memtables, cache and log. Each core and each replica has an engine.
const STORAGE_BYTES: usize = 3 << 20;
/// The ledger counts a buffer's capacity, which may be twice its length.
const CAPACITY_FACTOR: usize = 2;
/// All leases end within this time after the last client has left.
const RELEASED: Duration = Duration::from_secs(15);

pub(crate) struct Node {
    pub machine: MachineId,
    pub plan: Arc<Plan>,
}

impl Node {
    /// A metric, summed over the node's cores.
    pub(crate) fn total(&self, metric: &str) -> usize {
        self.plan.registry.report().total(metric) as usize
    }

    /// The samples of a metric that are not 0, with the value of this label.
    fn samples(&self, metric: &str, label: &str) -> Vec<(String, usize)> {
        let report = self.plan.registry.report();
        report.by_label(metric, label).filter(|(_, value)| *value > 0.0).map(|(name, value)| (name.to_owned(), value as usize)).collect()
    }

    /// Lines for the timeline: the node's memory, and its log.
    pub(crate) fn describe(&self, heap: &HeapLedger) -> impl Iterator<Item = String> {
        let [limit, peak] = ["account_limit_bytes", "account_peak_bytes"].map(|metric| self.total(metric) >> 10);
        let (cores, heap, held) = (self.plan.cores, heap.of(self.machine.0).peak_bytes >> 10, self.samples("account_held_bytes", "stage"));
        let memory = format!("{cores} cores; KiB: limit {limit}, account's peak {peak}, heap's peak {heap}; bytes held: {held:?}");
        std::iter::once(memory).chain(self.plan.registry.take_warnings()).map(|line| format!("node {}: {line}", self.machine.0 + 1))
    }

    pub(crate) fn check(&self, world: &World, heap: &HeapLedger, clients: usize) -> Checked {
        let (node, cores) = (self.machine.0 + 1, usize::from(self.plan.cores));
        let (admitted, allocated) = (self.total("account_peak_bytes"), heap.of(self.machine.0).peak_bytes);
        let free = clients * (CONNECTION_OUT_BYTES_FREE + UNFINISHED_BYTES_FREE);
        let storage = (cores + self.total("partitions")) * STORAGE_BYTES + POOL_IDLE_BYTES_MAX;
        if allocated > CAPACITY_FACTOR * admitted + free + storage {
            return Err(format!("the heap of node {node} grew by {allocated} bytes, and its account held at most {admitted}"));
        }
        let limit = self.total("account_limit_bytes") / cores;
        if limit == 0 {
            return Err(format!("node {node} reports no account"));
        }
        if let Some((core, peak)) = self.samples("account_peak_bytes", "core").iter().find(|(_, peak)| *peak > limit + OVERDRAFT_BYTES) {
            return Err(format!("the account of node {node}, core {core}, held {peak} bytes, and its limit is {limit}"));
        }
        let until = world.now().plus(RELEASED);
        while self.total("account_held_bytes") > 0 {
            if world.now() >= until {
                return Err(format!(
                    "all clients have left, and node {node} still holds {:?}",
                    self.samples("account_held_bytes", "stage")
                ));
            }
            world.run_for(self.plan.publish_every);
        }
        Ok(())
    }
}
