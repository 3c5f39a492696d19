//! The answers that a session has made but not yet handed to its `Client`, and what they wait for.

use crate::client::Client;
use ringkv_command::table::Action;
use ringkv_engine::Engine;
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::rc::Rc;

/// Answers are handed over once they have this many bytes, even if more requests are waiting.
const GATHERED_BYTES_MAX: usize = 64 * 1024;

/// Why a session ends on this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The connection closes after the pending answers are sent.
    Done,
    /// The same, and the client may still be sending.
    Refused,
    /// The connection closes at once.
    Broken,
    /// The connection moves to this core.
    Moves(usize),
}

/// A command writes with `answer` and names the commits that it saw with `depend_on`. Later `give` hands all of it to the client.
pub(crate) struct Output {
    pub client: Rc<Client>,
    pub bytes: Vec<u8>,
    /// The bytes must not be sent before this receipt is fulfilled.
    pub needed: Receipt,
    /// The combined receipt of all answers that were already handed over.
    seen: Receipt,
    /// The receipt of all that was committed before the session began.
    earlier: Receipt,
    /// The offset in `bytes` of the running command's answer.
    pub begun: usize,
    /// The part of the core's account that large answers in `bytes` hold.
    pub reservations: Vec<Lease>,
    /// Set if the session ends after the running command.
    pub end: Option<End>,
    /// A command may have published a message since the last `Session::deliver_published`.
    pub may_have_published: bool,
    /// The transaction of a native call takes its reply out of `bytes` at the end, so nothing is handed over.
    pub is_kept: bool,
}

impl Output {
    pub(crate) fn new(client: Rc<Client>, engine: &Engine) -> Output {
        // The client may have written on this core in an earlier session.
        let earlier = Receipt::of_all(engine);
        Output {
            client,
            bytes: Vec::new(),
            needed: Receipt::FULFILLED,
            seen: Receipt::FULFILLED,
            earlier,
            begun: 0,
            reservations: Vec::new(),
            end: None,
            may_have_published: false,
            is_kept: false,
        }
    }

    /// A writer for the next answer, in the client's version of RESP.
    #[inline]
    pub(crate) fn answer(&mut self) -> Answer<'_> {
        let is_resp3 = self.client.about.borrow().is_resp3;
        Answer { out: &mut self.bytes, is_resp3 }
    }

    /// Holds the answers back until this receipt is fulfilled, too.
    #[inline]
    pub(crate) fn depend_on(&mut self, receipt: Receipt) {
        self.needed = self.needed.and(receipt);
    }

    /// Whether all that the client has read or written so far is durable.
    #[inline]
    pub(crate) fn is_all_durable(&self, engine: &Engine) -> bool {
        self.all_seen().is_fulfilled(engine)
    }

    /// Hands the answers to the client, which sends them when their receipt is fulfilled.
    pub(crate) fn give(&mut self) {
        if self.is_kept {
            return;
        }
        self.client.give(self.needed, &mut self.bytes);
        if !self.client.conn.may_keep_buffer(self.bytes.capacity()) {
            self.bytes = Vec::new();
        }
        self.seen = self.seen.and(self.needed);
        self.needed = Receipt::FULFILLED;
        self.begun = 0;
        if !self.reservations.is_empty() {
            // The connection accounts for this memory from now on.
            self.client.conn.recount();
            self.reservations.clear();
        }
    }

    /// The receipt of all that the client has read or written so far.
    #[inline]
    pub(crate) fn all_seen(&self) -> Receipt {
        self.earlier.and(self.all_needed())
    }

    /// The receipt of all answers of this session, which a message must not overtake.
    #[inline]
    pub(crate) fn all_needed(&self) -> Receipt {
        self.seen.and(self.needed)
    }

    /// Called after a command. Hands the answers over if they are many or the session ends, and says whether it ends.
    pub(crate) async fn end_or_give(&mut self) -> Option<End> {
        if self.end.is_some() {
            self.give();
            return self.end;
        }
        if self.bytes.len() >= GATHERED_BYTES_MAX {
            self.give();
            self.client.room().await;
        }
        self.client.conn.closed.get().then_some(End::Broken)
    }

    /// Called when an answer is complete, or before a command blocks. Appends the push messages that arrived while the command ran.
    #[inline]
    pub(crate) fn end_answer(&mut self, is_in_transaction: bool) {
        let (receipt, mut pushed) = self.client.end_answer();
        self.depend_on(receipt);
        self.bytes.append(&mut pushed);
        // CLIENT CACHING applies to the one command or transaction that follows it.
        if self.client.names_kept.get()
            && !is_in_transaction
            && self.client.last_command.get().is_none_or(|row| row.action != Action::ClientCaching)
        {
            self.client.names_kept.set(false);
        }
    }
}
