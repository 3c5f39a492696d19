//! How many keys the namespaces have on a core, for the operator's page and the metrics.
//!
//! Keys are hashed, so each slot has about as many as another. A count goes through the core's slots until it has seen `KEYS_MAX` keys.
//! Few keys are counted exactly; many are estimated from these, with an error of one in their root (1.6 %). Databases of Redis clients have
//! counts of their own (`redis::counts`).

use ringkv_base::record::{NamespaceId, SLOT_BITS, Token, core_of, token_of};
use ringkv_base::time::Mono;
use ringkv_engine::{EngineError, Seq};
use ringkv_quorum::cluster::Cluster;
use ringkv_runtime::Common;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A count ends after the slot that brings it here, or within a slot that has this many by itself.
const KEYS_MAX: u64 = 4096;
/// It also ends after the vnode that brings its keys and values to this size.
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
    /// The slot of the last key, and how many keys of it were seen.
    slot: u64,
    in_slot: u64,
    /// Set when enough keys were seen. `keys` is then the count of all slots before this one.
    end_slot: Option<u64>,
}

impl Seen {
    /// Counts the next key. Tokens must rise.
    fn add(&mut self, token: Token) {
        let slot = token >> (64 - SLOT_BITS);
        if self.end_slot.is_some() || slot != self.slot && self.keys >= KEYS_MAX {
            self.end_slot.get_or_insert(slot);
            return;
        }
        self.in_slot = if slot == self.slot { self.in_slot + 1 } else { 1 };
        (self.slot, self.keys) = (slot, self.keys + 1);
        if self.in_slot == KEYS_MAX {
            // Keys are spread evenly within a slot, even if they share a hash tag.
            let (passed, whole) = ((token << SLOT_BITS >> 32) + 1, 1 << 32);
            self.keys += KEYS_MAX * (whole - passed) / passed;
            self.end_slot = Some(slot + 1);
        }
    }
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
        let (mut seen, mut walked, slots) = (Seen::default(), 0, (1 << SLOT_BITS) / u64::from(self.common.node.vnodes));
        for vnode in &vnodes {
            self.count_vnode(namespace, *vnode, &mut seen).await?;
            walked += seen.end_slot.map_or(slots, |end| end - u64::from(*vnode) * slots);
            if seen.keys >= KEYS_MAX || seen.bytes >= BYTES_MAX {
                break;
            }
        }
        Ok(((seen.keys * slots * vnodes.len() as u64).checked_div(walked).unwrap_or(0), seen.any_expires))
    }

    async fn count_vnode(&self, namespace: NamespaceId, vnode: u32, seen: &mut Seen) -> Result<(), EngineError> {
        let mut from = Some(self.common.first_token(vnode));
        // These count until they are tidied up.
        while let Some(token) = from.filter(|_| seen.end_slot.is_none() && self.common.is_merging(namespace)) {
            let (keys, next) = self.common.engine.keys_with_fields(namespace, token).await?;
            keys.iter().for_each(|key| seen.add(token_of(key)));
            from = next;
        }
        while let Some(token) = from.filter(|_| seen.end_slot.is_none()) {
            let (heads, next) = self.common.engine.scan_heads(namespace, vnode, token, PAGE_KEYS, self.common.io.wall_ms()).await?;
            heads.iter().for_each(|head| seen.add(head.token));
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The count of so many keys with this prefix, and how many of them it has read.
    fn count(prefix: &str, keys: u64) -> (Seen, u64) {
        let mut tokens = Vec::from_iter((0..keys).map(|number| token_of(format!("{prefix}{number}").as_bytes())));
        tokens.sort_unstable();
        let (mut seen, mut read) = (Seen::default(), 0);
        for token in tokens {
            read += u64::from(seen.end_slot.is_none());
            seen.add(token);
        }
        (seen, read)
    }

    #[test]
    fn few_keys_are_counted_and_many_are_estimated_from_a_bounded_sample() {
        let (few, _) = count("key:", KEYS_MAX - 1);
        assert_eq!((few.keys, few.end_slot), (KEYS_MAX - 1, None));
        let (many, read) = count("key:", 100_000);
        let estimate = (many.keys << SLOT_BITS) / many.end_slot.unwrap();
        assert!(estimate.abs_diff(100_000) < 5_000 && read < 2 * KEYS_MAX, "{estimate} from {read}");
        let (tagged, read) = count("{tag}", 100_000);
        assert!(tagged.keys.abs_diff(100_000) < 5_000 && read == KEYS_MAX, "{} from {read}", tagged.keys);
    }
}
