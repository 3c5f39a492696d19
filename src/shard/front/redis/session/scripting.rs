//! Commands about scripts and functions that other cores take part in.

use super::{Carried, Session};
use crate::front::redis::functions::function_word;
use crate::front::redis::functions::kill_script;
use ringkv_command::db::CommandError;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_wire::resp::Args;

impl Session {
    /// Lets others work if a command runs or compiles Lua and the slice is over. Each such command may take milliseconds without a pause,
    /// and a pipeline or a transaction may have thousands.
    pub(super) async fn yield_between_scripts(&self, row: Option<&CommandSpec>) {
        let is_lua = row.is_some_and(|row| matches!(row.how, How::Eval | How::Own(Server::Script | Server::Function)));
        if is_lua && self.shard.common.io.slice_is_over() {
            self.shard.common.io.yield_now().await;
        }
    }

    /// FUNCTION, and SCRIPT KILL.
    pub(super) async fn function(&mut self, args: Args<'_>) -> Carried {
        self.give();
        let (shard, at) = (self.shard.clone(), self.out.len());
        let done = if args.is(0, "script") {
            kill_script(&shard.redis, false).await?.map(|()| self.answer().ok())
        } else {
            function_word(&shard.redis, args, &mut self.answer()).await?
        };
        if let Err(CommandError::Reply(text)) = done {
            self.out.truncate(at);
            self.refuse(&text);
        }
        Ok(())
    }
}
