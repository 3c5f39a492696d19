//! A small record that is replaced in place. Once its file exists, a write needs neither free space nor a change of the folder.
//!
//! The file has two slots of equal size, and writes alternate between them. So a torn write leaves the record before it.
//!
//! ```text
//! slot = checksum u64 of the next three fields | number of the write u64 | length u32 | the record | anything
//! ```

use crate::{EngineError, reading};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::memory::buffer::Buf;
use ringkv_io::{Boxed, File, Io};
use std::io::ErrorKind;
use std::path::PathBuf;

/// The name of the file in which a node of a cluster keeps its lives.
pub const STANDING: &str = "STANDING";
/// The name of the file beside a log that names the last of those lives that has opened it.
pub const LIFE: &str = "LIFE";
/// The bytes of a slot before its record.
pub const HEAD_BYTES: usize = 20;

/// The file, and its newest record unless there is no file yet.
type Opened = (InPlace, Option<Vec<u8>>);

/// Call `open` once, and then `write`.
pub struct InPlace {
    io: Io,
    path: PathBuf,
    slot_bytes: usize,
    /// The number of the newest write. It is 0 while there is no file.
    number: u64,
    /// Whether that write is known to be durable. A process that was killed may have left it in a cache.
    is_synced: bool,
}

impl InPlace {
    /// It changes nothing on the disk.
    ///
    /// # Errors
    /// `Corrupt` if both slots are damaged; of the disk.
    pub fn open(io: &Io, path: PathBuf, slot_bytes: usize) -> Boxed<'_, Result<Opened, EngineError>> {
        assert!(slot_bytes.is_multiple_of(BLOCK_BYTES));
        Box::pin(async move {
            let mut opened = InPlace { io: io.clone(), path, slot_bytes, number: 0, is_synced: false };
            let file = match io.open(&opened.path, OpenHow::Read).await {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok((opened, None)),
                file => file?,
            };
            let newest = opened.read_slot(&file, 0).await?.max(opened.read_slot(&file, 1).await?);
            let damaged =
                || EngineError::corrupt(&opened.path.display().to_string(), 0, Malformed("both copies of its record are damaged"));
            let (number, record) = newest.ok_or_else(damaged)?;
            opened.number = number;
            Ok((opened, Some(record)))
        })
    }

    /// Reads only the blocks that the record has. No write would ever replace a bad sector behind them.
    async fn read_slot(&self, file: &File, slot: usize) -> Result<Option<(u64, Vec<u8>)>, EngineError> {
        let read = async |bytes| match reading::read(&self.io, file, &self.path, (slot * self.slot_bytes) as u64, bytes).await {
            Err(error) if error.is_damage() => Ok(None),
            read => read.map(|(buf, _)| Some(buf)),
        };
        let Some(first) = read(BLOCK_BYTES).await? else { return Ok(None) };
        let len = first.get(HEAD_BYTES - 4..).and_then(|rest| Reader::new(rest).u32().ok()).unwrap_or(0);
        let bytes = (HEAD_BYTES + len as usize).next_multiple_of(BLOCK_BYTES).min(self.slot_bytes);
        let whole = if bytes > BLOCK_BYTES { read(bytes).await? } else { Some(first) };
        Ok(whole.and_then(|whole| parse_slot(&whole).ok()))
    }

    /// The record is durable when this returns. A file that has gone is made again.
    ///
    /// # Errors
    /// Of the disk. The file then has this record or the one before it, and the write may be tried again.
    pub fn write<'a>(&'a mut self, record: &'a [u8]) -> Boxed<'a, std::io::Result<()>> {
        assert!(HEAD_BYTES + record.len() <= self.slot_bytes);
        Box::pin(async move {
            let io = &self.io;
            let file = match io.open(&self.path, OpenHow::ReadWrite).await {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                file => (self.number > 0).then_some(file?),
            };
            if let Some(file) = file {
                if !self.is_synced {
                    io.sync(&file).await?;
                    io.sync_dir(self.path.parent().unwrap_or(&self.path)).await?;
                }
                let bytes = (HEAD_BYTES + record.len()).next_multiple_of(BLOCK_BYTES);
                io.write(&file, self.number % 2 * self.slot_bytes as u64, self.slot(self.number + 1, record, bytes), true).await?;
            } else {
                self.number = 0;
                self.create(record).await?;
            }
            (self.number, self.is_synced) = (self.number + 1, true);
            Ok(())
        })
    }

    async fn create(&self, record: &[u8]) -> std::io::Result<()> {
        let (io, new) = (&self.io, self.path.with_extension("new"));
        match io.remove(&new).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
        let file = io.open(&new, OpenHow::Create).await?;
        io.write(&file, 0, self.slot(1, record, 2 * self.slot_bytes), true).await?;
        io.rename(&new, &self.path).await?;
        io.sync_dir(self.path.parent().unwrap_or(&self.path)).await
    }

    /// A slot, with zeros up to `bytes`.
    fn slot(&self, number: u64, record: &[u8], bytes: usize) -> Buf {
        let covered = [&number.to_le_bytes()[..], &(record.len() as u32).to_le_bytes(), record].concat();
        let mut buf = self.io.buf(bytes);
        buf[..8].copy_from_slice(&hash64(&covered).to_le_bytes());
        buf[8..8 + covered.len()].copy_from_slice(&covered);
        buf
    }
}

fn parse_slot(bytes: &[u8]) -> Result<(u64, Vec<u8>), Malformed> {
    let mut reader = Reader::new(bytes);
    let (sum, number, len) = (reader.u64()?, reader.u64()?, reader.u32()?);
    let record = reader.take(len as usize)?;
    let is_whole = sum == hash64(&bytes[8..HEAD_BYTES + record.len()]) && (1..u64::MAX).contains(&number);
    if is_whole { Ok((number, record.to_vec())) } else { Err(Malformed("checksum")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_core::on;
    use ringkv_base::prng::seeds;
    use ringkv_io::sim::{CrashSite, Faults, MachineId, World};
    use std::cell::Cell;
    use std::path::Path;
    use std::rc::Rc;

    const PATH: &str = "/RECORD";
    const SLOT_BYTES: usize = 2 * BLOCK_BYTES;

    /// Each record is one byte, repeated over many sectors.
    fn read(world: &World, machine: MachineId) -> Result<u8, EngineError> {
        let found = on(world, machine, |io| async move { InPlace::open(&io, PATH.into(), SLOT_BYTES).await.map(|(_, record)| record) });
        let record = found.unwrap()?.unwrap_or(vec![0]);
        assert!(record.iter().all(|byte| *byte == record[0]));
        Ok(record[0])
    }

    fn write(world: &World, machine: MachineId, bytes: std::ops::Range<u8>) -> u8 {
        let acknowledged = Rc::new(Cell::new(bytes.start - 1));
        let noted = acknowledged.clone();
        on(world, machine, |io| async move {
            let (mut file, _) = InPlace::open(&io, PATH.into(), SLOT_BYTES).await.unwrap();
            for byte in bytes {
                file.write(&[byte; 5000]).await.unwrap();
                noted.set(byte);
            }
        });
        acknowledged.get()
    }

    #[test]
    fn a_power_loss_leaves_the_last_record_or_the_one_that_was_under_way() {
        for seed in seeds(400) {
            let world = World::new(seed);
            let (machine, mut found) = (world.add_machine(Faults::default()), 0);
            for life in 0..4 {
                world.crash_at_op(machine, (seed + 5 * life) % 12, CrashSite::During);
                let acknowledged = write(&world, machine, found + 1..found + 20);
                world.crash(machine);
                world.crash_at_op(machine, u64::MAX, CrashSite::Before);
                found = read(&world, machine).unwrap();
                assert!(found == acknowledged || found == acknowledged + 1, "seed {seed}: {found} after {acknowledged}");
            }
        }
    }

    #[test]
    fn a_file_that_goes_while_it_is_in_use_is_made_again() {
        let world = World::new(1);
        let machine = world.add_machine(Faults::default());
        on(&world, machine, |io| async move {
            let (mut file, _) = InPlace::open(&io, PATH.into(), SLOT_BYTES).await.unwrap();
            file.write(&[1]).await.unwrap();
            io.remove(Path::new(PATH)).await.unwrap();
            file.write(&[2]).await.unwrap();
        });
        assert_eq!(read(&world, machine).unwrap(), 2);
        world.spoil(machine, Path::new(PATH), BLOCK_BYTES as u64).unwrap();
        assert_eq!(read(&world, machine).unwrap(), 2, "a bad sector behind the record costs nothing");
    }

    #[test]
    fn one_bad_slot_leaves_the_other_and_two_are_damage() {
        let world = World::new(1);
        let machine = world.add_machine(Faults::default());
        write(&world, machine, 1..4);
        world.spoil(machine, Path::new(PATH), 100).unwrap();
        assert_eq!(read(&world, machine).unwrap(), 2);
        world.rot(machine, Path::new(PATH), SLOT_BYTES as u64 + 100).unwrap();
        assert!(read(&world, machine).is_err_and(|error| error.is_damage()));
    }
}
