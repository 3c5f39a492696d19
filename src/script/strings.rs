//! The library `string`, with counted work.
//!
//! `byte`, `dump`, `len`, `lower`, `reverse`, `sub` and `upper` are Lua's own. Each makes one pass over one string, which the meter treats
//! like any other slow instruction.

use super::globals::{add_natives, wrap_builtins};
use super::pattern::{Capture, Matcher, before_zero};
use super::vm::{BYTES_PER_STEP, Buffer, Error, Outcome, Returned, Stack, Value};
use std::ops::Range;

/// Steps for reading or formatting one argument.
const ARGUMENT_STEPS: usize = 16;

/// Changes the functions in Lua's table `string`.
pub(crate) fn install(stack: &mut Stack<'_>, string: usize) -> Result<(), Error> {
    add_natives(stack, string, &[("find", find), ("match", first_match), ("gmatch", gmatch), ("gfind", gmatch), ("gsub", gsub)])?;
    add_natives(stack, string, &[("rep", rep)])?;
    wrap_builtins(stack, string, &[("format", count_arguments), ("char", count_arguments)])
}

/// Guards a built-in function that reads any number of arguments. They could all be the same long string, so their total is bounded.
pub(crate) fn count_arguments(stack: &mut Stack<'_>) -> Outcome {
    let length = |at| if let Value::String(text) = stack.value(at) { text.len() } else { 0 };
    let bytes: usize = (1..=stack.arguments()).map(length).sum();
    if bytes > stack.memory_bytes_max() {
        return Err(Error::Memory);
    }
    stack.spend(stack.arguments() * ARGUMENT_STEPS + 4 * bytes / BYTES_PER_STEP)?;
    Ok(Returned::Builtin)
}

fn rep(stack: &mut Stack<'_>) -> Outcome {
    let (text, times) = (stack.text_argument(1)?, stack.integer_argument(2)? as i32);
    let mut out = stack.buffer();
    out.repeat(text, times.max(0) as usize)?;
    stack.return_bytes(&out)
}

/// The offset at which a search begins, from the third argument.
fn start_of_search(stack: &Stack<'_>, subject: &[u8]) -> Result<usize, Error> {
    let (position, len) = (stack.integer_argument_or(3, 1)?, subject.len() as i64);
    Ok(if position < 0 { position + len } else { position - 1 }.clamp(0, len) as usize)
}

/// The pattern in a slot, without what follows a zero byte.
fn pattern_of<'a>(stack: &Stack<'a>, at: usize) -> Result<&'a [u8], Error> {
    let pattern = stack.text_argument(at)?;
    stack.spend(pattern.len() / BYTES_PER_STEP)?;
    Ok(before_zero(pattern))
}

/// A matcher for a pattern that `^` may anchor, and the offsets from `start` on at which a match may begin.
fn searcher<'m>(subject: &'m [u8], pattern: &'m [u8], start: usize) -> (Matcher<'m>, Range<usize>) {
    match pattern.strip_prefix(b"^") {
        Some(rest) => (Matcher::new(subject, rest), start..start + 1),
        None => (Matcher::new(subject, pattern), start..subject.len() + 1),
    }
}

fn push_capture(stack: &mut Stack<'_>, subject: &[u8], capture: Capture) -> Result<(), Error> {
    match capture {
        Capture::Text(range) => stack.push_bytes(&subject[range]),
        Capture::Position(at) => stack.push_number((at + 1) as f64),
    }
}

/// Pushes the first `count` captures, and returns that count.
fn push_captures(stack: &mut Stack<'_>, subject: &[u8], matcher: &Matcher<'_>, whole: &Range<usize>, count: usize) -> Result<usize, Error> {
    (0..count).try_for_each(|index| push_capture(stack, subject, matcher.capture(index, whole)?))?;
    Ok(count)
}

fn return_nil(stack: &mut Stack<'_>) -> Outcome {
    stack.push_nil().map(|()| Returned::Values(1))
}

fn push_bounds(stack: &mut Stack<'_>, whole: &Range<usize>) -> Result<(), Error> {
    stack.push_number((whole.start + 1) as f64)?;
    stack.push_number(whole.end as f64)
}

fn find(stack: &mut Stack<'_>) -> Outcome {
    let (subject, needle, pattern) = (stack.text_argument(1)?, stack.text_argument(2)?, pattern_of(stack, 2)?);
    let start = start_of_search(stack, subject)?;
    let is_special = |byte: &u8| matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-');
    if !matches!(stack.argument(4), Value::None | Value::Nil | Value::Boolean(false)) || !pattern.iter().any(is_special) {
        // This search takes linear time.
        let found = memchr::memmem::find(&subject[start..], needle);
        stack.spend(4 * (found.unwrap_or(subject.len() - start) + needle.len()) / BYTES_PER_STEP)?;
        let Some(offset) = found else { return return_nil(stack) };
        push_bounds(stack, &(start + offset..start + offset + needle.len()))?;
        return Ok(Returned::Values(2));
    }
    let (mut matcher, starts) = searcher(subject, pattern, start);
    let Some(whole) = matcher.find(stack, starts)? else { return return_nil(stack) };
    push_bounds(stack, &whole)?;
    Ok(Returned::Values(2 + push_captures(stack, subject, &matcher, &whole, matcher.captures())?))
}

fn first_match(stack: &mut Stack<'_>) -> Outcome {
    let (subject, pattern) = (stack.text_argument(1)?, pattern_of(stack, 2)?);
    let (mut matcher, starts) = searcher(subject, pattern, start_of_search(stack, subject)?);
    let Some(whole) = matcher.find(stack, starts)? else { return return_nil(stack) };
    push_captures(stack, subject, &matcher, &whole, matcher.captures().max(1)).map(Returned::Values)
}

fn gmatch(stack: &mut Stack<'_>) -> Outcome {
    let (_, pattern) = (stack.text_argument(1)?, pattern_of(stack, 2)?);
    stack.push_copy(1)?;
    stack.push_bytes(pattern)?;
    stack.push_number(0.0)?;
    stack.push_native(next_match, 3)?;
    Ok(Returned::Values(1))
}

/// The iterator of `gmatch`. Its upvalues are the subject, the pattern and the next offset. Here `^` is an ordinary character.
fn next_match(stack: &mut Stack<'_>) -> Outcome {
    stack.truncate(0);
    (1..=3).try_for_each(|number| stack.push_upvalue(number))?;
    let (subject, pattern) = (stack.pinned_text(1).unwrap_or_default(), stack.pinned_text(2).unwrap_or_default());
    let (mut matcher, start) = (Matcher::new(subject, pattern), stack.number(3)?.unwrap_or_default() as usize);
    let Some(whole) = matcher.find(stack, start..subject.len() + 1)? else { return Ok(Returned::Values(0)) };
    stack.set_upvalue(3, (whole.end + usize::from(whole.is_empty())) as f64)?;
    push_captures(stack, subject, &matcher, &whole, matcher.captures().max(1)).map(Returned::Values)
}

fn gsub(stack: &mut Stack<'_>) -> Outcome {
    let (subject, pattern) = (stack.text_argument(1)?, pattern_of(stack, 2)?);
    let count_max = stack.index_argument_or(4, i32::MAX)?;
    let template = match stack.argument(3) {
        Value::String(_) | Value::Number(_) => Some(stack.text_argument(3)?),
        Value::Table | Value::Function => None,
        _ => return Err(stack.bad_argument(3, "string/function/table expected")),
    };
    let (mut matcher, mut starts) = searcher(subject, pattern, 0);
    let (mut out, mut copied, mut count) = (stack.buffer(), 0, 0);
    while count < count_max
        && let Some(whole) = matcher.find(stack, starts.clone())?
    {
        out.extend(&subject[copied..whole.start])?;
        match template {
            Some(template) => expand(&mut out, template, subject, &matcher, &whole)?,
            None => look_up(stack, &mut out, subject, &matcher, &whole)?,
        }
        copied = whole.end;
        starts.start = whole.end + usize::from(whole.is_empty());
        count += 1;
    }
    if count == 0 {
        stack.push_copy(1)?;
    } else {
        out.extend(&subject[copied..])?;
        stack.push_bytes(&out)?;
    }
    stack.push_number(count.into())?;
    Ok(Returned::Values(2))
}

/// Appends a replacement string, in which `%0` to `%9` stand for the match and its captures.
fn expand(out: &mut Buffer<'_>, mut template: &[u8], subject: &[u8], matcher: &Matcher<'_>, whole: &Range<usize>) -> Result<(), Error> {
    while let Some(escape) = template.iter().position(|byte| *byte == b'%') {
        out.extend(&template[..escape])?;
        // Behind a final `%`, Lua 5.1 finds the zero that ends a C string.
        match template.get(escape + 1).copied().unwrap_or(0) {
            b'0' => out.extend(&subject[whole.clone()])?,
            digit @ b'1'..=b'9' => match matcher.capture(usize::from(digit - b'1'), whole)? {
                Capture::Text(range) => out.extend(&subject[range])?,
                Capture::Position(at) => out.extend((at + 1).to_string().as_bytes())?,
            },
            other => out.extend(&[other])?,
        }
        template = template.get(escape + 2..).unwrap_or_default();
    }
    out.extend(template)
}

/// Appends what the table or the function in the third argument makes of a match.
fn look_up(stack: &mut Stack<'_>, out: &mut Buffer<'_>, subject: &[u8], matcher: &Matcher<'_>, whole: &Range<usize>) -> Result<(), Error> {
    if stack.argument(3) == Value::Table {
        push_captures(stack, subject, matcher, whole, 1)?;
        stack.get_with_metatable(3)?;
    } else {
        stack.push_copy(3)?;
        let count = push_captures(stack, subject, matcher, whole, matcher.captures().max(1))?;
        stack.call(count, Some(1))?;
    }
    match (stack.text(stack.top()), stack.last()) {
        (Some(text), _) => out.extend(text)?,
        (None, Value::Nil | Value::Boolean(false)) => out.extend(&subject[whole.clone()])?,
        (None, other) => return Err(format!("invalid replacement value (a {})", other.type_name()).into()),
    }
    stack.pop(1);
    Ok(())
}
