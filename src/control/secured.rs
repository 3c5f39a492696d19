//! TLS for a connection of the admin port, on any executor. Its first bytes tell whether it has some.

use hyper::rt::{self, ReadBuf, ReadBufCursor};
use ringkv_io::net::tls::NodeTls;
use ringkv_tls::pipe::Pipe;
use ringkv_tls::session::is_hello;
use std::future::poll_fn;
use std::io::{self, ErrorKind, Read};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

/// A stream of hyper as one that fails with `WouldBlock`, and wakes its task later.
struct Polled<'a, 'c, S>(&'a mut S, &'a mut Context<'c>);

fn blocked<T>(polled: Poll<io::Result<T>>) -> io::Result<T> {
    if let Poll::Ready(result) = polled { result } else { Err(ErrorKind::WouldBlock.into()) }
}

fn pending<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    if result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) { Poll::Pending } else { Poll::Ready(result) }
}

impl<S: rt::Read + Unpin> Read for Polled<'_, '_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        blocked(Pin::new(&mut *self.0).poll_read(self.1, buffer.unfilled())).map(|()| buffer.filled().len())
    }
}

impl<S: rt::Write + Unpin> io::Write for Polled<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        blocked(Pin::new(&mut *self.0).poll_write(self.1, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        blocked(Pin::new(&mut *self.0).poll_flush(self.1))
    }
}

/// See the module.
pub(super) struct Secured<S: rt::Write + Unpin> {
    raw: S,
    pipe: Pipe,
    pub has_tls: bool,
}

impl<S: rt::Read + rt::Write + Unpin> Secured<S> {
    pub(crate) async fn accept(mut raw: S, tls: Option<&NodeTls>) -> io::Result<Secured<S>> {
        let (mut first, mut bytes) = ([0; 3], 0);
        while tls.is_some() && is_hello(&first[..bytes]).is_none() {
            let more = poll_fn(|context| pending(Polled(&mut raw, context).read(&mut first[bytes..]))).await?;
            bytes += Some(more).filter(|more| *more > 0).ok_or(ErrorKind::UnexpectedEof)?;
        }
        let session = tls.filter(|_| is_hello(&first[..bytes]) == Some(true)).map(|tls| tls.credentials.accept()).transpose()?;
        let (has_tls, mut pipe) = (session.is_some(), session.map(Pipe::new).unwrap_or_default());
        pipe.feed(&first[..bytes])?;
        poll_fn(|context| pending(pipe.handshake(&mut Polled(&mut raw, context)))).await?;
        Ok(Secured { raw, pipe, has_tls })
    }
}

/// A connection that is dropped while it is idle still sends `close_notify`, if the stream takes it at once.
impl<S: rt::Write + Unpin> Drop for Secured<S> {
    fn drop(&mut self) {
        if self.has_tls {
            let _ = self.pipe.end(&mut Polled(&mut self.raw, &mut Context::from_waker(Waker::noop())));
        }
    }
}

impl<S: rt::Read + rt::Write + Unpin> rt::Read for Secured<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, mut cursor: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let (Secured { raw, pipe, .. }, mut bytes) = (self.get_mut(), [0; 2048]);
        let room = bytes.len().min(cursor.remaining());
        pending(pipe.read(&mut Polled(raw, context), &mut bytes[..room])).map_ok(|count| cursor.put_slice(&bytes[..count]))
    }
}

impl<S: rt::Write + Unpin> rt::Write for Secured<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Secured { raw, pipe, .. } = self.get_mut();
        pending(pipe.write(&mut Polled(raw, context), bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Secured { raw, pipe, .. } = self.get_mut();
        ready!(pending(pipe.flush(&mut Polled(raw, context))))?;
        Pin::new(raw).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Secured { raw, pipe, .. } = self.get_mut();
        ready!(pending(pipe.end(&mut Polled(raw, context))))?;
        Pin::new(raw).poll_shutdown(context)
    }
}
