//! What INFO adds up over the cores: the figures of one core at one moment, for whichever core was asked.

use crate::stats::times::{Figure, add_times};
use ringkv_keyspace::capacity::counts::Size;
use ringkv_keyspace::capacity::room::Measured;
use ringkv_keyspace::crossing::tally::Tally;
use ringkv_keyspace::figures::CoreCounters;

/// Memory of a core, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// Data that was written lately, or read.
    pub data: u64,
    /// What finds data on the disk.
    pub indexes: u64,
    /// Answers that clients have not taken yet.
    pub clients: u64,
    /// The samples by which keys are counted, and times of use.
    pub samples: u64,
}

impl Memory {
    pub(crate) fn total(&self) -> u64 {
        self.data + self.indexes + self.clients + self.samples
    }
}

/// The figures of a core, or of several.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// The core or group, if they are of one.
    pub core: u16,
    pub crossings: Tally,
    pub locks: u64,
    pub outbox_rows: u64,
    pub counted: CoreCounters,
    pub sizes: Vec<Size>,
    pub memory: Memory,
    /// See `Room::size`: the greatest of each figure among the databases.
    pub fullest: Measured,
    /// Clients of all nodes. The other counts of clients are about the node that was asked.
    pub all_clients: u64,
    pub clients: u64,
    pub blocked: u64,
    /// Keys at which they wait; those at which somebody waits for what comes to a group, who is told when the key goes.
    pub blocking_keys: u64,
    pub group_keys: u64,
    /// Keys that transactions depend on, and their clients.
    pub watched_keys: u64,
    pub watching: u64,
    pub subscribed: u64,
    /// Clients that keep copies of keys, these keys, and for how many clients in all.
    pub tracking: u64,
    pub tracked_keys: u64,
    pub tracked_items: u64,
    /// Of the log, what no table holds yet, and what is not on the disk yet.
    pub log_bytes: u64,
    pub unsynced: u64,
    /// How long each command took.
    pub times: Vec<(&'static str, Figure)>,
}

impl Facts {
    pub(crate) fn add(&mut self, other: &Facts) {
        self.counted.add(&other.counted);
        self.crossings.add(&other.crossings);
        self.locks += other.locks;
        self.outbox_rows += other.outbox_rows;
        self.sizes.extend(&other.sizes);
        let (memory, more) = (&mut self.memory, other.memory);
        memory.data += more.data;
        memory.indexes += more.indexes;
        memory.clients += more.clients;
        memory.samples += more.samples;
        self.fullest = self.fullest.max(other.fullest);
        self.all_clients += other.all_clients;
        self.clients += other.clients;
        self.blocked += other.blocked;
        self.blocking_keys += other.blocking_keys;
        self.group_keys += other.group_keys;
        self.watched_keys += other.watched_keys;
        self.watching += other.watching;
        self.subscribed += other.subscribed;
        self.tracking += other.tracking;
        self.tracked_keys += other.tracked_keys;
        self.tracked_items += other.tracked_items;
        self.log_bytes += other.log_bytes;
        self.unsynced += other.unsynced;
        add_times(&mut self.times, other.times.clone());
    }
}
