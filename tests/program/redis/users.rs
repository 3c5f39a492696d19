//! Users of a node by itself, in both protocols. `tests/faults/secured.py` has a cluster, TLS and other machines.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, PATIENCE, becomes, one_core, run, two_cores};
use ringkv::client::{Client, ClientConfig, ClientError};
use ringkv::wire::command::{ErrorCode, PutItem};

fn start(folder: &Folder, flags: &[&str]) -> Node {
    Node::start(&folder.data(), &[flags, &["--vnodes", "16", "--cores", &two_cores().unwrap_or_else(one_core)]].concat())
}

fn talk(node: &Node, lines: &str) -> Typed {
    let mut client = Typed::connect(node.redis);
    client.dialogue(lines);
    client
}

fn is_denied<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Failed { code: ErrorCode::Unauthorized, .. }))
}

#[test]
fn rules_hold_in_pipelines_scripts_and_transactions_on_every_core() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let mut admin = talk(&node, "acl setuser app on >pw ~app:* %R~all:* &news +@all -@admin -incr -> +OK");
    for database in 0..2 {
        admin.dialogue(&format!("select {database} -> +OK; mset secret 1 all:x 2 -> +OK"));
        talk(&node, &format!("auth app wrong -> WRONGPASS; auth app pw -> +OK; select {database} -> +OK")).dialogue(
            "acl whoami -> app; set app:a 1 -> +OK; get secret -> NOPERM; get all:x -> 2; set all:x 3 -> NOPERM; incr app:a -> NOPERM; \
             mget app:a secret -> NOPERM; copy secret app:b -> NOPERM; sort app:l get * -> denied; publish other x -> NOPERM; \
             eval \"return redis.call('get','secret')\" 0 -> ACL failure; eval \"return redis.call('get','app:a')\" 0 -> 1; \
             multi -> +OK; eval \"return redis.pcall('get','secret').err ~= nil\" 0 -> +QUEUED; exec -> [:1]; \
             multi -> +OK; get secret -> NOPERM; exec -> EXECABORT; acl setuser app ~* -> NOPERM; monitor -> NOPERM",
        );
        let mut native = Client::connect(node.config().with_user("app", b"pw")).unwrap();
        assert!(is_denied(native.database(database).call("get", &[&"secret"])));
        assert!(is_denied(native.database(database).call("multi", &[&2, &"del", &"app:a", &2, &"get", &"secret"])));
        assert!(native.database(database).call("multi", &[&2, &"get", &"app:a"]).is_ok());
        assert!(native.database(database).call("eval", &[&"return redis.call('get','secret')", &0]).is_err());
        assert!(native.database(database).call("eval", &[&"return redis.call('get','app:a')", &0]).is_ok());
    }
    assert!(admin.ask("acl log 1").contains("reason key context lua object secret username app"));
    assert!(becomes(PATIENCE, || node.said().contains("app") && node.metric("ringkv_acl_denied") > 0.0), "{}", node.said());

    let mut queued = talk(&node, "auth app pw -> +OK; multi -> +OK; del app:a -> +QUEUED");
    let mut listener = talk(&node, "auth app pw -> +OK; subscribe news -> [subscribe news :1]");
    let [mut worker, mut other] = ["blpop app:l 0", "blmpop 0 1 app:l left"].map(|line| {
        let mut client = talk(&node, "auth app pw -> +OK");
        client.send(line);
        client
    });
    admin.await_clients("blocked_clients:2");
    admin.dialogue("select 0 -> +OK; acl setuser app -del -blpop resetchannels -> +OK; rpush app:l job -> :1");
    assert!(worker.answer().starts_with("-NOPERM") && other.answer() == "[app:l [job]]");
    talk(&node, "acl setuser odd on nopass +@all %W~w ~s* -> +OK; auth odd x -> +OK; set w get -> +OK; set w x get -> NOPERM")
        .dialogue("xreadgroup count 1 group g streams streams other > -> NOPERM; migrate 127.0.0.1 1 \"\" 0 1 keys other keys s -> NOPERM");
    queued.dialogue("exec -> NOPERM; get app:a -> 1");
    assert_eq!(listener.answer(), "");
    admin.dialogue("acl deluser app -> :1");
    assert_eq!(queued.answer(), "");
}

#[test]
fn a_monitor_cannot_log_in_as_a_user_who_may_not_see_all() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    talk(&node, "acl setuser app on >word ~app:* +@read -> +OK; monitor -> +OK; auth app word -> NOPERM this connection monitors");
}

#[test]
fn a_monitor_ends_when_its_user_loses_the_command() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let mut admin = talk(&node, "acl setuser app on >word ~* +@all -> +OK");
    let mut monitor = talk(&node, "auth app word -> +OK; monitor -> +OK");
    admin.dialogue("acl setuser app -monitor -> +OK; set secret 1 -> +OK");
    let heard = Vec::from_iter(std::iter::repeat_with(|| monitor.answer()).take(3).take_while(|line| !line.is_empty()));
    assert!(heard.iter().all(|line| !line.contains("secret")), "{heard:?}");
}

#[test]
fn a_tool_that_needs_all_keys_fails_for_a_user_who_sees_only_some() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let [password, file] = ["password", "backup"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&password, "word").unwrap();
    talk(&node, "acl setuser app on >word ~app:* +@read +@write -> +OK");
    assert_eq!(node.run(&["ns", "create", "locks", "--strict"]).code, 0);
    for name in ["default", "locks"] {
        assert_eq!(node.run(&["put", "other", "1", "--namespace", name]).code, 0);
        for words in [["backup", &file, "--namespace", name], ["ns", "empty", name, "--yes"]] {
            let ended = node.run(&[&words[..], &["--user", "app", "--secret-file", &password]].concat());
            assert!(ended.code == 1 && ended.err.contains("NOPERM"), "{words:?}: {ended:?}");
        }
    }
}

#[test]
fn rules_name_namespaces_and_a_backup_needs_no_more_than_its_role() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    let (port, password, file) = (node.native.port().to_string(), folder.file("password", "pw\r\n"), folder.path().join("backup"));
    let shell =
        |user, words: &[&str]| run(&[words, &["--port", &port, "--user", user, "--secret-file", password.to_str().unwrap()]].concat());
    node.client().put(b"a", b"1").unwrap();
    talk(
        &node,
        "set k v -> +OK; acl setuser shop on >pw ns:carts ~a* +@read +@write -> +OK; acl setuser saver on >pw role:backup -> +OK; \
         acl setuser boss on >pw role:admin -> +OK; acl setuser default off -> +OK",
    );
    assert!(is_denied(Client::connect(node.config())) && is_denied(Client::connect(node.config().with_user("shop", b"wrong"))));
    talk(&node, "get a -> NOAUTH; auth shop pw -> +OK; get a -> NOPERM");
    let create = ["namespace", "create", "carts", "--on-conflict", "siblings"];
    assert!(shell("shop", &create).err.contains("NOPERM") && shell("boss", &create).code == 0);

    let shop = |name: &str| Client::connect(ClientConfig { namespace: name.into(), ..node.config().with_user("shop", b"pw") }).unwrap();
    let mut carts = shop("carts");
    carts.put(b"a", b"1").unwrap();
    assert!(is_denied(shop("default").get(b"a")) && is_denied(carts.siblings(b"b")) && is_denied(carts.multi_get(&[b"a", b"b"])));
    assert!(is_denied(carts.multi_put(&[b"a", b"b"].map(|key| PutItem { key, value: b"2", ttl_ms: 0 }))));
    assert_eq!(carts.siblings(b"a").unwrap().values, [b"1"]);

    let saved = shell("saver", &["backup", file.to_str().unwrap()]);
    assert!(saved.err.contains("saved 3 keys"), "{saved:?}");
    assert!(shell("saver", &["put", "a", "2"]).err.contains("NOPERM"));
    assert!(shell("shop", &["backup", folder.path().join("other").to_str().unwrap()]).err.contains("NOPERM"));
}

#[test]
fn users_outlive_a_kill_and_an_aclfile_counts_when_it_has_changed() {
    let folder = Folder::new();
    let (file, password) = (folder.file("users.acl", "\u{feff}user one on >1 +ping\r\n\r\n"), folder.file("password", "old\n"));
    let flags = ["--aclfile", file.to_str().unwrap(), "--redis-password-file", password.to_str().unwrap()];
    let node = start(&folder, &flags);
    talk(&node, "ping -> NOAUTH; auth one 1 -> +OK; ping -> +PONG; auth old -> +OK; acl setuser two on >2 -> +OK")
        .dialogue("config set requirepass new -> comes from a file");
    node.kill();
    let node = start(&folder, &flags);
    talk(&node, "auth two 2 -> +OK; auth default old -> +OK; acl save -> +OK");
    assert!(std::fs::read_to_string(&file).unwrap().contains("#d4735e3a265e16eee03f59718b9b5d03019c07d8b6c51f90da3a666eec13ab35"));
    folder.file("users.acl", "user three on\nuser four +nothing\n");
    talk(&node, "auth old -> +OK; acl load -> line 2; acl users -> [default one two]");
    node.kill();
    assert!(Node::try_start(&folder.data(), &flags).is_err_and(|ended| ended.err.contains("users.acl, line 2")));
    folder.file("users.acl", "user three on\n");
    talk(&start(&folder, &flags), "ping -> NOAUTH; auth old -> +OK; acl users -> [default three]");
}

#[test]
fn requirepass_is_the_one_password_of_the_default_user() {
    let folder = Folder::new();
    let node = start(&folder, &[]);
    talk(&node, "config set requirepass one -> +OK; ping -> +PONG; config set REQUIREPASS two -> +OK")
        .dialogue("config get requirepass -> [requirepass ********]");
    assert!(is_denied(Client::connect(node.config())));
    node.kill();
    let node = start(&folder, &[]);
    talk(&node, "ping -> NOAUTH; auth one -> WRONGPASS; auth two -> +OK; config set requirepass \"\" -> +OK");
    talk(&node, "ping -> +PONG");
}
