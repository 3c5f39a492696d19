//! Clients that fill a core's account: the others go on, memory stays bounded, and only stalled clients are disconnected.

use super::directed::Directed;
use crate::databases::{encoded, lines};
use ringkv_io::{Socket, Task};
use std::time::Duration;

const VALUE_BYTES: usize = 400_000;

fn finish<T>(cluster: &Directed, seconds: u64, task: &Task<Option<T>>) -> T {
    cluster.finish(seconds, task).expect("it stays connected")
}

/// The last reply, which must come before any stalled client is disconnected.
fn ask(cluster: &Directed, commands: Vec<Vec<String>>) -> Vec<String> {
    finish(cluster, 3, &cluster.connect(0, async move |talk, _| talk.ask(&commands).await?.pop()))
}

fn set(key: &str, bytes: usize) -> Vec<String> {
    vec!["set".to_owned(), key.to_owned(), "v".repeat(bytes)]
}

/// A client that sends the first `sent` bytes of a large value, and no more.
fn stall(cluster: &Directed, bytes: usize, sent: usize) -> Socket {
    let (node, request) = (cluster.redis_port(0), encoded(&[set("stalled", bytes)])[..sent].to_vec());
    let task = cluster.spawn(async move |io| {
        let socket = io.connect(node).await.ok()?;
        io.send(&socket, request).await.ok().map(|_| socket)
    });
    finish(cluster, 3, &task)
}

fn has_logged(cluster: &Directed, text: &str) -> bool {
    cluster.run.said.lock().unwrap().iter().any(|line| line.contains("client id=") && line.contains(text))
}

fn assert_bounded_and_empty(cluster: &Directed) {
    cluster.pass(1);
    for node in 0..3 {
        assert!(cluster.run.figure(node, "account_peak_bytes") <= cluster.run.figure(node, "account_limit_bytes") + 4 * VALUE_BYTES as u64);
    }
    assert_eq!(cluster.total("account_held_bytes"), 0);
}

#[test]
#[ignore = "full tier"]
fn stalled_uploads_pay_for_what_has_arrived_and_go_when_others_wait() {
    let cluster = Directed::spread();
    let _harmless = [(); 5].map(|()| stall(&cluster, 8 << 20, 50_000));
    let _debtor = stall(&cluster, 16 << 20, 50_000);
    assert_eq!(ask(&cluster, vec![set("page", 200_000)]), ["+OK"]);
    cluster.pass(6);
    assert!(cluster.total("clients_cut_total") == 0 && cluster.total("account_held_bytes") < 1 << 20);
    let _large = stall(&cluster, 16 << 20, 14 << 20);
    assert_eq!(cluster.total("clients_cut_total"), 0, "an upload that holds little only loses its turn");
    let _next = stall(&cluster, 16 << 20, 50_000);
    cluster.pass(7);
    assert!(cluster.total("clients_cut_total") == 1 && has_logged(&cluster, "has stalled"));
}

#[test]
#[ignore = "full tier"]
fn an_unread_pipeline_slows_only_itself() {
    let cluster = Directed::spread();
    ask(&cluster, vec![set("page", VALUE_BYTES)]);
    let _greedy = finish(&cluster, 1, &cluster.connect(0, async |talk, _| talk.send(&lines(&["get page"; 200])).await.then_some(talk)));
    cluster.await_that("the pipeline is slowed", |it| has_logged(it, "is slowed"));
    assert_eq!(ask(&cluster, lines(&["get page"; 3]))[0].len(), VALUE_BYTES);
    assert_eq!(ask(&cluster, lines(&["client list"]))[0].matches("slowed=reply").count(), 1);
    cluster.await_that("it is disconnected", |it| has_logged(it, "has stopped reading"));
    assert_bounded_and_empty(&cluster);
}

#[test]
#[ignore = "full tier"]
fn a_crowd_of_late_readers_gets_all_replies_within_the_limit() {
    const READS: [&[&str]; 4] = [&["get a"], &["mget b missing"], &["get c", "get b"], &["multi", "get c", "exec"]];
    let cluster = Directed::spread();
    ["a", "b", "c"].into_iter().for_each(|key| _ = ask(&cluster, vec![set(key, VALUE_BYTES)]));
    let read = |commands: &'static [&str]| {
        cluster.connect(0, async move |talk, io| {
            talk.send(&lines(commands)).await;
            io.sleep(Duration::from_secs(3)).await;
            Some(talk.receive(commands.len()).await?.last()?.len())
        })
    };
    for reader in Vec::from_iter(READS.into_iter().cycle().take(160).map(read)) {
        assert!((VALUE_BYTES..VALUE_BYTES + 30).contains(&finish(&cluster, 60, &reader)));
    }
    assert_bounded_and_empty(&cluster);
    assert!(cluster.total("clients_slowed_total") > 0);
}

#[test]
#[ignore = "full tier"]
fn concurrent_transactions_wait_for_room_and_only_one_that_is_too_large_is_refused() {
    let cluster = Directed::spread();
    let queue = |count: usize| [lines(&["multi", "incr {t}runs"]), vec![vec!["echo".to_owned(), "e".repeat(100_000)]; count]].concat();
    let run = |_| {
        cluster.connect(0, async move |talk, io| {
            talk.ask(&queue(15)).await?;
            io.sleep(Duration::from_millis(200)).await;
            Some(talk.ask(&lines(&["exec"])).await?[0].len())
        })
    };
    for client in Vec::from_iter((0..14).map(run)) {
        assert_eq!(finish(&cluster, 60, &client), 16);
    }
    assert_eq!(ask(&cluster, lines(&["get {t}runs"])), ["14"]);
    assert!(ask(&cluster, queue(30))[0].contains("too large"));
    assert_bounded_and_empty(&cluster);
    assert!(cluster.total("clients_slowed_total") > 0 && cluster.total("clients_cut_total") == 0);
}
