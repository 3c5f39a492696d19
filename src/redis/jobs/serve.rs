//! The leader's end of a lane. A job runs at once if memory can answer it. Any other gets a task (`running`). Replies wait for their
//! receipts, and so for the leader's lease.

use super::call_ids::{Claimed, Claims, Screened};
use super::clock::LaneClock;
use super::frames::{CONGESTED, FromLeader, Greeting, Hello, KEEPS_REPLIES, LARGE_JOBS, RELIEVED, TAKES_SHARED, ToLeader};
use super::kept::{CONFIRMED_WITHIN, Digest, leave_out, time_to_send};
use super::lanes::{Lane, LocalGuest, LocalLeader};
use super::notes::{self, Noted, Notes, Slot};
use super::offers::{Offer, Unconfirmed};
use super::running::Running;
use super::shortened::{Backoff, LOGGED_BYTES_MAX, REPLY_BYTES_MIN, Shortened, WAIT_MAX};
use super::together::Together;
use super::{Answered, Cancel, Job};
use crate::Redis;
use crate::partition::transaction::Watched;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, ROUND_ANSWER_BYTES_MAX, ROUND_BYTES_MAX, ROUND_NOTE_MS, UNFINISHED_BYTES_FREE};
use ringkv_base::time::Mono;
use ringkv_command::db::stress::{self, Size};
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_engine::{Engine, Seq};
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Boxed, Class};
use ringkv_keyspace::execution::unattended::{Halt, Replies};
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::messages::outgoing::{Outgoing, receive_archived, receive_message};
use ringkv_peers::stream::Stream;
use ringkv_runtime::Common;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// A lane takes no further job while so many bytes of its replies are unsent.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// A job ends early once its replies have so many bytes. Its session sends the rest again.
const REPLIES_BYTES_MAX: usize = 256 * 1024;
/// Longer replies stay out of the log if their sender is on this core.
const NEAR_NOTE_BYTES_MAX: usize = 512;
const AT_WORK_PAUSE: Duration = Duration::from_millis(5);

/// How far a job has got.
#[derive(Default)]
pub(crate) struct Progress {
    pub answered: Answered,
    pub(super) note: LastNote,
    /// For large replies.
    pub reservations: Vec<Lease>,
    /// Pays for the commands of another core until they have run.
    commands_lease: Option<Lease>,
    claims: Option<Box<Claims>>,
}

/// The newest note of a job.
#[derive(Default)]
pub(super) struct LastNote {
    slot: Option<Rc<Slot>>,
    /// Of the replies that the sender keeps.
    digest: Option<Digest>,
}

impl Progress {
    /// See `Claims::record`.
    #[inline]
    pub(super) fn record_calls(&mut self, common: &Common) {
        if let Some(claims) = &mut self.claims {
            claims.record(common, &mut self.answered.replies, self.answered.closes);
        }
    }

    /// The next command or transaction has written.
    pub(super) fn record_doubt(&mut self, common: &Common, job: &Job) {
        self.record_calls(common);
        if let Some(claims) = &mut self.claims {
            claims.record_doubt(common, job.commands.unit_at(self.answered.replies.ends.len()).end - 1);
        }
    }

    /// Whether no further command of the job runs. The replies up to a write must fit into a note, unless the sender keeps them.
    fn is_over(&self, job: &Job, are_kept: bool) -> bool {
        let replies = &self.answered.replies;
        let bytes_max =
            |row: &CommandSpec| if are_kept || row.has_flag(Flag::ReadOnly) { REPLIES_BYTES_MAX } else { ROUND_ANSWER_BYTES_MAX / 2 };
        self.answered.closes
            || replies.wanted > 0
            || job.commands.rows.get(replies.ends.len()).is_none_or(|row| replies.bytes.len() >= bytes_max(row))
    }
}

/// The lanes that lead to one leader.
#[derive(Default)]
pub(crate) struct Guests {
    all: RefCell<Vec<Rc<Guest>>>,
    /// Those with a note in this turn, and those with replies that wait for the log.
    noting: RefCell<Vec<Rc<Guest>>>,
    holding: RefCell<Vec<Rc<Guest>>>,
    /// Those for whose `Kept` the next commit waits, and for how long.
    awaited: RefCell<Vec<Rc<Guest>>>,
    awaited_until: Cell<Mono>,
    /// Oldest first.
    shortened: RefCell<Vec<(Rc<Guest>, Shortened)>>,
    /// When a timer begins a turn, to look for late senders.
    wakes_at: Cell<Mono>,
    /// The size of the notes since the last commit.
    logged_bytes: Cell<usize>,
    /// The last record of the last turn.
    turn_end: Cell<Seq>,
    is_closed: Cell<bool>,
    pub(super) together: Together,
    claimed: Claimed,
}

impl Guests {
    /// Stores the notes with the records of this turn. They may take half of the room that is left there.
    pub(crate) fn store_notes(&self, common: &Common, room_bytes: usize) {
        if self.noting.borrow().is_empty() {
            return;
        }
        let (engine, now_ms) = (&common.engine, common.io.wall_ms());
        let (mut batch, version) = (engine.batch(true), engine.stamp(now_ms));
        for guest in self.noting.borrow_mut().drain(..) {
            let room_bytes = (room_bytes / 2).saturating_sub(batch.bytes());
            self.shorten_if_due(&guest, room_bytes, common.io.now());
            self.logged_bytes.update(|bytes| bytes + guest.notes.borrow().bytes());
            guest.notes.borrow_mut().store(room_bytes, |key, note| batch.put_value(key, note, version, now_ms + ROUND_NOTE_MS));
        }
        engine.write_beside(&batch);
        engine.give_back(batch);
    }

    fn shorten_if_due(&self, guest: &Rc<Guest>, room_bytes: usize, now: Mono) {
        let (bytes, shortened) = (guest.notes.borrow().bytes(), &mut *self.shortened.borrow_mut());
        if bytes > stress::size(Size::Reply, NEAR_NOTE_BYTES_MAX)
            && self.logged_bytes.get() + bytes > stress::size(Size::Reply, LOGGED_BYTES_MAX)
            && bytes + shortened.iter().map(|(_, note)| note.whole.bytes.len()).sum::<usize>() <= room_bytes
        {
            shortened.extend(guest.shorten_note(self.turn_end.get(), now).map(|note| (guest.clone(), note)));
        }
    }

    /// Ends a turn. If a sender is late, it stores all unconfirmed notes whole. Returns the last record that may be proposed.
    pub(crate) fn settle_shortened(&self, common: &Common, room_bytes: &dyn Fn() -> usize) -> Seq {
        let (io, engine, shortened) = (&common.io, &common.engine, &mut *self.shortened.borrow_mut());
        for (guest, _) in shortened.extract_if(.., |(_, note)| note.offer.is_accepted()) {
            guest.backoff.on_confirmed();
        }
        if shortened.iter().any(|(guest, note)| guest.is_closed() || io.now() >= note.until) {
            let (mut batch, version) = (engine.batch(true), engine.stamp(io.wall_ms()));
            for (guest, Shortened { whole, until, .. }) in shortened.drain(..) {
                if io.now() >= until {
                    guest.backoff.on_late(io.now());
                }
                // As in `store_notes`, a failover may leave the jobs in doubt if their replies find no room.
                if whole.is_current() && batch.bytes() + whole.bytes.len() <= room_bytes() / 2 {
                    batch.put_value(notes::key_of(&whole.name), &whole.bytes, version, io.wall_ms() + ROUND_NOTE_MS);
                }
            }
            if !batch.is_empty() {
                engine.write_beside(&batch);
            }
            engine.give_back(batch);
        }
        self.turn_end.set(engine.last());
        let Some(&(_, Shortened { until, after, .. })) = shortened.first() else { return Seq::MAX };
        if self.wakes_at.get() <= io.now() {
            self.wakes_at.set(until);
            let timer = io.clone();
            drop(io.spawn(Class::Foreground, async move { timer.sleep_until(until).await }));
        }
        after
    }

    /// Whether a connection may still store a note.
    fn is_at_work(&self, guest: &Rc<Guest>) -> bool {
        let has_shortened = || self.shortened.borrow().iter().any(|(other, _)| Rc::ptr_eq(other, guest));
        !guest.running.borrow().is_empty() || guest.notes.borrow().is_due() || has_shortened()
    }

    /// False while a sender lacks replies that it is to keep.
    pub(crate) fn may_commit(&self, now: Mono) -> bool {
        let awaited = &mut *self.awaited.borrow_mut();
        awaited.retain(|guest| guest.unconfirmed.replies() > 0 && !guest.is_closed() && now < self.awaited_until.get());
        awaited.is_empty()
    }

    /// Called when more receipts are fulfilled.
    pub(crate) fn on_fulfilled(&self, engine: &Engine) {
        self.logged_bytes.set(0);
        self.holding.borrow_mut().retain(|guest| {
            let mut held = guest.held.borrow_mut();
            for (number, progress) in held.extract_if(.., |(_, progress)| progress.answered.replies.receipt.is_fulfilled(engine)) {
                guest.send_done(number, progress);
            }
            !held.is_empty()
        });
    }

    /// This node leads no longer.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        for guest in self.all.take() {
            guest.close();
        }
    }
}

/// One connection of a lane.
#[derive(Default)]
pub(crate) struct Guest {
    redis: Weak<Redis>,
    /// Set if the sender is on this core.
    lane: Option<Weak<Lane>>,
    out: Outgoing,
    clock: LaneClock,
    notes: RefCell<Notes>,
    /// None until the notes of earlier leaders are read.
    pub(super) noted: RefCell<Option<Noted>>,
    pub(super) running: RefCell<BTreeMap<u64, Weak<Running>>>,
    held: RefCell<Vec<(u64, Progress)>>,
    /// How many jobs are done, and the notes of those whose replies the sender may not have.
    done: Cell<u64>,
    unacknowledged: RefCell<VecDeque<(u64, Rc<Slot>)>>,
    unconfirmed: Unconfirmed,
    backoff: Backoff,
    /// The room for the job that has just arrived.
    next_lease: Cell<Option<Lease>>,
    is_congested: Cell<bool>,
    /// The sender is on another node.
    is_remote: Cell<bool>,
    pub(super) watches: RefCell<BTreeMap<u64, Vec<Watched>>>,
    is_closed: Cell<bool>,
    pub(super) changed: Signal,
}

/// Serves a lane of another core or node, until it ends. A planted bug makes it ignore the notes.
pub fn serve_lane(redis: Rc<Redis>, mut stream: Stream, is_remote: bool, term: u64, ignores_notes: bool) -> Boxed<'static, Option<()>> {
    Box::pin(async move {
        let (io, socket) = (&redis.common.io, stream.socket.clone());
        let Greeting::<Hello>(mut hello) = receive_message(&mut stream).await?;
        hello.earlier.retain(|_| !(cfg!(debug_assertions) && ignores_notes));
        let guest = Guest::open(&redis, hello, None)?;
        guest.is_remote.set(is_remote);
        guest.out.send(&Greeting(term));
        let receiving = async {
            let (mut arriving, empty) = (None, || redis.common.admit.account.charge(Stage::Job, 0));
            while let Some(message) = receive_archived(&mut stream, arriving.as_ref()).await {
                stream.release();
                match &message {
                    ToLeader::More { number: LARGE_JOBS } => arriving = Some(empty()),
                    ToLeader::Run { job, .. } => {
                        let paid = arriving.as_mut().filter(|lease| lease.bytes() > 0).map(|lease| std::mem::replace(lease, empty()));
                        guest.next_lease.set(room_for(&redis, job, paid).await);
                    }
                    _ => {}
                }
                guest.clone().hear(message);
                guest.out.until_below(UNSENT_BYTES_MAX).await;
                if io.slice_is_over() {
                    io.yield_now().await;
                }
            }
        };
        race(race(receiving, guest.out.keep_sending(io, &socket)), guest.changed.until(|| guest.is_closed())).await;
        guest.close();
        Some(())
    })
}

/// Pays for a job that has arrived. A large one has a lane of its own, which is not read while it waits for room.
async fn room_for(redis: &Redis, job: &Job, paid: Option<Lease>) -> Option<Lease> {
    let (account, bytes) = (&redis.common.admit.account, job.commands.program.word_bytes());
    if bytes <= UNFINISHED_BYTES_FREE {
        return None;
    }
    let may_block = job.commands.rows.last().is_some_and(|row| row.has_flag(Flag::Blocking));
    let may_wait = bytes > ROUND_BYTES_MAX && job.caller.watch.is_none() && !may_block;
    match paid {
        _ if !may_wait => Some(account.charge(Stage::Job, bytes)),
        None => Some(account.reserve(Stage::Job, bytes).await),
        paid => paid.inspect(|lease| lease.resize(bytes)),
    }
}

impl LocalLeader for Redis {
    fn connect(self: Rc<Redis>, term: u64, hello: Hello, lane: &Rc<Lane>) -> Option<Weak<dyn LocalGuest>> {
        self.crossing.groups.as_ref().filter(|groups| groups.leading.term == term)?;
        Some(Rc::<Guest>::downgrade(&Guest::open(&self, hello, Some(Rc::downgrade(lane)))?))
    }
}

impl LocalGuest for Guest {
    fn hear(self: Rc<Guest>, message: ToLeader) -> Option<()> {
        let redis = self.redis.upgrade().filter(|_| !self.is_closed())?;
        let running = |number| self.running.borrow().get(&number).and_then(Weak::upgrade);
        match message {
            ToLeader::Run { number, acknowledged, is_repeated, job } => {
                let mut slots = self.unacknowledged.borrow_mut();
                while slots.front().is_some_and(|(done, _)| *done <= acknowledged) {
                    slots.pop_front();
                }
                drop(slots);
                self.begin(redis, number, job, is_repeated);
            }
            ToLeader::Cancel { number, why } => running(number)?.cancel(why),
            ToLeader::More { number: KEEPS_REPLIES | TAKES_SHARED } => {}
            ToLeader::More { number: state @ (CONGESTED | RELIEVED) } => self.is_congested.set(state == CONGESTED),
            ToLeader::Kept => self.unconfirmed.confirm(),
            ToLeader::Clock(stamp) => self.clock.hear(stamp),
            ToLeader::More { number } => running(number)?.allow_piece(),
            ToLeader::Unwatch { name } => drop(self.watches.borrow_mut().remove(&name)),
        }
        Some(())
    }

    fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    fn close(&self) {
        self.is_closed.set(true);
        self.watches.take();
        for running in self.running.borrow().values().filter_map(Weak::upgrade) {
            running.cancel(Cancel::Gone);
        }
        self.changed.raise();
        if let Some(lane) = self.lane.as_ref().and_then(Weak::upgrade) {
            lane.work.raise();
        }
    }
}

impl Guest {
    fn open(redis: &Rc<Redis>, hello: Hello, lane: Option<Weak<Lane>>) -> Option<Rc<Guest>> {
        (!redis.partition.guests.is_closed.get()).then_some(())?;
        let (notes, clock) = (RefCell::new(Notes::new(hello.id)), LaneClock::at_leader(&redis.shared));
        let guest = Rc::new(Guest { redis: Rc::downgrade(redis), lane, notes, clock, ..Guest::default() });
        let earlier: Vec<_> =
            redis.partition.guests.all.borrow().iter().filter(|guest| hello.earlier.contains(&guest.notes.borrow().id)).cloned().collect();
        earlier.iter().for_each(|guest| guest.close());
        redis.partition.guests.all.borrow_mut().retain(|guest| !guest.is_closed() || redis.partition.guests.is_at_work(guest));
        redis.partition.guests.all.borrow_mut().push(guest.clone());
        let (common, loading) = (redis.common.clone(), guest.clone());
        drop(redis.common.io.spawn(Class::Foreground, async move {
            // The notes of this leader's own connections are complete once their jobs have ended.
            while earlier.iter().any(|guest| guest.redis.upgrade().is_some_and(|redis| redis.partition.guests.is_at_work(guest))) {
                common.io.sleep(AT_WORK_PAUSE).await;
            }
            match notes::load(&common, &hello).await {
                Ok(noted) => drop(loading.noted.replace(Some(noted))),
                Err(_) => loading.close(),
            }
            loading.changed.raise();
        }));
        Some(guest)
    }

    fn begin(self: &Rc<Guest>, redis: Rc<Redis>, number: u64, job: Rc<Job>, is_repeated: bool) {
        let progress = Progress { commands_lease: self.next_lease.take(), ..Progress::default() };
        if job.ids.is_empty() {
            return self.start(redis, number, job, progress, is_repeated);
        }
        if !is_repeated
            && let claims = Claims::new(&redis.partition.guests.claimed, &redis.common, &job)
            && let Some(verdicts) = claims.peek(&redis.common)
        {
            return self.start_screened(redis.clone(), number, claims.screen(job, &verdicts, &redis.common), progress);
        }
        drop(redis.common.io.clone().spawn(Class::Foreground, self.clone().screen_later(redis, number, job, progress)));
    }

    /// Reads the records of a job's call ids from disk. The notes of the lane come first, because they also cover writes without ids.
    async fn screen_later(self: Rc<Guest>, redis: Rc<Redis>, number: u64, job: Rc<Job>, progress: Progress) {
        self.changed.until(|| self.noted.borrow().is_some() || self.is_closed()).await;
        if self.noted.borrow().as_ref().is_some_and(|noted| noted.contains_key(&number)) {
            return self.start(redis, number, job, progress, true);
        }
        let claims = Claims::new(&redis.partition.guests.claimed, &redis.common, &job);
        match claims.load(&redis.common).await {
            Ok(verdicts) if !self.is_closed() => {
                self.start_screened(redis.clone(), number, claims.screen(job, &verdicts, &redis.common), progress)
            }
            _ => self.send(FromLeader::InDoubt { number }),
        }
    }

    fn start_screened(self: &Rc<Guest>, redis: Rc<Redis>, number: u64, screened: Screened, mut progress: Progress) {
        match screened {
            Screened::Run(job, claims) => self.start(redis, number, job, Progress { claims: Some(claims.into()), ..progress }, false),
            Screened::Replay(replies) => {
                progress.answered.replies = Replies { receipt: Receipt::of_all(&redis.common.engine), ..replies };
                self.finish(&redis, number, progress);
            }
        }
    }

    fn start(self: &Rc<Guest>, redis: Rc<Redis>, number: u64, job: Rc<Job>, mut progress: Progress, is_repeated: bool) {
        let told = redis.told();
        progress.answered.replies = Replies::with_room_for(&job.commands);
        let halt = (!is_repeated).then(|| self.run_from_memory(&redis, number, &job, &mut progress));
        // A read that has seen an uncommitted write must not hold up the reads of others.
        if job.is_shared() && job.only_reads() && !progress.answered.replies.receipt.is_fulfilled(&redis.common.engine) {
            return self.send_done(number, Progress::default());
        }
        if halt == Some(Ok(())) && told == redis.told() {
            return self.finish(&redis, number, progress);
        }
        let running = Running::new(redis, self.clone(), number, job, progress);
        self.running.borrow_mut().insert(number, Rc::downgrade(&running));
        running.begin(halt, told);
    }

    /// Runs the next commands of a job, as long as they wait for nothing.
    pub(super) fn run_from_memory(self: &Rc<Guest>, redis: &Redis, number: u64, job: &Job, progress: &mut Progress) -> Result<(), Halt> {
        let (io, engine) = (&redis.common.io, &redis.common.engine);
        if progress.is_over(job, self.lane.is_some()) {
            return Ok(());
        }
        let database = redis.databases.get(job.commands.number).filter(|_| job.caller.tracking.is_none()).ok_or(Halt::Waits)?;
        let (looks, began, timed) = (looks_of(redis), io.read_clock(), progress.answered.replies.times.len());
        let (account, mut written) = (&redis.common.admit.account, None);
        let begun = progress.answered.replies.bytes.len();
        let halt = loop {
            let (last, replies) = (engine.last(), &mut progress.answered.replies);
            let ran = match job.caller.watch {
                Some(watch) => self.run_watching(database, job, watch, replies).ok_or(Halt::Waits),
                None => database.run_next(&job.commands, replies, !redis.profiler.wants_each_time() && !redis.monitors.is_on()),
            };
            if engine.last() != last {
                written = Some(replies.ends.len());
            }
            if progress.is_over(job, self.lane.is_some()) {
                break Ok(());
            } else if ran.is_err() {
                break ran;
            }
            if io.slice_is_over() {
                break Err(Halt::Yields);
            }
        };
        let answered = &mut progress.answered;
        let bytes = answered.replies.bytes.len() - begun;
        if bytes > CONNECTION_OUT_BYTES_FREE {
            progress.reservations.push(account.charge(Stage::JobReply, bytes));
        }
        let timed_ns: u64 = answered.replies.times[timed..].iter().map(|(_, ns)| ns).sum();
        answered.shared_ns += (io.read_clock().since(began).as_nanos() as u64).saturating_sub(timed_ns);
        add_looks(redis, looks, answered);
        if let Some(count) = written {
            self.note(redis, number, Some((&answered.replies.ends[..count], &answered.replies.bytes)), &mut progress.note);
        }
        progress.record_calls(&redis.common);
        halt
    }

    /// See `Notes::add`. It must be called in the turn of the write.
    pub(super) fn note<'a>(
        self: &Rc<Guest>,
        redis: &Redis,
        number: u64,
        mut replies: Option<(&'a [usize], &'a [u8])>,
        last: &'a mut LastNote,
    ) {
        if !self.notes.borrow().is_due() {
            redis.partition.guests.noting.borrow_mut().push(self.clone());
        }
        let logged_bytes_max = stress::size(Size::Reply, if self.lane.is_some() { NEAR_NOTE_BYTES_MAX } else { ROUND_ANSWER_BYTES_MAX });
        if let Some((ends, bytes)) = replies
            && let Some(end) = ends.last().filter(|end| **end > logged_bytes_max && !self.is_closed())
        {
            let digest = Digest::of(ends.len(), &bytes[..*end]);
            if last.digest.as_ref() != Some(&digest) {
                self.ask_to_keep(redis, number, Replies { ends: ends.into(), bytes: bytes[..*end].into(), ..Replies::default() });
            }
            let digest = last.digest.insert(digest);
            replies = Some((&digest.ends, &digest.bytes));
        }
        last.slot = Some(self.notes.borrow_mut().add(number, replies));
    }

    /// Sends the long replies of this turn's finished jobs to their sender, and leaves their digests in the note.
    fn shorten_note(&self, after: Seq, now: Mono) -> Option<Shortened> {
        (self.lane.is_none() && !self.is_closed() && self.backoff.is_over(now)).then_some(())?;
        let (mut held, mut offer) = (self.held.borrow_mut(), None);
        let whole = self.notes.borrow_mut().shorten(|number, noted| {
            (noted.bytes.len() > noted.ends.len() * stress::size(Size::Reply, REPLY_BYTES_MIN)).then_some(())?;
            let (_, progress) = held.iter_mut().rfind(|(job, progress)| *job == number && progress.note.digest.is_none())?;
            let digest = leave_out(noted, &mut progress.answered.replies)?;
            offer = Some(self.unconfirmed.add_offer(now));
            self.send(FromLeader::Keep { number, replies: std::mem::take(noted) });
            Some(digest)
        })?;
        Some(Shortened { whole, offer: offer?, until: now.plus(WAIT_MAX), after })
    }

    /// Holds the next commit back until the sender has these replies, unless it is late with earlier ones.
    fn ask_to_keep(self: &Rc<Guest>, redis: &Redis, number: u64, replies: Replies) {
        let (time, owed) = (time_to_send(replies.bytes.len()), self.unconfirmed.replies());
        self.unconfirmed.add_replies();
        self.send(FromLeader::Keep { number, replies });
        let (awaited, until) = (&mut *redis.partition.guests.awaited.borrow_mut(), &redis.partition.guests.awaited_until);
        if awaited.is_empty() {
            until.set(redis.common.io.now().plus(CONFIRMED_WITHIN));
        }
        until.update(|until| until.plus(time));
        if owed == 0 && self.unconfirmed.replies() > 0 {
            awaited.push(self.clone());
        }
    }

    /// Sends a message, and holds the lease until it has left.
    pub(super) fn send_charged(&self, message: FromLeader, lease: Lease) {
        if self.lane.is_none() && !self.is_closed() {
            self.out.keep_until_sent(vec![lease]);
        }
        self.send(message);
    }

    pub(super) fn is_congested(&self) -> bool {
        self.lane.as_ref().and_then(Weak::upgrade).map_or(self.is_congested.get(), |lane| lane.is_congested())
    }

    pub(super) fn takes_offers(&self) -> bool {
        self.is_remote.get()
    }

    pub(super) fn offer(&self, number: u64, now: Mono) -> Rc<Offer> {
        let offer = self.unconfirmed.add_offer(now);
        self.send(FromLeader::Keep { number, replies: Replies::default() });
        offer
    }

    /// Sends the replies of a job once their receipt is fulfilled.
    pub(super) fn finish(self: &Rc<Guest>, redis: &Redis, number: u64, mut progress: Progress) {
        progress.record_calls(&redis.common);
        (progress.commands_lease, progress.claims) = (None, None);
        if progress.answered.replies.receipt.is_fulfilled(&redis.common.engine) {
            return self.send_done(number, progress);
        }
        if self.held.borrow().is_empty() {
            redis.partition.guests.holding.borrow_mut().push(self.clone());
        }
        self.held.borrow_mut().push((number, progress));
    }

    fn send_done(&self, number: u64, Progress { mut answered, note, reservations, .. }: Progress) {
        self.done.update(|done| done + 1);
        self.unacknowledged.borrow_mut().extend(note.slot.map(|slot| (self.done.get(), slot)));
        answered.replies.receipt = Receipt::FULFILLED;
        if self.lane.is_none() && !self.is_closed() {
            self.out.keep_until_sent(reservations);
            if let Some(digest) = note.digest {
                digest.shorten(&mut answered.replies);
            }
        } else {
            answered.leases = reservations;
        }
        if let Some(stamp) = self.clock.news() {
            self.send(FromLeader::Clock(stamp));
        }
        self.send(FromLeader::Done { number, answered });
    }

    pub(super) fn send(&self, message: FromLeader) {
        match &self.lane {
            _ if self.is_closed() => {}
            Some(lane) => _ = lane.upgrade().map(|lane| lane.hear(message)),
            None => self.out.send_archived(message),
        }
    }
}

/// The leader's counts of hits and misses.
pub(crate) fn looks_of(redis: &Redis) -> (u64, u64) {
    (redis.figures.total(Count::Hits), redis.figures.total(Count::Misses))
}

/// A client's node counts its hits and misses. These are the ones since `before`.
pub(crate) fn add_looks(redis: &Redis, before: (u64, u64), answered: &mut Answered) {
    let (hits, misses) = looks_of(redis);
    answered.hits += hits - before.0;
    answered.misses += misses - before.1;
}
