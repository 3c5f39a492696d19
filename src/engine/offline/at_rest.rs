//! Reads the data of a folder that no node holds, and changes nothing in it. The records of the log stay in memory.

use crate::folder::moving::vnode_edits;
use crate::folder::recover::NodeStore;
use crate::folder::snapshot::Image;
use crate::format::manifest::{Edit, VnodeRecord};
use crate::format::place_namespace_token;
use crate::format::wal::VoidRecord;
use crate::lsm::manifest::{self, Manifest};
use crate::lsm::tables::Tables;
use crate::memory::memtable::Memtable;
use crate::store::open::{Replayed, assemble, open_tables};
use crate::store::{Engine, EngineConfig};
use crate::wal::log::{Log, ReplicatedLog};
use crate::wal::replay::WalReader;
use crate::{EngineError, Frozen, Seq};
use ringkv_base::record::{NamespaceId, vnode_of};
use ringkv_io::{Boxed, Io};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// The caches and the size of a memtable follow from this.
const MEMORY_BYTES: usize = 128 << 20;

/// One shard. `open` reads its tables and its own log, `take` adds the records of a journal, and `freeze` shows the result.
pub struct AtRest {
    store: Arc<NodeStore>,
    config: EngineConfig,
    tables: Tables,
    image: Image,
    full: Vec<Memtable>,
    replayed: Replayed,
}

impl AtRest {
    /// `store` comes from `NodeStore::open_to_read`. Returns `None` if the shard never took a write.
    ///
    /// # Errors
    /// Damage; of the disk.
    pub fn open<'a>(io: &'a Io, store: &'a Arc<NodeStore>, core: u16) -> Boxed<'a, Result<Option<AtRest>, EngineError>> {
        Box::pin(async move {
            let (dir, config) = (store.shard_dir(core), EngineConfig::new(core, MEMORY_BYTES, io.random_u64()));
            if !manifest::exists(io, &dir).await? {
                return Ok(None);
            }
            let tables = open_tables(io, store, &config, Manifest::open_to_read(io, &dir, store.identity()).await?, false).await?;
            let (image, replayed) = (tables.image(), Replayed::new(&config, store.vnodes()));
            let mut reader = WalReader::open_to_read(io, &dir, store.identity(), image.state.released).await?;
            let mut shard = AtRest { store: store.clone(), config, tables, image, full: Vec::new(), replayed };
            while reader.next_group(&mut |seq, record| shard.take(seq, record)).await? {
                shard.replayed.settle(&shard.full, &shard.tables).await?;
            }
            Ok(Some(shard))
        })
    }

    /// Adds a record, unless the tables have it.
    ///
    /// # Errors
    /// It makes no sense.
    pub fn take(&mut self, seq: Seq, record: &[u8]) -> Result<(), EngineError> {
        if seq <= self.image.state.released {
            return Ok(());
        }
        let (vnodes, mut edits) = (self.store.vnodes(), Vec::new());
        if let Some(VoidRecord { vnode, namespaces }) = VoidRecord::decode(record).filter(|void| void.vnode < vnodes) {
            self.replayed.deltas.waiting.retain(|delta| {
                let (namespace, token) = place_namespace_token(&delta.place);
                !namespaces.contains(&namespace) || vnode_of(token, vnodes) != vnode
            });
            for namespace in namespaces {
                self.full.iter_mut().chain([&mut self.replayed.active]).for_each(|table| table.void_below(namespace, vnode, seq));
                let record = VnodeRecord { drop_seq: seq, ..self.image.state.vnodes.get(namespace, vnode) };
                edits.push(Edit::Vnodes { namespace, first: vnode, last: vnode, record });
            }
        } else {
            self.replayed.take(seq, record)?;
            self.full.extend(self.replayed.full(&self.config, vnodes));
            edits.extend(self.replayed.vnodes.drain(..).flat_map(|one| vnode_edits(&one, vnodes, &|_| true)));
        }
        edits
            .iter()
            .try_for_each(|edit| self.image.state.apply(edit))
            .map_err(|what| EngineError::corrupt("a record of the log", seq, what))
    }

    /// The data, and the namespaces and vnodes that may have some.
    ///
    /// # Errors
    /// Damage; of the disk.
    pub async fn freeze(mut self, io: &Io) -> Result<(Frozen, BTreeSet<(NamespaceId, u32)>), EngineError> {
        self.replayed.settle(&self.full, &self.tables).await?;
        let empty = self.replayed.active.successor();
        self.full.push(std::mem::replace(&mut self.replayed.active, empty));
        let log = Log::Replicated(Box::new(ReplicatedLog::new(None, 0)));
        // Its background work never starts.
        let engine = Engine { core: Rc::new(assemble(io, &self.store, self.config, log, self.tables, self.replayed, 0)) };
        let mut used = engine.vnodes_with_data().await;
        for (table, namespace) in self.full.iter().flat_map(|table| engine.namespaces().into_iter().map(move |it| (table, it))) {
            used.extend(table.vnodes().filter(|vnode| table.version_bounds(namespace, *vnode).is_some()).map(|vnode| (namespace, vnode)));
        }
        let memtables = self.full.into_iter().map(|table| (Rc::new(table), 0)).collect();
        Ok((Frozen { engine, image: Image { memtables, ..self.image } }, used))
    }
}
