//! The Sentinel port of a node by itself, its Unix socket, and what it announces. `cluster::sentinel` has failovers.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes};
use ringkv::config::exit;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

#[test]
fn a_node_by_itself_is_its_own_master_for_whoever_logs_in() {
    let folder = Folder::new();
    let password = folder.file("password", "secret\n");
    let flags = ["--sentinel-port", "0", "--sentinel-name", "shop", "--redis-password-file", password.to_str().unwrap()];
    let node = Node::start(&folder.data(), &flags);
    let (mut redis, mut client) = (Typed::connect(node.redis), Typed::connect(node.sentinel));
    redis.dialogue("auth secret -> +OK; acl setuser app on >word +get -> +OK; sentinel masters -> unknown command");
    client.dialogue("sentinel masters -> NOAUTH; subscribe +switch-master -> NOAUTH; auth wrong -> WRONGPASS; auth app word -> +OK");
    client.dialogue(&format!("sentinel get-master-addr-by-name shop -> [127.0.0.1 {}]; role -> [sentinel [shop]]", node.redis.port()));
    client.dialogue(
        "sentinel get-master-addr-by-name other -> *-1; sentinel master other -> No such master; sentinel replicas shop -> []; \
         sentinel slaves shop -> []; sentinel sentinels shop -> []; sentinel -> wrong number; sentinel master -> wrong number; \
         sentinel nonsense -> unknown subcommand; sentinel reset * -> not needed; get a -> unknown command; multi -> unknown command; \
         client setname a -> +OK; client list -> unknown command; ping -> +PONG; sentinel failover shop -> NOPERM; auth secret -> +OK; \
         sentinel failover shop -> NOGOODSLAVE",
    );
    assert!(client.ask("sentinel ckquorum shop").starts_with("+OK 1 usable"));
    let masters = client.ask("sentinel masters");
    assert!(masters.starts_with("[[name shop ip 127.0.0.1 ") && masters.contains(" flags master ") && masters.contains("sentinels 0 "));
    assert!(client.ask("info sentinel").contains(&format!("master0:name=shop,status=ok,address={},slaves=0,sentinels=1", node.redis)));
    // The channels of the two ports are apart.
    client.dialogue("psubscribe * -> [psubscribe * :1]; role -> only (P)SUBSCRIBE");
    redis.dialogue("publish +switch-master false -> :0");
    client.dialogue(&format!("ping -> [pong ]; subscribe {} -> at most", "x".repeat(300)));
}

#[test]
fn an_open_sentinel_tells_the_announced_address_and_does_nothing_else() {
    let folder = Folder::new();
    let password = folder.file("password", "secret");
    let announce = "DB1.example.net:17400, redis=16379";
    let flags = ["--sentinel-port", "0", "--sentinel-open", "--announce", announce, "--redis-password-file", password.to_str().unwrap()];
    let node = Node::start(&folder.data(), &flags);
    let mut client = Typed::connect_resp3(node.sentinel);
    client.dialogue("sentinel get-master-addr-by-name mymaster -> [db1.example.net 16379]; sentinel failover mymaster -> NOAUTH");
    Typed::connect(node.redis).dialogue("get a -> NOAUTH");
    let told = node.client().server().nodes[0].clone();
    assert_eq!((told.host.as_str(), told.port), ("db1.example.net", 17400));
}

#[test]
fn the_handshakes_of_libraries_pass_and_tracking_shows_no_keys() {
    let node = Node::fresh(&["--sentinel-port", "0"]);
    let mut client = Typed::connect_resp3(node.sentinel);
    client.dialogue(
        "client tracking on optin -> +OK; client caching yes -> +OK; client no-touch on -> +OK; client no-evict on -> +OK; \
         client setinfo lib-name rueidis -> +OK; client reply on -> +OK; client tracking -> wrong number; client tracking on bcast -> +OK",
    );
    Typed::connect(node.redis).dialogue("set secret 1 -> +OK");
    client.dialogue("client getredir -> :-1; ping -> +PONG");
    assert!(client.ask("client info").contains("lib-name=rueidis"));
}

fn ask_at(path: &Path, request: &str) -> String {
    let (mut stream, mut answer) = (UnixStream::connect(path).expect("the socket is open"), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("{request}\r\nquit\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_unix_socket_serves_redis_clients_and_replaces_only_a_dead_socket() {
    let (folder, other) = (Folder::new(), Folder::new());
    let path = folder.path().join("s");
    let flags = ["--unixsocket", path.to_str().unwrap(), "--unixsocketperm", "660", "--redis-port", "off"];
    let node = Node::start(&folder.data(), &flags);
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
    assert_eq!(ask_at(&path, "select 1\r\nincr a"), "+OK\r\n:1\r\n+OK\r\n");
    assert_eq!(Node::try_start(&other.data(), &flags).err().map(|ended| ended.code), Some(exit::ADDRESS_IN_USE));
    assert_eq!(ask_at(&path, "ping"), "+PONG\r\n+OK\r\n");
    node.kill();
    let node = Node::start(&folder.data(), &flags);
    assert_eq!(ask_at(&path, "select 1\r\nincr a"), "+OK\r\n:2\r\n+OK\r\n");
    assert!(node.stop().code == exit::CLEAN && !path.exists());
    std::fs::write(&path, "mine").unwrap();
    assert!(Node::try_start(&folder.data(), &flags).is_err_and(|ended| ended.err.contains("no socket")));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
}

/// The socket of a killed node listens for a moment longer. This one does until the new node has tried it twice.
#[test]
fn a_unix_socket_that_is_dead_in_a_moment_is_waited_for() {
    let folder = Folder::new();
    let path = folder.path().join("s");
    let dying = UnixListener::bind(&path).unwrap();
    let ends = std::thread::spawn(move || dying.incoming().take(2).count());
    let _node = Node::start(&folder.data(), &["--unixsocket", path.to_str().unwrap()]);
    assert_eq!(ask_at(&path, "ping"), "+PONG\r\n+OK\r\n");
    assert_eq!(ends.join().unwrap(), 2);
}

#[test]
fn a_dump_of_redis_in_the_data_folder_is_named_and_fails_bgsave_until_it_is_moved() {
    let folder = Folder::new();
    std::fs::create_dir_all(folder.data()).unwrap();
    let dump = folder.data().join("dump.rdb");
    std::fs::write(&dump, "REDIS0010").unwrap();
    let node = Node::start(&folder.data(), &["--quiet"]);
    assert!(becomes(PATIENCE, || node.said().contains(&format!("`ringkv import {}`", dump.display()))), "{}", node.said());
    let mut client = Typed::connect(node.redis);
    client.dialogue("bgsave -> ringkv export FILE; save -> ringkv export FILE");
    std::fs::remove_file(&dump).unwrap();
    assert!(becomes(PATIENCE, || client.ask("bgsave") == "+Background saving started"));
}
