//! Placement over many clusters: who owns, how evenly, how much a change moves, and that it is the same everywhere.

use crate::placement::ring_table::{Held, RingTable, Sketch, loads, moved};
use crate::placement::targets::{Share, Targets};
use crate::placement::{NOBODY, Owners, Seat, UNOWNED, place};
use ringkv_base::checksum::hash64;
use ringkv_base::limits::RF_MAX;
use ringkv_base::prng::{Prng, seeds};
use std::collections::BTreeSet;

const VNODES: u32 = 1024;

fn seat(id: u64, cores: u16, weight: u32, rack: u32) -> Seat {
    Seat { id, cores, weight, rack }
}

fn racks_of(seats: &[Seat], owners: &[u16]) -> usize {
    owners.iter().map(|owner| seats[usize::from(*owner)].rack).collect::<BTreeSet<u32>>().len()
}

/// What every placement promises, however it came about.
fn check_owners(seats: &[Seat], lists: &[Owners]) {
    let live: Vec<&Seat> = seats.iter().filter(|seat| seat.weight > 0).collect();
    let racks = live.iter().map(|seat| seat.rack).collect::<BTreeSet<u32>>().len();
    let replicas = live.len().min(RF_MAX);
    for list in lists {
        let owners: Vec<u16> = list.iter().copied().filter(|owner| *owner != NOBODY).collect();
        assert_eq!(owners, list[..replicas], "as many as there may be, without gaps");
        assert_eq!(owners.iter().collect::<BTreeSet<&u16>>().len(), replicas, "distinct");
        assert!(owners.iter().all(|owner| seats[usize::from(*owner)].weight > 0), "nobody without weight");
        for len in 1..=replicas {
            assert_eq!(racks_of(seats, &owners[..len]), len.min(racks), "racks first: {owners:?} of {seats:?}");
            let copies = |rack: u32| owners[..len].iter().filter(|owner| seats[usize::from(**owner)].rack == rack).count();
            let most = owners.iter().map(|owner| copies(seats[usize::from(*owner)].rack)).max().unwrap();
            let mut spare = (0u16..).zip(seats).filter(|(at, seat)| seat.weight > 0 && !owners[..len].contains(at));
            assert!(most < 2 || spare.all(|(_, seat)| copies(seat.rack) + 1 >= most), "racks in turn: {owners:?} of {seats:?}");
        }
    }
}

/// The largest loads of a seat and of a core against their bounds (1.05 and 1.10 of the share, and the share rounded up), for prefixes up
/// to `len`.
fn worst_against_bounds(seats: &[Seat], lists: &[Owners], len: usize) -> (f64, f64) {
    let targets = Targets::new(seats, lists.len() as u32);
    let mut worst = (0.0f64, 0.0f64);
    let against = |loads: &[Held], goal: f64| {
        let bound = |share: Share| (share.as_f64() * goal).max(f64::from(share.ceil()));
        loads.iter().filter(|held| held.vnodes > 0).map(|held| f64::from(held.vnodes) / bound(held.share)).fold(0.0, f64::max)
    };
    for len in 1..=len.min(targets.replicas()) {
        let loads = loads(seats, &targets, lists, len);
        worst = (worst.0.max(against(&loads.nodes, 1.05)), worst.1.max(against(&loads.cores, 1.10)));
    }
    worst
}

/// Without racks the bounds always hold. Racks come first, and drawn at random they can leave few ways to even loads out.
fn bound(racks: u64) -> f64 {
    if racks == 1 { 1.0 } else { 1.5 }
}

fn random_seats(prng: &mut Prng, count: u64, racks: u64) -> Vec<Seat> {
    let counts = [1, 2, 3, 4, 6, 8, 12, 16, 32];
    let one_count = prng.one_in(2).then(|| counts[prng.below(9) as usize]);
    let random = |(prng, id): (&mut Prng, u64)| {
        let cores = one_count.unwrap_or(counts[prng.below(9) as usize]);
        let weight = if prng.one_in(4) { u32::from(cores) * 3 / 2 } else { u32::from(cores) };
        seat(id * 7919 + 1, cores, weight, prng.below(racks) as u32)
    };
    (0..count).map(|id| random((prng, id))).collect()
}

#[test]
fn the_figures_of_twenty_nodes_are_met() {
    for cores in [vec![16], vec![4, 8, 16]] {
        let table = RingTable::new(&Sketch { nodes: 20, cores: cores.clone(), vnodes: 4096, rf: 3, racks: 1 });
        assert!(table.is_met(), "{cores:?}\n{}", table.lines().join("\n"));
    }
}

#[test]
#[ignore = "full tier"]
fn the_figures_of_small_clusters_are_met() {
    for nodes in 1..=9 {
        for cores in [vec![1], vec![4], vec![16]] {
            let table = RingTable::new(&Sketch { nodes, cores: cores.clone(), vnodes: 4096, rf: 3, racks: 1 });
            assert!(table.is_met(), "{nodes} {cores:?}\n{}", table.lines().join("\n"));
        }
    }
}

#[test]
fn random_clusters_keep_distinct_owners_racks_and_bounds() {
    let mut prng = Prng::new(0x91AC);
    for _ in seeds(150) {
        let (count, racks) = (1 + prng.below(40), 1 + prng.below(5));
        let seats = random_seats(&mut prng, count, racks);
        let mut dealt = seats.clone();
        (0u32..).zip(&mut dealt).for_each(|(index, seat)| seat.rack = index % racks as u32);
        for seats in [seats, dealt] {
            let lists = place(&seats, &vec![UNOWNED; VNODES as usize]);
            check_owners(&seats, &lists);
            let (of_seats, of_cores) = worst_against_bounds(&seats, &lists, 3);
            assert!(of_seats.max(of_cores) <= bound(racks), "{count} {racks}: {of_seats} {of_cores}");
        }
    }
}

#[test]
fn sequences_of_changes_keep_bounds_and_move_little() {
    let mut prng = Prng::new(0x5E90);
    for _ in seeds(40) {
        let (count, racks) = (2 + prng.below(20), 1 + prng.below(4));
        let mut seats = random_seats(&mut prng, count, racks);
        let mut lists = place(&seats, &vec![UNOWNED; VNODES as usize]);
        let (mut all_moved, mut all_fair) = (0.0, 0.0);
        for step in 0..12u64 {
            let before = seats.clone();
            if seats.iter().filter(|seat| seat.weight > 0).count() < 3 || prng.one_in(2) {
                let new = random_seats(&mut prng, 1, racks)[0];
                seats.push(Seat { id: 1_000_000 + step, ..new });
            } else {
                let at = prng.below(seats.len() as u64) as usize;
                seats[at].weight = if prng.one_in(2) { 0 } else { 1 + prng.below(32) as u32 };
                if seats.iter().all(|seat| seat.weight == 0) {
                    seats[at].weight = 1;
                }
            }
            let next = place(&seats, &lists);
            check_owners(&seats, &next);
            let (of_seats, of_cores) = worst_against_bounds(&seats, &next, 3);
            let fair = |rf: usize| {
                let (old, new) = (Targets::new(&before, VNODES), Targets::new(&seats, VNODES));
                let gain = |at: usize| new.of(at, rf).as_f64() - if at < before.len() { old.of(at, rf).as_f64() } else { 0.0 };
                (0..seats.len()).map(|at| gain(at).max(0.0)).sum::<f64>()
            };
            let moved = moved(&lists, &next, 3);
            assert!(of_seats.max(of_cores) <= bound(racks), "{count} {racks}: {of_seats} {of_cores}");
            lists = next;
            all_moved += f64::from(moved);
            all_fair += fair(3);
        }
        let most = if racks == 1 { 1.2 } else { 1.5 };
        assert!(all_moved <= all_fair * most, "{count} {racks}: {all_moved} {all_fair}");
    }
}

/// Founders compute their first topology without racks, each by itself. One node computes each later one, and the others get it whole.
#[test]
fn founders_of_all_releases_compute_the_same_placement() {
    let mut bytes = Vec::new();
    for (nodes, cores) in (1..=9).chain([20, 23]).flat_map(|nodes| [(nodes, 1), (nodes, 6)]) {
        let seats: Vec<Seat> = (1..=nodes).map(|id| seat(id, cores, cores.into(), 0)).collect();
        bytes.extend(place(&seats, &vec![UNOWNED; 256]).iter().flatten().flat_map(|owner| owner.to_le_bytes()));
    }
    assert_eq!(hash64(&bytes), 8_318_230_631_245_060_663, "release 0.1.11 computes this");
}

#[test]
fn five_copies_load_the_nodes_of_each_rack_evenly() {
    for sizes in [&[2, 2, 2][..], &[3, 3, 3], &[7, 7, 6], &[1, 2, 6], &[1, 1, 5], &[4, 3], &[2, 3, 3, 4]] {
        let racks = (0..).zip(sizes).flat_map(|(rack, size)| std::iter::repeat_n(rack, *size));
        let seats: Vec<Seat> = (1..).zip(racks).map(|(id, rack)| seat(id, 2, 2, rack)).collect();
        let lists = place(&seats, &vec![UNOWNED; VNODES as usize]);
        check_owners(&seats, &lists);
        let (of_seats, of_cores) = worst_against_bounds(&seats, &lists, RF_MAX);
        assert!(of_seats.max(of_cores) <= 1.0, "{sizes:?}: {of_seats} {of_cores}");
    }
}

#[test]
fn a_placement_within_its_bounds_stays_as_it_is() {
    let mut prng = Prng::new(8);
    for count in [1, 3, 7, 20] {
        let seats = random_seats(&mut prng, count, 3);
        let lists = place(&seats, &vec![UNOWNED; VNODES as usize]);
        assert_eq!(place(&seats, &lists), lists);
    }
}
