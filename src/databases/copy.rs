//! Brings a replica up to date that lacks more entries than the leader has in memory.
//!
//! The replica says what its log has. If the leader's backlog reaches back that far, the replica gets those entries. Else the leader
//! offers a copy of its tables, and sends it file by file once both nodes have a turn and the replica's disk has room.
//!
//! If the leader has lost the entries after a snapshot by the time that it is sent, it sends another one, without the tables that it has
//! sent already.
//!
//! A replica that has lost a base or has `damage` asks for a copy, too. It takes only the tables, and keeps its log.

use super::folder::{self, START, Start};
use super::replica::backlog::read_entries;
use super::replica::{Over, Replica};
use super::resources::Direction;
use super::{damage, founding, lost_base};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_cluster::raft::codec::{put_id, put_members, read_id, read_members};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_engine::folder::recover::{TABLES, remove_all};
use ringkv_engine::folder::set_aside::SET_BACK;
use ringkv_engine::{EngineError, Seq};
use ringkv_io::disk::budget::Urgency;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::executor::signal::{Either, either};
use ringkv_io::{Class, File, Io};
use ringkv_peers::stream::Stream;
use ringkv_wire::relay::Purpose;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Files are sent in parts of this size.
const PART_BYTES: usize = 256 * 1024;
const NAME_BYTES_MAX: usize = 255;
/// A copy is given up when one part takes this long. The first one waits for a flush.
const PART_MAX: Duration = Duration::from_secs(30);
const STALLED: Duration = Duration::from_secs(2);
/// A smaller copy needs no turn. Each new group begins with one.
const SMALL_BYTES: u64 = 1 << 20;
/// A replica that has waited this long for its turn asks again.
const TURN_MAX: Duration = Duration::from_secs(20);
const TURN_EVERY: Duration = Duration::from_millis(20);
/// The pauses after a damaged copy, and after a leader has refused one because of its damage.
const DAMAGE_PAUSE: Duration = Duration::from_secs(5);
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

/// A frame of a copy.
pub(crate) enum Part<'a> {
    /// A snapshot begins. The receiver keeps only the tables of earlier passes.
    Pass,
    File(&'a str),
    Bytes(&'a [u8]),
    /// The copy is complete, and includes all entries up to this one.
    End(EntryId, Members),
    /// From the replica: how far its log is known to be committed, and where it ends.
    Has {
        commit: u64,
        last: u64,
    },
    /// From the replica: it takes the offer.
    Accept,
    /// Frames of the backlog follow, from the leader of this term.
    Backlog(u64),
    /// A copy would have about so many bytes.
    Offer(u64),
    /// From a leader: its engine has stopped after this record, at a lost base in this place.
    Lost(Seq, &'a [u8]),
    /// From a replica: the last copy had damage. From a leader, instead of an offer: a copy would lack keys.
    Damaged,
    /// From a leader that is about to give keys up: the replica is to set its tables aside. It answers with `Accept`.
    Keep,
}

impl Part<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Part::Pass => out.push(0),
            Part::File(name) => out.extend([1].iter().chain(name.as_bytes())),
            Part::Bytes(bytes) => {
                out.push(2);
                out.extend_from_slice(bytes);
            }
            Part::Has { commit, last } => {
                out.push(5);
                put_varint(out, *commit);
                put_varint(out, *last);
            }
            Part::Accept => out.push(8),
            Part::Damaged => out.push(10),
            Part::Keep => out.push(11),
            Part::Backlog(term) => {
                out.push(6);
                put_varint(out, *term);
            }
            Part::Offer(bytes) => {
                out.push(7);
                put_varint(out, *bytes);
            }
            Part::Lost(last, place) => {
                out.push(9);
                put_varint(out, *last);
                out.extend_from_slice(place);
            }
            Part::End(applied, members) => {
                out.push(3);
                put_id(out, *applied);
                put_members(out, members);
            }
        }
    }

    fn read(body: &[u8]) -> Result<Part<'_>, Malformed> {
        let mut reader = Reader::new(body);
        Ok(match (reader.u8()?, reader.rest()) {
            (0, _) => Part::Pass,
            (1, name) => Part::File(std::str::from_utf8(name).ok().filter(|name| is_inside(name)).ok_or(Malformed("no file of a copy"))?),
            (2, bytes) if !bytes.is_empty() && bytes.len().is_multiple_of(BLOCK_BYTES) => Part::Bytes(bytes),
            (3, _) => Part::End(read_id(&mut reader)?, read_members(&mut reader)?),
            (5, _) => Part::Has { commit: reader.varint()?, last: reader.varint()? },
            (6, _) => Part::Backlog(reader.varint()?),
            (7, _) => Part::Offer(reader.varint()?),
            (8, _) => Part::Accept,
            (10, _) => Part::Damaged,
            (11, _) => Part::Keep,
            (9, _) => Part::Lost(reader.varint()?, reader.rest()),
            _ => return Err(Malformed("an unknown part of a copy")),
        })
    }

    pub(crate) async fn send(&self, replica: &Replica, stream: &Stream) -> Result<(), EngineError> {
        let sent = replica.io.within(PART_MAX, stream.send(|out| self.put(out))).await;
        sent.flatten().ok_or_else(|| std::io::Error::other("the node does not take it").into())
    }
}

async fn receive<'a>(io: &Io, stream: &'a mut Stream) -> Option<Part<'a>> {
    Part::read(io.within(PART_MAX, stream.receive()).await??).ok()
}

/// Waits for the node's turn, which lasts until the result is dropped. None: it has not come.
async fn await_turn(replica: &Replica, direction: Direction, bytes: u64) -> Option<Option<impl Drop + '_>> {
    let until = replica.io.now().plus(TURN_MAX);
    if bytes < SMALL_BYTES {
        return Some(None);
    }
    loop {
        if let Some(turn) = replica.setup.resources.begin_copy(direction, bytes) {
            return Some(Some(turn));
        }
        (replica.io.now() < until).then_some(())?;
        replica.io.sleep(TURN_EVERY).await;
    }
}

/// Whether this path stays within a data folder, at most one folder deep.
fn is_inside(name: &str) -> bool {
    let is_plain = |part: &str| !part.is_empty() && part != "." && part != "..";
    name.len() <= NAME_BYTES_MAX && name.split('/').count() <= 2 && name.split('/').all(is_plain) && !name.contains('\0')
}

/// Sends the data to a replica that asked for it.
///
/// # Errors
/// Of the disk, or of the connection.
pub(crate) async fn send(replica: &Replica, to: NodeId, stream: &mut Stream) -> Result<(), EngineError> {
    // A replica that gets nothing asks again when it next hears from the leader.
    let stats = replica.engine().stats();
    let bytes = stats.table_bytes + replica.engine().unflushed_bytes() as u64;
    let (commit, last) = match receive(&replica.io, stream).await {
        Some(Part::Has { commit, last }) if replica.leader() == Some(replica.me) => (commit, last),
        Some(Part::Lost(last, place)) => {
            let place = place.to_vec();
            return lost_base::answer(replica, stream, last, &place).await;
        }
        Some(Part::Damaged) => {
            replica.engine().scrub_soon();
            return Ok(());
        }
        Some(Part::Keep) => {
            set_aside(replica).await?;
            return Part::Accept.send(replica, stream).await;
        }
        _ => return Ok(()),
    };
    // After a start, a replica's commit index is older than what it had acknowledged.
    let index = commit.max(last.min(replica.held_by_all()));
    if index > 0 && replica.backlog.reaches_back_to(index) {
        return send_backlog(replica, stream, index).await;
    }
    if replica.engine().has_lost_ranges() {
        return Part::Damaged.send(replica, stream).await;
    }
    Part::Offer(bytes).send(replica, stream).await?;
    let Some(Part::Accept) = receive(&replica.io, stream).await else { return Ok(()) };
    let Some(_turn) = await_turn(replica, Direction::Sending, bytes).await else { return Ok(()) };
    if founding::ask(replica, to).await.is_none_or(|(_, status)| replica.is_newcomer(to, status.has_data()) && !replica.admits(to)) {
        return Ok(());
    }
    let io = &replica.io;
    let mut tables = BTreeSet::new();
    let snapshot = replica.setup.plan.data.join(format!("copy-{:016x}", io.random_u64()));
    while replica.leader() == Some(replica.me) {
        Part::Pass.send(replica, stream).await?;
        replica.backlog.resume();
        let Start { applied, members, .. } = replica.start();
        let sent = send_snapshot(replica, (to, stream), &snapshot, &mut tables).await;
        replica.copies.borrow_mut().remove(&to);
        remove_all(io, &snapshot).await.and(sent)?;
        if replica.has_entries_behind(applied) || replica.backlog.reaches_back_to(applied.index) {
            return Part::End(applied, members).send(replica, stream).await;
        }
    }
    Ok(())
}

/// Sends the entries after an index, up to the newest that is applied. Raft's own messages go on from there.
async fn send_backlog(replica: &Replica, stream: &Stream, mut index: u64) -> Result<(), EngineError> {
    let (io, term) = (&replica.io, replica.status().term);
    io.set_class(Class::Replication);
    Part::Backlog(term).send(replica, stream).await?;
    while let Some((frame, last)) = replica.read_backlog(index).await
        && replica.status().term == term
        && let Some(Ok(_)) = io.within(PART_MAX, io.send(&stream.socket, frame)).await
    {
        index = last;
    }
    Ok(())
}

/// `tables` names the tables that earlier passes have sent.
async fn send_snapshot(
    replica: &Replica,
    (to, stream): (u64, &Stream),
    snapshot: &Path,
    tables: &mut BTreeSet<String>,
) -> Result<(), EngineError> {
    let io = &replica.io;
    io.set_class(Class::Replication);
    let mut files = Vec::new();
    match either(replica.link_data(None, snapshot), commits_stall(replica)).await {
        Either::One(linked) => linked?,
        Either::Other(()) => {
            replica.end(Over::Resigned);
            return Err(std::io::Error::other("it waits for writes that no majority takes, so this leader starts anew without them").into());
        }
    }
    for entry in io.list(snapshot).await? {
        if entry.is_dir {
            let inner = io.list(&snapshot.join(&entry.name)).await?.into_iter();
            let new = inner.filter(|file| entry.name != TABLES || tables.insert(file.name.clone()));
            files.extend(new.map(|file| (format!("{}/{}", entry.name, file.name), file.bytes)));
        } else {
            files.push((entry.name, entry.bytes));
        }
    }
    let (all, mut sent) = (files.iter().map(|(_, bytes)| bytes).sum::<u64>(), 0);
    for (name, bytes) in files {
        let file = io.open(&snapshot.join(&name), OpenHow::Read).await?;
        Part::File(&name).send(replica, stream).await?;
        for at in (0..bytes).step_by(PART_BYTES) {
            let len = PART_BYTES.min((bytes - at) as usize).next_multiple_of(BLOCK_BYTES);
            let permit = io.permit(len as u64, Urgency::Paced).await;
            // The scrub finds out whether that is damage. This replica then hands over to a sound one.
            let part = io.read(&file, at, len).await.inspect_err(|_| replica.engine().scrub_soon())?;
            drop(permit);
            Part::Bytes(&part).send(replica, stream).await?;
            replica.copies.borrow_mut().insert(to, 100 * (sent + at) / all);
        }
        sent += bytes;
    }
    Ok(())
}

/// Returns once the engine has had uncommitted writes for `STALLED`, and none was committed.
///
/// A snapshot waits for those writes, and they may wait for the replica that needs the snapshot. The next life has them only in its log.
async fn commits_stall(replica: &Replica) {
    let engine = replica.engine();
    loop {
        let (committed, last) = (engine.synced(), engine.last());
        replica.io.sleep(STALLED).await;
        if committed < last && engine.synced() == committed {
            return;
        }
    }
}

/// Fetches a copy whenever the replica needs one. Its next life begins with it.
pub(crate) async fn keep_fetching(replica: Rc<Replica>) {
    let mut mismatch_at = None;
    while !replica.is_over() {
        replica.changed.until(|| replica.copy_from.get().is_some()).await;
        let Some(from) = replica.copy_from.get() else { continue };
        let start = Start { data: replica.start().data + 1, ..replica.start() };
        let data = replica.setup.plan.data.join(start.data_name());
        let another_leads = replica.changed.until(|| replica.leader().is_some_and(|leader| leader != from));
        let mut fetched = match either(catch_up(&replica, from, &mut mismatch_at), another_leads).await {
            Either::One(Some((stream, _turn))) => fetch(&replica, from, stream, &data).await,
            _ => Ok(None),
        };
        if matches!(fetched, Ok(Some(_))) && !damage::is_sound(&replica, from, &data).await {
            // The leader scrubs. It then rewrites the table, and hands over if it has lost keys.
            damage::go_without_copy(&replica, from, DAMAGE_PAUSE).await;
            fetched = Ok(None);
        }
        if matches!(fetched, Ok(Some(_))) && (replica.may_have_forked() || replica.has_diverged()) {
            // A flush waits for the rest of an entry that was taken in part.
            replica.engine().commit(replica.engine().last());
            fetched = set_aside(&replica).await.and(fetched);
        }
        match fetched {
            // If the replica has caught up meanwhile, it may have acknowledged more than the copy has. Then the copy is discarded.
            Ok(Some((applied, members))) if replica.lacks(applied) => replica.end(Over::Replaced(Start { applied, members, ..start })),
            // It forgets entries that it has acknowledged, so it must not help an older log to win.
            Ok(Some((applied, members))) if replica.has_diverged() => {
                replica.end(Over::Replaced(Start { applied, members, dropped: start.dropped.max(replica.last()), ..start }));
            }
            Ok(Some((applied, _))) if replica.is_mended_by(applied.index) => {
                replica.end(Over::Mended(start.data));
            }
            Ok(_) => {
                // If this fails, the next copy or the next life removes it.
                drop(remove_all(&replica.io, &data).await);
                replica.copy_from.set(None);
            }
            Err(error) => replica.end(Over::Failed(error)),
        }
    }
}

/// The replica may have the last copy of acknowledged writes. So only the operator removes its data.
async fn set_aside(replica: &Replica) -> Result<(), EngineError> {
    if replica.last().index == 0 {
        return Ok(());
    }
    let epoch = replica.setup.nodes.placement().map_or(0, |placement| placement.epoch);
    let aside = replica.setup.plan.data.with_file_name(format!("{SET_BACK}{epoch}-{}", replica.start().data));
    replica.io.make_durable_dir(&aside).await?;
    folder::snapshot(replica, None, &aside).await?;
    let name = replica.setup.name();
    replica.setup.host.warn(&format!("this node's copy of {name} may have keys that the leader lacks, and is kept in {}", aside.display()));
    Ok(())
}

/// Has another replica set its tables aside. Returns whether it has.
pub(crate) async fn ask_to_keep(replica: &Replica, node: NodeId) -> bool {
    let Ok(mut stream) = replica.setup.nodes.open(node, &Purpose::Copy).await else { return false };
    Part::Keep.send(replica, &stream).await.is_ok() && matches!(receive(&replica.io, &mut stream).await, Some(Part::Accept))
}

/// Takes the leader's backlog. If a copy is needed instead, and may begin, returns its stream and this node's turn.
/// `mismatch_at` is the commit index at which a backlog did not fit the log.
async fn catch_up<'a>(replica: &'a Replica, from: NodeId, mismatch_at: &mut Option<u64>) -> Option<(Stream, Option<impl Drop + use<'a>>)> {
    let (io, setup) = (&replica.io, &replica.setup);
    let mut stream = setup.nodes.open(from, &Purpose::Copy).await.ok()?;
    let commit = replica.commit();
    let last = if *mismatch_at == Some(commit) { commit } else { replica.status().last.1 };
    // A backlog would not help a replica that has lost a base or a range.
    let has = if replica.needs_copy() { Part::Has { commit: 0, last: 0 } } else { Part::Has { commit, last } };
    has.send(replica, &stream).await.ok()?;
    let bytes = match receive(io, &mut stream).await? {
        Part::Offer(bytes) => bytes,
        Part::Backlog(term) => loop {
            let entries = read_entries(io.within(PART_MAX, stream.receive()).await??).ok()?;
            stream.release();
            replica.take_backlog(from, term, entries).await;
            if replica.commit() == commit || replica.is_stalled() {
                *mismatch_at = Some(commit);
                return None;
            }
            setup.host.note_copied();
        },
        Part::Damaged => {
            damage::go_without_copy(replica, from, REFUSAL_PAUSE).await;
            return None;
        }
        _ => return None,
    };
    let turn = await_turn(replica, Direction::Receiving, bytes).await?;
    let free = io.free_bytes(&io.open(&setup.plan.data.join(START), OpenHow::Read).await.ok()?).await.ok()?;
    let needed = if turn.is_some() { setup.resources.arriving_bytes() } else { bytes } + replica.spare_bytes();
    if free < needed {
        drop((stream, turn));
        if !replica.has_warned_of_room.replace(true) {
            let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
            setup.host.warn(&format!("a copy of {} waits for room on the disk: it needs {needed} MiB, and {free} are free", setup.name()));
        }
        io.sleep(NO_ROOM_PAUSE).await;
        return None;
    }
    Part::Accept.send(replica, &stream).await.ok()?;
    Some((stream, turn))
}

/// Returns `None` if the copy is incomplete.
async fn fetch(replica: &Replica, from: NodeId, mut stream: Stream, data: &Path) -> Result<Option<(EntryId, Members)>, EngineError> {
    let io = &replica.io;
    remove_all(io, data).await?;
    io.make_durable_dir(data).await?;
    io.make_dir(&data.join(TABLES)).await?;
    let mut open: Option<(File, u64)> = None;
    loop {
        let another_leads = replica.changed.until(|| replica.leader().is_some_and(|leader| leader != from));
        let Either::One(Some(part)) = either(receive(io, &mut stream), another_leads).await else { return Ok(None) };
        if let Some((file, _)) = open.take_if(|_| !matches!(part, Part::Bytes(_))) {
            io.sync(&file).await?;
        }
        match part {
            Part::Pass => {
                for entry in io.list(data).await?.iter().filter(|entry| entry.name != TABLES) {
                    remove_all(io, &data.join(&entry.name)).await?;
                }
            }
            Part::File(name) => {
                let path = data.join(name);
                io.make_dir(path.parent().unwrap_or(data)).await?;
                open = Some((io.open(&path, OpenHow::Create).await?, 0));
            }
            Part::Bytes(bytes) => {
                let Some((file, at)) = &mut open else { return Ok(None) };
                // Others may have taken the room meanwhile.
                if io.free_bytes(file).await? < replica.spare_bytes() / 2 + bytes.len() as u64 {
                    return Ok(None);
                }
                let began = io.read_clock();
                let mut buf = io.buf_to_fill(bytes.len());
                buf.copy_from_slice(bytes);
                let permit = io.permit(bytes.len() as u64, Urgency::Paced).await;
                io.begin_write(file, *at, buf, permit).await?;
                *at += bytes.len() as u64;
                replica.setup.host.note_copied();
                // A copy leaves the disk to the logs for half of the time.
                io.sleep(io.now().since(began).min(STALLED)).await;
            }
            Part::Has { .. } | Part::Accept | Part::Backlog(_) | Part::Offer(_) | Part::Lost(..) | Part::Damaged | Part::Keep => {
                return Ok(None);
            }
            Part::End(applied, members) => return sync_folders(io, data).await.map(|()| Some((applied, members))),
        }
    }
}

async fn sync_folders(io: &Io, data: &Path) -> Result<(), EngineError> {
    for entry in io.list(data).await?.iter().filter(|entry| entry.is_dir) {
        io.sync_dir(&data.join(&entry.name)).await?;
    }
    Ok(io.sync_dir(data).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_within_the_copy_and_bytes_are_whole_blocks() {
        assert!(["LAYOUT", "tables/7.table", "g1-s0/CURRENT"].iter().all(|name| is_inside(name)));
        assert!(["", "/x", "../x", "a/../b", "a//b", "a/b/c", ".", "x/."].iter().all(|name| !is_inside(name)));
        assert!(Part::read(&[2; BLOCK_BYTES + 1]).is_ok() && Part::read(&[2; BLOCK_BYTES]).is_err() && Part::read(&[2]).is_err());
    }
}
