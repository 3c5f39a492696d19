//! The library `bit`: operations on 32 bits, as LuaJIT's BitOp has them.

use super::vm::{Error, Native, Outcome, Stack};

/// Added to a number, it moves the number's lowest 32 bits to the end of the mantissa, rounded.
const SHIFT: f64 = 6_755_399_441_055_744.0;

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[
    ("tobit", |stack| change(stack, |bits| bits)),
    ("bnot", |stack| change(stack, |bits| !bits)),
    ("bswap", |stack| change(stack, u32::swap_bytes)),
    ("band", |stack| fold(stack, |a, b| a & b)),
    ("bor", |stack| fold(stack, |a, b| a | b)),
    ("bxor", |stack| fold(stack, |a, b| a ^ b)),
    ("lshift", |stack| shift(stack, |value, by| value << by)),
    ("rshift", |stack| shift(stack, |value, by| value >> by)),
    ("arshift", |stack| shift(stack, |value, by| (value as i32 >> by) as u32)),
    ("rol", |stack| shift(stack, u32::rotate_left)),
    ("ror", |stack| shift(stack, u32::rotate_right)),
    ("tohex", tohex),
];

/// An argument as 32 bits: what lies above them is dropped.
fn bits(stack: &Stack<'_>, at: usize) -> Result<u32, Error> {
    Ok((stack.number_argument(at)? + SHIFT).to_bits() as u32)
}

fn return_signed(stack: &mut Stack<'_>, bits: u32) -> Outcome {
    stack.return_number(f64::from(bits as i32))
}

fn change(stack: &mut Stack<'_>, change: fn(u32) -> u32) -> Outcome {
    return_signed(stack, change(bits(stack, 1)?))
}

fn fold(stack: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Outcome {
    stack.spend(stack.arguments())?;
    let mut folded = bits(stack, 1)?;
    for at in (2..=stack.arguments()).rev() {
        folded = operation(folded, bits(stack, at)?);
    }
    return_signed(stack, folded)
}

fn shift(stack: &mut Stack<'_>, operation: fn(u32, u32) -> u32) -> Outcome {
    return_signed(stack, operation(bits(stack, 1)?, bits(stack, 2)? & 31))
}

fn tohex(stack: &mut Stack<'_>) -> Outcome {
    let value = bits(stack, 1)?;
    let digits = if stack.arguments() < 2 { 8 } else { bits(stack, 2)? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    stack.return_bytes(&text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..])
}
