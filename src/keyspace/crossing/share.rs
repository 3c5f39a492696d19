//! The writes of a crossing command for one part, and their bytes in an outbox row.
//!
//! A row may be delivered long after its commit. So it has whole values, and does not depend on one that may expire meanwhile.
//!
//! A row has a share for each volume, and a large row has many: its parcels. A share has these fields:
//!
//! - start: volume (1), flags (1: bit 0 all its keys are removed first, bit 1 it is a parcel), a new map or nothing (byte string).
//! - rows: count (varint). Each has a space (0 keys, 1 remains, 2 times, 3 ends), a kind (128 deleted, 129 string, 130 deadline, or a
//!   collection's type), key and value (byte strings), the deadline, and the earlier deadline if only that changes (varints). If 128 is
//!   added to the space, a clock follows (varint): clients know the value by it, wherever it has moved.
//! - nodes: count (varint). Each has its id (varint), whether it exists (1), whether it is full (1), and a byte string.

use super::draft::Draft;
use super::fetched::Fetched;
use crate::execution::commit::CELL_BYTES;
use crate::places::Part;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{NODE_BYTES_MAX, VOLUMES};
use ringkv_base::record::{CollectionType, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Content, New, Space, Write, Writes};
use ringkv_command::roots_of;
use ringkv_command::storage::nodes::NodeWrite;
use ringkv_command::storage::tree::child_ids;
use ringkv_engine::Admission;
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use std::collections::BTreeMap;

/// The spaces of rows, by their numbers in the format.
const SPACES: [Space; 4] = [Space::Keys, Space::Remains, Space::Times, Space::Ends];
/// The kinds of value. A collection has the number of its type.
const ABSENT: u8 = 0x80;
const STRING: u8 = 0x81;
const DEADLINE: u8 = 0x82;
/// Added to the number of a space: the row ends with the clock that its key keeps.
const HAS_CLOCK: u8 = 0x80;
/// The flags in a share's second byte.
const EMPTIED: u8 = 1;
const PARCEL: u8 = 2;
/// A value that expires sooner than this is stored again with its new deadline.
const EXPIRES_SOON_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub part: Part,
    /// All keys are removed first.
    pub is_emptied: bool,
    /// It is one of the parts into which a large share was cut: see `parcels`.
    is_parcel: bool,
    pub map: Option<KeyMap>,
    rows: Vec<Row>,
    nodes: Vec<NodeWrite>,
}

/// A share for a part of this core, with its rows and nodes taken out.
pub(super) type Prepared = (Share, Writes);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    write: Write,
    /// If it is not 0, only the deadline changes, and the host has the same value until then. That value then keeps its version.
    had_ms: WallMs,
    /// If it is not 0, clients know the value by this clock: see `Version::moved_from`.
    clock: u64,
}

/// Finds or adds the share of a part.
pub(super) fn share_of(shares: &mut Vec<Share>, part: Part) -> &mut Share {
    let at = shares.iter().position(|share| share.part == part).unwrap_or_else(|| {
        shares.push(Share { rows: Vec::with_capacity(8), ..Share::empty(part) });
        shares.len() - 1
    });
    &mut shares[at]
}

fn value_of(new: &New) -> &[u8] {
    match new {
        New::String(bytes) | New::Collection(_, bytes) => bytes,
        New::Absent | New::Deadline | New::Parts => &[],
    }
}

impl Row {
    fn record_bytes(&self) -> usize {
        CELL_BYTES + 2 * self.write.key.len() + value_of(&self.write.new).len()
    }
}

fn record_bytes_of(node: &NodeWrite) -> usize {
    CELL_BYTES + node.bytes.as_ref().map_or(0, Vec::len)
}

/// Takes the first items, as many as fit into `bytes_max` and at least one.
fn take_some<T>(items: &mut std::vec::IntoIter<T>, bytes_max: usize, bytes_of: impl Fn(&T) -> usize) -> Vec<T> {
    let mut bytes = 0;
    let fit = items.as_slice().iter().take_while(|item| {
        bytes += bytes_of(item);
        bytes <= bytes_max
    });
    let count = fit.count().max(1);
    items.take(count).collect()
}

/// Whether an outbox row has parcels.
pub(super) fn has_parcels(row: &[u8]) -> bool {
    row.get(1).is_some_and(|flags| flags & PARCEL != 0)
}

impl Share {
    fn empty(part: Part) -> Share {
        Share { part, is_emptied: false, is_parcel: false, map: None, rows: Vec::new(), nodes: Vec::new() }
    }

    /// Takes the rows and nodes of a command in one part, after `Db::write_expiring_whole`.
    pub(super) fn of_writes(part: Part, writes: &mut Writes) -> Share {
        let (rows, nodes) = writes.take_rows();
        let rows = rows.into_iter().map(|write| Row { clock: clock_of(writes, &write), had_ms: 0, write }).collect();
        Share { rows, nodes, ..Share::empty(part) }
    }

    /// Cuts it into shares of at most `bytes_max`, or of one node or row. Nodes come first.
    pub(super) fn into_parcels(self, bytes_max: usize) -> impl Iterator<Item = Share> {
        assert!(self.map.is_none(), "a step of a move fits into one record");
        let (part, mut is_emptied, mut nodes, mut rows) = (self.part, self.is_emptied, self.nodes.into_iter(), self.rows.into_iter());
        std::iter::from_fn(move || {
            let mut parcel = Share { is_parcel: true, is_emptied: std::mem::take(&mut is_emptied), ..Share::empty(part) };
            parcel.nodes = take_some(&mut nodes, bytes_max, record_bytes_of);
            if parcel.nodes.is_empty() {
                parcel.rows = take_some(&mut rows, bytes_max, Row::record_bytes);
            }
            (parcel.is_emptied || parcel.has_writes()).then_some(parcel)
        })
    }

    /// Takes a parcel's only node, if it is longer than `bytes`.
    pub(super) fn take_node_above(&mut self, bytes: usize) -> Option<(u64, Vec<u8>)> {
        let node = self.nodes.pop_if(|node| node.bytes.as_ref().is_some_and(|node| node.len() > bytes))?;
        Some((node.id, node.bytes?))
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.rows.is_empty() || !self.nodes.is_empty() || self.map.is_some()
    }

    /// What a full disk does with the shares of a commit. See `Writes::only_removes`.
    pub(super) fn admission(shares: &[Share], only_removes: bool) -> Admission {
        match shares.iter().any(Share::stores_value) {
            true if only_removes => Admission::Removal,
            true => Admission::Data,
            false => Admission::Always,
        }
    }

    fn stores_value(&self) -> bool {
        let is_value = |Row { write, had_ms, .. }: &Row| {
            write.space == Space::Keys && *had_ms == 0 && matches!(write.new, New::String(_) | New::Collection(..))
        };
        self.rows.iter().any(is_value)
    }

    /// A bound on what it adds to a log record, as a row or at its host.
    pub(super) fn record_bytes(&self) -> usize {
        let bytes: usize = self.rows.iter().map(Row::record_bytes).chain(self.nodes.iter().map(record_bytes_of)).sum();
        4 * CELL_BYTES + self.encoded_map().len() + bytes + bytes / 512
    }

    fn encoded_map(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Some(map) = &self.map {
            map.encode(&mut bytes);
        }
        bytes
    }

    /// Takes its rows and nodes, to store them now.
    pub(super) fn take_writes(&mut self, now_ms: WallMs, seed: u64) -> Writes {
        let mut writes = Writes::new(false, seed);
        writes.expect(self.rows.len());
        for Row { write, had_ms, clock } in self.rows.drain(..) {
            writes.clocks.extend((clock > 0).then(|| (write.key.clone(), clock)));
            writes.put(if had_ms > now_ms + EXPIRES_SOON_MS { Write { new: New::Deadline, ..write } } else { write });
        }
        self.nodes.drain(..).for_each(|node| writes.put_node(node));
        writes
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.part.volume, u8::from(self.is_emptied) * EMPTIED + u8::from(self.is_parcel) * PARCEL]);
        put_bytes(out, &self.encoded_map());
        put_varint(out, self.rows.len() as u64);
        for Row { write, had_ms, clock } in &self.rows {
            let space = SPACES.iter().position(|space| *space == write.space).expect("commands write no other rows") as u8;
            out.push(if *clock > 0 { space | HAS_CLOCK } else { space });
            out.push(match write.new {
                New::Absent => ABSENT,
                New::String(_) => STRING,
                New::Deadline => DEADLINE,
                New::Collection(of, _) => of as u8,
                New::Parts => unreachable!("a share has whole heads"),
            });
            put_bytes(out, &write.key);
            put_bytes(out, value_of(&write.new));
            put_varint(out, write.deadline_ms);
            put_varint(out, *had_ms);
            if *clock > 0 {
                put_varint(out, *clock);
            }
        }
        put_varint(out, self.nodes.len() as u64);
        for node in &self.nodes {
            put_varint(out, node.id);
            out.extend([u8::from(node.bytes.is_some()), u8::from(node.is_full)]);
            put_bytes(out, node.bytes.as_deref().unwrap_or_default());
        }
    }

    /// Reads the shares of a row for `partition`.
    pub(super) fn decode_all(partition: PartitionId, bytes: &[u8]) -> Result<Vec<Share>, Malformed> {
        let (mut reader, mut shares) = (Reader::new(bytes), Vec::new());
        while !reader.is_empty() {
            shares.push(Share::decode(partition, &mut reader)?);
        }
        Ok(shares)
    }

    /// Reads the next one.
    pub(super) fn decode(partition: PartitionId, reader: &mut Reader<'_>) -> Result<Share, Malformed> {
        let [volume, flags] = reader.array()?;
        if !(0..VOLUMES).contains(&volume) {
            return Err(Malformed("a share of an unknown volume"));
        }
        let mut share =
            Share { is_emptied: flags & EMPTIED != 0, is_parcel: flags & PARCEL != 0, ..Share::empty(Part { partition, volume }) };
        let map = reader.bytes()?;
        share.map = if map.is_empty() { None } else { Some(KeyMap::decode(map)?) };
        for _ in 0..reader.varint()? {
            share.rows.push(read_row(reader)?);
        }
        for _ in 0..reader.varint()? {
            let (id, [is_there, is_full], bytes) = (reader.varint()?, reader.array()?, read_value(reader)?);
            share.nodes.push(NodeWrite { id, bytes: (is_there != 0).then_some(bytes), is_full: is_full != 0 });
        }
        Ok(share)
    }
}

/// The clock by which clients know a written value, or 0 if it gets that of its host's commit.
fn clock_of(writes: &Writes, write: &Write) -> u64 {
    let shown = || writes.stamp.map(Version::hlc).filter(|_| write.new != New::Deadline);
    writes.clocks.get(&write.key).copied().or_else(shown).filter(|_| write.space == Space::Keys).unwrap_or(0)
}

fn read_value(reader: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
    let bytes = reader.bytes()?;
    if bytes.len() > NODE_BYTES_MAX { Err(Malformed("a value that is too long")) } else { Ok(bytes.to_vec()) }
}

fn read_row(reader: &mut Reader<'_>) -> Result<Row, Malformed> {
    let first = reader.u8()?;
    let space = *SPACES.get(usize::from(first & !HAS_CLOCK)).ok_or(Malformed("a row of an unknown space"))?;
    let (kind, key, value) = (reader.u8()?, reader.bytes()?.to_vec(), read_value(reader)?);
    let new = match kind {
        ABSENT => New::Absent,
        STRING => New::String(value),
        DEADLINE => New::Deadline,
        of => New::Collection(CollectionType::from_u8(of).ok_or(Malformed("a value of an unknown kind"))?, value),
    };
    let (write, had_ms) = (Write { space, key, new, deadline_ms: reader.varint()? }, reader.varint()?);
    Ok(Row { write, had_ms, clock: if first & HAS_CLOCK == 0 { 0 } else { reader.varint()? } })
}

impl Draft<'_> {
    /// Divides the writes among their parts. The sections keep their events and messages.
    pub(super) fn split(&mut self) -> Result<Vec<Share>, CommandError> {
        let (mut shares, mut nodes, mut dropped) = (Vec::new(), BTreeMap::new(), Vec::new());
        for at in 0..self.sections.len() {
            let (rows, written) = self.sections[at].writes.take_rows();
            nodes.extend(written.into_iter().map(|node| (node.id, node)));
            let section = &self.sections[at];
            let volume = section.volume;
            if section.is_emptied {
                let partitions = self.fetched.borrow_mut().map(volume).partitions();
                partitions.into_iter().for_each(|partition| share_of(&mut shares, Part { partition, volume }).is_emptied = true);
            }
            for write in rows {
                let key = match write.space {
                    Space::Keys => &write.key[..],
                    Space::Times | Space::Ends => &write.key[size_of::<WallMs>()..],
                    _ => {
                        dropped.push(write);
                        continue;
                    }
                };
                let part = match &section.arrives_by {
                    Some(layout) => Part { partition: layout.owner(key), volume },
                    None if section.is_emptied => Part { partition: self.fetched.borrow_mut().map(volume).owner(key), volume },
                    None => self.fetched.borrow_mut().part_of_locked(volume, key),
                };
                let clock = clock_of(&section.writes, &write);
                share_of(&mut shares, part).rows.push(Row { clock, ..self.whole_row(volume, write)? });
            }
        }
        if !nodes.is_empty() || !dropped.is_empty() {
            place_nodes(&self.fetched.borrow(), &mut shares, nodes, dropped)?;
        }
        Ok(shares)
    }

    /// Adds the stored value to a write that lacks one.
    fn whole_row(&self, volume: u8, mut write: Write) -> Result<Row, CommandError> {
        let mut had_ms = 0;
        while matches!(write.new, New::Deadline | New::Parts) {
            let mut fetched = self.fetched.borrow_mut();
            let Some((_, stored)) = fetched.key(volume, &write.key) else {
                drop(fetched);
                self.yielder.ok_or(CommandError::Retry)?.load(Vec::new())?;
                continue;
            };
            if write.new == New::Deadline {
                had_ms = stored.map_or(0, |stored| stored.deadline_ms);
                if had_ms == 0 {
                    break;
                }
            }
            write.new = match stored.map(|stored| stored.content) {
                Some(Content::String(bytes)) => New::String(bytes.to_vec()),
                Some(Content::Collection { of, bytes }) => New::Collection(of, bytes.to_vec()),
                None => New::Absent,
            };
        }
        Ok(Row { write, had_ms, clock: 0 })
    }
}

/// Gives each written node to a share. A stored node stays in its part. A new one goes where its parent is, which is written, too.
/// `dropped` are the rows of `Space::Remains`. New nodes that nothing names are left out.
fn place_nodes(
    fetched: &Fetched,
    shares: &mut Vec<Share>,
    mut nodes: BTreeMap<u64, NodeWrite>,
    dropped: Vec<Write>,
) -> Result<(), CommandError> {
    let mut next: Vec<(u64, Part, u8)> =
        nodes.keys().filter_map(|id| fetched.home_of(*id).map(|(part, height)| (*id, part, height))).collect();
    for write in dropped {
        let (id, height) = write.key.split_first_chunk().map(|(id, rest)| (u64::from_be_bytes(*id), rest[0])).expect("see `remains_key`");
        if let Some(part) = part_below(fetched, &nodes, id, height)? {
            next.push((id, part, height));
            share_of(shares, part).rows.push(Row { write, had_ms: 0, clock: 0 });
        }
    }
    // Heads come last, so they are taken first: only they have the height of a root that has grown.
    for share in shares.iter() {
        for Row { write, .. } in &share.rows {
            if let New::Collection(of, head) = &write.new {
                next.extend(roots_of(*of, head)?.into_iter().map(|(id, height)| (id, share.part, height)));
            }
        }
    }
    while let Some((id, part, height)) = next.pop() {
        debug_assert!(fetched.home_of(id).is_none_or(|(home, _)| home == part), "a tree lies in one part");
        debug_assert!(
            nodes.contains_key(&id)
                || fetched.home_of(id).is_some()
                || shares.iter().flat_map(|share| &share.nodes).any(|node| node.id == id),
            "a node is stored or written"
        );
        let Some(node) = nodes.remove(&id) else { continue };
        if let Some(branch) = node.bytes.as_deref().filter(|_| height > 1) {
            next.extend(child_ids(branch)?.into_iter().map(|child| (child, part, height - 1)));
        }
        share_of(shares, part).nodes.push(node);
    }
    Ok(())
}

/// The part of a tree, if any of its nodes is stored.
fn part_below(fetched: &Fetched, nodes: &BTreeMap<u64, NodeWrite>, id: u64, height: u8) -> Result<Option<Part>, CommandError> {
    if let Some((part, _)) = fetched.home_of(id) {
        return Ok(Some(part));
    }
    let Some(branch) = nodes.get(&id).filter(|_| height > 1).and_then(|node| node.bytes.as_deref()) else { return Ok(None) };
    child_ids(branch)?.into_iter().find_map(|child| part_below(fetched, nodes, child, height - 1).transpose()).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Share {
        let row = |space, new, had_ms| Row { write: Write { space, key: b"k".to_vec(), new, deadline_ms: 9 }, had_ms, clock: 0 };
        let rows = vec![row(Space::Keys, New::String(b"v".to_vec()), 20_000), row(Space::Ends, New::Absent, 0)];
        let nodes = vec![NodeWrite { id: 7, bytes: Some(b"n".to_vec()), is_full: false }];
        Share { part: Part { partition: 3, volume: 2 }, is_emptied: true, is_parcel: false, map: None, rows, nodes }
    }

    #[test]
    fn the_bytes_of_a_share_stay_readable_and_cut_ones_are_refused() {
        let mut bytes = Vec::new();
        example().encode(&mut bytes);
        assert_eq!(bytes, b"\x02\x01\x00\x02\x00\x81\x01k\x01v\x09\xa0\x9c\x01\x03\x80\x01k\x00\x09\x00\x01\x07\x01\x00\x01n");
        assert_eq!(Share::decode_all(3, &bytes), Ok(vec![example()]));
        assert!((1..bytes.len()).all(|len| Share::decode_all(3, &bytes[..len]).is_err()));
    }

    #[test]
    fn a_row_that_moves_keeps_its_clock() {
        let (mut share, mut bytes) = (example(), Vec::new());
        share.rows[0].clock = 10_000;
        share.encode(&mut bytes);
        assert!(bytes.starts_with(b"\x02\x01\x00\x02\x80\x81\x01k\x01v\x09\xa0\x9c\x01\x90\x4e\x03"));
        assert_eq!(Share::decode_all(3, &bytes), Ok(vec![share]));
    }

    #[test]
    fn a_new_deadline_brings_its_value_along_if_that_may_have_expired() {
        assert_eq!(example().take_writes(0, 1).rows()[0].new, New::Deadline);
        assert_eq!(example().take_writes(15_000, 1).rows()[0].new, New::String(b"v".to_vec()));
    }
}
