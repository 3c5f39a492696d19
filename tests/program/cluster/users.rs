//! Old aclfiles in a cluster undo no change of the users.

use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::answer;
use crate::common::{Node, PATIENCE, becomes, eventually};
use ringkv::client::Client;
use std::fs;

const TEMPLATE: &str = "user default on nopass ~* &* +@all\nuser shop on >leaked ~* +@all\nuser former on >his ~* +@all\n";

/// The native port checks logins at the node itself.
fn admits(node: &Node, user: &str, password: &str) -> bool {
    Client::connect(node.config().with_user(user, password.as_bytes())).is_ok()
}

fn assert_revoked(node: &Node) {
    assert!(!admits(node, "shop", "leaked") && !admits(node, "former", "his"), "{}", node.said());
    assert!(becomes(PATIENCE, || admits(node, "shop", "fresh")), "{}", node.said());
}

/// Asks until there is a leader.
fn ask(node: &Node, line: &str) -> String {
    eventually(|| Some(answer(node, line)).filter(|got| !got.contains("CLUSTERDOWN") && !got.contains("most nodes")).ok_or(line))
}

#[test]
fn old_files_bring_no_user_back_and_a_save_reaches_every_node() {
    let cluster = Cluster::plan(NODES, &["--standby"]);
    let file = |at: usize| cluster.folder.arg(&format!("users{at}.acl"));
    let start = |at: usize| cluster.launch(at, &["--aclfile", &file(at)]);
    let start_with = |at: usize, text: &str| {
        fs::write(file(at), text).unwrap();
        start(at)
    };
    let [first, second, third] = [0, 1, 2].map(|at| start_with(at, TEMPLATE));
    assert_eq!(ask(&first, "acl setuser shop resetpass >fresh"), "+OK");
    assert_eq!(ask(&first, "acl deluser former"), ":1");
    assert!(becomes(PATIENCE, || admits(&third, "shop", "fresh") && !admits(&third, "former", "his")));

    // A node joins with a file that the cluster has never seen.
    let joiner = start_with(NODES, &format!("# older\n{TEMPLATE}user older on >x\n"));
    assert_revoked(&joiner);
    assert!(becomes(PATIENCE, || joiner.said().contains("differs from the cluster's users")) && !admits(&joiner, "older", "x"));

    // A node is down during a save.
    third.kill();
    assert_eq!(ask(&first, "acl save"), "+OK");
    let third = start(2);
    let is_saved = |at| fs::read_to_string(file(at)).is_ok_and(|text| text.contains("user shop") && !text.contains("former"));
    assert!(becomes(PATIENCE, || (0..=NODES).all(is_saved)));

    // A node restarts with the template put back. Whichever node leads now, its file has the changes.
    first.kill();
    let first = start_with(0, TEMPLATE);
    assert_eq!(ask(&first, "acl load"), "+OK");
    [&first, &second, &third, &joiner].into_iter().for_each(assert_revoked);

    // A file that is new counts at a restart. The older files of the others cannot be loaded over it.
    joiner.kill();
    let joiner = start_with(NODES, "user default on nopass ~* &* +@all\nuser new on >n\n");
    assert!(admits(&joiner, "new", "n") && becomes(PATIENCE, || [&first, &second, &third].iter().all(|node| admits(node, "new", "n"))));
    assert!(ask(&second, "acl load").contains("is older than a file"));
    assert_eq!(ask(&second, "acl users"), "[default new]");
}
