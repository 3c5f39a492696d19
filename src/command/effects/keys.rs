//! The keys that one command has used, each once, and what it found under them.

use hashbrown::HashTable;
use ringkv_feed::change::Found;
use ringkv_wire::resp::OwnedArgs;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The first keys are searched linearly. Later ones get a hash index.
const LISTED_MAX: usize = 8;

#[derive(Debug)]
struct State {
    found: Found,
    is_written: bool,
}

#[derive(Debug, Default)]
pub(super) struct UsedKeys {
    names: OwnedArgs,
    states: Vec<State>,
    index: HashTable<usize>,
}

impl UsedKeys {
    pub(super) fn clear(&mut self) {
        if self.states.len() > LISTED_MAX {
            self.index = HashTable::new();
        }
        self.names.clear();
        self.states.clear();
    }

    /// The last read before a write counts: an expired key may be reclaimed while a long command runs.
    pub(super) fn read(&mut self, key: &[u8], found: Found, seed: u64) {
        let state = self.state_of(key, seed);
        if !state.is_written {
            state.found = found;
        }
    }

    pub(super) fn wrote(&mut self, key: &[u8], seed: u64) {
        self.state_of(key, seed).is_written = true;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Found)> + Clone {
        super::words_of(self.names.args()).zip(self.states.iter().map(|state| state.found))
    }

    fn state_of(&mut self, key: &[u8], seed: u64) -> &mut State {
        let (names, hash) = (self.names.args(), |key: &[u8]| xxh3_64_with_seed(key, seed));
        let at = match names.iter().take(LISTED_MAX).position(|name| name == key) {
            Some(at) => at,
            None if names.len() < LISTED_MAX => names.len(),
            None => *self.index.entry(hash(key), |at| names[*at] == *key, |at| hash(&names[*at])).or_insert(names.len()).get(),
        };
        if at == self.states.len() {
            self.names.push(key);
            self.states.push(State { found: Found::Unread, is_written: false });
        }
        &mut self.states[at]
    }
}
