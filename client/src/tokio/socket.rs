//! The task of one connection: it connects, then moves bytes between its socket and the router.

use super::driver::{Shared, State};
use crate::blocking::socket::in_turn;
use crate::request::{CLOSED, ClientConfig};
use crate::router::LinkId;
use ::tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use ::tokio::net::{TcpStream, lookup_host};
use ::tokio::time::timeout;
use ringkv_tls::pipe::Pipe;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The most bytes of one read or write.
const CHUNK_BYTES: usize = 64 * 1024;

/// The socket as a stream that never waits. After `WouldBlock`, it wakes the task.
struct Raw<'a, 'w>(&'a mut TcpStream, &'a mut Context<'w>);

fn or_would_block<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    if let Poll::Ready(result) = poll { result } else { Err(ErrorKind::WouldBlock.into()) }
}

fn or_pending<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) { Poll::Pending } else { Poll::Ready(result) }
}

impl io::Read for Raw<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        or_would_block(Pin::new(&mut *self.0).poll_read(self.1, &mut buffer)).map(|()| buffer.filled().len())
    }
}

impl io::Write for Raw<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        or_would_block(Pin::new(&mut *self.0).poll_write(self.1, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Socket {
    stream: TcpStream,
    pipe: Pipe,
    input: Vec<u8>,
    /// The router counts these bytes as sent, since they leave without its lock.
    output: Vec<u8>,
}

async fn connect(link: LinkId, address: &str, config: &ClientConfig) -> io::Result<Socket> {
    let mut connected = Err(io::Error::other("the address names no host"));
    for (target, time) in in_turn(lookup_host(address).await?, link, config.connect_timeout) {
        if connected.is_err() {
            connected = timeout(time, TcpStream::connect(target)).await.unwrap_or_else(|late| Err(late.into()));
        }
    }
    let mut stream = connected.map_err(|error| io::Error::other(format!("{address}: {error}")))?;
    stream.set_nodelay(true)?;
    let mut pipe = config.pipe(address)?;
    poll_fn(|context| or_pending(pipe.handshake(&mut Raw(&mut stream, context)))).await?;
    Ok(Socket { stream, pipe, input: vec![0; CHUNK_BYTES], output: Vec::new() })
}

/// Lets the router wake this task. Returns false if it has closed the link.
fn watch(state: &mut State, link: LinkId, context: &Context<'_>) -> bool {
    state.links.get_mut(&link).map(|task| task.clone_from(context.waker())).is_some()
}

/// Runs until the connection fails, or the router closes it.
pub(super) async fn serve(shared: &Arc<Shared>, link: LinkId, address: &str) -> io::Result<()> {
    let mut connecting = pin!(connect(link, address, &shared.config));
    let connected = poll_fn(|context| {
        if shared.update(|state| watch(state, link, context)) { connecting.as_mut().poll(context).map(Some) } else { Poll::Ready(None) }
    });
    let Some(mut socket) = connected.await.transpose()? else { return Ok(()) };
    poll_fn(|context| socket.exchange(shared, link, context)).await
}

impl Socket {
    /// It reads first, so that no request goes to a connection that is known to be closed.
    fn exchange(&mut self, shared: &Arc<Shared>, link: LinkId, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Poll::Ready(bytes) = or_pending(self.pipe.read(&mut Raw(&mut self.stream, context), &mut self.input))? {
            if bytes == 0 {
                return Poll::Ready(Err(io::Error::other(CLOSED)));
            }
            let now = shared.now();
            shared.update(|state| state.router.receive(now, link, &self.input[..bytes]));
        }
        loop {
            let (is_open, has_more) = shared.update(|state| {
                let output = state.router.output(link);
                let bytes = output.len().min(CHUNK_BYTES - self.output.len());
                self.output.extend_from_slice(&output[..bytes]);
                state.router.mark_sent(link, bytes);
                (watch(state, link, context), !state.router.output(link).is_empty())
            });
            if !is_open {
                return Poll::Ready(Ok(()));
            }
            let raw = &mut Raw(&mut self.stream, context);
            while !self.output.is_empty() {
                match ready!(or_pending(self.pipe.write(raw, &self.output)))? {
                    0 => return Poll::Ready(Err(io::Error::other(CLOSED))),
                    bytes => drop(self.output.drain(..bytes)),
                }
            }
            ready!(or_pending(self.pipe.flush(raw)))?;
            if !has_more {
                return Poll::Pending;
            }
        }
    }
}
