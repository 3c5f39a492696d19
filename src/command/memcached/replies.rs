//! Turns a session's RESP answers into memcached's replies. It knows which request each answer is for.

use super::binary::Asked;
use super::stats::{self, Counted, Group};
use super::{find, number};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::Write;

/// The longest part of an error or of INFO that is kept.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// What the next answer means.
#[derive(Clone, Debug)]
pub(super) enum Awaited {
    /// It is memcached's text, or an error.
    Text,
    /// The same of a retrieval, or of a part of one. `END` follows the last part.
    Values {
        is_last: bool,
    },
    /// A part of a retrieval has this reply, which ends the retrieval.
    Refusal {
        text: &'static str,
        is_last: bool,
    },
    /// This is the reply, whatever the answer is.
    Fixed(Cow<'static, [u8]>),
    /// This is the reply, unless the answer is an error.
    Status(&'static str),
    /// The client has said `noreply`. It would take an error for the reply to its next request.
    Nothing,
    Login,
    Stats(Group),
    /// It is the text reply to a request of the binary protocol.
    Binary(Asked),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replies {
    pub needs_login: bool,
    pub database: u8,
    awaited: VecDeque<(Awaited, Option<Counted>)>,
    /// The beginning of an answer's first line, of INFO, or of the answer to a binary request.
    kept: Vec<u8>,
    /// The bytes of a bulk string that are still to come, with its line end.
    left: usize,
    /// The bulk string's first byte.
    first: Option<u8>,
    /// What has yet to be added to the core's counters.
    pub counts: Option<[u32; stats::COUNTERS.len()]>,
    /// A retrieval has ended early. Its other parts are dropped.
    is_dropping: bool,
}

impl Replies {
    pub(super) fn new(database: u8, needs_login: bool) -> Replies {
        Replies { database, needs_login, ..Replies::default() }
    }

    #[inline]
    pub(super) fn expect(&mut self, awaited: Awaited, counted: Option<Counted>) {
        self.awaited.push_back((awaited, counted));
    }

    pub(super) fn awaited(&self) -> usize {
        self.awaited.len()
    }

    pub(super) fn feed(&mut self, mut chunk: &[u8], out: &mut Vec<u8>) {
        while !chunk.is_empty() {
            let used = if self.left > 0 { self.read_bulk(chunk, out) } else { self.read_line(chunk, out) };
            chunk = &chunk[used..];
        }
    }

    fn keep(&mut self, bytes: &[u8]) {
        self.kept.extend_from_slice(&bytes[..bytes.len().min(KEPT_BYTES_MAX - self.kept.len())]);
    }

    /// Returns the bytes that it has used.
    fn read_line(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> usize {
        let Some(end) = find(b'\n', chunk) else {
            self.keep(chunk);
            return chunk.len();
        };
        let line =
            if self.kept.is_empty() { Cow::from(&chunk[..end]) } else { [&std::mem::take(&mut self.kept), &chunk[..end]].concat().into() };
        let line = line.trim_ascii_end();
        match line.strip_prefix(b"$").and_then(number::<u32>) {
            Some(length) => self.left = length as usize + 2,
            None => self.finish(line.strip_prefix(b"-"), out),
        }
        end + 1
    }

    /// Returns the bytes that it has used.
    fn read_bulk(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> usize {
        let text = &chunk[..chunk.len().min(self.left.saturating_sub(2))];
        match self.awaited.front().map(|(awaited, _)| awaited) {
            Some(Awaited::Text | Awaited::Values { .. }) if !self.is_dropping => out.extend_from_slice(text),
            Some(Awaited::Stats(_)) => self.keep(text),
            // It has one value at most.
            Some(Awaited::Binary(_)) => self.kept.extend_from_slice(text),
            _ => {}
        }
        self.first = self.first.or(text.first().copied());
        let used = chunk.len().min(self.left);
        self.left -= used;
        if self.left == 0 {
            self.finish(None, out);
        }
        used
    }

    /// An answer is complete.
    fn finish(&mut self, error: Option<&[u8]>, out: &mut Vec<u8>) {
        let (first, (awaited, counted)) = (self.first.take(), self.awaited.pop_front().unzip());
        if let (Some(Some(counted)), None) = (counted, error) {
            let counts = self.counts.get_or_insert_default();
            counted.counters(first).iter().for_each(|at| counts[*at] += 1);
        }
        // Values begin with VALUE, and a refusal with CLIENT_ERROR.
        let is_refusal = first.is_some_and(|first| first != b'V');
        match (awaited, error) {
            (Some(Awaited::Binary(asked)), Some(error)) => asked.put_error(error, out),
            (Some(Awaited::Binary(asked)), None) => asked.put_reply(&std::mem::take(&mut self.kept), self.database, out),
            (Some(Awaited::Values { is_last } | Awaited::Refusal { is_last, .. }), _) if self.is_dropping => self.is_dropping = !is_last,
            (Some(Awaited::Values { is_last }), _) if is_refusal || error.is_some() => {
                error.into_iter().for_each(|error| put_error(error, out));
                self.is_dropping = !is_last;
            }
            (Some(Awaited::Values { is_last: true }), _) => out.extend_from_slice(b"END\r\n"),
            (Some(Awaited::Refusal { text, is_last }), _) => {
                out.extend_from_slice(text.as_bytes());
                self.is_dropping = !is_last;
            }
            (Some(Awaited::Fixed(text)), _) => out.extend_from_slice(&text),
            (Some(Awaited::Nothing), _) => {}
            (Some(Awaited::Login), Some(error)) => {
                self.needs_login = true;
                put_error(error, out);
            }
            (_, Some(error)) => put_error(error, out),
            (Some(Awaited::Login), None) => out.extend_from_slice(b"STORED\r\n"),
            (Some(Awaited::Status(text)), None) => out.extend_from_slice(text.as_bytes()),
            (Some(Awaited::Stats(group)), None) => {
                stats::each(group, &std::mem::take(&mut self.kept), self.database, |name, value| {
                    _ = write!(out, "STAT {name} {value}\r\n")
                });
                out.extend_from_slice(b"END\r\n");
            }
            (Some(Awaited::Text | Awaited::Values { .. }) | None, None) => {}
        }
    }
}

/// Appends the line for an error of Redis.
fn put_error(error: &[u8], out: &mut Vec<u8>) {
    let (kind, text): (&[u8], &[u8]) = match error.split(|byte| *byte == b' ').next().unwrap_or_default() {
        b"NOAUTH" => (b"CLIENT_ERROR ", b"unauthenticated"),
        b"WRONGPASS" => (b"CLIENT_ERROR ", b"authentication failure"),
        b"NOPERM" => (b"CLIENT_ERROR ", error),
        // Clients know these words.
        b"OOM" => (b"SERVER_ERROR ", b"out of memory storing object"),
        _ => (b"SERVER_ERROR ", error),
    };
    out.extend([kind, text, b"\r\n"].into_iter().flatten());
}
