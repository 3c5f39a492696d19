//! Who may use a database now. Most commands take no time, so nobody has to ask for a turn; a few keep others away for a while.

use ringkv_io::signal::Signal;
use std::cell::Cell;
use std::rc::Rc;

/// The locks of a database: an exclusive one (`take`), and one that keeps only writers out (`take_writes`).
#[derive(Default)]
pub(crate) struct Turns {
    /// Somebody has the database alone; all others wait.
    is_taken: Cell<bool>,
    /// A long command goes through it: writes wait, and reads go on.
    is_quiet: Cell<bool>,
    changed: Signal,
}

impl Turns {
    /// Whether a command may run now. Whoever must wait is woken by `changed`.
    pub(crate) fn admits(&self, writes: bool) -> bool {
        !(self.is_taken.get() || writes && self.is_quiet.get())
    }

    /// Waits until a command may run.
    pub(crate) async fn admitted(&self, writes: bool) {
        self.changed.until(|| self.admits(writes)).await;
    }

    /// Waits until somebody else may have a turn.
    pub(crate) async fn changed(&self) {
        self.changed.wait().await;
    }

    /// Waits until nobody writes, and has the database alone from then on.
    pub(crate) async fn take(self: &Rc<Turns>) -> Alone {
        self.admitted(true).await;
        self.interrupt()
    }

    /// The same at once, for whoever keeps writers away already.
    pub(crate) fn interrupt(self: &Rc<Turns>) -> Alone {
        Alone { was_taken: self.is_taken.replace(true), turns: self.clone() }
    }

    /// Waits until nobody writes, and keeps all others from it from then on.
    pub(crate) async fn take_writes(self: &Rc<Turns>) -> Quiet {
        self.admitted(true).await;
        self.is_quiet.set(true);
        Quiet(self.clone())
    }
}

/// Somebody has a database alone, until this is dropped.
pub(crate) struct Alone {
    turns: Rc<Turns>,
    was_taken: bool,
}

impl Drop for Alone {
    fn drop(&mut self) {
        self.turns.is_taken.set(self.was_taken);
        self.turns.changed.raise();
    }
}

/// Nobody else writes to a database, until this is dropped.
pub(crate) struct Quiet(Rc<Turns>);

impl Drop for Quiet {
    fn drop(&mut self) {
        debug_assert!(self.0.is_quiet.get(), "only one long command at a time keeps writers out");
        self.0.is_quiet.set(false);
        self.0.changed.raise();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn a_long_command_keeps_writers_away_and_who_is_alone_everybody() {
        let (turns, context) = (Rc::new(Turns::default()), &mut Context::from_waker(Waker::noop()));
        let Poll::Ready(quiet) = pin!(turns.take_writes()).poll(context) else { panic!("nobody writes") };
        assert!(turns.admits(false) && !turns.admits(true));
        let mut waits = pin!(turns.take());
        assert!(waits.as_mut().poll(context).is_pending());
        drop(turns.interrupt());
        assert!(turns.admits(false), "the interruption is over");
        drop(quiet);
        let Poll::Ready(alone) = waits.as_mut().poll(context) else { panic!("its turn has come") };
        drop(turns.interrupt());
        assert!(!turns.admits(false), "it was taken before");
        drop(alone);
        assert!(turns.admits(true));
    }
}
