//! `STANDING` vouches for the rest of the data folder (rule I6). It has the length of each log, and the lives that may have opened one.
//! So a part of the folder that is gone, or that is older than the rest, is found at a start and by `ringkv verify`.

use super::standing::{POSITION_EVERY, read};
use crate::cluster::Cluster;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::{BLOCK_BYTES, STANDING_VERSION};
use ringkv_cluster::standing::{Found, Log, Moment, NOTE_EVERY, Record};
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::{NodeStore, remove_all, shard_name};
use ringkv_engine::format::Identity;
use ringkv_engine::in_place::{InPlace, LIFE};
use ringkv_engine::store::ingest;
use ringkv_io::executor::signal::race;
use ringkv_io::{Boxed, Io};
use ringkv_peers::bridge::log_of;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const LOG_WAS_LONGER: Malformed =
    Malformed("its log was longer when the node last ran, or another one, so a part of the data folder is gone or older than the rest");

/// Call it on core 0 when all engines are open, and before the layout is committed. The engine of core 0 has the record `last`.
///
/// # Errors
/// Damage: the cores have had more than the logs that this start has found. Or a replica's log names a life that `STANDING` lacks. Then
/// `STANDING` and the cores may be the older part, so it is not enough to stop that replica.
pub fn check_layout<'a>(cluster: &'a Cluster, data: &'a Path, layout: &NodeStore, last: u64) -> Boxed<'a, Result<(), EngineError>> {
    let (generation, logs) = layout.previous_logs().unwrap_or_else(|| (layout.generation(), [(0, last)].into()));
    let (identity, has_moved) = (layout.identity(), generation != layout.generation());
    Box::pin(async move {
        let (_, Some(record)) = read(&cluster.io, data).await? else { return Ok(()) };
        if has_moved {
            check_manifests(&cluster.io, data, &record, (cluster.key.restores(), generation), identity).await?;
        }
        let of_cores = logs.into_iter().map(|(core, last)| (Log::Core(core), data.join(shard_name(generation, core)), last));
        let of_replica = |log| if let Log::Replica(group) = log { Some((log, log_of(data, group), u64::MAX)) } else { None };
        for (log, dir, last) in of_cores.chain(record.logs().filter_map(of_replica)) {
            let life = match (read_life(&cluster.io, &dir).await, log) {
                // Such damage stops only that replica, when it opens its log.
                (Err(error), Log::Replica(_)) if error.is_damage() => continue,
                (read, _) => read?.1,
            };
            if record.has_had_more(cluster.key.restores(), generation, log, Found { last, life }) {
                return refuse_log(&cluster.io, &dir);
            }
        }
        Ok(())
    })
}

/// Checks the manifests of a layout whose engines do not run. A running one is checked by `check_log`.
async fn check_manifests(
    io: &Io,
    data: &Path,
    record: &Record,
    (restores, generation): (u16, u64),
    of: Identity,
) -> Result<(), EngineError> {
    for log in record.logs() {
        let (Log::Manifest(core), nothing) = (log, Found { last: 0, life: None }) else { continue };
        let (dir, lacks) = (data.join(shard_name(generation, core)), |found| record.has_had_more(restores, generation, log, found));
        if lacks(nothing) && lacks(Found { last: ingest::mark_in(io, &dir, of).await?, ..nothing }) {
            return refuse_log(io, &dir);
        }
    }
    Ok(())
}

/// Call it after `Keeper::open`, and before the log in `dir` is used. The log names this life from then on.
///
/// # Errors
/// Damage: the log has had more than its `last` record, or is of another copy of the folder. Of the disk, unless it is only full.
pub fn check_log<'a>(cluster: &'a Cluster, log: Log, dir: &'a Path, last: u64) -> Boxed<'a, Result<(), EngineError>> {
    Box::pin(async move {
        if let Log::Core(core) = log {
            check_part(cluster, Log::Manifest(core), dir, Found { last: cluster.engine.ingest_mark(), life: None })?;
        }
        let (mut file, life) = read_life(&cluster.io, dir).await?;
        let written = match check_part(cluster, log, dir, Found { last, life })? {
            Some(own) if life == Some(own) => return Ok(()),
            Some(own) => file.write(&own.encode()).await.map_err(EngineError::from),
            None => Err(EngineError::DiskFull),
        };
        match written {
            // The old name may be from before a restore. A log without one is judged by its length alone.
            Err(error) if error.is_disk_full() => remove_all(&cluster.io, &dir.join(LIFE)).await,
            written => written,
        }
    })
}

/// Checks what was found of a log, or of the file that says where it begins. Returns the life that this part is to name from now on.
///
/// # Errors
/// Damage, as for `check_log`.
pub fn check_part(cluster: &Cluster, log: Log, path: &Path, found: Found) -> Result<Option<Moment>, EngineError> {
    let standing = cluster.standing.lock();
    if standing.lacks_records(log, found) {
        refuse_log(&cluster.io, path)?;
    }
    Ok(standing.life())
}

/// The same checks for a folder at rest. `find` gives the folder of a log and what was found of it, or nothing if it was not read.
///
/// # Errors
/// Damage; of the disk.
pub async fn verify(io: &Io, data: &Path, find: &dyn Fn(Log, u64) -> Option<(PathBuf, Found)>) -> Result<(), EngineError> {
    let (Some(layout), (_, Some(record))) = (NodeStore::open_to_read(io, data).await?, read(io, data).await?) else { return Ok(()) };
    for (log, (dir, found)) in record.logs().filter_map(|log| Some((log, find(log, layout.generation())?))) {
        let lacks = |found| record.has_had_more(layout.restores(), layout.generation(), log, found);
        if lacks(found) || lacks(Found { life: read_life(io, &dir).await?.1, ..found }) {
            return refuse_log(io, &dir);
        }
    }
    check_manifests(io, data, &record, (layout.restores(), layout.generation()), layout.identity()).await
}

async fn read_life(io: &Io, dir: &Path) -> Result<(InPlace, Option<Moment>), EngineError> {
    let (file, stored) = InPlace::open(io, dir.join(LIFE), BLOCK_BYTES).await?;
    let life = stored.map(|bytes| Moment::read(&mut Reader::new(&bytes))).transpose();
    Ok((file, life.map_err(|what| EngineError::corrupt(&dir.join(LIFE).display().to_string(), 0, what))?))
}

fn refuse_log(io: &Io, path: &Path) -> Result<(), EngineError> {
    if ringkv_engine::Planted::LogEndUnknown.is_in(io.planted()) {
        return Ok(());
    }
    Err(EngineError::corrupt(&path.display().to_string(), 0, LOG_WAS_LONGER))
}

/// The next write of the record has this. Before that version, an older release may still remove a log without a word.
pub fn note_log(cluster: &Cluster, log: Log, durable: u64) {
    if cluster.node.has_version(STANDING_VERSION) {
        cluster.standing.lock().note_log(log, durable);
    }
}

/// Each core runs it for its own log and manifest.
pub(crate) async fn keep_noting_log(cluster: Rc<Cluster>) {
    cluster.io.hold_logs_by(&cluster.standing.holds_logs);
    while !cluster.is_ending() {
        let durable = cluster.engine.durable();
        note_log(&cluster, Log::Core(cluster.core()), durable);
        cluster.engine.ingested().into_iter().for_each(|mark| note_log(&cluster, Log::Manifest(cluster.core()), mark));
        let has_grown = async {
            // A log that has stopped reports that itself.
            drop(cluster.engine.wait_durable(durable + 1).await);
            cluster.io.tick(NOTE_EVERY).await;
        };
        race(has_grown, cluster.io.tick(POSITION_EVERY)).await;
    }
}
