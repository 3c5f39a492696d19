//! Finds the leader of one group of a cluster's databases, for one core. The first group's watcher also knows the other groups, and has
//! their watchers.
//!
//! From the first use on any core, the group's core listens to the status of each node that has the group, and tells the other cores of
//! changes. The leader is the node that serves in the highest term. This is only a hint: a leader that was deposed answers nothing.
//!
//! A leader may serve the others while this node cannot connect to it, as behind a firewall or with a certificate that has ended. No
//! election mends that, so clients are refused. An old connection may outlive the trouble, so core 0 also dials the leader now and then.

use super::bridge::{DatabasesBridge, name_of};
use super::dial::Unreached;
use super::heard::SharedHeard;
use super::nodes::Nodes;
use super::notice::Notice;
use super::routing::RoutingTable;
use super::stream::Stream;
use super::summary::read_status;
use super::view::{DatabasesView, PartitionView, ReplicaView, SpreadView};
use ringkv_base::limits::DATABASES;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_io::executor::signal::{Either, Signal, either};
use ringkv_io::{Class, Io};
use ringkv_wire::relay::{Disk, Purpose, Status};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use super::heard::Leader;

/// A replica sends small changes of its status at most this often.
pub const STATUS_EVERY: Duration = Duration::from_millis(250);
/// A replica counts as missing if its first status takes this long.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// New clients are not sent to a replica after this long without a sign of life.
const LATE_AFTER: Duration = STATUS_EVERY.saturating_mul(3);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Clients are refused once a majority has been missing for this long: a restart of a replica takes less.
const MISSING_MAX: Duration = Duration::from_secs(1);
/// Clients wait so long for an election, and for the new leader to read its log.
const ELECTION_MAX: Duration = Duration::from_secs(15);
/// Clients are refused once a node that runs has taken no connection for this long. A leader that has died is known to be gone by then.
const BLOCKED_MAX: Duration = SILENT_AFTER.saturating_add(Duration::from_millis(500));
/// How often core 0 dials the leader. In a cluster of more than `PROBING_NODES` nodes, each node dials less often.
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBING_NODES: usize = 50;

pub struct LeaderWatcher {
    pub io: Io,
    pub nodes: Nodes,
    pub bridge: Arc<DatabasesBridge>,
    heard: Arc<SharedHeard>,
    /// This core's copies of what requests need.
    leader: Cell<Option<Leader>>,
    routing: RefCell<Option<Rc<RoutingTable>>>,
    stage: Cell<Stage>,
    is_watching: Cell<bool>,
    is_awaited: Cell<bool>,
    was_out: Cell<bool>,
    /// Raised when the leader or the stage changes, and again and again while there is no leader.
    pub changed: Signal,
    others: RefCell<BTreeMap<GroupId, Rc<LeaderWatcher>>>,
}

/// What the routing table says of a group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    InUse,
    Ending,
    Ended,
}

impl LeaderWatcher {
    fn new(nodes: Nodes, bridge: &Arc<DatabasesBridge>, stage: Stage) -> Rc<LeaderWatcher> {
        let watcher = Rc::new(LeaderWatcher {
            io: nodes.switch.io.clone(),
            heard: bridge.heard(nodes.group()),
            was_out: Cell::new(nodes.group() == FIRST),
            nodes,
            bridge: bridge.clone(),
            leader: Cell::new(None),
            routing: RefCell::default(),
            stage: Cell::new(stage),
            is_watching: Cell::new(false),
            is_awaited: Cell::new(false),
            changed: Signal::new(),
            others: RefCell::default(),
        });
        watcher.refresh();
        watcher
    }

    pub(crate) fn first(nodes: Nodes, bridge: &Arc<DatabasesBridge>) -> Rc<LeaderWatcher> {
        let first = LeaderWatcher::new(nodes, bridge, Stage::InUse);
        drop(first.io.spawn(Class::Foreground, first.clone().keep_looking()));
        first
    }

    pub fn group(&self) -> GroupId {
        self.nodes.group()
    }

    /// For the first group's watcher: that of any group. It watches that group from now on.
    pub fn of(self: &Rc<LeaderWatcher>, group: GroupId) -> Rc<LeaderWatcher> {
        let watcher = self.get(group);
        watcher.begin();
        watcher
    }

    pub(crate) fn get(self: &Rc<LeaderWatcher>, group: GroupId) -> Rc<LeaderWatcher> {
        debug_assert_eq!(self.group(), FIRST);
        let new = || LeaderWatcher::new(self.nodes.of_group(group), &self.bridge, self.stage_of(group));
        if group == FIRST { self.clone() } else { self.others.borrow_mut().entry(group).or_insert_with(new).clone() }
    }

    /// For the first group's watcher: the last routing table that a leader has sent, perhaps before this node started.
    #[inline]
    pub fn routing(&self) -> Option<Rc<RoutingTable>> {
        self.routing.borrow().clone()
    }

    /// For the first group's watcher: the leader's table of this moment. It waits no longer than `routing` lags. None: no leader
    /// answers in that time, or no database is spread.
    pub async fn ask_routing(&self) -> Option<RoutingTable> {
        let node = self.leader()?.node;
        let asked = async { read_status(self.nodes.open(node, &Purpose::Status).await.ok()?.receive().await?).ok()?.1?.routing };
        self.io.within(STATUS_EVERY, asked).await?
    }

    /// For the first group's watcher: those of all other groups that are known to exist.
    pub fn others(self: &Rc<LeaderWatcher>) -> Vec<Rc<LeaderWatcher>> {
        self.routing().iter().flat_map(|routing| &routing.groups).map(|group| self.of(*group)).collect()
    }

    /// For the first group's watcher: raises `DatabasesBridge::exposures`.
    pub fn count_exposure(self: &Rc<LeaderWatcher>, group: GroupId) {
        self.get(group).heard.exposures.fetch_add(1, Ordering::Release);
    }

    fn stage_of(&self, group: GroupId) -> Stage {
        match self.routing() {
            Some(routing) if routing.ended.contains(&group) => Stage::Ended,
            Some(routing) if routing.ending.contains(&group) => Stage::Ending,
            _ => Stage::InUse,
        }
    }

    /// For the first group's watcher: whether a group is known to have ended.
    pub fn has_ended(&self, group: GroupId) -> bool {
        self.stage_of(group) == Stage::Ended
    }

    /// Whether this group is to end, or has.
    #[inline]
    pub fn is_ending(&self) -> bool {
        self.stage.get() != Stage::InUse
    }

    /// Takes over what the group's core has found.
    pub(crate) fn refresh(&self) {
        let heard = self.heard.get();
        if self.routing().as_deref() != heard.routing.as_deref() {
            self.routing.replace(heard.routing.as_deref().cloned().map(Rc::new));
            for (group, other) in self.others.borrow().iter() {
                if other.stage.replace(self.stage_of(*group)) != other.stage.get() {
                    other.changed.raise();
                }
            }
        }
        if self.leader.replace(heard.leader) != heard.leader {
            self.changed.raise();
        }
    }

    fn begin(self: &Rc<LeaderWatcher>) {
        if self.is_awaited.replace(true) {
            return;
        }
        self.begin_watching();
        // The first client of a cluster that is starting gets its full time to wait.
        self.heard.update(|heard| {
            if !std::mem::replace(&mut heard.is_awaited, true) {
                heard.last_seen = Some((self.io.now(), self.io.now()));
            }
        });
    }

    /// Watches the replicas without a client, and tries again and again whether the leader takes new connections.
    pub fn begin_probing(self: &Rc<LeaderWatcher>) {
        self.begin_watching();
        drop(self.io.spawn(Class::Foreground, self.clone().keep_probing()));
    }

    async fn keep_probing(self: Rc<LeaderWatcher>) {
        loop {
            if let Some(Leader { node, .. }) = self.leader().filter(|leader| leader.node != self.nodes.me()) {
                self.note_dial(node, self.io.now(), self.nodes.switch.probe(node).await.err());
            }
            let nodes = self.nodes.placement().map_or(1, |placement| placement.nodes.len());
            self.io.sleep(PROBE_EVERY * nodes.div_ceil(PROBING_NODES).max(1) as u32).await;
        }
    }

    /// Remembers whether the way to a node is blocked.
    fn note_dial(&self, node: u64, began: Mono, failure: Option<Unreached>) {
        let has_address = self.nodes.switch.network.address(node).is_some();
        self.heard.update(|heard| {
            let since = heard.blocked.remove(&node).map_or(began, |(since, _)| since);
            if has_address && let Some(why @ (Unreached::Blocked | Unreached::Tls)) = failure {
                heard.blocked.insert(node, (since, why));
            }
        });
    }

    /// Why this node cannot connect to a leader that serves others.
    pub fn why_blocked(&self) -> Option<String> {
        let now = self.io.now();
        let may_lead = |node: u64| match self.leader() {
            Some(leader) => leader.node == node,
            // A hand-over between two nodes that answer takes less.
            None => {
                self.heard.get().last_seen.is_some_and(|(led, _)| now.since(led) > MISSING_MAX)
                    && self.heard.get().said.values().flatten().flatten().any(|status| status.has_leader)
            }
        };
        let blocked = &self.heard.get().blocked;
        let (node, (_, why)) = blocked.iter().find(|(node, (since, _))| now.since(*since) > BLOCKED_MAX && may_lead(**node))?;
        let hint = if *why == Unreached::Tls { "TLS fails; check the certificates of both" } else { "check the network between them" };
        Some(format!("this node cannot connect to node {node}, which runs and has the databases: {hint}"))
    }

    /// Whether other nodes probably reach a leader that this node does not: some replicas run and take none of its connections,
    /// and either a replica hears a leader, or they are a majority and no other node can tell.
    pub fn is_led_elsewhere(&self) -> bool {
        let heard = self.heard.get();
        let (said, blocked, now) = (&heard.said, &heard.blocked, self.io.now());
        let is_blocked = |node: u64| blocked.get(&node).is_some_and(|(since, _)| now.since(*since) > BLOCKED_MAX);
        if said.values().flatten().flatten().any(|status| status.has_leader) {
            return blocked.keys().any(|node| is_blocked(*node));
        }
        let has_witness = said.iter().any(|(node, said)| *node != self.nodes.me() && matches!(said, Some(Ok(_))));
        !has_witness && self.nodes.placement().is_some_and(|placement| placement.most_owners(is_blocked))
    }

    /// The leader, if it takes no new connections of this node, and this node knows of no fault of its own.
    pub fn blocked_leader(&self) -> Option<u64> {
        self.leader().filter(|_| self.why_blocked().is_some() && self.nodes.why_refused().is_none()).map(|leader| leader.node)
    }

    fn is_on_its_core(&self) -> bool {
        self.nodes.switch.core_of(self.group()) == self.nodes.switch.core()
    }

    pub(crate) fn begin_watching(self: &Rc<LeaderWatcher>) {
        if self.is_watching.replace(true) {
            return;
        }
        self.heard.update(|heard| _ = heard.last_seen.get_or_insert((self.io.now(), self.io.now())));
        let switch = &self.nodes.switch;
        if self.is_on_its_core() { self.look() } else { (switch.post)(switch.core_of(self.group()), Notice::Watch(self.group())) }
    }

    /// One task of the first group's watcher does this for all.
    async fn keep_looking(self: Rc<LeaderWatcher>) {
        loop {
            self.io.tick(LOOK_EVERY).await;
            for watcher in self.others.borrow().values().chain([&self]).filter(|watcher| watcher.is_watching.get()) {
                if watcher.is_on_its_core() {
                    watcher.look();
                }
                if watcher.leader().is_none() {
                    watcher.changed.raise();
                }
            }
        }
    }

    /// The nodes to watch.
    fn holders(&self) -> BTreeSet<u64> {
        self.nodes.placement().filter(|_| self.stage.get() != Stage::Ended).map(|placement| placement.holders()).unwrap_or_default()
    }

    fn look(self: &Rc<LeaderWatcher>) {
        for node in self.holders().into_iter().filter(|node| !self.heard.get().said.contains_key(node)) {
            self.heard.update(|heard| heard.said.insert(node, None));
            drop(self.io.spawn(Class::Control, self.clone().watch(node)));
        }
        self.judge(false);
    }

    async fn watch(self: Rc<LeaderWatcher>, node: u64) {
        while self.holders().contains(&node) {
            let began = self.io.now();
            let why = match self.nodes.open(node, &Purpose::Status).await {
                Ok(stream) => {
                    self.listen(node, stream).await;
                    Unreached::Silent
                }
                Err(why) => {
                    self.note_dial(node, began, Some(why));
                    why
                }
            };
            // This node's replica begins a new life when it stops leading, and is not missing for that.
            let restarts = node == self.nodes.me() && matches!(self.said_by(node), Some(Ok(status)) if status.has_leader);
            self.heard.update(|heard| heard.said.insert(node, (!restarts).then_some(Err(why))));
            self.judge(false);
            if !restarts {
                self.io.sleep(LOOK_EVERY).await;
            }
        }
        self.heard.update(|heard| (heard.said.remove(&node), heard.heard_at.remove(&node)));
    }

    /// Takes a node's status until the stream ends, or the node has nothing to do with the group any more.
    async fn listen(&self, node: u64, mut stream: Stream) -> Option<()> {
        let (mut routing, mut serves, mut due) = (Arc::<RoutingTable>::default(), false, Some(self.io.now().plus(SILENT_AFTER)));
        while serves || self.holders().contains(&node) {
            let Either::One(frame) = either(stream.receive(), self.io.tick(LOOK_EVERY)).await else {
                match due {
                    Some(due) => (self.io.now() < due).then_some(())?,
                    None if self.nodes.switch.is_late(node) => _ = self.heard.update(|heard| heard.heard_at.remove(&node)),
                    None => _ = self.heard.update(|heard| heard.heard_at.insert(node, self.io.now())),
                }
                continue;
            };
            let (status, mut summary) = read_status(frame?).ok()?;
            (serves, due) = (status.serves, None);
            routing = summary.as_mut().and_then(|summary| summary.routing.take()).map_or(routing, Arc::new);
            let from = Leader { term: status.term, node };
            let is_newest = self.leader().is_none_or(|leader| leader <= from);
            let has_new_routing = self.heard.update(|heard| {
                if let Some(summary) = summary.filter(|_| is_newest) {
                    heard.summary = Some((from, summary));
                }
                heard.heard_at.insert(node, self.io.now());
                // A stream opens without an answer, so only its first status shows that the way is free.
                if !matches!(heard.said.insert(node, Some(Ok(status))), Some(Some(Ok(_)))) {
                    heard.blocked.remove(&node);
                }
                serves && is_newest && heard.routing.replace(routing.clone()).is_none_or(|last| !Arc::ptr_eq(&last, &routing))
            });
            self.judge(has_new_routing);
        }
        None
    }

    /// Whether a node with the databases answers in time. This notices a frozen or cut-off node sooner than an election does.
    pub fn hears(&self, node: u64) -> bool {
        node == self.nodes.me() || self.heard.get().heard_at.get(&node).is_some_and(|at| self.io.now().since(*at) <= LATE_AFTER)
    }

    fn said_by(&self, node: u64) -> Option<Result<Status, Unreached>> {
        self.heard.get().said.get(&node).cloned().flatten()
    }

    /// Whether a node has a log of the group. None: it does not answer.
    pub fn has_data_at(&self, node: u64) -> Option<bool> {
        Some(self.said_by(node)?.ok()?.has_data())
    }

    /// Whether a leader is known, or all replicas were asked for one.
    pub fn has_looked(&self) -> bool {
        self.leader().is_some() || self.holders().into_iter().all(|node| self.said_by(node).is_some())
    }

    /// Whether a replica is known not to answer.
    pub fn is_missing(&self, node: u64) -> bool {
        matches!(self.said_by(node), Some(Err(_)))
    }

    fn is_stuck(&self, node: u64) -> bool {
        matches!(self.said_by(node), Some(Ok(Status { disk: Disk::Stuck, .. })))
    }

    /// Whether enough owners answer for an election, and can store a vote. Those that were killed under `interval` vote only if all answer.
    fn has_voters(&self, placement: &Placement) -> bool {
        let can_store = |node| !self.is_missing(node) && !self.is_stuck(node);
        let votes = |node| can_store(node) && !matches!(self.said_by(node), Some(Ok(Status { is_in_doubt: true, .. })));
        placement.most_owners(votes) || placement.most_owners(can_store) && placement.owners.iter().all(|node| !self.is_missing(*node))
    }

    /// On the group's core: finds the leader, and tells all cores of a change.
    fn judge(&self, has_new_routing: bool) {
        let serving = |(node, said): (&u64, &Option<Result<Status, Unreached>>)| match said {
            Some(Ok(status)) if status.serves => Some(Leader { term: status.term, node: *node }),
            _ => None,
        };
        let (leader, now) = (self.heard.get().said.iter().filter_map(serving).max(), self.io.now());
        let has_majority = self.nodes.placement().is_none_or(|placement| self.has_voters(&placement));
        let switch = &self.nodes.switch;
        let last = self.heard.update(|heard| {
            let (led, majority) = heard.last_seen.unwrap_or((now, now));
            // Clients are refused during an outage, so that time does not count against the election that follows it. A shorter gap counts:
            // a leader that resigns is missing for a moment, and each next one may resign too.
            let is_outage = !has_majority && now.since(majority) > MISSING_MAX;
            let led = if leader.is_some() || heard.leader.is_some() || is_outage { now } else { led };
            heard.last_seen = Some((led, if has_majority { now } else { majority }));
            heard.is_awaited |= leader.is_some();
            // Only the leader and missing nodes are dialled again.
            let is_dialled = |node| matches!(heard.said.get(&node), Some(Some(Err(_)))) || leader.is_some_and(|it| it.node == node);
            heard.blocked.retain(|node, _| is_dialled(*node) && switch.network.is_alive(*node));
            std::mem::replace(&mut heard.leader, leader)
        });
        if last != leader || has_new_routing {
            self.tell_cores();
        }
    }

    fn tell_cores(&self) {
        let switch = &self.nodes.switch;
        self.refresh();
        for core in (0..switch.cores).filter(|core| *core != switch.core()) {
            (switch.post)(core, Notice::Changed(self.group()));
        }
    }

    /// For the first group's watcher: all cores use this table until a leader is heard.
    pub fn assume(self: &Rc<LeaderWatcher>, routing: RoutingTable) {
        self.heard.update(|heard| _ = heard.routing.get_or_insert_with(|| Arc::new(routing)));
        self.tell_cores();
        self.others();
    }

    /// The leader, as far as this core knows now.
    #[inline]
    pub fn leader(&self) -> Option<Leader> {
        self.leader.get()
    }

    /// No leader is to be expected soon.
    pub fn is_down(&self) -> bool {
        let is_late = |(led, majority)| self.io.now().since(led) > ELECTION_MAX || self.io.now().since(majority) > MISSING_MAX;
        let is_gone = || self.stage.get() == Stage::Ended || self.heard.get().last_seen.is_some_and(is_late);
        self.leader().is_none() && (is_gone() || self.why_blocked().is_some())
    }

    /// Waits for a leader, unless the databases are down.
    pub async fn find(self: &Rc<LeaderWatcher>) -> Option<Leader> {
        self.begin();
        self.changed.until(|| self.leader().is_some() || self.is_down()).await;
        self.leader()
    }

    /// For the first group's watcher: whether any group has a leader.
    #[inline]
    pub fn has_any_leader(self: &Rc<LeaderWatcher>) -> bool {
        self.leader().is_some() || self.others().iter().any(|other| other.leader().is_some())
    }

    /// Waits until that is so. False: the first group is down, and no other has a leader.
    pub async fn find_any(self: &Rc<LeaderWatcher>) -> bool {
        self.begin();
        self.changed.until(|| self.has_any_leader() || self.is_down()).await;
        self.has_any_leader()
    }

    /// As `find`, and waits until every holder was tried.
    pub async fn hear_all(self: &Rc<LeaderWatcher>) {
        self.find().await;
        while self.heard.get().said.values().any(Option::is_none) {
            self.io.sleep(LOOK_EVERY).await;
        }
    }

    /// The group does not exist yet: a majority of its owners has no data of it.
    pub fn is_unfounded(&self) -> bool {
        let is_empty = |node| self.has_data_at(node) == Some(false);
        let has_data = self.heard.get().said.values().flatten().flatten().any(Status::has_data);
        !has_data && self.nodes.placement().is_none_or(|placement| placement.most_owners(is_empty))
    }

    /// Whether some replica has the voters that `placement` is on its way to.
    pub fn has_new_voters(&self, placement: &Placement) -> bool {
        self.heard.get().said.values().flatten().flatten().any(|status| status.settled_epoch >= placement.since)
    }

    /// Whether the databases' vnode may flip: the group has the members that `placement` is on its way to, or there is no group.
    pub fn has_moved(self: &Rc<LeaderWatcher>, placement: &Placement) -> bool {
        self.begin();
        let is_settled = |status: &Status| status.settled_epoch >= placement.since;
        // A newcomer says so itself, since it may have lost its disk.
        let have_all = placement.newcomers().all(|node| matches!(self.said_by(node), Some(Ok(status)) if is_settled(&status)));
        let said = &self.heard.get().said;
        // A replica that does not know of the move yet may still found the group.
        let stays_unfounded = self.is_unfounded() && said.values().flatten().flatten().all(|status| status.epoch >= placement.since);
        have_all && self.has_new_voters(placement) || stays_unfounded
    }

    /// Why there is no leader, for people.
    pub fn trouble(&self) -> String {
        self.trouble_of_any().replacen("the databases", &name_of(self.group()), 1)
    }

    fn trouble_of_any(&self) -> String {
        let Some(placement) = self.nodes.placement() else { return "the cluster waits for its founders".to_owned() };
        if let Some(why) = self.nodes.why_refused().or_else(|| self.why_blocked()) {
            return why;
        }
        let missing = listed(placement.holders().into_iter().filter(|node| self.is_missing(*node)));
        let stuck = listed(placement.holders().into_iter().filter(|node| self.is_stuck(*node)));
        let is_damaged = |node: &u64| matches!(self.said_by(*node), Some(Ok(Status { is_damaged: true, .. })));
        let damaged = listed(placement.holders().into_iter().filter(is_damaged));
        match () {
            () if self.is_unfounded() => "the databases begin when all nodes run".to_owned(),
            () if !stuck.is_empty() => format!("the databases need a majority whose disks answer; the disk hangs at {stuck}"),
            () if !damaged.is_empty() && self.has_voters(&placement) => {
                format!("the databases have no leader, and their tables are damaged at {damaged}; see ringkv cluster damage")
            }
            () if missing.is_empty() => "the databases have no leader that this node reaches".to_owned(),
            () if self.has_voters(&placement) => format!("the databases have no leader yet; no answer from {missing}"),
            () if placement.most_owners(|node| !self.is_missing(node)) => {
                format!("the databases need all their nodes after a crash under durability interval; no answer from {missing}")
            }
            () => format!("the databases need a majority of nodes {}; no answer from {missing}", listed(placement.holders())),
        }
    }

    /// What a holder does, as the end of a sentence about it, and whether that is as it should be.
    fn state_of(&self, holder: u64) -> (String, bool) {
        if let Some(Leader { term, .. }) = self.leader().filter(|leader| leader.node == holder) {
            return (format!("leads in term {term}"), true);
        }
        let trouble = match self.said_by(holder) {
            Some(Ok(Status { disk, .. })) if disk.trouble().is_some() => format!("has a disk that {}", disk.trouble().unwrap_or_default()),
            Some(Ok(status)) if status.is_in_doubt => "catches up after a crash".to_owned(),
            Some(Ok(status)) if status.has_data() => return (format!("has the log up to entry {}", status.last.1), true),
            Some(Ok(_)) => "waits for a copy".to_owned(),
            _ => "does not answer".to_owned(),
        };
        (trouble, false)
    }

    /// What `ringkv cluster databases` says.
    pub fn describe(self: &Rc<LeaderWatcher>) -> Result<String, String> {
        let mut text = String::new();
        for PartitionView { group, leader, replicas, .. } in self.view().partitions {
            leader.ok_or_else(|| format!("{text}{}", self.get(group).trouble()))?;
            let name = if group == FIRST { String::new() } else { format!("partition {group}: ") };
            text.extend(replicas.iter().map(|replica| format!("{name}node {} {}\n", replica.node, replica.state)));
        }
        Ok(text)
    }

    /// The keys of each database in all groups, as their leaders last said.
    fn keys(&self) -> Option<Vec<(u8, Option<u64>)>> {
        let mut sums: BTreeMap<u8, Option<u64>> = self.heard.get().summary.as_ref()?.1.keys.iter().copied().collect();
        for other in self.others.borrow().values().filter(|other| !other.is_ending()) {
            for (number, keys) in other.heard.get().summary.iter().flat_map(|(_, summary)| &summary.keys) {
                let sum = sums.entry(*number).or_insert(Some(0));
                *sum = sum.zip(*keys).map(|(sum, keys)| sum + keys);
            }
        }
        Some(sums.into_iter().collect())
    }

    /// The same for one strict namespace. Its groups are watched from now on.
    pub fn keys_of(self: &Rc<LeaderWatcher>, volume: u8) -> Option<u64> {
        self.others();
        self.keys()?.into_iter().find(|(number, _)| *number == volume).map_or(Some(0), |(_, keys)| keys)
    }

    /// For the first group's watcher: what operators are shown. All groups are watched from now on.
    pub fn view(self: &Rc<LeaderWatcher>) -> DatabasesView {
        let routing = self.routing().unwrap_or_default();
        let in_use: BTreeSet<GroupId> = routing.maps.iter().flat_map(|(_, map)| RoutingTable::groups_of(map)).chain([FIRST]).collect();
        let partitions: Vec<_> =
            std::iter::once(self).chain(&self.others()).map(|it| it.partition_view(in_use.contains(&it.group()))).collect();
        let spread = routing.maps.iter().map(|(number, map)| SpreadView {
            number: *number,
            partitions: map.partitions().len(),
            moved_percent: map.is_moving().then(|| map.progress_percent()),
            is_move_due: false,
        });
        DatabasesView {
            is_current: partitions.iter().all(|it| !it.is_in_use || it.leader.is_some()),
            partitions,
            spread: spread.collect(),
            namespaces: Vec::new(),
            has_refused_keys: false,
            keys: self.keys().map(|keys| keys.into_iter().filter(|(number, _)| *number < DATABASES).collect()),
        }
    }

    fn partition_view(&self, is_in_use: bool) -> PartitionView {
        let (leader, heard, placement) = (self.leader(), self.heard.get(), self.nodes.placement());
        let last = heard.summary.as_ref().map(|(_, summary)| summary);
        let current = heard.summary.as_ref().filter(|(from, _)| Some(*from) == leader).map(|(_, summary)| summary);
        let replica = |node| {
            let (state, is_well) = self.state_of(node);
            let of = |list: &[(u64, u64)]| list.iter().find(|(other, _)| *other == node).map(|(_, count)| *count);
            ReplicaView {
                node,
                state,
                is_well,
                status: self.said_by(node).and_then(Result::ok).filter(|_| self.hears(node)),
                lag_entries: current.and_then(|summary| of(&summary.lags)),
                copied_percent: current.and_then(|summary| of(&summary.copies)),
            }
        };
        PartitionView {
            group: self.group(),
            leader: leader.map(|leader| leader.node),
            replicas: placement.iter().flat_map(|it| it.holders()).map(replica).collect(),
            is_in_use,
            is_moving: placement.is_some_and(|it| it.newcomers().next().is_some()),
            trouble: self.is_out().then(|| self.trouble()),
            keys: last.and_then(|summary| summary.keys.iter().map(|(_, keys)| *keys).sum()),
            bytes: last.map_or(0, |summary| summary.bytes),
            load: current.map_or(0, |summary| summary.load),
        }
    }

    /// Whether this node cannot serve the group's keys. An election does not count, unless the group was out before it.
    fn is_out(&self) -> bool {
        let is_out = self.why_blocked().is_some() || self.is_down() || self.leader().is_none() && self.was_out.get();
        self.was_out.set(is_out && (self.group() == FIRST || !self.is_unfounded()));
        self.was_out.get()
    }
}

pub fn listed(nodes: impl IntoIterator<Item = u64>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
