//! Writes that replicas have missed, as a core keeps them. `handoff` sends them.

use ringkv_base::codec::Reader;
use ringkv_base::limits::{HINT_LOG_BYTES_MAX, HINT_SEGMENT_BYTES};
use ringkv_base::time::Mono;
use ringkv_cluster::repair::hints::{Figures, HintRecord, Hints, Limits};
use ringkv_engine::EngineError;
use ringkv_engine::format::Identity;
use ringkv_engine::hint_log::{HintLog, HintLogConfig};
use ringkv_io::Io;
use ringkv_peers::links::Link;
use ringkv_wire::peer::{Message, Refusal};
use std::cell::RefCell;
use std::path::Path;

/// All hints of one core.
pub struct Handoff {
    pub(crate) hints: RefCell<Hints>,
    pub(crate) log: HintLog,
}

impl Handoff {
    /// Opens the log in a shard's folder; what it holds is to be sent.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn open(io: &Io, dir: &Path, identity: Identity, memory_bytes: usize, seed: u64) -> Result<Handoff, EngineError> {
        let mut hints = Hints::new(Limits::of_core(memory_bytes), seed);
        let config = HintLogConfig { identity, segment_bytes: HINT_SEGMENT_BYTES, bytes_max: HINT_LOG_BYTES_MAX };
        let mut found = |number, bytes: &[u8]| match HintRecord::decode(&mut Reader::new(bytes)) {
            Ok(record) => record.number == number && hints.restore(record.peer, number, bytes.len(), record.written_ms).is_ok(),
            Err(_) => false,
        };
        let log = HintLog::open(io, dir, config, &mut found).await?;
        Ok(Handoff { hints: RefCell::new(hints), log })
    }

    pub fn figures(&self) -> Figures {
        self.hints.borrow().figures()
    }

    /// A replica answered to a hint.
    pub(crate) fn on_answer(&self, now: Mono, link: &Link, number: u64, message: &Message<'_>) {
        let is_over = match message {
            Message::Stored { .. } => true,
            // It will not take it tomorrow either; repair and forgetting see to what is left.
            Message::Refused { why } => matches!(why, Refusal::Fenced | Refusal::NotReplica | Refusal::ClockAhead { .. }),
            _ => false,
        };
        if is_over {
            self.finish(now, link.at.node, number);
        }
    }

    pub(crate) fn finish(&self, now: Mono, peer: u64, number: u64) {
        if self.hints.borrow_mut().done(now, peer, number) {
            self.log.done(number);
        }
    }

    /// The link to a peer broke.
    pub fn lost(&self, now: Mono, peer: u64) {
        self.hints.borrow_mut().lost(now, peer);
    }
}
