//! Patterns for names as in `user:*`: `*`, `?`, `[a-z]`, `[^a]`, and a backslash before a sign that is to stand for itself.

use crate::db::{CommandError, Db};

/// The longest pattern, and the longest part of it between two stars. They bound the time of one match.
const PATTERN_BYTES_MAX: usize = 128 * 1024;
const PART_BYTES_MAX: usize = 4096;
/// A name that is longer is not searched by trying each place, once that has failed often.
const SHORT_NAME_BYTES: usize = 256;
/// To compare so many bytes costs as much as a lookup.
const STEPS_OF_LOOKUP: usize = 256;

/// Refuses a pattern that could take a long time for one name.
///
/// # Errors
/// It is too long.
pub fn check(pattern: &[u8]) -> Result<(), &'static str> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err("ERR a pattern has at most 131072 bytes");
    }
    let parts = parts(pattern);
    if parts.iter().skip(1).rev().skip(1).any(|part| part.len() > PART_BYTES_MAX) {
        return Err("ERR a pattern has at most 4096 bytes between two stars");
    }
    Ok(())
}

/// Whether a whole name fits a pattern.
pub fn fits(pattern: &[u8], name: &[u8]) -> bool {
    fits_counting(pattern, name, &mut 0)
}

/// The same, paid from a command's slice.
///
/// # Errors
/// As `Db::work`.
pub(crate) fn matches(db: &mut Db<'_>, pattern: &[u8], name: &[u8]) -> Result<bool, CommandError> {
    let mut steps = 0;
    let fits = fits_counting(pattern, name, &mut steps);
    db.work(u32::try_from(steps / STEPS_OF_LOOKUP).unwrap_or(u32::MAX))?;
    Ok(fits)
}

/// Goes back to the last star after each mismatch. That is quickest for usual patterns, and takes the product of both lengths at worst.
fn fits_counting(pattern: &[u8], name: &[u8], steps: &mut usize) -> bool {
    if name.is_empty() {
        // As in Redis, `**` needs a byte.
        return matches!(pattern, b"" | b"*");
    }
    let (mut at, mut here) = (0, 0);
    // Where the last star was, and what it has taken so far.
    let mut star: Option<(usize, usize)> = None;
    while here < name.len() {
        if pattern.get(at) == Some(&b'*') {
            star = Some((at, here));
            at += 1;
            continue;
        }
        let (used, is_match) = one(&pattern[at..], name[here]);
        *steps += used;
        if is_match {
            (at, here) = (at + used, here + 1);
            continue;
        }
        let Some((begun, taken)) = star else { break };
        if name.len() > SHORT_NAME_BYTES && *steps > 4 * (name.len() + pattern.len()) {
            *steps *= 16;
            return fits_by_parts(&pattern[begun..], &name[taken..]);
        }
        star = Some((begun, taken + 1));
        (at, here) = (begun + 1, taken + 1);
    }
    let stars = pattern[at..].iter().take_while(|sign| **sign == b'*').count();
    *steps += at + stars;
    here == name.len() && at + stars == pattern.len()
}

/// Each item of a pattern stands for one byte, or is a star.
fn items(mut pattern: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (item, rest) = pattern.split_at(one(pattern, 0).0);
        pattern = rest;
        (!item.is_empty()).then_some(item)
    })
}

/// What lies before, between and behind the stars.
fn parts(pattern: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut start, mut at) = (Vec::new(), 0, 0);
    for item in items(pattern) {
        if item == b"*" {
            parts.push(&pattern[start..at]);
            start = at + 1;
        }
        at += item.len();
    }
    parts.push(&pattern[start..]);
    parts
}

/// For a pattern that begins with a star. The last part has to end the name, and each other one takes the first place where it fits.
fn fits_by_parts(pattern: &[u8], name: &[u8]) -> bool {
    let parts = parts(pattern);
    let Some((last, others)) = parts.split_last() else { return false };
    let Some(start) = name.len().checked_sub(items(last).count()) else { return false };
    let (front, end) = name.split_at(start);
    items(last).zip(end).all(|(item, byte)| one(item, *byte).1)
        && others.iter().filter(|part| !part.is_empty()).try_fold(front, |rest, part| behind(part, rest)).is_some()
}

/// What follows the first place of a name where a part without stars fits. One bit for each item says whether the items up to it fit the
/// last bytes (Baeza-Yates and Gonnet 1992, "shift-and"), so each byte is read once.
fn behind<'n>(part: &[u8], name: &'n [u8]) -> Option<&'n [u8]> {
    let len = Some(items(part).count()).filter(|len| *len <= name.len())?;
    let words = len.div_ceil(64);
    let (mut masks, mut state) = (vec![0u64; 256 * words], vec![0u64; words]);
    for (at, item) in items(part).enumerate() {
        for byte in (0..=u8::MAX).filter(|byte| one(item, *byte).1) {
            masks[usize::from(byte) * words + at / 64] |= 1 << (at % 64);
        }
    }
    let end = name.iter().position(|byte| {
        let mut carry = 1;
        for (word, mask) in state.iter_mut().zip(&masks[usize::from(*byte) * words..]) {
            (*word, carry) = ((*word << 1 | carry) & mask, *word >> 63);
        }
        state[words - 1] >> ((len - 1) % 64) & 1 == 1
    })?;
    Some(&name[end + 1..])
}

/// The length of a pattern's first item, and whether a byte fits it.
fn one(pattern: &[u8], byte: u8) -> (usize, bool) {
    match pattern {
        [] => (0, false),
        [b'?', ..] => (1, true),
        [b'[', rest @ ..] => class(rest, byte),
        [b'\\', sign, ..] => (2, *sign == byte),
        [sign, ..] => (1, *sign == byte),
    }
}

/// The same for a class, behind its opening bracket.
fn class(pattern: &[u8], byte: u8) -> (usize, bool) {
    let is_not = pattern.first() == Some(&b'^');
    let (mut at, mut is_in) = (usize::from(is_not), false);
    loop {
        match pattern.get(at..).unwrap_or_default() {
            // A class that is not closed ends with the pattern.
            [] => break,
            [b']', ..] => {
                at += 1;
                break;
            }
            [b'\\', sign, ..] => {
                is_in |= *sign == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                is_in |= (*from.min(to)..=*from.max(to)).contains(&byte);
                at += 3;
            }
            [sign, ..] => {
                is_in |= *sign == byte;
                at += 1;
            }
        }
    }
    (at + 1, is_in != is_not)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_patterns_as_in_redis() {
        let fits = |pattern: &str, name: &str| fits(pattern.as_bytes(), name.as_bytes());
        let good = [
            ("*", ""),
            ("h?llo", "hallo"),
            ("h*llo", "heeeello"),
            ("h[ae]llo", "hello"),
            ("h[^e]llo", "hallo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            (r"a\*b", "a*b"),
            (r"[\]]", "]"),
            ("a**b*c", "axbyyc"),
            ("[abc", "b"),
            ("user:*:*", "user:1:x"),
        ];
        good.into_iter().for_each(|(pattern, name)| assert!(fits(pattern, name), "{pattern} {name}"));
        for (pattern, name) in [("h?llo", "hllo"), ("h[^e]llo", "hello"), (r"a\*b", "axb"), ("", "a"), ("a*b", "ab1"), ("?", "")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
        assert!(!fits(&"a*".repeat(200), &"a".repeat(199)), "and that quickly");
    }

    #[test]
    fn both_searches_give_the_same_result() {
        let (mut prng, mut matches) = (ringkv_base::prng::Prng::new(1), 0);
        let items: [&[u8]; 10] = [b"a", b"a", b"a", b"b", b"?", b"*", b"[ab]", b"[^a]", b"\\*", b"[*"];
        for round in 0..20_000 {
            // Some parts take several words of bits.
            let (kinds, most) = if round % 50 == 0 { (3, 150) } else { (10, 7) };
            let mut pattern = b"*".to_vec();
            (0..prng.below(most)).for_each(|_| pattern.extend(items[prng.below(kinds) as usize]));
            pattern.extend(prng.one_in(2).then_some(b'*'));
            let letter = |prng: &mut ringkv_base::prng::Prng| if prng.one_in(most / 2) { b"b*"[prng.below(2) as usize] } else { b'a' };
            let name: Vec<u8> = (0..=prng.below(most * 3 / 2)).map(|_| letter(&mut prng)).collect();
            assert_eq!(fits_by_parts(&pattern, &name), fits(&pattern, &name), "{} {}", pattern.escape_ascii(), name.escape_ascii());
            matches += usize::from(fits(&pattern, &name));
        }
        assert!((2_000..18_000).contains(&matches), "{matches}");
    }

    #[test]
    fn the_steps_of_a_match_do_not_grow_with_the_product_of_both_lengths() {
        let name = vec![b'a'; 100_000];
        for (pattern, is_match) in [(format!("*{}b", "a".repeat(50_000)), false), (format!("*{}b*", "a?".repeat(2_000)), false)] {
            let mut steps = 0;
            assert_eq!(check(pattern.as_bytes()), Ok(()));
            assert_eq!(fits_counting(pattern.as_bytes(), &name, &mut steps), is_match);
            assert!(fits(pattern.as_bytes(), &[&name[..], b"b"].concat()));
            assert!(steps < 100 * (name.len() + pattern.len()), "{steps}");
        }
        assert!(check(format!("*{}*", "a".repeat(PART_BYTES_MAX + 1)).as_bytes()).is_err());
        assert!(check(&vec![b'*'; PATTERN_BYTES_MAX + 1]).is_err());
    }
}
