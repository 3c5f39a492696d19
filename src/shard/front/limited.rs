//! The native requests of a user with limits. They wait for their turns in a queue, while the connection is still read.
//!
//! So pings are answered at once. Otherwise a client would take the node for dead, and its retries would add to the user's debt.

use super::rights::run_if_allowed;
use super::route::RequestFrame;
use super::shard::Shard;
use ringkv_acl::meter::Use;
use ringkv_base::limits::CONNECTION_REQUESTS_MAX;
use ringkv_base::time::Mono;
use ringkv_io::Class;
use ringkv_runtime::conn::{Conn, Kept};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Command, ErrorCode};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::Form;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// A connection gets one free ping in this time. Further ones are requests like any other.
const PING_GAP: Duration = Duration::from_millis(1);
/// So many waiting requests run before other connections get the core.
const BATCH: usize = 16;
const TOO_LATE: &str = "this user is past his limit of requests or bytes, so the request would miss its deadline";

struct Waiting {
    id: u64,
    form: Form,
    body: Vec<u8>,
    /// After this time, too little of its deadline is left.
    until: Mono,
    _kept: Kept,
}

/// One connection's. Its requests count as pending there, which bounds them.
#[derive(Default)]
pub(super) struct Queue {
    waiting: RefCell<VecDeque<Waiting>>,
    /// A task serves the queue.
    is_busy: Cell<bool>,
    free_ping_at: Cell<Mono>,
    /// Stamps whose writes have not come yet. A stamp and its write are one request.
    stamps: Cell<usize>,
}

impl Queue {
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.get()
    }

    /// Whether the connection's next requests must go through `take`.
    #[inline]
    pub(super) fn is_needed(&self, shard: &Shard, conn: &Conn) -> bool {
        self.is_busy() || shard.common.users.has_meters() && has_limits(shard, conn)
    }

    /// Runs a request now, or in its turn.
    #[inline(never)]
    pub(super) fn take(self: &Rc<Queue>, shard: &Rc<Shard>, conn: &Rc<Conn>, id: u64, asked: &RequestFrame<'_>) {
        let (now, request) = (shard.common.io.now(), asked.request.as_ref().ok());
        if request.is_some_and(|request| matches!(request.command, Command::Ping)) && now >= self.free_ping_at.get() {
            self.free_ping_at.set(now.plus(PING_GAP));
            return run_if_allowed(shard, conn, id, asked);
        }
        if !self.is_busy() && charge(shard, conn, Use::default()).is_none() {
            charge(shard, conn, self.cost_of(asked));
            return run_if_allowed(shard, conn, id, asked);
        }
        let time = shard.common.deadline(request.map_or(0, |request| request.deadline_ms)).since(now);
        let (body, _kept) = (asked.body().to_vec(), Kept::new(conn, asked.body_bytes()));
        self.waiting.borrow_mut().push_back(Waiting { id, form: asked.form, body, until: now.plus(time / 4 * 3), _kept });
        if !self.is_busy.replace(true) {
            drop(shard.common.io.spawn(Class::Foreground, self.clone().serve(shard.clone(), conn.clone())));
        }
    }

    /// Call it once for each request that runs.
    fn cost_of(&self, asked: &RequestFrame<'_>) -> Use {
        let stamps = self.stamps.get();
        let stamps_left = match asked.request.as_ref().map(|request| &request.command) {
            Ok(Command::Stamp { .. }) => (stamps + 1).min(CONNECTION_REQUESTS_MAX),
            Ok(Command::Put(_) | Command::Delete(_) | Command::Expire { .. } | Command::Persist { .. } | Command::MultiPut(_)) => {
                stamps.saturating_sub(1)
            }
            _ => stamps,
        };
        self.stamps.set(stamps_left);
        Use { requests: u64::from(stamps_left >= stamps), bytes: (HEADER_BYTES + asked.body_bytes()) as u64 }
    }

    /// Runs the waiting requests in their order. One that would come too late is refused, and costs nothing.
    async fn serve(self: Rc<Queue>, shard: Rc<Shard>, conn: Rc<Conn>) {
        let (common, io) = (&shard.common, &shard.common.io);
        for count in 1_usize.. {
            let Some(next) = self.waiting.borrow_mut().pop_front() else { break };
            let asked = RequestFrame::new(next.form, &next.body);
            let is_too_late = || conn.closed.get() || common.is_closing() || io.now() >= next.until;
            // A refusal waits too. Otherwise the client's retries would keep the core busy.
            while !is_too_late() && charge(&shard, &conn, Use::default()).is_some_and(|turn| turn > next.until) {
                common.await_turn(&conn, next.until).await;
            }
            if is_too_late() {
                super::usage::begin(common, &conn, (next.id, next.form.kind), asked.request.as_ref().ok());
                common.fail(&Ticket { origin: Origin::Connection(conn.clone()), id: next.id }, ErrorCode::Overloaded, TOO_LATE);
                continue;
            }
            match charge(&shard, &conn, self.cost_of(&asked)) {
                Some(turn) => common.await_turn(&conn, turn).await,
                None if count.is_multiple_of(BATCH) => io.yield_now().await,
                None => {}
            }
            conn.drained.until(|| conn.has_room_to_answer() || conn.closed.get()).await;
            if conn.closed.get() {
                conn.end_request();
            } else {
                run_if_allowed(&shard, &conn, next.id, &asked);
            }
        }
        self.waiting.take();
        self.is_busy.set(false);
        conn.drained.raise();
    }
}

/// Returns the turn of this use, if that has not come yet.
fn charge(shard: &Shard, conn: &Conn, used: Use) -> Option<Mono> {
    shard.common.charge(conn, conn.login.get()?.0, used)
}

#[inline(never)]
fn has_limits(shard: &Shard, conn: &Conn) -> bool {
    conn.meter.replace(conn.login.get().and_then(|(user, _)| shard.common.users.meter(user)));
    conn.meter.borrow().is_some()
}
