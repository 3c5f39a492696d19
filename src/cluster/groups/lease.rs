//! Leases, which let a leader answer reads from its own memory (Gray and Cheriton, "Leases", 1989; Ongaro's thesis, section 6.4.1). This
//! module is pure: times are arguments.
//!
//! A replica (the grantor) grants a lease to a replica of its group on another node (the holder). Until the lease ends, the
//! grantor does not vote against the holder, if it follows it. Each side measures the time with its own clock, which may drift by
//! `DRIFT_PER_MILLE`. The holder counts from when it sent the request, and the grantor from when the request arrived. So the lease ends at
//! the holder first.
//!
//! | when | call |
//! | --- | --- |
//! | every `GRANTED` / 4, to each core of a peer | `ask`; there `on_ask`; back here `on_grant` |
//! | a group is about to answer its leader | attach `granted_to`, if the group still follows that leader in the message's term |
//! | such an answer arrives, in the group's term | `LeaseAcks::on_ack` |
//! | a read has arrived, **then** the clock was read | `LeaseAcks::may_read`; if not, `Group::confirm`, which brings new acks |
//! | an empty peer asks for the data | `forget_held` |
//! | a group is asked for a vote or a pre-vote, or is to stand for election | only if `lets_vote` |
//!
//! After a lease has lapsed, the grantor may have voted for another candidate in any group. So each unbroken series of grants has a
//! *generation*, and a follower's answer counts only while its generation lasts. A node that restarts has forgotten its grants, so it does
//! not vote until all of them must have ended.

use crate::checks::plant::Plant;
use crate::raft::Group;
use crate::raft::message::NodeId;
use ringkv_base::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The length of a lease by the grantor's clock. The groups of a lost node have no leader for about this long.
pub const GRANTED: Duration = Duration::from_millis(1000);
/// How fast or slow a clock may run. Real clocks drift by at most 0.1 per mille.
const DRIFT_PER_MILLE: u64 = 10;
/// The length of a lease by the holder's clock.
const HELD: Duration = Duration::from_nanos(GRANTED.as_nanos() as u64 / (1000 + DRIFT_PER_MILLE) * (1000 - DRIFT_PER_MILLE));

const _: () = assert!(
    HELD.as_nanos() * (1000 + DRIFT_PER_MILLE) as u128 <= GRANTED.as_nanos() * (1000 - DRIFT_PER_MILLE) as u128,
    "a slow clock of the holder and a fast one of the giver still end in this order"
);

/// Bugs that tests plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    LapsedCounts,
    VoteIgnoresLease,
    CountsFromReply,
    ForgottenAtRestart,
    IgnoresGeneration,
}

/// Numbers an unbroken series of grants. It rises after each lapse and each restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// A request for a lease. The grantor returns it unchanged in its `Grant`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    pub start: u32,
    pub(crate) sent: Mono,
}

/// The answer to an `Ask`, which grants or renews the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub(crate) ask: Ask,
    pub(crate) generation: Generation,
}

/// The lease granted to a peer and the lease held from it, each with its generation and its end.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    given: Option<(Generation, Mono)>,
    held: Option<(Generation, Mono)>,
}

/// All leases of one core.
#[derive(Clone, Debug)]
pub struct Leases {
    start: u32,
    generations: u32,
    /// Leases that were granted before this start may last until then.
    silent_until: Option<Mono>,
    peers: BTreeMap<NodeId, Peer>,
    pub(crate) planted: Plant<Planted>,
}

impl Leases {
    /// `start` rises each time this node starts. `has_peers`: the node may have granted leases before, as any member of a cluster may.
    pub fn new(now: Mono, start: u32, has_peers: bool) -> Leases {
        Leases { start, generations: 0, silent_until: has_peers.then(|| now.plus(GRANTED)), peers: BTreeMap::new(), planted: Plant::none() }
    }

    pub fn ask(&self, now: Mono) -> Ask {
        Ask { start: self.start, sent: now }
    }

    pub fn on_ask(&mut self, now: Mono, from: NodeId, ask: Ask) -> Grant {
        let generation = match self.peers.get(&from).and_then(|peer| peer.given) {
            Some((generation, until)) if now <= until => generation,
            _ => {
                self.generations += 1;
                Generation(u64::from(self.start) << 32 | u64::from(self.generations))
            }
        };
        let given = &mut self.peers.entry(from).or_default().given;
        let renewed = Some((generation, now.plus(GRANTED)));
        debug_assert!(renewed >= *given, "a granted lease went back from {given:?} to {renewed:?}");
        *given = renewed;
        Grant { ask, generation }
    }

    /// Takes a grant. It is ignored if its request dates from before a restart or from the future.
    pub fn on_grant(&mut self, now: Mono, from: NodeId, grant: Grant) {
        let Grant { ask, generation } = grant;
        if ask.start != self.start || ask.sent > now {
            return;
        }
        let sent = if self.planted.has(Planted::CountsFromReply) { now } else { ask.sent };
        let held = &mut self.peers.entry(from).or_default().held;
        *held = (*held).max(Some((generation, sent.plus(HELD))));
        debug_assert!(held.is_some_and(|(_, until)| until <= now.plus(HELD)), "at {now:?}, a held lease lasts too long: {held:?}");
    }

    /// The peer has lost its disk, and counts its starts anew. Its earlier generations would hide the new ones.
    pub fn forget_held(&mut self, from: NodeId, acks: &mut LeaseAcks) {
        self.peers.entry(from).or_default().held = None;
        acks.generations.retain(|(node, _)| *node != from);
    }

    /// The generation of the lease granted to `to`, if it is in force. A group attaches it to its answers to a leader there.
    pub fn granted_to(&self, now: Mono, to: NodeId) -> Option<Generation> {
        self.peers.get(&to)?.given.filter(|(_, until)| now <= *until).map(|(generation, _)| generation)
    }

    /// Whether the lease held from `from` is in force and still has this generation.
    fn holds(&self, now: Mono, from: NodeId, generation: Generation) -> bool {
        let held = self.peers.get(&from).and_then(|peer| peer.held);
        held.is_some_and(|(newest, until)| {
            (newest == generation || self.planted.has(Planted::IgnoresGeneration))
                && (now < until || self.planted.has(Planted::LapsedCounts))
        })
    }

    /// Whether a group may vote for `candidate`, which may be itself. `follows` is `Group::follows`. Skip this check for a candidate that
    /// the leader named as its successor (`Body::RequestVote`).
    pub fn lets_vote(&self, now: Mono, follows: Option<NodeId>, candidate: NodeId) -> bool {
        if self.silent_until.is_some_and(|until| now <= until) && !self.planted.has(Planted::ForgottenAtRestart) {
            return false;
        }
        let is_free = |leader| leader == candidate || self.granted_to(now, leader).is_none();
        follows.is_none_or(is_free) || self.planted.has(Planted::VoteIgnoresLease)
    }
}

/// At a leader: the lease generation under which each follower last answered in this term.
#[derive(Clone, Debug, Default)]
pub struct LeaseAcks {
    term: u64,
    generations: Vec<(NodeId, Generation)>,
}

impl LeaseAcks {
    /// Notes an answer of `from` to the leader of `term`. `generation` is set if `from` gave it under a lease.
    pub fn on_ack(&mut self, term: u64, from: NodeId, generation: Option<Generation>) {
        if term > self.term {
            *self = LeaseAcks { term, generations: Vec::new() };
        }
        let Some(generation) = generation.filter(|_| term == self.term) else { return };
        match self.generations.iter_mut().find(|(node, _)| *node == from) {
            Some((_, newest)) => *newest = generation.max(*newest),
            None => self.generations.push((from, generation)),
        }
    }

    /// Whether the group may answer a read from its applied data. Read `now` after the read has arrived, because the core may have been
    /// paused in between.
    pub fn may_read<P: Clone>(&self, now: Mono, leases: &Leases, group: &Group<P>) -> bool {
        self.may_read_by(now, leases, group, |node| node)
    }

    /// The same for leases that are kept per core. `grantor` maps a node to its core that has the group.
    pub fn may_read_by<P: Clone>(&self, now: Mono, leases: &Leases, group: &Group<P>, grantor: impl Fn(NodeId) -> u64) -> bool {
        let holds = |node| self.generations.iter().any(|(from, generation)| *from == node && leases.holds(now, grantor(node), *generation));
        let is_current = |node| self.term == group.term() && holds(node);
        group.is_ready() && group.members().agree(|node| node == group.me() || is_current(node))
    }
}
