//! Sends a large reply in pieces, as fast as its client reads: see `ringkv_keyspace::readers::streamed`.
//!
//! In a cluster, the leader first gives such a read back, because the replies of a round keep their order. The session then sends it as a
//! job of its own, with the allowance `TAKES_PIECES`, and passes the pieces on. If that leader goes meanwhile, the next one runs the
//! read again. The client gets the rest of the new reply if that begins with what it has got. Otherwise the connection ends.

use super::output::End;
use super::responder::Responder;
use crate::client::{Port, Wants};
use crate::jobs::lanes::Sent;
use crate::jobs::{Cancel, Outcome, Unanswered};
use ringkv_base::checksum::Xxh3Default;
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_io::executor::signal::{Either, either};
use ringkv_keyspace::readers::moment::PIECE_BYTES;
use ringkv_keyspace::readers::streamed::{REPLY_END, StreamedRead, streamed_from};
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::{Account, Lease, Stage};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A client that takes no piece for this long is disconnected, as by `repl-timeout` of Redis.
const UNREAD_MAX: Duration = Duration::from_secs(60);
const CLIENT_GONE: &str = "ERR the client has gone, or does not read";
/// A read is repeated so often without a new byte for its client, each time after this pause.
const RESUMES_MAX: usize = 4;
const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// `Arrived` pays for so many bytes at a time.
const ARRIVED_STEP_BYTES: usize = 64 * 1024;

/// Input behind a streamed reply. Many clients write a whole pipeline before they read. So they would wait for the node, and it for them.
pub(crate) struct Arrived {
    bytes: Vec<u8>,
    /// What the reader has got of earlier replies. It counts until all requests have run, since each of them may be streamed too.
    passed_bytes: usize,
    /// The bytes take the place of a reply that the client has not read, so they pay as one.
    lease: Lease,
}

impl Arrived {
    pub(super) fn pass_on(&mut self) -> Vec<u8> {
        self.passed_bytes += self.bytes.len();
        std::mem::take(&mut self.bytes)
    }

    /// Takes input while there is room for it, and never returns. It is safe to cancel.
    async fn take_in(&mut self, account: &Account, conn: &Conn) -> Done {
        while !conn.take_in(&mut self.bytes, self.lease.bytes().saturating_sub(self.passed_bytes)).await {
            let held = self.passed_bytes + self.bytes.len();
            if held >= account.command_bytes() || !account.fits(Stage::Reply, held / 8 + ARRIVED_STEP_BYTES) {
                break;
            }
            self.lease.resize(held + ARRIVED_STEP_BYTES);
        }
        std::future::pending().await
    }
}

impl Responder {
    /// `send` for a piece of a reply. The client's next requests are received meanwhile.
    async fn send_piece(&mut self, piece: Vec<u8>) -> Done {
        let (account, conn) = (Rc::clone(&self.redis.common.admit.account), self.client.conn.clone());
        let fresh = || Box::new(Arrived { bytes: Vec::new(), passed_bytes: 0, lease: account.charge(Stage::Reply, 0) });
        let mut arrived = self.arrived.take().unwrap_or_else(fresh);
        let (Either::One(sent) | Either::Other(sent)) = either(send(self, piece), arrived.take_in(&account, &conn)).await;
        self.arrived = Some(arrived);
        sent
    }

    /// Whether the client can take the reply of this command in pieces. A snapshot tells of no misses, and tracks no keys.
    pub(crate) fn takes_pieces(&self, row: &CommandSpec) -> bool {
        let client = &self.client;
        row.has_flag(Flag::Streams)
            && self.deadline.is_none()
            && client.wants.get() == Wants::All
            && !client.keeps_reads()
            && !matches!(client.about.borrow().port, Port::Memcached { .. })
            && !self.redis.shared.events.borrow().contains('m')
    }

    /// Whether a leader is asked to stream a reply for which it has wanted so much room.
    pub(super) fn asks_for_pieces(&self, row: &CommandSpec, wanted: usize) -> bool {
        wanted >= streamed_from(&self.redis.common.admit.account) && self.takes_pieces(row)
    }

    /// Sends the reply of a read, and returns the offset of its end in the output. None: it cannot be streamed, and nothing was sent.
    pub(crate) async fn stream(&mut self, read: StreamedRead) -> Option<usize> {
        let conn = self.client.conn.clone();
        let len = match read.measure(&|| !conn.closed.get()).await {
            Ok(len) => len,
            Err(CommandError::Retry) => return None,
            Err(CommandError::Reply(text)) => {
                let at = self.output.bytes.len();
                self.output.answer().error(&text);
                return Some(at);
            }
        };
        let (redis, responder) = (self.redis.clone(), RefCell::new(Some(&mut *self)));
        let sent = read.send(len, async |piece| {
            let Some(lent) = responder.take() else { return false };
            let is_sent = lent.send_piece(piece).await.is_ok();
            // It stays away if the client has gone.
            responder.replace(is_sent.then_some(lent));
            is_sent
        });
        let sent = sent.await;
        let is_client_there = responder.into_inner().is_some();
        match sent {
            Ok(()) => self.output.bytes.extend_from_slice(REPLY_END),
            Err(CommandError::Reply(why)) if is_client_there => {
                redis.common.node.warn(&format!("a large reply has broken off: {why}"));
                self.output.end = Some(End::Broken);
            }
            Err(_) => self.drop_reader(),
        }
        Some(0)
    }

    /// Disconnects a client that has not taken a piece.
    fn drop_reader(&mut self) {
        self.output.end = Some(End::Broken);
        if self.client.job.is_none() {
            self.client.cut();
        }
    }

    /// Waits for a job with the allowance `TAKES_PIECES`, and passes its pieces on. They need nothing of the `reserved` room.
    pub(super) async fn relay(&mut self, mut sent: Rc<Sent>, reserved: &mut Option<Lease>) -> Outcome {
        let (io, mut passed) = (self.redis.common.io.clone(), Passed::default());
        let mut resumed = None;
        self.output.give();
        loop {
            sent.changed.until(|| sent.is_over() || sent.has_piece()).await;
            if let Some(piece) = sent.take_piece() {
                *reserved = None;
                if self.pass_on(&mut passed, piece).await.is_none() {
                    sent.cancel(Cancel::Gone);
                    return Err(Unanswered::Unknown);
                }
                continue;
            }
            match sent.outcome().await {
                outcome if passed.bytes == 0 => return outcome,
                Ok(answered) if answered.replies.bytes == REPLY_END => {
                    return passed.repeated.map_or(Ok(answered), |_| Err(Unanswered::Unknown));
                }
                // A leader without room for a stream sends the reply in one piece.
                Ok(mut answered) if matches!(passed.repeated, Some((0, _))) && answered.replies.bytes.ends_with(REPLY_END) => {
                    let mut rest = std::mem::take(&mut answered.replies.bytes);
                    (answered.replies.bytes, answered.replies.ends) = (rest.split_off(rest.len() - REPLY_END.len()), vec![REPLY_END.len()]);
                    let is_whole = self.pass_on(&mut passed, rest).await.is_some() && passed.repeated.is_none();
                    return if is_whole { Ok(answered) } else { Err(Unanswered::Unknown) };
                }
                _ => {}
            }
            resumed.take_if(|(bytes, _)| *bytes < passed.bytes);
            let (_, tries) = resumed.get_or_insert((passed.bytes, 0));
            *tries += 1;
            if *tries > RESUMES_MAX {
                return Err(Unanswered::Unknown);
            }
            io.sleep(RESUME_PAUSE).await;
            passed.repeated = Some(Default::default());
            let job = sent.job(io.now());
            sent = self.lanes().send(job.pinned_group().unwrap_or_else(|| self.redis.group_for(&job.commands)), job);
        }
    }

    /// None: the client has gone, or the reply differs from what it has got.
    async fn pass_on(&mut self, passed: &mut Passed, mut piece: Vec<u8>) -> Option<()> {
        passed.keep_new(&mut piece)?;
        let is_sent = piece.is_empty() || Box::pin(self.send_piece(piece)).await.is_ok();
        if !is_sent {
            self.drop_reader();
        }
        is_sent.then_some(())
    }
}

/// What a client has got of a reply.
#[derive(Default)]
struct Passed {
    bytes: usize,
    hasher: Xxh3Default,
    /// What another run of the read has given, until that is as much.
    repeated: Option<(usize, Xxh3Default)>,
}

impl Passed {
    /// Cuts off what the client has got already. None: that was different.
    fn keep_new(&mut self, piece: &mut Vec<u8>) -> Option<()> {
        if let Some((bytes, hasher)) = &mut self.repeated {
            let known = piece.len().min(self.bytes - *bytes);
            hasher.update(piece.drain(..known).as_slice());
            *bytes += known;
            if *bytes == self.bytes {
                (hasher.digest128() == self.hasher.digest128()).then_some(())?;
                self.repeated = None;
            }
        }
        self.hasher.update(piece);
        self.bytes += piece.len();
        Some(())
    }
}

/// Sends bytes, and waits until few are left unread.
pub(super) async fn send(responder: &mut Responder, bytes: Vec<u8>) -> Done {
    if let Some(job) = &responder.client.job {
        return if job.send_piece(bytes).await { Ok(()) } else { Err(CLIENT_GONE.into()) };
    }
    responder.take_replies(bytes);
    responder.output.give();
    let (conn, io) = (&responder.client.conn, &responder.redis.common.io);
    // The connection is not idle.
    conn.has_heard.set(true);
    let has_room = io.within(UNREAD_MAX, conn.drained.until(|| conn.closed.get() || conn.out_bytes() <= PIECE_BYTES)).await.is_some();
    if has_room && !conn.closed.get() { Ok(()) } else { Err(CLIENT_GONE.into()) }
}
