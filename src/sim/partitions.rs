//! `cargo sim --strict`: the clusters and faults of `cluster`, with a strict namespace and its clients (`tellers`).
//!
//! After the faults every partition must find a leader, all histories must be linearizable, and all replicas must come to the same data.
//! Then no node but its owners may keep a replica.

#[cfg(test)]
mod account_tests;
#[cfg(test)]
mod blocked_tests;
#[cfg(test)]
mod cold_tests;
#[cfg(test)]
mod cost_tests;
#[cfg(test)]
pub(super) mod deadly_tests;
#[cfg(test)]
mod delta_tests;
#[cfg(test)]
mod directed;
#[cfg(test)]
mod down_tests;
#[cfg(test)]
mod fetch_tests;
#[cfg(test)]
mod five_tests;
#[cfg(test)]
mod founding_tests;
#[cfg(test)]
mod hedge_tests;
#[cfg(test)]
mod horizon_tests;
#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod lock_tests;
#[cfg(test)]
mod move_tests;
#[cfg(test)]
mod native;
#[cfg(test)]
mod native_tests;
#[cfg(test)]
mod pipeline_tests;
#[cfg(test)]
mod planted_tests;
#[cfg(test)]
mod pubsub_tests;
#[cfg(test)]
mod readonly_tests;
#[cfg(test)]
mod router_tests;
#[cfg(test)]
mod sharing_tests;
#[cfg(test)]
mod sick_tests;
#[cfg(test)]
mod silent_tests;
#[cfg(test)]
mod spool_tests;
#[cfg(test)]
mod status_tests;
#[cfg(test)]
mod stream_tests;
#[cfg(test)]
mod streamed_tests;
#[cfg(test)]
mod stutter_tests;
#[cfg(test)]
mod sweep_tests;
#[cfg(test)]
mod turn_tests;

use super::cluster::{self, COMPARED, FaultSet, Run, address};
use super::conflicts::{create_namespace, until_true};
use super::seeds::{Kind, Outcome, Setup, Summary, Switch};
use crate::SimRun;
use crate::checks::final_look::Quiet;
use crate::clients::add_quick_core;
use crate::clients::tellers::{Books, Teller, judge_all, same_everywhere};
use crate::cluster::run::few_switches;
use crate::faults::ages::MINUTE_MS;
use crate::feed::{REPLAYED, Recorder};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_databases::Planted;
use ringkv_io::Class;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const REST_MAX: Duration = Duration::from_secs(30);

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
    const COUNTS: &'static [(&'static str, u64)] = &[(REPLAYED, 0)];
    const PLANTED: &'static [Planted] = &[Planted::LeaseIgnored, Planted::NoteIgnored];
    const FAULTS: Partitions = Partitions(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Partitions>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        super::replicated::FaultSet::name(planted)
    }

    fn run(setup @ &Setup { seed, cores, planted, faults, .. }: &Setup<Partitions>) -> Outcome {
        let cores = cores.or(Some(1 + u16::from(seed.is_multiple_of(4))));
        let (mut run, books) = (Run::new(&cluster::Setup { cores, ..setup.with_faults(faults.0) }), Rc::default());
        run.world.plant(planted);
        run.add_groups(seed);
        run.perhaps_begin_with_five();
        let feed = Recorder::of(setup);
        if !setup.has_feed() {
            run.let_time_pass(MINUTE_MS);
        }
        run.go(|run| begin(run, &books, &feed), |run| feed.finish(&run.world).and_then(|()| judge(run, &books)));
        let Books { acknowledged, failures, .. } = books.take();
        run.outcome.acknowledged += acknowledged;
        failures.into_iter().take(5).for_each(|failure| run.fail(failure));
        feed.replay(run.finish())
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&["crash", "node cut off", "link cut one way"])
    }
}

fn begin(run: &mut Run, books: &Rc<RefCell<Books>>, feed: &Rc<Recorder>) -> Result<(), String> {
    let nodes: Vec<_> = run.nodes.iter().map(|node| address(node.machine)).collect();
    create_namespace(run, "strict", RF_DEFAULT)?;
    run.world.run_for(COMPARED);
    feed.start_in_cluster(run)?;
    let (_, io) = add_quick_core(&run.world);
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
    run.compare_replicas()?;
    let total = |run: &Run, figure| members.iter().map(|node| run.figure(*node, figure)).sum::<u64>();
    let figures = |run: &Run| ["partitions", "partitions_leading", "partitions_leaderless"].map(|name| total(run, name));
    let known = run.operator.known();
    let [least, most] = [known.least_group_size(), known.largest_group_size()].map(|size| size.min(members.len()) as u64);
    let is_at_rest = |[held, led, leaderless]: [u64; 3]| (led * least..=led * most).contains(&held) && leaderless == 0;
    let until = run.world.now().plus(REST_MAX);
    while !is_at_rest(figures(run)) {
        if run.world.now() >= until {
            return Err(format!("replicas, leaders and leaderless replicas at rest are {:?}", figures(run)));
        }
        run.world.run_for(Duration::from_millis(250));
    }
    Ok(())
}
