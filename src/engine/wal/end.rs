//! The file `LOG-END` says up to which record a log was durable (rule I6). A log that ends earlier is damaged, and not torn by a crash.
//!
//! It is written beside the log, so no write waits for it. It lags by half a second, and is exact after a clean stop.

use super::Inner;
use crate::in_place::InPlace;
use crate::{EngineError, Planted, Seq};
use ringkv_base::codec::Reader;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_io::Io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

pub const LOG_END: &str = "LOG-END";
const LAG: Duration = Duration::from_millis(500);

pub(crate) struct LogEnd {
    file: InPlace,
    /// It is 0 without the file: a log of release 0.1.15 has none.
    pub durable: Seq,
}

impl LogEnd {
    /// Changes nothing on the disk.
    pub(crate) async fn open(io: &Io, dir: &Path) -> Result<LogEnd, EngineError> {
        let path = dir.join(LOG_END);
        let (file, record) = InPlace::open(io, path.clone(), BLOCK_BYTES).await?;
        let durable = record.map_or(Ok(0), |record| Reader::new(&record).u64());
        Ok(LogEnd { file, durable: durable.map_err(|what| EngineError::corrupt(&path.display().to_string(), 0, what))? })
    }

    /// Follows the log, and ends after its writer.
    pub(super) async fn follow(mut self, log: Rc<Inner>) {
        let (durable, is_over) = (|| log.state.borrow().durable, || log.is_written_out.get());
        while !Planted::SyncSkipped.is_in(log.planted) {
            log.progress.until(|| durable() > self.durable || is_over()).await;
            log.io.within(LAG, log.written_out.until(is_over)).await;
            let (durable, is_last) = (durable(), is_over());
            // The log itself reports a disk that fails. The older record stays true.
            if durable > self.durable && self.file.write(&durable.to_le_bytes()).await.is_ok() {
                self.durable = durable;
            }
            if is_last {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::offline::verify_folder::verify_folder;
    use crate::test_core::{on, open_alone};
    use crate::{Batch, EngineConfig, KeyRef};
    use ringkv_base::limits::BLOCK_BYTES;
    use ringkv_io::sim::{Faults, World};
    use std::path::Path;

    #[test]
    fn a_log_that_has_lost_its_end_or_its_file_is_damaged() {
        for (is_closed, is_gone) in [(false, false), (false, true), (true, false), (true, true)] {
            let (world, segment) = (World::new(1), Path::new("/data/g1-s0/wal-1.seg"));
            let machine = world.add_machine(Faults::default());
            on(&world, machine, |io| async move {
                let engine = open_alone(&io, EngineConfig::new(0, 32 << 20, 1)).await;
                for _ in 0..3 {
                    let mut batch = Batch::new(true);
                    batch.put_value(KeyRef { namespace: 1, token: 0, key: b"key" }, b"value", engine.next_version(), 0);
                    engine.wait_durable(engine.write(&batch).unwrap()).await.unwrap();
                }
                if is_closed { engine.close().await.unwrap() } else { io.sleep(2 * super::LAG).await }
            });
            world.crash(machine);
            if !is_gone {
                world.rot(machine, segment, 3 * BLOCK_BYTES as u64 + 80).unwrap();
            }
            let damage = on(&world, machine, |io| async move {
                if is_gone {
                    io.remove(segment).await.unwrap();
                }
                verify_folder(&io, Path::new("/data")).await.unwrap().damage
            });
            let what = format!("the log ends at record {}, but it was durable up to record 3", if is_gone { 0 } else { 2 });
            assert_eq!(Vec::from_iter(damage.unwrap().into_iter().map(|damage| damage.what)), [what]);
        }
    }
}
