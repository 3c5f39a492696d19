//! Core 0 tells the other nodes what users with limits have used here, so that a limit holds for the whole cluster. See `acl::meter`.
//!
//! A report has three `u64` for each user who was active: his id, his requests and his bytes. A lost report is not sent again.

use crate::cluster::Cluster;
use ringkv_acl::meter::{ROUND, Use};
use ringkv_base::time::Mono;
use ringkv_io::Class;
use ringkv_runtime::Common;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::Message;
use std::rc::Rc;
use std::time::Duration;

const IDLE_LOOK_EVERY: Duration = Duration::from_millis(500);
const ANSWER_MS_MAX: u32 = 500;

/// As long as the core lives.
pub async fn keep_reporting(cluster: Rc<Cluster>) {
    while !cluster.is_ending() {
        cluster.io.tick(if cluster.users.has_meters() { ROUND } else { IDLE_LOOK_EVERY }).await;
        let (meters, topology) = (cluster.users.known().meters.clone(), cluster.topology());
        let others = || topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me && cluster.is_alive(*node));
        let rows =
            meters.iter().map(|(user, meter)| (*user, meter.end_round(others().count()))).filter(|(_, used)| *used != Use::default());
        let report: Rc<[u8]> = rows.flat_map(|(user, used)| [user, used.requests, used.bytes]).flat_map(u64::to_le_bytes).collect();
        for node in others().filter(|_| !report.is_empty()) {
            let (sender, report) = (cluster.clone(), report.clone());
            drop(cluster.io.spawn(Class::Foreground, async move {
                _ = sender.errand(node, 0, Errand::Usage { report: &report }, sender.deadline(ANSWER_MS_MAX)).await;
            }));
        }
    }
}

/// Answers `Errand::Usage`.
pub fn take(common: &Common, ticket: &Ticket, report: &[u8]) {
    for row in report.as_chunks::<8>().0.as_chunks::<3>().0 {
        let [user, requests, bytes] = row.map(u64::from_le_bytes);
        common.users.meter(user).iter().for_each(|meter| meter.hear(common.io.now(), Use { requests, bytes }));
    }
    common.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &[] });
}
