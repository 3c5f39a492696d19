//! What the node's memory is used for: the command MEMORY, and the figures of INFO. MEMORY USAGE is with the other commands about keys.
//!
//! Dashboards divide `used_memory` by `maxmemory`, and expect evictions or refused writes at 1. Here `maxmemory` bounds the size of each
//! database, in memory and on disk. So with a limit, `used_memory` is the size of the fullest one. Without, it is the memory in use.
//!
//! They also expect that fragmentation far above 1 is waste, and below 1 is swap. A node fills its `--memory` with caches on purpose. So
//! only what it holds beyond that counts as fragmentation.

use crate::Redis;
use crate::stats::facts::Facts;
use ringkv_base::metrics::Report;
use ringkv_command::db::{Done, SYNTAX};
use ringkv_io::host;
use ringkv_io::host::usage::usage;
use ringkv_runtime::stats::BEYOND_LIMIT_BYTES;
use ringkv_wire::resp::{Answer, Args};

/// What clients may take in any case.
const CLIENTS_FREE: u64 = 16 << 20;

/// See the module. All in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryUse {
    pub used: u64,
    pub peak: u64,
    /// The part of `used` that is data.
    pub dataset: u64,
    /// What the process has.
    pub resident: u64,
    /// `--memory`; 0: unknown.
    pub limit: u64,
}

impl MemoryUse {
    pub(super) fn of(redis: &Redis, facts: &Facts) -> MemoryUse {
        let (resident, limit) = (usage().resident_bytes, redis.common.node.memory_limit_bytes());
        if redis.shared.limit.get().bytes_max > 0 {
            let size = facts.fullest;
            return MemoryUse { used: size.bytes, peak: size.peak_bytes, dataset: size.bytes, resident, limit };
        }
        let used = facts.memory.total();
        MemoryUse { used, peak: facts.counted.peak_bytes.max(used), dataset: facts.memory.data, resident, limit }
    }

    /// What the process has beyond what it may have.
    pub(super) fn excess_bytes(&self) -> u64 {
        if self.limit == 0 { 0 } else { self.resident.saturating_sub(self.limit + BEYOND_LIMIT_BYTES) }
    }

    pub(super) fn fragmentation(&self) -> f64 {
        1.0 + self.excess_bytes() as f64 / (self.limit + BEYOND_LIMIT_BYTES) as f64
    }
}

/// The words of MEMORY that are about the whole node. `clients`: bytes that they take.
pub(crate) fn memory(redis: &Redis, args: Args<'_>, facts: &Facts, clients: u64, answer: &mut Answer<'_>) -> Done {
    let memory = MemoryUse::of(redis, facts);
    let keys = facts.sizes.iter().map(|size| size.keys).sum();
    match () {
        () if args.is(1, "stats") => stats(&memory, &redis.common.node.report(), clients, keys, answer),
        () if args.is(1, "doctor") => answer.text(&advice(&memory, clients)),
        () if args.is(1, "malloc-stats") => answer.bulk(b"Stats not supported for the current allocator"),
        () if args.is(1, "purge") => {
            host::give_memory_back();
            answer.ok();
        }
        () => return Err(SYNTAX.into()),
    }
    Ok(())
}

fn stats(memory: &MemoryUse, report: &Report, clients: u64, keys: u64, answer: &mut Answer<'_>) {
    let figure = |name| report.total(name) as u64;
    let numbers = [
        ("peak.allocated", memory.peak),
        ("total.allocated", memory.used),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", clients),
        ("cluster.links", 0),
        ("overhead.total", memory.used - memory.dataset),
        ("keys.count", keys),
        ("keys.bytes-per-key", memory.dataset.checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", memory.dataset),
        ("ringkv.limit", memory.limit),
        ("ringkv.written", figure("memtable_bytes")),
        ("ringkv.cached", figure("cache_bytes") + figure("cell_cache_bytes")),
        ("ringkv.indexes", figure("table_memory_bytes")),
    ];
    answer.map(numbers.len() + 1);
    for (name, number) in numbers {
        answer.bulk(name.as_bytes());
        answer.int(number as i64);
    }
    answer.bulk(b"dataset.percentage");
    answer.double(100.0 * memory.dataset as f64 / memory.used.max(1) as f64);
}

fn advice(memory: &MemoryUse, clients: u64) -> String {
    let mut found = Vec::new();
    if memory.excess_bytes() > 0 {
        found.push(format!(
            "The node has {} MiB of the {} MiB that it may have. Give it more with --memory, or let it store less.",
            memory.resident >> 20,
            memory.limit >> 20
        ));
    }
    if clients > CLIENTS_FREE && clients > memory.resident / 4 {
        found.push(format!(
            "Clients hold {} MiB, a quarter of all or more. CLIENT LIST shows in tot-mem which ones; they read their answers slowly.",
            clients >> 20
        ));
    }
    if found.is_empty() { "Nothing to report.".to_owned() } else { found.join("\n") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_what_takes_too_much() {
        let memory = MemoryUse { resident: 100 << 20, limit: 200 << 20, ..MemoryUse::default() };
        assert_eq!(advice(&memory, 1), "Nothing to report.");
        assert!(advice(&memory, 30 << 20).contains("tot-mem"));
        let bloated = MemoryUse { limit: 16 << 20, ..memory };
        assert!(advice(&bloated, 1).contains("--memory"));
        assert_eq!((memory.fragmentation(), bloated.fragmentation()), (1.0, 1.25));
    }
}
