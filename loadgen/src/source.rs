//! Where a thread's requests come from: an open plan, a closed loop, every key once (fill), every key back (verify).

use crate::draw::KeyDraw;
use crate::ledger::Ledger;
use crate::permute::Permutation;
use crate::plan::{Arrivals, Mix, OpKind};
use crate::slots::Planned;
use ringkv::base::prng::Prng;
use std::collections::VecDeque;

/// What is still to be asked.
pub enum Work {
    Open(Arrivals),
    Closed,
    /// Puts to permuted indexes from `next` on, every `step`-th.
    Fill {
        permutation: Permutation,
        next: u64,
        step: u64,
    },
    /// Gets of tracked keys from `next` on, every `step`-th.
    Verify {
        next: u64,
        step: u64,
        end: u64,
    },
}

/// A thread's source of requests.
pub struct Source {
    pub work: Work,
    pub mix: Mix,
    pub draw: KeyDraw,
    pub random: Prng,
    pub keys: u64,
    /// Requests to be tried again, each from an instant on.
    retries: VecDeque<Planned>,
    retries_left: u64,
    /// Requests that a counted load may still hand out. Other work begins with more than it can use.
    requests_left: u64,
}

impl Source {
    pub fn new(work: Work, mix: Mix, draw: KeyDraw, random: Prng, keys: u64) -> Source {
        let retries_left = keys.saturating_mul(10).saturating_add(1000);
        Source { work, mix, draw, random, keys, retries: VecDeque::new(), retries_left, requests_left: u64::MAX }
    }

    /// The same source, which hands out so many requests and no more.
    pub fn limited_to(self, requests: u64) -> Source {
        Source { requests_left: requests, ..self }
    }

    /// A counted load has handed out its last request.
    pub fn is_used_up(&self) -> bool {
        self.requests_left == 0
    }

    /// Every request must be answered before the phase ends, and refused ones are tried again.
    pub fn is_exhaustive(&self) -> bool {
        matches!(self.work, Work::Fill { .. } | Work::Verify { .. })
    }

    /// When the next arrival is due; None where requests follow answers.
    pub fn next_arrival_ns(&self) -> Option<u64> {
        match &self.work {
            Work::Open(arrivals) => (!self.is_used_up()).then(|| arrivals.next_ns()),
            _ => self.retries.front().map(|retry| retry.at_ns),
        }
    }

    /// An arrival that is due by `now_ns`, in an open loop.
    #[inline]
    pub fn arrival(&mut self, now_ns: u64) -> Option<Planned> {
        let Work::Open(arrivals) = &mut self.work else { return None };
        let at_ns = arrivals.next_ns();
        if at_ns > now_ns {
            return None;
        }
        self.requests_left = self.requests_left.checked_sub(1)?;
        arrivals.advance();
        let kind = self.mix.draw(&mut self.random);
        Some(Planned { at_ns, key: self.draw.draw(kind, &mut self.random), kind })
    }

    /// To be tried again at `at_ns`. False: it has been tried too often.
    pub fn retry(&mut self, planned: Planned) -> bool {
        self.retries_left = self.retries_left.saturating_sub(1);
        if self.retries_left > 0 {
            self.retries.push_back(planned);
        }
        self.retries_left > 0
    }

    /// Nothing is left that was not handed out.
    pub fn is_empty(&self) -> bool {
        let done = match &self.work {
            Work::Open(_) | Work::Closed => false,
            Work::Fill { next, .. } => *next >= self.keys,
            Work::Verify { next, end, .. } => next >= end,
        };
        done && self.retries.is_empty()
    }

    /// The next request for a client that has room, unless the loop is open.
    pub fn next(&mut self, ledger: Option<&Ledger>, now_ns: u64) -> Option<Planned> {
        if self.retries.front().is_some_and(|retry| retry.at_ns <= now_ns) {
            return self.retries.pop_front().map(|retry| Planned { at_ns: now_ns, ..retry });
        }
        self.requests_left = self.requests_left.checked_sub(1)?;
        let (key, kind) = self.draw_next(ledger)?;
        Some(Planned { at_ns: now_ns, key, kind })
    }

    fn draw_next(&mut self, ledger: Option<&Ledger>) -> Option<(u64, OpKind)> {
        match &mut self.work {
            Work::Open(_) => None,
            Work::Closed => {
                let kind = self.mix.draw(&mut self.random);
                Some((self.draw.draw(kind, &mut self.random), kind))
            }
            Work::Fill { permutation, next, step } => {
                let index = *next;
                (index < self.keys).then(|| {
                    *next += *step;
                    (permutation.apply(index), OpKind::Put)
                })
            }
            Work::Verify { next, step, end } => {
                while *next < *end {
                    let key = *next;
                    *next += *step;
                    if ledger.is_none_or(|ledger| ledger.was_written(key)) {
                        return Some((key, OpKind::Get));
                    }
                }
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draw::Shape;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    fn source(work: Work, keys: u64) -> Source {
        let draw = KeyDraw::new(Shape::Uniform, keys, 1, &Arc::new(AtomicU64::new(keys)));
        Source::new(work, Mix { weights: [1, 1, 0] }, draw, Prng::new(1), keys)
    }

    #[test]
    fn a_fill_over_threads_hands_out_every_key_once() {
        let keys = 10_000;
        let mut seen = vec![0u32; keys as usize];
        for thread in 0..2 {
            let mut source = source(Work::Fill { permutation: Permutation::new(keys, 5), next: thread, step: 2 }, keys);
            while !source.is_empty() {
                let planned = source.next(None, 0).unwrap();
                assert_eq!(planned.kind, OpKind::Put);
                seen[planned.key as usize] += 1;
            }
        }
        assert!(seen.iter().all(|&count| count == 1));
    }

    #[test]
    fn a_verify_asks_for_written_keys_only() {
        let ledger = Ledger::new(1, 100, 0);
        [3u64, 50, 99].iter().for_each(|&key| _ = ledger.begin_write(key, false, 0));
        let mut source = source(Work::Verify { next: 0, step: 1, end: 100 }, 100);
        let asked: Vec<u64> = std::iter::from_fn(|| source.next(Some(&ledger), 0)).map(|planned| planned.key).collect();
        assert_eq!(asked, [3, 50, 99]);
    }

    #[test]
    fn arrivals_carry_their_planned_times() {
        let mut source = source(Work::Open(Arrivals::new(1e6, Prng::new(1))), 100);
        let planned: Vec<Planned> = std::iter::from_fn(|| source.arrival(1_000_000)).collect();
        assert!((900..1100).contains(&planned.len()), "{}", planned.len());
        assert!(planned.windows(2).all(|pair| pair[0].at_ns <= pair[1].at_ns));
        assert!(source.next_arrival_ns().unwrap() > 1_000_000);
    }
}
