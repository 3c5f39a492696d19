//! The bytes of tracks, and which cells a moment gets.

use super::*;
use crate::archive::{Segment, pack, pack_as, unpack};
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, Version, join};
use ringkv_regions::cell::cells_of;

const NAME: &str = "carts";

struct Segments(Vec<Segment>);

impl Log for Segments {
    fn segment_upto(&self, number: u64) -> Result<Option<Segment>, String> {
        Ok(self.0.iter().rfind(|segment| segment.header.number <= number).cloned())
    }
}

impl Segments {
    /// Segment `n` is written at `n` seconds. A sink of 0 has no track.
    fn push(&mut self, sink: u64, (from_ms, until_ms): (u64, u64), cells: Vec<u8>) {
        let number = self.0.len() as u64 + 1;
        let portion = Portion { name: NAME.to_owned(), sink, is_whole: sink > 1, since_ms: number * 1000 - 100, ..Portion::default() };
        let last = self.0.last().and_then(|last| last.tracks.first()).filter(|track| track.portion.sink == sink);
        let mut track = last.map_or(Track { first: number, portion }, Track::without_cells);
        track.advance(Cover { from_ms, until_ms }, number * 1000);
        track.portion.cells.0 = cells;
        let header = Header { number, chain: 9, chain_start: 1, written_ms: number * 1000, ..Header::default() };
        self.0.push(Segment { header, tracks: Vec::from_iter((sink > 0).then_some(track)), ..Segment::default() });
    }

    fn of(rounds: &[(u64, u64, u64)]) -> Segments {
        let mut log = Segments(Vec::new());
        rounds.iter().for_each(|(sink, from_ms, until_ms)| log.push(*sink, (*from_ms, *until_ms), Vec::new()));
        log
    }

    fn survey(&self) -> Survey<'_> {
        Survey::new(self, self.0.len() as u64)
    }
}

fn base(segment: u64, ended_ms: u64) -> Manifest {
    Manifest { chain: 9, segment, ended_ms, ..Manifest::default() }
}

#[test]
fn only_a_segment_with_tracks_has_other_bytes() {
    let with = Segment { unlogged: Some(String::new()), ..Segments::of(&[(2, 0, 950)]).0.remove(0) };
    let (bytes, plain) = (with.encode(), Segment { tracks: Vec::new(), ..with.clone() }.encode());
    let (head, page) = plain.split_at(plain.len() - with.page.encode().len());
    assert_eq!(bytes, [head, b"\0\x01\x01\x05carts\x02\x01\x84\x07\x84\x07\xb6\x07\0", page].concat());
    assert_eq!(Segment::decode(1, &bytes), Ok(with));
    assert!((0..bytes.len()).all(|len| Segment::decode(1, &bytes[..len]).is_err()));
    let (old, new) = (pack("name", &bytes), pack_as("name", &bytes, true));
    assert_eq!((old[8], new[8], unpack("name", &new)), (2, 3, Ok(bytes)));
}

#[test]
fn a_value_and_its_deadline_each_have_their_own_time() {
    let [one, two] = [10, 20].map(|ms| Version::put(ms << 16, 0));
    let record = Record { expiry: Expiry { version: two, deadline_ms: 99 }, ..Record::value(one, b"v") };
    let at = |record, time_ms| as_of(Cell { key: b"k", element: None, record }, time_ms).map(|cell| cell.record);
    assert_eq!([9, 19, 20].map(|ms| at(record, ms)), [None, Some(Record { expiry: Expiry::default(), ..record }), Some(record)]);
    assert_eq!([19, 20].map(|ms| at(Record::expire(two, 5), ms)), [None, Some(Record::expire(two, 5))]);
    let ahead = Record::tombstone(Version::put_at(3_600_010 << 16, 0, 10));
    assert_eq!([9, 10].map(|ms| at(ahead, ms)), [None, Some(ahead)], "a hybrid clock that is ahead does not count");
}

#[test]
fn scans_and_lost_sinks_are_refused_with_the_nearest_moments() {
    // A scan in second 4, a new sink in second 7 whose scan takes a second, and no track from second 10 on.
    let rounds = [(1, 0, 990), (1, 0, 1990), (1, 0, 2990), (1, 4500, 2990), (1, 4500, 4990), (1, 4500, 5990)];
    let log = Segments::of(&[&rounds[..], &[(2, 0, 0), (2, 7200, 7990), (2, 7200, 8990), (0, 0, 0), (0, 0, 0)]].concat());
    let (bases, uncovered) = ([base(1, 1500)], || Err(Gap::Uncovered(NAME.to_owned())));
    let at = |ms| log.survey().courses(&bases[0], Some(ms)).map(|all| (all[0].sink, all[0].is_in_base, all[0].segments.clone()));
    assert_eq!([1499, 1500, 2989, 2990].map(at), [Err(Gap::BeforeBase), Ok((1, true, 2..3)), Ok((1, true, 2..4)), uncovered()]);
    assert_eq!([4499, 4500, 5990, 7199].map(at), [uncovered(), Ok((1, true, 2..6)), uncovered(), uncovered()]);
    assert_eq!([7200, 8990, 10_500].map(at), [Ok((2, false, 7..9)), uncovered(), Ok((1, true, 0..0))]);
    let all = log.survey().stretches(&bases).unwrap();
    assert_eq!(all[NAME], [1500..2990, 4500..5990, 7200..8990]);
    assert_eq!([1000, 3000, 9000].map(|ms| nearest(&all, NAME, ms)), [(None, Some(1500)), (Some(2989), Some(4500)), (Some(8989), None)]);
    assert_eq!(Survey::new(&log, 3).courses(&bases[0], Some(2995)), Err(Gap::Beyond(NAME.to_owned())));
    assert_eq!(Survey::new(&log, 7).courses(&bases[0], None), Err(Gap::Uncovered(NAME.to_owned())), "its first scan has not ended");
    assert_eq!(Survey::new(&log, 4).courses(&bases[0], None).unwrap()[0].segments, 2..5, "the newest moment takes a part of a scan");
}

#[test]
fn a_moment_that_the_clock_has_shown_twice_is_refused() {
    let mut log = Segments::of(&[(1, 0, 990), (1, 0, 1990), (1, 0, 2990), (1, 0, 3990)]);
    log.0[3].header = Header { stepped: 4, stepped_from_ms: 3000, time_ms: 2000, ..log.0[3].header };
    assert_eq!([1800, 2500].map(|ms| log.survey().courses(&base(1, 1500), Some(ms)).err()), [None, Some(Gap::Unclear)]);
}

type Keys<'a> = BTreeMap<&'a [u8], Record<'a>>;

fn joined<'a>(cells: impl IntoIterator<Item = Cell<'a>>) -> Keys<'a> {
    let mut keys = Keys::new();
    cells.into_iter().for_each(|cell| _ = keys.entry(cell.key).and_modify(|it| *it = join(*it, cell.record)).or_insert(cell.record));
    keys
}

/// Puts, deletes and new deadlines, each as the whole cell after it.
fn history(prng: &mut Prng) -> Vec<Cell<'static>> {
    let mut cells = Vec::<Cell<'static>>::new();
    for ms in (1000..30_000).step_by(97) {
        let (at, version) = (prng.below(8) as usize, Version::put(ms << 16, 0));
        let key = &b"abcdefgh"[at..=at];
        let record = match (prng.below(4), cells.iter().rfind(|cell| cell.key == key)) {
            (0, _) => Record::tombstone(version),
            (1, Some(old)) if old.record.body != Body::Tombstone => Record { expiry: Expiry { version, deadline_ms: ms }, ..old.record },
            _ => Record::value(version, &b"01234567"[prng.below(8) as usize..]).with_deadline(prng.below(2) * ms),
        };
        cells.push(Cell { key, element: None, record });
    }
    cells
}

#[test]
fn each_moment_that_is_listed_equals_the_history_and_all_others_are_refused() {
    for seed in 0..12 {
        let (mut prng, mut log) = (Prng::new(seed), Segments(Vec::new()));
        let (history, time_of) = (history(&mut prng), |cell: &Cell<'_>| cell.record.newest().begun_ms());
        let between = |times: Range<u64>| history.iter().copied().filter(move |cell| times.contains(&time_of(cell)));
        let (mut from_ms, mut until_ms) = (0, 0);
        for second in 1..=32 {
            // Some cells come twice. A scan finds only the last cell of each key.
            let (next_ms, mut bytes) = (until_ms.max(second * 1000 - prng.below(second.min(3) * 1000)), Vec::new());
            let mut cells = Vec::from_iter(between(until_ms.saturating_sub(prng.below(2000))..next_ms));
            if prng.one_in(8) {
                cells = joined(cells).into_iter().map(|(key, record)| Cell { key, element: None, record }).collect();
                from_ms = cells.iter().map(time_of).fold(from_ms, u64::max);
            }
            cells.iter().for_each(|cell| cell.put(&mut bytes));
            until_ms = next_ms;
            log.push(1, (from_ms, until_ms), bytes);
        }
        let segment = prng.between(1, 9);
        let base = base(segment, segment * 1000 + prng.between(1, 4000));
        let listed = log.survey().stretches(&[base]).unwrap().remove(NAME).unwrap();
        assert!(!listed.is_empty(), "seed {seed}");
        for time_ms in (0..60).map(|_| prng.below(33_000)).chain(listed.iter().flat_map(|it| [it.start - 1, it.start, it.end - 1, it.end]))
        {
            let courses = log.survey().courses(&base, Some(time_ms));
            assert_eq!(courses.is_ok(), listed.iter().any(|it| it.contains(&time_ms)), "seed {seed} at {time_ms}: {courses:?} {listed:?}");
            for course in courses.into_iter().flatten() {
                let logged = course.segments.flat_map(|number| cells_of(&log.0[number as usize - 1].tracks[0].portion.cells.0).unwrap());
                let restored = joined(between(0..segment * 1000).chain(logged.filter_map(|cell| as_of(cell, time_ms))));
                assert_eq!(restored, joined(between(0..time_ms + 1)), "seed {seed} at {time_ms}");
            }
        }
    }
}
