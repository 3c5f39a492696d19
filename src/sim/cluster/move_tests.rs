//! A move meets a write that is under way, one that an owner has missed, or damage.

use super::sink_tests::at;
use crate::checks::buried::fill;
use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::air::Air;
use crate::cluster::operator::{LEAVE, WEIGHT};
use crate::cluster::{COMPARED, Run, STUCK, VNODES, address};
use crate::conflicts::create_namespace;
use ringkv_base::limits::RF_MAX;
use ringkv_base::record::{token_of, vnode_of};
use ringkv_client::{Answer, ClientError, Data};
use ringkv_cluster::coordinator::Planted;
use ringkv_io::Class;
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Put, WriteOptions};
use std::path::Path;
use std::time::Duration;

const KEY: &[u8] = b"key";

async fn call(quiet: &mut Quiet, command: &str) -> Result<Data, ClientError> {
    match quiet.ask(FIRST_NAMESPACE + 1, Command::NamespaceCall { words: vec![command.as_bytes(), KEY].into() }).await.unwrap()? {
        Answer::Called(called) => called.data(),
        other => panic!("a call is answered with {other:?}"),
    }
}

/// Rule C6. The new owners take the share here. But they might have tidied an older one, and the replica cannot tell that.
#[test]
#[ignore = "full tier"]
fn a_write_whose_replica_loses_the_key_meanwhile_has_an_unknown_outcome() {
    let mut run = Run::without_faults(1, None, 4, 1);
    run.boot().unwrap();
    run.look_at_operator();
    create_namespace(&mut run, "crdt", 3).unwrap();
    run.world.run_for(COMPARED);
    let owner = usize::from(run.operator.known().replicas(vnode_of(token_of(KEY), VNODES), 3).owners[0]);
    let (machine, io) = (run.nodes[owner].machine, run.add_user());
    // The share is sent only when it is durable.
    run.world.faults(machine, |faults| faults.disk_hangs = true);
    let write = io.clone().spawn(Class::Foreground, async move {
        let mut quiet = Quiet::open(io, address(machine)).await.unwrap();
        quiet.set_levels(LevelsAsked { read: Some(Level::One), write: Some(Level::Quorum) });
        call(&mut quiet, "incr").await
    });
    run.world.run_for(Duration::from_millis(100));
    run.order(format!("weight {} 0", owner + 1), WEIGHT);
    run.world.run_until(STUCK, || run.operator.is_idle());
    assert!(!write.is_done() && !run.operator.known().owns(owner as u64 + 1, vnode_of(token_of(KEY), VNODES), 3));
    run.world.faults(machine, |faults| faults.disk_hangs = false);
    run.world.run_until(STUCK, || write.is_done());
    let answer = write.take_result().unwrap();
    let count = at(&mut run, (owner + 1) % 4, Level::Quorum, async |quiet| call(quiet, "get").await);
    assert_eq!(count, Ok(Data::Bytes(b"1".to_vec())));
    assert!(answer.as_ref().is_err_and(|why| why.to_string().contains("unknown whether")), "{answer:?}");
}

/// The dead node cannot leave during the move, and the damaged one hands nothing over.
#[test]
#[ignore = "full tier"]
fn a_move_whose_damaged_source_needs_a_dead_node_advises_to_cancel_first() {
    let mut run = Run::without_faults(1, None, 4, 1);
    run.found_with(3, VNODES);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot().unwrap();
    run.await_version().unwrap();
    // A node that is ready may still lack its links.
    run.world.run_for(COMPARED);
    let machine = run.nodes[0].machine;
    for round in 0..3 {
        run.converse("writing", move |io| fill(io, address(machine), FIRST_NAMESPACE, round)).unwrap();
    }
    run.world.run_for(COMPARED);
    run.bury(2);
    // The node's own records lie at the start of a table.
    for (name, bytes) in run.world.tree(machine).into_iter().filter(|(name, bytes)| name.ends_with(".table") && *bytes > 50_000) {
        run.world.rot(machine, Path::new(&name), bytes / 2).unwrap();
    }
    run.care(0).unwrap().order_scrub();
    run.world.run_for(Duration::from_secs(5));
    run.look_at_operator();
    run.order_join(3);
    run.world.run_for(Duration::from_secs(10));
    let status = run.say("status").unwrap();
    assert!(status.contains("say ringkv cluster cancel and then ringkv cluster leave 3"), "{status}");
}

/// Three of five have the write. Its hints are lost with their node, and no repair comes in time.
#[test]
fn the_owners_that_stay_take_over_when_two_leave_one_after_the_other() {
    let mut run = Run::without_faults(1, Some(Planted::RepairOff), 5, 1);
    run.replicas = RF_MAX;
    run.boot().unwrap();
    run.look_at_operator();
    run.make_namespace().unwrap();
    [3, 4].into_iter().for_each(|node| run.kill(node));
    let put = Put { key: KEY, value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
    at(&mut run, 0, Level::Quorum, async move |quiet| quiet.insist(FIRST_NAMESPACE + 1, || Command::Put(put.clone())).await).unwrap();
    run.bury(0);
    [3, 4].into_iter().for_each(|node| run.start(node));
    assert!(run.await_ready());
    let has_key = async |quiet: &mut Quiet| {
        quiet.ask(FIRST_NAMESPACE + 1, Command::Get { key: KEY }).await.unwrap().map(|answer| matches!(answer, Answer::Value(_)))
    };
    for node in [1, 2] {
        assert_eq!([3, 4].map(|node| at(&mut run, node, Level::One, has_key)), [Ok(false), Ok(false)]);
        run.order(format!("leave {node}"), LEAVE);
        run.await_moves().unwrap();
    }
    run.kill(2);
    assert_eq!(at(&mut run, 3, Level::Quorum, has_key), Ok(true));
}
