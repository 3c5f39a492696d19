//! Calls of native clients that this core carries out, as it keeps them: see `session::call`.

pub mod commands;
pub mod replicas;

use crate::client::Client;
use replicas::Wanted;
use ringkv_acl::UserId;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::conn::{Conn, Kept};
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::{encode_called, items};
use ringkv_wire::call_id::CallId;
use ringkv_wire::frame::{FLAG_FORWARDED, set_flag};
use ringkv_wire::native::encode_reply;
use ringkv_wire::resp::OwnedArgs;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Weak;

pub const NO_ANSWER: &str = "the leader of the databases did not answer";

/// The calls of one connection to one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    /// The connection's core, and its number there.
    pub core: u16,
    pub connection: u32,
    pub database: u8,
}

impl Lane {
    fn connection(&self) -> (u16, u32) {
        (self.core, self.connection)
    }
}

/// What a core knows of calls.
#[derive(Default)]
pub(crate) struct Calls {
    /// Lanes in which a call waits, with those behind it.
    pub lanes: RefCell<BTreeMap<Lane, VecDeque<Job>>>,
    /// Connections that have ended, by core and number, and still have lanes.
    pub ended: RefCell<BTreeSet<(u16, u32)>>,
    /// Calls that wait for others, with the ids of their requests.
    pub patient: RefCell<Vec<(Lane, u64, Weak<Client>)>>,
    /// Answers that connections of other cores have no room for yet.
    pub kept: RefCell<BTreeMap<u64, Vec<u8>>>,
    pub fetched: Signal,
    pub last_kept: Cell<u64>,
    pub connections: Cell<u32>,
    /// On a single node: the connections of this core whose calls to a spread database run here, and not at its home.
    pub staying: RefCell<BTreeSet<(u32, u8)>>,
}

/// What a call has beside its commands.
#[derive(Default)]
pub struct Terms {
    pub id: Option<CallId>,
    pub replicas: Wanted,
    /// Another node or core serves its partition.
    pub is_forwarded: bool,
    /// The address of its client, if another core has the connection.
    pub from: Option<Box<ringkv_io::SocketAddr>>,
}

/// A call on its way.
pub struct Job {
    pub ticket: Ticket,
    pub user: UserId,
    pub database: u8,
    pub args: OwnedArgs,
    pub deadline: Mono,
    pub terms: Terms,
    /// Set once it has run.
    pub(crate) ran: Option<Ran>,
    /// What its answer takes while it waits.
    pub reservation: Option<Lease>,
    pub _bytes: Option<Kept>,
}

/// The answer's frames, and the receipt that holds them.
pub(crate) struct Ran {
    pub receipt: Receipt,
    pub frames: Vec<u8>,
}

impl Job {
    pub fn new(ticket: Ticket, (database, user): (u8, UserId), args: OwnedArgs, deadline: Mono, terms: Terms, bytes: Option<Kept>) -> Job {
        Job { ticket, user, database, args, deadline, terms, ran: None, reservation: None, _bytes: bytes }
    }

    pub(crate) fn row(&self) -> Option<&'static CommandSpec> {
        row_of(self.args.args())
    }

    /// What to say of it should its answer never be given: nobody knows the outcome of a write.
    pub(crate) fn stamp(&self) -> Option<Version> {
        self.row().filter(|row| !row.has_flag(Flag::ReadOnly)).map(|_| Version::ZERO)
    }

    pub(crate) fn ran(&mut self, receipt: Receipt, answer: &[u8]) {
        let (id, mut frames) = (self.ticket.id, Vec::new());
        match items(answer) {
            Ok(items) => encode_called(&mut frames, id, &items),
            Err(error) => encode_reply(&mut frames, id, &error.reply()),
        }
        if self.terms.is_forwarded {
            set_flag(&mut frames, FLAG_FORWARDED);
        }
        self.ran = Some(Ran { receipt, frames });
    }
}

impl Calls {
    /// The number of a connection of this core among those that have sent calls.
    pub(crate) fn number_of(&self, conn: &Conn) -> u32 {
        if conn.calls_as.get() == 0 {
            // 24 bits travel. Two that share a number wait for each other, and no harm is done.
            self.connections.set(self.connections.get() % 0xFF_FFFF + 1);
            conn.calls_as.set(self.connections.get());
        }
        conn.calls_as.get()
    }

    /// The next call of a lane, which ends if there is none.
    pub(crate) fn next(&self, lane: Lane) -> Option<Job> {
        let mut lanes = self.lanes.borrow_mut();
        let job = lanes.get_mut(&lane)?.pop_front();
        if job.is_none() {
            lanes.remove(&lane);
            if !lanes.keys().any(|other| other.connection() == lane.connection()) {
                self.ended.borrow_mut().remove(&lane.connection());
            }
        }
        job
    }

    /// Nobody would take what a call of this lane waits for.
    pub(crate) fn has_ended(&self, lane: Lane) -> bool {
        self.ended.borrow().contains(&lane.connection())
    }

    /// A connection has ended: nobody would take what its calls still wait for.
    pub(crate) fn end_waiting(&self, core: u16, connection: u32) {
        if self.lanes.borrow().keys().any(|lane| lane.connection() == (core, connection)) {
            self.ended.borrow_mut().insert((core, connection));
        }
        let patient = self.patient.borrow().clone();
        let ended = patient.iter().filter(|(lane, ..)| (lane.core, lane.connection) == (core, connection));
        ended.filter_map(|(.., client)| client.upgrade()).for_each(|client| client.conn.close());
    }

    /// Ends a call's wait as its timeout would. Returns false if it does not wait now.
    pub(crate) fn cancel(&self, lane: Lane, id: u64) -> bool {
        let found = self.patient.borrow().iter().filter(|call| (call.0, call.1) == (lane, id)).find_map(|(.., client)| client.upgrade());
        let Some(client) = found else { return false };
        client.unblocked.set(Some(false));
        client.woken.raise();
        true
    }
}
