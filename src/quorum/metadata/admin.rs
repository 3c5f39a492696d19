//! An operator's words to the cluster (`cluster::words`), carried out by core 0 of whatever node was asked. A node that is no member hands
//! changes to one that is, since its own word would reach nobody.

use super::care;
use crate::cluster::Cluster;
use crate::moves::{copies, is_under_way};
use crate::status::{self, can_stop, json};
use ringkv_base::limits::{LINK_CONNECT_MS_MAX, RF_DEFAULT, WORDS_BYTES_MAX};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::topology::Outage;
use ringkv_cluster::topology::settings::Work;
use ringkv_cluster::topology::takeover::Move;
use ringkv_cluster::topology::words::{Asked, Words};
use ringkv_cluster::topology::{Change, NodeSpec, NodeState, Proposal, Refused, Topology};
use ringkv_cluster::{topology::codec as topology_codec, topology::majorities, topology::takeover, topology::words};
use ringkv_io::executor::signal::all;
use ringkv_io::{Class, SocketAddr};
use ringkv_peers::bridge::name_of;
use ringkv_peers::links::At;
use ringkv_runtime::mailbox::{Mail, ROOM_EVERY};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{ErrorCode, Reply};
use ringkv_wire::peer::Refusal;
use ringkv_wire::peer_moves::MoveMessage;
use std::fmt::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks at links that are being made.
const TRIED_EVERY: Duration = Duration::from_millis(10);
/// How long a member may take for a change that was handed to it.
const HANDED_MAX: Duration = Duration::from_secs(12);
/// How long a cancel waits to hear the replicas of groups.
const GROUPS_HEARD_MAX: Duration = Duration::from_secs(2);

fn newcomers_of(topology: &Topology) -> impl Iterator<Item = u64> + '_ {
    topology.nodes().iter().filter(|node| node.state == NodeState::Joining).map(|node| node.spec.id)
}
const AVOIDED: &str = "nodes that are down get nothing";
/// How often a node asks to be let in.
const ASK_IN_EVERY: Duration = Duration::from_millis(500);

impl Cluster {
    /// Finds out which nodes answer. Who has just started takes the others for alive, and the dead among them, too.
    pub(super) async fn try_all(self: &Rc<Cluster>, topology: &Topology) {
        let others: Vec<u64> = topology.nodes().iter().map(|node| node.spec.id).filter(|node| *node != self.me).collect();
        for &node in &others {
            // One that is down is known to be.
            let _ = self.link(At { node, core: 0 });
        }
        let until = self.io.now().plus(Duration::from_millis(LINK_CONNECT_MS_MAX));
        while self.io.now() < until && others.iter().any(|node| self.links.is_connecting(*node)) {
            self.io.sleep(TRIED_EVERY).await;
        }
    }

    /// What other nodes refused they may take now, and all pairs are compared again.
    pub fn compare_anew(&self) {
        self.repair.forgive();
    }
}

/// Answers a client's words.
pub async fn answer_words(cluster: &Rc<Cluster>, ticket: &Ticket, words: &str, deadline: Mono) {
    match say_words(cluster, words, deadline).await {
        Ok(text) => cluster.answer(ticket, &Reply::Text(&text)),
        Err(why) => cluster.fail(ticket, ErrorCode::Failed, &why),
    }
}

impl Cluster {
    /// Answers a node that is no member.
    pub(crate) fn carry_out_words(self: &Rc<Cluster>, ticket: Ticket, words: String) {
        if self.topology().index_of(self.me).is_none() {
            return self.refuse_peer(&ticket, Refusal::NotReplica);
        }
        if !self.admit.begin() {
            return self.refuse_peer(&ticket, Refusal::Overloaded);
        }
        let ours = self.clone();
        drop(self.io.spawn(Class::Foreground, async move {
            let mut said = say_words(&ours, &words, ours.io.now().plus(HANDED_MAX)).await;
            let (Ok(text) | Err(text)) = &mut said;
            while text.len() > WORDS_BYTES_MAX {
                text.pop();
            }
            ours.answer_move(&ticket, &MoveMessage::Said(said));
            ours.admit.end();
        }));
    }
}

async fn say_words(cluster: &Rc<Cluster>, text: &str, deadline: Mono) -> Result<String, String> {
    let (topology, is_json) = (cluster.topology(), text.starts_with(words::AS_JSON));
    match words::parse(text)? {
        Words::Status => Ok(status::nodes(cluster, is_json, deadline).await),
        Words::Databases => status::databases(cluster, is_json, deadline).await,
        Words::Partitions => Ok(status::partitions(cluster, is_json).await),
        Words::CanStop(stopping) => {
            cluster.try_all(&topology).await;
            can_stop::judge(cluster, &stopping, deadline).await?.show(is_json)
        }
        Words::Topology => {
            let mut bytes = Vec::new();
            topology_codec::encode(&topology, &mut bytes);
            Ok(bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
                _ = write!(text, "{byte:02x}");
                text
            }))
        }
        Words::Care { word, is_here: true } => Ok(care::at_this_node(cluster, word, &format!("node {}", cluster.me))),
        Words::Care { word, is_here: false } => care::at_all_nodes(cluster, word, deadline).await,
        Words::Rates => Ok(Work::ALL.map(|work| work.show(topology.rate(work))).join("\n")),
        Words::Lost { nodes, is_plan } => go_on_without(cluster, &nodes, is_plan).await,
        Words::Repair => {
            cluster.compare_anew();
            let others = (0..cluster.mailbox.cores()).filter(|&core| core != usize::from(cluster.core()));
            for core in others {
                while !cluster.mailbox.has_room_for_connections(core) {
                    if cluster.io.now() >= deadline {
                        return Err(format!("core {core} has more to do than it can be told of; say it again"));
                    }
                    cluster.io.sleep(ROOM_EVERY).await;
                }
                cluster.mailbox.send(core, Mail::CompareAnew);
            }
            Ok(format!(
                "this node's comparisons, which are always on, begin anew with everybody; {} places differed when pairs were compared \
                 last",
                cluster.node.figure("repair_differing")
            ))
        }
        Words::Plan(asked) => {
            cluster.try_all(&topology).await;
            let (change, loses) = around_the_dead(cluster, &topology, change_for(cluster, asked)?)?;
            let proposal = Proposal { cluster: topology.cluster(), vnodes: topology.vnodes(), epoch: topology.epoch(), change };
            let plan = topology.plan(&proposal, RF_DEFAULT).map_err(|refused| refused.to_string())?;
            cluster.check_majorities(&topology, &proposal.change)?;
            Ok(if is_json { json::plan(&plan, &loses) } else { words::plan(&plan).trim_end().to_owned() + &loses + "\n" })
        }
        Words::Change(_) if topology.index_of(cluster.me).is_none() => hand_on(cluster, text, deadline).await,
        Words::Change(asked) => make_change(cluster, &topology, asked, deadline).await,
    }
}

async fn make_change(cluster: &Rc<Cluster>, topology: &Topology, asked: Asked, deadline: Mono) -> Result<String, String> {
    let is_cancel = asked == Asked::Cancel;
    cluster.try_all(topology).await;
    let change = if is_cancel { way_to_cancel(cluster, topology).await? } else { change_for(cluster, asked)? };
    let (placed, loses) = around_the_dead(cluster, topology, change.clone())?;
    let rate = if let Change::Rate(work, _) = change { Some(work) } else { None };
    // Nothing else is cancelled than what was under way when it was asked for.
    let meant: Vec<Move> = takeover::moves(topology).collect();
    let is_meant = |ours: &Topology| !is_cancel || meant.iter().any(|of| is_under_way(ours, of)) || meant.is_empty();
    let change = |ours: &Topology| match is_meant(ours) {
        true => {
            change.newcomers().iter().try_for_each(|spec| check_newcomer(cluster, ours, spec))?;
            cluster.check_majorities(ours, &placed)?;
            Ok(Some(placed.clone()))
        }
        false => Ok(None),
    };
    let after = cluster.propose(change, deadline).await?;
    if let Some(work) = rate {
        return Ok(format!("epoch {}: {}", after.epoch(), work.show(after.rate(work))));
    }
    let moving = after.moving().len();
    Ok(match moving {
        _ if is_cancel => {
            let kept = newcomers_of(topology).filter(|node| after.index_of(*node).is_some());
            let kept = kept.map(|node| format!("; node {node} has data and stays a member until `cluster leave {node}`"));
            let short = match (after.short_vnodes(), copies::GRACE.as_secs()) {
                (0, _) => String::new(),
                (vnodes, seconds) => format!("; {vnodes} vnodes lack a copy, and get it in {seconds} s unless another change begins"),
            };
            format!("epoch {}: what has not moved stays where it is{}{short}", after.epoch(), String::from_iter(kept))
        }
        0 => format!("epoch {}: done, nothing has to move{loses}", after.epoch()),
        _ => format!("epoch {}: {moving} vnodes move; `cluster status` shows how far they are{loses}", after.epoch()),
    })
}

/// The change as it is proposed while some nodes are down, and the end of a sentence about what that costs.
fn around_the_dead(cluster: &Cluster, topology: &Topology, change: Change) -> Result<(Change, String), String> {
    let avoids = !Planted::PlacesOnDead.is_in(cluster.planted) && !Planted::MajorityNotAsked.is_in(cluster.planted);
    let down = Vec::from_iter(topology.nodes().iter().map(|node| node.spec.id).filter(|node| avoids && !cluster.is_alive(*node)));
    let (names, loses) = (Vec::from_iter(down.iter().map(u64::to_string)).join(", "), words::loses(topology, &change));
    let around = change.clone().around(Outage { down, has_singles: cluster.ring.has_singles() });
    let after = |change: &Change| {
        topology.apply(&Proposal {
            cluster: topology.cluster(),
            vnodes: topology.vnodes(),
            epoch: topology.epoch(),
            change: change.clone(),
        })
    };
    match (around != change).then(|| (after(&around), after(&change))) {
        // The lack of a majority is the better reason.
        Some((Err(_), _)) => cluster.check_majorities(topology, &change).map(|()| (around, loses)),
        Some((placed, usual)) if placed != usual => Ok((around, format!("{loses}; {AVOIDED} ({names}); rebalance if they come back"))),
        _ => Ok((around, loses)),
    }
}

async fn way_to_cancel(cluster: &Cluster, topology: &Topology) -> Result<Change, String> {
    for newcomer in newcomers_of(topology) {
        if way_to_cancel_join(cluster, newcomer).await? != Change::Cancel {
            return Ok(Change::CancelKeepingNewcomer);
        }
    }
    Ok(Change::Cancel)
}

/// A group changes its voters before its vnode flips. So a joining node that owns nothing may have a vote that its group needs.
async fn way_to_cancel_join(cluster: &Cluster, newcomer: u64) -> Result<Change, String> {
    let Some(first) = &cluster.watcher else {
        return Ok(Change::Cancel);
    };
    cluster.io.within(GROUPS_HEARD_MAX, first.hear_all()).await;
    let mut watchers = [first.others(), vec![first.clone()]].concat();
    watchers.retain(|watcher| watcher.nodes.placement().is_some_and(|it| it.newcomers().any(|node| node == newcomer)));
    cluster.io.within(GROUPS_HEARD_MAX, all(watchers.iter().map(|watcher| watcher.hear_all()).collect())).await;
    if watchers.iter().any(|watcher| watcher.has_data_at(newcomer) == Some(true)) {
        return Ok(Change::CancelKeepingNewcomer);
    }
    for watcher in watchers.iter().filter(|it| !it.is_unfounded() && it.has_data_at(newcomer).is_none()) {
        let placement = watcher.nodes.placement().filter(|it| watcher.leader().is_none() || watcher.has_new_voters(it));
        if let Some(down) =
            placement.and_then(|it| it.destination.iter().copied().find(|node| *node != newcomer && !cluster.is_alive(*node)))
        {
            let name = name_of(watcher.group());
            return Err(format!(
                "refused: nodes {down}, {newcomer} are down, and this change could leave {name} without a live majority; start one of \
                 them again first"
            ));
        }
    }
    Ok(Change::Cancel)
}

/// Goes on without nodes that never come back. Nobody but this node decides it, so all others must be there, and these must not.
async fn go_on_without(cluster: &Rc<Cluster>, lost: &[u64], is_plan: bool) -> Result<String, String> {
    let topology = cluster.topology();
    if topology.index_of(cluster.me).is_none() || !topology.is_founded() {
        return Err("this node is no member of the cluster; ask one that is".to_owned());
    }
    if let Some(id) = lost.iter().copied().find(|id| topology.index_of(*id).is_none()) {
        return Err(Refused::UnknownNode { id }.to_string());
    }
    if let Some(node) = lost.iter().find(|node| **node == cluster.me || !cluster.is_gone(**node)) {
        return Err(format!("node {node} is there; only nodes that are gone for good can be given up"));
    }
    let others = topology.nodes().iter().map(|node| node.spec.id).filter(|node| !lost.contains(node));
    if let Some(away) = others.clone().find(|node| !cluster.is_alive(*node)) {
        return Err(format!("node {away} does not answer either: start it first, or name it too if it is lost"));
    }
    let (next, damage) = topology.without(lost, cluster.me, cluster.planted).map_err(|refused| refused.to_string())?;
    let left: Vec<String> = others.map(|node| node.to_string()).collect();
    if is_plan {
        return Ok(format!("nodes left: {}\n{damage}\n", left.join(", ")));
    }
    let next = Arc::new(next);
    if !cluster.use_topology(&next).await || cluster.epoch() != next.epoch() {
        return Err("this node could not take the new topology into use; look at its standard error, and ask again".to_owned());
    }
    cluster.tell_topology(&topology);
    Ok(format!("epoch {}: the cluster goes on with nodes {}; {damage}", next.epoch(), left.join(", ")))
}

impl Cluster {
    /// A node that was started to join asks until it is let in, or until it is told that it never will be.
    pub(crate) async fn ask_in(self: &Rc<Cluster>) {
        while !self.io.is_shutting_down() && !self.is_closing() && self.topology().index_of(self.me).is_none() {
            // Gossip knows the ports that were bound.
            if let Some(spec) = self.ring.known_specs().into_iter().find(|spec| spec.id == self.me) {
                match hand_on(self, &words::join_words(&spec), self.io.now().plus(HANDED_MAX)).await {
                    Ok(said) => self.node.warn(&format!("this node joins the cluster: {said}")),
                    Err(why) => self.notice(0, "not let in", || format!("this node is not let into the cluster yet: {why}")),
                }
            }
            self.io.sleep(ASK_IN_EVERY).await;
        }
    }
}

/// Has a member carry words out.
async fn hand_on(cluster: &Rc<Cluster>, words: &str, deadline: Mono) -> Result<String, String> {
    let deadline = deadline.min(cluster.io.now().plus(HANDED_MAX));
    let Some(node) = cluster.any_other() else { return Err("no member of the cluster can be reached".to_owned()) };
    let question = MoveMessage::Words(words.to_owned());
    match cluster.requests.ask_move(cluster, At { node, core: 0 }, &question, deadline).await {
        Some(MoveMessage::Said(said)) => said,
        _ => Err(format!("node {node} did not answer; the change may still happen")),
    }
}

impl Cluster {
    /// The change leaves a live majority everywhere. A newcomer counts as up once gossip has heard of it.
    pub(crate) fn check_majorities(&self, ours: &Topology, change: &Change) -> Result<(), String> {
        if Planted::MajorityNotAsked.is_in(self.planted) {
            return Ok(());
        }
        let is_known = |node| if ours.index_of(node).is_some() { !self.links.is_connecting(node) } else { !self.ring.is_unheard_of(node) };
        majorities::check(ours, change, |node| self.is_alive(node) && is_known(node))
    }
}

/// The change that is asked for. Everybody will try to reach a new node where it is said to be, so that has to be an address.
fn change_for(cluster: &Cluster, asked: Asked) -> Result<Change, String> {
    let change = asked.change(cluster)?;
    let addresses = || change.newcomers().iter().flat_map(|spec| [&spec.native, &spec.gossip]);
    if let Some(bad) = addresses().find(|address| address.parse::<SocketAddr>().is_err()) {
        return Err(format!("`{bad}` is no address of a machine and a port"));
    }
    Ok(change)
}

/// Who is to come knows the cluster's version, as gossip says.
fn check_newcomer(cluster: &Cluster, ours: &Topology, spec: &NodeSpec) -> Result<(), String> {
    match cluster.ring.version_of_all([spec.id]) {
        version if version >= ours.version() => Ok(()),
        _ if !cluster.ring.is_known_to_gossip(spec.id) => Err(format!(
            "node {} is not known to gossip here, and the cluster is at version {}, which it has to know: start it, then ask again",
            spec.id,
            ours.version()
        )),
        version => Err(format!(
            "node {} is known to know version {version}, and the cluster is at version {}: start a later program there",
            spec.id,
            ours.version()
        )),
    }
}

impl words::Names for Cluster {
    fn members(&self) -> Vec<NodeSpec> {
        self.topology().nodes().iter().map(|node| node.spec.clone()).collect()
    }

    fn heard(&self) -> Vec<NodeSpec> {
        self.ring.known_specs()
    }

    fn namespace(&self, name: &str) -> Result<(NamespaceId, u8), String> {
        match self.namespaces().by_name(name) {
            None => Err("no namespace of that name".to_owned()),
            Some(row) if self.is_strict(row.id) => {
                Err("strict namespaces share their replicas: say ringkv cluster replicas 3|5".to_owned())
            }
            Some(row) => Ok((row.id, row.replicas)),
        }
    }

    fn removed(&self) -> Vec<NamespaceId> {
        self.topology().resized().filter(|id| self.namespaces().is_removed(*id)).collect()
    }
}
