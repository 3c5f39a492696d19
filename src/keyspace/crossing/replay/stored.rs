//! What the first host of a mirror keeps on disk, among the feed's cells of partition 0.
//!
//! | key | value |
//! | --- | --- |
//! | `replay` | the number 1, and a `Progress`. Releases before 0.1.15 leave out its last two fields |
//! | `window`, index (4 bytes, big-endian) | a piece of the window |
//!
//! Each piece is one cell, and the next window uses the same keys. So most pieces are overwritten in the memtable, and reach no table.

use super::shape::Names;
use crate::crossing::Crossing;
use crate::messages::coded::{Coded, coded_struct};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{Kind, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_engine::{Admission, Batch, EngineError};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;

const FORMAT: u8 = 1;
const PROGRESS: &[u8] = b"replay";
const DELETED_AT_ONCE: u32 = 512;
/// A long window waits for the disk after so many records, so they do not pile up in the log's buffer.
const RECORDS_AHEAD: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// The mirror that the position and the window belong to: see `State::successor`.
    pub successor: u64,
    pub position: Id,
    /// The source's time up to which all changes have run.
    pub replayed_ms: WallMs,
    /// The rounds of all windows have rising numbers.
    pub next_round: u64,
    /// How many pieces are stored. Without an open window they are garbage.
    pub pieces: u32,
    pub open: Option<Open>,
    /// The last change up to the position.
    pub anchor: Anchor,
    /// See `Order::Inherit`.
    pub is_heir: bool,
}

/// A decided window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Open {
    pub first_round: u64,
    pub time_ms: WallMs,
    pub names: Names,
}

coded_struct!(Progress { successor, position, replayed_ms, next_round, pieces, open, ..Progress::default() });
coded_struct!(Open { first_round, time_ms, names });

impl Progress {
    fn to_cell(&self) -> Vec<u8> {
        let mut out = [vec![FORMAT], self.encoded()].concat();
        self.anchor.put(&mut out);
        self.is_heir.put(&mut out);
        out
    }

    fn of_cell(bytes: &[u8]) -> Result<Progress, Malformed> {
        let reader = &mut Reader::new(bytes.strip_prefix(&[FORMAT]).ok_or(Malformed("a mirror of a later release"))?);
        let old = Progress::read(reader)?;
        Ok(if reader.is_empty() { old } else { Progress { anchor: Anchor::read(reader)?, is_heir: bool::read(reader)?, ..old } })
    }

    pub(super) fn has_window(&self) -> bool {
        self.pieces > 0 || self.open.is_some()
    }
}

fn name_of_piece(index: u32) -> Vec<u8> {
    [&b"window"[..], &index.to_be_bytes()].concat()
}

fn corrupt(what: Malformed) -> EngineError {
    EngineError::corrupt("the position of the mirror", 0, what)
}

impl Crossing {
    /// A start calls this after it has loaded the feed's state.
    pub async fn load_replay(&self) -> Result<(), EngineError> {
        if self.databases.here() == 0
            && self.feed().state().epoch > 0
            && let Some(value) = self.common.engine.read_value(self.feed().key(0, PROGRESS), 0).await?
        {
            self.replay.progress.replace(Progress::of_cell(&value.bytes).map_err(corrupt)?);
        }
        Ok(())
    }

    /// Logs a window. Only its last record has the new position.
    pub(super) async fn log_window(&self, next: Progress, window: &[u8]) -> Result<(), EngineError> {
        self.delete_window(0).await?;
        let (engine, step, had) = (&self.common.engine, self.databases.shared.parcel_bytes(), self.replay.progress.borrow().clone());
        for (start, records) in (0..window.len().max(1)).step_by(step).zip(1_usize..) {
            let end = window.len().min(start + step);
            let progress = Progress { pieces: end.div_ceil(CHUNK_BYTES) as u32, ..if end == window.len() { &next } else { &had }.clone() };
            self.databases.shared.wait_for_pace(pace::cost(end - start, 1)).await;
            let put = |batch: &mut Batch, version| {
                for (piece, index) in window[start..end].chunks(CHUNK_BYTES).zip((start / CHUNK_BYTES) as u32..) {
                    batch.put_value(self.feed().key(0, &name_of_piece(index)), piece, version, 0);
                }
            };
            self.log_progress(progress, Admission::Data, &put).await?;
            if records.is_multiple_of(RECORDS_AHEAD) {
                engine.hurry();
                Receipt::of_all(engine).synced(engine).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_window(&self) -> Result<Vec<u8>, EngineError> {
        let pieces = self.replay.progress.borrow().pieces;
        let mut window = Vec::new();
        self.common.io.expect_value(pieces as usize * CHUNK_BYTES);
        for index in 0..pieces {
            let piece = self.common.engine.read_value(self.feed().key(0, &name_of_piece(index)), 0).await?;
            window.extend(piece.ok_or_else(|| corrupt(Malformed("a window lacks a piece")))?.bytes);
            self.common.io.yield_now().await;
        }
        Ok(window)
    }

    /// Deletes the window, if there is one. All changes have run up to `time_ms` of the source.
    pub(super) async fn delete_window(&self, time_ms: WallMs) -> Result<(), EngineError> {
        while self.replay.progress.borrow().has_window() {
            let had = self.replay.progress.borrow().clone();
            let pieces = had.pieces.saturating_sub(DELETED_AT_ONCE);
            let delete = |batch: &mut Batch, version| {
                for index in pieces..had.pieces {
                    batch.push(self.feed().key(0, &name_of_piece(index)), Kind::Head, b"", &Record::tombstone(version));
                }
            };
            let next = Progress { replayed_ms: had.replayed_ms.max(time_ms), pieces, open: None, ..had };
            self.log_progress(next, Admission::Always, &delete).await?;
        }
        Ok(())
    }

    pub(super) async fn log_progress(
        &self,
        next: Progress,
        admission: Admission,
        add: &dyn Fn(&mut Batch, Version),
    ) -> Result<(), EngineError> {
        let fill = |batch: &mut Batch, version| {
            add(batch, version);
            batch.put_value(self.feed().key(0, PROGRESS), &next.to_cell(), version, 0);
            batch.admit_as(admission);
        };
        self.databases.shared.write_when_possible(|| self.write(&[], false, fill)).await?;
        self.replay.progress.replace(next);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_position_stay_readable() {
        let open = Some(Open { first_round: 7, time_ms: 8, names: vec![(b"a".to_vec(), 16)] });
        let progress =
            Progress { successor: 1, position: Id::of_stream(2, 3), replayed_ms: 4, next_round: 5, pieces: 6, open, ..Progress::default() };
        let old = [1, 1, 2, 3, 4, 5, 6, 1, 7, 8, 1, 1, b'a', 16];
        assert_eq!(Progress::of_cell(&old).as_ref(), Ok(&progress));
        let progress = Progress { anchor: Anchor { id: Id::of_stream(2, 1), sum: 9 }, is_heir: true, ..progress };
        assert_eq!(progress.to_cell(), [&old[..], &[2, 1, 9, 1]].concat());
        assert_eq!(Progress::of_cell(&progress.to_cell()), Ok(progress));
    }
}
