//! `cjson.encode`.

use super::{Invalid, Settings};
use crate::values::{Indices, indices_of, number_text};
use crate::vm::{Buffer, Error, Outcome, Stack, Value};

/// Steps for writing a number.
const NUMBER_STEPS: usize = 16;
/// Slots that one more level needs: a table, a key and a value.
const LEVEL_SLOTS: usize = 3;

/// A table of which a part is written. It is on the stack, and a map's current key lies above it.
struct Open {
    table: usize,
    /// None: it is a map.
    len: Option<i32>,
    written: i32,
}

/// Encodes the only argument.
pub(crate) fn encode(stack: &mut Stack<'_>) -> Outcome {
    let (settings, mut out, mut open) = (stack.locals().json.get(), stack.buffer(), Vec::new());
    loop {
        if stack.last() == Value::Table {
            let table = begin_table(stack, open.len() + 1, &settings)?;
            out.extend(if table.len.is_some() { b"[" } else { b"{" })?;
            open.push(table);
        } else {
            put_scalar(stack, stack.last(), &settings, &mut out)?;
            stack.pop(1);
        }
        loop {
            let Some(innermost) = open.last_mut() else { return stack.return_bytes(&out) };
            if push_next(stack, innermost, &settings, &mut out)? {
                break;
            }
            out.extend(if innermost.len.is_some() { b"]" } else { b"}" })?;
            stack.pop(1);
            open.pop();
        }
    }
}

/// A table whose keys are all 1 or more is a list, with null in its gaps; unless most of it would be gaps. An empty one is a map.
fn begin_table(stack: &mut Stack<'_>, depth: usize, settings: &Settings) -> Result<Open, Error> {
    if depth > settings.encode_depth as usize || stack.reserve(LEVEL_SLOTS).is_err() {
        return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
    }
    let table = stack.top();
    if let Some(Indices { count, highest: highest @ 1.. }) = indices_of(stack, table)? {
        let is_sparse = settings.sparse_ratio > 0
            && highest > count.saturating_mul(settings.sparse_ratio as usize)
            && highest > settings.sparse_safe as usize;
        if !is_sparse {
            return Ok(Open { table, len: Some(i32::try_from(highest).map_err(|_| Error::Memory)?), written: 0 });
        }
        if !settings.sparse_convert {
            return Err("Cannot serialise table: excessively sparse array".into());
        }
    }
    stack.push_nil()?;
    Ok(Open { table, len: None, written: 0 })
}

/// Pushes the next value of a table and writes what stands before it. Returns false at the end.
fn push_next(stack: &mut Stack<'_>, open: &mut Open, settings: &Settings, out: &mut Buffer<'_>) -> Result<bool, Error> {
    match open.len {
        Some(len) if open.written < len => stack.get_item(open.table, open.written + 1)?,
        None if stack.next_entry(open.table)? => {}
        _ => return Ok(false),
    }
    if open.written > 0 {
        out.extend(b",")?;
    }
    open.written += 1;
    if open.len.is_none() {
        put_key(stack, stack.value(open.table + 1), settings, out)?;
    }
    Ok(true)
}

fn refused(value: Value<'_>, why: &str) -> Error {
    format!("Cannot serialise {}: {why}", value.type_name()).into()
}

fn put_scalar(stack: &Stack<'_>, value: Value<'_>, settings: &Settings, out: &mut Buffer<'_>) -> Result<(), Error> {
    match value {
        Value::Nil | Value::Null => out.extend(b"null"),
        Value::Boolean(is_true) => out.extend(if is_true { b"true" } else { b"false" }),
        Value::Number(number) if number.is_finite() || settings.encode_invalid == Invalid::Write => {
            stack.spend(NUMBER_STEPS)?;
            out.extend(number_text(number, settings.precision as usize).as_bytes())
        }
        Value::Number(_) if settings.encode_invalid == Invalid::Null => out.extend(b"null"),
        Value::Number(_) => Err(refused(value, "must not be NaN or Inf")),
        Value::String(text) => put_string(text, out),
        _ => Err(refused(value, "type not supported")),
    }
}

fn put_key(stack: &Stack<'_>, key: Value<'_>, settings: &Settings, out: &mut Buffer<'_>) -> Result<(), Error> {
    match key {
        Value::String(text) => put_string(text, out)?,
        Value::Number(_) => {
            out.extend(b"\"")?;
            put_scalar(stack, key, settings, out)?;
            out.extend(b"\"")?;
        }
        _ => return Err(refused(key, "table key must be a number or string")),
    }
    out.extend(b":")
}

fn put_string(mut text: &[u8], out: &mut Buffer<'_>) -> Result<(), Error> {
    out.extend(b"\"")?;
    while let Some(at) = text.iter().position(|byte| matches!(byte, 0..32 | b'"' | b'\\' | b'/' | 127)) {
        out.extend(&text[..at])?;
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        match text[at] {
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            8 => out.extend(b"\\b"),
            12 => out.extend(b"\\f"),
            sign @ (b'"' | b'\\' | b'/') => out.extend(&[b'\\', sign]),
            control => out.extend(&[b'\\', b'u', b'0', b'0', digit(control >> 4), digit(control & 15)]),
        }?;
        text = &text[at + 1..];
    }
    out.extend(text)?;
    out.extend(b"\"")
}
