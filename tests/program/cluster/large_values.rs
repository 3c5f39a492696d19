//! The largest values of lists and hashes on their ways through a cluster.

use crate::common::cluster::Cluster;
use crate::common::dialogue::{answers, tool};
use crate::common::{Node, run};
use crate::export::export;

/// Nodes of 64 MiB take requests of this size.
const VALUE_BYTES: usize = 15 << 20;

/// A script that has the largest value in `v`.
fn script(code: &str) -> String {
    format!("eval \"local v = string.rep('0123456789abcdef', {}) return {code}\" 0", VALUE_BYTES / 16)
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

/// The moving window of the Python package `limits` pushes a timestamp for each unit of cost.
#[test]
fn a_cluster_takes_scripts_that_write_more_than_a_log_record() {
    let mut cluster = Cluster::start();
    let push = "eval \"redis.call('del', KEYS[1]) local t = {} for i = 1, 4000 do t[i] = ARGV[1] end \
                for _ = 1, 250 do redis.call('lpush', KEYS[1], unpack(t)) end \
                return redis.call('llen', KEYS[1])\" 1 window 1798566152.6681234";
    answers(cluster.node(0), &[(push, ":1000000")]);
    tool(cluster.node(0), "database spread 0");
    let each = |code: &str| format!("eval \"local n = 0 for i = 1, 40 do local v = string.rep('x', 500000) .. i {code} end return n\" 0");
    answers(cluster.node(0), &[(&each("redis.call('set', 'k' .. i, v)"), ":0")]);
    cluster.kill(0);
    let (count, last) = (each("if redis.call('get', 'k' .. i) == v then n = n + 1 end"), ("lindex window -1", "1798566152.6681234"));
    answers(cluster.node(1), &[(&count, ":40"), ("llen window", ":1000000"), last]);
}
