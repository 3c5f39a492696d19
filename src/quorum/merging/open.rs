//! Keys in memory. A key is read from the engine once, and then hears of every share that is stored, on whatever road. So it is always what
//! the engine has, and can be dropped at any time. Keys that were not used since their last turn go first.

use ringkv_base::codec::Malformed;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::{Body, NamespaceId, Record, Token};
use ringkv_conflict::state::State;
use ringkv_engine::store::fields::Tenure;
use ringkv_engine::{EngineError, KeyRef, Seq};
use ringkv_runtime::Common;
use ringkv_runtime::flow::locks::KeyLocks;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// Memory of a key beside its name and its items.
const KEY_BYTES: usize = 1024;
/// Keys that are looked at to make room for one.
const TURNS_MAX: usize = 64;

/// One key.
pub(crate) struct OpenKey {
    key: Box<[u8]>,
    pub state: RefCell<State>,
    /// The log sequence that must be durable before anybody is shown the state.
    pub settled: Cell<Seq>,
    pub tenure: Tenure,
    is_read: Cell<bool>,
    pub was_used: Cell<bool>,
    damage: Cell<Option<Malformed>>,
    /// Of all keys of the core.
    bytes: Rc<Cell<usize>>,
}

impl OpenKey {
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.borrow_mut();
        let others = self.bytes.get().checked_sub(state.bytes()).expect("the bytes of all keys include those of each");
        change(&mut state);
        self.bytes.set(others + state.bytes());
    }

    fn join(&self, element: &[u8], cell: &Record<'_>) {
        let bytes = if let Body::Bytes(bytes) = cell.body { bytes } else { b"" };
        self.change(|state| self.damage.update(|damage| state.join(element, cell.version, bytes).err().or(damage)));
    }
}

impl Drop for OpenKey {
    fn drop(&mut self) {
        self.bytes.set(self.bytes.get() - KEY_BYTES - self.key.len() - self.state.get_mut().bytes());
    }
}

type Slot = (NamespaceId, Token);

/// See the module.
pub(crate) struct OpenKeys {
    /// Nearly always one key a token.
    keys: RefCell<Map<Slot, Vec<Rc<OpenKey>>>>,
    turns: RefCell<VecDeque<Slot>>,
    reading: Rc<KeyLocks>,
    bytes: Rc<Cell<usize>>,
    bytes_max: usize,
}

impl OpenKeys {
    pub(crate) fn new(common: &Common, seed: u64, bytes_max: usize) -> Rc<OpenKeys> {
        let (keys, reading) = (RefCell::new(Map::with_hasher(Seeded(seed))), KeyLocks::new(seed));
        let all = Rc::new(OpenKeys { keys, turns: RefCell::default(), reading, bytes: Rc::default(), bytes_max });
        let told = all.clone();
        common.engine.on_field(Box::new(move |key, element, cell, seq| {
            if let Some(open) = told.find(key) {
                open.join(element, cell);
                open.settled.set(seq);
                told.make_room();
            }
        }));
        all
    }

    fn find(&self, key: KeyRef<'_>) -> Option<Rc<OpenKey>> {
        self.keys.borrow().get(&(key.namespace, key.token))?.iter().find(|open| *open.key == *key.key).cloned()
    }

    fn add(&self, key: KeyRef<'_>, tenure: Tenure) -> Rc<OpenKey> {
        let (state, settled, is_read, was_used, damage) = Default::default();
        let open = Rc::new(OpenKey { key: key.key.into(), state, settled, tenure, is_read, was_used, damage, bytes: self.bytes.clone() });
        self.bytes.update(|bytes| bytes + KEY_BYTES + key.key.len());
        let mut keys = self.keys.borrow_mut();
        let alike = keys.entry((key.namespace, key.token)).or_default();
        if alike.is_empty() {
            self.turns.borrow_mut().push_back((key.namespace, key.token));
        }
        alike.retain(|other| other.key != open.key);
        alike.push(open.clone());
        open
    }

    /// No key has two turns at once, so a large key that is in use stays though it is over the budget.
    fn make_room(&self) {
        let (mut keys, mut turns) = (self.keys.borrow_mut(), self.turns.borrow_mut());
        assert!(keys.len() == turns.len(), "each token in memory has one turn");
        for _ in 0..turns.len().min(TURNS_MAX) {
            let Some(slot) = (self.bytes.get() > self.bytes_max).then(|| turns.pop_front()).flatten() else { return };
            let alike = keys.entry(slot).or_default();
            alike.retain(|open| Rc::strong_count(open) > 1 || open.was_used.take());
            if alike.is_empty() { drop(keys.remove(&slot)) } else { turns.push_back(slot) }
        }
    }

    /// # Errors
    /// Of the disk; `Corrupt` where a cell of the key is no share.
    pub(crate) async fn open(&self, common: &Common, key: KeyRef<'_>) -> Result<Rc<OpenKey>, EngineError> {
        let (engine, vnode) = (&common.engine, common.engine.vnode_of(key));
        let tenure = engine.tenure(key.namespace, vnode);
        let open = self.find(key).filter(|open| open.tenure == tenure).unwrap_or_else(|| self.add(key, tenure));
        if !open.is_read.get() {
            Box::pin(self.read(common, key, &open)).await?;
        }
        open.change(|state| state.forget(engine.marks(key.namespace, vnode).floor));
        open.damage.get().map_or(Ok(open), |what| Err(EngineError::corrupt("a key with a conflict policy", 0, what)))
    }

    async fn read(&self, common: &Common, key: KeyRef<'_>, open: &OpenKey) -> Result<(), EngineError> {
        let _alone = self.reading.lock(key.token).await;
        if !open.is_read.get() {
            let _permit = common.admit.read(CHUNK_BYTES).await;
            let settled = common.engine.read_fields(key, |element, cell| open.join(element, cell)).await?;
            open.settled.update(|known| known.max(settled));
            open.is_read.set(true);
            self.make_room();
        }
        Ok(())
    }
}
