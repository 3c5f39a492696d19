//! Reads every table now and then, so that damage is found while other copies are still sound.
//!
//! Each table has a fixed moment in a period of six days, which follows from its number. So the work is spread evenly, and a restart needs
//! no stored cursor: it makes up for the moments since the engine last wrote.

use super::care::Seat;
use crate::format::manifest::TableId;
use crate::lsm::levels::TableRef;
use crate::lsm::tables::cache_id;
use crate::store::Core;
use crate::table::{Cause, Table, breathe};
use crate::{Engine, EngineError};
use ringkv_base::time::{WallMs, hlc_ms};
use std::rc::Rc;
use std::time::Duration;

const PERIOD_MS: u64 = 6 * 24 * 3_600_000;
/// How often tables are looked for whose moment has come. A start looks back twice as far, for what the last life has left undone.
const DUE_EVERY: Duration = Duration::from_secs(1800);
const ORDERS_EVERY: Duration = Duration::from_secs(1);

/// Whether a table's moment lies after `since_ms`, and not after `now_ms`.
fn is_due(id: TableId, since_ms: WallMs, now_ms: WallMs) -> bool {
    let shift_ms = cache_id(id).wrapping_mul(0x9E37_79B9_7F4A_7C15) / (u64::MAX / PERIOD_MS);
    (since_ms + shift_ms) / PERIOD_MS < (now_ms + shift_ms) / PERIOD_MS
}

/// Runs as long as the engine does.
pub(crate) async fn keep_scrubbing(engine: Engine) {
    let (core, io) = (&engine.core, &engine.core.io);
    let Some(seat) = &core.damage.seat else { return };
    let mut since_ms = hlc_ms(engine.clock()).min(io.host_wall_ms()).saturating_sub(2 * DUE_EVERY.as_millis() as u64);
    let (mut due_at, mut waiting) = (io.now().plus(DUE_EVERY), Vec::<(TableId, u64)>::new());
    core.publish_damage();
    while !core.closing.get() {
        engine.look_at_losses().await;
        let all = || Vec::from_iter(core.tables.tree().tables().map(|table| (table.record.id, table.record.bytes)));
        seat.with(|row| {
            if std::mem::take(&mut row.is_scrub_ordered) | core.damage.is_scrub_wanted.take() {
                waiting = all();
                let bytes = waiting.iter().map(|(_, bytes)| bytes).sum();
                row.scrub = (bytes, bytes);
            }
        });
        if waiting.is_empty() && io.now() >= due_at {
            waiting.extend(all().into_iter().filter(|(id, _)| is_due(*id, since_ms, io.host_wall_ms())));
            (since_ms, due_at) = (io.host_wall_ms(), io.now().plus(DUE_EVERY));
        }
        let Some((id, bytes)) = waiting.pop() else {
            io.tick(ORDERS_EVERY).await;
            continue;
        };
        match Box::pin(scrub(core, seat, id)).await {
            Ok(()) => {}
            Err(EngineError::Corrupt { .. }) => core.publish_damage(),
            Err(error) => seat.care.say(format!("the scrub cannot read {}: {}", id.file_name(), error.explain())),
        }
        seat.with(|row| row.scrub.0 = row.scrub.0.saturating_sub(bytes));
    }
}

/// Reads all of a table that has a checksum. It ends early if a merge takes the table, since that reads it too.
async fn scrub(core: &Core, seat: &Seat, id: TableId) -> Result<(), EngineError> {
    let Some(found) = core.tables.tree().tables().find(|table| table.record.id == id).cloned() else { return Ok(()) };
    let (TableRef { table, file, .. }, stats) = (&*found, core.tables.stats());
    let (mut paid, mut got) = (stats.read_bytes(Cause::Scrub), stats.read_bytes(Cause::Lookup));
    let table_bytes = core.tables.tree().tables().map(|table| table.record.bytes).sum();
    seat.with(|row| row.table_bytes = table_bytes);
    Table::open_any(&core.io, &file.path, 0, &Rc::default()).await.map_err(|error| table.marked(error))?;
    let mut deadlines = table.expiring(0);
    while deadlines.next_until(WallMs::MAX).await?.is_some() {
        breathe(&core.io).await;
    }
    let keys = table.key_index.is_some().then(|| table.iter(found.start(), None).without_values());
    for mut iter in keys.into_iter().chain([table.iter(found.start(), None)]).map(|iter| iter.because(Cause::Scrub)) {
        while iter.advance_to_next_block().await? {
            breathe(&core.io).await;
            let read = stats.read_bytes(Cause::Scrub);
            if read > paid {
                let has_gets = std::mem::replace(&mut got, stats.read_bytes(Cause::Lookup)) < got;
                core.io.sleep_until(seat.care.pay(core.io.now(), read - std::mem::replace(&mut paid, read), has_gets)).await;
                if core.closing.get() || !core.tables.manifest().state().tables.contains_key(&id) {
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

impl Engine {
    /// Scrubs all tables of this engine, because somebody has seen damage in a copy of them.
    pub fn scrub_soon(&self) {
        let is_idle = self.core.damage.seat.as_ref().is_some_and(|seat| seat.with(|row| row.scrub.0 == 0));
        self.core.damage.is_scrub_wanted.set(is_idle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_table_is_due_once_in_a_period_and_the_hours_have_equal_work() {
        let (hour_ms, mut counts) = (3_600_000, [0; 1440]);
        for since_ms in (1 << 40..).step_by(hour_ms as usize).take(144) {
            let due =
                Vec::from_iter((0..1440).filter(|number| is_due(TableId { shard: 3, number: *number }, since_ms, since_ms + hour_ms)));
            assert!((7..=13).contains(&due.len()), "{due:?}");
            due.into_iter().for_each(|number| counts[number as usize] += 1);
        }
        assert_eq!(counts, [1; 1440]);
    }
}
