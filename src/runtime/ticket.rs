//! Whom an answer is for.

use super::conn::{Conn, Kept};
use crate::flow::locks::KeyGuard;
use crate::flow::pace::Later;
use crate::flow::receipt::Receipt;
use ringkv_acl::{DEFAULT, NODE, UserId};
use ringkv_base::record::Token;
use ringkv_base::time::Mono;
use ringkv_wire::native::Form;
use std::rc::Rc;

/// Whom an answer is for.
#[derive(Clone)]
pub struct Ticket {
    pub origin: Origin,
    /// The client's request id, or a part's number.
    pub id: u64,
}

/// Where a request came from.
#[derive(Clone)]
pub enum Origin {
    Connection(Rc<Conn>),
    /// Another core, under its ticket.
    Core {
        core: u16,
        ticket: u32,
        /// Bytes that the answer may have.
        room: usize,
    },
    /// A request of many keys that was taken apart.
    Part(Rc<dyn Collector>),
    /// A link from a core of another node.
    Peer(Rc<Conn>),
    /// A request that this core coordinates; the ticket's id is its attempt.
    Local(RequestId),
    /// The node itself; nobody reads the answer.
    Nobody,
}

impl Ticket {
    /// Bytes that an answer may have without asking for room first.
    pub fn room(&self) -> usize {
        match &self.origin {
            Origin::Core { room, .. } => *room,
            Origin::Part(whole) => whole.room(self.id as usize),
            Origin::Connection(_) | Origin::Peer(_) | Origin::Local(_) | Origin::Nobody => usize::MAX,
        }
    }

    /// The connection of the client, if this core has it.
    #[inline]
    pub fn client(&self) -> Option<&Conn> {
        match &self.origin {
            Origin::Connection(conn) => Some(conn),
            Origin::Part(whole) => whole.client(),
            Origin::Core { .. } | Origin::Peer(_) | Origin::Local(_) | Origin::Nobody => None,
        }
    }

    /// The user for whom a request runs. One that another core has passed on was checked there.
    pub fn user(&self) -> UserId {
        match &self.origin {
            Origin::Connection(conn) => conn.login.get().map_or(DEFAULT, |(user, _)| user),
            Origin::Part(whole) => whole.user(),
            Origin::Core { .. } | Origin::Peer(_) | Origin::Local(_) | Origin::Nobody => NODE,
        }
    }

    /// The client has written the key of this token: see `OwnWrites`.
    #[inline]
    pub fn note_write(&self, token: Token, receipt: Receipt) {
        if let Some(conn) = self.client() {
            conn.own_writes.note(token, receipt);
        }
    }

    /// A core of this node has looked at the request before.
    pub fn is_from_within(&self) -> bool {
        matches!(self.origin, Origin::Core { .. } | Origin::Part(_))
    }
}

/// Collects the answers to the parts of a request that was taken apart.
pub trait Collector {
    /// Bytes that a part's answer may have.
    fn room(&self, part: usize) -> usize;

    /// The connection that sent the whole request.
    fn client(&self) -> Option<&Conn> {
        None
    }

    /// The user whose keys a part may list.
    fn user(&self) -> UserId {
        NODE
    }

    /// One part's answer, in one frame or several.
    fn take(&self, part: usize, frames: &[u8], last: bool);

    /// A part's answer would have so many bytes, and may not.
    fn needs_room(&self, part: usize, bytes: usize);
}

/// Names a request in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    pub slot: u32,
    pub generation: u32,
}

/// A write that stands in the line of those that flushes and merges have to keep up with.
pub struct PacedWrite {
    pub ticket: Ticket,
    pub form: Form,
    pub body: Vec<u8>,
    /// Of its key.
    pub token: Token,
    pub deadline: Mono,
    /// As `pace::cost` says.
    pub bytes: usize,
    pub kept: Option<Kept>,
    /// No task holds the key, nor waits for it; other writes in the line may hold it, too, and come before or after as they do here.
    pub guard: KeyGuard,
}

impl Later for PacedWrite {
    fn deadline(&self) -> Mono {
        self.deadline
    }

    fn bytes(&self) -> usize {
        self.bytes
    }
}
