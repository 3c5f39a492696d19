//! Writes a whole RDB file: a header, the function libraries, the keys of each database, and a checksum.
//!
//! The header names the version of the format, which depends on the data. So the databases are read twice: `survey` goes through the keys,
//! and `put_database` through their values. Both need a keyspace that does not change.
//!
//! Redis cannot read our Bloom filters. The file lacks them, and its header names them.

use super::write::{FieldDeadlines, Sink, Writer};
use super::{IDMP_STREAM_VERSION, LIBRARY, LIBRARY_VERSION, STREAM_VERSION, VALKEY_VERSION, VERSION, payload, put_len, put_text};
use crate::REDIS_VERSION;
use crate::db::{CommandError, Db, Done, Listed};
use crate::storage::collection::Members;
use crate::streams::stream::Stream;
use ringkv_base::checksum::crc64_after;
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;

const AUX_FIELD: u8 = 250;
const DATABASE_SIZE: u8 = 251;
const DATABASE: u8 = 254;
const END: u8 = 255;
/// The name and version at the start of a file.
const MAGIC_BYTES: usize = 9;
/// The auxiliary field that holds `Contents`. Redis ignores it.
const CONTENTS_FIELD: &[u8] = b"ringkv-contents";
/// Each auxiliary field of this name names a key that the file lacks.
const LEFT_OUT_FIELD: &[u8] = b"ringkv-left-out";
/// So many keys are named, each with at most so many of its bytes.
pub const LEFT_OUT_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 200;
/// `Survey::of_file` needs at most so much of a file. An escaped byte takes four.
pub const START_BYTES: usize = 1024 + LEFT_OUT_MAX * (4 * NAME_BYTES_MAX + 64);
const PAGE_KEYS: usize = 1024;

/// What a file holds, or a part of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub databases: u64,
    pub keys: u64,
    pub expiring_keys: u64,
    pub streams: u64,
    /// Hashes that have fields with deadlines.
    pub timed_hashes: u64,
    pub libraries: u64,
    /// Database numbers that stand for a namespace. The file lacks their keys.
    pub namespaces: u64,
    /// JSON documents.
    pub documents: u64,
    /// Bloom filters. The file lacks them, and `keys` does not count them.
    pub filters: u64,
    /// Streams that use IDMP.
    pub idempotent_streams: u64,
}

/// The contents of a file or a database, and the escaped names of the first keys that are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    pub contents: Contents,
    pub left_out: Vec<String>,
}

impl Survey {
    /// The contents, and a line for each name.
    pub fn encode(&self) -> Vec<u8> {
        self.left_out.iter().fold(self.contents.encode(), |text, name| [&text, &b"\n"[..], name.as_bytes()].concat())
    }

    pub fn decode(text: &[u8]) -> Option<Survey> {
        let mut lines = std::str::from_utf8(text).ok()?.split('\n');
        Some(Survey { contents: Contents::decode(lines.next()?.as_bytes())?, left_out: lines.map(str::to_owned).collect() })
    }

    /// Reads the start of a file. `None`: it was not written here.
    pub fn of_file(start: &[u8]) -> Option<Survey> {
        let go_on = &mut || true;
        let mut decoder = payload::decoder(start.get(MAGIC_BYTES..)?, VERSION, go_on);
        let mut field = |name: &[u8]| (decoder.u8().ok()? == AUX_FIELD && decoder.text().ok()? == name).then(|| decoder.text().ok())?;
        let contents = Contents::decode(&field(CONTENTS_FIELD)?)?;
        let names = std::iter::from_fn(|| field(LEFT_OUT_FIELD)).map(|name| String::from_utf8_lossy(&name).into_owned());
        Some(Survey { contents, left_out: names.collect() })
    }
}

impl Contents {
    fn numbers(&mut self) -> [&mut u64; 10] {
        let Contents {
            databases,
            keys,
            expiring_keys,
            streams,
            timed_hashes,
            libraries,
            namespaces,
            documents,
            filters,
            idempotent_streams,
        } = self;
        [databases, keys, expiring_keys, streams, timed_hashes, libraries, namespaces, documents, filters, idempotent_streams]
    }

    pub fn add(&mut self, mut other: Contents) {
        self.numbers().into_iter().zip(other.numbers()).for_each(|(sum, more)| *sum += *more);
    }

    /// Its numbers, with spaces between them.
    fn encode(mut self) -> Vec<u8> {
        self.numbers().map(|number| number.to_string()).join(" ").into_bytes()
    }

    /// Earlier programs give fewer numbers.
    fn decode(text: &[u8]) -> Option<Contents> {
        let mut contents = Contents::default();
        for (number, word) in contents.numbers().into_iter().zip(std::str::from_utf8(text).ok()?.split(' ')) {
            *number = word.parse().ok()?;
        }
        Some(contents)
    }

    /// The lowest version of the format that can hold these.
    pub fn version(&self, field_deadlines: FieldDeadlines) -> u16 {
        let needs = [(self.streams, STREAM_VERSION), (self.libraries, LIBRARY_VERSION), (self.timed_hashes, field_deadlines.version())];
        let of_redis = (field_deadlines == FieldDeadlines::Redis).then_some((self.idempotent_streams, IDMP_STREAM_VERSION));
        needs.into_iter().chain(of_redis).filter(|(count, _)| *count > 0).fold(VERSION, |version, (_, needed)| version.max(needed))
    }
}

/// The start of a file, up to its first database.
pub fn header(Survey { contents, left_out }: &Survey, field_deadlines: FieldDeadlines, now_ms: WallMs) -> Vec<u8> {
    let mut out = match contents.version(field_deadlines) {
        version @ VALKEY_VERSION.. => format!("VALKEY{version:03}").into_bytes(),
        version => format!("REDIS{version:04}").into_bytes(),
    };
    let seconds = (now_ms / 1000).to_string();
    let (numbers, names) = (contents.encode(), left_out.iter().map(|name| (LEFT_OUT_FIELD, name.as_bytes())));
    let usual = [(&b"redis-ver"[..], REDIS_VERSION.as_bytes()), (b"ctime", seconds.as_bytes())];
    for (name, value) in [(CONTENTS_FIELD, &numbers[..])].into_iter().chain(names).chain(usual) {
        out.push(AUX_FIELD);
        put_text(&mut out, name);
        put_text(&mut out, value);
    }
    out
}

pub fn put_library(out: &mut Vec<u8>, code: &[u8]) {
    out.push(LIBRARY);
    put_text(out, code);
}

/// The end of a file whose bytes so far have this CRC64.
pub fn footer(crc: u64) -> Vec<u8> {
    [&[END][..], &crc64_after(crc, &[END]).to_le_bytes()].concat()
}

pub(crate) fn each_key(db: &mut Db<'_>, first_place: u64, mut take: impl FnMut(&mut Db<'_>, Listed) -> Done) -> Done {
    let mut from = Some(first_place);
    while let Some(place) = from {
        let page = db.page(place, PAGE_KEYS)?;
        page.keys.into_iter().try_for_each(|listed| take(db, listed))?;
        from = page.next;
    }
    Ok(())
}

/// Counts what a database holds.
///
/// # Errors
/// It cannot be read.
pub fn survey(db: &mut Db<'_>) -> Result<Survey, CommandError> {
    let Survey { mut contents, mut left_out } = Survey::default();
    each_key(db, 0, |db, Listed { key, collection, deadline_ms }| {
        if collection == Some(CollectionType::Bloom) {
            contents.filters += 1;
            left_out.extend((left_out.len() < LEFT_OUT_MAX).then(|| key[..key.len().min(NAME_BYTES_MAX)].escape_ascii().to_string()));
            return Ok(());
        }
        if collection == Some(CollectionType::Hash) {
            // A hash whose fields have all expired is still listed.
            if !db.exists(&key)? {
                return Ok(());
            }
            contents.timed_hashes += u64::from(Members::hash(db, &key)?.first_time().is_some());
        }
        if collection == Some(CollectionType::Stream) {
            contents.idempotent_streams += u64::from(Stream::open(db, &key)?.is_some_and(|(stream, _)| stream.producers.is_some()));
        }
        contents.keys += 1;
        contents.expiring_keys += u64::from(deadline_ms != 0);
        contents.streams += u64::from(collection == Some(CollectionType::Stream));
        contents.documents += u64::from(collection == Some(CollectionType::Json));
        Ok(())
    })?;
    Ok(Survey { contents: Contents { databases: u64::from(contents.keys > 0), ..contents }, left_out })
}

/// Writes a database, of which `survey` has found these contents.
///
/// # Errors
/// It cannot be read, or the sink wants no more.
pub fn put_database(db: &mut Db<'_>, (number, contents): (u8, Contents), field_deadlines: FieldDeadlines, sink: &mut dyn Sink) -> Done {
    let out = sink.bytes();
    out.push(DATABASE);
    put_len(out, number.into());
    out.push(DATABASE_SIZE);
    put_len(out, contents.keys);
    put_len(out, contents.expiring_keys);
    each_key(db, 0, |db, listed| match listed.collection {
        Some(CollectionType::Bloom) => Ok(()),
        _ => Writer { sink, key: &listed.key, field_deadlines, is_in_file: true }.put(db).map(drop),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_has_the_lowest_version_and_tells_the_contents() {
        let strings = Contents { keys: u64::MAX, expiring_keys: u64::MAX, databases: u64::MAX, ..Contents::default() };
        let timed = Contents { timed_hashes: 1, ..Contents::default() };
        for (contents, form, magic) in [
            (strings, FieldDeadlines::Valkey, "REDIS0009"),
            (Contents { streams: 1, ..strings }, FieldDeadlines::Redis, "REDIS0010"),
            (Contents { libraries: 1, ..timed }, FieldDeadlines::Drop, "REDIS0010"),
            (timed, FieldDeadlines::Redis, "REDIS0012"),
            (timed, FieldDeadlines::Valkey, "VALKEY080"),
        ] {
            let survey = Survey { contents, left_out: vec!["a b".to_owned(), String::new()] };
            let start = header(&survey, form, 0);
            assert!(start.starts_with(magic.as_bytes()), "{magic}");
            assert_eq!(Survey::of_file(&start[..30]), None);
            assert_eq!([Survey::of_file(&start), Survey::decode(&survey.encode())], [Some(survey.clone()), Some(survey)]);
        }
    }
}
