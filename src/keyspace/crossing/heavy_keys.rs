//! The keys of which crossing commands have fetched many nodes. The next commands go to their hosts instead. Pure.

use ringkv_base::checksum::hash64;
use std::collections::BTreeMap;

/// So many bytes of nodes cost about as much as sending a command to another node.
pub(super) const HEAVY_BYTES_MIN: usize = 6 * 1024;
/// A command with more keys needs several hosts wherever it runs.
pub(super) const COMMAND_KEYS_MAX: usize = 4;
/// All entries end after so many lookups, and the keys are measured again.
const LOOKUPS_MAX: u64 = 1 << 16;
const KEYS_MAX: usize = 1024;

#[derive(Default)]
pub struct HeavyKeys {
    /// The bytes that one command has fetched, by the hash of the key.
    weights: BTreeMap<u64, usize>,
    lookups: u64,
}

impl HeavyKeys {
    pub(super) fn record(&mut self, key: &[u8], bytes: usize) {
        if self.weights.len() < KEYS_MAX {
            self.weights.insert(hash64(key), bytes);
        }
    }

    pub fn heaviest<'k>(&mut self, keys: &[&'k [u8]]) -> Option<&'k [u8]> {
        self.lookups += 1;
        if self.lookups.is_multiple_of(LOOKUPS_MAX) {
            self.weights.clear();
        }
        let keys = keys.iter().take_while(|_| !self.weights.is_empty());
        keys.filter_map(|key| Some((self.weights.get(&hash64(key))?, *key))).max().map(|(_, key)| key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heaviest_key_wins_until_the_entries_end() {
        let (mut heavy, keys) = (HeavyKeys::default(), [&b"few"[..], b"all", b"many"]);
        heavy.record(b"all", 9_000);
        heavy.record(b"many", 7_000);
        (0..2 * KEYS_MAX).for_each(|number| heavy.record(&number.to_be_bytes(), 1));
        assert_eq!(heavy.weights.len(), KEYS_MAX);
        assert!((1..LOOKUPS_MAX).all(|_| heavy.heaviest(&keys) == Some(b"all")));
        assert_eq!(heavy.heaviest(&keys), None);
    }
}
