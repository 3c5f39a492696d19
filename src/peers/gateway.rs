//! Finds the leader of one group of a cluster's databases, for one thread. The first group's gateway also knows the other groups, and has
//! their gateways.
//!
//! From its first use on, a core listens to the status of each node that has the databases. The leader is the node that serves in the
//! highest term. This is only a hint: a leader that was deposed answers nothing.
//!
//! A leader may serve the others while this node cannot connect to it, as behind a firewall or with a certificate that has ended. No
//! election mends that, so clients are refused. An old connection may outlive the trouble, so core 0 also dials the leader now and then.

use super::atlas::Atlas;
use super::bridge::name_of;
use super::line::{Line, Nodes, Unreached};
use super::summary::{DatabasesView, ReplicaView, Summary, Traffic, read_status};
use ringkv_base::limits::DATABASES;
use ringkv_base::time::Mono;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_io::signal::Signal;
use ringkv_io::{Class, Io};
use ringkv_wire::relay::{Disk, Purpose, Status};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// How often a replica sends its status while nothing changes.
pub const STATUS_EVERY: Duration = Duration::from_millis(250);
/// A replica counts as missing after this long without a status.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// New clients are not sent to a replica after this long without a status.
const LATE_AFTER: Duration = STATUS_EVERY.saturating_mul(3);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const OLDER_PAUSE: Duration = Duration::from_secs(1);
/// Clients are refused once a majority has been missing for this long: a restart of a replica takes less.
const MISSING_MAX: Duration = Duration::from_secs(1);
/// Clients wait so long for an election, and for the new leader to read its log.
const ELECTION_MAX: Duration = Duration::from_secs(15);
/// Clients are refused once a node that runs has taken no connection for this long. A leader that has died is known to be gone by then.
const BLOCKED_MAX: Duration = SILENT_AFTER.saturating_add(Duration::from_millis(500));
/// How often core 0 dials the leader. In a cluster of more than `PROBING_NODES` nodes, each node dials less often.
const PROBE_EVERY: Duration = Duration::from_secs(1);
const PROBING_NODES: usize = 50;

/// A node that serves the databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leader {
    pub term: u64,
    pub node: u64,
}

/// See the module.
pub struct Gateway {
    pub io: Io,
    pub nodes: Rc<dyn Nodes>,
    /// What each watched node said last. None: it is being dialled, and has not failed yet.
    said: RefCell<BTreeMap<u64, Option<Result<Status, Unreached>>>>,
    /// When each watched node sent its last status.
    heard_at: RefCell<BTreeMap<u64, Mono>>,
    leader: Cell<Option<Leader>>,
    /// When there last was a leader, and a majority. None before the first use.
    last_seen: Cell<Option<(Mono, Mono)>>,
    /// A client has asked for the leader, or there has been one.
    is_awaited: Cell<bool>,
    /// Nodes that run, and to which dials fail: since when, and why.
    blocked: RefCell<BTreeMap<u64, (Mono, Unreached)>>,
    /// Raised when the leader changes, and again and again while there is none.
    pub changed: Signal,
    /// The last summary, and the leader that sent it.
    summary: RefCell<Option<(Leader, Summary)>>,
    /// What the clients of this node have done at all other leaders.
    traffic: Cell<Traffic>,
    /// Each relayed client holds a clone.
    clients: Rc<()>,
    /// None until a leader was heard.
    atlas: RefCell<Option<Rc<Atlas>>>,
    others: RefCell<BTreeMap<GroupId, Rc<Gateway>>>,
}

impl Gateway {
    pub fn new(io: &Io, nodes: Rc<dyn Nodes>) -> Rc<Gateway> {
        let (said, heard_at, leader, last_seen, is_awaited, blocked, changed) = Default::default();
        let (summary, traffic, clients, atlas, others) = Default::default();
        Rc::new(Gateway {
            io: io.clone(),
            nodes,
            said,
            heard_at,
            leader,
            last_seen,
            is_awaited,
            blocked,
            changed,
            summary,
            traffic,
            clients,
            atlas,
            others,
        })
    }

    pub fn group(&self) -> GroupId {
        self.nodes.group()
    }

    /// For the first group's gateway: that of any group. It watches that group from now on.
    pub fn of(self: &Rc<Gateway>, group: GroupId) -> Rc<Gateway> {
        debug_assert_eq!(self.group(), FIRST);
        let new = || Gateway::new(&self.io, self.nodes.of_group(group));
        let gateway = if group == FIRST { self.clone() } else { self.others.borrow_mut().entry(group).or_insert_with(new).clone() };
        gateway.begin();
        gateway
    }

    /// For the first group's gateway: the last atlas that a leader has sent. None until a leader was heard.
    pub fn atlas(&self) -> Option<Rc<Atlas>> {
        self.atlas.borrow().clone()
    }

    /// For the first group's gateway: those of all other groups that are known to exist.
    pub fn others(self: &Rc<Gateway>) -> Vec<Rc<Gateway>> {
        self.atlas().iter().flat_map(|atlas| &atlas.groups).map(|group| self.of(*group)).collect()
    }

    fn begin(self: &Rc<Gateway>) {
        self.begin_watching();
        // The first client of a cluster that is starting gets its full time to wait.
        if !self.is_awaited.replace(true) {
            self.last_seen.set(Some((self.io.now(), self.io.now())));
        }
    }

    /// Watches the replicas without a client, and tries again and again whether the leader takes new connections.
    pub fn begin_probing(self: &Rc<Gateway>) {
        self.begin_watching();
        drop(self.io.spawn(Class::Foreground, self.clone().keep_probing()));
    }

    async fn keep_probing(self: Rc<Gateway>) {
        loop {
            if let Some(Leader { node, .. }) = self.leader().filter(|leader| leader.node != self.nodes.me()) {
                self.note_dial(node, self.nodes.dial(node)).await.ok();
            }
            let nodes = self.nodes.placement().map_or(1, |placement| placement.nodes.len());
            self.io.sleep(PROBE_EVERY * nodes.div_ceil(PROBING_NODES).max(1) as u32).await;
        }
    }

    /// Waits for a dial, and remembers whether the way to the node is blocked.
    async fn note_dial(&self, node: u64, dial: impl Future<Output = Result<Line, Unreached>>) -> Result<Line, Unreached> {
        let began = self.io.now();
        let dialled = dial.await;
        let mut blocked = self.blocked.borrow_mut();
        let since = blocked.remove(&node).map_or(began, |(since, _)| since);
        if let Err(why @ (Unreached::Blocked | Unreached::Tls)) = dialled {
            blocked.insert(node, (since, why));
        }
        dialled
    }

    /// Why this node cannot connect to a leader that serves others.
    pub fn why_blocked(&self) -> Option<String> {
        let now = self.io.now();
        let may_lead = |node: u64| match self.leader() {
            Some(leader) => leader.node == node,
            // A hand-over between two nodes that answer takes less.
            None => {
                self.last_seen.get().is_some_and(|(led, _)| now.since(led) > MISSING_MAX)
                    && self.said.borrow().values().flatten().flatten().any(|status| status.has_leader)
            }
        };
        let blocked = self.blocked.borrow();
        let (node, (_, why)) = blocked.iter().find(|(node, (since, _))| now.since(*since) > BLOCKED_MAX && may_lead(**node))?;
        let hint = if *why == Unreached::Tls { "TLS fails; check the certificates of both" } else { "check the network between them" };
        Some(format!("this node cannot connect to node {node}, which runs and has the databases: {hint}"))
    }

    /// Whether other nodes probably reach a leader that this node does not: some replicas run and take none of its connections,
    /// and either a replica hears a leader, or they are a majority and no other node can tell.
    pub fn is_led_elsewhere(&self) -> bool {
        let (said, blocked, now) = (self.said.borrow(), self.blocked.borrow(), self.io.now());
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

    fn begin_watching(self: &Rc<Gateway>) {
        if self.last_seen.get().is_none() {
            self.last_seen.set(Some((self.io.now(), self.io.now())));
            drop(self.io.spawn(Class::Foreground, self.clone().keep_watching()));
        }
    }

    async fn keep_watching(self: Rc<Gateway>) {
        loop {
            for node in self.nodes.placement().iter().flat_map(|placement| placement.holders()) {
                self.said.borrow_mut().entry(node).or_insert_with(|| {
                    drop(self.io.spawn(Class::Foreground, self.clone().watch(node)));
                    None
                });
            }
            self.judge();
            self.io.tick(LOOK_EVERY).await;
        }
    }

    async fn watch(self: Rc<Gateway>, node: u64) {
        let is_holder = || self.nodes.placement().is_some_and(|placement| placement.holders().contains(&node));
        let note = |said| {
            self.said.borrow_mut().insert(node, Some(said));
            self.judge();
        };
        while is_holder() {
            let mut opened = self.note_dial(node, Line::open(&*self.nodes, node, &Purpose::Status)).await;
            let mut atlas = Rc::default();
            while let Ok(line) = &mut opened
                && let Some(Ok((status, summary))) = self.io.within(SILENT_AFTER, line.receive()).await.flatten().map(read_status)
                && (status.serves || is_holder())
            {
                let from = Leader { term: status.term, node };
                if let Some(mut summary) = summary {
                    atlas = summary.atlas.take().map_or(atlas, Rc::new);
                    self.take_summary(from, summary);
                }
                if status.serves && self.leader().is_none_or(|leader| leader <= from) {
                    self.atlas.replace(Some(Rc::clone(&atlas)));
                }
                self.heard_at.borrow_mut().insert(node, self.io.now());
                note(Ok(status));
            }
            // This node's replica begins a new life when it stops leading, and is not missing for that.
            if node == self.nodes.me() && matches!(self.said_by(node), Some(Ok(status)) if status.has_leader) {
                self.said.borrow_mut().insert(node, None);
                self.judge();
                continue;
            }
            let why = opened.err().unwrap_or(Unreached::Silent);
            note(Err(why));
            self.io.sleep(if why == Unreached::Older { OLDER_PAUSE } else { LOOK_EVERY }).await;
        }
        self.said.borrow_mut().remove(&node);
        self.heard_at.borrow_mut().remove(&node);
    }

    /// Whether a node with the databases sends its status in time. This notices a frozen or cut-off node sooner than an election does.
    pub fn hears(&self, node: u64) -> bool {
        node == self.nodes.me() || self.heard_at.borrow().get(&node).is_some_and(|at| self.io.now().since(*at) <= LATE_AFTER)
    }

    fn take_summary(&self, from: Leader, summary: Summary) {
        self.traffic.set(self.traffic.get().plus(summary.traffic));
        if self.leader().is_none_or(|leader| leader <= from) {
            self.summary.replace(Some((from, summary)));
        }
    }

    pub fn traffic(&self) -> Traffic {
        self.others.borrow().values().fold(self.traffic.get(), |sum, other| sum.plus(other.traffic.get()))
    }

    /// Counts a relayed client until the result is dropped.
    pub fn count_client(&self) -> Rc<()> {
        self.clients.clone()
    }

    pub fn clients(&self) -> usize {
        Rc::strong_count(&self.clients) - 1
    }

    fn said_by(&self, node: u64) -> Option<Result<Status, Unreached>> {
        self.said.borrow().get(&node).cloned().flatten()
    }

    fn is_missing(&self, node: u64) -> bool {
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

    fn judge(&self) {
        let serving = |(node, said): (&u64, &Option<Result<Status, Unreached>>)| match said {
            Some(Ok(status)) if status.serves => Some(Leader { term: status.term, node: *node }),
            _ => None,
        };
        let (leader, now) = (self.said.borrow().iter().filter_map(serving).max(), self.io.now());
        let has_majority = self.nodes.placement().is_none_or(|placement| self.has_voters(&placement));
        let (led, majority) = self.last_seen.get().unwrap_or((now, now));
        // Time without a majority does not count against the election that follows it.
        let led = if leader.is_some() || self.leader.get().is_some() || !has_majority { now } else { led };
        self.last_seen.set(Some((led, if has_majority { now } else { majority })));
        self.is_awaited.update(|is_awaited| is_awaited || leader.is_some());
        // Only the leader and missing nodes are dialled again.
        let is_dialled = |node: u64| self.is_missing(node) || leader.is_some_and(|leader| leader.node == node);
        self.blocked.borrow_mut().retain(|node, _| is_dialled(*node) && self.nodes.is_alive(*node));
        if self.leader.replace(leader) != leader || leader.is_none() {
            self.changed.raise();
        }
    }

    /// The leader, as far as this core knows now.
    pub fn leader(&self) -> Option<Leader> {
        self.leader.get()
    }

    /// No leader is to be expected soon.
    pub fn is_down(&self) -> bool {
        let is_late = |(led, majority)| self.io.now().since(led) > ELECTION_MAX || self.io.now().since(majority) > MISSING_MAX;
        self.leader().is_none() && (self.last_seen.get().is_some_and(is_late) || self.has_older() || self.why_blocked().is_some())
    }

    /// The group cannot be founded, because a node runs an older program.
    fn has_older(&self) -> bool {
        self.is_unfounded() && self.said.borrow().values().any(|said| *said == Some(Err(Unreached::Older)))
    }

    /// Waits for a leader, unless the databases are down.
    pub async fn find(self: &Rc<Gateway>) -> Option<Leader> {
        self.begin();
        self.changed.until(|| self.leader().is_some() || self.is_down()).await;
        self.leader()
    }

    /// As `find`, and waits until every holder was tried.
    pub async fn hear_all(self: &Rc<Gateway>) {
        self.find().await;
        while self.said.borrow().values().any(Option::is_none) {
            self.io.sleep(LOOK_EVERY).await;
        }
    }

    /// The group does not exist yet: a majority of its owners has no data of it.
    pub fn is_unfounded(&self) -> bool {
        let is_empty = |node| self.said_by(node).is_some_and(|said| said.map_or_else(|why| why == Unreached::Older, |it| !it.has_data()));
        let has_data = self.said.borrow().values().flatten().flatten().any(Status::has_data);
        !has_data && self.nodes.placement().is_none_or(|placement| placement.most_owners(is_empty))
    }

    /// Whether the databases' vnode may flip: the group has the members that `placement` is on its way to, or there is no group.
    pub fn has_moved(self: &Rc<Gateway>, placement: &Placement) -> bool {
        self.begin();
        let is_settled = |status: &Status| status.settled_epoch >= placement.since;
        // A newcomer says so itself, since it may have lost its disk.
        let have_all = placement.newcomers().all(|node| matches!(self.said_by(node), Some(Ok(status)) if is_settled(&status)));
        let said = self.said.borrow();
        // A replica that does not know of the move yet may still found the group.
        let stays_unfounded = self.is_unfounded() && said.values().flatten().flatten().all(|status| status.epoch >= placement.since);
        have_all && said.values().flatten().flatten().any(is_settled) || stays_unfounded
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
        match () {
            () if self.is_unfounded() => "the databases begin when all nodes run, with a program that has databases in clusters".to_owned(),
            () if !stuck.is_empty() => format!("the databases need a majority whose disks answer; the disk hangs at {stuck}"),
            () if missing.is_empty() => "the databases have no leader that this node reaches".to_owned(),
            () if placement.most_owners(|node| !self.is_missing(node)) && !self.has_voters(&placement) => {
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
    pub fn describe(self: &Rc<Gateway>) -> Result<String, String> {
        let mut text = self.describe_group("")?;
        for other in self.others() {
            let name = format!("partition {}: ", other.group());
            text += &other.describe_group(&name).map_err(|why| format!("{text}{why}"))?;
        }
        Ok(text)
    }

    fn describe_group(&self, name: &str) -> Result<String, String> {
        let (_, placement) = self.leader().zip(self.nodes.placement()).ok_or_else(|| self.trouble())?;
        Ok(placement.holders().into_iter().map(|holder| format!("{name}node {holder} {}\n", self.state_of(holder).0)).collect())
    }

    /// The keys of each database in all groups, as their leaders last said.
    fn keys(&self) -> Option<Vec<(u8, Option<u64>)>> {
        let mut sums: BTreeMap<u8, Option<u64>> = self.summary.borrow().as_ref()?.1.keys.iter().copied().collect();
        for other in self.others.borrow().values() {
            for (number, keys) in other.summary.borrow().iter().flat_map(|(_, summary)| &summary.keys) {
                let sum = sums.entry(*number).or_insert(Some(0));
                *sum = sum.zip(*keys).map(|(sum, keys)| sum + keys);
            }
        }
        Some(sums.into_iter().collect())
    }

    /// The same for one strict namespace. Its groups are watched from now on.
    pub fn keys_of(self: &Rc<Gateway>, volume: u8) -> Option<u64> {
        self.others();
        self.keys()?.into_iter().find(|(number, _)| *number == volume).map_or(Some(0), |(_, keys)| keys)
    }

    /// What the operator's page shows.
    pub fn view(&self) -> DatabasesView {
        let (leader, last) = (self.leader(), self.summary.borrow());
        let current = last.as_ref().filter(|(from, _)| Some(*from) == leader).map(|(_, summary)| summary);
        let replica = |node| {
            let (state, is_well) = self.state_of(node);
            let lag_entries = current.and_then(|summary| summary.lags.iter().find(|(other, _)| *other == node)).map(|(_, lag)| *lag);
            ReplicaView { node, state, is_well, lag_entries }
        };
        DatabasesView {
            leader: leader.map(|leader| leader.node),
            replicas: self.nodes.placement().iter().flat_map(|placement| placement.holders()).map(replica).collect(),
            keys: self.keys().map(|keys| keys.into_iter().filter(|(number, _)| *number < DATABASES).collect()),
            is_current: current.is_some(),
        }
    }
}

pub fn listed(nodes: impl IntoIterator<Item = u64>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
