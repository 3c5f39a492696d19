//! Merges free tables while everything else that reads tables is at work: scans, evictions, snapshots, reads of large strings. Nothing on
//! this disk is ever damaged, so nobody may find damage.

use crate::EngineError;
use crate::compaction::pick::Policy;
use crate::folder::recover::{NodeConfig, NodeStore};
use crate::store::batch::{Batch, KeyRef};
use crate::store::{Engine, EngineConfig};
use crate::test_core::on;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::{Kind, Record, token_of, vnode_of};
use ringkv_io::sim::{Faults, World};
use ringkv_io::{Class, Io};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const VNODES: u32 = 16;
/// All keys lie in one vnode, as those of a database do.
const VNODE: u32 = 3;
const KEYS: u64 = 300;
const WRITES: u64 = 2_000;

async fn open(io: &Io) -> Result<Engine, EngineError> {
    let node = NodeConfig { cores: 1, vnodes: VNODES, identity: None, core_of: |_, _| 0 };
    let store = NodeStore::open(io, Path::new("/data"), node).await?;
    let config = EngineConfig {
        memtable_bytes: 160 << 10,
        memtable_chunk_bytes: 4096,
        cache_bytes: 32 << 10,
        wal_segment_bytes: 512 << 10,
        wal_pending_bytes_max: 512 << 10,
        table_bytes_max: 64 << 10,
        block_bytes: 1024,
        policy: Policy { level0_runs: 2, level1_runs: 2, dead_bytes_min: 4096, ..Policy::default() },
        ..EngineConfig::new(0, 1 << 20, 7)
    };
    let (engine, _) = Engine::open(io, &store, config).await?;
    store.commit(io).await?;
    Ok(engine)
}

fn keys() -> Vec<Vec<u8>> {
    let all = (0..).map(|number: u64| format!("key {number}").into_bytes());
    all.filter(|key| vnode_of(token_of(key), VNODES) == VNODE).take(KEYS as usize).collect()
}

/// One engine, and what its readers share.
struct Churn {
    io: Io,
    engine: Engine,
    keys: Vec<Vec<u8>>,
    is_over: Cell<bool>,
    pages: Cell<u64>,
    evicted: Cell<u64>,
    snapshots: Cell<u64>,
}

impl Churn {
    fn key(&self, number: u64) -> KeyRef<'_> {
        let key = &self.keys[number as usize];
        KeyRef { namespace: 1, token: token_of(key), key }
    }

    async fn store(&self, batch: &Batch) -> Result<(), EngineError> {
        while let Err(error) = self.engine.write(batch) {
            if !matches!(error, EngineError::Overloaded) {
                return Err(error);
            }
            self.io.sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    async fn write(&self, mut prng: Prng) -> Result<(), EngineError> {
        for _ in 0..WRITES {
            let len = if prng.one_in(60) { CHUNK_BYTES as u64 + prng.below(50_000) } else { prng.between(500, 3_000) };
            let mut value = vec![0; len as usize];
            prng.fill(&mut value);
            let (now_ms, mut batch) = (self.io.wall_ms(), Batch::new(false));
            let deadline_ms = if prng.one_in(4) { now_ms + prng.between(1, 100) } else { 0 };
            batch.put_value(self.key(prng.below(KEYS)), &value, self.engine.stamp(now_ms), deadline_ms);
            self.store(&batch).await?;
        }
        self.is_over.set(true);
        Ok(())
    }

    /// Reads pages from anywhere.
    async fn scan(&self, mut prng: Prng) -> Result<(), EngineError> {
        while !self.is_over.get() {
            let (from, now_ms) = (self.key(prng.below(KEYS)), self.io.wall_ms());
            let after = (!prng.one_in(3)).then_some(from.key);
            if prng.one_in(2) {
                self.engine.scan(1, VNODE, after, (1_000, true), now_ms).await?;
            } else {
                self.engine.scan_heads(1, VNODE, after.map_or(0, token_of), 1_000, now_ms).await?;
            }
            self.pages.set(self.pages.get() + 1);
        }
        Ok(())
    }

    /// Removes some of the keys that it finds, as a full cache does.
    async fn evict(&self, mut prng: Prng) -> Result<(), EngineError> {
        while !self.is_over.get() {
            let from = token_of(self.key(prng.below(KEYS)).key);
            let (heads, _) = self.engine.scan_heads(1, VNODE, from, 100, self.io.wall_ms()).await?;
            let (mut batch, version) = (Batch::new(false), self.engine.stamp(self.io.wall_ms()));
            for head in heads.iter().take(3) {
                let key = KeyRef { namespace: 1, token: head.token, key: &head.key };
                batch.push(key, Kind::Head, b"", &Record::tombstone(version));
            }
            if !batch.is_empty() {
                self.store(&batch).await?;
                self.evicted.set(self.evicted.get() + 1);
            }
            self.io.sleep(Duration::from_millis(prng.below(5))).await;
        }
        Ok(())
    }

    async fn read(&self, mut prng: Prng) -> Result<(), EngineError> {
        while !self.is_over.get() {
            let key = self.key(prng.below(KEYS));
            self.engine.read_whole(key).await?;
            self.engine.read_value(key, self.io.wall_ms()).await?;
            self.io.yield_now().await;
        }
        Ok(())
    }

    async fn take_snapshots(&self) -> Result<(), EngineError> {
        while !self.is_over.get() {
            self.io.sleep(Duration::from_millis(200)).await;
            self.engine.snapshot(&PathBuf::from(format!("/copy{}", self.snapshots.get()))).await?;
            self.snapshots.set(self.snapshots.get() + 1);
        }
        Ok(())
    }
}

/// Lets all of them work at once; what the first one that failed says.
fn churn(seed: u64) -> Result<(), EngineError> {
    let world = World::new(seed);
    let machine = world.add_machine(Faults::rough());
    let mut prng = Prng::new(seed);
    let ended = on(&world, machine, move |io| async move {
        let (engine, none) = (open(&io).await?, || Cell::new(0));
        let (is_over, pages, evicted, snapshots) = (Cell::new(false), none(), none(), none());
        let churn = Rc::new(Churn { io: io.clone(), engine, keys: keys(), is_over, pages, evicted, snapshots });
        let mut tasks = Vec::new();
        for _ in 0..3 {
            let (churn, prng) = (churn.clone(), prng.fork());
            tasks.push(io.spawn(Class::Foreground, async move { churn.scan(prng).await }));
        }
        let (one, fork) = (churn.clone(), prng.fork());
        tasks.push(io.spawn(Class::Foreground, async move { one.evict(fork).await }));
        let (one, fork) = (churn.clone(), prng.fork());
        tasks.push(io.spawn(Class::Foreground, async move { one.read(fork).await }));
        let one = churn.clone();
        tasks.push(io.spawn(Class::Foreground, async move { one.take_snapshots().await }));
        let written = churn.write(prng).await;
        churn.is_over.set(true);
        for task in tasks {
            task.await?;
        }
        written?;
        let stats = churn.engine.stats();
        assert!(stats.merges > 5 && churn.pages.get() > 50 && churn.evicted.get() > 10, "seed {seed} is thin: {stats:?}");
        churn.engine.close().await
    });
    ended.expect("the machine does not fall")
}

#[test]
fn nobody_finds_damage_while_merges_free_tables() {
    for seed in seeds(6) {
        churn(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}
