//! A group and the leases of its nodes under a random schedule, from a seed: is any read from a leader's memory out of date?
//!
//! The fault model. Clocks run up to 1 % fast or slow and start anywhere, again after each restart. Messages are late, lost and in any
//! order; nodes are cut off. A node stands still for up to two leases, also between the arrival of a read and its answer. Everybody wants
//! to lead all the time, and leaders hand over. Logs are durable at once, since `raft::checker` has the others, but answers leave late.

use crate::checks::plant::Plant;
use crate::groups::lease::{Ask, GRANTED, Generation, Grant, LeaseAcks, Leases, Planted};
use crate::raft::Group;
use crate::raft::members::Members;
use crate::raft::message::{Body, Data, Message, NodeId, Record};
use crate::raft::recover::Start;
use crate::raft::seal::{Durable, Output, Promise, Sealed, Seq};
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::time::Mono;
use std::rc::Rc;

const MS: u64 = 1_000_000;
const NODES: usize = 3;
const STEPS: usize = 2000;

type Action = fn(&mut World, usize);

/// What a node may do, and how often; each seed does some of it more often.
const ACTIONS: [(u64, Action); 12] = [
    (200, World::ask),
    (10, World::read_late),
    (200, World::propose),
    (100, |world, at| _ = world.nodes[at].heartbeat()),
    (100, |world, at| _ = world.nodes[at].confirm()),
    (200, World::campaign),
    (20, World::hand_over),
    (2, World::restart),
    (5, World::cut_off),
    (10, |world, _| world.cut = None),
    (2, World::restart_others),
    (3, World::stand_still),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    Lease(Planted),
    ResumesAfterHandOver,
    /// The engine reads the clock before the read arrives.
    ClockBeforeRequest,
}

enum Mail {
    Ask(Ask),
    Grant(Grant),
    /// With the generation of the lease that the sender has granted.
    Raft(Message<u64>, Option<Generation>),
}

struct Node {
    group: Group<u64>,
    out: Output<u64>,
    log: Vec<Record<u64>>,
    held: Vec<Sealed<u64>>,
    applied: usize,
    leases: Leases,
    lease_acks: LeaseAcks,
    starts: u32,
    /// The clock: where it began, and how many thousandths it runs at.
    began: u64,
    rate: u64,
    /// When it last looked at its clock.
    looked: Mono,
    /// It stands still until this time.
    wakes: u64,
}

struct World {
    prng: Prng,
    bug: Option<Bug>,
    /// A script delivers the messages. None is lost by chance, and no answer leaves late.
    is_directed: bool,
    weights: [u64; ACTIONS.len()],
    /// One of so many messages takes up to a second.
    slow_one_in: u64,
    now: u64,
    nodes: Vec<Node>,
    mail: Vec<(u64, usize, usize, Mail)>,
    cut: Option<usize>,
    committed: Vec<Data<u64>>,
    reads: u32,
    leaders: u32,
    wrong: Option<String>,
}

fn id(at: usize) -> NodeId {
    at as NodeId + 1
}

fn start() -> Start {
    Start { members: Rc::new(Members::new(1, &[1, 2, 3])), ..Start::default() }
}

impl Node {
    fn heartbeat(&mut self) -> bool {
        self.group.heartbeat(&mut self.out)
    }

    fn confirm(&mut self) -> bool {
        self.group.confirm(&mut self.out).is_ok()
    }
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut prng = Prng::new(seed);
        let node = |at| Node {
            group: Group::new(id(at), start()),
            out: Output::default(),
            log: Vec::new(),
            held: Vec::new(),
            applied: 0,
            leases: Leases::new(Mono(0), 0, true),
            lease_acks: LeaseAcks::default(),
            starts: 0,
            began: 0,
            rate: 990 + prng.below(21),
            looked: Mono(0),
            wakes: 0,
        };
        let nodes = (0..NODES).map(node).collect();
        let weights = ACTIONS.map(|(weight, _)| weight * [1, 1, 5][prng.below(3) as usize]);
        let slow_one_in = [3, 100][prng.below(2) as usize];
        let mut world = World {
            bug,
            is_directed: false,
            now: 0,
            nodes,
            mail: Vec::new(),
            cut: None,
            committed: Vec::new(),
            reads: 0,
            leaders: 0,
            wrong: None,
            weights,
            slow_one_in,
            prng,
        };
        (0..NODES).for_each(|at| world.restart(at));
        world
    }

    fn run(mut self) -> Result<World, String> {
        for _ in 0..STEPS {
            let at = self.prng.below(NODES as u64) as usize;
            self.turn(at, |world| world.act(at));
            if let Some(why) = self.wrong {
                return Err(why);
            }
        }
        Ok(self)
    }

    /// Time passes, messages arrive, and a node does something unless it stands still.
    fn turn(&mut self, at: usize, act: impl FnOnce(&mut World)) {
        self.now += self.prng.below(20 * MS);
        self.deliver();
        if self.nodes[at].wakes <= self.now {
            self.clock(at);
            act(self);
            self.settle(at);
        }
        for at in (0..NODES).filter(|at| self.nodes[*at].wakes <= self.now).collect::<Vec<_>>() {
            let now = self.clock(at);
            self.answer(at, now);
        }
    }

    fn clock(&mut self, at: usize) -> Mono {
        let node = &mut self.nodes[at];
        node.looked = Mono(node.began + self.now / 1000 * node.rate);
        node.looked
    }

    fn act(&mut self, at: usize) {
        let mut left = self.prng.below(self.weights.iter().sum());
        for ((_, action), weight) in ACTIONS.iter().zip(self.weights) {
            if left < weight {
                return action(self, at);
            }
            left -= weight;
        }
    }

    fn ask(&mut self, at: usize) {
        let ask = self.nodes[at].leases.ask(self.nodes[at].looked);
        (0..NODES).filter(|to| *to != at).for_each(|to| self.post(at, to, Mail::Ask(ask)));
    }

    fn propose(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        _ = node.group.propose(self.now, &mut node.out);
    }

    /// Stands for election whenever it may.
    fn campaign(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (0..NODES).for_each(|other| _ = node.group.on_silent(id(other)));
        if node.group.leader().is_none() && node.leases.lets_vote(node.looked, node.group.follows(), id(at)) {
            _ = node.group.campaign(&mut node.out);
        }
    }

    fn hand_over(&mut self, at: usize) {
        let to = id(self.prng.below(NODES as u64) as usize);
        let node = &mut self.nodes[at];
        if node.group.hand_over(to, &mut node.out).is_ok() && self.prng.one_in(2) {
            // Its last messages leave, then it is cut off.
            self.settle(at);
            self.cut = Some(at);
        }
    }

    /// Cuts off the leader, or this node if there is none.
    fn cut_off(&mut self, at: usize) {
        self.cut = Some(self.nodes.iter().position(|node| node.group.leads()).unwrap_or(at));
    }

    /// All but one restart while that one is cut off.
    fn restart_others(&mut self, at: usize) {
        self.cut_off(at);
        (0..NODES).filter(|other| Some(*other) != self.cut).collect::<Vec<_>>().into_iter().for_each(|other| self.restart(other));
    }

    fn stand_still(&mut self, at: usize) {
        self.nodes[at].wakes = self.now + self.prng.below(2 * GRANTED.as_nanos() as u64);
    }

    /// A read arrives after the core stood still, and the others went on.
    fn read_late(&mut self, at: usize) {
        self.stand_still(at);
        while self.nodes[at].wakes > self.now && self.wrong.is_none() {
            let other = (at + 1 + self.prng.below(NODES as u64 - 1) as usize) % NODES;
            self.turn(other, |world| if world.prng.one_in(2) { world.campaign(other) } else { world.propose(other) });
        }
        self.read(at);
    }

    fn read(&mut self, at: usize) {
        let now = if self.bug == Some(Bug::ClockBeforeRequest) { self.nodes[at].looked } else { self.clock(at) };
        self.answer(at, now);
    }

    /// Answers a read that arrives now, if it may. Clients know everything in `committed`.
    fn answer(&mut self, at: usize, now: Mono) {
        let node = &self.nodes[at];
        if node.lease_acks.may_read(now, &node.leases, &node.group) {
            self.reads += 1;
            if node.applied < self.committed.len() {
                self.wrong = Some(format!("{} answers a read from {} entries of {}", id(at), node.applied, self.committed.len()));
            }
        }
    }

    fn restart(&mut self, at: usize) {
        let now = self.prng.below(1000 * MS * 1000);
        let node = &mut self.nodes[at];
        node.starts += 1;
        node.held.clear();
        node.out = Output::default();
        node.began = now;
        node.leases = Leases::new(Mono(now + self.now / 1000 * node.rate), node.starts, true);
        node.group = Group::recover(id(at), start(), node.log.iter().cloned()).expect("sound records");
        node.applied = 0;
        node.lease_acks = LeaseAcks::default();
        match self.bug {
            Some(Bug::Lease(planted)) => node.leases.planted = Plant::of(planted),
            Some(Bug::ResumesAfterHandOver) => node.group.plant_resuming(),
            _ => {}
        }
    }

    fn post(&mut self, from: usize, to: usize, mail: Mail) {
        let delay = if self.prng.one_in(self.slow_one_in) { 1000 * MS } else { 20 * MS };
        // What was sent before still arrives.
        let is_cut = self.cut.is_some_and(|cut| cut == from || cut == to);
        if !is_cut && (self.is_directed || !self.prng.one_in(30)) {
            self.mail.push((self.now + self.prng.below(delay), from, to, mail));
        }
    }

    fn deliver(&mut self) {
        let mut at = 0;
        while at < self.mail.len() {
            let (due, from, to, _) = self.mail[at];
            if due > self.now || self.nodes[to].wakes > self.now {
                at += 1;
                continue;
            }
            let (.., mail) = self.mail.swap_remove(at);
            self.take(from, to, mail);
        }
    }

    fn take(&mut self, from: usize, to: usize, mail: Mail) {
        let now = self.clock(to);
        let node = &mut self.nodes[to];
        match mail {
            Mail::Ask(ask) => {
                let grant = node.leases.on_ask(now, id(from), ask);
                self.post(to, from, Mail::Grant(grant));
            }
            Mail::Grant(grant) => node.leases.on_grant(now, id(from), grant),
            Mail::Raft(message, generation) => {
                if matches!(message.body, Body::RequestPreVote { .. }) && self.prng.one_in(2) {
                    node.group.disclaim(id(from), &mut node.out);
                }
                let needs_leave = matches!(message.body, Body::RequestPreVote { .. } | Body::RequestVote { is_successor: false, .. });
                if needs_leave && !node.leases.lets_vote(now, node.group.follows(), id(from)) {
                    return;
                }
                node.lease_acks.on_ack(message.term, id(from), generation);
                let was_leader = node.group.leads();
                node.group.on_message(id(from), message, &mut node.out).expect("a sound message");
                self.leaders += u32::from(!was_leader && node.group.leads());
                self.settle(to);
            }
        }
    }

    /// Logs, sends and applies. Promises wait for a while, as if for the log.
    fn settle(&mut self, at: usize) {
        let now = self.clock(at);
        let node = &mut self.nodes[at];
        let log = &mut node.log;
        let sealed = node.group.persist(&mut node.out, |record| {
            log.push(record);
            Ok::<Seq, ()>(0)
        });
        node.held.extend(sealed.expect("it cannot fail"));
        let mut messages = std::mem::take(&mut node.out.messages);
        if self.is_directed || self.prng.one_in(2) {
            for sealed in std::mem::take(&mut node.held) {
                match sealed.open(Durable::up_to(0)).expect("all is durable") {
                    Promise::Send { to, message } => messages.push((to, message)),
                    Promise::Own(own) => node.group.on_durable(own, &mut node.out),
                }
            }
        }
        for (to, message) in messages {
            let node = &self.nodes[at];
            let is_its = node.group.term() == message.term && node.group.follows() == Some(to);
            let generation = node.leases.granted_to(now, to).filter(|_| is_its);
            self.post(at, to as usize - 1, Mail::Raft(message, generation));
        }
        let node = &mut self.nodes[at];
        if let Some(missing) = node.group.missing() {
            // Copied in no time.
            node.applied = missing as usize;
            node.group.on_copied(missing, &mut node.out);
        }
        while let Some((id, data)) = node.group.next_committed() {
            node.applied = id.index as usize;
            match self.committed.get(node.applied - 1) {
                Some(old) if old != data => self.wrong = Some(format!("entry {} changed", node.applied)),
                Some(_) => {}
                None => self.committed.push(data.clone()),
            }
        }
    }
}

#[test]
fn reads_from_a_leaders_memory_are_current() {
    let (mut reads, mut leaders, mut committed) = (0, 0, 0);
    for seed in seeds(60) {
        let world = World::new(seed, None).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        (reads, leaders, committed) = (reads + world.reads, leaders + world.leaders, committed + world.committed.len());
    }
    assert!(
        seeds(60).count() < 60 || reads > 10_000 && leaders > 100 && committed > 2000,
        "{reads} reads, {leaders} leaders, {committed} entries"
    );
}

const ALL: &[usize] = &[0, 1, 2];
const FOLLOWERS: &[usize] = &[1, 2];

/// The steps of scripts. They name the nodes that hear each other; messages of other nodes wait.
impl World {
    /// Delivers the messages that are under way, but not the answers to them.
    fn hop(&mut self, nodes: &[usize]) -> &mut World {
        nodes.iter().for_each(|at| self.settle(*at));
        let due: Vec<_> = self.mail.extract_if(.., |(_, from, to, _)| nodes.contains(from) && nodes.contains(to)).collect();
        due.into_iter().for_each(|(_, from, to, mail)| self.take(from, to, mail));
        self
    }

    /// The first node stands if it may. Ten hops are enough to elect it and to commit its first entry.
    fn elect(&mut self, nodes: &[usize]) -> &mut World {
        for at in nodes {
            self.nodes[*at].group.on_silent(id(0));
        }
        self.clock(nodes[0]);
        self.campaign(nodes[0]);
        (0..10).for_each(|_| _ = self.hop(nodes));
        // Node 0 does not learn of a successor.
        self.mail.retain(|(.., mail)| !matches!(mail, Mail::Raft(..)));
        self
    }

    /// Node 0 asks for leases. The grants are under way then.
    fn renew(&mut self) -> &mut World {
        self.clock(0);
        self.ask(0);
        self.hop(ALL)
    }

    fn lapse(&mut self) -> &mut World {
        self.now += 2 * GRANTED.as_nanos() as u64;
        self
    }

    /// Node 0 leads with a lease. Node 1 tries to take over, and then a read arrives at node 0.
    fn provoke(mut self, bug: Bug) -> Option<String> {
        self.is_directed = true;
        self.lapse().renew().elect(ALL).read(0);
        assert_eq!(self.reads, 1, "the leader has its lease");
        match bug {
            Bug::Lease(Planted::LapsedCounts) | Bug::ClockBeforeRequest => self.lapse().elect(FOLLOWERS).read(0),
            Bug::Lease(Planted::VoteIgnoresLease) => self.elect(FOLLOWERS).read(0),
            Bug::Lease(Planted::CountsFromReply) => self.renew().lapse().elect(FOLLOWERS).hop(ALL).read(0),
            Bug::Lease(Planted::IgnoresGeneration) => self.lapse().elect(FOLLOWERS).renew().hop(ALL).read(0),
            Bug::Lease(Planted::ForgottenAtRestart) => {
                self.restart_others(0);
                self.elect(FOLLOWERS).read(0);
            }
            Bug::ResumesAfterHandOver => {
                let leader = &mut self.nodes[0];
                leader.group.hand_over(id(1), &mut leader.out).expect("the successor has all entries");
                self.hop(ALL).elect(FOLLOWERS).nodes[0].heartbeat();
                self.read(0);
            }
        }
        self.wrong
    }
}

#[test]
fn each_planted_bug_gives_a_stale_read() {
    use Planted::*;
    let of_leases = [LapsedCounts, VoteIgnoresLease, CountsFromReply, ForgottenAtRestart, IgnoresGeneration].map(Bug::Lease);
    for bug in of_leases.into_iter().chain([Bug::ResumesAfterHandOver, Bug::ClockBeforeRequest]) {
        for seed in seeds(1) {
            let found = [None, Some(bug)].map(|planted| World::new(seed, planted).provoke(bug));
            assert_eq!(found, [None, Some("1 answers a read from 1 entries of 2".to_owned())], "{bug:?}, seed {seed}");
        }
    }
}

#[test]
fn a_lone_node_leads_and_reads_at_once() {
    let (leases, mut out) = (Leases::new(Mono(0), 1, false), Output::default());
    let alone = Start { members: Rc::new(Members::new(1, &[1])), ..Start::default() };
    let mut group: Group<u64> = Group::new(1, alone);
    assert!(leases.lets_vote(Mono(0), None, 1) && !Leases::new(Mono(0), 2, true).lets_vote(Mono(0), None, 1));
    group.campaign(&mut out).expect("it may lead");
    while !group.is_ready() {
        let sealed: Vec<Sealed<u64>> = group.persist(&mut out, |_| Ok::<Seq, ()>(1)).expect("it cannot fail").collect();
        for sealed in sealed {
            if let Ok(Promise::Own(own)) = sealed.open(Durable::up_to(1)) {
                group.on_durable(own, &mut out);
            }
        }
    }
    assert!(LeaseAcks::default().may_read(Mono(0), &leases, &group));
}
