//! Turns a session's RESP answers into memcached's replies. It knows which request each answer is for.

use super::{VERSION, find, number};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::io::Write;

/// The longest part of an error or of INFO that is kept.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// memcached's statistics, and the field of INFO that each is taken from.
const STATS: [(&str, &str); 12] = [
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("get_hits", "keyspace_hits"),
    ("get_misses", "keyspace_misses"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("bytes", "used_memory"),
    ("limit_maxbytes", "maxmemory"),
    ("evictions", "evicted_keys"),
];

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
    Stats,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replies {
    pub needs_login: bool,
    pub database: u8,
    awaited: VecDeque<Awaited>,
    /// The beginning of an answer's first line, or of INFO.
    kept: Vec<u8>,
    /// The bytes of a bulk string that are still to come, with its line end.
    left: usize,
    /// The bulk string's first bytes have shown that it is an error.
    is_error: Option<bool>,
    /// A retrieval has ended early. Its other parts are dropped.
    is_dropping: bool,
}

impl Replies {
    pub(super) fn new(database: u8, needs_login: bool) -> Replies {
        Replies { database, needs_login, ..Replies::default() }
    }

    #[inline]
    pub(super) fn expect(&mut self, awaited: Awaited) {
        self.awaited.push_back(awaited);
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
        match self.awaited.front() {
            Some(Awaited::Text | Awaited::Values { .. }) if !self.is_dropping => out.extend_from_slice(text),
            Some(Awaited::Stats) => self.keep(text),
            _ => {}
        }
        // Values begin with VALUE, and a refusal with CLIENT_ERROR.
        self.is_error = self.is_error.or(text.first().map(|first| *first != b'V'));
        let used = chunk.len().min(self.left);
        self.left -= used;
        if self.left == 0 {
            self.finish(None, out);
        }
        used
    }

    /// An answer is complete.
    fn finish(&mut self, error: Option<&[u8]>, out: &mut Vec<u8>) {
        let is_refusal = self.is_error.take() == Some(true);
        match (self.awaited.pop_front(), error) {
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
            (Some(Awaited::Login), Some(_)) => {
                self.needs_login = true;
                out.extend_from_slice(b"CLIENT_ERROR authentication failure\r\n");
            }
            (_, Some(error)) => put_error(error, out),
            (Some(Awaited::Login), None) => out.extend_from_slice(b"STORED\r\n"),
            (Some(Awaited::Status(text)), None) => out.extend_from_slice(text.as_bytes()),
            (Some(Awaited::Stats), None) => put_stats(&String::from_utf8_lossy(&std::mem::take(&mut self.kept)), self.database, out),
            (Some(Awaited::Text | Awaited::Values { .. }) | None, None) => {}
        }
    }
}

/// Appends the line for an error of Redis.
fn put_error(error: &[u8], out: &mut Vec<u8>) {
    let (kind, text): (&[u8], &[u8]) = match error.split(|byte| *byte == b' ').next().unwrap_or_default() {
        b"NOAUTH" => (b"CLIENT_ERROR ", b"unauthenticated"),
        b"NOPERM" => (b"CLIENT_ERROR ", error),
        // Clients know these words.
        b"OOM" => (b"SERVER_ERROR ", b"out of memory storing object"),
        _ => (b"SERVER_ERROR ", error),
    };
    out.extend([kind, text, b"\r\n"].into_iter().flatten());
}

fn put_stats(info: &str, database: u8, out: &mut Vec<u8>) {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let count = |name| field(name).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    let items = field(&format!("db{database}")).and_then(|sizes| sizes.strip_prefix("keys=")?.split(',').next());
    let mut put = |name: &str, value: &dyn std::fmt::Display| write!(out, "STAT {name} {value}\r\n").expect("a vector takes all");
    put("version", &VERSION);
    put("time", &(count("server_time_usec") / 1_000_000));
    put("pointer_size", &usize::BITS);
    STATS.iter().for_each(|(name, from)| put(name, &count(from)));
    put("cmd_get", &(count("keyspace_hits") + count("keyspace_misses")));
    put("curr_items", &items.unwrap_or("0"));
    out.extend_from_slice(b"END\r\n");
}
