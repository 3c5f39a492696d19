//! What a Redis client reads after READONLY. Database 0 is spread, and database 1 is not.

use super::directed::{Directed, keys};
use crate::databases::{Talk, lines};
use ringkv_io::Task;
use ringkv_wire::command::Level;
use std::rc::Rc;
use std::time::Duration;

struct Client(Rc<Talk>);

fn finish<T>(cluster: &Directed, task: Task<Option<T>>) -> T {
    cluster.finish(60, &task).expect("the node answers")
}

impl Client {
    fn open(cluster: &Directed, node: usize, database: u8) -> Client {
        let client = Client(Rc::new(finish(cluster, cluster.connect(node, async |talk, _| Some(talk)))));
        assert_eq!(client.ask(cluster, &format!("select {database}")), "+OK");
        client
    }

    fn readonly(cluster: &Directed, node: usize, database: u8) -> Client {
        let client = Client::open(cluster, node, database);
        assert_eq!(client.ask(cluster, "readonly"), "+OK");
        client
    }

    fn begin(&self, cluster: &Directed, line: &str) -> Task<Option<String>> {
        let (talk, words) = (self.0.clone(), line.split_whitespace().map(str::to_owned).collect());
        cluster.spawn(async move |_| Some(talk.ask(&[words]).await?.concat().join(" ")))
    }

    /// An empty line takes the next message.
    fn ask(&self, cluster: &Directed, line: &str) -> String {
        finish(cluster, self.begin(cluster, line))
    }

    /// Reads each key with a GET, and asserts how the reply begins. An empty text stands for nil.
    #[track_caller]
    fn expect_all(&self, cluster: &Directed, wanted: &str) {
        let gets: Vec<_> = keys().iter().flat_map(|key| lines(&[&format!("get {key}")])).collect();
        let talk = self.0.clone();
        for reply in finish(cluster, cluster.spawn(async move |_| talk.ask(&gets).await)) {
            assert_eq!(reply.concat().split(' ').next(), Some(wanted), "{reply:?}");
        }
    }
}

fn set_all(value: &str) -> String {
    keys().iter().fold("mset".to_owned(), |line, key| format!("{line} {key} {value}"))
}

fn spread(nodes: usize, cores: u16) -> Directed {
    let cluster = Directed::new(nodes, cores);
    assert_eq!(Client::open(&cluster, 0, 0).ask(&cluster, "database spread 0"), "+OK");
    cluster.pass(10);
    cluster
}

/// Cuts or heals all ways between the three nodes.
fn separate(cluster: &Directed, is_cut: bool) {
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)].map(|(from, to)| (cluster.machine(from), cluster.machine(to))) {
        if is_cut { cluster.run.world.cut(from, to) } else { cluster.run.world.heal(from, to) }
    }
}

#[test]
fn an_idle_follower_shows_a_commit_within_milliseconds() {
    let cluster = Directed::steady();
    let (writer, readers) = (Client::open(&cluster, 0, 1), [0, 1, 2].map(|node| Client::readonly(&cluster, node, 1)));
    for value in ["a", "b", "c"] {
        assert_eq!(writer.ask(&cluster, &set_all(value)), "+OK");
        cluster.run.world.run_for(Duration::from_millis(4));
        for reader in &readers {
            reader.expect_all(&cluster, value);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn no_node_goes_back_behind_wait_or_a_reply_of_the_leader() {
    for (nodes, cores, fsync) in [(3, 1, "always"), (3, 2, "everysec"), (5, 1, "always")] {
        let cluster = spread(nodes, cores);
        assert_eq!(Client::open(&cluster, 0, 0).ask(&cluster, &format!("config set appendfsync {fsync}")), "+OK");
        for (node, database) in (0..nodes).flat_map(|node| [(node, 0), (node, 1)]) {
            let (writer, reader) = (Client::open(&cluster, (node + 1) % nodes, database), Client::readonly(&cluster, node, database));
            assert_eq!([&set_all("a"), "wait 2 0"].map(|line| writer.ask(&cluster, line)), ["+OK", ":2"]);
            reader.expect_all(&cluster, "a");
            assert_eq!(writer.ask(&cluster, &set_all("b")), "+OK");
            assert_eq!(reader.ask(&cluster, "eval_ro return(redis.call('get','k0')) 0"), "b");
            reader.expect_all(&cluster, "b");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn an_invalidation_or_a_notification_never_comes_before_its_data() {
    let cluster = spread(3, 2);
    for (node, database) in (0..3).flat_map(|node| [(node, 0), (node, 1)]) {
        let [writer, listener, tracker] = [(node + 1) % 3, node, node].map(|node| Client::open(&cluster, node, database));
        let (reader, id) = (Client::readonly(&cluster, node, database), listener.ask(&cluster, "client id"));
        let check = |write: &str, key: &str, wanted: &str| {
            let writing = writer.begin(&cluster, write);
            assert!(listener.ask(&cluster, "").starts_with("message "));
            assert_eq!(reader.ask(&cluster, &format!("get {key}")), wanted, "node {node}, database {database}: {write}");
            assert_eq!(finish(&cluster, writing), "+OK");
        };
        listener.ask(&cluster, "subscribe __redis__:invalidate");
        for mode in ["", "bcast"] {
            assert_eq!(tracker.ask(&cluster, &format!("client tracking on redirect {} {mode}", &id[1..])), "+OK");
            for key in keys() {
                tracker.ask(&cluster, &format!("get {key}"));
                check(&format!("set {key} new{mode}"), &key, &format!("new{mode}"));
            }
            check("flushdb", "k0", "");
            assert_eq!(tracker.ask(&cluster, "client tracking off"), "+OK");
        }
        assert_eq!(writer.ask(&cluster, "config set notify-keyspace-events K$"), "+OK");
        listener.ask(&cluster, &format!("subscribe __keyspace@{database}__:k1"));
        check(&set_all("told"), "k1", "told");
    }
}

#[test]
#[ignore = "full tier"]
fn a_deleted_key_stays_deleted_when_leaders_resign_and_nodes_restart() {
    let mut cluster = Directed::steady();
    let (writer, readers) = (Client::open(&cluster, 0, 0), [0, 1, 2].map(|node| Client::readonly(&cluster, node, 0)));
    assert_eq!(writer.ask(&cluster, &set_all("old")), "+OK");
    cluster.pass(1);
    for key in keys() {
        assert_eq!(writer.ask(&cluster, &format!("del {key}")), ":1");
    }
    assert_eq!(writer.ask(&cluster, "wait 2 0"), ":2");
    separate(&cluster, true);
    cluster.pass(10);
    for reader in &readers {
        reader.expect_all(&cluster, "");
    }
    // A new process cannot know what the last one has shown.
    cluster.kill(0);
    cluster.run.start(0);
    cluster.pass(20);
    Client::readonly(&cluster, 0, 0).expect_all(&cluster, "-CLUSTERDOWN");
}

#[test]
fn a_node_that_restarts_alone_has_its_last_write_at_level_one() {
    let mut cluster = Directed::new(3, 1);
    for value in ["old", "new"] {
        cluster.call(0, None, &["set", "key", value]).unwrap();
    }
    let wanted = cluster.call(0, None, &["get", "key"]).unwrap();
    cluster.pass(1);
    for node in 0..3 {
        cluster.kill(node);
    }
    cluster.run.start(0);
    cluster.pass(10);
    assert_eq!(cluster.call(0, Some(Level::One), &["get", "key"]), Ok(wanted));
}

#[test]
#[ignore = "full tier"]
fn replica_serve_stale_data_decides_whether_a_node_answers_without_a_leader() {
    let cluster = Directed::steady();
    let readers = [0, 1, 2].map(|node| Client::readonly(&cluster, node, 0));
    assert_eq!(readers[0].ask(&cluster, &set_all("valid")), "+OK");
    for (setting, alone) in [("no", "-MASTERDOWN"), ("yes", "valid")] {
        assert_eq!(readers[0].ask(&cluster, &format!("config set replica-serve-stale-data {setting}")), "+OK");
        for (is_cut, wanted) in [(true, alone), (false, "valid")] {
            cluster.pass(1);
            separate(&cluster, is_cut);
            cluster.pass(15);
            for reader in &readers {
                reader.expect_all(&cluster, wanted);
            }
        }
    }
    for promise in ["min-replicas-to-write 1", "replica-priority 0", "aof-load-truncated no"] {
        assert!(readers[0].ask(&cluster, &format!("config set {promise}")).starts_with("-ERR CONFIG SET failed"), "{promise}");
    }
}
