//! TLS on the sockets of a node. Each port takes TLS and plain connections, and tells them apart by their first bytes. After the handshake
//! a socket encrypts and decrypts by itself, also when it moves to another core.
//!
//! The certificates are one set for the whole process, which every thread and port uses. Simulated nodes have none.

use crate::{Chunk, Io, IpAddr, Socket, SocketAddr};
use ringkv_tls::node::Credentials;
use ringkv_tls::session::Session;
use std::io::{self, ErrorKind};
use std::sync::{Arc, PoisonError, RwLock};

/// What a plain connection is told where none is allowed.
pub const PLAIN_REFUSED: &str = "this node takes only connections with TLS; connect with TLS, or start it with --tls-plain anywhere";

/// From where, and to where, connections may be without TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Plain {
    Never,
    #[default]
    Local,
    Anywhere,
}

/// How this process uses TLS.
pub struct NodeTls {
    pub credentials: Credentials,
    pub plain: Plain,
    /// Where the node listens. Its own machine's connections to that address come from it.
    pub host: IpAddr,
}

static CURRENT: RwLock<Option<Arc<NodeTls>>> = RwLock::new(None);

impl NodeTls {
    /// None: TLS is off.
    pub fn current() -> Option<Arc<NodeTls>> {
        CURRENT.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// New connections use this from now on.
    pub fn install(self) {
        *CURRENT.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(self));
    }

    pub fn allows_plain(&self, other: IpAddr) -> bool {
        self.plain == Plain::Anywhere || self.plain == Plain::Local && (other.to_canonical().is_loopback() || other == self.host)
    }
}

impl Socket {
    /// If it has TLS, and the caller has shown no certificate of a node: a sentence that says why.
    pub fn why_no_node(&self) -> Option<String> {
        self.handle.tls.borrow().as_ref()?.why_no_node()
    }

    /// The other side has ended its TLS stream. That may have come in one chunk with its last data, or with its handshake.
    #[inline]
    pub(crate) fn has_close_notify(&self) -> bool {
        self.handle.tls.borrow().as_ref().is_some_and(|session| session.has_ended())
    }

    /// What a chunk holds; nothing if no record has ended in it. None: the other side has ended.
    pub(crate) fn open(&self, chunk: Chunk) -> io::Result<Option<Chunk>> {
        let Some(session) = &mut *self.handle.tls.borrow_mut() else { return Ok(Some(chunk)) };
        let mut plain = Vec::with_capacity(chunk.len());
        session.open(&chunk, &mut plain)?;
        Ok((!plain.is_empty() || !session.has_ended()).then(|| plain.into()))
    }

    /// The bytes to send for these.
    #[inline]
    pub(crate) fn seal(&self, plain: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(session) = &mut *self.handle.tls.borrow_mut() else { return Ok(plain) };
        let mut sealed = Vec::new();
        session.seal(&plain, &mut sealed).map(|()| sealed)
    }
}

impl Io {
    /// Does a handshake, of which `received` has come already. Gives what has come behind it. The caller bounds its time.
    pub async fn secure(&self, socket: &Socket, mut session: Session, received: Vec<u8>) -> io::Result<Vec<u8>> {
        let (mut chunk, mut plain) = (Chunk::from(received), Vec::new());
        loop {
            let (opened, mut out) = (session.open(&chunk, &mut plain), Vec::new());
            drop(chunk);
            session.seal(b"", &mut out)?;
            let sent = if out.is_empty() { Ok(out) } else { self.send(socket, out).await };
            opened.and(sent)?;
            if !session.is_handshaking() {
                socket.handle.tls.replace(Some(Box::new(session)));
                return Ok(plain);
            }
            chunk = self.receive_chunk(socket).await?.ok_or_else(|| session.cut_short())?;
        }
    }

    /// Closes a connection if it has TLS. A plain one can be left to the end of the process, but this one has to send `close_notify`.
    pub fn close_tls(&self, socket: &Socket) {
        if socket.handle.tls.borrow().is_some() {
            self.close(socket);
        }
    }

    /// Connects to another node: with TLS if this one has it, unless the other has none and plain connections to it are allowed.
    ///
    /// # Errors
    /// Those of TLS are `Unsupported` or `InvalidData`.
    pub async fn connect_node(&self, address: SocketAddr) -> io::Result<Socket> {
        self.secure_to_node(self.connect(address).await?, address).await
    }

    /// The rest of `connect_node`, for a new TCP connection to this address.
    pub async fn secure_to_node(&self, socket: Socket, address: SocketAddr) -> io::Result<Socket> {
        let Some(tls) = NodeTls::current() else { return Ok(socket) };
        match Box::pin(self.secure(&socket, tls.credentials.dial(&address.ip().to_string())?, Vec::new())).await {
            Err(error) if error.kind() == ErrorKind::Unsupported && tls.allows_plain(address.ip()) => self.connect(address).await,
            secured => secured.map(|_| socket),
        }
    }

    /// Connects to a server of Redis, which may not answer a handshake at all: plain where that is allowed, else with TLS.
    pub async fn connect_server(&self, address: SocketAddr) -> io::Result<Socket> {
        match NodeTls::current() {
            Some(tls) if !tls.allows_plain(address.ip()) => self.connect_node(address).await,
            _ => self.connect(address).await,
        }
    }
}
