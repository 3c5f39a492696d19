//! Commands about the connection or the server that need no database. The port and the partition both end here.

use super::access::Access;
use super::messages::{subscribe, unsubscribe};
use super::output::End;
use super::responder::{Carried, Responder, SessionError};
use super::scripting::yield_between_scripts;
use super::{caching, export, far, login, messages, operate, scripting, users};
use crate::client::Topic;
use crate::cores::words::Question;
use crate::functions::script_word;
use crate::functions::stored_scripts::store_scripts;
use crate::partition::blocking::Blocking;
use crate::partition::selecting;
use crate::server;
use crate::server::clients::client_word;
use crate::server::config::config_command;
use crate::server::info::{ask_info, in_cluster_mode};
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::docs::help;
use ringkv_command::table::{Action, CommandSpec, How, Server};
use ringkv_wire::resp::Args;
use std::time::Duration;

/// Monitors see EXEC after the commands of its transaction. A monitor does not see its own RESET or QUIT.
#[inline]
fn is_shown_later(row: &CommandSpec) -> bool {
    matches!(row.how, How::Own(Server::Exec | Server::Reset | Server::Quit))
}

impl Responder {
    /// Called before any command that has passed all checks.
    #[inline]
    pub(crate) fn begin_command(&mut self, row: &CommandSpec, args: Args<'_>) {
        if self.redis.monitors.is_on() && !is_shown_later(row) {
            self.show(row, args);
        }
        self.output.may_have_published |= matches!(row.how, How::Eval | How::Own(Server::Publish | Server::Spublish | Server::Exec));
    }

    /// Called after it. A command that has failed gets its error, restarts, or goes back to the sender of its job.
    #[inline]
    pub(crate) fn end_command(&mut self, blocking: &mut Blocking, row: &CommandSpec, args: Args<'_>, done: Carried) {
        if let Err(error) = done {
            if let (SessionError::NoRoom(bytes), Some(job)) = (&error, &self.client.job) {
                return job.give_back(*bytes);
            }
            let Some(text) = error.text() else { return blocking.begin_anew(args) };
            self.answer().error(&text);
        }
        if self.redis.monitors.is_on() && is_shown_later(row) && !self.redis.monitors.has(&self.client) {
            self.show(row, args);
        }
    }

    /// Called before each command of the kind `How::Own`, also in a transaction.
    pub(crate) async fn prepare_own(&self, what: Server, row: &CommandSpec) {
        // Many of these commands send mail to other cores, so wait until none of them is far behind.
        while (0..self.redis.common.mailbox.cores()).any(|core| self.redis.common.mailbox.is_far_behind(core)) {
            self.redis.common.io.sleep(Duration::from_millis(1)).await;
        }
        yield_between_scripts(&self.redis.common.io, Some(row)).await;
        if matches!(what, Server::Publish | Server::Spublish | Server::Pubsub) {
            self.redis.call_visitors().await;
        }
    }

    pub(crate) async fn own(&mut self, blocking: &Blocking, what: Server, row: &'static CommandSpec, args: Args<'_>) -> Carried {
        let slots_node = self.client.about.borrow().port.slots_node();
        if let Some(node) = slots_node
            && let Some(done) = Box::pin(self.own_for_cluster(node, what, row, args)).await
        {
            return done;
        }
        let (redis, client) = (&self.redis.clone(), &self.client.clone());
        let access = || Access::new(redis, client.clone());
        match what {
            Server::Select => _ = self.select(args),
            // This one was queued, and EXEC has ended the watch.
            Server::Unwatch => self.answer().ok(),
            Server::Acl => users::acl(self, &access(), row, args).await,
            Server::Replication if row.action == Action::Sync => export::sync(self, args).await,
            Server::Swapdb => return selecting::swap_databases(self, args).await,
            Server::Subscribe => subscribe(redis, client, &mut self.output, args, Topic::Channel).await,
            Server::Psubscribe => subscribe(redis, client, &mut self.output, args, Topic::Pattern).await,
            Server::Ssubscribe => subscribe(redis, client, &mut self.output, args, Topic::Shard).await,
            Server::Unsubscribe => unsubscribe(redis, client, &mut self.output, args, Topic::Channel),
            Server::Punsubscribe => unsubscribe(redis, client, &mut self.output, args, Topic::Pattern),
            Server::Sunsubscribe => unsubscribe(redis, client, &mut self.output, args, Topic::Shard),
            Server::Client if args.is(1, "tracking") && args.len() > 2 => {
                return caching::tracking(redis, client, &mut self.output, args).await;
            }
            Server::Client if args.is(1, "trackinginfo") && args.len() == 2 => caching::tracking_info(client, &mut self.output),
            Server::Client if args.is(1, "getredir") && args.len() == 2 => caching::redirection(client, &mut self.output),
            Server::Cut => {
                if let Err(CommandError::Reply(text)) = Box::pin(self.cut(args)).await {
                    self.answer().error(&text);
                }
            }
            Server::Feed => Box::pin(self.feed(args)).await,
            Server::Database => return far::database(self, args).await,
            Server::Info => self.info(args).await,
            Server::Config if args.len() == 4 && args.is(1, "set") && args.is(2, "requirepass") => {
                users::require_password(self, &access(), &args[3]).await
            }
            Server::Config => config_command(redis, client, args, &mut self.output.answer()).await?,
            Server::Script if args.is(1, "kill") && args.len() == 2 => return scripting::function(self, args).await,
            Server::Function => return scripting::function(self, args).await,
            Server::Client if matches!(row.action, Action::ClientList | Action::ClientKill | Action::ClientUnblock) => {
                return far::clients(self, args).await;
            }
            Server::Wait | Server::Waitaof => return blocking.wait_for_copies(self, args).await,
            _ if operate::operate(self, what, row, args).await? => {}
            _ => self.without_keys(what, row, args).await,
        }
        Ok(())
    }

    async fn info(&mut self, args: Args<'_>) {
        self.output.give();
        let text = ask_info(&self.redis, args.from(1)).await;
        let is_cluster = self.client.about.borrow().port.is_for_cluster_clients();
        self.answer().text(&if is_cluster { in_cluster_mode(&text) } else { text });
        self.wait_for_all();
    }

    async fn without_keys(&mut self, what: Server, row: &CommandSpec, args: Args<'_>) {
        let at = self.output.bytes.len();
        if let Err(CommandError::Reply(text)) = self.at_once(what, row, args) {
            self.output.bytes.truncate(at);
            self.answer().error(&text);
        }
        // The program may call its script over another connection next, which may be on another core.
        if what == Server::Script && (self.is_in_spread() || self.redis.crossing.has_other_groups()) {
            self.redis.ask_others(Question::Nothing).await;
        }
    }

    /// Runs a command that needs no keys and waits for nothing.
    fn at_once(&mut self, what: Server, row: &CommandSpec, args: Args<'_>) -> Done {
        let (redis, client, output) = (&self.redis, &self.client, &mut self.output);
        match what {
            Server::Ping => login::ping(client, output, args),
            Server::Auth => login::auth(&Access::new(redis, client.clone()), client, output, args),
            Server::Hello => login::hello(&Access::new(redis, client.clone()), client, output, args, redis.is_read_only()),
            Server::Role if redis.is_read_only() => {
                server::role_of_replica(("", 0), "unknown", &mut output.answer());
                Ok(())
            }
            Server::Client if args.is(1, "caching") && args.len() == 3 => caching::caching(client, output, args),
            Server::Client => client_word(redis, client, args, &mut output.answer()),
            Server::Command => server::command(row, args, &mut output.answer()),
            Server::Help => {
                help(row, &mut output.answer());
                Ok(())
            }
            Server::Publish | Server::Spublish => {
                let kind = if what == Server::Spublish { Topic::Shard } else { Topic::Channel };
                let heard = redis.channels.publish_as(kind, &args[1], &args[2], output.all_needed());
                output.answer().count(heard);
                Ok(())
            }
            Server::Quit => {
                output.answer().ok();
                output.end = Some(End::Done);
                Ok(())
            }
            Server::Pubsub => messages::pubsub(redis, client, output, args),
            Server::Time => {
                server::time(redis.time_us(), &mut output.answer());
                Ok(())
            }
            Server::Script => {
                script_word(redis, args, &mut output.answer())?;
                store_scripts(redis);
                self.wait_for_all();
                Ok(())
            }
            _ => server::small_talk(what, row.action, args, redis.common.io.wall_ms(), &mut output.answer()),
        }
    }
}
