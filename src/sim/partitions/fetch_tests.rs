//! How much crossing commands fetch from other leaders, and in how many round trips.

use super::blocked_tests::{KEYS, ask, pass_ms, send};
use super::directed::Directed;
use crate::databases::{Talk, lines, pipeline};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

const FETCHES: &str = "crossing_fetches_total";

/// The last reply, the round trips, and their bytes.
fn cost(cluster: &Directed, commands: &str) -> (String, u64, u64) {
    let counts = || {
        cluster.pass(1);
        [FETCHES, "crossing_fetched_bytes_total"].map(|name| cluster.total(name))
    };
    let (before, reply, after) = (counts(), ask(cluster, commands), counts());
    (reply, after[0] - before[0], after[1] - before[1])
}

/// The command once for each key, which stands in the place of `@`.
fn for_all(command: &str) -> String {
    Vec::from_iter(KEYS.split(' ').map(|key| command.replace('@', key))).join("; ")
}

fn members(numbers: Range<u32>) -> String {
    Vec::from_iter(numbers.map(|number| format!("member-{number:012}"))).join(" ")
}

#[test]
#[ignore = "full tier"]
fn a_string_travels_only_to_a_command_that_reads_it() {
    let cluster = Directed::steady();
    for len in [100, 70_000] {
        ask(&cluster, &for_all(&format!("set @ {}y", "x".repeat(len - 1))));
        let about = format!("multi; {}; exec", for_all("type @; strlen @; ttl @; setnx @ v"));
        assert_eq!(cost(&cluster, &about), (vec![format!("+string :{len} :-1 :0"); 6].join(" "), 2, 0));
        let unnamed = format!("multi; exists {KEYS}; {}; exec", for_all("eval return(redis.call('get','@'):sub(-1)) 0"));
        assert_eq!(ask(&cluster, &unnamed), ":6 y y y y y y");
        assert_eq!(cost(&cluster, &format!("del {KEYS}")), (":6".to_owned(), 2, 0));
    }
}

#[test]
#[ignore = "full tier"]
fn small_trees_and_the_leaves_of_named_members_come_with_their_keys() {
    let cluster = Directed::steady();
    ask(&cluster, &for_all(&format!("sadd @ {}", members(0..200))));
    let (shared, fetches, whole_bytes) = cost(&cluster, &format!("sintercard 6 {KEYS}"));
    assert_eq!((&shared[..], fetches), (":200", 2));
    let (found, fetches, bytes) = cost(&cluster, &format!("multi; {}; exec", for_all(&format!("sismember @ {}", members(7..8)))));
    assert_eq!((&found[..], fetches), (":1 :1 :1 :1 :1 :1", 2));
    assert!(bytes < whole_bytes / 4, "{bytes} of {whole_bytes}");
}

#[test]
#[ignore = "full tier"]
fn a_command_goes_to_its_large_set() {
    let (cluster, mut first_bytes) = (Directed::steady(), 0);
    ask(&cluster, &format!("{}; sadd few {}", for_all(&format!("sadd @ {}", members(0..3_000))), members(2_980..3_010)));
    for command in for_all("sintercard 2 few @").split("; ") {
        let (first, second) = (cost(&cluster, command), cost(&cluster, command));
        assert!(first.0 == ":20" && first.1 <= 4, "{first:?}");
        assert!(second.0 == ":20" && second.1 <= 1 && second.2 < 1_000, "{second:?}");
        first_bytes += first.2;
    }
    assert!(first_bytes > 6_000, "some set lies at another leader");
}

/// X8: a read needs another key after its host has unlocked. It must see one moment.
pub(super) fn read_another_key_after_the_unlock(cluster: Directed) -> Result<(), String> {
    let cluster = cluster.with_spread_database().without_jitter();
    let node = cluster.redis_port(1);
    let writer = cluster.spawn(async move |io| {
        let talk = Talk::open(&io, node).await.unwrap();
        for _ in 0..600 {
            talk.ask(&pipeline(&format!("multi; {}; exec", for_all("incr @")))).await.unwrap();
        }
    });
    ask(&cluster, &format!("rpush names {KEYS}"));
    let mut moments = BTreeSet::new();
    while !writer.is_done() {
        for key in KEYS.split(' ') {
            let reader = send(&cluster, 0, &format!("multi; get {key}; sort_ro names by nosort get *; exec"));
            cluster.run.world.run_until(Duration::from_secs(30), || reader.is_done());
            let values = reader.take_result().flatten().ok_or("a read without its locks never ends")?;
            if (values.split(' ').count(), BTreeSet::from_iter(values.split(' ')).len()) != (7, 1) {
                return Err(format!("a read without its locks sees half of a write: {values}"));
            }
            moments.insert(values);
        }
    }
    assert!(moments.len() > 12, "{moments:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_watched_key_needs_only_its_own_leader_and_notices_every_change() {
    let cluster = Directed::steady();
    assert_eq!(cost(&cluster, &for_all("watch @; get @; multi; incr @; exec")), (":1".to_owned(), 0, 0));
    for key in KEYS.split(' ') {
        for change in ["incr @", "mset k0 5 k1 5 k2 5 k3 5 k4 5 k5 5", "pexpire @ 90000", "flushdb"] {
            let commands = format!("set @ 1; watch @; {change}; multi; set {{@}}ran 1; exec; exists {{@}}ran");
            assert_eq!(ask(&cluster, &commands.replace('@', key)), ":0", "{change} of {key}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn workers_of_a_backlog_share_their_commits_and_block_when_it_is_gone() {
    let cluster = Directed::steady();
    for pop in ["brpop queue k0 k1 k2 k3 k4 k5 0", "blmove queue @ right left 0"] {
        ask(&cluster, &format!("rpush queue {}; {}", members(0..66), for_all(pop)));
        let start = |count: usize| Vec::from_iter((0..count).map(|at| send(&cluster, 0, &pop.replace('@', &format!("busy{at}")))));
        cluster.pass(1);
        let (before, mut workers) = (cluster.total(FETCHES), start(60));
        cluster.pass(1);
        assert!(cluster.total(FETCHES) - before < 20, "{pop}: {}", cluster.total(FETCHES) - before);
        workers.extend(start(4));
        pass_ms(&cluster, 200);
        assert_eq!(workers.iter().filter(|worker| worker.is_done()).count(), 60);
        ask(&cluster, "rpush queue a b c d");
        assert_eq!(BTreeSet::from_iter(workers.iter().map(|worker| cluster.await_client(worker))).len(), 64);
    }
}

#[test]
#[ignore = "full tier"]
fn a_job_of_a_backlog_goes_back_if_its_worker_leaves_before_the_commit() {
    let (cluster, pop) = (Directed::steady(), format!("brpop {KEYS} 0"));
    assert_eq!(ask(&cluster, &format!("rpush k3 a b c; {pop}")), "k3 c");
    cluster.pass(1);
    (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |it| it.sync_us = 50_000));
    let port = cluster.redis_port(0);
    drop(cluster.spawn(async move |io| {
        let talk = Talk::open(&io, port).await.unwrap();
        assert!(talk.send(&lines(&[&pop])).await);
        io.sleep(Duration::from_millis(10)).await;
    }));
    cluster.pass(2);
    assert_eq!(ask(&cluster, "lrange k3 0 -1"), "a b");
}

#[test]
#[ignore = "full tier"]
fn an_intersection_finds_members_in_leaves_that_its_transaction_has_split() {
    let cluster = Directed::steady();
    ask(&cluster, &format!("{}; sadd few {}", for_all(&format!("sadd @ {}", members(0..300))), members(0..20)));
    for key in KEYS.split(' ') {
        assert_eq!(ask(&cluster, &format!("multi; sadd {key} {}; sintercard 2 few {key}; exec", members(300..900))), ":600 :20");
    }
}
