//! Commands about scripts and functions that other cores take part in.

use super::responder::{Carried, Responder};
use crate::functions::{function_word, kill_script};
use ringkv_command::db::CommandError;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_io::Io;
use ringkv_wire::resp::Args;

/// Lets others work if a command runs or compiles Lua and the slice is over. Each such command may take milliseconds without a pause,
/// and a pipeline or a transaction may have thousands.
pub(crate) async fn yield_between_scripts(io: &Io, row: Option<&CommandSpec>) {
    let is_lua = row.is_some_and(|row| matches!(row.how, How::Eval | How::Own(Server::Script | Server::Function)));
    if is_lua && io.slice_is_over() {
        io.yield_now().await;
    }
}

/// FUNCTION, and SCRIPT KILL.
pub(super) async fn function(responder: &mut Responder, args: Args<'_>) -> Carried {
    responder.output.give();
    let (redis, at) = (responder.redis.clone(), responder.output.bytes.len());
    let done = if args.is(0, "script") {
        kill_script(&redis, false).await?.map(|()| responder.output.answer().ok())
    } else {
        function_word(&redis, args, &mut responder.output.answer()).await?
    };
    if let Err(CommandError::Reply(text)) = done {
        responder.output.bytes.truncate(at);
        responder.output.answer().error(&text);
    }
    Ok(())
}
