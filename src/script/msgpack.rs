//! The library `cmsgpack`: MessagePack, by its specification.

use super::values::indices_of;
use super::vm::{Buffer, Error, Native, Outcome, Returned, Stack, Value};
use ringkv_base::codec::Reader;

/// Deeper tables are packed as nil, which also ends a cycle.
const PACKED_DEPTH_MAX: usize = 16;
const UNPACKED_DEPTH_MAX: usize = 100;
/// Slots that one value needs while it is unpacked.
const VALUE_SLOTS: usize = 6;

pub(crate) const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack_all),
    ("unpack", |stack| unpack_some(stack, 0, 0)),
    ("unpack_one", |stack| unpack_some(stack, 1, stack.integer_argument_or(2, 0)?)),
    ("unpack_limit", |stack| unpack_some(stack, stack.integer_argument(2)?, stack.integer_argument_or(3, 0)?)),
];

pub(crate) const TEXTS: &[(&str, &str)] =
    &[("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0"), ("_COPYRIGHT", "ringkv"), ("_DESCRIPTION", "MessagePack for Lua")];

fn pack_all(stack: &mut Stack<'_>) -> Outcome {
    if stack.arguments() == 0 {
        return Err(stack.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut out = stack.buffer();
    (1..=stack.arguments()).try_for_each(|at| pack(stack, at, &mut out, 0))?;
    stack.return_bytes(&out)
}

/// Writes a sign and the lowest bytes of a number, the highest of them first.
fn put_signed(out: &mut Buffer<'_>, sign: u8, number: u64, bytes: usize) -> Result<(), Error> {
    out.extend(&[sign])?;
    out.extend(&number.to_be_bytes()[8 - bytes..])
}

/// The head of a list or a map. `short` is the sign for up to 15 entries, `long` the one for a length of 16 bits.
fn put_count(out: &mut Buffer<'_>, count: usize, short: u8, long: u8) -> Result<(), Error> {
    match count {
        0..=15 => out.extend(&[short | count as u8]),
        16..=0xFFFF => put_signed(out, long, count as u64, 2),
        _ => put_signed(out, long + 1, count as u64, 4),
    }
}

fn pack(stack: &mut Stack<'_>, at: usize, out: &mut Buffer<'_>, depth: usize) -> Result<(), Error> {
    match stack.value(at) {
        Value::Boolean(is_true) => out.extend(&[0xC2 + u8::from(is_true)]),
        Value::Number(number) if super::arguments::integer_of(number) as f64 == number => pack_whole(number as i64, out),
        Value::Number(number) if f64::from(number as f32) == number => put_signed(out, 0xCA, (number as f32).to_bits().into(), 4),
        Value::Number(number) => put_signed(out, 0xCB, number.to_bits(), 8),
        Value::String(text) => {
            match text.len() as u64 {
                len @ 0..=31 => out.extend(&[0xA0 | len as u8]),
                len @ 32..=0xFF => put_signed(out, 0xD9, len, 1),
                len @ 0x100..=0xFFFF => put_signed(out, 0xDA, len, 2),
                len => put_signed(out, 0xDB, len, 4),
            }?;
            out.extend(text)
        }
        Value::Table if depth < PACKED_DEPTH_MAX => pack_table(stack, at, out, depth + 1),
        _ => out.extend(&[0xC0]),
    }
}

/// A table with the keys 1, 2 and so on is a list. Any other is a map.
fn pack_table(stack: &mut Stack<'_>, table: usize, out: &mut Buffer<'_>, depth: usize) -> Result<(), Error> {
    if let Some(indices) = indices_of(stack, table)?.filter(|indices| indices.count == indices.highest) {
        put_count(out, indices.count, 0x90, 0xDC)?;
        for index in 1..=indices.count as i32 {
            stack.get_item(table, index)?;
            pack(stack, stack.top(), out, depth)?;
            stack.pop(1);
        }
        return Ok(());
    }
    let mut count = 0;
    stack.push_nil()?;
    while stack.next_entry(table)? {
        stack.pop(1);
        count += 1;
    }
    put_count(out, count, 0x80, 0xDE)?;
    stack.push_nil()?;
    while stack.next_entry(table)? {
        pack(stack, stack.top() - 1, out, depth)?;
        pack(stack, stack.top(), out, depth)?;
        stack.pop(1);
    }
    Ok(())
}

fn pack_whole(number: i64, out: &mut Buffer<'_>) -> Result<(), Error> {
    let (sign, bytes) = match number {
        -32..=127 => return out.extend(&[number as u8]),
        128..=0xFF => (0xCC, 1),
        0x100..=0xFFFF => (0xCD, 2),
        0x1_0000..=0xFFFF_FFFF => (0xCE, 4),
        0x1_0000_0000.. => (0xCF, 8),
        -128..-32 => (0xD0, 1),
        -32_768..-128 => (0xD1, 2),
        -2_147_483_648..-32_768 => (0xD2, 4),
        _ => (0xD3, 8),
    };
    put_signed(out, sign, number as u64, bytes)
}

/// Unpacks `limit` values from offset `from` on, and returns the next offset before them, or -1 at the end. If both are 0, it returns
/// only the values, all of them.
fn unpack_some(stack: &mut Stack<'_>, limit: i64, from: i64) -> Outcome {
    let text = stack.text_argument(1)?;
    if from < 0 || limit < 0 {
        return Err(format!("Invalid request to unpack with offset of {from} and limit of {}.", text.len()).into());
    }
    let rest = text.get(from as usize..).ok_or_else(|| format!("Start offset {from} greater than input length {}.", text.len()))?;
    let (mut reader, mut count, wants_all) = (Reader::new(rest), 0, limit == 0 && from == 0);
    while !reader.is_empty() && (wants_all || count < limit as usize) {
        stack.reserve(VALUE_SLOTS).map_err(|_| "too many values to unpack at once; use unpack_one or unpack_limit")?;
        unpack(stack, &mut reader, 0)?;
        count += 1;
    }
    if !wants_all {
        stack.push_number(if reader.is_empty() { -1.0 } else { (text.len() - reader.rest().len()) as f64 })?;
        stack.insert(stack.top() - count);
    }
    Ok(Returned::Values(count + usize::from(!wants_all)))
}

fn take<'t>(reader: &mut Reader<'t>, bytes: usize) -> Result<&'t [u8], Error> {
    reader.take(bytes).map_err(|_| "Missing bytes in input.".into())
}

/// An unsigned number of so many bytes, the highest first.
fn big(reader: &mut Reader<'_>, bytes: usize) -> Result<u64, Error> {
    Ok(take(reader, bytes)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}

/// Pushes the next value.
fn unpack(stack: &mut Stack<'_>, reader: &mut Reader<'_>, depth: usize) -> Result<(), Error> {
    if depth > UNPACKED_DEPTH_MAX {
        return Err("too many nested values".into());
    }
    stack.spend(2)?;
    let sign = big(reader, 1)? as u8;
    let len = match sign {
        0x00..=0x7F | 0xE0..=0xFF => return stack.push_number(f64::from(sign as i8)),
        0xC0 => return stack.push_nil(),
        0xC2 | 0xC3 => return stack.push_boolean(sign == 0xC3),
        0xCA => return stack.push_number(f64::from(f32::from_bits(big(reader, 4)? as u32))),
        0xCB => return stack.push_number(f64::from_bits(big(reader, 8)?)),
        0xCC..=0xCF => return stack.push_number(big(reader, 1 << (sign - 0xCC))? as f64),
        0xD0 => return stack.push_number(f64::from(big(reader, 1)? as i8)),
        0xD1 => return stack.push_number(f64::from(big(reader, 2)? as i16)),
        0xD2 => return stack.push_number(f64::from(big(reader, 4)? as i32)),
        0xD3 => return stack.push_number(big(reader, 8)? as i64 as f64),
        0x80..=0x9F => usize::from(sign & 15),
        0xA0..=0xBF => usize::from(sign & 31),
        0xC4 | 0xD9 => big(reader, 1)? as usize,
        0xC5 | 0xDA | 0xDC | 0xDE => big(reader, 2)? as usize,
        0xC6 | 0xDB | 0xDD | 0xDF => big(reader, 4)? as usize,
        _ => return Err("Bad data format in input.".into()),
    };
    if matches!(sign, 0xA0..=0xBF | 0xC4..=0xC6 | 0xD9..=0xDB) {
        return stack.push_bytes(take(reader, len)?);
    }
    // The length may be a lie, so nothing is reserved for it. The input ends long before an index could overflow.
    let table = stack.push_table(0, 0)?;
    for index in 1..=len {
        unpack(stack, reader, depth + 1)?;
        if matches!(sign, 0x90..=0x9F | 0xDC | 0xDD) {
            stack.set_item(table, index as i32)?;
        } else {
            unpack(stack, reader, depth + 1)?;
            stack.set(table)?;
        }
    }
    Ok(())
}
