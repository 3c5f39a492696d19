//! A follower's change rows (`changes`), by the parts that they change. The follower applies them to each part that it reads.
//!
//! The index begins with the first read of a collection. From then on it sees every record that the follower applies, and it reads the
//! stored rows once. Versions decide between the two.

use crate::collections::edit::Change;
use crate::places::{Part, key_in, namespace_of, token_at};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::Reader;
use ringkv_base::record::{Body, Kind, NamespaceId, Record, Version};
use ringkv_command::db::Space;
use ringkv_engine::format::wal::{LogRecord, parse_record};
use ringkv_engine::store::scan::Head;
use ringkv_engine::{Engine, EngineError};
use ringkv_io::executor::signal::Signal;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

const LISTED_AT_ONCE: usize = 1024;

type Row = Rc<[u8]>;

/// The rows of one part of a database. A leader keeps their number bounded.
#[derive(Default)]
pub(crate) struct RowIndex {
    /// By their places in the engine. A deleted one is empty.
    rows: RefCell<BTreeMap<Vec<u8>, (Version, Row)>>,
    /// By the hash of a part's key, and the version.
    by_part: RefCell<BTreeMap<(u64, Version), Row>>,
    /// None while the stored rows are read; then whether that has worked.
    is_whole: Cell<Option<bool>>,
    loaded: Signal,
}

fn changes_in(row: &[u8]) -> impl Iterator<Item = Change<'_>> {
    let mut reader = Reader::new(row);
    std::iter::from_fn(move || Change::read(&mut reader).ok())
}

impl RowIndex {
    fn put(&self, place: Vec<u8>, cell: &Record<'_>) {
        let (mut rows, mut by_part) = (self.rows.borrow_mut(), self.by_part.borrow_mut());
        if rows.get(&place).is_some_and(|(version, _)| *version >= cell.version) {
            return;
        }
        let row: Row = if let Body::Bytes(row) = cell.body { row.into() } else { Rc::default() };
        by_part.extend(changes_in(&row).map(|change| ((hash64(change.of.1), cell.version), row.clone())));
        if let Some((version, old)) = rows.insert(place, (cell.version, row)) {
            changes_in(&old).for_each(|change| drop(by_part.remove(&(hash64(change.of.1), version))));
        }
    }

    /// A part with the changes that are newer than its `stored` version. None: they do not fit.
    pub(crate) fn changed<'a>(&self, part: (Space, &[u8]), stored: Version, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let (hash, by_part, mut bytes) = (hash64(part.1), self.by_part.borrow(), Cow::Borrowed(bytes));
        for (_, row) in by_part.range((hash, stored)..=(hash, Version(u128::MAX))).filter(|((_, version), _)| *version > stored) {
            changes_in(row).filter(|change| change.of == part).try_for_each(|change| change.make(bytes.to_mut())).ok()?;
        }
        Some(bytes)
    }

    async fn load(&self, engine: &Engine, part: Part, vnodes: u32) -> Result<(), EngineError> {
        let (here, mut from) =
            ((namespace_of(part.volume, Space::Changes), part.partition.into()), Some(token_at(part.partition.into(), vnodes, 0)));
        let take = |head: Head, cell: &Record<'_>| self.put(key_in(part, vnodes, Space::Changes, &head.key).place(Kind::Head, b""), cell);
        while let Some(token) = from {
            from = engine.scan_cells(here, token, LISTED_AT_ONCE, 0, take).await?.1;
        }
        Ok(())
    }
}

/// The indexes of a follower, by the namespaces of their rows.
#[derive(Default)]
pub struct RowIndexes(RefCell<BTreeMap<NamespaceId, Rc<RowIndex>>>);

impl RowIndexes {
    /// Called with each record that the follower's engine takes.
    pub fn take_record(&self, record: &[u8]) {
        let all = self.0.borrow();
        let Some(Ok(LogRecord::Batch(mut cells))) = (!all.is_empty()).then(|| parse_record(record)) else { return };
        while let Ok(Some(cell)) = cells.next_cell() {
            if let Some(index) = cell.place.first_chunk().and_then(|namespace| all.get(&NamespaceId::from_be_bytes(*namespace))) {
                index.put(cell.place.to_vec(), &cell.cell);
            }
        }
    }

    pub(crate) fn get(&self, volume: u8) -> Option<Rc<RowIndex>> {
        self.0.borrow().get(&namespace_of(volume, Space::Changes)).filter(|index| index.is_whole.get() == Some(true)).cloned()
    }

    /// Begins the index of a part, and waits for it.
    pub(crate) async fn load(&self, engine: &Engine, part: Part, vnodes: u32) {
        let namespace = namespace_of(part.volume, Space::Changes);
        let is_new = !self.0.borrow().contains_key(&namespace);
        let index = self.0.borrow_mut().entry(namespace).or_default().clone();
        if is_new {
            let is_whole = index.load(engine, part, vnodes).await.is_ok();
            index.is_whole.set(Some(is_whole));
            index.loaded.raise();
            self.0.borrow_mut().retain(|_, index| index.is_whole.get() != Some(false));
        }
        index.loaded.until(|| index.is_whole.get().is_some()).await;
    }
}
