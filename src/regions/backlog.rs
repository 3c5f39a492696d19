//! Rules S3 and S5: what one core owes to the sinks of its namespaces.
//!
//! Each sink has a *lane* for each vnode that has owed it something (O4). A lane has a queue of cells, and *marks* that stand for cells
//! which only the tables have. Each debt has a number, so a *barrier* is the last number at some moment. A mark has the number of the
//! oldest debt that it stands for.
//!
//! Call `set_lanes` when sinks or owners change, and `owe` for each stored cell. A reader's turn is `confirm`, `scans`, and `take`.

use crate::Planted;
use crate::cell::Cell;
use crate::ties::SinkKind;
use crate::wire::Bytes;
use crate::words::{Claim, Parcel, Standing, Take};
use ringkv_base::record::{Body, NamespaceId, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// The memory of a debt beside its cell.
const DEBT_BYTES: usize = 96;

struct Debt {
    number: u64,
    stored_ms: WallMs,
    /// The log record that must be durable before the cell leaves.
    seq: u64,
    version: Version,
    is_tombstone: bool,
    cell: Rc<[u8]>,
}

/// An amount of debts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owed {
    pub bytes: u64,
    pub tombstones: u64,
    /// Vnodes that must be scanned. The other two do not include what a scan after a start or a move will find.
    pub scans: u64,
}

/// All cells from a version on are owed.
#[derive(Clone, Copy)]
struct Mark {
    version: Version,
    number: u64,
    stored_ms: WallMs,
    owed: Owed,
}

impl Mark {
    /// It lies before every barrier.
    fn of_all_from(version: Version) -> Mark {
        Mark { version, number: 0, stored_ms: 0, owed: Owed::default() }
    }
}

struct Scan {
    mark: Mark,
    /// Names the next page, so that a late confirmation of an earlier one does nothing.
    page: u64,
    after: Option<Bytes>,
    newest_ms: WallMs,
}

/// The next page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanStep {
    pub vnode: u32,
    pub page: u64,
    pub from: Version,
    pub after: Option<Bytes>,
}

#[derive(Default)]
struct Lane {
    queue: VecDeque<Debt>,
    scan: Option<Scan>,
    /// A scan under way may have passed these cells, so they get the next one.
    waiting: Option<Mark>,
    exact_ms: WallMs,
}

impl Lane {
    fn add_mark(&mut self, new: Mark) {
        self.waiting = Some(self.waiting.map_or(new, |old| Mark {
            version: old.version.min(new.version),
            number: old.number.min(new.number),
            stored_ms: old.stored_ms.min(new.stored_ms),
            owed: Owed { bytes: old.owed.bytes + new.owed.bytes, tombstones: old.owed.tombstones + new.owed.tombstones, scans: 0 },
        }));
    }

    fn marks(&self) -> impl Iterator<Item = &Mark> {
        self.scan.iter().map(|scan| &scan.mark).chain(&self.waiting)
    }

    /// The number and the time of the oldest debt, if the first `taken` cells of the queue are confirmed.
    fn oldest(&self, taken: usize) -> Option<(u64, WallMs)> {
        let queued = self.queue.get(taken).map(|debt| (debt.number, debt.stored_ms));
        self.marks().map(|mark| (mark.number, mark.stored_ms)).chain(queued).min()
    }

    fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|debt| DEBT_BYTES + debt.cell.len()).sum()
    }

    /// Turns the queue into a mark, and returns the bytes that this frees.
    fn spill(&mut self, planted: Option<Planted>, now_ms: WallMs) -> usize {
        let bytes = self.queued_bytes();
        for Debt { number, stored_ms, mut version, is_tombstone, cell, .. } in std::mem::take(&mut self.queue) {
            if Planted::OverflowFromNow.is_in(planted) {
                version = Version::put(now_ms << HLC_COUNTER_BITS, 0);
            }
            let owed = Owed { bytes: cell.len() as u64, tombstones: is_tombstone.into(), scans: 0 };
            self.add_mark(Mark { version, number, stored_ms, owed });
        }
        bytes
    }
}

struct Account {
    namespace: NamespaceId,
    sink: u64,
    kind: SinkKind,
    /// How many owners each vnode has. It is 0 if this core is none of them.
    owners: Vec<u8>,
    lanes: BTreeMap<u32, Lane>,
    /// The lanes that have cells in their queues, and those that have marks.
    queued: BTreeSet<u32>,
    marked: BTreeSet<u32>,
    /// A full batch has ended before this vnode, so the next one begins there.
    turn: u32,
    bytes: usize,
    /// When a reader last took a batch.
    taken_ms: WallMs,
    /// The region has no reader, so new cells only join the marks.
    is_away: bool,
}

impl Account {
    fn owns(&self, vnode: u32) -> bool {
        self.owners.get(vnode as usize).is_some_and(|owners| *owners > 0)
    }

    fn owe_all(&mut self, vnode: u32, from: Version) {
        self.lanes.entry(vnode).or_default().add_mark(Mark::of_all_from(from));
        self.marked.insert(vnode);
    }

    fn spill(&mut self, is_due: impl Fn(&Lane) -> bool, planted: Option<Planted>, now_ms: WallMs) {
        for vnode in self.queued.clone() {
            if let Some(lane) = self.lanes.get_mut(&vnode).filter(|lane| is_due(lane)) {
                self.bytes -= lane.spill(planted, now_ms);
                self.queued.remove(&vnode);
                self.marked.insert(vnode);
            }
        }
    }
}

/// The cells of the queues for one batch.
#[derive(Debug, Default)]
pub struct Taken {
    /// Their fences are not filled in.
    pub parcels: Vec<Parcel>,
    pub standings: Vec<Standing>,
    pub time_ms: WallMs,
    pub seq: u64,
    pub bytes: usize,
    pub is_full: bool,
}

/// See the module.
pub struct Backlog {
    accounts: Vec<Account>,
    bytes_max: usize,
    last: u64,
    /// It never goes back, so the times in a queue are in order.
    clock_ms: WallMs,
    scratch: Vec<u8>,
    planted: Option<Planted>,
}

impl Backlog {
    pub fn new(bytes_max: usize, planted: Option<Planted>) -> Backlog {
        Backlog { accounts: Vec::new(), bytes_max, last: 0, clock_ms: 0, scratch: Vec::new(), planted }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    /// A barrier behind all debts so far.
    pub fn barrier(&self) -> u64 {
        self.last
    }

    pub fn retain_namespaces(&mut self, is_kept: impl Fn(NamespaceId) -> bool) {
        self.accounts.retain(|account| is_kept(account.namespace));
    }

    /// Sets the sinks of a namespace. `owners` has the number of owners of each vnode, or 0 if this core is none of them. A new vnode owes
    /// all from `mark(sink, vnode)` on. So does one whose number of owners has changed, because its replica now stands for others.
    pub fn set_lanes(
        &mut self,
        namespace: NamespaceId,
        sinks: &[(u64, SinkKind)],
        owners: &[u8],
        mark: impl Fn(u64, u32) -> Option<Version>,
    ) {
        self.accounts.retain(|account| account.namespace != namespace || sinks.contains(&(account.sink, account.kind)));
        for &(sink, kind) in sinks {
            if self.account(namespace, sink).is_none() {
                let (owners, lanes, queued, marked, turn, bytes, taken_ms, is_away) = Default::default();
                self.accounts.push(Account { namespace, sink, kind, owners, lanes, queued, marked, turn, bytes, taken_ms, is_away });
            }
            let account = self.account(namespace, sink).expect("just added");
            let before = std::mem::replace(&mut account.owners, owners.to_vec());
            for (vnode, &count) in (0..).zip(owners).filter(|(vnode, count)| before.get(*vnode as usize) != Some(count)) {
                if count > 0 {
                    mark(sink, vnode).into_iter().for_each(|from| account.owe_all(vnode, from));
                } else if let Some(gone) = account.lanes.remove(&vnode) {
                    account.bytes -= gone.queued_bytes();
                    account.queued.remove(&vnode);
                    account.marked.remove(&vnode);
                }
            }
        }
    }

    fn account(&mut self, namespace: NamespaceId, sink: u64) -> Option<&mut Account> {
        self.accounts.iter_mut().find(|account| (account.namespace, account.sink) == (namespace, sink))
    }

    fn read_clock(&mut self, now_ms: WallMs) -> WallMs {
        self.clock_ms = self.clock_ms.max(now_ms);
        self.clock_ms
    }

    /// Rule S3: a cell was stored as log record `seq`.
    pub fn owe(&mut self, (namespace, vnode): (NamespaceId, u32), cell: &Cell<'_>, seq: u64, now_ms: WallMs) {
        let (stored_ms, mut encoded) = (self.read_clock(now_ms), None::<Rc<[u8]>>);
        let (version, is_tombstone) = (cell.record.newest(), cell.record.body == Body::Tombstone);
        self.last += 1;
        for account in self.accounts.iter_mut().filter(|account| account.namespace == namespace && account.owns(vnode)) {
            let lane = account.lanes.entry(vnode).or_default();
            if account.is_away {
                if lane.waiting.is_none() {
                    account.marked.insert(vnode);
                }
                let owed = Owed { bytes: cell.bytes() as u64, tombstones: is_tombstone.into(), scans: 0 };
                lane.add_mark(Mark { version, number: self.last, stored_ms, owed });
                continue;
            }
            let cell = encoded.get_or_insert_with(|| {
                self.scratch.clear();
                cell.put(&mut self.scratch);
                self.scratch[..].into()
            });
            if lane.queue.is_empty() {
                account.queued.insert(vnode);
            }
            account.bytes += DEBT_BYTES + cell.len();
            lane.queue.push_back(Debt { number: self.last, stored_ms, seq, version, is_tombstone, cell: cell.clone() });
        }
        self.scratch.shrink_to(1 << 16);
        while self.accounts.iter().map(|account| account.bytes).sum::<usize>() > self.bytes_max {
            let largest = self.accounts.iter_mut().max_by_key(|account| account.bytes).expect("it has bytes");
            largest.spill(|_| true, self.planted, now_ms);
        }
    }

    /// Cells of a vnode were stored in bulk. All from `mark(sink)` on are owed.
    pub fn owe_all(&mut self, (namespace, vnode): (NamespaceId, u32), mark: impl Fn(u64) -> Version) {
        for account in self.accounts.iter_mut().filter(|account| account.namespace == namespace && account.owns(vnode)) {
            account.owe_all(vnode, mark(account.sink));
        }
    }

    /// A region needs only the newest cell of a key. So its queues become marks when they have waited since `stale_ms`.
    pub fn spill_stale(&mut self, stale_ms: WallMs, now_ms: WallMs) {
        for account in self.accounts.iter_mut().filter(|account| account.kind == SinkKind::Region) {
            let before = account.bytes;
            account.spill(|lane| lane.queue.front().is_some_and(|debt| debt.stored_ms <= stale_ms), self.planted, now_ms);
            account.is_away |= account.bytes < before && account.taken_ms <= stale_ms;
        }
    }

    /// The sink has these parcels.
    pub fn confirm(&mut self, namespace: NamespaceId, sink: u64, claims: &[Claim]) {
        self.last += 1;
        let (next_page, is_exact) = (self.last, Planted::ScanCountsAsHistory.is_in(self.planted));
        let Some(account) = self.account(namespace, sink) else { return };
        for claim in claims {
            let Some(lane) = account.lanes.get_mut(&claim.vnode) else { continue };
            while lane.queue.front().is_some_and(|debt| debt.number <= claim.upto) {
                account.bytes -= lane.queue.pop_front().map_or(0, |debt| DEBT_BYTES + debt.cell.len());
            }
            if lane.queue.is_empty() && account.queued.remove(&claim.vnode) {
                lane.queue.shrink_to(4);
            }
            let Some(scan) = lane.scan.take_if(|scan| scan.page == claim.page) else { continue };
            let newest_ms = scan.newest_ms.max(claim.newest_ms);
            if claim.next.is_some() {
                lane.scan = Some(Scan { page: next_page, after: claim.next.clone(), newest_ms, ..scan });
                continue;
            }
            lane.exact_ms = if is_exact { 0 } else { lane.exact_ms.max(newest_ms) };
            if lane.waiting.is_none() {
                account.marked.remove(&claim.vnode);
            }
        }
    }

    /// The next pages of at most `count` scans.
    pub fn scans(&mut self, take: &Take, count: usize) -> Vec<ScanStep> {
        self.last += 1;
        let (page, sent) = (self.last, BTreeSet::from_iter(take.under_way.iter().map(|claim| (claim.vnode, claim.page))));
        let Some(Account { marked, lanes, .. }) = self.account(take.namespace, take.sink) else { return Vec::new() };
        let step = |&vnode: &u32| {
            let lane = lanes.get_mut(&vnode)?;
            if lane.scan.is_none() {
                lane.scan = Some(Scan { mark: lane.waiting.take()?, page, after: None, newest_ms: 0 });
            }
            let scan = lane.scan.as_ref().filter(|scan| !sent.contains(&(vnode, scan.page)))?;
            Some(ScanStep { vnode, page: scan.page, from: scan.mark.version, after: scan.after.clone() })
        };
        marked.iter().filter(|vnode| is_wanted(take, **vnode)).filter_map(step).take(count).collect()
    }

    /// The oldest cells that are not under way, and where the lanes will stand once the sink has both. `None`: there is no such sink.
    pub fn take(&mut self, take: &Take, now_ms: WallMs) -> Option<Taken> {
        let mut taken = Taken { time_ms: self.read_clock(now_ms), ..Taken::default() };
        let account = self.account(take.namespace, take.sink)?;
        let (turn, mut counts) = (account.turn, BTreeMap::new());
        (account.taken_ms, account.is_away) = (taken.time_ms, false);
        for Claim { vnode, upto, .. } in &take.under_way {
            let sent = account.lanes.get(vnode).map_or(0, |lane| lane.queue.partition_point(|debt| debt.number <= *upto));
            counts.entry(*vnode).and_modify(|count| *count = sent.max(*count)).or_insert(sent);
        }
        for &vnode in account.queued.range(turn..).chain(account.queued.range(..turn)).filter(|vnode| is_wanted(take, **vnode)) {
            let mut parcel = Parcel { claim: Claim { vnode, ..Claim::default() }, ..Parcel::default() };
            for debt in account.lanes[&vnode].queue.range(counts.get(&vnode).copied().unwrap_or(0)..) {
                taken.is_full = taken.bytes > 0 && taken.bytes + debt.cell.len() > take.bytes_max as usize;
                if taken.is_full {
                    break;
                }
                parcel.cells.0.extend_from_slice(&debt.cell);
                (parcel.claim.upto, taken.seq, taken.bytes) = (debt.number, taken.seq.max(debt.seq), taken.bytes + debt.cell.len());
                *counts.entry(vnode).or_insert(0) += 1;
            }
            account.turn = vnode + u32::from(parcel.claim.upto > 0);
            taken.parcels.extend((parcel.claim.upto > 0).then_some(parcel));
            if taken.is_full {
                break;
            }
        }
        let wants_exact = account.kind == SinkKind::Archive;
        let listed = if wants_exact { Vec::from_iter(account.lanes.keys()) } else { account.queued.union(&account.marked).collect() };
        for &vnode in listed.into_iter().filter(|vnode| take.part.has(**vnode)) {
            let lane = &account.lanes[&vnode];
            let (oldest, exact_ms) = (lane.oldest(counts.get(&vnode).copied().unwrap_or(0)), if wants_exact { lane.exact_ms } else { 0 });
            if oldest.is_some() || exact_ms > 0 {
                taken.standings.push(Standing { vnode, passed_ms: oldest.map_or(taken.time_ms, |(_, ms)| ms), exact_ms });
            }
        }
        Some(taken)
    }

    fn accounts_of(&self, namespace: NamespaceId, kind: Option<SinkKind>) -> impl Iterator<Item = &Account> {
        self.accounts.iter().filter(move |account| account.namespace == namespace && kind.is_none_or(|kind| kind == account.kind))
    }

    /// Whether this replica owns the vnode, and has passed a barrier for all sinks, or for those of one kind.
    pub fn has_passed(&self, (namespace, vnode): (NamespaceId, u32), barrier: u64, kind: Option<SinkKind>) -> bool {
        let oldest = |account: &Account| account.lanes.get(&vnode)?.oldest(0);
        self.accounts_of(namespace, kind).all(|account| account.owns(vnode) && oldest(account).is_none_or(|(number, _)| number > barrier))
    }

    /// All sinks have what this replica stored of a vnode before this time.
    pub fn passed_ms(&self, (namespace, vnode): (NamespaceId, u32)) -> WallMs {
        self.accounts_of(namespace, None).filter_map(|account| Some(account.lanes.get(&vnode)?.oldest(0)?.1)).min().unwrap_or(WallMs::MAX)
    }

    pub fn owed(&self, namespace: NamespaceId, sink: u64) -> Owed {
        let mut owed = Owed::default();
        for account in self.accounts.iter().filter(|account| (account.namespace, account.sink) == (namespace, sink)) {
            (owed.bytes, owed.scans) = (account.bytes as u64, account.marked.len() as u64);
            for mark in account.marked.iter().flat_map(|vnode| account.lanes[vnode].marks()) {
                (owed.bytes, owed.tombstones) = (owed.bytes + mark.owed.bytes, owed.tombstones + mark.owed.tombstones);
            }
        }
        owed
    }
}

fn is_wanted(take: &Take, vnode: u32) -> bool {
    take.part.has(vnode) && take.skipped.binary_search(&vnode).is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_vnode_that_has_owed_something_has_a_lane() {
        let (mut backlog, sinks, mut owners) = (Backlog::new(1 << 20, None), [(7, SinkKind::Archive)], vec![3; 4096]);
        owners[2] = 0;
        backlog.set_lanes(1, &sinks, &owners, |_, vnode| (vnode == 1).then_some(Version::ZERO));
        [2, 3].into_iter().for_each(|vnode| backlog.owe_all((1, vnode), |_| Version::ZERO));
        assert!(backlog.accounts[0].lanes.keys().eq(&[1, 3]));
        assert_eq!([0, 1, 2].map(|vnode| backlog.has_passed((1, vnode), backlog.barrier(), None)), [true, false, false]);
        (owners[0], owners[1]) = (2, 0);
        backlog.set_lanes(1, &sinks, &owners, |_, _| Some(Version::ZERO));
        assert!(backlog.accounts[0].lanes.keys().eq(&[0, 3]) && backlog.owed(1, 7).scans == 2);
    }
}
