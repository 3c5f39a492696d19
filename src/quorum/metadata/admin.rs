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
    /// Answers a client's words.
    pub async fn answer_words(self: &Rc<Cluster>, ticket: &Ticket, words: &str, deadline: Mono) {
        match self.say_words(words, deadline).await {
            Ok(text) => self.answer(ticket, &Reply::Text(&text)),
            Err(why) => self.fail(ticket, ErrorCode::Failed, &why),
        }
    }

    /// Answers a node that is no member.
    pub(crate) fn carry_out_words(self: &Rc<Cluster>, ticket: Ticket, words: String) {
        if self.topology().index_of(self.me).is_none() {
            return self.refuse_peer(&ticket, Refusal::NotReplica);
        }
        if !self.admit.begin() {
            return self.refuse_peer(&ticket, Refusal::Overloaded);
        }
        let cluster = self.clone();
        drop(self.io.spawn(Class::Foreground, async move {
            let mut said = cluster.say_words(&words, cluster.io.now().plus(HANDED_MAX)).await;
            let (Ok(text) | Err(text)) = &mut said;
            while text.len() > WORDS_BYTES_MAX {
                text.pop();
            }
            cluster.answer_move(&ticket, &MoveMessage::Said(said));
            cluster.admit.end();
        }));
    }

    async fn say_words(self: &Rc<Cluster>, text: &str, deadline: Mono) -> Result<String, String> {
        let (topology, is_json) = (self.topology(), text.starts_with(words::AS_JSON));
        match words::parse(text)? {
            Words::Status => Ok(status::nodes(self, is_json, deadline).await),
            Words::Databases => status::databases(self, is_json, deadline).await,
            Words::Partitions => Ok(status::partitions(self, is_json).await),
            Words::CanStop(stopping) => {
                self.try_all(&topology).await;
                can_stop::judge(self, &stopping, deadline).await?.show(is_json)
            }
            Words::Topology => {
                let mut bytes = Vec::new();
                topology_codec::encode(&topology, &mut bytes);
                Ok(bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
                    _ = write!(text, "{byte:02x}");
                    text
                }))
            }
            Words::Care { word, is_here: true } => Ok(care::at_this_node(self, word, &format!("node {}", self.me))),
            Words::Care { word, is_here: false } => care::at_all_nodes(self, word, deadline).await,
            Words::Rates => Ok(Work::ALL.map(|work| work.show(topology.rate(work))).join("\n")),
            Words::Lost { nodes, is_plan } => self.go_on_without(&nodes, is_plan).await,
            Words::Repair => {
                self.compare_anew();
                let others = (0..self.mailbox.cores()).filter(|&core| core != usize::from(self.core()));
                for core in others {
                    while !self.mailbox.has_room_for_connections(core) {
                        if self.io.now() >= deadline {
                            return Err(format!("core {core} has more to do than it can be told of; say it again"));
                        }
                        self.io.sleep(ROOM_EVERY).await;
                    }
                    self.mailbox.send(core, Mail::CompareAnew);
                }
                Ok(format!(
                    "this node's comparisons, which are always on, begin anew with everybody; {} places differed when pairs were compared \
                     last",
                    self.node.figure("repair_differing")
                ))
            }
            Words::Plan(asked) => {
                self.try_all(&topology).await;
                let (change, loses) = self.around_the_dead(&topology, self.change(asked)?)?;
                let proposal = Proposal { cluster: topology.cluster(), vnodes: topology.vnodes(), epoch: topology.epoch(), change };
                let plan = topology.plan(&proposal, RF_DEFAULT).map_err(|refused| refused.to_string())?;
                self.check_majorities(&topology, &proposal.change)?;
                Ok(if is_json { json::plan(&plan, &loses) } else { words::plan(&plan).trim_end().to_owned() + &loses + "\n" })
            }
            Words::Change(_) if topology.index_of(self.me).is_none() => self.hand_on(text, deadline).await,
            Words::Change(asked) => self.make_change(&topology, asked, deadline).await,
        }
    }

    async fn make_change(self: &Rc<Cluster>, topology: &Topology, asked: Asked, deadline: Mono) -> Result<String, String> {
        let is_cancel = asked == Asked::Cancel;
        self.try_all(topology).await;
        let change = if is_cancel { self.way_to_cancel(topology).await? } else { self.change(asked)? };
        let (placed, loses) = self.around_the_dead(topology, change.clone())?;
        let rate = if let Change::Rate(work, _) = change { Some(work) } else { None };
        // Nothing else is cancelled than what was under way when it was asked for.
        let meant: Vec<Move> = takeover::moves(topology).collect();
        let is_meant = |ours: &Topology| !is_cancel || meant.iter().any(|of| is_under_way(ours, of)) || meant.is_empty();
        let change = |ours: &Topology| match is_meant(ours) {
            true => {
                change.newcomers().iter().try_for_each(|spec| self.check_newcomer(ours, spec))?;
                self.check_majorities(ours, &placed)?;
                Ok(Some(placed.clone()))
            }
            false => Ok(None),
        };
        let after = self.propose(change, deadline).await?;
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
    fn around_the_dead(&self, topology: &Topology, change: Change) -> Result<(Change, String), String> {
        let avoids = !Planted::PlacesOnDead.is_in(self.planted) && !Planted::MajorityNotAsked.is_in(self.planted);
        let down = Vec::from_iter(topology.nodes().iter().map(|node| node.spec.id).filter(|node| avoids && !self.is_alive(*node)));
        let (names, loses) = (Vec::from_iter(down.iter().map(u64::to_string)).join(", "), words::loses(topology, &change));
        let around = change.clone().around(Outage { down, has_singles: self.has_singles() });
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
            Some((Err(_), _)) => self.check_majorities(topology, &change).map(|()| (around, loses)),
            Some((placed, usual)) if placed != usual => Ok((around, format!("{loses}; {AVOIDED} ({names}); rebalance if they come back"))),
            _ => Ok((around, loses)),
        }
    }

    async fn way_to_cancel(&self, topology: &Topology) -> Result<Change, String> {
        for newcomer in newcomers_of(topology) {
            if self.way_to_cancel_join(newcomer).await? != Change::Cancel {
                return Ok(Change::CancelKeepingNewcomer);
            }
        }
        Ok(Change::Cancel)
    }

    /// A group changes its voters before its vnode flips. So a joining node that owns nothing may have a vote that its group needs.
    async fn way_to_cancel_join(&self, newcomer: u64) -> Result<Change, String> {
        let Some(first) = &self.watcher else {
            return Ok(Change::Cancel);
        };
        self.io.within(GROUPS_HEARD_MAX, first.hear_all()).await;
        let mut watchers = [first.others(), vec![first.clone()]].concat();
        watchers.retain(|watcher| watcher.nodes.placement().is_some_and(|it| it.newcomers().any(|node| node == newcomer)));
        self.io.within(GROUPS_HEARD_MAX, all(watchers.iter().map(|watcher| watcher.hear_all()).collect())).await;
        if watchers.iter().any(|watcher| watcher.has_data_at(newcomer) == Some(true)) {
            return Ok(Change::CancelKeepingNewcomer);
        }
        for watcher in watchers.iter().filter(|it| !it.is_unfounded() && it.has_data_at(newcomer).is_none()) {
            let placement = watcher.nodes.placement().filter(|it| watcher.leader().is_none() || watcher.has_new_voters(it));
            if let Some(down) =
                placement.and_then(|it| it.destination.iter().copied().find(|node| *node != newcomer && !self.is_alive(*node)))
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

    /// Finds out which nodes answer. Who has just started takes the others for alive, and the dead among them, too.
    async fn try_all(self: &Rc<Cluster>, topology: &Topology) {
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

    /// Goes on without nodes that never come back. Nobody but this node decides it, so all others must be there, and these must not.
    async fn go_on_without(self: &Rc<Cluster>, lost: &[u64], is_plan: bool) -> Result<String, String> {
        let topology = self.topology();
        if topology.index_of(self.me).is_none() || !topology.is_founded() {
            return Err("this node is no member of the cluster; ask one that is".to_owned());
        }
        if let Some(id) = lost.iter().copied().find(|id| topology.index_of(*id).is_none()) {
            return Err(Refused::UnknownNode { id }.to_string());
        }
        if let Some(node) = lost.iter().find(|node| **node == self.me || !self.is_gone(**node)) {
            return Err(format!("node {node} is there; only nodes that are gone for good can be given up"));
        }
        let others = topology.nodes().iter().map(|node| node.spec.id).filter(|node| !lost.contains(node));
        if let Some(away) = others.clone().find(|node| !self.is_alive(*node)) {
            return Err(format!("node {away} does not answer either: start it first, or name it too if it is lost"));
        }
        let (next, damage) = topology.without(lost, self.me, self.planted).map_err(|refused| refused.to_string())?;
        let left: Vec<String> = others.map(|node| node.to_string()).collect();
        if is_plan {
            return Ok(format!("nodes left: {}\n{damage}\n", left.join(", ")));
        }
        let next = Arc::new(next);
        if !self.use_topology(&next).await || self.epoch() != next.epoch() {
            return Err("this node could not take the new topology into use; look at its standard error, and ask again".to_owned());
        }
        self.tell_topology(&topology);
        Ok(format!("epoch {}: the cluster goes on with nodes {}; {damage}", next.epoch(), left.join(", ")))
    }

    /// A node that was started to join asks until it is let in, or until it is told that it never will be.
    pub(crate) async fn ask_in(self: &Rc<Cluster>) {
        while !self.io.is_shutting_down() && !self.is_closing() && self.topology().index_of(self.me).is_none() {
            // Gossip knows the ports that were bound.
            if let Some(spec) = self.known_specs().into_iter().find(|spec| spec.id == self.me) {
                match self.hand_on(&words::join_words(&spec), self.io.now().plus(HANDED_MAX)).await {
                    Ok(said) => self.node.warn(&format!("this node joins the cluster: {said}")),
                    Err(why) => self.notice(0, "not let in", || format!("this node is not let into the cluster yet: {why}")),
                }
            }
            self.io.sleep(ASK_IN_EVERY).await;
        }
    }

    /// What other nodes refused they may take now, and all pairs are compared again.
    pub fn compare_anew(&self) {
        self.repair.forgive();
    }

    /// Has a member carry words out.
    async fn hand_on(self: &Rc<Cluster>, words: &str, deadline: Mono) -> Result<String, String> {
        let deadline = deadline.min(self.io.now().plus(HANDED_MAX));
        let Some(node) = self.any_other() else { return Err("no member of the cluster can be reached".to_owned()) };
        let question = MoveMessage::Words(words.to_owned());
        match self.requests.ask_move(self, At { node, core: 0 }, &question, deadline).await {
            Some(MoveMessage::Said(said)) => said,
            _ => Err(format!("node {node} did not answer; the change may still happen")),
        }
    }
}

impl Cluster {
    /// The change that is asked for. Everybody will try to reach a new node where it is said to be, so that has to be an address.
    fn change(&self, asked: Asked) -> Result<Change, String> {
        let change = asked.change(self)?;
        let addresses = || change.newcomers().iter().flat_map(|spec| [&spec.native, &spec.gossip]);
        if let Some(bad) = addresses().find(|address| address.parse::<SocketAddr>().is_err()) {
            return Err(format!("`{bad}` is no address of a machine and a port"));
        }
        Ok(change)
    }

    /// Who is to come knows the cluster's version, as gossip says.
    fn check_newcomer(&self, ours: &Topology, spec: &NodeSpec) -> Result<(), String> {
        match self.version_of_all([spec.id]) {
            version if version >= ours.version() => Ok(()),
            _ if !self.is_known_to_gossip(spec.id) => Err(format!(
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

    /// The change leaves a live majority everywhere. A newcomer counts as up once gossip has heard of it.
    pub(crate) fn check_majorities(&self, ours: &Topology, change: &Change) -> Result<(), String> {
        if Planted::MajorityNotAsked.is_in(self.planted) {
            return Ok(());
        }
        let is_known = |node| if ours.index_of(node).is_some() { !self.links.is_connecting(node) } else { !self.is_unheard_of(node) };
        majorities::check(ours, change, |node| self.is_alive(node) && is_known(node))
    }
}

impl words::Names for Cluster {
    fn members(&self) -> Vec<NodeSpec> {
        self.topology().nodes().iter().map(|node| node.spec.clone()).collect()
    }

    fn heard(&self) -> Vec<NodeSpec> {
        self.known_specs()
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
