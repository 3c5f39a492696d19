//! What whole simulated nodes say of themselves under faults: `/health`, the page, refusals, and the map of slots. They have no gossip.

use super::refusals_tests::{ALERTS, REDIS, SLOTS};
use super::simulated::{Cluster, founding};
use ringkv_cluster::topology::{NodeSpec, Topology};
use ringkv_control::overview::Grade;
use ringkv_runtime::health::Cause;
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};
use std::sync::atomic::Ordering;
use std::time::Duration;

#[test]
fn a_node_that_is_cut_off_says_so_and_the_others_stay_healthy() {
    for role in [0, 1] {
        let mut cluster = Cluster::healthy();
        let id = cluster.roles()[role];
        let others: Vec<u64> = (1..=3).filter(|other| *other != id).collect();
        cluster.set_cut(id, &others, true);
        cluster.stay_healthy(2, &others);
        assert_eq!(cluster.figure(id, "unhealthy", "cut_off"), 1.0);
        cluster.stay_healthy(4, &others);
        assert_eq!(cluster.causes(id), [Cause::CutOff, Cause::Databases]);
        assert!(cluster.ask((id, REDIS), "get a").starts_with("-CLUSTERDOWN "));
        assert!(cluster.ask_native(1, id, Command::Cluster { words: "status" }).contains("may be the one that is cut off"));
        assert!(cluster.ask_native(1, id, Command::Info).contains("state:this node hears no majority"));
        cluster.ask_native(5, id, Command::Get { key: b"k" });
        cluster.stay_healthy(1, &others);
        assert_eq!(["no_leader", "replicas"].map(|reason| cluster.figure(id, "refused_total", reason)), [1.0; 2]);
        let page = cluster.node(id).figures.overview_at(cluster.world.now()).troubles;
        assert!(page[0].what.contains("may be the one that is cut off") && !format!("{page:?}").contains("replace"), "{page:?}");
        cluster.set_cut(id, &others, false);
        cluster.within(3, |it| it.causes(id).is_empty());
        assert_eq!(cluster.ask((id, REDIS), "set a 1"), "+OK\r\n");
    }
}

#[test]
#[ignore = "full tier"]
fn nodes_that_serve_all_keys_are_healthy_without_half_of_the_members() {
    let listed = founding(4, 1, 16);
    let specs = listed.nodes().iter().zip(["a", "b", "c", "c"]).map(|(node, rack)| NodeSpec { rack: rack.into(), ..node.spec.clone() });
    let mut cluster = Cluster::of(Topology::found(listed.cluster(), 16, specs.collect()).unwrap());
    let down = |cluster: &Cluster, id| cluster.node(id).figures.report(cluster.world.now()).total("keys_down_ratio");
    for key in 0..16 {
        let put = Put { key: &[key], value: b"v", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        cluster.ask_native(1, 1, Command::Put(put));
    }
    for id in [3, 4] {
        cluster.set_cut(id, &[1, 2], true);
    }
    cluster.stay_healthy(6, &[1, 2]);
    assert_eq!(cluster.ask((1, REDIS), "set a 1"), "+OK\r\n");
    assert!(cluster.causes(3).contains(&Cause::CutOff));
    assert_eq!([1, 3].map(|id| down(&cluster, id)), [0.0, 1.0]);
    assert!(cluster.ask_native(1, 3, Command::Cluster { words: "status" }).contains("100 % of the keys of namespace default"));
}

#[test]
fn the_page_of_any_node_begins_with_the_whole_cluster() {
    let mut cluster = Cluster::with_strict_namespace();
    let summary = |cluster: &Cluster, id| cluster.node(id).figures.overview_at(cluster.world.now()).cluster.unwrap();
    let sample = |cluster: &Cluster| (1..=3).for_each(|id| cluster.node(id).figures.turn(cluster.world.now()));
    let next_sample = cluster.world.now().plus(Duration::from_secs(5));
    sample(&cluster);
    for id in [2, 3] {
        cluster.talk(2, (id, REDIS), vec![b"get a\r\n".to_vec(); 60]);
    }
    cluster.within(5, |it| it.world.now() >= next_sample);
    sample(&cluster);
    cluster.within(1, |it| summary(it, 1).tiles[0].value == "24");
    assert_eq!(summary(&cluster, 1).grade, Grade::Good);

    cluster.set_cut(3, &[1, 2], true);
    cluster.stay_healthy(4, &[1, 2]);
    let degraded = summary(&cluster, 1);
    assert_eq!((degraded.grade, degraded.tiles[0].value.as_str(), summary(&cluster, 3).grade), (Grade::Degraded, "12", Grade::Bad));
    assert!(degraded.detail.starts_with("2 of 3 nodes answer. 3 of 3 partitions are served"), "{degraded:?}");
}

#[test]
fn a_failover_leaves_the_others_healthy() {
    let mut cluster = Cluster::healthy();
    let [leader, one, other] = cluster.roles();
    cluster.world.kill(cluster.node(leader).machine);
    cluster.stay_healthy(6, &[one, other]);
    assert_eq!(cluster.ask((one, REDIS), "set a 1"), "+OK\r\n");
    cluster.node(one).figures.plan.stop.store(true, Ordering::Release);
    assert_eq!(cluster.causes(one), [Cause::Stopping]);
}

#[test]
fn a_node_that_cannot_reach_only_the_leader_refuses_its_clients() {
    let mut cluster = Cluster::healthy();
    let [leader, id, other] = cluster.roles();
    cluster.world.cut(cluster.node(id).machine, cluster.node(leader).machine);
    // The next probe may begin a second later, and fails for 2.5 s. Then the client's own dial may have a second left.
    let said = cluster.talk(5, (id, REDIS), vec![b"get a\r\n".to_vec()]);
    assert!(said.starts_with(&format!("-CLUSTERDOWN this node cannot connect to node {leader}")), "{said}");
    cluster.stay_healthy(1, &[leader, other]);
    assert_eq!(cluster.causes(id), [Cause::Databases]);
    assert_eq!(cluster.node(id).figures.health_at(cluster.world.now(), Some(Cause::Databases)), Ok(()), "plain keys work");
    cluster.set_cut(id, &[leader], false);
    cluster.within(3, |it| it.causes(id).is_empty());
}

#[test]
fn a_node_that_misses_a_partition_which_others_reach_is_unhealthy() {
    let mut cluster = Cluster::with_strict_namespace();
    let [leader, one, other] = cluster.roles();
    cluster.set_cut(one, &[other], true);
    cluster.stay_healthy(6, &[leader]);
    for id in [one, other] {
        assert_eq!(cluster.causes(id), [Cause::Databases]);
        assert_eq!(cluster.node(id).figures.report(cluster.world.now()).total("partitions_down"), 1.0);
    }
    cluster.set_cut(one, &[other], false);
    cluster.within(3, |it| (1..=3).all(|id| it.causes(id).is_empty()));
}

#[test]
fn a_node_that_hears_the_leader_but_gets_no_new_connection_finds_out_without_a_client() {
    let mut cluster = Cluster::healthy();
    let [leader, id, _] = cluster.roles();
    // Like a certificate that has ended, this clock fails new connections and leaves the old ones. Without gossip nobody knows of it.
    cluster.world.set_wall_offset_ms(cluster.node(id).machine, -20_000);
    cluster.within(4, |it| it.causes(id) == [Cause::Databases]);
    assert!(cluster.ask((id, REDIS), "get a").starts_with(&format!("-CLUSTERDOWN this node cannot connect to node {leader}")));
    cluster.world.set_wall_offset_ms(cluster.node(id).machine, 0);
    cluster.within(2, |it| it.causes(id).is_empty());
}

#[test]
fn a_disk_that_hangs_and_a_thread_that_stands_still_make_a_node_unhealthy() {
    let mut cluster = Cluster::healthy();
    let [leader, id, other] = cluster.roles();
    cluster.world.faults(cluster.node(id).machine, |faults| faults.disk_hangs = true);
    cluster.stay_healthy(3, &[leader, other]);
    assert_eq!(cluster.causes(id), [Cause::DiskHangs]);
    cluster.world.faults(cluster.node(id).machine, |faults| faults.disk_hangs = false);
    cluster.within(1, |it| it.causes(id).is_empty());
    // The reader's clock goes on, and no thread turns.
    let said = cluster.node(id).figures.health_at(cluster.world.now().plus(Duration::from_secs(3)), None);
    assert!(said.as_ref().is_err_and(|why| why.contains("core 0 has stood still")), "{said:?}");
}

#[test]
fn silent_nodes_stay_in_the_map_of_slots() {
    let mut cluster = Cluster::with_strict_namespace();
    let flags = |cluster: &mut Cluster, id| {
        let nodes = cluster.ask((id, SLOTS), "cluster nodes");
        let fields = nodes.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(|fields| fields.len() > 7);
        fields.map(|it| format!("{} {} {}", it[2], it[7], if it.len() > 8 { "slots" } else { "none" })).collect::<Vec<_>>()
    };
    for id in 1..=3 {
        assert_eq!(flags(&mut cluster, id).iter().filter(|line| line.ends_with("master connected slots")).count(), 3);
    }
    cluster.set_cut(2, &[1, 3], true);
    cluster.stay_healthy(3, &[1, 3]);
    assert_eq!(flags(&mut cluster, 1), ["myself,master connected slots", "master,fail disconnected none", "master connected slots"]);
    let silent = "master,fail? disconnected slots";
    assert_eq!(flags(&mut cluster, 2), [silent, "myself,master connected none", silent]);
    let mut info = |id| cluster.ask((id, SLOTS), "cluster info").replace("cluster_", "").replace("\r\n", " ");
    assert!(info(1).contains("state:ok slots_assigned:16384 slots_ok:16384 slots_pfail:0 slots_fail:0 known_nodes:3 size:2 "));
    assert!(info(2).contains("state:fail slots_assigned:16384 slots_ok:0 slots_pfail:16384 slots_fail:0 known_nodes:3 size:2 "));
    assert_eq!(cluster.ask((1, SLOTS), "cluster shards").matches("\r\nfail\r\n").count(), 1);
    let slots = cluster.ask((2, SLOTS), "cluster slots");
    assert!(["10.0.0.1", "10.0.0.2", "10.0.0.3"].iter().all(|host| slots.contains(host)), "{slots}");
    assert!(cluster.ask((2, SLOTS), "set a 1").starts_with("-CLUSTERDOWN "));
    cluster.step();
    cluster.stay_healthy(1, &[1, 3]);
    assert_eq!(cluster.figure(2, "refused_total", "no_leader"), 1.0);
}

#[test]
fn a_node_that_is_no_member_takes_no_load_and_sends_clients_on() {
    let mut cluster = Cluster::with_strict_namespace();
    assert_eq!(cluster.causes(4), [Cause::NoMember]);
    assert!(cluster.ask((4, SLOTS), "cluster info").contains("cluster_state:ok"));
    assert!(cluster.ask((4, SLOTS), "set a 1").starts_with("-MOVED 15495 10.0.0."));
}

#[test]
fn causes_that_need_an_operator_have_alerts_with_the_same_remedy() {
    let needs_operator = |(cause, _): &(Cause, &str)| !matches!(cause, Cause::NoMember);
    for (remedy, name) in Cause::ALL.into_iter().filter(needs_operator).filter_map(|(cause, name)| Some((cause.remedy()?, name))) {
        let expression = format!("expr: ringkv_unhealthy{{reason=\"{name}\"}}");
        assert!(ALERTS.split("- alert: ").any(|alert| alert.contains(&expression) && alert.contains(remedy)), "{name}");
    }
}
