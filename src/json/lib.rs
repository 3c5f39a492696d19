//! JSON as the `JSON.*` commands of Redis see it: text, numbers, paths and edits. The crate has no storage and does no I/O.
//!
//! A value is always held as *canonical text*, which is what JSON.GET answers. It has no white space, one spelling of each string and
//! number, and no name twice in an object. Paths are evaluated on that text, so no tree of values is ever built.
//!
//! A caller works in these steps:
//!
//! 1. [`parse::parse`] makes canonical text of a client's JSON, and [`path::Path::parse`] reads a path.
//! 2. A [`node::Reader`] selects the [`node::Node`]s of a document that a path matches, and reads them. It gets the entries of large
//!    arrays and objects from the caller's [`node::Store`].
//! 3. The caller describes each change as an [`edit::Edit`], and [`edit::rewrite`] applies those that lie in one piece of text.
//!
//! This crate is internal to ringkv and has no stable API.

use std::borrow::Cow;

pub mod edit;
mod filter;
pub mod fuzz;
pub mod layout;
pub mod node;
pub mod number;
pub mod parse;
pub mod path;
mod pattern;
mod select;
#[cfg(test)]
mod tests;
pub mod text;

/// A document has at most this many levels, as in Redis. The values inside its innermost array or object count as one.
pub const LEVELS_MAX: usize = 128;
/// The longest canonical text of a document.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// The longest canonical text of a string. A string and its name are stored in one value of the engine.
pub const STRING_BYTES_MAX: usize = 15 << 20;
/// The longest canonical text of a member's name.
pub const NAME_BYTES_MAX: usize = 64 << 10;

pub const TOO_DEEP: &str = "ERR recursion limit exceeded";
pub const DOCUMENT_TOO_LARGE: &str = "ERR a JSON document has at most 64 MiB";
pub const STRING_TOO_LONG: &str = "ERR a JSON string has at most 15 MiB";
pub const NAME_TOO_LONG: &str = "ERR the name of a JSON member has at most 64 KiB";

/// Scanning this many bytes takes about as long as a lookup of a key, which is the unit of work.
pub const BYTES_OF_LOOKUP: usize = 512;

/// Why a function did not finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The caller's storage needs data from disk or more time.
    Retry,
    /// The error reply for the client.
    Reply(Cow<'static, str>),
}

impl From<&'static str> for Error {
    fn from(text: &'static str) -> Error {
        Error::Reply(text.into())
    }
}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::Reply(text.into())
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Is told of work that was done, in lookups. It may let other tasks run, or stop the function with an error.
pub type Work<'a> = &'a mut dyn FnMut(u32) -> Result<()>;
