//! Replies of a few KiB stay out of the log only if their sender confirms them quickly.
//!
//! Each commit logs some KiB of replies, because that costs less than a round trip. Beyond that a note is *shortened*: its replies go to
//! the sender, as in `kept`. Its turn is not proposed until the sender has confirmed them; earlier turns are. If the sender is late or
//! gone, the whole note replaces the short one within the same entry. So no job is in doubt, and a sick node delays others only briefly.
//! With `kept` alone, a late sender could leave its job in doubt. Logging all replies would write several times the bytes.

use super::notes::WholeNote;
use super::offers::Offer;
use ringkv_base::time::Mono;
use ringkv_engine::Seq;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The notes of one commit are not shortened up to this size.
pub(super) const LOGGED_BYTES_MAX: usize = 6 * 1024;
/// Replies that are shorter on average are logged: their writes take more of the log than they do.
pub(super) const REPLY_BYTES_MIN: usize = 128;
/// How long a turn waits for a sender.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(5);
/// A sender that was late is not asked for this long, and for twice as long after each further miss.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const DOUBLINGS_MAX: u32 = 9;

/// A note whose replies the sender has not confirmed.
pub(super) struct Shortened {
    pub whole: WholeNote,
    /// The last `Keep` with its replies.
    pub offer: Rc<Offer>,
    pub until: Mono,
    /// The last record before its turn.
    pub after: Seq,
}

/// Decides whether one sender is asked to keep replies.
#[derive(Default)]
pub(super) struct Backoff {
    doublings: Cell<u32>,
    until: Cell<Mono>,
}

impl Backoff {
    pub(super) fn is_over(&self, now: Mono) -> bool {
        now >= self.until.get()
    }

    pub(super) fn on_confirmed(&self) {
        self.doublings.update(|doublings| doublings.saturating_sub(1));
    }

    pub(super) fn on_late(&self, now: Mono) {
        if self.is_over(now) {
            self.until.set(now.plus(BACKOFF_MIN * (1 << self.doublings.get())));
            self.doublings.update(|doublings| DOUBLINGS_MAX.min(doublings + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_sender_is_asked_ever_more_seldom() {
        let (backoff, mut asked) = (Backoff::default(), 0);
        for now in (0..60_000).map(|ms| Mono::default().plus(Duration::from_millis(ms))) {
            asked += u32::from(backoff.is_over(now));
            backoff.on_late(now);
        }
        assert_eq!(asked, 14);
    }
}
