//! Where the keys of databases lie.
//!
//! A volume is all keys of a database. It has namespaces of its own, one for each `Space`, and lies in one vnode, its home. A
//! spread volume has further parts in other vnodes. A vnode that holds parts is a partition.
//!
//! A *named* volume is a strict namespace. Its number is `DATABASES` or more, and no other number ever stands for it.
//!
//! A key's token is its vnode, and below it the key's place (`order_of`). Lists of deadlines lie in the order of time.

use ringkv_base::limits::{CORES_MAX, DATABASES, VOLUMES};
use ringkv_base::record::{NamespaceId, SLOT_BITS, Token};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_engine::KeyRef;
use ringkv_runtime::namespaces::named_namespaces;
use ringkv_spread::PartitionId;
use ringkv_spread::map::{KeyMap, Order};
pub use ringkv_spread::map::{PLACES, place_of};
use std::ops::Range;

/// Namespaces from here on are databases: four for each, as `Space` has them. Others have lower numbers (`NAMESPACES_MAX`).
pub const NAMESPACE_FIRST: NamespaceId = ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
const SPACES: u32 = 4;

/// The namespace of functions, behind all databases.
const FUNCTIONS: NamespaceId = NAMESPACE_FIRST + DATABASES as u32 * SPACES;
/// The first of those that have the large collections of a database that expire.
const ENDS: NamespaceId = FUNCTIONS + 1;

/// The first of those that have the changes of nodes.
const CHANGES: NamespaceId = ENDS + DATABASES as u32;

/// In a cluster: the notes of jobs, and scripts.
pub const NOTES: NamespaceId = CHANGES + DATABASES as u32;
pub const SCRIPTS: NamespaceId = NOTES + 1;

/// The namespaces of all rows of changes.
pub(crate) const ALL_CHANGES: Range<NamespaceId> = CHANGES..NOTES;

/// The maps, outboxes and marks of partitions: see `crossing::stored`.
pub const PARTITIONS: NamespaceId = SCRIPTS + 1;

const _: () = assert!(PARTITIONS < named_namespaces(DATABASES).start);
/// The bound on `DatabasePart::index`. A node with one core may have the parts of all partitions.
pub const INDEXES: usize = DATABASES as usize * (CORES_MAX + 1) + 3 * VOLUMES as usize;

/// The keys of one volume that lie in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Part {
    pub partition: PartitionId,
    pub volume: u8,
}

/// A set of volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeSet([u128; 2]);

impl VolumeSet {
    /// Those of the databases 0 to 15.
    pub(crate) const NUMBERED: VolumeSet = VolumeSet([(1 << DATABASES) - 1, 0]);

    pub fn of(volume: u8) -> VolumeSet {
        let mut set = VolumeSet::default();
        set.0[usize::from(volume / 128)] = 1 << (volume % 128);
        set
    }

    #[must_use]
    pub fn and(self, other: VolumeSet) -> VolumeSet {
        VolumeSet([self.0[0] | other.0[0], self.0[1] | other.0[1]])
    }

    pub(crate) fn has_all(self, other: VolumeSet) -> bool {
        self.and(other) == self
    }

    pub fn is_empty(self) -> bool {
        self == VolumeSet::default()
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..VOLUMES).filter(move |volume| self.has_all(VolumeSet::of(*volume)))
    }
}

/// Whether a volume, or the number of a database, is that of a strict namespace.
#[inline]
pub fn is_strict(volume: u8) -> bool {
    volume >= DATABASES
}

/// Native clients scan a strict namespace by vnode, so its keys lie in the order of their tokens.
#[inline]
pub(crate) fn order_of(volume: u8) -> Order {
    if is_strict(volume) { Order::Slot } else { Order::Hash }
}

/// The map of a volume that was never spread.
pub(crate) fn plain_map(volume: u8, vnodes: u32) -> KeyMap {
    KeyMap { order: order_of(volume), ..KeyMap::plain(vnode_of_volume(volume, vnodes) as PartitionId) }
}

/// The token of a place: the vnode in the high bits, the place below them.
#[inline]
pub fn token_at(vnode: u32, vnodes: u32, place: u64) -> Token {
    let bits = vnodes.trailing_zeros();
    (u64::from(vnode) << (64 - bits)) | ((place & (PLACES - 1)) << (SLOT_BITS - bits))
}

/// The inverse of `token_at`.
pub(crate) fn place_at(token: Token, vnodes: u32) -> u64 {
    let bits = vnodes.trailing_zeros();
    (token << bits >> bits) >> (SLOT_BITS - bits)
}

/// Where a row of a part lies. Rows of deadlines are sorted by time.
#[inline(always)]
pub(crate) fn key_in(Part { partition, volume }: Part, vnodes: u32, space: Space, key: &[u8]) -> KeyRef<'_> {
    let place = match space {
        Space::Keys => order_of(volume).place(key),
        Space::Times | Space::Ends => time_of(key).min(PLACES - 1),
        _ => place_of(key),
    };
    KeyRef { namespace: namespace_of(volume, space), token: token_at(partition.into(), vnodes, place), key }
}

/// The namespace of a part of a volume.
pub fn namespace_of(volume: u8, space: Space) -> NamespaceId {
    match space {
        Space::Functions | Space::Pages | Space::Ranks => FUNCTIONS,
        space if is_strict(volume) => named_namespaces(volume).start + space as u32,
        Space::Ends => ENDS + u32::from(volume),
        Space::Changes => CHANGES + u32::from(volume),
        space => NAMESPACE_FIRST + u32::from(volume) * SPACES + space as u32,
    }
}

/// The volume whose keys lie in a namespace; none: it has something else.
pub fn volume_of(namespace: NamespaceId) -> Option<u8> {
    if let Some(above) = namespace.checked_sub(named_namespaces(DATABASES).start) {
        let volume = u8::try_from(u32::from(DATABASES) + above / named_namespaces(DATABASES).len() as u32).ok()?;
        return (volume < VOLUMES && namespace == namespace_of(volume, Space::Keys)).then_some(volume);
    }
    let above = namespace.checked_sub(NAMESPACE_FIRST).filter(|above| above % SPACES == Space::Keys as u32)?;
    u8::try_from(above / SPACES).ok().filter(|volume| *volume < DATABASES)
}

/// Volumes lie on different cores, as far as there are some.
pub(crate) fn vnode_of_volume(volume: u8, vnodes: u32) -> u32 {
    u32::from(volume % DATABASES) % vnodes
}

/// The deadline under which a key is found: see `Space::Times` and `Space::Ends`.
pub(crate) fn time_of(key: &[u8]) -> WallMs {
    key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
