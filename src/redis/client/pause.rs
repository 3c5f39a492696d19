//! CLIENT PAUSE: clients wait before their next command, or before their next write.

use ringkv_base::time::Mono;
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_io::executor::signal::Signal;
use std::cell::Cell;
use std::time::Duration;

/// A core's part of a pause: each core has its own.
#[derive(Default)]
pub(crate) struct Pause {
    until: Cell<Option<Mono>>,
    is_for_all: Cell<bool>,
    /// It was changed.
    pub changed: Signal,
    /// Clients that wait for its end.
    pub waiting: Cell<usize>,
}

impl Pause {
    /// As in Redis, a new pause neither shortens one that goes on, nor lets through more than that one.
    pub(crate) fn begin(&self, now: Mono, time: Duration, is_for_all: bool) {
        let before = self.until.get().filter(|until| *until > now);
        self.is_for_all.set(is_for_all || before.is_some() && self.is_for_all.get());
        self.until.set(Some(now.plus(time)).max(before));
        self.changed.raise();
    }

    pub(crate) fn end(&self) {
        self.until.set(None);
        self.changed.raise();
    }

    /// When it ends, if it goes on now.
    pub(crate) fn until(&self, now: Mono) -> Option<Mono> {
        let until = self.until.get()?;
        if until <= now {
            self.until.set(None);
            return None;
        }
        Some(until)
    }

    /// There is a pause, or one has ended and nobody has looked since.
    pub(crate) fn is_on(&self) -> bool {
        self.until.get().is_some()
    }

    /// Until when this command has to wait. `has_writes`: it is an EXEC whose transaction writes.
    pub(crate) fn holds(&self, row: &CommandSpec, has_writes: bool, now: Mono) -> Option<Mono> {
        let until = self.until(now)?;
        (self.is_for_all.get() || row.is_write || has_writes || row.has_flag(Flag::MayWrite)).then_some(until)
    }

    /// What INFO says of it: what is paused, and for how many more milliseconds.
    #[cfg(test)]
    fn state(&self, now: Mono) -> (&'static str, u128) {
        match self.until(now) {
            None => ("none", 0),
            Some(until) => (if self.is_for_all.get() { "all" } else { "write" }, until.since(now).as_millis()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::find;

    #[test]
    fn a_pause_holds_what_it_names_and_is_never_shortened() {
        let (pause, row) = (Pause::default(), |name: &str| find(name.as_bytes()).expect("a command"));
        let at = |ms: u64| Mono(ms * 1_000_000);
        let holds = |name: &str, ms: u64| pause.holds(row(name), false, at(ms)).is_some();
        assert!(!holds("set", 0));
        pause.begin(at(0), Duration::from_millis(100), false);
        assert!(holds("set", 99) && holds("eval", 99) && holds("publish", 99) && !holds("get", 99));
        assert!(pause.holds(row("exec"), true, at(99)).is_some() && !holds("exec", 99));
        pause.begin(at(0), Duration::from_millis(50), true);
        assert!(holds("get", 99) && !holds("get", 100));
        pause.begin(at(200), Duration::from_millis(50), false);
        assert!(!holds("get", 200) && pause.state(at(200)) == ("write", 50));
        pause.end();
        assert!(!holds("set", 200) && pause.state(at(200)) == ("none", 0));
    }
}
