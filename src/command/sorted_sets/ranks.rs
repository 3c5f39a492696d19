//! The order of a large sorted set in memory: its members by score, and by bytes among equal scores.
//!
//! They lie in rows of up to 128, and those in groups of up to 128, each with its count. So a member is found, or its rank, with a few
//! comparisons and sums, and a change moves some of one row. Disk and log know nothing of this: it is made of what the set has stored.

use ringkv_base::prefetch::prefetch_lines;

/// Members of a row, and rows of a group. What is longer is divided.
const ROW_MAX: usize = 128;
const GROUP_MAX: usize = 128;
/// A row grows by so many members at a time. Doubling would leave a third of the memory unused.
const ROW_STEP: usize = 16;
/// Debug builds check a row or a group whenever its length is a multiple of this.
const CHECK_EVERY: usize = 32;
/// A row that is shorter is joined with its neighbour, if both are short.
const ROW_MIN: usize = ROW_MAX / 4;
/// Longer members have memory of their own.
const SHORT_BYTES: usize = 22;

/// The bytes of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Short(u8, [u8; SHORT_BYTES]),
    Long(Box<[u8]>),
}

impl Name {
    pub(crate) fn new(bytes: &[u8]) -> Name {
        if bytes.len() > SHORT_BYTES {
            return Name::Long(bytes.into());
        }
        let mut short = [0; SHORT_BYTES];
        short[..bytes.len()].copy_from_slice(bytes);
        Name::Short(bytes.len() as u8, short)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Name::Short(len, bytes) => &bytes[..usize::from(*len)],
            Name::Long(bytes) => bytes,
        }
    }

    /// Memory that a member takes beside its place in a row.
    pub(crate) fn own_bytes_of(bytes: &[u8]) -> usize {
        if bytes.len() > SHORT_BYTES { bytes.len() } else { 0 }
    }

    fn own_bytes(&self) -> usize {
        Name::own_bytes_of(self.bytes())
    }
}

/// A score as a number that sorts as the scores do: see `score_bytes`.
pub(crate) type Score = u64;

/// What a member takes in its row.
const MEMBER_BYTES: usize = size_of::<Score>() + size_of::<Name>();

/// Never empty. Scores lie apart, so that a search reads little.
#[derive(Debug)]
struct Row {
    /// The score of its last member.
    top: Score,
    scores: Vec<Score>,
    names: Vec<Name>,
}

impl Row {
    fn of(scores: Vec<Score>, names: Vec<Name>) -> Row {
        Row { top: scores.last().copied().unwrap_or(0), scores, names }
    }

    fn len(&self) -> usize {
        self.scores.len()
    }

    fn bytes(&self) -> usize {
        size_of::<Row>() + self.names.capacity() * MEMBER_BYTES
    }

    /// Makes room for so many more members. Returns the bytes that this has added.
    fn reserve(&mut self, members: usize) -> usize {
        let before = self.bytes();
        let more = (self.len() + members).next_multiple_of(ROW_STEP) - self.len();
        self.scores.reserve_exact(more);
        self.names.reserve_exact(more);
        self.bytes() - before
    }

    /// All of its members are before this one.
    fn is_before(&self, score: Score, name: &[u8]) -> bool {
        self.top < score || self.top == score && self.names.last().is_some_and(|last| last.bytes() < name)
    }

    /// The place of the first member that is not before this one.
    fn find(&self, score: Score, name: &[u8]) -> usize {
        prefetch_lines(&self.scores);
        let first = self.scores.partition_point(|other| *other < score);
        if self.scores.get(first) != Some(&score) {
            return first;
        }
        let same = self.scores[first..].partition_point(|other| *other == score);
        first + self.names[first..first + same].partition_point(|other| other.bytes() < name)
    }

    /// Checks the order of the members. It does nothing in a release build.
    fn check_invariants(&self) {
        debug_assert_eq!(self.scores.len(), self.names.len(), "each member has a score");
        debug_assert!(self.scores.iter().zip(self.names.iter().map(Name::bytes)).is_sorted(), "the members of a row are in order");
    }

    /// What lies from a place on becomes a row of its own.
    fn split_off(&mut self, at: usize) -> Row {
        let upper = Row::of(self.scores.split_off(at), self.names.split_off(at));
        self.scores.shrink_to_fit();
        self.names.shrink_to_fit();
        self.top = self.scores.last().copied().unwrap_or(0);
        upper
    }
}

/// Never empty.
#[derive(Debug, Default)]
struct Group {
    len: usize,
    rows: Vec<Row>,
}

impl Group {
    fn of(rows: Vec<Row>) -> Group {
        Group { len: rows.iter().map(Row::len).sum(), rows }
    }

    /// Checks the count and the rows, but not each member. It does nothing in a release build.
    fn check_invariants(&self) {
        debug_assert!((1..=GROUP_MAX).contains(&self.rows.len()), "a group is neither empty nor too long");
        debug_assert_eq!(self.len, self.rows.iter().map(Row::len).sum::<usize>(), "the count of a group adds up");
        debug_assert!(self.rows.iter().all(|row| (1..ROW_MAX).contains(&row.len())), "a row is neither empty nor too long");
        debug_assert!(self.rows.iter().all(|row| row.scores.last() == Some(&row.top)), "the top of a row is its last score");
        debug_assert!(self.rows.is_sorted_by(|one, next| one.top <= next.scores[0]), "the rows of a group are in order");
    }
}

/// Where a member lies: its group, its row there, its place in the row.
type Place = (usize, usize, usize);

/// The members of one sorted set in score order. It finds a member's rank, and the member at a rank.
#[derive(Debug, Default)]
pub struct Ranks {
    groups: Vec<Group>,
    row_bytes: usize,
    own_bytes: usize,
}

impl Ranks {
    pub(crate) fn len(&self) -> u64 {
        self.groups.iter().map(|group| group.len as u64).sum()
    }

    #[cfg(test)]
    fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        self.row_bytes + self.own_bytes
    }

    /// About what so many short members take.
    pub(crate) fn bytes_of(members: u64) -> usize {
        (members as usize + ROW_MAX).saturating_mul(3 * MEMBER_BYTES / 2)
    }

    /// The place of the first member that is not before this one; none: all are.
    fn find(&self, score: Score, name: &[u8]) -> Option<Place> {
        let group = self.groups.partition_point(|group| group.rows.last().is_none_or(|last| last.is_before(score, name)));
        let rows = &self.groups.get(group)?.rows;
        let row = rows.partition_point(|row| row.is_before(score, name));
        Some((group, row, rows.get(row)?.find(score, name)))
    }

    /// How many members are before this one, which need not be there.
    pub(crate) fn rank(&self, score: Score, name: &[u8]) -> u64 {
        let Some((group, row, at)) = self.find(score, name) else { return self.len() };
        let before: usize = self.groups[..group].iter().map(|group| group.len).sum();
        let beside: usize = self.groups[group].rows[..row].iter().map(Row::len).sum();
        (before + beside + at) as u64
    }

    pub(crate) fn insert(&mut self, score: Score, name: Name) {
        self.own_bytes += name.own_bytes();
        let Some((group, at_row, at)) = self.find(score, name.bytes()) else { return self.push(score, name) };
        let rows = &mut self.groups[group].rows;
        let row = &mut rows[at_row];
        self.row_bytes += row.reserve(1);
        row.scores.insert(at, score);
        row.names.insert(at, name);
        if cfg!(debug_assertions) && row.len().is_multiple_of(CHECK_EVERY) {
            row.check_invariants();
        }
        if row.len() == ROW_MAX {
            self.row_bytes -= row.bytes();
            let upper = row.split_off(ROW_MAX / 2);
            self.row_bytes += row.bytes() + upper.bytes();
            rows.insert(at_row + 1, upper);
        }
        self.groups[group].len += 1;
        self.divide(group);
    }

    /// Adds a member behind all others. A full row stays full: many sets grow at their end.
    fn push(&mut self, score: Score, name: Name) {
        if self.groups.is_empty() {
            self.groups.push(Group::default());
        }
        let at = self.groups.len() - 1;
        let group = &mut self.groups[at];
        group.len += 1;
        match group.rows.last_mut().filter(|last| last.len() + 1 < ROW_MAX) {
            Some(last) => {
                self.row_bytes += last.reserve(1);
                last.top = score;
                last.scores.push(score);
                last.names.push(name);
            }
            None => {
                let row = Row::of(vec![score], vec![name]);
                self.row_bytes += row.bytes();
                group.rows.push(row);
            }
        }
        self.divide(at);
    }

    fn divide(&mut self, at: usize) {
        let rows = &mut self.groups[at].rows;
        if rows.len() > GROUP_MAX {
            let is_last = at + 1 == self.groups.len();
            let upper = Group::of(self.groups[at].rows.split_off(if is_last { GROUP_MAX } else { GROUP_MAX / 2 }));
            self.groups[at].len -= upper.len;
            self.groups.insert(at + 1, upper);
        }
        self.check_group(at);
    }

    fn check_group(&self, at: usize) {
        if cfg!(debug_assertions) && self.groups[at].len.is_multiple_of(CHECK_EVERY) {
            self.groups[at].check_invariants();
        }
    }

    /// None: it is not there.
    fn remove(&mut self, score: Score, name: &[u8]) -> Option<Name> {
        let (group, at_row, at) = self.find(score, name)?;
        let rows = &mut self.groups[group].rows;
        let row = &mut rows[at_row];
        if row.scores[at] != score || row.names[at].bytes() != name {
            return None;
        }
        row.scores.remove(at);
        let gone = row.names.remove(at);
        match row.scores.last() {
            Some(last) => row.top = *last,
            None => self.row_bytes -= rows.remove(at_row).bytes(),
        }
        self.own_bytes -= gone.own_bytes();
        self.groups[group].len -= 1;
        self.join(group, at_row);
        if self.groups[group].rows.is_empty() {
            self.groups.remove(group);
        } else {
            self.check_group(group);
        }
        Some(gone)
    }

    /// Joins a row that has become short with its neighbour.
    fn join(&mut self, group: usize, row: usize) {
        let rows = &mut self.groups[group].rows;
        let len = |row: usize| rows.get(row).map_or(ROW_MAX, Row::len);
        let lower = if row + 1 < rows.len() { row } else { row.saturating_sub(1) };
        if len(row) >= ROW_MIN || len(lower) + len(lower + 1) > ROW_MAX / 2 {
            return;
        }
        let upper = rows.remove(lower + 1);
        self.row_bytes = self.row_bytes + rows[lower].reserve(upper.len()) - upper.bytes();
        rows[lower].top = upper.top;
        rows[lower].scores.extend(upper.scores);
        rows[lower].names.extend(upper.names);
        rows[lower].check_invariants();
    }

    /// Shows members from a rank on, backwards if so said, until `show` says false.
    pub(crate) fn walk(&self, from: u64, is_back: bool, mut show: impl FnMut(Score, &[u8]) -> bool) {
        let Some((mut group, mut row, mut at)) = self.at(from) else { return };
        loop {
            let Row { scores, names, .. } = &self.groups[group].rows[row];
            let mut shown = |at: usize| show(scores[at], names[at].bytes());
            let goes_on = if is_back { (0..=at).rev().all(&mut shown) } else { (at..scores.len()).all(&mut shown) };
            let next = if is_back { self.row_before(group, row) } else { self.row_behind(group, row) };
            let Some((next_group, next_row)) = next.filter(|_| goes_on) else { return };
            let len = self.groups[next_group].rows[next_row].len();
            (group, row, at) = (next_group, next_row, if is_back { len - 1 } else { 0 });
        }
    }

    fn row_behind(&self, group: usize, row: usize) -> Option<(usize, usize)> {
        if row + 1 < self.groups[group].rows.len() {
            Some((group, row + 1))
        } else {
            (group + 1 < self.groups.len()).then_some((group + 1, 0))
        }
    }

    fn row_before(&self, group: usize, row: usize) -> Option<(usize, usize)> {
        if row > 0 { Some((group, row - 1)) } else { group.checked_sub(1).map(|group| (group, self.groups[group].rows.len() - 1)) }
    }

    /// Where the member of a rank lies.
    fn at(&self, rank: u64) -> Option<Place> {
        let mut left = usize::try_from(rank).ok()?;
        let is_behind = |left: &mut usize, len: usize| {
            let is_behind = *left >= len;
            *left -= if is_behind { len } else { 0 };
            !is_behind
        };
        let group = self.groups.iter().position(|group| is_behind(&mut left, group.len))?;
        let row = self.groups[group].rows.iter().position(|row| is_behind(&mut left, row.len()))?;
        Some((group, row, left))
    }

    /// A member gets another score, is new, or goes. False: it is not where it should be.
    pub(crate) fn change(&mut self, name: &[u8], had: Option<Score>, new: Option<Score>) -> bool {
        let known = match had {
            Some(had) => match self.remove(had, name) {
                Some(known) => Some(known),
                None => return false,
            },
            None => None,
        };
        if let Some(new) = new {
            self.insert(new, known.unwrap_or_else(|| Name::new(name)));
        }
        true
    }

    /// Gives its memory back in pieces. False: nothing is left.
    pub fn dismantle(&mut self) -> bool {
        self.groups.pop();
        !self.groups.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use std::collections::BTreeSet;

    fn shown(ranks: &Ranks, from: u64, is_back: bool, count: usize) -> Vec<(Score, Vec<u8>)> {
        let mut all = Vec::new();
        ranks.walk(from, is_back, |score, name| {
            all.push((score, name.to_vec()));
            all.len() < count
        });
        all
    }

    #[test]
    #[ignore = "full tier"]
    fn members_are_in_order_whatever_comes_and_goes() {
        for (seed, members, scores, steps) in [(1, 60, 5, 2_000), (2, 30_000, 300, 60_000), (3, 30_000, u64::MAX, 60_000)] {
            let (mut ranks, mut model, mut prng) = (Ranks::default(), BTreeSet::new(), Prng::new(seed));
            let mut had = std::collections::HashMap::new();
            for step in 0..steps {
                let name = format!("{}{}", "long".repeat(prng.below(2) as usize * 9), prng.below(members)).into_bytes();
                // It grows, and is nearly empty in the end.
                let new = if step > steps * 2 / 3 && !prng.one_in(20) { None } else { Some(prng.below(scores)) };
                let before = had.get(&name).copied();
                assert!(ranks.change(&name, before, new));
                before.inspect(|score| assert!(model.remove(&(*score, name.clone()))));
                match new {
                    Some(score) => drop((had.insert(name.clone(), score), model.insert((score, name)))),
                    None => drop(had.remove(&name)),
                }
                if step % (steps / 20) == 0 {
                    assert_eq!(ranks.row_bytes, ranks.groups.iter().flat_map(|group| &group.rows).map(Row::bytes).sum::<usize>());
                    let all: Vec<_> = model.iter().cloned().collect();
                    assert_eq!(shown(&ranks, 0, false, usize::MAX), all);
                    let at = prng.below(all.len() as u64 + 1);
                    let back: Vec<_> = all.iter().take(at as usize + 1).rev().take(300).cloned().collect();
                    assert_eq!(shown(&ranks, at, true, 300), if at < all.len() as u64 { back } else { Vec::new() });
                    for (rank, (score, name)) in all.iter().enumerate().step_by(97) {
                        assert_eq!(ranks.rank(*score, name), rank as u64);
                    }
                    assert_eq!((ranks.len(), ranks.rank(u64::MAX, &[0xff; 30])), (all.len() as u64, all.len() as u64));
                }
            }
            assert!(!ranks.change(b"never there", Some(1), None));
            while ranks.dismantle() {}
            assert!(ranks.is_empty());
        }
    }

    #[test]
    fn what_grows_at_its_end_leaves_full_rows_behind() {
        let mut ranks = Ranks::default();
        (0..50_000).for_each(|at| ranks.insert(at, Name::new(b"x")));
        assert!(ranks.bytes() < 50_000 * MEMBER_BYTES * 21 / 20, "{}", ranks.bytes());
        assert_eq!(ranks.rank(49_000, b"x"), 49_000);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "the count of a group adds up")]
    fn a_wrong_count_is_caught_within_a_few_insertions() {
        let mut ranks = Ranks::default();
        ranks.insert(0, Name::new(b"x"));
        ranks.groups[0].len += 1;
        (1..=CHECK_EVERY as u64).for_each(|score| ranks.insert(score, Name::new(b"x")));
    }

    #[test]
    fn random_scores_leave_little_memory_unused() {
        let (mut ranks, mut prng) = (Ranks::default(), Prng::new(1));
        (0..50_000).for_each(|_| ranks.insert(prng.next_u64(), Name::new(b"x")));
        assert!(ranks.bytes() < 50_000 * MEMBER_BYTES * 8 / 7, "{}", ranks.bytes());
    }
}
