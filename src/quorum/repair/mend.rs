//! Gets the ranges that this core has lost to damage back from the other replicas. `ringkv_cluster::repair::mend` has the rules.
//!
//! A comparison cannot do this. It takes all below the floor for equal, and it would spread values whose tombstones were lost. So a vnode
//! with a lost range takes part in none.

use super::antientropy::token_in;
use super::trees::add;
use super::witness::{Page, Question};
use crate::cluster::Cluster;
use crate::repair::witness;
use ringkv_base::codec::Reader;
use ringkv_base::limits::REPAIR_ANSWER_MS_MAX;
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version, vnode_of};
use ringkv_base::time::{Mono, hlc_ms};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::repair::mend::{Evidence, Step, step, weigh};
use ringkv_cluster::topology::NodeState;
use ringkv_engine::LostRange;
use ringkv_engine::format::parse_cell;
use ringkv_engine::store::repair::{TokenRange, check_copy};
use ringkv_io::executor::signal::{all, race};
use ringkv_runtime::errand::Errand;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// The pause after a pass that has left something. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A write that this replica has acknowledged may be on its way to the others for this long.
const IN_FLIGHT_MS: u64 = 2000;
/// A node that is being removed is no longer waited for when it has been gone this long.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(15);
const UNPROVEN: &str = "no replica is sure to have all writes of some keys; ringkv cluster accept-loss serves what is left of them";
const NOT_REPLICATED: &str = "the node's own records are damaged; replace it with ringkv cluster replace";

/// Why a range stays lost.
enum Hitch {
    /// Something has changed, or a disk or a link has failed. The next pass tries again.
    Passing,
    Silent(u64),
    Unproven,
    NotReplicated,
    DiskFull,
}

impl Hitch {
    fn sentence(&self) -> String {
        match self {
            Hitch::Passing => "its tries to fetch the keys fail; it goes on trying".to_owned(),
            Hitch::Silent(node) => needs_copy_of(*node),
            Hitch::Unproven => UNPROVEN.to_owned(),
            Hitch::NotReplicated => NOT_REPLICATED.to_owned(),
            Hitch::DiskFull => "its disk has no room for the keys; make room".to_owned(),
        }
    }
}

/// The obstacle that a node reports while its damage waits for another owner.
pub(crate) fn needs_copy_of(node: u64) -> String {
    format!("it needs the copy of node {node}: start or upgrade that node, replace it, or let it leave")
}

impl From<ringkv_engine::EngineError> for Hitch {
    fn from(error: ringkv_engine::EngineError) -> Hitch {
        if error.is_disk_full() { Hitch::DiskFull } else { Hitch::Passing }
    }
}

/// Runs as long as the shard does.
pub(super) async fn keep_mending(cluster: Rc<Cluster>) {
    let (engine, io) = (&cluster.engine, &cluster.io);
    let (mut pause, mut gone, mut accepted) = (PAUSE_MIN, BTreeMap::new(), None);
    while !cluster.is_ending() {
        let (changed, losses, mut lost) = (engine.damage_changed().wait(), engine.losses(), engine.lost_ranges());
        let Some(newest) = lost.iter().map(|lost| lost.newest).max() else {
            (pause, gone) = (PAUSE_MIN, BTreeMap::new());
            changed.await;
            continue;
        };
        let age_ms = cluster.now_ms().saturating_sub(hlc_ms(newest.hlc()));
        io.sleep(Duration::from_millis(IN_FLIGHT_MS.saturating_sub(age_ms))).await;
        accepted = engine.take_acceptance().then_some(losses).or(accepted);
        let pass = Pass { cluster: &cluster, losses, is_accepted: accepted == Some(losses), given_up: given_up(&cluster, &mut gone) };
        // The node reports only its first obstacle. One that holds a move up keeps the operator from ending the others.
        let topology = cluster.topology();
        lost.sort_by_cached_key(|range| !topology.moving().any(|vnode| vnode == vnode_of(range.tokens.first, cluster.node.vnodes)));
        let mut hitch = None;
        for range in lost {
            hitch = hitch.or(Box::pin(pass.mend(range)).await.err());
        }
        engine.set_obstacle(hitch.as_ref().filter(|_| pause == PAUSE_MAX).map(Hitch::sentence).as_deref());
        if hitch.is_some() && engine.losses() == losses {
            race(io.sleep(pause), engine.damage_changed().wait()).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }
}

/// The dead nodes that the operator is removing. Their moves may wait for this replica, so it must not wait for them.
fn given_up(cluster: &Cluster, gone_since: &mut BTreeMap<u64, Mono>) -> Vec<u64> {
    let (topology, now) = (cluster.topology(), cluster.io.now());
    let gives_up = !Planted::MoveWaitsForDamage.is_in(cluster.planted);
    let leaving = topology.nodes().iter().filter(|node| gives_up && node.state == NodeState::Leaving).map(|node| node.spec.id);
    *gone_since = leaving.filter(|node| cluster.is_gone(*node)).map(|node| (node, gone_since.get(&node).copied().unwrap_or(now))).collect();
    gone_since.iter().filter(|(_, since)| now.since(**since) >= GIVEN_UP_AFTER).map(|(node, _)| *node).collect()
}

/// One try at all lost ranges.
struct Pass<'a> {
    cluster: &'a Rc<Cluster>,
    losses: u64,
    is_accepted: bool,
    given_up: Vec<u64>,
}

/// What must stay the same while a vnode is mended: its epoch and its floor.
type Basis = (u64, Version);

impl Pass<'_> {
    fn basis(&self, namespace: NamespaceId, vnode: u32) -> Option<Basis> {
        let cluster = self.cluster;
        let is_open = cluster.moves.is_open(vnode, cluster.ring.rf(namespace)) && cluster.engine.losses() == self.losses;
        is_open.then(|| (cluster.topology().epoch_of(vnode), cluster.engine.marks(namespace, vnode).floor))
    }

    async fn mend(&self, LostRange { mut tokens, newest }: LostRange) -> Result<(), Hitch> {
        let (cluster, namespace, vnode) = (self.cluster, tokens.namespace, vnode_of(tokens.first, self.cluster.node.vnodes));
        let is_known = cluster.namespaces().get(namespace).is_some();
        if cluster.namespaces().is_removed(namespace) || is_known && !cluster.ring.party(namespace, vnode).contains(&cluster.me) {
            return Ok(cluster.engine.end_loss(vec![tokens], self.losses).await?);
        }
        if !is_known {
            return Err(Hitch::NotReplicated);
        }
        let (basis, mut outcome) = (self.basis(namespace, vnode).ok_or(Hitch::Passing)?, Ok(()));
        let job = Job { pass: self, namespace, vnode, basis, newest };
        loop {
            let (last, is_mended) = job.mend_front(tokens).await?;
            if is_mended {
                job.check()?;
                cluster.store.end_range((namespace, vnode), (tokens.first, last), 0);
                cluster.engine.end_loss(vec![TokenRange { last, ..tokens }], self.losses).await?;
                cluster.repair.forgive();
            } else {
                outcome = Err(Hitch::Unproven);
            }
            if last == tokens.last {
                return outcome;
            }
            tokens.first = last + 1;
        }
    }
}

/// The work on one range.
struct Job<'a> {
    pass: &'a Pass<'a>,
    namespace: NamespaceId,
    vnode: u32,
    basis: Basis,
    newest: Version,
}

impl Job<'_> {
    fn check(&self) -> Result<(), Hitch> {
        if self.pass.basis(self.namespace, self.vnode) == Some(self.basis) { Ok(()) } else { Err(Hitch::Passing) }
    }

    async fn ask(&self, node: u64, question: &Question) -> Option<Vec<u8>> {
        let cluster = Some(self.pass.cluster).filter(|cluster| cluster.is_alive(node))?;
        let deadline = cluster.io.now().plus(Duration::from_millis(REPAIR_ANSWER_MS_MAX));
        let answer = cluster.errand(node, self.vnode, Errand::Mend { question: &question.encode() }, deadline).await.ok()?;
        add(&cluster.repair.mend_bytes, answer.len());
        Some(answer)
    }

    /// Works on the first tokens, as far as the same witnesses are sound. Returns the last of them, and whether they are whole now.
    async fn mend_front(&self, tokens: TokenRange) -> Result<(Token, bool), Hitch> {
        let cluster = self.pass.cluster;
        let owners = cluster.ring.roster(self.namespace, tokens.first).owners().to_vec();
        let others = Vec::from_iter(owners.iter().copied().filter(|node| *node != cluster.me));
        let mut question = Question { tokens, epoch: self.basis.0, after: Vec::new(), places: Vec::new() };
        loop {
            let ours = witness::list_remains(cluster, &question).await?;
            let answers = all(others.iter().map(|node| self.ask(*node, &question)).collect()).await;
            let pages = others.iter().zip(answers).filter_map(|(node, bytes)| Some((*node, Page::decode(&bytes?, &question).ok()?)));
            let (nodes, pages): (Vec<u64>, Vec<Page>) = pages.unzip();
            let silent = Vec::from_iter(others.iter().copied().filter(|node| !nodes.contains(node) && !self.pass.given_up.contains(node)));
            let last = pages.iter().map(|page| page.last).fold(question.tokens.last, Token::min);
            let evidence = weigh(&Vec::from_iter(pages.iter().map(|page| page.witness)), owners.len(), silent.len(), self.newest);
            match evidence {
                Evidence::TooFew => return Err(Hitch::Silent(silent[0])),
                Evidence::Unproven if !self.pass.is_accepted && !Planted::MendingGuesses.is_in(cluster.planted) => {
                    return Ok((last, false));
                }
                Evidence::Unproven | Evidence::Enough => {}
            }
            let until = pages.iter().chain([&ours]).filter_map(|page| page.stopped_at.clone()).min().filter(|it| token_in(it) <= last);
            let is_covered = |place: &[u8]| token_in(place) <= last && until.as_deref().is_none_or(|until| place <= until);
            for (node, places) in nodes.into_iter().zip(self.compare(&ours, &pages, is_covered)?) {
                self.fetch(node, Question { places, after: Vec::new(), ..question }).await?;
            }
            if evidence == Evidence::Unproven {
                self.bury_fragments(&ours, is_covered).await?;
            }
            cluster.engine.wait_durable(cluster.engine.last()).await?;
            let Some(after) = until else { return Ok((last, true)) };
            (question.after, question.tokens.last) = (after, last);
        }
    }

    /// A large string may have lost chunks that no witness has. Its head would fail every read, so an accepted loss deletes the key.
    async fn bury_fragments(&self, ours: &Page, is_covered: impl Fn(&[u8]) -> bool) -> Result<(), Hitch> {
        for (place, cell) in ours.cells.iter().filter(|(place, _)| is_covered(place)) {
            if let Ok(Record { version, body: Body::Chunked { .. }, .. }) = parse_cell(cell)
                && self.pass.cluster.engine.read_remains(place).await?.is_none()
            {
                self.store(place, Record::tombstone(Version::put(version.hlc() + 1, 0)))?;
            }
        }
        Ok(())
    }

    /// Buries what was deleted. Returns the places to fetch from each witness.
    fn compare(&self, ours: &Page, pages: &[Page], is_covered: impl Fn(&[u8]) -> bool) -> Result<Vec<Vec<Vec<u8>>>, Hitch> {
        let (witnesses, mut wanted) = (Vec::from_iter(pages.iter().map(|page| page.witness)), vec![Vec::new(); pages.len()]);
        for place in BTreeSet::from_iter(pages.iter().chain([ours]).flat_map(|page| page.cells.keys()).filter(|place| is_covered(place))) {
            let cells = Vec::from_iter([ours].into_iter().chain(pages).map(|page| parse_cell(page.cells.get(place)?).ok()));
            match step(cells[0], &cells[1..], &witnesses) {
                Step::Fetch(from) => from.into_iter().for_each(|at| wanted[at].push(place.clone())),
                Step::Bury(version) => self.store(place, Record::tombstone(version))?,
            }
        }
        Ok(wanted)
    }

    async fn fetch(&self, node: u64, mut question: Question) -> Result<(), Hitch> {
        while !question.places.is_empty() {
            let answer = self.ask(node, &question).await.filter(|answer| !answer.is_empty()).ok_or(Hitch::Passing)?;
            let mut reader = Reader::new(&answer);
            while !reader.is_empty() && !question.places.is_empty() {
                // The cell may be gone since the list was made.
                let place = question.places.remove(0);
                self.store(&place, reader.bytes().and_then(|cell| check_copy(&place, cell)).map_err(|_| Hitch::Passing)?)?;
            }
        }
        Ok(())
    }

    fn store(&self, place: &[u8], cell: Record<'_>) -> Result<(), Hitch> {
        self.check()?;
        Ok(self.pass.cluster.store.put_mended(place, cell)?)
    }
}
