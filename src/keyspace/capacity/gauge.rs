//! What `size` remembers of a part between two measurements, and how far writers may run ahead of its count.

use ringkv_base::time::{Mono, WallMs};
use ringkv_engine::Seq;
use ringkv_engine::space::usage::Usage;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// After a start, this much is counted before a size is told. That takes a fraction of a second.
const COUNTED_FIRST_BYTES: u64 = 64 << 20;
/// While a larger part is counted, writers may add 1 / `UNCOUNTED_PART` of the limit, and 1 / `COUNT_LEAD` of what is counted.
const UNCOUNTED_PART: u64 = 64;
const COUNT_LEAD: u64 = 32;

/// Changes with each write: the engine's last record, and `Gauge::bulk_writes`.
pub(crate) type WriteMark = (Seq, u64);

/// The state of a part's measurement. It is empty while there is no limit.
#[derive(Default)]
pub struct Gauge {
    pub(crate) usage: RefCell<Option<Rc<Usage>>>,
    /// While the rows on disk are counted: the bytes that were written since that began.
    pub(crate) written_in_count: Cell<Option<u64>>,
    pub(crate) is_awaited: Cell<bool>,
    /// Raised after each page of the count.
    pub(crate) progress: Signal,
    /// The nodes of collections that expired before this no longer count.
    pub(crate) ended_before_ms: Cell<WallMs>,
    /// The last size, with its time.
    pub(crate) last: Cell<Option<(u64, Mono, WriteMark)>>,
    /// The writes of this part that have bypassed the log.
    pub(crate) bulk_writes: Cell<u64>,
}

impl Gauge {
    pub fn memory_bytes(&self) -> usize {
        self.usage.borrow().as_ref().map_or(0, |usage| usage.memory_bytes())
    }

    /// Forgets everything. The next measurement counts again.
    pub(crate) fn reset(&self) {
        self.usage.take();
        self.last.take();
    }

    #[inline]
    pub(crate) fn wrote(&self, bytes: u64) {
        self.written_in_count.update(|written| written.map(|written| written + bytes));
    }

    /// Whether writers must wait for the count. `share` is this part's share of the limit.
    pub(crate) fn is_behind(&self, share: u64) -> bool {
        self.written_in_count.get().is_some_and(|written| {
            let wanted = COUNTED_FIRST_BYTES.max(written.saturating_sub(share / UNCOUNTED_PART) * COUNT_LEAD);
            self.usage.borrow().as_ref().is_some_and(|usage| usage.counted_bytes() < wanted)
        })
    }
}
