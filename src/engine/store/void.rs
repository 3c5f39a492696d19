//! Making vnodes void: what this shard holds of a vnode from before counts for nothing any more (a vnode that left the node, or comes to it
//! anew; docs/internals/replication.md M2). Nothing is written over: memory is flushed, and a drop sequence above all tables that there are
//! then says that what they hold of the vnode is void; merges leave it out, and tables of which nothing else counts go.

use crate::format::manifest::{Edit, VnodeRecord};
use crate::lsm::levels::TableRef;
use crate::lsm::manifest::State;
use crate::store::Engine;
use crate::store::repair::TokenRange;
use crate::table::{Table, breathe};
use crate::{EngineError, FEED_NAMESPACES, Seq};
use ringkv_base::limits::is_of_database;
use ringkv_base::record::{NAMESPACE_SYSTEM, NamespaceId, Version};
use ringkv_io::Boxed;
use std::collections::BTreeSet;

impl Engine {
    /// At which epoch of the topology this node began to hold a vnode, as `void_vnodes` was told last; 0: it never was.
    pub fn incarnation(&self, vnode: u32) -> u64 {
        self.core.tables.manifest().state().vnodes.get(NAMESPACE_SYSTEM, vnode).incarnation
    }

    /// The vnodes that were taken over here last, and since when each had moved, as `note_taken_over` was told.
    pub fn taken_over(&self) -> Vec<(u32, u64)> {
        let state = self.core.tables.manifest().state();
        let ours = state.vnodes.iter().filter(|(namespace, .., record)| *namespace == NAMESPACE_SYSTEM && record.fence > Version::ZERO);
        ours.flat_map(|(_, first, last, record)| (first..=last).map(move |vnode| (vnode, record.fence.hlc()))).collect()
    }

    /// Remembers that these vnodes have been taken over, which move since an epoch each. Durable when it returns.
    ///
    /// # Errors
    /// As `Manifest::commit`.
    pub fn note_taken_over<'a>(&'a self, vnodes: &'a [(u32, u64)]) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.core;
            let edits = |state: &State| {
                let edit = |&(vnode, since): &(u32, u64)| {
                    let record = VnodeRecord { fence: Version::put(since, 0), ..state.vnodes.get(NAMESPACE_SYSTEM, vnode) };
                    Edit::Vnodes { namespace: NAMESPACE_SYSTEM, first: vnode, last: vnode, record }
                };
                vnodes.iter().map(edit).collect()
            };
            core.checked(core.tables.manifest().update(edits).await)
        })
    }

    /// Makes void what the shard holds of these vnodes in the namespaces that are told, the system's never among them, and their marks.
    /// Durable when it returns. From the call until then nothing may be written to them.
    ///
    /// # Errors
    /// As `flush`, and `Manifest::commit`; what holds of each vnode is then what held before.
    pub async fn void_vnodes(
        &self,
        vnodes: &[u32],
        is_told: impl Fn(NamespaceId, u32) -> bool,
        incarnation: u64,
    ) -> Result<(), EngineError> {
        self.flush().await?;
        self.void_flushed(vnodes, is_told, incarnation, None).await
    }

    /// The same for what tables hold. The log is `released` so far in the same step.
    pub(crate) async fn void_flushed(
        &self,
        vnodes: &[u32],
        is_told: impl Fn(NamespaceId, u32) -> bool,
        incarnation: u64,
        released: Option<Seq>,
    ) -> Result<(), EngineError> {
        let core = &self.core;
        let had_data = self.vnodes_with_data().await;
        let vnodes: BTreeSet<u32> = vnodes.iter().copied().collect();
        let ours =
            |namespace: NamespaceId, vnode: u32| namespace != NAMESPACE_SYSTEM && vnodes.contains(&vnode) && is_told(namespace, vnode);
        let edits = |state: &State| {
            // Above everything that any table holds, those that a merge is writing among them: they hold what its inputs held.
            let drop_seq = state.tables.values().map(|table| table.seqs.1 + 1).max().unwrap_or(0);
            let marked = state.vnodes.iter().flat_map(|(namespace, first, last, _)| (first..=last).map(move |vnode| (namespace, vnode)));
            let both = had_data.iter().copied().chain(marked);
            let places: BTreeSet<(NamespaceId, u32)> = both.filter(|(namespace, vnode)| ours(*namespace, *vnode)).collect();
            let edit = |namespace, vnode, record| Edit::Vnodes { namespace, first: vnode, last: vnode, record };
            let mut edits: Vec<Edit> = vnodes
                .iter()
                .map(|&vnode| edit(NAMESPACE_SYSTEM, vnode, VnodeRecord { incarnation, ..state.vnodes.get(NAMESPACE_SYSTEM, vnode) }))
                .collect();
            edits.extend(
                places.iter().map(|&(namespace, vnode)| edit(namespace, vnode, VnodeRecord { drop_seq, ..VnodeRecord::default() })),
            );
            edits.extend(released.map(Edit::Released));
            edits
        };
        core.checked(core.tables.manifest().update(edits).await)?;
        core.remnant_floors.forget(ours);
        core.recount_usage(ours);
        crate::store::add(&core.counters.voids, 1);
        let gone = || had_data.iter().filter(|(namespace, vnode)| ours(*namespace, *vnode) && !FEED_NAMESPACES.contains(namespace));
        if gone().any(|(namespace, _)| is_of_database(*namespace)) {
            // A database may be all that the cache holds.
            core.cells.clear();
        } else {
            let gone: BTreeSet<u32> = gone().map(|(_, vnode)| *vnode).collect();
            gone.into_iter().for_each(|vnode| core.cells.forget_vnode(vnode, core.store.vnodes()));
        }
        self.give_up_losses(ours).await?;
        core.tables.drop_void().await?;
        Ok(())
    }

    /// Makes void all that this shard holds of a namespace. A write that comes meanwhile may stay.
    pub fn void_namespace(&self, namespace: NamespaceId) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.core;
            assert_ne!(namespace, NAMESPACE_SYSTEM);
            // A full disk may get its room from the tables that go.
            let flushed = self.flush().await;
            let edit = |state: &State| {
                let drop_seq = state.tables.values().map(|table| table.seqs.1 + 1).max().unwrap_or(0);
                vec![Edit::Vnodes {
                    namespace,
                    first: 0,
                    last: core.store.vnodes() - 1,
                    record: VnodeRecord { drop_seq, ..VnodeRecord::default() },
                }]
            };
            core.checked(core.tables.manifest().update(edit).await)?;
            core.recount_usage(|other, _| other == namespace);
            crate::store::add(&core.counters.voids, 1);
            self.give_up_losses(|other, _| other == namespace).await?;
            core.tables.drop_void().await.and(flushed)
        })
    }

    /// The newest version that this shard holds in a vnode of a namespace. None: it holds nothing there.
    pub fn newest_version(&self, namespace: NamespaceId, vnode: u32) -> Option<Version> {
        let (mems, tree) = (self.core.mems.borrow(), self.core.tables.tree());
        let memtables = mems.sealed.iter().map(|sealed| &*sealed.table).chain([&mems.active]);
        let in_memory = memtables.filter_map(|memtable| memtable.version_bounds(namespace, vnode));
        let (from, to) = TokenRange::of_vnode(namespace, vnode, self.core.store.vnodes()).places(None);
        let tables = tree.runs.iter().flat_map(|run| run.overlapping(&from, Some(&to)));
        let valid = tables.filter(|table| self.counts_in(table, namespace, vnode));
        in_memory.chain(valid.filter_map(|table| table.table.version_bounds(namespace, vnode))).map(|(_, newest)| newest).max()
    }

    /// About how many cells a vnode has, overwritten ones included. It assumes that the vnodes of a table are equally large.
    pub fn estimate_cells(&self, namespace: NamespaceId, vnode: u32) -> u64 {
        if !self.has_namespace(namespace) {
            return 0;
        }
        let (mems, tree, vnodes) = (self.core.mems.borrow(), self.core.tables.tree(), self.core.store.vnodes());
        let memtables = mems.all().filter(|memtable| memtable.version_bounds(namespace, vnode).is_some());
        let in_memory = memtables.map(|memtable| memtable.len() as u64 * u64::from(self.core.store.cores()) / u64::from(vnodes));
        let (from, to) = TokenRange::of_vnode(namespace, vnode, vnodes).places(None);
        let tables = tree.runs.iter().flat_map(|run| run.overlapping(&from, Some(&to)));
        let valid =
            tables.filter(|table| self.counts_in(table, namespace, vnode) && table.table.version_bounds(namespace, vnode).is_some());
        in_memory.chain(valid.map(|table| table.record.entries / table.table.properties().bounds.count() as u64)).sum()
    }

    /// The namespaces and vnodes of which tables of this shard may hold something that counts.
    pub async fn vnodes_with_data(&self) -> BTreeSet<(NamespaceId, u32)> {
        let (tree, mut found) = (self.core.tables.tree(), BTreeSet::new());
        for table in tree.tables() {
            for bound in table.table.properties().bounds.iter() {
                if self.counts_in(table, bound.namespace, bound.vnode) {
                    found.insert((bound.namespace, bound.vnode));
                }
                breathe(&self.core.io).await;
            }
        }
        found
    }

    /// Whether a table's cells of a vnode belong to this shard, and are not void.
    fn counts_in(&self, table: &TableRef<Table>, namespace: NamespaceId, vnode: u32) -> bool {
        self.core.store.owner(vnode) == self.core.config.core
            && table.record.start_of(vnode).is_some()
            && !table.is_void(self.core.tables.manifest().state().vnodes.get(namespace, vnode).drop_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::EngineConfig;
    use crate::store::batch::{Batch, KeyRef};
    use crate::test_core::{on, open_alone};
    use ringkv_base::record::{token_of, vnode_of};
    use ringkv_io::Io;
    use ringkv_io::sim::{Faults, World};

    async fn open(io: &Io) -> Engine {
        open_alone(io, EngineConfig::new(0, 1 << 20, 7)).await
    }

    /// Runs a test on a machine of its own.
    fn run<F: Future<Output = ()> + 'static>(seed: u64, test: impl FnOnce(Io) -> F + 'static) {
        let world = World::new(seed);
        let machine = world.add_machine(Faults::default());
        assert_eq!(on(&world, machine, test), Some(()));
    }

    fn key(number: u32) -> (Vec<u8>, u32) {
        let name = format!("key {number}").into_bytes();
        let vnode = vnode_of(token_of(&name), 16);
        (name, vnode)
    }

    async fn put(engine: &Engine, number: u32, value: &[u8]) {
        let (name, _) = key(number);
        let mut batch = Batch::new(true);
        batch.put_value(KeyRef { namespace: 1, token: token_of(&name), key: &name }, value, engine.stamp(1), 0);
        engine.wait_durable(engine.write(&batch).unwrap()).await.unwrap();
    }

    async fn get(engine: &Engine, number: u32) -> Option<Vec<u8>> {
        let (name, _) = key(number);
        let found = engine.read_value(KeyRef { namespace: 1, token: token_of(&name), key: &name }, 1).await.unwrap();
        found.map(|value| value.bytes)
    }

    #[test]
    fn what_other_namespaces_hold_of_a_vnode_stays() {
        run(2, |io| async move {
            let engine = open(&io).await;
            let (name, vnode) = key(0);
            for namespace in [1, 2] {
                let mut batch = Batch::new(true);
                batch.put_value(KeyRef { namespace, token: token_of(&name), key: &name }, b"value", engine.stamp(1), 0);
                engine.wait_durable(engine.write(&batch).unwrap()).await.unwrap();
            }
            let held = |engine: &Engine| [1, 2, 3].map(|namespace| engine.newest_version(namespace, vnode).is_some());
            assert_eq!(held(&engine), [true, true, false], "in memory");
            engine.void_vnodes(&[vnode], |namespace, _| namespace == 2, 7).await.unwrap();
            assert_eq!(held(&engine), [true, false, false], "in a table");
            for (namespace, is_there) in [(1, true), (2, false)] {
                let found = engine.read_value(KeyRef { namespace, token: token_of(&name), key: &name }, 1).await.unwrap();
                assert_eq!(found.is_some(), is_there, "namespace {namespace}");
            }
            assert_eq!(engine.vnodes_with_data().await, BTreeSet::from([(1, vnode)]));
            engine.close().await.unwrap();
        });
    }

    #[test]
    fn the_newest_version_of_each_vnode_is_found_in_memory_in_runs_and_after_a_merge() {
        run(5, |io| async move {
            let (engine, mut newest) = (open(&io).await, [None; 16]);
            for number in (0..300).filter(|number| key(*number).1 != 7) {
                put(&engine, number, &[7; 2000]).await;
                let (name, vnode) = key(number);
                let stored = engine.read_value(KeyRef { namespace: 1, token: token_of(&name), key: &name }, 1).await.unwrap();
                newest[vnode as usize] = stored.map(|value| value.version);
                match number % 100 {
                    10..=20 => engine.flush().await.unwrap(),
                    60..=62 => engine.compact_all().await.unwrap(),
                    _ => {}
                }
                assert_eq!(std::array::from_fn(|vnode| engine.newest_version(1, vnode as u32)), newest, "after key {number}");
            }
        });
    }

    #[test]
    fn floors_that_are_visited_in_order_equal_those_that_are_looked_up() {
        run(6, |io| async move {
            let engine = open(&io).await;
            for (namespace, vnode, hlc) in [(1, 0, 5), (1, 3, 6), (1, 4, 6), (1, 5, 6), (1, 15, 7), (3, 1, 8)] {
                let floor = Version::put(hlc, 0);
                engine.inherit_marks(namespace, vnode, crate::store::marks::VnodeMarks { fence: floor, floor }).await.unwrap();
            }
            for step in 1..5 {
                let vnodes = (1..5).flat_map(|namespace| (0..16).map(move |vnode| (namespace, vnode))).step_by(step);
                let mut floors = Vec::new();
                engine.visit_floors(vnodes.clone(), |floor| floors.push(floor));
                assert_eq!(floors, vnodes.map(|(namespace, vnode)| engine.marks(namespace, vnode).floor).collect::<Vec<_>>());
                assert_eq!(floors[0], Version::put(5, 0));
            }
        });
    }

    #[test]
    fn large_write_right_after_a_void_counts_and_so_does_a_small_one_after_the_next() {
        run(3, |io| async move {
            let engine = open(&io).await;
            let (name, vnode) = key(0);
            put(&engine, 0, b"old").await;
            engine.void_vnodes(&[vnode], |_, _| true, 0).await.unwrap();
            let (mut bulk, mut batch) = (engine.bulk().unwrap(), Batch::new(true));
            batch.put_value(KeyRef { namespace: 1, token: token_of(&name), key: &name }, b"large", engine.stamp(1), 0);
            bulk.add(&batch).unwrap();
            bulk.write().await.unwrap().prepare().await.show(|| ()).await.unwrap();
            assert_eq!(get(&engine, 0).await.as_deref(), Some(&b"large"[..]));
            engine.void_vnodes(&[vnode], |_, _| true, 0).await.unwrap();
            assert_eq!(get(&engine, 0).await, None);
            engine.close().await.unwrap();
            let engine = open(&io).await;
            put(&engine, 0, b"small").await;
            engine.close().await.unwrap();
            let engine = open(&io).await;
            engine.compact_all().await.unwrap();
            assert_eq!(get(&engine, 0).await.as_deref(), Some(&b"small"[..]));
            engine.close().await.unwrap();
        });
    }

    #[test]
    fn what_a_vnode_held_is_void_and_what_comes_later_is_not_after_a_restart_too() {
        run(1, |io| async move {
            let engine = open(&io).await;
            let gone = key(0).1;
            for number in 0..200 {
                put(&engine, number, b"old").await;
                assert!(get(&engine, number).await.is_some(), "in the cache too, where it comes from a table");
                if number == 100 {
                    engine.flush().await.unwrap();
                }
            }
            engine.void_vnodes(&[gone], |_, _| true, 7).await.unwrap();
            assert_eq!((engine.incarnation(gone), engine.incarnation(gone ^ 1)), (7, 0));
            assert!(engine.vnodes_with_data().await.iter().all(|(_, vnode)| *vnode != gone));
            assert_eq!(engine.taken_over(), []);
            engine.note_taken_over(&[(gone, 7)]).await.unwrap();
            for number in 0..200 {
                assert_eq!(get(&engine, number).await.is_none(), key(number).1 == gone, "key {number}");
            }
            put(&engine, 0, b"new").await;
            engine.close().await.unwrap();
            let engine = open(&io).await;
            assert_eq!((engine.incarnation(gone), engine.taken_over()), (7, vec![(gone, 7)]));
            engine.compact_all().await.unwrap();
            for number in 0..200 {
                let wanted = if number == 0 { Some(&b"new"[..]) } else { (key(number).1 != gone).then_some(&b"old"[..]) };
                assert_eq!(get(&engine, number).await.as_deref(), wanted, "key {number}");
            }
            engine.void_vnodes(&(0..16).collect::<Vec<_>>(), |_, _| true, 9).await.unwrap();
            assert_eq!((engine.stats().tables, get(&engine, 0).await), (0, None));
            engine.close().await.unwrap();
        });
    }

    #[test]
    fn the_vnodes_that_stay_keep_their_cached_cells() {
        run(4, |io| async move {
            let engine = open_alone(&io, EngineConfig::new(0, 8 << 20, 7)).await;
            for number in 0..100 {
                put(&engine, number, b"old").await;
            }
            engine.flush().await.unwrap();
            for number in 0..100 {
                assert!(get(&engine, number).await.is_some());
            }
            engine.void_vnodes(&[key(0).1], |_, _| true, 7).await.unwrap();
            for number in 0..100 {
                let (hits, stays) = (engine.stats().cells.hits, key(number).1 != key(0).1);
                assert_eq!((get(&engine, number).await.is_some(), engine.stats().cells.hits > hits), (stays, stays), "key {number}");
            }
        });
    }
}
