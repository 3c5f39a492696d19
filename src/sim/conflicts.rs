//! `cargo sim --conflicts`: the clusters and faults of `cluster`, with clients of siblings, merged values, sets and counters (`writers`).
//!
//! Where no disk is lost and nothing moves, most clients write at ONE, so both sides of a partition take writes. After the faults all
//! replicas must come to the same bytes, and show what the ledger says. Then all keys are deleted, and nothing of them may be left.

use super::cluster::{self, COMPARED, FaultSet, Run, address};
use super::seeds::{Kind, Outcome, Setup, Summary, Switch};
use crate::SimRun;
use crate::checks::final_look::Quiet;
use crate::clients::writers::{Home, Key, Ledger, POLICIES, Writer, call, open_at, read};
use crate::cluster::run::few_switches;
use crate::faults::ages::MINUTE_MS;
use ringkv_client::{ClientError, Data};
use ringkv_cluster::coordinator::Planted;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::command::{Command, Level, LevelsAsked};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How long replicas at rest may take to agree or to tidy up, and how often they are asked.
const AT_REST_MAX: Duration = Duration::from_secs(50);
const AGAIN: Duration = Duration::from_millis(500);
const TIDIED: &str = "shares tidied";

/// The groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflicts(FaultSet);

impl AsMut<FaultSet> for Conflicts {
    fn as_mut(&mut self) -> &mut FaultSet {
        &mut self.0
    }
}

impl Kind for Conflicts {
    type Planted = Planted;

    const FLAGS: &'static str = " --conflicts";
    const WHAT: &'static str = " of conflicts";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(TIDIED, 0)];
    const PLANTED: &'static [Planted] = &[Planted::PlainVersionVectors, Planted::DotUsedTwice, Planted::RemoveTakesUnseen];
    const FAULTS: Conflicts = Conflicts(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Conflicts>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        planted.name()
    }

    fn run(setup @ &Setup { planted, faults, .. }: &Setup<Conflicts>) -> Outcome {
        let (mut run, ledger) = (Run::of_any_shape(&cluster::Setup { planted, ..setup.with_faults(faults.0) }), Rc::default());
        run.let_time_pass(MINUTE_MS);
        run.go(|run| begin(run, &ledger), |run| judge(run, &ledger).and_then(|()| run.await_rest().map(drop)));
        let Ledger { acknowledged, failures, .. } = ledger.take();
        run.outcome.acknowledged += acknowledged;
        failures.into_iter().take(5).for_each(|failure| run.fail(failure));
        run.finish()
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&["crash", "node cut off", "link cut one way"])
    }
}

fn begin(run: &mut Run, ledger: &Rc<RefCell<Ledger>>) -> Result<(), String> {
    let (nodes, replicas): (Vec<_>, _) = (run.nodes.iter().map(|node| address(node.machine)).collect(), run.replicas);
    for policy in POLICIES {
        create_namespace(run, policy, replicas)?;
    }
    run.world.run_for(COMPARED);
    let io = run.add_user();
    for number in 0..run.prng.between(5, 9) {
        let level = if run.setup.faults.moves || number % 3 == 2 { Level::Quorum } else { Level::One };
        let (nodes, shared, ledger, prng) = (nodes.clone(), run.shared.clone(), ledger.clone(), run.prng.fork());
        drop(io.spawn(Class::Foreground, Writer { io: io.clone(), nodes, shared, ledger, prng, level, home: None }.run()));
    }
    Ok(())
}

/// Makes a namespace through the first node, as soon as the cluster takes it.
pub(super) fn create_namespace(run: &mut Run, policy: &'static str, replicas: usize) -> Result<(), String> {
    let first = address(run.nodes[0].machine);
    run.converse("making a namespace", move |io| async move { until_true(&io, async || make(&io, first, policy, replicas).await).await })
}

pub(super) async fn make(io: &Io, first: SocketAddr, policy: &str, replicas: usize) -> Result<(), String> {
    let replicas = replicas.to_string();
    let words = ["create", &policy[..4], policy, "", "0", "sync", "none", "", &replicas].map(str::as_bytes);
    match Quiet::open(io.clone(), first).await?.ask(0, Command::Catalog { words: words[..].into() }).await? {
        Err(why) if !why.to_string().contains("of that name exists") => Err(why.to_string()),
        _ => Ok(()),
    }
}

pub(super) async fn until_true(io: &Io, mut look: impl AsyncFnMut() -> Result<(), String>) -> Result<(), String> {
    let until = io.now().plus(AT_REST_MAX);
    loop {
        match look().await {
            Err(_) if io.now() < until => io.sleep(AGAIN).await,
            last => return last,
        }
    }
}

/// What is looked at when the faults are over, in this order.
#[derive(Clone, Copy, Debug)]
enum Look {
    Agreement,
    Contents,
    Emptiness,
}

fn judge(run: &mut Run, ledger: &Rc<RefCell<Ledger>>) -> Result<(), String> {
    let members = run.members().1;
    let nodes: Vec<_> = members.iter().map(|node| (address(run.nodes[*node].machine), None)).collect();
    let tidied = members.iter().map(|node| run.figure(*node, "conflict_tidied_total")).sum();
    run.outcome.counts.insert(TIDIED, tidied);
    judge_nodes(run, &nodes, ledger)
}

/// The nodes agree, show what the ledger says, and keep nothing of the keys once those are deleted.
pub(super) fn judge_nodes(run: &mut Run, nodes: &[(SocketAddr, Option<Home>)], ledger: &Rc<RefCell<Ledger>>) -> Result<(), String> {
    for what in [Look::Agreement, Look::Contents, Look::Emptiness] {
        let (nodes, ledger) = (nodes.to_vec(), ledger.clone());
        run.converse(&format!("{what:?}"), move |io| async move {
            let (mut connected, mut keys) = (Vec::new(), ledger.borrow().keys());
            for (node, home) in nodes {
                connected.push(open_at(&io, node, home.as_ref()).await?);
            }
            until_true(&io, async || {
                let mut last = Ok(());
                for key in std::mem::take(&mut keys) {
                    if let Err(why) = look(what, &mut connected, key, &ledger).await {
                        last = Err(format!("{what:?} of {key:?}: {why}"));
                        keys.push(key);
                    }
                }
                last
            })
            .await
        })?;
    }
    Ok(())
}

async fn look(what: Look, nodes: &mut [Quiet], key: Key, ledger: &RefCell<Ledger>) -> Result<(), String> {
    if matches!(what, Look::Emptiness) {
        delete(&mut nodes[0], key, ledger).await.map_err(|why| why.to_string())?;
    }
    let mut facts = Vec::new();
    for node in nodes {
        node.set_levels(LevelsAsked::both(Level::One));
        match what {
            Look::Contents => {
                let shown = read(node, key).await.map_err(|why| why.to_string())?.1;
                ledger.borrow_mut().judge_at_rest(key, &shown);
            }
            Look::Agreement | Look::Emptiness => match call(node, "clock", key, &[]).await {
                // How many cells it has beside tombstones, and their hash.
                Ok(Data::Map(all)) => facts.push([all[1].1.clone(), all[4].1.clone()]),
                other => return Err(format!("{other:?}")),
            },
        }
    }
    let is_right = |fact: &[Data; 2]| *fact == facts[0] && (matches!(what, Look::Agreement) || fact[0] == Data::Number(0));
    if facts.iter().all(is_right) {
        Ok(())
    } else {
        Err(format!("the nodes have {:?} cells", facts.iter().map(|[cells, _]| cells).collect::<Vec<_>>()))
    }
}

/// Deletes what a key has. A write of unknown outcome may still come, but nothing that was deleted.
async fn delete(node: &mut Quiet, key: Key, ledger: &RefCell<Ledger>) -> Result<(), ClientError> {
    node.set_levels(LevelsAsked::both(Level::All));
    let shown = read(node, key).await?.1;
    ledger.borrow_mut().judge_at_rest(key, &shown);
    if !shown.is_empty() {
        while call(node, "del", key, &[]).await.is_err() {}
        ledger.borrow_mut().delete(key, &shown);
    }
    Ok(())
}
