//! The memcached port of a real node: what it shares with Redis clients, and what must hold over a restart. `memcached_diff.py` compares
//! single replies with those of memcached, and runs other people's clients.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, one_core, two_cores};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

const PORT: [&str; 2] = ["--memcached-port", "0"];

/// A connection to the memcached port.
pub struct Cache(BufReader<TcpStream>);

impl Cache {
    pub fn connect(address: SocketAddr) -> Cache {
        let stream = TcpStream::connect(address).expect("the port is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("a stream takes a timeout");
        Cache(BufReader::new(stream))
    }

    /// Sends lines, with `|` between them.
    pub fn send(&mut self, lines: &str) {
        let _ = self.0.get_mut().write_all(format!("{}\r\nmn\r\n", lines.replace('|', "\r\n")).as_bytes());
    }

    /// The replies to those lines, with `|` between them. They end early if the connection does.
    pub fn replies(&mut self) -> String {
        let lines = (&mut self.0).lines().map_while(Result::ok).take_while(|line| line != "MN");
        lines.collect::<Vec<_>>().join("|")
    }

    pub fn ask(&mut self, lines: &str) -> String {
        self.send(lines);
        self.replies()
    }

    /// The `cas` token of a key.
    pub fn token(&mut self, key: &str) -> String {
        self.ask(&format!("mg {key} c")).split(' ').find_map(|word| word.strip_prefix('c')).unwrap_or_default().to_owned()
    }
}

#[test]
fn redis_clients_share_the_strings_and_any_write_changes_the_token() {
    // With two cores, database 15 is not on the one that accepts.
    let node = Node::fresh(&[&PORT[..], &["--cores", &two_cores().unwrap_or_else(one_core)]].concat());
    let (mut cache, mut redis) = (Cache::connect(node.memcached), Typed::connect(node.redis));
    assert_eq!(cache.ask("set k 0 100 5|hello|set flagged 4294967295 0 1|x"), "STORED|STORED");
    assert_eq!(["get k", "select 15", "get k"].map(|line| redis.ask(line)), ["$-1", "+OK", "hello"]);
    assert_eq!(cache.ask("get flagged none k"), "VALUE flagged 4294967295 1|x|VALUE k 0 5|hello|END");
    for write in ["set k hello", "append k !", "setrange k 0 J", "copy flagged k replace"] {
        let token = cache.token("k");
        redis.ask(write);
        assert_eq!(cache.ask(&format!("cas k 0 0 1 {token}|x")), "EXISTS", "{write}");
    }
    // A new deadline and a claim keep the token. A Redis write ends one that stands in the header.
    let token = cache.token("k");
    assert_eq!(cache.ask("touch k 100|mg k R1000 c"), format!("TOUCHED|HD c{token} W"));
    assert_eq!(cache.token("k"), token);
    redis.ask("append k y");
    assert_ne!(cache.token("k"), token);
    // The writes of a pipeline may share a record, but never a token.
    let replies = cache.ask("ms p 1|0|ms p 1|0|ms p 1 c|1|ms p 1 c|2|ms p 1|3");
    let tokens: Vec<&str> = replies.split('|').filter_map(|reply| reply.strip_prefix("HD c")).collect();
    assert!(tokens.len() == 2 && tokens[0] != tokens[1] && !tokens.contains(&cache.token("p").as_str()), "{replies}");
    let token = cache.ask("ms p 1 c|4").replace("HD c", "");
    assert_eq!((redis.ask("get p"), cache.token("p")), ("4".to_owned(), token));
    redis.ask("hset hash a b");
    assert!(cache.ask("get hash|incr hash 1").starts_with("END|SERVER_ERROR WRONGTYPE"));
    assert!(cache.ask("stats").contains("STAT curr_items 4|"));
    assert_eq!(["select 0", "set other 1"].map(|line| redis.ask(line)), ["+OK", "+OK"]);
    assert_eq!((cache.ask("flush_all|get k"), redis.ask("get other")), ("OK|END".to_owned(), "1".to_owned()));
}

#[test]
fn items_tokens_and_claims_outlive_kill_9_and_come_from_the_disk() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &PORT);
    let mut cache = Cache::connect(node.memcached);
    let large = "v".repeat(3 << 20);
    assert_eq!(cache.ask(&format!("set large 7 0 {}|{large}|set stale 0 0 3|old|md stale I", large.len())), "STORED|STORED|HD");
    assert_eq!(cache.ask("mg stale v|mg missing N1000 s"), "VA 3 X W|old|HD s0 W");
    let tokens = ["large", "stale"].map(|key| cache.token(key));
    // These push the first items out of memory.
    let filler = "f".repeat(20_000);
    (0..2000).for_each(|at| cache.0.get_mut().write_all(format!("set f{at} 0 0 20000 noreply\r\n{filler}\r\n").as_bytes()).unwrap());
    assert_eq!(cache.ask("mg f1999 s"), "HD s20000");
    node.kill();
    let node = Node::start(&folder.data(), &PORT);
    let mut cache = Cache::connect(node.memcached);
    assert_eq!(["large", "stale"].map(|key| cache.token(key)), tokens);
    assert_eq!(cache.ask("mg stale v|mg missing N1000 s|mg large f s"), format!("VA 3 Z X|old|HD s0 Z|HD f7 s{}", large.len()));
    assert_eq!(cache.ask(&format!("ms stale 3 C{}|new|mg stale v", tokens[1])), "HD|VA 3|new");
    let keys: String = (0..20_000).map(|at| format!(" f{}", if at % 1000 == 0 { at / 10 } else { at + 2000 })).collect();
    assert_eq!(cache.ask(&format!("get{keys}")).matches("VALUE ").count(), 20);
}

#[test]
fn a_client_logs_in_as_one_of_the_users_and_keeps_to_its_rules() {
    let folder = Folder::new();
    let password = folder.file("password", "sesame");
    let node = Node::start(&folder.data(), &[&PORT[..], &["--redis-password-file", password.to_str().unwrap()]].concat());
    let mut redis = Typed::connect(node.redis);
    assert_eq!(["auth sesame", "acl setuser ada on >secret ~page:* +@read"].map(|line| redis.ask(line)), ["+OK", "+OK"]);
    let mut cache = Cache::connect(node.memcached);
    assert_eq!(cache.ask("get page:1|flush_all"), "CLIENT_ERROR unauthenticated|CLIENT_ERROR unauthenticated");
    assert_eq!(cache.ask("set auth 0 0 13|default wrong"), "CLIENT_ERROR authentication failure");
    assert_eq!(cache.ask("set auth 0 0 14|default sesame|set page:1 0 0 1|x|get auth"), "STORED|STORED|END");
    let mut reader = Cache::connect(node.memcached);
    assert_eq!(reader.ask("set auth 0 0 10|ada secret|get page:1"), "STORED|VALUE page:1 0 1|x|END");
    for line in ["get page:1 other", "mg b3RoZXI= b", "delete page:1", "mg page:2 N10", "flush_all"] {
        assert!(reader.ask(line).starts_with("CLIENT_ERROR NOPERM"), "{line}");
    }
}

#[test]
fn a_node_without_a_password_takes_the_sasl_login_of_an_unknown_user() {
    let node = Node::fresh(&PORT);
    let status = |login: &str| {
        let (mut cache, mut header) = (Cache::connect(node.memcached), [0; 24]);
        header[..12].copy_from_slice(&[0x80, 0x21, 0, 5, 0, 0, 0, 0, 0, 0, 0, 5 + login.len() as u8]);
        cache.0.get_mut().write_all(&[&header[..], b"PLAIN", login.as_bytes()].concat()).unwrap();
        cache.0.read_exact(&mut header).unwrap();
        header[7]
    };
    let (mut redis, logins) = (Typed::connect(node.redis), ["\0app\0any", "\0ada\0secret", "\0ada\0wrong"]);
    assert_eq!(redis.ask("acl setuser ada on >secret"), "+OK");
    assert_eq!(logins.map(status), [0, 0, 0x20]);
    assert!(redis.ask("auth app any").starts_with("-WRONGPASS"));
    assert_eq!(redis.ask("config set requirepass sesame"), "+OK");
    assert_eq!(logins.map(status), [0x20, 0, 0x20]);
}

#[test]
fn a_full_database_refuses_new_items_and_still_serves_and_deletes() {
    let node = Node::fresh(&PORT);
    let mut cache = Cache::connect(node.memcached);
    assert_eq!(cache.ask("set k 0 0 1|x"), "STORED");
    assert_eq!(Typed::connect(node.redis).ask("config set maxmemory 1"), "+OK");
    for line in ["set new 0 0 1|x", "mg new N10", "ma new N10"] {
        assert_eq!(cache.ask(line), "SERVER_ERROR out of memory storing object", "{line}");
    }
    assert_eq!(cache.ask("mg k R10 v|delete k"), "VA 1|x|DELETED");
}

#[test]
fn stats_count_each_outcome_of_the_requests_of_all_clients() {
    let node = Node::fresh(&PORT);
    let (mut cache, mut other) = (Cache::connect(node.memcached), Cache::connect(node.memcached));
    cache.ask(
        "set k 0 0 1 noreply|1|add k 0 0 1|2|cas k 0 0 1 1|3|ms k 1 C1|3|cas none 0 0 1 1|4|incr k 1|ma none MD|touch k 0|delete none",
    );
    let token = cache.token("k");
    assert_eq!(cache.ask(&format!("ms k 1 q C{token}|5|md k q|flush_all")), "OK");
    let stats = other.ask("stats").replace("|STAT", ",");
    let wanted = "cmd_set 6, total_items 2, cmd_flush 1, cas_hits 1, cas_misses 1, cas_badval 2, cmd_touch 1, touch_hits 1, \
        touch_misses 0, delete_hits 1, delete_misses 1, incr_hits 1, incr_misses 0, decr_hits 0, decr_misses 1,";
    assert!(stats.contains(wanted), "{stats}");
    assert!(other.ask("stats reset|stats").contains("STAT cmd_set 0|"));
}
