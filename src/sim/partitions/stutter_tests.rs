//! A leader that stutters gives way, unless the others are no better.

use super::directed::{Directed, keys};
use std::time::Duration;

/// These nodes stand still for `pause_ms` of every `period_ms`, together.
fn stutter(cluster: &Directed, nodes: &[usize], (pause_ms, period_ms): (u64, u64), times: u64) {
    for _ in 0..times {
        nodes.iter().for_each(|node| cluster.run.world.freeze(cluster.machine(*node), Duration::from_millis(pause_ms)));
        cluster.run.world.run_for(Duration::from_millis(period_ms));
    }
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_stutters_gives_way_until_it_is_steady() {
    for (sick, rhythm) in [(0, (300, 600)), (1, (300, 330)), (2, (600, 1_000))] {
        let (cluster, pause) = (Directed::new(3, 1), Duration::from_millis(200));
        let count =
            |prefix: &str| Vec::from_iter(keys().iter().take(8).map(|key| cluster.count((sick + 1) % 3, format!("{prefix}{key}"), pause)));
        let early = count("early");
        stutter(&cluster, &[sick], rhythm, 12);
        assert_eq!((cluster.leading(sick), cluster.total("partitions_leading")), (0, 3), "{rhythm:?}");
        let (late, terms) = (count("late"), cluster.total("partition_terms"));
        stutter(&cluster, &[sick], rhythm, 12);
        for counter in early.iter().chain(&late) {
            counter.is_stopped.set(true);
            assert_eq!(*counter.errors.borrow(), [""; 0]);
        }
        let longest = late.iter().map(|counter| counter.longest_gap(cluster.run.world.now())).max().unwrap();
        assert!(longest < pause + Duration::from_millis(50), "{rhythm:?}: {longest:?}");
        cluster.pass(15);
        assert_eq!(cluster.total("partition_terms"), terms, "{rhythm:?}");
        cluster.await_that("it leads again", |it| it.leading(sick) == 1);
    }
}

#[test]
#[ignore = "full tier"]
fn leaders_stay_if_most_nodes_stutter() {
    for turns in [&[&[0, 1, 2][..]][..], &[&[0], &[1], &[2]], &[&[0, 1]]] {
        let cluster = Directed::new(3, 1);
        let terms = cluster.total("partition_terms");
        turns.iter().cycle().take(45).for_each(|nodes| stutter(&cluster, nodes, (300, 500), 1));
        assert_eq!(cluster.total("partitions_stuttering"), 3 * turns.concat().len() as u64);
        cluster.pass(25);
        assert_eq!([cluster.total("partition_terms"), cluster.total("partitions_stuttering")], [terms, 0]);
    }
}
