//! A transaction as the words of one call: `multi`, and then each command behind the number of its words.
//!
//! ```text
//! multi 3 set a 1 2 get a
//! ```

use crate::native::{WireError, bad};
use crate::number::parse_i64;
use std::ops::Range;

/// The first word of a transaction.
pub const MULTI: &[u8] = b"multi";

/// Whether these words are meant as a transaction. It has at least one command.
#[inline]
pub fn is_transaction(words: &[&[u8]]) -> bool {
    words.len() > 1 && words[0].eq_ignore_ascii_case(MULTI)
}

/// The positions of the commands among the words of a transaction.
///
/// # Errors
/// A count is no positive number, or exceeds the words that follow.
pub fn ranges<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> Result<Vec<Range<usize>>, WireError> {
    let (mut words, mut all) = (words.into_iter().enumerate().skip(1), Vec::new());
    while let Some((at, count)) = words.next() {
        let last = parse_i64(count).and_then(|count| words.nth(usize::try_from(count).ok()?.checked_sub(1)?));
        all.push(at + 1..last.ok_or(bad("each command of a transaction must follow the number of its words"))?.0 + 1);
    }
    Ok(all)
}

/// The commands of a transaction.
///
/// # Errors
/// As [`ranges`].
pub fn split<'a, 'w>(words: &'a [&'w [u8]]) -> Result<Vec<&'a [&'w [u8]]>, WireError> {
    Ok(ranges(words.iter().copied())?.into_iter().map(|range| &words[range]).collect())
}
