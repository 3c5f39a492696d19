//! Lua functions that merge siblings. Each run has a Lua of its own, without clock or random numbers, so the result depends on the values
//! alone. It finds `KEY`, `VALUES` and `cjson`, and returns a string.

use super::given::text_of;
use super::json;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value};
use std::rc::Rc;

const MEMORY_BYTES_MAX: usize = 16 << 20;
/// About ten milliseconds, in which the core does nothing else.
const STEPS_MAX: u32 = 1_000_000;
/// All else is taken away: it could catch the error at a bound, load code or reach outside.
const GLOBALS: &str = "assert error ipairs math next pairs rawequal select string table tonumber tostring type unpack";

fn compile(lua: &Lua, text: &[u8]) -> mlua::Result<Function> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    lua.load(text).set_name("=merge").set_mode(mlua::chunk::ChunkMode::Text).into_function()
}

/// # Errors
/// The text is no Lua.
pub fn check(text: &[u8]) -> Result<(), String> {
    Lua::new_with(StdLib::NONE, LuaOptions::new()).and_then(|lua| compile(&lua, text).map(drop)).map_err(|error| text_of(&error))
}

/// # Errors
/// What it raised, or the bound that it reached.
pub fn run(text: &[u8], key: &[u8], values: &[&[u8]]) -> Result<Vec<u8>, String> {
    let run = || -> mlua::Result<Vec<u8>> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let globals = lua.create_table()?;
        GLOBALS.split(' ').try_for_each(|name| globals.raw_set(name, lua.globals().raw_get::<Value>(name)?))?;
        ["random", "randomseed"].iter().try_for_each(|name| globals.raw_get::<Table>("math")?.raw_set(*name, Value::Nil))?;
        let cjson = json::library(&lua, &Rc::default())?;
        cjson.raw_set("null", Value::NULL)?;
        globals.raw_set("cjson", cjson)?;
        globals.raw_set("KEY", lua.create_string(key)?)?;
        globals.raw_set("VALUES", values.iter().map(|value| lua.create_string(value)).collect::<Result<Vec<_>, _>>()?)?;
        let function = compile(&lua, text)?;
        function.set_environment(globals)?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        let too_long = |_: &Lua, _: &mlua::debug::Debug| Err(mlua::Error::runtime("the function takes more than a million steps"));
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEPS_MAX), too_long)?;
        let merged: Option<LuaString> = lua.coerce_string(function.call(())?)?;
        merged.map(|text| text.as_bytes().to_vec()).ok_or_else(|| mlua::Error::runtime("the function must return a string"))
    };
    run().map_err(|error| text_of(&error))
}
