//! A random checker: three partitions run commands on this crate's maps, locks, outboxes and lines. A seed fixes a run.
//!
//! **Commands.** A write appends its name to keys and returns what they held, so a lost, repeated or reordered write shows. There are
//! reads and writes of one key without locks, of several keys at once, and of one key after another, as in a script. Scans lock a
//! range. Partition 0 begins, advances and turns moves, one step at a time. In a divided move, the sources take their own steps.
//!
//! **Faults.** Raft is taken as given: a successor keeps the decided log and any prefix of the rest. A deposed leader runs on for a
//! while, but decides nothing and has no lease. Logs, lines and commands stall. A line can break, and a prefix of its messages may still
//! arrive late. Idle lines close. A client repeats an unanswered command at the next leader of the same partition. In every fourth run
//! deposed leaders keep their leases; those runs have no read-only commands.
//!
//! **Checks.** All commands end. No lock, request or row is left. All maps have one epoch, and each key lies at its owner only. Each write
//! has happened once, and the answers are strictly serializable.
//!
//! Left out are `WATCH`, blocking commands, expiry, full lock tables, and starvation under a load that never ends.
//! `RINGKV_SEEDS=0..100000 cargo test -p ringkv-spread the_rules_hold` runs more seeds.

mod commands;
mod history;
mod leader;
mod log;
mod world;

use crate::plant::Planted;
use world::World;

const PARTITIONS: usize = 3;
const KEYS: [&[u8]; 9] = [b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"rq:1", b"rq:2"];

/// An index into `KEYS`.
type Key = usize;
/// An index into the commands of a run. It is also the command's age.
type Name = usize;
/// The commands that have written a key, in order.
type Value = Vec<Name>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    LockEpochs(Planted),
    /// A younger command waits for an older one's lock.
    AlwaysWaits,
    /// A read of one key ignores locks.
    GetPassesLock,
    /// The answer is not in the commit's record.
    NoNote,
    /// A coordinator answers a read of several keys without its lease.
    NoLease,
    /// A host frees locks when the line breaks.
    UnlocksAtBreak,
    /// A command that holds nothing asks several hosts patiently.
    PatientAtSeveral,
    /// Several hosts of a read free their locks as they answer.
    UnlocksAtSeveral,
    /// A host checks that it owns the keys before it waits for the lock, and not after.
    ChecksOwnerEarly,
    /// A scan asks the partitions of the map that it saw before it had locks.
    ScansOldPartitions,
    /// A new leader numbers its rows only above those in its outbox.
    ForgetsRowNumber,
    /// A host does not call its missing guests.
    NeverCalls,
    /// A partition takes the map of a source's step in the place of its own.
    ReplacesMap,
    /// A source does not look at its map again once it has its lock.
    StepsByOldMap,
    /// A divided move turns while sources take steps.
    TurnsUnlocked,
}

/// What a run has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    NeverEnds,
    MisplacedKey,
    NotExactlyOnce,
    NotSerializable,
}

#[test]
#[ignore = "full tier"]
fn the_rules_hold() {
    let mut counts = std::collections::BTreeMap::new();
    let seeds = ringkv_base::prng::seeds(1000);
    for seed in seeds.clone() {
        let mut world = World::new(seed, None, None);
        assert_eq!(world.run(), Ok(()), "seed {seed}");
        for (event, count) in world.context.counts {
            *counts.entry(event).or_insert(0) += count;
        }
    }
    let events = [
        "lost leader",
        "broken line",
        "closed line",
        "late message",
        "repeated row",
        "note",
        "wait",
        "die",
        "early unlock",
        "not owner",
        "moved key",
        "undo",
        "step of a source",
        "end of a divided move",
    ];
    for event in events {
        assert!(counts.get(event).copied().unwrap_or(0) >= (seeds.end - seeds.start) / 100, "{event} is too rare: {counts:?}");
    }
}

#[test]
fn a_seed_repeats() {
    let [first, second] = [7, 7].map(|seed| {
        let mut world = World::new(seed, None, None);
        (world.run(), world.context.now, world.context.counts)
    });
    assert_eq!(first, second);
}
