//! Decides whether a command may commit, once the size of its reply is known.
//!
//! A command whose reply finds no room has no effect. It waits for room, holds nothing meanwhile, and runs again. A job needs room at
//! its leader and at its client's core, so it carries an *allowance*. The leader gives a command with a longer reply back, and the
//! client's session sends it again when it has reserved the room.

use crate::client::Client;
use ringkv_base::limits::CONNECTION_OUT_BYTES_FREE;
use ringkv_keyspace::execution::run::free_reply_bytes;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::admit::Admit;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A reply may be this many times as long as its reservation, so that a growing value does not restart a command for ever.
pub const GROWTH: usize = 2;
/// The reply of a read can be dropped when it arrives. So it may take 1 / this of all memory for replies.
const READ_PART: usize = 8;
pub(crate) const NO_ROOM_IN_TIME: &str = "TRYAGAIN there was no memory for the reply in time";

/// The longest reply that a job may get without a reservation.
#[inline]
pub fn allowance(admit: &Admit, may_repeat: bool) -> Option<usize> {
    Some(match free_reply_bytes() {
        stressed @ ..CONNECTION_OUT_BYTES_FREE => stressed,
        free if may_repeat => free.max(admit.account.cap(Stage::Reply) / READ_PART),
        free => free.max(admit.reply_share()),
    })
}

/// What becomes of a reply that outgrows `streamed_from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LargeReply {
    /// It is built whole, with the node's overdraft.
    Built,
    Streamed,
    /// Its job goes back, and asks for so many bytes. The sender has no room for it.
    GivenBack(usize),
}

impl LargeReply {
    /// The room to ask for, when a run has ended after `bytes`. A sender that streams the reply needs no more.
    pub(crate) fn wanted(self, bytes: usize) -> usize {
        if let LargeReply::GivenBack(wanted) = self { wanted.min(bytes) } else { bytes }
    }
}

/// The room for the reply of one command or transaction. The default admits any reply.
#[derive(Default)]
pub(crate) struct Gate {
    pub client: Option<Rc<Client>>,
    pub lease: RefCell<Option<Lease>>,
    /// Why it has refused. The allowance may have risen since, by the memory that the command itself has freed.
    pub exceeds_allowance: Cell<bool>,
}

impl Gate {
    #[inline]
    pub(crate) fn of(client: &Rc<Client>) -> Gate {
        Gate { client: Some(client.clone()), ..Gate::default() }
    }

    /// Whether a reply of this length has room. It reserves that room.
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        let (Some(client), lease) = (&self.client, &mut *self.lease.borrow_mut()) else { return true };
        self.exceeds_allowance.set(bytes > client.allowance());
        if self.exceeds_allowance.get() {
            return false;
        }
        *lease = lease.take().or_else(|| client.conn.replies.try_reserve(bytes));
        lease.as_ref().is_some_and(|lease| bytes <= GROWTH * lease.bytes())
    }

    /// The allowance for a command that another core of this node runs.
    pub(crate) fn allowance(&self, admit: &Admit, may_repeat: bool) -> Option<usize> {
        self.client.as_ref()?;
        allowance(admit, may_repeat).max(self.lease.borrow().as_ref().map(|lease| GROWTH * lease.bytes()))
    }
}

impl Client {
    /// The longest reply for which the sender of its job has room.
    pub(crate) fn allowance(&self) -> usize {
        self.job.as_ref().map_or(usize::MAX, |job| job.allowance())
    }
}
