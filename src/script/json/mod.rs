//! The library `cjson`: JSON (RFC 8259) to Lua and back, with the settings of lua-cjson 2.1. What scripts set holds until they end.
//!
//! Neither direction recurses. Open tables wait on Lua's stack, so the 8,000 slots of a function bound the depth of any setting.

mod decode;
mod encode;

use super::globals::{add_natives, add_texts};
use super::vm::{Error, Native, Outcome, Returned, Stack, Value};

/// What to do with numbers that JSON does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invalid {
    Refuse,
    Write,
    Null,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    sparse_convert: bool,
    sparse_ratio: i32,
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    precision: i32,
    keeps_buffer: bool,
    encode_invalid: Invalid,
    decodes_invalid: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            sparse_convert: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keeps_buffer: true,
            encode_invalid: Invalid::Refuse,
            decodes_invalid: true,
        }
    }
}

const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", |stack| check_one_argument(stack).and_then(|()| encode::encode(stack))),
    ("decode", |stack| check_one_argument(stack).and_then(|()| decode::decode(stack))),
    // The settings are those of the running script, whichever table they are changed through.
    ("new", |stack| push_library(stack).map(|()| Returned::Values(1))),
    ("encode_sparse_array", encode_sparse_array),
    ("encode_max_depth", |stack| number_setting(stack, |all| &mut all.encode_depth, i32::MAX)),
    ("decode_max_depth", |stack| number_setting(stack, |all| &mut all.decode_depth, i32::MAX)),
    ("encode_number_precision", |stack| number_setting(stack, |all| &mut all.precision, 14)),
    ("encode_keep_buffer", |stack| switch_setting(stack, |all| &mut all.keeps_buffer)),
    ("decode_invalid_numbers", |stack| switch_setting(stack, |all| &mut all.decodes_invalid)),
    ("encode_invalid_numbers", encode_invalid_numbers),
];

pub(crate) fn push_library(stack: &mut Stack<'_>) -> Result<(), Error> {
    let library = stack.push_table(0, 0)?;
    add_natives(stack, library, FUNCTIONS)?;
    add_texts(stack, library, &[("_NAME", "cjson"), ("_VERSION", "2.1.0")])?;
    stack.push_null()?;
    stack.set_field(library, "null")
}

fn check_one_argument(stack: &Stack<'_>) -> Result<(), Error> {
    if stack.arguments() == 1 { Ok(()) } else { Err(stack.bad_argument(1, "expected 1 argument")) }
}

/// Sets a whole number within its range, if the argument is given.
fn read_number(stack: &Stack<'_>, at: usize, setting: &mut i32, (min, max): (i32, i32)) -> Result<(), Error> {
    let value = stack.integer_argument_or(at, (*setting).into())?;
    if !(i64::from(min)..=i64::from(max)).contains(&value) {
        return Err(stack.bad_argument(1, &format!("expected integer between {min} and {max}")));
    }
    *setting = value as i32;
    Ok(())
}

/// Which of several words the first argument is. `false` and `true` stand for the first two.
fn read_word(stack: &Stack<'_>, words: &[&str]) -> Result<Option<usize>, Error> {
    match stack.argument(1) {
        Value::None | Value::Nil => Ok(None),
        Value::Boolean(is_on) => Ok(Some(usize::from(is_on))),
        _ => {
            let text = stack.text_argument(1)?;
            let found = words.iter().position(|word| word.as_bytes() == text);
            found.map(Some).ok_or_else(|| stack.bad_argument(1, &format!("invalid option '{}'", stack.message(1))))
        }
    }
}

fn read_switch(stack: &Stack<'_>, setting: &mut bool) -> Result<(), Error> {
    *setting = read_word(stack, &["off", "on"])?.map_or(*setting, |at| at == 1);
    Ok(())
}

fn number_setting(stack: &mut Stack<'_>, setting_of: fn(&mut Settings) -> &mut i32, max: i32) -> Outcome {
    let mut all = stack.locals().json.get();
    read_number(stack, 1, setting_of(&mut all), (1, max))?;
    stack.locals().json.set(all);
    stack.return_number((*setting_of(&mut all)).into())
}

fn switch_setting(stack: &mut Stack<'_>, setting_of: fn(&mut Settings) -> &mut bool) -> Outcome {
    let mut all = stack.locals().json.get();
    read_switch(stack, setting_of(&mut all))?;
    stack.locals().json.set(all);
    stack.return_boolean(*setting_of(&mut all))
}

fn encode_sparse_array(stack: &mut Stack<'_>) -> Outcome {
    let mut all = stack.locals().json.get();
    read_switch(stack, &mut all.sparse_convert)?;
    read_number(stack, 2, &mut all.sparse_ratio, (0, i32::MAX))?;
    read_number(stack, 3, &mut all.sparse_safe, (0, i32::MAX))?;
    stack.locals().json.set(all);
    stack.push_boolean(all.sparse_convert)?;
    stack.push_number(all.sparse_ratio.into())?;
    stack.push_number(all.sparse_safe.into())?;
    Ok(Returned::Values(3))
}

fn encode_invalid_numbers(stack: &mut Stack<'_>) -> Outcome {
    let mut all = stack.locals().json.get();
    if let Some(at) = read_word(stack, &["off", "on", "null"])? {
        all.encode_invalid = [Invalid::Refuse, Invalid::Write, Invalid::Null][at];
    }
    stack.locals().json.set(all);
    match all.encode_invalid {
        Invalid::Null => stack.return_bytes(b"null"),
        other => stack.return_boolean(other == Invalid::Write),
    }
}
