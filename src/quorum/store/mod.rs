//! This core's replica of its vnodes. Every cell of a cluster's namespaces is stored here, and nowhere else (`tests/style.rs` checks that).
//!
//! A cell that is stored has passed the fence of its vnode (G1). In the same turn it changes its Merkle leaf (V2), and is queued for the
//! sinks of its namespace (S3). The ways in differ only in how the fence applies:
//!
//! | method | cells |
//! | --- | --- |
//! | `put` | of a coordinator: puts, hints and read repair |
//! | `intake::Intake` | of a comparison or a move |
//! | `put_shipped` | of another region or a restore |
//! | `put_shares` | that this replica makes or fetches under a conflict policy |
//! | `put_mended` | that fill a range which was lost to damage |

#[cfg(test)]
mod antientropy_tests;
pub(crate) mod intake;
pub(crate) mod records;
pub(crate) mod shipped;

use crate::clock::CoreClock;
use crate::moves::takeovers::Moves;
use crate::regions::sinks::Sinks;
use crate::repair::forgetting::{Forgetting, Verdict};
use crate::repair::hashing::Trees;
use crate::ring::Ring;
use ringkv_base::record::{Body, Kind, NAMESPACE_SYSTEM, NamespaceId, Record, Token, Version};
use ringkv_base::time::WallMs;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::forget::Marks;
use ringkv_cluster::replica::{Act, Fence, Held, Replica, Side};
use ringkv_conflict::state::ShareCell;
use ringkv_engine::{Engine, EngineError, KeyRef, Seq};
use ringkv_regions::cell::Cell;
use ringkv_runtime::Common;
use ringkv_runtime::answers::shown_after;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::command::Durability;
use ringkv_wire::peer::{Head, Holds, Message, OwnedCell, Place, Refusal, Road};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

/// Reading from a link pauses at most this long when compaction is behind. Writes that cannot be stored then are refused.
pub(crate) const PACE_MAX: Duration = Duration::from_millis(50);

/// A record that a replica is asked to store.
#[derive(Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub head: Head,
    pub place: &'a Place<'a>,
    /// The token of the place's key.
    pub token: Token,
    pub road: Road,
    pub cell: &'a Record<'a>,
}

/// See the module. `may_read`, `peek` and `absent` are the reading side.
pub(crate) struct Store {
    common: Rc<Common>,
    ring: Rc<Ring>,
    clock: Rc<CoreClock>,
    moves: Rc<Moves>,
    forget: Rc<Forgetting>,
    trees: Rc<Trees>,
    sinks: Rc<Sinks>,
    planted: Option<Planted>,
}

impl Deref for Store {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Store {
    pub(crate) fn new(
        common: &Rc<Common>,
        (ring, clock): (&Rc<Ring>, &Rc<CoreClock>),
        (moves, forget): (&Rc<Moves>, &Rc<Forgetting>),
        (trees, sinks): (&Rc<Trees>, &Rc<Sinks>),
    ) -> Store {
        let (ring, clock, moves, forget) = (ring.clone(), clock.clone(), moves.clone(), forget.clone());
        Store {
            common: common.clone(),
            ring,
            clock,
            moves,
            forget,
            trees: trees.clone(),
            sinks: sinks.clone(),
            planted: common.io.planted(),
        }
    }

    /// The versions that memory holds for a place, unless they are of a tombstone or expired value that may be dropped at any moment.
    pub(crate) fn known_of(&self, key: KeyRef<'_>, kind: Kind, element: &[u8]) -> Option<Held> {
        let vnode = self.engine.vnode_of(key);
        let kept = |cell: &Record<'_>, seq| (!self.engine.may_forget(key.namespace, vnode, cell)).then(|| held_of(cell, seq));
        self.engine.held(key, kind, element, kept).flatten()
    }

    /// Checks and stores a record. `held` is what is known of its place, and `is_all` says whether that includes the disk. Returns `None`
    /// if the disk must be read first.
    pub(crate) fn put(&self, incoming: &Incoming<'_>, held: Option<Held>, is_all: bool) -> Option<(Message<'static>, Receipt)> {
        let &Incoming { head, place, token, road, cell } = incoming;
        let refused = |why| Some((Message::Refused { why }, Receipt::FULFILLED));
        let Some(durability) = self.namespace_durability(place.namespace).filter(|_| place.namespace != NAMESPACE_SYSTEM) else {
            // This node has not received the namespace's definition yet.
            return refused(Refusal::Behind { epoch: self.epoch.get() });
        };
        let key = key_at(place, token);
        let pair = (place.namespace, self.engine.vnode_of(key));
        let told = match self.moves.told(self.epoch.get(), pair.1, pair.0, self.ring.rf(pair.0)) {
            Ok(told) => told,
            Err(why) => return refused(why),
        };
        let verdict = self.forget.verdict(&self.engine, pair, told, (road, cell), held, is_all);
        let (fence, kept, held) = match verdict {
            Verdict::Take(kept) => (Fence::Open, kept, held),
            // This replica has already dropped the tombstone, which counts as holding it.
            Verdict::IsHere => {
                (Fence::UnlessHeld, *cell, held.map(|held| if held.version < cell.version { held_of(cell, held.seq) } else { held }))
            }
            Verdict::UnlessHeld => (Fence::UnlessHeld, *cell, held),
            Verdict::Look => return None,
        };
        let (act, side) = self.as_replica(place.namespace, |replica| replica.on_store(head, token, road, cell, held, fence));
        self.on_side(side);
        match act {
            Act::Refuse { why } => refused(why),
            Act::AnswerWhenDurable { seq, holds } => Some((Message::Stored { holds }, shown_after(durability, seq))),
            Act::Append => {
                let change = self.trees.change_of(&self.engine, &key.place(place.kind, place.element), &kept, self.io.wall_ms());
                match self.engine.write_copy(key, place.kind, place.element, &kept, durability == Durability::Sync) {
                    Ok(seq) => {
                        // A deadline travels with its value, even if this replica had that.
                        let element = (place.kind == Kind::Field).then_some(place.element);
                        self.sinks.owe(key, &Cell { key: place.key, element, record: *cell }, seq);
                        if !Planted::LeafKeepsHash.is_in(self.planted) || !change.is_overwrite() {
                            self.trees.apply(change, seq);
                        }
                        let early = Planted::AckBeforeSync.is_in(self.planted);
                        let is_early = early && durability == Durability::Sync;
                        let receipt = if is_early { Receipt::FULFILLED } else { self.receipt(seq, durability) };
                        Some((Message::Stored { holds: Holds::Stored }, receipt))
                    }
                    // The disk may hold it already, and a read waits for that answer.
                    Err(EngineError::DiskFull) if road == Road::WriteBack && !is_all => None,
                    Err(error) => refused(refusal_of(&self.engine, &error)),
                }
            }
        }
    }

    /// Checks whether this core may serve a read of the place.
    pub(crate) fn may_read(&self, head: Head, key: KeyRef<'_>) -> Result<(), Refusal> {
        if self.namespace_durability(key.namespace).is_none() || key.namespace == NAMESPACE_SYSTEM {
            return Err(Refusal::Behind { epoch: self.epoch.get() });
        }
        if !self.moves.is_open(self.engine.vnode_of(key), self.ring.rf(key.namespace)) {
            return Err(Refusal::Behind { epoch: self.epoch.get() });
        }
        let (verdict, side) = self.as_replica(key.namespace, |replica| replica.on_read(head, key.token));
        self.on_side(side);
        verdict
    }

    /// Shows a key's head and the log sequence that it depends on, if memory has them. Unless `full`, the value may be missing (V1).
    #[inline]
    pub(crate) fn peek<R>(&self, key: KeyRef<'_>, full: bool, show: impl FnOnce(Option<&Record<'_>>, Seq) -> R) -> Option<R> {
        if full {
            // A get asks one replica for the value, so it counts once.
            let peeked = self.engine.peek(key, show).ok();
            self.stats.peeked(peeked.is_some());
            return peeked;
        }
        if Planted::DigestSkipsTables.is_in(self.planted)
            && let Some((cell, seq)) = self.engine.held(key, Kind::Head, b"", |cell, seq| (OwnedCell::new(cell), seq))
        {
            return Some(show(Some(&cell.as_cell()), seq));
        }
        let found = self.engine.peek_versions(key).ok()?;
        Some(show(found.cell.as_ref(), found.settled))
    }

    /// Applies one of the replica's rules.
    pub(crate) fn as_replica<R>(&self, namespace: NamespaceId, rule: impl FnOnce(&mut Replica<'_>) -> R) -> R {
        let (topology, rf, now_ms) = (&*self.ring.borrow_topology(), self.ring.rf(namespace), self.clock.now_ms());
        let (me, votes, planted) = (self.ring.me(), topology.is_founded(), self.planted);
        self.engine.with_clock(|clock| rule(&mut Replica { me, topology, rf, votes, clock, now_ms, planted }))
    }

    pub(crate) fn on_side(&self, side: Option<Side>) {
        match side {
            None => {}
            Some(Side::FetchTopology { epoch }) => self.ring.wanted_epoch.update(|wanted| wanted.max(epoch)),
            Some(Side::Skewed { ahead_ms }) => self.clock.notice("a stamp", || {
                format!("a write is refused: its version lies {ahead_ms} ms ahead of this node's clock, so some node's clock is wrong")
            }),
        }
    }

    /// The version that an absent key has now.
    pub(crate) fn absent(&self, place: &Place<'_>) -> Version {
        self.forget.absent(&self.engine, place.namespace, self.engine.vnode_of(self.key(place.namespace, place.key)))
    }

    /// Whether this node may give dots for a key: it owns the key's vnode, and has its data.
    pub(crate) fn gives_dots(&self, namespace: u32, vnode: u32) -> bool {
        self.ring.has_copy(namespace, vnode) && self.moves.is_open(vnode, self.ring.rf(namespace))
    }

    /// Stores shares of one key. A lone node has no store, and so no fences, trees or sinks.
    ///
    /// # Errors
    /// `Superseded`: one of them does not pass the fence. Of the engine.
    pub(crate) fn put_shares(store: Option<&Store>, engine: &Engine, key: KeyRef<'_>, cells: &[ShareCell]) -> Result<(), EngineError> {
        let Some(oldest) = cells.iter().map(|cell| Record::value(cell.version, b"")).min_by_key(|cell| cell.version) else { return Ok(()) };
        let verdict = |store: &Store| {
            store.forget.verdict(engine, (key.namespace, engine.vnode_of(key)), Marks::default(), (Road::Put, &oldest), None, true)
        };
        if store.is_some_and(|store| !matches!(verdict(store), Verdict::Take(_))) {
            return Err(EngineError::Superseded);
        }
        let mut batch = engine.batch(true);
        cells.iter().for_each(|cell| batch.push(key, Kind::Field, &cell.element, &cell.cell()));
        let written = engine.write(&batch);
        engine.give_back(batch);
        let seq = written?;
        if let Some(store) = store {
            store.trees.mark_dirty(key.namespace, key.token);
            cells
                .iter()
                .for_each(|cell| store.sinks.owe(key, &Cell { key: key.key, element: Some(&cell.element), record: cell.cell() }, seq));
        }
        Ok(())
    }

    /// Fence and floor do not apply: this replica had the cell, or would have got it before they rose. `end_range` must follow.
    pub(crate) fn put_mended(&self, place: &[u8], cell: Record<'_>) -> Result<(), EngineError> {
        self.engine.store_copies(&[(place, cell)]).map(drop)
    }

    /// About so many cells have come into this range of a vnode without their leaves and queues. Scans make up for both (S5).
    pub(crate) fn end_range(&self, pair: (NamespaceId, u32), tokens: (Token, Token), cells: u64) {
        self.trees.mark_filled(pair, tokens, cells);
        self.sinks.owe_vnode(pair);
    }
}

/// Stores what has just been admitted. `stored` is called in the same turn, and all is durable when this returns.
///
/// # Errors
/// As `Engine::write` and `Engine::wait_durable`: nothing is promised, and the question may be asked again.
async fn write_copies(
    engine: &Engine,
    trees: &Trees,
    admitted: &[(&[u8], Record<'_>)],
    now_ms: WallMs,
    stored: impl FnOnce(Seq),
) -> Result<(), EngineError> {
    if admitted.is_empty() {
        return Ok(());
    }
    let changes = Vec::from_iter(admitted.iter().map(|(place, cell)| trees.change_of(engine, place, cell, now_ms)));
    let seq = engine.store_copies(admitted)?;
    changes.into_iter().for_each(|change| trees.apply(change, seq));
    stored(seq);
    engine.wait_durable(seq).await
}

pub(crate) fn held_of(cell: &Record<'_>, seq: Seq) -> Held {
    Held { version: cell.version, expiry: cell.expiry.version, is_gone: cell.body == Body::Tombstone, seq }
}

pub(crate) fn refusal_of(engine: &Engine, error: &EngineError) -> Refusal {
    match error {
        EngineError::DiskFull => Refusal::DiskFull,
        EngineError::Superseded => Refusal::Fenced,
        EngineError::Overloaded | EngineError::TooLarge => Refusal::Overloaded,
        EngineError::Corrupt { .. } | EngineError::Lost(_) => refusal_by_damage(engine),
        EngineError::Stopped(_) | EngineError::Io(_) | EngineError::Unsupported { .. } => Refusal::Stopped,
    }
}

/// A range is mended soon, unless something is in the way. So a coordinator that needs this replica usually asks again.
pub(crate) fn refusal_by_damage(engine: &Engine) -> Refusal {
    if engine.has_obstacle() { Refusal::Damaged } else { Refusal::NotVoting }
}

pub(crate) fn key_at<'a>(place: &Place<'a>, token: Token) -> KeyRef<'a> {
    KeyRef { namespace: place.namespace, token, key: place.key }
}
