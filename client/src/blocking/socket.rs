//! A socket of the blocking client, with or without TLS. It blocks briefly for single requests, and never for a pipeline.

use crate::request::{CLOSED, ClientConfig};
use crate::router::{LinkId, Router};
use mio::{Interest, Registry, Token};
use ringkv_tls::pipe::Pipe;
use socket2::SockRef;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

/// The longest sleep in a socket. The kernel rounds it up to its tick.
const BLOCK_MAX: Duration = Duration::from_millis(4);
/// More output might not fit into the socket's buffer.
const BLOCKING_BYTES_MAX: usize = 8192;

pub(super) struct Socket {
    stream: mio::net::TcpStream,
    pipe: Pipe,
    pub is_blocking: bool,
    /// Output waits, so the poller also reports room.
    pub is_stuck: bool,
}

/// The addresses of a host name, each with its share of the time. Each link begins with another one, since the first may be frozen.
pub(crate) fn in_turn(found: impl Iterator<Item = SocketAddr>, link: LinkId, time: Duration) -> Vec<(SocketAddr, Duration)> {
    let found: Vec<SocketAddr> = found.collect();
    (0..found.len()).map(|step| (found[(link.0 - 1 + step) % found.len()], time / found.len() as u32)).collect()
}

/// Connects, and does the handshake of TLS.
pub(super) fn connect(link: LinkId, address: &str, config: &ClientConfig) -> io::Result<Socket> {
    let mut connected = Err(io::Error::other("the address names no host"));
    for (target, time) in in_turn(address.to_socket_addrs()?, link, config.connect_timeout) {
        let named = |why| io::Error::other(format!("{target}: {why}"));
        connected = connected.or_else(|_| TcpStream::connect_timeout(&target, time).map_err(named));
    }
    let (mut stream, mut pipe) = (connected?, config.pipe(address)?);
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(config.connect_timeout))?;
    pipe.handshake(&mut stream)?;
    stream.set_read_timeout(Some(BLOCK_MAX))?;
    stream.set_write_timeout(Some(BLOCK_MAX))?;
    stream.set_nonblocking(true)?;
    Ok(Socket { stream: mio::net::TcpStream::from_std(stream), pipe, is_blocking: false, is_stuck: false })
}

fn if_ready<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => Ok(None),
        other => other.map(Some),
    }
}

impl Socket {
    pub(super) fn register(mut self, registry: &Registry, link: LinkId) -> io::Result<Socket> {
        registry.register(&mut self.stream, Token(link.0), Interest::READABLE).map(|()| self)
    }

    pub(super) fn set_stuck(&mut self, registry: &Registry, link: LinkId, is_stuck: bool) -> io::Result<()> {
        if std::mem::replace(&mut self.is_stuck, is_stuck) == is_stuck {
            return Ok(());
        }
        registry.reregister(
            &mut self.stream,
            Token(link.0),
            if is_stuck { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE },
        )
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
        let is_small = !self.is_stuck && router.output(link).len() <= BLOCKING_BYTES_MAX;
        self.set_blocking(may_block && is_small)?;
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
