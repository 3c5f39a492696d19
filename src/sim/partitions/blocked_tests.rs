//! Crowds of blocked clients: their number must not raise the cost of any one of them, or the memory of a node.

use super::directed::Directed;
use crate::databases::{Talk, lines, pipeline};
use ringkv_io::Task;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

type Client = Task<Option<String>>;

/// Sends commands, with `; ` between them. The task gives the last reply.
pub(super) fn send(cluster: &Directed, node: usize, commands: &str) -> Client {
    let commands = pipeline(commands);
    cluster.connect(node, async move |talk, _| Some(talk.ask(&commands).await?.pop()?.join(" ")))
}

pub(super) fn ask(cluster: &Directed, commands: &str) -> String {
    cluster.await_client(&send(cluster, 0, commands))
}

pub(super) fn pass_ms(cluster: &Directed, ms: u64) {
    cluster.run.world.run_for(Duration::from_millis(ms));
}

/// A number in the INFO of node 0.
fn info(cluster: &Directed, name: &str) -> usize {
    let text = ask(cluster, "info everything");
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("INFO has that line")
}

/// These lie in all partitions.
pub(super) const KEYS: &str = "k0 k1 k2 k3 k4 k5";

fn create_group(cluster: &Directed, group: &str) {
    ask(cluster, &Vec::from_iter(KEYS.split(' ').map(|key| format!("xgroup create {key} {group} $ mkstream"))).join("; "));
}

#[test]
#[ignore = "full tier"]
fn a_storm_of_workers_blocks_without_lock_conflicts_and_a_job_runs_one_command() {
    let cluster = Directed::steady();
    let first = send(&cluster, 1, &format!("brpop {KEYS} 0"));
    pass_ms(&cluster, 50);
    let workers = Vec::from_iter((0..200).map(|at| send(&cluster, 0, &format!("brpop own{} {KEYS} 0", at % 50))));
    pass_ms(&cluster, 100);
    assert_eq!(["blocked_clients", "crossing_commands", "crossing_conflicts"].map(|name| info(&cluster, name)), [200, 0, 0]);
    for key in KEYS.split(' ') {
        ask(&cluster, &format!("lpush {key} job"));
        pass_ms(&cluster, 50);
    }
    assert_eq!(cluster.await_client(&first), "k0 job");
    assert_eq!((workers.iter().filter(|worker| worker.is_done()).count(), info(&cluster, "crossing_commands")), (5, 6));
}

#[test]
#[ignore = "full tier"]
fn commands_that_need_not_block_get_their_replies() {
    let cluster = Directed::steady();
    ask(&cluster, &format!("set text x; xadd s 1-1 f v; xadd s 2-1 f v; xdel s 2-1; rpush full{}", " job".repeat(30)));
    for (command, start) in [
        ("blpop @ text 0", "-WRONGTYPE"),
        ("blmpop 0 6 @ sideways", "-ERR syntax"),
        ("xread block 0 streams @ $ $ $ $ $ x", "-ERR Invalid"),
        ("xread block 0 streams @ text $ $ $ $ $ $ $", "-WRONGTYPE"),
        ("xread block 0 streams @ s $ $ $ $ $ $ 0", "s 1-1"),
        ("xreadgroup group g c block 0 streams @ > > > > > >", "-NOGROUP"),
    ] {
        let said = ask(&cluster, &command.replace('@', KEYS));
        assert!(said.starts_with(start), "{command}: {said}");
    }
    assert!(!ask(&cluster, &format!("xread block 50 streams {KEYS} s $ $ $ $ $ $ 1-1")).contains("f v"));
    // The wait for a turn does not count as a timeout.
    for worker in Vec::from_iter((0..30).map(|at| send(&cluster, at % 3, &format!("blpop {KEYS} full 0.001")))) {
        assert_eq!(cluster.await_client(&worker), "full job");
    }
}

#[test]
#[ignore = "full tier"]
fn idle_consumers_end_their_polls_on_time() {
    let (cluster, polls) = (Directed::steady(), Rc::new(Cell::new(0)));
    create_group(&cluster, "g");
    for at in 0..120 {
        let (command, id) = if at % 2 == 0 { (format!("xreadgroup group g c{at}"), " >") } else { ("xread".to_owned(), " $") };
        let command = lines(&[&format!("{command} block 1000 streams {}{}", &KEYS[3 * (at % 3)..], id.repeat(6 - at % 3))]);
        let (port, polls) = (cluster.redis_port(at / 40), polls.clone());
        drop(cluster.spawn(async move |io| {
            let talk = Talk::open(&io, port).await.expect("the node listens");
            while talk.send(&command).await && talk.receive(1).await.is_some_and(|replies| replies[0] == b"*-1\r\n") {
                polls.update(|count| count + 1);
            }
        }));
    }
    pass_ms(&cluster, 4_500);
    assert_eq!((polls.get(), info(&cluster, "crossing_commands")), (4 * 120, 0));
    let consumers = ask(&cluster, "xinfo consumers k5 g");
    let idle_ms = Vec::from_iter(consumers.split("idle :").skip(1).map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()));
    assert_eq!(idle_ms.len(), 60);
    assert!(idle_ms.iter().all(|ms| *ms < 3_500), "{idle_ms:?}");
}

#[test]
#[ignore = "full tier"]
fn a_crowd_outlives_a_failover_and_each_job_is_done_once() {
    for killed in [1, 2] {
        let mut cluster = Directed::spread();
        let workers = Vec::from_iter((0..60).map(|at| send(&cluster, 0, &format!("brpop {} 0", &KEYS[3 * (at % 4)..]))));
        let reader = send(&cluster, 0, "xread block 0 streams s0 s1 s2 s3 s4 $ $ $ $ $");
        cluster.pass(1);
        let push = |from: usize| Vec::from_iter((from..from + 30).map(|job| format!("lpush k{} {job}", 3 + job % 3))).join("; ");
        ask(&cluster, &push(0));
        cluster.kill(killed);
        ask(&cluster, &(push(30) + "; xadd s3 1-1 f v"));
        let done = BTreeSet::from_iter(workers.iter().map(|worker| cluster.await_client(worker)));
        assert_eq!(done, BTreeSet::from_iter((0..60).map(|job| format!("k{} {job}", 3 + job % 3))));
        assert_eq!(cluster.await_client(&reader), "s3 1-1 f v");
    }
}

#[test]
#[ignore = "full tier"]
fn readers_of_a_large_entry_share_one_buffer() {
    const ENTRY_BYTES: usize = 100_000;
    let (cluster, value) = (Directed::steady(), "v".repeat(ENTRY_BYTES));
    for (id, streams) in [(1, "k0 $".to_owned()), (2, format!("{KEYS} $ $ $ $ $ $"))] {
        let readers = Vec::from_iter((0..120).map(|at| send(&cluster, at % 3, &format!("xread block 0 streams {streams}"))));
        pass_ms(&cluster, 200);
        ask(&cluster, &format!("xadd k0 {id}-1 f {value}"));
        for reader in &readers {
            assert!(cluster.await_client(reader) == format!("k0 {id}-1 f {value}"));
        }
        // Cores publish their metrics now and then.
        cluster.pass(2);
        for node in 0..3 {
            let peak = cluster.run.figure(node, "account_peak_bytes") as usize;
            assert!((1..30 * ENTRY_BYTES).contains(&peak), "{streams}: node {node} has held {peak} bytes");
        }
    }
}

/// The replies together are more than a leader has room for.
#[test]
#[ignore = "full tier"]
fn many_groups_get_a_large_entry_as_the_leader_has_room() {
    const GROUPS: usize = 72;
    let (cluster, value) = (Directed::steady(), "v".repeat(200_000));
    (0..GROUPS).for_each(|group| create_group(&cluster, &group.to_string()));
    let streams = |group: usize| if group < 12 { format!("{KEYS} > > > > > >") } else { "k0 >".to_owned() };
    let read = |group| send(&cluster, group % 3, &format!("xreadgroup group {group} c block 0 streams {}", streams(group)));
    let readers = Vec::from_iter((0..GROUPS).map(read));
    pass_ms(&cluster, 200);
    ask(&cluster, &format!("xadd k0 1-1 f {value}"));
    for reader in &readers {
        assert!(cluster.await_client(reader) == format!("k0 1-1 f {value}"));
    }
    cluster.pass(2);
    assert_eq!(cluster.total("account_held_bytes"), 0);
}

#[test]
#[ignore = "full tier"]
fn a_blocked_worker_takes_nothing_once_its_user_has_lost_the_right() {
    let cluster = Directed::steady();
    for (node, keys) in [(0, "k0"), (1, "k0"), (2, "k0"), (1, KEYS)] {
        ask(&cluster, "del k0; acl setuser app on nopass ~* +@all");
        pass_ms(&cluster, 3_000);
        let worker = send(&cluster, node, &format!("auth app x; brpop {keys} 0"));
        pass_ms(&cluster, 100);
        assert!(!worker.is_done());
        ask(&cluster, "acl setuser app -brpop");
        pass_ms(&cluster, 3_000);
        ask(&cluster, "lpush k0 job");
        let reply = cluster.await_client(&worker);
        assert!(reply.starts_with("-NOPERM"), "{keys} at node {node}: {reply}");
        assert_eq!(ask(&cluster, "llen k0"), ":1");
    }
}
