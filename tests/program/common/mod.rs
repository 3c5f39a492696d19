//! Real nodes and clusters for tests. Each has its own folder and ports, so tests run side by side, as threads or as processes. Dropping a
//! node kills it. With `RINGKV_IO=epoll`, every node uses that driver unless its test names another.

pub mod cluster;
pub mod dialogue;
pub mod seccomp;
pub mod typed;

use ringkv::base::prng::Prng;
use ringkv::client::{Client, ClientConfig};
use ringkv::io::host::{self, Nudge};
use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The program under test.
pub const BINARY: &str = env!("CARGO_BIN_EXE_ringkv");
/// In the place of a program: the one under test, as if it were of the next version of all that a cluster keeps and says.
pub const NEXT_VERSION: &str = "next version";
/// Ends a wait that hangs. It is far above what a busy machine needs.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// The vnodes of a new folder. Moves, scans and backups take time for each vnode.
pub const VNODES: u32 = 64;
const MEMORY_FOLDER: &str = "/dev/shm";
/// Enough for the clusters of several tests.
const MEMORY_FREE_BYTES_MIN: u64 = 6 << 30;

/// A temporary folder, removed at the end.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new() -> Folder {
        Folder::below(env!("CARGO_TARGET_TMPDIR"))
    }

    /// A folder in memory if that has room, or else on disk. Clusters elect another leader when a busy disk hangs for a second.
    pub fn in_memory() -> Folder {
        let has_room = host::disk_room(Path::new(MEMORY_FOLDER)).is_ok_and(|(free, _)| free >= MEMORY_FREE_BYTES_MIN);
        if has_room { Folder::below(MEMORY_FOLDER) } else { Folder::new() }
    }

    fn below(parent: &str) -> Folder {
        // Every test makes a folder before it starts nodes, also through a shell or `ringkv local`. They inherit this.
        seccomp::never_yield();
        let parent = std::env::var_os("RINGKV_TEST_FOLDER").unwrap_or(parent.into());
        let path = Path::new(&parent).join(format!("ringkv-{:08x}", host::random_u64() as u32));
        std::fs::create_dir_all(&path).expect("a temporary folder can be made");
        Folder(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// A path in the folder, as an argument of a command.
    pub fn arg(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Where the node's data lies.
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// A file with this text.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        std::fs::write(&path, text).expect("a file can be written");
        path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A process that ended.
#[derive(Debug)]
pub struct Ended {
    pub code: i32,
    pub out: String,
    pub err: String,
}

/// A process whose streams are read all along; killed when dropped.
pub struct Process {
    child: Child,
    err: Arc<Mutex<String>>,
    readers: Vec<JoinHandle<()>>,
    lines: Mutex<mpsc::Receiver<String>>,
}

impl Process {
    pub fn spawn(command: &mut Command) -> Process {
        Process::adopt(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts"))
    }

    /// Takes over a child, and reads those of its streams that are piped.
    pub fn adopt(mut child: Child) -> Process {
        let (out, err) = (child.stdout.take(), child.stderr.take());
        let (tell, lines) = mpsc::channel();
        let said = Arc::new(Mutex::new(String::new()));
        let heard = said.clone();
        let out = std::thread::spawn(move || lines_of(out).for_each(|line| drop(tell.send(line))));
        let err = std::thread::spawn(move || {
            for line in lines_of(err) {
                let mut said = heard.lock().expect("nobody panics with it");
                said.push_str(&line);
                said.push('\n');
            }
        });
        Process { child, err: said, readers: vec![out, err], lines: Mutex::new(lines) }
    }

    /// Ends it with SIGTERM.
    pub fn stop(&mut self) -> Ended {
        host::nudge(self.child.id(), Nudge::Terminate).expect("it is our child");
        self.wait()
    }

    /// Waits for its end.
    pub fn wait(&mut self) -> Ended {
        let status = eventually(|| self.child.try_wait().expect("it is our child").ok_or_else(|| format!("it runs on: {}", self.said())));
        self.readers.drain(..).for_each(|reader| drop(reader.join()));
        let out: Vec<String> = self.lines.get_mut().expect("nobody locks it").try_iter().collect();
        Ended { code: status.code().unwrap_or(-1), out: out.join("\n"), err: self.said() }
    }

    fn said(&self) -> String {
        self.err.lock().expect("nobody panics with it").clone()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lines_of(stream: Option<impl Read>) -> impl Iterator<Item = String> {
    stream.into_iter().flat_map(|stream| BufReader::new(stream).lines().map_while(Result::ok))
}

fn command_of(program: &str) -> Command {
    let mut command = Command::new(if program == NEXT_VERSION { BINARY } else { program });
    command.envs((program == NEXT_VERSION).then_some(("RINGKV_NEXT_VERSION", "1")));
    command
}

/// Adds each default that `flags` do not name.
fn with_defaults<'a>(flags: &[&'a str], defaults: &[[&'a str; 2]]) -> Vec<&'a str> {
    defaults.iter().filter(|[flag, _]| !flags.contains(flag)).flatten().chain(flags).copied().collect()
}

/// Runs the binary with these words to its end.
pub fn run(args: &[&str]) -> Ended {
    run_program(BINARY, args)
}

/// The same of another build.
pub fn run_program(program: &str, args: &[&str]) -> Ended {
    Process::spawn(command_of(program).args(args)).wait()
}

/// A running node.
pub struct Node {
    process: Process,
    /// The folder of a `fresh` node. It is removed after the process has ended.
    _folder: Option<Folder>,
    /// The first line of its standard output.
    pub ready: String,
    pub native: SocketAddr,
    pub admin: SocketAddr,
    /// For Redis clients.
    pub redis: SocketAddr,
    /// For clients of Redis Cluster.
    pub slots: SocketAddr,
    pub memcached: SocketAddr,
    pub sentinel: SocketAddr,
}

impl Node {
    /// Starts a node on an empty folder of its own.
    pub fn fresh(flags: &[&str]) -> Node {
        let folder = Folder::new();
        let node = Node::start(&folder.data(), flags);
        Node { _folder: Some(folder), ..node }
    }

    /// Serves `data`, and waits until the node is ready.
    pub fn start(data: &Path, flags: &[&str]) -> Node {
        match Node::try_start(data, flags) {
            Ok(node) => node,
            Err(ended) => panic!("the node ended before it was ready: {ended:?}"),
        }
    }

    /// A node, or how it ended without becoming ready.
    pub fn try_start(data: &Path, flags: &[&str]) -> Result<Node, Ended> {
        Node::try_start_program(BINARY, data, flags)
    }

    /// The same of another build.
    pub fn try_start_program(program: &str, data: &Path, flags: &[&str]) -> Result<Node, Ended> {
        let mut process = Process::spawn(&mut Node::command(program, data, flags));
        match process.lines.get_mut().expect("nobody locks it").recv_timeout(PATIENCE) {
            Ok(ready) => {
                let [native, admin, redis, slots, sentinel, memcached] = addresses(&ready);
                Ok(Node { process, _folder: None, ready, native, admin, redis, slots, sentinel, memcached })
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(process.wait()),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("no ready line; it said: {}", process.said()),
        }
    }

    /// The command line of a small node with one core. `flags` override the defaults, and an empty value leaves its flag out.
    pub fn command(program: &str, data: &Path, flags: &[&str]) -> Command {
        let (core, io) = (one_core(), std::env::var("RINGKV_IO").unwrap_or_default());
        let vnodes = if data.join("LAYOUT").exists() { String::new() } else { VNODES.to_string() };
        let flags = with_defaults(flags, &[["--port", "0"], ["--admin-port", "0"], ["--redis-port", "0"], ["--io", &io]]);
        let mut flags = with_defaults(&flags, &[["--memory", "64MiB"], ["--cores", &core], ["--spin-us", "0"], ["--vnodes", &vnodes]]);
        while let Some(at) = flags.iter().position(|value| value.is_empty()) {
            flags.drain(at - 1..=at);
        }
        let mut command = command_of(program);
        command.arg("--data").arg(data).args(flags);
        command
    }

    /// Runs a command of the shell against the native port.
    pub fn run(&self, words: &[&str]) -> Ended {
        run(&[words, &["--port", &self.native.port().to_string()]].concat())
    }

    /// How clients of these tests connect.
    pub fn config(&self) -> ClientConfig {
        let addresses = vec![format!("127.0.0.1:{}", self.native.port())];
        ClientConfig { addresses, request_timeout: Duration::from_secs(20), follow_ring: false, ..ClientConfig::default() }
    }

    pub fn client(&self) -> Client {
        Client::connect(self.config()).expect("the node takes a client in")
    }

    /// A client of another namespace.
    pub fn client_of(&self, namespace: &str) -> Client {
        Client::connect(ClientConfig { namespace: namespace.to_owned(), ..self.config() }).expect("the node takes a client in")
    }

    /// A bare connection that waits at most `PATIENCE` for anything.
    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(("127.0.0.1", self.native.port())).expect("the port is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("a stream takes a timeout");
        stream.set_write_timeout(Some(PATIENCE)).expect("a stream takes a timeout");
        stream
    }

    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Ends it with SIGKILL.
    pub fn kill(mut self) {
        self.process.child.kill().expect("it is our child");
        self.process.wait();
    }

    /// How it ends by itself.
    pub fn ends(mut self) -> Ended {
        self.process.wait()
    }

    /// Ends it with SIGTERM.
    pub fn stop(mut self) -> Ended {
        self.process.stop()
    }

    /// Panics if the process ended.
    pub fn assert_alive(&mut self) {
        if let Some(status) = self.process.child.try_wait().expect("it is our child") {
            panic!("the node ended ({status}); it said: {}", self.process.said());
        }
    }

    /// What it said on standard error so far.
    pub fn said(&self) -> String {
        self.process.said()
    }

    /// Resident memory.
    pub fn rss_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("the node is alive");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("it has memory");
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a number of KiB") * 1024
    }

    /// A GET on the admin port: status and body.
    pub fn ask(&self, path: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.admin).expect("the admin port is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("a stream takes a timeout");
        write!(stream, "GET {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").expect("the admin port reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("the admin port answers in time");
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
        let status = head.split(' ').nth(1).and_then(|word| word.parse().ok()).expect("a status");
        (status, body.to_owned())
    }

    /// The sum of a metric over cores and labels; 0 where there is none. The node publishes about twice a second.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.ask("/metrics");
        let values = text.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }
}

/// The ports of a ready line, in the order of the fields of `Node`. One that is off is port 0.
fn addresses(line: &str) -> [SocketAddr; 6] {
    let find = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name)?.parse::<SocketAddr>().ok());
    match (find("native="), find("admin=")) {
        (Some(native), Some(admin)) => {
            let [redis, slots, sentinel, memcached] =
                ["redis=", "redis-cluster=", "sentinel=", "memcached="].map(|name| find(name).unwrap_or(SocketAddr::new(admin.ip(), 0)));
            [native, admin, redis, slots, sentinel, memcached]
        }
        _ => panic!("a ready line names the addresses: {line}"),
    }
}

/// Ports are drawn from here, below those that the kernel hands out by itself. A Redis Cluster also takes the port 10,000 higher.
const PORTS: Range<u64> = 11_000..22_000;

/// A port that no other test takes, also while nothing listens on it.
pub fn free_port() -> u16 {
    free_ports(1, &[0])[0]
}

/// So many ports, none twice; each has every port that lies `above` it free as well, for connections and datagrams: nobody else's now.
/// No other test draws them while this process lives.
pub fn free_ports(count: usize, above: &[u16]) -> Vec<u16> {
    let mut draw = Prng::new(host::random_u64());
    let mut ports = Vec::new();
    while ports.len() < count {
        let port = draw.between(PORTS.start, PORTS.end) as u16;
        if let Some(claims) = above.iter().map(|above| claim(port + above)).collect::<Option<Vec<_>>>() {
            ports.push(port);
            std::mem::forget(claims);
        }
    }
    ports
}

/// Claims a free port among the tests of this machine, with a name that the kernel gives to one socket at a time. The port itself stays
/// free, and a node can take it after each restart.
fn claim(port: u16) -> Option<UnixDatagram> {
    let name = UnixAddress::from_abstract_name(format!("ringkv-test-port-{port}")).expect("a short name");
    let claim = UnixDatagram::bind_addr(&name).ok()?;
    (TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok()).then_some(claim)
}

/// The allowed CPUs, from a random one on. Nodes pin their threads, and the nodes of all tests must not crowd on one CPU.
fn cpus() -> Vec<usize> {
    let mut cpus = host::allowed_cpus();
    let first = host::random_u64() as usize % cpus.len();
    cpus.rotate_left(first);
    cpus
}

/// One of the allowed CPUs.
pub fn one_core() -> String {
    cpus()[0].to_string()
}

/// Two CPUs. Where there is only one, the test is skipped.
pub fn two_cores() -> Option<String> {
    match cpus()[..] {
        [first, second, ..] => Some(format!("{},{}", first.min(second), first.max(second))),
        _ => {
            crate::skip::skip("this machine allows only one CPU");
            None
        }
    }
}

/// Waits until `is_so`, at most `patience`; whether it became so.
pub fn becomes(patience: Duration, mut is_so: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !is_so() {
        if began.elapsed() > patience {
            return false;
        }
        // A short wait ends soon, and a long one costs little CPU.
        std::thread::sleep((began.elapsed() / 4).clamp(Duration::from_millis(1), Duration::from_millis(250)));
    }
    true
}

/// Tries until an attempt succeeds, and returns its value. It panics with the last error after `PATIENCE`.
#[track_caller]
pub fn eventually<T, E: Debug>(mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let mut last = None;
    becomes(PATIENCE, || last.insert(attempt()).is_ok());
    last.expect("there was an attempt").expect("an attempt succeeds in time")
}
