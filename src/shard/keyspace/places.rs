//! Where the keys of databases lie.
//!
//! A volume is all keys of a database. It has namespaces of its own, one for each `Space`, and shares one vnode, so one core has all of it.
//! A key's token is that vnode, and below it the key's place: the upper bits of its hash. Lists of deadlines lie in the order of time.

use ringkv_base::checksum::hash64;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::{NamespaceId, SLOT_BITS};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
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

/// How many places there are.
pub(crate) const PLACES: u64 = 1 << (64 - SLOT_BITS);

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

/// The place of a key among those of its database, from which a scan goes on.
pub(crate) fn place_of(key: &[u8]) -> u64 {
    hash64(key) >> SLOT_BITS
}

/// The deadline under which a key is found: see `Space::Times` and `Space::Ends`.
pub(crate) fn time_of(key: &[u8]) -> WallMs {
    key.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
