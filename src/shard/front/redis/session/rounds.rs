//! The input of a client that another node relays. Its requests arrive in rounds (`wire::relay`). Their writes are noted for the next
//! leader (`relayed`), and the node is told where a request waits.

use super::Session;
use super::blocking::FOREVER;
use super::executor::CommandRunner;
use super::output::End;
use super::transaction::Transaction;
use crate::front::redis::client::{About, Port};
use crate::front::redis::relayed::{Progress, Relayed, progress_of};
use crate::front::shard::Shard;
use ringkv_base::limits::ROUND_NOTE_MS;
use ringkv_base::time::Mono;
use ringkv_io::SocketAddr;
use ringkv_peers::stream::Stream;
use ringkv_wire::relay::{Introduction, Reply, Wait};
use ringkv_wire::resp::{Args, RequestReader};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// How often the mark of a waiting request is renewed. A round with a recent mark can be repeated, however old it is.
const MARK_EVERY: Duration = Duration::from_millis(ROUND_NOTE_MS / 5);

/// A request of the first round that was waiting at an earlier leader.
struct Resumed {
    /// How many requests come before it.
    request: u64,
    until: Mono,
}

impl Resumed {
    fn new(wait: &Wait, now: Mono) -> Resumed {
        Resumed { request: wait.request, until: wait.left_ms.map_or(FOREVER, |ms| now.plus(Duration::from_millis(ms))) }
    }
}

/// Where the requests of a relayed client come from.
pub(super) struct Rounds {
    pub line: Stream,
    pub relayed: Rc<Relayed>,
    /// How far earlier leaders got with the first round. It is taken when that round arrives.
    first: Option<Progress>,
    /// A native call blocks no longer than this.
    patience: Option<Duration>,
    resumed: Option<Resumed>,
}

impl Rounds {
    /// Answers a node that introduces a client. Returns `None` if the client cannot continue.
    pub(super) async fn welcome(shard: &Shard, line: Stream, client: &Introduction, term: u64) -> Option<(About, Rounds)> {
        let Ok(Some(progress)) = progress_of(&shard.common.engine, client).await else {
            line.send(|out| Reply::Bye.put(out)).await;
            return None;
        };
        line.send(|out| Reply::Welcome { term, kept: progress.answers.len() as u64 }.put(out)).await?;
        let address = client.address.parse().unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)));
        let port = client.slots_node.map_or(Port::Redis, |node| Port::Slots { node });
        let about = About { port, ..About::new(shard.redis.clients.next_id(), address, shard.common.io.now()).with_state(&progress.state) };
        let patience = (client.patience_ms > 0).then(|| Duration::from_millis(client.patience_ms.into()));
        let resumed = client.wait.as_ref().map(|wait| Resumed::new(wait, shard.common.io.now()));
        let relayed = Rc::new(Relayed::new(client, progress.requests));
        Some((about, Rounds { line, relayed, first: Some(progress), patience, resumed }))
    }

    /// Ends the current round, receives the next one, and returns its size in bytes.
    pub(super) async fn next_round(
        &mut self,
        executor: &mut CommandRunner,
        transaction: &mut Transaction,
        reader: &mut RequestReader,
    ) -> Result<usize, End> {
        if self.first.is_none() {
            executor.client.tell_node(&Reply::End { unfinished: reader.rest().len() as u64, state: executor.client.state() });
        }
        let bytes = self.line.receive().await.ok_or(End::Broken)?;
        reader.feed(bytes);
        executor.deadline = self.patience.map(|patience| executor.redis.common.io.now().plus(patience));
        match self.first.take() {
            None => {
                self.relayed.next_round();
                self.resumed = None;
            }
            Some(Progress { requests, state, answers }) => {
                for _ in 0..requests {
                    reader.next_request().ok().flatten().ok_or(End::Broken)?;
                }
                executor.output.bytes = answers;
                if state.is_in_multi {
                    transaction.queue.get_or_insert_default().queued.is_void = true;
                    executor.client.queued.set(Some(0));
                }
            }
        }
        Ok(bytes.len())
    }
}

impl Session {
    /// Called between two requests. Marks stand here until the next request is through.
    ///
    /// There are none inside a transaction: another leader has to run it from MULTI on. A request that restarts keeps its place.
    pub(super) fn place_marks(&mut self, rounds: &Rounds, reader: &RequestReader) {
        if self.blocking.again.is_none() {
            self.executor.output.begun = self.executor.output.bytes.len();
            rounds.relayed.place_marks((!self.transaction.is_open()).then(|| reader.rest().len()));
        }
    }

    /// Called after a request that has waited. The node learns that the wait is over before the next request runs, because it counts the
    /// leaders that are lost under a request.
    pub(super) async fn tell_end_of_wait(&mut self) {
        self.executor.output.give();
        let (client, conn) = (&self.client, &self.client.conn);
        conn.drained.until(|| conn.closed.get() || client.is_quiet() && !conn.is_sending()).await;
    }

    /// `handle` for a relayed client. A write must be noted for the next leader in the same turn: with its answer, or as in doubt.
    pub(super) async fn handle_relayed(&mut self, rounds: &mut Rounds, args: Args<'_>) {
        if let Some(resumed) = rounds.resumed.take_if(|resumed| resumed.request == rounds.relayed.requests()) {
            self.blocking.resumed = Some(resumed.until);
        }
        let (redis, client) = (self.redis.clone(), self.client.clone());
        let mut has_written = false;
        {
            let mut handled = pin!(self.handle(args));
            poll_fn(|context| {
                let before = redis.common.engine.last();
                let polled = handled.as_mut().poll(context);
                // A blocked command notes its own answer when it is served.
                if redis.common.engine.last() != before && !(polled.is_pending() && client.is_served.get()) {
                    has_written = true;
                    client.note_doubt();
                }
                // A command that blocks has at most created its consumer, so it may run again.
                if client.is_waiting.get() && std::mem::take(&mut has_written) {
                    client.note_answers(0, &[]);
                }
                polled
            })
            .await;
        }
        client.is_served.set(false);
        if self.blocking.again.is_none() && self.executor.output.end.is_none() {
            self.executor.output.note_requests(1, has_written);
        }
    }
}

/// The running request while it waits, as the node of a relayed client is told of it. Other clients have no marks.
#[derive(Clone, Copy)]
pub(super) struct Waiting<'a> {
    pub until: Mono,
    /// Another leader runs these in the request's place.
    pub words: Option<Args<'a>>,
}

impl Waiting<'_> {
    /// The answers of earlier requests must have been given.
    pub(super) fn mark(self, executor: &CommandRunner) {
        executor.client.job.iter().for_each(|job| job.apply_cancel());
        let Some(relayed) = &executor.client.relayed else { return };
        let left = self.until.since(executor.redis.common.io.now());
        let left_ms = (self.until < FOREVER).then(|| left.as_nanos().div_ceil(1_000_000) as u64);
        let words = self.words.iter().flat_map(Args::iter).map(<[u8]>::to_vec).collect();
        relayed.has_waited.set(true);
        // The ids for `$` may come from entries that are not committed yet.
        executor.client.mark(executor.output.all_seen(), Some(Wait { request: relayed.requests(), left_ms, words }));
    }

    /// Renews the mark until the client is served. It never returns.
    pub(super) async fn keep_marking(self, executor: &CommandRunner) {
        if let Some(job) = &executor.client.job {
            job.keep_telling_wait(executor.output.all_seen(), self.until, self.words).await;
        }
        while executor.client.relayed.is_some() {
            executor.redis.common.io.sleep(MARK_EVERY).await;
            if !executor.client.is_served.get() {
                self.mark(executor);
            }
        }
        pending().await
    }
}
