//! An engine's data as it was at one moment, while writes, flushes and compactions go on.
//!
//! Sealed memtables and trees never change, so it is enough to hold on to them. Until the `Frozen` is dropped, its memtables stay in
//! memory, and its tables stay on disk even if a compaction has replaced them.

use crate::EngineError;
use crate::folder::snapshot::Image;
use crate::format::parse_cell;
use crate::memory::memtable::{Memtable, MemtableConfig};
use crate::store::Engine;
use crate::store::batch::KeyRef;
use crate::store::read::{Lookup, ReadCell, Whole, join_memtables, read_chunks};
use crate::store::scan::{Head, HeadScan, Need};
use ringkv_base::codec::Malformed;
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Token};
use ringkv_base::time::WallMs;
use ringkv_io::Boxed;
use std::path::Path;
use std::rc::Rc;

/// A copy of so many bytes of small cells takes a few milliseconds.
const COPIED_BYTES_MAX: usize = 1 << 20;
const COPY_CHUNK_BYTES: usize = 64 * 1024;

/// See the module.
pub struct Frozen {
    pub(crate) engine: Engine,
    pub(crate) image: Image,
}

impl Engine {
    /// The data of this moment, durable or not. A `flush` before it keeps the memory small that it holds.
    ///
    /// Returns `None` if the memtable cannot be sealed now, because flushes are behind.
    pub fn freeze(&self) -> Option<Frozen> {
        let core = &self.core;
        (!self.is_voiding() && core.seal()).then(|| {
            let memtables = core.mems.borrow().sealed.iter().map(|sealed| (sealed.table.clone(), sealed.last)).collect();
            Frozen { engine: self.clone(), image: Image { memtables, ..core.tables.image() } }
        })
    }

    /// `freeze` for reads only. A small memtable is copied and not sealed, so that such a read writes nothing to the disk.
    pub fn freeze_for_reads(&self) -> Option<Frozen> {
        let (core, last) = (&self.core, self.last());
        if self.is_voiding() || core.mems.borrow().active.live_bytes() > COPIED_BYTES_MAX {
            return self.freeze();
        }
        let (mems, mut copy) =
            (core.mems.borrow(), Memtable::new(MemtableConfig { chunk_bytes: COPY_CHUNK_BYTES, ..core.memtable_config() }));
        for (place, cell) in mems.active.sorted() {
            copy.insert(place, &parse_cell(cell).expect("a cell that was encoded here"), last);
        }
        let memtables = mems.sealed.iter().map(|sealed| (sealed.table.clone(), sealed.last)).chain([(Rc::new(copy), last)]).collect();
        Some(Frozen { engine: self.clone(), image: Image { memtables, ..core.tables.image() } })
    }
}

impl Frozen {
    /// The memory that it keeps from being freed.
    pub fn memory_bytes(&self) -> usize {
        self.memtables().map(Memtable::bytes).sum()
    }

    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        self.image.memtables.iter().map(|(table, _)| &**table)
    }

    /// As `Engine::snapshot`. The data of the moment must be durable.
    pub fn snapshot<'a>(&'a self, to: &'a Path) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(self.engine.snapshot_of(&self.image, to))
    }

    /// As `Engine::read`.
    ///
    /// # Errors
    /// `Corrupt` naming file and offset; of the disk.
    pub async fn read(&self, key: KeyRef<'_>) -> Result<ReadCell, EngineError> {
        self.read_place(&key.place(Kind::Head, b"")).await
    }

    async fn read_place(&self, place: &[u8]) -> Result<ReadCell, EngineError> {
        let (core, above) = (&self.engine.core, join_memtables(self.memtables(), place));
        // Each string is read once, so its block is not cached.
        Lookup::of(core, &self.image.tree, &self.image.state.vnodes, place)
            .join(above, &core.tables.cache, usize::MAX)
            .await
            .map(Into::into)
    }

    /// As `Engine::read_whole`.
    ///
    /// # Errors
    /// As `read`.
    pub async fn read_whole(&self, key: KeyRef<'_>) -> Result<Whole, EngineError> {
        let mut whole = Whole { head: self.read(key).await?, chunks: None };
        if let Some(Record { version, body: Body::Chunked { len }, .. }) = whole.head.cell() {
            let missing = || EngineError::corrupt("a table", 0, Malformed("a chunk of a string is missing"));
            let read = async |place: Vec<u8>| self.read_place(&place).await;
            whole.chunks = Some(read_chunks(&self.engine.core.io, key, version, len as usize, read).await?.ok_or_else(missing)?);
        }
        Ok(whole)
    }

    /// As `Engine::scan_cells`.
    ///
    /// # Errors
    /// As `read_whole`.
    pub async fn scan_cells<T>(
        &self,
        (namespace, vnode): (NamespaceId, u32),
        from: Token,
        limit: usize,
        now_ms: WallMs,
        take: impl Fn(Head, &Record<'_>) -> T,
    ) -> Result<(Vec<T>, Option<Token>), EngineError> {
        let core = &self.engine.core;
        let scan = HeadScan::begin(core, self.memtables(), (namespace, vnode), from, (limit, Need::Values), now_ms);
        scan.finish(core, self.image.tree.clone(), self.image.state.vnodes.get(namespace, vnode).drop_seq, take).await
    }
}
