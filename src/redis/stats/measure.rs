//! Measures how long commands keep their core busy, for INFO commandstats, SLOWLOG and LATENCY.
//!
//! Time counts while a command runs, not while it waits for the disk or for another client. Reading the clock is a noticeable part of the
//! cost of a small command. Consecutive quick commands therefore share one reading, and the elapsed time is divided among them. Every
//! other command is timed by itself. So are quick ones if the slow log's threshold is below a millisecond, or LATENCY is switched on.

use crate::client::Client;
use crate::cores::words::{OperatorWord, Word};
use crate::stats::latency::{Latency, Span};
use crate::stats::slowlog::{Entry, SlowLog};
use crate::stats::times::{Meter, Times};
use ringkv_command::table::{Action, CommandSpec, Flag, How};
use ringkv_keyspace::shared::Shared;
use ringkv_keyspace::values::SettingValues;
use ringkv_runtime::Common;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

/// The core that keeps the slow log and the events of LATENCY for the whole node.
pub(crate) const KEEPER: u16 = 0;
/// At most this many quick commands share a reading of the clock.
const SHARED_MAX: usize = 16;
/// A request with more arguments or bytes is not quick, whatever its command is.
const QUICK_ARGUMENTS_MAX: usize = 32;
const QUICK_BYTES_MAX: usize = 16 * 1024;
/// A range of at most this many elements is quick.
const QUICK_ELEMENTS_MAX: u64 = 32;
/// If the slow log's threshold is at least this high, a shared reading cannot hide a slow command.
const SHARED_LIMIT_US: i64 = 1000;

/// Whether the request reads a short range of a list or sorted set, with indexes that count from the start.
#[inline(never)]
fn is_short_range(row: &CommandSpec, args: Args<'_>) -> bool {
    let position = |at| u64::try_from(parse_i64(args.get(at)?)?).ok();
    row.has_flag(Flag::IndexRange)
        && args.len() == 4 + usize::from(args.is(4, "withscores"))
        && position(2).zip(position(3)).is_some_and(|(first, last)| last < first + QUICK_ELEMENTS_MAX)
}

/// Whether the request reads all of a JSON document, which costs what GET of its text does.
fn is_whole_document(row: &CommandSpec, args: Args<'_>) -> bool {
    row.action == Action::JsonGet && args.len() <= 3 && args.get(2).is_none_or(|path| matches!(path, b"$" | b"."))
}

/// Whether a command's waits are no latency: those of WAIT, and of an operator's commands, which include the long polls of the feed.
/// A command that blocks on keys restarts its time by itself.
fn waits_on_purpose(row: &CommandSpec) -> bool {
    row.has_flag(Flag::Admin) || row.has_flag(Flag::Blocking) && matches!(row.how, How::Own(_))
}

/// The timings of one core's commands.
pub(crate) struct Profiler {
    common: Rc<Common>,
    values: Rc<SettingValues>,
    pub times: Times,
    /// The slow log and the events of LATENCY are empty on all cores but `KEEPER`.
    pub slow: SlowLog,
    pub latency: Latency,
}

impl Profiler {
    pub(crate) fn new(shared: &Shared) -> Profiler {
        Profiler {
            common: shared.common.clone(),
            values: shared.values.clone(),
            times: Times::default(),
            slow: SlowLog::default(),
            latency: Latency::default(),
        }
    }

    /// Reads the clock, and divides the elapsed time among the client's quick commands since the last reading.
    #[inline]
    pub(crate) fn settle(&self, meter: &Meter) {
        meter.settle(&self.common.io, &self.times);
    }

    /// Runs a command of this client, and notes how long it kept the core busy.
    pub(crate) async fn measured(
        &self,
        client: &Client,
        row: &'static CommandSpec,
        args: Args<'_>,
        mut run: Pin<&mut impl Future<Output = ()>>,
    ) {
        let meter = &client.meter;
        let is_shared = self.is_quick(row, args);
        if !is_shared {
            self.settle(meter);
        }
        let mut is_first = true;
        poll_fn(|context| {
            if !std::mem::take(&mut is_first) {
                // The wait does not count: restart from the clock reading of this turn.
                meter.begin(self.common.io.now());
                if waits_on_purpose(row) {
                    client.asked.set(self.common.io.now());
                }
            }
            let polled = run.as_mut().poll(context);
            if polled.is_pending() {
                // Settle the earlier quick commands now, so that the wait is not charged to them.
                self.settle(meter);
                meter.before_ns.set(meter.before_ns.get() + meter.since(self.common.io.read_clock()));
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
                self.settle(meter);
            }
            return;
        }
        meter.has_waited.set(false);
        let ns = meter.before_ns.take() + meter.since(self.common.io.read_clock());
        self.took(client, row, args, ns);
    }

    /// Records a command that was timed by itself.
    pub(crate) fn took(&self, client: &Client, row: &'static CommandSpec, args: Args<'_>, ns: u64) {
        self.times.change(row, |figure| figure.note(ns, 1));
        self.note_slow(client, row, args, ns / 1000);
    }

    /// Whether a command may share a reading of the clock with others.
    #[inline(always)]
    fn is_quick(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        (row.is_quick || is_short_range(row, args) || is_whole_document(row, args)) && self.is_small(args)
    }

    /// Whether a command may run in a bundle. A script that turns out to be slow there is run again by itself.
    pub(crate) fn may_be_quick(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        self.is_quick(row, args) || matches!(row.how, How::Eval) && self.is_small(args)
    }

    fn is_small(&self, args: Args<'_>) -> bool {
        args.len() <= QUICK_ARGUMENTS_MAX && args.span_bytes() <= QUICK_BYTES_MAX && !self.wants_each_time()
    }

    /// Records quick commands that ran as one bundle.
    pub(crate) fn measured_together(&self, client: &Client, rows: &[&'static CommandSpec]) {
        client.meter.shared.borrow_mut().extend_from_slice(rows);
        if client.meter.shared.borrow().len() >= SHARED_MAX {
            self.settle(&client.meter);
        }
    }

    /// Whether the settings need each command timed by itself, because even a quick one may reach a threshold.
    pub(crate) fn wants_each_time(&self) -> bool {
        (0..SHARED_LIMIT_US).contains(&self.values.slowlog_slower_us.get()) || self.latency_threshold_ms() > 0
    }

    fn note_slow(&self, client: &Client, row: &CommandSpec, args: Args<'_>, us: u64) {
        let is_slow = u64::try_from(self.values.slowlog_slower_us.get()).is_ok_and(|limit_us| us >= limit_us);
        if is_slow && self.values.slowlog_len_max.get() > 0 {
            let entry = Entry::new(client, row, args, self.common.io.wall_ms(), us);
            if self.common.core() == KEEPER {
                self.add_slow(entry);
            } else {
                self.tell_keeper(OperatorWord::Slow(Box::new(entry)));
            }
        }
        if us >= 1000 && self.latency_threshold_ms() > 0 && us / 1000 >= self.latency_threshold_ms() {
            let event = if row.has_flag(Flag::Fast) { "fast-command" } else { "command" };
            let span = Span { event, at_s: self.common.io.wall_ms() / 1000, ms: us / 1000 };
            if self.common.core() == KEEPER {
                self.latency.add(span);
            } else {
                self.tell_keeper(OperatorWord::Span(span));
            }
        }
    }

    /// Adds an entry to the slow log of this core, which is `KEEPER`.
    pub(crate) fn add_slow(&self, entry: Entry) {
        self.slow.add(entry, self.values.slowlog_len_max.get());
    }

    /// Sends a report from another core to `KEEPER`. The report is dropped if that core is far behind with its mail.
    fn tell_keeper(&self, word: OperatorWord) {
        if !self.common.mailbox.is_far_behind(usize::from(KEEPER)) {
            Word::from(word).send(&self.common, usize::from(KEEPER));
        }
    }

    /// LATENCY records commands that take at least this long. 0 switches it off.
    pub(crate) fn latency_threshold_ms(&self) -> u64 {
        self.values.latency_threshold_ms.get() as u64
    }
}
