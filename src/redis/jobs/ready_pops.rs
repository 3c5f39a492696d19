//! A blocking command over several partitions joins a batch (`together`) while its queue has a backlog. Otherwise each worker would take
//! the locks for a commit of its own.
//!
//! It overtakes no blocked client. If it finds nothing, it goes on to the wait queues.

use super::running::Running;
use super::{Caller, JobOutput, together};
use crate::blocking::put_back::put_back;
use crate::blocking::wait::{can_go_back, wishes_of};
use crate::session::wait_seconds;
use ringkv_command::table::How;
use ringkv_io::signal::either;
use ringkv_keyspace::database::DatabasePart;
use ringkv_runtime::flow::pace;
use std::rc::Rc;

/// A command with more arguments takes the usual way.
const ARGUMENTS_MAX: usize = 64;

/// False: the job needs a session.
pub(super) async fn run(running: &Rc<Running>) -> bool {
    let (redis, commands) = (&running.redis, &running.job.commands);
    let Some(database) = database_of(running) else { return false };
    let (row, args) = (commands.rows[0], commands.program.step(0).args);
    let wishes = wishes_of(row, args, args);
    let keys = wishes.iter().map(|(key, _)| &key[..]);
    if !redis.queues.has_backlog(commands.number, keys.clone()) || keys.clone().any(|key| redis.waiters.of(database.index).has_line_at(key))
    {
        return false;
    }
    if !together::run(running).await || running.progress.borrow().answered.replies.ends.is_empty() {
        redis.queues.end_backlog(keys);
        return false;
    }
    if can_go_back(row.action) {
        let receipt = running.progress.borrow().answered.replies.receipt;
        either(receipt.fulfilled(&redis.common.engine), running.changed.until(|| running.is_gone())).await;
        if running.is_gone() {
            let taken = running.take_back_reply();
            running.note_doubt();
            // The client has gone, so nobody can get an error.
            let _ = Box::pin(put_back(redis, database, (row.action, args), &taken)).await;
        }
    }
    true
}

/// The database of a job that is one new blocking command, if that may write now.
fn database_of(running: &Running) -> Option<&Rc<DatabasePart>> {
    let (redis, job, args) = (&running.redis, &running.job, running.job.commands.program.step(0).args);
    let is_pop = matches!(job.commands.rows[..], [row] if matches!(row.how, How::Wait(_, 0))) && args.len() <= ARGUMENTS_MAX;
    let is_plain = matches!(job.caller, Caller { tracking: None, left_ms: None, patience_ms: None, .. }) && !running.is_gone();
    (is_pop && is_plain && wait_seconds(&args[args.len() - 1]).is_ok()).then_some(())?;
    let database = redis.databases.get(job.commands.number).filter(|database| database.is_spread() && database.turns.admits(true))?;
    (database.room.is_enough(redis.shared.limit.get()) && redis.common.may_write(pace::cost(args.span_bytes(), 1))).then_some(database)
}
