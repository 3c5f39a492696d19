//! What CLUSTER tells the clients of Redis Cluster. A vnode is a run of slots, and its first owner that is alive is their master. Replicas
//! are not named: every node is one for some slots and a master for others, which clients do not expect.
//!
//! Silent nodes stay in the map. As in Redis, they are flagged `fail` by a node that has a majority, and `fail?` by one that has none. Such
//! a node is the master only of what it can serve (`Partitions::master_of`). CLUSTER SLOTS names it as a replica of its other slots, so
//! that clients still know it if the silent nodes never come back.

use crate::front::shard::Shard;
use ringkv_base::record::{SLOT_BITS, slot_of};
use ringkv_command::db::Done;
use ringkv_command::table::{Action, CommandSpec};
use ringkv_io::IpAddr;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;

const SLOTS: u32 = 1 << SLOT_BITS;

/// A node with its slots, as first and last of each run.
struct Master {
    name: String,
    host: String,
    /// 0: the node has been silent since this one started.
    port: u16,
    is_silent: bool,
    runs: Vec<(u32, u32)>,
}

/// The cluster as this node sees it.
struct SlotMap {
    me: u64,
    has_majority: bool,
    masters: BTreeMap<u64, Master>,
}

/// The host that a node announces to a client at `client`. Until that is known, it is the address at which this node calls it.
fn host_of(shard: &Shard, node: u64, client: IpAddr) -> Option<String> {
    let announcements = shard.common.node.announcements();
    if node == shard.partitions.me() {
        return Some(announcements.own_host(client));
    }
    let announced = announcements.others().get(&node).map(|announced| announced.host.clone());
    announced.or_else(|| Some(shard.cluster.as_ref()?.address_of(node)?.ip().to_string()))
}

/// Where the clients of Redis Cluster reach a node that is alive.
pub(super) fn slots_address(shard: &Shard, node: u64, client: IpAddr) -> Option<(String, u16)> {
    host_of(shard, node, client).zip(shard.partitions.port_of(node))
}

/// A node's id as Redis has them: forty hexadecimal digits.
pub(super) fn run_id(shard: &Shard, node: u64) -> String {
    format!("{:024x}{node:016x}", u128::from_be_bytes(shard.common.node.cluster_id) as u64)
}

impl SlotMap {
    fn of(shard: &Shard, client: IpAddr) -> SlotMap {
        let (partitions, vnodes) = (&shard.partitions, shard.common.node.vnodes);
        let (me, has_majority, each) = (partitions.me(), partitions.hears_most_members(), SLOTS / vnodes);
        let master = |node| {
            let is_silent = partitions.is_silent(node);
            let port = partitions.last_port_of(node).or(is_silent.then_some(0))?;
            let host = host_of(shard, node, client).unwrap_or_default();
            Some((node, Master { name: run_id(shard, node), host, port, is_silent, runs: vec![] }))
        };
        let mut masters: BTreeMap<_, _> = partitions.nodes().into_iter().chain([me]).filter_map(master).collect();
        for vnode in 0..vnodes {
            let Some(Master { runs, .. }) = partitions.master_of(vnode, has_majority).and_then(|node| masters.get_mut(&node)) else {
                continue;
            };
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == vnode * each => *last += each,
                _ => runs.push((vnode * each, vnode * each + each - 1)),
            }
        }
        SlotMap { me, has_majority, masters }
    }

    /// CLUSTER NODES.
    fn nodes(&self) -> String {
        let line = |(node, Master { name, host, port, is_silent, runs }): (&u64, &Master)| {
            let (flags, link) = match (is_silent, self.has_majority) {
                (false, _) if *node == self.me => ("myself,master", "connected"),
                (false, _) => ("master", "connected"),
                (true, true) => ("master,fail", "disconnected"),
                (true, false) => ("master,fail?", "disconnected"),
            };
            let no_address = if *port == 0 { ",noaddr" } else { "" };
            let run = |(first, last): &(u32, u32)| if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
            format!("{name} {host}:{port}@{port} {flags}{no_address} - 0 0 {node} {link}{}\n", runs.iter().map(run).collect::<String>())
        };
        self.masters.iter().map(line).collect()
    }

    /// CLUSTER INFO.
    fn info(&self, epoch: u64) -> String {
        let count = |is_silent: bool| -> u32 {
            let runs = self.masters.values().filter(|master| master.is_silent == is_silent).flat_map(|master| &master.runs);
            runs.map(|(first, last)| last + 1 - first).sum()
        };
        let (served, unserved) = (count(false), count(true));
        let (assigned, state) = (served + unserved, if self.has_majority && served == SLOTS { "ok" } else { "fail" });
        let (suspected, failed) = if self.has_majority { (0, unserved) } else { (unserved, 0) };
        let (me, nodes, size) = (self.me, self.masters.len(), self.masters.values().filter(|master| !master.runs.is_empty()).count());
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{served}\r\ncluster_slots_pfail:{suspected}\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{me}\r\n"
        )
    }

    /// CLUSTER SLOTS. `has_replica` says whether this node has a replica of a slot.
    fn slots(&self, has_replica: impl Fn(u32) -> bool, out: &mut Answer<'_>) -> Done {
        let with_port = self.masters.values().filter(|master| master.port != 0);
        let runs: BTreeMap<_, _> = with_port.flat_map(|master| master.runs.iter().map(move |run| (*run, master))).collect();
        // After an error, clients keep the map that they have and ask another node.
        if !self.has_majority && self.masters.values().any(|master| master.port == 0 && !master.runs.is_empty()) {
            return Err("CLUSTERDOWN this node hears no majority, and does not know the ports of the others".into());
        }
        out.array(runs.len());
        for ((first, last), master) in runs {
            let replica = self.masters.get(&self.me).filter(|_| master.is_silent && (first..=last).all(&has_replica));
            out.array(3 + usize::from(replica.is_some()));
            out.int(first.into());
            out.int(last.into());
            for node in std::iter::once(master).chain(replica) {
                out.array(4);
                out.bulk(node.host.as_bytes());
                out.int(node.port.into());
                out.bulk(node.name.as_bytes());
                out.map(0);
            }
        }
        Ok(())
    }

    /// CLUSTER SHARDS. Redis says `fail` there only of a node that a majority misses.
    fn shards(&self, out: &mut Answer<'_>) {
        out.array(self.masters.len());
        for Master { name, host, port, is_silent, runs } in self.masters.values() {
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
            let health = if *is_silent && self.has_majority { "fail" } else { "online" };
            for text in ["id", name, "ip", host, "endpoint", host, "role", "master", "health", health] {
                out.bulk(text.as_bytes());
            }
        }
    }
}

/// CLUSTER, on the port that shows slots.
pub(super) fn answer_cluster(shard: &Shard, client: IpAddr, row: &CommandSpec, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (me, epoch) = (shard.partitions.me(), shard.common.epoch.get());
    match row.action {
        Action::ClusterKeyslot => out.int(slot_of(&args[2]).into()),
        Action::ClusterMyid => out.bulk(run_id(shard, me).as_bytes()),
        Action::ClusterReplicas | Action::ClusterLinks => out.array(0),
        Action::ClusterSlots => {
            let each = SLOTS / shard.common.node.vnodes;
            // One look for each vnode is enough.
            return SlotMap::of(shard, client).slots(|slot| slot % each != 0 || shard.partitions.is_owner(slot / each), out);
        }
        Action::ClusterShards => SlotMap::of(shard, client).shards(out),
        Action::ClusterNodes => out.text(&SlotMap::of(shard, client).nodes()),
        Action::ClusterInfo => out.text(&SlotMap::of(shard, client).info(epoch)),
        Action::ClusterKeysInSlot => return Err("ERR keys are not listed by slot; use SCAN".into()),
        _ => return Err("ERR slots move by themselves here; `ringkv cluster` adds and removes nodes".into()),
    }
    Ok(())
}
