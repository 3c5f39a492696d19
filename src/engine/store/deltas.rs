//! A small change of a large cell is logged as a delta (`format::delta`). Memtables and tables hold whole cells, so no read sees a delta.
//!
//! The writer takes a base only from its active memtable. So the first change after a flush is logged whole, and no write reads the disk.
//! Followers and replays flush at other moments, and may find a base in their tables. It stays there as long as they can need it:
//!
//! - A compaction drops a value only for a newer one in a table, which makes the delta obsolete.
//! - It expires no value that has a newer cell in memory. A follower's clock is not ahead of its last record, and a base has not expired
//!   by the writer's clock.
//!
//! Release 0.1.14 could reclaim a base too early. A replica with such a *lost base* takes no more records until the base is restored from
//! another replica, or given up.

use crate::format::delta::{self, Delta};
use crate::format::wal::{BatchCell, BatchReader, DeltaBatch, deltas_in};
use crate::format::{parse_cell, parse_place, put_cell};
use crate::lsm::tables::Tables;
use crate::memory::memtable::Memtable;
use crate::store::batch::Batch;
use crate::store::read::{Lookup, copied, join_memtables};
use crate::store::{Core, Engine, Mems, add};
use crate::table::block::CellBuf;
use crate::{EngineError, Seq};
use ringkv_base::codec::Malformed;
use ringkv_base::limits::CORE_READS_MAX;
use ringkv_base::record::Record;
use ringkv_base::time::hlc_ms;
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// A memtable is flushed when its deltas stand for this many bytes. A replay expands them in a fraction of a second.
pub(super) const EXPANDED_BYTES_MAX: u64 = 1 << 30;
const READS_AT_ONCE: usize = CORE_READS_MAX / 4;

/// A cell that a follower holds for a delta to come.
struct Pinned {
    cell: Option<CellBuf>,
    /// The engine's last record when the cell was read.
    read_at: Seq,
}

/// The places whose cells a follower must read before it takes some records.
#[derive(Default)]
pub struct MissingBases(BTreeSet<Vec<u8>>);

impl MissingBases {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A delta of the next record whose base is in no memtable and no table.
struct Lost {
    place: Vec<u8>,
    delta: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Deltas {
    lost: RefCell<Option<Lost>>,
    pub logged: Cell<u64>,
    pub bases_read: Cell<u64>,
    /// The bytes of the cells that deltas have put into the active memtable.
    pub expanded_bytes: Cell<u64>,
    pinned: RefCell<BTreeMap<Vec<u8>, Pinned>>,
    /// The last record that needs a pinned cell.
    pinned_until: Cell<Seq>,
    /// Buffers.
    cell: RefCell<Vec<u8>>,
    batch: RefCell<DeltaBatch>,
}

fn whole<'a>(place: &'a [u8], bytes: &'a [u8]) -> BatchCell<'a> {
    BatchCell { place, cell: parse_cell(bytes).expect("the header of a delta was parsed"), bytes }
}

impl Core {
    /// Appends a batch to the log. Its changed cells become deltas where that pays.
    #[inline(never)]
    pub(super) fn append_with_deltas(&self, batch: &Batch) -> Result<Seq, EngineError> {
        debug_assert!(batch.has_changed_places_once(), "a batch has no other cell at the place of a changed one");
        let (mut record, mut delta) = (self.deltas.batch.take(), self.deltas.cell.borrow_mut());
        let (mut cells, mut changed) = (batch.cells(), batch.changed.iter().peekable());
        let (mut count, mut expanded_bytes) = (0, 0);
        record.clear();
        for index in 0.. {
            let Some((place, cell)) = cells.next_unchecked().expect("a batch that was encoded here") else { break };
            if changed.next_if_eq(&&index).is_some()
                && self.base_at(&self.mems.borrow(), place).and_then(|base| delta::encode(&base, cell, &mut delta)).is_some()
            {
                record.push_delta(place, &delta);
                (count, expanded_bytes) = (count + 1, expanded_bytes + cell.len() as u64);
            } else if count == 0 && changed.peek().is_none() {
                break;
            } else {
                record.push_whole(place, cell);
            }
        }
        let shorter = (count > 0).then(|| record.finish()).filter(|record| record.len() < batch.bytes());
        let appended = self.wal.append(shorter.unwrap_or(batch.record()), batch.is_urgent());
        if shorter.is_some() && appended.is_ok() {
            add(&self.deltas.logged, count);
            add(&self.deltas.expanded_bytes, expanded_bytes);
        }
        if batch.is_worth_keeping() {
            self.deltas.batch.replace(record);
        }
        appended
    }

    /// The cell of the active memtable, if every reader of the log will find it as the current one.
    fn base_at<'m>(&self, mems: &'m Mems, place: &[u8]) -> Option<Record<'m>> {
        let (base, _) = mems.active.get(place)?;
        let is_newest = base.version > self.tables.tree().newest_from(0, Tables::newest_of)
            && mems.sealed.iter().filter_map(|sealed| sealed.table.get(place)).all(|(cell, _)| cell.newest() < base.version);
        (is_newest && !base.is_expired(hlc_ms(self.clock.borrow().last()))).then_some(base)
    }

    /// Joins the deltas of a journal's record into the memtable. Returns false if it has stopped at a lost base. It can be repeated.
    pub(super) fn join_deltas(&self, mut deltas: BatchReader<'_>, seq: Seq) -> Result<bool, Malformed> {
        let (mut pinned, mut expanded) = (self.deltas.pinned.borrow_mut(), self.deltas.cell.borrow_mut());
        while let Some(BatchCell { place, cell, bytes }) = deltas.next_cell()? {
            let delta = Delta::parse(bytes)?;
            let below = pinned.get(place).and_then(|pinned| pinned.cell.as_ref()).map(CellBuf::cell);
            self.clock.borrow_mut().observe(cell.newest().hlc());
            let outcome = self.in_memory(place, None, |above, _| {
                let stored = above.filter(|it| delta.is_decided_by(it)).or(below);
                (!delta.lacks_base(stored.as_ref())).then(|| delta.expand(stored, &mut expanded))
            });
            let Some(is_new) = outcome.transpose()? else {
                self.deltas.lost.replace(Some(Lost { place: place.to_vec(), delta: bytes.to_vec() }));
                return Ok(false);
            };
            if is_new {
                add(&self.deltas.expanded_bytes, expanded.len() as u64);
                self.put_into_memory(&whole(place, &expanded), seq);
                pinned.remove(place);
            }
        }
        if !pinned.is_empty() && seq >= self.deltas.pinned_until.get() {
            pinned.clear();
        }
        Ok(true)
    }

    /// Whether a delta of record `seq` needs no disk read. It pins a base that only a cache has.
    fn has_base(&self, place: &[u8], delta: &Delta<'_>, seq: Seq) -> bool {
        // A base above the clock comes with a record that is still to be taken.
        if delta.base.hlc() > self.clock.borrow().last()
            || self.in_memory(place, None, |cell, _| cell.is_some_and(|cell| delta.is_decided_by(&cell)))
        {
            return true;
        }
        self.deltas.pinned_until.update(|until| until.max(seq));
        let (mut pinned, read_at) = (self.deltas.pinned.borrow_mut(), self.wal.last());
        let is_enough = |it: &Pinned| it.read_at == read_at || it.cell.as_ref().is_some_and(|cell| delta.is_decided_by(&cell.cell()));
        if pinned.get(place).is_some_and(is_enough) {
            return true;
        }
        let Ok(cell) = self.peek_place(place, None, |cell, _| cell.map(copied)) else { return false };
        pinned.insert(place.to_vec(), Pinned { cell, read_at });
        true
    }
}

impl Engine {
    /// How many cells this engine has logged as deltas.
    #[inline]
    pub fn deltas_logged(&self) -> u64 {
        self.core.deltas.logged.get()
    }

    /// Notes which bases of a journal's record are only on disk. If none of the next records lacks any, `take_record` may follow for all
    /// of them in this turn. A damaged record fails only there.
    pub fn find_bases(&self, seq: Seq, record: &[u8], missing: &mut MissingBases) {
        let Some(mut deltas) = deltas_in(record).filter(|_| seq > self.last()) else { return };
        while let Ok(Some(BatchCell { place, bytes, .. })) = deltas.next_cell() {
            if Delta::parse(bytes).is_ok_and(|delta| !self.core.has_base(place, &delta, seq)) {
                missing.0.insert(place.to_vec());
            }
        }
    }

    /// Reads bases, and pins them until their records are taken. Call `find_bases` again afterwards.
    ///
    /// # Errors
    /// Damage; of the disk.
    pub fn load_bases(&self, missing: MissingBases) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            let (core, read_at) = (&self.core, self.last());
            for places in Vec::from_iter(missing.0).chunks(READS_AT_ONCE) {
                let cells = all(places.iter().map(|place| core.read_place(place)).collect()).await;
                for (place, cell) in places.iter().zip(cells) {
                    // A base in a bad block is a lost base.
                    let cell =
                        cell.or_else(|error| if error.is_damage() && core.config.care.is_some() { Ok(None.into()) } else { Err(error) });
                    core.deltas.pinned.borrow_mut().insert(place.clone(), Pinned { cell: cell?.cell().as_ref().map(copied), read_at });
                    add(&core.deltas.bases_read, 1);
                }
            }
            Ok(())
        })
    }
}

/// Lost bases: see the top of this module.
impl Engine {
    /// Whether `take_record` has stopped at a lost base. Memory may then have a part of that record.
    #[inline]
    pub fn has_lost_base(&self) -> bool {
        self.core.deltas.lost.borrow().is_some()
    }

    /// The place of the lost base.
    pub fn lost_base(&self) -> Option<Vec<u8>> {
        self.core.deltas.lost.borrow().as_ref().map(|lost| lost.place.clone())
    }

    /// The encoded cell at a place, for another replica's `restore_base`. It is empty if there is none.
    ///
    /// # Errors
    /// It is no place; damage; of the disk.
    pub fn read_base<'a>(&'a self, place: &'a [u8]) -> Boxed<'a, Result<Vec<u8>, EngineError>> {
        Box::pin(async move {
            parse_place(place).map_err(|what| EngineError::corrupt("the place of a base", 0, what))?;
            let mut bytes = Vec::new();
            self.core.read_place(place).await?.cell().inspect(|cell| put_cell(&mut bytes, cell));
            Ok(bytes)
        })
    }

    /// Expands the delta with another replica's cell. Returns false if that is not the lost base.
    pub fn restore_base(&self, cell: &[u8]) -> bool {
        let mut expanded = Vec::new();
        let mut fits = |lost: &Lost| Delta::parse(&lost.delta)?.expand(Some(parse_cell(cell)?), &mut expanded);
        let restored = self.core.deltas.lost.borrow_mut().take_if(|lost| fits(lost) == Ok(true));
        restored.inspect(|lost| self.core.put_into_memory(&whole(&lost.place, &expanded), self.last() + 1)).is_some()
    }

    /// Deletes the key whose base is lost, and returns its name. Call it only if no replica has that base.
    pub fn give_up_base(&self) -> Option<Vec<u8>> {
        let (lost, mut tombstone) = (self.core.deltas.lost.take()?, Vec::new());
        put_cell(&mut tombstone, &Record::tombstone(whole(&lost.place, &lost.delta).cell.version));
        self.core.put_into_memory(&whole(&lost.place, &tombstone), self.last() + 1);
        parse_place(&lost.place).ok().map(|place| place.escaped_key.to_vec())
    }
}

/// A delta whose base was not in the memtable.
pub(crate) struct Waiting {
    seq: Seq,
    pub place: Vec<u8>,
    delta: Vec<u8>,
}

/// Expands the deltas of a log that is replayed. Call `take` for each, and `settle` before the memtable is flushed.
#[derive(Default)]
pub(crate) struct Expander {
    /// In the order of the log.
    pub waiting: Vec<Waiting>,
    cell: Vec<u8>,
}

impl Expander {
    pub(crate) fn take(&mut self, memtable: &mut Memtable, logged: &BatchCell<'_>, seq: Seq) -> Result<(), Malformed> {
        let delta = Delta::parse(logged.bytes)?;
        memtable.cover(seq);
        let stored = memtable.get(logged.place).map(|(cell, _)| cell).filter(|cell| delta.is_decided_by(cell));
        if stored.is_none() {
            self.waiting.push(Waiting { seq, place: logged.place.to_vec(), delta: logged.bytes.to_vec() });
        } else if delta.expand(stored, &mut self.cell)? {
            memtable.insert_encoded(&whole(logged.place, &self.cell), seq);
        }
        Ok(())
    }

    /// Expands the waiting deltas, with bases from `older` memtables and from tables.
    ///
    /// # Errors
    /// Of the disk. `Corrupt` if a base is missing; all other deltas are expanded even then.
    pub(crate) async fn settle(&mut self, memtable: &mut Memtable, older: &[Memtable], tables: &Tables) -> Result<(), EngineError> {
        let mut outcome = Ok(());
        for Waiting { seq, place, delta } in std::mem::take(&mut self.waiting) {
            let (tree, above) = (tables.tree(), join_memtables(older.iter().chain([&*memtable]), &place));
            let stored = Lookup::in_tables(tables, &tree, &place).join(above, &tables.cache, 0).await?;
            match Delta::parse(&delta).and_then(|delta| delta.expand(stored.as_ref().map(CellBuf::cell), &mut self.cell)) {
                Ok(true) => _ = memtable.insert_encoded(&whole(&place, &self.cell), seq),
                Ok(false) => {}
                Err(what) => outcome = outcome.and(Err(EngineError::corrupt("a record of the log", seq, what))),
            }
        }
        outcome
    }
}
