//! `catalog routes` and `catalog commands`: the tables by which clients send each request to the node and core that serve it.

use super::leaders::maps::{map_of, watcher_of};
use super::operations::{Catalog, CatalogRow};
use super::shard::Shard;
use super::welcome::{address_of, announced};
use ringkv_base::limits::{DATABASES, RF_MAX};
use ringkv_cluster::groups::{core_of_group, group_of};
use ringkv_conflict::policy::Policy;
use ringkv_io::{Class, IpAddr};
use ringkv_redis::calls::commands::table_for_clients;
use ringkv_runtime::answers::TOO_MANY_WAIT;
use ringkv_runtime::ticket::Ticket;
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use ringkv_wire::call::{Item, encode_called};
use ringkv_wire::command::ErrorCode;
use ringkv_wire::routes::{NamespaceKind, Partition, RouteNamespace, RouteNode, Routes, Seat, digest};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;

/// A node learns of leaders only once they are needed. So its first table waits for them, at most this long.
const FIRST_LOOK_MAX: Duration = Duration::from_millis(50);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// What a connection pays for a table that it waits for.
const TABLE_BYTES_GUESS: usize = 64 * 1024;

/// Whether these words of a catalog ask for one of the tables. Any user may do that, on any core.
pub(super) fn is_for_routing(words: &[&[u8]]) -> bool {
    CatalogRow::of(words).is_some_and(|row| row.operation == Catalog::Routing)
}

pub(super) fn answer_routing(shard: &Rc<Shard>, ticket: Ticket, words: &[&[u8]]) {
    static COMMANDS: LazyLock<Vec<u8>> = LazyLock::new(|| table_for_clients().encode());
    if words[0] == b"commands" {
        return answer(shard, &ticket, &[Item::Bytes(&COMMANDS)]);
    }
    let known = words.get(1).and_then(|word| Some(u64::from_le_bytes((*word).try_into().ok()?)));
    if has_looked(shard) {
        return answer_routes(shard, &ticket, known);
    }
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    let (shard, io, kept) = (shard.clone(), shard.common.io.clone(), shard.common.keep(&ticket, TABLE_BYTES_GUESS));
    drop(io.clone().spawn(Class::Foreground, async move {
        let (_kept, until) = (kept, io.now().plus(FIRST_LOOK_MAX));
        while !has_looked(&shard) && io.now() < until {
            io.sleep(LOOK_EVERY).await;
        }
        answer_routes(&shard, &ticket, known);
        shard.common.admit.end();
    }));
}

fn has_looked(shard: &Shard) -> bool {
    watcher_of(shard).is_none_or(|first| first.others().iter().chain([&first]).all(|watcher| watcher.has_looked()))
}

fn answer(shard: &Shard, ticket: &Ticket, items: &[Item<'_>]) {
    let mut frames = Vec::new();
    encode_called(&mut frames, ticket.id, items);
    shard.common.answer_frame(ticket, frames, true);
}

fn answer_routes(shard: &Shard, ticket: &Ticket, known: Option<u64>) {
    let client = ticket.client().and_then(|conn| conn.login.get()).map_or(shard.common.node.listen_ip(), |(_, from)| from.ip());
    let (mut routes, topology) = (routes_without_vnodes(shard, client), shard.cluster.as_ref().map(|cluster| cluster.topology()));
    // Preference lists are most of the table, and change only with the epoch.
    let cache = &mut *shard.routes.borrow_mut();
    if cache.without_vnodes != routes {
        cache.without_vnodes = routes.clone();
        let topology = topology.filter(|topology| !topology.nodes().is_empty());
        let replicas = |vnode| topology.as_ref().map_or(vec![0], |topology| topology.replicas(vnode, RF_MAX).owners.to_vec());
        routes.vnodes = (0..topology.as_ref().map_or(shard.common.node.vnodes, |topology| topology.vnodes())).map(replicas).collect();
        cache.table = routes.encode();
        cache.digest = digest(&cache.table);
    }
    let table = if known == Some(cache.digest) { Item::Null } else { Item::Bytes(&cache.table) };
    answer(shard, ticket, &[Item::Array(2), Item::Number(shard.now_ms() as i64), table]);
}

fn routes_without_vnodes(shard: &Shard, client: IpAddr) -> Routes {
    let (mut routes, table) = (Routes::default(), shard.common.namespaces());
    routes.epoch = shard.cluster.as_ref().map_or(1, |cluster| cluster.epoch());
    routes.takes_call_ids = watcher_of(shard).is_some();
    routes.nodes = nodes(shard, client);
    for row in table.rows_by_age() {
        let kind = match row.policy {
            Policy::Newest => NamespaceKind::Plain,
            Policy::Strict => NamespaceKind::Strict,
            _ => NamespaceKind::Merging,
        };
        let mut namespace =
            RouteNamespace::new(row.first_id, kind, shard.cluster.as_ref().map_or(row.replicas, |cluster| cluster.ring.copies(row)));
        namespace.database = row.database;
        namespace.map = table.volume_of(row.id).map(|volume| map_of(shard, volume, KeyMap::clone));
        routes.namespaces.push(namespace);
    }
    routes.databases = (0..DATABASES).map(|number| map_of(shard, number, KeyMap::clone)).collect();
    let maps = routes.databases.iter().chain(routes.namespaces.iter().flat_map(|namespace| &namespace.map));
    let ids: BTreeSet<PartitionId> = maps.flat_map(KeyMap::partitions).collect();
    routes.partitions = ids.into_iter().map(|id| partition(shard, &routes.nodes, id)).collect();
    routes
}

/// The same nodes in the same order as in a hello.
fn nodes(shard: &Shard, client: IpAddr) -> Vec<RouteNode> {
    let (own, announced, watcher) = (&shard.common.node, announced(shard, client), watcher_of(shard));
    let (topology, mut nodes) = (shard.cluster.as_ref().map(|cluster| cluster.topology()), Vec::new());
    for spec in topology.iter().flat_map(|topology| topology.nodes()).map(|node| &node.spec) {
        let ((host, port), is_own) = (address_of(spec, &announced), spec.id == own.node_id);
        let mut node = RouteNode::new(spec.id, host, port, if is_own { own.cores } else { spec.cores.max(1) });
        node.rack.clone_from(&spec.rack);
        node.is_alive = is_own || watcher.as_ref().is_none_or(|watcher| watcher.nodes.is_alive(spec.id));
        nodes.push(node);
    }
    if nodes.is_empty() {
        nodes.push(RouteNode::new(own.node_id, &announced[&own.node_id].host, announced[&own.node_id].native, own.cores));
    }
    nodes
}

fn partition(shard: &Shard, nodes: &[RouteNode], id: PartitionId) -> Partition {
    let mut partition = Partition::new(id, Vec::new());
    if let Some(watcher) = watcher_of(shard).map(|first| first.of(group_of(id))) {
        let seat = |node: u64| {
            let at = nodes.iter().position(|known| known.id == node)?;
            Some(Seat { node: at as u16, core: core_of_group(watcher.group(), nodes[at].cores) })
        };
        partition.replicas.extend(watcher.nodes.placement().iter().flat_map(|placement| &placement.owners).filter_map(|node| seat(*node)));
        (partition.term, partition.leader) = watcher.leader().map_or((0, None), |leader| (leader.term, seat(leader.node)));
    } else if shard.cluster.is_none() {
        partition.leader = Some(Seat { node: 0, core: shard.redis.databases.core_of_partition(id) });
    }
    // During a move, a node may lead before it is an owner.
    if let Some(leader) = partition.leader.filter(|leader| !partition.replicas.contains(leader)) {
        partition.replicas.push(leader);
    }
    partition
}
