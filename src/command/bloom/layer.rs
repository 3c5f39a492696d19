//! One sub-filter: its size for a capacity and an error rate, and the bits that stand for an item.
//!
//! It is a blocked Bloom filter (Putze, Sanders and Singler, "Cache-, hash- and space-efficient Bloom filters", 2007). An item chooses one
//! block and sets all its bits there. Blocks fill unevenly, so the filter needs a few more bits than a classic one.

use crate::storage::pieces::PIECE_BYTES;
use std::f64::consts::LN_2;
use xxhash_rust::xxh3::xxh3_128;

pub(super) const BLOCK_BYTES_MIN: usize = 64;
/// An add logs up to one block.
pub(super) const BLOCK_BYTES_MAX: usize = 512;
/// The bits of a hash that choose one bit of the largest block.
const CHOICE_BITS: u32 = 12;
/// The hash of an item has 128 bits, so no size gives a lower rate.
const RATE_MIN: f64 = 1e-30;
/// The expected rate is this share of the one asked for. The rest covers chance.
const RATE_SHARE: f64 = 0.92;

const _: () = assert!(PIECE_BYTES.is_multiple_of(BLOCK_BYTES_MAX), "an aligned block lies in one piece");
const _: () = assert!(8 * BLOCK_BYTES_MAX == 1 << CHOICE_BITS);

/// The hash of an item. Stored filters depend on it, and on `Layer::block_of` and `Layer::bits_of`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hashed(u64, u64);

impl Hashed {
    pub(super) fn of(item: &[u8]) -> Hashed {
        let hash = xxh3_128(item);
        Hashed((hash >> 64) as u64, hash as u64)
    }
}

/// Output `step` of the generator SplitMix64.
fn mixed(seed: u64, step: u64) -> u64 {
    let mut word = seed.wrapping_add(step.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    word = (word ^ word >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    word = (word ^ word >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ word >> 31
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layer {
    /// The offset of its first block among the filter's bytes: a multiple of `block_bytes`.
    pub start: usize,
    pub blocks: usize,
    /// A power of two.
    pub block_bytes: usize,
    /// The number of bits that an item sets.
    pub hashes: u8,
}

impl Layer {
    /// The smallest layer from offset `from` on whose false positives stay below `rate` until it has `capacity` items.
    pub(super) fn sized(from: usize, capacity: u64, rate: f64) -> Layer {
        let rate = rate.max(RATE_MIN);
        // Lower rates suffer more from uneven blocks, and larger blocks are more even.
        let block_bytes = BLOCK_BYTES_MIN << [1e-4, 1e-6, 1e-9].into_iter().filter(|bound| rate < *bound).count();
        let hashes = (0.9 * -rate.log2()).round().max(1.0) as u8;
        // An item that seems to be there does not count, so the others set more bits than average ones.
        let items = capacity as f64 * (1.0 + rate / 2.0);
        let blocks = (items / load_max(8.0 * block_bytes as f64, hashes.into(), RATE_SHARE * rate)).ceil() as usize;
        Layer { start: from.next_multiple_of(block_bytes), blocks, block_bytes, hashes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.blocks.saturating_mul(self.block_bytes)
    }

    pub(super) fn end(&self) -> usize {
        self.start.saturating_add(self.bytes())
    }

    /// The offset of the item's block.
    pub(super) fn block_of(&self, item: Hashed) -> usize {
        let block = (u128::from(mixed(item.0, self.start as u64)) * self.blocks as u128) >> 64;
        self.start + block as usize * self.block_bytes
    }

    /// The item's bits in its block, each as a byte's offset and a mask. They are independent of those in other layers.
    pub(super) fn bits_of(&self, item: Hashed) -> impl Iterator<Item = (usize, u8)> {
        const CHOICES: u8 = (u64::BITS / CHOICE_BITS) as u8;
        let (first, last_bit, mut word) = (self.start as u64, 8 * self.block_bytes - 1, 0);
        (0..self.hashes).map(move |at| {
            word = if at % CHOICES == 0 { mixed(item.1, first + u64::from(at)) } else { word >> CHOICE_BITS };
            let bit = word as usize & last_bit;
            (bit / 8, 1 << (bit % 8))
        })
    }
}

/// The highest mean number of items in a block at which false positives stay below `rate`. The number in one block follows Poisson's law.
fn load_max(bits: f64, hashes: i32, rate: f64) -> f64 {
    // A classic filter reaches this load, and no blocked one does.
    let (mut low, mut high) = (0.0, bits * LN_2 * LN_2 / -rate.ln());
    let rates: Vec<f64> = (0..2 * high as u32 + 64).map(|items| block_rate(bits, hashes, items)).collect();
    for _ in 0..10 {
        let load: f64 = (low + high) / 2.0;
        let (mut chance, mut expected) = ((-load).exp(), 0.0);
        for (next, block_rate) in (1_u32..).zip(&rates) {
            expected += chance * block_rate;
            chance *= load / f64::from(next);
        }
        if expected <= rate { low = load } else { high = load }
    }
    low
}

/// The rate of false positives of a block with so many items.
fn block_rate(bits: f64, hashes: i32, items: u32) -> f64 {
    if items == 0 {
        return 0.0;
    }
    let throws = f64::from(items) * f64::from(hashes) / (bits - 0.5);
    let clear = (-throws).exp();
    // The share of set bits varies from block to block, which raises the mean of its power.
    let variance = clear * (1.0 - (1.0 + throws) * clear) / bits;
    let spread = f64::from(hashes * (hashes - 1) / 2) * variance / (1.0 - clear).powi(2);
    ((1.0 - clear).powi(hashes) * spread.exp()).min(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bloom::filter::Options;
    use ringkv_base::prng::Prng;

    /// Fills a layer with items that are new to it, and returns its bytes.
    fn filled(layer: Layer, capacity: u64, prng: &mut Prng) -> Vec<u8> {
        let (mut bytes, mut items) = (vec![0; layer.bytes()], 0);
        while items < capacity {
            let item = Hashed::of(&prng.next_u64().to_le_bytes());
            let (block, mut is_new) = (layer.block_of(item) - layer.start, false);
            for (at, mask) in layer.bits_of(item) {
                is_new |= bytes[block + at] & mask == 0;
                bytes[block + at] |= mask;
            }
            items += u64::from(is_new);
        }
        bytes
    }

    /// The chance that an item with a random hash finds all its bits set. Counting would take 10^9 lookups for a rate of 1e-6.
    fn false_positives(layer: Layer, bytes: &[u8]) -> f64 {
        let share = |block: &[u8]| f64::from(block.iter().map(|byte| byte.count_ones()).sum::<u32>()) / (8 * block.len()) as f64;
        bytes.chunks(layer.block_bytes).map(|block| share(block).powi(layer.hashes.into())).sum::<f64>() / layer.blocks as f64
    }

    #[test]
    fn false_positives_at_capacity_stay_within_the_rate() {
        let mut prng = Prng::new(1);
        for rate in [0.25, 0.1, 1e-2, 1e-3, 1e-4, 1e-5, 1e-6] {
            for (capacity, expansion, layers) in [(60_000, 0, 1), (4_000, 2, 4), (500, 1, 40)] {
                let (options, mut end, mut found) = (Options { rate, capacity, expansion }, 0, 0.0);
                for at in 0..layers {
                    let layer = Layer::sized(end, options.capacity_of(at), options.rate_of(at));
                    found += false_positives(layer, &filled(layer, options.capacity_of(at), &mut prng));
                    end = layer.end();
                }
                assert!((0.3..1.1).contains(&(found / rate)), "{options:?}: {found}");
            }
        }
    }

    #[test]
    fn the_bits_of_an_item_are_as_good_as_random() {
        for (rate, lookups) in [(1e-2, 200_000), (5e-5, 2_000_000)] {
            let layer = Layer::sized(4096, 5_000, rate);
            let bytes = filled(layer, 5_000, &mut Prng::new(2));
            let is_there = |number: &u64| {
                let item = Hashed::of(&number.to_be_bytes());
                let block = layer.block_of(item) - layer.start;
                layer.bits_of(item).all(|(at, mask)| bytes[block + at] & mask != 0)
            };
            let (counted, expected) = ((0..lookups).filter(is_there).count() as f64, lookups as f64 * false_positives(layer, &bytes));
            assert!((counted - expected).abs() < 3.0 * expected.sqrt(), "{rate}: {counted} for {expected}");
        }
    }

    #[test]
    fn a_layer_is_little_larger_than_a_classic_filter() {
        for exponent in 1..=30 {
            let rate = 0.1_f64.powi(exponent);
            let share = 8.0 * Layer::sized(0, 1 << 30, rate).bytes() as f64 / (f64::from(1 << 30) * -rate.ln() / LN_2 / LN_2);
            assert!(share > 1.0 && share < if exponent <= 12 { 1.25 } else { 3.0 }, "{rate}: {share}");
        }
    }

    #[test]
    fn the_bytes_that_an_item_sets_are_frozen() {
        let (layer, item) = (Layer { start: 128, blocks: 1000, block_bytes: 128, hashes: 7 }, Hashed::of(b"item"));
        assert_eq!(
            format!("{} {:?}", layer.block_of(item), Vec::from_iter(layer.bits_of(item))),
            "20992 [(94, 4), (42, 8), (33, 16), (118, 1), (72, 128), (35, 2), (93, 2)]"
        );
    }
}
