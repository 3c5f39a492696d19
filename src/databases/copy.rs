//! Snapshot transfer: a replica that is too far behind for the log gets a copy of the leader's tables, file by file.
//!
//! By the time a snapshot is sent, the leader may have dropped the entries after it. It then sends another snapshot, without the tables
//! that it has sent already. Each pass is shorter than the last, as long as the network is faster than the writes.

use super::folder::Start;
use super::founding;
use super::replica::{Over, Replica};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_cluster::raft::codec::{put_id, put_members, read_id, read_members};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_engine::EngineError;
use ringkv_engine::recover::{TABLES, remove_all};
use ringkv_io::op::OpenHow;
use ringkv_io::signal::{Either, either};
use ringkv_io::{File, Io};
use ringkv_peers::line::Line;
use ringkv_wire::relay::Purpose;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// Files are sent in parts of this size.
const PART_BYTES: usize = 1 << 20;
const NAME_BYTES_MAX: usize = 255;
/// A copy is given up when one part takes this long. The first one waits for a flush.
const PART_MAX: Duration = Duration::from_secs(30);
const STALLED: Duration = Duration::from_secs(2);

/// A frame of a copy.
enum Part<'a> {
    /// A snapshot begins. The receiver keeps only the tables of earlier passes.
    Pass,
    File(&'a str),
    Bytes(&'a [u8]),
    /// The copy is complete, and includes all entries up to this one.
    End(EntryId, Members),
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
            _ => return Err(Malformed("an unknown part of a copy")),
        })
    }

    async fn send(&self, replica: &Replica, line: &Line) -> Result<(), EngineError> {
        replica.hold_entries();
        let sent = replica.io.within(PART_MAX, line.send(|out| self.put(out))).await;
        sent.flatten().ok_or_else(|| std::io::Error::other("the node does not take it").into())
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
pub(crate) async fn send(replica: &Replica, to: NodeId, line: &Line) -> Result<(), EngineError> {
    // A replica that gets no copy asks again when it next hears from the leader.
    if founding::ask(replica, to).await.is_none_or(|(_, status)| replica.is_newcomer(to, status.has_data()) && !replica.admits(to)) {
        return Ok(());
    }
    let io = &replica.io;
    let mut tables = BTreeSet::new();
    let snapshot = replica.setup.plan.data.join(format!("copy-{:016x}", io.random_u64()));
    while replica.leader() == Some(replica.me) {
        Part::Pass.send(replica, line).await?;
        let Start { applied, members, .. } = replica.start();
        let sent = send_snapshot(replica, line, &snapshot, &mut tables).await;
        remove_all(io, &snapshot).await.and(sent)?;
        if replica.has_entries_behind(applied) {
            return Part::End(applied, members).send(replica, line).await;
        }
    }
    Ok(())
}

/// `tables` names the tables that earlier passes have sent.
async fn send_snapshot(replica: &Replica, line: &Line, snapshot: &Path, tables: &mut BTreeSet<String>) -> Result<(), EngineError> {
    let io = &replica.io;
    let mut files = Vec::new();
    match either(replica.link_data(snapshot), commits_stall(replica)).await {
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
    for (name, bytes) in files {
        let file = io.open(&snapshot.join(&name), OpenHow::Read).await?;
        Part::File(&name).send(replica, line).await?;
        for at in (0..bytes).step_by(PART_BYTES) {
            let len = PART_BYTES.min((bytes - at) as usize).next_multiple_of(BLOCK_BYTES);
            Part::Bytes(&io.read(&file, at, len).await?).send(replica, line).await?;
        }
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
    while !replica.is_over() {
        replica.changed.until(|| replica.copy_from.get().is_some()).await;
        let Some(from) = replica.copy_from.get() else { continue };
        let start = Start { data: replica.start().data + 1, ..replica.start() };
        let data = replica.setup.plan.data.join(start.data_name());
        match fetch(&replica, from, &data).await {
            // If the replica has caught up meanwhile, it may have acknowledged more than the copy has. Then the copy is discarded.
            Ok(Some((applied, members))) if replica.lacks(applied) => replica.end(Over::Replaced(Start { applied, members, ..start })),
            Ok(_) => {
                // If this fails, the next copy or the next life removes it.
                drop(remove_all(&replica.io, &data).await);
                replica.copy_from.set(None);
            }
            Err(error) => replica.end(Over::Failed(error)),
        }
    }
}

/// Returns `None` if the copy is incomplete.
async fn fetch(replica: &Replica, from: NodeId, data: &Path) -> Result<Option<(EntryId, Members)>, EngineError> {
    let io = &replica.io;
    let Ok(mut line) = Line::open(&*replica.setup.nodes, from, &Purpose::Copy).await else { return Ok(None) };
    remove_all(io, data).await?;
    io.make_durable_dir(data).await?;
    io.make_dir(&data.join(TABLES)).await?;
    let mut open: Option<(File, u64)> = None;
    loop {
        let another_leads = replica.changed.until(|| replica.leader().is_some_and(|leader| leader != from));
        let Either::One(Some(Some(frame))) = either(io.within(PART_MAX, line.receive()), another_leads).await else { return Ok(None) };
        let Ok(part) = Part::read(frame) else { return Ok(None) };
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
                let mut buf = io.buf_to_fill(bytes.len());
                buf.copy_from_slice(bytes);
                io.write(file, *at, buf, false).await?;
                *at += bytes.len() as u64;
                replica.setup.host.note_copied();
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
