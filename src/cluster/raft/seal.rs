//! Types that enforce Raft's rule that state is on disk before a message depends on it.
//!
//! A *promise* is a vote, a term, an acknowledgement, or the leader's own count towards a majority. It leaves a group only as `Sealed`.
//! `Sealed` opens only with a `Durable` that covers all that the group had logged by then.
//!
//! `Output` → `Group::persist` appends the records and returns the promises, sealed → `Sealed::open` when the log has been flushed.

use super::message::{Message, NodeId, Record};
use std::vec::Drain;

/// The sequence of a record in the log on disk.
pub(crate) type Seq = u64;

/// Proof that the log is durable up to a sequence. Build it only from what the log reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Durable(Seq);

impl Durable {
    pub fn up_to(flushed: Seq) -> Durable {
        Durable(flushed)
    }
}

/// A promise that has to wait for the log.
#[derive(Debug)]
#[must_use = "a promise that is dropped is a lost message"]
pub struct Sealed<P> {
    after: Seq,
    promise: Promise<P>,
}

impl<P> Sealed<P> {
    /// The log has to be durable up to here.
    #[cfg(test)]
    pub(crate) fn after(&self) -> Seq {
        self.after
    }

    /// Returns the promise, or `self` again if the log is not durable far enough.
    pub fn open(self, durable: Durable) -> Result<Promise<P>, Sealed<P>> {
        if self.after <= durable.0 { Ok(self.promise) } else { Err(self) }
    }
}

/// What may happen once the log is durable.
#[derive(Debug)]
pub enum Promise<P> {
    Send {
        to: NodeId,
        message: Message<P>,
    },
    /// For `Group::on_durable` of the group that it comes from.
    Own(Own),
}

/// A replica's vote for itself, or its own copy of entries, which now counts.
#[derive(Debug)]
pub struct Own {
    pub(super) term: u64,
    pub(super) what: OwnPart,
}

#[derive(Debug)]
pub(super) enum OwnPart {
    Vote,
    /// The log up to this index.
    Log(u64),
}

/// The records and messages that events produce. It can be reused, but serves one group at a time until `Group::persist`.
#[derive(Debug)]
pub struct Output<P> {
    /// Messages that need not wait for the log.
    pub messages: Vec<(NodeId, Message<P>)>,
    pub(super) records: Vec<Record<P>>,
    promises: Vec<Sealed<P>>,
}

impl<P> Default for Output<P> {
    fn default() -> Output<P> {
        Output { messages: Vec::new(), records: Vec::new(), promises: Vec::new() }
    }
}

impl<P> Output<P> {
    pub(super) fn promise(&mut self, promise: Promise<P>) {
        self.promises.push(Sealed { after: Seq::MAX, promise });
    }

    pub(super) fn last_promise(&mut self) -> Option<&mut Promise<P>> {
        self.promises.last_mut().map(|sealed| &mut sealed.promise)
    }

    /// All promises, to be opened when the log is durable up to `after`.
    pub(super) fn seal(&mut self, after: Seq) -> Drain<'_, Sealed<P>> {
        self.promises.iter_mut().for_each(|sealed| sealed.after = after);
        self.promises.drain(..)
    }

    pub(super) fn clear(&mut self) {
        self.messages.clear();
        self.records.clear();
        self.promises.clear();
    }
}
