//! Sends the cells that a shipper or a restore brings to their replicas (S4), and lets a write wait for the other regions.
//!
//! The core that gets a delivery sends each replica its cells in one errand. A replica that misses them gets them by repair.

use crate::cluster::Cluster;
use crate::serving::shares::first;
use crate::store::shipped::{Shipped, unpack};
use ringkv_base::record::{NamespaceId, Token, Version, core_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{BEHIND_RETRY, Roster};
use ringkv_io::{Class, within};
use ringkv_regions::Planted;
use ringkv_regions::ties::SinkKind;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Bundle, Delivery, Errand, Fate, News};
use ringkv_runtime::errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Level, Reply};
use ringkv_wire::peer::{Head, Message, Refusal};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const HEAR_MS_MAX: u32 = 2_000;

/// What the replicas have said of one cell.
struct Votes {
    roster: Roster,
    said: Vec<(u64, Fate)>,
}

impl Votes {
    fn fate(&self, planted: Option<Planted>) -> Fate {
        let level = if Planted::ConfirmedByOne.is_in(planted) { Level::One } else { Level::Quorum };
        let is_met = |fates: &[Fate]| {
            self.roster.lacks_writers(level, |node| self.said.iter().any(|(from, fate)| *from == node && fates.contains(fate))).is_none()
        };
        match () {
            () if is_met(&[Fate::Held]) => Fate::Held,
            () if is_met(&[Fate::Held, Fate::Wanted]) => Fate::Wanted,
            () if self.said.iter().any(|(_, fate)| *fate == Fate::Fenced) => Fate::Fenced,
            () => Fate::Failed,
        }
    }
}

/// One replica's share of a delivery: the bundles, and the numbers of their cells.
#[derive(Default)]
struct Share {
    bundles: Vec<Bundle>,
    numbers: Vec<usize>,
}

impl Cluster {
    /// Whether a write of this level must wait for other regions. This node may not have heard of a link, so it always asks the owners.
    #[inline]
    pub(crate) fn awaits_regions(&self, level: Level) -> bool {
        level == Level::EACH_QUORUM && !Planted::EachQuorumDoesNotWait.is_in(self.sinks.planted)
    }

    /// Waits until all other regions have the writes of a vnode that a quorum has acknowledged here. False: the deadline has passed.
    ///
    /// One replica of that quorum is in every majority that passes a later barrier (S6). Each of them must know the same links as this
    /// node. A link is complete only when a majority knows it, so a node that is behind gets no majority.
    pub(crate) async fn reach_regions(self: &Rc<Cluster>, namespace: NamespaceId, token: Token, deadline: Mono) -> bool {
        let vnode = vnode_of(token, self.node.vnodes);
        while self.io.now() < deadline && !self.is_ending() && self.has_namespace(namespace) {
            let (stamp, roster) = (self.sinks.stamp(namespace), self.ring.roster(namespace, token));
            let question = Errand::AwaitRegions { namespace, vnode, stamp };
            let ask = async |node: &u64| ask_about_cells(self, (*node, self.ring.core_at(*node, token)?), &question, deadline).await;
            if first(roster.owners().len() / 2 + 1, roster.owners().iter().map(ask)).await.is_some() {
                return true;
            }
            self.io.sleep(BEHIND_RETRY).await;
        }
        false
    }
}

fn hear_news(cluster: &Cluster, namespace: NamespaceId, from: u64, mut news: News) -> Result<Vec<u8>, Refusal> {
    let ties = cluster.sinks.ties(namespace).filter(|ties| ties.sink(from).is_some()).ok_or(Refusal::NotReplica)?;
    news.notices.retain(|notice| notice.vnode < cluster.node.vnodes && core_of(notice.vnode, cluster.node.cores) == cluster.core());
    cluster.sinks.accord.borrow_mut().hear((namespace, from), &ties, &news);
    Ok(Vec::new())
}

async fn ask_about_cells(cluster: &Rc<Cluster>, (node, core): (u64, u16), question: &Errand, deadline: Mono) -> Option<Vec<u8>> {
    // The vnode with a core's number belongs to that core.
    cluster.errand(node, core.into(), errand::Errand::Cells { question: &question.encode() }, deadline).await.ok()
}

/// Has a majority of each cell's replicas store it.
///
/// # Errors
/// A sentence for the operator.
pub async fn deliver(cluster: &Rc<Cluster>, namespace: NamespaceId, delivery: Delivery, deadline: Mono) -> Result<Vec<Fate>, &'static str> {
    let Delivery { from, bundles, news, .. } = delivery;
    if cluster.sinks.check_sink(namespace, from)? == SinkKind::Region {
        news.into_iter().for_each(|news| tell_news(cluster, Errand::Hear { namespace, from, news }));
    }
    let (epoch, mut shares, mut votes) = (cluster.epoch(), BTreeMap::<(u64, u16), Share>::new(), Vec::new());
    for Shipped { cell, fence, is_offer } in unpack(&bundles).ok_or("the cells of a delivery are malformed")? {
        if cell.element.is_some() != cluster.is_merging(namespace) {
            return Err("the cells are of a namespace with another conflict policy");
        }
        let (token, roster) = (token_of(cell.key), cluster.ring.roster(namespace, token_of(cell.key)));
        for at in roster
            .nodes()
            .iter()
            .filter(|node| cluster.is_alive(**node))
            .filter_map(|node| Some((*node, cluster.ring.core_at(*node, token)?)))
        {
            let share = shares.entry(at).or_default();
            if share.bundles.last().is_none_or(|last| (last.fence, last.is_offer) != (fence, is_offer)) {
                share.bundles.push(Bundle { fence, is_offer, ..Bundle::default() });
            }
            cell.put(&mut share.bundles.last_mut().expect("just added").cells.0);
            share.numbers.push(votes.len());
        }
        votes.push(Votes { roster, said: Vec::new() });
    }
    let (votes, planted) = (RefCell::new(votes), cluster.sinks.planted);
    let store = async |(at, Share { bundles, numbers }): ((u64, u16), Share)| {
        let answer = ask_about_cells(cluster, at, &Errand::Store { namespace, from, epoch, bundles }, deadline).await?;
        let mut votes = votes.borrow_mut();
        numbers.into_iter().zip(Vec::<Fate>::decode(&answer).ok()?).for_each(|(number, fate)| votes[number].said.push((at.0, fate)));
        // A slow replica holds nothing up.
        votes.iter().all(|votes| matches!(votes.fate(planted), Fate::Held | Fate::Wanted)).then_some(())
    };
    first(1, shares.into_iter().map(store)).await;
    Ok(votes.into_inner().iter().map(|votes| votes.fate(planted)).collect())
}

/// Passes news on to every core of the cluster. They are told again soon, so nobody waits for that.
fn tell_news(cluster: &Rc<Cluster>, news: Errand) {
    let news = Rc::new(news);
    for node in cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| cluster.is_alive(*node)) {
        for core in 0..cluster.ring.cores_of(node) {
            let (ours, news, deadline) = (cluster.clone(), news.clone(), cluster.deadline(HEAR_MS_MAX));
            drop(cluster.io.spawn(Class::Replication, async move { _ = ask_about_cells(&ours, (node, core), &news, deadline).await }));
        }
    }
}

/// Answers `Errand::Cells`.
pub fn answer_about_cells(cluster: &Rc<Cluster>, ticket: Ticket, head: Head, question: &[u8]) {
    let Ok(errand) = Errand::decode(question) else { return cluster.refuse_peer(&ticket, Refusal::NotReplica) };
    let Some(reservation) = cluster.sinks.room.try_take(question.len()).filter(|_| cluster.admit.begin()) else {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    };
    let (ours, deadline) = (cluster.clone(), cluster.deadline(head.deadline_ms));
    drop(cluster.io.spawn(Class::Replication, async move {
        let answer = match errand {
            Errand::Store { namespace, from, epoch, bundles } => ours.store.put_shipped((namespace, from), epoch, &bundles).await,
            Errand::Hear { namespace, from, news } => hear_news(&ours, namespace, from, news),
            Errand::AwaitRegions { namespace, vnode, stamp } => pass_barrier(&ours, (namespace, vnode), stamp, deadline).await,
        };
        match answer {
            Ok(bytes) => ours.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Errand { bytes: &bytes }),
            Err(why) => ours.refuse_peer(&ticket, why),
        }
        drop(reservation);
        ours.admit.end();
    }));
}

async fn pass_barrier(cluster: &Cluster, pair: (NamespaceId, u32), stamp: u64, deadline: Mono) -> Result<Vec<u8>, Refusal> {
    let (sinks, barrier) = (&cluster.sinks, cluster.sinks.backlog.borrow().barrier());
    let is_ours = || sinks.stamp(pair.0) == stamp && pair.1 < cluster.node.vnodes && cluster.ring.has_copy(pair.0, pair.1);
    let has_passed = || sinks.backlog.borrow().has_passed(pair, barrier, Some(SinkKind::Region));
    within(&cluster.io, deadline, sinks.confirmed.until(|| !is_ours() || has_passed())).await.ok_or(Refusal::DeadlinePassed)?;
    if is_ours() { Ok(Vec::new()) } else { Err(Refusal::NotReplica) }
}

/// Ends an admitted write that a quorum has stored here.
pub(crate) fn answer_after_regions(cluster: &Rc<Cluster>, ticket: Ticket, at: (NamespaceId, Token), version: Version, deadline: Mono) {
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move {
        match ours.reach_regions(at.0, at.1, deadline).await {
            true => ours.answer(&ticket, &Reply::Done { version }),
            false => ours.unknown(&ticket, version, "this region has the write, but another one has not confirmed it in time"),
        }
        ours.admit.end();
    }));
}
