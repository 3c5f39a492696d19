//! Whether a link between two nodes still carries anything.
//!
//! The path between two nodes can be lost while both are alive. TCP then repeats what was not acknowledged after longer and longer pauses,
//! and keeps to them when the path is whole again. So a link that brings nothing is asked something small after a moment. If nothing comes
//! after that either, the link is silent, and another connection shows why: the path is lost, the other side is slow, or it is well and
//! only this link is stuck. A slow node keeps its link: it would be slower still if it had to be greeted again and again.
//!
//! Silence is counted in looks, not in time: a core that stood still has read nothing, and must not blame the link for it.
//!
//! The more nodes a cluster has, the more seldom an unused link is asked. So an idle node sends about the same in clusters of all sizes.

use std::time::Duration;

/// How often each link is looked at.
pub const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A link counts as used for so many looks after a message.
const USED_LOOKS: u32 = 20;
/// An unused link is asked at most this many times more seldom.
const STRETCH_MAX: u32 = 10;
/// An answer is late after so many looks.
const LATE_AFTER: u32 = 3;
/// What was sent last may be large, and the answer comes behind it: a link is trusted to carry 8 MiB a second.
pub const BYTES_A_LOOK: usize = 8 * 1024 * 1024 / 10;

/// A path on which no connection can be had in this time is lost.
pub const CONNECTED_WITHIN: Duration = Duration::from_millis(250);

const _: () = assert!(
    LOOK_EVERY.as_millis() * (QUORUM.asked_after + QUORUM.answered_within) as u128 + CONNECTED_WITHIN.as_millis() < 900,
    "nobody waits a second for a path that is lost"
);

/// How long a link may bring nothing, in looks.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    pub asked_after: u32,
    /// So many looks after the question the link is silent, if little was sent.
    pub answered_within: u32,
}

/// A quorum can do without a node at once.
pub const QUORUM: Patience = Patience { asked_after: 2, answered_within: 2 };

/// How many times more seldom an unused link is asked, in a cluster of so many nodes.
pub fn stretch(nodes: usize) -> u32 {
    (nodes.saturating_sub(1) as u32 / 2).clamp(1, STRETCH_MAX)
}

/// What a look at a link says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beat {
    Well,
    /// Ask the other side anything.
    Ask,
    /// Find out why, with another connection.
    Silent,
}

/// One connection's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pulse {
    quiet_looks: u32,
    /// Looks since the other side was asked.
    asked_looks: Option<u32>,
    used_looks: u32,
    is_silent: bool,
    /// Since something came.
    sent_bytes: usize,
}

impl Pulse {
    /// Something came.
    pub fn heard(&mut self) {
        *self = Pulse { used_looks: self.used_looks, ..Pulse::default() };
    }

    /// A message is sent that is no keepalive.
    pub fn used(&mut self) {
        self.used_looks = USED_LOOKS;
    }

    pub fn sent(&mut self, bytes: usize) {
        self.sent_bytes = self.sent_bytes.saturating_add(bytes);
    }

    /// To be called every `LOOK_EVERY`.
    pub fn look(&mut self, patience: Patience, stretch: u32) -> Beat {
        self.quiet_looks = self.quiet_looks.saturating_add(1);
        self.used_looks = self.used_looks.saturating_sub(1);
        self.asked_looks = self.asked_looks.map(|looks| looks.saturating_add(1));
        self.is_silent = self.is_unanswered_for(patience.answered_within);
        if self.asked_looks.is_none() && self.quiet_looks >= patience.asked_after * if self.used_looks > 0 { 1 } else { stretch } {
            self.asked_looks = Some(0);
            return Beat::Ask;
        }
        if self.is_silent { Beat::Silent } else { Beat::Well }
    }

    /// Whether the other side has owed an answer for so many looks.
    pub fn is_unanswered_for(&self, looks: u32) -> bool {
        let large = u32::try_from(self.sent_bytes / BYTES_A_LOOK).unwrap_or(u32::MAX);
        self.asked_looks.is_some_and(|asked| asked >= looks.saturating_add(large))
    }

    /// New clients had better go to another node.
    pub fn is_late(&self) -> bool {
        self.is_unanswered_for(LATE_AFTER)
    }

    /// Nothing has come for too long.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASKED_AFTER: u32 = QUORUM.asked_after;
    const SILENT_AFTER: u32 = ASKED_AFTER + QUORUM.answered_within;

    #[test]
    fn in_a_large_cluster_only_a_link_in_use_is_asked_soon() {
        let mut pulse = Pulse::default();
        let asked_after = |pulse: &mut Pulse| (1..99).find(|_| pulse.look(QUORUM, stretch(12)) == Beat::Ask);
        assert_eq!(asked_after(&mut pulse), Some(5 * ASKED_AFTER));
        pulse.used();
        pulse.heard();
        assert_eq!(asked_after(&mut pulse), Some(ASKED_AFTER));
    }

    fn looks(pulse: &mut Pulse, count: u32) -> Vec<Beat> {
        (0..count).map(|_| pulse.look(QUORUM, 1)).collect()
    }

    #[test]
    fn a_link_that_brings_nothing_is_asked_once_and_then_silent() {
        let mut pulse = Pulse::default();
        let beats = looks(&mut pulse, SILENT_AFTER);
        let asked: Vec<usize> = beats.iter().enumerate().filter(|(_, beat)| **beat == Beat::Ask).map(|(at, _)| at + 1).collect();
        assert_eq!(asked, [ASKED_AFTER as usize]);
        assert_eq!(beats.iter().position(|beat| *beat == Beat::Silent), Some(SILENT_AFTER as usize - 1));
    }

    #[test]
    fn any_byte_is_a_sign_of_life() {
        let mut pulse = Pulse::default();
        for _ in 0..10 {
            assert!(!looks(&mut pulse, SILENT_AFTER - 1).contains(&Beat::Silent));
            pulse.heard();
        }
    }

    #[test]
    fn an_answer_may_come_behind_a_large_value() {
        let mut pulse = Pulse::default();
        pulse.sent(16 * 1024 * 1024);
        assert!(!looks(&mut pulse, SILENT_AFTER + 19).contains(&Beat::Silent), "two seconds more");
        assert!(looks(&mut pulse, 2).contains(&Beat::Silent));
    }
}
