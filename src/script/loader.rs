//! The host of `SCRIPT LOAD` and `FUNCTION LOAD`. These commands cannot pause, so their work has a limit instead.

use super::host::{Host, Work};
use super::register::Registered;
use ringkv_command::db::Done;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Half a second, or 50 million steps.
const COST_MAX: u64 = 500_000;
/// The parser gets one more microsecond for this many bytes of text.
const BYTES_PER_COST: u64 = 8;
/// No payment counts for more, so a single stall of the machine fails no load.
const PAYMENT_MAX: u32 = 200_000;
/// What the registered functions of all libraries may take outside Lua.
pub(crate) const REGISTERED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The entries of one function in the maps of its library and of the core.
const FUNCTION_BYTES: usize = 200;

/// See the module.
pub(crate) struct Loader {
    cost_left: u64,
    timeout: &'static str,
    /// The functions of the library that is being loaded, and the memory that they take.
    pub functions: BTreeMap<String, Rc<Registered>>,
    pub registered_bytes: usize,
}

impl Loader {
    /// A loader for `text_bytes` of code. `timeout` is its error at the limit.
    pub(crate) fn new(text_bytes: usize, timeout: &'static str) -> Loader {
        Loader { cost_left: COST_MAX + text_bytes as u64 / BYTES_PER_COST, timeout, functions: BTreeMap::new(), registered_bytes: 0 }
    }

    /// A loader for libraries that were accepted before. Their code sees no clock and no data, so it ends as it did then.
    pub(crate) fn unlimited() -> Loader {
        Loader { cost_left: u64::MAX, ..Loader::new(0, "") }
    }
}

impl Host for Loader {
    fn pay(&mut self, work: Work) -> Done {
        self.cost_left = self.cost_left.checked_sub(work.cost.min(PAYMENT_MAX).into()).ok_or(self.timeout)?;
        Ok(())
    }

    fn register(&mut self, function: Registered) -> Result<(), &'static str> {
        if self.functions.contains_key(&function.name) {
            return Err("Function already exists in the library");
        }
        self.registered_bytes += FUNCTION_BYTES + 3 * function.name.len() + function.description.as_ref().map_or(0, String::len);
        if self.registered_bytes > REGISTERED_BYTES_MAX {
            return Err("the library registers too many functions");
        }
        self.functions.insert(function.name.clone(), Rc::new(function));
        Ok(())
    }
}
