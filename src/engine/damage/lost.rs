//! The ranges of keys in which a core may lack cells. They are part of the manifest's state.

use crate::EngineError;
use crate::lsm::levels::is_settled;
use crate::store::repair::TokenRange;
use ringkv_base::record::{NamespaceId, Record, Token, Version};
use std::collections::BTreeMap;
use std::fmt;

/// A namespace and a token. Places sort by it first.
pub(crate) type Position = (NamespaceId, Token);

/// Tokens of one vnode that had cells in a bad block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostRange {
    pub tokens: TokenRange,
    /// No lost cell was newer.
    pub newest: Version,
}

impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tokens.fmt(f)
    }
}

impl fmt::Display for TokenRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TokenRange { namespace, first, last } = self;
        write!(f, "tokens {first:016x} to {last:016x} of namespace {namespace}")
    }
}

/// The first position at or above some bytes, which may be only the front of a place.
pub(crate) fn position_of(front: &[u8]) -> Position {
    let byte = |at: usize| front.get(at).copied().unwrap_or(0);
    (NamespaceId::from_be_bytes(std::array::from_fn(byte)), Token::from_be_bytes(std::array::from_fn(|at| byte(4 + at))))
}

/// The last position that a place below these bytes can have.
pub(crate) fn position_below(front: &[u8]) -> Position {
    match position_of(front) {
        position if front.len() > size_of::<NamespaceId>() + size_of::<Token>() => position,
        (namespace, 0) => (namespace.saturating_sub(1), Token::MAX),
        (namespace, token) => (namespace, token - 1),
    }
}

/// Disjoint ranges, by their last positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LostRanges(BTreeMap<Position, LostRange>);

impl LostRanges {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = LostRange> + '_ {
        self.0.values().copied()
    }

    fn between(&self, first: Position, last: Position) -> impl Iterator<Item = LostRange> + '_ {
        self.0.range(first..).map(|(_, lost)| *lost).take_while(move |lost| (lost.tokens.namespace, lost.tokens.first) <= last)
    }

    pub(crate) fn overlapping(&self, TokenRange { namespace, first, last }: TokenRange) -> impl Iterator<Item = LostRange> + '_ {
        self.between((namespace, first), (namespace, last))
    }

    fn insert(&mut self, tokens: TokenRange, newest: Version) {
        self.0.insert((tokens.namespace, tokens.last), LostRange { tokens, newest });
    }

    fn take_overlapping(&mut self, tokens: TokenRange) -> Vec<LostRange> {
        let taken = Vec::from_iter(self.overlapping(tokens));
        for lost in &taken {
            self.0.remove(&(tokens.namespace, lost.tokens.last));
        }
        taken
    }

    /// Ranges that overlap become one.
    pub(crate) fn add(&mut self, LostRange { mut tokens, mut newest }: LostRange) {
        for old in self.take_overlapping(tokens) {
            (tokens.first, tokens.last) = (tokens.first.min(old.tokens.first), tokens.last.max(old.tokens.last));
            newest = newest.max(old.newest);
        }
        self.insert(tokens, newest);
    }

    pub(crate) fn remove(&mut self, gone: TokenRange) {
        for LostRange { tokens, newest } in self.take_overlapping(gone) {
            if tokens.first < gone.first {
                self.insert(TokenRange { last: gone.first - 1, ..tokens }, newest);
            }
            if tokens.last > gone.last {
                self.insert(TokenRange { first: gone.last + 1, ..tokens }, newest);
            }
        }
    }

    /// Fails if a lost cell could change what was `found` at a place.
    #[cold]
    pub(crate) fn check_place(&self, place: &[u8], found: Option<Record<'_>>) -> Result<(), EngineError> {
        let lost = self.between(position_of(place), position_of(place)).next();
        lost.filter(|lost| found.is_none_or(|cell| !is_settled(&cell, lost.newest))).map(EngineError::Lost).map_or(Ok(()), Err)
    }

    /// Fails if a cell in `from..to` may be lost.
    pub(crate) fn check_between(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        if self.is_empty() {
            return Ok(());
        }
        self.between(position_of(from), position_below(to)).next().map(EngineError::Lost).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn ranges_hold_exactly_the_tokens_that_were_added_and_not_removed() {
        let (mut prng, mut ranges, mut model) = (Prng::new(1), LostRanges::default(), BTreeMap::new());
        for _ in 0..500 {
            let (namespace, first, newest) = (prng.below(2) as u32, prng.below(40), Version::put(prng.below(9), 0));
            let tokens = TokenRange { namespace, first, last: first + prng.below(8) };
            let is_added = prng.one_in(2);
            if is_added {
                ranges.add(LostRange { tokens, newest })
            } else {
                ranges.remove(tokens)
            }
            for token in tokens.first..=tokens.last {
                let known = model.entry((namespace, token)).or_insert(None);
                *known = Some(newest).max(*known).filter(|_| is_added);
            }
            for (position, least) in &model {
                let found = Vec::from_iter(ranges.between(*position, *position).map(|lost| lost.newest));
                assert!(found.len() == least.iter().len() && found.first() >= least.as_ref(), "{position:?}: {found:?}, {least:?}");
            }
        }
    }
}
