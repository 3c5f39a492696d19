//! A node that is about to start asks whether its id runs elsewhere. So a copy of a data folder never takes the place of its original.
//!
//! The question is the message of a full sync, from a node of no incarnation and no time. So it changes nobody's table.

use super::member::{Address, Digest, Record, State, Suspecters};
use super::refusal::Reason;
use super::wire::{self, Body, Draft, Head, Newest};
use super::{Config, Me, Now};

/// The question, to be sent over a stream.
pub fn question(config: &Config, me: Me, now: Now) -> Vec<u8> {
    let Me { node, profile } = me;
    let digest = Digest::default();
    let record = Record { node, incarnation: 0, state: State::Alive, profile, digest, suspect_ms: 0, suspecters: Suspecters::default() };
    let vnodes_log2 = config.vnodes.trailing_zeros() as u8;
    let head = Head { cluster: config.cluster, vnodes_log2, wall_ms: now.wall_ms, sequence: now.wall_ms << 16, newest: Newest::default() };
    Draft::new(&head, &record, &Body::SyncRequest).seal(&config.key)
}

/// Whether a message is that question.
pub(super) fn is_question(sender: &Record, body: &Body) -> bool {
    sender.incarnation == 0 && *body == Body::SyncRequest
}

/// Where the node runs, by an answer.
pub fn holder(config: &Config, answer: &[u8]) -> Option<Address> {
    match wire::open(answer, &config.key).ok()?.body {
        Body::Refused(Reason::NodeIdTaken { holder }) => Some(holder),
        _ => None,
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
    fn asked(one: &mut Gossip, now: Now, port: u16) -> Option<Address> {
        let (question, mut out) = (question(&config(), me(2, port), now), Vec::new());
        let answer = one.on_stream(now, me(2, port).profile.gossip, &question, &mut out).expect("an answer");
        holder(&config(), &answer)
    }

    #[test]
    fn a_node_hears_where_its_id_runs_and_asking_changes_nothing() {
        let mut one = Gossip::new(config(), me(1, 7490), &[], NOW, 1);
        assert_eq!([7490, 7491].map(|port| asked(&mut one, NOW, port)), [None; 2]);
        let said = Gossip::new(config(), me(2, 7490), &[], NOW, 2).sync_request(NOW);
        one.on_stream(NOW, me(2, 7490).profile.gossip, &said, &mut Vec::new());
        assert_eq!([7490, 7491].map(|port| asked(&mut one, NOW, port)), [None, Some(me(2, 7490).profile.gossip)]);
        assert_eq!(holder(&config(), b"noise"), None);
    }

    #[test]
    fn a_node_that_runs_is_heard_by_one_that_it_asked() {
        let later = Now { mono: Mono(9_000_000_000), wall_ms: NOW.wall_ms + 8_000 };
        let mut two = Gossip::new(config(), me(2, 7490), &[me(1, 7490).profile.gossip], NOW, 2);
        let mut one = Gossip::new(config(), me(1, 7490), &[], later, 1);
        assert_eq!(asked(&mut one, later, 7490), None);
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
}
