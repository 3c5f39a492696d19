//! A writer is killed right after writes that have not reached all replicas. The ring has so many vnodes that a round of the background
//! repair takes minutes.

use crate::checks::final_look::Quiet;
use crate::cluster::{COMPARED, Run, address};
use crate::conflicts::create_namespace;
use ringkv_base::limits::VNODES_DEFAULT;
use ringkv_client::{Answer, Data};
use ringkv_wire::command::Command;
use std::time::Duration;

const NAMESPACE: u32 = 2;
const KEYS: i64 = 12;
/// What the manual promises, with a margin.
const CAUGHT_UP: Duration = Duration::from_secs(3);

/// Three nodes with a `crdt` namespace and no faults.
pub(crate) fn three_nodes() -> Run {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.found_with(3, VNODES_DEFAULT);
    (0..3).for_each(|node| run.start(node));
    create_namespace(&mut run, "crdt", 3).unwrap();
    run.world.run_for(COMPARED);
    run
}

/// Sends a command for each key to one node, at ONE. Each must answer 1.
fn ask_all(run: &mut Run, node: usize, command: &'static str) -> Result<(), String> {
    let node = address(run.nodes[node].machine);
    run.converse(command, move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        for key in (0..KEYS).map(|key| key.to_string()) {
            match quiet.ask(NAMESPACE, Command::NamespaceCall { words: vec![command.as_bytes(), key.as_bytes()].into() }).await? {
                Ok(Answer::Called(called)) => {
                    (called.data() == Ok(Data::Number(1))).then_some(()).ok_or(format!("{command} {key}: not 1"))?
                }
                other => return Err(format!("{command} {key}: {other:?}")),
            }
        }
        Ok(())
    })
}

/// The first node writes while these do not hear it, and is killed before it has kept hints.
fn write_and_die(run: &mut Run, deaf: &[usize]) {
    let writer = run.nodes[0].machine;
    deaf.iter().for_each(|node| run.world.cut(writer, run.nodes[*node].machine));
    ask_all(run, 0, "incr").unwrap();
    run.world.run_for(Duration::from_millis(2));
    run.world.kill(writer);
    run.nodes[0].life = None;
    for node in deaf {
        assert!(ask_all(run, *node, "exists").is_err());
    }
}

#[test]
fn the_survivors_exchange_the_last_writes_of_a_dead_node() {
    let mut run = three_nodes();
    write_and_die(&mut run, &[2]);
    run.world.run_for(CAUGHT_UP);
    assert_eq!(ask_all(&mut run, 2, "exists"), Ok(()));
}

#[test]
#[ignore = "full tier"]
fn a_node_that_restarts_hands_on_the_writes_that_only_it_has() {
    let mut run = three_nodes();
    write_and_die(&mut run, &[1, 2]);
    // The bytes that were on their way are lost with the connections.
    for node in [1, 2] {
        run.kill(node);
        run.world.heal(run.nodes[0].machine, run.nodes[node].machine);
    }
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(CAUGHT_UP);
    assert_eq!([1, 2].map(|node| ask_all(&mut run, node, "exists")), [Ok(()), Ok(())]);
}
