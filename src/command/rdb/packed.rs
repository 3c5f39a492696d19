//! The rows of short texts in which Redis packs small collections, and its compression of strings: as they stand in what DUMP gives.

use ringkv_base::codec::{Malformed, Reader};
use std::borrow::Cow;

const END: u8 = 0xFF;
/// A row is read in one step. Redis keeps a few hundred words in one, unless its settings say otherwise.
const WORDS_MAX: usize = 1 << 20;
const TOO_MANY: Malformed = Malformed("too many entries in one piece");

pub(crate) type Words<'a> = Vec<Cow<'a, [u8]>>;

/// A whole number of so many bytes, the lowest first, with its sign.
pub(crate) fn signed(bytes: &[u8]) -> i64 {
    let value = bytes.iter().rev().fold(0u64, |value, byte| value << 8 | u64::from(*byte));
    let unused = 64 - 8 * bytes.len() as u32;
    (value << unused) as i64 >> unused
}

pub(crate) fn number(value: i64) -> Cow<'static, [u8]> {
    value.to_string().into_bytes().into()
}

/// Of a listpack.
pub(crate) fn listpack(bytes: &[u8]) -> Result<Words<'_>, Malformed> {
    let (mut reader, mut words) = (Reader::new(bytes), Vec::new());
    reader.take(6)?;
    loop {
        let before = reader.rest().len();
        let first = reader.u8()?;
        let low = usize::from(first);
        let mut text = |len: usize| reader.take(len).map(Cow::Borrowed);
        let word = match first {
            END => return Ok(words),
            0..0x80 => number(i64::from(first)),
            0x80..0xC0 => text(low & 0x3F)?,
            0xC0..0xE0 => {
                let value = (low as i64 & 0x1F) << 8 | i64::from(reader.u8()?);
                number(if value >= 1 << 12 { value - (1 << 13) } else { value })
            }
            0xE0..0xF0 => {
                let len = (low & 0x0F) << 8 | usize::from(reader.u8()?);
                reader.take(len)?.into()
            }
            0xF0 => {
                let len = reader.u32()? as usize;
                reader.take(len)?.into()
            }
            0xF1..=0xF4 => number(signed(reader.take([2, 3, 4, 8][low - 0xF1])?)),
            _ => return Err(Malformed("an unknown entry of a listpack")),
        };
        let len = before - reader.rest().len();
        // Where the longer form has a zero in front, Redis 8.8 and Valkey 9.1 leave it out.
        let is_short = back_len_bytes(len) > back_len_bytes(len - 1) && len > 128 && reader.rest().first() != Some(&0);
        reader.take(back_len_bytes(len) - usize::from(is_short))?;
        add(&mut words, word)?;
    }
}

fn add<'a>(words: &mut Words<'a>, word: Cow<'a, [u8]>) -> Result<(), Malformed> {
    if words.len() == WORDS_MAX {
        return Err(TOO_MANY);
    }
    words.push(word);
    Ok(())
}

/// An entry's length stands behind it, for readers that go backwards. These are its sizes before Redis 8.8 and Valkey 9.1: the lengths
/// 16,383, 2,097,151 and 268,435,455 take a byte more than they need.
fn back_len_bytes(len: usize) -> usize {
    match len {
        ..128 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Of a ziplist.
pub(crate) fn ziplist(bytes: &[u8]) -> Result<Words<'_>, Malformed> {
    let (mut reader, mut words) = (Reader::new(bytes), Vec::new());
    reader.take(10)?;
    loop {
        match reader.u8()? {
            END => return Ok(words),
            // The length of the entry before.
            0xFE => drop(reader.take(4)?),
            _ => {}
        }
        let first = reader.u8()?;
        let low = usize::from(first & 0x3F);
        let word = match first {
            0..0x40 => reader.take(low)?.into(),
            0x40..0x80 => {
                let len = low << 8 | usize::from(reader.u8()?);
                reader.take(len)?.into()
            }
            0x80 => {
                let len = u32::from_be_bytes(reader.array()?) as usize;
                reader.take(len)?.into()
            }
            0xC0 => number(signed(reader.take(2)?)),
            0xD0 => number(signed(reader.take(4)?)),
            0xE0 => number(signed(reader.take(8)?)),
            0xF0 => number(signed(reader.take(3)?)),
            0xFE => number(signed(reader.take(1)?)),
            0xF1..=0xFD => number(i64::from(first & 0x0F) - 1),
            _ => return Err(Malformed("an unknown entry of a ziplist")),
        };
        add(&mut words, word)?;
    }
}

/// Of a set of whole numbers.
pub(crate) fn intset(bytes: &[u8]) -> Result<Words<'_>, Malformed> {
    let mut reader = Reader::new(bytes);
    let (width, len) = (reader.u32()? as usize, reader.u32()? as usize);
    if !matches!(width, 2 | 4 | 8) || reader.rest().len() != width.saturating_mul(len) {
        return Err(Malformed("a set of numbers has another length than it says"));
    }
    if len > WORDS_MAX {
        return Err(TOO_MANY);
    }
    Ok(reader.rest().chunks_exact(width).map(|bytes| number(signed(bytes))).collect())
}

/// A compressed string (LZF), which is `len` bytes long.
pub(crate) fn expanded(bytes: &[u8], len: usize) -> Result<Vec<u8>, Malformed> {
    let (mut reader, mut out) = (Reader::new(bytes), Vec::with_capacity(len.min(88 * bytes.len())));
    while !reader.is_empty() && out.len() <= len {
        expand_step(&mut reader, &mut out)?;
    }
    if out.len() == len { Ok(out) } else { Err(WRONG_LENGTH) }
}

pub(crate) const WRONG_LENGTH: Malformed = Malformed("a compressed string has another length than it says");
/// The most that one step reads, and how far back it may reach in its output.
pub(crate) const STEP_BYTES_MAX: usize = 33;
pub(crate) const WINDOW_BYTES: usize = 8192;

/// Expands one run of literal bytes, or one repetition.
#[inline]
pub(crate) fn expand_step(reader: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<(), Malformed> {
    let first = usize::from(reader.u8()?);
    if first < 0x20 {
        out.extend_from_slice(reader.take(first + 1)?);
        return Ok(());
    }
    let more = if first >> 5 == 7 { usize::from(reader.u8()?) } else { 0 };
    let back = ((first & 0x1F) << 8 | usize::from(reader.u8()?)) + 1;
    let from = out.len().checked_sub(back).ok_or(Malformed("a repetition of what was never there"))?;
    let end = out.len() + (first >> 5) + more + 2;
    if back == 1 {
        out.resize(end, out[from]);
    }
    // It may repeat what it writes itself. Then each step copies all that the steps before have written.
    while out.len() < end {
        out.extend_from_within(from..out.len().min(from + end - out.len()));
    }
    Ok(())
}

/// A listpack that is being written.
#[derive(Default)]
pub(crate) struct Listpack {
    entries: Vec<u8>,
    count: u16,
}

impl Listpack {
    pub(crate) fn number(&mut self, value: u64) {
        match u8::try_from(value) {
            Ok(small) if small < 0x80 => self.entry(&[small], b""),
            _ => self.entry(&[0xF4], &value.to_le_bytes()),
        }
    }

    pub(crate) fn text(&mut self, text: &[u8]) {
        match text.len() {
            len @ ..0x40 => self.entry(&[0x80 | len as u8], text),
            len @ 0x40..0x1000 => self.entry(&[0xE0 | (len >> 8) as u8, len as u8], text),
            len => self.entry(&[&[0xF0][..], &(len as u32).to_le_bytes()].concat(), text),
        }
    }

    fn entry(&mut self, head: &[u8], body: &[u8]) {
        self.entries.extend_from_slice(head);
        self.entries.extend_from_slice(body);
        let len = head.len() + body.len();
        let bytes = back_len_bytes(len);
        for at in (0..bytes).rev() {
            let more = if at + 1 == bytes { 0 } else { 0x80 };
            self.entries.push((len >> (7 * at)) as u8 & 0x7F | more);
        }
        self.count = self.count.saturating_add(1);
    }

    /// Puts the entries of another one behind those of this one.
    pub(crate) fn append(&mut self, other: Listpack) {
        self.entries.extend(other.entries);
        self.count = self.count.saturating_add(other.count);
    }

    /// The whole listpack.
    pub(crate) fn finish(self) -> Vec<u8> {
        let len = self.entries.len() as u32 + 7;
        [&len.to_le_bytes()[..], &self.count.to_le_bytes(), &self.entries, &[END]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn a_listpack_is_read_as_it_was_written() {
        let texts: Vec<Vec<u8>> = [0, 1, 63, 64, 127, 4095, 4096, 20_000, 3_000_000].iter().map(|len| vec![b'x'; *len]).collect();
        let numbers = [0, 127, 128, 1 << 40, i64::MAX as u64];
        let mut pack = Listpack::default();
        texts.iter().for_each(|text| pack.text(text));
        numbers.iter().for_each(|value| pack.number(*value));
        let bytes = pack.finish();
        let words = listpack(&bytes).unwrap();
        let wanted: Vec<Vec<u8>> = texts.into_iter().chain(numbers.map(|value| value.to_string().into_bytes())).collect();
        assert!(words.iter().map(|word| word.to_vec()).eq(wanted));
        assert!(listpack(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn both_forms_of_a_back_length_are_read() {
        for (len, short) in [(16_383, &[0x7F, 0xFF][..]), (2_097_151, &[0x7F, 0xFF, 0xFF])] {
            let (text, mut pack) = (vec![b'x'; len - 5], Listpack::default());
            pack.text(&text);
            pack.number(0);
            let old = pack.finish();
            assert_eq!(old[6 + len..][..=short.len()], [&[0, 0xFF][..], &short[1..]].concat());
            let new = [&old[..6 + len], short, &old[6 + len + short.len() + 1..]].concat();
            [old, new].iter().for_each(|bytes| assert!(listpack(bytes).unwrap() == [&text[..], b"0"]));
        }
    }

    #[test]
    fn numbers_have_their_signs() {
        assert_eq!([signed(&[0xFE]), signed(&[0, 0x80]), signed(&[1, 0, 0]), signed(&[0xFF; 8])], [-2, -32_768, 1, -1]);
        // 13 bits of a listpack, and each width of a ziplist.
        let pack = [0, 0, 0, 0, 0, 0, 0xDF, 0xFF, 2, 0xC0, 0x80, 2, 0xFF];
        assert_eq!(listpack(&pack).unwrap(), [number(-1), number(128)]);
        let list = [&[0; 10][..], &[0, 0xF1, 2, 0xFD, 2, 0xFE, 0x80, 3, 0xC0, 0, 0x80, 4, 0xF0, 0, 0, 0x80, 0xFF]].concat();
        assert_eq!(ziplist(&list).unwrap(), [0, 12, -128, -32_768, -8_388_608].map(number));
    }

    #[test]
    fn what_is_broken_is_refused() {
        let mut prng = Prng::new(9);
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..prng.below(40)).map(|_| if prng.one_in(3) { 0xFF } else { prng.next_u64() as u8 }).collect();
            // Whatever comes of them, it ends and takes little.
            let _ = (listpack(&bytes), ziplist(&bytes), intset(&bytes));
            assert!(expanded(&bytes, 100).is_ok_and(|out| out.len() == 100) || expanded(&bytes, 100).is_err());
        }
        assert!(expanded(&[0x20, 0], 3).is_err() && expanded(&[0, b'a', 0x20, 0], 4).is_ok_and(|out| out == b"aaaa"));
    }
}
