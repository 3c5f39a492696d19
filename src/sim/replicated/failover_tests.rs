//! What clients of other nodes notice when the leader is lost: each row of the table in `docs/reference/redis.md`, under each kind of
//! failure.
//!
//! A dialogue is written as two lines. `;` separates requests and answers, and `@` is the client's own key. An answer is given by its
//! strings; `?` stands for any answer, and an empty one is nil.

use super::{Run, Setup, port};
use crate::databases::{Talk, encoded, lines, pipeline};
use crate::partitions::deadly_tests::{DEADLY_SCRIPT, next_victim};
use ringkv_base::limits::ROUND_NOTE_MS;
use ringkv_io::{Class, Task};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_wire::call::AnswerEnds;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
enum Failure {
    Stop,
    Kill,
    Power,
}

const FAILURES: [Failure; 3] = [Failure::Stop, Failure::Kill, Failure::Power];
const ENDED: &str = "the connection has ended";

/// What a client's task ends with.
type Verdict = Result<(), String>;

struct Client {
    watcher: Rc<LeaderWatcher>,
    connection: Talk,
    key: String,
    /// Requests during which the leader has changed.
    repeats: usize,
}

impl Client {
    async fn say(&mut self, requests: &str) -> Result<Vec<String>, String> {
        let requests = requests.replace('@', &self.key);
        self.send(&pipeline(&requests)).await
    }

    async fn send(&mut self, requests: &[Vec<String>]) -> Result<Vec<String>, String> {
        let leader = self.watcher.leader();
        let bytes = self.connection.exchange(&encoded(requests), requests.len(), None).await.ok_or(ENDED)?;
        self.repeats += usize::from(self.watcher.leader() != leader);
        Ok(answers_of(&bytes))
    }

    async fn expect(&mut self, requests: &str, expected: &str) -> Verdict {
        let answers = self.say(requests).await?;
        let expected = expected.replace('@', &self.key);
        let wanted: Vec<&str> = expected.split(';').map(str::trim).collect();
        if answers.len() == wanted.len() && answers.iter().zip(wanted).all(|(answer, wanted)| wanted == "?" || answer == wanted) {
            return Ok(());
        }
        Err(format!("`{requests}` gave `{:.300}`, not `{expected}`", answers.join("; ")))
    }
}

/// The strings and numbers of each answer, alike in RESP2 and RESP3. Of an error only its code is kept.
fn answers_of(mut bytes: &[u8]) -> Vec<String> {
    let (mut answers, mut ends) = (Vec::new(), AnswerEnds::default());
    while let Some(len) = ends.next(bytes) {
        let text = String::from_utf8_lossy(&bytes[..len]);
        let words = text.lines().filter(|line| !line.starts_with(['*', '%', '$', '_'])).map(|line| match line.starts_with('-') {
            true => line.split(' ').next().unwrap_or_default(),
            false => line.trim_start_matches([':', '+', ',']),
        });
        answers.push(words.collect::<Vec<_>>().join(" ").trim_end().to_owned());
        bytes = &bytes[len..];
    }
    assert!(bytes.is_empty(), "a round ends within an answer");
    answers
}

struct Cluster {
    run: Run,
    watcher: Rc<LeaderWatcher>,
    clients: Vec<(String, Task<Verdict>)>,
    /// Set when the failures are over.
    is_calm: Rc<Cell<bool>>,
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let run = Run::new(&Setup::of(seed, None));
        let mut cluster = Cluster { watcher: run.sites[0].1.clone(), run, clients: Vec::new(), is_calm: Rc::default() };
        let watcher = cluster.watcher.clone();
        drop(watcher.io.clone().spawn(Class::Foreground, async move { watcher.find().await }));
        cluster.run.wait("nobody leads", |run| run.sites[0].1.leader().is_some()).unwrap();
        cluster.pass(1_000);
        cluster
    }

    fn pass(&mut self, ms: u64) {
        self.run.pass(ms).unwrap();
    }

    /// Starts a client with the key `name`.
    fn start(&mut self, name: &str, is_resp3: bool, talk: impl AsyncFnOnce(&mut Client) -> Verdict + 'static) {
        let (watcher, key) = (self.watcher.clone(), name.to_owned());
        let task = self.watcher.io.spawn(Class::Foreground, async move {
            let mut client = Client { connection: port::connect(&watcher.io).await, watcher, key, repeats: 0 };
            client.say(if is_resp3 { "hello 3" } else { "ping" }).await?;
            talk(&mut client).await
        });
        self.clients.push((name.to_owned(), task));
    }

    /// Returns when another node leads, with the index of the old leader. That one stays down.
    fn lose_leader(&mut self, failure: Failure) -> usize {
        let leader = self.watcher.leader().expect("somebody leads");
        let at = leader.node as usize - 1;
        match failure {
            Failure::Stop => self.run.nodes[at].stop(),
            Failure::Kill => self.run.nodes[at].fall(false),
            Failure::Power => self.run.nodes[at].fall(true),
        }
        self.run.wait("nobody takes over", |run| run.sites[0].1.leader().is_some_and(|next| next.term > leader.term)).unwrap();
        at
    }

    /// The old leader starts again, and catches up.
    fn change_leader(&mut self, failure: Failure) {
        let old = self.lose_leader(failure);
        self.run.nodes[old].is_wanted = true;
        self.pass(1_500);
    }

    /// Waits for all clients, and fails if any of them has.
    fn finish(mut self) {
        self.is_calm.set(true);
        let _ = self.run.wait("", |_| self.clients.iter().all(|(_, task)| task.is_done()));
        let verdict = |task: &Task<Verdict>| task.take_result().unwrap_or_else(|| Err("it still waits".to_owned()));
        let faults: Vec<_> = self.clients.iter().filter_map(|(name, task)| Some(format!("{name}: {}", verdict(task).err()?))).collect();
        self.run.world.end();
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    }
}

async fn until(client: &Client, is_set: &Cell<bool>) {
    while !is_set.get() {
        client.watcher.io.sleep(Duration::from_millis(10)).await;
    }
}

/// Pipelines that add one to `@` each time. `N` is the new count, and `M` the one before. `tick` changes all the time, and so does
/// the length of its value. `DEBUG SLEEP` runs at the client's node, between two jobs.
const PIPELINES: [(&str, &str); 14] = [
    ("multi; incr @; exec", "OK; QUEUED; N"),
    ("get @; incr @", "M; N"),
    ("watch @; get @; multi; incr @; exec", "OK; M; OK; QUEUED; N"),
    ("multi; incr @; debug sleep 0.02; exec", "OK; QUEUED; QUEUED; N OK"),
    ("multi; debug sleep 0.02; incr @; exec", "OK; QUEUED; QUEUED; OK N"),
    ("get tick; debug sleep 0.02; incr @; get tick", "?; OK; N; ?"),
    ("incr @; get tick; debug sleep 0.02; get @", "N; ?; OK; N"),
    ("select 1; set @ x; select 0; get tick; debug sleep 0.02; incr @", "OK; OK; OK; ?; OK; N"),
    ("get @; eval return(redis.call('incr','@')) 0; get @", "M; N; N"),
    ("rpush @q x; blpop @q 0; blpop @q 0.02; incr @", "1; @q x; ; N"),
    ("get tick; incr @; wait 1 0; waitaof 1 1 0; get @", "?; N; ?; ?; N"),
    ("incr @; get big; get tick; get big; debug sleep 0.02; get @", "N; ?; ?; ?; OK; N"),
    ("multi; set @n 1; publish @ hello; incr @; exec", "OK; QUEUED; QUEUED; QUEUED; OK 0 N"),
    ("incr @; dbsize; info keyspace; debug sleep 0.02", "N; ?; ?; OK"),
];

#[test]
#[ignore = "full tier"]
fn pipelines_run_exactly_once_through_every_failure() {
    let mut cluster = Cluster::new(1);
    cluster.start("big", false, async |client| client.expect(&format!("set @ {}", "b".repeat(40_000)), "OK").await);
    let is_calm = cluster.is_calm.clone();
    cluster.start("tick", false, async move |client| {
        for length in (1..10).cycle().take_while(|_| !is_calm.get()) {
            client.expect(&format!("set @ {}", "t".repeat(length)), "OK").await?;
        }
        Ok(())
    });
    for (at, (requests, answers)) in PIPELINES.into_iter().enumerate() {
        let is_calm = cluster.is_calm.clone();
        cluster.start(&format!("k{at}"), at % 2 == 1, async move |client| {
            client.expect("set @ 0", "OK").await?;
            for count in (1..).take_while(|_| !is_calm.get()) {
                let answers = answers.replace('N', &count.to_string()).replace('M', &(count - 1).to_string());
                match client.expect(requests, &answers).await {
                    // A watch ends with its leader.
                    Err(why) if requests.starts_with("watch") && why.contains("QUEUED; `") => {
                        client.expect("incr @", &count.to_string()).await?
                    }
                    verdict => verdict?,
                }
            }
            if client.repeats >= FAILURES.len() { Ok(()) } else { Err(format!("{} rounds were repeated", client.repeats)) }
        });
    }
    cluster.pass(200);
    FAILURES.into_iter().for_each(|failure| cluster.change_leader(failure));
    cluster.finish();
}

#[test]
#[ignore = "full tier"]
fn jobs_run_once_when_the_link_to_their_leader_breaks() {
    let mut cluster = Cluster::new(9);
    for at in 0..8 {
        let is_calm = cluster.is_calm.clone();
        cluster.start(&format!("k{at}"), false, async move |client| {
            for count in (1..).take_while(|_| !is_calm.get()) {
                client
                    .expect(
                        if at % 2 == 0 { "incr @; dbsize" } else { "multi; incr @; dbsize; exec" },
                        &if at % 2 == 0 { format!("{count}; ?") } else { "OK; QUEUED; QUEUED; ?".to_owned() },
                    )
                    .await?;
                client.expect("get @", &count.to_string()).await?;
            }
            Ok(())
        });
    }
    let leader = cluster.watcher.leader();
    for _ in 0..10 {
        cluster.pass(400);
        cluster.run.world.reset_connections(cluster.run.sites[0].0.id, cluster.run.nodes[leader.unwrap().node as usize - 1].machine.id);
    }
    cluster.pass(400);
    assert_eq!(cluster.watcher.leader(), leader);
    cluster.finish();
}

const GROUP: &str = "xgroup create @ g $ mkstream";
const TWO_ENTRIES: &str = "xadd @ 5-0 f first; xadd @ 6-0 f second";

/// What is done first, the command that waits, what another client sends, and the answer.
const WAITS: [[&str; 4]; 16] = [
    ["ping", "blpop @ 0", "rpush @ a b", "@ a"],
    ["ping", "brpop none @ 900", "rpush @ a b", "@ b"],
    ["ping", "blmove @ @to left right 0", "rpush @ a b", "a"],
    ["ping", "brpoplpush @ @to 0", "rpush @ a b", "b"],
    ["ping", "blmpop 0 1 @ left count 2", "rpush @ a b c", "@ a b"],
    ["ping", "bzpopmin @ 0", "zadd @ 1 a 2 b", "@ a 1"],
    ["ping", "bzpopmax @ 0", "zadd @ 1 a 2 b", "@ b 2"],
    ["ping", "bzmpop 0 1 @ min", "zadd @ 1 a 2 b", "@ a 1"],
    ["xadd @ 1-0 f old", "xread count 1 block 0 streams @ 1-0", TWO_ENTRIES, "@ 5-0 f first"],
    ["xadd @ 1-0 f old", "xread count 1 block 0 streams @ $", TWO_ENTRIES, "@ 5-0 f first"],
    ["ping", "xread count 1 block 900000 streams none @ $ $", TWO_ENTRIES, "@ 5-0 f first"],
    ["ping", "xread count 1 block 0 streams @ +", TWO_ENTRIES, "@ 5-0 f first"],
    [GROUP, "xreadgroup group g new count 1 block 0 streams @ >", TWO_ENTRIES, "@ 5-0 f first"],
    [GROUP, "xreadgroup group g new count 1 block 0 noack streams @ >", TWO_ENTRIES, "@ 5-0 f first"],
    [
        "xgroup create @ g $ mkstream; xgroup createconsumer @ g known",
        "xreadgroup group g known count 1 block 0 streams @ >",
        TWO_ENTRIES,
        "@ 5-0 f first",
    ],
    ["select 2", "blpop @ 0", "select 2; rpush @ a b", "@ a"],
];

/// Pipelines around a waiting command `W`, and their answers.
const AROUND: [(&str, &str); 5] = [
    ("W", "W"),
    ("exists @n; W", "0; W"),
    ("incr @n; W; incr @n", "1; W; 2"),
    ("incr @n; get @n; lpop @q; W; get @n; llen @q", "1; 1; ; W; 1; 1"),
    ("multi; incr @n; exec; blpop @q 0.001; W; multi; incr @n; exec", "OK; QUEUED; 1; ; W; OK; QUEUED; 2"),
];

/// All waits go through the failures. Their data comes to the last leader before they do.
fn wait_through(mut cluster: Cluster, waited_ms: u64, failures: &[Failure]) {
    let mut feeds = Vec::new();
    for (at, [first, wait, feed, answer]) in WAITS.into_iter().enumerate() {
        for (place, (requests, answers)) in AROUND.into_iter().enumerate() {
            for is_resp3 in [false, true] {
                let key = format!("k{at}.{place}.{is_resp3}");
                // A pop that was answered with nil must not take this later.
                feeds.push((key.clone(), format!("{feed}; rpush @q late")));
                cluster.start(&key, is_resp3, async move |client| {
                    client.say(first).await?;
                    client.expect(&requests.replace('W', wait), &answers.replace('W', answer)).await?;
                    if client.repeats == 1 { Ok(()) } else { Err(format!("it saw {} changes of the leader", client.repeats)) }
                });
            }
        }
    }
    cluster.pass(waited_ms);
    let (last, earlier) = failures.split_last().expect("at least one failure");
    earlier.iter().for_each(|failure| cluster.change_leader(*failure));
    // The waiting clients' site is held up, and another one brings the data.
    let late = cluster.run.sites.iter().position(|(_, watcher)| Rc::ptr_eq(watcher, &cluster.watcher)).expect("it is a site's");
    let (world, site) = (cluster.run.world.clone(), cluster.run.sites[late].0.id);
    cluster.watcher = cluster.run.sites[(late + 1) % cluster.run.sites.len()].1.clone();
    cluster.start("other", false, async |_| Ok(()));
    cluster.pass(200);
    cluster.run.nodes.iter().for_each(|node| world.cut(site, node.machine.id));
    cluster.lose_leader(*last);
    for (key, feed) in feeds {
        cluster.start(&key, false, async move |client| client.say(&feed).await.map(drop));
    }
    cluster.pass(400);
    cluster.run.nodes.iter().for_each(|node| world.heal(site, node.machine.id));
    cluster.finish();
}

#[test]
fn every_blocking_command_goes_on_waiting_through_several_leaders() {
    wait_through(Cluster::new(2), 1_000, &[Failure::Kill, Failure::Power, Failure::Stop, Failure::Stop]);
}

#[test]
#[ignore = "full tier"]
fn a_wait_outlives_the_time_for_which_notes_are_kept() {
    wait_through(Cluster::new(3), ROUND_NOTE_MS * 6 / 5, &[Failure::Kill, Failure::Stop]);
}

#[test]
fn timeouts_go_on_counting() {
    let mut cluster = Cluster::new(4);
    let waits = [
        ("blpop @ 12", ""),
        ("get @; blmove @ @to left left 12; incr @n", "; ; 1"),
        ("incr @n; bzmpop 12 1 @ min", "1; "),
        ("blpop @ 1; blpop @ 11", "; "),
        ("xread block 12000 streams @ $", ""),
        ("xgroup create @ g $ mkstream; xreadgroup group g new block 12000 claim 50 streams @ >", "OK; "),
        ("xgroup create @ g $ mkstream; xreadgroup group g new block 12000 streams @ >", "OK; "),
    ];
    let timed = |requests: &'static str, answers: &'static str| {
        async move |client: &mut Client| {
            let began = client.watcher.io.now();
            client.expect(requests, answers).await?;
            let took_ms = client.watcher.io.now().since(began).as_millis();
            if (12_000..12_200).contains(&took_ms) && client.repeats > 0 { Ok(()) } else { Err(format!("it took {took_ms} ms")) }
        }
    };
    for (at, (requests, answers)) in waits.into_iter().enumerate() {
        cluster.start(&format!("k{at}"), false, timed(requests, answers));
    }
    cluster.pass(2_000);
    cluster.change_leader(Failure::Kill);
    cluster.change_leader(Failure::Stop);
    cluster.finish();

    // WAIT waits while one of the three nodes is cut off. That one votes for the next leader, and then the old leader is missing.
    let mut cluster = Cluster::new(5);
    let leader = cluster.watcher.leader().expect("somebody leads").node as usize - 1;
    let (world, from, to) =
        (cluster.run.world.clone(), cluster.run.nodes[leader].machine.id, cluster.run.nodes[(leader + 1) % 3].machine.id);
    world.cut(from, to);
    cluster.start("wait", false, timed("incr @; wait 2 12000; get @", "1; 1; 1"));
    cluster.start("waitaof", true, timed("incr @; waitaof 1 2 12000", "1; 1 1"));
    cluster.pass(2_000);
    cluster.lose_leader(Failure::Kill);
    cluster.finish();
}

/// What a client says before the failure and after it, and the answers after it.
const STATES: [[&str; 3]; 5] = [
    ["multi; incr @", "incr @; exec; get @", "QUEUED; 1 2; 2"],
    ["watch @", "multi; incr @; exec; get @", "OK; QUEUED; ;"],
    ["select 3; set @ here; client setname worker", "get @; client getname", "here; worker"],
    ["client no-touch on", "incr @", "1"],
    ["multi; select 4; set @ there", "exec; get @", "OK OK; there"],
];

#[test]
fn a_connection_keeps_its_state_or_is_told_what_it_has_lost() {
    for failure in FAILURES {
        let mut cluster = Cluster::new(6);
        for (at, [before, after, answers]) in STATES.into_iter().enumerate() {
            let is_calm = cluster.is_calm.clone();
            cluster.start(&format!("k{at}"), false, async move |client| {
                client.say(before).await?;
                until(client, &is_calm).await;
                client.expect(after, answers).await
            });
        }
        cluster.start("long", false, async |client| {
            let long = format!("set @ {}; get @; get @; incr @n; blpop @q 5", "v".repeat(40_000));
            client.expect(&long, "OK; ?; ?; 1;").await
        });
        cluster.pass(500);
        cluster.lose_leader(failure);
        cluster.finish();
    }
}

#[test]
fn a_request_behind_a_wait_ends_at_most_two_leaders() {
    let mut cluster = Cluster::new(8);
    cluster.start("k", false, async |client| {
        let requests = [lines(&["blpop k 0.1"]), vec![vec!["eval".to_owned(), DEADLY_SCRIPT.to_owned(), "0".to_owned()]]].concat();
        if client.send(&requests).await == Err(ENDED.to_owned()) { Ok(()) } else { Err("it was answered".to_owned()) }
    });
    let mut crashes = 0;
    while !cluster.clients[0].1.is_done() && crashes < 4 {
        if let Some(victim) = next_victim(&cluster.run.world, Duration::from_millis(50)) {
            crashes += 1;
            let node = cluster.run.nodes.iter_mut().find(|node| node.machine.id == victim).expect("only nodes run scripts");
            node.fall(true);
            cluster.run.world.run_for(Duration::from_millis(1));
            node.is_wanted = true;
        }
        cluster.run.nodes.iter_mut().for_each(|node| node.keep_alive().unwrap());
    }
    assert_eq!(crashes, 2);
    cluster.finish();
}

#[test]
fn a_new_leader_with_a_slow_disk_tells_no_wrong_count_and_serves_others_meanwhile() {
    let mut cluster = Cluster::new(7);
    cluster.start("k", false, async |client| {
        // A count reads no values, so the keys are long, and do not compress.
        let mut prng = ringkv_base::prng::Prng::new(1);
        let mut name = || String::from_iter((0..200).map(|_| char::from(b'a' + prng.below(26) as u8)));
        for _ in 0..20 {
            let pairs: String = (0..100).map(|_| format!(" @{} v", name())).collect();
            client.expect(&format!("mset{pairs}"), "OK").await?;
        }
        client.expect("dbsize", "2000").await
    });
    cluster.run.wait("the keys are not stored", |_| cluster.clients[0].1.is_done()).unwrap();
    cluster.pass(1_000);
    cluster.run.nodes.iter().for_each(|node| cluster.run.world.faults(node.machine.id, |it| it.read_us = 200_000));
    cluster.lose_leader(Failure::Stop);
    let is_counted = Rc::new(Cell::new(false));
    let told = is_counted.clone();
    cluster.start("dbsize", false, async move |client| {
        let began = client.watcher.io.now();
        client.expect("dbsize", "2000").await?;
        told.set(true);
        let took = client.watcher.io.now().since(began);
        if took > Duration::from_secs(1) { Ok(()) } else { Err(format!("the disk is too fast for this test: {took:?}")) }
    });
    cluster.start("info", false, async |client| {
        client.expect("info keyspace", "# Keyspace db0:keys=2000,expires=0,avg_ttl=0,subexpiry=0").await
    });
    cluster.start("others", false, async move |client| {
        client.expect("ping; info server; select 1; get @", "PONG; ?; OK;").await?;
        if is_counted.get() { Err("it has waited for the count".to_owned()) } else { Ok(()) }
    });
    cluster.finish();
}
