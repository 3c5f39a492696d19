//! What a leader does: it sends entries, counts who has them, changes the members and hands over.

use super::interval::AHEAD_MAX;
use super::members::Members;
use super::message::{Body, Data, Entry, EntryId, Ignored, NodeId, Refused};
use super::seal::{Output, Own, OwnPart, Promise};
use super::{Group, Message, Planted, Role, UNDECIDED_MAX};
use crate::quorum::majority;
use std::rc::Rc;

/// Entries that a peer is sent before it answers. More than can be undecided, so only one that catches up has to wait.
const UNANSWERED_MAX: u64 = 2 * UNDECIDED_MAX;

#[derive(Clone, Debug)]
pub(super) struct Leadership {
    /// The index of the term's first entry. Once it is decided, the leader knows everything that is.
    began: u64,
    /// This replica's own log is durable up to here.
    durable: u64,
    /// Rounds of `Group::confirm`.
    round: u64,
    stage: Stage,
    /// The place of the configuration whose members `peers` has.
    members_index: Option<u64>,
    peers: Vec<Peer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Leads,
    /// Takes no more batches, to hand over when all are decided: to this node, or to any.
    Finishes(Option<NodeId>),
    /// Leads no more in this term, whatever happens.
    Stopped {
        successor: NodeId,
    },
}

/// What the leader knows of another replica.
#[derive(Clone, Debug)]
struct Peer {
    id: NodeId,
    /// Its log may match before this entry. It does if `matched` says so.
    from: u64,
    /// The next entry to send.
    next: u64,
    /// Where `next` was when entries were last sent again. Answers to what was sent before that say nothing new.
    resent: u64,
    matched: u64,
    /// As `matched`, and it lacked no data then. Only this counts.
    counted: u64,
    /// As `counted`, but perhaps only in its memory (`interval`). It falls when the peer has lost entries.
    received: u64,
    commit: u64,
    /// The last `all_have` that it was sent.
    told: u64,
    round: u64,
}

impl Peer {
    /// Goes on with `next`, which was sent before.
    fn go_back(&mut self, next: u64) {
        self.resent = self.resent.max(self.next);
        self.next = next;
    }

    fn new(id: NodeId, next: u64) -> Peer {
        Peer { id, from: next, next, resent: 0, matched: 0, counted: 0, received: 0, commit: 0, told: 0, round: 0 }
    }
}

/// How far `Group::reconfigure` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    /// Call again later.
    UnderWay,
}

impl<P: Clone> Group<P> {
    /// Puts a batch into the log. When `next_decided` returns this id, it is decided; if another entry has the index, it never will be.
    pub fn propose(&mut self, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.propose_within(UNDECIDED_MAX, batch, out)
    }

    /// The same under `interval`, where up to `AHEAD_MAX` batches may be undecided.
    pub fn propose_ahead(&mut self, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.propose_within(AHEAD_MAX, batch, out)
    }

    fn propose_within(&mut self, undecided_max: u64, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.leading()?;
        if !self.is_ready() {
            return Err(Refused::NotReady);
        }
        if self.log.last_index() - self.commit >= undecided_max {
            return Err(Refused::Full);
        }
        Ok(self.append_own(Data::Batch(batch), out))
    }

    /// Asks a majority whether this node still leads, for reads that arrived before. They may be answered from applied data once
    /// `confirmed` has reached the round that this returns.
    pub fn confirm(&mut self, out: &mut Output<P>) -> Result<u64, Refused> {
        if !self.leads() {
            return Err(Refused::NotLeader { leader: self.leader });
        }
        if !self.is_ready() {
            return Err(Refused::NotReady);
        }
        let Role::Leader(lead) = &mut self.role else { unreachable!("it leads") };
        lead.round += 1;
        let round = lead.round;
        for to in self.members.all().filter(|node| *node != self.me && self.members.is_voter(*node)) {
            self.say(to, Body::Confirm { round }, out);
        }
        Ok(round)
    }

    /// The last round of `confirm` that a majority has answered; 0 if this node does not lead.
    pub fn confirmed(&self) -> u64 {
        match &self.role {
            Role::Leader(lead) if self.leads() => self.members.reached(|node| {
                if node == self.me { lead.round } else { lead.peers.iter().find(|peer| peer.id == node).map_or(0, |peer| peer.round) }
            }),
            _ => 0,
        }
    }

    /// Sends again what may be lost. True if all replicas have everything and know it: then the group is silent until something happens.
    pub fn nudge(&mut self, out: &mut Output<P>) -> bool {
        self.log.shrink();
        let resumes = self.planted.has(Planted::ResumesAfterHandOver);
        let Role::Leader(lead) = &mut self.role else { return true };
        if let Stage::Stopped { successor } = lead.stage {
            if resumes {
                (lead.stage, self.leader) = (Stage::Leads, Some(self.me));
            }
            self.free(successor, out);
            return false;
        }
        let last = self.log.last_index();
        let mut is_quiet = true;
        for at in 0..lead.peers.len() {
            let Role::Leader(lead) = &mut self.role else { break };
            let peer = &mut lead.peers[at];
            if peer.counted < last || peer.commit < self.commit || peer.told < self.all_have {
                is_quiet = false;
                peer.go_back(peer.from);
                if peer.next > last { self.send_state(at, out) } else { self.send(at, out) }
            }
        }
        is_quiet
    }

    /// Finishes the undecided batches and makes `to` the leader. Another call names another successor, until this node has stopped.
    pub fn hand_over(&mut self, to: NodeId, out: &mut Output<P>) -> Result<(), Refused> {
        if !self.leads() {
            return Err(Refused::NotLeader { leader: self.leader });
        }
        let last = self.log.last_index();
        let Role::Leader(lead) = &mut self.role else { unreachable!("it leads") };
        let is_ready = lead.peers.iter().any(|peer| peer.id == to && peer.counted + UNDECIDED_MAX >= last);
        if !is_ready || !self.members.is_voter(to) {
            return Err(Refused::CannotLead);
        }
        lead.stage = Stage::Finishes(Some(to));
        self.go_on(out);
        Ok(())
    }

    /// Makes `voters` the members, as the topology of `epoch` names them: new ones learn first, then a joint configuration leads over. Any
    /// leader can go on where another stopped, so call it again and again.
    pub fn reconfigure(&mut self, epoch: u64, voters: &[NodeId], out: &mut Output<P>) -> Result<Progress, Refused> {
        let lead = self.leading()?;
        let now = &*self.members;
        let is_double = |(at, node)| voters[..at].contains(node);
        if voters.is_empty() || voters.iter().enumerate().any(is_double) {
            return Err(Refused::BadVoters);
        }
        if epoch < now.epoch && !self.planted.has(Planted::IgnoresEpoch) {
            return Err(Refused::OldEpoch { epoch: now.epoch });
        }
        if self.commit < lead.began || self.members_index > self.commit || now.is_joint() {
            return Ok(Progress::UnderWay);
        }
        if epoch == now.epoch {
            return Ok(Progress::Done);
        }
        let is_old = |node: &NodeId| now.voters.contains(node);
        let learners: Box<[NodeId]> = voters.iter().copied().filter(|node| !is_old(node)).collect();
        // It has the entry that made it a learner, and is not far behind.
        let is_ready = |peer: &Peer| peer.counted >= self.members_index && peer.counted + UNDECIDED_MAX >= self.log.last_index();
        let next = if voters.len() == now.voters.len() && learners.is_empty() {
            Members::new(epoch, voters)
        } else if learners != now.learners {
            Members { learners, ..now.clone() }
        } else if lead.peers.iter().all(|peer| !learners.contains(&peer.id) || is_ready(peer)) {
            Members { epoch, voters: now.voters.clone(), next: voters.into(), learners: Box::default() }
        } else {
            return Ok(Progress::UnderWay);
        };
        self.append_own(Data::Members(Rc::new(next)), out);
        Ok(Progress::UnderWay)
    }

    /// Whether a node that has nothing may be given the data: it is a learner, and has acknowledged nothing. If it has lost what it had, it
    /// must not keep its place, for it has forgotten its votes too. So this removes it, and `reconfigure` brings it back as a new learner.
    pub fn admit_empty(&mut self, node: NodeId, out: &mut Output<P>) -> bool {
        // It cannot be the successor. No follower has been freed yet, so the leader may go on.
        if let Role::Leader(lead) = &mut self.role
            && lead.stage == Stage::Finishes(Some(node))
        {
            lead.stage = Stage::Leads;
        }
        let Ok(lead) = self.leading() else { return false };
        let (now, matched) = (&*self.members, lead.peers.iter().find(|peer| peer.id == node).map(|peer| peer.matched));
        if self.commit < lead.began || self.members_index > self.commit || now.is_joint() {
            return false;
        }
        let without = |nodes: &[NodeId]| nodes.iter().copied().filter(|other| *other != node).collect();
        let next = match matched {
            Some(_) if now.is_voter(node) => Members { epoch: now.epoch.saturating_sub(1), next: without(&now.voters), ..now.clone() },
            Some(1..) => Members { learners: without(&now.learners), ..now.clone() },
            Some(0) => return true,
            None => return false,
        };
        self.append_own(Data::Members(Rc::new(next)), out);
        false
    }

    fn leading(&self) -> Result<&Leadership, Refused> {
        match &self.role {
            Role::Leader(lead) => match lead.stage {
                Stage::Leads => Ok(lead),
                Stage::Finishes(_) | Stage::Stopped { .. } => Err(Refused::HandingOver),
            },
            _ => Err(Refused::NotLeader { leader: self.leader }),
        }
    }

    /// At the leader: the other voters, each with the index up to which its log is known to be durable.
    pub fn followers(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let peers = if let Role::Leader(lead) = &self.role { &lead.peers[..] } else { &[] };
        peers.iter().filter(|peer| self.members.is_voter(peer.id)).map(|peer| (peer.id, peer.counted))
    }

    /// Whether `propose` takes a batch now.
    pub fn has_room(&self) -> bool {
        self.leading().is_ok() && self.is_ready() && self.log.last_index() - self.commit < UNDECIDED_MAX
    }

    /// Whether `propose_ahead` takes a batch now.
    pub fn has_room_ahead(&self) -> bool {
        self.leading().is_ok() && self.is_ready() && self.log.last_index() - self.commit < AHEAD_MAX
    }

    /// Whether it leads, and its data has everything that earlier leaders decided.
    pub fn is_ready(&self) -> bool {
        self.leads() && matches!(&self.role, Role::Leader(lead) if self.commit >= lead.began)
    }

    /// It is elected. Its log is durable: the votes had to wait for that.
    pub(super) fn lead(&mut self, out: &mut Output<P>) {
        let last = self.log.last_index();
        let lead = Leadership { began: last + 1, durable: last, round: 0, stage: Stage::Leads, members_index: None, peers: Vec::new() };
        (self.role, self.leader, self.follows) = (Role::Leader(Box::new(lead)), Some(self.me), None);
        self.append_own(Data::Empty, out);
    }

    /// Makes the list of peers that of the members. New ones begin with the last entry, and say so if they lack others.
    fn meet_members(&mut self) {
        let Role::Leader(lead) = &mut self.role else { return };
        let (members, next) = (&self.members, self.log.last_index());
        if lead.members_index == Some(self.members_index) {
            return;
        }
        lead.members_index = Some(self.members_index);
        let others = || members.all().filter(|node| *node != self.me);
        lead.peers.retain(|peer| others().any(|node| node == peer.id));
        lead.peers.reserve_exact(others().count() - lead.peers.len());
        for node in others() {
            if lead.peers.iter().all(|peer| peer.id != node) {
                lead.peers.push(Peer::new(node, next));
            }
        }
    }

    fn append_own(&mut self, data: Data<P>, out: &mut Output<P>) -> EntryId {
        self.push(Entry { term: self.term, data }, out);
        self.meet_members();
        let last = self.log.last();
        match out.last_promise() {
            Some(Promise::Own(Own { term, what: OwnPart::Log(index) })) if *term == self.term => *index = last.index,
            _ => out.promise(Promise::Own(Own { term: self.term, what: OwnPart::Log(last.index) })),
        }
        let Role::Leader(lead) = &self.role else { unreachable!("only a leader appends its own") };
        (0..lead.peers.len()).for_each(|at| self.send(at, out));
        last
    }

    /// Sends a peer entries that it has not been sent; the next ones when it has answered.
    fn send(&mut self, at: usize, out: &mut Output<P>) {
        let Role::Leader(lead) = &mut self.role else { return };
        let peer = &mut lead.peers[at];
        let base = self.log.base();
        while peer.next <= self.log.last_index() && peer.next < peer.from + UNANSWERED_MAX {
            let index = peer.next - 1;
            let body = if let Some(term) = self.log.term_at(index) {
                let entry = self.log.get(peer.next).cloned();
                peer.told = self.all_have;
                Body::Append { prev: EntryId { term, index }, entry, commit: self.commit, all_have: self.all_have }
            } else {
                peer.next = base.index;
                Body::Install { base, members: self.base_members.clone() }
            };
            out.messages.push((peer.id, Message { term: self.term, body }));
            peer.next += 1;
        }
    }

    /// Tells a peer how far the leader is.
    fn send_state(&mut self, at: usize, out: &mut Output<P>) {
        let Role::Leader(lead) = &mut self.role else { return };
        let peer = &mut lead.peers[at];
        peer.told = self.all_have;
        let body = Body::Append { prev: self.log.last(), entry: None, commit: self.commit, all_have: self.all_have };
        out.messages.push((peer.id, Message { term: self.term, body }));
    }

    /// Says to one that looks for a leader that there is one.
    pub(super) fn greet(&mut self, node: NodeId, out: &mut Output<P>) {
        let Role::Leader(lead) = &self.role else { return };
        if let Some(at) = lead.peers.iter().position(|peer| peer.id == node) {
            self.send_state(at, out);
        }
    }

    fn peer(&mut self, id: NodeId) -> Result<Option<usize>, Ignored> {
        match &self.role {
            Role::Leader(lead) => lead.peers.iter().position(|peer| peer.id == id).map(Some).ok_or(Ignored::UnknownSender),
            _ => Ok(None),
        }
    }

    pub(super) fn on_appended(
        &mut self,
        from: NodeId,
        matched: u64,
        commit: u64,
        is_whole: bool,
        out: &mut Output<P>,
    ) -> Result<(), Ignored> {
        let Some(at) = self.peer(from)? else { return Ok(()) };
        if matched.max(commit) > self.log.last_index() {
            return Err(Ignored::ImpossibleIndex);
        }
        let Role::Leader(lead) = &mut self.role else { return Ok(()) };
        let peer = &mut lead.peers[at];
        peer.matched = peer.matched.max(matched);
        peer.commit = peer.commit.max(commit);
        if is_whole {
            peer.counted = peer.counted.max(matched);
        } else {
            // It may know of entries that an earlier leader decided. It can copy them only when this replica has applied them.
            self.commit = self.commit.max(commit.min(matched));
        }
        peer.from = peer.matched.max(peer.received) + 1;
        peer.next = peer.next.max(peer.from);
        self.send(at, out);
        self.advance(out);
        Ok(())
    }

    /// A peer has the log of this term up to `index` in memory. That decides nothing, but more entries may follow.
    pub(super) fn on_receipt(&mut self, from: NodeId, index: u64, out: &mut Output<P>) {
        let (Ok(Some(at)), Role::Leader(lead)) = (self.peer(from), &mut self.role) else { return };
        let peer = &mut lead.peers[at];
        if (peer.received.max(peer.matched) + 1..=self.log.last_index()).contains(&index) {
            (peer.received, peer.from, peer.next) = (index, index + 1, peer.next.max(index + 1));
            self.send(at, out);
        }
    }

    /// The index up to which a majority has the log, in memory or on disk; 0 if this node does not lead.
    pub(super) fn received(&self) -> u64 {
        let Role::Leader(lead) = &self.role else { return 0 };
        let of_peer = |node| lead.peers.iter().find(|peer| peer.id == node).map_or(0, |peer| peer.received.max(peer.counted));
        self.members.reached(|node| if node == self.me { self.log.last_index() } else { of_peer(node) })
    }

    pub(super) fn on_mismatch(&mut self, from: NodeId, prev: u64, retry: u64, out: &mut Output<P>) -> Result<(), Ignored> {
        let Some(at) = self.peer(from)? else { return Ok(()) };
        let last = self.log.last_index();
        if prev > last || retry >= prev {
            return Err(Ignored::ImpossibleIndex);
        }
        let Role::Leader(lead) = &mut self.role else { return Ok(()) };
        let peer = &mut lead.peers[at];
        // If one entry does not match, neither do those behind it. The first answer is enough.
        if prev + 1 == peer.from || prev >= peer.resent {
            // It lacks what it has acknowledged: its disk has lied, or this answer is late. To know less of a peer is always safe.
            if prev == peer.matched {
                (peer.matched, peer.counted, peer.commit) = (0, 0, 0);
            }
            peer.go_back(retry.max(peer.matched) + 1);
            peer.from = peer.from.min(peer.next);
            peer.received = peer.received.min(retry);
            self.send(at, out);
        }
        Ok(())
    }

    pub(super) fn on_confirmed(&mut self, from: NodeId, round: u64) -> Result<(), Ignored> {
        let Some(at) = self.peer(from)? else { return Ok(()) };
        let Role::Leader(lead) = &mut self.role else { return Ok(()) };
        if round > lead.round {
            return Err(Ignored::ImpossibleIndex);
        }
        lead.peers[at].round = lead.peers[at].round.max(round);
        Ok(())
    }

    pub(super) fn on_own_log(&mut self, index: u64, out: &mut Output<P>) {
        if let Role::Leader(lead) = &mut self.role {
            lead.durable = lead.durable.max(index);
            self.advance(out);
        }
    }

    /// Looks for what is decided now.
    fn advance(&mut self, out: &mut Output<P>) {
        let Role::Leader(lead) = &self.role else { return };
        if matches!(lead.stage, Stage::Stopped { .. }) {
            return;
        }
        let counted = |node| {
            if node == self.me { lead.durable } else { lead.peers.iter().find(|peer| peer.id == node).map_or(0, |peer| peer.counted) }
        };
        let reached = if self.planted.has(Planted::LearnerCounts) {
            let mut all: Vec<u64> = self.members.all().map(counted).collect();
            all.sort_unstable();
            all[all.len() - majority(self.members.voters.len())]
        } else {
            self.members.reached(counted)
        };
        self.all_have = lead.peers.iter().map(|peer| peer.matched).fold(lead.durable, u64::min).max(self.all_have);
        // An entry of an older term can still be replaced, even if a majority has it (figure 8 of the paper).
        if reached > self.commit && (self.log.term_at(reached) == Some(self.term) || self.planted.has(Planted::CountsOldTerm)) {
            self.commit = reached;
        }
        self.go_on(out);
    }

    /// Steps that wait until something is decided: leaving a joint configuration, and handing over.
    fn go_on(&mut self, out: &mut Output<P>) {
        if self.members.is_joint() && (self.members_index <= self.commit || self.planted.has(Planted::LeavesJointEarly)) {
            self.append_own(Data::Members(Rc::new(self.members.after_joint())), out);
        }
        let (me, last) = (self.me, self.log.last_index());
        let is_settled = self.members_index <= self.commit;
        let members = &self.members;
        let Role::Leader(lead) = &mut self.role else { return };
        lead.stage = match lead.stage {
            Stage::Leads | Stage::Finishes(_) if is_settled && !members.is_voter(me) => Stage::Finishes(None),
            // The successor has left the group.
            Stage::Finishes(Some(to)) if !members.is_voter(to) => Stage::Leads,
            stage => stage,
        };
        let Stage::Finishes(to) = lead.stage else { return };
        let is_ready = |peer: &&Peer| peer.counted == last && self.members.is_voter(peer.id) && to.is_none_or(|to| to == peer.id);
        if self.commit == last
            && let Some(successor) = lead.peers.iter().find(is_ready).map(|peer| peer.id)
        {
            lead.stage = Stage::Stopped { successor };
            self.leader = None;
            self.free(successor, out);
        }
    }

    /// Frees the followers for the successor.
    fn free(&self, successor: NodeId, out: &mut Output<P>) {
        self.members.all().filter(|node| *node != self.me).for_each(|to| self.say(to, Body::Freed { successor }, out));
    }
}
