//! A table's block under codec 1: the length of its content, then that content as one LZ4 block without a frame.
//!
//!   raw length u32 | LZ4 block
//!
//! The LZ4 block unpacks to exactly *raw length* bytes: the block without its trailer. Readers refuse a raw length above 1 MiB, or above
//! 255 times the LZ4 block. A table with such a block has required bit 0 in its header; without the bit the block is damage.
//!
//! A block is packed if its namespace has `compression` lz4, if it has at most 128 KiB, and if packing makes it at least an eighth smaller.
//! Where the next key's namespace has another compression, the block is closed. The sizes at which blocks are closed count raw bytes. The
//! numbered databases count as lz4, unless `--redis-compression` is `none`. After blocks that did not compress, up to 31 are stored without
//! a try.

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};
use ringkv_base::codec::{Malformed, Reader};

/// Longer content stays raw: packing this takes about a slice (`SLICE_US`), and a core does nothing else meanwhile.
const PACK_BYTES_MAX: usize = 128 * 1024;
/// No reader takes more for a block's content, so that a forged length costs no memory. Above what is written, for later writers.
pub(crate) const RAW_BYTES_MAX: usize = 1024 * 1024;
/// What one byte of an LZ4 block can stand for, at most (a length byte of a match).
const EXPANSION_MAX: usize = 255;
/// Packed bytes are kept only if they are this share (of 8) of the content at most: less is not worth unpacking it at every read.
const WORTH_OF_8: usize = 7;
const LENGTH_BYTES: usize = 4;
/// After blocks that did not compress, at most so many are stored without a try.
const SKIPPED_MAX: usize = 31;

const _: () = assert!(PACK_BYTES_MAX <= RAW_BYTES_MAX);

/// Packs blocks, one after another.
pub struct Packer {
    table: CompressTable,
    out: Vec<u8>,
    /// The failed tries in a row, and the blocks that were skipped since the last one.
    failures: usize,
    skipped: usize,
}

impl Default for Packer {
    fn default() -> Packer {
        Packer { table: CompressTable::small(), out: Vec::new(), failures: 0, skipped: 0 }
    }
}

impl Packer {
    /// Like `pack`, but tries ever fewer blocks while none compresses. So such data costs hardly any CPU.
    pub(crate) fn pack_if_likely(&mut self, content: &[u8]) -> Option<&[u8]> {
        if self.skipped < (self.failures / 2).min(SKIPPED_MAX) {
            self.skipped += 1;
            return None;
        }
        let stored = self.pack(content).map(<[u8]>::len);
        self.skipped = 0;
        self.failures = if stored.is_some() { 0 } else { self.failures + 1 };
        Some(&self.out[..stored?])
    }

    /// The content as it is stored; None where it had better stay raw.
    pub fn pack(&mut self, content: &[u8]) -> Option<&[u8]> {
        if content.is_empty() || content.len() > PACK_BYTES_MAX {
            return None;
        }
        self.out.clear();
        self.out.extend_from_slice(&(content.len() as u32).to_le_bytes());
        self.out.resize(LENGTH_BYTES + get_maximum_output_size(content.len()), 0);
        let packed = compress_into_with_table(content, &mut self.out[LENGTH_BYTES..], &mut self.table).ok()?;
        let stored = LENGTH_BYTES + packed;
        (stored * 8 <= content.len() * WORTH_OF_8).then(|| &self.out[..stored])
    }
}

/// The length that packed bytes claim for their content.
pub(crate) fn raw_bytes(stored: &[u8]) -> u32 {
    Reader::new(stored).u32().unwrap_or(0)
}

/// Puts the content of packed bytes into `out`, in place of what is there.
///
/// # Errors
/// They are not what `pack` gives; `out` is then empty.
pub fn unpack(stored: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    out.clear();
    let mut reader = Reader::new(stored);
    let (raw, packed) = (reader.u32()? as usize, reader.rest());
    if raw > RAW_BYTES_MAX || raw > packed.len().saturating_mul(EXPANSION_MAX) {
        return Err(Malformed("a packed block says that it is longer than it can be"));
    }
    out.resize(raw, 0);
    if decompress_into(packed, out).ok() != Some(raw) {
        out.clear();
        return Err(Malformed("a packed block does not unpack"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    fn text(bytes: usize) -> Vec<u8> {
        (0..).flat_map(|n: u32| format!("{{\"user\":{n},\"name\":\"somebody\"}},").into_bytes()).take(bytes).collect()
    }

    #[test]
    fn what_is_packed_comes_back_and_what_is_not_worth_it_stays() {
        let (mut packer, mut out) = (Packer::default(), Vec::new());
        for bytes in [100, 4096, 5120, 65_534, 65_535, 70_000, PACK_BYTES_MAX] {
            let content = text(bytes);
            let packed = packer.pack(&content).expect("text packs").to_vec();
            assert!(packed.len() * 8 <= bytes * 7);
            unpack(&packed, &mut out).unwrap();
            assert_eq!(out, content);
        }
        let mut noise = vec![0; 4096];
        Prng::new(1).fill(&mut noise);
        assert!(packer.pack(&noise).is_none() && packer.pack(b"").is_none() && packer.pack(b"tiny").is_none());
        assert!(packer.pack(&text(PACK_BYTES_MAX + 1)).is_none());
    }

    #[test]
    fn few_blocks_of_noise_are_tried_and_text_after_them_is_noticed() {
        let (mut packer, mut noise, text) = (Packer::default(), vec![0; 4096], text(4096));
        Prng::new(1).fill(&mut noise);
        assert!((0..2_000).all(|_| packer.pack_if_likely(&noise).is_none()));
        assert!(packer.failures < 100, "{}", packer.failures);
        assert!((0..=SKIPPED_MAX).any(|_| packer.pack_if_likely(&text).is_some()));
        assert!((0..10).all(|_| packer.pack_if_likely(&noise).is_none() && packer.pack_if_likely(&text).is_some()));
    }

    #[test]
    fn a_length_that_cannot_be_costs_no_memory_and_damage_is_an_error_or_other_bytes() {
        let (mut packer, mut out) = (Packer::default(), Vec::new());
        let packed = packer.pack(&text(4096)).unwrap().to_vec();
        for length in [u32::MAX, RAW_BYTES_MAX as u32 + 1, packed.len() as u32 * 255, 4095, 4097, 0] {
            let forged = [&length.to_le_bytes()[..], &packed[4..]].concat();
            let mut fresh = Vec::new();
            assert!(unpack(&forged, &mut fresh).is_err(), "{length}");
            assert!(fresh.is_empty() && fresh.capacity() <= RAW_BYTES_MAX);
        }
        for end in 0..packed.len() {
            assert!(unpack(&packed[..end], &mut out).is_err(), "{end}");
        }
        let mut prng = Prng::new(2);
        for _ in 0..20_000 {
            let mut bytes = packed.clone();
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << prng.below(8);
            if unpack(&bytes, &mut out).is_ok() {
                assert!(out.len() <= RAW_BYTES_MAX);
            }
        }
    }
}
