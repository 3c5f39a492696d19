//! How many keys the namespaces have on a core, for the operator's page and the metrics.
//!
//! Keys are hashed, so each vnode has about as many as another. A count goes through the core's vnodes until it has seen `KEYS_MAX` keys.
//! Few keys are counted exactly; many are estimated from these, with an error of one in their root (1.6 %). Databases of Redis clients have
//! counts of their own (`redis::counts`).

use ringkv_base::record::{NamespaceId, core_of};
use ringkv_base::time::Mono;
use ringkv_engine::{EngineError, Seq};
use ringkv_quorum::cluster::Cluster;
use ringkv_runtime::Common;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A count ends after the vnode that brings it here.
const KEYS_MAX: u64 = 4096;
/// The same, in bytes of keys and values: what a count may read.
const BYTES_MAX: usize = 64 << 20;
const PAGE_KEYS: usize = 1024;
/// Between two counts, at least, and so many times as long as the last one took.
const REST_MIN: Duration = Duration::from_secs(2);
const REST_TIMES: u32 = 100;

/// How often keys are counted of which some expire, while nothing is written.
const EXPIRED_EVERY: Duration = Duration::from_secs(10);

/// See the module.
pub(crate) struct Census {
    common: Rc<Common>,
    cluster: Option<Rc<Cluster>>,
    /// What was counted last, by namespace.
    counted: RefCell<Vec<(NamespaceId, u64)>>,
}

/// What a count has seen.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    keys: u64,
    bytes: usize,
    /// Some keys expire, so the number changes without a write.
    any_expires: bool,
}

impl Census {
    pub(crate) fn new(common: &Rc<Common>, cluster: Option<&Rc<Cluster>>) -> Census {
        Census { common: common.clone(), cluster: cluster.cloned(), counted: RefCell::default() }
    }

    /// None: not counted yet.
    pub(crate) fn keys(&self, namespace: NamespaceId) -> Option<u64> {
        self.counted.borrow().iter().find(|(id, _)| *id == namespace).map(|(_, keys)| *keys)
    }

    /// Counts again and again what has changed, as long as the core lives.
    pub(crate) async fn keep(self: Rc<Census>) {
        // What had been written and how many namespaces there were, when, and whether any key expires.
        let mut counted: Option<(Seq, usize, Mono, bool)> = None;
        while !self.common.is_closing() && !self.common.io.is_shutting_down() {
            let (began, last) = (self.common.io.now(), self.common.engine.last());
            let table = self.common.namespaces();
            let ids: Vec<NamespaceId> = table.rows().iter().map(|row| row.id).filter(|id| !self.common.is_strict(*id)).collect();
            let is_due = counted.is_none_or(|(seq, namespaces, at, expires)| {
                (seq, namespaces) != (last, ids.len()) || expires && began.since(at) >= EXPIRED_EVERY
            });
            if is_due {
                // A disk that fails is told by those who ask for data.
                let any_expires = self.count_all(&ids).await.unwrap_or(true);
                counted = Some((last, ids.len(), began, any_expires));
            }
            self.common.io.sleep(REST_MIN.max(self.common.io.now().since(began) * REST_TIMES)).await;
        }
    }

    /// Whether any key expires.
    async fn count_all(&self, ids: &[NamespaceId]) -> Result<bool, EngineError> {
        let (mut counts, mut any_expires) = (Vec::new(), false);
        for id in ids {
            let (keys, expires) = self.count_keys(*id).await?;
            counts.push((*id, keys));
            any_expires |= expires;
        }
        self.counted.replace(counts);
        Ok(any_expires)
    }

    /// How many keys a namespace has on this core, and whether any of those seen expires.
    async fn count_keys(&self, namespace: NamespaceId) -> Result<(u64, bool), EngineError> {
        if !self.common.engine.has_namespace(namespace) {
            return Ok((0, false));
        }
        let is_here = |vnode: &u32| {
            core_of(*vnode, self.common.node.cores) == self.common.core()
                && self.cluster.as_ref().is_none_or(|cluster| cluster.is_owner(namespace, *vnode))
        };
        let vnodes: Vec<u32> = (0..self.common.node.vnodes).filter(is_here).collect();
        let (mut seen, mut walked) = (Seen::default(), 0);
        for vnode in &vnodes {
            self.count_vnode(namespace, *vnode, &mut seen).await?;
            walked += 1;
            if seen.keys >= KEYS_MAX || seen.bytes >= BYTES_MAX {
                break;
            }
        }
        Ok(((seen.keys * vnodes.len() as u64).checked_div(walked).unwrap_or(0), seen.any_expires))
    }

    async fn count_vnode(&self, namespace: NamespaceId, vnode: u32, seen: &mut Seen) -> Result<(), EngineError> {
        let mut from = Some(self.common.first_token(vnode));
        // These count until they are tidied up.
        while let Some(token) = from.filter(|_| self.common.is_merging(namespace)) {
            let (keys, next) = self.common.engine.keys_with_fields(namespace, token).await?;
            (seen.keys, from) = (seen.keys + keys.len() as u64, next);
        }
        while let Some(token) = from {
            let (heads, next) = self.common.engine.scan_heads(namespace, vnode, token, PAGE_KEYS, self.common.io.wall_ms()).await?;
            seen.keys += heads.len() as u64;
            seen.bytes += heads.iter().map(|head| head.bytes).sum::<usize>();
            seen.any_expires |= heads.iter().any(|head| head.deadline_ms != 0);
            if self.common.io.slice_is_over() {
                self.common.io.yield_now().await;
            }
            from = next;
        }
        Ok(())
    }
}
