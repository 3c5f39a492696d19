//! The table `redis`.

use super::globals::{add_natives, add_texts};
use super::register::register_function;
use super::values::{push_answer, push_named, put_argument};
use super::vm::{BYTES_PER_STEP, Error, Native, Outcome, Returned, Stack, Value};
use ringkv_command::db::CommandError;
use ringkv_command::table::words::row_of;
use ringkv_wire::resp::{Answer, OwnedArgs};

/// From this level on, lines of scripts are logged: that of `redis.LOG_NOTICE`.
const LOGGED_LEVEL_MIN: f64 = 2.0;
const LEVELS: std::ops::Range<f64> = 0.0..4.0;
/// Longer lines of the log are cut.
const LINE_BYTES_MAX: usize = 4096;
/// SHA-1 takes about one step for four bytes, and pays after each piece.
const HASHED_PIECE_BYTES: usize = 16 * 1024;

const LOG_LEVELS: &[(&str, u32)] = &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)];
const REPLICATION: &[(&str, u32)] = &[("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

const WHILE_RUNNING: &[(&str, Native)] = &[
    ("call", |stack| if run_command(stack)? { Ok(Returned::Values(1)) } else { Err(Error::Thrown) }),
    ("pcall", |stack| run_command(stack).map(|_| Returned::Values(1))),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("setresp", setresp),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
];

const ONLY_IN_SCRIPTS: &[(&str, Native)] = &[
    ("breakpoint", |stack| stack.return_boolean(false)),
    ("debug", |_| Ok(Returned::Values(0))),
    ("replicate_commands", |stack| stack.return_boolean(true)),
];

/// The kinds of code, each of which has its own table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Script,
    Function,
    /// A library while it is loaded.
    Loading,
}

/// `version`: of Redis, as scripts see it.
pub(crate) fn push_library(stack: &mut Stack<'_>, kind: Kind, version: &str) -> Result<(), Error> {
    let redis = stack.push_table(0, 0)?;
    let version_number = version.split('.').fold(0, |number, part| number << 8 | part.parse::<u32>().unwrap_or(0));
    let replication = if kind == Kind::Loading { &[] } else { REPLICATION };
    for (name, number) in LOG_LEVELS.iter().chain(replication).chain(&[("REDIS_VERSION_NUM", version_number)]) {
        stack.push_number((*number).into())?;
        stack.set_field(redis, name)?;
    }
    add_texts(stack, redis, &[("REDIS_VERSION", version)])?;
    add_natives(stack, redis, &[("log", log)])?;
    match kind {
        Kind::Script => add_natives(stack, redis, &[WHILE_RUNNING, ONLY_IN_SCRIPTS].concat()),
        Kind::Function => add_natives(stack, redis, WHILE_RUNNING),
        Kind::Loading => add_natives(stack, redis, &[("register_function", register_function)]),
    }
}

/// Pushes the table that stands for a failed command.
fn push_error(stack: &mut Stack<'_>, text: &[u8]) -> Result<(), Error> {
    stack.push_bytes(text)?;
    push_named(stack, "err")?;
    stack.push_boolean(true)?;
    stack.set_field(stack.top() - 1, "ignore_error_stats_update")
}

/// Raises an error in the form of a failed command.
pub(crate) fn refusal(stack: &mut Stack<'_>, text: &str) -> Error {
    push_error(stack, format!("ERR {text}").as_bytes()).err().unwrap_or(Error::Thrown)
}

/// Copies all arguments into `words`. Returns why they are no command.
fn read_words(stack: &Stack<'_>, words: &mut OwnedArgs) -> Result<Option<&'static str>, Error> {
    words.clear();
    let (mut number_text, mut bytes) = (Vec::new(), 0);
    for at in 1..=stack.arguments() {
        let word = match stack.value(at) {
            Value::String(text) => text,
            Value::Number(number) => {
                number_text.clear();
                put_argument(number, &mut number_text);
                &number_text
            }
            _ => return Ok(Some("Lua redis lib command arguments must be strings or integers")),
        };
        // The same long string may be given thousands of times.
        bytes += word.len();
        if bytes > stack.memory_bytes_max() {
            return Ok(Some("the arguments of the command are larger than the memory of scripts"));
        }
        stack.spend(2 + word.len() / BYTES_PER_STEP)?;
        words.push(word);
    }
    Ok(words.is_empty().then_some("Please specify at least one argument for this redis lib call"))
}

/// Runs the command in the arguments. Pushes its answer and returns true, or pushes its error and returns false.
fn run_command(stack: &mut Stack<'_>) -> Result<bool, Error> {
    let (mut words, mut out) = stack.locals().scratch.take();
    out.clear();
    let done = match read_words(stack, &mut words)? {
        Some(why) => Err(format!("ERR {why}").into()),
        None => {
            let mut answer = Answer { out: &mut out, is_resp3: stack.locals().is_resp3.get() };
            stack.with_host(|host| host.command(words.args(), &mut answer))
        }
    };
    stack.truncate(0);
    let is_done = match (done, out.strip_prefix(b"-")) {
        (Ok(()), None) => push_answer(stack, &mut &out[..]).map(|()| true),
        (Ok(()), Some(error)) => push_error(stack, error.split(|byte| *byte == b'\r').next().unwrap_or_default()).map(|()| false),
        (Err(CommandError::Reply(text)), _) => push_error(stack, text.as_bytes()).map(|()| false),
        (Err(CommandError::Retry), _) => Err(stack.stop(CommandError::Retry)),
    };
    stack.locals().scratch.set((words, out));
    is_done
}

fn return_named(stack: &mut Stack<'_>, name: &str, text: &[u8]) -> Outcome {
    stack.push_bytes(text)?;
    push_named(stack, name).map(|()| Returned::Values(1))
}

/// The only argument, if it is a string.
fn only_string<'a>(stack: &Stack<'a>) -> Option<&'a [u8]> {
    if stack.arguments() == 1 && matches!(stack.value(1), Value::String(_)) { stack.pinned_text(1) } else { None }
}

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// The first word is the error's code. A single word gets the code `ERR`.
fn error_reply(stack: &mut Stack<'_>) -> Outcome {
    let Some(text) = only_string(stack) else { return return_named(stack, "err", WRONG_ARGUMENTS) };
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, mut rest) = memchr::memchr(b' ', text).map_or((&b"ERR"[..], text), |space| (&text[..space], &text[space + 1..]));
    stack.spend(text.len() / BYTES_PER_STEP)?;
    while let [b'\r' | b'\n', inner @ ..] | [inner @ .., b'\r' | b'\n'] = rest {
        rest = inner;
    }
    let mut out = stack.buffer();
    [code, b" ", rest].iter().try_for_each(|part| out.extend(part))?;
    return_named(stack, "err", &out)
}

fn status_reply(stack: &mut Stack<'_>) -> Outcome {
    match only_string(stack) {
        Some(text) => return_named(stack, "ok", text),
        None => return_named(stack, "err", WRONG_ARGUMENTS),
    }
}

fn sha1hex(stack: &mut Stack<'_>) -> Outcome {
    if stack.arguments() != 1 {
        return Err(refusal(stack, "wrong number of arguments"));
    }
    let mut hash = sha1_smol::Sha1::new();
    for piece in stack.text(1).unwrap_or_default().chunks(HASHED_PIECE_BYTES) {
        stack.spend(piece.len() / 4)?;
        hash.update(piece);
    }
    stack.return_bytes(hash.digest().to_string().as_bytes())
}

/// The only argument as a whole number, or 0 if it is no number.
fn only_integer(stack: &mut Stack<'_>, function: &str) -> Result<i64, Error> {
    if stack.arguments() != 1 {
        return Err(refusal(stack, &format!("redis.{function}() requires one argument.")));
    }
    Ok(stack.number(1)?.unwrap_or_default() as i64)
}

fn setresp(stack: &mut Stack<'_>) -> Outcome {
    let version @ 2..=3 = only_integer(stack, "setresp")? else { return Err(refusal(stack, "RESP version must be 2 or 3.")) };
    stack.locals().is_resp3.set(version == 3);
    Ok(Returned::Values(0))
}

/// Replicas always get what a script has written, so a valid choice changes nothing.
fn set_repl(stack: &mut Stack<'_>) -> Outcome {
    match only_integer(stack, "set_repl")? {
        0..=3 => Ok(Returned::Values(0)),
        _ => Err(refusal(stack, "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

fn log(stack: &mut Stack<'_>) -> Outcome {
    if stack.arguments() < 2 {
        return Err(refusal(stack, "redis.log() requires two arguments or more."));
    }
    let Some(level) = stack.number(1)? else { return Err(refusal(stack, "First argument must be a number (log level).")) };
    if !LEVELS.contains(&level) {
        return Err(refusal(stack, "Invalid log level."));
    }
    if level >= LOGGED_LEVEL_MIN {
        stack.spend(stack.arguments())?;
        let words = (2..=stack.arguments()).filter_map(|at| stack.text(at));
        let line: Vec<u8> = words.flat_map(|word| b" ".iter().chain(word)).skip(1).take(LINE_BYTES_MAX).copied().collect();
        stack.with_host(|host| host.log(&line));
    }
    Ok(Returned::Values(0))
}

fn acl_check_cmd(stack: &mut Stack<'_>) -> Outcome {
    let mut words = OwnedArgs::default();
    if let Some(why) = read_words(stack, &mut words)? {
        return Err(refusal(stack, why));
    }
    let Some(row) = row_of(words.args()) else { return Err(refusal(stack, "Invalid command passed to redis.acl_check_cmd()")) };
    let is_allowed = stack.with_host(|host| host.allows(row, words.args()));
    stack.return_boolean(is_allowed)
}
