//! What a user with limits has used, and when his next request may run.
//!
//! Each limit is a leaky bucket, kept as the time until which his use is paid (GCRA, ITU-T I.371). A request takes the next free turn, so
//! waiting connections run in the order of their arrival.
//!
//! A limit holds for the whole cluster. Nodes report their use to each other once a round, and each charges all of it. So that they do not
//! all run at the full rate between two reports, a node pays ahead for the others, by their share of the last rounds.

use ringkv_base::time::Mono;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often nodes report to each other.
pub const ROUND: Duration = Duration::from_millis(100);
/// A user who was idle may use his rate of this time at once.
const BURST_NS: u64 = 250_000_000;
/// A connection runs a batch of about this time at once, and of at least so many requests.
const BATCH_PER_SECOND: u64 = 500;
const BATCH_MIN: u64 = 4;

/// Requests, and bytes in both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Use {
    pub requests: u64,
    pub bytes: u64,
}

#[derive(Debug, Default)]
struct Bucket {
    /// For each second; 0: no limit.
    rate: u64,
    paid_ns: u64,
    /// The use of this node in this round, and what the others have reported in it.
    own: u64,
    others: u64,
    /// Both over the last rounds. Each round halves them.
    recent: (f64, f64),
    /// What the others are expected to use for each unit of this node.
    ratio: f64,
    /// What was paid for them, and they have not reported yet.
    advance: f64,
}

impl Bucket {
    fn ns_of(&self, units: f64) -> u64 {
        if self.rate == 0 { 0 } else { (units * 1e9 / self.rate as f64) as u64 }
    }

    /// Returns when the earlier use is paid.
    fn charge(&mut self, now: Mono, units: f64) -> u64 {
        let turn_ns = self.paid_ns.max(now.0.saturating_sub(BURST_NS));
        self.paid_ns = turn_ns.saturating_add(self.ns_of(units));
        turn_ns
    }

    fn spend(&mut self, now: Mono, units: u64) -> u64 {
        self.own = self.own.saturating_add(units);
        self.advance += units as f64 * self.ratio;
        self.charge(now, units as f64 * (1.0 + self.ratio))
    }

    fn hear(&mut self, now: Mono, units: u64) {
        let covered = self.advance.min(units as f64);
        (self.others, self.advance) = (self.others.saturating_add(units), self.advance - covered);
        self.charge(now, units as f64 - covered);
    }

    fn end_round(&mut self, other_nodes: usize) -> u64 {
        let (own, others) = (std::mem::take(&mut self.own), std::mem::take(&mut self.others));
        // The advance of this round may still be claimed. An older one is given back.
        let surplus = (self.advance - own as f64 * self.ratio).max(0.0);
        (self.advance, self.paid_ns) = (self.advance - surplus, self.paid_ns.saturating_sub(self.ns_of(surplus)));
        self.recent = (self.recent.0 / 2.0 + own as f64, self.recent.1 / 2.0 + others as f64);
        self.ratio = (self.recent.1 / self.recent.0.max(1.0)).min(other_nodes as f64);
        own
    }
}

/// One user's, on one node. All its cores share it.
#[derive(Debug)]
pub struct Meter {
    pub limits: Use,
    /// Of requests, and of bytes.
    buckets: Mutex<[Bucket; 2]>,
    is_retired: AtomicBool,
}

impl Meter {
    /// A limit of 0 is none.
    pub fn new(limits: Use) -> Meter {
        let buckets = Mutex::new([limits.requests, limits.bytes].map(|rate| Bucket { rate, ..Bucket::default() }));
        Meter { limits, buckets, is_retired: AtomicBool::new(false) }
    }

    fn buckets(&self) -> MutexGuard<'_, [Bucket; 2]> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges a use, and returns its turn: the time at which all earlier use is paid.
    pub fn spend(&self, now: Mono, used: Use) -> Mono {
        let [requests, bytes] = &mut *self.buckets();
        Mono(requests.spend(now, used.requests).max(bytes.spend(now, used.bytes)))
    }

    /// Gives a request back that was charged, and will not run.
    pub fn refund_request(&self) {
        let [requests, _] = &mut *self.buckets();
        (requests.own, requests.paid_ns) = (requests.own.saturating_sub(1), requests.paid_ns.saturating_sub(requests.ns_of(1.0)));
    }

    /// Charges what another node has reported.
    pub fn hear(&self, now: Mono, used: Use) {
        let [requests, bytes] = &mut *self.buckets();
        requests.hear(now, used.requests);
        bytes.hear(now, used.bytes);
    }

    /// Returns this node's use in the round, for its report.
    pub fn end_round(&self, other_nodes: usize) -> Use {
        let [requests, bytes] = &mut *self.buckets();
        Use { requests: requests.end_round(other_nodes), bytes: bytes.end_round(other_nodes) }
    }

    /// The most requests that one connection runs at once. A longer burst would hold up other users. Nobody knows the bytes of its
    /// answers before it has run, so it is short under a limit of bytes.
    pub fn batch_max(&self) -> usize {
        let most = if self.limits.bytes == 0 { 1024 } else { 16 };
        (if self.limits.requests == 0 { most } else { (self.limits.requests / BATCH_PER_SECOND).clamp(BATCH_MIN, most) }) as usize
    }

    /// The user's limits have changed, so his debt is void.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
    }

    pub fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Use = Use { requests: 1, bytes: 0 };
    const MS: u64 = 1_000_000;
    const START: u64 = 1000 * MS;

    /// Each node has a client that sends a request after this pause. Returns the requests of each 100 ms of 20 s, and the longest wait.
    fn run(limit: u64, pauses_ns: &[u64]) -> (Vec<u64>, u64) {
        let meters = Vec::from_iter(pauses_ns.iter().map(|_| Meter::new(Use { requests: limit, bytes: 0 })));
        let (mut next, mut counts, mut longest_ns) = (vec![START; meters.len()], vec![0; 201], 0);
        for ms in 0..20_000 {
            let now = START + ms * MS;
            for (node, meter) in meters.iter().enumerate() {
                while next[node] <= now {
                    let turn = meter.spend(Mono(next[node]), ONE).0.max(next[node]);
                    counts[(((turn - START) / (100 * MS)) as usize).min(200)] += 1;
                    (longest_ns, next[node]) = (longest_ns.max(turn - next[node]), turn + pauses_ns[node]);
                }
                if (ms + 37 * node as u64).is_multiple_of(100) {
                    let used = meter.end_round(meters.len() - 1);
                    meters.iter().filter(|other| !std::ptr::eq(*other, meter)).for_each(|other| other.hear(Mono(now), used));
                }
            }
        }
        counts.pop();
        (counts, longest_ns)
    }

    #[test]
    fn a_flood_gets_its_limit_through_any_number_of_nodes() {
        let polite = 20 * MS;
        for pauses in [&[1000][..], &[1000; 3], &[1000; 20], &[1000, polite, polite], &[1000, 1000, polite, 2 * MS, polite]] {
            let (counts, _) = run(2000, pauses);
            let (all, steady) = (counts.iter().sum::<u64>(), &counts[100..]);
            assert!((39_000..=41_000 + 700 * pauses.len() as u64).contains(&all), "{all} with {pauses:?}");
            assert!((19_600..=20_400).contains(&steady.iter().sum::<u64>()), "{steady:?} with {pauses:?}");
            assert!(steady.iter().all(|count| *count <= 500), "no round has a burst: {steady:?} with {pauses:?}");
        }
    }

    #[test]
    fn a_user_below_his_limit_never_waits() {
        for pauses in [&[MS * 10 / 16][..], &[2 * MS; 3], &[13 * MS; 20], &[MS, 5 * MS, 50 * MS]] {
            assert_eq!(run(2000, pauses).1, 0, "{pauses:?}");
        }
    }

    #[test]
    fn a_large_request_runs_at_once_and_the_next_one_waits_for_it() {
        let meter = Meter::new(Use { requests: 0, bytes: 1000 });
        assert!(meter.spend(Mono(START), Use { requests: 1, bytes: 5000 }) <= Mono(START));
        assert_eq!(meter.spend(Mono(START), ONE), Mono(START + 5000 * MS - BURST_NS));
        meter.spend(Mono(START), Use { requests: u64::MAX, bytes: u64::MAX });
        assert_eq!(meter.spend(Mono(START), ONE), Mono(u64::MAX));
    }
}
