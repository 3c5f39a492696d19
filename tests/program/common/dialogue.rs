//! Talks to a cluster that may have an election at any time, as on a busy machine. A closed connection or a named refusal is tried again.
//! A wrong answer never is.

use super::cluster::Cluster;
use super::typed::Typed;
use super::{Node, PATIENCE, becomes, eventually};

/// How often elections may spoil a scene.
const ROUNDS_MAX: u32 = 5;

/// Whether the connection was closed, or the node says that there is no leader.
pub fn is_refusal(answer: &str) -> bool {
    answer.is_empty() || answer.starts_with("-CLUSTERDOWN ") || answer.starts_with("-TRYAGAIN a new partition needs ")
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
    eventually(|| {
        let got = Typed::connect(node.redis).try_ask(line);
        if is_refusal(&got) { Err(format!("{line:.200}: {got}\n{}", node.said())) } else { Ok(got) }
    })
}

/// Runs a command of the shell until it succeeds, and returns its output. Only elections and moves may refuse it.
pub fn tool_words(node: &Node, words: &[&str]) -> String {
    eventually(|| {
        let ended = node.run(words);
        let refusals = ["NOCUT", "CLUSTERDOWN", "BUSY", "replicas that answer", "cannot be stopped", "a new partition needs"];
        assert!(ended.code == 0 || refusals.iter().any(|why| ended.err.contains(why)), "{words:?}: {ended:?}");
        if ended.code == 0 { Ok(ended.out) } else { Err((words, ended)) }
    })
}

/// The same for words with spaces between them.
pub fn tool(node: &Node, line: &str) -> String {
    tool_words(node, &line.split(' ').collect::<Vec<_>>())
}

/// Waits until database 0 is spread over so many partitions and no key moves. Returns how many keys each has.
pub fn keys_at_rest(node: &Node, partitions: usize) -> Vec<usize> {
    let count_keys = || {
        let shown = node.run(&["database", "show", "0"]);
        let rows = shown.out.lines().filter(|line| line.starts_with("partition "));
        let keys: Vec<usize> = rows.filter_map(|line| line.split(' ').nth(2)?.parse().ok()).collect();
        if shown.out.contains("state: spread") && keys.len() == partitions { Ok(keys) } else { Err((shown, node.said())) }
    };
    eventually(|| {
        count_keys()?;
        // DBSIZE waits until the last keys of the move have arrived.
        answer(node, "dbsize");
        count_keys()
    })
}

/// How many elections the nodes have won.
pub fn elections(cluster: &Cluster) -> usize {
    cluster.said().lines().filter(|line| line.contains(" leads ") && line.contains(", in term ")).count()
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
