//! A job that has to wait at its leader: for the disk, a lock, another partition, or another client.
//!
//! Its commands go to the partition's entry, with a `Client` that stands for the caller.

use super::frames::FromLeader;
use super::lanes::LocalGuest;
use super::offers::Offer;
use super::ready_pops::ReadyPop;
use super::serve::{Guest, Progress};
use super::{Caller, Cancel, Job, JobOutput, fan_out, together};
use crate::Redis;
use crate::blocking::put_back::put_back;
use crate::blocking::replies::Reply;
use crate::blocking::wait::can_go_back;
use crate::client::Client;
use crate::partition::transaction::Watched;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, ROUND_NOTE_MS};
use ringkv_base::time::Mono;
use ringkv_command::table::How;
use ringkv_io::executor::signal::{Signal, either};
use ringkv_io::{Boxed, Class};
use ringkv_keyspace::execution::unattended::Halt;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_runtime::conn::move_behind;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Args;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// How often a blocked job says that it still waits. It can be repeated while that news is younger than a note gets.
const WAITS_EVERY: Duration = Duration::from_millis(ROUND_NOTE_MS / 5);

pub(crate) struct Running {
    pub redis: Rc<Redis>,
    guest: Rc<Guest>,
    number: u64,
    pub job: Rc<Job>,
    pub progress: RefCell<Progress>,
    pub client: RefCell<Weak<Client>>,
    cancel: Cell<Option<Cancel>>,
    has_blocked: Cell<bool>,
    /// The sender has not taken the last piece.
    owes_more: Cell<bool>,
    /// Set by `together`: whether the commands that it had have run.
    pub(super) verdict: Cell<Option<bool>>,
    pub(super) changed: Signal,
}

impl Running {
    pub(super) fn new(redis: Rc<Redis>, guest: Rc<Guest>, number: u64, job: Rc<Job>, progress: Progress) -> Rc<Running> {
        let (client, cancel, has_blocked, owes_more, verdict, changed) = Default::default();
        Rc::new(Running {
            redis,
            guest,
            number,
            job,
            progress: RefCell::new(progress),
            client,
            cancel,
            has_blocked,
            owes_more,
            verdict,
            changed,
        })
    }

    /// `halt` is what has stopped it so far. There is none if an earlier leader had the job. `told` is `Redis::told` before it began.
    pub(super) fn begin(self: Rc<Running>, halt: Option<Result<(), Halt>>, told: (u64, u64)) {
        drop(self.redis.common.io.clone().spawn(Class::Foreground, async move {
            let halt = if halt.is_some() { halt } else { self.take_up().await };
            // A group that has retired runs nothing, and the sender goes elsewhere.
            if let Some(halt) = halt
                && let Some(_admitted) = self.redis.crossing.admit_session()
            {
                self.run(halt).await;
            }
            if told != self.redis.told() && self.job.commands.rows.iter().any(|row| matches!(row.how, How::Eval | How::Own(_))) {
                Box::pin(self.redis.settle_told(told)).await;
            }
            self.guest.running.borrow_mut().remove(&self.number);
            match halt {
                Some(_) => self.guest.finish(&self.redis, self.number, self.progress.take()),
                None => self.guest.send(FromLeader::InDoubt { number: self.number }),
            }
        }));
    }

    /// Looks at the notes of earlier leaders. None: the job is in doubt.
    async fn take_up(&self) -> Option<Result<(), Halt>> {
        let guest = &self.guest;
        guest.changed.until(|| guest.noted.borrow().is_some() || guest.is_closed()).await;
        let replies = guest.noted.borrow_mut().as_mut()?.remove(&self.number).unwrap_or(Some(Replies::default()))?;
        let has_run = !replies.ends.is_empty();
        self.progress.borrow_mut().answered.replies = Replies { receipt: Receipt::of_all(&self.redis.common.engine), ..replies };
        Some(if has_run { Ok(()) } else { Err(Halt::Yields) })
    }

    async fn run(self: &Rc<Running>, mut halt: Result<(), Halt>) {
        let (mut state, mut loaded_at) = (None, None);
        // Writes wait for the disk anyway. A read of a hot key must not wait for another client's cold one.
        let may_load = !self.job.is_shared() || self.job.commands.writes;
        while let Err(why) = halt
            && !self.guest.is_closed()
        {
            match why {
                Halt::Yields => self.redis.common.io.yield_now().await,
                Halt::Crosses if self.job.caller.id != Caller::SEVERAL && together::run(self).await => {}
                Halt::Loads if may_load && loaded_at != Some(self.next_unit().start) => {
                    let at = *loaded_at.insert(self.next_unit().start);
                    if let Some(database) = self.redis.databases.get(self.job.commands.number) {
                        database.load_ahead(&self.job.commands, at).await;
                    }
                    if self.guest.is_closed() {
                        return;
                    }
                }
                Halt::Crosses | Halt::Loads | Halt::Waits if self.job.is_shared() => return,
                Halt::Waits if self.run_ready_pop().await => {}
                Halt::Crosses | Halt::Loads | Halt::Waits => Box::pin(self.run_waiting(&mut state)).await,
            }
            halt = self.guest.run_from_memory(&self.redis, self.number, &self.job, &mut self.progress.borrow_mut());
        }
    }

    /// False: the job must wait like any other.
    async fn run_ready_pop(self: &Rc<Running>) -> bool {
        let (redis, commands) = (&self.redis, &self.job.commands);
        let Some(ReadyPop { database, keys }) = ReadyPop::of(redis, &self.job).filter(|_| !self.is_gone()) else { return false };
        if !together::run(self).await || self.progress.borrow().answered.replies.ends.is_empty() {
            redis.partition.queues.end_backlog(keys.iter().map(Vec::as_slice));
            return self.guest.is_closed();
        }
        let (action, receipt) = (commands.rows[0].action, self.progress.borrow().answered.replies.receipt);
        if can_go_back(action) {
            either(receipt.fulfilled(&redis.common.engine), self.changed.until(|| self.is_gone())).await;
            if self.is_gone() {
                let taken = self.take_back_reply();
                self.note_doubt();
                // The client has gone, so nobody can get an error.
                let _ = Box::pin(put_back(redis, database, (action, commands.program.step(0).args), &taken)).await;
            }
        }
        true
    }

    /// The rows of the next command or transaction.
    pub(crate) fn next_unit(&self) -> Range<usize> {
        self.job.commands.unit_at(self.progress.borrow().answered.replies.ends.len())
    }

    /// The keys that the caller has watched here. None: some are missing, which counts as a change.
    pub(crate) fn take_watched(&self) -> Option<Vec<Watched>> {
        let Some((name, count)) = self.job.caller.watch else { return Some(Vec::new()) };
        Some(self.guest.watches.borrow_mut().remove(&name).unwrap_or_default()).filter(|watched| watched.len() == count)
    }

    pub(crate) fn keep_watched(&self, watched: Vec<Watched>) {
        if let Some((name, _)) = self.job.caller.watch.filter(|_| !watched.is_empty() && !self.guest.is_closed()) {
            self.guest.watches.borrow_mut().insert(name, watched);
        }
    }

    fn is_gone(&self) -> bool {
        self.cancel.get() == Some(Cancel::Gone)
    }

    /// Returns the only reply of the job. The client gets none, and its connection ends.
    fn take_back_reply(&self) -> Vec<u8> {
        let answered = &mut self.progress.borrow_mut().answered;
        (answered.closes, answered.replies.ends) = (true, vec![0]);
        std::mem::take(&mut answered.replies.bytes)
    }

    pub(super) fn cancel(&self, why: Cancel) {
        self.cancel.set(Some(why));
        self.changed.raise();
        self.apply_cancel();
    }

    pub(super) fn allow_piece(&self) {
        self.owes_more.set(false);
        self.changed.raise();
    }
}

impl JobOutput for Running {
    fn sees_newest(&self) -> bool {
        self.job.commands.sees_newest
    }

    /// The allowance of a job that has blocked is out of date, so the sender's last news count.
    fn allowance(&self) -> usize {
        match self.job.commands.allowance {
            Some(allowance) if !self.has_blocked.get() => allowance,
            Some(_) if self.is_congested() => CONNECTION_OUT_BYTES_FREE,
            _ => usize::MAX,
        }
    }

    fn give_back(&self, bytes: usize) {
        self.progress.borrow_mut().answered.replies.wanted = bytes;
    }

    fn is_congested(&self) -> bool {
        self.guest.is_congested()
    }

    fn give(&self, receipt: Receipt, bytes: &mut Vec<u8>) {
        let replies = &mut self.progress.borrow_mut().answered.replies;
        replies.receipt = replies.receipt.and(receipt);
        move_behind(&mut replies.bytes, bytes);
    }

    fn note_replies(&self) {
        let progress = &mut *self.progress.borrow_mut();
        progress.record_calls(&self.redis.common);
        let replies = &progress.answered.replies;
        self.guest.note(&self.redis, self.number, Some((&replies.ends, &replies.bytes)), &mut progress.note);
    }

    fn note_served(&self, reply: &[u8]) {
        self.guest.note(&self.redis, self.number, Some((&[reply.len()], reply)), &mut self.progress.borrow_mut().note);
    }

    fn note_doubt(&self) {
        self.progress.borrow_mut().record_doubt(&self.redis.common, &self.job);
        self.guest.note(&self.redis, self.number, None, &mut self.progress.borrow_mut().note);
    }

    fn apply_cancel(&self) {
        let Some((client, why)) = self.client.borrow().upgrade().zip(self.cancel.get()) else { return };
        match why {
            Cancel::Gone => client.conn.close(),
            Cancel::Timeout | Cancel::Error => client.unblocked.set(Some(why == Cancel::Error)),
        }
        client.woken.raise();
    }

    fn takes_offers(&self) -> bool {
        self.guest.takes_offers()
    }

    fn offer(&self) -> Rc<Offer> {
        self.guest.offer(self.number, self.redis.common.io.now())
    }

    fn send_shared(&self, reply: &Rc<Reply>, bytes: &[u8]) -> bool {
        self.job.commands.rows.len() == 1 && fan_out::send_shared(&self.redis, &self.guest, self.number, (reply, bytes))
    }

    fn keep_telling_wait<'a>(&'a self, seen: Receipt, until: Mono, words: Option<Args<'a>>) -> Boxed<'a, ()> {
        self.has_blocked.set(true);
        Box::pin(async move {
            let (io, engine) = (&self.redis.common.io, &self.redis.common.engine);
            while seen.fulfilled(engine).await.is_ok() && self.client.borrow().upgrade().is_some_and(|client| !client.is_served.get()) {
                let left_ms = until.since(io.now()).as_nanos().div_ceil(1_000_000) as u64;
                let words = words.map(|words| words.to_owned()).unwrap_or_default();
                self.guest.send(FromLeader::Waits { number: self.number, at_ms: io.wall_ms(), left_ms, words });
                io.sleep(WAITS_EVERY).await;
            }
        })
    }

    fn send_piece(&self, bytes: Vec<u8>) -> Boxed<'_, bool> {
        Box::pin(async move {
            self.owes_more.set(true);
            self.guest.send(FromLeader::Piece { number: self.number, bytes });
            self.changed.until(|| !self.owes_more.get() || self.cancel.get().is_some()).await;
            self.cancel.get().is_none()
        })
    }
}
