//! The bytes of this crate's messages and records.
//!
//! A struct is its fields in order, and an enum a tag (u8) and then its fields. Numbers and truths are varints, and a version has 16 bytes.
//! Texts and byte strings have their length in front, and lists their count. An option is a list of at most one.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::Version;

pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let found = Self::read(&mut reader)?;
        reader.end().map(|()| found)
    }
}

/// A string of bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes(pub Vec<u8>);

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Wire for $number {
            fn put(&self, out: &mut Vec<u8>) {
                put_varint(out, u64::from(*self));
            }

            fn read(reader: &mut Reader<'_>) -> Result<$number, Malformed> {
                <$number>::try_from(reader.varint()?).map_err(|_| Malformed("a number is too large"))
            }
        }
    )*};
}
numbers!(u8, u16, u32, u64);

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn read(reader: &mut Reader<'_>) -> Result<bool, Malformed> {
        Ok(reader.u8()? != 0)
    }
}

impl Wire for Version {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Version, Malformed> {
        Ok(Version::from_bytes(reader.array()?))
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.0);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Bytes, Malformed> {
        Ok(Bytes(reader.bytes()?.to_vec()))
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<String, Malformed> {
        String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| Malformed("a text is not UTF-8"))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|item| item.put(out));
    }

    /// Each item takes a byte at least, so a false count ends with the input.
    fn read(reader: &mut Reader<'_>) -> Result<Vec<T>, Malformed> {
        (0..reader.varint()?).map(|_| T::read(reader)).collect()
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Option<T>, Malformed> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

/// Declares a struct with public fields, and its bytes.
macro_rules! wire_struct {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $of:ty,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name { $($(#[$doc])* pub $field: $of,)* }

        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::wire::Wire::put(&self.$field, out);)*
            }

            fn read(reader: &mut ringkv_base::codec::Reader<'_>) -> Result<$name, ringkv_base::codec::Malformed> {
                Ok($name { $($field: $crate::wire::Wire::read(reader)?,)* })
            }
        }
    };
}

/// Declares an enum with the tags of its variants, and its bytes.
macro_rules! wire_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $tag:literal $variant:ident $({ $($field:ident: $of:ty),* })?,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$doc])* $variant $({ $($field: $of),* })?,)* }

        impl $crate::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($crate::wire::Wire::put($field, out);)*)?
                    })*
                }
            }

            fn read(reader: &mut ringkv_base::codec::Reader<'_>) -> Result<$name, ringkv_base::codec::Malformed> {
                Ok(match reader.u8()? {
                    $($tag => $name::$variant $({ $($field: $crate::wire::Wire::read(reader)?),* })?,)*
                    _ => return Err(ringkv_base::codec::Malformed("an unknown tag")),
                })
            }
        }
    };
}

pub(crate) use {wire_enum, wire_struct};
