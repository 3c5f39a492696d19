//! Reads of the files other than tables. A file that is gone, or a sector that cannot be read, is damage like a bad checksum (rule I7).

use crate::EngineError;
use ringkv_base::codec::Malformed;
use ringkv_io::disk::trouble::is_of_the_medium;
use ringkv_io::memory::buffer::Buf;
use ringkv_io::{File, Io};
use std::io::ErrorKind;
use std::path::Path;

/// Bytes count as damaged when so many reads of them fail.
pub(crate) const TRIES: u32 = 4;
pub(crate) const UNREADABLE: Malformed = Malformed("the disk cannot read this");

/// As `Io::read_into`.
///
/// # Errors
/// `Corrupt` at `offset` if the range has a bad sector; of the disk.
pub async fn read(io: &Io, file: &File, path: &Path, offset: u64, bytes: usize) -> Result<(Buf, usize), EngineError> {
    for _ in 0..TRIES {
        // A read needs a buffer, also for a file that is empty.
        match io.read_into(file, offset, io.buf_to_fill(bytes.max(1))).await {
            Err(error) if is_of_the_medium(&error) => {}
            read => return Ok(read?),
        }
    }
    Err(EngineError::corrupt(&path.display().to_string(), offset, UNREADABLE))
}

/// The damage of a file or folder that must exist.
pub(crate) fn gone(path: &Path) -> EngineError {
    EngineError::corrupt(&path.display().to_string(), 0, Malformed("it is gone"))
}

/// For the error of an operation on a file or folder that must exist.
pub(crate) fn or_gone(path: &Path, error: impl Into<EngineError>) -> EngineError {
    match error.into() {
        EngineError::Io(error) if error.kind() == ErrorKind::NotFound => gone(path),
        other => other,
    }
}
