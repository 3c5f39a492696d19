//! The operator of a simulated cluster: joins, leaves, weights and replacements while clients work and faults happen. One change at a time
//! is ordered; whoever is up is asked, again and again, until somebody says that it is decided, or why it is not done. Beside that the
//! operator looks at the topology all the time, so that the run knows who is a member.

use crate::checks::final_look::Quiet;
use crate::cluster::air::Air;
use crate::cluster::orders::{self, NAMESPACE, PLAN_KEPT, Promise};
use crate::cluster::shape::wants_five_replicas;
use crate::cluster::{Run, address, gossip_address};
use crate::faults::estranged::Estranged;
use crate::faults::rot::ROT;
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};
use ringkv_base::time::Mono;
use ringkv_client::Answer;
use ringkv_cluster::topology::codec as topology_codec;
use ringkv_cluster::topology::takeover::all_takers;
use ringkv_cluster::topology::words::join_words;
use ringkv_cluster::topology::{NodeSpec, NodeState, Topology};
use ringkv_io::{Class, Io, SocketAddr, within};
use ringkv_wire::command::Command;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// What is ordered, as it is counted.
pub(crate) const JOIN: &str = "join decided";
pub(crate) const REJOIN: &str = "join of a node that had left decided";
pub(crate) const LEAVE: &str = "leave decided";
pub(crate) const REPLACE: &str = "replacement decided";
pub(crate) const WEIGHT: &str = "weight decided";
pub(crate) const FIVE_REPLICAS: &str = "five replicas of groups decided";
pub(crate) const THREE_REPLICAS: &str = "three replicas of groups decided";
pub(crate) const CANCEL: &str = "cancel decided";
/// What all know is known to a node that is up after this time.
const HEARD_MAX: Duration = Duration::from_secs(10);
/// A node fell, or was cut off, while vnodes moved.
pub(crate) const FELL_MEANWHILE: &str = "node fell while vnodes moved";
pub(crate) const CUT_MEANWHILE: &str = "node cut off while vnodes moved";

/// A member falls, and comes back on an empty disk.
pub(crate) const DISK_LOST: &str = "disk lost";

/// That befell a node that was taking vnodes over.
pub(crate) const TAKER_EMPTIED: &str = "disk lost while vnodes came to it";

/// A node died during a move, and the status advised to cancel that.
pub(super) const ADVISED: &str = "cancel advised";
/// The operator named another node than the dead one, and was refused.
pub(crate) const MISNAMED: &str = "change without a live majority refused";

/// A node was cut off from some of those that have, or take over, a vnode that moves.
pub(crate) const MOVERS_CUT: &str = "links to nodes that move a vnode cut";

/// What a change is refused for that would take a live majority away.
const NO_MAJORITY: &str = "without a live majority";
const LOOK_EVERY: Duration = Duration::from_millis(40);
const PATIENCE: Duration = Duration::from_secs(3);
/// While a member is dead, the operator reads the status this often.
const STATUS_EVERY: Duration = Duration::from_secs(5);
/// Members that a leave must leave.
const MEMBERS_MIN: usize = 3;

/// All know by then that a node is dead.
const KNOWN_DEAD: Duration = Duration::from_secs(4);

/// Whether the operator will once name the wrong node.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mistake {
    Never,
    Wanted,
    At(Mono),
}

/// A change that is to be made.
#[derive(Clone)]
pub(crate) struct Order {
    pub words: String,
    pub kind: &'static str,
}

/// What operator and run share.
pub(crate) struct Operator {
    order: RefCell<Option<Order>>,
    /// How often it was sent.
    tries: Cell<u32>,
    /// An order was refused after an earlier try, which a node may have accepted and will then complete.
    may_be_decided_late: Cell<bool>,
    /// How orders ended: kind, whether it is decided, what was said.
    ended: RefCell<Vec<(&'static str, bool, String)>>,
    pub mistake: Cell<Mistake>,
    /// The plan of the last change, until all has moved.
    promise: RefCell<Option<Promise>>,
    /// Until then, a `cancel` that was sent twice may still undo a later change.
    cancels_until: Cell<Mono>,
    /// When `may_be_cancelled` was last called.
    looked: Cell<Mono>,
    /// Why the order is not decided yet.
    pub waits_for: RefCell<String>,
    /// The newest topology that anybody showed.
    known: RefCell<Topology>,
    /// The epoch that the last order made: what is known is older until somebody shows that.
    made: Cell<u64>,
    /// Founders that have not shown yet that they know of the founding.
    unaware: RefCell<BTreeSet<SocketAddr>>,
    /// Who can be asked: nodes that were started.
    pub(crate) servers: RefCell<Vec<SocketAddr>>,
    stop: Cell<bool>,
}

impl Operator {
    pub(crate) fn new(founding: Topology) -> Operator {
        let addresses = founding.nodes().iter().map(|node| node.spec.native.parse().expect("an address"));
        Operator {
            unaware: RefCell::new(addresses.collect()),
            order: RefCell::default(),
            tries: Cell::new(0),
            may_be_decided_late: Cell::new(false),
            ended: RefCell::default(),
            mistake: Cell::new(Mistake::Never),
            promise: RefCell::default(),
            cancels_until: Cell::default(),
            looked: Cell::default(),
            waits_for: RefCell::default(),
            known: RefCell::new(founding),
            made: Cell::new(1),
            servers: RefCell::default(),
            stop: Cell::new(false),
        }
    }

    pub(crate) fn known(&self) -> Topology {
        self.known.borrow().clone()
    }

    /// Nothing is ordered, and nothing moves as far as the operator has seen.
    pub(crate) fn is_idle(&self) -> bool {
        let known = self.known.borrow();
        self.order.borrow().is_none() && known.moving().len() == 0 && known.epoch() >= self.made.get()
    }

    /// Until then a founder that is lost takes the founding with it, and there is nothing to be ordered.
    pub(crate) fn all_know_founding(&self) -> bool {
        self.unaware.borrow().is_empty()
    }

    /// Whether a `cancel` may still be under way. A leap of time delivers nothing, so it does not count.
    fn may_be_cancelled(&self, now: Mono) -> bool {
        let before = self.looked.replace(now);
        if before < self.cancels_until.get() && now.since(before) > 2 * PATIENCE {
            self.cancels_until.update(|until| until.plus(now.since(before)));
        }
        now < self.cancels_until.get()
    }

    /// Stops repeating the order that is not decided yet.
    pub(super) fn withdraw(&self) {
        self.order.take();
        self.promise.take();
    }

    /// Whether the order is refused for want of dead nodes, and does not remove all of them. They must go first.
    fn is_held_up_by(&self, dead: &[usize]) -> bool {
        let names = |order: &Order, node: &usize| order.words.split(' ').any(|word| word.parse() == Ok(node + 1));
        let removes_all = |order: &Order| [LEAVE, REPLACE].contains(&order.kind) && dead.iter().all(|node| names(order, node));
        self.waits_for.borrow().contains("this change would leave") && self.order.borrow().as_ref().is_some_and(|order| !removes_all(order))
    }

    /// The operator is not idle until he has seen the epoch that an answer begins with.
    pub(super) fn await_epoch_of(&self, said: &str) {
        let epoch = said.strip_prefix("epoch ").and_then(|rest| rest.split(':').next()?.parse().ok());
        self.made.set(self.made.get().max(epoch.unwrap_or(0)));
    }

    pub(crate) fn is_member(&self, node: u64) -> bool {
        self.known.borrow().index_of(node).is_some()
    }
}

/// The operator's work, on a machine of its own.
async fn work(io: Io, operator: Rc<Operator>) {
    while !operator.stop.get() {
        io.sleep(LOOK_EVERY).await;
        operator.may_be_cancelled(io.now());
        let servers = operator.servers.borrow().clone();
        let Some(at) = io.random_u64().checked_rem(servers.len() as u64) else { continue };
        // It may fall in the middle, or be cut off from all others.
        let _ = within(&io, io.now().plus(PATIENCE), visit(&io, servers[at as usize], &operator)).await;
    }
}

async fn visit(io: &Io, server: SocketAddr, operator: &Operator) -> Result<(), String> {
    let mut quiet = Quiet::open(io.clone(), server).await?;
    look(&mut quiet, server, operator).await?;
    let order = operator.order.borrow().clone();
    if let Some(Order { words, kind }) = order {
        let plan = if [NAMESPACE, CANCEL, orders::RATE].contains(&kind) {
            None
        } else {
            orders::send(&mut quiet, &format!("plan {words}")).await?.ok()
        };
        if kind == CANCEL {
            operator.cancels_until.set(io.now().plus(crate::cluster::STUCK));
        }
        operator.tries.update(|tries| tries + 1);
        match orders::send(&mut quiet, &words).await? {
            Ok(Answer::Text(said)) => {
                // Another change may have come between the two.
                // So may the death of a node. Then the two answers name different nodes as down.
                let avoided = |text: &str| text.trim_end().split_once("get nothing").map(|(_, nodes)| nodes.to_owned());
                let promise = match plan {
                    Some(Answer::Text(plan)) if avoided(&plan) == avoided(&said) => Promise::read(&plan),
                    _ => None,
                };
                let is_cancelled = operator.order.borrow().as_ref().is_some_and(|order| order.kind == CANCEL);
                let is_cancelled = is_cancelled || operator.may_be_cancelled(io.now());
                operator.promise.replace(promise.filter(|it| !is_cancelled && said.starts_with(&format!("epoch {}:", it.epoch))));
                end(operator, kind, true, said);
            }
            Ok(_) if kind == NAMESPACE => end(operator, kind, true, words),
            Ok(other) => return Err(format!("words are answered with {other:?}")),
            Err(error) => {
                let said = error.to_string();
                // A wrong name is not repeated.
                let is_misnamed = kind == MISNAMED && said.contains(NO_MAJORITY);
                // Who could not reach enough others, was in the middle of something, or does not know yet that a move has ended, has not
                // the last word.
                let is_final = ![
                    "answered in time",
                    "all the time",
                    "did not answer",
                    "can be reached",
                    "shutting down",
                    "still moving",
                    "waits until all",
                    "is not known to gossip",
                    "does not take it",
                    "need cluster version 4",
                    NO_MAJORITY,
                ]
                .iter()
                .any(|part| said.contains(part));
                operator.waits_for.replace(said.clone());
                if is_final || is_misnamed || kind == NAMESPACE {
                    end(operator, kind, false, said);
                }
            }
        }
        look(&mut quiet, server, operator).await?;
    }
    Ok(())
}

fn end(operator: &Operator, kind: &'static str, decided: bool, said: String) {
    operator.await_epoch_of(&said);
    let was_repeated = operator.tries.take() > 1;
    operator.may_be_decided_late.update(|may| may || was_repeated && !decided);
    operator.ended.borrow_mut().push((kind, decided, said));
    operator.order.take();
}

async fn look(quiet: &mut Quiet, server: SocketAddr, operator: &Operator) -> Result<(), String> {
    let Ok(Answer::Text(text)) = quiet.ask(0, Command::Cluster { words: "topology" }).await? else {
        return Err("no topology".to_owned());
    };
    let digits: Vec<u8> = text.bytes().filter_map(|digit| (digit as char).to_digit(16)).map(|digit| digit as u8).collect();
    let bytes: Vec<u8> = digits.chunks(2).map(|pair| pair.iter().fold(0, |byte, digit| byte << 4 | digit)).collect();
    let topology = topology_codec::decode(&bytes).map_err(|error| error.to_string())?;
    if topology.is_founded() {
        operator.unaware.borrow_mut().remove(&server);
    }
    let mut known = operator.known.borrow_mut();
    if topology.epoch() > known.epoch() {
        *known = topology;
    }
    Ok(())
}

pub(super) fn ids_of(nodes: &[usize]) -> String {
    Vec::from_iter(nodes.iter().map(|node| (node + 1).to_string())).join(" ")
}

/// Whether a vnode would have no majority without this node.
fn is_one_of_two(topology: &Topology, node: u64) -> bool {
    (0..topology.vnodes())
        .any(|vnode| topology.replicas(vnode, RF_DEFAULT).owners.len() < RF_DEFAULT && topology.owns(node, vnode, RF_DEFAULT))
}

impl Run {
    pub(crate) fn start_operator(&mut self) {
        let io = self.add_user();
        drop(io.spawn(Class::Foreground, work(io.clone(), self.operator.clone())));
    }

    pub(super) fn order(&mut self, words: String, kind: &'static str) {
        self.check_promise();
        self.operator.promise.take();
        let why = self.operator.waits_for.take();
        if !why.is_empty() {
            self.note(format!("the order before had this answer: {why}"));
        }
        self.note(format!("ordered: {words}"));
        *self.operator.order.borrow_mut() = Some(Order { words, kind });
    }

    /// Takes note of how orders ended, and of whom can be asked.
    pub(crate) fn look_at_operator(&mut self) {
        let started: Vec<SocketAddr> =
            self.nodes.iter().filter(|node| node.life.is_some() || node.back_at.is_some()).map(|node| address(node.machine)).collect();
        *self.operator.servers.borrow_mut() = started;
        for (kind, decided, said) in self.operator.ended.take() {
            self.note(format!("{kind}: {decided}: {said}"));
            if kind == MISNAMED && decided {
                self.fail("a change took the live majority away");
            } else if kind == MISNAMED || decided {
                self.happened(kind);
            }
        }
        let epoch = self.operator.known.borrow().epoch();
        if epoch > self.seen_epoch {
            self.seen_epoch = epoch;
            if let Some((_, created)) = self.resizable {
                self.replicas = self.operator.known.borrow().copies_of(self.shared.namespaces[0].get(), created);
            }
            let moving = self.operator.known.borrow().moving().len();
            self.note(format!("epoch {epoch}: {moving} vnodes move"));
            self.check_version(&self.operator.known());
        }
        self.check_promise();
    }

    /// Once a change has ended, each node must have what its plan said.
    fn check_promise(&mut self) {
        let has_ended = |promise: &mut Promise| self.operator.known.borrow().epoch() >= promise.epoch && self.operator.is_idle();
        let Some(promise) = self.operator.promise.borrow_mut().take_if(has_ended) else { return };
        match promise.check(&self.operator.known()) {
            Ok(()) => self.happened(PLAN_KEPT),
            Err(why) => self.fail(why),
        }
    }

    /// The node's machine has another address now.
    pub(crate) fn set_addresses(&mut self, node: usize) {
        let machine = self.nodes[node].machine;
        (self.specs[node].native, self.specs[node].gossip) = (address(machine).to_string(), gossip_address(machine).to_string());
    }

    fn spec(&self, node: usize) -> NodeSpec {
        self.specs[node].clone()
    }

    /// Orders something that can be ordered now.
    pub(crate) fn order_something(&mut self) {
        if self.operator.order.borrow().is_some() || self.estranged.is_some_and(Estranged::is_under_way) {
            return;
        }
        let known = self.operator.known();
        if !self.operator.all_know_founding() {
            return;
        }
        if !self.operator.is_idle() {
            match self.prng.below(12) {
                0 => self.order("cancel".to_owned(), CANCEL),
                1 if self.may_lose_some(&known) => self.lose_disk_of_taker(&known),
                _ => {}
            }
            return;
        }
        if self.estranged.is_some() {
            // It begins now that nothing moves.
            return;
        }
        if self.setup.planted.is_none() && self.prng.one_in(3) {
            return self.order_other(&known);
        }
        if let Some(dead) = self.dead_member() {
            return self.see_to(dead);
        }
        let members: Vec<usize> = known.nodes().iter().map(|node| node.spec.id as usize - 1).collect();
        if self.order_group_size(&known) {
            return;
        }
        let strangers: Vec<usize> = self.strangers().collect();
        let one = *self.prng.pick(&members).expect("a cluster has members");
        let stranger = self.prng.pick(&strangers).copied();
        let may_lose = self.may_lose(&known);
        // Small shapes may lose no node, and large ones have few tables each. So these runs try more often.
        let wants_rot = self.setup.planted.is_none() && !self.outcome.faults.contains_key(ROT);
        match (self.prng.below(10), stranger) {
            (9, _) if may_lose && wants_rot => self.rot_anything(one),
            (0, _)
                if strangers.len() > 1 && self.setup.planted.is_none() && strangers.iter().all(|node| self.nodes[*node].life.is_some()) =>
            {
                strangers.iter().for_each(|node| self.nodes[*node].was_member = true);
                self.order(format!("join {}", ids_of(&strangers)), JOIN);
            }
            (6, _) if members.len() > MEMBERS_MIN + 1 && self.setup.planted.is_none() => {
                self.order(format!("leave {}", ids_of(&[one, members[0]])), LEAVE)
            }
            (0..3, Some(node)) => self.order_join(node),
            // An only founder has nobody to ask whether its cluster exists.
            (3 | 6 | 7, _) if may_lose && self.founding.nodes().len() == 1 && members.contains(&0) => self.lose_disk(0),
            (3, _) if may_lose => self.lose_disk(one),
            (4, _) if may_lose => self.rot_anything(one),
            (5, Some(node)) if may_lose => self.order_replacement(one, node),
            (6..8, _) if members.len() > MEMBERS_MIN => self.order(format!("leave {}", one + 1), LEAVE),
            (8.., _) => {
                let weight = self.prng.between(1, 6);
                self.order(format!("weight {} {weight}", one + 1), WEIGHT);
            }
            _ => {}
        }
    }

    /// Later orders are few, and often meet a node that is down. The cluster's version must rise first, and that needs gossip.
    pub(crate) fn perhaps_begin_with_five(&mut self) {
        if wants_five_replicas(self.setup.seed) && self.founding.nodes().len() >= RF_MAX {
            self.air.iter().for_each(Air::clear);
            self.order("replicas 5".to_owned(), FIVE_REPLICAS);
        }
    }

    /// Perhaps changes the size of the Raft groups. They grow soon, so that other changes and faults meet five replicas.
    fn order_group_size(&mut self, known: &Topology) -> bool {
        if self.databases.is_none() {
            return false;
        }
        if known.least_group_size() < RF_MAX && known.nodes().len() >= RF_MAX && self.prng.one_in(2) {
            self.order("replicas 5".to_owned(), FIVE_REPLICAS);
        } else if known.largest_group_size() == RF_MAX && self.prng.one_in(4) {
            self.order("replicas 3".to_owned(), THREE_REPLICAS);
        }
        self.operator.order.borrow().is_some()
    }

    /// Who may join, or take another's place. Who lost something as a member may not: one node at a time is lost.
    pub(crate) fn strangers(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_whole() && !self.operator.is_member(*node as u64 + 1))
    }

    /// Any member may lose what it has: one at a time, and never one of two.
    pub(crate) fn may_lose(&self, known: &Topology) -> bool {
        self.may_lose_some(known) && !known.nodes().iter().any(|node| is_one_of_two(known, node.spec.id))
    }

    fn may_lose_some(&self, known: &Topology) -> bool {
        // In a Raft group a node may have a vote before it owns anything, and after its join was cancelled.
        let may_lack_voter = self.databases.is_some() && self.outcome.faults.contains_key(TAKER_EMPTIED);
        let are_whole = self.dead_member().is_none() && !self.has_one_lost_something() && !may_lack_voter;
        known.nodes().len() >= MEMBERS_MIN && self.setup.faults.crash && self.replicas > 1 && are_whole && !self.keeps_disks
    }

    fn is_one_healing(&self) -> bool {
        self.folders.healing.is_some_and(|node| !self.nodes[node].is_dead)
    }

    /// A member has lost something, and is not gone yet.
    fn has_one_lost_something(&self) -> bool {
        (0..self.nodes.len()).any(|node| self.nodes[node].has_lost() && self.operator.is_member(node as u64 + 1))
    }

    /// It comes back on an empty disk, as the founder that it was, or was not. Nothing is lost as long as it is the only one, and has no
    /// vote.
    pub(crate) fn lose_disk(&mut self, node: usize) {
        self.fall(node, true);
        self.note(format!("node {} has lost its disk", node + 1));
        self.nodes[node].disks_lost += 1;
        self.happened(DISK_LOST);
    }

    /// The same befalls a node that takes vnodes over: what it has said of them may still be on its way.
    fn lose_disk_of_taker(&mut self, known: &Topology) {
        let takers: BTreeSet<u64> =
            known.moving().flat_map(|vnode| all_takers(known, vnode)).filter(|id| !is_one_of_two(known, *id)).collect();
        let takers: Vec<usize> = takers.into_iter().map(|id| id as usize - 1).filter(|node| self.nodes[*node].life.is_some()).collect();
        if let Some(&node) = self.prng.pick(&takers) {
            self.lose_disk(node);
            self.happened(TAKER_EMPTIED);
        }
    }

    pub(crate) fn order_join(&mut self, node: usize) {
        let kind = if self.nodes[node].was_member { REJOIN } else { JOIN };
        self.ensure_started(node);
        self.nodes[node].was_member = true;
        self.order(join_words(&self.spec(node)), kind);
    }

    /// A dead member is to go, and the operator may name another one first.
    fn see_to(&mut self, dead: usize) {
        match self.operator.mistake.get() {
            Mistake::Never => self.order_end_of(dead),
            Mistake::Wanted => self.operator.mistake.set(Mistake::At(self.world.now().plus(KNOWN_DEAD))),
            Mistake::At(at) if self.world.now() >= at => self.misname(dead),
            Mistake::At(_) => {}
        }
    }

    /// The operator means the dead node, and names another. Where more than three hold data, that may well be done.
    pub(super) fn misname(&mut self, dead: usize) {
        self.operator.mistake.set(Mistake::Never);
        let known = self.operator.known();
        let holders = known.nodes().iter().filter(|node| node.spec.weight > 0).map(|node| node.spec.id);
        let others: Vec<u64> = holders.filter(|id| *id != dead as u64 + 1).collect();
        if others.len() != 2 || self.replicas == 1 {
            return;
        }
        let other = *self.prng.pick(&others).expect("there are two");
        let words = if self.prng.one_in(2) { format!("leave {other}") } else { format!("weight {other} 0") };
        self.order(words, MISNAMED);
    }

    /// A member that fell for good, and whose place nobody has taken yet.
    pub(crate) fn dead_member(&self) -> Option<usize> {
        self.dead_members().next()
    }

    fn dead_members(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_dead && self.operator.is_member(*node as u64 + 1))
    }

    /// What a dead member had comes to another node: a stranger, or where there is none those that are left.
    fn order_end_of(&mut self, dead: usize) {
        if self.operator.waits_for.borrow().contains("or remove those namespaces") {
            return self.order("ns remove-singles".to_owned(), NAMESPACE);
        }
        let free = self.strangers().next();
        match free {
            Some(node) => self.order_replacement(dead, node),
            None => self.order(format!("leave {}", dead + 1), LEAVE),
        }
    }

    /// A member falls for good, and another node takes its place.
    fn order_replacement(&mut self, dead: usize, node: usize) {
        if !self.nodes[dead].is_dead {
            self.bury(dead);
        }
        self.ensure_started(node);
        self.nodes[node].was_member = true;
        self.order(join_words(&self.spec(node)).replacen("join", &format!("replace {}", dead + 1), 1), REPLACE);
    }

    fn ensure_started(&mut self, node: usize) {
        if self.nodes[node].life.is_none() && self.nodes[node].back_at.is_none() {
            self.note(format!("node {} starts for the first time", node + 1));
            self.start(node);
        } else if self.nodes[node].knows < self.operator.known().version() {
            // It would be refused: it needs a newer program.
            self.fall(node, false);
        }
    }

    /// While vnodes move: somebody does not reach who takes one of them over, or some of those that have it, or both.
    pub(crate) fn cut_movers(&mut self) {
        let known = self.operator.known();
        let moving: Vec<u32> = known.moving().collect();
        let Some(vnode) = self.prng.pick(&moving).copied() else { return };
        let owners = known.replicas(vnode, self.replicas).owners;
        let owners: Vec<u64> = owners.iter().map(|index| known.nodes()[usize::from(*index)].spec.id).collect();
        let takers: Vec<u64> = all_takers(&known, vnode).into_iter().collect();
        let one = self.prng.below(self.nodes.len() as u64) as usize;
        // Moves are short, so other fates seldom meet one.
        if takers.contains(&(one as u64 + 1)) && self.prng.one_in(2) {
            return self.cut_off(one);
        }
        for ids in [takers, owners] {
            let drawn = self.prng.pick(&ids).map(|id| *id as usize - 1);
            let Some(other) = drawn.filter(|other| *other != one && !self.prng.one_in(3)) else { continue };
            self.cut(one, other);
            if self.prng.one_in(2) {
                self.cut(other, one);
            }
            self.happened(MOVERS_CUT);
        }
    }

    /// A node that moves vnodes, or others that do, were disturbed.
    pub(crate) fn count_meanwhile(&mut self, node: usize, what: &'static str) {
        let known = self.operator.known();
        let id = node as u64 + 1;
        if known.moving().any(|vnode| {
            let owners = known.replicas(vnode, RF_MAX).owners;
            all_takers(&known, vnode).contains(&id) || owners.iter().any(|at| known.nodes()[usize::from(*at)].spec.id == id)
        }) {
            self.happened(what);
        }
    }

    /// A member has a new address and an empty disk, and all its seeds are gone. It and the others cannot find each other, so it is dead.
    fn give_up_castaways(&mut self, known: &Topology) {
        for member in known.nodes() {
            let node = member.spec.id as usize - 1;
            let is_gone = |seed: usize| seed == node || self.nodes[seed].is_dead || known.index_of(seed as u64 + 1).is_none();
            let is_unknown = self.nodes[node].disks_lost > 0 && member.spec.native != self.specs[node].native;
            if is_unknown && (0..self.founding.nodes().len()).all(is_gone) && self.nodes[node].life.take().is_some() {
                self.note(format!("node {} finds nobody, and is given up", node + 1));
                self.world.kill(self.nodes[node].machine);
                (self.nodes[node].is_dead, self.nodes[node].back_at) = (true, None);
            }
        }
    }

    /// After the faults: whoever is dead is replaced, everything that moves comes to its end, and missing copies are made unasked.
    pub(crate) fn await_moves(&mut self) -> Result<(), String> {
        let until = self.world.now().plus(crate::cluster::STUCK);
        let mut to_ask = self.world.now().plus(STATUS_EVERY);
        // Who came back on an empty disk ends once it hears from the others that it had been one of them.
        let heard = self.world.now().plus(HEARD_MAX);
        let may_end = |run: &Run| (0..run.nodes.len()).any(|node| run.nodes[node].life.is_some() && run.nodes[node].disks_lost > 0);
        let mut advised: Option<String> = None;
        loop {
            self.look_after_nodes();
            self.look_at_operator();
            let known = self.operator.known();
            if self.world.now() >= heard {
                self.give_up_castaways(&known);
            }
            self.give_up_dead_newcomer();
            if self.operator.is_idle() {
                match self.dead_member() {
                    None if self.world.now() < heard && may_end(self) || known.short_vnodes() > 0 => {}
                    None if self.world.now() < heard && self.operator.may_be_decided_late.get() => {}
                    None if self.rotten_node().is_some() => {}
                    None if self.is_one_healing() && !self.has_met_the_limit() => {}
                    // A change can end before a node that it has let in listens.
                    None if (0..self.nodes.len()).any(|node| self.nodes[node].life.is_some() && !self.listens(node)) => {}
                    None => {
                        self.operator.may_be_decided_late.set(false);
                        return Ok(());
                    }
                    Some(dead) => match advised.take() {
                        Some(words) => self.order(words, LEAVE),
                        None => self.see_to(dead),
                    },
                }
            } else if (self.dead_member().is_some() || self.is_one_healing()) && self.world.now() >= to_ask {
                to_ask = self.world.now().plus(STATUS_EVERY);
                let dead = Vec::from_iter(self.dead_members());
                if !dead.is_empty() && self.operator.is_held_up_by(&dead) {
                    self.order(format!("leave {}", ids_of(&dead)), LEAVE);
                } else if let Some(status) = self.say("status").ok().filter(|status| status.contains("say ringkv cluster cancel")) {
                    advised = status.lines().find_map(|line| Some(line.split_once("cancel and then ringkv cluster ")?.1.to_owned()));
                    self.happened(ADVISED);
                    self.order("cancel".to_owned(), CANCEL);
                }
            }
            if self.world.now() >= until {
                let joining = known.nodes().iter().filter(|node| node.state != NodeState::Member).count();
                let order = self.operator.order.borrow().as_ref().map(|order| order.words.clone()).unwrap_or_default();
                let why = self.operator.waits_for.take();
                let (epoch, moving) = (known.epoch(), known.moving().len());
                let status = self.say("status").unwrap_or_default();
                self.note(status);
                return Err(format!(
                    "a minute after the faults ended, at epoch {epoch}: {moving} vnodes still move, {joining} nodes are on their way, and \
                     this is not decided: {order:?} ({why}); damage: {:?}",
                    self.rotten_node().and_then(|node| Some((node + 1, self.care(node)?.condition())))
                ));
            }
            self.world.run_for(Duration::from_millis(50));
        }
    }

    /// A node that has ended for good before it was let in is not asked for again.
    fn give_up_dead_newcomer(&self) {
        let is_unknown = |node: usize| self.operator.waits_for.borrow().contains(&format!("node {} is not known to gossip", node + 1));
        if (0..self.nodes.len()).any(|node| self.nodes[node].is_dead && is_unknown(node)) {
            self.operator.waits_for.take();
            self.operator.withdraw();
        }
    }

    /// After `stop_operator`.
    pub(crate) fn resume_operator(&mut self) {
        self.operator.stop.set(false);
        self.start_operator();
    }

    pub(crate) fn stop_operator(&mut self) -> Topology {
        self.operator.stop.set(true);
        self.operator.known()
    }
}
