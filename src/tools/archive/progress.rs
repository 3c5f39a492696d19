//! Lines about long work. Short work prints none.

use ringkv_base::time::Mono;
use ringkv_io::host;
use std::time::Duration;

const SHOW_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
pub(super) struct Progress {
    say: fn(&str),
    shown: Mono,
}

impl Progress {
    pub(super) fn new(say: fn(&str)) -> Progress {
        Progress { say, shown: host::mono() }
    }

    pub(super) fn show(&mut self, done: u64, all: u64, what: impl FnOnce() -> String) {
        if host::mono().since(self.shown) >= SHOW_EVERY {
            self.shown = host::mono();
            (self.say)(&format!("{}: {} %", what(), 100 * u128::from(done.min(all)) / u128::from(all.max(1))));
        }
    }
}
