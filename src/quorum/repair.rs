//! Repair in the background, always on: each core keeps the hash trees of its vnodes up to date, compares them with the other replicas'
//! one pair at a time, and answers those who compare with it. What is compared and copied is decided in `cluster::repair` and
//! `cluster::repair_plan`; the engine is asked through `antientropy`.
//!
//! What it costs is bounded: one page of dirty leaves every `REPAIR_SCAN_MS` and a tenth of the time, one comparison every
//! `REPAIR_PAUSE_MS`, and `REPAIR_BYTES_A_SECOND` of messages. A comparison that is cut off (no link, no answer, another epoch of the
//! vnode, a disk that fails) is gone on with later where it had come to. Nothing here ever ends the cluster.
//!
//! A session of forgetting (`forget`) makes its comparisons with what is here, and is answered like others once its fence is durable.

pub(crate) mod antientropy;
pub(crate) mod catch_up;
pub(crate) mod forget;
pub(crate) mod forgetting;
pub(crate) mod handoff;
pub(crate) mod hashing;
pub mod hints;
mod in_use;
pub(crate) mod mend;
mod page_pace;
pub(crate) mod trees;
pub mod witness;

use super::cluster::Cluster;
use crate::repair::antientropy::{list, page_for, read};
use crate::repair::trees::add;
use crate::store::intake::Intake;
use crate::store::refusal_of;
use ringkv_base::limits::{
    REPAIR_ANSWER_MS_MAX, REPAIR_BYTES_A_SECOND, REPAIR_PAGE_BYTES, REPAIR_PAUSE_MS, REPAIR_SCAN_IDLE_MS, REPAIR_SCAN_MS, REPAIR_SCAN_REST,
};
use ringkv_base::record::{NamespaceId, Token, core_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::forget::Session;
use ringkv_cluster::repair::merkle::Tree;
use ringkv_cluster::repair::plan::{Pair, begins};
use ringkv_cluster::repair::{
    Answer, Ask, CellCopy, Effect, Exchange, Outcome, Place, Question, Reply, Scope, Serve, Span, serve, tokens_of,
};
use ringkv_cluster::topology::settings::{MOVES_AT_ONCE, Work};
use ringkv_engine::EngineError;
use ringkv_engine::store::repair::{FoundCell, ListMax};
use ringkv_io::executor::signal::race;
use ringkv_io::{Class, within};
use ringkv_peers::links::At;
use ringkv_runtime::flow::budget::Reservation;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::peer::{Head, Refusal, encode_repair};
use ringkv_wire::peer_repair::RepairMessage;
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

/// How often a comparison that has used up its bytes looks whether there are more.
pub(crate) const CREDIT_EVERY: Duration = Duration::from_millis(10);
/// See `Cluster::pause_repair`: how many pauses it adds, and from which share of its time a core counts as busy.
const UNUSED_PAUSES: u32 = 15;
const BUSY_SHARE: f64 = 0.05;
/// A page of the scan that waited for a slow disk earns no longer rest than this, because comparisons may wait for the scan.
const REST_MAX: Duration = Duration::from_millis(250);
/// A replica waits this long for its tree before it refuses a comparison.
const BUILD_WAIT_MAX: Duration = Duration::from_millis(REPAIR_ANSWER_MS_MAX * 4 / 5);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// While the other replica's cells fill its answers, our lists shrink down to this. It would not get to their ends.
const PAGE_BYTES_MIN: usize = 2048;

/// Bytes that a comparison may send more after so long.
pub(crate) fn credit(since: Duration, bytes_a_second: usize) -> usize {
    (since.as_secs_f64() * bytes_a_second as f64) as usize
}

impl Cluster {
    /// Waits for `pause`. A busy core without any native keys then waits longer: it serves Redis clients, and has nothing to compare.
    pub(crate) async fn pause_repair(&self, usual: Duration, pause: impl Future<Output = ()>) {
        let before = self.io.turn_times().sum;
        pause.await;
        if self.repair.trees.are_unused() && self.io.turn_times().sum - before > BUSY_SHARE * usual.as_secs_f64() {
            self.io.sleep(UNUSED_PAUSES * usual).await;
        }
    }

    /// The vnodes of this core, and who is compared with whom: whenever the topology changes.
    pub(crate) fn set_repair_pairs(&self) {
        self.set_repair_pairs_of(0..=NamespaceId::MAX);
    }

    /// The same when these namespaces change.
    pub(crate) fn set_repair_pairs_of(&self, ids: RangeInclusive<NamespaceId>) {
        let (core, cores, namespaces) = (self.core(), self.node.cores, self.namespaces());
        let topology = self.topology();
        let (mut trees, mut pairs, mut all, mut first) = (Vec::new(), Vec::new(), Vec::new(), BTreeMap::new());
        self.repair.in_use.borrow_mut().retain(|id| namespaces.get(*id).is_some());
        for row in namespaces.rows().iter().filter(|row| ids.contains(&row.id) && !self.is_strict(row.id) && self.is_in_use(row)) {
            let namespace = row.id;
            self.repair.in_use.borrow_mut().insert(namespace);
            for vnode in (0..topology.vnodes()).filter(|vnode| core_of(*vnode, cores) == core) {
                let nodes = self.ring.party(namespace, vnode);
                if !nodes.contains(&self.me) || !self.moves.is_open(vnode, self.ring.rf(namespace)) {
                    continue;
                }
                trees.push((namespace, vnode));
                // While a vnode moves nothing of it is forgotten: fences that lead to nothing would refuse what its new owners need.
                if topology.replicas(vnode, self.ring.rf(namespace)).pending.is_none() {
                    all.push(self.ours(namespace, vnode, &nodes));
                }
                // A future owner fetches the vnode by itself (M2). A second comparison would copy it twice.
                let are_owners = |peer| [self.me, peer].iter().all(|node| topology.owns(*node, vnode, self.ring.rf(namespace)));
                for peer in nodes.into_iter().filter(|peer| *peer != self.me && are_owners(*peer)) {
                    let pair = Pair { namespace, vnode, peer };
                    pairs.extend(begins(self.me, peer, vnode).then_some(pair));
                    if !Cluster::is_always_in_use(row) {
                        first.entry((namespace, peer, self.ring.core_of_vnode(peer, vnode))).or_insert(pair);
                    }
                }
            }
        }
        self.sinks.set_lanes(&ids);
        self.forget.set_pairs(&ids, &all);
        self.repair.trees.set_pairs(&self.engine, &ids, trees);
        let mut plan = self.repair.plan.borrow_mut();
        plan.set_pairs(self.io.now(), &ids, pairs.into_iter().chain(first.values().copied()));
        plan.set_first(&ids, first.into_values());
    }
}

/// Begins to scan and to compare, for as long as the shard lives.
pub(crate) fn start(cluster: &Rc<Cluster>) {
    cluster.set_repair_pairs();
    cluster.repair.plan.borrow_mut().waits_for_all = Planted::RoundWaitsForDead.is_in(cluster.planted);
    if cluster.topology().is_founded() {
        cluster.repair.plan.borrow_mut().has_returned();
    }
    drop(cluster.io.spawn(Class::Foreground, keep_reporting(cluster.clone())));
    drop(cluster.io.spawn(Class::Replication, mend::keep_mending(cluster.clone())));
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move { keep_trees(&ours).await }));
    if Planted::RepairOff.is_in(cluster.planted) {
        return;
    }
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move { compare_all(&ours).await }));
}

/// Follows the namespaces in use. Tells the node how far this core's repair is behind, and the rate of the scrub.
async fn keep_reporting(cluster: Rc<Cluster>) {
    while !cluster.is_ending() {
        cluster.use_written_namespaces();
        let arrears = cluster.repair.plan.borrow().arrears(cluster.io.now(), |node| cluster.is_alive(node));
        cluster.node.health().publish_arrears(cluster.core(), arrears);
        cluster.node.care().inspect(|care| care.set_scrub_rate(cluster.topology().rate(Work::Scrub) as u64));
        cluster.io.tick(REPORT_EVERY).await;
    }
}

async fn keep_trees(cluster: &Rc<Cluster>) {
    while !cluster.io.is_shutting_down() && !cluster.is_closing() {
        let began = cluster.io.now();
        let (io, trees) = (&cluster.io, &cluster.repair.trees);
        match trees.scan_step(&cluster.engine, io.wall_ms()).await {
            Ok(true) => io.sleep(Duration::from_millis(REPAIR_SCAN_MS).max(io.now().since(began) * REPAIR_SCAN_REST).min(REST_MAX)).await,
            // A failure of the disk is told by who serves.
            Ok(false) | Err(_) => race(io.sleep(Duration::from_millis(REPAIR_SCAN_IDLE_MS)), trees.is_awaited.wait()).await,
        }
    }
}

async fn compare_all(cluster: &Rc<Cluster>) {
    loop {
        // A higher rate also shortens the rounds over replicas that are equal.
        let times = (cluster.topology().rate(Work::Repair) / REPAIR_BYTES_A_SECOND).clamp(1, REPAIR_PAUSE_MS as usize);
        let pause = Duration::from_millis(REPAIR_PAUSE_MS / times as u64);
        cluster.pause_repair(pause, cluster.io.tick(pause)).await;
        if cluster.io.is_shutting_down() || cluster.is_closing() {
            return;
        }
        let next = cluster.repair.plan.borrow_mut().next(cluster.io.now());
        let Some((pair, resume)) = next else { continue };
        if cluster.engine.has_lost_in(pair.namespace, pair.vnode) {
            continue;
        }
        // The pause has paid for its first question.
        let comparison =
            Comparison::new(cluster, pair).map(|it| Comparison { free_bytes: credit(CREDIT_EVERY, REPAIR_BYTES_A_SECOND), ..it });
        let ended = match &comparison {
            Some(comparison) => comparison.run(resume).await,
            None => Err(resume),
        };
        let mut plan = cluster.repair.plan.borrow_mut();
        match ended {
            Ok(differing) => plan.compared(cluster.io.now(), pair, differing),
            Err(_) if comparison.is_some_and(|it| it.is_refused.get()) => plan.refused(pair),
            Err(resume) => {
                let start = cluster.first_token(pair.vnode);
                plan.cut_off(cluster.io.now(), pair, resume.filter(|token| *token > start));
            }
        }
    }
}

/// A comparison that this core makes.
pub(crate) struct Comparison<'a> {
    pub cluster: &'a Rc<Cluster>,
    pub scope: Scope,
    pub at: At,
    /// Whose rate bounds what it sends and gets.
    pub work: Work,
    /// What it may send at once, before that rate counts.
    pub free_bytes: usize,
    /// Cells of the other that were refused here.
    pub refused: Cell<u64>,
    /// The other has answered that it does not compare this vnode now.
    pub is_refused: Cell<bool>,
}

impl<'a> Comparison<'a> {
    /// None: the topology has just changed, or the vnode must be mended first.
    pub(crate) fn new(cluster: &'a Rc<Cluster>, pair: Pair) -> Option<Comparison<'a>> {
        cluster.begin_using(pair.namespace);
        let topology = cluster.topology();
        let core = cluster.ring.core_of_vnode(pair.peer, pair.vnode).filter(|_| !cluster.engine.has_lost_in(pair.namespace, pair.vnode))?;
        let scope = Scope { namespace: pair.namespace, vnode: pair.vnode, epoch: topology.epoch_of(pair.vnode) };
        Some(Comparison::of(cluster, scope, At { node: pair.peer, core }))
    }

    pub(crate) fn of(cluster: &'a Rc<Cluster>, scope: Scope, at: At) -> Comparison<'a> {
        Comparison { cluster, scope, at, work: Work::Repair, free_bytes: 0, refused: Cell::new(0), is_refused: Cell::new(false) }
    }

    /// To its end: how many places differed. Err: it was cut off, and is to be gone on with from there.
    pub(crate) async fn run(&self, resume: Option<Token>) -> Result<u64, Option<Token>> {
        self.cluster.repair.trees.built((self.scope.namespace, self.scope.vnode)).await;
        let mut intake = Intake::new(&self.cluster.store, &self.cluster.repair, self.scope, None);
        let ended = self.exchange(resume, &mut intake).await;
        intake.finish().await.map_err(|_| resume).and(ended)
    }

    async fn exchange(&self, resume: Option<Token>, intake: &mut Intake<'_>) -> Result<u64, Option<Token>> {
        let (repair, io) = (&self.cluster.repair, &self.cluster.io);
        add(&repair.exchanges, 1);
        let depth = repair.trees.with(self.scope.namespace, self.scope.vnode, |tree| tree.leaves_log2()).ok_or(None)?;
        let mut effects = Vec::new();
        let mut exchange = Exchange::new(io.now(), repair.exchanges.get(), self.scope, None, depth, resume, &mut effects);
        exchange.on_tick(io.now(), self.free_bytes, &mut effects);
        let (mut credited, mut page_bytes) = (io.now(), REPAIR_PAGE_BYTES);
        loop {
            let went = match effects.pop() {
                None => {
                    io.sleep(CREDIT_EVERY).await;
                    let since = io.now().since(std::mem::replace(&mut credited, io.now()));
                    let rate = self.cluster.topology().rate(self.work) / if self.work == Work::Moves { MOVES_AT_ONCE } else { 1 };
                    exchange.on_tick(io.now(), credit(since, rate), &mut effects);
                    (!self.cluster.is_closing()).then_some(())
                }
                Some(Effect::Over(Outcome::Compared { differing, .. })) => return Ok(differing),
                Some(Effect::Over(outcome)) => {
                    self.is_over(outcome);
                    None
                }
                Some(Effect::Ask(ask)) => self.ask(ask).await.and_then(|answer| {
                    if let Reply::Diff(diff) = &answer.reply {
                        let is_full = diff.cells.iter().map(|copy| copy.cell.len()).sum::<usize>() > REPAIR_PAGE_BYTES * 3 / 4;
                        page_bytes = if is_full { page_bytes * 3 / 4 } else { page_bytes * 2 }.clamp(PAGE_BYTES_MIN, REPAIR_PAGE_BYTES);
                    }
                    self.with_tree(|tree| exchange.on_answer(io.now(), tree, answer, &mut effects))
                }),
                Some(Effect::List(span)) => {
                    let found = list(&self.cluster.engine, (&self.scope, &span), ListMax::of(page_bytes), io.wall_ms()).await;
                    found.ok().map(|(listing, _)| exchange.on_listed(io.now(), listing, &mut effects))
                }
                Some(Effect::Copy { store, read }) => match self.copy(intake, &store, &read).await {
                    None => None,
                    Some((refused, looked_at, cells)) => {
                        self.with_tree(|tree| exchange.on_copied(io.now(), tree, refused, looked_at, cells, &mut effects))
                    }
                },
            };
            if went.is_none() {
                return Err(Some(exchange.reached()));
            }
        }
    }

    fn is_over(&self, outcome: Outcome) {
        self.is_refused.set(outcome == Outcome::Refused);
        if outcome == Outcome::Malformed {
            self.cluster.stats.malformed();
            let node = self.at.node;
            self.cluster.notice(node, "comparison", || format!("a comparison with node {node} is given up: its answers make no sense"));
        }
    }

    fn with_tree(&self, step: impl FnOnce(&Tree)) -> Option<()> {
        self.cluster.repair.trees.with(self.scope.namespace, self.scope.vnode, step)
    }

    /// None: no answer.
    pub(crate) async fn ask(&self, ask: Ask) -> Option<Answer> {
        let cluster = self.cluster;
        let pushed = if let Question::Push(cells) = &ask.question { cells.len() } else { 0 };
        let deadline = cluster.io.now().plus(Duration::from_millis(REPAIR_ANSWER_MS_MAX));
        let listed = if let Question::Page(page) = &ask.question { Some(page.span.clone()) } else { None };
        if let Question::Level(_) = ask.question {
            let written = cluster.repair.trees.written((self.scope.namespace, self.scope.vnode));
            within(&cluster.io, deadline, cluster.engine.wait_durable(written)).await?.ok()?;
        }
        let (head, answer) = cluster.requests.ask_repair(cluster, self.at, &RepairMessage::Ask(ask), deadline).await?;
        match head.epoch.cmp(&cluster.epoch()) {
            Ordering::Greater => cluster.fetch_topology(self.at.node),
            Ordering::Less => cluster.correct(self.at.node),
            Ordering::Equal => {}
        }
        let RepairMessage::Answer(answer) = answer else { return None };
        listed.iter().for_each(|span| doubt_if_equal(cluster, &self.scope, span, &answer));
        if let Reply::Stored { refused } = &answer.reply {
            add(&cluster.repair.sent, pushed.saturating_sub(*refused as usize));
        }
        Some(answer)
    }

    /// Stores and reads, for `Exchange::on_copied`: copies that were refused, places looked at, cells found. None: the disk fails.
    pub(crate) async fn copy(&self, intake: &mut Intake<'_>, copies: &[CellCopy], places: &[Place]) -> Option<(u32, usize, Vec<CellCopy>)> {
        let cluster = self.cluster;
        let refused = intake.store(copies).await.ok()?;
        add(&self.refused, refused as usize);
        if self.work == Work::Moves {
            // A new owner only takes. The old one may have a full disk, and repair brings it what it lacks.
            return Some((refused, places.len(), Vec::new()));
        }
        let room = room_for_copies(cluster, places, &[]).await.ok()?;
        let (looked_at, cells) = read(&cluster.engine, places, &[], cluster.io.wall_ms()).await.ok()?;
        drop(room);
        Some((refused, looked_at, cells))
    }
}

/// The vnode moves to the node, which was none of its owners.
fn comes_to(cluster: &Cluster, scope: &Scope, node: u64) -> bool {
    let (topology, rf) = (cluster.topology(), cluster.ring.rf(scope.namespace));
    topology.replicas(scope.vnode, rf).pending.is_some() && !topology.owns(node, scope.vnode, rf)
}

/// A place among the disk reads, and how large a value is read in one piece, if one is.
type ReadPermit = (ringkv_runtime::flow::admit::Permit, Option<usize>);

/// A move gives way to clients, unless a copy of the vnode is missing or an operator has set the rate.
fn move_duty(cluster: &Cluster, scope: &Scope) -> f64 {
    let (roster, topology) = (cluster.ring.roster(scope.namespace, cluster.first_token(scope.vnode)), cluster.topology());
    let copies = roster.owners().iter().filter(|node| cluster.is_alive(**node)).count();
    let is_whole = copies >= topology.copies_of(scope.namespace, cluster.ring.created_rf(scope.namespace));
    if is_whole && !topology.has_rate(Work::Moves) { cluster.engine.least_duty() } else { 1.0 }
}

/// If two lists agree although the hashes did not, a hash may be out of date.
fn doubt_if_equal(cluster: &Cluster, scope: &Scope, listed: &Span, answer: &Answer) {
    if let Reply::Diff(diff) = &answer.reply
        && (diff.differing, diff.cells.len(), diff.wants.len()) == (0, 0, 0)
    {
        cluster.repair.trees.doubt((scope.namespace, scope.vnode), tokens_of(listed, diff.until.as_ref()));
    }
}

async fn room_for_copies(cluster: &Cluster, places: &[Place], listed: &[FoundCell]) -> Result<ReadPermit, EngineError> {
    let is_listed = |place: &Place| listed.binary_search_by(|found| found.place.cmp(place)).is_ok();
    let large = match places.first() {
        Some(place) if !is_listed(place) => cluster.engine.large_at(place).await?,
        _ => None,
    };
    Ok((cluster.admit.read(large.unwrap_or(REPAIR_PAGE_BYTES)).await, large))
}

/// Somebody compares with this core.
pub(crate) fn handle_repair(cluster: &Rc<Cluster>, ticket: Ticket, from: u64, head: Head, ask: Ask) {
    let (topology, scope, session, exchange, turn) = (cluster.topology(), ask.scope, ask.session, ask.exchange, ask.turn);
    if head.epoch > topology.epoch() {
        cluster.fetch_topology(from);
    }
    cluster.begin_using(scope.namespace);
    let is_epoch = scope.vnode < topology.vnodes() && scope.epoch == topology.epoch_of(scope.vnode);
    let is_fenced = session.is_none_or(|session| {
        cluster.forget.serves(&cluster.engine, &scope, session) && cluster.sinks.fits_ties((scope.namespace, scope.vnode), session.up_to)
    });
    // A founder that has lost its disk knows of no founding (M3).
    let is_whole = is_epoch && topology.is_founded() && !cluster.engine.has_lost_in(scope.namespace, scope.vnode);
    let is_served = is_whole && is_fenced && head.deadline_ms > 0;
    let served = cluster.repair.trees.with(scope.namespace, scope.vnode, |tree| serve(tree, is_served, ask));
    let (pair, deadline) = ((scope.namespace, scope.vnode), cluster.deadline(head.deadline_ms));
    let served = match served.unwrap_or(Serve::Answer(Answer { exchange, turn, reply: Reply::Refused })) {
        served @ Serve::Answer(Answer { reply: Reply::Opened { .. }, .. }) if cluster.repair.trees.is_building(pair) => served,
        Serve::Answer(answer @ Answer { reply: Reply::Differing(_), .. }) => {
            let receipt = Receipt::of(cluster.repair.trees.written(pair));
            return cluster.answer_frames_when(&ticket, receipt, deadline, &repair_frame(cluster, &ticket, answer));
        }
        Serve::Answer(answer) => return answer_repair(cluster, &ticket, answer),
        served => served,
    };
    let bytes = if let Serve::Store(cells, _) = &served { cells.iter().map(|copy| copy.place.len() + copy.cell.len()).sum() } else { 0 };
    let Some(reservation) = cluster.repair.room_for(bytes).filter(|_| cluster.admit.begin()) else {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    };
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move {
        serve_repair(&ours, (&ticket, from), (&scope, session), served, deadline, reservation).await;
        ours.admit.end();
    }));
}

async fn serve_repair(
    cluster: &Cluster,
    (ticket, from): (&Ticket, u64),
    (scope, session): (&Scope, Option<Session>),
    served: Serve,
    deadline: Mono,
    reservation: Reservation,
) {
    let answer = match served {
        Serve::Answer(opened) => {
            let built = cluster.io.within(BUILD_WAIT_MAX, cluster.repair.trees.built((scope.namespace, scope.vnode))).await;
            built.map(|()| opened).ok_or(Refusal::Overloaded)
        }
        Serve::Store(cells, then) => {
            let refused = Intake::new(&cluster.store, &cluster.repair, *scope, session).store(&cells).await;
            refused.map(|refused| then.stored(refused)).map_err(|error| refusal_of(&cluster.engine, &error))
        }
        Serve::List(span, then) => {
            let is_move = comes_to(cluster, scope, from);
            if is_move {
                cluster.io.sleep_until(cluster.repair.pages.reserve(cluster.io.now(), move_duty(cluster, scope))).await;
            }
            let (max, began) = (page_for(then.is_all_wanted() || is_move), cluster.io.now());
            match list(&cluster.engine, (scope, &span), max, cluster.io.wall_ms()).await {
                Ok((listing, found)) => {
                    let (places, then) = then.listed(listing);
                    serve_copies(cluster, ticket, (scope, &span), (&places, &found), then, deadline).await;
                    if is_move {
                        let bytes = found.iter().map(|cell| cell.place.len() + cell.bytes.len()).sum();
                        cluster.repair.pages.note_page(cluster.io.read_clock().since(began), bytes);
                    }
                    return;
                }
                Err(error) => Err(refusal_of(&cluster.engine, &error)),
            }
        }
    };
    drop(reservation);
    match answer {
        Ok(answer) => answer_repair(cluster, ticket, answer),
        Err(why) => cluster.refuse_peer(ticket, why),
    }
}

/// Answers with what the asker lacks. A large value waits until there is room for it.
async fn serve_copies(
    cluster: &Cluster,
    ticket: &Ticket,
    (scope, span): (&Scope, &Span),
    (places, listed): (&[Place], &[FoundCell]),
    then: ringkv_cluster::repair::Reading,
    deadline: Mono,
) {
    let (_permit, large) = match room_for_copies(cluster, places, listed).await {
        Ok(room) => room,
        Err(error) => return cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
    };
    let promise = match (&ticket.origin, large) {
        (Origin::Peer(conn), Some(len)) => match within(&cluster.io, deadline, conn.promise(len)).await {
            Some(Some(promise)) => Some(promise),
            _ => return cluster.refuse_peer(ticket, Refusal::Overloaded),
        },
        _ => None,
    };
    match read(&cluster.engine, places, listed, cluster.io.wall_ms()).await {
        Ok((looked_at, cells)) => {
            add(&cluster.repair.sent, cells.len());
            let answer = then.read(looked_at, cells);
            doubt_if_equal(cluster, scope, span, &answer);
            answer_repair(cluster, ticket, answer);
        }
        Err(error) => cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
    }
    drop(promise);
}

fn answer_repair(cluster: &Cluster, ticket: &Ticket, answer: Answer) {
    cluster.answer_frame(ticket, repair_frame(cluster, ticket, answer), true);
}

fn repair_frame(cluster: &Cluster, ticket: &Ticket, answer: Answer) -> Vec<u8> {
    let mut frame = Vec::new();
    encode_repair(&mut frame, ticket.id, Head { epoch: cluster.epoch(), deadline_ms: 0 }, &RepairMessage::Answer(answer));
    frame
}
