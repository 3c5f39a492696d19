//! The Lua stack of one native, or of the body of `Vm::enter`.
//!
//! Slots count from 1, and the arguments come first. Every method checks the slots that it uses, makes room for what it pushes, and counts
//! its work. So a loop over a table pays for itself. Any method that returns a `Result` may fail because memory or the stack is full, or
//! because the run was stopped.
//!
//! The methods come in this order: the run, reading, pushing, tables, calls, and errors.

use super::meter::BYTES_PER_STEP;
use super::run::Run;
use super::{Buffer, Cause, INDEX, RAW_SET, Reference};
use crate::host::{Host, Locals, Work};
use mlua_sys::{self as ffi, lua_State};
use ringkv_command::db::CommandError;
use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};

const NO_MEMORY: &str = "not enough memory";
/// Error messages and status replies are cut here.
const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// The parser gets this much text between two checks of the meter. Long chains of `or` or `elseif` take it quadratic time.
const PIECE_BYTES: usize = 256;
const PARSER_STEPS_PER_BYTE: usize = 4;
/// Sizes of a slot in the two parts of a table.
const ARRAY_SLOT_BYTES: usize = 16;
const HASH_SLOT_BYTES: usize = 40;
/// One new key allocates at most this many times the size of the largest block: an array may turn into a hash of twice as many slots.
const TABLE_GROWTH_MAX: usize = 2 * 2 * HASH_SLOT_BYTES / ARRAY_SLOT_BYTES;
/// A new coroutine, and the instructions that it may run without reaching the hook.
const RESUME_STEPS: usize = 100;

/// A library function in Rust.
pub(crate) type Native = for<'a> fn(&mut Stack<'a>) -> Outcome;
pub(crate) type Outcome = Result<Returned, Error>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Returned {
    /// This many values on top of the stack are the results.
    Values(usize),
    /// The native's first upvalue is a function of Lua's own libraries. It takes over, with the whole stack as its arguments.
    Builtin,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// Is raised with the caller's source and line in front.
    Message(String),
    /// The value to raise is on top of the stack.
    Thrown,
    Memory,
    /// The host has ended the run.
    Stopped,
}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::Message(text)
    }
}

impl From<&str> for Error {
    fn from(text: &str) -> Error {
        Error::Message(text.to_owned())
    }
}

/// What a slot holds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'v> {
    /// The slot does not exist.
    None,
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'v [u8]),
    Table,
    Function,
    Thread,
    /// `cjson.null`, the only userdata that scripts see.
    Null,
}

impl Value<'_> {
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::None => "no value",
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Table => "table",
            Value::Function => "function",
            Value::Thread => "thread",
            Value::Null => "userdata",
        }
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, Value::None | Value::Nil)
    }

    /// A string, or a number, which Lua takes for one.
    pub(crate) fn is_text(&self) -> bool {
        matches!(self, Value::String(_) | Value::Number(_))
    }
}

/// See the module.
pub(crate) struct Stack<'a> {
    thread: *mut lua_State,
    run: &'a Run,
    arguments: usize,
    top: usize,
    /// Lua has room for this many slots.
    room: usize,
    /// Strings up to this slot may be borrowed for `'a`, so these slots must stay as they are.
    pinned: Cell<usize>,
}

impl<'a> Stack<'a> {
    /// # Safety
    /// `thread` has just entered a C function, or is idle. Nothing else uses its stack during `'a`.
    #[inline]
    pub(super) unsafe fn new(thread: *mut lua_State, run: &'a Run) -> Stack<'a> {
        // SAFETY: the thread is alive.
        let top = unsafe { ffi::lua_gettop(thread) } as usize;
        Stack { thread, run, arguments: top, top, room: top + ffi::LUA_MINSTACK as usize, pinned: Cell::new(0) }
    }

    /// Counts work. The run may be suspended in here.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Error> {
        self.run.spend(steps)
    }

    pub(crate) fn unpaid(&self) -> Work {
        self.run.meter.unpaid()
    }

    pub(crate) fn with_host<R>(&self, work: impl FnOnce(&mut dyn Host) -> R) -> R {
        self.run.with_host(work)
    }

    /// Ends the run, whatever the script catches.
    pub(crate) fn stop(&self, stop: CommandError) -> Error {
        self.run.stop(stop)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.run.is_stopped()
    }

    pub(crate) fn locals(&self) -> &'a Locals {
        &self.run.locals
    }

    pub(crate) fn buffer(&self) -> Buffer<'a> {
        Buffer::new(self.run)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.run.shared.heap.used.get()
    }

    pub(crate) fn memory_bytes_max(&self) -> usize {
        self.run.shared.heap.limit
    }

    /// Whether some string or table is so large that one operation on it may take long.
    pub(crate) fn has_large_blocks(&self) -> bool {
        self.run.shared.heap.largest_bytes() > super::heap::LARGE_BYTES
    }

    /// How many arguments the call had.
    pub(crate) fn arguments(&self) -> usize {
        self.arguments
    }

    pub(crate) fn top(&self) -> usize {
        self.top
    }

    /// The index of a slot that exists.
    #[inline]
    fn slot(&self, at: usize) -> c_int {
        assert!((1..=self.top).contains(&at), "slot {at} of {}", self.top);
        at as c_int
    }

    #[inline]
    fn table(&self, at: usize) -> c_int {
        // SAFETY: the slot exists.
        assert!(unsafe { ffi::lua_type(self.thread, self.slot(at)) } == ffi::LUA_TTABLE, "slot {at} holds a table");
        at as c_int
    }

    #[inline]
    pub(crate) fn value(&self, at: usize) -> Value<'_> {
        if at > self.top {
            return Value::None;
        }
        let (thread, slot) = (self.thread, self.slot(at));
        // SAFETY: the slot exists. It keeps a string alive, and cannot change while `self` is borrowed.
        unsafe {
            match ffi::lua_type(thread, slot) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(thread, slot) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(thread, slot)),
                ffi::LUA_TSTRING => Value::String(bytes_of(thread, slot)),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                _ => Value::Null,
            }
        }
    }

    #[inline]
    pub(crate) fn last(&self) -> Value<'_> {
        self.value(self.top)
    }

    /// A string. A number in the slot becomes one, as Lua writes it.
    #[inline]
    pub(crate) fn text(&self, at: usize) -> Option<&[u8]> {
        // SAFETY: the slot exists and cannot change while `self` is borrowed. The allocator does not refuse a number's few bytes.
        self.value(at).is_text().then(|| unsafe { bytes_of(self.thread, at as c_int) })
    }

    /// As `text`, for the rest of the call. This slot and those below it must not be removed or replaced afterwards.
    #[inline]
    pub(crate) fn pinned_text(&self, at: usize) -> Option<&'a [u8]> {
        let text = self.text(at)?;
        self.pinned.set(self.pinned.get().max(at));
        // SAFETY: `release` refuses to change a pinned slot, and the slot keeps the string alive.
        Some(unsafe { std::slice::from_raw_parts(text.as_ptr(), text.len()) })
    }

    /// A number, or a string that Lua reads as one.
    #[inline]
    pub(crate) fn number(&self, at: usize) -> Result<Option<f64>, Error> {
        match self.value(at) {
            Value::Number(number) => Ok(Some(number)),
            Value::String(text) => {
                self.spend(text.len())?;
                // SAFETY: the slot exists, and neither call changes it.
                Ok(unsafe { (ffi::lua_isnumber(self.thread, at as c_int) != 0).then(|| ffi::lua_tonumber(self.thread, at as c_int)) })
            }
            _ => Ok(None),
        }
    }

    /// Whether a slot holds a function that was written in Lua, so that its instructions are counted.
    pub(crate) fn is_lua_function(&self, at: usize) -> bool {
        // SAFETY: the slot exists, since it holds a function.
        self.value(at) == Value::Function && unsafe { ffi::lua_iscfunction(self.thread, at as c_int) } == 0
    }

    /// Makes room for more slots. A function has at most 8,000.
    #[inline]
    pub(crate) fn reserve(&mut self, slots: usize) -> Result<(), Error> {
        if slots <= self.room.saturating_sub(self.top) { Ok(()) } else { self.grow(slots) }
    }

    fn grow(&mut self, slots: usize) -> Result<(), Error> {
        // SAFETY: `lua_checkstack` protects its own allocation.
        if self.in_lua(|thread| unsafe { ffi::lua_checkstack(thread, c_int::try_from(slots).unwrap_or(c_int::MAX)) }) == 0 {
            return Err("stack overflow".into());
        }
        self.room = self.top + slots;
        Ok(())
    }

    /// Runs a protected function of Lua under the memory limit.
    #[inline]
    fn in_lua(&mut self, protected: impl FnOnce(*mut lua_State) -> c_int) -> c_int {
        self.run.shared.is_in_lua.set(true);
        let status = protected(self.thread);
        self.run.shared.is_in_lua.set(false);
        // SAFETY: the thread is alive.
        self.top = unsafe { ffi::lua_gettop(self.thread) } as usize;
        status
    }

    /// Checks that this many bytes may be allocated, and collects garbage if that helps.
    #[inline]
    fn make_room(&self, bytes: usize) -> Result<(), Error> {
        let heap = &self.run.shared.heap;
        if !heap.has_room(bytes) {
            // SAFETY: the thread is alive, and a native runs.
            unsafe { self.run.collect(self.thread) };
            self.run.check()?;
            if !heap.has_room(bytes) {
                return Err(Error::Memory);
            }
        }
        self.spend(bytes / BYTES_PER_STEP)?;
        self.run.tick()
    }

    /// Checks that the last `count` slots may be removed, and returns the top without them.
    #[inline]
    fn release(&self, count: usize) -> usize {
        assert!(count <= self.top - self.pinned.get(), "pinned slots stay");
        self.top - count
    }

    #[inline]
    pub(crate) fn pop(&mut self, count: usize) {
        self.top = self.release(count);
        // SAFETY: the stack only shrinks.
        unsafe { ffi::lua_settop(self.thread, self.top as c_int) };
    }

    /// Removes all slots above `top`.
    pub(crate) fn truncate(&mut self, top: usize) {
        self.pop(self.top.saturating_sub(top));
    }

    /// Moves the last value to a slot, and the others up.
    pub(crate) fn insert(&mut self, at: usize) {
        self.release(self.top + 1 - at);
        // SAFETY: the slot exists.
        unsafe { ffi::lua_insert(self.thread, self.slot(at)) };
    }

    /// Pops the last value into a slot below it.
    pub(crate) fn replace(&mut self, at: usize) {
        self.release(self.top + 1 - at);
        // SAFETY: the slot exists.
        unsafe { ffi::lua_replace(self.thread, self.slot(at)) };
        self.top -= 1;
    }

    /// Runs a function of Lua that pushes one value.
    #[inline]
    fn push(&mut self, push: impl FnOnce(*mut lua_State)) -> Result<(), Error> {
        self.reserve(1)?;
        push(self.thread);
        self.top += 1;
        Ok(())
    }

    pub(crate) fn push_nil(&mut self) -> Result<(), Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushnil(thread) })
    }

    pub(crate) fn push_boolean(&mut self, is_true: bool) -> Result<(), Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushboolean(thread, is_true.into()) })
    }

    #[inline]
    pub(crate) fn push_number(&mut self, number: f64) -> Result<(), Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushnumber(thread, number) })
    }

    pub(crate) fn push_null(&mut self) -> Result<(), Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushlightuserdata(thread, null_mut()) })
    }

    /// Pushes a key that no script can make.
    pub(crate) fn push_secret_key(&mut self) -> Result<(), Error> {
        // SAFETY: `push` has made room. Lua never reads through a light userdata.
        self.push(|thread| unsafe { ffi::lua_pushlightuserdata(thread, std::ptr::dangling_mut::<u8>().cast()) })
    }

    #[inline]
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.make_room(bytes.len())?;
        let start = if bytes.is_empty() { c"".as_ptr() } else { bytes.as_ptr().cast() };
        // SAFETY: `push` has made room, and the allocator does not refuse a native.
        self.push(|thread| unsafe { ffi::lua_pushlstring_(thread, start, bytes.len()) })
    }

    /// Pushes a table with room for a list of `items` and for `fields` other keys. Returns its slot.
    pub(crate) fn push_table(&mut self, items: usize, fields: usize) -> Result<usize, Error> {
        self.make_room(items.saturating_mul(ARRAY_SLOT_BYTES).saturating_add(fields.saturating_mul(2 * HASH_SLOT_BYTES)))?;
        // SAFETY: `push` has made room. Sizes within the memory limit are far below Lua's own bounds.
        self.push(|thread| unsafe { ffi::lua_createtable(thread, items as c_int, fields as c_int) })?;
        Ok(self.top)
    }

    #[inline]
    pub(crate) fn push_copy(&mut self, at: usize) -> Result<(), Error> {
        let slot = self.slot(at);
        // SAFETY: the slot exists, and `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushvalue(thread, slot) })
    }

    /// Replaces the last `upvalues` values with a native that keeps them.
    pub(crate) fn push_native(&mut self, native: Native, upvalues: usize) -> Result<(), Error> {
        self.make_room(0)?;
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushlightuserdata(thread, native as *mut c_void) })?;
        self.insert(self.top - upvalues);
        // SAFETY: the upvalues are on the stack, the native's address first, as `trampoline` expects.
        unsafe { ffi::lua_pushcclosure(self.thread, super::trampoline, upvalues as c_int + 1) };
        self.top -= upvalues;
        Ok(())
    }

    /// Pushes the operator `<` as a function that `Returned::Builtin` may use.
    pub(crate) fn push_less_than(&mut self) -> Result<(), Error> {
        // SAFETY: `push` has made room, and the allocator does not refuse a native.
        self.push(|thread| unsafe { ffi::lua_pushcclosure(thread, super::less_than, 0) })
    }

    /// Pushes an upvalue of the running native. They count from 1.
    pub(crate) fn push_upvalue(&mut self, number: u8) -> Result<(), Error> {
        // SAFETY: `push` has made room. Lua gives nil for an upvalue that does not exist.
        self.push(|thread| unsafe { ffi::lua_pushvalue(thread, ffi::lua_upvalueindex(c_int::from(number) + 1)) })
    }

    /// Replaces an upvalue of the running native that holds a number.
    pub(crate) fn set_upvalue(&mut self, number: u8, value: f64) -> Result<(), Error> {
        let slot = ffi::lua_upvalueindex(c_int::from(number) + 1);
        self.reserve(1)?;
        // SAFETY: there is room for the value, and the upvalue exists if it has a type.
        unsafe {
            assert!(ffi::lua_type(self.thread, slot) == ffi::LUA_TNUMBER, "upvalue {number} holds a number");
            ffi::lua_pushnumber(self.thread, value);
            ffi::lua_replace(self.thread, slot);
        }
        Ok(())
    }

    pub(crate) fn push_reference(&mut self, reference: &Reference) -> Result<(), Error> {
        assert!(std::rc::Rc::ptr_eq(&reference.shared, &self.run.shared), "a reference belongs to one state");
        self.push_registered(reference.place)
    }

    fn push_registered(&mut self, place: c_int) -> Result<(), Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_rawgeti_(thread, ffi::LUA_REGISTRYINDEX, place) })
    }

    /// Keeps the value of a slot beyond this run.
    pub(crate) fn reference(&mut self, at: usize) -> Result<Reference, Error> {
        self.make_room(0)?;
        self.push_copy(at)?;
        let mut places = self.run.shared.places.borrow_mut();
        let place = places.free.pop().unwrap_or(places.highest + 1);
        places.highest = places.highest.max(place);
        // SAFETY: the value is on the stack, and the allocator does not refuse a native.
        unsafe { ffi::lua_rawseti_(self.thread, ffi::LUA_REGISTRYINDEX, place) };
        self.top -= 1;
        Ok(Reference { shared: self.run.shared.clone(), place })
    }

    /// Pushes the thread's globals. Returns their slot.
    pub(crate) fn push_globals(&mut self) -> Result<usize, Error> {
        // SAFETY: `push` has made room.
        self.push(|thread| unsafe { ffi::lua_pushvalue(thread, ffi::LUA_GLOBALSINDEX) })?;
        Ok(self.top)
    }

    /// Pops a table, which becomes the globals of the thread and of code that it compiles.
    pub(crate) fn set_globals(&mut self) {
        self.table(self.top);
        self.top = self.release(1);
        // SAFETY: a table is on top.
        unsafe { ffi::lua_replace(self.thread, ffi::LUA_GLOBALSINDEX) };
    }

    /// Pops a table, which becomes the environment of the function in a slot.
    pub(crate) fn set_environment(&mut self, function: usize) {
        let (slot, _) = (self.slot(function), self.table(self.top));
        self.top = self.release(1);
        // SAFETY: the slot exists, and a table is on top.
        unsafe { ffi::lua_setfenv(self.thread, slot) };
    }

    /// Pushes the metatable of a value, if it has one.
    #[inline]
    pub(crate) fn push_metatable(&mut self, at: usize) -> Result<bool, Error> {
        self.reserve(1)?;
        // SAFETY: the slot exists, and there is room for the result.
        let is_found = unsafe { ffi::lua_getmetatable(self.thread, self.slot(at)) } != 0;
        self.top += usize::from(is_found);
        Ok(is_found)
    }

    /// Pops a table, which becomes the metatable of another.
    pub(crate) fn set_metatable(&mut self, table: usize) {
        let (slot, _) = (self.table(table), self.table(self.top));
        self.top = self.release(1);
        // SAFETY: both slots hold tables.
        unsafe { ffi::lua_setmetatable(self.thread, slot) };
    }

    /// `#table`. It may be far more than the number of entries.
    #[inline]
    pub(crate) fn length(&self, table: usize) -> Result<i32, Error> {
        self.run.tick()?;
        // SAFETY: the slot holds a table.
        Ok(unsafe { ffi::lua_objlen(self.thread, self.table(table)) } as i32)
    }

    /// Replaces the key on top with its value. Like the other methods for tables, it ignores metatables.
    pub(crate) fn get(&mut self, table: usize) -> Result<Value<'_>, Error> {
        self.run.tick()?;
        self.release(1);
        // SAFETY: the slot holds a table, and a key is on top.
        unsafe { ffi::lua_rawget_(self.thread, self.table(table)) };
        Ok(self.last())
    }

    /// Pushes `table[name]`.
    pub(crate) fn get_field(&mut self, table: usize, name: &str) -> Result<Value<'_>, Error> {
        self.push_bytes(name.as_bytes())?;
        self.get(table)
    }

    /// Pushes `table[index]`.
    #[inline]
    pub(crate) fn get_item(&mut self, table: usize, index: i32) -> Result<(), Error> {
        self.run.tick()?;
        let slot = self.table(table);
        // SAFETY: the slot holds a table, and `push` has made room.
        self.push(|thread| unsafe { ffi::lua_rawgeti_(thread, slot, index) })
    }

    /// Replaces the key on top with its value, and obeys `__index`.
    pub(crate) fn get_with_metatable(&mut self, table: usize) -> Result<(), Error> {
        if !self.push_metatable(table)? {
            return self.get(table).map(drop);
        }
        self.pop(1);
        self.call_on_table(INDEX, table, 1, 1)
    }

    /// Whether any table can grow without passing the memory limit.
    #[inline]
    fn can_tables_grow(&self) -> bool {
        let heap = &self.run.shared.heap;
        heap.has_room(TABLE_GROWTH_MAX * heap.largest_bytes())
    }

    /// Pops a key and a value into a table.
    pub(crate) fn set(&mut self, table: usize) -> Result<(), Error> {
        self.run.tick()?;
        let (slot, top) = (self.table(table), self.release(2));
        match self.value(top + 1) {
            Value::Nil => return Err("table index is nil".into()),
            Value::Number(key) if key.is_nan() => return Err("table index is NaN".into()),
            _ if !self.can_tables_grow() => return self.call_on_table(RAW_SET, table, 2, 0),
            _ => {}
        }
        // SAFETY: the slot holds a table, a valid key and a value are on top, and the allocator does not refuse a native.
        unsafe { ffi::lua_rawset(self.thread, slot) };
        self.top = top;
        Ok(())
    }

    /// Pops a value into `table[name]`.
    pub(crate) fn set_field(&mut self, table: usize, name: &str) -> Result<(), Error> {
        self.push_bytes(name.as_bytes())?;
        self.insert(self.top - 1);
        self.set(table)
    }

    /// Pops a value into `table[index]`.
    #[inline]
    pub(crate) fn set_item(&mut self, table: usize, index: i32) -> Result<(), Error> {
        self.run.tick()?;
        if !self.can_tables_grow() {
            self.push_number(index.into())?;
            self.insert(self.top - 1);
            return self.set(table);
        }
        let slot = self.table(table);
        self.top = self.release(1);
        // SAFETY: the slot holds a table, a value is on top, and the allocator does not refuse a native.
        unsafe { ffi::lua_rawseti_(self.thread, slot, index) };
        Ok(())
    }

    /// Calls a helper of the registry with a table and the last `arguments` values.
    fn call_on_table(&mut self, helper: c_int, table: usize, arguments: usize, results: usize) -> Result<(), Error> {
        self.push_registered(helper)?;
        self.insert(self.top - arguments);
        self.push_copy(table)?;
        self.insert(self.top - arguments);
        self.call(arguments + 1, Some(results))
    }

    /// Replaces the key on top with the next key and its value. At the end it only pops the key, and returns false.
    ///
    /// The first key is nil. The caller must not add keys to the table meanwhile, nor call a function that could.
    #[inline]
    pub(crate) fn next_entry(&mut self, table: usize) -> Result<bool, Error> {
        self.run.tick()?;
        self.reserve(1)?;
        let (slot, top) = (self.table(table), self.release(1));
        // SAFETY: the slot holds a table, and there is room. The key is nil or came from this table, which has not been rehashed since.
        let is_found = unsafe { ffi::lua_next(self.thread, slot) } != 0;
        self.top = if is_found { top + 2 } else { top };
        Ok(is_found)
    }

    /// Calls the function below the last `arguments` values, and replaces all of them with its results. `None` keeps every result.
    ///
    /// # Errors
    /// After `Thrown`, the error has taken the place of the function.
    pub(crate) fn call(&mut self, arguments: usize, results: Option<usize>) -> Result<(), Error> {
        self.call_with_handler(arguments, results, None)
    }

    /// As `call`. `handler` is the slot of a function that sees an error before the stack is unwound.
    pub(crate) fn call_with_handler(&mut self, arguments: usize, results: Option<usize>, handler: Option<usize>) -> Result<(), Error> {
        self.run.tick()?;
        self.reserve(results.unwrap_or(0))?;
        self.release(arguments + 1);
        let (results, handler) = (results.map_or(ffi::LUA_MULTRET, |count| count as c_int), handler.map_or(0, |at| self.slot(at)));
        // SAFETY: the function and its arguments are on the stack, there is room for the results, and the call is protected.
        let status = self.in_lua(|thread| unsafe { ffi::lua_pcall(thread, arguments as c_int, results, handler) });
        self.outcome_of(status)
    }

    fn outcome_of(&self, status: c_int) -> Result<(), Error> {
        if self.is_stopped() {
            Err(Error::Stopped)
        } else if status == ffi::LUA_OK {
            Ok(())
        } else {
            Err(Error::Thrown)
        }
    }

    /// As `call` with all results, for Lua's `coroutine.resume`. The first argument is the coroutine.
    pub(crate) fn call_resume(&mut self, arguments: usize) -> Result<(), Error> {
        self.run.meter.count(RESUME_STEPS, 0);
        self.run.check()?;
        // SAFETY: the slot exists.
        let coroutine = unsafe { ffi::lua_tothread(self.thread, self.slot(self.top + 1 - arguments)) };
        assert!(!coroutine.is_null(), "the first argument is a coroutine");
        // This copy keeps the coroutine alive while it counts as the running thread.
        let anchor = self.top - arguments;
        self.push_copy(anchor + 1)?;
        self.insert(anchor);
        // SAFETY: both threads are alive until the anchor is removed. It is still there after the call, whatever its outcome.
        unsafe {
            self.run.switch_to(coroutine);
            let called = self.call(arguments, None);
            self.run.switch_to(self.thread);
            ffi::lua_remove(self.thread, anchor as c_int);
            self.top -= 1;
            called
        }
    }

    /// Compiles source text and pushes its function.
    ///
    /// # Errors
    /// After `Thrown`, the parser's message is on top.
    pub(crate) fn compile(&mut self, text: &[u8], name: &[u8]) -> Result<(), Error> {
        let name = &name[..memchr::memchr(0, name).unwrap_or(name.len())];
        // The parser can collect garbage before it has anchored the chunk's name (CVE-2025-49844). This copy is the same interned string.
        self.push_bytes(name)?;
        self.reserve(1)?;
        let name = CString::new(name).unwrap_or_default();
        // Lua takes a text for bytecode if it begins with an escape character, and does not verify bytecode. So a space comes first.
        let mut source = Source { run: self.run, piece: b" ", rest: text };
        // SAFETY: `source` and `name` outlive the call, there is room for the result, and `lua_load` is protected.
        let status = self.in_lua(|thread| unsafe { ffi::lua_load(thread, read_source, (&raw mut source).cast(), name.as_ptr()) });
        self.replace(self.top - 1);
        self.outcome_of(status)
    }

    /// The name under which the running native was called, and whether it was called as a method.
    pub(crate) fn called_as(&self) -> (String, bool) {
        let Some(frame) = self.frame(0, c"n") else { return ("?".to_owned(), false) };
        // SAFETY: Lua has set both to null or to strings that live as long as the caller.
        unsafe { (text_at(frame.name).unwrap_or_else(|| "?".to_owned()), text_at(frame.namewhat).is_some_and(|kind| kind == "method")) }
    }

    /// Remembers the source and line of the innermost Lua function for `Failure::place`.
    pub(crate) fn note_place(&self) {
        let frame = (0..).map_while(|level| self.frame(level, c"Sl")).find(|frame| frame.currentline >= 0);
        // SAFETY: the source lives as long as the function, which is running.
        self.run.place.set(frame.and_then(|frame| Some(format!("{}:{}", unsafe { text_at(frame.source) }?, frame.currentline))));
    }

    fn frame(&self, level: c_int, fields: &CStr) -> Option<ffi::lua_Debug> {
        // SAFETY: zeros are a valid `lua_Debug`. The fields that this file asks for push nothing.
        unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            let is_found = ffi::lua_getstack(self.thread, level, &raw mut frame) != 0;
            (is_found && ffi::lua_getinfo(self.thread, fields.as_ptr(), &raw mut frame) != 0).then_some(frame)
        }
    }

    /// Any value as the text of a message, of bounded length.
    pub(crate) fn message(&self, at: usize) -> String {
        match (self.text(at), self.value(at)) {
            (Some(text), _) => message_of(text),
            (None, Value::Boolean(is_true)) => is_true.to_string(),
            (None, other) => other.type_name().to_owned(),
        }
    }

    /// Raises the text on top of the stack, with the caller's source and line in front. Unlike `Error::Message`, it keeps every byte.
    pub(crate) fn throw_with_place(&mut self) -> Error {
        let Some(len) = self.text(self.top).map(<[u8]>::len) else { return Error::Thrown };
        // SAFETY: `push` has made room, and the allocator does not refuse a native.
        if let Err(error) = self.make_room(len).and_then(|()| self.push(|thread| unsafe { ffi::luaL_where(thread, 1) })) {
            return error;
        }
        self.insert(self.top - 1);
        // SAFETY: two strings are on top, so no metamethod runs. `insert` has checked that they are not pinned.
        unsafe { ffi::lua_concat(self.thread, 2) };
        self.top -= 1;
        Error::Thrown
    }

    /// Describes the error with which a run has ended.
    pub(super) fn cause_of(&mut self, error: Error) -> Cause {
        match error {
            Error::Message(text) => Cause::Message(text),
            Error::Memory | Error::Stopped => Cause::Message(NO_MEMORY.to_owned()),
            Error::Thrown if self.last() != Value::Table => Cause::Message(self.message(self.top)),
            Error::Thrown => {
                let table = self.top;
                let has_text = self.get_field(table, "err").is_ok_and(|text| text.is_text());
                Cause::Reply(if has_text { self.message(self.top) } else { "ERR the script raised an error without a text".to_owned() })
            }
        }
    }

    /// Ends a native. `None` means that the value to raise is on top.
    #[inline]
    pub(super) fn finish(self, outcome: Outcome) -> Option<Returned> {
        let (text, has_place) = match outcome {
            Ok(returned) => {
                assert!(!matches!(returned, Returned::Values(count) if count > self.top), "results are on the stack");
                return Some(returned);
            }
            Err(Error::Thrown) if self.top > 0 => return None,
            Err(Error::Message(text)) => (text, true),
            Err(Error::Memory) => (NO_MEMORY.to_owned(), false),
            Err(Error::Stopped | Error::Thrown) => ("the script was stopped".to_owned(), false),
        };
        // SAFETY: the native has returned, so nothing is borrowed from the stack. An empty stack has room, and memory is not refused.
        unsafe {
            ffi::lua_settop(self.thread, 0);
            if has_place {
                ffi::luaL_where(self.thread, 1);
            }
            ffi::lua_pushlstring(self.thread, text.as_ptr().cast(), text.len());
            ffi::lua_concat(self.thread, 1 + c_int::from(has_place));
        }
        None
    }
}

fn message_of(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MESSAGE_BYTES_MAX)]).into_owned()
}

/// # Safety
/// The slot holds a string or a number, and does not change during `'v`.
#[inline]
unsafe fn bytes_of<'v>(thread: *mut lua_State, slot: c_int) -> &'v [u8] {
    let mut len = 0;
    // SAFETY: see above.
    unsafe {
        let start = ffi::lua_tolstring(thread, slot, &raw mut len);
        std::slice::from_raw_parts(start.cast(), len)
    }
}

/// # Safety
/// `text` is null or a C string.
unsafe fn text_at(text: *const c_char) -> Option<String> {
    // SAFETY: see above.
    (!text.is_null()).then(|| message_of(unsafe { CStr::from_ptr(text) }.to_bytes()))
}

/// Text on its way to the parser.
struct Source<'s> {
    run: &'s Run,
    piece: &'s [u8],
    rest: &'s [u8],
}

/// Gives the parser its next piece. If the run is stopped, the text ends early.
///
/// # Safety
/// `data` is a `Source`, and `len` can be written.
unsafe extern "C-unwind" fn read_source(_: *mut lua_State, data: *mut c_void, len: *mut usize) -> *const c_char {
    // SAFETY: see above.
    let (source, len) = unsafe { (&mut *data.cast::<Source<'_>>(), &mut *len) };
    let piece = source.piece;
    (source.piece, source.rest) = source.rest.split_at(source.rest.len().min(PIECE_BYTES));
    source.run.shared.is_in_lua.set(false);
    let goes_on = source.run.spend(piece.len() * PARSER_STEPS_PER_BYTE).is_ok();
    source.run.shared.is_in_lua.set(true);
    *len = piece.len();
    if goes_on { piece.as_ptr().cast() } else { null() }
}
