//! Levels, deadlines, conversions, pipelines, a transaction and scans: `cargo run --example tour` beside a node.

use ringkv_client::{Batch, Client, ClientConfig, ClientError, Level, PutItem, Routing, ScanOptions};
use std::time::Duration;

fn main() -> Result<(), ClientError> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let config = ClientConfig { addresses: vec![address], ..ClientConfig::default() };
    let mut client = Client::connect_with(config, Routing::default().with_rack("a"))?;

    client.with_level(Level::All).put_as("price:tea", 250)?;
    let price: Option<u32> = client.with_level(Level::One).with_deadline(Duration::from_secs(1)).get_as("price:tea")?;
    println!("tea costs {price:?}");

    client
        .multi_put(&[PutItem { key: b"price:milk", value: b"120", ttl_ms: 0 }, PutItem { key: b"price:jam", value: b"300", ttl_ms: 0 }])?;
    for found in client.scan_all(ScanOptions::default().with_prefix("price:")) {
        println!("{}", String::from_utf8_lossy(&found?.key));
    }

    let mut pipeline = client.pipeline();
    pipeline.get(b"price:milk");
    pipeline.call(0, "incr", &[&"visits"]);
    for answer in pipeline.run() {
        println!("{}", answer?.to::<u64>()?);
    }

    let mut transfer = Batch::new();
    transfer.add("decrby", &[&"account:alice", &10]).add("incrby", &[&"account:bob", &10]);
    println!("{:?}", client.database(0).transaction(&transfer)?);
    let accounts: Vec<Vec<u8>> = client.database(0).scan(b"account:*").collect::<Result<_, _>>()?;
    println!("{} accounts; {:?}", accounts.len(), client.counters());
    Ok(())
}
