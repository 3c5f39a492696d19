//! Counts crossing commands by the prefix of their keys, so that an operator sees which keys to keep together.

use ringkv_spread::map::{KeyMap, Kind};
use ringkv_wire::resp::Args;

/// Further prefixes count as none.
const PREFIXES_MAX: usize = 32;
const PREFIX_BYTES_MAX: usize = 64;
/// A rule is suggested after so many scripts and transactions.
const SUGGESTED_FROM: u64 = 100;

#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub prefixes: Vec<Counted>,
    /// Tries that gave way to an older command.
    pub conflicts: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    pub database: u8,
    /// All keys of these commands begin with it. It ends with their first colon, or is empty.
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

impl Tally {
    pub(super) fn count(&mut self, database: u8, keys: Args<'_>, is_program: bool) {
        let first = keys.get(0).unwrap_or_default();
        let prefix = &first[..first.iter().take(PREFIX_BYTES_MAX).position(|byte| *byte == b':').map_or(0, |colon| colon + 1)];
        let counted = self.of(database, if keys.iter().all(|key| key.starts_with(prefix)) { prefix } else { b"" });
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
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn only_a_common_prefix_counts_and_their_number_is_bounded() {
        let mut tally = Tally::default();
        let mut count = |keys: &str| tally.count(0, keys.split(' ').map(str::as_bytes).collect::<OwnedArgs>().args(), true);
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
