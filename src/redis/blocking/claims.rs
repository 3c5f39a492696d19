//! Clients that block in `XREADGROUP CLAIM`. A pending entry becomes idle without any write, so a timer tries the command again. Only the
//! first client of a line has that timer.

use crate::Redis;
use crate::blocking::queues::{Queue, Ticket};
use crate::blocking::serve::serve_ready;
use crate::blocking::wait::Waiter;
use ringkv_command::streams::Reading;
use ringkv_keyspace::database::DatabasePart;
use std::rc::Rc;
use std::time::Duration;

/// The time between two tries. A try that finds nothing writes nothing.
const PERIOD_MS: u64 = 100;
/// A try over several partitions costs messages. It comes after a tenth of the idle time, and at least this often.
const CROSSING_PERIOD_MS_MAX: u64 = 1000;

/// Runs beside the wait of any client, and does nothing unless it claims. A client has a ticket if its keys lie in several partitions.
pub(crate) async fn keep_claiming(redis: &Rc<Redis>, database: &Rc<DatabasePart>, waiter: &Waiter, ticket: Option<&Ticket>) -> ! {
    let (args, io, lines) = (waiter.args.args(), &redis.common.io, redis.partition.waiters.of(database.index));
    let claim = if args.is(0, "xreadgroup") { Reading::parse(args).ok().and_then(|it| it.claim_ms.zip(it.group)) } else { None };
    let Some((claim_ms, (group, _))) = claim else { std::future::pending::<!>().await };
    let period_ms = if ticket.is_some() { (claim_ms / 10).clamp(PERIOD_MS, CROSSING_PERIOD_MS_MAX) } else { PERIOD_MS };
    let has_pending = |queue: &Rc<Queue>| queue.summary.borrow().as_ref().and_then(|it| it.0.group(group)).is_some_and(|it| it.pending > 0);
    loop {
        match ticket {
            Some(ticket) => ticket.changed.until(|| ticket.led_queues().next().is_some()).await,
            None => waiter.woken.until(|| lines.is_first_somewhere(waiter)).await,
        }
        io.sleep(Duration::from_millis(period_ms)).await;
        let is_paused = redis.host().as_ref().unwrap_or(redis).pause.until(io.now()).is_some();
        if is_paused || !waiter.is_in_line.get() {
            continue;
        }
        match ticket {
            Some(ticket) if ticket.led_queues().any(has_pending) => ticket.call(),
            Some(_) => {}
            None => {
                lines.these_changed(waiter);
                serve_ready(redis, database);
            }
        }
    }
}
