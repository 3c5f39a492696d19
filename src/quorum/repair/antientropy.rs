//! Repair's hands on one core: the hash trees of its vnodes and the scan that keeps them (`cluster::merkle`), and what a comparison
//! (`cluster::repair`) asks of the engine: lists, cells, and storing copies. Nothing here sends, and nothing decides what is compared when.
//!
//! A write marks a leaf dirty (`mark_dirty`), in the turn in which it becomes visible. `scan_step` looks at one page of dirty leaves; its
//! caller sleeps in between, and so chooses what the scan costs. Memory: the trees within a bound, and one page.

use ringkv_base::limits::REPAIR_PAGE_BYTES;
use ringkv_base::record::{Body, Expiry, NamespaceId, Record, Token, Version, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_cluster::forget::{Admit, Marks};
use ringkv_cluster::merkle::{Digest, LeafScan, Tree, is_compared, leaves_log2_for};
use ringkv_cluster::repair;
use ringkv_cluster::repair::{CellCopy, Entry, Listing, Scope, Span};
use ringkv_engine::store_repair::{CellList, FoundCell, ListMax, TokenRange, check_copy};
use ringkv_engine::{Engine, EngineError};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

/// What a leaf takes in memory: its hash and its state.
const LEAF_BYTES: usize = 17;
/// Leaves that one page of a scan may cover: about what a page holds of them.
const LEAVES_A_PAGE: usize = 16;
/// A step of the scan passes so many pages without cells. Each costs less than waking up for it.
const EMPTY_PAGES_MAX: usize = 16;

/// A vnode of a namespace.
pub(crate) type Pair = (NamespaceId, u32);

#[derive(Debug)]
struct KeptTree {
    tree: Tree,
    /// Leaves scanned, and the cells in them, since its depth was last thought about.
    leaves: u64,
    cells: u64,
}

/// Leaves side by side that are being scanned, with one list for all of them.
#[derive(Debug)]
struct Scan {
    pair: Pair,
    leaves: Vec<Scanned>,
    after: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Scanned {
    leaf: LeafScan,
    tokens: (Token, Token),
    cells: u64,
}

#[derive(Debug, Default)]
pub(crate) struct TreeState {
    trees: BTreeMap<Pair, KeptTree>,
    /// Of all their leaves.
    bytes: usize,
    scan: Option<Scan>,
    /// The pair that was scanned last; the next dirty one behind it comes next.
    last: Option<Pair>,
    /// These come before, each for so many pages more.
    first: VecDeque<(Pair, u32)>,
}

/// The trees of one core.
#[derive(Debug)]
pub struct Trees {
    seed: u64,
    vnodes: u32,
    bytes_max: usize,
    state: RefCell<TreeState>,
    /// The last search found no dirty leaf, and no tree has changed since.
    is_clean: Cell<bool>,
    has_seen_cells: Cell<bool>,
}

impl Trees {
    /// `seed` is the cluster's, the same on every node; `vnodes`: how many the ring has; `bytes_max`: of all trees.
    pub fn new(seed: u64, vnodes: u32, bytes_max: usize) -> Trees {
        Trees { seed, vnodes, bytes_max, state: RefCell::default(), is_clean: Cell::new(false), has_seen_cells: Cell::new(false) }
    }

    fn change(&self) -> RefMut<'_, TreeState> {
        self.is_clean.set(false);
        self.state.borrow_mut()
    }

    /// Which trees there are from now on: those that stay keep what they know, of new ones nothing is known.
    pub(crate) fn set_pairs(&self, pairs: impl IntoIterator<Item = Pair>) {
        let mut state = self.change();
        let mut before = std::mem::take(&mut state.trees);
        let fresh = |vnode| KeptTree { tree: Tree::new(vnode, self.vnodes, 0), leaves: 0, cells: 0 };
        state.trees = pairs.into_iter().map(|pair| (pair, before.remove(&pair).unwrap_or_else(|| fresh(pair.1)))).collect();
        state.bytes = state.trees.values().map(|held| LEAF_BYTES << held.tree.leaves_log2()).sum();
    }

    /// A cell with this token was written, or dropped for good.
    pub fn mark_dirty(&self, namespace: NamespaceId, token: Token) {
        if let Some(held) = self.change().trees.get_mut(&(namespace, vnode_of(token, self.vnodes))) {
            held.tree.mark(token);
        }
    }

    /// A part of a vnode is listed for a comparison, though hashes here are known: either the other replica's are not, or cells have died
    /// since a scan and lie below the floor, or have been forgotten, which no write tells. Another scan finds hashes that agree again.
    pub(crate) fn mark_listed(&self, namespace: NamespaceId, vnode: u32, span: &Span) {
        if let Some(held) = self.change().trees.get_mut(&(namespace, vnode)) {
            held.tree.mark_range(span.first, span.last);
        }
    }

    /// Adds what was listed to the leaves that it lies in: how many of them, from the first on, it covers whole.
    fn take_in(&self, leaves: &mut [Scanned], list: &CellList, floor: Version, now_ms: WallMs) -> usize {
        let mut at = 0;
        for listed in list.cells.iter().filter(|listed| is_compared(listed.kind, &listed.cell, floor, now_ms)) {
            let token = token_in(&listed.place);
            at += leaves[at..].iter().take_while(|scanned| scanned.tokens.1 < token).count();
            let Some(scanned) = leaves.get_mut(at) else { break };
            scanned.leaf.add(self.seed, &listed.place, &Digest::of(&listed.cell, now_ms));
            scanned.cells += 1;
        }
        let is_whole = |scanned: &&Scanned| list.stopped_at.as_ref().is_none_or(|place| scanned.tokens.1 < token_in(place));
        leaves.iter().take_while(is_whole).count()
    }

    /// A vnode's data was replaced.
    pub(crate) fn mark_all(&self, namespace: NamespaceId, vnode: u32) {
        if let Some(held) = self.change().trees.get_mut(&(namespace, vnode)) {
            held.tree.mark_all();
        }
    }

    /// A vnode of which nothing was known has just got about so many cells, and is compared with other replicas next: its tree gets the
    /// depth that suits them, and its turn. Where it is known by then, only hashes are compared.
    pub(crate) fn note_filled(&self, namespace: NamespaceId, vnode: u32, cells: u64) {
        let (mut state, pair) = (self.change(), (namespace, vnode));
        let Some((now_log2, dirty)) = state.trees.get(&pair).map(|held| (held.tree.leaves_log2(), held.tree.dirty())) else { return };
        let is_known = dirty < 1 << now_log2 || leaves_log2_for(cells, now_log2) < now_log2;
        if cells > 0 && !is_known && state.first.iter().all(|(one, _)| *one != pair) {
            self.resize(&mut state, pair, cells);
            let pages = state.trees.get(&pair).map_or(0, |held| (1u32 << held.tree.leaves_log2()).div_ceil(LEAVES_A_PAGE as u32));
            state.first.push_back((pair, pages));
        }
    }

    /// To the depth that suits so many cells, if there is room for it.
    fn resize(&self, state: &mut TreeState, pair: Pair, cells: u64) {
        let Some(now_log2) = state.trees.get(&pair).map(|held| held.tree.leaves_log2()) else { return };
        let mut log2 = leaves_log2_for(cells, now_log2);
        if log2 == now_log2 {
            return;
        }
        let others = state.bytes - (LEAF_BYTES << now_log2);
        while log2 > now_log2 && others + (LEAF_BYTES << log2) > self.bytes_max {
            log2 -= 1;
        }
        if let Some(held) = state.trees.get_mut(&pair).filter(|_| log2 != now_log2) {
            held.tree.resize(log2);
            state.bytes = others + (LEAF_BYTES << held.tree.leaves_log2());
        }
    }

    /// Looks at a tree; `None` where there is none.
    pub fn with<R>(&self, namespace: NamespaceId, vnode: u32, look: impl FnOnce(&Tree) -> R) -> Option<R> {
        self.state.borrow().trees.get(&(namespace, vnode)).map(|held| look(&held.tree))
    }

    /// Whether all trees are scanned, and none has had a cell since the start.
    pub(crate) fn are_unused(&self) -> bool {
        self.is_clean.get() && !self.has_seen_cells.get()
    }

    /// Leaves that wait for a scan.
    pub(crate) fn dirty(&self) -> usize {
        if self.is_clean.get() { 0 } else { self.state.borrow().trees.values().map(|held| held.tree.dirty()).sum() }
    }

    /// Looks at one page of dirty leaves; false where no leaf is dirty. One at a time.
    ///
    /// # Errors
    /// As `Engine::list_cells`; the leaves stay dirty.
    pub(crate) async fn scan_step(&self, engine: &Engine, now_ms: WallMs) -> Result<bool, EngineError> {
        for step in 0..EMPTY_PAGES_MAX {
            if self.is_clean.get() {
                return Ok(step > 1);
            }
            let begun = self.change().scan.take();
            match begun.or_else(|| self.begin()) {
                None => self.is_clean.set(true),
                Some(scan) => {
                    if self.scan_page(scan, engine, now_ms).await? {
                        self.has_seen_cells.set(true);
                        break;
                    }
                }
            }
        }
        Ok(true)
    }

    /// Returns whether the page had any cell.
    async fn scan_page(&self, mut scan: Scan, engine: &Engine, now_ms: WallMs) -> Result<bool, EngineError> {
        let [Scanned { tokens: (first, _), .. }, ..] = scan.leaves[..] else { return Ok(false) };
        let last = scan.leaves.last().map_or(first, |scanned| scanned.tokens.1);
        let (floor, range) = (engine.marks(scan.pair.0, scan.pair.1).floor, TokenRange { namespace: scan.pair.0, first, last });
        let list = engine.list_cells(range, scan.after.as_deref(), ListMax::of(REPAIR_PAGE_BYTES), now_ms).await?;
        let has_cells = !list.cells.is_empty() || list.stopped_at.is_some();
        match self.take_in(&mut scan.leaves, &list, floor, now_ms) {
            // A leaf of more than a page is gone on with. What was begun of others is done again with the next list.
            0 => {
                scan.leaves.truncate(1);
                self.change().scan = Some(Scan { after: list.stopped_at, ..scan });
            }
            whole => self.finish(scan.pair, scan.leaves.drain(..whole)),
        }
        Ok(has_cells)
    }

    fn begin(&self) -> Option<Scan> {
        let mut state = self.change();
        let TreeState { trees, last, first, .. } = &mut *state;
        let is_dirty = |(_, held): &(&Pair, &KeptTree)| held.tree.dirty() > 0;
        let is_over = |(pair, pages): &(Pair, u32)| *pages == 0 || trees.get_key_value(pair).is_none_or(|tree| !is_dirty(&tree));
        while first.front().is_some_and(is_over) {
            first.pop_front();
        }
        let pair = if let Some((pair, pages)) = first.front_mut() {
            *pages -= 1;
            *pair
        } else {
            let behind = last.map_or(Bound::Unbounded, Bound::Excluded);
            let next = trees.range((behind, Bound::Unbounded)).find(is_dirty).or_else(|| trees.iter().find(is_dirty));
            *last.insert(*next?.0)
        };
        let tree = &mut trees.get_mut(&pair)?.tree;
        let first = tree.next_dirty(0)?;
        let mut leaves = Vec::new();
        while leaves.len() < LEAVES_A_PAGE && tree.next_dirty(first + leaves.len() as u32) == Some(first + leaves.len() as u32) {
            let leaf = first + leaves.len() as u32;
            leaves.push(Scanned { tokens: tree.range(tree.leaves_log2(), leaf), leaf: tree.begin(leaf), cells: 0 });
        }
        Some(Scan { pair, leaves, after: None })
    }

    fn finish(&self, pair: Pair, scanned: impl Iterator<Item = Scanned>) {
        let mut state = self.change();
        let Some(held) = state.trees.get_mut(&pair) else { return };
        for scanned in scanned {
            held.tree.finish(scanned.leaf);
            (held.leaves, held.cells) = (held.leaves + 1, held.cells + scanned.cells);
        }
        let now_log2 = held.tree.leaves_log2();
        if held.leaves >= 1 << now_log2 {
            // So many leaves as there are have been looked at: that is about the vnode's cells.
            let cells = (held.cells << now_log2) / held.leaves;
            (held.leaves, held.cells) = (0, 0);
            self.resize(&mut state, pair, cells);
        }
    }
}

/// What a replica keeps of the forgetting in a vnode, as `cluster` wants it.
pub(crate) fn marks(engine: &Engine, namespace: NamespaceId, vnode: u32) -> Marks {
    let marks = engine.marks(namespace, vnode);
    Marks { fence: marks.fence, floor: marks.floor }
}

/// A page of what is held in a span, for `Exchange::on_listed` and `Comparing::listed`, and the first of these cells themselves, for
/// `read`. The span's tokens are of the scope's vnode. `is_all_wanted`: whoever asks has nothing there, so the page ends with those cells.
///
/// # Errors
/// As `Engine::list_cells`.
pub(crate) async fn list(
    engine: &Engine,
    (scope, span): (&Scope, &Span),
    is_all_wanted: bool,
    now_ms: WallMs,
) -> Result<(Listing, Vec<FoundCell>), EngineError> {
    let range = TokenRange { namespace: scope.namespace, first: span.first, last: span.last };
    let max = ListMax { bytes: REPAIR_PAGE_BYTES, found: REPAIR_PAGE_BYTES, ends_with_found: is_all_wanted };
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

/// Stores what is admitted of another replica's cells, durable when it returns: how many were refused, in part or as a whole. `judge` is
/// `forget::admits_cell` with what the follower says when it is called, which is after everything that is held was read.
///
/// # Errors
/// As `Engine::read`, `Engine::write` and `Engine::wait_durable`: nothing is promised, and the question may be asked again.
pub(crate) async fn store(
    engine: &Engine,
    trees: &Trees,
    scope: &Scope,
    copies: &[CellCopy],
    judge: impl Fn(Digest, Digest) -> (Admit, Admit),
) -> Result<u32, EngineError> {
    let (mut checked, mut refused) = (Vec::new(), 0);
    for copy in copies {
        let cell = check_copy(&copy.place, &copy.cell).ok().filter(|cell| fits(cell, copy) && is_of(&copy.place, scope, trees.vnodes));
        let Some(cell) = cell else {
            refused += 1;
            continue;
        };
        let read = engine.read_at(&copy.place).await?;
        checked.push((copy, cell, read));
    }
    let mut admitted = Vec::new();
    for (copy, cell, read) in checked {
        // Asked now: floors may have risen since it was read.
        let held = read.cell().filter(|held| !engine.may_forget(scope.namespace, scope.vnode, held));
        let verdict = judge(parts(&cell), held.as_ref().map(parts).unwrap_or_default());
        refused += u32::from(verdict.0 == Admit::RefuseFenced || verdict.1 == Admit::RefuseFenced);
        admitted.extend(parts_of(cell, verdict).map(|cell| (&copy.place[..], cell)));
    }
    if admitted.is_empty() {
        return Ok(refused);
    }
    let seq = engine.store_copies(&admitted)?;
    for (place, _) in &admitted {
        trees.mark_dirty(scope.namespace, token_in(place));
    }
    engine.wait_durable(seq).await?;
    Ok(refused)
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
fn token_in(place: &[u8]) -> Token {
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
