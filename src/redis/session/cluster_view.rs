//! A client of Redis Cluster. Its session is an ordinary one, but for the commands here. `moved` redirects it.

use super::Session;
use super::access::Access;
use super::dispatch::Dispatcher;
use super::output::End;
use super::responder::{Carried, Responder};
use super::scripting;
use crate::client::{ALL_NODES, Port};
use crate::functions::know_functions;
use crate::routing::port_choice::{self, shown_database};
use crate::routing::slot_map::{NO_SELECT, answer_cluster};
use crate::server::info::{in_cluster_mode, info_text};
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_wire::resp::{Args, OwnedArgs};

impl Session {
    /// Called before each request of a client of that port, until the port shows it a database.
    pub(super) async fn look_for_database(&mut self) -> Option<End> {
        if self.dispatcher.transaction.is_open() {
            return None;
        }
        port_choice::store(&self.redis).await;
        let number = shown_database(&self.redis).ok()?;
        self.client.about.borrow_mut().port = Port::Slots { node: self.redis.me() };
        self.dispatcher.access = Access::new(&self.redis, self.client.clone());
        self.dispatcher.go_to(number);
        self.dispatcher.responder.output.end_or_give().await
    }
}

impl Dispatcher {
    /// Until then. Returns false for a command about the connection or the node, which runs as usual.
    pub(super) async fn answer_without_database(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        let is_question = matches!(row.how, How::Own(Server::Help | Server::Role)) || args.is(0, "config") && args.is(1, "get");
        match row.how {
            How::Own(what @ (Server::Cluster | Server::Select)) => {
                _ = self.responder.own_for_cluster(self.redis.me(), what, row, args).await
            }
            // `ask_info` would wait for the sizes of databases that a cluster has elsewhere.
            How::Own(Server::Info) => self.responder.output.answer().text(&in_cluster_mode(&info_text(&self.redis, args.from(1), &[]))),
            How::Own(Server::Discard) => return false,
            _ if is_question || row.has_flag(Flag::InConnectionGroup) || row.has_flag(Flag::OnClusterPort) => return false,
            _ => {
                let why = shown_database(&self.redis).err().unwrap_or_else(|| "TRYAGAIN the port has just got its keys".to_owned());
                self.refuse(&why);
            }
        }
        true
    }
}

impl Responder {
    /// Runs a command about the server that differs for a client of Redis Cluster at `node`. None: it is as for other clients.
    pub(super) async fn own_for_cluster(&mut self, node: u64, what: Server, row: &CommandSpec, args: Args<'_>) -> Option<Carried> {
        match (what, row.action) {
            (_, Action::Asking) if self.redis.has_databases_elsewhere() && self.client.about.borrow().port != Port::Cluster => {
                self.client.about.borrow_mut().port = Port::Slots { node: ALL_NODES };
                self.answer().ok();
            }
            (Server::Select, _) if &args[1] == b"0" => self.answer().ok(),
            (Server::Select, _) => self.answer().error(NO_SELECT),
            (Server::Cluster, _) => {
                let node = if self.redis.has_databases_elsewhere() { self.redis.me() } else { node };
                answer_cluster(&self.redis, &self.client, node, (row, args), &mut self.output.answer()).await;
            }
            (Server::Function, _) => return Some(self.function_at_each_master(args).await),
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Clients load and delete a library at each master, and all masters share the functions. So a repeat is no error.
    async fn function_at_each_master(&mut self, args: Args<'_>) -> Carried {
        self.output.give();
        let at = self.output.bytes.len();
        scripting::function(self, args).await?;
        if !self.output.bytes[at..].starts_with(b"-ERR Library ") {
            return Ok(());
        }
        if args.is(1, "delete") {
            self.output.bytes.truncate(at);
            self.answer().ok();
        } else if args.is(1, "load") && args.len() == 3 {
            know_functions(&self.redis).await?;
            let libraries = self.redis.scripts().ok().and_then(|scripts| scripts.libraries()).unwrap_or_default();
            if libraries.codes().any(|code| **code == args[2]) {
                self.output.bytes.truncate(at);
                let again: OwnedArgs = [&args[0], &args[1], b"replace", &args[2]].into_iter().collect();
                return scripting::function(self, again.args()).await;
            }
        }
        Ok(())
    }
}
