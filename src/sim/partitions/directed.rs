//! A cluster for directed tests of strict namespaces: no fault happens unless the test causes it.

use crate::checks::final_look::Quiet;
use crate::cluster::air::Air;
use crate::cluster::shape::Shape;
use crate::cluster::{CLUSTER, COMPARED, FaultSet, Run, Setup, VNODES, address};
use crate::conflicts::create_namespace;
use crate::databases::{REDIS_PORT, Talk, lines};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_client::{Answer, ClientError, Data};
use ringkv_cluster::topology::Topology;
use ringkv_engine::EngineConfig;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Class, Io, SocketAddr, Task};
use ringkv_wire::command::{Command, Level, LevelsAsked};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const NAMESPACE: NamespaceId = 2;
const NO_FAULTS: FaultSet = FaultSet::NONE;
pub(super) const UNKNOWN: &str = "unknown whether the write takes effect";

pub(super) struct Directed {
    pub run: Run,
    /// The machine of the clients, and its core.
    clients: MachineId,
    io: Io,
}

/// A client that increments one key again and again.
#[derive(Default)]
pub(super) struct Counter {
    pub key: String,
    pub acknowledged: Cell<i64>,
    pub errors: RefCell<Vec<String>>,
    answered_at: Cell<Mono>,
    longest_gap: Cell<Duration>,
    pub is_stopped: Cell<bool>,
}

impl Counter {
    /// The longest time without an acknowledged write.
    pub(super) fn longest_gap(&self, now: Mono) -> Duration {
        self.longest_gap.get().max(now.since(self.answered_at.get()))
    }
}

/// Enough keys that each partition has one.
pub(super) fn keys() -> Vec<String> {
    (0..24).map(|number| format!("k{number}")).collect()
}

async fn call(quiet: &mut Quiet, words: &[String]) -> Result<Data, String> {
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    match quiet.ask(NAMESPACE, Command::NamespaceCall { words: words.into() }).await? {
        Ok(Answer::Called(called)) => called.data().map_err(|error: ClientError| error.to_string()),
        Ok(other) => Err(format!("{other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

impl Directed {
    /// Five machines, of which the first `founders` run a cluster with a strict namespace.
    pub(super) fn new(founders: usize, cores: u16) -> Directed {
        Directed::with_bug(1, founders, cores, None::<()>)
    }

    pub(super) fn with_bug<B: Copy + 'static>(seed: u64, founders: usize, cores: u16, planted: Option<B>) -> Directed {
        Directed::with_namespace(Directed::found(seed, founders, cores, planted))
    }

    /// Six nodes of one core in three racks. They have gossip, so the cluster's version rises.
    pub(super) fn in_racks() -> Directed {
        Directed::in_racks_with(1, 0)
    }

    /// The same with more cores, and with machines that can join.
    pub(super) fn in_racks_with(cores: u16, spares: usize) -> Directed {
        let setup = Setup { cores: Some(cores), faults: NO_FAULTS, ..Setup::of(1, None) };
        let mut run = Run::of_shape(&setup, Shape { founders: Some(6 + spares), racks: Some(3) });
        run.founding = Topology::found(CLUSTER, VNODES, run.specs[..6].to_vec()).unwrap();
        Directed::with_namespace(Directed::start(run))
    }

    fn with_namespace(mut run: Run) -> Directed {
        let (founders, cores) = (run.founding.nodes().len(), run.specs[0].cores);
        create_namespace(&mut run, "strict", RF_DEFAULT).unwrap();
        let cluster = Directed::of(run);
        cluster.await_that("each core leads a partition", |it| (0..founders).all(|node| it.leading(node) == u64::from(cores)));
        cluster.pass(2);
        cluster
    }

    /// Three nodes of one core that gossip, so that they can admit another one.
    pub(super) fn joinable() -> Directed {
        let mut run = Directed::plan(1, 3, 1);
        run.air = Some(Air::draw(&run.world, &mut run.prng, false));
        Directed::with_namespace(Directed::start(run))
    }

    /// Three nodes of one core, without the namespace. Nothing has been written.
    pub(super) fn unused() -> Directed {
        Directed::of(Directed::found(1, 3, 1, None::<()>))
    }

    fn found<B: Copy + 'static>(seed: u64, founders: usize, cores: u16, planted: Option<B>) -> Run {
        let run = Directed::plan(seed, founders, cores);
        run.world.plant(planted);
        Directed::start(run)
    }

    fn plan(seed: u64, founders: usize, cores: u16) -> Run {
        let mut run = Run::of_shape(&Setup { cores: Some(cores), faults: NO_FAULTS, ..Setup::of(seed, None) }, Shape::of(5));
        run.founding = Topology::found(CLUSTER, VNODES, run.specs[..founders].to_vec()).unwrap();
        run.air = None;
        run
    }

    fn start(mut run: Run) -> Run {
        run.add_groups(1);
        run.databases = run.memory_bytes.map(|bytes| EngineConfig::new(0, bytes, 1)).or(run.databases.take());
        run.carry_gossip();
        run.late.is_over.store(true, Ordering::Relaxed);
        (0..run.founding.nodes().len()).for_each(|node| run.start(node));
        run
    }

    fn of(run: Run) -> Directed {
        run.world.run_for(COMPARED);
        let clients = run.world.add_machine(Faults::default());
        let io = run.world.spawn_core(clients, 0, &Wakers::new(1));
        Directed { run, clients, io }
    }

    /// Three nodes of one core, with database 0 spread.
    pub(super) fn spread() -> Directed {
        Directed::new(3, 1).with_spread_database()
    }

    /// The same with the memory of small real nodes.
    pub(super) fn roomy() -> Directed {
        let mut run = Directed::plan(1, 3, 1);
        run.memory_bytes = Some(64 << 20);
        Directed::with_namespace(Directed::start(run)).with_spread_database()
    }

    pub(super) fn with_spread_database(self) -> Directed {
        drop(self.send(0, lines(&["database spread 0"])));
        self.pass(5);
        self
    }

    /// The same without jitter. Requests that are sent together arrive together.
    pub(super) fn steady() -> Directed {
        Directed::spread().without_jitter()
    }

    pub(super) fn without_jitter(self) -> Directed {
        for machine in [self.clients, self.machine(0), self.machine(1), self.machine(2)] {
            self.run.world.faults(machine, |it| (it.sync_us, it.net_jitter_us, it.slow_one_in, it.pause_one_in) = (1_000, 0, 0, 0));
        }
        self
    }

    pub(super) fn redis_port(&self, node: usize) -> SocketAddr {
        SocketAddr::new(World::ip(self.machine(node)), REDIS_PORT)
    }

    pub(super) fn leading(&self, node: usize) -> u64 {
        self.run.figure(node, "partitions_leading")
    }

    pub(super) fn machine(&self, node: usize) -> MachineId {
        self.run.nodes[node].machine
    }

    pub(super) fn pass(&self, seconds: u64) {
        self.run.world.run_for(Duration::from_secs(seconds));
    }

    /// A figure, summed over all nodes.
    pub(super) fn total(&self, figure: &str) -> u64 {
        (0..self.run.nodes.len()).map(|node| self.run.figure(node, figure)).sum()
    }

    pub(super) fn await_that(&self, what: &str, holds: impl Fn(&Directed) -> bool) {
        let until = self.run.world.now().plus(Duration::from_secs(30));
        while !holds(self) {
            assert!(self.run.world.now() < until, "in vain waited until {what}");
            self.run.world.run_for(Duration::from_millis(20));
        }
    }

    /// Kills a node's process.
    pub(super) fn kill(&mut self, node: usize) {
        self.run.kill(node);
        self.run.world.run_for(Duration::from_millis(1));
    }

    /// Runs a conversation with a node to its end.
    fn talk<T: 'static>(&self, node: usize, talk: impl AsyncFnOnce(&mut Quiet) -> Result<T, String> + 'static) -> Result<T, String> {
        let node = address(self.machine(node));
        self.finish(60, &self.spawn(async move |io| talk(&mut Quiet::open(io, node).await?).await))
    }

    /// One command. `read`: its level; none is the namespace's.
    pub(super) fn call(&self, node: usize, read: Option<Level>, words: &[&str]) -> Result<Data, String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        self.talk(node, async move |quiet| {
            quiet.set_levels(LevelsAsked { read, write: None });
            call(quiet, &words).await
        })
    }

    /// Starts a task on the machine of the clients.
    pub(super) fn spawn<T: 'static>(&self, work: impl AsyncFnOnce(Io) -> T + 'static) -> Task<T> {
        let io = self.io.clone();
        let task = self.io.spawn(Class::Foreground, async move { work(io).await });
        self.run.world.wake(self.clients, 0);
        task
    }

    /// Starts a Redis client with a new connection to a node. `None`: the connection has failed or ended.
    pub(super) fn connect<T: 'static>(&self, node: usize, client: impl AsyncFnOnce(Talk, Io) -> Option<T> + 'static) -> Task<Option<T>> {
        let port = self.redis_port(node);
        self.spawn(async move |io| client(Talk::open(&io, port).await?, io).await)
    }

    /// Sends Redis commands over a new connection, and does not wait for their replies.
    pub(super) fn send(&self, node: usize, commands: Vec<Vec<String>>) -> Task<Option<Vec<Vec<String>>>> {
        self.connect(node, async move |talk, _| talk.ask(&commands).await)
    }

    /// Runs the world until the very moment at which a task ends. That must be within so many seconds.
    #[track_caller]
    pub(super) fn finish<T>(&self, seconds: u64, task: &Task<T>) -> T {
        self.run.world.run_until(Duration::from_secs(seconds), || task.is_done());
        task.take_result().expect("the task ends in time")
    }

    /// Waits for a client in the steps of `await_that`. The client must stay connected.
    #[track_caller]
    pub(super) fn await_client<T>(&self, client: &Task<Option<T>>) -> T {
        self.await_that("a client is done", |_| client.is_done());
        client.take_result().flatten().expect("the connection stays")
    }

    /// Sends a command, and does not wait for it.
    pub(super) fn begin_call(&self, node: usize, words: Vec<String>) -> Task<Result<Data, String>> {
        let node = address(self.machine(node));
        self.spawn(async move |io| call(&mut Quiet::open(io, node).await?, &words).await)
    }

    /// The answer to `ringkv cluster WORDS`.
    pub(super) fn order(&self, node: usize, words: &str) -> String {
        self.try_order(node, words).unwrap()
    }

    pub(super) fn try_order(&self, node: usize, words: &str) -> Result<String, String> {
        let words = words.to_owned();
        self.talk(node, async move |quiet| match quiet.ask(0, Command::Cluster { words: &words }).await? {
            Ok(Answer::Text(text)) => Ok(text),
            other => Err(format!("{other:?}")),
        })
    }

    /// Takes a snapshot of one node.
    pub(super) fn snapshot(&self, node: usize) {
        self.talk(node, async |quiet| quiet.ask(0, Command::Snapshot { name: "test" }).await).unwrap().unwrap();
    }

    /// Starts a client at a node. It pauses between two writes.
    pub(super) fn count(&self, node: usize, key: String, pause: Duration) -> Rc<Counter> {
        let counter = Rc::new(Counter { key, answered_at: self.run.world.now().into(), ..Counter::default() });
        let (io, node, ours) = (self.io.clone(), address(self.machine(node)), counter.clone());
        drop(self.io.spawn(Class::Foreground, async move {
            let mut quiet = Quiet::open(io.clone(), node).await.unwrap();
            let mut in_doubt = 0;
            while !ours.is_stopped.get() {
                match call(&mut quiet, &["incr".to_owned(), ours.key.clone()]).await {
                    // Any other number shows a write that was lost, or ran twice.
                    Ok(Data::Number(number)) if (1..=1 + in_doubt).contains(&(number - ours.acknowledged.get())) => {
                        in_doubt = 0;
                        ours.acknowledged.set(number);
                        ours.longest_gap.set(ours.longest_gap(io.now()));
                        ours.answered_at.set(io.now());
                    }
                    other => {
                        in_doubt += i64::from(other.as_ref().is_err_and(|error| error.contains(UNKNOWN)));
                        ours.errors.borrow_mut().push(format!("{other:?}"));
                    }
                }
                io.sleep(pause).await;
            }
        }));
        self.run.world.wake(self.clients, 0);
        counter
    }
}

impl Drop for Directed {
    fn drop(&mut self) {
        self.run.world.end();
    }
}
