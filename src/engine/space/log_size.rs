//! Keeps a log in proportion to its use.
//!
//! A small write takes a whole block of the log, and an overwrite takes no more of the memtable. So the log can be many times as large as
//! its memtable. That is then flushed early. Free segments are removed, unless the present rate of writes needs them soon.

use crate::EngineError;
use crate::store::{Core, Engine};
use crate::wal::{Wal, WalStats};
use ringkv_base::time::Mono;
use std::time::Duration;

/// The rate of writes is measured over this time.
const WINDOW: Duration = Duration::from_secs(4);
/// Free segments stay for the writes of so many windows. A new segment costs as many written bytes as it holds.
const WINDOWS_AHEAD: u64 = 15;
/// A busy log may be this many times as large as its memtable. An early flush then adds little to the written bytes.
const BUSY_TIMES: u64 = 8;
/// The same for an idle log, without the segment that is being written.
const IDLE_TIMES: u64 = 2;
/// A stop waits this long for a flush. Without it the log only stays longer.
const LAST_FLUSH_MAX: Duration = Duration::from_secs(1);

/// Call `look` a few times a second.
#[derive(Default)]
pub(crate) struct LogSizer {
    window_start: Mono,
    logged_before: u64,
    forecast: Forecast,
}

/// How much a log is expected to write. Pure.
#[derive(Default)]
struct Forecast {
    /// The bytes of the last windows, newest first.
    recent: [u64; WINDOWS_AHEAD as usize],
    prepared_bytes: u64,
    has_shrunk: bool,
    /// The log has grown again after it had shrunk. So a short pause does not mean that its writes have ended.
    is_bursty: bool,
}

impl Forecast {
    fn after_window(&mut self, written_bytes: u64, prepared_bytes: u64) -> u64 {
        self.is_bursty |= self.has_shrunk && prepared_bytes > self.prepared_bytes;
        self.prepared_bytes = prepared_bytes;
        self.recent.rotate_right(1);
        self.recent[0] = written_bytes;
        (WINDOWS_AHEAD * written_bytes).max(if self.is_bursty { self.recent.iter().sum() } else { 0 })
    }
}

impl LogSizer {
    pub(crate) fn new(core: &Core) -> LogSizer {
        LogSizer { window_start: core.io.now(), ..LogSizer::default() }
    }

    pub(crate) fn look(&mut self, core: &Core) {
        let Some(logged) = core.wal.with_wal(Wal::logged_bytes).filter(|_| core.store.is_complete()) else { return };
        let (segment_bytes, memtable_bytes) = (core.config.wal_segment_bytes as u64, core.mems.borrow().active.live_bytes() as u64);
        let mut is_too_long = logged - core.logged_at_seal.get() > (BUSY_TIMES * memtable_bytes).max(2 * segment_bytes);
        if core.io.now().since(self.window_start) >= WINDOW {
            let WalStats { live_bytes, prepared_bytes, .. } = core.wal.with_wal(Wal::stats).unwrap_or_default();
            let expected_bytes = self.forecast.after_window(logged - self.logged_before, prepared_bytes);
            (self.window_start, self.logged_before) = (core.io.now(), logged);
            is_too_long |= expected_bytes < segment_bytes && live_bytes > segment_bytes + IDLE_TIMES * memtable_bytes;
            self.forecast.has_shrunk |= core.wal.with_wal(|wal| wal.trim(expected_bytes)) == Some(true);
        }
        if is_too_long && core.mems.borrow().sealed.is_empty() && core.takes_writes() && core.showing.get() == 0 {
            core.seal();
            core.is_flush_awaited.set(false);
        }
    }
}

impl Engine {
    /// Like `close`, and leaves a short log, because a start reads every segment before it serves.
    ///
    /// # Errors
    /// As `close`.
    pub async fn close_with_short_log(&self) -> Result<(), EngineError> {
        let core = &self.core;
        if core.wal.with_wal(Wal::segments_in_use) > Some(1) && core.takes_writes() && core.showing.get() == 0 {
            let _ = core.io.within(LAST_FLUSH_MAX, self.flush()).await;
        }
        self.close().await?;
        if let Some(removal) = core.wal.with_wal(Wal::remove_free) {
            removal.await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_core::{on, open_alone};
    use crate::{Batch, EngineConfig, KeyRef};
    use ringkv_io::sim::{Faults, World};

    const KEY: KeyRef<'static> = KeyRef { namespace: 1, token: 1, key: b"key" };

    fn config() -> EngineConfig {
        EngineConfig { wal_segment_bytes: 64 << 10, wal_segments_max: 64, ..EngineConfig::new(0, 64 << 20, 7) }.shared()
    }

    #[test]
    fn a_log_follows_its_use_and_loses_nothing_in_a_crash() {
        let world = World::new(1);
        let machine = world.add_machine(Faults::default());
        for life in 0..24_u8 {
            let lived = on(&world, machine, |io| async move {
                let engine = open_alone(&io, config()).await;
                assert_eq!(
                    engine.read_value(KEY, 0).await.unwrap().map(|value| value.bytes),
                    life.checked_sub(1).map(|last| vec![last, 149])
                );
                for round in 0..150 {
                    let mut batch = Batch::new(true);
                    batch.put_value(KEY, &[life, round], engine.next_version(), 0);
                    engine.wait_durable(engine.write(&batch).unwrap()).await.unwrap();
                    io.sleep(Duration::from_millis(5)).await;
                }
                assert!((3..=6).contains(&engine.wal_stats().segments), "{:?}", engine.wal_stats());
                while engine.wal_stats().segments > 2 {
                    io.tick(Duration::from_millis(10)).await;
                }
                // Each life ends at another step of the removal.
                io.sleep(Duration::from_micros(50) * life.into()).await;
            });
            lived.expect("the log shrinks");
            world.crash(machine);
        }
    }

    #[test]
    fn a_planned_stop_leaves_one_segment_and_loses_nothing() {
        let world = World::new(1);
        let machine = world.add_machine(Faults::default());
        for life in 0..4_u8 {
            let lived = on(&world, machine, |io| async move {
                let engine = open_alone(&io, config()).await;
                let found = engine.read_value(KEY, 0).await.unwrap().map(|value| value.bytes);
                assert_eq!(found, life.checked_sub(1).map(|last| vec![last, 39]));
                for round in 0..40 {
                    let mut batch = Batch::new(true);
                    batch.put_value(KEY, &[life, round], engine.next_version(), 0);
                    engine.wait_durable(engine.write(&batch).unwrap()).await.unwrap();
                }
                io.sleep(Duration::from_millis(20)).await;
                assert!(engine.wal_stats().segments > 2);
                engine.close_with_short_log().await.unwrap();
                let files = io.list(&engine.core.store.shard_dir(0)).await.unwrap();
                assert_eq!(files.iter().filter(|file| file.name.ends_with(".seg")).count(), 1);
            });
            lived.expect("it ends");
            world.crash(machine);
        }
    }

    #[test]
    fn a_log_that_has_grown_again_keeps_its_segments_through_pauses() {
        let mut forecast = Forecast::default();
        assert_eq!([forecast.after_window(9, 1), forecast.after_window(0, 1)], [9 * WINDOWS_AHEAD, 0]);
        forecast.has_shrunk = true;
        forecast.after_window(9, 2);
        assert_eq!((0..99).filter(|_| forecast.after_window(0, 2) > 0).count() as u64, WINDOWS_AHEAD - 1);
    }

    #[test]
    fn the_reserve_follows_the_memtables() {
        let world = World::new(1);
        let lived = on(&world, world.add_machine(Faults::default()), |io| async move {
            let engine = open_alone(&io, config()).await;
            assert!(*engine.load().memtable_bytes.end() <= 2 << 20, "an empty engine asks for little");
            for (memtable_mib, reserve_mib) in [(8, 28), (2, 7), (4, 14)] {
                for _ in 0..2 {
                    engine.set_memtable_bytes(memtable_mib << 20);
                    io.sleep(WINDOW).await;
                }
                let files = io.list(&engine.core.store.shard_dir(0)).await.unwrap();
                assert_eq!(files.iter().find(|file| file.name == crate::space::room::RESERVE).unwrap().bytes, reserve_mib << 20);
            }
        });
        lived.expect("it ends");
    }
}
