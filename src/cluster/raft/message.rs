//! The vocabulary of a group: entries of its log, records for the disk, messages between replicas, and reasons to refuse something.

use super::members::Members;
use std::rc::Rc;

/// A node of the topology.
pub type NodeId = u64;

/// Where an entry stands in the log. The order is that of the election rule: the later term is newer, then the higher index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

/// What an entry holds. `P` is a batch of changes; it should be cheap to clone, like an `Rc`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data<P> {
    /// A new leader's first entry, with which everything before it is decided.
    Empty,
    Batch(P),
    /// Takes effect as soon as it is in the log.
    Members(Rc<Members>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<P> {
    pub term: u64,
    pub data: Data<P>,
}

/// What a group appends to the log of its core. Each record also repeats the small facts, so the newest one has them all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<P> {
    pub term: u64,
    pub vote: Option<NodeId>,
    /// All entries up to this index are decided, provided that this record is durable.
    pub commit: u64,
    /// Data of entries up to this index may be missing here (`Group::missing`); 0 if none is.
    pub missing: u64,
    pub change: Change<P>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change<P> {
    None,
    /// Replaces another entry at this index, and then also everything behind it.
    Entry {
        index: u64,
        entry: Entry<P>,
    },
    /// The log is empty and goes on behind `base`.
    Base {
        base: EntryId,
        members: Rc<Members>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<P> {
    /// The sender's term; in an answer to `AskPreVote` the asker's.
    pub term: u64,
    pub body: Body<P>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body<P> {
    /// "Would you vote for me?" Changes nothing at the receiver.
    AskPreVote {
        last: EntryId,
    },
    PreVote,
    /// `is_successor`: the last leader named the sender, so nobody has to protect that leader.
    AskVote {
        last: EntryId,
        is_successor: bool,
    },
    Vote,
    /// The entry behind `prev`, or none: then it only tells how far the leader is. All replicas have everything up to `all_have`.
    Append {
        prev: EntryId,
        entry: Option<Entry<P>>,
        commit: u64,
        all_have: u64,
    },
    /// The leader no longer has the entries that the receiver lacks. The log goes on behind `base`, the data comes another way.
    Install {
        base: EntryId,
        members: Rc<Members>,
    },
    /// The sender's log is durable and equals the leader's up to `matched`.
    Appended {
        matched: u64,
        commit: u64,
        is_whole: bool,
    },
    /// The sender's log does not have the leader's entry at `prev`. It may match at `retry`.
    Mismatch {
        prev: u64,
        retry: u64,
    },
    /// The sender's term is newer than that of a request.
    Newer,
    /// "Do you still follow me?" for reads.
    Confirm {
        round: u64,
    },
    Confirmed {
        round: u64,
    },
    /// The leader has stopped for good in this term, and `successor` should stand for election now.
    Freed {
        successor: NodeId,
    },
}

impl<P> Body<P> {
    /// Whether the sender acts as a leader or candidate, and has to hear of a newer term.
    pub(super) fn is_request(&self) -> bool {
        !matches!(self, Body::PreVote | Body::Vote | Body::Appended { .. } | Body::Mismatch { .. } | Body::Newer | Body::Confirmed { .. })
    }
}

/// Why a message was ignored. Correct peers send none of these, so the caller counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ignored {
    /// It names this replica as its sender.
    FromItself,
    /// An answer from a node that was not asked.
    UnknownSender,
    /// Terms that contradict each other, or one that no number of elections leads to.
    ImpossibleTerm,
    ImpossibleIndex,
    /// Two nodes claim to lead in one term.
    TwoLeaders,
    /// It would change an entry that is decided.
    ChangesDecided,
}

/// Why a group does not do what its own node asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// `leader` is the last one that was heard of, if it is not known to be gone.
    NotLeader { leader: Option<NodeId> },
    /// Too many batches are undecided; try again when one is decided.
    Full,
    /// The leader has yet to decide its first entry. Until then its data may lack what others decided.
    NotReady,
    /// Another node takes the group over.
    HandingOver,
    /// The node has no vote, or lacks data, so it cannot lead.
    CannotLead,
    /// The group already has members of a newer epoch.
    OldEpoch { epoch: u64 },
    /// It leads already.
    Leads,
    /// There are none, or one is there twice.
    BadVoters,
}

/// Records on disk that contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corrupt {
    TermFalls {
        from: u64,
        to: u64,
    },
    TwoVotes {
        term: u64,
    },
    /// Entries are missing behind `after`.
    Gap {
        after: u64,
    },
    ImpossibleTerm {
        index: u64,
    },
}
