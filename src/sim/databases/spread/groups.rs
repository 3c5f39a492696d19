//! `cargo sim --spread`: the clusters and faults of `cluster`, with databases that are spread over its nodes, and the clients of `spread`.
//!
//! Clients connect to any node. One that gets no answer, or hears that a group has no leader, connects anew. After the faults all keys must
//! come to rest, and no lock and no outbox row may stay.

use super::super::{ANSWERED, REDIS_PORT, Talk, lines};
use super::{Client, LARGE, ROLES, Shared, has_bulk};
use crate::SimRun;
use crate::clients::add_quick_core;
use crate::cluster::run::few_switches;
use crate::cluster::{self, FaultSet, Run};
use crate::feed::{REPLAYED, Recorder};
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use ringkv_base::prng::Prng;
use ringkv_io::sim::World;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_keyspace::leading::Planted;
use std::rc::Rc;
use std::time::Duration;

const CUTS: &str = "cuts checked";
const AGAIN: Duration = Duration::from_millis(100);
/// How long the last look may find things that are not at rest, or get no answer.
const REST_MAX: Duration = Duration::from_secs(50);

/// The groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Groups(FaultSet);

impl AsMut<FaultSet> for Groups {
    fn as_mut(&mut self) -> &mut FaultSet {
        &mut self.0
    }
}

impl Kind for Groups {
    type Planted = Planted;

    const FLAGS: &'static str = " --spread";
    const WHAT: &'static str = " of spread databases in a cluster";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(ANSWERED, 0), (CUTS, 0), (LARGE, 0), (REPLAYED, 0)];
    const PLANTED: &'static [Planted] =
        &[Planted::ServesUnsettled, Planted::KeepsLostLocks, Planted::CutsWithoutHold, Planted::ReadsOnUnlocked];
    const FAULTS: Groups = Groups(FaultSet::FAULTS);
    const SWITCHES: &'static [Switch<Groups>] = &few_switches();

    fn name(planted: Planted) -> &'static str {
        match planted {
            Planted::ServesUnsettled => "serves_unsettled",
            Planted::KeepsLostLocks => "keeps_lost_locks",
            Planted::CutsWithoutHold => "cuts_without_hold",
            Planted::ReadsOnUnlocked => "reads_on_unlocked",
            Planted::PinHidesHead => "pin_hides_head",
        }
    }

    fn run(setup @ &Setup { seed, cores, planted, faults, .. }: &Setup<Groups>) -> Outcome {
        let cores = cores.or(Some(1 + u16::from(seed.is_multiple_of(4))));
        let mut run = Run::new(&cluster::Setup { cores, ..setup.with_faults(faults.0) });
        run.world.plant(planted);
        run.add_groups(seed);
        run.perhaps_begin_with_five();
        let shared = Rc::new(Shared { is_in_cluster: true, has_bulk: has_bulk(seed), ..Shared::default() });
        let feed = Recorder::of(setup);
        run.go(|run| begin(run, &shared, &feed), |run| feed.finish(&run.world).and_then(|()| judge(run, &shared)));
        if let Some(what) = shared.wrong.take() {
            run.fail(what);
        }
        let answered = shared.history.borrow().answered() as u64;
        run.outcome.acknowledged += answered;
        run.outcome.counts.insert(ANSWERED, answered);
        run.outcome.counts.insert(CUTS, shared.cuts.get());
        run.outcome.counts.insert(LARGE, shared.bulk_writes.iter().map(|last| last.get()).sum());
        feed.replay(run.finish())
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&["crash", "link cut one way"])
    }
}

fn addresses(run: &Run, nodes: impl Iterator<Item = usize>) -> Vec<SocketAddr> {
    nodes.map(|node| SocketAddr::new(World::ip(run.nodes[node].machine), REDIS_PORT)).collect()
}

/// Repeats a conversation over new connections until it ends well, or finds a fault.
async fn insist(io: Io, nodes: Vec<SocketAddr>, shared: Rc<Shared>, talk: impl AsyncFn(&mut Client) -> Option<()>) -> Result<(), String> {
    let (mut prng, until) = (Prng::new(1), io.now().plus(REST_MAX));
    while io.now() < until && shared.wrong.borrow().is_none() {
        if let Some(mut client) = connect(&io, &nodes, &shared, &mut prng).await
            && talk(&mut client).await.is_some()
        {
            return Ok(());
        }
        io.sleep(AGAIN).await;
    }
    Err(shared.wrong.take().unwrap_or_else(|| format!("the databases do not come to rest: {}", shared.last_trouble.borrow())))
}

async fn connect(io: &Io, nodes: &[SocketAddr], shared: &Rc<Shared>, prng: &mut Prng) -> Option<Client> {
    let talk = io.within(Duration::from_secs(1), Talk::open(io, *prng.pick(nodes)?)).await??;
    Some(Client { talk, shared: shared.clone(), prng: prng.fork() })
}

fn begin(run: &mut Run, shared: &Rc<Shared>, feed: &Rc<Recorder>) -> Result<(), String> {
    let (founders, its) = (addresses(run, 0..run.founding.nodes().len()), shared.clone());
    let fill = async |client: &mut Client| {
        client.ask(&lines(&["flushall"])).await?;
        client.fill().await
    };
    run.converse("filling the databases", move |io| insist(io, founders, its, fill))?;
    feed.start_in_cluster(run)?;
    let (_, io) = add_quick_core(&run.world);
    for role in 0..ROLES {
        let (nodes, shared, counted, mut prng) = (addresses(run, 0..run.nodes.len()), shared.clone(), run.shared.clone(), run.prng.fork());
        let (io, mut client) = (io.clone(), None);
        drop(io.clone().spawn(Class::Foreground, async move {
            // A worker may wait for a job that no other passes on any more.
            let is_awaited = role >= super::JOBS;
            counted.at_work.update(|count| count + u32::from(is_awaited));
            while !counted.stop.get() {
                if client.is_none() {
                    client = connect(&io, &nodes, &shared, &mut prng).await;
                }
                if let Some(mut connected) = client.take()
                    && connected.play(role).await.is_some()
                {
                    counted.answered.update(|count| count + 1);
                    client = Some(connected);
                }
                if shared.wrong.borrow().is_some() {
                    counted.answered.set(u64::MAX / 2);
                    break;
                }
                io.sleep(if client.is_some() { Duration::from_micros(prng.below(counted.thought_us_max)) } else { AGAIN }).await;
            }
            counted.at_work.update(|count| count - u32::from(is_awaited));
        }));
    }
    Ok(())
}

fn judge(run: &mut Run, shared: &Rc<Shared>) -> Result<(), String> {
    let members = run.members().1;
    let (members, its) = (addresses(run, members.into_iter()), shared.clone());
    run.converse("the last look", move |io| insist(io, members, its, async |client: &mut Client| client.look_at_rest().await))
}
