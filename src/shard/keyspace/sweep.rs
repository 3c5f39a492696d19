//! Removing what large collections leave behind. A command that deletes or replaces one only notes its highest nodes; they are taken apart
//! here, from the leaves up, a few hundred at a time. A restart goes on where it was.
//!
//! A long command also lists the new nodes that it stores ahead (`command::tree::build`), and takes them off the list when it commits. Only
//! what a finished command has left on the list is removed.

use super::database::Database;
use super::figures::Count;
use super::ids::is_given_since;
use ringkv_base::record::{Kind, Record};
use ringkv_cluster::groups::group_of;
use ringkv_command::db::Space;
use ringkv_command::tree::child_ids;
use ringkv_engine::EngineError;
use std::time::Duration;

/// Nodes that one record of the log removes.
const AT_ONCE: usize = 256;
const PAUSE: Duration = Duration::from_millis(2);

/// Nodes that are to go.
struct Gone<'a> {
    database: &'a Database,
    ids: Vec<u64>,
}

impl Gone<'_> {
    async fn add(&mut self, id: u64) -> Result<(), EngineError> {
        self.ids.push(id);
        if self.ids.len() >= AT_ONCE { self.remove().await } else { Ok(()) }
    }

    async fn remove(&mut self) -> Result<(), EngineError> {
        let ids = std::mem::take(&mut self.ids);
        let keys = ids.iter().map(|id| id.to_be_bytes().to_vec()).collect();
        delete(self.database, Space::Nodes, keys, || self.database.forget_nodes(ids.into_iter())).await
    }
}

/// `gone` is called as soon as they are.
async fn delete(database: &Database, space: Space, keys: Vec<Vec<u8>>, gone: impl FnOnce()) -> Result<(), EngineError> {
    if keys.is_empty() {
        return Ok(());
    }
    while database.engine().is_behind() {
        database.io().sleep(PAUSE).await;
    }
    database.commit_rows(false, |batch, version| {
        keys.iter().for_each(|key| batch.push(database.key(space, key), Kind::Head, b"", &Record::tombstone(version)));
    })?;
    gone();
    database.io().sleep(PAUSE).await;
    Ok(())
}

/// Removes a node and all below it, the node last. One that is not there was removed before a restart.
async fn take_apart(gone: &mut Gone<'_>, id: u64, height: u8) -> Result<(), EngineError> {
    if height > 1 {
        let found = gone.database.read_node(id).await?;
        for child in found.and_then(|node| child_ids(&node).ok()).unwrap_or_default() {
            if height == 2 {
                gone.add(child).await?;
            } else {
                Box::pin(take_apart(gone, child, height - 1)).await?;
            }
        }
        // Its children must be gone first, or nobody would find them any more.
        gone.remove().await?;
    }
    gone.add(id).await
}

/// Removes all that is left behind in a database.
///
/// # Errors
/// Of the disk.
pub(crate) async fn sweep(database: &Database) -> Result<(), EngineError> {
    if !database.has(Space::Remains) {
        return Ok(());
    }
    let mut from = Some(database.token_at(0));
    while let Some(token) = from {
        // Before the page is read: a command may commit meanwhile, and then the page has rows that are gone.
        let finished_below = database.unfinished_from.get().min(database.engine().next_version().hlc());
        let builders_ended = database.builders_ended.get();
        let (heads, next) = database.page(Space::Remains, token, AT_ONCE).await?;
        // The nodes of a crossing command have ids from another clock.
        if database.builders_begun.get() != builders_ended {
            return Ok(());
        }
        for head in heads {
            let (Some(id), Some(height)) = (head.key.first_chunk(), head.key.get(8)) else { continue };
            if is_given_since(u64::from_be_bytes(*id), group_of(database.part().partition), finished_below) {
                continue;
            }
            let mut gone = Gone { database, ids: Vec::new() };
            take_apart(&mut gone, u64::from_be_bytes(*id), *height).await?;
            gone.remove().await?;
            delete(database, Space::Remains, vec![head.key], || ()).await?;
            database.shared.figures.add(Count::Freed, 1);
        }
        from = next;
    }
    Ok(())
}
