//! What the cores of a cluster's node do for its databases: see `common::bridge`.

use super::cluster::Cluster;
use super::health;
use super::replicate::{Proven, prove};
use crate::common::bridge::{DatabasesBridge, Delivery, Directory};
use crate::common::health::ended_certificate;
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_cluster::databases::Placement;
use ringkv_io::Socket;
use ringkv_wire::peer_hello::PeerHello;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Passes on a link whose hello was answered, once it has shown that it has the cluster's key.
pub(crate) async fn pass_link(cluster: &Rc<Cluster>, socket: Socket, hello: &PeerHello, nonce: &[u8; 16], rest: Vec<u8>) {
    let io = &cluster.io;
    let proven = io.within(Duration::from_millis(HELLO_MS_MAX), prove(cluster, &socket, hello, nonce, rest)).await;
    if let (Some(Proven::Yes(rest)), Some(bridge)) = (proven, &cluster.bridge)
        && let Ok((parcel, unread)) = io.detach(socket).await
    {
        bridge.deliver(Delivery::Peer { from: hello.from, parcel, rest: [rest, unread].concat() });
    }
}

/// Lends the databases memory. Core 0 also tells them what it knows of the cluster.
pub(crate) async fn keep_serving(cluster: Rc<Cluster>, bridge: Arc<DatabasesBridge>) {
    let mut lent = 0;
    while !cluster.is_ending() {
        if cluster.core() == 0 {
            publish(&cluster, &bridge);
        }
        let wanted = bridge.borrowed_bytes.load(Ordering::Relaxed) / usize::from(cluster.node.cores);
        if std::mem::replace(&mut lent, wanted) != wanted {
            cluster.engine.lend(wanted);
        }
        cluster.io.sleep(LOOK_EVERY).await;
    }
}

fn publish(cluster: &Cluster, bridge: &DatabasesBridge) {
    let topology = cluster.topology();
    let addresses: Vec<_> = topology.nodes().iter().filter_map(|node| Some((node.spec.id, cluster.address_of(node.spec.id)?))).collect();
    let (now, wall_ms) = (cluster.io.now(), cluster.io.host_wall_ms());
    let why_refused =
        cluster.clock_is_refused(now, wall_ms).or_else(|| ended_certificate(wall_ms)).or_else(|| cluster.gateway.as_ref()?.why_blocked());
    let doubted = health::doubted(cluster, &topology);
    let is_same = |last: Arc<Directory>| {
        last.caller.epoch == topology.epoch() && last.addresses == addresses && last.why_refused == why_refused && last.doubted == doubted
    };
    if !bridge.directory().is_some_and(is_same) {
        let placement = Placement::of(&topology).map(Arc::new);
        bridge.publish(Directory { caller: cluster.caller(), addresses, placement, why_refused, doubted });
    }
}
