//! One connection's outgoing side: the bytes to send, what is still being worked on, and when to stop reading.
//!
//! Answers are encoded straight into `out`; `flush` sends all that a turn left there with one operation, and what came meanwhile with
//! the next. A native connection whose client does not read is not read from: the reader waits in `room` while too much is on its way.
//! Clients of the Redis port may write long before they read, so their answers are kept behind `out` (`append`). How many, `redis::client`
//! says.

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
/// Answers that are kept for long lie in pieces of about this size: each is freed when it is sent.
const PIECE_BYTES: usize = 256 * 1024;
/// How long answers wait for others of their connection while the core has other work.
const HOLD_MAX: Duration = Duration::from_micros(500);
/// So much is worth a send of its own.
const HOLD_BYTES_MAX: usize = 32 * 1024;

/// The outgoing side of a connection, shared by its reader and every answer on its way.
pub(crate) struct Conn {
    admit: Rc<Admit>,
    /// Where it goes; none in tests of the budgets.
    outlet: Option<(Io, Socket)>,
    /// Encoded answers that were not sent yet.
    pub out: RefCell<Vec<u8>>,
    /// Answers behind those in `out`, which is not empty then, and their bytes.
    later: RefCell<VecDeque<Vec<u8>>>,
    later_bytes: Cell<usize>,
    /// Bytes of answers that wait for the log.
    pub held_bytes: Cell<usize>,
    /// Its client listens to channels: what it holds counts among messages.
    is_listening: Cell<bool>,
    /// An empty buffer to encode the next ones into.
    spare: Cell<Vec<u8>>,
    /// Bytes that the driver has.
    sending: Cell<usize>,
    /// Since when.
    sending_since: Cell<Mono>,
    /// Bytes of answers that are counted in its own budget, and beyond what is free in the core's.
    counted: Cell<usize>,
    counted_beyond: Cell<usize>,
    /// The large request that is coming in, and since when.
    pub incoming: Cell<Option<Upload>>,
    /// A client's, not a link of another node.
    pub is_client: Cell<bool>,
    /// The user and address of a native client.
    pub login: Cell<Option<(UserId, SocketAddr)>>,
    /// Bytes came in since `is_idle` was asked last. Reading a clock for each chunk would cost more.
    pub has_heard: Cell<bool>,
    /// Since when nothing came in, and nothing was worked on.
    idle_since: Cell<Option<Mono>>,
    /// Requests taken in and not answered.
    pending: Cell<usize>,
    /// Bytes of its requests that are kept while they wait.
    kept: Cell<usize>,
    /// Its answers, made and promised.
    answers: Rc<Budget>,
    /// Something was sent or answered.
    pub drained: Signal,
    pub closed: Cell<bool>,
    /// In the shard's list of connections to flush, and since when.
    pub dirty: Cell<bool>,
    pub dirty_since: Cell<Mono>,
    /// Its requests that other cores of this node have.
    pub away: Cell<usize>,
    /// The epoch of the topology that its client was told last, if it wants to be told of later ones.
    pub told_epoch: Cell<Option<u64>>,
    /// Its number among those that have sent a `call`; 0: it has not.
    pub calls_as: Cell<u32>,
    /// The request whose time is being measured.
    pub timed: Cell<Option<Timed>>,
}

/// A large request whose end has not come: it has a share of the core's budget for these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Upload {
    pub id: u64,
    pub since: Mono,
    /// When its last bytes came.
    pub last: Mono,
}

impl Upload {
    /// It comes too slowly for those who wait for what it holds.
    pub(crate) fn is_stuck(&self, now: Mono) -> bool {
        now.since(self.since) >= Duration::from_millis(STALLED_MS_MAX) || now.since(self.last) >= Duration::from_millis(IDLE_MS_MAX)
    }
}

impl Conn {
    /// A connection of the core whose budgets these are.
    pub(crate) fn new(admit: &Rc<Admit>, outlet: Option<(Io, Socket)>) -> Conn {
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

    /// Its client is gone: the connection was closed, or the client's stream has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.closed.get() || self.outlet.as_ref().is_some_and(|(io, socket)| io.has_ended(socket))
    }

    /// Takes what its client sends into `behind`, until there are so many bytes (false), or the client's stream ends (true). Nothing is
    /// lost when this is dropped.
    pub(crate) async fn take_in(&self, behind: &mut Vec<u8>, bytes_max: usize) -> bool {
        let Some((io, socket)) = &self.outlet else { return std::future::pending().await };
        while behind.len() < bytes_max {
            match io.receive_chunk(socket).await {
                Ok(Some(chunk)) => behind.extend_from_slice(&chunk),
                Ok(None) | Err(_) => return true,
            }
        }
        false
    }

    /// Waits until its client's stream ends, and takes nothing.
    pub(crate) async fn ended(&self) {
        match &self.outlet {
            Some((io, socket)) => io.ended(socket).await,
            None => std::future::pending().await,
        }
    }

    /// Bytes waiting or being sent.
    pub(crate) fn out_bytes(&self) -> usize {
        self.out.borrow().len() + self.later_bytes.get() + self.held_bytes.get() + self.sending.get()
    }

    /// Moves answers behind all that wait.
    pub(crate) fn append(&self, answers: &mut Vec<u8>) {
        let (mut out, mut later) = (self.out.borrow_mut(), self.later.borrow_mut());
        if later.is_empty() && (out.is_empty() || out.len() + answers.len() <= PIECE_BYTES) {
            return move_behind(&mut out, answers);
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

    /// The core's budget in which it counts.
    pub(crate) fn shared_budget(&self) -> &Rc<Budget> {
        if self.is_listening.get() { &self.admit.messages } else { &self.admit.answers }
    }

    /// Bytes that it holds of the core's budget.
    pub(crate) fn shared_bytes(&self) -> usize {
        self.counted_beyond.get()
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.is_listening.get()
    }

    /// Its client begins to listen to channels, or ends that.
    pub(crate) fn set_listening(&self, is_listening: bool) {
        self.shared_budget().release(self.counted_beyond.get());
        self.is_listening.set(is_listening);
        self.shared_budget().charge(self.counted_beyond.get());
    }

    /// Bytes of answers that it may hold now: little while the core holds all that it may.
    fn out_max(&self) -> usize {
        if self.admit.answers.is_short() { CONNECTION_OUT_BYTES_FREE } else { CONNECTION_OUT_BYTES_MAX }
    }

    /// Another request may be taken in.
    pub(crate) fn has_room(&self) -> bool {
        self.out_bytes() < self.out_max()
            && self.pending.get() < CONNECTION_REQUESTS_MAX
            && self.kept.get() + FRAME_BYTES_MAX <= CONNECTION_BYTES_MAX
    }

    /// Waits until another request may be taken in, or the connection ended.
    pub(crate) async fn room(&self) {
        self.drained.until(|| self.has_room() || self.closed.get()).await;
    }

    /// Counts in its own and in the core's budget what its answers hold by now.
    pub(crate) fn recount(&self) {
        let bytes = self.out_bytes();
        count(&self.answers, &self.counted, bytes);
        count(self.shared_budget(), &self.counted_beyond, bytes.saturating_sub(CONNECTION_OUT_BYTES_FREE));
    }

    /// Room for an answer of about `bytes`, if it is there now and leaves some for others.
    pub(crate) fn try_promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        let held = self.answers.held();
        if held > 0 && held + bytes > self.out_max() / 2 {
            return None;
        }
        let beyond = if held + bytes <= CONNECTION_OUT_BYTES_FREE { None } else { Some(self.admit.answers.try_take(bytes)?) };
        Some(Promise { conn: self.clone(), _own: self.answers.try_take(bytes)?, _beyond: beyond })
    }

    /// Waits until an answer of about `bytes` may be made; one that is larger than all that may wait is made alone. Without this, a client
    /// that asks for many large values and reads none would have them all made and kept. `None`: the connection ended.
    pub(crate) async fn promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        let own = self.answers.take(bytes).await?;
        let is_small = self.answers.held() <= CONNECTION_OUT_BYTES_FREE;
        let beyond = if is_small { None } else { self.admit.answers.take(bytes).await };
        let promise = Promise { conn: self.clone(), _own: own, _beyond: beyond };
        (!self.closed.get()).then_some(promise)
    }

    /// Its answers hold a part of the core's budget, and its client does not take them.
    pub(crate) fn is_stuck(&self, now: Mono) -> bool {
        let since = now.since(self.sending_since.get());
        self.counted_beyond.get() > 0 && self.sending.get() > 0 && since >= Duration::from_millis(STALLED_MS_MAX)
    }

    /// It is a client's that has asked for nothing for so long. To be asked again and again: idleness counts from the first time that finds
    /// nothing new.
    pub(crate) fn is_idle(&self, now: Mono, idle_max: Duration) -> bool {
        let is_busy = self.has_heard.take() || self.is_listening.get() || self.pending.get() > 0 || self.out_bytes() > 0;
        let since = self.idle_since.get().filter(|_| !is_busy).unwrap_or(now);
        self.idle_since.set(Some(since));
        self.is_client.get() && !is_busy && now.since(since) >= idle_max
    }

    /// Bytes of a request are kept while it waits (`admit::Kept`).
    fn keep(&self, bytes: usize) {
        self.kept.set(self.kept.get() + bytes);
    }

    fn let_go(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
        self.drained.raise();
    }

    pub(crate) fn begin_request(&self) {
        self.pending.set(self.pending.get() + 1);
    }

    pub(crate) fn end_request(&self) {
        assert!(self.pending.get() > 0, "an answer without a request");
        self.pending.set(self.pending.get() - 1);
        self.drained.raise();
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.get()
    }

    /// Other answers are about to come from other cores: a send costs as much as some ten requests, so they had better go together.
    pub(crate) fn waits_for_more(&self, now: Mono) -> bool {
        self.away.get() > 0 && now.since(self.dirty_since.get()) < HOLD_MAX && self.out.borrow().len() < HOLD_BYTES_MAX
    }

    /// Sends what there is, unless the driver still has the last of it: then that send's end does.
    pub(crate) fn flush(self: &Rc<Conn>) {
        self.recount();
        let Some((io, socket)) = &self.outlet else { return };
        if self.sending.get() == 0 && !self.closed.get() && !self.out.borrow().is_empty() {
            io.send_to(socket, self.take_out(io.now()), self.clone());
        }
    }

    /// What there is now counts as being sent.
    fn take_out(&self, now: Mono) -> Vec<u8> {
        let next = self.later.borrow_mut().pop_front();
        self.later_bytes.set(self.later_bytes.get() - next.as_ref().map_or(0, Vec::len));
        let out = self.out.replace(next.unwrap_or_else(|| self.spare.take()));
        self.sending.set(out.len());
        self.sending_since.set(now);
        out
    }

    /// The driver has bytes of its answers.
    pub(crate) fn is_sending(&self) -> bool {
        self.sending.get() > 0
    }

    /// Ends it: nothing more is sent, and the reader stops at its next look.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.answers.close();
        self.drained.raise();
    }

    /// Ends it, and lets go of the answers that the driver does not have: for a client that does not take them.
    pub(crate) fn abandon(&self) {
        drop((self.out.take(), self.later.take()));
        self.later_bytes.set(0);
        self.recount();
        self.close();
    }
}

/// Moves answers behind others. A large buffer is handed on, not copied, and one that held a large answer is not kept.
pub(crate) fn move_behind(out: &mut Vec<u8>, answers: &mut Vec<u8>) {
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
                // Else the turn does.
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

/// Room for an answer that is being made, given back when dropped.
pub(crate) struct Promise {
    conn: Rc<Conn>,
    _own: Reservation,
    /// Its share of the core's budget, where it is not small.
    _beyond: Option<Reservation>,
}

impl Drop for Promise {
    fn drop(&mut self) {
        // The answer is there by now: its room passes over to it.
        self.conn.recount();
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.shared_budget().release(self.counted_beyond.get());
    }
}

/// A request's bytes, kept on behalf of a connection while it waits; given back when dropped.
pub(crate) struct Kept {
    admit: Rc<Admit>,
    conn: Rc<Conn>,
    bytes: usize,
}

impl Kept {
    pub(crate) fn new(admit: &Rc<Admit>, conn: &Rc<Conn>, bytes: usize) -> Kept {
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
