//! What the cores of a cluster's node do for its databases: see `ringkv_peers::bridge`.

use super::cluster::Cluster;
use super::health;
use super::replicate::{Proven, prove};
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::groups::{GroupId, vnode_of};
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::Topology;
use ringkv_engine::EngineError;
use ringkv_io::Socket;
use ringkv_peers::announce::{Contact, Contacts};
use ringkv_peers::bridge::{DatabasesBridge, Delivery, Directory, group_in};
use ringkv_peers::line::Line;
use ringkv_runtime::health::ended_certificate;
use ringkv_wire::peer_hello::PeerHello;
use ringkv_wire::relay::{Purpose, Status};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Finds the replicas that the data folder has. Core 0 calls this before it listens.
pub async fn open_replicas(cluster: &Cluster, bridge: &DatabasesBridge) -> Result<(), EngineError> {
    cluster.io.list(cluster.node.data()).await?.iter().filter_map(|entry| group_in(&entry.name)).for_each(|group| bridge.open(group));
    Ok(())
}

/// Passes on a link whose hello was answered, once it has shown that it has the cluster's key. The first link for a group starts the
/// replica on a node that is to have one.
pub async fn pass_link(cluster: &Rc<Cluster>, group: GroupId, socket: Socket, hello: &PeerHello, nonce: &[u8; 16], rest: Vec<u8>) {
    let io = &cluster.io;
    let proven = io.within(Duration::from_millis(HELLO_MS_MAX), prove(cluster, &socket, hello, nonce, rest)).await;
    let (Some(Proven::Yes(rest)), Some(bridge)) = (proven, &cluster.bridge) else { return };
    let (topology, vnode) = (cluster.topology(), vnode_of(group));
    if vnode < topology.vnodes() && Placement::of_vnode(&topology, vnode).is_some_and(|it| it.holders().contains(&cluster.me)) {
        bridge.open(group);
    }
    let Some(inbox) = bridge.inbox(group) else {
        io.within(Duration::from_millis(HELLO_MS_MAX), answer_without_replica(Line::new(io, socket, &rest), topology.epoch())).await;
        return;
    };
    if let Ok((parcel, unread)) = io.detach(socket).await {
        inbox.deliver(io, Delivery::Peer { from: hello.from, parcel, rest: [rest, unread].concat() });
    }
}

/// A group is founded only when all nodes have said what they have of it.
async fn answer_without_replica(mut line: Line, epoch: u64) -> Option<()> {
    (Purpose::read(line.receive().await?) == Ok(Purpose::Status)).then_some(())?;
    line.send(|out| Status { epoch, ..Status::default() }.put(out)).await
}

/// Lends the databases memory. Core 0 also tells them what it knows of the cluster.
pub(crate) async fn keep_serving(cluster: Rc<Cluster>, bridge: Arc<DatabasesBridge>) {
    let mut lent = 0;
    while !cluster.is_ending() {
        if cluster.core() == 0 {
            publish(&cluster, &bridge);
        }
        let borrowed: usize = bridge.replicas().iter().map(|(_, inbox)| inbox.borrowed_bytes.load(Ordering::Relaxed)).sum();
        let wanted = borrowed / usize::from(cluster.node.cores);
        if std::mem::replace(&mut lent, wanted) != wanted {
            cluster.engine.lend(wanted);
        }
        cluster.io.tick(LOOK_EVERY).await;
    }
}

fn publish(cluster: &Cluster, bridge: &DatabasesBridge) {
    let topology = cluster.topology();
    let addresses: Vec<_> = topology.nodes().iter().filter_map(|node| Some((node.spec.id, cluster.address_of(node.spec.id)?))).collect();
    let (now, wall_ms) = (cluster.io.now(), cluster.io.host_wall_ms());
    let why_refused =
        cluster.clock_is_refused(now, wall_ms).or_else(|| ended_certificate(wall_ms)).or_else(|| cluster.gateway.as_ref()?.why_blocked());
    let doubted = health::doubted(cluster, &topology);
    let contacts = Arc::new(contacts(cluster, &topology, &doubted));
    let is_same = |last: Arc<Directory>| {
        (&last.addresses, &last.why_refused, &last.doubted, &last.contacts) == (&addresses, &why_refused, &doubted, &contacts)
    };
    if !bridge.directory().is_some_and(is_same) {
        bridge.publish(Directory { caller: cluster.caller(), addresses, topology, why_refused, doubted, contacts });
    }
}

fn contacts(cluster: &Cluster, topology: &Topology, doubted: &[u64]) -> Contacts {
    let (announcements, caller) = (cluster.node.announcements(), cluster.caller());
    let others = announcements.others();
    // Without gossip, the links tell.
    let is_alive = |node: u64| if cluster.registry.is_some() { !doubted.contains(&node) } else { cluster.is_alive(node) };
    let contact = |node: u64| {
        let announced = if node == caller.me { announcements.own() } else { others.get(&node) }.filter(|it| it.redis_cluster != 0)?;
        Some((node, Contact { host: announced.host.clone(), port: announced.redis_cluster, is_alive: is_alive(node) }))
    };
    let alive = topology.members().filter(|node| is_alive(node.spec.id)).count();
    Contacts {
        cluster: caller.cluster,
        epoch: topology.epoch(),
        has_majority: alive >= majority(topology.members().count()),
        nodes: topology.nodes().iter().filter_map(|node| contact(node.spec.id)).collect(),
    }
}
