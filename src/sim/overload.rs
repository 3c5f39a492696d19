//! `cargo sim --overload`: three nodes get several times the quorum requests that they can serve (rules O1, O2 and O4).
//!
//! Each look at the clock costs a node some time, so its CPU has a limit. A closed loop finds the highest rate. The seed draws the load
//! and its mix, the sizes of values, a slow replica, empty namespaces, and an account of 2 to 6 MiB. `--without` takes `slow`, `sizes` and
//! `namespaces`.
//!
//! - Every answer is right.
//! - If no replica is slow and all values are small, the answers in time are at least a quarter of the highest rate.
//! - Two seconds after the overload, all requests at a quarter of that rate are answered in time.
//! - The account and the heap stay within the bounds of `crowds`.

mod load;

use crate::SimRun;
use crate::checks::final_look::Quiet;
use crate::cluster::shape::Shape;
use crate::cluster::{self, FaultSet, Run, address};
use crate::crowds::memory::Node;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use load::{Load, Pace, Tally};
use ringkv_base::prng::Prng;
use ringkv_cluster::coordinator::admission::Planted;
use ringkv_cluster::repair::forget::FORGET_LAG_MS;
use ringkv_io::memory::ledger::HeapLedger;
use ringkv_io::sim::Faults;
use ringkv_wire::command::{Command, Durability};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// This finds a collapse. Most seeds reach about half: a refusal is dear here, and the short closed loop meets few merges.
const IN_TIME_SHARE_MIN: f64 = 0.25;
const RECOVERY: Duration = Duration::from_secs(2);
const SECOND: Duration = Duration::from_secs(1);
const REFUSED: &str = "request refused";
const SLOW_REPLICA: &str = "slow replica";
const LARGE_VALUES: &str = "large values";

/// What may come on top of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overload {
    slow: bool,
    sizes: bool,
    namespaces: bool,
}

impl Kind for Overload {
    type Planted = Planted;

    const FLAGS: &'static str = " --overload";
    const WHAT: &'static str = " with overload";
    const SEEDS: u64 = 40;
    /// The milliseconds of the overload.
    const COMMANDS: u64 = 2_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[];
    const PLANTED: &'static [Planted] = &[Planted::AdmitsAll];
    const FAULTS: Overload = Overload { slow: true, sizes: true, namespaces: true };
    const SWITCHES: &'static [Switch<Overload>] =
        &[("namespaces", |set| set.namespaces = false), ("sizes", |set| set.sizes = false), ("slow", |set| set.slow = false)];

    fn name(planted: Planted) -> &'static str {
        match planted {
            Planted::AdmitsAll => "admits_all",
        }
    }

    fn run(setup: &Setup<Overload>) -> Outcome {
        let mut prng = Prng::new(setup.seed ^ 0x0E21_0AD5);
        let calm = cluster::Setup { commands: 0, cores: setup.cores.or(Some(1)), ..setup.with_faults(FaultSet::NONE) };
        let mut run = Run::of_shape(&calm, Shape::of(3));
        run.late.is_over.store(true, Ordering::Relaxed);
        run.pace.lag_ms = FORGET_LAG_MS;
        run.world.plant(setup.planted);
        run.account_bytes = Some(prng.between(2 << 20, 6 << 20) as usize);
        run.go(Run::await_version, |run| overload(run, setup, &mut prng));
        Outcome { commands: run.outcome.commands, ..run.finish() }
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&[REFUSED, SLOW_REPLICA, LARGE_VALUES])
    }
}

fn make_namespaces(run: &mut Run, count: u64) -> Result<(), String> {
    let first = address(run.nodes[0].machine);
    run.converse("making namespaces", move |io| async move {
        let mut quiet = Quiet::open(io, first).await?;
        for name in (0..count).map(|number| format!("empty{number}")) {
            let create = Command::NamespaceCreate { name: &name, default_ttl_ms: 0, durability: Durability::Sync };
            quiet.ask(0, create).await?.map_err(|error| error.to_string())?;
        }
        Ok(())
    })
}

/// Makes one node slow in a way that the seed draws. It stays a member.
fn slow_down(faults: &mut Faults, prng: &mut Prng) {
    match prng.below(3) {
        0 => faults.pause_us_max *= 10,
        1 => (faults.read_us, faults.sync_us) = (50_000, 200_000),
        _ => (faults.net_us, faults.window_bytes) = (20_000, 16 * 1024),
    }
}

fn overload(run: &mut Run, setup: &Setup<Overload>, prng: &mut Prng) -> Result<(), String> {
    let (is_slow, is_large) = (prng.one_in(2) && setup.faults.slow, prng.one_in(2) && setup.faults.sizes);
    let (namespaces, times, large_bytes) = (prng.below(3) * 20, prng.between(2, 6) as f64, 4096 << prng.below(7));
    let running = run.nodes.iter().filter_map(|node| Some(Node { machine: node.machine, plan: node.life.as_ref()?.plan.clone() }));
    let (nodes, heap) = (Vec::from_iter(running), HeapLedger::open());
    make_namespaces(run, if setup.faults.namespaces { namespaces } else { 0 })?;
    let mut load = Load::new(Vec::from_iter(nodes.iter().map(|node| address(node.machine))), prng.fork());
    load.fill(&run.world)?;

    let busy = Faults { pause_one_in: 1, pause_us_max: prng.between(100, 300), ..Faults::default() };
    nodes.iter().for_each(|node| run.world.faults(node.machine, |faults| *faults = busy.clone()));
    let highest = load.offer(&run.world, Pace::Closed, SECOND / 2, None)?.rate();
    if is_slow {
        run.world.faults(nodes[2].machine, |faults| slow_down(faults, prng));
    }
    let during =
        load.offer(&run.world, Pace::Open(times * highest), Duration::from_millis(setup.commands), is_large.then_some(large_bytes));
    run.world.faults(nodes[2].machine, |faults| *faults = busy);
    run.world.run_for(RECOVERY);
    let (during, after) = (during?, load.offer(&run.world, Pace::Open(highest / 4.0), SECOND / 2, None)?);

    let outcome = &mut run.outcome;
    (outcome.commands, outcome.acknowledged) = (during.offered + after.offered, during.written + after.written);
    let happened = [(REFUSED, during.refused), (SLOW_REPLICA, is_slow.into()), (LARGE_VALUES, is_large.into())];
    outcome.faults.extend(happened.into_iter().filter(|(_, count)| *count > 0).map(|(what, count)| (what.to_owned(), count)));
    let sizes = is_large.then_some(large_bytes);
    outcome
        .timeline
        .push(format!("{highest:.0} a second; at {times} times that, slow: {is_slow}, large: {sizes:?}: {during:?}; then {after:?}"));
    outcome.timeline.extend(nodes.iter().flat_map(|node| node.describe(&heap)));
    nodes.iter().try_for_each(|node| node.check(&run.world, &heap, load::CONNECTIONS))?;
    judge(highest, (!is_slow && !is_large).then_some(&during), &after)
}

fn judge(highest: f64, during: Option<&Tally>, after: &Tally) -> Result<(), String> {
    if let Some(rate) = during.map(Tally::rate).filter(|rate| *rate < IN_TIME_SHARE_MIN * highest) {
        return Err(format!("the nodes can answer {highest:.0} requests a second, and answered {rate:.0} in time"));
    }
    if after.in_time < after.offered {
        return Err(format!("after the overload, only {} of {} requests were answered in time", after.in_time, after.offered));
    }
    Ok(())
}
