//! Any majority of a cluster changes its namespaces, and no two changes miss each other.

use crate::checks::final_look::Quiet;
use crate::cluster::catch_up_tests::three_nodes;
use crate::cluster::{COMPARED, Run, address};
use ringkv_client::Answer;
use ringkv_io::executor::signal::all;
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Compression, Durability, LevelsAsked, NamespaceSpec};
use std::time::Duration;

/// The names and ids of the namespaces in the answer to a command.
async fn namespaces(io: Io, node: SocketAddr, command: Command<'_>) -> Result<Vec<(String, u32)>, String> {
    match Quiet::open(io, node).await?.ask(0, command).await? {
        Ok(Answer::Namespaces(rows)) => Ok(rows.into_iter().map(|row| (row.name, row.id)).collect()),
        other => Err(format!("{other:?}")),
    }
}

fn make(name: &str) -> Command<'_> {
    let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
    Command::NamespaceMake(NamespaceSpec { name, default_ttl_ms: 0, durability, compression, levels, replicas: 3 })
}

/// Sends all commands at once, each to its node, and returns the namespaces of all answers.
fn ask(run: &mut Run, commands: Vec<(usize, Command<'static>)>) -> Result<Vec<(String, u32)>, String> {
    let commands: Vec<_> = commands.into_iter().map(|(node, command)| (address(run.nodes[node].machine), command)).collect();
    run.converse("namespaces", move |io| async move {
        let answers = all(commands.into_iter().map(|(node, command)| namespaces(io.clone(), node, command)).collect()).await;
        Ok(answers.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    })
}

fn kill(run: &mut Run, node: usize) {
    run.kill(node);
    run.world.run_for(Duration::from_millis(100));
}

/// Each node knows each of these namespaces under its id.
fn assert_known(run: &mut Run, made: &[(String, u32)]) {
    for node in 0..3 {
        let known = ask(run, vec![(node, Command::NamespaceList)]).unwrap();
        assert!(made.iter().all(|row| known.contains(row)), "node {node} has {known:?}, and these were made: {made:?}");
    }
}

#[test]
#[ignore = "full tier"]
fn changes_at_all_nodes_at_once_all_take_effect() {
    let mut run = three_nodes();
    let names = ["a", "b", "c", "d", "e", "f"];
    let made = ask(&mut run, names.into_iter().enumerate().map(|(at, name)| (at % 3, make(name))).collect()).unwrap();
    assert_eq!(made.len(), names.len());
    assert_known(&mut run, &made);
}

#[test]
#[ignore = "full tier"]
fn any_majority_makes_a_namespace_and_a_minority_does_not() {
    let mut run = three_nodes();
    kill(&mut run, 0);
    let mut made = ask(&mut run, vec![(2, make("without-first"))]).unwrap();
    kill(&mut run, 2);
    let refused = ask(&mut run, vec![(1, make("alone"))]).unwrap_err();
    assert!(refused.contains("needs a majority of the 3 members; no answer from 1, 3"), "{refused}");
    // The first node has missed a change, and is asked as soon as it is back.
    run.start(0);
    let started_by = run.world.now().plus(Duration::from_secs(30));
    while ask(&mut run, vec![(0, Command::NamespaceList)]).is_err() {
        assert!(run.world.now() < started_by, "the node does not start");
        run.world.run_for(Duration::from_millis(10));
    }
    made.extend(ask(&mut run, vec![(0, make("without-third"))]).unwrap());
    run.start(2);
    run.world.run_for(2 * COMPARED);
    assert_known(&mut run, &made);
}
