//! Lua patterns (Lua 5.1 Reference Manual, section 5.4.1), matched without recursion and with counted work.
//!
//! The matcher walks the pattern from left to right. Each repetition that could match in another way leaves a `Choice`, and a mismatch
//! returns to the latest one. As in Lua, a malformed item is an error only when a match reaches it, and a zero byte ends the pattern.

use super::vm::{Error, Stack};
use std::ops::Range;

const CAPTURES_MAX: usize = 32;
/// Repetitions that one match may have open. Each takes 24 bytes.
const CHOICES_MAX: usize = 100_000;
/// A scan pays after this many bytes.
const SCAN_BYTES: usize = 256;
/// A matcher keeps room for this many choices between two matches.
const CHOICES_KEPT: usize = 64;

/// What a pair of parentheses has captured.
pub(crate) enum Capture {
    Text(Range<usize>),
    /// `()`: an offset, counted from 0.
    Position(usize),
}

/// The captures of a match so far. Their bounds are kept apart, because backtracking never has to restore them.
#[derive(Clone, Copy, Default)]
struct Groups {
    count: u8,
    /// A bit for each capture whose `)` has not been reached.
    open: u32,
}

/// A repetition that can still match in another way. Scripts have far less than 4 GiB, so offsets fit 32 bits.
#[derive(Clone, Copy)]
struct Choice {
    /// Where the rest of the pattern was last tried in the subject.
    at: u32,
    /// Where the rest of the pattern begins.
    rest: u32,
    kind: Repetition,
    groups: Groups,
}

#[derive(Clone, Copy)]
enum Repetition {
    /// `*`, `+` and `?` give bytes back, down to this offset of the subject.
    Longest { floor: u32 },
    /// `-` takes one more byte of the class at this offset of the pattern.
    Shortest { class: u32 },
}

/// Offsets in the subject and in the pattern.
#[derive(Clone, Copy)]
struct Cursor {
    at: usize,
    item: usize,
}

/// Matches one pattern against one subject, at any number of places.
pub(crate) struct Matcher<'m> {
    subject: &'m [u8],
    pattern: &'m [u8],
    groups: Groups,
    bounds: [(u32, u32); CAPTURES_MAX],
    /// A bit for each capture of a position.
    positions: u32,
    choices: Vec<Choice>,
}

/// The part of a pattern that counts.
pub(crate) fn before_zero(pattern: &[u8]) -> &[u8] {
    &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())]
}

/// Whether a byte matches `%` and a letter. Any other character behind `%` stands for itself.
#[inline]
fn is_in_named_class(byte: u8, name: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_member != name.is_ascii_uppercase()
}

/// `set` is what stands between the brackets.
fn is_in_set(byte: u8, set: &[u8]) -> bool {
    let (mut rest, is_negated) = set.strip_prefix(b"^").map_or((set, false), |rest| (rest, true));
    loop {
        let (is_member, len) = match *rest {
            [] => return is_negated,
            // A range has ended at the first half of `%%`. Lua pairs the second half with the closing bracket.
            [b'%'] => (byte == b']', 1),
            [b'%', name, ..] => (is_in_named_class(byte, name), 2),
            [low, b'-', high, ..] => ((low..=high).contains(&byte), 3),
            [single, ..] => (byte == single, 1),
        };
        if is_member {
            return !is_negated;
        }
        rest = &rest[len..];
    }
}

/// `class` is one whole character class.
#[inline]
fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match *class {
        [single] => single == byte || single == b'.',
        [b'%', name] => is_in_named_class(byte, name),
        _ => is_in_set(byte, &class[1..class.len() - 1]),
    }
}

/// The character class at the beginning of a pattern that is not empty.
#[inline]
fn first_class(pattern: &[u8]) -> Result<&[u8], Error> {
    match pattern[0] {
        b'%' => pattern.get(..2).ok_or_else(|| "malformed pattern (ends with '%')".into()),
        b'[' => {
            // The first member may be a closing bracket.
            let mut end = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
            while let Some(member) = pattern.get(end) {
                end += if *member == b'%' { 2 } else { 1 };
                if pattern.get(end) == Some(&b']') {
                    return Ok(&pattern[..=end]);
                }
            }
            Err("malformed pattern (missing ']')".into())
        }
        _ => Ok(&pattern[..1]),
    }
}

impl<'m> Matcher<'m> {
    /// `pattern` has no zero byte, and no `^` that anchors it.
    pub(crate) fn new(subject: &'m [u8], pattern: &'m [u8]) -> Matcher<'m> {
        Matcher { subject, pattern, groups: Groups::default(), bounds: [(0, 0); CAPTURES_MAX], positions: 0, choices: Vec::new() }
    }

    /// The first match that begins within `starts`.
    ///
    /// # Errors
    /// The pattern is malformed or too complex, or the run was stopped.
    pub(crate) fn find(&mut self, stack: &Stack<'_>, starts: Range<usize>) -> Result<Option<Range<usize>>, Error> {
        let (required, mut start) = (self.required_class(), starts.start);
        while start < starts.end {
            if let Some(class) = required {
                start += self.scan(stack, class, start..starts.end.min(self.subject.len()), false)?;
                if start == starts.end {
                    break;
                }
            }
            if let Some(end) = self.match_at(stack, start)? {
                // A callback of `gsub` may start other matchers while this one waits.
                self.choices.clear();
                self.choices.shrink_to(CHOICES_KEPT);
                return Ok(Some(start..end));
            }
            start += 1;
        }
        Ok(None)
    }

    /// The class of the first byte of every match, if the pattern begins with one.
    fn required_class(&self) -> Option<&'m [u8]> {
        let pattern = self.pattern.strip_prefix(b"(").unwrap_or(self.pattern);
        if matches!(pattern, [] | [b'(' | b')' | b'$', ..] | [b'%', b'b' | b'f' | b'0'..=b'9', ..]) {
            return None;
        }
        first_class(pattern).ok().filter(|class| !matches!(pattern.get(class.len()), Some(b'*' | b'?' | b'-')))
    }

    /// How many captures the last match has.
    pub(crate) fn captures(&self) -> usize {
        self.groups.count.into()
    }

    /// A capture of the last match, counted from 0. A pattern without any captures has the `whole` match as its first.
    ///
    /// # Errors
    /// There is no such capture, or it was not closed.
    pub(crate) fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Capture, Error> {
        if index >= self.captures() {
            return if index == 0 { Ok(Capture::Text(whole.clone())) } else { Err("invalid capture index".into()) };
        }
        if self.groups.open & 1 << index != 0 {
            return Err("unfinished capture".into());
        }
        let (start, end) = (self.bounds[index].0 as usize, self.bounds[index].1 as usize);
        Ok(if self.positions & 1 << index != 0 { Capture::Position(start) } else { Capture::Text(start..end) })
    }

    /// The end of the match that begins at `start`.
    fn match_at(&mut self, stack: &Stack<'_>, start: usize) -> Result<Option<usize>, Error> {
        self.groups = Groups::default();
        let mut cursor = Cursor { at: start, item: 0 };
        while cursor.item < self.pattern.len() {
            if !self.advance(stack, &mut cursor)? && !self.backtrack(stack, &mut cursor)? {
                return Ok(None);
            }
        }
        Ok(Some(cursor.at))
    }

    /// Matches one item and moves the cursor behind it. Returns false on a mismatch.
    #[inline]
    fn advance(&mut self, stack: &Stack<'_>, cursor: &mut Cursor) -> Result<bool, Error> {
        let (at, items) = (cursor.at, &self.pattern[cursor.item..]);
        stack.spend(1)?;
        let (taken, item_len) = match *items {
            [b'(', b')', ..] => (Some(self.open_capture(at, true).map(|()| 0)?), 2),
            [b'(', ..] => (Some(self.open_capture(at, false).map(|()| 0)?), 1),
            [b')', ..] => (Some(self.close_capture(at).map(|()| 0)?), 1),
            [b'$'] => ((at == self.subject.len()).then_some(0), 1),
            [b'%', b'b', open, close, ..] => (self.balanced(stack, at, open, close)?, 4),
            [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
            [b'%', b'f', b'[', ..] => {
                let set = first_class(&items[2..])?;
                stack.spend(set.len())?;
                let before = at.checked_sub(1).map_or(0, |before| self.subject[before]);
                let is_frontier = !is_in_class(before, set) && is_in_class(self.subject.get(at).copied().unwrap_or(0), set);
                (is_frontier.then_some(0), 2 + set.len())
            }
            [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
            [b'%', digit @ b'0'..=b'9', ..] => (self.repeated_capture(stack, at, digit)?, 2),
            _ => self.repeated_class(stack, *cursor)?,
        };
        let Some(taken) = taken else { return Ok(false) };
        *cursor = Cursor { at: at + taken, item: cursor.item + item_len };
        Ok(true)
    }

    /// Matches a class with its repetition. Returns the bytes that it takes first, and the length of the item.
    #[inline]
    fn repeated_class(&mut self, stack: &Stack<'_>, Cursor { at, item }: Cursor) -> Result<(Option<usize>, usize), Error> {
        let class = first_class(&self.pattern[item..])?;
        stack.spend(class.len() / 2)?;
        let (least, end) = match self.pattern.get(item + class.len()) {
            Some(b'*') => (0, self.subject.len()),
            Some(b'+') => (1, self.subject.len()),
            Some(b'?') => (0, self.subject.len().min(at + 1)),
            Some(b'-') => {
                self.add_choice(at, item + class.len() + 1, Repetition::Shortest { class: item as u32 })?;
                return Ok((Some(0), class.len() + 1));
            }
            _ => return Ok((self.subject.get(at).is_some_and(|byte| is_in_class(*byte, class)).then_some(1), class.len())),
        };
        let taken = self.scan(stack, class, at..end, true)?;
        if taken > least {
            self.add_choice(at + taken, item + class.len() + 1, Repetition::Longest { floor: (at + least) as u32 })?;
        }
        Ok(((taken >= least).then_some(taken), class.len() + 1))
    }

    /// Counts the bytes at the beginning of `range` that are members of a class, or those that are not.
    #[inline]
    fn scan(&self, stack: &Stack<'_>, class: &[u8], range: Range<usize>, is_member: bool) -> Result<usize, Error> {
        if is_member && class == b"." {
            return Ok(range.len());
        }
        let (mut count, piece_bytes) = (0, if class.len() > SCAN_BYTES { 1 } else { SCAN_BYTES });
        for piece in self.subject[range].chunks(piece_bytes) {
            let len = piece.iter().position(|byte| is_in_class(*byte, class) != is_member).unwrap_or(piece.len());
            stack.spend((len + 1) * class.len().div_ceil(2))?;
            count += len;
            if len < piece.len() {
                break;
            }
        }
        Ok(count)
    }

    #[inline]
    fn add_choice(&mut self, at: usize, rest: usize, kind: Repetition) -> Result<(), Error> {
        // A repetition at the end of the pattern is never taken back.
        if rest == self.pattern.len() {
            return Ok(());
        }
        if self.choices.len() == CHOICES_MAX {
            return Err("pattern too complex".into());
        }
        self.choices.push(Choice { at: at as u32, rest: rest as u32, kind, groups: self.groups });
        Ok(())
    }

    /// Moves the cursor to the next alternative. Returns false if there is none.
    #[inline]
    fn backtrack(&mut self, stack: &Stack<'_>, cursor: &mut Cursor) -> Result<bool, Error> {
        while let Some(choice) = self.choices.last_mut() {
            let next = match choice.kind {
                Repetition::Longest { floor } => (choice.at > floor).then(|| choice.at - 1),
                Repetition::Shortest { class } => {
                    let class = &self.pattern[class as usize..choice.rest as usize - 1];
                    stack.spend(class.len())?;
                    self.subject.get(choice.at as usize).is_some_and(|byte| is_in_class(*byte, class)).then_some(choice.at + 1)
                }
            };
            if let Some(next) = next {
                choice.at = next;
                self.groups = choice.groups;
                *cursor = Cursor { at: next as usize, item: choice.rest as usize };
                return Ok(true);
            }
            self.choices.pop();
        }
        Ok(false)
    }

    fn open_capture(&mut self, at: usize, is_position: bool) -> Result<(), Error> {
        let index = self.captures();
        *self.bounds.get_mut(index).ok_or("too many captures")? = (at as u32, at as u32);
        self.positions = self.positions & !(1 << index) | u32::from(is_position) << index;
        self.groups = Groups { count: self.groups.count + 1, open: self.groups.open | u32::from(!is_position) << index };
        Ok(())
    }

    fn close_capture(&mut self, at: usize) -> Result<(), Error> {
        let innermost = self.groups.open.checked_ilog2().ok_or("invalid pattern capture")?;
        self.bounds[innermost as usize].1 = at as u32;
        self.groups.open &= !(1 << innermost);
        Ok(())
    }

    /// `%1` to `%9`: the length of the capture, if its text follows.
    fn repeated_capture(&self, stack: &Stack<'_>, at: usize, digit: u8) -> Result<Option<usize>, Error> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        if index >= self.captures() || self.groups.open & 1 << index != 0 {
            return Err("invalid capture index".into());
        }
        let Capture::Text(range) = self.capture(index, &(0..0))? else { return Ok(None) };
        stack.spend(range.len() / super::vm::BYTES_PER_STEP)?;
        Ok(self.subject[at..].starts_with(&self.subject[range.clone()]).then_some(range.len()))
    }

    /// `%b`: the length of the text up to the matching closing byte.
    fn balanced(&self, stack: &Stack<'_>, at: usize, open: u8, close: u8) -> Result<Option<usize>, Error> {
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (offset, byte) in self.subject[at..].iter().enumerate().skip(1) {
            stack.spend(1)?;
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }
}
