//! Clients that block in `XREADGROUP CLAIM`. A pending entry becomes idle without any write, so a timer tries their command again.

use crate::Redis;
use crate::blocking::serve::serve_ready;
use crate::blocking::wait::Waiter;
use ringkv_command::streams::Reading;
use ringkv_keyspace::database::DatabasePart;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// The time between two tries. A try that finds nothing writes nothing.
const PERIOD_MS: u64 = 100;
/// A try over several partitions costs messages. It comes after a tenth of the idle time, and at least this often.
const CROSSING_PERIOD_MS_MAX: u64 = 1000;

/// Runs beside the wait of any client, and does nothing unless it claims. `is_watching`: the client stands in no line.
pub(crate) async fn keep_claiming(redis: &Rc<Redis>, database: &Rc<DatabasePart>, waiter: &Waiter, is_watching: bool) -> Infallible {
    let (args, io) = (waiter.args.args(), &redis.common.io);
    let claim_ms = if args.is(0, "xreadgroup") { Reading::parse(args).ok().and_then(|reading| reading.claim_ms) } else { None };
    let Some(claim_ms) = claim_ms else { return std::future::pending().await };
    let period_ms = if is_watching { (claim_ms / 10).clamp(PERIOD_MS, CROSSING_PERIOD_MS_MAX) } else { PERIOD_MS };
    loop {
        io.sleep(Duration::from_millis(period_ms)).await;
        let is_paused = redis.host().as_ref().unwrap_or(redis).pause.until(io.now()).is_some();
        if is_paused || !waiter.is_in_line.get() {
            continue;
        }
        if is_watching {
            waiter.send_away();
        } else {
            redis.waiters.of(database.index).these_changed(waiter);
            serve_ready(redis, database);
        }
    }
}
