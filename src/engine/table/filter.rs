//! A Bloom filter over the keys of a table (Bloom, "Space/time trade-offs in hash coding with allowable errors", 1970), probed by double
//! hashing (Kirsch and Mitzenmacher, "Less hashing, same performance", 2006).
//!
//! The content on disk is the number of probes (u8), then the bits: bit `i` is bit `i % 8` of byte `i / 8`.

use ringkv_base::checksum::hash64;
use ringkv_base::codec::Malformed;
use ringkv_base::prefetch::prefetch;
use std::rc::Rc;

const PROBES_MAX: u32 = 30;
const PROBES_PREFETCHED: u32 = 3;

/// The hash of a key prefix (`format::put_key_prefix`) that filters hold.
#[inline]
pub fn prefix_hash(prefix: &[u8]) -> u64 {
    hash64(prefix)
}

/// A filter in memory. Its clones share the bits.
#[derive(Clone, Debug)]
pub struct Filter {
    probes: u32,
    bits: Rc<[u8]>,
}

/// A filter that is being filled. That takes a while for many keys, so they come in parts.
#[derive(Debug)]
pub(crate) struct FilterDraft {
    content: Vec<u8>,
    probes: u32,
}

impl FilterDraft {
    /// For so many keys, with `bits_per_key` bits each.
    pub(crate) fn new(keys: usize, bits_per_key: f32) -> FilterDraft {
        let bits = (keys as f64 * f64::from(bits_per_key)).ceil().max(64.0) as usize;
        let probes = ((f64::from(bits_per_key) * std::f64::consts::LN_2).round() as u32).clamp(1, PROBES_MAX);
        let mut content = vec![0; 1 + bits.div_ceil(8)];
        content[0] = probes as u8;
        FilterDraft { content, probes }
    }

    pub(crate) fn add(&mut self, hashes: &[u64]) {
        let bits = (self.content.len() as u64 - 1) * 8;
        for &hash in hashes {
            for at in probe(hash, self.probes, bits) {
                self.content[1 + at / 8] |= 1 << (at % 8);
            }
        }
    }

    /// The filter's content.
    pub(crate) fn finish(self) -> Vec<u8> {
        self.content
    }
}

impl Filter {
    /// The content of a filter over `hashes` with `bits_per_key` bits each.
    pub fn build(hashes: &[u64], bits_per_key: f32) -> Vec<u8> {
        let mut draft = FilterDraft::new(hashes.len(), bits_per_key);
        draft.add(hashes);
        draft.finish()
    }

    pub fn parse(content: &[u8]) -> Result<Filter, Malformed> {
        let probes = *content.first().ok_or(Malformed("filter too short"))?;
        if content.len() < 2 || !(1..=PROBES_MAX).contains(&u32::from(probes)) {
            return Err(Malformed("impossible filter"));
        }
        Ok(Filter { probes: probes.into(), bits: content[1..].into() })
    }

    /// False: no key with this hash was put in. True: perhaps one was.
    #[inline]
    pub fn may_hold(&self, hash: u64) -> bool {
        probe(hash, self.probes, self.bits.len() as u64 * 8).all(|at| self.bits[at / 8] >> (at % 8) & 1 == 1)
    }

    /// Begins to load the first bits that `may_hold` looks at. They refuse most keys.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u64) {
        probe(hash, PROBES_PREFETCHED, self.bits.len() as u64 * 8).for_each(|at| prefetch(&self.bits[at / 8..]));
    }

    /// Bytes in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        1 + self.bits.len()
    }
}

/// The bits of a hash. The step is odd and mixed anew, so that hashes which begin alike part at once.
#[inline]
fn probe(hash: u64, probes: u32, bits: u64) -> impl Iterator<Item = usize> {
    let step = hash.rotate_left(32).wrapping_mul(0x9FB2_1C65_1E98_DF25) | 1;
    (0..u64::from(probes)).map(move |n| ((u128::from(hash.wrapping_add(step.wrapping_mul(n))) * u128::from(bits)) >> 64) as usize)
}

/// The share of false positives of a filter, by theory.
#[cfg(test)]
fn false_positives(bits_per_key: f32) -> f64 {
    let probes = (f64::from(bits_per_key) * std::f64::consts::LN_2).round().clamp(1.0, f64::from(PROBES_MAX));
    (1.0 - (-probes / f64::from(bits_per_key)).exp()).powf(probes)
}

/// Bits a key for a wanted share of false positives.
pub(crate) fn bits_for_false_positives(share: f64) -> f32 {
    (-share.clamp(1e-9, 0.5).ln() / (std::f64::consts::LN_2 * std::f64::consts::LN_2)) as f32
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn what_was_put_in_is_held_and_the_rest_is_refused_as_theory_says() {
        let mut prng = Prng::new(2);
        for bits in [4.0f32, 9.6, 10.0, 12.1, 16.0] {
            let hashes: Vec<u64> = (0..40_000).map(|_| prng.next_u64()).collect();
            let filter = Filter::parse(&Filter::build(&hashes, bits)).unwrap();
            assert!(hashes.iter().all(|&hash| filter.may_hold(hash)));
            assert!(filter.memory_bytes() as f32 <= 40_000.0 * bits / 8.0 + 2.0);
            let probes = 400_000;
            let wrong = (0..probes).filter(|_| filter.may_hold(prng.next_u64())).count() as f64 / f64::from(probes);
            let theory = false_positives(bits);
            let noise = 5.0 * (theory / f64::from(probes)).sqrt();
            assert!((wrong - theory).abs() <= theory * 0.12 + noise, "{bits} bits: {wrong} against {theory}");
        }
    }

    #[test]
    fn an_empty_filter_holds_nothing_and_short_content_is_refused() {
        let filter = Filter::parse(&Filter::build(&[], 10.0)).unwrap();
        assert!((0..1000u64).all(|n| !filter.may_hold(n.wrapping_mul(0x9E37_79B9_7F4A_7C15))));
        assert!(Filter::parse(&[]).is_err() && Filter::parse(&[7]).is_err() && Filter::parse(&[0, 1]).is_err());
        assert!(Filter::parse(&[31, 1]).is_err());
    }
}
