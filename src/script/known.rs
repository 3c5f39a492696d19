//! The scripts that a core knows by their SHA-1.
//!
//! Their texts are kept outside Lua, and only those that were compiled last are in it. So 100,000 loaded scripts neither take the memory
//! of running ones nor slow the garbage collector down.

use super::flags::{self, Flags};
use super::machine::Compiled;
use super::vm::Reference;
use ringkv_base::checksum::hash64;
use ringkv_command::db::CommandError;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// Scripts that EVAL has brought and that are kept, as in Redis. A client that names an older one gets an error, and sends the text again.
pub(crate) const EVALS_MAX: usize = 500;
/// All scripts together, each with `ENTRY_BYTES`.
const BYTES_MAX: usize = 48 * 1024 * 1024;
/// The memory of a script beside its text.
const ENTRY_BYTES: usize = 256;
const SCRIPT_BYTES_MAX: usize = 1024 * 1024;
/// What compiled scripts may take in Lua, beside the newest one.
const COMPILED_BYTES_MAX: usize = 8 * 1024 * 1024;
const HASH_BYTES: usize = 20;

/// The SHA-1 of a script's text.
type Hash = [u8; HASH_BYTES];

pub(crate) struct Script {
    hash: Hash,
    pub name: String,
    pub text: Arc<[u8]>,
    /// None: it has no first line that says some, so old rules hold.
    pub flags: Option<Flags>,
    /// The length of that line.
    skipped: usize,
    function: RefCell<Option<Rc<Reference>>>,
    /// SCRIPT LOAD has brought it, so it stays.
    is_loaded: Cell<bool>,
    /// EVAL has brought it, and the other cores have not been told.
    pub is_news: Cell<bool>,
    /// When it ran last, in runs of all scripts.
    last: Cell<u64>,
}

impl Script {
    /// # Errors
    /// It is too long, or its first line is wrong.
    pub(crate) fn new(text: &[u8]) -> Result<Rc<Script>, CommandError> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(format!("ERR a script has at most {SCRIPT_BYTES_MAX} bytes").into());
        }
        let ((flags, skipped), hash) = (flags::of_script(text)?, sha1_smol::Sha1::from(text).digest());
        Ok(Rc::new(Script {
            hash: hash.bytes(),
            name: hash.to_string(),
            text: text.into(),
            flags,
            skipped,
            function: RefCell::default(),
            is_loaded: Cell::new(false),
            is_news: Cell::new(false),
            last: Cell::new(0),
        }))
    }

    /// The text without the line of flags.
    pub(crate) fn code(&self) -> &[u8] {
        &self.text[self.skipped..]
    }

    /// None: it has to be compiled.
    pub(crate) fn function(&self) -> Option<Rc<Reference>> {
        self.function.borrow().clone()
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Known {
    by_hash: BTreeMap<Hash, Rc<Script>>,
    /// By a quicker hash, for EVAL.
    by_text: BTreeMap<u64, Rc<Script>>,
    /// Those that only EVAL has brought.
    evals: Vec<Rc<Script>>,
    bytes: usize,
    /// Compiled scripts with their sizes, the oldest first.
    compiled: VecDeque<(Weak<Script>, usize)>,
    compiled_bytes: usize,
    runs: u64,
    evicted: u64,
    /// Scripts that have come, gone or were loaded since `take_changes`. None: nobody asks.
    changed: Option<BTreeSet<Hash>>,
}

impl Known {
    pub(crate) fn by_name(&self, name: &[u8]) -> Option<Rc<Script>> {
        self.by_hash.get(&hash_of(name)?).cloned()
    }

    pub(crate) fn by_text(&self, text: &[u8]) -> Option<Rc<Script>> {
        self.by_text.get(&hash64(text)).filter(|script| script.text[..] == *text).cloned()
    }

    pub(crate) fn texts(&self) -> Vec<(Arc<[u8]>, bool)> {
        self.by_hash.values().map(|script| (script.text.clone(), script.is_loaded.get())).collect()
    }

    /// Adds a script unless it is known. Returns the one that is kept.
    ///
    /// # Errors
    /// Loaded scripts take all the room.
    pub(crate) fn add(&mut self, script: Rc<Script>, is_loaded: bool) -> Result<Rc<Script>, CommandError> {
        let script = match self.by_hash.get(&script.hash) {
            Some(known) => known.clone(),
            None => {
                self.make_room(script.text.len() + ENTRY_BYTES)?;
                self.note(script.hash);
                self.bytes += script.text.len() + ENTRY_BYTES;
                self.by_hash.insert(script.hash, script.clone());
                self.by_text.insert(hash64(&script.text), script.clone());
                script.last.set(self.runs);
                self.evals.push(script.clone());
                script
            }
        };
        if is_loaded && !script.is_loaded.replace(true) {
            self.evals.retain(|other| !Rc::ptr_eq(other, &script));
            self.note(script.hash);
        }
        Ok(script)
    }

    /// Forgets the scripts of EVAL that were not used for longest.
    fn make_room(&mut self, bytes: usize) -> Result<(), CommandError> {
        while self.evals.len() >= EVALS_MAX || self.bytes + bytes > BYTES_MAX {
            let Some(oldest) = (0..self.evals.len()).min_by_key(|at| self.evals[*at].last.get()) else {
                return Err(format!("ERR all scripts together have at most {} MiB: SCRIPT FLUSH forgets them", BYTES_MAX >> 20).into());
            };
            let script = self.evals.remove(oldest);
            self.note(script.hash);
            self.bytes -= script.text.len() + ENTRY_BYTES;
            self.by_hash.remove(&script.hash);
            self.by_text.remove(&hash64(&script.text));
            self.evicted += 1;
        }
        Ok(())
    }

    /// Keeps the function of a script, and drops the oldest ones if there are too many.
    pub(crate) fn keep_compiled(&mut self, script: &Rc<Script>, compiled: Compiled) -> Rc<Reference> {
        while self.compiled_bytes > COMPILED_BYTES_MAX
            && let Some((oldest, bytes)) = self.compiled.pop_front()
        {
            self.compiled_bytes -= bytes;
            if let Some(oldest) = oldest.upgrade() {
                oldest.function.take();
            }
        }
        let (function, bytes) = (Rc::new(compiled.function), compiled.bytes + ENTRY_BYTES);
        script.function.replace(Some(function.clone()));
        self.compiled.push_back((Rc::downgrade(script), bytes));
        self.compiled_bytes += bytes;
        function
    }

    pub(crate) fn count_run(&mut self, script: &Script) {
        self.runs += 1;
        script.last.set(self.runs);
    }

    pub(crate) fn clear(&mut self) {
        let mut changed = self.changed.take();
        if let Some(changed) = &mut changed {
            changed.extend(self.by_hash.keys());
        }
        *self = Known { changed, evicted: self.evicted, ..Known::default() };
    }

    /// Scripts that are known, and those that had to go.
    #[cfg(test)]
    pub(crate) fn counts(&self) -> (usize, u64) {
        (self.by_hash.len(), self.evicted)
    }

    fn note(&mut self, hash: Hash) {
        if let Some(changed) = &mut self.changed {
            changed.insert(hash);
        }
    }

    /// From now on `take_changes` tells of changes.
    pub(crate) fn note_changes(&mut self) {
        self.changed.get_or_insert_default();
    }

    /// See `Scripts::take_changes`.
    pub(crate) fn take_changes(&mut self, mut take: impl FnMut(&[u8], Option<(&[u8], bool)>) -> bool) {
        let Known { by_hash, changed: Some(changed), .. } = self else { return };
        while changed.first().is_some_and(|hash| take(hash, by_hash.get(hash).map(|script| (&*script.text, script.is_loaded.get())))) {
            changed.pop_first();
        }
    }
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
