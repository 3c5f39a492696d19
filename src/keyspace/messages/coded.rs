//! The bytes of the messages that the leaders of a cluster's groups send each other. Numbers are varints, lists have their length in
//! front, and an enum has a tag byte. Fields and tags may only be added under a new tag.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::OwnedArgs;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// A list gets room for at most so many items before they are read.
const RESERVED_MAX: usize = 1024;

pub type Decoded<T> = Result<T, Malformed>;

/// A value that can be sent. `coded_struct!` and `coded_enum!` implement it field by field.
pub trait Coded: Sized {
    fn put(&self, out: &mut Vec<u8>);

    fn read(reader: &mut Reader<'_>) -> Decoded<Self>;

    fn put_list(list: &[Self], out: &mut Vec<u8>) {
        list.len().put(out);
        list.iter().for_each(|item| item.put(out));
    }

    fn read_list(reader: &mut Reader<'_>) -> Decoded<Vec<Self>> {
        let count = Some(usize::read(reader)?).filter(|count| *count <= reader.rest().len()).ok_or(Malformed("a list that is cut off"))?;
        let mut list = Vec::with_capacity(count.min(RESERVED_MAX));
        for _ in 0..count {
            list.push(Self::read(reader)?);
        }
        Ok(list)
    }

    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Decoded<Self> {
        Self::read(&mut Reader::new(bytes))
    }
}

/// Fields that are left out get their defaults, if the list ends with `..`.
#[macro_export]
macro_rules! coded_struct {
    ($(#[$inline:meta])? $type:ident { $($field:ident),+ $(, ..$rest:expr)? }) => {
        impl $crate::messages::coded::Coded for $type {
            $(#[$inline])?
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::messages::coded::Coded::put(&self.$field, out);)+
            }

            $(#[$inline])?
            fn read(reader: &mut ringkv_base::codec::Reader<'_>) -> $crate::messages::coded::Decoded<$type> {
                Ok($type { $($field: $crate::messages::coded::Coded::read(reader)?),+ $(, ..$rest)? })
            }
        }
    };
}

/// Variants that are left out must not be sent.
#[macro_export]
macro_rules! coded_enum {
    ($(#[$inline:meta])? $type:ident { $($tag:literal => $variant:ident $(($($item:ident),+))? $({ $($field:ident),+ })?),+ $(,)? }) => {
        impl $crate::messages::coded::Coded for $type {
            $(#[$inline])?
            fn put(&self, out: &mut Vec<u8>) {
                #[allow(unreachable_patterns, reason = "some enums are sent whole")]
                match self {
                    $($type::$variant $(($($item),+))? $({ $($field),+ })? => {
                        out.push($tag);
                        $($($crate::messages::coded::Coded::put($item, out);)+)?
                        $($($crate::messages::coded::Coded::put($field, out);)+)?
                    })+
                    _ => unreachable!(concat!("this ", stringify!($type), " is only for the cores of one node")),
                }
            }

            $(#[$inline])?
            fn read(reader: &mut ringkv_base::codec::Reader<'_>) -> $crate::messages::coded::Decoded<$type> {
                Ok(match reader.u8()? {
                    $($tag => {
                        $($(let $item = $crate::messages::coded::Coded::read(reader)?;)+)?
                        $($(let $field = $crate::messages::coded::Coded::read(reader)?;)+)?
                        $type::$variant $(($($item),+))? $({ $($field),+ })?
                    })+
                    _ => return Err(ringkv_base::codec::Malformed(concat!("an unknown ", stringify!($type)))),
                })
            }
        }
    };
}

/// For a type that is sent as another one.
#[macro_export]
macro_rules! coded_as {
    ($type:ty, $other:ty, $to:expr, $from:expr) => {
        impl $crate::messages::coded::Coded for $type {
            #[inline]
            fn put(&self, out: &mut Vec<u8>) {
                let to: fn(&$type) -> $other = $to;
                $crate::messages::coded::Coded::put(&to(self), out);
            }

            #[inline]
            fn read(reader: &mut ringkv_base::codec::Reader<'_>) -> $crate::messages::coded::Decoded<$type> {
                let from: fn($other) -> Option<$type> = $from;
                from($crate::messages::coded::Coded::read(reader)?)
                    .ok_or(ringkv_base::codec::Malformed(concat!("an impossible ", stringify!($type))))
            }
        }
    };
}

pub use {coded_as, coded_enum, coded_struct};

impl Coded for u8 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Decoded<u8> {
        reader.u8()
    }

    fn put_list(list: &[u8], out: &mut Vec<u8>) {
        // With an exact fit, the next field would move a long list to a new buffer.
        out.reserve(list.len() + list.len() / 16);
        put_bytes(out, list);
    }

    fn read_list(reader: &mut Reader<'_>) -> Decoded<Vec<u8>> {
        reader.bytes().map(<[u8]>::to_vec)
    }
}

impl Coded for u64 {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, *self);
    }

    #[inline]
    fn read(reader: &mut Reader<'_>) -> Decoded<u64> {
        reader.varint()
    }
}

coded_as!(bool, u8, |flag| u8::from(*flag), |byte| (byte <= 1).then_some(byte == 1));
coded_as!(u16, u64, |number| u64::from(*number), |number| number.try_into().ok());
coded_as!(u32, u64, |number| u64::from(*number), |number| number.try_into().ok());
coded_as!(usize, u64, |number| *number as u64, |number| number.try_into().ok());
coded_as!(i64, u64, |number| *number as u64, |number| Some(number as i64));
coded_as!(f64, u64, |number| number.to_bits(), |bits| Some(f64::from_bits(bits)));
coded_as!(String, Vec<u8>, |text| text.clone().into_bytes(), |bytes| String::from_utf8(bytes).ok());

/// A receipt is about the sender's log. The sender waits for it first.
impl Coded for Receipt {
    fn put(&self, _: &mut Vec<u8>) {}

    fn read(_: &mut Reader<'_>) -> Decoded<Receipt> {
        Ok(Receipt::FULFILLED)
    }
}

impl<T: Coded> Coded for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put_list(self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Vec<T>> {
        T::read_list(reader)
    }
}

impl<T: Coded> Coded for Arc<[T]> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put_list(self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Arc<[T]>> {
        T::read_list(reader).map(Arc::from)
    }
}

impl<T: Coded> Coded for Arc<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Arc<T>> {
        T::read(reader).map(Arc::new)
    }
}

impl<T: Coded> Coded for Rc<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Rc<T>> {
        T::read(reader).map(Rc::new)
    }
}

impl<T: Coded> Coded for Option<T> {
    #[inline(always)]
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    #[inline(always)]
    fn read(reader: &mut Reader<'_>) -> Decoded<Option<T>> {
        Ok(if bool::read(reader)? { Some(T::read(reader)?) } else { None })
    }
}

impl<T: Coded, E: Coded> Coded for Result<T, E> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_ok().put(out);
        match self {
            Ok(value) => value.put(out),
            Err(error) => error.put(out),
        }
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Result<T, E>> {
        Ok(if bool::read(reader)? { Ok(T::read(reader)?) } else { Err(E::read(reader)?) })
    }
}

impl<A: Coded, B: Coded> Coded for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<(A, B)> {
        Ok((A::read(reader)?, B::read(reader)?))
    }
}

impl<T: Coded + PartialOrd> Coded for Range<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.start.put(out);
        self.end.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Range<T>> {
        Some(T::read(reader)?..T::read(reader)?).filter(|range| range.start <= range.end).ok_or(Malformed("a range that runs backwards"))
    }
}

impl Coded for OwnedArgs {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.args().iter().for_each(|word| put_bytes(out, word));
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<OwnedArgs> {
        let count = usize::read(reader)?;
        let mut words = OwnedArgs::with_capacity(count.min(RESERVED_MAX), reader.rest().len().min(32 * count.min(RESERVED_MAX)));
        for _ in 0..count {
            words.push(reader.bytes()?);
        }
        Ok(words)
    }
}

impl Coded for KeyMap {
    fn put(&self, out: &mut Vec<u8>) {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        put_bytes(out, &bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<KeyMap> {
        KeyMap::decode(reader.bytes()?)
    }
}

/// For tests: decodes every prefix of `bytes`, and seeded changes of them. Whatever is accepted must be sent as bytes that mean the same.
pub fn try_damaged<T: Coded>(bytes: &[u8]) {
    try_damaged_with_trailers::<T>(bytes, 0);
}

/// The same for a message that ends with optional fields. It may be cut before each of them.
pub fn try_damaged_with_trailers<T: Coded>(bytes: &[u8], trailers: usize) {
    assert_eq!(T::decode(bytes).map(|value| value.encoded()).as_deref(), Ok(bytes));
    assert_eq!((0..bytes.len()).filter(|len| T::decode(&bytes[..*len]).is_ok()).count(), trailers);
    let mut prng = ringkv_base::prng::Prng::new(1);
    for _ in 0..2_000 {
        let mut damaged = bytes.to_vec();
        for _ in 0..prng.between(1, 3) {
            damaged[prng.below(bytes.len() as u64) as usize] = if prng.one_in(2) { prng.next_u64() } else { prng.below(16) } as u8;
        }
        if let Ok(again) = T::decode(&damaged).map(|value| value.encoded()) {
            assert_eq!(T::decode(&again).map(|value| value.encoded()), Ok(again));
        }
    }
}
