//! Rule F2: the record of a commit has its row. A row that does not fit is logged ahead in pieces, and the record then names them.

use super::Feed;
use super::stored::{Pieces, SegmentPlace};
use crate::messages::coded::Coded;
use crate::shared::Shared;
use ringkv_base::record::Version;
use ringkv_command::effects::READONLY;
use ringkv_engine::{Admission, Batch, EngineError, Seq};
use ringkv_feed::Planted;
use ringkv_feed::change::{Recorded, changes_of};
use ringkv_feed::page::PIECE_BYTES;
use ringkv_feed::retention::Ring;
use ringkv_feed::state::{Refusal, Role};
use std::cell::RefMut;
use std::rc::Rc;

/// About what a row takes on disk beside its bytes.
pub(super) const ROW_BYTES: usize = 32;
/// Every record has room for a row of 1 / this of its limit.
const SPARE_PART: usize = 64;

pub(super) fn last_index(row: &[u8]) -> u16 {
    changes_of(row).skip(1).count() as u16
}

/// What a commit adds to its record.
pub(crate) struct Entry<'a> {
    recorded: &'a Recorded,
    ahead: Option<(Pieces, Rc<()>)>,
}

impl Entry<'_> {
    /// For a row that fits into the record.
    pub(crate) fn of(recorded: &Recorded) -> Entry<'_> {
        Entry { recorded, ahead: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.recorded.row.is_empty() && self.recorded.mark.is_none()
    }
}

impl Shared {
    /// Whether a row fits into a record with so many other bytes.
    pub(crate) fn has_room_for_row(&self, Recorded { row, .. }: &Recorded, bytes: usize) -> bool {
        row.len() <= self.common.engine.record_bytes_max() / SPARE_PART
            || row.len() <= PIECE_BYTES && row.len() + bytes <= self.commit_bytes_max()
    }

    /// Logs a row ahead, unless it fits into a record with so many other bytes. Pieces without a commit go with their segment.
    pub(crate) async fn entry_of<'a>(&self, recorded: &'a Recorded, bytes: usize, admission: Admission) -> Result<Entry<'a>, EngineError> {
        let (feed, engine) = (&self.feed, &self.common.engine);
        if self.has_room_for_row(recorded, bytes) {
            return Ok(Entry::of(recorded));
        }
        let (held, piece_bytes) = (feed.ahead.clone(), self.parcel_bytes().min(PIECE_BYTES));
        let pieces = Pieces { ticket: engine.next_version().hlc(), len: recorded.row.len() as u64, piece_bytes: piece_bytes as u64 };
        for (piece, offset) in recorded.row.chunks(piece_bytes).zip((0..).step_by(piece_bytes)) {
            let write = || {
                let mut batch = Batch::new(true);
                batch.put_value(feed.open_segment().piece(&pieces.key_at(offset)), piece, engine.stamp(self.common.io.wall_ms()), 0);
                batch.admit_as(admission);
                engine.write_stamped(&batch)
            };
            self.write_paced(write).await?;
            feed.own_ring().open.bytes += piece.len() as u64;
        }
        Ok(Entry { recorded, ahead: Some((pieces, held)) })
    }

    /// Commits a row of any size as soon as the log takes it. `fill` adds about as many bytes as the row has.
    pub async fn commit_beside_keys(&self, recorded: &Recorded, fill: impl Fn(&mut Batch, Version)) -> Result<Seq, EngineError> {
        let is_off = self.feed.role() == Role::Off;
        let entry = if is_off { Entry::of(recorded) } else { self.entry_of(recorded, recorded.row.len(), Admission::Data).await? };
        self.write_when_possible(|| self.feed.try_commit(&entry, &fill)).await
    }
}

impl Feed {
    pub(super) fn own_ring(&self) -> RefMut<'_, Ring> {
        RefMut::map(self.rings.borrow_mut(), |rings| rings.get_mut(&self.here()).expect("the feed is loaded"))
    }

    fn open_segment(&self) -> SegmentPlace {
        self.segment(self.here(), self.own_ring().open_number())
    }

    fn has_row(&self, entry: &Entry<'_>) -> bool {
        !entry.recorded.row.is_empty() && self.role() != Role::Off
    }

    /// The stamp of a commit that is appended in this turn. This is the fence (F10).
    pub(crate) fn stamp(&self, entry: &Entry<'_>) -> Result<Version, EngineError> {
        if entry.recorded.mark.is_some() && self.role() != Role::Mirror {
            return Err(EngineError::Stopped(Refusal::Role(self.role()).to_string()));
        }
        if !self.has_row(entry) {
            return Ok(self.common.engine.stamp(self.common.io.wall_ms()));
        }
        if !self.role().takes_writes() && !self.is_planted(Planted::IgnoresFence) {
            return Err(EngineError::Stopped(READONLY.to_owned()));
        }
        Ok(self.next_stamp())
    }

    pub(crate) fn put(&self, batch: &mut Batch, entry: &Entry<'_>, stamp: Version) {
        if let Some(mark) = &entry.recorded.mark {
            self.put_mark(batch, mark, stamp);
        }
        if self.has_row(entry) {
            let (segment, key) = (self.open_segment(), stamp.hlc().to_be_bytes());
            match &entry.ahead {
                None => batch.put_value(segment.row(stamp.hlc(), &key), &entry.recorded.row, stamp, 0),
                Some((pieces, _)) => batch.put_value(segment.row(stamp.hlc(), &[&key[..], &pieces.encoded()].concat()), b"", stamp, 0),
            }
        }
    }

    /// `stamp` and `put` for an empty batch. Its other cells decide whether a full disk takes it.
    pub(crate) fn put_first(&self, batch: &mut Batch, entry: &Entry<'_>) -> Result<Version, EngineError> {
        let stamp = self.stamp(entry)?;
        self.put(batch, entry, stamp);
        batch.admit_like_deletes();
        Ok(stamp)
    }

    /// The log has taken the record.
    pub(crate) fn stored(&self, entry: &Entry<'_>, stamp: Version) {
        if self.has_row(entry) {
            self.own_ring().add(
                stamp.hlc(),
                last_index(&entry.recorded.row),
                ROW_BYTES + if entry.ahead.is_some() { 0 } else { entry.recorded.row.len() },
            );
            self.logged.set(stamp.hlc());
            self.has_grown.set(true);
            if self.is_look_due() {
                self.needs_look.raise();
            }
        }
    }

    /// Commits a small row or a mark within this turn, together with what `fill` adds.
    pub(crate) fn try_commit(&self, entry: &Entry<'_>, fill: impl FnOnce(&mut Batch, Version)) -> Result<Seq, EngineError> {
        let mut batch = Batch::new(true);
        let stamp = self.put_first(&mut batch, entry)?;
        fill(&mut batch, stamp);
        let seq = if batch.is_empty() { 0 } else { self.common.engine.write(&batch)? };
        self.stored(entry, stamp);
        Ok(seq)
    }
}
