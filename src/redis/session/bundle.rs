//! Runs consecutive small commands of a pipeline as one bundle.
//!
//! A bundle of writes is one record of the WAL and one step of the memtable, which halves the cost of a small write. Each command still
//! gets its own answer. If one write fails or needs the disk, none has happened, and they run one by one. A bundle of reads runs up to the
//! first such read. Scripts count as writes.

use super::access::Access;
use super::responder::Responder;
use crate::Redis;
use crate::client::{About, Wants};
use crate::partition::executor::{CommandRunner, Steps};
use crate::partition::transaction::Transaction;
use ringkv_command::storage::tree::is_same;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How};
use ringkv_engine::PREFETCH_MAX;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::{Attempt, Bundle};
use ringkv_runtime::flow::pace;
use ringkv_wire::resp::{Ahead, RequestReader};

/// The limits of a bundle: its commands, and the bytes of their requests.
const COMMANDS_MAX: usize = 16;
const BYTES_MAX: usize = 16 * 1024;
/// After a bundle of writes has failed, this many commands run one by one.
const APART: usize = 16;

/// The kind of bundle that a command may join. `None` means that it always runs by itself.
fn kind_of(row: &CommandSpec) -> Option<Bundle> {
    match row.how {
        How::Run(_) if !row.is_write => Some(Bundle::Reads),
        How::Run(_) | How::Eval => Some(Bundle::Writes),
        _ => None,
    }
}

/// Whether the client may run such commands now, and nobody could tell that they ran as a bundle. That excludes transactions and monitors.
#[inline]
pub(super) fn may_bundle(
    (responder, database): (&Responder, &DatabasePart),
    access: &Access,
    transaction: &Transaction,
    kind: Bundle,
) -> bool {
    let (client, redis) = (&responder.client, &responder.redis);
    let is_plain = !transaction.is_open() && client.wants.get() == Wants::All && !client.conn.is_listening();
    let About { is_known, database: number, .. } = *client.about.borrow();
    let is_served = is_known && !access.is_elsewhere() && database.number.get() == number;
    let is_free = !redis.monitors.is_on() && !redis.pause.is_on() && database.turns.admits(kind == Bundle::Writes);
    let may_write = || database.room.is_enough(redis.shared.limit.get());
    is_plain && is_served && is_free && (kind == Bundle::Reads || may_write())
}

/// The part of a session that looks ahead at pipelined requests, to prefetch their keys and to run them as bundles.
#[derive(Default)]
pub(super) struct Pipeline {
    /// The table row of the last command.
    pub last_row: Option<&'static CommandSpec>,
    /// Requests that were parsed ahead.
    ahead: Ahead,
    /// How many commands still run one by one before the next bundle is tried.
    apart: usize,
}

impl Pipeline {
    /// Prefetches the keys of the next requests into the CPU cache, because a cache miss costs as much as the rest of a small request.
    ///
    /// `prefetched` requests are covered already. Returns how many are covered after the next one. The parsed words stay in `ahead`.
    pub(super) fn prefetch(&mut self, database: &DatabasePart, reader: &RequestReader, prefetched: usize) -> usize {
        self.ahead.clear();
        if prefetched > 0 {
            return prefetched - 1;
        }
        while self.ahead.count() < PREFETCH_MAX && reader.look_ahead(&mut self.ahead, BYTES_MAX) {}
        let mut keys = [&[][..]; PREFETCH_MAX];
        let count = self.ahead.count();
        (0..count).for_each(|at| keys[at] = reader.args_ahead(&self.ahead, at).likely_key());
        // Do not prefetch a key that the previous request used: it is in the CPU cache.
        let other = |at: &usize| !is_same(keys[*at], keys[at.wrapping_sub(1) % PREFETCH_MAX]);
        if (1..count).any(|at| other(&at)) {
            let is_written = self.last_row.is_some_and(|row| row.is_write || matches!(row.how, How::Eval));
            database.prefetch((0..count).filter(other).map(|at| keys[at]), is_written);
        }
        count.saturating_sub(1)
    }

    /// Runs up to `count` of the next requests as a bundle, and returns how many ran. 0 means that the next one must run by itself.
    pub(super) fn run_bundle(
        &mut self,
        executor: &mut CommandRunner<'_>,
        access: &Access,
        transaction: &Transaction,
        reader: &mut RequestReader,
        count: usize,
    ) -> usize {
        // Try only after a command that could be bundled: such a client usually sends more of them.
        if count < 2 || self.last_row.and_then(kind_of).is_none() {
            return 0;
        }
        if self.apart > 0 {
            self.apart -= 1;
            return 0;
        }
        let mut ahead = std::mem::take(&mut self.ahead);
        let rows = self.look_ahead(&executor.redis, access, reader, &mut ahead, count.min(COMMANDS_MAX));
        let kind = rows.first().and_then(|row| kind_of(row));
        let ran = match kind {
            Some(kind) if rows.len() > 1 && may_bundle((executor, executor.database), access, transaction, kind) => {
                self.run_these(executor, access, transaction, (reader, &ahead), &rows, kind)
            }
            _ => 0,
        };
        reader.skip(&ahead, ran);
        self.apart = match kind {
            _ if ran > 0 => 0,
            // The next read needs the disk. The reads after it may not.
            Some(Bundle::Reads) if rows.len() > 1 => 1,
            _ => APART,
        };
        self.ahead = ahead;
        ran
    }

    /// The rows of the next requests, up to the first that is not small or is of another kind.
    fn look_ahead(
        &self,
        redis: &Redis,
        access: &Access,
        reader: &RequestReader,
        ahead: &mut Ahead,
        count: usize,
    ) -> Vec<&'static CommandSpec> {
        let mut rows: Vec<&'static CommandSpec> = Vec::with_capacity(count);
        while rows.len() < count && (rows.len() < ahead.count() || reader.look_ahead(ahead, BYTES_MAX)) {
            let args = reader.args_ahead(ahead, rows.len());
            let last = rows.last().copied().or(self.last_row);
            let is_like = |row: &CommandSpec| kind_of(row).is_some() && rows.first().is_none_or(|first| kind_of(first) == kind_of(row));
            match last.filter(|row| row.is_named(args)).or_else(|| row_of(args)) {
                Some(row)
                    if is_like(row) && row.takes(args.len()) && redis.profiler.may_be_quick(row, args) && access.has_rights(row, args) =>
                {
                    rows.push(row);
                }
                _ => break,
            }
        }
        rows
    }

    /// Runs the bundle, and returns how many of its commands ran.
    fn run_these(
        &mut self,
        executor: &mut CommandRunner<'_>,
        access: &Access,
        transaction: &Transaction,
        (reader, ahead): (&RequestReader, &Ahead),
        rows: &[&'static CommandSpec],
        kind: Bundle,
    ) -> usize {
        let work = |row: &CommandSpec| if let How::Run(run) = row.how { Work::Pure(run) } else { Work::Script(access.user()) };
        let steps: Vec<Step<'_>> =
            rows.iter().enumerate().map(|(at, row)| Step { run: work(row), args: reader.args_ahead(ahead, at) }).collect();
        let redis = executor.redis.clone();
        let database = executor.database.clone();
        let at = executor.output.bytes.len();
        let cost = || pace::cost(steps.iter().map(|step| step.args.bytes()).sum(), steps.len());
        if kind == Bundle::Writes && !redis.common.may_write(cost()) {
            return 0;
        }
        // The keyspace refuses a bundle that writes an awaited key. The likely keys show most of those without running it.
        let lines = redis.partition.waiters.of(database.index);
        if kind == Bundle::Writes && !lines.is_empty() && steps.iter().any(|step| lines.has_line_at(step.args.likely_key())) {
            return 0;
        }
        let (attempt, gate) = (Attempt::of_bundle(&database, kind, rows), executor.gate(false));
        executor.may_be_older = kind == Bundle::Reads && transaction.watched.is_empty();
        let done = executor.try_steps(Steps::Few(&steps), (&attempt, &gate), 0);
        let Ok(receipt) = done else { return 0 };
        executor.responder.pass(&gate, executor.responder.output.bytes.len() - at);
        executor.output.depend_on(receipt);
        let rows = &rows[..attempt.ran.get()];
        executor.output.may_have_published |= redis.channels.is_owing() && rows.iter().any(|row| matches!(row.how, How::Eval));
        redis.count_commands(&executor.client, rows.len());
        redis.profiler.measured_together(&executor.client, rows);
        executor.client.last.set(redis.common.io.now());
        self.last_row = rows.last().copied();
        if self.last_row.is_some() {
            executor.client.last_command.set(self.last_row);
        }
        rows.len()
    }
}
