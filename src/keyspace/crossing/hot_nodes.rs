//! The nodes that the last crossing command on a key has used, such as the ends of a queue. Pure.
//!
//! The next command asks for them together with the key, which saves a round trip for each level of the tree. They are only a guess:
//! `Fetched::add` takes a node only if a locked parent names it. `hints` cannot replace this, because a script does not say what it reads.

/// So many keys are remembered, and so many nodes of each.
const KEYS: usize = 256;
const NODES_MAX: usize = 8;
/// A wrong guess at a longer node would cost more than a round trip.
pub(super) const HOT_BYTES_MAX: usize = 16 * 1024;
/// So many nodes of one command are remembered.
pub(super) const USED_MAX: usize = 32;

/// By the hashes of the keys. It is empty until a node is used.
#[derive(Default)]
pub(super) struct HotNodes(Vec<(u64, Vec<u64>)>);

impl HotNodes {
    /// Parents come before their children.
    #[inline]
    pub(super) fn of(&self, hash: u64) -> &[u64] {
        self.0.get(hash as usize % KEYS).filter(|(known, _)| *known == hash).map_or(&[], |(_, nodes)| nodes)
    }

    pub(super) fn set(&mut self, hash: u64, used: impl Iterator<Item = u64>) {
        self.0.resize_with(KEYS, Default::default);
        self.0[hash as usize % KEYS] = (hash, used.take(NODES_MAX).collect());
    }
}
