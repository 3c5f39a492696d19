//! `ringkv backup` and `ringkv restore` between real nodes.

mod everything;
mod evictions;
mod failures;
mod large_values;
mod pieces;
mod selection;

use crate::common::{Folder, Node, run, two_cores};
use ringkv::client::{Argument, Client, ClientError, Data, NamespaceOptions, PutOptions, TimeToLive};
use std::time::Duration;

fn word(node: &Node, word: &str, file: &str) -> crate::common::Ended {
    word_with(node, word, file, &[])
}

fn word_with(node: &Node, word: &str, file: &str, flags: &[&str]) -> crate::common::Ended {
    run(&[&[word, file, "--port", &node.native.port().to_string()], flags].concat())
}

/// Keys of one database, or without a number those of the client's namespace.
struct Keys {
    client: Client,
    database: Option<u8>,
}

impl Keys {
    fn of_database(node: &Node, number: u8) -> Keys {
        Keys { client: node.client(), database: Some(number) }
    }

    fn of_namespace(node: &Node, name: &str) -> Keys {
        Keys { client: node.client_of(name), database: None }
    }

    fn try_call(&mut self, command: &str, words: &[&[u8]]) -> Result<Data, ClientError> {
        let arguments: Vec<&dyn Argument> = words.iter().map(|word| word as _).collect();
        match self.database {
            Some(number) => self.client.database(number).call(command, &arguments),
            None => self.client.types().call(command, &arguments),
        }
    }

    fn call(&mut self, command: &str, words: &[&[u8]]) -> Data {
        self.try_call(command, words).unwrap_or_else(|error| panic!("{command} {:.60}: {error}", words.concat().escape_ascii().to_string()))
    }

    /// Commands with spaces between their words, and `; ` between them. Gives the last answer.
    fn lines(&mut self, lines: &str) -> Data {
        let answers = lines.split("; ").map(|line| {
            let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
            self.call(command, &rest.split_whitespace().map(str::as_bytes).collect::<Vec<_>>())
        });
        answers.collect::<Vec<_>>().pop().expect("one line at least")
    }
}

fn bytes(text: &str) -> Data {
    Data::Bytes(text.into())
}

fn array(data: Data) -> Vec<Data> {
    let Data::Array(all) = data else { panic!("no array: {data:?}") };
    all
}

/// A file that runs a step when a backup has written so many bytes to it.
struct Interrupted<F> {
    bytes: Vec<u8>,
    after_bytes: usize,
    step: Option<F>,
}

impl<F: FnOnce()> std::io::Write for Interrupted<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.bytes.extend_from_slice(bytes);
        if let Some(step) = self.step.take_if(|_| self.bytes.len() > self.after_bytes) {
            step();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn everything_of_one_node_is_restored_at_another() {
    let folder = Folder::new();
    let path = folder.path().join("saved");
    let file = path.to_str().expect("plain names");
    let from = Node::start(&folder.path().join("from"), &[]);
    let options =
        NamespaceOptions { default_ttl: Duration::from_secs(3600), levels: "one".parse().expect("a level"), ..Default::default() };
    from.client().namespace_create_with("sessions", options).expect("it is made");
    let (mut plain, mut sessions) = (from.client(), from.client_of("sessions"));
    let large = vec![7; ringkv::base::limits::VALUE_BYTES_MAX];
    plain.put(b"large", &large).expect("it is stored");
    (0..2_000_u32).for_each(|n| _ = plain.put(&n.to_le_bytes(), format!("value {n}").as_bytes()).expect("it is stored"));
    plain.delete(&7_u32.to_le_bytes()).expect("it is deleted");
    sessions.put(b"hours", b"1").expect("it is stored");
    sessions.put_with(b"ever", b"2", PutOptions { ttl: Some(Duration::MAX), ..PutOptions::default() }).expect("it is stored");

    let saved = word(&from, "backup", file);
    assert_eq!((saved.code, saved.err.contains("saved 2002 keys of 2 namespaces")), (0, true), "{saved:?}");
    let into = Node::start(&folder.path().join("into"), &[]);
    into.client().put(b"there before", b"stays").expect("it is stored");
    let restored = word(&into, "restore", file);
    assert_eq!((restored.code, restored.err.contains("restored 2002 keys of 2 namespaces; 0 had expired")), (0, true), "{restored:?}");

    let (mut plain, mut sessions) = (into.client(), into.client_of("sessions"));
    let mut value = |key: &[u8]| plain.get(key).expect("an answer").map(|found| found.value);
    assert!(value(b"large") == Some(large));
    assert_eq!(value(b"there before"), Some(b"stays".to_vec()));
    for n in 0..2_000_u32 {
        assert_eq!(value(&n.to_le_bytes()), (n != 7).then(|| format!("value {n}").into_bytes()), "key {n}");
    }
    assert_eq!(sessions.ttl(b"ever"), Ok(TimeToLive::Never));
    assert!(matches!(sessions.ttl(b"hours"), Ok(TimeToLive::Remaining(left)) if left <= Duration::from_secs(3600)));
    let (made, original) = (into.client().namespaces().expect("a list"), from.client().namespaces().expect("a list"));
    assert_eq!(made, original);
}

#[test]
fn a_backup_has_each_database_once_although_they_are_swapped() {
    let node = Node::fresh(&[]);
    node.client().database(0).set(b"name", b"zero").expect("it is stored");
    let swap = || _ = Keys::of_database(&node, 0).lines("swapdb 0 1");
    let save =
        |step| ringkv::backup::save(&node.config(), &|| 0, &mut Interrupted { bytes: Vec::new(), after_bytes: 0, step }, &mut |_| ());
    assert_eq!(save(Some(swap)).map(|tally| tally.keys), Ok(1));
    assert_eq!(save(None).map(|tally| tally.keys), Ok(1));
}

#[test]
fn a_few_keys_on_two_cores_are_saved_without_a_pause() {
    let Some(cores) = two_cores() else { return };
    let folder = Folder::new();
    let path = folder.path().join("saved");
    let node = Node::start(&folder.data(), &["--cores", &cores, "--vnodes", "4096"]);
    let mut client = node.client();
    (0..20_u32).for_each(|n| _ = client.put(&n.to_le_bytes(), b"v").expect("it is stored"));
    // It would not end in time if each vnode without keys of its own took a request's timeout.
    let saved = word(&node, "backup", path.to_str().expect("plain names"));
    assert_eq!((saved.code, saved.err.contains("saved 20 keys")), (0, true), "{saved:?}");
}

/// What a question about a collection of database 4 shows, and when the key expires.
fn elements(client: &mut Client, words: &[&str]) -> (Vec<String>, Data) {
    let arguments: Vec<&dyn Argument> = words[1..].iter().map(|word| word as _).collect();
    let mut shown: Vec<String> = match client.database(4).call(words[0], &arguments).expect("an answer") {
        Data::Array(items) => items.iter().map(|item| format!("{item:?}")).collect(),
        Data::Map(fields) => fields.iter().map(|field| format!("{field:?}")).collect(),
        other => panic!("{words:?}: {other:?}"),
    };
    // The others have no order.
    if matches!(words[0], "smembers" | "hgetall") {
        shown.sort_unstable();
    }
    (shown, client.database(4).call("pexpiretime", &arguments[..1]).expect("an answer"))
}

#[test]
fn databases_of_redis_clients_are_saved_too() {
    let folder = Folder::new();
    let path = folder.path().join("saved");
    let file = path.to_str().expect("plain names");
    let from = Node::start(&folder.path().join("from"), &[]);
    let mut client = from.client();
    client.put(b"native", b"1").expect("it is stored");
    let mut call = |number: u8, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let arguments: Vec<&dyn Argument> = words[1..].iter().map(|word| word as &dyn Argument).collect();
        client.database(number).call(words[0], &arguments).expect("it is taken")
    };
    for number in 0..1_500 {
        call(0, &format!("set text{number} {number}"));
    }
    call(0, "set short lived px 1");
    call(0, "pexpireat text7 4102444800123");
    call(3, "zadd scores 1.5 a -2 b");
    call(3, "xadd stream 5-1 field value");
    call(3, "xgroup create stream readers 0");
    call(3, "xreadgroup group readers one streams stream >");
    // Large ones are put back in pieces.
    for (command, step) in [("rpush", 1), ("sadd", 1), ("hset", 2), ("zadd", 2)] {
        for first in (0..20_000).step_by(5_000) {
            let words: Vec<String> = (first..first + 5_000 * step).map(|word| format!("{word}")).collect();
            call(4, &format!("{command} {command} {}", words.join(" ")));
        }
        call(4, &format!("pexpireat {command} 4102444800123"));
    }
    let saved = word(&from, "backup", file);
    assert!(saved.code == 0 && !saved.err.contains("left out"), "{saved:?}");
    assert!(saved.err.contains("saved 1507 keys of 1 namespaces and 3 databases"), "{saved:?}");

    let into = Node::start(&folder.path().join("into"), &[]);
    into.client().database(3).call("set", &[&"scores", &"of before"]).expect("it is stored");
    let restored = word(&into, "restore", file);
    assert_eq!((restored.code, restored.err.contains("restored 1507 keys of 1 namespaces and 3 databases")), (0, true), "{restored:?}");
    let (mut client, mut original) = (into.client(), from.client());
    for words in
        [&["lrange", "rpush", "0", "-1"][..], &["smembers", "sadd"], &["hgetall", "hset"], &["zrange", "zadd", "0", "-1", "withscores"]]
    {
        let (restored, original) = (elements(&mut client, words), elements(&mut original, words));
        assert!(restored == original && restored.0.len() >= 10_000, "{words:?}: {} of {}", restored.0.len(), original.0.len());
    }
    assert_eq!(client.database(4).call("dbsize", &[]), Ok(Data::Number(4)));
    assert_eq!(client.get(b"native").map(|found| found.map(|found| found.value)), Ok(Some(b"1".to_vec())));
    assert_eq!(client.database(0).call("dbsize", &[]), Ok(Data::Number(1_500)));
    assert_eq!(client.database(0).call("pexpiretime", &[&"text7"]), Ok(Data::Number(4_102_444_800_123)));
    assert_eq!(client.database(3).call("zscore", &[&"scores", &"a"]), Ok(Data::Bytes(b"1.5".to_vec())));
    let Ok(Data::Array(pending)) = client.database(3).call("xpending", &[&"stream", &"readers"]) else { panic!("a list") };
    assert_eq!(pending[0], Data::Number(1));
}

#[test]
fn databases_that_nobody_may_look_into_are_named_and_the_rest_is_saved() {
    let folder = Folder::new();
    let (path, password) = (folder.path().join("saved"), folder.file("password", "one"));
    let node = Node::start(&folder.data(), &["--redis-password-file", password.to_str().expect("plain names")]);
    node.client().put(b"key", b"value").expect("it is stored");
    let saved = word(&node, "backup", path.to_str().expect("plain names"));
    assert!(saved.code == 1 && saved.err.contains("saved 1 keys of 1 namespaces,"), "{saved:?}");
    assert!(saved.err.contains("may not read of the databases is left out"), "{saved:?}");
}

#[test]
fn a_file_that_is_no_whole_backup_changes_nothing_and_is_named() {
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    node.client().put(b"key", b"value").expect("it is stored");
    let path = folder.path().join("saved");
    let file = path.to_str().expect("plain names");
    assert_eq!(word(&node, "backup", file).code, 0);
    let sound = std::fs::read(&path).expect("it is there");
    std::fs::write(&path, &sound[..sound.len() - 1]).expect("it can be written");
    let cut = word(&node, "restore", file);
    assert!(cut.code == 1 && cut.err.contains("cut off"), "{cut:?}");
    std::fs::write(&path, "notes, not a backup").expect("it can be written");
    let text = word(&node, "restore", file);
    assert!(text.code == 1 && text.err.contains("no backup"), "{text:?}");
    let nowhere = word(&node, "backup", "/nowhere/saved");
    assert!(nowhere.code == 1 && nowhere.err.contains("/nowhere/saved"), "{nowhere:?}");
}
