//! What a partition keeps on disk for crossing commands, and how a node recovers from it (rules X6 and X7).
//!
//! | key | value |
//! | --- | --- |
//! | `m`, volume | the map of that volume's part |
//! | `k`, coordinator (2 bytes) | the mark: the number of the last row from there that is stored here (8 bytes) |
//! | `o`, slot (4 bytes) | a piece of an outbox row: host (2 bytes), number (8), index of the piece (1), bytes |
//! | `p` | the coordinators (2 bytes each) whose row in parcels is partly stored here |
//! | `f`, host (2 bytes) | in a cluster: the fence of the last line to that group, as three varints |
//! | `g`, coordinator (2 bytes) | in a cluster: nothing; that group is a guest |
//! | `r` | in a cluster: the three lists of a `Roster`, each as its length and its groups, in varints |
//!
//! A row in parcels has one such piece, with the index 255. Its bytes are the slots of the pieces that were logged ahead, in their order.
//! Those have the number 0.
//!
//! Release 0.1.0 wrote only the first list of a roster. A group other than the first one lists itself as ending once it has retired.
//!
//! A piece has up to 8 MiB. Numbers are little-endian. The rows lie in the partition's vnode, so they follow it to another core.
//!
//! All partitions of a single node start together, without locks. So the node delivers every outbox before it serves or sweeps. The groups
//! of a cluster start one by one: see `groups`.

use super::Crossing;
use super::delivery::Slot;
use super::groups::Roster;
use super::messages::{Delivery, Pair, Reply, Request};
use crate::messages::coded::Coded;
use crate::places::{PARTITIONS, Part, place_of, token_at};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::{CORES_MAX, VALUE_BYTES_MAX, VOLUMES};
use ringkv_base::record::{Kind, Record, Version};
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_engine::{Batch, EngineError, KeyRef};
use ringkv_spread::PartitionId;
use ringkv_spread::line::{Fence, GuestRecord, Guests};
use ringkv_spread::map::KeyMap;
use ringkv_spread::outbox::Outbox;
use std::collections::BTreeMap;
use std::rc::Rc;

const MAP: u8 = b'm';
const MARK: u8 = b'k';
const ROW: u8 = b'o';
const FENCE: u8 = b'f';
const GUEST: u8 = b'g';
const ROSTER: u8 = b'r';
pub(crate) const PARTIAL_KEY: &[u8] = &[PARTIAL];
const PARTIAL: u8 = b'p';
/// The index of the piece that lists the others.
const LIST_INDEX: u8 = u8::MAX;
/// A row can be longer than a value.
const PIECE_BYTES: usize = VALUE_BYTES_MAX / 2;
const LISTED_AT_ONCE: usize = 1024;

/// The pieces of each outbox row, by their indexes. The rows are in the order of their numbers.
type Pieces = BTreeMap<(u64, Pair), BTreeMap<u8, (Slot, Vec<u8>)>>;

/// What a start has read so far.
#[derive(Default)]
struct Loaded {
    pieces: Pieces,
    /// The pieces that were logged ahead, with their coordinators.
    ahead: BTreeMap<(PartitionId, Slot), Vec<u8>>,
    fences: BTreeMap<GroupId, Fence>,
    guests: Vec<GroupId>,
    roster: Roster,
}

fn key_for(kind: u8, group: GroupId) -> [u8; 3] {
    let [low, high] = group.to_le_bytes();
    [kind, low, high]
}

pub(crate) fn map_key(volume: u8) -> [u8; 2] {
    [MAP, volume]
}

/// Where one of these rows lies.
pub(crate) fn key_at(partition: PartitionId, vnodes: u32, key: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: PARTITIONS, token: token_at(partition.into(), vnodes, place_of(key)), key }
}

fn row_key(slot: Slot) -> [u8; 5] {
    let [a, b, c, d] = slot.to_le_bytes();
    [ROW, a, b, c, d]
}

impl Crossing {
    fn key<'k>(&self, partition: PartitionId, key: &'k [u8]) -> KeyRef<'k> {
        key_at(partition, self.common.node.vnodes, key)
    }

    /// Stores a part's map with these news.
    pub(super) fn put_map(&self, batch: &mut Batch, part: Part, news: &KeyMap, version: Version) {
        let mut bytes = Vec::new();
        self.databases.part(part).map().merged(news).encode(&mut bytes);
        batch.put_value(self.key(part.partition, &map_key(part.volume)), &bytes, version, 0);
    }

    pub(super) fn put_mark(&self, batch: &mut Batch, Delivery { line, number, .. }: &Delivery, version: Version) {
        batch.put_value(self.key(self.inbox_of(*line).host, &key_for(MARK, line.coordinator)), &number.to_le_bytes(), version, 0);
    }

    fn store_beside(&self, key: &[u8], value: Option<&[u8]>) {
        self.common.store_beside(self.key(self.databases.here(), key), value);
    }

    pub(super) fn store_fence(&self, host: GroupId, fence: Option<&Fence>) {
        self.store_beside(&key_for(FENCE, host), fence.map(Coded::encoded).as_deref());
    }

    pub(super) fn store_guest(&self, coordinator: GroupId, is_guest: bool) {
        self.store_beside(&key_for(GUEST, coordinator), is_guest.then_some(b""));
    }

    pub(super) fn store_roster(&self, roster: &Roster) {
        self.store_beside(&[ROSTER], Some(&[&roster.groups, &roster.ending, &roster.ended].map(Coded::encoded).concat()));
    }

    /// Takes the first group's map if a part has an older one, although it has all rows. So its group has lost data.
    pub(super) fn repair_map(&self, part: Part, map: KeyMap) {
        if self.databases.part(part).map().epoch < map.epoch {
            let mut bytes = Vec::new();
            map.encode(&mut bytes);
            self.store_beside(&map_key(part.volume), Some(&bytes));
            self.feed().record_loss().expect("a group's log takes it");
            self.set_map(part, map);
        }
    }

    fn put_piece(&self, batch: &mut Batch, (line, slot): (Pair, Slot), (number, index): (u64, u8), piece: &[u8], version: Version) {
        let value = [&line.host.to_le_bytes()[..], &number.to_le_bytes(), &[index], piece].concat();
        batch.put_value(self.key(line.coordinator, &row_key(slot)), &value, version, 0);
    }

    /// Returns the slots that the row takes.
    pub(super) fn put_row(&self, batch: &mut Batch, Delivery { line, number, bytes, .. }: &Delivery, version: Version) -> Vec<Slot> {
        let put = |(piece, index): (&[u8], u8)| {
            let slot = self.lines.take_slot();
            self.put_piece(batch, (*line, slot), (*number, index), piece, version);
            slot
        };
        bytes.chunks(PIECE_BYTES).zip(0..).map(put).collect()
    }

    pub(super) fn put_piece_ahead(&self, batch: &mut Batch, place: (Pair, Slot), piece: &[u8], version: Version) {
        self.put_piece(batch, place, (0, 0), piece, version);
    }

    /// Like `put_row`, for a row whose bytes were logged ahead.
    pub(super) fn put_list_of_pieces(&self, batch: &mut Batch, row: &Delivery, ahead: &[Slot], version: Version) -> Vec<Slot> {
        let (slot, list) = (self.lines.take_slot(), ahead.iter().flat_map(|slot| slot.to_le_bytes()).collect::<Vec<u8>>());
        self.put_piece(batch, (row.line, slot), (row.number, LIST_INDEX), &list, version);
        vec![slot]
    }

    /// Stores whether the row of a line is partly stored, beside those of the other lines to its host.
    pub(super) fn put_partial(&self, batch: &mut Batch, line: Pair, is_partial: bool, version: Version) {
        let (partial, key) = (self.lines.partial.borrow(), self.key(line.host, PARTIAL_KEY));
        let lines = partial.iter().filter(|other| other.host == line.host && (is_partial || **other != line));
        match &lines.flat_map(|line| line.coordinator.to_le_bytes()).collect::<Vec<u8>>()[..] {
            [] => batch.push(key, Kind::Head, b"", &Record::tombstone(version)),
            coordinators => batch.put_value(key, coordinators, version, 0),
        }
    }

    pub(super) fn delete_row(&self, batch: &mut Batch, line: Pair, slots: &[Slot], version: Version) {
        slots.iter().for_each(|slot| batch.push(self.key(line.coordinator, &row_key(*slot)), Kind::Head, b"", &Record::tombstone(version)));
    }

    /// Reads the rows of this core's partitions, and creates their parts.
    pub async fn load(self: &Rc<Crossing>) -> Result<(), EngineError> {
        let (engine, vnodes) = (&self.common.engine, self.common.node.vnodes);

        let partitions =
            (0..vnodes.min(CORES_MAX as u32) as PartitionId).chain(Some(self.databases.here()).filter(|here| group_of(*here) != FIRST));
        let partitions: Vec<_> = partitions.filter(|partition| self.databases.is_here(*partition)).collect();
        self.feed().load(self.databases.here(), &partitions, self.groups.as_ref().map(|groups| groups.leading.term)).await?;
        self.load_replay().await?;
        if !self.needs_recovery {
            return Ok(());
        }
        let mut loaded = Loaded::default();
        for partition in partitions {
            let mut from = Some(token_at(partition.into(), vnodes, 0));
            while let Some(token) = from {
                let (heads, next) = engine.scan_heads(PARTITIONS, partition.into(), token, LISTED_AT_ONCE, 0).await?;
                for head in heads {
                    let Some(value) = engine.read_value(self.key(partition, &head.key), 0).await? else { continue };
                    let taken = self.take_row(partition, &head.key, &value.bytes, &mut loaded);
                    taken.map_err(|what| EngineError::corrupt("the rows of a partition", 0, what))?;
                }
                from = next;
            }
        }
        self.take_up(loaded).map_err(|what| EngineError::corrupt("the rows of a partition", 0, what))
    }

    fn take_up(self: &Rc<Crossing>, Loaded { pieces, mut ahead, fences, guests, roster }: Loaded) -> Result<(), Malformed> {
        let slots = pieces.values().flat_map(|row| row.values().map(|(slot, _)| *slot));
        self.lines.set_taken(&slots.chain(ahead.keys().map(|(_, slot)| *slot)).collect());
        let mut outboxes: BTreeMap<GroupId, Outbox<_>> = fences.keys().map(|group| (*group, Outbox::default())).collect();
        for ((number, line), pieces) in pieces {
            let is_listed = pieces.contains_key(&LIST_INDEX);
            let (mut slots, mut bytes): (Vec<Slot>, Vec<Vec<u8>>) = pieces.into_values().unzip();
            for slot in bytes.pop_if(|_| is_listed).unwrap_or_default().as_chunks().0.iter().map(|slot| Slot::from_le_bytes(*slot)) {
                bytes.push(ahead.remove(&(line.coordinator, slot)).ok_or(Malformed("an outbox row lacks a piece"))?);
                slots.push(slot);
            }
            let (delivery, seq) = (Delivery { line, number, owner: None, by: 0, bytes: bytes.concat().into() }, self.common.engine.last());
            match self.other_group(line.host) {
                Some(group) => self.lines.add_to(outboxes.entry(group).or_default(), delivery, slots, seq),
                None => self.lines.add(delivery, slots, seq),
            }
        }
        ahead.into_keys().for_each(|(coordinator, slot)| self.lines.discard(coordinator, vec![slot]));
        let Some(groups) = &self.groups else { return Ok(()) };
        let records = guests.into_iter().map(|guest| (guest, GuestRecord { mark: 0, is_guest: true }));
        groups.guests.replace(Guests::new(groups.leading.term, records));
        groups.ended_decided.set(roster.ended.len());
        groups.roster.replace(roster);
        outboxes.into_iter().for_each(|(group, outbox)| drop(self.open_link(group, fences.get(&group).copied(), outbox)));
        Ok(())
    }

    fn take_row(&self, partition: PartitionId, key: &[u8], value: &[u8], loaded: &mut Loaded) -> Result<(), Malformed> {
        let (mut key, mut value) = (Reader::new(key), Reader::new(value));
        match (key.u8()?, key.rest()) {
            (MAP, _) if self.databases.is_full() => return Err(Malformed("too many parts for one core; start the node with more cores")),
            (MAP, &[volume]) if volume < VOLUMES => self.set_map(Part { partition, volume }, KeyMap::decode(value.rest())?),
            (MARK, _) => self.lines.set_mark(Pair { coordinator: key.u16()?, host: partition }, value.u64()?),
            (ROW, _) => {
                let line = Pair { coordinator: partition, host: value.u16()? };
                let (number, index, slot, bytes) = (value.u64()?, value.u8()?, key.u32()?, value.rest().to_vec());
                if number == 0 {
                    loaded.ahead.insert((partition, slot), bytes);
                } else {
                    loaded.pieces.entry((number, line)).or_default().insert(index, (slot, bytes));
                }
            }
            (PARTIAL, _) => {
                let lines =
                    value.rest().as_chunks().0.iter().map(|bytes| Pair { coordinator: u16::from_le_bytes(*bytes), host: partition });
                self.lines.partial.borrow_mut().extend(lines);
            }
            (FENCE, _) => _ = loaded.fences.insert(key.u16()?, Fence::read(&mut value)?),
            (GUEST, _) => loaded.guests.push(key.u16()?),
            (ROSTER, _) => {
                loaded.roster.groups = Vec::read(&mut value)?;
                // Releases before 0.1.2 write no more, and read no more.
                if !value.is_empty() {
                    (loaded.roster.ending, loaded.roster.ended) = Coded::read(&mut value)?;
                }
            }
            _ => return Err(Malformed("a row of an unknown kind")),
        }
        Ok(())
    }

    fn set_map(&self, part: Part, map: KeyMap) {
        let database = self.databases.part(part);
        self.databases.shared.counts.forget(database.index);
        self.databases.learn_map(part.volume, &map);
        database.set_map(Rc::new(map));
    }

    /// Core 0 calls this before it listens. It must read its mail meanwhile.
    pub async fn recover(self: &Rc<Crossing>) -> Result<(), EngineError> {
        // Every core has loaded its rows once it answers.
        self.ask_cores(|| Request::Maps).await?;
        self.recover_feed().await?;
        self.ask_cores(|| Request::DeliverAll).await?;
        for reply in self.ask_cores(|| Request::Maps).await? {
            let Reply::Maps(maps) = reply else { unreachable!("the reply to `Maps`") };
            maps.iter().for_each(|(volume, map)| self.databases.learn_map(*volume, map));
        }
        self.ask_cores(|| Request::Serve(self.databases.changed_maps())).await?;
        (0..VOLUMES).for_each(|volume| self.resume_move(volume));
        Ok(())
    }

    pub(super) fn adopt_maps(&self, maps: Vec<(u8, KeyMap)>) {
        for (volume, map) in maps {
            self.databases.learn_map(volume, &map);
            for partition in map.partitions().into_iter().filter(|partition| self.databases.is_here(*partition)) {
                // All rows are delivered, so this changes what a part owns only in a salvaged folder.
                if self.databases.part(Part { partition, volume }).map().lags_behind(&map) {
                    self.set_map(Part { partition, volume }, map.clone());
                }
            }
        }
    }
}
