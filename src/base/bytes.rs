//! Strings of bytes: changing one in the middle, and comparing two.

use std::ops::Range;

/// `new` takes the place of some bytes.
pub fn replace(bytes: &mut Vec<u8>, place: Range<usize>, new: &[u8]) {
    let (len, end) = (bytes.len(), place.start + new.len());
    if end > place.end {
        bytes.resize(len + end - place.end, 0);
    }
    bytes.copy_within(place.end..len, end);
    bytes[place.start..end].copy_from_slice(new);
    if end < place.end {
        bytes.truncate(len - (place.end - end));
    }
}

/// The position of the first `wanted`. It looks at eight bytes at a time, and is made for short strings such as keys.
#[inline]
pub fn position(bytes: &[u8], wanted: u8) -> Option<usize> {
    const EACH: u64 = u64::MAX / 0xFF;

    let find = |at: usize, eight: &[u8; 8]| {
        let word = u64::from_le_bytes(*eight) ^ (u64::from(wanted) * EACH);
        // The lowest mark is that of the first zero. Higher ones may be wrong.
        let marks = word.wrapping_sub(EACH) & !word & (0x80 * EACH);
        (marks != 0).then(|| at + marks.trailing_zeros() as usize / 8)
    };
    let Some(last) = bytes.last_chunk::<8>() else {
        let Some((low, high)) = bytes.first_chunk().zip(bytes.last_chunk()) else { return bytes.iter().position(|byte| *byte == wanted) };
        let both = u64::from(u32::from_le_bytes(*low)) | u64::from(u32::from_le_bytes(*high)) << 32;
        return find(0, &both.to_le_bytes()).map(|at| if at < 4 { at } else { at + bytes.len() - 8 });
    };
    bytes.as_chunks::<8>().0.iter().enumerate().find_map(|(at, eight)| find(8 * at, eight)).or_else(|| find(bytes.len() - 8, last))
}

/// Compares two strings for equality. Names often have equal lengths and differ at their ends. Short strings skip `memcmp`: the call costs
/// more than the comparison, and glibc takes 100 ns for the dangling pointer of an empty one.
#[inline(always)]
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    #[inline(always)]
    fn have_same_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
        one.last_chunk::<N>() == other.last_chunk::<N>() && one.first_chunk::<N>() == other.first_chunk::<N>()
    }
    let len = one.len();
    len == other.len()
        && one.last_chunk::<8>() == other.last_chunk::<8>()
        && if len >= 8 {
            have_same_ends::<8>(one, other) && (len <= 16 || if len <= 32 { have_same_ends::<16>(one, other) } else { one == other })
        } else if len >= 4 {
            have_same_ends::<4>(one, other)
        } else {
            have_same_ends::<1>(one, other) && one.get(1) == other.get(1)
        }
}

/// Whether a word in any case is `lower`, which has no capital letter. Each request of a pipeline asks this of its command's name.
#[inline]
pub fn is_word(word: &[u8], lower: &[u8]) -> bool {
    /// Both ends of a word, which may overlap.
    fn ends<const N: usize>(word: &[u8]) -> Option<u64> {
        let mut both = [0; 8];
        both[..N].copy_from_slice(word.first_chunk::<N>()?);
        both[N..2 * N].copy_from_slice(word.last_chunk::<N>()?);
        Some(u64::from_le_bytes(both))
    }
    let eight = |chunk: Option<&[u8; 8]>| chunk.copied().map(u64::from_le_bytes);
    let is_same = |word: Option<u64>, lower: Option<u64>| word.map(lowered) == lower;
    word.len() == lower.len()
        && match word.len() {
            2..4 => is_same(ends::<2>(word), ends::<2>(lower)),
            4..=8 => is_same(ends::<4>(word), ends::<4>(lower)),
            9..=16 => {
                is_same(eight(word.first_chunk()), eight(lower.first_chunk()))
                    && is_same(eight(word.last_chunk()), eight(lower.last_chunk()))
            }
            _ => word.eq_ignore_ascii_case(lower),
        }
}

/// Eight bytes with small letters in place of capital ones.
#[inline]
fn lowered(bytes: u64) -> u64 {
    const EACH: u64 = u64::MAX / 0xFF;
    // Adding to the low seven bits sets the top bit of each byte from some value on, and carries nothing into the next.
    let from = |least: u8| (bytes & (0x7F * EACH)) + u64::from(0x80 - least) * EACH;
    let capitals = from(b'A') & !from(b'Z' + 1) & !bytes & (0x80 * EACH);
    bytes | capitals >> 2
}

/// The bytes of one string that others have taken the place of in another: all before them and behind them is the same.
pub fn differ(one: &[u8], other: &[u8]) -> Range<usize> {
    let start = shared(one, other);
    start..one.len() - shared_end(&one[start..], &other[start..])
}

/// How many bytes two strings share from their beginning.
fn shared(one: &[u8], other: &[u8]) -> usize {
    let (ones, others) = (one.as_chunks::<8>().0, other.as_chunks::<8>().0);
    let at = 8 * ones.iter().zip(others).take_while(|(one, other)| one == other).count();
    at + one[at..].iter().zip(&other[at..]).take_while(|(one, other)| one == other).count()
}

/// The same from their end.
fn shared_end(one: &[u8], other: &[u8]) -> usize {
    let (ones, others) = (one.as_rchunks::<8>().1, other.as_rchunks::<8>().1);
    let at = 8 * ones.iter().rev().zip(others.iter().rev()).take_while(|(one, other)| one == other).count();
    let (one, other) = (&one[..one.len() - at], &other[..other.len() - at]);
    at + one.iter().rev().zip(other.iter().rev()).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    #[test]
    fn what_differs_makes_one_string_of_the_other() {
        let mut prng = Prng::new(3);
        for _ in 0..5_000 {
            // Of few letters, so that they share much.
            let mut draw = |len: u64| (0..prng.below(len)).map(|_| b'a' + prng.below(2) as u8).collect::<Vec<u8>>();
            let (start, end, old, new) = (draw(40), draw(40), draw(6), draw(6));
            let (mut one, other) = ([&start[..], &old, &end].concat(), [&start[..], &new, &end].concat());
            let place = differ(&one, &other);
            assert!(place.len() <= old.len(), "{one:?} {other:?}");
            let taken = other[place.start..other.len() - (one.len() - place.end)].to_vec();
            replace(&mut one, place, &taken);
            assert_eq!(one, other);
        }
    }

    #[test]
    fn strings_that_differ_in_any_one_byte_are_not_the_same() {
        for len in 0..70 {
            let one = vec![7; len];
            assert!(is_same(&one, &one.clone()) && !is_same(&one, &vec![7; len + 1]));
            for at in 0..len {
                let mut other = one.clone();
                other[at] = 8;
                assert!(!is_same(&one, &other), "{at} of {len}");
            }
        }
    }

    #[test]
    fn a_word_is_the_same_in_any_case_and_in_nothing_else() {
        for len in 0..20 {
            let lower: Vec<u8> = b"az_|-9`{".iter().copied().cycle().take(len).collect();
            assert!(is_word(&lower.to_ascii_uppercase(), &lower) && !is_word(&[&lower[..], b"a"].concat(), &lower));
            for (at, byte) in (0..len).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
                let mut word = lower.clone();
                word[at] = byte;
                assert_eq!(is_word(&word, &lower), word.eq_ignore_ascii_case(&lower), "{word:?}");
            }
        }
    }

    #[test]
    fn the_first_of_a_byte_is_found_at_any_position() {
        let (mut prng, letters) = (Prng::new(4), [0, 1, 2, b'z', b'{', b'|', 0x7F, 0x80, 0x81, 0xFB, 0xFF]);
        for _ in 0..5_000 {
            let bytes: Vec<u8> = (0..prng.below(40)).map(|_| letters[prng.below(letters.len() as u64) as usize]).collect();
            for wanted in letters {
                assert_eq!(position(&bytes, wanted), bytes.iter().position(|byte| *byte == wanted), "{wanted} in {bytes:?}");
            }
        }
    }
}
