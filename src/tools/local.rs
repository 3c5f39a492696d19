//! `ringkv local`: a cluster of processes on loopback, in one terminal. Each node is this program with the flags that an operator would
//! give it, one core each, without spinning; so what is shown here holds for nodes on machines of their own.

mod torture;

use ringkv_base::prng::Prng;
use ringkv_client::{Client, ClientConfig};
use ringkv_config::{Host, LocalRun, exit};
use ringkv_io::SocketAddr;
use ringkv_io::host::{self, Nudge, PortsWait};
use ringkv_wire::command::{Level, LevelsAsked};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use torture::Torture;

/// From one node's ports to the next one's.
const PORT_STEP: u16 = 100;
const SENTINEL_ABOVE: u16 = 77;
const SLOTS_ABOVE: u16 = 78;
const REDIS_ABOVE: u16 = 79;
const ADMIN_ABOVE: u16 = 80;
const GOSSIP_ABOVE: u16 = 90;
/// Memory of each node, where the machine has it.
const MEMORY_MIB_MAX: u64 = 512;
const MEMORY_MIB_MIN: u64 = 64;
/// How often torture says how it goes.
const LINE_EVERY: Duration = Duration::from_millis(200);
/// How long a node may take to its ready line, and to its end.
const READY_MAX: Duration = Duration::from_secs(60);
const END_MAX: Duration = Duration::from_secs(15);

/// A node that runs.
struct Node {
    id: u16,
    child: Child,
}

/// What a node's standard output told.
enum News {
    Ready { node: u16, line: String },
    Ended { node: u16 },
}

/// Where lines go.
#[derive(Clone, Copy, Debug)]
pub struct Screen {
    /// A line on standard output that stays.
    pub say: fn(&str),
    /// A line there that takes the place of the one shown before.
    pub show: fn(&str),
    /// A line on standard error.
    pub warn: fn(&str),
}

/// Where the nodes are and what they are given.
struct Plan<'a> {
    run: &'a LocalRun,
    host: &'a Host,
    program: std::path::PathBuf,
    founders: String,
    /// Redis ports that other programs have. Nodes run without them, too.
    taken: Vec<u16>,
}

impl Plan<'_> {
    fn port(&self, node: u16) -> u16 {
        self.run.port + PORT_STEP * (node - 1)
    }

    /// Finds the Redis ports that stay in use. Those of nodes that were just killed become free in a moment. False: a signal has come.
    fn await_redis_ports(&mut self, warn: fn(&str)) -> bool {
        let all: Vec<_> =
            (1..=self.run.nodes).map(|node| Some(SocketAddr::from(([127, 0, 0, 1], self.port(node) + REDIS_ABOVE)))).collect();
        if host::await_ports(&all, None, None) == PortsWait::Ended {
            return false;
        }
        for (node, address) in (1..).zip(all.into_iter().flatten()).filter(|(_, address)| !host::is_port_free(*address)) {
            warn(&format!("port {} is in use, so node {node} serves no Redis clients; --port moves all ports", address.port()));
            self.taken.push(address.port());
        }
        for (above, clients) in [(SLOTS_ABOVE, "Redis Cluster"), (SENTINEL_ABOVE, "Sentinel")] {
            for port in (1..=self.run.nodes).map(|node| self.port(node) + above).collect::<Vec<_>>() {
                match host::await_ports(&[Some(SocketAddr::from(([127, 0, 0, 1], port)))], None, None) {
                    PortsWait::Free => {}
                    PortsWait::Ended => return false,
                    PortsWait::InUse(_) => {
                        warn(&format!("port {port} is in use, so its node serves no clients of {clients}; --port moves all ports"));
                        self.taken.push(port);
                    }
                }
            }
        }
        true
    }

    fn data(&self, node: u16) -> std::path::PathBuf {
        self.run.dir.join(format!("node{node}"))
    }

    fn command(&self, node: u16) -> Command {
        let port = self.port(node);
        let cpu = self.host.cpus[usize::from(node - 1) % self.host.cpus.len()];
        let share_mib = (self.host.memory_bytes >> 20) / 4 / u64::from(self.run.nodes);
        let memory_mib = share_mib.clamp(MEMORY_MIB_MIN, MEMORY_MIB_MAX);
        let mut command = Command::new(&self.program);
        command.arg("--data").arg(self.data(node)).args(["--port", &port.to_string(), "--admin-port", &(port + ADMIN_ABOVE).to_string()]);
        let redis = port + REDIS_ABOVE;
        command.args(["--redis-port", &if self.taken.contains(&redis) { "off".to_owned() } else { redis.to_string() }]);
        if !self.taken.contains(&(port + SLOTS_ABOVE)) {
            command.args(["--redis-cluster-port", &(port + SLOTS_ABOVE).to_string()]);
        }
        if !self.taken.contains(&(port + SENTINEL_ABOVE)) && !self.taken.contains(&redis) {
            command.args(["--sentinel-port", &(port + SENTINEL_ABOVE).to_string()]);
        }
        command.args(["--cores", &cpu.to_string(), "--spin-us", "0", "--quiet", "--memory", &format!("{memory_mib}MiB")]);
        if let Some(dir) = &self.run.tls_dir {
            command.arg("--tls-dir").arg(dir);
        }
        if self.run.nodes > 1 {
            command.args(["--node-id", &node.to_string(), "--founders", &self.founders]);
            command.args(["--gossip-port", &(port + GOSSIP_ABOVE).to_string()]);
        }
        command.env(ringkv_base::drill::VARIABLE, "1").stdin(Stdio::null()).stdout(Stdio::piped());
        command
    }

    fn start(&self, node: u16, tell: &mpsc::Sender<News>) -> Result<Node, String> {
        let mut child = self.command(node).spawn().map_err(|error| format!("node {node} cannot be started: {error}"))?;
        let out = child.stdout.take().expect("asked for");
        let tell = tell.clone();
        let read = move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if line.starts_with("ready ") {
                    let _ = tell.send(News::Ready { node, line });
                }
            }
            let _ = tell.send(News::Ended { node });
        };
        host::spawn_thread("ringkv-local", read).map_err(|error| format!("a thread cannot be started: {error}"))?;
        Ok(Node { id: node, child })
    }
}

/// Runs until a signal, or until a node ends by itself; the exit code.
pub fn run(run: &LocalRun, host: &Host, screen: Screen) -> i32 {
    match try_run(run, host, screen) {
        Ok(()) => exit::CLEAN,
        Err(why) => {
            (screen.warn)(&why);
            exit::FAILED
        }
    }
}

fn try_run(run: &LocalRun, host: &Host, screen: Screen) -> Result<(), String> {
    if u32::from(run.port) + u32::from(PORT_STEP) * u32::from(run.nodes) > u32::from(u16::MAX) {
        return Err(format!("port {} leaves no room for {} nodes", run.port, run.nodes));
    }
    if let Some(node) = run.cut.or(run.heal) {
        return cut(run, node, screen);
    }
    let program = std::env::current_exe().map_err(|error| format!("this program cannot be found: {error}"))?;
    host::block_signals().map_err(|error| format!("signals: {error}"))?;
    host::create_dirs(&run.dir).map_err(|error| format!("{}: {error}", run.dir.display()))?;
    let founders: Vec<String> = (1..=run.nodes).map(|node| format!("{node}=127.0.0.1:{}", run.port + PORT_STEP * (node - 1))).collect();
    let mut plan = Plan { run, host, program, founders: founders.join(","), taken: Vec::new() };
    if !plan.await_redis_ports(screen.warn) {
        return Ok(());
    }
    let (tell, news) = mpsc::channel();
    let mut nodes = Vec::new();
    let outcome = start_all(&plan, &tell, &news, &mut nodes, screen.say).and_then(|()| match run.torture {
        true => torture_all(&plan, &tell, &news, &mut nodes, screen),
        false => wait(&news, &plan, screen.say),
    });
    end_all(&mut nodes);
    outcome
}

/// Cuts a node of the running cluster off, or ends that.
fn cut(run: &LocalRun, node: u16, screen: Screen) -> Result<(), String> {
    let address = format!("127.0.0.1:{}", run.port.saturating_add(PORT_STEP * (node - 1)));
    let config = ClientConfig {
        addresses: vec![address.clone()],
        single_connection: true,
        follow_ring: false,
        levels: LevelsAsked::both(Level::All),
        ..ClientConfig::default()
    };
    let mut client = Client::connect(config.clone()).map_err(|why| format!("no node of `ringkv local` answers at {address}: {why}"))?;
    let (word, done) = if run.cut.is_some() { ("cut", "is cut off from the others") } else { ("heal", "reaches the others again") };
    client.command(ringkv_wire::command::Command::Catalog { words: vec![word.as_bytes()].into() }).map_err(|why| why.to_string())?;
    // Nodes take a moment to notice. A read at ALL works through each of them when they have.
    let until = host::mono().plus(END_MAX);
    for other in client.server().nodes.iter().filter(|_| run.heal.is_some()) {
        let config = ClientConfig { addresses: vec![format!("{}:{}", other.host, other.port)], ..config.clone() };
        while host::mono() < until && Client::connect(config.clone()).is_ok_and(|mut client| client.get(b"").is_err()) {
            host::sleep(Duration::from_millis(50));
        }
    }
    (screen.say)(&format!("node {node} {done}"));
    Ok(())
}

fn start_all(
    plan: &Plan<'_>,
    tell: &mpsc::Sender<News>,
    news: &mpsc::Receiver<News>,
    nodes: &mut Vec<Node>,
    say: fn(&str),
) -> Result<(), String> {
    for node in 1..=plan.run.nodes {
        nodes.push(plan.start(node, tell)?);
    }
    let mut lines = vec![None; nodes.len()];
    let until = host::mono().plus(READY_MAX);
    while lines.iter().any(Option::is_none) {
        match news.recv_timeout(until.since(host::mono())) {
            Ok(News::Ready { node, line }) => lines[usize::from(node - 1)] = Some(line),
            Ok(News::Ended { node }) => return Err(format!("node {node} ended before it was ready")),
            Err(_) => return Err("not all nodes are ready after a minute".to_owned()),
        }
    }
    for (node, line) in nodes.iter().zip(lines.into_iter().flatten()) {
        // Scripts read this line, so it keeps its fields.
        let addresses = line.split(' ').skip(1).filter(|field| !field.starts_with("redis-cluster=")).collect::<Vec<_>>().join(" ");
        say(&format!("node {} pid={} {addresses} data={}", node.id, node.child.id(), plan.data(node.id).display()));
    }
    say("ready");
    Ok(())
}

/// Until a signal comes, or no node is left.
fn wait(news: &mpsc::Receiver<News>, plan: &Plan<'_>, say: fn(&str)) -> Result<(), String> {
    let mut ended = 0;
    while ended < plan.run.nodes {
        if host::wait_for_signal(Some(Duration::from_millis(100))).is_some() {
            return Ok(());
        }
        while let Ok(News::Ended { node }) = news.try_recv() {
            let command = plan.command(node);
            let words = std::iter::once(command.get_program()).chain(command.get_args());
            let line = words.map(|word| ringkv_config::in_shell(&word.to_string_lossy())).collect::<Vec<_>>().join(" ");
            say(&format!("node {node} has ended; the others go on. This starts it again: {line}"));
            ended += 1;
        }
    }
    Err("all nodes have ended".to_owned())
}

/// Loads the nodes and lets them fall one at a time, until a signal comes or the time is over.
fn torture_all(
    plan: &Plan<'_>,
    tell: &mpsc::Sender<News>,
    news: &mpsc::Receiver<News>,
    nodes: &mut [Node],
    screen: Screen,
) -> Result<(), String> {
    let addresses: Vec<String> = (1..=plan.run.nodes).map(|node| format!("127.0.0.1:{}", plan.port(node))).collect();
    let torture = Torture::start(&addresses).map_err(|error| format!("a thread cannot be started: {error}"))?;
    let mut prng = Prng::new(host::random_u64());
    let until = plan.run.seconds.map(|seconds| host::mono().plus(Duration::from_secs(seconds)));
    let mut is_over = || host::wait_for_signal(Some(LINE_EVERY)).is_some() || until.is_some_and(|until| host::mono() >= until);
    let line = |what: &str| (screen.show)(&format!("{} · {what}", torture.seen.line()));
    let calm = |what: &str, pause: Duration, is_over: &mut dyn FnMut() -> bool| {
        let end = host::mono().plus(pause);
        while host::mono() < end {
            if is_over() {
                return true;
            }
            line(what);
        }
        false
    };
    // One at a time: with three replicas a majority is always there.
    let outcome = loop {
        if calm("all nodes run", Duration::from_millis(prng.between(1_500, 3_000)), &mut is_over) {
            break Ok(());
        }
        let at = prng.below(nodes.len() as u64) as usize;
        let (id, pause) = (nodes[at].id, Duration::from_millis(prng.between(500, 3_000)));
        let ends = if prng.one_in(2) {
            let _ = host::nudge(nodes[at].child.id(), Nudge::Kill);
            let _ = nodes[at].child.wait();
            let ends = calm(&format!("node {id} is killed"), pause, &mut is_over);
            nodes[at] = plan.start(id, tell)?;
            ends || calm(&format!("node {id} starts"), Duration::from_secs(1), &mut is_over)
        } else {
            let _ = host::nudge(nodes[at].child.id(), Nudge::Pause);
            let ends = calm(&format!("node {id} is stopped"), pause, &mut is_over);
            let _ = host::nudge(nodes[at].child.id(), Nudge::Resume);
            ends
        };
        while news.try_recv().is_ok() {}
        if ends {
            break Ok(());
        }
    };
    // Whoever was started last is up before the last look.
    host::sleep(Duration::from_secs(2));
    let seen = torture.end();
    (screen.say)(&seen.line());
    match seen.is_clean() {
        true => outcome,
        false => Err("something acknowledged was lost, or something was shown that nobody wrote".to_owned()),
    }
}

/// Asks every node to end, and sees to it that it does.
fn end_all(nodes: &mut [Node]) {
    for node in nodes.iter() {
        // It may have ended already.
        let _ = host::nudge(node.child.id(), Nudge::Terminate);
    }
    let until = host::mono().plus(END_MAX);
    for node in nodes {
        while matches!(node.child.try_wait(), Ok(None)) && host::mono() < until {
            host::sleep(Duration::from_millis(10));
        }
        let _ = node.child.kill();
        let _ = node.child.wait();
    }
}
