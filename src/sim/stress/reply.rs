//! Decodes replies of RESP2, and compares a node's with the oracle's.

use super::writer::Word;
use ringkv_wire::number::parse_i64;
use std::fmt;

/// Deadlines lie a day apart. Simulated clocks differ by hours at most.
pub(super) const DEADLINE_STEP_MS: u64 = 86_400_000;
/// A larger number in `XINFO` is a time.
const TIME_MS_MIN: i64 = 1 << 36;
/// A report shows so many bytes of a string.
const SHOWN_BYTES: usize = 160;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reply {
    Null,
    Number(i64),
    Bytes(Word),
    Status(Word),
    Error(Word),
    Array(Vec<Reply>),
}

pub(crate) fn shown(word: &[u8]) -> String {
    let start = word[..word.len().min(SHOWN_BYTES)].escape_ascii();
    if word.len() > SHOWN_BYTES { format!("{start}…({} bytes)", word.len()) } else { start.to_string() }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Null => write!(f, "null"),
            Reply::Number(number) => write!(f, "{number}"),
            Reply::Bytes(bytes) => write!(f, "\"{}\"", shown(bytes)),
            Reply::Status(text) => write!(f, "+{}", shown(text)),
            Reply::Error(text) => write!(f, "-{}", shown(text)),
            Reply::Array(items) if items.len() > 12 => write!(f, "{:?}…({} items)", &items[..12], items.len()),
            Reply::Array(items) => write!(f, "{items:?}"),
        }
    }
}

impl Reply {
    /// Bytes that are not exactly one reply give an error that no command has.
    pub(crate) fn of(bytes: &[u8]) -> Reply {
        let mut rest = bytes;
        Reply::read(&mut rest).filter(|_| rest.is_empty()).unwrap_or_else(|| Reply::Error([b"MALFORMED ", bytes].concat()))
    }

    fn read(rest: &mut &[u8]) -> Option<Reply> {
        let end = rest.iter().position(|byte| *byte == b'\r')?;
        let (sign, line) = rest.split_off(..end + 2)?[..end].split_first()?;
        Some(match sign {
            b'+' => Reply::Status(line.into()),
            b'-' => Reply::Error(line.into()),
            b':' => Reply::Number(parse_i64(line)?),
            b'$' | b'*' if line == b"-1" => Reply::Null,
            b'$' => Reply::Bytes(rest.split_off(..usize::try_from(parse_i64(line)?).ok()? + 2)?.strip_suffix(b"\r\n")?.into()),
            b'*' => Reply::Array((0..parse_i64(line)?).map(|_| Reply::read(rest)).collect::<Option<_>>()?),
            _ => return None,
        })
    }

    /// The items of an array, or else the reply itself.
    pub(crate) fn items(&self) -> &[Reply] {
        if let Reply::Array(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// Whether it is or contains an error that begins with one of these codes.
    pub(crate) fn has_error(&self, codes: &[&str]) -> bool {
        let is_it = |text: &Word| codes.iter().any(|code| text.starts_with(code.trim_start_matches('-').as_bytes()));
        self.items().iter().any(|item| matches!(item, Reply::Error(text) if is_it(text)))
    }

    /// Whether it says the same as `right`, apart from what may differ for this command.
    pub(super) fn agrees(&self, right: &Reply, command: &[Word]) -> bool {
        if self == right {
            return true;
        }
        // A script passes numbers on as doubles.
        if matches!((self, right), (Reply::Number(ours), Reply::Number(theirs)) if *ours == *theirs as f64 as i64) {
            return true;
        }
        let (ours, theirs) = (self.items(), right.items());
        if std::mem::discriminant(self) != std::mem::discriminant(right) || ours.len() != theirs.len() || matches!(self, Reply::Error(_)) {
            return false;
        }
        let are_near = |tolerance: u64| {
            ours.iter().zip(theirs).all(|pair| match pair {
                (Reply::Number(one @ 0..), Reply::Number(other @ 0..)) => one.abs_diff(*other) < tolerance,
                (one, other) => one == other,
            })
        };
        match &command[0][..] {
            b"SMEMBERS" | b"SUNION" | b"SINTER" | b"SDIFF" | b"HKEYS" | b"HVALS" => sorted(self, 1) == sorted(right, 1),
            b"HGETALL" => sorted(self, 2) == sorted(right, 2),
            // A page that is not the last one ends with a leaf.
            b"HSCAN" | b"SSCAN" | b"ZSCAN" if [ours, theirs].iter().any(|page| page[0] != Reply::Bytes(b"0".into())) => true,
            b"SSCAN" => sorted(&ours[1], 1) == sorted(&theirs[1], 1),
            b"HSCAN" | b"ZSCAN" => sorted(&ours[1], 2) == sorted(&theirs[1], 2),
            b"TTL" | b"EXPIRETIME" | b"HTTL" | b"HEXPIRETIME" => are_near(DEADLINE_STEP_MS / 2_000),
            b"PTTL" | b"PEXPIRETIME" | b"HPTTL" | b"HPEXPIRETIME" => are_near(DEADLINE_STEP_MS / 2),
            b"XINFO" => without_times(self) == without_times(right),
            b"XPENDING" if command.len() > 3 => without_idle_times(self) == without_idle_times(right),
            // These draw at random, or describe how a value is stored.
            b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER" | b"DUMP" | b"MEMORY" | b"OBJECT" | b"JSON.DEBUG" => true,
            _ => false,
        }
    }
}

fn sorted(reply: &Reply, columns: usize) -> Vec<&[Reply]> {
    let mut rows: Vec<&[Reply]> = reply.items().chunks(columns).collect();
    rows.sort_unstable();
    rows
}

fn without_times(reply: &Reply) -> Reply {
    match reply {
        Reply::Number(TIME_MS_MIN..) => Reply::Number(TIME_MS_MIN),
        Reply::Array(items) => Reply::Array(items.iter().map(without_times).collect()),
        other => other.clone(),
    }
}

fn without_idle_times(pending: &Reply) -> Vec<[Option<&Reply>; 3]> {
    pending.items().iter().map(|row| [0, 1, 3].map(|column| row.items().get(column))).collect()
}
