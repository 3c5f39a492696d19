//! The gate of the native port. It finds the row of each request, and asks the user's grant.
//!
//! A request counts as the command of Redis that does the same, so one set of rules holds for all ports.

use super::audit::change_of;
use super::operations::{
    ANY_USER, Catalog, CatalogRow, LISTS_NAMESPACE, MONITORS, Need, OPERATES, SNAPSHOTS, need_of_cells, need_of_cluster,
};
use super::route::RequestFrame;
use super::shard::Shard;
use ringkv_acl::commands::row_named;
use ringkv_acl::rights::{self, Right};
use ringkv_acl::selector::AclRequest;
use ringkv_base::limits::DATABASES;
use ringkv_cluster::topology::words;
use ringkv_io::SocketAddr;
use ringkv_redis::client::rights::row_for_rules;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::Ask;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::grant::{Asker, Grant};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::call::CANCEL;
use ringkv_wire::command::{Call, Command, ErrorCode, Request};
use ringkv_wire::native::WireError;
use ringkv_wire::resp::OwnedArgs;
use ringkv_wire::transaction::{is_transaction, split};
use std::rc::Rc;

/// Shows that a connection's user may do everything. It holds for the requests that run at once, without a wait between them.
#[derive(Clone, Copy)]
pub(super) struct Unbounded(());

impl Unbounded {
    #[inline]
    pub(super) fn of(shard: &Shard, conn: &Conn) -> Option<Unbounded> {
        conn.login.get().is_none_or(|(user, _)| shard.common.grant(user).is_unbounded()).then_some(Unbounded(()))
    }

    /// As `run_if_allowed`.
    #[inline(always)]
    pub(super) fn run(self, shard: &Rc<Shard>, conn: &Rc<Conn>, id: u64, asked: &RequestFrame<'_>) {
        shard.handle_asked(counted(shard, conn, id, asked), asked);
    }
}

#[inline(always)]
fn counted(shard: &Shard, conn: &Rc<Conn>, id: u64, asked: &RequestFrame<'_>) -> Ticket {
    super::usage::begin(&shard.common, conn, (id, asked.form.kind), asked.request.as_ref().ok());
    shard.common.stats.request(asked.form.kind);
    Ticket { origin: Origin::Connection(conn.clone()), id }
}

/// Counts and runs a client's request, which is pending at its connection.
#[inline(never)]
pub(super) fn run_if_allowed(shard: &Rc<Shard>, conn: &Rc<Conn>, id: u64, asked: &RequestFrame<'_>) {
    let ticket = counted(shard, conn, id, asked);
    match check_rights(shard, conn, &asked.request) {
        Ok(()) => shard.handle_asked(ticket, asked),
        Err(why) => shard.common.fail(&ticket, ErrorCode::Unauthorized, &why),
    }
}

fn check_rights(shard: &Shard, conn: &Conn, request: &Result<Request<'_>, WireError>) -> Result<(), String> {
    let (Some((user, from)), Ok(request)) = (conn.login.get(), request) else { return Ok(()) };
    let grant = shard.common.grant(user);
    if grant.is_unbounded() { Ok(()) } else { Gate { shard, grant, from, command: &request.command }.check(request) }
}

struct Gate<'a> {
    shard: &'a Shard,
    grant: Grant<'a>,
    from: SocketAddr,
    command: &'a Command<'a>,
}

impl Gate<'_> {
    fn check(&self, request: &Request<'_>) -> Result<(), String> {
        let table = self.shard.common.namespaces();
        let namespace = match table.meant_by(request.namespace) {
            // It is refused for that, in this turn.
            None if request.command.row().has_keys => return Ok(()),
            row => row.map(|row| row.name.as_str()),
        };
        let on_keys = |command: &'static str, right: &'static Right, words: &mut dyn Iterator<Item = &[u8]>| {
            let words: OwnedArgs = [command.as_bytes()].into_iter().chain(words).collect();
            self.ask(AclRequest { row: row_named(command), args: words.args(), namespace, right })
        };
        let on_key = |command, words: &[&[u8]]| on_keys(command, &rights::NAMED_KEYS, &mut words.iter().copied());
        match &request.command {
            Command::Get { key } => on_key("get", &[key]),
            Command::Put(put) => on_key("set", &[put.key, b""]),
            Command::Delete(delete) => on_key("del", &[delete.key]),
            Command::Ttl { key } => on_key("ttl", &[key]),
            Command::Expire { key, .. } => on_key("expire", &[key, b""]),
            Command::Persist { key, .. } => on_key("persist", &[key]),
            Command::MultiGet { keys } => on_key("mget", keys),
            Command::MultiPut(put) => on_keys("mset", &rights::NAMED_KEYS, &mut put.items.iter().flat_map(|item| [item.key, b""])),
            Command::Stamp { keys } => on_keys("del", &rights::ANY_WRITE, &mut keys.iter().copied()),
            Command::Scan(scan) if scan.with_values => on_keys("scan", &rights::ALL_READS, &mut std::iter::empty()),
            Command::Scan(_) => on_key("scan", &[]),
            Command::NamespaceCall { words } => self.check_call(words, namespace),
            Command::Call(Call { database, words }) => match u8::try_from(*database) {
                Ok(number @ 0..DATABASES) => self.check_call(words, self.shard.common.namespace_at(number).as_deref()),
                _ => self.check_call(words, None),
            },
            Command::Hello(_) | Command::Ping | Command::NamespaceList | Command::NamespaceDetails | Command::NamespaceTerms => {
                self.meet(ANY_USER, None)
            }
            Command::Info => self.meet(MONITORS, None),
            Command::Snapshot { .. } => self.meet(SNAPSHOTS, None),
            Command::NamespaceCreate { .. } | Command::NamespaceAlter { .. } | Command::NamespaceMake(_) | Command::NamespaceChange(_) => {
                self.meet(OPERATES, None)
            }
            Command::Cluster { words } => self.meet(words::parse(words).as_ref().map_or(MONITORS, need_of_cluster), None),
            Command::Catalog { words } => {
                let row = CatalogRow::of(words);
                if let Some(row) = row.filter(|row| row.operation == Catalog::Empty) {
                    let name = String::from_utf8_lossy(words[1]);
                    return [LISTS_NAMESPACE, row.need(words)].into_iter().try_for_each(|need| self.meet(need, Some(&name)));
                }
                match row.filter(|row| row.operation == Catalog::Cells).and_then(|_| Ask::decode(&words[2..].concat()).ok()) {
                    Some(ask) => {
                        let (need, namespace) = need_of_cells(&table, &ask);
                        self.meet(need, Some(namespace))
                    }
                    None => self.meet(row.map_or(OPERATES, |row| row.need(words)), None),
                }
            }
        }
    }

    /// A transaction needs only the rights of its commands.
    fn check_call(&self, words: &[&[u8]], namespace: Option<&str>) -> Result<(), String> {
        let check = |words: &[&[u8]]| {
            let words: OwnedArgs = words.iter().copied().collect();
            row_for_rules(words.args()).map_or(Ok(()), |row| self.ask(AclRequest::new(row, words.args(), namespace)))
        };
        match words {
            // It ends a wait of the same connection.
            [CANCEL, _] => Ok(()),
            // One that cannot be split is refused later, as is an unknown command.
            _ if is_transaction(words) => split(words).unwrap_or_default().into_iter().try_for_each(check),
            _ => check(words),
        }
    }

    fn meet(&self, need: Option<Need>, namespace: Option<&str>) -> Result<(), String> {
        let Some(Need { command, right }) = need else { return Ok(()) };
        let words: OwnedArgs = command.split('|').map(str::as_bytes).collect();
        self.ask(AclRequest { row: row_named(command), args: words.args(), namespace, right })
    }

    fn ask(&self, request: AclRequest<'_>) -> Result<(), String> {
        self.grant.check(request).map_err(|denial| {
            let operation = if let Command::Stamp { .. } = self.command { Some("a write".to_owned()) } else { change_of(self.command) };
            let (client, operation) = (&format!("addr={}", self.from), operation.as_deref());
            format!("NOPERM {}", self.grant.deny(request, denial, Asker { context: "native", client, from: Some(self.from), operation }))
        })
    }
}
