//! The lock table, by examples and against a plain list of claims.

use super::*;
use ringkv_base::prng::Prng;

fn owner(age: u64) -> Owner {
    Owner { age, coordinator: 0, number: 0 }
}

fn claim(mode: Mode, places: &[u64]) -> Claim {
    Claim { mode, places: places.to_vec(), range: None, stops_local: true }
}

#[test]
fn a_waiting_writer_keeps_younger_readers_out() {
    let mut locks = Locks::new(1, 8);
    let [read, write] = [Mode::Shared, Mode::Exclusive].map(|mode| claim(mode, &[7]));
    assert_eq!(locks.acquire(owner(3), &read, false), Verdict::Granted);
    assert_eq!(locks.acquire(owner(2), &write, false), Verdict::Wait);
    assert_eq!(locks.acquire(owner(4), &read, false), Verdict::Die);
    assert_eq!(locks.acquire(owner(3), &read, false), Verdict::Granted);
    assert_eq!(locks.acquire(owner(1), &read, false), Verdict::Granted);
    assert_eq!(locks.acquire(owner(2), &write, false), Verdict::Die, "it may not wait for the older reader");
}

#[test]
fn a_thousand_waiters_are_served_by_age() {
    let mut locks = Locks::new(1, 8);
    let write = claim(Mode::Exclusive, &[7]);
    for age in 0..=1000 {
        locks.acquire(owner(age), &write, true);
    }
    for holder in 0..50 {
        locks.release(owner(holder));
        let changes = locks.changes();
        assert!((holder + 2..=1000).all(|age| locks.acquire(owner(age), &write, true) == Verdict::Wait));
        assert_eq!(locks.changes(), changes, "waiters would wake each other for ever");
        assert_eq!(locks.acquire(owner(holder + 1), &write, true), Verdict::Granted);
    }
}

const PLACES: u64 = 10;
const PLACES_MAX: usize = 4;

#[derive(Default)]
struct Reference {
    held: Vec<(Owner, Claim)>,
    queued: Vec<(Owner, Claim)>,
}

fn covers(claim: &Claim, place: u64) -> bool {
    claim.places.contains(&place) || claim.range.as_ref().is_some_and(|range| range.contains(&place))
}

impl Reference {
    fn acquire(&mut self, owner: Owner, claim: &Claim, is_patient: bool) -> Verdict {
        self.queued.retain(|(other, _)| *other != owner);
        let is_wanted = |place| covers(claim, place) && !self.held.iter().any(|(other, held)| *other == owner && covers(held, place));
        let conflicts = |other: &Claim| other.mode.conflicts(claim.mode) && (0..PLACES).any(|at| is_wanted(at) && covers(other, at));
        let all = self.held.iter().chain(self.queued.iter().filter(|(other, _)| *other < owner));
        match all.filter(|(_, other)| conflicts(other)).map(|(other, _)| *other).min() {
            _ if count_distinct(claim.places.iter()) > PLACES_MAX => Verdict::Full,
            Some(rival) if rival < owner && !is_patient => Verdict::Die,
            Some(_) => {
                self.queued.push((owner, claim.clone()));
                Verdict::Wait
            }
            None if count_distinct(self.held.iter().flat_map(|(_, held)| &held.places).chain(&claim.places)) > PLACES_MAX => Verdict::Full,
            None => {
                self.held.push((owner, claim.clone()));
                Verdict::Granted
            }
        }
    }

    fn blocks(&self, place: u64, writes: bool) -> bool {
        let is_seen = |held: &Claim| held.places.contains(&place) || (held.stops_local && covers(held, place));
        self.held.iter().any(|(_, held)| is_seen(held) && (writes || held.mode == Mode::Exclusive))
    }
}

#[test]
fn the_table_agrees_with_a_list_of_claims() {
    let mut prng = Prng::new(1);
    let mut locks = Locks::new(1, PLACES_MAX);
    let mut reference = Reference::default();
    for step in 0..50_000 {
        let owner = owner(prng.below(7));
        if prng.one_in(2) {
            locks.release(owner);
            reference.held.retain(|(other, _)| *other != owner);
            reference.queued.retain(|(other, _)| *other != owner);
        } else {
            let claim = Claim {
                mode: if owner.age % 3 == 1 { Mode::Exclusive } else { Mode::Shared },
                // The reference would let several locks cover a range together. These places and ranges never do.
                places: (0..prng.below(6)).map(|_| prng.below(PLACES / 2) * 2).collect(),
                range: [0..2, 0..4, 6..PLACES, 0..PLACES, 3..3].get(prng.below(15) as usize).cloned(),
                stops_local: prng.one_in(2),
            };
            let is_patient = prng.one_in(3);
            assert_eq!(locks.acquire(owner, &claim, is_patient), reference.acquire(owner, &claim, is_patient), "step {step}");
        }
        let place = prng.below(PLACES);
        assert!([false, true].into_iter().all(|writes| locks.blocks(place, writes) == reference.blocks(place, writes)), "step {step}");
        assert_eq!(locks.has_waiters(), !reference.queued.is_empty());
    }
    for age in 0..7 {
        locks.release(owner(age));
    }
    assert_eq!((locks.is_empty(), locks.len()), (true, 0));
}
