//! A wake-up is an *offer*. A node may lose power while its clients wait, and what a leader then pops for them is lost. So the leader
//! first asks the client's node, and pops only when that has answered. An offer lapses after `OFFER_LASTS`, and the next client gets one.
//!
//! On a lane, an offer is a `Keep` without replies. The sender answers that, in order.

use ringkv_base::time::Mono;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// How long a silent node holds up the clients of other nodes.
const OFFER_LASTS: Duration = Duration::from_millis(200);

pub(crate) struct Offer {
    pub lapses_at: Mono,
    is_accepted: Cell<bool>,
    changed: Signal,
}

impl Offer {
    /// Whether the node has answered, in time or not.
    pub(crate) fn is_accepted(&self) -> bool {
        self.is_accepted.get()
    }

    pub(crate) async fn accepted(&self) {
        self.changed.until(|| self.is_accepted()).await;
    }
}

/// The `Keep` messages that a sender has not answered. A silent sender gets no more once its clients have left their lines.
#[derive(Default)]
pub(super) struct Unconfirmed {
    /// Oldest first. None stands for replies.
    sent: RefCell<VecDeque<Option<Rc<Offer>>>>,
    replies: Cell<usize>,
}

impl Unconfirmed {
    /// How many of them carry replies.
    pub(super) fn replies(&self) -> usize {
        self.replies.get()
    }

    pub(super) fn add_replies(&self) {
        self.sent.borrow_mut().push_back(None);
        self.replies.update(|count| count + 1);
    }

    /// Nobody waits for a sender that has let an earlier offer lapse, until it answers that one.
    pub(super) fn add_offer(&self, now: Mono) -> Rc<Offer> {
        let is_silent = self.sent.borrow().iter().flatten().next().is_some_and(|oldest| oldest.lapses_at <= now);
        let lapses_at = if is_silent { now } else { now.plus(OFFER_LASTS) };
        let offer = Rc::new(Offer { lapses_at, is_accepted: Cell::new(false), changed: Signal::new() });
        self.sent.borrow_mut().push_back(Some(offer.clone()));
        offer
    }

    /// The sender has answered the oldest one.
    pub(super) fn confirm(&self) {
        match self.sent.borrow_mut().pop_front() {
            Some(Some(offer)) => {
                offer.is_accepted.set(true);
                offer.changed.raise();
            }
            Some(None) => self.replies.update(|count| count - 1),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_count_in_order_and_a_silent_sender_is_awaited_once() {
        let (open, start) = (Unconfirmed::default(), Mono::default());
        open.confirm();
        open.add_replies();
        let first = open.add_offer(start);
        open.confirm();
        assert_eq!((open.replies(), first.is_accepted()), (0, false));
        let later = first.lapses_at;
        let second = open.add_offer(later);
        open.confirm();
        assert_eq!((first.is_accepted(), second.is_accepted(), second.lapses_at), (true, false, later));
        open.confirm();
        assert!(open.add_offer(later).lapses_at > later);
    }
}
