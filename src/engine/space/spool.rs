//! A scratch file for bytes that wait for a client, such as the commands of a large transaction (rule B7).
//!
//! Nothing in it is durable. It lies in the folder of tables, where each start removes the files that no manifest names. The checksums stay
//! in memory, so they also catch a write that the disk has dropped. A fault of a spool is told only to its owner.

use crate::{Engine, EngineError};
use ringkv_base::checksum::checksum;
use ringkv_base::codec::Malformed;
use ringkv_io::Boxed;
use ringkv_io::disk::budget::Urgency;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::memory::buffer::Buf;
use std::path::PathBuf;

/// The most bytes of one read or write.
pub const PIECE_BYTES: usize = 256 << 10;
/// The spools of a node together take at most 1 / this of the disk's free bytes.
const FREE_PART: u64 = 10;

struct Piece {
    offset: u64,
    bytes: usize,
    checksum: u64,
}

/// Dropping it removes its file. The file is open only during a call, so an idle spool takes no descriptor.
pub struct Spool {
    engine: Engine,
    path: PathBuf,
    exists: bool,
    pieces: Vec<Piece>,
    /// The size of the file, with the pieces that have failed or were taken back.
    file_bytes: u64,
}

impl Engine {
    /// An empty spool. Its file is made by the first `append`.
    pub fn spool(&self) -> Spool {
        let path = self.core.store.tables_dir().join(format!("spool-{:016x}", self.core.io.random_u64()));
        Spool { engine: self.clone(), path, exists: false, pieces: Vec::new(), file_bytes: 0 }
    }
}

impl Spool {
    pub fn pieces(&self) -> usize {
        self.pieces.len()
    }

    /// Takes back all but the first so many pieces.
    pub fn truncate(&mut self, pieces: usize) {
        self.pieces.truncate(pieces);
    }

    /// Adds the bytes as one or more pieces. After an error, some of those may have been added.
    ///
    /// # Errors
    /// `DiskFull`: the spools have their share of the disk. Or of the disk.
    pub fn append<'a>(&'a mut self, bytes: &'a [u8]) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.engine.core;
            let (io, held) = (&core.io, &core.room.spooled_bytes);
            let file = io.open(&self.path, if self.exists { OpenHow::ReadWrite } else { OpenHow::Create }).await?;
            self.exists = true;
            let share = io.free_bytes(&file).await? / FREE_PART / u64::from(core.store.cores());
            if core.room.is_lacking() || held.get() + bytes.len() as u64 > share {
                return Err(EngineError::DiskFull);
            }
            for bytes in bytes.chunks(PIECE_BYTES) {
                let (mut buf, offset) = (io.buf(bytes.len()), self.file_bytes);
                buf[..bytes.len()].copy_from_slice(bytes);
                self.file_bytes += buf.len() as u64;
                held.update(|held| held + buf.len() as u64);
                let permit = io.permit(buf.len() as u64, Urgency::Paced).await;
                io.begin_write(&file, offset, buf, permit).await?;
                self.pieces.push(Piece { offset, bytes: bytes.len(), checksum: checksum(bytes) });
            }
            Ok(())
        })
    }

    /// Reads a piece. It is so many bytes at the start of the buffer.
    ///
    /// # Errors
    /// `Corrupt`; of the disk.
    pub fn read(&self, piece: usize) -> Boxed<'_, Result<(Buf, usize), EngineError>> {
        Box::pin(async move {
            let (io, piece) = (&self.engine.core.io, &self.pieces[piece]);
            let file = io.open(&self.path, OpenHow::Read).await?;
            let permit = io.permit(piece.bytes as u64, Urgency::Paced).await;
            let (buf, _) = io.begin_read(&file, piece.offset, io.buf_to_fill(piece.bytes), Some(permit)).await?;
            if buf.get(..piece.bytes).map(checksum) != Some(piece.checksum) {
                return Err(EngineError::corrupt("a scratch file", piece.offset, Malformed("the checksum does not match")));
            }
            Ok((buf, piece.bytes))
        })
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.engine.core.room.spooled_bytes.update(|held| held - self.file_bytes);
        if self.exists {
            self.engine.core.io.remove_later(&self.path);
        }
    }
}
