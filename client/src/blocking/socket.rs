//! A socket of the blocking client, with or without TLS. It blocks briefly for single requests, and never under the poller.

use crate::request::{CLOSED, ClientConfig};
use crate::router::{LinkId, Router};
use mio::{Interest, Registry, Token};
use ringkv_tls::pipe::Pipe;
use socket2::SockRef;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// The longest sleep in a socket. The kernel rounds it up to its tick.
const BLOCK_MAX: Duration = Duration::from_millis(2);
/// More output might not fit into the socket's buffer.
const BLOCKING_BYTES_MAX: usize = 8192;

pub(super) struct Socket {
    stream: mio::net::TcpStream,
    pipe: Pipe,
    is_blocking: bool,
}

/// Connects, and does the handshake of TLS.
pub(super) fn connect(address: &str, config: &ClientConfig) -> io::Result<Socket> {
    let mut connected = Err(io::Error::other("the address names no host"));
    for target in address.to_socket_addrs()? {
        let named = |why| io::Error::other(format!("{target}: {why}"));
        connected = connected.or_else(|_| TcpStream::connect_timeout(&target, config.connect_timeout).map_err(named));
    }
    let (mut stream, mut pipe) = (connected?, config.pipe(address)?);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(config.connect_timeout))?;
    pipe.handshake(&mut stream)?;
    stream.set_read_timeout(Some(BLOCK_MAX))?;
    stream.set_write_timeout(Some(BLOCK_MAX))?;
    stream.set_nonblocking(true)?;
    Ok(Socket { stream: mio::net::TcpStream::from_std(stream), pipe, is_blocking: false })
}

fn if_ready<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => Ok(None),
        other => other.map(Some),
    }
}

impl Socket {
    pub(super) fn register(mut self, registry: &Registry, link: LinkId) -> io::Result<Socket> {
        registry.register(&mut self.stream, Token(link.0), Interest::READABLE | Interest::WRITABLE).map(|()| self)
    }

    fn set_blocking(&mut self, is_blocking: bool) -> io::Result<()> {
        // On Windows a timeout leaves the socket unusable.
        if cfg!(unix) && self.is_blocking != is_blocking {
            SockRef::from(&self.stream).set_nonblocking(!is_blocking)?;
            self.is_blocking = is_blocking;
        }
        Ok(())
    }

    /// Sends what the socket takes. Returns whether all has left.
    pub(super) fn send(&mut self, router: &mut Router, link: LinkId, may_block: bool) -> io::Result<bool> {
        self.set_blocking(may_block && router.output(link).len() <= BLOCKING_BYTES_MAX)?;
        while let output @ [_, ..] = router.output(link) {
            match if_ready(self.pipe.write(&mut self.stream, output))? {
                None => return Ok(false),
                Some(0) => return Err(io::Error::other(CLOSED)),
                Some(bytes) => router.mark_sent(link, bytes),
            }
        }
        Ok(if_ready(self.pipe.flush(&mut self.stream))?.is_some())
    }

    /// Returns the number of bytes, or `None` if nothing has come.
    pub(super) fn read(&mut self, buffer: &mut [u8], may_block: bool) -> io::Result<Option<usize>> {
        self.set_blocking(may_block)?;
        match if_ready(self.pipe.read(&mut self.stream, buffer))? {
            Some(0) => Err(io::Error::other(CLOSED)),
            bytes => Ok(bytes),
        }
    }
}
