//! Runs under `interval` durability. A client switches between it and `sync` all along, and nothing may be lost while one node at a time
//! loses power. At the end most or all nodes do. Then the last interval may be lost, and the group must come back by itself.

use super::clients::{self, Outage};
use super::{NODES, Run};
use ringkv_base::limits::INTERVAL_MS_MAX;
use ringkv_io::Class;
use std::rc::Rc;

/// What runs count: writes that were answered, and lost when most nodes lost power.
pub(crate) const LOST: &str = "writes lost under interval";
const OUTAGES: usize = 3;
/// A sync of a disk that hangs.
const HANGS_US: u64 = 400_000;

impl Run {
    /// Only the leader and one follower have the last writes. One of the two loses power and comes back, and the other is cut off.
    pub(super) fn lose_one_holder(&mut self, ms: u64) -> Result<(), String> {
        let mut owners = self.placement.owners.clone();
        let Some(at) = self.sites[0].1.leader().and_then(|leader| owners.iter().position(|node| *node == leader.node)) else {
            return Ok(());
        };
        owners.swap(0, at);
        let lagging = owners.remove(self.prng.between(1, 3) as usize);
        let (killed, cut) = if self.prng.one_in(2) { (owners[0], owners[1]) } else { (owners[1], owners[0]) };
        self.note("one holder", format!("node {lagging} lags; then node {killed} loses power, and node {cut} is cut off for {ms} ms"));
        self.set_cut(lagging, true);
        self.pass(200)?;
        self.set_cut(lagging, false);
        self.set_cut(cut, true);
        self.outcome.crashes += 1;
        self.nodes[killed as usize - 1].fall(true);
        self.nodes[killed as usize - 1].is_wanted = true;
        self.pass(ms)?;
        self.set_cut(cut, false);
        Ok(())
    }

    /// Cuts a node off from all other nodes, or ends that.
    pub(super) fn set_cut(&self, node: u64, is_cut: bool) {
        let here = self.nodes[node as usize - 1].machine.id;
        for there in self.nodes.iter().map(|node| node.machine.id).filter(|id| *id != here) {
            for (from, to) in [(here, there), (there, here)] {
                if is_cut { self.world.cut(from, to) } else { self.world.heal(from, to) }
            }
        }
    }

    /// Most or all owners end at once, several times, while one client writes.
    pub(super) fn suffer_outages(&mut self) -> Result<(), String> {
        let watcher = self.sites[0].1.clone();
        for _ in 0..OUTAGES {
            let outage = Rc::new(Outage { switches_to_sync: self.prng.one_in(4), ..Outage::default() });
            let writing = clients::write_into(outage.clone(), watcher.clone(), self.history.clone(), self.prng.fork());
            let writing = watcher.io.spawn(Class::Foreground, writing);
            let writes = clients::WRITES_BEFORE_SWITCH + self.prng.between(1, 100) as usize;
            self.wait("no write is answered", |_| outage.answered.borrow().len() >= writes)?;
            let is_clean = self.prng.one_in(4);
            if is_clean {
                self.stop_all(&outage)?
            } else {
                self.cut_power(&outage)?
            }
            self.wait("the databases do not come back", |_| writing.is_done())?;
            self.nodes.iter_mut().for_each(|node| node.is_wanted = true);
            let lost = outage.lost.take();
            *self.outcome.counts.entry(LOST).or_default() += lost.len() as u64;
            let span_ms = lost.first().zip(lost.last()).map(|(first, last)| last.since(*first).as_millis() as u64);
            if let Some(ms) = span_ms.filter(|ms| *ms > INTERVAL_MS_MAX || is_clean || outage.switches_to_sync) {
                return Err(format!("{} answered writes of {ms} ms are lost", lost.len()));
            }
        }
        Ok(())
    }

    /// All nodes stop cleanly, and one owner stays away: the others must not wait for it.
    fn stop_all(&mut self, outage: &Outage) -> Result<(), String> {
        self.note("stop of all", "all nodes stop, and one owner does not come back".into());
        outage.has_begun.set(true);
        self.nodes.iter_mut().for_each(|node| node.stop());
        self.wait("a node does not stop", |run| run.nodes.iter().all(|node| run.world.cores(node.machine.id) == 0))?;
        let away = self.placement.owners[self.prng.below(3) as usize];
        self.nodes.iter_mut().for_each(|node| node.is_wanted = node.machine.me != away);
        Ok(())
    }

    fn cut_power(&mut self, outage: &Outage) -> Result<(), String> {
        // It may be no owner, or none at all.
        let spared = self.prng.between(0, NODES as u64 + 1);
        let (world, mut usual) = (self.world.clone(), Vec::new());
        if self.prng.one_in(3) {
            self.note("disks hang", "all disks hang".into());
            for id in self.nodes.iter().map(|node| node.machine.id) {
                world.faults(id, |it| usual.push((id, std::mem::replace(&mut it.sync_us, HANGS_US))));
            }
            self.pass(300)?;
        }
        self.note("power of most", format!("all nodes lose power, but for node {spared}"));
        outage.has_begun.set(true);
        for node in self.nodes.iter_mut().filter(|node| node.machine.me != spared) {
            node.fall(true);
            node.is_wanted = true;
        }
        usual.into_iter().for_each(|(id, sync_us)| world.faults(id, |it| it.sync_us = sync_us));
        Ok(())
    }
}
