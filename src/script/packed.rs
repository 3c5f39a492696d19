//! The library `struct`: numbers and strings packed as C has them in memory (Roberto Ierusalimschy's `struct`, version 0.2).

use super::vm::{BYTES_PER_STEP, Error, Native, Outcome, Returned, Stack};

/// The longest whole number.
const WHOLE_BYTES_MAX: usize = 32;
/// The alignment that `!` stands for.
const ALIGNMENT: usize = 8;

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// One thing of a format: its letter, its bytes, and how many go before it so that it is aligned.
struct Field {
    letter: u8,
    bytes: usize,
    padding: usize,
    is_big: bool,
}

/// Reads a format piece by piece, since what a string takes is known only then.
struct Format<'a> {
    text: &'a [u8],
    alignment: usize,
    is_big: bool,
}

impl<'a> Format<'a> {
    /// The format in the first argument.
    fn new(stack: &Stack<'a>) -> Result<Format<'a>, Error> {
        let text = stack.text_argument(1)?;
        stack.spend(text.len() / BYTES_PER_STEP)?;
        Ok(Format { text: super::pattern::before_zero(text), alignment: 1, is_big: false })
    }

    fn number(&mut self, missing: usize) -> Result<usize, Error> {
        let digits = self.text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.text.split_at(digits);
        self.text = rest;
        if number.is_empty() {
            return Ok(missing);
        }
        let number = std::str::from_utf8(number).ok().and_then(|text| text.parse::<i32>().ok());
        number.map(|number| number as usize).ok_or_else(|| "integral size overflow".into())
    }

    /// The next field, which begins at `at`.
    fn next(&mut self, stack: &Stack<'_>, at: usize) -> Result<Option<Field>, Error> {
        while let Some((letter, rest)) = self.text.split_first() {
            stack.spend(2)?;
            self.text = rest;
            let bytes = match letter {
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big = *letter == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(ALIGNMENT)?;
                    if !self.alignment.is_power_of_two() {
                        return Err(format!("alignment {} is not a power of 2", self.alignment).into());
                    }
                    continue;
                }
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'f' => 4,
                b's' => 0,
                b'c' => self.number(1)?,
                b'i' | b'I' => self.number(4)?,
                _ => return Err(stack.bad_argument(1, &format!("invalid format option '{}'", *letter as char))),
            };
            if matches!(letter, b'i' | b'I') && bytes > WHOLE_BYTES_MAX {
                return Err(format!("integral size {bytes} is larger than limit of {WHOLE_BYTES_MAX}").into());
            }
            let aligned = bytes.min(self.alignment);
            // As C does it for any size, though it means something for powers of two only.
            let is_aligned = bytes > 0 && *letter != b'c';
            let padding = if is_aligned { aligned.wrapping_sub(at & (aligned - 1)) & (aligned - 1) } else { 0 };
            return Ok(Some(Field { letter: *letter, bytes, padding, is_big: self.is_big }));
        }
        Ok(None)
    }
}

fn size(stack: &mut Stack<'_>) -> Outcome {
    let (mut format, mut at) = (Format::new(stack)?, 0_usize);
    while let Some(field) = format.next(stack, at)? {
        match field.letter {
            b's' => return Err(stack.bad_argument(1, "option 's' has no fixed size")),
            b'c' if field.bytes == 0 => return Err(stack.bad_argument(1, "option 'c0' has no fixed size")),
            _ => at += field.padding + field.bytes,
        }
    }
    stack.return_number(at as f64)
}

/// A number in the form of a field, in the first bytes of the result. Behind the eighth byte a whole number has zeros, as it has in C.
fn number_bytes(number: f64, field: &Field) -> [u8; WHOLE_BYTES_MAX] {
    let bits = match field.letter {
        b'f' => (number as f32).to_bits().into(),
        b'd' => number.to_bits(),
        _ if number < 0.0 => number as i64 as u64,
        _ => number as u64,
    };
    let mut all = [0; WHOLE_BYTES_MAX];
    all[..8].copy_from_slice(&bits.to_le_bytes());
    if field.is_big {
        all[..field.bytes].reverse();
    }
    all
}

fn pack(stack: &mut Stack<'_>) -> Outcome {
    let (mut format, mut out, mut argument) = (Format::new(stack)?, stack.buffer(), 2);
    while let Some(field) = format.next(stack, out.len())? {
        out.repeat(&[0], field.padding)?;
        match field.letter {
            b'x' => {
                out.extend(&[0])?;
                continue;
            }
            b'c' | b's' => {
                let value = stack.text_argument(argument)?;
                let len = if field.bytes == 0 { value.len() } else { field.bytes };
                out.extend(value.get(..len).ok_or_else(|| stack.bad_argument(argument + 1, "string too short"))?)?;
                out.repeat(&[0], usize::from(field.letter == b's'))?;
            }
            _ => out.extend(&number_bytes(stack.number_argument(argument)?, &field)[..field.bytes])?,
        }
        argument += 1;
    }
    stack.return_bytes(&out)
}

/// The number in the bytes of a field. Only the lowest 64 bits count.
fn number_of(bytes: &[u8], field: &Field) -> f64 {
    let add = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let bits = if field.is_big { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) };
    let unused = 64 - 8 * bytes.len().clamp(1, 8) as u32;
    match field.letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        signed if signed.is_ascii_lowercase() => ((bits << unused) as i64 >> unused) as f64,
        _ => bits as f64,
    }
}

/// Pops the length of a field `c0`, which is the result before it.
fn pop_length(stack: &mut Stack<'_>) -> Result<usize, Error> {
    let len = if stack.top() > stack.arguments() { stack.number(stack.top())? } else { None };
    let len = len.ok_or("format 'c0' needs a previous size")?;
    stack.pop(1);
    Ok(if len >= 0.0 { len as usize } else { usize::MAX })
}

fn unpack(stack: &mut Stack<'_>) -> Outcome {
    let (mut format, data, from) = (Format::new(stack)?, stack.text_argument(2)?, stack.integer_argument_or(3, 1)?);
    if from < 1 {
        return Err(stack.bad_argument(3, "offset must be 1 or greater"));
    }
    let mut at = from as usize - 1;
    let short = |stack: &Stack<'_>| stack.bad_argument(2, "data string too short");
    while let Some(field) = format.next(stack, at)? {
        at += field.padding;
        let rest = data.get(at..).filter(|rest| rest.len() >= field.bytes).ok_or_else(|| short(stack))?;
        stack.reserve(2).map_err(|_| "stack overflow (too many results)")?;
        match field.letter {
            b'x' => at += 1,
            b's' => {
                let len = memchr::memchr(0, rest).ok_or("unfinished string in data")?;
                stack.push_bytes(&rest[..len])?;
                at += len + 1;
            }
            b'c' => {
                let len = if field.bytes == 0 { pop_length(stack)? } else { field.bytes };
                stack.push_bytes(rest.get(..len).ok_or_else(|| short(stack))?)?;
                at += len;
            }
            _ => {
                stack.push_number(number_of(&rest[..field.bytes], &field))?;
                at += field.bytes;
            }
        }
    }
    stack.push_number((at + 1) as f64)?;
    Ok(Returned::Values(stack.top() - stack.arguments()))
}
