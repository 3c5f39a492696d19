//! Time passes (rule T7): minutes, hours or weeks go by between two steps of the clients, many times in a run.
//!
//! Simulating each tick of a week would take days. So time passes in *leaps*. Between the leaps of an *age* the nodes run for a moment,
//! with a light load or none, and do what has come due. Real time has no leaps, so the clients wait until the nodes have noticed one.
//!
//! In a leap all timers fire, and leases lapse. Nodes without gossip also get leaps in which only the wall clocks advance, so that a leader
//! lives through them. With gossip, each node would take such a leap for a fault of its own clock.

use crate::faults::fates::any_of;
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_io::Io;
use ringkv_io::sim::World;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// What runs count.
pub(crate) const DAYS: &str = "days passed";

pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;
/// A leap is left out if some client does not end its step within this time.
const STEPS_END_MAX: Duration = Duration::from_secs(2);
/// A leader has read its clock by then.
const NOTICED: Duration = Duration::from_millis(300);
/// The pause before each step during an age.
const LIGHT_PAUSE: Duration = Duration::from_millis(30);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// What the clients know of the time that passes.
#[derive(Default)]
pub(crate) struct Calendar {
    /// Whether this run has leaps.
    is_on: Cell<bool>,
    passed_ms: Cell<u64>,
    /// No client begins a step.
    is_closed: Cell<bool>,
    is_light: Cell<bool>,
    steps: Cell<u32>,
}

/// A client's step. No leap falls into it.
pub(crate) struct Step(Rc<Calendar>);

impl Drop for Step {
    fn drop(&mut self) {
        self.0.steps.update(|steps| steps - 1);
    }
}

impl Calendar {
    /// Waits until a step may begin.
    pub(crate) async fn step(self: &Rc<Calendar>, io: &Io) -> Step {
        if self.is_light.get() {
            io.sleep(LIGHT_PAUSE).await;
        }
        while self.is_closed.get() {
            io.sleep(LOOK_EVERY).await;
        }
        self.steps.update(|steps| steps + 1);
        Step(self.clone())
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.get()
    }

    /// Whether an age is under way. A client should then keep its steps short.
    pub(crate) fn is_light(&self) -> bool {
        self.is_light.get()
    }

    /// The sum of all leaps so far.
    pub(crate) fn passed_ms(&self) -> u64 {
        self.passed_ms.get()
    }
}

/// A time of minutes, hours or days.
pub(crate) fn draw_span_ms(prng: &mut Prng) -> u64 {
    let (unit_ms, most) = any_of(prng, &[(MINUTE_MS, 60), (HOUR_MS, 24), (DAY_MS, 60)]);
    unit_ms * prng.between(1, most)
}

/// An age under way.
#[derive(Clone, Copy)]
struct Age {
    leaps_left: u64,
    /// When the clients may go on after the last leap, if they work in this age.
    opens_at: Option<Mono>,
    has_load: bool,
    /// When the next leap is due, or else the end.
    next_at: Mono,
}

/// What `Ages::turn` has done.
pub(crate) enum Turn {
    Nothing,
    Leapt(String),
    /// An age is over. A run should restart nodes now and then.
    Ended,
}

/// Draws the ages of one run. It has random numbers of its own.
pub(crate) struct Ages {
    pub prng: Prng,
    calendar: Rc<Calendar>,
    /// Each leap is a multiple of this.
    unit_ms: u64,
    has_gossip: bool,
    age: Option<Age>,
}

impl Ages {
    pub(crate) fn new(seed: u64, calendar: &Rc<Calendar>, unit_ms: u64) -> Ages {
        calendar.is_on.set(true);
        Ages { prng: Prng::new(seed ^ 0xA6E5), calendar: calendar.clone(), unit_ms, has_gossip: false, age: None }
    }

    pub(crate) fn days(&self) -> u64 {
        self.calendar.passed_ms() / DAY_MS
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.age.is_some()
    }

    /// The same for nodes that compare their clocks.
    pub(crate) fn with_gossip(self) -> Ages {
        Ages { has_gossip: true, ..self }
    }

    /// Begins an age, unless one is under way. Call `turn` until it is over.
    pub(crate) fn begin(&mut self, world: &World) {
        let age = Age { leaps_left: self.prng.between(1, 4), opens_at: None, has_load: self.prng.one_in(2), next_at: world.now() };
        self.age.get_or_insert(age);
        self.calendar.is_light.set(true);
    }

    /// Ends the age under way, and lets the clients go on.
    pub(crate) fn end(&mut self) {
        self.age = None;
        self.calendar.is_closed.set(false);
        self.calendar.is_light.set(false);
    }

    /// Leaps if that is due and no client is in a step.
    pub(crate) fn turn(&mut self, world: &World) -> Turn {
        let (Some(age), now, is_busy) = (self.age, world.now(), self.calendar.steps.get() > 0) else { return Turn::Nothing };
        if now < age.next_at {
            self.calendar.is_closed.set(age.opens_at.is_none_or(|at| now < at));
            return Turn::Nothing;
        }
        if age.leaps_left == 0 || is_busy && now.since(age.next_at) > STEPS_END_MAX {
            self.end();
            return Turn::Ended;
        }
        self.calendar.is_closed.set(true);
        if is_busy {
            return Turn::Nothing;
        }
        let span_ms = draw_span_ms(&mut self.prng);
        let (said, noticed_at) = (self.leap(world, span_ms), world.now().plus(NOTICED));
        let next_at = noticed_at.plus(Duration::from_millis(self.prng.below(1_200)));
        self.age = Some(Age { leaps_left: age.leaps_left - 1, opens_at: age.has_load.then_some(noticed_at), next_at, ..age });
        Turn::Leapt(said)
    }

    /// Lets at least this much time pass at once. No client may be in a step. Returns a line for the timeline.
    pub(crate) fn leap(&mut self, world: &World, span_ms: u64) -> String {
        let (span_ms, fires_timers) = (span_ms.next_multiple_of(self.unit_ms), self.has_gossip || self.prng.one_in(2));
        let span = Duration::from_millis(span_ms);
        if fires_timers {
            world.suspend(span)
        } else {
            world.step_clocks(span)
        }
        self.calendar.passed_ms.update(|passed_ms| passed_ms + span_ms);
        format!("{} minutes pass{}", span_ms / MINUTE_MS, if fires_timers { "" } else { " on the wall clocks" })
    }
}

/// A memtable's size for one start of a replica. So a log that fitted into one memtable may need several at the next start.
pub(crate) fn draw_memtable_bytes(prng: &mut Prng, least: usize) -> usize {
    least * any_of(prng, &[1, 1, 4, 16])
}
