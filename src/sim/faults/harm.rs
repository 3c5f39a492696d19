//! What a disk can do to one file or folder: wrong bytes, sectors that cannot be read, a lost end, an older state, or nothing left at all.
//! `rot` decides when that happens, and judges what the node makes of it.

use super::fates::any_of;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_io::sim::{MachineId, World};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// See `Disk::is_in_window`.
const WINDOW: Duration = Duration::from_millis(500);
/// Most checksums do not cover the zeros that fill a block. So half of the flips hit these first bytes of one.
const FRONT_BYTES: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    WrongBytes,
    BadSectors,
    CutShort,
    Gone,
    /// To the copy of `World::remember_disk`, while the node is down.
    SetBack,
}

impl Harm {
    pub(crate) const ALL: [Harm; 5] = [Harm::WrongBytes, Harm::BadSectors, Harm::CutShort, Harm::Gone, Harm::SetBack];

    /// What runs count.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Harm::WrongBytes => "file with wrong bytes",
            Harm::BadSectors => "file with bad sectors",
            Harm::CutShort => "file cut short",
            Harm::Gone => "file or folder gone",
            Harm::SetBack => "file or folder set back",
        }
    }
}

pub(crate) fn is_table(path: &str) -> bool {
    path.ends_with(".table")
}

pub(crate) fn is_log(path: &str) -> bool {
    path.ends_with(".seg")
}

/// The disk of a node that runs, or that has fallen in this very moment.
pub(crate) struct Disk<'a> {
    pub world: &'a World,
    pub machine: MachineId,
}

impl Disk<'_> {
    /// All that lies below a folder, by kinds. The paths of a kind differ only in their numbers. Those of folders end in `/`.
    pub(crate) fn kinds(&self, folder: &str) -> BTreeMap<String, Vec<String>> {
        let mut kinds: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for path in self.world.tree(self.machine).into_keys().filter(|path| path.starts_with(folder) && path != folder) {
            kinds.entry(path[folder.len()..].replace(|letter: char| letter.is_ascii_digit(), "")).or_default().push(path);
        }
        kinds
    }

    /// Any of the paths, and often the one that was written last.
    pub(crate) fn pick<'a>(&self, paths: &'a [String], prng: &mut Prng) -> &'a String {
        self.newest(paths).filter(|_| prng.one_in(2)).or(prng.pick(paths)).expect("there are some")
    }

    pub(crate) fn newest<'a>(&self, paths: &'a [String]) -> Option<&'a String> {
        paths.iter().max_by_key(|path| self.blocks(path).last().copied())
    }

    /// The blocks of a file that are not all zeros, each with the time of its last write. The newest is last.
    fn blocks(&self, path: &str) -> Vec<(Mono, u64)> {
        let mut blocks = self.world.written_blocks(self.machine, Path::new(path));
        blocks.sort_unstable();
        blocks
    }

    /// This is the only damage that is left out. What a log got in the last half second before a crash looks like a torn write if it is
    /// damaged or gone (see "What can be lost" in the manual). A node that runs may crash at once. It may also write to any file of its
    /// logs before that, so those go only while it is down. A short file or a bad sector never looks like a torn write.
    fn is_in_window(&self, path: &str, harm: Harm, written: Mono) -> bool {
        let may_be_written = harm == Harm::Gone && self.world.cores(self.machine) > 0;
        is_log(path) && matches!(harm, Harm::WrongBytes | Harm::Gone) && (may_be_written || self.world.now().since(written) <= WINDOW)
    }

    /// Returns false if this harm cannot come to this path.
    pub(crate) fn harm(&self, path: &str, harm: Harm, prng: &mut Prng) -> bool {
        let (world, machine, tree) = (self.world, self.machine, self.world.tree(self.machine));
        let Some(&bytes) = tree.get(path).filter(|bytes| **bytes > 0 || matches!(harm, Harm::Gone | Harm::SetBack)) else { return false };
        let mut inside = tree.keys().filter(|file| *file == path || path.ends_with('/') && file.starts_with(path));
        match harm {
            Harm::WrongBytes => {
                // Where nothing was written there is nothing to flip.
                let offsets = self.offsets(path, harm, bytes, prng);
                offsets.into_iter().filter(|offset| world.rot(machine, Path::new(path), *offset).is_ok()).count() > 0
            }
            Harm::BadSectors => {
                let offsets = self.offsets(path, harm, bytes, prng);
                offsets.into_iter().all(|offset| world.spoil(machine, Path::new(path), offset).is_ok())
            }
            Harm::CutShort => {
                let at = self.offsets(path, harm, bytes, prng)[0];
                world.cut_file(machine, Path::new(path), any_of(prng, &[0, at, at - at % BLOCK_BYTES as u64])).is_ok()
            }
            Harm::Gone => {
                let newest = |file: &str| self.blocks(file).last().map_or(Mono(0), |(written, _)| *written);
                !inside.any(|file| self.is_in_window(file, harm, newest(file))) && world.lose(machine, Path::new(path)).is_ok()
            }
            Harm::SetBack => {
                let Some(copied) = world.remembered_at(machine).filter(|_| world.cores(machine) == 0) else { return false };
                let first_lost = |file: &str| self.blocks(file).into_iter().map(|(written, _)| written).find(|written| *written >= copied);
                !inside.any(|file| first_lost(file).is_some_and(|written| self.is_in_window(file, Harm::Gone, written)))
                    && world.put_back(machine, Path::new(path)).is_ok()
            }
        }
    }

    /// Some offsets: anywhere in the file, in any blocks that have content, or in the blocks that were written last.
    fn offsets(&self, path: &str, harm: Harm, bytes: u64, prng: &mut Prng) -> Vec<u64> {
        let (mut blocks, count, block_bytes) = (self.blocks(path), any_of(prng, &[1, 1, 3, 8]), BLOCK_BYTES as u64);
        let young = Vec::from_iter(blocks.extract_if(.., |(written, _)| self.is_in_window(path, harm, *written)).map(|(_, block)| block));
        let mut chosen = match prng.below(if blocks.is_empty() { 1 } else { 3 }) {
            0 => Vec::from_iter((0..count).map(|_| prng.below(bytes.div_ceil(block_bytes)))),
            1 => Vec::from_iter((0..count).map(|_| any_of(prng, &blocks).1)),
            _ => Vec::from_iter(blocks.iter().rev().take(count).map(|(_, block)| *block)),
        };
        chosen.retain(|block| !young.contains(block));
        let within = any_of(prng, &[FRONT_BYTES, block_bytes]);
        chosen.into_iter().map(|block| (block * block_bytes + prng.below(within)).min(bytes - 1)).collect()
    }
}
