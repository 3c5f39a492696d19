//! The clients' routing core against six nodes in three racks, with a plain namespace, a strict one and a spread database.
//!
//! Under each fault no request may fail, each register must be linearizable, and each increment must count once and in its order.

use super::directed::Directed;
use crate::clients::routed::Routed;
use crate::cluster::address;
use ringkv_client::router::Options;
use ringkv_client::{Answer, Call, Command, Condition, Level, LevelsAsked, Put, Routing, WriteOptions};
use ringkv_cluster::checks::linearize::{Did, Op, is_linearizable};
use ringkv_cluster::topology::words::join_words;
use ringkv_io::{Io, Task};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const KINDS: [Kind; 3] = [Kind::Plain, Kind::Strict, Kind::Database];
/// Registers in use at a time, and the operations after which new ones follow.
const REGISTERS: u64 = 24;
const GENERATION_OPS: u32 = 1000;
const COUNTERS: usize = 12;
/// The longest request to a partition when one node fails.
const FAILOVER_MAX: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Plain,
    Strict,
    Database,
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn call(kind: Kind, line: &str) -> Command<'_> {
    let words = line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into();
    if kind == Kind::Database { Command::Call(Call { database: 0, words }) } else { Command::NamespaceCall { words } }
}

struct Load {
    io: Io,
    client: Rc<Routed>,
    levels: Cell<LevelsAsked>,
    is_stopped: Cell<bool>,
    operations: Cell<u32>,
    histories: RefCell<BTreeMap<(Kind, String), Vec<Op>>>,
    /// By kind, and by whether it was a write.
    latencies: RefCell<BTreeMap<(Kind, bool), Vec<Duration>>>,
}

impl Load {
    async fn run(&self, kind: Kind, commands: Vec<Command<'_>>) -> Vec<Answer> {
        let (mut options, began, is_write) = (Options::default(), self.io.now(), commands[0].may_write());
        (options.namespace, options.levels) = (if kind == Kind::Strict { 2 } else { 1 }, self.levels.get());
        let results = self.client.run(options, commands).await;
        let took = self.io.now().since(began);
        self.latencies.borrow_mut().entry((kind, is_write)).or_default().push(took);
        let answers = results.iter().cloned().collect::<Result<_, _>>();
        answers.unwrap_or_else(|_| panic!("{kind:?}, write: {is_write}, after {took:?}: {results:?}"))
    }

    async fn register(&self, kind: Kind, name: String, written: Option<u32>) {
        let (began, key, value) = (self.io.now().0, name.as_bytes(), written.unwrap_or(0).to_string());
        let line = if written.is_some() { format!("set {name} {value}") } else { format!("get {name}") };
        let command = match (kind, written) {
            (Kind::Database, _) => call(kind, &line),
            (_, None) => Command::Get { key },
            _ => {
                Command::Put(Put { key, value: value.as_bytes(), ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() })
            }
        };
        let answer = self.run(kind, vec![command]).await.remove(0);
        let did = written.map_or_else(|| Did::Got(answer.to::<Option<u32>>().unwrap().unwrap_or(0)), Did::Put);
        self.histories.borrow_mut().entry((kind, name)).or_default().push(Op { began, ended: Some(self.io.now().0), did });
    }

    async fn use_registers(&self, kind: Kind, writes: bool) {
        while !self.is_stopped.get() {
            self.operations.update(|count| count + 1);
            let name = format!("r{}.{}", self.operations.get() / GENERATION_OPS, self.io.random_u64() % REGISTERS);
            self.register(kind, name, writes.then_some(self.operations.get())).await;
            self.io.sleep(ms(if kind == Kind::Plain { 8 } else { 25 })).await;
        }
    }

    /// Each pipeline adds 3 to one counter, partly in a transaction.
    async fn count(&self, kind: Kind) {
        let mut counts = [0_u64; COUNTERS];
        for at in (0..COUNTERS).cycle().take_while(|_| !self.is_stopped.get()) {
            let lines = [format!("incr c{at}"), format!("multi 2 incr c{at} 2 incr c{at}"), format!("get c{at}")];
            let [first, both, last] = self.run(kind, lines.iter().map(|line| call(kind, line)).collect()).await.try_into().unwrap();
            let count = counts[at];
            assert_eq!((first.to(), both.to(), last.to()), (Ok(count + 1), Ok((count + 2, count + 3)), Ok(count + 3)), "{kind:?} c{at}");
            counts[at] += 3;
            self.io.sleep(ms(20)).await;
        }
    }
}

struct Test {
    cluster: Directed,
    load: Rc<Load>,
    tasks: Vec<Task<()>>,
}

fn complete<T: 'static>(cluster: &Directed, work: impl AsyncFnOnce(Io) -> T + 'static) -> T {
    let task = cluster.spawn(work);
    cluster.await_that("a task ends", |_| task.is_done());
    task.take_result().unwrap()
}

impl Test {
    fn start(cores: u16) -> Test {
        let cluster = Directed::in_racks_with(cores, 1).with_spread_database();
        let seed = address(cluster.machine(0));
        let load = complete(&cluster, async move |io| {
            let client = Routed::connect(io.clone(), seed, Routing::default().with_rack("rack1")).await.unwrap();
            let (levels, is_stopped, operations, histories, latencies) = Default::default();
            Rc::new(Load { io, client, levels, is_stopped, operations, histories, latencies })
        });
        let mut tasks = Vec::new();
        for kind in KINDS {
            let [reader, writer, counter] = [(); 3].map(|()| load.clone());
            tasks.push(cluster.spawn(async move |_| reader.use_registers(kind, false).await));
            tasks.push(cluster.spawn(async move |_| writer.use_registers(kind, true).await));
            tasks.extend((kind != Kind::Plain).then(|| cluster.spawn(async move |_| counter.count(kind).await)));
        }
        cluster.pass(1);
        Test { cluster, load, tasks }
    }

    /// The p99 of plain gets since the last call.
    fn take_p99(&self) -> Duration {
        let mut all = self.load.latencies.borrow_mut().remove(&(Kind::Plain, false)).unwrap();
        all.sort();
        all[all.len() * 99 / 100]
    }

    fn assert_direct(&self, seconds: u64) {
        let before = self.load.client.counters();
        self.load.latencies.take();
        self.cluster.pass(seconds);
        let (after, fewest) = (self.load.client.counters(), self.load.latencies.borrow().values().map(Vec::len).min().unwrap() as u64);
        assert!((after.hops - before.hops) * 100 <= fewest && (after.hedges - before.hedges) * 50 <= fewest, "{before:?}, then {after:?}");
    }

    /// Stops the load, reads each register once more, and checks histories and latencies.
    fn judge(&self, failover_max: Duration) {
        self.load.is_stopped.set(true);
        self.cluster.await_that("the clients stop", |_| self.tasks.iter().all(Task::is_done));
        self.read_all();
        for (name, history) in &*self.load.histories.borrow() {
            assert!(is_linearizable(history), "{name:?}: {history:?}");
        }
        let longest: BTreeMap<_, _> = self.load.latencies.take().into_iter().map(|(what, all)| (what, all.into_iter().max())).collect();
        for (what, took) in &longest {
            let bound = match what {
                (Kind::Plain, false) => ms(100),
                (Kind::Plain, true) => ms(500),
                _ => failover_max,
            };
            assert!(*took <= Some(bound), "{longest:?}");
        }
    }

    fn read_all(&self) {
        let (load, names): (_, Vec<_>) = (self.load.clone(), self.load.histories.borrow().keys().cloned().collect());
        complete(&self.cluster, async move |_| {
            for (kind, name) in names {
                load.register(kind, name, None).await;
            }
        });
    }

    fn freeze(&self, node: usize, time: Duration) {
        self.cluster.run.world.freeze(self.cluster.machine(node), time);
    }
}

#[test]
#[ignore = "full tier"]
fn requests_reach_their_node_and_core_and_reads_at_one_stay_in_the_rack() {
    let test = Test::start(2);
    test.assert_direct(2);
    test.judge(FAILOVER_MAX);
    test.cluster.pass(1);
    let routed = |node| test.cluster.run.figure(node, "native_routed_total");
    let (before, hops) = ([0, 1, 2, 3, 4, 5].map(routed), test.load.client.counters().hops);
    test.load.levels.set(LevelsAsked::both(Level::One));
    test.read_all();
    test.cluster.pass(1);
    assert_eq!((0..6).filter(|node| routed(*node) > before[*node]).collect::<Vec<_>>(), [1, 4]);
    assert_eq!(test.load.client.counters().hops, hops);
}

#[test]
#[ignore = "full tier"]
fn a_frozen_node_and_a_killed_one_fail_no_request() {
    let mut test = Test::start(2);
    test.freeze(0, ms(2500));
    test.cluster.pass(5);
    test.cluster.kill(4);
    test.cluster.pass(2);
    test.judge(FAILOVER_MAX);
    assert!(test.load.client.counters().hedges > 0);
}

#[test]
#[ignore = "full tier"]
fn a_lost_rack_fails_no_request() {
    let mut test = Test::start(1);
    [1, 4].into_iter().for_each(|node| test.freeze(node, ms(2000)));
    test.cluster.pass(5);
    [0, 3].into_iter().for_each(|node| test.cluster.kill(node));
    test.cluster.pass(2);
    test.judge(2 * FAILOVER_MAX);
}

#[test]
#[ignore = "full tier"]
fn a_node_that_only_the_client_reaches_fails_no_request() {
    let test = Test::start(1);
    for other in [0, 1, 3, 4, 5].map(|node| test.cluster.machine(node)) {
        test.cluster.run.world.cut(test.cluster.machine(2), other);
        test.cluster.run.world.cut(other, test.cluster.machine(2));
    }
    test.cluster.pass(6);
    // The node answers pings, so an ordered pipeline waits for its refusal.
    test.judge(3 * FAILOVER_MAX);
}

#[test]
#[ignore = "full tier"]
fn a_node_that_stutters_hardly_moves_the_p99() {
    let test = Test::start(1);
    test.cluster.pass(2);
    let healthy = test.take_p99();
    for _ in 0..25 {
        test.freeze(2, ms(300));
        test.cluster.run.world.run_for(ms(600));
    }
    let stuttering = test.take_p99();
    assert!(stuttering <= 5 * healthy, "{healthy:?}, then {stuttering:?}");
    test.judge(FAILOVER_MAX);
}

#[test]
#[ignore = "full tier"]
fn a_client_follows_a_join() {
    let mut test = Test::start(1);
    test.cluster.run.start(6);
    test.cluster.pass(1);
    test.cluster.order(0, &join_words(&test.cluster.run.specs[6]));
    test.cluster.await_that("the new node gets requests", |it| it.run.figure(6, "native_routed_total") > 0);
    test.cluster.await_that("the moves end", |it| !it.order(0, "status").contains("moving"));
    test.cluster.pass(5);
    test.assert_direct(2);
    test.judge(FAILOVER_MAX);
}
