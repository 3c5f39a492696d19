//! Databases behind which a namespace with a conflict policy stands. Their commands become native requests of this node.
//!
//! In a cluster such a client needs no leader.

use super::Session;
use super::dispatch::Dispatcher;
use super::output::End;
use crate::client::rights::row_for_rules;
use crate::client::{Port, Wants};
use crate::node::NamespaceCall;
use crate::partition::transaction::ABORTED;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_conflict::commands::{self, needs_order};
use ringkv_wire::call::Item;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Ahead, Args, RequestReader};
use std::rc::Rc;

/// Commands of a pipeline that are under way together, and the bytes of their requests.
const AHEAD_MAX: usize = 128;
const AHEAD_BYTES_MAX: usize = 256 * 1024;

impl Session {
    /// Carries out the commands of one key that come next, side by side. Those of the same key keep their order.
    pub(super) async fn merge_ahead(&mut self, reader: &mut RequestReader) -> Option<End> {
        if self.dispatcher.blocking.again.is_some() || self.dispatcher.transaction.is_open() || self.client.is_subscribed() {
            return None;
        }
        let redis = self.redis.clone();
        let mut ahead = Ahead::default();
        while self.client.about.borrow().is_known
            && self.client.wants.get() == Wants::All
            && !self.dispatcher.is_at_memcached_port()
            && !redis.pause.is_on()
            && !redis.monitors.is_on()
        {
            let mut asked = Vec::new();
            ahead.clear();
            while asked.len() < self.round.size.commands_max.unwrap_or(AHEAD_MAX).min(AHEAD_MAX)
                && reader.look_ahead(&mut ahead, AHEAD_BYTES_MAX)
            {
                let args = reader.args_ahead(&ahead, asked.len());
                let (Some(own), Some(row)) = (args.get(0).and_then(commands::named), row_of(args)) else { break };
                let is_small = own.is_write && own.takes(args.len()) || row.has_flag(Flag::SmallRead);
                if !is_small || !self.dispatcher.access.has_rights(row, args) {
                    break;
                }
                asked.push(self.dispatcher.ask_namespace(args));
            }
            for (at, request) in asked.iter().enumerate() {
                let begun = self.dispatcher.responder.output.bytes.len();
                self.dispatcher.answer_from(request, reader.args_ahead(&ahead, at)).await;
                redis.count_answer(&self.client, &self.dispatcher.responder.output.bytes[begun..]);
            }
            reader.skip(&ahead, asked.len());
            self.owed.requests += asked.len() as u64;
            redis.count_commands(&self.client, asked.len());
            match self.dispatcher.responder.output.end_or_give().await {
                None if !asked.is_empty() && !self.is_limited() => self.client.last.set(self.redis.common.io.now()),
                end => return end,
            }
        }
        None
    }
}

impl Dispatcher {
    fn is_at_memcached_port(&self) -> bool {
        matches!(self.client.about.borrow().port, Port::Memcached { .. })
    }

    fn ask_namespace(&self, args: Args<'_>) -> Rc<dyn NamespaceCall> {
        let namespace = self.redis.common.namespaces().behind(self.client.about.borrow().database).map_or(0, |row| row.id);
        self.redis.node().call_namespace(namespace, self.access.user(), args)
    }

    async fn answer_from(&mut self, request: &Rc<dyn NamespaceCall>, args: Args<'_>) {
        let is_status =
            ["set", "setex", "psetex", "mset", "hmset", "ltrim", "resolve", "type", "flushdb"].iter().any(|name| args.is(0, name));
        let mut out = self.answer();
        let mut show = |item: Item<'_>| match item {
            Item::Null => out.null(),
            Item::Number(number) => out.int(number),
            Item::Bytes(text) if is_status => out.status(&String::from_utf8_lossy(text)),
            Item::Bytes(bytes) => out.bulk(bytes),
            Item::Array(len) if args.is(0, "smembers") => out.set(len as usize),
            Item::Array(len) => out.array(len as usize),
            Item::Map(pairs) => out.map(pairs as usize),
            Item::Error(text) => out.error(text),
        };
        if let Err(text) = request.answer(&mut show).await {
            out.error(&text);
        }
    }

    /// One command, by itself.
    pub(super) async fn merge_own(&mut self, args: Args<'_>) {
        if !self.client.about.borrow().is_known {
            return self.refuse("NOAUTH Authentication required.");
        }
        if let Some(row) = row_for_rules(args).filter(|row| !self.access.has_rights(row, args)) {
            return self.refuse_for_rights(row, args);
        }
        if self.transaction.is_open() {
            return self.refuse(&needs_order(b"multi"));
        }
        // Of its requests, only `flush_all` would work.
        if self.is_at_memcached_port() {
            return self.refuse("ERR a namespace stands behind the database of this port; choose another with --memcached-database");
        }
        self.answer_from(&self.ask_namespace(args), args).await;
    }

    /// True: a namespace has answered the command, or it was refused.
    pub(super) async fn went_elsewhere(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        if self.access.shows_slots {
            return self.answer_without_database(row, args).await;
        }
        let is_away = self.access.has_databases_elsewhere;
        if matches!(row.how, How::Own(Server::Exec)) && self.has_queued_for_merging_database() {
            self.forget_transaction();
            self.refuse(&format!("{ABORTED}{}", needs_order(b"multi")));
        } else if self.names_merging_database(row, args) {
            self.refuse(&needs_order(row.name.as_bytes()));
        } else if !self.access.is_merging() {
            let is_about_slots = matches!(row.how, How::Own(Server::Cluster))
                || self.access.is_at_replica_port && matches!(row.how, How::Own(Server::Role | Server::Info));
            if !is_away
                || row.has_flag(Flag::Handshake) && !self.is_tested(row)
                || is_about_slots
                || matches!(row.how, How::Own(Server::Shutdown))
            {
                return false;
            }
            if !self.admit(row).await {
                return true;
            }
            let error = if self.access.is_at_replica_port { self.refusal_as_replica(row, args).await } else { self.redirection(row, args) };
            return error.map(|error| self.refuse(&error)).is_some();
        } else if matches!(row.how, How::Own(Server::Multi)) {
            // Libraries send the whole transaction before they read this. None of it may run.
            self.transaction.queue.get_or_insert_default();
            self.refuse(&needs_order(b"multi"));
        } else {
            let is_about_node = row.has_flag(Flag::InConnectionGroup) || row.has_flag(Flag::AboutNode);
            let is_keyless =
                matches!(row.how, How::Own(_)) && row.has_flag(Flag::Loading) && !crate::partition::selecting::needs_database(row);
            if is_about_node || is_keyless && !is_away || matches!(row.how, How::Own(Server::Exec | Server::Discard)) {
                return false;
            }
            self.blocking.wait_out_pause(&mut self.responder, &self.transaction, row).await;
            if self.responder.output.end.is_none() {
                self.merge_own(args).await;
            }
        }
        true
    }

    /// A namespace may have taken the place of a database since the commands were queued.
    fn has_queued_for_merging_database(&self) -> bool {
        let is_merging = |number: &u8| self.redis.common.node.redis().is_merging(*number);
        self.transaction.queue.as_ref().is_some_and(|queue| self.access.is_merging() || queue.databases.iter().any(is_merging))
    }

    /// A transaction, a swap or a copy would reach the strict database that a namespace hides.
    fn names_merging_database(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        let is_one = |at: usize| {
            let number = args.get(at).and_then(parse_i64).and_then(|number| u8::try_from(number).ok());
            number.is_some_and(|number| self.redis.common.node.redis().is_merging(number))
        };
        match (row.how, row.action) {
            (How::Own(Server::Select), _) => self.transaction.is_open() && is_one(1),
            (How::Own(Server::Swapdb), _) => is_one(1) || is_one(2),
            (_, Action::Move) => is_one(2),
            (_, Action::Copy) => (3..args.len()).any(|at| args.is(at, "db") && is_one(at + 1)),
            _ => false,
        }
    }
}
