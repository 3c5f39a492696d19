//! The syntax of paths: all that Redis 8 reads, and all of JSONPath (RFC 9535).
//!
//! Redis reads more than the RFC. A name after a dot may begin with a digit and contain signs such as `-` and `:`. A dot may stand before
//! a bracket, and spaces between any two tokens. Filters have `=~`, and may compare paths that match several values.
//!
//! A path that does not begin with `$.` or `$[`, and is not `$`, is a *legacy path*. It is read as if `$` or `$.` stood before it.

use super::node::Node;
use super::number::Number;
use super::text::{hex, of_surrogates, put_escaped, quoted, short_escape};
use super::{Error, Result};

const PATH_BYTES_MAX: usize = 64 << 10;
/// How deeply filters, parentheses and functions may nest.
const NESTING_MAX: usize = 32;

#[derive(Debug)]
pub struct Path {
    pub(crate) steps: Vec<Step>,
    /// Commands answer one value for a legacy path, and a list of all matches for JSONPath.
    pub is_legacy: bool,
    /// How many of its terms are `Term::Root`.
    pub(crate) root_terms: usize,
}

#[derive(Debug)]
pub(crate) struct Step {
    /// Whether `..` applies the selector to all descendants, too.
    pub is_deep: bool,
    pub selector: Selector,
}

#[derive(Debug)]
pub(crate) enum Selector {
    /// A name as a canonical string.
    Name(Vec<u8>),
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    All,
    Filter(Box<Test>),
    Union(Vec<Selector>),
}

#[derive(Debug)]
pub(crate) enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Term),
    Compare(Term, Comparison, Term),
    /// A string and a regular expression.
    Matches {
        string: Term,
        pattern: Term,
        search: Search,
    },
}

/// How a regular expression is used. In the two functions of the RFC, a dot does not match a carriage return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// `=~`, which looks for a part of the string.
    Operator,
    Part,
    Whole,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug)]
pub(crate) enum Term {
    Literal(Node),
    /// A path from `@`.
    Current(Vec<Step>),
    /// A path from `$`, and its number among those.
    Root(Vec<Step>, usize),
    Length(Box<Term>),
    Count(Box<Term>),
    Value(Box<Term>),
}

/// What JSON.SET may create if a path matches nothing.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending<'p> {
    /// The path names one place, which is a member with this canonical name.
    Member(&'p [u8]),
    /// The path names one place, which is an element or the root.
    Element,
    /// The path may match several values.
    Open,
}

/// Whether a path is a legacy path.
pub fn is_legacy(path: &[u8]) -> bool {
    !matches!(path, [b'$'] | [b'$', b'.' | b'[', ..])
}

impl Path {
    /// # Errors
    /// It is not a path, or is too long or too deeply nested.
    pub fn parse(path: &[u8]) -> Result<Path> {
        let is_legacy = is_legacy(path);
        if matches!(path, b"$" | b".") {
            return Ok(Path { steps: Vec::new(), is_legacy, root_terms: 0 });
        }
        if path.len() > PATH_BYTES_MAX {
            return Err("ERR a path has at most 64 KiB".into());
        }
        std::str::from_utf8(path).map_err(|_| "ERR Couldn't parse as UTF-8 string")?;
        let spelled = (is_legacy && !path.starts_with(b".")).then(|| [b".", path].concat());
        let text = spelled.as_deref().unwrap_or(&path[usize::from(!is_legacy)..]);
        let mut parser = Parser { text, at: 0, nesting: 0, root_terms: 0 };
        let steps = parser.steps(Vec::new())?;
        if parser.peek().is_some() {
            return Err(parser.expected("'.', '..' or '['"));
        }
        Ok(Path { steps, is_legacy, root_terms: parser.root_terms })
    }

    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    pub fn ending(&self) -> Ending<'_> {
        if self.steps.iter().any(|step| step.is_deep || !matches!(step.selector, Selector::Name(_) | Selector::Index(_))) {
            return Ending::Open;
        }
        if let Some(Step { selector: Selector::Name(name), .. }) = self.steps.last() { Ending::Member(name) } else { Ending::Element }
    }
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'`' | b'~' | b'+' | b'#' | b'%' | b'$' | b'^' | b'/' | b':' | 0x80..)
}

/// Reads what follows the first `$` of a path.
struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    nesting: usize,
    root_terms: usize,
}

impl<'a> Parser<'a> {
    #[cold]
    fn expected(&self, what: &str) -> Error {
        format!("ERR Error occurred at position {}, expected one of the following: {what}", self.at + 1).into()
    }

    /// Skips blanks, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.run(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.text.get(self.at).copied()
    }

    fn run(&mut self, is_in: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| is_in(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    /// Skips blanks, and then `token` if it is next.
    #[inline]
    fn take(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn need(&mut self, token: &str) -> Result<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.nesting == NESTING_MAX {
            return Err(format!("ERR the filters of a path nest at most {NESTING_MAX} deep").into());
        }
        self.nesting += 1;
        let read = read(self);
        self.nesting -= 1;
        read
    }

    fn steps(&mut self, mut steps: Vec<Step>) -> Result<Vec<Step>> {
        loop {
            let is_deep = self.take("..");
            let has_dot = is_deep || self.take(".");
            let selector = if self.take("[") {
                self.bracket()?
            } else if has_dot {
                self.shorthand().ok_or_else(|| self.expected("<string>, '*'"))?
            } else {
                return Ok(steps);
            };
            steps.push(Step { is_deep, selector });
        }
    }

    /// A name without quotes, or `*`.
    fn shorthand(&mut self) -> Option<Selector> {
        if self.take("*") {
            return Some(Selector::All);
        }
        let name = self.run(is_in_name);
        (!name.is_empty()).then(|| Selector::Name([b"\"", name, b"\""].concat()))
    }

    fn bracket(&mut self) -> Result<Selector> {
        let first = self.selector()?;
        if self.take("]") {
            return Ok(first);
        }
        let mut all = vec![first];
        while self.take(",") {
            all.push(self.selector()?);
        }
        self.need("]").map(|()| Selector::Union(all))
    }

    fn selector(&mut self) -> Result<Selector> {
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            return self.string(quote).map(Selector::Name);
        }
        if self.take("*") {
            return Ok(Selector::All);
        }
        if self.take("?") {
            return Ok(Selector::Filter(Box::new(self.nested(Self::any)?)));
        }
        let start = self.integer()?;
        if !self.take(":") {
            return start.map(Selector::Index).ok_or_else(|| self.expected("<string>, '<number>', '*', 'start:end:step', '?'"));
        }
        let end = self.integer()?;
        let step = if self.take(":") { self.integer()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    /// An integer, if one is next. One beyond 64 bits counts as the nearest that fits.
    fn integer(&mut self) -> Result<Option<i64>> {
        let sign = if self.take("-") { -1 } else { 1 };
        match self.run(|byte| byte.is_ascii_digit()) {
            [] if sign == 1 => Ok(None),
            [] | [b'0', _, ..] => Err(self.expected("'<number>'")),
            digits => Ok(Some(sign * digits.iter().fold(0_i64, |sum, digit| sum.saturating_mul(10).saturating_add((digit - b'0').into())))),
        }
    }

    /// Reads a string in quotes, and returns its canonical text.
    fn string(&mut self, quote: u8) -> Result<Vec<u8>> {
        self.at += 1;
        let mut string = quoted(self.run(|byte| byte != quote && byte != b'\\'));
        while self.text.get(self.at) == Some(&b'\\') {
            let character = self.escape(quote).ok_or_else(|| self.expected("an escape sequence"))?;
            string.pop();
            put_escaped(&mut string, character.encode_utf8(&mut [0; 4]).as_bytes());
            put_escaped(&mut string, self.run(|byte| byte != quote && byte != b'\\'));
            string.push(b'"');
        }
        self.need(if quote == b'"' { "\"" } else { "'" }).map(|()| string)
    }

    fn escape(&mut self, quote: u8) -> Option<char> {
        let rest = &self.text[self.at..];
        let unit = |at: usize| hex(rest.get(at..at + 6)?.strip_prefix(b"\\u")?);
        let (character, len) = match *rest.get(1)? {
            b'u' => char::from_u32(unit(0)?).map(|alone| (alone, 6)).or_else(|| Some((of_surrogates(unit(0)?, unit(6)?)?, 12)))?,
            letter @ (b'"' | b'\'') => (letter == quote).then_some((letter.into(), 2))?,
            letter => (short_escape(letter)?.into(), 2),
        };
        self.at += len;
        Some(character)
    }

    fn any(&mut self) -> Result<Test> {
        self.joined("||", |parser| parser.joined("&&", Self::test, Test::All), Test::Any)
    }

    fn joined(&mut self, token: &str, read: fn(&mut Self) -> Result<Test>, join: fn(Vec<Test>) -> Test) -> Result<Test> {
        let mut tests = vec![read(self)?];
        while self.take(token) {
            tests.push(read(self)?);
        }
        Ok(if tests.len() == 1 { tests.remove(0) } else { join(tests) })
    }

    fn test(&mut self) -> Result<Test> {
        if self.take("!") {
            return Ok(Test::Not(Box::new(self.nested(Self::test)?)));
        }
        if self.take("(") {
            let test = self.nested(Self::any)?;
            return self.need(")").map(|()| test);
        }
        if let Some((_, search)) = [("match(", Search::Whole), ("search(", Search::Part)].into_iter().find(|(name, _)| self.take(name)) {
            let string = self.nested(Self::term)?;
            self.need(",")?;
            let pattern = self.nested(Self::term)?;
            return self.need(")").map(|()| Test::Matches { string, pattern, search });
        }
        let left = self.term()?;
        if self.take("=~") {
            return Ok(Test::Matches { string: left, pattern: self.term()?, search: Search::Operator });
        }
        if self.take("!=") {
            return Ok(Test::Not(Box::new(Test::Compare(left, Comparison::Equal, self.term()?))));
        }
        let comparisons = [
            ("==", Comparison::Equal),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        match comparisons.into_iter().find(|(token, _)| self.take(token)) {
            Some((_, comparison)) => Ok(Test::Compare(left, comparison, self.term()?)),
            None if matches!(left, Term::Length(_) | Term::Count(_) | Term::Value(_)) => Err(self.expected("a comparison")),
            None => Ok(Test::Exists(left)),
        }
    }

    fn term(&mut self) -> Result<Term> {
        let literal = |text: Vec<u8>| Term::Literal(Node::root(text));
        match self.peek() {
            Some(quote @ (b'"' | b'\'')) => return self.string(quote).map(literal),
            Some(b'-' | b'0'..=b'9') => return self.number().map(|number| literal(number.text())),
            Some(origin @ (b'@' | b'$')) => {
                self.at += 1;
                let first = self.shorthand().map(|selector| Step { is_deep: false, selector });
                let steps = self.steps(first.into_iter().collect())?;
                self.root_terms += usize::from(origin == b'$');
                return Ok(if origin == b'$' { Term::Root(steps, self.root_terms - 1) } else { Term::Current(steps) });
            }
            _ => {}
        }
        if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.take(word)) {
            return Ok(literal(word.into()));
        }
        let functions = [("length(", Term::Length as fn(Box<Term>) -> Term), ("count(", Term::Count), ("value(", Term::Value)];
        let function = functions.into_iter().find(|(name, _)| self.take(name));
        let (_, call) = function.ok_or_else(|| self.expected("'@', '$', <string>, '<number>', true, false, null, a function"))?;
        let argument = self.nested(Self::term)?;
        self.need(")").map(|()| call(Box::new(argument)))
    }

    fn number(&mut self) -> Result<Number> {
        let text = self.run(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'));
        let mut canonical = Vec::new();
        let parsed = super::parse::parse(text, &mut canonical, &mut |_| Ok(()));
        parsed.ok().and_then(|_| Number::of(&canonical)).ok_or_else(|| self.expected("'<number>'"))
    }
}
