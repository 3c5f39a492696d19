//! Leader election with pre-vote. A replica without a leader first asks whether it would be elected, and only then begins a new term.
//!
//! A learner whose log is newer than a candidate's stands for election itself, without a vote of its own, and then hands over. Otherwise a
//! group whose leader is lost during a change of members may elect nobody.

use super::message::{Body, EntryId, Ignored, NodeId, Refused};
use super::seal::{Output, Own, OwnPart, Promise};
use super::{Group, Planted, Role};

#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    /// This is the pre-vote phase: the new term has not begun, and `votes` are answers to `RequestPreVote`.
    is_pre: bool,
    votes: Vec<NodeId>,
}

impl<P: Clone> Group<P> {
    /// Starts a pre-vote, which leads to an election if a majority knows no leader either. Retry after a randomized timeout.
    pub fn campaign(&mut self, out: &mut Output<P>) -> Result<(), Refused> {
        if self.leads() {
            return Err(Refused::Leads);
        }
        self.check_can_lead()?;
        self.request_pre_votes(out);
        Ok(())
    }

    fn request_pre_votes(&mut self, out: &mut Output<P>) {
        self.leader = None;
        self.role = Role::Candidate(Box::new(Candidacy { is_pre: true, votes: Vec::new() }));
        let last = self.log.last();
        for to in self.members.all().filter(|node| *node != self.me && self.members.is_voter(*node)) {
            self.send_now(to, Body::RequestPreVote { last }, out);
        }
        self.count_vote(self.me, out);
    }

    pub(super) fn check_can_lead(&self) -> Result<(), Refused> {
        let has_all_data = self.missing == 0 || self.planted.has(Planted::MissingDataCounts);
        // A voter that is being removed may stand until its removal is committed. It may be the only one with the newest entries (thesis,
        // section 4.2.2).
        let is_needed = self.members.is_voter(self.me) || self.members_at(self.commit).is_voter(self.me);
        if is_needed && has_all_data { Ok(()) } else { Err(Refused::CannotLead) }
    }

    /// Begins a new term and votes for itself. The requests for votes leave only when the term, the vote and the log are durable.
    fn become_candidate(&mut self, is_successor: bool, out: &mut Output<P>) {
        let before = self.ballot();
        self.become_follower(self.term + 1);
        self.vote = Some(self.me);
        self.role = Role::Candidate(Box::new(Candidacy { is_pre: false, votes: Vec::new() }));
        self.log_ballot(before, out);
        let last = self.log.last();
        for to in self.members.all().filter(|node| *node != self.me && self.members.is_voter(*node)) {
            self.promise(to, Body::RequestVote { last, is_successor }, out);
        }
        out.promise(Promise::Own(Own { term: self.term, what: OwnPart::Vote }));
    }

    pub(super) fn on_request_pre_vote(&mut self, from: NodeId, term: u64, last: EntryId, out: &mut Output<P>) -> Result<(), Ignored> {
        if self.leader == Some(from) || (term > self.term && !self.leads()) {
            // The leader has restarted, or will step down as soon as it learns of the newer term.
            self.leader = None;
        }
        if term < self.term {
            self.promise(from, Body::Newer, out);
        } else if self.leads() {
            self.announce_leader(from, out);
        } else if self.leader.is_none() && last >= self.log.last() {
            out.messages.push((from, super::Message { term, body: Body::PreVote }));
        } else if self.leader.is_none() && self.missing == 0 && self.members.learners.contains(&self.me) {
            // The candidate counts this learner as a voter, but its log is too old to get the vote. If the last leader is gone for good,
            // nobody else may be able to win. So this learner stands without a vote of its own, and hands over once its log is committed.
            self.request_pre_votes(out);
        }
        Ok(())
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: u64, out: &mut Output<P>) -> Result<(), Ignored> {
        if term == self.term && matches!(&self.role, Role::Candidate(candidacy) if candidacy.is_pre) {
            self.count_vote(from, out);
        }
        Ok(())
    }

    /// Grants or withholds a vote. Any node may ask, because this replica may not know the newest configuration yet.
    pub(super) fn on_request_vote(&mut self, from: NodeId, last: EntryId, out: &mut Output<P>) {
        let is_new = last >= self.log.last() || self.planted.has(Planted::VotesBlindly);
        if is_new && (self.vote.is_none_or(|vote| vote == from) || self.planted.has(Planted::VotesTwice)) {
            self.vote = Some(from);
            self.promise(from, Body::Vote, out);
        }
    }

    pub(super) fn on_vote(&mut self, from: NodeId, out: &mut Output<P>) {
        if matches!(&self.role, Role::Candidate(candidacy) if !candidacy.is_pre) {
            self.count_vote(from, out);
        }
    }

    fn count_vote(&mut self, from: NodeId, out: &mut Output<P>) {
        let Role::Candidate(candidacy) = &mut self.role else { return };
        if !candidacy.votes.contains(&from) {
            candidacy.votes.push(from);
        }
        let Candidacy { is_pre, votes } = &**candidacy;
        match (self.members.agree(|node| votes.contains(&node)), *is_pre) {
            (false, _) => {}
            (true, true) => self.become_candidate(false, out),
            (true, false) => self.become_leader(out),
        }
    }

    /// Tells `to` that this replica will not lead in its current term, if that is so. Where leases are renewed for all groups at once, only
    /// this frees a follower from a leader that has restarted or was deposed.
    pub fn disclaim(&self, to: NodeId, out: &mut Output<P>) {
        if matches!(&self.role, Role::Follower) || matches!(&self.role, Role::Candidate(candidacy) if candidacy.is_pre) {
            // The term must be durable first. Otherwise this replica could restart in the term before and still win this one.
            self.promise(to, Body::Freed { successor: self.me }, out);
        }
    }

    /// Handles the news that the leader has stepped down. The successor starts an election at once, without a pre-vote.
    pub(super) fn on_freed(&mut self, from: NodeId, successor: NodeId, out: &mut Output<P>) {
        if matches!(self.role, Role::Leader(_)) || self.leader.is_some_and(|leader| leader != from) {
            return;
        }
        self.leader = None;
        self.follows = self.follows.filter(|leader| *leader != from);
        if successor == self.me && self.check_can_lead().is_ok() && !matches!(self.role, Role::Candidate(_)) {
            self.become_candidate(true, out);
        }
    }
}
