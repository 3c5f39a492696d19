//! `cargo sim --stress`: all Redis commands, on nodes in stress mode (`ringkv_command::db::stress`).
//!
//! The seed draws a lone node of `scenario` or a cluster of `cluster`, with their faults, and whether the database is spread. Each `client`
//! gets its commands from a `writer`, and compares each reply with its `oracle`. All data is compared at the end, and again after the
//! power of all nodes has failed. If the feed is on, a cluster of another shape then replays it (`feed`).
//!
//! Every fourth seed has one to seven nodes. Each client owns its keys, and draws pipelines, transactions and scripts from `commands.txt`.
//! `VERIFY-KEY` compares each count with its elements. A run of many seeds fails if a named path was never taken. The planted bug is
//! `pin_hides_head`.

mod client;
#[cfg(test)]
mod damage_tests;
mod oracle;
pub(crate) mod reply;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use crate::SimRun;
use crate::clients::{add_quick_core, workload};
use crate::cluster::air::Air;
use crate::cluster::run::few_switches;
use crate::cluster::{self, COMPARED, FaultSet, STUCK};
use crate::databases::{Nodes, Talk, lines};
use crate::faults::ages::{Ages, DAY_MS, DAYS};
use crate::faults::fates::{CRASH_SITES, any_of};
use crate::feed::{REPLAYED, Recorder};
use crate::scenario;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use client::Client;
use ringkv_base::prng::Prng;
use ringkv_command::db::stress::{self, PATHS, Stress};
use ringkv_engine::offline::verify_folder::FolderReport;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Class, Io};
use ringkv_keyspace::leading::Planted;
use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// One of so many seeds has a cluster. Its commands cost more, so it gets this part of them.
const CLUSTER_PART: u64 = 4;
/// The lives of a lone node.
const LIVES: u64 = 5;
const DOUBTS: &str = "steps in doubt";
const MERGED: &str = "tables merged";

/// The groups of faults. A lone node has only `crash`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stressed(FaultSet);

impl AsMut<FaultSet> for Stressed {
    fn as_mut(&mut self) -> &mut FaultSet {
        &mut self.0
    }
}

impl Kind for Stressed {
    type Planted = Planted;

    const FLAGS: &'static str = " --stress";
    const WHAT: &'static str = " in stress mode";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 10_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(DOUBTS, 0), (REPLAYED, 0), (DAYS, 0)];
    const PLANTED: &'static [Planted] = &[Planted::PinHidesHead];
    const FAULTS: Stressed = Stressed(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Stressed>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        crate::Groups::name(planted)
    }

    fn run(setup: &Setup<Stressed>) -> Outcome {
        Stress::during(Some(Stress::new(setup.seed)), || {
            let crowd = Rc::new(Crowd { feed: Recorder::of(setup), ..Crowd::default() });
            let mut outcome =
                if setup.seed.is_multiple_of(CLUSTER_PART) { on_a_cluster(setup, &crowd) } else { on_one_node(setup, &crowd) };
            if let Some((why, recent)) = crowd.wrong.take() {
                outcome.failures.insert(0, why);
                outcome.timeline.extend(recent);
            }
            outcome.acknowledged = crowd.acknowledged.get();
            outcome.counts.insert(DOUBTS, crowd.doubts.get());
            outcome.faults.extend(stress::counts().into_iter().flatten().map(|(path, count)| (path.to_owned(), count)));
            crowd.feed.replay(outcome)
        })
    }

    fn lacks(asked: &SimRun, all: &Summary) -> Vec<String> {
        // Only a few of the seeds with a spread cluster have parcels.
        let paths = PATHS.iter().filter(|path| all.is_long() || **path != PATHS[stress::Path::Parcels as usize]);
        // Only a node without the feed commits past its memtable.
        let paths = paths.filter(|path| !asked.feed || **path != PATHS[stress::Path::BulkCommit as usize]);
        all.missing(paths.chain(&["crash", MERGED]))
    }
}

/// The clients of a run.
#[derive(Default)]
struct Crowd {
    /// The first wrong reply, and the steps before it.
    wrong: RefCell<Option<(String, Vec<String>)>>,
    clients: Cell<u64>,
    /// How often each client is to compare all its data, and how often all of them together have done so.
    checks_wanted: Cell<u64>,
    checks_done: Cell<u64>,
    acknowledged: Cell<u64>,
    doubts: Cell<u64>,
    feed: Rc<Recorder>,
}

impl Crowd {
    /// Starts the clients. They count their commands in `shared`, and work until it says stop.
    fn begin(self: &Rc<Crowd>, world: &World, nodes: Nodes, shared: &Rc<workload::Shared>, prng: &mut Prng) {
        let (_, io) = add_quick_core(world);
        self.clients.set(prng.between(2, 7));
        for number in 0..self.clients.get() {
            let client = Client::new(number, &io, &nodes, shared.in_cluster, prng.fork());
            drop(io.spawn(Class::Foreground, self.clone().run(io.clone(), client, shared.clone())));
        }
        if prng.one_in(2) {
            drop(io.spawn(Class::Foreground, keep_moving_keys(io.clone(), nodes, shared.clone(), prng.fork())));
        }
    }

    async fn run(self: Rc<Crowd>, io: Io, mut client: Client, shared: Rc<workload::Shared>) {
        let Err(why) = self.work(&io, &mut client, &shared).await;
        self.wrong.borrow_mut().get_or_insert((why, client.recent()));
        // This ends the run.
        shared.answered.set(u32::MAX.into());
    }

    async fn work(&self, io: &Io, client: &mut Client, shared: &workload::Shared) -> Result<!, String> {
        while !self.feed.is_ready() {
            io.sleep(Duration::from_millis(20)).await;
        }
        while !shared.stop.get() {
            let _step = shared.calendar.step(io).await;
            client.follow_calendar(&shared.calendar);
            let commands = client.step().await?;
            shared.answered.update(|count| count + commands);
        }
        self.acknowledged.update(|count| count + client.acknowledged);
        self.doubts.update(|count| count + client.doubts);
        let mut checks = 0;
        loop {
            while checks == self.checks_wanted.get() {
                io.sleep(Duration::from_millis(20)).await;
            }
            client.follow_calendar(&shared.calendar);
            client.check_all().await?;
            checks += 1;
            self.checks_done.update(|count| count + 1);
        }
    }

    fn has_failed(&self) -> bool {
        self.wrong.borrow().is_some()
    }

    fn compare_all(&self, world: &World) -> Result<(), String> {
        self.checks_wanted.update(|count| count + 1);
        let is_done = || self.has_failed() || self.checks_done.get() == self.checks_wanted.get() * self.clients.get();
        world.run_until(10 * STUCK, is_done);
        if is_done() { Ok(()) } else { Err("the comparison of all data does not end".to_owned()) }
    }
}

/// Spreads the database, and gathers it now and then.
async fn keep_moving_keys(io: Io, nodes: Nodes, shared: Rc<workload::Shared>, mut prng: Prng) {
    while !shared.stop.get() {
        let line = if prng.one_in(3) {
            any_of(&mut prng, &["database gather 0", "database gather 0", "database together 0 c1:"])
        } else {
            "database spread 0"
        };
        if let Some(talk) = Talk::open(&io, *prng.pick(&nodes()).expect("there is a node")).await {
            talk.ask(&lines(&[line])).await;
        }
        io.sleep(Duration::from_millis(prng.below(if shared.in_cluster { 2_000 } else { 400 }))).await;
    }
}

/// Checks the collections in the folder of a node that is down, as `ringkv verify` does.
fn verify_folder(world: &World, machine: MachineId, data: PathBuf) -> Result<(), String> {
    let task = world.start(machine, 0, &Wakers::new(1), |io| async move {
        let mut report = FolderReport::default();
        ringkv_databases::verify(&io, &data, &mut report).await.map(|()| report)
    });
    world.run_until(STUCK, || world.cores(machine) == 0);
    match task.take_result() {
        Some(Ok(report)) if report.has_sound_files() && report.keys.is_empty() => Ok(()),
        Some(Ok(FolderReport { damage, unread, keys, .. })) => Err(format!("verify finds {damage:?}, {unread:?} and {keys:?}")),
        other => Err(format!("verify ends with {other:?}")),
    }
}

fn on_one_node(setup: &Setup<Stressed>, crowd: &Rc<Crowd>) -> Outcome {
    let mut run = scenario::Run::with_databases(&scenario::Setup { cores: setup.cores, ..scenario::Setup::of(setup.seed, None) });
    run.world.plant(setup.planted);
    run.ages = (setup.faults.0.time && !setup.has_feed()).then(|| Ages::new(setup.seed, &run.shared.calendar, DAY_MS));
    crowd.begin(&run.world, run.redis_ports(), &run.shared, &mut run.prng);
    if let Err(why) = live(&mut run, setup, crowd) {
        run.fail(why);
    }
    run.finish()
}

fn live(run: &mut scenario::Run, setup: &Setup<Stressed>, crowd: &Crowd) -> Result<(), String> {
    let (world, node, shared) = (run.world.clone(), run.node, run.shared.clone());
    let lives = if setup.faults.0.crash { LIVES } else { 1 };
    // One more life only compares.
    for number in 1..=lives + 1 {
        run.draw_cores();
        let life = run.boot_surely().ok_or("the node does not start")?;
        crowd.feed.start_at_node(run);
        while shared.answered.get() < setup.commands * number.min(lives) / lives {
            let before = shared.answered.get();
            world.run_until(STUCK, || shared.answered.get() > before);
            if shared.answered.get() == before {
                return Err(format!("nothing was answered for a minute; the node says {:?}", life.plan.registry.trouble()));
            }
        }
        if number < lives {
            run.let_time_pass();
            let site = any_of(&mut run.prng, &CRASH_SITES);
            world.crash_at_op(node, world.disk_ops(node) + run.prng.between(1, 40), site);
            world.run_until(Duration::from_secs(1), || !world.is_up(node));
        } else {
            shared.stop.set(true);
            crowd.compare_all(&world)?;
            if number == lives && !crowd.has_failed() {
                run.await_rest()?;
            }
        }
        if crowd.has_failed() {
            break;
        }
        if number > lives {
            crowd.feed.finish(&world)?;
        }
        *run.outcome.faults.entry(MERGED.to_owned()).or_default() += life.plan.registry.report().total("compactions_total") as u64;
        run.note("the power fails");
        world.crash(node);
        run.outcome.crashes += 1;
        if number == lives {
            verify_folder(&world, node, run.data())?;
        }
    }
    Ok(())
}

fn on_a_cluster(setup @ &Setup { seed, planted, commands, faults, .. }: &Setup<Stressed>, crowd: &Rc<Crowd>) -> Outcome {
    let mut run = cluster::Run::of_any_shape(&cluster::Setup { commands: commands / CLUSTER_PART, ..setup.with_faults(faults.0) });
    run.world.plant(planted);
    run.add_groups(seed);
    run.perhaps_begin_with_five();
    if !setup.has_feed() {
        run.let_time_pass(DAY_MS);
    }
    // Without gossip, a new cluster does not learn that all its nodes know all commands.
    run.air.iter().for_each(Air::clear);
    let begin = |run: &mut cluster::Run| {
        run.await_version()?;
        run.world.run_for(COMPARED);
        crowd.feed.start_in_cluster(run)?;
        crowd.begin(&run.world, run.redis_ports(), &run.shared, &mut run.prng);
        Ok(())
    };
    run.go(begin, |run| {
        crowd.compare_all(&run.world)?;
        run.await_rest()?;
        let running = run.nodes.iter().filter(|node| node.life.is_some() && node.is_whole());
        let folders: Vec<_> = running.map(|node| (node.machine, node.data())).collect();
        (0..run.nodes.len()).for_each(|node| run.fall(node, true));
        folders.into_iter().try_for_each(|(machine, data)| verify_folder(&run.world, machine, data.into()))?;
        run.calm();
        run.look_at_operator();
        crowd.compare_all(&run.world)?;
        run.compare_replicas()?;
        if !setup.has_feed() && !crowd.has_failed() && run.wants_losses() {
            run.lose_nodes(true)?;
            crowd.compare_all(&run.world)?;
        }
        crowd.feed.finish(&run.world)
    });
    run.finish()
}
