//! Forgetting the dead on one core: the hands of `cluster::forget`, which has the rules (G1 to G6).
//!
//! Of the vnodes that this core leads (`forget::leads`) one at a time has a session, one after the other, each of them once in the lag. A
//! session where all replicas hold the same costs a few messages and two writes of the manifest, so there is no need to know where there is
//! something to forget. It begins only while every replica can be reached: a fence refuses what background repair would bring, and until a
//! session comes to its end only that session may bring it; so a fence that leads to nothing is dear. The sessions of a namespace with
//! sinks wait for those, so they run side by side (`regions::sessions`).
//!
//! As a replica, this core keeps a `Follower` for each vnode that a leader has asked about, and answers when fence or floor is durable.
//! Every cell that comes in, on whatever road, is judged here by what the follower says in the turn in which it is stored: a write of a
//! coordinator by `verdict`, a copy of a comparison by `admit_copy`.

use crate::cluster::Cluster;
use crate::repair::antientropy::{Pair, list, page_for};
use crate::repair::forgetting::{Ours, add_one};
use crate::repair::{CREDIT_EVERY, Comparison, credit};
use crate::store::intake::Intake;
use ringkv_base::limits::{REPAIR_ANSWER_MS_MAX, REPAIR_PAGE_BYTES};
use ringkv_base::record::NamespaceId;
use ringkv_cluster::coordinator;
use ringkv_cluster::repair::forget::{
    Body as Says, FollowerEffect, Leader, LeaderEffect, Message, Plan, Refusal, Session, SessionId, Void, leads, up_to,
};
use ringkv_cluster::repair::plan::Pair as Compared;
use ringkv_cluster::repair::{Effect, Scope};
use ringkv_cluster::topology::settings::Work;
use ringkv_io::Class;
use ringkv_peers::links::At;
use ringkv_regions::Planted;
use ringkv_regions::ties::stamp_of;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer;
use ringkv_wire::peer::{Head, encode_repair};
use ringkv_wire::peer_repair::RepairMessage;
use std::rc::Rc;
use std::time::Duration;

/// What a session's comparisons may send before they are slowed to the pace of repair: all, where replicas hold the same.
const BURST_BYTES: usize = 256 * 1024;

impl Cluster {
    /// A vnode that this node has a copy of.
    pub(crate) fn ours(&self, namespace: NamespaceId, vnode: u32, nodes: &[u64]) -> Ours {
        Ours { namespace, vnode, epoch: self.topology().epoch_of(vnode), leads: leads(namespace, vnode, nodes, self.me) }
    }
}

/// Begins to forget, for as long as the shard lives. Before anything is taken in.
pub(crate) fn start(cluster: &Rc<Cluster>) {
    cluster.forget.highest.set(cluster.engine.highest_fence());
    if coordinator::Planted::RepairOff.is_in(cluster.planted) {
        return;
    }
    let cluster = cluster.clone();
    let io = cluster.io.clone();
    drop(io.spawn(Class::Background, async move { lead(&cluster).await }));
}

async fn lead(cluster: &Rc<Cluster>) {
    let forget = &cluster.forget;
    loop {
        cluster.pause_repair(forget.times.pause, cluster.io.sleep(forget.times.pause)).await;
        if cluster.io.is_shutting_down() || cluster.is_closing() {
            return;
        }
        cluster.sinks.awaited_vnodes().into_iter().for_each(|pair| sit_apart(cluster, pair, true));
        let Some(pair) = forget.next(cluster.io.now()) else { continue };
        if cluster.sinks.has_sinks(pair) {
            forget.ended(cluster.io.now(), pair, None);
            sit_apart(cluster, pair, false);
        } else {
            let is_done = sit(cluster, pair).await;
            forget.ended(cluster.io.now(), pair, is_done);
        }
    }
}

fn sit_apart(cluster: &Rc<Cluster>, pair: Pair, is_awaited: bool) {
    if cluster.sinks.take_sitting(pair, is_awaited) {
        let (io, cluster) = (cluster.io.clone(), cluster.clone());
        drop(io.spawn(Class::Background, async move {
            let is_done = sit(&cluster, pair).await;
            cluster.sinks.end_sitting(pair, is_done.is_some());
            if is_done.is_some() {
                cluster.forget.ended(cluster.io.now(), pair, is_done);
            }
        }));
    }
}

/// Leads a session to its end: whether all have floored. None: it could not begin.
async fn sit(cluster: &Rc<Cluster>, pair: Pair) -> Option<bool> {
    Sitting::begin(cluster, pair)?;
    if !is_compared(cluster, pair).await || !is_linked(cluster, pair) {
        return None;
    }
    // Meanwhile a replica may have gone.
    Some(Sitting::begin(cluster, pair)?.run().await)
}

/// Compares a vnode with every other replica, to the end: a node that was away lacks what it missed, and from the fence on only the session
/// could bring it. False: with one it was cut off.
async fn is_compared(cluster: &Rc<Cluster>, (namespace, vnode): Pair) -> bool {
    for peer in cluster.ring.party(namespace, vnode).into_iter().filter(|peer| *peer != cluster.me) {
        let Some(comparison) = Comparison::new(cluster, Compared { namespace, vnode, peer }) else { return false };
        if comparison.run(None).await.is_err() {
            return false;
        }
    }
    true
}

/// There are links to all other replicas, as there are after a comparison. A fence that a wrong clock sets would refuse writes until that
/// time has come, and a link that is up tells that the clocks agree.
fn is_linked(cluster: &Cluster, (namespace, vnode): Pair) -> bool {
    cluster.ring.party(namespace, vnode).iter().all(|node| *node == cluster.me || cluster.links.is_up(*node))
}

fn is_floor(effect: &LeaderEffect) -> bool {
    matches!(effect, LeaderEffect::Send { message: Message { body: Says::Floor, .. }, .. })
}

/// A session that this core leads.
struct Sitting<'a> {
    cluster: &'a Rc<Cluster>,
    plan: Plan,
}

impl<'a> Sitting<'a> {
    /// None: not now.
    fn begin(cluster: &'a Rc<Cluster>, (namespace, vnode): Pair) -> Option<Sitting<'a>> {
        let (forget, now_ms) = (&cluster.forget, cluster.now_ms());
        let replicas = cluster.ring.party(namespace, vnode);
        let (marks, _) = forget.marks(&cluster.engine, (namespace, vnode));
        let up_to = cluster.sinks.next_fence((namespace, vnode), up_to(now_ms, forget.times.lag_ms), marks)?;
        if !cluster.clock.may_stamp() || up_to <= marks.floor || up_to < marks.fence || !replicas.iter().all(|node| cluster.is_alive(*node))
        {
            return None;
        }
        let number = cluster.engine.with_clock(|clock| clock.stamp(now_ms));
        let scope = Scope { namespace, vnode, epoch: cluster.topology().epoch_of(vnode) };
        let session = Session { id: SessionId { number, leader: cluster.me }, up_to };
        let pauses = stamp_of(up_to) != 0;
        Some(Sitting { cluster, plan: Plan { me: cluster.me, scope, session, replicas, pauses, planted: forget.planted } })
    }

    fn depth(&self) -> Option<u8> {
        self.cluster.repair.trees.with(self.plan.scope.namespace, self.plan.scope.vnode, |tree| tree.leaves_log2())
    }

    /// To its end: whether all have floored.
    async fn run(self) -> bool {
        let (cluster, io) = (self.cluster, &self.cluster.io);
        let Some(depth) = self.depth() else { return false };
        let mut out = Vec::new();
        let mut leader = Leader::new(io.now(), self.plan.clone(), depth, &mut out);
        let (mut credited, mut allowance, mut has_dwelt) = (io.now(), BURST_BYTES, false);
        let (pair, fence) = ((self.plan.scope.namespace, self.plan.scope.vnode), self.plan.session.up_to);
        let compares_early = Planted::ComparesBeforeDrained.is_in(cluster.sinks.planted);
        cluster.sinks.say_fence(pair, fence, false);
        loop {
            if leader.is_paused() {
                cluster.sinks.say_fence(pair, fence, true);
                if !compares_early && !cluster.sinks.await_drained_regions(pair, fence).await {
                    return false;
                }
                leader.compare(io.now(), depth, &mut out);
            } else if leader.is_fencing() && cluster.sinks.is_outdone(pair, fence) {
                return false;
            }
            leader.on_epoch(cluster.topology().epoch_of(self.plan.scope.vnode), &mut out);
            for node in self.plan.replicas.iter().filter(|node| !cluster.is_alive(**node)) {
                leader.on_gone(*node, &mut out);
            }
            if out.is_empty() {
                let given = allowance.min(REPAIR_PAGE_BYTES);
                allowance -= given;
                leader.on_tick(io.now(), given, depth, &mut out);
            }
            // After the tick, which may end the session.
            let end = out.iter().find_map(|effect| match effect {
                LeaderEffect::Done => Some(true),
                LeaderEffect::Void(why) => {
                    self.tell(why);
                    Some(false)
                }
                _ => None,
            });
            if end.is_some() || cluster.is_closing() || io.is_shutting_down() {
                return end == Some(true);
            }
            if out.is_empty() {
                io.sleep(CREDIT_EVERY).await;
                let since = io.now().since(std::mem::replace(&mut credited, io.now()));
                allowance = (allowance + credit(since, self.cluster.topology().rate(Work::Repair))).min(BURST_BYTES);
                continue;
            }
            if is_floor(&out[0]) && !std::mem::replace(&mut has_dwelt, true) {
                if compares_early && !cluster.sinks.await_drained_regions(pair, fence).await || !cluster.sinks.await_taps(pair, fence).await
                {
                    return false;
                }
                io.sleep(cluster.forget.times.dwell).await;
                continue;
            }
            let went = match out.remove(0) {
                LeaderEffect::Send { to, message } => self.send(&mut leader, to, message, &mut out).await,
                LeaderEffect::Compare { with, effect } => self.compare(&mut leader, with, effect, &mut out).await,
                LeaderEffect::Done | LeaderEffect::Void(_) => unreachable!("the session has ended above"),
            };
            if went.is_none() {
                // The own disk fails, or the vnode is this core's no more.
                return false;
            }
        }
    }

    fn tell(&self, why: &Void) {
        if let Void::NeverEqual = why {
            let Scope { namespace, vnode, .. } = self.plan.scope;
            self.cluster.notice(self.plan.me, "never equal", || {
                format!("vnode {vnode} of namespace {namespace}: its replicas still differ after many passes; tombstones stay for now")
            });
        }
    }

    fn at(&self, node: u64) -> Option<At> {
        let core = self.cluster.ring.core_of_vnode(node, self.plan.scope.vnode)?;
        Some(At { node, core })
    }

    async fn send(&self, leader: &mut Leader, to: u64, message: Message, out: &mut Vec<LeaderEffect>) -> Option<()> {
        let cluster = self.cluster;
        let answer = if to == self.plan.me {
            unless_undrained(cluster, take_part(cluster, &message).await?).await
        } else {
            let deadline = cluster.io.now().plus(Duration::from_millis(REPAIR_ANSWER_MS_MAX));
            match cluster.requests.ask_repair(cluster, self.at(to)?, &RepairMessage::Forget(message), deadline).await {
                Some((_, RepairMessage::Forget(answer))) => Some(answer),
                // It is asked again.
                _ => None,
            }
        };
        if let Some(answer) = answer {
            leader.on_message(cluster.io.now(), to, &answer, self.depth()?, out);
        }
        Some(())
    }

    async fn compare(&self, leader: &mut Leader, with: u64, effect: Effect, out: &mut Vec<LeaderEffect>) -> Option<()> {
        let (cluster, depth) = (self.cluster, self.depth()?);
        let (Scope { namespace, vnode, .. }, trees) = (self.plan.scope, &self.cluster.repair.trees);
        let session = Some(self.plan.session);
        let comparison = Comparison::of(cluster, self.plan.scope, self.at(with)?);
        match effect {
            Effect::Ask(ask) => {
                // Where there is no answer it asks again.
                let Some(answer) = comparison.ask(ask).await else { return Some(()) };
                trees.with(namespace, vnode, |tree| {
                    leader.on_exchange(cluster.io.now(), with, depth, out, |exchange, out| {
                        exchange.on_answer(cluster.io.now(), tree, answer, out);
                    });
                })
            }
            Effect::List(span) => {
                let (listing, _) = list(&cluster.engine, (&self.plan.scope, &span), page_for(false), cluster.io.wall_ms()).await.ok()?;
                leader.on_exchange(cluster.io.now(), with, depth, out, |exchange, out| exchange.on_listed(cluster.io.now(), listing, out));
                Some(())
            }
            Effect::Copy { store, read } => {
                let (refused, looked_at, cells) =
                    comparison.copy(&mut Intake::new(&cluster.store, &cluster.repair, comparison.scope, session), &store, &read).await?;
                trees.with(namespace, vnode, |tree| {
                    leader.on_exchange(cluster.io.now(), with, depth, out, |exchange, out| {
                        exchange.on_copied(cluster.io.now(), tree, refused, looked_at, cells, out);
                    });
                })
            }
            Effect::Over(_) => Some(()),
        }
    }
}

/// What this core says to a leader, which may be itself, when that is durable. None: the disk does not take it.
async fn take_part(cluster: &Cluster, message: &Message) -> Option<Message> {
    let (forget, pair, now_ms) = (&cluster.forget, (message.scope.namespace, message.scope.vnode), cluster.now_ms());
    if let Some(why) = cluster.sinks.refusal_of_ties(pair, message) {
        return Some(Message { body: Says::Refused(why), ..message.clone() });
    }
    let asked = forget.with_follower(&cluster.engine, pair, |follower| follower.on_message(now_ms, message));
    let no_copy = || FollowerEffect::Answer(Message { body: Says::Refused(Refusal::Epoch { ours: 0 }), ..message.clone() });
    let effect = match asked.unwrap_or_else(|| Some(no_copy()))? {
        FollowerEffect::PersistFence(fence) => {
            forget.highest.set(forget.highest.get().max(fence));
            cluster.engine.set_fence(pair.0, pair.1, fence).await.ok()?;
            forget.with_follower(&cluster.engine, pair, |follower| follower.on_fence_durable(fence)).flatten()
        }
        FollowerEffect::PersistFloor(floor) => {
            forget.highest.set(forget.highest.get().max(floor));
            cluster.engine.set_floor(pair.0, pair.1, floor).await.ok()?;
            add_one(&forget.floors);
            forget.with_follower(&cluster.engine, pair, |follower| follower.on_floor_durable(floor)).flatten()
        }
        answer => Some(answer),
    };
    match effect? {
        FollowerEffect::Answer(answer) => Some(answer),
        FollowerEffect::PersistFence(_) | FollowerEffect::PersistFloor(_) => None,
    }
}

/// A replica counts as fenced only when its sinks have all that it had then (S8). Until then the leader gets no answer.
async fn unless_undrained(cluster: &Cluster, answer: Message) -> Option<Message> {
    (answer.body != Says::Fenced || cluster.sinks.is_drained((answer.scope.namespace, answer.scope.vnode), answer.session).await)
        .then_some(answer)
}

/// A leader of another node asks this core to take part.
pub(crate) fn handle_forget(cluster: &Rc<Cluster>, ticket: Ticket, from: u64, head: Head, message: Message) {
    if head.epoch > cluster.epoch() {
        cluster.fetch_topology(from);
    }
    if message.session.id.leader != from {
        return say_part(cluster, &ticket, Message { body: Says::Refused(Refusal::NoSession), ..message });
    }
    if !cluster.admit.begin() {
        return cluster.refuse_peer(&ticket, peer::Refusal::Overloaded);
    }
    cluster.begin_using(message.scope.namespace);
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Background, async move {
        let answer = async { unless_undrained(&ours, take_part(&ours, &message).await?).await };
        match answer.await {
            Some(answer) => say_part(&ours, &ticket, answer),
            None => ours.refuse_peer(&ticket, peer::Refusal::Overloaded),
        }
        ours.admit.end();
    }));
}

fn say_part(cluster: &Cluster, ticket: &Ticket, answer: Message) {
    let mut frame = Vec::new();
    encode_repair(&mut frame, ticket.id, Head { epoch: cluster.epoch(), deadline_ms: 0 }, &RepairMessage::Forget(answer));
    cluster.answer_frame(ticket, frame, true);
}
