//! Removes the free segments that a log will not need soon.

use super::segments::Segment;
use super::{Inner, State, Wal, WalConfig};
use crate::is_disk_full;
use crate::lsm::tables::FREED_BYTES;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_io::Class;

/// A log is quiet while it writes less than 1 / this of a segment, and its current segment has that much left.
const QUIET_PART: u64 = 8;

impl State {
    pub(super) fn is_quiet(&self, config: &WalConfig) -> bool {
        let (pending, left) = (self.pending_bytes as u64, u64::from(self.ring.left_blocks()) * BLOCK_BYTES as u64);
        self.stats.written_bytes + pending < self.quiet_until_bytes && left > pending + config.segment_bytes as u64 / QUIET_PART
    }

    fn take_surplus(&mut self, config: &WalConfig, expected_bytes: u64) -> Vec<Segment> {
        // Queued records may count on the free segments, and a full disk would not give them back.
        if !self.pending.is_empty() || self.disk_full || self.held || self.closing || self.stopped.is_some() {
            return Vec::new();
        }
        let segment_bytes = config.segment_bytes as u64;
        if config.begins_short && expected_bytes < segment_bytes / QUIET_PART {
            self.quiet_until_bytes = self.stats.written_bytes + segment_bytes / QUIET_PART;
        }
        self.ring.release(self.ring.released);
        let spare = if self.is_quiet(config) { 0 } else { 1 + expected_bytes / segment_bytes };
        (spare..self.ring.free.len() as u64).filter_map(|_| self.ring.take_free()).collect()
    }
}

impl Inner {
    /// A file is removed in steps, and a shortened segment would be damage. So it first gets a name that recovery ignores.
    async fn remove(&self, segment: Segment) -> std::io::Result<()> {
        let ignored = segment.path.with_extension("new");
        self.io.rename(&segment.path, &ignored).await?;
        self.io.sync_dir(&self.dir).await?;
        self.io.remove_in_steps(&ignored, FREED_BYTES).await
    }
}

impl Wal {
    /// The bytes of all groups that were replayed or written since the start.
    pub(crate) fn logged_bytes(&self) -> u64 {
        let state = self.inner.state.borrow();
        state.replayed_bytes + state.stats.written_bytes
    }

    /// How many segments have records that are not in tables, or are being written.
    pub(crate) fn segments_in_use(&self) -> usize {
        let ring = &mut self.inner.state.borrow_mut().ring;
        ring.release(ring.released);
        ring.segments.len() - ring.free.len()
    }

    /// Removes the free segments of a closed log, except those that a quiet log has. After an error, the next start finds the rest.
    pub(crate) fn remove_free(&self) -> impl Future<Output = ()> + use<> {
        let (inner, mut state) = (self.inner.clone(), self.inner.state.borrow_mut());
        assert!(state.ended, "an open log may need its free segments");
        let spare = usize::from(!inner.config.begins_short || state.ring.current.is_none());
        let free = if state.disk_full || state.held { 0 } else { state.ring.free.len() };
        let surplus = Vec::from_iter((spare..free).filter_map(|_| state.ring.take_free()));
        async move {
            for segment in surplus {
                if inner.remove(segment).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Keeps free segments for so many bytes, and removes the others in the background. Returns whether there were any.
    pub(crate) fn trim(&self, expected_bytes: u64) -> bool {
        let inner = self.inner.clone();
        let surplus = inner.state.borrow_mut().take_surplus(&inner.config, expected_bytes);
        if surplus.is_empty() {
            return false;
        }
        drop(self.inner.io.spawn(Class::Background, async move {
            // The next start finds a segment that stays.
            for segment in surplus.into_iter().take_while(|_| !inner.state.borrow().closing) {
                if let Err(error) = inner.remove(segment).await
                    && !is_disk_full(&error)
                {
                    return inner.stop(format!("removing a segment of the log: {error}"));
                }
            }
        }));
        true
    }
}
