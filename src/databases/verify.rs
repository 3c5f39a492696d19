//! What `ringkv verify` checks beyond the engine's files: the replicas, the collections, and whether the parts of the folder fit together.

use super::folder::{LOG, Start, read_log};
use ringkv_cluster::raft::Group;
use ringkv_cluster::raft::codec::{Payload, read_batch};
use ringkv_cluster::raft::message::Data;
use ringkv_cluster::standing::{Found, Log};
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::{exists, shard_name};
use ringkv_engine::offline::at_rest::AtRest;
use ringkv_engine::offline::verify_folder::{Damage, FolderReport, verify_folder};
use ringkv_io::Io;
use ringkv_keyspace::readers::verify::verify_collections;
use ringkv_peers::bridge::{folder_of, group_in, log_of};
use ringkv_quorum::metadata::logs;
use std::collections::BTreeMap;
use std::path::Path;

const NOTHING: Found = Found { last: 0, life: None };

/// Verifies the databases in a node's data folder, and adds the findings to `report`.
///
/// # Errors
/// Of the disk.
pub async fn verify(io: &Io, data: &Path, report: &mut FolderReport) -> Result<(), EngineError> {
    let mut replicas = BTreeMap::new();
    for group in io.list(data).await?.iter().filter_map(|entry| group_in(&entry.name)) {
        let found = verify_replica(io, data, &folder_of(group), report).await;
        replicas.extend(note_damage(found, report)?.map(|found| (group, found)));
    }
    if report.has_sound_files() {
        verify_collections(io, data, &|_| Ok(()), report).await?;
        let find = |log, generation| match log {
            Log::Replica(group) => Some((log_of(data, group), replicas.get(&group).copied().unwrap_or(NOTHING))),
            Log::Manifest(_) => None,
            Log::Core(core) => {
                let name = shard_name(generation, core);
                report.last_records.get(&name).map(|&last| (data.join(name), Found { last, ..NOTHING }))
            }
        };
        let fit = logs::verify(io, data, &find).await;
        note_damage(fit, report)?;
    }
    Ok(())
}

fn note_damage<T>(read: Result<T, EngineError>, report: &mut FolderReport) -> Result<Option<T>, EngineError> {
    match read {
        Err(EngineError::Corrupt { file, offset, what }) => report.damage.push(Damage { file, offset, what }),
        other => return other.map(Some),
    }
    Ok(None)
}

/// Returns the last record of its log, and the life that `START` names.
async fn verify_replica(io: &Io, data: &Path, folder: &str, report: &mut FolderReport) -> Result<Found, EngineError> {
    let root = data.join(folder);
    let Some(start) = Start::read(io, &root).await? else { return Ok(NOTHING) };
    let name = format!("{folder}/{}", start.data_name());
    if exists(io, &data.join(&name)).await? {
        let FolderReport { lines, damage, unread, last_records, .. } = verify_folder(io, &data.join(&name)).await?;
        report.lines.extend(lines.iter().map(|line| format!("{name}: {line}")));
        report.unread.extend(unread.iter().map(|line| format!("{name}/{line}")));
        report.damage.extend(damage.into_iter().map(|damage| Damage { file: format!("{name}/{}", damage.file), ..damage }));
        if report.has_sound_files() {
            start.check_tables(&root, last_records.into_values().max().unwrap_or(0))?;
        }
    }
    let log = if exists(io, &root.join(LOG)).await? { Some(read_log(io, &root, &start).await?) } else { None };
    let group = log.as_ref().map(|log| &log.group);
    if let Some(last) = group.map(Group::last) {
        report.lines.push(format!("{folder}/{LOG}: up to entry {} of term {}", last.index, last.term));
    }
    if report.has_sound_files() {
        let journal = |shard: &mut AtRest| group.into_iter().flat_map(Group::unapplied).try_for_each(|entry| take_entry(shard, entry));
        verify_collections(io, &data.join(&name), &journal, report).await?;
    }
    Ok(Found { last: log.map_or(start.released, |log| log.reader.last()), life: start.life })
}

fn take_entry(shard: &mut AtRest, entry: &Data<Payload>) -> Result<(), EngineError> {
    let Data::Batch(payload) = entry else { return Ok(()) };
    let mut taken = Ok(());
    let read = read_batch(payload, |seq, record| {
        if taken.is_ok() {
            taken = shard.take(seq, record);
        }
    });
    read.map_err(|what| EngineError::corrupt("an entry of the databases' log", 0, what)).and(taken)
}
