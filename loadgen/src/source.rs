//! Where a thread's requests come from: an open plan, a closed loop, every key once (fill), every key back (verify).

use crate::draw::KeyDraw;
use crate::ledger::Ledger;
use crate::permute::Permutation;
use crate::plan::{Arrivals, Mix, OpKind, RMW};
use crate::slots::Planned;
use ringkv::base::prng::Prng;
use std::collections::VecDeque;
use std::ops::Range;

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
    /// Gets of the keys in the ledger's entries, or of all own keys, from `next` on, every `step`-th.
    Verify {
        is_of_all: bool,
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
    /// The keys that this generator may write.
    own: Range<u64>,
    /// The lowest index of a fill whose put has failed for good.
    first_failed: u64,
    /// Requests to be tried again, each from an instant on.
    retries: VecDeque<Planned>,
    retries_left: u64,
    /// Requests that a counted load may still hand out. Other work begins with more than it can use.
    requests_left: u64,
}

impl Source {
    pub fn new(work: Work, mix: Mix, draw: KeyDraw, random: Prng, own: Range<u64>) -> Source {
        let retries_left = (own.end - own.start).saturating_mul(10).saturating_add(1000);
        Source { work, mix, draw, random, own, first_failed: u64::MAX, retries: VecDeque::new(), retries_left, requests_left: u64::MAX }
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
        Some(self.draw_request(at_ns))
    }

    /// A write for another generator's key goes to one of this generator. It is always the same one, so hot keys stay hot.
    #[inline]
    fn draw_request(&mut self, at_ns: u64) -> Planned {
        let drawn = self.mix.draw(&mut self.random);
        let (kind, is_rmw) = if drawn == RMW { (OpKind::Get, true) } else { (OpKind::ALL[drawn], false) };
        let mut key = self.draw.draw(kind, &mut self.random);
        if !self.own.contains(&key) && (is_rmw || kind != OpKind::Get || self.draw.follows_puts()) {
            key = self.own.start + key % (self.own.end - self.own.start);
        }
        Planned { at_ns, key, kind, is_rmw }
    }

    /// A request has failed, and gets no further try.
    pub fn give_up(&mut self, planned: Planned) {
        if let Work::Fill { permutation, .. } = &self.work {
            self.first_failed = self.first_failed.min(permutation.invert(planned.key - self.own.start));
        }
    }

    /// All of this thread's indexes below the result are written. `open` has the keys in flight. None: this is no fill.
    pub fn filled(&self, open: impl Iterator<Item = u64>) -> Option<u64> {
        let Work::Fill { permutation, next, .. } = &self.work else { return None };
        let unwritten = open.chain(self.retries.iter().map(|retry| retry.key)).map(|key| permutation.invert(key - self.own.start));
        unwritten.chain([*next, self.first_failed, self.own.end - self.own.start]).min()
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
            Work::Fill { next, .. } => self.own.start + next >= self.own.end,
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
        let (key, kind) = match &mut self.work {
            Work::Open(_) => return None,
            Work::Closed => return Some(self.draw_request(now_ns)),
            Work::Fill { permutation, next, step } => {
                (self.own.start + permutation.apply(advance(next, *step, self.own.end - self.own.start)?), OpKind::Put)
            }
            Work::Verify { is_of_all: true, next, step, end } => (self.own.start + advance(next, *step, *end)?, OpKind::Get),
            Work::Verify { is_of_all: false, next, step, end } => {
                (std::iter::from_fn(|| advance(next, *step, *end)).find_map(|entry| ledger?.written_key(entry))?, OpKind::Get)
            }
        };
        Some(Planned { at_ns: now_ns, key, kind, is_rmw: false })
    }
}

fn advance(next: &mut u64, step: u64, end: u64) -> Option<u64> {
    (*next < end).then(|| std::mem::replace(next, *next + step))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draw::Shape;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;

    fn source(work: Work, keys: u64) -> Source {
        let draw = KeyDraw::new(Shape::Uniform, keys, 1, &Arc::new(AtomicU64::new(keys)));
        Source::new(work, Mix { weights: [1, 1, 0, 1] }, draw, Prng::new(1), 0..keys)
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
        let mut source = source(Work::Verify { is_of_all: false, next: 0, step: 1, end: 100 }, 100);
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

    #[test]
    fn a_share_reads_all_keys_and_writes_only_its_own() {
        let mut source = Source { own: 30..60, ..source(Work::Closed, 90) };
        let foreign: Vec<Planned> = (0..1000).filter_map(|_| source.next(None, 0)).filter(|it| !(30..60).contains(&it.key)).collect();
        assert!(foreign.len() > 150 && foreign.iter().all(|planned| planned.kind == OpKind::Get && !planned.is_rmw));
    }

    #[test]
    fn a_fill_is_done_only_up_to_its_first_unwritten_key() {
        let mut source = Source { own: 500..570, ..source(Work::Fill { permutation: Permutation::new(70, 5), next: 0, step: 1 }, 1000) };
        let puts: Vec<Planned> = std::iter::from_fn(|| source.next(None, 0)).collect();
        assert!((0..=70).all(|done| source.filled(puts[done..].iter().map(|put| put.key)) == Some(done as u64)));
        source.retry(puts[9]);
        assert_eq!(source.filled(std::iter::empty()), Some(9));
        source.give_up(puts[4]);
        assert_eq!(source.filled(std::iter::empty()), Some(4));
    }
}
