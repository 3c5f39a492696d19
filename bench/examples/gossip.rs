//! The figures of membership: many nodes on virtual time (`ringkv_sim::gossip`), one datagram of a hundred lost.
//!
//!   cargo run --profile sim -p bench --example gossip [NODES] [SEED]
//!
//! It prints lines of text, and ends with code 1 if a goal is missed. 1,000 nodes take a minute.
//!
//! Definitions. A *round* is one gossip interval. A *wrong suspicion* is one that arises in any node's table about a node that runs, is not
//! paused and not cut off, whether it is contradicted later or not; a *wrong death*, the same for a verdict. Wrong suspicions at 1 % loss
//! are far too rare to be met in a run, so their rate is computed from the protocol, and the formula is held against runs with loss so high
//! that they are met.

use ringkv::base::time::Mono;
use ringkv::cluster::gossip::member::State;
use ringkv::cluster::gossip::{Change, Counters, Timing};
use ringkv_sim::gossip::{Network, Start, World};
use std::process::ExitCode;
use std::time::Duration;

const LOST_PPM: u64 = 10_000;

/// What this process used of all CPUs, in seconds.
fn cpu_s() -> f64 {
    let text = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|word| word.parse::<f64>().ok()).unwrap_or(f64::NAN) / 1e9
}

fn rss_bytes() -> f64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|word| word.parse::<f64>().ok()).unwrap_or(f64::NAN) * 1024.0
}

/// Prints a figure and its goal; whether that is reached.
fn figure(name: &str, value: f64, goal: f64, unit: &str) -> bool {
    let reached = value <= goal;
    let value = if value > 0.0 && value < 0.001 { format!("{value:.1e}") } else { format!("{value:.3}") };
    println!("{} {name}: {value} {unit} (goal: at most {goal:.2})", if reached { "ok  " } else { "MISS" });
    reached
}

fn rounds(from: Mono, to: Mono) -> f64 {
    to.since(from).as_secs_f64() / Timing::default().gossip.as_secs_f64()
}

fn sum(world: &World, of: fn(&Counters) -> u64) -> u64 {
    world.running().map(|machine| of(world.gossip(machine).counters())).sum()
}

/// How fast an epoch, a goodbye and a newcomer get around: the worst of each, in rounds.
fn spread(world: &mut World, nodes: usize) -> bool {
    let goal = 2.0 * (nodes as f64).log2();
    let (mut epoch_worst, mut left_worst, mut joined_worst) = (0f64, 0f64, 0f64);
    for try_no in 1..=5 {
        let began = world.now();
        world.learn_topology(try_no * 7 % nodes, try_no as u64);
        world.run(Duration::from_secs(2));
        let heard = world.heard_of(try_no as u64);
        assert_eq!(heard.times, nodes as u64 - 1);
        epoch_worst = epoch_worst.max(rounds(began, heard.last));

        let (machine, node) = (nodes - try_no, (nodes - try_no) as u64 + 1);
        let began = world.now();
        world.leave(machine);
        world.run(Duration::from_secs(2));
        let left = world.seen(node, Change::Left);
        assert_eq!(left.times, nodes as u64 - 1);
        left_worst = left_worst.max(rounds(began, left.last));

        world.kill(machine);
        let began = world.now();
        world.start(machine, &Start::new(node), &[try_no]);
        world.run(Duration::from_secs(2));
        let back = world.seen(node, Change::Returned);
        assert_eq!((back.times, world.gossip(machine).live()), (nodes as u64 - 1, nodes - 1));
        joined_worst = joined_worst.max(rounds(began, back.last));
    }
    let epoch = figure("a topology epoch is known everywhere after", epoch_worst, goal, "rounds");
    let left = figure("a goodbye is known everywhere after", left_worst, goal, "rounds");
    epoch & left & figure("a newcomer is known everywhere after", joined_worst, goal, "rounds")
}

fn deaths(world: &mut World, nodes: usize, victims: usize) -> bool {
    let mut took = Vec::new();
    for victim in nodes / 2..nodes / 2 + victims {
        let began = world.now();
        world.kill(victim);
        world.run(Duration::from_secs(4));
        let died = world.seen(victim as u64 + 1, Change::Died);
        assert_eq!(world.believe(victim as u64 + 1, State::Dead), world.running().count());
        took.push(died.last.since(began).as_secs_f64());
    }
    took.sort_by(f64::total_cmp);
    println!("     {victims} deaths, each known to all after: median {:.2} s, worst {:.2} s", took[victims / 2], took[victims - 1]);
    figure("a death is known to all after, at worst", took[victims - 1], 2.0, "s")
}

/// What a probe fails with, by loss alone: four direct questions of two legs and nine relayed ones of four, all lost.
fn model(lost: f64) -> f64 {
    let arrives = 1.0 - lost;
    (1.0 - arrives.powi(2)).powi(4) * (1.0 - arrives.powi(4)).powi(9)
}

fn wrong_suspicions(seed: u64) -> bool {
    for percent in [20, 25, 30] {
        // Without doubt, which would make them rarer.
        let timing = Timing { doubt_max: 0, ..Timing::default() };
        let mut world = World::cluster(seed, 50, Network::losing(0), timing);
        let each = ((1.0 - (1.0 - f64::from(percent) / 100.0).sqrt()) * 1e6) as u64;
        (0..50).for_each(|machine| world.degrade(machine, each));
        let before = (sum(&world, |c| c.probes), sum(&world, |c| c.probes_failed));
        world.run(Duration::from_secs(120));
        let (probes, failed) = (sum(&world, |c| c.probes) - before.0, sum(&world, |c| c.probes_failed) - before.1);
        let expected = model(f64::from(percent) / 100.0) * probes as f64;
        println!(
            "     {percent} % loss: {failed} of {probes} probes failed, by the formula {expected:.0}; wrong deaths {}",
            world.wrong_deaths
        );
    }
    // Ten probes a second.
    figure("wrong suspicions in 10^4 node-hours at 1 % loss, by the formula", model(0.01) * 36_000.0 * 1e4, 1.0, "")
}

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1).map(|word| word.parse::<u64>());
    let (Ok(nodes), Ok(seed)) = (words.next().unwrap_or(Ok(1000)), words.next().unwrap_or(Ok(1))) else {
        eprintln!("usage: gossip [NODES] [SEED]");
        return ExitCode::from(2);
    };
    let nodes = nodes.clamp(30, 2000) as usize;
    let began = cpu_s();
    let mut world = World::cluster(seed, nodes, Network::losing(LOST_PPM), Timing::default());
    println!("     {nodes} nodes met after {:.1} s; {:.1} s of CPU", world.now().0 as f64 / 1e9 - 3.0, cpu_s() - began);

    let share = |world: &mut World| {
        let (before, span) = (cpu_s(), 20.0);
        world.run(Duration::from_secs_f64(span));
        (cpu_s() - before) / (nodes as f64 * span) * 100.0
    };
    // The rumours of so many newcomers take some 20 s to end.
    let mut good = figure("a node's share of a core just after all joined (the simulator's own work in it)", share(&mut world), 1.0, "%");
    let sent = (sum(&world, |c| c.datagrams_sent), sum(&world, |c| c.bytes_sent));
    good &= figure("a node's share of a core at rest", share(&mut world), 1.0, "%");
    let second = |now: u64, before: u64| (now - before) as f64 / nodes as f64 / 20.0;
    let (datagrams, bytes) = (second(sum(&world, |c| c.datagrams_sent), sent.0), second(sum(&world, |c| c.bytes_sent), sent.1));
    println!("     at rest a node sends {datagrams:.1} datagrams, {bytes:.0} bytes a second");
    let largest = world.running().map(|machine| world.gossip(machine).memory_bytes()).max().unwrap_or(0) as f64;
    let resident = rss_bytes() / nodes as f64;
    good &= figure("memory of a node, all that the process holds over the nodes", resident / 1048576.0, 4.0, "MiB");
    println!("     memory of a node as it counts itself: {:.2} MiB", largest / 1048576.0);

    let cpu_before = (cpu_s(), world.now());
    good &= spread(&mut world, nodes);
    good &= deaths(&mut world, nodes, 20);
    let share = (cpu_s() - cpu_before.0) / (nodes as f64 * world.now().since(cpu_before.1).as_secs_f64());
    good &= figure("a node's share of a core while a node joins, leaves or dies every second or so", share * 100.0, 1.0, "%");
    let hours = nodes as f64 * world.now().0 as f64 / 1e9 / 3600.0;
    println!("     {hours:.0} node-hours at 1 % loss: wrong suspicions {}, wrong deaths {}", world.wrong_suspicions, world.wrong_deaths);
    good &= world.wrong_suspicions == 0 && world.wrong_deaths == 0;
    good &= wrong_suspicions(seed);
    println!("     {:.0} s of CPU in all", cpu_s() - began);
    if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
