//! The rules of archives.

use super::*;
use crate::change::row_of_command;
use crate::page::Row;
use crate::state::State;

const EAST: u64 = 1;
const WEST: u64 = 2;

/// The position at the start of a second.
fn at(second: u64) -> Id {
    Id::end_of((second * 1000) << 16)
}

fn segment(last: Header, history: u64, changes: &[u64], end: u64) -> Segment {
    let (bytes, mut rows) = (row_of_command(7, &[b"flushall"]), Vec::new());
    changes.iter().for_each(|second| Row { stamp: at(*second).stamp, host: 0, bytes: &bytes }.put(&mut rows));
    last.next(EAST, end * 1000, Page { history, end: at(end), rows, ..Page::default() }, b"catalog".to_vec())
}

/// History 7 from second 100 to 110.
fn first_segment() -> Segment {
    segment(Header::default().with_new_chain(9, Point { history: 7, id: at(100) }), 7, &[101, 105, 108], 110)
}

fn base(second: u64) -> Manifest {
    Manifest { chain: 9, begun_ms: second * 1000, point: Point { history: 7, id: at(second) }, ..Manifest::default() }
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
    let step = |cluster, state, first| next_step(&last, cluster, &Status { state, first: at(first), ..Status::default() });
    assert_eq!([110, 111].map(|first| step(EAST, source, first)), [Step::Continue(last.end), Step::NewChain]);
    assert_eq!([EAST, WEST].map(|cluster| step(cluster, State { history: 8, ..source }, 50)), [Step::NewChain, Step::Refuse]);
    let former = |until| step(EAST, State { role: Role::Mirror, until: at(until).stamp, ..source }, 50);
    assert_eq!([111, 110].map(former), [Step::Continue(last.end), Step::AwaitSource]);
    assert_eq!(step(WEST, State { role: Role::Mirror, ..State::default() }, 0), Step::AwaitSource);
    assert_eq!(next_step(&Header::default(), WEST, &Status { state: source, ..Status::default() }), Step::NewChain);
}

#[test]
fn an_heir_needs_a_base_unless_it_has_the_data_of_the_last_segment() {
    let step = |last: Header, parent, now: u64| {
        let parent = Point { history: 7, id: at(parent) };
        let state = State { role: Role::Source, history: 8, since: at(112).stamp, parent, ..State::default() };
        next_step(&last, WEST, &Status { state, first: at(112), now_ms: now * 1000, ..Status::default() })
    };
    let (last, goes_on) = (first_segment().header, Step::Continue(Point { history: 8, id: at(112) }));
    assert_eq!([107, 108, 110, 111].map(|parent| step(last, parent, 113)), [Step::AwaitFormer, goes_on, goes_on, Step::AwaitFormer]);
    assert_eq!([107, 111].map(|parent| step(last, parent, 140)), [Step::NewChain; 2]);
    assert_eq!(step(Header { time_ms: 200_000, ..last }, 110, 900), Step::Refuse);
}

#[test]
fn pruning_keeps_the_base_of_every_moment_in_the_range() {
    let bases = [10, 20, 30].map(base);
    assert_eq!([5, 19, 20, 99].map(|second| outdated_bases(&bases, second * 1000)), [0, 0, 1, 2]);
    for oldest in 0..40 {
        let kept = &bases[outdated_bases(&bases, oldest * 1000)..];
        assert!((oldest..50).map(|second| Goal::At(second * 1000)).all(|goal| goal.base(kept) == goal.base(&bases)));
    }
}

#[test]
fn a_cursor_gives_each_change_between_base_and_goal_once() {
    let log = [first_segment(), segment(first_segment().header, 8, &[115, 118], 120)];
    let replay = |from, goal| {
        let mut cursor = Cursor::new(&base(from), goal);
        let pages = Vec::from_iter(log.iter().filter_map(|segment| cursor.advance(&segment.header, segment.page.clone()).unwrap()));
        (Vec::from_iter(pages.iter().flat_map(Page::changes).map(|(id, _)| id.ms() / 1000)), cursor.has_reached_goal())
    };
    assert_eq!(replay(101, Goal::At(115_000)), (vec![105, 108, 115], true));
    assert_eq!(replay(105, Goal::Before(Id::of_stream(115_000, 0))), (vec![108], true));
    assert_eq!(replay(116, Goal::At(121_000)), (vec![118], false));
    assert!(Cursor::new(&base(101), Goal::Newest).advance(&log[1].header, log[1].page.clone()).is_err());
}
