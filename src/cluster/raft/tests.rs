//! Runs of the checker, bad input, and the size of a group.
//!
//! `RINGKV_SEEDS=0..100000 cargo test -p ringkv-cluster raft::tests::committed` runs other seeds than the usual ones.

use super::checker::{Batch, THEMES, Theme, World};
use super::members::Members;
use super::message::{Body, Change, Corrupt, Data, Entry, EntryId, Message, NodeId, Record, Refused};
use super::recover::Start;
use super::seal::{Durable, Output, Promise, Sealed, Seq};
use super::{Group, INDEX_MAX, UNCOMMITTED_MAX};
use ringkv_base::prng::{Prng, seeds};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Runs the seeds. If they are as many as `usual`, each of the `events` must happen in some of them.
fn run_all(usual: u64, events: &[&str], world: fn(u64, Theme) -> World) {
    let mut seen = BTreeSet::new();
    for seed in seeds(usual) {
        let theme = THEMES[(seed % THEMES.len() as u64) as usize];
        seen.extend(world(seed, theme).run().unwrap_or_else(|why| panic!("seed {seed}: {why}")).seen);
    }
    assert!(seeds(usual).count() < usual as usize || events.iter().all(|event| seen.contains(event)), "{seen:?}");
}

#[test]
fn committed_entries_stay_and_faults_end() {
    run_all(1200, &["install", "read", "copy", "store", "crash", "power loss", "cut", "isolated leader", "hand-over", "joint"], World::new);
}

#[test]
fn answered_entries_stay_under_interval_unless_a_majority_loses_them() {
    run_all(400, &["answered", "answered, and lost by some", "answered, and lost by a majority"], World::with_interval);
}

#[test]
fn committed_entries_stay_when_a_joining_node_loses_its_disk() {
    run_all(200, &["wiped voter", "wiped learner", "removal", "admitted"], |seed, _| World::with_wipes(seed));
}

#[test]
fn the_same_seed_gives_the_same_history() {
    let history = |seed| World::new(seed, Theme::Any).run().map(|world| (world.committed, world.leaders)).ok();
    assert!(seeds(10).all(|seed| history(seed).is_some() && history(seed) == history(seed)));
}

/// A number near `known`, or one that no correct peer would send.
fn number(prng: &mut Prng, known: u64) -> u64 {
    let odd = [0, 1, known.saturating_sub(1), known, known + 1, known + 9, 1 << 20, INDEX_MAX - 1, INDEX_MAX, u64::MAX];
    odd[prng.below(odd.len() as u64) as usize]
}

fn garbage(prng: &mut Prng, group: &Group<Batch>) -> (NodeId, Message<Batch>) {
    let last = group.last();
    let term = number(prng, group.term());
    let mut id = || EntryId { term: number(prng, last.term), index: number(prng, last.index) };
    let (at, other) = (id(), id());
    let members = Rc::new(Members::new(at.term, &[at.index % 7, 2][..(other.index % 3) as usize]));
    let data = if other.term % 2 == 0 { Data::Batch(other.index) } else { Data::Members(members.clone()) };
    let entry = (at.index % 2 == 0).then_some(Entry { term: other.term, data });
    let body = match prng.below(13) {
        0 => Body::RequestPreVote { last: at },
        1 => Body::PreVote,
        2 => Body::RequestVote { last: at, is_successor: true },
        3 => Body::Vote,
        4..7 => Body::Append { prev: at, entry, commit: other.index, min_match_index: other.term },
        7 => Body::Install { base: at, members },
        8 => Body::Appended { match_index: at.index, commit: other.index, has_all_data: true },
        9 => Body::Mismatch { prev: at.index, retry: other.index },
        10 => Body::Newer,
        11 => Body::Confirmed { round: at.index },
        _ => Body::Freed { successor: at.index % 7 },
    };
    (prng.below(8), Message { term, body })
}

/// Does what an engine does, with a log that is flushed at once.
fn settle(group: &mut Group<Batch>, out: &mut Output<Batch>, logged: &mut Seq) {
    loop {
        let sealed = group.persist(out, |_| {
            *logged += 1;
            Ok::<Seq, ()>(*logged)
        });
        let sealed: Vec<Sealed<Batch>> = sealed.expect("it cannot fail").collect();
        if sealed.is_empty() {
            break;
        }
        for sealed in sealed {
            if let Ok(Promise::Own(own)) = sealed.open(Durable::up_to(*logged)) {
                group.on_durable(own, out);
            }
        }
    }
    out.messages.clear();
    while group.next_committed().is_some() {}
}

#[test]
fn garbage_from_peers_does_no_harm() {
    let (mut ignored, mut taken) = (BTreeMap::new(), 0);
    for seed in 0..100 {
        let mut world = World::new(seed, Theme::Any);
        (0..1000).for_each(|_| world.step());
        let mut prng = Prng::new(seed);
        for node in &world.nodes {
            let (mut group, mut out, mut logged) = (node.group.clone(), Output::default(), 1 << 40);
            for step in 0..200 {
                let (from, message) = garbage(&mut prng, &group);
                let commit = group.commit();
                match group.on_message(from, message, &mut out) {
                    Ok(()) => taken += 1,
                    Err(why) => *ignored.entry(why).or_insert(0) += 1,
                }
                assert!(group.commit() >= commit);
                match step % 10 {
                    0 => _ = group.campaign(&mut out),
                    1 => _ = group.propose(step, &mut out),
                    2 => _ = group.heartbeat(&mut out),
                    3 => _ = group.reconfigure(step, &[1, 2 + step % 3], &mut out),
                    4 => _ = group.on_silent(from),
                    _ => {}
                }
                settle(&mut group, &mut out, &mut logged);
            }
        }
    }
    assert!(ignored.len() == 6 && taken > 10_000, "{taken} taken, ignored: {ignored:?}");
}

#[test]
fn a_leader_that_replaces_its_own_entries_commits_nothing_beyond_the_log() {
    let mut group: Group<Batch> = Group::new(1, Start { members: Rc::new(Members::new(1, &[1, 2, 3])), ..Start::default() });
    let mut out = Output::default();
    let mut append = |prev, term, commit| {
        let body = Body::Append { prev, entry: Some(Entry { term, data: Data::Batch(0) }), commit, min_match_index: 0 };
        group.on_message(2, Message { term: 2, body }, &mut out).expect("each message is sound by itself");
        settle(&mut group, &mut out, &mut 0);
    };
    append(EntryId::default(), 1, 0);
    append(EntryId { term: 1, index: 1 }, 1, 0);
    append(EntryId { term: 1, index: 2 }, 1, 0);
    append(EntryId::default(), 2, 0);
    append(EntryId { term: 2, index: 1 }, 2, 3);
    assert_eq!((group.commit(), group.last()), (2, EntryId { term: 2, index: 2 }));
}

fn alone() -> (Group<Batch>, Output<Batch>) {
    (Group::new(1, Start { members: Rc::new(Members::new(1, &[1])), ..Start::default() }), Output::default())
}

#[test]
fn a_group_alone_commits_when_its_log_is_durable() {
    let (mut group, mut out) = alone();
    group.campaign(&mut out).expect("it may lead");
    settle(&mut group, &mut out, &mut 0);
    let ids: Vec<EntryId> = (0..UNCOMMITTED_MAX).map(|batch| group.propose(batch, &mut out).expect("there is room")).collect();
    assert_eq!(group.propose(9, &mut out), Err(Refused::Full));
    let mut records = Vec::new();
    let sealed = group.persist(&mut out, |record| {
        records.push(record);
        Ok::<Seq, ()>(10 + records.len() as Seq)
    });
    let sealed = sealed.expect("it cannot fail").next().expect("its own log counts");
    let sealed = sealed.open(Durable::up_to(17)).expect_err("the last record is not durable");
    assert!(group.next_committed().is_none() && sealed.after() == 18);
    let Ok(Promise::Own(own)) = sealed.open(Durable::up_to(18)) else { panic!("it is durable") };
    group.on_durable(own, &mut out);
    assert!(ids.iter().all(|id| group.next_committed().is_some_and(|(committed, _)| committed == *id)));
    assert!(out.messages.is_empty());
    assert_eq!(
        (group.reconfigure(2, &[], &mut out), group.reconfigure(2, &[1, 1], &mut out)),
        (Err(Refused::BadVoters), Err(Refused::BadVoters))
    );
    // After a restart it knows what was committed from the records alone.
    let start = Start { applied: EntryId { term: 1, index: 1 }, members: group.members().clone() };
    let group = Group::recover(1, start, records).expect("sound records");
    assert_eq!((group.commit(), group.last().index), (9, 9));
}

#[test]
fn records_that_contradict_each_other_are_refused() {
    let record = |term, vote, change| Record { term, vote: Some(vote), commit: 0, missing: 0, change };
    let entry = |term, index| Change::Entry { index, entry: Entry { term, data: Data::Batch(0) } };
    for (records, why) in [
        (vec![record(2, 1, Change::None), record(1, 1, Change::None)], Corrupt::TermFalls { from: 2, to: 1 }),
        (vec![record(2, 1, Change::None), record(2, 3, Change::None)], Corrupt::TwoVotes { term: 2 }),
        (vec![record(2, 1, entry(2, 2))], Corrupt::Gap { after: 0 }),
        (vec![record(2, 1, entry(3, 1))], Corrupt::ImpossibleTerm { index: 1 }),
    ] {
        assert_eq!(Group::<Batch>::recover(1, Start::default(), records).err(), Some(why));
    }
}
