//! The limits of a session's user: it waits for his turn before each batch of requests.

use super::Session;
use ringkv_acl::meter::Use;
use ringkv_io::executor::signal::race;
use std::time::Duration;

/// A client that has ended its stream may still read. If its turn is further away, it has most likely given up.
const HALF_CLOSED_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a session has run or received, and has not charged yet.
#[derive(Default)]
pub(super) struct Owed {
    pub requests: u64,
    pub bytes: u64,
    /// The next request is charged already. It may be a long one that is still arriving.
    is_next_charged: bool,
}

impl Session {
    /// Charges what has run, and the next request if there is one. That then waits for its turn. Returns false if the session must end.
    pub(super) async fn await_turn(&mut self, unread_bytes: usize) -> bool {
        let has_input = unread_bytes > 0;
        let (common, user) = (&self.redis.common, self.client.about.borrow().user);
        let Owed { requests, bytes, is_next_charged } = std::mem::take(&mut self.owed);
        // The counts began before the user had limits, or under another user.
        let is_new = self.client.conn.meter.borrow().as_ref().is_none_or(|meter| meter.is_retired());
        let (requests, bytes, is_next_charged) = if is_new { (0, unread_bytes as u64, false) } else { (requests, bytes, is_next_charged) };
        self.owed.is_next_charged = has_input || is_next_charged && requests == 0;
        let requests = requests + u64::from(self.owed.is_next_charged) - u64::from(is_next_charged);
        // A request that is still arriving has had its turn.
        let must_wait = has_input && requests > 0;
        if self.client.conn.meter.borrow().as_ref().is_some_and(|meter| meter.limits.bytes > 0) {
            self.dispatcher.responder.output.give();
        }
        let turn = common.charge(&self.client.conn, user, Use { requests, bytes });
        self.round.size.commands_max = self.client.conn.meter.borrow().as_ref().map(|meter| meter.batch_max());
        if let Some(turn) = turn.filter(|_| must_wait) {
            self.dispatcher.responder.deliver_published().await;
            self.redis.profiler.settle(&self.client.meter);
            self.dispatcher.responder.output.give();
            let conn = &self.client.conn;
            let abandon = async {
                conn.ended().await;
                if turn > common.io.now().plus(HALF_CLOSED_WAIT_MAX) {
                    conn.meter.borrow().iter().for_each(|meter| meter.refund_request());
                    conn.close();
                }
                std::future::pending::<()>().await;
            };
            race(common.await_turn(conn, turn), abandon).await;
            if conn.closed.get() {
                return false;
            }
            self.client.asked.set(common.io.now());
            self.client.meter.begin(common.io.now());
        }
        true
    }

    /// Whether a run of batches must return to the session's loop after each.
    pub(super) fn is_limited(&self) -> bool {
        self.round.size.commands_max.is_some()
    }
}
