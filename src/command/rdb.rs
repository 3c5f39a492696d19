//! A value as Redis writes it into its snapshots, and DUMP gives it: so values move between the servers.
//!
//! A byte says the type and its form. Behind the value stand the version of the format (2 bytes) and a CRC64 of all before it. Redis has
//! many forms, of which all from version 5 to 8.8 are read here, and those of Valkey up to 9. `write` writes values, and
//! `snapshot` whole files.

mod cbor;
pub mod decoder;
mod long_string;
pub mod module;
pub(crate) mod packed;
mod payload;
pub mod snapshot;
pub mod write;

use crate::streams::stream::producers::Idempotency;
use crate::streams::stream::{Consumer, Id};
use ringkv_base::checksum::crc64;
use ringkv_base::codec::Malformed;
use ringkv_base::time::WallMs;

const STRING: u8 = 0;
const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const MODULE_VALUE: u8 = 7;
const STREAM: u8 = 19;
const TIMED_HASH: u8 = 24;
/// A stream with the messages of its producers.
const IDMP_STREAM: u8 = 26;
const LIBRARY: u8 = 245;
/// Versions of the format that have these.
const VERSION: u16 = 9;
const STREAM_VERSION: u16 = 10;
const LIBRARY_VERSION: u16 = 10;
const TIMED_HASH_VERSION: u16 = 12;
const IDMP_STREAM_VERSION: u16 = 13;
/// From here on the versions are Valkey's, and some types are others.
const VALKEY_VERSION: u16 = 80;
const FOOT_BYTES: usize = 10;
/// Flags of a stream's entry.
const IS_DELETED: i64 = 1;
const HAS_SAME_FIELDS: i64 = 2;
/// Stands for a count that nobody knows, and a time that never was.
const UNKNOWN: u64 = u64::MAX;

const TOO_LARGE: Malformed = Malformed("too large");

type Text = Vec<u8>;

#[derive(Clone, Debug, PartialEq)]
pub enum Plain {
    String(Text),
    List(Vec<Text>),
    Set(Vec<Text>),
    /// Fields with their values, and when they expire (0: never).
    Hash(Vec<(Text, Text, WallMs)>),
    SortedSet(Vec<(Text, f64)>),
    Stream(PlainStream),
    /// A long string, a JSON document or a Bloom filter, as the items of a piece (`migrate::piece`).
    Piece(Vec<u8>),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlainStream {
    pub(crate) last: Id,
    pub(crate) max_deleted: Id,
    pub(crate) added: u64,
    /// Each with its fields and values, one after the other.
    pub(crate) entries: Vec<(Id, Vec<Text>)>,
    pub(crate) groups: Vec<PlainGroup>,
    pub(crate) idempotency: Option<Idempotency>,
    /// Each with its producer, its name and its entry.
    pub(crate) messages: Vec<(Text, Text, Id)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PlainGroup {
    pub name: Text,
    pub last: Id,
    pub read: Option<u64>,
    pub consumers: Vec<Consumer>,
    /// What was not acknowledged: whose it is, as a place in `consumers`, when it was given to them, and how often.
    pub pending: Vec<(Id, usize, WallMs, u64)>,
}

/// What RESTORE gets is none of this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Another checksum.
    Foot,
    Value,
}

impl From<Malformed> for Refused {
    fn from(_: Malformed) -> Refused {
        Refused::Value
    }
}

fn put_len(out: &mut Vec<u8>, len: u64) {
    match len {
        ..0x40 => out.push(len as u8),
        0x40..0x4000 => out.extend_from_slice(&(len as u16 | 0x4000).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(len as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&len.to_be_bytes());
        }
    }
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_len(out, text.len() as u64);
    out.extend_from_slice(text);
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_len(out, id.ms);
    put_len(out, id.seq);
}

/// Puts the version and the checksum behind a payload.
pub fn with_foot(mut out: Vec<u8>, version: u16) -> Vec<u8> {
    out.extend_from_slice(&version.to_le_bytes());
    let sum = crc64(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

/// What stands before that, once the checksum was found right, and the version.
fn without_foot(bytes: &[u8]) -> Result<(&[u8], u16), Refused> {
    let (body, foot) = bytes.len().checked_sub(FOOT_BYTES).map(|at| bytes.split_at(at)).ok_or(Refused::Foot)?;
    if crc64(&bytes[..body.len() + 2]).to_le_bytes() != foot[2..] {
        return Err(Refused::Foot);
    }
    Ok((body, u16::from_le_bytes([foot[0], foot[1]])))
}

/// What FUNCTION DUMP answers: the code of each library.
pub fn encode_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(LIBRARY);
        put_text(&mut out, code);
    }
    with_foot(out, LIBRARY_VERSION)
}

/// What FUNCTION RESTORE is given.
///
/// # Errors
/// See `Refused`.
pub fn decode_libraries(bytes: &[u8]) -> Result<Vec<Text>, Refused> {
    let ((body, version), mut go_on) = (without_foot(bytes)?, || true);
    let (mut decoder, mut codes) = (payload::decoder(body, version, &mut go_on), Vec::new());
    while !decoder.input.reader.is_empty() {
        if decoder.u8()? != LIBRARY {
            return Err(Refused::Value);
        }
        codes.push(decoder.text()?.into_owned());
    }
    Ok(codes)
}

/// What RESTORE is given.
///
/// # Errors
/// See `Refused`.
pub fn decode(bytes: &[u8]) -> Result<Plain, Refused> {
    decode_in_slices(bytes, &mut || true)?.ok_or(Refused::Value)
}

/// The same for a large value: `pause` is called before each element, and says whether to go on. None: its elements would take
/// more memory than a command may.
///
/// # Errors
/// As `decode`, and where it was stopped.
pub(crate) fn decode_in_slices(bytes: &[u8], pause: &mut dyn FnMut() -> bool) -> Result<Option<Plain>, Refused> {
    let (body, version) = without_foot(bytes)?;
    match payload::value(payload::decoder(body, version, pause)) {
        Err(TOO_LARGE) => Ok(None),
        value => Ok(Some(value?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::dump::tests::encode;
    use crate::rdb::packed::Listpack;
    use ringkv_base::prng::Prng;

    fn unhex(text: &str) -> Vec<u8> {
        (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("two digits")).collect()
    }

    fn texts(words: &[&str]) -> Vec<Text> {
        words.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn stream() -> PlainStream {
        let (first, third) = (Id { ms: 5, seq: 1 }, Id { ms: 6, seq: 1 });
        let ann = Consumer { name: b"ann".to_vec(), seen_ms: 1_797_828_608_998, active_ms: 1_797_828_608_998 };
        let pending = vec![(first, 0, ann.seen_ms, 1)];
        PlainStream {
            last: third,
            idempotency: None,
            messages: Vec::new(),
            max_deleted: Id { ms: 5, seq: 2 },
            added: 3,
            entries: vec![(first, texts(&["a", "1"])), (third, texts(&["b", "3"]))],
            groups: vec![PlainGroup { name: b"g".to_vec(), last: first, read: None, consumers: vec![ann], pending }],
        }
    }

    fn field(name: &str, value: &str, at_ms: WallMs) -> (Text, Text, WallMs) {
        (name.into(), value.into(), at_ms)
    }

    /// Made by Redis 7.4 and 8.8 and by Valkey 9.0.
    fn newer_payloads() -> Vec<(&'static str, Plain)> {
        const AT_MS: WallMs = 4_102_444_800_000;
        let hash = Plain::Hash(vec![field("a", "1", AT_MS), field("b", "2", AT_MS + 5), field("c", "3", 0)]);
        let ann = Consumer { name: b"ann".to_vec(), seen_ms: 1_798_069_919_614, active_ms: 1_798_069_919_614 };
        let (first, second) = (Id { ms: 5, seq: 1 }, Id { ms: 5, seq: 2 });
        let group = |consumers, pending| PlainGroup { name: b"g".to_vec(), last: first, read: Some(1), consumers, pending };
        let stream = |groups| PlainStream {
            last: second,
            idempotency: None,
            messages: Vec::new(),
            max_deleted: Id::default(),
            added: 2,
            entries: vec![(first, texts(&["a", "1"])), (second, texts(&["a", "2"]))],
            groups,
        };
        let (seen_ms, ben_ms) = (ann.seen_ms, ann.seen_ms + 1);
        let mut given_back = group(
            vec![
                ann.clone(),
                Consumer { name: b"ben".to_vec(), seen_ms: ben_ms, active_ms: ben_ms },
                Consumer { name: Text::new(), seen_ms: 0, active_ms: 0 },
            ],
            vec![(first, 0, seen_ms, 1), (second, 2, 0, 1)],
        );
        (given_back.last, given_back.read) = (second, Some(2));
        vec![
            (
                "1900d8c32cbb0300002c2c00000009008161020101f400d8c32cbb\
                 030000098162020201f405d8c32cbb0300000981630203010001ff0c003bde1cff7fe8ed51",
                hash.clone(),
            ),
            ("1800d8c32cbb03000003010161c001060162c002000163c0030c0057680c018c20377e", hash.clone()),
            ("16030161c00100d8c32cbb0300000162c00205d8c32cbb0300000163c003ffffffffffffffff5000c5c5ed14107fe48c", hash),
            (
                "1b01100000000000000005000000000000000126260000000f0002010001010181610200010201000100010101040102010001010102010401ff\
                 020502050100000201016705010101000000000000000500000000000000017e9f51a5a2010000010103616e6e7e9f51a5a20100007e9f51a5a2\
                 010000010000000000000005000000000000000100406440640000000e005da38e9ac40240c9",
                Plain::Stream(stream(vec![group(vec![ann], vec![(first, 0, seen_ms, 1)])])),
            ),
            (
                "1b01100000000000000005000000000000000126260000000f0002010001010181610200010201000100010101040102010001010102010401ff\
                 020502050100000201016705020202000000000000000500000000000000017e9f51a5a201000001000000000000000500000000000000020000\
                 000000000000010203616e6e7e9f51a5a20100007e9f51a5a201000001000000000000000500000000000000010362656e7f9f51a5a20100007f\
                 9f51a5a2010000000100000000000000050000000000000002406440640000000e00d63c2c2096b958b0",
                Plain::Stream(stream(vec![given_back])),
            ),
        ]
    }

    /// Made by Redis 7.0, in each of its forms.
    fn payloads() -> Vec<(&'static str, Plain)> {
        vec![
            ("00c139300a009d94ea2793fc08b9", Plain::String(b"12345".to_vec())),
            ("00c30a405002616261e042010161620a00949d5f0eb1dea445", Plain::String(b"ab".repeat(40))),
            ("12010212120000000300816102dffb028362626204ff0a0086605c5f3d22e464", Plain::List(texts(&["a", "-5", "bbb"]))),
            ("0b14040000000300000090eefeff01000000030000000a00090eec49a6504d88", Plain::Set(texts(&["-70000", "1", "3"]))),
            ("020101780a00ffe880ba760c2f09", Plain::Set(texts(&["x"]))),
            ("10121200000004008166020101816702817602ff0a002d70a0e76dcca767", Plain::Hash(vec![field("f", "1", 0), field("g", "v", 0)])),
            (
                "1115150000000400816202dffe0281610283312e3504ff0a006c359df633d08b5d",
                Plain::SortedSet(vec![(b"b".to_vec(), -2.0), (b"a".to_vec(), 1.5)]),
            ),
            ("05010161000000000000f83f0a0045a3a88f44e959da", Plain::SortedSet(vec![(b"a".to_vec(), 1.5)])),
            (
                "13011000000000000000050000000000000001c32f350735000000160002014000078161020001020100200104010104010360070002200940\
                 0f40030781620203010601ff0206010501050203010167050181ffffffffffffffff0100000000000000050000000000000001e683ef96a201\
                 0000010103616e6ee683ef96a201000001000000000000000500000000000000010a00b6377c110b4d1262",
                Plain::Stream(stream()),
            ),
        ]
    }

    #[test]
    fn what_redis_dumps_is_read_and_what_we_dump_comes_back() {
        for (payload, value) in payloads().into_iter().chain(newer_payloads()) {
            assert_eq!(decode(&unhex(payload)), Ok(value.clone()));
            assert_eq!(decode(&encode(&value)), Ok(value));
        }
    }

    /// As Redis 5 and 6 wrote it: without what was ever added, deleted and read.
    #[test]
    fn groups_of_old_streams_have_read_what_is_there_up_to_their_last_entry() {
        let id = |ms| Id { ms, seq: 0 };
        let group = |last, read| PlainGroup { name: b"g".to_vec(), last, read, consumers: Vec::new(), pending: Vec::new() };
        let entries: Vec<_> = [5, 6, 8].map(|ms| (id(ms), texts(&["a", "1"]))).into();
        for (last, read) in [(0, 0), (5, 1), (7, 2), (9, 3)] {
            let (mut old, mut row) = (vec![15, 1], write::Row::new(id(5)));
            entries.iter().for_each(|(id, words)| row.add(*id, words));
            row.put(&mut old);
            put_len(&mut old, 3);
            put_id(&mut old, id(9));
            put_len(&mut old, 1);
            put_text(&mut old, b"g");
            put_id(&mut old, id(last));
            [0, 0].into_iter().for_each(|none| put_len(&mut old, none));
            let groups = vec![group(id(last), Some(read))];
            let stream = PlainStream {
                last: id(9),
                max_deleted: Id::default(),
                added: 3,
                entries: entries.clone(),
                groups,
                ..PlainStream::default()
            };
            assert_eq!(decode(&with_foot(old, 9)), Ok(Plain::Stream(stream)));
        }
    }

    #[test]
    fn long_streams_take_several_rows() {
        let entries = (1..1_000).map(|at| (Id { ms: at / 3, seq: at }, texts(&["field", &"v".repeat(at as usize)]))).collect();
        let value = Plain::Stream(PlainStream { last: Id { ms: 400, seq: 0 }, entries, ..PlainStream::default() });
        assert_eq!(decode(&encode(&value)), Ok(value));
    }

    #[test]
    fn a_small_payload_cannot_ask_for_much_memory() {
        // One field of 1 MiB, which each of 1,000 entries has.
        let mut row = Listpack::default();
        [1_000, 0, 1].into_iter().for_each(|value| row.number(value));
        row.text(&vec![b'f'; 1 << 20]);
        row.number(0);
        (0..1_000).flat_map(|at| [HAS_SAME_FIELDS as u64, 0, at, 0, 4]).for_each(|value| row.number(value));
        let mut payload = vec![STREAM, 1];
        put_text(&mut payload, &Id::default().bytes());
        put_text(&mut payload, &row.finish());
        assert_eq!(decode_in_slices(&with_foot(payload, STREAM_VERSION), &mut || true), Ok(None));
    }

    #[test]
    fn what_was_changed_is_refused() {
        let mut prng = Prng::new(3);
        for (payload, _) in payloads().into_iter().chain(newer_payloads()) {
            let whole = unhex(payload);
            for at in 0..whole.len() {
                let mut changed = whole.clone();
                changed[at] ^= 1 << prng.below(8);
                // The version is read from no payload: the form says more.
                assert_eq!(decode(&changed), Err(Refused::Foot), "byte {at}");
                assert_eq!(decode(&whole[..at]), Err(Refused::Foot));
            }
            // With the right sum, whatever comes of it ends and takes little.
            for _ in 0..2_000 {
                let mut changed = whole[..whole.len() - 8].to_vec();
                for _ in 0..=prng.below(3) {
                    let at = prng.below(changed.len() as u64) as usize;
                    changed[at] = prng.next_u64() as u8;
                }
                let sum = crc64(&changed);
                changed.extend_from_slice(&sum.to_le_bytes());
                _ = decode(&changed);
            }
        }
    }
}
