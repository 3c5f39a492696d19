//! Whom a command answers: a connection, a native call, or the sender of a job. A `Responder` has no database.

use super::export::Wish;
use super::output::Output;
use super::stream::Arrived;
use crate::Redis;
use crate::client::Client;
use crate::stats::monitor::Giver;
use ringkv_acl::UserId;
use ringkv_base::time::Mono;
use ringkv_command::table::CommandSpec;
use ringkv_engine::EngineError;
use ringkv_keyspace::crossing::transaction::Stop;
use ringkv_keyspace::execution::run::storage_error;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_runtime::conn::move_behind;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::grant::Grant;
use ringkv_wire::call_id::CallId;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;

/// Why a command did not run. It has had no effect.
#[derive(Debug)]
pub(crate) enum SessionError {
    Failed(EngineError),
    /// A crossing command has failed.
    Stopped(Box<Stop>),
    /// The part that has its keys has no room.
    Refused(Box<str>),
    /// There is no memory for its reply of this length: see `gate`.
    NoRoom(usize),
    /// SWAPDB gave the client another database meanwhile, or its keys have moved. The command restarts.
    Swapped,
}

impl SessionError {
    /// The error reply, unless the command restarts.
    pub(crate) fn text(&self) -> Option<String> {
        match self {
            SessionError::Failed(error) => Some(storage_error(error)),
            SessionError::Stopped(stop) => Some(stop.text()),
            SessionError::Refused(text) => Some(text.to_string()),
            SessionError::NoRoom(bytes) => Some(Stop::NoRoom(*bytes).text()),
            SessionError::Swapped => None,
        }
    }
}

impl From<Stop> for SessionError {
    fn from(stop: Stop) -> SessionError {
        if let Stop::NoRoom(bytes) = stop { SessionError::NoRoom(bytes) } else { SessionError::Stopped(Box::new(stop)) }
    }
}

impl From<EngineError> for SessionError {
    fn from(error: EngineError) -> SessionError {
        SessionError::Failed(error)
    }
}

pub(crate) type Carried = Result<(), SessionError>;

/// A client, and the replies that it has not got yet. The port and the partition both write to it.
pub(crate) struct Responder {
    pub redis: Rc<Redis>,
    pub client: Rc<Client>,
    pub output: Output,
    /// The deadline of a native `call`. Blocking commands stop waiting then.
    pub deadline: Option<Mono>,
    /// The id of a native `call`, until its job is sent.
    pub call_id: Option<Box<CallId>>,
    pub export: Wish,
    /// The requests that have arrived while a reply was streamed.
    pub arrived: Option<Box<Arrived>>,
}

impl Responder {
    pub(crate) fn new(redis: Rc<Redis>, client: Rc<Client>) -> Responder {
        let output = Output::new(client.clone(), &redis.common.engine);
        Responder { redis, client, output, deadline: None, call_id: None, export: Wish::default(), arrived: None }
    }

    #[inline]
    pub(crate) fn answer(&mut self) -> Answer<'_> {
        self.output.answer()
    }

    #[inline]
    pub(crate) fn user(&self) -> UserId {
        self.client.about.borrow().user
    }

    pub(crate) fn grant(&self) -> Grant<'_> {
        self.redis.common.grant(self.user())
    }

    /// Writes a change into the audit log of the client's node.
    pub(crate) fn audit(&self, what: String) {
        if self.client.job.is_none() {
            self.grant().audit(self.client.about.borrow().address, what);
        }
    }

    /// Whether this core has a part of the client's database, and that is spread.
    pub(crate) fn is_in_spread(&self) -> bool {
        self.redis.databases.get(self.client.about.borrow().database).is_some_and(|database| database.is_spread())
    }

    /// Shows a command to the monitors, if there are any.
    #[inline]
    pub(crate) fn show(&self, row: &CommandSpec, args: Args<'_>) {
        if self.redis.monitors.is_on() {
            let number = self.client.about.borrow().database;
            self.redis.monitors.show(Giver::Client(&self.client), number, row, args);
        }
    }

    /// `add_replies` without a copy.
    pub(crate) fn take_replies(&mut self, mut replies: Vec<u8>) {
        move_behind(&mut self.output.bytes, &mut replies);
    }

    /// Returns their offset in the output.
    #[inline]
    pub(crate) fn add_replies(&mut self, replies: &[u8]) -> usize {
        let at = self.output.bytes.len();
        self.output.bytes.extend_from_slice(replies);
        at
    }

    /// Holds the answer back until no other leader can contradict what the command may have read or written.
    pub(crate) fn wait_for_all(&mut self) {
        self.output.depend_on(Receipt::of_shown(&self.redis.common.engine));
    }

    /// Waits until all that the client has done on this core is durable. A crash must not keep a later write without it.
    pub(crate) async fn settle_here(&mut self) -> Result<(), SessionError> {
        let engine = &self.redis.common.engine;
        if !self.output.is_all_durable(engine) {
            self.output.all_seen().fulfilled(engine).await?;
        }
        Ok(())
    }

    /// Whether the client would not notice a move to another core. One with unsent replies may not be reading them yet.
    pub(crate) fn can_move(&self) -> bool {
        let client = &self.client;
        let has_state = client.conn.is_listening() || client.about.borrow().is_monitor || !client.tally.watched.borrow().is_empty();
        !has_state && self.deadline.is_none() && self.output.bytes.is_empty() && client.is_quiet()
    }

    /// An empty job for another part.
    pub(crate) fn job(&self) -> Forwarded {
        let about = self.client.about.borrow();
        Forwarded {
            number: about.database,
            is_resp3: about.is_resp3,
            is_untouched: self.client.tally.is_no_touch.get(),
            sees_newest: !self.client.tally.watched.borrow().is_empty(),
            ..Forwarded::default()
        }
    }

    /// See `Redis::deliver_published`.
    #[inline]
    pub(crate) async fn deliver_published(&mut self) {
        if std::mem::take(&mut self.output.may_have_published) && self.redis.channels.is_owing() {
            self.redis.profiler.settle(&self.client.meter);
            Box::pin(self.redis.deliver_published(Some(&self.client.conn))).await;
        }
    }
}
