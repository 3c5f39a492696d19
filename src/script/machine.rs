//! The Lua state of a core: it compiles scripts, loads libraries and runs both.

use super::call::{Commands, Rights};
use super::globals::{Globals, push_proxy_of_globals};
use super::host::{Host, Unlimited};
use super::random::Random;
use super::readonly::redirect;
use super::values::put_result;
use super::vm::{Cause, Error, Failure, Outcome, Reference, Returned, Stack, Vm};
use ringkv_command::db::{CommandError, Db, Done};
use ringkv_wire::resp::{Answer, Args};
use std::cell::Cell;

/// What all scripts of a machine may hold.
pub(crate) const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// `KEYS` and `ARGV` with more bytes are let go when their script ends. Smaller ones stay until the next script replaces them.
const KEPT_ARGUMENT_BYTES_MAX: usize = 64 * 1024;
/// More than a slice of a long command, and less than the first slice of any command.
const DEBT_MAX: u32 = 2048;

pub(crate) struct Machine {
    vm: Vm,
    globals: Globals,
    /// The strings `KEYS` and `ARGV`.
    argument_names: [Reference; 2],
    error_handler: Reference,
    /// Work of the last script that it has not paid for. The next script pays before it begins, so a transaction of many short scripts
    /// pauses too, and a short script never has to run twice.
    debt: Cell<u32>,
}

/// What a script or a function is given.
pub(crate) struct Call<'a> {
    pub function: &'a Reference,
    /// As errors name it: a script's SHA-1, or a function's name.
    pub name: &'a str,
    pub keys: Args<'a>,
    pub args: Args<'a>,
    pub is_function: bool,
}

/// A compiled script, and about how much memory it takes.
pub(crate) struct Compiled {
    pub function: Reference,
    pub bytes: usize,
}

/// Why a library was not loaded.
pub(crate) enum LoadFailure {
    Compiling(Failure),
    Running(Failure),
}

fn note_place(stack: &mut Stack<'_>) -> Outcome {
    stack.note_place();
    Ok(Returned::Values(stack.top()))
}

impl Machine {
    /// `version`: of Redis, as scripts see it.
    ///
    /// # Errors
    /// There is no memory for it.
    pub(crate) fn new(version: &str, memory_bytes_max: usize) -> Result<Machine, Failure> {
        let vm = Vm::new(memory_bytes_max);
        let (globals, argument_names, error_handler) = vm.enter(&mut Unlimited, |stack| {
            stack.push_bytes(b"KEYS")?;
            stack.push_bytes(b"ARGV")?;
            stack.push_native(note_place, 0)?;
            Ok((Globals::new(stack, version)?, [stack.reference(1)?, stack.reference(2)?], stack.reference(3)?))
        })?;
        Ok(Machine { vm, globals, argument_names, error_handler, debt: Cell::new(0) })
    }

    /// # Errors
    /// It is no Lua, or the host has stopped the parser.
    pub(crate) fn compile(&self, host: &mut dyn Host, code: &[u8]) -> Result<Compiled, Failure> {
        self.vm.enter(host, |stack| {
            let before = stack.memory_bytes();
            stack.compile(code, b"@user_script")?;
            Ok(Compiled { function: stack.reference(1)?, bytes: stack.memory_bytes().saturating_sub(before).max(code.len()) })
        })
    }

    /// Runs the code of a library, which registers its functions with the host.
    ///
    /// # Errors
    /// It is no Lua, or it has failed.
    pub(crate) fn load_library(&self, host: &mut dyn Host, code: &[u8]) -> Result<(), LoadFailure> {
        let mut is_compiled = false;
        let loaded = self.vm.enter(host, |stack| {
            // Each library has its own proxy for the globals. It shows the full set only after the library's code has ended.
            stack.push_reference(&self.globals.of_loading)?;
            let proxy = push_proxy_of_globals(stack, 1)?;
            stack.push_copy(proxy)?;
            stack.set_globals();
            stack.compile(code, b"@user_function")?;
            is_compiled = true;
            stack.call(0, Some(0))?;
            stack.push_reference(&self.globals.of_functions.real)?;
            redirect(stack, proxy, stack.top())
        });
        loaded.map_err(if is_compiled { LoadFailure::Running } else { LoadFailure::Compiling })
    }

    /// Runs a script or a function, and answers with what it returns.
    ///
    /// # Errors
    /// As any command.
    pub(crate) fn run(&self, db: &mut Db<'_>, call: &Call<'_>, rights: Rights, answer: &mut Answer<'_>) -> Done {
        db.work(self.debt.take())?;
        let (seed, begun) = (db.random.next_u64() as u32, answer.out.len());
        let mut commands = Commands::new(db, rights);
        let outcome = self.vm.enter(&mut commands, |stack| {
            stack.locals().random.set(Random::new(seed));
            let outcome = self.call(stack, call).and_then(|()| put_result(stack, answer));
            self.debt.set(stack.unpaid().cost.min(DEBT_MAX));
            outcome
        });
        if !call.is_function && call.keys.span_bytes() + call.args.span_bytes() > KEPT_ARGUMENT_BYTES_MAX {
            // If this fails, the next script replaces them.
            let _ = self.vm.enter(&mut Unlimited, |stack| self.set_arguments(stack, [Args::new(&[], &[]); 2]));
        }
        if outcome.is_err() {
            answer.out.truncate(begun);
        }
        if matches!(outcome, Err(Failure { cause: Cause::Stopped(CommandError::Retry), .. })) {
            return Err(CommandError::Retry);
        }
        commands.write_log();
        outcome.unwrap_or_else(|failure| {
            let place = failure.place.as_ref().map_or_else(String::new, |place| format!(", on {place}."));
            Err(format!("{} script: {}{place}", failure.reply(), call.name).into())
        })
    }

    /// Leaves the result on top of the stack.
    fn call(&self, stack: &mut Stack<'_>, call: &Call<'_>) -> Result<(), Error> {
        let (handler, function) = (1, 2);
        stack.push_reference(&self.error_handler)?;
        stack.push_reference(call.function)?;
        // The last run may have changed the function's environment with `setfenv`.
        let environment = if call.is_function { &self.globals.of_functions } else { &self.globals.of_scripts };
        stack.push_reference(&environment.proxy)?;
        stack.push_copy(stack.top())?;
        stack.set_environment(function);
        stack.set_globals();
        if call.is_function {
            push_list(stack, call.keys)?;
            push_list(stack, call.args)?;
        } else {
            self.set_arguments(stack, [call.keys, call.args])?;
        }
        stack.call_with_handler(stack.top() - function, Some(1), Some(handler))
    }

    /// Sets `KEYS` and `ARGV`.
    fn set_arguments(&self, stack: &mut Stack<'_>, lists: [Args<'_>; 2]) -> Result<(), Error> {
        stack.push_reference(&self.globals.of_scripts.real)?;
        let globals = stack.top();
        for (name, words) in self.argument_names.iter().zip(lists) {
            stack.push_reference(name)?;
            push_list(stack, words)?;
            stack.set(globals)?;
        }
        stack.pop(1);
        Ok(())
    }
}

fn push_list(stack: &mut Stack<'_>, words: Args<'_>) -> Result<(), Error> {
    let list = stack.push_table(words.len(), 0)?;
    (1..).zip(words.iter()).try_for_each(|(index, word)| {
        stack.push_bytes(word)?;
        stack.set_item(list, index)
    })
}
