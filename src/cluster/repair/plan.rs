//! Which vnode is compared with whom next: always in the background, each pair of replicas once a round, in an order that a seed shuffles
//! anew every round, so that nodes do not all turn to the same one. Of two replicas one begins, by the vnode's number in turns. Who did
//! not answer is left alone for a while, twice as long each time; its pairs stay in the round, and the others go on. When only such pairs
//! are left, the next round begins.

use ringkv_base::map::{Map, Seeded};
use ringkv_base::prng::Prng;
use ringkv_base::record::{NamespaceId, Token};
use ringkv_base::time::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// A comparison to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub namespace: NamespaceId,
    pub vnode: u32,
    pub peer: u64,
}

/// What is known of a pair.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// Places that differed when the pair was compared last.
    differing: u64,
    /// Where the last comparison was cut off.
    resume: Option<Token>,
    /// When it was last compared to its end, or else when it came into the plan.
    equal_at: Mono,
    /// It has not been compared since this node started; and since the peer was away.
    is_unseen: bool,
    is_owed: bool,
    /// The peer has refused it once, and it comes again in this round.
    is_repeated: bool,
}

/// How far repair is behind, in the comparisons that a core or a node begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrears {
    /// The longest time for which a pair has not been compared. A restart begins it anew.
    pub oldest: Duration,
    /// Pairs with a live peer that have not been compared since this node started.
    pub unseen: u64,
    /// By peer: pairs that have not been compared since it was away.
    pub owed: BTreeMap<u64, u64>,
}

impl Arrears {
    pub fn add(&mut self, other: &Arrears) {
        (self.oldest, self.unseen) = (self.oldest.max(other.oldest), self.unseen + other.unseen);
        other.owed.iter().for_each(|(peer, count)| *self.owed.entry(*peer).or_default() += count);
    }
}

#[derive(Clone, Copy, Debug)]
struct Away {
    until: Mono,
    pause: Duration,
}

/// The comparisons that this shard begins.
#[derive(Debug)]
pub struct RepairPlan {
    prng: Prng,
    pairs: BTreeMap<Pair, Known>,
    /// What is left of the round, the next one last.
    round: Vec<Pair>,
    /// See `set_first`.
    first: BTreeSet<Pair>,
    away: Map<u64, Away>,
    rounds: u64,
    /// The peers whose pairs are all marked as owed.
    missed: BTreeSet<u64>,
    /// See `Planted::RoundWaitsForDead`.
    pub waits_for_all: bool,
}

/// Whether `me` begins the comparisons of a vnode with `peer`.
pub fn begins(me: u64, peer: u64, vnode: u32) -> bool {
    (me < peer) == vnode.is_multiple_of(2)
}

impl RepairPlan {
    pub fn new(seed: u64) -> RepairPlan {
        RepairPlan {
            prng: Prng::new(seed),
            pairs: BTreeMap::new(),
            round: Vec::new(),
            first: BTreeSet::new(),
            away: Map::with_hasher(Seeded(seed)),
            rounds: 0,
            missed: BTreeSet::new(),
            waits_for_all: false,
        }
    }

    /// All pairs of some namespaces for which `begins` holds, whenever the topology or those namespaces change.
    pub fn set_pairs(&mut self, now: Mono, namespaces: &RangeInclusive<NamespaceId>, pairs: impl IntoIterator<Item = Pair>) {
        let first = Pair { namespace: *namespaces.start(), vnode: 0, peer: 0 };
        let last = Pair { namespace: *namespaces.end(), vnode: u32::MAX, peer: u64::MAX };
        let (before, new) =
            (BTreeMap::from_iter(self.pairs.extract_if(first..=last, |_, _| true)), Known { equal_at: now, ..Known::default() });
        self.pairs.extend(pairs.into_iter().map(|pair| (pair, before.get(&pair).copied().unwrap_or(new))));
        self.round.retain(|pair| !namespaces.contains(&pair.namespace) || self.pairs.contains_key(pair));
        self.away.retain(|peer, _| self.pairs.keys().any(|pair| pair.peer == *peer));
        self.missed.clear();
    }

    /// Of some namespaces, the pairs that come before all others when they are new, and whenever their peer is back.
    pub fn set_first(&mut self, namespaces: &RangeInclusive<NamespaceId>, pairs: impl IntoIterator<Item = Pair>) {
        let before = BTreeSet::from_iter(self.first.extract_if(.., |pair| namespaces.contains(&pair.namespace)));
        self.first.extend(pairs);
        self.bring_forward(|pair| namespaces.contains(&pair.namespace) && !before.contains(pair));
    }

    fn bring_forward(&mut self, is_meant: impl Fn(&Pair) -> bool) {
        if self.first.iter().any(&is_meant) {
            self.round.retain(|pair| !is_meant(pair) || !self.first.contains(pair));
            self.round.extend(self.first.iter().filter(|pair| is_meant(pair)));
        }
    }

    /// A namespace has come into the plan. If this node still catches up after its return, it may have missed writes there too.
    pub fn add_to_unseen(&mut self, namespace: NamespaceId) {
        if self.pairs.values().any(|known| known.is_unseen) {
            self.pairs.iter_mut().filter(|(pair, _)| pair.namespace == namespace).for_each(|(_, known)| known.is_unseen = true);
        }
    }

    /// This node was away, and may have missed writes.
    pub fn has_returned(&mut self) {
        self.pairs.values_mut().for_each(|known| known.is_unseen = true);
    }

    /// The peer cannot be reached, and may miss writes.
    pub fn is_missed(&mut self, peer: u64) {
        if self.missed.insert(peer) {
            for (_, known) in self.pairs.iter_mut().filter(|(pair, _)| pair.peer == peer) {
                known.is_owed = true;
            }
        }
    }

    pub fn arrears(&self, now: Mono, is_alive: impl Fn(u64) -> bool) -> Arrears {
        let (mut arrears, mut equal_at) = (Arrears::default(), now);
        for (pair, known) in &self.pairs {
            equal_at = equal_at.min(known.equal_at);
            arrears.unseen += u64::from(known.is_unseen && is_alive(pair.peer));
            if known.is_owed {
                *arrears.owed.entry(pair.peer).or_default() += 1;
            }
        }
        Arrears { oldest: now.since(equal_at), ..arrears }
    }

    /// The next comparison and where it begins; none while all peers are away.
    pub fn next(&mut self, now: Mono) -> Option<(Pair, Option<Token>)> {
        let is_there = |pair: &Pair| self.away.get(&pair.peer).is_none_or(|away| away.until <= now);
        let is_over =
            if cfg!(debug_assertions) && self.waits_for_all { self.round.is_empty() } else { !self.round.iter().rev().any(is_there) };
        if is_over && self.pairs.keys().any(is_there) {
            self.round = self.pairs.keys().copied().collect();
            for at in (1..self.round.len()).rev() {
                let other = self.prng.below(at as u64 + 1) as usize;
                self.round.swap(at, other);
            }
            self.rounds += 1;
        }
        let at = self.round.iter().rposition(is_there)?;
        let pair = self.round.remove(at);
        let resume = self.pairs.get(&pair).and_then(|known| known.resume);
        Some((pair, resume))
    }

    /// A comparison came to its end; so many places had differed.
    pub fn compared(&mut self, now: Mono, pair: Pair, differing: u64) {
        self.missed.remove(&pair.peer);
        self.away.remove(&pair.peer);
        if let Some(known) = self.pairs.get_mut(&pair) {
            // One that was resumed has not seen what its first tokens have missed since.
            let is_owed = known.is_owed && known.resume.is_some();
            *known = Known { differing, resume: None, equal_at: now, is_unseen: false, is_owed, is_repeated: false };
        }
    }

    /// The peer refuses this pair, as while the vnode is damaged there. Its other pairs go on. This one comes once more in this round.
    pub fn refused(&mut self, pair: Pair) {
        if let Some(known) = self.pairs.get_mut(&pair) {
            known.is_repeated = !known.is_repeated;
            if known.is_repeated {
                self.round.insert(0, pair);
            }
        }
    }

    /// The peer did not answer: the pair comes again in this round, from `resume` on.
    pub fn cut_off(&mut self, now: Mono, pair: Pair, resume: Option<Token>) {
        let away = self.away.entry(pair.peer).or_insert(Away { until: now, pause: PAUSE_MIN });
        away.until = now.plus(away.pause);
        away.pause = (away.pause * 2).min(PAUSE_MAX);
        if let Some(known) = self.pairs.get_mut(&pair) {
            known.resume = resume.or(known.resume);
            self.round.insert(0, pair);
        }
    }

    /// The peer can be reached again: no need to wait until its pause is over.
    pub fn is_back(&mut self, peer: u64) {
        self.away.remove(&peer);
        self.bring_forward(|pair| pair.peer == peer);
    }

    /// The same of all: what they refused, they may take now.
    pub fn forgive(&mut self) {
        self.away.clear();
    }

    /// The gauge: places that differed when they were compared last, of all pairs.
    pub fn differing(&self) -> u64 {
        self.pairs.values().map(|known| known.differing).sum()
    }

    /// Rounds begun.
    pub fn rounds(&self) -> u64 {
        self.rounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs() -> Vec<Pair> {
        (0..20).flat_map(|vnode| [2, 3].map(|peer| Pair { namespace: 1, vnode, peer })).collect()
    }

    #[test]
    fn every_pair_comes_once_a_round_in_another_order_each_time() {
        let mut plan = RepairPlan::new(1);
        plan.set_pairs(Mono(0), &(1..=1), pairs());
        let mut round = || -> Vec<Pair> { (0..40).map(|_| plan.next(Mono(0)).unwrap().0).collect() };
        let (one, two) = (round(), round());
        assert_ne!(one, two);
        for mut round in [one, two] {
            round.sort_unstable();
            assert_eq!(round, pairs());
        }
        assert!((0..9).all(|vnode| begins(1, 2, vnode) != begins(2, 1, vnode)));
    }

    #[test]
    fn first_pairs_come_at_once_and_when_their_peer_is_back() {
        let (mut plan, first) = (RepairPlan::new(1), [2, 3].map(|peer| Pair { namespace: 2, vnode: 0, peer }));
        let next = |plan: &mut RepairPlan| plan.next(Mono(0)).unwrap().0;
        plan.set_pairs(Mono(0), &(1..=1), pairs());
        plan.has_returned();
        next(&mut plan);
        for _ in 0..2 {
            plan.set_pairs(Mono(0), &(2..=2), first);
            plan.set_first(&(2..=2), first);
        }
        assert_eq!([next(&mut plan), next(&mut plan)], [first[1], first[0]]);
        (0..2).for_each(|_| plan.is_back(2));
        assert_eq!((next(&mut plan), plan.round.len()), (first[0], 39));
        plan.add_to_unseen(2);
        assert_eq!(plan.arrears(Mono(0), |_| true).unseen, 42);
    }

    #[test]
    fn pairs_that_are_refused_hold_up_neither_their_peer_nor_the_round() {
        let mut plan = RepairPlan::new(3);
        plan.set_pairs(Mono(0), &(1..=1), pairs());
        for _ in 0..3 * (40 + 10) {
            let (pair, _) = plan.next(Mono(0)).unwrap();
            if pair.vnode < 5 { plan.refused(pair) } else { plan.compared(Mono(0), pair, 0) }
        }
        assert_eq!((plan.rounds(), plan.round.len()), (3, 0));
    }

    #[test]
    fn who_is_away_is_left_alone_and_holds_nobody_up() {
        let mut plan = RepairPlan::new(2);
        plan.set_pairs(Mono(0), &(1..=1), pairs());
        let (mut now, mut of_three, mut tries) = (Mono(0), 0, Vec::new());
        while of_three < 20 {
            let Some((pair, resume)) = plan.next(now) else {
                now = now.plus(Duration::from_millis(100));
                continue;
            };
            if pair.peer == 3 {
                of_three += 1;
                plan.compared(now, pair, 1);
            } else {
                tries.push((now, resume));
                plan.cut_off(now, pair, Some(77));
            }
        }
        assert_eq!((plan.differing(), plan.rounds(), tries.len()), (20, 1, 1), "all others first");
        while tries.len() < 12 {
            now = now.plus(Duration::from_millis(100));
            match plan.next(now) {
                Some((pair, _)) if pair.peer == 3 => plan.compared(now, pair, 1),
                Some((pair, resume)) => {
                    tries.push((now, resume));
                    plan.cut_off(now, pair, None);
                }
                None => panic!("node 3 is there"),
            }
        }
        assert!(plan.rounds() > 500, "rounds go on without node 2");
        let gaps: Vec<u64> = tries.windows(2).map(|pair| pair[1].0.since(pair[0].0).as_secs()).collect();
        // A pair that is due may wait for the rest of a round, which takes 2 s.
        assert!(
            gaps.iter().zip([1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]).all(|(gap, pause)| (pause..=pause + 2).contains(gap)),
            "{gaps:?}"
        );
        // When it is back, its pairs are still there, and one goes on where it was cut off.
        plan.is_missed(2);
        assert_eq!(plan.arrears(now, |_| true), Arrears { oldest: now.since(Mono(0)), unseen: 0, owed: [(2, 20)].into() });
        plan.is_back(2);
        let mut resumed = 0;
        for _ in 0..80 {
            let (pair, resume) = plan.next(now).unwrap();
            resumed += u32::from(resume == Some(77));
            plan.compared(now, pair, u64::from(pair.peer == 3));
        }
        assert_eq!((resumed, plan.arrears(now, |_| true)), (1, Arrears::default()));
        plan.set_pairs(Mono(0), &(1..=1), pairs().into_iter().filter(|pair| pair.peer == 2));
        assert_eq!(plan.differing(), 0);
    }
}
