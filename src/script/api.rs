//! Functions of the table `redis` beside `call`. They are the host's, so their errors name the line of the script that calls them.

use super::given::CommandError;
use super::machine::State;
use super::values::{number_of, number_text};
use crate::command::table::Gate;

use crate::command::words::row_of;
use crate::wire::resp::OwnedArgs;
use mlua::{Lua, MultiValue, Table, Value};
use std::rc::Rc;

/// From this level on, lines of scripts are logged: that of `redis.LOG_NOTICE`.
const LOGGED_LEVEL_MIN: i64 = 2;
const LEVELS: std::ops::Range<f64> = 0.0..4.0;

fn failed(text: &str) -> mlua::Error {
    mlua::Error::external(CommandError(format!("ERR {text}")))
}

/// A string, or a number as Lua writes it.
fn text(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_bytes().to_vec()),
        other => number_of(other).map(|number| number_text(number, 14).into_bytes()),
    }
}

/// A number, or a string that is one.
fn number(value: &Value) -> Option<f64> {
    let parsed = || std::str::from_utf8(&text(value)?).ok()?.trim().parse().ok();
    number_of(value).or_else(parsed)
}

/// The only argument, as a whole number; 0 where it is none.
fn one(values: &MultiValue, missing: &str) -> mlua::Result<i64> {
    match values.iter().collect::<Vec<_>>()[..] {
        [value] => Ok(number(value).unwrap_or(0.0) as i64),
        _ => Err(failed(missing)),
    }
}

pub fn library(lua: &Lua, state: &Rc<State>) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let hash = |_: &Lua, values: MultiValue| match values.iter().collect::<Vec<_>>()[..] {
        [value] => Ok(super::name_of(&text(value).unwrap_or_default())),
        _ => Err(failed("wrong number of arguments")),
    };
    table.set("sha1hex", lua.create_function(hash)?)?;
    let seen = state.clone();
    let setresp = move |_: &Lua, values: MultiValue| match one(&values, "redis.setresp() requires one argument.")? {
        version @ 2..=3 => {
            seen.is_resp3.set(version == 3);
            Ok(())
        }
        _ => Err(failed("RESP version must be 2 or 3.")),
    };
    table.set("setresp", lua.create_function(setresp)?)?;
    let set_repl = |_: &Lua, values: MultiValue| match one(&values, "redis.set_repl() requires one argument.")? {
        // There is nothing that would be copied otherwise.
        0..=3 => Ok(()),
        _ => Err(failed("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    };
    table.set("set_repl", lua.create_function(set_repl)?)?;
    let seen = state.clone();
    let log = move |_: &Lua, values: MultiValue| {
        let Some(level) = values.front().filter(|_| values.len() > 1) else {
            return Err(failed("redis.log() requires two arguments or more."));
        };
        let level = number(level).ok_or_else(|| failed("First argument must be a number (log level)."))?;
        if !LEVELS.contains(&level) {
            return Err(failed("Invalid log level."));
        }
        if level as i64 >= LOGGED_LEVEL_MIN {
            seen.log(&String::from_utf8_lossy(&values.iter().skip(1).filter_map(text).collect::<Vec<_>>().join(&b' ')));
        }
        Ok(())
    };
    table.set("log", lua.create_function(log)?)?;
    let check = |lua: &Lua, values: MultiValue| {
        let mut asked = OwnedArgs::default();
        for value in &values {
            asked.push(&text(value).ok_or_else(|| failed("Lua redis lib command arguments must be strings or integers"))?);
        }
        if asked.is_empty() {
            return Err(failed("Please specify at least one argument for this redis lib call"));
        }
        let row = row_of(asked.args()).ok_or_else(|| failed("Invalid command passed to redis.acl_check_cmd()"))?;
        Ok(lua.app_data_ref::<Option<Gate>>().is_none_or(|gate| gate.iter().all(|gate| gate(row, asked.args(), false).is_ok())))
    };
    table.set("acl_check_cmd", lua.create_function(check)?)?;
    Ok(table)
}
