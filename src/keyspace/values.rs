//! The settings that code reads, in plain cells. `front` has the table of all settings, with their names, bounds and defaults.

use ringkv_command::db::Compact;
use ringkv_wire::command::Durability;
use std::cell::Cell;

/// What code of a core reads. A number is as the setting has it; `yes` is 1, and one of several words is its place among them.
#[derive(Default)]
pub struct SettingValues {
    /// When a write is acknowledged: 1: on disk.
    pub appendfsync: Cell<i64>,
    pub busy_reply_ms: Cell<i64>,
    pub eviction_samples: Cell<i64>,
    pub hash_entries_max: Cell<i64>,
    pub hash_value_max: Cell<i64>,
    pub hll_sparse_bytes_max: Cell<i64>,
    /// Clients without a request for so long are disconnected; 0: never.
    pub idle_seconds: Cell<i64>,
    pub intset_entries_max: Cell<i64>,
    pub latency_threshold_ms: Cell<i64>,
    /// Whether times of commands are kept for LATENCY HISTOGRAM and INFO.
    pub latency_tracking: Cell<i64>,
    pub lfu_decay_minutes: Cell<i64>,
    pub lfu_log_factor: Cell<i64>,
    /// Elements, or one of five sizes in bytes as a negative number.
    pub list_size_max: Cell<i64>,
    pub output_limits: Cell<OutputLimits>,
    pub query_bytes_max: Cell<i64>,
    /// `replica-serve-stale-data`.
    pub serves_stale: Cell<i64>,
    pub set_entries_max: Cell<i64>,
    pub set_value_max: Cell<i64>,
    pub slowlog_len_max: Cell<i64>,
    /// Negative: no command is kept.
    pub slowlog_slower_us: Cell<i64>,
    pub stream_entries_max: Cell<i64>,
    pub tracking_keys_max: Cell<i64>,
    pub zset_entries_max: Cell<i64>,
    pub zset_value_max: Cell<i64>,
}

impl SettingValues {
    /// What `appendfsync` asks for.
    pub fn durability(&self) -> Durability {
        if self.appendfsync.get() == 1 { Durability::Sync } else { Durability::Interval }
    }

    /// Up to where collections count as small.
    pub(crate) fn compact(&self) -> Compact {
        Compact {
            hash: (self.hash_entries_max.get() as u64, self.hash_value_max.get() as usize),
            set: (self.set_entries_max.get() as u64, self.set_value_max.get() as usize),
            sorted_set: (self.zset_entries_max.get() as u64, self.zset_value_max.get() as usize),
            numbers: self.intset_entries_max.get() as u64,
            list: self.list_size_max.get(),
        }
    }
}

/// What answers that a client does not read may take before it is disconnected. 0: no such limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimit {
    pub hard_bytes: u64,
    /// So much for `soft_seconds` without a break.
    pub soft_bytes: u64,
    pub soft_seconds: u64,
}

/// The same for each class of clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}
