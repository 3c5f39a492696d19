//! `WATCH` of keys that are absent. Such a key has no cell whose version could show that it was set and deleted again.
//!
//! So it gets a stand-in version: the stamp of the partition's newest batch. The leader remembers that until the key is written. If it has
//! forgotten the key, or another node leads, the stand-in is the newest stamp again. That is the old one only if the partition has had no
//! write since. So `EXEC` may fail without need, but it never misses a write.

use ringkv_base::checksum::hash64_seeded;
use ringkv_base::record::{NamespaceId, Version};
use std::collections::BTreeMap;

/// A core remembers at least this many of the keys that were watched last, and at most twice as many.
const GENERATION_KEYS: usize = 16 * 1024;

/// The absent keys that are watched at one core.
#[derive(Default)]
pub(crate) struct AbsentKeys {
    /// By a hash of the key: the leader's term and the stand-in. Keys with one hash count as one key. The newer generation comes first.
    generations: [BTreeMap<u64, (u64, Version)>; 2],
}

fn hash_of(namespace: NamespaceId, key: &[u8]) -> u64 {
    hash64_seeded(key, namespace.into())
}

impl AbsentKeys {
    /// The stand-in version of an absent key, at the leader of `term` whose newest batch has the stamp `newest`.
    pub(crate) fn version(&mut self, namespace: NamespaceId, key: &[u8], term: u64, newest: Version) -> Version {
        let (hash, [newer, older]) = (hash_of(namespace, key), &mut self.generations);
        let known = newer.remove(&hash).or_else(|| older.remove(&hash));
        let version = known.filter(|(known_term, _)| *known_term == term).map_or(newest, |(_, version)| version);
        if newer.len() >= GENERATION_KEYS {
            *older = std::mem::take(newer);
        }
        newer.insert(hash, (term, version));
        version
    }

    /// The leader has added a write of this key to a batch.
    pub(crate) fn on_write(&mut self, namespace: NamespaceId, key: &[u8]) {
        for generation in self.generations.iter_mut().filter(|generation| !generation.is_empty()) {
            generation.remove(&hash_of(namespace, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stand_in_lasts_until_a_write_a_new_term_or_eviction() {
        let mut keys = AbsentKeys::default();
        assert_eq!(keys.version(7, b"k", 1, Version(10)), Version(10));
        keys.on_write(7, b"other");
        keys.on_write(8, b"k");
        assert_eq!(keys.version(7, b"k", 1, Version(11)), Version(10));
        keys.on_write(7, b"k");
        assert_eq!(keys.version(7, b"k", 1, Version(12)), Version(12));
        assert_eq!(keys.version(7, b"k", 3, Version(13)), Version(13), "the leader of term 2 may have written it");
        for number in 0..2 * GENERATION_KEYS {
            keys.version(7, &number.to_le_bytes(), 3, Version(14));
        }
        assert!(keys.generations.iter().all(|generation| generation.len() <= GENERATION_KEYS));
        assert_eq!(keys.version(7, b"k", 3, Version(14)), Version(14));
    }
}
