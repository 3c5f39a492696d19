//! Turns the text reply to a binary request into packets.

use super::Verb;
use crate::memcached::replies::Awaited;
use crate::memcached::stats::{self, Group};
use crate::memcached::{NOT_A_COUNTER, Words, find, number};

const MAGIC: u8 = 0x81;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::memcached) enum Status {
    #[default]
    Done = 0,
    NotFound = 1,
    Exists = 2,
    TooLarge = 3,
    Invalid = 4,
    NotStored = 5,
    NoCounter = 6,
    NoLogin = 0x20,
    Unknown = 0x81,
    NoMemory = 0x82,
    /// The protocol calls it "not supported".
    NoDelay = 0x83,
    Failed = 0x84,
}

#[derive(Default)]
struct Packet<'a> {
    status: Status,
    token: u64,
    flags: Option<u32>,
    key: &'a [u8],
    value: &'a [u8],
}

impl From<Status> for Packet<'_> {
    /// Some clients compare these texts.
    fn from(status: Status) -> Self {
        let text = match status {
            Status::Done | Status::Failed => "",
            Status::NotFound => "Not found",
            Status::Exists => "Data exists for key.",
            Status::TooLarge => "Too large.",
            Status::Invalid => "Invalid arguments",
            Status::NotStored => "Not stored.",
            Status::NoCounter => "Non-numeric server-side value for incr or decr",
            Status::NoLogin => "Auth failure.",
            Status::Unknown => "Unknown command",
            Status::NoMemory => "Out of memory",
            Status::NoDelay => "ringkv has no flush with a delay",
        };
        Packet { status, value: text.as_bytes(), ..Packet::default() }
    }
}

/// What a reply needs of its request.
#[derive(Clone, Debug)]
pub(in crate::memcached) struct Asked {
    pub(super) opcode: u8,
    pub(super) opaque: u32,
    /// Only a retrieval keeps it.
    pub(super) key: Box<[u8]>,
    pub(super) group: Group,
}

/// The words of the first line, and the data block behind it.
fn split(text: &[u8]) -> Option<(Words<'_>, &[u8])> {
    let (line, rest) = text.split_at(find(b'\n', text)? + 1);
    Some((Words(line.trim_ascii_end()), rest.strip_suffix(b"\r\n").unwrap_or_default()))
}

impl Asked {
    pub(super) fn new(opcode: u8, opaque: u32) -> Asked {
        Asked { opcode, opaque, key: Box::default(), group: Group::Empty }
    }

    pub(super) fn refusal(&self, status: Status) -> Awaited {
        self.fixed(&status.into())
    }

    pub(super) fn success(&self, text: &str) -> Awaited {
        self.fixed(&Packet { value: text.as_bytes(), ..Packet::default() })
    }

    fn fixed(&self, packet: &Packet<'_>) -> Awaited {
        let mut out = Vec::new();
        self.put(packet, &mut out);
        Awaited::Fixed(out.into())
    }

    fn put(&self, packet: &Packet<'_>, out: &mut Vec<u8>) {
        // A quiet retrieval says nothing of a miss, and any other quiet request nothing of a success.
        if matches!((self.opcode, packet.status), (0x09 | 0x0d | 0x1e | 0x24, Status::NotFound) | (0x11..=0x1a, Status::Done)) {
            return;
        }
        let flags = packet.flags.map(u32::to_be_bytes);
        let body = [flags.as_slice().as_flattened(), packet.key, packet.value];
        out.extend([MAGIC, self.opcode, 0, packet.key.len() as u8, body[0].len() as u8, 0, 0, packet.status as u8]);
        out.extend(body.iter().map(|part| part.len() as u32).sum::<u32>().to_be_bytes());
        out.extend(self.opaque.to_be_bytes());
        out.extend(packet.token.to_be_bytes());
        body.iter().for_each(|part| out.extend_from_slice(part));
    }

    pub(in crate::memcached) fn put_error(&self, error: &[u8], out: &mut Vec<u8>) {
        let packet = match Words(error).next().unwrap_or_default() {
            b"NOAUTH" | b"WRONGPASS" => Status::NoLogin.into(),
            b"OOM" => Status::NoMemory.into(),
            b"NOPERM" => Packet { value: error, ..Status::NoLogin.into() },
            _ => Packet { value: error, ..Status::Failed.into() },
        };
        self.put(&packet, out);
    }

    /// `text` is the command's bulk string, or empty if it has answered with a status.
    pub(in crate::memcached) fn put_reply(&self, text: &[u8], database: u8, out: &mut Vec<u8>) {
        let mut counter = [0; 8];
        let packet = match Verb::of(self.opcode) {
            Verb::Get { shows_key: true, .. } if text.is_empty() => Some(Packet { key: &self.key, value: b"", ..Status::NotFound.into() }),
            Verb::Get { .. } | Verb::Touch if text.is_empty() => Some(Status::NotFound.into()),
            Verb::Get { shows_key, .. } => self.item(text).map(|item| Packet { key: if shows_key { &self.key } else { b"" }, ..item }),
            Verb::Touch => self.item(text).map(|item| Packet { value: b"", ..item }),
            verb @ (Verb::Store(_) | Verb::Delete | Verb::Count(_)) => of_meta(verb, text, &mut counter),
            Verb::Login => Some(Packet { value: b"Authenticated", ..Packet::default() }),
            _ => {
                let put =
                    |name: &str, value: &str| self.put(&Packet { key: name.as_bytes(), value: value.as_bytes(), ..Packet::default() }, out);
                stats::each(self.group, text, database, put);
                Some(Packet::default())
            }
        };
        self.put(&packet.unwrap_or(Packet { value: text.trim_ascii_end(), ..Status::Failed.into() }), out);
    }

    /// Reads `VALUE key flags length token` and its data block.
    fn item<'a>(&self, text: &'a [u8]) -> Option<Packet<'a>> {
        let (mut words, value) = split(text.strip_prefix(b"VALUE ")?.strip_prefix(&self.key[..])?)?;
        Some(Packet { flags: number(words.next()?), token: number(words.nth(1)?)?, value, ..Packet::default() })
    }
}

fn of_meta<'a>(verb: Verb, text: &[u8], counter: &'a mut [u8; 8]) -> Option<Packet<'a>> {
    let (mut words, data) = split(text)?;
    let code = words.next()?;
    let token = words.find_map(|word| number(word.strip_prefix(b"c")?)).unwrap_or(0);
    Some(match (code, verb) {
        (b"HD", _) => Packet { token, ..Packet::default() },
        (b"VA", _) => {
            *counter = number::<u64>(data)?.to_be_bytes();
            Packet { token, value: counter, ..Packet::default() }
        }
        (b"EX", _) | (b"NS", Verb::Store('E')) => Status::Exists.into(),
        (b"NF", _) | (b"NS", Verb::Store('R')) => Status::NotFound.into(),
        (b"NS", _) => Status::NotStored.into(),
        _ if text == NOT_A_COUNTER.as_bytes() => Status::NoCounter.into(),
        _ => return None,
    })
}
