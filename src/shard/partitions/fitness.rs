//! Whether a core can lead, and when a leader resigns (R12a). A core tells its fitness in every message. Leaders, clients and candidates
//! prefer cores that are well.
//!
//! A leader resigns when it hears no majority. It also resigns when its disk stores nothing, but only if the other replicas can elect a
//! leader without it. A vote must be stored, so a group with two sick disks would stay without a leader. Its leader still answers reads.

use super::Partitions;
use crate::common::health::ended_certificate;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::raft::members::Members;
use std::cell::Cell;
use std::time::Duration;

/// A core stays unfit for this long after a fault, so that leaders do not go back and forth.
const UNFIT_FOR: Duration = Duration::from_secs(2);
/// A leader resigns when its disk's fault has lasted this long. If the other disks fail at the same time, it has heard of that by then.
const RESIGN_AFTER: Duration = Duration::from_millis(200);

/// What a core says of itself. The numbers travel; an older program takes all but 0 for `Unwilling`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fitness {
    #[default]
    Well = 0,
    /// It votes and stores entries, but wants to lead nothing.
    Unwilling = 1,
    /// Its disk hangs, is full or has failed.
    Sick = 2,
}

impl Fitness {
    pub(super) fn from_number(number: u64) -> Fitness {
        match number {
            0 => Fitness::Well,
            2 => Fitness::Sick,
            _ => Fitness::Unwilling,
        }
    }
}

/// What a core knows of its own faults.
#[derive(Default)]
pub(super) struct Health {
    pub fitness: Cell<Fitness>,
    /// When the engine last refused a record, although the disk may be sound.
    pub refused_at: Cell<Option<Mono>>,
    /// Since when the disk has a fault without a break, and when it last had one.
    fault_since: Cell<Option<Mono>>,
    fault_at: Cell<Option<Mono>>,
    /// That fault has lasted for `RESIGN_AFTER`.
    is_fault_lasting: Cell<bool>,
}

impl Health {
    /// True: groups have to look at it again.
    fn update(&self, now: Mono, has_disk_fault: bool, is_unwilling: bool) -> bool {
        self.fault_since.update(|since| has_disk_fault.then(|| since.unwrap_or(now)));
        if has_disk_fault {
            self.fault_at.set(Some(now));
        }
        let is_recent = |at: &Cell<Option<Mono>>| at.get().is_some_and(|at| now.since(at) < UNFIT_FOR);
        let fitness = if is_recent(&self.fault_at) {
            Fitness::Sick
        } else if is_unwilling || is_recent(&self.refused_at) {
            Fitness::Unwilling
        } else {
            Fitness::Well
        };
        let is_lasting = self.fault_since.get().is_some_and(|since| now.since(since) >= RESIGN_AFTER);
        (self.fitness.replace(fitness), self.is_fault_lasting.replace(is_lasting)) != (fitness, is_lasting)
    }

    /// The disk had a fault at the last tick.
    pub(super) fn has_disk_fault(&self) -> bool {
        self.fault_since.get().is_some()
    }
}

impl Partitions {
    /// Looks whether this core should lead. True: that has changed.
    pub(super) fn check_fitness(&self) -> bool {
        let is_distrusted = self.clock_trouble().is_some() || ended_certificate(self.io.wall_ms()).is_some();
        let is_unwilling = self.life.is_leaving.get() || self.post.hears_nobody() || is_distrusted;
        self.health.update(self.io.now(), self.disk_fault().is_some(), is_unwilling)
    }

    /// Whether the other replicas can elect a leader and commit entries without this one.
    pub(super) fn can_be_replaced(&self, vnode: u32, members: &Members) -> bool {
        let can_store = |node| node != self.me && self.fitness_of(node, vnode).is_some_and(|fitness| fitness != Fitness::Sick);
        members.agree(can_store) && members.all().any(|node| node != self.me && members.is_voter(node) && self.is_willing(node, vnode))
    }

    /// Whether this core's leader of a group with these members has to resign.
    pub(super) fn must_resign(&self, vnode: u32, members: &Members) -> bool {
        // A resignation would mostly hide that planted bug.
        let is_cut_off = !members.agree(|node| self.hears(node, vnode)) && !self.is_planted(Planted::PartitionIgnoresLease);
        is_cut_off || self.health.is_fault_lasting.get() && self.can_be_replaced(vnode, members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_told_at_once_and_for_a_while_but_only_a_lasting_one_ends_leaders() {
        let health = Health::default();
        let look = |ms, has_disk_fault| {
            let is_news = health.update(Mono(0).plus(Duration::from_millis(ms)), has_disk_fault, false);
            (is_news, health.fitness.get(), health.is_fault_lasting.get())
        };
        assert_eq!(look(0, false), (false, Fitness::Well, false));
        assert_eq!(look(100, true), (true, Fitness::Sick, false));
        assert_eq!(look(200, false), (false, Fitness::Sick, false));
        assert_eq!(look(300, true), (false, Fitness::Sick, false));
        assert_eq!(look(500, true), (true, Fitness::Sick, true));
        assert_eq!(look(2400, false), (true, Fitness::Sick, false));
        assert_eq!(look(2500, false), (true, Fitness::Well, false));
    }
}
