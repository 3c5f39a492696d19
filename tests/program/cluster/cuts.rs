//! Backups, exports and snapshots of one moment, and the removal of namespaces.

use super::spread::{is_filled, spread_cluster, under_load};
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answers, tool};
use crate::common::{Node, PATIENCE, becomes, run};
use crate::export::export;
use ringkv::base::prng::Prng;

#[test]
fn backups_and_exports_under_transfers_renames_kills_and_a_join_are_exact() {
    let mut cluster = spread_cluster();
    let lone = Node::start(&cluster.folder.path().join("lone"), &["--vnodes", "16"]);
    let (file, mut joiner) = (cluster.folder.path().join("saved"), None);
    under_load(&mut cluster, |cluster, work| {
        work();
        assert!(becomes(PATIENCE, || export(cluster.node(1), &file, &[]).code == 0));
        let imported = run(&["import", &file.display().to_string(), "--port", &lone.redis.port().to_string()]);
        assert_eq!(imported.code, 0, "{imported:?}");
        is_filled(&lone);
        for round in 0..10 {
            match round {
                1 | 4 => cluster.kill(1 + round / 4),
                2 | 5 => cluster.restart(1 + round / 4),
                3 | 6 => drop(tool(cluster.node(0), "cluster can-stop")),
                7 => drop(tool(cluster.node(0), "database together 0 key: --no-wait")),
                8 => joiner = Some(cluster.launch(3, &[])),
                _ => {}
            }
            tool(cluster.node(0), &format!("backup {}", file.display()));
            answers(&lone, &[("flushall", "+OK")]);
            tool(&lone, &format!("restore {}", file.display()));
            is_filled(&lone);
        }
    });
}

#[test]
fn removed_namespaces_leave_every_disk_and_old_snapshots_are_removed() {
    let mut cluster = Cluster::start();
    let (mut random, names) = (Prng::new(1), ["plain", "strict --strict", "kept --strict"]);
    for words in names {
        tool(cluster.node(0), &format!("ns create {words}"));
    }
    for name in ["plain", "strict"] {
        let mut client = cluster.node(0).client_of(name);
        for key in 0..100_u8 {
            let value: Vec<u8> = (0..8_000).flat_map(|_| random.next_u64().to_le_bytes()).collect();
            client.put(&[key], &value).expect("it is stored");
        }
    }
    tool(cluster.node(0), "put key value --namespace kept");
    tool(cluster.node(0), "snapshot daily-2000-01-01-000000 --cluster");
    let said = tool(cluster.node(1), "snapshot daily --keep 1");
    assert!(said.contains("node 3:") && said.contains("removed:daily-2000"), "{said}");
    tool(cluster.node(2), &format!("snapshot {} --remove", &said.lines().next().expect("a name")["snapshot:".len()..]));
    assert!((0..NODES).all(|at| std::fs::read_dir(cluster.data(at).join("snapshots")).expect("a folder").count() == 0));
    let bytes = |node: &Node| node.metric("ringkv_table_bytes") + node.metric("ringkv_databases_table_bytes");
    assert!(becomes(PATIENCE, || bytes(cluster.node(2)) > 10e6));

    cluster.kill(2);
    for line in ["ns remove plain --yes", "ns remove strict --yes", "ns create plain"] {
        tool(cluster.node(0), line);
    }
    cluster.restart(2);
    (0..NODES).for_each(|at| assert!(becomes(PATIENCE, || bytes(cluster.node(at)) < 2e6), "{}", bytes(cluster.node(at))));
    assert_eq!(cluster.node(2).client_of("plain").get(&[1]), Ok(None));
    assert_eq!(tool(cluster.node(2), "get key --namespace kept"), "value");
    assert!(!tool(cluster.node(2), "ns list").contains("strict id="));
}
