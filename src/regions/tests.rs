//! The rules, one by one. `cargo sim --regions` runs them together.

use crate::Planted;
use crate::accord::{Accord, Situation};
use crate::backlog::Backlog;
use crate::cell::{Cell, cells_of};
use crate::link::{Candidate, plan};
use crate::resolved::{Cover, Report, Resolver};
use crate::source::{Reading, Source, Target};
use crate::ties::{Change, Occasion, SILENCE_MS, SinkKind, Ties};
use crate::wire::{Bytes, Wire};
use crate::words::{Ask, Batch, Bundle, Claim, Delivery, Description, Errand, News, NodeShape, Notice, Part, Seats, Standing, Take};
use ringkv_base::prng::Prng;
use ringkv_base::record::{Expiry, Record, Version};
use ringkv_base::time::Mono;
use std::time::Duration;

const PAIR: (u32, u32) = (2, 0);
const SINK: u64 = 7;

fn at(ms: u64) -> Version {
    Version::put(ms << 16, 1)
}

fn occasion(now_ms: u64) -> Occasion {
    Occasion { lineage: 0, now_ms, random: SINK }
}

fn clusters(count: u64) -> Vec<Candidate> {
    let map = |cluster| Description { cluster, realm: 100 + cluster, vnodes: vec![Seats::default(); 4], ..Description::default() };
    (0..count).map(|at| Candidate { name: format!("region{at}"), map: map(at), may_be_replaced: at > 0, must_join: false }).collect()
}

/// Carries out the first `steps` changes of a plan. Returns the clusters that were made anew.
fn link(all: &mut [Candidate], steps: usize, prng: &mut Prng) -> Result<Vec<usize>, String> {
    let mut emptied = Vec::new();
    for (at, change) in plan(all, || prng.next_u64())?.into_iter().take(steps) {
        let (ties, is_anew) = all[at].map.ties.changed(&change, Occasion { lineage: all[at].map.lineage, ..occasion(1) })?;
        (all[at].map.realm, all[at].map.ties, all[at].must_join) = (ties.realm, ties, false);
        emptied.extend(is_anew.then_some(at));
    }
    Ok(emptied)
}

fn assert_linked(all: &[Candidate]) {
    for Candidate { map, .. } in all {
        assert_eq!((map.ties.stamp(), map.ties.sinks.len(), map.realm), (all[0].map.ties.stamp(), all.len() - 1, 100));
    }
}

#[test]
fn a_link_that_is_cut_short_at_any_step_is_completed_and_never_empties_the_founder() {
    for steps in 0..=3 {
        let (mut all, prng) = (clusters(3), &mut Prng::new(steps as u64));
        let emptied = [link(&mut all, steps, prng).unwrap(), link(&mut all, 9, prng).unwrap()].concat();
        assert!(!emptied.contains(&0), "{steps}: {emptied:?}");
        assert_linked(&all);
        assert_eq!(plan(&all, || 1), Ok(Vec::new()));
    }
}

#[test]
fn a_link_is_refused_for_data_on_both_sides_other_shapes_a_copy_or_a_member_that_is_not_named() {
    let refusal = |change: fn(&mut Candidate)| {
        let mut all = clusters(2);
        change(&mut all[1]);
        plan(&all, || 1).unwrap_err()
    };
    assert!(refusal(|other| other.may_be_replaced = false).contains("both region0 and region1 have data"));
    assert!(refusal(|other| _ = other.map.vnodes.pop()).contains("the same number"));
    assert!(refusal(|other| other.map.policy = "crdt".to_owned()).contains("the policy is"));
    assert!(refusal(|other| other.map.cluster = 0).contains("the same cluster"));
    let (mut all, prng) = (clusters(3), &mut Prng::new(1));
    link(&mut all, 9, prng).unwrap();
    assert!(link(&mut all[..2], 9, prng).unwrap_err().contains("also linked to region2"));
}

#[test]
fn a_region_that_has_lost_data_joins_anew_under_another_id_and_number() {
    let (mut all, prng) = (clusters(3), &mut Prng::new(1));
    link(&mut all, 9, prng).unwrap();
    let before = all[1].map.ties.own.clone();
    all.iter_mut().for_each(|one| one.may_be_replaced = false);
    all[1].map.lineage = 1;
    assert!(link(&mut all, 9, prng).unwrap_err().contains("--replace"));
    (all[1].may_be_replaced, all[1].must_join) = (true, true);
    assert_eq!(link(&mut all, 9, prng), Ok(vec![1]));
    assert_linked(&all);
    assert!(all[1].map.ties.own.id != before.id && all[1].map.ties.own.region == 3);
}

#[test]
fn no_floor_counts_as_drained_for_a_reader_until_a_second_decision_has_dated_it() {
    let enrol = Change::Enrol { kind: SinkKind::Consumer, key: 5, name: "a".to_owned(), owes_all: true };
    let first = Ties::default().changed(&enrol, occasion(10)).unwrap().0;
    let second = first.changed(&enrol, occasion(500)).unwrap().0;
    let third = second.changed(&enrol, occasion(900)).unwrap().0;
    let marks = |ties: &Ties| [400, 600].map(|ms| ties.mark(&ties.sinks[0], at(ms)));
    assert_eq!([&first, &second, &third].map(marks), [[Version::ZERO; 2], [Version::ZERO, at(600)], [Version::ZERO, at(600)]]);
}

#[test]
fn only_readers_that_were_silent_for_a_day_are_dropped() {
    let enrol = Change::Enrol { kind: SinkKind::Archive, key: 5, name: "a".to_owned(), owes_all: false };
    let ties = Ties::default().changed(&enrol, occasion(10)).unwrap().0.changed(&enrol, occasion(20)).unwrap().0;
    let left = |now_ms| ties.changed(&Change::DropSilent, occasion(now_ms)).unwrap().0.sinks.len();
    assert_eq!((ties.sinks.len(), left(20 + SILENCE_MS), left(21 + SILENCE_MS)), (1, 1, 0));
}

fn backlog(bytes_max: usize, kind: SinkKind) -> (Backlog, Take) {
    let mut backlog = Backlog::new(bytes_max, None);
    backlog.set_lanes(PAIR.0, &[(SINK, kind)], &[3; PAIR.1 as usize + 1], |_, _| None);
    (backlog, Take { namespace: PAIR.0, sink: SINK, bytes_max: 1 << 20, ..Take::default() })
}

fn owe(backlog: &mut Backlog, version: Version, now_ms: u64) {
    backlog.owe(PAIR, &Cell { key: b"key", element: None, record: Record::value(version, &[1; 100]) }, now_ms, now_ms);
}

#[test]
fn a_cell_is_given_again_until_it_is_confirmed_and_only_then_is_a_barrier_passed() {
    let (mut backlog, take) = backlog(1 << 20, SinkKind::Region);
    owe(&mut backlog, at(10), 10);
    let (barrier, first) = (backlog.barrier(), backlog.take(&take, 11).unwrap());
    assert_eq!((backlog.take(&take, 12).unwrap().parcels, first.seq), (first.parcels.clone(), 10));
    owe(&mut backlog, at(13), 13);
    assert!(!backlog.has_passed(PAIR, barrier, None));
    backlog.confirm(PAIR.0, SINK, &[first.parcels[0].claim.clone()]);
    assert!(backlog.has_passed(PAIR, barrier, None) && backlog.passed_ms(PAIR) == 13);
    assert!(!backlog.has_passed((PAIR.0, 1), barrier, None), "a replica passes nothing of a vnode that it does not own");
}

#[test]
fn a_full_queue_becomes_a_scan_from_its_lowest_version_which_misses_no_cell_that_comes_meanwhile() {
    let (mut backlog, take) = backlog(600, SinkKind::Archive);
    [(30, 30), (5, 31), (32, 32)].into_iter().for_each(|(ms, now_ms)| owe(&mut backlog, at(ms), now_ms));
    let scan = backlog.scans(&take, 9).remove(0);
    assert_eq!((scan.from, backlog.passed_ms(PAIR), backlog.take(&take, 33).unwrap().parcels.len()), (at(5), 30, 0));
    (40..43).for_each(|ms| owe(&mut backlog, at(ms), ms));
    let claim = Claim { vnode: PAIR.1, page: scan.page, newest_ms: 41, ..Claim::default() };
    for _ in 0..2 {
        backlog.confirm(PAIR.0, SINK, std::slice::from_ref(&claim));
        assert_eq!((backlog.scans(&take, 9)[0].from, backlog.passed_ms(PAIR)), (at(40), 40), "a late confirmation ends no later scan");
    }
    assert_eq!(backlog.take(&take, 50).unwrap().standings, [Standing { vnode: PAIR.1, passed_ms: 40, exact_ms: 41 }]);
}

#[test]
fn cells_for_a_region_without_a_reader_only_lower_the_mark_until_one_returns() {
    let (mut backlog, take) = backlog(1 << 20, SinkKind::Region);
    owe(&mut backlog, at(30), 30);
    backlog.spill_stale(30, 40);
    owe(&mut backlog, at(5), 41);
    assert_eq!((backlog.scans(&take, 9)[0].from, backlog.take(&take, 42).unwrap().parcels.len()), (at(5), 0));
    owe(&mut backlog, at(43), 43);
    assert_eq!(backlog.take(&take, 44).unwrap().parcels.len(), 1);
}

/// Stores a cell, and lets the source ask once. Returns the times of the cells in its batch.
fn read_on(source: &mut Source, backlog: &mut Backlog, ms: u64) -> Vec<u64> {
    let (now, mut calls) = (Mono::default().plus(Duration::from_millis(ms)), Vec::new());
    owe(backlog, at(ms), ms);
    source.poll(now, &mut calls);
    let Some((target @ Target::Replica(_), Ask::Take { take })) = calls.pop() else { return Vec::new() };
    backlog.confirm(PAIR.0, SINK, &take.claims);
    let taken = backlog.take(&take, ms).unwrap();
    let cells = taken.parcels.iter().flat_map(|parcel| cells_of(&parcel.cells.0).unwrap());
    let times = cells.map(|cell| cell.record.version.begun_ms()).collect();
    let batch = Batch { life: 1, cores: 1, time_ms: ms, standings: taken.standings, parcels: taken.parcels, ..Batch::default() };
    source.on_answer(now, target, Ok(batch.encode()));
    times
}

#[test]
fn batches_follow_each_other_count_in_their_order_and_confirm_nothing_behind_a_failure() {
    assert_eq!(read_after_a_failure(None), [4_002, 4_003, 4_004, 4_005]);
    assert!(!read_after_a_failure(Some(Planted::LaterBatchConfirms)).contains(&4_002));
}

/// The second of three batches fails, and the third has arrived. Returns the cells that are read next.
fn read_after_a_failure(planted: Option<Planted>) -> Vec<u64> {
    let (nodes, vnodes) = (vec![NodeShape { id: 1, cores: 1 }], vec![Seats { owners: vec![0], ..Seats::default() }]);
    let (map, now, pause) = (Description { namespace: PAIR.0, nodes, vnodes, ..Description::default() }, Mono::default(), Duration::ZERO);
    let reading = Reading { sink: SINK, part: Part::default(), batch_bytes: 1 << 20, window: 3, busy_pause: pause, idle_pause: pause };
    let (mut source, mut backlog) = (Source::new("carts", map, reading, now), backlog(1 << 20, SinkKind::Region).0);
    source.resolver.planted = planted;
    let read = [4_001, 4_002, 4_003, 4_004].map(|ms| read_on(&mut source, &mut backlog, ms));
    assert_eq!(read, [vec![4_001], vec![4_002], vec![4_003], vec![]]);
    let held = source.held();
    source.settle(now, held[2], &[]);
    source.settle(now, held[1], &[PAIR.1]);
    assert_eq!(source.advance().until_ms, 0);
    source.settle(now, held[0], &[]);
    assert!(source.advance().until_ms <= 4_001 || planted.is_some());
    let again = read_on(&mut source, &mut backlog, 4_005);
    source.settle(now, source.held()[0], &[]);
    assert_eq!(source.advance().until_ms, 4_005);
    again
}

#[test]
fn a_time_is_resolved_by_a_majority_of_the_present_owners() {
    let nodes = Vec::from_iter((1..=3).map(|id| NodeShape { id, cores: 1 }));
    let map =
        Description { epoch: 5, nodes, vnodes: vec![Seats { since: 4, owners: vec![0, 1, 2], pending: vec![] }], ..Description::default() };
    let mut resolver = Resolver::default();
    let mut told = |node, epoch, time_ms, exact_ms| {
        let standings = [(0, Standing { vnode: 0, passed_ms: time_ms, exact_ms })].into();
        resolver.add((node, 0), Report { epoch, cores: 1, time_ms, standings });
        let Cover { from_ms, until_ms } = resolver.advance(&map, Part::default());
        (from_ms, until_ms)
    };
    assert_eq!([told(1, 5, 900, 0), told(2, 3, 800, 0), told(2, 6, 800, 0), told(2, 4, 800, 0)], [(0, 0), (0, 0), (0, 0), (0, 800)]);
    assert_eq!([told(1, 5, 9_000, 0), told(2, 5, 9_100, 7_000)], [(0, 800), (7_000, 9_000)], "a scan leaves a gap in the history");
    assert_eq!(resolver.passed_by_all(&map, Part::default()), 0);
    resolver.add((3, 0), Report { epoch: 5, cores: 1, time_ms: 60, ..Report::default() });
    assert_eq!(resolver.passed_by_all(&map, Part::default()), 60);
}

#[test]
fn a_fence_lies_where_all_has_arrived_follows_a_higher_one_and_is_never_used_twice() {
    let mut all = clusters(2);
    link(&mut all, 9, &mut Prng::new(1)).unwrap();
    let (ties, other, mut accord) = (&all[0].map.ties, all[1].map.ties.own.id, Accord::default());
    let fence = |ms: u64| Version(Version::put(ms << 16, 0).0 | u128::from(ties.stamp()));
    let situation = Situation { fresh: Version::put(1_000 << 16, 0), fence: Version::ZERO, floor: Version::ZERO, passed_ms: 900 };
    let news = |passed_ms, fence, is_drained| {
        let notices = vec![Notice { vnode: 0, fence, is_drained }];
        News { part: Part::default(), resolved_ms: 800, passed_ms, notices }
    };
    assert_eq!(accord.next_fence(PAIR, ties, situation), None);
    accord.hear((PAIR.0, other), ties, &news(0, at(400), true));
    assert_eq!(accord.next_fence(PAIR, ties, situation), None, "a region with a silent replica could not follow");
    accord.hear((PAIR.0, other), ties, &news(500, at(400), true));
    assert_eq!(accord.next_fence(PAIR, ties, situation), Some(fence(499)), "a fence of other regions counts for nothing");
    accord.hear((PAIR.0, other), ties, &news(500, fence(450), false));
    assert!(accord.next_fence(PAIR, ties, situation) == Some(fence(450)) && !accord.are_drained(PAIR, ties, fence(450)));
    accord.hear((PAIR.0, other), ties, &news(500, fence(450), true));
    assert!(accord.are_drained(PAIR, ties, fence(450)) && !accord.are_drained(PAIR, ties, fence(449)));
    accord.say(PAIR, fence(499), false);
    assert_eq!(accord.next_fence(PAIR, ties, situation), None);
    accord.hear((PAIR.0, other), ties, &news(500, fence(700), false));
    assert_eq!(accord.next_fence(PAIR, ties, situation), Some(fence(700)), "that region's other vnodes may lead");
    accord.say(PAIR, fence(700), false);
    accord.note_refusal(PAIR);
    assert_eq!(accord.next_fence(PAIR, ties, situation), Some(fence(1_000)));
}

#[test]
fn cells_and_requests_read_back_and_no_change_of_their_bytes_panics() {
    let extended = Record { expiry: Expiry { version: at(9), deadline_ms: 77 }, ..Record::value(at(3).in_region(2), b"value") };
    let records = [extended, Record::tombstone(at(4)), Record::expire(at(5), 0)];
    let cells = Vec::from_iter(records.into_iter().zip([None, Some(&b"share"[..]), None]).map(|(record, element)| Cell {
        key: b"k",
        element,
        record,
    }));
    let mut bytes = Vec::new();
    cells.iter().for_each(|cell| cell.put(&mut bytes));
    assert_eq!(cells_of(&bytes).unwrap(), cells);
    let (deadline, mut remnant) = (Record::expire(at(5), 1), Vec::new());
    Cell { record: deadline.remnant(), ..cells[2] }.put(&mut remnant);
    assert_eq!(cells_of(&remnant).unwrap()[0].record, deadline);
    let bundles = vec![Bundle { fence: at(1), is_offer: true, cells: Bytes(bytes.clone()) }];
    let deliver = Ask::Deliver { delivery: Delivery { name: "carts".to_owned(), from: 1, to: 2, bundles, news: Some(News::default()) } };
    let change = Ask::Change { name: "carts".to_owned(), change: Change::Drop { id: 3 } };
    assert!(
        Ask::decode(&deliver.encode()) == Ok(deliver.clone()) && Ask::is_delivery(&deliver.encode()) && Ask::is_change(&change.encode())
    );
    let mut prng = Prng::new(1);
    for sample in [bytes, deliver.encode(), change.encode(), clusters(1)[0].map.encode()].iter().cycle().take(20_000) {
        let mut changed = sample[..prng.between(1, sample.len() as u64) as usize].to_vec();
        let at = prng.below(changed.len() as u64) as usize;
        changed[at] = prng.next_u64() as u8;
        _ = (cells_of(&changed), Batch::decode(&changed), Description::decode(&changed), Errand::decode(&changed));
        assert!(Ask::decode(&changed).into_iter().all(|ask| Ask::decode(&ask.encode()) == Ok(ask)));
    }
}
