//! `math.random` and `math.randomseed`. The generator is that of POSIX `lrand48`, so a seed gives the same numbers as in Redis.

use super::vm::{Outcome, Returned, Stack};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 11;
const STATE_BITS: u32 = 48;
/// The lowest 16 bits of a new state.
const SEED_TAIL: u64 = 0x330E;
const DRAWN_MAX: u64 = i32::MAX as u64;

#[derive(Clone, Copy, Default)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u32) -> Random {
        Random(u64::from(seed) << 16 | SEED_TAIL)
    }

    /// A number from 0 up to, but without, 1.
    fn draw(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) % (1 << STATE_BITS);
        ((self.0 >> (STATE_BITS - 31)) % DRAWN_MAX) as f64 / DRAWN_MAX as f64
    }
}

pub(crate) fn random(stack: &mut Stack<'_>) -> Outcome {
    let mut random = stack.locals().random.get();
    let drawn = random.draw();
    stack.locals().random.set(random);
    let (low, high) = match stack.arguments() {
        0 => return stack.return_number(drawn),
        1 => (1.0, stack.number_argument(1)?.trunc()),
        2 => (stack.number_argument(1)?.trunc(), stack.number_argument(2)?.trunc()),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(stack.bad_argument(stack.arguments(), "interval is empty"));
    }
    stack.return_number((drawn * (high - low + 1.0)).floor() + low)
}

pub(crate) fn randomseed(stack: &mut Stack<'_>) -> Outcome {
    stack.locals().random.set(Random::new(stack.integer_argument(1)? as u32));
    Ok(Returned::Values(0))
}
