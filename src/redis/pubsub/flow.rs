//! A core's `Window`, with its lease in the account and its waiters. The leaders on a core share it.

use crate::pubsub::window::Window;
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::flow::account::{Account, Lease, Stage};
use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;

/// The window is 1 / this of the account.
const WINDOW_PART: usize = 32;
/// Subscribers may always leave 1 / this of the memory for messages unread. The account disconnects nobody for that much.
const UNREAD_PART: usize = 8;
/// A congestion begins when the first of these sizes does not fit. It is ended by a reservation of the second.
const ROOM_BYTES: (usize, usize) = (64 * 1024, 256 * 1024);

pub(crate) struct Flow {
    account: Rc<Account>,
    window: RefCell<Window>,
    in_transit: Rc<Lease>,
    pub changed: Signal,
    /// Whether the tasks of `post::backpressure` run.
    pub awaits_ack: Cell<bool>,
    pub is_congested: Cell<bool>,
}

impl Flow {
    pub(crate) fn new(account: &Rc<Account>, in_transit: &Rc<Lease>) -> Flow {
        let (changed, awaits_ack, is_congested) = Default::default();
        let window = RefCell::new(Window::new(account.limit() / WINDOW_PART));
        Flow { account: account.clone(), window, in_transit: in_transit.clone(), changed, awaits_ack, is_congested }
    }

    pub(crate) fn window(&self) -> Ref<'_, Window> {
        self.window.borrow()
    }

    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Window) -> T) -> T {
        let window = &mut *self.window.borrow_mut();
        let (before, result) = (window.outstanding(), change(window));
        self.in_transit.resize(window.charged());
        if window.outstanding() < before {
            self.changed.raise();
        }
        result
    }

    pub(crate) async fn until(&self, holds: impl Fn(&Window) -> bool) {
        self.changed.until(|| holds(&self.window())).await;
    }

    /// The bytes that wait for this core's subscribers.
    pub(crate) fn unread(&self) -> usize {
        self.account.pooled(Stage::Message).saturating_sub(self.in_transit.bytes())
    }

    /// The stage that has no room for more messages. Their entries in the queues of connections count as replies.
    pub(crate) fn shortage(&self) -> Option<Stage> {
        if self.account.is_full(Stage::Reply) {
            return Some(Stage::Reply);
        }
        let is_short = self.unread() > self.account.cap(Stage::Message) / UNREAD_PART && !self.account.fits(Stage::Message, ROOM_BYTES.0);
        is_short.then_some(Stage::Message)
    }

    /// Waits in the account's queue, which makes it disconnect clients that have stopped reading.
    pub(crate) async fn await_room(&self, stage: Stage) {
        // The first reservation may be an overdraft. The second waits until the first fits.
        let _first = self.account.reserve(stage, ROOM_BYTES.1).await;
        self.account.reserve(stage, ROOM_BYTES.1).await;
    }

    /// Waits while so much is unread that subscribers are about to be disconnected. A large transaction causes that.
    pub(crate) async fn await_capacity(&self) {
        let unread_max = self.account.limit().midpoint(self.account.cap(Stage::Message));
        self.changed.until(|| !self.is_congested.get() || self.unread() <= unread_max).await;
    }
}
