//! Cells that outlive their replica. A replica stores a write that nobody acknowledges, a shipper takes it and freezes, and the replica
//! loses its disk. The cell then arrives once, at any time, and nobody owes it. Rule S7 must still leave all regions equal.
//!
//! Real runs meet that too rarely, so this makes such deliveries up. Each carries a fence that its replica can have had.

use super::carriers::deliver_later;
use super::network::Network;
use super::values::Ledger;
use ringkv_base::record::{Record, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, hlc_ms};
use ringkv_regions::cell::Cell;
use ringkv_regions::source::{Core, Source};
use ringkv_regions::ties::stamp_of;
use ringkv_regions::wire::Bytes;
use ringkv_regions::words::{Ask, Bundle, Delivery, Notice};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

pub(super) const PHANTOM: &str = "cell of a lost disk delivered";
/// The writer in their versions. No node has this id.
const WRITER: u16 = 999;
/// So many are made of one failed session, because they do harm only within a moment of a later one.
const OF_SESSION: u64 = 60;

/// A session that is not drained yet.
struct Undrained {
    fence: Version,
    /// Its leader.
    core: Core,
    life: u64,
    /// Some replica is known to have that fence.
    is_set: bool,
    /// Its leader was killed before any region was drained at that fence, so no floor has risen to it.
    has_failed: bool,
}

/// What the shippers have seen of sessions.
#[derive(Default)]
pub(super) struct Phantoms {
    /// By region and vnode.
    undrained: BTreeMap<(usize, u32), Undrained>,
    highest: BTreeMap<(usize, u32), Version>,
    /// The fences of vnodes that some region has been drained at.
    drained: BTreeSet<(u32, Version)>,
}

impl Phantoms {
    /// Picks a leader in the middle of a session, as a region and a node. The caller kills it.
    pub(super) fn doom(&mut self) -> Option<(usize, u64)> {
        let is_open =
            |vnode: u32, session: &Undrained| session.is_set && !session.has_failed && !self.drained.contains(&(vnode, session.fence));
        let ((region, _), session) = self.undrained.iter_mut().find(|((_, vnode), session)| is_open(*vnode, session))?;
        session.has_failed = true;
        Some((*region, session.core.0))
    }
}

/// Looks at the batch that a core has just given.
pub(super) fn look(network: &Rc<Network>, ledger: &RefCell<Ledger>, (name, way): (&str, (usize, usize)), source: &Source, core: Core) {
    let newest = source.held().pop().filter(|(_, of)| *of == core && network.is_rough.get());
    let Some(batch) = newest.and_then(|held| source.batch(held)) else { return };
    let (mut seen, notices) = (network.phantoms.borrow_mut(), source.notices_of(core));
    let (region, lag_ms) = (source.map.ties.own.region, network.pace.lag_ms);
    let send = |(vnode, fence): (u32, Version), ms: u64, after_ms_max: u64| {
        let version = Version::put(ms << HLC_COUNTER_BITS, WRITER).in_region(region);
        let (key, value) = ledger.borrow_mut().add_phantom((vnode, source.map.vnodes.len() as u32), version);
        let mut cells = Bytes::default();
        Cell { key: &key, element: None, record: Record::value(version, &value) }.put(&mut cells.0);
        let (from, to) = (source.map.ties.own.id, network.sites[way.1].linked.borrow()[name]);
        let delivery = Delivery { name: name.to_owned(), from, to, bundles: vec![Bundle { fence, is_offer: false, cells }], news: None };
        network.happened(PHANTOM, true);
        deliver_later(network, way, Duration::from_millis(network.below(after_ms_max)), Ask::Deliver { delivery });
    };
    // A leader has started again. A cell may have come just before the fence of its failed session.
    let is_over = |(of, _): &(usize, u32), session: &mut Undrained| (*of, session.core) == (way.0, core) && session.life != batch.life;
    for ((_, vnode), Undrained { fence, has_failed, .. }) in Vec::from_iter(seen.undrained.extract_if(.., is_over)) {
        // After a join, a fence may lie in the millisecond of the last one. No cell below that one can still be owed.
        let before = seen.drained.range((vnode, Version::ZERO)..(vnode, fence)).next_back();
        if has_failed && before.is_none_or(|(_, before)| hlc_ms(before.hlc()) < hlc_ms(fence.hlc())) {
            (0..OF_SESSION).for_each(|_| send((vnode, fence), hlc_ms(fence.hlc()) - 1, 2_000));
        }
    }
    for parcel in &batch.parcels {
        let highest = seen.highest.entry((way.0, parcel.claim.vnode)).or_default();
        *highest = parcel.fence.max(*highest);
        if network.one_in(20) {
            send((parcel.claim.vnode, parcel.fence), batch.time_ms, 1_500 + 2 * lag_ms.min(1_500));
        }
    }
    // A session from before the link waits for no region, so its floor may have risen without a notice.
    for &Notice { vnode, fence, is_drained } in notices.iter().filter(|notice| stamp_of(notice.fence) == source.map.ties.stamp()) {
        let is_set = seen.highest.get(&(way.0, vnode)) == Some(&fence);
        match is_drained {
            true => _ = (seen.drained.insert((vnode, fence)), seen.undrained.remove(&(way.0, vnode))),
            false => _ = seen.undrained.insert((way.0, vnode), Undrained { fence, core, life: batch.life, is_set, has_failed: false }),
        }
    }
}
