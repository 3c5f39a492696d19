//! The library `table`, with counted work. `getn`, `maxn` and `setn` are Lua's own.

use super::globals::{add_natives, wrap_builtins};
use super::readonly::check_writable;
use super::vm::{BYTES_PER_STEP, Error, Outcome, Returned, Stack, Value};

/// Lua's sort adds two indices in 32 bits. Only a table with huge gaps can claim such a length.
const SORTED_MAX: i32 = i32::MAX / 2;
/// Lua's own functions are about three times as fast as counted ones. They sort or move up to this many elements in one go.
const SHORT_LIST_MAX: i32 = 1024;
/// Strings up to this length are quick to compare.
const SHORT_STRING_BYTES_MAX: usize = 128;

/// Changes the functions in Lua's table `table`.
pub(crate) fn install(stack: &mut Stack<'_>, table: usize) -> Result<(), Error> {
    add_natives(stack, table, &[("concat", concat)])?;
    wrap_builtins(stack, table, &[("insert", insert), ("remove", remove), ("foreach", foreach), ("foreachi", foreach)])?;
    stack.get_field(table, "sort")?;
    stack.push_less_than()?;
    stack.push_native(less_than, 1)?;
    stack.push_native(sort, 2)?;
    stack.set_field(table, "sort")
}

/// Checks that the first argument is a table that may be changed, and returns its length.
fn writable_length(stack: &mut Stack<'_>) -> Result<i32, Error> {
    stack.check_type(1, Value::Table)?;
    check_writable(stack, 1)?;
    stack.length(1)
}

/// Pays for moving the elements from `first` to `last`, if they are so few that Lua's own function may do it.
fn is_short_move(stack: &Stack<'_>, first: i32, last: i32) -> Result<bool, Error> {
    let count = i64::from(last) - i64::from(first);
    // In a table with gaps, each move may rebuild the hash part.
    if !(1..=SHORT_LIST_MAX.into()).contains(&count) || stack.has_large_blocks() {
        return Ok(false);
    }
    stack.spend(2 * count as usize).map(|()| true)
}

fn move_item(stack: &mut Stack<'_>, from: i32, to: i32) -> Result<(), Error> {
    stack.get_item(1, from)?;
    stack.set_item(1, to)
}

fn insert(stack: &mut Stack<'_>) -> Outcome {
    let end = writable_length(stack)?.wrapping_add(1);
    let place = match stack.arguments() {
        2 => end,
        3 => stack.integer_argument(2)? as i32,
        _ => return Err("wrong number of arguments to 'insert'".into()),
    };
    if is_short_move(stack, place, end)? {
        return Ok(Returned::Builtin);
    }
    (place..end).rev().try_for_each(|index| move_item(stack, index, index + 1))?;
    stack.set_item(1, place)?;
    Ok(Returned::Values(0))
}

fn remove(stack: &mut Stack<'_>) -> Outcome {
    let last = writable_length(stack)?;
    let place = stack.index_argument_or(2, last)?;
    if !(1..=last).contains(&place) {
        return Ok(Returned::Values(0));
    }
    if is_short_move(stack, place, last)? {
        return Ok(Returned::Builtin);
    }
    stack.get_item(1, place)?;
    (place..last).try_for_each(|index| move_item(stack, index + 1, index))?;
    stack.push_nil()?;
    stack.set_item(1, last)?;
    Ok(Returned::Values(1))
}

fn concat(stack: &mut Stack<'_>) -> Outcome {
    let separator = stack.text_argument_or(2, b"")?;
    stack.check_type(1, Value::Table)?;
    let (first, last) = (stack.index_argument_or(3, 1)?, stack.index_argument_or(4, stack.length(1)?)?);
    let mut out = stack.buffer();
    for index in first..=last {
        stack.get_item(1, index)?;
        let Some(text) = stack.text(stack.top()) else {
            return Err(format!("invalid value ({}) at index {index} in table for 'concat'", stack.last().type_name()).into());
        };
        out.extend(text)?;
        stack.pop(1);
        if index < last && !separator.is_empty() {
            out.extend(separator)?;
        }
    }
    stack.return_bytes(&out)
}

/// Lua's own sort runs, so equal elements end up in the same order as in Redis. The comparisons count its work.
/// The second upvalue is the default comparison.
fn sort(stack: &mut Stack<'_>) -> Outcome {
    let len = writable_length(stack)?;
    if len > SORTED_MAX {
        return Err(stack.bad_argument(1, "array too big"));
    }
    if !stack.argument(2).is_absent() {
        return foreach(stack);
    }
    stack.truncate(1);
    if is_short_sort(stack, len)? {
        stack.spend(32 * len as usize)?;
    } else {
        stack.push_upvalue(2)?;
    }
    Ok(Returned::Builtin)
}

/// Whether the list is short, and has only numbers and short strings.
fn is_short_sort(stack: &mut Stack<'_>, len: i32) -> Result<bool, Error> {
    if len > SHORT_LIST_MAX {
        return Ok(false);
    }
    for index in 1..=len {
        stack.get_item(1, index)?;
        let is_quick = match stack.last() {
            Value::String(text) => text.len() <= SHORT_STRING_BYTES_MAX,
            other => matches!(other, Value::Number(_)),
        };
        stack.pop(1);
        if !is_quick {
            return Ok(false);
        }
    }
    Ok(true)
}

fn less_than(stack: &mut Stack<'_>) -> Outcome {
    let bytes = if let Value::String(text) = stack.value(1) { text.len() } else { 0 };
    // Lua compares strings with zero bytes in many small pieces, which is slower than copying.
    stack.spend(8 + 8 * bytes / BYTES_PER_STEP)?;
    Ok(Returned::Builtin)
}

/// Runs a built-in function that calls its second argument in a loop. A callback without instructions is wrapped, so that it counts.
fn foreach(stack: &mut Stack<'_>) -> Outcome {
    if stack.argument(2) == Value::Function && !stack.is_lua_function(2) {
        stack.truncate(2);
        stack.push_native(counted_callback, 1)?;
    }
    Ok(Returned::Builtin)
}

fn counted_callback(stack: &mut Stack<'_>) -> Outcome {
    stack.push_upvalue(1)?;
    stack.insert(1);
    stack.call(stack.arguments(), Some(1))?;
    Ok(Returned::Values(1))
}
