//! The router against scripted nodes, in virtual time. `ringkv-sim` runs it against real nodes.

mod nodes;
mod promises;

use super::{Options, PipelineRun};
use crate::request::{self, ClientConfig, Outcome};
use crate::{Answer, ClientError, ErrorCode, Level, LevelsAsked, PutOptions, Routing, data};
use nodes::{CORES, Cluster, LEADER, NODES, State, replicas_of};
use ringkv_wire::command::Command;
use std::time::Duration;

const GET: Command<'static> = Command::Get { key: b"key" };

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn put() -> Command<'static> {
    request::put(b"key", b"value", PutOptions::default())
}

fn owner() -> usize {
    replicas_of(b"key")[0]
}

fn get_many(cluster: &mut Cluster, count: u32) -> Vec<Duration> {
    let mut get = |key: &[u8]| {
        let (outcome, took) = cluster.ask(Command::Get { key });
        assert_eq!(outcome, Ok(Answer::Absent));
        took
    };
    (0..count).map(|number| get(format!("key {number}").as_bytes())).collect()
}

/// A cluster with all connections open.
fn warm() -> Cluster {
    let mut cluster = Cluster::new(Routing::default()).connected();
    get_many(&mut cluster, 300);
    cluster.log.clear();
    cluster
}

fn pipeline(cluster: &mut Cluster, lines: &[&str]) -> Vec<Outcome> {
    let words: Vec<Vec<&str>> = lines.iter().map(|line| line.split(' ').collect()).collect();
    let commands = words.iter().map(|words| data::call(Some(0), words)).collect();
    let mut run = PipelineRun::new(&mut cluster.router, cluster.now, 0, cluster.options, commands);
    while !run.is_done() {
        run.feed(&mut cluster.router, cluster.now);
        let (tag, outcome) = cluster.until(|router| router.poll_finished());
        run.take(tag, outcome);
    }
    assert!(cluster.router.lanes.is_empty());
    run.into_results()
}

#[test]
fn the_first_requests_already_reach_their_node_and_core() {
    let counters = warm().router.counters();
    assert_eq!((counters.hops, counters.hedges, counters.retries), (0, 0, 0));
    assert_eq!(counters.connects, NODES as u64 * u64::from(CORES));
}

#[test]
fn a_failed_node_delays_few_reads_and_serves_again_when_it_is_back() {
    for (is_warm, state) in [(false, State::Frozen), (true, State::Frozen), (false, State::Dead), (true, State::Dead)] {
        for node in 0..NODES {
            let mut cluster = Cluster::new(Routing::default()).connected();
            get_many(&mut cluster, if is_warm { 100 } else { 0 });
            cluster.states[node] = state;
            let times = get_many(&mut cluster, 100);
            assert!(times.iter().all(|took| *took < ms(60)), "{times:?}");
            assert!(times.iter().filter(|took| **took > ms(3)).count() <= usize::from(CORES), "{times:?}");
            cluster.states[node] = State::Up;
            cluster.pass(ms(3000));
            cluster.log.clear();
            get_many(&mut cluster, 100);
            assert!(cluster.log.iter().any(|seen| seen.node == node));
        }
    }
}

#[test]
fn a_frozen_seed_does_not_hold_up_the_next_and_dead_seeds_end_the_connect() {
    let mut cluster = Cluster::new(Routing::default());
    cluster.states[0] = State::Frozen;
    assert!(cluster.connected().now.0 < 110_000_000);
    for states in [[State::Dead; 2], [State::Frozen; 2], [State::Dead, State::Frozen]] {
        let mut cluster = Cluster::new(Routing::default());
        cluster.states[..2].copy_from_slice(&states);
        assert!(matches!(cluster.until(|router| router.status()), Err(ClientError::Disconnected(_))));
        assert_eq!(cluster.dials, 6);
    }
}

#[test]
fn a_cluster_that_is_gone_is_dialed_seldom_and_found_again_through_any_node() {
    for state in [State::Dead, State::Frozen] {
        let mut cluster = warm();
        cluster.states = [state; NODES];
        assert!(cluster.ask(GET).0.is_err_and(|error| error.is_harmless()));
        assert!(cluster.dials < 150, "{} dials", cluster.dials);
        cluster.states[(2..NODES).find(|node| !replicas_of(b"key").contains(node)).unwrap()] = State::Up;
        assert_eq!(cluster.ask(GET).0, Ok(Answer::Absent));
    }
}

#[test]
fn concurrent_reads_share_a_send_unless_one_replica_answers_alone() {
    let sends_of = |level, keys: &[String]| {
        let mut cluster = warm();
        cluster.options.levels = LevelsAsked::both(level);
        for (key, tag) in keys.iter().zip(0..) {
            cluster.router.submit(cluster.now, tag, &cluster.options, Command::Get { key: key.as_bytes() });
        }
        let sends = cluster.router.links.values().filter(|link| !link.outbox.unsent().is_empty()).count();
        assert!(keys.iter().all(|_| cluster.until(|router| router.poll_finished()).1 == Ok(Answer::Absent)));
        sends
    };
    let keys = Vec::from_iter((0..24).map(|number| format!("key {number}")));
    assert!(sends_of(Level::Quorum, &keys) < sends_of(Level::One, &keys));
}

#[test]
fn hedges_stay_within_their_budget() {
    let mut cluster = warm();
    cluster.slow_one_in = 20;
    get_many(&mut cluster, 3000);
    assert!((20..=35).contains(&cluster.router.counters().hedges), "{:?}", cluster.router.counters());
}

#[test]
fn a_slow_replica_is_avoided_unless_most_are_slow() {
    let (mut cluster, [first, second, _]) = (warm(), replicas_of(b"key"));
    for (slow, chosen) in [(first, second), (second, first)] {
        cluster.router.topology.note_slow(slow as u64 + 1, cluster.now);
        assert_eq!((cluster.ask(GET).0, cluster.log.pop().unwrap().node), (Ok(Answer::Absent), chosen));
    }
}

#[test]
fn slowness_of_more_than_a_rack_is_load_and_leaves_the_routes_even() {
    let mut cluster = warm();
    let mut avoided_after = |pause, slow: &[u64]| {
        cluster.pass(pause);
        slow.iter().for_each(|node| cluster.router.topology.note_slow(*node, cluster.now));
        cluster.router.topology.nodes.values().filter(|node| node.health.is_avoided(cluster.now)).count()
    };
    assert_eq!(avoided_after(ms(0), &[1, 4]), 2);
    assert_eq!(avoided_after(ms(0), &[2, 3]), 0);
    assert_eq!(avoided_after(ms(600), &[1, 4]), 0);
    assert_eq!(avoided_after(ms(2600), &[1, 4]), 2, "the others have recovered");
}

#[test]
fn a_distant_cluster_is_not_taken_for_a_silent_one() {
    let mut cluster = Cluster::new(Routing::default());
    cluster.round_trip = ms(150);
    let mut cluster = cluster.connected();
    get_many(&mut cluster, 500);
    assert!(cluster.router.counters().hedges <= 10 && cluster.router.counters().hops <= 5, "{:?}", cluster.router.counters());
}

#[test]
fn reads_at_one_stay_in_the_rack_while_it_answers() {
    let mut cluster = Cluster::new(Routing::default().with_rack("rack2")).connected();
    cluster.options.levels = LevelsAsked::both(Level::One);
    get_many(&mut cluster, 100);
    pipeline(&mut cluster, &["get a", "get b", "get c"]);
    assert!(cluster.log.drain(..).all(|seen| seen.node % 3 == 2));
    pipeline(&mut cluster, &["incr a", "get a"]);
    assert!(cluster.log.iter().all(|seen| seen.node == LEADER), "a pipeline reads its own writes");
    (cluster.states[2], cluster.states[5]) = (State::Frozen, State::Dead);
    assert!(get_many(&mut cluster, 100).iter().all(|took| *took < ms(60)));
}

#[test]
fn all_tries_of_a_write_have_one_version_or_one_call_id() {
    for state in [State::Frozen, State::Dead] {
        for (name, write) in [("put", put()), ("incr a", data::call(Some(0), &["incr", "a"]))] {
            let mut cluster = warm();
            cluster.fails_at = Some((name, state));
            let (outcome, took) = cluster.ask(write);
            assert!(outcome.is_ok() && took < ms(100), "{outcome:?} after {took:?}");
            let tries: Vec<_> = cluster.log.iter().filter(|seen| seen.name == name).collect();
            assert!(matches!(tries[..], [a, b] if a.node != b.node && a.guard.is_some() && a.guard == b.guard), "{tries:?}");
        }
    }
}

#[test]
fn a_write_without_a_guard_is_sent_once() {
    for state in [State::Frozen, State::Dead] {
        for (name, write) in [("put", put()), ("blpop a", data::call(Some(0), &["blpop", "a"]))] {
            let mut cluster = Cluster::new(Routing::default().with_stamps(false)).connected();
            get_many(&mut cluster, 300);
            cluster.log.clear();
            cluster.fails_at = Some((name, state));
            assert_eq!((cluster.ask(write).0, cluster.log.len()), (Err(ClientError::Unknown { version: None }), 1));
        }
    }
}

#[test]
fn a_refusal_does_not_settle_a_try_that_may_have_arrived() {
    for state in [State::Frozen, State::Dead] {
        let mut cluster = warm();
        (cluster.fails_at, cluster.refuses) = (Some(("put", state)), ("put", 100));
        assert!(matches!(cluster.ask(put()).0, Err(ClientError::Unknown { version: Some(_) })));
        assert!(cluster.log.len() <= 5, "{:?}", cluster.log);
    }
}

#[test]
fn overload_backs_off_and_is_reported_in_the_end() {
    let mut cluster = warm();
    cluster.refuses = ("get", 5);
    let (outcome, took) = cluster.ask(GET);
    assert!(matches!(outcome, Err(ClientError::Failed { code: ErrorCode::Overloaded, .. })) && took >= ms(30));
    assert_eq!((cluster.ask(GET).0, cluster.router.counters().backoffs), (Ok(Answer::Absent), 4));
}

#[test]
fn a_put_passes_a_node_whose_disk_is_full() {
    let mut cluster = warm();
    cluster.full = vec![owner()];
    assert!(matches!(cluster.ask(put()).0, Ok(Answer::Done(_))));
    cluster.full = (0..NODES).collect();
    assert!(matches!(cluster.ask(put()).0, Err(ClientError::Failed { code: ErrorCode::DiskFull, .. })));
}

#[test]
fn a_deadline_covers_all_tries() {
    let mut cluster = warm();
    cluster.options.deadline = Some(Duration::MAX);
    assert_eq!(cluster.ask(GET).0, Ok(Answer::Absent));
    cluster.states = [State::Frozen; NODES];
    for deadline in [ms(0), ms(3), ms(200)] {
        cluster.options.deadline = Some(deadline);
        let (outcome, took) = cluster.ask(GET);
        assert!(outcome == Err(ClientError::TimedOut) && (deadline..deadline + ms(2)).contains(&took), "{outcome:?} after {took:?}");
    }
}

#[test]
fn dependent_calls_are_repeated_in_their_order() {
    for state in [State::Frozen, State::Dead] {
        let mut cluster = warm();
        cluster.fails_at = Some(("incr a 1", state));
        let lines = ["incr a 1", "incr a 2", "get a", "incr a 3", "dbsize", "incr b"];
        assert!(pipeline(&mut cluster, &lines).iter().all(Result::is_ok));
        assert_eq!(cluster.log.iter().filter(|seen| seen.node != LEADER).map(|seen| &seen.name).collect::<Vec<_>>(), lines);
    }
}

#[test]
fn a_refused_call_is_not_retried_behind_a_later_one_of_its_key() {
    for (second, is_retried) in [("incr a 2", false), ("incr b", true)] {
        let mut cluster = warm();
        cluster.refuses = ("incr a 1", 1);
        let results = pipeline(&mut cluster, &["incr a 1", second]);
        assert_eq!((results[0].is_ok(), results[1].is_ok()), (is_retried, true));
    }
}

#[test]
fn a_cancelled_operation_leaves_nothing_behind() {
    let mut cluster = warm();
    cluster.states[owner()] = State::Frozen;
    let tickets: Vec<_> = (0..2000).map(|_| cluster.router.submit(cluster.now, 0, &Options::default(), GET)).collect();
    cluster.router.cancel(cluster.now, tickets);
    cluster.pass(ms(20_000));
    let router = &mut cluster.router;
    assert_eq!((router.poll_finished(), router.bytes, router.next_timeout()), (None, 0, None));
    assert!(router.links.values().all(|link| link.flights.is_empty() && link.queue.is_empty()));
}

#[test]
fn an_inconsistent_hello_leaves_only_its_sender() {
    let sound = warm().router.server().unwrap().clone();
    let changes: [fn(&mut crate::ServerInfo); 4] =
        [|it| it.owners[0] = 9, |it| _ = it.owners.pop(), |it| it.node_id = 9, |it| it.nodes[1].cores = 0];
    for change in changes {
        let (mut topology, mut told) = (super::Topology::new(&ClientConfig::default(), None), sound.clone());
        change(&mut told);
        topology.take_hello(told);
        assert!((0..sound.vnodes).all(|vnode| topology.seats(topology.vnode_target(1, vnode, None))[0].node == topology.home));
    }
}

#[test]
#[ignore = "full tier"]
fn under_random_faults_each_operation_ends_once_and_no_write_gets_two_guards() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(Routing::default()).connected();
        cluster.chaos = Some(ringkv_base::prng::Prng::new(seed));
        for round in 0..20 {
            let names = ["incr", "incr", "get", "blpop", "incr"];
            let lines: Vec<String> = (0..10).map(|at| format!("{} {} {round}.{at}", names[at % 5], at % (1 + round % 10))).collect();
            let results = pipeline(&mut cluster, &lines.iter().map(String::as_str).collect::<Vec<_>>());
            for (line, result) in lines.iter().zip(results).filter(|(line, _)| !line.starts_with("get")) {
                let runs: Vec<_> = cluster.log.iter().filter(|seen| seen.name == *line && !seen.is_refused).collect();
                assert!(runs.windows(2).all(|pair| pair[0].guard.is_some() && pair[0].guard == pair[1].guard), "seed {seed}: {runs:?}");
                assert!(runs.is_empty() || matches!(result, Ok(_) | Err(ClientError::Unknown { .. })), "seed {seed}: {result:?}");
            }
            cluster.log.clear();
            drop([cluster.ask(put()), cluster.ask(GET), cluster.ask(Command::Info)]);
        }
        (cluster.chaos, cluster.states) = (None, [State::Up; NODES]);
        cluster.pass(ms(20_000));
        assert_eq!((cluster.router.poll_finished(), cluster.router.bytes), (None, 0));
        get_many(&mut cluster, 50);
    }
}

#[test]
fn a_node_is_not_avoided_because_its_stamp_came_second() {
    let mut cluster = warm();
    cluster.slow_one_in = 1;
    assert!(cluster.ask(put()).0.is_ok());
    assert_eq!(cluster.router.counters().hedges, 1);
    assert!(cluster.router.topology.nodes.values().all(|node| !node.is_suspect(cluster.now)));
}

#[test]
fn the_tickets_of_a_past_burst_cancel_no_later_operation() {
    let mut cluster = warm();
    let (router, now) = (&mut cluster.router, cluster.now);
    let mut burst: Vec<_> = (0..5000).map(|tag| router.submit(now, tag, &cluster.options, GET)).collect();
    burst.remove(7);
    router.cancel(now, burst.clone());
    router.operations.trim();
    router.submit(now, 5000, &cluster.options, GET);
    router.cancel(now, burst);
    assert_eq!(router.operations.iter_mut().map(|(ticket, _)| ticket.1).collect::<Vec<_>>(), [0, 7]);
    let (tag, node, outcome) = cluster.until(|router| router.poll_finished_with_node());
    assert_eq!((tag, node, outcome), (7, Some(owner() as u64 + 1), Ok(Answer::Absent)));
}
