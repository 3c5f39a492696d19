//! `redis.register_function`, with which the code of a library names its functions.

use super::api::refusal;
use super::flags::Flags;
use super::readonly::push_real;
use super::vm::{Error, Outcome, Reference, Returned, Stack, Value};

pub(crate) const WRONG_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
/// No name of a flag or of an argument is this long.
const WORD_BYTES_MAX: usize = 32;

/// A function that clients may call.
pub struct Registered {
    pub name: String,
    pub description: Option<String>,
    pub flags: Flags,
    pub(crate) function: Reference,
}

pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The arguments, as far as they have been read.
#[derive(Default)]
struct Draft {
    name: Option<Vec<u8>>,
    description: Option<String>,
    flags: Flags,
    function: Option<Reference>,
}

pub(crate) fn register_function(stack: &mut Stack<'_>) -> Outcome {
    let draft = match stack.arguments() {
        1 => read_named(stack)?,
        2 => read_positional(stack)?,
        _ => return Err(refusal(stack, "wrong number of arguments to redis.register_function")),
    };
    let Some(name) = draft.name else { return Err(refusal(stack, "redis.register_function must get a function name argument")) };
    let Some(function) = draft.function else { return Err(refusal(stack, "redis.register_function must get a callback argument")) };
    stack.spend(name.len())?;
    if !is_valid_name(&name) {
        return Err(refusal(stack, WRONG_NAME));
    }
    let name = String::from_utf8_lossy(&name).into_owned();
    let registered = Registered { name, description: draft.description, flags: draft.flags, function };
    stack.with_host(|host| host.register(registered)).map_err(|why| refusal(stack, why))?;
    Ok(Returned::Values(0))
}

fn read_positional(stack: &mut Stack<'_>) -> Result<Draft, Error> {
    let Some(name) = stack.text(1).map(<[u8]>::to_vec) else {
        return Err(refusal(stack, "first argument to redis.register_function must be a string"));
    };
    if stack.value(2) != Value::Function {
        return Err(refusal(stack, "second argument to redis.register_function must be a function"));
    }
    Ok(Draft { name: Some(name), function: Some(stack.reference(2)?), ..Draft::default() })
}

/// The text in a slot in small letters, cut where it cannot be a known word any more.
fn word(stack: &Stack<'_>, at: usize) -> Option<String> {
    stack.text(at).map(|text| String::from_utf8_lossy(&text[..text.len().min(WORD_BYTES_MAX)]).to_ascii_lowercase())
}

fn read_named(stack: &mut Stack<'_>) -> Result<Draft, Error> {
    if stack.value(1) != Value::Table {
        let why = "calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).";
        return Err(refusal(stack, why));
    }
    if push_real(stack, 1)? {
        stack.replace(1);
    }
    let (mut draft, key, value) = (Draft::default(), 2, 3);
    stack.push_nil()?;
    while stack.next_entry(1)? {
        // A key that is a number becomes a string here. It is no known name, so the walk ends.
        let Some(name) = word(stack, key) else {
            return Err(refusal(stack, "named argument key given to redis.register_function is not a string"));
        };
        match (name.as_str(), stack.text(value)) {
            ("function_name", Some(text)) => draft.name = Some(text.to_vec()),
            ("description", Some(_)) => draft.description = Some(stack.message(value)),
            ("function_name" | "description", None) => {
                return Err(refusal(stack, &format!("{name} argument given to redis.register_function must be a string")));
            }
            ("callback", _) if stack.value(value) == Value::Function => draft.function = Some(stack.reference(value)?),
            ("callback", _) => return Err(refusal(stack, "callback argument given to redis.register_function must be a function")),
            ("flags", _) => draft.flags = read_flags(stack, value)?,
            _ => return Err(refusal(stack, "unknown argument given to redis.register_function")),
        }
        stack.truncate(key);
    }
    Ok(draft)
}

fn read_flags(stack: &mut Stack<'_>, table: usize) -> Result<Flags, Error> {
    if stack.value(table) != Value::Table {
        return Err(refusal(stack, "flags argument to redis.register_function must be a table representing function flags"));
    }
    let mut flags = Flags::default();
    for index in 1.. {
        stack.get_item(table, index)?;
        if stack.last() == Value::Nil {
            break;
        }
        let Some(flag) = word(stack, stack.top()).and_then(|name| Flags::of(&name)) else {
            return Err(refusal(stack, "unknown flag given"));
        };
        flags = flags.with(flag);
        stack.pop(1);
    }
    Ok(flags)
}
