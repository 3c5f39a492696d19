//! The feed's cells on disk, and loading them. `docs/internals/feed.md` has their formats.

use super::Feed;
use crate::messages::coded::{Coded, Decoded, coded_struct};
use crate::places::{PARTITIONS, PLACES, place_of, token_at};
use ringkv_base::codec::Reader;
use ringkv_base::record::{NamespaceId, Token, Version};
use ringkv_cluster::groups::databases::LEAP;
use ringkv_engine::{Batch, EngineError, FEED_NAMESPACES, KeyRef};
use ringkv_feed::change::Mark;
use ringkv_feed::id::Stamp;
use ringkv_feed::retention::{Ring, SEGMENTS, Segment};
use ringkv_feed::state::State;
use ringkv_spread::PartitionId;

/// The namespace of all cells but rows.
pub const FEED_STATE: NamespaceId = PARTITIONS + 1;
const _: () = assert!(FEED_STATE < FEED_NAMESPACES.start && (FEED_NAMESPACES.end - FEED_NAMESPACES.start) as u64 == SEGMENTS);
/// A row's place is its stamp without so many bits. That lasts until the year 2248.
const PLACE_SHIFT: u32 = 9;

coded_struct!(Segment { first, last, last_index, bytes });
coded_struct!(Ring { floor, floor_index, erased, oldest, closed, open });
coded_struct!(Mark { partition, batch, window, changes });

impl Coded for State {
    fn put(&self, out: &mut Vec<u8>) {
        State::put(self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<State> {
        State::read(reader)
    }
}

/// Where the pieces of a row lie that was logged ahead. The row's key ends with this.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pieces {
    pub ticket: u64,
    pub len: u64,
    pub piece_bytes: u64,
}

coded_struct!(Pieces { ticket, len, piece_bytes });

impl Pieces {
    pub(super) fn key_at(&self, offset: u64) -> Vec<u8> {
        [self.ticket.to_be_bytes(), offset.to_be_bytes()].concat()
    }
}

/// One segment of a partition's ring.
#[derive(Clone, Copy)]
pub(super) struct SegmentPlace {
    pub namespace: NamespaceId,
    pub vnode: u32,
    vnodes: u32,
}

impl SegmentPlace {
    pub(super) fn token_of(self, stamp: Stamp) -> Token {
        token_at(self.vnode, self.vnodes, (stamp >> PLACE_SHIFT).clamp(1, PLACES - 1))
    }

    pub(super) fn row(self, stamp: Stamp, key: &[u8]) -> KeyRef<'_> {
        KeyRef { namespace: self.namespace, token: self.token_of(stamp), key }
    }

    /// Pieces lie before all rows.
    pub(super) fn piece(self, key: &[u8]) -> KeyRef<'_> {
        KeyRef { namespace: self.namespace, token: token_at(self.vnode, self.vnodes, 0), key }
    }
}

/// The origin of a group is its term, which leaps when the group is founded anew: after `cluster lost` or `--restored`. That of a lone
/// node lies above all terms, and falls with each snapshot or salvage that its folder comes from.
fn is_set_back(logged: u64, origin: u64) -> bool {
    origin.checked_sub(logged).is_none_or(|terms| terms >= LEAP)
}

fn mark_key(batch: u16) -> Vec<u8> {
    [&b"mark"[..], &batch.to_le_bytes()].concat()
}

impl Feed {
    /// Where a small cell of a partition lies.
    pub fn key<'k>(&self, partition: PartitionId, name: &'k [u8]) -> KeyRef<'k> {
        KeyRef { namespace: FEED_STATE, token: token_at(partition.into(), self.common.node.vnodes, place_of(name)), key: name }
    }

    pub(super) fn segment(&self, partition: PartitionId, number: u64) -> SegmentPlace {
        let namespace = FEED_NAMESPACES.start + (number % SEGMENTS) as NamespaceId;
        SegmentPlace { namespace, vnode: partition.into(), vnodes: self.common.node.vnodes }
    }

    pub(super) fn put_state(&self, batch: &mut Batch, state: &State, has_lost: bool, version: Version) {
        batch.put_value(self.key(self.here(), b"state"), &(*state, (self.origin.get(), has_lost)).encoded(), version, 0);
    }

    pub(super) fn put_ring(&self, batch: &mut Batch, partition: PartitionId, ring: &Ring, version: Version) {
        batch.put_value(self.key(partition, b"ring"), &ring.encoded(), version, 0);
    }

    pub(super) fn put_mark(&self, batch: &mut Batch, mark: &Mark, version: Version) {
        batch.put_value(self.key(mark.partition, &mark_key(mark.batch)), &mark.encoded(), version, 0);
    }

    pub async fn read_mark(&self, partition: PartitionId, batch: u16) -> Result<Option<Mark>, EngineError> {
        self.read_cell(partition, &mark_key(batch)).await
    }

    pub async fn read_cell<T: Coded>(&self, partition: PartitionId, name: &[u8]) -> Result<Option<T>, EngineError> {
        let value = self.common.engine.read_value(self.key(partition, name), 0).await?;
        value.map(|value| T::decode(&value.bytes)).transpose().map_err(|what| EngineError::corrupt("the state of the feed", 0, what))
    }

    /// `term` is that of a group's leader.
    pub(crate) async fn load(&self, here: PartitionId, partitions: &[PartitionId], term: Option<u64>) -> Result<(), EngineError> {
        self.here.set(here);
        self.origin.set(term.unwrap_or(u64::MAX - u64::from(self.common.node.store.copies())));
        self.rings.borrow_mut().insert(here, Ring::default());
        if !self.common.engine.has_namespace(FEED_STATE) || !partitions.contains(&here) {
            return Ok(());
        }
        for partition in partitions {
            if let Some(mut ring) = self.read_cell(*partition, b"ring").await? {
                self.count_latest(*partition, &mut ring).await?;
                self.rings.borrow_mut().insert(*partition, ring);
            }
        }
        if let Some((state, (origin, has_lost))) = self.read_cell::<(State, (u64, bool))>(here, b"state").await? {
            // Another core may have missed some starts.
            let is_judged = term.is_some() || here == 0;
            self.set_state(state, has_lost || is_judged && is_set_back(origin, self.origin.get()));
        }
        Ok(())
    }
}
