//! Read-only tables. Every table that two scripts can reach is one, so no script can leave anything for another.
//!
//! A read-only table is an empty proxy, whose hidden metatable forwards reads to the real table and refuses assignments. Five library
//! functions write past a metatable: `rawset`, `setmetatable`, `table.insert`, `table.remove` and `table.sort`. Each of them calls
//! `check_writable`.

use super::vm::{Error, Outcome, Stack, Value};

const READONLY: &str = "Attempt to modify a readonly table";

fn refuse(_: &mut Stack<'_>) -> Outcome {
    Err(READONLY.into())
}

/// Replaces the table on top with its proxy. `shown` is the slot of what `getmetatable` returns for it; without one, that is nil.
pub(crate) fn protect(stack: &mut Stack<'_>, shown: Option<usize>) -> Result<(), Error> {
    let (real, proxy, meta) = (stack.top(), stack.push_table(0, 0)?, stack.push_table(0, 4)?);
    stack.push_native(refuse, 0)?;
    stack.set_field(meta, "__newindex")?;
    match shown {
        Some(shown) => stack.push_copy(shown)?,
        None => stack.push_boolean(false)?,
    }
    stack.set_field(meta, "__metatable")?;
    stack.set_metatable(proxy);
    redirect(stack, proxy, real)?;
    stack.replace(real);
    Ok(())
}

/// Lets a proxy show another table.
pub(crate) fn redirect(stack: &mut Stack<'_>, proxy: usize, real: usize) -> Result<(), Error> {
    assert!(stack.push_metatable(proxy)?, "a proxy has a metatable");
    let meta = stack.top();
    stack.push_copy(real)?;
    stack.set_field(meta, "__index")?;
    stack.push_secret_key()?;
    stack.push_copy(real)?;
    stack.set(meta)?;
    stack.pop(1);
    Ok(())
}

/// Pushes the real table, if the value in a slot is a proxy. It must never reach a script.
#[inline]
pub(crate) fn push_real(stack: &mut Stack<'_>, at: usize) -> Result<bool, Error> {
    if stack.value(at) != Value::Table || !stack.push_metatable(at)? {
        return Ok(false);
    }
    let meta = stack.top();
    stack.push_secret_key()?;
    if stack.get(meta)? != Value::Table {
        stack.pop(2);
        return Ok(false);
    }
    stack.replace(meta);
    Ok(true)
}

/// # Errors
/// The value in the slot is a read-only table.
#[inline]
pub(crate) fn check_writable(stack: &mut Stack<'_>, at: usize) -> Result<(), Error> {
    if !push_real(stack, at)? {
        return Ok(());
    }
    // Redis names no line in this message.
    stack.push_bytes(READONLY.as_bytes())?;
    Err(Error::Thrown)
}

/// Pushes a new table with the entries of another. Returns its slot.
pub(crate) fn push_clone(stack: &mut Stack<'_>, table: usize) -> Result<usize, Error> {
    let clone = stack.push_table(0, 0)?;
    stack.push_nil()?;
    while stack.next_entry(table)? {
        stack.push_copy(stack.top() - 1)?;
        stack.insert(stack.top() - 1);
        stack.set(clone)?;
    }
    Ok(clone)
}
