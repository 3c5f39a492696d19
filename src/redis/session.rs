//! One connection of the Redis port. The session reads requests, runs them one after the other, and answers in the same order.
//!
//! A session runs on the core that owns its database. The connection moves to another core when the client selects a database there. For a
//! spread database, see `partition::routing`. In a cluster it stays where it is, and sends jobs (`plan`, `forward`).

pub(crate) mod accept;
pub(crate) mod access;
mod bundle;
mod caching;
pub mod call;
mod cluster_view;
pub(crate) mod cut;
mod dispatch;
mod export;
mod far;
mod feed;
mod forward;
pub mod gate;
mod limits;
mod login;
mod merging;
pub(crate) mod messages;
mod moved;
mod moving;
mod near;
mod operate;
pub(crate) mod output;
mod own;
mod plan;
mod publishing;
mod replica_port;
pub(crate) mod responder;
mod room;
mod round_size;
mod scatter;
pub(crate) mod scripting;
mod sentinel;
pub(crate) mod spooling;
mod stream;
mod users;
mod woken;

use crate::Redis;
use crate::client::Client;
use crate::partition::blocking::Behind;
use crate::partition::executor::CommandRunner;
use bundle::Pipeline;
use dispatch::Dispatcher;
pub use dispatch::leaves_namespace;
use output::End;
use ringkv_io::{Io, Socket};
use ringkv_keyspace::figures::Count;
use ringkv_runtime::flow::account::Lease;
use ringkv_wire::command::{ErrorCode, ErrorReply, Reply};
use ringkv_wire::frame::hello_id;
use ringkv_wire::native::encode_reply;
use ringkv_wire::resp::RequestReader;
use scripting::yield_between_scripts;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

/// After a protocol error, input is drained for at most 10 s, or until the client is silent for 100 ms.
const LISTEN_ON_MAX: Duration = Duration::from_secs(10);
const LISTEN_ON_PAUSE: Duration = Duration::from_millis(100);

/// Drains the client's input after a protocol error. Closing a socket with unread bytes resets it, and the client would miss the error.
async fn listen_on(io: &Io, socket: &Socket) {
    let until = io.now().plus(LISTEN_ON_MAX);
    while io.now() < until
        && let Some(Ok(Some(_))) = io.within(LISTEN_ON_PAUSE, io.receive_chunk(socket)).await
    {}
}

/// The future of `handle` is moved for each command, so it must stay small. Rare waits are boxed for that reason.
const HANDLED_BYTES_MAX: usize = 1280;

#[inline(always)]
fn small<F>(handled: F) -> F {
    debug_assert!(size_of::<F>() <= HANDLED_BYTES_MAX, "{} bytes", size_of::<F>());
    handled
}

/// One connection on one core. `read` is its loop: it runs requests in bundles or rounds, and gives any other to the dispatcher.
struct Session {
    redis: Rc<Redis>,
    client: Rc<Client>,
    dispatcher: Dispatcher,
    pipeline: Pipeline,
    round: plan::Round,
    /// Pays for pipelined requests that were received ahead.
    read_ahead: Option<Lease>,
    owed: limits::Owed,
}

impl Session {
    /// Fails as `Dispatcher::open` does.
    async fn open(redis: Rc<Redis>, client: Rc<Client>) -> Result<Session, u16> {
        let dispatcher = Dispatcher::open(redis.clone(), client.clone()).await?;
        let names = client.about.borrow().all_names();
        for (kind, name) in &names {
            redis.channels.listen_to(&client, *kind, name);
        }
        redis.tracking.void_after_move(&client);
        let is_monitor = client.about.borrow().is_monitor;
        redis.monitors.set(&client, is_monitor);
        let (pipeline, round, owed) = Default::default();
        Ok(Session { redis, client, dispatcher, pipeline, round, read_ahead: None, owed })
    }

    async fn read(&mut self, socket: &Socket, reader: &mut RequestReader) -> End {
        let mut prefetched = 0;
        loop {
            loop {
                if self.redis.common.users.has_meters() && !Box::pin(self.await_turn(reader.rest().len())).await {
                    return End::Broken;
                }
                let is_far =
                    self.dispatcher.access.has_databases_elsewhere && !reader.rest().is_empty() && self.dispatcher.blocking.again.is_none();
                if is_far && let Some(count) = self.run_ahead(reader).await {
                    self.end_batch(reader, count);
                    self.client.take_turns(count).await;
                    match self.dispatcher.responder.output.end_or_give().await {
                        Some(end) => return end,
                        None => continue,
                    }
                }
                let is_spread = self.dispatcher.selected.as_ref().is_some_and(|selected| selected.database.is_spread());
                if (self.dispatcher.access.is_merging() || self.dispatcher.access.shows_slots || is_spread && self.is_due(reader))
                    && let Some(end) = Box::pin(self.ask_ahead(reader)).await
                {
                    return end;
                }
                let again = self.dispatcher.blocking.again.take();
                self.dispatcher.blocking.resumed = again.as_ref().map(|again| again.until);
                if let (None, Some(selected)) = (&again, &mut self.dispatcher.selected) {
                    prefetched = self.pipeline.prefetch(&selected.database, reader, prefetched);
                    let runner = &mut CommandRunner::new(&mut self.dispatcher.responder, selected);
                    let count = self.round.size.commands_max.map_or(prefetched + 1, |commands_max| commands_max.min(prefetched + 1));
                    let bundled = self.pipeline.run_bundle(runner, &self.dispatcher.access, &self.dispatcher.transaction, reader, count);
                    if bundled > 0 {
                        prefetched = prefetched + 1 - bundled;
                        self.end_batch(reader, bundled);
                        self.client.take_turns(bundled).await;
                        if let Some(end) = self.dispatcher.responder.output.end_or_give().await {
                            return end;
                        }
                        continue;
                    }
                }
                reader.is_stranger = !self.client.about.borrow().is_known;
                self.client.tally.input_bytes.set(reader.rest().len());
                match again.as_ref().map_or_else(|| reader.next_request(), |again| Ok(Some(again.words.args()))) {
                    Ok(Some(args)) => {
                        small(self.dispatcher.handle(&mut self.pipeline.last_row, args)).await;
                        self.end_batch(reader, 1);
                        self.take_input_behind(reader);
                        self.take_turns().await;
                    }
                    Ok(None) => break,
                    Err(error) => return self.refuse_protocol(socket, error.0).await,
                }
                if let Some(end) = self.dispatcher.responder.output.end_or_give().await {
                    return end;
                }
            }
            if let Some(end) = self.end_input(reader).await {
                return end;
            }
            if let Err(end) = self.receive(socket, reader).await {
                return end;
            }
        }
    }

    #[inline(always)]
    fn end_batch(&mut self, reader: &mut RequestReader, requests: usize) {
        self.owed.requests += requests as u64;
        self.release_input(reader);
    }

    /// Called when all complete requests have run. It waits until there is room for more.
    #[inline]
    async fn end_input(&mut self, reader: &RequestReader) -> Option<End> {
        if self.refuses_native(reader.rest()) {
            return Some(End::Done);
        }
        self.dispatcher.responder.deliver_published().await;
        self.redis.profiler.settle(&self.client.meter);
        self.dispatcher.responder.output.give();
        self.dispatcher.responder.arrived = None;
        self.redis.common.io.expect_value(reader.unfinished());
        self.client.room().await;
        if !self.is_input_free(reader) {
            Box::pin(self.reserve_input(reader)).await;
        }
        self.read_ahead = None;
        self.client.conn.closed.get().then_some(End::Broken)
    }

    /// Passes on what has arrived while a command blocked. If the command restarts here, that stays under the bound of `Behind`.
    #[inline]
    fn take_input_behind(&mut self, reader: &mut RequestReader) {
        if self.dispatcher.blocking.again.is_none() || self.dispatcher.responder.output.end.is_some() {
            let Behind { bytes, .. } = std::mem::take(&mut self.dispatcher.blocking.behind);
            if !bytes.is_empty() {
                self.redis.figures.add(Count::BytesIn, bytes.len() as u64);
                reader.feed(&self.client.commands_of(&bytes));
            }
            if let Some(arrived) = &mut self.dispatcher.responder.arrived {
                let bytes = arrived.pass_on();
                if !bytes.is_empty() {
                    self.redis.figures.add(Count::BytesIn, bytes.len() as u64);
                    reader.feed(&bytes);
                }
            }
        }
    }

    /// Answers a request that is not valid RESP. The session ends, because it cannot find the start of the next request.
    async fn refuse_protocol(&mut self, socket: &Socket, why: impl Display) -> End {
        self.dispatcher.answer().error(&format!("ERR Protocol error: {why}"));
        self.dispatcher.responder.output.give();
        listen_on(&self.redis.common.io, socket).await;
        End::Done
    }

    /// Whether the client of a spread database is to move to another core now, or its next commands are to be scattered.
    #[inline(never)]
    fn is_due(&mut self, reader: &RequestReader) -> bool {
        self.dispatcher.blocking.again.is_none() && (self.next_core().is_some() || self.plan_round(reader))
    }

    /// Runs the next requests of a client whose database lies elsewhere, and returns how many they were. None: the next needs `handle`.
    async fn run_ahead(&mut self, reader: &mut RequestReader) -> Option<usize> {
        if reader.rest()[0].is_ascii_alphabetic() && self.client.about.borrow().is_known {
            plan::spell_out(reader);
        }
        if let Some(lanes) = &self.redis.lanes {
            lanes.on_request(&mut self.dispatcher.writer);
        }
        let group = self.group_of_read(reader);
        let mut count = group.and_then(|group| self.read_here(reader, group));
        if let Some(group) = group.filter(|_| count.is_none() && self.client.about.borrow().reads_anywhere) {
            count = match self.read_own_replica(reader, group) {
                None => Box::pin(self.read_nearest(reader, group)).await,
                count => count,
            };
        }
        if count.is_none() && self.plan_round(reader) {
            count = Some(self.scatter(reader).await);
        }
        count
    }

    fn next_core(&self) -> Option<u16> {
        self.dispatcher
            .selected
            .as_ref()?
            .habit
            .wanted
            .filter(|_| !self.dispatcher.transaction.is_open() && self.dispatcher.responder.can_move())
    }

    /// Runs the next pipelined commands concurrently, for a client whose keys are in a namespace or a spread database.
    async fn ask_ahead(&mut self, reader: &mut RequestReader) -> Option<End> {
        if self.dispatcher.access.shows_slots {
            return self.look_for_database().await;
        }
        if self.dispatcher.access.is_merging() {
            return Box::pin(self.merge_ahead(reader)).await;
        }
        if let Some(core) = self.next_core() {
            return Some(End::Moves(core.into()));
        }
        loop {
            let count = self.scatter(reader).await;
            self.end_batch(reader, count);
            self.client.take_turns(count).await;
            let end = self.dispatcher.responder.output.end_or_give().await;
            if end.is_some() || self.is_limited() || !self.plan_round(reader) {
                return end;
            }
        }
    }

    /// Called after a command that ran outside a bundle. Yields to other clients now and then.
    async fn take_turns(&self) {
        self.client.take_turns(1).await;
        yield_between_scripts(&self.redis.common.io, self.pipeline.last_row).await;
    }

    async fn receive(&mut self, socket: &Socket, reader: &mut RequestReader) -> Result<(), End> {
        let bytes = {
            let chunk = self.redis.common.io.receive_chunk(socket).await.map_err(|_| End::Broken)?.ok_or(End::Done)?;
            reader.feed(&self.client.commands_of(&chunk));
            chunk.len()
        };
        self.client.conn.awaits_input.set(false);
        // Reading ahead would pass the reservation of a large request.
        if self.dispatcher.access.has_databases_elsewhere && reader.unfinished() <= plan::BYTES_MAX {
            self.read_ahead(reader).await;
        }
        self.owed.bytes += bytes as u64;
        let (redis, client) = (&self.redis, &self.client);
        client.conn.has_heard.set(true);
        client.asked.set(redis.common.io.now());
        redis.figures.add(Count::BytesIn, bytes as u64);
        redis.port.sampler.note(client, reader);
        client.meter.begin(redis.common.io.now());
        Ok(())
    }

    /// If the input is a hello of the native protocol, answers in that protocol that this is the wrong port, and returns true.
    fn refuses_native(&mut self, said: &[u8]) -> bool {
        let Some(id) = hello_id(said) else { return false };
        let why = format!("this port is for Redis clients; connect to port {}", self.redis.common.node.port());
        encode_reply(&mut self.dispatcher.responder.output.bytes, id, &Reply::Error(ErrorReply::new(ErrorCode::BadRequest, &why)));
        self.dispatcher.responder.output.give();
        true
    }
}
