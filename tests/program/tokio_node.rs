//! The tokio face of the client against the built node.

use crate::common::{Folder, Node, PATIENCE, free_port, two_cores};
use ringkv::base::record::Version;
use ringkv::client::tokio::Client;
use ringkv::client::{ClientConfig, ClientError, Data, PutOptions, TimeToLive};
use ringkv::wire::command::{Condition, ErrorCode, PutItem};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made");
    runtime.block_on(async { tokio::time::timeout(4 * PATIENCE, test).await.expect("the test ends") });
}

#[test]
fn a_node_answers_every_kind_of_call() {
    let node = Node::fresh(&[]);
    run(async {
        let client = Client::connect(node.config()).await.unwrap();
        let lost = ClientConfig { addresses: vec![node.redis.to_string()], ..node.config() };
        assert!(matches!(Client::connect(lost).await, Err(ClientError::Failed { message, .. }) if message.contains("for Redis clients")));
        let version = client.put(b"k", b"one").await.unwrap();
        let if_version = PutOptions { condition: Condition::IfVersion(version), ..PutOptions::default() };
        let newer = client.put_with(b"k", b"two", if_version).await.unwrap();
        assert_eq!(client.put_with(b"k", b"x", if_version).await, Err(ClientError::NotMet { present: Some(newer) }));
        assert_eq!(client.get(b"k").await.unwrap().expect("it was put").value, b"two");
        assert!(client.expire(b"k", Duration::from_secs(100)).await.unwrap().is_some());
        assert!(matches!(client.ttl(b"k").await.unwrap(), TimeToLive::Remaining(left) if left <= Duration::from_secs(100)));
        client.delete(b"k").await.unwrap();
        assert_eq!(client.get(b"k").await.unwrap(), None);
        let keys: Vec<_> = (0..5000u32).map(u32::to_be_bytes).collect();
        let items: Vec<_> = keys.iter().map(|key| PutItem { key, value: key, ttl_ms: 0 }).collect();
        assert!(client.multi_put(&items).await.unwrap().iter().all(|version| *version > Version::ZERO));
        let asked: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let values = client.multi_get(&asked).await.unwrap();
        assert!(values.iter().zip(&asked).all(|(value, key)| value.as_ref().is_some_and(|(_, value)| value == key)));
        let database = client.database(1);
        let pushes = (0..100u32).map(|number| {
            let database = database.clone();
            tokio::spawn(async move { database.call("rpush", &[&"jobs", &number]).await })
        });
        // Tasks have no order. The reply tells which push came first.
        let mut first = None;
        for (number, push) in pushes.collect::<Vec<_>>().into_iter().enumerate() {
            let Ok(Data::Number(length @ 1..=100)) = push.await.expect("the task ends") else { panic!("push {number} has failed") };
            first = first.or((length == 1).then(|| number.to_string().into_bytes()));
        }
        assert_eq!((database.llen(b"jobs").await, database.lpop(b"jobs").await), (Ok(100), Ok(first)));
        assert!(
            matches!(database.zscore(b"jobs", b"a").await, Err(ClientError::Failed { message, .. }) if message.starts_with("WRONGTYPE"))
        );
        let wrong = ClientConfig { namespace: "missing".into(), ..node.config() };
        assert!(matches!(Client::connect(wrong).await, Err(ClientError::Failed { code: ErrorCode::NoSuchNamespace, .. })));
    });
}

/// Writes rounds until told to stop: the last that was acknowledged, and the last that was tried.
async fn write_until(client: &Client, key: &[u8], stop: &AtomicBool) -> (u32, u32) {
    let (mut acknowledged, mut tried) = (0u32, 0u32);
    while !stop.load(Ordering::Relaxed) {
        tried += 1;
        match client.put(key, &tried.to_be_bytes()).await {
            Ok(_) => acknowledged = tried,
            Err(ClientError::Unknown { .. } | ClientError::Disconnected(_) | ClientError::TimedOut) => {}
            Err(ClientError::Failed { code: ErrorCode::Overloaded, .. }) => {}
            Err(other) => panic!("{other}"),
        }
    }
    (acknowledged, tried)
}

#[test]
fn writes_that_were_acknowledged_are_there_when_a_killed_node_is_back_on_other_cores() {
    let Some(cores) = two_cores() else { return };
    let folder = Folder::new();
    let port = free_port().to_string();
    let node = Node::start(&folder.data(), &["--cores", &cores, "--port", &port]);
    run(async {
        let client = Client::connect(ClientConfig { retries: 20, ..node.config() }).await.unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let tasks: Vec<_> = (0..20u32)
            .map(|task| {
                let (client, stop) = (client.clone(), stop.clone());
                tokio::spawn(async move { write_until(&client, &task.to_be_bytes(), &stop).await })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(300)).await;
        node.kill();
        let again = Node::start(&folder.data(), &["--port", &port]);
        client.ping().await.expect("it is back");
        stop.store(true, Ordering::Relaxed);
        for (task, key) in tasks.into_iter().zip(0u32..) {
            let (acknowledged, tried) = task.await.expect("its errors are the ones that a killed node may cause");
            let found = client.get(&key.to_be_bytes()).await.unwrap();
            let round = found.map_or(0, |got| u32::from_be_bytes(got.value.try_into().unwrap()));
            assert!((acknowledged..=tried).contains(&round), "{round} is there, {acknowledged} was acknowledged, {tried} tried");
        }
        assert_eq!(client.server().cores, 1);
        drop(again);
    });
}

#[test]
fn both_clients_carry_large_values_over_tls_to_every_core_and_trust_only_their_ca() {
    let (folder, foreign) = (Folder::new(), Folder::new());
    let [ca, other_ca] = [&folder, &foreign].map(|folder| {
        assert_eq!(crate::common::run(&["certs", "--dir", folder.path().to_str().unwrap()]).code, 0);
        folder.path().join("ca.crt")
    });
    let (dir, cores) = (folder.path().join("localhost"), two_cores().unwrap_or_else(crate::common::one_core));
    let node = Node::start(&folder.data(), &["--tls-dir", dir.to_str().unwrap(), "--tls-plain", "never", "--cores", &cores]);
    let config = ClientConfig { follow_ring: true, ..node.config() }.with_tls(Some(&ca));
    run(async {
        for (wrong, cause) in [(node.config(), "only connections with TLS"), (node.config().with_tls(Some(&other_ca)), "CA")] {
            for error in [ringkv::client::Client::connect(wrong.clone()).err(), Client::connect(wrong).await.err()] {
                assert!(error.as_ref().is_some_and(|error| error.to_string().contains(cause)), "{error:?}");
            }
        }
        let (mut blocking, client) = (ringkv::client::Client::connect(config.clone()).unwrap(), Client::connect(config).await.unwrap());
        for key in 0..20u8 {
            let value: Vec<u8> = (0..1u32 << key).map(|at| (at % 251) as u8).collect();
            client.put(&[key], &value).await.unwrap();
            blocking.put(&[key, 0], &value).unwrap();
            assert!(blocking.get(&[key]).unwrap().unwrap().value == value && client.get(&[key, 0]).await.unwrap().unwrap().value == value);
        }
    });
}
