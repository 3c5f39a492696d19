//! The outgoing side of a connection: unsent replies, requests in progress, and backpressure.
//!
//! Replies are encoded directly into `out`. `flush` sends all replies of a turn with one operation; replies added meanwhile go with the
//! next. If a native client does not read, its requests are not read either: the reader waits in `room`. Redis clients may write for a long
//! time before they read, so their replies queue up after `out` (`append`). `redis::client` limits that queue.

use super::own_writes::OwnWrites;
use super::usage::ConnUsage;
use crate::flow::account::{Holder, Lease, Stage};
use crate::flow::admit::Admit;
use crate::flow::backlog::{Backlog, PIECE_BYTES, WHOLE_BYTES_MAX};
pub use crate::flow::backlog::{MOVED_BYTES_MIN, Piece, SharedBytes, WeakBytes, move_behind};
use crate::flow::budget::{Budget, Reservation};
use ringkv_acl::UserId;
use ringkv_acl::meter::{Meter, Use};
use ringkv_base::limits::{
    CONNECTION_BYTES_MAX, CONNECTION_OUT_BYTES_FREE, CONNECTION_OUT_BYTES_MAX, CONNECTION_REQUESTS_MAX, FRAME_BYTES_MAX, STALLED_MS_MAX,
    UNFINISHED_BYTES_FREE,
};
use ringkv_base::time::Mono;
use ringkv_io::SocketAddr;
use ringkv_io::executor::signal::{Either, Signal, either};
use ringkv_io::{Io, OnSent, Socket};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A buffer that grew for one large answer is not kept for small ones.
const SPARE_BYTES_MAX: usize = 256 * 1024;
/// Beyond its free allowance, a connection keeps a buffer only if one such for each connection fits into this.
const ALL_SPARES_BYTES_MAX: usize = 8 << 20;
/// A slice of the backlog takes 1 / this of the free memory for replies. The smallest is within the free allowance.
const SLICE_PART: usize = 512;
const SLICE_BYTES_MIN: usize = 8 * 1024;
/// An upload reserves ahead as much as has arrived, within these bounds. The smaller one also counts as progress.
const INPUT_STEP_BYTES: (usize, usize) = (16 * 1024, 256 * 1024);
pub(crate) const STALLED_MAX: Duration = Duration::from_millis(STALLED_MS_MAX);
const PAUSED_AFTER: Duration = Duration::from_millis(250);
/// A native connection holds at most so much of replies that were made before it had room for them.
const EARLY_BYTES_MAX: usize = 8 * CONNECTION_OUT_BYTES_MAX;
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
    /// The output that follows `out`.
    later: RefCell<Backlog>,
    /// Bytes of answers that wait for the log.
    pub held_bytes: Cell<usize>,
    /// The part of `held_bytes` that is charged as messages.
    pub held_shared_bytes: Cell<usize>,
    /// Whether the client may get push messages.
    is_listening: Cell<bool>,
    /// An empty buffer that becomes the next `out`.
    spare: Cell<Vec<u8>>,
    /// The bytes that the driver is sending.
    sending: Cell<usize>,
    /// When that send began.
    sending_since: Cell<Mono>,
    /// The reply bytes charged to `answers`.
    counted: Cell<usize>,
    /// Pays for replies in the core's account. `output` is its lease for the unsent ones, beyond the free allowance.
    pub replies: Rc<Holder>,
    output: Lease,
    /// Pays for a large request or transaction: see `reserve_input`.
    pub input: Lease,
    /// When the input last made progress, and its size then.
    input_progress: Cell<(Mono, usize)>,
    /// Whether the reader waits for the client to send more of that input.
    pub awaits_input: Cell<bool>,
    /// The id of the native request that is arriving.
    pub incoming: Cell<Option<u64>>,
    slowed_by: Cell<Option<Stage>>,
    /// The id and address of a client of the Redis port.
    pub name: Cell<Option<(u64, SocketAddr)>>,
    /// Whether the peer is a client rather than another node.
    pub is_client: Cell<bool>,
    /// The user and address of a native client.
    pub login: Cell<Option<(UserId, SocketAddr)>>,
    /// Of its user, if he has limits. It is charged with all that the connection sends.
    pub meter: RefCell<Option<Arc<Meter>>>,
    /// Of the bytes that wait to be sent, so many are charged already.
    charged_bytes: Cell<usize>,
    /// Whether bytes have arrived since the last call of `is_idle`. A flag is cheaper than reading the clock for each chunk.
    pub has_heard: Cell<bool>,
    /// Since when the connection has had no input and no work.
    idle_since: Cell<Option<Mono>>,
    /// The number of accepted requests that are not answered yet.
    pending: Cell<usize>,
    /// So many of them wait in `promise`.
    unpromised: Cell<usize>,
    pub own_writes: OwnWrites,
    /// The bytes of its waiting requests.
    kept: Cell<usize>,
    /// Pays for those beyond the free allowance.
    waiting: Lease,
    /// The window of the native protocol for its replies, both encoded and promised.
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
    pub usage: ConnUsage,
}

/// Marks a connection as slowed while it lives.
struct Slowed<'a>(&'a Conn);

impl Drop for Slowed<'_> {
    fn drop(&mut self) {
        self.0.slowed_by.set(None);
    }
}

/// Counts a request in `Conn::unpromised` while it lives.
struct Unpromised<'a>(&'a Conn);

impl Drop for Unpromised<'_> {
    fn drop(&mut self) {
        self.0.unpromised.update(|count| count - 1);
    }
}

impl Conn {
    /// Creates a connection that uses this core's account.
    pub fn new(admit: &Rc<Admit>, outlet: Option<(Io, Socket)>) -> Conn {
        Conn::with_stage(admit, outlet, Stage::Reply)
    }

    /// The link of another node, over which this core's replica answers.
    pub fn of_peer(admit: &Rc<Admit>, outlet: (Io, Socket)) -> Conn {
        Conn::with_stage(admit, Some(outlet), Stage::Peer)
    }

    /// Stands for the caller of a job at its leader.
    pub fn of_job(admit: &Rc<Admit>) -> Conn {
        Conn::with_stage(admit, None, Stage::JobReply)
    }

    /// Stands for the connection of a native call while a dispatcher runs it.
    pub fn of_call(admit: &Rc<Admit>) -> Conn {
        Conn::with_stage(admit, None, Stage::Call)
    }

    fn with_stage(admit: &Rc<Admit>, outlet: Option<(Io, Socket)>, stage: Stage) -> Conn {
        let replies = admit.account.holder(stage);
        admit.conns.update(|count| count + 1);
        admit.account.count_connections(1);
        Conn {
            admit: admit.clone(),
            outlet,
            out: RefCell::default(),
            later: RefCell::default(),
            held_shared_bytes: Cell::new(0),
            held_bytes: Cell::new(0),
            is_listening: Cell::new(false),
            spare: Cell::default(),
            sending: Cell::new(0),
            sending_since: Cell::default(),
            counted: Cell::new(0),
            output: replies.charge(0),
            replies,
            input: admit.account.charge(Stage::Request, 0),
            input_progress: Cell::default(),
            awaits_input: Cell::new(false),
            slowed_by: Cell::new(None),
            name: Cell::new(None),
            waiting: admit.account.charge(Stage::Waiting, 0),
            incoming: Cell::default(),
            is_client: Cell::default(),
            login: Cell::default(),
            meter: RefCell::default(),
            charged_bytes: Cell::default(),
            has_heard: Cell::default(),
            idle_since: Cell::default(),
            pending: Cell::new(0),
            unpromised: Cell::new(0),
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
            usage: ConnUsage::default(),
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
    #[inline]
    pub fn out_bytes(&self) -> usize {
        self.out.borrow().len() + self.later.borrow().bytes + self.held_bytes.get() + self.sending.get()
    }

    /// Moves replies to the end of the output queue.
    pub fn append(&self, answers: &mut Vec<u8>) {
        let (mut out, mut later) = (self.out.borrow_mut(), self.later.borrow_mut());
        if later.bytes == 0 && out.len() + answers.len() <= if out.is_empty() { WHOLE_BYTES_MAX } else { PIECE_BYTES } {
            move_behind(&mut out, answers);
        } else {
            later.append(answers);
        }
    }

    /// Queues a shared buffer behind the output. It is copied if it fits into the free allowance.
    pub fn append_shared(&self, bytes: &SharedBytes) {
        if bytes.is_empty() || self.later.borrow().bytes == 0 && self.out_bytes() + bytes.len() <= CONNECTION_OUT_BYTES_FREE {
            self.out.borrow_mut().extend_from_slice(bytes);
        } else {
            self.later.borrow_mut().push(Piece::Shared(bytes.clone()));
        }
    }

    /// The part of `out_bytes` that is charged as messages.
    fn shared_bytes(&self) -> usize {
        self.later.borrow().shared_bytes + self.held_shared_bytes.get()
    }

    /// Whether an empty buffer of this capacity may be kept for later use.
    #[inline]
    pub fn may_keep_buffer(&self, capacity: usize) -> bool {
        capacity <= CONNECTION_OUT_BYTES_FREE || capacity <= SPARE_BYTES_MAX && capacity * self.admit.conns.get() <= ALL_SPARES_BYTES_MAX
    }

    /// Awaits memory of a stage. If that takes a wait, the client counts as slowed meanwhile. None: the connection is closed.
    pub async fn slowed<T>(&self, stage: Stage, room: impl Future<Output = T>) -> Option<T> {
        let (mut room, mut mark) = (pin!(room), None);
        let marking = poll_fn(|context| {
            let polled = room.as_mut().poll(context);
            if polled.is_pending() && mark.is_none() {
                self.admit.account.count_slowed(stage);
                self.slowed_by.set(Some(stage));
                mark = Some(Slowed(self));
            }
            polled
        });
        match either(marking, self.drained.until(|| self.closed.get())).await {
            Either::One(result) => Some(result),
            Either::Other(()) => None,
        }
    }

    /// The stage for whose memory it waits.
    pub fn slowed_by(&self) -> Option<Stage> {
        self.slowed_by.get()
    }

    /// Waits for room for a reply. None: the connection is closed.
    pub async fn reserve_reply(&self, bytes: usize) -> Option<Lease> {
        self.recount();
        self.slowed(self.replies.stage, self.replies.reserve(bytes)).await
    }

    /// Waits until more input may be received. `arrived` bytes are buffered, of at least `size`. The caller resets `awaits_input` when
    /// bytes arrive, and empties `input` when the request has run.
    pub async fn reserve_input(&self, arrived: usize, size: usize) {
        let Some((io, _)) = self.outlet.as_ref().filter(|_| size > UNFINISHED_BYTES_FREE) else { return self.input.resize(0) };
        let (step_min, step_max) = INPUT_STEP_BYTES;
        let claim = size.max(arrived + step_min);
        let target = claim.min(arrived + arrived.clamp(step_min, step_max));
        let held = self.input.bytes().min(target);
        self.input.resize(held);
        if held <= arrived {
            self.slowed(Stage::Request, self.input.grow(target - held, claim - held)).await;
        }
        let (_, before) = self.input_progress.get();
        if held <= arrived || !(before..before + step_min).contains(&arrived) {
            self.input_progress.set((io.now(), arrived));
        }
        self.awaits_input.set(true);
    }

    /// Call it periodically. An upload that pauses does not keep the turn of larger ones.
    pub fn yield_if_paused(&self, now: Mono) {
        if self.awaits_input.get() && now.since(self.input_progress.get().0) >= PAUSED_AFTER {
            self.input.holder().drop_claim();
        }
    }

    /// Whether a native request of `bytes` may be accepted, although it may have to wait. The number of small ones is bounded.
    #[inline]
    pub fn may_keep(&self, bytes: usize) -> bool {
        bytes <= UNFINISHED_BYTES_FREE || self.admit.account.fits(Stage::Waiting, self.kept.get() / 8 + bytes)
    }

    /// Waits until it may. Keep the lease until the request is accepted.
    pub async fn room_to_keep(&self, bytes: usize) -> Option<Lease> {
        if bytes <= UNFINISHED_BYTES_FREE { None } else { self.slowed(Stage::Waiting, self.waiting.holder().reserve(bytes)).await }
    }

    /// The client as the log names it.
    pub(crate) fn describe(&self) -> String {
        let name = match (self.name.get(), self.login.get()) {
            (Some((id, address)), _) => format!("client id={id} addr={address}"),
            (None, Some((_, address))) => format!("native client addr={address}"),
            (None, None) => "a connection of another node".to_owned(),
        };
        format!("{name} with {} bytes of requests and {} of replies", self.input.bytes() + self.kept.get(), self.out_bytes())
    }

    pub fn is_listening(&self) -> bool {
        self.is_listening.get()
    }

    /// Records that the client has become a subscriber, or is no longer one.
    pub fn set_listening(&self, is_listening: bool) {
        self.is_listening.set(is_listening);
    }

    /// The most reply bytes that it may hold now. The limit falls with the free memory, except for the link of another node.
    fn out_max(&self) -> usize {
        let share = if self.is_client.get() { self.admit.account.free(Stage::Reply) / 4 } else { usize::MAX };
        share.clamp(CONNECTION_OUT_BYTES_FREE, CONNECTION_OUT_BYTES_MAX)
    }

    /// Whether another request may be accepted.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.has_room_to_answer()
            && self.pending.get() < CONNECTION_REQUESTS_MAX
            && self.kept.get() + FRAME_BYTES_MAX <= CONNECTION_BYTES_MAX
    }

    #[inline(always)]
    pub fn has_room_to_answer(&self) -> bool {
        let bytes = self.out_bytes();
        bytes < CONNECTION_OUT_BYTES_FREE || bytes < self.out_max()
    }

    /// Waits until another request may be accepted, or the connection is closed.
    pub async fn room(&self) {
        self.drained.until(|| self.has_room() || self.closed.get()).await;
    }

    /// Updates the connection's window and the core's account to the current size of the output.
    pub fn recount(&self) {
        let bytes = self.out_bytes();
        count(&self.answers, &self.counted, bytes);
        let beyond = bytes.saturating_sub(CONNECTION_OUT_BYTES_FREE);
        let covered = || self.shared_bytes() + if self.later.borrow().covers_slice() { self.sending.get() } else { 0 };
        self.output.resize(if beyond == 0 { 0 } else { beyond.saturating_sub(covered()) });
    }

    /// Reserves memory for a reply of about `bytes` without waiting. Returns `None` if that would leave too little for other replies.
    pub fn try_promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        let held = self.answers.held();
        if held > 0 && held + bytes > self.out_max() / 2 {
            return None;
        }
        let beyond = if held + bytes <= CONNECTION_OUT_BYTES_FREE { None } else { Some(self.replies.try_reserve(bytes)?) };
        Some(Promise { conn: self.clone(), bytes, _own: self.answers.try_take(bytes)?, _beyond: beyond })
    }

    /// Pays for a reply that is ready, if the account has room. It may pass the connection's window.
    pub fn try_cover(&self, bytes: usize) -> Option<Lease> {
        self.recount();
        (self.out_bytes() < EARLY_BYTES_MAX).then(|| self.replies.try_reserve(bytes)).flatten()
    }

    /// Waits until memory for a reply of about `bytes` is reserved. A reply larger than the whole budget is made alone. Without this, a
    /// client could request many large values, read none, and have them all buffered. Returns `None` if the connection is closed.
    pub async fn promise(self: &Rc<Conn>, bytes: usize) -> Option<Promise> {
        self.recount();
        self.unpromised.update(|count| count + 1);
        let _waits = Unpromised(self);
        let own = self.answers.take(bytes).await?;
        let is_small = self.answers.held() <= CONNECTION_OUT_BYTES_FREE;
        let beyond = if is_small { None } else { Box::pin(self.reserve_reply(bytes)).await };
        let promise = Promise { conn: self.clone(), bytes, _own: own, _beyond: beyond };
        (!self.closed.get()).then_some(promise)
    }

    /// How long a new read takes, if each takes `time` once it has room for its reply. Those without room get it in turns.
    #[inline]
    pub fn stretched(&self, time: Duration) -> Duration {
        match self.unpromised.get() {
            0 => time,
            waiting => time + time * waiting as u32 / self.pending.get().saturating_sub(waiting).max(1) as u32,
        }
    }

    /// Whether the current send has taken so long.
    pub(crate) fn is_deaf_for(&self, time: Duration, now: Mono) -> bool {
        self.is_sending() && now.since(self.sending_since.get()) >= time
    }

    /// The bytes of a stage that it holds, if the client has stopped sending or reading them. A debtor counts as the whole stage.
    pub(crate) fn stalled_bytes(&self, stage: Stage, now: Mono, upload_patience: Duration) -> usize {
        let weight = |lease: &Lease| if lease.holder().is_debtor() { self.admit.account.cap(stage) } else { lease.bytes() };
        let is_deaf = self.is_deaf_for(STALLED_MAX, now);
        let is_mute = self.awaits_input.get() && now.since(self.input_progress.get().0) >= upload_patience;
        match stage {
            _ if self.closed.get() => 0,
            Stage::Request if is_mute => weight(&self.input),
            Stage::Call if is_deaf && self.is_client.get() && self.answers.has_waiters() => self.admit.account.cap(stage),
            Stage::Reply | Stage::Peer if is_deaf && stage == self.replies.stage => weight(&self.output),
            Stage::Message if is_deaf => self.shared_bytes(),
            _ => 0,
        }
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
        self.waiting.resize(self.kept.get().saturating_sub(UNFINISHED_BYTES_FREE));
    }

    fn let_go(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
        self.waiting.resize(self.kept.get().saturating_sub(UNFINISHED_BYTES_FREE));
        self.drained.raise();
    }

    pub fn begin_request(&self) {
        self.pending.set(self.pending.get() + 1);
    }

    #[inline]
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
        if let Some((io, socket)) = &self.outlet
            && self.sending.get() == 0
            && !self.closed.get()
            && (!self.out.borrow().is_empty() || self.later.borrow().bytes > 0)
        {
            io.send_to(socket, self.take_out(io.now()), self.clone());
        }
        self.recount();
    }

    /// Takes the next bytes for sending.
    fn take_out(&self, now: Mono) -> Vec<u8> {
        let out = if self.out.borrow().is_empty() {
            self.later.borrow_mut().take((self.admit.account.free(Stage::Reply) / SLICE_PART).clamp(SLICE_BYTES_MIN, PIECE_BYTES))
        } else {
            self.out.replace(self.spare.take())
        };
        if let Some(meter) = &*self.meter.borrow() {
            let charged = self.charged_bytes.replace(self.charged_bytes.get().saturating_sub(out.len()));
            meter.spend(now, Use { requests: 0, bytes: out.len().saturating_sub(charged) as u64 });
        }
        self.sending.set(out.len());
        self.sending_since.set(now);
        out
    }

    /// Returns the bytes that wait to be sent and are not charged yet. The caller charges them.
    pub(crate) fn take_uncharged(&self) -> u64 {
        let waiting = self.out_bytes() - self.sending.get();
        waiting.saturating_sub(self.charged_bytes.replace(waiting)) as u64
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
        self.recount();
        self.close();
    }
}

impl OnSent for Conn {
    fn is_awaited(&self) -> bool {
        let has_more = self.out_bytes() > self.sending.get().min(CONNECTION_OUT_BYTES_FREE);
        has_more || self.drained.has_waiters() || self.answers.has_waiters()
    }

    fn sent(self: Rc<Conn>, outcome: std::io::Result<Vec<u8>>) {
        self.sending.set(0);
        match outcome {
            Err(_) => self.abandon(),
            Ok(emptied) => {
                if self.may_keep_buffer(emptied.capacity()) {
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
    bytes: usize,
    _own: Reservation,
    /// The share of the core's budget, unless the reply is small.
    _beyond: Option<Lease>,
}

impl Promise {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        // The reply is in the output by now, so charge it before the reservation is released.
        self.conn.recount();
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.admit.conns.update(|count| count - 1);
        self.admit.account.count_connections(-1);
    }
}

/// Charges the bytes of a waiting request to its connection and core. They are released on drop.
pub struct Kept {
    conn: Rc<Conn>,
    bytes: usize,
}

impl Kept {
    pub fn new(conn: &Rc<Conn>, bytes: usize) -> Kept {
        conn.keep(bytes);
        Kept { conn: conn.clone(), bytes }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.conn.let_go(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::account::Account;
    use std::task::{Context, Poll, Waker};

    fn admit() -> Rc<Admit> {
        Admit::new(Account::new(4 << 20, None), 1 << 20, Default::default())
    }

    fn holding(admit: &Rc<Admit>, bytes: usize) -> Rc<Conn> {
        let conn = Rc::new(Conn::new(admit, None));
        *conn.out.borrow_mut() = vec![0; bytes];
        conn.recount();
        conn
    }

    #[test]
    fn where_a_core_holds_all_it_may_each_connection_holds_little_and_small_answers_go_on() {
        let (admit, context) = (admit(), &mut Context::from_waker(Waker::noop()));
        let deaf: Vec<_> = (0..5).map(|_| holding(&admit, CONNECTION_OUT_BYTES_MAX)).collect();
        let conn = holding(&admit, CONNECTION_OUT_BYTES_FREE);
        assert!(conn.has_room(), "the link of another node");
        conn.is_client.set(true);
        assert!(!conn.has_room());
        conn.out.take();
        let debt = holding(&admit, 0).try_promise(CONNECTION_OUT_BYTES_MAX).expect("one may overdraw");
        assert!(conn.try_promise(CONNECTION_OUT_BYTES_FREE).is_some());
        assert!(conn.has_room() && conn.try_promise(CONNECTION_OUT_BYTES_FREE + 1).is_none());
        let mut large = pin!(conn.promise(CONNECTION_OUT_BYTES_MAX));
        assert!(large.as_mut().poll(context).is_pending() && conn.slowed_by() == Some(Stage::Reply));
        for conn in deaf {
            drop(conn.take_out(Mono(7)));
            assert!(conn.stalled_bytes(Stage::Reply, Mono(7).plus(STALLED_MAX), STALLED_MAX) > 0);
            assert_eq!(conn.stalled_bytes(Stage::Reply, Mono(6).plus(STALLED_MAX), STALLED_MAX), 0);
        }
        assert!(matches!(large.as_mut().poll(context), Poll::Ready(Some(_))) && conn.slowed_by().is_none());
        drop(debt);
        assert_eq!(admit.account.held(), 0);
    }

    #[test]
    fn a_client_is_idle_once_it_has_neither_asked_nor_waited_for_so_long() {
        let conn = holding(&admit(), 0);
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
        let conn = holding(&admit(), 100);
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
        let (conn, context) = (holding(&admit(), 0), &mut Context::from_waker(Waker::noop()));
        let first = Kept::new(&conn, 1 << 20);
        assert!(conn.may_keep(10_000) && !conn.may_keep(1 << 20));
        let mut large = pin!(conn.room_to_keep(CONNECTION_BYTES_MAX));
        assert!(large.as_mut().poll(context).is_pending());
        drop(first);
        assert!(large.as_mut().poll(context).is_ready());
        let _alone = Kept::new(&conn, CONNECTION_BYTES_MAX);
        assert!(!conn.has_room() && !conn.may_keep(10_000) && conn.may_keep(4096));
    }
}
