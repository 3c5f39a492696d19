//! A replica's timers: leases, heartbeats, elections, membership changes, hand-over, and the clock by which keys expire.
//!
//! **The group's clock.** An engine reclaims expired values, but an entry that it has not applied yet may extend their deadline. So a
//! follower's wall clock is held at the newest timestamp that it has applied, also while it replays its log after a start. A leader's clock
//! advances only while it has its lease. A new leader's clock starts no earlier than the last leader's can have reached, so an expired key
//! does not come back.
//!
//! **A leader that hears nobody** may still be heard, as behind a firewall. So it sends no more lease requests and heartbeats until a
//! majority has answered the last request. The followers then elect another leader as quickly as if it had died.

use super::journal::UNCOMMITTED_MAX;
use super::{Over, Replica};
use crate::Planted;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, IDLE_TICK_MS};
use ringkv_base::time::{Mono, WallMs, hlc_ms};
use ringkv_cluster::groups::FIRST;
use ringkv_cluster::groups::lease::GRANTED;
use ringkv_cluster::raft::codec::Envelope;
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::race;
use ringkv_wire::relay::Disk;
use std::cell::Cell;
use std::cmp::Reverse;
use std::rc::Rc;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_millis(20);
/// The tick during a hand-over, or while committed entries wait for the engine.
const QUICK_TICK: Duration = Duration::from_millis(1);
/// How often a leader asks for leases.
const ASK_EVERY: Duration = Duration::from_millis(GRANTED.as_millis() as u64 / 4);
/// How often a leader calls `Group::heartbeat`.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(400);
/// The election timeout is random, between this and twice this. It grows with each failed term, because a slow disk needs time for a vote.
const CAMPAIGN_MS: u64 = 100;
const CAMPAIGN_MS_MAX: u64 = 1000;
/// A replica that has stuttered, or whose disk is full or doubtful, stands this much later. So another one wins if it can.
const SICK_CAMPAIGN_MS: u64 = 3 * CAMPAIGN_MS;
/// A replica whose clock is wrong stands this much later. It cannot serve, but it may have a log without which no other one can win.
const SKEWED_CAMPAIGN_MS: u64 = 2 * CAMPAIGN_MS_MAX + SICK_CAMPAIGN_MS;
/// A leader that hears from no majority for this long resigns. If it has no connections to a majority, it waits only for `GRANTED`.
const ALONE_MAX: Duration = Duration::from_secs(3);
/// A leader that resigns waits at most this long for a successor.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);
/// The first owner of a group gets the leadership back once it has been fit for this long.
const HAND_BACK_AFTER: Duration = Duration::from_secs(3);
/// It may lag by so many entries.
const NEAR_ENTRIES: u64 = 64;
/// How far a leader's wall clock may advance before its lease is checked again.
const AHEAD_MS: u64 = 250;

#[derive(Default)]
pub(super) struct Timers {
    /// When the leader last asked for leases.
    asked_at: Cell<Mono>,
    heartbeat_at: Cell<Mono>,
    /// When the next election starts. `None` while the replica may not stand.
    campaign_at: Cell<Option<Mono>>,
    /// The term in which the replica became free to stand for election.
    led_term: Cell<Option<u64>>,
    /// Set if the replica resigns: its life ends by then.
    resigns_by: Cell<Option<Mono>>,
    /// Whether the replica leads but has no connections to a majority.
    is_alone: Cell<bool>,
    /// Since when the node that should lead has been fit to.
    fit_since: Cell<Option<Mono>>,
    /// Since when a follower has had the log of a leader that cannot begin to serve.
    near_since: Cell<Option<Mono>>,
    /// The follower that has loaded its caches for a hand-over.
    warmed: Cell<Option<NodeId>>,
    /// When the last leader's lease request arrived, and the wall clock that it carried.
    pub leader_clock: Cell<Option<(Mono, WallMs)>>,
}

impl Replica {
    pub(crate) async fn keep_time(self: Rc<Replica>) {
        let mut last = self.state.borrow().group.last();
        while !self.is_over() {
            let now = self.io.read_clock();
            if let Some(why) = self.engine().stopped().or_else(|| self.setup.host.folder_trouble()) {
                return self.end(Over::Failed(EngineError::Stopped(why)));
            }
            // A full log refuses writes, so no write would trigger the flush that frees it.
            self.engine().flush_if_due();
            self.unpark();
            self.drive(|_, _| ());
            self.set_clock();
            self.keep_early_time(now);
            self.watch_disk(now);
            if self.leader() == Some(self.me) {
                self.lead(now)
            } else {
                self.follow(now)
            }
            let has_logged = std::mem::replace(&mut last, self.state.borrow().group.last()) != last;
            if !has_logged && !self.is_over() {
                self.log_commit();
            }
            self.probe_if_due();
            if self.apply() {
                self.io.yield_now().await;
            } else if self.is_resigning() || !self.state.borrow().group.has_applied_all() && !self.is_stalled() {
                self.io.sleep(QUICK_TICK).await;
            } else if !self.is_calm() {
                // Candidates on a common tick would split the vote.
                race(self.io.sleep(TICK), self.changed.until(|| self.is_resigning())).await;
            } else {
                let has_changed = || self.is_resigning() || !self.is_calm();
                race(self.io.tick(if has_logged { TICK } else { Duration::from_millis(IDLE_TICK_MS) }), self.changed.until(has_changed))
                    .await;
            }
        }
    }

    /// Whether no election, membership change or lapse of a lease is near.
    fn is_calm(&self) -> bool {
        let is_heard = |node| self.has_heard(node, 2 * ASK_EVERY);
        let is_led = if self.is_serving.get() {
            self.has_lease() && self.members().agree(is_heard)
        } else {
            self.leader().is_some_and(|leader| leader != self.me && is_heard(leader))
        };
        is_led && self.state.borrow().group.is_settled() && self.disk() == Disk::Well
    }

    /// From here on the engine takes this node's writes.
    pub(crate) fn begin_serving(&self) {
        assert!(self.state.borrow().group.is_ready(), "a replica serves before it has committed an entry as the leader");
        assert!(self.state.borrow().group.has_applied_all(), "a leader serves before it has applied all committed entries");
        self.engine().begin_writing();
        let last = self.timers.leader_clock.get();
        let reached = last.map_or(0, |(heard, wall_ms)| wall_ms.saturating_add(self.io.now().since(heard).min(GRANTED).as_millis() as u64));
        let reached = reached.max(hlc_ms(self.engine().clock())).min(self.io.host_wall_ms() + 2 * CLOCK_SKEW_MS_MAX);
        self.io.bound_wall(reached, reached);
        self.is_serving.set(true);
        self.set_clock();
    }

    /// Bounds the wall clock, as described at the top of this module.
    pub(super) fn set_clock(&self) {
        if self.is_serving.get() {
            if self.has_lease() && self.setup.host.clock_trouble().is_none() {
                self.io.bound_wall(self.io.wall_ms(), self.io.host_wall_ms() + AHEAD_MS);
            }
        } else if !Planted::OwnClock.is_in(self.planted) {
            self.io.bound_wall(0, hlc_ms(self.engine().clock()));
        }
    }

    /// Ends this life soon. A leader takes no more writes, finishes those under way, and names a successor.
    pub(crate) fn resign(&self) {
        self.timers.resigns_by.set(self.timers.resigns_by.get().or(Some(self.io.now().plus(HAND_OVER_MAX))));
        self.setup.host.set_leader(None);
        self.changed.raise();
    }

    pub(crate) fn is_resigning(&self) -> bool {
        self.timers.resigns_by.get().is_some() || self.is_over()
    }

    /// Whether this leader has no connections to a majority. New clients are then told which nodes are missing.
    pub(crate) fn is_alone(&self) -> bool {
        self.timers.is_alone.get()
    }

    fn has_heard(&self, node: NodeId, within: Duration) -> bool {
        node == self.me || self.state.borrow().heard.get(&node).is_some_and(|heard| self.io.now().since(*heard) <= within)
    }

    pub(super) fn ask_for_leases(&self) {
        let now = self.io.read_clock();
        self.timers.asked_at.set(now);
        let wall_ms = self.io.wall_ms().max(self.io.host_wall_ms());
        let ask = Envelope::Ask { ask: self.state.borrow().leases.ask(now), wall_ms };
        self.members().all().filter(|node| *node != self.me).for_each(|node| self.lines.send(node, &ask));
    }

    fn lead(&self, now: Mono) {
        let is_alone = !self.members().agree(|node| node == self.me || self.lines.is_up(node));
        if self.timers.is_alone.replace(is_alone) != is_alone {
            self.changed.raise();
        }
        if let Some(why) = self.reason_to_stop(if is_alone { GRANTED } else { ALONE_MAX }) {
            self.setup.host.warn(&format!("this node no longer leads {}: {why}", self.setup.name()));
            return self.end(Over::Resigned);
        }
        if let Some(why) = self.reason_to_hand_over() {
            self.setup.host.warn(&format!("this node no longer leads {}: {why}", self.setup.name()));
            self.resign();
        }
        self.keep_in_touch(now);
        match (self.timers.resigns_by.get(), self.setup.nodes.placement()) {
            (Some(by), _) if now >= by => self.end(Over::Resigned),
            (Some(_), _) => self.hand_over(),
            (None, Some(it)) if self.log_takes(0).is_ok() => self.drive(|group, out| _ = group.reconfigure(it.since, &it.destination, out)),
            (None, _) => {}
        }
    }

    /// Why this leader cannot go on, whether or not another one could.
    fn reason_to_stop(&self, silence_max: Duration) -> Option<&'static str> {
        if self.may_have_forked() || self.has_diverged() {
            Some("a node has voted on a data folder that was set back")
        } else if !self.members().agree(|node| self.has_heard(node, silence_max)) {
            Some("it hears no majority of their nodes")
        } else if self.disk() == Disk::Stuck {
            Some("its disk hangs")
        } else if !self.members().agree(|node| self.has_heard(node, silence_max) && self.disk_of(node) != Disk::Stuck) {
            Some("too few of their nodes have a disk that answers")
        } else {
            None
        }
    }

    fn is_holder(&self, node: NodeId) -> bool {
        self.setup.nodes.placement().is_none_or(|placement| placement.owners.contains(&node) || placement.destination.contains(&node))
    }

    /// Why another node should lead.
    fn reason_to_hand_over(&self) -> Option<String> {
        if self.is_resigning() {
            return None;
        }
        // Clients look for the leader among the holders. The group stays here for long if one of them is dead.
        if !self.is_holder(self.me) && self.successor().is_some_and(|node| self.is_holder(node)) {
            return Some("the move to this node was cancelled".to_owned());
        }
        if self.members().agree(|node| self.lines.is_blocked(node) && self.disk_of(node) == Disk::Well) {
            return Some("the other nodes cannot open new connections to it; check its firewall and its certificate".to_owned());
        }
        self.setup.host.clock_trouble().filter(|_| self.is_serving.get() || self.has_passed_log_on()).or_else(|| {
            let trouble = self.disk_reason_to_resign(|node| self.has_heard(node, 2 * ASK_EVERY))?;
            self.watch.has_given_up.set(true);
            Some(format!("its disk {trouble}"))
        })
    }

    /// Whether a successor has the log. An unfit one counts only after a while, so nodes whose clocks all differ take turns slowly.
    fn has_passed_log_on(&self) -> bool {
        let (now, successor) = (self.io.now(), self.successor().filter(|node| self.is_near(*node)));
        self.timers.near_since.set(successor.map(|_| self.timers.near_since.get().unwrap_or(now)));
        successor.is_some_and(|node| self.lines.is_fit(node))
            || self.timers.near_since.get().is_some_and(|since| now.since(since) >= HAND_BACK_AFTER)
    }

    /// Sends the lease requests and heartbeats that are due, unless the last request is unanswered.
    fn keep_in_touch(&self, now: Mono) {
        let asked_at = self.timers.asked_at.get();
        let is_renewed = self.lines.is_renewed.take();
        if !is_renewed && !self.members().agree(|node| self.has_heard(node, now.since(asked_at))) {
            return;
        }
        if is_renewed || now >= asked_at.plus(ASK_EVERY) {
            self.ask_for_leases();
        }
        if !self.has_lease() {
            self.drive(|group, out| _ = group.confirm(out));
        }
        if is_renewed || now >= self.timers.heartbeat_at.get() {
            self.timers.heartbeat_at.set(now.plus(HEARTBEAT_EVERY));
            self.drive(|group, out| _ = group.heartbeat(out));
        }
    }

    /// The first owner, if it is another node and could lead. The first group has a preferred leader only while a database is spread,
    /// because a hand-over pauses its clients and ends their watches.
    fn preferred(&self) -> Option<NodeId> {
        let nodes = &self.setup.nodes;
        let first =
            if nodes.group() == FIRST { self.setup.inbox.preferred_leader.get()? } else { *nodes.placement()?.destination.first()? };
        let is_settled = self.state.borrow().group.is_settled();
        (self.is_near(first) && is_settled && self.lines.is_fit(first) && self.has_heard(first, 2 * ASK_EVERY)).then_some(first)
    }

    /// Whether a node is a follower with nearly all committed entries.
    pub(crate) fn is_near(&self, node: NodeId) -> bool {
        let group = &self.state.borrow().group;
        group.followers().any(|(follower, index)| follower == node && index + NEAR_ENTRIES >= group.commit() && index > 0)
    }

    /// If this leader stutters: the follower that it gives way to. The order of the owners spreads a node's groups over the others.
    pub(crate) fn steadier(&self) -> Option<NodeId> {
        let paused_max = self.setup.host.steadiness().gives_way_below?;
        let is_steadier = |node| node != self.me && self.lines.paused(node).is_none_or(|paused| paused <= paused_max);
        // The leader's own pauses delay what it hears.
        let can_lead = |node| self.is_near(node) && self.lines.is_fit(node) && self.has_heard(node, GRANTED);
        let placement = self.setup.nodes.placement().filter(|_| self.members().agree(is_steadier))?;
        placement.destination.iter().copied().find(|node| is_steadier(*node) && can_lead(*node))
    }

    /// Whether this leader should hand over to the group's first owner now. The caller asks a few times a second.
    pub(crate) fn is_due_to_hand_back(&self) -> bool {
        let now = self.io.now();
        self.timers.fit_since.set(self.preferred().map(|_| self.timers.fit_since.get().unwrap_or(now)));
        self.timers.fit_since.get().is_some_and(|since| now.since(since) >= HAND_BACK_AFTER)
    }

    /// A steadier follower, the first owner, or else the fittest live holder among the followers whose logs are about the longest.
    fn successor(&self) -> Option<NodeId> {
        if let Some(node) = self.steadier().or_else(|| self.preferred()) {
            return Some(node);
        }
        let live: Vec<_> = self.state.borrow().group.followers().filter(|(node, _)| self.has_heard(*node, 2 * ASK_EVERY)).collect();
        let longest = live.iter().map(|(_, index)| *index).max()?;
        let near = live.into_iter().filter(|(_, index)| index + UNCOMMITTED_MAX >= longest);
        let is_cold = |node| self.timers.warmed.get() != Some(node);
        near.min_by_key(|(node, index)| {
            (!self.is_holder(*node), self.disk_of(*node), !self.lines.is_fit(*node), is_cold(*node), Reverse(*index))
        })
        .map(|(node, _)| node)
    }

    /// The follower whose caches are to be warmed. It stays the successor unless another one becomes fitter.
    pub(crate) fn choose_successor(&self) -> Option<NodeId> {
        self.timers.warmed.set(self.successor());
        self.timers.warmed.get()
    }

    /// Hands over once all writes are answered. Writes for which the log has no room are left to the successor.
    fn hand_over(&self) {
        if self.engine().durable() < self.engine().last() && !self.is_log_blocked() {
            return;
        }
        match self.successor() {
            Some(successor) => self.drive(|group, out| _ = group.hand_over(successor, out)),
            None => self.end(Over::Resigned),
        }
    }

    /// At a leader that cannot serve: hands over to the fittest of these nodes that it hears. Returns false if it hears none.
    pub(crate) fn hand_over_to_any(&self, nodes: &[NodeId]) -> bool {
        let heard = nodes.iter().copied().filter(|node| self.has_heard(*node, 2 * ASK_EVERY));
        let successor = heard.max_by_key(|node| (self.is_near(*node), self.lines.is_fit(*node)));
        successor.inspect(|node| self.drive(|group, out| _ = group.hand_over(*node, out))).is_some()
    }

    /// Applies what waited for a lost base.
    pub(crate) fn resume(&self) {
        self.drive(|_, _| ());
    }

    fn follow(&self, now: Mono) {
        if self.is_resigning() {
            return self.end(Over::Resigned);
        }
        if let Some(leader) = self.leader().filter(|leader| !self.has_heard(*leader, GRANTED)) {
            self.drive(|group, _| _ = group.on_silent(leader));
        }
        if self.has_diverged() && self.copy_from.get().is_none() && self.leader().is_some() {
            self.copy_from.set(self.leader());
            self.changed.raise();
        }
        let (Timers { campaign_at, led_term, .. }, term) = (&self.timers, self.state.borrow().group.term());
        let last = self.state.borrow().group.last();
        let disk = self.disk();
        let is_log_fit = self.may_vote_for(last) && last >= self.begun.dropped && !self.may_have_forked() && !self.has_diverged();
        if !self.is_free() || !is_log_fit || disk >= Disk::Slow {
            led_term.set(None);
            return campaign_at.set(None);
        }
        led_term.set(led_term.get().or(Some(term)));
        let pause_ms = CAMPAIGN_MS.saturating_mul(1 + term - led_term.get().unwrap_or(term)).min(CAMPAIGN_MS_MAX);
        let is_due = campaign_at.get().is_some_and(|at| now >= at);
        if is_due || campaign_at.get().is_none() {
            let is_fit = disk == Disk::Well && !self.setup.host.steadiness().is_on_probation && !self.needs_copy();
            let delay_ms = if is_fit { 0 } else { SICK_CAMPAIGN_MS };
            let delay_ms = self.setup.host.clock_trouble().map_or(delay_ms, |_| SKEWED_CAMPAIGN_MS);
            campaign_at.set(Some(now.plus(Duration::from_millis(delay_ms + pause_ms + self.io.random_u64() % pause_ms))));
        }
        if is_due {
            self.drive(|group, out| _ = group.campaign(out));
        }
    }
}
