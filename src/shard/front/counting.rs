//! Counts the live keys of one namespace on a core, and their bytes, with bounded work.
//!
//! The first keys are read one by one, so a small namespace is counted exactly. The rest is estimated from ranges that the engine draws
//! (`ringkv_engine::space::range_sample`). A key counts with its name, its value and `ROW_BYTES`, as for `maxmemory`.

use ringkv_base::record::{Body, NamespaceId, Token, core_of, token_of, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_conflict::state::State;
use ringkv_engine::space::usage::ROW_BYTES;
use ringkv_engine::store::repair::{ListMax, TokenRange, key_and_element, key_of_place};
use ringkv_engine::{Cause, EngineError};
use ringkv_keyspace::places::namespace_of;
use ringkv_quorum::cluster::Cluster;
use ringkv_runtime::Common;

/// The exact count ends after so many live keys, or so many of their bytes.
const KEYS_MAX: f64 = 4096.0;
const BYTES_MAX: f64 = (64 << 20) as f64;
/// It also ends after so many `Count::dead_keys`.
const DEAD_KEYS_MAX: usize = 16 * 1024;
/// Ranges that stand for the other keys.
const DRAWS: usize = 128;
const PAGE_KEYS: usize = 128;
/// A drawn range may have few keys, and a page of values does not stop at its end.
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_BYTES: usize = 64 * 1024;

/// How the engine stores a namespace.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stored {
    /// Each key has one cell.
    Values(NamespaceId),
    /// It has a conflict policy. A deleted key keeps its shares until they are tidied, so only their content tells whether it exists.
    Shares(NamespaceId),
    /// It is strict.
    Volume(u8),
}

/// What a namespace has on a core.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    /// Of a strict namespace, the nodes of large collections are among them.
    pub keys: f64,
    pub bytes: f64,
    /// The bytes of each key, divided by the number of its replicas that are up.
    pub share_bytes: f64,
    /// Some keys expire, so the count changes without a write.
    pub expires: bool,
    /// Deleted or expired keys that were read, at least. It is not scaled.
    pub dead_keys: usize,
}

impl Count {
    /// The exact count would be a small part of it.
    fn is_large(&self) -> bool {
        self.keys > 2.0 * KEYS_MAX
    }

    fn of_key(bytes: usize, expires: bool) -> Count {
        Count { keys: 1.0, bytes: bytes as f64, share_bytes: bytes as f64, expires, dead_keys: 0 }
    }

    fn add(&mut self, other: Count, scale: f64) {
        self.keys += other.keys * scale;
        self.bytes += other.bytes * scale;
        self.share_bytes += other.share_bytes * scale;
        self.expires |= other.expires;
        self.dead_keys += other.dead_keys;
    }
}

/// See the module.
pub(super) struct Counter<'a> {
    pub common: &'a Common,
    pub cluster: Option<&'a Cluster>,
    /// The last count of the namespace.
    pub last: Option<Count>,
}

impl Counter<'_> {
    pub(super) async fn count(&self, stored: Stored) -> Result<Count, EngineError> {
        match stored {
            Stored::Values(namespace) => self.count_rows(namespace, false).await,
            Stored::Shares(namespace) => self.count_rows(namespace, true).await,
            Stored::Volume(volume) => {
                let mut count = self.count_rows(namespace_of(volume, Space::Keys), false).await?;
                count.add(self.count_rows(namespace_of(volume, Space::Nodes), false).await?, 1.0);
                Ok(count)
            }
        }
    }

    /// Counts one namespace of the engine.
    async fn count_rows(&self, namespace: NamespaceId, has_shares: bool) -> Result<Count, EngineError> {
        if self.last.is_some_and(|last| last.is_large()) {
            let estimate = self.estimate(namespace, 0, has_shares).await?;
            if estimate.is_large() {
                return Ok(estimate);
            }
        }
        let mut count = Count::default();
        let mut from = self.common.engine.has_namespace(namespace).then_some(0);
        while let Some(first) = from.filter(|_| count.keys < KEYS_MAX && count.bytes < BYTES_MAX && count.dead_keys < DEAD_KEYS_MAX) {
            let page;
            (page, from) = self.page(TokenRange { namespace, first, last: Token::MAX }, has_shares, PAGE_KEYS).await?;
            count.add(page, 1.0);
        }
        if let Some(rest) = from {
            count.add(self.estimate(namespace, rest, has_shares).await?, 1.0);
        }
        Ok(count)
    }

    /// Estimates the keys from the token `rest` on.
    async fn estimate(&self, namespace: NamespaceId, rest: Token, has_shares: bool) -> Result<Count, EngineError> {
        let mut count = Count::default();
        for range in self.common.engine.sample_ranges(namespace, rest, DRAWS).await? {
            let (mut from, mut keys) = (Some(range.first), FIRST_PAGE_KEYS);
            while let Some(first) = from {
                let page;
                (page, from) = self.page(TokenRange { namespace, first, last: range.last }, has_shares, keys).await?;
                keys = PAGE_KEYS.min(2 * keys);
                count.add(page, range.scale);
            }
        }
        Ok(count)
    }

    fn vnode_of(&self, token: Token) -> u32 {
        vnode_of(token, self.common.node.vnodes)
    }

    fn now_ms(&self) -> WallMs {
        self.cluster.map_or_else(|| self.common.io.wall_ms(), Cluster::now_ms)
    }

    async fn breathe(&self) {
        if self.common.io.slice_is_over() {
            self.common.io.yield_now().await;
        }
    }

    /// Counts the first keys of a range, within one vnode. Returns the token to go on at, unless the range has ended.
    async fn page(&self, range: TokenRange, has_shares: bool, keys: usize) -> Result<(Count, Option<Token>), EngineError> {
        let Some(first) = self.common.engine.first_in_use(range) else { return Ok((Count::default(), None)) };
        let (namespace, vnode, node) = (range.namespace, self.vnode_of(first), &self.common.node);
        let within = TokenRange { namespace, first, last: range.last.min(TokenRange::of_vnode(namespace, vnode, node.vnodes).last) };
        let is_here = core_of(vnode, node.cores) == self.common.core() && self.cluster.is_none_or(|it| it.ring.is_owner(namespace, vnode));
        let (mut count, next) = match (is_here, has_shares) {
            (false, _) => (Count::default(), None),
            (true, false) => self.page_of_values(within, keys).await?,
            (true, true) => self.page_of_shares(within).await?,
        };
        if let Some(cluster) = self.cluster.filter(|_| count.keys > 0.0) {
            let replicas = cluster.ring.roster(namespace, first).owners().iter().filter(|node| cluster.is_alive(**node)).count();
            count.share_bytes /= replicas.max(1) as f64;
        }
        self.breathe().await;
        Ok((count, next.or(within.last.checked_add(1)).filter(|next| *next <= range.last)))
    }

    async fn page_of_values(&self, range: TokenRange, keys: usize) -> Result<(Count, Option<Token>), EngineError> {
        let scan = self.common.engine.scan_heads(range.namespace, self.vnode_of(range.first), range.first, keys, self.now_ms());
        let ((heads, next), mut count) = (scan.await?, Count::default());
        count.dead_keys = if next.is_some() { keys.saturating_sub(heads.len()) } else { 0 };
        for head in heads.iter().filter(|head| head.token <= range.last) {
            // The fields of a hash may expire by themselves.
            count.add(Count::of_key(head.bytes, head.deadline_ms != 0 || head.collection.is_some()), 1.0);
        }
        Ok((count, next))
    }

    /// The last key of a page is read to its end.
    async fn page_of_shares(&self, mut range: TokenRange) -> Result<(Count, Option<Token>), EngineError> {
        let max = ListMax { found: PAGE_BYTES, ends_with_found: true, cause: Cause::Scan, is_estimate: true, ..ListMax::of(PAGE_BYTES) };
        let damaged = |what| EngineError::corrupt("a key with a conflict policy", 0, what);
        let (mut count, mut after, mut key, mut state) = (Count::default(), None, Vec::new(), State::default());
        loop {
            let list = self.common.engine.list_cells(range, after.as_deref(), max, 0).await?;
            for found in &list.found {
                let (cell, (next_key, element)) = (found.cell(), key_and_element(&found.place).map_err(damaged)?);
                if next_key != key {
                    count.add(self.count_key(&std::mem::replace(&mut key, next_key), std::mem::take(&mut state)).await, 1.0);
                }
                state.join(element, cell.version, if let Body::Bytes(bytes) = cell.body { bytes } else { b"" }).map_err(damaged)?;
                self.breathe().await;
            }
            let Some(place) = list.stopped_at else { break };
            range.last = token_of(&key_of_place(&place).map_err(damaged)?);
            after = Some(place);
        }
        count.add(self.count_key(&key, state).await, 1.0);
        Ok((count, range.last.checked_add(1)))
    }

    async fn count_key(&self, key: &[u8], mut state: State) -> Count {
        if state.bytes() == 0 {
            return Count::default();
        }
        let (now_ms, mut from, mut bytes, mut expires) = (self.now_ms(), Some(0), None, false);
        while let Some(hash) = from {
            let live;
            (live, from) = state.live_size(hash, now_ms);
            if let Some(live) = live {
                (bytes, expires) = (Some(bytes.unwrap_or(0) + live.bytes), expires || live.expires);
            }
            self.breathe().await;
        }
        bytes.map_or(Count { dead_keys: 1, ..Count::default() }, |bytes| Count::of_key(ROW_BYTES + key.len() + bytes, expires))
    }
}
