//! Lists and texts in the tables that a node sends to its clients.

use ringkv_base::codec::{Malformed, Reader, put_varint};

pub(crate) fn put_list<T>(out: &mut Vec<u8>, all: &[T], mut put: impl FnMut(&T, &mut Vec<u8>)) {
    put_varint(out, all.len() as u64);
    for one in all {
        put(one, out);
    }
}

/// Each element takes at least a byte, so the list grows only with the input.
pub(crate) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    mut read: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    (0..reader.varint()?).map(|_| read(reader)).collect()
}

pub(crate) fn read_text(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    String::from_utf8(reader.bytes()?.to_vec()).map_err(|_| Malformed("text that is not UTF-8"))
}
