//! Strangers, the budget of extra requests, and connections that break while they are idle.

use super::nodes::{Cluster, NODES, State};
use super::{GET, get_many, ms, put, warm};
use crate::{Answer, ClientError, Routing, data};
use ringkv_wire::command::Command;

const OWN: u64 = u64::from_be_bytes([1; 8]);

fn is_refused_as_foreign<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Disconnected(why)) if why.contains("and this client to"))
}

#[test]
fn another_cluster_or_a_restored_copy_gets_no_request_unless_any_will_do() {
    for (changed_byte, takes_any) in [(15, false), (7, false), (15, true)] {
        let mut cluster =
            Cluster::new(true, if takes_any { Routing::default().with_any_cluster() } else { Routing::default() }).connected();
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
    let mut cluster = Cluster::new(true, Routing::default().with_cluster(OWN));
    cluster.ids[0] = [2; 16];
    let mut cluster = cluster.connected();
    get_many(&mut cluster, 50);
    assert!(cluster.log.iter().all(|seen| seen.node != 0));
    assert!(is_refused_as_foreign(Cluster::new(true, Routing::default().with_cluster(OWN + 1)).until(|router| router.status())));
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
        let hedges = hedges_of_a_burst(&mut warm(true), |cluster| {
            cluster.states[..nodes].fill(State::Frozen);
            cluster.pass(pause);
            cluster.states = [State::Up; NODES];
        });
        assert!(hedges < 100, "{hedges}");
    }
    let mut cluster = warm(true);
    let began = cluster.now;
    assert!(hedges_of_a_burst(&mut cluster, |cluster| cluster.states[0] = State::Frozen) > 500);
    assert!(cluster.now.since(began) < ms(400));
}

#[test]
fn forgotten_connections_cost_one_quick_retry_and_leave_no_write_unknown() {
    for command in [GET, put(), data::call(Some(0), &["incr", "a"]), data::call(Some(0), &["blpop", "a"])] {
        let mut cluster = warm(true);
        cluster.pass(ms(2000));
        cluster.forget_connections();
        let (outcome, took) = cluster.ask(command);
        assert!(outcome.is_ok() && took < ms(150), "{outcome:?} after {took:?}");
    }
}

/// The router pings a node that is down to see whether it has come back.
#[test]
fn an_idle_connection_is_stale_although_a_ping_is_its_first_request() {
    let mut cluster = warm(true);
    cluster.pass(ms(2000));
    cluster.forget_connections();
    for link in Vec::from_iter(cluster.router.links.keys().copied()) {
        cluster.router.step(cluster.now, |router| router.ping(link));
    }
    let (outcome, took) = cluster.ask(data::call(Some(0), &["blpop", "a"]));
    assert!(outcome.is_ok() && took < ms(150), "{outcome:?} after {took:?}");
}
