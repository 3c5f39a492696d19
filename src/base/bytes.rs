//! Changing a string of bytes in the middle, and finding what has changed.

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
    use crate::base::prng::Prng;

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
}
