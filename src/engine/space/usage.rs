//! Follows how many bytes the live rows of some namespaces take in one vnode. `maxmemory` is compared with that.
//!
//! Every write changes a `SizeSample`. Rows that were stored earlier are read once, a page at a time. Until that count ends, the size is
//! too low, never too high.

use crate::EngineError;
use crate::format::{parse_place, place_namespace_token};
use crate::space::size_sample::{Change, SizeSample};
use crate::store::batch::KeyRef;
use crate::store::{Core, Engine};
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Token, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_io::Boxed;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// What a row counts beside its key and value: about what its token, version and lengths take.
pub const ROW_BYTES: usize = 32;
const PAGE_ROWS: usize = 1024;
/// A page is read again if more writes than this came while it was read.
const MEANWHILE_MAX: usize = 64 * 1024;
const BULK_PAUSE: Duration = Duration::from_millis(5);

/// Made by `Engine::follow_usage`. Call `Engine::count_page` until it `is_counted`. The engine stops following when this is dropped.
pub struct Usage {
    namespaces: Vec<NamespaceId>,
    vnode: u32,
    sample: RefCell<SizeSample>,
    /// Where the count goes on: an index into `namespaces`, and a token.
    cursor: Cell<(usize, Token)>,
    counted_bytes: Cell<u64>,
    /// The writes since the current page was begun.
    meanwhile: RefCell<Option<Vec<(u64, Change)>>>,
}

/// A token has 50 bits of its key's hash, which is enough to tell the rows of a sample apart.
fn name_of(namespace: NamespaceId, token: Token) -> u64 {
    token ^ u64::from(namespace).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

/// What a head cell counts.
pub(crate) fn row_bytes(key_bytes: usize, cell: &Record<'_>) -> usize {
    let value_bytes = match cell.body {
        Body::Bytes(bytes) | Body::Collection { context: bytes, .. } => bytes.len(),
        Body::Chunked { len } => len as usize,
        Body::Tombstone | Body::Silent => 0,
    };
    ROW_BYTES + key_bytes + value_bytes
}

impl Usage {
    fn change(&self, name: u64, change: Change, now_ms: WallMs) {
        self.sample.borrow_mut().change(name, change, now_ms);
        let mut meanwhile = self.meanwhile.borrow_mut();
        match &mut *meanwhile {
            Some(changes) if changes.len() < MEANWHILE_MAX => changes.push((name, change)),
            _ => *meanwhile = None,
        }
    }

    fn restart(&self) {
        self.sample.borrow_mut().clear();
        self.cursor.set((0, 0));
        self.counted_bytes.set(0);
        self.meanwhile.take();
    }

    pub fn is_counted(&self) -> bool {
        self.cursor.get().0 == self.namespaces.len()
    }

    /// The bytes of the rows that the count has read.
    pub fn counted_bytes(&self) -> u64 {
        self.counted_bytes.get()
    }

    /// Counts again if the data was once so much larger than `limit` that the error is too large.
    pub fn renew_for(&self, limit: u64, now_ms: WallMs) {
        if self.is_counted() && self.sample.borrow().is_worn(limit, now_ms) {
            self.restart();
        }
    }

    /// The bytes of all live rows, for a comparison with `limit`. It takes time in proportion to the sample.
    pub fn bytes(&self, limit: u64, now_ms: WallMs) -> u64 {
        let sample = self.sample.borrow();
        let total = sample.total(now_ms);
        total.saturating_sub(sample.doubt(total, limit))
    }

    /// What a row adds to `bytes`. For a small row, that is right only on average.
    pub fn weight(&self, key: KeyRef<'_>) -> u64 {
        self.sample.borrow().weight(name_of(key.namespace, key.token))
    }

    /// Stops counting a row that is about to be deleted.
    pub fn doom(&self, key: KeyRef<'_>) {
        self.sample.borrow_mut().doom(name_of(key.namespace, key.token));
    }

    /// Counts a value that the caller has changed without writing its row.
    pub fn set(&self, key: KeyRef<'_>, value_bytes: usize, deadline_ms: WallMs, now_ms: WallMs) {
        let change = Change::Stored { bytes: ROW_BYTES + key.key.len() + value_bytes, deadline_ms };
        self.sample.borrow_mut().change(name_of(key.namespace, key.token), change, now_ms);
    }

    pub fn memory_bytes(&self) -> usize {
        self.sample.borrow().memory_bytes()
    }
}

impl Core {
    /// Notes a cell that is newer than all others of its place.
    #[inline]
    pub(crate) fn note_usage(&self, place: &[u8], cell: &Record<'_>) {
        if !self.usages.borrow().is_empty() {
            self.change_usage(place, cell);
        }
    }

    #[inline(never)]
    fn change_usage(&self, place: &[u8], cell: &Record<'_>) {
        let (namespace, token) = place_namespace_token(place);
        let is_its = |usage: &Rc<Usage>| usage.namespaces.contains(&namespace) && usage.vnode == vnode_of(token, self.store.vnodes());
        let Some(usage) = self.usages.borrow().iter().filter_map(Weak::upgrade).find(is_its) else { return };
        let Some(head) = parse_place(place).ok().filter(|place| place.kind == Kind::Head) else { return };
        // Each zero of a key is escaped with one more byte.
        let key_bytes = head.escaped_key.iter().filter(|byte| **byte != 0).count();
        let change = match cell.body {
            Body::Tombstone => Change::Deleted,
            Body::Silent => Change::Deadline(cell.expiry.deadline_ms),
            _ => Change::Stored { bytes: row_bytes(key_bytes, cell), deadline_ms: cell.expiry.deadline_ms },
        };
        usage.change(name_of(namespace, token), change, self.io.wall_ms());
    }

    /// Counts again wherever rows have changed without `note_usage`.
    pub(crate) fn recount_usage(&self, has_changed: impl Fn(NamespaceId, u32) -> bool) {
        for usage in self.usages.borrow().iter().filter_map(Weak::upgrade) {
            if usage.namespaces.iter().any(|namespace| has_changed(*namespace, usage.vnode)) {
                usage.restart();
            }
        }
    }
}

impl Engine {
    /// Begins to follow these namespaces of a vnode, in place of any earlier `Usage` of them. Their writes must come in order.
    pub fn follow_usage(&self, namespaces: &[NamespaceId], vnode: u32) -> Rc<Usage> {
        let usage = Rc::new(Usage {
            namespaces: namespaces.to_vec(),
            vnode,
            sample: RefCell::new(SizeSample::new(self.core.config.hash_seed)),
            cursor: Cell::default(),
            counted_bytes: Cell::default(),
            meanwhile: RefCell::default(),
        });
        let mut usages = self.core.usages.borrow_mut();
        usages.retain(|other| other.upgrade().is_some_and(|other| other.vnode != vnode || other.namespaces != namespaces));
        usages.push(Rc::downgrade(&usage));
        usage
    }

    /// Counts the next rows. Only one task at a time may call this for a `Usage`.
    ///
    /// # Errors
    /// As `scan_cells`.
    pub fn count_page<'a>(&'a self, usage: &'a Usage) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async move {
            let io = &self.core.io;
            // The sample has a bulk write before a scan can see it.
            while self.core.showing.get() > 0 {
                io.sleep(BULK_PAUSE).await;
            }
            let (at, from) = usage.cursor.get();
            let Some(&namespace) = usage.namespaces.get(at) else { return Ok(()) };
            usage.meanwhile.replace(Some(Vec::new()));
            let page = self.scan_heads(namespace, usage.vnode, from, PAGE_ROWS, io.wall_ms()).await;
            let (Some(meanwhile), (heads, next)) = (usage.meanwhile.take(), page?) else { return Ok(()) };
            for head in heads {
                usage.counted_bytes.update(|bytes| bytes + head.bytes as u64);
                let change = Change::Stored { bytes: head.bytes, deadline_ms: head.deadline_ms };
                usage.change(name_of(namespace, head.token), change, io.wall_ms());
            }
            for (name, change) in meanwhile {
                usage.change(name, change, io.wall_ms());
            }
            usage.cursor.set(next.map_or((at + 1, 0), |token| (at, token)));
            Ok(())
        })
    }
}
