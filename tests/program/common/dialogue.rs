//! Talks to a cluster that may have an election at any time, as on a busy machine. A closed connection or a named refusal is tried again.
//! A wrong answer never is.

use super::{Cluster, PATIENCE};
use crate::common::typed::Typed;
use crate::common::{Node, becomes};

/// How often elections may spoil a scene.
const ROUNDS_MAX: u32 = 5;

/// Whether the connection was closed, or the node says that there is no leader.
pub fn is_refusal(answer: &str) -> bool {
    answer.is_empty() || answer.starts_with("-CLUSTERDOWN ")
}

/// Sends commands over a new connection, and compares their whole answers. It starts again after a refusal, so the dialogue must give the
/// same answers twice.
pub fn answers(node: &Node, dialogue: &[(&str, &str)]) {
    let mut last = String::new();
    let is_answered = becomes(PATIENCE, || {
        let mut client = Typed::connect(node.redis);
        dialogue.iter().all(|(line, wanted)| {
            last = client.try_ask(line);
            assert!(last == *wanted || is_refusal(&last), "{line:.200}: wanted {wanted:?}, got {last:?}\n{}", node.said());
            last == *wanted
        })
    });
    assert!(is_answered, "refused with {last:?}\n{}", node.said());
}

/// The first answer to a command that is no refusal.
pub fn answer(node: &Node, line: &str) -> String {
    let mut last = String::new();
    let is_answered = becomes(PATIENCE, || {
        last = Typed::connect(node.redis).try_ask(line);
        !is_refusal(&last)
    });
    assert!(is_answered, "{line:.200}: refused with {last:?}\n{}", node.said());
    last
}

/// How many elections a node has won since its start.
pub fn elections_of(node: &Node) -> usize {
    node.said().lines().filter(|line| line.contains(" leads ") && line.contains(", in term ")).count()
}

/// The same for all nodes that run.
pub fn elections(cluster: &Cluster) -> usize {
    cluster.nodes.iter().flatten().map(elections_of).sum()
}

/// Plays a scene that an election would spoil. It is played again only if the nodes' logs prove that there was one.
pub fn without_election(cluster: &Cluster, mut scene: impl FnMut(u32) -> Result<(), String>) {
    // DBSIZE waits for the leaders of all partitions.
    let await_leaders = || cluster.nodes.iter().flatten().for_each(|node| _ = answer(node, "dbsize"));
    for round in 1..=ROUNDS_MAX {
        let before = elections(cluster);
        await_leaders();
        let Err(noticed) = scene(round) else { return };
        await_leaders();
        assert!(elections(cluster) > before && round < ROUNDS_MAX, "round {round}: {noticed}");
    }
}
