//! Finds out how much of the tables is garbage, so that deleted and expired keys give their disk back without further writes.
//!
//! The picker sees only the sizes of runs, and a few small tombstones may hide most of the data. So a *survey* draws bytes of the tables at
//! random, and looks up whether their cells are still needed. A cell is drawn in proportion to its size, so any mix of sizes is judged
//! alike. If a quarter is garbage, everything is merged. While the disk has room, a value that one of about its size has replaced
//! does not count: `pick` bounds those. The survey only decides when; the merge decides what is dropped.

use crate::EngineError;
use crate::compaction::merge::{elements_dead_below, may_forget};
use crate::format::{parse_cell, place_namespace_token};
use crate::lsm::levels::TableRef;
use crate::lsm::tables::{Memory, prefix_of};
use crate::store::Core;
use crate::table::block::CellBuf;
use crate::table::{Cause, Table};
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, Kind, NAMESPACE_SYSTEM, Record, vnode_of};
use ringkv_base::time::Mono;
use std::time::Duration;

/// The pause between two surveys. It doubles after a merge that has given little back.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// After this long there is a survey even if nothing was written: floors rise, and let tombstones go.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A survey has up to `ROUNDS` rounds of `DRAWS` cells. It ends early if it finds less than half of what is worth a merge.
const ROUNDS: u64 = 4;
const DRAWS: u64 = 32;
/// A merge must give back 1 / this of the tables.
const WORTH_PART: u64 = 4;
/// It must also give back this many times what was written since the last survey. Quicker writes soon bring a merge by themselves.
const WRITTEN_TIMES: u64 = 4;

/// Decides when an engine is surveyed. The merge loop calls `finds_garbage` whenever no merge is due.
pub(crate) struct Surveyor {
    prng: Prng,
    pause: Duration,
    looked_at: Mono,
    written_bytes: u64,
    data_cells: u64,
    /// When the last survey found too little, and the engine's count of changes then.
    clean: Option<(Mono, u64)>,
    /// The bytes of the tables when the last survey asked for a merge.
    before_merge: Option<u64>,
}

impl Surveyor {
    pub(crate) fn new(core: &Core) -> Surveyor {
        let prng = Prng::new(core.config.hash_seed);
        Surveyor { prng, pause: PAUSE_MIN, looked_at: core.io.now(), written_bytes: 0, data_cells: 0, clean: None, before_merge: None }
    }

    /// Whether everything should be merged now.
    pub(crate) async fn finds_garbage(&mut self, core: &Core) -> bool {
        let (now, counters) = (core.io.now(), &core.counters);
        if now.since(self.looked_at) < self.pause {
            return false;
        }
        self.looked_at = now;
        let bytes: u64 = core.tables.shape().runs.iter().map(|run| run.bytes).sum();
        let written = counters.written_bytes.get() - std::mem::replace(&mut self.written_bytes, counters.written_bytes.get());
        let was_in_vain = self.before_merge.take().is_some_and(|before| bytes > before - before / (2 * WORTH_PART));
        self.pause = if was_in_vain && !core.room.is_lacking() { (2 * self.pause).min(PAUSE_MAX) } else { PAUSE_MIN };
        let changes = counters.data_cells.get() + counters.expired.get() + counters.data_cells_at_flush.get() + counters.voids.get();
        let least = (bytes / WORTH_PART).max(core.config.policy.surveyed_bytes_min);
        let is_idle = std::mem::replace(&mut self.data_cells, counters.data_cells.get()) == self.data_cells;
        let worth = if is_idle { least } else { least.max(written * WRITTEN_TIMES) };
        if worth > bytes || self.clean.is_some_and(|(at, known)| known == changes && now.since(at) < PAUSE_MAX) {
            return false;
        }
        // A disk that fails is reported by those who ask for data.
        let garbage = (self.garbage_share(core).await.unwrap_or(0.0) * bytes as f64) as u64;
        self.clean = (garbage < least).then_some((now, changes));
        self.before_merge = (garbage >= worth).then_some(bytes);
        garbage >= worth
    }

    async fn garbage_share(&mut self, core: &Core) -> Result<f64, EngineError> {
        let tree = core.tables.tree();
        // The blocks of all tables in a row: each table, and where it ends in that row.
        let (mut ends, mut total) = (Vec::new(), 0);
        for table in tree.tables() {
            total += table.table.footer.volatile - table.table.offset_of(table.start())?;
            ends.push((total, table));
        }
        let (stride, mut drawn, mut garbage) = (total / DRAWS, 0, 0);
        for _ in 0..if stride > 0 { ROUNDS } else { 0 } {
            for draw in 0..DRAWS {
                let at = draw * stride + self.prng.below(stride);
                let (end, table) = ends[ends.partition_point(|(end, _)| *end <= at)];
                if let Some(is_garbage) = core.is_garbage_at(table, table.table.footer.volatile - (end - at)).await? {
                    drawn += 1;
                    garbage += u64::from(is_garbage);
                }
            }
            if 2 * WORTH_PART * garbage < drawn {
                break;
            }
        }
        Ok(garbage as f64 / drawn.max(1) as f64)
    }
}

impl Core {
    /// Whether a merge would drop the cell that has this byte of a table. `None`: the cell belongs to another core.
    async fn is_garbage_at(&self, table: &TableRef<Table>, offset: u64) -> Result<Option<bool>, EngineError> {
        let Some((place, bytes)) = table.table.entry_at(offset).await? else { return Ok(None) };
        let cell = parse_cell(&bytes).map_err(|what| table.table.corrupt(offset, what))?;
        let (namespace, token) = place_namespace_token(&place);
        let vnode = vnode_of(token, self.store.vnodes());
        if !table.record.is_valid(&place, vnode) || !self.owns(vnode) {
            return Ok(None);
        }
        if namespace == NAMESPACE_SYSTEM {
            // The node rewrites its notes all the time, so no merge would end this garbage.
            return Ok(Some(false));
        }
        let record = self.tables.manifest().state().vnodes.get(namespace, vnode);
        let is_remnant = |cell: &Record<'_>| matches!(cell.body, Body::Tombstone | Body::Silent);
        let Some(newest) = self.newest_cell(&place).await?.filter(|_| !table.is_void(record.drop_seq)) else { return Ok(Some(true)) };
        let (newest, now_ms) = (newest.cell(), self.tables.reclaim_ms_at(&place));
        if newest.version > cell.version {
            let replacing = if let Body::Bytes(value) = newest.body { value.len() } else { 0 };
            let is_spared = self.tables.has_room.get() && newest.is_live(now_ms) && 2 * replacing > bytes.len();
            return Ok(Some(!is_spared));
        }
        if is_remnant(&cell) {
            return Ok(Some(self.has_one_writer(namespace) || may_forget(&newest, record.floor, self.remnant_floor(namespace, vnode))));
        }
        let head_place = [prefix_of(&place), &[Kind::Head as u8]].concat();
        let head = if head_place == place { None } else { self.newest_cell(&head_place).await? };
        let is_orphan = head.as_ref().map(CellBuf::cell).is_some_and(|head| {
            let is_below = |(bound, is_inclusive)| cell.newest() < bound || is_inclusive && cell.newest() == bound;
            head.is_expired(now_ms) || elements_dead_below(&head, false).is_some_and(is_below)
        });
        Ok(Some(is_orphan || is_remnant(&newest) || newest.is_expired(now_ms)))
    }

    async fn newest_cell(&self, place: &[u8]) -> Result<Option<CellBuf>, EngineError> {
        Ok(self.read_place_for(place, Cause::Survey).await?.cell)
    }
}
