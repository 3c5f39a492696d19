//! A large transaction waits for its EXEC on the disk (rule B7). The nodes here spool from 4 MiB on.

use super::directed::Directed;
use crate::databases::{Talk, lines};
use std::path::Path;
use std::rc::Rc;

const VALUES: usize = 14;
const BYTES: u64 = VALUES as u64 * 400_000;

/// Some are longer than a piece of the spool, and some shorter.
fn value(number: usize) -> String {
    format!("{number:02}").repeat(if number.is_multiple_of(2) { 350_000 } else { 50_000 })
}

fn ask(cluster: &Directed, talk: &Rc<Talk>, commands: Vec<Vec<String>>) -> Vec<Vec<String>> {
    let talk = talk.clone();
    cluster.finish(60, &cluster.spawn(async move |_| talk.ask(&commands).await)).expect("it stays connected")
}

fn connect(cluster: &Directed) -> Rc<Talk> {
    cluster.finish(1, &cluster.connect(0, async |talk, _| Some(Rc::new(talk)))).unwrap()
}

/// Its first commands are those that the queue treats in a way of their own.
fn transaction() -> Vec<Vec<String>> {
    let first = ["multi", "rpush list a b", "blmpop 9 1 list left", "eval return(redis.call('llen',KEYS[1])) 1 list", "echo own"];
    let sets = (0..VALUES).map(|number| vec!["set".to_owned(), format!("key{number}"), value(number)]);
    lines(&first).into_iter().chain(sets).chain(lines(&["echo last"])).collect()
}

fn begin(cluster: &Directed) -> Rc<Talk> {
    let talk = connect(cluster);
    assert_eq!(ask(cluster, &talk, transaction())[1..], [["+QUEUED"]; VALUES + 5]);
    cluster.pass(1);
    talk
}

fn assert_runs(cluster: &Directed, talk: &Rc<Talk>) {
    let replies = ask(cluster, talk, lines(&["exec"])).concat();
    assert_eq!(replies, [&[":2", "list", "a", ":1", "own"][..], &["+OK"; VALUES], &["last"]].concat());
    for number in 0..VALUES {
        assert!(ask(cluster, talk, lines(&[&format!("get key{number}")])) == [[value(number)]], "value {number}");
    }
    assert_nothing_is_left(cluster);
}

fn files(cluster: &Directed) -> Vec<String> {
    cluster.run.world.tree(cluster.machine(0)).into_keys().filter(|path| path.contains("/spool-")).collect()
}

fn assert_nothing_is_left(cluster: &Directed) {
    cluster.pass(1);
    assert_eq!((cluster.total("spooled_bytes"), cluster.total("account_held_bytes"), files(cluster)), (0, 0, Vec::new()));
}

/// Together they are twice the memory for requests.
#[test]
#[ignore = "full tier"]
fn open_transactions_take_their_time_and_hold_up_nobody() {
    let cluster = Directed::roomy();
    let [first, discarded, void, gone, idle] = [(); 5].map(|()| begin(&cluster));
    cluster.pass(20);
    assert_eq!((cluster.total("clients_cut_total"), files(&cluster).len()), (0, 5));
    assert!(cluster.total("spooled_bytes") > 5 * (4 << 20) && cluster.total("account_held_bytes") < 5 * BYTES / 3);
    assert!(ask(&cluster, &connect(&cluster), lines(&["client list"])).concat()[0].contains(&format!("multi={}", VALUES + 5)));
    assert_eq!(ask(&cluster, &discarded, lines(&["discard", "exists key0"])), [["+OK"], [":0"]]);
    assert!(ask(&cluster, &void, lines(&["unknown", "exec"]))[1][0].starts_with("-EXECABORT"));
    drop((gone, idle));
    assert_runs(&cluster, &first);
}

#[test]
#[ignore = "full tier"]
fn a_flipped_bit_fails_only_that_exec() {
    let cluster = Directed::roomy();
    let spoiled = begin(&cluster);
    cluster.run.world.rot(cluster.machine(0), Path::new(&files(&cluster)[0]), 3 << 20).unwrap();
    let sound = begin(&cluster);
    let replies = ask(&cluster, &spoiled, lines(&["exec", "exists list key0"])).concat();
    assert!(replies[0].starts_with("-EXECABORT") && replies[0].contains("checksum") && replies[1] == ":0", "{replies:?}");
    assert_runs(&cluster, &sound);
}

#[test]
#[ignore = "full tier"]
fn a_paused_disk_stops_only_the_client_that_spools() {
    let cluster = Directed::roomy();
    let (large, other) = (connect(&cluster), connect(&cluster));
    assert_eq!(ask(&cluster, &other, lines(&["ping"])), [["+PONG"]]);
    cluster.run.world.faults(cluster.machine(0), |faults| faults.disk_hangs = true);
    let talk = large.clone();
    let queued = cluster.spawn(async move |_| talk.ask(&transaction()).await);
    cluster.pass(2);
    assert!(!queued.is_done() && ask(&cluster, &other, lines(&["ping"])) == [["+PONG"]]);
    cluster.run.world.faults(cluster.machine(0), |faults| faults.disk_hangs = false);
    assert!(cluster.finish(10, &queued).is_some());
    assert_runs(&cluster, &large);
}

#[test]
#[ignore = "full tier"]
fn a_disk_with_little_room_leaves_the_commands_in_memory() {
    let cluster = Directed::roomy();
    let (world, machine) = (&cluster.run.world, cluster.machine(0));
    world.set_capacity(machine, world.disk_bytes(machine) + (30 << 20));
    let talk = begin(&cluster);
    assert!(cluster.total("spooled_bytes") <= 3 << 20 && cluster.total("account_held_bytes") > BYTES);
    assert_eq!(cluster.total("disk_full"), 0);
    world.set_capacity(machine, 1 << 40);
    assert_runs(&cluster, &talk);
}

#[test]
#[ignore = "full tier"]
fn a_start_removes_the_spools_of_a_killed_node() {
    let mut cluster = Directed::roomy();
    let _talk = begin(&cluster);
    cluster.run.kill(0);
    assert_eq!(files(&cluster).len(), 1);
    cluster.run.start(0);
    cluster.pass(5);
    assert_nothing_is_left(&cluster);
}
