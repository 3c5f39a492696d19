//! A blocking connection to a server, for tools that run outside of the shards.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// How often a waiting connection asks whether it shall go on.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Says whether waiting is over, as after a signal.
pub type IsOver = Rc<dyn Fn() -> bool>;

/// Reads and writes fail with `TimedOut` if nothing happens for as long as its patience, and with `ConnectionAborted` when waiting is over.
pub struct Dialled {
    stream: TcpStream,
    patience: Duration,
    is_over: IsOver,
}

/// Connects to a name or an address.
///
/// # Errors
/// Of the last address that the name leads to.
pub fn dial(host: &str, port: u16, patience: Duration, is_over: IsOver) -> io::Result<Dialled> {
    let mut last = io::Error::new(ErrorKind::NotFound, "the name leads to no address");
    for address in (host, port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, patience) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(LOOK_EVERY))?;
                stream.set_write_timeout(Some(LOOK_EVERY))?;
                return Ok(Dialled { stream, patience, is_over });
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

impl Dialled {
    fn wait<T>(&mut self, mut attempt: impl FnMut(&mut TcpStream) -> io::Result<T>) -> io::Result<T> {
        let until = Instant::now() + self.patience;
        loop {
            match attempt(&mut self.stream) {
                Err(error) if may_pass(&error) => {
                    if (self.is_over)() {
                        return Err(ErrorKind::ConnectionAborted.into());
                    }
                    if Instant::now() >= until {
                        return Err(silent());
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// For another thread, which sends while this one reads: with full buffers at both ends neither would go on.
    ///
    /// # Errors
    /// Too many open files.
    pub fn sender(&self) -> io::Result<Sender> {
        Ok(Sender { stream: self.stream.try_clone()?, patience: self.patience })
    }

    /// Ends the connection, and with it what its senders do.
    pub fn close(&self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

/// The sending half of a connection.
pub struct Sender {
    stream: TcpStream,
    patience: Duration,
}

impl Sender {
    /// Sends all of it.
    ///
    /// # Errors
    /// `TimedOut` if nothing moves for as long as the connection's patience; those of the connection.
    pub fn send(mut self, mut rest: &[u8]) -> io::Result<()> {
        let mut until = Instant::now() + self.patience;
        while !rest.is_empty() {
            match self.stream.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(sent) => {
                    rest = &rest[sent..];
                    until = Instant::now() + self.patience;
                }
                Err(error) if !may_pass(&error) => return Err(error),
                Err(_) if Instant::now() >= until => return Err(silent()),
                Err(_) => {}
            }
        }
        Ok(())
    }
}

/// Whether only a part of the patience is over.
fn may_pass(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

fn silent() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "it does not answer")
}

impl Read for Dialled {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.wait(|stream| stream.read(into))
    }
}

impl Write for Dialled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
