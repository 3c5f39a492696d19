//! The checks of `regions` after its faults: all replicas become equal, forget the dead, stay equal, and come to rest.

use super::carriers::LATE_MS_MAX;
use super::network::{self, Network};
use super::values::number_in;
use super::{LOST, Story};
use crate::checks::rest::await_rest;
use crate::cluster::{FLOORS, STUCK, address};
use crate::conflicts::judge_nodes;
use ringkv_base::checksum::hash64;
use ringkv_base::record::{Body, Version, core_of};
use ringkv_base::time::WallMs;
use ringkv_regions::cell::cells_of;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Ask, Description, Page};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// All deadlines of values have passed, and all that comes late has come.
const SETTLED: Duration = Duration::from_millis(LATE_MS_MAX + 500);

/// The live cells of a replica by key and element: version, deadline, a hash of the value, and the number in it.
type Contents = BTreeMap<(Vec<u8>, Vec<u8>), (Version, WallMs, u64, usize)>;

async fn list(network: &Network, region: usize, map: &Description, (vnode, seat): (u32, u16)) -> Result<Contents, String> {
    let (node, mut after, mut contents) = (&map.nodes[usize::from(seat)], None, Contents::new());
    loop {
        let ask = Ask::List { namespace: map.namespace, epoch: map.epoch, vnode, after };
        let answer = network.call(region, Some((node.id, core_of(vnode, node.cores.max(1)))), &ask).await?;
        let page = Page::decode(&answer).map_err(|why| why.to_string())?;
        for cell in cells_of(&page.cells.0).map_err(|why| why.to_string())?.into_iter().filter(|it| it.record.is_live(network.io.wall_ms()))
        {
            let Body::Bytes(value) = cell.record.body else { continue };
            let facts = (cell.record.version, cell.record.expiry.deadline_ms, hash64(value), number_in(value));
            contents.insert((cell.key.to_vec(), cell.element.unwrap_or_default().to_vec()), facts);
        }
        after = page.last;
        if after.is_none() {
            return Ok(contents);
        }
    }
}

/// The live cells of a namespace, if all replicas of all regions have the same.
async fn compare(network: &Network, name: &str) -> Result<Contents, String> {
    let (mut maps, mut all) = (Vec::new(), Contents::new());
    for region in 0..network.sites.len() {
        maps.push(network.describe_linked(region, name).await?);
    }
    for vnode in 0..maps[0].vnodes.len() {
        let mut first = None;
        for (region, map) in maps.iter().enumerate() {
            for &seat in &map.vnodes[vnode].owners {
                let ours = list(network, region, map, (vnode as u32, seat)).await?;
                let theirs = first.get_or_insert_with(|| ours.clone());
                if let Some(place) = ours.keys().chain(theirs.keys()).find(|place| ours.get(*place) != theirs.get(*place)) {
                    let (key, node, ours, theirs) =
                        (String::from_utf8_lossy(&place.0), map.nodes[usize::from(seat)].id, ours.get(place), theirs.get(place));
                    return Err(format!(
                        "{key} of {name}, vnode {vnode}, is {ours:?} at node {node} of region {}, and {theirs:?} in region 1",
                        region + 1
                    ));
                }
            }
        }
        all.extend(first.unwrap_or_default());
    }
    Ok(all)
}

impl Story {
    pub(super) fn judge(&mut self) -> Result<(), String> {
        if self.has_failed() {
            return Ok(());
        }
        self.end_faults()?;
        self.await_equal()?;
        self.await_floors()?;
        let live = self.await_equal()?;
        let live = live.into_iter().map(|((key, _), (version, _, _, number))| (key, (version, number))).collect();
        self.values.borrow_mut().judge_at_rest(&live);
        if self.names.len() > 1 && !self.has_failed() {
            let mut nodes = Vec::new();
            for region in 0..self.runs.len() {
                let (home, run) = (self.home_of(region)?, &mut self.runs[region]);
                nodes.extend(run.members().1.into_iter().map(|node| (address(run.nodes[node].machine), Some(home.clone()))));
            }
            judge_nodes(&mut self.runs[0], &nodes, &self.conflicts)?;
        }
        self.await_rest()
    }

    fn end_faults(&mut self) -> Result<(), String> {
        let (shared, count) = (self.runs[0].shared.clone(), self.runs.len());
        let is_lost = self.setup.faults.0.cut && self.prng.one_in(4) && self.joining.is_none();
        self.heal();
        // What the region acknowledges from now on never leaves it.
        self.network.cut.set(is_lost.then_some(count - 1));
        self.network.is_rough.set(false);
        shared.stop.set(true);
        for run in &mut self.runs {
            run.calm();
            run.late.is_over.store(true, Ordering::Relaxed);
        }
        self.world.run_until(STUCK, || shared.at_work.get() == 0);
        for run in &mut self.runs {
            run.await_moves()?;
        }
        self.turn(true);
        self.network.is_calm.set(true);
        if let Some(joining) = self.joining.take() {
            self.complete("linking", joining)?;
        }
        if is_lost {
            self.note(format!("region {count} is lost, and joins anew"));
            self.network.happened(LOST, true);
            let resolved_ms =
                (0..count - 1).filter_map(|to| self.network.resolved.borrow().get(&(self.names[0], count - 1, to)).copied()).max();
            self.values.borrow_mut().lose_region(count - 1, resolved_ms.unwrap_or(0));
            self.conflicts.borrow_mut().doubt_unsure();
            let network = self.network.clone();
            self.complete("linking anew", network::link(network, self.names.clone(), count, true))?;
        }
        self.world.run_for(SETTLED);
        Ok(())
    }

    /// Returns the plain values.
    fn await_equal(&mut self) -> Result<Contents, String> {
        let (network, names): (Rc<Network>, _) = (self.network.clone(), self.names.clone());
        self.complete("the regions do not become equal", async move {
            let mut contents = Contents::new();
            for name in names.into_iter().rev() {
                contents = network.insist(async || compare(&network, name).await).await?;
            }
            Ok(contents)
        })
    }

    fn total(&mut self, figure: &str) -> Vec<u64> {
        self.runs.iter_mut().flat_map(|run| run.members().1.into_iter().map(|node| run.figure(node, figure))).collect()
    }

    /// Waits until all floors have passed all writes, and nothing is owed.
    fn await_floors(&mut self) -> Result<(), String> {
        let began = self.world.now();
        loop {
            self.world.run_for(Duration::from_millis(200));
            let passed_ms = self.world.now().since(began).as_millis() as u64;
            let [lags, without, owed, scans] =
                ["forget_floor_lag_ms", "forget_vnodes_without_floor", "sink_owed_bytes", "sink_scans"].map(|it| self.total(it));
            let is_idle = without.iter().chain(&owed).chain(&scans).all(|count| *count == 0);
            if is_idle && lags.iter().all(|lag_ms| lag_ms + 500 < passed_ms) {
                let floors = self.total("forget_floors_total").iter().sum();
                self.runs[0].outcome.counts.insert(FLOORS, floors);
                return Ok(());
            }
            if self.world.now().since(began) > STUCK {
                return Err(format!(
                    "floors lie {lags:?} ms back, {without:?} vnodes have none, {owed:?} bytes and {scans:?} scans are owed"
                ));
            }
        }
    }

    /// Rule T10: no cell crosses any more, and the disks go quiet.
    fn await_rest(&mut self) -> Result<(), String> {
        if self.has_failed() {
            return Ok(());
        }
        self.await_floors()?;
        let (shipped, nodes) = (self.network.shipped.get(), self.runs.iter().flat_map(|run| &run.nodes));
        let machines = Vec::from_iter(nodes.filter(|node| node.life.is_some()).map(|node| node.machine));
        match &mut self.ages {
            Some(ages) if self.setup.seed % 4 == 1 => await_rest(&self.world, &machines, ages)?,
            _ => self.world.run_for(Duration::from_secs(1)),
        }
        match self.network.shipped.get() - shipped {
            0 => Ok(()),
            cells => Err(format!("idle regions have shipped {cells} cells")),
        }
    }
}
