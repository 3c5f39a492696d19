//! A client of Redis Cluster that sees a database. Its session is an ordinary one, but for the commands here. `relay` sends it `MOVED`.

use super::Session;
use super::access::Access;
use super::executor::Carried;
use super::output::End;
use super::{scripting, whole};
use crate::common::masters::{Masters, SlotShare};
use crate::front::redis::client::Port;
use crate::front::redis::functions::know_functions;
use crate::front::redis::slot_map::{NO_SELECT, SlotMap, answer_cluster};
use crate::front::shard::Shard;
use ringkv_command::db::CommandError;
use ringkv_command::table::{Action, CommandSpec, Server};
use ringkv_wire::resp::{Args, OwnedArgs};

const NO_MAP: &str = "CLUSTERDOWN this node does not know the masters yet";

/// The database that the port for Redis Cluster clients shows now. None: it shows a strict namespace, or nothing.
fn shown_database(shard: &Shard) -> Option<u8> {
    let plan = shard.common.node.redis();
    let is_spread = || match &shard.cluster {
        Some(cluster) => cluster.gateway.as_ref().and_then(|gateway| gateway.atlas()).is_some_and(|atlas| atlas.map(0).is_some()),
        None => shard.redis.databases.volumes().of(0).is_some_and(|volume| !shard.redis.databases.map(volume).is_plain()),
    };
    let by_default = || (plan.slots.namespace.is_none() && shard.common.namespaces().strict(None).is_none() && is_spread()).then_some(0);
    plan.slots.database.or_else(by_default).filter(|number| !plan.is_merging(*number))
}

impl Session {
    /// Called before each request of a client of that port, until the port shows it a database.
    pub(super) async fn look_for_database(&mut self) -> Option<End> {
        let number = shown_database(&self.shard).filter(|_| !self.transaction.is_open())?;
        self.client.about.borrow_mut().port = Port::Slots { node: self.shard.partitions.me() };
        self.access = Access::new(&self.shard, self.client.clone());
        self.go_to(number);
        self.executor.output.end_or_give().await
    }

    /// Runs a command about the server that differs for a client of Redis Cluster at `node`. None: it is as for other clients.
    pub(super) async fn own_for_cluster(&mut self, node: u64, what: Server, row: &CommandSpec, args: Args<'_>) -> Option<Carried> {
        match (what, row.action) {
            (_, Action::Readonly | Action::Readwrite | Action::Asking) => self.answer().ok(),
            (Server::Select, _) if &args[1] == b"0" => self.answer().ok(),
            (Server::Select, _) => self.answer().error(NO_SELECT),
            (Server::Cluster, _) => {
                let map = self.slot_map(node).await.ok_or(CommandError::from(NO_MAP));
                if let Err(CommandError::Reply(text)) = answer_cluster(|| map, row, args, &mut self.executor.output.answer()) {
                    self.answer().error(&text);
                }
            }
            (Server::Keys | Server::Scan | Server::Dbsize, _) if self.redis.crossing.groups.is_some() => match self.share_of(node).await {
                Some(share) => {
                    self.executor.output.give();
                    return Some(whole::whole(&mut self.executor, what, args, Some(&share)).await);
                }
                None => self.answer().error(NO_MAP),
            },
            (Server::Function, _) => return Some(self.function_at_each_master(args).await),
            _ => return None,
        }
        Some(Ok(()))
    }

    async fn masters(&self) -> Option<Masters> {
        Masters::of(&self.redis.crossing.groups.as_ref()?.gateway, self.executor.database.number.get()).await
    }

    async fn share_of(&self, node: u64) -> Option<SlotShare> {
        Some(self.masters().await?.share_of(node))
    }

    async fn slot_map(&self, node: u64) -> Option<SlotMap> {
        if self.redis.crossing.groups.is_none() {
            return Some(SlotMap::of_single_node(&self.shard, self.client.about.borrow().address.ip()));
        }
        Some(SlotMap::of_database(&self.masters().await?, node))
    }

    /// Clients load and delete a library at each master, and all masters share the functions. So a repeat is no error.
    async fn function_at_each_master(&mut self, args: Args<'_>) -> Carried {
        self.executor.output.give();
        let at = self.executor.output.bytes.len();
        scripting::function(&mut self.executor, args).await?;
        if !self.executor.output.bytes[at..].starts_with(b"-ERR Library ") {
            return Ok(());
        }
        if args.is(1, "delete") {
            self.executor.output.bytes.truncate(at);
            self.answer().ok();
        } else if args.is(1, "load") && args.len() == 3 {
            know_functions(&self.redis).await?;
            let libraries = self.redis.scripts().ok().and_then(|scripts| scripts.libraries()).unwrap_or_default();
            if libraries.codes().any(|code| **code == args[2]) {
                self.executor.output.bytes.truncate(at);
                let again: OwnedArgs = [&args[0], &args[1], b"replace", &args[2]].into_iter().collect();
                return scripting::function(&mut self.executor, again.args()).await;
            }
        }
        Ok(())
    }
}
