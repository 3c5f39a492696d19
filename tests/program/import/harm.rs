//! A source that is followed never relies on the import as on a replica.

use super::follow::Follower;
use super::{Redis, assert_same, import};
use crate::common::typed::Typed;
use crate::common::{Folder, Node};
use ringkv::wire::reply::Reply;

#[test]
fn wait_and_failover_count_only_real_replicas() {
    needs!("redis-server");
    let (folder, master) = (Folder::new(), Redis::start(&["--repl-ping-replica-period", "50"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut follower) = (Typed::connect(master.address), Follower::in_sync(&master, &node, &[]));
    // The source is still at offset 0.
    source.type_in("failover");
    follower.awaits("the import has aborted it");
    source.type_in("incr count");
    assert_eq!(source.type_in("wait 1 300"), Reply::Int(0));

    let replica = master.replica();
    source.type_in("incr count");
    assert_eq!(source.type_in("wait 1 0"), Reply::Int(1));
    source.type_in("failover");
    replica.shows("info", "role:master");
    replica.type_in("incr count");
    follower.awaits("in sync");
    follower.stop(0);
    assert_same(&mut Typed::connect(replica.address), &mut Typed::connect(node.redis));
}

#[test]
fn the_import_never_makes_up_for_a_missing_replica() {
    needs!("redis-server");
    let (folder, master) = (Folder::new(), Redis::start(&["--min-replicas-to-write", "1", "--min-replicas-max-lag", "100"]));
    let node = Node::start(&folder.data(), &[]);
    let said = import(master.address, &node, &["--follow", "--until-idle", "100ms"]);
    assert!(said.code == 1 && said.err.contains("min-replicas-to-write"), "{said:?}");

    let replica = master.replica();
    master.shows("info", "min_slaves_good_slaves:1");
    let mut follower = Follower::in_sync(&master, &node, &[]);
    drop(replica);
    follower.awaits("too few real replicas");
    master.shows("info", "min_slaves_good_slaves:0");

    let _replica = master.replica();
    follower.awaits("in sync");
    master.type_in("set later 1");
    follower.stop(0);
    assert_same(&mut Typed::connect(master.address), &mut Typed::connect(node.redis));
}

#[test]
fn a_shutdown_waits_only_until_the_node_has_all_writes() {
    needs!("redis-server");
    let (folder, mut master) = (Folder::new(), Redis::start(&["--shutdown-timeout", "100"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut follower) = (Typed::connect(master.address), Follower::in_sync(&master, &node, &[]));
    source.send("set last 1\r\nshutdown");
    follower.awaits("is shutting down");
    assert_eq!(master.process.wait().code, 0);
    assert_eq!(Typed::connect(node.redis).type_in("exists last"), Reply::Int(1));
}
