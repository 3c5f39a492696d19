//! A connection to another server that speaks the protocol of Redis, to which MIGRATE sends keys.

use ringkv_io::net::names::address_of;
use ringkv_io::{Io, Socket, SocketAddr};
use std::time::Duration;

/// The longest answer that is taken in. All that are expected are a line.
const LINE_BYTES_MAX: usize = 4096;
/// The target must take so much within its patience.
const PIECE_BYTES: usize = 64 * 1024;

/// What the connection broke at, or took too long for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    Connecting,
    Writing,
    Reading,
}

impl Lost {
    /// As Redis says it.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Lost::Connecting => "IOERR error or timeout connecting to the client",
            Lost::Writing => "IOERR error or timeout writing to target instance",
            Lost::Reading => "IOERR error or timeout reading to target instance",
        }
    }
}

/// See the head of this file. Dropping it closes the connection.
pub(crate) struct Target {
    io: Io,
    socket: Socket,
    /// For each step: it may say nothing for so long.
    patience: Duration,
    lines: Replies,
}

impl Target {
    pub(crate) async fn connect(io: &Io, host: &[u8], port: &[u8], patience: Duration) -> Result<Target, Lost> {
        let host = std::str::from_utf8(host).map_err(|_| Lost::Connecting)?;
        let port = std::str::from_utf8(port).ok().and_then(|port| port.parse::<u16>().ok()).filter(|port| *port > 0);
        let port = port.ok_or(Lost::Connecting)?;
        let address = address_of(io, host, patience).await.ok_or(Lost::Connecting)?;
        match io.within(patience, io.connect_server(SocketAddr::new(address, port))).await {
            Some(Ok(socket)) => Ok(Target { io: io.clone(), socket, patience, lines: Replies::default() }),
            _ => Err(Lost::Connecting),
        }
    }

    pub(crate) async fn send(&self, bytes: &[u8]) -> Result<(), Lost> {
        for piece in bytes.chunks(PIECE_BYTES) {
            match self.io.within(self.patience, self.io.send(&self.socket, piece.to_vec())).await {
                Some(Ok(_)) => {}
                _ => return Err(Lost::Writing),
            }
        }
        Ok(())
    }

    /// The next answer: all is well, or the error in the target's words.
    pub(crate) async fn answer(&mut self) -> Result<Result<(), String>, Lost> {
        loop {
            if let Some(answer) = self.lines.next()? {
                return Ok(answer);
            }
            match self.io.within(self.patience, self.io.receive_chunk(&self.socket)).await {
                Some(Ok(Some(chunk))) => self.lines.bytes.extend_from_slice(&chunk),
                _ => return Err(Lost::Reading),
            }
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}

/// Answers that have come in.
#[derive(Default)]
struct Replies {
    bytes: Vec<u8>,
}

impl Replies {
    /// Only `+OK` is taken for a yes: a key is deleted for it.
    fn next(&mut self) -> Result<Option<Result<(), String>>, Lost> {
        let Some(end) = self.bytes.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return if self.bytes.len() < LINE_BYTES_MAX { Ok(None) } else { Err(Lost::Reading) };
        };
        let line: Vec<u8> = self.bytes.drain(..=end).collect();
        match line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first) {
            Some((b'+', b"OK")) => Ok(Some(Ok(()))),
            Some((b'-', text)) => Ok(Some(Err(String::from_utf8_lossy(text).into_owned()))),
            _ => Err(Lost::Reading),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ok_is_a_yes_and_an_answer_has_a_bound() {
        let said = |text: &[u8]| {
            let mut lines = Replies { bytes: text.to_vec() };
            [lines.next(), lines.next()]
        };
        assert_eq!(said(b"+OK\r\n-ERR no\r\n+O"), [Ok(Some(Ok(()))), Ok(Some(Err("ERR no".to_owned())))]);
        assert_eq!(said(b"+OK\r")[0], Ok(None));
        for odd in [&b"+QUEUED\r\n"[..], b":1\r\n", b"$-1\r\n", b"\r\n", b"+OK\n", b"OK\r\n", &[b'-'; LINE_BYTES_MAX]] {
            assert_eq!(said(odd)[0], Err(Lost::Reading), "{}", odd[..odd.len().min(9)].escape_ascii());
        }
    }
}
