//! The generator against several servers over one store: what it does when one of them dies, comes back, or falls silent.

use crate::server::{Fault, Server, Store};
use clap::Parser;
use loadgen::options::Options;
use loadgen::report::Report;
use loadgen::run::{exit_code, run};

const LOAD: &str = "--level quorum --keys 300 --conns 6 --mix get=50,put=45,del=5 --check";

/// Three servers, the second with this fault.
fn three(fault: Fault) -> Vec<Server> {
    let store = Store::default();
    let start = |fault| Server::start_on("127.0.0.1:0".parse().unwrap(), fault, 2, store.clone());
    vec![start(Fault::None), start(fault), start(Fault::None)]
}

fn load(servers: &[Server], flags: &str) -> Report {
    let addresses: Vec<String> = servers.iter().map(|server| server.address.to_string()).collect();
    let target = &format!("ringkv://{}", addresses.join(","));
    let line = ["loadgen", "--target", target, "--quiet", "--seed", "1", "--unobserved"]
        .into_iter()
        .chain(LOAD.split(' '))
        .chain(flags.split_whitespace());
    run(Options::try_parse_from(line).unwrap(), &mut |_| {}).unwrap()
}

fn check(report: &Report) {
    let tally = &report.tally;
    assert_eq!((tally.wrong, tally.lost, exit_code(report)), (0, 0, 0), "{}", report.table());
    let slots = &tally.availability.slots;
    let (answered, errors) = slots.iter().fold((0, 0), |sum, slot| (sum.0 + slot.answered, sum.1 + slot.errors.values().sum::<u64>()));
    assert_eq!((answered, errors), (tally.answers, tally.errors.values().sum()), "every answer is in a slot\n{}", report.table());
}

#[test]
fn connections_are_spread_over_all_nodes() {
    let servers = three(Fault::None);
    for flags in ["--rate 2000", "--closed", "--closed --preload --cores 0,1"] {
        let report = load(&servers, &format!("{flags} --requests 1000 --patience 1h"));
        check(&report);
        assert!(report.tally.errors.is_empty() && report.tally.reconnects == 0, "{flags}:\n{}", report.table());
        assert!(servers.iter().all(|server| server.requests() > 50), "{flags}: a node was not asked");
    }
    let json = load(&servers, "--fill --patience 1h").json();
    assert!(json.contains("\"unknown\": 0") && json.contains("\"availability\": {\"slot_ms\": 100, \"slots\": [{"), "{json}");
}

#[test]
fn one_address_leads_to_all_nodes_and_the_run_outlives_it() {
    let servers = three(Fault::DiesAt(1000));
    servers.iter().for_each(|server| server.join(&servers));
    let report = load(&servers[1..2], "--closed --requests 9000 --verify");
    check(&report);
    assert_eq!((report.server_cores, report.conns, report.is_cluster), (6, 6, true));
    assert!(report.tally.answers >= 9000 - 2 * 6, "{}", report.table());
    assert!(servers.iter().all(|server| server.requests() > 0));
    assert!(servers.iter().all(|server| report.tally.nodes.contains_key(&server.address.to_string())) && report.tally.disconnects > 0);
    assert_eq!(report.tally.nodes.values().map(|node| node.requests()).sum::<u64>(), 9000);
}

#[test]
fn a_run_goes_on_at_the_others_when_a_node_dies() {
    for mode in ["--rate 2000 --pipeline 4", "--closed"] {
        let report = load(&three(Fault::DiesAt(2)), &format!("{mode} --requests 2000 --patience 1h"));
        check(&report);
        let tally = &report.tally;
        assert_eq!(tally.errors.values().sum::<u64>(), tally.unknown, "{}", report.table());
        // Reads are repeated. These servers give no versions in advance, so the writes in flight are not.
        assert!(tally.answers >= 2000 - 2 * 4, "{mode}:\n{}", report.table());
    }
}

#[test]
fn a_node_that_falls_silent_is_given_up_and_its_writes_are_unknown() {
    let servers = three(Fault::FallsSilentAt(200));
    let report = load(&servers, "--rate 2000 --requests 4000 --patience 300ms");
    check(&report);
    let tally = &report.tally;
    assert!(tally.retries > 0 && tally.unknown > 0 && tally.unknown == tally.errors["unknown outcome"], "{}", report.table());
    let troubles = tally.availability.troubles();
    let longest = tally.availability.slots.iter().map(|slot| slot.longest_ns).max().unwrap();
    assert!(!troubles.is_empty() && longest >= 250_000_000, "{}", report.table());
    assert!(report.table().contains("\ntrouble   "), "{}", report.table());
    assert_eq!(tally.answers + tally.errors.values().sum::<u64>(), 4000, "the others take the rest\n{}", report.table());
}
