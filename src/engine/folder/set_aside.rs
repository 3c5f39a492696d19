//! Empties a node's data folder without deleting anything: its parts move into a folder of their own.

use super::recover::{TABLES, exists, generation_of, read_layout, shard_dir, write_layout};
use crate::EngineError;
use crate::format::Identity;
use crate::format::layout::{LAYOUT, Layout};
use ringkv_io::Io;
use std::path::Path;

/// The name of a folder with old data begins with this.
pub const SET_BACK: &str = "set-back-";

/// Moves the tables, the shards' folders and all that `is_part` names into `aside`. The layout of the next generation is written last. So a
/// call after a crash goes on where that one ended, and a call after the end does nothing.
///
/// # Errors
/// Of the disk; a layout is damaged.
pub async fn set_aside(io: &Io, data: &Path, aside: &Path, identity: Identity, is_part: &dyn Fn(&str) -> bool) -> Result<(), EngineError> {
    let layout = read_layout(io, data).await?;
    io.make_durable_dir(aside).await?;
    if !exists(io, &aside.join(LAYOUT)).await? {
        write_layout(io, aside, &Layout { is_copy: true, ..layout }).await?;
    }
    if layout.generation > read_layout(io, aside).await?.generation {
        return Ok(());
    }
    let generation = layout.generation + 1;
    let names = Vec::from_iter(io.list(data).await?.into_iter().map(|entry| entry.name));
    for name in names.iter().filter(|name| *name == TABLES || generation_of(name) == Some(layout.generation) || is_part(name)) {
        io.rename(&data.join(name), &aside.join(name)).await?;
    }
    io.sync_dir(aside).await?;
    for dir in (0..layout.cores).map(|core| shard_dir(data, generation, core)) {
        io.make_durable_dir(&dir).await?;
    }
    io.sync_dir(data).await?;
    write_layout(io, data, &Layout { identity, generation, has_changes: false, has_partitions: false, ..layout }).await
}
