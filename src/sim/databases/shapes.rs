//! Shapes of the data that a seed's clients write: long equal prefixes, equal scores, and transactions that go past the memtable.

use ringkv_base::prng::Prng;

/// Lengths just below the bounds of leaves, branches and keys' cells in `command::tree`.
const PREFIXES: [u64; 5] = [100, 420, 490, 620, 870];
/// More keys than one record of the log takes from a transaction.
const BALLAST_KEYS: usize = 8_200;
/// One step in so many has them.
const LARGE_EVERY: u64 = 150;
/// The client reads all keys after one step in so many.
const CHECKED_EVERY: u64 = 40;

/// Every fourth seed has a shape.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shape {
    /// Equal bytes in front of members, fields and values.
    prefix: usize,
    filler: char,
    has_one_score: bool,
    has_ballast: bool,
    /// An operator spreads the databases. Ballast would be too much for a crossing command.
    pub is_spread: bool,
}

impl Shape {
    pub(crate) fn of(seed: u64) -> Shape {
        if !seed.is_multiple_of(4) {
            return Shape { is_spread: !seed.is_multiple_of(2), ..Shape::default() };
        }
        let mut prng = Prng::new(seed);
        let prefix = (PREFIXES[prng.below(PREFIXES.len() as u64) as usize] + prng.below(30)) as usize;
        let filler = ['p', '\0', '\n'][prng.below(3) as usize];
        Shape { prefix, filler, has_one_score: !prng.one_in(4), has_ballast: seed.is_multiple_of(8), is_spread: seed % 16 == 4 }
    }

    /// Gives a drawn command this shape.
    pub(crate) fn apply(self, mut words: Vec<String>) -> Vec<String> {
        if words[0] == "zadd" && self.has_one_score {
            "1".clone_into(&mut words[2]);
        }
        let first = match words[0].as_str() {
            "set" | "rpush" | "sadd" | "srem" | "hset" | "hdel" | "zrem" => 2,
            "zadd" => 3,
            "xadd" => 4,
            _ => return words,
        };
        for word in words[first..].iter_mut().filter(|_| self.prefix > 0) {
            // Some stay short, and one is empty.
            match word.bytes().last() {
                _ if word.ends_with("77") => word.clear(),
                Some(b'3') => {}
                _ => word.insert_str(0, &self.filler.to_string().repeat(self.prefix)),
            }
        }
        words
    }

    /// Whether the step with this serial number also writes `ballast`.
    pub(crate) fn is_large(self, serial: u64) -> bool {
        self.has_ballast && serial.is_multiple_of(LARGE_EVERY)
    }

    pub(crate) fn is_checked(self, serial: u64) -> bool {
        self.prefix > 0 && serial.is_multiple_of(CHECKED_EVERY)
    }

    /// A command that takes its transaction past the memtable.
    pub(crate) fn ballast() -> Vec<String> {
        std::iter::once("mset".to_owned()).chain((0..BALLAST_KEYS).flat_map(|at| [format!("b{at}"), String::new()])).collect()
    }
}
