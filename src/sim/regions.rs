//! `cargo sim --regions`: two or three clusters of different shapes that share namespaces, with the faults and operator of `cluster`.
//!
//! The production shippers and an archive's tap run between them (`carriers`), over a network with delay (`network`). A region is cut off
//! for moments or for days. Shippers die, lose sight of a node, reach a stranger, and send old deliveries again. Busy sinks fail
//! deliveries. Lost disks have left cells under way (`phantoms`). The last region may join late, and may be lost and joined anew.
//!
//! Clients in all regions write plain values (`values`), and in some seeds siblings, sets and counters (`clients::writers`). Each read must
//! show what its region, `each_quorum` and the resolved points have promised. After the faults all replicas of all regions must become
//! equal, forget the dead, stay equal, and come to rest (`judge`).

mod carriers;
mod judge;
mod network;
mod phantoms;
mod values;

use crate::SimRun;
use crate::clients::add_quick_core;
use crate::clients::writers::{self, Home, POLICIES, Writer};
use crate::cluster::operator::Operator;
use crate::cluster::run::few_switches;
use crate::cluster::shape::{Shape, draw_vnodes};
use crate::cluster::{self, COMPARED, FLOORS, FaultSet, Pace, Run, STUCK, address};
use crate::conflicts::create_namespace;
use crate::faults::ages::{Ages, DAY_MS, MINUTE_MS, Turn};
use crate::faults::fates::any_of;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use network::{Network, Site};
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::record::NAMESPACE_DEFAULT;
use ringkv_cluster::topology::Topology;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Class, Task};
use ringkv_regions::Planted;
use ringkv_wire::command::Level;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const SHIPPED: &str = "cells shipped";
const DAYS_CUT: &str = "days of cuts";
const PROMISED: &str = "reads of promised foreign writes";
const MOMENTS: &str = "moments of the archive checked";
const THREE: &str = "three regions";
const CUT: &str = "region cut off";
const LEADER_KILLED: &str = "leader of a session killed";
const LATE_JOIN: &str = "region joined late";
const LOST: &str = "region lost and joined anew";
/// Something befalls the links in one of so many turns, and an age begins in one of so many.
const MISHAP_ONE_IN: u64 = 40;
const AGE_ONE_IN: u64 = 250;
const LONG_LAG_MS: u64 = 6_000;

/// The groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Regions(FaultSet);

impl AsMut<FaultSet> for Regions {
    fn as_mut(&mut self) -> &mut FaultSet {
        &mut self.0
    }
}

impl Kind for Regions {
    type Planted = Planted;

    const FLAGS: &'static str = " --regions";
    const WHAT: &'static str = " of regions";
    const SEEDS: u64 = 50;
    const COMMANDS: u64 = 3_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(SHIPPED, 1), (FLOORS, 1), (DAYS_CUT, 0), (PROMISED, 0), (MOMENTS, 0)];
    const PLANTED: &'static [Planted] = &Planted::ALL;
    const FAULTS: Regions = Regions(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Regions>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        planted.name()
    }

    fn run(setup: &Setup<Regions>) -> Outcome {
        let mut story = Story::new(setup);
        if let Err(why) = story.begin().and_then(|()| story.go()).and_then(|()| story.judge()) {
            story.network.fail(why);
        }
        story.finish()
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        let rare = [THREE, LATE_JOIN, LOST, carriers::STRANGER, carriers::DROPPED, carriers::REFUSED, phantoms::PHANTOM];
        let mut lacks = all.missing(["crash", CUT].iter().chain(rare.iter().filter(|_| all.is_long())));
        let unseen = [DAYS_CUT, PROMISED, MOMENTS].into_iter().filter(|name| all.is_long() && all.counts[name].0 == 0);
        lacks.extend(unseen.map(|name| format!("there were no {name}")));
        lacks
    }
}

/// One seed.
struct Story {
    setup: Setup<Regions>,
    world: World,
    prng: Prng,
    runs: Vec<Run>,
    /// Clients and tools run here.
    machine: MachineId,
    network: Rc<Network>,
    /// The first has plain values. The others have the policies of `writers`.
    names: Vec<&'static str>,
    values: Rc<RefCell<values::Ledger>>,
    conflicts: Rc<RefCell<writers::Ledger>>,
    ages: Option<Ages>,
    /// The turns until the cut heals.
    cut_turns: u64,
    ms_cut: u64,
    /// The link of a region that joins late. Faults go on meanwhile.
    joining: Option<Task<Result<(), String>>>,
}

/// In these seeds a session waits for longer than a node takes to restart, as real ones do. Its leader is often killed meanwhile.
fn has_long_sessions(seed: u64) -> bool {
    seed % 6 == 2
}

fn draw_region(world: &World, setup: &Setup<Regions>, (vnodes, pace): (u32, Pace), prng: &mut Prng) -> Run {
    let shape = Shape { founders: Some(any_of(prng, &[1, 3, 3, 3, 4, 4, 5])), racks: prng.one_in(3).then_some(3) };
    let cores = setup.cores.or(Some(any_of(prng, &[1, 1, 2])));
    let own = cluster::Setup { seed: prng.next_u64(), cores, ..setup.with_faults(setup.faults.0) };
    let mut run = Run::in_world(Some(world), &own, shape);
    run.founding = Topology::found(own.seed | 1, vnodes, run.specs[..run.founding.nodes().len()].to_vec()).expect("a sound cluster");
    run.operator = Rc::new(Operator::new(run.founding.clone()));
    run.pace = Pace { fails_one_in: any_of(prng, &[20, 60, 200]), ..pace };
    run.replicas = any_of(prng, &[RF_DEFAULT, RF_DEFAULT, RF_DEFAULT, RF_MAX, 1]);
    for node in run.nodes.iter().filter(|_| setup.faults.0.clock) {
        world.set_wall_drift_ppm(node.machine, 0);
        world.set_wall_offset_ms(node.machine, prng.below(pace.skew_ms) as i64 - (pace.skew_ms / 2) as i64);
    }
    run
}

impl Story {
    fn new(setup: &Setup<Regions>) -> Story {
        let mut prng = Prng::new(setup.seed ^ 0x4E61_0175);
        let (world, pace, vnodes) = (setup.new_world(&mut prng), Pace::draw(&mut prng), draw_vnodes(setup.seed));
        let pace = if has_long_sessions(setup.seed) { Pace { lag_ms: LONG_LAG_MS, ..pace } } else { pace };
        let count = any_of(&mut prng, &[2, 2, 3]);
        let mut runs = Vec::from_iter((0..count).map(|_| draw_region(&world, setup, (vnodes, pace), &mut prng)));
        // `default` keeps its number for clients when a link makes it anew.
        let mut names = vec![if prng.one_in(4) { "default" } else { "newe" }];
        runs.iter_mut().filter(|_| names[0] == "default").for_each(|run| run.replicas = RF_DEFAULT);
        names.extend(POLICIES.map(|policy| &policy[..4]).into_iter().filter(|_| setup.seed.is_multiple_of(3)));
        let (machine, io) = add_quick_core(&world);
        runs.iter_mut().for_each(|run| run.users.push(machine));
        let network = Rc::new(Network::new(io, &world, count, pace, prng.fork()));
        network.has_busy_sinks.set(setup.faults.0.cut && setup.seed % 6 == 4);
        let calendar = &runs[0].shared.calendar;
        let ages = setup.faults.0.time.then(|| Ages::new(setup.seed, calendar, MINUTE_MS).with_gossip());
        let (values, conflicts) = (Rc::new(RefCell::new(values::Ledger::new(pace.skew_ms))), Rc::default());
        Story {
            setup: setup.clone(),
            world,
            prng,
            runs,
            machine,
            network,
            names,
            values,
            conflicts,
            ages,
            cut_turns: 0,
            ms_cut: 0,
            joining: None,
        }
    }

    fn note(&mut self, what: impl Into<String>) {
        self.network.note(what.into());
    }

    fn spawn<T: 'static>(&self, work: impl Future<Output = T> + 'static) -> Task<T> {
        let task = self.network.io.spawn(Class::Foreground, work);
        self.world.wake(self.machine, 0);
        task
    }

    /// Runs the world until the work is done. No fault begins meanwhile.
    fn complete<T: 'static>(&mut self, what: &str, work: impl Future<Output = Result<T, String>> + 'static) -> Result<T, String> {
        let (task, until) = (self.spawn(work), self.world.now().plus(2 * STUCK));
        while !task.is_done() && self.world.now() < until && !self.has_failed() {
            self.world.run_for(Duration::from_millis(20));
            self.turn(true);
        }
        task.take_result().unwrap_or_else(|| Err("it does not end".to_owned())).map_err(|why| format!("{what}: {why}"))
    }

    fn turn(&mut self, is_paused: bool) {
        for (run, site) in self.runs.iter_mut().zip(&self.network.sites) {
            run.turn(is_paused);
            *site.nodes.borrow_mut() = run.nodes.iter().map(|node| address(node.machine)).collect();
            *site.members.borrow_mut() = run.operator.known().nodes().iter().map(|node| node.spec.id).collect();
        }
    }

    fn has_failed(&self) -> bool {
        let has_wrong_answer = !self.values.borrow().failures.is_empty() || !self.conflicts.borrow().failures.is_empty();
        has_wrong_answer || !self.network.failures.borrow().is_empty() || self.runs.iter().any(|run| !run.outcome.failures.is_empty())
    }

    /// Starts the clusters, and makes their namespaces.
    fn begin(&mut self) -> Result<(), String> {
        let policies = Vec::from_iter(["newest"].into_iter().chain(POLICIES).filter(|policy| self.names.contains(&&policy[..4])));
        for run in &mut self.runs {
            run.boot()?;
            run.air.iter().for_each(crate::cluster::air::Air::clear);
            run.await_version()?;
            let replicas = run.replicas;
            run.note(format!("the region has {} founders, and {replicas} replicas", run.founding.nodes().len()));
            policies.iter().try_for_each(|policy| create_namespace(run, policy, replicas))?;
            run.resizable = (replicas > 1).then_some((self.names[0], replicas));
        }
        self.world.run_for(COMPARED);
        self.turn(true);
        let count = self.runs.len();
        let linked = if self.prng.one_in(3) { count - 1 } else { count };
        self.network.happened(THREE, count == 3);
        self.network.happened(LATE_JOIN, linked < count);
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))).filter(|(from, to)| from != to) {
            for (number, name) in self.names.clone().into_iter().enumerate() {
                let values = (number == 0).then(|| self.values.clone());
                drop(self.spawn(carriers::keep_shipping(self.network.clone(), name, (from, to), values)));
            }
        }
        drop(self.spawn(carriers::keep_archiving(self.network.clone(), self.names[0], self.values.clone())));
        if linked > 1 {
            self.complete("linking", network::link(self.network.clone(), self.names.clone(), linked, false))?;
        }
        // Until here no operator has worked, who would replace a node that these end.
        self.runs.iter_mut().for_each(Run::draw_mishaps);
        (0..linked).try_for_each(|region| self.start_clients(region))
    }

    fn start_clients(&mut self, region: usize) -> Result<(), String> {
        let home = self.home_of(region)?;
        let (io, shared) = (self.network.io.clone(), self.runs[0].shared.clone());
        for highest in [Level::EACH_QUORUM, Level::Quorum, Level::Quorum, Level::Quorum].into_iter().take(self.prng.between(2, 4) as usize)
        {
            let namespace = if self.names[0] == "default" { NAMESPACE_DEFAULT } else { home.numbers[0] };
            let (network, ledger, prng) = (self.network.clone(), self.values.clone(), self.prng.fork());
            drop(self.spawn(
                values::Client { network, shared: shared.clone(), ledger, prng, region, name: self.names[0], namespace, highest }.run(),
            ));
        }
        for level in [Level::Quorum, Level::EACH_QUORUM].into_iter().filter(|_| self.names.len() > 1) {
            let (io, shared, ledger, prng) = (io.clone(), shared.clone(), self.conflicts.clone(), self.prng.fork());
            let nodes = self.network.sites[region].nodes.borrow().clone();
            drop(self.spawn(Writer { io, nodes, shared, ledger, prng, level, home: Some(home.clone()) }.run()));
        }
        Ok(())
    }

    fn home_of(&mut self, region: usize) -> Result<Home, String> {
        let (network, names) = (self.network.clone(), self.names.clone());
        let numbers = self.complete("reading the namespaces", async move {
            let mut numbers = Vec::new();
            for name in names {
                numbers.push(network.insist(async || network.describe_linked(region, name).await).await?.namespace);
            }
            Ok(numbers)
        })?;
        Ok(Home { numbers, patience: self.network.pace.patience })
    }

    /// The clients work while things fail.
    fn go(&mut self) -> Result<(), String> {
        let (shared, count) = (self.runs[0].shared.clone(), self.runs.len());
        let mut joins_at = self.network.has_happened(LATE_JOIN).then(|| self.prng.below(self.setup.commands / 2));
        let (mut seen, mut quiet_turns) = (0, 0);
        while shared.answered.get() < self.setup.commands && !self.has_failed() {
            self.world.run_for(Duration::from_millis(self.prng.between(2, 40)));
            self.turn(false);
            self.disturb_links();
            self.age();
            if joins_at.take_if(|at| *at <= shared.answered.get()).is_some() {
                self.note(format!("region {count} joins"));
                self.joining = Some(self.spawn(network::link(self.network.clone(), self.names.clone(), count, false)));
            }
            if let Some(joined) = self.joining.take_if(|task| task.is_done()) {
                joined.take_result().expect("it is done")?;
                self.start_clients(count - 1)?;
            }
            quiet_turns = if std::mem::replace(&mut seen, shared.answered.get()) < seen { 0 } else { quiet_turns + 1 };
            if quiet_turns > 3_000 {
                return Err("nothing was answered for a minute".to_owned());
            }
        }
        Ok(())
    }

    fn disturb_links(&mut self) {
        let region = self.prng.below(self.runs.len() as u64) as usize;
        self.cut_turns = self.cut_turns.saturating_sub(1);
        if self.cut_turns == 0 && self.network.cut.take().is_some() {
            self.note("the regions reach each other again");
        }
        let are_all_up = |run: &Run| {
            (0..run.nodes.len()).all(|node| run.listens(node) || run.nodes[node].life.is_none() && run.nodes[node].back_at.is_none())
        };
        if self.setup.faults.0.crash && has_long_sessions(self.setup.seed) && self.runs.iter().all(are_all_up) {
            let doomed = self.network.phantoms.borrow_mut().doom();
            self.network.happened(LEADER_KILLED, doomed.is_some());
            doomed.into_iter().for_each(|(region, node)| self.runs[region].fall(node as usize - 1, false));
        }
        if !self.setup.faults.0.cut || !self.prng.one_in(MISHAP_ONE_IN) {
            return;
        }
        match self.prng.below(6) {
            0 if self.cut_turns == 0 => {
                self.cut_turns = any_of(&mut self.prng, &[10, 50, 200]);
                self.network.cut.set(Some(region));
                self.network.happened(CUT, true);
                self.note(format!("region {} is cut off", region + 1));
                let is_long = self.cut_turns == 200;
                self.ages.iter_mut().filter(|_| is_long).for_each(|ages| ages.begin(&self.world));
            }
            0 | 1 => self.network.restart_tools(),
            2 => {
                let (site, until) = (&self.network.sites[region], self.world.now().plus(Duration::from_millis(1_500)));
                let node = self.prng.pick(&site.members.borrow()).copied().unwrap_or(1);
                *site.unseen.borrow_mut() =
                    site.members.borrow().iter().filter(|other| **other != node).map(|other| (*other, until)).collect();
                self.runs[region].cut_off(node as usize - 1);
                self.note(format!("the tools reach only node {node} of region {}", region + 1));
            }
            _ => {
                let (site, time): (&Site, _) = (&self.network.sites[region], Duration::from_millis(self.prng.between(100, 3_000)));
                let node = self.prng.pick(&site.members.borrow()).copied().unwrap_or(1);
                site.unseen.borrow_mut().insert(node, self.world.now().plus(time));
                self.note(format!("the tools do not reach node {node} of region {} for {time:?}", region + 1));
            }
        }
    }

    fn age(&mut self) {
        let Some(ages) = &mut self.ages else { return };
        if ages.prng.one_in(AGE_ONE_IN) {
            ages.begin(&self.world);
        }
        let (calendar, before_ms) = (self.runs[0].shared.calendar.clone(), self.runs[0].shared.calendar.passed_ms());
        if let Turn::Leapt(said) = ages.turn(&self.world) {
            self.ms_cut += self.network.cut.get().map_or(0, |_| calendar.passed_ms() - before_ms);
            self.note(said);
        }
    }

    fn heal(&mut self) {
        self.cut_turns = 0;
        self.network.cut.set(None);
        self.ages.iter_mut().for_each(Ages::end);
    }

    fn finish(mut self) -> Outcome {
        let (values, conflicts) = (self.values.replace(values::Ledger::new(0)), self.conflicts.take());
        let mut all = Outcome { seed: self.setup.seed, commands: self.runs[0].shared.answered.get(), ..Outcome::default() };
        all.acknowledged = values.acknowledged + conflicts.acknowledged;
        all.counts.extend([(SHIPPED, self.network.shipped.get()), (DAYS_CUT, self.ms_cut / DAY_MS)]);
        all.counts.extend([(PROMISED, values.promised_reads), (MOMENTS, values.moments)]);
        (all.timeline, all.faults) = (self.network.timeline.take(), self.network.faults.take());
        for (region, run) in self.runs.iter_mut().enumerate() {
            let Outcome { crashes, counts, faults, failures, timeline, .. } = std::mem::take(&mut run.outcome);
            all.crashes += crashes;
            counts.into_iter().for_each(|(name, count)| *all.counts.entry(name).or_default() += count);
            faults.into_iter().for_each(|(name, count)| *all.faults.entry(name).or_default() += count);
            all.failures.extend(failures.into_iter().map(|why| format!("region {}: {why}", region + 1)));
            all.timeline.extend(timeline.into_iter().map(|line| format!("{line} (region {})", region + 1)));
        }
        all.timeline.sort_by_key(|line| line.split_whitespace().next().and_then(|time| time.replace('.', "").parse::<u64>().ok()));
        all.failures.extend(values.failures.into_iter().chain(conflicts.failures).take(5).chain(self.network.failures.take()));
        all.faults.extend(self.world.stats().into_iter().map(|(name, count)| (name.to_owned(), count)));
        all.fingerprint = self.world.fingerprint();
        self.world.end();
        all
    }
}
