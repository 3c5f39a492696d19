//! "Durable before said" as types. What a replica promises (votes, terms, acknowledgements, and what its own log counts for)
//! leaves a group only as `Sealed`, and `Sealed` opens only with a `Durable` that covers everything that the group had logged by then.
//!
//! `Output` → `Group::persist` appends the records and returns the promises, sealed → `Sealed::open` when the log has been flushed.

use super::message::{Message, NodeId, Record};
use std::vec::Drain;

/// A place in the log of a core, as the engine counts.
pub(crate) type Seq = u64;

/// The proof that the log of this core is durable up to a place. Make it from what the log says, and nowhere else.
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

    /// The promise, or itself again if the log is not there yet.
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

/// What events of one group lead to. Use it again and again, but for one group at a time until `Group::persist`.
#[derive(Debug)]
pub struct Output<P> {
    /// These promise nothing and may leave at once.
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
