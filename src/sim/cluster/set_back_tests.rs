//! A node's disk is set back, its witnesses refuse it, and it heals (rules I1 to I4). There is no gossip, so only the links can tell.

use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::losses::create_named;
use crate::cluster::{COMPARED, Run, address};
use crate::faults::folders::{ALARM, HEALED, SET_BACK};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_client::{Answer, ClientError};
use ringkv_runtime::users::NO_USERS_YET;
use ringkv_wire::command::{Command, Condition, Delete, Put, WriteOptions};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

const KEY: &[u8] = b"key";
/// The node that is set back, the one that took the put with it, and the one that was down meanwhile.
const OLD: usize = 0;
const WITNESS: usize = 1;
const ABSENT: usize = 2;

/// All three nodes have lost power a moment after a put, and `OLD` is on a snapshot from before its last start.
fn after_an_outage() -> Run {
    let mut run = Run::without_faults(1, None, 3, 2);
    start(&mut run, &[OLD, WITNESS, ABSENT]);
    run.fall(ABSENT, true);
    run.fall(OLD, true);
    let machine = run.nodes[OLD].machine;
    let snapshot = run.world.copy_disk(machine);
    run.start(OLD);
    assert!(run.await_ready());
    put_key(&mut run);
    run.fall(OLD, true);
    run.fall(WITNESS, true);
    run.world.set_disk(machine, snapshot);
    run.nodes[OLD].is_set_back = true;
    // Only the test starts nodes.
    run.nodes.iter_mut().for_each(|node| node.back_at = None);
    run
}

fn put_key(run: &mut Run) {
    let node = address(run.nodes[OLD].machine);
    let put = Put { key: KEY, value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
    run.converse("writing", async move |io| Quiet::open(io, node).await?.insist(FIRST_NAMESPACE, || Command::Put(put.clone())).await)
        .unwrap();
}

fn start(run: &mut Run, nodes: &[usize]) {
    nodes.iter().for_each(|node| run.start(*node));
    run.await_ready();
    run.world.run_for(COMPARED);
    run.look_after_nodes();
}

fn set_cut(run: &Run, others: &[usize], is_cut: bool) {
    let old = run.nodes[OLD].machine;
    for (from, to) in others.iter().map(|other| run.nodes[*other].machine).flat_map(|other| [(old, other), (other, old)]) {
        if is_cut { run.world.cut(from, to) } else { run.world.heal(from, to) }
    }
}

/// Whether a get at quorum finds the key. None: it is refused.
fn has_key(run: &mut Run, node: usize) -> Option<bool> {
    let node = address(run.nodes[node].machine);
    match run
        .converse("reading", async move |io| Quiet::open(io, node).await?.ask(FIRST_NAMESPACE, Command::Get { key: KEY }).await)
        .unwrap()
    {
        Ok(answer) => Some(matches!(answer, Answer::Value(_))),
        Err(ClientError::Unavailable { .. }) => None,
        Err(other) => panic!("{other:?}"),
    }
}

/// The node was refused, and heals once all others run. It then has the key. Returns whether it has raised the alarm.
fn assert_healed(mut run: Run) -> bool {
    assert!(run.outcome.faults.contains_key(SET_BACK), "{:#?}", run.outcome.timeline);
    run.calm();
    run.start_operator();
    run.await_moves().unwrap();
    assert!(run.outcome.faults.contains_key(HEALED) && run.operator.known().short_vnodes() == 0, "{:#?}", run.outcome.timeline);
    assert!(run.world.tree(run.nodes[OLD].machine).keys().any(|name| name.contains("set-back-")), "the old data is kept");
    run.kill(WITNESS);
    assert_eq!(has_key(&mut run, ABSENT), Some(true));
    let outcome = run.finish();
    assert_eq!(outcome.failures, [""; 0]);
    outcome.timeline.iter().any(|line| line.contains(ALARM))
}

#[test]
fn a_folder_that_lacks_only_a_moment_is_refused_before_it_serves() {
    let mut run = after_an_outage();
    start(&mut run, &[WITNESS, ABSENT]);
    run.start(OLD);
    assert!(!run.await_ready());
    run.look_after_nodes();
    assert_eq!(has_key(&mut run, ABSENT), Some(true));
    assert!(!assert_healed(run));
}

#[test]
fn a_copy_from_just_before_a_stop_is_refused() {
    for wait_ms in [0, 150, 300] {
        let mut run = Run::without_faults(1, None, 3, 2);
        start(&mut run, &[OLD, WITNESS, ABSENT]);
        run.world.run_for(Duration::from_millis(wait_ms));
        let machine = run.nodes[OLD].machine;
        let snapshot = run.world.copy_disk(machine);
        put_key(&mut run);
        let plan = run.nodes[OLD].life.take().expect("it runs").plan;
        plan.stop.store(true, Ordering::Release);
        run.world.run_for(Duration::from_secs(2));
        run.world.crash(machine);
        run.world.set_disk(machine, snapshot);
        run.nodes[OLD].is_set_back = true;
        run.start(OLD);
        assert!(!run.await_ready());
        run.look_after_nodes();
        assert!(!assert_healed(run));
    }
}

#[test]
fn a_node_acknowledges_nothing_more_if_it_cannot_raise_its_position() {
    let mut run = Run::without_faults(1, None, 3, 2);
    start(&mut run, &[OLD, WITNESS, ABSENT]);
    let machine = run.nodes[OLD].machine;
    run.world.faults(machine, |faults| faults.write_error_one_in = 1);
    run.world.run_for(Duration::from_millis(1500));
    let registry = &run.nodes[OLD].life.as_ref().expect("it runs").plan.registry;
    assert!(registry.lost().is_some_and(|why| why.contains("STANDING")) && registry.stopped_threads().len() == 2);
    run.world.end();
}

/// The file cannot be made again on a full disk, while the log has its room already.
#[test]
fn a_node_acknowledges_nothing_while_it_has_no_room_to_raise_its_position() {
    let mut run = Run::without_faults(1, None, 3, 2);
    start(&mut run, &[OLD, WITNESS, ABSENT]);
    run.fall(ABSENT, true);
    let (machine, node) = (run.nodes[OLD].machine, address(run.nodes[WITNESS].machine));
    run.world.set_capacity(machine, 0);
    run.world.lose(machine, Path::new("/data0/STANDING")).unwrap();
    let deletes = |run: &mut Run| {
        run.world.run_for(Duration::from_secs(1));
        let delete = Command::Delete(Delete { key: KEY, condition: Condition::Always, write: WriteOptions::default() });
        run.converse("deleting", async move |io| Quiet::open(io, node).await?.ask(FIRST_NAMESPACE, delete).await).unwrap().is_ok()
    };
    assert!(!deletes(&mut run));
    run.world.set_capacity(machine, 1 << 40);
    assert!(deletes(&mut run));
    run.world.end();
}

#[test]
fn a_start_without_witnesses_does_not_mend_the_folder_and_a_refusal_outlasts_them() {
    let mut run = after_an_outage();
    start(&mut run, &[OLD]);
    run.fall(OLD, true);
    run.nodes[OLD].back_at = None;
    start(&mut run, &[WITNESS]);
    start(&mut run, &[OLD]);
    assert!(run.nodes[OLD].back_at.take().is_some(), "it cannot heal while a node is down");
    run.kill(WITNESS);
    start(&mut run, &[ABSENT, OLD]);
    assert_eq!(has_key(&mut run, ABSENT), None);
    assert_healed(run);
}

#[test]
fn a_node_that_has_only_heard_of_the_lost_life_refuses_the_folder() {
    let mut run = after_an_outage();
    start(&mut run, &[WITNESS, ABSENT]);
    run.fall(WITNESS, true);
    run.nodes[WITNESS].back_at = None;
    start(&mut run, &[OLD]);
    assert!(!assert_healed(run));
}

#[test]
fn a_machine_with_an_old_clock_that_starts_cut_off_never_votes() {
    let mut run = after_an_outage();
    start(&mut run, &[WITNESS, ABSENT]);
    set_cut(&run, &[WITNESS, ABSENT], true);
    run.world.set_wall_offset_ms(run.nodes[OLD].machine, -15_000);
    start(&mut run, &[OLD]);
    run.world.run_for(Duration::from_secs(10));
    assert!(run.listens(OLD));
    set_cut(&run, &[ABSENT], false);
    run.world.run_for(COMPARED);
    assert_eq!(has_key(&mut run, OLD), None);
    run.world.set_wall_offset_ms(run.nodes[OLD].machine, 0);
    set_cut(&run, &[WITNESS], false);
    start(&mut run, &[]);
    assert!(!assert_healed(run));
}

/// This is the limit that `guarantees.md` names.
#[test]
fn a_folder_that_meets_no_witness_votes_and_raises_the_alarm_when_one_returns() {
    let mut run = after_an_outage();
    start(&mut run, &[OLD, ABSENT]);
    assert_eq!(has_key(&mut run, ABSENT), Some(false));
    start(&mut run, &[WITNESS]);
    assert_eq!(has_key(&mut run, ABSENT), Some(true));
    assert!(assert_healed(run));
}

#[test]
fn an_emptied_node_that_reaches_nobody_does_not_ask_for_a_password() {
    let mut run = after_an_outage();
    start(&mut run, &[WITNESS, ABSENT]);
    start(&mut run, &[OLD]);
    set_cut(&run, &[WITNESS, ABSENT], true);
    start(&mut run, &[OLD]);
    let old = address(run.nodes[OLD].machine);
    let why = run.converse("logging in", async move |io| Quiet::open(io, old).await.map(drop)).unwrap_err();
    assert!(why.contains(NO_USERS_YET), "{why}");
}

#[test]
fn two_histories_give_their_namespaces_different_ids() {
    let mut run = Run::without_faults(1, None, 3, 2);
    start(&mut run, &[OLD, WITNESS, ABSENT]);
    run.kill(ABSENT);
    let machine = run.nodes[OLD].machine;
    let snapshot = run.world.copy_disk(machine);
    let create = |run: &mut Run, name| {
        let made = run.converse("making a namespace", async move |io| create_named(&io, address(machine), name, RF_DEFAULT).await);
        made.unwrap().namespace
    };
    let lost = create(&mut run, "lost");
    [OLD, WITNESS].into_iter().for_each(|node| run.fall(node, true));
    run.nodes.iter_mut().for_each(|node| node.back_at = None);
    run.world.set_disk(machine, snapshot);
    start(&mut run, &[OLD, ABSENT]);
    assert_ne!(create(&mut run, "later"), lost);
}

#[test]
fn the_newest_folder_is_refused_once_its_node_has_healed_on_another() {
    let mut run = Run::without_faults(1, None, 3, 2);
    start(&mut run, &[OLD, WITNESS, ABSENT]);
    let machine = run.nodes[OLD].machine;
    let [older, newest] = [(); 2].map(|()| {
        run.fall(OLD, true);
        let copy = run.world.copy_disk(machine);
        start(&mut run, &[OLD]);
        copy
    });
    run.start_operator();
    let before = run.operator.known().epoch();
    for copy in [older, newest] {
        run.fall(OLD, true);
        run.world.set_disk(machine, copy);
        run.start(OLD);
        assert!(!run.await_ready());
        run.nodes[OLD].is_set_back = true;
        run.await_moves().unwrap();
    }
    assert!(run.operator.known().epoch() >= before + 2);
    assert_eq!(run.finish().failures, [""; 0]);
}

#[test]
fn a_loss_of_power_at_any_disk_operation_of_the_healing_does_no_harm() {
    for operations in (1..120).step_by(3) {
        let mut run = after_an_outage();
        start(&mut run, &[WITNESS, ABSENT]);
        run.start(OLD);
        run.await_ready();
        let machine = run.nodes[OLD].machine;
        run.world.crash_at_op(machine, run.world.disk_ops(machine) + operations, ringkv_io::sim::CrashSite::Before);
        start(&mut run, &[]);
        start(&mut run, &[]);
        assert_healed(run);
    }
}
