//! memcached's binary protocol. Each request becomes the text request that does the same, and its reply gets a binary header. The source is
//! "BinaryProtocolRevamped" in memcached's wiki.

mod reply;

pub(super) use reply::{Asked, Status};

use super::VALUE_BYTES_MAX;
use super::replies::Awaited;
use super::requests::{Commands, GET, KEY_BYTES_MAX, LOGIN_BYTES_MAX, SET, UPDATE};
use super::stats::Counted;

/// Every request begins with this byte.
pub(super) const MAGIC: u8 = 0x80;
const HEADER_BYTES: usize = 24;
/// With this expiration time, a missing counter is not created.
const NO_CREATION: u64 = u32::MAX as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Get {
        shows_key: bool,
        touches: bool,
    },
    Touch,
    /// With the mode of `ms`.
    Store(char),
    Delete,
    /// With the mode of `ma`.
    Count(char),
    Quit,
    Flush,
    Noop,
    Version,
    Stats,
    Mechanisms,
    Login,
    Unknown,
}

impl Verb {
    fn of(opcode: u8) -> Verb {
        match opcode {
            0x00 | 0x09 => Verb::Get { shows_key: false, touches: false },
            0x0c | 0x0d => Verb::Get { shows_key: true, touches: false },
            0x1d | 0x1e => Verb::Get { shows_key: false, touches: true },
            0x23 | 0x24 => Verb::Get { shows_key: true, touches: true },
            0x1c => Verb::Touch,
            0x01 | 0x11 => Verb::Store('S'),
            0x02 | 0x12 => Verb::Store('E'),
            0x03 | 0x13 => Verb::Store('R'),
            0x0e | 0x19 => Verb::Store('A'),
            0x0f | 0x1a => Verb::Store('P'),
            0x04 | 0x14 => Verb::Delete,
            0x05 | 0x15 => Verb::Count('I'),
            0x06 | 0x16 => Verb::Count('D'),
            0x07 | 0x17 => Verb::Quit,
            0x08 | 0x18 => Verb::Flush,
            0x0a => Verb::Noop,
            0x0b => Verb::Version,
            0x10 => Verb::Stats,
            0x20 => Verb::Mechanisms,
            0x21 | 0x22 => Verb::Login,
            _ => Verb::Unknown,
        }
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// A request's header, with the lengths of the three parts of its body.
struct Header {
    verb: Verb,
    extras: usize,
    key: usize,
    value: usize,
    /// The token that the item must have, or 0.
    token: u64,
}

impl Header {
    /// None: the lengths do not fit the opcode.
    fn read(bytes: &[u8]) -> Option<Header> {
        let (verb, key, extras) = (Verb::of(bytes[1]), big_endian(&bytes[2..4]) as usize, usize::from(bytes[4]));
        let value = (big_endian(&bytes[8..12]) as usize).checked_sub(key + extras)?;
        let is_valid = matches!(
            (verb, extras, key, value),
            (Verb::Get { touches: false, .. } | Verb::Delete, 0, 1.., 0)
                | (Verb::Get { touches: true, .. } | Verb::Touch, 4, 1.., 0)
                | (Verb::Store('S' | 'E' | 'R'), 8, 1.., _)
                | (Verb::Store('A' | 'P'), 0, 1.., _)
                | (Verb::Count(_), 20, 1.., 0)
                | (Verb::Quit | Verb::Noop | Verb::Version | Verb::Mechanisms, 0, 0, 0)
                | (Verb::Flush, 0 | 4, 0, 0)
                | (Verb::Stats, 0, _, 0)
                | (Verb::Login, 0, 1.., ..=LOGIN_BYTES_MAX)
                | (Verb::Unknown, ..)
        );
        (is_valid && bytes[0] == MAGIC && key <= KEY_BYTES_MAX).then(|| Header {
            verb,
            extras,
            key,
            value,
            token: big_endian(&bytes[16..24]),
        })
    }

    /// The bytes that are needed to begin the command. An item's value is passed on as it arrives.
    fn held(&self) -> usize {
        HEADER_BYTES + self.extras + self.key + if self.verb == Verb::Login { self.value } else { 0 }
    }

    /// The meta flag for the token.
    fn compare(&self) -> String {
        if self.token == 0 { String::new() } else { format!(" C{}", self.token) }
    }
}

/// What the next bytes are.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Request,
    Value(usize),
    RefusedValue(usize),
    Closed,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    state: State,
    begun: Vec<u8>,
}

impl Requests {
    pub(super) fn feed(&mut self, mut chunk: &[u8], commands: &mut Commands<'_>) {
        loop {
            self.state = match self.state {
                State::Closed => return,
                State::Value(0) => {
                    // These end the data block and its bulk string.
                    commands.out.extend_from_slice(b"\r\n\r\n");
                    State::Request
                }
                State::RefusedValue(0) => State::Request,
                _ if chunk.is_empty() => return,
                State::Value(left) => {
                    let part = take(&mut chunk, left);
                    commands.out.extend_from_slice(part);
                    State::Value(left - part.len())
                }
                State::RefusedValue(left) => State::RefusedValue(left - take(&mut chunk, left).len()),
                State::Request => self.read(&mut chunk, commands).unwrap_or(State::Request),
            }
        }
    }

    /// None: the chunk has ended before `begun` had so many bytes.
    fn fill(&mut self, chunk: &mut &[u8], len: usize) -> Option<()> {
        self.begun.extend_from_slice(take(chunk, len.saturating_sub(self.begun.len())));
        (self.begun.len() >= len).then_some(())
    }

    fn read(&mut self, chunk: &mut &[u8], commands: &mut Commands<'_>) -> Option<State> {
        self.fill(chunk, HEADER_BYTES)?;
        let asked = Asked::new(self.begun[1], big_endian(&self.begun[12..16]) as u32);
        let Some(header) = Header::read(&self.begun) else {
            commands.send(&[b"quit"], asked.refusal(Status::Invalid));
            return Some(State::Closed);
        };
        self.fill(chunk, header.held())?;
        let next = send(&header, &self.begun[HEADER_BYTES..], asked, commands);
        self.begun.clear();
        Some(next)
    }
}

fn take<'a>(chunk: &mut &'a [u8], most: usize) -> &'a [u8] {
    let part;
    (part, *chunk) = chunk.split_at(most.min(chunk.len()));
    part
}

/// Writes the command. Its line has `-` for the key, which may have any bytes.
fn send(header: &Header, body: &[u8], mut asked: Asked, commands: &mut Commands<'_>) -> State {
    let (extras, rest) = body.split_at(header.extras);
    let (key, login) = rest.split_at(header.key);
    match header.verb {
        Verb::Store(mode) => return store(header, mode, extras, key, asked, commands),
        Verb::Get { touches: false, .. } => {
            asked.key = key.into();
            commands.send(&[GET, key, b"gets"], Awaited::Binary(asked));
        }
        Verb::Get { .. } | Verb::Touch => {
            asked.key = key.into();
            let line = format!("gats {}", big_endian(extras));
            commands.counted(Counted::Touch).send(&[UPDATE, key, line.as_bytes()], Awaited::Binary(asked));
        }
        Verb::Delete => {
            commands.counted(Counted::Delete).send(&[UPDATE, key, format!("md -{}", header.compare()).as_bytes()], Awaited::Binary(asked));
        }
        Verb::Count(mode) => {
            let [delta, initial, exptime] = [&extras[..8], &extras[8..16], &extras[16..]].map(big_endian);
            let line = format!("ma - v c M{mode} D{delta}{}", header.compare());
            commands.counted(if mode == 'I' { Counted::Incr } else { Counted::Decr });
            match exptime {
                NO_CREATION => commands.send(&[UPDATE, key, line.as_bytes()], Awaited::Binary(asked)),
                _ => commands.send(&[SET, key, format!("{line} J{initial} N{exptime}").as_bytes(), b""], Awaited::Binary(asked)),
            }
        }
        Verb::Quit => {
            commands.send(&[b"quit"], Awaited::Binary(asked));
            return State::Closed;
        }
        Verb::Flush if big_endian(extras) == 0 => commands.counted(Counted::Flush).send(&[b"flushdb"], Awaited::Binary(asked)),
        Verb::Flush => commands.send(&[b"ping"], asked.refusal(Status::NoDelay)),
        Verb::Noop => commands.send(&[b"ping"], asked.success("")),
        Verb::Version => commands.send(&[b"ping"], asked.success(super::VERSION)),
        Verb::Mechanisms => commands.send(&[b"ping"], asked.success("PLAIN")),
        Verb::Stats => match super::stats::command(key) {
            Some((words, group)) => commands.send(words, Awaited::Binary(Asked { group, ..asked })),
            None => commands.send(&[b"ping"], asked.refusal(Status::NotFound)),
        },
        // RFC 4616: the identity to act as, the user and the password.
        Verb::Login => match (key, &login.splitn(3, |byte| *byte == 0).collect::<Vec<_>>()[..]) {
            (b"PLAIN", [_, user, password]) => commands.send(&[b"auth", user, password], Awaited::Binary(asked)),
            _ if commands.replies.needs_login => commands.send(&[b"ping"], asked.refusal(Status::NoLogin)),
            _ => commands.send(&[b"ping"], asked.refusal(Status::Unknown)),
        },
        Verb::Unknown => {
            commands.send(&[b"ping"], asked.refusal(Status::Unknown));
            return State::RefusedValue(header.value);
        }
    }
    State::Request
}

fn store(header: &Header, mode: char, extras: &[u8], key: &[u8], asked: Asked, commands: &mut Commands<'_>) -> State {
    if header.value > VALUE_BYTES_MAX {
        // The old value must not outlive a set that failed.
        let words: &[&[u8]] = if mode == 'S' { &[UPDATE, key, b"delete"] } else { &[b"ping"] };
        commands.send(words, asked.refusal(Status::TooLarge));
        return State::RefusedValue(header.value);
    }
    // With a token, `add` and `replace` are `cas`, too.
    let (mode, counted) = if header.token != 0 && !extras.is_empty() { ('S', Counted::Cas) } else { (mode, Counted::Set) };
    let (flags, exptime) = (big_endian(extras) >> 32, big_endian(extras) as u32);
    let line = format!("ms - - c M{mode} F{flags} T{exptime}{}", header.compare());
    commands.counted(counted).begin_storage(key, line.as_bytes(), header.value, Awaited::Binary(asked));
    State::Value(header.value)
}
