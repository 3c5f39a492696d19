//! What nodes offer native clients of databases and strict namespaces: routes, order, levels, deadlines and call ids.

use super::directed::{Directed, keys};
use super::native::{Native, Target};
use ringkv_base::prng::Prng;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{Level, LevelsAsked};
use ringkv_wire::routes::{Partition, Routes, Seat};
use std::time::Duration;

const SPREAD: [Target; 2] = [Target::Database(0), Target::Strict];
const TARGETS: [Target; 3] = [Target::Database(0), Target::Strict, Target::Database(1)];

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn cluster_of(nodes: usize, cores: u16) -> (Directed, Routes) {
    let cluster = Directed::new(nodes, cores).with_spread_database();
    let routes = routes_of(&cluster);
    (cluster, routes)
}

fn routes_of(cluster: &Directed) -> Routes {
    Native::open(cluster, Seat::default()).routes()
}

fn follower_of(partition: &Partition) -> Seat {
    *partition.replicas.iter().find(|seat| Some(**seat) != partition.leader).unwrap()
}

fn new_id(cluster: &Directed, partition: &Partition) -> CallId {
    let world = &cluster.run.world;
    CallId { slot: world.random_u64().into(), sequence: 1, partition: partition.id, issued_ms: world.wall_ms(cluster.machine(0)) }
}

#[test]
#[ignore = "full tier"]
fn routes_lead_to_the_core_that_serves_a_key_and_all_replicas_show_a_write_at_all() {
    let (cluster, routes) = cluster_of(4, 2);
    assert!(routes.takes_call_ids && routes.replicas(1, 0).len() == 3);
    for (target, key) in TARGETS.into_iter().flat_map(|target| keys().into_iter().take(8).map(move |key| (target, key))) {
        let (partition, get) = (target.partition(&routes, &key), format!("get {key}"));
        let mut replicas = Vec::from_iter(partition.replicas.iter().map(|seat| Native::open(&cluster, *seat)));
        let leader = partition.leader.unwrap();
        let mut writer = Native::open(&cluster, leader);
        writer.levels.write = Some(Level::All);
        assert!(!writer.call(target, &format!("set {key} 0")).is_forwarded);
        // In the job of a partition, as part of a command at another one, and in a session.
        for (line, value) in [(format!("incr {key}"), "1"), (format!("mset a 2 {key} 2"), "2"), (format!("copy a {key} replace"), "2")] {
            assert!(["1", "OK"].contains(&&*writer.call(target, &line).text));
            for replica in &mut replicas {
                replica.levels.read = Some(Level::One);
                let heard = replica.call(target, &get);
                assert_eq!((&*heard.text, heard.is_forwarded), (value, false), "{target:?} {line}");
            }
        }
        for wrong in [follower_of(partition), Seat { core: 1 - leader.core, ..leader }] {
            assert!(Native::open(&cluster, wrong).call(target, &get).is_forwarded);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn a_frozen_follower_holds_up_only_writes_at_all_and_a_frozen_leader_no_read_at_one() {
    let (cluster, _) = cluster_of(3, 1);
    let world = &cluster.run.world;
    for target in TARGETS {
        let partition = target.partition(&routes_of(&cluster), "k").clone();
        let [mut leader, mut follower] = [partition.leader.unwrap(), follower_of(&partition)].map(|seat| Native::open(&cluster, seat));
        let began = world.now();
        world.freeze(cluster.machine(follower_of(&partition).node.into()), ms(250));
        let numbers = [(Level::All, 100), (Level::All, 0), (Level::Quorum, 0), (Level::Exactly(4), 0)].map(|(level, deadline_ms)| {
            (leader.levels, leader.deadline_ms) = (LevelsAsked::both(level), deadline_ms);
            leader.queue_call(target, "incr k", None)
        });
        let [short, long, quorum, four] = numbers.map(|number| leader.answer(number));
        assert!(short.text.starts_with("Unknown") && short.at.since(began) < ms(150), "{short:?}");
        assert!(long.text == "2" && long.at.since(began) >= ms(250), "{long:?}");
        assert!(quorum.text == "3" && quorum.at < short.at && four.text.starts_with("Unavailable"), "{quorum:?} {four:?}");
        cluster.pass(1);

        let began = world.now();
        world.freeze(cluster.machine(partition.leader.unwrap().node.into()), ms(250));
        follower.levels.read = Some(Level::One);
        assert_eq!(follower.call(target, "get k").text, "3");
        follower.levels.read = None;
        let patient = follower.queue_call(target, "get k", None);
        follower.deadline_ms = 50;
        for number in ["get k", "dbsize", "incr k"].map(|line| follower.queue_call(target, line, None)) {
            let heard = follower.answer(number);
            assert!(heard.text.contains(": ") && heard.at.since(began) < ms(100), "{heard:?}");
        }
        assert_eq!(follower.answer(patient).text, "3");
        cluster.pass(2);
    }
}

#[test]
#[ignore = "full tier"]
fn calls_for_a_partition_that_is_down_hold_up_no_others() {
    let (mut cluster, routes) = cluster_of(5, 1);
    let lost = routes.partitions.last().unwrap().replicas.clone();
    lost[..2].iter().for_each(|seat| cluster.kill(seat.node.into()));
    cluster.pass(4);
    let is_down = |partition: &Partition| lost[..2].iter().all(|seat| partition.replicas.contains(seat));
    let mut client = Native::open(&cluster, lost[2]);
    for target in SPREAD {
        let (down, mut well) = (target.keys(&routes, is_down).next().unwrap(), target.keys(&routes, |partition| !is_down(partition)));
        let other = well.next().unwrap();
        let lines = [format!("get {down}"), format!("incr {down}"), format!("blpop {down} 1"), format!("mget {other} {down}")];
        let (failing, began) = (lines.map(|line| client.queue_call(target, &line, None)), cluster.run.world.now());
        for number in Vec::from_iter(well.take(40).map(|key| client.queue_call(target, &format!("incr {key}"), None))) {
            let heard = client.answer(number);
            assert!(heard.text == "1" && heard.at.since(began) < ms(100), "{heard:?}");
        }
        for heard in failing.map(|number| client.answer(number)) {
            assert!(heard.text.contains("CLUSTERDOWN") || heard.text.starts_with("Unavailable"), "{heard:?}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn pipelined_calls_on_one_key_keep_their_order_also_while_keys_move() {
    let (cluster, _) = cluster_of(3, 1);
    let (mut client, mut prng) = (Native::open(&cluster, Seat::default()), Prng::new(1));
    for target in TARGETS {
        let (mut model, mut expected) = ([0; 6], Vec::new());
        for round in 0..400 {
            let (a, b) = (prng.below(3) as usize, 3 + prng.below(3) as usize);
            let mut add = |key: usize| {
                model[key] += 1;
                model[key]
            };
            let (line, text) = match prng.below(20) {
                0 => {
                    model = [0; 6];
                    ("flushdb".to_owned(), "OK".to_owned())
                }
                1 => (
                    format!("multi 2 incr k{a} 1 dbsize 1 ping"),
                    format!("{} {} PONG", add(a), model.iter().filter(|it| **it > 0).count()),
                ),
                2..=6 => (format!("multi 2 incr k{b} 2 incr k{a}"), format!("{} {}", add(b), add(a))),
                7..=12 => (format!("incr k{a}"), add(a).to_string()),
                _ => (format!("incr k{b}"), add(b).to_string()),
            };
            expected.push((client.queue_call(target, &line, None), text));
            if round == 100 && target == Target::Database(1) {
                let mut operator = Native::open(&cluster, Seat::default());
                operator.queue_call(target, "database spread 1", None);
                operator.flush();
            }
            if round % 20 == 0 {
                client.flush();
                cluster.run.world.run_for(ms(20));
            }
        }
        for (number, text) in expected {
            assert_eq!(client.answer(number).text, text, "{target:?} {number}");
        }
    }
    cluster.await_that("the routes show the move", |cluster| !routes_of(cluster).databases[1].is_plain());
}

/// The leader freezes before it reads the calls, while it commits them, or after it has answered.
#[test]
#[ignore = "full tier"]
fn a_write_that_is_repeated_at_another_node_counts_once_and_is_served_within_1500_ms() {
    let cluster = Directed::new(3, 1).with_spread_database();
    let world = &cluster.run.world;
    for (round, delay_us) in [0, 0, 0, 150, 400, 800, 1_500, 3_000, 50_000].into_iter().enumerate() {
        let (target, key) = (TARGETS[round % 3], format!("{{{round}}}"));
        let partition = target.partition(&routes_of(&cluster), &key).clone();
        let [mut first, mut second] = [partition.leader.unwrap(), follower_of(&partition)].map(|seat| Native::open(&cluster, seat));
        let calls = [
            (format!("incr {key}"), "1"),
            (format!("lpop {key}list"), "nil"),
            (format!("multi 2 incr {key} 2 incr other{round}"), "2 1"),
            (format!("multi 2 incr {key} 1 ping"), "3 PONG"),
            (format!("set {key}value old"), "OK"),
        ]
        .map(|(line, text)| (line, text, new_id(&cluster, &partition)));
        let early = calls.each_ref().map(|(line, _, id)| first.queue_call(target, line, Some(*id)));
        first.flush();
        world.run_for(Duration::from_micros(delay_us));
        let began = world.now();
        world.freeze(cluster.machine(partition.leader.unwrap().node.into()), ms(2_500));
        world.run_for(ms(250));
        for (number, text) in calls.each_ref().map(|(line, text, id)| (second.queue_call(target, line, Some(*id)), *text)) {
            assert_eq!(second.answer(number).text, text, "round {round}");
        }
        assert!(world.now().since(began) <= ms(1_500), "round {round}: {:?}", world.now().since(began));
        let later = second.queue_call(target, &format!("set {key}value new"), Some(CallId { sequence: 2, ..calls[4].2 }));
        assert_eq!([second.answer(later).text, second.call(target, &format!("rpush {key}list x")).text], ["OK", "1"]);
        early.into_iter().for_each(|number| drop(first.answer(number)));
        cluster.pass(4);
        assert_eq!(second.call(target, &format!("multi 4 mget {key} other{round} {key}value 2 llen {key}list")).text, "3 1 new 1");
    }
}

#[test]
#[ignore = "full tier"]
fn copies_of_a_call_run_once_side_by_side_after_a_move_and_after_a_restart() {
    let ((mut cluster, routes), target) = (cluster_of(3, 1), Target::Database(1));
    let calls = Vec::from_iter((0..200).map(|at| (format!("incr k{}", at % 20), new_id(&cluster, target.partition(&routes, "k")))));
    let repeat = |cluster: &Directed| {
        let mut clients = [0, 1, 2].map(|node| Native::open(cluster, Seat { node, core: 0 }));
        let numbers = clients.each_mut().map(|it| Vec::from_iter(calls.iter().map(|(line, id)| it.queue_call(target, line, Some(*id)))));
        clients.iter_mut().for_each(Native::flush);
        for (client, numbers) in clients.iter_mut().zip(numbers) {
            for (at, number) in numbers.into_iter().enumerate() {
                assert_eq!(client.answer(number).text, (at / 20 + 1).to_string());
            }
        }
    };
    repeat(&cluster);
    Native::open(&cluster, Seat::default()).call(target, "database spread 1");
    cluster.pass(2);
    repeat(&cluster);
    assert_eq!(Native::open(&cluster, Seat::default()).call(target, "debug reload").text, "OK");
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run.start(node));
    cluster.pass(5);
    repeat(&cluster);
    let (mut client, id) = (Native::open(&cluster, Seat::default()), CallId { sequence: 9, ..calls[0].1 });
    for (line, id, code) in [
        ("incr k0", CallId { issued_ms: 0, ..id }, "Unknown"),
        ("incr k0", CallId { partition: 60_000, ..id }, "Overloaded"),
        ("blpop k 0", id, "BadRequest"),
    ] {
        let number = client.queue_call(target, line, Some(id));
        assert!(client.answer(number).text.starts_with(code), "{code}");
    }
    assert_eq!(client.call(target, "mget k0 k19").text, "10 10");
}

#[test]
#[ignore = "full tier"]
fn late_readers_of_large_replies_stay_within_the_account_and_delay_nobody() {
    const VALUE_BYTES: usize = 400_000;
    let (cluster, _) = cluster_of(3, 1);
    let (world, mut other) = (&cluster.run.world, Native::open(&cluster, Seat::default()));
    for target in SPREAD {
        assert_eq!(other.call(target, &format!("set page {}", "v".repeat(VALUE_BYTES))).text, "OK");
    }
    let mut readers = Vec::from_iter((0..120).map(|_| Native::open(&cluster, Seat::default())));
    for (at, reader) in readers.iter_mut().enumerate() {
        reader.deaf_until.set(world.now().plus(ms(2_000)));
        reader.levels.read = (at % 3 == 0).then_some(Level::One);
        reader.queue_call(SPREAD[at % 2], if at % 3 == 2 { "multi 2 incr {page}runs 2 get page" } else { "get page" }, None);
        reader.flush();
    }
    cluster.pass(1);
    for (target, began) in SPREAD.map(|target| (target, world.now())) {
        assert!(other.call(target, "incr {page}other").at.since(began) < ms(100));
    }
    assert!(readers.iter_mut().all(|reader| reader.answer(2).text.len() >= VALUE_BYTES));
    assert_eq!(SPREAD.map(|target| other.call(target, "get {page}runs").text), ["20", "20"]);
    cluster.pass(1);
    assert!(cluster.run.figure(0, "account_peak_bytes") <= cluster.run.figure(0, "account_limit_bytes") + 4 * VALUE_BYTES as u64);
    assert_eq!(cluster.total("account_held_bytes"), 0);
}
