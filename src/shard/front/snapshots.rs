//! Takes, lists, renames and removes the snapshots of one node, on core 0. `ringkv snapshot --cluster` does that at all nodes.

use super::shard::Shard;
use ringkv_command::db::CommandError;
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::{exists, remove_all};
use ringkv_keyspace::readers::moment::Step;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::node::{PARTIAL_SNAPSHOT, SNAPSHOT_NAMES, is_snapshot_name};
use ringkv_wire::command::ErrorCode;
use ringkv_wire::resp::Answer;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SNAPSHOT_LOCK: u64 = 1;
/// How long a snapshot tries to find a moment without a long command.
const PATIENCE: Duration = Duration::from_secs(20);
const EXISTS: &str = "there is a snapshot of that name, or the rest of one";

fn folder_of(shard: &Shard, name: &[u8]) -> Result<PathBuf, Failure> {
    let name = std::str::from_utf8(name).ok().filter(|name| is_snapshot_name(name));
    Ok(shard.common.node.snapshots_dir().join(name.ok_or_else(|| Failure::new(ErrorCode::BadRequest, SNAPSHOT_NAMES))?))
}

/// Returns the text of the answer.
pub(super) async fn take(shard: &Shard, name: &str) -> Result<String, Failure> {
    let (io, node, to) = (&shard.common.io, &shard.common.node, folder_of(shard, name.as_bytes())?);
    let routing = shard.peers().and_then(|peers| peers.watcher.routing()).filter(|_| !name.starts_with(PARTIAL_SNAPSHOT));
    if routing.iter().flat_map(|routing| &routing.maps).any(|(_, map)| map.is_moving()) {
        return Err("keys move between partitions; try again when they have arrived, or use --cluster".into());
    }
    let _guard = shard.common.locks.lock(SNAPSHOT_LOCK).await;
    io.make_durable_dir(&node.snapshots_dir()).await.map_err(EngineError::from)?;
    if exists(io, &to).await? {
        return Err(EXISTS.into());
    }
    io.make_durable_dir(&to).await.map_err(EngineError::from)?;
    if let Err(failure) = fill(shard, name, &to).await {
        // The first error says more. What stays is no data folder.
        let _ = remove_all(io, &to).await;
        return Err(failure);
    }
    let is_spread = routing.is_some_and(|routing| !routing.maps.is_empty());
    let note = if is_spread { "note:its partitions are of different moments; --cluster takes all nodes at one moment\n" } else { "" };
    Ok(format!("snapshot:{name}\nfolder:{}\ncores:{}\n{note}", ringkv_io::host::absolute(&to).display(), node.cores))
}

async fn fill(shard: &Shard, name: &str, to: &Path) -> Result<(), Failure> {
    let of_cores = async { shard.redis.crossing.cut(PATIENCE, None).await?.ask_all(Step::Snapshot(name.to_owned())).await };
    of_cores.await.map_err(|error| if let CommandError::Reply(text) = error { text.into_owned() } else { String::new() })?;
    if let Some(peers) = shard.peers() {
        peers.snapshot(to).await?;
    }
    // Until the layout is there the folder is no data folder.
    Ok(shard.common.node.store.snapshot_layout(&shard.common.io, to).await?)
}

/// The words of the catalog behind `snapshots`: none, `remove NAME`, or `rename NAME NEW`.
pub(super) async fn manage(shard: &Shard, words: &[&[u8]], out: &mut Answer<'_>) -> Result<(), Failure> {
    let (io, all) = (&shard.common.io, shard.common.node.snapshots_dir());
    let _guard = shard.common.locks.lock(SNAPSHOT_LOCK).await;
    io.make_durable_dir(&all).await.map_err(EngineError::from)?;
    let rename = async |from: &Path, to: &Path| -> Result<(), EngineError> {
        io.rename(from, to).await?;
        Ok(io.sync_dir(&all).await?)
    };
    match *words {
        [] => {
            let entries = io.list(&all).await.map_err(EngineError::from)?;
            out.array(entries.len());
            entries.iter().for_each(|entry| out.bulk(entry.name.as_bytes()));
        }
        [b"remove", name] => {
            // A crash must not leave half a snapshot under its name.
            let (folder, removed) = (folder_of(shard, name)?, all.join(format!("{PARTIAL_SNAPSHOT}0-{:x}-of-ringkv", io.random_u64())));
            if exists(io, &folder).await? {
                rename(&folder, &removed).await?;
                remove_all(io, &removed).await?;
            }
        }
        [b"rename", name, new] => {
            let to = folder_of(shard, new)?;
            if exists(io, &to).await? {
                return Err(EXISTS.into());
            }
            rename(&folder_of(shard, name)?, &to).await?;
            out.bulk(ringkv_io::host::absolute(&to).as_os_str().as_encoded_bytes());
        }
        _ => return Err(Failure::new(ErrorCode::BadRequest, "the catalog does not know these words")),
    }
    Ok(())
}
