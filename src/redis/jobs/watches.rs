//! WATCH and EXEC at a leader that has all watched keys in memory. They need no task then.

use super::Job;
use super::serve::Guest;
use crate::partition::transaction::Watched;
use ringkv_command::db::Space;
use ringkv_command::keys::expiry::pexpiretime;
use ringkv_command::table::{How, Server};
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::Attempt;
use ringkv_keyspace::execution::unattended::Replies;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;

/// More keys need a task, which lets others run meanwhile.
const KEYS_MAX: usize = 64;

impl Guest {
    /// Runs the only unit of a job whose client watches `count` keys. None: it has had no effect.
    pub(super) fn run_watching(
        &self,
        database: &Rc<DatabasePart>,
        job: &Job,
        (name, count): (u64, usize),
        replies: &mut Replies,
    ) -> Option<()> {
        let (watches, now_ms) = (self.watches.borrow(), database.shared.common.io.wall_ms());
        let watched = watches.get(&name).map_or(&[][..], Vec::as_slice);
        let is_intact = watched.len() == count && count <= KEYS_MAX && watched.iter().all(|key| key.is_unchanged_in(database, now_ms));
        drop(watches);
        is_intact.then_some(())?;
        if matches!(job.commands.rows[0].how, How::Own(Server::Watch)) {
            let added = watch(database, job.commands.program.step(0).args, replies)?;
            self.watches.borrow_mut().entry(name).or_default().extend(added);
        } else {
            database.run_next(&job.commands, replies, false).ok()?;
            self.watches.borrow_mut().remove(&name);
        }
        Some(())
    }
}

fn watch(database: &Rc<DatabasePart>, args: Args<'_>, replies: &mut Replies) -> Option<Vec<Watched>> {
    (args.len() <= KEYS_MAX && database.turns.admits(false)).then_some(())?;
    let (attempt, mut added) = (Attempt::new(database), Vec::with_capacity(args.len() - 1));
    for key in args.from(1).iter() {
        let (words, mut expiry) = (Watched::expiry_request(key), Vec::new());
        let steps = [Step { run: Work::Pure(pexpiretime), args: words.args() }].into_iter();
        let seen = database.run(steps, &attempt, &mut Answer { out: &mut expiry, is_resp3: false }).ok()?;
        replies.receipt = replies.receipt.and(seen);
        added.push(Watched::new(database, key, &expiry, database.watchers.watch(Space::Keys, key), None));
    }
    Answer { out: &mut replies.bytes, is_resp3: false }.ok();
    replies.ends.push(replies.bytes.len());
    Some(added)
}
