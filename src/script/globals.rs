//! The globals of scripts, of functions and of merge functions. Only what is listed here can be reached.

use super::readonly::{protect, push_clone};
use super::vm::{Error, Native, Outcome, Reference, Stack};
use super::{api, basics, bits, json, msgpack, packed, random, strings, tables};

/// Functions and constants of the base library that scripts and functions have.
const BASE: &str = "_VERSION assert collectgarbage error gcinfo getfenv getmetatable ipairs load loadstring next pairs pcall rawequal \
                    rawget rawset select setfenv setmetatable tonumber tostring type unpack xpcall";
const LIBRARIES: &str = "bit cjson cmsgpack coroutine math os string struct table";

/// Puts natives into a table.
pub(crate) fn add_natives(stack: &mut Stack<'_>, table: usize, natives: &[(&str, Native)]) -> Result<(), Error> {
    natives.iter().try_for_each(|(name, native)| {
        stack.push_native(*native, 0)?;
        stack.set_field(table, name)
    })
}

/// Replaces functions in a table with natives that have the original as their upvalue.
pub(crate) fn wrap_builtins(stack: &mut Stack<'_>, table: usize, natives: &[(&str, Native)]) -> Result<(), Error> {
    natives.iter().try_for_each(|(name, native)| {
        stack.get_field(table, name)?;
        stack.push_native(*native, 1)?;
        stack.set_field(table, name)
    })
}

pub(crate) fn add_texts(stack: &mut Stack<'_>, table: usize, texts: &[(&str, &str)]) -> Result<(), Error> {
    texts.iter().try_for_each(|(name, text)| {
        stack.push_bytes(text.as_bytes())?;
        stack.set_field(table, name)
    })
}

/// Pushes a new table with some fields of another. `names` are separated by spaces. Returns its slot.
pub(crate) fn push_selection(stack: &mut Stack<'_>, table: usize, names: &str) -> Result<usize, Error> {
    let selection = stack.push_table(0, 0)?;
    for name in names.split(' ') {
        stack.get_field(table, name)?;
        stack.set_field(selection, name)?;
    }
    Ok(selection)
}

/// Changes Lua's own globals: functions that could take long or do harm are replaced, and `cjson` is added. Returns their slot.
pub(crate) fn push_guarded(stack: &mut Stack<'_>) -> Result<usize, Error> {
    let globals = stack.push_globals()?;
    basics::install(stack, globals)?;
    stack.get_field(globals, "string")?;
    strings::install(stack, stack.top())?;
    stack.get_field(globals, "table")?;
    tables::install(stack, stack.top())?;
    stack.get_field(globals, "math")?;
    add_natives(stack, stack.top(), &[("random", random::random), ("randomseed", random::randomseed)])?;
    wrap_builtins(stack, stack.top(), &[("max", strings::count_arguments), ("min", strings::count_arguments)])?;
    json::push_library(stack)?;
    stack.set_field(globals, "cjson")?;
    stack.truncate(globals);
    Ok(globals)
}

/// The globals of one kind of code.
pub(crate) struct Environment {
    /// What the code sees as `_G`.
    pub proxy: Reference,
    pub real: Reference,
}

/// See the module.
pub(crate) struct Globals {
    pub of_scripts: Environment,
    pub of_functions: Environment,
    /// The real table of what a library sees while it is loaded.
    pub of_loading: Reference,
}

impl Globals {
    /// `version`: of Redis, as scripts see it.
    pub(crate) fn new(stack: &mut Stack<'_>, version: &str) -> Result<Globals, Error> {
        let common = push_common(stack)?;
        let mut environment = |kind| -> Result<Environment, Error> {
            let real = push_clone(stack, common)?;
            api::push_library(stack, kind, version)?;
            protect(stack, None)?;
            stack.set_field(real, "redis")?;
            refuse_unknown_names(stack, real)?;
            let proxy = push_proxy_of_globals(stack, real)?;
            stack.push_copy(proxy)?;
            stack.set_field(real, "_G")?;
            Ok(Environment { proxy: stack.reference(proxy)?, real: stack.reference(real)? })
        };
        let (of_scripts, of_functions) = (environment(api::Kind::Script)?, environment(api::Kind::Function)?);
        let loading = stack.push_table(0, 1)?;
        api::push_library(stack, api::Kind::Loading, version)?;
        refuse_unknown_names(stack, stack.top())?;
        protect(stack, None)?;
        stack.set_field(loading, "redis")?;
        refuse_unknown_names(stack, loading)?;
        Ok(Globals { of_scripts, of_functions, of_loading: stack.reference(loading)? })
    }
}

/// Pushes the globals that scripts and functions share, with every library read-only. Returns their slot.
fn push_common(stack: &mut Stack<'_>) -> Result<usize, Error> {
    let all = push_guarded(stack)?;
    for (name, functions) in [("bit", bits::FUNCTIONS), ("struct", packed::FUNCTIONS), ("cmsgpack", msgpack::FUNCTIONS)] {
        let library = stack.push_table(0, functions.len())?;
        add_natives(stack, library, functions)?;
        stack.set_field(all, name)?;
    }
    stack.get_field(all, "cmsgpack")?;
    add_texts(stack, stack.top(), msgpack::TEXTS)?;
    stack.get_field(all, "os")?;
    push_selection(stack, stack.top(), "clock")?;
    stack.set_field(all, "os")?;
    let common = push_selection(stack, all, BASE)?;
    for name in LIBRARIES.split(' ') {
        stack.get_field(all, name)?;
        protect(stack, None)?;
        stack.set_field(common, name)?;
    }
    // All strings share one metatable. Scripts get a read-only imitation of it.
    stack.push_bytes(b"")?;
    stack.push_metatable(stack.top())?;
    let (meta, imitation) = (stack.top(), stack.push_table(0, 1)?);
    stack.get_field(common, "string")?;
    stack.set_field(imitation, "__index")?;
    protect(stack, None)?;
    stack.set_field(meta, "__metatable")?;
    stack.truncate(common);
    Ok(common)
}

fn unknown_name(stack: &mut Stack<'_>) -> Outcome {
    Err(format!("Script attempted to access nonexistent global variable '{}'", stack.message(2)).into())
}

fn push_strict_metatable(stack: &mut Stack<'_>) -> Result<(), Error> {
    let meta = stack.push_table(0, 1)?;
    add_natives(stack, meta, &[("__index", unknown_name)])
}

/// Makes it an error to read a field that a table does not have.
fn refuse_unknown_names(stack: &mut Stack<'_>, table: usize) -> Result<(), Error> {
    push_strict_metatable(stack)?;
    stack.set_metatable(table);
    Ok(())
}

/// Pushes a read-only proxy for a table of globals. Returns its slot.
pub(crate) fn push_proxy_of_globals(stack: &mut Stack<'_>, real: usize) -> Result<usize, Error> {
    push_strict_metatable(stack)?;
    protect(stack, None)?;
    let shown = stack.top();
    stack.push_copy(real)?;
    protect(stack, Some(shown))?;
    stack.replace(shown);
    Ok(shown)
}
