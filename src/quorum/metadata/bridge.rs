//! What core 0 does for the databases of its cluster: it says where the nodes are, and passes on the connections that are for them.

use crate::cluster::Cluster;
use crate::health;
use crate::serving::replicate::{Proven, prove};
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_cluster::topology::Topology;
use ringkv_io::Socket;
use ringkv_peers::announce::{Contact, Contacts};
use ringkv_peers::bridge::{DatabasesBridge, Directory};
use ringkv_peers::dial::LinkWish;
use ringkv_runtime::health::ended_certificate;
use ringkv_wire::peer_hello::PeerHello;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Passes on a connection whose hello was answered, once it has shown that it has the cluster's key.
pub async fn pass_link(cluster: &Cluster, wish: LinkWish, socket: Socket, hello: &PeerHello, nonce: &[u8; 16], rest: Vec<u8>) {
    let proven = cluster.io.within(Duration::from_millis(HELLO_MS_MAX), prove(cluster, &socket, hello, nonce, rest)).await;
    if let (Some(Proven::Yes(rest)), Some(peers)) = (proven, &cluster.peers) {
        peers.take_connection(hello.from, wish, socket, rest);
    }
}

pub(crate) async fn keep_publishing(cluster: Rc<Cluster>, bridge: Arc<DatabasesBridge>) {
    while !cluster.is_ending() {
        publish(&cluster, &bridge);
        cluster.io.tick(LOOK_EVERY).await;
    }
}

fn publish(cluster: &Cluster, bridge: &DatabasesBridge) {
    let topology = cluster.topology();
    let addresses: Vec<_> =
        topology.nodes().iter().filter_map(|node| Some((node.spec.id, cluster.ring.address_of(node.spec.id)?))).collect();
    let (now, wall_ms) = (cluster.io.now(), cluster.io.host_wall_ms());
    let why_refused =
        cluster.clock.why_refused(now, wall_ms).or_else(|| ended_certificate(wall_ms)).or_else(|| cluster.watcher.as_ref()?.why_blocked());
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
        Some((
            node,
            Contact {
                host: announced.host.clone(),
                port: announced.redis_cluster,
                replica_port: announced.redis_replica,
                is_alive: is_alive(node),
            },
        ))
    };
    let alive: Vec<bool> = topology.nodes().iter().map(|node| is_alive(node.spec.id)).collect();
    Contacts {
        cluster: caller.cluster,
        epoch: topology.epoch(),
        has_majority: health::has_majority(topology, &alive),
        nodes: topology.nodes().iter().filter_map(|node| contact(node.spec.id)).collect(),
    }
}
