//! Finds the collections of a data folder whose counts and elements disagree, for `ringkv verify`.

use crate::collections::replay::StoredPart;
use crate::places::{Part, is_strict, volume_of};
use crate::readers::frozen::FrozenDatabase;
use ringkv_command::db::{CommandError, Db};
use ringkv_command::keys::audit::fault_of;
use ringkv_command::keys::scan::PAGE_KEYS;
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::NodeStore;
use ringkv_engine::offline::at_rest::AtRest;
use ringkv_engine::offline::verify_folder::FolderReport;
use ringkv_io::{Boxed, Io};
use ringkv_spread::PartitionId;
use std::path::Path;

/// The report on one part of a database ends at this size.
const REPORT_BYTES_MAX: usize = 64 << 20;

/// Gives a shard the records of its Raft log.
pub type Journal<'a> = &'a dyn Fn(&mut AtRest) -> Result<(), EngineError>;

/// Checks each collection in the folder of an engine, whose files are sound. It changes nothing.
///
/// # Errors
/// Of the disk.
pub fn verify_collections<'a>(
    io: &'a Io,
    data: &'a Path,
    journal: Journal<'a>,
    report: &'a mut FolderReport,
) -> Boxed<'a, Result<(), EngineError>> {
    Box::pin(async move {
        let Some(store) = NodeStore::open_to_read(io, data).await? else { return Ok(()) };
        for core in 0..store.cores() {
            let Some(mut shard) = AtRest::open(io, &store, core).await? else { continue };
            journal(&mut shard)?;
            let (frozen, used) = shard.freeze(io).await?;
            for (namespace, vnode) in used {
                let Some(volume) = volume_of(namespace) else { continue };
                let part = Part { partition: vnode as PartitionId, volume };
                let database = StoredPart { io, engine: frozen.engine(), part, vnodes: store.vnodes() };
                let name = if is_strict(volume) { "a strict namespace".to_owned() } else { format!("database {volume}") };
                let reader = FrozenDatabase { database, frozen: &frozen, grace: None, now_ms: io.wall_ms() };
                match reader.read(|db, _| faults_in(db), async || true).await {
                    Ok((checked, faults)) => {
                        report.lines.push(format!("{name}, partition {vnode}: {checked} collections"));
                        report.keys.extend(faults.iter().map(|fault| format!("{name}, {fault}")));
                    }
                    Err(CommandError::Reply(why)) => report.unread.push(format!("{name}, partition {vnode}: {why}")),
                    Err(CommandError::Retry) => unreachable!("a reader of one moment waits for the disk"),
                }
            }
        }
        Ok(())
    })
}

/// The number of collections, and a line for each faulty one.
fn faults_in(db: &mut Db<'_>) -> Result<(u64, Vec<String>), CommandError> {
    let (mut checked, mut faults, mut bytes, mut next) = (0, Vec::new(), 0, Some(0));
    while let Some(from) = next {
        let page = db.page(from, PAGE_KEYS)?;
        for listed in page.keys.iter().filter(|listed| listed.collection.is_some()) {
            checked += 1;
            let line = fault_of(db, &listed.key)?.map(|fault| format!("key \"{}\": {fault}", listed.key.escape_ascii()));
            bytes += line.as_ref().map_or(0, String::len);
            faults.extend(line);
        }
        next = page.next;
        if bytes > REPORT_BYTES_MAX && next.take().is_some() {
            faults.push("further keys: the report is too long, so they were not checked".to_owned());
        }
    }
    Ok((checked, faults))
}
