//! A Lua 5.1 state behind a safe interface. This folder has all of the unsafe code of scripts.
//!
//! Library functions written in Rust ("natives") work on Lua's own stack, as functions in C do. They hold no references to single values,
//! so a table may have any size, and a call costs a few nanoseconds.
//!
//! Lua raises errors with `longjmp`, which must never pass a Rust frame that owns something. Three rules ensure that:
//!
//! 1. The allocator refuses memory only while Lua itself runs. Natives check the limit before they allocate (`heap`).
//! 2. Every call from Rust into Lua is a protected call, and `stack` checks beforehand whatever else would raise an error.
//! 3. A native returns its error. `trampoline` and `hook` raise it, when nothing is left to drop.
//!
//! Scripts cannot make userdata, so the garbage collector never runs a finalizer.

mod buffer;
mod heap;
mod meter;
mod run;
mod stack;

pub(crate) use buffer::Buffer;
pub(crate) use meter::BYTES_PER_STEP;
pub(crate) use stack::{Error, Native, Outcome, Returned, Stack, Value};

use super::host::Host;
use heap::Heap;
use mlua_sys::{self as ffi, lua_State};
use ringkv_command::db::CommandError;
use run::Run;
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr::{null, null_mut};
use std::rc::Rc;

/// Places in Lua's registry. References have the positive ones.
const RAW_SET: c_int = -1;
const INDEX: c_int = -2;
const ANCHORS: c_int = -3;
/// The largest frame of a Lua function.
const REGISTERS_MAX: c_int = 250;

/// Lua makes these messages outside any protected call. They stay interned, so that it needs no memory for them.
const UNPROTECTED_MESSAGES: [&str; 3] = ["C stack overflow", "cannot resume non-suspended coroutine", "error in error handling"];

/// What the callbacks of one state share. Lua holds its address as the allocator's data.
struct Shared {
    heap: Heap,
    /// Lua itself runs, so the allocator may refuse.
    is_in_lua: Cell<bool>,
    /// The run and the coroutine that execute now. Both are null between runs and while a host works.
    run: Cell<*const Run>,
    thread: Cell<*mut lua_State>,
    places: RefCell<Places>,
}

/// The registry's places for references.
#[derive(Default)]
struct Places {
    highest: c_int,
    free: Vec<c_int>,
    /// Their references were dropped. The next run clears them.
    dropped: Vec<c_int>,
}

/// Keeps a value alive between runs.
pub(crate) struct Reference {
    shared: Rc<Shared>,
    place: c_int,
}

impl Drop for Reference {
    fn drop(&mut self) {
        self.shared.places.borrow_mut().dropped.push(self.place);
    }
}

/// Why a run has no result.
#[derive(Debug)]
pub(crate) enum Cause {
    /// The host has ended it.
    Stopped(CommandError),
    /// An error of Lua, as text.
    Message(String),
    /// The field `err` of a table that was raised. It begins with an error code.
    Reply(String),
}

/// A run has failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub cause: Cause,
    /// The source and line, if `Stack::note_place` has found them.
    pub place: Option<String>,
}

impl Failure {
    /// The text without an error code of its own.
    pub(crate) fn text(&self) -> &str {
        match &self.cause {
            Cause::Stopped(CommandError::Retry) => "the script has to begin anew",
            Cause::Stopped(CommandError::Reply(text)) => text,
            Cause::Message(text) | Cause::Reply(text) => text,
        }
    }

    /// The text as an error reply.
    pub(crate) fn reply(&self) -> String {
        if matches!(self.cause, Cause::Message(_)) { format!("ERR {}", self.text()) } else { self.text().to_owned() }
    }
}

/// See the module.
pub(crate) struct Vm {
    shared: Rc<Shared>,
    /// The main thread, and one on which code is loaded while a script is suspended. Each comes with whether it is in use.
    threads: [(*mut lua_State, Cell<bool>); 2],
}

impl Vm {
    /// A state whose globals have Lua's own base, table, string, math and os libraries.
    pub(crate) fn new(memory_bytes_max: usize) -> Vm {
        let shared = Rc::new(Shared {
            heap: Heap::new(memory_bytes_max),
            is_in_lua: Cell::new(false),
            run: Cell::new(null()),
            thread: Cell::new(null_mut()),
            places: RefCell::default(),
        });
        // SAFETY: `shared` outlives the state, which `drop` closes. The allocator refuses nothing here, so no call raises an error.
        // At most three values are on the stack.
        unsafe {
            let main = ffi::lua_newstate(heap::allocate, Rc::as_ptr(&shared).cast_mut().cast());
            for open in [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math, ffi::luaopen_os] {
                ffi::lua_pushcclosure(main, open, 0);
                ffi::lua_call(main, 0, 0);
            }
            for (place, function) in [(RAW_SET, raw_set as ffi::lua_CFunction), (INDEX, index)] {
                ffi::lua_pushcclosure(main, function, 0);
                ffi::lua_rawseti_(main, ffi::LUA_REGISTRYINDEX, place);
            }
            let spare = ffi::lua_newthread(main);
            ffi::lua_rawseti_(main, ffi::LUA_REGISTRYINDEX, ANCHORS);
            for (at, text) in (1..).zip(UNPROTECTED_MESSAGES) {
                ffi::lua_pushlstring_(main, text.as_ptr().cast(), text.len());
                ffi::lua_rawseti_(main, ffi::LUA_REGISTRYINDEX, ANCHORS - at);
            }
            Vm { shared, threads: [main, spare].map(|thread| (thread, Cell::new(false))) }
        }
    }

    /// Runs `body` on an empty stack. All work within it is paid to `host`.
    ///
    /// # Errors
    /// Those of `body`, or the host has ended the run.
    pub(crate) fn enter<R>(&self, host: &mut dyn Host, body: impl FnOnce(&mut Stack<'_>) -> Result<R, Error>) -> Result<R, Failure> {
        let Some((thread, is_used)) = self.threads.iter().find(|(_, is_used)| !is_used.get()) else {
            return Err(Failure { cause: Cause::Message("Lua is busy".to_owned()), place: None });
        };
        is_used.set(true);
        // SAFETY: `run` is dropped before this function returns, and `host` is not used otherwise.
        let run = unsafe { Run::new(self.shared.clone(), host) };
        // SAFETY: the thread is idle and its stack is empty. It is kept alive by the state, which `self` owns.
        let mut stack = unsafe {
            run.begin(*thread);
            Stack::new(*thread, &run)
        };
        let outcome = body(&mut stack);
        let result = match (run.take_stop(), outcome) {
            (Some(stop), _) => Err(Cause::Stopped(stop)),
            (None, Ok(result)) => Ok(result),
            (None, Err(error)) => Err(stack.cause_of(error)),
        };
        // SAFETY: nothing that `body` has borrowed from the stack outlives it.
        unsafe { ffi::lua_settop(*thread, 0) };
        is_used.set(false);
        result.map_err(|cause| Failure { cause, place: run.place.take() })
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: runs borrow `self`, so none is left. References do not touch the state.
        unsafe { ffi::lua_close(self.threads[0].0) };
    }
}

/// The run that executes on a thread.
///
/// # Safety
/// Only for callbacks from Lua, which runs only within `Vm::enter`. The result must not outlive the callback.
unsafe fn run_of<'a>(thread: *mut lua_State) -> &'a Run {
    let mut data: *mut c_void = null_mut();
    // SAFETY: `Vm::new` has set the data. `Run` sets the pointer to itself before Lua starts or continues.
    unsafe {
        ffi::lua_getallocf(thread, &raw mut data);
        &*(*data.cast::<Shared>()).run.get()
    }
}

/// The C function behind every native. Its first upvalue is the native's address.
///
/// # Safety
/// Only Lua calls it, as a closure that `Stack::push_native` has made.
unsafe extern "C-unwind" fn trampoline(thread: *mut lua_State) -> c_int {
    // SAFETY: the upvalue is a `Native`. `finish` consumes the native's outcome, so nothing is left to drop when an error is raised here or
    // in the built-in function.
    unsafe {
        let run = run_of(thread);
        let native = std::mem::transmute::<*mut c_void, Native>(ffi::lua_touserdata(thread, ffi::lua_upvalueindex(1)));
        run.shared.is_in_lua.set(false);
        let mut stack = Stack::new(thread, run);
        let outcome = native(&mut stack);
        let returned = stack.finish(outcome);
        run.shared.is_in_lua.set(true);
        match returned {
            Some(Returned::Values(count)) => count as c_int,
            Some(Returned::Builtin) => ffi::lua_tocfunction(thread, ffi::lua_upvalueindex(2)).map_or(0, |builtin| builtin(thread)),
            None => ffi::lua_error(thread),
        }
    }
}

/// Lua calls this after a number of instructions.
///
/// # Safety
/// Only Lua calls it, as a hook.
unsafe extern "C-unwind" fn hook(thread: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: a hook has room for a value and may raise an error. This frame owns nothing.
    unsafe {
        let run = run_of(thread);
        run.shared.is_in_lua.set(false);
        // During a hook, Lua may take the running function's frame for shorter than it is. A collection would then shrink the stack below
        // its registers.
        ffi::lua_checkstack(thread, (REGISTERS_MAX - ffi::lua_gettop(thread)).max(0));
        let goes_on = run.after_instructions(thread);
        run.shared.is_in_lua.set(true);
        if !goes_on {
            ffi::lua_pushnil(thread);
            ffi::lua_error(thread);
        }
    }
}

/// `rawset`, for a protected call.
///
/// # Safety
/// Only Lua calls it, with a table, a key and a value.
unsafe extern "C-unwind" fn raw_set(thread: *mut lua_State) -> c_int {
    // SAFETY: the arguments are there. This frame owns nothing.
    unsafe { ffi::lua_rawset(thread, 1) };
    0
}

/// `table[key]` with metamethods, for a protected call.
///
/// # Safety
/// Only Lua calls it, with two arguments.
unsafe extern "C-unwind" fn index(thread: *mut lua_State) -> c_int {
    // SAFETY: the arguments are there. This frame owns nothing.
    unsafe { ffi::lua_gettable_(thread, 1) };
    1
}

/// The operator `<` as a function.
///
/// # Safety
/// Only Lua calls it.
unsafe extern "C-unwind" fn less_than(thread: *mut lua_State) -> c_int {
    // SAFETY: Lua accepts missing arguments here, and a C function has room for a value. This frame owns nothing.
    unsafe { ffi::lua_pushboolean(thread, ffi::lua_lessthan(thread, 1, 2)) };
    1
}
