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
    cluster.finish(120, &task)
}

/// The lines of a reply, without the lengths of strings.
fn text_of(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

impl Client {
    /// Connects, and runs some commands.
    fn open(cluster: &Directed, node: usize, commands: &[&str]) -> Client {
        let client = Client(Rc::new(finish(cluster, cluster.connect(node, async |talk, _| Some(talk))).unwrap()));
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

    /// Reads so many replies or messages, with a pause after each. The task returns how many have come.
    fn read_slowly(&self, cluster: &Directed, count: usize, pause_ms: u64) -> Task<usize> {
        let talk = self.0.clone();
        cluster.spawn(async move |io| {
            let mut read = 0;
            while read < count && talk.receive(1).await.is_some_and(|replies| !replies[0].starts_with(b"-")) {
                read += 1;
                io.sleep(Duration::from_millis(pause_ms)).await;
            }
            read
        })
    }

    /// Sends the same commands again and again, and waits for their replies each time.
    fn repeat(&self, cluster: &Directed, commands: &[&str], count: usize) -> Task<()> {
        let (talk, commands) = (self.0.clone(), lines(commands));
        cluster.spawn(async move |_| {
            for _ in 0..count {
                let replies = talk.ask(&commands).await.expect("the client stays connected").concat();
                assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{replies:?}");
            }
        })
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

#[test]
#[ignore = "full tier"]
fn all_subscribers_of_a_message_share_one_buffer() {
    let cluster = spread(1);
    let open = |number| Client::open(&cluster, 1, &[&format!("hello {}", 2 + number % 2), &format!("psubscribe new[s{number}]")]);
    let (subscribers, text) = ((0..100).map(open).collect::<Vec<_>>(), "x".repeat(900_000));
    assert_eq!(Client::open(&cluster, 0, &[]).ask(&cluster, &format!("publish news {text}")), ":100");
    for (number, subscriber) in subscribers.iter().enumerate() {
        assert!(subscriber.next(&cluster) == format!("{}4 pmessage new[s{number}] news {text}", ["*", ">"][number % 2]));
    }
    cluster.pass(1);
    assert!(cluster.run.figure(1, "account_peak_bytes") < 16 << 20);
}

/// Four subscribers of one core get 20 MB each, which is within their limits and more than its account. Returns how many were cut.
fn flood(cores: u16, node: usize, frozen: usize, command: &str) -> u64 {
    let (cluster, count) = (spread(cores), 200);
    let quiet = Client::open(&cluster, 1, &["subscribe quiet"]);
    // Connections are dealt out to the cores in turn.
    let subscribers = [0, 1, 2, 3].map(|name| {
        for _ in 1..cores {
            Client::open(&cluster, 1, &["ping"]);
        }
        Client::open(&cluster, 1, &[&format!("subscribe news{name}")])
    });
    let commands = ["0", "1", "2", "3"].map(|name| command.replace("NAME", name).replace("TEXT", &"x".repeat(100_000)));
    let rounds = count / command.matches("NAME").count();
    let publishers = commands.map(|it| Client::open(&cluster, node, &[]).repeat(&cluster, &it.split(';').collect::<Vec<_>>(), rounds));
    cluster.await_that("memory is short", |it| it.run.figure(1, "account_held_bytes") > 36 << 20);
    cluster.pass(1);
    assert!(!publishers.iter().all(Task::is_done), "the publishers wait");
    let began = cluster.run.world.now();
    Client::open(&cluster, node, &["publish quiet hello", "get k"]);
    assert_eq!(quiet.next(&cluster), "*3 message quiet hello");
    assert!(cluster.run.world.now().since(began) < Duration::from_millis(500), "others do not");
    let readers: Vec<_> = subscribers[frozen..].iter().map(|it| it.read_slowly(&cluster, count, 10)).collect();
    for reader in readers {
        assert_eq!(finish(&cluster, reader), count);
    }
    for publisher in publishers {
        finish(&cluster, publisher);
    }
    assert!(cluster.run.world.now().since(began) < Duration::from_secs(15) && quiet.drain(&cluster).is_empty());
    cluster.pass(1);
    assert!(cluster.run.figure(1, "account_peak_bytes") <= cluster.run.figure(1, "account_limit_bytes"));
    cluster.total("clients_cut_total")
}

const PUBLISH: &str = "publish newsNAME TEXT";

#[test]
#[ignore = "full tier"]
fn a_publisher_waits_for_the_subscribers_of_another_node() {
    assert_eq!(flood(2, 0, 0, PUBLISH), 0);
}

#[test]
#[ignore = "full tier"]
fn transactions_and_scripts_wait_for_subscribers() {
    assert_eq!(flood(1, 0, 0, &format!("multi;{PUBLISH};exec")), 0);
    let pipeline = ["eval redis.call('publish','newsNAME',string.rep('x',1000):rep(100)) 0"; 200].join(";");
    assert_eq!(flood(1, 0, 0, &pipeline), 0);
}

#[test]
#[ignore = "full tier"]
fn frozen_subscribers_are_disconnected_and_the_others_go_on() {
    assert!((1..=3).contains(&flood(1, 1, 3, PUBLISH)));
}

#[test]
#[ignore = "full tier"]
fn no_message_leaves_before_its_write_commits() {
    let cluster = spread(1);
    let subscribers = [0, 1, 2].map(|node| Client::open(&cluster, node, &["subscribe news"]));
    let script = "eval redis.call('incr',KEYS[1])redis.call('publish','news',string.rep('x',1000):rep(900)) 1 k";
    let set_hanging = |hangs| (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |it| it.disk_hangs = hangs));
    for (commands, count) in [(&[script][..], 12), (&["multi", "publish news first", "incr k", "exec"], 1)] {
        let writers: Vec<_> = (0..count).map(|_| Client::open(&cluster, 0, &["select 1", "client tracking on"])).collect();
        set_hanging(true);
        for writer in &writers {
            writer.send(&cluster, commands);
        }
        cluster.run.world.run_for(Duration::from_millis(100));
        assert!(subscribers.iter().all(|subscriber| subscriber.drain(&cluster).is_empty()));
        set_hanging(false);
        for subscriber in &subscribers {
            assert_eq!(finish(&cluster, subscriber.read_slowly(&cluster, count, 0)), count);
        }
    }
}
