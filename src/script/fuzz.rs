//! What the fuzzer calls (`fuzz/`), and every check for a small budget (`tests/library/fuzz_budget.rs`).
//!
//! Each target is a function of `fuzz.lua`. It compares our library functions with Lua's own, or checks a round trip. The state has little
//! memory and a small budget of work, so that inputs also reach both limits.

use super::globals::{add_natives, push_guarded};
use super::host::{Host, Unlimited, Work};
use super::readonly::push_clone;
use super::values::put_result;
use super::vm::{Cause, Error, Reference, Stack, Vm};
use super::{bits, msgpack, packed};
use ringkv_command::db::Done;
use ringkv_wire::resp::Answer;

const TARGETS: &str = include_str!("fuzz.lua");
const MEMORY_BYTES_MAX: usize = 4 << 20;
const COST_MAX: u32 = 500;
/// Lua's own matcher recurses for each item of a pattern.
const INPUT_BYTES_MAX: usize = 2048;

struct Budget(u32);

impl Host for Budget {
    fn pay(&mut self, work: Work) -> Done {
        self.0 = self.0.checked_sub(work.cost).ok_or("the budget is used up")?;
        Ok(())
    }
}

thread_local! {
    /// A state, and the table of the targets in it.
    static STATE: (Vm, Reference) = {
        let vm = Vm::new(MEMORY_BYTES_MAX);
        let targets = vm.enter(&mut Unlimited, load_targets).expect("the targets compile");
        (vm, targets)
    };
}

fn load_targets(stack: &mut Stack<'_>) -> Result<Reference, Error> {
    let (globals, originals) = (stack.push_globals()?, stack.push_table(0, 0)?);
    for name in ["string", "table"] {
        stack.get_field(globals, name)?;
        push_clone(stack, stack.top())?;
        stack.set_field(originals, name)?;
    }
    push_guarded(stack)?;
    for (name, functions) in [("bit", bits::FUNCTIONS), ("struct", packed::FUNCTIONS), ("cmsgpack", msgpack::FUNCTIONS)] {
        let library = stack.push_table(0, 0)?;
        add_natives(stack, library, functions)?;
        stack.set_field(globals, name)?;
    }
    stack.compile(TARGETS.as_bytes(), b"=fuzz")?;
    stack.push_copy(originals)?;
    stack.call(1, Some(1))?;
    stack.reference(stack.top())
}

fn run(target: &str, bytes: &[u8]) {
    let outcome = STATE.with(|(vm, targets)| {
        vm.enter(&mut Budget(COST_MAX), |stack| {
            stack.push_reference(targets)?;
            stack.get_field(1, target)?;
            stack.push_bytes(&bytes[..bytes.len().min(INPUT_BYTES_MAX)])?;
            stack.call(1, Some(1))?;
            // Whatever a target returns can be an answer, or is refused as one.
            let _ = put_result(stack, &mut Answer { out: &mut Vec::new(), is_resp3: bytes.len().is_multiple_of(2) });
            Ok(())
        })
    });
    if let Err(failure) = outcome {
        assert!(matches!(failure.cause, Cause::Stopped(_)) || failure.text().contains("not enough memory"), "{}", failure.text());
    }
}

/// Lines for a pattern, a subject and a replacement: `find`, `match`, `gmatch` and `gsub` agree with Lua's own.
pub fn patterns(bytes: &[u8]) {
    run("patterns", bytes);
}

/// A program of calls to the other functions of `string` and `table`, and of the base library: they agree with Lua's own.
pub fn tables(bytes: &[u8]) {
    run("tables", bytes);
}

/// A text of JSON, MessagePack or `struct`: what decodes survives another round.
pub fn codecs(bytes: &[u8]) {
    run("codecs", bytes);
}
