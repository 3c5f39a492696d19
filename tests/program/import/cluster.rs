//! `ringkv import --all-masters`: a Redis Cluster is copied in two passes, or followed.

use super::follow::Follower;
use super::{Redis, import, interpose};
use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use ringkv::io::host::Nudge;
use ringkv::wire::reply::Reply;

/// A hash tag for each master.
const TAGS: [&str; 2] = ["{b}", "{a}"];
const SLOT_OF_B: u16 = 3300;

fn member() -> Redis {
    Redis::start(&["--cluster-enabled", "yes", "--repl-backlog-size", "16kb"])
}

fn id_of(redis: &Redis) -> String {
    let Reply::Bulk(id) = redis.type_in("cluster myid") else { panic!("no id") };
    String::from_utf8(id).expect("digits")
}

fn meet(one: &Redis, other: &Redis) {
    one.type_in(&format!("cluster meet 127.0.0.1 {}", other.address.port()));
    one.shows("cluster nodes", &id_of(other));
    other.shows("cluster nodes", &id_of(one));
}

fn two_masters() -> [Redis; 2] {
    let masters = [("0 8191", 1), ("8192 16383", 2)].map(|(slots, epoch)| {
        let master = member();
        master.type_in(&format!("cluster set-config-epoch {epoch}"));
        master.type_in(&format!("cluster addslotsrange {slots}"));
        master
    });
    meet(&masters[0], &masters[1]);
    masters.iter().for_each(|master| master.shows("cluster info", "cluster_state:ok"));
    at_each(&masters, "mset TAG:count 1 TAG:old 1");
    masters
}

fn at_each(masters: &[Redis; 2], line: &str) {
    masters.iter().zip(TAGS).for_each(|(master, tag)| _ = master.type_in(&line.replace("TAG", tag)));
}

fn assert_same(masters: &[Redis; 2], node: &Node) {
    assert_eq!(Typed::connect(node.redis).all(0), masters.iter().flat_map(|master| Typed::connect(master.address).all(0)).collect());
}

#[test]
fn a_second_pass_deletes_what_the_masters_have_deleted() {
    needs!("redis-server");
    let (folder, masters) = (Folder::new(), two_masters());
    let node = Node::start(&folder.data(), &["--spread", "0"]);
    assert_eq!(import(masters[0].address, &node, &["--all-masters"]).code, 0);
    at_each(&masters, "del TAG:old");
    let said = import(masters[0].address, &node, &["--all-masters"]);
    assert!(said.code == 1 && said.err.contains("has 2 keys that the source does not"), "{said:?}");
    let said = import(masters[0].address, &node, &["--all-masters", "--delete"]);
    assert_eq!(said.code, 0, "{said:?}");
    assert_same(&masters, &node);
}

#[test]
fn a_slot_that_moves_ends_the_import_with_code_1() {
    needs!("redis-server");
    let (folder, masters) = (Folder::new(), two_masters());
    let node = Node::start(&folder.data(), &[]);
    let follower = Follower::in_sync(&masters[1], &node, &["--all-masters"]);
    let (mut first, line) = (Typed::connect(masters[0].address), format!("cluster setslot {SLOT_OF_B} migrating {}", id_of(&masters[1])));
    // The move begins during the first import. The node that the second one names knows nothing of it.
    for seed in [interpose(masters[0].address, "SCAN", move || _ = first.type_in(&line)), masters[1].address] {
        let said = import(seed, &node, &["--all-masters", "--delete"]);
        assert!(said.code == 1 && said.err.contains("are moving"), "{said:?}");
    }
    assert!(follower.ends(1).contains("are moving"));
    assert_same(&masters, &node);
}

#[test]
fn all_masters_are_followed_through_a_flush_a_new_copy_and_a_failover() {
    needs!("redis-server");
    let (folder, mut masters, mut replica) = (Folder::new(), two_masters(), member());
    let node = Node::start(&folder.data(), &["--spread", "0"]);
    masters.iter().for_each(|master| meet(&replica, master));
    replica.type_in(&format!("cluster replicate {}", id_of(&masters[0])));
    replica.shows("info", "master_link_status:up");
    Typed::connect(node.redis).type_in("set stale 1");
    let mut follower = Follower::in_sync(&masters[0], &node, &["--all-masters", "--delete"]);
    at_each(&masters, "incr TAG:count");

    follower.nudge(Nudge::Pause);
    masters[1].type_in("client kill type replica");
    masters[1].type_in("del {a}:old");
    (0..5).for_each(|_| _ = masters[1].type_in(&format!("set {{a}}:filler {}", "x".repeat(100_000))));
    follower.nudge(Nudge::Resume);
    follower.awaits("master 2 of 2: emptying its slots");
    follower.awaits("in sync");
    assert_eq!(Typed::connect(node.redis).type_in("get {b}:count"), Reply::Bulk(b"2".into()));

    masters[0].type_in("flushall");
    at_each(&masters, "incr TAG:count");
    replica.shows("info", "db0:keys=1,");
    replica.type_in("cluster failover takeover");
    follower.awaits("has taken over");
    follower.awaits("in sync");
    std::mem::swap(&mut masters[0], &mut replica);
    for other in [&masters[1], &replica] {
        other.shows("cluster nodes", &format!("slave {}", id_of(&masters[0])));
    }
    masters[0].shows("cluster info", "cluster_state:ok");
    at_each(&masters, "incr TAG:count");
    follower.stop(0);
    assert_same(&masters, &node);

    let said = import(replica.address, &node, &["--all-masters", "--delete", "--follow", "--until-idle", "100ms"]);
    assert_eq!(said.code, 0, "{said:?}");
    assert_same(&masters, &node);
}
