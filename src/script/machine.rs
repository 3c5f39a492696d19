//! One Lua with all that scripts find in it (`prelude.lua`), and what runs a script in it.

use super::call::{Rights, command};
use super::flags::NAMES;
use super::given::{CommandError, text_of};
use super::lent::Lent;
use super::values::{Fields, take};
use super::{api, bits, json, msgpack, packed};
use crate::command::db::{Db, Done, Stop};
use crate::wire::resp::{Answer, Args, OwnedArgs};
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value, Variadic, VmState};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// What all scripts of a machine may hold.
const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Above that, what is not in use goes before the next script.
const COLLECTED_BYTES: usize = MEMORY_BYTES_MAX / 4;
/// So many steps of Lua are done between two looks at whether the script may go on: about a millisecond.
const STEPS: u32 = 100_000;
/// The code of a library only registers functions, so it may do so many of those.
const LIBRARY_LOOKS_MAX: u32 = 500;
/// Lines that a script may write into the log.
const LOGGED_MAX: usize = 100;

const PRELUDE: &str = include_str!("prelude.lua");

/// Why a script ends, whatever it catches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// It begins anew: it needs what only the disk has, or takes long.
    Missing,
    /// Somebody has ended it, or the code of a library takes too long.
    Killed,
}

/// What the functions of the host know of the script that runs.
#[derive(Default)]
pub struct State {
    end: Cell<Option<End>>,
    /// Of the code of a library; none: a script runs, which may take as long as it likes.
    looks_left: Cell<Option<u32>>,
    /// The next command is no command: the script's slice is over.
    is_pausing: Cell<bool>,
    json: Rc<Cell<json::Settings>>,
    pub is_resp3: Cell<bool>,
    /// Lua's own data has the gate of the last script, for `acl_check_cmd`.
    has_gate: Cell<bool>,
    logged: RefCell<Vec<String>>,
    /// What carries out the script's commands.
    commands: Lent,
}

impl State {
    fn begin(&self) {
        self.end.set(None);
        self.json.set(json::Settings::default());
        self.is_resp3.set(false);
        self.logged.borrow_mut().clear();
    }

    /// Ends the script, whatever it catches.
    fn stop(&self, stop: Stop) -> mlua::Error {
        let (end, text) = match stop {
            Stop::Missing => (End::Missing, "something has to be loaded".into()),
            Stop::Error(text) => (End::Killed, text),
        };
        self.end.set(Some(end));
        mlua::Error::external(CommandError(text.into_owned()))
    }

    /// What a look at the code of a library says.
    fn look(&self, left: u32) -> mlua::Result<VmState> {
        let Some(left) = left.checked_sub(1) else { return Err(self.stop("ERR FUNCTION LOAD timeout".into())) };
        self.looks_left.set(Some(left));
        Ok(VmState::Continue)
    }

    pub fn log(&self, text: &str) {
        let mut logged = self.logged.borrow_mut();
        if logged.len() < LOGGED_MAX {
            logged.push(text.to_owned());
        }
    }
}

pub struct Machine {
    lua: Lua,
    run: Function,
    carry_out: Function,
    register: Function,
    of_scripts: Table,
    of_functions: Table,
    fields: Fields,
    state: Rc<State>,
    collect_at: Cell<usize>,
}

/// What a script or a function is given.
pub struct Call<'a> {
    pub function: &'a Function,
    /// As errors name it: a script's SHA-1, or a function's name.
    pub name: &'a str,
    pub keys: Args<'a>,
    pub args: Args<'a>,
    pub is_function: bool,
    /// It leaves nothing behind that has to go.
    pub is_plain: bool,
}

/// A function that a library has registered.
pub struct Registered {
    pub name: String,
    pub description: Option<String>,
    pub flags: Vec<String>,
    pub function: Function,
}

/// `7.2.0` as 0x070200.
fn version_number(version: &str) -> u32 {
    version.split('.').fold(0, |number, part| number << 8 | part.parse::<u32>().unwrap_or(0))
}

impl Machine {
    /// `version`: of Redis, as scripts see it.
    ///
    /// # Errors
    /// There is no memory for it.
    pub fn new(version: &str) -> mlua::Result<Machine> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS, LuaOptions::new())?;
        let state = Rc::new(State::default());
        let (real, of_scripts, of_functions) = (lua.globals(), lua.create_table()?, lua.create_table()?);
        let native = native(&lua, &state, version)?;
        let (run, register, pause): (Function, Function, Function) =
            lua.load(PRELUDE).set_name("=ringkv").call((real, native, of_scripts.clone(), of_functions.clone()))?;
        // Code that scripts compile sees what they see.
        lua.set_globals(of_scripts.clone())?;
        let seen = state.clone();
        // Coroutines have it, too.
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(STEPS), move |_, _| match seen.looks_left.get() {
            Some(left) => seen.look(left),
            None => {
                seen.is_pausing.set(true);
                let paused = pause.call::<()>(());
                seen.is_pausing.set(false);
                paused.map(|()| VmState::Continue)
            }
        })?;
        let fields = Fields::new(&lua)?;
        let seen = state.clone();
        let carry_out = lua.create_function(move |lua, words| seen.commands.call(lua, words))?;
        Ok(Machine { lua, run, carry_out, register, of_scripts, of_functions, fields, state, collect_at: Cell::new(COLLECTED_BYTES) })
    }

    /// # Errors
    /// It is no Lua.
    pub fn compile(&self, code: &[u8], is_function: bool) -> Result<Function, String> {
        let (name, globals) = if is_function { ("@user_function", &self.of_functions) } else { ("@user_script", &self.of_scripts) };
        let chunk = self.lua.load(code).set_name(name).set_mode(mlua::chunk::ChunkMode::Text).set_environment(globals.clone());
        chunk.into_function().map_err(|error| text_of(&error))
    }

    /// Runs the code of a library.
    ///
    /// # Errors
    /// What it raised.
    pub fn register(&self, code: &Function) -> Result<Vec<Registered>, String> {
        // A script may have stopped between two slices, and goes on with what it had.
        let (state, settings) = (&self.state, self.state.json.get());
        let before = (state.end.take(), state.looks_left.replace(Some(LIBRARY_LOOKS_MAX)));
        let registered = |table: Table| -> mlua::Result<Registered> {
            let text = |value: LuaString| value.to_string_lossy();
            Ok(Registered {
                name: text(table.raw_get("function_name")?),
                description: table.raw_get::<Option<LuaString>>("description")?.map(text),
                flags: table.raw_get::<Option<Table>>("flags")?.map_or(Ok(Vec::new()), |flags| flags.sequence_values().collect())?,
                function: table.raw_get("callback")?,
            })
        };
        let given = self.limited(|| self.register.call::<(Option<Table>, Option<LuaString>)>(code));
        state.end.set(before.0);
        state.looks_left.set(before.1);
        state.json.set(settings);
        match given {
            Ok((Some(found), _)) => {
                found.sequence_values().map(|table| table.and_then(registered)).collect::<Result<_, _>>().map_err(|error| text_of(&error))
            }
            Ok((None, failure)) => Err(failure.map(|text| text.to_string_lossy()).unwrap_or_default()),
            Err(error) => Err(format!("ERR {}", text_of(&error))),
        }
    }

    /// While Lua runs, its memory is bounded. While the host works for it, nothing is refused, which would cost much to be ready for.
    fn limited<T>(&self, run: impl FnOnce() -> T) -> T {
        let _ = self.lua.set_memory_limit(MEMORY_BYTES_MAX);
        let done = run();
        let _ = self.lua.set_memory_limit(0);
        done
    }

    /// Runs a script or a function, and answers with what it gives.
    ///
    /// # Errors
    /// As any command.
    pub fn run(&self, db: &mut Db<'_>, call: &Call<'_>, rights: Rights, answer: &mut Answer<'_>) -> Done {
        let called = self.call(db, call, rights);
        // Whatever became of it on its way up.
        if self.state.end.get() == Some(End::Missing) {
            return Err(Stop::Missing);
        }
        let given = match called {
            Err(error) => Err(format!("ERR Error running script {}, {}", call.name, text_of(&error)).into()),
            Ok((false, error)) => Err(self.failure(&error, call.name).into()),
            Ok((true, value)) => self.fields.give(&value, self.state.is_resp3.get(), answer),
        };
        self.state.logged.borrow().iter().for_each(|line| db.log(line));
        given
    }

    /// Makes room where earlier scripts have left much behind. What is still in use then may double before this is done again.
    fn collect(&self) -> mlua::Result<()> {
        if self.lua.used_memory() > self.collect_at.get() {
            self.lua.gc_collect()?;
            self.collect_at.set((2 * self.lua.used_memory()).max(COLLECTED_BYTES));
        }
        Ok(())
    }

    /// Whether it came to its end, and what it gave or raised.
    fn call(&self, db: &mut Db<'_>, call: &Call<'_>, mut rights: Rights) -> mlua::Result<(bool, Value)> {
        let (state, seed) = (&self.state, db.random.next_u64() as u32);
        state.begin();
        self.collect()?;
        if state.has_gate.replace(db.gate.is_some()) || db.gate.is_some() {
            self.lua.set_app_data(db.gate.clone());
        }
        let list = |words: Args<'_>| -> mlua::Result<Table> {
            let table = self.lua.create_table_with_capacity(words.len(), 0)?;
            words.iter().enumerate().try_for_each(|(at, word)| table.raw_set(at + 1, self.lua.create_string(word)?))?;
            Ok(table)
        };
        let (keys, args) = (list(call.keys)?, list(call.args)?);
        let (mut asked, mut out) = (OwnedArgs::default(), Vec::new());
        let mut carry_out = |lua: &Lua, words: Variadic<Value>| {
            let _ = lua.set_memory_limit(0);
            if state.is_pausing.take() {
                let paused = db.pause();
                let _ = lua.set_memory_limit(MEMORY_BYTES_MAX);
                return paused.map(|()| Value::Nil).map_err(|stop| state.stop(stop));
            }
            rights.is_resp3 = state.is_resp3.get();
            out.clear();
            let given = match command(db, &words, &mut asked, &mut out, &mut rights) {
                Ok(()) if out.first() == Some(&b'-') => {
                    let line = out[1..].split(|byte| *byte == b'\r').next().unwrap_or_default();
                    Err(mlua::Error::external(CommandError(String::from_utf8_lossy(line).into_owned())))
                }
                Ok(()) => take(lua, &mut &out[..]),
                Err(Stop::Error(text)) => Err(mlua::Error::external(CommandError(text.into_owned()))),
                Err(Stop::Missing) => Err(state.stop(Stop::Missing)),
            };
            let _ = lua.set_memory_limit(MEMORY_BYTES_MAX);
            given
        };
        let run = || self.run.call((call.function, &self.carry_out, keys, args, seed, call.is_function, call.is_plain));
        state.commands.lend(&mut carry_out, || self.limited(run))
    }

    /// What an uncaught error says to the client.
    fn failure(&self, error: &Value, name: &str) -> String {
        let Value::Table(table) = error else {
            let text = match error {
                Value::String(text) => text.to_string_lossy(),
                Value::Error(error) => text_of(error),
                _ => "execution failure".to_owned(),
            };
            return format!("ERR Error running script {name}, {text}");
        };
        let field = |name: &str| table.raw_get::<Option<LuaString>>(name).ok().flatten().map(|text| text.to_string_lossy());
        let text = field("err").unwrap_or_else(|| "ERR the script raised an error without a text".to_owned());
        match (field("source"), field("line")) {
            (Some(source), Some(line)) => format!("{text} script: {name}, on {source}:{line}."),
            // Of a function that was the last thing to do, nobody knows the line.
            _ => format!("{text} script: {name}"),
        }
    }
}

/// What the prelude needs of the host.
fn native(lua: &Lua, state: &Rc<State>, version: &str) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("version", version)?;
    native.set("version_number", version_number(version))?;
    native.set("null", Value::NULL)?;
    native.set("flags", lua.create_table_from(NAMES.map(|name| (name, true)))?)?;
    native.set("cjson", json::library(lua, &state.json)?)?;
    native.set("cmsgpack", msgpack::library(lua)?)?;
    native.set("struct", packed::library(lua)?)?;
    native.set("bit", bits::library(lua)?)?;
    let seen = state.clone();
    native.set("ended", lua.create_function(move |_, ()| Ok(seen.end.get().is_some()))?)?;
    native.set("redis", api::library(lua, state)?)?;
    let text = |_: &Lua, error: Value| {
        let error = error.as_error();
        Ok((error.map(text_of), error.is_some_and(|error| error.downcast_ref::<CommandError>().is_some())))
    };
    native.set("text", lua.create_function(text)?)?;
    native.set("place", lua.create_function(|lua, ()| Ok(place(lua)))?)?;
    Ok(native)
}

/// The source and the line of the innermost function that a client has written, and both as messages begin with them.
fn place(lua: &Lua) -> MultiValue {
    let look = |level| {
        lua.inspect_stack(level, |frame| {
            let (source, line) = (frame.source(), frame.current_line());
            let name = source.source.filter(|name| source.what != "C" && name != "=ringkv")?.into_owned();
            let short = source.short_src.unwrap_or_default().into_owned();
            line.map(|line| (name, line, format!("{short}:{line}: ")))
        })
    };
    let found = (0..).map_while(look).flatten().next();
    found.map_or_else(MultiValue::new, |(name, line, place)| {
        let text = |text: &str| lua.create_string(text).map_or(Value::Nil, Value::String);
        MultiValue::from_vec(vec![text(&name), text(&line.to_string()), text(&place)])
    })
}
