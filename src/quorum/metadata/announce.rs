//! Core 0 fetches what the other nodes announce to clients (`ringkv_peers::announce`). It asks a node again when gossip shows a new
//! incarnation of it, as after a restart with other flags.

use crate::cluster::Cluster;
use ringkv_base::time::Mono;
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_io::Class;
use ringkv_peers::announce::Announcement;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Message, Refusal};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const ANSWER_MS_MAX: u32 = 1000;
/// The pause after a question that got no answer.
const SILENCE_PAUSE: Duration = Duration::from_secs(2);
/// An answer is renewed after this long, even if gossip shows no restart.
const RENEW_EVERY: Duration = Duration::from_secs(60);

/// The last question to a node.
struct Asked {
    incarnation: u64,
    /// When to ask again. None while the question is open.
    due: Rc<Cell<Option<Mono>>>,
}

/// Runs as long as the shard does.
pub(crate) async fn keep_fetching(cluster: Rc<Cluster>, registry: Arc<MemberRegistry>) {
    let mut asked = BTreeMap::<u64, Asked>::new();
    while !cluster.is_ending() {
        let (topology, members, now) = (cluster.topology(), registry.get(), cluster.io.now());
        let is_there = |node: &u64| topology.index_of(*node).is_some();
        if !asked.keys().all(is_there) {
            asked.retain(|node, _| is_there(node));
            cluster.node.announcements().change_others(|others| others.retain(|node, _| is_there(node)));
        }
        for member in members.list().iter().filter(|member| member.node != cluster.me && member.state.is_live() && is_there(&member.node)) {
            let is_due = |last: &Asked| last.due.get().is_some_and(|due| due <= now || last.incarnation != member.incarnation);
            if asked.get(&member.node).is_none_or(is_due) {
                let (cluster, node, due) = (cluster.clone(), member.node, Rc::new(Cell::new(None)));
                asked.insert(node, Asked { incarnation: member.incarnation, due: due.clone() });
                drop(cluster.io.clone().spawn(Class::Foreground, async move {
                    let pause = fetch(&cluster, node).await;
                    due.set(Some(cluster.io.now().plus(pause)));
                }));
            }
        }
        cluster.io.tick(LOOK_EVERY).await;
    }
}

/// Asks one node, and returns the pause before the next question.
async fn fetch(cluster: &Rc<Cluster>, node: u64) -> Duration {
    let announcement = match cluster.errand(node, 0, Errand::Announcement, cluster.deadline(ANSWER_MS_MAX)).await {
        Ok(bytes) => Announcement::decode(&bytes).ok(),
        Err(Some(_)) => return Duration::ZERO,
        Err(None) => return SILENCE_PAUSE,
    };
    cluster.node.announcements().change_others(|others| match announcement {
        Some(announcement) => _ = others.insert(node, announcement),
        None => _ = others.remove(&node),
    });
    RENEW_EVERY
}

/// Answers `Errand::Announcement`.
pub fn give(cluster: &Cluster, ticket: &Ticket) {
    match cluster.node.announcements().own() {
        Some(own) => cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &own.encode() }),
        None => cluster.refuse_peer(ticket, Refusal::Overloaded),
    }
}
