//! A database that is spread over the nodes of a real cluster.

use super::is_settled;
use super::{Ends, PAUSE};
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answer, answers, is_refusal, keys_at_rest, tool, without_election};
use crate::common::typed::Typed;
use crate::common::{Node, PATIENCE, becomes, one_core, run, two_cores};
use ringkv::config::exit;
use ringkv::wire::command::Level;
use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

const ACCOUNTS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const TRANSFER: &str = "redis.call('decr',ARGV[1]) redis.call('incr',ARGV[2]) local job='job:'..ARGV[1] \
    if redis.call('exists',job)==1 then redis.call('rename',job,job..':taken') else redis.call('rename',job..':taken',job) end \
    return redis.call('incr',ARGV[3])";
pub(super) const KEYS: usize = 2_000;

fn fill(node: &Node) {
    let pairs: String =
        (0..KEYS).map(|at| format!(" key:{at} {at}")).chain(ACCOUNTS.map(|name| format!(" {name} 100 job:{name} 1"))).collect();
    let members: String = (0..2_000).map(|at| format!(" {at} m{at}")).collect();
    answers(node, &[(&format!("mset{pairs}"), "+OK"), ("zunionstore board 1 none", ":0"), (&format!("zadd board{members}"), ":2000")]);
}

pub(super) fn is_filled(node: &Node) {
    answers(node, &[("mget key:1 key:2 key:3 key:1999", "[1 2 3 1999]"), ("get key:4", "4"), ("zrange board 0 1", "[m0 m1]")]);
    let jobs = ACCOUNTS.map(|name| format!("job:{name} job:{name}:taken")).join(" ");
    answers(node, &[(&format!("exists {jobs}"), ":8")]);
    let sum = "local sum=0 for _,name in ipairs(ARGV) do sum=sum+redis.call('get',name) end return sum";
    answers(node, &[(&format!("eval \"{sum}\" 0 {}", ACCOUNTS.join(" ")), ":800")]);
}

pub(super) fn spread_cluster() -> Cluster {
    let cluster = Cluster::start();
    fill(cluster.node(0));
    answers(cluster.node(1), &[("database spread 0", "+OK")]);
    assert!(keys_at_rest(cluster.node(2), NODES).iter().all(|keys| *keys > KEYS / 4));
    cluster
}

/// Transfers and counts through one node until it is told to stop. A count that is answered must follow the last one, but for commands
/// whose connection has ended. Returns how often it ended without a refusal; drops in a row count once.
fn keep_transferring(address: SocketAddr, name: &str, answered: &AtomicU64, rush_until: &AtomicU64, is_over: &AtomicBool) -> usize {
    let (mut last, mut doubts, mut drops, mut client) = (0, 0, 0, Typed::connect(address));
    for at in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let (from, to) = (ACCOUNTS[at % 8], ACCOUNTS[at / 8 % 8]);
        let line = if at % 2 == 0 { format!("eval \"{TRANSFER}\" 0 {from} {to} {name}") } else { format!("incr {name}") };
        let answer = client.try_ask(&line);
        if let Some(count) = answer.strip_prefix(':').and_then(|count| count.parse::<u64>().ok()) {
            assert!((last + 1..=last + 1 + doubts).contains(&count), "{count} follows {last}, with {doubts} unknown commands");
            (last, doubts) = (count, 0);
            answered.fetch_add(1, Ordering::Relaxed);
        } else {
            assert!(is_refusal(&answer), "{line}: {answer}");
            drops += usize::from(answer.is_empty() && doubts == 0);
            doubts += u64::from(answer.is_empty());
            client = Typed::connect(address);
        }
        if answered.load(Ordering::Relaxed) >= rush_until.load(Ordering::Relaxed) {
            thread::sleep(2 * PAUSE);
        }
    }
    drops
}

/// Runs `faults` while two clients of the first node work. Its second argument waits until they have done some more. They run at full
/// speed then and into the next fault. Each may lose its connection once for each leader that logs its resignation meanwhile.
pub(super) fn under_load(cluster: &mut Cluster, faults: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let (answered, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let resignations = |cluster: &Cluster| cluster.said().matches("no longer leads").count();
    let (address, rush_until, before) = (cluster.node(0).redis, &AtomicU64::new(0), resignations(cluster));
    let work = || {
        let wanted = answered.load(Ordering::Relaxed) + 50;
        rush_until.store(wanted + 50, Ordering::Relaxed);
        assert!(becomes(PATIENCE, || answered.load(Ordering::Relaxed) >= wanted), "the clients are stuck");
    };
    let drops = thread::scope(|scope| {
        let ends = Ends(is_over);
        let clients =
            ["count:one", "count:two"].map(|name| scope.spawn(move || keep_transferring(address, name, answered, rush_until, is_over)));
        faults(cluster, &work);
        work();
        drop(ends);
        clients.map(|client| client.join().expect("its counts are right"))
    });
    let excused = resignations(cluster) - before;
    assert!(drops.iter().all(|drops| *drops <= excused), "{drops:?} drops, {excused} resignations\n{}", cluster.said());
}

#[test]
fn commands_over_several_nodes_stay_atomic_and_happen_once_while_nodes_are_killed() {
    let mut cluster = spread_cluster();
    under_load(&mut cluster, |cluster, work| {
        for killed in [1, 2] {
            work();
            cluster.kill(killed);
            work();
            is_filled(cluster.node(0));
            cluster.restart(killed);
            tool(cluster.node(0), "cluster can-stop 3");
        }
    });
    (0..NODES).for_each(|at| is_filled(cluster.node(at)));
    cluster.snapshot(0, "one");
    let verified = run(&["verify", cluster.data(0).join("snapshots/one").to_str().unwrap()]);
    assert!(verified.code == exit::CLEAN && verified.out.contains("databases-"), "{verified:?}");
    answers(cluster.node(1), &[("database gather 0", "+OK")]);
    assert!(becomes(PATIENCE, || cluster.node(0).run(&["database", "show", "0"]).out.contains("state: gathered")));
    is_filled(cluster.node(2));
}

/// The `MSET` sets the clocks of all groups alike. Their trees then get ids from equal values of the clock.
#[test]
fn one_command_reads_large_collections_of_all_groups() {
    let cluster = spread_cluster();
    let check = "for _,tag in ipairs(ARGV) do for _,item in ipairs(redis.call('lrange','{'..tag..'}list',0,-1)) do \
                 if item:sub(1,1)~=tag then return item end end end return 'own'";
    let pushes = ["a", "b", "c"].map(|tag| format!("rpush {{{tag}}}list{}", format!(" {}", tag.repeat(400)).repeat(100)));
    for _ in 0..20 {
        let pushed = pushes.iter().map(|line| (line.as_str(), ":100"));
        let dialogue =
            [("mset {a}list 1 {b}list 1 {c}list 1", "+OK"), ("del {a}list {b}list {c}list", ":3"), ("mset {a}1 1 {b}1 1 {c}1 1", "+OK")]
                .into_iter()
                .chain(pushed);
        answers(cluster.node(0), &dialogue.collect::<Vec<_>>());
        answers(cluster.node(0), &[(&format!("eval \"{check}\" 0 a b c"), "own")]);
    }
}

#[test]
fn maxmemory_holds_for_a_client_that_writes_only_to_other_partitions() {
    let (cluster, value) = (spread_cluster(), "v".repeat(10_000));
    for [own, one, other] in [["a", "b", "c"], ["b", "c", "a"], ["c", "a", "b"]] {
        without_election(&cluster, |_| {
            answers(cluster.node(0), &[("flushall", "+OK"), ("config set maxmemory 2000000", "+OK")]);
            let mut client = Typed::connect(cluster.node(0).redis);
            // A blocking command takes the session to the partition of its key.
            client.try_ask(&format!("blpop {own} 0.01"));
            let mut said = (0..111).map(|at| (at, client.try_ask(&format!("mset {{{one}}}{at} {value} {{{other}}}{at} {value}"))));
            match said.find(|(_, answer)| answer != "+OK") {
                Some((95.., answer)) if answer.starts_with("-OOM ") => Ok(()),
                refusal => Err(format!("{refusal:?}")),
            }
        });
    }
}

/// The error says what a client has noticed. An election would disconnect the listeners.
fn listen(cluster: &Cluster, round: u32) -> Result<(), String> {
    let (mut subscriber, mut worker) = (Typed::connect(cluster.node(0).redis), Typed::connect(cluster.node(1).redis));
    let (mut cacher, mut writer) = (Typed::connect_resp3(cluster.node(1).redis), Typed::connect(cluster.node(2).redis));
    let mut got = vec![writer.try_ask("config set notify-keyspace-events E$"), subscriber.try_ask("psubscribe __keyevent@0__:setrange")];
    let mut wanted = vec!["+OK".to_owned(), "[psubscribe __keyevent@0__:setrange :1]".to_owned()];
    got.push(cacher.try_ask("client tracking on"));
    wanted.push("+OK".to_owned());
    for key in ["a", "b", "c"].map(|tag| format!("{{{tag}}}{round}")) {
        let queue = format!("{key}:jobs");
        worker.send(&format!("blpop {queue} {{d}}other 30"));
        got.extend([cacher.try_ask(&format!("strlen {key}")), writer.try_ask(&format!("setrange {key} 0 x"))]);
        got.extend([subscriber.try_ask(""), cacher.try_ask(""), writer.try_ask(&format!("rpush {queue} job")), worker.try_ask("")]);
        let event = format!("[pmessage __keyevent@0__:setrange __keyevent@0__:setrange {key}]");
        wanted.extend([":0".into(), ":1".into(), event, format!("[invalidate [{key}]]"), ":1".into(), format!("[{queue} job]")]);
    }
    if got == wanted { Ok(()) } else { Err(got.join(",")) }
}

#[test]
fn messages_scripts_functions_and_settings_reach_every_partition() {
    let cluster = spread_cluster();
    without_election(&cluster, |round| listen(&cluster, round));
    for version in [1, 2] {
        let library = format!(r##"function load replace "#!lua name=l\nredis.register_function('f', function() return {version} end)""##);
        answers(cluster.node(0), &[(&library, "l")]);
        let script = answer(cluster.node(0), "script load \"return redis.call('strlen', KEYS[1])\"");
        for key in ["a", "b", "c"] {
            // A blocking command takes the session to the partition of its key.
            let (pop, call, eval) = (format!("blpop {{{key}}}none 0.01"), format!("fcall f 1 {key}"), format!("evalsha {script} 1 {key}"));
            answers(
                cluster.node(1),
                &[(&pop, "*-1"), (&call, &format!(":{version}")), (&eval, ":3"), ("config get timeout", "[timeout 0]")],
            );
        }
    }
    let changed = [("watch a b c", "+OK"), ("incrby c 0", ":100"), ("multi", "+OK"), ("incr a", "+QUEUED"), ("exec", "*-1")];
    answers(cluster.node(2), &changed);
    let is_spread = "-ERR a cluster cannot swap a spread database; gather it first with `ringkv database gather`";
    answers(cluster.node(2), &[("incrby b 0", ":100"), ("wait 2 0", ":2"), ("swapdb 0 1", is_spread), ("swapdb 1 2", "+OK")]);
    answers(cluster.node(1), &[("blpop {a}none 0.01", "*-1"), ("copy a a db 1 replace", ":1"), ("select 1", "+OK"), ("get a", "100")]);
    answers(cluster.node(0), &[("flushall", "+OK"), ("mset a 1 b 2 c 3", "+OK"), ("dbsize", ":3")]);
    without_election(&cluster, |_| {
        let info = answer(cluster.node(0), "info keyspace");
        if info.lines().any(|line| line.starts_with("db0:keys=3,")) { Ok(()) } else { Err(info) }
    });
}

#[test]
fn a_spread_node_grows_into_a_cluster_and_each_new_node_takes_its_share() {
    let mut cluster = Cluster::plan(1, &[]);
    let cores = two_cores().unwrap_or_else(one_core);
    let alone = Node::start(&cluster.data(0), &["--cores", &cores, "--memory", "128MiB", "--vnodes", "64", "--spread", "0"]);
    fill(&alone);
    alone.kill();
    cluster.restart(0);
    is_filled(cluster.node(0));
    under_load(&mut cluster, |cluster, work| {
        for id in 2..=4 {
            work();
            cluster.restart(id - 1);
            assert!(becomes(PATIENCE, || is_settled(&mut cluster.client(0, Level::One), id)));
        }
        let keys = keys_at_rest(cluster.node(3), 4);
        assert!(keys.iter().all(|keys| keys.abs_diff(KEYS / 4) < KEYS / 40), "{keys:?}");
    });
    is_filled(cluster.node(3));
}

/// The names of a node's own threads, and the number of its TCP sockets whose other end it holds, too.
fn threads_and_self_sockets(node: &Node) -> (Vec<String>, usize) {
    let entries = |name: &str| fs::read_dir(format!("/proc/{}/{name}", node.pid())).unwrap().flatten().map(|entry| entry.path());
    let names = entries("task").filter_map(|task| fs::read_to_string(task.join("comm")).ok());
    let held: Vec<_> = entries("fd").filter_map(|fd| fs::read_link(fd).ok()).collect();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let ends: Vec<_> = rows.filter(|row| held.contains(&format!("socket:[{}]", row[9]).into())).map(|row| (row[1], row[2])).collect();
    assert!(!ends.is_empty());
    (names.filter(|name| name.starts_with("ringkv")).collect(), ends.iter().filter(|(here, there)| ends.contains(&(there, here))).count())
}

#[test]
fn partitions_need_no_thread_and_no_socket_of_their_own_also_with_more_cores_than_cpus() {
    let cluster = Cluster::plan(1, &["--memory", "256MiB"]);
    let cores = ringkv::io::host::allowed_cpus().first_chunk().map_or("0-3".to_owned(), |[a, b, c, d]| format!("{a},{b},{c},{d}"));
    let node = cluster.launch(0, &["--cores", &cores]);
    fill(&node);
    let (threads, _) = threads_and_self_sockets(&node);
    answers(&node, &[("database spread 0", "+OK")]);
    keys_at_rest(&node, 4);
    is_filled(&node);
    assert_eq!(threads_and_self_sockets(&node), (threads, 0));
}
