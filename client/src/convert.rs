//! Converts answers to the types of a program. Numbers are stored as decimal text, so `INCR` and other languages can read them.

use crate::answer::{Answer, ClientError, OwnedValue, TimeToLive};
use crate::data::Data;
use crate::request::UNEXPECTED;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

const MISMATCH: ClientError = ClientError::Protocol("it does not convert to the type that was asked for");

/// A type that an answer converts to: bytes, text, numbers, `Option`, pairs and collections.
///
/// ```
/// use ringkv_client::Data;
///
/// assert_eq!(Data::Bytes(b"42".to_vec()).to(), Ok(42_u32));
/// assert_eq!(Data::Array(vec![Data::Number(1), Data::Null]).to(), Ok(vec![Some("1".to_owned()), None]));
/// ```
pub trait FromData: Sized {
    /// `None` if the answer does not fit the type.
    fn from_data(data: Data) -> Option<Self>;
}

impl Data {
    /// Converts the answer.
    ///
    /// # Errors
    /// `Protocol` if it does not fit the type; the command has run all the same. `Failed` for a `Data::Error`.
    pub fn to<T: FromData>(self) -> Result<T, ClientError> {
        match self {
            Data::Error(message) => Err(ClientError::Failed { code: crate::ErrorCode::Failed, message }),
            data => T::from_data(data).ok_or(MISMATCH),
        }
    }
}

impl Answer {
    /// The answer of a call, a get or a multi-get as `Data`. An absent key is `Null`.
    ///
    /// # Errors
    /// `Failed` with the command's own error, and `Protocol` for other kinds of answers.
    pub fn data(self) -> Result<Data, ClientError> {
        match self {
            Answer::Called(called) => called.data(),
            Answer::Value(found) => Ok(Data::Bytes(found.value)),
            Answer::Absent => Ok(Data::Null),
            Answer::Values(all) => Ok(Data::Array(all.into_iter().map(|found| found.map_or(Data::Null, |it| Data::Bytes(it.1))).collect())),
            _ => Err(UNEXPECTED),
        }
    }

    /// Converts the answer, with the errors of [`Answer::data`] and [`Data::to`].
    pub fn to<T: FromData>(self) -> Result<T, ClientError> {
        self.data()?.to()
    }
}

impl OwnedValue {
    /// Converts the value, with the errors of [`Data::to`].
    pub fn to<T: FromData>(self) -> Result<T, ClientError> {
        Data::Bytes(self.value).to()
    }
}

impl FromData for Data {
    fn from_data(data: Data) -> Option<Data> {
        Some(data)
    }
}

/// Ignores the answer.
impl FromData for () {
    fn from_data(_: Data) -> Option<()> {
        Some(())
    }
}

impl FromData for Vec<u8> {
    fn from_data(data: Data) -> Option<Vec<u8>> {
        match data {
            Data::Bytes(bytes) => Some(bytes),
            Data::Number(number) => Some(number.to_string().into_bytes()),
            _ => None,
        }
    }
}

impl FromData for String {
    fn from_data(data: Data) -> Option<String> {
        String::from_utf8(FromData::from_data(data)?).ok()
    }
}

macro_rules! numbers {
    (integers: $($integer:ty),*; floats: $($float:ty),*) => {
        $(impl FromData for $integer {
            fn from_data(data: Data) -> Option<$integer> {
                if let Data::Number(number) = data { i128::from(number).try_into().ok() } else { String::from_data(data)?.parse().ok() }
            }
        })*
        $(impl FromData for $float {
            fn from_data(data: Data) -> Option<$float> {
                String::from_data(data)?.parse().ok()
            }
        })*
    };
}

// Without `u8`, since `Vec<u8>` means bytes.
numbers!(integers: u16, u32, u64, usize, i8, i16, i32, i64, isize; floats: f32, f64);

/// `OK` and numbers other than 0 are true. `Null` is false, as when `SET NX` finds the key.
impl FromData for bool {
    fn from_data(data: Data) -> Option<bool> {
        match data {
            Data::Null => Some(false),
            Data::Bytes(status) if status == b"OK" => Some(true),
            other => i64::from_data(other).map(|number| number != 0),
        }
    }
}

impl<T: FromData> FromData for Option<T> {
    fn from_data(data: Data) -> Option<Option<T>> {
        if data == Data::Null { Some(None) } else { T::from_data(data).map(Some) }
    }
}

impl<A: FromData, B: FromData> FromData for (A, B) {
    fn from_data(data: Data) -> Option<(A, B)> {
        let [first, second] = Vec::<Data>::from_data(data)?.try_into().ok()?;
        Some((A::from_data(first)?, B::from_data(second)?))
    }
}

impl<A: FromData, B: FromData, C: FromData> FromData for (A, B, C) {
    fn from_data(data: Data) -> Option<(A, B, C)> {
        let [first, second, third] = Vec::<Data>::from_data(data)?.try_into().ok()?;
        Some((A::from_data(first)?, B::from_data(second)?, C::from_data(third)?))
    }
}

/// The elements of an array, or the pairs of a map.
fn collect<T: FromData, All: FromIterator<T>>(data: Data) -> Option<All> {
    match data {
        Data::Array(elements) => elements.into_iter().map(T::from_data).collect(),
        Data::Map(pairs) => pairs.into_iter().map(|(key, value)| T::from_data(Data::Array(vec![key, value]))).collect(),
        _ => None,
    }
}

impl<T: FromData> FromData for Vec<T> {
    fn from_data(data: Data) -> Option<Self> {
        collect::<T, _>(data)
    }
}

impl<T: FromData + Ord> FromData for BTreeSet<T> {
    fn from_data(data: Data) -> Option<Self> {
        collect::<T, _>(data)
    }
}

impl<T: FromData + Eq + Hash, S: BuildHasher + Default> FromData for HashSet<T, S> {
    fn from_data(data: Data) -> Option<Self> {
        collect::<T, _>(data)
    }
}

impl<K: FromData + Ord, V: FromData> FromData for BTreeMap<K, V> {
    fn from_data(data: Data) -> Option<Self> {
        collect::<(K, V), _>(data)
    }
}

impl<K: FromData + Eq + Hash, V: FromData, S: BuildHasher + Default> FromData for HashMap<K, V, S> {
    fn from_data(data: Data) -> Option<Self> {
        collect::<(K, V), _>(data)
    }
}

/// The answer of `PTTL`.
impl FromData for TimeToLive {
    fn from_data(data: Data) -> Option<TimeToLive> {
        Some(match i64::from_data(data)? {
            -2 => TimeToLive::Absent,
            -1 => TimeToLive::Never,
            ms => TimeToLive::Remaining(Duration::from_millis(ms.try_into().ok()?)),
        })
    }
}

/// A value that is stored as JSON (feature `serde`).
///
/// ```
/// use ringkv_client::{Data, Json};
///
/// let bytes = Json(("Ada", 36)).encode()?;
/// let Json((name, age)): Json<(String, u8)> = Data::Bytes(bytes).to()?;
/// assert_eq!((&name[..], age), ("Ada", 36));
/// # Ok::<(), ringkv_client::ClientError>(())
/// ```
#[cfg(feature = "serde")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

#[cfg(feature = "serde")]
impl<T: serde::Serialize> Json<T> {
    /// The bytes to store.
    ///
    /// # Errors
    /// `Failed` with `BadRequest` if the value has no JSON form.
    pub fn encode(&self) -> Result<Vec<u8>, ClientError> {
        serde_json::to_vec(&self.0).map_err(|error| ClientError::Failed { code: crate::ErrorCode::BadRequest, message: error.to_string() })
    }
}

#[cfg(feature = "serde")]
impl<T: serde::de::DeserializeOwned> FromData for Json<T> {
    fn from_data(data: Data) -> Option<Json<T>> {
        serde_json::from_slice(&Vec::<u8>::from_data(data)?).ok().map(Json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_converts_only_to_a_type_that_holds_it() {
        let text = |text: &str| Data::Bytes(text.into());
        assert_eq!((text("-7").to(), text("inf").to(), text("18446744073709551615").to()), (Ok(-7), Ok(f64::INFINITY), Ok(u64::MAX)));
        assert_eq!(Data::Map(vec![(text("a"), text("1"))]).to(), Ok(BTreeMap::from([("a".to_owned(), 1)])));
        assert_eq!((Answer::Absent.to(), text("OK").to()), (Ok(None::<String>), Ok(true)));
        for misfit in [Data::Number(-1), Data::Number(65_536), text("1.5"), text(""), Data::Null, Data::Array(Vec::new())] {
            assert_eq!(misfit.to::<u16>(), Err(MISMATCH));
        }
        assert_eq!(Data::Bytes(vec![0xFF]).to::<String>(), Err(MISMATCH));
        assert!(matches!(Data::Error("WRONGTYPE".into()).to::<()>(), Err(ClientError::Failed { .. })));
    }
}
