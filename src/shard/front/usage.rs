//! Says for which namespace a native request counts, and whether its time is a latency.

use ringkv_base::limits::DATABASES;
use ringkv_base::record::NAMESPACE_SYSTEM;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Flag, How, find};
use ringkv_runtime::Common;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::usage::Target;
use ringkv_wire::command::{Access, COMMANDS, Call, Command, Request};
use ringkv_wire::resp::OwnedArgs;

/// The kinds of their frames.
const GET_AND_PUT: [u16; 2] = [COMMANDS[3].kind, COMMANDS[4].kind];
const _: () = assert!(matches!((COMMANDS[3].name.as_bytes(), COMMANDS[4].name.as_bytes()), (b"get", b"put")));

/// Counts a request that the connection has just begun. It is `None` if it cannot be decoded, and then has an unknown namespace.
#[inline(always)]
pub(super) fn begin(common: &Common, conn: &Conn, (id, kind): (u64, u16), request: Option<&Request<'_>>) {
    match request {
        // The kind is cheaper to test than the command.
        Some(Request { namespace, .. }) if GET_AND_PUT.contains(&kind) => {
            conn.usage.begin(common, id, Target::Namespace(*namespace), || conn.pending());
            conn.usage.time(id, kind, common.io.now());
        }
        _ => begin_other(common, conn, (id, kind), request),
    }
}

#[inline(never)]
fn begin_other(common: &Common, conn: &Conn, (id, kind): (u64, u16), request: Option<&Request<'_>>) {
    conn.usage
        .begin(common, id, request.map_or(Target::Namespace(NAMESPACE_SYSTEM), |request| target_of(common, request)), || conn.pending());
    if !request.is_some_and(|request| waits_on_purpose(&request.command)) {
        conn.usage.time(id, kind, common.io.now());
    }
}

fn target_of(common: &Common, request: &Request<'_>) -> Target {
    match &request.command {
        Command::Call(call) if call.database < DATABASES.into() => Target::of_database(common, call.database as u8),
        Command::Call(_) => Target::Databases,
        command if command.row().has_keys => Target::Namespace(request.namespace),
        _ => Target::Node,
    }
}

/// Whether the request may block, or is an operator's. Those include the long polls of mirrors, archives and regions.
fn waits_on_purpose(command: &Command<'_>) -> bool {
    let (Command::Call(Call { words, .. }) | Command::NamespaceCall { words }) = command else {
        return matches!(command.row().access, Access::Admin);
    };
    let row = match words.first().and_then(|name| find(name)) {
        Some(row) if row.has_words => row_of(words.iter().take(2).copied().collect::<OwnedArgs>().args()),
        row => row,
    };
    row.is_some_and(|row| match row.how {
        How::WaitIf(_) => words.iter().any(|word| word.eq_ignore_ascii_case(b"block")),
        _ => row.has_flag(Flag::Blocking) || row.has_flag(Flag::Admin),
    })
}
