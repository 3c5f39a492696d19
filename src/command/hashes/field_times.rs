//! When single fields of a hash expire, as a part of the hash: its fields by deadline, as a sorted set has its members by score. So the
//! earliest deadline, how many have passed, and the deadline of a field are found through a few nodes, whatever the size.
//!
//! An expired field is hidden at its millisecond by whoever reads the hash, and removed later. The background finds such hashes in an index
//! of its own (`Space::Times`): one row for each hash, under its earliest deadline.

use crate::db::{CommandError, Db, damaged};
use crate::keys::audit::Audit;
use crate::storage::collection::SortedSet;
use crate::storage::tree::Tree;
use ringkv_base::codec::{Reader, put_bytes, put_varint};
use ringkv_base::time::WallMs;

/// An audit looks up so many fields at a time.
const AUDITED_AT_ONCE: u64 = 32;

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct FieldTimes {
    /// None: no field has had one. Most hashes are so, and are moved around the quicker for it.
    by_time: Option<Box<SortedSet>>,
    /// The earliest deadline; 0: no field has one.
    first_ms: WallMs,
    /// So many fields have expired and are not removed yet.
    due: u64,
    has_changed: bool,
}

impl FieldTimes {
    pub(crate) fn none() -> FieldTimes {
        FieldTimes { by_time: None, first_ms: 0, due: 0, has_changed: false }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_time.as_ref().is_none_or(|by_time| by_time.is_empty())
    }

    /// Whether some deadline has not passed.
    pub(crate) fn has_future(&self) -> bool {
        self.by_time.as_ref().is_some_and(|by_time| by_time.len() > self.due)
    }

    pub(crate) fn due(&self) -> u64 {
        self.due
    }

    /// The earliest deadline as it is stored.
    pub(crate) fn first_ms(&self) -> WallMs {
        self.first_ms
    }

    /// Reads what `encode` wrote.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<FieldTimes, CommandError> {
        let mut parts = || Ok((reader.varint()?, reader.varint()?, reader.bytes()?));
        let (_, first_ms, bytes) = parts().map_err(|_: ringkv_base::codec::Malformed| damaged())?;
        Ok(FieldTimes { by_time: Some(SortedSet::decode(bytes)?.into()), first_ms, due: 0, has_changed: false })
    }

    /// Counts what has expired.
    pub(crate) fn look(&mut self, db: &mut Db<'_>) -> Result<(), CommandError> {
        if let Some(by_time) = self.by_time.as_ref().filter(|_| self.first_ms != 0 && self.first_ms <= db.now_ms) {
            self.due = by_time.rank(db, (db.now_ms + 1) as f64, b"")?;
        }
        Ok(())
    }

    /// After changes, for a hash of so many fields, the expired ones among them.
    pub(crate) fn encode(&self, db: &mut Db<'_>, fields: u64, out: &mut Vec<u8>) -> Result<(), CommandError> {
        let by_time = self.by_time.as_ref().ok_or_else(damaged)?;
        let first_ms = if self.has_changed { end(db, by_time, false)? } else { self.first_ms };
        let gone_ms = if by_time.len() == fields { end(db, by_time, true)? } else { 0 };
        put_varint(out, gone_ms);
        put_varint(out, first_ms);
        put_bytes(out, &by_time.encode());
        Ok(())
    }

    /// When a field expires; 0: never.
    pub(crate) fn get(&self, db: &mut Db<'_>, field: &[u8]) -> Result<WallMs, CommandError> {
        let Some(by_time) = &self.by_time else { return Ok(0) };
        Ok(by_time.score(db, field)?.map_or(0, |ms| ms as WallMs))
    }

    /// A field has expired and is still there.
    pub(crate) fn is_due(&self, db: &mut Db<'_>, field: &[u8]) -> Result<bool, CommandError> {
        Ok(self.due > 0 && (1..=db.now_ms).contains(&self.get(db, field)?))
    }

    /// Gives a field a deadline that lies ahead, or takes it away with 0.
    pub(crate) fn set(&mut self, db: &mut Db<'_>, field: &[u8], at_ms: WallMs) -> Result<(), CommandError> {
        let by_time = self.by_time.get_or_insert_with(|| SortedSet::empty().into());
        let had = by_time.score(db, field)?;
        self.due -= u64::from(had.is_some_and(|had| self.due > 0 && had as WallMs <= db.now_ms));
        match (had, at_ms) {
            (None, 0) => return Ok(()),
            (Some(had), 0) => by_time.remove(db, field, had)?,
            (had, at_ms) => by_time.put(db, field, at_ms as f64, had)?,
        }
        self.has_changed = true;
        Ok(())
    }

    /// Up to `count` fields that have expired.
    pub(crate) fn expired(&self, db: &mut Db<'_>, count: u64) -> Result<Vec<Vec<u8>>, CommandError> {
        let Some(by_time) = &self.by_time else { return Ok(Vec::new()) };
        Ok(by_time.range(db, 0, count.min(self.due), false)?.into_iter().map(|(field, _)| field).collect())
    }

    /// See `Audit`. A deadline without its field would make the hash count too few once it has passed.
    pub(crate) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit, fields: &Tree) -> Result<(), CommandError> {
        let Some(by_time) = &mut self.by_time else { return Ok(()) };
        by_time.audit(db, audit)?;
        self.has_changed = true;
        let mut from = 0;
        // Only sound trees can be searched.
        while from < by_time.len() && (audit.mends || audit.fault.is_none()) {
            for (field, at_ms) in by_time.range(db, from, AUDITED_AT_ONCE, false)? {
                from += 1;
                if fields.see(db, &field, |value| value.is_none())? {
                    audit.found("a missing field has a deadline");
                    let had = by_time.len();
                    if audit.mends {
                        by_time.remove(db, &field, at_ms)?;
                    }
                    from -= had - by_time.len();
                }
            }
        }
        Ok(())
    }

    /// Made of all at once.
    pub(crate) fn build(db: &mut Db<'_>, times: Vec<(Vec<u8>, f64)>) -> Result<FieldTimes, CommandError> {
        Ok(FieldTimes { by_time: Some(SortedSet::build(db, times)?.into()), has_changed: true, ..FieldTimes::none() })
    }

    /// The same with nodes of its own.
    pub(crate) fn copied(self, db: &mut Db<'_>) -> Result<FieldTimes, CommandError> {
        let by_time = self.by_time.map(|by_time| by_time.copied(db)).transpose()?;
        Ok(FieldTimes { by_time: by_time.map(Box::new), ..self })
    }

    pub(crate) fn roots(&self) -> Vec<(u64, u8)> {
        self.by_time.as_ref().map_or(Vec::new(), |by_time| by_time.roots())
    }
}

/// The first deadline, or the last.
fn end(db: &mut Db<'_>, by_time: &SortedSet, is_last: bool) -> Result<WallMs, CommandError> {
    let from = if is_last { by_time.len().saturating_sub(1) } else { 0 };
    Ok(by_time.range(db, from, 1, is_last)?.first().map_or(0, |(_, ms)| *ms as WallMs))
}

/// When a hash is gone because its last field expires, and when its first one does, as `FieldTimes::encode` wrote it; 0: never.
pub(crate) fn ends_of(bytes: &[u8]) -> (WallMs, WallMs) {
    let mut reader = Reader::new(bytes);
    let gone_ms = reader.varint().unwrap_or(0);
    (gone_ms, reader.varint().unwrap_or(0))
}
