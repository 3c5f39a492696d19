//! The connections that a core serves.

use super::Common;
use super::conn::Conn;
use super::node_connections::NodeConnections;
use ringkv_base::limits::CORE_CONNECTIONS_MAX;
use ringkv_io::Socket;
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The last connections of a core are for administrators, and for other nodes.
const RESERVED: isize = 64;
/// A connection among them has so long to log in.
pub const LOGIN_TIME: Duration = Duration::from_secs(1);

/// A core that is half full takes no more connections of a user with limits who has so many at the node.
const LIMITED_USER_MAX: usize = 1000;

/// See the module.
pub struct Connections {
    count: Cell<usize>,
    of_node: Arc<NodeConnections>,
    /// To be let go at the end.
    open: RefCell<Vec<(Weak<Conn>, Socket)>>,
}

impl Connections {
    pub(crate) fn new(of_node: Arc<NodeConnections>) -> Connections {
        Connections { count: Cell::new(0), of_node, open: RefCell::default() }
    }

    /// How many are open, those among them that have said no hello yet.
    pub fn count(&self) -> usize {
        self.count.get()
    }

    /// How many more this core and the node can take. It is negative while some are being refused.
    pub fn room(&self) -> isize {
        let left = |max: usize, count: usize| isize::try_from(max).unwrap_or(isize::MAX) - count as isize;
        left(CORE_CONNECTIONS_MAX, self.count()).min(left(self.of_node.max, self.of_node.count.load(Ordering::Relaxed)))
    }

    pub fn is_in_reserve(&self) -> bool {
        self.room() < RESERVED
    }

    /// Whether a user with limits must leave the other connections to other users. He has `held` at the node.
    pub(crate) fn are_too_many(&self, held: usize) -> bool {
        self.count() > CORE_CONNECTIONS_MAX / 2 && held > LIMITED_USER_MAX || held > self.of_node.max / 2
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
        let Connections { count, of_node, .. } = &common.connections;
        count.set(count.get() + 1);
        of_node.count.fetch_add(1, Ordering::Relaxed);
        Counted(common.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let Connections { count, of_node, .. } = &self.0.connections;
        count.set(count.get() - 1);
        of_node.count.fetch_sub(1, Ordering::Relaxed);
    }
}
