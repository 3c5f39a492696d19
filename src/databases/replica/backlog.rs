//! The applied entries that another replica still lacks. The newest are in memory. Older ones go to the file `backlog`, from which a
//! replica that was away catches up without a copy.
//!
//! Followers keep one too, since any of them may lead by then. It is never synced, and ends with the life. It is given up when it would be
//! larger than a copy, or the disk runs short.

use super::Replica;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_cluster::raft::codec::{Envelope, Payload, put_entry, put_id, read_entry, read_id};
use ringkv_cluster::raft::message::{Body, Data, Entry, EntryId, Message, NodeId};
use ringkv_io::File;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::executor::signal::Signal;
use ringkv_wire::relay::put_frame;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

const FILE: &str = "backlog";
/// What an entry takes in memory beside its records.
const ENTRY_BYTES: usize = 128;
/// Fewer than the Raft group keeps in memory.
const ENTRIES_MAX: usize = 1 << 15;
/// A block of entries ends at this size.
const BLOCK_BYTES: usize = 256 * 1024;
/// The file may be as large as the tables, or as so many segments of the log.
const SEGMENTS_MIN: usize = 4;
const ROOM_EVERY: Duration = Duration::from_millis(1);
/// The first byte of a block's frame. The others are in `copy`.
const ENTRIES_TAG: u8 = 4;

/// An entry, with the id of the one before it.
struct Recent {
    prev: EntryId,
    entry: Entry<Payload>,
}

impl Recent {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + if let Data::Batch(payload) = &self.entry.data { payload.len() } else { 0 }
    }
}

/// One frame in the file. It has the entries after the index `after`, up to `last`.
#[derive(Clone, Copy)]
struct Block {
    after: u64,
    last: u64,
    offset: u64,
    bytes: usize,
}

impl Block {
    fn padded_bytes(self) -> usize {
        self.bytes.next_multiple_of(ringkv_base::limits::BLOCK_BYTES)
    }
}

#[derive(Default)]
pub(crate) struct Backlog {
    recent: RefCell<VecDeque<Recent>>,
    recent_bytes: Cell<usize>,
    blocks: RefCell<VecDeque<Block>>,
    file: RefCell<Option<File>>,
    /// What all replicas had when the file was given up. It is of use again once they have more, or a copy begins.
    given_up_at: Cell<Option<u64>>,
    work: Signal,
}

impl Backlog {
    /// The entries after an index as a frame, and the index of the last one. None: memory does not have the next.
    fn frame_after(&self, index: u64) -> Option<(Vec<u8>, u64)> {
        let recent = self.recent.borrow();
        let at = index.checked_sub(recent.front()?.prev.index)? as usize;
        let (prev, mut frame, mut last) = (recent.get(at)?.prev, Vec::new(), index);
        put_frame(&mut frame, |out| {
            out.push(ENTRIES_TAG);
            put_id(out, prev);
            for Recent { entry, .. } in recent.range(at..) {
                put_entry(out, entry);
                last += 1;
                if out.len() >= BLOCK_BYTES {
                    break;
                }
            }
        });
        Some((frame, last))
    }

    fn block_after(&self, index: u64) -> Option<Block> {
        let blocks = self.blocks.borrow();
        blocks.get(blocks.partition_point(|block| block.last <= index)).copied().filter(|block| block.after <= index)
    }

    /// Whether it has the entry after this index. Then it has all later ones, too.
    pub(crate) fn reaches_back_to(&self, index: u64) -> bool {
        self.block_after(index).is_some() || self.recent.borrow().front().is_some_and(|oldest| oldest.prev.index <= index)
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        let blocks = self.blocks.borrow();
        blocks.front().zip(blocks.back()).map_or(0, |(first, last)| last.offset + last.padded_bytes() as u64 - first.offset)
    }

    /// A copy begins, whose receiver will need the entries after it.
    pub(crate) fn resume(&self) {
        self.given_up_at.set(None);
    }
}

/// The entries of a block's frame, and the id of the one before them.
pub(crate) fn read_entries(frame: &[u8]) -> Result<(EntryId, Vec<Entry<Payload>>), Malformed> {
    let reader = &mut Reader::new(frame.strip_prefix(&[ENTRIES_TAG]).ok_or(Malformed("no block of a backlog"))?);
    let prev = read_id(reader)?;
    Ok((prev, std::iter::from_fn(|| (!reader.is_empty()).then(|| read_entry(reader))).collect::<Result<_, _>>()?))
}

impl Replica {
    pub(crate) fn held_by_all(&self) -> u64 {
        self.state.borrow().group.min_match_index()
    }

    fn recent_bytes_max(&self) -> usize {
        (self.engine().memtable_bytes() / 2).max(self.setup.plan.engine.wal_segment_bytes / 16)
    }

    /// The index of the oldest entry in memory, if memory is over its bound by more than `slack` bytes. The newest entry always stays: the
    /// slower follower may not have been sent it yet.
    fn surplus(&self, slack: usize) -> Option<u64> {
        let recent = self.backlog.recent.borrow();
        let is_over = self.backlog.recent_bytes.get() - recent.back()?.bytes() > self.recent_bytes_max() + slack;
        (is_over || slack == 0 && recent.len() > ENTRIES_MAX).then(|| recent[0].prev.index + 1)
    }

    fn forget_recent(&self, upto: u64) {
        let mut recent = self.backlog.recent.borrow_mut();
        let count = recent.partition_point(|it| it.prev.index < upto);
        self.backlog.recent_bytes.update(|bytes| bytes - recent.drain(..count).map(|it| it.bytes()).sum::<usize>());
        self.state.borrow_mut().group.forget_upto(upto);
    }

    /// Takes an entry that has been applied. Returns its size.
    pub(super) fn keep(&self, prev: EntryId, entry: Entry<Payload>) -> usize {
        let recent = Recent { prev, entry };
        let bytes = recent.bytes();
        self.io.expect_value(bytes);
        self.backlog.recent_bytes.update(|all| all + bytes);
        self.backlog.recent.borrow_mut().push_back(recent);
        bytes
    }

    /// Forgets the entries that all replicas have, and has the surplus written.
    pub(super) fn trim_backlog(&self) {
        let (backlog, held) = (&self.backlog, self.held_by_all());
        self.forget_recent(held);
        backlog.given_up_at.update(|at| at.filter(|at| *at == held));
        // At a start nobody is known to lack anything, and a replica that catches up is the last itself. Or the disk is too slow.
        let is_needless = held == 0 && self.leader().is_none() || self.copy_from.get().is_some();
        if is_needless && self.surplus(0).is_some() || self.surplus(2 * self.entry_bytes_max()).is_some() {
            self.give_up_backlog();
        }
        while let Some(oldest) = self.surplus(0).filter(|_| backlog.given_up_at.get().is_some()) {
            self.forget_recent(oldest);
        }
        if self.surplus(0).is_some() || backlog.blocks.borrow().front().is_some_and(|block| block.last <= held) {
            backlog.work.raise();
        }
    }

    pub(super) fn give_up_backlog(&self) {
        self.backlog.given_up_at.set(Some(self.held_by_all()));
        self.backlog.blocks.take();
        self.backlog.work.raise();
    }

    pub(crate) async fn keep_writing_backlog(self: Rc<Replica>) {
        let (backlog, path) = (&self.backlog, self.setup.plan.data.join(FILE));
        loop {
            let (woken, held) = (backlog.work.wait(), self.held_by_all());
            let spent = backlog.blocks.borrow().partition_point(|block| block.last <= held);
            let freed_from = backlog.blocks.borrow_mut().drain(..spent).next().map(|block| block.offset);
            let (file, oldest) = (backlog.file.borrow().clone(), backlog.blocks.borrow().front().copied());
            match (file, oldest, freed_from) {
                (Some(_), None, _) => {
                    backlog.file.take();
                    drop(self.io.remove(&path).await);
                }
                (Some(file), Some(oldest), Some(from)) => drop(self.io.punch(&file, from, oldest.offset - from).await),
                _ => {}
            }
            match self.surplus(0).filter(|_| backlog.given_up_at.get().is_none()) {
                Some(oldest) => self.write_block(oldest - 1).await.unwrap_or_else(|| self.give_up_backlog()),
                None => woken.await,
            }
        }
    }

    /// Moves the entries after an index from memory to the file. None: it has no room for them, or the disk fails.
    async fn write_block(&self, after: u64) -> Option<()> {
        let (backlog, io, plan) = (&self.backlog, &self.io, &self.setup.plan);
        let (frame, last) = backlog.frame_after(after)?;
        let offset = backlog.blocks.borrow().back().map_or(0, |block| block.offset + block.padded_bytes() as u64);
        let (block, mut buf) = (Block { after, last, offset, bytes: frame.len() }, io.buf(frame.len()));
        buf[..frame.len()].copy_from_slice(&frame);
        drop(frame);
        if backlog.file.borrow().is_none() {
            backlog.file.replace(Some(io.open(&plan.data.join(FILE), OpenHow::Create).await.ok()?));
        }
        let (file, bytes) = (backlog.file.borrow().clone()?, backlog.file_bytes() + block.bytes as u64);
        let is_worth_it = bytes <= (SEGMENTS_MIN * plan.engine.wal_segment_bytes) as u64 || bytes <= self.engine().stats().table_raw_bytes;
        (is_worth_it && io.free_bytes(&file).await.ok()? >= bytes + 2 * self.spare_bytes()).then_some(())?;
        io.write(&file, offset, buf, false).await.ok()?;
        // The backlog may have been given up meanwhile.
        if backlog.given_up_at.get().is_none() && backlog.recent.borrow().front().is_some_and(|oldest| oldest.prev.index <= last) {
            backlog.blocks.borrow_mut().push_back(block);
            self.forget_recent(last);
        }
        Some(())
    }

    /// A frame with the entry after an index, and the index of its last entry. None: there is no such entry, or it cannot be read.
    pub(crate) async fn read_backlog(&self, index: u64) -> Option<(Vec<u8>, u64)> {
        let Some(block) = self.backlog.block_after(index) else { return self.backlog.frame_after(index) };
        let file = self.backlog.file.borrow().clone()?;
        let read = self.io.read(&file, block.offset, block.padded_bytes()).await;
        let frame = read.as_ref().ok().and_then(|buf| buf.get(..block.bytes)).filter(|frame| ringkv_wire::relay::is_frame(frame));
        // Without this, the replica would ask for the damaged block for ever. Now it gets a copy.
        if frame.is_none() && self.backlog.block_after(index).is_some() {
            self.give_up_backlog();
        }
        Some((frame?.to_vec(), block.last))
    }

    /// Takes the entries of such a frame, as the `Append` messages that the leader of `term` would have sent for them.
    pub(crate) async fn take_backlog(&self, leader: NodeId, term: u64, (mut prev, entries): (EntryId, Vec<Entry<Payload>>)) {
        for entry in entries {
            let recent = Recent { prev, entry };
            let id = EntryId { term: recent.entry.term, index: prev.index.saturating_add(1) };
            self.await_room_for(recent.bytes()).await;
            let body = Body::Append { prev, entry: Some(recent.entry), commit: id.index, min_match_index: 0 };
            if id.index > self.commit() {
                self.on_envelope(leader, Envelope::Raft { generation: None, message: Message { term, body } });
            }
            prev = id;
            if self.io.slice_is_over() {
                self.io.yield_now().await;
            }
        }
        // The next frame may be large. It stays at the leader until there is room.
        self.await_room_for(0).await;
    }

    /// Waits while more entries would only pile up in memory.
    async fn await_room_for(&self, bytes: usize) {
        let is_busy = || !self.state.borrow().group.has_applied_all() || self.log.pending_bytes() > self.recent_bytes_max();
        self.await_bases().await;
        while (self.log_takes(bytes).is_err() || is_busy()) && !self.is_stalled() {
            self.io.sleep(if self.lacks_room() { ROOM_EVERY * 100 } else { ROOM_EVERY }).await;
            self.apply();
        }
    }
}
