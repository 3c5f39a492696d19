//! What a native client may do. Each request counts as the command of Redis that does the same, so one set of rules holds for both ports.

use super::routes::is_for_routing;
use super::shard::Shard;
use super::stamp::keys_to_stamp;
use ringkv_acl::selector::AclRequest;
use ringkv_cluster::words::AS_JSON;
use ringkv_redis::rights::row_for_rules;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::node::PARTIAL_SNAPSHOT;
use ringkv_wire::command::{Call, Command, Request};
use ringkv_wire::native::WireError;
use ringkv_wire::resp::OwnedArgs;
use ringkv_wire::transaction::{is_transaction, split};

/// None: every user may.
fn words_of(command: &Command<'_>) -> Option<OwnedArgs> {
    if keys_to_stamp(command).is_some() {
        // A stamp shows and changes nothing. The write that follows it is checked.
        return None;
    }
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
        Command::Info => &[b"info"],
        Command::Cluster { words } if is_for_monitors(words) => &[b"info"],
        // Only an administrator may remove a finished snapshot.
        Command::Catalog { words }
            if words[0] == b"snapshots" && words.get(2).is_none_or(|name| name.starts_with(PARTIAL_SNAPSHOT.as_bytes())) =>
        {
            &[b"save"]
        }
        Command::Catalog { words } if matches!(words[..], [b"policies", ..] | [b"port" | b"ttl-covers-all"]) || is_for_routing(words) => {
            return None;
        }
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

fn is_for_monitors(words: &str) -> bool {
    let verb = words.strip_prefix(AS_JSON).unwrap_or(words).split_ascii_whitespace().next();
    matches!(verb, Some("status" | "databases" | "partitions" | "can-stop" | "damage"))
}

/// # Errors
/// Why the connection's user may not ask this.
#[inline]
pub(super) fn check_rights(shard: &Shard, conn: &Conn, request: &Result<Request<'_>, WireError>) -> Result<(), String> {
    let (Some((user, from)), Ok(request)) = (conn.login.get(), request) else { return Ok(()) };
    if shard.common.users.is_unbounded(user) {
        return Ok(());
    }
    let table = shard.common.namespaces();
    let namespace =
        if let Command::Call(call) = &request.command { table.behind(call.database as u8) } else { table.meant_by(request.namespace) };
    let check = |words: OwnedArgs| {
        let Some(row) = row_for_rules(words.args()) else { return Ok(()) };
        let (users, now_ms) = (&shard.common.users, shard.common.io.wall_ms());
        let acl_request = AclRequest { row, args: words.args(), namespace: namespace.map(|row| row.name.as_str()) };
        let deny = |denial| format!("NOPERM {}", users.deny(user, acl_request, denial, ("native", &format!("addr={from}")), now_ms));
        users.check(user, acl_request).map_err(deny)
    };
    match &request.command {
        Command::Call(Call { words, .. }) | Command::NamespaceCall { words } if is_transaction(words) => {
            // A transaction that cannot be split is refused later.
            let mut commands = split(words).unwrap_or_default().into_iter().chain([&words[..1], &[b"exec"]]);
            commands.try_for_each(|words| check(words.iter().copied().collect()))
        }
        Command::Catalog { words } if super::cells::only_reads(&table, words) => {
            [&[&b"save"[..]][..], &[b"scan", b"0", b"values"]].into_iter().try_for_each(|words| check(words.iter().copied().collect()))
        }
        command => words_of(command).map_or(Ok(()), check),
    }
}
