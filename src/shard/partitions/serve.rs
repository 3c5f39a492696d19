//! A request on its way to the leader of its partition. The core that takes it is its coordinator: it finds the leader, and tries again
//! when that changes. All tries of a write have one identity, so it happens once (R13, R14). A request may itself be what ends leaders,
//! so it is not sent to a third one.

use super::Partitions;
use super::fitness::Fitness;
use super::job::{Identity, Job, key_asked, may_write};
use super::question::JOB;
use super::run::Verdict;
use super::tend::preference;
use crate::common::answers::{ANSWER_BYTES_GUESS, TOO_MANY_WAIT};
use crate::common::mailbox::Mail;
use crate::common::ticket::{Origin, Ticket};
use crate::common::upstream::LOST_LEADERS_MAX;
use crate::flow::budget::Budget;
use crate::merging::failure::Failure;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::{CHUNK_BYTES, CONNECTION_REQUESTS_MAX};
use ringkv_base::record::{slot_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::raft::codec::{put_some, read_some};
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::signal::{Either, either};
use ringkv_io::{Class, within};
use ringkv_wire::command::{Command, ErrorCode, Level, Request};
use ringkv_wire::native::Form;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Between two tries that find no leader. It grows to the second.
const PAUSE_MS: (u64, u64) = (2, 40);
/// How often a coordinator looks whether the node that it has asked is alive.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long an answer is held back that has found nothing: at the leader, which sees changes, and elsewhere.
const WAIT_HERE: Duration = Duration::from_millis(100);
const WAIT_ELSEWHERE: Duration = Duration::from_millis(20);
/// Jobs that a core has with one node. A link with too many open questions is not read, and then their letters could not come.
const FORWARDS_MAX: usize = CONNECTION_REQUESTS_MAX / 2;

/// What a core has as a coordinator.
pub(crate) struct Seats {
    coordinator: u64,
    writes: Cell<u64>,
    /// By vnode: how many seats there are, and which are free.
    seats: RefCell<Vec<(u32, Vec<u32>)>>,
    forwards: RefCell<BTreeMap<NodeId, Rc<Budget>>>,
}

impl Seats {
    /// `coordinator` is drawn at random.
    pub(crate) fn new(coordinator: u64) -> Seats {
        Seats { coordinator, writes: Cell::new(0), seats: RefCell::default(), forwards: RefCell::default() }
    }

    fn take(&self, vnode: u32) -> Identity {
        let mut seats = self.seats.borrow_mut();
        if seats.len() <= vnode as usize {
            seats.resize(vnode as usize + 1, (0, Vec::new()));
        }
        let (count, free) = &mut seats[vnode as usize];
        let seat = free.pop().unwrap_or_else(|| std::mem::replace(count, *count + 1));
        self.writes.update(|writes| writes + 1);
        Identity { coordinator: self.coordinator, seat, number: self.writes.get(), is_repeated: false }
    }

    fn free(&self, vnode: u32, identity: Identity) {
        self.seats.borrow_mut()[vnode as usize].1.push(identity.seat);
    }

    /// Whether this core coordinates that write.
    pub(super) fn are_of(&self, identity: &Identity) -> bool {
        identity.coordinator == self.coordinator
    }

    /// No write to this vnode is under way from here.
    fn are_free(&self, vnode: u32) -> bool {
        self.seats.borrow().get(vnode as usize).is_none_or(|(count, free)| *count as usize == free.len())
    }
}

impl Verdict {
    fn encode(self) -> Vec<u8> {
        match self {
            Verdict::Answer { frames, waits_for } => [&[u8::from(waits_for.is_some())][..], &frames].concat(),
            Verdict::Failed(failure) => [&[2][..], &(failure.code as u16).to_le_bytes(), failure.message.as_bytes()].concat(),
            Verdict::Elsewhere(leader) => {
                let mut out = vec![3];
                put_some(&mut out, leader);
                out
            }
            Verdict::Lost => vec![4],
        }
    }

    fn decode(bytes: &[u8]) -> Result<Verdict, Malformed> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            waits @ (0 | 1) => Verdict::Answer { frames: reader.rest().to_vec(), waits_for: (waits == 1).then_some((0, 0)) },
            2 => {
                let code = ErrorCode::from_u16(reader.u16()?).unwrap_or(ErrorCode::Failed);
                Verdict::Failed(Failure::new(code, String::from_utf8_lossy(reader.rest()).into_owned()))
            }
            3 => Verdict::Elsewhere(read_some(&mut reader)?),
            _ => Verdict::Lost,
        })
    }
}

impl Partitions {
    /// Carries out a request of a vnode that belongs to this core; in a task, if it has to wait.
    pub(crate) fn serve(self: &Rc<Partitions>, ticket: Ticket, request: &Request<'_>, form: Form, body: &[u8]) {
        let (key, is_write) = (key_asked(&request.command), may_write(&request.command));
        let vnode = match &request.command {
            Command::Scan(scan) => scan.vnode,
            _ => vnode_of(token_of(key.unwrap_or_default()), self.node.vnodes),
        };
        let reads_anywhere = !is_write && self.levels(request).read == Level::One;
        let (namespace, slot, id) = (request.namespace, key.map(slot_of), ticket.id);
        let mut job = Rc::new(Job { namespace, vnode, slot, id, form, body: body.to_vec(), reads_anywhere, identity: None });
        // A read must not pass a write that came before it.
        let is_quick = !is_write && !matches!(request.command, Command::Scan(_)) && self.seats.are_free(vnode);
        if let Some(frames) = is_quick.then(|| self.read_at_once(&job)).flatten().filter(|frames| frames.len() <= ANSWER_BYTES_GUESS) {
            return self.answer_frame(&ticket, frames, true);
        }
        if !self.admit.begin() {
            return self.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
        }
        let identity = is_write.then(|| self.seats.take(vnode));
        // A node alone never changes its leader.
        Rc::make_mut(&mut job).identity = identity.filter(|_| self.cluster.is_some());
        let (this, deadline, kept) =
            (self.clone(), self.deadline(request.deadline_ms), self.keep(&ticket, body.len() + ANSWER_BYTES_GUESS));
        drop(self.io.spawn(Class::Foreground, async move {
            if let Err(failure) = this.answer_client(&ticket, job, is_write, deadline).await {
                failure.tell(&this, &ticket);
            }
            identity.iter().for_each(|identity| this.seats.free(vnode, *identity));
            drop(kept);
            this.admit.end();
        }));
    }

    /// A read whose client has no room for its answer lets go of it, and is done again. A write is answered in any case.
    async fn answer_client(self: &Rc<Partitions>, ticket: &Ticket, job: Rc<Job>, is_write: bool, deadline: Mono) -> Result<(), Failure> {
        let (mut room_bytes, mut _room) = (if is_write { usize::MAX } else { ANSWER_BYTES_GUESS }, None);
        loop {
            let frames = self.coordinate(job.clone(), is_write, deadline).await?;
            match &ticket.origin {
                _ if frames.len() <= room_bytes => {}
                &Origin::Core { core, ticket, room } if frames.len() > room => {
                    let (bytes, form, body) = (frames.len() + CHUNK_BYTES, job.form, job.body.clone());
                    self.mailbox.send(core.into(), Mail::NeedsRoom { ticket, bytes, form, body });
                    return Ok(());
                }
                Origin::Connection(conn) if conn.try_promise(frames.len()).is_none() => {
                    (room_bytes, _room) = (frames.len() + CHUNK_BYTES, None);
                    drop(frames);
                    _room = Box::pin(self.room_for(ticket, room_bytes, deadline)).await.map_err(|(code, why)| Failure::new(code, why))?;
                    continue;
                }
                _ => {}
            }
            self.answer_frame(ticket, frames, true);
            return Ok(());
        }
    }

    /// Tries until a replica answers.
    async fn coordinate(self: &Rc<Partitions>, mut job: Rc<Job>, is_write: bool, deadline: Mono) -> Result<Vec<u8>, Failure> {
        let (mut hint, mut is_doubtful, mut tries) = (None, false, 0);
        let mut lost_leaders = BTreeSet::new();
        let failure = loop {
            let target = self.target(&job, hint.take(), tries);
            let verdict = match target {
                Some(node) if node == self.me => self.run(&job, deadline).await,
                Some(node) => Box::pin(self.forward(node, &job, deadline)).await,
                None => Verdict::Elsewhere(None),
            };
            match verdict {
                Verdict::Answer { frames, waits_for: None } => return Ok(frames),
                Verdict::Answer { frames, waits_for: Some(batch) } => {
                    Box::pin(self.wait_for_change(job.vnode, batch)).await;
                    return Ok(frames);
                }
                Verdict::Failed(failure) => break failure,
                Verdict::Elsewhere(leader) => hint = leader.filter(|leader| Some(*leader) != target),
                Verdict::Lost => {
                    is_doubtful = is_write;
                    // A link to one node may break many times, so each node counts once.
                    lost_leaders.insert(target);
                    if lost_leaders.len() >= LOST_LEADERS_MAX {
                        // Clients do not repeat a request after this code.
                        break Failure::new(ErrorCode::Failed, "two leaders were lost while they had this request; it is not tried again");
                    }
                    Rc::make_mut(&mut job).identity.iter_mut().for_each(|identity| identity.is_repeated = true);
                }
            }
            tries += 1;
            if let Some(failure) = self.why_not(&job, deadline).or_else(|| (is_doubtful && job.identity.is_none()).then(Failure::unknown)) {
                break failure;
            }
            if hint.is_none() || tries > 2 {
                self.io.sleep(Duration::from_millis((PAUSE_MS.0 * tries as u64).min(PAUSE_MS.1))).await;
            }
        };
        Err(if is_doubtful {
            Failure::new(ErrorCode::Unknown, format!("the write may still happen: {}", failure.message))
        } else {
            failure
        })
    }

    /// The node to ask next.
    fn target(&self, job: &Job, hint: Option<NodeId>, tries: usize) -> Option<NodeId> {
        let (replica, hears) = (self.replica(job.vnode).filter(|_| self.life.is_on.get()), |node: &NodeId| self.hears(*node, job.vnode));
        if job.reads_anywhere && tries == 0 && replica.as_ref().is_some_and(|replica| replica.state.borrow().is_whole()) {
            return Some(self.me);
        }
        // A replica that has left its group may never hear of the next leader.
        let known = replica.and_then(|replica| replica.leader()).filter(|leader| *leader == self.me || tries % 4 < 3);
        if let Some(leader) = hint.filter(hears).or(known.filter(hears)) {
            return Some(leader);
        }
        let mut others: Vec<NodeId> =
            preference(&self.placement(job.vnode)?).into_iter().filter(|node| *node != self.me).filter(hears).collect();
        if let Some(cluster) = self.cluster.as_ref().filter(|_| job.reads_anywhere) {
            cluster.detector.borrow().order(self.io.now(), &mut others);
        }
        others.sort_by_key(|node| self.is_sick(*node, job.vnode));
        others.get(tries.checked_rem(others.len())?).copied()
    }

    fn is_sick(&self, node: NodeId, vnode: u32) -> bool {
        self.fitness_of(node, vnode) == Some(Fitness::Sick)
    }

    /// Why another try makes no sense.
    fn why_not(&self, job: &Job, deadline: Mono) -> Option<Failure> {
        if self.is_closing() {
            return Some(Failure::new(ErrorCode::ShuttingDown, "this node is shutting down"));
        }
        let is_short = |it: &Placement| {
            let hears = |node| self.hears(node, job.vnode);
            self.life.is_on.get() && if job.reads_anywhere { !it.owners.iter().copied().any(hears) } else { !it.most_owners(hears) }
        };
        let Some(Placement { owners, .. }) = self.placement(job.vnode).filter(is_short) else {
            return (self.io.now() >= deadline).then(|| Failure::new(ErrorCode::DeadlinePassed, "the partition had no leader in time"));
        };
        let missing: Vec<NodeId> = owners.iter().copied().filter(|node| !self.hears(*node, job.vnode)).collect();
        let listed = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        let mut failure = Failure::unavailable((majority(owners.len()) as u16, (owners.len() - missing.len()) as u16));
        failure.message =
            format!("the partition needs a majority of nodes {}; no answer from {}", listed(&owners), listed(&missing)).into();
        Some(failure)
    }

    async fn forward(&self, node: NodeId, job: &Job, deadline: Mono) -> Verdict {
        let budget = self.seats.forwards.borrow_mut().entry(node).or_insert_with(|| Budget::new(FORWARDS_MAX)).clone();
        let (Some(_turn), true) = (within(&self.io, deadline, budget.take(1)).await, self.hears(node, job.vnode)) else {
            return Verdict::Elsewhere(None);
        };
        let mut question = vec![JOB];
        job.put(&mut question);
        let is_given_up = async {
            // A node whose disk hangs may never answer, and may read its links slowly.
            let is_replaced = || self.is_sick(node, job.vnode) && self.node.leaders().get(job.vnode).leader.is_some_and(|it| it != node);
            loop {
                self.io.sleep(LOOK_EVERY).await;
                if !self.hears(node, job.vnode) || self.is_closing() || is_replaced() {
                    return;
                }
            }
        };
        match either(self.ask(node, job.vnode, &question, deadline), is_given_up).await {
            Either::One(Ok(answer)) => Verdict::decode(&answer).unwrap_or(Verdict::Lost),
            Either::One(Err(Some(_))) => Verdict::Elsewhere(None),
            Either::One(Err(None)) | Either::Other(()) => Verdict::Lost,
        }
    }

    /// One try of another node's job. None: it makes no sense here.
    pub(super) async fn answer_job(self: &Rc<Partitions>, question: &[u8], deadline: Mono) -> Option<Vec<u8>> {
        let job = Job::read(question).ok().filter(|job| self.is_strict(job.namespace))?;
        Some(self.run(&Rc::new(job), deadline).await.encode())
    }

    /// Waits a moment, or until a batch of a term is applied here.
    async fn wait_for_change(&self, vnode: u32, (term, batch): (u64, u64)) {
        let Some(replica) = self.replica(vnode).filter(|_| term > 0) else { return self.io.sleep(WAIT_ELSEWHERE).await };
        let has_changed = || replica.state.borrow().leads_in(term).is_none_or(|lead| lead.applied >= batch);
        self.io.within(WAIT_HERE, replica.changed.until(has_changed)).await;
    }

    /// The node that clients of a vnode should ask instead of this one.
    pub(crate) fn better_node(&self, vnode: u32) -> Option<NodeId> {
        if self.node.leaders().get(vnode).leader == Some(self.me) { None } else { self.usual_node(vnode).filter(|node| *node != self.me) }
    }

    /// The node that leads a vnode when no election is under way, of those that are alive and have a port for Redis Cluster clients.
    pub(crate) fn usual_node(&self, vnode: u32) -> Option<NodeId> {
        let offers = preference(&self.placement(vnode)?).into_iter().filter_map(|node| Some((node, self.offer_of(node)?.1)));
        offers.min_by_key(|(_, is_unwilling)| *is_unwilling).map(|(node, _)| node)
    }
}
