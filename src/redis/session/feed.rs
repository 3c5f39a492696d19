//! The command `FEED` and the stream `__feed__` in a session: rights, and watching the client while it waits. See `crate::feed`.

use super::dispatch::Dispatcher;
use super::output::End;
use super::responder::Responder;
use crate::feed::NO_ANSWER;
use crate::feed::serve::check_size;
use crate::feed::stream::{FeedReader, Query, Start, is_transient};
use crate::partition::blocking::FOREVER;
use crate::server::clients::line_of;
use ringkv_acl::commands::row_named;
use ringkv_acl::rights;
use ringkv_acl::selector::AclRequest;
use ringkv_base::time::Mono;
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::CommandSpec;
use ringkv_io::executor::signal::{Either, either, race};
use ringkv_io::within;
use ringkv_runtime::grant::{Asker, shown};
use ringkv_wire::resp::Args;
use std::sync::Arc;
use std::time::Duration;

/// A native call stops blocking at its deadline. The last reply of the first host may take this long on top.
const WAY_BACK: Duration = Duration::from_secs(1);

/// The words of FEED that change the feed, or the cluster's link to a mirror or an archive.
const AUDITED: [&str; 8] = ["on", "off", "fence", "load", "follow", "promote", "inherit", "forget"];

fn feed_request(args: Args<'_>) -> AclRequest<'_> {
    AclRequest { row: row_named("feed"), args: args.first(1), namespace: None, right: &rights::FEED }
}

impl Responder {
    fn feed_reader(&self) -> FeedReader {
        FeedReader::new(&self.redis, &self.client.conn, self.client.about.borrow().is_resp3)
    }

    /// The stream shows the past of all keys. A strict namespace may be made during a read, so this is called before and after it.
    fn check_feed_reader(&self, args: Args<'_>) -> Done {
        let (grant, request) = (self.grant(), feed_request(args));
        let Err(denial) = grant.check(request) else { return Ok(()) };
        let (client, from) = (&line_of(&self.client, &self.redis), Some(self.client.about.borrow().address));
        let asker = Asker { context: "toplevel", client, from, operation: None };
        Err(format!("NOPERM {}", grant.deny(request, denial, asker)).into())
    }

    /// FEED.
    pub(super) async fn feed(&mut self, args: Args<'_>) {
        if let Err(CommandError::Reply(text)) = self.run_feed(args).await {
            self.answer().error(&text);
        }
        if self.client.job.is_some() {
            self.wait_for_all();
        }
    }

    async fn run_feed(&mut self, args: Args<'_>) -> Done {
        check_size(args)?;
        self.output.give();
        let (mut reader, until) = (self.feed_reader(), self.deadline.unwrap_or(FOREVER));
        self.client.conn.begin_request();
        let reply = within(&self.redis.common.io, until, reader.fetch(Arc::new(args.to_owned()))).await;
        self.client.conn.end_request();
        if AUDITED.iter().any(|word| args.is(1, word)) {
            let outcome = if matches!(reply, Some(Ok(_))) { "" } else { " (answered with an error)" };
            self.audit(Vec::from_iter(args.iter().map(shown)).join(" ") + outcome);
        }
        self.check_feed_reader(args)?;
        match &reply.ok_or(NO_ANSWER)??[..] {
            [] => self.answer().ok(),
            bytes => {
                self.answer().bulk(bytes);
                self.output.cover(bytes.len(), reader.lease);
            }
        }
        Ok(())
    }
}

impl Dispatcher {
    /// For a command of which `Redis::needs_session` holds. False: it runs as usual.
    pub(super) async fn answer_in_session(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        // In a transaction, the partition decides whether the key is an ordinary one.
        if self.transaction.is_open() || !self.access.has_databases_elsewhere && !self.redis.has_feed() {
            return false;
        }
        self.responder.output.give();
        let mut reader = self.responder.feed_reader();
        match self.read_feed(&mut reader, args).await.and_then(|()| self.responder.check_feed_reader(args)) {
            Ok(()) => {
                self.responder.output.cover(reader.out.len(), reader.lease);
                self.responder.take_replies(reader.out);
            }
            Err(CommandError::Reply(text)) => {
                if !reader.has_feed && (text.starts_with("NOFEED") || is_transient(&text) && !self.redis.has_feed()) {
                    return false;
                }
                self.answer().error(&text);
            }
            Err(_) => unreachable!("it uses no partition"),
        }
        self.responder.show(row, args);
        true
    }

    /// Leaves the reply in `reader`.
    async fn read_feed(&mut self, reader: &mut FeedReader, args: Args<'_>) -> Done {
        let (io, client, deadline) = (self.redis.common.io.clone(), self.client.clone(), self.responder.deadline);
        let is_reader = self.responder.grant().check(feed_request(args)).is_ok();
        let reading = async {
            match Query::parse(args) {
                // The request may be right for an ordinary key.
                _ if !is_reader => {
                    return reader
                        .status()
                        .await
                        .map_err(CommandError::from)
                        .and_then(|_| self.responder.check_feed_reader(args))
                        .and(Err(NO_ANSWER.into()));
                }
                Err(error) => return reader.status().await.map_err(CommandError::from).and(Err(error)),
                Ok(Query::Info) => reader.info().await?,
                Ok(Query::Range { start, end, count }) => reader.range(start, end, count).await?,
                Ok(Query::Read { start, count, block }) => {
                    let until = block.map(|seconds| self.blocking.end_of_wait(io.now(), seconds).min(deadline.unwrap_or(FOREVER)));
                    let start = reader.pin(start).await?;
                    let Some(until) = until else { return Ok(reader.read(start, count, io.now()).await?) };
                    self.block_on_feed(reader, start, count, until).await?;
                }
            }
            Ok(())
        };
        client.conn.begin_request();
        let done = within(&io, deadline.map_or(FOREVER, |deadline| deadline.plus(WAY_BACK)), reading).await;
        client.conn.end_request();
        if client.is_waiting.take() {
            client.asked.set(io.now());
            client.begin_answer();
        }
        done.ok_or(NO_ANSWER)?
    }

    /// Waits as a blocked client, which may leave or be unblocked.
    async fn block_on_feed(&mut self, reader: &mut FeedReader, start: Start, count: usize, until: Mono) -> Done {
        let (client, common) = (self.client.clone(), self.redis.common.clone());
        let _counted = self.redis.feed.blocked.clone();
        client.unblocked.set(None);
        client.is_waiting.set(true);
        self.responder.output.end_answer(false);
        self.responder.output.give();
        let gone = race(self.blocking.behind.take_in(&common, &client.conn), client.conn.drained.until(|| client.conn.closed.get()));
        let interrupted = race(gone, client.woken.until(|| client.unblocked.get().is_some()));
        if let Either::One(done) = either(reader.read(start, count, until), interrupted).await {
            return Ok(done?);
        }
        reader.out.clear();
        match client.unblocked.take() {
            Some(true) => return Err("UNBLOCKED client unblocked via CLIENT UNBLOCK".into()),
            Some(false) => reader.answer().null_array(),
            None => self.responder.output.end = Some(End::Done),
        }
        Ok(())
    }
}
