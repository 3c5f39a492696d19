//! The data types of Redis, as both clients have them: the arguments of a command, what it answers, and what the typed methods make of it.

use super::answer::ClientError;
use super::request::UNEXPECTED;
use ringkv_wire::call::Item;
use ringkv_wire::command::{Call, Command, ErrorCode};
use std::borrow::Cow;

/// Answers are nested no deeper; scripts end below it.
const DEPTH_MAX: usize = 128;

/// What a command answers.
#[derive(Clone, Debug, PartialEq)]
pub enum Data {
    /// There is no such key, field or member.
    Null,
    /// An integer.
    Number(i64),
    /// Values, and all else that is text: a status such as `OK`, a score such as `1.5`.
    Bytes(Vec<u8>),
    /// A list or a set.
    Array(Vec<Data>),
    /// Keys and their values, such as the fields of a hash.
    Map(Vec<(Data, Data)>),
    /// Of one command within a script or a transaction. What fails as a whole is a `ClientError::Failed`.
    Error(String),
}

/// A field of a hash, and its value.
pub type Field = (Vec<u8>, Vec<u8>);

/// An argument of a command: text, bytes or a number.
pub trait Argument: Sync {
    /// The bytes to send. A number is decimal text.
    fn to_bytes(&self) -> Cow<'_, [u8]>;
}

macro_rules! arguments {
    (bytes: $($bytes:ty),*; numbers: $($number:ty),*) => {
        $(impl Argument for $bytes {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                Cow::Borrowed(self.as_ref())
            }
        })*
        $(impl Argument for $number {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                Cow::Owned(self.to_string().into_bytes())
            }
        })*
    };
}

arguments!(bytes: str, String, [u8], Vec<u8>; numbers: u8, u16, u32, u64, usize, i8, i16, i32, i64, isize, f32, f64);

impl<const LEN: usize> Argument for [u8; LEN] {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        Cow::Borrowed(self)
    }
}

impl<T: Argument + ?Sized> Argument for &T {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        (**self).to_bytes()
    }
}

/// The words of a call whose arguments are of different types.
pub(super) fn words<'a>(command: &'a str, arguments: &'a [&dyn Argument]) -> Vec<Cow<'a, [u8]>> {
    std::iter::once(Cow::Borrowed(command.as_bytes())).chain(arguments.iter().map(|argument| argument.to_bytes())).collect()
}

/// A call of these words on a database, or without one in the client's namespace.
pub(super) fn call<'a>(database: Option<u8>, words: &'a [impl AsRef<[u8]>]) -> Command<'a> {
    let words = words.iter().map(AsRef::as_ref).collect::<Vec<_>>().into();
    match database {
        Some(number) => Command::Call(Call { database: number.into(), words }),
        None => Command::NamespaceCall { words },
    }
}

/// A command's name and key, and what follows them.
pub(super) fn keyed<'a>(name: &'a str, key: &'a [u8], rest: impl IntoIterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
    [name.as_bytes(), key].into_iter().chain(rest).collect()
}

/// An answer to a call as it came: its items in one row, see `wire::call`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Called(Vec<Flat>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Flat {
    Null,
    Number(i64),
    Bytes(Vec<u8>),
    Array(u32),
    Map(u32),
    Error(String),
}

impl Called {
    pub(super) fn of(items: &[Item<'_>]) -> Called {
        let flat = |item: &Item<'_>| match *item {
            Item::Null => Flat::Null,
            Item::Number(number) => Flat::Number(number),
            Item::Bytes(bytes) => Flat::Bytes(bytes.to_vec()),
            Item::Array(count) => Flat::Array(count),
            Item::Map(pairs) => Flat::Map(pairs),
            Item::Error(text) => Flat::Error(text.to_owned()),
        };
        Called(items.iter().map(flat).collect())
    }

    /// The command's error, if it has failed as a whole.
    pub(super) fn error(&self) -> Option<&str> {
        if let [Flat::Error(text)] = &self.0[..] { Some(text) } else { None }
    }

    /// The next part of the same answer.
    pub(super) fn extend(&mut self, part: Called) {
        self.0.extend(part.0);
    }

    /// What the command answered.
    ///
    /// # Errors
    /// `Failed` with the command's own words, such as `WRONGTYPE ...`; `Protocol` where the server's answer makes no sense.
    pub fn data(self) -> Result<Data, ClientError> {
        let mut items = self.0.into_iter();
        match (grow(&mut items, 0), items.next()) {
            (Some(Data::Error(message)), None) => Err(ClientError::Failed { code: ErrorCode::Failed, message }),
            (Some(data), None) => Ok(data),
            _ => Err(UNEXPECTED),
        }
    }
}

/// The tree that begins here.
fn grow(items: &mut std::vec::IntoIter<Flat>, depth: usize) -> Option<Data> {
    if depth > DEPTH_MAX {
        return None;
    }
    Some(match items.next()? {
        Flat::Null => Data::Null,
        Flat::Number(number) => Data::Number(number),
        Flat::Bytes(bytes) => Data::Bytes(bytes),
        Flat::Error(text) => Data::Error(text),
        Flat::Array(count) => Data::Array((0..count).map(|_| grow(items, depth + 1)).collect::<Option<_>>()?),
        Flat::Map(pairs) => {
            let pair = |_| Some((grow(items, depth + 1)?, grow(items, depth + 1)?));
            Data::Map((0..pairs).map(pair).collect::<Option<_>>()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flat_answers_become_trees_and_nonsense_an_error() {
        let data = |items: &[Item<'_>]| Called::of(items).data();
        let bytes = |text: &str| Data::Bytes(text.into());
        let items = [Item::Map(1), Item::Bytes(b"a"), Item::Array(2), Item::Number(1), Item::Error("ERR b"), Item::Null];
        assert_eq!(data(&items[..5]), Ok(Data::Map(vec![(bytes("a"), Data::Array(vec![Data::Number(1), Data::Error("ERR b".into())]))])));
        for odd in [&items[..], &items[..3], &[], &[Item::Array(u32::MAX)], &vec![Item::Array(1); 1_000_000]] {
            assert_eq!(data(odd), Err(UNEXPECTED));
        }
        let failed = ClientError::Failed { code: ErrorCode::Failed, message: "WRONGTYPE no".into() };
        assert_eq!(data(&[Item::Error("WRONGTYPE no")]), Err(failed));
    }

    #[test]
    fn arguments_of_many_types_are_the_words_that_redis_reads() {
        let expected: [&[u8]; 8] = [b"set", b"key", b"\0", b"-1", b"1.5", b"text", b"\x01", b"inf"];
        assert_eq!(words("set", &[&"key", &b"\0", &-1, &1.5, &String::from("text"), &vec![1u8], &f64::INFINITY]), expected);
    }
}
