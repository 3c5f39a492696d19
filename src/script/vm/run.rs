//! One run in a Lua state: its host, its meter, and whether it has been stopped.

use super::heap::LARGE_BYTES;
use super::meter::{BYTES_PER_STEP, Meter};
use super::{Error, Shared};
use crate::host::{Host, Locals};
use mlua_sys::{self as ffi, lua_State};
use ringkv_command::db::CommandError;
use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::ptr::{NonNull, null, null_mut};
use std::rc::Rc;

/// Steps of one access to a table through the C interface.
const ACCESS_STEPS: usize = 2;

/// See the module.
pub(crate) struct Run {
    pub(super) shared: Rc<Shared>,
    /// Empty while the host works.
    host: Cell<Option<NonNull<dyn Host>>>,
    pub meter: Meter,
    pub locals: Locals,
    stop: RefCell<Option<CommandError>>,
    pub place: Cell<Option<String>>,
    has_collected: Cell<bool>,
}

impl Run {
    /// # Safety
    /// The run must be dropped before the borrow of `host` ends.
    pub(super) unsafe fn new(shared: Rc<Shared>, host: &mut dyn Host) -> Run {
        // SAFETY: only the lifetime changes, and the caller vouches for it.
        let host = unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host>>(NonNull::from(host)) };
        Run {
            shared,
            host: Cell::new(Some(host)),
            meter: Meter::new(),
            locals: Locals::default(),
            stop: RefCell::default(),
            place: Cell::default(),
            has_collected: Cell::new(false),
        }
    }

    /// Makes this the current run, and frees what earlier runs have left.
    ///
    /// # Safety
    /// `thread` is an idle thread of the state. The run is not moved afterwards.
    pub(crate) unsafe fn begin(&self, thread: *mut lua_State) {
        let shared = &self.shared;
        shared.run.set(self);
        let mut places = shared.places.borrow_mut();
        while let Some(place) = places.dropped.pop() {
            // SAFETY: an idle thread has room for a value. The place exists, so nothing is allocated.
            unsafe {
                ffi::lua_pushboolean(thread, 0);
                ffi::lua_rawseti_(thread, ffi::LUA_REGISTRYINDEX, place);
            }
            places.free.push(place);
        }
        // SAFETY: the thread is alive.
        unsafe {
            if shared.heap.is_collection_due() {
                self.collect(thread);
                self.has_collected.set(false);
            }
            shared.thread.set(thread);
            self.set_hook(thread);
        }
    }

    /// Lets the host work. It may suspend this run, and other runs may use the state meanwhile.
    pub(crate) fn with_host<R>(&self, work: impl FnOnce(&mut dyn Host) -> R) -> R {
        let mut host = self.host.take().expect("a host does not call back into its run");
        let thread = self.shared.thread.replace(null_mut());
        self.shared.run.set(null());
        // SAFETY: the host outlives the run. The pointer was taken out, so there is no second reference.
        let result = work(unsafe { host.as_mut() });
        self.shared.run.set(self);
        self.shared.thread.set(thread);
        self.host.set(Some(host));
        result
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<(), Error> {
        if self.meter.count(steps, steps) { self.check() } else { Ok(()) }
    }

    /// Counts an operation that is nearly always quick, but may have to walk a whole table or string.
    #[inline]
    pub(crate) fn tick(&self) -> Result<(), Error> {
        let steps_max = ACCESS_STEPS * (self.shared.heap.largest_bytes() / LARGE_BYTES);
        if self.meter.count(ACCESS_STEPS, steps_max) { self.check() } else { Ok(()) }
    }

    /// Pays the host, if enough is due.
    #[cold]
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.is_stopped() {
            return Err(Error::Stopped);
        }
        self.meter.count(self.shared.heap.unpaid.take() / BYTES_PER_STEP, 0);
        let Some(work) = self.meter.check() else { return Ok(()) };
        let paid = self.with_host(|host| host.pay(work));
        self.meter.paid();
        paid.map_err(|stop| self.stop(stop))
    }

    /// Ends the run, whatever the script catches.
    pub(crate) fn stop(&self, stop: CommandError) -> Error {
        self.stop.borrow_mut().get_or_insert(stop);
        self.meter.exhaust();
        Error::Stopped
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.borrow().is_some()
    }

    pub(crate) fn take_stop(&self) -> Option<CommandError> {
        self.stop.take()
    }

    /// The work of the hook. Returns whether the script goes on.
    ///
    /// # Safety
    /// `thread` is the running thread.
    pub(crate) unsafe fn after_instructions(&self, thread: *mut lua_State) -> bool {
        // SAFETY: the thread is alive, and a hook may collect garbage.
        unsafe {
            self.meter.count_instructions(ffi::lua_gethookcount(thread) as usize);
            if self.shared.heap.is_collection_due() {
                self.collect(thread);
            }
            let goes_on = self.check().is_ok();
            self.set_hook(thread);
            goes_on
        }
    }

    /// Continues on another coroutine. Each counts its own instructions, with an interval that may be too long by now.
    ///
    /// # Safety
    /// `thread` stays alive until the next switch.
    pub(crate) unsafe fn switch_to(&self, thread: *mut lua_State) {
        self.shared.thread.set(thread);
        // SAFETY: the thread is alive.
        unsafe {
            if ffi::lua_gethookcount(thread) > self.interval() {
                self.set_hook(thread);
            }
        }
    }

    fn interval(&self) -> c_int {
        self.meter.interval(self.shared.heap.largest_bytes()) as c_int
    }

    /// # Safety
    /// `thread` is alive.
    unsafe fn set_hook(&self, thread: *mut lua_State) {
        // SAFETY: see above.
        unsafe { ffi::lua_sethook(thread, Some(super::hook), ffi::LUA_MASKCOUNT, self.interval()) };
    }

    /// Collects all garbage.
    ///
    /// # Safety
    /// `thread` is alive, and Lua itself does not run.
    pub(crate) unsafe fn collect(&self, thread: *mut lua_State) {
        self.meter.count(self.shared.heap.used.get() / BYTES_PER_STEP, 0);
        // SAFETY: there are no finalizers and the allocator refuses nothing, so no error is raised.
        unsafe { ffi::lua_gc(thread, ffi::LUA_GCCOLLECT, 0) };
        self.shared.heap.plan_collection();
        self.has_collected.set(true);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.shared.run.set(null());
        self.shared.thread.set(null_mut());
        self.shared.heap.unpaid.set(0);
        if self.has_collected.get() {
            self.shared.heap.expect_garbage();
        }
    }
}
