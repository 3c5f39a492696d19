//! Reads of a table's file. Here an I/O error of the medium becomes damage, like a bad checksum (rule I7).

use crate::format::layout::LAYOUT;
use crate::reading::{TRIES, UNREADABLE};
use crate::{EngineError, Planted};
use ringkv_base::codec::Malformed;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_io::disk::trouble::is_of_the_medium;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::memory::buffer::Buf;
use ringkv_io::{File, Io};
use std::ops::Range;
use std::path::Path;

/// The bytes of one read of `read_range`.
const READ_BYTES: u64 = 256 * 1024;

/// A table's file, and its path for errors.
#[derive(Clone, Copy)]
pub(crate) struct OnDisk<'a> {
    pub io: &'a Io,
    pub file: &'a File,
    pub path: &'a str,
}

impl OnDisk<'_> {
    /// The bytes of a range.
    ///
    /// # Errors
    /// `Corrupt` at `from` if the file ends earlier, or has a bad sector there; of the disk.
    pub(crate) async fn read_range(self, from: u64, to: u64) -> Result<Vec<u8>, EngineError> {
        let mut bytes = Vec::with_capacity((to - from) as usize);
        let mut at = from / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        while at < to {
            let len = (to - at).min(READ_BYTES).next_multiple_of(BLOCK_BYTES as u64);
            let buf = match self.io.read(self.file, at, len as usize).await {
                Ok(buf) => buf,
                Err(error) => Box::pin(self.read_again(error, at..at + len, from)).await?,
            };
            let part = buf.get(from.saturating_sub(at) as usize..(to - at).min(len) as usize);
            bytes.extend_from_slice(part.ok_or_else(|| EngineError::corrupt(self.path, from, Malformed("the table ends too early")))?);
            at += len;
        }
        Ok(bytes)
    }

    /// Every failed read comes here. Its span is damaged if it fails again and again while the disk reads another place well. So a disk
    /// that fails as a whole costs no keys.
    ///
    /// # Errors
    /// `Corrupt` at `offset`; of the disk.
    pub(super) async fn read_again(self, mut error: std::io::Error, span: Range<u64>, offset: u64) -> Result<Buf, EngineError> {
        if Planted::BadSectorIsNoDamage.is_in(self.io.planted()) {
            return Err(error.into());
        }
        for _ in 1..TRIES {
            if !is_of_the_medium(&error) {
                break;
            }
            error = match self.io.read(self.file, span.start, (span.end - span.start) as usize).await {
                Ok(buf) => return Ok(buf),
                Err(error) if self.reads_elsewhere(&span).await => error,
                Err(error) => return Err(error.into()),
            };
        }
        Err(if is_of_the_medium(&error) { EngineError::corrupt(self.path, offset, UNREADABLE) } else { error.into() })
    }

    /// Tries the other end of the table. All of a small table can be bad, so it then tries a file that each data folder has.
    async fn reads_elsewhere(self, span: &Range<u64>) -> bool {
        let last = self.io.size(self.file).await.unwrap_or(0).saturating_sub(1) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        if self.io.read(self.file, if span.start > 0 { 0 } else { last }, BLOCK_BYTES).await.is_ok() {
            return true;
        }
        let Some(data) = Path::new(self.path).ancestors().nth(2) else { return false };
        let Ok(layout) = self.io.open(&data.join(LAYOUT), OpenHow::Read).await else { return false };
        self.io.read(&layout, 0, BLOCK_BYTES).await.is_ok()
    }
}
