//! A string, a list, a set and a hash, each with a time to live, at four pairs of write and read levels.
//!
//! Run `cargo run --example four_types` beside `ringkv local --nodes 3`. An argument names the native port of node 1. For W=1, R=1 the
//! program cuts nodes 2 and 3 off with `ringkv local`, which must be on the PATH.

use ringkv_client::{Client, ClientConfig, Level, LevelsAsked, NamespaceOptions, PutOptions, TimeToLive};
use std::error::Error;
use std::process::Command;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

fn store_and_read(client: &mut Client, write: u8, read: u8) -> Result<(), Box<dyn Error>> {
    let mut client = client.with_levels(LevelsAsked { write: Some(Level::Exactly(write)), read: Some(Level::Exactly(read)) });
    let keys = ["name", "visits", "tags", "profile"].map(|key| format!("{key}:{write}/{read}").into_bytes());
    let [name, visits, tags, profile] = &keys;
    client.put_with(name, b"Ada", PutOptions { ttl: Some(TTL), ..PutOptions::default() })?;
    let mut types = client.types();
    let mut types = types.with_ttl(TTL);
    types.rpush(visits, &[b"home", b"cart"])?;
    types.sadd(tags, &[b"admin"])?;
    types.hset(profile, &[(b"city", b"London")])?;

    assert_eq!(types.get(name)?, Some(b"Ada".to_vec()));
    assert_eq!(types.lrange(visits, -2, -1)?, [b"home", b"cart"]);
    assert_eq!(types.smembers(tags)?, [b"admin"]);
    assert_eq!(types.hget(profile, b"city")?, Some(b"London".to_vec()));
    for key in &keys {
        assert!(matches!(types.ttl(key)?, TimeToLive::Remaining(_)));
    }
    println!("W={write} R={read}: four types, each with a time to live");
    Ok(())
}

fn drill(port: &str, flag: &str) -> Result<(), Box<dyn Error>> {
    for node in ["2", "3"] {
        let status = Command::new("ringkv").args(["local", "--port", port, flag, node]).status();
        status.is_ok_and(|status| status.success()).then_some(()).ok_or("`ringkv local` has failed, or is not on the PATH")?;
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let port = std::env::args().nth(1).unwrap_or_else(|| "7400".to_owned());
    let config = ClientConfig { addresses: vec![format!("127.0.0.1:{port}")], ..ClientConfig::default() };
    let mut client = Client::connect(config.clone())?;
    client.namespace_ensure("users", "crdt", NamespaceOptions::default())?;
    let mut users = client.with_namespace("users")?;
    for (write, read) in [(2, 2), (1, 3), (3, 1)] {
        store_and_read(&mut users, write, read)?;
    }

    // This client talks only to node 1, so two of three replicas are out of its reach.
    let mut alone = Client::connect(ClientConfig { namespace: "users".to_owned(), follow_ring: false, ..config })?;
    let result = drill(&port, "--cut").and_then(|()| store_and_read(&mut alone, 1, 1));
    drill(&port, "--heal").and(result)
}
