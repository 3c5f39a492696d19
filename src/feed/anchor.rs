//! Rule F11: a position names the change before it. A disk that is set back or cloned keeps its history's id, but not its later changes.
//!
//! A consumer has only an id, without a checksum. So the counter of each millisecond's stamps begins at a random number below 16,384, and
//! two copies of a folder hardly ever give the same id.

use crate::change::changes_of;
use crate::id::{Id, Stamp};
use crate::page::{Page, rows_of};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs};
use std::fmt;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A checksum covers so many bytes of a row. They have the time, the keys and the first arguments.
const SUMMED_BYTES: usize = 1024;
/// The counter of a stamp begins below this in each millisecond. That leaves three quarters of its range for commits.
const SALTS: u64 = 1 << (HLC_COUNTER_BITS - 2);

/// The last change at or before a position. The default is unknown, and is not checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Anchor {
    /// `Id::end_of` stands for any row of its stamp.
    pub id: Id,
    /// Of its row, or 0 if that is not known.
    pub sum: u64,
}

pub fn sum_of(row: &[u8]) -> u64 {
    xxh3_64(&row[..row.len().min(SUMMED_BYTES)]) | 1
}

/// The stamps of a host's rows in this millisecond lie above this. Two copies of a folder have different runs, and so different ids.
#[inline]
pub fn salted(now_ms: WallMs, run: u64) -> Stamp {
    (now_ms << HLC_COUNTER_BITS) + xxh3_64_with_seed(&now_ms.to_le_bytes(), run) % SALTS
}

/// Whether a stamp is the start or the end of its millisecond. People write those, and no new row has one.
#[inline]
pub fn is_time(stamp: Stamp) -> bool {
    matches!(stamp as u16, 0 | u16::MAX)
}

/// A stamp a little above a clock, at which a history begins or ends. Consumers get it as an id, so it must not look like a time.
pub fn border_above(clock: Stamp, random: u64) -> Stamp {
    let stamp = clock.saturating_add(random % SALTS);
    if is_time(stamp) { stamp.saturating_add(2) } else { stamp }
}

impl Anchor {
    pub fn at(id: Id) -> Anchor {
        Anchor { id, sum: 0 }
    }

    /// For the id that a consumer sends. A mere time names no change. Neither do most ids of releases before 0.1.15.
    pub fn of_consumer(id: Id) -> Anchor {
        let is_between_rows = id.index == u16::MAX && id.host != u16::MAX;
        if is_time(id.stamp) || is_between_rows { Anchor::default() } else { Anchor::at(id) }
    }

    pub fn is_known(self) -> bool {
        self.id != Id::default()
    }

    /// Whether both name one change. Of a change that is known only by its stamp, only that is compared.
    pub fn names(self, other: Anchor) -> bool {
        let is_by_stamp = self.id.max(other.id).host == u16::MAX;
        if is_by_stamp { self.id.stamp == other.id.stamp } else { self.id == other.id && [0, other.sum].contains(&self.sum) }
    }

    /// The anchor of a reader that has also taken this page.
    #[must_use]
    pub fn after(self, page: &Page) -> Anchor {
        self.within(page, page.end)
    }

    /// The same for a reader that has taken the page only up to `end`.
    #[must_use]
    pub fn within(self, page: &Page, end: Id) -> Anchor {
        let Some(row) = rows_of(&page.rows).take_while(|row| row.id(0) <= end).last() else { return self };
        let id = row.id(changes_of(row.bytes).skip(1).count() as u16).min(end);
        if id > page.after { Anchor { id, sum: sum_of(row.bytes) } } else { self }
    }

    /// Reads `id/sum`.
    pub fn parse(word: &[u8]) -> Option<Anchor> {
        let (id, sum) = std::str::from_utf8(word).ok()?.split_once('/')?;
        Some(Anchor { id: Id::parse(id.as_bytes())?, sum: crate::switch::parse_history(sum.as_bytes())? })
    }

    pub fn put(self, out: &mut Vec<u8>) {
        self.id.put(out);
        put_varint(out, self.sum);
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Anchor, Malformed> {
        Ok(Anchor { id: Id::read(reader)?, sum: reader.varint()? })
    }
}

impl fmt::Display for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:x}", self.id, self.sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::row_of_command;
    use crate::page::Row;

    #[test]
    fn the_anchor_is_the_last_change_wherever_a_page_is_cut() {
        let (bytes, mut rows) = (row_of_command(7, &[b"flushall"]).repeat(2), Vec::new());
        [3, 5].into_iter().for_each(|stamp| Row { stamp, host: 1, bytes: &bytes }.put(&mut rows));
        let ids = Vec::from_iter((2..7).flat_map(|stamp| [0, 1, 2].map(|index| Id { stamp, host: 1, index })));
        for (at, &after) in ids.iter().enumerate() {
            for &end in &ids[at..] {
                let (page, had) = (Page { after, end, rows: rows.clone(), ..Page::default() }, Anchor::at(Id::end_of(1)));
                let expected = page.changes().last().map_or(had, |(id, _)| Anchor { id, sum: sum_of(&bytes) });
                assert_eq!(Anchor::parse(had.after(&page).to_string().as_bytes()), Some(expected));
            }
        }
    }

    #[test]
    fn times_that_consumers_write_name_no_change() {
        let is_checked = |text: &str| Anchor::of_consumer(Id::parse(text.as_bytes()).unwrap()).is_known();
        assert_eq!(["9", "9-0", "9-1", "9-999999999", "9-18446744073709551615"].map(is_checked), [false; 5]);
        assert!((0..1000).all(|run| is_checked(&Id { stamp: salted(9, run) + 1, host: 0, index: 0 }.to_string())));
    }
}
