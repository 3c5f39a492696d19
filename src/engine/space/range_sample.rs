//! Chooses a few ranges of tokens whose keys stand for a whole namespace, also if hash tags or large values make it uneven.
//!
//! The indexes of the tables and the memtables tell how many bytes are stored in any range, garbage included. The tokens are halved again
//! and again, and the draws are divided among the halves by those bytes. This is systematic sampling with probabilities proportional to
//! size. What a chosen range holds is divided by its probability (the Horvitz-Thompson estimator). No block is read here.

use crate::EngineError;
use crate::lsm::levels::Tree;
use crate::store::Engine;
use crate::store::repair::TokenRange;
use crate::table::{Table, breathe};
use ringkv_base::record::{NamespaceId, Token, vnode_of};
use ringkv_io::Boxed;

/// A range of this size is not halved. Neither is one of `RANGE_UNITS` blocks or values.
const RANGE_BYTES: u64 = 32 * 1024;
const RANGE_UNITS: u64 = 4;
/// The entries of memtables are added up in groups of this size.
const GROUP_BYTES: u64 = 1024;
/// Entries of a memtable that are read without a pause.
const STEP_ENTRIES: usize = 1024;

/// Tokens from `first` to `last`. Their keys count `scale` times.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SampledRange {
    pub first: Token,
    pub last: Token,
    pub scale: f64,
}

/// What is stored in a range.
#[derive(Clone, Copy, Debug, Default)]
struct Weight {
    bytes: u64,
    /// The bytes of the blocks in which it ends. They may belong to it or not.
    edge_bytes: u64,
    /// The largest block or value at one of its ends.
    unit_bytes: u64,
}

impl Weight {
    /// Never 0, so that every key can be drawn.
    fn at_most(self) -> f64 {
        (self.bytes + self.edge_bytes + GROUP_BYTES / 4) as f64
    }
}

/// A range that owns the stretch from `start` to `start + draws` of a line. A draw lies at 0.5, at 1.5, and so on.
struct Stretch {
    first: Token,
    last: Token,
    weight: Weight,
    start: f64,
    draws: f64,
}

/// Chooses at most `draws` ranges from `first` on, in the order of their tokens.
fn choose<E>(first: Token, draws: usize, weigh: impl Fn(Token, Token) -> Result<Weight, E>) -> Result<Vec<SampledRange>, E> {
    let whole = Stretch { first, last: Token::MAX, weight: weigh(first, Token::MAX)?, start: 0.0, draws: draws as f64 };
    let (mut open, mut chosen) = (vec![whole], Vec::new());
    while let Some(Stretch { first, last, weight, start, draws }) = open.pop() {
        if (start - 0.5).ceil() == (start + draws - 0.5).ceil() {
            continue;
        }
        if first == last || weight.bytes <= RANGE_BYTES.max(RANGE_UNITS * weight.unit_bytes) {
            chosen.push(SampledRange { first, last, scale: 1.0 / draws.min(1.0) });
            continue;
        }
        let middle = first.midpoint(last);
        let (low, high) = (weigh(first, middle)?, weigh(middle + 1, last)?);
        let low_draws = draws * low.at_most() / (low.at_most() + high.at_most());
        open.push(Stretch { first: middle + 1, last, weight: high, start: start + low_draws, draws: draws - low_draws });
        open.push(Stretch { first, last: middle, weight: low, start, draws: low_draws });
    }
    Ok(chosen)
}

/// Rising tokens, each with the bytes up to and including its own.
struct Sums(Vec<(Token, u64)>);

impl Sums {
    fn of(mut groups: Vec<(Token, u64)>) -> Sums {
        groups.sort_unstable();
        let mut sum = 0;
        let add = |same: &[(Token, u64)]| {
            sum += same.iter().map(|(_, bytes)| bytes).sum::<u64>();
            (same[0].0, sum)
        };
        Sums(groups.chunk_by(|one, next| one.0 == next.0).map(add).collect())
    }

    fn weigh(&self, first: Token, last: Token) -> Weight {
        let (from, to) = (self.0.partition_point(|(token, _)| *token < first), self.0.partition_point(|(token, _)| *token <= last));
        let before = |at: usize| at.checked_sub(1).map_or(0, |at| self.0[at].1);
        Weight { bytes: before(to) - before(from), edge_bytes: 0, unit_bytes: before(to.min(from + 1)) - before(from) }
    }
}

/// Adds what the tables have of a range.
fn add_tables(tree: &Tree<Table>, range: TokenRange, mut weight: Weight) -> Result<Weight, EngineError> {
    let (from, to) = range.places(None);
    for table in tree.runs.iter().flat_map(|run| run.overlapping(&from, Some(&to))) {
        let first = table.table.block_at(table.start().max(&from[..]))?;
        let last = table.table.block_at(&to)?;
        weight.bytes += last.start.saturating_sub(first.start);
        weight.edge_bytes += last.end - last.start;
        weight.unit_bytes = weight.unit_bytes.max(first.end - first.start).max(last.end - last.start);
    }
    Ok(weight)
}

impl Engine {
    /// The first token of a range whose vnode may have cells of its namespace. It reads no block.
    pub fn first_in_use(&self, range: TokenRange) -> Option<Token> {
        let (mems, tree, vnodes) = (self.core.mems.borrow(), self.core.tables.tree(), self.core.store.vnodes());
        let (namespace, (from, to)) = (range.namespace, range.places(None));
        let tables = Vec::from_iter(tree.runs.iter().flat_map(|run| run.overlapping(&from, Some(&to))));
        let vnode = (vnode_of(range.first, vnodes)..=vnode_of(range.last, vnodes)).find(|vnode| {
            mems.all().any(|memtable| memtable.version_bounds(namespace, *vnode).is_some())
                || tables.iter().any(|table| table.table.version_bounds(namespace, *vnode).is_some())
        })?;
        Some(TokenRange::of_vnode(namespace, vnode, vnodes).first.max(range.first))
    }

    /// It changes with each write, and whenever a vnode is made void.
    pub fn change_count(&self) -> u64 {
        self.last() + self.core.counters.voids.get()
    }

    /// At most `draws` ranges that stand for the keys of a namespace from the token `first` on. A range may span several vnodes.
    ///
    /// # Errors
    /// The index of a table is damaged.
    pub fn sample_ranges(&self, namespace: NamespaceId, first: Token, draws: usize) -> Boxed<'_, Result<Vec<SampledRange>, EngineError>> {
        Box::pin(async move {
            let (vnodes, mut groups) = (self.core.store.vnodes(), Vec::new());
            for vnode in vnode_of(first, vnodes)..vnodes {
                let (memtables, before) = (self.core.mems.borrow().all().count(), groups.len());
                for at in 0..memtables {
                    let mut after = None;
                    while let Some(place) = self.group_entries(at, (namespace, vnode), after.as_deref(), &mut groups) {
                        after = Some(place);
                        breathe(&self.core.io).await;
                    }
                }
                if groups.len() > before {
                    breathe(&self.core.io).await;
                }
            }
            let (sums, tree) = (Sums::of(groups), self.core.tables.tree());
            choose(first, draws, |first, last| add_tables(&tree, TokenRange { namespace, first, last }, sums.weigh(first, last)))
        })
    }

    /// Appends the sizes of the next entries of a vnode in the memtable `at`. Returns the place to go on behind, if more may follow.
    fn group_entries(
        &self,
        at: usize,
        (namespace, vnode): (NamespaceId, u32),
        after: Option<&[u8]>,
        groups: &mut Vec<(Token, u64)>,
    ) -> Option<Vec<u8>> {
        let mems = self.core.mems.borrow();
        let memtable = mems.all().nth(at).filter(|memtable| memtable.version_bounds(namespace, vnode).is_some())?;
        let (from, _) = TokenRange::of_vnode(namespace, vnode, self.core.store.vnodes()).places(after);
        let (mut bytes, mut count, mut last) = (0, 0, None);
        let token_of = |place| crate::format::place_namespace_token(place).1;
        for (place, cell, _) in memtable.entries_between(namespace, vnode, &from, None).take(STEP_ENTRIES) {
            (bytes, count, last) = (bytes + (place.len() + cell.len()) as u64, count + 1, Some(place));
            if bytes >= GROUP_BYTES {
                groups.push((token_of(place), std::mem::take(&mut bytes)));
            }
        }
        groups.extend(last.filter(|_| bytes > 0).map(|place| (token_of(place), bytes)));
        last.filter(|_| count == STEP_ENTRIES).map(<[u8]>::to_vec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::token_of;

    const DRAWS: usize = 128;

    /// The estimate of the live bytes over the true ones, and how many stored bytes the sample has. Each row is a key, its stored bytes,
    /// and whether it is live.
    fn estimate(rows: impl Iterator<Item = (String, u64, bool)>) -> (f64, u64) {
        let rows = Vec::from_iter(rows.map(|(key, bytes, is_live)| (token_of(key.as_bytes()), bytes, is_live)));
        let stored = Sums::of(rows.iter().map(|(token, bytes, _)| (*token, *bytes)).collect());
        let live = Sums::of(rows.iter().filter(|(.., is_live)| *is_live).map(|(token, bytes, _)| (*token, *bytes)).collect());
        let ranges = choose(0, DRAWS, |first, last| Ok::<_, ()>(stored.weigh(first, last))).unwrap();
        assert!(ranges.len() <= DRAWS && ranges.is_sorted_by(|one, next| one.last < next.first));
        let found: f64 = ranges.iter().map(|range| live.weigh(range.first, range.last).bytes as f64 * range.scale).sum();
        (found / live.weigh(0, Token::MAX).bytes as f64, ranges.iter().map(|range| stored.weigh(range.first, range.last).bytes).sum())
    }

    #[test]
    fn a_bounded_sample_gives_the_size_however_the_keys_lie() {
        type Row = fn(u64) -> (String, u64, bool);
        let shapes: [(&str, Row); 5] = [
            ("even", |at| (format!("key:{at}"), 1000, true)),
            ("one tag", |at| (format!("{{tag}}{at}"), 1000, true)),
            ("a tag among others", |at| (if at.is_multiple_of(3) { format!("key:{at}") } else { format!("{{tag}}{at}") }, 1000, true)),
            ("mostly deleted", |at| (format!("key:{at}"), 1000, at.is_multiple_of(4))),
            ("a few large values", |at| (format!("key:{at}"), if at.is_multiple_of(5000) { 8 << 20 } else { 200 }, true)),
        ];
        for (name, row) in shapes {
            let (ratio, read_bytes) = estimate((0..50_000).map(row));
            assert!((0.94..1.06).contains(&ratio), "{name}: {ratio}");
            assert!(name.contains("large") || read_bytes <= DRAWS as u64 * RANGE_BYTES, "{name}: {read_bytes}");
        }
    }
}
