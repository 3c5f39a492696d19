//! What a shard does for its Redis port: calls of namespaces, and the failover that Sentinel clients ask for.

use super::own::OwnRequest;
use super::shard::Shard;
use ringkv_acl::UserId;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::FIRST;
use ringkv_io::Boxed;
use ringkv_peers::Order;
use ringkv_quorum::cluster::Cluster;
use ringkv_redis::node::{NamespaceCall, Node};
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::namespaces::PortChoice;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::Item;
use ringkv_wire::command::{Command, LevelsAsked, Request};
use ringkv_wire::peer::Message;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// How long the leader may take to say that it hands over.
const FAILOVER_MS_MAX: u32 = 1000;

impl Node for Shard {
    fn call_namespace(self: Rc<Shard>, namespace: NamespaceId, user: UserId, args: Args<'_>) -> Rc<dyn NamespaceCall> {
        let command = Command::NamespaceCall { words: args.iter().collect::<Vec<_>>().into() };
        OwnRequest::begin_for(&self, user, &Request { deadline_ms: 0, namespace, levels: LevelsAsked::default(), command })
    }

    fn choose_for_port(self: Rc<Shard>, choice: PortChoice) -> Boxed<'static, ()> {
        let command = Command::Catalog { words: vec![b"port", choice.as_word().as_bytes()].into() };
        let request = OwnRequest::begin(&self, &Request { deadline_ms: 0, namespace: 0, levels: LevelsAsked::default(), command });
        Box::pin(async move { drop(request.replies(|_| ()).await) })
    }

    fn is_alive(&self, node: u64) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.is_alive(node))
    }

    fn ask_to_hand_over(&self, leader: u64) -> Boxed<'_, bool> {
        Box::pin(async move {
            let Some(cluster) = &self.cluster else { return false };
            if leader == cluster.me {
                hand_over(cluster);
                return true;
            }
            cluster.errand(leader, 0, Errand::HandOver, cluster.deadline(FAILOVER_MS_MAX)).await.is_ok()
        })
    }
}

impl NamespaceCall for OwnRequest {
    fn answer<'a>(&'a self, show: &'a mut dyn FnMut(Item<'_>)) -> Boxed<'a, Result<(), String>> {
        Box::pin(async move { self.items(show).await.map_err(|failure| failure.in_redis_words()) })
    }
}

fn hand_over(cluster: &Cluster) {
    if let Some(peers) = &cluster.peers {
        peers.order(FIRST, Order::HandOver);
    }
}

/// Answers `Errand::HandOver`.
pub(crate) fn hand_over_for_peer(cluster: &Cluster, ticket: &Ticket) {
    hand_over(cluster);
    cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &[] });
}
