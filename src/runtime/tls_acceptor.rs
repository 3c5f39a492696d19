//! The first bytes of a connection to a node with TLS: a handshake, or a plain connection that may or may not be allowed.
//!
//! Handshakes run behind all requests, and each has a bound in time and bytes. When too many are open, the oldest ends, so those that never
//! finish keep nobody out. Core 0 accepts all connections, and deals them out before their handshakes.

use crate::Common;
use crate::mailbox::Letter;
use ringkv_base::limits::{HANDSHAKE_MS_MAX, HANDSHAKES_MAX};
use ringkv_io::net::tls::NodeTls;
use ringkv_io::{Class, Parcel, Socket, SocketAddr};
use ringkv_tls::session::is_hello;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

/// The handshakes that are open, the oldest first.
#[derive(Default)]
pub struct TlsAcceptor {
    open: RefCell<BTreeMap<u64, Socket>>,
    count: Cell<u64>,
    /// The core that has got the last new connection.
    dealt_to: Cell<u16>,
}

/// A new connection on its way to the core that does its handshake. `T` says which port it has come to.
pub struct Dealt<T> {
    pub parcel: Parcel,
    pub from: SocketAddr,
    pub port: T,
}

impl<T: Send + 'static> Letter for Dealt<T> {}

/// A connection that can be talked to.
pub struct Entered {
    /// What it has sent so far.
    pub said: Vec<u8>,
    /// It is plain and must not be. Tell it `PLAIN_REFUSED`.
    pub is_refused: bool,
}

impl TlsAcceptor {
    /// How many connections have begun at this core.
    pub fn count(&self) -> u64 {
        self.count.get()
    }

    /// Sends a connection that has read nothing yet to the next core. It is returned if it stays here.
    pub async fn deal<T: Send + 'static>(&self, common: &Common, socket: Socket, from: SocketAddr, port: T) -> Option<Socket> {
        self.dealt_to.update(|core| (core + 1) % common.node.cores);
        let core = usize::from(self.dealt_to.get());
        if NodeTls::current().is_none() || !common.mailbox.has_room_for_connections(core) {
            return Some(socket);
        }
        let (parcel, unread) = common.io.detach(socket).await.ok()?;
        assert!(unread.is_empty(), "a socket receives nothing before its first read");
        common.mailbox.send_letter(core, Box::new(Dealt { parcel, from, port }));
        None
    }

    /// None: the connection has failed. Where plain connections are allowed, it may stay silent for as long as it likes.
    pub async fn enter(&self, common: &Common, socket: &Socket, from: SocketAddr) -> Option<Entered> {
        let mut said = Vec::new();
        let Some(tls) = NodeTls::current() else { return Some(Entered { said, is_refused: false }) };
        let io = &common.io;
        let is_refused = !tls.allows_plain(from.ip());
        if !is_refused {
            said.extend_from_slice(&io.receive_chunk(socket).await.ok()??);
        }
        let number = self.count.replace(self.count.get() + 1);
        self.open.borrow_mut().insert(number, socket.clone());
        if self.open.borrow().len() > HANDSHAKES_MAX {
            let (_, oldest) = self.open.borrow_mut().pop_first().expect("there are too many");
            io.close(&oldest);
        }
        let enter = async {
            while is_hello(&said).is_none() {
                said.extend_from_slice(&io.receive_chunk(socket).await?.ok_or(ErrorKind::UnexpectedEof)?);
            }
            if is_hello(&said) == Some(false) {
                return Ok(Entered { said, is_refused });
            }
            let (session, (too, socket)) = (tls.credentials.accept()?, (io.clone(), socket.clone()));
            let said = io.spawn(Class::Background, async move { too.secure(&socket, session, said).await }).await?;
            std::io::Result::Ok(Entered { said, is_refused: false })
        };
        let entered = io.within(Duration::from_millis(HANDSHAKE_MS_MAX), enter).await.unwrap_or(Err(ErrorKind::TimedOut.into()));
        self.open.borrow_mut().remove(&number);
        match &entered {
            Ok(Entered { is_refused: true, .. }) => common.users.say(format!("a connection from {from} is refused: it has no TLS")),
            Err(why) if why.kind() == ErrorKind::InvalidData => common.users.say(format!("a connection from {from} has failed: {why}")),
            _ => {}
        }
        entered.inspect_err(|_| io.close(socket)).ok()
    }
}
