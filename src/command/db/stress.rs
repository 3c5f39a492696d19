//! Stress mode makes a small test take the paths of a large database. The idea is FoundationDB's `BUGGIFY`.
//!
//! A seed shrinks the sizes at which values change their form (`size`), and makes rare events frequent (`happens`). No reply may change
//! because of that. Rare paths count themselves (`took`), so a test knows what it has covered.
//!
//! The simulator turns it on for its thread with `Stress::during`. A real node has it only with `VARIABLE` in its environment. It exists
//! only with debug assertions: in a release build, each call is a constant.

use ringkv_base::checksum::hash64_seeded;
use ringkv_base::prng::Prng;
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// The environment variable with the seed of a real node.
pub const VARIABLE: &str = "RINGKV_STRESS";

/// Thresholds and budgets. All of one kind shrink by the same factor, so they keep their proportions.
#[derive(Clone, Copy, Debug)]
pub enum Size {
    /// Inline collections, leaves and the ends of lists.
    Leaf,
    Branch,
    /// JSON text that is stored in one piece.
    Document,
    /// A string that is stored in one piece.
    String,
    /// Nodes that are built before some are stored ahead.
    Built,
    /// The members and uses that give a sorted set its rank index, and the time for which it stays.
    Ranked,
    /// The life of a change row.
    Rows,
    /// Values that a command holds after it has loaded them.
    Loaded,
    /// The work of a slice.
    Slice,
    /// A commit that is one log record, and a transaction that is not spooled.
    Commit,
    /// Replies that go into a deduplication record, or into one message.
    Reply,
}

/// How often each `Size` may be halved.
const HALVINGS_MAX: [u64; Size::Reply as usize + 1] = [4, 5, 6, 8, 12, 3, 6, 12, 7, 10, 8];

/// Rare paths. Those up to `CommitRefused` are forced with `happens`. The others follow from them, and from the sizes.
#[derive(Clone, Copy, Debug)]
pub enum Path {
    CacheMissed,
    CachesDropped,
    PartsDropped,
    Flushed,
    EditRefused,
    SliceEnded,
    ReservationRefused,
    CommitRefused,
    PinRead,
    ColdHeadEdited,
    NodeEdited,
    EditsUndone,
    TreeRaised,
    StringInPieces,
    DocumentInTrees,
    RankIndexed,
    StoredAhead,
    ChangesReplayed,
    DeltaLogged,
    BulkCommit,
    Parcels,
    LongReply,
    Spooled,
}

/// The name of each `Path`.
pub const PATHS: [&str; Path::Spooled as usize + 1] = [
    "cache missed",
    "caches dropped",
    "kept parts dropped",
    "flush forced",
    "edit in place refused",
    "slice ended early",
    "reservation refused",
    "commit refused",
    "pin read",
    "head edited without its cell in memory",
    "node edited in place",
    "edits undone",
    "tree with three levels",
    "string in pieces",
    "document in trees",
    "order only in memory",
    "nodes stored ahead",
    "change rows replayed",
    "delta logged",
    "commit past the memtable",
    "commit in parcels",
    "long reply kept by its sender",
    "transaction spooled",
];

/// A forced path is taken once in so many chances, or up to 16 times more seldom.
const ONE_IN_MIN: [u64; Path::CommitRefused as usize + 1] = [1, 8, 32, 32, 16, 8, 4, 32];

/// Whether any thread has ever had a `Stress`.
static IS_USED: AtomicBool = AtomicBool::new(false);
static OF_PROCESS: OnceLock<Arc<Stress>> = OnceLock::new();

thread_local! {
    static OF_THREAD: RefCell<Option<Arc<Stress>>> = RefCell::new(OF_PROCESS.get().cloned());
}

/// What a seed has drawn, and how often each path was taken.
#[derive(Debug)]
pub struct Stress {
    halvings: [u64; HALVINGS_MAX.len()],
    one_in: [u64; ONE_IN_MIN.len()],
    draws: AtomicU64,
    /// Selects the keys that count as not cached.
    cache_seed: AtomicU64,
    counts: [AtomicU64; PATHS.len()],
}

impl Stress {
    pub fn new(seed: u64) -> Arc<Stress> {
        IS_USED.store(true, Relaxed);
        let mut prng = Prng::new(seed ^ 0x0005_72E5);
        Arc::new(Stress {
            halvings: HALVINGS_MAX.map(|most| if prng.one_in(6) { 0 } else { prng.between(most / 2, most + 1) }),
            one_in: ONE_IN_MIN.map(|least| least << prng.below(5)),
            draws: prng.next_u64().into(),
            cache_seed: prng.next_u64().into(),
            counts: Default::default(),
        })
    }

    /// For a directed test: sizes are as usual, and this one forced path is taken at each chance.
    pub fn only(path: Path) -> Arc<Stress> {
        let one_in = std::array::from_fn(|at| if at == path as usize { 1 } else { u64::MAX });
        Arc::new(Stress { halvings: Default::default(), one_in, ..Arc::into_inner(Stress::new(0)).expect("it is not shared yet") })
    }

    /// The same, but one kind of size is halved so many times.
    pub fn only_with(path: Path, size: Size, halvings: u64) -> Arc<Stress> {
        let mut stress = Arc::into_inner(Stress::only(path)).expect("it is not shared yet");
        stress.halvings[size as usize] = halvings;
        Arc::new(stress)
    }

    /// Turns it on for all threads that start from now on.
    pub fn begin_for_process(self: Arc<Stress>) {
        assert!(OF_PROCESS.set(self).is_ok(), "a process has one seed");
    }

    /// Runs `work` on this thread under `stress`, or without any.
    pub fn during<R>(stress: Option<Arc<Stress>>, work: impl FnOnce() -> R) -> R {
        let before = OF_THREAD.replace(stress);
        let done = work();
        OF_THREAD.set(before);
        done
    }

    fn draw(&self) -> u64 {
        hash64_seeded(&self.draws.fetch_add(1, Relaxed).to_le_bytes(), 0)
    }

    fn decide(&self, path: Path, drawn: u64) -> bool {
        let happens = drawn.is_multiple_of(self.one_in[path as usize]);
        self.counts[path as usize].fetch_add(happens.into(), Relaxed);
        happens
    }
}

#[inline(always)]
fn with<R>(work: impl FnOnce(&Stress) -> R) -> Option<R> {
    #[cold]
    #[inline(never)]
    fn of_thread<R>(work: impl FnOnce(&Stress) -> R) -> Option<R> {
        OF_THREAD.with_borrow(|stress| stress.as_deref().map(work))
    }
    if cfg!(debug_assertions) && IS_USED.load(Relaxed) { of_thread(work) } else { None }
}

#[inline(always)]
pub fn is_on() -> bool {
    with(|_| ()).is_some()
}

/// `usual`, or less in stress mode.
#[inline(always)]
pub fn size(of: Size, usual: usize) -> usize {
    with(move |stress| (usual >> stress.halvings[of as usize]).max(1)).unwrap_or(usual)
}

/// Whether to take a forced path now.
#[inline(always)]
pub fn happens(path: Path) -> bool {
    with(move |stress| stress.decide(path, stress.draw())).unwrap_or(false)
}

#[inline(always)]
pub fn took(path: Path) {
    with(move |stress| stress.counts[path as usize].fetch_add(1, Relaxed));
}

/// Whether to act as if the engine's memory lacked this key. That stays so until `redraw_cache`.
#[inline(always)]
pub fn is_uncached(key: &[u8]) -> bool {
    with(move |stress| stress.decide(Path::CacheMissed, hash64_seeded(key, stress.cache_seed.load(Relaxed)))).unwrap_or(false)
}

pub fn redraw_cache() {
    with(|stress| stress.cache_seed.store(stress.draw(), Relaxed));
}

/// How often each path was taken. `None` outside stress mode.
pub fn counts() -> Option<Vec<(&'static str, u64)>> {
    with(|stress| PATHS.into_iter().zip(stress.counts.iter().map(|count| count.load(Relaxed))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed() -> (usize, Vec<bool>) {
        (size(Size::Built, 1 << 20), (0..2_000).map(|_| happens(Path::SliceEnded)).collect())
    }

    #[test]
    fn a_seed_repeats_and_changes_nothing_outside_its_run() {
        let of = |seed| Stress::during(Some(Stress::new(seed)), observed);
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        assert!((0..60).filter(|seed| of(*seed).0 <= 1 << 14).count() > 30, "sizes are tiny in most runs");
        assert_eq!((observed(), counts()), ((1 << 20, vec![false; 2_000]), None));
    }
}
