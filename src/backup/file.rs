//! The bytes of a backup file: a header, then records, each with its length and a checksum, the last of them an end. A file without an end
//! was cut off. Integers are little-endian; docs/format.md, "Backup files", describes every byte.
//!
//! Nothing in it depends on the cluster that wrote it: no vnodes, no versions, no node ids.

use crate::base::checksum::hash64_seeded;
use crate::base::codec::{Malformed, Reader, put_bytes, put_varint};
use crate::client::{NamespaceInfo, NamespaceOptions, PolicyInfo};
use crate::limits::{DATABASES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::wire::command::{Compression, Durability, LevelsAsked};
use std::io::{self, Read, Write};
use std::time::Duration;

const MAGIC: [u8; 8] = *b"RINGKVBU";
/// Of a file without databases, which earlier programs read too, and of one with some.
const VERSION: u32 = 1;
const VERSION_DATABASES: u32 = 2;
/// Of a file with conflict policies. One changed bit must not turn a version into another.
const VERSION_POLICIES: u32 = 4;
/// A record of keys is written once it holds so much.
pub const RECORD_BYTES: usize = 4 * 1024 * 1024;
/// The longest record: what one held before its last key, and the largest key and value. What `DUMP` writes may be longer than the value.
const RECORD_BYTES_MAX: usize = RECORD_BYTES + KEY_BYTES_MAX + 2 * VALUE_BYTES_MAX;

const NAMESPACE: u8 = 1;
const KEYS: u8 = 2;
const END: u8 = 3;
const DATABASE: u8 = 4;
const POLICY: u8 = 5;

/// A key with its value, as a record holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Milliseconds since 1970; 0: the key stays.
    pub deadline_ms: u64,
}

/// A record, opened.
#[derive(Debug)]
pub enum Record {
    /// The keys that follow are of this namespace.
    Namespace {
        name: String,
        options: NamespaceOptions,
    },
    /// The keys that follow are of this database, their values as `DUMP` writes them.
    Database {
        number: u8,
    },
    /// The next namespace has this policy, perhaps with the text of its function. Its values are pieces as `EXPORT` writes them.
    Policy {
        policy: PolicyInfo,
        lua: Vec<u8>,
    },
    Keys(Keys),
    /// How many keys the file holds.
    End {
        keys: u64,
    },
}

/// The body of a record of keys.
#[derive(Debug)]
pub struct Keys(Vec<u8>);

impl Keys {
    pub fn rows(&self) -> Result<Vec<Row<'_>>, Malformed> {
        let mut reader = Reader::new(&self.0[1..]);
        let mut rows = Vec::new();
        while !reader.is_empty() {
            rows.push(Row { deadline_ms: reader.varint()?, key: reader.bytes()?, value: reader.bytes()? });
        }
        Ok(rows)
    }
}

/// Writes a backup file.
pub struct Writer<'a> {
    out: &'a mut dyn Write,
    /// Of keys, not yet written.
    body: Vec<u8>,
    records: u64,
    pub keys: u64,
    pub bytes: u64,
}

impl<'a> Writer<'a> {
    pub fn begin(out: &'a mut dyn Write, has_databases: bool) -> io::Result<Writer<'a>> {
        Writer::of_version(out, if has_databases { VERSION_DATABASES } else { VERSION })
    }

    pub fn begin_with_policies(out: &'a mut dyn Write) -> io::Result<Writer<'a>> {
        Writer::of_version(out, VERSION_POLICIES)
    }

    fn of_version(out: &'a mut dyn Write, version: u32) -> io::Result<Writer<'a>> {
        let mut writer = Writer { out, body: Vec::new(), records: 0, keys: 0, bytes: 0 };
        writer.put(&[&MAGIC[..], &version.to_le_bytes(), &[0; 4]].concat())?;
        Ok(writer)
    }

    pub fn namespace(&mut self, row: &NamespaceInfo) -> io::Result<()> {
        self.flush()?;
        let mut body = vec![NAMESPACE];
        put_bytes(&mut body, row.name.as_bytes());
        put_varint(&mut body, row.default_ttl.as_millis().try_into().unwrap_or(u64::MAX));
        body.extend([row.durability as u8, row.compression as u8, row.replicas]);
        let levels = if row.levels == LevelsAsked::default() { String::new() } else { row.levels.to_string() };
        put_bytes(&mut body, levels.as_bytes());
        self.record(&body)
    }

    pub fn policy(&mut self, policy: &PolicyInfo, lua: &[u8]) -> io::Result<()> {
        self.flush()?;
        let mut body = vec![POLICY, policy.redis_database.unwrap_or(u8::MAX)];
        [policy.namespace.as_bytes(), policy.policy.as_bytes(), lua].iter().for_each(|bytes| put_bytes(&mut body, bytes));
        self.record(&body)
    }

    pub fn database(&mut self, number: u8) -> io::Result<()> {
        self.flush()?;
        self.record(&[DATABASE, number])
    }

    pub fn key(&mut self, row: Row<'_>) -> io::Result<()> {
        if self.body.is_empty() {
            self.body.push(KEYS);
        }
        put_varint(&mut self.body, row.deadline_ms);
        put_bytes(&mut self.body, row.key);
        put_bytes(&mut self.body, row.value);
        self.keys += 1;
        if self.body.len() >= RECORD_BYTES { self.flush() } else { Ok(()) }
    }

    /// Without it the file counts as cut off.
    pub fn end(mut self) -> io::Result<(u64, u64)> {
        self.flush()?;
        let mut body = vec![END];
        put_varint(&mut body, self.keys);
        self.record(&body)?;
        self.out.flush()?;
        Ok((self.keys, self.bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        let body = std::mem::take(&mut self.body);
        if !body.is_empty() {
            self.record(&body)?;
            self.body = body;
            self.body.clear();
        }
        Ok(())
    }

    fn record(&mut self, body: &[u8]) -> io::Result<()> {
        let head = [(body.len() as u32).to_le_bytes().to_vec(), hash64_seeded(body, self.records).to_le_bytes().to_vec()].concat();
        self.records += 1;
        self.put(&head)?;
        self.put(body)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

/// Reads a backup file.
pub struct Opened<'a> {
    from: &'a mut dyn Read,
    records: u64,
}

impl<'a> Opened<'a> {
    /// Errors: a sentence that says what is wrong with the file.
    pub fn new(from: &'a mut dyn Read) -> Result<Opened<'a>, String> {
        let mut head = [0; 16];
        from.read_exact(&mut head).map_err(|error| cut(&error))?;
        let version = u32::from_le_bytes(head[8..12].try_into().expect("four bytes"));
        if head[..8] != MAGIC {
            return Err("this is no backup that ringkv wrote".to_owned());
        }
        if ![VERSION, VERSION_DATABASES, VERSION_POLICIES].contains(&version) {
            return Err(format!("a later program wrote this backup (version {version}, this one knows {VERSION_POLICIES})"));
        }
        Ok(Opened { from, records: 0 })
    }

    pub fn read(&mut self) -> Result<Record, String> {
        let mut head = [0; 12];
        self.from.read_exact(&mut head).map_err(|error| cut(&error))?;
        let (len, sum) = head.split_at(4);
        let len = u32::from_le_bytes(len.try_into().expect("four bytes")) as usize;
        if len == 0 || len > RECORD_BYTES_MAX {
            return Err(self.damaged("its length"));
        }
        // Grows with what comes, not with what is promised.
        let mut body = Vec::new();
        self.from.take(len as u64).read_to_end(&mut body).map_err(|error| cut(&error))?;
        if body.len() < len {
            return Err(cut(&io::ErrorKind::UnexpectedEof.into()));
        }
        if hash64_seeded(&body, self.records) != u64::from_le_bytes(sum.try_into().expect("eight bytes")) {
            return Err(self.damaged("its checksum"));
        }
        let record = open(body).map_err(|Malformed(what)| self.damaged(what))?;
        self.records += 1;
        Ok(record)
    }

    fn damaged(&self, what: &str) -> String {
        format!("the backup is damaged in record {}: {what}", self.records + 1)
    }
}

fn cut(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        "the backup is cut off: it has no end".to_owned()
    } else {
        format!("the backup cannot be read: {error}")
    }
}

fn open(body: Vec<u8>) -> Result<Record, Malformed> {
    let mut reader = Reader::new(&body);
    let record = match reader.u8()? {
        NAMESPACE => namespace(&mut reader)?,
        KEYS => return Ok(Record::Keys(Keys(body))),
        POLICY => {
            let redis_database = Some(reader.u8()?).filter(|number| *number < DATABASES);
            let [namespace, policy] = [reader.bytes()?, reader.bytes()?].map(|text| String::from_utf8_lossy(text).into_owned());
            Record::Policy { policy: PolicyInfo { namespace, policy, redis_database }, lua: reader.bytes()?.to_vec() }
        }
        END => Record::End { keys: reader.varint()? },
        DATABASE => match reader.u8()? {
            number if number < DATABASES => Record::Database { number },
            _ => return Err(Malformed("a number that no database has")),
        },
        _ => return Err(Malformed("a kind of record that is not known")),
    };
    reader.end()?;
    Ok(record)
}

fn namespace(reader: &mut Reader<'_>) -> Result<Record, Malformed> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| Malformed("a name that is no text"));
    let name = text(reader.bytes()?)?;
    let default_ttl = Duration::from_millis(reader.varint()?);
    let durability = match reader.u8()? {
        0 => Durability::Sync,
        1 => Durability::Interval,
        _ => return Err(Malformed("a durability that is not known")),
    };
    let compression = match reader.u8()? {
        0 => Compression::None,
        1 => Compression::Lz4,
        _ => return Err(Malformed("a compression that is not known")),
    };
    let replicas = Some(reader.u8()?);
    let levels = match text(reader.bytes()?)? {
        none if none.is_empty() => LevelsAsked::default(),
        levels => levels.parse().map_err(|_| Malformed("levels that are not known"))?,
    };
    Ok(Record::Namespace { name, options: NamespaceOptions { default_ttl, durability, compression, levels, replicas } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    fn sample() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(&mut bytes, true).unwrap();
        let levels = "one,all".parse().unwrap();
        let (durability, compression) = (Durability::Interval, Compression::Lz4);
        let row = NamespaceInfo {
            id: 7,
            name: "cache".into(),
            default_ttl: Duration::from_secs(60),
            durability,
            compression,
            levels,
            replicas: 1,
        };
        writer.namespace(&row).unwrap();
        writer.key(Row { key: b"a", value: b"1", deadline_ms: 0 }).unwrap();
        writer.key(Row { key: b"b", value: b"", deadline_ms: 300 }).unwrap();
        writer.database(3).unwrap();
        writer.key(Row { key: b"c", value: b"dumped", deadline_ms: 0 }).unwrap();
        assert_eq!(writer.end().unwrap().0, 3);
        bytes
    }

    /// All that the file tells, or what is wrong with it.
    fn told(mut bytes: &[u8]) -> Result<Vec<String>, String> {
        let (mut file, mut said) = (Opened::new(&mut bytes)?, Vec::new());
        loop {
            match file.read()? {
                Record::Keys(keys) => said.push(format!("{:?}", keys.rows().map_err(|Malformed(what)| what.to_owned())?)),
                Record::End { keys } => {
                    said.push(format!("end of {keys}"));
                    return Ok(said);
                }
                record => said.push(format!("{record:?}")),
            }
        }
    }

    #[test]
    fn the_bytes_are_frozen() {
        let hex: String = sample().iter().map(|byte| format!("{byte:02x}")).collect();
        let records = [
            ("15000000", "01056361636865e0d403010101076f6e652c616c6c"),
            ("0b000000", "020001610131ac02016200"),
            ("02000000", "0403"),
            ("0b000000", "020001630664756d706564"),
            ("02000000", "0303"),
        ];
        assert!(hex.starts_with("52494e474b5642550200000000000000"), "{hex}");
        let mut rest = &hex[32..];
        for (len, body) in records {
            // A checksum of 16 digits lies between.
            assert!(rest.starts_with(len) && rest[24..].starts_with(body), "{len} {body} in {rest}");
            rest = &rest[24 + body.len()..];
        }
        assert_eq!(rest, "");
    }

    #[test]
    fn what_is_written_is_read() {
        let said = told(&sample()).unwrap();
        assert_eq!(said.len(), 5, "{said:?}");
        assert!(said[0].contains("\"cache\"") && said[0].contains("Lz4") && said[0].contains("replicas: Some(1)"), "{}", said[0]);
        assert_eq!((&said[2][..], &said[4][..]), ("Database { number: 3 }", "end of 3"));
        let mut large = Vec::new();
        let mut writer = Writer::begin(&mut large, false).unwrap();
        let value = vec![7; VALUE_BYTES_MAX];
        (0..3).for_each(|_| writer.key(Row { key: b"large", value: &value, deadline_ms: 0 }).unwrap());
        writer.end().unwrap();
        assert_eq!(told(&large).unwrap().len(), 4, "a record each, and the end");
    }

    #[test]
    fn whatever_is_changed_or_cut_off_is_noticed() {
        let sound = sample();
        for len in 0..sound.len() {
            assert_eq!(told(&sound[..len]), Err("the backup is cut off: it has no end".to_owned()), "{len} bytes");
        }
        let mut prng = Prng::new(0xBACC);
        for at in (0..sound.len()).filter(|at| !(12..16).contains(at)) {
            let mut bad = sound.clone();
            bad[at] ^= 1 << prng.below(8);
            assert!(told(&bad).is_err(), "byte {at}");
        }
    }
}
