//! Replicas that agree: some time after the faults have ended every replica of every key, asked alone, shows the same.

use crate::checks::final_look::Quiet;
use crate::clients::workload::{Keyspace, key_name};
use ringkv_base::record::{NamespaceId, Version, token_of, vnode_of};
use ringkv_client::Answer;
use ringkv_cluster::quorum::Level;
use ringkv_cluster::topology::Topology;
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, LevelsAsked};
use std::collections::BTreeMap;
use std::time::Duration;

/// What was not copied by then is not being copied: rounds of comparisons take seconds here, and nobody is away.
pub(crate) const AGREE_MAX: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(250);

/// What a replica shows of a key: version, and whether it has a deadline. Absent and dead are the same to who asks.
type Shown = Option<(Version, bool)>;

/// Waits until all replicas of all keys show the same. Err: what still differs, or could not be asked.
pub(crate) async fn all_agree(io: Io, nodes: BTreeMap<u64, SocketAddr>, topology: Topology, space: Keyspace) -> Result<(), String> {
    let until = io.now().plus(AGREE_MAX);
    let mut quiet = BTreeMap::new();
    for (node, address) in nodes {
        let mut one = Quiet::open(io.clone(), address).await?;
        one.set_levels(LevelsAsked::both(Level::One));
        quiet.insert(node, one);
    }
    loop {
        match differs(&mut quiet, &topology, space).await? {
            None => return Ok(()),
            Some(difference) if io.now() >= until => {
                return Err(format!("replicas differ {} s after the faults ended: {difference}", AGREE_MAX.as_secs()));
            }
            Some(_) => io.sleep(AGAIN).await,
        }
    }
}

/// The newest value of each key on any of these nodes that own it, each asked alone.
pub(crate) async fn newest_copies(
    io: &Io,
    nodes: &BTreeMap<u64, SocketAddr>,
    topology: &Topology,
    space: Keyspace,
) -> Result<Vec<Option<Version>>, String> {
    let mut newest = vec![None; space.keys as usize];
    for (node, address) in nodes {
        let mut quiet = Quiet::open(io.clone(), *address).await?;
        quiet.set_levels(LevelsAsked::both(Level::One));
        for (key, newest) in (0..).map(key_name).zip(&mut newest) {
            if topology.owns(*node, vnode_of(token_of(&key), topology.vnodes()), space.replicas) {
                *newest = ask(&mut quiet, space.namespace, &key).await??.map(|(version, _)| version).max(*newest);
            }
        }
    }
    Ok(newest)
}

async fn differs(nodes: &mut BTreeMap<u64, Quiet>, topology: &Topology, space: Keyspace) -> Result<Option<String>, String> {
    for key in 0..space.keys {
        let name = key_name(key);
        let owners = topology.replicas(vnode_of(token_of(&name), topology.vnodes()), space.replicas).owners;
        let mut shown: Vec<(u64, Shown)> = Vec::new();
        for owner in owners {
            let node = topology.nodes()[usize::from(*owner)].spec.id;
            let asked = nodes.get_mut(&node).ok_or_else(|| format!("key {key}: nobody knows node {node}"))?;
            match ask(asked, space.namespace, &name).await? {
                Ok(answer) => shown.push((node, answer)),
                // It has not heard yet that it has the vnode now, or that those are back whom it was cut off from.
                Err(error) => return Ok(Some(format!("key {key}: node {node}, asked alone, answers {error}"))),
            }
        }
        if shown.iter().any(|(_, other)| *other != shown[0].1) {
            let words: Vec<String> = shown.iter().map(|(node, shown)| format!("node {node} shows {shown:?}")).collect();
            return Ok(Some(format!("key {key}: {}", words.join(", "))));
        }
    }
    Ok(None)
}

/// What a replica shows, or the error it answers with.
async fn ask(node: &mut Quiet, namespace: NamespaceId, name: &[u8]) -> Result<Result<Shown, String>, String> {
    match node.ask(namespace, Command::Get { key: name }).await? {
        Ok(Answer::Absent) => Ok(Ok(None)),
        Ok(Answer::Value(value)) => Ok(Ok(Some((value.version, value.remaining.is_some())))),
        other => Ok(Err(format!("{other:?}"))),
    }
}
