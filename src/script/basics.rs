//! The functions of Lua's base and coroutine libraries that are replaced or guarded.
//!
//! Functions that catch errors pass on `Error::Stopped`, so no script outlives `SCRIPT KILL`.

use super::globals::{add_natives, wrap_builtins};
use super::readonly::{check_writable, push_clone, push_real};
use super::vm::{Error, Outcome, Returned, Stack, Value};

/// Changes the functions in Lua's table of globals.
pub(crate) fn install(stack: &mut Stack<'_>, globals: usize) -> Result<(), Error> {
    add_natives(stack, globals, &[("pcall", pcall), ("xpcall", xpcall), ("unpack", unpack), ("loadstring", loadstring), ("load", load)])?;
    wrap_builtins(stack, globals, &[("rawget", rawget), ("rawset", write), ("setmetatable", write), ("getmetatable", getmetatable)])?;
    wrap_builtins(stack, globals, &[("setfenv", setfenv), ("collectgarbage", collectgarbage)])?;
    stack.get_field(globals, "next")?;
    stack.push_native(pairs, 1)?;
    stack.set_field(globals, "pairs")?;
    stack.get_field(globals, "coroutine")?;
    let coroutine = stack.top();
    stack.get_field(coroutine, "create")?;
    stack.get_field(coroutine, "resume")?;
    stack.push_native(wrap, 2)?;
    stack.set_field(coroutine, "wrap")?;
    wrap_builtins(stack, coroutine, &[("resume", resume)])?;
    stack.pop(1);
    Ok(())
}

/// Returns `true` and the results of a call, or `false` and its error. Slot `flag` holds `true`, and the results lie above it.
fn return_caught(stack: &mut Stack<'_>, flag: usize, called: Result<(), Error>) -> Outcome {
    match called {
        Ok(()) => Ok(Returned::Values(stack.top() + 1 - flag)),
        Err(Error::Thrown) => {
            stack.push_boolean(false)?;
            stack.insert(stack.top() - 1);
            Ok(Returned::Values(2))
        }
        Err(other) => Err(other),
    }
}

/// As in Redis, the error of a command is returned as its text.
fn pcall(stack: &mut Stack<'_>) -> Outcome {
    stack.check_present(1)?;
    stack.push_boolean(true)?;
    stack.insert(1);
    let called = stack.call(stack.arguments() - 1, None);
    if called == Err(Error::Thrown) && stack.last() == Value::Table && !stack.get_field(stack.top(), "err")?.is_text() {
        stack.pop(1);
    }
    return_caught(stack, 1, called)
}

fn xpcall(stack: &mut Stack<'_>) -> Outcome {
    stack.check_present(2)?;
    stack.truncate(2);
    if stack.last() == Value::Function {
        stack.push_native(handle_unless_stopped, 1)?;
    }
    stack.push_boolean(true)?;
    stack.push_copy(1)?;
    let called = stack.call_with_handler(0, None, Some(2));
    return_caught(stack, 3, called)
}

/// Lua counts no instructions in a handler of an error that the hook has raised. So the script's handler does not run then.
fn handle_unless_stopped(stack: &mut Stack<'_>) -> Outcome {
    if !stack.is_stopped() {
        stack.push_upvalue(1)?;
        stack.insert(1);
        stack.call(stack.arguments(), Some(1))?;
    }
    Ok(Returned::Values(stack.top()))
}

fn unpack(stack: &mut Stack<'_>) -> Outcome {
    stack.check_type(1, Value::Table)?;
    let (first, last) = (stack.index_argument_or(2, 1)?, stack.index_argument_or(3, stack.length(1)?)?);
    let count = (i64::from(last) - i64::from(first) + 1).max(0) as usize;
    stack.reserve(count).map_err(|_| "too many results to unpack")?;
    (first..=last).try_for_each(|index| stack.get_item(1, index))?;
    Ok(Returned::Values(count))
}

/// Returns a function, or nil and the error.
fn return_compiled(stack: &mut Stack<'_>, compiled: Result<(), Error>) -> Outcome {
    match compiled {
        Ok(()) => Ok(Returned::Values(1)),
        Err(Error::Thrown) => {
            stack.push_nil()?;
            stack.insert(stack.top() - 1);
            Ok(Returned::Values(2))
        }
        Err(other) => Err(other),
    }
}

fn loadstring(stack: &mut Stack<'_>) -> Outcome {
    let text = stack.text_argument(1)?;
    let compiled = stack.compile(text, stack.text_argument_or(2, text)?);
    return_compiled(stack, compiled)
}

fn load(stack: &mut Stack<'_>) -> Outcome {
    let name = stack.text_argument_or(2, b"=(load)")?;
    stack.check_type(1, Value::Function)?;
    let compiled = compile_pieces(stack, name);
    return_compiled(stack, compiled)
}

/// The whole text is read first, so no script runs while the parser does.
fn compile_pieces(stack: &mut Stack<'_>, name: &[u8]) -> Result<(), Error> {
    let mut text = stack.buffer();
    loop {
        stack.push_copy(1)?;
        stack.call(0, Some(1))?;
        match stack.text(stack.top()) {
            Some([]) => break,
            Some(piece) => text.extend(piece)?,
            None if stack.last() == Value::Nil => break,
            None => return stack.push_bytes(b"reader function must return a string").and(Err(Error::Thrown)),
        }
        stack.pop(1);
    }
    stack.compile(&text, name)
}

/// The upvalue is `next`. A read-only table is walked as a copy.
fn pairs(stack: &mut Stack<'_>) -> Outcome {
    stack.check_type(1, Value::Table)?;
    let table = if push_real(stack, 1)? { push_clone(stack, stack.top())? } else { 1 };
    stack.push_upvalue(1)?;
    stack.push_copy(table)?;
    stack.push_nil()?;
    Ok(Returned::Values(3))
}

fn rawget(stack: &mut Stack<'_>) -> Outcome {
    if push_real(stack, 1)? {
        stack.replace(1);
    }
    Ok(Returned::Builtin)
}

/// `rawset` and `setmetatable`.
fn write(stack: &mut Stack<'_>) -> Outcome {
    check_writable(stack, 1)?;
    Ok(Returned::Builtin)
}

fn getmetatable(stack: &mut Stack<'_>) -> Outcome {
    if !push_real(stack, 1)? {
        return Ok(Returned::Builtin);
    }
    stack.push_metatable(1)?;
    if stack.get_field(stack.top(), "__metatable")? != Value::Table {
        stack.push_nil()?;
    }
    Ok(Returned::Values(1))
}

/// Level 0 is the thread, which other scripts use too. Library functions are not written in Lua, so Lua itself refuses them.
fn setfenv(stack: &mut Stack<'_>) -> Outcome {
    if stack.number(1)? == Some(0.0) {
        return Err("'setfenv' cannot change environment of given object".into());
    }
    Ok(Returned::Builtin)
}

/// All scripts share the collector, so none may stop or tune it.
fn collectgarbage(stack: &mut Stack<'_>) -> Outcome {
    if !matches!(stack.argument(1), Value::String(b"count" | b"step")) {
        return stack.return_number(0.0);
    }
    stack.truncate(1);
    Ok(Returned::Builtin)
}

fn resume(stack: &mut Stack<'_>) -> Outcome {
    if stack.argument(1) != Value::Thread {
        return Ok(Returned::Builtin);
    }
    stack.push_upvalue(1)?;
    stack.insert(1);
    stack.call_resume(stack.arguments())?;
    Ok(Returned::Values(stack.top()))
}

/// The upvalues are Lua's `create` and `resume`.
fn wrap(stack: &mut Stack<'_>) -> Outcome {
    if !stack.is_lua_function(1) {
        return Err(stack.bad_argument(1, "Lua function expected"));
    }
    stack.push_upvalue(2)?;
    stack.push_upvalue(1)?;
    stack.push_copy(1)?;
    stack.call(1, Some(1))?;
    stack.push_native(resume_wrapped, 2)?;
    Ok(Returned::Values(1))
}

/// The upvalues are Lua's `resume` and the coroutine.
fn resume_wrapped(stack: &mut Stack<'_>) -> Outcome {
    for upvalue in [2, 1] {
        stack.push_upvalue(upvalue)?;
        stack.insert(1);
    }
    stack.call_resume(stack.arguments() + 1)?;
    if stack.value(1) == Value::Boolean(true) { Ok(Returned::Values(stack.top() - 1)) } else { Err(stack.throw_with_place()) }
}
