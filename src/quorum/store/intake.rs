//! Stores the copies that one comparison brings. They go through the log. But when a new owner has got enough of a vnode that way, the
//! rest goes straight into tables (`Engine::ingest`). Such copies count only when the comparison has ended and `finish` has succeeded.

use super::{PACE_MAX, Store, write_copies};
use crate::repair::antientropy::{admit, token_in};
use crate::repair::trees::{Repair, add};
use ringkv_base::record::{Record, Token};
use ringkv_cluster::repair::forget::{Admit, Session};
use ringkv_cluster::repair::{CellCopy, Place, Scope};
use ringkv_engine::store::repair::is_head;
use ringkv_engine::{EngineError, Ingest};
use ringkv_runtime::flow::pace;

/// A table under way, and what it has.
struct Table<'a> {
    ingest: Ingest<'a>,
    first: Option<Token>,
    last: Place,
    cells: u64,
}

/// Call `store` for each page of copies, and then `finish`. The first page always goes through the log, and needs no `finish`.
pub(crate) struct Intake<'a> {
    store: &'a Store,
    /// For its counters.
    repair: &'a Repair,
    scope: Scope,
    session: Option<Session>,
    stored_bytes: u64,
    table: Option<Box<Table<'a>>>,
}

impl<'a> Intake<'a> {
    pub(crate) fn new(store: &'a Store, repair: &'a Repair, scope: Scope, session: Option<Session>) -> Intake<'a> {
        Intake { store, repair, scope, session, stored_bytes: 0, table: None }
    }

    fn is_joining(&self) -> bool {
        self.store.moves.is_joining(self.scope.vnode, self.store.ring.rf(self.scope.namespace))
    }

    /// Since the comparison began, the namespace was removed, or the vnode has left or come anew.
    fn has_moved(&self) -> bool {
        let (store, Scope { namespace, vnode, epoch }) = (self.store, self.scope);
        store.namespace_durability(namespace).is_none()
            || store.ring.borrow_topology().epoch_of(vnode) != epoch
            || !store.moves.is_open(vnode, store.ring.rf(namespace))
    }

    /// Stores what is admitted, and returns how many copies were refused.
    pub(crate) async fn store(&mut self, copies: &[CellCopy]) -> Result<u32, EngineError> {
        if copies.is_empty() {
            return Ok(0);
        }
        let (store, engine, repair) = (self.store, &self.store.engine, self.repair);
        let bytes = copies.iter().map(|copy| pace::cost(copy.place.len() + copy.cell.len(), 1)).sum();
        let turn = store.pace.join(bytes, store.io.now(), engine);
        let _ = store.io.within(PACE_MAX, turn.come()).await;
        // Fields go through the log, because the keys that are open in memory must hear of them.
        let is_long = self.stored_bytes > 0 && engine.is_worth_ingesting(self.stored_bytes) && !store.is_merging(self.scope.namespace);
        if self.table.is_none() && is_long && self.is_joining() {
            self.table = Some(Box::new(Table { ingest: engine.ingest().await?, first: None, last: Place::new(), cells: 0 }));
        }
        let judge = |cell, held| match self.has_moved() {
            true => (Admit::RefuseFenced, Admit::RefuseFenced),
            false => store.forget.admit_copy(engine, &self.scope, self.session, self.is_joining(), (cell, held)),
        };
        let (admitted, refused) = admit(engine, &store.trees, &self.scope, copies, judge).await?;
        if !self.add_to_table(&admitted).await? {
            write_copies(engine, &store.trees, &admitted, store.io.wall_ms(), |seq| store.sinks.owe_copies(&admitted, seq)).await?;
        }
        self.stored_bytes += bytes as u64;
        add(&repair.received, copies.len().saturating_sub(refused as usize));
        add(&repair.refused, refused as usize);
        if refused == 0 && self.is_joining() {
            store.moves.progress.note_copied(store.io.now());
        }
        Ok(refused)
    }

    /// Returns false at once if there is no table, or if the cells cannot follow those in it.
    async fn add_to_table(&mut self, cells: &[(&[u8], Record<'_>)]) -> Result<bool, EngineError> {
        let Some(((first, _), (last, _))) = cells.first().zip(cells.last()) else { return Ok(false) };
        let are_sorted_heads = || cells.is_sorted_by(|one, next| one.0 < next.0) && cells.iter().all(|(place, _)| is_head(place));
        let Some(mut table) = self.table.take_if(|table| *table.last < **first && are_sorted_heads()) else { return Ok(false) };
        let added = table.ingest.add(cells).await;
        if let Err(error) = added {
            table.ingest.abandon().await;
            return Err(error);
        }
        table.first.get_or_insert(token_in(first));
        (table.last, table.cells) = (last.to_vec(), table.cells + cells.len() as u64);
        if self.table.insert(table).ingest.is_full() {
            self.finish().await?;
        }
        Ok(true)
    }

    /// Makes the table under way durable and visible.
    pub(crate) async fn finish(&mut self) -> Result<(), EngineError> {
        let Some(Table { ingest, first: Some(first), last, cells }) = self.table.take().map(|table| *table) else { return Ok(()) };
        if self.has_moved() {
            ingest.abandon().await;
            return Err(EngineError::Superseded);
        }
        ingest.show().await?;
        self.store.end_range((self.scope.namespace, self.scope.vnode), (first, token_in(&last)), cells);
        Ok(())
    }
}
