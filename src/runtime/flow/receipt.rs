//! A receipt stands for a commit. What was committed is safe once its receipt is fulfilled: then its answer may be sent, and with it
//! messages, events of keys, and what waiting clients were given.
//!
//! On a node by itself, a receipt is fulfilled when the log has the commit on disk. In a cluster a majority must have it, and this node
//! must hold the leader's lease. Sequences of the log are compared here and in `commits` only.

use ringkv_engine::{Engine, EngineError, Seq};
use ringkv_io::Io;
use std::time::Duration;

/// How often a wait for replicas looks how many have a commit.
pub const COPIES_EVERY: Duration = Duration::from_millis(1);

/// See the module. The later of two receipts stands for both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receipt(Seq);

impl Receipt {
    /// Of something that is safe already, or that nobody has to wait for.
    pub const FULFILLED: Receipt = Receipt(0);
    /// Of something that will never be safe, because the log has failed: all receipts come before it.
    pub(crate) const LAST: Receipt = Receipt(Seq::MAX);

    /// Of what the engine wrote or read, by the sequence that it gave.
    pub fn of(seq: Seq) -> Receipt {
        Receipt(seq)
    }

    /// Of everything that was committed so far.
    pub fn of_all(engine: &Engine) -> Receipt {
        Receipt(engine.last())
    }

    /// For an answer that may show any key. It waits only for a replicated log, where another leader could contradict it.
    pub fn of_shown(engine: &Engine) -> Receipt {
        if engine.has_journal() { Receipt::of_all(engine) } else { Receipt::FULFILLED }
    }

    /// Of both.
    #[must_use]
    #[inline]
    pub fn and(self, other: Receipt) -> Receipt {
        self.max(other)
    }

    #[inline]
    pub fn is_fulfilled(self, engine: &Engine) -> bool {
        self.0 <= engine.durable() && engine.has_lease()
    }

    /// It is fulfilled, and on disk. In a cluster under `interval`, it is fulfilled before that.
    pub fn is_synced(self, engine: &Engine) -> bool {
        self.0 <= engine.synced() && engine.has_lease()
    }

    /// Waits until it `is_synced`.
    ///
    /// # Errors
    /// The log has failed: it never will be.
    pub async fn synced(self, engine: &Engine) -> Result<(), EngineError> {
        engine.wait_synced(self.0).await
    }

    /// How many other nodes have the commit on disk, and how many keep copies.
    pub fn copies(self, engine: &Engine) -> (usize, usize) {
        engine.journal().map_or((0, 0), |journal| journal.copies(self.0))
    }

    /// Waits until so many other nodes have the commit on disk, or all that keep copies.
    pub async fn copied(self, engine: &Engine, io: &Io, wanted: usize) {
        while matches!(self.copies(engine), (have, all) if have < wanted.min(all)) && !io.is_shutting_down() {
            io.sleep(COPIES_EVERY).await;
        }
    }

    /// Waits until it is fulfilled.
    ///
    /// # Errors
    /// The log has failed: it never will be.
    pub async fn fulfilled(self, engine: &Engine) -> Result<(), EngineError> {
        engine.wait_durable(self.0).await
    }
}
