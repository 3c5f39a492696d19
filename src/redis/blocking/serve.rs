//! Serving clients that wait (`wait`): a write hands what it brings to those who came first, in the turn in which it comes.
//!
//! A waiting client's command runs again, in its place. Where that needs something from the disk, a task loads it and goes on from there;
//! those who come meanwhile stand behind. A client whose stream has ended is passed over.
//!
//! A client of another node first gets an offer (`jobs::offers`), and the same task waits for the answer. If the offer lapses, the client
//! leaves the line. Its session tries again when its node answers.
//!
//! Equal readers share a large reply (`replies`). A reader for whose reply there is no room runs its command itself. After a large pop, the
//! next one waits for room.

use crate::Redis;
use crate::blocking::put_back::put_back;
use crate::blocking::replies::{Given, Reply, is_large, reply_stage};
use crate::blocking::wait::{GroupWish, Lines, Waiter, Wish, signature_of};
use crate::jobs::offers::Offer;
use ringkv_base::time::Mono;
use ringkv_command::blocking::group_lags;
use ringkv_command::db::{New, Space, Writes};
use ringkv_command::keys::type_of;
use ringkv_engine::EngineError;
use ringkv_io::{Class, Io, within};
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::long::Checks;
use ringkv_keyspace::execution::program::{Portion, Step, Work};
use ringkv_keyspace::execution::run::{Attempt, Retry, RunError, is_nothing, storage_error};
use ringkv_keyspace::execution::task::{Ended, Rules, Task};
use ringkv_keyspace::execution::view::Guard;
use ringkv_runtime::flow::account::{Holder, Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// The most clients of a line that get an offer together.
const OFFERS_AT_ONCE_MAX: usize = 256;
/// Other tasks get a turn once replies of so many bytes are made.
const MADE_BYTES_MAX: usize = 4 << 20;

/// Why somebody cannot be served yet.
enum Obstacle {
    /// The next try waits for its turn, if another client has the database alone.
    Held,
    NotRun(Rc<Waiter>, RunError),
    /// The next client's node has not answered this yet.
    Offered(Rc<Offer>),
    /// See `Round::wanted_bytes`.
    NoRoom(Rc<Holder>),
    /// See `MADE_BYTES_MAX`.
    LongTurn,
}

/// What is known while the clients at one key are served.
#[derive(Default)]
struct Round {
    /// There was nothing for these, which took long to find out. Should the key change meanwhile, it is looked at again.
    passed: Vec<Rc<Waiter>>,
    /// By the lines and turns of their clients.
    offers: BTreeMap<(Wish, u64), Rc<Offer>>,
    /// How many further clients get an offer along with the next one. It grows, so that a burst takes few round trips.
    ahead: usize,
    /// The large replies of readers by their signatures, each with the count of `Lines::changes` at which it was read.
    read: BTreeMap<Vec<u8>, (u64, Receipt, Weak<Reply>)>,
    /// The length of the last reply that took something. The next one needs a `lease` of that size, if it is large.
    wanted_bytes: usize,
    lease: Option<Lease>,
    /// The bytes of the large replies of this turn.
    made_bytes: usize,
}

impl Round {
    /// Ends a client's wait with the reply that its command has made at this count of `Lines::changes`.
    fn give(&mut self, redis: &Redis, database: &DatabasePart, waiter: &Waiter, changes: u64, (receipt, bytes): (Receipt, Vec<u8>)) {
        let (len, lease) = (bytes.len(), self.lease.take());
        if waiter.takes {
            self.wanted_bytes = len;
        }
        if !is_large(len) {
            return redis.partition.waiters.give(database.index, waiter, receipt, Given::Own(bytes, None));
        }
        self.made_bytes += len;
        let given = if let Some(signature) = signature_of(&waiter.client, waiter.args.args()) {
            let Some(reply) = Reply::try_new(redis, bytes) else { return send_away(redis, database, waiter) };
            self.read.insert(signature, (changes, receipt, Rc::downgrade(&reply)));
            Given::Shared(reply)
        } else {
            let lease = lease.unwrap_or_else(|| redis.common.admit.account.charge(reply_stage(redis), len));
            lease.resize(len);
            Given::Own(bytes, Some(lease))
        };
        redis.partition.waiters.give(database.index, waiter, receipt, given);
    }

    /// The reply of an equal reader, if no key has changed since.
    fn reply_for(&self, lines: &Lines, waiter: &Waiter) -> Option<(Receipt, Rc<Reply>)> {
        if self.read.is_empty() {
            return None;
        }
        let (changes, receipt, reply) = self.read.get(&signature_of(&waiter.client, waiter.args.args())?)?;
        Some((*receipt, reply.upgrade().filter(|_| *changes == lines.changes.get())?))
    }

    /// Whether the next client may take something.
    fn find_room(&mut self, redis: &Redis, waiter: &Waiter) -> bool {
        if self.lease.is_none() && is_large(self.wanted_bytes) {
            self.lease = holder_for(redis, waiter).try_reserve(self.wanted_bytes);
            return self.lease.is_some();
        }
        true
    }

    /// Whether a client takes something large without a lease, while the replies of other rounds fill the memory.
    fn must_wait(&self, redis: &Redis, waiter: &Waiter, bytes: usize) -> bool {
        waiter.takes && self.lease.is_none() && is_large(bytes) && redis.common.admit.account.is_full(reply_stage(redis))
    }

    /// The offer to the remote client that has this turn. It is made now if there is none.
    fn offer(&mut self, lines: &Lines, (key, wish): (&[u8], &Wish), turn: u64, now: Mono) -> Rc<Offer> {
        if !self.offers.contains_key(&(wish.clone(), turn)) {
            self.offers.retain(|_, offer| now < offer.lapses_at);
            let mut last = turn - 1;
            for _ in 0..=self.ahead {
                let Some(waiter) = lines.next(key, wish, &mut last) else { break };
                if let Some(job) = waiter.remote_taker() {
                    self.offers.entry((wish.clone(), last)).or_insert_with(|| job.offer());
                }
            }
            self.ahead = (4 * self.ahead + 3).min(OFFERS_AT_ONCE_MAX - 1);
        }
        self.offers[&(wish.clone(), turn)].clone()
    }

    fn has_accepted(&self, wish: &Wish, turn: u64, now: Mono) -> bool {
        self.offers.get(&(wish.clone(), turn)).is_some_and(|offer| offer.is_accepted() && now < offer.lapses_at)
    }

    /// The key has nothing more for a line. A later push needs new offers.
    fn withdraw(&mut self, wish: &Wish) {
        self.offers.retain(|(line, _), _| line != wish);
        self.ahead = 0;
    }

    /// Called after a pause. Clients whose answers have grown old keep their places, and get new offers.
    fn forget_old_answers(&mut self, now: Mono) {
        self.offers.retain(|_, offer| !offer.is_accepted() || now < offer.lapses_at);
    }

    async fn await_answer(&mut self, io: &Io, offer: &Offer) {
        if within(io, offer.lapses_at, offer.accepted()).await.is_none() {
            // The other answers are old by now. Their clients keep their places, and get new offers.
            self.offers.retain(|_, offer| !offer.is_accepted());
        }
    }
}

/// Something was written: whoever waits for it takes it now.
pub(crate) fn serve_waiters(redis: &Rc<Redis>, database: &Rc<DatabasePart>, writes: &Writes) {
    let lines = redis.partition.waiters.of(database.index);
    if lines.is_empty() {
        return;
    }
    for write in writes.rows().iter().filter(|write| write.space == Space::Keys && lines.may_have_line_at(&write.key)) {
        lines.changed(&write.key, matches!(write.new, New::Collection(..) | New::Parts));
    }
    serve_ready(redis, database);
}

/// The same after a change to a whole database.
pub(crate) fn serve_all_waiters(redis: &Rc<Redis>, database: &Rc<DatabasePart>) {
    redis.partition.waiters.of(database.index).all_changed();
    serve_ready(redis, database);
}

pub(crate) fn serve_ready(redis: &Rc<Redis>, database: &Rc<DatabasePart>) {
    let lines = redis.partition.waiters.of(database.index);
    if lines.is_serving.replace(true) {
        return;
    }
    // What one takes may be pushed to where another waits (BLMOVE).
    while let Some(key) = lines.next_ready() {
        let mut round = Round::default();
        let is_free = database.turns.admits(true);
        let served = if is_free { serve_key(redis, database, &key, &Attempt::new(database), &mut round) } else { Err(Obstacle::Held) };
        if let Err(obstacle) = served {
            lines.begin_loading(&key);
            let serving = Serving { redis: redis.clone(), database: database.clone(), key, round, stopped: None };
            drop(redis.common.io.spawn(Class::Foreground, serving.run(obstacle)));
        }
    }
    lines.is_serving.set(false);
}

/// Serves the clients at a key whose first try has met an obstacle.
struct Serving {
    redis: Rc<Redis>,
    database: Rc<DatabasePart>,
    key: Vec<u8>,
    round: Round,
    /// The client whose command has not run in the last try.
    stopped: Option<Rc<Waiter>>,
}

impl Serving {
    async fn run(mut self, first: Obstacle) {
        let (redis, database, mut next) = (self.redis.clone(), self.database.clone(), Some(first));
        while let Some(obstacle) = next {
            self.wait_out(obstacle).await;
            // The loads are those of many clients. Some only decide on an offer, so they must not lead to a long command.
            let ended = database.run_task(&mut self, Rules { loads_max: Rules::ANY_LOADS, ..Rules::new(true) }).await;
            next = match (ended, self.stopped.take()) {
                (Ok(Ended::Done(next)), _) => next,
                (ended, waiter) => {
                    self.deal_with(&waiter.expect("only a client's command fails"), ended);
                    Some(Obstacle::Held)
                }
            };
        }
        redis.partition.waiters.of(database.index).end_loading(&self.key);
        serve_ready(&redis, &database);
    }

    async fn wait_out(&mut self, obstacle: Obstacle) {
        let (redis, round) = (&self.redis, &mut self.round);
        match obstacle {
            // `run_task` meets these again, and waits for them.
            Obstacle::Held | Obstacle::NotRun(..) => return,
            Obstacle::Offered(offer) => return round.await_answer(&redis.common.io, &offer).await,
            Obstacle::LongTurn => {
                round.made_bytes = 0;
                redis.common.io.yield_now().await;
            }
            Obstacle::NoRoom(holder) => round.lease = Some(holder.reserve(round.wanted_bytes).await),
        }
        round.forget_old_answers(redis.common.io.now());
    }

    /// Called when a client's command cannot run here.
    fn deal_with(&mut self, waiter: &Waiter, ended: Result<Ended<Option<Obstacle>>, EngineError>) {
        match ended {
            // The client keeps its place, and the line waits for room.
            Ok(Ended::NoRoom(bytes)) if self.round.must_wait(&self.redis, waiter, bytes) => self.round.wanted_bytes = bytes,
            Ok(_) => send_away(&self.redis, &self.database, waiter),
            Err(error) => give_error(&self.redis, &self.database, waiter, &error),
        }
    }
}

impl Task for Serving {
    /// The next obstacle. None: all clients have what there is for them.
    type Done = Option<Obstacle>;

    fn try_now(&mut self, attempt: &Attempt, _loads: usize) -> Result<Self::Done, RunError> {
        let lines = self.redis.partition.waiters.of(self.database.index);
        lines.is_serving.set(true);
        let served = serve_key(&self.redis, &self.database, &self.key, attempt, &mut self.round);
        lines.is_serving.set(false);
        if served.is_err() {
            serve_ready(&self.redis, &self.database);
        }
        match served {
            Err(Obstacle::NotRun(waiter, error)) => {
                self.stopped = Some(waiter);
                Err(error)
            }
            served => Ok(served.err()),
        }
    }

    /// The client may go meanwhile.
    async fn run_long(&mut self) -> Result<Self::Done, RunError> {
        let (redis, database, round) = (&self.redis, &self.database, &mut self.round);
        let waiter = self.stopped.as_ref().expect("only a client's command is long");
        let program = Portion::of(&[Step { run: Work::Waiting(waiter.run), args: waiter.args.args() }]);
        let is_resp3 = waiter.client.about.borrow().is_resp3;
        let (lines, changes) = (redis.partition.waiters.of(database.index), Cell::new(None));
        // Called when it has its turn.
        let is_needless = || {
            changes.set(Some(lines.changes.get()));
            !waiter.is_in_line.get() || waiter.empty_at.get() == changes.get()
        };
        let fits = |bytes| has_room(waiter, bytes) && !round.must_wait(redis, waiter, bytes);
        let done = database.run_long(program, (false, is_resp3), Guard::Owner, Checks::new(&is_needless, &fits)).await?;
        match done.filter(|(_, answer)| !is_nothing(answer)) {
            Some(reply) if waiter.is_in_line.get() => round.give(redis, database, waiter, changes.get().unwrap_or(0), reply),
            Some((_, answer)) => put_back(redis, database, (waiter.action, waiter.args.args()), &answer).await.map_err(RunError::Failed)?,
            None => {
                waiter.empty_at.set(changes.get());
                round.passed.push(waiter.clone());
            }
        }
        Ok(Some(Obstacle::Held))
    }
}

/// Serves those who wait at a key, as long as there is something for them.
fn serve_key(redis: &Rc<Redis>, database: &Rc<DatabasePart>, key: &[u8], attempt: &Attempt, round: &mut Round) -> Result<(), Obstacle> {
    let lines = redis.partition.waiters.of(database.index);
    // Several groups may wait at a stream. Their offers are under way together.
    let mut awaited = None;
    for wish in lines.wishes(key) {
        let mut turn = 0;
        while let Some(waiter) = lines.next(key, &wish, &mut turn) {
            if waiter.client.conn.has_ended() || waiter.client.unblocked.get().is_some() {
                continue;
            }
            if round.passed.iter().any(|passed| Rc::ptr_eq(passed, &waiter)) {
                break;
            }
            if let Some((receipt, reply)) = round.reply_for(lines, &waiter) {
                redis.partition.waiters.give(database.index, &waiter, receipt, Given::Shared(reply));
                continue;
            }
            if round.made_bytes > MADE_BYTES_MAX {
                return Err(Obstacle::LongTurn);
            }
            let (now, has_room) = (redis.common.io.now(), !waiter.takes || round.find_room(redis, &waiter));
            if !has_room || waiter.remote_taker().is_some() && !round.has_accepted(&wish, turn, now) {
                if !may_find(lines, database, (key, &wish), &waiter, attempt).map_err(|why| Obstacle::NotRun(waiter.clone(), why))? {
                    round.withdraw(&wish);
                    break;
                }
                if !has_room {
                    return Err(Obstacle::NoRoom(holder_for(redis, &waiter)));
                }
                let offer = round.offer(lines, (key, &wish), turn, now);
                if now < offer.lapses_at {
                    awaited.get_or_insert(offer);
                    break;
                }
                send_away(redis, database, &waiter);
                continue;
            }
            match serve(redis, database, (key, &wish), &waiter, attempt, round) {
                Ok(true) => {}
                Ok(false) => {
                    round.withdraw(&wish);
                    break;
                }
                Err(hindrance) => return Err(Obstacle::NotRun(waiter, hindrance)),
            }
        }
    }
    awaited.map_or(Ok(()), |offer| Err(Obstacle::Offered(offer)))
}

/// Whether a key may have something for a client, so that an offer is worth its round trip.
fn may_find(
    lines: &Lines,
    database: &Rc<DatabasePart>,
    (key, wish): (&[u8], &Wish),
    waiter: &Waiter,
    attempt: &Attempt,
) -> Result<bool, RunError> {
    if waiter.empty_at.get() == Some(lines.changes.get()) {
        return Ok(false);
    }
    let found = if let Wish::Group(GroupWish { name, claim_ms: None }) = wish {
        has_lag(database, (key, name), attempt)
    } else if matches!(wish, Wish::Group(_)) {
        let (mut out, steps) = (Vec::new(), [Step { run: Work::Trial(waiter.run), args: waiter.args.args() }]);
        database.run(steps.into_iter(), attempt, &mut Answer { out: &mut out, is_resp3: false }).map(|_| !is_nothing(&out))
    } else {
        has_wanted_type(database, (key, wish), attempt)
    };
    if matches!(found, Err(RunError::Retry(Retry::Yield))) { Ok(true) } else { found }
}

fn has_lag(database: &Rc<DatabasePart>, (key, group): (&[u8], &[u8]), attempt: &Attempt) -> Result<bool, RunError> {
    let (mut answer, words): (_, OwnedArgs) = (Vec::new(), [&b"lags"[..], key, group].into_iter().collect());
    let steps = [Step { run: Work::Trial(group_lags), args: words.args() }];
    database.run(steps.into_iter(), attempt, &mut Answer { out: &mut answer, is_resp3: false })?;
    Ok(answer != b":0\r\n")
}

fn has_wanted_type(database: &Rc<DatabasePart>, (key, wish): (&[u8], &Wish), attempt: &Attempt) -> Result<bool, RunError> {
    let (mut answer, words): (_, OwnedArgs) = (Vec::new(), [&b"type"[..], key].into_iter().collect());
    let steps = [Step { run: Work::Trial(type_of), args: words.args() }];
    database.run(steps.into_iter(), attempt, &mut Answer { out: &mut answer, is_resp3: false })?;
    Ok(answer == wish.type_answer())
}

/// Runs a waiting client's command. False: there is nothing for those who want the same.
fn serve(
    redis: &Rc<Redis>,
    database: &Rc<DatabasePart>,
    (key, wish): (&[u8], &Wish),
    waiter: &Waiter,
    attempt: &Attempt,
    round: &mut Round,
) -> Result<bool, RunError> {
    let changes = redis.partition.waiters.of(database.index).changes.get();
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
    let fits = |bytes| has_room(waiter, bytes) && !round.must_wait(redis, waiter, bytes);
    let ran = database.run_if(&fits, steps.into_iter(), attempt, &mut Answer { out: &mut out, is_resp3 });
    redis.tracking.end(database);
    if ran.is_err() || is_nothing(&out) || out.starts_with(b"-") {
        let (receipt, mut pushed) = waiter.client.end_answer();
        waiter.client.give_pushed(receipt, &mut pushed);
    }
    waiter.is_long.set(matches!(ran, Err(RunError::Retry(Retry::Yield))));
    let receipt = ran?;
    waiter.empty_at.set(is_nothing(&out).then_some(changes));
    // Another type at this key is no reason to stop waiting, unless a group was there; at another of its keys, it is.
    let is_other_type =
        out.starts_with(b"-WRONGTYPE") && !matches!(wish, Wish::Group(_)) && !has_wanted_type(database, (key, wish), attempt)?;
    if is_other_type || is_nothing(&out) {
        return Ok(false);
    }
    round.give(redis, database, waiter, changes, (receipt, out));
    Ok(true)
}

/// Who reserves a large pop. The client's own holder keeps an overdraft until the client has read the reply, so the next pop waits. A
/// holder that has bytes already may not overdraw, and would hold up the line.
fn holder_for(redis: &Redis, waiter: &Waiter) -> Rc<Holder> {
    let (own, stage) = (&waiter.client.conn.replies, reply_stage(redis));
    if own.stage == stage && own.held() == 0 { own.clone() } else { redis.common.admit.account.holder(stage) }
}

/// Whether the client's core can take a reply. That of a reader can be dropped there.
fn has_room(waiter: &Waiter, bytes: usize) -> bool {
    let replies = &waiter.client.conn.replies;
    !waiter.takes || bytes <= waiter.client.allowance() && !(replies.stage == Stage::Call && replies.is_stage_full())
}

/// The command needs a key of another partition or room for its reply, or its offer has lapsed. Its session runs it again.
fn send_away(redis: &Redis, database: &DatabasePart, waiter: &Waiter) {
    redis.partition.waiters.remove(database.index, waiter);
    waiter.send_away();
}

fn give_error(redis: &Redis, database: &DatabasePart, waiter: &Waiter, error: &EngineError) {
    // It may have given up meanwhile.
    if waiter.is_in_line.get() {
        redis.partition.waiters.give(
            database.index,
            waiter,
            Receipt::FULFILLED,
            Given::Own(format!("-{}\r\n", storage_error(error)).into_bytes(), None),
        );
    }
}
