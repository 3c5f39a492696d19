//! A stopwatch for code that cannot count all of its work: one instruction of Lua may take nanoseconds or milliseconds.
//!
//! A thread has a stopwatch once a real driver of `io` runs on it. Simulated nodes have none, so their runs depend only on the seed.

use super::time::Mono;
use std::cell::Cell;

type Clock = fn() -> Mono;

thread_local! {
    static CLOCK: Cell<Option<Clock>> = const { Cell::new(None) };
}

/// Gives this thread a stopwatch.
pub fn install(clock: Clock) {
    CLOCK.set(Some(clock));
}

/// The time, or always zero on a thread without a stopwatch. Only differences have a meaning.
pub fn read() -> Mono {
    CLOCK.get().map_or(Mono(0), |clock| clock())
}
