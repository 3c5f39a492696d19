//! How long commands keep their core busy: the figures of each command, and what becomes of slow ones.
//!
//! Time counts while a command runs, not while it waits for a disk or another client. Reading the clock costs as much as a part of a small
//! command. So quick commands that come together share one reading, and the time between two readings is divided among them. All others,
//! and all commands where the settings ask for times below a millisecond, have a reading of their own.

use super::client::Client;
use super::latency::Span;
use super::slowlog::Entry;
use super::words::OperatorWord;
use crate::front::shard::Shard;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

/// Quick commands that share a reading of the clock.
const SHARED_MAX: usize = 16;
/// A request of more arguments or bytes is not quick, whatever its command.
const QUICK_ARGUMENTS_MAX: usize = 32;
const QUICK_BYTES_MAX: usize = 16 * 1024;
/// A range of so many elements is quick.
const QUICK_ELEMENTS_MAX: u64 = 32;
/// From this limit on, sharing a reading cannot hide a slow command.
const SHARED_LIMIT_US: i64 = 1000;

/// A page of a leaderboard or a list, by positions from its start.
fn is_short_range(row: &CommandSpec, args: Args<'_>) -> bool {
    let position = |at| u64::try_from(parse_i64(args.get(at)?)?).ok();
    row.has_flag(Flag::IndexRange)
        && args.len() == 4 + usize::from(args.is(4, "withscores"))
        && position(2).zip(position(3)).is_some_and(|(first, last)| last < first + QUICK_ELEMENTS_MAX)
}

impl Shard {
    /// Runs a command of this client, and notes how long it kept the core busy.
    pub(super) async fn measured(
        self: &Rc<Shard>,
        client: &Client,
        row: &'static CommandSpec,
        args: Args<'_>,
        mut run: Pin<&mut impl Future<Output = ()>>,
    ) {
        let meter = &client.meter;
        let is_shared = self.is_quick(row, args);
        if !is_shared {
            meter.settle(&self.io, &self.redis.times);
        }
        let mut is_first = true;
        poll_fn(|context| {
            if !std::mem::take(&mut is_first) {
                // The clock was read before this task's turn.
                meter.begin(self.io.now());
            }
            let polled = run.as_mut().poll(context);
            if polled.is_pending() {
                // The quick ones before it did not wait.
                meter.settle(&self.io, &self.redis.times);
                meter.before_ns.set(meter.before_ns.get() + meter.since(self.io.read_clock()));
                meter.has_waited.set(true);
            }
            polled
        })
        .await;
        if is_shared && !meter.has_waited.take() {
            let is_full = {
                let mut shared = meter.shared.borrow_mut();
                shared.push(row);
                shared.len() >= SHARED_MAX
            };
            if is_full {
                meter.settle(&self.io, &self.redis.times);
            }
            return;
        }
        meter.has_waited.set(false);
        let ns = meter.before_ns.take() + meter.since(self.io.read_clock());
        self.redis.times.change(row, |figure| figure.note(ns, 1));
        self.note_slow(client, row, args, ns / 1000);
    }

    /// Whether a command may share a reading of the clock with others.
    fn is_quick(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        (row.is_quick || is_short_range(row, args)) && self.is_small(args)
    }

    /// Whether a command may run in a bundle. Scripts that take long there run again by themselves.
    pub(super) fn may_be_quick(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        self.is_quick(row, args) || matches!(row.how, How::Eval) && self.is_small(args)
    }

    fn is_small(&self, args: Args<'_>) -> bool {
        args.len() <= QUICK_ARGUMENTS_MAX && args.span_bytes() <= QUICK_BYTES_MAX && !self.wants_each_time()
    }

    /// Quick commands of a client have run together.
    pub(super) fn measured_together(&self, client: &Client, rows: &[&'static CommandSpec]) {
        client.meter.shared.borrow_mut().extend_from_slice(rows);
        if client.meter.shared.borrow().len() >= SHARED_MAX {
            client.meter.settle(&self.io, &self.redis.times);
        }
    }

    /// Somebody asks for times that quick commands may reach, too.
    fn wants_each_time(&self) -> bool {
        (0..SHARED_LIMIT_US).contains(&self.redis.settings.values.slowlog_slower_us.get()) || self.latency_threshold_ms() > 0
    }

    fn note_slow(self: &Rc<Shard>, client: &Client, row: &CommandSpec, args: Args<'_>, us: u64) {
        let settings = &self.redis.settings.values;
        let is_slow = u64::try_from(settings.slowlog_slower_us.get()).is_ok_and(|limit_us| us >= limit_us);
        if is_slow && settings.slowlog_len_max.get() > 0 {
            self.tell_keeper(OperatorWord::Slow(Box::new(Entry::new(client, row, args, self.io.wall_ms(), us))));
        }
        if us >= 1000 {
            self.note_span(if row.has_flag(Flag::Fast) { "fast-command" } else { "command" }, us / 1000);
        }
    }

    /// From here on LATENCY shows what was slow; 0: nothing is shown.
    pub(super) fn latency_threshold_ms(&self) -> u64 {
        self.redis.settings.values.latency_threshold_ms.get() as u64
    }

    /// Something took so long that LATENCY shows it.
    pub(super) fn note_span(self: &Rc<Shard>, event: &'static str, ms: u64) {
        if self.latency_threshold_ms() > 0 && ms >= self.latency_threshold_ms() {
            self.tell_keeper(OperatorWord::Span(Span { event, at_s: self.io.wall_ms() / 1000, ms }));
        }
    }
}
