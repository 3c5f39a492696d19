//! `ringkv sim --strict`: the clusters and faults of `cluster`, with a strict namespace and its clients (`tellers`).
//!
//! After the faults every partition must find a leader, all histories must be linearizable, and all replicas must come to the same data.
//! Then every group must fall asleep, on exactly its owners.

#[cfg(test)]
pub(super) mod deadly_tests;
#[cfg(test)]
mod directed;
#[cfg(test)]
mod move_tests;
#[cfg(test)]
mod sick_tests;

use super::cluster::{self, COMPARED, FaultSet, Run, VNODES, address};
use super::cluster_run::few_switches;
use super::conflicts::{make, until_true};
use super::final_look::Quiet;
use super::seeds::{Kind, Outcome, Setup, Summary, Switch};
use super::tellers::{Books, Teller, judge_all, same_everywhere};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_cluster::coordinator::Planted;
use ringkv_config::SimRun;
use ringkv_io::Class;
use ringkv_io::sim::Faults;
use ringkv_io::wakers::Wakers;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const COPIES: &str = "partitions copied";
const ASLEEP_MAX: Duration = Duration::from_secs(30);

/// The groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partitions(FaultSet);

impl AsMut<FaultSet> for Partitions {
    fn as_mut(&mut self) -> &mut FaultSet {
        &mut self.0
    }
}

impl Kind for Partitions {
    type Planted = Planted;

    const FLAGS: &'static str = " --strict";
    const WHAT: &'static str = " of strict namespaces";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(COPIES, 0)];
    const PLANTED: &'static [Planted] = &[
        Planted::PartitionAcknowledgesEarly,
        Planted::PartitionIgnoresLease,
        Planted::NoteBesideKey,
        Planted::NoteDiesEarly,
        Planted::PartitionStampFalls,
        Planted::PartitionOwnClock,
        Planted::CopyKeepsDeleted,
    ];
    const FAULTS: Partitions = Partitions(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Partitions>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        planted.name()
    }

    fn run(&Setup { seed, cores, planted, commands, faults }: &Setup<Partitions>) -> Outcome {
        let (mut run, books) = (Run::new(&cluster::Setup { seed, cores, planted, commands, faults: faults.0 }), Rc::default());
        (run.replicas, run.has_groups) = (RF_DEFAULT, true);
        run.go(|run| begin(run, &books), |run| judge(run, &books));
        let Books { acknowledged, failures, .. } = books.take();
        run.outcome.acknowledged += acknowledged;
        failures.into_iter().take(5).for_each(|failure| run.fail(failure));
        run.finish()
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&["crash", "node cut off", "link cut one way"])
    }
}

fn begin(run: &mut Run, books: &Rc<RefCell<Books>>) -> Result<(), String> {
    let nodes: Vec<_> = run.nodes.iter().map(|node| address(node.machine)).collect();
    let first = nodes[0];
    run.converse(
        "making a namespace",
        move |io| async move { until_true(&io, async || make(&io, first, "strict", RF_DEFAULT).await).await },
    )?;
    run.world.run_for(COMPARED);
    let machine = run.world.add_machine(Faults { net_us: 20, net_jitter_us: 5, ..Faults::default() });
    let io = run.world.spawn_core(machine, 0, &Wakers::new(1));
    for _ in 0..run.prng.between(6, 12) {
        let (nodes, shared, books, prng) = (nodes.clone(), run.shared.clone(), books.clone(), run.prng.fork());
        drop(io.spawn(Class::Foreground, Teller { io: io.clone(), nodes, shared, books, prng }.run()));
    }
    Ok(())
}

fn judge(run: &mut Run, books: &Rc<RefCell<Books>>) -> Result<(), String> {
    let members = run.members().1;
    let (nodes, books): (Vec<_>, _) = (members.iter().map(|node| address(run.nodes[*node].machine)).collect(), books.clone());
    run.converse("the last look", move |io| async move {
        let mut connected = Vec::new();
        for node in nodes {
            connected.push(Quiet::open(io.clone(), node).await?);
        }
        judge_all(&io, &mut connected[0], &books).await?;
        until_true(&io, async || same_everywhere(&mut connected, &books).await).await
    })?;
    let total = |run: &Run, figure| members.iter().map(|node| run.figure(*node, figure)).sum::<u64>();
    let figures =
        |run: &Run| ["partitions", "partitions_leading", "partitions_leaderless", "partitions_awake"].map(|name| total(run, name));
    let (wanted, until) =
        ([members.len().min(RF_DEFAULT) as u64 * u64::from(VNODES), VNODES.into(), 0, 0], run.world.now().plus(ASLEEP_MAX));
    while figures(run) != wanted && run.world.now() < until {
        run.world.run_for(Duration::from_millis(250));
    }
    let copies = total(run, "partition_copies_total");
    run.outcome.counts.insert(COPIES, copies);
    let found = figures(run);
    if found == wanted {
        Ok(())
    } else {
        Err(format!("replicas, leaders, leaderless and awake ones at rest are {found:?}, not {wanted:?}"))
    }
}
