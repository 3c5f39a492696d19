//! The bytes of a backup file: a header, then records, each with its length and a checksum, the last of them an end. A file without an end
//! was cut off. Integers are little-endian; docs/internals/format.md, "Backup files", describes every byte.
//!
//! Nothing in it depends on the cluster that wrote it: no vnodes, no versions, no node ids. Only the base of an archive may have
//! versions, in records of kind 14. Each has cells of the last namespace, in the bytes of `ringkv_regions::cell`. They count as no rows.

use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{DATABASES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_client::{Field, NamespaceInfo, NamespaceOptions, PolicyInfo};
use ringkv_command::migrate::piece::ITEM_BYTES_MAX;
use ringkv_command::migrate::rows::read_row;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_spread::map::{Kind, Rule};
use ringkv_wire::command::{Compression, Durability, LevelsAsked};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::time::Duration;

pub(crate) use ringkv_command::migrate::rows::{Part, Row};

const MAGIC: [u8; 8] = *b"RINGKVBU";
/// Earlier programs wrote 1, 2, 4, 7, 8 and 11. One changed bit must not turn a version into another.
const VERSION: u32 = 13;
const VERSIONS_READ: [u32; 7] = [1, 2, 4, 7, 8, 11, VERSION];
/// A record of keys is written once it holds so much.
const RECORD_BYTES: usize = 4 * 1024 * 1024;
/// The longest value of a row. A piece may have other items before its longest one.
pub(crate) const ROW_BYTES_MAX: usize = VALUE_BYTES_MAX + ITEM_BYTES_MAX;
/// The longest record: what one held before its last row, and that row with its lengths and deadline.
const RECORD_BYTES_MAX: usize = RECORD_BYTES + KEY_BYTES_MAX + ROW_BYTES_MAX + 64;

const NAMESPACE: u8 = 1;
const KEYS: u8 = 2;
const END: u8 = 3;
const DATABASE: u8 = 4;
const POLICY: u8 = 5;
const PIECES: u8 = 6;
const MERGE_FUNCTION: u8 = 7;
const LIBRARIES: u8 = 8;
const USERS: u8 = 9;
const SETTINGS: u8 = 10;
const RULES: u8 = 11;
const PORT_CHOICE: u8 = 12;
const TTL_COVERS_ALL: u8 = 13;
const CELLS: u8 = 14;
const MAX_SIZES: u8 = 15;

/// A record, opened.
#[derive(Debug)]
pub(crate) enum Record {
    /// The keys that follow are of this namespace.
    Namespace {
        name: String,
        options: NamespaceOptions,
    },
    /// The keys that follow are of this database.
    Database {
        number: u8,
    },
    /// The next namespace has this policy, and in files of earlier programs the text of its function.
    Policy {
        policy: PolicyInfo,
        lua: Vec<u8>,
    },
    /// How the last database was spread.
    Rules(Vec<Rule>),
    Keys(Keys),
    /// Keys of a database or a strict namespace.
    Pieces(Pieces),
    /// Of a quorum namespace that an archive logs.
    Cells(Cells),
    MergeFunction {
        name: String,
        lua: Vec<u8>,
    },
    /// The namespaces that have a limit of size, each with its bytes.
    MaxSizes(Vec<(String, u64)>),
    /// The strict namespace that the port for Redis Cluster clients shows. The name is empty for database 0.
    PortChoice(Vec<u8>),
    /// The strict namespaces whose default time to live covers all types.
    TtlCoversAll(Vec<Vec<u8>>),
    /// As `FUNCTION DUMP` gives them.
    Libraries(Vec<u8>),
    /// The lines of `ACL LIST`.
    Users(Vec<Vec<u8>>),
    /// Names and values, as `CONFIG GET` gives them.
    Settings(Vec<Field>),
    /// How many rows the records of keys and pieces hold.
    End {
        rows: u64,
    },
}

/// The body of a record of keys.
#[derive(Debug)]
pub(crate) struct Keys(Vec<u8>);

impl Keys {
    pub(crate) fn rows(&self) -> Result<Vec<Row<'_>>, Malformed> {
        all(&mut Reader::new(&self.0[1..]), Row::read)
    }
}

/// The body of a record of pieces.
#[derive(Debug)]
pub(crate) struct Pieces(Vec<u8>);

impl Pieces {
    pub(crate) fn rows(&self) -> Result<Vec<(Part, Row<'_>)>, Malformed> {
        all(&mut Reader::new(&self.0[1..]), read_row)
    }
}

/// The body of a record of cells.
#[derive(Debug)]
pub(crate) struct Cells(Vec<u8>);

impl Cells {
    pub(crate) fn cells(&self) -> Result<Vec<Cell<'_>>, Malformed> {
        cells_of(&self.0[1..])
    }
}

/// Reads things until the end of a body.
fn all<'a, T>(reader: &mut Reader<'a>, read: impl Fn(&mut Reader<'a>) -> Result<T, Malformed>) -> Result<Vec<T>, Malformed> {
    let mut things = Vec::new();
    while !reader.is_empty() {
        things.push(read(reader)?);
    }
    Ok(things)
}

/// Writes a backup file.
pub(crate) struct Writer<'a> {
    out: &'a mut dyn Write,
    /// Of a record of keys or pieces that is not written yet.
    body: Vec<u8>,
    records: u64,
    rows: u64,
    bytes: u64,
    has_failed: bool,
}

impl<'a> Writer<'a> {
    pub(crate) fn begin(out: &'a mut dyn Write) -> io::Result<Writer<'a>> {
        let mut writer = Writer { out, body: Vec::new(), records: 0, rows: 0, bytes: 0, has_failed: false };
        writer.put(&[&MAGIC[..], &VERSION.to_le_bytes(), &[0; 4]].concat())?;
        Ok(writer)
    }

    pub(crate) fn namespace(&mut self, row: &NamespaceInfo) -> io::Result<()> {
        self.flush()?;
        let mut body = vec![NAMESPACE];
        put_bytes(&mut body, row.name.as_bytes());
        put_varint(&mut body, row.default_ttl.as_millis().try_into().unwrap_or(u64::MAX));
        body.extend([row.durability as u8, row.compression as u8, row.replicas]);
        let levels = if row.levels == LevelsAsked::default() { String::new() } else { row.levels.to_string() };
        put_bytes(&mut body, levels.as_bytes());
        self.record(&body)
    }

    pub(crate) fn policy(&mut self, policy: &PolicyInfo) -> io::Result<()> {
        self.texts(&[POLICY, policy.redis_database.unwrap_or(u8::MAX)], [policy.namespace.as_bytes(), policy.policy.as_bytes(), b""])
    }

    pub(crate) fn database(&mut self, number: u8) -> io::Result<()> {
        self.texts(&[DATABASE, number], [])
    }

    pub(crate) fn rules(&mut self, rules: &[Rule]) -> io::Result<()> {
        let rules: Vec<_> = rules.iter().map(|rule| [&[rule.kind as u8][..], &rule.prefix].concat()).collect();
        self.texts(&[RULES], rules.iter().map(Vec::as_slice))
    }

    pub(crate) fn merge_function(&mut self, name: &[u8], lua: &[u8]) -> io::Result<()> {
        self.texts(&[MERGE_FUNCTION], [name, lua])
    }

    pub(crate) fn port_choice(&mut self, name: &[u8]) -> io::Result<()> {
        self.texts(&[PORT_CHOICE], [name])
    }

    pub(crate) fn ttl_covers_all(&mut self, names: &[String]) -> io::Result<()> {
        if names.is_empty() { Ok(()) } else { self.texts(&[TTL_COVERS_ALL], names.iter().map(String::as_bytes)) }
    }

    pub(crate) fn max_sizes(&mut self, limits: &BTreeMap<String, u64>) -> io::Result<()> {
        let texts = Vec::from_iter(limits.iter().flat_map(|(name, bytes)| [name.as_bytes().to_vec(), bytes.to_le_bytes().to_vec()]));
        if limits.is_empty() { Ok(()) } else { self.texts(&[MAX_SIZES], texts.iter().map(Vec::as_slice)) }
    }

    pub(crate) fn libraries(&mut self, dump: &[u8]) -> io::Result<()> {
        self.texts(&[LIBRARIES], [dump])
    }

    pub(crate) fn users(&mut self, lines: &[Vec<u8>]) -> io::Result<()> {
        self.texts(&[USERS], lines.iter().map(Vec::as_slice))
    }

    pub(crate) fn settings(&mut self, settings: &[Field]) -> io::Result<()> {
        self.texts(&[SETTINGS], settings.iter().flat_map(|(name, value)| [&name[..], value]))
    }

    pub(crate) fn key(&mut self, row: Row<'_>) -> io::Result<()> {
        self.row(KEYS, None, row)
    }

    pub(crate) fn piece(&mut self, part: Part, row: Row<'_>) -> io::Result<()> {
        self.row(PIECES, Some(part), row)
    }

    pub(crate) fn cell(&mut self, cell: &Cell<'_>) -> io::Result<()> {
        self.add(CELLS, |body| cell.put(body))
    }

    /// Whether the output has refused some bytes.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Without it the file counts as cut off. Gives the length of the file.
    pub(crate) fn end(mut self) -> io::Result<u64> {
        self.flush()?;
        let mut body = vec![END];
        put_varint(&mut body, self.rows);
        self.record(&body)?;
        self.out.flush()?;
        Ok(self.bytes)
    }

    /// Writes a record of some fixed bytes and byte strings behind them.
    fn texts<'t>(&mut self, head: &[u8], texts: impl IntoIterator<Item = &'t [u8]>) -> io::Result<()> {
        self.flush()?;
        let mut body = head.to_vec();
        texts.into_iter().for_each(|text| put_bytes(&mut body, text));
        self.record(&body)
    }

    fn row(&mut self, kind: u8, part: Option<Part>, row: Row<'_>) -> io::Result<()> {
        self.rows += 1;
        self.add(kind, |body| {
            body.extend(part.map(|part| part as u8));
            row.put(body);
        })
    }

    fn add(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        if self.body.first() != Some(&kind) {
            self.flush()?;
            self.body.push(kind);
        }
        put(&mut self.body);
        if self.body.len() >= RECORD_BYTES { self.flush() } else { Ok(()) }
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
        if body.len() > RECORD_BYTES_MAX {
            return Err(io::Error::other("a record is longer than a restore would take"));
        }
        let head = [(body.len() as u32).to_le_bytes().to_vec(), hash64_seeded(body, self.records).to_le_bytes().to_vec()].concat();
        self.records += 1;
        self.put(&head)?;
        self.put(body)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes).inspect_err(|_| self.has_failed = true)
    }
}

/// Reads a backup file.
pub(crate) struct Opened<'a> {
    from: &'a mut dyn Read,
    records: u64,
}

impl<'a> Opened<'a> {
    /// Errors: a sentence that says what is wrong with the file.
    pub(crate) fn new(from: &'a mut dyn Read) -> Result<Opened<'a>, String> {
        let mut head = [0; 16];
        from.read_exact(&mut head).map_err(|error| cut(&error))?;
        let version = u32::from_le_bytes(head[8..12].try_into().expect("four bytes"));
        if head[..8] != MAGIC {
            return Err("this is no backup that ringkv wrote".to_owned());
        }
        if !VERSIONS_READ.contains(&version) {
            return Err(format!("a later program wrote this backup (version {version}, this one knows {VERSION})"));
        }
        Ok(Opened { from, records: 0 })
    }

    pub(crate) fn read(&mut self) -> Result<Record, String> {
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
        PIECES => return Ok(Record::Pieces(Pieces(body))),
        CELLS => return Ok(Record::Cells(Cells(body))),
        MERGE_FUNCTION => {
            Record::MergeFunction { name: String::from_utf8_lossy(reader.bytes()?).into_owned(), lua: reader.bytes()?.to_vec() }
        }
        PORT_CHOICE => Record::PortChoice(reader.bytes()?.to_vec()),
        TTL_COVERS_ALL => Record::TtlCoversAll(all(&mut reader, |reader| Ok(reader.bytes()?.to_vec()))?),
        MAX_SIZES => Record::MaxSizes(all(&mut reader, max_size)?),
        LIBRARIES => Record::Libraries(reader.bytes()?.to_vec()),
        USERS => Record::Users(all(&mut reader, |reader| Ok(reader.bytes()?.to_vec()))?),
        SETTINGS => Record::Settings(all(&mut reader, |reader| Ok((reader.bytes()?.to_vec(), reader.bytes()?.to_vec())))?),
        RULES => Record::Rules(all(&mut reader, rule)?),
        END => Record::End { rows: reader.varint()? },
        DATABASE => match reader.u8()? {
            number if number < DATABASES => Record::Database { number },
            _ => return Err(Malformed("a number that no database has")),
        },
        _ => return Err(Malformed("a kind of record that is not known")),
    };
    reader.end()?;
    Ok(record)
}

fn max_size(reader: &mut Reader<'_>) -> Result<(String, u64), Malformed> {
    let name = String::from_utf8_lossy(reader.bytes()?).into_owned();
    Ok((name, u64::from_le_bytes(reader.bytes()?.try_into().map_err(|_| Malformed("a size limit that has not 8 bytes"))?)))
}

fn rule(reader: &mut Reader<'_>) -> Result<Rule, Malformed> {
    let mut rule = Reader::new(reader.bytes()?);
    let kind = *[Kind::Spread, Kind::Together, Kind::Home].get(usize::from(rule.u8()?)).ok_or(Malformed("an unknown kind of rule"))?;
    Ok(Rule { kind, prefix: rule.rest().to_vec() })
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
    use ringkv_base::prng::Prng;

    fn sample() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(&mut bytes).unwrap();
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
        writer.piece(Part::Last, Row { key: b"c", value: b"piece", deadline_ms: 0 }).unwrap();
        writer.merge_function(b"m", b"lua").unwrap();
        writer.libraries(b"dump").unwrap();
        writer.users(&[b"user".to_vec()]).unwrap();
        writer.settings(&[(b"hz".to_vec(), b"9".to_vec())]).unwrap();
        writer.port_choice(b"p").unwrap();
        writer.end().unwrap();
        bytes
    }

    /// All that the file tells, or what is wrong with it.
    fn told(mut bytes: &[u8]) -> Result<Vec<String>, String> {
        let (mut file, mut said) = (Opened::new(&mut bytes)?, Vec::new());
        loop {
            match file.read()? {
                Record::Keys(keys) => said.push(format!("{:?}", keys.rows().map_err(|Malformed(what)| what.to_owned())?)),
                Record::End { rows } => {
                    said.push(format!("end of {rows}"));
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
            ("0b000000", "0603000163057069656365"),
            ("07000000", "07016d036c7561"),
            ("06000000", "080464756d70"),
            ("06000000", "090475736572"),
            ("06000000", "0a02687a0139"),
            ("03000000", "0c0170"),
            ("02000000", "0303"),
        ];
        assert!(hex.starts_with("52494e474b5642550d00000000000000"), "{hex}");
        let mut rest = &hex[32..];
        for (len, body) in records {
            // A checksum of 16 digits lies between.
            assert!(rest.starts_with(len) && rest[24..].starts_with(body), "{len} {body} in {rest}");
            rest = &rest[24 + body.len()..];
        }
        assert_eq!(rest, "");
    }

    #[test]
    #[ignore = "full tier"]
    fn what_is_written_is_read() {
        let said = told(&sample()).unwrap();
        assert_eq!(said.len(), 10, "{said:?}");
        assert!(said[0].contains("\"cache\"") && said[0].contains("Lz4") && said[0].contains("replicas: Some(1)"), "{}", said[0]);
        assert_eq!((&said[2][..], &said[9][..]), ("Database { number: 3 }", "end of 3"));
        let mut earlier = sample();
        earlier[MAGIC.len()] = 11;
        assert_eq!(told(&earlier).as_ref(), Ok(&said), "version 11 has the same records");
        let mut large = Vec::new();
        let mut writer = Writer::begin(&mut large).unwrap();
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
