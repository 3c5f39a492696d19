//! The Merkle trees of one core (`cluster::merkle`), and what keeps them up to date.
//!
//! A write updates its leaf (rule V2): `change_of` looks up what it replaces, and `apply` follows in the turn in which it is stored. If
//! memory lacks the old versions, the leaf becomes dirty. `scan_step` hashes one page of dirty leaves from key blocks. Its caller sleeps
//! in between, and so chooses what the scan costs. A comparison first waits until its tree is `built`, or it would list the whole vnode.

use crate::repair::antientropy::{Pair, take_namespaces, token_in};
use ringkv_base::limits::REPAIR_PAGE_BYTES;
use ringkv_base::record::{Kind, NamespaceId, Record, Token, Version, join, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_cluster::repair::merkle::{Digest, LeafScan, Tree, hash_of, is_compared, leaves_log2_for};
use ringkv_engine::format::place_namespace_token;
use ringkv_engine::store::repair::{CellList, ListMax, TokenRange, is_head};
use ringkv_engine::{Engine, EngineError, Seq};
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeInclusive};

/// What a leaf takes in memory: its hash and its state.
const LEAF_BYTES: usize = 18;
/// A page of the scan takes as many leaves as have about so many cells. It ends early at `PAGE_BYTES`.
const PAGE_CELLS: u64 = 1024;
const PAGE_BYTES: usize = 2 * REPAIR_PAGE_BYTES;
/// A step of the scan passes so many pages without cells. Each costs less than waking up for it.
const EMPTY_PAGES_MAX: usize = 16;

#[derive(Debug)]
struct KeptTree {
    tree: Tree,
    /// About how many cells the vnode has.
    cells: u64,
    /// Leaves scanned, and the cells in them, since `cells` was last estimated that way.
    sample: (u64, u64),
    /// The scan goes on at this leaf.
    cursor: u32,
    /// Many leaves became dirty at once, and the scan has not passed them yet.
    is_building: bool,
    /// The last log record that a hash includes.
    written: Seq,
}

impl KeptTree {
    /// Listing a single leaf costs no more than scanning it, so nobody waits for such a tree.
    fn rebuild(&mut self) {
        (self.cursor, self.sample, self.is_building) = (0, (0, 0), self.tree.leaves_log2() > 0 && self.tree.dirty() > 0);
    }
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
struct TreeState {
    trees: BTreeMap<Pair, KeptTree>,
    /// Of all their leaves.
    bytes: usize,
    scan: Option<Scan>,
    /// The pair that was scanned last; the next dirty one behind it comes next.
    last: Option<Pair>,
    /// Comparisons wait for these trees, so they are built first.
    awaited: VecDeque<Pair>,
}

/// What a write does to its leaf.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeafChange {
    namespace: NamespaceId,
    token: Token,
    /// The hashes of the place before and after the write, 0 for no cell. `None`: memory cannot tell.
    hashes: Option<(u128, u128)>,
}

impl LeafChange {
    pub(crate) fn is_overwrite(&self) -> bool {
        self.hashes.is_some_and(|(before, _)| before != 0)
    }
}

/// The trees of one core.
pub struct Trees {
    seed: u64,
    pub(super) vnodes: u32,
    bytes_max: usize,
    state: RefCell<TreeState>,
    scratch: RefCell<Vec<u8>>,
    /// The last search found no dirty leaf, and none has become dirty since.
    is_clean: Cell<bool>,
    has_seen_cells: Cell<bool>,
    /// Raised when a comparison begins to wait for a tree.
    pub(super) is_awaited: Signal,
    scanned: Signal,
}

impl Trees {
    /// `seed` is the cluster's, the same on every node; `vnodes`: how many the ring has; `bytes_max`: of all trees.
    pub fn new(seed: u64, vnodes: u32, bytes_max: usize) -> Trees {
        let (state, scratch, is_clean, has_seen_cells, is_awaited, scanned) = Default::default();
        Trees { seed, vnodes, bytes_max, state, scratch, is_clean, has_seen_cells, is_awaited, scanned }
    }

    fn change(&self) -> RefMut<'_, TreeState> {
        self.is_clean.set(false);
        self.state.borrow_mut()
    }

    /// Which trees some namespaces have from now on. Those that stay keep what they know. New ones get the depth that suits the data.
    pub(crate) fn set_pairs(&self, engine: &Engine, namespaces: &RangeInclusive<NamespaceId>, pairs: impl IntoIterator<Item = Pair>) {
        let mut state = self.change();
        let (mut before, mut new) = (take_namespaces(&mut state.trees, namespaces), Vec::new());
        let mut fresh = |pair @ (namespace, vnode): Pair| {
            new.push(pair);
            let (tree, cells) = (Tree::new(vnode, self.vnodes, 0), engine.estimate_cells(namespace, vnode));
            KeptTree { tree, cells, sample: (0, 0), cursor: 0, is_building: false, written: 0 }
        };
        state.trees.extend(pairs.into_iter().map(|pair| (pair, before.remove(&pair).unwrap_or_else(|| fresh(pair)))));
        state.bytes += new.len() * LEAF_BYTES;
        state.bytes -= before.values().map(|held| LEAF_BYTES << held.tree.leaves_log2()).sum::<usize>();
        new.into_iter().for_each(|pair| self.resize(&mut state, pair));
        self.scanned.raise();
    }

    /// What storing `cell` at an encoded place would do now.
    pub(crate) fn change_of(&self, engine: &Engine, place: &[u8], cell: &Record<'_>, now_ms: WallMs) -> LeafChange {
        let (namespace, token) = place_namespace_token(place);
        let hash = |cell: Record<'_>| {
            let floor = || engine.marks(namespace, vnode_of(token, self.vnodes)).floor;
            let counts = cell.is_live(now_ms) || is_compared(Kind::Head, &cell, floor(), now_ms);
            if counts { hash_of(&mut self.scratch.borrow_mut(), self.seed, place, &Digest::of(&cell, now_ms)) } else { 0 }
        };
        let hashes = match is_head(place).then(|| engine.peek_versions_at(place).map(|found| found.cell)) {
            Some(Ok(None)) => Some((0, hash(*cell))),
            // A merge may be dropping an expired value right now, so nothing may build on it.
            Some(Ok(Some(old))) if cell.version > old.version || !old.is_expired(now_ms) => Some((hash(old), hash(join(old, *cell)))),
            _ => None,
        };
        LeafChange { namespace, token, hashes }
    }

    /// The write was stored as log record `seq`.
    pub(crate) fn apply(&self, LeafChange { namespace, token, hashes }: LeafChange, seq: Seq) {
        let Some((before, after)) = hashes else { return self.mark_dirty(namespace, token) };
        self.has_seen_cells.set(true);
        let (mut state, pair) = (self.state.borrow_mut(), (namespace, vnode_of(token, self.vnodes)));
        let Some(held) = state.trees.get_mut(&pair) else { return };
        held.tree.replace(token, before, after);
        held.written = seq;
        if before == 0 {
            held.cells += 1;
            self.resize(&mut state, pair);
        }
    }

    /// A tree's hashes may be shown to another replica once this log record is durable (G2).
    pub(crate) fn written(&self, pair: Pair) -> Seq {
        self.state.borrow().trees.get(&pair).map_or(0, |held| held.written)
    }

    /// A cell with this token was written, and what it replaced is not known.
    pub fn mark_dirty(&self, namespace: NamespaceId, token: Token) {
        if let Some(held) = self.change().trees.get_mut(&(namespace, vnode_of(token, self.vnodes))) {
            held.tree.mark(token);
        }
    }

    /// So many cells with tokens in this range were stored at once.
    pub(crate) fn mark_filled(&self, pair: Pair, (first, last): (Token, Token), cells: u64) {
        let mut state = self.change();
        let Some(held) = state.trees.get_mut(&pair) else { return };
        held.tree.mark_range(first, last);
        held.cells += cells;
        held.rebuild();
        self.resize(&mut state, pair);
    }

    /// The hashes of these tokens may still include cells that have died and lie below the floor, which no write tells.
    pub(crate) fn doubt(&self, pair: Pair, (first, last): (Token, Token)) {
        if let Some(held) = self.change().trees.get_mut(&pair) {
            held.tree.doubt_range(first, last);
        }
    }

    /// Gives a tree the depth that suits its cells, if there is room for it.
    fn resize(&self, state: &mut TreeState, pair: Pair) {
        let Some(held) = state.trees.get_mut(&pair) else { return };
        let now_log2 = held.tree.leaves_log2();
        let (mut log2, others) = (leaves_log2_for(held.cells, now_log2), state.bytes - (LEAF_BYTES << now_log2));
        while log2 > now_log2 && others + (LEAF_BYTES << log2) > self.bytes_max {
            log2 -= 1;
        }
        if log2 != now_log2 {
            held.tree.resize(log2);
            held.rebuild();
            state.bytes = others + (LEAF_BYTES << log2);
            self.is_clean.set(false);
        }
    }

    /// Looks at a tree; `None` where there is none.
    pub fn with<R>(&self, namespace: NamespaceId, vnode: u32, look: impl FnOnce(&Tree) -> R) -> Option<R> {
        self.state.borrow().trees.get(&(namespace, vnode)).map(|held| look(&held.tree))
    }

    pub(crate) fn is_building(&self, pair: Pair) -> bool {
        self.state.borrow().trees.get(&pair).is_some_and(|held| held.is_building)
    }

    /// Waits until the scan has passed a new tree once, or has failed in it.
    pub(crate) async fn built(&self, pair: Pair) {
        if self.is_building(pair) && !self.state.borrow().awaited.contains(&pair) {
            self.change().awaited.push_back(pair);
            self.is_awaited.raise();
        }
        self.scanned.until(|| !self.is_building(pair)).await;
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
            let Some(scan) = begun.or_else(|| self.begin()) else {
                self.is_clean.set(true);
                continue;
            };
            let pair = scan.pair;
            let has_cells = self.scan_page(scan, engine, now_ms).await;
            if let Some(held) = self.change().trees.get_mut(&pair) {
                held.is_building &= has_cells.is_ok() && held.tree.next_dirty(held.cursor).is_some_and(|next| next >= held.cursor);
            }
            self.scanned.raise();
            if has_cells? {
                self.has_seen_cells.set(true);
                break;
            }
        }
        Ok(true)
    }

    /// Returns whether the page had any cell. The list shows the instant in which `begin` was called, since nothing is awaited before.
    async fn scan_page(&self, mut scan: Scan, engine: &Engine, now_ms: WallMs) -> Result<bool, EngineError> {
        let [Scanned { tokens: (first, _), .. }, ..] = scan.leaves[..] else { return Ok(false) };
        let last = scan.leaves.last().map_or(first, |scanned| scanned.tokens.1);
        let (floor, range) = (engine.marks(scan.pair.0, scan.pair.1).floor, TokenRange { namespace: scan.pair.0, first, last });
        let list = engine.list_cells(range, scan.after.as_deref(), ListMax::of(PAGE_BYTES), now_ms).await?;
        let has_cells = !list.cells.is_empty() || list.stopped_at.is_some();
        match self.take_in(&mut scan.leaves, &list, floor, now_ms) {
            // A leaf of more than a page is gone on with. What was begun of others is done again with the next list.
            0 => {
                scan.leaves.truncate(1);
                scan.leaves[0].leaf.go_on_later();
                self.change().scan = Some(Scan { after: list.stopped_at, ..scan });
            }
            whole => self.finish(scan.pair, scan.leaves.drain(..whole)),
        }
        Ok(has_cells)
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

    fn begin(&self) -> Option<Scan> {
        let mut state = self.change();
        let TreeState { trees, last, awaited, .. } = &mut *state;
        awaited.retain(|pair| trees.get(pair).is_some_and(|held| held.is_building));
        // A tree is built in one go, because each page finds the blocks of the page before in the cache.
        let unfinished = last.filter(|pair| trees.get(pair).is_some_and(|held| held.is_building));
        let pair = awaited.front().copied().or(unfinished).or_else(|| {
            let (behind, is_dirty) =
                (last.map_or(Bound::Unbounded, Bound::Excluded), |(_, held): &(&Pair, &KeptTree)| held.tree.dirty() > 0);
            let next = trees.range((behind, Bound::Unbounded)).find(is_dirty).or_else(|| trees.iter().find(is_dirty));
            Some(*last.insert(*next?.0))
        })?;
        let KeptTree { tree, cells, cursor, .. } = trees.get_mut(&pair)?;
        let (log2, first, mut leaves) = (tree.leaves_log2(), tree.next_dirty(*cursor)?, Vec::new());
        for leaf in first..first + (PAGE_CELLS / (*cells >> log2).max(1)).max(1) as u32 {
            if tree.next_dirty(leaf) != Some(leaf) {
                break;
            }
            leaves.push(Scanned { tokens: tree.range(log2, leaf), leaf: tree.begin(leaf), cells: 0 });
        }
        Some(Scan { pair, leaves, after: None })
    }

    fn finish(&self, pair: Pair, scanned: impl Iterator<Item = Scanned>) {
        let mut state = self.change();
        let Some(held) = state.trees.get_mut(&pair) else { return };
        for scanned in scanned {
            if let Some(leaf) = held.tree.finish(scanned.leaf) {
                (held.cursor, held.sample) = (leaf + 1, (held.sample.0 + 1, held.sample.1 + scanned.cells));
            }
        }
        let ((leaves, cells), log2) = (held.sample, held.tree.leaves_log2());
        if leaves >= 1 << log2 {
            // So many leaves as there are have been looked at: that is about the vnode's cells.
            (held.cells, held.sample) = ((cells << log2) / leaves, (0, 0));
            self.resize(&mut state, pair);
        }
    }
}
