//! Replicas of one partition under a random schedule, from a seed, and a checker that sees all of them.
//!
//! The fault model. Messages are lost, late, repeated and in any order; nodes are cut off from each other. Logs are flushed in parts. A
//! crash loses what was not flushed, or only the end of it; one node crashes or all at once. Nodes learn late that another is silent or has
//! restarted, and sometimes believe it wrongly. Meanwhile the topology names other owners, often again before the last change is done, and
//! leaders ask for changes that are out of date. Leaders hand over. Older records leave the log when the data has them.
//!
//! Checked at each step: one leader a term; what is committed never changes; equal index and term mean equal data; only a replica that has
//! all data leads; a read that a majority confirmed sees everything that was committed before it; a leader that has freed its followers
//! does nothing more in its term; members follow the topology, and never an older one. At the end faults stop: within a bounded number of
//! rounds there is a leader, the newest owners have everything, a new batch is committed, and the group falls silent.
//!
//! `early` adds `interval`, and `wipe` a node that loses its disk while it joins.

mod directed_tests;
mod early;
mod wipe;

use super::interval::Interval;
use super::leader::Progress;
use super::members::Members;
use super::message::{Body, Change, Data, EntryId, Ignored, Message, NodeId, Record};
use super::recover::Start;
use super::seal::{Durable, Output, Promise, Sealed, Seq};
use super::{Group, Planted};
use crate::checks::plant::Plant;
use early::Early;
use ringkv_base::prng::Prng;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const NODES: usize = 5;
const STEPS: usize = 4000;
/// What is under way at most; the newest is lost.
const NET_MAX: usize = 150;
const LATE_MAX: usize = 30;
/// Rounds without faults until all is well. In a round everything that was sent arrives.
const ROUNDS_MAX: usize = 200;

pub(super) type Batch = u64;

/// What a seed looks for. Faults that are rare together are found where they are frequent and others are absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Theme {
    /// Each seed leaves some faults out and has others more often.
    Any,
    /// Leaders that are lost again and again.
    Leaders,
    /// Changes of members, and leaders that are lost in the middle.
    Members,
    /// Replicas that lack what the leader no longer has.
    Memory,
}

pub(super) const THEMES: [Theme; 4] = [Theme::Any, Theme::Leaders, Theme::Members, Theme::Memory];

type Action = fn(&mut World, usize);

/// What may happen to a node, and how often, by theme.
const ACTIONS: [([u64; THEMES.len()], Action); 19] = [
    ([6000, 6000, 6000, 6000], |world, _| world.deliver_any()),
    ([1800, 1800, 1800, 1800], |world, at| world.flush(at, false)),
    ([1000, 600, 600, 800], World::propose),
    ([300, 100, 200, 500], World::heartbeat),
    ([200, 200, 200, 200], World::look_around),
    ([200, 0, 0, 0], World::read),
    ([50, 0, 100, 100], World::copy),
    ([50, 0, 0, 0], World::store),
    ([100, 0, 10, 500], World::forget),
    ([30, 0, 10, 0], World::hand_over),
    ([50, 0, 200, 0], World::reconfigure),
    ([10, 0, 30, 0], World::change_owners),
    ([8, 0, 5, 10], World::crash),
    ([100, 0, 100, 200], World::restart),
    ([2, 2, 0, 0], |world, _| world.lose_power()),
    ([10, 0, 5, 0], |world, _| world.cut()),
    ([40, 10, 40, 50], |world, _| world.side = [false; NODES]),
    ([20, 20, 5, 0], World::usurp),
    ([20, 60, 40, 50], World::isolate_leader),
];
/// The first ones always happen.
const ALWAYS: usize = 5;

pub(super) struct Node {
    pub(super) group: Group<Batch>,
    interval: Interval,
    out: Output<Batch>,
    is_up: bool,
    /// How often it has started, and what it knows of the others' starts.
    lives: u32,
    known: [u32; NODES],
    /// The log: its records, the place of the first, and how far it is flushed.
    log: Vec<Record<Batch>>,
    first: Seq,
    flushed: Seq,
    held: Vec<Sealed<Batch>>,
    /// The last term in which it acknowledged entries, and up to which index.
    acknowledged: (u64, u64),
    /// The applied entries, from index 1 on; `None` is missing.
    data: Vec<Option<Data<Batch>>>,
    /// The same on disk.
    stored: (Start, Vec<Option<Data<Batch>>>),
    /// Reads that wait for their round: the term, the round, and what was committed when they arrived.
    reads: Vec<(u64, u64, usize)>,
}

pub(super) struct World {
    prng: Prng,
    planted: Option<Planted>,
    weights: [u64; ACTIONS.len()],
    /// One of so many messages is lost.
    lost_one_in: u64,
    pub(super) nodes: Vec<Node>,
    net: Vec<(NodeId, NodeId, Message<Batch>)>,
    /// Repeated messages that arrive much later.
    late: Vec<(NodeId, NodeId, Message<Batch>)>,
    /// Nodes on different sides do not hear each other.
    side: [bool; NODES],
    /// The owners that the topology names, by epoch.
    owners: Vec<Vec<NodeId>>,
    batches: Batch,
    pub(super) committed: Vec<Data<Batch>>,
    /// All entries that ever were in a log.
    entries: BTreeMap<EntryId, Data<Batch>>,
    pub(super) leaders: BTreeMap<u64, NodeId>,
    /// Leaders that have freed their followers, with their terms.
    freed: BTreeSet<(u64, NodeId)>,
    /// The epoch of the last members that were committed.
    epoch: u64,
    early: Early,
    has_wipes: bool,
    wrong: Option<String>,
    /// The events that have happened.
    pub(super) seen: BTreeSet<&'static str>,
}

fn id(node: usize) -> NodeId {
    node as NodeId + 1
}

impl World {
    pub(super) fn new(seed: u64, theme: Theme) -> World {
        let mut prng = Prng::new(seed);
        let first = some_owners(&mut prng);
        World::among(prng, first, theme, None)
    }

    fn among(mut prng: Prng, first: Vec<NodeId>, theme: Theme, planted: Option<Planted>) -> World {
        let members = Rc::new(Members::new(0, &first));
        let node = |at: usize| {
            let start = if first.contains(&id(at)) { Start { members: members.clone(), ..Start::default() } } else { Start::default() };
            let mut group = Group::new(id(at), start.clone());
            group.planted = Plant::of(planted);
            Node::new(group, start)
        };
        let weights = std::array::from_fn(|at| {
            let times = if at < ALWAYS || !matches!(theme, Theme::Any) { 1 } else { [0, 1, 1, 5, 10][prng.below(5) as usize] };
            ACTIONS[at].0[theme as usize] * times
        });
        World {
            planted,
            weights,
            lost_one_in: [2, 5, 30, 200][prng.below(4) as usize],
            nodes: (0..NODES).map(node).collect(),
            net: Vec::new(),
            late: Vec::new(),
            side: [false; NODES],
            owners: vec![first.clone()],
            batches: 0,
            committed: Vec::new(),
            entries: BTreeMap::new(),
            leaders: BTreeMap::new(),
            freed: BTreeSet::new(),
            epoch: 0,
            early: Early::default(),
            has_wipes: false,
            wrong: None,
            seen: BTreeSet::new(),
            prng,
        }
    }

    fn saw(&mut self, what: &'static str) {
        self.seen.insert(what);
    }

    fn fail(&mut self, why: String) {
        self.wrong.get_or_insert(why);
    }

    pub(super) fn run(mut self) -> Result<World, String> {
        for _ in 0..STEPS {
            self.step();
            if let Some(why) = self.wrong {
                return Err(why);
            }
        }
        self.heal();
        match self.wrong.take() {
            Some(why) => Err(why),
            None => Ok(self),
        }
    }

    pub(super) fn step(&mut self) {
        // Mostly one of those that matter.
        let owners = self.prng.pick(&self.owners).expect("there are some");
        let at = self.prng.pick(owners).map_or(0, |owner| *owner as usize - 1);
        if self.early.is_on {
            self.step_early(at);
        }
        if self.has_wipes {
            self.step_wipes(at);
        }
        let mut left = self.prng.below(self.weights.iter().sum());
        for ((_, action), weight) in ACTIONS.iter().zip(self.weights) {
            if left < weight {
                return action(self, at);
            }
            left -= weight;
        }
    }

    // The network.

    fn deliver_any(&mut self) {
        if self.net.is_empty() {
            return;
        }
        let at = self.prng.below(self.net.len().min(12) as u64) as usize;
        let (from, to, message) = match self.prng.below(20) {
            0 => self.net[at].clone(),
            1 if !self.late.is_empty() => self.late.swap_remove(self.prng.below(self.late.len() as u64) as usize),
            2 if self.late.len() < LATE_MAX => {
                self.late.push(self.net[at].clone());
                self.net.remove(at)
            }
            _ => self.net.remove(at),
        };
        let is_cut = self.side[from as usize - 1] != self.side[to as usize - 1];
        if !is_cut && !self.prng.one_in(self.lost_one_in) {
            self.deliver(from, to, message);
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: Message<Batch>) {
        let at = to as usize - 1;
        let is_refused =
            matches!(message.body, Body::RequestPreVote { last } | Body::RequestVote { last, .. } if !self.lets_vote(at, last));
        if !self.nodes[at].is_up || is_refused || self.is_newcomer(at) {
            return;
        }
        let node = &mut self.nodes[at];
        let (term, before) = (message.term, node.group.missing());
        match node.group.on_message(from, message, &mut node.out) {
            // A late answer from a former member.
            Ok(()) | Err(Ignored::UnknownSender) => {}
            Err(why) => self.fail(format!("{to} ignored a message of term {term} from {from}: {why:?}")),
        }
        if self.nodes[at].group.missing() > before {
            self.saw("install");
        }
        self.settle(at);
    }

    // What an engine does.

    /// Logs and sends what the group wants, and applies what is committed.
    fn settle(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let (log, first) = (&mut node.log, node.first);
        let logged = log.len();
        let sealed = node.group.persist(&mut node.out, |record| {
            let seq = node.interval.log(&record, |_| Ok::<Seq, ()>(first + log.len() as Seq));
            log.push(record);
            seq
        });
        node.held.extend(sealed.expect("it cannot fail"));
        let messages = std::mem::take(&mut node.out.messages);
        for record in logged..self.nodes[at].log.len() {
            self.check_entry(at, record);
        }
        for (to, message) in messages {
            if matches!(message.body, Body::Freed { .. }) {
                self.freed.insert((message.term, id(at)));
            }
            self.send(id(at), to, message);
        }
        self.apply(at);
        self.check_leader(at);
        self.settle_early(at);
        let node = &self.nodes[at];
        let (term, index) = node.acknowledged;
        if node.group.term() == term && node.group.last().index < index {
            self.fail(format!("{} acknowledged entry {index} in term {term} and lost it", id(at)));
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message<Batch>) {
        if self.net.len() < NET_MAX {
            self.net.push((from, to, message));
        }
    }

    fn flush(&mut self, at: usize, whole: bool) {
        let node = &mut self.nodes[at];
        let end = node.first + node.log.len() as Seq - 1;
        if !node.is_up {
            return;
        }
        node.flushed = if whole || !self.prng.one_in(4) { end } else { self.prng.between(node.flushed, end + 1) };
        self.keep_promises(at);
    }

    /// Carries out the promises whose records are flushed.
    fn keep_promises(&mut self, at: usize) {
        let durable = Durable::up_to(self.nodes[at].flushed);
        for sealed in std::mem::take(&mut self.nodes[at].held) {
            let node = &mut self.nodes[at];
            match sealed.open(durable) {
                Ok(Promise::Send { to, message }) => {
                    if let Body::Appended { match_index, .. } = message.body {
                        node.acknowledged = node.acknowledged.max((message.term, match_index));
                    }
                    self.send(id(at), to, message);
                }
                Ok(Promise::Own(own)) => {
                    node.group.on_durable(own, &mut node.out);
                    self.settle(at);
                }
                Err(sealed) => node.held.push(sealed),
            }
        }
    }

    fn apply(&mut self, at: usize) {
        let missing = self.nodes[at].group.missing().unwrap_or(0) as usize;
        if self.nodes[at].data.len() < missing {
            self.nodes[at].data.resize(missing, None);
        }
        while let Some((id, data)) = self.nodes[at].group.next_committed() {
            let (index, data) = (id.index as usize, data.clone());
            let node = &mut self.nodes[at];
            node.data.resize(index - 1, None);
            node.data.push(Some(data.clone()));
            match self.committed.get(index - 1) {
                Some(old) if *old != data => self.fail(format!("entry {index} was {old:?} and is {data:?}")),
                Some(_) => {}
                None if index == self.committed.len() + 1 => {
                    if let Data::Members(members) = &data {
                        self.check_members(members);
                    }
                    self.committed.push(data);
                }
                None => self.fail(format!("entry {index} is committed before {}", self.committed.len() + 1)),
            }
        }
    }

    fn propose(&mut self, at: usize) {
        self.batches += 1;
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        let propose = if node.interval.term().is_some() { Group::propose_ahead } else { Group::propose };
        if propose(&mut node.group, self.batches, &mut node.out).is_ok() {
            let term = node.group.term();
            if self.freed.contains(&(term, id(at))) {
                self.fail(format!("{} takes a batch in term {term}, in which it freed its followers", id(at)));
            }
            self.settle(at);
        }
    }

    fn heartbeat(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_up {
            node.group.announce_commit(u64::MAX, &mut node.out);
            node.group.heartbeat(&mut node.out);
            self.settle(at);
        }
    }

    /// Begins a read, and ends those that are confirmed.
    fn read(&mut self, at: usize) {
        let committed = self.committed.len();
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        let (term, confirmed) = (node.group.term(), node.group.confirmed());
        let stale = node.reads.iter().find(|(of, round, before)| *of == term && *round <= confirmed && node.data.len() < *before).copied();
        let done = node.reads.iter().filter(|(of, round, _)| *of == term && *round <= confirmed).count();
        node.reads.retain(|(of, round, _)| *of == term && *round > confirmed);
        if let Ok(round) = node.group.confirm(&mut node.out) {
            node.reads.push((term, round, committed));
            self.settle(at);
        }
        if done > 0 {
            self.saw("read");
        }
        if let Some((term, _, before)) = stale {
            self.fail(format!("a read at {} in term {term} does not see entry {before}", id(at)));
        }
    }

    /// Notices who is silent, sometimes wrongly, and stands for election if there is no leader.
    fn look_around(&mut self, at: usize) {
        if !self.nodes[at].is_up {
            return;
        }
        for other in 0..NODES {
            let is_silent = !self.nodes[other].is_up || self.side[at] != self.side[other] || self.prng.one_in(50);
            if is_silent || self.nodes[at].known[other] != self.nodes[other].lives {
                self.nodes[at].known[other] = self.nodes[other].lives;
                self.nodes[at].group.on_silent(id(other));
            }
        }
        self.campaign(at);
    }

    fn campaign(&mut self, at: usize) {
        let may_stand = self.lets_vote(at, self.nodes[at].group.last());
        let node = &mut self.nodes[at];
        if node.is_up && may_stand && node.group.leader().is_none() && node.group.campaign(&mut node.out).is_ok() {
            self.settle(at);
        }
    }

    /// Copies data that is missing from a replica that has it.
    fn copy(&mut self, at: usize) {
        let Some(missing) = self.nodes[at].group.missing().filter(|_| self.nodes[at].is_up) else { return };
        let has = |node: &&Node| node.is_up && node.group.missing().is_none() && node.data.len() as u64 >= missing;
        let Some(from) = self.nodes.iter().find(has).map(|node| node.data[..missing as usize].to_vec()) else { return };
        self.flush(at, true);
        let node = &mut self.nodes[at];
        if node.group.missing() == Some(missing) {
            node.data[..missing as usize].clone_from_slice(&from);
            node.store();
            node.group.on_copied(missing, &mut node.out);
            self.saw("copy");
            self.settle(at);
        }
    }

    /// Stores the data, and forgets the records that it covers.
    fn store(&mut self, at: usize) {
        if !self.nodes[at].is_up {
            return;
        }
        let node = &mut self.nodes[at];
        node.group.relog(&mut node.out);
        let again = node.first + node.log.len() as Seq;
        self.settle(at);
        self.flush(at, true);
        let node = &mut self.nodes[at];
        if node.store() {
            let old = (again - node.first) as usize;
            node.log.drain(..self.prng.below(old as u64 + 1) as usize).for_each(|_| node.first += 1);
            self.saw("store");
        }
    }

    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_up {
            return;
        }
        node.is_up = false;
        let end = node.first + node.log.len() as Seq;
        let kept = self.prng.between(node.flushed, end.max(node.flushed + 1));
        node.log.truncate((kept + 1 - node.first) as usize);
        node.held.clear();
        node.reads.clear();
        self.note_crash(at);
        self.saw("crash");
    }

    fn lose_power(&mut self) {
        self.saw("power loss");
        (0..NODES).for_each(|at| self.crash(at));
        (0..NODES).for_each(|at| self.restart(at));
    }

    fn cut(&mut self) {
        self.saw("cut");
        self.side = std::array::from_fn(|_| self.prng.one_in(3));
    }

    /// Everybody believes that the leader is silent, and one stands for election.
    fn usurp(&mut self, at: usize) {
        for node in &mut self.nodes {
            (0..NODES).for_each(|other| _ = node.group.on_silent(id(other)));
        }
        self.campaign(at);
    }

    /// A leader is cut off with what it has, and another node soon notices.
    fn isolate_leader(&mut self, at: usize) {
        let Some(leader) = (0..NODES).rev().find(|node| self.nodes[*node].group.leads()) else { return };
        self.side = std::array::from_fn(|node| node == leader);
        self.saw("isolated leader");
        self.usurp(at);
    }

    /// The node is short of memory.
    fn forget(&mut self, at: usize) {
        self.nodes[at].group.forget_applied();
    }

    fn restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.is_up {
            return;
        }
        node.flushed = node.first + node.log.len() as Seq - 1;
        node.data.clone_from(&node.stored.1);
        match Group::recover(id(at), node.stored.0.clone(), node.log.iter().cloned()) {
            Ok(group) => node.group = group,
            Err(why) => return self.fail(format!("{} does not start: {why:?}", id(at))),
        }
        node.group.planted = Plant::of(self.planted);
        node.is_up = true;
        node.lives += 1;
        self.note_restart(at);
        self.settle(at);
    }

    fn hand_over(&mut self, at: usize) {
        let to = id(self.prng.below(NODES as u64) as usize);
        let node = &mut self.nodes[at];
        if node.is_up && node.group.hand_over(to, &mut node.out).is_ok() {
            self.saw("hand-over");
            self.settle(at);
        }
    }

    fn change_owners(&mut self, _: usize) {
        let owners = if self.has_wipes { wipe::enough_owners(&mut self.prng) } else { some_owners(&mut self.prng) };
        self.owners.push(owners);
    }

    /// Makes the members what the topology says, or said.
    fn reconfigure(&mut self, at: usize) {
        let newest = self.owners.len() - 1;
        let epoch = if self.prng.one_in(4) { self.prng.below(newest as u64 + 1) as usize } else { newest };
        self.become_owners(at, epoch);
    }

    fn become_owners(&mut self, at: usize, epoch: usize) -> bool {
        let node = &mut self.nodes[at];
        if !node.is_up {
            return false;
        }
        let done = node.group.reconfigure(epoch as u64, &self.owners[epoch], &mut node.out);
        self.settle(at);
        done == Ok(Progress::Done)
    }

    // What has to hold.

    fn check_entry(&mut self, at: usize, record: usize) {
        let Change::Entry { index, entry } = &self.nodes[at].log[record].change else { return };
        let entry_id = EntryId { term: entry.term, index: *index };
        let known = self.entries.entry(entry_id).or_insert_with(|| entry.data.clone());
        if *known != entry.data {
            let why = format!("{entry_id:?} is {known:?} and, at {}, {:?}", id(at), entry.data);
            self.fail(why);
        }
    }

    fn check_leader(&mut self, at: usize) {
        let (node, me) = (&self.nodes[at], id(at));
        if !node.group.leads() {
            return;
        }
        let term = node.group.term();
        if node.data.contains(&None) {
            self.fail(format!("{me} leads term {term} and lacks data"));
        }
        if !self.leaders.contains_key(&term) {
            self.check_answered(at);
        }
        let first = *self.leaders.entry(term).or_insert(me);
        if first != me {
            self.fail(format!("{first} and {me} lead term {term}"));
        }
    }

    fn check_members(&mut self, members: &Members) {
        let owners = &self.owners[members.epoch as usize];
        if self.is_removal(members) {
            self.saw("removal");
        } else if members.epoch < self.epoch {
            self.fail(format!("members of epoch {} follow those of epoch {}", members.epoch, self.epoch));
        } else if members.is_joint() {
            self.saw("joint");
        } else if *members.voters != **owners {
            self.fail(format!("the owners are {owners:?}, and the members {members:?}"));
        }
        self.epoch = members.epoch;
    }

    /// All faults are over. Each round, everything arrives.
    fn heal(&mut self) {
        self.side = [false; NODES];
        (0..NODES).for_each(|at| self.restart(at));
        let (newest, batch) = (self.owners.len() - 1, self.batches + 1);
        let mut is_committed = false;
        for _ in 0..ROUNDS_MAX {
            for (from, to, message) in std::mem::take(&mut self.net) {
                self.deliver(from, to, message);
            }
            self.heal_early();
            let mut is_silent = self.net.is_empty();
            for at in 0..NODES {
                self.flush(at, true);
                self.copy(at);
                self.admit(at);
                if self.prng.one_in(12) {
                    self.look_around_well(at);
                }
                let node = &mut self.nodes[at];
                is_silent &= node.group.heartbeat(&mut node.out) && node.held.is_empty();
                self.settle(at);
                // A new leader may not know of the last one.
                if self.become_owners(at, newest) && !is_committed {
                    self.propose(at);
                }
            }
            is_committed |= self.committed.iter().any(|data| matches!(data, Data::Batch(value) if *value >= batch));
            let has_leader = self.nodes.iter().any(|node| node.group.leads());
            if self.wrong.is_some() || (is_committed && is_silent && has_leader && self.net.is_empty()) {
                return self.check_end();
            }
        }
        let state = |node: &Node| {
            let group = &node.group;
            let (term, last, commit) = (group.term(), group.last(), group.commit());
            format!("leader {:?}, {term}, {last:?}, {commit} committed, {:?}, missing {:?}", group.leader(), group.members, group.missing())
        };
        let states: Vec<String> = self.nodes.iter().map(state).collect();
        self.fail(format!("no rest after {ROUNDS_MAX} rounds, owners {:?}: {states:#?}", self.owners[newest]));
    }

    fn look_around_well(&mut self, at: usize) {
        for other in 0..NODES {
            if self.nodes[at].known[other] != self.nodes[other].lives {
                self.nodes[at].known[other] = self.nodes[other].lives;
                self.nodes[at].group.on_silent(id(other));
            }
        }
        self.campaign(at);
    }

    fn check_end(&mut self) {
        for owner in self.owners.last().expect("there are some").clone() {
            let node = &self.nodes[owner as usize - 1];
            let is_same = node.data.len() == self.committed.len() && node.data.iter().flatten().eq(&self.committed);
            if !is_same {
                let why = format!("{owner} has {} entries of {} in the end", node.data.iter().flatten().count(), self.committed.len());
                self.fail(why);
            }
        }
    }
}

impl Node {
    fn new(group: Group<Batch>, start: Start) -> Node {
        Node {
            interval: Interval::new(&group, 0, false),
            group,
            out: Output::default(),
            is_up: true,
            lives: 0,
            known: [0; NODES],
            log: Vec::new(),
            first: 1,
            flushed: 0,
            held: Vec::new(),
            acknowledged: (0, 0),
            data: Vec::new(),
            stored: (start, Vec::new()),
            reads: Vec::new(),
        }
    }

    fn store(&mut self) -> bool {
        let Some(start) = self.group.start(Durable::up_to(self.flushed)) else { return false };
        self.stored = (start, self.data.clone());
        true
    }
}

fn some_owners(prng: &mut Prng) -> Vec<NodeId> {
    let mut all: Vec<NodeId> = (0..NODES).map(id).collect();
    let count = [1, 2, 3, 3, 3, 3, 4, 5][prng.below(8) as usize];
    while all.len() > count {
        all.remove(prng.below(all.len() as u64) as usize);
    }
    all
}
