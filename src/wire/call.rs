//! `call` of the native protocol: a command of the Redis port with its arguments, and the answer in a form that holds all data types.
//!
//! An answer is a tree. It travels as a flat list of items: an array or a map says how many elements it has, and they follow it. So a long
//! answer can be cut into frames between any two items, and an answer of the Redis port becomes one in a single pass (`items`).

use super::command::{Call, Command, ErrorCode, LevelsAsked, List, Reply, Request};
use super::native::{WireError, Writer, access, bad, encode_reply, encode_reply_part, frozen, too_large};
use super::number::parse_i64;
use ringkv_base::limits::{CALL_WORDS_MAX, FRAME_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// The bodies as they lie on the wire.
pub mod body {
    use super::frozen;
    frozen! {
        /// 42; 43, with a namespace as its database; 44
        Call / ArchivedCall [16] { deadline_ms: u32, database: u32, words: Vec<Vec<u8>> }
        /// In 0x8018
        Item / ArchivedItem [17] { of: u8, number: i64, bytes: Vec<u8> }
        /// 0x8018
        Called / ArchivedCalled [8] { items: Vec<Item> }
    }
}

/// The kind of a call's frame.
pub const KIND: u16 = 42;
/// One frame of a long answer ends at about this much: with one item more it still fits into a frame.
const PART_BYTES: usize = KEY_BYTES_MAX;
const _: () = assert!(PART_BYTES + VALUE_BYTES_MAX + size_of::<body::ArchivedItem>() < FRAME_BYTES_MAX);
/// The longest text of an error; scripts write their own.
const ERROR_BYTES_MAX: usize = 4096;
/// In the place of what only a script can make.
const LONG_STRING: &str = "ERR the script ran, but a string of its answer is over 16 MiB";

/// A piece of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    Null,
    Number(i64),
    Bytes(&'a [u8]),
    /// So many elements follow.
    Array(u32),
    /// So many pairs follow, each a key and its value.
    Map(u32),
    /// What the command says instead of an answer, as in `ERR syntax error`.
    Error(&'a str),
}

impl Item<'_> {
    /// Type, number and bytes, as they are written.
    fn parts(&self) -> (u8, i64, &[u8]) {
        match self {
            Item::Null => (0, 0, b""),
            Item::Number(number) => (1, *number, b""),
            Item::Bytes(bytes) => (2, 0, bytes),
            Item::Array(count) => (3, i64::from(*count), b""),
            Item::Map(pairs) => (4, i64::from(*pairs), b""),
            Item::Error(text) => (5, 0, text.as_bytes()),
        }
    }

    fn of(item: &body::ArchivedItem) -> Result<Item<'_>, WireError> {
        let number = item.number.to_native();
        let count = || u32::try_from(number).map_err(|_| bad("a number of elements that cannot be"));
        Ok(match item.of {
            0 => Item::Null,
            1 => Item::Number(number),
            2 => Item::Bytes(&item.bytes),
            3 => Item::Array(count()?),
            4 => Item::Map(count()?),
            5 => Item::Error(std::str::from_utf8(&item.bytes).map_err(|_| bad("text that is not UTF-8"))?),
            _ => return Err(bad("an unknown type of answer")),
        })
    }
}

/// Names of commands that only read, so that a client may try them again.
pub const READS: &[&str] = &[
    "dbsize",
    "exists",
    "expiretime",
    "get",
    "getrange",
    "hexists",
    "hget",
    "hgetall",
    "hkeys",
    "hlen",
    "hmget",
    "hscan",
    "hstrlen",
    "hvals",
    "keys",
    "lindex",
    "llen",
    "lpos",
    "lrange",
    "mget",
    "pexpiretime",
    "pttl",
    "scan",
    "scard",
    "sdiff",
    "sinter",
    "sismember",
    "smembers",
    "smismember",
    "srandmember",
    "sscan",
    "strlen",
    "sunion",
    "ttl",
    "type",
    "xlen",
    "xrange",
    "xrevrange",
    "zcard",
    "zcount",
    "zmscore",
    "zrange",
    "zrangebylex",
    "zrangebyscore",
    "zrank",
    "zrevrange",
    "zrevrank",
    "zscan",
    "zscore",
];

impl Call<'_> {
    /// It certainly changes nothing.
    pub fn only_reads(&self) -> bool {
        self.words.first().is_some_and(|name| READS.iter().any(|read| name.eq_ignore_ascii_case(read.as_bytes())))
    }
}

/// The name of the call that ends a waiting call of the same connection and database. Its argument is that request's id, as 8 bytes.
pub const CANCEL: &[u8] = b"native-cancel";
/// A word of the catalog: the default time to live of a strict namespace covers all types, and not only puts.
pub const TTL_COVERS_ALL: &str = "ttl-covers-all";

/// The refusal of `catalog empty` after which a client deletes the keys one by one.
pub const NEEDS_DELETES: &str =
    "the keys must be deleted one by one while the namespace has a linked region, an archive or a consumer, and during an upgrade";
/// The first word of a `namespace_call` that is a `Command::Stamp`. Its keys follow.
pub(super) const STAMP: &[u8] = b"stamp";

/// The words of a `NamespaceCall` or a `Catalog` may be tried again.
pub(super) fn reads_in_namespace(words: &[&[u8]]) -> bool {
    let others = ["siblings", "clock", "export", "policies", "functions", "routes", "commands", "compare", "max-sizes", TTL_COVERS_ALL];
    let mut reads = READS.iter().chain(&others);
    words.first().is_some_and(|name| reads.any(|read| name.eq_ignore_ascii_case(read.as_bytes())))
}

pub(super) fn encode_call(w: &mut Writer<'_>, deadline_ms: u32, call: &Call<'_>) {
    let spans: Vec<_> = call.words.iter().map(|word| w.bytes(word)).collect();
    let array = w.array(spans.len());
    spans.iter().for_each(|&span| _ = w.span(span));
    w.u32(deadline_ms).u32(call.database).span(array);
}

/// The commands that are made of words.
pub(super) fn decode_words(kind: u16, body: &[u8]) -> Result<Request<'_>, WireError> {
    let (deadline_ms, call) = decode_call(body)?;
    let (namespace, command) = match kind {
        KIND => (0, Command::Call(call)),
        43 if call.words.len() > 1 && call.words[0].eq_ignore_ascii_case(STAMP) => {
            (call.database, Command::Stamp { keys: call.words[1..].to_vec().into() })
        }
        43 => (call.database, Command::NamespaceCall { words: call.words }),
        _ => (0, Command::Catalog { words: call.words }),
    };
    Ok(Request { deadline_ms, namespace, levels: LevelsAsked::default(), command })
}

/// With the deadline.
fn decode_call(body: &[u8]) -> Result<(u32, Call<'_>), WireError> {
    let b = access::<body::ArchivedCall>(body)?;
    match b.words.len() {
        0 => return Err(bad("a call names a command")),
        1..=CALL_WORDS_MAX => {}
        _ => return Err(too_large("a call of over 65,536 words")),
    }
    if b.words.iter().any(|word| word.len() > VALUE_BYTES_MAX) {
        return Err(too_large("an argument is over 16 MiB"));
    }
    let words = b.words.iter().map(|word| &**word).collect::<Vec<_>>().into();
    Ok((b.deadline_ms.to_native(), Call { database: b.database.to_native(), words }))
}

pub(super) fn encode_items(w: &mut Writer<'_>, items: &[Item<'_>]) {
    let spans: Vec<_> = items.iter().map(|item| w.bytes(item.parts().2)).collect();
    let array = w.array(spans.len());
    for (item, &span) in items.iter().zip(&spans) {
        let (of, number, _) = item.parts();
        w.u8(of).u64(number as u64).span(span);
    }
    w.span(array);
}

pub(super) fn decode_items(body: &[u8]) -> Result<Reply<'_>, WireError> {
    let items = access::<body::ArchivedCalled>(body)?.items.iter().map(Item::of).collect::<Result<Vec<_>, _>>()?;
    Ok(Reply::Called(List::Owned(items)))
}

/// Appends the answer to a call, in as many frames as it needs.
pub fn encode_called(out: &mut Vec<u8>, id: u64, mut items: &[Item<'_>]) {
    loop {
        let mut bytes = 0;
        let full = items.iter().position(|item| {
            bytes += size_of::<body::ArchivedItem>() + item.parts().2.len();
            bytes >= PART_BYTES
        });
        let (part, rest) = items.split_at(full.map_or(items.len(), |last| last + 1));
        let reply = Reply::Called(part.into());
        if rest.is_empty() {
            return encode_reply(out, id, &reply);
        }
        encode_reply_part(out, id, &reply);
        items = rest;
    }
}

/// Finds where answers of the Redis port end, while they come in pieces.
#[derive(Debug, Default)]
pub struct AnswerEnds {
    /// The answer was read up to here, and so many items follow the next one.
    at: usize,
    left: u64,
}

impl AnswerEnds {
    /// The length of the answer that `bytes` begin with. None: call again when more of it has come.
    pub fn next(&mut self, bytes: &[u8]) -> Option<usize> {
        loop {
            let (sign, rest) = bytes.get(self.at..)?.split_first()?;
            let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
            let (body, items) = match (sign, parse_i64(line).and_then(|count| u32::try_from(count).ok())) {
                (b'$' | b'=', Some(len)) => (len as usize + 2, 0),
                (b'*' | b'~' | b'>', Some(count)) => (0, u64::from(count)),
                (b'%', Some(pairs)) => (0, 2 * u64::from(pairs)),
                // Attributes stand before the item that they are about.
                (b'|', Some(pairs)) => (0, 2 * u64::from(pairs) + 1),
                _ => (0, 0),
            };
            self.at = Some(self.at + line.len() + 3 + body).filter(|end| *end <= bytes.len())?;
            match (self.left + items).checked_sub(1) {
                Some(left) => self.left = left,
                None => return Some(std::mem::take(&mut self.at)),
            }
        }
    }
}

/// An answer of the Redis port in RESP3. What only RESP3 has becomes the next simpler thing: a status, a double and a verbatim text are
/// bytes, a set is an array, and a truth is 1 or 0.
///
/// # Errors
/// The bytes are no such answer.
pub fn items(mut answer: &[u8]) -> Result<Vec<Item<'_>>, WireError> {
    const NONE: WireError = WireError { code: ErrorCode::Failed, what: "the command gave no answer that can be told" };
    let mut items = Vec::new();
    while let Some((&sign, rest)) = answer.split_first() {
        let end = rest.iter().position(|byte| *byte == b'\r').ok_or(NONE)?;
        let line = &rest[..end];
        answer = rest.get(end + 2..).ok_or(NONE)?;
        let number = || parse_i64(line).ok_or(NONE);
        let count = || number().map(|number| u32::try_from(number).ok());
        items.push(match sign {
            b'+' | b',' | b'(' => Item::Bytes(line),
            b'-' => Item::Error(error_text(line)),
            b':' => Item::Number(number()?),
            b'#' => Item::Number(i64::from(line == b"t")),
            b'_' => Item::Null,
            b'*' | b'~' | b'>' => count()?.map_or(Item::Null, Item::Array),
            b'%' => count()?.map_or(Item::Null, Item::Map),
            b'$' | b'=' => match count()? {
                None => Item::Null,
                Some(len) => {
                    let bytes = answer.get(..len as usize).ok_or(NONE)?;
                    answer = answer.get(len as usize + 2..).ok_or(NONE)?;
                    // A verbatim text begins with its format: `txt:`.
                    let bytes = if sign == b'=' { bytes.get(4..).unwrap_or_default() } else { bytes };
                    if bytes.len() > VALUE_BYTES_MAX { Item::Error(LONG_STRING) } else { Item::Bytes(bytes) }
                }
            },
            _ => return Err(NONE),
        });
    }
    if items.is_empty() { Err(NONE) } else { Ok(items) }
}

fn error_text(line: &[u8]) -> &str {
    let line = &line[..line.len().min(ERROR_BYTES_MAX)];
    // Errors are text; the cut may have parted a letter.
    std::str::from_utf8(line).unwrap_or_else(|error| std::str::from_utf8(&line[..error.valid_up_to()]).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FrameReader;
    use crate::native::decode_reply;
    use crate::resp::Answer;

    #[test]
    fn the_end_of_an_answer_is_found_when_its_last_byte_comes() {
        let mut ends = AnswerEnds::default();
        for answer in [&b"+OK\r\n"[..], b"*0\r\n", b"$-1\r\n", b"*2\r\n%1\r\n$2\r\n\r\n\r\n_\r\n:7\r\n"] {
            assert!((0..answer.len()).all(|len| ends.next(&answer[..len]).is_none()));
            assert_eq!(ends.next(&[answer, b":1\r\n"].concat()), Some(answer.len()));
        }
    }

    #[test]
    fn every_answer_of_the_redis_port_has_a_form() {
        let mut out = Vec::new();
        let mut answer = Answer { out: &mut out, is_resp3: true };
        answer.map(1);
        answer.bulk(b"a\r\n");
        answer.set(3);
        answer.double(1.5);
        answer.null();
        answer.error("ERR no");
        answer.array(3);
        answer.ok();
        answer.int(-7);
        answer.text("for people");
        let expected = [
            Item::Map(1),
            Item::Bytes(b"a\r\n"),
            Item::Array(3),
            Item::Bytes(b"1.5"),
            Item::Null,
            Item::Error("ERR no"),
            Item::Array(3),
            Item::Bytes(b"OK"),
            Item::Number(-7),
            Item::Bytes(b"for people"),
        ];
        assert_eq!(items(&out).unwrap(), expected);
        assert_eq!(items(b"*-1\r\n$-1\r\n#t\r\n").unwrap(), [Item::Null, Item::Null, Item::Number(1)]);
        for cut in 0..out.len() {
            let _ = items(&out[..cut]);
        }
        for odd in [&b""[..], b"?1\r\n", b":x\r\n", b"$9\r\nabc\r\n", b"+OK"] {
            assert!(items(odd).is_err(), "{odd:?}");
        }
        let long = ["-", &"ä".repeat(ERROR_BYTES_MAX), "\r\n"].concat();
        assert_eq!(items(long.as_bytes()).unwrap(), [Item::Error(&"ä".repeat(ERROR_BYTES_MAX / 2))]);
    }

    #[test]
    fn a_long_answer_comes_in_frames_that_fit() {
        let large = vec![1; VALUE_BYTES_MAX];
        let (large, small) = (Item::Bytes(&large), Item::Bytes(b"small"));
        for items in [vec![Item::Null], vec![small; 100_000], vec![Item::Array(4), small, large, large, small]] {
            let mut out = Vec::new();
            encode_called(&mut out, 9, &items);
            let (mut reader, mut seen, mut more) = (FrameReader::new(FRAME_BYTES_MAX), Vec::new(), true);
            for frame in reader.feed(&out) {
                let frame = frame.expect("it fits");
                assert!(more, "nothing follows the last");
                more = frame.more();
                let Ok(Reply::Called(part)) = decode_reply(frame.kind, frame.body) else { panic!("a part of the answer") };
                seen.extend_from_slice(&part);
            }
            assert!(!more && seen == items);
        }
    }
}
