//! What a connection takes along when it moves to the core of its database.

use super::Session;
use crate::client::{Client, Wants};
use crate::partition::blocking::Restart;
use crate::partition::transaction::Queued;

/// What goes along with a connection beside `About`.
pub(super) struct SessionState {
    again: Option<Restart>,
    queue: Option<Queued>,
    wants: Wants,
    is_no_evict: bool,
    is_no_touch: bool,
}

impl SessionState {
    /// Of a client that has said nothing yet.
    pub(crate) fn none() -> SessionState {
        SessionState { again: None, queue: None, wants: Wants::All, is_no_evict: false, is_no_touch: false }
    }
}

impl Session {
    pub(super) fn pack(self, client: &Client) -> SessionState {
        SessionState {
            again: self.dispatcher.blocking.again,
            queue: self.dispatcher.transaction.queue,
            wants: client.wants.get(),
            is_no_evict: client.tally.is_no_evict.get(),
            is_no_touch: client.tally.is_no_touch.get(),
        }
    }

    pub(super) fn unpack(&mut self, session_state: SessionState) {
        self.dispatcher.blocking.again = session_state.again;
        self.dispatcher.transaction.queue = session_state.queue;
        let (client, queue) = (&self.client, self.dispatcher.transaction.queue.as_ref());
        client.queued.set(queue.map(Queued::len));
        client.tally.queue_bytes.set(queue.map_or(0, Queued::bytes));
        client.wants.set(session_state.wants);
        client.tally.is_no_evict.set(session_state.is_no_evict);
        client.tally.is_no_touch.set(session_state.is_no_touch);
    }
}
