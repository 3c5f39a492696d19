//! Both Rust clients against a real cluster: their interface, and a frozen node. The simulator checks latencies.

use crate::common::cluster::Cluster;
use crate::common::{Node, PATIENCE, eventually};
use ringkv::client::{
    Batch, Client, ClientConfig, ClientError, Condition, Data, DeleteOptions, Json, Level, NamespaceOptions, PutItem, ScanOptions,
};
use std::collections::BTreeSet;
use std::time::Duration;

fn config(node: &Node) -> ClientConfig {
    ClientConfig { follow_ring: true, request_timeout: PATIENCE, ..node.config() }
}

fn keys() -> BTreeSet<Vec<u8>> {
    (0..60).map(|number| format!("key:{number}").into_bytes()).collect()
}

fn increments() -> Batch {
    let mut batch = Batch::new();
    keys().iter().for_each(|key| _ = batch.add("incr", &[key]));
    batch
}

fn use_blocking(client: &mut Client) -> Result<(), ClientError> {
    let keys = keys();
    client.multi_put(&keys.iter().map(|key| PutItem { key, value: b"7", ttl_ms: 0 }).collect::<Vec<_>>())?;
    client.with_level(Level::All).put_as("json", Json([1, 2]).encode()?)?;
    assert_eq!(client.with_level(Level::One).get_as("json")?, Some(Json([1, 2])));
    assert_eq!(client.with_deadline(Duration::ZERO).get(b"json"), Err(ClientError::TimedOut));
    let scan = client.scan_all(ScanOptions::default().with_prefix("key:").with_page_size(2));
    assert_eq!(scan.map(|found| found.unwrap().key).collect::<BTreeSet<_>>(), keys);
    let mut strict = client.with_namespace("strict")?;
    strict.put(b"gone", b"soon")?;
    strict.delete_with(b"gone", DeleteOptions { condition: Condition::IfPresent, ..DeleteOptions::default() })?;
    assert!(strict.get(b"gone")?.is_none());
    for is_strict in [false, true] {
        let mut database = if is_strict { strict.types() } else { strict.database(0) };
        assert_eq!(database.transaction(&increments())?, vec![Data::Number(1); 60]);
        assert!(matches!(database.transaction(increments().add("nothing", &[])), Err(ClientError::Failed { .. })));
        assert_eq!(database.with_level(Level::All).pipeline(&increments()), vec![Ok(Data::Number(2)); 60]);
        assert_eq!(database.scan(b"key:*").collect::<Result<BTreeSet<_>, _>>()?, keys);
    }
    drop(strict);
    let mut pipeline = client.pipeline();
    pipeline.get(b"key:1");
    (0..2).for_each(|_| _ = pipeline.call(0, "rpush", &[&"list", &1.5]));
    assert_eq!(pipeline.run().into_iter().map(|answer| answer?.to()).collect::<Result<Vec<u32>, _>>()?, [7, 1, 2]);
    Ok(())
}

async fn use_async(client: &ringkv::client::tokio::Client, count: i64) -> Result<(), ClientError> {
    let strict = client.with_namespace("strict").await?;
    assert_eq!(strict.types().pipeline(&increments()).await, vec![Ok(Data::Number(count)); 60]);
    let (mut scan, mut found) = (strict.scan_all(ScanOptions::default()), BTreeSet::new());
    while let Some(entry) = scan.next().await {
        assert!(found.insert(entry?.key));
    }
    assert_eq!(found, keys());
    Ok(())
}

fn signal(node: &Node, name: &str) {
    assert!(std::process::Command::new("sh").args(["-c", &format!("kill -{name} {}", node.pid())]).status().unwrap().success());
}

#[test]
fn both_clients_serve_all_kinds_of_data_and_pass_a_frozen_node() {
    let cluster = Cluster::start();
    let mut admin = cluster.node(0).client();
    admin.namespace_create_strict("strict", NamespaceOptions::default()).unwrap();
    for mut client in cluster.clients(Level::Quorum) {
        eventually(|| client.with_namespace("strict")?.scan_all(ScanOptions::default()).collect::<Result<Vec<_>, _>>());
        eventually(|| client.database(0).with_level(Level::All).delete(b"none"));
    }
    let mut client = Client::connect(config(cluster.node(0))).unwrap();
    use_blocking(&mut client).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let shared = runtime.block_on(ringkv::client::tokio::Client::connect(config(cluster.node(0)))).unwrap();
    runtime.block_on(use_async(&shared, 3)).unwrap();
    for (name, count) in [("STOP", 3), ("CONT", 4)] {
        signal(cluster.node(0), name);
        for key in keys() {
            assert_eq!(client.database(0).incr(&key, 1), Ok(count));
            client.put_as(&key, count).unwrap();
            assert_eq!(client.get_as(&key), Ok(Some(count)));
        }
        runtime.block_on(use_async(&shared, count + 1)).unwrap();
    }
}
