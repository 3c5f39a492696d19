//! A blocking command over several partitions, from its arrival until it blocks. It runs only when its ticket is called: see
//! `blocking::queues`.

use super::executor::{CommandRunner, Steps};
use crate::blocking::consumers::record_poll;
use crate::blocking::probes::{enqueue, with_permits};
use crate::blocking::queues::{READERS_MAX, Request, Ticket};
use crate::blocking::replies::{Reply, is_large, reply_stage};
use crate::blocking::wait::{Wish, signature_of, wishes_of};
use crate::session::responder::SessionError;
use ringkv_base::time::Mono;
use ringkv_command::blocking::fails_without_keys;
use ringkv_command::streams::Reading;
use ringkv_command::table::{Command, CommandSpec};
use ringkv_io::within;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::is_nothing;
use ringkv_runtime::flow::account::Lease;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;

/// What a command has come to without blocking.
pub(crate) enum Tried {
    /// Its reply is at this offset of the output, unless it is shared.
    Answered(usize),
    /// It has found nothing.
    Blocks,
    /// It has not run, because earlier clients are being served, or hold the room for its reply.
    Behind,
    /// Its client has gone, or its node has not answered an offer in time.
    Silent,
}

pub(crate) struct Queueing<'a, 'r> {
    pub executor: &'a mut CommandRunner<'r>,
    pub row: &'a CommandSpec,
    pub run: Command,
    /// The form that does not wait. Each `$` in it is replaced before the command blocks.
    pub asked: &'a mut OwnedArgs,
    /// The command has not blocked before.
    pub is_new: bool,
    /// The client's node has just accepted an offer.
    pub has_accepted: bool,
}

impl Queueing<'_, '_> {
    /// Returns a ticket if the command blocks. `had` is the ticket with which it has blocked before.
    pub(crate) async fn run(
        mut self,
        had: Option<Rc<Ticket>>,
        wishes: Vec<(Vec<u8>, Wish)>,
    ) -> Result<(Tried, Option<Rc<Ticket>>), SessionError> {
        let ticket = had.unwrap_or_else(|| self.arrive(wishes));
        let (redis, deadline) = (self.executor.redis.clone(), self.executor.deadline.unwrap_or(Mono(u64::MAX)));
        let mut needs_offer = !self.has_accepted && ticket.is_behind();
        loop {
            let decided = within(&redis.common.io, deadline, ticket.changed.until(|| ticket.is_called() || ticket.is_checked())).await;
            if let Some((receipt, reply)) = ticket.reply.take() {
                let at = self.executor.output.bytes.len();
                self.executor.output.depend_on(receipt);
                Box::pin(self.executor.add_shared_reply(reply)).await;
                return Ok((Tried::Answered(at.min(self.executor.output.bytes.len())), None));
            }
            if decided.is_none() {
                return Ok((Tried::Blocks, Some(ticket)));
            }
            if ticket.is_called() {
                match Box::pin(self.take_turn(&ticket, std::mem::replace(&mut needs_offer, true))).await? {
                    Tried::Blocks => {}
                    Tried::Behind => continue,
                    tried => return Ok((tried, None)),
                }
            }
            if ticket.is_checked() {
                return self.prepare_to_block(ticket).await;
            }
        }
    }

    fn enqueue(&self, wishes: Vec<(Vec<u8>, Wish)>, is_new: bool) -> Rc<Ticket> {
        let client = &self.executor.client;
        let (database, signature) = (client.about.borrow().database, signature_of(client, self.asked.args()));
        enqueue(&self.executor.redis, Request { database, wishes, signature, is_new })
    }

    fn arrive(&self, wishes: Vec<(Vec<u8>, Wish)>) -> Rc<Ticket> {
        let args = self.asked.args();
        let is_for_group = self.row.is_write && matches!(wishes.first(), Some((_, Wish::Group(_))));
        // Only the command itself reports its errors, reads a consumer's history, and has its keys tracked.
        let must_run = wishes.is_empty()
            || !is_for_group && fails_without_keys(self.run, args)
            || !self.row.is_write && self.executor.client.keeps_reads();
        let ticket = self.enqueue(wishes, self.is_new);
        if must_run || self.has_accepted {
            ticket.call();
        }
        ticket
    }

    /// Waits for the gates of the keys, and for as much room as their last reply took. Then it runs the command.
    async fn take_turn(&mut self, ticket: &Ticket, mut needs_offer: bool) -> Result<Tried, SessionError> {
        let (redis, mut permits, mut lease) = (self.executor.redis.clone(), Vec::new(), None);
        for queue in ticket.queues() {
            permits.push(queue.gate.take(if self.row.is_write { READERS_MAX } else { 1 }).await);
        }
        let (account, stage) = (&redis.common.admit.account, reply_stage(&redis));
        let bytes = ticket.queues().map(|queue| queue.reply_bytes.get()).fold(1, usize::max);
        if is_large(bytes) || self.row.is_write && account.is_full(stage) {
            lease = account.try_reserve(stage, bytes);
            if lease.is_none() {
                self.executor.output.give();
                (lease, needs_offer) = (Some(account.reserve(stage, bytes).await), true);
            }
        }
        with_permits(&redis.common.io, permits, self.try_once(ticket, needs_offer, lease)).await
    }

    async fn try_once(&mut self, ticket: &Ticket, needs_offer: bool, lease: Option<Lease>) -> Result<Tried, SessionError> {
        if needs_offer && self.row.is_write && !self.is_client_there().await {
            return Ok(Tried::Silent);
        }
        let (executor, began_at) = (&mut *self.executor, ticket.begin_try());
        // A try that finds nothing writes nothing, or it would raise the watches each time.
        let steps = [Step { run: Work::Waiting(self.run), args: self.asked.args() }];
        let client = executor.client.clone();
        let has_room = |bytes| !self.row.is_write || bytes <= client.allowance();
        let ran = executor.cross((&|| false, &has_room), Steps::Few(&steps), self.row.is_write, None).await?.unwrap_or_default();
        for queue in ticket.queues() {
            queue.reply_bytes.set(ran.replies.len());
        }
        if is_nothing(&ran.replies) {
            ticket.found_nothing(began_at);
            return Ok(Tried::Blocks);
        }
        if !executor.output.settle(ran.replies.len(), lease, || !self.row.is_write) {
            return Ok(Tried::Behind);
        }
        ticket.found(began_at, ran.receipt, || Reply::try_new(&executor.redis, ran.replies.clone()));
        Ok(Tried::Answered(executor.add_replies(&ran.replies)))
    }

    /// See `jobs::offers`.
    async fn is_client_there(&self) -> bool {
        let client = &self.executor.client;
        if let Some(job) = client.job.as_ref().filter(|job| job.takes_offers() && !client.conn.has_ended()) {
            let offer = job.offer();
            if within(&self.executor.redis.common.io, offer.lapses_at, offer.accepted()).await.is_none() {
                return false;
            }
        }
        !client.conn.has_ended()
    }

    /// Does what a reader of streams would have done by running: XREADGROUP records its consumer, and XREAD learns what `$` means.
    async fn prepare_to_block(self, ticket: Rc<Ticket>) -> Result<(Tried, Option<Rc<Ticket>>), SessionError> {
        self.executor.output.depend_on(ticket.seen());
        let args = self.asked.args();
        let reading = if args.is(0, "xread") || args.is(0, "xreadgroup") { Reading::parse(args).ok() } else { None };
        let Some(reading) = reading else { return Ok((Tried::Blocks, Some(ticket))) };
        if let Some(names) = reading.group.filter(|_| self.is_new && self.row.is_write) {
            if let Some(receipt) = record_poll(&self.executor.redis, &ticket, names).await {
                self.executor.output.depend_on(receipt);
                return Ok((Tried::Blocks, Some(ticket)));
            }
            let at = Box::pin(self.executor.run(&[Step { run: Work::Pure(self.run), args }], Some(args.bytes()))).await?;
            if !is_nothing(&self.executor.output.bytes[at..]) {
                return Ok((Tried::Answered(at), None));
            }
            self.executor.output.bytes.truncate(at);
        } else if reading.ids.iter().any(|id| id == b"$") {
            let mut words: OwnedArgs = args.first(args.len() - reading.ids.len()).iter().collect();
            for (key, id) in reading.keys.iter().zip(reading.ids.iter()) {
                let last = ticket.last_id(key).filter(|_| id == b"$").map(|last| last.text());
                words.push(last.as_ref().map_or(id, String::as_bytes));
            }
            *self.asked = words;
            // The old ticket keeps the queues and their watches until the new one is there.
            return Ok((Tried::Blocks, Some(self.enqueue(wishes_of(self.row, self.asked.args(), self.asked.args()), false))));
        }
        Ok((Tried::Blocks, Some(ticket)))
    }
}
