//! A closure that is lent to Lua for the time of one script.
//!
//! mlua's scopes do the same, but make a new function of Lua each time, which the collector then has to finalize.

use mlua::{Lua, Value, Variadic};
use std::cell::Cell;
use std::ptr::NonNull;

pub type Closure<'a> = dyn FnMut(&Lua, Variadic<Value>) -> mlua::Result<Value> + 'a;

/// The closure, while it is lent and does not run.
#[derive(Default)]
pub struct Lent(Cell<Option<NonNull<Closure<'static>>>>);

/// Ends a loan, also when its stack is unwound.
struct Loan<'l>(&'l Lent);

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.0.set(None);
    }
}

impl Lent {
    /// `call` reaches the closure while `during` runs.
    pub fn lend<R>(&self, closure: &mut Closure<'_>, during: impl FnOnce() -> R) -> R {
        // SAFETY: only the lifetime changes. `Loan` takes the pointer away before the borrow of `closure` ends.
        let pointer = unsafe { std::mem::transmute::<NonNull<Closure<'_>>, NonNull<Closure<'static>>>(NonNull::from(closure)) };
        self.0.set(Some(pointer));
        let _loan = Loan(self);
        during()
    }

    /// # Errors
    /// Those of the closure; none is lent, or it runs already.
    pub fn call(&self, lua: &Lua, words: Variadic<Value>) -> mlua::Result<Value> {
        let mut pointer = self.0.take().ok_or(mlua::Error::CallbackDestructed)?;
        // SAFETY: a pointer is here only within `lend`, which borrows the closure alone. It is taken out for the call, so there is no
        // second reference. A script is suspended only within this call, so that `lend` is on this stack and ends after the call.
        let given = unsafe { pointer.as_mut() }(lua, words);
        self.0.set(Some(pointer));
        given
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closure_is_reached_only_while_it_is_lent_and_does_not_run() {
        let (lua, lent, mut calls) = (Lua::new(), Lent::default(), 0);
        let mut count = |lua: &Lua, _| {
            calls += 1;
            Ok(Value::Boolean(lent.call(lua, Variadic::new()).is_err()))
        };
        let given = lent.lend(&mut count, || [(); 2].map(|()| lent.call(&lua, Variadic::new()).ok()));
        assert_eq!(given, [Some(Value::Boolean(true)), Some(Value::Boolean(true))]);
        assert!(lent.call(&lua, Variadic::new()).is_err());
        assert_eq!(calls, 2);
    }
}
