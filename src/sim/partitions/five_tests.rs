//! Groups change between three and five replicas while clients write. With five, they survive any two nodes.

use super::directed::{Counter, Directed, keys};
use crate::databases::lines;
use std::rc::Rc;
use std::time::Duration;

/// The clients are at this node.
const LAST: usize = 5;

fn busy_cluster() -> (Directed, Vec<Rc<Counter>>) {
    let cluster = Directed::in_racks();
    let counters = keys().into_iter().map(|key| cluster.count(LAST, key, Duration::from_millis(400))).collect();
    (cluster, counters)
}

fn resize(cluster: &Directed, replicas: u64) {
    cluster.order(LAST, &format!("replicas {replicas}"));
    cluster.await_that("each group has its replicas", |it| it.total("partitions") == replicas * 6);
    cluster.await_that("nothing moves", |it| it.order(LAST, "status").contains("nothing moves"));
}

fn assert_served(cluster: &Directed, counters: &[Rc<Counter>]) {
    for counter in counters {
        assert_eq!(*counter.errors.borrow(), [""; 0]);
        assert!(counter.longest_gap(cluster.run.world.now()) < Duration::from_secs(3), "{}", counter.key);
    }
}

fn followers_with_a_write(cluster: &Directed) -> String {
    cluster.await_client(&cluster.send(LAST, lines(&["incr a", "wait 4 500"])))[1][0].clone()
}

#[test]
#[ignore = "full tier"]
fn groups_grow_survive_two_nodes_and_shrink() {
    let (mut cluster, counters) = busy_cluster();
    resize(&cluster, 5);
    assert!(cluster.order(LAST, "status").contains("have 5 replicas"));
    assert_eq!(followers_with_a_write(&cluster), ":4");
    // The first pair is a rack.
    for pair in [[0, 3], [1, 2], [3, 4]] {
        pair.into_iter().for_each(|node| cluster.kill(node));
        cluster.pass(4);
        assert_served(&cluster, &counters);
        pair.into_iter().for_each(|node| cluster.run.start(node));
        cluster.await_that("all have caught up", |it| it.try_order(LAST, "can-stop").is_ok());
    }
    resize(&cluster, 3);
    assert_eq!(followers_with_a_write(&cluster), ":2");
    resize(&cluster, 5);
    assert_served(&cluster, &counters);
}

#[test]
#[ignore = "full tier"]
fn five_replicas_lose_no_write_when_two_nodes_are_given_up() {
    let (mut cluster, counters) = busy_cluster();
    resize(&cluster, 5);
    (0..2).for_each(|node| cluster.kill(node));
    cluster.pass(4);
    assert!(cluster.try_order(LAST, "replicas 3").is_err_and(|why| why.contains("without a live majority")));
    cluster.await_that("they are given up", |it| it.try_order(LAST, "lost 1 2").is_ok());
    cluster.await_that("nothing moves", |it| it.order(LAST, "status").contains("nothing moves"));
    assert!(cluster.order(LAST, "status").contains("have only 4 of 5 replicas"));
    cluster.pass(3);
    assert_served(&cluster, &counters);
}
