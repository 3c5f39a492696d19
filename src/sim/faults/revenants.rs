//! Writes of before that come once more when all is over: they were overwritten by deletes, these are forgotten on every replica, and their
//! vnodes have since moved to a node that never had them. Whoever took a vnode over has its floor, too (M2), so the dead stay dead.
//!
//! A client may retry a write under its version however late (P4). By chance one hardly comes in the moment between a move and the next
//! floor, which lies a second back here and an hour in life, so the newcomer's clock of forgetting is slow.

use crate::checks::final_look::Quiet;
use crate::clients::workload::{Keyspace, key_name};
use crate::cluster::{Run, address};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Delete, Put, WriteOptions};
use std::cell::RefCell;
use std::rc::Rc;

/// A forgotten write was tried again where a newcomer had its vnode.
pub(crate) const RETRIED: &str = "forgotten writes retried at a newcomer";
/// A newcomer forgets nothing by itself meanwhile.
const NEWCOMER_LAG_MS: u64 = 60_000;
const VALUE: &[u8] = b"of before";

/// Versions of puts that were deleted since, by key.
pub(crate) type Dead = Rc<RefCell<Vec<(u32, Version)>>>;

/// Puts every key and deletes it.
pub(crate) async fn put_and_delete_all(io: Io, node: SocketAddr, space: Keyspace, dead: Dead) -> Result<(), String> {
    let mut quiet = Quiet::open(io, node).await?;
    for key in 0..space.keys {
        let name = key_name(key);
        let (condition, write) = (Condition::Always, WriteOptions::default());
        let put = Put { key: &name, value: VALUE, ttl_ms: 0, condition, write };
        let version = quiet.insist(space.namespace, || Command::Put(put.clone())).await?;
        dead.borrow_mut().push((key, version));
        let delete = Delete { key: &name, condition, write };
        quiet.insist(space.namespace, || Command::Delete(delete.clone())).await?;
    }
    Ok(())
}

/// Every dead put once more, under its version. Whatever the answer is: it has no effect.
async fn retry(io: Io, node: SocketAddr, namespace: NamespaceId, dead: Dead) -> Result<(), String> {
    let mut quiet = Quiet::open(io, node).await?;
    let dead = dead.take();
    for (key, version) in dead {
        let (name, write) = (key_name(key), WriteOptions { version: Some(version), announce: false });
        let put = Put { key: &name, value: VALUE, ttl_ms: 0, condition: Condition::Always, write };
        // An error of the connection ends it all; a refusal is an answer.
        let _ = quiet.ask(namespace, Command::Put(put)).await?;
    }
    Ok(())
}

impl Run {
    /// After all was deleted and forgotten: a node joins that had no part in it, and the dead are written once more.
    pub(crate) fn retry_the_dead(&mut self, space: Keyspace, dead: Dead) -> Result<(), String> {
        let may_join = |node: &usize| !self.nodes[*node].was_member && self.nodes[*node].knows >= self.operator.known().version();
        let Some(newcomer) = self.strangers().find(may_join) else { return Ok(()) };
        self.pace.lag_ms = NEWCOMER_LAG_MS;
        // One that runs has the old pace.
        self.fall(newcomer, false);
        self.resume_operator();
        self.order_join(newcomer);
        self.await_moves()?;
        // A join that gives the newcomer no vnode does not wait for it.
        if !self.listens(newcomer) {
            self.calm();
        }
        self.happened(RETRIED);
        let asked = address(self.nodes[newcomer].machine);
        self.converse("retrying the dead", move |io| retry(io, asked, space.namespace, dead))?;
        self.converse("looking for the dead", move |io| crate::checks::buried::all_absent(io, asked, space))
    }
}
