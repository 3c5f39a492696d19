//! MEMORY: what the node's memory is used for. MEMORY USAGE, which is about one key, is with the other commands about keys.

use ringkv_base::metrics::Report;
use ringkv_command::db::{Done, SYNTAX};
use ringkv_io::host;
use ringkv_wire::resp::{Answer, Args};

/// A node that has used more than this part of its memory has little room for peaks.
const FULL: f64 = 0.95;
/// What clients may take in any case.
const CLIENTS_FREE: u64 = 16 << 20;

/// NodeMemory of the whole node, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct NodeMemory {
    /// What the process has.
    resident: u64,
    /// What it may have.
    limit: u64,
    /// Data that was written and is not in tables yet, data that was read, and what finds data on the disk.
    written: u64,
    cached: u64,
    indexes: u64,
}

impl NodeMemory {
    fn of(report: &Report) -> NodeMemory {
        let sum = |names: &[&str]| -> u64 { names.iter().map(|name| report.total(name) as u64).sum() };
        let (written, cached) = (sum(&["memtable_bytes"]), sum(&["cache_bytes", "cell_cache_bytes"]));
        // A node that has just begun has not looked yet.
        let resident: u64 = sum(&["memory_resident_bytes"]);
        NodeMemory {
            resident: resident.max(written + cached),
            limit: sum(&["memory_limit_bytes"]),
            written,
            cached,
            indexes: sum(&["table_memory_bytes"]),
        }
    }

    fn data(&self) -> u64 {
        self.written + self.cached
    }
}

/// The words of MEMORY that are about the whole node. `clients`: bytes that they take; `keys`: how many there are.
pub(crate) fn memory(args: Args<'_>, report: &Report, clients: u64, keys: u64, answer: &mut Answer<'_>) -> Done {
    let memory = NodeMemory::of(report);
    match () {
        () if args.is(1, "stats") => stats(&memory, clients, keys, answer),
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

fn stats(memory: &NodeMemory, clients: u64, keys: u64, answer: &mut Answer<'_>) {
    let overhead = memory.resident.saturating_sub(memory.data());
    let numbers = [
        ("total.allocated", memory.resident),
        ("replication.backlog", 0),
        ("clients.slaves", 0),
        ("clients.normal", clients),
        ("cluster.links", 0),
        ("overhead.total", overhead),
        ("keys.count", keys),
        ("keys.bytes-per-key", memory.data().checked_div(keys).unwrap_or(0)),
        ("dataset.bytes", memory.data()),
        ("ringkv.limit", memory.limit),
        ("ringkv.written", memory.written),
        ("ringkv.cached", memory.cached),
        ("ringkv.indexes", memory.indexes),
    ];
    answer.map(numbers.len() + 1);
    for (name, number) in numbers {
        answer.bulk(name.as_bytes());
        answer.int(number as i64);
    }
    answer.bulk(b"dataset.percentage");
    answer.double(100.0 * memory.data() as f64 / memory.resident.max(1) as f64);
}

fn advice(memory: &NodeMemory, clients: u64) -> String {
    let mut found = Vec::new();
    if memory.limit > 0 && memory.resident as f64 > FULL * memory.limit as f64 {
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
        let memory = NodeMemory { resident: 100 << 20, limit: 200 << 20, ..NodeMemory::default() };
        assert_eq!(advice(&memory, 1), "Nothing to report.");
        assert!(advice(&memory, 30 << 20).contains("tot-mem"));
        assert!(advice(&NodeMemory { limit: 101 << 20, ..memory }, 1).contains("--memory"));
    }
}
