//! A move that makes no progress for a minute, and what it waits for. Core 0 of each node watches by itself. It logs a stall once, and
//! `ringkv cluster status` shows it while it lasts.
//!
//! Progress is a new topology, or data that a new owner has copied. A node asks the others only after a minute without either.

use crate::cluster::Cluster;
use crate::moves::ask_taken;
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_base::time::Mono;
use ringkv_cluster::topology::takeover::{all_takers, ready};
use ringkv_cluster::topology::{Change, NodeState, Topology};
use ringkv_io::Class;
use ringkv_io::executor::signal::all;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Message, Refusal};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const STALLED_AFTER: Duration = Duration::from_secs(60);
/// How often the reasons of a stall are looked up.
const ASK_EVERY: Duration = Duration::from_secs(5);
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// A reason names at most this many vnodes.
const NAMED_MAX: usize = 3;

/// What a core says of itself.
struct Report {
    /// The time since it last copied data for a move.
    idle: Duration,
    /// See `Common::disk_fault`; empty if there is none.
    disk_fault: String,
}

impl Report {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, u64::try_from(self.idle.as_millis()).unwrap_or(u64::MAX));
        put_bytes(&mut out, self.disk_fault.as_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Report> {
        let mut reader = Reader::new(bytes);
        let idle = Duration::from_millis(reader.varint().ok()?);
        Some(Report { idle, disk_fault: String::from_utf8_lossy(reader.bytes().ok()?).into_owned() })
    }
}

/// Answers `Errand::Progress`.
pub fn tell_progress(cluster: &Cluster, ticket: &Ticket) {
    let of_databases = cluster.peers.as_ref().map(|peers| Mono(peers.bridge.copied_at.load(Ordering::Relaxed))).filter(|at| at.0 > 0);
    let idle = cluster.moves.progress.copied_at.get().max(of_databases).map_or(Duration::MAX, |at| cluster.io.now().since(at));
    let bytes = Report { idle, disk_fault: cluster.disk_fault().unwrap_or_default().to_owned() }.encode();
    cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes });
}

/// Core 0 calls this several times a second.
pub(crate) fn watch(cluster: &Rc<Cluster>) {
    let (progress, topology, now) = (&cluster.moves.progress, cluster.topology(), cluster.io.now());
    if progress.epoch.replace(topology.epoch()) != topology.epoch() || topology.moving().len() == 0 {
        return progress.note_progress(now);
    }
    if now.since(progress.progress_at.get()) < STALLED_AFTER || progress.is_asking.get() || now < progress.ask_at.get() {
        return;
    }
    progress.is_asking.set(true);
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move {
        inquire(&ours, &topology).await;
        ours.moves.progress.is_asking.set(false);
        ours.moves.progress.ask_at.set(ours.io.now().plus(ASK_EVERY));
    }));
}

/// Finds out whether the move has stalled, and why.
async fn inquire(cluster: &Rc<Cluster>, topology: &Topology) {
    let progress = &cluster.moves.progress;
    let mut faults = Vec::new();
    let mut idle = Duration::MAX;
    let answers = all(topology.nodes().iter().map(|node| ask_cores(cluster, node.spec.id)).collect()).await;
    for (node, reports) in topology.nodes().iter().zip(answers) {
        let id = node.spec.id;
        let Some(reports) = reports else {
            faults.push(format!("node {id}{} does not answer", if node.state == NodeState::Leaving { ", which leaves," } else { "" }));
            continue;
        };
        idle = reports.iter().map(|report| report.idle).fold(idle, Duration::min);
        let sick = reports.iter().find(|report| !report.disk_fault.is_empty());
        faults.extend(sick.map(|report| format!("the disk of node {id} {}", report.disk_fault)));
    }
    if idle < STALLED_AFTER {
        return progress.note_progress(Mono(cluster.io.now().0.saturating_sub(idle.as_nanos() as u64)));
    }
    let reasons = [awaited(cluster, topology).await, faults].concat().join("; ");
    if cluster.epoch() == topology.epoch()
        && progress.reasons.replace(Some(reasons)).is_none()
        && let Some(line) = progress.describe(cluster.io.now())
    {
        cluster.node.warn(&line);
    }
}

/// The reports of a node's cores. None: a core does not answer.
async fn ask_cores(cluster: &Rc<Cluster>, node: u64) -> Option<Vec<Report>> {
    let mut reports = Vec::new();
    // The first vnodes lie on the cores in their order.
    for vnode in 0..u32::from(cluster.ring.cores_of(node)).min(cluster.node.vnodes) {
        match cluster.errand(node, vnode, Errand::Progress, cluster.io.now().plus(ANSWER_MAX)).await {
            Ok(bytes) => reports.extend(Report::decode(&bytes)),
            Err(None | Some(Refusal::Stopped)) => return None,
            Err(Some(_)) => {}
        }
    }
    Some(reports)
}

/// What has to happen before vnodes change hands. These are the conditions of `moves::keep_flipping`.
async fn awaited(cluster: &Rc<Cluster>, topology: &Topology) -> Vec<String> {
    let mut awaited = Vec::new();
    let taken = ask_taken(cluster, topology).await;
    let copied: BTreeSet<u32> = ready(topology, &taken).iter().map(|of| of.vnode).collect();
    let uncopied: Vec<u32> = topology.moving().filter(|vnode| !copied.contains(vnode)).collect();
    awaited.extend(about(topology, &uncopied).map(|(vnodes, nodes)| format!("plain data of {vnodes} is not copied to {nodes}")));
    if let Some((vnode, watcher)) =
        topology.moving().find_map(|vnode| Some((vnode, crate::moves::unmoved_group(cluster, topology, vnode)?)))
    {
        let why = if watcher.is_down() { format!(" ({})", watcher.trouble()) } else { String::new() };
        let name = ringkv_peers::bridge::name_of(watcher.group());
        awaited.extend(about(topology, &[vnode]).map(|(_, nodes)| format!("{name} have not moved to {nodes}{why}")));
    }
    awaited.extend(crate::moves::waits_for_conversion(cluster, topology).then(|| ringkv_runtime::namespaces::PAUSED.to_owned()));
    if awaited.is_empty() {
        let refusal = cluster.check_majorities(topology, &Change::MoveDone { vnodes: topology.moving().collect() }).err();
        awaited.push(format!("all data has moved, but {}", refusal.as_deref().unwrap_or("the nodes have not agreed on the new owners")));
    }
    awaited
}

/// Words for some vnodes, and for the nodes that they move to. None: there are no vnodes.
fn about(topology: &Topology, vnodes: &[u32]) -> Option<(String, String)> {
    let takers: BTreeSet<u64> = vnodes.iter().flat_map(|vnode| all_takers(topology, *vnode)).collect();
    let nodes = named("node", &Vec::from_iter(takers)).unwrap_or_else(|| "the new owners".to_owned());
    Some((named("vnode", vnodes)?, nodes))
}

/// As in "vnode 3", "vnodes 3, 5" or "vnodes 3, 5, 8 and 20 more".
fn named(what: &str, numbers: &[impl ToString]) -> Option<String> {
    let first = numbers.iter().take(NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match numbers.len() {
        0 => None,
        1 => Some(format!("{what} {first}")),
        2..=NAMED_MAX => Some(format!("{what}s {first}")),
        count => Some(format!("{what}s {first} and {} more", count - NAMED_MAX)),
    }
}
