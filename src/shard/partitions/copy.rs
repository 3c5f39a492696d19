//! A replica that lacks too much of the log compares its partition with the leader's, a page at a time. It says which cells it has; the
//! leader sends those that differ, and the replica deletes those that the leader does not have.
//!
//! The leader goes on meanwhile, so the pages are of different moments. But they hold only decided cells, and the replica's log then
//! continues at the moment of the first page. A copy that breaks off does no harm: the log leads to the same cells.

use super::Partitions;
use super::question::COPY;
use super::replica::Replica;
use super::row::{Moment, TokenRange, is_replicated, put_row, read_row};
use super::stored::Applied;
use crate::flow::budget::Budget;
use crate::flow::pace;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::{Kind, NamespaceId, Record, Token, Version};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::raft::codec::{put_id, put_members, put_some, read_id, read_members, read_some};
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::store_scan::Head;
use ringkv_engine::{Batch, EngineError};
use ringkv_io::Class;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Copies that a core makes at a time.
const AT_ONCE: usize = 16;
/// A page has a cell for so many bytes of a core's memory, within these bounds. It ends sooner if its cells are larger than this.
const MEMORY_A_CELL: usize = 256 * 1024;
const PAGE_CELLS: (usize, usize) = (8, 1024);
const CELL_BYTES: usize = 256;
const PAGE_MAX: Duration = Duration::from_secs(5);
/// After a page, the leader keeps more entries for so long.
const HELD: Duration = Duration::from_secs(10);
const BEHIND_PAUSE: Duration = Duration::from_millis(10);

/// A place among all cells of a partition.
type Cursor = (NamespaceId, Token);
const END: Cursor = (NamespaceId::MAX, 0);

fn put_cursor(out: &mut Vec<u8>, (namespace, token): Cursor) {
    out.extend(namespace.to_le_bytes().into_iter().chain(token.to_le_bytes()));
}

fn read_cursor(reader: &mut Reader<'_>) -> Result<Cursor, Malformed> {
    Ok((reader.u32()?, reader.u64()?))
}

/// Equal at two replicas only if they have the same cell.
fn digest(namespace: NamespaceId, head: &Head) -> u64 {
    hash64(&[&namespace.to_le_bytes()[..], &head.version.to_bytes(), &head.key].concat())
}

/// The leader's answer.
struct Page<'a> {
    /// What the leader had applied before it read the page, and the index afterwards.
    before: Applied,
    after: u64,
    next: Cursor,
    /// Digests of the replica's cells that the leader has too.
    same: BTreeSet<u64>,
    rows: Reader<'a>,
}

fn read_digests(reader: &mut Reader<'_>) -> Result<BTreeSet<u64>, Malformed> {
    Ok(reader.bytes()?.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect())
}

impl Page<'_> {
    fn read(bytes: &[u8]) -> Result<Page<'_>, Malformed> {
        let mut reader = Reader::new(bytes);
        let (id, members, moment) = (read_id(&mut reader)?, Rc::new(read_members(&mut reader)?), Moment::read(&mut reader)?);
        let (after, next, same) = (reader.varint()?, read_cursor(&mut reader)?, read_digests(&mut reader)?);
        Ok(Page { before: Applied { id, members, moment, ..Applied::default() }, after, next, same, rows: reader })
    }
}

impl Partitions {
    fn page_cells(&self) -> usize {
        (self.memory_bytes / MEMORY_A_CELL).clamp(PAGE_CELLS.0, PAGE_CELLS.1)
    }

    /// Some cells from a place on, expired ones among them, and the place behind them.
    async fn list(&self, token_range: TokenRange, from: Cursor) -> Result<(Vec<(NamespaceId, Head)>, Cursor), EngineError> {
        let mut found = Vec::new();
        for namespace in self.engine.namespaces().into_iter().filter(|namespace| is_replicated(*namespace) && *namespace >= from.0) {
            if found.len() >= self.page_cells() {
                return Ok((found, (namespace, 0)));
            }
            let token = if namespace == from.0 { from.1 } else { 0 };
            let (heads, next) = self.engine.scan_heads(namespace, token_range.vnode, token, self.page_cells(), 0).await?;
            found.extend(heads.into_iter().map(|head| (namespace, head)));
            if let Some(next) = next {
                return Ok((found, (namespace, next)));
            }
        }
        Ok((found, END))
    }

    /// A page for another replica. None: this one has no whole data.
    pub(super) async fn answer_copy(&self, question: &[u8]) -> Option<Vec<u8>> {
        let mut reader = Reader::new(question);
        let replica = self.replica(reader.u32().ok()?)?;
        if let Some(newcomer) = read_some(&mut reader).ok()? {
            let (members, placement) = (replica.state.borrow().group.members().clone(), self.placement(replica.token_range.vnode)?);
            if replica.leader() == Some(self.me) && !placement.can_elect_without(&members, |node| node == newcomer) {
                // The group has lost its majority with the newcomer's disk, and is founded anew.
                self.step_down(&replica);
                return None;
            }
            // A deposed leader may not know that the newcomer has been a voter.
            let has_lease = self.has_lease(replica.token_range.vnode, &replica.state.borrow());
            if !has_lease {
                self.drive(&replica, |group, out| group.confirm(out)).ok()?;
                return None;
            }
            self.drive(&replica, |group, out| group.admit_empty(newcomer, out)).then_some(())?;
        }
        let (from, upto, theirs) = (read_cursor(&mut reader).ok()?, read_cursor(&mut reader).ok()?, read_digests(&mut reader).ok()?);
        let (before, term) = {
            let state = &mut *replica.state.borrow_mut();
            state.held_until = self.io.now().plus(HELD);
            (state.applied.clone(), state.lead.as_ref().filter(|_| state.is_whole())?.term)
        };
        let (cells, end) = self.list(replica.token_range, from).await.ok()?;
        let (mut next, mut last, mut same, mut rows) = (end.min(upto), None, Vec::new(), Vec::new());
        for (namespace, head) in &cells {
            let (at, digest) = ((*namespace, head.token), digest(*namespace, head));
            if at >= next || last.replace(at) != Some(at) && rows.len() >= self.page_cells() * CELL_BYTES {
                next = next.min(at);
                break;
            }
            if theirs.contains(&digest) {
                same.extend(digest.to_le_bytes());
            } else if let Some(cell) = self.engine.read_whole(replica.token_range.key(*namespace, &head.key)).await.ok()?.cell() {
                put_row(&mut rows, *namespace, &head.key, &cell);
            }
        }
        let (state, mut out) = (replica.state.borrow(), Vec::new());
        state.leads_in(term)?;
        put_id(&mut out, before.id);
        put_members(&mut out, &before.members);
        out.extend(before.moment.to_bytes());
        put_varint(&mut out, state.applied.id.index);
        put_cursor(&mut out, next);
        put_bytes(&mut out, &same);
        out.extend(rows);
        Some(out)
    }

    /// Makes the copies that replicas need.
    pub(super) async fn keep_copying(self: Rc<Partitions>) {
        let running = Budget::new(AT_ONCE);
        while !self.is_ending() {
            self.work.has_lagging.until(|| !self.work.lagging.borrow().is_empty()).await;
            let (turn, this) = (running.take(1).await, self.clone());
            let Some(replica) = self.work.lagging.borrow_mut().pop_front() else { continue };
            drop(self.io.spawn(Class::Replication, async move {
                // If it fails, the leader asks for it again.
                this.copy(&replica).await;
                replica.state.borrow_mut().chore = None;
                this.wake(replica.token_range.vnode, &mut replica.state.borrow_mut());
                drop(turn);
            }));
        }
    }

    async fn copy(&self, replica: &Rc<Replica>) -> Option<()> {
        let leader = replica.leader().filter(|leader| *leader != self.me)?;
        let (term, had) = (replica.state.borrow().group.term(), replica.state.borrow().applied.id);
        let (mut from, mut first) = ((0, 0), None);
        while from != END {
            let before;
            (before, from) = self.copy_page(replica, leader, from).await?;
            first.get_or_insert(before);
        }
        let (first, state) = (first?, replica.state.borrow());
        // An entry that was applied meanwhile may have brought a key that was deleted since, to a page that is through. And if the log has
        // the first page's entry after all, the replica may have acknowledged more than the copy has.
        if (state.group.leader(), state.group.term(), state.applied.id) == (Some(leader), term, had) && state.group.lacks(first.id) {
            let applied = Applied { whole_at: state.applied.whole_at, dropped: state.applied.dropped, ..first };
            drop(state);
            self.begin_anew(replica, applied);
            self.drive(replica, |group, out| group.recognize_leader(leader, term, out));
            self.work.copies.update(|copies| copies + 1);
        }
        Some(())
    }

    /// Gives what the leader had applied before the page, and where the next one begins.
    async fn copy_page(&self, replica: &Rc<Replica>, leader: NodeId, from: Cursor) -> Option<(Applied, Cursor)> {
        let (token_range, (ours, upto)) = (replica.token_range, self.list(replica.token_range, from).await.ok()?);
        let mut question = [&[COPY][..], &token_range.vnode.to_le_bytes()].concat();
        put_some(&mut question, self.is_newcomer(replica).then_some(self.me));
        [from, upto].into_iter().for_each(|cursor| put_cursor(&mut question, cursor));
        put_bytes(&mut question, &ours.iter().flat_map(|(namespace, head)| digest(*namespace, head).to_le_bytes()).collect::<Vec<_>>());
        let answer = self.ask(leader, token_range.vnode, &question, self.io.now().plus(PAGE_MAX)).await.ok()?;
        let Page { before, after, next, same, mut rows } = Page::read(&answer).ok().filter(|page| page.next > from)?;
        let mut batch = Batch::new(false);
        for (namespace, head) in ours.iter().filter(|(namespace, head)| (*namespace, head.token) < next) {
            // A newer cell came with an earlier copy, from a later leader than this one. Any later write is above the tombstone.
            if !same.contains(&digest(*namespace, head))
                && head.version <= before.moment.stamp
                && !self.is_planted(Planted::CopyKeepsDeleted)
            {
                batch.push(token_range.key(*namespace, &head.key), Kind::Head, b"", &Record::tombstone(Version(head.version.0 + 1)));
            }
        }
        while !rows.is_empty() {
            let (key, cell) = read_row(&mut rows, token_range).ok()?;
            batch.put_copy(key, Kind::Head, b"", &cell);
        }
        if !batch.is_empty() {
            self.store_page(replica, leader, &batch, after).await?;
            self.work.pages.update(|pages| pages + 1);
            // Only a first copy is progress. A replica that cannot keep up with the writes copies again and again.
            if let Some(cluster) = self.cluster.as_ref().filter(|_| self.is_newcomer(replica)) {
                cluster.moves.progress.note_copied(self.io.now());
            }
        }
        Some((before, next))
    }

    async fn store_page(&self, replica: &Rc<Replica>, leader: NodeId, batch: &Batch, after: u64) -> Option<()> {
        self.pace.join(pace::cost(batch.bytes(), batch.len()), self.io.now(), &self.engine).come().await;
        while replica.leader() == Some(leader) && !self.is_ending() {
            // The disk must know first that the data is of no one moment.
            let whole_at = replica.state.borrow().applied.whole_at.max(after);
            replica.state.borrow_mut().applied.whole_at = whole_at;
            self.drive(replica, |group, out| group.relog(out));
            self.save(replica);
            let is_stuck = replica.state.borrow().journal.is_stuck;
            match if is_stuck { Err(EngineError::DiskFull) } else { self.engine.write_admitted(batch) } {
                Err(EngineError::Overloaded) => self.io.sleep(BEHIND_PAUSE).await,
                written => return written.ok().map(drop),
            }
        }
        None
    }
}
