//! Decides how long a small job waits for more writes. Pure.
//!
//! An *eager* client writes again as soon as it has a reply, or after the same few reads each time. Many such clients drift into small
//! groups, and each group costs messages and flushes. In a *wave* their writes leave together, once the clients of the last wave are back.
//!
//! That pays if flushes or CPUs are scarce, and otherwise it only delays. So a `Trial` decides. No other client waits for a wave.
//! On fast machines the trial itself would raise the p99, so it runs only while most jobs are slow.

use super::trial::Trial;
use ringkv_base::time::Mono;
use std::time::Duration;

/// An eager client pauses for at most so many usual round trips of a job. A wave waits no longer, either.
const PATIENCE_TRIPS: u32 = 4;
const PATIENCE_MAX: Duration = Duration::from_millis(10);
/// A wave waits for the last 1 / `LATE_PART` of the clients only for 1 / `LINGER_PART` of a round trip.
const LATE_PART: usize = 16;
const LINGER_PART: u32 = 4;
/// It leaves once it has so many clients, or commands.
const CLIENTS_MAX: usize = 256;
const COMMANDS_MAX: usize = 2048;
/// An eager client sends at most so many requests for each write.
const CYCLE_MAX: u8 = 16;
/// A job with a longer round trip is slow. A write that just misses one such job takes more than a millisecond.
const SLOW_TRIP: Duration = Duration::from_micros(500);
/// Slow writes must outnumber quick ones by so many. One pause of a disk delays fewer.
const SLOW_WRITES: u32 = 512;

/// A write of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trip {
    came_at: Mono,
    answered_at: Mono,
    /// The wave that took it.
    pub wave: Option<u64>,
}

/// What a session keeps of its last write.
#[derive(Clone, Copy, Default)]
pub(crate) struct Writer {
    last: Option<Trip>,
    /// Its requests since then. The next write is expected when they reach `cycle`.
    requests: u8,
    cycle: u8,
}

impl Writer {
    #[inline]
    pub(super) fn has_written(&self) -> bool {
        self.last.is_some()
    }
}

/// The core calls `on_write`, later `on_reply`, and then `on_request` when that client sends anything. A wave waits until it
/// `is_nearly_whole`, or for `held_until`. It then waits until it `is_whole`, or for `linger`. Then `on_launch` follows.
#[derive(Default)]
pub(super) struct Waves {
    /// The moving average of a job's round trip.
    usual: Duration,
    /// Rises with each slow write, and falls with each quick one.
    slowness: u32,
    /// The next wave: its number, its size, and when its first write came.
    pub number: u64,
    clients: usize,
    commands: usize,
    since: Mono,
    /// It waits for so many more clients of the last one, and only briefly for so many.
    awaited: usize,
    late_max: usize,
    /// One of them has joined it. Otherwise nothing says how many clients will come.
    has_regulars: bool,
    trial: Trial,
}

impl Waves {
    fn patience(&self) -> Duration {
        PATIENCE_MAX.min(PATIENCE_TRIPS * self.usual)
    }

    fn is_of_last_wave(&self, trip: Option<Trip>) -> bool {
        trip.and_then(|trip| trip.wave).is_some_and(|wave| wave + 1 == self.number)
    }

    fn on_back(&mut self, last: Option<Trip>) {
        self.awaited = self.awaited.saturating_sub(self.is_of_last_wave(last).into());
    }

    pub(super) fn on_request(&mut self, writer: &mut Writer) {
        writer.requests += 1;
        if writer.requests == writer.cycle {
            self.on_back(writer.last);
        } else if writer.requests > CYCLE_MAX {
            *writer = Writer::default();
        }
    }

    pub(super) fn on_write(&mut self, now: Mono, writer: &mut Writer, commands: usize) -> Trip {
        let Writer { last, requests, cycle } = *writer;
        *writer = Writer { last: None, requests: 0, cycle: requests.max(1) };
        if requests < cycle {
            self.on_back(last);
        }
        let may_wait = self.slowness >= SLOW_WRITES && (requests == 1 || requests == cycle);
        let eager = last.filter(|last| may_wait && now.since(last.answered_at) <= self.patience());
        if let Some(last) = eager.filter(|last| last.wave.is_some() == self.trial.holds) {
            self.trial.add(now, now.since(last.came_at));
        }
        let wave = (eager.is_some() && self.trial.holds).then_some(self.number);
        if self.clients == 0 {
            self.since = now;
        }
        if wave.is_some() {
            self.clients += 1;
            self.commands += commands;
            self.has_regulars |= self.is_of_last_wave(last);
        }
        Trip { came_at: now, answered_at: now, wave }
    }

    pub(super) fn on_reply(&mut self, now: Mono, sent_at: Mono, writer: &mut Writer, trip: Trip) {
        let took = now.since(sent_at);
        self.usual = (63 * self.usual + took.min(PATIENCE_MAX)) / 64;
        self.slowness = if took > SLOW_TRIP { (self.slowness + 1).min(2 * SLOW_WRITES) } else { self.slowness.saturating_sub(1) };
        writer.last = Some(Trip { answered_at: now, ..trip });
    }

    /// Whether the next wave has all that it waits for.
    pub(super) fn is_whole(&self) -> bool {
        self.has_regulars && self.awaited == 0 || self.clients >= CLIENTS_MAX || self.commands >= COMMANDS_MAX
    }

    pub(super) fn is_nearly_whole(&self) -> bool {
        self.clients > 0 && self.awaited <= self.late_max || self.is_whole()
    }

    /// A client that just misses its wave waits for a whole round trip or more.
    pub(super) fn linger(&self) -> Duration {
        self.usual / LINGER_PART
    }

    /// When the next wave leaves even if it is not whole.
    pub(super) fn held_until(&self) -> Mono {
        self.since.plus(self.patience())
    }

    pub(super) fn on_launch(&mut self) {
        self.number += 1;
        self.awaited = std::mem::take(&mut self.clients);
        self.late_max = self.awaited / LATE_PART;
        self.commands = 0;
        self.has_regulars = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn with_waves() -> Waves {
        let mut waves = Waves { usual: MS, slowness: SLOW_WRITES, ..Waves::default() };
        waves.trial.holds = true;
        waves
    }

    /// A client sends some reads and a write, which takes a millisecond. Returns the wave of the write.
    fn write(waves: &mut Waves, writer: &mut Writer, now: Mono, reads: u8) -> Option<u64> {
        (0..=reads).for_each(|_| waves.on_request(writer));
        let trip = waves.on_write(now, writer, 1);
        waves.on_reply(now.plus(MS), now, writer, trip);
        trip.wave
    }

    #[test]
    fn waves_need_most_jobs_to_be_slow() {
        let (mut waves, writer) = (with_waves(), &mut Writer::default());
        let first = waves.on_write(Mono(0), writer, 1);
        for (slow_percent, has_waves) in [(30, false), (70, true), (0, false)] {
            for write in 0..5_000 {
                waves.on_reply(Mono(0).plus(if write % 100 < slow_percent { 5 * MS } else { SLOW_TRIP }), Mono(0), writer, first);
            }
            assert_eq!(write(&mut waves, writer, Mono(0), 0).is_some(), has_waves, "{slow_percent}");
        }
    }

    #[test]
    fn a_new_slow_or_irregular_client_waits_for_no_wave() {
        let (mut waves, writer, later) = (with_waves(), &mut Writer::default(), Mono(1).plus((PATIENCE_TRIPS + 1) * MS));
        assert_eq!([Mono(0), later, later].map(|now| write(&mut waves, writer, now, 0)), [None, None, Some(0)]);
        let joins = [2, 2, 3, 0, CYCLE_MAX, CYCLE_MAX].map(|reads| write(&mut waves, writer, later, reads).is_some());
        assert_eq!(joins, [false, true, false, true, false, false]);
    }

    #[test]
    fn a_wave_waits_for_the_writes_of_the_last_one_and_not_for_long() {
        for (reads, next_reads) in [(0, 0), (2, 2), (2, 0), (0, 3)] {
            let (mut waves, mut writers, now) = (with_waves(), [Writer::default(); 2 * LATE_PART], Mono(0).plus(MS));
            for writer in &mut writers {
                while write(&mut waves, writer, Mono(0), reads).is_none() {}
            }
            assert!(waves.is_nearly_whole() && !waves.is_whole(), "the first wave lingers");
            waves.on_launch();
            for (at, writer) in writers.iter_mut().enumerate() {
                assert_eq!((waves.is_nearly_whole(), waves.is_whole()), (at >= 2 * LATE_PART - 2, false));
                write(&mut waves, writer, now, if at == 0 { reads } else { next_reads });
            }
            assert!(waves.is_whole());
            assert_eq!(waves.held_until(), now.plus(PATIENCE_TRIPS * MS));
        }
    }
}
