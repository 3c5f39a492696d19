//! Reads a host's rows, in the order of their stamps.

use super::Feed;
use super::append::{ROW_BYTES, last_index};
use super::stored::{Pieces, SegmentPlace};
use crate::messages::coded::Coded;
use ringkv_base::codec::Malformed;
use ringkv_base::record::{Body, Record};
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_feed::id::{Id, Stamp};
use ringkv_feed::page::{LongRow, PIECE_BYTES, Page, Row};
use ringkv_feed::retention::Ring;
use ringkv_spread::PartitionId;
use std::cell::Cell;
use std::ops::ControlFlow;

/// A scan begins with few rows, and takes more at a time while they are small.
const SCANNED_MIN: usize = 32;
const SCANNED_MAX: usize = 1024;

struct Scanned {
    stamp: Stamp,
    len: u64,
    pieces: Option<Pieces>,
    /// None: it takes a read of its own.
    bytes: Option<Vec<u8>>,
}

fn damaged(what: Malformed) -> EngineError {
    EngineError::corrupt("the rows of the feed", 0, what)
}

/// `copied` counts the bytes of one scan, which copies only so many.
fn scanned(key: &[u8], cell: &Record<'_>, after: Stamp, copied: &Cell<usize>) -> Result<Scanned, Malformed> {
    let (stamp, rest) = key.split_first_chunk().map(|(stamp, rest)| (u64::from_be_bytes(*stamp), rest)).ok_or(Malformed("no stamp"))?;
    let pieces = if rest.is_empty() { None } else { Some(Pieces::decode(rest)?) };
    let (len, bytes) = match (pieces, cell.body) {
        (Some(pieces), _) => (pieces.len, None),
        (None, Body::Bytes(bytes)) => (bytes.len() as u64, (stamp > after && copied.get() < PIECE_BYTES).then(|| bytes.to_vec())),
        (None, Body::Chunked { len }) => (len.into(), None),
        _ => return Err(Malformed("a row that is no string")),
    };
    copied.update(|copied| copied + bytes.as_ref().map_or(0, Vec::len));
    Ok(Scanned { stamp, len, pieces, bytes })
}

impl Feed {
    /// Calls `each` with the rows of a segment above a stamp, until it breaks.
    async fn scan<T>(
        &self,
        segment: SegmentPlace,
        after: Stamp,
        mut each: impl AsyncFnMut(Scanned) -> Result<ControlFlow<T>, EngineError>,
    ) -> Result<Option<T>, EngineError> {
        let (mut from, mut limit) = (Some(segment.token_of(after)), SCANNED_MIN);
        while let Some(token) = from {
            let copied = Cell::new(0);
            let take = |head: Head, cell: &Record<'_>| scanned(&head.key, cell, after, &copied);
            let (rows, next) = self.common.engine.scan_cells((segment.namespace, segment.vnode), token, limit, 0, take).await?;
            for row in rows {
                let row = row.map_err(damaged)?;
                if row.stamp > after
                    && let ControlFlow::Break(found) = each(row).await?
                {
                    return Ok(Some(found));
                }
            }
            from = next;
            limit = if copied.get() < PIECE_BYTES / 8 { 4 * limit } else { limit / 2 }.clamp(SCANNED_MIN, SCANNED_MAX);
        }
        Ok(None)
    }

    /// Adds the rows that came after a ring was logged.
    pub(super) async fn count_latest(&self, partition: PartitionId, ring: &mut Ring) -> Result<(), EngineError> {
        let (segment, after) = (self.segment(partition, ring.open_number()), ring.newest());
        let count = async |row: Scanned| {
            ring.add(row.stamp, row.bytes.as_deref().map_or(u16::MAX, last_index), ROW_BYTES + row.len as usize);
            Ok(ControlFlow::<()>::Continue(()))
        };
        self.scan(segment, after, count).await.map(drop)
    }

    /// The last change that is trimmed.
    pub(crate) fn floor(&self) -> Id {
        self.rings
            .borrow()
            .iter()
            .map(|(host, ring)| Id { stamp: ring.floor, host: *host, index: ring.floor_index })
            .max()
            .unwrap_or_default()
    }

    /// The segments of a partition that have rows above a stamp.
    fn segments_above(&self, partition: PartitionId, stamp: Stamp) -> Vec<SegmentPlace> {
        let rings = self.rings.borrow();
        let segments = rings.get(&partition).into_iter().flat_map(Ring::segments).filter(|(_, segment)| segment.last > stamp);
        segments.map(|(number, _)| self.segment(partition, number)).collect()
    }

    /// The bytes of a row from an offset on, up to the end of their piece.
    async fn bytes_of(&self, segment: SegmentPlace, row: Scanned, offset: u64) -> Result<Vec<u8>, EngineError> {
        let engine = &self.common.engine;
        let start = row.pieces.map_or(0, |pieces| offset - offset % pieces.piece_bytes.max(1));
        let bytes = match (row.bytes, row.pieces) {
            (Some(bytes), _) => Some(bytes),
            _ if offset >= row.len => Some(Vec::new()),
            (_, Some(pieces)) => engine.read_value(segment.piece(&pieces.key_at(start)), 0).await?.map(|value| value.bytes),
            (_, None) => engine.read_value(segment.row(row.stamp, &row.stamp.to_be_bytes()), 0).await?.map(|value| value.bytes),
        };
        let mut bytes = bytes.ok_or_else(|| damaged(Malformed("a row lacks a piece")))?;
        bytes.drain(..bytes.len().min((offset - start) as usize));
        Ok(bytes)
    }

    /// This host's first rows behind a position, up to a stamp at which it is sealed. The caller checks the floor afterwards.
    pub(crate) async fn page(&self, after: Id, upto: Stamp, limits: (usize, usize)) -> Result<Page, EngineError> {
        let (partitions, mut pages) = (Vec::from_iter(self.rings.borrow().keys().copied()), Vec::new());
        for partition in &partitions {
            pages.push(self.page_of(*partition, after, upto, (limits.0, limits.1 / partitions.len())).await?);
        }
        Ok(if pages.len() == 1 { pages.remove(0) } else { Page::merge(0, after, &pages) })
    }

    async fn page_of(&self, host: PartitionId, after: Id, upto: Stamp, (rows_max, bytes_max): (usize, usize)) -> Result<Page, EngineError> {
        let (mut page, mut count) = (Page { after, end: Id::end_of(upto), ..Page::default() }, 0);
        let passed = if (after.host, after.index) >= (host, u16::MAX) { after.stamp } else { after.stamp.saturating_sub(1) };
        for segment in self.segments_above(host, passed) {
            let add = async |row: Scanned| {
                let Scanned { stamp, len, .. } = row;
                let is_long = row.pieces.is_some() || len > bytes_max as u64;
                if stamp > upto {
                    return Ok(ControlFlow::Break(()));
                }
                if is_long || count >= rows_max || page.rows.len() + len as usize > bytes_max {
                    page.end = Id { stamp, host, index: 0 }.previous();
                    page.long = is_long.then_some(LongRow { stamp, host, len });
                    return Ok(ControlFlow::Break(()));
                }
                Row { stamp, host, bytes: &self.bytes_of(segment, row, 0).await? }.put(&mut page.rows);
                // The row of the position may have no further change.
                count += usize::from(stamp > after.stamp);
                Ok(ControlFlow::Continue(()))
            };
            if self.scan(segment, passed, add).await?.is_some() {
                break;
            }
        }
        Ok(page)
    }

    /// The next bytes of a long row, or none if there is no such row or offset. The caller checks the floor afterwards.
    pub(crate) async fn piece(&self, partition: PartitionId, stamp: Stamp, offset: u64) -> Result<Vec<u8>, EngineError> {
        let passed = stamp.saturating_sub(1);
        let Some(segment) = self.segments_above(partition, passed).first().copied() else { return Ok(Vec::new()) };
        match self.scan(segment, passed, async |row| Ok(ControlFlow::Break(row))).await? {
            Some(row) if row.stamp == stamp => self.bytes_of(segment, row, offset).await,
            _ => Ok(Vec::new()),
        }
    }
}
