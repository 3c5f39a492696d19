//! Lua functions that merge siblings. Each run has a Lua of its own, without clock or random numbers, so the result depends on the values
//! alone. It finds `KEY`, `VALUES` and `cjson`, and returns a string.

use super::globals::{push_guarded, push_selection};
use super::host::{Host, Work};
use super::vm::{Error, Failure, Stack, Vm};
use ringkv_command::db::Done;

const MEMORY_BYTES_MAX: usize = 16 << 20;
/// About ten milliseconds, in which the core does nothing else.
const INSTRUCTIONS_MAX: u32 = 1_000_000;
/// All work, that of library functions included: 20 million steps or 200 ms.
const COST_MAX: u32 = 200_000;
/// No payment counts for more, so a single stall of the machine fails no merge.
const PAYMENT_MAX: u32 = COST_MAX / 2;
/// All else is taken away: it could load code or reach outside.
const GLOBALS: &str = "assert cjson error ipairs math next pairs rawequal select string table tonumber tostring type unpack";

/// A merge cannot pause, so its work has a limit.
#[derive(Default)]
struct Limit(Work);

impl Host for Limit {
    fn pay(&mut self, work: Work) -> Done {
        self.0.instructions += work.instructions;
        self.0.cost += work.cost.min(PAYMENT_MAX);
        if self.0.instructions > INSTRUCTIONS_MAX {
            return Err("the function takes more than a million steps".into());
        }
        if self.0.cost > COST_MAX {
            return Err("the function takes too long".into());
        }
        Ok(())
    }
}

fn compile(stack: &mut Stack<'_>, text: &[u8]) -> Result<(), Error> {
    stack.compile(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text), b"=merge")
}

fn first_line(failure: Failure) -> String {
    failure.text().lines().next().unwrap_or_default().to_owned()
}

/// # Errors
/// The text is no Lua.
pub fn check(text: &[u8]) -> Result<(), String> {
    Vm::new(MEMORY_BYTES_MAX).enter(&mut Limit::default(), |stack| compile(stack, text)).map_err(first_line)
}

/// # Errors
/// What it raised, or the bound that it reached.
pub fn run(text: &[u8], key: &[u8], values: &[&[u8]]) -> Result<Vec<u8>, String> {
    let run = |stack: &mut Stack<'_>| {
        set_globals(stack, key, values)?;
        compile(stack, text)?;
        stack.call(0, Some(1))?;
        stack.text(stack.top()).map(<[u8]>::to_vec).ok_or_else(|| "the function must return a string".into())
    };
    Vm::new(MEMORY_BYTES_MAX).enter(&mut Limit::default(), run).map_err(first_line)
}

fn set_globals(stack: &mut Stack<'_>, key: &[u8], values: &[&[u8]]) -> Result<(), Error> {
    let all = push_guarded(stack)?;
    stack.get_field(all, "math")?;
    for name in ["random", "randomseed"] {
        stack.push_nil()?;
        stack.set_field(stack.top() - 1, name)?;
    }
    let globals = push_selection(stack, all, GLOBALS)?;
    stack.push_bytes(key)?;
    stack.set_field(globals, "KEY")?;
    let list = stack.push_table(values.len(), 0)?;
    for (index, value) in (1..).zip(values) {
        stack.push_bytes(value)?;
        stack.set_item(list, index)?;
    }
    stack.set_field(globals, "VALUES")?;
    stack.set_globals();
    Ok(())
}
