//! A strict namespace on three nodes, through both protocols and the loss of nodes. Tests of growth and snapshots use `fill` and
//! `is_filled`, too.

use super::replica_port::replica_port_of;
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::is_refusal;
use crate::common::typed::Typed;
use crate::common::{Node, PATIENCE, becomes, eventually};
use ringkv::client::{Client, ClientConfig, ClientError, Data, NamespaceOptions, PutOptions};
use ringkv::wire::command::{Condition, Level, LevelsAsked};

const KEYS: u32 = 40;

/// Makes the namespace, with keys in many partitions and a large collection.
pub fn fill(node: &Node) {
    let mut last = Ok(());
    let is_made = becomes(PATIENCE, || {
        last = node.client().namespace_create_strict("accounts", NamespaceOptions::default());
        last.is_ok() || node.client().policies().is_ok_and(|all| !all.is_empty())
    });
    assert!(is_made, "{last:?}");
    let mut client = node.client_of("accounts");
    // Each key has another beside it that notes its version.
    let mut put = |key: u32| {
        let version = client.put(&key.to_le_bytes(), b"kept")?;
        client.put(format!("version of {key}").as_bytes(), format!("{version:?}").as_bytes())
    };
    (0..KEYS).for_each(|key| assert!(becomes(PATIENCE, || put(key).is_ok())));
    let members: Vec<String> = (0..2_000).map(|member| member.to_string()).collect();
    let words: Vec<&dyn ringkv::client::Argument> = std::iter::once(&"set" as _).chain(members.iter().map(|member| member as _)).collect();
    assert!(becomes(PATIENCE, || client.types().call("sadd", &words).is_ok()));
}

/// All of it is there, with its versions wherever it has moved, and takes writes.
pub fn is_filled(node: &Node) {
    let mut client = node.client_of("accounts");
    eventually(|| -> Result<(), ClientError> {
        for key in 0..KEYS {
            let found = client.get(&key.to_le_bytes())?.map(|found| (found.value, format!("{:?}", found.version).into_bytes()));
            let noted = client.get(format!("version of {key}").as_bytes())?.map(|noted| noted.value).unwrap_or_default();
            assert_eq!(found, Some((b"kept".to_vec(), noted)), "key {key}");
        }
        assert_eq!(client.types().call("scard", &[&"set"])?, Data::Number(2_000));
        client.types().incr(b"looks", 1).map(drop)
    });
}

/// Each replica comes to show the last write by itself.
pub fn are_equal(cluster: &Cluster) {
    let newest = cluster.node(0).client_of("accounts").get(b"looks").expect("a get");
    for at in 0..NODES {
        let config = ClientConfig { namespace: "accounts".to_owned(), levels: LevelsAsked::both(Level::One), ..cluster.node(at).config() };
        let mut client = Client::connect(ClientConfig { follow_ring: false, ..config }).expect("a client");
        assert!(becomes(PATIENCE, || client.get(b"looks").is_ok_and(|found| found == newest)), "node {}", at + 1);
    }
}

/// The place of the node that serves a key on its port for slots. The others send clients there.
fn master_of(cluster: &Cluster, key: &str) -> usize {
    let mut master = None;
    let agree = becomes(PATIENCE, || {
        let said: Vec<String> = (0..NODES).map(|at| Typed::connect(cluster.node(at).slots).try_ask(&format!("exists {key}"))).collect();
        master = said.iter().position(|answer| answer.starts_with(':'));
        let moved = master.map(|at| format!("-MOVED {} {}", ringkv::base::record::slot_of(key.as_bytes()), cluster.node(at).slots));
        said.iter().filter(|answer| Some(*answer) == moved.as_ref()).count() == NODES - 1
    });
    master.filter(|_| agree).expect("one node serves the key")
}

/// The first answer of a node that neither redirects nor refuses.
fn read_at_master(cluster: &Cluster, key: &str) -> String {
    eventually(|| {
        let mut said = cluster.nodes.iter().flatten().map(|node| Typed::connect(node.slots).try_ask(&format!("get {key}")));
        said.find(|answer| !is_refusal(answer) && !answer.starts_with("-MOVED ")).ok_or("no node serves the key")
    })
}

#[test]
fn conditions_and_counters_outlive_their_leader_and_missing_nodes_are_named() {
    let mut cluster = Cluster::start();
    fill(cluster.node(0));
    let leader = master_of(&cluster, "count");
    let (second, third) = ((leader + 1) % NODES, (leader + 2) % NODES);
    let replica = replica_port_of(&cluster, second);
    let config =
        ClientConfig { namespace: "accounts".to_owned(), follow_ring: false, request_timeout: PATIENCE, ..cluster.node(second).config() };
    let mut client = Client::connect(config).expect("a client");
    let if_absent = PutOptions { condition: Condition::IfAbsent, ..PutOptions::default() };
    let version = client.put_with(b"{count} lock", b"ada", if_absent).expect("nobody has it");
    // The client's node tries each write again at the next leader, where it counts once.
    std::thread::scope(|scope| {
        let (tell, told) = std::sync::mpsc::channel();
        let counting = &mut client;
        scope.spawn(move || {
            for count in 1..=200 {
                assert_eq!(counting.types().incr(b"count", 1), Ok(count));
                let _ = tell.send(());
            }
        });
        told.iter().nth(20).expect("it counts");
        cluster.kill(leader);
    });
    assert_eq!(client.put_with(b"{count} lock", b"bob", if_absent), Err(ClientError::NotMet { present: Some(version) }));
    assert_eq!(read_at_master(&cluster, "count"), "200");

    let mut watcher = Typed::connect(replica);
    let mut keys = 0..;
    assert!(becomes(PATIENCE, || watcher.try_ask(&format!("watch key{}", keys.next().unwrap())) == "+OK"));
    cluster.kill(third);
    let (mut alone, mut said) = (Typed::connect(cluster.node(second).slots), String::new());
    let is_down = becomes(PATIENCE, || {
        said = alone.try_ask("get count");
        said.starts_with("-CLUSTERDOWN")
    });
    let missing = said.split_once("no answer from").map_or("", |(_, missing)| missing);
    assert!(is_down && [leader, third].iter().all(|at| missing.contains(&(at + 1).to_string())), "{said}");
    assert_eq!(client.types().incr(b"count", 1), Err(ClientError::Unavailable { need: 2, alive: 1 }));
    alone.dialogue("readonly -> +OK; exists \"{count} lock\" -> CLUSTERDOWN");
    let mut alone = Typed::connect(replica);
    alone.dialogue("readonly -> +OK; exists \"{count} lock\" -> :1; incr count -> CLUSTERDOWN");
    // READONLY does not hold in a transaction or after WATCH: those reads need a leader. The session's own group may still have one, so
    // the refusal can come with any of these commands.
    let is_refused = |answer: String| answer.is_empty() || answer.starts_with('-');
    assert!(["multi", "get count", "exec"].into_iter().any(|line| is_refused(alone.try_ask(line))));
    assert!(["readonly", "get count"].into_iter().any(|line| is_refused(watcher.try_ask(line))));

    // The first leader catches up. A busy machine decides who leads; the simulator's `sick_tests` show that an owner leads again.
    cluster.restart(leader);
    cluster.restart(third);
    is_filled(cluster.node(leader));
    assert_eq!(read_at_master(&cluster, "count"), "200");
}
