//! Takes in a native request for a strict namespace. The core of its connection does that, whichever partition has its keys.

use super::scan;
use crate::front::leaders::intake::{Intake, NO_CALL_ID};
use crate::front::leaders::translate::command_of;
use crate::front::several;
use ringkv_base::record::slot_of;
use ringkv_command::table::{How, Server};
use ringkv_keyspace::crossing::commands::LEAVES_NAMESPACE;
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::calls::commands::{CallCommands, aborted};
use ringkv_redis::session::leaves_namespace;
use ringkv_runtime::namespaces::PAUSED;
use ringkv_runtime::stats::DataKind;
use ringkv_runtime::ticket::Origin;
use ringkv_wire::call::Item;
use ringkv_wire::command::{Command, ErrorCode, Reply};
use ringkv_wire::resp::OwnedArgs;
use ringkv_wire::transaction::is_transaction;

/// A request with keys.
pub(crate) fn route_strict(intake: Intake<'_>) {
    let Intake { shard, ref ticket, request, form, body } = intake;
    let table = shard.common.namespaces();
    // The node's own requests convert the data.
    if table.is_paused() && matches!(ticket.origin, Origin::Connection(_)) {
        return shard.common.fail(ticket, ErrorCode::Overloaded, PAUSED);
    }
    let Some((volume, namespace)) = table.volumes().find(|(_, row)| row.id == request.namespace) else {
        return shard.common.fail(ticket, ErrorCode::Failed, "a node serves at most 239 strict namespaces");
    };
    let is_split = match &request.command {
        Command::Scan(_) => return scan::serve(shard, intake.ticket, form, body),
        Command::MultiGet { keys } => !have_one_slot(keys.iter().copied()),
        Command::MultiPut(put) => !have_one_slot(put.items.iter().map(|item| item.key)),
        _ => false,
    };
    if is_split && intake.has_call_id() {
        return shard.common.fail(ticket, ErrorCode::BadRequest, NO_CALL_ID);
    } else if is_split {
        shard.common.stats.routed(DataKind::Strict, false);
        return several::serve(shard, intake.ticket, form, body);
    }
    let (shape, words) = command_of(&request.command, namespace.default_ttl_ms);
    match offered(words) {
        Ok(commands) => intake.begin(volume, shape, commands).unwrap_or_else(|failure| failure.tell(&shard.common, ticket)),
        Err(why) if matches!(&request.command, Command::NamespaceCall { words } if is_transaction(words)) => {
            shard.common.answer(ticket, &Reply::Called(vec![Item::Error(&why)].into()));
        }
        Err(why) => Failure::from(why).tell(&shard.common, ticket),
    }
}

fn have_one_slot<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    keys.next().map(slot_of).is_some_and(|slot| keys.all(|key| slot_of(key) == slot))
}

/// The commands, if all are about the keys of the namespace.
fn offered(words: OwnedArgs) -> Result<CallCommands, String> {
    use Server::{Dbsize, Echo, Flushdb, Keys, NativeScan, Ping, Randomkey, Scan};
    let commands = CallCommands::parse(words)?;
    let is_single = commands.single().is_some();
    for (row, args) in commands.iter() {
        let why = match row.how {
            How::Own(Dbsize | Echo | Flushdb | Keys | NativeScan | Ping | Randomkey | Scan) => continue,
            How::Own(_) => format!("ERR a strict namespace has no {}", row.name.to_ascii_uppercase()),
            _ if row.has_words && !is_single => format!("ERR unknown subcommand of '{}'", row.name),
            _ if leaves_namespace(row, args) => LEAVES_NAMESPACE.to_owned(),
            _ => continue,
        };
        return Err(if is_single { why } else { aborted(&why) });
    }
    Ok(commands)
}
