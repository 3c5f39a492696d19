//! Stampede control and `cas` tokens hold across nodes, and through the loss of the leader.

use super::databases::leader;
use super::{Cluster, NODES, start_with};
use crate::memcached::Cache;

const CLIENTS: usize = 300;

#[test]
fn of_many_clients_at_three_nodes_one_computes_a_key_also_when_the_leader_dies() {
    let mut cluster = Cluster::start();
    for at in 0..NODES {
        cluster.kill(at);
        cluster.nodes[at] = Some(start_with(&cluster, at, &cluster.ports, &["--memcached-port", "0"]).expect("it starts"));
    }
    let killed = leader(&cluster);
    let connect = |cluster: &Cluster, at: usize| Cache::connect(cluster.node((killed + at) % NODES).memcached);
    let mut clients: Vec<Cache> = (0..CLIENTS).map(|at| connect(&cluster, at)).collect();
    let winners = |clients: &mut Vec<Cache>, line: &str| {
        clients.iter_mut().for_each(|client| client.send(line));
        let replies: Vec<String> = clients.iter_mut().map(Cache::replies).collect();
        assert!(replies.iter().all(|reply| reply.starts_with("HD ")), "{replies:?}");
        replies.iter().filter(|reply| reply.ends_with(" W")).count()
    };
    assert_eq!(winners(&mut clients, "mg missing N1000"), 1);
    assert_eq!(clients[1].ask("set stale 0 0 1|x|md stale I|set plain 0 0 1|x"), "STORED|HD|STORED");
    assert_eq!(winners(&mut clients, "mg stale"), 1);
    let token = clients[0].token("plain");
    let mut clients: Vec<Cache> = clients.into_iter().enumerate().filter(|(at, _)| at % NODES != 0).map(|(_, client)| client).collect();
    cluster.kill(killed);
    assert_eq!(winners(&mut clients, "mg another N1000"), 1, "clients of the other nodes stay connected");
    assert_eq!((winners(&mut clients, "mg missing N1000"), winners(&mut clients, "mg stale")), (0, 0));
    let line = format!("cas plain 0 0 1 {token}|y");
    assert_eq!([1, 2].map(|at| connect(&cluster, at).ask(&line)), ["STORED", "EXISTS"]);
}
