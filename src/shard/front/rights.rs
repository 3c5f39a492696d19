//! What a native client may do. Each request counts as the command of Redis that does the same, so one set of rules holds for both ports.

use super::redis::Redis;
use super::redis::client::{Client, Port, Topic};
use super::redis::wait::Waiter;
use super::shard::Shard;
use ringkv_acl::selector::AclRequest;
use ringkv_command::table::{CommandSpec, How, find};
use ringkv_command::words::row_of;
use ringkv_runtime::conn::Conn;
use ringkv_wire::command::{Command, Request};
use ringkv_wire::native::WireError;
use ringkv_wire::resp::{Args, OwnedArgs};

/// Commands of namespaces with a conflict policy, and what they count as.
const ALIKE: [(&str, &str); 5] = [("siblings", "get"), ("resolve", "set"), ("clock", "type"), ("export", "dump"), ("import", "restore")];

/// The command whose rules hold for these words. None: there is no such command, and it is refused for that.
pub(crate) fn row_for_rules(args: Args<'_>) -> Option<&'static CommandSpec> {
    row_of(args).or_else(|| find(ALIKE.iter().find(|(own, _)| args.is(0, own))?.1.as_bytes()))
}

/// A command that is queued or waits. BLMPOP and BZMPOP are kept without their time limit, which moves their keys.
pub(crate) fn as_it_came(args: Args<'_>) -> Option<(&'static CommandSpec, OwnedArgs)> {
    let row = row_of(args)?;
    let limit = matches!(row.how, How::Wait(_, 1..)).then_some(&b"0"[..]);
    Some((row, args.iter().take(1).chain(limit).chain(args.iter().skip(1)).collect()))
}

/// None: every user may.
fn words_of(command: &Command<'_>) -> Option<OwnedArgs> {
    let words: &[&[u8]] = match command {
        Command::Hello(_) | Command::Ping | Command::NamespaceList | Command::NamespaceDetails | Command::NamespaceTerms => return None,
        Command::Get { key } => &[b"get", key],
        Command::Put(put) => &[b"set", put.key, b""],
        Command::Delete(delete) => &[b"del", delete.key],
        Command::Ttl { key } => &[b"ttl", key],
        Command::Expire { key, .. } => &[b"expire", key, b""],
        Command::Persist { key, .. } => &[b"persist", key],
        Command::MultiGet { keys } => return Some(std::iter::once(&b"mget"[..]).chain(keys.iter().copied()).collect()),
        Command::MultiPut(put) => {
            return Some(std::iter::once(&b"mset"[..]).chain(put.items.iter().flat_map(|item| [item.key, b""])).collect());
        }
        Command::Scan(scan) if scan.with_values => &[b"scan", b"0", b"values"],
        Command::Scan(_) => &[b"scan", b"0"],
        Command::Call(call) => &call.words,
        Command::NamespaceCall { words } => words,
        Command::Snapshot { .. } => &[b"save"],
        Command::Info | Command::Cluster { words: "status" | "databases" | "partitions" } => &[b"info"],
        Command::Cluster { words } if words.split_ascii_whitespace().next() == Some("can-stop") => &[b"info"],
        Command::Catalog { words } if words[0] == b"policies" => return None,
        Command::Catalog { words } if words[0] == b"functions" => &[b"function", b"list"],
        Command::Catalog { .. }
        | Command::Cluster { .. }
        | Command::NamespaceCreate { .. }
        | Command::NamespaceAlter { .. }
        | Command::NamespaceMake(_)
        | Command::NamespaceChange(_) => &[b"config", b"set"],
    };
    Some(words.iter().copied().collect())
}

/// # Errors
/// Why the connection's user may not ask this.
#[inline]
pub(super) fn check_rights(shard: &Shard, conn: &Conn, request: &Result<Request<'_>, WireError>) -> Result<(), String> {
    let (Some((user, from)), Ok(request)) = (conn.login.get(), request) else { return Ok(()) };
    if shard.common.users.is_unbounded(user) {
        return Ok(());
    }
    let (Some(words), table) = (words_of(&request.command), shard.common.namespaces()) else { return Ok(()) };
    let Some(row) = row_for_rules(words.args()) else { return Ok(()) };
    let namespace =
        if let Command::Call(call) = &request.command { table.behind(call.database as u8) } else { table.get(request.namespace) };
    let acl_request = AclRequest { row, args: words.args(), namespace: namespace.map(|row| row.name.as_str()) };
    shard.common.users.check(user, acl_request).map_err(|denial| {
        format!(
            "NOPERM {}",
            shard.common.users.deny(user, acl_request, denial, ("native", &format!("addr={from}")), shard.common.io.wall_ms())
        )
    })
}

/// The users have changed. Ends the connections of deleted ones, and of subscribers who have lost a channel, and forbidden waits.
pub(crate) fn end_forbidden(redis: &Redis) {
    let table = redis.common.users.table();
    for (conn, socket) in redis.common.connections.all() {
        if conn.login.get().is_some_and(|(user, _)| table.get(user).is_none()) {
            conn.close();
            redis.common.io.close(&socket);
        }
    }
    for client in redis.clients.all().iter().filter(|client| !may_stay(redis, client) && !client.tally.changes_users.get()) {
        client.end();
    }
    let is_forbidden = |waiter: &Waiter| {
        let Some((row, words)) = as_it_came(waiter.args.args()) else { return false };
        let about = waiter.client.about.borrow();
        let namespace = redis.common.node.redis().strict.name_of(about.database);
        redis.common.users.check(about.user, AclRequest { row, args: words.args(), namespace: namespace.as_deref() }).is_err()
    };
    redis.databases.all().for_each(|database| redis.waiters.send_away_if(database.index, is_forbidden));
}

/// The client's user exists, and may have all that the client has subscribed to.
pub(crate) fn may_stay(redis: &Redis, client: &Client) -> bool {
    let about = client.about.borrow();
    redis.common.users.table().get(about.user).is_some_and(|user| {
        let allows = |kind, name: &[u8]| user.selectors.iter().any(|rules| rules.allows_channel(name, kind == Topic::Pattern));
        about.port == Port::Sentinel || about.all_names().iter().all(|(kind, name)| *kind == Topic::Prefix || allows(*kind, name))
    })
}
