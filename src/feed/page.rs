//! A part of the feed without gaps, and how the rows of all hosts are merged into one (F4). Archives keep the bytes of pages.

use crate::change::{Change, changes_of, check_row};
use crate::id::{Id, Stamp};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::WallMs;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: u8 = 1;
/// A row above this size is not sent within its page. Its reader fetches it in pieces of at most this size.
pub const PIECE_BYTES: usize = 1 << 20;

/// The changes of one commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub stamp: Stamp,
    pub host: u16,
    pub bytes: &'a [u8],
}

impl<'a> Row<'a> {
    #[inline]
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.stamp.to_le_bytes());
        out.extend(self.host.to_le_bytes());
        put_bytes(out, self.bytes);
    }

    fn read(reader: &mut Reader<'a>) -> Result<Row<'a>, Malformed> {
        Ok(Row { stamp: reader.u64()?, host: reader.u16()?, bytes: reader.bytes()? })
    }

    pub(crate) fn id(&self, index: u16) -> Id {
        Id { stamp: self.stamp, host: self.host, index }
    }
}

/// Reads what `Row::put` has written.
pub fn rows_of(bytes: &[u8]) -> impl Iterator<Item = Row<'_>> + Clone {
    let mut reader = Reader::new(bytes);
    std::iter::from_fn(move || Row::read(&mut reader).ok())
}

/// A row above `PIECE_BYTES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LongRow {
    pub stamp: Stamp,
    pub host: u16,
    pub len: u64,
}

/// All changes of a history above `after`, up to `end`. The next page has this `end` as its `after`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub history: u64,
    /// Raising `after` or lowering `end` cuts the page.
    pub after: Id,
    pub end: Id,
    /// All writes that were acknowledged before this time of the source lie at or below `end`. 0: the feed has more.
    pub complete_ms: WallMs,
    /// Encoded rows, in order.
    pub rows: Vec<u8>,
    /// The row that follows `end`. The reader fetches it, and calls `add_long`.
    pub long: Option<LongRow>,
}

impl Page {
    pub fn changes(&self) -> impl Iterator<Item = (Id, Change<'_>)> + Clone {
        let all = rows_of(&self.rows).flat_map(|row| changes_of(row.bytes).zip(0..=u16::MAX).map(move |(change, at)| (row.id(at), change)));
        all.skip_while(|(id, _)| *id <= self.after).take_while(|(id, _)| *id <= self.end)
    }

    pub fn add_long(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let long = self.long.take().filter(|long| long.len == bytes.len() as u64).ok_or(Malformed("a long row of another length"))?;
        check_row(bytes)?;
        let row = Row { stamp: long.stamp, host: long.host, bytes };
        row.put(&mut self.rows);
        self.end = row.id(u16::MAX);
        Ok(())
    }

    /// Appends the next page.
    pub fn append(&mut self, next: &Page) -> Result<(), Malformed> {
        if (next.history, next.after) != (self.history, self.end) {
            return Err(Malformed("pages with a gap between them"));
        }
        let last = rows_of(&self.rows).last().map(|row| row.id(0));
        rows_of(&next.rows).filter(|row| Some(row.id(0)) > last).for_each(|row| row.put(&mut self.rows));
        (self.end, self.complete_ms, self.long) = (next.end, next.complete_ms, next.long);
        Ok(())
    }

    /// Merges the pages of single hosts, which all begin at `after`. The result ends where the first of them does.
    pub fn merge(history: u64, after: Id, hosts: &[Page]) -> Page {
        let first = hosts.iter().min_by_key(|page| (page.end, page.long.is_none()));
        let (end, long) = first.map_or((after, None), |page| (page.end.max(after), page.long));
        let mut all: Vec<Row<'_>> = hosts.iter().flat_map(|page| rows_of(&page.rows).take_while(|row| row.id(0) <= end)).collect();
        // This sort finds the runs that are sorted already, and merges them.
        all.sort_by_key(|row| (row.stamp, row.host));
        let mut rows = Vec::with_capacity(hosts.iter().map(|page| page.rows.len()).sum());
        all.iter().for_each(|row| row.put(&mut rows));
        Page { history, after, end, complete_ms: 0, rows, long }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.rows.len() + 80);
        out.extend([FORMAT, self.long.is_some().into()]);
        out.extend(self.history.to_le_bytes());
        self.after.put(&mut out);
        self.end.put(&mut out);
        put_varint(&mut out, self.complete_ms);
        if let Some(LongRow { stamp, host, len }) = self.long {
            out.extend(stamp.to_le_bytes());
            out.extend(host.to_le_bytes());
            put_varint(&mut out, len);
        }
        put_bytes(&mut out, &self.rows);
        out.extend(xxh3_64(&out).to_le_bytes());
        out
    }

    /// Checks all its bytes.
    pub fn decode(bytes: &[u8]) -> Result<Page, Malformed> {
        let checked = bytes.split_last_chunk().filter(|(body, sum)| xxh3_64(body).to_le_bytes() == **sum);
        Page::read(checked.ok_or(Malformed("a page with a wrong checksum"))?.0)
    }

    fn read(bytes: &[u8]) -> Result<Page, Malformed> {
        let mut reader = Reader::new(bytes);
        let [FORMAT, has_long @ (0 | 1)] = reader.array()? else { return Err(Malformed("a page of a later release")) };
        let (history, after, end, complete_ms) = (reader.u64()?, Id::read(&mut reader)?, Id::read(&mut reader)?, reader.varint()?);
        let long = if has_long == 1 { Some(LongRow { stamp: reader.u64()?, host: reader.u16()?, len: reader.varint()? }) } else { None };
        let rows = reader.bytes()?;
        reader.end()?;
        let (mut reader, mut last) = (Reader::new(rows), None);
        while !reader.is_empty() {
            let row = Row::read(&mut reader)?;
            check_row(row.bytes)?;
            if last.replace(row.id(0)) >= Some(row.id(0)) {
                return Err(Malformed("rows that are out of order"));
            }
        }
        if end < after {
            return Err(Malformed("a page that runs backwards"));
        }
        Ok(Page { history, after, end, complete_ms, rows: rows.to_vec(), long })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::row_of_command;
    use ringkv_base::prng::Prng;

    /// Each row has two changes.
    fn page_of(host: u16, stamps: &[Stamp], end: Id) -> Page {
        let (bytes, mut rows) = (row_of_command(7, &[b"swapdb", b"0", b"1"]).repeat(2), Vec::new());
        stamps.iter().for_each(|&stamp| Row { stamp, host, bytes: &bytes }.put(&mut rows));
        Page { end, rows, ..Page::default() }
    }

    fn ids(page: &Page) -> Vec<(Stamp, u16, u16)> {
        page.changes().map(|(id, _)| (id.stamp, id.host, id.index)).collect()
    }

    #[test]
    fn a_merge_ends_with_the_shortest_host_and_goes_on_through_a_long_row() {
        let bytes = row_of_command(7, &[b"flushall"]);
        let long = Some(LongRow { stamp: 5, host: 1, len: bytes.len() as u64 });
        let short = Page { long, ..page_of(1, &[2], Id { stamp: 5, host: 1, index: 0 }.previous()) };
        let hosts = [page_of(2, &[5, 6], Id::end_of(9)), short, page_of(0, &[1, 5], Id::end_of(9))];
        let mut page = Page::merge(0, Id { stamp: 1, host: 0, index: 0 }, &hosts);
        page.add_long(&bytes).unwrap();
        assert_eq!(ids(&page), [(1, 0, 1), (2, 1, 0), (2, 1, 1), (5, 0, 0), (5, 0, 1), (5, 1, 0)]);
        assert!(page.append(&hosts[0]).is_err());
        page.append(&Page { after: page.end, ..hosts[0].clone() }).unwrap();
        assert_eq!(ids(&page)[6..], [(5, 2, 0), (5, 2, 1), (6, 2, 0), (6, 2, 1)]);
    }

    #[test]
    fn damaged_pages_are_refused_or_read_whole() {
        let (page, mut prng) = (page_of(1, &[2, 3], Id::end_of(4)), Prng::new(1));
        let bytes = page.encode();
        assert_eq!(Page::decode(&bytes), Ok(page));
        assert!((0..bytes.len()).all(|len| Page::decode(&bytes[..len]).is_err()));
        for _ in 0..5_000 {
            let mut damaged = bytes.clone();
            damaged[prng.below(bytes.len() as u64) as usize] = prng.next_u64() as u8;
            assert_eq!(Page::decode(&damaged).is_ok(), damaged == bytes);
            if let Ok(page) = Page::read(&damaged[..bytes.len() - 8]) {
                assert!(page.changes().flat_map(|(_, change)| change.effects()).all(|effect| effect.words().count() > 0));
                assert_eq!(Page::decode(&page.encode()), Ok(page));
            }
        }
    }
}
