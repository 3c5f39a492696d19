//! A database owns the data of one database, and everything that belongs to it: who watches its keys, who has it alone, its size, what is
//! due in it.
//!
//! Nothing else writes that data. Commands run (`run`, `long`), what they came to is committed as one record (`commit`), and the receipt
//! says when it is safe. Which database has which database is up to SWAPDB: see `volumes`.

use super::due::Due;
use super::places::{PLACES, namespace_of, place_of, time_of, vnode_of_volume};
use super::read_ahead::ReadAhead;
use super::ring::Ring;
use super::room::Room;
use super::shared::Shared;
use super::turns::Turns;
use super::watchers::Watchers;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::{NamespaceId, SLOT_BITS, Token};
use ringkv_command::db::Space;
use ringkv_engine::{Engine, KeyRef, Wanted};
use ringkv_io::Io;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// See the module.
pub(crate) struct Database {
    pub shared: Rc<Shared>,
    /// Where its keys lie, and its place among all that a core keeps by database. It never changes.
    pub volume: u8,
    /// The number that clients know its database by, which SWAPDB changes.
    pub number: Cell<u8>,
    vnodes: u32,
    pub vnode: u32,
    pub watchers: Watchers,
    pub turns: Rc<Turns>,
    pub room: Room,
    /// Keys that the commands read which run now, where their client keeps copies.
    pub reads: RefCell<Option<Vec<Vec<u8>>>>,
    /// Fields of hashes that expire.
    fields: Due,
    /// Large collections that do.
    ends: Due,
    /// Its rows of changes.
    pub(super) ring: RefCell<Ring>,
    pub(super) ahead: RefCell<ReadAhead>,
    /// Nodes from this number on belong to the long command that runs now: see `sweep`. `u64::MAX`: none runs.
    pub(super) unfinished_from: Cell<u64>,
}

impl Database {
    /// It has the number of its volume until somebody says something else. `seed` of the tables, see `base::map`.
    pub(crate) fn new(shared: &Rc<Shared>, volume: u8, vnodes: u32, seed: u64, core_bytes: usize) -> Database {
        assert!(volume < DATABASES);
        Database {
            shared: shared.clone(),
            volume,
            number: Cell::new(volume),
            vnodes,
            vnode: vnode_of_volume(volume, vnodes),
            watchers: Watchers::new(seed),
            turns: Rc::default(),
            room: Room::new(core_bytes),
            reads: RefCell::default(),
            fields: Due::default(),
            ends: Due::default(),
            ring: RefCell::default(),
            ahead: RefCell::default(),
            unfinished_from: Cell::new(u64::MAX),
        }
    }

    pub(super) fn engine(&self) -> &Engine {
        &self.shared.common.engine
    }

    pub(super) fn io(&self) -> &Io {
        &self.shared.common.io
    }

    /// The namespace of one of its parts.
    pub(crate) fn namespace(&self, space: Space) -> NamespaceId {
        namespace_of(self.volume, space)
    }

    /// There is something in one of its parts, or was not long ago.
    pub(crate) fn has(&self, space: Space) -> bool {
        self.engine().has_namespace(self.namespace(space))
    }

    /// The token of a place: the vnode, and below it the place.
    pub(crate) fn token_at(&self, place: u64) -> Token {
        let bits = self.vnodes.trailing_zeros();
        (u64::from(self.vnode) << (64 - bits)) | ((place & (PLACES - 1)) << (SLOT_BITS - bits))
    }

    /// The place of a token.
    pub(crate) fn place_at(&self, token: Token) -> u64 {
        let bits = self.vnodes.trailing_zeros();
        (token << bits >> bits) >> (SLOT_BITS - bits)
    }

    pub(crate) fn key<'k>(&self, space: Space, key: &'k [u8]) -> KeyRef<'k> {
        // Deadlines lie in their order.
        let place = if matches!(space, Space::Times | Space::Ends) { time_of(key).min(PLACES - 1) } else { place_of(key) };
        KeyRef { namespace: self.namespace(space), token: self.token_at(place), key }
    }

    /// Begins to load what commands on these keys look at.
    #[inline]
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]> + Clone, is_written: bool) {
        let are_kept = self.shared.kept.borrow().prefetch_heads(self.volume, keys.clone());
        let wanted = |(key, is_kept): (&'k [u8], bool)| {
            let place = place_of(key);
            self.room.uses.prefetch(place);
            let key = KeyRef { namespace: self.namespace(Space::Keys), token: self.token_at(place), key };
            (!is_kept).then(|| Wanted::head(key, is_written))
        };
        self.engine().prefetch_cells(keys.zip(are_kept).filter_map(wanted));
    }

    /// When something in a list of deadlines is due.
    pub(super) fn due(&self, space: Space) -> &Due {
        if space == Space::Ends { &self.ends } else { &self.fields }
    }
}
