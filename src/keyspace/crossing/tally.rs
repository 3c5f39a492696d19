//! Counts crossing commands by the prefix of their keys, so that an operator sees which keys to keep together.

use crate::execution::program::{Portion, Work};
use ringkv_spread::locks::Mode;
use ringkv_spread::map::{KeyMap, Kind};
use ringkv_wire::resp::Args;
use std::ops::Range;

/// Further prefixes count as none.
const PREFIXES_MAX: usize = 32;
const PREFIX_BYTES_MAX: usize = 64;
/// In a batch, so many keys of a command decide its prefix.
const NAMED_MAX: usize = 16;
/// A rule is suggested after so many scripts and transactions.
const SUGGESTED_FROM: u64 = 100;

#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub prefixes: Vec<Counted>,
    /// Tries that gave way to an older command.
    pub conflicts: u64,
    /// The replies of other cores and nodes with values, and their bytes. Only this core's metrics show them.
    pub fetches: u64,
    pub fetched_bytes: u64,
    /// The changes that this host has replayed as a mirror. Only its own metrics show them, too.
    pub replayed: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    pub database: u8,
    /// All keys of these commands begin with it. See `prefix_of`.
    pub prefix: Vec<u8>,
    pub commands: u64,
    /// The scripts and writing transactions among them.
    pub programs: u64,
}

impl Counted {
    /// Whether to keep this prefix together. Commands like MGET are what spreading is for.
    pub fn is_suggested(&self, map: &KeyMap) -> bool {
        !self.prefix.is_empty() && self.programs >= SUGGESTED_FROM && map.target().kind_of(&self.prefix) == Kind::Spread
    }
}

/// What all keys have up to their first colon. The colon belongs to it, unless it is a whole key.
fn prefix_of<'a>(keys: impl Iterator<Item = &'a [u8]>) -> &'a [u8] {
    let start =
        |key: &'a [u8]| key.split_inclusive(|byte| *byte == b':').next().filter(|it| it.len() <= PREFIX_BYTES_MAX).unwrap_or_default();
    let shared = |one: &'a [u8], other: &'a [u8]| {
        let (short, long) = if one.len() <= other.len() { (one, other) } else { (other, one) };
        if short == long || long.strip_suffix(b":") == Some(short) { short } else { &[] }
    };
    let mut starts = keys.map(start);
    let first = starts.next().unwrap_or_default();
    starts.try_fold(first, |one, other| Some(shared(one, other)).filter(|prefix| !prefix.is_empty())).unwrap_or_default()
}

impl Tally {
    /// `keys` are all that the commands have used.
    pub(super) fn count(&mut self, number: u8, portion: &Portion, units: &[Range<usize>], mode: Mode, keys: Args<'_>) {
        let (shared, whole) = (prefix_of(keys.iter()), [portion.range.clone()]);
        for unit in if units.is_empty() { &whole } else { units } {
            let (mut steps, mut named) = (portion.program().steps(unit.clone()), Vec::new());
            // In a batch, only the keys that a command names can be told from those of the others.
            if shared.is_empty() && units.len() > 1 {
                for step in steps.clone().take(NAMED_MAX) {
                    step.for_each_key(|key| named.extend((named.len() < NAMED_MAX).then_some(key)));
                }
            }
            let is_program = mode == Mode::Exclusive && unit.len() > 1 || steps.any(|step| matches!(step.run, Work::Script(_)));
            self.count_one(number, if named.is_empty() { shared } else { prefix_of(named.into_iter()) }, is_program);
        }
    }

    fn count_one(&mut self, database: u8, prefix: &[u8], is_program: bool) {
        let counted = self.of(database, prefix);
        counted.commands += 1;
        counted.programs += u64::from(is_program);
    }

    fn of(&mut self, database: u8, prefix: &[u8]) -> &mut Counted {
        match self.prefixes.iter().position(|counted| counted.database == database && counted.prefix == prefix) {
            Some(at) => &mut self.prefixes[at],
            None if self.prefixes.len() >= PREFIXES_MAX && !prefix.is_empty() => self.of(database, b""),
            None => {
                self.prefixes.push(Counted { database, prefix: prefix.to_vec(), ..Counted::default() });
                self.prefixes.last_mut().expect("just added")
            }
        }
    }

    /// Adds the counts of another core.
    pub fn add(&mut self, other: &Tally) {
        self.conflicts += other.conflicts;
        for more in &other.prefixes {
            let counted = self.of(more.database, &more.prefix);
            counted.commands += more.commands;
            counted.programs += more.programs;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_spread::map::{Layout, Rule};

    #[test]
    fn only_a_common_prefix_counts_and_their_number_is_bounded() {
        let mut tally = Tally::default();
        let mut count = |keys: &str| tally.count_one(0, prefix_of(keys.split(' ').map(str::as_bytes)), true);
        count("a:1 b:1");
        (0..SUGGESTED_FROM).for_each(|_| count("jobs:mail:1 jobs:wait"));
        (0..500).for_each(|user| count(&format!("{user}:a {user}:b")));
        assert_eq!(tally.prefixes.len(), PREFIXES_MAX);
        assert_eq!(tally.prefixes.iter().map(|counted| counted.commands).sum::<u64>(), 501 + SUGGESTED_FROM);
        let all = Rule { kind: Kind::Spread, prefix: Vec::new() };
        let map = KeyMap::plain(0).begin(Layout::plain(0).with_rule(all, vec![0, 1]).unwrap());
        let suggested: Vec<_> = tally.prefixes.iter().filter(|counted| counted.is_suggested(&map)).map(|counted| &counted.prefix).collect();
        assert_eq!(suggested, [b"jobs:"]);
    }
}
