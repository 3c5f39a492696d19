//! Which rules hold for a command, and which clients must go when users change.

use crate::Redis;
use crate::blocking::wait::Waiter;
use crate::client::{Client, Port, Topic};
use ringkv_acl::UserId;
use ringkv_acl::selector::AclRequest;
use ringkv_acl::user::User;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How, find};
use ringkv_wire::resp::{Args, OwnedArgs};

/// Commands of namespaces with a conflict policy, and what they count as.
const ALIKE: [(&str, &str); 5] = [("siblings", "get"), ("resolve", "set"), ("clock", "type"), ("export", "dump"), ("import", "restore")];

/// The command whose rules hold for these words. None: there is no such command, and it is refused for that.
pub fn row_for_rules(args: Args<'_>) -> Option<&'static CommandSpec> {
    row_of(args).or_else(|| find(ALIKE.iter().find(|(own, _)| args.is(0, own))?.1.as_bytes()))
}

/// A command that is queued or waits. BLMPOP and BZMPOP are kept without their time limit, which moves their keys.
pub(crate) fn as_it_came(args: Args<'_>) -> Option<(&'static CommandSpec, OwnedArgs)> {
    let row = row_of(args)?;
    let limit = matches!(row.how, How::Wait(_, 1..)).then_some(&b"0"[..]);
    Some((row, args.iter().take(1).chain(limit).chain(args.iter().skip(1)).collect()))
}

/// The users have changed. Ends the connections of deleted ones, and of subscribers who have lost a channel, and forbidden waits.
/// A connection that waits under limits which hold no longer goes on.
pub fn end_forbidden(redis: &Redis) {
    let table = redis.common.users.table();
    for (conn, socket) in redis.common.connections.all() {
        if conn.login.get().is_some_and(|(user, _)| table.get(user).is_none()) {
            conn.close();
            redis.common.io.close(&socket);
        } else if conn.meter.borrow().as_ref().is_some_and(|meter| meter.is_retired()) {
            conn.drained.raise();
        }
    }
    for client in redis.clients.all().iter().filter(|client| !may_stay(redis, client) && !client.tally.changes_users.get()) {
        client.end();
    }
    let is_forbidden = |waiter: &Waiter| {
        let Some((row, words)) = as_it_came(waiter.args.args()) else { return false };
        let about = waiter.client.about.borrow();
        let namespace = redis.common.namespace_at(about.database);
        redis.common.grant(about.user).check(AclRequest::new(row, words.args(), namespace.as_deref())).is_err()
    };
    redis.databases.all().for_each(|database| redis.partition.waiters.send_away_if(database.index, is_forbidden));
}

/// The client's user exists, and may have all that the client has subscribed to or monitors.
pub(crate) fn may_stay(redis: &Redis, client: &Client) -> bool {
    may_stay_as(redis, client, client.about.borrow().user)
}

/// The same for a user as whom the client logs in.
pub(crate) fn may_stay_as(redis: &Redis, client: &Client, user: UserId) -> bool {
    let about = client.about.borrow();
    redis.common.grant(user).has(|user| {
        let allows = |(kind, name): &(Topic, Vec<u8>)| *kind == Topic::Prefix || has_channel(user, *kind, name);
        about.port == Port::Sentinel || about.all_names().iter().all(allows) && (!about.is_monitor || user.may_monitor())
    })
}

pub(crate) fn has_channel(user: &User, kind: Topic, name: &[u8]) -> bool {
    user.selectors.iter().any(|rules| rules.allows_channel(name, kind == Topic::Pattern))
}
