//! How much of the ring each seat should hold: the fair share of every seat among the first 1, 2, … replicas of all vnodes, in integers,
//! so that every machine computes the same.
//!
//! Racks take turns. In each *round* of a preference list, every rack that has a seat left gets one replica. So five replicas lie 2+2+1 in
//! three racks.
//!
//! A share follows the weights, within two limits: a seat holds a vnode once, and a rack once a round. So a seat that would deserve more
//! than every vnode gets every vnode, and the others share the rest by their weights (water filling).

use crate::placement::Seat;
use ringkv_base::limits::RF_MAX;
use std::collections::BTreeMap;

/// Shares are in vnodes, with this many bits behind the point.
const POINT: u32 = 20;
/// Below what a share may be off by rounding, above what would matter.
const ERROR: u64 = 1 << (POINT - 12);
/// Bits behind the point of the level, in shares a unit of weight.
const LEVEL_POINT: u32 = 32;

/// A share of the ring: vnodes as a fixed-point number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share(u64);

impl Share {
    fn of_vnodes(vnodes: u32) -> Share {
        Share(u64::from(vnodes) << POINT)
    }

    /// The whole vnodes below it.
    pub(crate) fn floor(self) -> u32 {
        ((self.0 + ERROR) >> POINT) as u32
    }

    /// The whole vnodes above it.
    pub(crate) fn ceil(self) -> u32 {
        ((self.0.saturating_sub(ERROR) + (1 << POINT) - 1) >> POINT) as u32
    }

    /// `part` of `whole` of it.
    pub(crate) fn part(self, part: u64, whole: u64) -> Share {
        Share((u128::from(self.0) * u128::from(part) / u128::from(whole.max(1))) as u64)
    }

    /// For figures that people read.
    pub(crate) fn as_f64(self) -> f64 {
        self.0 as f64 / f64::from(1u32 << POINT)
    }
}

/// The round that a position of the preference lists belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Round {
    /// How many rounds come before it.
    pub number: usize,
    /// Its first position, and the one behind its last.
    pub start: usize,
    pub end: usize,
}

/// The fair shares of all seats.
pub(crate) struct Targets {
    /// Of each seat among the first 1, 2, … replicas.
    prefixes: Vec<Vec<Share>>,
    rounds: Vec<Round>,
}

impl Targets {
    pub(crate) fn new(seats: &[Seat], vnodes: u32) -> Targets {
        let racks = racks(seats);
        let rounds = rounds(&racks);
        let weights: Vec<u64> = seats.iter().map(|seat| u64::from(seat.weight)).collect();
        let pick = |rack: &[usize], of: &[u64]| -> Vec<u64> { rack.iter().map(|seat| of[*seat]).collect() };
        let rack_weights: Vec<u64> = racks.iter().map(|rack| pick(rack, &weights).iter().sum()).collect();
        let one = Share::of_vnodes(vnodes).0;
        let (mut of_racks, mut of_seats) = (vec![0; racks.len()], vec![0; seats.len()]);
        let mut prefixes = Vec::new();
        for (len, round) in (1..).zip(&rounds) {
            if round.number == 0 {
                of_racks = fill(&rack_weights, &of_racks, &vec![one; racks.len()], one * len);
                for (at, rack) in racks.iter().enumerate() {
                    for &seat in rack {
                        of_seats[seat] = Share(of_racks[at]).part(weights[seat], rack_weights[at]).0;
                    }
                }
            } else {
                // No seat gets more than it has when the round is complete.
                let (mut most, of_rack) = (vec![0; seats.len()], one * (round.number as u64 + 1));
                for rack in &racks {
                    let shares = fill(&pick(rack, &weights), &pick(rack, &of_seats), &vec![one; rack.len()], of_rack);
                    for (&seat, share) in rack.iter().zip(shares) {
                        most[seat] = share;
                    }
                }
                of_seats = fill(&weights, &of_seats, &most, one * len);
            }
            prefixes.push(of_seats.iter().map(|share| Share(*share)).collect());
        }
        Targets { prefixes, rounds }
    }

    /// How many replicas a vnode has: every live seat, at most `RF_MAX`.
    pub(crate) fn replicas(&self) -> usize {
        self.prefixes.len()
    }

    pub(crate) fn round(&self, position: usize) -> Round {
        self.rounds[position]
    }

    /// What `seat` should hold among the first `len` replicas.
    pub(crate) fn of(&self, seat: usize, len: usize) -> Share {
        match len.min(self.replicas()) {
            0 => Share(0),
            len => self.prefixes[len - 1][seat],
        }
    }
}

/// The indexes of the seats with weight, by rack.
pub(crate) fn racks(seats: &[Seat]) -> Vec<Vec<usize>> {
    let mut racks: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (index, seat) in seats.iter().enumerate().filter(|(_, seat)| seat.weight > 0) {
        racks.entry(seat.rack).or_default().push(index);
    }
    racks.into_values().collect()
}

/// The round of each position.
pub(crate) fn rounds(racks: &[Vec<usize>]) -> Vec<Round> {
    let mut rounds = Vec::new();
    for number in 0..RF_MAX {
        let start = rounds.len();
        let end = RF_MAX.min(start + racks.iter().filter(|rack| rack.len() > number).count());
        rounds.resize(end, Round { number, start, end });
    }
    rounds
}

/// Divides `total` by the weights, nobody getting less than `least` or (with any weight) more than `most`: the highest level at which the
/// sum stays within the total.
fn fill(weights: &[u64], least: &[u64], most: &[u64], total: u64) -> Vec<u64> {
    let at = |level: u128| {
        let share = move |((weight, least), most): ((&u64, &u64), &u64)| {
            let share = (level * u128::from(*weight)) >> LEVEL_POINT;
            (share.min(u128::from(*most)) as u64).max(*least)
        };
        weights.iter().zip(least).zip(most).map(share)
    };
    // At the highest level whoever has any weight has the most.
    let (mut low, mut high) = (0u128, u128::from(most.iter().max().unwrap_or(&0) + 1) << LEVEL_POINT);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if at(middle).sum::<u64>() <= total { low = middle } else { high = middle }
    }
    at(low).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seats(weights: &[(u32, u32)]) -> Vec<Seat> {
        let seat = |(id, &(weight, rack)): (usize, &(u32, u32))| Seat { id: id as u64, cores: 1, weight, rack };
        weights.iter().enumerate().map(seat).collect()
    }

    fn rounded(targets: &Targets, len: usize, count: usize) -> Vec<u64> {
        (0..count).map(|seat| targets.of(seat, len).as_f64().round() as u64).collect()
    }

    #[test]
    fn shares_follow_the_weights_until_a_seat_has_every_vnode() {
        let targets = Targets::new(&seats(&[(4, 0), (8, 0), (16, 0), (0, 0)]), 4096);
        assert_eq!((targets.replicas(), targets.round(0).end), (3, 1));
        assert_eq!(rounded(&targets, 1, 4), [585, 1170, 2341, 0]);
        assert_eq!(rounded(&targets, 2, 4), [1365, 2731, 4096, 0]);
        assert_eq!(rounded(&targets, 3, 4), [4096, 4096, 4096, 0]);
        assert_eq!((targets.of(2, 2).floor(), targets.of(2, 2).ceil()), (4096, 4096));
        assert_eq!((targets.of(0, 2).floor(), targets.of(0, 2).ceil()), (1365, 1366));
    }

    #[test]
    fn each_rack_has_a_replica_before_one_has_two() {
        let targets = Targets::new(&seats(&[(1, 7), (1, 7), (1, 7), (1, 9)]), 1024);
        assert_eq!((targets.replicas(), targets.round(0).end), (4, 2));
        assert_eq!(rounded(&targets, 1, 4), [256, 256, 256, 256]);
        assert_eq!(rounded(&targets, 2, 4), [341, 341, 341, 1024]);
        assert_eq!(rounded(&targets, 3, 4), [683, 683, 683, 1024]);
    }

    #[test]
    fn a_large_rack_gets_no_third_replica_while_another_can_take_a_second() {
        let targets = Targets::new(&seats(&[(1, 0), (1, 1), (1, 1), (9, 2), (9, 2), (9, 2), (9, 2)]), 1024);
        assert_eq!(rounded(&targets, 5, 7), [1024, 1024, 1024, 512, 512, 512, 512]);
    }

    #[test]
    fn whole_numbers_stay_whole() {
        let targets = Targets::new(&seats(&[(16, 0); 8]), 4096);
        assert!((0..8).all(|seat| (1..=5).all(|len| targets.of(seat, len).floor() == 512 * len as u32)));
        assert!((0..8).all(|seat| (1..=5).all(|len| targets.of(seat, len).ceil() == 512 * len as u32)));
    }
}
