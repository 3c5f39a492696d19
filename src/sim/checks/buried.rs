//! What is deleted goes from the disk: everything is deleted at rest, and when floors have passed that, merges are provoked.

use crate::checks::final_look::Quiet;
use crate::clients::workload::{Keyspace, key_name};
use ringkv_base::record::NamespaceId;
use ringkv_client::Answer;
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};

/// Values that go in a round, about as many bytes each as the smallest memtable has: few, so that not all nodes merge at a time.
const VALUES: u32 = 6;
const VALUE_BYTES: usize = 60_000;
/// Later rounds overwrite these, so a run that fails ends soon.
const ROUNDS_KEPT: u32 = 8;

/// Writes something over all vnodes.
pub(crate) async fn fill(io: Io, node: SocketAddr, namespace: NamespaceId, round: u32) -> Result<(), String> {
    let mut quiet = Quiet::open(io, node).await?;
    for number in 0..VALUES {
        let (name, value) = (format!("filler {} {number}", round % ROUNDS_KEPT), vec![round as u8; VALUE_BYTES]);
        let options = WriteOptions::default();
        let put = Put { key: name.as_bytes(), value: &value, ttl_ms: 0, condition: Condition::Always, write: options };
        quiet.insist(namespace, || Command::Put(put.clone())).await?;
    }
    Ok(())
}

/// No key is there.
pub(crate) async fn all_absent(io: Io, node: SocketAddr, space: Keyspace) -> Result<(), String> {
    let mut quiet = Quiet::open(io, node).await?;
    for key in 0..space.keys {
        match quiet.ask(space.namespace, Command::Get { key: &key_name(key) }).await? {
            Ok(Answer::Absent) => {}
            other => return Err(format!("key {key} was deleted, and is answered with {other:?}")),
        }
    }
    Ok(())
}
