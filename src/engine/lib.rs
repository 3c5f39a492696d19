//! The storage engine of one core: an LSM tree with a write-ahead log, memtables and SSTables. It stores versioned cells. Two cells of one
//! place are joined by their versions, so writes may arrive in any order.
//!
//! The main types are:
//!
//! - [`folder::recover::NodeStore`]: the node's data folder, which the engines of all cores share.
//! - [`Engine`]: one core's engine, set up by an [`EngineConfig`]. It belongs to one thread.
//! - [`Batch`]: cells that are written atomically, as one log record.
//! - [`KeyRef`]: a key with its namespace and token.
//!
//! They are called in this order:
//!
//! 1. `NodeStore::open` opens the folder, and each core recovers its data with `Engine::open`. `NodeStore::commit` then allows writes.
//! 2. A writer takes a version from `Engine::stamp`, fills a `Batch`, and calls `Engine::write`. The cells are visible at once, and durable
//!    when `Engine::wait_durable` returns.
//! 3. A reader tries `Engine::peek`, which uses only memory, and calls `Engine::read` if that needs the disk.
//! 4. Flushes, compactions and expiry run in the background until `Engine::close`.
//!
//! The module `format` defines every byte on disk; `docs/internals/format.md` is its reference.
//!
//! This crate is internal to ringkv and has no stable API.

pub mod compaction;
mod damage;
mod figures;
pub mod folder;
pub mod format;
pub mod fuzz;
pub mod hint_log;
pub mod in_place;
mod lsm;
pub mod memory;
pub mod offline;
pub mod reading;
pub mod space;
pub mod store;
pub mod table;
#[cfg(test)]
mod test_core;
pub mod wal;

pub use damage::{Care, Condition, LostRange};
pub use store::batch::{Admission, Batch, KeyRef};
pub use store::deltas::MissingBases;
pub use store::frozen::Frozen;
pub use store::ingest::Ingest;
pub use store::read::{PREFETCH_MAX, Value, Wanted, Whole};
pub use store::versions::Versions;
pub use store::{Engine, EngineConfig};
pub use table::stats::Cause;

use ringkv_base::codec::Malformed;
use ringkv_io::disk::trouble::explain;

/// A sequence of the write-ahead log: dense, from 1; 0 is nothing.
pub type Seq = u64;

/// The namespaces with the rows of the change feed. They are read once, so no cache keeps them, and voiding them empties no cache.
pub const FEED_NAMESPACES: std::ops::Range<ringkv_base::record::NamespaceId> = 8000..8008;

/// Bugs that the simulator must find. They come only from `Io::planted`, so a serving node has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// The log is written without sync.
    SyncSkipped,
    /// A torn group at the log's end is taken for a whole one.
    TornTailAccepted,
    /// A tombstone goes although older cells lie below it.
    TombstoneDroppedEarly,
    /// After a restart the clock starts where the wall clock stands.
    ClockRestartedLow,
    /// A time to live counts from the hybrid clock, however far that is ahead of the wall clock.
    TtlFromHybridClock,
    /// What a merge has consumed of a table goes back to the file system although somebody still reads there.
    FrontGivenBackEarly,
    /// Where others write to a key, a reader sees a value older than the last durable one.
    StaleCellShown,
    /// After a restart, nodes of collections lack the changes that only rows of changes have.
    ChangesForgotten,
    /// An outbox row goes to its host before it is durable.
    DeliversEarly,
    /// After a restart, a host stores an outbox row again.
    DeliversTwice,
    /// Every value whose deadline in a table has passed counts as garbage, also one that was renewed.
    RenewedCountsAsDead,
    /// A log may end before the record that `LOG-END` or `STANDING` names (rule I6).
    LogEndUnknown,
    /// A sector of a table that cannot be read stays an error of the disk, and is never mended (rule I7).
    BadSectorIsNoDamage,
}

/// Why the engine could not do what it was asked.
#[derive(Debug)]
pub enum EngineError {
    Io(std::io::Error),
    /// Bytes on disk are not what was written: the file and where in it.
    Corrupt {
        file: String,
        offset: u64,
        what: String,
    },
    /// The answer may depend on cells that were in a bad block.
    Lost(LostRange),
    /// No room; reads and deletes go on.
    DiskFull,
    /// A sync failed earlier: this shard acknowledges nothing any more.
    Stopped(String),
    /// A bound is reached; try later.
    Overloaded,
    /// At or below its vnode's floor: what it is about may have been forgotten.
    Superseded,
    /// One atomic write that does not fit into the log.
    TooLarge,
    /// Too new for this build: the file and which feature.
    Unsupported {
        file: String,
        what: String,
    },
}

/// The disk, or the quota, has no room.
fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

impl EngineError {
    /// There was no room on the disk, whoever found that.
    pub fn is_disk_full(&self) -> bool {
        match self {
            EngineError::DiskFull => true,
            EngineError::Io(error) => is_disk_full(error),
            _ => false,
        }
    }

    pub fn is_damage(&self) -> bool {
        matches!(self, EngineError::Corrupt { .. } | EngineError::Lost(_))
    }

    /// The error in words for the operator, with whatever the host tells about the file.
    pub fn explain(&self) -> String {
        match self {
            EngineError::Io(error) => explain(error),
            other => other.to_string(),
        }
    }

    pub fn corrupt(file: &str, offset: u64, what: Malformed) -> EngineError {
        EngineError::Corrupt { file: file.to_owned(), offset, what: what.0.to_owned() }
    }
}

impl From<std::io::Error> for EngineError {
    fn from(error: std::io::Error) -> EngineError {
        EngineError::Io(error)
    }
}

impl std::fmt::Display for EngineError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EngineError::Io(error) => write!(f, "{error}"),
            EngineError::Corrupt { file, offset, what } => write!(f, "{file} at {offset}: {what}"),
            EngineError::Lost(range) => write!(f, "damage on disk has cost this node {range}; see ringkv cluster damage"),
            EngineError::DiskFull => f.write_str("the disk is full"),
            EngineError::Stopped(why) => write!(f, "this shard stopped acknowledging: {why}"),
            EngineError::Overloaded => f.write_str("overloaded"),
            EngineError::Superseded => f.write_str("older than what this shard remembers"),
            EngineError::TooLarge => f.write_str("one write larger than the log takes"),
            EngineError::Unsupported { file, what } => write!(f, "{file} needs {what}, which this build does not know"),
        }
    }
}

impl std::error::Error for EngineError {}
