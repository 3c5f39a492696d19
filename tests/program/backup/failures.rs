//! What a backup or a restore cannot copy is named and gives exit code 1. Also: users and settings, and files of earlier programs.

use super::{Interrupted, Keys, array, bytes, word, word_with};
use crate::common::{Folder, Node};
use ringkv::client::{Client, Data, NamespaceOptions, PolicyInfo};
use std::os::unix::fs::PermissionsExt;

fn make(node: &Node, name: &str, policy: &str) {
    let policy = PolicyInfo { namespace: name.to_owned(), policy: policy.to_owned(), redis_database: None };
    node.client().namespace_create_merging(&policy, NamespaceOptions::default()).expect("it is made");
}

/// A folder, a node in it, another node, and the name of a file.
pub(super) fn two_nodes() -> (Node, Node, String, Folder) {
    let folder = Folder::new();
    let [from, into] = ["from", "into"].map(|name| Node::start(&folder.path().join(name), &["--vnodes", "16"]));
    (from, into, folder.path().join("saved").display().to_string(), folder)
}

#[test]
fn a_restore_names_what_fails_and_goes_on() {
    let (from, into, file, folder) = two_nodes();
    make(&from, "carts", "siblings");
    make(&into, "carts", "crdt");
    from.client_of("carts").put(b"cart", b"1").expect("it is stored");
    from.client().put(b"no\nplain", b"1").expect("it is stored");
    from.client().put(b"ok", b"1").expect("it is stored");
    let mut original = Keys::of_database(&from, 2);
    original.lines("set ok 1; set no:string 1; sadd no:small a; sadd ok:small a");
    ["no:large", "ok:large"].iter().for_each(|key| _ = original.lines(&format!("rpush {key}{}", " x".repeat(3_000))));
    let library = |name: &str, function: &str| format!("#!lua name={name}\nredis.register_function('{function}', function() return 1 end)");
    original.call("function", &[b"load", library("clashing", "taken").as_bytes()]);
    original.call("function", &[b"load", library("fine", "free").as_bytes()]);
    assert_eq!(word(&from, "backup", &file).code, 0);

    let mut restored = Keys::of_database(&into, 2);
    restored.call("function", &[b"load", library("other", "taken").as_bytes()]);
    restored.lines("set no:large old; acl setuser loader on >pw ~ok* ~ringkv-restore:* +@all");
    let password = folder.file("password", "pw").display().to_string();
    let said = word_with(&into, "restore", &file, &["--user", "loader", "--secret-file", &password]);
    assert!(said.code == 1 && said.err.contains("restored 4 keys") && said.err.contains("lacks the 6 things"), "{said:?}");
    for what in
        ["no\\nplain of namespace default", "no:string of database 2", "no:small of", "no:large of", "namespace carts", "name=clashing"]
    {
        assert!(said.err.lines().any(|line| line.contains(what) && line.contains("is not restored")), "{what}: {said:?}");
    }
    let answers = ["dbsize", "llen ok:large", "fcall free 0", "get no:large"].map(|line| restored.lines(line));
    assert_eq!(answers, [Data::Number(4), Data::Number(3_000), Data::Number(1), bytes("old")]);
}

#[test]
fn a_backup_names_what_its_user_may_not_read() {
    let (node, _, file, folder) = two_nodes();
    let mut keys = Keys::of_database(&node, 0);
    keys.lines("set open 1; set closed 1; acl setuser saver on >pw role:backup; acl setuser partial on >pw role:backup resetkeys ~open");
    keys.lines("acl setuser earlier on >pw role:backup -acl|list -config|get -dump-piece -cut");
    let password = folder.file("password", "pw").display().to_string();
    let save = |user, flags: &[&str]| word_with(&node, "backup", &file, &[&["--user", user, "--secret-file", &password], flags].concat());
    let [whole, partial, earlier] = ["saver", "partial", "earlier"].map(|user| save(user, &[]));
    assert!(whole.code == 0 && whole.err.contains("saved 2 keys") && whole.err.contains("4 users"), "{whole:?}");
    assert!(partial.code == 1 && partial.err.contains("may not read of the databases is left out"), "{partial:?}");
    assert!(partial.err.contains("saved 1 keys") && !partial.err.contains("closed"), "{partial:?}");
    assert!(earlier.code == 1 && earlier.err.contains("--no-users") && earlier.err.contains("--no-settings"), "{earlier:?}");
    // This user reads with DUMP, as everybody does at a node of an earlier release.
    let keys_only = save("earlier", &["--no-users", "--no-settings"]);
    assert!(
        keys_only.code == 0
            && keys_only.err.contains("saved 2 keys")
            && keys_only.err.contains("not of one moment")
            && !whole.err.contains("moment"),
        "{keys_only:?}"
    );
    keys.lines("flushall");
    let restored = word_with(&node, "restore", &file, &["--users"]);
    assert!(restored.code == 1 && restored.err.contains("the backup has no users"), "{restored:?}");
    assert_eq!(keys.lines("get closed"), bytes("1"));
}

#[test]
fn users_and_settings_come_back_only_on_request() {
    let (from, into, file, folder) = two_nodes();
    let mut original = Keys::of_database(&from, 0);
    original.lines("set key 1; config set maxmemory 1 timeout 77; acl setuser zoe on >pw role:admin; acl setuser default off");
    let password = folder.file("password", "pw").display().to_string();
    assert_eq!(word_with(&from, "backup", &file, &["--user", "zoe", "--secret-file", &password]).code, 0);
    assert_eq!(std::fs::metadata(&file).expect("it is there").permissions().mode() & 0o077, 0, "the file has hashes of passwords");

    let (plain, mut keys) = (word(&into, "restore", &file), Keys::of_database(&into, 0));
    assert!(plain.code == 0 && plain.err.contains("--users restores them"), "{plain:?}");
    let timeout = |text: &str| Data::Map(vec![(bytes("timeout"), bytes(text))]);
    assert_eq!((array(keys.lines("acl users")).len(), keys.lines("config get timeout")), (1, timeout("0")));
    keys.lines("flushall");
    let all = word_with(&into, "restore", &file, &["--users", "--settings"]);
    assert!(all.code == 0 && all.err.contains("2 users, 2 settings"), "{all:?}");

    into.kill();
    let into = Node::start(&folder.path().join("into"), &["--vnodes", "16"]);
    assert!(Client::connect(into.config()).is_err());
    let mut keys = Keys { client: Client::connect(into.config().with_user("zoe", b"pw")).expect("zoe logs in"), database: Some(0) };
    assert_eq!((keys.lines("get key"), keys.lines("config get timeout")), (bytes("1"), timeout("77")));
}

#[test]
fn a_large_list_that_changes_during_a_backup_is_saved_as_it_was() {
    let (from, into, file, _folder) = two_nodes();
    let (mut original, mut restored) = (Keys::of_database(&from, 0), Keys::of_database(&into, 0));
    (0..34_u8).for_each(|at| _ = original.call("rpush", &[b"queue", &vec![at; 512 * 1024]]));
    let mut copy_while = |lines: &str| {
        let step = Some(|| _ = original.lines(lines));
        let mut saved = Interrupted { bytes: Vec::new(), after_bytes: 1 << 20, step };
        ringkv::backup::save(&from.config(), &|| 0, &mut saved, &mut |why| panic!("{why}")).expect("it is saved");
        std::fs::write(&file, saved.bytes).expect("it can be written");
        assert_eq!(word(&into, "restore", &file).code, 0);
    };
    copy_while("lpush queue a b c");
    let first_bytes = |list: Data| array(list).into_iter().map(|value| if let Data::Bytes(value) = value { value[0] } else { 255 });
    assert!(first_bytes(restored.lines("lrange queue 0 -1")).eq(0..34));
    copy_while("set queue replaced");
    assert_eq!((restored.lines("llen queue"), restored.lines("dbsize")), (Data::Number(37), Data::Number(1)));
}

/// The last program that wrote versions 1, 2, 4, 7 and 8 wrote these files. Each has what the one before has.
#[test]
fn backups_of_earlier_releases_stay_readable() {
    let node = Node::fresh(&["--vnodes", "16"]);
    for (version, keys) in [(1, 1), (2, 7), (4, 11), (7, 11), (8, 11)] {
        let restored = word(&node, "restore", &format!("{}/tests/vectors/backup_v{version}.bin", env!("CARGO_MANIFEST_DIR")));
        assert!(restored.code == 0 && restored.err.contains(&format!("restored {keys} keys")), "{restored:?}");
    }
    assert_eq!(node.client().get(b"plain").map(|found| found.map(|found| found.value)), Ok(Some(b"1".to_vec())));
    let mut keys = Keys::of_database(&node, 3);
    let texts = ["get text", "lindex list 1", "hget hash f", "zscore board ada"].map(|line| keys.lines(line));
    assert_eq!(texts, ["kept", "b", "v", "1.5"].map(bytes));
    let numbers = ["pexpiretime text", "scard set", "xlen stream"].map(|line| keys.lines(line));
    assert_eq!(numbers, [4_102_444_800_000, 1_100, 1].map(Data::Number));
    assert_eq!(keys.lines("hpexpiretime hash fields 1 f"), Data::Array(vec![Data::Number(4_102_444_800_000)]));
    assert_eq!(array(keys.lines("xpending stream work"))[..2], [Data::Number(2), bytes("1-1")]);
    assert_eq!(Keys::of_namespace(&node, "strict").lines("hget account cash"), bytes("90"));
    assert_eq!(Keys::of_namespace(&node, "types").lines("get count"), bytes("5"));
    assert!(["carts", "merged"].iter().all(|name| node.client_of(name).siblings(b"key").is_ok_and(|found| found.values == [b"1"])));
    assert_eq!(node.client().merge_functions().map(|all| all.len()), Ok(1));
}
