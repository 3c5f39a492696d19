//! Each reason for which a node refuses requests, brought about on a simulated node: it comes first on the page, with what helps, it has a
//! metric, and an alert with the same remedy.

use super::figures::{Figures, History};
use super::simulated::{founding, join};
use ringkv_base::limits::{CORE_CONNECTIONS_MAX, FRAME_BYTES_MAX};
use ringkv_base::time::Mono;
use ringkv_control::Source;
use ringkv_control::overview::Trouble;
use ringkv_engine::EngineConfig;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Class, Io, Socket, SocketAddr};
use ringkv_peers::announce::Announcements;
use ringkv_runtime::mailbox;
use ringkv_runtime::plan::{Plan, RedisPlan, SlotsPlan};
use ringkv_runtime::refusals::{REASONS, Reason, Row};
use ringkv_runtime::stats::StatsRegistry;
use ringkv_shard::start;
use ringkv_wire::command::{
    CORE_ANY, Command, Condition, Durability, Hello, HelloWants, Level, LevelsAsked, List, MultiPut, PROTOCOL_VERSION, Put, PutItem,
    Request, WriteOptions,
};
use ringkv_wire::frame::{HEADER_BYTES, header};
use ringkv_wire::native::encode_request;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) const NATIVE: u16 = 7400;
pub(super) const REDIS: u16 = 7379;
pub(super) const SLOTS: u16 = 7478;
pub(super) const VNODES: u32 = 16;
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
pub(super) const ALERTS: &str = include_str!("../../scripts/alerts.yml");

/// A node, and a client on another machine.
struct Stage {
    world: World,
    node: MachineId,
    other: MachineId,
    client: Io,
    figures: Figures,
}

impl Stage {
    fn new(change: impl FnOnce(&mut Plan)) -> Stage {
        let world = World::new(7);
        let (node, other) = (world.add_machine(Faults::default()), world.add_machine(Faults::default()));
        let ready = Arc::new(AtomicBool::new(false));
        let mut plan = plan(World::ip(node), ready.clone());
        change(&mut plan);
        let plan = Arc::new(plan);
        let ends = mailbox::mesh(1).remove(0);
        let served = plan.clone();
        let life = world.start(node, 0, &Wakers::new(1), move |io| start::run(io, ends, served));
        world.run_until(PATIENCE, || ready.load(Ordering::Acquire));
        assert!(ready.load(Ordering::Acquire), "the node does not serve: {:?}", life.take_result());
        let client = world.spawn_core(other, 0, &Wakers::new(1));
        let figures = figures(plan);
        figures.turn(world.now());
        Stage { world, node, other, client, figures }
    }

    /// What a task of the client gives.
    fn run<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> T {
        let task = self.client.spawn(Class::Foreground, future);
        self.world.wake(self.other, 0);
        self.world.run_until(PATIENCE, || task.is_done());
        task.take_result().expect("it ends in time")
    }

    fn connect(&self, port: u16) -> Socket {
        let (io, address) = (self.client.clone(), SocketAddr::new(World::ip(self.node), port));
        self.run(async move { io.connect(address).await }).expect("the port is open")
    }

    /// What comes next; nothing: the connection ended.
    fn hear(&self, socket: &Socket) -> String {
        let (io, socket) = (self.client.clone(), socket.clone());
        let chunk = self.run(async move { io.receive_chunk(&socket).await });
        chunk.ok().flatten().map_or(String::new(), |chunk| String::from_utf8_lossy(&chunk).into_owned())
    }

    /// The same after something was sent.
    fn say(&self, socket: &Socket, bytes: Vec<u8>) -> String {
        let (io, sending) = (self.client.clone(), socket.clone());
        // A connection that has ended may still have something to say.
        drop(self.run(async move { io.send(&sending, bytes).await }));
        self.hear(socket)
    }

    /// The answer to the first write of a Redis client that is refused.
    fn write_until_refused(&self) -> String {
        let socket = self.connect(REDIS);
        let value = "x".repeat(8 * 1024);
        let mut answers = (0..4_000).map(|n| self.say(&socket, format!("set key:{n} {value}\r\n").into_bytes()));
        answers.find(|answer| !answer.starts_with("+OK")).expect("a write is refused")
    }

    /// The answer to the request that follows a hello.
    fn ask(&self, hello: Hello<'_>, levels: LevelsAsked, deadline_ms: u32) -> String {
        let socket = self.connect(NATIVE);
        let said = self.say(&socket, frame(LevelsAsked::default(), 0, Command::Hello(hello)));
        let put = Put { key: b"k", value: b"v", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        said + &self.say(&socket, frame(levels, deadline_ms, Command::Put(put)))
    }

    /// More is written than memory holds; then the disk gives nothing back.
    fn read_what_cannot_be_read(&self) -> String {
        let (socket, value) = (self.connect(REDIS), "x".repeat(8 * 1024));
        (0..500).for_each(|n| drop(self.say(&socket, format!("set key:{n} {value}\r\n").into_bytes())));
        // Merges end first. One that cannot read would stop the core.
        self.world.run_for(Duration::from_secs(1));
        self.world.faults(self.node, |faults| faults.read_error_one_in = 1);
        let mut answers = (0..500).map(|n| self.say(&socket, format!("strlen key:{n}\r\n").into_bytes()));
        answers.find(|answer| !answer.starts_with(':')).expect("some lie on the disk")
    }

    /// Begins two large requests whose ends never come: there is room for one, whose client is told so.
    fn begin_too_much(&self) -> String {
        let both = [FRAME_BYTES_MAX - 1, HEADER_BYTES].map(|sent| {
            let half = [&header(FRAME_BYTES_MAX, 17, 0, 2)[..], &vec![0; sent]].concat();
            let socket = self.connect(NATIVE);
            self.say(&socket, frame(LevelsAsked::default(), 0, Command::Hello(hello())));
            let (io, sending) = (self.client.clone(), socket.clone());
            self.run(async move { io.send(&sending, half).await }).expect("it is taken in");
            socket
        });
        self.hear(&both[0])
    }

    /// What the page shows first, after it has said that a cluster waits for its founders.
    fn first(&self) -> Option<Trouble> {
        self.world.run_for(Duration::from_millis(100));
        self.figures.overview_at(self.world.now()).troubles.into_iter().find(|trouble| !trouble.what.starts_with("The cluster waits"))
    }
}

pub(super) fn figures(plan: Arc<Plan>) -> Figures {
    Figures {
        native: plan.listen,
        bound: Default::default(),
        admin_login: Default::default(),
        // Not on the machine that runs this test.
        data: PathBuf::from("/no/such/folder"),
        memory_bytes: 1 << 20,
        since: Mono::default(),
        gossip: None,
        history: History::default(),
        plan,
    }
}

pub(super) fn plan(ip: ringkv_io::IpAddr, ready: Arc<AtomicBool>) -> Plan {
    let engine = EngineConfig {
        memtable_bytes: 128 * 1024,
        memtable_chunk_bytes: 4 * 1024,
        cache_bytes: 64 * 1024,
        wal_segment_bytes: 512 * 1024,
        wal_segments_max: 8,
        wal_pending_bytes_max: 512 * 1024,
        table_bytes_max: 256 * 1024,
        // These tests fill disks with values of one repeated byte.
        packs_databases: false,
        ..EngineConfig::new(0, 1 << 20, 7)
    };
    let slots = SlotsPlan { listen: Some(SocketAddr::new(ip, SLOTS)), ..SlotsPlan::default() };
    Plan {
        data: PathBuf::from("/data"),
        listen: SocketAddr::new(ip, NATIVE),
        announcements: Announcements::at(ip),
        cores: 1,
        vnodes: Some(VNODES),
        durability: Durability::Sync,
        secret: None,
        memory_bytes: 4 << 20,
        engine,
        registry: Arc::new(StatsRegistry::default()),
        cluster: None,
        redis: RedisPlan { listen: Some(SocketAddr::new(ip, REDIS)), slots, ..RedisPlan::off() },
        redis_port: 0.into(),
        publish_every: Duration::from_millis(8),
        port: 0.into(),
        stop: false.into(),
        warmed: 0.into(),
        drained: 0.into(),
        ready: Box::new(move |_| ready.store(true, Ordering::Release)),
        has_census: true,
        account_bytes: None,
        strict_memory: false,
    }
}

pub(super) fn hello() -> Hello<'static> {
    let wants = HelloWants::default();
    Hello { version_min: 1, version_max: PROTOCOL_VERSION, core: CORE_ANY, credential: b"", client_name: "test", wants }
}

pub(super) fn frame(levels: LevelsAsked, deadline_ms: u32, command: Command<'_>) -> Vec<u8> {
    let namespace = if command.row().has_keys { 1 } else { 0 };
    let mut out = Vec::new();
    encode_request(&mut out, 1, &Request { deadline_ms, namespace, levels, command });
    out
}

/// A node that refuses writes of Redis clients, what it says, and a part of what it is to say.
fn write_to(change: impl FnOnce(&mut Plan), part: &'static str) -> (Stage, String, &'static str) {
    let stage = Stage::new(change);
    let answer = stage.write_until_refused();
    (stage, answer, part)
}

/// A node that refuses something for this reason.
fn provoke(reason: Reason) -> Stage {
    let none = LevelsAsked::default();
    let (stage, answer, part) = match reason {
        Reason::Stopped => {
            let stage = Stage::new(|_| {});
            stage.world.faults(stage.node, |faults| faults.sync_error_one_in = 1);
            // The first write waits for the log that fails; later ones are refused.
            stage.write_until_refused();
            let answer = stage.write_until_refused();
            (stage, answer, "-MISCONF ")
        }
        Reason::DiskFull => {
            let stage = Stage::new(|_| {});
            stage.world.set_capacity(stage.node, stage.world.disk_bytes(stage.node) + (1 << 20));
            let answer = stage.write_until_refused();
            (stage, answer, "-OOM command not allowed: the disk is full")
        }
        Reason::Damaged => {
            let stage = Stage::new(|_| {});
            let answer = stage.read_what_cannot_be_read();
            (stage, answer, "-MISCONF ")
        }
        Reason::Maxmemory => {
            let settings = vec![("maxmemory".into(), "100000".into())];
            write_to(|plan| plan.redis.settings = settings, "-OOM command not allowed when used memory")
        }
        Reason::Overloaded => {
            let stage = Stage::new(|_| {});
            let answer = stage.begin_too_much();
            (stage, answer, "others wait")
        }
        Reason::Connections => {
            let stage = Stage::new(|_| {});
            let _crowd: Vec<Socket> = (0..CORE_CONNECTIONS_MAX).map(|_| stage.connect(NATIVE)).collect();
            let answer = stage.ask(hello(), none, 0);
            (stage, answer, "too many clients are connected")
        }
        Reason::NoPassword => write_to(|plan| plan.redis.is_protected = true, "-DENIED "),
        Reason::Credentials => {
            let stage = Stage::new(|plan| plan.secret = Some(b"secret".to_vec()));
            let answer = stage.ask(hello(), none, 0);
            (stage, answer, "the credential is wrong")
        }
        Reason::Protocol => {
            let stage = Stage::new(|_| {});
            let answer = stage.ask(Hello { version_min: u16::MAX, version_max: u16::MAX, ..hello() }, none, 0);
            (stage, answer, "no protocol version in common")
        }
        Reason::Replicas => {
            let stage = Stage::new(|_| {});
            let answer = stage.ask(hello(), LevelsAsked { read: None, write: Some(Level::Exactly(3)) }, 0);
            (stage, answer, "there is one replica")
        }
        Reason::NoLeader => write_to(|plan| drop(join(plan, 1, founding(3, 1, VNODES))), "-CLUSTERDOWN the cluster waits for its founders"),
        Reason::NoNamespace => {
            let stage = Stage::new(|_| {});
            let answer = stage.say(&stage.connect(SLOTS), b"get a\r\n".to_vec());
            (stage, answer, "-CLUSTERDOWN there is no strict namespace")
        }
        Reason::Late => {
            let stage = Stage::new(|_| {});
            stage.world.faults(stage.node, |faults| (faults.write_us, faults.sync_us) = (1_000_000, 1_000_000));
            let answer = stage.ask(hello(), none, 1);
            (stage, answer, "too slow")
        }
    };
    assert!(answer.contains(part), "{reason:?}: {answer}");
    stage
}

/// The lines of the alert for a reason.
fn alert(name: &str) -> Option<&'static str> {
    let metrics = [format!("ringkv_refused_total{{reason=\"{name}\"}}"), format!("(ringkv_{name})")];
    let is_of = |line: &str| line.trim().starts_with("expr:") && metrics.iter().any(|metric| line.contains(metric));
    ALERTS.split("- alert: ").skip(1).find(|alert| alert.lines().any(is_of))
}

fn check(row: &Row) {
    let stage = provoke(row.reason);
    let name = row.name;
    let Trouble { what, remedy } = stage.first().unwrap_or_else(|| panic!("{name}: nothing on the page"));
    // A node that stopped says itself why.
    let says = if row.reason == Reason::Stopped { "core 0 stopped acknowledging" } else { row.what };
    assert!(what.starts_with(says) && remedy.starts_with(row.remedy), "{name}: {what} {remedy}");
    let metrics = stage.figures.metrics();
    let counted = metrics.lines().find(|line| line.starts_with("ringkv_refused_total") && line.contains(&format!("reason=\"{name}\"")));
    assert!(counted.is_some_and(|line| !line.ends_with(" 0")), "{name}: {counted:?}");
    let alert = alert(name).unwrap_or_else(|| panic!("{name} has no alert"));
    assert!(alert.contains(row.remedy), "{name}: its alert has another remedy: {alert}");
    let refuses_writes = matches!(row.reason, Reason::Stopped | Reason::DiskFull | Reason::NoLeader);
    let health = stage.figures.health_at(stage.world.now(), None);
    assert_eq!(health.is_err(), refuses_writes, "{name}: {health:?}");
}

#[test]
fn whatever_is_refused_comes_first_on_the_page_and_has_a_metric_and_an_alert() {
    // Each says by itself what is wrong with it.
    let failed: Vec<&str> = REASONS.iter().filter(|row| std::panic::catch_unwind(|| check(row)).is_err()).map(|row| row.name).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn the_page_counts_few_keys_exactly_and_estimates_many() {
    let stage = Stage::new(|_| {});
    let socket = stage.connect(NATIVE);
    stage.say(&socket, frame(LevelsAsked::default(), 0, Command::Hello(hello())));
    let put = |numbers: std::ops::Range<u32>| {
        let names: Vec<String> = numbers.map(|number| format!("key-{number}")).collect();
        let items: Vec<PutItem<'_>> = names.iter().map(|name| PutItem { key: name.as_bytes(), value: b"v", ttl_ms: 0 }).collect();
        let command = Command::MultiPut(MultiPut { items: List::Borrowed(&items), write: WriteOptions::default() });
        stage.say(&socket, frame(LevelsAsked::default(), 0, command));
    };
    let shown = || {
        stage.world.run_for(Duration::from_secs(10));
        let page = stage.figures.overview_at(stage.world.now());
        let mut rows = page.tables.into_iter().flat_map(|table| table.rows);
        rows.find(|row| row[0].text == "default").expect("there is one")[2].text.clone()
    };
    put(0..1000);
    assert_eq!(shown(), "1,000");
    (1..20).for_each(|part| put(part * 1000..(part + 1) * 1000));
    let keys: f64 = shown().replace(',', "").parse().expect("a number");
    assert!((keys - 20_000.0).abs() < 2_000.0, "{keys}");
}

#[test]
fn what_is_refused_no_more_leaves_the_page_after_a_minute() {
    let stage = provoke(Reason::Protocol);
    for _ in 0..11 {
        stage.world.run_for(Duration::from_secs(5));
        stage.figures.turn(stage.world.now());
        assert!(stage.first().is_some());
    }
    for _ in 0..3 {
        stage.world.run_for(Duration::from_secs(5));
        stage.figures.turn(stage.world.now());
    }
    assert_eq!(stage.first(), None);
}
