//! The state machine of a put: rules P1 to P4 and P6 of docs/internals/replication.md. Deletes and changes of expiry are puts too.
//!
//! The phases are `Asking` (first round: collect clocks), `Storing` (second round: collect acknowledgements) and `Over`. A retry that
//! carries its version, and a put that needs no clocks, begin with the second round. The client is answered once. After that the put waits
//! until every replica has answered or the deadline has passed. If it succeeded, each replica that has not acknowledged gets a hint.

use super::{Behind, Effect, From, Levels, Outcome, Planted, Roster, Set, Turn, ahead_ms, look_at_epoch};
use crate::quorum::{Access, Need};
use crate::topology::Topology;
use ringkv_base::record::Version;
use ringkv_base::time::{HLC_COUNTER_BITS, Mono};
use ringkv_wire::peer::{Holds, Refusal, Road};
use std::time::Duration;

/// The parameters of a put. The driver keeps its record.
#[derive(Clone, Copy, Debug)]
pub struct PutStart {
    pub roster: Roster,
    pub levels: Levels,
    /// For a retry: the version of the try that ended in `Unknown`.
    pub version: Option<Version>,
    /// The id of the coordinating node, which becomes part of the version.
    pub writer: u16,
    /// The region that the version names (S2). `None`: no version of the namespace names one.
    pub region: Option<u16>,
    pub deadline: Mono,
    /// Stop once the version is chosen, and store nothing. This is for several puts that share one version.
    pub stamp_only: bool,
    pub planted: Option<Planted>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Asking,
    Storing,
    Over,
}

/// One put in flight. Call `start`, then the `on_*` methods as events arrive, until `is_over`.
#[derive(Clone, Debug)]
pub struct Put {
    start: PutStart,
    phase: Phase,
    attempt: u32,
    version: Option<Version>,
    /// The highest clock of the first round.
    highest: u64,
    /// Live replicas that were not asked for their clocks yet, and when they are asked.
    spare: Set,
    hedge_at: Mono,
    /// Replicas whose clocks have arrived and count.
    clocks: Set,
    /// Replicas whose clocks came with an epoch that this node has not seen yet, and the newest such epoch.
    early: Set,
    early_epoch: u64,
    /// Replicas whose clocks are so far ahead that they count only if the others are too few, and the highest such clock.
    far: Set,
    far_highest: u64,
    acked: Set,
    /// Replicas that will not answer in this phase: they are down, their link broke, or they refused.
    gone: Set,
    /// Replicas that must catch up first, and when they are asked again.
    behind: Behind,
    /// The ceiling is being raised.
    raising: bool,
    answered: bool,
    acknowledged: bool,
    why: Option<Refusal>,
}

impl Put {
    /// Begins a put. It `is_over` at once if too few replicas are alive, or if its version is invalid.
    pub fn start(turn: &mut Turn<'_>, start: PutStart) -> Put {
        let mut put = Put {
            start,
            phase: Phase::Asking,
            attempt: 0,
            version: start.version.filter(|_| !Planted::RetryNewStamp.is_in(start.planted)),
            highest: 0,
            spare: Set::default(),
            hedge_at: Mono::default(),
            clocks: Set::default(),
            early: Set::default(),
            early_epoch: 0,
            far: Set::default(),
            far_highest: 0,
            acked: Set::default(),
            gone: Set::default(),
            behind: Behind::default(),
            raising: false,
            answered: false,
            acknowledged: false,
            why: None,
        };
        if let Some(version) = put.version {
            let ahead = ahead_ms(turn, version);
            if !(version.term() == 0 || start.region.is_some() && version.is_of_put()) || ahead.is_some() {
                put.end(turn, Outcome::BadVersion { ahead_ms: ahead.unwrap_or(0) });
                return put;
            }
        }
        put.begin_attempt(turn);
        put
    }

    /// The version, once it has one.
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    pub fn is_stamp_only(&self) -> bool {
        self.start.stamp_only
    }

    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    pub fn roster(&self) -> &Roster {
        &self.start.roster
    }

    /// Whether the put has ended, and produces no more effects.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// When to call `on_tick`.
    pub fn next_wake(&self) -> Option<Mono> {
        let retry = self.behind.next().unwrap_or(self.start.deadline);
        let retry = if self.spare.is_empty() { retry } else { retry.min(self.hedge_at) };
        (self.phase != Phase::Over).then(|| self.start.deadline.min(retry))
    }

    fn need_clocks(&self) -> Need {
        self.start.roster.need_clocks(self.start.levels, self.start.planted)
    }

    fn need_acks(&self) -> Need {
        self.start.roster.need(self.start.levels.write, Access::Write, self.start.planted)
    }

    /// Begins the first attempt, or another one after the topology has changed. It begins with whichever round is due.
    fn begin_attempt(&mut self, turn: &mut Turn<'_>) {
        let roster = self.start.roster;
        let alive = roster.alive(turn.view);
        (self.spare, self.clocks, self.early, self.far, self.acked, self.behind) = Default::default();
        self.gone = roster.everybody().without(alive);
        let possible = if Planted::HintCountedToW.is_in(self.start.planted) { roster.everybody() } else { alive };
        let lacking = roster.lacks(self.need_acks(), possible).or_else(|| match self.version {
            None => roster.lacks(self.need_clocks(), alive),
            Some(_) => None,
        });
        // A put that was sent to be stored may still take effect, so it must not be answered with `Unavailable`.
        let unsent = self.attempt == 0 || self.version.is_none();
        match (lacking, self.version) {
            (Some((need, alive)), version) if unsent => self.end(turn, Outcome::Unavailable { need, alive, version }),
            (_, Some(_)) => self.send(turn),
            (_, None) if self.need_clocks() == Need::default() => self.stamp(turn),
            (_, None) => self.ask_fastest(turn, alive),
        }
    }

    /// Begins the first round with as few replicas as it needs.
    fn ask_fastest(&mut self, turn: &mut Turn<'_>, alive: Set) {
        let (roster, need) = (self.start.roster, self.need_clocks());
        let mut nodes = roster.nodes;
        turn.view.order(&mut nodes[..roster.len]);
        (self.phase, self.spare, self.hedge_at) = (Phase::Asking, alive, self.start.deadline);
        for at in nodes[..roster.len].iter().filter_map(|node| roster.position(*node)).filter(|at| alive.has(*at)) {
            if roster.is_met(need, alive.without(self.spare)) {
                break;
            }
            self.spare.remove(at);
            // The last one is expected to take longest.
            self.hedge_at = turn.late_at(roster.nodes[at]);
            turn.out.push(Effect::AskClock { to: roster.nodes[at] });
        }
    }

    /// Asks the other replicas too, because a clock is late or does not count. That needs no budget: a turn sends each peer one question.
    fn ask_spare(&mut self, turn: &mut Turn<'_>) {
        let spare = std::mem::take(&mut self.spare).without(self.gone);
        spare.iter().for_each(|at| turn.out.push(Effect::AskClock { to: self.start.roster.nodes[at] }));
    }

    /// Chooses a version above the coordinator's clock and every clock that counts. A clock that was once hours ahead may pull the others
    /// along. That is harmless: only the order of versions matters, and a time to live counts from `Version::begun_ms`.
    fn stamp(&mut self, turn: &mut Turn<'_>) {
        self.spare = Set::default();
        turn.clock.observe(self.highest);
        if turn.clock.last().max(turn.now_ms << HLC_COUNTER_BITS).saturating_add(1 << HLC_COUNTER_BITS) > turn.ceiling {
            if !std::mem::replace(&mut self.raising, true) {
                turn.out.push(Effect::RaiseCeiling);
            }
            return;
        }
        let version = Version::put_at(turn.clock.stamp(turn.now_ms), self.start.writer, turn.now_ms);
        let version = self.start.region.map_or(version, |region| version.in_region(region));
        self.version = Some(version);
        if self.start.stamp_only {
            return self.end(turn, Outcome::Stamped { version });
        }
        turn.out.push(Effect::Stamped { version });
        self.send(turn);
    }

    /// Sends the second round to all live replicas. One that refused to give its clock may still store the record.
    fn send(&mut self, turn: &mut Turn<'_>) {
        let roster = self.start.roster;
        let alive = roster.alive(turn.view);
        self.phase = Phase::Storing;
        self.gone = roster.everybody().without(alive);
        if Planted::HintCountedToW.is_in(self.start.planted) {
            self.acked = self.gone;
        }
        alive.iter().for_each(|at| turn.out.push(Effect::Store { to: roster.nodes[at], road: Road::Put }));
        self.settle(turn);
    }

    /// Handles a replica's answer in the first round.
    pub fn on_clock(&mut self, turn: &mut Turn<'_>, from: From, hlc: u64) {
        let Some(at) = self.position(from).filter(|_| self.phase == Phase::Asking) else { return };
        look_at_epoch(turn, &self.start.roster, from, self.start.planted);
        match ahead_ms(turn, Version::put(hlc, 0)) {
            Some(ahead_ms) => {
                turn.out.push(Effect::Skewed { node: from.node, ahead_ms });
                self.far.add(at);
                self.far_highest = self.far_highest.max(hlc);
            }
            None => self.highest = self.highest.max(hlc),
        }
        if from.epoch > self.start.roster.epoch() && !Planted::OldEpochObeyed.is_in(self.start.planted) {
            self.early.add(at);
            self.early_epoch = self.early_epoch.max(from.epoch);
        } else {
            self.clocks.add(at);
        }
        self.settle(turn);
    }

    /// The ceiling was raised.
    pub fn on_ceiling(&mut self, turn: &mut Turn<'_>) {
        self.raising = false;
        if self.phase == Phase::Asking {
            self.settle(turn);
        }
    }

    /// Handles an acknowledgement. It counts whether the replica holds this version or a newer one (P2).
    pub fn on_stored(&mut self, turn: &mut Turn<'_>, from: From, holds: Holds) {
        let Some(at) = self.position(from).filter(|_| self.phase == Phase::Storing) else { return };
        look_at_epoch(turn, &self.start.roster, from, self.start.planted);
        let restamps = Planted::PutRestamps.is_in(self.start.planted) && holds == Holds::Newer
            || Planted::DupIsSuperseded.is_in(self.start.planted) && holds == Holds::Same;
        if restamps && !self.answered {
            (self.version, self.attempt) = (None, self.attempt + 1);
            return self.begin_attempt(turn);
        }
        self.acked.add(at);
        self.behind.remove(at);
        self.settle(turn);
    }

    /// Handles a replica's refusal.
    pub fn on_refused(&mut self, turn: &mut Turn<'_>, from: From, why: Refusal) {
        let Some(at) = self.position(from).filter(|_| self.phase != Phase::Over) else { return };
        self.ask_spare(turn);
        match why {
            // The replica has a newer topology. Fetch it, and keep waiting.
            Refusal::EpochOld { epoch } => {
                self.why = self.why.or(Some(why));
                return turn.out.push(Effect::FetchTopology { node: from.node, epoch });
            }
            Refusal::Behind { .. } => {
                turn.out.push(Effect::Correct { node: from.node });
                return self.behind.add(turn.now, at);
            }
            // The replica catches up by itself, so it is only asked again later.
            Refusal::NotVoting => return self.behind.add(turn.now, at),
            Refusal::ClockAhead { ms } => turn.out.push(Effect::Skewed { node: from.node, ahead_ms: ms }),
            _ => {}
        }
        self.why = self.why.or(Some(why));
        self.gone.add(at);
        self.settle(turn);
    }

    /// Notes that `node` will not answer, because it is down or its link broke.
    pub fn on_gone(&mut self, turn: &mut Turn<'_>, node: u64) {
        let Some(at) = self.start.roster.position(node).filter(|_| self.phase != Phase::Over) else { return };
        self.gone.add(at);
        self.behind.remove(at);
        self.settle(turn);
    }

    /// Handles a newer topology. If the vnode's replicas have changed, an unanswered put starts again, and keeps its version.
    pub fn on_topology(&mut self, turn: &mut Turn<'_>, topology: &Topology) {
        if self.phase == Phase::Over {
            return;
        }
        let before = self.start.roster;
        if self.start.roster.renew(topology) {
            self.attempt += 1;
            if !self.answered {
                return self.begin_attempt(turn);
            }
            // Nodes have other positions in the new roster.
            let (roster, acked) = (self.start.roster, self.acked);
            self.acked = roster.everybody().filter(|at| before.position(roster.nodes[at]).is_some_and(|was_at| acked.has(was_at)));
            self.finish(turn);
        } else if self.start.roster.epoch() >= self.early_epoch {
            self.clocks = self.clocks.or(std::mem::take(&mut self.early));
            self.settle(turn);
        }
    }

    /// Ends the put at its deadline, and asks replicas again that were behind.
    pub fn on_tick(&mut self, turn: &mut Turn<'_>) {
        if self.phase == Phase::Over {
            return;
        }
        if turn.now >= self.start.deadline {
            match self.version {
                _ if self.answered => {}
                Some(version) => self.answer(turn, Outcome::Unknown { version, why: self.why }),
                None => self.answer(turn, Outcome::DeadlinePassed),
            }
            return self.finish(turn);
        }
        if turn.now >= self.hedge_at {
            self.ask_spare(turn);
        }
        for at in self.behind.due(turn.now).iter() {
            let to = self.start.roster.nodes[at];
            turn.out.push(if self.phase == Phase::Asking { Effect::AskClock { to } } else { Effect::Store { to, road: Road::Put } });
        }
    }

    /// The namespace was emptied. A put that was sent has at most `grace` left to complete under the old id.
    ///
    /// It never moves to the new id by itself. Another try of it may have been acknowledged before the emptying, and only the client
    /// knows that.
    pub fn on_emptied(&mut self, turn: &mut Turn<'_>, grace: Duration) {
        match self.phase {
            Phase::Over => {}
            // Clocks belong to no namespace.
            Phase::Asking if self.start.stamp_only => {}
            Phase::Asking => self.end(turn, Outcome::Emptied),
            // Hints under the old id would only be dropped.
            Phase::Storing if self.answered => self.phase = Phase::Over,
            Phase::Storing => self.start.deadline = self.start.deadline.min(turn.now.plus(grace)),
        }
    }

    /// Ends an answered put early, to free its memory. If it succeeded, replicas that have not acknowledged get a hint.
    pub fn let_go(&mut self, turn: &mut Turn<'_>) {
        if self.phase != Phase::Over && self.answered {
            self.finish(turn);
        }
    }

    /// The client was answered.
    #[cfg(test)]
    pub(crate) fn is_answered(&self) -> bool {
        self.answered
    }

    fn position(&self, from: From) -> Option<usize> {
        self.start.roster.position(from.node).filter(|_| from.attempt == self.attempt)
    }

    /// Moves on if enough answers have arrived, or can no longer arrive.
    fn settle(&mut self, turn: &mut Turn<'_>) {
        let roster = self.start.roster;
        match self.phase {
            Phase::Over => {}
            Phase::Asking if roster.is_met(self.need_clocks(), self.clocks.without(self.far)) => self.stamp(turn),
            Phase::Asking => {
                let possible = roster.everybody().without(self.gone).or(self.clocks).or(self.early);
                if let Some((need, alive)) = roster.lacks(self.need_clocks(), possible) {
                    return self.end(turn, Outcome::Unavailable { need, alive, version: None });
                }
                if !roster.is_met(self.need_clocks(), possible.without(self.spare.or(self.far).or(self.early))) {
                    self.ask_spare(turn);
                }
                if roster.lacks(self.need_clocks(), possible.without(self.far)).is_some() {
                    self.far = Set::default();
                    self.highest = self.highest.max(self.far_highest);
                    self.settle(turn);
                }
            }
            Phase::Storing => {
                let version = self.version.expect("stamped before it is sent");
                let possible = roster.everybody().without(self.gone).or(self.acked);
                if !self.answered && roster.is_met(self.need_acks(), self.acked) {
                    self.acknowledged = true;
                    self.answer(turn, Outcome::Done { version });
                } else if !self.answered && roster.lacks(self.need_acks(), possible).is_some() {
                    self.answer(turn, Outcome::Unknown { version, why: self.why });
                }
                if self.answered && self.acked.or(self.gone) == roster.everybody() {
                    self.finish(turn);
                }
            }
        }
    }

    fn answer(&mut self, turn: &mut Turn<'_>, outcome: Outcome) {
        self.answered = true;
        turn.out.push(Effect::Answer(outcome));
    }

    fn end(&mut self, turn: &mut Turn<'_>, outcome: Outcome) {
        self.answer(turn, outcome);
        self.phase = Phase::Over;
    }

    /// Ends the put. If it succeeded, each replica that has not acknowledged gets a hint. Hints never count towards W (P6).
    fn finish(&mut self, turn: &mut Turn<'_>) {
        self.phase = Phase::Over;
        if self.acknowledged {
            let missing = self.start.roster.everybody().without(self.acked);
            missing.iter().for_each(|at| turn.out.push(Effect::Hint { to: self.start.roster.nodes[at] }));
        }
    }
}
