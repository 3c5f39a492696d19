//! Serving clients that wait (`wait`): a write hands what it brings to those who came first, in the turn in which it comes.
//!
//! A waiting client's command runs again, in its place. Where that needs something from the disk, a task loads it and goes on from there;
//! those who come meanwhile stand behind. A client whose stream has ended is passed over.

use crate::Redis;
use crate::put_back::put_back;
use crate::wait::{Waiter, Wish};
use ringkv_command::db::{New, Space, Writes};
use ringkv_command::keys::type_of;
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::program::{Portion, Step, Work};
use ringkv_keyspace::run::{Attempt, Barred, Retry, RunError, is_nothing, storage_error};
use ringkv_keyspace::view::Guard;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::cell::Cell;
use std::rc::Rc;

/// Why somebody cannot be served yet.
enum Obstacle {
    /// Somebody has the database alone.
    Held,
    NotRun(Rc<Waiter>, RunError),
}

/// Something was written: whoever waits for it takes it now.
pub(crate) fn serve_waiters(redis: &Rc<Redis>, database: &Rc<DatabasePart>, writes: &Writes) {
    let lines = redis.waiters.of(database.index);
    if lines.is_empty() {
        return;
    }
    for write in writes.rows().iter().filter(|write| write.space == Space::Keys) {
        lines.changed(&write.key, matches!(write.new, New::Collection(..) | New::Parts));
    }
    serve_ready(redis, database);
}

/// The same after a change to a whole database.
pub(crate) fn serve_all_waiters(redis: &Rc<Redis>, database: &Rc<DatabasePart>) {
    redis.waiters.of(database.index).all_changed();
    serve_ready(redis, database);
}

pub(crate) fn serve_ready(redis: &Rc<Redis>, database: &Rc<DatabasePart>) {
    let lines = redis.waiters.of(database.index);
    if lines.is_serving.replace(true) {
        return;
    }
    // What one takes may be pushed to where another waits (BLMOVE).
    while let Some(key) = lines.next_ready() {
        let attempt = Attempt::new(database);
        let served = if !database.turns.admits(true) { Err(Obstacle::Held) } else { serve_key(redis, database, &key, &attempt, &[]) };
        if let Err(obstacle) = served {
            lines.begin_loading(&key);
            drop(redis.common.io.spawn(Class::Foreground, serve_later(redis.clone(), database.clone(), key, attempt, obstacle)));
        }
    }
    lines.is_serving.set(false);
}

/// Serves those who wait at a key once what is in the way is gone.
async fn serve_later(redis: Rc<Redis>, database: Rc<DatabasePart>, key: Vec<u8>, mut attempt: Attempt, mut obstacle: Obstacle) {
    let waiters = &redis.waiters;
    let lines = waiters.of(database.index);
    // There was nothing for these, which took long to find out. Should the key change meanwhile, it is looked at again.
    let mut passed: Vec<Rc<Waiter>> = Vec::new();
    loop {
        match obstacle {
            Obstacle::Held => {}
            Obstacle::NotRun(waiter, RunError::Retry(Retry::Yield)) => match serve_long(&redis, &database, &waiter).await {
                Ok(true) => {}
                Ok(false) => passed.push(waiter),
                Err(error) => give_error(&redis, &database, &waiter, &error),
            },
            Obstacle::NotRun(waiter, RunError::Retry(Retry::Barred(Barred::Foreign))) => send_away(&redis, &database, &waiter),
            Obstacle::NotRun(waiter, RunError::Retry(retry)) => {
                if let Err(error) = attempt.prepare(&database, retry).await {
                    give_error(&redis, &database, &waiter, &error);
                }
            }
            Obstacle::NotRun(waiter, RunError::Failed(error)) => give_error(&redis, &database, &waiter, &error),
        }
        database.turns.admitted(true).await;
        lines.is_serving.set(true);
        let served = serve_key(&redis, &database, &key, &attempt, &passed);
        lines.is_serving.set(false);
        match served {
            Ok(()) => break,
            Err(next) => obstacle = next,
        }
        serve_ready(&redis, &database);
    }
    lines.end_loading(&key);
    serve_ready(&redis, &database);
}

/// Serves those who wait at a key, as long as there is something for them. There is nothing for `passed`.
fn serve_key(redis: &Rc<Redis>, database: &Rc<DatabasePart>, key: &[u8], attempt: &Attempt, passed: &[Rc<Waiter>]) -> Result<(), Obstacle> {
    let lines = redis.waiters.of(database.index);
    for wish in lines.wishes(key) {
        let mut turn = 0;
        while let Some(waiter) = lines.next(key, &wish, &mut turn) {
            if waiter.client.conn.has_ended() || waiter.client.unblocked.get().is_some() {
                continue;
            }
            if passed.iter().any(|passed| Rc::ptr_eq(passed, &waiter)) {
                break;
            }
            match serve(redis, database, (key, &wish), &waiter, attempt) {
                Ok(true) => {}
                Ok(false) => break,
                Err(hindrance) => return Err(Obstacle::NotRun(waiter, hindrance)),
            }
        }
    }
    Ok(())
}

/// Runs a waiting client's command. False: there is nothing for those who want the same.
fn serve(
    redis: &Rc<Redis>,
    database: &Rc<DatabasePart>,
    (key, wish): (&[u8], &Wish),
    waiter: &Waiter,
    attempt: &Attempt,
) -> Result<bool, RunError> {
    let changes = redis.waiters.of(database.index).changes.get();
    if waiter.empty_at.get() == Some(changes) {
        return Ok(false);
    }
    if waiter.is_long.get() {
        return Err(RunError::Retry(Retry::Yield));
    }
    let (mut out, is_resp3) = (Vec::new(), waiter.client.about.borrow().is_resp3);
    let steps = [Step { run: Work::Waiting(waiter.run), args: waiter.args.args() }];
    // It is this client that reads and writes, not the one whose write brought something. What it is told of follows its answer.
    waiter.client.begin_answer();
    redis.tracking.begin(&waiter.client, database, steps.iter().copied());
    let ran = database.run(steps.into_iter(), attempt, &mut Answer { out: &mut out, is_resp3 });
    redis.tracking.end(database);
    if ran.is_err() || is_nothing(&out) || out.starts_with(b"-") {
        let (receipt, mut pushed) = waiter.client.end_answer();
        waiter.client.give(receipt, &mut pushed);
    }
    waiter.is_long.set(matches!(ran, Err(RunError::Retry(Retry::Yield))));
    let receipt = ran?;
    waiter.empty_at.set(is_nothing(&out).then_some(changes));
    // Another type at this key is no reason to stop waiting, unless a group was there; at another of its keys, it is.
    let is_other_type = out.starts_with(b"-WRONGTYPE") && !matches!(wish, Wish::Group(_)) && {
        let (mut answer, mut words) = (Vec::new(), OwnedArgs::default());
        [&b"type"[..], key].into_iter().for_each(|word| words.push(word));
        let steps = [Step { run: Work::Pure(type_of), args: words.args() }];
        database.run(steps.into_iter(), attempt, &mut Answer { out: &mut answer, is_resp3 })?;
        answer != wish.type_answer()
    };
    if is_other_type || is_nothing(&out) {
        return Ok(false);
    }
    redis.waiters.give(database.index, waiter, receipt, out);
    Ok(true)
}

/// The same for a command that takes long. Its client may go meanwhile.
async fn serve_long(redis: &Rc<Redis>, database: &Rc<DatabasePart>, waiter: &Waiter) -> Result<bool, EngineError> {
    let program = Portion::of(&[Step { run: Work::Waiting(waiter.run), args: waiter.args.args() }]);
    let is_resp3 = waiter.client.about.borrow().is_resp3;
    let (lines, changes) = (redis.waiters.of(database.index), Cell::new(None));
    // Called when it has its turn.
    let is_needless = || {
        changes.set(Some(lines.changes.get()));
        !waiter.is_in_line.get() || waiter.empty_at.get() == changes.get()
    };
    let done = match database.run_long(program, (false, is_resp3), Guard::Owner, &is_needless).await {
        Ok(done) => done,
        Err(RunError::Failed(error)) => return Err(error),
        Err(RunError::Retry(_)) => {
            send_away(redis, database, waiter);
            return Ok(true);
        }
    };
    match done.filter(|(_, answer)| !is_nothing(answer)) {
        Some((receipt, answer)) if waiter.is_in_line.get() => redis.waiters.give(database.index, waiter, receipt, answer),
        Some((_, answer)) => put_back(redis, database, waiter, &answer).await?,
        None => {
            waiter.empty_at.set(changes.get());
            return Ok(false);
        }
    }
    Ok(true)
}

/// The command needs a key of another partition, so its session runs it again.
fn send_away(redis: &Redis, database: &DatabasePart, waiter: &Waiter) {
    redis.waiters.remove(database.index, waiter);
    waiter.send_away();
}

fn give_error(redis: &Redis, database: &DatabasePart, waiter: &Waiter, error: &EngineError) {
    // It may have given up meanwhile.
    if waiter.is_in_line.get() {
        redis.waiters.give(database.index, waiter, Receipt::FULFILLED, format!("-{}\r\n", storage_error(error)).into_bytes());
    }
}
