//! The memcached port of a cluster: quiet writes need a majority, and stampede control and `cas` tokens outlive the leader.

use super::databases::leader;
use crate::common::PATIENCE;
use crate::common::cluster::{Cluster, NODES};
use crate::memcached::Cache;
use ringkv::io::host::{Nudge, nudge};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

const CLIENTS: usize = 300;

fn start() -> Cluster {
    Cluster::plan(NODES, &["--memcached-port", "0"]).found()
}

#[test]
fn a_quiet_write_is_not_acknowledged_without_a_majority() {
    let cluster = start();
    let leading = leader(&cluster);
    let mut stream = TcpStream::connect(cluster.node(leading).memcached).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("a stream takes a timeout");
    let mut lines = BufReader::new(stream.try_clone().expect("a stream can be shared")).lines().map_while(Result::ok);
    stream.write_all(b"mn\r\n").expect("the node takes it");
    assert!(lines.next().is_some());
    (1..NODES).for_each(|by| nudge(cluster.node((leading + by) % NODES).pid(), Nudge::Pause).expect("it is ours"));
    // The pauses let the signals arrive, and make the node read the two requests apart.
    for request in ["ms k 1 q\r\nx\r\n", "mn\r\n"] {
        std::thread::sleep(Duration::from_millis(100));
        let _ = stream.write_all(request.as_bytes());
    }
    assert_ne!(lines.next().as_deref(), Some("MN"));
}

#[test]
fn of_many_clients_at_three_nodes_one_computes_a_key_also_when_the_leader_dies() {
    let mut cluster = start();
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
