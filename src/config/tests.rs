//! Every refusal and every default, as an operator meets them.

use super::*;
use ringkv_base::limits::CORES_MAX;
use ringkv_wire::command::{Compression, Level, LevelsAsked};
use std::ffi::OsString;

fn host() -> Host {
    let lookup = |name: &str| match name {
        "db1.example.net" => "10.0.0.1".parse().ok(),
        "debian" => "127.0.1.1".parse().ok(),
        _ => None,
    };
    let route_to = |ip: IpAddr| "10.0.0.9".parse().ok().filter(|_| ip.is_ipv4());
    let network = Network { lookup, route_to, main_address: || "10.0.0.8".parse().ok(), ..Network::NONE };
    Host { network, cpus: vec![0, 1, 2, 3], cpu_quota_millis: None, memory_bytes: 8 << 30 }
}

fn at(address: &str) -> SocketAddr {
    address.parse().unwrap()
}

fn run(words: &str, files: &[(&str, &str)]) -> Result<Command, Refusal> {
    let args = std::iter::once("ringkv").chain(words.split_whitespace()).map(OsString::from);
    let read = |path: &Path| {
        let found = files.iter().find(|(name, _)| Path::new(name) == path);
        found.map(|(_, text)| (*text).to_owned()).ok_or_else(|| std::io::ErrorKind::NotFound.into())
    };
    load(args, &read, host)
}

fn config(words: &str, files: &[(&str, &str)]) -> Config {
    match run(words, files) {
        Ok(Command::Serve(config)) => *config,
        other => panic!("{words}: {other:?}"),
    }
}

fn refused(words: &str, file: &str) -> String {
    let refusal = run(words, &[("f", file)]).expect_err(words);
    assert_eq!(refusal.code, exit::CONFIG);
    assert!(!refusal.text.contains('\n'), "one sentence: {}", refusal.text);
    refusal.text
}

#[test]
fn defaults_work_without_a_word() {
    let config = config("", &[]);
    assert_eq!(config.native, at("127.0.0.1:7400"));
    assert_eq!(config.admin, at("127.0.0.1:7480"));
    assert_eq!(config.data, Path::new("./ringkv-data"));
    assert_eq!(config.cores, [0, 1, 2, 3]);
    assert_eq!(config.memory_bytes, (8u64 << 30) / 100 * 25);
    assert_eq!((config.durability, config.insecure, config.strict_start), (Durability::Sync, false, false));
    assert_eq!(config.vnodes_at_creation(), 4096);
    assert_eq!(config.io, None);
}

#[test]
fn flags_win_over_the_file_and_the_file_over_defaults() {
    let file = "port = 7500\nadmin-port = 7501\ncores = \"1-2\"\nmemory = \"1G\"\ndurability = \"interval\"\nstrict-start = true\n";
    let config = config("--config f --port 7600 --cores 3 --strict-start=false", &[("f", file)]);
    assert_eq!((config.native.port(), config.admin.port()), (7600, 7501));
    assert_eq!((config.cores, config.memory_bytes), (vec![3], 1 << 30));
    assert_eq!((config.durability, config.strict_start), (Durability::Interval, false));
    let notepad = run("--config f", &[("f", "\u{feff}port = 7500\r\nspin-us = 0\r\n")]);
    assert!(matches!(notepad, Ok(Command::Serve(config)) if config.native.port() == 7500));
}

#[test]
fn settings_of_the_redis_port_come_from_flags_and_the_file() {
    let file = "redis-maxmemory = \"1KiB\"\nredis-notify-keyspace-events = \"AK\"\nidle-seconds = 9\n";
    let said = config("--config f --redis-maxmemory-policy ALLKEYS-LFU --redis-durability interval --redis-maxmemory 2KiB", &[("f", file)]);
    let said: Vec<String> = said.redis_settings.iter().map(|(name, text)| format!("{name} {text}")).collect();
    let expected = ["timeout 9", "appendfsync everysec", "maxmemory 2048", "maxmemory-policy allkeys-lfu"];
    assert_eq!((&said[..4], said[4].as_str()), (&expected.map(str::to_owned)[..], "notify-keyspace-events g$lshzxetdK"));
    assert!(config("", &[]).redis_settings.is_empty(), "what clients have kept holds");
    for (words, key) in
        [("--redis-notify-keyspace-events Q", "redis-notify-keyspace-events: `Q`"), ("--redis-maxmemory 5%", "redis-maxmemory")]
    {
        assert!(refused(words, "").starts_with(key), "{words}");
    }
}

#[test]
fn databases_of_a_cluster_get_a_part_of_memory_that_leaves_the_cores_enough() {
    let founder = "--cores 0 --memory 1GiB --node-id 1 --founders 1=127.0.0.1:7400";
    assert!(config(founder, &[]).compresses_databases && !config("--redis-compression none", &[]).compresses_databases);
    assert!(refused("--redis-compression zip", "").starts_with("redis-compression"));
    assert_eq!(config(founder, &[]).redis_memory_bytes, None);
    assert_eq!(config(&format!("{founder} --redis-memory 75%"), &[]).redis_memory_bytes, Some(768 << 20));
    for size in ["1GiB", "1KiB", "much"] {
        assert!(refused(&format!("{founder} --redis-memory {size}"), "").starts_with("redis-memory"), "{size}");
    }
}

#[test]
fn io_is_forced_by_name_and_free_with_auto() {
    let io = |words: &str| config(words, &[("f", "io = \"epoll\"")]).io;
    assert_eq!([io("--io uring"), io("--config f"), io("--config f --io auto")], [Some(Backend::Uring), Some(Backend::Epoll), None]);
}

#[test]
fn a_refusal_is_one_sentence_that_names_the_key() {
    for (words, file, key) in [
        ("--prot 1", "", "--prot"),
        ("--port x", "", "--port"),
        ("--port 99999", "", "--port"),
        ("--cores 9", "", "cores"),
        ("--cores 1,1", "", "cores"),
        ("--memory 1T", "", "memory"),
        ("--memory 1M", "", "memory"),
        ("--memory lots", "", "memory"),
        ("--durability never", "", "durability"),
        ("--io kqueue", "", "io"),
        ("--vnodes 1000", "", "vnodes"),
        ("--vnodes 32768", "", "vnodes"),
        ("--host no/where", "", "host"),
        ("--port 7480", "", "admin-port"),
        ("--config missing", "", "config"),
        ("--config f", "prot = 1", "did you mean port?"),
        ("--config f", "data = \"\"", "data is empty"),
        ("set a b", "", "ringkv put"),
        ("stauts", "", "stauts"),
        ("--prot 7000", "", "--port"),
        ("--rest-us 1", "", "--rest-us"),
        ("--config f", "rest-us = 1", "rest-us"),
        ("mirror verify 127.0.0.1:1 --no-users", "", "--no-users"),
        ("--config f", "data = \"d\"\nport = \"x\"", "line 2: `port"),
        ("--config f", "port = ", "port"),
        ("--config f", "port = 1\nport = 2", "port"),
        ("--config f", "[cores]\nlist = 1", "cores"),
        ("--founders 1=127.0.0.1:7400 --join 127.0.0.1:1", "", "contradict"),
        ("--node-id 1", "", "node-id"),
        ("--rack a", "", "rack"),
        ("--weight 2", "", "weight"),
        ("--gossip-port 2", "", "gossip-port"),
        ("--config f", "cluster-key = \"k\"", "cluster-key"),
        ("--founders 1=127.0.0.1:7400", "", "node-id"),
        ("--founders 1=127.0.0.1:7400 --node-id 2 --host 0.0.0.0 --insecure --cluster-key k", "", "host 0.0.0.0"),
        ("--founders 1=127.0.0.1:7400 --node-id 1 --gossip-port 0", "", "gossip-port"),
        ("--founders 1=127.0.0.1:7400,2=127.0.0.1:65530 --node-id 1", "", "127.0.0.1:65530"),
        ("--founders x --node-id 1", "", "founders"),
        ("--join nowhere", "", "join"),
        ("--join 127.0.0.1:1 --node-id 0", "", "node-id"),
        ("--join 127.0.0.1:1 --gossip-port 7400", "", "gossip-port"),
        ("--join 127.0.0.1:1 --gossip-port 7480", "", "admin-port"),
        ("--join 127.0.0.1:1 --weight 0", "", "weight"),
        ("--standby", "", "standby"),
        ("--restored", "", "restored"),
        ("cluster", "", "WORDS"),
        ("--join 127.0.0.1:1 --rack aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "", "rack"),
        ("--join 127.0.0.1:1 --host 0.0.0.0 --insecure --cluster-key k", "", "host 0.0.0.0"),
        ("--join 10.0.0.1:1 --host 10.0.0.2 --insecure", "", "cluster-key"),
        ("put k", "", "VALUE"),
        ("put k v --if-absent --if-present", "", "--if-present"),
        ("put k v --ttl 0", "", "--ttl"),
        ("get k --if-absent", "", "--if-absent"),
        ("sim --seed 1", "", "`cargo sim`"),
        ("ring --nodes 0", "", "--nodes"),
        ("ring --cores 4 --mixed 4,8", "", "--mixed"),
        ("ring --mixed 4,0", "", "--mixed"),
        ("ring --rf 6", "", "--rf"),
        ("ring --racks 0", "", "--racks"),
        ("ring --vnodes 100", "", "vnodes"),
        ("ns alter x", "", "--ttl"),
        ("ns", "", "word"),
        ("frobnicate", "", "frobnicate"),
    ] {
        let text = refused(words, file);
        assert!(text.contains(key), "`{words}` with `{file}` said: {text}");
    }
}

#[test]
fn beyond_loopback_takes_a_credential_or_insecure() {
    assert!(refused("--host 0.0.0.0", "").contains("secret-file"));
    assert!(refused("--host ::", "").contains("secret-file"));
    assert!(refused("--config f", "host = \"10.0.0.1\"").contains("secret-file"));
    assert!(refused("--insecure --secret-file s", "").contains("contradict"));
    assert_eq!(config("--host 0.0.0.0 --insecure", &[]).native, at("0.0.0.0:7400"));
    assert_eq!(config("--host 0.0.0.0 --secret-file s", &[]).secret_file.as_deref(), Some(Path::new("s")));
    assert_eq!(config("--host ::1", &[]).native, at("[::1]:7400"));
    assert_eq!(config("--host localhost", &[]).native, at("127.0.0.1:7400"));
}

#[test]
fn founders_know_each_other_and_who_joins_knows_whom_to_ask() {
    assert_eq!(config("", &[]).cluster, None);
    let list = "1=127.0.0.1:7400,2=127.0.0.1:7401,3=127.0.0.3:7400";
    let two = config(&format!("--node-id 2 --port 7401 --gossip-port 7491 --founders {list}"), &[]).cluster.unwrap();
    assert_eq!((two.node_id, two.founders.len(), &two.key_file), (Some(2), 3, &None));
    assert_eq!(two.seeds, [at("127.0.0.1:7400"), at("127.0.0.3:7400")].map(HostPort::from));
    assert_eq!((two.gossip_away(at("127.0.0.1:7401")), two.may_found(at("127.0.0.1:7401"))), (90, Ok(())));
    assert_eq!((two.gossip, two.ip, two.weight, two.rack.as_str()), (at("127.0.0.1:7491"), at("127.0.0.1:1").ip(), 4, ""));
    let words = "--host 0.0.0.0 --insecure --cluster-key k --node-id 1 --founders 1=10.0.0.1:7400";
    let every = config(words, &[]).cluster.unwrap();
    assert_eq!((every.gossip, every.ip, every.seeds.len()), (at("0.0.0.0:7490"), at("10.0.0.1:1").ip(), 0));
    let file = "join = \"10.0.0.1:7490,10.0.0.2:7490\"\nrack = \"r1\"\nweight = 9\ncluster-key = \"k\"\nnode-id = 5\n";
    let joins = config("--config f --host 10.0.0.5 --insecure", &[("f", file)]).cluster.unwrap();
    assert_eq!((joins.node_id, joins.weight, joins.rack.as_str()), (Some(5), 9, "r1"));
    assert_eq!((joins.seeds.len(), joins.founders.len(), joins.ip), (2, 0, at("10.0.0.5:1").ip()));
    assert_eq!((joins.key_file.as_deref(), joins.standby), (Some(Path::new("k")), false));
    assert!(config("--join 127.0.0.1:1 --standby", &[]).cluster.unwrap().standby);
    assert_eq!(config("--join 127.0.0.1:1 --gossip-port 0 --port 0", &[]).cluster.unwrap().node_id, None);
}

/// Where a cluster exists these start, so the list alone is no reason to refuse them.
#[test]
fn who_is_not_where_the_list_has_it_founds_no_cluster() {
    for (words, why) in [
        ("--founders 1=127.0.0.1:7400 --node-id 2", "node-id 2"),
        ("--founders 1=127.0.0.1:7401 --node-id 1", "127.0.0.1:7401"),
        ("--founders 1=127.0.0.2:7400 --node-id 1", "127.0.0.2:7400"),
    ] {
        let config = config(words, &[]);
        let refused = config.cluster.unwrap().may_found(config.native).expect_err(words);
        assert!(refused.starts_with("founders: ") && refused.contains(why), "{refused}");
    }
}

#[test]
fn names_are_taken_wherever_an_address_is() {
    let config = config("--host db1.example.net --insecure --cluster-key k --node-id 1 --founders 1=db1.example.net:7400,2=db2:7400", &[]);
    let cluster = config.cluster.unwrap();
    assert_eq!((config.native, cluster.ip, cluster.may_found(config.native)), (at("10.0.0.1:7400"), at("10.0.0.1:1").ip(), Ok(())));
    assert_eq!(cluster.seeds, [HostPort { host: "db2".into(), port: 7400 }]);
    let every = "--host 0.0.0.0 --insecure --cluster-key k --node-id 1 --founders 1=db1.example.net:7400";
    assert_eq!(self::config(every, &[]).cluster.unwrap().ip, at("10.0.0.1:1").ip());
    assert_eq!(self::config("--join db1:7400", &[]).cluster.unwrap().seeds[0].to_string(), "db1:7400");
}

#[test]
fn an_own_name_on_loopback_gives_way_to_an_address_that_the_other_nodes_reach() {
    for (words, ip) in [
        ("--host 0.0.0.0 --founders 1=debian:7400,2=late:7400,3=db1.example.net:7400", "10.0.0.9"),
        ("--host debian --founders 1=debian:7400,2=10.0.0.2:7400", "10.0.0.9"),
        ("--host debian --join debian:7400,db1.example.net:7400", "10.0.0.9"),
        ("--host :: --announce debian --join 10.0.0.2:7400", "10.0.0.9"),
        ("--host 0.0.0.0 --founders 1=debian:7400", "10.0.0.8"),
        ("--host debian --founders 1=debian:7400", "127.0.1.1"),
        ("--host 0.0.0.0 --founders 1=debian:7400,2=debian:7500", "127.0.1.1"),
        ("--host debian --join 127.0.0.1:7500,late:7400", "127.0.1.1"),
    ] {
        let config = config(&format!("--insecure --cluster-key k --node-id 1 {words}"), &[]);
        assert_eq!((config.cluster.unwrap().ip.to_string().as_str(), config.announce.host.as_deref()), (ip, Some("debian")), "{words}");
        assert!(config.address_note.is_some_and(|note| note.contains("127.0.1.1")), "{words}");
    }
    assert_eq!(config("--host debian", &[]).native, at("127.0.1.1:7400"));
    assert!(refused("--host debian --join 10.0.0.2:7400", "").contains("secret-file"));
}

#[test]
fn a_missing_name_or_route_ends_with_a_code_after_which_the_service_starts_again() {
    for words in [
        "--host late --join 10.0.0.2:7400",
        "--host 0.0.0.0 --founders 1=late:7400",
        "--host 0.0.0.0 --announce late --join 10.0.0.2:7400",
        "--host 0.0.0.0 --founders 1=debian:7400,2=late:7400",
        "--host debian --join [fd00::1]:7400",
    ] {
        let refusal = run(&format!("--insecure --cluster-key k --node-id 1 {words}"), &[]).expect_err(words);
        assert_eq!(refusal.code, exit::FAILED, "{}", refusal.text);
    }
}

#[test]
fn a_small_host_still_starts_with_the_least_that_works() {
    let tiny = Host { cpus: vec![0, 1], memory_bytes: 64 << 20, ..host() };
    assert_eq!(Settings::default().resolve(&tiny).unwrap().memory_bytes, MEMORY_BYTES_MIN_PER_CORE);
    let large = |cpus| Settings { cores: Some(cpus), ..Settings::default() }.resolve(&tiny);
    assert!(large("0,1".to_owned()).is_ok());
    let group = Host { memory_bytes: 30 << 20, ..tiny.clone() };
    assert_eq!(Settings::default().resolve(&group).unwrap().memory_bytes, MEMORY_BYTES_MIN_PER_CORE, "never above the group's limit");
    let two = Settings { cores: Some("0,1".to_owned()), ..Settings::default() };
    assert!(two.resolve(&group).unwrap_err().text.contains("2 cores need 32 MiB"));
    let many = Host { cpus: (0..400).collect(), memory_bytes: 1 << 40, ..tiny };
    assert_eq!(Settings::default().resolve(&many).unwrap().cores.len(), CORES_MAX);
    assert!(Settings { port: Some(0), admin_port: Some(0), ..Settings::default() }.resolve(&host()).is_ok());
}

#[test]
fn the_shell_clients_words_are_understood() {
    let word = |words: &str| match run(words, &[]) {
        Ok(Command::Client(client)) => client,
        other => panic!("{words}: {other:?}"),
    };
    let put = word("put k v --ttl 10s --if-version 000000000000000000000000000000ff --host h --port 9 --namespace n");
    let condition = Condition::IfVersion(ringkv_base::record::Version(255));
    let ttl = Some(std::time::Duration::from_secs(10));
    assert_eq!(put.word, Word::Put { key: b"k".into(), value: Input::Bytes(b"v".into()), ttl, condition });
    let put_of = |value: Input, ttl| Word::Put { key: b"k".into(), value, ttl, condition: Condition::Always };
    assert_eq!(word("put k v --ttl never").word, put_of(Input::Bytes(b"v".into()), Some(std::time::Duration::MAX)));
    for (words, value) in [
        ("put k -", Input::Standard),
        ("put k @f", Input::File("f".into())),
        ("put k @f --literal", Input::Bytes(b"@f".into())),
        ("put k - --literal", Input::Bytes(b"-".into())),
        ("put k -1.5 --port 9", Input::Bytes(b"-1.5".into())),
        ("--port 9 put k -- --v", Input::Bytes(b"--v".into())),
        ("put --hex 6B v", Input::Bytes(b"v".into())),
    ] {
        assert_eq!(word(words).word, put_of(value, None), "{words}");
    }
    assert_eq!(
        put.target,
        Target { host: "h".into(), access: Default::default(), port: 9, secret_file: None, namespace: "n".into(), level: None }
    );
    assert_eq!(word("get k").target.port, PORT_DEFAULT);
    let scan = |prefix: &str, form| Word::Scan { vnode: None, limit: u64::MAX, prefix: prefix.into(), form };
    assert_eq!(word("scan").word, scan("", KeyForm::Text));
    assert_eq!(word("scan --prefix user: --json").word, scan("user:", KeyForm::Json));
    let levels = LevelsAsked::default();
    let none = Namespaces::Alter { name: "x".into(), ttl: Some(None), durability: None, compression: None, levels };
    assert_eq!(word("ns alter x --ttl none").word, Word::Namespaces(none));
    let (durability, compression) = (Durability::Interval, Compression::None);
    let made = Namespaces::Create { name: "x".into(), ttl: None, durability, compression, levels, replicas: None };
    assert_eq!(word("ns create x --durability interval").word, Word::Namespaces(made));
    let five = Namespaces::Create { name: "x".into(), ttl: None, durability, compression, levels, replicas: Some(5) };
    assert_eq!(word("ns create x --durability interval --replicas 5").word, Word::Namespaces(five));
    let packed = Namespaces::Alter { name: "x".into(), ttl: None, durability: None, compression: Some(Compression::Lz4), levels };
    assert_eq!(word("ns alter x --compression lz4").word, Word::Namespaces(packed));
    let levels = LevelsAsked { read: Some(Level::One), write: Some(Level::Exactly(2)) };
    let fast = Namespaces::Create { name: "x".into(), ttl: None, durability: Durability::Sync, compression, levels, replicas: None };
    assert_eq!(word("ns create x --default-level one,2").word, Word::Namespaces(fast));
    let fast = Namespaces::Alter { name: "x".into(), ttl: None, durability: None, compression: None, levels };
    assert_eq!(word("ns alter x --default-level one,2").word, Word::Namespaces(fast));
    let limited =
        |bytes, first: Option<&str>| Word::MaxSize { name: "x".into(), bytes, first: first.map(|line| Box::new(word(line).word)) };
    assert_eq!(word("ns alter x --max-size none").word, limited(0, None));
    assert_eq!(word("ns alter x --max-size 1.5GiB --ttl 1s").word, limited(3 << 29, Some("ns alter x --ttl 1s")));
    assert_eq!(word("ns create x --strict --max-size 1M").word, limited(1 << 20, Some("ns create x --strict")));
    let (mine, other) = (word("get k --level one"), word("ns alter x --default-level all --level one"));
    assert_eq!((mine.target.level, other.target.level), (Some(LevelsAsked::both(Level::One)), Some(LevelsAsked::both(Level::One))));
    assert_eq!(run("verify d", &[]), Ok(Command::Verify("d".into(), Default::default())));
    let salvage = Command::Salvage { from: "d".into(), to: "n".into() };
    assert_eq!(run("verify d --salvage n", &[]), Ok(salvage));
    let inspect = Inspect { file: "f".into(), limit: 7, cells: false, json: true };
    assert_eq!(run("inspect f --limit 7 --json", &[]), Ok(Command::Inspect(inspect)));
    let ring = RingRun { nodes: 20, cores: 16, mixed: vec![], vnodes: 4096, rf: 3, racks: 1, json: false };
    assert_eq!(run("ring --nodes 20 --cores 16", &[]), Ok(Command::Ring(ring.clone())));
    let ring = RingRun { mixed: vec![4, 8], racks: 2, json: true, ..ring };
    assert_eq!(run("ring --nodes 20 --mixed 4,8 --racks 2 --json", &[]), Ok(Command::Ring(ring)));
}

#[test]
fn help_and_version_are_no_failures() {
    let help = run("--help", &[]).expect_err("help is text");
    assert_eq!(help.code, exit::CLEAN);
    assert!(help.text.contains("--admin-port") && help.text.contains("Exit codes"));
    assert_eq!(run("--version", &[]).expect_err("version is text").code, exit::CLEAN);
}

#[test]
fn help_manual_and_completion_are_printed_for_each_command() {
    let printed = |words: &str| {
        let page = run(words, &[]).expect_err("text");
        assert_eq!(page.code, exit::CLEAN, "{words}: {}", page.text);
        page.text
    };
    assert!(printed("help").contains("Keys:") && printed("help put").contains("--if-absent"));
    assert!(printed("man").contains(".TH ringkv 1") && printed("man").contains("ringkv\\-put(1)"));
    assert!(printed("man put").contains("ringkv\\-put"));
    for shell in ["bash", "zsh", "fish"] {
        assert!(printed(&format!("completion {shell}")).contains("siblings"));
    }
    assert!(run("man nothing", &[]).is_err_and(|refusal| refusal.code == exit::CONFIG && refusal.text.contains("nothing")));
    assert!(run("put k -abc", &[]).is_err_and(|refusal| refusal.text.contains("'-- -a'")), "how to write it");
}

/// Every command at any depth, with the words that call it. The first is the node itself.
fn commands(words: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
    let below = command.get_subcommands().flat_map(|below| commands(&format!("{words} {}", below.get_name()), below));
    [(words.to_owned(), command.clone())].into_iter().chain(below).collect()
}

#[test]
fn the_help_lists_each_command_once_and_fits_100_columns() {
    let help = |words: &str| run(words, &[]).expect_err("help is text").text;
    let (top, line) = (help("--help"), command::help::grouped());
    assert!(!top.contains("Commands:") && ringkv_base::eviction::Policy::NAMES.iter().all(|name| top.contains(name)), "{top}");
    for name in line.get_subcommands().map(clap::Command::get_name) {
        assert_eq!(top.matches(&format!("\n  {name} ")).count(), 1, "{name} must be in one group");
    }
    for (words, command) in commands("", &line) {
        let page = ["-h", "--help"].map(|flag| help(&format!("{words} {flag}"))).join("\n");
        assert!(page.contains("Usage:") && page.lines().all(|line| line.chars().count() <= 100), "{page}");
        assert!(command.get_arguments().all(|arg| arg.is_positional() || arg.get_help().is_some()), "a flag has no help: {page}");
    }
}

/// The default that a flag's help names, if it is a value and not a description. clap prints those that it applies itself.
fn shown_default(arg: &clap::Arg) -> Option<String> {
    let help = arg.get_help()?.to_string();
    let (value, _) = help.split_once("[default: ")?.1.split_once(']')?;
    (!value.contains([' ', '$'])).then(|| value.to_owned())
}

#[test]
fn giving_the_defaults_that_the_help_shows_changes_nothing() {
    for (words, command) in commands("", &command::help::grouped()) {
        let flags = command.get_arguments().filter_map(|arg| Some(format!(" --{} {}", arg.get_long()?, shown_default(arg)?)));
        let flags = flags.collect::<String>();
        let needed = match words.trim() {
            _ if flags.is_empty() => continue,
            "" => "--sentinel-port 1 --memcached-port 2 --tls-dir d --node-id 1 --founders 1=localhost:7400".to_owned(),
            "ns remove" | "ns empty" => "name --yes".to_owned(),
            "ns alter" => "name --ttl 1s".to_owned(),
            "feed" | "region" => "status".to_owned(),
            "mirror" => "promote".to_owned(),
            _ => "1 ".repeat(command.get_positionals().count()),
        };
        let mut expected = run(&format!("{words} {needed}"), &[]).expect(&words);
        if let Command::Serve(config) = &mut expected {
            // These fields record that a flag was given. The guide's test reads the three settings from a running node.
            (config.is_redis_optional, config.vnodes) = (false, Some(config.vnodes_at_creation()));
            let settings = [("timeout", "0"), ("appendfsync", "always"), ("maxmemory-policy", "noeviction")];
            config.redis_settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        }
        assert_eq!(run(&format!("{words} {flags} {needed}"), &[]), Ok(expected), "{words}{flags}");
    }
}

#[test]
fn a_node_announces_what_is_said_or_its_name_and_never_every_address() {
    let host = |words: &str| config(words, &[]).announce.host;
    let (all, cluster) = ("--host 0.0.0.0 --insecure", "--cluster-key k --node-id 1");
    assert_eq!(host("").as_deref(), Some("127.0.0.1"));
    assert_eq!(host("--host localhost").as_deref(), Some("localhost"));
    assert_eq!(host("--node-id 1 --founders 1=localhost:7400").as_deref(), Some("localhost"));
    assert_eq!(host(all), None);
    assert_eq!(host(&format!("{all} {cluster} --founders 1=db1.example.net:7400")).as_deref(), Some("db1.example.net"));
    assert_eq!(host(&format!("{all} {cluster} --founders 1=10.0.0.7:7400")).as_deref(), Some("10.0.0.7"));
    assert_eq!(host("--announce fd00::1").as_deref(), Some("fd00::1"));
    let joining = config(&format!("{all} {cluster} --join 10.0.0.2:7400 --announce db1.example.net"), &[]);
    assert_eq!(joining.cluster.map(|cluster| cluster.ip), "10.0.0.1".parse().ok());
    let said = config("--config f", &[("f", "sentinel_port = 26379\r\nannounce = \"[fd00::1]:1, Sentinel_Port=2\"\n")]);
    assert_eq!(said.announce, Announce { host: Some("fd00::1".into()), native: Some(1), sentinel: Some(2), ..Announce::default() });
    for (wrong, why) in [
        ("0.0.0.0", "no client can connect"),
        ("[::]:7400", "no client can connect"),
        ("redis://db1:1", "neither a host name"),
        ("a,b", "two hosts"),
        ("a,redis=0", "no port"),
        ("a,admin=1", "none of"),
        ("a:1,native=2", "twice"),
        ("a,sentinel=1", "no sentinel-port"),
    ] {
        assert!(refused(&format!("--announce {wrong}"), "").contains(why), "{wrong}");
    }
}

#[test]
fn the_sentinel_port_and_the_unix_socket_are_checked() {
    let said = config("--config f", &[("f", "sentinel-port = 26379\nsentinel-open = yes\nunixsocket = /run/kv\nunixsocketperm = 770\n")]);
    assert_eq!(said.sentinel, Sentinel { listen: Some(at("127.0.0.1:26379")), name: "mymaster".into(), is_open: true });
    assert_eq!((said.is_redis_optional, said.unixsocket), (false, Some(UnixSocket { path: "/run/kv".into(), mode: Some(0o770) })));
    for (wrong, why) in [
        ("--sentinel-port 7379", "both 7379"),
        ("--sentinel-port 1 --redis-port off", "needs a redis-port"),
        ("--sentinel-name a", "needs a sentinel-port"),
        ("--sentinel-port 1 --sentinel-name a,b", "no spaces or commas"),
        ("--unixsocketperm 700", "needs a unixsocket"),
        ("--unixsocket s --unixsocketperm 888", "no octal mode"),
    ] {
        assert!(refused(wrong, "").contains(why), "{wrong}");
    }
}

/// The first table of `tuning.md`: flag and default of each row.
fn rows() -> Vec<(String, String)> {
    let table = include_str!("../../tuning.md").lines().filter(|line| line.starts_with("| `--"));
    table
        .map(|line| {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let flag = cells[1].trim_matches('`').split(' ').next().unwrap_or("").to_owned();
            (flag, cells[2].trim_matches('`').to_owned())
        })
        .collect()
}

#[test]
fn every_knob_has_its_row_in_tuning_md_and_every_row_its_knob() {
    let mut in_table: Vec<String> = rows().into_iter().map(|(flag, _)| flag).collect();
    let mut flags = command::server_flags();
    in_table.sort();
    flags.sort();
    assert_eq!(in_table, flags);
}

#[test]
fn the_defaults_that_tuning_md_tells_are_the_defaults() {
    let line = command::help::grouped();
    let shown: Vec<_> = line.get_arguments().filter_map(|arg| Some((format!("--{}", arg.get_long()?), shown_default(arg)?))).collect();
    assert!(shown.len() >= 19, "the help has lost a default: {shown:?}");
    for row in shown {
        assert!(rows().contains(&row), "tuning.md lacks {row:?}");
    }
}

#[test]
fn a_tilde_is_the_home_folder_in_flags_and_in_the_file() {
    let home = std::env::var("HOME").expect("tests have a home folder");
    let expected = std::path::PathBuf::from(home).join("kv");
    assert_eq!(config("--data=~/kv", &[]).data, expected);
    assert_eq!(config("--config node.toml", &[("node.toml", "data = \"~/kv\"")]).data, expected);
    assert_eq!(run("verify ~/kv", &[]), Ok(Command::Verify(expected, Default::default())));
    assert_eq!(config("--data=./~", &[]).data, std::path::PathBuf::from("./~"));
    assert!(refused("--data=~somebody/kv", "").contains("write the whole path"));
}
