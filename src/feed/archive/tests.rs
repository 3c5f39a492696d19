//! The rules of archives.

use super::*;
use crate::change::row_of_command;
use crate::page::Row;
use crate::state::{Role, State};

const EAST: u64 = 1;
const WEST: u64 = 2;

/// The position at the start of a second.
fn at(second: u64) -> Id {
    Id::end_of((second * 1000) << 16)
}

/// Each position comes with the second that the clock shows.
fn timed_segment(last: Header, history: u64, changes: &[(Id, u64)], (end, second): (Id, u64)) -> Segment {
    let mut rows = Vec::new();
    changes
        .iter()
        .for_each(|(id, ran)| Row { stamp: id.stamp, host: 0, bytes: &row_of_command(ran * 1000, &[b"flushall"]) }.put(&mut rows));
    let status = Status { now_ms: second * 1000, run: 1, ..Status::default() };
    let segment = last.next(&writer(EAST), &status, Page { history, end, rows, complete_ms: second * 1000, ..Page::default() });
    Segment { catalog: b"catalog".to_vec(), unlogged: Some("default".to_owned()), ..segment }
}

fn segment(last: Header, history: u64, changes: &[u64], end: u64) -> Segment {
    timed_segment(last, history, &Vec::from_iter(changes.iter().map(|second| (at(*second), *second))), (at(end), end))
}

fn writer(cluster: u64) -> Writer {
    Writer { cluster, site: cluster, ..Writer::default() }
}

impl Log for Vec<Segment> {
    fn segment_upto(&self, number: u64) -> Result<Option<Segment>, String> {
        Ok(self.iter().rfind(|segment| segment.header.number <= number).cloned())
    }
}

/// History 7 from second 100 to 110.
fn first_segment() -> Segment {
    segment(Header::default().with_new_chain(9, Point { history: 7, id: at(100) }), 7, &[101, 105, 108], 110)
}

fn base(second: u64) -> Manifest {
    Manifest { chain: 9, segment: 1, time_ms: second * 1000, point: Point { history: 7, id: at(second) }, ..Manifest::default() }
}

#[test]
fn an_object_that_is_changed_cut_or_moved_is_refused() {
    let object = pack("a", &first_segment().encode());
    assert_eq!(Segment::decode(1, &unpack("a", &object).unwrap()), Ok(first_segment()));
    assert_eq!(Manifest::decode(&base(5).encode()), Ok(base(5)));
    assert!(unpack("b", &object).is_err());
    for at in 0..object.len() {
        let mut damaged = object.clone();
        damaged[at] ^= 1;
        assert!(unpack("a", &damaged).is_err_and(|why| why != LATER_RELEASE) && unpack("a", &object[..at]).is_err());
    }
    for body in [vec![], vec![0; 1 << 20]] {
        assert_eq!(unpack("a", &pack("a", &body)), Ok(body));
    }
}

#[test]
fn a_chain_goes_on_only_without_a_gap() {
    let (last, source) = (first_segment().header, State { role: Role::Source, history: 7, since: at(50).stamp, ..State::default() });
    let step = |cluster, state, first| writer(cluster).next_step(&last, &Status { state, first: at(first), ..Status::default() });
    assert_eq!([110, 111].map(|first| step(EAST, source, first)), [Step::Continue(last.end), Step::NewChain]);
    assert_eq!([EAST, WEST].map(|cluster| step(cluster, State { history: 8, ..source }, 50)), [Step::NewChain, Step::Refuse]);
    let former = |until| step(EAST, State { role: Role::Mirror, until: at(until).stamp, ..source }, 50);
    assert_eq!([111, 110].map(former), [Step::Continue(last.end), Step::AwaitSource]);
    assert_eq!(step(WEST, State { role: Role::Mirror, ..State::default() }, 0), Step::AwaitSource);
    assert_eq!(writer(WEST).next_step(&Header::default(), &Status { state: source, ..Status::default() }), Step::NewChain);
}

#[test]
fn a_clone_waits_for_the_archiver_of_its_original() {
    let (last, state) = (first_segment().header, State { role: Role::Source, history: 7, since: at(50).stamp, ..State::default() });
    let step = |(run, site, silent_ms), history| {
        Writer { site, silent_ms, ..writer(EAST) }.next_step(&last, &Status { state: State { history, ..state }, run, ..Status::default() })
    };
    let (all, goes_on) = ([(1, 5, 0), (2, EAST, 0), (2, 5, 0), (2, 5, SILENCE_MS)], Step::Continue(last.end));
    assert_eq!(all.map(|it| step(it, 7)), [goes_on, goes_on, Step::AwaitFormer, goes_on]);
    assert_eq!(all.map(|it| step(it, 8)), [Step::NewChain, Step::NewChain, Step::AwaitFormer, Step::Refuse]);
}

#[test]
fn an_heir_needs_a_hand_over_and_a_base_unless_it_has_the_data_of_the_last_segment() {
    let step = |parent, silent_ms, is_heir| {
        let parent = Point { history: 7, id: at(parent) };
        let state = State { role: Role::Source, history: 8, since: at(112).stamp, parent, ..State::default() };
        let status = Status { state, first: at(112), run: 2, is_heir, ..Status::default() };
        Writer { silent_ms, ..writer(WEST) }.next_step(&first_segment().header, &status)
    };
    let (parents, goes_on) = ([107, 108, 110, 111], Step::Continue(Point { history: 8, id: at(112) }));
    assert_eq!(parents.map(|parent| step(parent, 0, true)), [Step::NewChain, goes_on, goes_on, Step::AwaitFormer]);
    assert_eq!([107, 111].map(|parent| step(parent, SILENCE_MS, true)), [Step::NewChain; 2]);
    assert_eq!(parents.map(|parent| step(parent, u64::MAX, false)), [Step::AwaitHandOver; 4]);
}

/// The source was set back behind the start of the chain, and its mirror got a new base before the promotion.
#[test]
fn an_heir_that_lacks_the_change_before_a_new_chain_begins_another_one() {
    let last = first_segment().header.with_new_chain(3, Point { history: 7, id: at(110) });
    let step = |id| {
        let parent = Point { history: 7, id: at(111) };
        let state = State { role: Role::Source, history: 8, since: at(112).stamp, parent, ..State::default() };
        let status = Status { state, first: at(112), run: 2, is_heir: true, anchor: Anchor { id, sum: 1 }, ..Status::default() };
        writer(WEST).next_step(&last, &status)
    };
    let rows = [105, 110].map(|second| Id { host: 0, index: 0, ..at(second) });
    assert_eq!(rows.map(step), [Step::NewChain, Step::Continue(Point { history: 8, id: at(112) })]);
}

#[test]
fn pruning_keeps_the_base_of_every_moment_in_the_range() {
    let outdated = |seconds: [u64; 3], oldest: u64| outdated_bases(&seconds.map(base), 100_000, 100_000 - oldest * 1000);
    assert_eq!([5, 19, 20, 99].map(|second| outdated([10, 20, 30], second)), [0, 0, 1, 2]);
    assert_eq!([29, 30].map(|second| outdated([10, 9_999, 30], second)), [0, 2]);
    assert_eq!(outdated([10, 50, 1], 30), 0);
    assert_eq!([30, 50].map(|second| outdated([10, 1, 50], second)), [0, 2]);
}

/// The times of the changes that a restore replays, in seconds.
fn replay(log: &Vec<Segment>, from: u64, goal: Goal) -> Result<Vec<u64>, Miss> {
    let mut cursor = Cursor::new(&base(from), goal.locate(log, &[base(from)])?.1);
    let take = |it: &Segment| (!cursor.has_reached_goal()).then(|| cursor.advance(&it.header, it.page.clone()).unwrap());
    let pages = Vec::from_iter(log.iter().map_while(take).flatten());
    assert!(cursor.has_reached_goal());
    Ok(pages.iter().flat_map(Page::changes).map(|(id, change)| time_of(id, change) / 1000).collect())
}

#[test]
fn a_cursor_gives_each_change_between_base_and_goal_once() {
    let log = vec![first_segment(), segment(first_segment().header, 8, &[115, 118], 120)];
    assert_eq!(replay(&log, 101, Goal::At(115_000)), Ok(vec![105, 108, 115]));
    assert_eq!(replay(&log, 105, Goal::Before(Id::of_stream(115_000, 0))), Ok(vec![108]));
    assert_eq!(
        [120, 121, 99].map(|at| replay(&log, 116, Goal::At(at * 1000))),
        [Ok(vec![118]), Err(Miss::Beyond(9)), Err(Miss::BeforeBase)]
    );
    assert!(Cursor::endless(&base(101)).advance(&log[1].header, log[1].page.clone()).is_err());
}

/// One change runs in each second. The clock is wrong for five of them.
#[test]
fn a_time_is_exact_or_unclear_whatever_the_clock_has_done() {
    for (offset, per_segment) in [-100, -20, 20, 100, 1 << 25].into_iter().flat_map(|offset| [1, 2, 7, 300].map(|count| (offset, count))) {
        let (log, _) = log_of(&Vec::from_iter(111..=400), offset, per_segment);
        let mut unclear = 0;
        for second in 111..400 {
            match replay(&log, 110, Goal::At(second * 1000)) {
                Ok(ran) => assert!((110 + ran.len() as u64).abs_diff(second) <= 2, "{offset}, {per_segment}: {second} has {}", ran.len()),
                Err(Miss::Unclear(_)) => unclear += 1,
                Err(miss) => panic!("{offset}, {per_segment}: {second} is {miss:?}"),
            }
        }
        assert!(unclear <= 21, "{offset}, {per_segment}: {unclear} seconds are unclear");
    }
}

/// A log with one change for each of these true seconds. The clock is wrong from 250 to 254. Also returns the changes' ids.
fn log_of(seconds: &[u64], offset: i64, per_segment: usize) -> (Vec<Segment>, Vec<Id>) {
    let (mut log, mut id) = (vec![first_segment()], at(110));
    let changes = Vec::from_iter(seconds.iter().map(|second| {
        let shown = second.saturating_add_signed(if (250..255).contains(second) { offset } else { 0 });
        id = at(shown).max(Id::end_of(id.stamp + 1));
        (id, shown)
    }));
    for some in changes.chunks(per_segment) {
        log.push(timed_segment(log[log.len() - 1].header, 7, some, some[some.len() - 1]));
    }
    (log, changes.into_iter().map(|(id, _)| id).collect())
}

/// The only base may be later than the lost segment, and then no replay misses that.
#[test]
#[ignore = "full tier"]
fn a_time_is_exact_or_refused_whichever_segment_is_lost() {
    // Changes of a segment, and the seconds of a pause that follows the segment in which the clock is set right.
    let shapes = [(1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (1, 150), (2, 150), (3, 150), (4, 150), (6, 150)];
    for (offset, (per_segment, pause)) in [0, -100, -20, 20, 100].into_iter().flat_map(|offset| shapes.map(|shape| (offset, shape))) {
        let seconds = Vec::from_iter((244..256).chain(256 + pause..262 + pause));
        let (whole, ids) = log_of(&seconds, offset, per_segment);
        for (lost, based) in (1..whole.len() - 1).flat_map(|lost| [(lost, 0), (lost, lost)]) {
            let (log, Header { number, time_ms, end, .. }) = ([&whole[..lost], &whole[lost + 1..]].concat(), whole[based].header);
            let bases = [Manifest { segment: number, time_ms, point: end, is_in_log: true, ..base(0) }];
            for second in 240..262 + pause {
                let Ok((_, Moment { limit, .. })) = Goal::At(second * 1000).locate(&log, &bases) else { continue };
                if based < lost && limit > whole[lost - 1].header.end.id {
                    continue;
                }
                let [least, most] = [second - 2, second + 2].map(|upto| seconds.partition_point(|ran| *ran <= upto));
                let count = ids.partition_point(|id| *id <= limit);
                assert!((least..=most).contains(&count), "{offset}, {per_segment}, {pause}, {lost}, {based}: {second} has {count}");
            }
            // With a right clock, the base and the log behind it still give each of their times.
            let is_found = |ms| Goal::At(ms).locate(&log, &bases).is_ok();
            assert!(offset != 0 || based < lost || (time_ms..=(261 + pause) * 1000).step_by(1000).all(is_found), "{lost}");
        }
    }
}

/// The clock was 20 s ahead until the step, or 20 s behind after it. The other gap of 20 s is a pause.
#[test]
fn a_time_is_unclear_if_a_pause_looks_like_the_leap() {
    let mut log = vec![first_segment()];
    for second in [112, 114, 134, 139, 120, 124, 144, 146] {
        log.push(timed_segment(log[log.len() - 1].header, 7, &[], (at(110), second)));
    }
    let is_unclear = |second: u64| matches!(Goal::At(second * 1000).locate(&log, &[base(110)]), Err(Miss::Unclear(_)));
    assert_eq!([113, 122, 136, 145].map(is_unclear), [false, true, true, false]);
}

#[test]
fn a_time_is_unclear_if_only_its_false_crossing_is_kept() {
    let mut log = vec![first_segment()];
    for second in [200, 120, 125, 210, 215] {
        log.push(timed_segment(log[log.len() - 1].header, 7, &[], (at(110), second)));
    }
    for kept in [1, 2].map(|pruned| log[pruned..].to_vec()) {
        let is_unclear = |second: u64| matches!(Goal::At(second * 1000).locate(&kept, &[base(110)]), Err(Miss::Unclear(_)));
        assert_eq!([122, 150, 212].map(is_unclear), [true, true, false]);
    }
}

#[test]
fn the_same_words_keep_their_goal_or_are_refused() {
    let plan = Plan { words: 1, moment: Moment { chain: 9, limit: at(5), time_ms: 5 }, was_source: true, ..Plan::default() };
    assert_eq!(Plan::decode(&plan.encode()), Ok(plan));
    let states = [State { role: Role::Mirror, base: base(1).alias(), ..State::default() }, State::default()];
    let goals = |words, ms| states.map(|state| Request { words, goal: Goal::At(ms) }.goal_after(Some(plan), &state, &[base(1)]));
    assert_eq!(goals(1, 6), [Ok(Goal::Fixed(plan.moment)), Err(5)]);
    assert_eq!((goals(1, 5)[1], goals(2, 6)), (Ok(Goal::At(5)), [Ok(Goal::At(6)); 2]));
}
