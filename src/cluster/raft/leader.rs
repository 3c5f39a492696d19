//! The leader's part: log replication, the commit index, membership changes and leadership transfer.
//!
//! If a follower says that it lacks an entry that it has acknowledged, the leader believes it and sends the entry again.

use super::interval::AHEAD_MAX;
use super::members::Members;
use super::message::{Body, Data, Entry, EntryId, Ignored, NodeId, Refused};
use super::seal::{Output, Own, OwnPart, Promise};
use super::{Group, Message, Planted, Role, UNCOMMITTED_MAX};
use crate::quorum::majority;
use std::rc::Rc;

/// How many entries a peer is sent before it has to answer. This is above `UNCOMMITTED_MAX`, so only a peer that catches up waits.
const UNANSWERED_MAX: u64 = 2 * UNCOMMITTED_MAX;

#[derive(Clone, Debug)]
pub(super) struct Leadership {
    /// The index of this term's first entry. Once it is committed, the leader's commit index covers all that earlier leaders committed.
    first_index: u64,
    /// This replica's own log is durable up to here.
    durable: u64,
    /// The last round of `Group::confirm`.
    round: u64,
    stage: Stage,
    /// The index of the configuration from which `peers` was built.
    members_index: Option<u64>,
    peers: Vec<Peer>,
}

impl Leadership {
    /// Asserts that nothing the leader knows of its peers is beyond its own log, whose last index is `last`.
    pub(super) fn check_invariants(&self, last: u64) {
        debug_assert!(self.first_index <= last, "the term's first entry {} is beyond the last entry {last}", self.first_index);
        for peer in &self.peers {
            debug_assert!(peer.match_index <= last, "a match index is beyond the last entry {last}: {peer:?}");
            debug_assert!(peer.counted_index <= peer.match_index, "more entries count than match: {peer:?}");
            debug_assert!(peer.received <= last, "a receipt is beyond the last entry {last}: {peer:?}");
            debug_assert!((1..=last + 1).contains(&peer.next_index), "a next index is outside a log that ends at {last}: {peer:?}");
            debug_assert!(peer.round <= self.round, "a peer has confirmed a round after {}: {peer:?}", self.round);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Leads,
    /// Refuses new batches, and hands over once all are committed: to this node, or with `None` to any voter.
    Finishes(Option<NodeId>),
    /// Has stepped down, and never resumes in this term.
    Stopped {
        successor: NodeId,
    },
}

/// What the leader knows of another replica.
#[derive(Clone, Debug)]
struct Peer {
    id: NodeId,
    /// The index from which entries are resent. The peer's log is assumed to match before it; `match_index` says how far that is known.
    probe_index: u64,
    /// The index of the next entry to send.
    next_index: u64,
    /// The highest `next_index` from which the leader has rewound. Rejections of entries that were sent before that are stale.
    resent: u64,
    /// The peer's log is durable and equals the leader's up to here.
    match_index: u64,
    /// The highest match index that the peer reported while it had all data. Only this counts towards a majority.
    counted_index: u64,
    /// The same for entries that may be only in the peer's memory (`interval`). It falls when the peer has lost entries.
    received: u64,
    /// The commit index that the peer has reported.
    commit: u64,
    /// The last commit index that the peer was sent.
    sent_commit: u64,
    /// The last `min_match_index` that the peer was sent.
    sent_min_match: u64,
    round: u64,
}

impl Peer {
    /// Rewinds to an index that was sent before.
    fn rewind(&mut self, next: u64) {
        self.resent = self.resent.max(self.next_index);
        self.next_index = next;
    }

    fn new(id: NodeId, next: u64) -> Peer {
        Peer {
            id,
            probe_index: next,
            next_index: next,
            resent: 0,
            match_index: 0,
            counted_index: 0,
            received: 0,
            commit: 0,
            sent_commit: 0,
            sent_min_match: 0,
            round: 0,
        }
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
    /// Appends a batch to the log. The batch is committed when `next_committed` returns this id. If it returns another entry with the same
    /// index, the batch never will be.
    pub fn propose(&mut self, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.propose_within(UNCOMMITTED_MAX, batch, out)
    }

    /// The same under `interval`, where up to `AHEAD_MAX` batches may be uncommitted.
    pub fn propose_ahead(&mut self, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.propose_within(AHEAD_MAX, batch, out)
    }

    fn propose_within(&mut self, uncommitted_max: u64, batch: P, out: &mut Output<P>) -> Result<EntryId, Refused> {
        self.leading()?;
        if !self.is_ready() {
            return Err(Refused::NotReady);
        }
        if self.log.last_index() - self.commit >= uncommitted_max {
            return Err(Refused::Full);
        }
        Ok(self.append_own(Data::Batch(batch), out))
    }

    /// Asks a majority whether this node still leads (thesis, section 6.4). Reads that arrived before this call may be answered from
    /// applied data once `confirmed` has reached the returned round.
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
            self.send_now(to, Body::Confirm { round }, out);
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

    /// Sends each peer that is not up to date its unacknowledged entries, or else a heartbeat. Returns true if all peers have all entries
    /// and know the commit index. The group then needs no heartbeats until something happens.
    pub fn heartbeat(&mut self, out: &mut Output<P>) -> bool {
        self.log.shrink();
        let resumes = self.planted.has(Planted::ResumesAfterHandOver);
        let Role::Leader(lead) = &mut self.role else { return true };
        if let Stage::Stopped { successor } = lead.stage {
            if resumes {
                (lead.stage, self.leader) = (Stage::Leads, Some(self.me));
            }
            self.send_freed(successor, out);
            return false;
        }
        let last = self.log.last_index();
        let mut is_quiet = true;
        for at in 0..lead.peers.len() {
            let Role::Leader(lead) = &mut self.role else { break };
            let peer = &mut lead.peers[at];
            if peer.counted_index < last || peer.commit < self.commit || peer.sent_min_match < self.min_match_index {
                is_quiet = false;
                peer.rewind(peer.probe_index);
                if peer.next_index > last { self.send_heartbeat(at, out) } else { self.send_entries(at, out) }
            }
        }
        is_quiet
    }

    /// The first peer that was sent all entries, but not that `index` is committed. Any other peer learns it with its next entry.
    fn uninformed_peer(&self, index: u64) -> Option<usize> {
        let Role::Leader(lead) = &self.role else { return None };
        let is_uninformed = |peer: &Peer| peer.sent_commit < index.min(self.commit) && peer.next_index > self.log.last_index();
        lead.peers.iter().position(is_uninformed).filter(|_| self.leads())
    }

    /// Whether `announce_commit` would send anything.
    pub fn has_unannounced_commit(&self, index: u64) -> bool {
        self.uninformed_peer(index).is_some()
    }

    /// Sends a heartbeat to each peer that has yet to be told of the commits up to `index`. It resends no entry.
    pub fn announce_commit(&mut self, index: u64, out: &mut Output<P>) {
        while let Some(at) = self.uninformed_peer(index) {
            self.send_heartbeat(at, out);
        }
    }

    /// Transfers leadership to `to` once all batches are committed (thesis, section 3.10). A later call may name another successor, until
    /// this node has stepped down.
    pub fn hand_over(&mut self, to: NodeId, out: &mut Output<P>) -> Result<(), Refused> {
        if !self.leads() {
            return Err(Refused::NotLeader { leader: self.leader });
        }
        let last = self.log.last_index();
        let Role::Leader(lead) = &mut self.role else { unreachable!("it leads") };
        let is_ready = lead.peers.iter().any(|peer| peer.id == to && peer.counted_index + UNCOMMITTED_MAX >= last);
        if !is_ready || !self.members.is_voter(to) {
            return Err(Refused::CannotLead);
        }
        lead.stage = Stage::Finishes(Some(to));
        self.after_commit(out);
        Ok(())
    }

    /// Changes the voters to those that the topology of `epoch` names. New nodes join as learners, then a joint configuration follows. Call
    /// this repeatedly until it is done. A new leader continues where the last one stopped.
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
        if self.commit < lead.first_index || self.members_index > self.commit || now.is_joint() {
            return Ok(Progress::UnderWay);
        }
        if epoch == now.epoch {
            return Ok(Progress::Done);
        }
        let is_old = |node: &NodeId| now.voters.contains(node);
        let learners: Box<[NodeId]> = voters.iter().copied().filter(|node| !is_old(node)).collect();
        // A learner is ready if it has the entry that made it a learner and is not far behind.
        let is_ready =
            |peer: &Peer| peer.counted_index >= self.members_index && peer.counted_index + UNCOMMITTED_MAX >= self.log.last_index();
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

    /// Whether an empty node may be given the data. It may if it is a learner and has acknowledged nothing.
    ///
    /// Any other empty member has lost its disk, and with it its votes, so it must not stay a member. This call removes it, and
    /// `reconfigure` brings it back as a new learner.
    pub fn admit_empty(&mut self, node: NodeId, out: &mut Output<P>) -> bool {
        // An empty node cannot be the successor. No follower has been freed yet, so the leader may resume.
        if let Role::Leader(lead) = &mut self.role
            && lead.stage == Stage::Finishes(Some(node))
        {
            lead.stage = Stage::Leads;
        }
        let Ok(lead) = self.leading() else { return false };
        let now = &*self.members;
        let match_index = lead.peers.iter().find(|peer| peer.id == node).map(|peer| peer.match_index);
        if self.commit < lead.first_index || self.members_index > self.commit || now.is_joint() {
            return false;
        }
        let without = |nodes: &[NodeId]| nodes.iter().copied().filter(|other| *other != node).collect();
        let next = match match_index {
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
        peers.iter().filter(|peer| self.members.is_voter(peer.id)).map(|peer| (peer.id, peer.counted_index))
    }

    /// At the leader: how many other voters have the entry at `index` on disk, and know that it is committed.
    pub fn informed_followers(&self, index: u64) -> usize {
        let peers = if let Role::Leader(lead) = &self.role { &lead.peers[..] } else { &[] };
        peers.iter().filter(|peer| self.members.is_voter(peer.id) && peer.counted_index.min(peer.commit) >= index).count()
    }

    /// Whether `propose` takes a batch now.
    pub fn has_room(&self) -> bool {
        self.leading().is_ok() && self.is_ready() && self.log.last_index() - self.commit < UNCOMMITTED_MAX
    }

    /// Whether `propose_ahead` takes a batch now.
    pub fn has_room_ahead(&self) -> bool {
        self.leading().is_ok() && self.is_ready() && self.log.last_index() - self.commit < AHEAD_MAX
    }

    /// Whether this replica leads and has committed an entry of its own term, and with it all that earlier leaders committed.
    pub fn is_ready(&self) -> bool {
        self.leads() && matches!(&self.role, Role::Leader(lead) if self.commit >= lead.first_index)
    }

    /// Becomes the leader. The log is durable, because the requests for votes waited for it.
    pub(super) fn become_leader(&mut self, out: &mut Output<P>) {
        let last = self.log.last_index();
        let lead =
            Leadership { first_index: last + 1, durable: last, round: 0, stage: Stage::Leads, members_index: None, peers: Vec::new() };
        (self.role, self.leader, self.follows) = (Role::Leader(Box::new(lead)), Some(self.me), None);
        self.append_own(Data::Empty, out);
    }

    /// Updates `peers` to the current configuration. A new peer is first sent the last entry, and rejects it if it lacks earlier ones.
    fn update_peers(&mut self) {
        let Role::Leader(lead) = &mut self.role else { return };
        let members = &self.members;
        let next = self.log.last_index();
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
        self.update_peers();
        let last = self.log.last();
        match out.last_promise() {
            Some(Promise::Own(Own { term, what: OwnPart::Log(index) })) if *term == self.term => *index = last.index,
            _ => out.promise(Promise::Own(Own { term: self.term, what: OwnPart::Log(last.index) })),
        }
        let Role::Leader(lead) = &self.role else { unreachable!("only a leader appends its own") };
        for at in 0..lead.peers.len() {
            self.send_entries(at, out);
        }
        last
    }

    /// Sends a peer the entries from its `next_index` on, until `UNANSWERED_MAX` are unacknowledged.
    fn send_entries(&mut self, at: usize, out: &mut Output<P>) {
        let Role::Leader(lead) = &mut self.role else { return };
        let peer = &mut lead.peers[at];
        let base = self.log.base();
        while peer.next_index <= self.log.last_index() && peer.next_index < peer.probe_index + UNANSWERED_MAX {
            let index = peer.next_index - 1;
            let body = if let Some(term) = self.log.term_at(index) {
                let entry = self.log.get(peer.next_index).cloned();
                (peer.sent_commit, peer.sent_min_match) = (self.commit, self.min_match_index);
                Body::Append { prev: EntryId { term, index }, entry, commit: self.commit, min_match_index: self.min_match_index }
            } else {
                peer.next_index = base.index;
                Body::Install { base, members: self.base_members.clone() }
            };
            out.messages.push((peer.id, Message { term: self.term, body }));
            peer.next_index += 1;
        }
    }

    /// Sends a peer a heartbeat: an `Append` without an entry, which carries the commit index.
    fn send_heartbeat(&mut self, at: usize, out: &mut Output<P>) {
        let Role::Leader(lead) = &mut self.role else { return };
        let peer = &mut lead.peers[at];
        (peer.sent_commit, peer.sent_min_match) = (self.commit, self.min_match_index);
        let body = Body::Append { prev: self.log.last(), entry: None, commit: self.commit, min_match_index: self.min_match_index };
        out.messages.push((peer.id, Message { term: self.term, body }));
    }

    /// Sends a heartbeat to a node that has asked for a pre-vote, so that it learns who leads.
    pub(super) fn announce_leader(&mut self, node: NodeId, out: &mut Output<P>) {
        let Role::Leader(lead) = &self.role else { return };
        if let Some(at) = lead.peers.iter().position(|peer| peer.id == node) {
            self.send_heartbeat(at, out);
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
        match_index: u64,
        commit: u64,
        has_all_data: bool,
        out: &mut Output<P>,
    ) -> Result<(), Ignored> {
        let Some(at) = self.peer(from)? else { return Ok(()) };
        if match_index.max(commit) > self.log.last_index() {
            return Err(Ignored::ImpossibleIndex);
        }
        let Role::Leader(lead) = &mut self.role else { return Ok(()) };
        let peer = &mut lead.peers[at];
        peer.match_index = peer.match_index.max(match_index);
        peer.commit = peer.commit.max(commit);
        if has_all_data {
            peer.counted_index = peer.counted_index.max(match_index);
        } else {
            // The peer may know that an earlier leader committed more. It can copy that data only after this replica has applied it.
            self.commit = self.commit.max(commit.min(match_index));
        }
        peer.probe_index = peer.match_index.max(peer.received) + 1;
        peer.next_index = peer.next_index.max(peer.probe_index);
        self.send_entries(at, out);
        self.advance_commit(out);
        Ok(())
    }

    /// Notes that a peer has this term's log up to `index` in memory. That commits nothing, but allows more entries to be sent.
    pub(super) fn on_receipt(&mut self, from: NodeId, index: u64, out: &mut Output<P>) {
        let (Ok(Some(at)), Role::Leader(lead)) = (self.peer(from), &mut self.role) else { return };
        let peer = &mut lead.peers[at];
        if (peer.received.max(peer.match_index) + 1..=self.log.last_index()).contains(&index) {
            (peer.received, peer.probe_index, peer.next_index) = (index, index + 1, peer.next_index.max(index + 1));
            self.send_entries(at, out);
        }
    }

    /// The index up to which a majority has the log, in memory or on disk; 0 if this node does not lead.
    pub(super) fn received(&self) -> u64 {
        let Role::Leader(lead) = &self.role else { return 0 };
        let of_peer = |node| lead.peers.iter().find(|peer| peer.id == node).map_or(0, |peer| peer.received.max(peer.counted_index));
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
        // If one entry is rejected, so are all that were sent after it. Only the first rejection matters.
        if prev + 1 == peer.probe_index || prev >= peer.resent {
            // The peer lacks an entry that it has acknowledged: its disk has lost it, or this answer is late. Lowering a match index is
            // always safe.
            if prev == peer.match_index {
                (peer.match_index, peer.counted_index, peer.commit) = (0, 0, 0);
            }
            peer.rewind(retry.max(peer.match_index) + 1);
            peer.probe_index = peer.probe_index.min(peer.next_index);
            peer.received = peer.received.min(retry);
            self.send_entries(at, out);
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
            self.advance_commit(out);
        }
    }

    /// Advances the commit index to what a majority has.
    fn advance_commit(&mut self, out: &mut Output<P>) {
        let Role::Leader(lead) = &self.role else { return };
        if matches!(lead.stage, Stage::Stopped { .. }) {
            return;
        }
        let counted = |node| {
            if node == self.me { lead.durable } else { lead.peers.iter().find(|peer| peer.id == node).map_or(0, |peer| peer.counted_index) }
        };
        let reached = if self.planted.has(Planted::LearnerCounts) {
            let mut all: Vec<u64> = self.members.all().map(counted).collect();
            all.sort_unstable();
            all[all.len() - majority(self.members.voters.len())]
        } else {
            self.members.reached(counted)
        };
        self.min_match_index = lead.peers.iter().map(|peer| peer.match_index).fold(lead.durable, u64::min).max(self.min_match_index);
        // An entry of an older term can still be replaced, even if a majority has it (figure 8 of the paper).
        if reached > self.commit && (self.log.term_at(reached) == Some(self.term) || self.planted.has(Planted::CountsOldTerm)) {
            self.commit = reached;
        }
        self.after_commit(out);
    }

    /// Takes the steps that wait for a commit: leaving a joint configuration, and handing over.
    fn after_commit(&mut self, out: &mut Output<P>) {
        if self.members.is_joint() && (self.members_index <= self.commit || self.planted.has(Planted::LeavesJointEarly)) {
            self.append_own(Data::Members(Rc::new(self.members.after_joint())), out);
        }
        let me = self.me;
        let last = self.log.last_index();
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
        let is_ready = |peer: &&Peer| peer.counted_index == last && self.members.is_voter(peer.id) && to.is_none_or(|to| to == peer.id);
        if self.commit == last
            && let Some(successor) = lead.peers.iter().find(is_ready).map(|peer| peer.id)
        {
            lead.stage = Stage::Stopped { successor };
            self.leader = None;
            self.send_freed(successor, out);
        }
    }

    /// Tells all followers that this leader has stepped down, and who the successor is.
    fn send_freed(&self, successor: NodeId, out: &mut Output<P>) {
        self.members.all().filter(|node| *node != self.me).for_each(|to| self.send_now(to, Body::Freed { successor }, out));
    }
}
