//! The regular expressions of filters. A search takes time in proportion to the size of the expression times the length of the string. It
//! cannot pause, so that product is paid in advance and has a bound.

use super::Result;
use super::node::{Reader, TOO_MUCH_WORK};
use super::path::Search;
use super::text::unquoted;
use regex_lite::{Regex, RegexBuilder};

/// The library does not tell the size of a compiled expression. So these limits are tried in turn.
const SIZE_LIMITS: [usize; 5] = [512, 2 << 10, 8 << 10, 32 << 10, 128 << 10];
/// The size of one state of a compiled expression.
const STATE_BYTES: usize = 32;
/// The most states times bytes of one search.
const SEARCH_STEPS_MAX: usize = 32 << 20;
const PATTERN_BYTES_MAX: usize = 4096;
/// The deepest nesting of groups. The library compiles them recursively.
const NESTING_MAX: u32 = 32;
/// How many compiled expressions are kept.
const KEPT_MAX: usize = 16;

const TOO_LARGE: &str = "ERR the regular expression is too large";

struct Compiled {
    pattern: Vec<u8>,
    search: Search,
    /// `None` if the expression is invalid. It matches nothing then, as in Redis.
    regex: Option<Regex>,
    states: usize,
}

/// The expressions that one evaluation of a path has used last.
#[derive(Default)]
pub(crate) struct Patterns(Vec<Compiled>);

impl Patterns {
    /// Whether an expression matches a string. Both are canonical strings.
    pub(crate) fn matches(&mut self, reader: &mut Reader<'_>, (pattern, search): (&[u8], Search), string: &[u8]) -> Result<bool> {
        let at = match self.0.iter().position(|known| known.pattern == pattern && known.search == search) {
            Some(at) => at,
            None => {
                self.0.truncate(KEPT_MAX - 1);
                self.0.push(compile(reader, pattern, search)?);
                self.0.len() - 1
            }
        };
        let Compiled { regex: Some(regex), states, .. } = &self.0[at] else { return Ok(false) };
        if states * string.len() > SEARCH_STEPS_MAX {
            return Err(TOO_MUCH_WORK.into());
        }
        reader.pay(states * string.len())?;
        Ok(regex.is_match(&String::from_utf8_lossy(&unquoted(string))))
    }
}

fn compile(reader: &mut Reader<'_>, pattern: &[u8], search: Search) -> Result<Compiled> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(TOO_LARGE.into());
    }
    let source = String::from_utf8_lossy(&unquoted(pattern)).into_owned();
    let source = if search == Search::Whole { format!(r"\A(?:{source})\z") } else { source };
    for limit in SIZE_LIMITS {
        reader.pay(4 * limit + 64 * source.len())?;
        let built = RegexBuilder::new(&source).size_limit(limit).crlf(search != Search::Operator).nest_limit(NESTING_MAX).build();
        match built.as_ref().map_err(ToString::to_string) {
            Err(error) if error.contains("size limit") => {}
            Err(error) if error.contains("not supported") => return Err(format!("ERR in a regular expression, {error}").into()),
            _ => return Ok(Compiled { pattern: pattern.to_vec(), search, regex: built.ok(), states: limit / STATE_BYTES }),
        }
    }
    Err(TOO_LARGE.into())
}
