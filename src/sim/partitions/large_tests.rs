//! Large jobs of a queue through failovers. Their replies are too long for a note, and some commits are too large for a log record.

use super::directed::Directed;
use crate::databases::{Talk, lines, pipeline};
use ringkv_base::limits::ROUND_ANSWER_BYTES_MAX;
use ringkv_io::{Io, SocketAddr, Task};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const LONG_BYTES: usize = ROUND_ANSWER_BYTES_MAX + 1;
/// The logs of simulated nodes take such a commit only in parcels.
const PARCELS_BYTES: usize = 500_000;

/// Commands with their last reply. `@` is the client's key, and `#` its job. Celery sends the first four.
const CYCLE: [(&str, &str); 8] = [
    ("lpush @ #", ":1"),
    ("brpop @3 @6 @ 0", "#"),
    ("multi; zadd @index 1 job; hset @unacked job #; exec", ":1"),
    ("multi; zrem @index job; hget @unacked job; exec", "#"),
    ("eval return(redis.call('rpush','@',redis.call('hget','@unacked','job'))) 0", ":1"),
    ("blpop @ 0", "#"),
    ("hgetdel @unacked fields 1 job", "#"),
    ("exists @ @unacked @index", ":0"),
];

async fn work(io: Io, node: SocketAddr, key: String, job_bytes: usize) -> Result<(), String> {
    let (talk, job) = (Talk::open(&io, node).await.ok_or("no connection")?, "j".repeat(job_bytes) + &key);
    for (commands, wanted) in CYCLE {
        let mut requests = pipeline(&commands.replace('@', &key));
        requests.iter_mut().flatten().filter(|word| *word == "#").for_each(|word| word.clone_from(&job));
        let replies = talk.ask(&requests).await.ok_or(format!("`{commands}` got no reply"))?.concat();
        if replies.last() != Some(&wanted.replace('#', &job)) {
            return Err(format!("`{commands}` got {:.200}", replies.join(" ")));
        }
    }
    Ok(())
}

fn finish(cluster: &Directed, workers: &[Task<Result<(), String>>]) {
    cluster.run.world.run_until(Duration::from_secs(60), || workers.iter().all(Task::is_done));
    for worker in workers {
        assert_eq!(worker.take_result(), Some(Ok(())));
    }
}

#[test]
#[ignore = "full tier"]
fn each_command_of_a_large_job_runs_once_and_is_answered_when_another_node_is_killed() {
    const MOMENTS: u32 = 8;
    let mut cluster = Directed::spread();
    let node = cluster.redis_port(0);
    for (job_bytes, count) in [(LONG_BYTES, 8), (PARCELS_BYTES, 4)] {
        let start = |cluster: &Directed| -> Vec<_> {
            let key = |at: usize| if at.is_multiple_of(2) { format!("q{at}") } else { format!("{{q{at}}}") };
            (0..count).map(key).map(|key| cluster.spawn(async move |io| work(io, node, key, job_bytes).await)).collect()
        };
        let began = cluster.run.world.now();
        finish(&cluster, &start(&cluster));
        let took = cluster.run.world.now().since(began);
        for moment in 1..MOMENTS {
            let (workers, victim) = (start(&cluster), 1 + moment as usize % 2);
            cluster.run.world.run_for(took * moment / MOMENTS);
            cluster.kill(victim);
            finish(&cluster, &workers);
            cluster.run.start(victim);
            cluster.pass(6);
            cluster.await_that("the node leads again", |it| it.leading(victim) > 0);
        }
    }
    assert!(cluster.run.figure(0, "redis_jobs_repeated_total") >= u64::from(MOMENTS));
}

#[test]
fn a_node_that_does_not_confirm_long_replies_holds_up_one_commit() {
    let cluster = Directed::new(3, 1);
    let said = cluster.order(0, "databases");
    let leader = (0..3).find(|node| said.lines().any(|line| line.starts_with(&format!("node {} leads", node + 1)))).expect(&said);
    let push = lines(&[&format!("lpush q {}", "j".repeat(LONG_BYTES))]);
    // Each worker asks for a job when the producer has begun its round.
    let round = Rc::new(Cell::new(0));
    let worker = |number| {
        let (push, round) = (push.clone(), round.clone());
        cluster.connect((leader + 1) % 3, async move |talk, io| {
            talk.ask(&push).await?;
            while round.get() < number {
                io.sleep(Duration::from_millis(1)).await;
            }
            talk.ask(&lines(&["brpop q 0"])).await
        })
    };
    let workers: Vec<_> = (1..=4).map(worker).collect();
    cluster.pass(1);
    cluster.run.world.cut(cluster.machine(leader), cluster.machine((leader + 1) % 3));
    let producer = cluster.connect(leader, async move |talk, io| {
        let mut waits = Vec::new();
        for number in 1..=4 {
            round.set(number);
            io.sleep(Duration::from_millis(10)).await;
            let began = io.now();
            let replies = talk.ask(&lines(&["incr other", "llen q"])).await?;
            assert_eq!(replies[1], [format!(":{}", 4 - number)]);
            waits.push(io.now().since(began) > Duration::from_millis(200));
        }
        Some(waits)
    });
    assert_eq!(cluster.finish(1, &producer).unwrap(), [true, false, false, false]);
    cluster.run.world.heal(cluster.machine(leader), cluster.machine((leader + 1) % 3));
    cluster.pass(2);
    assert!(workers.iter().all(|worker| worker.take_result().flatten().is_some_and(|replies| replies[0][1].len() == LONG_BYTES)));
}

/// A zero in a key takes two bytes at its host, and one in the outbox. A Raft entry is a little smaller than a record of the engine.
#[test]
#[ignore = "full tier"]
fn a_commit_that_its_host_could_not_log_is_refused_and_stops_nobody() {
    let cluster = Directed::new(3, 1);
    let key_of = |host: usize, at: usize| format!("{{k{host}}}{at}{}", "\0".repeat(10_000));
    let mut refused = 0;
    for (host, count) in (1..4).flat_map(|host| (20..26).map(move |count| (host, count))) {
        let keys = Vec::from_iter((0..count).map(|at| key_of(host, at)));
        // The first keys choose the coordinator.
        let pairs = ["k0"; 64].into_iter().chain(keys.iter().map(String::as_str)).flat_map(|key| [key, "v"]);
        let stored = cluster.call(0, None, &Vec::from_iter(["mset"].into_iter().chain(pairs)));
        assert!(stored.as_ref().err().is_none_or(|why| why.starts_with("TooLarge")), "{count} keys: {stored:?}");
        refused += usize::from(stored.is_err());
        cluster.pass(1);
        assert!(cluster.call(0, None, &["set", &keys[0], "w"]).is_ok(), "{count} keys");
    }
    assert!((1..18).contains(&refused), "{refused}");
}
