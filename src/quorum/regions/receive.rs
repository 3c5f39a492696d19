//! Stores the cells that a shipper or a restore brings (S4), and lets a write wait for the other regions.
//!
//! The core that gets a delivery sends each replica its cells in one errand. A replica that misses them gets them by repair.

use crate::cluster::Cluster;
use crate::repair::antientropy::{parts, parts_of, write};
use crate::serving::replicate::refusal_of;
use crate::serving::shares::first;
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version, core_of, join, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{BEHIND_RETRY, Roster};
use ringkv_cluster::repair::forget::{Admit, Road, admits_cell};
use ringkv_engine::store::repair::FoundCell;
use ringkv_engine::{Cause, EngineError, Versions};
use ringkv_io::{Class, within};
use ringkv_regions::Planted;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_regions::ties::SinkKind;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Bundle, Delivery, Errand, Fate, News};
use ringkv_runtime::errand;
use ringkv_runtime::flow::budget::Reservation;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Level, Reply};
use ringkv_wire::peer::{Head, Message, Refusal};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const HEAR_MS_MAX: u32 = 2_000;

/// A cell of a delivery, with what its bundle says.
struct Shipped<'a> {
    cell: Cell<'a>,
    fence: Version,
    is_offer: bool,
}

fn unpack(bundles: &[Bundle]) -> Option<Vec<Shipped<'_>>> {
    let mut all = Vec::new();
    for Bundle { fence, is_offer, cells } in bundles {
        all.extend(cells_of(&cells.0).ok()?.into_iter().map(|cell| Shipped { cell, fence: *fence, is_offer: *is_offer }));
    }
    Some(all)
}

/// What a replica has at the place of a shipped cell.
struct Held {
    versions: Versions,
    /// The value, if the cell renews its deadline. A merge under way may have found that value expired, so it is stored again.
    renewed: Vec<FoundCell>,
    _room: Option<Reservation>,
}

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
    async fn ask_about_cells(self: &Rc<Cluster>, (node, core): (u64, u16), question: &Errand, deadline: Mono) -> Option<Vec<u8>> {
        // The vnode with a core's number belongs to that core.
        self.errand(node, core.into(), errand::Errand::Cells { question: &question.encode() }, deadline).await.ok()
    }

    /// Has a majority of each cell's replicas store it.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn deliver(
        self: &Rc<Cluster>,
        namespace: NamespaceId,
        delivery: Delivery,
        deadline: Mono,
    ) -> Result<Vec<Fate>, &'static str> {
        let Delivery { from, bundles, news, .. } = delivery;
        if self.check_sink(namespace, from)? == SinkKind::Region {
            news.into_iter().for_each(|news| self.tell_news(Errand::Hear { namespace, from, news }));
        }
        let (epoch, mut shares, mut votes) = (self.epoch(), BTreeMap::<(u64, u16), Share>::new(), Vec::new());
        for Shipped { cell, fence, is_offer } in unpack(&bundles).ok_or("the cells of a delivery are malformed")? {
            if cell.element.is_some() != self.is_merging(namespace) {
                return Err("the cells are of a namespace with another conflict policy");
            }
            let (token, roster) = (token_of(cell.key), self.roster(namespace, token_of(cell.key)));
            for at in
                roster.nodes().iter().filter(|node| self.is_alive(**node)).filter_map(|node| Some((*node, self.core_at(*node, token)?)))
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
        let (votes, planted) = (RefCell::new(votes), self.sinks.planted);
        let store = async |(at, Share { bundles, numbers }): ((u64, u16), Share)| {
            let answer = self.ask_about_cells(at, &Errand::Store { namespace, from, epoch, bundles }, deadline).await?;
            let mut votes = votes.borrow_mut();
            numbers.into_iter().zip(Vec::<Fate>::decode(&answer).ok()?).for_each(|(number, fate)| votes[number].said.push((at.0, fate)));
            // A slow replica holds nothing up.
            votes.iter().all(|votes| matches!(votes.fate(planted), Fate::Held | Fate::Wanted)).then_some(())
        };
        first(1, shares.into_iter().map(store)).await;
        Ok(votes.into_inner().iter().map(|votes| votes.fate(planted)).collect())
    }

    /// Passes news on to every core of the cluster. They are told again soon, so nobody waits for that.
    fn tell_news(self: &Rc<Cluster>, news: Errand) {
        let news = Rc::new(news);
        for node in self.topology().nodes().iter().map(|node| node.spec.id).filter(|node| self.is_alive(*node)) {
            for core in 0..self.cores_of(node) {
                let (cluster, news, deadline) = (self.clone(), news.clone(), self.deadline(HEAR_MS_MAX));
                drop(self.io.spawn(Class::Replication, async move { _ = cluster.ask_about_cells((node, core), &news, deadline).await }));
            }
        }
    }

    /// Answers `Errand::Cells`.
    pub fn answer_about_cells(self: &Rc<Cluster>, ticket: Ticket, head: Head, question: &[u8]) {
        let Ok(errand) = Errand::decode(question) else { return self.refuse_peer(&ticket, Refusal::NotReplica) };
        let Some(reservation) = self.sinks.room.try_take(question.len()).filter(|_| self.admit.begin()) else {
            return self.refuse_peer(&ticket, Refusal::Overloaded);
        };
        let (cluster, deadline) = (self.clone(), self.deadline(head.deadline_ms));
        drop(self.io.spawn(Class::Replication, async move {
            let answer = match errand {
                Errand::Store { namespace, from, epoch, bundles } => cluster.store_shipped((namespace, from), epoch, &bundles).await,
                Errand::Hear { namespace, from, news } => cluster.hear(namespace, from, news),
                Errand::AwaitRegions { namespace, vnode, stamp } => cluster.pass_barrier((namespace, vnode), stamp, deadline).await,
            };
            match answer {
                Ok(bytes) => cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Errand { bytes: &bytes }),
                Err(why) => cluster.refuse_peer(&ticket, why),
            }
            drop(reservation);
            cluster.admit.end();
        }));
    }

    fn hear(&self, namespace: NamespaceId, from: u64, mut news: News) -> Result<Vec<u8>, Refusal> {
        let ties = self.sinks.ties(namespace).filter(|ties| ties.sink(from).is_some()).ok_or(Refusal::NotReplica)?;
        news.notices.retain(|notice| notice.vnode < self.node.vnodes && core_of(notice.vnode, self.node.cores) == self.core());
        self.sinks.accord.borrow_mut().hear((namespace, from), &ties, &news);
        Ok(Vec::new())
    }

    /// `None`: the disk has failed, or there is no room for the value now. The cell is then sent again.
    async fn read_held(&self, place: &[u8], shipped: Option<Record<'_>>) -> Option<Held> {
        let versions = self.engine.read_versions(place, Cause::Repair).await.ok()?;
        let is_renewed = |(held, shipped): &(Record<'_>, Record<'_>)| {
            held.expiry.deadline_ms != 0 && shipped.version <= held.version && held.expiry.version < shipped.expiry.version
        };
        let Some((held, _)) = versions.cell.zip(shipped).filter(is_renewed) else {
            return Some(Held { versions, renewed: Vec::new(), _room: None });
        };
        // Only a large value tells its length before it is read.
        let room = if let Body::Chunked { len } = held.body { Some(self.sinks.renewals.try_take(len as usize)?) } else { None };
        let renewed = self.engine.cells_at(&[place.to_vec()], 0, self.now_ms()).await.ok()?.1;
        let room = room.or_else(|| self.sinks.renewals.try_take(renewed.iter().map(|found| found.bytes.len()).sum()))?;
        Some(Held { versions, renewed, _room: Some(room) })
    }

    /// As a replica. All that the answer calls held is durable.
    async fn store_shipped(&self, (namespace, from): (NamespaceId, u64), epoch: u64, bundles: &[Bundle]) -> Result<Vec<u8>, Refusal> {
        let (shipped, mut read) = (unpack(bundles).ok_or(Refusal::NotReplica)?, Vec::new());
        for Shipped { cell, is_offer, .. } in &shipped {
            let key = self.key(namespace, cell.key);
            let place = key.place(cell.kind(), cell.element.unwrap_or_default());
            let is_here = self.owner(key.token) == self.core();
            let held = if is_here { self.read_held(&place, (!is_offer).then_some(cell.record)).await } else { None };
            read.push((key, held, place));
            if self.io.slice_is_over() {
                self.io.yield_now().await;
            }
        }
        // Beside a renewed value of the largest size, a log record has no room for other cells.
        let is_huge = |held: &Held| held.renewed.iter().any(|found| found.bytes.len() > self.sinks.renewals.max());
        if read.iter().any(|(_, held, _)| held.as_ref().is_some_and(is_huge)) {
            read.iter_mut().for_each(|(_, held, _)| _ = held.take_if(|held| !is_huge(held)));
        }
        // From here to the write is one turn, so no fence rises between them.
        self.check_sink(namespace, from).map_err(|_| Refusal::NotReplica)?;
        let (mut fates, mut admitted, mut owed, mut settled) = (Vec::new(), Vec::<(&[u8], Record<'_>)>::new(), Vec::new(), 0);
        for (shipped, (key, held, place)) in shipped.iter().zip(&read) {
            let verdict = held.as_ref().filter(|_| self.may_read(Head { epoch, deadline_ms: 1 }, *key).is_ok()).and_then(|held| {
                settled = settled.max(held.versions.settled);
                self.judge_shipped((namespace, self.engine.vnode_of(*key)), shipped, held.versions.cell)
            });
            fates.push(match verdict {
                None => Fate::Failed,
                Some((Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) if Planted::RefusalConfirms.is_in(self.sinks.planted) => {
                    Fate::Held
                }
                Some((Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) => Fate::Fenced,
                Some((Admit::AckHeld, Admit::AckHeld)) => Fate::Held,
                Some(_) if shipped.is_offer => Fate::Wanted,
                Some(verdict) => {
                    admitted.extend(parts_of(shipped.cell.record, verdict).map(|kept| (&place[..], kept)));
                    let renewed = held.iter().flat_map(|held| &held.renewed).map(FoundCell::cell).filter(|_| verdict.1 == Admit::Store);
                    let is_kept = |cell: &Record<'_>| !self.engine.may_forget(namespace, self.engine.vnode_of(*key), cell);
                    admitted.extend(renewed.filter(is_kept).map(|cell| (&place[..], cell)));
                    owed.push((*key, shipped.cell));
                    Fate::Held
                }
            });
        }
        // A hash tree takes one change of a place at a time.
        admitted.sort_by_key(|(place, _)| *place);
        admitted.dedup_by(|(place, cell), (kept_place, kept)| place == kept_place && (*kept = join(*kept, *cell), true).1);
        let clock = self.engine.with_clock(|clock| clock.clone());
        let stored = |seq| {
            owed.iter().for_each(|(key, cell)| self.owe(*key, cell, seq));
            if Planted::ClockNotRaised.is_in(self.sinks.planted) {
                self.engine.with_clock(|raised| *raised = clock);
            }
        };
        let refusal = |error: EngineError| refusal_of(&error);
        write(&self.engine, &self.repair.trees, &admitted, self.io.wall_ms(), stored).await.map_err(refusal)?;
        self.engine.wait_durable(settled).await.map_err(refusal)?;
        Ok(fates.encode())
    }

    /// Rule S7. `None`: the vnode is not open here.
    fn judge_shipped(&self, pair: (NamespaceId, u32), shipped: &Shipped<'_>, held: Option<Record<'_>>) -> Option<(Admit, Admit)> {
        let told = self.moves.told(self.epoch(), pair.1, pair.0, self.rf(pair.0)).ok()?;
        let marks = self.forget.marks(&self.engine, pair).0.inherit([told], None);
        let held = held.filter(|held| !self.engine.may_forget(pair.0, pair.1, held));
        let fence = if Planted::ShippedPassesFence.is_in(self.sinks.planted) { Version::MAX } else { shipped.fence };
        Some(admits_cell(
            parts(&shipped.cell.record),
            Road::Shipped { fence },
            marks,
            None,
            held.as_ref().map(parts).unwrap_or_default(),
            None,
        ))
    }

    async fn pass_barrier(&self, pair: (NamespaceId, u32), stamp: u64, deadline: Mono) -> Result<Vec<u8>, Refusal> {
        let (sinks, barrier) = (&self.sinks, self.sinks.backlog.borrow().barrier());
        let is_ours = || sinks.stamp(pair.0) == stamp && pair.1 < self.node.vnodes && self.has_copy(pair.0, pair.1);
        let has_passed = || sinks.backlog.borrow().has_passed(pair, barrier, Some(SinkKind::Region));
        within(&self.io, deadline, sinks.confirmed.until(|| !is_ours() || has_passed())).await.ok_or(Refusal::DeadlinePassed)?;
        if is_ours() { Ok(Vec::new()) } else { Err(Refusal::NotReplica) }
    }

    /// Whether a write of this level must wait for other regions. This node may not have heard of a link, so it always asks the owners.
    #[inline]
    pub(crate) fn awaits_regions(&self, level: Level) -> bool {
        level == Level::EACH_QUORUM && !Planted::EachQuorumDoesNotWait.is_in(self.sinks.planted)
    }

    /// Ends an admitted write that a quorum has stored here.
    pub(crate) fn answer_after_regions(self: &Rc<Cluster>, ticket: Ticket, at: (NamespaceId, Token), version: Version, deadline: Mono) {
        let cluster = self.clone();
        drop(self.io.spawn(Class::Foreground, async move {
            match cluster.reach_regions(at.0, at.1, deadline).await {
                true => cluster.answer(&ticket, &Reply::Done { version }),
                false => cluster.unknown(&ticket, version, "this region has the write, but another one has not confirmed it in time"),
            }
            cluster.admit.end();
        }));
    }

    /// Waits until all other regions have the writes of a vnode that a quorum has acknowledged here. False: the deadline has passed.
    ///
    /// One replica of that quorum is in every majority that passes a later barrier (S6). Each of them must know the same links as this
    /// node. A link is complete only when a majority knows it, so a node that is behind gets no majority.
    pub(crate) async fn reach_regions(self: &Rc<Cluster>, namespace: NamespaceId, token: Token, deadline: Mono) -> bool {
        let vnode = vnode_of(token, self.node.vnodes);
        while self.io.now() < deadline && !self.is_ending() && self.has_namespace(namespace) {
            let (stamp, roster) = (self.sinks.stamp(namespace), self.roster(namespace, token));
            let question = Errand::AwaitRegions { namespace, vnode, stamp };
            let ask = async |node: &u64| self.ask_about_cells((*node, self.core_at(*node, token)?), &question, deadline).await;
            if first(roster.owners().len() / 2 + 1, roster.owners().iter().map(ask)).await.is_some() {
                return true;
            }
            self.io.sleep(BEHIND_RETRY).await;
        }
        false
    }
}
