//! Sends answers to clients, other cores and peers. An answer leaves at the end of a turn, once its receipt is fulfilled.

use super::Common;
use super::conn::{Conn, Kept, Promise};
use super::refusals::Reason;
use super::ticket::{Origin, RequestId, Ticket};
use crate::flow::bundle::Bundle;
use crate::flow::commits::{Commits, Pending};
use crate::flow::receipt::Receipt;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_engine::{EngineError, Seq};
use ringkv_io::within;
use ringkv_wire::call::{Item, body};
use ringkv_wire::command::{Durability, ErrorCode, ErrorReply, Reply};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{decode_reply, encode_reply, kind};
use ringkv_wire::peer::{Head, Message, Refusal, encode};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

pub const TOO_MANY_FORWARDS: &str = "too many requests are on their way to the owning core";
pub const TOO_MANY_WAIT: &str = "too many requests wait";
/// It goes with `ErrorCode::Overloaded`, after which clients repeat a request by themselves.
pub const JUST_EMPTIED: &str = "the namespace has just been emptied, and nothing was stored; try again";
pub const TOO_LATE: &str = "the deadline passed before anything was done";
/// The bytes that a lookup reserves on its connection before it knows the value's size. Most values are smaller.
pub const ANSWER_BYTES_GUESS: usize = 4096;
/// Why a read was not carried out in time.
pub const NO_ROOM: &str = "answers wait to be read, and there was no room for another in time";

/// The receipt that the answer to a read waits for. Under `interval`, data in memory may be shown at once.
pub fn shown_after(durability: Durability, settled: Seq) -> Receipt {
    if durability == Durability::Interval { Receipt::FULFILLED } else { Receipt::of(settled) }
}

/// The answers of one core that have not been sent yet.
#[derive(Default)]
pub struct Answers {
    commits: RefCell<Commits<Ticket>>,
    /// Answers of this core to requests that it coordinates itself: request, attempt, frame.
    local: RefCell<VecDeque<(RequestId, u32, Vec<u8>)>>,
    /// Connections with something to send at the end of the turn.
    dirty: RefCell<Vec<Rc<Conn>>>,
}

impl Answers {
    /// The next answer of this core's replica to its own coordinator.
    #[inline]
    pub fn next_local(&self) -> Option<(RequestId, u32, Vec<u8>)> {
        self.local.borrow_mut().pop_front()
    }

    /// Sends the answers of this turn, with one send per connection. A connection that expects more answers (`Conn::waits_for_more`) is
    /// held back until an idle turn. Returns true if any connection still has answers to send.
    pub fn flush(&self, now: Mono, has_worked: bool) -> bool {
        // The list must not stay borrowed, because a send that fails at once closes its connection.
        let mut dirty = self.dirty.take();
        dirty.retain(|conn| {
            let waits = has_worked && conn.waits_for_more(now);
            if !waits {
                conn.dirty.set(false);
                conn.flush();
            }
            waits
        });
        dirty.append(&mut self.dirty.borrow_mut());
        let any_left = !dirty.is_empty();
        self.dirty.replace(dirty);
        any_left
    }
}

impl Common {
    /// Notes that the connection has something to send at the end of this turn.
    pub fn mark_dirty(&self, conn: &Rc<Conn>) {
        if !conn.dirty.replace(true) {
            conn.dirty_since.set(self.io.now());
            self.answers.dirty.borrow_mut().push(conn.clone());
        }
    }

    /// Charges a waiting request's bytes to its connection. A forwarded request, or a part of a larger one, is charged at its origin.
    pub fn keep(&self, ticket: &Ticket, bytes: usize) -> Option<Kept> {
        match &ticket.origin {
            Origin::Connection(conn) => Some(Kept::new(conn, bytes)),
            Origin::Core { .. } | Origin::Part(_) | Origin::Peer(_) | Origin::Local(_) | Origin::Nobody => None,
        }
    }

    /// Reserves room for an answer on the client's connection, if that connection is on this core.
    ///
    /// # Errors
    /// The deadline passed first, or the client has disconnected.
    pub async fn room_for(&self, ticket: &Ticket, bytes: usize, deadline: Mono) -> Result<Option<Promise>, (ErrorCode, &'static str)> {
        let Origin::Connection(conn) = &ticket.origin else { return Ok(None) };
        match within(&self.io, deadline, conn.promise(bytes)).await {
            None => Err((ErrorCode::DeadlinePassed, NO_ROOM)),
            Some(None) => Err((ErrorCode::ShuttingDown, "the connection ended")),
            Some(promise) => Ok(promise),
        }
    }

    /// Gives the final answer to a request.
    pub fn answer(&self, ticket: &Ticket, reply: &Reply<'_>) {
        if let Origin::Connection(conn) = &ticket.origin {
            encode_reply(&mut conn.out.borrow_mut(), ticket.id, reply);
            self.finish(conn, ticket.id, is_error(reply));
        } else if let (Origin::Peer(_) | Origin::Local(_), Reply::Error(error)) = (&ticket.origin, reply) {
            self.refuse_as(ticket, error.code);
        } else if let Origin::Core { core, ticket: forward, .. } = ticket.origin {
            self.mailbox.reply(usize::from(core), forward, true, |out| encode_reply(out, ticket.id, reply));
        } else {
            let mut frame = Vec::new();
            encode_reply(&mut frame, ticket.id, reply);
            self.answer_frame(ticket, frame, true);
        }
    }

    /// Sends an answer's frame that is encoded already; `last` ends the request.
    pub fn answer_frame(&self, ticket: &Ticket, frame: impl AsRef<[u8]> + Into<Vec<u8>>, last: bool) {
        match &ticket.origin {
            Origin::Connection(conn) | Origin::Peer(conn) => {
                conn.out.borrow_mut().extend_from_slice(frame.as_ref());
                if last {
                    self.finish(conn, ticket.id, is_error_frame(frame.as_ref()));
                } else {
                    self.mark_dirty(conn);
                }
            }
            Origin::Core { core, ticket, .. } => {
                self.mailbox.reply(usize::from(*core), *ticket, last, |out| out.extend_from_slice(frame.as_ref()));
            }
            Origin::Part(whole) => whole.take(ticket.id as usize, frame.as_ref(), last),
            // Queued, because the coordinator may be in the middle of handling an event.
            Origin::Local(id) => self.answers.local.borrow_mut().push_back((*id, ticket.id as u32, frame.into())),
            Origin::Nobody => {}
        }
    }

    fn finish(&self, conn: &Rc<Conn>, id: u64, is_error: bool) {
        conn.end_request();
        conn.usage.end(&self.stats, id, is_error, self.io.now());
        self.mark_dirty(conn);
    }

    /// Sends the client a write's version before it is stored. The final answer follows.
    pub fn announce(&self, ticket: &Ticket, version: Version) {
        let mut frame = Vec::new();
        encode_reply(&mut frame, ticket.id, &Reply::Announced { version });
        self.answer_frame(ticket, frame, false);
    }

    pub fn fail(&self, ticket: &Ticket, code: ErrorCode, message: &str) {
        self.stats.error(code);
        self.answer(ticket, &Reply::Error(ErrorReply::new(code, message)));
    }

    /// Answers with an error of the engine.
    pub fn fail_by_engine(&self, ticket: &Ticket, error: &EngineError) {
        let code = code_of(error);
        if code == ErrorCode::Failed {
            self.stats.refusals.add(Reason::Damaged);
        }
        self.fail(ticket, code, &error.to_string());
    }

    /// Answers that a write's outcome is unknown, with the version that a retry must carry.
    pub fn unknown(&self, ticket: &Ticket, version: Version, message: &str) {
        self.stats.error(ErrorCode::Unknown);
        let error = ErrorReply { version: Some(version), ..ErrorReply::new(ErrorCode::Unknown, message) };
        self.answer(ticket, &Reply::Error(error));
    }

    /// Answers once the receipt is fulfilled: at once if it is.
    pub fn answer_when(&self, ticket: &Ticket, receipt: Receipt, deadline: Mono, reply: &Reply<'_>, stamp: Option<Version>) {
        if receipt.is_fulfilled(&self.engine) {
            return self.answer(ticket, reply);
        }
        self.hold(Pending { receipt, deadline, ticket: ticket.clone(), stamp }, |out| encode_reply(out, ticket.id, reply));
    }

    /// The same for an answer that is encoded already, perhaps in several frames.
    pub fn answer_frames_when(&self, ticket: &Ticket, receipt: Receipt, deadline: Mono, frames: &[u8]) {
        if receipt.is_fulfilled(&self.engine) {
            return self.answer_frame(ticket, frames, true);
        }
        self.hold(Pending { receipt, deadline, ticket: ticket.clone(), stamp: None }, |out| out.extend_from_slice(frames));
    }

    /// Holds an answer until its receipt is fulfilled; `write` appends its frame.
    pub fn hold(&self, pending: Pending<Ticket>, write: impl FnOnce(&mut Vec<u8>)) {
        if self.admit.begin() {
            return self.answers.commits.borrow_mut().hold(pending, write);
        }
        match pending.stamp {
            Some(version) => self.unknown(&pending.ticket, version, "too many requests wait; the write may still happen"),
            None => self.fail(&pending.ticket, ErrorCode::Overloaded, TOO_MANY_WAIT),
        }
    }

    /// Sends the answers that waited for the log, after it has advanced or failed.
    #[inline]
    pub fn on_durable(&self, outcome: &Result<Seq, String>) {
        let durable = outcome.as_ref().map_or(Receipt::LAST, |seq| Receipt::of(*seq));
        self.answer_pending(
            |commits| commits.ready(durable),
            |pending, frame| match outcome {
                Ok(_) => self.answer_frame(&pending.ticket, frame, true),
                Err(why) => self.give_up(pending, ErrorCode::Stopped, why),
            },
        );
    }

    /// Fails the answers whose deadline has passed while they waited for the log.
    pub fn expire_pending(&self) {
        let now = self.io.now();
        let late = |pending: &Pending<Ticket>, _: &[u8]| self.give_up(pending, ErrorCode::DeadlinePassed, "the log was too slow");
        self.answer_pending(|commits| commits.overdue(now), late);
    }

    /// Calls `answer` for all that `take` returns. Nothing is borrowed during that call, because it may hold another answer.
    fn answer_pending(&self, take: impl Fn(&mut Commits<Ticket>) -> Bundle<Pending<Ticket>>, answer: impl Fn(&Pending<Ticket>, &[u8])) {
        let commits = &self.answers.commits;
        loop {
            let bundle = take(&mut commits.borrow_mut());
            if bundle.is_empty() {
                return;
            }
            for (pending, frame) in bundle.iter() {
                self.admit.end();
                answer(pending, frame);
            }
            commits.borrow_mut().give_back(bundle);
        }
    }

    fn give_up(&self, pending: &Pending<Ticket>, code: ErrorCode, why: &str) {
        match pending.stamp {
            Some(version) => self.unknown(&pending.ticket, version, why),
            None => self.fail(&pending.ticket, code, why),
        }
    }

    /// Answers a coordinator, remote or on this core, once the receipt is fulfilled.
    pub fn answer_peer(&self, ticket: &Ticket, receipt: Receipt, deadline: Mono, message: &Message<'_>) {
        let head = Head { epoch: self.epoch.get(), deadline_ms: 0 };
        if let Origin::Peer(conn) = &ticket.origin
            && receipt.is_fulfilled(&self.engine)
        {
            encode(&mut conn.out.borrow_mut(), ticket.id, head, message);
            return self.finish(conn, ticket.id, false);
        }
        let mut frame = Vec::new();
        encode(&mut frame, if matches!(ticket.origin, Origin::Local(_)) { 0 } else { ticket.id }, head, message);
        self.answer_frames_when(ticket, receipt, deadline, &frame);
    }

    pub fn refuse_peer(&self, ticket: &Ticket, why: Refusal) {
        self.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Refused { why });
    }

    /// Sends a coordinator the refusal that corresponds to a client's error code.
    fn refuse_as(&self, ticket: &Ticket, code: ErrorCode) {
        let why = match code {
            ErrorCode::DiskFull => Refusal::DiskFull,
            ErrorCode::Stopped => Refusal::Stopped,
            ErrorCode::DeadlinePassed => Refusal::DeadlinePassed,
            _ => Refusal::Overloaded,
        };
        self.refuse_peer(ticket, why);
    }
}

/// Whether a request has failed, or the Redis command that it calls.
#[inline]
fn is_error(reply: &Reply<'_>) -> bool {
    match reply {
        Reply::Called(items) => matches!(items[..], [Item::Error(_)]),
        reply => matches!(reply, Reply::Error(_)),
    }
}

/// The same for an encoded answer.
#[inline]
fn is_error_frame(frames: &[u8]) -> bool {
    /// The body of an answer with one item ends with that item and the root. The item begins with its type.
    const FROM_END_BYTES: usize = size_of::<body::ArchivedItem>() + size_of::<body::ArchivedCalled>();
    const ERROR_TYPE: u8 = 5;
    let Some((header, body)) = frames.split_first_chunk::<HEADER_BYTES>() else { return false };
    match u16::from_le_bytes([header[4], header[5]]) {
        kind::CALLED => {
            body.len().checked_sub(FROM_END_BYTES).is_some_and(|at| body[at] == ERROR_TYPE)
                && decode_reply(kind::CALLED, body).is_ok_and(|reply| is_error(&reply))
        }
        other => other == kind::ERROR,
    }
}

/// The error code that clients get for an error of the engine.
pub fn code_of(error: &EngineError) -> ErrorCode {
    match error {
        EngineError::DiskFull => ErrorCode::DiskFull,
        EngineError::Overloaded => ErrorCode::Overloaded,
        EngineError::Stopped(_) => ErrorCode::Stopped,
        EngineError::TooLarge => ErrorCode::TooLarge,
        EngineError::Superseded => ErrorCode::BadRequest,
        EngineError::Io(_) | EngineError::Corrupt { .. } | EngineError::Lost(_) | EngineError::Unsupported { .. } => ErrorCode::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_recognized_before_and_after_encoding() {
        let called = |items: &[Item<'static>]| Reply::Called(items.to_vec().into());
        let failures = [Reply::Error(ErrorReply::new(ErrorCode::Failed, "no")), called(&[Item::Error("ERR no")])];
        let others = [Reply::Absent, called(&[]), called(&[Item::Bytes(&[5; 99])]), called(&[Item::Array(1), Item::Error("ERR no")])];
        for (reply, is_failure) in failures.iter().zip([true; 2]).chain(others.iter().zip([false; 4])) {
            let mut frame = Vec::new();
            encode_reply(&mut frame, 7, reply);
            assert_eq!((is_error(reply), is_error_frame(&frame)), (is_failure, is_failure), "{reply:?}");
        }
    }
}
