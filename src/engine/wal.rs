//! The write-ahead log of one core: nothing is acknowledged before it is here.
//!
//! Group commit: all records that arrive during one durable write go out together with the next. Only one group is in flight, so only the
//! last one can be torn. A group starts at a fresh block, so an acknowledged block is never rewritten. Records of `interval` durability
//! wait at most 50 ms for the next group. A failed write stops the log for good and is not retried, because the state of the disk is then
//! unknown (Rebello et al., "Can Applications Recover from fsync Failures?", 2020).
//!
//! One failure is different: a copy-on-write file system can run out of space even in a preallocated segment. The whole group is then
//! rewritten at the same offset until that succeeds. No later group is written before, so a failed write leaves at most a torn tail.

pub mod end;
pub mod log;
pub(crate) mod plan;
pub mod replay;
pub mod segments;
#[cfg(test)]
mod tests;
mod trim;

use super::format::Identity;
use super::format::wal::{
    GROUP_HEADER_BYTES, GroupHead, RECORD_BYTES_MAX, WAL_BLOCK_PAYLOAD_BYTES, blocks_of, fill_blocks, put_framed_parts, set_ceiling,
    start_payload,
};
use super::{EngineError, Planted, Seq, is_disk_full};
use crate::wal::end::LogEnd;
use crate::wal::replay::WalReader;
use crate::wal::segments::{Ring, Segment, prepare};
use ringkv_base::limits::{BLOCK_BYTES, INTERVAL_MS_MAX, POOL_BUFFER_BYTES_MAX};
use ringkv_base::time::Mono;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Boxed, Class, Io};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

/// Why a log stops that is closed while it is full. Nothing is wrong with its files.
pub const NO_ROOM_AT_CLOSE: &str = "no room in the log for what was queued when it closed";
/// A record that is not urgent goes out after this long at the latest.
const INTERVAL: Duration = Duration::from_millis(INTERVAL_MS_MAX / 2);
/// The payload limit of a group. A longer write would delay the groups after it. With its block headers, a full group fills the largest
/// buffer of the pool.
const GROUP_BYTES_MAX: usize = POOL_BUFFER_BYTES_MAX / BLOCK_BYTES * WAL_BLOCK_PAYLOAD_BYTES;
/// How many payload buffers are reused: one is filled while another is written. A new buffer costs a page fault for every 4 KiB.
const SPARE_PAYLOADS_MAX: usize = 2;
/// The most bytes of framing that a record needs in a group.
const FRAME_BYTES: usize = 10;
/// The pause before another try to create a segment on a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);
/// The pause before another try to write a group, on a full disk or while the node holds its logs.
const GROUP_RETRY: Duration = Duration::from_millis(20);
/// A log that cannot grow counts as full at this share of its blocks, because the end of a segment may be too short for a group.
const FULL_PART: f64 = 0.9;
/// See `WalConfig::begins_short`. So much of the first segment is written ahead. The log is in use once half of that is taken.
const SHORT_BYTES: usize = 8 << 20;
/// A larger group takes several writes, so that memory does not hold it twice. It is valid only with all its blocks.
const WRITE_BLOCKS_MAX: usize = (4 << 20) / BLOCK_BYTES;
/// Free segments kept ready.
const SEGMENTS_AHEAD: usize = 1;
/// The clock ceiling is this far above the last issued version: 100 ms, in hybrid clock units. An announced write waits for a group only if
/// none was written for this long. A restart waits at most this long for the wall clock to pass the ceiling.
pub(crate) const CEILING_AHEAD: u64 = 100 << ringkv_base::time::HLC_COUNTER_BITS;

/// The settings of a log.
#[derive(Clone, Debug)]
pub struct WalConfig {
    pub identity: Identity,
    /// The size of a new segment. It is a multiple of `BLOCK_BYTES`.
    pub segment_bytes: usize,
    pub segments_max: usize,
    /// The most bytes of records that may wait to be written.
    pub pending_bytes_max: usize,
    /// A new log takes little disk: its first segment ends in a hole, and the second one comes when the log is in use.
    pub begins_short: bool,
    /// Everything up to here is in tables.
    pub released: Seq,
}

/// What opening a log found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReport {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// The highest sequence.
    pub(crate) last: Seq,
    /// No version above this clock value was ever issued.
    pub(crate) ceiling: u64,
    /// The number of torn groups cut from the tail (0 or 1), and how many of their blocks were found.
    pub(crate) torn_groups: u32,
    pub(crate) torn_blocks: u32,
    pub(crate) segments: usize,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    pub(crate) groups: u64,
    pub(crate) records: u64,
    /// The bytes of records, without framing.
    pub(crate) record_bytes: u64,
    /// The bytes written to disk, without the preparation of segments.
    pub(crate) written_bytes: u64,
    pub(crate) prepared_bytes: u64,
    pub(crate) segments: usize,
    pub live_bytes: u64,
    pub(crate) pending_bytes: usize,
    pub(crate) disk_full: bool,
}

/// Called after each group with the durable sequence, or with why the log stopped.
pub(crate) type DurableHook = Box<dyn Fn(Result<Seq, String>)>;

/// Called when a group cannot be written because the disk is full.
pub(crate) type FullHook = Box<dyn Fn()>;

type SharedHook = Rc<dyn Fn(Result<Seq, String>)>;

/// One core's write-ahead log.
///
/// `start` takes over a replayed log and spawns the writer task. `append` queues a record, and `wait` returns when it is durable. `release`
/// frees segments after a flush. After `close` or a drop, the writer ends once all queued records are written.
pub struct Wal {
    inner: Rc<Inner>,
}

struct Inner {
    io: Io,
    dir: PathBuf,
    config: WalConfig,
    planted: Option<Planted>,
    state: RefCell<State>,
    /// Raised when the writer has work.
    work: Signal,
    /// Raised when records have become durable, or the log has stopped.
    progress: Signal,
    /// Set and raised when the writer has written its last group.
    is_written_out: Cell<bool>,
    written_out: Signal,
}

struct State {
    ring: Ring,
    lap_next: u64,
    incarnation: u32,
    number_next: u64,
    group_bytes_max: usize,
    next: Seq,
    durable: Seq,
    /// The highest urgent sequence.
    urgent: Seq,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    spare_payloads: Vec<Vec<u8>>,
    ceiling: u64,
    ceiling_durable: u64,
    preparing: bool,
    /// The bytes of the groups that were replayed at the start.
    replayed_bytes: u64,
    /// The log needs no spare segment until `stats.written_bytes` has reached this: see `Wal::trim`.
    quiet_until_bytes: u64,
    disk_full: bool,
    /// Whether creating segments is suspended: see `Wal::hold`.
    held: bool,
    closing: bool,
    ended: bool,
    stopped: Option<String>,
    hook: Option<SharedHook>,
    full_hook: Option<Rc<dyn Fn()>>,
    stats: WalStats,
}

/// Records that will be one group.
struct Pending {
    payload: Vec<u8>,
    first: Seq,
    records: u32,
    since: Mono,
}

/// A group that is about to be written.
struct Launch {
    segment: Segment,
    start: u32,
    head: GroupHead,
    payload: Vec<u8>,
    ceiling: u64,
}

impl Wal {
    /// Opens the log in `dir`, replays what lies above `config.released`, and starts the writer.
    ///
    /// # Errors
    /// `Corrupt` with file and offset where something acknowledged is damaged; whatever `replay` says; I/O errors.
    #[cfg(test)]
    pub(crate) async fn open(
        io: &Io,
        dir: &Path,
        config: WalConfig,
        replay: &mut crate::wal::replay::Replay<'_>,
    ) -> Result<(Wal, WalReport), EngineError> {
        let mut reader = WalReader::open(io, dir, config.identity, config.released).await?;
        while reader.next_group(replay).await? {}
        Wal::start(io, dir, config, reader).await
    }

    /// Starts the writer of a log that was replayed to its end.
    ///
    /// # Errors
    /// A disk operation failed.
    pub fn start<'a>(io: &'a Io, dir: &'a Path, config: WalConfig, reader: WalReader) -> Boxed<'a, Result<(Wal, WalReport), EngineError>> {
        Box::pin(async move {
            assert!(config.segment_bytes.is_multiple_of(BLOCK_BYTES) && config.segment_bytes >= 4 * BLOCK_BYTES);
            assert!(config.segments_max >= 2);
            reader.settle(dir).await?;
            let report = WalReport {
                records: reader.records,
                bytes: reader.bytes,
                last: reader.plan.last,
                ceiling: reader.ceiling,
                torn_groups: u32::from(reader.plan.torn.is_some()),
                torn_blocks: reader.plan.torn.map_or(0, |(_, blocks)| blocks),
                segments: reader.segments.len(),
            };
            let state = RefCell::new(State::from(reader.segments, &reader.plan, &report, &config));
            let (dir, planted, (work, progress, is_written_out, written_out)) = (dir.to_owned(), io.planted(), Default::default());
            let inner = Rc::new(Inner { io: io.clone(), dir, config, planted, state, work, progress, is_written_out, written_out });
            if inner.state.borrow().ring.room_blocks() == 0 {
                match inner.prepare_one().await {
                    Err(error) if is_disk_full(&error) => inner.state.borrow_mut().disk_full = true,
                    other => other?,
                }
            }
            drop(io.spawn(Class::Foreground, inner.clone().run(reader.end)));
            inner.prepare_ahead();
            Ok((Wal { inner }, report))
        })
    }

    /// Queues a record and returns its sequence. It is durable once `durable()` reaches that. An urgent record goes out with the next
    /// group.
    ///
    /// # Errors
    /// `TooLarge`, `Overloaded` (pending bytes or segments at their bound), `DiskFull` (no room for another segment), `Stopped`.
    pub fn append(&self, record: &[u8], urgent: bool) -> Result<Seq, EngineError> {
        self.append_parts(record, &[], urgent)
    }

    /// `append` for a record that is `head` and then `tail`.
    ///
    /// # Errors
    /// As `append`.
    pub fn append_parts(&self, head: &[u8], tail: &[u8], urgent: bool) -> Result<Seq, EngineError> {
        let mut state = self.inner.state.borrow_mut();
        state.may_append(head.len() + tail.len(), &self.inner.config)?;
        let seq = state.push(head, tail, self.inner.io.now());
        if urgent {
            state.urgent = seq;
        }
        drop(state);
        self.inner.work.raise();
        Ok(seq)
    }

    /// Makes all queued records urgent.
    pub fn hurry(&self) {
        let last = self.last();
        self.inner.state.borrow_mut().urgent = last;
        self.inner.work.raise();
    }

    /// Whether `append` would take a record of this size now.
    ///
    /// # Errors
    /// As `append`.
    pub fn may_append(&self, bytes: usize) -> Result<(), EngineError> {
        self.inner.state.borrow().may_append(bytes, &self.inner.config)
    }

    /// All records up to this sequence are on disk.
    #[inline]
    pub fn durable(&self) -> Seq {
        self.inner.state.borrow().durable
    }

    /// The sequence of the last record that was queued.
    pub fn last(&self) -> Seq {
        self.inner.state.borrow().next - 1
    }

    /// The first sequence of the last queued group, or the next sequence if none is queued. A group becomes durable as a whole.
    pub(crate) fn last_group(&self) -> Seq {
        let state = self.inner.state.borrow();
        state.pending.back().map_or(state.next, |group| group.first)
    }

    /// Waits until `seq` is durable.
    ///
    /// # Errors
    /// `Stopped`: it will never be durable.
    pub async fn wait(&self, seq: Seq) -> Result<(), EngineError> {
        loop {
            let wait = self.inner.progress.wait();
            {
                let state = self.inner.state.borrow();
                if state.durable >= seq {
                    return Ok(());
                }
                if let Some(why) = &state.stopped {
                    return Err(EngineError::Stopped(why.clone()));
                }
            }
            wait.await;
        }
    }

    /// Reports an issued clock value. The ceiling in the next group will not be below it.
    #[inline]
    pub(crate) fn raise_clock(&self, hlc: u64) {
        let mut state = self.inner.state.borrow_mut();
        if hlc > state.ceiling {
            state.ceiling = hlc.saturating_add(CEILING_AHEAD);
        }
    }

    /// After a restart the clock starts above this.
    #[cfg(test)]
    pub(crate) fn ceiling_durable(&self) -> u64 {
        self.inner.state.borrow().ceiling_durable
    }

    /// Frees the segments up to `upto` for reuse. Their records must be durable in tables.
    pub fn release(&self, upto: Seq) {
        let freed = self.inner.state.borrow_mut().ring.release(upto);
        if freed > 0 {
            self.inner.work.raise();
        }
    }

    /// Registers a hook that is called after each group.
    pub fn on_durable(&self, hook: DurableHook) {
        self.inner.state.borrow_mut().hook = Some(Rc::from(hook));
    }

    /// Registers a hook that is called whenever a group hits a full disk. The group is retried until it succeeds.
    pub fn on_full(&self, hook: FullHook) {
        self.inner.state.borrow_mut().full_hook = Some(Rc::from(hook));
    }

    /// While the log is held, it creates no segments. That leaves the free disk space to flushes and compactions.
    pub(crate) fn hold(&self, held: bool) {
        let mut state = self.inner.state.borrow_mut();
        if std::mem::replace(&mut state.held, held) != held {
            // The caller releases the hold only after it has seen space for a segment.
            state.disk_full &= held;
            drop(state);
            self.inner.work.raise();
        }
    }

    /// The disk space that the log needs for its next segment, or 0 if it has enough segments.
    pub(crate) fn wanted_bytes(&self) -> u64 {
        let state = self.inner.state.borrow();
        if state.is_short(&self.inner.config) { self.inner.config.segment_bytes as u64 } else { 0 }
    }

    /// Whether the disk has no space for another segment.
    pub fn is_disk_full(&self) -> bool {
        self.inner.state.borrow().disk_full
    }

    /// The reason why the log has stopped for good, if it has.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.inner.state.borrow().stopped.clone()
    }

    /// The share of the log that holds unflushed records, from 0 to 1. It refers to the maximum size, or to the current size if the log
    /// cannot grow.
    pub fn fullness(&self) -> f64 {
        let state = self.inner.state.borrow();
        if state.disk_full || state.held {
            return (state.ring.fullness() / FULL_PART).min(1.0);
        }
        let live = state.ring.segments.len() - state.ring.free.len();
        live as f64 / self.inner.config.segments_max as f64
    }

    /// The bytes of the records that wait to be written.
    pub fn pending_bytes(&self) -> usize {
        self.inner.state.borrow().pending_bytes
    }

    /// The numbers of all its segments.
    pub(super) fn segment_numbers(&self) -> Vec<u64> {
        self.inner.state.borrow().ring.segments.iter().map(|segment| segment.number).collect()
    }

    pub(crate) fn stats(&self) -> WalStats {
        let state = self.inner.state.borrow();
        let segments = state.ring.segments.len();
        let live_bytes = state.ring.live_bytes();
        WalStats { segments, live_bytes, pending_bytes: state.pending_bytes, disk_full: state.disk_full, ..state.stats }
    }

    /// Writes out everything that is queued, then ends the writer.
    ///
    /// # Errors
    /// `Stopped`: some records did not become durable.
    pub async fn close(&self) -> Result<(), EngineError> {
        self.inner.state.borrow_mut().closing = true;
        self.inner.work.raise();
        loop {
            let wait = self.inner.progress.wait();
            {
                let state = self.inner.state.borrow();
                if let Some(why) = &state.stopped {
                    return Err(EngineError::Stopped(why.clone()));
                }
                if state.ended {
                    return Ok(());
                }
            }
            wait.await;
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.inner.state.borrow_mut().closing = true;
        self.inner.work.raise();
    }
}

impl State {
    fn from(segments: Vec<Segment>, plan: &plan::Plan, found: &WalReport, config: &WalConfig) -> State {
        let mut ring = Ring { segments, ..Ring::default() };
        ring.current = plan.tail.map(|at| (at.segment, at.block));
        ring.release(config.released);
        let number_next = ring.segments.iter().map(|s| s.number + 1).max().unwrap_or(1);
        State {
            ring,
            lap_next: plan.lap_max + 1,
            incarnation: plan.incarnation_max + 1,
            number_next,
            group_bytes_max: GROUP_BYTES_MAX.min((config.segment_bytes / BLOCK_BYTES - 1) * WAL_BLOCK_PAYLOAD_BYTES),
            next: plan.last + 1,
            durable: plan.last,
            urgent: 0,
            pending: VecDeque::new(),
            pending_bytes: 0,
            spare_payloads: Vec::new(),
            ceiling: found.ceiling,
            ceiling_durable: found.ceiling,
            preparing: false,
            replayed_bytes: found.bytes,
            quiet_until_bytes: 0,
            disk_full: false,
            held: false,
            closing: false,
            ended: false,
            stopped: None,
            hook: None,
            full_hook: None,
            stats: WalStats::default(),
        }
    }

    fn may_append(&self, bytes: usize, config: &WalConfig) -> Result<(), EngineError> {
        let blocks = blocks_of(GROUP_HEADER_BYTES + bytes + FRAME_BYTES) as u64;
        if bytes > RECORD_BYTES_MAX || blocks >= (config.segment_bytes / BLOCK_BYTES) as u64 {
            return Err(EngineError::TooLarge);
        }
        if let Some(why) = &self.stopped {
            return Err(EngineError::Stopped(why.clone()));
        }
        if self.closing {
            return Err(EngineError::Stopped("closed".into()));
        }
        if !self.pending.is_empty() && self.pending_bytes + bytes > config.pending_bytes_max {
            return Err(EngineError::Overloaded);
        }
        if self.has_room(bytes, config) {
            Ok(())
        } else if self.disk_full || self.held {
            Err(EngineError::DiskFull)
        } else {
            Err(EngineError::Overloaded)
        }
    }

    /// Whether all queued groups and one more record of `bytes` fit. An accepted record must never have to wait for a release.
    fn has_room(&self, bytes: usize, config: &WalConfig) -> bool {
        let whole = (config.segment_bytes / BLOCK_BYTES) as u32;
        let growth = if self.disk_full || self.held { 0 } else { config.segments_max.saturating_sub(self.ring.segments.len()) };
        let free = self.ring.free.iter().map(|&index| self.ring.segments[index].blocks);
        if free.clone().filter(|&blocks| blocks >= whole).count() + growth > self.pending.len() {
            return true;
        }
        let mut bins: VecDeque<u32> = free.chain(std::iter::repeat_n(whole, growth)).collect();
        let mut left = self.ring.left_blocks();
        let mut groups: Vec<usize> = self.pending.iter().map(|group| group.payload.len()).collect();
        match groups.last_mut() {
            Some(last) if *last + bytes + FRAME_BYTES <= self.group_bytes_max => *last += bytes + FRAME_BYTES,
            _ => groups.push(GROUP_HEADER_BYTES + bytes + FRAME_BYTES),
        }
        groups.into_iter().all(|payload| {
            let blocks = blocks_of(payload) as u32;
            if blocks > left {
                let Some(bin) = bins.iter().position(|&bin| bin > blocks) else { return false };
                left = bins.remove(bin).expect("just found") - 1;
            }
            left -= blocks;
            true
        })
    }

    fn push(&mut self, head: &[u8], tail: &[u8], now: Mono) -> Seq {
        let (seq, len) = (self.next, head.len() + tail.len());
        self.next += 1;
        let joins = self.pending.back().is_some_and(|last| last.payload.len() + len + FRAME_BYTES <= self.group_bytes_max);
        if !joins {
            let mut payload = self.spare_payloads.pop().unwrap_or_default();
            start_payload(&mut payload);
            self.pending.push_back(Pending { payload, first: seq, records: 0, since: now });
        }
        let last = self.pending.back_mut().expect("just made");
        let before = last.payload.len();
        put_framed_parts(&mut last.payload, head, tail);
        last.records += 1;
        self.pending_bytes += last.payload.len() - before;
        self.stats.records += 1;
        self.stats.record_bytes += len as u64;
        seq
    }

    /// Keeps the buffer of a written group for reuse, unless a large value has grown it.
    fn keep_payload(&mut self, mut payload: Vec<u8>) {
        if self.spare_payloads.len() < SPARE_PAYLOADS_MAX && payload.len() <= GROUP_BYTES_MAX {
            payload.clear();
            self.spare_payloads.push(payload);
        }
    }

    /// Whether too few segments are free, and the log may still grow.
    fn is_short(&self, config: &WalConfig) -> bool {
        self.ring.free.len() < SEGMENTS_AHEAD
            && self.ring.segments.len() < config.segments_max
            && !self.is_unused(config)
            && !self.is_quiet(config)
    }

    fn is_unused(&self, config: &WalConfig) -> bool {
        let is_little =
            |(_, block): (usize, u32)| block as usize * BLOCK_BYTES + self.pending_bytes < SHORT_BYTES.min(config.segment_bytes) / 2;
        config.begins_short && self.ring.segments.len() == 1 && self.ring.current.is_some_and(is_little)
    }

    /// Whether another segment should be created now.
    fn wants_segment(&self, config: &WalConfig) -> bool {
        let is_over = self.stopped.is_some() || self.closing && self.pending.is_empty();
        !self.held && !is_over && self.is_short(config)
    }

    /// When the first pending group must be written, or `None` if none is pending.
    fn due(&self) -> Option<Mono> {
        let front = self.pending.front()?;
        let is_urgent = self.closing || self.pending.len() > 1 || self.urgent >= front.first;
        Some(if is_urgent { Mono(0) } else { front.since.plus(INTERVAL) })
    }

    /// Dequeues the first pending group, if a segment has space for it.
    fn launch(&mut self) -> Option<Launch> {
        let blocks = blocks_of(self.pending.front()?.payload.len()) as u32;
        let (index, start, new_lap) = self.ring.place(blocks, self.lap_next)?;
        self.lap_next += u64::from(new_lap);
        let Pending { mut payload, first, records, .. } = self.pending.pop_front().expect("looked at above");
        self.pending_bytes -= payload.len() - GROUP_HEADER_BYTES;
        debug_assert_eq!(first, self.durable + 1, "a group starts right after the last durable record");
        debug_assert!(!self.pending.is_empty() || self.pending_bytes == 0, "the pending bytes add up");
        set_ceiling(&mut payload, self.ceiling);
        let segment = &mut self.ring.segments[index];
        let head = GroupHead { lap: segment.lap, incarnation: self.incarnation, first, blocks, records };
        segment.last = head.last();
        Some(Launch { segment: segment.clone(), start, head, payload, ceiling: self.ceiling })
    }
}

impl Inner {
    /// The writer task. It writes one group at a time.
    async fn run(self: Rc<Self>, end: LogEnd) {
        let following = self.io.spawn(Class::Foreground, end.follow(self.clone()));
        while let Some(launch) = self.next_launch().await {
            let last = launch.head.last();
            let ceiling = launch.ceiling;
            if self.io.are_logs_held() && !self.await_release().await {
                break;
            }
            match self.write_when_there_is_room(&launch).await {
                Ok(bytes) => self.done(last, ceiling, bytes),
                Err(error) => {
                    self.stop(format!("writing the log: {error}"));
                    break;
                }
            }
            self.state.borrow_mut().keep_payload(launch.payload);
            self.prepare_ahead();
        }
        self.is_written_out.set(true);
        self.written_out.raise();
        self.progress.raise();
        following.await;
        self.state.borrow_mut().ended = true;
        self.progress.raise();
    }

    /// Waits while the node holds its logs. Returns false if this log has stopped meanwhile.
    async fn await_release(&self) -> bool {
        let runs = || self.state.borrow().stopped.is_none();
        while self.io.are_logs_held() && runs() {
            if self.io.has_hold_ended() || self.io.is_shutting_down() {
                self.stop("the node stops, and its file STANDING is still not written".to_owned());
            } else {
                self.io.sleep(GROUP_RETRY).await;
            }
        }
        runs()
    }

    async fn write_when_there_is_room(&self, launch: &Launch) -> std::io::Result<u64> {
        loop {
            match self.write(launch).await {
                Err(error) if is_disk_full(&error) && !self.state.borrow().closing => {
                    self.tell_full();
                    self.io.sleep(GROUP_RETRY).await;
                }
                other => return other,
            }
        }
    }

    fn tell_full(&self) {
        let hook = self.state.borrow().full_hook.clone();
        if let Some(hook) = hook {
            hook();
        }
    }

    async fn write(&self, launch: &Launch) -> std::io::Result<u64> {
        let Launch { segment, start, head, payload, .. } = launch;
        let (blocks, sync) = (head.blocks as usize, !Planted::SyncSkipped.is_in(self.planted));
        for first in (0..blocks).step_by(WRITE_BLOCKS_MAX) {
            let mut buf = self.io.buf_to_fill((blocks - first).min(WRITE_BLOCKS_MAX) * BLOCK_BYTES);
            fill_blocks(&mut buf, first, payload, head, segment.seed, *start);
            self.io.write(&segment.file, ((*start as usize + first) * BLOCK_BYTES) as u64, buf, sync).await?;
        }
        Ok((blocks * BLOCK_BYTES) as u64)
    }

    fn done(&self, last: Seq, ceiling: u64, bytes: u64) {
        let hook = {
            let mut state = self.state.borrow_mut();
            debug_assert!(state.durable < last && last < state.next, "the durable sequence rises, and stays within the appended records");
            state.durable = last;
            state.ceiling_durable = state.ceiling_durable.max(ceiling);
            state.stats.groups += 1;
            state.stats.written_bytes += bytes;
            state.hook.clone()
        };
        self.progress.raise();
        if let Some(hook) = hook {
            hook(Ok(last));
        }
    }

    fn stop(&self, why: String) {
        let hook = {
            let mut state = self.state.borrow_mut();
            state.stopped.get_or_insert(why.clone());
            state.pending.clear();
            state.pending_bytes = 0;
            state.hook.clone()
        };
        self.progress.raise();
        self.work.raise();
        if let Some(hook) = hook {
            hook(Err(why));
        }
    }

    /// Waits for a group that is due and has space in a segment. Returns `None` when the log ends.
    async fn next_launch(self: &Rc<Self>) -> Option<Launch> {
        loop {
            let wait = self.work.wait();
            let (due, is_full) = {
                let mut state = self.state.borrow_mut();
                if state.stopped.is_some() {
                    return None;
                }
                let due = state.due();
                if due.is_some_and(|at| at <= self.io.now())
                    && let Some(launch) = state.launch()
                {
                    return Some(launch);
                }
                if due.is_none() && state.closing {
                    return None;
                }
                if state.closing && (state.disk_full || state.held || state.ring.segments.len() >= self.config.segments_max) {
                    drop(state);
                    self.stop(NO_ROOM_AT_CLOSE.into());
                    return None;
                }
                // A group that is due but was not launched is waiting for a segment.
                let later = due.filter(|&at| at > self.io.now());
                (later, due.is_some() && later.is_none() && state.disk_full)
            };
            if is_full {
                self.tell_full();
            }
            self.prepare_ahead();
            match due {
                Some(at) => race(wait, self.io.sleep_until(at)).await,
                None => wait.await,
            }
        }
    }

    /// Prepares a segment in the background if too few are ready.
    fn prepare_ahead(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        if state.preparing || !state.wants_segment(&self.config) {
            return;
        }
        state.preparing = true;
        drop(state);
        let inner = self.clone();
        drop(self.io.spawn(Class::Foreground, async move { inner.prepare_until_done().await }));
    }

    async fn prepare_until_done(&self) {
        loop {
            if !self.state.borrow().wants_segment(&self.config) {
                break;
            }
            match self.prepare_one().await {
                Ok(()) => self.work.raise(),
                Err(error) if is_disk_full(&error) => {
                    self.state.borrow_mut().disk_full = true;
                    self.work.raise();
                    self.io.sleep(DISK_FULL_RETRY).await;
                }
                Err(error) => {
                    self.stop(format!("preparing a segment of the log: {error}"));
                    break;
                }
            }
        }
        let mut state = self.state.borrow_mut();
        state.preparing = false;
        // A log that needs no segment does not try the disk again, so nothing else would clear this.
        state.disk_full = state.disk_full && state.is_short(&self.config);
        drop(state);
        self.work.raise();
    }

    async fn prepare_one(&self) -> std::io::Result<()> {
        let number = {
            let mut state = self.state.borrow_mut();
            state.number_next += 1;
            state.number_next - 1
        };
        // A log in use gets its next segment slowly, but by the time that half of the current one is full.
        let may_pause = |done: usize| {
            let state = self.state.borrow();
            let is_ahead = state.ring.room_blocks() as usize * BLOCK_BYTES + done / 2 >= self.config.segment_bytes + state.pending_bytes;
            is_ahead && state.stats.groups > 0 && !state.disk_full
        };
        let (bytes, mut filled_bytes) = (self.config.segment_bytes, self.config.segment_bytes);
        if self.config.begins_short && bytes > SHORT_BYTES {
            let segments = self.state.borrow().ring.segments.clone();
            match &segments[..] {
                [] => filled_bytes = SHORT_BYTES,
                // If this fails, a write into the hole finds the disk full, and is tried again.
                [first] => drop(self.io.allocate(&first.file, first.bytes()).await),
                _ => {}
            }
        }
        let segment = prepare(&self.io, &self.dir, number, (bytes, filled_bytes), self.config.identity, &may_pause).await?;
        let mut state = self.state.borrow_mut();
        state.stats.prepared_bytes += segment.bytes();
        let index = state.ring.segments.len();
        state.ring.segments.push(segment);
        state.ring.free.push_back(index);
        Ok(())
    }
}
