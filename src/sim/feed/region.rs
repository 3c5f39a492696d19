//! A lone node or a cluster, with the faults that its own runs have. Several regions can share a world.

use super::link::{Link, Ports};
use crate::cluster::shape::Shape;
use crate::cluster::{self, FaultSet};
use crate::databases::Nodes;
use crate::faults::fates::{CRASH_SITES, any_of};
use crate::scenario;
use crate::seeds::{Outcome, Setup};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{DiskImage, Faults, MachineId, World};
use ringkv_io::{Class, Io, Task};
use std::rc::Rc;
use std::time::Duration;

const TURN: Duration = Duration::from_millis(5);
/// Work must advance within this time.
const STUCK: Duration = Duration::from_secs(100);
/// How often the nodes' metrics are read.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Something fails after one in so many advances.
const FAILS_ONE_IN: u64 = 4;

/// A world, and the core on which all clients of its regions run.
pub(super) struct Stage {
    pub world: World,
    machine: MachineId,
    pub io: Io,
}

pub(super) enum Servers {
    Lone(Box<scenario::Run>),
    Cluster(Box<cluster::Run>),
}

pub(super) struct Region {
    pub servers: Servers,
    pub ports: Rc<Ports>,
    pub has_faults: bool,
}

impl Stage {
    pub(super) fn new(seed: u64) -> Stage {
        let world = World::new(seed);
        let machine = world.add_machine(Faults::default());
        Stage { io: world.spawn_core(machine, 0, &Wakers::new(1)), world, machine }
    }

    /// Starts a lone node. Without `cores`, it may get others at each start.
    pub(super) fn lone(&self, cores: Option<u16>) -> Result<Region, String> {
        let setup = Setup { cores, ..Setup::of(self.world.random_u64(), None) };
        let mut run = scenario::Run::with_databases_in(Some(&self.world), &setup);
        run.boot_surely().ok_or("the node does not start")?;
        Ok(self.region(run.redis_ports(), Servers::Lone(Box::new(run))))
    }

    /// A cluster that does not run yet. No node loses its disk.
    pub(super) fn plan(&self, founders: usize, cores: Option<u16>, faults: FaultSet) -> cluster::Run {
        let setup = Setup { cores, faults, ..Setup::of(self.world.random_u64(), None) };
        let mut run = cluster::Run::in_world(Some(&self.world), &setup, Shape::of(founders));
        // Nobody uses quorum namespaces here.
        run.add_groups_at_real_pace(setup.seed);
        (run.keeps_disks, run.pace.fails_one_in) = (true, FAILS_ONE_IN);
        run
    }

    pub(super) fn cluster(&self, mut run: cluster::Run) -> Result<Region, String> {
        run.boot()?;
        run.await_version()?;
        self.world.run_for(cluster::COMPARED);
        Ok(self.region(run.redis_ports(), Servers::Cluster(Box::new(run))))
    }

    fn region(&self, nodes: Nodes, servers: Servers) -> Region {
        Region { ports: Ports::new(self.io.clone(), nodes, matches!(servers, Servers::Cluster(_))), servers, has_faults: false }
    }

    pub(super) fn spawn<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> Task<T> {
        let task = self.io.spawn(Class::Foreground, work);
        self.world.wake(self.machine, 0);
        task
    }

    /// Runs the world until the work is done. Nodes that have fallen start again meanwhile.
    pub(super) fn run<T: 'static>(
        &self,
        regions: &mut [&mut Region],
        work: impl Future<Output = Result<T, String>> + 'static,
    ) -> Result<T, String> {
        let (task, mut until) = (self.spawn(work), self.world.now().plus(STUCK));
        let (mut sampled_at, mut replayed) = (self.world.now(), 0);
        while self.world.now() < until {
            self.world.run_for(TURN);
            // With slow disks in stress mode, one page can take minutes. Its changes show the progress meanwhile.
            if self.world.now().since(sampled_at) >= SAMPLE_EVERY {
                let before = std::mem::replace(&mut replayed, regions.iter().map(|region| region.replayed()).sum::<u64>());
                sampled_at = self.world.now();
                if replayed > before {
                    until = sampled_at.plus(STUCK);
                }
            }
            for region in regions.iter_mut() {
                let has_advanced = region.ports.has_advanced.take();
                region.turn(has_advanced && region.has_faults)?;
                if has_advanced {
                    until = self.world.now().plus(STUCK);
                }
            }
            if task.is_done() {
                return task.take_result().expect("it is done");
            }
        }
        Err(format!("nothing advances: {:?}", Vec::from_iter(regions.iter().map(|region| region.ports.trouble.take()))))
    }

    /// Runs a conversation with one region to its end.
    pub(super) fn talk<T: 'static>(
        &self,
        region: &mut Region,
        talk: impl AsyncFnOnce(&mut Link) -> Result<T, String> + 'static,
    ) -> Result<T, String> {
        let mut link = region.ports.link();
        self.run(&mut [region], async move { talk(&mut link).await })
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.world.end();
    }
}

impl Region {
    pub(super) fn machines(&self) -> Vec<MachineId> {
        match &self.servers {
            Servers::Lone(run) => vec![run.node],
            Servers::Cluster(run) => run.nodes.iter().map(|node| node.machine).collect(),
        }
    }

    /// The changes that a cluster's running nodes have replayed.
    pub(super) fn replayed(&self) -> u64 {
        let Servers::Cluster(run) = &self.servers else { return 0 };
        (0..run.nodes.len()).map(|node| run.figure(node, "redis_changes_replayed_total")).sum()
    }

    /// The power of all machines fails, and they start again, with other disks if some are given. Returns copies of the old disks.
    pub(super) fn restart(&mut self, world: &World, disks: Option<Vec<DiskImage>>) -> Result<Vec<DiskImage>, String> {
        let machines = self.machines();
        machines.iter().for_each(|machine| world.crash(*machine));
        let copies = machines.iter().map(|machine| world.copy_disk(*machine)).collect();
        machines.iter().zip(disks.unwrap_or_default()).for_each(|(machine, disk)| world.set_disk(*machine, disk));
        self.turn(false).map(|()| copies)
    }

    fn turn(&mut self, may_fail: bool) -> Result<(), String> {
        match &mut self.servers {
            Servers::Cluster(run) => run.turn(!may_fail),
            Servers::Lone(run) if !run.world.is_up(run.node) => {
                run.outcome.crashes += 1;
                run.draw_cores();
                run.boot_surely();
            }
            Servers::Lone(run) => {
                if may_fail && run.prng.one_in(FAILS_ONE_IN) {
                    let (at, site) = (run.prng.between(1, 30), any_of(&mut run.prng, &CRASH_SITES));
                    run.world.crash_at_op(run.node, run.world.disk_ops(run.node) + at, site);
                }
            }
        }
        self.outcome().failures.pop().map_or(Ok(()), Err)
    }

    pub(super) fn outcome(&mut self) -> &mut Outcome {
        match &mut self.servers {
            Servers::Lone(run) => &mut run.outcome,
            Servers::Cluster(run) => &mut run.outcome,
        }
    }
}
