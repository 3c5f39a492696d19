//! The command line as scripts and people rely on it: a real node on a temporary folder, the shell client, exit codes.

use crate::common::cluster::{Cluster, NODES};
use crate::common::{BINARY, Folder, Node, PATIENCE, Process, becomes, free_port, one_core, run, two_cores};
use ringkv::config::exit;
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The program with all three streams piped.
fn piped(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// A node with two cores and without a Redis port.
fn start(folder: &Folder, more: &[&str]) -> Node {
    Node::start(&folder.data(), &[&["--redis-port", "off", "--cores", &two_cores().unwrap_or_else(one_core)], more].concat())
}

impl Node {
    /// The shell client: exit code and standard output.
    fn shell(&self, words: &[&str]) -> (i32, String) {
        let ended = self.run(words);
        (ended.code, ended.out)
    }

    fn ok(&self, words: &[&str]) -> String {
        let ended = self.run(words);
        assert_eq!(ended.code, exit::CLEAN, "{words:?}: {ended:?}");
        ended.out
    }
}

#[test]
fn a_scan_prints_all_keys_unless_it_has_a_limit() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let pairs = Vec::from_iter((0..1200).flat_map(|at| [format!("key{at}"), "value".to_owned()]));
    let port = node.native.port().to_string();
    let ended = run(&Vec::from_iter(["call", "--port", &port, "mset"].into_iter().chain(pairs.iter().map(String::as_str))));
    assert_eq!(ended.code, exit::CLEAN, "{ended:?}");
    let count = |flags: &[&str]| node.ok(&[&["scan", "--database", "0"], flags].concat()).lines().count();
    assert_eq!((count(&[]), count(&["--limit", "7"])), (1200, 7));
}

#[test]
fn the_shell_behaves_as_other_tools_do() {
    let folder = Folder::new();
    let secret = folder.arg("my secret");
    std::fs::write(&secret, "geheim\n").unwrap();
    let node = start(&folder, &["--secret-file", &secret]);
    let feed = |words: &[&str], input: &[u8]| {
        let mut child =
            piped(Command::new(BINARY).args(words).env("RINGKV_ADDRESS", node.native.to_string()).env("RINGKV_SECRET", "geheim"));
        // Not every command reads it.
        _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    };
    let bytes: Vec<u8> = (0..100_000u32).map(|at| (at * 7) as u8).collect();
    let file = folder.arg("value");
    std::fs::write(&file, &bytes).unwrap();
    for words in [&["put", "k", "-"][..], &["put", "k", &format!("@{file}")]] {
        assert_eq!(feed(words, &bytes).status.code(), Some(exit::CLEAN));
        assert_eq!(feed(&["get", "k"], b"").stdout, bytes, "byte by byte");
    }
    let large = feed(&["put", "k", "-"], &vec![b'x'; (16 << 20) + 1]);
    assert!(large.status.code() == Some(exit::FAILED) && String::from_utf8_lossy(&large.stderr).contains("16 MiB"), "{large:?}");

    // What scan prints, del takes.
    assert_eq!(feed(&["del", "k"], b"").status.code(), Some(exit::CLEAN));
    for key in ["café", r"C:\temp", "tmp:1", "-5"] {
        assert_eq!(feed(&["put", key, "v"], b"").status.code(), Some(exit::CLEAN));
    }
    assert_eq!(feed(&["put", "--hex", "000aff", "v"], b"").status.code(), Some(exit::CLEAN));
    assert_eq!(feed(&["scan", "--prefix", "tmp:", "--json"], b"").stdout, b"{\"key\":\"tmp:1\"}\n");
    let shown = feed(&["scan"], b"");
    let shown_text = String::from_utf8(shown.stdout.clone()).unwrap();
    assert!(shown_text.lines().any(|key| key == r"\x00\n\xff") && String::from_utf8_lossy(&shown.stderr).contains("--hex"), "{shown:?}");
    for key in shown_text.lines() {
        assert_eq!(feed(&["del", key], b"").status.code(), Some(exit::CLEAN));
    }
    assert_eq!(feed(&["scan", "--hex"], b"").stdout, b"000aff\n", "only that one is left");
    feed(&["del", "--hex", "000aff"], b"");
    assert_eq!(feed(&["scan"], b"").stdout, b"");

    let (host, port) = ("127.0.0.1", &node.native.port().to_string());
    let without = run(&["--host", host, "--port", port, "get", "k"]);
    assert!(without.err.contains("--secret-file"), "{without:?}");
    let with = run(&["--host", &node.native.to_string(), "--secret-file", &secret, "get", "k"]);
    assert_eq!(with.err, "ringkv: no such key\n");
}

#[test]
fn a_wrong_configuration_is_one_sentence_that_names_the_key_and_exit_2() {
    let folder = Folder::new();
    let file = folder.arg("conf");
    std::fs::write(&file, "prot = 7400\n").unwrap();
    for (args, key) in [
        (vec!["--prot", "1"], "--prot"),
        (vec!["--memory", "lots"], "memory"),
        (vec!["--port", "7480"], "admin-port"),
        (vec!["--host", "0.0.0.0"], "secret-file"),
        (vec!["--config", &file], "prot"),
        (vec!["get"], "KEY"),
    ] {
        let output = run(&args);
        assert_eq!(output.code, exit::CONFIG, "{args:?}");
        let text = &output.err;
        assert!(text.contains(key) && text.lines().count() == 1 && output.out.is_empty(), "{args:?} said {text}");
    }
    assert_eq!(run(&["--help"]).code, exit::CLEAN);
}

#[test]
fn the_shell_client_puts_gets_expires_and_deletes() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let first = node.ok(&["put", "key", "value"]);
    assert_eq!((first.len(), node.ok(&["get", "key"])), (32, "value".to_owned()));
    assert_eq!(node.shell(&["put", "key", "other", "--if-absent"]).0, exit::FAILED);
    let second = node.ok(&["put", "key", "newer", "--if-version", &first]);
    assert!(second > first, "{second} lies above {first}");
    assert_eq!(node.ok(&["ttl", "key"]), "never");
    node.ok(&["expire", "key", "1h"]);
    assert!(node.ok(&["ttl", "key"]).starts_with("35"), "a bit less than 3600 s");
    node.ok(&["persist", "key"]);
    assert_eq!(node.ok(&["ttl", "key"]), "never");
    node.ok(&["put", "short", "x", "--ttl", "50ms"]);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(node.shell(&["get", "short"]), (exit::FAILED, String::new()));
    assert_eq!(node.ok(&["scan"]), "key");
    node.ok(&["del", "key"]);
    assert_eq!(node.shell(&["get", "key"]).0, exit::FAILED);
    assert!(node.ok(&["ns", "create", "cache", "--durability", "interval", "--ttl", "1m"]).starts_with("cache "));
    node.ok(&["put", "key", "in cache", "--namespace", "cache"]);
    assert_eq!(node.shell(&["get", "key"]).0, exit::FAILED, "namespaces are apart");
    assert!(node.ok(&["ns", "alter", "cache", "--compression", "lz4"]).ends_with("durability=interval compression=lz4"));
    assert!(node.ok(&["ns", "create", "texts", "--compression", "lz4"]).ends_with("ttl=none durability=sync compression=lz4"));
    assert!(node.ok(&["ns", "list"]).contains("durability=interval"));
    assert!(node.ok(&["info"]).lines().all(|line| line.is_empty() || line.contains(':')));
    assert_eq!(node.stop().code, exit::CLEAN);
}

#[test]
fn the_admin_port_tells_metrics_health_and_info() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    node.ok(&["put", "key", "value"]);
    assert!(node.ask("/health").1.ends_with("ok\n"));
    let metrics = node.ask("/metrics").1;
    assert!(metrics.contains("# TYPE ringkv_") && metrics.contains("core=\"0\""), "{metrics}");
    assert!(node.ask("/info").1.contains(':') && node.ask("/").1.contains("Requests a second"));
}

#[test]
fn what_was_acknowledged_survives_kill_9_and_another_core_list() {
    let folder = Folder::new();
    let data = folder.arg("data");
    let cpus = ringkv::io::host::allowed_cpus();
    let one = cpus[0].to_string();
    let all = ringkv::config::spell(&cpus);
    for (round, cores) in [one.as_str(), &all, &one].into_iter().enumerate() {
        let node = Node::start(Path::new(&data), &["--cores", cores]);
        for earlier in 0..round * 10 {
            assert_eq!(node.ok(&["get", &format!("key{earlier}")]), format!("value{earlier}"));
        }
        for new in round * 10..round * 10 + 10 {
            node.ok(&["put", &format!("key{new}"), &format!("value{new}")]);
        }
        node.kill();
    }
}

/// As those of a node that was killed a moment ago.
#[test]
fn ports_that_are_free_in_a_moment_are_waited_for() {
    let folder = Folder::new();
    let busy = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let port = busy.local_addr().unwrap().port().to_string();
    let ends = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(500));
        drop(busy);
    });
    let node = start(&folder, &["--port", &port]);
    assert_eq!(node.ready, format!("ready native=127.0.0.1:{port} admin={}", node.admin));
    ends.join().unwrap();
}

#[test]
fn a_named_redis_port_that_is_free_in_a_moment_is_waited_for() {
    let busy = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let port = busy.local_addr().unwrap().port();
    let ends = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(500));
        drop(busy);
    });
    assert_eq!(Node::fresh(&["--redis-port", &port.to_string()]).redis.port(), port);
    ends.join().unwrap();
}

#[test]
fn busy_ports_and_folders_are_refused_with_codes_of_their_own() {
    let folder = Folder::new();
    let data = folder.arg("data");
    let node = Node::start(Path::new(&data), &[]);
    let second = run(&["--data", &data, "--port", "0", "--admin-port", "0"]);
    assert_eq!(second.code, exit::DATA_IN_USE, "{}", second.err);
    assert!(second.err.contains("data"));
    let other = folder.arg("other");
    let busy = run(&["--data", &other, "--port", &node.native.port().to_string(), "--admin-port", "0"]);
    assert_eq!(busy.code, exit::ADDRESS_IN_USE, "{}", busy.err);
    assert!(busy.err.contains("--port"));
    let busy = run(&["--data", &other, "--port", "0", "--admin-port", &node.admin.port().to_string()]);
    assert_eq!(busy.code, exit::ADDRESS_IN_USE, "{}", busy.err);
    assert!(busy.err.contains("--admin-port"));
}

#[test]
fn the_number_of_vnodes_is_fixed_when_the_folder_is_made() {
    let folder = Folder::new();
    let data = folder.arg("data");
    assert_eq!(Node::start(Path::new(&data), &["--vnodes", "256"]).stop().code, exit::CLEAN);
    assert_eq!(Node::start(Path::new(&data), &[]).stop().code, exit::CLEAN);
    let output = run(&["--data", &data, "--port", "0", "--admin-port", "0", "--vnodes", "512"]);
    assert_eq!(output.code, exit::CONFIG, "{}", output.err);
    assert!(output.err.contains("vnodes"));
}

#[test]
fn founders_meet_keep_their_ids_and_tell_who_left() {
    let mut cluster = Cluster::plan(NODES, &["--rack", "r1"]);
    let founders: Vec<_> = (1..=NODES).map(|id| format!("{id}=127.0.0.{id}:{}", cluster.ports[0])).collect();
    // All have the same ports, each on an address of its own.
    let (founders, port) = (founders.join(","), cluster.ports[0]);
    cluster.ports[..NODES].fill(port);
    let start = |at: usize| cluster.launch(at, &["--host", &format!("127.0.0.{}", at + 1), "--founders", &founders]);
    let shows =
        |node: &Node, line: &str| assert!(becomes(PATIENCE, || node.ask("/metrics").1.lines().any(|found| found == line)), "{line}");
    let mut nodes: Vec<Node> = (0..NODES).map(start).collect();
    nodes.iter().for_each(|node| shows(node, "ringkv_gossip_members{state=\"alive\"} 3"));
    assert!(nodes[1].ok(&["info", "--host", "127.0.0.2"]).contains("node_id:0000000000000002"));
    assert_eq!(nodes.pop().unwrap().stop().code, exit::CLEAN);
    nodes.iter().for_each(|node| shows(node, "ringkv_gossip_members{state=\"left\"} 1"));
    let back = start(2);
    nodes.iter().for_each(|node| shows(node, "ringkv_gossip_members{state=\"alive\"} 3"));
    drop(back);
    let key = cluster.folder.file("key", "another").display().to_string();
    for (id, more, why) in [
        ("3", &[][..], "node-id 3 is taken"),
        ("65539", &[], "low 16 bits"),
        ("4", &["--cluster-key", &key], "another cluster key"),
        ("4", &["--vnodes", "512"], "keeps them for its life"),
    ] {
        let refused = cluster.refused(3, &[&["--node-id", id], more].concat());
        assert!(refused.code != exit::CLEAN && refused.err.contains(why), "{id} {more:?}: {}", refused.err);
    }
    drop(nodes);
    let other = cluster.refused(2, &["--node-id", "1", "--founders", &founders]);
    assert_eq!(other.code, exit::CONFIG);
    assert!(other.err.contains("the data folder was made for node 3"), "{}", other.err);
}

#[test]
fn nobody_has_to_read_what_is_said() {
    let mut table = piped(Command::new(BINARY).args(["ring", "--nodes", "20", "--cores", "16"]));
    drop(table.stdout.take());
    let ended = Process::adopt(table).wait();
    assert!(!ended.err.contains("panicked"), "{ended:?}");
    // A node serves on.
    let (folder, port) = (Folder::new(), free_port().to_string());
    let mut child = piped(&mut Node::command(BINARY, &folder.data(), &["--port", &port]));
    drop((child.stdout.take(), child.stderr.take()));
    let mut node = Process::adopt(child);
    assert!(becomes(PATIENCE, || run(&["put", "greeting", "hello", "--port", &port]).code == exit::CLEAN), "it does not serve");
    assert_eq!(run(&["get", "greeting", "--port", &port]).out, "hello");
    assert_eq!(node.stop().code, exit::CLEAN);
}

#[test]
fn a_secret_is_asked_of_every_client() {
    let folder = Folder::new();
    let (right, wrong) = (folder.arg("right"), folder.arg("wrong"));
    std::fs::write(&right, "open sesame\n").unwrap();
    std::fs::write(&wrong, "open barley\n").unwrap();
    let node = start(&folder, &["--secret-file", &right]);
    node.ok(&["put", "key", "value", "--secret-file", &right]);
    assert_eq!(node.shell(&["get", "key"]).0, exit::FAILED);
    assert_eq!(node.shell(&["get", "key", "--secret-file", &wrong]).0, exit::FAILED);
    assert_eq!(node.ok(&["get", "key", "--secret-file", &right]), "value");
}

#[test]
fn other_protocols_on_the_native_port_get_one_human_sentence() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    for first in ["GET / HTTP/1.1\r\nHost: x\r\n\r\n", "*1\r\n$4\r\nPING\r\n"] {
        let mut stream = node.connect();
        stream.write_all(first.as_bytes()).unwrap();
        let mut bytes = Vec::new();
        // The port may reset the connection behind its sentence.
        let _ = stream.read_to_end(&mut bytes);
        assert!(String::from_utf8_lossy(&bytes).contains("ringkv"), "{first:?} got {bytes:?}");
    }
    node.ok(&["put", "key", "value"]);
}

fn files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files(&path, found) } else { found.push(path) }
    }
}

fn damage(path: &Path, at: u64) {
    let mut file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.seek(SeekFrom::Start(at)).unwrap();
    file.read_exact(&mut byte).unwrap();
    file.seek(SeekFrom::Start(at)).unwrap();
    file.write_all(&[byte[0] ^ 0x10]).unwrap();
}

#[test]
fn verify_changes_nothing_in_a_sound_folder_and_names_the_damaged_file_and_the_offset() {
    let folder = Folder::new();
    let data = folder.arg("data");
    let node = Node::start(Path::new(&data), &[]);
    node.ok(&["put", "key", "value"]);
    assert_eq!(node.stop().code, exit::CLEAN);
    let all = || {
        let mut found = Vec::new();
        files(Path::new(&data), &mut found);
        found.retain(|path| path.file_name().is_some_and(|name| name != "lock"));
        found.sort();
        found.into_iter().map(|path| (std::fs::read(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = all();
    let verify = || {
        let output = run(&["verify", &data]);
        (output.code, format!("{}\n{}", output.out, output.err))
    };
    let (code, text) = verify();
    assert_eq!(code, exit::CLEAN, "{text}");
    for line in ["LAYOUT: generation 1, 1 cores", "g1-s0/MANIFEST-1: ", "g1-s0/wal-1.seg: ", "g1-s0: log of "] {
        assert!(text.lines().any(|said| said.starts_with(line)), "{line}: {text}");
    }
    assert!(!text.contains("damaged") && all() == before, "{text}");
    for (file, at, told) in
        [("LAYOUT", 33, "LAYOUT at 0: "), ("LAYOUT", 4000, "LAYOUT at 4000: "), ("g1-s0/wal-1.seg", 40, "g1-s0/wal-1.seg at 0: ")]
    {
        let path = Path::new(&data).join(file);
        damage(&path, at);
        let (code, text) = verify();
        assert_eq!(code, exit::DATA_DAMAGED, "{text}");
        let damaged: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("damaged: ")).collect();
        assert!(damaged.len() == 1 && damaged[0].starts_with(told), "{text}");
        damage(&path, at);
    }
    let path = Path::new(&data).join("g1-s0/CURRENT");
    std::fs::rename(&path, folder.arg("gone")).unwrap();
    let (code, text) = verify();
    assert!(code == exit::DATA_DAMAGED && text.contains("damaged: g1-s0/CURRENT at 0: the file is gone"), "{text}");
    std::fs::rename(folder.arg("gone"), &path).unwrap();
    assert!(verify().0 == exit::CLEAN && all() == before);
}

#[test]
fn a_damaged_folder_is_told_file_by_file_and_what_is_sound_of_it_is_copied() {
    let folder = Folder::new();
    let (data, new) = (folder.arg("data"), folder.arg("new"));
    let node = Node::start(Path::new(&data), &[]);
    let first = node.ok(&["put", "one", "kept"]);
    node.ok(&["put", "two", "kept too"]);
    assert_eq!(node.stop().code, exit::CLEAN);
    let log = Path::new(&data).join("g1-s0/wal-1.seg");
    let inspect = |words: &[&str]| {
        let output = run(&[&["inspect", log.to_str().unwrap()], words].concat());
        (output.code, output.out)
    };
    let (code, text) = inspect(&["--cells"]);
    assert_eq!(code, exit::CLEAN, "{text}");
    assert!(text.contains("WAL segment: number 1") && text.contains(&format!("\"one\", version {first}, value 4 bytes")), "{text}");
    let (_, json) = inspect(&["--limit", "1", "--json"]);
    assert!(json.lines().all(|line| line.starts_with("{\"what\":\"") && line.ends_with('}')) && json.contains("not shown"), "{json}");
    // The header of the log's segment: a node refuses it, and every record behind it is sound.
    damage(&log, 40);
    let (code, text) = inspect(&["--cells"]);
    assert!(code == exit::DATA_DAMAGED && text.contains("damaged: offset 0") && text.contains("\"two\""), "{text}");
    let output = run(&["verify", &data, "--salvage", &new]);
    let text = output.out;
    assert_eq!(output.code, exit::CLEAN, "{text}{}", output.err);
    assert!(text.contains("verifies sound; 0 places lost"), "{text}");
    assert_eq!(run(&["verify", &data]).code, exit::DATA_DAMAGED, "the source stays as it is");
    let node = Node::start(Path::new(&new), &[]);
    assert_eq!((node.ok(&["get", "one"]), node.ok(&["get", "two"])), ("kept".to_owned(), "kept too".to_owned()));
    assert!(node.ok(&["put", "one", "newer"]) > first);
    assert_eq!(node.stop().code, exit::CLEAN);
    assert_eq!(run(&["verify", &data, "--salvage", &new]).code, exit::FAILED, "never over something");
}

#[test]
fn what_redis_programs_have_is_reached_by_its_database_and_a_hint_says_where_a_key_is() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    assert_eq!(node.ok(&["put", "greeting", "hello", "--database", "0", "--ttl", "60"]), "OK");
    assert_eq!(
        (node.ok(&["get", "greeting", "--database", "0"]), node.ok(&["scan", "--database", "0"])),
        ("hello".into(), "greeting".into())
    );
    let (host, port) = ("127.0.0.1", &node.native.port().to_string());
    let hint = |words: &[&str]| node.run(words).err;
    assert!(hint(&["get", "greeting"]).contains("--database 0"));
    node.ok(&["put", "other", "x"]);
    assert!(hint(&["get", "other", "--database", "0"]).contains("leave out --database"));
    let call = |words: &[&str]| {
        String::from_utf8(Command::new(BINARY).args([&["call", "--host", host, "--port", port], words].concat()).output().unwrap().stdout)
            .unwrap()
    };
    assert_eq!((call(&["hset", "user:1", "name", "Ada"]), call(&["hgetall", "user:1"])), ("1\n".into(), "name\nAda\n".into()));
    assert!(hint(&["get", "user:1", "--database", "0"]).contains("another type"));
    assert_eq!((node.ok(&["del", "greeting", "--database", "0"]), node.shell(&["get", "greeting"]).0), ("OK".into(), exit::FAILED));
}
