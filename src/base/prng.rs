//! A small deterministic generator (xoshiro256++ seeded by splitmix64; Blackman and Vigna, "Scrambled linear pseudorandom number
//! generators"). For simulation, load and jitter; not for secrets.

/// xoshiro256++ state.
#[derive(Clone, Debug)]
pub struct Prng {
    state: [u64; 4],
}

impl Prng {
    /// The same seed gives the same numbers, on every machine.
    pub fn new(seed: u64) -> Prng {
        let mut mix = seed;
        let mut next = || {
            mix = mix.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut z = mix;
            z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            z ^ (z >> 31)
        };
        Prng { state: [next(), next(), next(), next()] }
    }

    /// Uniform over all of u64.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let s = &mut self.state;
        let result = s[0].wrapping_add(s[3]).rotate_left(23).wrapping_add(s[0]);
        let t = s[1] << 17;
        s[2] ^= s[0];
        s[3] ^= s[1];
        s[1] ^= s[2];
        s[0] ^= s[3];
        s[2] ^= t;
        s[3] = s[3].rotate_left(45);
        result
    }

    /// Uniform over `0..bound`; `bound` must not be 0. Lemire's multiply-shift; the bias below 2^-32 is accepted.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        debug_assert!(bound > 0);
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Uniform over `low..high`.
    #[inline]
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low)
    }

    /// One of them, each alike; `None` of none. It draws once in any case.
    #[inline]
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        from.get(self.below(from.len().max(1) as u64) as usize)
    }

    /// True once in `n` on average.
    #[inline]
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Uniform over [0, 1).
    #[inline]
    pub fn unit(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 * (1.0 / (1u64 << 53) as f64)
    }

    /// Exponential with the given mean.
    #[inline]
    pub fn exponential(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.unit()).ln()
    }

    /// Fills `bytes`.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            let word = self.next_u64().to_le_bytes();
            chunk.copy_from_slice(&word[..chunk.len()]);
        }
    }

    /// A generator of its own, independent of how this one goes on.
    pub fn fork(&mut self) -> Prng {
        Prng::new(self.next_u64())
    }
}

/// The seeds of a random test. The full tier sets `RINGKV_SEEDS=all` and gets `0..all`. The quick tier gets a twentieth of them.
/// `RINGKV_SEEDS=1000..2000 cargo test NAME` runs others.
#[doc(hidden)]
pub fn seeds(all: u64) -> std::ops::Range<u64> {
    let Ok(asked) = std::env::var("RINGKV_SEEDS") else { return 0..all.div_ceil(20) };
    asked.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?)).unwrap_or(0..all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_repeats_and_ranges_hold() {
        let mut a = Prng::new(7);
        let mut b = Prng::new(7);
        for _ in 0..1000 {
            assert_eq!(a.next_u64(), b.next_u64());
            assert!(a.between(5, 9) - 5 < 4);
            b.next_u64();
            assert!((0.0..1.0).contains(&a.unit()));
            b.next_u64();
        }
    }
}
