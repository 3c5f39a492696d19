//! A blocking command over several partitions joins a batch (`together`) while its queue has a backlog. Otherwise each worker would take
//! the locks for a commit of its own.
//!
//! It overtakes no blocked client. If it finds nothing, it goes on to the wait queues.

use super::{Caller, Job};
use crate::Redis;
use crate::blocking::wait::wishes_of;
use crate::partition::blocking::wait_seconds;
use ringkv_command::table::How;
use ringkv_keyspace::database::DatabasePart;
use ringkv_runtime::flow::pace;
use std::rc::Rc;

/// A command with more arguments takes the usual way.
const ARGUMENTS_MAX: usize = 64;

/// A job that may join a batch.
pub(super) struct ReadyPop<'a> {
    pub database: &'a Rc<DatabasePart>,
    /// The keys that it takes from.
    pub keys: Vec<Vec<u8>>,
}

impl<'a> ReadyPop<'a> {
    pub(super) fn of(redis: &'a Redis, Job { commands, caller, .. }: &Job) -> Option<ReadyPop<'a>> {
        let (row, args) = (commands.rows[0], commands.program.step(0).args);
        let is_pop = commands.rows.len() == 1 && matches!(row.how, How::Wait(_, 0)) && args.len() <= ARGUMENTS_MAX;
        let is_new_and_plain = matches!(caller, Caller { tracking: None, left_ms: None, patience_ms: None, .. });
        (is_pop && is_new_and_plain && wait_seconds(&args[args.len() - 1]).is_ok()).then_some(())?;
        let database = redis.databases.get(commands.number).filter(|database| database.is_spread() && database.turns.admits(true))?;
        let keys: Vec<_> = wishes_of(row, args, args).into_iter().map(|(key, _)| key).collect();
        let is_ready = redis.partition.queues.has_backlog(commands.number, keys.iter().map(Vec::as_slice))
            && !keys.iter().any(|key| redis.partition.waiters.of(database.index).has_line_at(key))
            && database.room.is_enough(redis.shared.limit.get())
            && redis.common.may_write(pace::cost(args.span_bytes(), 1));
        is_ready.then_some(ReadyPop { database, keys })
    }
}
