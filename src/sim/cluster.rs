//! A cluster of whole nodes from a seed: production code of every crate on one simulated world, clients that ask any node, and the checker.
//!
//! The fault model. Nodes lose power at any disk operation or between them, or their processes are killed; they come back with what was
//! durable. Several may be down at once, all of them too. Links are cut, one way or both, one by one or all of a node's; connections are
//! reset; bytes come late and in pieces; disks and cores are slow; wall clocks differ by up to 300 ms and drift, and one is hours off at
//! some starts, until it is set right (`off_clocks`). Meanwhile nodes join,
//! leave, come back, change their weights and are replaced (`operator`); one at a time falls for good, or comes back on an empty disk, or
//! has a file harmed, and mends it or ends (`rot`). Now and then two nodes have only each other (`estranged`). What befalls them how
//! often a seed draws (`fates`).
//!
//! Minutes and weeks pass between the clients' steps, and nodes restart after that (`aging`). At the end several nodes may be lost for good
//! (`losses`), or die, rot and fill up together (`hardships`). Then one of the only two copies of some writes is harmed (`two_copies`).
//!
//! Gossip is the node's own, shell included; its datagrams are lost, repeated and delayed (`air`). Under
//! `--upgrades` programs of two versions serve together, and nodes get the newer one while clients go on (`programs`).
//!
//! Cells come late at times, or once more, up to some seconds later. The dead are forgotten as in life (rules G1 to G6), but for a lag of
//! about a second, or much less, in place of an hour, and memtables and merges that are as small as can be.
//!
//! Clients put, get, scan, delete and expire at QUORUM, and retry what is unknown under its stamp. Checked: all of `checker` (nothing
//! acknowledged is lost, nothing goes back, expiry is exact by the versions' clocks), that after the faults all is answered in time, and
//! that the replicas of each key then become equal without anybody asking for it (`agree`), that what is deleted then is dropped from the
//! disk (`buried`), that it does not come back where a vnode has moved since (`revenants`), and that nobody waits for a single fault
//! (`one_fault`).

mod aging;
pub(crate) mod air;
#[cfg(test)]
mod bulk_tests;
#[cfg(test)]
mod cancel_tests;
#[cfg(test)]
pub(crate) mod catch_up_tests;
#[cfg(test)]
mod clock_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod directed;
#[cfg(test)]
mod emptied_tests;
#[cfg(test)]
mod emptying_tests;
#[cfg(test)]
mod floor_tests;
#[cfg(test)]
mod founding_tests;
mod hardships;
#[cfg(test)]
mod harm_tests;
#[cfg(test)]
mod in_use_tests;
#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod link_tests;
pub(crate) mod losses;
mod lost_founder;
#[cfg(test)]
mod move_tests;
#[cfg(test)]
mod namespace_tests;
pub(crate) mod operator;
pub(crate) mod orders;
mod plain;
#[cfg(test)]
mod planted_tests;
pub(crate) mod programs;
pub(crate) mod run;
#[cfg(test)]
mod scan_tests;
#[cfg(test)]
mod set_back_tests;
pub(crate) mod shape;
#[cfg(test)]
mod sink_tests;
mod two_copies;

use super::scenario::small_engine;
use super::seeds::{self, Outcome};
use crate::checks::checker::Checker;
use crate::clients::workload::{FIRST_NAMESPACE, REQUEST_PATIENCE, Shared};
use crate::clients::{add_quick_core, run_client};
use crate::cluster::air::Air;
use crate::cluster::operator::Operator;
use crate::cluster::shape::Shape;
use crate::databases::{Nodes, REDIS_PORT};
use crate::faults::ages::{Ages, DAYS, MINUTE_MS};
use crate::faults::estranged::Estranged;
use crate::faults::fates::{Fates, any_of, draw_latencies};
use crate::faults::folders::{Folders, SET_BACK, order_founding};
use crate::faults::off_clocks::{OffClock, Wrong};
use crate::faults::rot::{self, Harms};
use crate::node::{self, Life};
use ringkv_base::limits::{CLUSTER_VERSION, RF_DEFAULT, RF_MAX, cluster_version};
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::repair::forget::FORGET_LAG_MS;
use ringkv_cluster::topology::{NodeSpec, Topology};
use ringkv_databases::{Replicas, run_core};
use ringkv_engine::EngineConfig;
use ringkv_io::sim::{CrashSite, Faults, MachineId, World};
use ringkv_io::{Io, SocketAddr};
use ringkv_runtime::plan::ClusterPlan;
use ringkv_runtime::plan::ForgetTimes;
use ringkv_runtime::plan::Late;
use ringkv_runtime::plan::{Plan, StartFailure};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(super) const PORT: u16 = 7400;
pub(super) const GOSSIP_PORT: u16 = 7490;
pub(super) const VNODES: u32 = 16;
pub(super) const CLUSTER: u64 = 0xC1;
/// What comes late.
const LATE_MS_MAX: u64 = 6_000;
/// Between two sessions of forgetting of a core.
const FORGET_PAUSE: Duration = Duration::from_millis(20);
/// Simulated time after which a run that does not come forward counts as stuck.
pub(super) const STUCK: Duration = Duration::from_secs(60);
/// Faults may come faster than groups elect leaders. So they pause when nothing was answered for this long, until something is.
const RESPITE_AFTER: Duration = Duration::from_secs(2);
/// The same without groups. Both nodes of a cluster of two may be killed faster than they agree on a new address.
const LATE_RESPITE_AFTER: Duration = Duration::from_secs(30);

/// Gossip lost one.
pub(super) const LOST_DATAGRAM: &str = "datagram lost";
/// In a seed none came through until the faults ended.
pub(super) const NO_GOSSIP: &str = "gossip blocked";
/// What runs count: datagrams of gossip that arrived.
const DATAGRAMS: &str = "datagrams";

/// A node whose disk was lost was started on an empty one, and ended by itself.
pub(super) const REFUSED: &str = "node without its data refused";

/// Clients use a namespace of another number of replicas.
pub(super) const ONE_REPLICA: &str = "namespace of one replica";
pub(super) const FIVE_REPLICAS: &str = "namespace of five replicas";

/// A shard whose disk failed stops, and its node with it.
pub(super) const SHARD_STOPPED: &str = "shard stopped by its disk";

/// What runs count while things fail: floors raised, and cells dropped below them.
pub(crate) const FLOORS: &str = "floors raised";
pub(crate) const FORGOTTEN: &str = "cells forgotten";

/// What is asked of a run.
pub type Setup = seeds::Setup<FaultSet>;

/// Groups of faults; the minimizer switches them off one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultSet {
    pub crash: bool,
    pub cut: bool,
    pub network: bool,
    pub slow: bool,
    pub clock: bool,
    /// Disks that are full for a while.
    pub full: bool,
    /// Disks that fail an operation now and then for a while.
    pub errors: bool,
    /// Joins, leaves, weights, replacements.
    pub moves: bool,
    /// Minutes, hours and days pass.
    pub time: bool,
}

impl FaultSet {
    pub(crate) const NONE: FaultSet = FaultSet {
        crash: false,
        cut: false,
        network: false,
        slow: false,
        clock: false,
        full: false,
        errors: false,
        moves: false,
        time: false,
    };
}

/// How fast time passes for those who forget. A session's f lies behind every clock, and behind what clients may still be waiting for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// How far clocks lie apart at most.
    pub skew_ms: u64,
    pub lag_ms: u64,
    pub patience: Duration,
    /// A session takes so long.
    pub dwell: Duration,
    /// Something fails in one of so many turns.
    pub fails_one_in: u64,
    pub thought_us_max: u64,
}

impl Pace {
    pub(super) fn draw(prng: &mut Prng) -> Pace {
        let (is_slow, dwell) = (prng.one_in(3), Duration::from_millis(prng.below(2) * prng.below(300)));
        // A node that falls is away for a second or two, and without it nothing is forgotten.
        let (fails_one_in, thought_us_max) = if prng.one_in(2) { (10, 20_000) } else { (50, 150_000) };
        let lag_ms = if is_slow { prng.between(700, 1_500) } else { prng.between(110, 250) };
        let (skew_ms, patience) = if is_slow { (300, REQUEST_PATIENCE) } else { (40, Duration::from_millis(400)) };
        Pace { skew_ms, lag_ms, patience, dwell, fails_one_in, thought_us_max }
    }

    /// What was begun is over so long after (`EngineConfig`).
    fn begun_is_over_ms(&self) -> u64 {
        self.patience.as_millis() as u64 + 3 * self.skew_ms
    }
}

pub(super) struct Node {
    pub machine: MachineId,
    pub cores: u16,
    hash_seed: u64,
    pub life: Option<Life>,
    /// How many disks it has lost; it has voted on the first.
    pub disks_lost: u32,
    /// Its folder was set back to an older copy, and it has not healed yet.
    pub is_set_back: bool,
    /// What a member tells it, once the operator has named one with `--join`.
    pub told: Option<Topology>,
    /// Files on its disk were harmed, and may not be mended yet. It is scrubbed then.
    pub rotten_until: Option<Mono>,
    pub harms: Harms,
    /// It is down until then.
    pub back_at: Option<Mono>,
    /// It fell for good.
    pub is_dead: bool,
    /// It is, or was, or is to be, one of the cluster's.
    pub was_member: bool,
    /// Its disk is full, or fails, until then.
    pub sick_until: Option<Mono>,
    /// Its disk has failed in this life.
    pub had_errors: bool,
    /// The version that its program knows.
    pub knows: u16,
}

impl Node {
    fn new(machine: MachineId, cores: u16, hash_seed: u64, was_member: bool) -> Node {
        Node {
            machine,
            cores,
            hash_seed,
            life: None,
            disks_lost: 0,
            is_set_back: false,
            told: None,
            rotten_until: None,
            harms: Harms::default(),
            back_at: None,
            is_dead: false,
            was_member,
            sick_until: None,
            had_errors: false,
            knows: cluster_version(),
        }
    }

    /// It may come to hold data: it is not gone for good, and has lost nothing that it could lack again.
    pub(crate) fn is_whole(&self) -> bool {
        !self.is_dead && !self.has_lost()
    }

    /// It may lack what it has acknowledged.
    pub(crate) fn has_lost(&self) -> bool {
        self.disks_lost > 0 || self.is_set_back || self.rotten_until.is_some()
    }

    pub(crate) fn data(&self) -> String {
        format!("/data{}", self.disks_lost)
    }
}

/// A cut link, until when.
pub(super) struct Cut {
    pub from: usize,
    pub to: usize,
    pub until: Mono,
}

pub(super) struct Run {
    pub world: World,
    pub prng: Prng,
    pub setup: Setup,
    /// Those of the cluster, and some that may join.
    pub nodes: Vec<Node>,
    pub specs: Vec<NodeSpec>,
    /// The machines of the operator and of the clients of namespaces.
    pub users: Vec<MachineId>,
    pub operator: Rc<Operator>,
    pub seen_epoch: u64,
    pub seen_version: u16,
    /// The operator is never at rest for long.
    pub is_eager: bool,
    /// No node loses its data for good.
    pub keeps_disks: bool,
    /// Of the namespace that clients use.
    pub replicas: usize,
    /// Its name and its first number of replicas, if the operator may change that.
    pub resizable: Option<(&'static str, usize)>,
    /// If it is set, nodes have the Redis port and replicas of the databases, with such engines.
    pub databases: Option<EngineConfig>,
    /// If it is set, each core has a memory account of this size, and the memcached port is open.
    pub(super) account_bytes: Option<usize>,
    /// If it is set, each core has this much memory, and an engine with the settings of a real node.
    pub(super) memory_bytes: Option<usize>,
    pub(super) founding: Topology,
    /// Where a bug is planted there is none, but for one of gossip's own, and nodes know of each other by their links: with gossip an old
    /// epoch hardly lives long enough to do harm, and what nodes keep for each other arrives too soon.
    pub(super) air: Option<Air>,
    /// What gossip and the cores told the operator of any node.
    pub(super) said: Arc<Mutex<Vec<String>>>,
    pub(super) shared: Rc<Shared>,
    pub(super) outcome: Outcome,
    drawn: Faults,
    pub(super) cuts: Vec<Cut>,
    pub(super) estranged: Option<Estranged>,
    pub(super) folders: Folders,
    has_ordered_founding: bool,
    pub(super) late: Late,
    pub(super) pace: Pace,
    pub(super) fates: Fates,
    /// Every flush is merged with all that there is.
    is_merging_often: bool,
    /// Once clients are served.
    pub(super) off_clock: Option<OffClock>,
    wrong_clock: Wrong,
    /// Set by `let_time_pass`.
    ages: Option<Ages>,
}

/// Runs one seed to its end.
pub fn run(setup: &Setup) -> Outcome {
    let mut run = Run::of_any_shape(setup);
    run.found_with(run.founding.nodes().len(), shape::draw_vnodes(setup.seed));
    run.let_time_pass(MINUTE_MS);
    run.go(Run::start_plain_clients, Run::judge_plain_values);
    run.finish()
}

/// These bugs need gossip and several faults at once. So they are looked for in ordinary runs.
fn shows_at_the_end(bug: Planted) -> bool {
    matches!(
        bug,
        Planted::LostPromotesSpares
            | Planted::OlderFolderServes
            | Planted::PositionLags
            | Planted::FoundsWithoutOrder
            | Planted::DamageStopsCore
            | Planted::MoveWaitsForDamage
            | Planted::MendingGuesses
            | Planted::LogEndUnknown
            | Planted::BadSectorIsNoDamage
            | Planted::FullDiskDecidesNothing
            | Planted::PlacesOnDead
            | Planted::RoundWaitsForDead
            | Planted::StatusTrustsAnswers
    )
}

pub(super) fn key() -> Key {
    Key::new(b"a cluster of the simulator")
}

pub(super) fn address(machine: MachineId) -> SocketAddr {
    SocketAddr::new(World::ip(machine), PORT)
}

pub(super) fn gossip_address(machine: MachineId) -> SocketAddr {
    SocketAddr::new(World::ip(machine), GOSSIP_PORT)
}

fn draw_nodes(world: &World, setup: &Setup, pace: Pace, (founders, strangers): (usize, usize), prng: &mut Prng) -> Vec<Node> {
    let alike = setup.cores.or(prng.one_in(2).then(|| prng.between(1, 3) as u16));
    let mut nodes = Vec::new();
    for number in 0..founders + strangers {
        let machine = world.add_machine(Faults::default());
        let cores = alike.unwrap_or_else(|| prng.between(1, 3) as u16);
        if setup.faults.clock {
            world.set_wall_offset_ms(machine, prng.below(pace.skew_ms) as i64 - (pace.skew_ms / 2) as i64);
            world.set_wall_drift_ppm(machine, prng.below(200) as i64 - 100);
        }
        nodes.push(Node::new(machine, cores, prng.next_u64(), number < founders));
    }
    nodes
}

/// How much comes late in a seed.
fn draw_late(prng: &mut Prng) -> Late {
    let (puts_one_in, cells_one_in) = (any_of(prng, &[40, 40, 8, 400]), any_of(prng, &[10, 10, 2, 100]));
    Late { puts_one_in, puts_ms_max: 1_000, cells_one_in, pushes_one_in: 1, again_ms_max: LATE_MS_MAX, is_over: Arc::default() }
}

/// What the clients of a run share.
fn shared_of(setup: &Setup, world: &World, nodes: &[Node], pace: Pace, wrong: &Wrong, prng: &mut Prng) -> Shared {
    let machines: Vec<MachineId> = nodes.iter().map(|node| node.machine).collect();
    let (least_but, most_but) = (wrong.clone(), wrong.clone());
    let (clock, latest, all) = (world.clone(), world.clone(), machines.clone());
    Shared {
        checkers: [RefCell::new(Checker::new(false)), RefCell::new(Checker::new(false))],
        namespaces: [Cell::new(FIRST_NAMESPACE), Cell::new(FIRST_NAMESPACE)],
        keys: if prng.one_in(3) { prng.between(60, 250) } else { prng.between(4, 60) } as u32,
        budget: Cell::new(setup.commands),
        answered: Cell::new(0),
        stop: Cell::new(false),
        at_work: Cell::new(0),
        errors: RefCell::default(),
        wall_ms: Box::new(move || least_but.earliest_ms(&clock, &machines)),
        latest_ms: Box::new(move || most_but.latest_ms(&latest, &all)),
        falls: RefCell::default(),
        // Larger ones fill memtables.
        small_bytes: if prng.one_in(3) { 300 } else { 4_000 },
        large_one_in: prng.between(50, 400),
        in_cluster: true,
        thought_us_max: pace.thought_us_max,
        patience: pace.patience,
        retry_one_in: any_of(prng, &[1, 1, 10, 100]),
        deletes_one_in: any_of(prng, &[None, None, Some(3)]),
        calendar: Rc::default(),
    }
}

impl Run {
    pub(super) fn new(setup: &Setup) -> Run {
        Run::of_shape(setup, Shape::for_groups(setup.seed))
    }

    /// Planted bugs are looked for in the default shape, where faults meet the replicas of a key most often.
    pub(super) fn of_any_shape(setup: &Setup) -> Run {
        let has_any_shape = setup.planted.is_none_or(shows_at_the_end);
        let shape = match setup.planted {
            Some(Planted::FoundsWithoutOrder) => Shape::of(1),
            _ if has_any_shape => Shape::draw(setup.seed),
            _ => Shape::default(),
        };
        let mut run = Run::of_shape(setup, shape);
        shape.traits().for_each(|name| run.happened(name));
        run
    }

    pub(super) fn of_shape(setup: &Setup, shape: Shape) -> Run {
        Run::in_world(None, setup, shape)
    }

    /// `None` makes a new world, with the setup's planted bug.
    pub(super) fn in_world(world: Option<&World>, setup: &Setup, shape: Shape) -> Run {
        let mut prng = Prng::new(setup.seed ^ 0x00C1_0573);
        // Where vnodes move much else happens more rarely.
        let mut setup = setup.clone();
        setup.faults.moves &= prng.one_in(2);
        let world = world.cloned().unwrap_or_else(|| setup.new_world(&mut prng));
        rot::in_engine(setup.planted).into_iter().for_each(|bug| world.plant(Some(bug)));
        let pace = Pace::draw(&mut prng);
        let count = shape.founders.unwrap_or(prng.between(3, 5) as usize);
        let strangers = if setup.faults.moves { prng.between(1, 3) as usize } else { 0 };
        let nodes = draw_nodes(&world, &setup, pace, (count, strangers), &mut prng);
        let spec = |(index, node): (usize, &Node)| NodeSpec {
            id: index as u64 + 1,
            native: address(node.machine).to_string(),
            gossip: gossip_address(node.machine).to_string(),
            cores: node.cores,
            weight: u32::from(node.cores),
            rack: shape.rack_of(index),
        };
        let specs: Vec<NodeSpec> = nodes.iter().enumerate().map(spec).collect();
        let founding = Topology::found(CLUSTER, VNODES, specs[..count].to_vec()).expect("a sound cluster");
        let fates = Fates::draw(&mut prng, &setup.faults);
        let (drawn, wrong) = (draw_latencies(&mut prng, &setup.faults), Wrong::default());
        let shared = Rc::new(shared_of(&setup, &world, &nodes, pace, &wrong, &mut prng));
        let (is_eager, is_merging_often) = (prng.one_in(2), !prng.one_in(3));
        let replicas = any_of(&mut prng, &[RF_DEFAULT, RF_DEFAULT, RF_DEFAULT, RF_MAX, RF_MAX, 1]);
        let late = draw_late(&mut prng);
        let has_gossip = setup.planted.is_none_or(shows_at_the_end);
        Run {
            air: has_gossip.then(|| Air::draw(&world, &mut prng, setup.faults.network)),
            world,
            prng,
            outcome: Outcome { seed: setup.seed, ..Outcome::default() },
            setup,
            nodes,
            specs,
            users: Vec::new(),
            operator: Rc::new(Operator::new(founding.clone())),
            seen_epoch: 1,
            seen_version: CLUSTER_VERSION,
            is_eager,
            keeps_disks: false,
            replicas,
            resizable: None,
            databases: None,
            account_bytes: None,
            memory_bytes: None,
            founding,
            said: Arc::default(),
            shared,
            drawn,
            cuts: Vec::new(),
            estranged: None,
            folders: Folders::default(),
            has_ordered_founding: false,
            late,
            pace,
            fates,
            is_merging_often,
            off_clock: None,
            wrong_clock: wrong,
            ages: None,
        }
    }

    pub(super) fn note(&mut self, what: impl Into<String>) {
        let line = format!("{:>12.6} s  {}", self.world.now().0 as f64 / 1e9, what.into());
        self.outcome.timeline.push(line);
    }

    pub(super) fn happened(&mut self, what: &str) {
        *self.outcome.faults.entry(what.to_owned()).or_default() += 1;
    }

    pub(super) fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.note(format!("FAILED: {what}"));
        self.outcome.failures.push(what);
    }

    fn has_failed(&self) -> bool {
        !self.outcome.failures.is_empty() || self.shared.checkers.iter().any(|checker| !checker.borrow().failures.is_empty())
    }

    /// Adds a machine for clients or for the operator, and returns its core. Its network is quick.
    pub(super) fn add_user(&mut self) -> Io {
        let (machine, io) = add_quick_core(&self.world);
        self.users.push(machine);
        io
    }

    /// Starts the nodes and the operator.
    pub(super) fn boot(&mut self) -> Result<(), String> {
        self.carry_gossip();
        self.draw_programs();
        for node in 0..self.founding.nodes().len() {
            self.start(node);
        }
        if !self.await_ready() {
            return Err("the cluster does not start".to_owned());
        }
        self.start_operator();
        // Nodes that are no members serve clients as well as any.
        if self.prng.one_in(2) {
            (self.founding.nodes().len()..self.nodes.len()).for_each(|node| self.start(node));
        }
        let drawn = self.drawn.clone();
        for node in &self.nodes {
            self.world.faults(node.machine, |faults| *faults = drawn.clone());
        }
        Ok(())
    }

    /// Starts nodes again and ends faults whose time is over. Unless faults are paused, it may begin a new one.
    pub(super) fn turn(&mut self, is_paused: bool) {
        self.look_after_nodes();
        self.look_at_operator();
        self.disturb(is_paused);
    }

    /// Of the nodes that were started, as the operator knows them.
    pub(super) fn redis_ports(&self) -> Nodes {
        let operator = self.operator.clone();
        Rc::new(move || operator.servers.borrow().iter().map(|native| SocketAddr::new(native.ip(), REDIS_PORT)).collect())
    }

    /// `begin` starts the clients, and `judge` looks at the cluster when the faults are over.
    pub(super) fn go(&mut self, begin: impl FnOnce(&mut Run) -> Result<(), String>, judge: impl FnOnce(&mut Run) -> Result<(), String>) {
        if let Err(why) = self.boot().and_then(|()| begin(self)) {
            return self.fail(why);
        }
        self.draw_off_clock();
        self.draw_mishaps();
        let mut seen = 0;
        let mut quiet_since = self.world.now();
        while (self.shared.answered.get() < self.setup.commands || self.awaits_copy()) && !self.has_failed() {
            let step = Duration::from_millis(self.prng.between(2, 40));
            self.world.run_for(step);
            self.turn(self.world.now().since(quiet_since) > if self.databases.is_some() { RESPITE_AFTER } else { LATE_RESPITE_AFTER });
            if self.has_met_the_limit() {
                return self.check_alarm();
            }
            let before = self.world.now();
            self.age();
            quiet_since = quiet_since.plus(self.world.now().since(before));
            if self.shared.answered.get() > seen {
                (seen, quiet_since) = (self.shared.answered.get(), self.world.now());
            } else if self.world.now().since(quiet_since) > STUCK {
                return self.fail("nothing was answered for a minute");
            }
        }
        if self.has_failed() {
            return;
        }
        (0..self.nodes.len()).for_each(|node| self.count(node));
        self.calm();
        self.shared.stop.set(true);
        let shared = self.shared.clone();
        self.world.run_until(STUCK, || shared.at_work.get() == 0);
        if shared.at_work.get() > 0 {
            return self.fail("clients are still waiting long after the faults ended");
        }
        let moved = self.await_moves();
        if self.has_met_the_limit() {
            return self.check_alarm();
        }
        if let Err(why) = moved.and_then(|()| self.await_version()).and_then(|()| judge(self)) {
            return self.fail(why);
        }
        let said = std::mem::take(&mut *self.said.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(conflict) = said.iter().find(|said| said.contains("holds another topology")) {
            return self.fail(conflict.as_str());
        }
        if let Some(trouble) = self.nodes.iter().filter_map(|node| node.life.as_ref()?.plan.registry.trouble()).next() {
            self.fail(format!("a shard stopped: {trouble}"));
        }
    }

    // Nodes.

    fn plan(&mut self, node: usize) -> Plan {
        let (id, machine, cores, hash_seed) =
            (node as u64 + 1, self.nodes[node].machine, self.nodes[node].cores, self.nodes[node].hash_seed);
        let mut engine =
            self.memory_bytes.map_or_else(|| small_engine(&mut self.prng, hash_seed), |bytes| EngineConfig::new(0, bytes, hash_seed));
        // In a cluster the dead are forgotten by floors alone (rules G1 to G6).
        (engine.writer, engine.forget_after_ms, engine.begun_is_over_ms) = (id as u16, None, Some(self.pace.begun_is_over_ms()));
        engine.doubts_wall_clock = true;
        engine.care = self.has_scrubs().then(Arc::default);
        if self.is_merging_often {
            (engine.policy.level0_runs, engine.policy.direct_share) = (1, 0.0);
        }
        let registry = self.air.is_some().then(|| Arc::new(MemberRegistry::new(Box::new(|| {}))));
        let said = self.said.clone();
        let cluster = ClusterPlan {
            node: id,
            founding: self.nodes[node].told.clone().unwrap_or_else(|| self.founding.clone()),
            alone: None,
            asks_in: false,
            key: key(),
            boot: self.prng.next_u64(),
            registry,
            warn: Box::new(move |line| said.lock().unwrap_or_else(PoisonError::into_inner).push(format!("node {id}: {line}"))),
            taken: Arc::default(),
            standing: Arc::default(),
            forget: ForgetTimes { lag_ms: self.pace.lag_ms, pause: FORGET_PAUSE, dwell: self.pace.dwell },
            trusted: None,
            late: Some(self.late.clone()),
            bridge: self.databases.is_some().then(Arc::default),
        };
        let lone = node::plan(machine, self.nodes[node].data().into(), engine, self.databases.is_some(), self.account_bytes);
        Plan {
            cores,
            vnodes: Some(self.founding.vnodes()),
            memory_bytes: self.memory_bytes.unwrap_or(lone.memory_bytes),
            cluster: Some(cluster),
            publish_every: Duration::from_millis(200),
            ..lone
        }
    }

    /// Gives the nodes their databases and strict namespaces.
    pub(super) fn add_groups(&mut self, seed: u64) {
        (self.replicas, self.databases) = (RF_DEFAULT, Some(small_engine(&mut self.prng, seed)));
    }

    /// The same for runs that do not test the quorum rules: gossip loses nothing, and tombstones stay as long as on a real node.
    pub(super) fn add_groups_at_real_pace(&mut self, seed: u64) {
        self.add_groups(seed);
        self.air.iter().for_each(Air::clear);
        self.pace.lag_ms = FORGET_LAG_MS;
    }

    pub(super) fn start(&mut self, node: usize) {
        self.perhaps_renew(node);
        self.perhaps_set_clock_off(node);
        self.nodes[node].back_at = None;
        if !self.may_start(node) {
            return;
        }
        let plan = self.plan(node);
        let engine = self.replica_engine().unwrap_or_else(|| plan.engine.clone());
        let replicas = Replicas::alike(
            &plan,
            EngineConfig { forget_after_ms: Some(10_000), reclaim_after_ms: ringkv_base::limits::RECLAIM_AFTER_MS, ..engine },
        );
        // The operator gives the order to found once, with the first start of all.
        let is_ordered = self.founding.nodes().len() == 1 && node == 0 && !std::mem::replace(&mut self.has_ordered_founding, true);
        let life = Life::start(&self.world, self.nodes[node].machine, plan, |io, ends, plan| {
            let run = run_core(io.clone(), ends, plan.clone(), replicas.clone());
            if is_ordered && io.core() == 0 { Box::pin(order_founding(io, plan, run)) } else { run }
        });
        self.begin_gossip(node, &life.plan);
        self.nodes[node].life = Some(life);
        self.nodes[node].had_errors = false;
    }

    fn await_ready(&mut self) -> bool {
        let (world, nodes) = (self.world.clone(), &self.nodes);
        let is_ready = |node: &Node| node.life.as_ref().is_none_or(Life::is_ready);
        world.run_until(STUCK, || nodes.iter().all(|node| is_ready(node) || world.cores(node.machine) == 0));
        self.nodes.iter().all(is_ready)
    }

    pub(crate) fn listens(&self, node: usize) -> bool {
        self.nodes[node].life.as_ref().is_some_and(Life::is_ready)
    }

    /// A node has ended by itself. The operator goes by what it has said.
    fn judge_end(&mut self, node: usize, why: Option<StartFailure>) {
        // A folder whose `STANDING` was harmed may look like one that was set back.
        let heals = matches!(why, Some(StartFailure::Heals(_) | StartFailure::HealsLater(_) | StartFailure::Contradiction(_)));
        self.nodes[node].is_set_back |= heals && self.nodes[node].harms.have_hit_standing();
        let is_meant = match &why {
            Some(heals @ (StartFailure::Heals(_) | StartFailure::HealsLater(_))) if self.nodes[node].is_set_back => {
                return self.let_heal(node, heals);
            }
            // A folder may be set back to a time before its first start was complete.
            Some(StartFailure::Contradiction(_) | StartFailure::NeedsOrder { .. }) => {
                self.nodes[node].disks_lost > 0 || self.nodes[node].is_set_back
            }
            Some(StartFailure::Engine(error)) => self.nodes[node].harms.are_told_by(&error.to_string()),
            _ => false,
        };
        let why = why.map_or_else(|| "no reason".to_owned(), |why| why.to_string());
        if !is_meant {
            return self.fail(format!("node {} ended by itself: {why}", node + 1));
        }
        self.note(format!("node {} ends, which has lost something: {why}", node + 1));
        if self.nodes[node].disks_lost > 0 {
            self.happened(REFUSED);
        } else if self.nodes[node].is_set_back {
            self.happened(SET_BACK);
        } else {
            self.happened(rot::BEYOND_MENDING);
        }
        // Its place is another's from now on.
        (self.nodes[node].is_dead, self.nodes[node].back_at) = (true, None);
    }

    /// Nodes that fell at a disk operation are noticed; those whose time has come are started.
    pub(super) fn look_after_nodes(&mut self) {
        self.look_at_clock();
        let now = self.world.now();
        for node in 0..self.nodes.len() {
            let machine = self.nodes[node].machine;
            if self.nodes[node].life.is_some() && !self.world.is_up(machine) {
                self.note(format!("the power of node {} failed at a disk operation", node + 1));
                self.fell(node);
            }
            if self.nodes[node].life.is_some() && self.world.cores(machine) == 0 {
                // Where it is another core that failed, the first says only what that one told it.
                let mut whys: Vec<_> = self.nodes[node].life.take().iter().flat_map(Life::failures).collect();
                whys.sort_by_key(|why| matches!(why, StartFailure::Other(_)));
                self.judge_end(node, whys.into_iter().next());
            }
            self.look_at_healing(node);
            if self.nodes[node].sick_until.is_some_and(|until| until <= now) {
                self.cure(node);
            }
            let trouble = self.nodes[node].life.as_ref().and_then(|life| life.plan.registry.trouble());
            if let Some(why) = trouble.filter(|why| !self.replace_as_advised(node, why)) {
                if !self.nodes[node].had_errors {
                    return self.fail(format!("a shard of node {} stopped, and its disk never failed: {why}", node + 1));
                }
                self.note(format!("a shard of node {} stopped, and the node ends: {why}", node + 1));
                self.happened(SHARD_STOPPED);
                self.world.kill(machine);
                self.fell(node);
            }
            self.look_at_rot(node);
            if self.nodes[node].back_at.is_some_and(|at| at <= now) {
                self.note(format!("node {} starts", node + 1));
                self.start(node);
            }
        }
        for cut in self.cuts.extract_if(.., |cut| cut.until <= now).collect::<Vec<_>>() {
            if !self.cuts.iter().any(|other| (other.from, other.to) == (cut.from, cut.to)) {
                self.world.heal(self.nodes[cut.from].machine, self.nodes[cut.to].machine);
            }
        }
    }

    pub(super) fn fell(&mut self, node: usize) {
        let away = Duration::from_millis(if self.prng.one_in(3) { self.prng.between(500, 3_000) } else { self.prng.between(1, 300) });
        self.outcome.crashes += 1;
        self.count_meanwhile(node, operator::FELL_MEANWHILE);
        self.count(node);
        self.world.crash_at_op(self.nodes[node].machine, u64::MAX, CrashSite::Before);
        // Nobody starts a node before its disk is in order again.
        self.cure(node);
        self.nodes[node].life = None;
        self.nodes[node].back_at = (!self.nodes[node].is_dead).then_some(self.world.now().plus(away));
        self.befall_folder(node);
        if self.nodes.iter().all(|node| node.life.is_none()) {
            self.happened("all nodes down");
        }
    }

    pub(super) fn figure(&self, node: usize, name: &str) -> u64 {
        self.nodes[node].life.as_ref().map_or(0, |life| life.plan.registry.report().total(name) as u64)
    }

    /// What a life has done so far.
    fn count(&mut self, node: usize) {
        for (what, figure) in [(FLOORS, "forget_floors_total"), (FORGOTTEN, "forgotten_total")] {
            *self.outcome.counts.entry(what).or_default() += self.figure(node, figure);
        }
    }

    /// From here on nothing fails, and everybody is up.
    pub(super) fn calm(&mut self) {
        self.air.iter().for_each(Air::clear);
        self.ages.iter_mut().for_each(Ages::end);
        self.estranged = None;
        self.set_clock_right();
        self.off_clock = None;
        self.folders.end();
        for cut in std::mem::take(&mut self.cuts) {
            self.world.heal(self.nodes[cut.from].machine, self.nodes[cut.to].machine);
        }
        for node in 0..self.nodes.len() {
            self.cure(node);
            self.world.faults(self.nodes[node].machine, |faults| *faults = Faults::default());
            self.world.crash_at_op(self.nodes[node].machine, u64::MAX, CrashSite::Before);
        }
        // An operation at which the power is to fail may be under way.
        self.world.run_for(Duration::from_millis(300));
        self.look_after_nodes();
        for node in 0..self.nodes.len() {
            let Node { life, is_dead, was_member, back_at, .. } = &self.nodes[node];
            if life.is_none() && (*was_member || back_at.is_some()) && !is_dead {
                self.start(node);
            }
        }
        // Who is held for alive elsewhere starts once it is missed there. A node that heals starts twice, or waits for the operator.
        let until = self.world.now().plus(STUCK);
        while self.nodes.iter().any(|node| node.back_at.is_some() && !node.is_set_back) && self.world.now() < until {
            self.world.run_for(Duration::from_millis(50));
            self.look_after_nodes();
        }
        if !self.await_ready() {
            // A node ends at its start if its own metadata has rotted, or its folder was set back. That is judged as at any other time.
            self.look_after_nodes();
        }
        if !self.await_ready() && self.nodes.iter().any(|node| !node.is_set_back && node.life.as_ref().is_some_and(|life| !life.is_ready()))
        {
            self.fail("a node does not start after the faults");
        }
        if self.nodes.iter().any(|node| node.is_set_back && node.life.is_some()) {
            // It meets its witnesses now.
            self.world.run_for(COMPARED);
            self.look_after_nodes();
        }
    }

    /// Without gossip no node hears that its clock is wrong. Where keys have one replica, the node would serve those that it has alone, by
    /// the time of others, which it knows but for some ms; the checker knows it exactly.
    fn draw_off_clock(&mut self) {
        if self.setup.faults.clock && self.air.is_some() && self.replicas.min(self.founding.nodes().len()) >= RF_DEFAULT {
            self.off_clock = OffClock::draw(self.setup.seed, self.founding.nodes().len(), &self.wrong_clock);
        }
    }

    /// A conversation with nodes at rest, on a machine of its own.
    pub(super) fn converse<T: 'static, F>(&mut self, what: &str, talk: impl FnOnce(Io) -> F + 'static) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>> + 'static,
    {
        run_client(&self.world, STUCK, talk).unwrap_or_else(|| Err(format!("{what} does not end")))
    }

    pub(super) fn finish(mut self) -> Outcome {
        for checker in &self.shared.checkers {
            let checker = checker.borrow();
            self.outcome.failures.extend(checker.failures.iter().cloned());
            self.outcome.acknowledged += checker.acknowledged;
            let key = checker.failures.first().and_then(|failure| failure.strip_prefix("key ")?.split(':').next()?.parse().ok());
            self.outcome.timeline.extend(key.map_or_else(Vec::new, |key| checker.history(key)));
        }
        self.outcome.commands = self.shared.answered.get();
        self.outcome.counts.extend(self.ages.as_ref().map(|ages| (DAYS, ages.days())));
        if self.databases.is_some() || !self.outcome.failures.is_empty() {
            self.outcome.timeline.append(&mut self.said.lock().unwrap_or_else(PoisonError::into_inner));
        }
        for (name, count) in self.world.stats() {
            *self.outcome.faults.entry(name.to_owned()).or_default() += count;
        }
        if let Some(air) = &self.air {
            let (carried, lost) = air.counts();
            self.outcome.faults.insert(LOST_DATAGRAM.to_owned(), lost);
            self.outcome.faults.insert(NO_GOSSIP.to_owned(), u64::from(air.was_blocked()));
            self.outcome.counts.insert(DATAGRAMS, carried);
        }
        self.outcome.errors = self.shared.errors.borrow().iter().map(|(code, count)| (format!("{code:?}"), *count)).collect();
        self.outcome.fingerprint = self.world.fingerprint();
        self.world.end();
        self.outcome
    }
}

/// All nodes that run have heard of the namespaces by then.
pub(super) const COMPARED: Duration = Duration::from_millis(2_200);
