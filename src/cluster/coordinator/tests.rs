//! Golden dialogues of coordinators and replicas (`coordinator_golden.txt`): what comes in, and behind `>` what is done about it.

use crate::coordinator::get::{Get, GetStart};
use crate::coordinator::put::{Put, PutStart};
use crate::coordinator::{Effect, From, Levels, Outcome, Roster, Turn, View};
use crate::quorum::Level;
use crate::replica::{Act, Fence, Held, Replica};
use crate::topology::{Change, NodeSpec, Proposal, Topology};
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::record::{LEAD_MS_MIN, Record, Version, token_of, vnode_of};
use ringkv_base::time::{HybridClock, Mono};
use ringkv_wire::peer::{Digest, Head, Holds, OwnedCell, Refusal, Road};
use std::fmt::Write;
use std::time::Duration;

const NOW_MS: u64 = 1000;
const VNODES: u32 = 16;
const HLC: u64 = NOW_MS << 16;

/// The nodes that are alive, and whether hedges have budget.
struct Living(Vec<u64>, bool);

impl View for Living {
    fn is_alive(&self, node: u64) -> bool {
        self.0.contains(&node)
    }

    fn p99(&self, _node: u64) -> Option<Duration> {
        Some(Duration::from_millis(2))
    }

    fn order(&self, nodes: &mut [u64]) {
        nodes.sort_unstable();
    }

    fn try_hedge(&self) -> bool {
        self.1
    }
}

/// One coordinator, its clock, and what was said.
struct Stage {
    topology: Topology,
    vnode: u32,
    living: Living,
    clock: HybridClock,
    now_us: u64,
    said: String,
}

fn spec(id: u64) -> NodeSpec {
    let (native, gossip) = (format!("10.0.0.{id}:7400"), format!("10.0.0.{id}:7490"));
    NodeSpec { id, native, gossip, cores: 1, weight: 1, rack: String::new() }
}

fn version(version: Version) -> String {
    format!("{}ms+{}.{}", version.hlc() >> 16, version.hlc() & 0xFFFF, version.writer())
}

fn outcome(outcome: Outcome) -> String {
    match outcome {
        Outcome::Done { version: it } => format!("done {}", version(it)),
        Outcome::Unknown { version: it, why } => format!("unknown {} {why:?}", version(it)),
        other => format!("{other:?}"),
    }
}

fn effect(effect: &Effect) -> Option<String> {
    Some(match effect {
        Effect::AskClock { to } => format!("{to}: your clock?"),
        Effect::Store { to, road } => format!("{to}: store, {road:?}"),
        Effect::Read { to, full } => format!("{to}: read {}", if *full { "cell" } else { "digest" }),
        Effect::Stamped { version: it } => format!("stamped {}", version(*it)),
        Effect::Answer(it) => format!("answer {}", outcome(*it)),
        Effect::Hint { to } => format!("hint for {to}"),
        Effect::Repair { to } => format!("{to}: store, Copy"),
        Effect::Answered { .. } | Effect::GaveUp { .. } => return None,
        other => format!("{other:?}"),
    })
}

impl Stage {
    fn new() -> Stage {
        let topology = Topology::found(1, VNODES, (1..=3).map(spec).collect()).expect("a sound cluster");
        Stage {
            topology,
            vnode: 0,
            living: Living(vec![1, 2, 3, 4], true),
            clock: HybridClock::new(0, 0, 1),
            now_us: 0,
            said: String::new(),
        }
    }

    /// Node 4 joins, and takes a place among the replicas of the vnode.
    fn join(&mut self) {
        let change = Change::Join(spec(4));
        let proposal = Proposal { cluster: 1, vnodes: VNODES, epoch: self.topology.epoch(), change };
        self.topology = self.topology.apply(&proposal).expect("a sound join");
        let is_joint = |vnode: &u32| self.topology.replicas(*vnode, 3).pending.is_some();
        self.vnode = (0..VNODES).find(is_joint).expect("something moves");
    }

    fn roster(&self) -> Roster {
        Roster::new(&self.topology, self.vnode, 3)
    }

    fn title(&mut self, title: &str) {
        let _ = writeln!(self.said, "\n# {title}");
    }

    fn say<T>(&mut self, event: &str, act: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        let mut out = Vec::new();
        let now = Mono(self.now_us * 1000);
        let made = act(&mut Turn { now, now_ms: NOW_MS, clock: &mut self.clock, ceiling: u64::MAX, view: &self.living, out: &mut out });
        let _ = writeln!(self.said, "{event}");
        out.iter().filter_map(effect).for_each(|effect| _ = writeln!(self.said, "  > {effect}"));
        made
    }

    fn put(&mut self, event: &str, version: Option<Version>, writer: u16) -> Put {
        let (roster, deadline) = (self.roster(), Mono(100_000_000));
        let levels = Levels::both(Level::Quorum);
        self.say(event, |turn| {
            Put::start(turn, PutStart { region: None, roster, levels, version, writer, deadline, stamp_only: false, planted: None })
        })
    }

    fn get(&mut self, event: &str, level: Level) -> Get {
        let (roster, deadline) = (self.roster(), Mono(100_000_000));
        let levels = Levels { read: level, write: Level::Quorum };
        self.say(event, |turn| Get::start(turn, GetStart { roster, levels, deadline, value_bytes: 0, planted: None }))
    }
}

fn from(node: u64, epoch: u64) -> From {
    From { node, epoch, attempt: 0 }
}

fn digest(cell: &Record<'_>) -> Digest {
    crate::replica::digest_of(Ok(*cell))
}

fn puts(stage: &mut Stage) {
    stage.title("a put of RF 3 at QUORUM, one replica down");
    stage.living.0.retain(|node| *node != 3);
    let mut put = stage.put("put by node 1", None, 1);
    stage.say("1: my clock is 1000ms+0", |turn| put.on_clock(turn, from(1, 1), HLC));
    stage.say("2: my clock is 1200ms+0", |turn| put.on_clock(turn, from(2, 1), 1200 << 16));
    stage.say("1: stored", |turn| put.on_stored(turn, from(1, 1), Holds::Stored));
    stage.say("2: I have newer", |turn| put.on_stored(turn, from(2, 1), Holds::Newer));
    assert!(put.is_over());

    stage.title("unknown, and retried by its stamp through another coordinator");
    stage.living.0.push(3);
    let mut put = stage.put("put by node 1", None, 1);
    stage.say("1: my clock is 1000ms+0", |turn| put.on_clock(turn, from(1, 1), HLC));
    stage.say("2: my clock is an hour ahead", |turn| put.on_clock(turn, from(2, 1), HLC + (3_600_000 << 16)));
    stage.say("3: my clock is 1000ms+5", |turn| put.on_clock(turn, from(3, 1), HLC + 5));
    stage.say("1: stored", |turn| put.on_stored(turn, from(1, 1), Holds::Stored));
    stage.say("2: disk full", |turn| put.on_refused(turn, from(2, 1), Refusal::DiskFull));
    stage.say("the link to 3 breaks", |turn| put.on_gone(turn, 3));
    let stamp = put.version();
    stage.clock = HybridClock::new(0, 0, 1);
    let mut retry = stage.put("retry by node 2 under that stamp", stamp, 2);
    assert_eq!(retry.version(), stamp);
    stage.say("1: I have it", |turn| retry.on_stored(turn, from(1, 1), Holds::Same));
    stage.say("3: stored", |turn| retry.on_stored(turn, from(3, 1), Holds::Stored));
    stage.now_us = 100_000;
    stage.say("the deadline comes", |turn| retry.on_tick(turn));

    stage.title("too few are alive");
    stage.now_us = 0;
    stage.living.0.retain(|node| *node == 1);
    assert!(stage.put("put by node 1", None, 1).is_over());
    stage.living = Living(vec![1, 2, 3, 4], true);
}

fn gets(stage: &mut Stage) {
    let (old, new) = (Record::value(Version::put(HLC, 1), b"old"), Record::value(Version::put(HLC + 1, 1), b"new"));
    stage.title("a get that writes back");
    let mut get = stage.get("get by node 1", Level::Quorum);
    stage.say("1: cell old", |turn| get.on_full(turn, from(1, 1), Ok(old)));
    stage.say("2: digest of new", |turn| get.on_digest(turn, from(2, 1), digest(&new)));
    stage.say("2: cell new", |turn| get.on_full(turn, from(2, 1), Ok(new)));
    stage.say("3: stored", |turn| get.on_stored(turn, from(3, 1)));
    assert_eq!(get.cell(), Some(new));

    stage.title("a replica slower than its p99 is hedged; what it shows late is repaired");
    let mut get = stage.get("get at ONE by node 1", Level::One);
    stage.now_us = 2000;
    assert_eq!(get.next_wake(), Some(Mono(2_000_000)));
    stage.say("2 ms pass", |turn| get.on_tick(turn));
    stage.say("2: cell new", |turn| get.on_full(turn, from(2, 1), Ok(new)));
    stage.say("1: cell old", |turn| get.on_full(turn, from(1, 1), Ok(old)));
    assert!(get.is_over());
    stage.now_us = 0;
}

fn moves(stage: &mut Stage) {
    let before = stage.topology.clone();
    stage.join();
    let after = std::mem::replace(&mut stage.topology, before);
    stage.title("a put whose coordinator has missed that the vnode moves: corrected, then majorities of both groups");
    let mut put = stage.put("put by node 1", None, 1);
    stage.say("1: my clock is 1000ms+0", |turn| put.on_clock(turn, from(1, 1), HLC));
    stage.say("2: my clock is 1000ms+0, and I know epoch 2", |turn| put.on_clock(turn, from(2, 2), HLC));
    stage.topology = after.clone();
    stage.say("the topology of epoch 2 comes", |turn| put.on_topology(turn, &after));
    let second = |node| From { node, epoch: 2, attempt: 1 };
    stage.say("1: my clock, late, of the first attempt", |turn| put.on_clock(turn, from(1, 1), HLC));
    (1..=4).for_each(|node| stage.say(&format!("{node}: my clock is 1000ms+0"), |turn| put.on_clock(turn, second(node), HLC)));
    let roster = *put.roster();
    let (old, new): (Vec<u64>, Vec<u64>) = roster.nodes().iter().partition(|node| **node != 4);
    assert_eq!((old.len(), new), (3, vec![4]));
    let leaves = (1..=3).find(|node| !heading(&after, stage.vnode).contains(node)).expect("one makes room");
    let stays = (1..=3).find(|node| *node != leaves).expect("two stay");
    stage.say("who leaves: stored", |turn| put.on_stored(turn, second(leaves), Holds::Stored));
    stage.say("one who stays: stored", |turn| put.on_stored(turn, second(stays), Holds::Stored));
    assert!(!stage.said.ends_with("done\n"));
    stage.say("4: stored", |turn| put.on_stored(turn, second(4), Holds::Stored));
}

fn founding(stage: &mut Stage) {
    stage.title("a put that comes before the cluster is founded, then a get: whoever has no vote yet is asked again");
    stage.topology = Stage::new().topology;
    (stage.vnode, stage.now_us) = (0, 0);
    let mut put = stage.put("put by node 1", None, 1);
    let founded = stage.topology.founded().expect("the first epoch");
    for node in 1..=3 {
        stage.say(&format!("{node}: I do not vote"), |turn| put.on_refused(turn, from(node, 1), Refusal::NotVoting));
    }
    stage.topology = founded.clone();
    stage.say("the topology of epoch 2 comes", |turn| put.on_topology(turn, &founded));
    stage.now_us += 60_000;
    stage.say("a moment later", |turn| put.on_tick(turn));
    (1..=2).for_each(|node| stage.say(&format!("{node}: my clock is 1000ms+0"), |turn| put.on_clock(turn, from(node, 2), HLC)));
    (1..=2).for_each(|node| stage.say(&format!("{node}: stored"), |turn| put.on_stored(turn, from(node, 2), Holds::Stored)));
    assert!(put.is_answered());
    let mut get = stage.get("get at QUORUM", Level::Quorum);
    stage.say("1: I do not vote", |turn| get.on_refused(turn, from(1, 1), Refusal::NotVoting));
    stage.now_us += 30_000;
    stage.say("a moment later", |turn| get.on_tick(turn));
}

fn heading(topology: &Topology, vnode: u32) -> Vec<u64> {
    topology.destination(vnode)[..3].iter().map(|index| topology.nodes()[usize::from(*index)].spec.id).collect()
}

#[test]
fn the_dialogues_are_as_written() {
    let mut stage = Stage::new();
    puts(&mut stage);
    stage.clock = HybridClock::new(0, 0, 1);
    gets(&mut stage);
    moves(&mut stage);
    founding(&mut stage);
    assert!(stage.said == include_str!("coordinator_golden.txt"), "it was said:\n{}", stage.said);
}

#[test]
fn a_get_ends_at_once_when_damage_leaves_too_few_replicas() {
    let answer = |level, alive: &[u64], damaged: &[u64]| {
        let mut stage = Stage { living: Living(alive.to_vec(), true), ..Stage::new() };
        let mut get = stage.get("get", level);
        damaged.iter().for_each(|node| stage.say("damaged", |turn| get.on_refused(turn, from(*node, 1), Refusal::Damaged)));
        stage.said.split_once("answer ").map(|(_, answer)| answer.trim().to_owned()).unwrap_or_default()
    };
    assert_eq!(answer(Level::Quorum, &[1, 2, 3], &[1]), "");
    assert_eq!(answer(Level::One, &[1, 2, 3], &[1, 2]), "");
    assert_eq!(answer(Level::Quorum, &[1, 2, 3], &[1, 2]), "Damaged { node: 2 }");
    assert_eq!(answer(Level::All, &[1, 2, 3], &[2]), "Damaged { node: 2 }");
    assert_eq!(answer(Level::Quorum, &[1, 2], &[1]), "Unavailable { need: 2, alive: 1, version: None }");
}

#[test]
fn a_clock_that_is_hours_ahead_is_lived_with() {
    let mut stage = Stage::new();
    let (hour, deadline) = (3_600_000 << 16, Mono(100_000_000));
    let (roster, levels) = (stage.roster(), Levels::both(Level::Quorum));
    let start = PutStart { region: None, roster, levels, version: None, writer: 1, deadline, stamp_only: false, planted: None };
    let mut out = Vec::new();
    let mut turn = |ceiling: u64, out: &mut Vec<Effect>, act: &mut dyn FnMut(&mut Turn<'_>)| {
        out.clear();
        act(&mut Turn { now: Mono(0), now_ms: NOW_MS, clock: &mut stage.clock, ceiling, view: &stage.living, out });
    };
    let mut put = None;
    turn(HLC + hour / 2, &mut out, &mut |turn| put = Some(Put::start(turn, start)));
    let mut put = put.expect("it began");
    turn(HLC + hour / 2, &mut out, &mut |turn| put.on_clock(turn, from(1, 1), HLC));
    turn(HLC + hour / 2, &mut out, &mut |turn| put.on_clock(turn, from(2, 1), HLC + hour));
    assert_eq!(out, [Effect::Skewed { node: 2, ahead_ms: 3_600_000 }, Effect::AskClock { to: 3 }], "node 3 may yet answer");
    turn(HLC + hour / 2, &mut out, &mut |turn| put.on_gone(turn, 3));
    assert_eq!((&out[..], put.version()), (&[Effect::RaiseCeiling][..], None), "a restart could give the version again");
    turn(HLC + hour / 2, &mut out, &mut |turn| put.on_gone(turn, 3));
    assert_eq!(out, [], "it is being raised");
    turn(HLC + 2 * hour, &mut out, &mut |turn| put.on_ceiling(turn));
    let version = put.version().expect("it is stamped");
    assert!(version.hlc() > HLC + hour && version.begun_ms() == NOW_MS && out.contains(&Effect::Stamped { version }));
    // Another node, which has not heard of that hour, takes the put and its retry.
    let token = token_of(b"k");
    let future = Version::put(HLC + hour, 3);
    for (road, version, is_taken) in [(Road::Put, version, true), (Road::Put, future, false), (Road::WriteBack, future, true)] {
        let (mut clock, topology) = (HybridClock::new(0, 0, 1), &stage.topology);
        let mut replica = Replica { me: 2, topology, rf: 3, votes: true, clock: &mut clock, now_ms: NOW_MS, planted: None };
        let cell = Record::value(version, b"v");
        let (act, _) = replica.on_store(Head { epoch: 1, deadline_ms: 50 }, token, road, &cell, None, Fence::Open);
        assert_eq!((act == Act::Append, clock.last() >= version.hlc()), (is_taken, is_taken), "{road:?} {version:?}");
    }
    turn(u64::MAX, &mut out, &mut |turn| _ = Put::start(turn, PutStart { version: Some(version), ..start }));
    assert!(!out.iter().any(|effect| matches!(effect, Effect::Answer(_))), "{out:?}");
}

#[test]
fn a_version_with_a_short_lead_over_a_fast_clock_is_taken() {
    let stage = Stage::new();
    let (roster, levels, deadline) = (stage.roster(), Levels::both(Level::Quorum), Mono(100_000_000));
    for (skew_ms, is_sound) in [(1, true), (CLOCK_SKEW_MS_MAX, true), (CLOCK_SKEW_MS_MAX + 1, false)] {
        let version = Version::put_at((NOW_MS + skew_ms + LEAD_MS_MIN) << 16, 3, NOW_MS + skew_ms);
        let (mut clock, mut out) = (HybridClock::new(0, 0, 1), Vec::new());
        let mut turn = Turn { now: Mono(0), now_ms: NOW_MS, clock: &mut clock, ceiling: u64::MAX, view: &stage.living, out: &mut out };
        let start =
            PutStart { region: None, roster, levels, version: Some(version), writer: 1, deadline, stamp_only: false, planted: None };
        let is_retried = !Put::start(&mut turn, start).is_over();
        let (mut clock, topology, cell) = (HybridClock::new(0, 0, 1), &stage.topology, Record::value(version, b"v"));
        let mut replica = Replica { me: 2, topology, rf: 3, votes: true, clock: &mut clock, now_ms: NOW_MS, planted: None };
        let (act, _) = replica.on_store(Head { epoch: 1, deadline_ms: 50 }, token_of(b"k"), Road::Put, &cell, None, Fence::Open);
        assert_eq!((is_retried, act == Act::Append), (is_sound, is_sound), "a skew of {skew_ms} ms");
    }
}

#[test]
fn a_replica_judges_epoch_ownership_clock_and_fence_in_this_order() {
    let mut stage = Stage::new();
    stage.join();
    let key = (0..1000).map(|number| format!("k{number}").into_bytes()).find(|key| vnode_of(token_of(key), VNODES) == stage.vnode);
    let key = key.expect("some key lies there");
    let token = token_of(&key);
    let mut said = String::new();
    let mut ask = |event: &str, me: u64, epoch: u64, hlc: u64, held: Option<Version>, fence: Fence| {
        let mut clock = HybridClock::new(0, 0, 1);
        let topology = &stage.topology;
        let mut replica = Replica { me, topology, rf: 3, votes: me != 2, clock: &mut clock, now_ms: NOW_MS, planted: None };
        let held = held.map(|version| Held { version, expiry: version, is_gone: false, seq: 7 });
        let cell = OwnedCell::new(&Record::value(Version::put(hlc, 1), b"v"));
        let head = Head { epoch, deadline_ms: 50 };
        let (act, side) = replica.on_store(head, token, Road::Put, &cell.as_cell(), held, fence);
        let _ = writeln!(said, "{event}: {act:?} {side:?} {}", clock.last() == hlc);
    };
    let (same, newer) = (Some(Version::put(HLC, 1)), Some(Version::put(HLC + 1, 1)));
    ask("new", 1, 2, HLC, None, Fence::Open);
    ask("again", 1, 2, HLC, same, Fence::Open);
    ask("older, below the fence", 1, 2, HLC, newer, Fence::UnlessHeld);
    ask("unknown, below the fence", 1, 2, HLC, None, Fence::UnlessHeld);
    ask("an hour ahead", 1, 2, HLC + (3_600_000 << 16), None, Fence::Open);
    ask("no replica", 5, 2, HLC, None, Fence::Open);
    ask("not voting", 2, 2, HLC, None, Fence::Open);
    ask("missed the move", 1, 1, HLC, None, Fence::Open);
    ask("knows more", 1, 3, HLC, None, Fence::Open);
    let expected = "\
new: Append None true
again: AnswerWhenDurable { seq: 7, holds: Same } None false
older, below the fence: AnswerWhenDurable { seq: 7, holds: Newer } None false
unknown, below the fence: Refuse { why: Fenced } None false
an hour ahead: Refuse { why: ClockAhead { ms: 3600000 } } Some(Skewed { ahead_ms: 3600000 }) false
no replica: Refuse { why: NotReplica } None false
not voting: Refuse { why: NotVoting } None false
missed the move: Refuse { why: EpochOld { epoch: 2 } } None false
knows more: Refuse { why: Behind { epoch: 2 } } Some(FetchTopology { epoch: 3 }) false
";
    assert_eq!(said, expected);
}

#[test]
fn an_answered_put_keeps_hints_for_the_right_nodes_when_its_vnode_changes_hands() {
    let mut stage = Stage::new();
    stage.join();
    let (pending, vnodes) = (stage.topology.clone(), stage.topology.moving().collect::<Vec<_>>());
    let proposal = Proposal { cluster: 1, vnodes: VNODES, epoch: pending.epoch(), change: Change::MoveDone { vnodes: vnodes.clone() } };
    let flipped = pending.apply(&proposal).expect("a sound flip");
    for vnode in vnodes {
        let (roster, after) = (Roster::new(&pending, vnode, 3), Roster::new(&flipped, vnode, 3));
        let (levels, deadline) = (Levels::both(Level::One), Mono(100_000_000));
        let start = PutStart { region: None, roster, levels, version: None, writer: 1, deadline, stamp_only: false, planted: None };
        let mut put = stage.say("put", |turn| Put::start(turn, start));
        let stored = [roster.owners()[0], 4];
        for node in stored {
            stage.say("stored", |turn| put.on_stored(turn, from(node, pending.epoch()), Holds::Stored));
        }
        stage.said.clear();
        stage.say("flip", |turn| put.on_topology(turn, &flipped));
        let hints = after.nodes().iter().filter(|node| !stored.contains(node)).map(|node| format!("  > hint for {node}\n"));
        assert_eq!(stage.said, format!("flip\n{}", hints.collect::<String>()), "vnode {vnode}");
    }
}

#[test]
fn a_get_goes_on_without_a_replica_that_stalls_between_its_digest_and_its_value() {
    let mut stage = Stage::new();
    let (old, new) = (Record::value(Version::put(HLC, 1), b"old"), Record::value(Version::put(HLC + 1, 1), b"new"));
    let (mut get, epoch) = (stage.get("get", Level::Quorum), stage.topology.epoch());
    stage.say("1 has the old value", |turn| get.on_full(turn, from(1, epoch), Ok(old)));
    stage.say("2 has an unfinished put", |turn| get.on_digest(turn, from(2, epoch), digest(&new)));
    stage.now_us = 3_000;
    stage.say("2 is late", |turn| get.on_tick(turn));
    stage.say("3 has the old value", |turn| get.on_digest(turn, from(3, epoch), digest(&old)));
    assert!(stage.said.ends_with("answer Read\n") && get.version() == old.version, "{}", stage.said);
}

#[test]
fn an_answered_get_ends_when_its_last_replica_refuses() {
    let mut stage = Stage::new();
    let value = Record::value(Version::put(HLC, 1), b"value");
    let (mut get, epoch) = (stage.get("get", Level::Quorum), stage.topology.epoch());
    stage.say("1 has the value", |turn| get.on_full(turn, from(1, epoch), Ok(value)));
    stage.now_us = 3_000;
    stage.say("2 is late", |turn| get.on_tick(turn));
    stage.say("3 has the value", |turn| get.on_digest(turn, from(3, epoch), digest(&value)));
    assert!(stage.said.ends_with("answer Read\n") && !get.is_over(), "{}", stage.said);
    stage.say("2 refuses", |turn| get.on_refused(turn, from(2, epoch), Refusal::Overloaded));
    assert!(get.is_over());
}

#[test]
fn a_put_asks_the_third_clock_only_if_the_second_is_late_gone_or_refused() {
    let events: [fn(&mut Put, &mut Turn<'_>); 3] =
        [Put::on_tick, |put, turn| put.on_gone(turn, 2), |put, turn| put.on_refused(turn, from(2, 1), Refusal::NotVoting)];
    for event in events {
        let mut stage = Stage::new();
        let mut put = stage.put("put", None, 1);
        stage.say("1 answers", |turn| put.on_clock(turn, from(1, 1), HLC));
        assert_eq!(put.next_wake(), Some(Mono(2_000_000)));
        stage.now_us = 2000;
        stage.say("2 fails", |turn| event(&mut put, turn));
        assert_eq!(stage.said, "put\n  > 1: your clock?\n  > 2: your clock?\n1 answers\n2 fails\n  > 3: your clock?\n");
    }
}

fn get_at_one(stage: &mut Stage, value_bytes: u32) -> Get {
    let start = GetStart { roster: stage.roster(), levels: Levels::both(Level::One), deadline: Mono(u64::MAX), value_bytes, planted: None };
    stage.say("get", |turn| Get::start(turn, start))
}

#[test]
fn a_get_ends_when_it_has_no_room_for_the_value() {
    let mut stage = Stage::new();
    let mut get = stage.get("get", Level::Quorum);
    stage.say("1 refuses", |turn| get.on_refused(turn, from(1, 1), Refusal::TooLarge { bytes: 9 }));
    assert!(get.is_over() && stage.said.ends_with("1 refuses\n  > answer TooLarge { bytes: 9 }\n"), "{}", stage.said);
}

#[test]
fn a_get_of_a_large_value_hedges_late_and_waits_for_nobody_after_its_answer() {
    let (mut stage, value) = (Stage::new(), vec![7; 2 << 20]);
    let mut get = get_at_one(&mut stage, 2 << 20);
    stage.now_us = get.next_wake().unwrap().0.div_ceil(1000);
    assert_eq!(stage.now_us / 1000, 127);
    stage.say("tick", |turn| get.on_tick(turn));
    stage.say("2 answers", |turn| get.on_full(turn, from(2, 1), Ok(Record::value(Version::put(HLC, 1), &value))));
    assert!(get.is_over() && stage.said.ends_with("tick\n  > 2: read cell\n2 answers\n  > answer Read\n"), "{}", stage.said);
}

#[test]
fn a_get_without_budget_hedges_only_at_the_latest_time() {
    let mut stage = Stage::new();
    stage.living.1 = false;
    let mut get = get_at_one(&mut stage, 0);
    for now_us in [2_000, 100_000] {
        assert_eq!(get.next_wake(), Some(Mono(1000 * now_us)));
        stage.now_us = now_us;
        stage.say("tick", |turn| get.on_tick(turn));
    }
    assert_eq!(stage.said, "get\n  > 1: read cell\ntick\ntick\n  > 2: read cell\n");
}
