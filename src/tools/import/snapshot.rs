//! The records of an RDB file: keys with their deadlines, libraries of functions, and what modules have stored.
//!
//! A file is a header with its version, records that each begin with a byte for their kind, an end mark, and a CRC64 of all that.

use super::input::{Fault, Input};
use super::json::Dialect;
use super::{FILTER_TYPE, NO_FILTER, show};
use ringkv_base::codec::Malformed;
use ringkv_base::time::WallMs;
use ringkv_command::rdb::decoder::{Decoder, Excess, Input as _, Sink, UNKNOWN_TYPE};
use ringkv_command::rdb::module::ModuleType;
use ringkv_command::rdb::with_foot;
use std::io::Read;

const ARRAY: u8 = 28;
/// In a file of Valkey this number stands for the slots of a running migration.
const KEY_METADATA: u8 = 243;
const SLOT_SIZES: u8 = 244;
const LIBRARY: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
const DEADLINE_MS: u8 = 252;
const DEADLINE_S: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;
/// The first version with a checksum.
const SUMMED_VERSION: u16 = 5;

pub(super) struct Key {
    pub name: Vec<u8>,
    /// 0: never.
    pub deadline_ms: WallMs,
    form: u8,
}

pub(super) enum Record {
    /// The caller must read its value next.
    Key(Key),
    /// The code of a library of functions.
    Library(Vec<u8>),
    /// A cached Lua script.
    Script(Vec<u8>),
    /// A key of a type that a node lacks, or other data of a module. It was passed over.
    Foreign { key: Option<Vec<u8>>, why: String },
    /// The file is the first part of an AOF.
    BaseOfLog,
    /// The checksum is right.
    End,
}

/// Call `open`, and then `next` until it gives `Record::End`. After each `Record::Key`, call `value`.
pub(super) struct Snapshot<'i, R> {
    decoder: Decoder<&'i mut Input<R>>,
    version: u16,
    is_of_valkey: bool,
    /// The deadline of the next key; 0: none.
    deadline_ms: WallMs,
    /// The database and the offset of the last record.
    pub database: u64,
    pub offset: u64,
    /// The database in which the replication stream behind the snapshot begins.
    pub stream_database: u64,
    pub dialect: Dialect,
}

/// Whether a file with these first bytes is meant to be an RDB file.
pub(super) fn is_snapshot(head: &[u8]) -> bool {
    matches!(head.first(), Some(b'R' | b'V')) && !head.starts_with(b"RINGKV")
}

/// Why data of a module is not copied.
pub(super) fn no_module(of: ModuleType) -> String {
    match of.name() {
        name if name == FILTER_TYPE => NO_FILTER.to_owned(),
        name => format!("it has the module type {name}, version {}, which a node cannot read", of.version()),
    }
}

/// An array of Redis 8.8 has a count and an optional cursor. Each element has an index, a tag, and a string or a number of eight bytes.
fn pass_array<R: Read>(decoder: &mut Decoder<&mut Input<R>>) -> Result<(), Malformed> {
    let count = decoder.number()?;
    if decoder.number()? != 0 {
        decoder.number()?;
    }
    for _ in 0..count {
        decoder.number()?;
        match decoder.number()? {
            0 | 3 => _ = decoder.text()?,
            1 | 2 => decoder.input.skip(8)?,
            _ => return Err(Malformed("an unknown element of an array")),
        }
    }
    Ok(())
}

impl<'i, R: Read> Snapshot<'i, R> {
    pub(super) fn open(mut input: &'i mut Input<R>) -> Result<Snapshot<'i, R>, Fault> {
        let offset = input.offset();
        input.begin_sum();
        let head: [u8; 9] = input.array().map_err(|error| input.fault(error, offset))?;
        let digits = head.strip_prefix(b"REDIS").or_else(|| head.strip_prefix(b"VALKEY"));
        let Some(version) = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok()) else {
            return Err(Fault::Damaged(format!("it is no RDB file: it has `{}` at offset {offset}", show(&head))));
        };
        let decoder = Decoder::new(input, version);
        let is_of_valkey = head[0] == b'V';
        let dialect = if is_of_valkey { Dialect::Valkey } else { Dialect::Unknown };
        Ok(Snapshot { decoder, version, is_of_valkey, dialect, deadline_ms: 0, database: 0, offset, stream_database: 0 })
    }

    pub(super) fn next(&mut self) -> Result<Record, Fault> {
        let mut deadline_ms = std::mem::take(&mut self.deadline_ms);
        loop {
            if deadline_ms == 0 {
                self.offset = self.decoder.input.offset();
            }
            self.decoder.excess = None;
            match self.record(&mut deadline_ms).map_err(|error| self.decoder.input.fault(error, self.offset))? {
                Some(Record::End) => return self.check_sum().map(|()| Record::End),
                Some(record) => return Ok(record),
                None => {}
            }
        }
    }

    /// None: the record only describes others.
    fn record(&mut self, deadline_ms: &mut WallMs) -> Result<Option<Record>, Malformed> {
        let decoder = &mut self.decoder;
        match decoder.u8()? {
            END => return Ok(Some(Record::End)),
            DATABASE => self.database = decoder.number()?,
            DEADLINE_S => *deadline_ms = (u64::from(u32::from_le_bytes(decoder.input.array()?)) * 1000).max(1),
            DEADLINE_MS => *deadline_ms = (decoder.u64()? as i64).max(1) as u64,
            DATABASE_SIZES => (0..2).try_for_each(|_| decoder.number().map(drop))?,
            SLOT_SIZES => (0..3).try_for_each(|_| decoder.number().map(drop))?,
            FREQUENCY => _ = decoder.u8()?,
            IDLE_TIME => _ = decoder.number()?,
            PROPERTY => match (&decoder.text()?[..], decoder.text()?) {
                (b"lua", code) => return Ok(Some(Record::Script(code.into_owned()))),
                (b"aof-preamble" | b"aof-base", value) if *value == *b"1" => return Ok(Some(Record::BaseOfLog)),
                (b"valkey-ver", _) => self.dialect = Dialect::Valkey,
                (b"redis-ver", value) if self.dialect != Dialect::Valkey => self.dialect = Dialect::of_redis(&value),
                (b"repl-stream-db", value) => self.stream_database = ringkv_command::streams::stream::number(&value).unwrap_or(0),
                _ => {}
            },
            LIBRARY => return Ok(Some(Record::Library(decoder.text()?.into_owned()))),
            MODULE_DATA => return Ok(decoder.pass_module_data()?.map(|of| Record::Foreign { key: None, why: no_module(of) })),
            KEY_METADATA if self.is_of_valkey => {
                decoder.text()?;
                decoder.many(|decoder| decoder.number().and_then(|_| decoder.number()).map(drop))?;
            }
            KEY_METADATA => {
                // Each class of data has four bytes for its name.
                decoder.many(|decoder| decoder.input.skip(4).and_then(|()| decoder.pass_module_parts()).map(drop))?;
                self.deadline_ms = *deadline_ms;
                let why = "a module has attached it to the next key, and a node has no modules".to_owned();
                return Ok(Some(Record::Foreign { key: None, why }));
            }
            ARRAY if !self.is_of_valkey => {
                let key = Some(decoder.text()?.into_owned());
                pass_array(decoder)?;
                return Ok(Some(Record::Foreign { key, why: "a node has no type array".to_owned() }));
            }
            form => return Ok(Some(Record::Key(Key { name: decoder.text()?.into_owned(), deadline_ms: *deadline_ms, form }))),
        }
        Ok(None)
    }

    fn check_sum(&mut self) -> Result<(), Fault> {
        let (found, offset) = (self.decoder.input.end_sum(), self.decoder.input.offset());
        if self.version < SUMMED_VERSION {
            return Ok(());
        }
        // A server with `rdbchecksum no` writes 0.
        match self.decoder.u64().map_err(|error| self.decoder.input.fault(error, offset))? {
            sum if sum == 0 || sum == found => Ok(()),
            _ => Err(Fault::Damaged(format!("it is damaged: the checksum at offset {offset} is wrong, so any copied key may be wrong"))),
        }
    }

    /// Reads the value of the key that `next` gave. Returns the part of it that was passed over, if there is one.
    pub(super) fn value(&mut self, key: &Key, sink: &mut Sink<'_>) -> Result<Option<Excess>, Fault> {
        self.decoder.input.begin_keeping(key.form);
        match self.decoder.value(key.form, sink) {
            Ok(()) => Ok(self.decoder.excess),
            Err(UNKNOWN_TYPE) => Err(Fault::Damaged(format!(
                "key {} at offset {} has the unknown type {}: the file is damaged, or a node lacks this type of RDB version {}",
                show(&key.name),
                self.offset,
                key.form,
                self.version
            ))),
            Err(error) => Err(self.decoder.input.fault(error, self.offset)),
        }
    }

    /// The value that was just read, as RESTORE takes it. None: it is too large for that.
    pub(super) fn payload(&mut self) -> Option<Vec<u8>> {
        self.decoder.input.end_keeping().map(|value| with_foot(value.to_vec(), self.version))
    }
}
