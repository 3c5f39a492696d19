//! Collects a table's key blocks (`format::key_blocks`) while it is written. A table of small values gets none: its own blocks are hardly
//! larger.

use crate::format::block::BlockBuilder;
use crate::format::key_blocks::{is_listed, is_native, put_stripped};
use crate::format::lz4::Packer;
use crate::format::table_index::separator;
use ringkv_base::record::Record;

/// Key blocks take at most 1 / this of the entries that they stand for, before compression.
const WORTH_PART: usize = 5;
/// The writer gives up once they take this much more. Large values may follow a few small ones.
const SLACK_BYTES: usize = 16 * 1024;

/// A key block that is not sealed yet, because its offset is not known.
#[derive(Default)]
pub(super) struct KeyBlock {
    pub separator: Vec<u8>,
    pub stored: Vec<u8>,
    pub is_packed: bool,
}

#[derive(Default)]
pub(super) struct KeyBlocks {
    block_bytes: usize,
    done: Vec<KeyBlock>,
    /// The bytes of `done`.
    pub stored_bytes: usize,
    open: BlockBuilder,
    separator: Vec<u8>,
    packer: Packer,
    scratch: Vec<u8>,
    /// The bytes of `done` before compression, and those of all entries.
    raw_bytes: usize,
    covered_bytes: usize,
    /// See `Counts::listed`.
    pub native: u64,
    has_given_up: bool,
}

impl KeyBlocks {
    pub(super) fn new(block_bytes: usize) -> KeyBlocks {
        KeyBlocks { block_bytes, ..KeyBlocks::default() }
    }

    /// Takes the table's next entry. `before` is the place of the previous one.
    #[inline]
    pub(super) fn add(&mut self, before: &[u8], (place, prefix_len): (&[u8], usize), cell: &[u8], parsed: &Record<'_>) {
        if self.has_given_up {
            return;
        }
        self.covered_bytes += place.len() + cell.len();
        if !is_listed(place, prefix_len) {
            return;
        }
        if self.open.is_empty() && !self.done.is_empty() {
            self.separator = separator(before, place).to_vec();
        }
        self.scratch.clear();
        put_stripped(&mut self.scratch, cell, parsed);
        self.open.add(place, &self.scratch);
        self.native += u64::from(is_native(place));
        if self.open.len() >= self.block_bytes {
            self.close_block();
        }
    }

    fn close_block(&mut self) {
        self.scratch.clear();
        self.open.put_content(&mut self.scratch);
        self.raw_bytes += self.scratch.len();
        let packed = self.packer.pack_if_likely(&self.scratch);
        let stored = packed.unwrap_or(&self.scratch).to_vec();
        self.stored_bytes += stored.len();
        self.done.push(KeyBlock { separator: std::mem::take(&mut self.separator), stored, is_packed: packed.is_some() });
        if self.raw_bytes > self.covered_bytes / WORTH_PART + SLACK_BYTES {
            *self = KeyBlocks { has_given_up: true, ..KeyBlocks::default() };
        }
    }

    /// The blocks, or none if they are not worth their space.
    pub(super) fn finish(&mut self) -> Vec<KeyBlock> {
        if !self.open.is_empty() {
            self.close_block();
        }
        if self.raw_bytes <= self.covered_bytes / WORTH_PART { std::mem::take(&mut self.done) } else { Vec::new() }
    }
}
