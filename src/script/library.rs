//! Libraries of functions, as FUNCTION LOAD keeps them.
//!
//! All libraries together are one value, which a change replaces: the core that has them makes the new one, stores what differs, and hands
//! their code to the other cores.

use super::flags::Shebang;
use super::loader::{Loader, REGISTERED_BYTES_MAX};
use super::machine::{LoadFailure, Machine};
use super::register::{Registered, WRONG_NAME, is_valid_name};
use ringkv_command::rdb::{Refused, decode_libraries, encode_libraries};
use ringkv_wire::resp::Args;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// All libraries together, so that each core can hold them compiled.
const BYTES_MAX: usize = 8 * 1024 * 1024;
const TIMEOUT: &str = "ERR FUNCTION LOAD timeout";

pub struct Library {
    pub name: String,
    pub code: Arc<[u8]>,
    pub functions: BTreeMap<String, Rc<Registered>>,
    /// The memory that its functions take outside Lua.
    registered_bytes: usize,
}

#[derive(Clone, Default)]
pub struct Libraries {
    pub by_name: BTreeMap<String, Rc<Library>>,
    /// By their names in small letters: whoever calls one may write it as they like.
    functions: BTreeMap<String, Rc<Registered>>,
    code_bytes: usize,
    registered_bytes: usize,
}

/// What a client wants to be different.
#[derive(Clone, Debug)]
pub enum Change<'a> {
    Load { code: &'a [u8], replaces: bool },
    Delete(&'a [u8]),
    Flush,
    Restore { payload: &'a [u8], policy: Policy },
}

/// What becomes of libraries that there are when others are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Append,
    Replace,
    Flush,
}

impl<'a> Change<'a> {
    /// The words of FUNCTION. None: they change nothing.
    ///
    /// # Errors
    /// In the words of Redis.
    pub fn of(args: Args<'a>) -> Result<Option<Change<'a>>, String> {
        let is = |word| args.is(1, word);
        let count = args.len();
        Ok(Some(match () {
            () if is("load") && count > 2 => {
                let (options, code) = (args.first(count - 1).from(2), args.get(count - 1).unwrap_or_default());
                if let Some(other) = options.iter().find(|word| !word.eq_ignore_ascii_case(b"replace")) {
                    return Err(format!("ERR Unknown option given: {}", String::from_utf8_lossy(other)));
                }
                Change::Load { code, replaces: !options.is_empty() }
            }
            () if is("delete") && count == 3 => Change::Delete(args.get(2).unwrap_or_default()),
            () if is("flush") && count <= 3 => {
                if count == 3 && !args.is(2, "sync") && !args.is(2, "async") {
                    return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".to_owned());
                }
                Change::Flush
            }
            () if is("restore") && (3..=4).contains(&count) => {
                let policy = match () {
                    () if count == 3 || args.is(3, "append") => Policy::Append,
                    () if args.is(3, "replace") => Policy::Replace,
                    () if args.is(3, "flush") => Policy::Flush,
                    () => return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.".to_owned()),
                };
                Change::Restore { payload: args.get(2).unwrap_or_default(), policy }
            }
            () => return Ok(None),
        }))
    }
}

impl Library {
    /// # Errors
    /// In the words of Redis.
    fn new(machine: &Machine, loader: &mut Loader, code: &[u8]) -> Result<Library, String> {
        let (name, len) = name_of(code)?;
        let loaded = machine.load_library(loader, &code[len..]);
        let (functions, registered_bytes) = (std::mem::take(&mut loader.functions), std::mem::take(&mut loader.registered_bytes));
        match loaded {
            Err(LoadFailure::Compiling(failure)) => Err(format!("ERR Error compiling function: {}", failure.text())),
            Err(LoadFailure::Running(failure)) => Err(format!("ERR Error registering functions: {}", failure.reply())),
            Ok(()) if functions.is_empty() => Err("ERR No functions registered".to_owned()),
            Ok(()) => Ok(Library { name, code: code.into(), functions, registered_bytes }),
        }
    }
}

/// The name in a library's first line, and the bytes of that line.
fn name_of(code: &[u8]) -> Result<(String, usize), String> {
    let invalid = || "ERR Invalid library metadata".to_owned();
    let Some(Shebang { words, len }) = Shebang::of(code).map_err(|_| invalid())? else {
        return Err("ERR Missing library metadata".to_owned());
    };
    let (words, mut name) = (words.args(), None);
    for word in words.from(1).iter() {
        let text = String::from_utf8_lossy(word);
        match text.get(..5).filter(|start| start.eq_ignore_ascii_case("name=")) {
            Some(_) if name.is_some() => {
                return Err("ERR Invalid metadata value, name argument was given multiple times".to_owned());
            }
            Some(_) => name = Some(text[5..].to_owned()),
            None => return Err(format!("ERR Invalid metadata value given: {text}")),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if !is_valid_name(name.as_bytes()) {
        return Err(format!("ERR {WRONG_NAME}"));
    }
    let engine = words.get(0).and_then(|word| word.get(2..)).unwrap_or_default();
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(format!("ERR Engine '{}' not found", String::from_utf8_lossy(engine)));
    }
    Ok((name, len))
}

impl Libraries {
    pub(crate) fn function(&self, name: &str) -> Option<&Rc<Registered>> {
        self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase()))
    }

    pub fn functions(&self) -> usize {
        self.functions.len()
    }

    pub fn codes(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.by_name.values().map(|library| &library.code)
    }

    pub fn dump(&self) -> Vec<u8> {
        encode_libraries(self.codes().map(|code| &code[..]))
    }

    /// What a change makes of them, and the name of the library that was loaded.
    ///
    /// # Errors
    /// In the words of Redis; then all is as before.
    pub(crate) fn with(&self, machine: &Machine, change: &Change<'_>) -> Result<(Libraries, Option<String>), String> {
        let mut changed = self.clone();
        match *change {
            Change::Load { code, replaces } => {
                let name = changed.add(machine, &mut Loader::new(code.len().min(BYTES_MAX), TIMEOUT), code, replaces)?;
                return Ok((changed, Some(name)));
            }
            Change::Delete(name) => {
                let known = std::str::from_utf8(name).is_ok_and(|name| changed.remove(name));
                if !known {
                    return Err("ERR Library not found".to_owned());
                }
            }
            Change::Flush => changed = Libraries::default(),
            Change::Restore { payload, policy } => {
                let codes = decode_libraries(payload).map_err(|refused| match refused {
                    Refused::Foot => "ERR DUMP payload version or checksum are wrong",
                    Refused::Value => "ERR failed loading the given functions payload",
                })?;
                if policy == Policy::Flush {
                    changed = Libraries::default();
                }
                // Those that are replaced go first: others may have their functions from now on.
                for code in codes.iter().filter(|_| policy == Policy::Replace) {
                    changed.remove(&name_of(code)?.0);
                }
                let mut loader = Loader::new(codes.iter().map(|code| code.len()).sum::<usize>().min(BYTES_MAX), TIMEOUT);
                for code in &codes {
                    // Of one that is there already, Redis says it in other words here.
                    changed
                        .add(machine, &mut loader, code, false)
                        .map_err(|error| error.replace("Library '", "Library ").replace("' already", " already"))?;
                }
            }
        }
        Ok((changed, None))
    }

    /// Those of the core that has them. What is the same stays.
    pub(crate) fn adopt(&self, machine: &Machine, codes: &[Arc<[u8]>]) -> Libraries {
        let mut adopted = Libraries::default();
        for code in codes {
            match name_of(code).ok().and_then(|(name, _)| self.by_name.get(&name)).filter(|library| library.code == *code) {
                Some(known) => adopted.link(known.clone()),
                // It was sound where it was loaded.
                None => drop(adopted.add(machine, &mut Loader::unlimited(), code, false)),
            }
        }
        adopted
    }

    fn add(&mut self, machine: &Machine, loader: &mut Loader, code: &[u8], replaces: bool) -> Result<String, String> {
        let (name, _) = name_of(code)?;
        if self.by_name.contains_key(&name) && !replaces {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        if self.code_bytes + code.len() > BYTES_MAX {
            return Err(format!("ERR all libraries together have at most {} MiB", BYTES_MAX >> 20));
        }
        let library = Library::new(machine, loader, code)?;
        self.remove(&name);
        if self.registered_bytes + library.registered_bytes > REGISTERED_BYTES_MAX {
            return Err("ERR all libraries together register too many functions".to_owned());
        }
        if let Some(taken) = library.functions.keys().find(|name| self.functions.contains_key(&name.to_ascii_lowercase())) {
            return Err(format!("ERR Function {taken} already exists"));
        }
        self.link(Rc::new(library));
        Ok(name)
    }

    fn link(&mut self, library: Rc<Library>) {
        for (name, function) in &library.functions {
            self.functions.insert(name.to_ascii_lowercase(), function.clone());
        }
        self.code_bytes += library.code.len();
        self.registered_bytes += library.registered_bytes;
        self.by_name.insert(library.name.clone(), library);
    }

    /// Whether there was one.
    fn remove(&mut self, name: &str) -> bool {
        let removed = self.by_name.remove(name);
        if let Some(library) = &removed {
            self.code_bytes -= library.code.len();
            self.registered_bytes -= library.registered_bytes;
            library.functions.keys().for_each(|name| drop(self.functions.remove(&name.to_ascii_lowercase())));
        }
        removed.is_some()
    }
}
