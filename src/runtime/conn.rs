//! The outgoing side of a connection: unsent replies, requests in progress, and backpressure.
//!
//! Replies are encoded directly into `out`. `flush` sends all replies of a turn with one operation; replies added meanwhile go with the
//! next. If a native client does not read, its requests are not read either: the reader waits in `room`. Redis clients may write for a long
//! time before they read, so their replies queue up after `out` (`append`). `redis::client` limits that queue.

use super::own_writes::OwnWrites;
use super::stats::Timed;
use crate::flow::admit::Admit;
use crate::flow::budget::{Budget, Reservation};
use ringkv_acl::UserId;
use ringkv_base::limits::{
    CONNECTION_BYTES_MAX, CONNECTION_OUT_BYTES_FREE, CONNECTION_OUT_BYTES_MAX, CONNECTION_REQUESTS_MAX, FRAME_BYTES_MAX, IDLE_MS_MAX,
    STALLED_MS_MAX,
};
use ringkv_base::time::Mono;
use ringkv_io::SocketAddr;
use ringkv_io::signal::Signal;
use ringkv_io::{Io, OnSent, Socket};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// A buffer that grew for one large answer is not kept for small ones.
const SPARE_BYTES_MAX: usize = 256 * 1024;
/// Queued replies are stored in pieces of about this size. Each piece is freed when it is sent.
const PIECE_BYTES: usize = 256 * 1024;
/// How long replies may wait for more replies of their connection, while the core has other work.
const HOLD_MAX: Duration = Duration::from_micros(500);
/// This many bytes are sent without waiting for more.
const HOLD_BYTES_MAX: usize = 32 * 1024;

/// The outgoing side of a connection. Its reader and all its requests in progress share it.
///
/// The reader waits for `room` and calls `begin_request`. A large reply first reserves memory with `promise`. The reply is encoded into
/// `out` or passed to `append`, and `end_request` follows. The shard calls `flush` at the end of its turn.
pub struct Conn {
    admit: Rc<Admit>,
    /// The socket to send to. It is `None` in tests of the budgets.
    outlet: Option<(Io, Socket)>,
    /// Encoded answers that were not sent yet.
    pub out: RefCell<Vec<u8>>,
    /// The replies queued after `out`, and their total size. While there are any, `out` is not empty.
    later: RefCell<VecDeque<Vec<u8>>>,
    later_bytes: Cell<usize>,
    /// Bytes of answers that wait for the log.
    pub held_bytes: Cell<usize>,
    /// Whether the client is a Pub/Sub subscriber. Then its output counts in the budget for messages.
    is_listening: Cell<bool>,
    /// An empty buffer that becomes the next `out`.
    spare: Cell<Vec<u8>>,
    /// The bytes that the driver is sending.
    sending: Cell<usize>,
    /// When that send began.
    sending_since: Cell<Mono>,
    /// The reply bytes charged to the connection's budget, and the bytes beyond the free allowance charged to the core's.
    counted: Cell<usize>,
    counted_beyond: Cell<usize>,
    /// The large request that is being received.
    pub incoming: Cell<Option<Upload>>,
    /// Whether the peer is a client rather than another node.
    pub is_client: Cell<bool>,
    /// The user and address of a native client.
    pub login: Cell<Option<(UserId, SocketAddr)>>,
    /// Whether bytes have arrived since the last call of `is_idle`. A flag is cheaper than reading the clock for each chunk.
    pub has_heard: Cell<bool>,
    /// Since when the connection has had no input and no work.
    idle_since: Cell<Option<Mono>>,
    /// The number of accepted requests that are not answered yet.
    pending: Cell<usize>,
    pub own_writes: OwnWrites,
    /// The bytes of its waiting requests.
    kept: Cell<usize>,
    /// The budget for its replies, both encoded and promised.
    answers: Rc<Budget>,
    /// Raised when replies were sent or a request has ended.
    pub drained: Signal,
    pub closed: Cell<bool>,
    /// Whether it is in the shard's list of connections to flush, and since when.
    pub dirty: Cell<bool>,
    pub dirty_since: Cell<Mono>,
    /// The number of its requests that are at other cores of this node.
    pub away: Cell<usize>,
    /// The last topology epoch sent to the client, if it has subscribed to topology changes.
    pub told_epoch: Cell<Option<u64>>,
    /// Its id among the connections that have sent a `call`, or 0 if it has sent none.
    pub calls_as: Cell<u32>,
    /// The request whose time is being measured.
    pub timed: Cell<Option<Timed>>,
}

/// A large request that has not fully arrived. It holds a share of the core's budget for uploads.
#[derive(Clone, Copy, Debug)]
pub struct Upload {
    pub id: u64,
    pub since: Mono,
    /// When its last bytes came.
    pub last: Mono,
}

impl Upload {
    /// Whether it arrives too slowly, given that other requests may be waiting for its budget.
    pub fn is_stuck(&self, now: Mono) -> bool {
        now.since(self.since) >= Duration::from_millis(STALLED_MS_MAX) || now.since(self.last) >= Duration::from_millis(IDLE_MS_MAX)
    }
}

impl Conn {
    /// Creates a connection that uses this core's budgets.
    pub fn new(admit: &Rc<Admit>, outlet: Option<(Io, Socket)>) -> Conn {
        Conn {
            admit: admit.clone(),
            outlet,
            out: RefCell::default(),
            later: RefCell::default(),
            later_bytes: Cell::new(0),
            held_bytes: Cell::new(0),
            is_listening: Cell::new(false),
            spare: Cell::default(),
            sending: Cell::new(0),
            sending_since: Cell::default(),
            counted: Cell::new(0),
            counted_beyond: Cell::new(0),
            incoming: Cell::default(),
            is_client: Cell::default(),
            login: Cell::default(),
            has_heard: Cell::default(),
            idle_since: Cell::default(),
            pending: Cell::new(0),
            own_writes: OwnWrites::default(),
            kept: Cell::new(0),
            answers: Budget::new(CONNECTION_OUT_BYTES_MAX),
            drained: Signal::default(),
            closed: Cell::new(false),
            dirty: Cell::new(false),
            dirty_since: Cell::default(),
            away: Cell::new(0),
            told_epoch: Cell::default(),
            calls_as: Cell::default(),
            timed: Cell::default(),
        }
    }

    /// Whether the connection was closed or the client's stream has ended.
    pub fn has_ended(&self) -> bool {
        self.closed.get() || self.outlet.as_ref().is_some_and(|(io, socket)| io.has_ended(socket))
    }

    /// Receives input into `behind`. Returns false once that has `bytes_max` bytes, and true if the stream ends. It is safe to cancel.
    pub async fn take_in(&self, behind: &mut Vec<u8>, bytes_max: usize) -> bool {
        let Some((io, socket)) = &self.outlet else { return std::future::pending().await };
        while behind.len() < bytes_max {
            match io.receive_chunk(socket).await {
                Ok(Some(chunk)) => behind.extend_from_slice(&chunk),
                Ok(None) | Err(_) => return true,
            }
        }
        false
    }

    /// Waits until the client's stream ends, without consuming input.
    pub async fn ended(&self) {
        match &self.outlet {
            Some((io, socket)) => io.ended(socket).await,
            None => std::future::pending().await,
        }
    }

    /// Bytes waiting or being sent.
    pub fn out_bytes(&self) -> usize {
        self.out.borrow().len() + self.later_bytes.get() + self.held_bytes.get() + self.sending.get()
    }

    /// Moves replies to the end of the output queue.
    pub fn append(&self, answers: &mut Vec<u8>) {
        let (mut out, mut later) = (self.out.borrow_mut(), self.later.borrow_mut());
        if later.is_empty() && (out.is_empty() || out.len() + answers.len() <= PIECE_BYTES) {
            return move_behind(&mut out, answers);
        }
        // An empty piece would look like the end of the output.
        if answers.is_empty() {
            return;
        }
        self.later_bytes.set(self.later_bytes.get() + answers.len());
        match later.back_mut().filter(|last| last.len() + answers.len() <= PIECE_BYTES) {
            Some(last) => move_behind(last, answers),
            None => {
                let mut piece = Vec::new();
                move_behind(&mut piece, answers);
                later.push_back(piece);
            }
        }
    }

    /// The core's budget that this connection is charged to.
    pub fn shared_budget(&self) -> &Rc<Budget> {
        if self.is_listening.get() { &self.admit.messages } else { &self.admit.answers }
    }

    /// Bytes that it holds of the core's budget.
    pub fn shared_bytes(&self) -> usize {
        self.counted_beyond.get()
    }

    pub fn is_listening(&self) -> bool {
        self.is_listening.get()
    }

    /// Records that the client has become a subscriber, or is no longer one.
    pub fn set_listening(&self, is_listening: bool) {
        self.shared_budget().release(self.counted_beyond.get());
        self.is_listening.set(is_listening);
        self.shared_budget().charge(self.counted_beyond.get());
    }

    /// The most reply bytes that it may hold now. The limit is low while the core's budget is used up.
    fn out_max(&self) -> usize {
        if self.admit.answers.is_short() { CONNECTION_OUT_BYTES_FREE } else { CONNECTION_OUT_BYTES_MAX }
    }

    /// Whether another request may be accepted.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.out_bytes() < self.out_max()
            && self.pending.get() < CONNECTION_REQUESTS_MAX
            && self.kept.get() + FRAME_BYTES_MAX <= CONNECTION_BYTES_MAX
    }

    /// Waits until another request may be accepted, or the connection is closed.
    pub async fn room(&self) {
        self.drained.until(|| self.has_room() || self.closed.get()).await;
    }

    /// Updates the connection's and the core's budget to the current size of the output.
    pub fn recount(&self) {
        let bytes = self.out_bytes();
        count(&self.answers, &self.counted, bytes);
        count(self.shared_budget(), &self.counted_beyond, bytes.saturating_sub(CONNECTION_OUT_BYTES_FREE));
    }

    /// Reserves memory for a reply of about `bytes` without waiting. Returns `None` if that would leave too little for other replies.
    pub fn try_promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        let held = self.answers.held();
        if held > 0 && held + bytes > self.out_max() / 2 {
            return None;
        }
        let beyond = if held + bytes <= CONNECTION_OUT_BYTES_FREE { None } else { Some(self.admit.answers.try_take(bytes)?) };
        Some(Promise { conn: self.clone(), _own: self.answers.try_take(bytes)?, _beyond: beyond })
    }

    /// Waits until memory for a reply of about `bytes` is reserved. A reply larger than the whole budget is made alone. Without this, a
    /// client could request many large values, read none, and have them all buffered. Returns `None` if the connection is closed.
    pub async fn promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        let own = self.answers.take(bytes).await?;
        let is_small = self.answers.held() <= CONNECTION_OUT_BYTES_FREE;
        let beyond = if is_small { None } else { self.admit.answers.take(bytes).await };
        let promise = Promise { conn: self.clone(), _own: own, _beyond: beyond };
        (!self.closed.get()).then_some(promise)
    }

    /// Whether its replies hold some of the core's budget while the client has stopped reading.
    pub fn is_stuck(&self, now: Mono) -> bool {
        let since = now.since(self.sending_since.get());
        self.counted_beyond.get() > 0 && self.sending.get() > 0 && since >= Duration::from_millis(STALLED_MS_MAX)
    }

    /// Whether this is a client that has been idle for `idle_max`. Call it periodically: idle time counts from the last call that found
    /// activity, or from the first call.
    pub fn is_idle(&self, now: Mono, idle_max: Duration) -> bool {
        let is_busy = self.has_heard.take() || self.is_listening.get() || self.pending.get() > 0 || self.out_bytes() > 0;
        let since = self.idle_since.get().filter(|_| !is_busy).unwrap_or(now);
        self.idle_since.set(Some(since));
        self.is_client.get() && !is_busy && now.since(since) >= idle_max
    }

    /// Counts the bytes of a waiting request: see `Kept`.
    fn keep(&self, bytes: usize) {
        self.kept.set(self.kept.get() + bytes);
    }

    fn let_go(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
        self.drained.raise();
    }

    pub fn begin_request(&self) {
        self.pending.set(self.pending.get() + 1);
    }

    pub fn end_request(&self) {
        assert!(self.pending.get() > 0, "an answer without a request");
        self.pending.set(self.pending.get() - 1);
        self.drained.raise();
    }

    pub fn pending(&self) -> usize {
        self.pending.get()
    }

    /// Whether to delay the send, because other cores are about to deliver more replies. A send costs as much as about ten requests.
    pub(crate) fn waits_for_more(&self, now: Mono) -> bool {
        self.away.get() > 0 && now.since(self.dirty_since.get()) < HOLD_MAX && self.out.borrow().len() < HOLD_BYTES_MAX
    }

    /// Sends the output. If a send is in progress, its completion starts the next one.
    pub fn flush(self: &Rc<Conn>) {
        self.recount();
        let Some((io, socket)) = &self.outlet else { return };
        if self.sending.get() == 0 && !self.closed.get() && !self.out.borrow().is_empty() {
            io.send_to(socket, self.take_out(io.now()), self.clone());
        }
    }

    /// Takes `out` for sending, and moves the next queued piece into it.
    fn take_out(&self, now: Mono) -> Vec<u8> {
        let next = self.later.borrow_mut().pop_front();
        self.later_bytes.set(self.later_bytes.get() - next.as_ref().map_or(0, Vec::len));
        let out = self.out.replace(next.unwrap_or_else(|| self.spare.take()));
        self.sending.set(out.len());
        self.sending_since.set(now);
        out
    }

    /// Whether a send is in progress.
    pub fn is_sending(&self) -> bool {
        self.sending.get() > 0
    }

    /// Closes the connection. Nothing more is sent, and the reader stops at its next check.
    pub fn close(&self) {
        self.closed.set(true);
        self.answers.close();
        self.drained.raise();
    }

    /// Closes the connection of a client that does not read, and frees the replies that are not being sent.
    pub fn abandon(&self) {
        drop((self.out.take(), self.later.take()));
        self.later_bytes.set(0);
        self.recount();
        self.close();
    }
}

/// Moves `answers` to the end of `out`. A large buffer is handed over rather than copied, if `out` is empty. Otherwise it is shrunk.
pub fn move_behind(out: &mut Vec<u8>, answers: &mut Vec<u8>) {
    if out.is_empty() && answers.capacity() > PIECE_BYTES / 2 {
        *out = std::mem::take(answers);
    } else {
        out.extend_from_slice(answers);
        answers.clear();
        answers.shrink_to(PIECE_BYTES / 2);
    }
}

impl OnSent for Conn {
    fn sent(self: Rc<Conn>, outcome: std::io::Result<Vec<u8>>) {
        self.sending.set(0);
        match outcome {
            Err(_) => {
                self.recount();
                self.close();
            }
            Ok(emptied) => {
                if emptied.capacity() <= SPARE_BYTES_MAX {
                    self.spare.set(emptied);
                }
                // A dirty connection is flushed at the end of the turn.
                if !self.dirty.get() {
                    self.flush();
                }
                self.drained.raise();
            }
        }
    }
}

fn count(budget: &Budget, counted: &Cell<usize>, now: usize) {
    let before = counted.replace(now);
    if now > before {
        budget.charge(now - before);
    } else if now < before {
        budget.release(before - now);
    }
}

/// Memory reserved for a reply in progress. It is released on drop.
pub struct Promise {
    conn: Rc<Conn>,
    _own: Reservation,
    /// The share of the core's budget, unless the reply is small.
    _beyond: Option<Reservation>,
}

impl Drop for Promise {
    fn drop(&mut self) {
        // The reply is in the output by now, so charge it before the reservation is released.
        self.conn.recount();
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.shared_budget().release(self.counted_beyond.get());
    }
}

/// Charges the bytes of a waiting request to its connection and core. They are released on drop.
pub struct Kept {
    admit: Rc<Admit>,
    conn: Rc<Conn>,
    bytes: usize,
}

impl Kept {
    pub fn new(admit: &Rc<Admit>, conn: &Rc<Conn>, bytes: usize) -> Kept {
        admit.keep(bytes);
        conn.keep(bytes);
        Kept { admit: admit.clone(), conn: conn.clone(), bytes }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.admit.let_go(self.bytes);
        self.conn.let_go(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn holding(admit: &Rc<Admit>, bytes: usize) -> Rc<Conn> {
        let conn = Rc::new(Conn::new(admit, None));
        *conn.out.borrow_mut() = vec![0; bytes];
        conn.recount();
        conn
    }

    #[test]
    fn where_a_core_holds_all_it_may_each_connection_holds_little_and_small_answers_go_on() {
        let budget = 4 * CONNECTION_OUT_BYTES_MAX;
        let admit = Admit::new(1 << 20, 1 << 20, budget);
        assert!(holding(&admit, CONNECTION_OUT_BYTES_MAX - 1).has_room(), "alone");
        let mut deaf: Vec<_> = (0..5).map(|_| holding(&admit, CONNECTION_OUT_BYTES_MAX - 1)).collect();
        assert!(admit.answers.is_short());
        assert!(!holding(&admit, CONNECTION_OUT_BYTES_FREE).has_room() && holding(&admit, CONNECTION_OUT_BYTES_FREE - 1).has_room());
        let context = &mut Context::from_waker(Waker::noop());
        let conn = holding(&admit, 0);
        let Poll::Ready(Some(small)) = pin!(conn.promise(CONNECTION_OUT_BYTES_FREE)).poll(context) else { panic!("free") };
        drop(small);
        assert!(conn.try_promise(CONNECTION_OUT_BYTES_FREE + 1).is_none());
        let mut large = pin!(conn.promise(CONNECTION_OUT_BYTES_MAX));
        assert!(large.as_mut().poll(context).is_pending());
        let other = holding(&admit, CONNECTION_OUT_BYTES_FREE);
        let mut given_up = pin!(other.promise(CONNECTION_OUT_BYTES_MAX));
        assert!(given_up.as_mut().poll(context).is_pending());
        other.close();
        assert!(matches!(given_up.as_mut().poll(context), Poll::Ready(None)), "its connection ended");
        for conn in deaf.drain(..2) {
            drop(conn.take_out(Mono(7)));
            let later = |ms| Mono(7).plus(Duration::from_millis(ms));
            assert!(conn.is_stuck(later(STALLED_MS_MAX)) && !conn.is_stuck(later(STALLED_MS_MAX - 1)));
            conn.sent(Ok(Vec::new()));
        }
        assert!(matches!(large.as_mut().poll(context), Poll::Ready(Some(_))));
        drop(deaf);
        assert_eq!(admit.answers.held(), 0, "what ends gives back");
    }

    #[test]
    fn a_client_is_idle_once_it_has_neither_asked_nor_waited_for_so_long() {
        let conn = holding(&Admit::new(1 << 20, 1 << 20, 1 << 20), 0);
        let idle_at = |second: u64| conn.is_idle(Mono(second * 1_000_000_000), Duration::from_secs(10));
        assert!(!idle_at(0) && !idle_at(20), "a link of another node");
        conn.is_client.set(true);
        conn.has_heard.set(true);
        assert!(!idle_at(21) && !idle_at(30) && idle_at(31));
        conn.has_heard.set(true);
        assert!(!idle_at(32));
        conn.begin_request();
        assert!(!idle_at(50), "it waits for an answer");
        conn.end_request();
        assert!(!idle_at(59) && idle_at(60));
        conn.is_listening.set(true);
        assert!(!idle_at(99), "it waits for messages");
    }

    #[test]
    fn answers_wait_for_others_of_their_connection_a_moment_and_not_for_nobody() {
        let conn = holding(&Admit::new(1 << 20, 1 << 20, 1 << 20), 100);
        let later = |held: Duration| Mono(7).plus(held);
        conn.dirty_since.set(Mono(7));
        assert!(!conn.waits_for_more(Mono(7)), "no other core has a request of it");
        conn.away.set(1);
        assert!(conn.waits_for_more(Mono(7)) && !conn.waits_for_more(later(HOLD_MAX)));
        conn.out.borrow_mut().resize(HOLD_BYTES_MAX, 0);
        assert!(!conn.waits_for_more(Mono(7)), "that is worth a send");
    }

    #[test]
    fn kept_requests_are_bounded_and_one_larger_than_all_comes_in_alone() {
        let admit = Admit::new(100, 50_000, 50_000);
        let conn = Rc::new(Conn::new(&admit, None));
        let first = Kept::new(&admit, &conn, 40_000);
        assert!(admit.may_keep(10_000) && !admit.may_keep(10_001) && admit.may_keep(4096));
        let context = &mut Context::from_waker(Waker::noop());
        let mut large = pin!(admit.room_to_keep(1_000_000));
        assert!(large.as_mut().poll(context).is_pending());
        drop(first);
        assert!(large.as_mut().poll(context).is_ready());
        let _alone = Kept::new(&admit, &conn, CONNECTION_BYTES_MAX);
        assert!(!conn.has_room() && !admit.may_keep(10_000));
    }
}
