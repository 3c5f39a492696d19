//! A run from its command line to its exit code: learn the server's cores, then phases (preload or fill, load, verify), each with fresh
//! connections and its own threads.

use crate::books::{Books, Window};
use crate::draw::KeyDraw;
use crate::evidence::observer::Observer;
use crate::generator::Generator;
use crate::interval_log::IntervalLog;
use crate::journal;
use crate::ledger::{ABSENT, Ledger, wall_ms};
use crate::nodes::Nodes;
use crate::options::{Bounds, Options};
use crate::permute::Permutation;
use crate::plan::{Arrivals, OpKind};
use crate::poll::{is_interrupted, pin_to_core};
use crate::pool::Pool;
use crate::progress::{Intervals, Progress, tell};
use crate::protocol::connection::TextClient;
use crate::protocol::native::Native;
use crate::protocol::{Client, Protocol, Server, Start};
use crate::report::{Report, Tally};
use crate::resume::Checkpoint;
use crate::search::{Search, Step};
use crate::settings;
use crate::source::{Source, Work};
use crate::value::Values;
use crate::verdict::{Grade, Verdict};
use crate::worker::{Outcome, Queue, Shared, Worker};
use ringkv::base::prng::Prng;
use ringkv::client::secure::TlsFiles;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Requests in flight a connection while all keys are written or read once, at least.
const EXHAUSTIVE_INFLIGHT: usize = 16;

/// Where a search begins without --rate, a second.
const SEARCH_RATE: f64 = 10_000.0;
/// Between two runs of a search, for the server to be done with the one before.
const SEARCH_PAUSE: Duration = Duration::from_millis(300);
/// So long after its end a run waits for answers; a run of a search, which may be far over what the server can do, waits less.
const GRACE: Duration = Duration::from_secs(5);
const SEARCH_GRACE: Duration = Duration::from_millis(500);
/// So long before `--start-at` the clients connect, and the threads are made.
const CONNECT_AHEAD: Duration = Duration::from_secs(15);
const SPAWN_AHEAD: Duration = Duration::from_millis(200);
/// So long after a full second, all threads have handed it over.
const COLLECT_AFTER: Duration = Duration::from_millis(100);

/// Why a run could not take place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Exit code 2.
    Usage(String),
    /// Exit code 3.
    Interrupted,
    /// Exit code 4.
    Unreachable(String),
}

/// Exit code of a finished run.
pub fn exit_code(report: &Report) -> u8 {
    let runs = || std::iter::once(report).chain(report.outage.as_deref());
    match Verdict::of(report).result {
        _ if runs().any(|run| run.tally.wrong + run.tally.lost > 0) => 1,
        _ if runs().any(|run| run.died.is_some()) => 3,
        Some(Grade::Failed) => 5,
        Some(Grade::NotShown) => 6,
        Some(Grade::Passed) | None => 0,
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Fill,
    /// At this generator's rate, or as a closed loop; and with this seed.
    Load(Option<f64>, u64),
    Verify,
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Phase::Fill => "fill",
            Phase::Load(..) => "load",
            Phase::Verify => "check",
        }
    }

    fn seed(self, options: &Options) -> u64 {
        if let Phase::Load(_, seed) = self { seed } else { options.lasting_seed() }
    }
}

/// What stays the same over the phases.
struct Setup {
    options: Options,
    credential: Vec<u8>,
    values: Values,
    ledger: Option<Ledger>,
    shape: journal::Shape,
    run: u32,
    /// Puts of `--dist latest`.
    head: Arc<AtomicU64>,
    /// What the first connection has found. Clients begin at its nodes if the target has failed.
    server: Server,
    checkpoint: Option<Checkpoint>,
    /// The keys that an earlier fill has written.
    resumed: u64,
}

/// Runs what the command line asks for. Tables of the phases before the last go to `show` as they are done.
///
/// # Errors
/// The run could not take place.
pub fn run(options: Options, show: &mut dyn FnMut(&Report)) -> Result<Report, Failure> {
    let setup = prepare(options)?;
    let result = phases(&setup, show);
    // Whatever became of the run: what was acknowledged until then must not be forgotten.
    if let (Some(path), Some(ledger)) = (&setup.options.journal, &setup.ledger) {
        journal::save(path, ledger, &setup.shape).map_err(Failure::Usage)?;
    }
    result
}

fn phases(setup: &Setup, show: &mut dyn FnMut(&Report)) -> Result<Report, Failure> {
    let options = &setup.options;
    if options.verify_journal.is_some() {
        return phase(setup, Phase::Verify);
    }
    let mut report = if options.fill {
        phase(setup, Phase::Fill)?
    } else {
        if options.preload {
            let preload = phase(setup, Phase::Fill)?;
            if preload.died.is_some() || options.bounds.is_set() && preload.tally.unwritten > 0 {
                return Ok(preload);
            }
            show(&preload);
        }
        // A run must not read just the keys that an earlier one has brought into the caches.
        let given = options.seed.map(|seed| seed ^ options.start_at.map_or(0, |at| at.as_millis() as u64));
        let seed = given.unwrap_or_else(|| RandomState::new().hash_one(setup.run) >> 24);
        match options.find_p99_us {
            Some(bound_us) => search(setup, bound_us, seed)?,
            None => phase(setup, Phase::Load(options.rate.map(|rate| rate / options.share.count as f64), seed))?,
        }
    };
    let has_served = report.died.is_none() && !(report.tally.answered == 0 && Verdict::of(&report).result == Some(Grade::Failed));
    if options.check && (options.verify || options.verify_all || options.reconnects() || options.share.count > 1) && has_served {
        match phase(setup, Phase::Verify) {
            Ok(verified) => {
                show(&verified);
                add_findings(&mut report.tally, &verified.tally);
                report.tally.swept = if options.verify_all { verified.tally.answered } else { 0 };
                report.died = verified.died;
            }
            Err(Failure::Unreachable(why)) => report.died = Some(format!("the keys could not be read back: {why}")),
            Err(failure) => return Err(failure),
        }
    }
    if report.tally.contested > 0 && options.mix.weights[OpKind::Del as usize] > 0 {
        // The other generator probably deletes, too, and a delete does not tell whose it was.
        let absent = report.tally.findings.remove(ABSENT).unwrap_or(0);
        report.tally.lost -= absent;
        report.tally.contested += absent;
    }
    Ok(report)
}

/// Runs the search; the report is of its last run, which is the one that confirmed the rate found.
fn search(setup: &Setup, bound_us: f64, mut seed: u64) -> Result<Report, Failure> {
    let mut search = Search::new(bound_us, setup.options.rate.unwrap_or(SEARCH_RATE));
    let (mut last, mut tally) = (Report::default(), Tally::default());
    while let Some(rate) = search.next_rate() {
        let stage = search.stage();
        let report = phase(setup, Phase::Load(Some(rate), seed))?;
        let step = Step::of(&report, bound_us);
        if !setup.options.quiet {
            let (p99_us, words, reached) = (step.p99_us, step.verdict.words(), step.rate_reached);
            tell(&format!("{stage:<7} {rate:>10.0}/s  reached {reached:>10.0}/s  p99 {p99_us:>9.1} µs  {words}, seed {seed}"));
        }
        seed = Prng::new(seed).next_u64() >> 24;
        add_findings(&mut tally, &report.tally);
        last = report;
        if last.died.is_some() {
            break;
        }
        search.judge(step);
        std::thread::sleep(SEARCH_PAUSE);
    }
    // No finding of an earlier run is forgotten.
    (last.tally.checked, last.tally.wrong, last.tally.lost) = (tally.checked, tally.wrong, tally.lost);
    (last.tally.findings, last.tally.contested) = (tally.findings, tally.contested);
    last.search = Some(search);
    Ok(last)
}

/// What reading everything back found belongs to the run, its latencies do not.
fn add_findings(tally: &mut Tally, verified: &Tally) {
    tally.checked += verified.checked;
    tally.wrong += verified.wrong;
    tally.lost += verified.lost;
    tally.contested += verified.contested;
    tally.unread += verified.unread;
    verified.findings.iter().for_each(|(kind, count)| *tally.findings.entry(kind.clone()).or_default() += count);
}

fn prepare(mut options: Options) -> Result<Setup, Failure> {
    options.validate().map_err(Failure::Usage)?;
    let credential = match &options.secret_file {
        None => Vec::new(),
        Some(path) => {
            let content = std::fs::read(path).map_err(|error| Failure::Usage(format!("--secret-file {}: {error}", path.display())))?;
            ringkv::base::credential::of_file(&content)
        }
    };
    let credential = options.user.iter().fold(credential, |password, user| ringkv::base::credential::of_user(user.as_bytes(), &password));
    options.target.tls = (options.tls || options.tls_ca.is_some()).then(|| TlsFiles { ca: options.tls_ca.clone(), own: None });
    let path = options.verify_journal.as_ref().or(options.journal.as_ref());
    let loaded = path.map_or(Ok(None), |path| journal::load(path)).map_err(Failure::Usage)?;
    if options.verify_journal.is_some() && loaded.is_none() {
        return Err(Failure::Usage("--verify-journal: there is no such file".into()));
    }
    let (server, namespace) = probe(&options, &credential)?;
    let mut shape = journal::Shape {
        keys: options.keys,
        key_sizes: options.key_size.clone(),
        value_sizes: options.value.clone(),
        namespace,
        naming: settings::naming(&options),
        ttl_ms: options.ttl.unwrap_or(0) as u32,
    };
    let mut run = Prng::new(wall_ms() ^ u64::from(std::process::id()) << 32).next_u64() as u32;
    let mut ledger = None;
    match loaded {
        Some((old, old_shape)) => {
            if options.verify_journal.is_some() && old_shape.naming == shape.naming {
                shape = old_shape;
                (options.keys, options.namespace) = (shape.keys, shape.namespace.to_string());
                (options.key_size, options.value) = (shape.key_sizes.clone(), shape.value_sizes.clone());
            } else if old_shape != shape {
                return Err(Failure::Usage(format!("--journal was made with other flags: {old_shape:?}, now {shape:?}")));
            }
            run = old.run();
            old.settle();
            ledger = Some(old);
        }
        None if options.check => ledger = Some(Ledger::new(run, options.share.part(options.items()).min(options.check_keys), shape.ttl_ms)),
        None => {}
    }
    if let Some(ledger) = &mut ledger {
        ledger.slack_ms = options.target.protocol.deadline_slack_ms();
        ledger.refusals_drop = options.target.protocol.refusals_drop();
    }
    let values = Values::new(options.value.clone());
    let head = Arc::new(AtomicU64::new(options.items() + options.share.range(options.items()).start));
    let checkpoint = options.resume.as_ref().map(|path| {
        let place = server.cluster_id.map_or(options.target.to_string(), |id| format!("cluster {id:032x}, namespace id {namespace}"));
        Checkpoint::new(
            path,
            format!("{}, share {}, seed {}, {place}", settings::data_set(&options), options.share, options.lasting_seed()),
        )
    });
    let resumed = checkpoint.as_ref().map_or(Ok(0), Checkpoint::load).map_err(Failure::Usage)?.min(options.share.part(options.items()));
    Ok(Setup { options, credential, values, ledger, shape, run, head, server, checkpoint, resumed })
}

fn unreachable(options: &Options, error: &std::io::Error) -> Failure {
    Failure::Unreachable(format!("{}: {error}", options.target))
}

/// Learns the cluster, and the number of the namespace.
fn probe(options: &Options, credential: &[u8]) -> Result<(Server, u32), Failure> {
    fn connect<C: Client>(start: &Start<'_>) -> std::io::Result<Server> {
        Pool::new(&start.options.target, start.credential)?.connect(|now| C::new(start, now))
    }
    let start = Start { options, credential, namespace: options.namespace_id(), number: 0, ring: &[], nodes: &Nodes::default() };
    let connect = if options.target.protocol == Protocol::Native { connect::<Native> } else { connect::<TextClient> };
    let server = connect(&start).map_err(|error| unreachable(options, &error))?;
    let named = server.namespaces.iter().find(|(name, _)| *name == options.namespace).map(|(_, id)| *id);
    let Some(namespace) = start.namespace.or(named) else {
        let names: Vec<&str> = server.namespaces.iter().map(|(name, _)| name.as_str()).collect();
        return Err(Failure::Usage(format!("--namespace {}: there is no such namespace among: {}", options.namespace, names.join(", "))));
    };
    Ok((server, namespace))
}

fn unix_now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Sleeps until `ahead` before the common start, and returns that start. Without one it is now.
fn approach(start_at: Option<Duration>, ahead: Duration) -> Result<Instant, Failure> {
    let Some(start_at) = start_at else { return Ok(Instant::now()) };
    let (wall, now) = (unix_now(), Instant::now());
    let passed = || Failure::Usage(format!("--start-at passed {:.1} s before the generator was ready", (wall - start_at).as_secs_f64()));
    let start = now + start_at.checked_sub(wall).ok_or_else(passed)?;
    while let Some(left) = start.checked_duration_since(Instant::now() + ahead) {
        if is_interrupted() {
            return Err(Failure::Interrupted);
        }
        std::thread::sleep(left.min(SPAWN_AHEAD));
    }
    Ok(start)
}

/// The clients of one thread.
struct Clients<C> {
    pool: Pool<C>,
    queues: Vec<Queue>,
    /// Its part of `--conns`.
    conns: usize,
}

/// Connects and runs one phase.
fn phase(setup: &Setup, phase: Phase) -> Result<Report, Failure> {
    if setup.options.target.protocol == Protocol::Native {
        phase_with::<Native>(setup, phase)
    } else {
        phase_with::<TextClient>(setup, phase)
    }
}

/// Divides `whole` into parts that differ by at most 1.
fn divide(whole: usize, parts: usize) -> impl Iterator<Item = usize> {
    (0..parts).map(move |part| (whole + part) / parts)
}

fn phase_with<C: Client>(setup: &Setup, phase: Phase) -> Result<Report, Failure> {
    let Setup { options, credential, server, .. } = setup;
    let unreachable = |error| unreachable(options, &error);
    let start_at = options.start_at.filter(|_| if options.fill { phase == Phase::Fill } else { matches!(phase, Phase::Load(..)) });
    if let Some(left) = start_at.and_then(|at| at.checked_sub(unix_now())).filter(|_| !options.quiet) {
        tell(&format!("share {} starts in {:.0} s", options.share, left.as_secs_f64()));
    }
    approach(start_at, CONNECT_AHEAD)?;
    let threads = options.cores.as_ref().map_or(1, |cores| cores.0.len()).min(options.conns);
    let inflight_max = match phase {
        Phase::Load(..) => options.inflight_max(),
        Phase::Fill | Phase::Verify => options.pipeline.unwrap_or(EXHAUSTIVE_INFLIGHT).min(4096),
    };
    // A client connects to every core. So connections are rounded up to whole clients, but the requests in flight are not.
    let (conns_of_client, ring) = if options.any { (1, &[][..]) } else { (server.cores.max(1), &server.nodes[..]) };
    let (mut of_threads, nodes) = (Vec::new(), Nodes::default());
    let mut start = Start { options, credential, namespace: Some(setup.shape.namespace), number: 0, ring, nodes: &nodes };
    for conns in divide(options.conns, threads) {
        let mut clients = Clients { pool: Pool::new(&options.target, credential).map_err(unreachable)?, queues: Vec::new(), conns };
        for conns in divide(conns, conns.div_ceil(conns_of_client)) {
            clients.pool.connect(|now| C::new(&start, now)).map_err(unreachable)?;
            clients.queues.push(Queue::new(conns * inflight_max));
            start.number += 1;
        }
        of_threads.push(clients);
    }
    let shared = Shared {
        start_unix_us: start_at.unwrap_or_else(unix_now).as_micros() as u64,
        start: approach(start_at, SPAWN_AHEAD)?,
        nodes: nodes.clone(),
        elements: options.elements(),
        run: setup.run,
        reconnects: options.reconnects(),
        follows_ring: !ring.is_empty(),
        spins: options.spin,
        rest: Duration::from_micros(options.rest_us),
        grace: if options.find_p99_us.is_some() { SEARCH_GRACE } else { GRACE },
        stop: AtomicBool::new(false),
    };
    let load = || run_threads(setup, phase, &shared, of_threads);
    let (ran, evidence) = match observer_of(setup, phase, shared.start) {
        Some(observer) => {
            let (ran, evidence) = observer.during(load);
            (ran, Some(evidence))
        }
        None => (load(), None),
    };
    let ((report, saturation), seed, inflight_max) = (ran?, Some(phase.seed(options).to_string()), (options.conns * inflight_max) as u64);
    let generators = vec![Generator { saturation, seed, evidence, inflight_max, ..generator_of(setup, &report) }];
    Ok(Report { conns: start.number * conns_of_client, generators, ..report })
}

fn observer_of(setup: &Setup, phase: Phase, start: Instant) -> Option<Observer<'_>> {
    let Setup { options, credential, server, .. } = setup;
    let Window { from_ns, until_ns } = window_of(options, phase);
    (matches!(phase, Phase::Load(..)) && !options.unobserved).then(|| Observer {
        options,
        credential,
        server,
        namespace: setup.shape.namespace,
        counted_from: start + Duration::from_nanos(from_ns),
        counted: (until_ns != u64::MAX).then(|| Duration::from_nanos(until_ns - from_ns)),
    })
}

fn generator_of(setup: &Setup, report: &Report) -> Generator {
    let (tally, from_ms) = (&report.tally, report.started_unix_ms + (report.warmup_s * 1e3) as u64);
    Generator {
        host: settings::host(),
        machine: settings::machine(),
        share: setup.options.share,
        run: setup.run,
        counted_unix_ms: (from_ms, from_ms + (report.seconds * 1e3) as u64),
        is_open_loop: report.rate_wanted.is_some(),
        rate_reached: report.rate_reached(),
        fell_behind: !report.kept_up(),
        p99_us: report.p99_us(),
        lateness_p99_us: tally.lateness.quantile_us(0.99),
        held_back: (tally.held_back + tally.unsent) as f64 / tally.planned().max(1) as f64,
        ..Generator::default()
    }
}

/// What is known of a phase before it runs.
fn blank_report(setup: &Setup, phase: Phase) -> Report {
    let Setup { options, server, .. } = setup;
    let mut report = Report {
        phase: phase.name(),
        target: options.target.to_string(),
        server: server.name.clone(),
        server_cores: server.cores,
        is_cluster: !server.nodes.is_empty() || options.target.is_cluster(),
        spun: options.spin,
        title: options.outputs.title.clone(),
        workload: settings::workload(options),
        premises: settings::premises(options),
        settings: settings::rows(options, phase.seed(options)),
        resumed: if phase == Phase::Fill { setup.resumed } else { 0 },
        ..Report::default()
    };
    report.tally.nodes.extend(server.nodes.iter().map(|address| (address.clone(), Default::default())));
    if let Phase::Load(rate, _) = phase {
        let min_rate = options.bounds.min_rate.map(|rate| rate / options.share.count as f64);
        (report.rate_wanted, report.bounds) = (rate, Bounds { min_rate, ..options.bounds });
    }
    report
}

fn window_of(options: &Options, phase: Phase) -> Window {
    match phase {
        Phase::Load(..) if options.requests.is_none() => {
            let from_ns = (options.warmup * 1e9) as u64;
            Window { from_ns, until_ns: from_ns + (options.seconds * 1e9) as u64 }
        }
        Phase::Load(..) | Phase::Fill | Phase::Verify => Window { from_ns: 0, until_ns: u64::MAX },
    }
}

fn source_of(setup: &Setup, phase: Phase, thread: usize, conns: usize, threads: usize) -> Source {
    let options = &setup.options;
    let (share, items) = (options.share, options.items());
    let seed = phase.seed(options);
    let mut random = Prng::new(seed ^ ((share.number - 1) << 16 | (thread as u64 + 1)).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let work = match phase {
        Phase::Fill => {
            let permutation = Permutation::new(share.part(items), seed ^ 0xF111);
            Work::Fill { permutation, next: setup.resumed + thread as u64, step: threads as u64 }
        }
        Phase::Verify => {
            let end = if options.verify_all { share.part(items) } else { setup.ledger.as_ref().map_or(0, |ledger| ledger.tracked) };
            Work::Verify { is_of_all: options.verify_all, next: thread as u64, step: threads as u64, end }
        }
        Phase::Load(rate, _) => match rate {
            // A thread's share of the rate is its share of the connections.
            Some(rate) => Work::Open(Arrivals::new(rate * conns as f64 / options.conns as f64, random.fork())),
            None => Work::Closed,
        },
    };
    let draw = KeyDraw::new(options.dist, items, options.hot_seed.unwrap_or(options.lasting_seed()), &setup.head);
    // A ledger must know all writes of its keys. Without one, all generators may write the same hot keys.
    let own = if phase == Phase::Fill || options.check { share.range(items) } else { 0..items };
    let source = Source::new(work, options.mix, draw, random, own);
    match (phase, options.requests) {
        (Phase::Load(..), Some(requests)) => source.limited_to(share.part(requests).saturating_add(thread as u64) / threads as u64),
        _ => source,
    }
}

/// Returns the report, and the saturation of the busiest thread.
fn run_threads<C: Client>(setup: &Setup, phase: Phase, shared: &Shared, clients: Vec<Clients<C>>) -> Result<(Report, f64), Failure> {
    let options = &setup.options;
    let (threads, window) = (clients.len(), window_of(options, phase));
    let intervals: Vec<Intervals> = (0..threads).map(|_| Intervals::default()).collect();
    let is_timed = window.until_ns != u64::MAX;
    let warmup_s = if is_timed { options.warmup } else { 0.0 };
    let seconds_max = if is_timed { warmup_s + options.seconds } else { f64::INFINITY };
    let mut progress = Progress::new(phase.name(), seconds_max, options.quiet, options.check);
    let mut log = IntervalLog::default();
    let filled =
        || intervals.iter().map(|thread| thread.filled.load(Ordering::Relaxed).max(setup.resumed)).min().filter(|_| phase == Phase::Fill);
    let save = || setup.checkpoint.as_ref().zip(filled()).map_or(Ok(()), |(checkpoint, done)| checkpoint.save(done));
    save().map_err(Failure::Usage)?;
    let (sender, receiver) = mpsc::channel();
    let outcomes = std::thread::scope(|scope| {
        for (thread, clients) in clients.into_iter().enumerate() {
            let (sender, intervals) = (sender.clone(), &intervals[thread]);
            scope.spawn(move || {
                let outcome = run_thread(setup, phase, shared, thread, threads, clients, intervals);
                if outcome.as_ref().map_or(true, |outcome| outcome.died.is_some()) {
                    shared.stop.store(true, Ordering::Relaxed);
                }
                let _ = sender.send(outcome);
            });
        }
        drop(sender);
        collect(shared.start, &receiver, || {
            intervals.iter().for_each(|thread| thread.move_seconds(&mut log));
            progress.second(&intervals, filled().map(|done| (done, options.share.part(options.items()))));
            save().unwrap_or_else(|why| tell(&why));
        })
    });
    save().unwrap_or_else(|why| tell(&why));
    intervals.iter().for_each(|thread| thread.move_seconds(&mut log));
    let (course, started_unix_ms) = (progress.finish(&intervals), shared.start_unix_us / 1000);
    let mut report = Report { threads, started_unix_ms, warmup_s, course, log, ..blank_report(setup, phase) };
    for (kind, op) in report.tally.ops.iter_mut().enumerate() {
        op.latencies = report.log.total(kind);
    }
    let (mut last_ns, mut saturation) = (0, 0.0);
    for outcome in outcomes {
        let outcome = outcome.map_err(|error| Failure::Usage(error.to_string()))?;
        report.tally.merge(&outcome.tally);
        report.died = report.died.or(outcome.died);
        last_ns = last_ns.max(outcome.last_ns);
        saturation = outcome.saturation.max(saturation);
    }
    // A run that ended early is measured over what it had.
    report.seconds = (window.until_ns.min(last_ns.max(1)) as f64 - window.from_ns as f64).max(0.0) / 1e9;
    if is_timed && report.died.is_none() {
        report.seconds = options.seconds;
    }
    Ok((report, saturation))
}

fn run_thread<C: Client>(
    setup: &Setup,
    phase: Phase,
    shared: &Shared,
    thread: usize,
    threads: usize,
    clients: Clients<C>,
    intervals: &Intervals,
) -> std::io::Result<Outcome> {
    let options = &setup.options;
    if let Some(cores) = &options.cores {
        let core = cores.0[thread];
        pin_to_core(core).map_err(|error| std::io::Error::new(error.kind(), format!("--cores: core {core}: {error}")))?;
    }
    let mut books = Books::new(window_of(options, phase), &setup.values, setup.ledger.as_ref());
    books.needs_all = phase == Phase::Verify && options.verify_all;
    let source = source_of(setup, phase, thread, clients.conns, threads);
    let names = options.key_names().expect("the options were validated");
    Ok(Worker::new(shared, books, source, names, clients.pool, clients.queues).run(intervals))
}

/// Waits until all threads are through.
fn collect<T>(start: Instant, receiver: &mpsc::Receiver<T>, mut each_second: impl FnMut()) -> Vec<T> {
    let mut outcomes = Vec::new();
    let mut seconds = 0u64;
    loop {
        let due = (start + Duration::from_secs(seconds + 1) + COLLECT_AFTER).saturating_duration_since(Instant::now());
        match receiver.recv_timeout(due) {
            Ok(outcome) => outcomes.push(outcome),
            Err(mpsc::RecvTimeoutError::Disconnected) => return outcomes,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                seconds += 1;
                each_second();
            }
        }
    }
}
