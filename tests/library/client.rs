//! The blocking client against a server of a few lines, which speaks the real protocol and can be told to misbehave.

use crate::common::{PATIENCE, becomes, free_port};
use crate::fake_server::{
    CORES, Mishap, Shared, VNODES, config, hello_ok, key_of_core, keys_of_core, serve, serve_cluster, without_failover, without_retries,
};
use ringkv::client::{Answer, Client, ClientConfig, ClientError, PutOptions, TimeToLive};
use ringkv::wire::command::*;
use ringkv::wire::frame::FrameReader;
use ringkv::wire::native::encode_reply;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;

#[test]
fn every_method_gets_a_typed_result_and_keys_go_to_their_core() {
    let (address, shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    client.ping().unwrap();
    assert_eq!(client.info().unwrap(), "role:test\n");
    assert_eq!(client.get(b"none").unwrap(), None);
    for n in 0..50u32 {
        let key = n.to_le_bytes();
        let version = client.put(&key, b"value").unwrap();
        let got = client.get(&key).unwrap().expect("present");
        assert_eq!((got.version, got.remaining, &got.value[..]), (version, None, &b"value"[..]));
    }
    let options = PutOptions { condition: Condition::IfAbsent, ..PutOptions::default() };
    assert!(matches!(client.put_with(&[0; 4], b"x", options), Err(ClientError::NotMet { present: Some(_) })));
    assert_eq!(client.ttl(b"none").unwrap(), TimeToLive::Absent);
    assert_eq!(client.expire(b"none", Duration::from_secs(1)).unwrap(), None);
    assert!(client.expire(&[0; 4], Duration::from_secs(1)).unwrap().is_some());
    assert_eq!(client.ttl(&[0; 4]).unwrap(), TimeToLive::Remaining(Duration::from_secs(1)));
    assert!(client.persist(&[0; 4]).unwrap().is_some());
    assert_eq!(client.ttl(&[0; 4]).unwrap(), TimeToLive::Never);
    client.delete(&[0; 4]).unwrap();
    assert_eq!(client.get(&[0; 4]).unwrap(), None);
    let found: usize = (0..VNODES).map(|vnode| client.scan(vnode, b"", 0, false).unwrap().entries.len()).sum();
    assert_eq!(found, 49);
    assert_eq!(client.namespaces().unwrap().len(), 2);
    let refused = client.snapshot("s").unwrap_err();
    assert!(matches!(refused, ClientError::Failed { code: ErrorCode::Failed, .. }), "{refused}");
    let state = shared.lock().unwrap();
    assert_eq!((state.misrouted, state.connections), (0, u32::from(CORES)));
}

#[test]
fn multi_commands_keep_the_order_of_their_keys_over_cores_and_parts() {
    let (address, _shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    let keys: Vec<Vec<u8>> = (0..500u32).map(|n| n.to_be_bytes().to_vec()).collect();
    let items: Vec<_> = keys.iter().map(|key| PutItem { key, value: key, ttl_ms: 0 }).collect();
    assert_eq!(client.multi_put(&items).unwrap().len(), 500);
    let mut asked: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    asked.insert(7, b"absent");
    let values = client.multi_get(&asked).unwrap();
    for (key, value) in asked.iter().zip(values) {
        assert_eq!(value.map(|(_, value)| value), (*key != b"absent").then(|| key.to_vec()));
    }
    assert_eq!(client.multi_get(&[]).unwrap(), []);
}

#[test]
#[ignore = "full tier"]
fn a_pipeline_larger_than_all_buffers_does_not_deadlock() {
    let (address, _shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    let value = vec![7u8; 1 << 20];
    let mut pipeline = client.pipeline();
    for _ in 0..40 {
        pipeline.put(b"key", &value);
        pipeline.get(b"key");
    }
    let outcomes = pipeline.run();
    assert_eq!(outcomes.len(), 80);
    for (index, outcome) in outcomes.into_iter().enumerate() {
        match (index % 2, outcome.unwrap()) {
            (0, Answer::Done(_)) => {}
            (1, Answer::Value(got)) => assert!(got.value == value),
            other => panic!("{other:?}"),
        }
    }
    let mut pipeline = client.pipeline();
    let keys: Vec<[u8; 4]> = (0..5000u32).map(u32::to_le_bytes).collect();
    keys.iter().for_each(|key| _ = pipeline.put(key, key));
    assert!(pipeline.run().iter().all(|outcome| matches!(outcome, Ok(Answer::Done(_)))));
}

#[test]
fn an_announced_write_whose_answer_is_lost_is_retried_under_its_version() {
    let (address, shared) = serve();
    let mut client = Client::connect(ClientConfig { announce: true, ..config(&address) }).unwrap();
    for mishap in [Mishap::AnnounceThenClose, Mishap::UnknownWithVersion] {
        shared.lock().unwrap().mishap = Some(mishap);
        let version = client.put(b"k", b"v").unwrap();
        let mut state = shared.lock().unwrap();
        assert_eq!(state.carried, [None, Some(version)], "{mishap:?}");
        state.carried.clear();
    }
}

#[test]
#[ignore = "full tier"]
fn an_unannounced_write_without_an_answer_is_unknown_and_never_sent_again() {
    let (address, shared) = serve();
    let mut client = Client::connect(ClientConfig { request_timeout: Duration::from_secs(3), ..config(&address) }).unwrap();
    for mishap in [Mishap::Close, Mishap::Silence] {
        shared.lock().unwrap().mishap = Some(mishap);
        assert_eq!(client.put(b"k", b"v"), Err(ClientError::Unknown { version: None }), "{mishap:?}");
        assert_eq!(std::mem::take(&mut shared.lock().unwrap().carried), [None]);
        assert!(client.put(b"k", b"v").is_ok(), "the next one finds a way");
        shared.lock().unwrap().carried.clear();
    }
}

#[test]
fn reads_survive_a_lost_connection_and_a_missing_server_fails_in_time() {
    let (address, shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    client.put(b"k", b"v").unwrap();
    shared.lock().unwrap().close_all = true;
    assert_eq!(client.get(b"k").unwrap().map(|got| got.value), Some(b"v".to_vec()));
    let unused = format!("127.0.0.1:{}", free_port());
    assert!(matches!(Client::connect(config(&unused)), Err(ClientError::Disconnected(_))));
    let missing = ClientConfig { namespace: "missing".into(), ..config(&address) };
    assert!(matches!(Client::connect(missing), Err(ClientError::Failed { code: ErrorCode::NoSuchNamespace, .. })));
    let other = ClientConfig { namespace: "other".into(), single_connection: true, ..config(&address) };
    assert_eq!(Client::connect(other).unwrap().namespace_id(), 2);
}

#[test]
fn a_server_that_comes_back_with_other_cores_is_learnt_anew() {
    let (address, shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    for cores in [5, 1] {
        let mut state = shared.lock().unwrap();
        (state.cores, state.close_all) = (Some(cores), true);
        drop(state);
        client.ping().unwrap();
        assert_eq!(client.server().cores, cores);
        shared.lock().unwrap().misrouted = 0;
        (0..20u32).for_each(|n| _ = client.put(&n.to_le_bytes(), b"v").unwrap());
        assert_eq!(shared.lock().unwrap().misrouted, 0);
    }
}

#[test]
fn a_core_that_is_gone_is_no_reason_to_give_up() {
    let (address, shared) = serve();
    let mut client = Client::connect(config(&address)).unwrap();
    shared.lock().unwrap().cores = Some(1);
    client.put(&key_of_core(1), b"v").unwrap();
    assert_eq!(client.server().cores, 1);
}

/// Forty keys are put, each at the node and core that own it first.
fn all_arrive_at_once(client: &mut Client, servers: &[(String, Shared)]) -> bool {
    servers.iter().for_each(|(_, shared)| shared.lock().unwrap().misrouted = 0);
    (0..40u32).for_each(|n| _ = client.put(&n.to_le_bytes(), b"v").unwrap());
    servers.iter().all(|(_, shared)| shared.lock().unwrap().misrouted == 0)
}

#[test]
fn keys_of_a_cluster_go_to_the_node_that_has_them_and_follow_it() {
    let servers = serve_cluster(3);
    let mut client = Client::connect_with(config(&servers[1].0), without_failover()).unwrap();
    assert_eq!(client.server().node_id, 2);
    assert!(becomes(PATIENCE, || all_arrive_at_once(&mut client, &servers)), "the owners are not asked");
    let keys: Vec<Vec<u8>> = (0..200u32).map(|n| n.to_be_bytes().to_vec()).collect();
    let items: Vec<_> = keys.iter().map(|key| PutItem { key, value: key, ttl_ms: 0 }).collect();
    client.multi_put(&items).unwrap();
    let asked: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let found = client.multi_get(&asked).unwrap();
    assert!(found.iter().zip(&keys).all(|(found, key)| found.as_ref().is_some_and(|(_, value)| value == key)), "each has data of its own");
    let mut pipeline = client.pipeline();
    asked.iter().for_each(|key| _ = pipeline.get(key));
    assert!(pipeline.run().iter().zip(&keys).all(|(found, key)| matches!(found, Ok(Answer::Value(found)) if found.value == *key)));
    // One connection a node wants to be told, or two: the first was made for any core.
    assert!(servers.iter().all(|(_, shared)| matches!(shared.lock().unwrap().told, 1 | 2)));
    // Everything moves on by one node, and one of them says so.
    for (_, shared) in &servers {
        let mut state = shared.lock().unwrap();
        let ring = state.ring.as_mut().unwrap();
        ring.epoch = 2;
        ring.owners.iter_mut().for_each(|owner| *owner = (*owner + 1) % 3);
    }
    let connections = |at: usize| servers[at].1.lock().unwrap().connections;
    let before = [0, 1, 2].map(connections);
    servers[2].1.lock().unwrap().has_news = true;
    assert!(becomes(PATIENCE, || all_arrive_at_once(&mut client, &servers)), "the move is not heard of");
    assert_eq!((client.server().epoch, [0, 1, 2].map(connections)), (2, before), "connections stay where they are");
    // What is older than what is known says nothing.
    {
        let mut state = servers[0].1.lock().unwrap();
        let ring = state.ring.as_mut().unwrap();
        (ring.epoch, ring.owners) = (1, vec![0; VNODES as usize]);
        state.has_news = true;
    }
    (0..40u32).for_each(|n| _ = client.put(&n.to_le_bytes(), b"v").unwrap());
    assert_eq!(client.server().epoch, 2);
}

#[test]
fn a_node_that_cannot_be_reached_is_stood_in_for_at_once() {
    let servers = serve_cluster(3);
    // Nobody is where the third should be, and the second is not who it should be.
    let unused = free_port();
    for (_, shared) in &servers {
        let mut state = shared.lock().unwrap();
        let ring = state.ring.as_mut().unwrap();
        ring.ports[2] = unused;
        if ring.id == 2 {
            ring.id = 3;
        }
    }
    let mut client = Client::connect(without_retries(&servers[0].0)).unwrap();
    for n in 0..1000u32 {
        client.put(&n.to_le_bytes(), b"v").unwrap();
    }
    let carried = |at: usize| servers[at].1.lock().unwrap().carried.len();
    assert_eq!([0, 1, 2].map(carried), [1000, 0, 0]);
    let alone = ClientConfig { follow_ring: false, ..config(&servers[2].0) };
    let mut client = Client::connect(alone).unwrap();
    (0..40u32).for_each(|n| _ = client.put(&n.to_le_bytes(), b"v").unwrap());
    assert_eq!([0, 1, 2].map(carried), [1000, 0, 40], "who does not follow the ring asks one node");
}

#[test]
fn a_pipeline_without_a_server_ends_in_time_as_a_whole() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut buffer = [0; 4096];
        let bytes = stream.read(&mut buffer).unwrap();
        let id = FrameReader::new(4096).feed(&buffer[..bytes]).next().unwrap().unwrap().id;
        let mut out = Vec::new();
        encode_reply(&mut out, id, &hello_ok(0, CORES));
        stream.write_all(&out).unwrap();
    });
    // This server answers no request for routes.
    let config = ClientConfig { request_timeout: Duration::from_millis(400), follow_ring: false, ..config(&address) };
    let mut client = Client::connect(config).unwrap();
    server.join().unwrap();
    // A timeout for each of so many requests would take minutes.
    ends(move || {
        let mut pipeline = client.pipeline();
        (0..500).for_each(|_| _ = pipeline.get(b"k"));
        let outcomes = pipeline.run();
        assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(ClientError::Disconnected(_)))));
        assert_eq!(outcomes.len(), 500);
    });
}

/// For tests in which every request is answered: a client that waits for nothing would wait this long.
fn patient(address: &str) -> ClientConfig {
    let hour = Duration::from_secs(3600);
    ClientConfig { request_timeout: hour, ..config(address) }
}

/// Runs a test that must come to its end.
fn ends(test: impl FnOnce() + Send + 'static) {
    let (tell, told) = std::sync::mpsc::channel();
    let thread = std::thread::spawn(move || {
        test();
        _ = tell.send(());
    });
    let ended = told.recv_timeout(Duration::from_secs(60));
    assert_ne!(ended, Err(std::sync::mpsc::RecvTimeoutError::Timeout), "the client waits for an answer that nobody owes");
    thread.join().expect("the test succeeds");
}

#[test]
fn only_connections_that_owe_an_answer_are_waited_for() {
    ends(|| {
        let (address, shared) = serve();
        let mut client = Client::connect(patient(&address)).unwrap();
        for core in [1, 0, 1] {
            let keys = keys_of_core(core, 70);
            let items: Vec<_> = keys.iter().map(|key| PutItem { key, value: key, ttl_ms: 0 }).collect();
            client.multi_put(&items).unwrap();
            for count in [1, 2, 70] {
                let asked: Vec<&[u8]> = keys[..count].iter().map(|key| &key[..]).collect();
                assert!(client.multi_get(&asked).unwrap().iter().zip(&asked).all(|(found, key)| found.as_ref().unwrap().1 == *key));
            }
            let mut pipeline = client.pipeline();
            pipeline.get(&keys[0]);
            assert!(matches!(&pipeline.run()[..], [Ok(Answer::Value(_))]));
        }
        assert!(client.pipeline().run().is_empty());
        assert_eq!(shared.lock().unwrap().connections, u32::from(CORES));
    });
}

#[test]
fn a_slow_core_does_not_keep_a_pipeline_from_the_others() {
    ends(|| {
        let (address, shared) = serve();
        let mut client = Client::connect(patient(&address)).unwrap();
        // More than is in flight at once, so the client must go on with one connection while the other is silent.
        let (slow, quick) = (key_of_core(0), keys_of_core(1, 3000));
        shared.lock().unwrap().core_0_waits_for = 3000;
        let mut pipeline = client.pipeline();
        pipeline.get(&slow);
        quick.iter().for_each(|key| _ = pipeline.get(key));
        let outcomes = pipeline.run();
        assert!(outcomes.len() == 3001 && outcomes.iter().all(|outcome| *outcome == Ok(Answer::Absent)));
    });
}

#[test]
fn a_pipeline_whose_connection_is_lost_is_tried_again_as_a_whole() {
    ends(|| {
        let (address, shared) = serve();
        // One by one, the pauses alone would be longer than all tries may take.
        let pause = Duration::from_millis(200);
        let config = ClientConfig { request_timeout: Duration::from_secs(15), backoff_min: pause, backoff_max: pause, ..config(&address) };
        let mut client = Client::connect(config).unwrap();
        let keys: Vec<[u8; 4]> = (0..2000u32).map(u32::to_le_bytes).collect();
        for core in 0..CORES {
            client.get(&key_of_core(core)).unwrap();
        }
        shared.lock().unwrap().close_all = true;
        let mut pipeline = client.pipeline();
        keys.iter().for_each(|key| _ = pipeline.get(key));
        assert!(pipeline.run().iter().all(|outcome| *outcome == Ok(Answer::Absent)));
    });
}

#[test]
fn a_connection_that_leads_to_another_core_serves_all_the_same() {
    ends(|| {
        let (address, shared) = serve();
        shared.lock().unwrap().handed_to = Some(0);
        let mut client = Client::connect(patient(&address)).unwrap();
        let keys: Vec<[u8; 4]> = (0..200u32).map(u32::to_le_bytes).collect();
        keys.iter().for_each(|key| _ = client.put(key, key).unwrap());
        let asked: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        assert!(client.multi_get(&asked).unwrap().iter().zip(&asked).all(|(found, key)| found.as_ref().unwrap().1 == *key));
        assert_eq!(shared.lock().unwrap().connections, u32::from(CORES), "none is opened anew for each command");
    });
}

#[test]
fn keys_of_a_node_whose_connection_is_being_opened_are_asked_of_another() {
    ends(|| {
        let servers = serve_cluster(2);
        // The second has the odd vnodes, which lie on core 1.
        servers[1].1.lock().unwrap().held_core = Some(1);
        let opening = ClientConfig { connect_timeout: Duration::from_secs(60), ..patient(&servers[0].0) };
        let mut client = Client::connect(opening).unwrap();
        let keys: Vec<[u8; 4]> = (0..200u32).map(u32::to_le_bytes).collect();
        let run = |client: &mut Client| {
            let mut pipeline = client.pipeline();
            keys.iter().for_each(|key| _ = pipeline.put(key, key));
            assert!(pipeline.run().iter().all(Result::is_ok));
        };
        (0..3).for_each(|_| run(&mut client));
        assert!(servers[0].1.lock().unwrap().misrouted > 0, "the first stood in for the second");
        servers[1].1.lock().unwrap().held_core = None;
        assert!(becomes(PATIENCE, || all_arrive_at_once(&mut client, &servers)), "the second is asked as soon as it is connected");
    });
}
