//! The connections that a core serves.

use super::Common;
use super::conn::Conn;
use ringkv_base::limits::CORE_CONNECTIONS_MAX;
use ringkv_io::Socket;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The last connections of a core are for administrators, and for other nodes.
const RESERVED: usize = 64;
/// A connection among them has so long to log in.
pub const LOGIN_TIME: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Default)]
pub struct Connections {
    count: Cell<usize>,
    /// To be let go at the end.
    open: RefCell<Vec<(Weak<Conn>, Socket)>>,
}

impl Connections {
    /// How many are open, those among them that have said no hello yet.
    pub fn count(&self) -> usize {
        self.count.get()
    }

    pub fn is_in_reserve(&self) -> bool {
        self.count() > CORE_CONNECTIONS_MAX - RESERVED
    }

    pub fn add(&self, conn: &Rc<Conn>, socket: &Socket) {
        let mut open = self.open.borrow_mut();
        // Those that have ended are removed in bulk, so that adding many takes linear time.
        if open.len() > self.count() + self.count() / 8 {
            open.retain(|(conn, _)| conn.strong_count() > 0);
        }
        open.push((Rc::downgrade(conn), socket.clone()));
    }

    pub fn all(&self) -> Vec<(Rc<Conn>, Socket)> {
        let open = self.open.borrow();
        open.iter().filter_map(|(conn, socket)| Some((conn.upgrade()?, socket.clone()))).collect()
    }

    pub fn socket_of(&self, conn: &Rc<Conn>) -> Option<Socket> {
        let open = self.open.borrow();
        let found = open.iter().find(|(other, _)| other.upgrade().is_some_and(|other| Rc::ptr_eq(&other, conn)));
        found.map(|(_, socket)| socket.clone())
    }
}

/// Counts a connection for as long as it lives.
pub struct Counted(Rc<Common>);

impl Counted {
    pub fn new(common: &Rc<Common>) -> Counted {
        let count = &common.connections.count;
        count.set(count.get() + 1);
        Counted(common.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let count = &self.0.connections.count;
        count.set(count.get() - 1);
    }
}
