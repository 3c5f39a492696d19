//! The process of a serving node: its threads, its start and its shutdown. It has one thread for each data core, and a control core.
//!
//! The only entry point is [`serve`], which takes these steps:
//!
//! - It locks the data folder (`folder`), reads certificates and users (`security`), and chooses io_uring or epoll.
//! - In a cluster, `Membership` finds the node's identity, the cluster key and the first topology.
//! - It builds the `Plan` that all cores share, and starts each core's thread, which runs `ringkv_shard::start`.
//! - In a cluster, each core also runs its replicas of the databases.
//! - The main thread starts the control core, whose admin port shows the node's `Figures`. It then watches the cores until a signal or a
//!   failure ends the node, and keeps the service manager informed (`service`).
//!
//! This crate is internal to ringkv and has no stable API.

mod about;
mod audit;
mod check;
mod cluster;
mod databases;
mod figures;
mod folder;
#[cfg(test)]
mod groups_tests;
mod health_log;
#[cfg(test)]
mod health_tests;
#[cfg(test)]
mod refusals_tests;
mod resident;
#[cfg(test)]
mod room_tests;
mod security;
mod service;
#[cfg(test)]
mod simulated;

pub use check::check_files;
pub use cluster::names::NETWORK;

use cluster::Membership;
use figures::Figures;
use health_log::HealthLog;
use resident::Resident;
use ringkv_base::credential;
use ringkv_base::limits::BEGUN_IS_OVER_MS;
use ringkv_cluster::topology::words;
use ringkv_config::in_shell;
use ringkv_config::{self as config, Config, exit};
use ringkv_control::{self as control, ControlConfig, ControlHandle, IDLE_MAX};
use ringkv_databases::Replicas;
use ringkv_engine::{EngineConfig, EngineError};
use ringkv_io::disk::trouble::explain_at;
use ringkv_io::driver::{Backend, Driver};
use ringkv_io::executor::Executor;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::host::{self, PortsWait};
use ringkv_io::net::unix::UNIX_ADDRESS;
use ringkv_io::{IpAddr, SocketAddr};
use ringkv_peers::bridge::DATABASES_FOLDER;
use ringkv_runtime::mailbox;
use ringkv_runtime::mailbox::MailboxEnds;
use ringkv_runtime::node_connections::NodeConnections;
use ringkv_runtime::plan::RedisPlan;
use ringkv_runtime::plan::SlotsPlan;
use ringkv_runtime::plan::{MemcachedPlan, Plan, SentinelPlan, StartFailure};
use ringkv_runtime::stats::StatsRegistry;
use service::Service;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long a deleted key is remembered at least: a retry under an old version may come this late.
const FORGET_AFTER_MS: u64 = 3_600_000;
/// Sets of ports that are tried for somebody whose ports are taken, each 100 above the last.
const PORTS_TRIED: u16 = 50;

/// What a data core's thread tells the main thread.
enum News {
    /// The node serves at this address.
    Serving(SocketAddr),
    /// A core runs with less than it could: a line that says what that costs and what mends it.
    Degraded(String),
    /// A line for the operator, from the control core.
    Said(String),
    /// A core ended; an error unless it was told to.
    Ended(Result<(), Failure>),
}

/// Why a core ended: words, and the exit code.
struct Failure {
    text: String,
    code: i32,
    /// Another core's failure is the cause.
    follows: bool,
    /// The process is to start again.
    restarts: bool,
}

impl Failure {
    fn new(code: i32, text: impl Into<String>) -> Failure {
        Failure { text: text.into(), code, follows: false, restarts: false }
    }
}

impl From<StartFailure> for Failure {
    fn from(failure: StartFailure) -> Failure {
        let code = match &failure {
            StartFailure::Listen(_, error) | StartFailure::ListenUnix(_, error) if error.kind() == ErrorKind::AddrInUse => {
                exit::ADDRESS_IN_USE
            }
            StartFailure::Engine(EngineError::Corrupt { .. } | EngineError::Lost(_) | EngineError::Unsupported { .. }) => {
                exit::DATA_DAMAGED
            }
            StartFailure::Contradiction(_) | StartFailure::NeedsOrder { .. } => exit::CONFIG,
            StartFailure::Engine(_) | StartFailure::Listen(..) | StartFailure::ListenUnix(..) | StartFailure::NoRoom { .. } => exit::FAILED,
            StartFailure::Heals(_) | StartFailure::HealsLater(_) | StartFailure::Other(_) | StartFailure::Stopped => exit::FAILED,
        };
        let text = match &failure {
            StartFailure::Listen(address, error) if error.kind() == ErrorKind::AddrNotAvailable => {
                format!("cannot listen on {address}: this machine does not have that address; --host names one that it has")
            }
            StartFailure::Listen(address, error) => format!("cannot listen on {address} ({error}); --port moves it"),
            StartFailure::NeedsOrder { node, order } => words::needs_order(*node, &in_shell(&order.to_string_lossy())),
            other => other.explain(),
        };
        Failure { text, code, follows: matches!(failure, StartFailure::Other(_)), restarts: matches!(failure, StartFailure::Heals(_)) }
    }
}

/// Serves until a signal ends it; the exit code. `say` prints a line on standard output, `warn` on standard error.
pub fn serve(config: &Config, say: &dyn Fn(&str), warn: &dyn Fn(&str)) -> i32 {
    match try_serve(config, say, warn) {
        Ok(code) => code,
        Err(failure) => {
            warn(&failure.text);
            if failure.restarts {
                warn(&format!("the program cannot start itself again: {}", host::start_again()));
            }
            failure.code
        }
    }
}

fn try_serve(config: &Config, say: &dyn Fn(&str), warn: &dyn Fn(&str)) -> Result<i32, Failure> {
    let os = |what: &str, error: std::io::Error| Failure::new(exit::FAILED, format!("{what}: {error}"));
    host::block_signals().map_err(|error| os("signals", error))?;
    if let Err(error) = host::raise_nofile() {
        warn(&format!("the limit of open files stays as it is ({error}); ulimit -n raises it"));
    }
    config.address_note.iter().for_each(|note| warn(note));
    let guard = security::Guard::new(config).map_err(|why| Failure::new(exit::CONFIG, why))?;
    let (held, is_new) = folder::take(config)?;
    let gossip = config.cluster.as_ref().map(|cluster| cluster.gossip);
    let redis = config.redis.filter(|_| !config.is_redis_optional);
    let ports = [
        Some(config.native),
        Some(config.admin),
        redis,
        config.redis_cluster,
        config.redis_replica,
        config.sentinel.listen,
        config.memcached,
        gossip,
    ];
    match host::await_ports(&ports, gossip, config.unixsocket.as_ref()) {
        // `listen_unix` then fails, and names the path.
        PortsWait::Free | PortsWait::InUse(UNIX_ADDRESS) => {}
        PortsWait::InUse(address) => return Err(port_in_use(config, address)),
        PortsWait::Ended => return Ok(exit::CLEAN),
    }
    let secret = read_secret(config)?;
    let has_clients = config.redis.or(config.redis_cluster).or(config.memcached).is_some() || config.unixsocket.is_some();
    let password = config.redis_password_file.as_deref().filter(|_| has_clients);
    let password = password.map(|path| read_credential("redis-password-file", path)).transpose()?;
    let backend = choose_backend(config, warn)?;
    let (tell, news) = mpsc::channel();
    let wakers = Wakers::new(config.cores.len());
    let membership = Membership::prepare(config, backend, &wakers, warn)?;
    let plan = Arc::new(plan(config, (secret, password, guard.users.clone()), membership.as_ref(), tell.clone()));
    plan.registry.about.get_or_init(|| about::lines(config, backend));
    folder::tell_of_redis_files(&plan, warn);
    folder::tell_of_old_data(&plan, warn);
    folder::look_after(held, plan.clone(), tell.clone()).map_err(|error| os("a thread", error))?;
    let (mut threads, replicas) = (Vec::new(), databases::replicas(config));
    for (core, ends) in mailbox::mesh(config.cores.len()).into_iter().enumerate() {
        let (plan, wakers, tell, cpu) = (plan.clone(), wakers.clone(), tell.clone(), config.is_pinned.then_some(config.cores[core]));
        let how = HowToRun { cpu, strict: config.strict_start, spin: config.spin, backend, replicas: replicas.clone() };
        let body = move || {
            let outcome = run_core(core, how, ends, plan, wakers, &tell);
            // The main thread has gone only when the process is ending anyway.
            let _ = tell.send(News::Ended(outcome));
        };
        threads.push(host::spawn_thread(&format!("ringkv-{core}"), body).map_err(|error| os("a core's thread", error))?);
    }
    if plan.cluster.is_none() && host::names(&config.data.join(DATABASES_FOLDER)).is_ok() {
        warn("the data folder has a cluster's databases, which a node by itself does not show: start it with the cluster's flags");
    }
    let watched = Watched { config, is_new, plan: &plan, wakers: &wakers, backend, membership, tell, figures: OnceCell::new() };
    let outcome = watch(&watched, guard, Resident::new(config.memory_bytes), &news, say, warn);
    for thread in threads {
        let _ = thread.join();
    }
    // If the node never listened, the socket may be another node's.
    if let Some(socket) = config.unixsocket.as_ref().filter(|_| plan.announcements.own().is_some()) {
        socket.remove();
    }
    outcome
}

fn port_in_use(config: &Config, address: SocketAddr) -> Failure {
    let flag = match address {
        native if native == config.native => "--port",
        admin if admin == config.admin => "--admin-port",
        slots if Some(slots) == config.redis_cluster => "--redis-cluster-port",
        replica if Some(replica) == config.redis_replica => "--redis-replica-port",
        memcached if Some(memcached) == config.memcached => "--memcached-port",
        redis if Some(redis) == config.redis => "--redis-port",
        sentinel if Some(sentinel) == config.sentinel.listen => "--sentinel-port",
        _ => "--gossip-port",
    };
    let ours = [
        ("--port", Some(config.native)),
        ("--admin-port", Some(config.admin)),
        ("--redis-port", config.redis),
        ("--sentinel-port", config.sentinel.listen),
    ];
    let ours: Vec<(&str, SocketAddr)> =
        ours.into_iter().filter_map(|(flag, wanted)| Some((flag, wanted.filter(|at| at.port() != 0)?))).collect();
    let also: Vec<String> = ours
        .iter()
        .filter(|(_, wanted)| *wanted != address && !host::is_port_free(*wanted))
        .map(|(flag, wanted)| format!("; so is {} ({flag})", wanted.port()))
        .collect();
    let moved =
        |by: u16| ours.iter().map(move |(flag, wanted)| Some((*flag, SocketAddr::new(wanted.ip(), wanted.port().checked_add(by)?))));
    let free = (1..=PORTS_TRIED).find_map(|step| {
        let all: Option<Vec<(&str, SocketAddr)>> = moved(100 * step).collect();
        all.filter(|all| all.iter().all(|(_, wanted)| host::is_port_free(*wanted)))
    });
    let works = free.filter(|_| config.cluster.is_none()).map(|all| {
        let flags: String = all.iter().map(|(flag, wanted)| format!(" {flag} {}", wanted.port())).collect();
        format!("; these are free: ringkv{flags}")
    });
    let text = format!("cannot listen on {address}: the port is in use{}; {flag} moves it{}", also.concat(), works.unwrap_or_default());
    Failure::new(exit::ADDRESS_IN_USE, text)
}

fn read_secret(config: &Config) -> Result<Option<Vec<u8>>, Failure> {
    config.secret_file.as_deref().map(|path| read_credential("secret-file", path)).transpose()
}

/// The credential in the file that `key` of the configuration names.
fn read_credential(key: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    let content =
        host::read(path).map_err(|error| Failure::new(exit::CONFIG, format!("{key} cannot be read: {}", explain_at(path, error))))?;
    let secret = credential::of_file(&content);
    if secret.is_empty() {
        return Err(Failure::new(exit::CONFIG, format!("{key} {} is empty", path.display())));
    }
    Ok(secret)
}

/// One for all cores. That the host has no io_uring is said, or is a failure where it was asked for.
fn choose_backend(config: &Config, warn: &dyn Fn(&str)) -> Result<Backend, Failure> {
    match Backend::choose(config.io, config.cores.len()) {
        Ok((backend, None)) => Ok(backend),
        Ok((_, Some(why))) if config.strict_start => Err(Failure::new(exit::FAILED, format!("--strict-start: {why}"))),
        Ok((backend, Some(why))) => {
            warn(&why);
            Ok(backend)
        }
        Err(error) => Err(Failure::new(exit::CONFIG, format!("--io uring does not work here: {error}; --io auto uses epoll instead"))),
    }
}

/// The credentials of the native port and of the Redis port, and the users.
type Secrets = (Option<Vec<u8>>, Option<Vec<u8>>, Arc<ringkv_runtime::users::Users>);

/// `node` is None outside a cluster.
fn engine_config(config: &Config, node: Option<u64>) -> EngineConfig {
    let cores = config.cores.len();
    let usual = EngineConfig::new(0, config.memory_bytes as usize / cores, host::random_u64());
    EngineConfig {
        cache_bytes: usual.cache_bytes.saturating_sub(resident::queue_bytes(cores) / cores),
        // In a cluster others may still bring what is older: there the dead are forgotten by floors alone (rules G1 to G6).
        forget_after_ms: node.is_none().then_some(FORGET_AFTER_MS),
        begun_is_over_ms: node.map(|_| BEGUN_IS_OVER_MS),
        doubts_wall_clock: node.is_some(),
        care: Some(Arc::default()),
        writer: node.unwrap_or(0) as u16,
        packs_databases: config.compresses_databases,
        disk_bytes: host::disk_room(&config.data).ok().map(|(_, bytes)| bytes),
        ..usual
    }
}

fn plan(config: &Config, (secret, password, users): Secrets, membership: Option<&Membership>, tell: mpsc::Sender<News>) -> Plan {
    let say = tell.clone();
    let cluster = membership.map(|membership| membership.plan(Box::new(move |line| drop(say.send(News::Said(line.to_owned()))))));
    let cores = config.cores.len();
    let memory_bytes = config.memory_bytes as usize / cores;
    let engine = engine_config(config, cluster.as_ref().map(|cluster| cluster.node));
    let registry = Arc::new(StatsRegistry::default());
    registry.set_memory_limit_bytes(config.memory_bytes);
    Plan {
        data: config.data.clone(),
        listen: config.native,
        announcements: cluster::names::announcements(config),
        cores: cores as u16,
        vnodes: config.vnodes,
        durability: config.durability,
        secret,
        memory_bytes,
        engine: if cluster.is_some() { engine.shared() } else { engine },
        registry,
        cluster,
        redis: RedisPlan {
            spread: config.spread.clone(),
            merging: Arc::default(),
            strict: Arc::default(),
            sizes: Arc::default(),
            users,
            listen: config.redis,
            is_protected: password.is_none() && !config.insecure,
            password,
            settings: config.redis_settings.clone(),
            is_optional: config.is_redis_optional,
            slots: SlotsPlan {
                listen: config.redis_cluster,
                as_replica: config.redis_replica,
                namespace: config.redis_cluster_namespace.clone(),
                database: config.redis_cluster_database,
                bound: Arc::default(),
            },
            memcached: MemcachedPlan { listen: config.memcached, database: config.memcached_database, bound: Arc::default() },
            sentinel: SentinelPlan {
                listen: config.sentinel.listen,
                name: config.sentinel.name.clone(),
                is_open: config.sentinel.is_open,
                bound: Arc::default(),
            },
            unixsocket: config.unixsocket.clone(),
            has_redis_dump: Arc::default(),
            feed_clock: Arc::default(),
            overdraft: resident::overdraft(config.memory_bytes),
            connections: Arc::new(NodeConnections::within(host::nofile() as usize)),
        },
        redis_port: 0.into(),
        publish_every: Duration::from_millis(500),
        port: 0.into(),
        stop: false.into(),
        warmed: 0.into(),
        drained: 0.into(),
        ready: Box::new(move |address| drop(tell.send(News::Serving(address)))),
        has_census: true,
        account_bytes: None,
        strict_memory: config.strict_memory,
    }
}

/// How a data core's thread runs.
struct HowToRun {
    replicas: Replicas,
    /// The CPU that it stays on.
    cpu: Option<usize>,
    strict: bool,
    spin: Duration,
    backend: Backend,
}

fn run_core(
    core: usize,
    how: HowToRun,
    ends: MailboxEnds,
    plan: Arc<Plan>,
    wakers: Wakers,
    tell: &mpsc::Sender<News>,
) -> Result<(), Failure> {
    if let Some(cpu) = how.cpu
        && let Err(error) = host::pin_to_cpu(cpu)
    {
        let line = format!("core {core} is not pinned to CPU {cpu} ({error}): other threads may push it aside");
        degrade(how.strict, line, tell)?;
    }
    let opened = Driver::open(how.backend, core, &wakers);
    let (driver, degraded) = opened.map_err(|error| Failure::new(exit::FAILED, error.to_string()))?;
    for line in degraded {
        degrade(how.strict, line, tell)?;
    }
    let mut executor = Executor::new(driver, core, wakers);
    executor.set_spin(how.spin);
    let io = executor.handle();
    executor.run(ringkv_databases::run_core(io, ends, plan, how.replicas)).map_err(Failure::from)
}

fn degrade(strict: bool, line: String, tell: &mpsc::Sender<News>) -> Result<(), Failure> {
    if strict {
        return Err(Failure::new(exit::FAILED, format!("--strict-start: {line}")));
    }
    let _ = tell.send(News::Degraded(line));
    Ok(())
}

/// The node as the main thread sees it.
struct Watched<'a> {
    config: &'a Config,
    /// The data folder was empty.
    is_new: bool,
    plan: &'a Arc<Plan>,
    wakers: &'a Wakers,
    backend: Backend,
    /// In a cluster.
    membership: Option<Membership>,
    tell: mpsc::Sender<News>,
    /// What the admin port shows, once there is one.
    figures: OnceCell<Arc<Figures>>,
}

/// A node that was set back starts again in this process, and systemd must not end that.
fn announce_stop(plan: &Plan, service: &mut Service) {
    if plan.cluster.as_ref().is_none_or(|cluster| cluster.standing.lock().set_back().is_none()) {
        service.stopping();
    }
}

/// The main thread's work: the ready line, the control core, signals, the end.
fn watch(
    node: &Watched<'_>,
    mut guard: security::Guard<'_>,
    mut resident: Resident,
    news: &mpsc::Receiver<News>,
    say: &dyn Fn(&str),
    warn: &dyn Fn(&str),
) -> Result<i32, Failure> {
    let (plan, cores) = (node.plan, node.config.cores.len());
    let (mut control, mut failure): (Option<ControlHandle>, Option<Failure>) = (None, None);
    let mut said = BTreeSet::new();
    let (mut ended, mut stopping, mut is_signalled) = (0, false, false);
    let mut service = Service::of_environment(warn);
    let mut stop = |why: Option<Failure>, failure: &mut Option<Failure>, service: &mut Service| {
        announce_stop(plan, service);
        // The first reason is the cause, but a core that only heard of it may be the first to say so.
        if failure.as_ref().is_none_or(|known| known.follows) && why.is_some() {
            *failure = why;
        }
        if !std::mem::replace(&mut stopping, true) {
            plan.stop.store(true, Ordering::Release);
            (0..cores).for_each(|core| node.wakers.wake_from_outside(core));
        }
    };
    let (mut is_full, mut health_log, mut audit_log) = (false, HealthLog::default(), audit::AuditLog::new());
    while ended < cores {
        guard.turn(host::mono(), warn);
        audit_log.turn(plan, false, warn);
        plan.registry.take_warnings().iter().for_each(|line| warn(line));
        resident.turn(host::mono(), &plan.redis.overdraft, warn);
        service.turn(host::mono(), || plan.registry.beats(cores));
        if let Some(figures) = node.figures.get() {
            figures.turn(host::mono());
            health_log.look(figures, host::mono(), warn);
        }
        if std::mem::replace(&mut is_full, plan.registry.is_full()) != is_full {
            warn(&about_room(&node.config.data, is_full));
        }
        match news.recv_timeout(Duration::from_millis(50)) {
            Ok(News::Degraded(line)) if said.insert(line.clone()) => warn(&line),
            Ok(News::Degraded(_)) => {}
            Ok(News::Said(line)) => warn(&line),
            Ok(News::Serving(address)) => match start_control(node, address, warn) {
                Ok(handle) => {
                    announce(node, address, &handle.address().to_string(), &mut service, say, warn);
                    control = Some(handle);
                }
                Err(why) => stop(Some(why), &mut failure, &mut service),
            },
            Ok(News::Ended(outcome)) => {
                ended += 1;
                stop(outcome.err(), &mut failure, &mut service);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                if host::wait_for_signal(Some(Duration::ZERO)).is_some() {
                    is_signalled = true;
                    stop(None, &mut failure, &mut service);
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
        }
    }
    drop(control);
    audit_log.turn(plan, true, warn);
    match (failure, plan.registry.trouble()) {
        (Some(failure), _) => Err(Failure { restarts: failure.restarts && !is_signalled, ..failure }),
        (None, Some(trouble)) => Err(Failure::new(exit::SHARD_STOPPED, trouble)),
        (None, None) => Ok(exit::CLEAN),
    }
}

/// What the operator is told when the disk is found full, and when writes are taken again.
fn about_room(data: &Path, is_full: bool) -> String {
    let data = data.display();
    if is_full {
        format!("{data}: the disk is full: writes are refused, reads and deletes go on; make room there, or delete keys")
    } else {
        format!("{data}: the disk has room again: writes are taken")
    }
}

fn start_control(node: &Watched<'_>, native: SocketAddr, warn: &dyn Fn(&str)) -> Result<ControlHandle, Failure> {
    let config = node.config;
    match control::start(control_config(node, native, node.backend)) {
        Ok(handle) => Ok(handle),
        Err(error @ (control::StartError::AddressInUse(_) | control::StartError::GossipInUse(_))) => {
            Err(Failure::new(exit::ADDRESS_IN_USE, error.to_string()))
        }
        Err(error @ control::StartError::Runtime(_)) if !config.strict_start => {
            warn(&format!("{error}, so it runs on epoll; a higher memlock limit (ulimit -l) mends it"));
            let started = control::start(control_config(node, native, Backend::Epoll));
            started.map_err(|error| Failure::new(exit::FAILED, error.to_string()))
        }
        Err(error) => Err(Failure::new(exit::FAILED, error.to_string())),
    }
}

fn control_config(node: &Watched<'_>, native: SocketAddr, backend: Backend) -> ControlConfig {
    let (config, membership) = (node.config, node.membership.as_ref());
    // A CPU that no data core has, if there is one.
    let free = host::allowed_cpus().into_iter().find(|cpu| config.is_pinned && !config.cores.contains(cpu));
    let gossip = || membership.map(|membership| membership.figures.clone());
    let source = node.figures.get_or_init(|| Arc::new(Figures::new(config, node.plan, gossip(), native))).clone();
    let tell = node.tell.clone();
    let say = Arc::new(move |line: &str| drop(tell.send(News::Said(line.to_owned()))));
    let gossip = membership.zip(config.cluster.as_ref());
    let gossip = gossip.map(|(membership, cluster)| membership.setup(cluster, node.plan.cores, native, say));
    ControlConfig { address: config.admin, cpu: free, shares: free.is_none(), idle_max: IDLE_MAX, source, backend, gossip }
}

/// Where Redis clients connect. That the usual port is taken is said, where nobody asked for another.
fn redis_address(node: &Watched<'_>, warn: &dyn Fn(&str)) -> Option<SocketAddr> {
    let wanted = node.config.redis?;
    match node.plan.redis_port.load(Ordering::Relaxed) {
        0 => {
            warn(&format!("port {} is in use, so this node serves no Redis clients; --redis-port moves it", wanted.port()));
            None
        }
        port => Some(SocketAddr::new(wanted.ip(), port)),
    }
}

fn hints(node: &Watched<'_>, native: SocketAddr, admin: &str, redis: Option<SocketAddr>, warn: &dyn Fn(&str)) {
    if node.is_new {
        warn(&format!("new data folder {}", host::absolute(&node.config.data).display()));
    }
    let port = if native.port() == ringkv_config::PORT_DEFAULT { String::new() } else { format!(" --port {}", native.port()) };
    let secret = node
        .config
        .secret_file
        .as_ref()
        .map_or(String::new(), |file| format!(" --secret-file {}", config::in_shell(&file.to_string_lossy())));
    let security = &node.config.security;
    let ca = security.files[2].clone().or_else(|| Some(security.dir.as_ref()?.join("ca.crt"))).filter(|file| file.exists());
    let ca = |flag| ca.as_ref().map_or(String::new(), |file| format!(" {flag} {}", config::in_shell(&file.to_string_lossy())));
    let (tls, scheme) = if security.has_tls() { (" --tls", "https") } else { ("", "http") };
    let is_on_localhost = native.ip().is_loopback() || native.ip().is_unspecified();
    // A certificate has the announced name, and may lack the address.
    let name = node.config.announce.host.clone().filter(|host| security.has_tls() && !is_on_localhost && host.parse::<IpAddr>().is_err());
    let admin = name.as_ref().zip(admin.rsplit_once(':')).map_or(admin.to_owned(), |(name, (_, port))| format!("{name}:{port}"));
    let name = name.unwrap_or_else(|| native.ip().to_string());
    let host = |flag| if is_on_localhost { String::new() } else { format!(" {flag} {name}") };
    let flags = format!("{}{port}{secret}{tls}{}", host("--host"), ca("--tls-ca"));
    warn(&format!("try: ringkv put greeting hello{flags}"));
    warn(&format!("     ringkv get greeting{flags}"));
    if let Some(redis) = redis {
        let password = node.config.redis_password_file.as_ref();
        let password =
            password.map_or(String::new(), |file| format!("REDISCLI_AUTH=$(cat {}) ", config::in_shell(&file.to_string_lossy())));
        warn(&format!("     {password}redis-cli{} -p {}{tls}{} set user:1 Ada", host("-h"), redis.port(), ca("--cacert")));
    }
    warn(&format!("     curl{} {scheme}://{admin}/metrics", ca("--cacert")));
}

/// Tells the operator and the service manager that the node is ready.
fn announce(node: &Watched<'_>, address: SocketAddr, admin: &str, service: &mut Service, say: &dyn Fn(&str), warn: &dyn Fn(&str)) {
    let redis = redis_address(node, warn);
    let of_redis = redis.as_ref().map_or(String::new(), |redis| format!(" redis={redis}"));
    let slots = node.config.redis_cluster.map(|wanted| SocketAddr::new(wanted.ip(), node.plan.redis.slots.port()));
    let of_slots = slots.map_or(String::new(), |slots| format!(" redis-cluster={slots}"));
    let sentinel = node.config.sentinel.listen.map(|wanted| SocketAddr::new(wanted.ip(), node.plan.redis.sentinel.port()));
    let of_sentinel = sentinel.map_or(String::new(), |sentinel| format!(" sentinel={sentinel}"));
    let memcached = node.config.memcached.map(|wanted| SocketAddr::new(wanted.ip(), node.plan.redis.memcached.port()));
    let of_memcached = memcached.map_or(String::new(), |memcached| format!(" memcached={memcached}"));
    say(&format!("ready native={address} admin={admin}{of_redis}{of_slots}{of_sentinel}{of_memcached}"));
    service.ready(host::mono(), &format!("serving, native={address} admin={admin} cores={}", node.config.cores.len()));
    if !node.config.quiet {
        warn(&node.config.cores_said);
        hints(node, address, admin, redis, warn);
    }
}
