//! What a running script needs from outside Lua: time, commands and a log.

use super::json;
use super::random::Random;
use super::register::Registered;
use ringkv_command::db::{Done, NOT_FOR_SCRIPTS};
use ringkv_command::table::CommandSpec;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::cell::Cell;

/// Work that a script has done since it last paid.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
    /// In the unit of `Db::work`, about a microsecond. It includes the instructions.
    pub cost: u32,
    /// Instructions of Lua.
    pub instructions: u32,
}

/// The owner of one run: a command, the loader of a library, or a merge.
pub(crate) trait Host {
    /// Takes the payment for work. The script may be suspended in here.
    ///
    /// # Errors
    /// The script has to end. It cannot catch this error.
    fn pay(&mut self, work: Work) -> Done;

    /// Runs a command for `redis.call`.
    ///
    /// # Errors
    /// As the command.
    fn command(&mut self, _args: Args<'_>, _answer: &mut Answer<'_>) -> Done {
        Err(NOT_FOR_SCRIPTS.into())
    }

    /// Whether the script's user may run a command.
    fn allows(&mut self, _row: &'static CommandSpec, _args: Args<'_>) -> bool {
        false
    }

    fn log(&mut self, _line: &[u8]) {}

    /// Takes a function of a library.
    ///
    /// # Errors
    /// The reason why it is refused.
    fn register(&mut self, _function: Registered) -> Result<(), &'static str> {
        Err("redis.register_function can only be called on FUNCTION LOAD command")
    }
}

/// The host of work that is known to end, such as setting up the globals.
pub(crate) struct Unlimited;

impl Host for Unlimited {
    fn pay(&mut self, _: Work) -> Done {
        Ok(())
    }
}

/// What library functions remember between calls. Each run has its own, so no script finds the settings of another.
#[derive(Default)]
pub(crate) struct Locals {
    pub json: Cell<json::Settings>,
    pub random: Cell<Random>,
    /// Set by `redis.setresp`.
    pub is_resp3: Cell<bool>,
    /// The words and the answer of the last command, kept for their memory.
    pub scratch: Cell<(OwnedArgs, Vec<u8>)>,
}
