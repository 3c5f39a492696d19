//! A change logs about what it changes: deltas of values, and replies that their senders keep.

use super::directed::Directed;
use crate::databases::lines;
use ringkv_base::prng::Prng;
use ringkv_io::Task;
use std::time::Duration;

const LOGGED: &str = "databases_logged_bytes_total";

/// Sends one command after another.
fn begin(cluster: &Directed, node: usize, commands: Vec<String>) -> Task<Option<Vec<String>>> {
    cluster.connect(node, async move |talk, _| {
        let mut replies = Vec::new();
        for command in commands {
            replies.push(talk.ask(&lines(&[&command])).await?.concat().join(" "));
        }
        Some(replies)
    })
}

fn replies(cluster: &Directed, client: &Task<Option<Vec<String>>>) -> Vec<String> {
    let replies = cluster.await_client(client);
    assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None);
    replies
}

fn ask(cluster: &Directed, node: usize, commands: impl IntoIterator<Item = String>) -> Vec<String> {
    replies(cluster, &begin(cluster, node, commands.into_iter().collect()))
}

fn text(seed: u64, len: usize) -> String {
    let mut prng = Prng::new(seed);
    (0..len).map(|_| char::from(b'a' + prng.below(26) as u8)).collect()
}

/// The command for each number, which stands in the place of `#`.
fn numbered(command: &str, numbers: std::ops::Range<u32>) -> Vec<String> {
    numbers.map(|number| command.replace('#', &number.to_string())).collect()
}

/// Three nodes with one partition. Returns its leader, and another node.
fn cluster() -> (Directed, usize, usize) {
    let cluster = Directed::unused();
    for node in 0..3 {
        cluster.run.world.faults(cluster.machine(node), |it| (it.net_jitter_us, it.slow_one_in, it.pause_one_in) = (0, 0, 0));
    }
    ask(&cluster, 0, ["set first 1".to_owned()]);
    cluster.pass(3);
    let leader = (0..3).find(|node| cluster.leading(*node) > 0).expect("a node leads");
    (cluster, leader, (leader + 1) % 3)
}

#[test]
#[ignore = "full tier"]
fn a_change_of_any_type_logs_few_bytes_and_survives_its_leader() {
    let (mut cluster, leader, other) = cluster();
    let many = |words: &str, count: u32| numbered(words, 1_000..1_000 + count).join(" ");
    let uses = [
        (format!("set a {}", text(1, 3_000)), "append a #", "get a"),
        (format!("set b {}", text(2, 4_000)), "setrange b #00 #", "get b"),
        (format!("set c {}", text(3, 4_000)), "setbit c #00 1", "bitcount c"),
        (format!("set d {}", text(4, 20_000)), "getex d ex 9#0", "get d"),
        (format!("pfadd e {}", many("#", 2_500)), "pfadd e #", "pfcount e"),
        (format!("rpush f {}", many("element#", 60)), "lmove f f right left", "lrange f 0 -1"),
        (format!("hset g {}", many("field# value#", 40)), "hset g field10# #", "hgetall g"),
        (format!("sadd h {}", many("member#", 70)), "srem h member10#", "smembers h"),
        (format!("zadd i {}", many("# member#", 40)), "zincrby i 7 member10#", "zrange i 0 -1"),
        (format!(r#"json.set j $ {{"n":1,"text":"{}"}}"#, text(5, 900)), "json.numincrby j $.n #", "json.get j"),
    ];
    for (create, change, _) in &uses {
        ask(&cluster, other, [create.clone()]);
        cluster.pass(1);
        let before = cluster.run.figure(leader, LOGGED);
        ask(&cluster, other, numbered(change, 10..30));
        cluster.pass(1);
        let bytes = (cluster.run.figure(leader, LOGGED) - before) / 20;
        assert!((1..300).contains(&bytes), "{change} logs {bytes} bytes");
    }
    let reads = uses.map(|(.., read)| read.to_owned());
    let before = ask(&cluster, other, reads.clone());
    cluster.kill(leader);
    assert!(ask(&cluster, other, reads) == before);
}

/// A snapshot flushes a follower's memtable, and a restart empties its caches. The deadline of each base passes meanwhile.
#[test]
#[ignore = "full tier"]
fn a_follower_reads_bases_from_its_tables() {
    let (mut cluster, leader, other) = cluster();
    for (node, keys) in [(other, 0..5), ((other + 1) % 3, 5..10)] {
        ask(&cluster, leader, numbered(&format!("set k# {} ex 3", text(1, 1_000)), keys.clone()));
        cluster.pass(1);
        cluster.snapshot(node);
        cluster.kill(node);
        ask(&cluster, leader, ["append k# x", "persist k#", "append k# y"].map(|command| numbered(command, keys.clone())).concat());
        cluster.pass(5);
        cluster.run.start(node);
        cluster.await_that("the follower has read bases", |it| it.run.figure(node, "delta_reads_total") > 0);
        cluster.pass(1);
    }
    cluster.kill(leader);
    assert_eq!(ask(&cluster, other, numbered("get k#", 0..10)), vec![text(1, 1_000) + "xy"; 10]);
}

/// The leader hears a pop, but its sender never hears the leader again.
#[test]
#[ignore = "full tier"]
fn a_reply_that_its_sender_does_not_confirm_is_logged() {
    let (mut cluster, leader, other) = cluster();
    let items = [1, 2, 3].map(|seed| text(seed, 8_000));
    ask(&cluster, other, items.iter().map(|item| format!("rpush queue {item}")));
    assert!(ask(&cluster, other, ["lpop queue".to_owned()]) == items[..1]);
    cluster.run.world.cut(cluster.machine(leader), cluster.machine(other));
    let popping = begin(&cluster, other, vec!["lpop queue".to_owned()]);
    cluster.run.world.run_for(Duration::from_millis(10));
    let writing = begin(&cluster, leader, vec!["rpush queue last".to_owned()]);
    cluster.run.world.run_for(Duration::from_millis(60));
    assert_eq!(writing.take_result().flatten(), Some(vec![":2".to_owned()]), "the pop is committed, and holds nobody up");
    cluster.kill(leader);
    assert!(replies(&cluster, &popping) == items[1..2]);
    assert_eq!(ask(&cluster, other, ["llen queue".to_owned()]), [":2"]);
}

/// Turns are proposed one by one, while later ones wait for their senders.
#[test]
#[ignore = "full tier"]
fn busy_consumers_get_each_item_once_through_a_failover() {
    for lost_after_us in [1_500, 2_700] {
        let (mut cluster, leader, other) = cluster();
        let mut items = Vec::from_iter((0..60).map(|seed| text(seed, 7_000)));
        ask(&cluster, leader, items.iter().enumerate().map(|(at, item)| format!("set k{at} {item}")));
        let consumers = [0, 1, 2, 3].map(|at| begin(&cluster, (other + at as usize % 2) % 3, numbered("getdel k#", at * 15..at * 15 + 15)));
        cluster.run.world.run_for(Duration::from_micros(lost_after_us));
        assert!(!consumers.iter().all(Task::is_done));
        cluster.kill(leader);
        for consumer in consumers {
            assert!(items.drain(..15).eq(replies(&cluster, &consumer)));
        }
    }
}
