//! The two addresses of a node for clients of Redis Cluster: a master and a replica.

use super::slots::wait_for_masters;
use super::spread::spread_cluster;
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::without_election;
use crate::common::typed::Typed;
use crate::common::{PATIENCE, becomes, eventually};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::SocketAddr;

type Scene = Result<(), String>;

/// A line of CLUSTER NODES.
struct Listed {
    id: String,
    address: SocketAddr,
    master: String,
}

fn listed(cluster: &Cluster, role: &str) -> Vec<Listed> {
    let text = Typed::connect(cluster.node(0).slots).try_ask("cluster nodes");
    let parse = |line: &str| {
        let [id, address, flags, master, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        let address = address.split_once('@')?.0.parse().ok()?;
        flags.ends_with(role).then(|| Listed { id: id.to_owned(), address, master: master.to_owned() })
    };
    text.lines().filter_map(parse).collect()
}

pub(super) fn replica_port_of(cluster: &Cluster, at: usize) -> SocketAddr {
    let id = format!("{:016x}", at + 1);
    eventually(|| listed(cluster, "slave").into_iter().find(|replica| replica.id.ends_with(&id)).ok_or("it is not listed")).address
}

#[track_caller]
fn same<T: PartialEq<W> + Debug, W: Debug>(got: T, wanted: W) -> Scene {
    if got == wanted { Ok(()) } else { Err(format!("{}: wanted {wanted:?}, got {got:?}", std::panic::Location::caller())) }
}

fn words(reply: &str) -> BTreeSet<String> {
    reply.split(['[', ']', ' ']).filter(|word| word.starts_with("key:")).map(str::to_owned).collect()
}

fn scripts_without_keys_only_read(client: &mut Typed, at_master: &mut Typed) -> Scene {
    let write = "return redis.call('set', 'by-script', 1)";
    let library = format!("function load replace \"#!lua name=lib\\nredis.register_function('write', function() {write} end)\"");
    same(at_master.try_ask(&library), "lib")?;
    let (eval, hash) = (format!("eval \"{write}\" 0"), at_master.try_ask(&format!("script load \"{write}\"")));
    for line in [&eval, &format!("evalsha {hash} 0"), "fcall write 0"] {
        same((line, client.try_ask(line).split(' ').next()), (line, Some("-READONLY")))?;
    }
    let read = "eval \"return redis.call('exists', 'by-script')\" 0";
    let [.., replies] = ["multi", read, "ping", &eval, "exec"].map(|line| client.try_ask(line));
    same(replies.split(" You").next(), Some("[:0 +PONG -READONLY"))?;
    same(client.try_ask(read), ":0")
}

fn is_a_replica(replica: &Listed, masters: &[Listed]) -> Scene {
    let master = masters.iter().find(|master| master.id == replica.master).ok_or("its master is not listed")?;
    let (mut client, mut at_master) = (Typed::connect(replica.address), Typed::connect(master.address));
    same(&client.try_ask("cluster myid"), &replica.id)?;
    same(client.try_ask("role"), format!("[slave 127.0.0.1 :{} connected :0]", master.address.port()))?;
    for (line, part, count) in [
        ("hello 2", "role replica", 1),
        ("info replication", "role:slave", 1),
        ("cluster nodes", "myself,slave", 1),
        ("cluster shards", "role replica", 2 * NODES),
        (&format!("cluster replicas {}", master.id), &replica.id, 1),
        ("flushall", "-READONLY ", 1),
    ] {
        same((line, client.try_ask(line).matches(part).count()), (line, count))?;
    }
    scripts_without_keys_only_read(&mut client, &mut at_master)?;
    // The ids of a node's two addresses end alike.
    let followed = masters.iter().filter(|master| master.id[24..] != replica.id[24..]);
    let keys: BTreeSet<_> = followed.flat_map(|master| words(&Typed::connect(master.address).try_ask("keys key:1?"))).collect();
    same(&words(&client.try_ask("keys key:1?")), &keys)?;
    same(words(&client.try_ask("scan 0 match key:1? count 100000")).is_superset(&keys), true)?;

    let key = words(&at_master.try_ask("keys key:*")).pop_first().ok_or("the master has no key")?;
    let moved = format!("-MOVED {} {}", client.try_ask(&format!("cluster keyslot {key}")).trim_start_matches(':'), master.address);
    let (get, set) = (format!("get {key}"), format!("set {key} new"));
    same([&set, "wait 2 0"].map(|line| at_master.try_ask(line)), ["+OK", ":2"])?;
    same([&get, "readonly", &get, &set].map(|line| client.try_ask(line)), [&moved, "+OK", "new", &moved])?;
    let by_hash = format!("evalsha_ro e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 {key}");
    same([format!("eval_ro \"return 1\" 1 {key}"), by_hash].map(|line| client.try_ask(&line)), [":1", ":1"])?;
    for other in masters.iter().filter(|other| other.id != master.id) {
        let mut other = Typed::connect(other.address);
        same(other.try_ask("readonly"), "+OK")?;
        // A node forwards the command instead, as long as it has not heard the leader lately.
        let mut reply = String::new();
        becomes(PATIENCE, || {
            reply = other.try_ask(&get);
            reply != "new"
        });
        same(&reply, &moved)?;
    }
    Ok(())
}

fn a_subscriber_counts_at_its_address_only(all: &[&Listed], round: u32) -> Scene {
    for at in all {
        let (mut subscriber, channel) = (Typed::connect(at.address), format!("{round}{}", at.id));
        for (command, count) in [("subscribe", 1), ("unsubscribe", 0)] {
            same(subscriber.try_ask(&format!("{command} {channel}")), format!("[{command} {channel} :{count}]"))?;
            for asked in all {
                let count = if asked.id == at.id { count } else { 0 };
                same(Typed::connect(asked.address).try_ask(&format!("pubsub numsub {channel}")), format!("[{channel} :{count}]"))?;
            }
        }
    }
    Ok(())
}

#[test]
fn the_replica_port_is_a_replica_and_readonly_changes_nothing_at_a_master() {
    let cluster = spread_cluster();
    without_election(&cluster, |round| {
        wait_for_masters(&cluster, &[0, 1, 2]);
        assert!(becomes(PATIENCE, || listed(&cluster, "slave").len() == NODES));
        let (masters, replicas) = (listed(&cluster, "master"), listed(&cluster, "slave"));
        for replica in &replicas {
            is_a_replica(replica, &masters)?;
        }
        a_subscriber_counts_at_its_address_only(&masters.iter().chain(&replicas).collect::<Vec<_>>(), round)
    });
}
