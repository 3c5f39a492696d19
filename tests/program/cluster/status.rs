//! What scripts read: `--json`, exit codes, and the time of the last snapshot.

use crate::common::cluster::Cluster;
use crate::common::{Node, PATIENCE, becomes, free_port, run};
use ringkv::config::exit;
use serde_json::{Value, json};

/// The exit code, and the one object that a command prints.
fn ask(node: &Node, line: &str) -> (i32, Value) {
    let ended = node.run(&line.split(' ').chain(["--json"]).collect::<Vec<_>>());
    (ended.code, ended.out.parse().unwrap_or_else(|error| panic!("{line}: {error}: {ended:?}")))
}

#[test]
fn reports_of_a_cluster_are_json_and_keep_their_exit_codes() {
    let mut cluster = Cluster::start();
    let node = cluster.node(0);
    assert!(becomes(PATIENCE, || ask(node, "cluster status").1["settled"] == true));
    let yes = (exit::CLEAN, json!({ "can_stop": true, "nodes": [2], "reasons": [], "notes": [] }));
    assert!(becomes(PATIENCE, || ask(node, "cluster can-stop 2") == yes));
    let (code, no) = ask(node, "cluster can-stop 2 3");
    assert_eq!((code, &no["can_stop"]), (exit::FAILED, &json!(false)));
    let (code, unknown) = ask(node, "cluster can-stop --rack a");
    assert!(code == exit::FAILED && unknown["error"].to_string().contains("there is no rack a"), "{unknown}");
    assert_eq!(ask(node, "cluster partitions").1["partitions"][0]["replicas"][2]["node"], 3);
    assert_eq!(ask(node, "info").1["node_id"], "0000000000000001");
    assert!(!node.ask("/metrics").1.lines().any(|line| line.contains("duration") && line.contains("command=\"cluster\"")));
    cluster.kill(2);
    let is_degraded = |status: Value| status["nodes"][2]["up"] == false && status["all_keys_served"] == true && status["settled"] == false;
    assert!(becomes(PATIENCE, || is_degraded(ask(cluster.node(0), "cluster status").1)));
}

#[test]
fn a_lone_node_reports_json_and_the_time_of_its_last_snapshot() {
    let node = Node::fresh(&[]);
    assert_eq!(ask(&node, "ns list").1["namespaces"][0]["name"], "default");
    assert_eq!(ask(&node, "database show 3").1["databases"][0]["state"], "gathered");
    assert_eq!(ask(&node, "merge list").1["functions"][0]["built_in"], true);
    assert_eq!(ask(&node, "cluster status").0, exit::FAILED);
    assert_eq!(node.metric("ringkv_last_snapshot_timestamp_seconds"), 0.0);
    assert_eq!(ask(&node, "snapshot monday").1["snapshot"], "monday");
    assert!(becomes(PATIENCE, || node.metric("ringkv_last_snapshot_timestamp_seconds") > 0.0));
}

#[test]
fn each_report_prints_its_error_as_json_where_no_node_answers() {
    let port = free_port().to_string();
    for line in ["info", "snapshot x", "database show", "ns list", "merge list", "feed status", "region status", "cluster status"] {
        let ended = run(&Vec::from_iter(line.split(' ').chain(["--json", "--port", &port])));
        let report: Value = ended.out.parse().unwrap_or_else(|error| panic!("{line}: {error}: {ended:?}"));
        assert!(ended.code == exit::FAILED && report["error"].to_string().contains(&port), "{line}: {ended:?}");
    }
}
