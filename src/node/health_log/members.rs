//! Writes into the log when another node goes down, and when it is up again. A node is down while this one does not hear it.

use super::START_MAX;
use ringkv_base::time::Mono;
use ringkv_runtime::health::Members;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node that flaps gets this many lines at once, and then one in each `LINE_EVERY`.
const BURST_LINES: u32 = 10;
const LINE_EVERY: Duration = Duration::from_secs(60);

/// The other nodes of the topology, by id.
#[derive(Default)]
pub(super) struct MemberLog(BTreeMap<u64, Member>);

impl MemberLog {
    pub(super) fn look(&mut self, members: &Members, me: u64, now: Mono, warn: &dyn Fn(&str)) {
        self.0.retain(|node, _| members.topology.index_of(*node).is_some());
        for (node, &is_heard) in members.topology.nodes().iter().zip(&members.heard).filter(|(node, _)| node.spec.id != me) {
            if let Some(news) = self.0.entry(node.spec.id).or_insert_with(|| Member::new(now)).turn(is_heard, now) {
                warn(&format!("node {} at {} {news}", node.spec.id, node.spec.native));
            }
        }
    }
}

struct Member {
    is_up: bool,
    /// A new node counts as up until this time, unless it was heard before.
    awaited_until: Mono,
    /// Since its last line.
    changes: u64,
    /// When it may have a whole burst of lines again.
    quiet_at: Mono,
}

impl Member {
    fn new(now: Mono) -> Member {
        Member { is_up: true, awaited_until: now.plus(START_MAX), changes: 0, quiet_at: now }
    }

    /// Returns what the log is to say of the node now.
    fn turn(&mut self, is_heard: bool, now: Mono) -> Option<String> {
        if is_heard {
            self.awaited_until = now;
        }
        let is_up = is_heard || now < self.awaited_until;
        self.changes += u64::from(std::mem::replace(&mut self.is_up, is_up) != is_up);
        if self.changes == 0 || self.quiet_at.since(now) > LINE_EVERY * (BURST_LINES - 1) {
            return None;
        }
        self.quiet_at = self.quiet_at.max(now).plus(LINE_EVERY);
        let state = if is_up { "is up again" } else { "is down: it does not answer" };
        Some(match std::mem::take(&mut self.changes) {
            1 => state.to_owned(),
            changes => format!("{state}; it has gone down or up {changes} times since its last line"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of so many seconds, each with its second.
    fn said(seconds: u64, is_heard: impl Fn(u64) -> bool) -> Vec<(u64, String)> {
        let mut member = Member::new(Mono(0));
        (0..seconds).filter_map(|second| Some((second, member.turn(is_heard(second), Mono(second * 1_000_000_000))?))).collect()
    }

    #[test]
    fn each_change_has_one_line_and_an_ordinary_start_has_none() {
        let (down, up) = (|second| (second, "is down: it does not answer".to_owned()), |second| (second, "is up again".to_owned()));
        assert_eq!(said(100, |second| second > 3), []);
        assert_eq!(said(100, |second| second >= 50), [down(10), up(50)]);
        assert_eq!(said(100, |second| !(2..5).contains(&second)), [down(2), up(5)]);
    }

    #[test]
    fn a_node_that_flaps_has_a_line_a_minute_and_the_last_one_is_true() {
        let lines = said(7_200, |second| second % 2 == 0 && second < 3_600);
        assert_eq!(lines.len(), BURST_LINES as usize + 60);
        assert_eq!(lines[10], (61, "is down: it does not answer; it has gone down or up 51 times since its last line".to_owned()));
        assert!(lines[lines.len() - 1].1.starts_with("is down"));
    }
}
