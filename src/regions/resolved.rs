//! Rules S6 and S10: up to which time a sink has all acknowledged writes, and from which time on it has their history too.
//!
//! Every acknowledged write is at a majority of its vnode's owners. So it has arrived when a majority has passed a later barrier.

use crate::Planted;
use crate::wire::wire_struct;
use crate::words::{Description, Part, Seats, Standing};
use ringkv_base::record::core_of;
use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// A replica that has just scanned is not counted for this long, because one with the whole history may only be late.
const PATIENCE_MS: u64 = 3_000;

wire_struct! {
    /// The sink can tell the state of each moment from `from_ms` on, and before `until_ms`.
    #[derive(Copy)]
    Cover {
        from_ms: WallMs,
        until_ms: WallMs,
    }
}

/// Where one core stands.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub epoch: u64,
    pub cores: u16,
    pub time_ms: WallMs,
    /// The vnodes that differ from `time_ms`.
    pub standings: BTreeMap<u32, Standing>,
}

/// Call `add` when a core's batch has arrived, and `advance` for the result.
#[derive(Default)]
pub struct Resolver {
    reports: BTreeMap<(u64, u16), Report>,
    covers: Vec<Cover>,
    pub planted: Option<Planted>,
}

/// The time that a majority of `count` replicas has passed, and from which time on all of them are exact.
fn of_majority(standings: impl Iterator<Item = Standing>, need: usize) -> Option<Cover> {
    let mut all = Vec::from_iter(standings);
    all.sort_by_key(|standing| std::cmp::Reverse(standing.passed_ms));
    let most = all.get(..need)?;
    Some(Cover { from_ms: most.iter().map(|standing| standing.exact_ms).max()?, until_ms: most.last()?.passed_ms })
}

impl Resolver {
    pub fn add(&mut self, core: (u64, u16), report: Report) {
        self.reports.insert(core, report);
    }

    /// The sink has reached this cover with an earlier reader. Replicas that have its history since then keep it unbroken.
    pub fn resume(&mut self, map: &Description, cover: Cover) {
        self.covers = vec![cover; map.vnodes.len()];
    }

    /// A report counts only if its core knew the same replicas of the vnode.
    fn standing(&self, map: &Description, (vnode, seats): (u32, &Seats), seat: u16) -> Option<Standing> {
        let node = map.nodes.get(usize::from(seat)).filter(|node| node.cores > 0)?;
        let report = self.reports.get(&(node.id, core_of(vnode, node.cores)))?;
        let usual = Standing { vnode, passed_ms: report.time_ms, exact_ms: 0 };
        let counts = (seats.since..=map.epoch).contains(&report.epoch) && report.cores == node.cores;
        counts.then(|| report.standings.get(&vnode).copied().unwrap_or(usual))
    }

    fn advanced(&self, map: &Description, at @ (_, seats): (u32, &Seats), known: Cover) -> Option<Cover> {
        let majority = |group: &[u16]| if Planted::ResolvedByOne.is_in(self.planted) { 1 } else { group.len() / 2 + 1 };
        let owners = || seats.owners.iter().filter_map(|seat| self.standing(map, at, *seat));
        // The move may have ended elsewhere. A future owner that does not know that yet has acknowledged no write since.
        let pending = seats.pending.iter().filter_map(|seat| self.standing(map, at, *seat));
        let bound_ms = if seats.pending.is_empty() { WallMs::MAX } else { of_majority(pending, majority(&seats.pending))?.until_ms };
        let unbroken = of_majority(owners().filter(|standing| standing.exact_ms <= known.until_ms), majority(&seats.owners));
        let next = match unbroken.filter(|cover| cover.until_ms > known.until_ms) {
            Some(cover) => Cover { until_ms: cover.until_ms, ..known },
            None => of_majority(owners(), majority(&seats.owners)).filter(|cover| cover.until_ms > known.until_ms + PATIENCE_MS)?,
        };
        Some(Cover { until_ms: next.until_ms.min(bound_ms), ..next }).filter(|next| next.until_ms > known.until_ms)
    }

    /// The time that every replica of the part has passed (S7). It is 0 while one has not told any.
    pub fn passed_by_all(&self, map: &Description, part: Part) -> WallMs {
        let of_vnode = |at @ (_, seats): (u32, &Seats)| {
            let standings = seats.owners.iter().chain(&seats.pending).map(|seat| self.standing(map, at, *seat));
            standings.map(|standing| standing.map_or(0, |standing| standing.passed_ms)).min()
        };
        (0..).zip(&map.vnodes).filter(|(vnode, _)| part.has(*vnode)).filter_map(of_vnode).min().unwrap_or(0)
    }

    /// What all vnodes of the part have reached.
    pub fn advance(&mut self, map: &Description, part: Part) -> Cover {
        self.reports.retain(|(id, _), _| map.nodes.iter().any(|node| node.id == *id));
        self.covers.resize(map.vnodes.len(), Cover::default());
        let mut all = Cover { from_ms: 0, until_ms: WallMs::MAX };
        for (vnode, seats) in (0..).zip(&map.vnodes).filter(|(vnode, _)| part.has(*vnode)) {
            let known = self.covers[vnode as usize];
            let cover = self.advanced(map, (vnode, seats), known).unwrap_or(known);
            self.covers[vnode as usize] = cover;
            all = Cover { from_ms: all.from_ms.max(cover.from_ms), until_ms: all.until_ms.min(cover.until_ms) };
        }
        if all.until_ms == WallMs::MAX { Cover::default() } else { all }
    }
}
