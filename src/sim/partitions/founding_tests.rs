//! New groups lose a node before their third node has a copy.

use super::blocked_tests::{ask, pass_ms, send};
use super::directed::{Directed, keys};
use std::time::Duration;

/// Whether every key has kept its value, and takes a write.
fn serves_all(cluster: &Directed, node: usize) -> bool {
    keys().iter().all(|key| {
        let client = send(cluster, node, &format!("set {key} 1 get"));
        cluster.run.world.run_until(Duration::from_secs(20), || client.is_done());
        match client.take_result().flatten() {
            Some(reply) if reply == "1" => true,
            Some(reply) if reply.starts_with("-TRYAGAIN") || reply.starts_with("-CLUSTERDOWN") => false,
            None => false,
            other => panic!("{key} gives {other:?}"),
        }
    })
}

#[test]
#[ignore = "full tier"]
fn new_groups_survive_the_loss_of_one_node_while_another_has_no_copy() {
    let (mut stuck, mut lacking) = (Vec::new(), 0);
    for after_ms in [60, 200, 250] {
        for (cut, lost) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let (mut cluster, kept) = (Directed::unused(), 3 - cut - lost);
            ask(&cluster, &Vec::from_iter(keys().iter().map(|key| format!("set {key} 1"))).join("; "));
            drop(send(&cluster, kept, "database spread 0"));
            pass_ms(&cluster, after_ms);
            let paths = [kept, lost].map(|node| (cluster.machine(node), cluster.machine(cut)));
            let paths = Vec::from_iter(paths.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]));
            paths.iter().for_each(|(from, to)| cluster.run.world.cut(*from, *to));
            cluster.pass(5);
            lacking += u32::from(cluster.run.figure(cut, "partitions") < cluster.run.figure(kept, "partitions"));
            cluster.kill(lost);
            paths.iter().for_each(|(from, to)| cluster.run.world.heal(*from, *to));
            cluster.pass(10);
            if !serves_all(&cluster, kept) {
                stuck.push((after_ms, cut, lost));
            }
        }
    }
    assert_eq!(stuck, []);
    assert!(lacking > 0, "no group was new when its third node was cut off");
}
