//! Core 0 keeps the users on disk and sends them to the other nodes: at once when they change, and twice a second to any node whose hash
//! differs. Nothing is sent until somebody has made or changed a user.

use super::cluster::Cluster;
use crate::base::checksum::hash64;
use crate::base::codec::Malformed;
use crate::base::record::NAMESPACE_SYSTEM;
use crate::base::time::Mono;
use crate::engine::{Batch, EngineError, KeyRef};
use crate::io::Class;
use crate::io::signal::all;
use crate::shard::common::Common;
use crate::shard::common::ticket::Ticket;
use crate::shard::flow::receipt::Receipt;
use crate::wire::errand::Errand;
use crate::wire::peer::{Message, Refusal};
use std::rc::Rc;
use std::time::Duration;

const KEY: KeyRef<'static> = KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: b"users" };
/// How often it looks for changes; less often before the first.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const COMPARE_EVERY: Duration = Duration::from_millis(500);
const ANSWER_MS_MAX: u32 = 500;

/// Reads the stored users. An aclfile that has changed since it was last loaded or saved replaces them.
pub async fn load(common: &Common) -> Result<(), EngineError> {
    let (users, damaged) = (&common.users, |what| EngineError::corrupt("the users", 0, what));
    if let Some(stored) = common.engine.read_value(KEY, 0).await? {
        let (file_hash, table) = stored.bytes.split_first_chunk().ok_or_else(|| damaged(Malformed("they are cut off")))?;
        users.change(None, |known| known.merge(table)).map_err(damaged)?;
        let mut known = users.known();
        (known.file_hash, known.stored) = (u64::from_le_bytes(*file_hash), users.generation());
    }
    if let Some((_, text)) = users.file.as_ref().filter(|(_, text)| hash64(text.as_bytes()) != users.known().file_hash) {
        users.change(Some(text), |table| table.load(text, false, common.io.wall_ms())).map_err(std::io::Error::other)?;
    }
    Ok(())
}

/// Makes the users durable as they are now; their generation and their bytes.
async fn store(common: &Common) -> Result<(u64, Vec<u8>), EngineError> {
    let (generation, table, file_hash, stored) = {
        let known = common.users.known();
        (common.users.generation(), known.table.encode(), known.file_hash, known.stored)
    };
    if stored < generation {
        let mut batch = Batch::new(true);
        batch.put_value(KEY, &[&file_hash.to_le_bytes()[..], &table].concat(), common.engine.stamp(common.io.wall_ms()), 0);
        common.engine.wait_durable(common.engine.write(&batch)?).await?;
        let mut known = common.users.known();
        known.stored = known.stored.max(generation);
    }
    Ok((generation, table))
}

/// As long as the core lives.
pub async fn keep(common: Rc<Common>, cluster: Option<Rc<Cluster>>) {
    let (mut seen, mut due) = (0, Mono::default());
    while !common.is_ending() {
        common.io.sleep(if seen == 0 { 10 * LOOK_EVERY } else { LOOK_EVERY }).await;
        if common.users.generation() == seen && (seen == 0 || common.io.now() < due) {
            continue;
        }
        (seen, due) = (common.users.generation(), common.io.now().plus(COMPARE_EVERY));
        // A failure of the disk is told by those who write data, and by the command that waits for this.
        let Ok((generation, table)) = store(&common).await else { continue };
        if let Some(cluster) = &cluster {
            let nodes: Vec<u64> = cluster.topology().nodes().iter().map(|node| node.spec.id).collect();
            let (table, hash) = (&table[..], hash64(&table).to_le_bytes());
            let tell = async |node: &u64| {
                let ask = |table| cluster.errand(*node, 0, Errand::Users { table }, common.deadline(ANSWER_MS_MAX));
                *node == cluster.me || matches!(ask(b"").await, Ok(theirs) if theirs == hash || ask(table).await.is_ok())
            };
            if 2 * all(nodes.iter().map(tell).collect()).await.into_iter().filter(|has_them| *has_them).count() <= nodes.len() {
                continue;
            }
        }
        common.users.known().settled = generation;
    }
}

/// Answers another node.
pub fn take(common: &Rc<Common>, ticket: Ticket, table: &[u8]) {
    if common.core() != 0 || !table.is_empty() && common.users.change(None, |known| known.merge(table)).is_err() || !common.admit.begin() {
        return common.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let common = common.clone();
    drop(common.clone().io.spawn(Class::Foreground, async move {
        match store(&common).await.map(|(_, table)| hash64(&table).to_le_bytes()) {
            Ok(hash) => common.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &hash }),
            Err(_) => common.refuse_peer(&ticket, Refusal::Stopped),
        }
        common.admit.end();
    }));
}
