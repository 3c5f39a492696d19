//! What `cluster status` and `can-stop` say about racks, half-dead nodes and moving keys.

use super::directed::{Directed, keys};
use ringkv_cluster::topology::words::join_words;

#[track_caller]
fn assert_refused(cluster: &Directed, words: &str, reason: &str) {
    let said = cluster.try_order(0, words);
    assert!(said.as_ref().is_err_and(|why| why.contains(reason)), "{said:?}");
}

#[test]
#[ignore = "full tier"]
fn a_rack_can_stop_only_while_the_others_are_healthy() {
    let mut cluster = Directed::in_racks();
    let [second, third] = [1, 2].map(|node| format!("can-stop rack {}", cluster.run.specs[node].rack));
    assert!(cluster.order(0, &second).ends_with("(nodes 2, 5) can be stopped"));
    assert!(cluster.order(0, "--json status").contains(r#""settled":true"#));
    assert_refused(&cluster, "can-stop 2 3 5", "would lose their quorum");

    cluster.run.world.faults(cluster.machine(5), |faults| faults.disk_hangs = true);
    cluster.pass(4);
    assert_refused(&cluster, &second, "node 6 is unhealthy");
    cluster.order(0, &third);
    cluster.run.world.faults(cluster.machine(5), |faults| faults.disk_hangs = false);
    cluster.await_that("node 6 has recovered", |it| it.try_order(0, &second).is_ok());

    cluster.kill(1);
    cluster.kill(4);
    cluster.pass(4);
    assert_refused(&cluster, &third, "node 5 is down");
    cluster.order(0, &second);
    let status = cluster.order(0, "--json status");
    for field in [r#""all_keys_served":true"#, r#""settled":false"#, r#""nodes":[2,5],"up":0"#, "6 of 6 partitions are served"] {
        assert!(status.contains(field), "{field} in {status}");
    }
}

#[test]
#[ignore = "full tier"]
fn a_join_is_one_move_until_the_last_key_has_arrived() {
    for (words, at_rest) in [("status", "nothing moves"), ("--json can-stop 2", r#""can_stop":true"#)] {
        let mut cluster = Directed::joinable();
        for key in keys() {
            cluster.call(0, None, &["set", &key, "v"]).unwrap();
        }
        cluster.run.start(3);
        cluster.pass(2);
        cluster.order(0, &join_words(&cluster.run.specs[3]));
        cluster.await_that("the vnodes have moved", |it| it.order(0, "--json status").contains(r#""vnodes_moving":0"#));
        assert_refused(&cluster, "can-stop 2", "wait to move");
        cluster.await_that("the cluster is at rest", |it| it.order(0, words).contains(at_rest));
        for _ in 0..10 {
            let status = cluster.order(0, "status");
            assert!(status.contains("nothing moves") && status.contains("4 of 4 partitions"), "{status}");
        }
    }
}
