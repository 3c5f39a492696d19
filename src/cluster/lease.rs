//! Leases: with them a leader answers reads from its own memory (Gray and Cheriton, "Leases", 1989; Ongaro's thesis, section 6.4.1). Pure:
//! clocks come in as arguments.
//!
//! A lease is a promise of one core to a core of another node, for all groups that they share: "until then I vote against none of the
//! leaders of yours that I follow". Both count the time by their own clocks, which may run apart by `DRIFT_PER_MILLE`. The leader counts
//! from when it sent the request, the other side from when that arrived, so the leader's time ends first.
//!
//! | when | call |
//! | --- | --- |
//! | every `GRANTED` / 4, to each core of a peer | `ask`; there `on_ask`; back here `on_grant` |
//! | a group is about to send an answer to its leader | attach `vouches`, if the group still follows that leader in the message's term |
//! | such an answer arrives, in the group's term | `Vouchers::told` |
//! | a read has arrived, **then** the clock was read | `Vouchers::may_read`; if not, `Group::confirm`, which also renews vouchers |
//! | a group is asked for a vote or a pre-vote, or is to stand for election | only if `lets_vote` |
//!
//! If a lease lapses, the other side may have voted for somebody else in any group. Each unbroken row of promises is therefore an *era*,
//! and an answer counts only in the era in which it was given. A node that restarts has forgotten whom it promised what, so it votes for
//! nobody until all that it can have promised is over.

use super::plant::Plant;
use super::raft::Group;
use super::raft::message::NodeId;
use ringkv_base::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The length of a promise, by the clock of whoever gives it. Keys of a lost node are without a leader for about this long.
pub const GRANTED: Duration = Duration::from_millis(1000);
/// How fast or slow a clock may run. Those of computers are off by 0.1 at most.
const DRIFT_PER_MILLE: u64 = 10;
/// The length by the clock of whoever holds it.
const HELD: Duration = Duration::from_nanos(GRANTED.as_nanos() as u64 / (1000 + DRIFT_PER_MILLE) * (1000 - DRIFT_PER_MILLE));

const _: () = assert!(
    HELD.as_nanos() * (1000 + DRIFT_PER_MILLE) as u128 <= GRANTED.as_nanos() * (1000 - DRIFT_PER_MILLE) as u128,
    "a slow clock of the holder and a fast one of the giver still end in this order"
);

/// Bugs that tests plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Planted {
    LapsedCounts,
    VoteIgnoresLease,
    CountsFromReply,
    ForgottenAtRestart,
    IgnoresEra,
}

/// An unbroken row of promises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(pub u64);

/// "Promise me." The other side returns it as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    pub start: u32,
    pub(crate) sent: Mono,
}

/// "I promise."
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub(crate) ask: Ask,
    pub(crate) era: Era,
}

/// What this core has promised to another, and the other way round.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    given: Option<(Era, Mono)>,
    held: Option<(Era, Mono)>,
}

/// All leases of one core.
#[derive(Clone, Debug)]
pub struct Leases {
    start: u32,
    eras: u32,
    /// Until then promises from before the start may last.
    silent_until: Option<Mono>,
    peers: BTreeMap<NodeId, Peer>,
    pub(super) planted: Plant<Planted>,
}

impl Leases {
    /// `start` rises each time this node starts. `has_peers`: it may have promised something before, as every member of a cluster.
    pub fn new(now: Mono, start: u32, has_peers: bool) -> Leases {
        Leases { start, eras: 0, silent_until: has_peers.then(|| now.plus(GRANTED)), peers: BTreeMap::new(), planted: Plant::none() }
    }

    pub fn ask(&self, now: Mono) -> Ask {
        Ask { start: self.start, sent: now }
    }

    pub fn on_ask(&mut self, now: Mono, from: NodeId, ask: Ask) -> Grant {
        let era = match self.peers.get(&from).and_then(|peer| peer.given) {
            Some((era, until)) if now <= until => era,
            _ => {
                self.eras += 1;
                Era(u64::from(self.start) << 32 | u64::from(self.eras))
            }
        };
        self.peers.entry(from).or_default().given = Some((era, now.plus(GRANTED)));
        Grant { ask, era }
    }

    /// Answers to requests from before a restart, or from the future, say nothing.
    pub fn on_grant(&mut self, now: Mono, from: NodeId, grant: Grant) {
        let Grant { ask, era } = grant;
        if ask.start != self.start || ask.sent > now {
            return;
        }
        let sent = if self.planted.has(Planted::CountsFromReply) { now } else { ask.sent };
        let held = &mut self.peers.entry(from).or_default().held;
        *held = (*held).max(Some((era, sent.plus(HELD))));
    }

    /// The era of the promise to `to` that is in force; attach it to what a group says to its leader there.
    pub fn vouches(&self, now: Mono, to: NodeId) -> Option<Era> {
        self.peers.get(&to)?.given.filter(|(_, until)| now <= *until).map(|(era, _)| era)
    }

    /// Whether `from` still keeps what it vouched for in `era`.
    fn holds(&self, now: Mono, from: NodeId, era: Era) -> bool {
        let held = self.peers.get(&from).and_then(|peer| peer.held);
        held.is_some_and(|(newest, until)| {
            (newest == era || self.planted.has(Planted::IgnoresEra)) && (now < until || self.planted.has(Planted::LapsedCounts))
        })
    }

    /// Whether a group may vote for `candidate`, itself included. `follows` is `Group::follows`. A candidate whom the leader named as its
    /// successor (`Body::AskVote`) needs no leave.
    pub fn lets_vote(&self, now: Mono, follows: Option<NodeId>, candidate: NodeId) -> bool {
        if self.silent_until.is_some_and(|until| now <= until) && !self.planted.has(Planted::ForgottenAtRestart) {
            return false;
        }
        let is_free = |leader| leader == candidate || self.vouches(now, leader).is_none();
        follows.is_none_or(is_free) || self.planted.has(Planted::VoteIgnoresLease)
    }
}

/// What the other replicas of a group vouched for, at its leader.
#[derive(Clone, Debug, Default)]
pub struct Vouchers {
    term: u64,
    eras: Vec<(NodeId, Era)>,
}

impl Vouchers {
    /// `from` answered the leader of `term`, and vouched for it if `era` is there.
    pub fn told(&mut self, term: u64, from: NodeId, era: Option<Era>) {
        if term > self.term {
            *self = Vouchers { term, eras: Vec::new() };
        }
        let Some(era) = era.filter(|_| term == self.term) else { return };
        match self.eras.iter_mut().find(|(node, _)| *node == from) {
            Some((_, newest)) => *newest = era.max(*newest),
            None => self.eras.push((from, era)),
        }
    }

    /// Whether the group may answer a read from its applied data. `now` was read after the read had arrived: the core may have stood still
    /// in between.
    pub fn may_read<P: Clone>(&self, now: Mono, leases: &Leases, group: &Group<P>) -> bool {
        self.may_read_by(now, leases, group, |node| node)
    }

    /// The same where `leases` knows cores: `grantor` names the one that has the group at a node.
    pub fn may_read_by<P: Clone>(&self, now: Mono, leases: &Leases, group: &Group<P>, grantor: impl Fn(NodeId) -> u64) -> bool {
        let holds = |node| self.eras.iter().any(|(from, era)| *from == node && leases.holds(now, grantor(node), *era));
        let is_current = |node| self.term == group.term() && holds(node);
        group.is_ready() && group.members().agree(|node| node == group.me() || is_current(node))
    }
}
