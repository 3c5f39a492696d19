//! Old aclfiles in a cluster undo no change of the users.

use super::{NODES, PATIENCE, TURN, data_of, flags, free_ports};
use crate::common::typed::Typed;
use crate::common::{Folder, Node, becomes};
use ringkv::client::Client;
use std::fs;
use std::path::PathBuf;
use std::sync::PoisonError;

const TEMPLATE: &str = "user default on nopass ~* &* +@all\nuser shop on >leaked ~* +@all\nuser former on >his ~* +@all\n";

struct Site {
    folder: Folder,
    ports: Vec<u16>,
}

impl Site {
    fn file(&self, at: usize) -> PathBuf {
        self.folder.path().join(format!("users{at}.acl"))
    }

    /// Nodes behind the founders join, and stand by.
    fn start(&self, at: usize) -> Node {
        let (port, first) = (self.ports[at], self.ports[0]);
        let joiner = format!("--join 127.0.0.1:{first} --standby --port {port} --gossip-port {} --spin-us 0", port + 1);
        let mut flags = if at < NODES { flags(at, &self.ports[..NODES]) } else { joiner.split(' ').map(str::to_owned).collect() };
        flags.extend(["--vnodes", "16", "--aclfile", self.file(at).to_str().unwrap()].map(str::to_owned));
        Node::start(&data_of(self.folder.path(), at), &flags.iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn start_with(&self, at: usize, text: &str) -> Node {
        fs::write(self.file(at), text).unwrap();
        self.start(at)
    }
}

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
    let mut answer = String::new();
    becomes(PATIENCE, || {
        answer = Typed::connect(node.redis).try_ask(line);
        !answer.is_empty() && !answer.contains("CLUSTERDOWN") && !answer.contains("most nodes")
    });
    answer
}

#[test]
fn old_files_bring_no_user_back_and_a_save_reaches_every_node() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let site = Site { folder: Folder::new(), ports: free_ports(NODES + 1) };
    let [first, second, third] = [0, 1, 2].map(|at| site.start_with(at, TEMPLATE));
    assert_eq!(ask(&first, "acl setuser shop resetpass >fresh"), "+OK");
    assert_eq!(ask(&first, "acl deluser former"), ":1");
    assert!(becomes(PATIENCE, || admits(&third, "shop", "fresh") && !admits(&third, "former", "his")));

    // A node joins with a file that the cluster has never seen.
    let joiner = site.start_with(NODES, &format!("# older\n{TEMPLATE}user older on >x\n"));
    assert_revoked(&joiner);
    assert!(becomes(PATIENCE, || joiner.said().contains("differs from the cluster's users")) && !admits(&joiner, "older", "x"));

    // A node is down during a save.
    third.kill();
    assert_eq!(ask(&first, "acl save"), "+OK");
    let third = site.start(2);
    let is_saved = |at| fs::read_to_string(site.file(at)).is_ok_and(|text| text.contains("user shop") && !text.contains("former"));
    assert!(becomes(PATIENCE, || (0..=NODES).all(is_saved)));

    // A node restarts with the template put back. Whichever node leads now, its file has the changes.
    first.kill();
    let first = site.start_with(0, TEMPLATE);
    assert_eq!(ask(&first, "acl load"), "+OK");
    [&first, &second, &third, &joiner].into_iter().for_each(assert_revoked);

    // A file that is new counts at a restart. The older files of the others cannot be loaded over it.
    joiner.kill();
    let joiner = site.start_with(NODES, "user default on nopass ~* &* +@all\nuser new on >n\n");
    assert!(admits(&joiner, "new", "n") && becomes(PATIENCE, || [&first, &second, &third].iter().all(|node| admits(node, "new", "n"))));
    assert!(ask(&second, "acl load").contains("is older than a file"));
    assert_eq!(ask(&second, "acl users"), "[default new]");
}
