//! What a comparison (`cluster::repair`) asks of the engine: lists, cells, and storing copies. Nothing here sends, and nothing decides what
//! is compared when. A list reads no values, unless the other replica wants most of them.

use crate::repair::hashing::Trees;
use ringkv_base::limits::REPAIR_PAGE_BYTES;
use ringkv_base::record::{Body, Expiry, NamespaceId, Record, Token, Version, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_cluster::repair;
use ringkv_cluster::repair::forget::{Admit, Marks};
use ringkv_cluster::repair::merkle::{Digest, is_compared};
use ringkv_cluster::repair::{CellCopy, Entry, Listing, Scope, Span, tokens_of};
use ringkv_engine::store::repair::{FoundCell, ListMax, TokenRange, check_copy};
use ringkv_engine::{Cause, Engine, EngineError};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A vnode of a namespace.
pub(crate) type Pair = (NamespaceId, u32);

/// Takes the entries of some namespaces out. The others cost nothing.
pub(crate) fn take_namespaces<T>(all: &mut BTreeMap<Pair, T>, namespaces: &RangeInclusive<NamespaceId>) -> BTreeMap<Pair, T> {
    all.extract_if((*namespaces.start(), 0)..=(*namespaces.end(), u32::MAX), |_, _| true).collect()
}

/// The page for a replica that asks. If it wants most values, the page has them and ends with them.
pub(crate) fn page_for(wants_values: bool) -> ListMax {
    let versions = ListMax::of(REPAIR_PAGE_BYTES);
    if wants_values { ListMax { found: REPAIR_PAGE_BYTES, ends_with_found: true, cause: Cause::Move, ..versions } } else { versions }
}

/// What a replica keeps of the forgetting in a vnode, as `cluster` wants it.
pub(crate) fn marks(engine: &Engine, namespace: NamespaceId, vnode: u32) -> Marks {
    let marks = engine.marks(namespace, vnode);
    Marks { fence: marks.fence, floor: marks.floor }
}

/// A page of what is held in a span, for `Exchange::on_listed` and `Comparing::listed`, and the first of these cells themselves, for
/// `read`. The span's tokens are of the scope's vnode.
///
/// # Errors
/// As `Engine::list_cells`.
pub(crate) async fn list(
    engine: &Engine,
    (scope, span): (&Scope, &Span),
    max: ListMax,
    now_ms: WallMs,
) -> Result<(Listing, Vec<FoundCell>), EngineError> {
    let range = TokenRange { namespace: scope.namespace, first: span.first, last: tokens_of(span, None).1 };
    let list = engine.list_cells(range, span.after.as_deref(), max, now_ms).await?;
    // Looked at behind the list: a floor that rose meanwhile makes no more absent than it says.
    let marks = marks(engine, scope.namespace, scope.vnode);
    let is_in = |place: &Vec<u8>| span.until.as_ref().is_none_or(|until| place <= until);
    let listed = list.cells.into_iter().filter(|listed| is_in(&listed.place));
    let compared = listed.filter(|listed| is_compared(listed.kind, &listed.cell, marks.floor, now_ms));
    let entries = compared.map(|listed| Entry { digest: Digest::of(&listed.cell, now_ms), place: listed.place }).collect();
    let stopped_at = list.stopped_at.filter(|place| span.until.as_ref().is_none_or(|until| place < until));
    Ok((Listing { entries, absent: marks.absent(None), stopped_at }, list.found))
}

/// The cells at these places until a page is full: at how many places it looked, and what it found; for `Exchange::on_copied` and
/// `Reading::read`. One may be as large as the largest value. Of the first places as many as `listed` has are taken from there: what was
/// written since the list is missed as a copy that was sent a moment earlier would miss it, and reaches the other on its own way.
///
/// # Errors
/// As `Engine::cells_at`.
pub(crate) async fn read(
    engine: &Engine,
    places: &[Vec<u8>],
    listed: &[FoundCell],
    now_ms: WallMs,
) -> Result<(usize, Vec<CellCopy>), EngineError> {
    let copy = |found: FoundCell| CellCopy { digest: Digest::of(&found.cell(), now_ms), place: found.place, cell: found.bytes };
    let find = |place: &Vec<u8>| listed.binary_search_by(|found| found.place.cmp(place)).ok().map(|at| listed[at].clone());
    let known: Vec<CellCopy> = places.iter().map_while(find).map(copy).collect();
    if !known.is_empty() {
        return Ok((known.len(), known));
    }
    let (looked_at, found) = engine.cells_at(places, REPAIR_PAGE_BYTES, now_ms).await?;
    Ok((looked_at, found.into_iter().map(copy).collect()))
}

/// The parts of another replica's cells that may be stored in this turn, and how many cells were refused, in part or as a whole. `judge` is
/// `forget::admits_cell` with what the follower says when it is called, which is after everything that is held was read.
///
/// # Errors
/// As `Engine::read`.
pub(crate) async fn admit<'c>(
    engine: &Engine,
    trees: &Trees,
    scope: &Scope,
    copies: &'c [CellCopy],
    judge: impl Fn(Digest, Digest) -> (Admit, Admit),
) -> Result<(Vec<(&'c [u8], Record<'c>)>, u32), EngineError> {
    let (mut checked, mut refused) = (Vec::new(), 0);
    for copy in copies {
        let cell = check_copy(&copy.place, &copy.cell).ok().filter(|cell| fits(cell, copy) && is_of(&copy.place, scope, trees.vnodes));
        let Some(cell) = cell else {
            refused += 1;
            continue;
        };
        let read = engine.read_versions(&copy.place, Cause::Repair).await?;
        checked.push((copy, cell, read));
    }
    let mut admitted = Vec::new();
    for (copy, cell, read) in checked {
        // Asked now: floors may have risen since it was read.
        let held = read.cell.filter(|held| !engine.may_forget(scope.namespace, scope.vnode, held));
        let verdict = judge(parts(&cell), held.as_ref().map(parts).unwrap_or_default());
        refused += u32::from(verdict.0 == Admit::RefuseFenced || verdict.1 == Admit::RefuseFenced);
        admitted.extend(parts_of(cell, verdict).map(|cell| (&copy.place[..], cell)));
    }
    Ok((admitted, refused))
}

/// What `forget::admits_cell` is asked with: a tombstone is one also where it is what an expired value left, which the value completes.
pub(crate) fn parts(cell: &Record<'_>) -> Digest {
    Digest { value: cell.version, is_gone: cell.body == Body::Tombstone, expiry: cell.expiry.version }
}

/// The copy says of its cell what the cell says.
fn fits(cell: &Record<'_>, copy: &CellCopy) -> bool {
    (cell.version, cell.expiry.version) == (copy.digest.value, copy.digest.expiry)
}

/// The token in an encoded place that was checked.
pub(crate) fn token_in(place: &[u8]) -> Token {
    repair::token_in(place).expect("a place has one")
}

fn is_of(place: &[u8], scope: &Scope, vnodes: u32) -> bool {
    place.starts_with(&scope.namespace.to_be_bytes()) && vnode_of(token_in(place), vnodes) == scope.vnode
}

/// The parts of a cell that are to be stored. A value keeps its deadline even if the replica holds that deadline already. The held one may
/// be in a tombstone of the same version, which compaction can drop without seeing the value.
pub(crate) fn parts_of(cell: Record<'_>, (value, expiry): (Admit, Admit)) -> Option<Record<'_>> {
    let mut kept = cell;
    if value != Admit::Store {
        (kept.version, kept.body) = (Version::ZERO, Body::Silent);
    }
    if !matches!((value, expiry), (_, Admit::Store) | (Admit::Store, Admit::AckHeld)) {
        kept.expiry = Expiry::default();
    }
    (kept.newest() > Version::ZERO).then_some(kept)
}
