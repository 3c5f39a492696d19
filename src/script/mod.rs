//! Lua scripts, as EVAL and FCALL run them: Lua 5.1 with the libraries that Redis gives a script.
//!
//! A script is one command. It sees the database as a command does, its writes are gathered and stored at once, and if it needs what is
//! only on disk it runs again from the start. One that takes long does so in slices, and may be ended: then nothing of it has happened.
//!
//! Scripts have no files and no network, and their memory is bounded. `machine` is a Lua with all that they find, `prelude.lua` is the part
//! of that which is Lua itself, `call` carries out their commands, and `library` has functions.

mod api;
mod bits;
mod call;
mod flags;
mod given;
mod json;
mod lent;
pub mod library;
mod machine;
pub mod merge;
mod msgpack;
mod packed;
#[cfg(test)]
mod tests;
mod values;

use crate::base::checksum::hash64;
use crate::command::db::{Db, Done, Stop};
use crate::wire::resp::{Answer, Args};
use call::Rights;
use flags::Flags;
use library::{Change, Libraries};
use machine::{Call, Machine};
use mlua::Function;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Scripts that EVAL has brought and that are kept, as in Redis: who asks by name gets an error for others, and sends the text again.
const EVALS_MAX: usize = 500;
/// All scripts together. Compiled, they take several times as much of what scripts may hold.
const TEXT_BYTES_MAX: usize = 8 * 1024 * 1024;
const SCRIPT_BYTES_MAX: usize = 1024 * 1024;
const HASH_BYTES: usize = 20;

pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The SHA-1 of a script's text.
type Hash = [u8; HASH_BYTES];

struct Script {
    hash: Hash,
    name: String,
    text: Arc<[u8]>,
    /// None: it has no first line that says some, so old rules hold.
    flags: Option<Flags>,
    function: Function,
    /// See `REACHING`.
    is_plain: bool,
    /// SCRIPT LOAD has brought it, so it stays.
    is_loaded: Cell<bool>,
    /// When it ran last, in runs of all scripts.
    last: Cell<u64>,
}

#[derive(Default)]
struct Known {
    by_hash: BTreeMap<Hash, Rc<Script>>,
    /// By a quicker hash, for EVAL.
    by_text: BTreeMap<u64, Rc<Script>>,
    bytes: usize,
    /// Scripts that have come, gone or were loaded since `take_changes`. None: nobody asks.
    changed: Option<BTreeSet<Hash>>,
}

impl Known {
    fn note(&mut self, hash: Hash) {
        self.changed.iter_mut().for_each(|changed| _ = changed.insert(hash));
    }

    fn add(&mut self, script: &Rc<Script>) {
        self.note(script.hash);
        self.bytes += script.text.len();
        self.by_hash.insert(script.hash, script.clone());
        self.by_text.insert(hash64(&script.text), script.clone());
    }

    fn remove(&mut self, script: &Script) {
        self.note(script.hash);
        self.bytes -= script.text.len();
        self.by_hash.remove(&script.hash);
        self.by_text.remove(&hash64(&script.text));
    }

    /// Of those that EVAL has brought, the one that was not used for longest, and how many there are.
    fn oldest(&self) -> (Option<Rc<Script>>, usize) {
        let evals = self.by_hash.values().filter(|script| !script.is_loaded.get());
        (evals.clone().min_by_key(|script| script.last.get()).cloned(), evals.count())
    }
}

/// The scripts of a core, and the machine that runs them.
pub struct Scripts {
    machine: Machine,
    known: RefCell<Known>,
    runs: Cell<u64>,
    evicted: Cell<u64>,
    /// None: the core that has them was not asked yet.
    libraries: RefCell<Option<Rc<Libraries>>>,
}

/// What came of a script, for the other cores.
pub type News = Option<Arc<[u8]>>;

/// A script without these words cannot reach `table.insert`, nor change the environment of a function: it leaves nothing behind that has to
/// go.
const REACHING: [&[u8]; 4] = [b"table", b"_G", b"fenv", b"load"];

fn is_plain(text: &[u8]) -> bool {
    REACHING.iter().all(|word| text.windows(word.len()).all(|found| found != *word))
}

impl Scripts {
    /// `version`: of Redis, as scripts see it.
    ///
    /// # Errors
    /// There is no memory for it.
    pub fn new(version: &str) -> Result<Scripts, Stop> {
        let machine = Machine::new(version).map_err(|error| Stop::from(format!("ERR {}", given::text_of(&error))))?;
        Ok(Scripts { machine, known: RefCell::default(), runs: Cell::new(0), evicted: Cell::new(0), libraries: RefCell::default() })
    }

    /// Keeps a script, as SCRIPT LOAD does: its name.
    ///
    /// # Errors
    /// It is no Lua, or there are too many.
    pub fn load(&self, text: &[u8]) -> Result<String, Stop> {
        self.learn(text, true)
    }

    /// The same of one that may have come with EVAL.
    ///
    /// # Errors
    /// As `load`.
    pub fn learn(&self, text: &[u8], is_loaded: bool) -> Result<String, Stop> {
        let script = self.script(text)?.0;
        if is_loaded && !script.is_loaded.replace(true) {
            self.known.borrow_mut().note(script.hash);
        }
        Ok(script.name.clone())
    }

    /// The script of a text, and whether it is new.
    fn script(&self, text: &[u8]) -> Result<(Rc<Script>, bool), Stop> {
        if let Some(known) = self.known.borrow().by_text.get(&hash64(text)).filter(|script| script.text[..] == *text) {
            return Ok((known.clone(), false));
        }
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(format!("ERR a script has at most {SCRIPT_BYTES_MAX} bytes").into());
        }
        let (flags, skipped) = flags::of_script(text)?;
        let compiled = self.machine.compile(&text[skipped..], false);
        let function = compiled.map_err(|why| Stop::from(format!("ERR Error compiling script (new function): {why}")))?;
        let (hash, mut known) = (sha1_smol::Sha1::from(text).digest(), self.known.borrow_mut());
        loop {
            let (oldest, evals) = known.oldest();
            if evals < EVALS_MAX && known.bytes + text.len() <= TEXT_BYTES_MAX {
                break;
            }
            let Some(oldest) = oldest else {
                return Err(format!("ERR all scripts together have at most {} MiB: SCRIPT FLUSH forgets them", TEXT_BYTES_MAX >> 20).into());
            };
            known.remove(&oldest);
            self.evicted.set(self.evicted.get() + 1);
        }
        let script = Rc::new(Script {
            hash: hash.bytes(),
            name: hash.to_string(),
            text: text.into(),
            flags,
            function,
            is_plain: is_plain(text),
            is_loaded: Cell::new(false),
            last: Cell::new(self.runs.get()),
        });
        known.add(&script);
        Ok((script, true))
    }

    fn find(&self, name: &[u8]) -> Option<Rc<Script>> {
        self.known.borrow().by_hash.get(&hash_of(name)?).cloned()
    }

    /// The text of a script, by its name.
    pub fn text_of(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        self.find(name).map(|script| script.text.clone())
    }

    pub fn has(&self, name: &[u8]) -> bool {
        self.find(name).is_some()
    }

    pub fn forget(&self) {
        let mut known = self.known.borrow_mut();
        std::mem::take(&mut known.by_hash).values().for_each(|script| known.remove(script));
    }

    /// From now on `take_changes` tells of changes.
    pub fn note_changes(&self) {
        self.known.borrow_mut().changed.get_or_insert_default();
    }

    /// Shows each script that has changed, until `take` says no: its hash, and if it is known, its text and whether it was loaded.
    pub fn take_changes(&self, mut take: impl FnMut(&[u8], Option<(&[u8], bool)>) -> bool) {
        let Known { by_hash, changed: Some(changed), .. } = &mut *self.known.borrow_mut() else { return };
        while changed.first().is_some_and(|hash| take(hash, by_hash.get(hash).map(|script| (&*script.text, script.is_loaded.get())))) {
            changed.pop_first();
        }
    }

    /// Scripts that are known, and those that had to go.
    pub fn counts(&self) -> (usize, u64) {
        (self.known.borrow().by_hash.len(), self.evicted.get())
    }

    /// EVAL, EVALSHA, FCALL and their read-only forms. `args`: of the whole command.
    ///
    /// # Errors
    /// As any command.
    pub fn run(&self, db: &mut Db<'_>, args: Args<'_>, answer: &mut Answer<'_>) -> Result<News, Stop> {
        let word = args[0].to_ascii_lowercase();
        let (reads_only, word) = word.strip_suffix(b"_ro").map_or((false, &word[..]), |word| (true, word));
        if word == b"fcall" {
            return self.call(db, args, reads_only, answer).map(|()| None);
        }
        let keys = count_of_keys(args, crate::command::strings::integer(&args[2])?)?;
        let (script, is_new) = if word == b"evalsha" { (self.find(&args[1]).ok_or(NO_SCRIPT)?, false) } else { self.script(&args[1])? };
        self.runs.set(self.runs.get() + 1);
        script.last.set(self.runs.get());
        let rights = Rights::new(script.flags, reads_only, db.is_full())?;
        let call = Call {
            function: &script.function,
            name: &script.name,
            keys: args.from(3).first(keys),
            args: args.from(3 + keys),
            is_function: false,
            is_plain: script.is_plain,
        };
        self.machine.run(db, &call, rights, answer)?;
        Ok(is_new.then(|| script.text.clone()))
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
        let count = crate::wire::number::parse_i64(&args[2]).ok_or("ERR Bad number of keys provided")?;
        let keys = count_of_keys(args, count)?;
        let rights = Rights::new(Some(function.flags), reads_only, db.is_full())?;
        let call = Call {
            function: &function.function,
            name: &function.name,
            keys: args.from(3).first(keys),
            args: args.from(3 + keys),
            is_function: true,
            is_plain: false,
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

    /// Takes over the libraries that another core has.
    pub fn adopt(&self, codes: &[Arc<[u8]>]) {
        self.set_libraries(self.libraries().unwrap_or_default().adopt(&self.machine, codes));
    }
}

fn count_of_keys(args: Args<'_>, count: i64) -> Result<usize, Stop> {
    if count > (args.len() - 3) as i64 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative".into())
}

/// The name of a script: 40 digits in any case.
fn hash_of(name: &[u8]) -> Option<Hash> {
    let digits: &[u8; 2 * HASH_BYTES] = name.try_into().ok()?;
    let mut hash = Hash::default();
    for (byte, pair) in hash.iter_mut().zip(digits.chunks(2)) {
        let digit = |at: usize| (pair[at] as char).to_digit(16);
        *byte = (digit(0)? << 4 | digit(1)?) as u8;
    }
    Some(hash)
}

fn name_of(text: &[u8]) -> String {
    sha1_smol::Sha1::from(text).digest().to_string()
}
