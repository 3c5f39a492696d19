//! Commands by which operators look at a node and steer it, on one core and on two.

use super::Typed;
use crate::common::{Folder, Node, one_core, two_cores};
use std::io::Read;

/// A node whose databases 0 and 1 lie on different cores if there are two.
fn node(folder: &Folder) -> Node {
    let cores = two_cores().unwrap_or_else(one_core);
    Node::start(&folder.data(), &["--cores", &cores])
}

fn pair(node: &Node) -> (Typed, Typed) {
    let (here, mut there) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(there.ask("select 1"), "+OK");
    (here, there)
}

#[test]
fn slow_commands_of_all_cores_are_logged_in_order() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut there) = pair(&node);
    assert_eq!(here.ask("config set slowlog-log-slower-than 20000"), "+OK");
    assert_eq!((there.ask("client setname there"), here.ask("slowlog reset")), ("+OK".to_owned(), "+OK".to_owned()));
    assert_eq!((there.ask("debug sleep 0.03"), here.ask("set a b"), here.ask("debug sleep 0.03")), ok3());
    // On a busy machine any other command may be slow, too.
    let entries = there.ask("slowlog get");
    let sleepers = entries.split("[debug sleep 0.03]").skip(1).map(|rest| rest.split(']').next().unwrap().ends_with(" there"));
    assert_eq!(Vec::from_iter(sleepers), [false, true], "{entries}");

    assert_eq!(here.ask("config set slowlog-log-slower-than 0 slowlog-max-len 3"), "+OK");
    assert_eq!(here.ask("slowlog reset"), "+OK");
    let words: Vec<String> = (0..40).map(|at| format!("w{at}")).collect();
    here.ask(&format!("rpush list {} {}", "x".repeat(200), words.join(" ")));
    let entries = here.ask("slowlog get 1");
    assert!(entries.contains(&format!("{}... (72 more bytes)", "x".repeat(128))), "{entries}");
    assert!(entries.contains("w27 ... (12 more arguments)]"), "{entries}");
    (0..9).for_each(|_| drop(there.ask("ping")));
    assert_eq!(
        (here.ask("slowlog len"), here.ask("slowlog get -2")),
        (":3".to_owned(), "-ERR count should be greater than or equal to -1".to_owned())
    );
}

fn ok3() -> (String, String, String) {
    let ok = || "+OK".to_owned();
    (ok(), ok(), ok())
}

#[test]
fn latency_shows_what_was_slow_and_how_long_commands_take() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut there) = pair(&node);
    assert!(here.ask("latency doctor").contains("latency-monitor-threshold"));
    assert_eq!(here.ask("config set latency-monitor-threshold 20"), "+OK");
    assert_eq!((there.ask("debug sleep 0.03"), here.ask("get a")), ("+OK".to_owned(), "$-1".to_owned()));
    // On a busy machine a fast command may be slow, too.
    assert_eq!(here.ask("config set latency-monitor-threshold 0"), "+OK");
    let latest = here.ask("latency latest");
    assert_eq!(latest.matches("[command :").count(), 1, "{latest}");
    assert!(here.ask("latency history command").starts_with("[[:"));
    assert!(there.ask("latency graph command").starts_with("command - high "));
    assert_eq!(
        (here.ask("latency reset"), there.ask("latency latest")),
        (format!(":{}", latest.matches('[').count() - 1), "[]".to_owned())
    );

    (0..5).for_each(|_| drop((here.ask("set a b"), there.ask("set a b"), there.ask("client id"))));
    let histogram = here.ask("latency histogram set client nope");
    assert!(histogram.contains("client|id [calls :5 histogram_usec [:") && histogram.contains("set [calls :10 "), "{histogram}");
    let stats = there.ask("info commandstats latencystats");
    assert!(stats.contains("cmdstat_set:calls=10,usec=") && stats.contains("latency_percentiles_usec_client|id:p50="), "{stats}");
}

#[test]
fn monitors_see_the_commands_of_all_cores_without_secrets() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut there) = pair(&node);
    let mut monitor = Typed::connect(node.redis);
    assert_eq!(monitor.ask("monitor"), "+OK");
    let mut shown = |line: &str| {
        let heard = monitor.answer();
        assert!(heard.starts_with('+') && heard.ends_with(line), "{heard} for {line}");
    };
    assert_eq!(there.ask("set a \"b\\\"\\n\""), "+OK");
    shown(r#"] "set" "a" "b\"\n""#);
    assert!(here.ask("auth secret").starts_with('-'));
    shown(r#"] "auth" "(redacted)""#);
    assert_eq!((here.ask("config get port").is_empty(), here.ask("multi"), here.ask("get a")), (false, "+OK".into(), "+QUEUED".into()));
    assert_eq!(here.ask("exec"), "[$-1]");
    [r#"] "multi""#, r#"] "get" "a""#, r#"] "exec""#].into_iter().for_each(&mut shown);
    assert_eq!(here.ask("eval \"return redis.call('incr', 'n')\" 0"), ":1");
    let scripts = [monitor.answer(), monitor.answer()];
    assert!(scripts.iter().any(|line| line.ends_with(r#"[0 lua] "incr" "n""#)), "{scripts:?}");
    assert_eq!(monitor.ask("get a"), "-ERR Replica can't interact with the keyspace");
    assert!(here.ask("client list").contains("flags=O "));
    assert_eq!(monitor.ask("reset"), "+RESET");
    assert_eq!((there.ask("set c d"), monitor.ask("get c")), ("+OK".to_owned(), "$-1".to_owned()));
}

#[test]
fn a_monitor_hears_that_it_is_one_before_it_is_shown_anything() {
    let folder = Folder::new();
    let node = node(&folder);
    let mut busy = Typed::connect(node.redis);
    for _ in 0..20 {
        (0..500).for_each(|_| busy.send("ping"));
        assert_eq!(Typed::connect(node.redis).ask("monitor"), "+OK");
        (0..500).for_each(|_| assert_eq!(busy.answer(), "+PONG"));
    }
}

#[test]
fn a_pause_stops_writes_or_all_on_every_core() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut there) = pair(&node);
    let mut other = Typed::connect(node.redis);
    assert_eq!(
        (there.ask("multi"), there.ask("set a 1"), other.ask("client pause 100000 write")),
        ("+OK".into(), "+QUEUED".into(), "+OK".into())
    );
    there.send("exec");
    here.send("publish news x");
    assert_eq!((other.ask("get a"), other.ask("ping")), ("$-1".to_owned(), "+PONG".to_owned()));
    while other.ask("client list").matches("flags=b").count() + other.ask("client list").matches("flags=xb").count() < 2 {}
    assert!(other.ask("info clients").contains("blocked_clients:2\r\n"));
    assert_eq!((other.ask("client unpause"), there.answer(), here.answer()), ("+OK".into(), "[+OK]".into(), ":0".into()));

    assert_eq!(other.ask("client pause 50"), "+OK");
    assert_eq!((there.ask("get a"), here.ask("ping")), ("1".to_owned(), "+PONG".to_owned()));
    assert_eq!(other.ask("client pause 1 some"), "-ERR CLIENT PAUSE mode must be WRITE or ALL");
    assert_eq!(other.ask("client pause -1"), "-ERR timeout is negative");
}

#[test]
fn clients_are_listed_and_ended_on_all_cores() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut there) = pair(&node);
    assert_eq!((there.ask("watch a"), there.ask("multi"), there.ask("get b")), ("+OK".into(), "+OK".into(), "+QUEUED".into()));
    assert_eq!((here.ask("client no-touch on"), here.ask("client no-evict maybe")), ("+OK".into(), "-ERR syntax error".into()));
    let list = here.ask("client list");
    let lines: Vec<&str> = list.lines().collect();
    assert!(lines.len() == 2 && lines[0].contains(" flags=T db=0 ") && lines[0].contains(" cmd=client|list "), "{list}");
    assert!(lines[1].contains(" flags=x db=1 sub=0 psub=0 ssub=0 multi=1 watch=1 "), "{list}");
    assert_eq!(here.ask("client list type replica"), "");
    for filter in ["db 1", "not-db 0", "flags x", "not-flags T", "skipme yes", "ip 127.0.0.1 not-name other not-id 999998 999999 db 1"] {
        let list = here.ask(&format!("client list {filter}"));
        assert!(list.lines().count() == 1 && list.contains(" flags=x "), "{filter}: {list}");
    }
    for filter in ["name other", "idle 100000", "lib-name other", "not-user default", "not-type normal", "type primary", "flags xT"] {
        assert_eq!(here.ask(&format!("client kill {filter}")), ":0", "{filter}");
    }
    assert_eq!(here.ask("client kill not-db 16"), "-ERR NOT-DB number should be between 0 and 15");
    assert_eq!(here.ask("client kill type pubsub"), ":0");
    assert_eq!(here.ask("client kill maxage 1000 user default"), ":0");
    assert_eq!(here.ask("client kill user nobody"), "-ERR No such user 'nobody'");
    assert_eq!(here.ask("client kill type normal skipme no"), ":2");
    for client in [&mut here, &mut there] {
        assert_eq!(client.reader.read(&mut [0]).unwrap_or(0), 0, "the connection ends");
    }
}

#[test]
fn events_tell_of_new_and_missing_keys_and_watches_outlive_a_flush() {
    let folder = Folder::new();
    let node = node(&folder);
    let (mut here, mut listener) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(here.ask("config set notify-keyspace-events Enmt"), "+OK");
    assert!(listener.ask("psubscribe __keyevent@0__:*").ends_with(" :1]"));
    let lines = ["set a 1", "set a 2", "get b", "mget a c", "exists a", "rpush l x", "rpush l y", "xgroup create s g $ mkstream"];
    lines.iter().for_each(|line| drop(here.ask(line)));
    (0..2).for_each(|_| drop(here.ask("xreadgroup group g me streams s >")));
    let expected = ["new a", "keymiss b", "keymiss c", "new l", "new s", "xgroup-create s", "xgroup-createconsumer s"];
    for event in expected {
        let heard = listener.answer();
        assert!(heard.ends_with(&format!("__:{event}]")), "{heard} for {event}");
    }

    assert_eq!((here.ask("watch nothing"), listener.ask("reset")), ("+OK".into(), "+RESET".into()));
    assert_eq!(
        (listener.ask("flushall"), here.ask("multi"), here.ask("ping"), here.ask("exec")),
        ("+OK".into(), "+OK".into(), "+QUEUED".into(), "[+PONG]".into())
    );
    assert_eq!((here.ask("set some 1"), here.ask("watch some nothing"), listener.ask("flushall")), ok3());
    assert_eq!((here.ask("multi"), here.ask("ping"), here.ask("exec")), ("+OK".into(), "+QUEUED".into(), "*-1".into()));
}

#[test]
fn a_node_by_itself_answers_as_redis_without_replicas_and_ends_when_asked_to() {
    let folder = Folder::new();
    let node = node(&folder);
    let mut client = Typed::connect(node.redis);
    for (line, answer) in [
        ("set a 1", "+OK"),
        ("waitaof 1 0 0", "[:1 :0]"),
        ("waitaof 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
        ("wait 1 100", ":0"),
        ("replicaof no one", "+OK"),
        ("failover", "-ERR FAILOVER requires connected replicas."),
        ("readonly", "-ERR This instance has cluster support disabled"),
        ("cluster info", "-ERR This instance has cluster support disabled"),
        ("save", "+OK"),
        ("debug reload", "+OK"),
        ("debug stringmatch-len 1000 a*a", ":1"),
        ("debug protocol integer", ":12345"),
        ("debug error LOADING", "-LOADING"),
        ("client kill", "-ERR wrong number of arguments for 'client|kill' command"),
        ("client nope", "-ERR unknown subcommand 'nope'. Try CLIENT HELP."),
        ("command getkeysandflags set a b get", "[[a [+RW +access +update]]]"),
        ("command getkeys eval x 0", "[]"),
        ("command getkeys ping", "-ERR The command has no key arguments"),
        ("command list filterby pattern xinfo|s*", "[xinfo|stream]"),
        ("shutdown abort", "-ERR No shutdown in progress."),
        ("shutdown save nosave", "-ERR syntax error"),
    ] {
        assert_eq!(client.ask(line), answer, "{line}");
    }
    assert!(client.ask("debug object a").contains(" encoding:int serializedlength:2 "));
    assert!(client.ask("lolwut version 5 20").contains("Redis ver. "));
    assert!(client.ask("xgroup help").contains("XGROUP <subcommand>"));
    client.send("shutdown nosave");
    assert_eq!(client.reader.read(&mut [0]).unwrap_or(0), 0, "the connection ends");
    assert_eq!(node.stop().code, 0);
}
