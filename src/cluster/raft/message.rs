//! The vocabulary of a group: entries of its log, records for the disk, messages between replicas, and reasons to refuse something.

use super::members::Members;
use std::rc::Rc;

/// A node of the topology.
pub type NodeId = u64;

/// The term and index of an entry. Ids are ordered as elections compare logs: by term, then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    pub term: u64,
    pub index: u64,
}

/// What an entry holds. `P` is a batch of changes; it should be cheap to clone, like an `Rc`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data<P> {
    /// A new leader's no-op entry. Committing it commits all earlier entries.
    Empty,
    Batch(P),
    /// A configuration. It takes effect as soon as it is in the log.
    Members(Rc<Members>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<P> {
    pub term: u64,
    pub data: Data<P>,
}

/// What a group appends to the log on disk. Every record repeats term, vote and commit index, so the newest record has them all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record<P> {
    pub term: u64,
    pub vote: Option<NodeId>,
    /// All entries up to this index are committed, provided that this record is durable.
    pub commit: u64,
    /// Data of entries up to this index may be missing here (`Group::missing`); 0 if none is.
    pub missing: u64,
    pub change: Change<P>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change<P> {
    None,
    /// An entry. If the log has a different entry at this index, that one and all later ones are dropped.
    Entry {
        index: u64,
        entry: Entry<P>,
    },
    /// The log is emptied, and continues after `base`.
    Base {
        base: EntryId,
        members: Rc<Members>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<P> {
    /// The sender's term; in an answer to `RequestPreVote` the asker's.
    pub term: u64,
    pub body: Body<P>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body<P> {
    /// Asks whether the receiver would vote for the sender. The receiver's term and vote do not change.
    RequestPreVote {
        last: EntryId,
    },
    PreVote,
    /// `is_successor`: the last leader named the sender as its successor, so leases need not protect that leader.
    RequestVote {
        last: EntryId,
        is_successor: bool,
    },
    Vote,
    /// AppendEntries, with the entry after `prev`. Without an entry it is a heartbeat. All replicas have the log up to `min_match_index`.
    Append {
        prev: EntryId,
        entry: Option<Entry<P>>,
        commit: u64,
        min_match_index: u64,
    },
    /// InstallSnapshot without the data, for a receiver that lacks entries which the leader has dropped. The log continues after `base`,
    /// and the data is copied separately.
    Install {
        base: EntryId,
        members: Rc<Members>,
    },
    /// Acknowledges an `Append` or `Install`. The sender's log is durable and equals the leader's up to `match_index`.
    Appended {
        match_index: u64,
        commit: u64,
        has_all_data: bool,
    },
    /// Rejects an `Append`: the sender's log lacks the leader's entry at `prev`. It may match at `retry`.
    Mismatch {
        prev: u64,
        retry: u64,
    },
    /// Rejects a request of an older term.
    Newer,
    /// Asks whether the receiver still follows the sender, before the sender answers reads.
    Confirm {
        round: u64,
    },
    Confirmed {
        round: u64,
    },
    /// The sender will not lead in this term any more. For `successor` this is the thesis's TimeoutNow: it starts an election at once.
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
    /// The terms contradict each other, or one is too far ahead to come from elections.
    ImpossibleTerm,
    ImpossibleIndex,
    /// Two nodes claim to lead in one term.
    TwoLeaders,
    /// It would change an entry that is committed. So a voter has forgotten that entry.
    ChangesCommitted,
}

/// Why a group refuses a call of its own node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// `leader` is the last known leader, unless it is known to be gone.
    NotLeader { leader: Option<NodeId> },
    /// Too many batches are uncommitted; try again when one is committed.
    Full,
    /// The leader has not committed its first entry yet. Until then its data may lack what earlier leaders committed.
    NotReady,
    /// Leadership is being transferred to another node.
    HandingOver,
    /// The node has no vote, or lacks data, so it cannot lead.
    CannotLead,
    /// The group already has members of a newer epoch.
    OldEpoch { epoch: u64 },
    /// It leads already.
    Leads,
    /// The list of voters is empty or names a node twice.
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
    /// Entries are missing after the index `after`.
    Gap {
        after: u64,
    },
    ImpossibleTerm {
        index: u64,
    },
}
