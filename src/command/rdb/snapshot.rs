//! Writes a whole RDB file: a header, the function libraries, the keys of each database, and a checksum.
//!
//! The header names the version of the format, which depends on the data. So the databases are read twice: `survey` goes through the keys,
//! and `put_database` through their values. Both need a keyspace that does not change.

use super::write::{FieldDeadlines, Sink, Writer};
use super::{LIBRARY, LIBRARY_VERSION, STREAM_VERSION, VALKEY_VERSION, VERSION, put_len, put_text};
use crate::REDIS_VERSION;
use crate::collection::Members;
use crate::db::{CommandError, Db, Done, Listed};
use ringkv_base::checksum::crc64_after;
use ringkv_base::codec::Reader;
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
}

impl Contents {
    fn numbers(&mut self) -> [&mut u64; 7] {
        let Contents { databases, keys, expiring_keys, streams, timed_hashes, libraries, namespaces } = self;
        [databases, keys, expiring_keys, streams, timed_hashes, libraries, namespaces]
    }

    pub fn add(&mut self, mut other: Contents) {
        self.numbers().into_iter().zip(other.numbers()).for_each(|(sum, more)| *sum += *more);
    }

    /// Its numbers, with spaces between them.
    pub fn encode(mut self) -> Vec<u8> {
        self.numbers().map(|number| number.to_string()).join(" ").into_bytes()
    }

    pub fn decode(text: &[u8]) -> Option<Contents> {
        let (mut contents, mut words) = (Contents::default(), std::str::from_utf8(text).ok()?.split(' '));
        for number in contents.numbers() {
            *number = words.next()?.parse().ok()?;
        }
        Some(contents)
    }

    /// Reads the start of a file. `None`: it was not written here.
    pub fn of_file(start: &[u8]) -> Option<Contents> {
        let before = [&[AUX_FIELD, CONTENTS_FIELD.len() as u8], CONTENTS_FIELD].concat();
        let mut reader = Reader::new(start.get(MAGIC_BYTES..)?.strip_prefix(&before[..])?);
        // The text is shorter than 256 bytes, so the last byte of its length is all of it.
        let len = match reader.u8().ok()? {
            0x40 => reader.u8().ok()?,
            len => len,
        };
        Contents::decode(reader.take(len.into()).ok()?)
    }

    /// The lowest version of the format that can hold these.
    pub fn version(&self, field_deadlines: FieldDeadlines) -> u16 {
        let needs = [(self.streams, STREAM_VERSION), (self.libraries, LIBRARY_VERSION), (self.timed_hashes, field_deadlines.version())];
        needs.into_iter().filter(|(count, _)| *count > 0).fold(VERSION, |version, (_, needed)| version.max(needed))
    }
}

/// The start of a file, up to its first database.
pub fn header(contents: Contents, field_deadlines: FieldDeadlines, now_ms: WallMs) -> Vec<u8> {
    let mut out = match contents.version(field_deadlines) {
        version @ VALKEY_VERSION.. => format!("VALKEY{version:03}").into_bytes(),
        version => format!("REDIS{version:04}").into_bytes(),
    };
    let seconds = (now_ms / 1000).to_string();
    let fields = [(CONTENTS_FIELD, &contents.encode()[..]), (b"redis-ver", REDIS_VERSION.as_bytes()), (b"ctime", seconds.as_bytes())];
    for (name, value) in fields {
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

pub(crate) fn each_key(db: &mut Db<'_>, mut take: impl FnMut(&mut Db<'_>, Listed) -> Done) -> Done {
    let mut from = Some(0);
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
pub fn survey(db: &mut Db<'_>) -> Result<Contents, CommandError> {
    let mut contents = Contents::default();
    each_key(db, |db, Listed { key, collection, deadline_ms }| {
        if collection == Some(CollectionType::Hash) {
            // A hash whose fields have all expired is still listed.
            if !db.exists(&key)? {
                return Ok(());
            }
            contents.timed_hashes += u64::from(Members::hash(db, &key)?.first_time().is_some());
        }
        contents.keys += 1;
        contents.expiring_keys += u64::from(deadline_ms != 0);
        contents.streams += u64::from(collection == Some(CollectionType::Stream));
        Ok(())
    })?;
    Ok(Contents { databases: u64::from(contents.keys > 0), ..contents })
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
    each_key(db, |db, listed| Writer { sink, key: &listed.key, field_deadlines, is_in_file: true }.put(db).map(drop))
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
            let start = header(contents, form, 0);
            assert!(start.starts_with(magic.as_bytes()), "{magic}");
            assert_eq!(Contents::of_file(&start), Some(contents));
            assert_eq!(Contents::of_file(&start[..30]), None);
        }
    }
}
