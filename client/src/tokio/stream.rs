//! A socket of tokio with or without TLS, which one task reads while another writes.

use ::tokio::net::TcpStream;
use ringkv_tls::pipe::Pipe;
use std::io::{self, ErrorKind};
use std::sync::{Mutex, PoisonError};

/// The socket as a stream that never waits. It notes whether it was a write that could not go on.
pub(super) struct Raw<'a>(&'a TcpStream, bool);

impl io::Read for Raw<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl io::Write for Raw<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes).inspect_err(|_| self.1 = true)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// See the module.
pub(super) struct Stream {
    pub socket: TcpStream,
    pipe: Mutex<Pipe>,
}

impl Stream {
    /// Does the handshake, if the pipe has TLS.
    pub(crate) async fn new(socket: TcpStream, pipe: Pipe) -> io::Result<Stream> {
        let stream = Stream { socket, pipe: Mutex::new(pipe) };
        stream.wait(|pipe, raw| pipe.handshake(raw)).await?;
        Ok(stream)
    }

    /// One try.
    pub(crate) fn now<T>(&self, step: impl FnOnce(&mut Pipe, &mut Raw<'_>) -> T) -> T {
        step(&mut self.pipe.lock().unwrap_or_else(PoisonError::into_inner), &mut Raw(&self.socket, false))
    }

    /// Tries until the socket lets it through.
    pub(crate) async fn wait<T>(&self, mut step: impl FnMut(&mut Pipe, &mut Raw<'_>) -> io::Result<T>) -> io::Result<T> {
        loop {
            match self.now(|pipe, raw| (step(pipe, raw), raw.1)) {
                (Err(error), true) if error.kind() == ErrorKind::WouldBlock => self.socket.writable().await?,
                (Err(error), false) if error.kind() == ErrorKind::WouldBlock => self.socket.readable().await?,
                (done, _) => return done,
            }
        }
    }
}
