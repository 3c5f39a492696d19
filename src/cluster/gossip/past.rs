//! What other nodes remember of a node that is about to start: it asks before it gossips, with the same message as for a full sync, and as
//! somebody of no incarnation and no time, so that nobody's memory of it changes.
//!
//! A node's digest tells how far the clock ceiling lies that its data folder has made durable (`Gossip::set_mark`); it is raised twice a
//! second. A folder whose ceiling lies below what others remember is not the newest of its node: it is a copy, or was set back.
//!
//! The others remember two marks: the one that the node told last, and that of its life before. So a node that nobody could answer when it
//! started can still ask later, when they have heard of its new life.

use super::member::{Address, Digest, Record, State, Suspecters};
use super::refusal::Reason;
use super::wire::{self, Body, Draft, Head, Newest};
use super::{Config, Gossip, Me, Now};
use ringkv_base::limits::MEMBERS_MAX;
use ringkv_base::time::{Mono, WallMs};
use std::collections::BTreeMap;
use std::time::Duration;

/// Links wait this long for the first answer. None may ever come: the others may have new addresses, or a firewall may block the question.
pub const GATE_MAX: Duration = Duration::from_secs(3);

/// What one other node says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The marks of the node that it remembers, if any.
    Marks(Vec<WallMs>),
    /// The node runs now, elsewhere.
    RunsAt(Address),
}

/// The question, to be sent over a stream.
pub fn question(config: &Config, me: Me, now: Now) -> Vec<u8> {
    let Me { node, profile } = me;
    let digest = Digest::default();
    let record = Record { node, incarnation: 0, state: State::Alive, profile, digest, suspect_ms: 0, suspecters: Suspecters::default() };
    let vnodes_log2 = config.vnodes.trailing_zeros() as u8;
    let head = Head { cluster: config.cluster, vnodes_log2, wall_ms: now.wall_ms, sequence: now.wall_ms << 16, newest: Newest::default() };
    Draft::new(&head, &record, &Body::SyncRequest).seal(&config.key)
}

/// Whether a message asks for what is remembered of its sender.
pub(super) fn is_question(sender: &Record, body: &Body) -> bool {
    sender.incarnation == 0 && *body == Body::SyncRequest
}

/// Takes the answer apart; none where it is none.
pub fn memory(config: &Config, me: Me, answer: &[u8]) -> Option<Memory> {
    let message = wire::open(answer, &config.key).ok()?;
    match message.body {
        Body::Refused(Reason::NodeIdTaken { holder }) => return Some(Memory::RunsAt(holder)),
        Body::SyncReply if message.head.cluster == config.cluster => {}
        _ => return None,
    }
    let of_me = message.records.iter().filter(|record| record.node == me.node && record.digest.at_ms > 0);
    Some(Memory::Marks(of_me.map(|record| record.digest.at_ms).collect()))
}

/// What follows from the memories of the others.
#[derive(Debug, PartialEq)]
pub enum Judgement {
    Newest,
    Older { by_ms: u64 },
    RunsAt(Address),
}

/// What others remember, against the ceiling that the folder knew when the node began. Marks from `own_ms` on are those of this life.
pub fn judge(memories: &[Memory], ceiling_ms: WallMs, own_ms: WallMs) -> Judgement {
    let marks = memories.iter().flat_map(|memory| if let Memory::Marks(marks) = memory { &marks[..] } else { &[] });
    let by_ms = marks.filter(|mark| **mark < own_ms).max().map_or(0, |mark| mark.saturating_sub(ceiling_ms));
    let runs_at = memories.iter().find_map(|memory| if let Memory::RunsAt(at) = memory { Some(*at) } else { None });
    match runs_at {
        _ if by_ms > 0 => Judgement::Older { by_ms },
        Some(at) => Judgement::RunsAt(at),
        None => Judgement::Newest,
    }
}

/// A node that has started without any answer must not vote in the moments between its first link and its next question.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkGate {
    #[default]
    Open,
    /// Nobody has answered.
    Closed,
    /// Nobody has answered, and links have waited since then.
    Awaited(Mono),
}

impl LinkGate {
    /// Whether a link to another node must wait.
    pub fn holds(&mut self, now: Mono) -> bool {
        *self = match *self {
            LinkGate::Closed => LinkGate::Awaited(now),
            LinkGate::Awaited(since) if now >= since.plus(GATE_MAX) => LinkGate::Open,
            same => same,
        };
        *self != LinkGate::Open
    }
}

/// The last marks of earlier lives of other nodes.
#[derive(Debug, Default)]
pub(super) struct Past {
    marks: BTreeMap<u64, WallMs>,
    /// `Gossip::remember` is still to come.
    pub is_awaited: bool,
}

impl Past {
    pub(crate) fn note(&mut self, node: u64, mark: WallMs) {
        if mark > 0 && (self.marks.len() < MEMBERS_MAX || self.marks.contains_key(&node)) {
            let known = self.marks.entry(node).or_default();
            *known = mark.max(*known);
        }
    }

    pub(crate) fn of(&self, node: u64) -> Option<WallMs> {
        self.marks.get(&node).copied()
    }
}

impl Gossip {
    /// The node has a data folder. Nobody is told what this node remembers before `remember` was called, since who asks would take it for
    /// all; and nothing that it says of itself counts as a mark before `set_mark`.
    pub fn await_past(&mut self) {
        self.past.is_awaited = true;
        self.is_marked = true;
        self.me.digest.at_ms = 0;
    }

    /// What this node knew of the others' marks when it ended.
    pub fn remember(&mut self, marks: &[(u64, WallMs)]) {
        self.past.is_awaited = false;
        marks.iter().for_each(|(node, mark)| self.past.note(*node, *mark));
    }

    /// The latest mark of every other node, to be remembered over a restart.
    pub fn marks(&self) -> Vec<(u64, WallMs)> {
        let mut marks = self.past.marks.clone();
        for (node, member) in self.members.iter().filter(|(_, member)| member.digest.at_ms > 0) {
            let known = marks.entry(*node).or_default();
            *known = member.digest.at_ms.max(*known);
        }
        marks.into_iter().take(MEMBERS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::member::{Profile, Rack, Versions};
    use super::super::wire::Key;
    use super::super::{Effect, Gossip, Timing};
    use super::*;
    use ringkv_base::time::Mono;

    const NOW: Now = Now { mono: Mono(1_000_000_000), wall_ms: 1_000_000 };

    fn config() -> Config {
        Config { cluster: 7, vnodes: 16, key: Key::new(b"k"), timing: Timing::default() }
    }

    fn me(node: u64, port: u16) -> Me {
        let versions = Versions { min: 1, max: 1 };
        let at = |port| Address::v4([10, 0, 0, node as u8], port);
        let (native, gossip) = (at(7400), at(port));
        Me { node, profile: Profile { native, gossip, cores: 1, weight: 1, rack: Rack::default(), protocol: versions, format: versions } }
    }

    /// What node 1 says when node 2 asks it at this time, from a port of its own.
    fn asked(one: &mut Gossip, now: Now, port: u16) -> Option<Memory> {
        let (question, mut out) = (question(&config(), me(2, port), now), Vec::new());
        let answer = one.on_stream(now, me(2, port).profile.gossip, &question, &mut out).expect("an answer");
        memory(&config(), me(2, port), &answer)
    }

    #[test]
    fn a_node_hears_the_latest_mark_of_its_earlier_life_and_asking_changes_nothing() {
        let mut one = Gossip::new(config(), me(1, 7490), &[], NOW, 1);
        assert_eq!(asked(&mut one, NOW, 7490), Some(Memory::Marks(vec![])), "a stranger");
        let mut two = Gossip::new(config(), me(2, 7490), &[], NOW, 2);
        two.set_mark(NOW.wall_ms + 1_500);
        let (said, mut out) = (two.sync_request(NOW), Vec::new());
        one.on_stream(NOW, me(2, 7490).profile.gossip, &said, &mut out);
        for _ in 0..2 {
            assert_eq!(asked(&mut one, NOW, 7490), Some(Memory::Marks(vec![NOW.wall_ms + 1_500])));
        }
        assert_eq!(asked(&mut one, NOW, 7491), Some(Memory::RunsAt(me(2, 7490).profile.gossip)));
        assert_eq!(memory(&config(), me(2, 7490), b"noise"), None);
    }

    #[test]
    fn the_mark_of_the_life_before_is_remembered_beside_that_of_this_one_and_over_a_restart() {
        let later = Now { mono: Mono(9_000_000_000), wall_ms: NOW.wall_ms + 60_000 };
        let mut one = Gossip::new(config(), me(1, 7490), &[], NOW, 1);
        let mut out = Vec::new();
        for (now, mark) in [(NOW, NOW.wall_ms + 1_500), (later, later.wall_ms + 1_500)] {
            let mut two = Gossip::new(config(), me(2, 7490), &[], now, 2);
            two.set_mark(mark);
            one.on_stream(now, me(2, 7490).profile.gossip, &two.sync_request(now), &mut out);
        }
        let both = vec![NOW.wall_ms + 1_500, later.wall_ms + 1_500];
        assert_eq!(asked(&mut one, later, 7490), Some(Memory::Marks(both.clone())));
        let mut again = Gossip::new(config(), me(1, 7490), &[], later, 3);
        again.await_past();
        let question = question(&config(), me(2, 7490), later);
        assert_eq!(again.on_stream(later, me(2, 7490).profile.gossip, &question, &mut out), None, "it has not read its folder yet");
        again.remember(&one.marks());
        assert_eq!(asked(&mut again, later, 7490), Some(Memory::Marks(both[1..].to_vec())));
    }

    /// Node 2 tells a mark, and hears what node 1 knows of it.
    fn tell_mark(one: &mut Gossip, two: &mut Gossip, mark: WallMs) {
        two.set_mark(mark);
        let answer = one.on_stream(NOW, me(2, 7490).profile.gossip, &two.sync_request(NOW), &mut Vec::new()).expect("an answer");
        two.on_stream(NOW, me(1, 7490).profile.gossip, &answer, &mut Vec::new());
    }

    fn life_from(wall_ms: WallMs) -> Gossip {
        let mut two = Gossip::new(config(), me(2, 7490), &[], Now { wall_ms, ..NOW }, 2);
        two.await_past();
        two
    }

    #[test]
    fn the_last_mark_outlives_a_quick_restart_and_a_start_with_a_wrong_clock() {
        for starts_ms in [[-1_000, 0], [-1_000, 3_600_000], [3_600_000, 0], [-1_000, -600_000]] {
            let mut one = Gossip::new(config(), me(1, 7490), &[], NOW, 1);
            let [mut earlier, mut later] = starts_ms.map(|ms| life_from(NOW.wall_ms.saturating_add_signed(ms)));
            tell_mark(&mut one, &mut earlier, NOW.wall_ms + 1_500);
            (1..4).for_each(|step| tell_mark(&mut one, &mut later, NOW.wall_ms + 2_000 * step));
            assert_eq!(asked(&mut one, NOW, 7490), Some(Memory::Marks(vec![NOW.wall_ms + 1_500, NOW.wall_ms + 6_000])), "{starts_ms:?}");
        }
    }

    #[test]
    fn a_node_whose_clock_is_wrong_hears_of_its_past() {
        let mut one = Gossip::new(config(), me(1, 7490), &[], NOW, 1);
        tell_mark(&mut one, &mut life_from(NOW.wall_ms), NOW.wall_ms + 1_500);
        for wall_ms in [NOW.wall_ms - 600_000, NOW.wall_ms + 600_000] {
            let question = question(&config(), me(2, 7490), Now { wall_ms, ..NOW });
            let answer = one.on_stream(NOW, me(2, 7490).profile.gossip, &question, &mut Vec::new()).expect("an answer");
            assert_eq!(memory(&config(), me(2, 7490), &answer), Some(Memory::Marks(vec![NOW.wall_ms + 1_500])));
        }
    }

    #[test]
    fn a_node_that_runs_is_heard_by_one_that_it_asked() {
        let later = Now { mono: Mono(9_000_000_000), wall_ms: NOW.wall_ms + 8_000 };
        let mut two = Gossip::new(config(), me(2, 7490), &[me(1, 7490).profile.gossip], NOW, 2);
        let mut one = Gossip::new(config(), me(1, 7490), &[], later, 1);
        assert!(asked(&mut one, later, 7490).is_some());
        let mut out = Vec::new();
        two.on_tick(later, &mut out);
        let datagrams =
            out.iter().filter_map(|effect| if let Effect::Send { datagram, .. } = effect { Some(datagram.clone()) } else { None });
        let (datagrams, mut answers) = (datagrams.collect::<Vec<_>>(), Vec::new());
        datagrams.iter().for_each(|bytes| one.on_datagram(later, me(2, 7490).profile.gossip, bytes, &mut answers));
        assert!(!datagrams.is_empty() && one.counters.replayed == 0 && !answers.is_empty(), "{answers:?}");
    }

    #[test]
    fn a_node_whose_clock_is_wrong_hears_of_it_after_its_question_too() {
        let (mut one, mut out) = (Gossip::new(config(), me(1, 7490), &[], NOW, 1), Vec::new());
        let wrong = Now { wall_ms: NOW.wall_ms + 3_600_000, ..NOW };
        let question = question(&config(), me(2, 7490), wrong);
        assert!(one.on_stream(NOW, me(2, 7490).profile.gossip, &question, &mut out).is_some() && out.is_empty());
        let mut two = Gossip::new(config(), me(2, 7490), &[], wrong, 2);
        let said = two.sync_request(wrong);
        assert!(one.on_stream(NOW, me(2, 7490).profile.gossip, &said, &mut out).is_some(), "a refusal that names the clock");
    }

    #[test]
    fn a_mark_is_never_announced_before_the_folder_has_made_it() {
        let mut two = Gossip::new(config(), me(2, 7490), &[], NOW, 2);
        two.set_mark(NOW.wall_ms + 100);
        let later = Now { wall_ms: NOW.wall_ms + 60_000, ..NOW };
        two.learn_topology(later, 5, 50);
        let at_ms = two.me().digest.at_ms;
        assert!(two.me().digest.epoch == 5 && at_ms > NOW.wall_ms + 100 && at_ms < NOW.wall_ms + 110, "{at_ms}");
        two.set_mark(NOW.wall_ms);
        assert_eq!(two.me().digest.at_ms, at_ms, "it only rises");
    }

    #[test]
    fn a_folder_is_the_newest_unless_somebody_remembers_more_of_the_time_before() {
        let at = Address::v4([10, 0, 0, 1], 7490);
        let marks = |marks: &[WallMs]| Memory::Marks(marks.to_vec());
        assert_eq!(judge(&[], 5, 20), Judgement::Newest);
        assert_eq!(judge(&[marks(&[]), marks(&[5, 30])], 5, 20), Judgement::Newest);
        assert_eq!(judge(&[marks(&[9, 30]), marks(&[4])], 5, 20), Judgement::Older { by_ms: 4 });
        assert_eq!(judge(&[marks(&[5]), Memory::RunsAt(at)], 5, 20), Judgement::RunsAt(at));
        assert_eq!(judge(&[Memory::RunsAt(at), marks(&[9])], 5, 20), Judgement::Older { by_ms: 4 });
    }
}
