//! The databases of a simulated cluster: five replicas, of which a placement names 3 or 5, and clients whose jobs go to the leader. Nodes
//! lose power, stand still, are cut off or firewalled, get wrong clocks and hung or full disks, and the databases move. At the end all
//! owners but one are given up.
//! Every third seed has `interval` durability, and in another third a joining node loses its disk.
//!
//! Replicas, watchers and upstreams are production code. The topology is played here: each machine learns a placement a little later.

mod clients;
#[cfg(test)]
mod failover_tests;
mod interval;
mod machines;
mod newcomer;
mod port;
#[cfg(test)]
mod refusal_tests;
#[cfg(test)]
mod sick_tests;

use super::seeds::{self, Kind, Outcome, Summary, Switch};
use crate::SimRun;
use crate::checks::rest;
use crate::faults::ages::{Ages, DAY_MS, DAYS, MINUTE_MS, Turn};
use crate::faults::fates::{CRASH_SITES, any_of};
use crate::feed::{DISK_FULL, Ports, REPLAYED, Recorder};
use clients::History;
use machines::{Machine, Node};
use ringkv_base::limits::INTERVAL_MS_MAX;
use ringkv_base::prng::Prng;
use ringkv_cluster::groups::databases::Placement;
use ringkv_databases::Planted;
use ringkv_io::sim::World;
use ringkv_io::{Class, Task};
use ringkv_keyspace::readers::compare::compare;
use ringkv_peers::watcher::LeaderWatcher;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const NODES: usize = 5;
/// Machines with clients. Each can be cut off together with a node.
const SITES: usize = 2;
const STEP_MS: u64 = 50;
/// Without faults, everything comes to an end within this.
const PATIENCE_MS: u64 = 120_000;
/// What runs count: rounds that were answered although their leader was lost, and rounds whose outcome stayed unknown.
const REPEATED: &str = "rounds repeated";
const UNKNOWN: &str = "rounds unknown";

/// Groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultSet {
    crash: bool,
    cut: bool,
    slow: bool,
    clock: bool,
    full: bool,
    moves: bool,
    interval: bool,
    time: bool,
}

pub type Setup = seeds::Setup<FaultSet>;

impl Kind for FaultSet {
    type Planted = Planted;

    const FLAGS: &'static str = " --databases";
    const WHAT: &'static str = " of a cluster's databases";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 8_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(REPEATED, 0), (UNKNOWN, 0), (interval::LOST, 0), (REPLAYED, 0), (DAYS, 0)];
    const PLANTED: &'static [Planted] = &[
        Planted::LeaseIgnored,
        Planted::AcknowledgesEarly,
        Planted::NoteIgnored,
        Planted::OwnClock,
        Planted::FloorIsClock,
        Planted::KilledVotes,
        Planted::NewcomerVotes,
    ];
    const FAULTS: FaultSet =
        FaultSet { crash: true, cut: true, slow: true, clock: true, full: true, moves: true, interval: true, time: true };
    const SWITCHES: &'static [Switch<FaultSet>] = &[
        ("time", |set| set.time = false),
        ("clock", |set| set.clock = false),
        ("slow", |set| set.slow = false),
        ("full", |set| set.full = false),
        ("moves", |set| set.moves = false),
        ("interval", |set| set.interval = false),
        ("cut", |set| set.cut = false),
        ("crash", |set| set.crash = false),
    ];

    fn name(planted: Planted) -> &'static str {
        match planted {
            Planted::LeaseIgnored => "lease_ignored",
            Planted::AcknowledgesEarly => "acknowledges_early",
            Planted::NoteIgnored => "note_ignored",
            Planted::OwnClock => "own_clock",
            Planted::FloorIsClock => "floor_is_clock",
            Planted::KilledVotes => "killed_votes",
            Planted::NewcomerVotes => "newcomer_votes",
        }
    }

    fn run(setup: &Setup) -> Outcome {
        let (mut run, feed) = (Run::new(setup), Recorder::of(setup));
        if let Err(why) = run.go(&feed) {
            run.history.fail(why);
        }
        let Run { world, history, mut outcome, .. } = run;
        outcome.counts.extend([
            (REPEATED, history.repeated.get()),
            (UNKNOWN, history.unknown.get()),
            (DAYS, history.calendar.passed_ms() / DAY_MS),
        ]);
        let fingerprint = world.fingerprint();
        world.end();
        feed.replay(Outcome {
            commands: history.commands.get(),
            acknowledged: history.writes.get(),
            failures: history.failures.take(),
            timeline: history.timeline.take(),
            fingerprint,
            ..outcome
        })
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        let count = |name| all.counts.get(name).map_or(0, |(sum, _)| *sum);
        (count(REPEATED) <= count(UNKNOWN)).then(|| "too few rounds outlived their leader".to_owned()).into_iter().collect()
    }
}

struct Run {
    setup: Setup,
    world: World,
    prng: Prng,
    nodes: Vec<Node>,
    sites: Vec<(Rc<Machine>, Rc<LeaderWatcher>)>,
    placement: Arc<Placement>,
    /// A move that is complete does not flip yet.
    is_flip_held: bool,
    history: Rc<History>,
    ages: Option<Ages>,
    outcome: Outcome,
}

impl Run {
    fn new(setup: &Setup) -> Run {
        let mut prng = Prng::new(setup.seed);
        let world = setup.new_world(&mut prng);
        let history = Rc::new(History::new(&world, setup.seed));
        let nodes: Vec<Node> = (1..=NODES as u64).map(|me| Node::new(Machine::new(&world, me, &history), &mut prng)).collect();
        let sites = (0..SITES).map(|_| Machine::new(&world, 0, &history)).map(|machine| (machine.clone(), machine.watcher())).collect();
        let (owners, all) = (vec![1, 2, 3], (1..=NODES as u64).collect());
        let placement = Arc::new(Placement { epoch: 2, since: 1, destination: owners.clone(), owners, nodes: all, ..Placement::default() });
        Run {
            setup: setup.clone(),
            world,
            prng,
            nodes,
            sites,
            placement,
            is_flip_held: false,
            history,
            ages: None,
            outcome: Outcome { seed: setup.seed, counts: [(interval::LOST, 0)].into(), ..Outcome::default() },
        }
    }

    fn has_interval(&self) -> bool {
        self.setup.faults.interval && self.setup.seed.is_multiple_of(3)
    }

    fn go(&mut self, feed: &Rc<Recorder>) -> Result<(), String> {
        if self.setup.faults.time && !self.setup.has_feed() {
            self.ages = Some(Ages::new(self.setup.seed, &self.history.calendar, MINUTE_MS));
        }
        let watchers: Vec<_> = self.sites.iter().map(|(_, watcher)| watcher.clone()).collect();
        let clients = clients::start(&watchers, &self.history, self.has_interval(), &mut self.prng);
        feed.start(Ports::new(watchers[1].io.clone(), Rc::new(|| vec![port::address()]), true), self.placement.owners.len());
        let mut calm_ms = self.prng.between(0, 1_500);
        if self.setup.faults.moves && self.setup.seed % 4 == 1 {
            self.wait("no write is answered", |run| run.history.writes.get() > 0)?;
            self.begin_move(NODES);
        }
        while self.history.commands.get() < self.setup.commands {
            self.pass(calm_ms)?;
            self.age()?;
            self.disturb()?;
            // Under `interval`, two nodes that lose power within a moment are a majority.
            calm_ms = self.prng.between(0, 4_000) + if self.has_interval() { 2 * INTERVAL_MS_MAX } else { 0 };
            if self.prng.one_in(2) {
                let writes = self.history.writes.get();
                self.wait("no write is answered", |run| run.history.writes.get() > writes)?;
            }
        }
        let FaultSet { crash, cut, moves, .. } = self.setup.faults;
        if crash && cut && moves && self.setup.seed % 3 == 2 {
            self.empty_newcomer()?;
        }
        self.history.is_over.set(true);
        feed.stops_writing.set(true);
        self.wait("clients still wait", |_| clients.iter().all(Task::is_done))?;
        self.wait("the databases do not move", |run| run.placement.owners == run.placement.destination)?;
        self.look()?;
        self.await_rest()?;
        if self.has_interval() && self.setup.faults.crash {
            self.suffer_outages()?;
            self.look()?;
        }
        if self.setup.has_feed() {
            self.wait("the feed is not read to its end", |_| feed.try_finish())?;
            self.look()?;
        }
        if self.placement.owners.len() == NODES {
            self.settle_on_three()?;
            self.look()?;
        }
        // The look has waited until every replica has everything. So any of them must do alone.
        let survivor = self.placement.owners[self.prng.below(3) as usize];
        self.note("lost", format!("all owners but node {survivor} are given up"));
        let (lost, nodes): (Vec<u64>, _) =
            self.placement.nodes.iter().partition(|it| **it != survivor && self.placement.owners.contains(it));
        lost.iter().for_each(|node| self.nodes[*node as usize - 1].fall(true));
        self.placement = Arc::new(Placement { nodes: nodes.clone(), ..(*self.placement).clone() });
        self.place(vec![survivor], nodes);
        self.wait("the survivor gets no replicas", |run| run.placement.owners.len() == 3)?;
        if let Some(checked) = feed.expect_new_history() {
            self.wait("the feed does not begin anew", |_| checked.is_done())?;
        }
        self.look()
    }

    /// Perhaps an age passes, and nodes restart after it.
    fn age(&mut self) -> Result<(), String> {
        let Some(mut ages) = self.ages.take() else { return Ok(()) };
        if ages.prng.one_in(2) {
            ages.begin(&self.world);
        }
        while ages.is_under_way() {
            match ages.turn(&self.world) {
                Turn::Nothing => {}
                Turn::Leapt(said) => self.history.note(&said),
                Turn::Ended if self.setup.faults.crash => self.restart_some(&mut ages.prng)?,
                Turn::Ended => {}
            }
            self.pass(STEP_MS)?;
        }
        self.ages = Some(ages);
        Ok(())
    }

    /// Stops some nodes as planned, and starts them again.
    fn restart_some(&mut self, prng: &mut Prng) -> Result<(), String> {
        for at in (0..NODES).filter(|_| prng.one_in(2)) {
            self.note("restart", format!("node {} restarts", at + 1));
            self.nodes[at].stop();
            self.wait("a node does not stop", |run| run.world.cores(run.nodes[at].machine.id) == 0)?;
            self.nodes[at].is_wanted = true;
        }
        Ok(())
    }

    /// Months pass without clients. The replicas must come to rest, and have everything after a restart.
    fn await_rest(&mut self) -> Result<(), String> {
        let Some(mut ages) = self.ages.take() else { return Ok(()) };
        self.history.note("months pass without clients");
        rest::await_rest(&self.world, &Vec::from_iter(self.nodes.iter().map(|node| node.machine.id)), &mut ages)?;
        self.restart_some(&mut ages.prng)?;
        self.look()
    }

    fn look(&mut self) -> Result<(), String> {
        let watcher = self.sites[0].1.clone();
        let look = watcher.io.clone().spawn(Class::Foreground, clients::look(watcher, self.history.clone()));
        self.wait("the last look is not answered", |_| look.is_done())?;
        self.differences()?.first().map_or(Ok(()), |first| Err(format!("replicas differ: {first}")))
    }

    /// The rows in which the owners differ. Clients see only the leader.
    fn differences(&mut self) -> Result<Vec<String>, String> {
        let (watcher, owners) = (self.sites[0].1.clone(), self.placement.owners.clone());
        self.world.wake(self.sites[0].0.id, 0);
        let compared = watcher.io.clone().spawn(Class::Foreground, async move {
            let (mut found, mut next) = (Vec::new(), Some((0, 0)));
            while let Some(from) = next {
                match compare(&watcher.io, &watcher.nodes, &owners, from).await {
                    Ok(page) => {
                        found.extend(
                            page.differences.iter().map(|it| format!("{}: {}", it.key.as_deref().unwrap_or(b"").escape_ascii(), it.what)),
                        );
                        next = page.next;
                    }
                    Err(_silent) => watcher.io.sleep(Duration::from_millis(STEP_MS)).await,
                }
            }
            found
        });
        self.wait("a replica cannot be compared", |_| compared.is_done())?;
        Ok(compared.take_result().expect("it is done"))
    }

    fn note(&mut self, fault: &str, what: String) {
        *self.outcome.faults.entry(fault.to_owned()).or_default() += 1;
        self.history.note(&what);
    }

    fn place(&mut self, owners: Vec<u64>, destination: Vec<u64>) {
        let epoch = self.placement.epoch + 1;
        self.history.note(&format!("epoch {epoch}: owners {owners:?}, destination {destination:?}"));
        self.placement = Arc::new(Placement { epoch, since: epoch, owners, destination, ..(*self.placement).clone() });
    }

    /// Moves the databases to any so many nodes, unless they move already.
    fn begin_move(&mut self, replicas: usize) {
        let mut destination = self.placement.nodes.clone();
        (replicas..NODES).for_each(|_| _ = destination.remove(self.prng.below(destination.len() as u64) as usize));
        if self.placement.owners == self.placement.destination {
            self.note(if replicas == NODES { "move to five" } else { "move" }, "the databases move".into());
            self.place(self.placement.owners.clone(), destination);
        }
    }

    /// Ends the move that is under way, and leaves three owners.
    fn settle_on_three(&mut self) -> Result<(), String> {
        loop {
            self.wait("the databases do not move", |run| run.placement.owners == run.placement.destination)?;
            if self.placement.owners.len() == 3 {
                return Ok(());
            }
            self.begin_move(3);
        }
    }

    /// Time goes on: lives begin anew, machines learn the placement, and a move that is complete flips.
    fn pass(&mut self, ms: u64) -> Result<(), String> {
        for _ in 0..ms.div_ceil(STEP_MS) {
            for machine in self.nodes.iter().map(|node| &node.machine).chain(self.sites.iter().map(|(machine, _)| machine)) {
                if self.prng.one_in(3) {
                    machine.placement.replace(Some(self.placement.clone()));
                }
            }
            self.nodes.iter_mut().try_for_each(Node::keep_alive)?;
            self.world.run_for(Duration::from_micros(STEP_MS * self.prng.between(500, 1500)));
            if self.placement.owners != self.placement.destination && !self.is_flip_held && self.sites[0].1.has_moved(&self.placement) {
                self.place(self.placement.destination.clone(), self.placement.destination.clone());
            }
        }
        self.history.failures.borrow_mut().pop().map_or(Ok(()), Err)
    }

    fn wait(&mut self, complaint: &str, is_done: impl Fn(&Run) -> bool) -> Result<(), String> {
        for _ in 0..PATIENCE_MS / STEP_MS {
            self.pass(STEP_MS)?;
            if is_done(self) {
                return Ok(());
            }
        }
        Err(format!("{complaint}, long after the last fault"))
    }

    /// One fault, mostly at the leader, until it is over.
    fn disturb(&mut self) -> Result<(), String> {
        let leader = self.sites[0].1.leader().filter(|_| !self.prng.one_in(3));
        let me = leader.map_or_else(|| self.prng.between(1, NODES as u64), |leader| leader.node);
        let (at, faults, world) = (me as usize - 1, self.setup.faults, self.world.clone());
        let (machine, long_ms) = (self.nodes[at].machine.clone(), self.prng.between(1, 6_000));
        match self.prng.below(if self.has_interval() { 13 } else { 11 }) {
            11 | 12 if faults.crash && faults.cut => return self.lose_one_holder(long_ms),
            0..3 if faults.crash => {
                self.note("power", format!("node {me} loses power at an operation of its disk"));
                let site = any_of(&mut self.prng, &CRASH_SITES);
                world.crash_at_op(machine.id, world.disk_ops(machine.id) + self.prng.between(1, 30), site);
                world.run_until(Duration::from_secs(1), || !world.is_up(machine.id));
                self.outcome.crashes += 1;
                self.nodes[at].fall(self.prng.one_in(2));
                if self.prng.one_in(4) && !self.has_interval() {
                    self.note("power of all", "and so do all others".into());
                    self.nodes.iter_mut().for_each(|node| node.fall(true));
                    self.nodes.iter_mut().for_each(|node| node.is_wanted = node.machine.me != me);
                }
            }
            3 if faults.crash => {
                self.note("stop", format!("node {me} stops"));
                self.nodes[at].stop();
                self.wait("a node does not stop", |run| run.world.cores(machine.id) == 0)?;
            }
            4 if faults.cut && self.prng.one_in(2) => {
                self.note("firewall", format!("a firewall closes the port of node {me}"));
                world.firewall(machine.id, true);
            }
            4 | 5 if faults.cut => return self.cut_off(&machine, long_ms),
            6 if faults.slow && self.prng.one_in(2) => {
                self.note("hung", format!("the disk of node {me} hangs"));
                world.faults(machine.id, |it| it.disk_hangs = true);
            }
            6 if faults.slow => {
                self.note("slow", format!("node {me} stands still now and then, and its disk is slow"));
                world.faults(machine.id, |it| (it.pause_one_in, it.pause_us_max, it.slow_one_in) = (300, 4_000_000, 20));
            }
            7 if faults.clock => {
                self.note("clock", format!("the clock of node {me} is an hour off"));
                machine.set_clock_off(if self.prng.one_in(4) { -3_600_000 } else { 3_600_000 });
            }
            8 if faults.full => {
                self.note(DISK_FULL, format!("the disk of node {me} is full"));
                world.set_capacity(machine.id, world.disk_bytes(machine.id));
            }
            9 | 10 if faults.moves => {
                let replicas = if self.prng.one_in(3) { NODES } else { 3 };
                self.begin_move(replicas);
                // The next fault meets the move.
                return self.disturb();
            }
            _ => {}
        }
        self.pass(long_ms)?;
        world.faults(machine.id, |it| (it.pause_one_in, it.slow_one_in, it.disk_hangs) = (0, 0, false));
        world.firewall(machine.id, false);
        world.set_capacity(machine.id, u64::MAX);
        machine.set_clock_off(if faults.clock { self.prng.below(500) as i64 - 250 } else { 0 });
        self.nodes[at].is_wanted = true;
        Ok(())
    }

    /// Cuts a node off, in one or both directions, and perhaps some clients with it.
    fn cut_off(&mut self, node: &Machine, ms: u64) -> Result<(), String> {
        let (has_clients, ways) = (!self.prng.one_in(3), self.prng.below(5));
        self.note("cut", format!("node {} is cut off for {ms} ms; clients with it: {has_clients}", node.me));
        let all = self.nodes.iter().map(|node| node.machine.id).chain(self.sites.iter().map(|(machine, _)| machine.id));
        let (here, there): (Vec<_>, Vec<_>) = all.partition(|id| *id == node.id || has_clients && *id == self.sites[1].0.id);
        let pairs = here.iter().flat_map(|a| there.iter().map(|b| (*a, *b)));
        let paths: Vec<_> = pairs.flat_map(|(a, b)| [(ways != 0).then_some((a, b)), (ways != 1).then_some((b, a))]).flatten().collect();
        paths.iter().for_each(|(from, to)| self.world.cut(*from, *to));
        self.pass(ms)?;
        paths.iter().for_each(|(from, to)| self.world.heal(*from, *to));
        Ok(())
    }
}
