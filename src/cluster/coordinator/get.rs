//! A get: P5, hedges, read repair.
//!
//! Reading → writing back → over. One replica is asked for the cell, the fastest, and as many others as R needs for digests. The join of
//! what they answer is the get's cell; a digest that shows more than the cell has makes the get ask its node for the rest. When R owners
//! have answered and the cell has all that they showed, whoever holds it counts, and where these are too few, it is written back until
//! they are enough. So a get whose R replicas agree takes one round. What is found stale after the answer is repaired in the background.
//!
//! Full disks refuse a write-back. The get then begins again without asking the few that hold the cell: any R replicas will do.
//!
//! Replicas leave out a value that has expired by the coordinator's clock. So the get also begins again if that clock is set back.
//!
//! A value for which the coordinator has no room ends the get. A large value is not repaired in the background, so that its memory is free
//! with the answer. A comparison brings it.
//!
//! An absent cell is older than everything above its floor, and all that lies below is forgotten on every replica (G2, G4); so there is
//! nothing to write back.

use super::{Behind, Effect, From, HEDGE_MAX, Levels, Outcome, PARTY_MAX, Planted, Roster, Set, Turn, look_at_epoch};
use crate::quorum::{Access, Need};
use crate::replica::digest_of;
use crate::topology::Topology;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, LARGE_VALUE_BYTES};
use ringkv_base::record::{Record, Version};
use ringkv_base::time::{Mono, WallMs};
use ringkv_wire::peer::{Digest, OwnedCell, Refusal, Road};
use std::rc::Rc;
use std::time::Duration;

/// A replica has this much more time for each byte of the value, before another is asked for it. That is a second for the largest.
const NANOS_A_BYTE: u64 = 60;

/// What a get is made of.
#[derive(Clone, Copy, Debug)]
pub struct GetStart {
    pub roster: Roster,
    pub levels: Levels,
    pub deadline: Mono,
    /// The size that an earlier try has found, or 0.
    pub value_bytes: u32,
    pub planted: Option<Planted>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Reading,
    WritingBack,
    Over,
}

/// What one replica was asked last, and what it has shown.
#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    sent: Mono,
    hedge_at: Mono,
    full: bool,
    /// Counts while the replica is in `Get::answering`.
    shown: Digest,
}

/// See the head of this file.
#[derive(Debug)]
pub struct Get {
    start: GetStart,
    phase: Phase,
    attempt: u32,
    need: Need,
    /// Positions in the roster, the fastest first.
    order: [u8; PARTY_MAX],
    /// By position in the roster.
    asked: Vec<Asked>,
    /// Who has shown a cell or a digest.
    answering: Set,
    /// Who owes an answer.
    owing: Set,
    /// Who was asked at least once in this attempt.
    tried: Set,
    /// For whom another was asked already.
    hedged: Set,
    /// Whose cell is part of ours.
    given: Set,
    /// The join of their cells, with its digest.
    cell: Option<(OwnedCell, Digest)>,
    /// The highest of an absent answer.
    floor: Version,
    have: Digest,
    /// Who acknowledged the write-back.
    acked: Set,
    gone: Set,
    /// Replicas that have refused the write-back for lack of room.
    full: Set,
    /// Replicas that have lost the key, and cannot fetch it for now.
    damaged: Set,
    /// Replicas that are not asked, because their cell cannot be written back.
    avoided: Set,
    /// The latest time that a question of this attempt has carried.
    asked_ms: WallMs,
    behind: Behind,
    answered: bool,
}

impl Get {
    /// Begins; `is_over` at once where the level cannot be met.
    #[inline]
    pub fn start(turn: &mut Turn<'_>, start: GetStart) -> Get {
        let mut get = Get {
            start,
            phase: Phase::Reading,
            attempt: 0,
            need: Need::default(),
            order: [0; PARTY_MAX],
            asked: Vec::new(),
            answering: Set::default(),
            owing: Set::default(),
            tried: Set::default(),
            hedged: Set::default(),
            given: Set::default(),
            cell: None,
            floor: Version::ZERO,
            have: Digest::default(),
            acked: Set::default(),
            gone: Set::default(),
            full: Set::default(),
            damaged: Set::default(),
            avoided: Set::default(),
            asked_ms: 0,
            behind: Behind::default(),
            answered: false,
        };
        get.begin_attempt(turn);
        get
    }

    /// The newest cell of the replicas that answered; `None`: absent. The client's answer after `Outcome::Read`, and what `Store` and
    /// `Repair` send. Whether it is expired is the coordinator's clock's to say.
    #[inline]
    pub fn cell(&self) -> Option<Record<'_>> {
        self.cell.as_ref().map(|(cell, _)| cell.as_cell()).filter(|cell| cell.newest() > self.floor)
    }

    /// The same, to be kept.
    pub fn owned_cell(&self) -> Option<&OwnedCell> {
        self.cell().and(self.cell.as_ref()).map(|(cell, _)| cell)
    }

    /// The bytes of the cell, if it has over so many.
    #[inline]
    pub fn bytes_above(&self, bytes: usize) -> Option<&Rc<[u8]>> {
        self.cell.as_ref().map(|(cell, _)| cell.bytes()).filter(|value| value.len() > bytes)
    }

    /// Of the cell, or the floor of an absent one.
    #[cfg(test)]
    pub(crate) fn version(&self) -> Version {
        self.have.version
    }

    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    pub fn roster(&self) -> &Roster {
        &self.start.roster
    }

    /// Nothing more will come of it.
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over && (!self.answered || self.owing.is_empty())
    }

    /// When it wants `on_tick`.
    #[inline]
    pub fn next_wake(&self) -> Option<Mono> {
        if self.is_over() {
            return None;
        }
        let hedges = match self.phase {
            Phase::Reading => self.owing.without(self.hedged),
            _ => Set::default(),
        };
        let retry = self.behind.next().unwrap_or(self.start.deadline);
        Some(hedges.iter().map(|at| self.asked[at].hedge_at).fold(self.start.deadline.min(retry), Mono::min))
    }

    fn begin_attempt(&mut self, turn: &mut Turn<'_>) {
        let roster = &self.start.roster;
        let alive = roster.alive(turn.view);
        self.phase = Phase::Reading;
        self.need = roster.need(self.start.levels.read, Access::Read, self.start.planted);
        (self.answering, self.owing, self.tried, self.hedged, self.given, self.acked, self.behind) = Default::default();
        (self.asked, self.cell, self.floor) = (vec![Asked::default(); roster.len], None, Version::ZERO);
        self.gone = roster.everybody().without(alive);
        (self.tried, self.full, self.damaged, self.asked_ms) = (self.avoided, Set::default(), Set::default(), 0);
        if let Some((need, alive)) = roster.lacks(self.need, alive.without(self.avoided)) {
            return self.end(turn, Outcome::Unavailable { need, alive, version: None });
        }
        let mut nodes = roster.nodes;
        turn.view.order(&mut nodes[..roster.len]);
        for (place, node) in nodes[..roster.len].iter().enumerate() {
            self.order[place] = roster.position(*node).expect("ordering keeps the nodes") as u8;
        }
        self.ask_more(turn);
    }

    /// Ignores all answers so far, and asks any replicas but the `avoided` ones.
    fn begin_again(&mut self, turn: &mut Turn<'_>, avoided: Set) {
        self.owing.iter().for_each(|at| self.give_up(turn, at));
        (self.avoided, self.attempt) = (avoided, self.attempt + 1);
        self.begin_attempt(turn);
    }

    /// As many as the level needs and nobody else answers for.
    fn ask_more(&mut self, turn: &mut Turn<'_>) {
        for place in 0..self.start.roster.len {
            let (roster, need, expected) = (&self.start.roster, self.need, self.answering.or(self.owing));
            if roster.is_met(need, expected) {
                return;
            }
            let at = usize::from(self.order[place]);
            let is_needed = |group: Set, need: usize| group.has(at) && expected.and(group).len() < need;
            if !self.tried.or(self.gone).has(at) && (is_needed(roster.owners, need.owners) || is_needed(roster.pending, need.pending)) {
                let full = self.given.is_empty() && !self.owing.iter().any(|at| self.asked[at].full);
                self.ask(turn, at, full && roster.owners.has(at));
            }
        }
    }

    fn ask(&mut self, turn: &mut Turn<'_>, at: usize, full: bool) {
        let to = self.start.roster.nodes[at];
        let hedge_at = turn.late_at(to).plus(Duration::from_nanos(NANOS_A_BYTE * u64::from(if full { self.start.value_bytes } else { 0 })));
        let asked = &mut self.asked[at];
        (asked.sent, asked.hedge_at, asked.full) = (turn.now, hedge_at, full);
        self.owing.add(at);
        self.tried.add(at);
        self.hedged.remove(at);
        self.asked_ms = self.asked_ms.max(turn.now_ms);
        turn.out.push(Effect::Read { to, full });
    }

    fn note_shown(&mut self, at: usize, digest: Digest) {
        self.asked[at].shown = digest;
        self.answering.add(at);
    }

    /// A replica's cell, or the floor of an absent one.
    pub fn on_full(&mut self, turn: &mut Turn<'_>, from: From, cell: Result<Record<'_>, Version>) {
        let Some(at) = self.answer_of(turn, from) else { return };
        let digest = digest_of(cell);
        if self.phase != Phase::Reading {
            return self.on_late(turn, at, digest);
        }
        self.note_shown(at, digest);
        self.given.add(at);
        match (cell, &mut self.cell) {
            (Err(floor), _) => self.floor = self.floor.max(floor),
            (Ok(cell), Some((ours, joined))) => {
                ours.absorb(&cell);
                *joined = digest_of(Ok(ours.as_cell()));
            }
            (Ok(cell), ours) => *ours = Some((OwnedCell::new(&cell), digest)),
        }
        self.settle(turn);
    }

    /// A replica's digest.
    pub fn on_digest(&mut self, turn: &mut Turn<'_>, from: From, digest: Digest) {
        let Some(at) = self.answer_of(turn, from) else { return };
        if self.phase != Phase::Reading {
            return self.on_late(turn, at, digest);
        }
        if !digest.present {
            // All that there is to know of an absent cell.
            self.given.add(at);
            self.floor = self.floor.max(digest.version);
        }
        self.note_shown(at, digest);
        self.settle(turn);
    }

    /// The node's position, where it owed an answer to this attempt.
    fn answer_of(&mut self, turn: &mut Turn<'_>, from: From) -> Option<usize> {
        let at = self.position(from).filter(|at| self.owing.has(*at))?;
        self.owing.remove(at);
        turn.out.push(Effect::Answered { node: from.node, took: turn.now.since(self.asked[at].sent) });
        look_at_epoch(turn, &self.start.roster, from, self.start.planted);
        Some(at)
    }

    /// An answer after the cell was settled. One that holds it counts towards a write-back that is under way; a stale one is repaired.
    fn on_late(&mut self, turn: &mut Turn<'_>, at: usize, digest: Digest) {
        match self.phase {
            Phase::WritingBack if digest.covers(&self.have) => {
                self.acked.add(at);
                self.settle(turn);
            }
            Phase::Over if self.answered && self.repairs() && self.have.present && !digest.covers(&self.have) => {
                turn.out.push(Effect::Repair { to: self.start.roster.nodes[at] });
            }
            _ => {}
        }
    }

    /// A replica took the write-back, or holds something newer.
    pub fn on_stored(&mut self, turn: &mut Turn<'_>, from: From) {
        let Some(at) = self.position(from).filter(|_| self.phase == Phase::WritingBack) else { return };
        look_at_epoch(turn, &self.start.roster, from, self.start.planted);
        self.acked.add(at);
        self.settle(turn);
    }

    /// A node did not do it.
    pub fn on_refused(&mut self, turn: &mut Turn<'_>, from: From, why: Refusal) {
        let Some(at) = self.position(from) else { return };
        if self.phase == Phase::Over {
            // An answered get keeps its value only while a replica may still turn out to be stale.
            return self.owing.remove(at);
        }
        self.drop_question(turn, at);
        match why {
            Refusal::TooLarge { bytes } => return self.abandon(turn, Outcome::TooLarge { bytes: bytes as usize }),
            Refusal::EpochOld { epoch } => turn.out.push(Effect::FetchTopology { node: from.node, epoch }),
            Refusal::Behind { .. } => {
                turn.out.push(Effect::Correct { node: from.node });
                self.behind.add(turn.now, at);
            }
            // It learns what it lacks by itself.
            Refusal::NotVoting => {
                self.answering.remove(at);
                self.behind.add(turn.now, at);
            }
            Refusal::Damaged => {
                self.answering.remove(at);
                self.damaged.add(at);
            }
            Refusal::DiskFull => self.full.add(at),
            Refusal::ClockAhead { ms } => turn.out.push(Effect::Skewed { node: from.node, ahead_ms: ms }),
            _ => {}
        }
        if !matches!(why, Refusal::EpochOld { .. } | Refusal::Behind { .. } | Refusal::NotVoting) {
            self.gone.add(at);
        }
        self.settle(turn);
    }

    /// The link to `node` broke, or the node is down: it will not answer what it was asked.
    pub fn on_gone(&mut self, turn: &mut Turn<'_>, node: u64) {
        let Some(at) = self.start.roster.position(node) else { return };
        self.owing.remove(at);
        self.behind.remove(at);
        self.gone.add(at);
        self.settle(turn);
    }

    /// A newer topology. Where it changed the vnode, all begins again.
    pub fn on_topology(&mut self, turn: &mut Turn<'_>, topology: &Topology) {
        if self.phase != Phase::Over && self.start.roster.renew(topology) {
            self.begin_again(turn, Set::default());
        }
    }

    /// Ends the get, because its namespace was emptied.
    pub fn on_emptied(&mut self, turn: &mut Turn<'_>) {
        self.abandon(turn, Outcome::Emptied);
    }

    /// Waits for no replica any more.
    fn abandon(&mut self, turn: &mut Turn<'_>, outcome: Outcome) {
        self.owing.iter().for_each(|at| self.give_up(turn, at));
        self.owing = Set::default();
        if self.phase != Phase::Over {
            self.end(turn, outcome);
        }
    }

    /// Time passed: the deadline, replicas slower than they use to be, replicas to be asked again.
    pub fn on_tick(&mut self, turn: &mut Turn<'_>) {
        if turn.now >= self.start.deadline {
            return self.abandon(turn, Outcome::DeadlinePassed);
        }
        if self.phase == Phase::Over {
            return;
        }
        let behind = self.behind.due(turn.now);
        if !behind.is_empty() {
            match self.phase {
                Phase::WritingBack => behind.iter().for_each(|at| self.write_back(turn, at)),
                _ => {
                    self.tried = self.tried.without(behind);
                    self.settle(turn);
                }
            }
        }
        if self.phase == Phase::Reading {
            self.hedge(turn);
        }
    }

    /// For each replica that takes longer than 99 of 100 of its answers, or than `HEDGE_MAX`, the next one is asked. So the slow one costs
    /// no more than that. If many are slow, the cause is load, and the budget keeps hedges from adding to it.
    fn hedge(&mut self, turn: &mut Turn<'_>) {
        let roster = self.start.roster;
        let slow = self.owing.without(self.hedged).filter(|at| turn.now >= self.asked[at].hedge_at);
        for at in slow.iter() {
            let free = |next: &usize| !self.tried.or(self.gone).has(*next);
            let same = |next: &usize| roster.owners.has(*next) == roster.owners.has(at);
            let next = self.order[..roster.len].iter().map(|next| usize::from(*next)).find(|next| free(next) && same(next));
            let latest = self.asked[at].sent.plus(HEDGE_MAX);
            if next.is_some() && turn.now < latest && !turn.view.try_hedge() {
                self.asked[at].hedge_at = latest;
                continue;
            }
            self.hedged.add(at);
            if let Some(next) = next {
                let full = self.asked[at].full && self.given.is_empty();
                self.ask(turn, next, full);
            }
        }
        if !slow.is_empty() {
            self.settle(turn);
        }
    }

    fn position(&self, from: From) -> Option<usize> {
        self.start.roster.position(from.node).filter(|_| from.attempt == self.attempt)
    }

    fn drop_question(&mut self, turn: &mut Turn<'_>, at: usize) {
        if self.owing.has(at) {
            self.owing.remove(at);
            self.give_up(turn, at);
        }
    }

    fn give_up(&self, turn: &mut Turn<'_>, at: usize) {
        let (node, waited) = (self.start.roster.nodes[at], turn.now.since(self.asked[at].sent));
        turn.out.push(Effect::GaveUp { node, waited });
    }

    /// Goes on where enough is known.
    fn settle(&mut self, turn: &mut Turn<'_>) {
        match self.phase {
            Phase::Over => {}
            _ if self.asked_ms > turn.now_ms + CLOCK_SKEW_MS_MAX => self.begin_again(turn, self.avoided),
            Phase::Reading => self.settle_reading(turn),
            Phase::WritingBack => self.settle_writing(turn),
        }
    }

    fn settle_reading(&mut self, turn: &mut Turn<'_>) {
        // What a node showed and can give no more is as if it had never answered.
        self.have = self.digest();
        self.answering = self.answering.without(self.answering.and(self.gone).filter(|at| self.lacks(at)));
        self.ask_more(turn);
        let (roster, need, answering) = (&self.start.roster, self.need, self.answering);
        if !roster.is_met(need, answering) {
            let possible = roster.everybody().without(self.gone.or(self.avoided)).or(answering);
            if let Some(outcome) = roster.shortage(need, possible, self.damaged) {
                self.end(turn, outcome);
            }
            return;
        }
        // A node may stall between its digest and its cell. Any R replicas will do, so the get goes on without it.
        let prompt = answering.without(answering.and(self.owing).and(self.hedged).filter(|at| self.lacks(at)));
        let answering = if prompt != answering && roster.is_met(need, prompt) { prompt } else { answering };
        let lacking = answering.filter(|at| self.lacks(at));
        if !lacking.is_empty() {
            // The newest first: its cell is likely to have all that the others show.
            let newest =
                lacking.without(self.owing).iter().max_by_key(|at| self.asked[*at].shown.version.max(self.asked[*at].shown.expiry));
            let on_its_way = self.owing.without(self.hedged).iter().any(|at| self.asked[at].full);
            if let (Some(newest), false) = (newest, on_its_way) {
                self.ask(turn, newest, true);
            }
            return;
        }
        let holding = answering.filter(|at| self.holds(at));
        if roster.is_met(need, holding) || !self.repairs() {
            let stale = answering.without(holding).filter(|_| self.repairs() && self.bytes_above(LARGE_VALUE_BYTES).is_none());
            stale.iter().for_each(|at| turn.out.push(Effect::Repair { to: roster.nodes[at] }));
            return self.end(turn, Outcome::Read);
        }
        self.phase = Phase::WritingBack;
        self.acked = holding;
        roster.everybody().without(self.gone).without(holding).iter().for_each(|at| self.write_back(turn, at));
    }

    /// What a get has seen it brings to those that lack it.
    fn repairs(&self) -> bool {
        !Planted::ReadNoWriteback.is_in(self.start.planted)
    }

    fn write_back(&self, turn: &mut Turn<'_>, at: usize) {
        turn.out.push(Effect::Store { to: self.start.roster.nodes[at], road: Road::WriteBack });
    }

    /// P5: only those count that hold the cell or something newer.
    fn settle_writing(&mut self, turn: &mut Turn<'_>) {
        let roster = self.start.roster;
        let possible = roster.everybody().without(self.gone).or(self.acked);
        if roster.is_met(self.need, self.acked) {
            self.end(turn, Outcome::Read);
        } else if let Some((need, alive)) = roster.lacks(self.need, possible) {
            if self.full.is_empty() || self.acked.without(self.avoided).is_empty() {
                return self.end(turn, Outcome::Unavailable { need, alive, version: None });
            }
            self.begin_again(turn, self.avoided.or(self.acked));
        }
    }

    fn digest(&self) -> Digest {
        match self.cell {
            Some((_, digest)) if digest.version.max(digest.expiry) > self.floor => digest,
            _ => digest_of(Err(self.floor)),
        }
    }

    /// The node showed something that our cell has not.
    fn lacks(&self, at: usize) -> bool {
        let shown = &self.asked[at].shown;
        !self.given.has(at) && shown.present && !self.have.covers(shown)
    }

    fn holds(&self, at: usize) -> bool {
        !self.have.present || self.asked[at].shown.covers(&self.have)
    }

    fn end(&mut self, turn: &mut Turn<'_>, outcome: Outcome) {
        self.phase = Phase::Over;
        self.behind = Behind::default();
        self.answered = outcome == Outcome::Read;
        turn.out.push(Effect::Answer(outcome));
        if !self.answered || self.bytes_above(LARGE_VALUE_BYTES).is_some() {
            self.owing.iter().for_each(|at| self.give_up(turn, at));
            self.owing = Set::default();
        }
    }
}
