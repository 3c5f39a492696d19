//! What CLUSTER tells the clients of Redis Cluster. A vnode is a run of slots, and its first owner that is alive is their master. Replicas
//! are not named: every node is one for some slots and a master for others, which clients do not expect.

use crate::front::shard::Shard;
use ringkv_base::record::{SLOT_BITS, slot_of};
use ringkv_command::db::Done;
use ringkv_command::table::{Action, CommandSpec};
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;

const SLOTS: u32 = 1 << SLOT_BITS;

/// A node with its slots, as first and last of each run.
struct Master {
    name: String,
    host: String,
    port: u16,
    runs: Vec<(u32, u32)>,
}

/// Where the clients of Redis Cluster reach a node.
pub(super) fn slots_address(shard: &Shard, node: u64) -> Option<(String, u16)> {
    let host =
        shard.cluster.as_ref().map_or(Some(shard.common.node.host.clone()), |cluster| Some(cluster.address_of(node)?.ip().to_string()));
    host.zip(shard.partitions.port_of(node))
}

/// Forty hexadecimal digits.
fn slots_name(shard: &Shard, node: u64) -> String {
    format!("{:024x}{node:016x}", u128::from_be_bytes(shard.common.node.cluster_id) as u64)
}

fn masters(shard: &Shard) -> BTreeMap<u64, Master> {
    let master =
        |node| slots_address(shard, node).map(|(host, port)| (node, Master { name: slots_name(shard, node), host, port, runs: vec![] }));
    let (mut masters, each): (BTreeMap<_, _>, _) =
        (shard.partitions.nodes().into_iter().filter_map(master).collect(), SLOTS / shard.common.node.vnodes);
    for vnode in 0..shard.common.node.vnodes {
        let Some(Master { runs, .. }) = shard.partitions.usual_node(vnode).and_then(|node| masters.get_mut(&node)) else { continue };
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == vnode * each => *last += each,
            _ => runs.push((vnode * each, vnode * each + each - 1)),
        }
    }
    masters
}

/// CLUSTER, on the port that shows slots.
pub(super) fn answer_cluster(shard: &Shard, row: &CommandSpec, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (me, epoch) = (shard.partitions.me(), shard.common.epoch.get());
    match row.action {
        Action::ClusterKeyslot => out.int(slot_of(&args[2]).into()),
        Action::ClusterMyid => out.bulk(slots_name(shard, me).as_bytes()),
        Action::ClusterReplicas | Action::ClusterLinks => out.array(0),
        Action::ClusterSlots => slots(&masters(shard), out),
        Action::ClusterShards => shards(&masters(shard), out),
        Action::ClusterNodes => {
            let line = |(node, Master { name, host, port, runs }): (u64, Master)| {
                let flags = if node == me { "myself,master" } else { "master" };
                let run = |(first, last): &(u32, u32)| if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
                format!("{name} {host}:{port}@{port} {flags} - 0 0 {node} connected{}\n", runs.iter().map(run).collect::<String>())
            };
            out.text(&masters(shard).into_iter().map(line).collect::<String>());
        }
        Action::ClusterInfo => {
            let masters = masters(shard);
            let served: u32 = masters.values().flat_map(|master| &master.runs).map(|(first, last)| last + 1 - first).sum();
            let (state, nodes, failed) = (if served == SLOTS { "ok" } else { "fail" }, masters.len(), SLOTS - served);
            out.text(&format!(
                "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\n\
                 cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\n\
                 cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{me}\r\n"
            ));
        }
        Action::ClusterKeysInSlot => return Err("ERR keys are not listed by slot; use SCAN".into()),
        _ => return Err("ERR slots move by themselves here; `ringkv cluster` adds and removes nodes".into()),
    }
    Ok(())
}

fn slots(masters: &BTreeMap<u64, Master>, out: &mut Answer<'_>) {
    let runs: BTreeMap<_, _> = masters.values().flat_map(|master| master.runs.iter().map(move |run| (*run, master))).collect();
    out.array(runs.len());
    for ((first, last), master) in runs {
        out.array(3);
        out.int(first.into());
        out.int(last.into());
        out.array(4);
        out.bulk(master.host.as_bytes());
        out.int(master.port.into());
        out.bulk(master.name.as_bytes());
        out.map(0);
    }
}

fn shards(masters: &BTreeMap<u64, Master>, out: &mut Answer<'_>) {
    out.array(masters.len());
    for Master { name, host, port, runs } in masters.values() {
        out.map(2);
        out.bulk(b"slots");
        out.array(2 * runs.len());
        runs.iter().flat_map(|(first, last)| [first, last]).for_each(|slot| out.int((*slot).into()));
        out.bulk(b"nodes");
        out.array(1);
        out.map(7);
        for (word, number) in [("port", i64::from(*port)), ("replication-offset", 0)] {
            out.bulk(word.as_bytes());
            out.int(number);
        }
        for text in ["id", name, "ip", host, "endpoint", host, "role", "master", "health", "online"] {
            out.bulk(text.as_bytes());
        }
    }
}
