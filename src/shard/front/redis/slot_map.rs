//! What CLUSTER tells the clients of Redis Cluster. Replicas are not named: every node is one for some slots and a master for others, which
//! clients do not expect. For a database, see `common::masters`. In a strict namespace, a vnode is a run of slots, and its first owner that
//! is alive is their master.
//!
//! Silent nodes stay in the map. As in Redis, they are flagged `fail` by a node that has a majority, and `fail?` by one that has none. Such
//! a node is the master only of what it can serve (`Partitions::master_of`). CLUSTER SLOTS names it as a replica of its other slots, so
//! that clients still know it if the silent nodes never come back.

use crate::common::announce::{Contact, Contacts};
use crate::common::masters::Masters;
use crate::front::shard::Shard;
use ringkv_base::record::{SLOT_BITS, slot_of};
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::{Action, CommandSpec};
use ringkv_io::IpAddr;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;

const SLOTS: u32 = 1 << SLOT_BITS;
pub(super) const NO_SELECT: &str = "ERR SELECT is not allowed in cluster mode";

/// A node with its slots, as first and last of each run.
struct Master {
    name: String,
    host: String,
    /// 0: the node has been silent since this one started.
    port: u16,
    is_silent: bool,
    runs: Vec<(u32, u32)>,
}

/// The cluster as the client's node sees it.
pub(super) struct SlotMap {
    me: u64,
    my_name: String,
    epoch: u64,
    has_majority: bool,
    masters: BTreeMap<u64, Master>,
    /// The runs of silent masters of which this node has a replica.
    replicated: Vec<(u32, u32)>,
}

impl Master {
    /// Slots are added in rising order.
    fn add(&mut self, first: u32, last: u32) {
        match self.runs.last_mut() {
            Some((_, end)) if *end + 1 == first => *end = last,
            _ => self.runs.push((first, last)),
        }
    }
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

/// A node's id as Redis has them: forty hexadecimal digits. Tools show only the first eight, so those differ between nodes.
fn name_of(cluster: u64, node: u64) -> String {
    format!("{:08x}{cluster:016x}{node:016x}", ((node ^ node >> 32) as u32).wrapping_mul(0x9E37_79B1))
}

pub(super) fn run_id(shard: &Shard, node: u64) -> String {
    name_of(u128::from_be_bytes(shard.common.node.cluster_id) as u64, node)
}

impl SlotMap {
    pub(super) fn of_namespace(shard: &Shard, client: IpAddr) -> SlotMap {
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
            if let Some(master) = partitions.master_of(vnode, has_majority).and_then(|node| masters.get_mut(&node)) {
                master.add(vnode * each, vnode * each + each - 1);
            }
        }
        let of_silent = masters.values().filter(|master| master.is_silent).flat_map(|master| master.runs.iter().copied());
        let replicated = of_silent.filter(|(first, last)| (first / each..=last / each).all(|vnode| partitions.is_owner(vnode))).collect();
        SlotMap { me, my_name: run_id(shard, me), epoch: shard.common.epoch.get(), has_majority, masters, replicated }
    }

    /// A database of a node that is by itself.
    pub(super) fn of_single_node(shard: &Shard, client: IpAddr) -> SlotMap {
        let (node, me) = (&shard.common.node, shard.partitions.me());
        let (name, host, port) = (run_id(shard, me), node.announcements().own_host(client), node.announced_slots_port());
        let master = Master { name: name.clone(), host, port, is_silent: false, runs: vec![(0, SLOTS - 1)] };
        let epoch = shard.common.epoch.get();
        SlotMap { me, my_name: name, epoch, has_majority: true, masters: [(me, master)].into(), replicated: Vec::new() }
    }

    /// A database of a cluster, for a client of the node `me`.
    pub(super) fn of_database(known: &Masters, me: u64) -> SlotMap {
        let Contacts { cluster, epoch, has_majority, ref nodes } = *known.contacts;
        let master = |(node, Contact { host, port, is_alive }): (&u64, &Contact)| {
            (*node, Master { name: name_of(cluster, *node), host: host.clone(), port: *port, is_silent: !is_alive, runs: vec![] })
        };
        let mut masters: BTreeMap<_, _> = nodes.iter().map(master).collect();
        for slot in 0..SLOTS {
            let master = masters.get_mut(&known.of_slot(slot as u16)).expect("masters have contacts");
            master.add(slot, slot);
        }
        SlotMap { me, my_name: name_of(cluster, me), epoch, has_majority, masters, replicated: Vec::new() }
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
    fn info(&self) -> String {
        let epoch = self.epoch;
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

    /// CLUSTER SLOTS.
    fn slots(&self, out: &mut Answer<'_>) -> Done {
        let with_port = self.masters.values().filter(|master| master.port != 0);
        let runs: BTreeMap<_, _> = with_port.flat_map(|master| master.runs.iter().map(move |run| (*run, master))).collect();
        // After an error, clients keep the map that they have and ask another node.
        if !self.has_majority && self.masters.values().any(|master| master.port == 0 && !master.runs.is_empty()) {
            return Err("CLUSTERDOWN this node hears no majority, and does not know the ports of the others".into());
        }
        out.array(runs.len());
        for ((first, last), master) in runs {
            let replica = self.masters.get(&self.me).filter(|_| self.replicated.contains(&(first, last)));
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
pub(super) fn answer_cluster(
    map: impl FnOnce() -> Result<SlotMap, CommandError>,
    row: &CommandSpec,
    args: Args<'_>,
    out: &mut Answer<'_>,
) -> Done {
    match row.action {
        Action::ClusterKeyslot => out.int(slot_of(&args[2]).into()),
        Action::ClusterMyid => out.bulk(map()?.my_name.as_bytes()),
        Action::ClusterReplicas | Action::ClusterLinks => out.array(0),
        Action::ClusterSlots => return map()?.slots(out),
        Action::ClusterShards => map()?.shards(out),
        Action::ClusterNodes => out.text(&map()?.nodes()),
        Action::ClusterInfo => out.text(&map()?.info()),
        Action::ClusterKeysInSlot => return Err("ERR keys are not listed by slot; use SCAN".into()),
        _ => return Err("ERR slots move by themselves here; `ringkv cluster` adds and removes nodes".into()),
    }
    Ok(())
}
