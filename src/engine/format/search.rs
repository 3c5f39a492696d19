//! Searches sorted numbers that are mostly spread evenly, as tokens are. Each step of a binary search would miss the CPU's cache.

use ringkv_base::prefetch::prefetch_lines;

/// The search begins with this many numbers on each side of its guess.
const REACH: usize = 24;

/// The first and the last of some sorted numbers. Their owner keeps this copy, which saves a miss.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ends {
    first: u64,
    last: u64,
}

impl Ends {
    pub(crate) fn of(sorted: &[u64]) -> Ends {
        sorted.first().zip(sorted.last()).map_or_else(Ends::default, |(&first, &last)| Ends { first, last })
    }

    /// Where `wanted` would be among `count` evenly spread numbers. It is at most `count`.
    #[inline]
    pub(crate) fn guess(self, count: usize, wanted: u64) -> usize {
        let share = wanted.min(self.last).saturating_sub(self.first) as f64 / self.last.saturating_sub(self.first).max(1) as f64;
        (share * count as f64) as usize
    }
}

/// Like `partition_point`. Any `guess` up to the count gives the same result, and a good one touches few cache lines.
#[inline]
pub(crate) fn partition_near(sorted: &[u64], guess: usize, is_before: impl Fn(&u64) -> bool) -> usize {
    let near = guess.saturating_sub(REACH)..sorted.len().min(guess + REACH);
    prefetch_lines(&sorted[near.clone()]);
    match near.start + sorted[near.clone()].partition_point(&is_before) {
        at if at == near.start => sorted[..at].partition_point(is_before),
        at if at == near.end => at + sorted[at..].partition_point(is_before),
        at => at,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn it_agrees_with_a_binary_search_on_even_skewed_and_equal_numbers() {
        let mut prng = Prng::new(1);
        for (count, shifts) in (0..150).flat_map(|count| [(count, 0..1), (count, 0..64), (count, 62..64)]) {
            let mut sorted = Vec::from_iter(shifts.cycle().take(count).map(|shift| prng.next_u64() >> shift));
            sorted.sort_unstable();
            for wanted in sorted.iter().flat_map(|number| [*number, number.wrapping_add(1)]).chain([0, u64::MAX]) {
                let is_before = |number: &u64| *number < wanted;
                for guess in [0, Ends::of(&sorted).guess(count, wanted), count] {
                    assert_eq!(partition_near(&sorted, guess, is_before), sorted.partition_point(is_before), "{wanted} in {sorted:?}");
                }
            }
        }
    }

    #[test]
    fn the_guess_is_within_reach_for_the_groups_of_a_table() {
        let mut prng = Prng::new(2);
        let mut tokens = Vec::from_iter((0..64_000).map(|_| (5 << 60) + (prng.next_u64() >> 8)));
        tokens.sort_unstable();
        let firsts = Vec::from_iter(tokens.into_iter().step_by(16));
        assert!(firsts.iter().enumerate().all(|(at, token)| Ends::of(&firsts).guess(firsts.len(), *token).abs_diff(at) < REACH));
    }
}
