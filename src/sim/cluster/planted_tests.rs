//! A directed test for each planted bug of quorum namespaces and conflicts, on whole nodes. Each test plays its steps twice. Without the
//! bug the simulator's checkers find nothing. With it they name the promise that broke.

use super::hardships::Hardship;
use super::two_copies::{Roles, WITNESSED};
use crate::checks::checker::{Effect, WriteId};
use crate::checks::final_look::Quiet;
use crate::clients::scans::{read_all, scan_all};
use crate::clients::workload::{FIRST_NAMESPACE, key_name, value_of};
use crate::clients::writers::{Key, POLICIES, Sort, Writer, read};
use crate::cluster::air::Air;
use crate::cluster::operator::MISNAMED;
use crate::cluster::{Run, STUCK, VNODES, address};
use crate::conflicts::make;
use crate::faults::harm::{Disk, Harm, is_table};
use crate::faults::one_fault::LostPath;
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::Version;
use ringkv_client::{Answer, ClientError};
use ringkv_cluster::coordinator::Planted;
use ringkv_io::sim::Faults;
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Put, WriteOptions};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

// The checkers' words for each broken promise.
const LOST: &str = ": is absent between";
const GOES_BACK: &str = ": shows ";
const OUT_OF_ORDER: &str = "was acknowledged or shown before it";
const STAMPED_TWICE: &str = "was stamped";
const UNSEEN_LOST: &str = "nobody who saw it removed it, and it is lost";

/// Makes a test of each row. A bug without a row does not compile.
macro_rules! cases {
    ($($bug:ident: $steps:ident => $promise:expr,)* ; $elsewhere:pat) => {
        fn case(bug: Planted) -> Option<(fn(&mut Run), &'static str)> {
            match bug {
                $(Planted::$bug => Some(($steps, $promise)),)*
                $elsewhere => None,
            }
        }

        mod when {
            $(#[test]
            fn $steps() {
                super::assert_breaks_its_promise(super::Planted::$bug);
            })*
        }
    };
}

cases! {
    ClocksNotAsked: the_second_coordinator_has_a_slower_clock => OUT_OF_ORDER,
    DupIsSuperseded: a_retry_meets_its_own_value => STAMPED_TWICE,
    PutRestamps: a_retry_meets_a_newer_value => STAMPED_TWICE,
    RetryNewStamp: a_retry_goes_to_another_coordinator => STAMPED_TWICE,
    ReadNoWriteback: two_majorities_read_an_unfinished_put => GOES_BACK,
    HintCountedToW: a_put_reaches_one_replica => LOST,
    AckBeforeSync: the_power_fails_before_a_sync => LOST,
    ScanAsksOneReplica: each_scanned_replica_lacks_a_key => LOST,
    DigestSkipsTables: an_old_copy_lies_above_a_flushed_put => GOES_BACK,
    RepairOff: a_replica_misses_a_put_and_its_hint => "replicas differ",
    LeafKeepsHash: a_replica_misses_an_overwrite_and_its_hint => "replicas differ",
    SilentLinkKept: two_nodes_need_a_path_that_was_lost => "though one fault came at a time",
    RestoredReplicaVotes: a_replica_returns_on_an_empty_disk => LOST,
    OlderFolderServes: a_replica_returns_on_an_older_folder => LOST,
    PositionLags: a_replica_is_set_back_by_a_moment => "and its last write",
    FoundsWithoutOrder: an_only_founder_returns_on_an_empty_disk => LOST,
    MajorityNotAsked: the_operator_removes_the_wrong_node => "a change took the live majority away",
    LostPromotesSpares: two_of_six_nodes_are_given_up => "after nodes were lost: ",
    DamageStopsCore: two_nodes_rot => "a shard of node",
    MoveWaitsForDamage: a_node_rots_while_another_is_dead => "it needs the copy of node",
    MendingGuesses: tables_rot_while_the_other_copy_is_replaced => "and its last write",
    LogEndUnknown: a_replica_returns_with_a_garbled_end_of_its_log => LOST,
    BadSectorIsNoDamage: a_node_starts_on_bad_sectors => "Input/output error",
    FullDiskDecidesNothing: all_disks_fill => "no change is decided",
    PlacesOnDead: the_first_of_two_dead_nodes_leaves => "waits for node",
    RoundWaitsForDead: a_node_returns_while_another_is_dead => "never says that all have caught up",
    StatusTrustsAnswers: most_disks_fill => "the status says that all keys are served",
    PlainVersionVectors: one_replica_takes_two_concurrent_writes => UNSEEN_LOST,
    DotUsedTwice: a_write_comes_between_read_and_resolve => UNSEEN_LOST,
    RemoveTakesUnseen: a_removal_has_not_seen_the_add => UNSEEN_LOST,
    ;
    // These need control of single messages: see `coordinator/sim/planted_tests.rs` and `repair/planted_tests.rs` in `ringkv-cluster`.
    Planted::PendingNotInQuorum | Planted::OldEpochObeyed | Planted::FlipAfterOneSource | Planted::DropWithoutFence
        | Planted::FloorLocalOnly | Planted::RepairCopyBelowFloor | Planted::AbsentIsVersionZero | Planted::FloorNotInherited
}

/// These nodes hold every key. Three more are no members, and can only coordinate.
const REPLICAS: [usize; 3] = [0, 1, 2];
/// A node that is ready has its links and the topology by then.
const LINKED: Duration = Duration::from_millis(500);

fn assert_breaks_its_promise(bug: Planted) {
    let (steps, promise) = case(bug).unwrap();
    let failures = |seed, planted| {
        let mut run = Run::without_faults(seed, planted, 6, 1);
        run.found_with(if bug == Planted::FoundsWithoutOrder { 1 } else { 3 }, VNODES);
        Rc::get_mut(&mut run.shared).unwrap().keys = 3;
        run.air = super::shows_at_the_end(bug).then(|| Air::draw(&run.world, &mut run.prng, false));
        run.carry_gossip();
        start(&mut run, &REPLICAS);
        steps(&mut run);
        run.finish().failures
    };
    for seed in seeds(1) {
        assert_eq!(failures(seed, None), [""; 0], "seed {seed}, without the bug");
        let broken = failures(seed, Some(bug));
        assert!(!broken.is_empty() && broken.iter().all(|why| why.contains(promise)), "seed {seed}, with the bug: {broken:?}");
    }
}

fn start(run: &mut Run, nodes: &[usize]) {
    for node in nodes {
        run.start(*node);
    }
    assert!(run.await_ready());
    run.world.run_for(LINKED);
}

fn cut(run: &Run, one: usize, other: usize) {
    let (one, other) = (run.nodes[one].machine, run.nodes[other].machine);
    run.world.cut(one, other);
    run.world.cut(other, one);
    run.world.reset_connections(one, other);
}

/// Cuts the replicas off from each other, so that no background repair hides a bug.
fn split(run: &Run) {
    for replica in REPLICAS {
        cut(run, replica, (replica + 1) % 3);
    }
}

/// Starts a coordinator that reaches all replicas but one.
fn coordinator_without(run: &mut Run, replica: usize) -> usize {
    cut(run, 3 + replica, replica);
    start(run, &[3 + replica]);
    3 + replica
}

fn talk<T: 'static>(run: &Run, node: usize, client: impl AsyncFnOnce(Io, SocketAddr) -> T + 'static) -> T {
    let node = address(run.nodes[node].machine);
    run.world.run_task(run.world.add_machine(Faults::default()), STUCK, |io| client(io, node))
}

/// A put that the checker knows. Each try carries the version of the try before.
#[derive(Clone, Copy)]
struct Write {
    key: u32,
    id: WriteId,
    version: Option<Version>,
}

impl Write {
    /// Returns `None` if too few replicas answer. The checker counts only an acknowledgement at QUORUM.
    fn send(self, run: &Run, node: usize, level: Level) -> Option<Write> {
        let (Write { key, id, version }, asked) = (self, run.world.now());
        let answer = talk(run, node, async move |io, node| {
            let mut quiet = Quiet::open(io.clone(), node).await.unwrap();
            quiet.set_levels(LevelsAsked::both(level));
            let write = WriteOptions { version, announce: false };
            let put = Put { key: &key_name(key), value: &value_of(key, id, 0), ttl_ms: 0, condition: Condition::Always, write };
            io.within(Duration::from_millis(100), quiet.ask(FIRST_NAMESPACE, Command::Put(put))).await
        });
        let version = match answer?.unwrap() {
            Ok(Answer::Done(version)) => version,
            Err(ClientError::Unavailable { .. }) => return None,
            other => panic!("a put is answered with {other:?}"),
        };
        if level == Level::Quorum {
            run.shared.checkers[0].borrow_mut().acknowledged(key, id, version, asked, run.world.now());
        }
        Some(Write { version: Some(version), ..self })
    }
}

fn try_put(run: &Run, node: usize, key: u32, level: Level) -> Option<Write> {
    let id = run.shared.checkers[0].borrow_mut().begin(key, Effect::Put { ttl_ms: 0 }, (run.shared.wall_ms)(), None);
    Write { key, id, version: None }.send(run, node, level)
}

fn put(run: &Run, node: usize, key: u32) -> Write {
    try_put(run, node, key, Level::Quorum).expect("a majority answers")
}

/// Gets all keys at QUORUM, for the checker. Err: a get was refused.
fn get_all(run: &Run, node: usize) -> Result<(), String> {
    let shared = run.shared.clone();
    talk(run, node, async move |io, node| read_all(io, node, &shared).await)
}

fn get_all_without(run: &mut Run, replica: usize) {
    let node = coordinator_without(run, replica);
    get_all(run, node).unwrap();
}

fn the_second_coordinator_has_a_slower_clock(run: &mut Run) {
    let slow = coordinator_without(run, 0);
    run.world.set_wall_offset_ms(run.nodes[0].machine, 300);
    put(run, 0, 0);
    put(run, slow, 0);
}

fn a_retry_meets_its_own_value(run: &mut Run) {
    put(run, 0, 0).send(run, 0, Level::Quorum).unwrap();
}

fn a_retry_meets_a_newer_value(run: &mut Run) {
    let first = put(run, 0, 0);
    put(run, 1, 0);
    first.send(run, 0, Level::Quorum).unwrap();
}

fn a_retry_goes_to_another_coordinator(run: &mut Run) {
    put(run, 0, 0).send(run, 1, Level::Quorum).unwrap();
}

fn two_majorities_read_an_unfinished_put(run: &mut Run) {
    put(run, 0, 0);
    split(run);
    try_put(run, 0, 0, Level::One).unwrap();
    get_all_without(run, 2);
    get_all_without(run, 0);
}

fn a_put_reaches_one_replica(run: &mut Run) {
    split(run);
    // A retry needs no clocks, so it goes straight to the second round.
    let first = try_put(run, 0, 0, Level::One).unwrap();
    run.world.run_for(LINKED);
    first.send(run, 0, Level::Quorum);
    get_all_without(run, 0);
}

fn the_power_fails_before_a_sync(run: &mut Run) {
    let node = coordinator_without(run, 2);
    put(run, node, 0);
    split(run);
    let hung = run.nodes[1].machine;
    run.world.faults(hung, |faults| faults.disk_hangs = true);
    // A write that the disk has begun may survive. The second one waits in memory.
    for key in [1, 2] {
        try_put(run, node, key, Level::Quorum);
    }
    run.fall(node, true);
    run.fall(1, true);
    run.world.faults(hung, |faults| faults.disk_hangs = false);
    start(run, &[1]);
    get_all_without(run, 0);
}

fn each_scanned_replica_lacks_a_key(run: &mut Run) {
    split(run);
    // Both keys are in one vnode.
    for replica in [0, 1] {
        let node = coordinator_without(run, replica);
        put(run, node, replica as u32);
    }
    let (node, shared) = (coordinator_without(run, 2), run.shared.clone());
    talk(run, node, async move |io, node| scan_all(io, node, &shared, VNODES).await).unwrap();
}

fn an_old_copy_lies_above_a_flushed_put(run: &mut Run) {
    let old = put(run, 0, 0);
    run.world.run_for(LINKED);
    run.fall(2, false);
    put(run, 0, 0);
    run.fall(0, false);
    // Writes of other keys push the new value into a table.
    talk(run, 1, async |io, node| {
        let mut quiet = Quiet::open(io.clone(), node).await.unwrap();
        quiet.set_levels(LevelsAsked::both(Level::One));
        for key in 0..40 {
            let put = Put { key: &[key], value: &[0; 16 << 10], ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
            quiet.ask(FIRST_NAMESPACE, Command::Put(put)).await.unwrap().unwrap();
            io.sleep(Duration::from_millis(10)).await;
        }
    });
    old.send(run, 1, Level::One).unwrap();
    split(run);
    start(run, &[2]);
    // Each replica takes its turn to send the digest.
    let node = coordinator_without(run, 0);
    run.world.faults(run.nodes[1].machine, |faults| faults.net_us = 500);
    for _ in 0..2 {
        get_all(run, node).unwrap();
    }
}

fn a_replica_misses_a_put_and_its_hint(run: &mut Run) {
    let node = coordinator_without(run, 2);
    put(run, node, 0);
    run.fall(node, true);
    run.await_agreement().unwrap_or_else(|why| run.fail(why));
}

fn a_replica_misses_an_overwrite_and_its_hint(run: &mut Run) {
    put(run, 0, 0);
    a_replica_misses_a_put_and_its_hint(run);
}

fn two_nodes_need_a_path_that_was_lost(run: &mut Run) {
    // TCP sends again after 3.0 s, and then after 6.2 s.
    let path = LostPath { both_ways: true, lost_ms: 3_500, whole_ms: 500, by_power: false };
    run.lose_path_then_node(REPLICAS, path).unwrap_or_else(|why| run.fail(why));
}

/// Replicas 0 and 1 acknowledge a put. Then 1 loses it, and forms a majority with 2.
fn a_replica_forgets_a_put(run: &mut Run, damage: impl FnOnce(&mut Run)) {
    run.fall(2, false);
    put(run, 0, 0);
    run.world.run_for(2 * LINKED);
    run.fall(0, false);
    run.fall(1, false);
    damage(run);
    start(run, &[2]);
    run.start(1);
    // It may be refused.
    run.await_ready();
    run.world.run_for(LINKED);
    if let Err(why) = get_all(run, 2) {
        assert!(why.contains("Unavailable"), "{why}");
    }
}

fn a_replica_returns_on_an_empty_disk(run: &mut Run) {
    a_replica_forgets_a_put(run, |run| run.lose_disk(1));
}

fn a_replica_returns_on_an_older_folder(run: &mut Run) {
    run.fall(1, false);
    let copy = run.world.copy_disk(run.nodes[1].machine);
    start(run, &[1]);
    a_replica_forgets_a_put(run, |run| {
        run.world.set_disk(run.nodes[1].machine, copy);
        run.nodes[1].is_set_back = true;
    });
}

fn a_replica_returns_with_a_garbled_end_of_its_log(run: &mut Run) {
    run.world.run_for(4 * LINKED);
    let (machine, log, began) = (run.nodes[1].machine, Path::new("/data0/g1-s0/wal-1.seg"), run.world.now());
    a_replica_forgets_a_put(run, |run| {
        for (_, block) in run.world.written_blocks(machine, log).into_iter().filter(|(written, _)| *written > began) {
            run.world.rot(machine, log, block * BLOCK_BYTES as u64).unwrap();
        }
    });
}

fn an_only_founder_returns_on_an_empty_disk(run: &mut Run) {
    run.look_at_operator();
    run.start_operator();
    for node in [1, 2] {
        run.order_join(node);
        run.await_moves().unwrap();
    }
    put(run, 0, 0);
    run.lose_disk(0);
    split(run);
    run.start(0);
    if run.await_ready() {
        run.world.run_for(LINKED);
        get_all(run, 0).unwrap();
    }
}

fn the_operator_removes_the_wrong_node(run: &mut Run) {
    run.fall(2, false);
    run.bury(2);
    run.look_at_operator();
    run.start_operator();
    run.world.run_for(LINKED);
    run.misname(2);
    run.world.run_for(LINKED);
    run.look_at_operator();
    assert!(run.has_failed() || run.outcome.faults.contains_key(MISNAMED), "the order has no answer");
}

fn grow_to_six(run: &mut Run) {
    run.pace.lag_ms = 500;
    (0..6).for_each(|node| run.fall(node, false));
    start(run, &[0, 1, 2, 3, 4, 5]);
    run.look_at_operator();
    run.start_operator();
    for node in [3, 4, 5] {
        run.order_join(node);
        run.await_moves().unwrap();
    }
    run.stop_operator();
    run.world.run_for(LINKED);
}

fn suffer(run: &mut Run, hardship: Hardship) {
    run.setup.faults.time = true;
    run.let_time_pass(crate::faults::ages::MINUTE_MS);
    grow_to_six(run);
    if let Err(why) = run.suffer(&hardship)
        && run.outcome.failures.is_empty()
    {
        run.fail(why);
    }
}

fn two_nodes_rot(run: &mut Run) {
    suffer(run, Hardship { rotten: vec![1, 2], replicas: Some(5), ..Hardship::default() });
}

fn a_node_rots_while_another_is_dead(run: &mut Run) {
    suffer(run, Hardship { dead: vec![1], rotten: vec![2], ..Hardship::default() });
}

/// Replica 0 misses writes. Then all tables are harmed at replica 1, and replica 2 is away.
fn harm_one_of_two_copies(run: &mut Run, is_replaced: bool, harm: Harm) {
    run.look_at_operator();
    run.start_operator();
    let roles = Roles { absent: 0, harmed: 1, other: 2, is_replaced, pause: Duration::from_secs(1) };
    let played = run.play_two_copies(&roles, |run, node| {
        if !is_replaced {
            run.fall(node, true);
        }
        let world = run.world.clone();
        let disk = Disk { world: &world, machine: run.nodes[node].machine };
        for path in disk.kinds("/data0/").into_values().flatten().filter(|path| is_table(path)) {
            assert!((0..4).any(|_| disk.harm(&path, harm, &mut run.prng)));
            run.note_harm(node, path, harm);
        }
    });
    note_failure(run, played);
}

fn a_replica_is_set_back_by_a_moment(run: &mut Run) {
    run.look_at_operator();
    run.start_operator();
    let played = run.play_set_back(&Roles { absent: 0, harmed: 1, other: 2, is_replaced: false, pause: WITNESSED }, true);
    note_failure(run, played);
}

fn note_failure(run: &mut Run, played: Result<(), String>) {
    if let Err(why) = played
        && run.outcome.failures.is_empty()
    {
        run.fail(why);
    }
}

fn tables_rot_while_the_other_copy_is_replaced(run: &mut Run) {
    harm_one_of_two_copies(run, true, Harm::CutShort);
}

fn a_node_starts_on_bad_sectors(run: &mut Run) {
    harm_one_of_two_copies(run, false, Harm::BadSectors);
}

fn all_disks_fill(run: &mut Run) {
    // The room that is left on each disk is drawn. The bug shows only with draws by which most disks refuse data.
    run.prng.next_u64();
    suffer(run, Hardship { full: (0..6).collect(), ..Hardship::default() });
}

fn most_disks_fill(run: &mut Run) {
    suffer(run, Hardship { full: (0..4).collect(), replicas: Some(1), ..Hardship::default() });
}

fn a_node_returns_while_another_is_dead(run: &mut Run) {
    suffer(run, Hardship { dead: vec![1], away: Some(2), ..Hardship::default() });
}

fn the_first_of_two_dead_nodes_leaves(run: &mut Run) {
    grow_to_six(run);
    run.resume_operator();
    run.order("rack 1 a 2 b 3 c 4 a 5 b 6 c".to_owned(), super::orders::RACK);
    run.await_moves().unwrap();
    [2, 5].into_iter().for_each(|node| run.bury(node));
    run.world.run_for(10 * LINKED);
    assert!(run.say("leave 3").unwrap().contains("vnodes move"));
    run.world.run_for(10 * LINKED);
    let status = run.say("status").unwrap();
    if !status.contains("nothing moves") {
        run.fail(status);
    }
}

fn two_of_six_nodes_are_given_up(run: &mut Run) {
    grow_to_six(run);
    // The harm shows where a vnode with one copy left also gets a new owner.
    let (topology, _) = run.members();
    let at_risk = |lost: &[usize; 2]| {
        let ids = lost.map(|node| node as u64 + 1);
        let Ok((next, _)) = topology.without(&ids, 1, Some(Planted::LostPromotesSpares)) else { return 0 };
        next.moving().filter(|vnode| ids.iter().all(|id| topology.owns(*id, *vnode, 3))).count()
    };
    let lost = (1..6).flat_map(|one| (1..one).map(move |other| [other, one])).max_by_key(at_risk).unwrap();
    if let Err(why) = run.lose(&lost, &Vec::from_iter((0..6).filter(|node| !lost.contains(node))), vec![3], true) {
        run.fail(why);
    }
}

/// Runs a client of conflict namespaces at ONE, with connections to replicas 0 and 1. Then the ledger judges a read of all replicas.
fn write_conflicts(run: &mut Run, sort: Sort, steps: impl AsyncFnOnce(&Writer, Key, &mut [Quiet; 2]) + 'static) {
    let (shared, second, key) = (run.shared.clone(), address(run.nodes[1].machine), (sort, 0));
    run.outcome.failures = talk(run, 0, async move |io, first| {
        for policy in POLICIES {
            make(&io, first, policy, 3).await.unwrap();
        }
        io.sleep(LINKED).await;
        let mut nodes = [Quiet::open(io.clone(), first).await.unwrap(), Quiet::open(io.clone(), second).await.unwrap()];
        let writer = Writer { io, nodes: Vec::new(), shared, ledger: Rc::default(), prng: Prng::new(0), level: Level::One, home: None };
        steps(&writer, key, &mut nodes).await;
        nodes[0].set_levels(LevelsAsked::both(Level::All));
        let shown = read(&mut nodes[0], key).await.unwrap().1;
        writer.ledger.borrow_mut().judge_at_rest(key, &shown);
        writer.ledger.take().failures
    });
}

fn one_replica_takes_two_concurrent_writes(run: &mut Run) {
    write_conflicts(run, Sort::Siblings, async |writer, key, [node, _]| {
        writer.add(node, key, None).await.unwrap();
        writer.add(node, key, None).await.unwrap();
    });
}

fn a_write_comes_between_read_and_resolve(run: &mut Run) {
    write_conflicts(run, Sort::Siblings, async |writer, key, [node, _]| {
        writer.add(node, key, None).await.unwrap();
        let seen = read(node, key).await.unwrap();
        writer.add(node, key, None).await.unwrap();
        writer.add(node, key, Some(seen)).await.unwrap();
    });
}

fn a_removal_has_not_seen_the_add(run: &mut Run) {
    let (world, [from, others @ ..]) = (run.world.clone(), REPLICAS.map(|node| run.nodes[node].machine));
    write_conflicts(run, Sort::Set, async move |writer, key, [adder, remover]| {
        writer.add(adder, key, None).await.unwrap();
        writer.io.sleep(LINKED).await;
        others.iter().for_each(|to| world.cut(from, *to));
        writer.add(adder, key, None).await.unwrap();
        // The removal is later by the clock.
        writer.io.sleep(Duration::from_millis(10)).await;
        writer.remove(remover, key, 1).await.unwrap();
        others.iter().for_each(|to| world.heal(from, *to));
    });
}
