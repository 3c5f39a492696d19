//! The generator against the real redis-server and memcached: golden dialogues of its codecs, byte for byte, and checked runs.

use clap::Parser;
use loadgen::options::Options;
use loadgen::plan::OpKind;
use loadgen::protocol::Protocol;
use loadgen::protocol::connection::encode;
use loadgen::report::Report;
use loadgen::run::{exit_code, run};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A server of our own, gone when dropped.
struct Peer {
    child: Child,
    port: u16,
}

impl Peer {
    fn start(command: &mut Command, port: u16) -> Peer {
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("the server is installed");
        let peer = Peer { child, port };
        let start = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            assert!(start.elapsed() < Duration::from_secs(60), "the server does not listen on {port}");
            std::thread::sleep(Duration::from_millis(20));
        }
        peer
    }

    fn redis() -> Peer {
        Peer::redis_with(free_port(), &[])
    }

    fn redis_with(port: u16, flags: &[&str]) -> Peer {
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--port", &port.to_string()]).args(flags);
        Peer::start(&mut command, port)
    }

    fn memcached() -> Peer {
        let port = free_port();
        let user = Command::new("id").arg("-un").output().unwrap().stdout;
        let user = String::from_utf8(user).unwrap();
        let mut command = Command::new("memcached");
        command.args(["-l", "127.0.0.1", "-U", "0", "-m", "256", "-u", user.trim(), "-p", &port.to_string()]);
        Peer::start(&mut command, port)
    }

    fn of(protocol: Protocol) -> Peer {
        if protocol == Protocol::Resp { Peer::redis() } else { Peer::memcached() }
    }

    /// Sends all requests at once; what comes back, as long as `expected`.
    fn talk(&self, requests: &[u8], expected: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream.write_all(requests).unwrap();
        let (mut answers, mut chunk) = (Vec::new(), [0; 4096]);
        while answers.len() < expected.len() {
            match stream.read(&mut chunk) {
                Ok(len @ 1..) => answers.extend_from_slice(&chunk[..len]),
                _ => break,
            }
        }
        String::from_utf8(answers).unwrap()
    }

    fn cli(&self, line: &str) -> String {
        let output = Command::new("redis-cli").args(["-p", &self.port.to_string()]).args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn load(&self, protocol: Protocol, flags: &str) -> Report {
        let target = format!("{}://127.0.0.1:{}", protocol.scheme(), self.port);
        let flags = ["loadgen", "--target", &target, "--quiet", "--seed", "1", "--unobserved"].into_iter().chain(flags.split_whitespace());
        run(Options::try_parse_from(flags).unwrap(), &mut |_| {}).unwrap()
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Requests and what the real server answers to each.
type Dialogue = [(OpKind, &'static [u8], &'static [u8], u64, &'static str)];

fn hold(protocol: Protocol, dialogue: &Dialogue) {
    let peer = Peer::of(protocol);
    let (mut requests, mut expected) = (Vec::new(), String::new());
    for &(kind, key, value, ttl_ms, answer) in dialogue {
        encode(&mut requests, protocol, ttl_ms, kind, key, value);
        expected += answer;
    }
    assert_eq!(peer.talk(&requests, &expected), expected);
}

#[test]
fn redis_answers_as_the_codec_expects() {
    needs!("redis-server");
    hold(
        Protocol::Resp,
        &[
            (OpKind::Get, b"k:1", b"", 0, "$-1\r\n"),
            (OpKind::Put, b"k:1", b"a\r\nb", 0, "+OK\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "$4\r\na\r\nb\r\n"),
            (OpKind::Put, b"k:1", b"", 100_000, "+OK\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "$0\r\n\r\n"),
            (OpKind::Put, b"k:2", b"gone", 1, "+OK\r\n"),
            (OpKind::Del, b"k:1", b"", 0, ":1\r\n"),
            (OpKind::Del, b"k:1", b"", 0, ":0\r\n"),
            (OpKind::Put, b"k:1", b"", i64::MAX as u64, "-ERR invalid expire time in 'set' command\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "$-1\r\n"),
        ],
    );
}

#[test]
fn memcached_answers_as_the_text_codec_expects() {
    needs!("memcached");
    hold(
        Protocol::MemcachedText,
        &[
            (OpKind::Get, b"k:1", b"", 0, "END\r\n"),
            (OpKind::Put, b"k:1", b"END\r\n", 0, "STORED\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "VALUE k:1 0 5\r\nEND\r\n\r\nEND\r\n"),
            (OpKind::Put, b"k:1", b"", 100_000, "STORED\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "VALUE k:1 0 0\r\n\r\nEND\r\n"),
            (OpKind::Del, b"k:1", b"", 0, "DELETED\r\n"),
            (OpKind::Del, b"k:1", b"", 0, "NOT_FOUND\r\n"),
        ],
    );
}

#[test]
fn memcached_answers_as_the_meta_codec_expects() {
    needs!("memcached");
    hold(
        Protocol::MemcachedMeta,
        &[
            (OpKind::Get, b"k:1", b"", 0, "EN\r\n"),
            (OpKind::Put, b"k:1", b"END\r\n", 0, "HD\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "VA 5\r\nEND\r\n\r\n"),
            (OpKind::Put, b"k:1", b"", 100_000, "HD\r\n"),
            (OpKind::Get, b"k:1", b"", 0, "VA 0\r\n\r\n"),
            (OpKind::Del, b"k:1", b"", 0, "HD\r\n"),
            (OpKind::Del, b"k:1", b"", 0, "NF\r\n"),
        ],
    );
}

fn checked_runs(protocol: Protocol) {
    let peer = Peer::of(protocol);
    for flags in [
        "--requests 2000 --closed --pipeline 16 --preload --mix get=5,put=4,del=1 --value 32..3000 --keys 2k",
        "--requests 2000 --closed --pipeline 3 --key-size 8..40 --dist latest --mix get=1,put=1 --value lognormal:300,1,32..20000 --keys 1k",
        "--requests 2000 --rate 3000 --dist hotspot:0.1,0.9 --cores 0 --mix get=1,put=1 --keys 1k",
        "--requests 200 --closed --value 200K --keys 20 --pipeline 4 --mix get=3,put=1",
        "--rate 2000 --ttl 2s --requests 8000 --keys 300 --mix get=97,put=3 --preload",
    ] {
        let report = peer.load(protocol, &format!("--conns 8 --check --verify {flags}"));
        let tally = &report.tally;
        assert_eq!((tally.wrong, tally.lost, exit_code(&report)), (0, 0, 0), "{flags}:\n{}", report.table());
        assert!(tally.errors.is_empty() && tally.checked >= 20, "{flags}:\n{}", report.table());
        assert!(report.server.starts_with("redis 7") || report.server.starts_with("memcached 1."), "{}", report.server);
        assert!(!flags.contains("--ttl") || tally.absent > 0, "what expired is absent:\n{}", report.table());
    }
}

#[test]
fn redis_passes_the_check() {
    needs!("redis-server");
    checked_runs(Protocol::Resp);
}

#[test]
fn memcached_passes_the_check() {
    needs!("memcached");
    checked_runs(Protocol::MemcachedText);
    checked_runs(Protocol::MemcachedMeta);
}

/// Keys that vanish behind the generator's back are lost.
#[test]
fn what_a_server_drops_is_found_lost() {
    needs!("redis-server");
    needs!("memcached");
    for protocol in [Protocol::Resp, Protocol::MemcachedText] {
        let peer = Peer::of(protocol);
        let drop_all = if protocol == Protocol::Resp { "*1\r\n$8\r\nFLUSHALL\r\n" } else { "flush_all\r\n" };
        let report = std::thread::scope(|scope| {
            let load = scope.spawn(|| peer.load(protocol, "--rate 2000 --requests 4000 --keys 100 --check --preload"));
            while !load.is_finished() {
                std::thread::sleep(Duration::from_millis(300));
                peer.talk(drop_all.as_bytes(), "OK\r\n");
            }
            load.join().unwrap()
        });
        assert!(report.tally.lost > 0 && exit_code(&report) == 1, "{}", report.table());
    }
}

#[test]
fn errors_of_a_server_are_counted_by_kind() {
    needs!("redis-server");
    let peer = Peer::redis();
    peer.talk(b"CONFIG SET maxmemory 1\r\n", "+OK\r\n");
    let report = peer.load(Protocol::Resp, "--closed --requests 1000 --keys 100 --check");
    assert!(report.tally.errors["OOM"] > 0 && report.tally.errors.len() == 1, "{}", report.table());
    assert_eq!((report.tally.wrong, report.tally.lost), (0, 0), "{}", report.table());
}

#[test]
fn a_password_is_sent_and_missed() {
    needs!("redis-server");
    let peer = Peer::redis();
    peer.talk(b"CONFIG SET requirepass sesame\r\n", "+OK\r\n");
    let secret = std::env::temp_dir().join(format!("loadgen-secret-{}", std::process::id()));
    std::fs::write(&secret, "sesame\n").unwrap();
    let with = format!("loadgen --quiet --requests 100 --target redis://127.0.0.1:{} --secret-file {}", peer.port, secret.display());
    let without: Vec<&str> = with.split_whitespace().take(6).collect();
    assert!(run(Options::try_parse_from(&without).unwrap(), &mut |_| {}).is_err());
    let report = run(Options::try_parse_from(with.split_whitespace()).unwrap(), &mut |_| {}).unwrap();
    assert!(report.tally.answered > 0 && report.tally.errors.is_empty(), "{}", report.table());
    std::fs::remove_file(&secret).unwrap();
}

#[test]
fn a_search_ends_with_a_rate_that_holds() {
    needs!("redis-server");
    let peer = Peer::redis();
    let report = peer.load(Protocol::Resp, "--find-p99-us 30000000 --rate 1000 --warmup 0.05 --seconds 0.15 --keys 100 --conns 4");
    let search = report.search.as_ref().unwrap();
    assert!(search.steps.len() > 3 && report.json().contains("\"find\": {\"p99_us\": 30000000.000"), "{}", report.table());
    if let Some(found) = search.found() {
        assert!(report.rate_wanted == Some(found), "{}", report.table());
    }
}

#[test]
fn lists_sets_and_hashes_are_filled_and_checked() {
    needs!("redis-server");
    let peer = Peer::redis();
    for (data_type, length, check) in [("list", "llen", ""), ("set", "scard", "--check --verify"), ("hash", "hlen", "--check --verify")] {
        let flags =
            format!("--type {data_type} --keys 20 --elements 7 --conns 3 --key-prefix {data_type} --key-size {}", data_type.len() + 2);
        peer.load(Protocol::Resp, &format!("{flags} --fill"));
        assert_eq!(peer.cli(&format!("{length} {data_type}19")), "7");
        let report = peer.load(Protocol::Resp, &format!("{flags} {check} --requests 2000 --mix get=3,put=1,del=2,rmw=1"));
        assert!(exit_code(&report) == 0 && report.tally.errors.is_empty() && report.tally.absent > 0, "{}", report.table());
    }
}

/// Two masters, each with half of the slots.
fn redis_cluster(folder: &std::path::Path) -> [Peer; 2] {
    let [(first, _), (second, bus)] = ["0 8191", "8192 16383"].map(|slots| {
        let [port, bus] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|held| held.local_addr().unwrap().port());
        let file = folder.join(port.to_string()).display().to_string();
        let peer =
            Peer::redis_with(port, &["--cluster-enabled", "yes", "--cluster-port", &bus.to_string(), "--cluster-config-file", &file]);
        assert_eq!(peer.cli(&format!("cluster addslotsrange {slots}")), "OK");
        (peer, bus)
    });
    first.cli(&format!("cluster meet 127.0.0.1 {} {bus}", second.port));
    let (peers, start) = ([first, second], Instant::now());
    while !peers.iter().all(|peer| peer.cli("cluster info").contains("cluster_state:ok")) {
        assert!(start.elapsed() < Duration::from_secs(120), "the cluster does not form");
        std::thread::sleep(Duration::from_millis(100));
    }
    peers
}

#[test]
fn one_address_leads_to_a_redis_cluster_and_redirections_are_followed() {
    needs!("redis-server");
    let folder = std::env::temp_dir().join(format!("loadgen-cluster-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let [first, second] = redis_cluster(&folder);
    let load = |flags: &str| {
        let flags = format!("--requests 1000 --keys 200 --conns 2 --pipeline 4 --mix get=1,put=1 --check --verify {flags}");
        let report = first.load(Protocol::Resp, &flags);
        assert!(exit_code(&report) == 0 && report.tally.errors.is_empty(), "{}", report.table());
        report.tally
    };
    let routed = load("");
    assert!(routed.hops == 0 && routed.nodes.values().filter(|node| node.requests() > 300).count() == 2);

    // The tag `b` has slot 3300. While it migrates, its old master answers ASK for each key that it lacks.
    assert_eq!(second.cli(&format!("cluster setslot 3300 importing {}", first.cli("cluster myid"))), "OK");
    assert_eq!(first.cli(&format!("cluster setslot 3300 migrating {}", second.cli("cluster myid"))), "OK");
    assert_eq!(load("--key-prefix {b}").hops, 1000);

    // Without CLUSTER SLOTS, only MOVED tells the way.
    assert_eq!([&first, &second].map(|peer| peer.cli("acl setuser default -cluster")), ["OK"; 2]);
    assert!((50..400).contains(&load("").hops));
    drop([first, second]);
    std::fs::remove_dir_all(&folder).unwrap();
}
