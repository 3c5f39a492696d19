//! One Redis database, or one part of a spread one: its keys, watchers, locks, size and expiry schedule.
//!
//! Nothing else writes its data. Commands run (`run`, `long`), their writes are committed as one log record (`commit`), and the receipt
//! says when that record is durable. SWAPDB changes which number a database has: see `volumes`.

use super::places::{Part, is_strict, key_in, namespace_of, order_of, place_at, plain_map, token_at, vnode_of_volume};
use super::shared::Shared;
use crate::capacity::room::Room;
use crate::collections::read_ahead::ReadAhead;
use crate::collections::ring::Ring;
use crate::execution::turns::Turns;
use crate::execution::watchers::Watchers;
use crate::upkeep::due::Due;
use ringkv_base::limits::VOLUMES;
use ringkv_base::record::{NamespaceId, Token};
use ringkv_base::time::Mono;
use ringkv_command::db::Space;
use ringkv_engine::store::scan::Head;
use ringkv_engine::{Engine, KeyRef, Wanted};
use ringkv_io::Io;
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use ringkv_wire::command::Durability;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The keys that RANDOMKEY has found and not drawn yet: see `random`.
#[derive(Default)]
pub(super) struct Undrawn {
    pub heads: Vec<Head>,
    pub until: Mono,
}

/// One Redis database, on the core that owns its volume. A spread database has one of these in each of its partitions.
///
/// A caller waits until `turns` admits its commands, creates an `Attempt`, and calls `run`. After `Retry::Load` it calls `Attempt::load`
/// and runs the commands again. After `Retry::Yield` it calls `run_long`. The other methods serve those two, or background upkeep.
pub struct DatabasePart {
    pub shared: Rc<Shared>,
    /// Where its keys are stored. It never changes.
    pub volume: u8,
    /// Its index in the core's per-database arrays. At the home of a numbered database it equals the volume.
    pub index: u16,
    /// Which keys it owns. It changes only under a lock on the places that change their owner.
    map: RefCell<Rc<KeyMap>>,
    is_spread: Cell<bool>,
    /// How many crossing commands hold locks here, or wait for some.
    pub(super) visits: Cell<usize>,
    /// How many crossing commands have begun to store nodes ahead, and how many of them have ended: see `sweep`.
    pub(super) builders_begun: Cell<u64>,
    pub(super) builders_ended: Cell<u64>,
    /// The engine's last write when a sweep last found nothing. Only a later write can leave something behind.
    pub(super) swept_at: Cell<Option<u64>>,
    /// The number by which clients select it. SWAPDB changes it.
    pub number: Cell<u8>,
    pub(super) vnodes: u32,
    pub vnode: u32,
    pub watchers: Watchers,
    pub turns: Rc<Turns>,
    pub room: Room,
    /// The keys that the running commands have read, if their client uses client-side caching.
    pub reads: RefCell<Option<Vec<Vec<u8>>>>,
    /// When the next hash field expires.
    fields: Due,
    /// When the next large collection expires.
    ends: Due,
    /// The slots of its change rows.
    pub(super) ring: RefCell<Ring>,
    pub(super) ahead: RefCell<ReadAhead>,
    pub(super) undrawn: RefCell<Undrawn>,
    /// Nodes with this id or a higher one belong to the running long command: see `sweep`. It is `u64::MAX` if none runs.
    pub(super) unfinished_from: Cell<u64>,
}

impl DatabasePart {
    /// Creates a database whose number equals its volume. `seed` seeds the hash tables: see `base::map`.
    pub fn new(
        shared: &Rc<Shared>,
        Part { partition, volume }: Part,
        index: u16,
        vnodes: u32,
        seed: u64,
        core_bytes: usize,
    ) -> DatabasePart {
        assert!(volume < VOLUMES);
        let home = vnode_of_volume(volume, vnodes) as PartitionId;
        DatabasePart {
            index,
            map: RefCell::new(Rc::new(plain_map(volume, vnodes))),
            is_spread: Cell::new(partition != home),
            visits: Cell::new(0),
            builders_begun: Cell::new(0),
            builders_ended: Cell::new(0),
            swept_at: Cell::new(None),
            shared: shared.clone(),
            volume,
            number: Cell::new(volume),
            vnodes,
            vnode: partition.into(),
            watchers: Watchers::new(seed),
            turns: Rc::new(Turns::new(seed)),
            room: Room::new(core_bytes, !is_strict(volume), shared.common.node.redis().strict.max_bytes(volume).clone()),
            reads: RefCell::default(),
            fields: Due::default(),
            ends: Due::default(),
            ring: RefCell::default(),
            ahead: RefCell::default(),
            undrawn: RefCell::default(),
            unfinished_from: Cell::new(u64::MAX),
        }
    }

    pub fn part(&self) -> Part {
        Part { partition: self.vnode as PartitionId, volume: self.volume }
    }

    pub(crate) fn is_home(&self) -> bool {
        self.vnode == vnode_of_volume(self.volume, self.vnodes)
    }

    /// Whether it is a strict namespace. `maxmemory` does not hold for it, and each write stores its keys whole, durably and with a new
    /// version. So a follower can read it from its engine alone (`reading`).
    #[inline]
    pub fn is_strict(&self) -> bool {
        is_strict(self.volume)
    }

    /// When a write is acknowledged.
    #[inline]
    pub fn durability(&self) -> Durability {
        if self.is_strict() { Durability::Sync } else { self.shared.durability() }
    }

    /// The place of a client's key.
    #[inline]
    pub fn place(&self, key: &[u8]) -> u64 {
        order_of(self.volume).place(key)
    }

    /// Whether its partition is a vnode. A core without one has parts only for the sessions of its clients.
    pub(super) fn has_storage(&self) -> bool {
        self.vnode < self.vnodes
    }

    /// Whether some keys of the database may lie in other partitions.
    #[inline]
    pub fn is_spread(&self) -> bool {
        self.is_spread.get()
    }

    /// Whether a key may be locked, or lie in another partition.
    #[inline]
    pub(crate) fn is_guarded(&self) -> bool {
        self.is_spread() || self.visits.get() > 0
    }

    pub fn owns(&self, key: &[u8]) -> bool {
        !self.is_spread() || u32::from(self.map.borrow().owner(key)) == self.vnode
    }

    pub fn map(&self) -> Rc<KeyMap> {
        self.map.borrow().clone()
    }

    pub(super) fn set_map(&self, map: Rc<KeyMap>) {
        self.is_spread.set(!map.is_plain() || !self.is_home());
        self.room.parts.set(map.partitions().len() as u64);
        self.map.replace(map);
    }

    pub(super) fn engine(&self) -> &Engine {
        &self.shared.common.engine
    }

    pub(super) fn io(&self) -> &Io {
        &self.shared.common.io
    }

    /// The engine namespace that stores one of its spaces.
    #[inline]
    pub fn namespace(&self, space: Space) -> NamespaceId {
        namespace_of(self.volume, space)
    }

    /// Whether a space may hold data. It can stay true after the last row is deleted.
    pub fn has(&self, space: Space) -> bool {
        self.engine().has_namespace(self.namespace(space))
    }

    pub fn token_at(&self, place: u64) -> Token {
        token_at(self.vnode, self.vnodes, place)
    }

    /// The place of a token.
    pub(crate) fn place_at(&self, token: Token) -> u64 {
        place_at(token, self.vnodes)
    }

    #[inline(always)]
    pub fn key<'k>(&self, space: Space, key: &'k [u8]) -> KeyRef<'k> {
        key_in(self.part(), self.vnodes, space, key)
    }

    /// Prefetches into the CPU cache what commands on these keys will read.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone, is_written: bool) {
        let are_kept = self.shared.kept.borrow().prefetch_heads(self.index, keys.clone());
        let wanted = |(key, is_kept): (&'k [u8], bool)| {
            let place = self.place(key);
            self.room.uses.prefetch(place);
            let key = KeyRef { namespace: self.namespace(Space::Keys), token: self.token_at(place), key };
            (!is_kept).then(|| Wanted::head(key, is_written))
        };
        self.engine().prefetch_cells(keys.zip(are_kept).filter_map(wanted));
    }

    /// The next deadline in `Space::Times` or `Space::Ends`.
    pub(super) fn due(&self, space: Space) -> &Due {
        if space == Space::Ends { &self.ends } else { &self.fields }
    }
}
