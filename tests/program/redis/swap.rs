//! SWAPDB: two databases exchange what they hold, also where they lie on different cores, under all that clients do meanwhile.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, one_core, run, two_cores};
use std::sync::atomic::{AtomicBool, Ordering};

/// A node whose databases 0 and 1 lie on different cores, if there are two.
fn start(folder: &Folder) -> Node {
    let cores = two_cores().unwrap_or_else(one_core);
    Node::start(&folder.data(), &["--cores", &cores])
}

/// Clients of the first databases.
fn clients<const COUNT: usize>(node: &Node) -> [Typed; COUNT] {
    std::array::from_fn(|number| {
        let mut client = Typed::connect(node.redis);
        assert_eq!(client.ask(&format!("select {number}")), "+OK");
        client
    })
}

/// Sends lines, and compares the answers.
fn talk(client: &mut Typed, lines: &[(&str, &str)]) {
    for (line, answer) in lines {
        assert_eq!(client.ask(line), *answer, "{line}");
    }
}

#[test]
fn clients_of_both_databases_see_the_other_one_at_once_and_after_kill_9() {
    let folder = Folder::new();
    let node = start(&folder);
    let [mut zero, mut one, mut two] = clients(&node);
    talk(&mut zero, &[("mset name zero a 1 b 2", "+OK"), ("config set notify-keyspace-events KEA", "+OK")]);
    talk(&mut one, &[("set name one", "+OK")]);
    assert_eq!(two.ask("swapdb 0 1"), "+OK");
    talk(&mut zero, &[("get name", "one"), ("dbsize", ":1"), ("keys *", "[name]")]);
    talk(&mut one, &[("get name", "zero"), ("dbsize", ":3"), ("move a 2", ":1"), ("copy b b db 0", ":1")]);
    talk(&mut two, &[("get a", "1"), ("dbsize", ":1")]);
    let keyspace = two.ask("info keyspace");
    let sizes: Vec<&str> = keyspace.lines().filter_map(|line| line.split(',').next()).collect();
    assert_eq!(sizes, ["# Keyspace", "db0:keys=2", "db1:keys=2", "db2:keys=1"]);
    // Events name the number that the client knows.
    let mut listener = Typed::connect(node.redis);
    assert_eq!(listener.ask("psubscribe __keyspace@*__:name"), "[psubscribe __keyspace@*__:name :1]");
    talk(&mut one, &[("append name !", ":5")]);
    assert_eq!(listener.answer(), "[pmessage __keyspace@*__:name __keyspace@1__:name append]");
    // A new client, and one of the native protocol.
    talk(&mut Typed::connect(node.redis), &[("get name", "one")]);
    let shown = run(&["get", "name", "--database", "1", "--port", &node.native.port().to_string()]);
    assert_eq!(shown.out.trim_end(), "zero!", "{shown:?}");
    node.kill();
    let node = Node::start(&folder.data(), &[]);
    let [mut zero, mut one] = clients(&node);
    talk(&mut zero, &[("get name", "one"), ("flushdb", "+OK"), ("swapdb 1 0", "+OK"), ("get name", "zero!"), ("swapdb 5 5", "+OK")]);
    talk(&mut one, &[("dbsize", ":0")]);
    talk(&mut one, &[("swapdb x 1", "-ERR invalid first DB index"), ("swapdb 0 16", "-ERR DB index is out of range")]);
}

#[test]
fn a_transaction_goes_along_and_fails_only_if_it_watches_a_key() {
    let folder = Folder::new();
    let node = start(&folder);
    let [mut zero, mut one, mut two] = clients(&node);
    talk(&mut one, &[("set count 41", "+OK")]);
    talk(&mut zero, &[("multi", "+OK"), ("incr count", "+QUEUED")]);
    assert_eq!(two.ask("swapdb 0 1"), "+OK");
    talk(&mut zero, &[("get count", "+QUEUED"), ("exec", "[:42 42]")]);
    talk(&mut zero, &[("watch count", "+OK"), ("multi", "+OK"), ("incr count", "+QUEUED")]);
    assert_eq!(two.ask("swapdb 0 1"), "+OK");
    talk(&mut zero, &[("exec", "*-1"), ("exists count", ":0")]);
    talk(&mut one, &[("get count", "42")]);
    // It cannot be a part of one: nothing happens.
    let refused = "-ERR SWAPDB is not supported inside a transaction";
    talk(&mut one, &[("multi", "+OK"), ("incr count", "+QUEUED"), ("swapdb 0 1", refused)]);
    assert!(one.ask("exec").starts_with("-EXECABORT"));
    talk(&mut one, &[("get count", "42")]);
    assert!(one.ask("eval \"return redis.call('swapdb', 0, 1)\" 0").starts_with("-ERR This Redis command is not allowed from script"));
}

#[test]
fn clients_that_wait_go_on_waiting_in_the_other_database() {
    let folder = Folder::new();
    let node = start(&folder);
    let [mut zero, mut one, mut two] = clients(&node);
    let [mut first, mut second] = [(); 2].map(|()| Typed::connect(node.redis));
    first.send("blpop jobs 0");
    two.await_clients("blocked_clients:1");
    second.send("xread block 0 streams news $");
    two.await_clients("blocked_clients:2");
    assert_eq!(two.ask("swapdb 0 1"), "+OK");
    // What comes to the database that they waited for is not for them any more.
    talk(&mut one, &[("rpush jobs old", ":1"), ("llen jobs", ":1")]);
    talk(&mut zero, &[("rpush jobs new", ":1"), ("xadd news 5-1 a 1", "5-1")]);
    assert_eq!((first.answer(), second.answer()), ("[jobs new]".to_owned(), "[[news [[5-1 [a 1]]]]]".to_owned()));
    // What lies there already is theirs at once.
    first.send("blpop jobs 0");
    two.await_clients("blocked_clients:1");
    assert_eq!((two.ask("swapdb 0 1"), first.answer()), ("+OK".to_owned(), "[jobs old]".to_owned()));
    // A wait is no longer than it says.
    first.send("blpop jobs 0.05");
    assert_eq!((two.ask("swapdb 0 1"), first.answer()), ("+OK".to_owned(), "*-1".to_owned()));
}

#[test]
fn copies_of_clients_are_void_after_a_swap() {
    let folder = Folder::new();
    let node = start(&folder);
    let mut client = Typed::connect_resp3(node.redis);
    talk(&mut client, &[("client tracking on", "+OK"), ("get a", "_")]);
    assert_eq!(Typed::connect(node.redis).ask("swapdb 0 1"), "+OK");
    assert_eq!(client.answer(), "[invalidate _]");
}

#[test]
fn nothing_is_lost_or_done_twice_while_databases_are_swapped() {
    const EACH: usize = 400;
    let folder = Folder::new();
    let node = start(&folder);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let work = |number: usize| {
            let mut client = Typed::connect(node.redis);
            assert_eq!(client.ask(&format!("select {}", number % 2)), "+OK");
            for at in 0..EACH {
                match (number + at) % 4 {
                    0 => _ = client.ask("incr count"),
                    1 => talk(&mut client, &[("multi", "+OK"), ("incr count", "+QUEUED")]),
                    2 => _ = client.ask("eval \"return redis.call('incr', 'count')\" 0"),
                    _ => {
                        client.send("incr count");
                        client.send("ping");
                        assert!(client.answer().starts_with(':'));
                        assert_eq!(client.answer(), "+PONG");
                    }
                }
                if (number + at) % 4 == 1 {
                    assert!(client.ask("exec").starts_with("[:"));
                }
            }
        };
        let workers: Vec<_> = (0..4).map(|number| scope.spawn(move || work(number))).collect();
        let swaps = scope.spawn(|| {
            let (mut client, mut swaps) = (Typed::connect(node.redis), 0);
            while !is_over.load(Ordering::Relaxed) || swaps < 3 {
                assert_eq!(client.ask("swapdb 0 1"), "+OK");
                swaps += 1;
            }
        });
        let ended: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
        is_over.store(true, Ordering::Relaxed);
        swaps.join().unwrap();
        ended.into_iter().for_each(|ended| ended.unwrap());
    });
    let count = |number: usize| {
        let mut client = Typed::connect(node.redis);
        assert_eq!(client.ask(&format!("select {number}")), "+OK");
        client.ask("get count").parse::<usize>().unwrap_or(0)
    };
    assert_eq!(count(0) + count(1), 4 * EACH);
}

#[test]
fn a_kill_in_the_midst_leaves_databases_swapped_or_not() {
    let folder = Folder::new();
    let cores = two_cores().unwrap_or_else(one_core);
    let node = Node::start(&folder.data(), &["--cores", &cores]);
    let [mut zero, mut one] = clients(&node);
    talk(&mut zero, &[("set name zero", "+OK")]);
    talk(&mut one, &[("set name one", "+OK")]);
    node.kill();
    let mut names = ["zero".to_owned(), "one".to_owned()];
    for _ in 0..4 {
        let node = Node::start(&folder.data(), &["--cores", &cores]);
        let [mut zero, mut one] = clients(&node);
        let found = [zero.ask("get name"), one.ask("get name")];
        let swapped = [names[1].clone(), names[0].clone()];
        assert!(found == names || found == swapped, "{found:?}");
        // This one is certain, and nobody knows of the next.
        talk(&mut zero, &[("swapdb 0 1", "+OK")]);
        names = [found[1].clone(), found[0].clone()];
        talk(&mut zero, &[("get name", &names[0])]);
        one.send("swapdb 1 0");
        node.kill();
    }
}
