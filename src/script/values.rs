//! Values between Lua and RESP, by the rules of EVAL: a whole number is an integer, a missing value is `false`, a status is `{ok = ...}`.
//! After `redis.setresp(3)` there are also maps, sets, doubles and the like, each a table with one field that says what it is.

use super::arguments::integer_of;
use super::vm::{BYTES_PER_STEP, Error, Stack, Value};
use ringkv_command::db::{CommandError, Done};
use ringkv_wire::number::{parse_f64, parse_i64, put_double, put_i64};
use ringkv_wire::resp::Answer;

/// Tables within tables.
const DEPTH_MAX: usize = 200;
/// Whole numbers up to this are written out.
const WHOLE_MAX: f64 = 4_611_686_018_427_387_904.0;

/// Writes the value on top of the stack as an answer. The inner error is the one that the script has returned.
///
/// # Errors
/// The answer is larger than the memory of scripts, which shared tables and strings allow. Or the run was stopped.
pub(crate) fn put_result(stack: &mut Stack<'_>, answer: &mut Answer<'_>) -> Result<Done, Error> {
    let (end_max, has_booleans) = (answer.out.len() + stack.memory_bytes_max(), stack.locals().is_resp3.get());
    Reply { answer, end_max, has_booleans }.put(stack, 0)
}

/// An answer that is being written.
struct Reply<'r, 'o> {
    answer: &'r mut Answer<'o>,
    /// The length that the output may reach.
    end_max: usize,
    /// The script has asked for RESP3, in which a boolean is one.
    has_booleans: bool,
}

impl Reply<'_, '_> {
    /// Pays for bytes before they are written.
    fn make_room(&self, stack: &Stack<'_>, bytes: usize) -> Result<(), Error> {
        if self.answer.out.len() + bytes > self.end_max {
            return Err(format!("the answer would have more than {} MiB", stack.memory_bytes_max() >> 20).into());
        }
        stack.spend(2 + bytes / BYTES_PER_STEP)
    }

    /// Writes the value on top of the stack, and pops it.
    fn put(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<Done, Error> {
        let (at, value) = (stack.top(), stack.last());
        self.make_room(stack, if let Value::String(text) = value { text.len() } else { 0 })?;
        let mut done = Ok(());
        match value {
            _ if depth > DEPTH_MAX => done = Err("ERR reached lua stack limit".into()),
            Value::String(text) => self.answer.bulk(text),
            Value::Number(number) => self.answer.int(integer_of(number)),
            Value::Boolean(is_true) if self.has_booleans && self.answer.is_resp3 => {
                self.answer.out.extend_from_slice(if is_true { b"#t\r\n" } else { b"#f\r\n" });
            }
            Value::Boolean(is_true) if is_true || self.has_booleans => self.answer.int(i64::from(is_true)),
            Value::Table => done = self.put_table(stack, at, depth)?,
            _ => self.answer.null(),
        }
        stack.truncate(at - 1);
        Ok(done)
    }

    /// An error within a table is one of its elements.
    fn put_inner(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<(), Error> {
        if let Err(CommandError::Reply(text)) = self.put(stack, depth + 1)? {
            self.answer.error(&text);
        }
        Ok(())
    }

    /// Pushes a field of a table. If it is a string, pays for it and returns true.
    fn has_string(&self, stack: &mut Stack<'_>, table: usize, name: &str) -> Result<bool, Error> {
        let Value::String(text) = stack.get_field(table, name)? else {
            stack.pop(1);
            return Ok(false);
        };
        let len = text.len();
        self.make_room(stack, len).map(|()| true)
    }

    fn put_table(&mut self, stack: &mut Stack<'_>, table: usize, depth: usize) -> Result<Done, Error> {
        if self.has_string(stack, table, "err")? {
            return Ok(Err(stack.message(stack.top()).into()));
        }
        if !self.put_scalar(stack, table)? {
            self.put_collection(stack, table, depth)?;
        }
        Ok(Ok(()))
    }

    /// Writes a table that stands for a single value. Returns false for any other.
    fn put_scalar(&mut self, stack: &mut Stack<'_>, table: usize) -> Result<bool, Error> {
        if self.has_string(stack, table, "ok")? {
            self.answer.status(&stack.message(stack.top()));
            return Ok(true);
        }
        if let Value::Number(number) = stack.get_field(table, "double")? {
            self.answer.double(number);
            return Ok(true);
        }
        stack.pop(1);
        if self.has_string(stack, table, "big_number")? {
            put_big_number(stack.text(stack.top()).unwrap_or_default(), self.answer);
            return Ok(true);
        }
        let parts = table + 1;
        let is_verbatim = stack.get_field(table, "verbatim_string")? == Value::Table
            && self.has_string(stack, parts, "format")?
            && self.has_string(stack, parts, "string")?;
        if is_verbatim {
            put_verbatim(stack.text(parts + 1).unwrap_or_default(), stack.text(parts + 2).unwrap_or_default(), self.answer);
        }
        stack.truncate(table);
        Ok(is_verbatim)
    }

    /// Writes a map, a set, or a list up to its first gap.
    fn put_collection(&mut self, stack: &mut Stack<'_>, table: usize, depth: usize) -> Result<(), Error> {
        let begun = self.answer.out.len();
        if stack.get_field(table, "map")? == Value::Table {
            let len = self.put_entries(stack, true, depth)?;
            self.answer.map_from(begun, len);
        } else if stack.get_field(table, "set")? == Value::Table {
            let len = self.put_entries(stack, false, depth)?;
            self.answer.set_from(begun, len);
        } else {
            stack.truncate(table);
            let mut len = 0;
            stack.get_item(table, 1)?;
            while stack.last() != Value::Nil {
                self.put_inner(stack, depth)?;
                len += 1;
                stack.get_item(table, len + 1)?;
            }
            self.answer.array_from(begun, len as usize);
        }
        // The head was put in front of the elements, which moved them.
        stack.spend((self.answer.out.len() - begun) / BYTES_PER_STEP)
    }

    /// Writes the keys of the table on top of the stack, and perhaps its values. Returns how many keys there are.
    fn put_entries(&mut self, stack: &mut Stack<'_>, has_values: bool, depth: usize) -> Result<usize, Error> {
        let (table, mut len) = (stack.top(), 0);
        stack.push_nil()?;
        while stack.next_entry(table)? {
            stack.push_copy(table + 1)?;
            self.put_inner(stack, depth)?;
            if has_values {
                self.put_inner(stack, depth)?;
            }
            stack.truncate(table + 1);
            len += 1;
        }
        Ok(len)
    }
}

fn put_big_number(digits: &[u8], answer: &mut Answer<'_>) {
    let line: Vec<u8> = digits.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect();
    if answer.is_resp3 {
        [b"(", &line[..], b"\r\n"].iter().for_each(|part| answer.out.extend_from_slice(part));
    } else {
        answer.bulk(&line);
    }
}

/// A text with its format, which has three letters.
fn put_verbatim(format: &[u8], text: &[u8], answer: &mut Answer<'_>) {
    if !answer.is_resp3 {
        return answer.bulk(text);
    }
    let format = [0, 1, 2].map(|at| format.get(at).copied().unwrap_or(b' '));
    answer.out.push(b'=');
    put_i64(answer.out, text.len() as i64 + 4);
    [b"\r\n", &format[..], b":", text, b"\r\n"].iter().for_each(|part| answer.out.extend_from_slice(part));
}

/// Replaces the value on top of the stack with a table that has it under `name`.
pub(crate) fn push_named(stack: &mut Stack<'_>, name: &str) -> Result<(), Error> {
    let value = stack.top();
    stack.push_table(0, 1)?;
    stack.insert(value);
    stack.set_field(value, name)
}

/// Pushes the first answer in `bytes`, and moves them behind it.
pub(crate) fn push_answer(stack: &mut Stack<'_>, bytes: &mut &[u8]) -> Result<(), Error> {
    let end = bytes.iter().position(|byte| *byte == b'\r').unwrap_or(bytes.len());
    let line = &bytes[..end];
    *bytes = bytes.get(end + 2..).unwrap_or_default();
    let (sign, text) = line.split_first().map_or((0, line), |(sign, text)| (*sign, text));
    let number = parse_i64(text).unwrap_or(0);
    let mut string = || {
        let text = bytes.get(..number as usize).unwrap_or_default();
        *bytes = bytes.get(number as usize + 2..).unwrap_or_default();
        text
    };
    match sign {
        b'+' => stack.push_bytes(text).and_then(|()| push_named(stack, "ok")),
        b'-' => stack.push_bytes(text).and_then(|()| push_named(stack, "err")),
        b':' => stack.push_number(number as f64),
        b'_' => stack.push_nil(),
        b'#' => stack.push_boolean(text == b"t"),
        b',' => stack.push_number(parse_f64(text).unwrap_or(f64::NAN)).and_then(|()| push_named(stack, "double")),
        b'(' => stack.push_bytes(text).and_then(|()| push_named(stack, "big_number")),
        _ if number < 0 => stack.push_boolean(false),
        b'$' => stack.push_bytes(string()),
        b'=' => {
            let (text, parts) = (string(), stack.push_table(0, 2)?);
            for (name, part) in [("format", text.get(..3)), ("string", text.get(4..))] {
                stack.push_bytes(part.unwrap_or_default())?;
                stack.set_field(parts, name)?;
            }
            push_named(stack, "verbatim_string")
        }
        b'%' | b'~' => {
            let table = stack.push_table(0, number as usize)?;
            for _ in 0..number {
                push_answer(stack, bytes)?;
                if sign == b'%' { push_answer(stack, bytes) } else { stack.push_boolean(true) }?;
                stack.set(table)?;
            }
            push_named(stack, if sign == b'%' { "map" } else { "set" })
        }
        _ => {
            let table = stack.push_table(number as usize, 0)?;
            (1..=number as i32).try_for_each(|index| {
                push_answer(stack, bytes)?;
                stack.set_item(table, index)
            })
        }
    }
}

/// A number as the argument of a command.
pub(crate) fn put_argument(number: f64, out: &mut Vec<u8>) {
    if number.fract() == 0.0 && number.abs() <= WHOLE_MAX {
        return put_i64(out, number as i64);
    }
    if number.is_nan() && number.is_sign_negative() {
        out.push(b'-');
    }
    put_double(out, number);
}

/// A number as C's `%.14g` writes it, with so many digits.
pub(crate) fn number_text(value: f64, digits: usize) -> String {
    if value == 0.0 || !value.is_finite() {
        return match value {
            _ if value.is_nan() => "nan".to_owned(),
            _ if value == f64::INFINITY => "inf".to_owned(),
            _ if value == f64::NEG_INFINITY => "-inf".to_owned(),
            _ if value.is_sign_negative() => "-0".to_owned(),
            _ => "0".to_owned(),
        };
    }
    if value.fract() == 0.0 && value.abs() < 10_f64.powi(digits as i32) {
        return (value as i64).to_string();
    }
    let text = format!("{value:.*e}", digits - 1);
    let (mantissa, exponent) = text.split_once('e').expect("the form was asked for");
    let exponent: i32 = exponent.parse().expect("a number");
    let short = |text: &str| if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text.to_owned() };
    if (-4..digits as i32).contains(&exponent) {
        return short(&format!("{value:.*}", (digits as i32 - 1 - exponent) as usize));
    }
    format!("{}e{}{:02}", short(mantissa), if exponent < 0 { '-' } else { '+' }, exponent.abs())
}

/// The keys of a table that could be a list.
pub(crate) struct Indices {
    pub count: usize,
    pub highest: usize,
}

/// None: the table has a key that is not a whole number from 1 on.
pub(crate) fn indices_of(stack: &mut Stack<'_>, table: usize) -> Result<Option<Indices>, Error> {
    let mut indices = Indices { count: 0, highest: 0 };
    stack.push_nil()?;
    while stack.next_entry(table)? {
        stack.pop(1);
        match stack.last() {
            Value::Number(index) if index >= 1.0 && index.fract() == 0.0 => {
                indices = Indices { count: indices.count + 1, highest: indices.highest.max(index as usize) };
            }
            _ => {
                stack.pop(1);
                return Ok(None);
            }
        }
    }
    Ok(Some(indices))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_c_does() {
        let cases = [
            (101.0, "101"),
            (0.1, "0.1"),
            (1e14, "1e+14"),
            (1.5e-7, "1.5e-07"),
            (-2.5, "-2.5"),
            (1234567.125, "1234567.125"),
            (1e300, "1e+300"),
        ];
        cases.into_iter().for_each(|(value, text)| assert_eq!(number_text(value, 14), text));
        assert_eq!(number_text(0.1, 17), "0.10000000000000001");
        let arguments = [(0.1, "0.1"), (1e15, "1000000000000000"), (1e17, "100000000000000000"), (1e21, "1e+21"), (1.5e-7, "1.5e-7")];
        for (value, text) in arguments {
            let mut out = Vec::new();
            put_argument(value, &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), text);
        }
    }
}
