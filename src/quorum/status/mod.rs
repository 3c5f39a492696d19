//! The reports of `ringkv cluster`: `status`, `databases`, `partitions` and `can-stop`. Text and JSON show the same facts.

pub(crate) mod can_stop;
mod facts;
pub(crate) mod json;

use crate::cluster::Cluster;
use crate::health;
use crate::metadata::vitals::renew;
use facts::Facts;
use ringkv_base::time::Mono;
use ringkv_cluster::topology::words;
use ringkv_io::executor::signal::all;
use ringkv_io::net::tls::NodeTls;
use ringkv_io::within;
use ringkv_peers::watcher::STATUS_EVERY;
use ringkv_runtime::health::Members;
use ringkv_runtime::upkeep::{catching_up, oldest_unrepaired};
use ringkv_tls::node::date;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The text names the age of the oldest unrepaired range from here on. The JSON always does.
const OLD_S_MIN: u64 = 120;
/// How long `partitions` waits for elections.
const FIND_MAX: Duration = Duration::from_secs(2);
/// The leader's next status arrives within this time.
const NEWS_MAX: Duration = STATUS_EVERY.saturating_add(Duration::from_millis(50));

/// `ringkv cluster status`.
pub(crate) async fn nodes(cluster: &Rc<Cluster>, is_json: bool, deadline: Mono) -> String {
    let (topology, fresh_at) = (cluster.topology(), cluster.io.now().plus(NEWS_MAX));
    renew(cluster, &Members { heard: health::heard(cluster, &topology), topology }, fresh_at.min(deadline)).await;
    let mut facts = Facts::of(cluster);
    // A script may have begun a move just before it asks.
    if facts.moves.is_empty() && facts.topology.is_founded() && cluster.watcher.is_some() && fresh_at < deadline {
        cluster.io.sleep_until(fresh_at).await;
        facts = Facts::of(cluster);
    }
    let notes = notes(cluster, &facts);
    if is_json {
        return json::status(&facts, &notes);
    }
    let table = words::status(&facts.topology, &facts.nodes, facts.me, !facts.moves.is_empty());
    notes.iter().chain(&facts.moves).fold(table, |text, line| text + line + "\n")
}

fn notes(cluster: &Cluster, Facts { topology, view, minority, me, vitals, .. }: &Facts) -> Vec<String> {
    let leadership = cluster.watcher.iter().filter(|_| topology.is_founded()).map(|watcher| match watcher.leader() {
        Some(leader) => format!("node {} leads the databases, in term {}", leader.node, leader.term),
        None => format!("no leader: {}", watcher.trouble()),
    });
    let mut notes: Vec<String> = leadership.collect();
    notes.extend(cluster.ring.is_restored().then(|| format!("this is restore {} of the cluster", cluster.key.restores())));
    notes.extend(cluster.clock.troubles());
    notes.extend(minority.clone());
    if view.in_use().count() > 1 {
        notes.push(format!("{}; `ringkv cluster partitions` shows them", view.summary()));
        notes.extend(view.outage());
    }
    notes.extend(view.namespace_outages());
    notes.extend(health::advice_on_dead(cluster, topology, vitals));
    for (node, vitals) in vitals {
        let Some(upkeep) = &vitals.upkeep else { continue };
        let which = if upkeep.has_sound_cores { "some writes" } else { "writes" };
        notes.extend(vitals.ailment.iter().filter(|_| upkeep.refuses_writes).map(|why| format!("node {node} refuses {which}: {why}")));
        notes.extend(upkeep.notes(&format!("node {node}")));
    }
    notes.extend(catching_up(vitals));
    let oldest_s = oldest_unrepaired(vitals).map(|age| age.as_secs()).filter(|age| *age >= OLD_S_MIN);
    notes.extend(oldest_s.map(|age| format!("the oldest unrepaired range was compared {} minutes ago", age / 60)));
    notes.extend(NodeTls::current().map(|tls| format!("the certificate of node {me} ends on {}", date(tls.credentials.ends_s))));
    notes
}

/// `ringkv cluster databases`. It fails while a partition has no leader.
pub(crate) async fn databases(cluster: &Rc<Cluster>, is_json: bool, deadline: Mono) -> Result<String, String> {
    let watcher = cluster.watcher.as_ref().ok_or("this node has no databases")?;
    within(&cluster.io, deadline, watcher.hear_all()).await;
    let others = watcher.others();
    within(&cluster.io, deadline, all(others.iter().map(|other| other.hear_all()).collect())).await;
    watcher.describe().map(|text| if is_json { json::partitions(&Facts::of(cluster)) } else { text })
}

/// `ringkv cluster partitions`.
pub(crate) async fn partitions(cluster: &Rc<Cluster>, is_json: bool) -> String {
    if let Some(watcher) = &cluster.watcher {
        let find = async {
            watcher.find().await;
            for other in watcher.others() {
                other.find().await;
            }
        };
        cluster.io.within(FIND_MAX, find).await;
    }
    let facts = Facts::of(cluster);
    if is_json {
        return json::partitions(&facts);
    }
    let Facts { view, nodes, moves, .. } = facts;
    let led_by = |node| view.in_use().filter(|partition| partition.leader == node).count();
    let mut text = String::new();
    for node in nodes {
        let state = if node.is_up { format!("leads {} partitions", led_by(Some(node.spec.id))) } else { "does not answer".to_owned() };
        text += &format!("node {} {state}\n", node.spec.id);
    }
    text += &format!("{} of {} partitions have no leader\n", led_by(None), view.in_use().count());
    text.extend(view.outage().into_iter().chain(moves).map(|line| line + "\n"));
    text + "\n" + &view.table()
}

/// The same at a node that is in no cluster.
pub fn partitions_alone(partitions: &BTreeSet<u16>, is_json: bool) -> String {
    let all = partitions.len();
    if is_json {
        json::partitions_alone(partitions)
    } else {
        format!("node 0 leads {all} partitions\n0 of {all} partitions have no leader\n")
    }
}
