//! `cargo sim --clients`: programs on the routing core of the real clients, at a cluster and at a lone node in one world.
//!
//! - A drawn `program` gives the same results command by command at the lone node, and in pipelines at both, while nodes pause and
//!   idle connections are forgotten.
//! - Waits are cancelled, and no element is lost (`waits`).
//! - Strangers turn up, and no handle reads or writes another's data (`strangers`, rule T12).

mod program;
mod strangers;
mod waits;

use crate::SimRun;
use crate::clients::routed::Routed;
use crate::cluster::shape::Shape;
use crate::cluster::{self, FaultSet, address};
use crate::conflicts::until_true;
use crate::scenario;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use ringkv_base::prng::Prng;
use ringkv_client::router::Options;
use ringkv_client::{Answer, Command, Routing};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId};
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::call::TTL_COVERS_ALL;
use ringkv_wire::command::{MultiPut, PutItem, WriteOptions};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Each namespace is named after its first policy.
const POLICIES: [&str; 3] = ["newest", "crdt", "strict"];
const STEP_MAX: Duration = Duration::from_secs(600);
const BULK_MIB: usize = 16;
const PAUSED: &str = "node paused";

type Checked<T = ()> = Result<T, String>;

/// The groups of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applications {
    pauses: bool,
    cancels: bool,
    strangers: bool,
}

impl Kind for Applications {
    type Planted = !;

    const FLAGS: &'static str = " --clients";
    const WHAT: &'static str = " of clients";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_400;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[];
    const PLANTED: &'static [!] = &[];
    const FAULTS: Applications = Applications { pauses: true, cancels: true, strangers: true };
    const SWITCHES: &'static [Switch<Applications>] =
        &[("strangers", |set| set.strangers = false), ("cancels", |set| set.cancels = false), ("pauses", |set| set.pauses = false)];

    fn name(planted: !) -> &'static str {
        match planted {}
    }

    fn run(setup: &Setup<Applications>) -> Outcome {
        let mut stage = Stage::new(setup);
        if let Err(why) = stage.play(setup) {
            stage.run.fail(why);
        }
        Outcome { commands: stage.run.outcome.commands, ..stage.run.finish() }
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(&[PAUSED])
    }
}

/// A cluster, and the machine of the clients.
struct Stage {
    run: cluster::Run,
    clients: MachineId,
    io: Io,
    prng: Prng,
    pauses: bool,
}

/// A client, and its handle for each of `POLICIES`.
#[derive(Clone)]
struct Application {
    client: Rc<Routed>,
    handles: Vec<Options>,
}

impl Application {
    /// One request writes many large values, and one reads them.
    async fn move_bulk(&self) -> Checked {
        let (names, value) = (Vec::from_iter((0..BULK_MIB).map(|number| format!("{{bulk}}{number}"))), vec![7; 1 << 20]);
        let keys = Vec::from_iter(names.iter().map(String::as_bytes));
        let items = Vec::from_iter(keys.iter().map(|key| PutItem { key, value: &value, ttl_ms: 0 }));
        let ask = async |command| self.client.ask(self.handles[0], command).await.map_err(|why| why.to_string());
        ask(Command::MultiPut(MultiPut { items: items.into(), write: WriteOptions::default() })).await?;
        match ask(Command::MultiGet { keys: keys.into() }).await? {
            Answer::Values(found) if found.iter().flatten().filter(|(_, bytes)| *bytes == value).count() == BULK_MIB => Ok(()),
            _ => Err("values are missing".to_owned()),
        }
    }
}

impl Stage {
    fn new(setup: &Setup<Applications>) -> Stage {
        let mut prng = Prng::new(setup.seed ^ 0xA995);
        let mut run = cluster::Run::of_shape(&setup.with_faults(FaultSet::NONE), Shape::of(prng.between(3, 4) as usize));
        run.add_groups_at_real_pace(setup.seed);
        run.late.is_over.store(true, Ordering::Relaxed);
        let clients = run.world.add_machine(Faults::default());
        Stage { io: run.world.spawn_core(clients, 0, &Wakers::new(1)), run, clients, prng, pauses: false }
    }

    fn play(&mut self, setup: &Setup<Applications>) -> Checked {
        let calm = scenario::Setup { cores: setup.cores, ..scenario::Setup::of(setup.seed, None) };
        let mut lone = scenario::Run::with_databases_in(Some(&self.run.world), &calm);
        let _life = lone.boot_surely().ok_or("the lone node does not start")?;
        let has_bulk = setup.seed.is_multiple_of(4);
        self.run.memory_bytes = has_bulk.then_some((4 * BULK_MIB) << 20);
        self.run.carry_gossip();
        (0..self.run.nodes.len()).for_each(|node| self.run.start(node));
        let (alone, clustered) = (self.furnish(lone.address())?, self.furnish(self.seed())?);
        self.pauses = setup.faults.pauses;
        program::compare(self, &alone, &clustered, setup.commands)?;
        for application in [&alone, &clustered].into_iter().filter(|_| setup.faults.cancels) {
            let (client, prng) = (application.client.clone(), self.prng.fork());
            self.step("waits are cancelled", async move |io| waits::cancel(&io, &client, prng).await)?;
        }
        self.pauses = false;
        if has_bulk {
            let application = clustered.clone();
            self.step("a bulk of large values", async move |_| application.move_bulk().await)?;
        }
        if setup.faults.strangers { strangers::turn_up(self, (&alone, lone.address()), &clustered) } else { Ok(()) }
    }

    fn seed(&self) -> SocketAddr {
        address(self.run.nodes[0].machine)
    }

    /// Runs a task of the clients to its end. Pauses are too short for an election.
    fn step<T: 'static>(&mut self, what: &str, work: impl AsyncFnOnce(Io) -> Checked<T> + 'static) -> Checked<T> {
        self.run.note(what);
        let (io, world) = (self.io.clone(), self.run.world.clone());
        let (task, until) = (self.io.spawn(Class::Foreground, async move { work(io).await }), world.now().plus(STEP_MAX));
        world.wake(self.clients, 0);
        while !task.is_done() && world.now() < until {
            let pause = Duration::from_millis(self.prng.between(20, 80));
            if self.pauses {
                world.freeze(self.prng.pick(&self.run.nodes).expect("a cluster has nodes").machine, pause);
                self.run.happened(PAUSED);
            }
            world.run_for(pause + Duration::from_millis(self.prng.between(2, 20)));
        }
        task.take_result().unwrap_or(Err("it does not end".to_owned())).map_err(|why| format!("{what}: {why}"))
    }

    /// Makes the namespaces in a drawn order, with a new client.
    fn furnish(&mut self, seed: SocketAddr) -> Checked<Application> {
        let (mut names, stamps) = (POLICIES, !self.prng.one_in(4));
        names.rotate_left(self.prng.below(3) as usize);
        self.run.world.run_for(Duration::from_secs(2));
        self.step("namespaces are made", async move |io| {
            let client = Routed::connect(io.clone(), seed, Routing::default().with_stamps(stamps)).await.map_err(|why| why.to_string())?;
            for name in names {
                create(&io, &client, name, name).await?;
            }
            let mut handles = Vec::new();
            for name in POLICIES {
                handles.push(client.bind(name).await.map_err(|why| why.to_string())?);
            }
            Ok(Application { client, handles })
        })
    }
}

/// The namespace has a default time to live, which no run reaches.
async fn create(io: &Io, client: &Rc<Routed>, name: &str, policy: &str) -> Checked {
    let words = ["create", name, policy, "", "86400000", "sync", "none", "quorum", "3", TTL_COVERS_ALL].map(str::as_bytes);
    until_true(io, async || match client.ask(Options::default(), Command::Catalog { words: words[..].into() }).await {
        Err(why) if !why.to_string().contains("of that name exists") => Err(why.to_string()),
        _ => Ok(()),
    })
    .await
}
