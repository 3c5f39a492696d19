//! No import trusts a server that is loading, or a replica that lacks writes of its master.

use super::follow::Follower;
use super::{Redis, assert_same, import, interpose};
use crate::common::typed::Typed;
use crate::common::{Folder, Node, run};
use ringkv::wire::reply::Reply;
use std::sync::Arc;

/// Each way to import fails with this reason, and deletes nothing.
fn assert_refused(source: &Redis, node: &Node, why: &str) {
    let mut target = Typed::connect(node.redis);
    target.type_in("set mine 1");
    for flags in [&[][..], &["--delete"], &["--follow", "--delete"]] {
        let said = import(source.address, node, flags);
        assert!(said.code == 1 && said.err.contains(why), "{flags:?}: {said:?}");
    }
    assert_eq!(target.type_in("exists mine"), Reply::Int(1));
}

#[test]
fn a_server_that_is_loading_is_no_source() {
    needs!("redis-server");
    let flags = ["--enable-debug-command", "yes", "--key-load-delay", "2000", "--loading-process-events-interval-bytes", "1024"];
    let (folder, redis) = (Folder::new(), Redis::start(&flags));
    let (node, mut source) = (Node::start(&folder.data(), &[]), Typed::connect(redis.address));
    source.send("debug populate 200000\r\ndebug reload");
    redis.shows("info", "\nloading:1");
    assert_refused(&redis, &node, "is loading its data");
}

#[test]
fn a_replica_that_loses_its_master_at_any_moment_is_no_source() {
    needs!("redis-server");
    let (folder, master) = (Folder::new(), Redis::start(&[]));
    let (node, replica) = (Node::start(&folder.data(), &[]), Arc::new(master.replica()));
    let (mut target, follower) = (Typed::connect(node.redis), Follower::in_sync(&replica, &node, &[]));
    target.type_in("set mine 1");
    let cut_off = replica.clone();
    let address = interpose(replica.address, "mine", move || {
        drop(master);
        cut_off.shows("info", "master_link_status:down");
    });
    let said = import(address, &node, &["--delete"]);
    assert!(said.code == 1 && said.err.contains("has lost its master"), "{said:?}");
    assert_eq!(target.type_in("exists mine"), Reply::Int(1));
    assert!(follower.stop(1).contains("has lost its master"));
    assert_refused(&replica, &node, "has lost its master");

    replica.type_in("acl setuser reader on >secret ~* +@all -@dangerous");
    let said =
        run(&["import", &format!("redis://reader:secret@{}", replica.address), "--delete", "--port", &node.redis.port().to_string()]);
    assert!(said.code == 1 && said.err.contains("is a replica, and its user may not run INFO"), "{said:?}");
}

#[test]
fn a_replica_that_lags_is_awaited() {
    needs!("redis-server");
    let (folder, master) = (Folder::new(), Redis::start(&[]));
    let (node, replica) = (Node::start(&folder.data(), &[]), master.replica());
    for follower in [Some(Follower::in_sync(&replica, &node, &[])), None] {
        replica.type_in("client pause 1000 write");
        master.type_in("incr count");
        match follower {
            Some(follower) => _ = follower.stop(0),
            None => assert_eq!(import(replica.address, &node, &[]).code, 0),
        }
        assert_same(&mut Typed::connect(master.address), &mut Typed::connect(node.redis));
    }
}

#[test]
fn databases_that_the_user_cannot_see_do_not_count_as_empty() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&[]));
    let node = Node::start(&folder.data(), &[]);
    redis.type_in("acl setuser reader on >secret ~* +@all -info -select");
    for (database, code) in [("", 1), ("/0", 0)] {
        let said =
            run(&["import", &format!("redis://reader:secret@{}{database}", redis.address), "--port", &node.redis.port().to_string()]);
        assert_eq!(said.code, code, "{said:?}");
    }
}
