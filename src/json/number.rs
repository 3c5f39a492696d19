//! Numbers as Redis has them: integers of 64 bits, signed or not, and finite doubles. An integer stays one until it meets a double.

use super::Result;
use std::cmp::Ordering;
use std::io::Write;

const OVERFLOW: &str = "ERR numeric overflow";
const NOT_A_NUMBER: &str = "ERR result is not a number";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// From `i64::MIN` to `u64::MAX`.
    Integer(i128),
    Float(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Add,
    Multiply,
    Power,
}

impl Number {
    /// The value of a text that has the syntax of a JSON number. It is `None` for other values, and beyond the range of a double.
    pub fn of(text: &[u8]) -> Option<Number> {
        let text = std::str::from_utf8(text).ok().filter(|text| text.starts_with(|first: char| first == '-' || first.is_ascii_digit()))?;
        let integer = text.parse::<i64>().map(i128::from).or_else(|_| text.parse::<u64>().map(i128::from));
        match integer {
            Ok(integer) if text != "-0" => Some(Number::Integer(integer)),
            _ => text.parse().ok().filter(|float: &f64| float.is_finite()).map(Number::Float),
        }
    }

    /// The integer, if a RESP integer can hold it.
    pub fn as_i64(self) -> Option<i64> {
        if let Number::Integer(integer) = self { integer.try_into().ok() } else { None }
    }

    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    /// Appends the canonical text. A double gets the fewest digits that read back as the same value, and a point or an exponent.
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Number::Integer(integer) => write!(out, "{integer}").expect("a vector takes all bytes"),
            Number::Float(float) => out.extend(zmij::Buffer::new().format_finite(float).bytes().filter(|byte| *byte != b'+')),
        }
    }

    pub fn text(self) -> Vec<u8> {
        let mut text = Vec::with_capacity(24);
        self.put(&mut text);
        text
    }

    /// As in Redis, only the element of an array (`is_element`) is calculated as an integer above `i64::MAX`.
    ///
    /// # Errors
    /// The result of two integers is out of range, or that of other numbers is not finite.
    pub fn apply(self, operation: Operation, other: Number, is_element: bool) -> Result<Number> {
        let range = i128::from(i64::MIN)..=if is_element { u64::MAX.into() } else { i64::MAX.into() };
        if let (Number::Integer(one), Number::Integer(other)) = (self, other)
            && range.contains(&one)
            && range.contains(&other)
        {
            let result = match operation {
                Operation::Add => one.checked_add(other),
                Operation::Multiply => one.checked_mul(other),
                Operation::Power => u32::try_from(other).ok().and_then(|exponent| one.checked_pow(exponent)),
            };
            return Ok(Number::Integer(result.filter(|result| range.contains(result)).ok_or(OVERFLOW)?));
        }
        let result = match operation {
            Operation::Add => self.as_f64() + other.as_f64(),
            Operation::Multiply => self.as_f64() * other.as_f64(),
            Operation::Power => self.as_f64().powf(other.as_f64()),
        };
        if result.is_finite() { Ok(Number::Float(result)) } else { Err(NOT_A_NUMBER.into()) }
    }

    pub(crate) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
            _ => self.as_f64().partial_cmp(&other.as_f64()),
        }
    }
}
