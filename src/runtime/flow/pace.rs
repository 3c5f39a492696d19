//! The pace of a core's writes: a token bucket whose rate the engine gives, and a line of those who wait for it, first come first served.
//!
//! While the disk keeps up with its work there is no rate and nobody waits. Else a write is carried out in its connection's turn as long as
//! there is credit and nobody waits; the others take their place in the line, in the order in which they came, and the shard lets them in
//! as credit comes back, some at the end of each of the core's turns: a task would have to wait for its own turn behind all others of a
//! full core. A large write goes in with whatever credit there is, and those behind it wait for the rest.
//!
//! Under a load that merges cannot keep up with, nearly every write waits, so waiting must cost little: what needs nothing but its turn
//! lies in the line as its request's bytes (`Later`), with its key locked, and is carried out from there; no task waits for it. Several
//! writes of one key lie in the line together.

use ringkv_base::time::Mono;
use ringkv_engine::Engine;
use ringkv_io::Io;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

/// How often those who wait are looked at, and how old a rate may be.
const TURN: Duration = Duration::from_millis(1);
/// Credit of so long may be saved up.
const SAVED: Duration = Duration::from_millis(4);
/// The whole line is looked through for passed deadlines no more often.
const LATE_EVERY: Duration = Duration::from_millis(50);
/// Writes that are let in at the end of a turn, some 0.1 ms: what has gathered is not to come in one burst.
const AT_ONCE: usize = 128;
/// What a cell takes beside its key and value, about.
const CELL_BYTES: usize = 64;

/// Who waits, and how much may go in.
pub struct Pace<W> {
    bucket: Cell<Bucket>,
    line: RefCell<VecDeque<Waits<W>>>,
    /// No request in the line has an earlier deadline; `look_late` finds out whether one has it still, and when it did so last.
    earliest: Cell<Mono>,
    looked_late: Cell<Mono>,
    /// Somebody has joined the line.
    joined: Signal,
    waited: Cell<u64>,
    /// Nobody waits any more.
    is_over: Cell<bool>,
    is_paused: Cell<bool>,
}

#[derive(Clone, Copy, Default)]
struct Bucket {
    /// Bytes that may go in; less than nothing after a large write.
    credit: f64,
    /// Bytes a second; none: as many as come.
    rate: Option<f64>,
    /// No write may go in, whatever it has.
    is_shut: bool,
    looked: Mono,
}

/// Who stands in the line.
enum Waits<W> {
    /// A task that waits for it.
    Task(Rc<Spot>),
    Write(W),
    /// Nobody any more.
    Gone,
}

/// A write that waits for nothing but its turn, to be carried out in memory.
pub trait Later {
    fn deadline(&self) -> Mono;

    /// As `cost` says.
    fn bytes(&self) -> usize;
}

#[derive(Default)]
struct Spot {
    bytes: usize,
    is_let_in: Cell<bool>,
    is_gone: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// What a write of `cells` cells in a request of `body_bytes` counts for.
pub fn cost(body_bytes: usize, cells: usize) -> usize {
    body_bytes + cells * CELL_BYTES
}

impl<W> Default for Pace<W> {
    fn default() -> Pace<W> {
        let (bucket, line, earliest, looked_late) = (Cell::default(), RefCell::default(), Cell::default(), Cell::default());
        Pace {
            bucket,
            line,
            earliest,
            looked_late,
            joined: Signal::default(),
            waited: Cell::new(0),
            is_over: Cell::new(false),
            is_paused: Cell::new(false),
        }
    }
}

impl<W: Later> Pace<W> {
    /// A write of `bytes` may be carried out now, before anything else is: nobody waits, and there is credit, which it takes.
    pub fn try_take(&self, bytes: usize, now: Mono, engine: &Engine) -> bool {
        if self.is_over.get() {
            return true;
        }
        if !self.line.borrow().is_empty() {
            return false;
        }
        if now.since(self.bucket.get().looked) >= TURN {
            self.look(now, engine);
        }
        self.take(bytes)
    }

    fn take(&self, bytes: usize) -> bool {
        let bucket = self.bucket.get();
        let Some(_) = bucket.rate else { return !bucket.is_shut };
        let fits = bucket.credit > 0.0 && !bucket.is_shut;
        if fits {
            self.bucket.set(Bucket { credit: bucket.credit - bytes as f64, ..bucket });
        }
        fits
    }

    fn look(&self, now: Mono, engine: &Engine) {
        if !self.is_over.get() {
            self.refill(now, engine.write_rate(), engine.is_behind() || engine.is_log_behind() || self.is_paused.get());
        }
    }

    /// Stops or resumes all writes, because their push messages pile up. Returns whether they were stopped before.
    pub fn set_paused(&self, is_paused: bool, now: Mono, engine: &Engine) -> bool {
        let was_paused = self.is_paused.replace(is_paused);
        self.look(now, engine);
        was_paused
    }

    /// Time has passed, and the rate is another.
    fn refill(&self, now: Mono, rate: Option<f64>, is_shut: bool) {
        let bucket = self.bucket.get();
        let credit = rate.map_or(0.0, |rate| {
            let saved = rate * SAVED.as_secs_f64();
            // Where there was no rate, nobody had used anything up.
            bucket.rate.map_or(saved, |before| (bucket.credit + before * now.since(bucket.looked).as_secs_f64()).min(saved))
        });
        self.bucket.set(Bucket { credit, rate, is_shut, looked: now });
    }

    /// Takes a place in the line for a write of `bytes`, or its turn at once where nobody waits and there is credit.
    pub fn join(&self, bytes: usize, now: Mono, engine: &Engine) -> InLine {
        if self.try_take(bytes, now, engine) { InLine::at_once() } else { self.stand(bytes) }
    }

    fn stand(&self, bytes: usize) -> InLine {
        let place = Rc::new(Spot { bytes, ..Spot::default() });
        self.push(Waits::Task(place.clone()));
        InLine { place }
    }

    fn push(&self, waits: Waits<W>) {
        self.line.borrow_mut().push_back(waits);
        self.waited.set(self.waited.get() + 1);
        self.joined.raise();
    }

    /// A write takes its place at the end of the line.
    pub fn defer(&self, later: W) {
        if self.line.borrow().is_empty() || later.deadline() < self.earliest.get() {
            self.earliest.set(later.deadline());
        }
        self.push(Waits::Write(later));
    }

    /// Lets in some of those whose turn has come, and tells those whose deadline has passed, at the end of a turn of the core; `carry_out`
    /// gets what waited in the line itself. True: there may be more who need not wait.
    pub fn end_turn(&self, now: Mono, engine: &Engine, mut carry_out: impl FnMut(W)) -> bool {
        if self.line.borrow().is_empty() {
            return false;
        }
        self.look(now, engine);
        !self.look_late(now, &mut carry_out) | self.let_in(&mut carry_out)
    }

    /// False: there is nobody more whose turn has come.
    fn let_in(&self, carry_out: &mut impl FnMut(W)) -> bool {
        for _ in 0..AT_ONCE {
            match self.first() {
                None => return false,
                Some(Waits::Task(place)) => {
                    place.is_let_in.set(true);
                    place.waker.take().into_iter().for_each(Waker::wake);
                }
                Some(Waits::Write(later)) => carry_out(later),
                Some(Waits::Gone) => {}
            }
        }
        true
    }

    /// Takes the first out of the line, where there is credit for it.
    fn first(&self) -> Option<Waits<W>> {
        let mut line = self.line.borrow_mut();
        let now = self.bucket.get().looked;
        let bytes = match line.front()? {
            Waits::Task(place) if place.is_gone.get() => return line.pop_front(),
            Waits::Task(place) => place.bytes,
            Waits::Write(later) if later.deadline() <= now => return line.pop_front(),
            Waits::Write(later) => later.bytes(),
            Waits::Gone => return line.pop_front(),
        };
        if self.take(bytes) { line.pop_front() } else { None }
    }

    /// Takes those out of the line whose deadline has passed, some at a time; false: there may be more. The whole line is gone through only
    /// once the earliest deadline has passed, and once in a while; who is first leaves it at once in any case.
    fn look_late(&self, now: Mono, carry_out: &mut impl FnMut(W)) -> bool {
        if now < self.earliest.get() || now.since(self.looked_late.get()) < LATE_EVERY && self.looked_late.get() != Mono::default() {
            return true;
        }
        let (mut late, mut earliest, mut all) = (Vec::new(), Mono(u64::MAX), true);
        self.line.borrow_mut().retain_mut(|waits| {
            let Waits::Write(later) = waits else { return true };
            if later.deadline() > now || late.len() == AT_ONCE {
                all &= later.deadline() > now;
                earliest = earliest.min(later.deadline());
                return true;
            }
            if let Waits::Write(later) = std::mem::replace(waits, Waits::Gone) {
                late.push(later);
            }
            false
        });
        self.earliest.set(earliest);
        self.looked_late.set(if all { now } else { Mono::default() });
        late.into_iter().for_each(carry_out);
        all
    }

    /// Has the core take a turn each millisecond while somebody waits, for credit comes with time, until it is `over`.
    pub async fn run(self: Rc<Pace<W>>, io: Io) {
        while !self.is_over.get() {
            self.joined.until(|| self.is_over.get() || !self.line.borrow().is_empty()).await;
            io.sleep(TURN).await;
        }
    }

    /// All go in, now and from now on: the shard closes.
    pub fn over(&self) {
        self.is_over.set(true);
        self.bucket.set(Bucket::default());
        self.joined.raise();
    }

    /// Bytes a second at which writes go in now; 0: as they come.
    pub fn rate(&self) -> u64 {
        self.bucket.get().rate.unwrap_or(0.0) as u64
    }

    /// How many writes have waited, and how many wait.
    pub fn waited(&self) -> (u64, usize) {
        (self.waited.get(), self.line.borrow().len())
    }
}

/// A place in the line; dropped, it is given up.
pub struct InLine {
    place: Rc<Spot>,
}

impl InLine {
    fn at_once() -> InLine {
        InLine { place: Rc::new(Spot { is_let_in: Cell::new(true), ..Spot::default() }) }
    }

    /// Waits until the write may go in.
    pub async fn come(&self) {
        poll_fn(|context| {
            if self.place.is_let_in.get() {
                return Poll::Ready(());
            }
            *self.place.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for InLine {
    fn drop(&mut self) {
        self.place.is_gone.set(true);
        drop(self.place.waker.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::locks::{KeyGuard, KeyLocks};
    use ringkv_base::record::Token;
    use std::pin::pin;
    use std::task::Context;

    struct Write {
        token: Token,
        deadline: Mono,
        _guard: Option<KeyGuard>,
    }

    impl Later for Write {
        fn deadline(&self) -> Mono {
            self.deadline
        }

        fn bytes(&self) -> usize {
            1000
        }
    }

    type Line = Pace<Write>;

    fn at(ms: u64) -> Mono {
        Mono(1).plus(Duration::from_millis(ms))
    }

    #[test]
    fn writes_go_in_at_the_rate_in_the_order_of_coming() {
        let pace = Rc::new(Line::default());
        pace.refill(at(0), None, false);
        assert!((0..1000).all(|_| pace.take(1 << 20)), "no rate");
        pace.refill(at(1), Some(1e6), false);
        assert!(pace.take(3999) && pace.take(1) && !pace.take(1), "as much as is ever saved up, and no more");
        pace.refill(at(2), Some(1e6), false);
        assert!(pace.take(100_000), "a large one goes in");
        let turns: Vec<InLine> = (0..4).map(|_| pace.stand(1000)).collect();
        let come = |upto_ms| {
            pace.refill(at(upto_ms), Some(1e6), false);
            pace.let_in(&mut |_| {});
            turns.iter().take_while(|turn| turn.place.is_let_in.get()).count()
        };
        assert_eq!(come(100), 0, "those behind it wait for the rest");
        assert_eq!(come(102), 1);
        assert_eq!(come(103), 2);
        pace.refill(at(200), Some(1e6), true);
        pace.let_in(&mut |_| {});
        assert_eq!(pace.waited(), (4, 2), "shut");
        assert_eq!(come(1000), 4);
        assert!(pace.take(4000) && !pace.take(1), "little is saved up");
    }

    #[test]
    fn writes_wait_in_the_line_itself_until_their_turn_or_their_deadline() {
        let (pace, locks) = (Rc::new(Line::default()), KeyLocks::new(1));
        let later = |token: Token, deadline: Mono| Write { token, deadline, _guard: locks.share(token) };
        pace.refill(at(0), Some(1e6), false);
        assert!(pace.take(4000), "what was saved up");
        for (token, deadline_ms) in [(1, 50), (2, 5_000), (3, 20), (4, 6_000)] {
            pace.defer(later(token, at(deadline_ms)));
        }
        let turn = pace.stand(1000);
        let given = |ms: u64| {
            let mut given = Vec::new();
            pace.refill(at(ms), Some(1e6), false);
            assert!(pace.look_late(at(ms), &mut |later| given.push(later.token)), "few");
            assert!(!pace.let_in(&mut |later| given.push(later.token)), "nobody more");
            given
        };
        assert_eq!(given(1), [1]);
        assert!(!locks.is_held(1) && locks.is_held(2), "a write in the line holds its key");
        assert_eq!(given(21), [3, 2, 4], "one whose deadline has passed first, then the others in their order");
        assert!(turn.place.is_let_in.get() && locks.is_empty());
        // Of many whose deadlines pass only some are told at once, and the line is not gone through each time.
        pace.refill(at(100), Some(1.0), false);
        pace.bucket.set(Bucket { credit: -1.0, ..pace.bucket.get() });
        let count = 3 * AT_ONCE as u64 + 110;
        pace.defer(later(9_999, at(900_000)));
        (0..count).for_each(|token| pace.defer(later(token, at(200 + token / 2))));
        let told = |ms| {
            let mut told = 0;
            (pace.look_late(at(ms), &mut |_| told += 1), told)
        };
        assert_eq!((told(199), told(200)), ((true, 0), (true, 2)));
        assert_eq!((told(201), told(249)), ((true, 0), (true, 0)), "not yet again");
        assert_eq!(told(250), (true, 2 * 50));
        (0..3).for_each(|_| assert_eq!(told(900), (false, AT_ONCE)));
        assert_eq!(told(900), (true, 8));
    }

    #[test]
    fn who_gives_up_costs_nothing_and_at_the_end_all_go_in() {
        let pace = Rc::new(Line::default());
        let context = &mut Context::from_waker(Waker::noop());
        pace.refill(at(0), Some(1e6), false);
        assert!(pace.take(4000), "what was saved up");
        drop(pace.stand(1 << 30));
        let next = pace.stand(10);
        let mut coming = pin!(next.come());
        assert!(coming.as_mut().poll(context).is_pending());
        pace.refill(at(1), Some(1e6), false);
        pace.let_in(&mut |_| {});
        assert!(coming.as_mut().poll(context).is_ready());
        let (_late, last) = (pace.stand(1 << 30), pace.stand(10));
        pace.let_in(&mut |_| {});
        let mut coming = pin!(last.come());
        assert!(coming.as_mut().poll(context).is_pending());
        pace.over();
        pace.let_in(&mut |_| {});
        assert!(coming.as_mut().poll(context).is_ready());
    }
}
