//! Strangers, old nodes, the budget of extra requests, and connections that break while they are idle.

use super::nodes::{Cluster, NODES, State};
use super::{GET, get_many, ms, put, warm};
use crate::{Answer, ClientError, ErrorCode, Routing, data};
use ringkv_wire::command::Command;

const OWN: u64 = u64::from_be_bytes([1; 8]);

fn is_refused_as_foreign<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Disconnected(why)) if why.contains("and this client to"))
}

#[test]
fn another_cluster_or_a_restored_copy_gets_no_request_unless_any_will_do() {
    for (changed_byte, takes_any) in [(15, false), (7, false), (15, true)] {
        let mut cluster = Cluster::new(if takes_any { Routing::default().with_any_cluster() } else { Routing::default() }).connected();
        cluster.states = [State::Dead; NODES];
        cluster.pass(ms(10));
        cluster.states = [State::Up; NODES];
        cluster.ids.iter_mut().for_each(|id| id[changed_byte] = 2);
        let result = cluster.ask(put()).0;
        assert!(if takes_any { result.is_ok() } else { is_refused_as_foreign(result) && cluster.log.is_empty() });
    }
}

#[test]
fn a_named_cluster_is_found_behind_a_foreign_seed() {
    let mut cluster = Cluster::new(Routing::default().with_cluster(OWN));
    cluster.ids[0] = [2; 16];
    let mut cluster = cluster.connected();
    get_many(&mut cluster, 50);
    assert!(cluster.log.iter().all(|seen| seen.node != 0));
    assert!(is_refused_as_foreign(Cluster::new(Routing::default().with_cluster(OWN + 1)).until(|router| router.status())));
}

/// Release 0.1.14 sends bits 0 to 9.
const FEATURES_OF_0_1_14: u64 = (1 << 10) - 1;

#[test]
fn a_node_before_0_1_15_is_refused_at_its_first_hello() {
    let mut cluster = Cluster::new(Routing::default());
    cluster.features = [FEATURES_OF_0_1_14; NODES];
    let message = "the node at node:1 runs a release before 0.1.15; upgrade the nodes first".to_owned();
    assert_eq!(cluster.until(|router| router.status()), Err(ClientError::Failed { code: ErrorCode::UnsupportedVersion, message }));
    assert!(cluster.router.server().is_none());
}

#[test]
fn a_node_before_0_1_15_gets_no_request_while_the_others_serve() {
    let mut cluster = Cluster::new(Routing::default());
    cluster.features[2] = FEATURES_OF_0_1_14;
    let mut cluster = cluster.connected();
    get_many(&mut cluster, 100);
    assert!((0..NODES).all(|node| cluster.log.iter().any(|seen| seen.node == node) == (node != 2)));
}

/// Submits 5,000 gets, and returns their hedges.
fn hedges_of_a_burst(cluster: &mut Cluster, meanwhile: impl FnOnce(&mut Cluster)) -> u64 {
    for tag in 0..5000_u64 {
        cluster.router.submit(cluster.now, tag, &cluster.options, Command::Get { key: &tag.to_le_bytes() });
    }
    meanwhile(cluster);
    assert!((0..5000).all(|_| cluster.until(|router| router.poll_finished()).1 == Ok(Answer::Absent)));
    cluster.router.counters().hedges
}

#[test]
#[ignore = "full tier"]
fn pauses_cost_only_the_budget_and_a_long_silence_moves_all_requests() {
    for (nodes, pause) in [(1, ms(150)), (4, ms(900))] {
        let hedges = hedges_of_a_burst(&mut warm(), |cluster| {
            cluster.states[..nodes].fill(State::Frozen);
            cluster.pass(pause);
            cluster.states = [State::Up; NODES];
        });
        assert!(hedges < 100, "{hedges}");
    }
    let mut cluster = warm();
    let began = cluster.now;
    assert!(hedges_of_a_burst(&mut cluster, |cluster| cluster.states[0] = State::Frozen) > 500);
    assert!(cluster.now.since(began) < ms(400));
}

#[test]
fn forgotten_connections_cost_one_quick_retry_and_leave_no_write_unknown() {
    for command in [GET, put(), data::call(Some(0), &["incr", "a"]), data::call(Some(0), &["blpop", "a"])] {
        let mut cluster = warm();
        cluster.pass(ms(2000));
        cluster.forget_connections();
        let (outcome, took) = cluster.ask(command);
        assert!(outcome.is_ok() && took < ms(150), "{outcome:?} after {took:?}");
    }
}

/// The router pings a node that is down to see whether it has come back.
#[test]
fn an_idle_connection_is_stale_although_a_ping_is_its_first_request() {
    let mut cluster = warm();
    cluster.pass(ms(2000));
    cluster.forget_connections();
    for link in Vec::from_iter(cluster.router.links.keys().copied()) {
        cluster.router.step(cluster.now, |router| router.ping(link));
    }
    let (outcome, took) = cluster.ask(data::call(Some(0), &["blpop", "a"]));
    assert!(outcome.is_ok() && took < ms(150), "{outcome:?} after {took:?}");
}
