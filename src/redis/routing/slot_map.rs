//! What CLUSTER tells the clients of Redis Cluster. `ringkv_peers::masters` says who the masters are.
//!
//! Every node is a replica for some slots and a master for others. Clients keep one role for each address, and would miss masters or read
//! old data unasked. So a node is listed as a replica only under a second port. CLUSTER SLOTS lists it for all slots that it follows.
//! CLUSTER NODES has room for one master, and CLUSTER SHARDS adds those whose slots it follows completely.
//!
//! Silent nodes stay in the map. As in Redis, they are flagged `fail` by a node that has a majority, and `fail?` by one that has none.
//! CLUSTER SLOTS names such a node as a replica of the silent masters, so that clients still know it if those never come back.

use crate::Redis;
use crate::client::Client;
use crate::server::cut;
use ringkv_base::record::{SLOT_BITS, slot_of};
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::{Action, CommandSpec};
use ringkv_io::IpAddr;
use ringkv_peers::announce::{Contact, Contacts};
use ringkv_peers::masters::Masters;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeMap;

const SLOTS: u32 = 1 << SLOT_BITS;
pub(crate) const NO_MAP: &str = "CLUSTERDOWN this node does not know the masters yet";
pub(crate) const NO_SELECT: &str = "ERR SELECT is not allowed in cluster mode";

/// A node with its slots, as first and last of each run.
struct Master {
    name: String,
    host: String,
    port: u16,
    is_silent: bool,
    runs: Vec<(u32, u32)>,
}

/// A node under its second port.
struct Replica {
    node: Master,
    /// The master that it names.
    master: u64,
    /// The masters in whose shards it stands.
    shards: Vec<u64>,
}

/// The cluster as the client's node sees it.
struct SlotMap {
    me: u64,
    my_name: String,
    epoch: u64,
    has_majority: bool,
    masters: BTreeMap<u64, Master>,
    /// The nodes under their second ports, and which of them have the slots from each one on.
    replicas: BTreeMap<u64, Replica>,
    replicas_from: BTreeMap<u32, Vec<u64>>,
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

/// A node's id as Redis has them: forty hexadecimal digits. Tools show only the first eight, so those differ between nodes.
fn name_of(cluster: u64, node: u64) -> String {
    format!("{:08x}{cluster:016x}{node:016x}", ((node ^ node >> 32) as u32).wrapping_mul(0x9E37_79B1))
}

fn replica_name_of(cluster: u64, node: u64) -> String {
    name_of(!cluster, node)
}

pub(crate) fn run_id(redis: &Redis, node: u64) -> String {
    name_of(u128::from_be_bytes(redis.common.node.cluster_id) as u64, node)
}

impl SlotMap {
    /// A database of a node that is by itself.
    fn of_single_node(redis: &Redis, client: IpAddr) -> SlotMap {
        let (node, me) = (&redis.common.node, redis.me());
        let (name, host, port) = (run_id(redis, me), node.announcements().own_host(client), node.announced_slots_port());
        let master = Master { name: name.clone(), host, port, is_silent: false, runs: vec![(0, SLOTS - 1)] };
        let epoch = redis.common.epoch.get();
        SlotMap {
            me,
            my_name: name,
            epoch,
            has_majority: true,
            masters: [(me, master)].into(),
            replicas: BTreeMap::new(),
            replicas_from: BTreeMap::new(),
        }
    }

    /// A database of a cluster, for a client of the node `me`.
    fn of_database(known: &Masters, me: u64, is_at_replica_port: bool) -> SlotMap {
        let Contacts { cluster, epoch, has_majority, ref nodes } = *known.contacts;
        let master = |(node, Contact { host, port, is_alive, .. }): (&u64, &Contact)| {
            (*node, Master { name: name_of(cluster, *node), host: host.clone(), port: *port, is_silent: !is_alive, runs: vec![] })
        };
        let mut masters: BTreeMap<_, _> = nodes.iter().map(master).collect();
        let replica = |(node, it): (&u64, &Contact)| {
            let named = known.master_of_replica(*node);
            let shards =
                nodes.keys().copied().filter(|other| *other == named || known.followed_percent(*node, *other) == Some(100)).collect();
            let shown = Master { name: replica_name_of(cluster, *node), port: it.replica_port, ..master((node, it)).1 };
            (*node, Replica { node: shown, master: named, shards })
        };
        let mut replicas: BTreeMap<_, _> = nodes.iter().filter(|(_, it)| it.replica_port != 0).map(replica).collect();
        replicas.retain(|node, it| known.followed_percent(*node, it.master) > Some(0) || *node == me && is_at_replica_port);
        let is_listed = |node: &u64| replicas.get(node).is_some_and(|it| !it.node.is_silent);
        let mut replicas_from = BTreeMap::<u32, Vec<u64>>::new();
        for slot in (0..SLOTS).filter(|_| !replicas.is_empty()) {
            let owners = known.owners_of_slot(slot as u16).iter().filter(|node| **node != known.of_slot(slot as u16) && is_listed(node));
            if replicas_from.last_key_value().is_none_or(|(_, last)| !last.iter().eq(owners.clone())) {
                replicas_from.insert(slot, owners.copied().collect());
            }
        }
        for slot in 0..SLOTS {
            let master = masters.get_mut(&known.of_slot(slot as u16)).expect("masters have contacts");
            master.add(slot, slot);
        }
        let my_name = if is_at_replica_port { replica_name_of(cluster, me) } else { name_of(cluster, me) };
        SlotMap { me, my_name, epoch, has_majority, masters, replicas, replicas_from }
    }

    /// A line of CLUSTER NODES. `master` is the node itself, or the master of a replica.
    fn line(&self, Master { name, host, port, is_silent, runs }: &Master, master: u64) -> String {
        let master_name = &self.masters[&master].name;
        let (role, follows) = if master_name == name { ("master", "-") } else { ("slave", &master_name[..]) };
        let (flags, link) = match (is_silent, self.has_majority) {
            (false, _) if *name == self.my_name => (format!("myself,{role}"), "connected"),
            (false, _) => (role.to_owned(), "connected"),
            (true, true) => (format!("{role},fail"), "disconnected"),
            (true, false) => (format!("{role},fail?"), "disconnected"),
        };
        let run = |(first, last): &(u32, u32)| if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
        format!("{name} {host}:{port}@{port} {flags} {follows} 0 0 {master} {link}{}", runs.iter().map(run).collect::<String>())
    }

    /// CLUSTER NODES.
    fn nodes(&self) -> String {
        let masters = self.masters.iter().map(|(id, master)| self.line(master, *id));
        masters.chain(self.replicas.values().map(|it| self.line(&it.node, it.master))).map(|line| line + "\n").collect()
    }

    /// CLUSTER REPLICAS.
    fn replicas_of(&self, name: &[u8], out: &mut Answer<'_>) -> Done {
        if self.replicas.values().any(|it| it.node.name.as_bytes() == name) {
            return Err("ERR The specified node is not a master".into());
        }
        let found = self.masters.iter().find(|(_, master)| master.name.as_bytes() == name);
        let (master, _) = found.ok_or_else(|| format!("ERR Unknown node {}", cut(name)))?;
        let replicas = self.replicas.values().filter(|it| it.master == *master);
        out.array(replicas.clone().count());
        for replica in replicas {
            out.bulk(self.line(&replica.node, *master).as_bytes());
        }
        Ok(())
    }

    /// CLUSTER MYSHARDID. A shard has the name of its master.
    fn shard_name(&self) -> &str {
        self.replicas.get(&self.me).filter(|it| it.node.name == self.my_name).map_or(&self.my_name, |it| &self.masters[&it.master].name)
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
        let (me, nodes, size) =
            (self.me, self.masters.len() + self.replicas.len(), self.masters.values().filter(|master| !master.runs.is_empty()).count());
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{served}\r\ncluster_slots_pfail:{suspected}\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\n\
             cluster_current_epoch:{epoch}\r\ncluster_my_epoch:{me}\r\n"
        )
    }

    /// CLUSTER SLOTS.
    fn slots(&self, out: &mut Answer<'_>) {
        let mut runs = BTreeMap::new();
        for (master, &(first, last)) in self.masters.values().flat_map(|master| master.runs.iter().map(move |run| (master, run))) {
            let cuts = self.replicas_from.range(first + 1..last + 1).map(|(slot, _)| *slot);
            runs.extend([first].into_iter().chain(cuts.clone()).zip(cuts.chain([last + 1])).map(|(from, end)| ((from, end - 1), master)));
        }
        out.array(runs.len());
        for ((first, last), master) in runs {
            let replica = self.masters.get(&self.me).filter(|_| master.is_silent && !self.has_majority);
            let others = self.replicas_from.range(..=first).next_back().map_or(&[][..], |(_, nodes)| nodes);
            out.array(3 + usize::from(replica.is_some()) + others.len());
            out.int(first.into());
            out.int(last.into());
            for node in std::iter::once(master).chain(replica).chain(others.iter().map(|node| &self.replicas[node].node)) {
                out.array(4);
                out.bulk(node.host.as_bytes());
                out.int(node.port.into());
                out.bulk(node.name.as_bytes());
                out.map(0);
            }
        }
    }

    /// CLUSTER SHARDS. Redis says `fail` there only of a node that a majority misses.
    fn shards(&self, out: &mut Answer<'_>) {
        out.array(self.masters.len());
        for (id, master @ Master { runs, .. }) in &self.masters {
            out.map(2);
            out.bulk(b"slots");
            out.array(2 * runs.len());
            runs.iter().flat_map(|(first, last)| [first, last]).for_each(|slot| out.int((*slot).into()));
            out.bulk(b"nodes");
            let replicas = self.replicas.values().filter(|it| it.shards.contains(id));
            out.array(1 + replicas.clone().count());
            self.shard_node(master, "master", out);
            for replica in replicas {
                self.shard_node(&replica.node, "replica", out);
            }
        }
    }

    fn shard_node(&self, Master { name, host, port, is_silent, .. }: &Master, role: &str, out: &mut Answer<'_>) {
        out.map(7);
        for (word, number) in [("port", i64::from(*port)), ("replication-offset", 0)] {
            out.bulk(word.as_bytes());
            out.int(number);
        }
        let health = if *is_silent && self.has_majority { "fail" } else { "online" };
        for text in ["id", name, "ip", host, "endpoint", host, "role", role, "health", health] {
            out.bulk(text.as_bytes());
        }
    }
}

/// CLUSTER, READONLY, READWRITE or ASKING, for a client of the node `me`.
pub(crate) async fn answer_cluster(redis: &Redis, client: &Client, me: u64, (row, args): (&CommandSpec, Args<'_>), out: &mut Answer<'_>) {
    if matches!(row.action, Action::Readonly | Action::Readwrite | Action::Asking) {
        if row.action != Action::Asking {
            client.about.borrow_mut().set_readonly(row.action == Action::Readonly);
        }
        return out.ok();
    }
    let (database, address) = (client.about.borrow().database, client.about.borrow().address.ip());
    let map = match redis.first_watcher() {
        _ if row.action == Action::ClusterKeyslot => None,
        Some(watcher) => {
            Masters::of(watcher, database).await.map(|masters| SlotMap::of_database(&masters, me, client.about.borrow().is_at_replica_port))
        }
        None => Some(SlotMap::of_single_node(redis, address)),
    };
    if let Err(CommandError::Reply(text)) = answer_from(map.as_ref(), row, args, out) {
        out.error(&text);
    }
}

fn answer_from(map: Option<&SlotMap>, row: &CommandSpec, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let map = || map.ok_or(NO_MAP);
    match row.action {
        Action::ClusterKeyslot => out.int(slot_of(&args[2]).into()),
        Action::ClusterMyid if args.is(1, "myshardid") => out.bulk(map()?.shard_name().as_bytes()),
        Action::ClusterMyid => out.bulk(map()?.my_name.as_bytes()),
        Action::ClusterReplicas => map()?.replicas_of(&args[2], out)?,
        Action::ClusterLinks => out.array(0),
        Action::ClusterSlots => map()?.slots(out),
        Action::ClusterShards => map()?.shards(out),
        Action::ClusterNodes => out.text(&map()?.nodes()),
        Action::ClusterInfo => out.text(&map()?.info()),
        Action::ClusterKeysInSlot => return Err("ERR keys are not listed by slot; use SCAN".into()),
        _ => return Err("ERR slots move by themselves here; `ringkv cluster` adds and removes nodes".into()),
    }
    Ok(())
}
