//! `cargo sim --crowds`: hundreds of clients with `habits`, at nodes whose memory account is small.
//!
//! The seed draws a lone node of `scenario` or a cluster of `cluster`, whether the database is spread, and how many clients have each
//! habit. No machine fails, so any harm comes from another client. The clients check their replies and how long these take. `memory` checks
//! the account against its limit and against the allocator. No group may elect a leader meanwhile.
//!
//! The account has 2 to 6 MiB a core, and every fourth seed has a cluster. `--without` takes the names of habits.
//!
//! - All but frozen clients get the right replies and stay connected.
//! - A small request takes at most 1 s of simulated time. A large one may take 5 s, and 7 s more for each frozen client.
//! - The account stays within its limit and overdraft, and returns to zero.
//! - A node's heap grows by at most twice the account's peak, plus an allowance for engines and connections. Only allocations above 2 KiB
//!   are counted.

mod connection;
mod habits;
pub(crate) mod memory;
#[cfg(test)]
mod reply_tests;
#[cfg(test)]
mod tests;

use crate::SimRun;
use crate::clients::run_client;
use crate::cluster::shape::Shape;
use crate::cluster::{self, FaultSet, STUCK};
use crate::scenario;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use connection::{Checked, Connection, Port, shown};
use habits::{Crowd, Habit};
use memory::Node;
use ringkv_base::prng::Prng;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::memory::ledger::HeapLedger;
use ringkv_io::sim::{Faults, World};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The fewest and the most clients of each habit. `--commands` scales them.
const CLIENTS: [(Habit, u64, u64); 9] = [
    (Habit::Polite, 40, 60),
    (Habit::SlowSender, 1, 8),
    (Habit::SlowReader, 1, 3),
    (Habit::Frozen, 1, 4),
    (Habit::Blocked, 40, 200),
    (Habit::Subscribed, 40, 200),
    (Habit::Large, 4, 24),
    (Habit::Reconnecting, 4, 16),
    (Habit::Taker, 8, 80),
];
/// One of so many seeds has a cluster, which costs about five times as much.
const CLUSTER_PART: u64 = 4;
/// Longer than nodes take to publish their metrics.
const PUBLISHED: Duration = Duration::from_millis(600);
/// Leaders have found their places when there was no election for this long.
const SETTLED: Duration = Duration::from_secs(3);
const CROWD: &str = "clients";
/// It stays 0 in a program with another allocator.
const HEAP: &str = "KiB of heap";
const SLOWED: &str = "client slowed";
const CUT: &str = "client disconnected";

/// Which habits clients may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Crowds([bool; CLIENTS.len()]);

impl Kind for Crowds {
    type Planted = !;

    const FLAGS: &'static str = " --crowds";
    const WHAT: &'static str = " with crowds";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 3_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(CROWD, 100), (HEAP, 1)];
    const PLANTED: &'static [!] = &[];
    const FAULTS: Crowds = Crowds([true; CLIENTS.len()]);
    const SWITCHES: &'static [Switch<Crowds>] = &[
        ("reconnecting", |set| set.0[Habit::Reconnecting as usize] = false),
        ("slow-sender", |set| set.0[Habit::SlowSender as usize] = false),
        ("subscribed", |set| set.0[Habit::Subscribed as usize] = false),
        ("blocked", |set| set.0[Habit::Blocked as usize] = false),
        ("taker", |set| set.0[Habit::Taker as usize] = false),
        ("large", |set| set.0[Habit::Large as usize] = false),
        ("polite", |set| set.0[Habit::Polite as usize] = false),
        ("frozen", |set| set.0[Habit::Frozen as usize] = false),
        ("slow-reader", |set| set.0[Habit::SlowReader as usize] = false),
    ];

    fn name(planted: !) -> &'static str {
        match planted {}
    }

    fn run(setup: &Setup<Crowds>) -> Outcome {
        let mut prng = Prng::new(setup.seed ^ 0xC0_0D5);
        let account_bytes = Some(prng.between(2 << 20, 6 << 20) as usize);
        let run = if setup.seed.is_multiple_of(CLUSTER_PART) { on_a_cluster } else { on_one_node };
        run(setup, account_bytes, &mut prng)
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(if all.is_long() { &[SLOWED, CUT][..] } else { &[SLOWED] })
    }
}

fn on_one_node(setup: &Setup<Crowds>, account_bytes: Option<usize>, prng: &mut Prng) -> Outcome {
    let mut run = scenario::Run::with_databases(&scenario::Setup { cores: setup.cores, ..scenario::Setup::of(setup.seed, None) });
    run.account_bytes = account_bytes;
    if let Some(life) = run.boot_surely()
        && let Err(why) = serve(&run.world, &[Node { machine: run.node, plan: life.plan }], setup, prng, &mut run.outcome)
    {
        run.fail(why);
    }
    Outcome { commands: run.outcome.commands, ..run.finish() }
}

fn on_a_cluster(setup: &Setup<Crowds>, account_bytes: Option<usize>, prng: &mut Prng) -> Outcome {
    let calm = cluster::Setup { commands: 0, ..setup.with_faults(FaultSet::NONE) };
    // With four nodes, each group has a node that holds no replica of it.
    let mut run = cluster::Run::of_shape(&calm, Shape::of(if prng.one_in(4) { 4 } else { 3 }));
    run.account_bytes = account_bytes;
    run.add_groups_at_real_pace(setup.seed);
    run.late.is_over.store(true, Ordering::Relaxed);
    run.go(cluster::Run::await_version, |run| {
        let running = run.nodes.iter().filter_map(|node| Some(Node { machine: node.machine, plan: node.life.as_ref()?.plan.clone() }));
        serve(&run.world, &running.collect::<Vec<_>>(), setup, prng, &mut run.outcome)
    });
    Outcome { commands: run.outcome.commands, ..run.finish() }
}

fn total(nodes: &[Node], metric: &str) -> u64 {
    nodes.iter().map(|node| node.total(metric) as u64).sum()
}

/// Waits until the database serves and its leaders stay. Returns the sum of all Raft terms.
fn prepare(world: &World, nodes: &[Node], is_spread: bool) -> Checked<u64> {
    let (first, command) = (nodes[0].machine, if is_spread { "database spread 0" } else { "del blob" });
    let ask = move |io| async move { Connection::open(&io, first, Port::Redis).await?.ask(command, None).await };
    let reply = run_client(world, STUCK, ask).ok_or(format!("`{command}` got no reply"))??;
    if reply.starts_with(b"-") {
        return Err(format!("`{command}` got `{}`", shown(&reply)));
    }
    world.run_for(PUBLISHED);
    let (mut terms, until) = (0, world.now().plus(STUCK));
    while terms != total(nodes, "partition_terms") && world.now() < until {
        terms = total(nodes, "partition_terms");
        world.run_for(SETTLED);
    }
    Ok(terms)
}

/// Runs a crowd until it has left.
fn serve(world: &World, nodes: &[Node], setup: &Setup<Crowds>, prng: &mut Prng, outcome: &mut Outcome) -> Checked {
    let is_spread = !prng.one_in(3);
    let terms = prepare(world, nodes, is_spread)?;
    let draw = |(habit, least, most)| (habit, (prng.between(least, most + 1) * setup.commands).div_ceil(Crowds::COMMANDS));
    let habits: Vec<(Habit, u64)> = CLIENTS.into_iter().map(draw).filter(|(habit, _)| setup.faults.0[*habit as usize]).collect();
    let clients = habits.iter().map(|(_, count)| count).sum();
    outcome.timeline.push(format!("at {:.1} s, spread: {is_spread}, clients: {habits:?}", world.now().0 as f64 / 1e9));

    let network = Faults { window_bytes: (32 * 1024) << prng.below(4), chunk_one_in: prng.below(2) * 8, ..Faults::default() };
    nodes.iter().for_each(|node| world.faults(node.machine, |faults| *faults = network.clone()));
    let (io, heap) = (world.spawn_core(world.add_machine(network), 0, &Wakers::new(1)), HeapLedger::open());
    let mut machines: Vec<_> = nodes.iter().map(|node| node.machine).collect();
    machines.rotate_left(prng.below(nodes.len() as u64) as usize);
    let crowd = Crowd::start(&io, machines, habits, prng.fork());
    // Each step of a client has a time limit, which ends the run before this one.
    world.run_until(100 * STUCK, || crowd.present.get() == 0 || !crowd.failures.borrow().is_empty());
    let failure = crowd.failures.borrow().first().cloned();
    if failure.is_none() {
        world.run_for(PUBLISHED);
    }

    (outcome.commands, outcome.acknowledged) = (crowd.answered.get(), crowd.acknowledged.get());
    outcome.counts.extend([(CROWD, clients), (HEAP, nodes.iter().map(|node| heap.of(node.machine.0).peak_bytes as u64 >> 10).sum())]);
    for (what, metric) in [(SLOWED, "clients_slowed_total"), (CUT, "connections_cut_total")] {
        outcome.faults.insert(what.to_owned(), total(nodes, metric));
    }
    outcome.timeline.extend(nodes.iter().flat_map(|node| node.describe(&heap)));
    if let Some(why) = failure.or_else(|| (crowd.present.get() > 0).then(|| "the crowd does not end".to_owned())) {
        return Err(why);
    }
    if total(nodes, "partition_terms") != terms {
        return Err("a group has elected a leader, though no node failed".to_owned());
    }
    nodes.iter().try_for_each(|node| node.check(world, &heap, clients as usize))
}
