//! Elections. A replica without a leader first asks whether it would be elected; only then it begins a new term.

use super::message::{Body, EntryId, Ignored, NodeId, Refused};
use super::seal::{Output, Own, OwnPart, Promise};
use super::{Group, Planted, Role};

#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    /// The term has not begun: these are only answers to `AskPreVote`.
    is_pre: bool,
    votes: Vec<NodeId>,
}

impl<P: Clone> Group<P> {
    /// Stands for election, if the others know no leader either. Try again after a while that differs between replicas.
    pub fn campaign(&mut self, out: &mut Output<P>) -> Result<(), Refused> {
        if self.leads() {
            return Err(Refused::Leads);
        }
        self.check_can_lead()?;
        self.ask_pre_votes(out);
        Ok(())
    }

    fn ask_pre_votes(&mut self, out: &mut Output<P>) {
        self.leader = None;
        self.role = Role::Candidate(Box::new(Candidacy { is_pre: true, votes: Vec::new() }));
        let last = self.log.last();
        for to in self.members.all().filter(|node| *node != self.me && self.members.is_voter(*node)) {
            self.say(to, Body::AskPreVote { last }, out);
        }
        self.count_vote(self.me, out);
    }

    pub(super) fn check_can_lead(&self) -> Result<(), Refused> {
        let is_whole = self.missing == 0 || self.planted.has(Planted::MissingDataCounts);
        // One that is to leave is still needed until that is decided: only it may have the newest entries (thesis, section 4.2.2).
        let is_needed = self.members.is_voter(self.me) || self.members_at(self.commit).is_voter(self.me);
        if is_needed && is_whole { Ok(()) } else { Err(Refused::CannotLead) }
    }

    /// Begins a new term with a vote for itself. Nobody hears of it before it is durable, nor of the log that it asks with.
    fn stand(&mut self, is_successor: bool, out: &mut Output<P>) {
        let before = self.ballot();
        self.follow(self.term + 1);
        self.vote = Some(self.me);
        self.role = Role::Candidate(Box::new(Candidacy { is_pre: false, votes: Vec::new() }));
        self.log_ballot(before, out);
        let last = self.log.last();
        for to in self.members.all().filter(|node| *node != self.me && self.members.is_voter(*node)) {
            self.promise(to, Body::AskVote { last, is_successor }, out);
        }
        out.promise(Promise::Own(Own { term: self.term, what: OwnPart::Vote }));
    }

    pub(super) fn on_ask_pre_vote(&mut self, from: NodeId, term: u64, last: EntryId, out: &mut Output<P>) -> Result<(), Ignored> {
        if self.leader == Some(from) || (term > self.term && !self.leads()) {
            // That leader has restarted, or cannot go on: it steps down as soon as it hears of the newer term.
            self.leader = None;
        }
        if term < self.term {
            self.promise(from, Body::Newer, out);
        } else if self.leads() {
            self.greet(from, out);
        } else if self.leader.is_none() && last >= self.log.last() {
            out.messages.push((from, super::Message { term, body: Body::PreVote }));
        } else if self.leader.is_none() && self.missing == 0 && self.members.learners.contains(&self.me) {
            // The candidate's members need this vote, and its log is too old for it. If the last leader is gone for good, nobody else may
            // be able to win. So this learner stands, without a vote of its own, and hands over when its log is decided.
            self.ask_pre_votes(out);
        }
        Ok(())
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, term: u64, out: &mut Output<P>) -> Result<(), Ignored> {
        if term == self.term && matches!(&self.role, Role::Candidate(candidacy) if candidacy.is_pre) {
            self.count_vote(from, out);
        }
        Ok(())
    }

    /// Any node may ask: this replica may not know the newest members yet.
    pub(super) fn on_ask_vote(&mut self, from: NodeId, last: EntryId, out: &mut Output<P>) {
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
            (true, true) => self.stand(false, out),
            (true, false) => self.lead(out),
        }
    }

    /// Tells `to` that this replica will not lead in its term, if that is so. Where leases are renewed for all groups at once, nothing else
    /// frees a follower from a leader that has restarted or was deposed.
    pub fn disclaim(&self, to: NodeId, out: &mut Output<P>) {
        if matches!(&self.role, Role::Follower) || matches!(&self.role, Role::Candidate(candidacy) if candidacy.is_pre) {
            // The term must be durable first: after a restart in the term before, this replica could still win this one.
            self.promise(to, Body::Freed { successor: self.me }, out);
        }
    }

    /// The leader has stopped, and `successor` takes over.
    pub(super) fn on_freed(&mut self, from: NodeId, successor: NodeId, out: &mut Output<P>) {
        if matches!(self.role, Role::Leader(_)) || self.leader.is_some_and(|leader| leader != from) {
            return;
        }
        self.leader = None;
        self.follows = self.follows.filter(|leader| *leader != from);
        if successor == self.me && self.check_can_lead().is_ok() && !matches!(self.role, Role::Candidate(_)) {
            self.stand(true, out);
        }
    }
}
