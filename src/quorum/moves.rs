//! Moves on one core: the hands of `cluster::takeover`, and on core 0 of `cluster::decide` and of who sees to it that vnodes flip.
//!
//! A core takes over what the topology says is coming to it, a few vnodes at a time, by the machinery of repair; what it has and may not
//! have any more is made void when nothing moves. Core 0 answers for the node when a topology is to be decided, durable before it answers,
//! and proposes changes: an operator's (`admin`), and where it is the steward the flips of what has been taken over.

pub(crate) mod copies;
pub(crate) mod progress;
pub mod stalls;
pub(crate) mod takeovers;

use super::cluster::Cluster;
use super::repair::Comparison;
use crate::metadata::decisions;
use crate::metadata::decisions::{DECISION_KEY, store_register};
use crate::metadata::proposer;
use crate::metadata::proposer::{ANSWER_MAX, Subject, TICK};
use crate::metadata::renewal;
use crate::moves::takeovers::{CHASES_MAX, OwnedVnode, place_of};
use crate::store::refusal_of;
use ringkv_base::limits::{DEADLINE_MS_MAX, PARTITION_NAMESPACES};
use ringkv_base::record::{NAMESPACE_SYSTEM, NamespaceId, Version, core_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::forget::Marks;
use ringkv_cluster::repair::plan::Pair;
use ringkv_cluster::topology::decide::{Accepted, Ask, Outcome, Question, Step};
use ringkv_cluster::topology::settings::{MOVES_AT_ONCE, Work};
use ringkv_cluster::topology::takeover::{MarksIn, MarksOf, Move, Part, Stage, TakeOver, all_takers, is_given_up, ready, steward};
use ringkv_cluster::topology::{Change, Proposal, Topology};
use ringkv_cluster::topology::{Node, NodeState};
use ringkv_cluster::{groups, groups::databases, topology::codec as topology_codec, topology::decide, topology::takeover, topology::words};
use ringkv_engine::store::marks::VnodeMarks;
use ringkv_io::Class;
use ringkv_peers::links::At;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Head, Refusal, encode_move};
use ringkv_wire::peer_moves::{MARKS_VNODES_MAX, MoveMessage};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks at what is to be taken over, where there was nothing to do or nobody there to do it with.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often a node looks whether all founders are there, at first and later; how long they may take to say yes before it says which of
/// them it waits for.
const FOUND_EVERY: Duration = Duration::from_millis(20);
const FOUND_EVERY_MAX: Duration = Duration::from_millis(320);
const FOUND_MAX: Duration = Duration::from_secs(3);
/// How long after that it is seen to that their racks and weights count.
const SEAT_MAX: Duration = Duration::from_secs(10);
/// How often the steward looks whether all nodes know a newer version.
const RAISE_EVERY: Duration = Duration::from_secs(1);
/// Vnodes in one question for marks. The old owner answers it within one turn.
const MARKS_AT_ONCE: usize = MARKS_VNODES_MAX / 8;
/// Vnodes that a core takes over before it looks again what is due, in number and in time.
const A_ROUND: usize = 64;
const ROUND_MAX: Duration = Duration::from_secs(2);
/// How often the steward looks for what may flip; and how long what is ready may wait for more of it, since every flip is a decision.
const FLIP_EVERY: Duration = Duration::from_millis(100);
const FLIP_WAIT: Duration = Duration::from_secs(1);
/// The wait doubles with each flip of a move, up to this. A new topology holds up all cores at once for some milliseconds.
const FLIP_WAIT_MAX: Duration = Duration::from_secs(8);
/// How often it is looked for what was accepted and not heard of again, and after how long, and at most twice that, it is chosen anew.
const COMPLETE_EVERY: Duration = Duration::from_millis(500);
const COMPLETE_AFTER: Duration = Duration::from_secs(3);
/// Until a topology that somebody knows has come, it is asked for this often, so many times.
const CHASE_EVERY: Duration = Duration::from_millis(25);
/// How long a change may take to be decided.
const DECIDE_MAX: Duration = Duration::from_secs(10);

/// Begins to take over, to look for newer topologies, and on core 0 to flip, for as long as the shard lives.
pub(crate) fn start(cluster: &Rc<Cluster>) {
    cluster.begin_moves();
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move { keep_taking_over(&ours).await }));
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move { keep_chasing(&ours).await }));
    if cluster.core() == 0 {
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move { keep_flipping(&ours).await }));
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move {
            let listed = ours.topology();
            if !listed.is_founded() {
                found(&ours).await;
                raise_version(&ours).await;
                seat_founders(&ours, &listed).await;
            }
        }));
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move { keep_raising(&ours).await }));
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move { keep_relocating(&ours).await }));
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move { keep_completing(&ours).await }));
        let ours = cluster.clone();
        drop(cluster.io.spawn(Class::Background, async move { copies::keep_complete(&ours).await }));
        if cluster.node.asks_in() {
            let ours = cluster.clone();
            drop(cluster.io.spawn(Class::Background, async move { ours.ask_in().await }));
        }
    }
}

fn lives(cluster: &Cluster) -> bool {
    !cluster.io.is_shutting_down() && !cluster.is_closing()
}

async fn keep_chasing(cluster: &Rc<Cluster>) {
    while lives(cluster) {
        cluster.io.tick(CHASE_EVERY).await;
        let Some((node, tries)) = cluster.moves.chase.get() else { continue };
        // Whoever was named may be away; others have it before long.
        let node = if tries % 2 == 1 { cluster.any_other().unwrap_or(node) } else { node };
        cluster.moves.chase.set((tries < CHASES_MAX).then_some((node, tries + 1)));
        cluster.fetch_topology(node);
    }
}

async fn keep_taking_over(cluster: &Rc<Cluster>) {
    while lives(cluster) {
        make_void(cluster).await;
        skip_unused_singles(cluster).await;
        ask_marks(cluster).await;
        let worked = join_some(cluster).await;
        inherit_marks(cluster).await;
        if !worked {
            cluster.io.tick(LOOK_EVERY).await;
        }
    }
}

/// What was held of vnodes that come, and of those that are gone.
async fn make_void(cluster: &Rc<Cluster>) {
    // All parts of a vnode that come with a move are there at once, so that one word for the vnode tells whether they are void.
    let mut by_epoch: BTreeMap<u64, Vec<Part>> = BTreeMap::new();
    for part in cluster.moves.at_stage(Stage::Void) {
        by_epoch.entry(part.of.since).or_default().push(part);
    }
    // The factors of namespaces may change while the disk is waited for.
    let topology = cluster.topology();
    for (since, parts) in by_epoch {
        let vnodes: BTreeSet<u32> = parts.iter().map(|part| part.of.vnode).collect();
        let vnodes: Vec<u32> = vnodes.into_iter().collect();
        let places: BTreeSet<OwnedVnode> = parts.iter().map(|part| place_of(*part)).collect();
        let is_told = |namespace, vnode| {
            !PARTITION_NAMESPACES.contains(&namespace) && places.contains(&(vnode, cluster.ring.rf_in(&topology, namespace) as u8))
        };
        // A failure of the disk is told by who writes data; this is tried again.
        if cluster.engine.void_vnodes(&vnodes, is_told, since).await.is_ok() {
            parts.into_iter().for_each(|part| _ = cluster.moves.with(part, TakeOver::voided));
        }
    }
    if cluster.moves.to_tidy.get() && cluster.topology().moving().len() == 0 {
        cluster.moves.to_tidy.set(false);
        let topology = cluster.topology();
        // Tables alone tell which vnodes there are. Where all vnodes are the node's own there is nothing to look for.
        if (0..topology.vnodes()).all(|vnode| topology.factors().all(|rf| topology.owns(cluster.me, vnode, rf))) {
            return;
        }
        if cluster.engine.flush().await.is_err() {
            return cluster.moves.to_tidy.set(true);
        }
        // The strict data of an earlier release stays until it is converted.
        let is_strange = |namespace, vnode| {
            !PARTITION_NAMESPACES.contains(&namespace) && !topology.owns(cluster.me, vnode, cluster.ring.rf_in(&topology, namespace))
        };
        let with_data = cluster.engine.vnodes_with_data().await.into_iter().filter(|(namespace, _)| *namespace != NAMESPACE_SYSTEM);
        let strangers: BTreeSet<u32> =
            with_data.filter(|(namespace, vnode)| is_strange(*namespace, *vnode)).map(|(_, vnode)| vnode).collect();
        let strangers: Vec<u32> = strangers.into_iter().collect();
        if !strangers.is_empty() && cluster.engine.void_vnodes(&strangers, is_strange, topology.epoch()).await.is_err() {
            cluster.moves.to_tidy.set(true);
        }
    }
}

/// A cluster keeps the factor 1 after its last such namespace is removed. A dead owner has nothing to give for it then.
async fn skip_unused_singles(cluster: &Rc<Cluster>) {
    let is_orphan =
        |take: &&TakeOver| take.part().rf == 1 && take.stage() < Stage::Joined && take.old().iter().all(|it| cluster.is_gone(*it));
    let orphans = Vec::from_iter(cluster.moves.takes.borrow().values().filter(is_orphan).map(TakeOver::part));
    if !orphans.is_empty() && !cluster.ring.has_singles() && decisions::majority_knows_no_singles(cluster).await {
        orphans.into_iter().for_each(|part| _ = cluster.moves.with(part, TakeOver::given_up));
    }
}

async fn ask_marks(cluster: &Rc<Cluster>) {
    let mut questions: BTreeMap<(u64, u16), Vec<Part>> = BTreeMap::new();
    {
        let (mut takes, topology) = (cluster.moves.takes.borrow_mut(), cluster.topology());
        for take in takes.values_mut() {
            if is_given_up(&topology, take.part(), |node| cluster.is_gone(node)) {
                take.given_up();
            }
        }
        for take in takes.values().filter(|take| matches!(take.stage(), Stage::Closed | Stage::Open)) {
            for node in take.silent() {
                let Some(core) = cluster.ring.core_of_vnode(node, take.part().of.vnode) else { continue };
                questions.entry((node, core)).or_default().push(take.part());
            }
        }
    }
    let mut opened = false;
    for ((node, core), parts) in questions.into_iter().filter(|((node, _), _)| cluster.is_alive(*node)) {
        for some in parts.chunks(MARKS_AT_ONCE) {
            let deadline = cluster.io.now().plus(ANSWER_MAX);
            let question = MoveMessage::AskMarks(some.to_vec());
            let answer = cluster.requests.ask_move(cluster, At { node, core }, &question, deadline).await;
            let Some(MoveMessage::Marks(marks)) = answer else { break };
            for marks in marks {
                // S1: a majority of the owners knows each link, and a move must keep that so. The namespaces come within seconds.
                if marks.links != 0 && marks.links != cluster.sinks.links() {
                    continue;
                }
                let opens = cluster.moves.with(marks.part, |take| {
                    let was_open = take.is_open();
                    take.told(node, &marks);
                    !was_open && take.is_open()
                });
                opened |= opens == Some(true);
            }
        }
    }
    if opened {
        cluster.set_repair_pairs();
    }
}

/// Compares some vnodes with an old owner each, a few at a time; false where there was none to be compared.
async fn join_some(cluster: &Rc<Cluster>) -> bool {
    let due: VecDeque<(Part, u64, NamespaceId)> = {
        let takes = cluster.moves.takes.borrow();
        let next = |take: &TakeOver| take.next(|node| cluster.is_alive(node)).map(|(node, namespace)| (take.part(), node, namespace));
        let mut takes: Vec<&TakeOver> = takes.values().collect();
        takes.sort_by_key(|take| take.failures());
        takes.into_iter().filter_map(next).take(A_ROUND).collect()
    };
    let (at_once, until) = (due.len().min(MOVES_AT_ONCE), cluster.io.now().plus(ROUND_MAX));
    let due = Rc::new(RefCell::new(due));
    let begin = |_| {
        let (cluster, due) = (cluster.clone(), due.clone());
        cluster.io.clone().spawn(Class::Background, async move {
            let mut worked = false;
            while lives(&cluster) && cluster.io.now() < until {
                let next = due.borrow_mut().pop_front();
                let Some((part, node, namespace)) = next else { break };
                worked |= join(&cluster, part, node, namespace).await;
            }
            worked
        })
    };
    let tasks: Vec<_> = (0..at_once).map(begin).collect();
    let mut worked = false;
    for task in tasks {
        worked |= task.await;
    }
    worked
}

/// False: it was cut off, or something that the old owner gave was refused.
async fn join(cluster: &Rc<Cluster>, part: Part, peer: u64, namespace: NamespaceId) -> bool {
    let pair = Pair { namespace, vnode: part.of.vnode, peer };
    // Nobody compares a namespace that was removed or emptied since the old owner told of it.
    let mut whole = cluster.namespaces().is_removed(namespace);
    if let Some(mut comparison) = Comparison::new(cluster, pair).filter(|comparison| !whole && comparison.scope.epoch == part.of.since) {
        comparison.work = Work::Moves;
        whole = comparison.run(None).await.is_ok() && comparison.refused.get() == 0;
    }
    if whole {
        cluster.moves.progress.note_copied(cluster.io.now());
    }
    cluster.moves.with(part, |take| if whole { take.joined(peer, namespace) } else { take.failed(peer, namespace) });
    whole
}

/// The end of what is joined: the higher marks of the old owners (M2), and that it was taken over, durable before the vnode may flip.
async fn inherit_marks(cluster: &Rc<Cluster>) {
    let mut over = BTreeSet::new();
    for part in cluster.moves.at_stage(Stage::Joined) {
        let vnode = part.of.vnode;
        let told =
            cluster.moves.with(part, |take| take.namespaces().into_iter().map(|namespace| (namespace, take.marks(namespace))).collect());
        let told: Vec<(NamespaceId, Marks)> = told.unwrap_or_default();
        let mut is_durable = true;
        for (namespace, Marks { fence, floor }) in told.into_iter().filter(|(_, marks)| marks.fence > Version::ZERO) {
            cluster.forget.inherit(namespace, vnode, fence);
            is_durable &= cluster.engine.inherit_marks(namespace, vnode, VnodeMarks { fence, floor }).await.is_ok();
        }
        if is_durable {
            over.insert(part);
        }
    }
    let is_over = |take: &TakeOver| take.stage() == Stage::Over || over.contains(&take.part());
    let is_whole = |of: &Move| cluster.moves.takes.borrow().values().filter(|take| take.part().of == *of).all(is_over);
    let whole: BTreeSet<Move> = over.iter().map(|part| part.of).filter(is_whole).collect();
    let whole: Vec<(u32, u64)> = whole.into_iter().map(|Move { vnode, since }| (vnode, since)).collect();
    if !whole.is_empty() && cluster.engine.note_taken_over(&whole).await.is_err() {
        // A failure of the disk is told by who writes data; this is tried again.
        return;
    }
    cluster.taken.note(&whole);
    over.into_iter().for_each(|part| _ = cluster.moves.with(part, TakeOver::inherited));
}

/// The watcher of a group that keeps a vnode from flipping. A group moves before its vnode does: see `cluster::databases`. While it is
/// unknown which groups exist, every vnode waits for the first one.
pub(super) fn unmoved_group(cluster: &Cluster, topology: &Topology, vnode: u32) -> Option<Rc<LeaderWatcher>> {
    let first = cluster.watcher.as_ref()?;
    let group = match first.routing() {
        _ if vnode == groups::vnode_of(groups::FIRST) => groups::FIRST,
        Some(routing) => *routing.groups.iter().find(|group| groups::vnode_of(**group) == vnode)?,
        None => return Some(first.of(groups::FIRST)).filter(|first| !first.is_unfounded()),
    };
    let placement = databases::Placement::of_vnode(topology, vnode)?;
    Some(first.of(group)).filter(|watcher| !watcher.has_moved(&placement))
}

fn have_databases_moved(cluster: &Cluster, topology: &Topology, vnode: u32) -> bool {
    let Some(watcher) = unmoved_group(cluster, topology, vnode) else { return true };
    if watcher.is_down() {
        cluster.notice(0, "databases", || format!("the databases cannot move: {}", watcher.trouble()));
    }
    false
}

/// Whether a node that leaves may still be a voter. After a cancelled move, a group can have a voter that does not own its vnode. So the
/// last vnode of a leave waits for all groups.
fn may_need_leaver(cluster: &Cluster, topology: &Topology) -> bool {
    let routing = cluster.watcher.as_ref().and_then(|first| first.routing());
    let all = routing.iter().flat_map(|routing| routing.groups.iter().copied()).chain([groups::FIRST]);
    topology.nodes().iter().any(|node| node.state == NodeState::Leaving)
        && all.filter(|group| !have_databases_moved(cluster, topology, groups::vnode_of(*group))).count() > 0
}

/// The groups that must change their voters before the move ends.
pub(super) fn awaited_groups(cluster: &Cluster, topology: &Topology) -> impl Iterator<Item = databases::Placement> {
    let has_leaver = topology.nodes().iter().any(|node| node.state == NodeState::Leaving);
    let vnodes: Vec<u32> = if has_leaver { (0..topology.vnodes()).collect() } else { topology.moving().collect() };
    vnodes
        .into_iter()
        .filter_map(|vnode| unmoved_group(cluster, topology, vnode).and_then(|_| databases::Placement::of_vnode(topology, vnode)))
}

/// The strict data of an earlier release does not move, so no node that runs may leave before it is converted. A dead one must.
pub(super) fn waits_for_conversion(cluster: &Cluster, topology: &Topology) -> bool {
    let is_given_up = |node: &Node| node.state == NodeState::Leaving && node.spec.id != cluster.me && !cluster.is_alive(node.spec.id);
    cluster.namespaces().is_paused() && !topology.nodes().iter().any(is_given_up)
}

/// The steward's work. Every node watches for stalls.
async fn keep_flipping(cluster: &Rc<Cluster>) {
    let mut flipped = cluster.io.now();
    let mut wait = FLIP_WAIT;
    while lives(cluster) {
        cluster.io.sleep(FLIP_EVERY).await;
        stalls::watch(cluster);
        let topology = cluster.topology();
        if topology.moving().len() == 0 || steward(&topology, |node| cluster.is_alive(node)) != Some(cluster.me) {
            wait = FLIP_WAIT;
            continue;
        }
        let taken = ask_taken(cluster, &topology).await;
        let mut moves = ready(&topology, &taken);
        moves.retain(|of| have_databases_moved(cluster, &topology, of.vnode));
        moves.retain(|_| !waits_for_conversion(cluster, &topology));
        if moves.len() == topology.moving().len() && may_need_leaver(cluster, &topology) {
            moves.pop();
        }
        let waits = moves.len() < topology.moving().len() && (cluster.io.now().since(flipped) < wait || topology.resize().is_some());
        if moves.is_empty() || waits {
            continue;
        }
        // What was taken over was so in that move: by the time that the change is decided a vnode may be in another, which nobody has
        // taken over. Where another node was faster, the next look sees what there is to do.
        let still = |ours: &Topology| -> Vec<u32> { moves.iter().filter(|of| is_under_way(ours, of)).map(|of| of.vnode).collect() };
        let done = |ours: &Topology| {
            let change = (!still(ours).is_empty()).then_some(Change::MoveDone { vnodes: still(ours) });
            // A node that has fallen since may now be missed where another one leaves.
            change.iter().try_for_each(|change| cluster.check_majorities(ours, change))?;
            Ok(change)
        };
        if let Err(why) = cluster.propose(done, cluster.io.now().plus(DECIDE_MAX)).await {
            cluster.notice(0, "flips", || format!("what has moved does not change hands yet: {why}; `ringkv cluster cancel` gives it up"));
        }
        flipped = cluster.io.now();
        wait = (wait * 2).min(FLIP_WAIT_MAX);
    }
}

/// Until the cluster is founded: the steward has it founded when all founders are there; the others ask whether it has happened.
async fn found(cluster: &Rc<Cluster>) {
    let (began, mut pause) = (cluster.io.now(), FOUND_EVERY);
    while lives(cluster) && !cluster.topology().is_founded() {
        let topology = cluster.topology();
        let founders = decide::acceptors(&topology);
        match steward(&topology, |node| cluster.is_alive(node)) == Some(cluster.me) {
            true if founders.iter().all(|node| *node == cluster.me || cluster.is_alive(*node)) => {
                let found = |ours: &Topology| Ok((!ours.is_founded()).then_some(Change::Found));
                if let Ok(topology) = cluster.propose(found, cluster.io.now().plus(FOUND_MAX)).await {
                    return cluster.node.warn(&format!("the cluster is founded, with {} nodes", topology.nodes().len()));
                }
            }
            true => {}
            false => {
                if let Some(other) = cluster.any_other() {
                    cluster.fetch_topology(other);
                }
            }
        }
        if cluster.io.now().since(began) >= FOUND_MAX {
            let why = || words::waits_for_founders(&topology, cluster.me, |node| cluster.is_alive(node));
            cluster.notice(0, "founders", why);
        }
        cluster.io.sleep(pause).await;
        pause = (pause * 2).min(FOUND_EVERY_MAX);
    }
}

/// Nobody can list the founders' racks and weights before they have met, so they count from right after: there is hardly any data to move.
/// The steward has them decided. Where it falls another does, for a while. What an operator has changed since, against the founders as they
/// were `listed`, stays.
async fn seat_founders(cluster: &Rc<Cluster>, listed: &Topology) {
    let (waits_until, until) = (cluster.io.now().plus(SEAT_MAX / 2), cluster.io.now().plus(SEAT_MAX));
    while lives(cluster) && cluster.io.now() < until {
        let is_mine = steward(&cluster.topology(), |node| cluster.is_alive(node)) == Some(cluster.me);
        let is_as_listed = |ours: &Topology, node| ours.seat_of(node) == listed.seat_of(node);
        let change = |ours: &Topology| {
            let differing = cluster.ring.seatings(ours, |node| is_as_listed(ours, node));
            (!differing.is_empty()).then_some(Change::Seat(differing))
        };
        // A founder may vote before gossip has told its rack.
        let heard = cluster.ring.known_specs();
        let are_all_heard = listed.nodes().iter().all(|node| heard.iter().any(|spec| spec.id == node.spec.id));
        if is_mine && (are_all_heard || cluster.io.now() >= waits_until) && change(&cluster.topology()).is_some() {
            match cluster.propose(|ours| Ok(change(ours)), until).await {
                Ok(_) if are_all_heard => return cluster.node.warn("the founders' racks and weights count from now on"),
                Ok(_) => {}
                Err(why) => cluster.notice(0, "seats", || format!("the founders' racks and weights do not count yet: {why}")),
            }
        }
        cluster.io.sleep(FOUND_EVERY_MAX).await;
    }
}

/// What a proposer had chosen and then told nobody, for it fell, would lie there until somebody wants another change, although an operator
/// may have been told that it is decided. So who has said yes, and hears no more of it, proposes it anew: then it is chosen, or what had
/// been. Before the cluster is founded that takes all founders, and `found` does it.
async fn keep_completing(cluster: &Rc<Cluster>) {
    let mut seen: Option<(Accepted, Mono)> = None;
    while lives(cluster) {
        cluster.io.tick(COMPLETE_EVERY).await;
        let (ours, now) = (cluster.topology(), cluster.io.now());
        let Some(accepted) = cluster.moves.accepted(ours.epoch()).filter(|_| ours.is_founded()) else { continue };
        match &seen {
            Some((before, since)) if *before == accepted => {
                // Not all at once.
                let after = COMPLETE_AFTER + Duration::from_millis(cluster.io.random_u64() % COMPLETE_AFTER.as_millis() as u64);
                if now.since(*since) >= after {
                    seen = None;
                    let _ = have_chosen(cluster, &ours, accepted.topology, now.plus(DECIDE_MAX)).await;
                }
            }
            _ => seen = Some((accepted, now)),
        }
    }
}

async fn keep_raising(cluster: &Rc<Cluster>) {
    while lives(cluster) {
        cluster.io.sleep(RAISE_EVERY).await;
        raise_version(cluster).await;
    }
}

/// The steward switches on what all nodes know. A dead node counts with what it knew last.
async fn raise_version(cluster: &Rc<Cluster>) {
    let known = |ours: &Topology| cluster.ring.version_of_all(ours.nodes().iter().map(|node| node.spec.id));
    let version = known(&cluster.topology());
    let raise = |ours: &Topology| (known(ours) >= version && version > ours.version()).then_some(Change::Raise { version });
    let is_mine = || steward(&cluster.topology(), |node| cluster.is_alive(node)) == Some(cluster.me);
    if raise(&cluster.topology()).is_none() || !cluster.topology().is_founded() || !is_mine() {
        return;
    }
    match cluster.propose(|ours| Ok(raise(ours)), cluster.io.now().plus(DECIDE_MAX)).await {
        Ok(topology) => cluster.node.warn(&format!(
            "the cluster is at version {} from epoch {} on: every node knows it, and older programs are refused",
            topology.version(),
            topology.epoch()
        )),
        Err(why) => cluster.notice(0, "version", || format!("the cluster does not rise to version {version} yet: {why}")),
    }
}

/// Has the topology say where this node is, whenever that has changed: nodes that start later look for it there, and so do clients.
async fn keep_relocating(cluster: &Rc<Cluster>) {
    let began = cluster.io.now();
    let mut is_seat_told = false;
    while lives(cluster) {
        cluster.io.sleep(RAISE_EVERY).await;
        let ours = cluster.topology();
        if !is_seat_told && cluster.io.now().since(began) >= 2 * SEAT_MAX {
            is_seat_told = true;
            cluster
                .ring
                .seatings(&ours, |node| node == cluster.me)
                .iter()
                .filter_map(words::not_seated)
                .for_each(|line| cluster.node.warn(&line));
        }
        if !ours.is_founded() || cluster.ring.relocation(&ours).is_none() {
            continue;
        }
        match cluster.propose(|ours| Ok(cluster.ring.relocation(ours)), cluster.io.now().plus(DECIDE_MAX)).await {
            Ok(topology) => {
                let spec = topology.index_of(cluster.me).map(|index| &topology.nodes()[usize::from(index)].spec);
                let Some(spec) = spec else { continue };
                cluster.node.warn(&format!("the cluster knows this node at {} with {} cores from now on", spec.native, spec.cores));
            }
            Err(why) => cluster.notice(0, "address", || format!("the cluster does not note this node's new address yet: {why}")),
        }
    }
}

/// This very move of the vnode has not ended.
pub(crate) fn is_under_way(topology: &Topology, of: &Move) -> bool {
    topology.epoch_of(of.vnode) == of.since && topology.moving().any(|vnode| vnode == of.vnode)
}

/// What each node has taken over, by its own word.
pub(super) async fn ask_taken(cluster: &Rc<Cluster>, topology: &Topology) -> BTreeMap<u64, BTreeSet<Part>> {
    let nodes: BTreeSet<u64> = topology.moving().flat_map(|vnode| all_takers(topology, vnode)).collect();
    let mut taken: BTreeMap<u64, BTreeSet<Part>> = BTreeMap::new();
    for node in nodes.into_iter().filter(|node| cluster.is_alive(*node)) {
        for core in 0..cluster.ring.cores_of(node) {
            let deadline = cluster.io.now().plus(ANSWER_MAX);
            let answer = cluster.requests.ask_move(cluster, At { node, core }, &MoveMessage::AskTaken, deadline).await;
            if let Some(MoveMessage::Taken(parts)) = answer {
                taken.entry(node).or_default().extend(parts);
            }
        }
    }
    taken
}

impl Cluster {
    pub(crate) fn answer_move(&self, ticket: &Ticket, message: &MoveMessage) {
        let mut frame = Vec::new();
        encode_move(&mut frame, ticket.id, Head { epoch: self.epoch(), deadline_ms: 0 }, message);
        self.answer_frame(ticket, frame, true);
    }

    /// Core 0: has a change decided, and tells everybody. Where another change came first, this one is made for what it left: `change` says
    /// what it is for a topology, none where there is nothing left to change, or why it cannot be.
    ///
    /// # Errors
    /// A sentence.
    pub(crate) async fn propose(
        self: &Rc<Cluster>,
        change: impl Fn(&Topology) -> Result<Option<Change>, String>,
        deadline: Mono,
    ) -> Result<Arc<Topology>, String> {
        let deadline = deadline.min(self.io.now().plus(DECIDE_MAX));
        loop {
            let ours = self.topology();
            let Some(change) = change(&ours)? else { return Ok(ours) };
            if !ours.is_founded() && change != Change::Found {
                return Err(words::waits_for_founders(&ours, self.me, |node| self.is_alive(node)));
            }
            let proposal = Proposal { cluster: ours.cluster(), vnodes: ours.vnodes(), epoch: ours.epoch(), change };
            let next = ours.apply(&proposal).map_err(|refused| refused.to_string())?;
            let next = if ours.is_founded() { next } else { next.named(self.boot) };
            let mut bytes = Vec::new();
            topology_codec::encode(&next, &mut bytes);
            // Another proposer may have found this change accepted, and made it.
            match have_chosen(self, &ours, bytes, deadline).await? {
                Some(chosen) if *chosen == next => return Ok(chosen),
                _ => {}
            }
            if self.io.now() >= deadline || !lives(self) {
                return Err("the topology is changed by somebody else all the time".to_owned());
            }
        }
    }

    /// Tells all nodes, those of the topology before too, that there is a newer one.
    pub(crate) fn tell_topology(self: &Rc<Cluster>, before: &Topology) {
        let topology = self.topology();
        let nodes = before.nodes().iter().chain(topology.nodes()).map(|node| node.spec.id);
        let nodes: BTreeSet<u64> = nodes.filter(|node| *node != self.me).collect();
        nodes.into_iter().for_each(|node| self.correct(node));
    }

    /// What the topology says is coming to this core: whenever it changes.
    pub(crate) fn begin_moves(&self) {
        let topology = self.topology();
        let mut before = self.moves.takes.take();
        let ours = |part: &Part| core_of(part.of.vnode, self.node.cores) == self.core();
        let coming = takeover::of_node(&topology, self.me).into_iter().filter(|(part, _)| ours(part));
        let takes = coming.map(|(part, old)| {
            let known = before.remove(&place_of(part)).filter(|take| take.part() == part);
            let is_void = self.engine.incarnation(part.of.vnode) == part.of.since;
            let needs_all = topology.needs_every_owner(part.of.vnode, part.rf.into());
            (
                place_of(part),
                known.unwrap_or_else(|| TakeOver::new(part, old, is_void, self.planted).with_every_owner(needs_all).of(self.me)),
            )
        });
        *self.moves.takes.borrow_mut() = takes.collect();
        self.moves.to_tidy.set(true);
        self.moves.chased();
    }
}

/// A question of a move.
pub(crate) fn handle_move(cluster: &Rc<Cluster>, ticket: Ticket, from: u64, head: Head, message: MoveMessage) {
    if head.epoch > cluster.epoch() {
        cluster.fetch_topology(from);
    }
    match message {
        MoveMessage::Decide(ask) if cluster.core() == 0 => answer_proposer(cluster, ticket, head, ask),
        MoveMessage::AskMarks(parts) => {
            let (topology, namespaces) = (cluster.topology(), cluster.namespaces());
            // A new owner needs to hear nothing of a namespace that has neither cells nor marks here (O4).
            let (engine, marked) = (&cluster.engine, cluster.engine.namespaces_with_marks());
            let has_any = |id| engine.has_namespace(id) || marked.contains(&id) || engine.has_lost_ranges();
            let rows = Vec::from_iter(namespaces.rows().iter().filter(|row| has_any(row.id)));
            let told = parts.into_iter().filter(|part| is_old_owner(cluster, &topology, *part)).map(|part| {
                let of_part = rows.iter().filter(|row| cluster.ring.rf(row.id) == usize::from(part.rf));
                let marks = of_part.map(|row| {
                    let VnodeMarks { fence, floor } = cluster.engine.marks(row.id, part.of.vnode);
                    let has_lost = cluster.engine.has_lost_in(row.id, part.of.vnode);
                    let is_empty = !has_lost && cluster.engine.newest_version(row.id, part.of.vnode).is_none();
                    MarksIn { namespace: row.id, fence, floor, is_empty }
                });
                MarksOf { part, namespaces: marks.collect(), links: cluster.sinks.links() }
            });
            cluster.answer_move(&ticket, &MoveMessage::Marks(told.collect()));
        }
        MoveMessage::AskTaken => {
            let taken = cluster.moves.at_stage(Stage::Over);
            cluster.answer_move(&ticket, &MoveMessage::Taken(taken));
        }
        MoveMessage::Words(words) if cluster.core() == 0 => cluster.carry_out_words(ticket, words),
        MoveMessage::Renew { node, has_voted } if cluster.core() == 0 => renewal::answer(cluster, ticket, node, has_voted),
        _ => cluster.refuse_peer(&ticket, Refusal::NotReplica),
    }
}

/// This core owns the part, and knows that it moves (M2).
fn is_old_owner(cluster: &Cluster, topology: &Topology, Part { of, rf }: Part) -> bool {
    let knows = of.vnode < topology.vnodes() && topology.epoch_of(of.vnode) == of.since;
    knows && core_of(of.vnode, cluster.node.cores) == cluster.core() && topology.owns(cluster.me, of.vnode, rf.into())
}

/// This node's part in a decision: durable, then answered.
fn answer_proposer(cluster: &Rc<Cluster>, ticket: Ticket, head: Head, ask: Ask) {
    let topology = cluster.topology();
    if !decide::acceptors(&topology).contains(&cluster.me) && ask.epoch == topology.epoch() {
        return cluster.refuse_peer(&ticket, Refusal::NotReplica);
    }
    let next = match &ask.question {
        Question::Accept { topology: bytes } => topology_codec::decode(bytes).ok().filter(|next| topology.may_precede(next)),
        Question::Promise => None,
    };
    if let Some(version) = next.as_ref().map(Topology::version).filter(|version| *version > cluster.engine.format()) {
        return raise_and_answer(cluster, ticket, (head, ask), version);
    }
    if Planted::FullDiskDecidesNothing.is_in(cluster.planted) && cluster.engine.refuses_data() {
        return cluster.refuse_peer(&ticket, Refusal::DiskFull);
    }
    let step = cluster.moves.acceptor.borrow_mut().on_ask(topology.epoch(), ask, |_| next.is_some());
    let (register, then) = match step {
        Step::Answer(answer) => return cluster.answer_move(&ticket, &MoveMessage::Decided(answer)),
        Step::Persist { register, then } => (register, then),
    };
    let now = cluster.io.now();
    match store_register(&cluster.engine, DECISION_KEY, &register) {
        Err(error) => cluster.refuse_peer(&ticket, refusal_of(&cluster.engine, &error)),
        Ok(seq) => {
            let mut frame = Vec::new();
            let head_back = Head { epoch: cluster.epoch(), deadline_ms: 0 };
            encode_move(&mut frame, ticket.id, head_back, &MoveMessage::Decided(then));
            let deadline = now.plus(Duration::from_millis(u64::from(head.deadline_ms.min(DEADLINE_MS_MAX))));
            cluster.answer_frames_when(&ticket, Receipt::of(seq), deadline, &frame);
        }
    }
}

/// What is accepted may be chosen whatever becomes of this node. So it is bound to the version before it accepts it: under an older
/// program it would else vote, by what it has accepted, for what it cannot read.
fn raise_and_answer(cluster: &Rc<Cluster>, ticket: Ticket, (head, ask): (Head, Ask), version: u16) {
    if !cluster.admit.begin() {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move {
        let raised = {
            let _guard = ours.locks.lock(0).await;
            ours.engine.raise_format(version).await
        };
        match raised {
            Ok(()) => answer_proposer(&ours, ticket, head, ask),
            Err(error) => ours.refuse_peer(&ticket, refusal_of(&ours.engine, &error)),
        }
        ours.admit.end();
    }));
}

/// Has a topology chosen that follows ours, or what others have had accepted in its stead, and uses and tells what was. None: another
/// node has a newer one, and has not told it yet.
///
/// # Errors
/// A sentence.
async fn have_chosen(cluster: &Rc<Cluster>, ours: &Arc<Topology>, value: Vec<u8>, deadline: Mono) -> Result<Option<Arc<Topology>>, String> {
    match proposer::decide(cluster, Subject::Topology, (ours.epoch(), decide::acceptors(ours)), value, deadline).await {
        Outcome::Chosen(chosen) => {
            let topology = topology_codec::decode(&chosen).ok().filter(|next| ours.may_precede(next));
            let Some(topology) = topology.map(Arc::new) else { return Err("what was decided is no topology".to_owned()) };
            if !cluster.use_topology(&topology).await {
                return Err("the topology was decided, but this node's disk does not take it".to_owned());
            }
            cluster.tell_topology(ours);
            Ok(Some(topology))
        }
        Outcome::Newer { node } => {
            cluster.fetch_topology(node);
            cluster.io.sleep(TICK).await;
            Ok((cluster.epoch() > ours.epoch()).then(|| cluster.topology()))
        }
        Outcome::Silent { answered, need } => {
            Err(format!("{answered} of the nodes that decide answered in time, and {need} are needed; it may still happen"))
        }
    }
}
