//! Removing what large collections leave behind. A command that deletes or replaces one only notes its highest nodes; they are taken apart
//! here, from the leaves up, a few hundred at a time. A restart goes on where it was.
//!
//! A long command also lists the new nodes that it stores ahead (`command::tree::build`), and takes them off the list when it commits. Only
//! what a finished command has left on the list is removed.

use crate::collections::ids::is_given_since;
use crate::database::DatabasePart;
use crate::figures::Count;
use ringkv_base::record::{Kind, Record, Token};
use ringkv_cluster::groups::group_of;
use ringkv_command::db::Space;
use ringkv_command::storage::nodes::remains_key;
use ringkv_command::storage::tree::child_ids;
use ringkv_engine::EngineError;
use std::time::Duration;

/// Nodes that one record of the log removes.
const AT_ONCE: usize = 256;
const PAUSE: Duration = Duration::from_millis(2);

/// `gone` is called as soon as they are.
async fn delete(database: &DatabasePart, space: Space, keys: Vec<Vec<u8>>, gone: impl FnOnce()) -> Result<(), EngineError> {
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

/// Goes through the nodes of trees, each after its children. It reads no leaf.
pub(crate) struct TreeWalk {
    /// Ids with their heights. A node whose children are on the stack has height 0.
    stack: Vec<(u64, u8)>,
}

impl TreeWalk {
    pub(crate) fn new(roots: Vec<(u64, u8)>) -> TreeWalk {
        TreeWalk { stack: roots }
    }

    /// The next id. A node that is missing was removed after its children.
    pub(crate) async fn next(&mut self, database: &DatabasePart) -> Result<Option<u64>, EngineError> {
        while let Some((id, height)) = self.stack.pop() {
            if height <= 1 {
                return Ok(Some(id));
            }
            let children = database.read_node(id).await?.and_then(|node| child_ids(&node).ok()).unwrap_or_default();
            self.stack.push((id, 0));
            self.stack.extend(children.into_iter().map(|child| (child, height - 1)));
            if database.io().slice_is_over() {
                database.io().yield_now().await;
            }
        }
        Ok(None)
    }
}

/// A page of `Space::Remains`: the roots of trees that no key owns, with their heights.
pub(crate) struct Leftovers {
    pub finished: Vec<(u64, u8)>,
    /// These may belong to a command that has yet to commit.
    pub unfinished: Vec<(u64, u8)>,
    pub next: Option<Token>,
}

pub(crate) async fn leftovers(database: &DatabasePart, from: Token, limit: usize) -> Result<Leftovers, EngineError> {
    // Before the page is read: a command may commit meanwhile, and then the page has rows that are gone.
    let finished_below = database.unfinished_from.get().min(database.engine().next_version().hlc());
    let builders_ended = database.builders_ended.get();
    let (heads, next) = database.page(Space::Remains, from, limit).await?;
    // The nodes of a crossing command have ids from another clock.
    let has_builder = database.builders_begun.get() != builders_ended;
    let roots = heads.iter().filter_map(|head| Some((u64::from_be_bytes(*head.key.first_chunk()?), *head.key.get(8)?)));
    let (unfinished, finished) =
        roots.partition(|(id, _)| has_builder || is_given_since(*id, group_of(database.part().partition), finished_below));
    Ok(Leftovers { finished, unfinished, next })
}

/// Removes all that is left behind in a database.
///
/// # Errors
/// Of the disk.
pub(crate) async fn sweep(database: &DatabasePart) -> Result<(), EngineError> {
    let mut clean_at = Some(database.engine().last());
    let mut from = (database.has(Space::Remains) && database.swept_at.get() != clean_at).then(|| database.token_at(0));
    while let Some(token) = from {
        let Leftovers { finished, unfinished, next } = leftovers(database, token, AT_ONCE).await?;
        clean_at = clean_at.filter(|_| finished.is_empty() && unfinished.is_empty());
        let (mut walk, mut ids) = (TreeWalk::new(finished.clone()), Vec::new());
        while let Some(id) = walk.next(database).await? {
            ids.push(id);
            if ids.len() == AT_ONCE {
                delete_nodes(database, std::mem::take(&mut ids)).await?;
            }
        }
        delete_nodes(database, ids).await?;
        delete(database, Space::Remains, finished.iter().map(|(id, height)| remains_key(*id, *height)).collect(), || ()).await?;
        database.shared.figures.add(Count::Freed, finished.len() as u64);
        from = next;
    }
    database.swept_at.set(clean_at);
    Ok(())
}

async fn delete_nodes(database: &DatabasePart, ids: Vec<u64>) -> Result<(), EngineError> {
    let keys = ids.iter().map(|id| id.to_be_bytes().to_vec()).collect();
    delete(database, Space::Nodes, keys, || database.forget_nodes(ids.into_iter())).await
}
