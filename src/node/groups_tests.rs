//! What the groups of whole simulated nodes share: links, cores and disks.

use super::refusals_tests::{REDIS, VNODES};
use super::simulated::{Cluster, founding};
use ringkv_base::limits::VNODES_DEFAULT;
use ringkv_base::prng::Prng;
use ringkv_cluster::groups::{FIRST, vnode_of};
use ringkv_wire::reply::Batch;
use std::time::Duration;

const OK: &str = "+OK\r\n";
const VALUE_BYTES: usize = 16 * 1024;

fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut batch = Batch::default();
    batch.add(words);
    batch.bytes
}

impl Cluster {
    /// Each core leads a partition of database 0.
    pub(super) fn spread(nodes: u64, cores: u16, vnodes: u32) -> Cluster {
        let mut cluster = Cluster::of(founding(nodes, cores, vnodes));
        assert_eq!(cluster.say(1, "database spread 0"), OK);
        cluster.await_answer("database show 0", "state:spread");
        cluster.within(60, |it| it.members().all(|id| it.total(id, "partitions_leading") == u64::from(cores)));
        cluster.pass(3);
        cluster
    }

    pub(super) fn pass(&self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds));
    }

    #[track_caller]
    pub(super) fn say(&mut self, id: u64, line: &str) -> String {
        self.talk(60, (id, REDIS), vec![request(&Vec::from_iter(line.split(' ').map(str::as_bytes)))])
    }

    #[track_caller]
    pub(super) fn await_answer(&mut self, line: &str, part: &str) {
        let has_come = (0..20).any(|_| {
            self.pass(1);
            self.say(1, line).contains(part)
        });
        assert!(has_come, "{}", self.say(1, line));
    }

    /// Sets these keys to random bytes, and returns the last answer.
    fn fill(&mut self, id: u64, keys: std::ops::Range<u64>) -> String {
        let set = |key: u64| {
            let mut prng = Prng::new(key);
            request(&[b"set", key.to_string().as_bytes(), &Vec::from_iter((0..VALUE_BYTES).map(|_| prng.below(256) as u8))])
        };
        self.talk(60, (id, REDIS), keys.map(set).collect())
    }

    fn sum(&self, name: &str) -> u64 {
        self.members().map(|id| self.total(id, name)).sum()
    }

    /// The names of the files and folders on a node's disk that begin so.
    fn names(&self, id: u64, prefix: &str) -> std::collections::BTreeSet<String> {
        let tree = self.world.tree(self.node(id).machine);
        tree.keys().flat_map(|path| path.split('/')).filter(|name| name.starts_with(prefix)).map(str::to_owned).collect()
    }

    /// The sockets of a node, and the messages that it sends in a second.
    fn idle_cost(&self) -> (u64, u64) {
        self.world.kill(self.node(self.members().end() + 1).machine);
        self.pass(6);
        let (nodes, (_, before)) = (*self.members().end(), self.world.traffic());
        self.pass(10);
        let (connections, sent) = self.world.traffic();
        (2 * connections as u64 / nodes, (sent - before) / 10 / nodes)
    }
}

#[test]
#[ignore = "full tier"]
fn an_idle_node_costs_little_more_in_a_larger_cluster() {
    let [small, large] = [3, 12].map(|nodes| Cluster::spread(nodes, 2, 256).idle_cost());
    assert!(large.0 <= 160 && 2 * large.1 <= 3 * small.1, "{small:?}, {large:?}");
}

#[test]
#[ignore = "it simulates 320 cores; `scripts/bench.sh groups` runs it"]
fn twenty_nodes_of_sixteen_cores_need_few_sockets() {
    let (sockets, messages) = Cluster::spread(20, 16, VNODES_DEFAULT).idle_cost();
    let counted = format!("{sockets} sockets, and sends about {} messages", messages.next_multiple_of(100));
    assert!(
        sockets <= 2_000 && include_str!("../../docs/operations/sizing.md").replace(',', "").contains(&counted.replace(',', "")),
        "{counted}"
    );
}

/// Runs a command for longer than an election takes. Returns its answer.
fn run_without_election(cluster: &mut Cluster, words: &[&[u8]]) -> String {
    // Simulated time passes only when a core reads its clock. With twice this pause, its timers alone fill a core.
    for id in cluster.members() {
        cluster.world.faults(cluster.node(id).machine, |faults| (faults.pause_one_in, faults.pause_us_max) = (1, 1_000));
    }
    let (terms, began) = (cluster.sum("partition_terms"), cluster.world.now());
    let answer = cluster.talk(600, (1, REDIS), vec![request(words)]);
    let took = cluster.world.now().since(began);
    cluster.pass(3);
    assert!(took > Duration::from_secs(3), "{took:?} is too short for an election: {answer}");
    assert_eq!((cluster.sum("partition_terms"), cluster.sum("partitions_leading")), (terms, 3));
    answer
}

#[test]
#[ignore = "full tier"]
fn a_long_script_costs_no_group_of_its_core_the_leadership() {
    let script = b"for n = 1, 70000000 do end return redis.call('incr', KEYS[1])";
    assert_eq!(run_without_election(&mut Cluster::spread(3, 1, VNODES), &[b"eval", script, b"1", b"n"]), ":1\r\n");
}

#[test]
#[ignore = "full tier"]
fn a_large_command_costs_no_group_of_its_core_the_leadership() {
    let mut cluster = Cluster::spread(3, 1, VNODES);
    let rounds = 100;
    for round in 0..rounds {
        let members: String = (0..1_000).map(|at| format!(" {at}")).collect();
        assert_eq!(cluster.say(1, &format!("rpush {{a}}from{members}")), format!(":{}000\r\n", round + 1));
    }
    assert_eq!(run_without_election(&mut cluster, &[b"sort", b"{a}from", b"store", b"{a}to"]), format!(":{rounds}000\r\n"));
}

#[test]
#[ignore = "full tier"]
fn groups_that_have_filled_their_disks_go_on_reading_and_deleting() {
    let mut cluster = Cluster::spread(3, 2, 64);
    for machine in cluster.members().map(|id| cluster.node(id).machine) {
        cluster.world.set_capacity(machine, cluster.world.disk_bytes(machine) + (8 << 20));
    }
    let (mut stored, mut refused) = (Vec::new(), 0);
    while refused < 200 {
        let key = stored.len() as u64 + refused;
        match cluster.fill(1, key..key + 1) {
            answer if answer == OK => stored.push(key),
            answer if answer.starts_with("-OOM ") => refused += 1,
            answer => panic!("{answer}"),
        }
    }
    cluster.pass(5);
    for key in &stored {
        assert_eq!(cluster.say(2, &format!("strlen {key}")), format!(":{VALUE_BYTES}\r\n"));
        assert_eq!(cluster.say(3, &format!("del {key}")), ":1\r\n");
    }
    cluster.await_answer("mset a 1 b 2 c 3 d 4 e 5 f 6", OK);
}

#[test]
#[ignore = "full tier"]
fn a_node_that_was_away_catches_up_without_a_copy() {
    let mut cluster = Cluster::healthy();
    let [leader, away, other] = cluster.roles();
    assert_eq!(cluster.fill(leader, 0..600), OK);
    cluster.pass(2);
    cluster.world.kill(cluster.node(away).machine);
    let data = cluster.names(away, "data-");
    // This is more than the whole log holds.
    assert_eq!(cluster.fill(leader, 600..900), OK);
    cluster.pass(1);
    assert!(cluster.total(leader, "databases_backlog_bytes") > 4 << 20);
    cluster.restart(away);
    cluster.within(30, |it| it.sum("databases_backlog_bytes") == 0 && it.sum("databases_replica_lag_entries") == 0);
    assert!(data.len() == 1 && cluster.names(away, "data-") == data, "a copy has another name than {data:?}");
    // Only the node that was away has the last write, so it must lead.
    cluster.world.kill(cluster.node(other).machine);
    assert_eq!(cluster.fill(leader, 900..901), OK);
    cluster.world.kill(cluster.node(leader).machine);
    cluster.restart(other);
    cluster.within(30, |it| it.total(away, "databases_leading") == 1);
    cluster.pass(1);
    assert_eq!(cluster.say(away, "dbsize"), ":901\r\n");
}

#[test]
#[ignore = "full tier"]
fn a_copy_waits_for_room_on_the_disk() {
    let mut cluster = Cluster::healthy();
    let [leader, away, _] = cluster.roles();
    let machine = cluster.node(away).machine;
    cluster.world.kill(machine);
    // The same keys again and again: the entries become larger than a copy.
    (0..6).for_each(|_| assert_eq!(cluster.fill(leader, 0..200), OK));
    let (used, data) = (cluster.world.disk_bytes(machine), cluster.names(away, "data-"));
    cluster.world.set_capacity(machine, used + (3 << 20));
    cluster.restart(away);
    cluster.within(30, |it| it.node(away).log.lock().unwrap().contains("waits for room on the disk"));
    assert_eq!(cluster.names(away, "data-"), data);
    cluster.world.set_capacity(machine, 1 << 30);
    cluster.within(60, |it| it.total(leader, "databases_replica_lag_entries") == 0);
    assert_ne!(cluster.names(away, "data-"), data);
}

#[test]
#[ignore = "full tier"]
fn groups_without_keys_end_and_others_take_their_place() {
    let mut cluster = Cluster::spread(3, 2, 64);
    assert_eq!(cluster.fill(1, 0..60), OK);
    let folders = cluster.names(1, "databases");
    assert_eq!(folders.len(), 6);
    assert_eq!(cluster.say(1, "database gather 0"), OK);
    cluster.within(120, |it| it.members().all(|id| it.names(id, "databases").len() == 1));
    assert_eq!(cluster.say(2, "dbsize"), ":60\r\n");
    assert_eq!(cluster.say(1, "database spread 0"), OK);
    cluster.await_answer("database show 0", "state:spread");
    assert_eq!(cluster.say(3, "dbsize"), ":60\r\n");
    assert_eq!(cluster.names(1, "databases").difference(&folders).count(), 5);
}

#[test]
#[ignore = "full tier"]
fn sources_that_are_also_targets_exchange_their_keys_through_a_failover() {
    let mut cluster = Cluster::spread(3, 2, 64);
    let keys = |round: u64| (0..200).map(move |at| format!("k:{}:{round}", at + round));
    for round in 0..20 {
        assert_eq!(cluster.say(1, &keys(round).fold("mset".to_owned(), |line, key| format!("{line} {key} 1"))), OK);
    }
    for rule in ["together", "spread"] {
        let [leader, other, _] = cluster.roles();
        assert_eq!(cluster.say(leader, &format!("database {rule} 0 k:*:")), OK);
        cluster.world.kill(cluster.node(other).machine);
        cluster.restart(other);
        cluster.pass(6);
        cluster.await_answer("database show 0", "state:spread");
        for round in 0..20 {
            assert_eq!(cluster.say(2, &keys(round).fold("exists".to_owned(), |line, key| format!("{line} {key}"))), ":200\r\n");
        }
        assert_eq!(cluster.say(3, "dbsize"), ":4000\r\n");
    }
}

#[test]
fn a_pipeline_of_scripts_with_undeclared_keys_shares_its_commits() {
    let mut cluster = Cluster::spread(3, 1, VNODES);
    // It takes too much work for one batch. A wrong guess about a key makes it fail, and so does the 50th run.
    let script = "local n = redis.call('incr', KEYS[1]) for _ = 1, 100 do redis.call('get', 'step') end \
                  redis.call('set', 'job' .. n, redis.call('get', 'job' .. (n - 1)) + redis.call('get', 'step')) \
                  if n == 50 then return redis.call('lpop', 'step') end return n";
    assert_eq!(cluster.say(1, "mset job0 0 step 3"), OK);
    let sha = cluster.talk(60, (1, REDIS), vec![request(&[b"script", b"load", script.as_bytes()])]);
    cluster.pass(1);
    let before = cluster.total(1, "databases_log_index");
    cluster.talk(60, (1, REDIS), vec![request(&[b"evalsha", &sha.as_bytes()[5..45], b"3", b"a", b"b", b"c"]).repeat(200)]);
    cluster.await_answer("mget a job200", "$3\r\n200\r\n$3\r\n600\r\n");
    let entries = cluster.total(1, "databases_log_index") - before;
    assert!(entries < 100, "{entries} entries");
}

#[test]
#[ignore = "full tier"]
fn a_node_that_starts_while_the_first_group_is_down_reaches_the_others() {
    let mut cluster = Cluster::spread(6, 1, 64);
    (0..30).for_each(|key| assert_eq!(cluster.say(1, &format!("set {key} v")), OK));
    // The lines of the first group close.
    cluster.pass(10);
    let owners = Vec::from_iter(founding(6, 1, 64).replicas(vnode_of(FIRST), 3).owners.iter().map(|at| u64::from(*at) + 1));
    let other = cluster.members().find(|id| !owners.contains(id)).unwrap();
    owners[..2].iter().for_each(|id| cluster.world.kill(cluster.node(*id).machine));
    let served = |cluster: &mut Cluster| {
        cluster.pass(10);
        Vec::from_iter((0..30).filter(|key| cluster.say(other, &format!("get {key}")) == "$1\r\nv\r\n"))
    };
    let before = served(&mut cluster);
    cluster.world.kill(cluster.node(other).machine);
    cluster.restart(other);
    assert!((1..30).contains(&before.len()), "{before:?}");
    assert_eq!(served(&mut cluster), before);
    let size = cluster.say(other, "dbsize");
    assert!(size.starts_with("-CLUSTERDOWN "), "{size}");
}
