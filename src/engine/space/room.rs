//! What happens when the disk is full, until writes are taken again.
//!
//! While there is room, a file holds a small reserve. Whoever finds the disk full says so (`Room::lack`). From then on writes are refused
//! that store something, and the reserve is given up: deletes still reach the log, memtables are flushed and tables are merged, which
//! gives back what was deleted, replaced or has expired. Once the reserve fits on the disk again, with some room beyond it, writes are
//! taken again.
//!
//! A removal from a collection stores what is left, so it takes room until the next merge. Removals may write one memtable of the reserve.
//! Then they wait for that merge.

use crate::compaction::pick::Major;
use crate::lsm::manifest::CURRENT;
use crate::lsm::tables::Memory;
use crate::store::{Core, Engine, SEALED_MAX};
use crate::{EngineError, is_disk_full};
use ringkv_base::limits::{BLOCK_BYTES, DATABASE_NAMESPACE_FIRST};
use ringkv_base::time::Mono;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Boxed, File, Io};
use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The file that holds the reserve, in the shard's folder.
pub(crate) const RESERVE: &str = "reserve";
/// The reserve takes in the memtables that wait for their flush, the one that is written, and then a slice of a merge, without which
/// nothing would be given back.
const RESERVE_HALF_MEMTABLES: u64 = 2 * (SEALED_MAX as u64 + 1) + 1;
/// How long until a full disk is tried again, at least, and how many times as long as the last try took.
const RETRY: Duration = Duration::from_millis(500);
const RETRY_TIMES: u32 = 10;
/// What is written at a time where the file system takes no room ahead.
const FILL_BYTES: usize = 1024 * 1024;
/// A merge of everything rests this many times as long as it took, and `REST_MIN` at least.
const REST_TIMES: u32 = 4;
const REST_MIN: Duration = Duration::from_secs(1);
/// It need not rest for longer than that where this part of everything may give its room back.
const WORTH_PART: u64 = 20;
/// Expired bytes alone are worth a merge of everything from this part on.
const EXPIRED_PART: u64 = 100;
/// Free disk is spent on fewer merges while it is at least 1 / this of the tables of all cores.
const FREE_PART: u64 = 3;
/// Removals wait this long for a merge. Then they are refused until it ends.
const REMOVAL_WAIT_MAX: Duration = Duration::from_secs(10);

/// Told when a full disk makes the engine refuse writes (true), and when it takes them again (false).
pub(crate) type RoomHook = Box<dyn Fn(bool)>;

/// Whether the disk has room, as far as this shard knows.
pub(crate) struct Room {
    /// The reserve is for memtables of this size.
    covered: Cell<usize>,
    /// It is to grow for memtables of this size.
    wanted: Cell<usize>,
    is_lacking: Cell<bool>,
    /// See `Engine::set_replicas_full`.
    are_replicas_full: Cell<bool>,
    /// The last flush found no room, and nothing was given up since.
    is_stuck: Cell<bool>,
    /// `is_lacking`, `covered` or `wanted` has changed.
    changed: Signal,
    hook: RefCell<Option<RoomHook>>,
    /// When the last merge of everything ended, and until when the next one rests.
    merged: Cell<(Mono, Mono)>,
    /// `Core::changes` when that merge began.
    pub merged_changes: Cell<Option<u64>>,
    /// What removals have written to the full disk that no merge of everything has seen.
    pub removal_bytes: Cell<usize>,
    /// Since when removals wait for such a merge.
    removals_wait: Cell<Option<Mono>>,
    /// The files of all `Spool`s.
    pub spooled_bytes: Cell<u64>,
}

fn reserve_for(memtable_bytes: usize) -> u64 {
    (memtable_bytes as u64 * RESERVE_HALF_MEMTABLES / 2).next_multiple_of(BLOCK_BYTES as u64)
}

impl Room {
    pub(crate) fn new(memtable_bytes: usize) -> Room {
        Room {
            covered: memtable_bytes.into(),
            wanted: Cell::new(0),
            is_lacking: Cell::default(),
            are_replicas_full: Cell::default(),
            is_stuck: Cell::default(),
            changed: Signal::new(),
            hook: RefCell::default(),
            merged: Cell::default(),
            merged_changes: Cell::default(),
            removal_bytes: Cell::default(),
            removals_wait: Cell::default(),
            spooled_bytes: Cell::default(),
        }
    }

    /// Asks for a reserve for memtables of this size. Returns the size that it allows now.
    pub(crate) fn cover(&self, memtable_bytes: usize) -> usize {
        if memtable_bytes > self.covered.get() {
            self.wanted.set(memtable_bytes);
            self.changed.raise();
        }
        memtable_bytes.min(self.covered.get())
    }

    /// Lets the reserve shrink if it is clearly too large for memtables of this size.
    pub(crate) fn uncover(&self, memtable_bytes: usize) {
        if memtable_bytes + memtable_bytes / 4 < self.covered.get() {
            self.covered.set(memtable_bytes);
            self.changed.raise();
        }
    }

    /// Somebody found the disk full, and nobody has found room since.
    #[inline]
    pub(crate) fn is_lacking(&self) -> bool {
        self.is_lacking.get()
    }

    /// Not even a flush finds room: waiting for one does not help.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_lacking.get() && self.is_stuck.get()
    }

    /// Free bytes of the disk that users' data does not get: before writes are taken again, the reserve must fit once more, with a
    /// margin. While a file holds the reserve, the disk does not show it as free.
    pub(crate) fn kept_free_bytes(&self, wanted_by_log: u64) -> u64 {
        if self.is_lacking() { reserve_for(self.covered.get()) + self.margin_bytes() + wanted_by_log } else { 0 }
    }

    /// Half a memtable. It is small, so that the room which a new node frees is enough.
    fn margin_bytes(&self) -> u64 {
        (self.covered.get() / 2).next_multiple_of(BLOCK_BYTES) as u64
    }

    /// The disk is full.
    pub(crate) fn lack(&self) {
        self.set(true);
    }

    /// Counts a write of `Admission::Removal`.
    ///
    /// # Errors
    /// `Overloaded`, and later `DiskFull`: a merge must come first.
    pub(crate) fn admit_removal(&self, bytes: usize, now: Mono) -> Result<(), EngineError> {
        if self.removal_bytes.get() < self.covered.get() {
            // An engine that still holds its reserve merges as usual.
            self.removal_bytes.update(|sum| sum + if self.is_lacking() { bytes } else { 0 });
            return Ok(());
        }
        let since = self.removals_wait.get().unwrap_or(now);
        self.removals_wait.set(Some(since));
        Err(if now.since(since) < REMOVAL_WAIT_MAX { EngineError::Overloaded } else { EngineError::DiskFull })
    }

    /// So many bytes of removals take no room of the reserve any more.
    pub(crate) fn release_removals(&self, bytes: usize) {
        self.removal_bytes.update(|sum| sum.saturating_sub(bytes));
        self.removals_wait.set(None);
    }

    /// How the last flush went.
    pub(crate) fn flushed(&self, found_room: bool) {
        self.is_stuck.set(!found_room);
        if !found_room {
            self.lack();
        }
    }

    fn set(&self, is_lacking: bool) {
        if self.is_lacking.get() != is_lacking {
            self.release_removals(usize::MAX);
            self.changed.raise();
            self.set_cause(&self.is_lacking, is_lacking);
        }
    }

    pub(crate) fn set_replicas_full(&self, are_full: bool) {
        self.set_cause(&self.are_replicas_full, are_full);
    }

    /// Sets one of the two causes of `refuses_data`, and tells the hook if that changes.
    fn set_cause(&self, cause: &Cell<bool>, holds: bool) {
        let refused = self.refuses_data();
        cause.set(holds);
        if self.refuses_data() != refused {
            self.hook.borrow().iter().for_each(|hook| hook(!refused));
        }
    }

    #[inline]
    pub(crate) fn refuses_data(&self) -> bool {
        self.is_lacking.get() || self.are_replicas_full.get()
    }

    pub(crate) fn on_change(&self, hook: RoomHook) {
        hook(self.refuses_data());
        *self.hook.borrow_mut() = Some(hook);
    }

    /// A merge of everything has ended.
    pub(crate) fn merged(&self, began: Mono, now: Mono) {
        self.merged.set((now.plus(REST_MIN), now.plus(REST_MIN.max(now.since(began) * REST_TIMES))));
    }

    /// Everything is to be merged now, for the room that this may give back.
    fn is_merge_due(&self, now: Mono, gain: Gain) -> bool {
        let (soon, rested) = self.merged.get();
        now >= soon && gain.is_large() || now >= rested && gain.is_any() || 2 * self.removal_bytes.get() >= self.covered.get()
    }
}

/// What a merge of everything may give back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gain {
    /// Cells above the last level: each may be a tombstone, or replace a cell below.
    pub above: u64,
    pub cells: u64,
    /// Known to be dead in tables, and all bytes of these.
    pub dead_bytes: u64,
    pub bytes: u64,
}

impl Gain {
    fn is_any(self) -> bool {
        self.above > 0 || self.dead_bytes * EXPIRED_PART > self.bytes
    }

    fn is_large(self) -> bool {
        self.above * WORTH_PART > self.cells || self.dead_bytes * WORTH_PART > self.bytes
    }
}

/// Gives up the reserve that an earlier life of the shard has left, for what recovery may have to write.
///
/// # Errors
/// Of the disk.
pub(crate) async fn give_up(io: &Io, dir: &Path) -> std::io::Result<()> {
    match io.remove(&dir.join(RESERVE)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Holds the reserve while there is room, gives it up when there is none, and finds out when there is room again.
pub(crate) async fn room_loop(core: Rc<Core>) {
    let (io, room) = (&core.io, &core.room);
    let path = core.store.shard_dir(core.config.core).join(RESERVE);
    // What has room at the start need not have more than the reserve.
    let (mut is_held, mut beyond_bytes) = (false, 0);
    // The size of the memtables that the file is for.
    let mut held_for = 0;
    while !core.closing.get() && core.stopped.borrow().is_none() {
        let wait = room.changed.wait();
        if is_held && !room.is_lacking() {
            if room.covered.get() < held_for {
                held_for = room.covered.get();
                // A reserve that stays too large does no harm.
                drop(shrink(io, &path, reserve_for(held_for)).await);
            }
            let wanted = room.wanted.take();
            if wanted > room.covered.get() && grow(io, &path, reserve_for(wanted)).await.is_ok() {
                room.covered.set(wanted);
                held_for = wanted;
            }
            race(wait, core.progress.wait()).await;
            continue;
        }
        if std::mem::take(&mut is_held) {
            drop(io.remove(&path).await);
            room.is_stuck.set(false);
            core.wal.hold(true);
            // What waits for room in the log gets it from the segments that this releases.
            core.seal();
            core.flush_work.raise();
            core.progress.raise();
            io.sleep(RETRY).await;
        }
        if room.is_lacking() && core.is_due() {
            core.seal();
        }
        let began = io.now();
        held_for = room.covered.get();
        match hold(io, &path, reserve_for(held_for), beyond_bytes).await {
            Ok(()) => {
                is_held = true;
                core.wal.hold(false);
                room.set(false);
            }
            Err(error) if is_disk_full(&error) => {
                room.lack();
                core.wal.hold(true);
                io.sleep(RETRY.max(io.now().since(began) * RETRY_TIMES)).await;
            }
            // A shard that cannot have a reserve goes on without one.
            Err(_) => {
                room.covered.update(|covered| covered.max(room.wanted.take()));
                room.set(false);
                core.wal.hold(false);
                race(wait, io.sleep(REST_MIN)).await;
            }
        }
        beyond_bytes = room.margin_bytes() + core.wal.wanted_bytes();
    }
}

impl Engine {
    /// Fails unless the disk has this many bytes free. Nothing is reserved.
    ///
    /// # Errors
    /// `DiskFull`; of the disk.
    pub fn check_room_for(&self, bytes: u64) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move { if self.free_bytes().await? < bytes { Err(EngineError::DiskFull) } else { Ok(()) } })
    }

    /// The size of the disk. If the host does not tell it, or the disk has grown, it is the free space and the tables of this engine.
    ///
    /// # Errors
    /// Of the disk.
    pub fn disk_bytes(&self) -> Boxed<'_, Result<u64, EngineError>> {
        Box::pin(async move {
            let in_tables: u64 = self.core.tables.tree().tables().map(|table| table.record.bytes).sum();
            Ok(self.free_bytes().await?.saturating_add(in_tables).max(self.core.config.disk_bytes.unwrap_or(0)))
        })
    }

    /// # Errors
    /// Of the disk.
    pub async fn free_bytes(&self) -> std::io::Result<u64> {
        let (io, path) = (&self.core.io, self.core.store.shard_dir(self.core.config.core).join(CURRENT));
        io.free_bytes(&io.open(&path, OpenHow::Read).await?).await
    }
}

/// Takes `bytes` of the disk's room, if there are `beyond_bytes` more.
async fn hold(io: &Io, path: &Path, bytes: u64, beyond_bytes: u64) -> std::io::Result<()> {
    drop(io.remove(path).await);
    let file = io.open(path, OpenHow::Create).await?;
    // Asked first: a try that takes the last room and fails would make flushes and merges fail that need it.
    let is_there = io.free_bytes(&file).await? >= bytes + beyond_bytes;
    let mut taken = if is_there { io.allocate(&file, bytes + beyond_bytes).await } else { Err(ErrorKind::StorageFull.into()) };
    if taken.as_ref().is_err_and(|error| !is_disk_full(error)) {
        taken = fill(io, &file, bytes + beyond_bytes).await;
    }
    if taken.is_ok() && beyond_bytes > 0 {
        taken = io.resize(&file, bytes).await;
    }
    drop(file);
    if taken.is_err() {
        drop(io.remove(path).await);
    }
    taken
}

/// Makes the reserve larger, if the disk has twice that free.
async fn grow(io: &Io, path: &Path, bytes: u64) -> std::io::Result<()> {
    let file = io.open(path, OpenHow::ReadWrite).await?;
    if io.free_bytes(&file).await? < 2 * bytes {
        return Err(ErrorKind::StorageFull.into());
    }
    match io.allocate(&file, bytes).await {
        Err(error) if !is_disk_full(&error) => fill(io, &file, bytes).await,
        taken => taken,
    }
}

async fn shrink(io: &Io, path: &Path, bytes: u64) -> std::io::Result<()> {
    io.resize(&io.open(path, OpenHow::ReadWrite).await?, bytes).await
}

async fn fill(io: &Io, file: &File, bytes: u64) -> std::io::Result<()> {
    for offset in (0..bytes).step_by(FILL_BYTES) {
        let buf = io.buf(FILL_BYTES.min((bytes - offset) as usize));
        drop(io.write(file, offset, buf, false).await?);
    }
    Ok(())
}

/// Whether overwritten values may stay longer: see `pick`. A small tree would gain nothing. A replica of a database does not know how many
/// others share its disk.
pub(crate) async fn has_room_for_garbage(core: &Rc<Core>) -> bool {
    let bytes: u64 = core.tables.tree().tables().map(|table| table.record.bytes).sum();
    let is_large = bytes >= (2 * core.config.policy.level0_runs * core.config.memtable_bytes) as u64;
    let is_enough = |free| free >= bytes * u64::from(core.store.cores()) / FREE_PART;
    is_large
        && core.wal.journal().is_none()
        && !core.room.is_lacking()
        && Engine { core: core.clone() }.free_bytes().await.is_ok_and(is_enough)
}

/// Whether the disk is full, and a merge of everything may give room back.
pub(crate) fn is_merge_due(core: &Core) -> bool {
    core.room.is_lacking() && core.room.is_merge_due(core.io.now(), gain(core))
}

/// Has everything merged, memtables included. False: not now; a flush that finds no room is tried again.
pub(crate) async fn merge_everything(core: &Core, major: Major) -> bool {
    if !core.seal() {
        return false;
    }
    let (sealed_at, clock) = (core.wal.last(), core.clock.borrow().last());
    loop {
        let wait = core.progress.wait();
        if core.mems.borrow().sealed.front().is_none_or(|sealed| sealed.last > sealed_at) {
            // This lets the tombstones of databases go. If it fails, they stay for another merge.
            if core.has_one_writer(DATABASE_NAMESPACE_FIRST) {
                drop(core.checked(core.tables.manifest().raise_ceiling(clock + 1).await));
            }
            core.tables.major.set(Some(major));
            return true;
        }
        if core.room.is_stuck() || core.closing.get() || core.stopped.borrow().is_some() {
            return false;
        }
        race(wait, core.io.sleep(RETRY)).await;
    }
}

fn gain(core: &Core) -> Gain {
    let mut gain = Gain::default();
    {
        let mems = core.mems.borrow();
        gain.above = (mems.active.len() + mems.sealed.iter().map(|sealed| sealed.table.len()).sum::<usize>()) as u64;
    }
    let tree = core.tables.tree();
    for table in tree.tables() {
        let is_last = table.record.level == crate::format::manifest::Level::Last;
        gain.above += if is_last { 0 } else { table.record.entries };
        gain.cells += table.record.entries;
    }
    // The node's own notes are written all the time, and free nothing. A void frees room without a cell.
    match core.room.merged_changes.get() {
        Some(changes) if changes == core.changes() => gain.above = 0,
        _ => gain.above += core.counters.voids.get().min(1),
    }
    for run in core.tables.shape().runs {
        gain.bytes += run.bytes;
        gain.dead_bytes += run.dead_bytes;
    }
    gain
}

impl Core {
    /// Rises with each write of data, and with each void.
    pub(crate) fn changes(&self) -> u64 {
        self.counters.data_cells.get() + self.counters.voids.get()
    }

    /// What somebody has tried, with a note where the disk was full.
    pub(crate) fn noted<T>(&self, tried: Result<T, EngineError>) -> Result<T, EngineError> {
        if tried.as_ref().is_err_and(EngineError::is_disk_full) {
            self.room.lack();
        }
        tried
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_take_a_part_of_the_reserve_and_then_wait_for_a_merge() {
        let (room, now) = (Room::new(1000), Mono(1));
        room.lack();
        assert!(room.admit_removal(400, now).is_ok() && !room.is_merge_due(now, Gain::default()));
        assert!(room.admit_removal(700, now).is_ok() && room.is_merge_due(now, Gain::default()));
        assert!(matches!(room.admit_removal(1, now), Err(EngineError::Overloaded)));
        assert!(matches!(room.admit_removal(1, now.plus(REMOVAL_WAIT_MAX)), Err(EngineError::DiskFull)));
        room.release_removals(400);
        assert!(room.admit_removal(1, now.plus(REMOVAL_WAIT_MAX)).is_ok());
    }

    #[test]
    fn everything_is_merged_at_once_for_much_and_after_a_rest_for_little() {
        let at = |ms| Mono(1).plus(Duration::from_millis(ms));
        let room = Room::new(1 << 20);
        let deletes = |above| Gain { above, cells: 1000, dead_bytes: 0, bytes: 1 << 20 };
        assert!(room.is_merge_due(at(0), deletes(1)), "the first");
        assert!(!room.is_merge_due(at(0), deletes(0)), "nothing lies above the last level");
        room.merged(at(0), at(10_000));
        assert!(!room.is_merge_due(at(10_500), deletes(900)));
        assert!(room.is_merge_due(at(11_000), deletes(51)) && !room.is_merge_due(at(11_000), deletes(50)));
        assert!(!room.is_merge_due(at(49_999), deletes(1)) && room.is_merge_due(at(50_000), deletes(1)));
        let expired = |percent: u64| Gain { above: 0, cells: 1000, dead_bytes: percent << 20, bytes: 100 << 20 };
        assert!(room.is_merge_due(at(11_000), expired(6)) && !room.is_merge_due(at(11_000), expired(2)));
        assert!(room.is_merge_due(at(50_000), expired(2)) && !room.is_merge_due(at(50_000), expired(1)));
    }
}
