//! Where the keys of databases lie.
//!
//! A volume is all keys of a database. It has namespaces of its own, one for each `Space`, and lies in one vnode, its home. A
//! spread volume has further parts in other vnodes. A vnode that holds parts is a partition.
//!
//! A key's token is its vnode, and below it the key's place: the upper bits of its hash. Lists of deadlines lie in the order of time.

use ringkv_base::limits::{CORES_MAX, DATABASES};
use ringkv_base::record::{NamespaceId, SLOT_BITS, Token};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_spread::PartitionId;
pub(crate) use ringkv_spread::map::{PLACES, place_of};
use std::ops::Range;

/// Namespaces from here on are databases: four for each, as `Space` has them. Others have lower numbers (`NAMESPACES_MAX`).
pub(crate) const NAMESPACE_FIRST: NamespaceId = ringkv_base::limits::DATABASE_NAMESPACE_FIRST;
const SPACES: u32 = 4;

/// The namespace of functions, behind all databases.
const FUNCTIONS: NamespaceId = NAMESPACE_FIRST + DATABASES as u32 * SPACES;
/// The first of those that have the large collections of a database that expire.
const ENDS: NamespaceId = FUNCTIONS + 1;

/// The first of those that have the changes of nodes.
const CHANGES: NamespaceId = ENDS + DATABASES as u32;

/// In a cluster: what relayed clients were answered last, and scripts.
pub(crate) const NOTES: NamespaceId = CHANGES + DATABASES as u32;
pub(crate) const SCRIPTS: NamespaceId = NOTES + 1;

/// The namespaces of all rows of changes.
pub(crate) const ALL_CHANGES: Range<NamespaceId> = CHANGES..NOTES;

/// The maps, outboxes and marks of partitions: see `crossing::stored`.
pub(crate) const PARTITIONS: NamespaceId = SCRIPTS + 1;

/// The bound on `Database::index`. A node with one core may have the parts of all partitions.
pub(crate) const INDEXES: usize = DATABASES as usize * (CORES_MAX + 1);

/// The keys of one volume that lie in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Part {
    pub partition: PartitionId,
    pub volume: u8,
}

/// The volume of the part with this `Database::index`.
pub(crate) fn volume_at(index: u16) -> u8 {
    (index % u16::from(DATABASES)) as u8
}

/// The token of a place: the vnode in the high bits, the place below them.
#[inline]
pub(crate) fn token_at(vnode: u32, vnodes: u32, place: u64) -> Token {
    let bits = vnodes.trailing_zeros();
    (u64::from(vnode) << (64 - bits)) | ((place & (PLACES - 1)) << (SLOT_BITS - bits))
}

/// The namespace of a part of a volume.
pub(crate) fn namespace_of(volume: u8, space: Space) -> NamespaceId {
    match space {
        Space::Functions | Space::Pages | Space::Ranks => FUNCTIONS,
        Space::Ends => ENDS + u32::from(volume),
        Space::Changes => CHANGES + u32::from(volume),
        space => NAMESPACE_FIRST + u32::from(volume) * SPACES + space as u32,
    }
}

/// The volume whose keys lie in a namespace; none: it has something else.
pub(crate) fn volume_of(namespace: NamespaceId) -> Option<u8> {
    let above = namespace.checked_sub(NAMESPACE_FIRST).filter(|above| above % SPACES == Space::Keys as u32)?;
    u8::try_from(above / SPACES).ok().filter(|volume| *volume < DATABASES)
}

/// Volumes lie on different cores, as far as there are some.
pub(crate) fn vnode_of_volume(volume: u8, vnodes: u32) -> u32 {
    u32::from(volume) % vnodes
}

/// The deadline under which a key is found: see `Space::Times` and `Space::Ends`.
pub(crate) fn time_of(key: &[u8]) -> WallMs {
    key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
