//! Checks of a native's arguments, with the error messages of Lua's own functions.

use super::vm::{Error, Outcome, Returned, Stack, Value};

/// Numbers that C can convert to an integer. It turns all others into the lowest one.
const WITHIN_I64: std::ops::Range<f64> = -9_223_372_036_854_775_808.0..9_223_372_036_854_775_808.0;

/// A number without its fraction, as Redis converts it on x86-64.
pub(crate) fn integer_of(number: f64) -> i64 {
    if WITHIN_I64.contains(&number) { number as i64 } else { i64::MIN }
}

impl<'a> Stack<'a> {
    /// An argument. Values that the native has pushed do not count.
    #[inline]
    pub(crate) fn argument(&self, at: usize) -> Value<'_> {
        if at > self.arguments() { Value::None } else { self.value(at) }
    }

    pub(crate) fn bad_argument(&self, at: usize, why: &str) -> Error {
        match self.called_as() {
            (name, true) if at == 1 => format!("calling '{name}' on bad self ({why})").into(),
            (name, is_method) => format!("bad argument #{} to '{name}' ({why})", at as i64 - i64::from(is_method)).into(),
        }
    }

    fn wrong_type(&self, at: usize, wanted: &str) -> Error {
        self.bad_argument(at, &format!("{wanted} expected, got {}", self.argument(at).type_name()))
    }

    pub(crate) fn check_present(&self, at: usize) -> Result<(), Error> {
        if at <= self.arguments() { Ok(()) } else { Err(self.bad_argument(at, "value expected")) }
    }

    /// `wanted` is `Value::Table` or `Value::Function`.
    #[inline]
    pub(crate) fn check_type(&self, at: usize, wanted: Value<'_>) -> Result<(), Error> {
        if self.argument(at) == wanted { Ok(()) } else { Err(self.wrong_type(at, wanted.type_name())) }
    }

    /// A string or a number. Its slot is pinned.
    #[inline]
    pub(crate) fn text_argument(&self, at: usize) -> Result<&'a [u8], Error> {
        let text = if at > self.arguments() { None } else { self.pinned_text(at) };
        text.ok_or_else(|| self.wrong_type(at, "string"))
    }

    pub(crate) fn text_argument_or(&self, at: usize, default: &'a [u8]) -> Result<&'a [u8], Error> {
        if self.argument(at).is_absent() { Ok(default) } else { self.text_argument(at) }
    }

    #[inline]
    pub(crate) fn number_argument(&self, at: usize) -> Result<f64, Error> {
        let number = if at > self.arguments() { None } else { self.number(at)? };
        number.ok_or_else(|| self.wrong_type(at, "number"))
    }

    pub(crate) fn integer_argument(&self, at: usize) -> Result<i64, Error> {
        self.number_argument(at).map(integer_of)
    }

    pub(crate) fn integer_argument_or(&self, at: usize, default: i64) -> Result<i64, Error> {
        if self.argument(at).is_absent() { Ok(default) } else { self.integer_argument(at) }
    }

    /// An index or a count, of which Lua 5.1 uses the lowest 32 bits.
    pub(crate) fn index_argument_or(&self, at: usize, default: i32) -> Result<i32, Error> {
        Ok(self.integer_argument_or(at, default.into())? as i32)
    }

    pub(crate) fn return_number(&mut self, number: f64) -> Outcome {
        self.push_number(number).map(|()| Returned::Values(1))
    }

    pub(crate) fn return_boolean(&mut self, is_true: bool) -> Outcome {
        self.push_boolean(is_true).map(|()| Returned::Values(1))
    }

    pub(crate) fn return_bytes(&mut self, bytes: &[u8]) -> Outcome {
        self.push_bytes(bytes).map(|()| Returned::Values(1))
    }
}
