//! Redis clients find the same databases at every node, and those outlive any of them. Tests of moves and snapshots use `fill` and
//! `is_filled`, too.

use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answer, answers, elections, is_refusal, without_election};
use crate::common::typed::{Typed, set_long};
use crate::common::{Node, PATIENCE, becomes, eventually, run};
use ringkv::client::Data;
use ringkv::config::exit;
use ringkv::wire::command::Level;
use std::io::Write;
use std::path::Path;

/// Stores a string, a large collection with a change, and a function, in two databases.
pub fn fill(node: &Node) {
    let members: String = (0..2_000).map(|at| format!(" {at} m{at}")).collect();
    let library = r##"function load replace "#!lua name=l\nredis.register_function('f', function() return 7 end)""##;
    let registry = format!("zadd board{members}");
    answers(node, &[("set text kept", "+OK"), (library, "l")]);
    answers(node, &[("select 1", "+OK"), ("zunionstore board 1 none", ":0"), (&registry, ":2000"), ("zadd board -1 m900", ":0")]);
}

pub fn is_filled(node: &Node) {
    answers(node, &[("get text", "kept"), ("fcall f 0", ":7"), ("select 1", "+OK"), ("zrange board 0 1", "[m900 m0]")]);
    answers(node, &[("select 1", "+OK"), ("zcard board", ":2000"), ("set written 1", "+OK")]);
}

/// The place of the node that leads, once all three replicas have everything.
pub fn leader(cluster: &Cluster) -> usize {
    answers(cluster.node(0), &[("set mark 1", "+OK"), ("wait 2 0", ":2")]);
    let mut client = cluster.client(0, Level::One);
    eventually(|| client.cluster("databases").ok().and_then(|said| said.lines().position(|line| line.contains("leads"))).ok_or("no leader"))
}

/// Kills the leader under clients of the other nodes. Returns false if another election has spoiled that.
fn fail_over(cluster: &mut Cluster, round: u32) -> bool {
    leader(cluster);
    let (before, killed) = (elections(cluster), leader(cluster));
    let [mut client, mut worker, mut watcher, mut listener, mut uploader] =
        [1, 2, 1, 2, 1].map(|by| Typed::connect(cluster.node((killed + by) % NODES).redis));
    // This request takes several rounds, and its last byte comes after the failover.
    let large = format!("*3\r\n$6\r\nappend\r\n$6\r\nlarge{round}\r\n$600001\r\n{}", "v".repeat(600_000));
    _ = uploader.reader.get_mut().write_all(large.as_bytes());
    let script = client.try_ask(&format!("script load \"return redis.call('incr', 'count{round}')\""));
    let count = format!("evalsha {script} 0");
    let mut got = ["select 3", "client setname ada", &count].map(|line| client.try_ask(line)).to_vec();
    got.extend([worker.try_ask("select 3"), watcher.try_ask("watch key"), listener.try_ask("subscribe news")]);
    let popped = std::thread::spawn(move || worker.try_ask(&format!("blpop jobs{round} 20")));
    let at_kill = elections(cluster);
    cluster.kill(killed);
    got.extend([&count, "client getname", &format!("rpush jobs{round} job")].map(|line| client.try_ask(line)));
    got.extend(["multi", "set key 1", "exec"].map(|line| watcher.try_ask(line)));
    got.extend([listener.try_ask("ping"), popped.join().expect("the worker"), uploader.try_ask("v")]);
    answer(cluster.node((killed + 1) % NODES), "dbsize");
    let had_other_election = at_kill > before || elections(cluster) > at_kill + 1;
    cluster.restart(killed);
    let wanted = format!("+OK,+OK,:1,+OK,+OK,[subscribe news :1],:2,ada,:1,+OK,+QUEUED,*-1,,[jobs{round} job],:600001");
    // No election excuses a wrong count, or a job that was pushed and never came.
    let are_counts_right = got.iter().zip(wanted.split(',')).all(|(got, wanted)| got == wanted || !got.starts_with(':'));
    let is_job_lost = matches!(&got[..], [.., pushed, _, _, _, _, popped, _] if pushed == ":1" && popped == "*-1");
    assert!(got.join(",") == wanted || had_other_election && are_counts_right && !is_job_lost, "{got:?}");
    got.join(",") == wanted
}

#[test]
fn a_follower_passes_an_export_on() {
    let cluster = Cluster::start();
    without_election(&cluster, |_| {
        let leader = leader(&cluster);
        crate::export::read_slowly(cluster.node(leader), cluster.node((leader + 1) % NODES), cluster.folder.path())
    });
}

#[test]
fn connections_outlive_the_leader_and_without_a_majority_the_missing_nodes_are_named() {
    let mut cluster = Cluster::start();
    fill(cluster.node(0));
    assert!((1..=3).any(|round| fail_over(&mut cluster, round)), "every round had another election");
    (0..NODES).for_each(|at| is_filled(cluster.node(at)));
    let can_stop = |port: u16, node: usize| run(&["cluster", "can-stop", &(node + 1).to_string(), "--port", &port.to_string()]);
    assert!(becomes(PATIENCE, || can_stop(cluster.ports[0], 1).code == exit::CLEAN), "{:?}", can_stop(cluster.ports[0], 1));
    assert!(becomes(PATIENCE, || (0..NODES).map(|at| cluster.node(at).metric("ringkv_databases_leading")).sum::<f64>() == 1.0));
    // SHUTDOWN means the node that a client talks to, and so does a password.
    let other = (leader(&cluster) + 1) % NODES;
    Typed::connect(cluster.node(other).redis).try_ask("shutdown");
    assert_eq!(cluster.nodes[other].take().expect("it ran").ends().code, exit::CLEAN);
    let left = (other + 1) % NODES;
    let refused = can_stop(cluster.ports[left], left);
    assert!(refused.code == exit::FAILED && refused.err.contains(&format!("node {}", other + 1)), "{refused:?}");
    let verified = run(&["verify", cluster.data(other).to_str().unwrap()]);
    assert!(verified.code == exit::CLEAN && verified.out.contains("databases/log: up to entry"), "{verified:?}");
    let password = cluster.folder.file("password", "sesame");
    let node = cluster.launch(other, &["--redis-password-file", password.to_str().unwrap()]);
    let (no_login, wrong) = ("-NOAUTH Authentication required.", "-WRONGPASS invalid username-password pair or user is disabled.");
    answers(&node, &[("get text", no_login), ("auth default wrong", wrong), ("auth sesame", "+OK"), ("get text", "kept")]);
    let gone: Vec<usize> = (0..NODES).filter(|at| *at != other).collect();
    gone.iter().for_each(|at| cluster.kill(*at));
    let why = format!("-CLUSTERDOWN the databases need a majority of nodes 1, 2, 3; no answer from {}, {}", gone[0] + 1, gone[1] + 1);
    // The node may have led, and then asks for a login until it misses the others.
    assert!(becomes(PATIENCE, || Typed::connect(node.redis).try_ask("ping") != no_login));
    answers(&node, &[("ping", &why)]);
}

#[test]
fn a_backup_has_the_databases_and_a_node_with_a_damaged_replica_serves_through_the_others() {
    let mut cluster = Cluster::start();
    fill(cluster.node(0));
    let file = cluster.folder.path().join("backup").display().to_string();
    let shell = |word: &str, at: usize| {
        let ended = run(&[word, &file, "--port", &cluster.ports[at].to_string()]);
        if ended.code == exit::CLEAN { Ok(()) } else { Err(format!("{ended:?}")) }
    };
    without_election(&cluster, |_| shell("backup", 1));
    answers(cluster.node(2), &[("flushall", "+OK"), ("select 1", "+OK"), ("dbsize", ":0")]);
    without_election(&cluster, |_| shell("restore", 2));
    leader(&cluster);
    cluster.kill(0);
    std::fs::write(cluster.data(0).join("databases/START"), [7; 4096]).expect("it is ours");
    assert_eq!(run(&["verify", cluster.data(0).to_str().unwrap()]).code, exit::DATA_DAMAGED);
    cluster.restart(0);
    assert!(becomes(PATIENCE, || cluster.node(0).ask("/health").1.contains("START")), "{}", cluster.node(0).said());
    is_filled(cluster.node(0));
    let mut client = cluster.client(0, Level::One);
    without_election(&cluster, |_| {
        assert_eq!(client.database(1).call("zcard", &[&"board"]).map_err(|error| error.to_string())?, Data::Number(2_000));
        Ok(())
    });
}

/// Sends 100, 200 and 300 commands through the three nodes. The error has what INFO says if it is not the node's own share.
fn count_apart(cluster: &Cluster) -> Result<(), String> {
    let mut clients: Vec<Typed> = (0..NODES).map(|at| Typed::connect(cluster.node(at).redis)).collect();
    clients[0].try_ask("config resetstat");
    for (at, client) in clients.iter_mut().enumerate() {
        (0..100 * (at + 1)).for_each(|_| drop(client.try_ask("get text")));
    }
    for (at, client) in clients.iter_mut().enumerate() {
        let (mut info, own) = (String::new(), 100 * (at + 1));
        // Earlier connections may still be closing.
        becomes(PATIENCE, || {
            info = client.try_ask("info everything");
            is_refusal(&info) || info.contains("ringkv_clients_of_all_nodes:3\r")
        });
        let lines = [format!("cmdstat_get:calls={own},"), format!("keyspace_hits:{own}\r"), "connected_clients:1\r".to_owned()];
        if !lines.iter().all(|line| info.contains(line)) || !info.contains("ringkv_clients_of_all_nodes:3\r") {
            return Err(info);
        }
    }
    Ok(())
}

#[test]
fn every_node_shows_its_own_clients_the_databases_and_the_leader() {
    let mut cluster = Cluster::start();
    fill(cluster.node(0));
    without_election(&cluster, |_| count_apart(&cluster));
    let _client = Typed::connect(cluster.node(1).redis);
    assert!(becomes(PATIENCE, || cluster.node(1).metric("ringkv_clients") == 1.0));
    for at in 0..NODES {
        let node = cluster.node(at);
        assert!(becomes(PATIENCE, || node.metric("ringkv_redis_commands_total") >= 100.0 * (at + 1) as f64));
        let (redis, admin) = (node.redis.to_string(), node.admin.to_string());
        let wanted = ["database 0<td>1<", "database 1<td>1<", "leads the Redis databases", "<td>none", "newest: ", &redis, &admin];
        assert!(becomes(PATIENCE, || wanted.iter().all(|text| node.ask("/").1.contains(text))), "{}", node.ask("/").1);
    }
    let is_named = |at: usize| super::status(&mut cluster.client(0, Level::One)).contains(&format!("node {} leads the databases", at + 1));
    assert!(becomes(PATIENCE, || is_named(leader(&cluster))));
    let release = format!(" {}\n", env!("CARGO_PKG_VERSION"));
    assert!(becomes(PATIENCE, || super::status(&mut cluster.client(0, Level::One)).matches(&release).count() == NODES));

    let dashboard = include_str!("../../../scripts/deploy/grafana.json");
    let names: Vec<&str> =
        dashboard.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| word.starts_with("ringkv_")).collect();
    let mut missing = names.clone();
    // These need a report of a tool. tests/faults/feed_consumer.py looks for them.
    missing.retain(|name| !name.starts_with("ringkv_feed_archive_") && !name.starts_with("ringkv_feed_mirror_"));
    becomes(PATIENCE, || {
        let metrics: String = (0..NODES).map(|at| cluster.node(at).ask("/metrics").1).collect();
        missing.retain(|name| !metrics.lines().any(|line| line.split(['{', ' ']).next() == Some(name)));
        missing.is_empty()
    });
    assert!(!names.is_empty() && missing.is_empty(), "the dashboard names metrics that no node has: {missing:?}");

    let killed = (leader(&cluster) + 1) % NODES;
    cluster.kill(killed);
    let node = cluster.node((killed + 1) % NODES);
    (0..2).for_each(|_| answers(node, &[("set mark 2", "+OK")]));
    // A leader that is elected meanwhile cannot know it.
    let is_shown = |page: String| page.contains(" entries<") || page.contains(">unknown<");
    assert!(becomes(PATIENCE, || is_shown(node.ask("/").1)), "the lag of the lost replica: {}", node.ask("/").1);
}

/// Of all files of tables below a folder.
fn bytes_of_tables(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_of_tables(&entry.path())).sum(),
        Err(_) if path.extension().is_some_and(|end| end == "table") => path.metadata().map_or(0, |file| file.len()),
        Err(_) => 0,
    }
}

#[test]
fn deleted_and_expired_keys_leave_the_disks_of_all_replicas_without_further_writes() {
    let mut cluster = Cluster::plan(3, &["--redis-compression", "none"]).found();
    for key in ["deleted", "expired", "expired-too"] {
        answers(cluster.node(0), &[(&set_long(key, "v", 3_000_000), ":1")]);
    }
    let folders = [0, 1, 2].map(|at| cluster.data(at));
    let table_bytes = || folders.iter().map(|folder| bytes_of_tables(folder));
    assert!(becomes(PATIENCE, || table_bytes().all(|bytes| bytes > 6_000_000)));
    // Tables that a replica finds at its start must go, too.
    cluster.kill(1);
    cluster.restart(1);
    let script = "redis.call('del','deleted') redis.call('pexpire','expired',500) redis.call('pexpire','expired-too',500) return 1";
    answers(cluster.node(0), &[(&format!("eval \"{script}\" 0"), ":1")]);
    assert!(becomes(PATIENCE, || table_bytes().all(|bytes| bytes < 1_000_000)), "{:?}", Vec::from_iter(table_bytes()));
}
