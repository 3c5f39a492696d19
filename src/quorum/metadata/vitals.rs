//! Core 0 asks other nodes for their load and health (`ringkv_runtime::vitals`): for the page, and for `can-stop`.

use crate::cluster::Cluster;
use ringkv_base::time::Mono;
use ringkv_io::Class;
use ringkv_io::executor::signal::all;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::health::Members;
use ringkv_runtime::ticket::Ticket;
use ringkv_runtime::vitals::Vitals;
use ringkv_wire::peer::Message;
use std::rc::Rc;

const REPLY_MS_MAX: u32 = 2000;
/// In a cluster with more nodes than this, each node asks less often.
const NODES_PER_SAMPLE: usize = 50;

/// Asks these nodes at once. None: a node did not reply in time.
pub(crate) async fn fetch(cluster: &Rc<Cluster>, nodes: &[u64], deadline: Mono) -> Vec<(u64, Option<Vitals>)> {
    let ask = async |node: u64| {
        if node == cluster.me {
            return (node, Some(cluster.node.vitals(&cluster.io)));
        }
        match cluster.errand(node, 0, Errand::Vitals, deadline).await {
            Ok(bytes) => (node, Some(Vitals::decode(&bytes).unwrap_or_default())),
            Err(refusal) => (node, refusal.map(|_| Vitals::default())),
        }
    };
    all(nodes.iter().map(|node| ask(*node)).collect()).await
}

/// Renews the vitals of the other nodes whenever this node has sampled its own load.
#[derive(Default)]
pub(crate) struct Poller {
    samples: usize,
}

impl Poller {
    pub(crate) fn turn(&mut self, cluster: &Rc<Cluster>, members: &Members) {
        if !cluster.node.health().take_new_load() {
            return;
        }
        self.samples += 1;
        if self.samples * NODES_PER_SAMPLE < members.heard.len() {
            return;
        }
        self.samples = 0;
        let (members, ours) = (members.clone(), cluster.clone());
        drop(cluster.io.spawn(Class::Foreground, async move { renew(&ours, &members, ours.deadline(REPLY_MS_MAX)).await }));
    }
}

/// Asks the other nodes that are heard, and publishes their replies. A node that is late keeps what it has told before.
pub(crate) async fn renew(cluster: &Rc<Cluster>, members: &Members, deadline: Mono) {
    let nodes = members.topology.nodes().iter().map(|node| node.spec.id);
    let replies = fetch(cluster, &Vec::from_iter(nodes.filter(|node| *node != cluster.me && members.is_heard(*node))), deadline).await;
    let (health, mut before) = (cluster.node.health(), cluster.node.health().vitals_of_others());
    health.publish_vitals_of_others(
        replies.into_iter().filter_map(|(node, vitals)| Some((node, vitals.or(before.remove(&node))?))).collect(),
    );
}

/// Replies to `Errand::Vitals`.
pub fn give(cluster: &Cluster, ticket: &Ticket) {
    let bytes = cluster.node.vitals(&cluster.io).encode();
    cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes });
}
