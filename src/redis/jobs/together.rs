//! Crossing commands of several jobs run as one: they share their locks, their messages and one commit.
//!
//! While a batch commits, the next one fills. So a key that all clients share costs one flush for each batch. No rule changes: the
//! commands were concurrent, and a batch is one serial order of them. A command that fails or takes long runs by itself.

use super::JobOutput;
use super::running::Running;
use super::serve::{add_looks, looks_of};
use crate::Redis;
use ringkv_command::table::{CommandSpec, How};
use ringkv_io::Class;
use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::crossing::commands::Commands;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::crossing::transaction::Stop;
use ringkv_keyspace::execution::program::{Portion, Program, Work};
use ringkv_keyspace::execution::run::{free_reply_bytes, is_nothing};
use ringkv_keyspace::messages::forwarded::steps_of;
use ringkv_keyspace::places::is_strict;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::Mode;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The limits of a batch: its commands, and the bytes of their words.
const ROWS_MAX: usize = 1024;
const BYTES_MAX: usize = 256 * 1024;
/// A longer transaction runs by itself, because a batch can end only between two.
const UNIT_ROWS_MAX: usize = 256;
const ARRAY_HEADER_BYTES: usize = "*256\r\n".len();
/// The next batch begins after this long, even if the last one still waits.
const TURN_MAX: Duration = Duration::from_millis(50);
/// A batch is taken apart after this long, so a lock that one command waits for does not hold up the others.
const BATCH_MAX: Duration = Duration::from_millis(250);

/// A batch begins anew at most so often to take in more commands.
const RESTARTS_MAX: u32 = 2;

/// Jobs share a batch if they agree in all of this.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Sort {
    number: u8,
    is_resp3: bool,
    writes: bool,
}

struct Member {
    running: Weak<Running>,
    rows: Range<usize>,
    bytes: usize,
}

/// The crossing commands that wait at one leader.
#[derive(Default)]
pub(super) struct Together {
    /// A sort is listed while its task runs.
    waiting: RefCell<BTreeMap<Sort, VecDeque<Member>>>,
    /// Batches are shorter by so many rows, because longer ones have ended early.
    shortened: Cell<usize>,
}

/// Runs the next commands of a job. False: the next one must run by itself.
pub(super) async fn run(running: &Rc<Running>) -> bool {
    let (redis, commands) = (&running.redis, &running.job.commands);
    let member = member_of(running);
    // In a strict namespace, each write has a version of its own.
    if member.rows.is_empty() || commands.is_untouched || is_strict(commands.number) || redis.profiler.wants_each_time() {
        return false;
    }
    let sort = Sort { number: commands.number, is_resp3: commands.is_resp3, writes: commands.writes };
    queue_of(redis, sort).push_back(member);
    running.changed.until(|| running.verdict.get().is_some()).await;
    running.verdict.take() == Some(true)
}

/// The jobs of a sort that wait. Its task runs from now on.
fn queue_of(redis: &Rc<Redis>, sort: Sort) -> RefMut<'_, VecDeque<Member>> {
    let begin = || {
        drop(redis.common.io.spawn(Class::Foreground, keep_running(redis.clone(), sort)));
        VecDeque::new()
    };
    RefMut::map(redis.partition.guests.together.waiting.borrow_mut(), |all| all.entry(sort).or_insert_with(begin))
}

/// The next commands, up to one that is large or names a partition without a leader.
fn member_of(running: &Rc<Running>) -> Member {
    let (redis, commands, first) = (&running.redis, &running.job.commands, running.next_unit().start);
    let mut member = Member { running: Rc::downgrade(running), rows: first..first, bytes: 0 };
    let rows_max = ROWS_MAX - running.redis.partition.guests.together.shortened.get();
    while member.rows.end < commands.rows.len() {
        let unit = commands.unit_at(member.rows.end);
        let steps = commands.program.steps(steps_of(&unit));
        let bytes = member.bytes + steps.clone().map(|step| step.args.span_bytes()).sum::<usize>();
        let fits = bytes <= BYTES_MAX && unit.len() <= UNIT_ROWS_MAX && (member.rows.is_empty() || unit.end - first <= rows_max);
        if !fits
            || steps.into_iter().any(|step| {
                matches!(work_of(step.run, commands.rows.len()), Work::Own(_)) || !redis.crossing.has_hosts(commands.number, step)
            })
        {
            break;
        }
        (member.rows.end, member.bytes) = (unit.end, bytes);
    }
    member
}

/// A blocking command that is the only one of its job runs without waiting: see `ready_pops`.
fn work_of(work: Work, commands: usize) -> Work {
    match work {
        Work::Own(CommandSpec { how: How::Wait(run, 0), .. }) if commands == 1 => Work::Pure(*run),
        other => other,
    }
}

async fn keep_running(redis: Rc<Redis>, sort: Sort) {
    let (io, together, restarts) = (&redis.common.io, &redis.partition.guests.together, Rc::new(Cell::new(0)));
    while let Some(members) = together.next_batch(sort) {
        let (redis, ended) = (redis.clone(), Rc::new(Signal::new()));
        let (end, raised, restarts) = (ended.wait(), ended.clone(), restarts.clone());
        drop(io.spawn(Class::Foreground, async move {
            let outcome = run_batch(&redis, sort, &members, restarts.get() < RESTARTS_MAX).await;
            restarts.update(|count| if matches!(outcome, Ended::Outgrown) { count + 1 } else { 0 });
            redis.partition.guests.together.settle(&redis, sort, members, outcome);
            // Until then, the next batch would only meet the locks of this one.
            if let Ended::Ran { receipt, .. } = outcome
                && sort.writes
            {
                _ = receipt.fulfilled(&redis.common.engine).await;
            }
            raised.raise();
        }));
        io.within(TURN_MAX, end).await;
    }
}

type Members = Vec<(Rc<Running>, Range<usize>)>;

/// What has become of a batch.
#[derive(Clone, Copy)]
enum Ended {
    /// Its first rows have run.
    Ran {
        rows: usize,
        receipt: Receipt,
    },
    /// Its first command cannot be in a batch.
    Refused,
    /// It has not run, and begins anew with the commands that have come meanwhile.
    Outgrown,
    Failed,
}

impl Together {
    /// Lets the members go on. Those that the batch has not come to are the first of the next one.
    fn settle(&self, redis: &Rc<Redis>, sort: Sort, members: Members, outcome: Ended) {
        let (all, rows_max) = (members.iter().map(|(_, rows)| rows.len()).sum::<usize>(), ROWS_MAX - self.shortened.get());
        let (reached, next_max) = match outcome {
            Ended::Ran { rows, .. } if rows == all => (all, rows_max + rows_max.div_ceil(8)),
            Ended::Ran { rows, .. } => (rows, rows),
            Ended::Outgrown => (0, rows_max),
            Ended::Refused => (1, rows_max / 2),
            Ended::Failed => (all, rows_max / 2),
        };
        self.shortened.set(ROWS_MAX - next_max.clamp(1, ROWS_MAX));
        let (mut before, mut left) = (0, Vec::new());
        for (running, rows) in members {
            match (before >= reached).then(|| member_of(&running)).filter(|member| !member.rows.is_empty()) {
                Some(member) => left.push(member),
                None => {
                    running.verdict.set(Some(before < reached && matches!(outcome, Ended::Ran { .. })));
                    running.changed.raise();
                }
            }
            before += rows.len();
        }
        for member in left.into_iter().rev() {
            queue_of(redis, sort).push_front(member);
        }
    }

    /// Whether more rows wait than a batch has that has just got its locks. Another fetch then costs less than another commit.
    fn would_double(&self, sort: Sort, (rows, bytes): (usize, usize)) -> bool {
        let (all, mut sum) = (self.waiting.borrow(), (rows, bytes));
        let doubles = all.get(&sort).into_iter().flatten().any(|member| {
            sum = (sum.0 + member.rows.len(), sum.1 + member.bytes);
            sum.0 > 2 * rows
        });
        doubles && sum.0 + self.shortened.get() <= ROWS_MAX && sum.1 <= BYTES_MAX
    }

    /// None: no job waits, and the sort's task ends.
    fn next_batch(&self, sort: Sort) -> Option<Members> {
        let mut all = self.waiting.borrow_mut();
        let Some(waiting) = all.get_mut(&sort).filter(|waiting| !waiting.is_empty()) else { return all.remove(&sort).and(None) };
        let (mut rows, mut bytes) = (self.shortened.get(), 0);
        let fits = |member: &&Member| {
            (rows, bytes) = (rows + member.rows.len(), bytes + member.bytes);
            rows <= ROWS_MAX && bytes <= BYTES_MAX
        };
        let count = waiting.iter().take_while(fits).count().max(1);
        Some(waiting.drain(..count).filter_map(|member| Some((member.running.upgrade()?, member.rows))).collect())
    }
}

async fn run_batch(redis: &Redis, sort @ Sort { number, is_resp3, writes }: Sort, members: &Members, may_grow: bool) -> Ended {
    let steps = members.iter().flat_map(|(running, rows)| running.job.commands.program.steps(rows.clone()));
    let (count, words, bytes) = steps.fold((0, 0, 0), |sum, step| (sum.0 + 1, sum.1 + step.args.len(), sum.2 + step.args.span_bytes()));
    let (io, mut program, mut units) = (&redis.common.io, Program::with_capacity(count, words, bytes), Vec::with_capacity(count));
    for (running, rows) in members {
        for unit in running.job.commands.units(rows.clone()) {
            let start = program.len();
            for step in running.job.commands.program.steps(steps_of(&unit)) {
                program.push(work_of(step.run, running.job.commands.rows.len()), step.args.iter());
            }
            units.push(start..program.len());
        }
    }
    let portion = Portion { range: 0..program.len(), source: Rc::new(program) };
    let (account, allowances) = (&redis.common.admit.account, members.iter().map(|(running, _)| running.job.commands.reply_bytes_max()));
    let allowance = allowances.fold(units.len().saturating_sub(members.len()) * free_reply_bytes(), usize::saturating_add);
    let has_room = &|bytes| bytes <= allowance && account.fits(Stage::JobReply, bytes);
    let is_lost = &|| may_grow && writes && redis.partition.guests.together.would_double(sort, (count, bytes));
    let commands =
        Commands { portion, number, is_resp3, client: 0, user: ringkv_acl::NODE, watched: &[], is_lost, has_room, units: &units };
    let mut crossing = pin!(redis.crossing.run(&commands, if writes { Mode::Exclusive } else { Mode::Shared }, Wishes::default()));
    let (mut ns, mut has_effect) = (0, false);
    // Nothing is awaited behind the commit, so the time limit cannot hide one.
    let timed = poll_fn(|context| {
        let (began, looks, before) = (io.read_clock(), looks_of(redis), (redis.common.engine.last(), redis.told()));
        let polled = crossing.as_mut().poll(context);
        has_effect |= before != (redis.common.engine.last(), redis.told());
        ns += io.read_clock().since(began).as_nanos() as u64;
        if let Some((first, _)) = members.first() {
            add_looks(redis, looks, &mut first.progress.borrow_mut().answered);
        }
        polled
    });
    let ran = match io.within(BATCH_MAX, timed).await {
        Some(Ok(Some(ran))) => ran,
        Some(Ok(None)) => return Ended::Outgrown,
        Some(Err(Stop::Refused(_))) => return Ended::Refused,
        _ => return Ended::Failed,
    };
    if let Some((first, _)) = members.first().filter(|_| ran.replies.len() > free_reply_bytes()) {
        first.progress.borrow_mut().reservations.push(account.charge(Stage::JobReply, ran.replies.len()));
    }
    let (units, mut done) = (&units[..ran.units], 0);
    let (mut units_left, start_of) = (units.iter(), |step: usize| step.checked_sub(1).map_or(0, |before| ran.ends[before]));
    for (running, rows) in members {
        if units_left.len() == 0 {
            break;
        }
        let own = &units_left.as_slice()[..running.job.commands.units(rows.clone()).count().min(units_left.len())];
        let bytes = own.iter().map(|steps| start_of(steps.end) - start_of(steps.start) + ARRAY_HEADER_BYTES).sum();
        running.progress.borrow_mut().answered.replies.bytes.reserve(bytes);
        for (unit, steps) in running.job.commands.units(rows.clone()).zip(&mut units_left) {
            let replies = &mut running.progress.borrow_mut().answered.replies;
            done += unit.len();
            let reply = &ran.replies[start_of(steps.start)..start_of(steps.end)];
            if matches!(running.job.commands.rows[unit.start].how, How::Wait(..)) && is_nothing(reply) {
                continue;
            }
            replies.begin_unit(&unit);
            replies.bytes.extend_from_slice(reply);
            replies.end_unit(&unit, ns / units.len() as u64);
            replies.receipt = replies.receipt.and(ran.receipt);
        }
        // A batch that has changed nothing may run again, so it needs no note and no flush.
        if writes && has_effect && !running.progress.borrow().answered.replies.ends.is_empty() {
            running.note_replies();
        }
    }
    Ended::Ran { rows: done, receipt: ran.receipt }
}
