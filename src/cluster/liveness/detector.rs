//! How slow each peer is, from what it answered: whom to ask first, and when to ask another as well.
//!
//! An accrual detector (Hayashibara, Défago, Yared, Katayama, "The phi accrual failure detector", 2004): no verdict, but a number that
//! grows while an answer is owed, on a scale that follows the peer's own past. The past is a histogram of response times that fades, so
//! that nothing is assumed about the distribution; the paper's normal one fits neither disks nor networks. Beyond all that was seen, each
//! doubling of the wait counts as one more power of ten.
//!
//! One detector a shard: 0.5 KiB a peer, no lock, some nanoseconds a sample.

use ringkv_base::limits::MEMBERS_MAX;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::Mono;
use std::time::Duration;

/// Steps a doubling of the response time.
const STEPS: u32 = 4;
/// From 1 µs to 2^26 µs, about a minute; what is longer counts as that.
const BUCKETS: usize = 27 * STEPS as usize;
/// At this weight all samples of a peer count half: the past of some hundred answers.
const WEIGHT_MAX: u32 = 512;
/// So many samples between two looks for the quantiles.
const REFRESH: u32 = 32;
/// Of a peer that has not been asked for this long, the estimate halves, again and again: so that one that was slow is tried again.
const FADE: Duration = Duration::from_secs(5);
/// An answer that takes this long, and `STALL_MEDIANS` times as long as usual, shows a stall. Nobody waits for that without a hedge.
const STALL_MIN: Duration = Duration::from_millis(40);
const STALL_MEDIANS: u32 = 4;
/// After a stall, a peer is asked last for this long. Its median would not show that it stutters.
const STALL_PENALTY: Duration = Duration::from_secs(10);
/// So many answers pay for one hedged read, and so many hedges can be saved up.
const HEDGE_COST: u32 = 50;
const HEDGES_SAVED_MAX: u32 = 100;

/// What one peer did.
#[derive(Clone, Debug)]
struct Peer {
    counts: [u32; BUCKETS],
    weight: u32,
    /// Samples until the quantiles are looked for again.
    refresh_in: u32,
    p50: u16,
    p99: u16,
    /// Requests without an answer.
    owed: u32,
    /// How long the last request was waited for in vain, as a bucket; 0 once the peer answers again. It makes the peer one of the slow, and
    /// leaves alone what its answers take: else a peer that answers nothing would be waited for longer and longer.
    in_vain: u16,
    /// When the peer last answered, or, if nothing was owed, was asked.
    progress: Mono,
    sampled: Mono,
    penalized_until: Mono,
}

/// All peers of a shard.
#[derive(Debug)]
pub struct Detector {
    peers: Map<u64, Peer>,
    /// Answers that the hedges so far still have to be paid with.
    hedge_debt: u32,
}

impl Detector {
    /// `seed` of the table, see `base::map`.
    pub fn new(seed: u64) -> Detector {
        Detector { peers: Map::with_hasher(Seeded(seed)), hedge_debt: 0 }
    }

    /// Takes one hedged read from the budget. Returns false if that is used up.
    pub fn try_hedge(&mut self) -> bool {
        let has_room = self.hedge_debt + HEDGE_COST <= HEDGES_SAVED_MAX * HEDGE_COST;
        self.hedge_debt += if has_room { HEDGE_COST } else { 0 };
        has_room
    }

    /// A request went to `peer`. Beyond `limits::MEMBERS_MAX` peers, new ones are not watched.
    pub fn asked(&mut self, now: Mono, peer: u64) {
        if self.peers.len() >= MEMBERS_MAX && !self.peers.contains_key(&peer) {
            return;
        }
        let peer = self.peers.entry(peer).or_insert_with(|| Peer {
            counts: [0; BUCKETS],
            weight: 0,
            refresh_in: 0,
            p50: 0,
            p99: 0,
            owed: 0,
            in_vain: 0,
            progress: now,
            sampled: now,
            penalized_until: Mono(0),
        });
        if peer.owed == 0 {
            peer.progress = now;
        }
        peer.owed += 1;
    }

    /// `peer` answered a request after `took`.
    pub fn answered(&mut self, now: Mono, peer: u64, took: Duration) {
        self.hedge_debt = self.hedge_debt.saturating_sub(1);
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        peer.owed = peer.owed.saturating_sub(1);
        (peer.progress, peer.in_vain) = (now, 0);
        if took >= STALL_MIN && took >= peer.stall() {
            peer.penalized_until = now.plus(STALL_PENALTY);
        }
        peer.take(now, took);
    }

    /// No answer to a request will be waited for any more: its deadline passed.
    pub fn gave_up(&mut self, now: Mono, peer: u64, waited: Duration) {
        let Some(peer) = self.peers.get_mut(&peer) else { return };
        peer.owed = peer.owed.saturating_sub(1);
        (peer.in_vain, peer.sampled) = (peer.in_vain.max(bucket(waited) as u16), now);
    }

    /// The link broke: nothing is owed, and nothing is learnt.
    pub fn reset(&mut self, peer: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            (peer.owed, peer.in_vain) = (0, 0);
        }
    }

    /// Whether `peer` has answered nothing since then.
    pub fn is_silent_since(&self, peer: u64, since: Mono) -> bool {
        self.peers.get(&peer).is_none_or(|peer| peer.progress <= since)
    }

    /// `peer` left.
    #[cfg(test)]
    fn forget(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }

    /// How surprising `peer`'s silence is: -log10 of how often it was longer without progress. 0 while nothing is owed; 2 is where a
    /// hundredth of its answers lie.
    #[cfg(test)]
    fn suspicion(&self, now: Mono, peer: u64) -> f64 {
        match self.peers.get(&peer) {
            Some(peer) if peer.owed > 0 => peer.suspicion(now.since(peer.progress)),
            _ => 0.0,
        }
    }

    /// The time within which 99 of 100 answers of `peer` came, at most a quarter of an octave too long. `None` while it has given fewer
    /// than `REFRESH`.
    pub fn p99(&self, peer: u64) -> Option<Duration> {
        self.peers.get(&peer).filter(|peer| peer.weight >= REFRESH).map(|peer| upper(usize::from(peer.p99)))
    }

    /// When another peer is asked as well: after the p99, unless stalls have raised that.
    pub fn hedge_after(&self, peer: u64) -> Option<Duration> {
        let p99 = self.p99(peer)?;
        Some(if p99 <= STALL_MIN { p99 } else { p99.min(self.peers.get(&peer)?.stall()) })
    }

    /// Puts the fastest first, by what each is expected to take now. Who is about as fast as another keeps its place.
    pub fn order(&self, now: Mono, peers: &mut [u64]) {
        peers.sort_by_key(|peer| self.peers.get(peer).map_or(0, |peer| peer.expected(now)));
    }
}

impl Peer {
    fn stall(&self) -> Duration {
        STALL_MIN.max(upper(usize::from(self.p50)) * STALL_MEDIANS)
    }

    fn take(&mut self, now: Mono, took: Duration) {
        self.counts[bucket(took)] += 1;
        self.weight += 1;
        self.sampled = now;
        if self.weight >= WEIGHT_MAX {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.weight = self.counts.iter().sum();
        }
        if self.refresh_in == 0 || self.weight < REFRESH {
            self.refresh_in = REFRESH;
            (self.p50, self.p99) = (self.quantile(0.5), self.quantile(0.99));
        }
        self.refresh_in -= 1;
    }

    fn quantile(&self, share: f64) -> u16 {
        let wanted = (f64::from(self.weight) * share).ceil() as u32;
        let mut seen = 0;
        let reached = |count: &u32| {
            seen += count;
            seen >= wanted
        };
        self.counts.iter().position(reached).unwrap_or(BUCKETS - 1) as u16
    }

    #[cfg(test)]
    fn suspicion(&self, waited: Duration) -> f64 {
        let Some(highest) = self.counts.iter().rposition(|count| *count > 0) else { return 0.0 };
        let longer: u32 = self.counts[bucket(waited)..].iter().sum();
        // Half a sample, so that a silence longer than all is rare, not impossible.
        let seen = ((f64::from(self.weight) + 0.5) / (f64::from(longer) + 0.5)).log10();
        seen + (waited.as_secs_f64() / upper(highest).as_secs_f64()).log2().max(0.0)
    }

    /// The bucket of the time that an answer is expected to take.
    fn expected(&self, now: Mono) -> usize {
        let owed = if self.owed > 0 { bucket(now.since(self.progress)) } else { 0 };
        let idle = now.0.saturating_sub(self.sampled.0) / FADE.as_nanos() as u64;
        let faded = usize::from(self.p50.max(self.in_vain)).saturating_sub(idle as usize * STEPS as usize);
        faded.max(owed).max(if now < self.penalized_until { bucket(STALL_MIN) } else { 0 })
    }
}

fn bucket(took: Duration) -> usize {
    let us = took.as_micros().clamp(1, 1 << 40) as u64;
    let octave = us.ilog2();
    let within = if octave >= 2 { (us >> (octave - 2)) & 3 } else { (us << (2 - octave)) & 3 };
    ((octave * STEPS) as usize + within as usize).min(BUCKETS - 1)
}

/// Where a bucket ends.
fn upper(bucket: usize) -> Duration {
    let (octave, within) = (bucket / STEPS as usize, bucket % STEPS as usize);
    Duration::from_nanos((1000u64 << octave) / 4 * (5 + within as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    const US: fn(u64) -> Duration = Duration::from_micros;

    fn fed(samples: impl Iterator<Item = u64>) -> (Detector, Mono) {
        let (mut detector, mut now) = (Detector::new(1), Mono(0));
        for us in samples {
            detector.asked(now, 7);
            now = now.plus(US(us));
            detector.answered(now, 7, US(us));
        }
        (detector, now)
    }

    #[test]
    fn buckets_hold_what_they_say() {
        for us in (0..4000).chain([1 << 20, (1 << 26) + 5]) {
            let at = bucket(US(us));
            assert!(US(us) < upper(at) && (at == 0 || US(us) >= upper(at - 1)), "{us}: {at}");
        }
        assert_eq!(bucket(Duration::from_secs(1 << 40)), BUCKETS - 1);
    }

    #[test]
    fn the_p99_follows_the_peer() {
        let mut prng = Prng::new(8);
        let (detector, now) = fed((0..5000).map(|_| 100 + prng.exponential(200.0) as u64));
        let exact = 100.0 + 200.0 * 100f64.ln();
        let p99 = detector.p99(7).unwrap().as_micros() as f64;
        assert!(p99 > exact * 0.8 && p99 < exact * 1.5, "{p99} of {exact}");
        assert_eq!(detector.p99(8), None);
        let mut detector = detector;
        for _ in 0..2 * WEIGHT_MAX {
            detector.asked(now, 7);
            detector.answered(now, 7, US(20_000));
        }
        assert!(detector.p99(7).unwrap() > US(20_000) && detector.p99(7).unwrap() < US(26_000), "the past fades");
    }

    #[test]
    fn what_is_never_answered_makes_a_peer_slow_and_leaves_its_p99_alone() {
        let (mut detector, mut now) = fed((0..1000).map(|at| 100 + at % 100));
        let before = detector.p99(7);
        for _ in 0..1000 {
            detector.asked(now, 7);
            now = now.plus(US(1_000));
            detector.gave_up(now, 7, Duration::from_secs(5));
        }
        assert_eq!(detector.p99(7), before);
        detector.asked(now, 8);
        detector.answered(now, 8, US(9_000));
        let mut peers = [7, 8];
        detector.order(now, &mut peers);
        assert_eq!(peers, [8, 7], "nothing is owed, and it is still not the first to ask");
        detector.asked(now, 7);
        detector.answered(now, 7, US(100));
        detector.order(now, &mut peers);
        assert_eq!(peers, [7, 8], "it answers again");
    }

    #[test]
    fn suspicion_grows_with_silence_on_the_peers_own_scale() {
        let (mut fast, now) = fed((0..1000).map(|at| 100 + at % 100));
        let (mut slow, _) = fed((0..1000).map(|at| 10_000 + at % 100 * 100));
        assert_eq!(fast.suspicion(now, 7), 0.0, "nothing is owed");
        let at = now.plus(Duration::from_secs(30));
        fast.asked(at, 7);
        slow.asked(at, 7);
        let mut before = -1.0;
        for waited in [0, 50, 150, 250, 500, 1000, 10_000, 1_000_000] {
            let is = fast.suspicion(at.plus(US(waited)), 7);
            assert!(is >= before, "{waited}: {is}");
            before = is;
        }
        let (fast_10ms, slow_10ms) = (fast.suspicion(at.plus(US(10_000)), 7), slow.suspicion(at.plus(US(10_000)), 7));
        assert!(fast_10ms > 6.0 && slow_10ms < 0.1, "{fast_10ms} and {slow_10ms}");
        fast.asked(at.plus(US(9000)), 7);
        fast.answered(at.plus(US(10_000)), 7, US(100));
        assert!(fast.suspicion(at.plus(US(10_050)), 7) < 0.1, "an answer to anything is progress");
        fast.reset(7);
        assert_eq!(fast.suspicion(at.plus(US(90_000)), 7), 0.0);
    }

    #[test]
    fn replicas_are_asked_in_the_order_of_their_speed_and_the_slow_get_another_chance() {
        let (mut detector, mut now) = (Detector::new(2), Mono(0));
        let took = |peer: u64| US([100, 5000, 105][peer as usize - 1]);
        for _ in 0..200 {
            for peer in 1..=3 {
                detector.asked(now, peer);
                detector.answered(now, peer, took(peer));
            }
        }
        let order = |detector: &Detector, now| {
            let mut peers = [2, 3, 1];
            detector.order(now, &mut peers);
            peers
        };
        assert_eq!(order(&detector, now), [3, 1, 2], "equals keep their places");
        detector.asked(now, 3);
        now = now.plus(US(50_000));
        assert_eq!(order(&detector, now), [1, 2, 3], "the one that hangs is last");
        detector.gave_up(now, 3, US(50_000));
        now = now.plus(FADE * 6);
        for peer in [1, 3] {
            detector.asked(now, peer);
            detector.answered(now, peer, took(peer));
        }
        assert_eq!(order(&detector, now), [2, 3, 1], "after a while without a question it is worth a try");
        detector.asked(now, 2);
        detector.answered(now, 2, took(2));
        assert_eq!(order(&detector, now), [3, 1, 2], "and no better than before");
        detector.forget(2);
        assert_eq!(detector.suspicion(now, 2), 0.0);
    }

    #[test]
    fn fifty_answers_pay_for_one_hedge() {
        let mut detector = Detector::new(1);
        assert_eq!((0..1000).filter(|_| detector.try_hedge()).count(), 100);
        let hedged = (0..1000).filter(|_| {
            detector.answered(Mono(0), 1, Duration::ZERO);
            detector.try_hedge()
        });
        assert_eq!(hedged.count(), 20);
    }
}
