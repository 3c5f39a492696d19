//! What groups do by the clock: elections, changes of members, hand-over, and sending again what may be lost.
//!
//! A replica is awake until its group has nothing to do. It wakes when it proposes, when its leader changes, when a core falls silent or
//! comes back, and when the topology changes. The first owner of a vnode leads whenever it can, so clients know where to go.

use super::Partitions;
use super::fitness::Fitness;
use super::replica::{Chore, Replica, State};
use ringkv_base::time::Mono;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::raft::leader::Progress;
use ringkv_cluster::raft::message::{NodeId, Refused};
use std::rc::Rc;
use std::time::Duration;

/// After its last entry, a leader tells the others what is decided. The pause doubles while something is missing.
const NUDGE_AFTER: Duration = Duration::from_millis(150);
const DOUBLINGS_MAX: u32 = 3;
/// A leader stops nudging after so many times if a member is silent.
const NUDGES_IN_VAIN: u32 = 2;
/// Between the turns of two replicas to stand for election, and between two tries of one. That grows: a slow disk needs time to vote.
const CAMPAIGN_MS: u64 = 150;
const CAMPAIGN_MS_MAX: u64 = 1500;
/// A successor that takes longer to catch up is replaced.
const SUCCESSOR_MAX: Duration = Duration::from_millis(300);
/// Hand-overs that a core begins in one tick. All at once would make each of them, and all other requests, wait for the last.
const HANDED_A_TICK: usize = 64;

impl Partitions {
    /// Something has happened to a group.
    pub(super) fn wake(&self, vnode: u32, state: &mut State) {
        let pause = if state.lead.as_ref().is_some_and(|lead| lead.applied < lead.newest()) { NUDGE_AFTER } else { Duration::ZERO };
        let (due, was_asleep) = (self.io.now().plus(pause), self.work.awake.borrow_mut().insert(vnode));
        // A busy group must get its turn too.
        (state.due, state.tries) = (if was_asleep { due } else { due.min(state.due) }, 0);
    }

    pub(super) fn wake_all(&self) {
        for replica in self.all_replicas() {
            let state = &mut *replica.state.borrow_mut();
            (state.due, state.tries) = (Mono::default(), 0);
            self.work.awake.borrow_mut().insert(replica.token_range.vnode);
            // Requests may wait for a majority that is gone.
            replica.changed.raise();
        }
    }

    pub(super) async fn tend_all(&self) {
        for vnode in self.work.awake.take() {
            let Some(replica) = self.replica(vnode) else { continue };
            if replica.state.borrow().journal.is_stuck {
                self.drive(&replica, |_, _| ());
            }
            let is_due = self.io.now() >= replica.state.borrow().due;
            if !is_due || self.tend(&replica) {
                self.work.awake.borrow_mut().insert(vnode);
            }
            if self.io.slice_is_over() {
                self.io.yield_now().await;
            }
        }
    }

    /// False: the group may sleep.
    fn tend(&self, replica: &Rc<Replica>) -> bool {
        let vnode = replica.token_range.vnode;
        let Some(placement) = self.placement(vnode) else { return false };
        let state = replica.state.borrow();
        // A group that has lost its majority for good is founded anew, once nobody leads it. A replica that copies cannot tell: it learns
        // the members when the copy ends.
        let is_lost = !placement.can_elect(state.group.members()) && state.has_data() && state.chore != Some(Chore::Copying);
        let must_resign = state.group.leads() && (is_lost || self.must_resign(vnode, state.group.members()));
        drop(state);
        match replica.leader() {
            Some(_) if must_resign => self.step_down(replica),
            Some(leader) if is_lost || !self.hears(leader, vnode) => _ = self.drive(replica, |group, _| group.on_silent(leader)),
            _ => {}
        }
        if self.is_unsure(replica, &placement) {
            self.work.unsure.borrow_mut().insert(vnode);
        }
        let tries = replica.state.borrow().tries;
        let pause = match replica.leader() {
            Some(leader) if leader == self.me => self.lead(replica, &placement, tries),
            Some(_) => self.drive(replica, |group, out| (!group.heartbeat(out)).then_some(NUDGE_AFTER)),
            None => self.campaign(replica, &placement, tries),
        };
        let state = &mut *replica.state.borrow_mut();
        self.trim(state);
        state.due = self.io.now().plus(pause.unwrap_or_default());
        state.tries = state.tries.saturating_add(u32::from(pause != Some(Duration::ZERO)));
        pause.is_some()
    }

    /// The pause until the next look; none: there is nothing to do.
    fn lead(&self, replica: &Rc<Replica>, placement: &Placement, tries: u32) -> Option<Duration> {
        let vnode = replica.token_range.vnode;
        let is_handing = self.hand_over(replica);
        if is_handing && self.must_wait_to_hand_over(&replica.state.borrow()) {
            return Some(Duration::ZERO);
        }
        let is_busy = self.drive(replica, |group, out| {
            let progress = group.reconfigure(placement.since, &placement.destination, out);
            let is_settled = matches!(progress, Ok(Progress::Done) | Err(Refused::OldEpoch { .. }));
            let hears = |node| self.hears(node, vnode);
            // It wakes when the silent member is back.
            let is_in_vain = tries >= NUDGES_IN_VAIN && !group.members().all().all(hears);
            let can_decide = group.members().agree(hears) && (group.commit() < group.last().index || !is_settled);
            let is_quiet = group.heartbeat(out);
            can_decide || !is_quiet && !is_in_vain
        });
        (is_busy || is_handing).then_some(NUDGE_AFTER * (1 << tries.min(DOUBLINGS_MAX)))
    }

    fn must_wait_to_hand_over(&self, state: &State) -> bool {
        self.work.handed.get() >= HANDED_A_TICK && state.lead.as_ref().is_some_and(|lead| lead.handing_since.is_none())
    }

    /// Names a successor, if another replica should lead. False: none should, or none can.
    pub(super) fn hand_over(&self, replica: &Rc<Replica>) -> bool {
        let vnode = replica.token_range.vnode;
        let Some(placement) = self.placement(vnode) else { return false };
        let mut state = replica.state.borrow_mut();
        let State { group, lead: Some(lead), .. } = &mut *state else { return false };
        let (order, now) = (preference(&placement), self.io.now());
        let rank = |node: NodeId| order.iter().position(|known| *known == node).unwrap_or(order.len());
        let others = || group.followers().filter(|(node, _)| self.is_willing(*node, vnode));
        let is_late = lead.handing_since.is_some_and(|since| now.since(since) > SUCCESSOR_MAX);
        let successor = if is_late {
            // A leader that has begun to hand over cannot go on.
            group.followers().filter(|(node, _)| self.hears(*node, vnode)).max_by_key(|(_, has)| *has)
        } else if self.health.fitness.get() == Fitness::Sick && !self.life.is_leaving.get() {
            // The successor may need a vote that this disk cannot store. `must_resign` decides.
            None
        } else if !self.is_willing(self.me, vnode) {
            others().min_by_key(|(node, has)| (*has < group.commit(), rank(*node)))
        } else {
            others().min_by_key(|(node, _)| rank(*node)).filter(|(node, _)| rank(*node) < rank(self.me))
        };
        let Some((successor, has)) = successor else { return lead.handing_since.is_some() };
        if has >= group.commit() && group.is_ready() && !self.must_wait_to_hand_over(&state) {
            self.work.handed.update(|handed| handed + usize::from(state.lead.as_ref().is_some_and(|lead| lead.handing_since.is_none())));
            drop(state);
            if self.drive(replica, |group, out| group.hand_over(successor, out)).is_ok() {
                replica.state.borrow_mut().lead.iter_mut().for_each(|lead| _ = lead.handing_since.get_or_insert(now));
            }
        }
        true
    }

    /// A replica without a leader waits for its turn, and then stands for election again and again.
    fn campaign(&self, replica: &Rc<Replica>, placement: &Placement, tries: u32) -> Option<Duration> {
        let vnode = replica.token_range.vnode;
        // A leader that has handed over says so until a newer term answers.
        let is_quiet = tries == 0 || self.drive(replica, |group, out| group.heartbeat(out));
        self.tell_resignation(replica);
        let state = replica.state.borrow();
        let members = state.group.members().clone();
        if self.life.is_leaving.get() || state.applied.is_restored || !members.agree(|node| self.hears(node, vnode)) {
            return (!is_quiet && tries < NUDGES_IN_VAIN || tries == 0).then_some(NUDGE_AFTER);
        }
        if self.health.has_disk_fault() {
            // It cannot store its own vote. Each try would only raise its term.
            return Some(NUDGE_AFTER * (1 << tries.min(DOUBLINGS_MAX)));
        }
        let is_holder_alive = state.group.follows().is_some_and(|holder| self.hears(holder, vnode));
        drop(state);
        if !self.is_free_for(replica, self.me) {
            // A promise to a silent node ends in a moment.
            return Some(if is_holder_alive { NUDGE_AFTER } else { Duration::ZERO });
        }
        let is_before = |node: &&NodeId| members.is_voter(**node) && self.is_willing(**node, vnode);
        let order = preference(placement);
        let before = order.iter().take_while(|node| **node != self.me || !self.is_willing(self.me, vnode)).filter(is_before).count();
        if tries == 0 && !members.is_alone(self.me) {
            // A successor that was named needs a moment, and so do the promises that others gave to a silent leader.
            return Some(Duration::from_millis(CAMPAIGN_MS / 3 + CAMPAIGN_MS * before as u64));
        }
        self.drive(replica, |group, out| group.campaign(out)).ok()?;
        let pause_ms = (CAMPAIGN_MS * u64::from(tries.max(1))).min(CAMPAIGN_MS_MAX);
        Some(Duration::from_millis(pause_ms + self.io.random_u64() % pause_ms))
    }
}

/// The nodes that should lead a vnode, the best first: owners that stay, then those that come, then those that go.
pub(super) fn preference(placement: &Placement) -> Vec<NodeId> {
    let Placement { owners, destination, .. } = placement;
    let (staying, going): (Vec<NodeId>, Vec<NodeId>) = owners.iter().partition(|node| destination.contains(node));
    let coming = destination.iter().copied().filter(|node| !owners.contains(node));
    staying.into_iter().chain(coming).chain(going).collect()
}
