//! TLS over any stream of bytes, blocking or not. A call that fails with `WouldBlock` or a time-out can be made again.

use super::session::Session;
use std::io::{self, ErrorKind, Read, Write};

/// What one write takes at most.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// What lies between a program and its stream. The default passes bytes through as they are.
#[derive(Debug, Default)]
pub struct Pipe {
    session: Option<Box<Session>>,
    /// Decrypted and not read; encrypted and not sent.
    unread: Vec<u8>,
    unsent: Vec<u8>,
}

impl Pipe {
    pub fn new(session: Session) -> Pipe {
        Pipe { session: Some(Box::new(session)), ..Pipe::default() }
    }

    /// Takes in bytes that somebody else has read from the stream.
    pub fn feed(&mut self, received: &[u8]) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.open(received, &mut self.unread),
            None => self.unread.write_all(received),
        }
    }

    /// The bytes to send for these, where somebody else writes to the stream.
    pub fn sealed(&mut self, plain: &[u8]) -> io::Result<Vec<u8>> {
        match &mut self.session {
            Some(session) => session.seal(plain, &mut self.unsent)?,
            None => self.unsent.extend_from_slice(plain),
        }
        Ok(std::mem::take(&mut self.unsent))
    }

    /// Must succeed before anything is written.
    pub fn handshake(&mut self, raw: &mut (impl Read + Write)) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            self.unsent = self.sealed(b"")?;
            self.flush(raw)?;
            if !self.session.as_ref().is_some_and(|session| session.is_handshaking()) {
                return Ok(());
            }
            match raw.read(&mut buffer)? {
                0 => {
                    return Err(io::Error::new(
                        ErrorKind::UnexpectedEof,
                        "TLS: the other side has ended the handshake; it may have no TLS",
                    ));
                }
                bytes => self.feed(&buffer[..bytes])?,
            }
        }
    }

    /// If it fills the buffer, more may be here though the stream has nothing.
    pub fn read(&mut self, raw: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(session) = &mut self.session else { return raw.read(buffer) };
            match if session.has_ended() { 0 } else { raw.read(buffer)? } {
                0 => return Ok(0),
                bytes => session.open(&buffer[..bytes], &mut self.unread)?,
            }
        }
        let bytes = (&self.unread[..]).read(buffer)?;
        self.unread.drain(..bytes);
        Ok(bytes)
    }

    /// What it takes may stay here until `flush` succeeds.
    pub fn write(&mut self, raw: &mut impl Write, plain: &[u8]) -> io::Result<usize> {
        self.flush(raw)?;
        let Some(session) = &mut self.session else { return raw.write(plain) };
        let taken = plain.len().min(WRITE_BYTES_MAX);
        session.seal(&plain[..taken], &mut self.unsent).map(|()| taken)
    }

    pub fn flush(&mut self, raw: &mut impl Write) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match raw.write(&self.unsent)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                bytes => drop(self.unsent.drain(..bytes)),
            }
        }
        Ok(())
    }

    /// Tells the other side that nothing follows.
    pub fn end(&mut self, raw: &mut impl Write) -> io::Result<()> {
        self.session.iter_mut().for_each(|session| session.end());
        self.unsent = self.sealed(b"")?;
        self.flush(raw)
    }
}

/// A stream with its pipe. Its settings are those of the stream.
#[derive(Debug)]
pub struct Secured<S> {
    raw: S,
    pub pipe: Pipe,
}

impl<S: Read + Write> Secured<S> {
    /// Does the handshake, if the pipe has TLS.
    pub fn new(mut raw: S, mut pipe: Pipe) -> io::Result<Secured<S>> {
        pipe.handshake(&mut raw).map(|()| Secured { raw, pipe })
    }

    /// Sends all of it, on a blocking stream.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).and_then(|()| self.flush())
    }
}

impl<S> std::ops::Deref for Secured<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.raw
    }
}

impl<S: Read> Read for Secured<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pipe.read(&mut self.raw, buffer)
    }
}

impl<S: Write> Write for Secured<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pipe.write(&mut self.raw, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.pipe.flush(&mut self.raw)
    }
}
