//! The largest values of lists and hashes on their ways through a cluster.

use super::Cluster;
use super::cuts::tool;
use super::dialogue::answers;
use crate::common::{Node, run};
use crate::export::export;
use ringkv::limits::ELEMENT_VALUE_BYTES_MAX;

/// A script that has the largest value in `v`.
fn script(code: &str) -> String {
    format!("eval \"local v = string.rep('0123456789abcdef', {}) return {code}\" 0", ELEMENT_VALUE_BYTES_MAX / 16)
}

fn has_all(node: &Node) {
    for read in ["'hget', 'hash', 'a'", "'hget', 'hash', 'b'", "'lindex', 'list', 0"] {
        answers(node, &[(&script(&format!("redis.call({read}) == v")), ":1")]);
    }
}

#[test]
fn the_largest_values_pass_a_move_a_backup_an_export_and_a_failover() {
    let mut cluster = Cluster::start();
    for write in ["'hset', 'hash', 'a'", "'hset', 'hash', 'b'", "'rpush', 'list'"] {
        answers(cluster.node(0), &[(&script(&format!("redis.call({write}, v)")), ":1")]);
    }
    tool(cluster.node(0), "database spread 0");
    let (lone, file) = (Node::start(&cluster.folder.path().join("lone"), &["--memory", "512MiB"]), cluster.folder.path().join("saved"));
    tool(cluster.node(1), &format!("backup {}", file.display()));
    tool(&lone, &format!("restore {}", file.display()));
    assert_eq!(export(&lone, &file, &[]).code, 0);
    answers(&lone, &[("flushall", "+OK")]);
    let imported = run(&["import", &file.display().to_string(), "--port", &lone.redis.port().to_string()]);
    assert_eq!(imported.code, 0, "{imported:?}");
    has_all(&lone);
    cluster.kill(0);
    has_all(cluster.node(1));
}
