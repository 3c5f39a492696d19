//! Lua scripts, as EVAL and FCALL run them: Lua 5.1 with the libraries that Redis gives a script.
//!
//! A script runs as one command. It reads the database through a `Db`, and its writes are buffered and stored together. If it needs a key
//! that is only on disk, it runs again from the start. A slow script runs in slices and can be killed; then none of its writes is stored.
//!
//! Scripts have no access to files or the network. Their memory is bounded, and all their work is counted, even inside library functions.
//! `docs/reference/lua.md` is the manual.
//!
//! The main types are:
//!
//! - [`Scripts`]: the scripts and functions of one core, and the Lua machine that runs them.
//! - [`library::Libraries`]: a set of function libraries.
//! - [`library::Change`]: a change to that set, such as FUNCTION LOAD.
//!
//! Each core calls `Scripts::new` once. `Scripts::load` serves SCRIPT LOAD, and `Scripts::run` serves EVAL, EVALSHA and FCALL. `run`
//! returns the text of a new script, which the caller passes on to the other cores. To change the libraries, the caller computes the new
//! set with `Scripts::changed`, stores it, and calls `Scripts::set_libraries`.
//!
//! This crate is internal to ringkv and has no stable API.
//!
//! | modules | contents |
//! | --- | --- |
//! | `vm` | Lua behind a safe interface; its memory limit; the meter that counts work |
//! | `machine`, `known`, `library`, `merge` | a core's Lua state; the script cache; libraries of functions; merge functions |
//! | `host`, `call`, `loader` | charging a script's work, and running its commands |
//! | `globals`, `readonly` | what scripts can reach, and why they cannot change it |
//! | `basics`, `strings`, `pattern`, `tables`, `random` | replacements and guards for Lua's own libraries |
//! | `api`, `register`, `values`, `json`, `msgpack`, `packed`, `bits` | `redis`, `cjson`, `cmsgpack`, `struct` and `bit` |

mod api;
mod arguments;
mod basics;
mod bits;
mod call;
mod flags;
pub mod fuzz;
mod globals;
mod host;
mod json;
mod known;
pub mod library;
#[cfg(test)]
mod limit_tests;
mod loader;
mod machine;
pub mod merge;
mod msgpack;
mod packed;
mod pattern;
mod random;
mod readonly;
mod register;
mod strings;
mod tables;
#[cfg(test)]
mod tests;
mod values;
mod vm;

use call::Rights;
pub use call::{NO_WRITE_FLAG, NO_WRITES};
use host::Host;
use known::{Known, Script};
use library::{Change, Libraries};
use loader::Loader;
use machine::{Call, Compiled, MEMORY_BYTES_MAX, Machine};
use ringkv_command::db::{CommandError, Db, Done};
use ringkv_wire::resp::{Answer, Args};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use vm::Cause;

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const TOO_SLOW_TO_COMPILE: &str = "ERR Error compiling script (new function): the parser takes too long";

/// The scripts of a core, and the machine that runs them.
pub struct Scripts {
    machine: Machine,
    known: RefCell<Known>,
    /// None: the core that has them was not asked yet.
    libraries: RefCell<Option<Rc<Libraries>>>,
}

/// What came of a script, for the other cores.
pub type News = Option<Arc<[u8]>>;

impl Scripts {
    /// `version`: of Redis, as scripts see it.
    ///
    /// # Errors
    /// There is no memory for it.
    pub fn new(version: &str) -> Result<Scripts, CommandError> {
        Scripts::with_memory(version, MEMORY_BYTES_MAX)
    }

    fn with_memory(version: &str, memory_bytes_max: usize) -> Result<Scripts, CommandError> {
        let machine = Machine::new(version, memory_bytes_max).map_err(|failure| failure.reply())?;
        Ok(Scripts { machine, known: RefCell::default(), libraries: RefCell::default() })
    }

    /// Keeps a script, as SCRIPT LOAD does: its name.
    ///
    /// # Errors
    /// It is no Lua, or there are too many.
    pub fn load(&self, text: &[u8]) -> Result<String, CommandError> {
        self.learn(text, true)
    }

    /// The same of one that may have come with EVAL.
    ///
    /// # Errors
    /// As `load`.
    pub fn learn(&self, text: &[u8], is_loaded: bool) -> Result<String, CommandError> {
        let known = self.known.borrow().by_text(text);
        let script = match known {
            Some(script) => script,
            None => self.add_new(&mut Loader::new(text.len(), TOO_SLOW_TO_COMPILE), text)?,
        };
        Ok(self.known.borrow_mut().add(script, is_loaded)?.name.clone())
    }

    /// Keeps a script that another core or an earlier leader has accepted. It is compiled when it first runs.
    ///
    /// # Errors
    /// There are too many.
    pub fn restore(&self, text: &[u8], is_loaded: bool) -> Done {
        self.known.borrow_mut().add(Script::new(text)?, is_loaded).map(drop)
    }

    /// Compiles a script and keeps it.
    fn add_new(&self, host: &mut dyn Host, text: &[u8]) -> Result<Rc<Script>, CommandError> {
        let script = Script::new(text)?;
        let compiled = self.compile(host, &script)?;
        let mut known = self.known.borrow_mut();
        let script = known.add(script, false)?;
        known.keep_compiled(&script, compiled);
        Ok(script)
    }

    /// The host may pause, and other commands may change the known scripts meanwhile.
    fn compile(&self, host: &mut dyn Host, script: &Script) -> Result<Compiled, CommandError> {
        self.machine.compile(host, script.code()).map_err(|failure| match failure.cause {
            Cause::Stopped(stop) => stop,
            _ => format!("ERR Error compiling script (new function): {}", failure.text()).into(),
        })
    }

    /// The text of a script, by its name.
    pub fn text_of(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        self.known.borrow().by_name(name).map(|script| script.text.clone())
    }

    pub fn has(&self, name: &[u8]) -> bool {
        self.known.borrow().by_name(name).is_some()
    }

    pub fn forget(&self) {
        self.known.borrow_mut().clear();
    }

    /// From now on `take_changes` tells of changes.
    pub fn note_changes(&self) {
        self.known.borrow_mut().note_changes();
    }

    /// Shows each script that has changed, until `take` says no: its hash, and if it is known, its text and whether it was loaded.
    pub fn take_changes(&self, take: impl FnMut(&[u8], Option<(&[u8], bool)>) -> bool) {
        self.known.borrow_mut().take_changes(take);
    }

    /// Scripts that are known, and those that had to go.
    #[cfg(test)]
    fn counts(&self) -> (usize, u64) {
        self.known.borrow().counts()
    }

    /// EVAL, EVALSHA, FCALL and their read-only forms. `args`: of the whole command.
    ///
    /// # Errors
    /// As any command.
    pub fn run(&self, db: &mut Db<'_>, args: Args<'_>, answer: &mut Answer<'_>) -> Result<News, CommandError> {
        let word = args[0].to_ascii_lowercase();
        let (reads_only, word) = word.strip_suffix(b"_ro").map_or((false, &word[..]), |word| (true, word));
        if word == b"fcall" {
            return self.call(db, args, reads_only, answer).map(|()| None);
        }
        let keys = count_of_keys(args, ringkv_command::strings::integer(&args[2])?)?;
        let script = if word == b"evalsha" { self.known.borrow().by_name(&args[1]).ok_or(NO_SCRIPT)? } else { self.of_text(db, &args[1])? };
        self.known.borrow_mut().count_run(&script);
        let rights = Rights::new(script.flags, reads_only, db)?;
        let function = match script.function() {
            Some(function) => function,
            None => {
                let compiled = self.compile(db, &script)?;
                self.known.borrow_mut().keep_compiled(&script, compiled)
            }
        };
        let call =
            Call { function: &function, name: &script.name, keys: args.from(3).first(keys), args: args.from(3 + keys), is_function: false };
        self.machine.run(db, &call, rights, answer)?;
        Ok(script.is_news.take().then(|| script.text.clone()))
    }

    /// The script of an EVAL.
    fn of_text(&self, db: &mut Db<'_>, text: &[u8]) -> Result<Rc<Script>, CommandError> {
        if let Some(script) = self.known.borrow().by_text(text) {
            return Ok(script);
        }
        let script = self.add_new(db, text)?;
        script.is_news.set(true);
        Ok(script)
    }

    fn call(&self, db: &mut Db<'_>, args: Args<'_>, reads_only: bool, answer: &mut Answer<'_>) -> Done {
        let libraries = loop {
            match self.libraries() {
                Some(known) => break known,
                None => {
                    db.want_libraries();
                    db.load()?;
                }
            }
        };
        let function = std::str::from_utf8(&args[1]).ok().and_then(|name| libraries.function(name)).ok_or("ERR Function not found")?;
        let count = ringkv_wire::number::parse_i64(&args[2]).ok_or("ERR Bad number of keys provided")?;
        let keys = count_of_keys(args, count)?;
        let rights = Rights::new(Some(function.flags), reads_only, db)?;
        let call = Call {
            function: &function.function,
            name: &function.name,
            keys: args.from(3).first(keys),
            args: args.from(3 + keys),
            is_function: true,
        };
        self.machine.run(db, &call, rights, answer)
    }

    /// None: nobody has asked for them yet.
    pub fn libraries(&self) -> Option<Rc<Libraries>> {
        self.libraries.borrow().clone()
    }

    /// What a change would make of the libraries, and the name of the one that it loads.
    ///
    /// # Errors
    /// In the words of Redis.
    pub fn changed(&self, change: &Change<'_>) -> Result<(Libraries, Option<String>), String> {
        self.libraries().unwrap_or_default().with(&self.machine, change)
    }

    pub fn set_libraries(&self, libraries: Libraries) {
        *self.libraries.borrow_mut() = Some(Rc::new(libraries));
    }

    /// They must be fetched again before the next call.
    pub fn forget_libraries(&self) {
        self.libraries.take();
    }

    /// The texts of all scripts, each with whether SCRIPT LOAD has brought it.
    pub fn texts(&self) -> Vec<(Arc<[u8]>, bool)> {
        self.known.borrow().texts()
    }

    /// Takes over the libraries that another core has.
    pub fn adopt(&self, codes: &[Arc<[u8]>]) {
        self.set_libraries(self.libraries().unwrap_or_default().adopt(&self.machine, codes));
    }
}

fn count_of_keys(args: Args<'_>, count: i64) -> Result<usize, CommandError> {
    if count > (args.len() - 3) as i64 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative".into())
}
