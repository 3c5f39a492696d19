//! A client of the Sentinel port. It has the few commands of a Redis Sentinel, and no keys.
//!
//! Whoever may log in at the Redis port may ask and subscribe here, whatever the user's rules. `SENTINEL FAILOVER` needs `+failover`.

use super::dispatch::Dispatcher;
use super::output::End;
use super::responder::SessionError;
use crate::sentinel::answers::Sentinel;
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_wire::resp::{Args, OwnedArgs};

const NO_LOGIN: &str = "NOAUTH Authentication required.";
/// Bounds on a client's subscriptions. With `--sentinel-open` anybody may have them. Redis Sentinel has about 40 channels.
const SUBSCRIPTIONS_MAX: usize = 128;
const CHANNEL_BYTES_MAX: usize = 256;
/// Subcommands of CLIENT that show or change only the client's own connection.
const OWN_CONNECTION: [&str; 6] = ["getname", "id", "info", "reply", "getredir", "trackinginfo"];
/// Subcommands of CLIENT that libraries send on every connection. They do nothing here: tracking would show the names of keys.
const WITHOUT_EFFECT: [&str; 4] = ["tracking", "caching", "no-evict", "no-touch"];

/// Which command of a Sentinel a row is, if any.
fn offered(row: &CommandSpec, args: Args<'_>) -> Option<Server> {
    let How::Own(what) = row.how else { return None };
    let is_offered = match what {
        Server::Client => row.has_flag(Flag::Handshake) || OWN_CONNECTION.iter().chain(&WITHOUT_EFFECT).any(|word| args.is(1, word)),
        Server::Auth | Server::Hello | Server::Role | Server::Info => true,
        _ => is_for_subscribers(what),
    };
    is_offered.then_some(what)
}

fn is_for_subscribers(what: Server) -> bool {
    matches!(what, Server::Subscribe | Server::Psubscribe | Server::Unsubscribe | Server::Punsubscribe | Server::Ping | Server::Quit)
}

impl Dispatcher {
    /// Answers any request of such a client.
    pub(super) async fn answer_as_sentinel(&mut self, row: Option<&'static CommandSpec>, args: Args<'_>) {
        // No answer makes every library try the next Sentinel. Lettuce does so only if its handshake fails.
        let is_for_operators = args.is(0, "info") || args.is(0, "sentinel") && args.is(1, "ckquorum");
        if !is_for_operators && !Sentinel::new(&self.redis, &self.client).has_master() {
            self.responder.output.end = Some(End::Done);
            return;
        }
        let known = row.and_then(|row| Some((row, offered(row, args)?)));
        if known.is_none() && !args.is(0, "sentinel") {
            return self.refuse_unknown(args);
        }
        if let Err(CommandError::Reply(text)) = self.run_as_sentinel(known, args).await {
            self.answer().error(&text);
        }
    }

    /// `known` is None for SENTINEL, which has no row.
    async fn run_as_sentinel(&mut self, known: Option<(&'static CommandSpec, Server)>, args: Args<'_>) -> Done {
        let (redis, client) = (self.redis.clone(), self.client.clone());
        if !self.access.may_ask() && !known.is_some_and(|(row, _)| row.is_open) {
            return Err(NO_LOGIN.into());
        }
        if client.is_subscribed() && !client.about.borrow().is_resp3 && !known.is_some_and(|(_, what)| is_for_subscribers(what)) {
            let name = known.map_or("sentinel", |(row, _)| row.name);
            return Err(format!(
                "ERR Can't execute '{name}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context"
            )
            .into());
        }
        let Some((row, what)) = known else {
            if args.is(1, "failover") {
                self.check_failover()?;
            }
            return Sentinel::new(&redis, &client).command(args, &mut self.answer()).await;
        };
        if !row.takes(args.len()) {
            return Err(format!("ERR wrong number of arguments for '{}' command", row.name).into());
        }
        client.last_command.set(Some(row));
        match what {
            Server::Client if WITHOUT_EFFECT.iter().any(|word| args.is(1, word)) => self.answer().ok(),
            Server::Role => Sentinel::new(&redis, &client).role(&mut self.answer()),
            Server::Info => Sentinel::new(&redis, &client).info(args, &mut self.answer()),
            Server::Subscribe | Server::Psubscribe if self.subscribes_too_much(args) => {
                return Err(format!("ERR at most {SUBSCRIPTIONS_MAX} subscriptions of {CHANNEL_BYTES_MAX} bytes each are allowed").into());
            }
            _ => return self.own(what, row, args).await.map_err(|_: SessionError| "ERR the command has failed".into()),
        }
        Ok(())
    }

    fn subscribes_too_much(&self, args: Args<'_>) -> bool {
        let about = self.client.about.borrow();
        about.channels.len() + about.patterns.len() + args.len() - 1 > SUBSCRIPTIONS_MAX
            || args.iter().any(|name| name.len() > CHANNEL_BYTES_MAX)
    }

    fn check_failover(&self) -> Done {
        if !self.client.about.borrow().is_known {
            return Err(NO_LOGIN.into());
        }
        let mut words = OwnedArgs::default();
        words.push(b"failover");
        debug_assert!(row_of(words.args()).is_some(), "the rules of a user name this command");
        self.access.check_rights(words.args())
    }
}
