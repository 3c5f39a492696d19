//! Small jobs of several clients leave together, so they share messages and flushes.
//!
//! A job leaves once the core has read the input that has arrived. The write of an eager client may wait for its wave (`waves`).

use super::Job;
use super::lanes::{Lanes, Sent};
use super::waves::{Trip, Waves, Writer};
use ringkv_base::limits::SLICE_US;
use ringkv_cluster::groups::GroupId;
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Class, Io, within};
use ringkv_keyspace::messages::forwarded::Forwarded;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Jobs of one client with more commands or bytes are worth their own messages.
const SMALL_COMMANDS_MAX: usize = 64;
const SMALL_BYTES_MAX: usize = 16 * 1024;
/// The core polls for no more input once it has so many clients, or commands.
const POLLED_CLIENTS_MAX: usize = 64;
const POLLED_COMMANDS_MAX: usize = 256;

/// Jobs that have not left. A task sends them.
#[derive(Default)]
struct Gathered {
    jobs: RefCell<Vec<Rc<Sent>>>,
    clients: Cell<usize>,
    commands: Cell<usize>,
    has_task: Cell<bool>,
    changed: Signal,
}

#[derive(Default)]
pub(super) struct Gathering {
    waves: RefCell<Waves>,
    of_turn: Gathered,
    of_wave: Gathered,
}

/// When the jobs of one request leave. They must be added within the same poll.
#[derive(Clone, Copy)]
pub(crate) enum Departure {
    AtOnce,
    Read,
    Write(Trip),
}

impl Departure {
    pub(super) fn is_wave(self) -> bool {
        matches!(self, Departure::Write(trip) if trip.wave.is_some())
    }
}

impl Gathered {
    /// Returns when a poll of the driver has brought no new client, or after one slice. The core does not sleep meanwhile.
    async fn drain_input(&self, io: &Io) {
        let (until, mut seen) = (io.now().plus(Duration::from_micros(SLICE_US)), 0);
        while (seen + 1..POLLED_CLIENTS_MAX).contains(&self.clients.get()) && self.commands.get() < POLLED_COMMANDS_MAX && io.now() < until
        {
            seen = self.clients.get();
            // This is due at once, and wakes the task behind the sessions of the next turn.
            io.sleep(Duration::from_nanos(1)).await;
        }
    }
}

impl Gathering {
    fn gathered(&self, is_wave: bool) -> &Gathered {
        if is_wave { &self.of_wave } else { &self.of_turn }
    }

    fn update_waves<T>(&self, update: impl FnOnce(&mut Waves) -> T) -> T {
        let waves = &mut *self.waves.borrow_mut();
        let result = update(waves);
        if waves.is_nearly_whole() {
            self.of_wave.changed.raise();
        }
        result
    }
}

impl Lanes {
    /// How many waves have left.
    pub fn waves(&self) -> u64 {
        self.gathering.waves.borrow().number
    }

    /// A client begins a request of any kind.
    #[inline]
    pub(crate) fn on_request(&self, writer: &mut Writer) {
        if writer.has_written() {
            self.gathering.update_waves(|waves| waves.on_request(writer));
        }
    }

    /// The last job of a request is over. The time of one that has blocked says nothing about the cluster.
    pub(crate) fn on_reply(&self, writer: &mut Writer, departure: Departure, sent: &Sent) {
        if let Departure::Write(trip) = departure
            && !sent.has_blocked()
        {
            self.gathering.waves.borrow_mut().on_reply(self.watcher.io.now(), sent.since(), writer, trip);
        }
    }

    pub(crate) fn departure_of<'a>(&self, writer: &mut Writer, jobs: impl IntoIterator<Item = &'a Forwarded>) -> Departure {
        let (mut commands, mut bytes, mut writes) = (0, 0, false);
        for job in jobs {
            commands += job.rows.len();
            bytes += job.program.word_bytes();
            writes |= job.writes && !super::are_reads(&job.rows);
        }
        let is_small = (1..=SMALL_COMMANDS_MAX).contains(&commands) && bytes <= SMALL_BYTES_MAX;
        if is_small { self.join(writer, writes, commands) } else { Departure::AtOnce }
    }

    pub(super) fn join(&self, writer: &mut Writer, writes: bool, commands: usize) -> Departure {
        let on_write = |waves: &mut Waves| waves.on_write(self.watcher.io.now(), writer, commands);
        let departure = if writes { Departure::Write(self.gathering.update_waves(on_write)) } else { Departure::Read };
        let gathered = self.gathering.gathered(departure.is_wave());
        gathered.clients.update(|clients| clients + 1);
        gathered.commands.update(|all| all + commands);
        departure
    }

    pub(crate) fn send_at(self: &Rc<Lanes>, departure: Departure, group: GroupId, job: Rc<Job>) -> Rc<Sent> {
        if matches!(departure, Departure::AtOnce) {
            return self.send(group, job);
        }
        let (gathered, sent) = (self.gathering.gathered(departure.is_wave()), self.prepare(group, job));
        if !gathered.has_task.replace(true) {
            drop(self.watcher.io.spawn(Class::Foreground, self.clone().keep_launching(departure.is_wave())));
        }
        if gathered.jobs.borrow().is_empty() {
            gathered.changed.raise();
        }
        gathered.jobs.borrow_mut().push(sent.clone());
        sent
    }

    /// Tasks run in the order of their wakes, so this one comes after the sessions that have input.
    async fn keep_launching(self: Rc<Lanes>, is_wave: bool) {
        let (io, waves, gathered, mut jobs) = (&self.watcher.io, &self.gathering.waves, self.gathering.gathered(is_wave), Vec::new());
        let mut had_company = false;
        loop {
            gathered.changed.until(|| !gathered.jobs.borrow().is_empty()).await;
            if is_wave {
                let (until, linger) = (waves.borrow().held_until(), waves.borrow().linger());
                within(io, until, gathered.changed.until(|| waves.borrow().is_nearly_whole())).await;
                within(io, until.min(io.now().plus(linger)), gathered.changed.until(|| waves.borrow().is_whole())).await;
                waves.borrow_mut().on_launch();
            } else if had_company || gathered.clients.get() > 1 {
                // A lone client does not pay for another poll.
                gathered.drain_input(io).await;
            }
            had_company = gathered.clients.take() > 1;
            let is_long = gathered.commands.take() > SMALL_COMMANDS_MAX;
            self.sharing.close_jobs(is_wave);
            std::mem::swap(&mut jobs, &mut gathered.jobs.borrow_mut());
            // A leader on this core runs its jobs right here, so the other leaders get theirs first.
            jobs.extract_if(.., |sent| !is_long || !sent.is_local()).for_each(|sent| sent.launch());
            for sent in jobs.drain(..) {
                if io.slice_is_over() {
                    io.yield_now().await;
                }
                sent.launch();
            }
        }
    }
}
