//! Slows the connections of a user who is past his limits. Such a connection waits before its next requests, and nobody waits for it.

use crate::Common;
use crate::conn::Conn;
use ringkv_acl::UserId;
use ringkv_acl::meter::Use;
use ringkv_base::time::Mono;
use ringkv_io::executor::signal::race;
use std::time::Duration;

/// A request runs this much before its turn, so that a connection at a high limit does not sleep for each one.
const EARLY: Duration = Duration::from_millis(1);

impl Common {
    /// Charges a connection's next requests to its user. Returns their turn, if that has not come yet.
    ///
    /// Call it only if `CoreUsers::has_meters`. Answers that wait to be sent count as earlier use. The connection charges later ones.
    pub fn charge(&self, conn: &Conn, user: UserId, used: Use) -> Option<Mono> {
        let (meter, now) = (self.users.meter(user), self.io.now());
        let turn = meter.as_ref().map(|meter| {
            meter.spend(now, Use { requests: 0, bytes: conn.take_uncharged() });
            meter.spend(now, used)
        });
        conn.meter.replace(meter);
        turn.filter(|turn| *turn > now.plus(EARLY))
    }

    /// The wait ends early if the connection closes, or the user's limits change.
    pub async fn await_turn(&self, conn: &Conn, turn: Mono) {
        let meter = conn.meter.borrow().clone();
        let is_over = || conn.closed.get() || self.is_closing() || meter.as_ref().is_none_or(|meter| meter.is_retired());
        // A waiting connection is not idle.
        conn.begin_request();
        race(self.io.sleep_until(turn), conn.drained.until(is_over)).await;
        conn.end_request();
    }
}
