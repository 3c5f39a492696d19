//! Pub/Sub and client-side caching in a cluster. Database 0 is spread, and database 1 is not.

use super::directed::{Directed, keys};
use crate::databases::{Talk, lines};
use ringkv_io::Task;
use std::rc::Rc;
use std::time::Duration;

const EMPTY_CACHE: &str = ">2 invalidate _";

struct Client(Rc<Talk>);

#[track_caller]
fn finish<T>(cluster: &Directed, task: Task<T>) -> T {
    cluster.run.world.run_until(Duration::from_secs(120), || task.is_done());
    task.take_result().expect("the task ends")
}

/// The lines of a reply, without the lengths of strings.
fn text_of(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

impl Client {
    /// Connects, and runs some commands.
    fn open(cluster: &Directed, node: usize, commands: &[&str]) -> Client {
        let address = cluster.redis_port(node);
        let client = Client(Rc::new(finish(cluster, cluster.spawn(async move |io| Talk::open(&io, address).await)).unwrap()));
        for command in commands {
            assert!(!client.ask(cluster, command).starts_with('-'), "{command}");
        }
        client
    }

    fn send(&self, cluster: &Directed, commands: &[&str]) {
        let (talk, commands) = (self.0.clone(), lines(commands));
        finish(cluster, cluster.spawn(async move |_| talk.send(&commands).await));
    }

    /// The next reply or push message.
    fn next(&self, cluster: &Directed) -> String {
        let talk = self.0.clone();
        finish(cluster, cluster.spawn(async move |_| talk.receive(1).await)).map_or("-closed".to_owned(), |replies| text_of(&replies[0]))
    }

    fn ask(&self, cluster: &Directed, command: &str) -> String {
        self.send(cluster, &[command]);
        self.next(cluster)
    }

    /// All that comes before the reply to a PING.
    fn drain(&self, cluster: &Directed) -> Vec<String> {
        self.send(cluster, &["ping"]);
        let all = std::iter::repeat_with(|| self.next(cluster)).inspect(|text| assert_ne!(text, "-closed"));
        all.take_while(|text| !text.to_lowercase().contains("pong")).collect()
    }
}

fn spread(cores: u16) -> Directed {
    let cluster = Directed::new(3, cores);
    Client::open(&cluster, 0, &["database spread 0"]);
    cluster.pass(10);
    cluster
}

#[test]
#[ignore = "full tier"]
fn after_a_crash_tracking_clients_empty_their_caches_and_only_subscribers_are_disconnected() {
    let mut cluster = spread(2);
    let trackers =
        ["on", "on", "on bcast prefix k"].map(|mode| Client::open(&cluster, 0, &["hello 3", &format!("client tracking {mode}")]));
    let subscribers = [0, 0, 1, 1].map(|node| Client::open(&cluster, node, &["subscribe news"]));
    let (target, counter) = (Client::open(&cluster, 1, &[]), Client::open(&cluster, 0, &[]));
    assert_eq!(counter.ask(&cluster, &format!("client tracking on redirect {}", &target.ask(&cluster, "client id")[1..])), "+OK");
    target.ask(&cluster, "subscribe __redis__:invalidate");
    for key in keys() {
        counter.send(&cluster, &[&format!("incr n{key}")]);
    }
    cluster.pass(1);
    for key in keys() {
        counter.send(&cluster, &[&format!("incr n{key}")]);
    }
    cluster.kill(2);
    cluster.pass(10);
    assert_eq!(counter.drain(&cluster), [[":1"; 24], [":2"; 24]].concat());
    assert_eq!(target.drain(&cluster)[0], "*3 message __redis__:invalidate");
    for subscriber in subscribers {
        assert_eq!(subscriber.ask(&cluster, "ping"), "-closed");
    }
    for tracker in &trackers {
        assert_eq!(tracker.drain(&cluster)[0], EMPTY_CACHE);
    }
    for key in keys() {
        assert!(trackers.iter().all(|tracker| tracker.ask(&cluster, &format!("get {key}")) == "_"));
        counter.ask(&cluster, &format!("set {key} 1"));
        assert!(trackers.iter().all(|tracker| tracker.next(&cluster) == format!(">2 invalidate *1 {key}")));
    }
}

#[test]
#[ignore = "full tier"]
fn a_long_read_tracks_its_keys_and_leaves_the_cache_alone() {
    let cluster = spread(1);
    let fill = (0..30_000).fold("rpush list".to_owned(), |line, _| line + " element");
    let script = "eval for\ti=1,20000\tdo\tredis.call('llen','list')end 0";
    for select in ["select 0", "select 1"] {
        let writer = Client::open(&cluster, 0, &[select, &fill]);
        let tracker = Client::open(&cluster, 1, &[select, "hello 3", "client tracking on"]);
        for read in ["lrange list 0 -1", script] {
            assert!(!tracker.ask(&cluster, read).starts_with(['-', '>']));
            writer.ask(&cluster, "rpush list more");
            cluster.pass(1);
            assert_eq!(tracker.drain(&cluster), [">2 invalidate *1 list"], "{select}: {read}");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn acknowledged_messages_of_all_nodes_reach_each_core_once_and_in_order() {
    let cluster = spread(2);
    let subscribers = [0, 0, 1, 1, 2].map(|node| Client::open(&cluster, node, &["subscribe news"]));
    let publishers = [0, 1, 2, 0, 1, 2].map(|node| Client::open(&cluster, node, &[]));
    for (number, publisher) in publishers.iter().cycle().take(30).enumerate() {
        let commands = [format!("publish news {number}"), format!("eval return(redis.call('publish','news',{number})) 1 k{number}")];
        assert_eq!(publisher.ask(&cluster, &commands[usize::from(number >= 18)]), ":5");
    }
    for (left, subscriber) in subscribers.iter().enumerate().rev() {
        assert_eq!(subscriber.drain(&cluster), (0..30).map(|number| format!("*3 message news {number}")).collect::<Vec<_>>());
        subscriber.ask(&cluster, "unsubscribe");
        cluster.pass(1);
        assert!(publishers.iter().all(|it| it.ask(&cluster, "pubsub numsub news") == format!("*2 news :{left}")));
    }
}
