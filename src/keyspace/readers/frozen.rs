//! Reads a database as it was at one moment (`ringkv_engine::Frozen`), with the code that commands use.
//!
//! The reader runs as a coroutine, like a long command, but keeps nobody out. The engine's copy of a busy collection may lack edits that
//! only the change rows have. They are applied to each part that is read, as `replay` does after a restart.

use crate::collections::replay::{Dated, StoredPart, changes_of};
use crate::execution::long::CommandCoroutine;
use crate::execution::run::storage_error;
use crate::execution::yielder::{Want, Yielder};
use crate::places::place_at;
use corosensei::CoroutineResult;
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, CollectionType, Record, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Content, Db, Done, Keyspace, Listed, Page, Space, Stored, Writes};
use ringkv_engine::store::scan::Head;
use ringkv_engine::{EngineError, Frozen};
use ringkv_io::executor::signal::all;
use ringkv_spread::map::KeyMap;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A page keeps the values of its keys up to this many bytes. Further values are read one by one.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// Nodes and long strings are dropped from memory once they take this many bytes. One more load may add as many.
pub(super) const LOADED_BYTES_MAX: usize = 512 * 1024;
/// What a loaded value takes beside its bytes.
const VALUE_BYTES: usize = 128;
/// Reads that are under way together.
const READS_AT_ONCE: usize = 16;
/// The work between two checks of the time slice, in lookups.
const SLICE: u32 = 64;

/// A string, a head or a node.
struct Value {
    /// `None` for a string or a node.
    of: Option<CollectionType>,
    bytes: Vec<u8>,
    version: Version,
    deadline_ms: WallMs,
}

impl Value {
    fn of(cell: &Record<'_>) -> Option<Value> {
        let (of, bytes) = match cell.body {
            Body::Bytes(bytes) => (None, bytes),
            Body::Collection { of, context, .. } => (Some(of), context),
            _ => return None,
        };
        Some(Value { of, bytes: bytes.to_vec(), version: cell.version, deadline_ms: cell.expiry.deadline_ms })
    }

    fn stored(&self) -> Stored<'_> {
        let content = self.of.map_or(Content::String(&self.bytes), |of| Content::Collection { of, bytes: &self.bytes });
        Stored { content, deadline_ms: self.deadline_ms }
    }
}

/// What was loaded for the reader.
#[derive(Default)]
struct Loaded {
    page: Option<Page>,
    /// The values of the last page.
    listed: BTreeMap<Vec<u8>, Value>,
    others: BTreeMap<(Space, Vec<u8>), Option<Value>>,
    others_bytes: usize,
}

/// The `Keyspace` of the reader.
struct FrozenView<'a> {
    loaded: &'a RefCell<Loaded>,
    yielder: &'a Yielder<'a>,
    missing: Vec<(Space, Vec<u8>)>,
    is_declined: bool,
    /// Of the values that were shown since the last pause. What the reader has made of them is taken only in a pause.
    shown_bytes: usize,
}

impl Keyspace for FrozenView<'_> {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        if self.shown_bytes > LOADED_BYTES_MAX {
            self.pause()?;
        }
        let loaded = self.loaded.borrow();
        if let Some(value) = loaded.listed.get(key).filter(|_| space == Space::Keys) {
            show(Some(value.stored()));
            return Ok(());
        }
        let name = (space, key.to_vec());
        let Some(value) = loaded.others.get(&name) else {
            self.missing.push(name);
            return Err(CommandError::Retry);
        };
        self.shown_bytes += value.as_ref().map_or(0, |value| value.bytes.len());
        show(value.as_ref().map(Value::stored));
        Ok(())
    }

    fn load(&mut self) -> Done {
        self.yielder.load(std::mem::take(&mut self.missing))
    }

    fn pause(&mut self) -> Result<u32, CommandError> {
        self.shown_bytes = 0;
        self.yielder.pause().map(|_| SLICE)
    }

    fn page(&mut self, from: u64, limit: usize) -> Result<Page, CommandError> {
        self.yielder.load(vec![(Space::Pages, [from.to_be_bytes(), (limit as u64).to_be_bytes()].concat())])?;
        Ok(self.loaded.borrow_mut().page.take().expect("the page was loaded"))
    }

    fn new_id(&mut self) -> u64 {
        self.is_declined = true;
        0
    }

    /// Only the memory of the present has the order of a busy sorted set.
    fn need_index(&mut self, _: u64) -> Done {
        self.is_declined = true;
        Err("ERR the order of this sorted set is not stored".into())
    }

    fn has_nodes(&self) -> bool {
        true
    }

    fn has_times(&self) -> bool {
        true
    }
}

/// A base of the feed also has keys that have just expired. This says which of them are still sound.
pub(crate) struct Grace {
    /// No host has seen a later deadline pass.
    pub now_ms: WallMs,
    /// Collections that had expired by then may have lost their nodes.
    pub reclaimed_ms: WallMs,
    /// Set if the database is spread. A move leaves expired keys behind, and their new owner may have another value.
    pub map: Option<Rc<KeyMap>>,
    pub partition: u32,
}

impl Grace {
    fn keeps(&self, head: &Head) -> bool {
        let is_owned = || self.map.as_ref().is_none_or(|map| u32::from(map.owner(&head.key)) == self.partition);
        !(1..=self.now_ms).contains(&head.deadline_ms) || is_owned() && (head.collection.is_none() || head.deadline_ms > self.reclaimed_ms)
    }
}

/// One database at one moment.
pub(crate) struct FrozenDatabase<'a> {
    pub database: StoredPart<'a>,
    pub frozen: &'a Frozen,
    pub grace: Option<&'a Grace>,
    pub now_ms: WallMs,
}

impl FrozenDatabase<'_> {
    /// Runs `read` to its end. `go_on` is awaited whenever the reader yields, and false stops it.
    ///
    /// # Errors
    /// An error reply: the disk failed, the data makes no sense, or the reader was stopped. `Retry`: `read` needs the live database.
    pub(crate) async fn read<T: 'static>(
        &self,
        read: impl FnOnce(&mut Db<'_>, &Yielder<'_>) -> Result<T, CommandError> + 'static,
        go_on: impl AsyncFn() -> bool,
    ) -> Result<T, CommandError> {
        match self.read_stored(read, go_on).await {
            Ok(done) => done,
            Err(error) => {
                self.database.engine.await_successor(&error).await;
                Err(storage_error(&error).into())
            }
        }
    }

    async fn read_stored<T: 'static>(
        &self,
        read: impl FnOnce(&mut Db<'_>, &Yielder<'_>) -> Result<T, CommandError> + 'static,
        go_on: impl AsyncFn() -> bool,
    ) -> Result<Result<T, CommandError>, EngineError> {
        let (rows, _) = self.database.rows_of_changes(Some(self.frozen)).await?;
        let changes = self.database.by_part(&rows).await?;
        let (loaded, now_ms, io) = (Rc::<RefCell<Loaded>>::default(), self.now_ms, self.database.io);
        let shown = loaded.clone();
        let running = CommandCoroutine::begin(move |yielder| {
            let mut view = FrozenView { loaded: &shown, yielder, missing: Vec::new(), is_declined: false, shown_bytes: 0 };
            let done = read(&mut Db::new(&mut view, &mut Writes::new(false, 0), &mut Prng::new(0), now_ms), yielder);
            if view.is_declined { Err(CommandError::Retry) } else { done }
        });
        let mut running = running?;
        while go_on().await {
            match running.resume() {
                CoroutineResult::Yield(Want::Load(missing)) => self.load(missing, &changes, &loaded).await?,
                CoroutineResult::Yield(_) => {}
                CoroutineResult::Return(finished) => return Ok(finished),
            }
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        Ok(Err("ERR the reader was stopped".into()))
    }

    /// Loads the first missing key, and more while memory allows. The reader asks again for the rest.
    async fn load(&self, missing: Vec<(Space, Vec<u8>)>, changes: &[Dated<'_>], loaded: &RefCell<Loaded>) -> Result<(), EngineError> {
        if let [(Space::Pages, name)] = &missing[..] {
            return self.load_page(name, changes, loaded).await;
        }
        if loaded.borrow().others_bytes > LOADED_BYTES_MAX {
            let mut loaded = loaded.borrow_mut();
            loaded.others.clear();
            loaded.others_bytes = 0;
        }
        let full_at = loaded.borrow().others_bytes + LOADED_BYTES_MAX;
        for some in missing.chunks(READS_AT_ONCE) {
            let heads = all(some.iter().map(|(space, key)| self.frozen.read(self.database.key(*space, key))).collect()).await;
            for ((space, key), head) in some.iter().zip(heads) {
                let value = match head?.cell() {
                    // Long strings and nodes are read one at a time.
                    Some(Record { body: Body::Chunked { .. }, .. }) => {
                        self.frozen.read_whole(self.database.key(*space, key)).await?.cell().as_ref().and_then(Value::of)
                    }
                    cell => cell.as_ref().and_then(Value::of),
                };
                let value = value.map(|value| self.changed((*space, key), value, changes));
                let mut loaded = loaded.borrow_mut();
                loaded.others_bytes += VALUE_BYTES + value.as_ref().map_or(0, |value| value.bytes.len());
                loaded.others.insert((*space, key.clone()), value);
                if loaded.others_bytes > full_at {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn load_page(&self, name: &[u8], changes: &[Dated<'_>], loaded: &RefCell<Loaded>) -> Result<(), EngineError> {
        let (database, bytes) = (self.database, Cell::new(0));
        let take = |head: Head, cell: &Record<'_>| {
            let value = if bytes.get() < PAGE_BYTES_MAX { Value::of(cell) } else { None };
            bytes.set(bytes.get() + value.as_ref().map_or(0, |value| value.bytes.len()));
            (head, value)
        };
        loaded.borrow_mut().listed.clear();
        let (from, limit) = database.page_named(name);
        let (mut found, next) = self.frozen.scan_cells(database.range(Space::Keys), from, limit, self.now_ms, take).await?;
        found.retain(|(head, _)| self.grace.is_none_or(|grace| grace.keeps(head)));
        let (mut loaded, mut keys) = (loaded.borrow_mut(), Vec::with_capacity(found.len()));
        for (Head { key, collection, deadline_ms, .. }, value) in found {
            if let Some(value) = value {
                loaded.listed.insert(key.clone(), self.changed((Space::Keys, &key), value, changes));
            }
            keys.push(Listed { key, collection, deadline_ms });
        }
        loaded.page = Some(Page { keys, next: next.map(|token| place_at(token, database.vnodes)) });
        Ok(())
    }

    /// A part with the edits that only change rows have.
    fn changed(&self, part: (Space, &[u8]), mut value: Value, changes: &[Dated<'_>]) -> Value {
        if part.0 == Space::Nodes || value.of.is_some() {
            self.database.apply_changes(changes_of(changes, part), value.version, &mut value.bytes);
        }
        value
    }
}
