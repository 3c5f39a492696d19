//! What is written at once: cells of any keys of one shard that are in whole or not at all. A batch is its own log record.

use crate::format::wal::{BatchReader, LogRecord, parse_record, put_batch_cell, start_batch};
use crate::format::{key_prefix_len, parse_place, put_place, unescape};
use ringkv_base::limits::{CHUNK_BYTES, NODE_BYTES_MAX};
use ringkv_base::record::{Body, Expiry, Kind, NAMESPACE_SYSTEM, NamespaceId, Record, Token, Version};
use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// A key, with its token as `base::record::token_of` gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRef<'a> {
    pub namespace: NamespaceId,
    pub token: Token,
    pub key: &'a [u8],
}

impl KeyRef<'_> {
    /// The encoded place of one of its cells.
    pub fn place(&self, kind: Kind, element: &[u8]) -> Vec<u8> {
        let mut place = Vec::with_capacity(16 + self.key.len() + element.len());
        put_place(&mut place, self.namespace, self.token, self.key, kind, element);
        place
    }
}

/// Bytes of a record whose memory is kept for the next batch.
const SPARE_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// What a full disk does with a write. The order is from the most lenient on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Admission {
    /// It is taken on a full disk, and while compactions are behind. Deletes are.
    Always,
    /// It stores what is left of a value after a removal. A full disk takes it as fast as merges give the old value's room back.
    Removal,
    /// It adds data. A full disk refuses it.
    Data,
}

/// Cells to write at once.
#[derive(Debug)]
pub struct Batch {
    record: Vec<u8>,
    last: Vec<u8>,
    place: Vec<u8>,
    cells: usize,
    urgent: bool,
    admission: Admission,
    /// Some cell is of `Kind::Field`.
    pub(crate) has_fields: bool,
    newest: Version,
    /// The indexes of the cells that may be logged as deltas, in rising order.
    pub(crate) changed: Vec<usize>,
}

impl Batch {
    /// An empty batch. An urgent one is durable as soon as the disk allows, another one within `INTERVAL_MS_MAX`.
    pub fn new(urgent: bool) -> Batch {
        let (last, place, changed) = Default::default();
        let mut record = Vec::new();
        start_batch(&mut record);
        Batch { record, last, place, cells: 0, urgent, admission: Admission::Always, has_fields: false, newest: Version::ZERO, changed }
    }

    /// Adds a cell.
    pub fn push(&mut self, key: KeyRef<'_>, kind: Kind, element: &[u8], cell: &Record<'_>) {
        self.place.clear();
        put_place(&mut self.place, key.namespace, key.token, key.key, kind, element);
        self.has_fields |= kind == Kind::Field;
        self.push_cell(cell);
    }

    /// Adds a cell at an encoded place that was checked.
    pub(crate) fn push_at(&mut self, place: &[u8], cell: &Record<'_>) {
        self.place.clear();
        self.place.extend_from_slice(place);
        self.push_cell(cell);
    }

    /// The same, where a large string comes in one piece.
    pub(crate) fn push_copy(&mut self, place: &[u8], cell: &Record<'_>) {
        let parsed = parse_place(place);
        self.has_fields |= parsed.as_ref().is_ok_and(|parsed| parsed.kind == Kind::Field);
        match (cell.body, parsed) {
            (Body::Bytes(value), Ok(parsed)) if value.len() > CHUNK_BYTES => {
                let key = unescape(parsed.escaped_key);
                let key = KeyRef { namespace: parsed.namespace, token: parsed.token, key: &key };
                self.put_copy(key, parsed.kind, parsed.element, cell);
            }
            _ => self.push_at(place, cell),
        }
    }

    fn push_cell(&mut self, cell: &Record<'_>) {
        let shared = self.last.iter().zip(&self.place).take_while(|(a, b)| a == b).count();
        put_batch_cell(&mut self.record, shared, &self.place[shared..], cell);
        std::mem::swap(&mut self.last, &mut self.place);
        self.cells += 1;
        // The node's own notes are small, and the cure for a full disk needs decisions. So they may use the reserve.
        if !matches!(cell.body, Body::Tombstone | Body::Silent) && !self.last.starts_with(&NAMESPACE_SYSTEM.to_be_bytes()) {
            self.admission = Admission::Data;
        }
        self.newest = self.newest.max(cell.newest());
    }

    /// Says that the last cell probably differs little from the stored one, so the log may get a delta. It must be a head of a database,
    /// and the batch's only cell at its place.
    pub fn mark_changed(&mut self) {
        self.changed.push(self.cells - 1);
    }

    pub(crate) fn has_changed_places_once(&self) -> bool {
        let (mut cells, mut seen) = (self.cells(), BTreeMap::new());
        (0..self.cells).all(|index| {
            let (place, _) = cells.next_unchecked().ok().flatten().expect("a batch that was encoded here");
            let is_changed = self.changed.binary_search(&index).is_ok();
            seen.insert(place.to_vec(), is_changed).is_none_or(|was_changed| !was_changed && !is_changed)
        })
    }

    /// Lets the batch through like one that only deletes: on a full disk, and while compactions are behind. Call it after the last cell.
    pub fn admit_like_deletes(&mut self) {
        self.admit_as(Admission::Always);
    }

    /// Treats the batch at least as leniently as this. Call it after the last cell.
    pub fn admit_as(&mut self, admission: Admission) {
        self.admission = self.admission.min(admission);
    }

    /// Adds a string: its head, and above `CHUNK_BYTES` its chunks, which have no deadline of their own: they die with their head.
    pub fn put_value(&mut self, key: KeyRef<'_>, value: &[u8], version: Version, deadline_ms: WallMs) {
        assert!(value.len() <= NODE_BYTES_MAX, "{} bytes", value.len());
        let expiry = Expiry { version, deadline_ms };
        if value.len() <= CHUNK_BYTES {
            self.push(key, Kind::Head, b"", &Record { version, body: Body::Bytes(value), expiry });
            return;
        }
        self.put_head_of_chunks(key, value.len(), version, deadline_ms);
        self.put_chunks(key, 0, value, version);
    }

    /// Adds the head of a string in chunks. Its chunks must have the same version, and be in this batch or in earlier ones.
    pub fn put_head_of_chunks(&mut self, key: KeyRef<'_>, len: usize, version: Version, deadline_ms: WallMs) {
        let (body, expiry) = (Body::Chunked { len: len as u32 }, Expiry { version, deadline_ms });
        self.push(key, Kind::Head, b"", &Record { version, body, expiry });
    }

    /// Adds the chunks of a string from an offset on. Nobody sees them before their head.
    pub fn put_chunks(&mut self, key: KeyRef<'_>, offset: usize, bytes: &[u8], version: Version) {
        assert!(offset.is_multiple_of(CHUNK_BYTES), "a chunk begins there");
        for (chunk, number) in bytes.chunks(CHUNK_BYTES).zip((offset / CHUNK_BYTES) as u32..) {
            self.push(key, Kind::Chunk, &number.to_be_bytes(), &Record::value(version, chunk));
        }
    }

    /// Adds a cell as another replica gave it: a large string comes in one piece and lies in chunks.
    pub fn put_copy(&mut self, key: KeyRef<'_>, kind: Kind, element: &[u8], cell: &Record<'_>) {
        match cell.body {
            Body::Bytes(value) if value.len() > CHUNK_BYTES => {
                self.push(key, kind, element, &Record { body: Body::Chunked { len: value.len() as u32 }, ..*cell });
                self.put_chunks(key, 0, value, cell.version);
            }
            _ => self.push(key, kind, element, cell),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.cells == 0
    }

    /// Cells in it.
    pub fn len(&self) -> usize {
        self.cells
    }

    /// Bytes of its log record.
    pub fn bytes(&self) -> usize {
        self.record.len()
    }

    /// The same memory for another batch.
    pub(crate) fn renewed(mut self, urgent: bool) -> Batch {
        self.clear();
        self.urgent = urgent;
        self
    }

    #[inline]
    pub(crate) fn is_worth_keeping(&self) -> bool {
        self.record.capacity() <= SPARE_BYTES_MAX
    }

    /// Empties it for the next use; its memory stays.
    pub fn clear(&mut self) {
        self.record.truncate(1);
        self.last.clear();
        self.changed.clear();
        (self.cells, self.admission, self.has_fields, self.newest) = (0, Admission::Always, false, Version::ZERO);
    }

    pub(crate) fn record(&self) -> &[u8] {
        &self.record
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent
    }

    pub(crate) fn admission(&self) -> Admission {
        self.admission
    }

    /// The highest version in it.
    pub(crate) fn newest(&self) -> Version {
        self.newest
    }

    pub(crate) fn cells(&self) -> BatchReader<'_> {
        match parse_record(&self.record) {
            Ok(LogRecord::Batch(reader)) => reader,
            _ => unreachable!("a batch that was encoded here"),
        }
    }
}

/// The prefix that names the key of an encoded place.
pub(crate) fn key_prefix(place: &[u8]) -> &[u8] {
    &place[..key_prefix_len(place).expect("a place that was encoded here")]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::wal::RECORD_BYTES_MAX;
    use ringkv_base::limits::KEY_BYTES_MAX;
    use ringkv_base::limits::VALUE_BYTES_MAX;
    use ringkv_base::record::token_of;

    #[test]
    #[ignore = "full tier"]
    fn the_largest_value_under_the_worst_key_fits_into_one_record() {
        let key = vec![0; KEY_BYTES_MAX];
        let key = KeyRef { namespace: 1, token: token_of(&key), key: &key };
        let value = vec![7; VALUE_BYTES_MAX];
        let mut batch = Batch::new(true);
        batch.put_value(key, &value, Version::put(u64::MAX, 9), u64::MAX);
        assert!(batch.bytes() <= RECORD_BYTES_MAX, "{}", batch.bytes());
        let (mut cells, mut chunks, mut len) = (batch.cells(), 0, 0);
        while let Some(cell) = cells.next_cell().unwrap() {
            if let Body::Bytes(bytes) = cell.cell.body {
                assert_eq!(cell.place, key.place(Kind::Chunk, &(chunks as u32).to_be_bytes()));
                (chunks, len) = (chunks + 1, len + bytes.len());
            }
        }
        assert_eq!((len, chunks, batch.len()), (value.len(), 256, 257));
        batch.clear();
        assert!(batch.is_empty() && batch.cells().next_cell().unwrap().is_none());
    }
}
