//! What a memtable holds of each vnode of a namespace: the addresses of its entries, in the order of coming, and the versions put there.
//!
//! Addresses lie in blocks of one line of the processor's caches, so that going through a vnode's entries need not read one to find the
//! next: their misses overlap.

use crate::memory::place_index::Addr;
use ringkv_base::limits::is_of_database;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::{NamespaceId, Version};

const ADDRS: usize = 15;
/// Blocks that are allocated at once, 4 KiB, so that none is ever moved.
const SEGMENT: usize = 64;
const NONE: u32 = u32::MAX;
/// What one (namespace, vnode) costs in the map.
const CHAIN_BYTES: usize = 64;
/// Segments that `dismantle` frees at a time.
const DISMANTLED_TOGETHER: usize = 256;

/// Addresses, and the block that was filled before.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Block {
    addrs: [Addr; ADDRS],
    before: u32,
}

const _: () = assert!(std::mem::size_of::<Block>() == 64, "one line");

/// A vnode of a namespace, and which part of it: databases lie in one vnode each, whose parts are sorted one at a time.
pub(crate) type ChainKey = (NamespaceId, u32, u8);

#[derive(Clone, Copy, Debug)]
struct Chain {
    /// The block that is being filled, and how many addresses are in it.
    last: u32,
    len: usize,
    blocks: u32,
    oldest: Version,
    newest: Version,
}

impl Default for Chain {
    fn default() -> Chain {
        Chain { last: NONE, len: 0, blocks: 0, oldest: Version::MAX, newest: Version::ZERO }
    }
}

/// The oldest and the newest version.
type Bounds = (Version, Version);

/// A set of the parts of a vnode. It iterates in their order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Parts([u64; 4]);

impl Parts {
    fn insert(&mut self, part: u8) {
        self.0[usize::from(part / 64)] |= 1 << (part % 64);
    }

    /// Without the parts before this one.
    pub(crate) fn starting_at(mut self, part: u8) -> Parts {
        self.0[..usize::from(part / 64)].fill(0);
        self.0[usize::from(part / 64)] &= u64::MAX << (part % 64);
        self
    }
}

impl Iterator for Parts {
    type Item = u8;

    fn next(&mut self) -> Option<u8> {
        let (at, word) = self.0.iter_mut().enumerate().find(|(_, word)| **word != 0)?;
        let part = 64 * at as u32 + word.trailing_zeros();
        *word &= *word - 1;
        Some(part as u8)
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Chains {
    chains: Map<ChainKey, Chain>,
    /// The versions of each database as a whole: merges ask for them at every tombstone, and it has many parts. They are few.
    databases: Vec<((NamespaceId, u32), Bounds)>,
    /// The parts in use, for each of `databases`.
    parts: Vec<Parts>,
    segments: Vec<Vec<Block>>,
}

impl Chains {
    /// `seed` of the table, see `base::map`.
    pub(crate) fn new(seed: u64) -> Chains {
        Chains { chains: Map::with_hasher(Seeded(seed)), databases: Vec::new(), parts: Vec::new(), segments: Vec::new() }
    }

    /// A cell with parts of these versions was put there; `added`: under a new address.
    pub(crate) fn touch(&mut self, key: ChainKey, (oldest, newest): (Version, Version), added: Option<Addr>) {
        if is_of_database(key.0) {
            self.touch_database((key.0, key.1), (oldest, newest));
            // Nobody asks for the versions of one part.
            if added.is_none() {
                return;
            }
        }
        let chain = self.chains.entry(key).or_default();
        (chain.oldest, chain.newest) = (chain.oldest.min(oldest), chain.newest.max(newest));
        let Some(addr) = added else { return };
        if chain.last == NONE || chain.len == ADDRS {
            if let Some(at) = self.databases.iter().position(|(known, _)| chain.last == NONE && *known == (key.0, key.1)) {
                self.parts[at].insert(key.2);
            }
            chain.blocks += 1;
            if self.segments.last().is_none_or(|last| last.len() == SEGMENT) {
                self.segments.push(Vec::with_capacity(SEGMENT));
            }
            let (before, last) = (chain.last, self.segments.len() - 1);
            self.segments[last].push(Block { addrs: [0; ADDRS], before });
            (chain.last, chain.len) = ((last * SEGMENT + self.segments[last].len() - 1) as u32, 0);
        }
        self.segments[chain.last as usize / SEGMENT][chain.last as usize % SEGMENT].addrs[chain.len] = addr;
        chain.len += 1;
    }

    /// How many addresses a chain has, the dead among them.
    pub(crate) fn len(&self, key: ChainKey) -> usize {
        self.chains.get(&key).map_or(0, |chain| (chain.blocks as usize).saturating_sub(1) * ADDRS + chain.len)
    }

    /// The addresses of a chain, the dead among them, without the first `skipped` that came.
    pub(crate) fn addrs(&self, key: ChainKey, skipped: usize) -> Vec<Addr> {
        let wanted = self.len(key) - skipped;
        let mut all = Vec::with_capacity(wanted);
        let Some(mut chain) = self.chains.get(&key).copied() else { return all };
        while all.len() < wanted {
            let block = &self.segments[chain.last as usize / SEGMENT][chain.last as usize % SEGMENT];
            all.extend_from_slice(&block.addrs[chain.len.saturating_sub(wanted - all.len())..chain.len]);
            (chain.last, chain.len) = (block.before, ADDRS);
        }
        all
    }

    /// The parts of a vnode that may have addresses. Only databases have more than one.
    pub(crate) fn parts(&self, namespace: NamespaceId, vnode: u32) -> Parts {
        if !is_of_database(namespace) {
            return Parts([1, 0, 0, 0]);
        }
        self.databases.iter().position(|(known, _)| *known == (namespace, vnode)).map_or(Parts::default(), |at| self.parts[at])
    }

    /// The parts of vnodes that something was put into, each once for every namespace.
    pub(crate) fn keys(&self) -> impl Iterator<Item = ChainKey> {
        self.chains.keys().copied()
    }

    fn touch_database(&mut self, database: (NamespaceId, u32), (oldest, newest): Bounds) {
        match self.databases.iter_mut().find(|(known, _)| *known == database) {
            Some((_, bounds)) => *bounds = (bounds.0.min(oldest), bounds.1.max(newest)),
            None => {
                self.databases.push((database, (oldest, newest)));
                self.parts.push(Parts::default());
            }
        }
    }

    /// The oldest and newest version ever put into a vnode of a namespace, into any of its parts.
    pub(crate) fn version_bounds(&self, namespace: NamespaceId, vnode: u32) -> Option<Bounds> {
        if is_of_database(namespace) {
            return self.databases.iter().find(|(known, _)| *known == (namespace, vnode)).map(|(_, bounds)| *bounds);
        }
        self.chains.get(&(namespace, vnode, 0)).map(|chain| (chain.oldest, chain.newest))
    }

    /// Gives back some of the memory; false: there is none left. Nothing may be asked any more.
    pub(crate) fn dismantle(&mut self) -> bool {
        self.segments.truncate(self.segments.len().saturating_sub(DISMANTLED_TOGETHER));
        !self.segments.is_empty()
    }

    /// All memory that it holds.
    pub(crate) fn bytes(&self) -> usize {
        self.chains.len() * CHAIN_BYTES + self.segments.len() * SEGMENT * std::mem::size_of::<Block>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::limits::DATABASE_NAMESPACE_FIRST;

    #[test]
    fn every_vnode_has_its_own_addresses_and_versions() {
        let mut chains = Chains::new(1);
        let version = |at: u32| Version::put(u64::from(at) + 1, 0);
        (0..1000).for_each(|at| chains.touch((1, at % 3, 0), (version(at), version(at)), Some(at)));
        chains.touch((1, 7, 0), (version(5), version(9)), None);
        let mut second = chains.addrs((1, 1, 0), 0);
        second.sort_unstable();
        assert!(second.into_iter().eq((0..1000).filter(|at| at % 3 == 1)));
        assert_eq!(chains.version_bounds(1, 2), Some((version(2), version(998))));
        let database = DATABASE_NAMESPACE_FIRST;
        (0..9).for_each(|part| chains.touch((database, 2, part), (version(10 - u32::from(part)), version(20)), Some(1000)));
        assert_eq!(chains.version_bounds(database, 2), Some((version(2), version(20))), "of all parts");
        chains.touch((database, 2, 255), (version(10), version(20)), Some(1001));
        assert!(chains.parts(database, 2).starting_at(7).eq([7, 8, 255]) && chains.parts(database, 3).eq([]));
        let mut last = chains.addrs((1, 1, 0), 310);
        last.sort_unstable();
        assert!(last.into_iter().eq((931..1000).step_by(3)));
        assert_eq!((chains.addrs((1, 7, 0), 0), chains.addrs((2, 1, 0), 0)), (Vec::new(), Vec::new()));
        assert_eq!(chains.version_bounds(1, 7), Some((version(5), version(9))));
    }
}
