//! Clients that wait (BLPOP and its kin, XREAD and XREADGROUP with BLOCK): whatever ends their wait, what they did not get is still there.

use crate::common::typed::Typed;
use crate::common::{Folder, Node, two_cores};
use ringkv::base::prng::Prng;
use std::collections::BTreeMap;
use std::io::Read;
use std::net::Shutdown;

/// Commands that wait for `T`, what ends their wait, the answer then, and how to see what is still there, with its answer.
const COMMANDS: &[[&str; 5]] = &[
    ["blpop a b T", "rpush b x", "[b x]", "llen b", ":1"],
    ["brpop a b T", "rpush b x", "[b x]", "llen b", ":1"],
    ["blmove b c left right T", "rpush b x", "x", "llen b", ":1"],
    ["brpoplpush b c T", "rpush b x", "x", "llen b", ":1"],
    ["blmpop T 2 a b left count 2", "rpush b x", "[b [x]]", "llen b", ":1"],
    ["bzpopmin a b T", "zadd b 1 x", "[b x 1]", "zcard b", ":1"],
    ["bzpopmax a b T", "zadd b 1 x", "[b x 1]", "zcard b", ":1"],
    ["bzmpop T 2 a b min", "zadd b 1 x", "[b [[x 1]]]", "zcard b", ":1"],
    ["xread block T streams a b $ $", "xadd b 1-1 f x", "[[b [[1-1 [f x]]]]]", "xlen b", ":1"],
    ["xreadgroup group g me block T streams b >", "xadd b 1-1 f x", "[[b [[1-1 [f x]]]]]", "xpending b g", "[:0 $-1 $-1 *-1]"],
];

/// Waits until so many clients wait.
fn until_waiting(client: &mut Typed, count: usize) {
    client.await_clients(&format!("blocked_clients:{count}"));
}

/// Empties the databases, and makes a group for those who want one.
fn begin(client: &mut Typed, command: &str) {
    assert_eq!(client.ask("flushall"), "+OK");
    if command.starts_with("xreadgroup") {
        assert_eq!(client.ask("xgroup create b g $ mkstream"), "+OK");
    }
}

#[test]
fn each_waiting_command_is_served_runs_out_of_time_and_can_be_ended() {
    let folder = Folder::new();
    let node = match two_cores() {
        Some(cores) => Node::start(&folder.data(), &["--cores", &cores]),
        None => Node::start(&folder.data(), &[]),
    };
    let (mut client, mut other) = (Typed::connect(node.redis), Typed::connect(node.redis));
    assert_eq!(other.ask("select 1"), "+OK");
    for [command, push, answer, ..] in COMMANDS {
        let mut worker = Typed::connect(node.redis);
        let id = worker.ask("client id")[1..].to_owned();
        begin(&mut client, command);
        let short = if command.starts_with('x') { "5" } else { "0.005" };
        assert_eq!(worker.ask(&command.replace('T', short)), "*-1", "{command}");
        let forever = command.replace('T', "0");
        for (how, said) in [("", "*-1"), ("timeout", "*-1"), ("error", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")] {
            worker.send(&forever);
            until_waiting(&mut client, 1);
            assert_eq!(other.ask(&format!("client unblock {id} {how}")), ":1", "{command}");
            assert_eq!(worker.answer(), said, "{command}");
            assert_eq!(other.ask(&format!("client unblock {id} {how}")), ":0", "{command}");
        }
        worker.send(&forever);
        until_waiting(&mut client, 1);
        client.ask(push);
        assert_eq!(worker.answer(), *answer, "{command}");
    }
}

#[test]
fn nothing_is_taken_for_a_client_that_went_while_it_waited() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    for [command, push, _, look, left] in COMMANDS {
        for way in ["close", "half close", "reset", "kill", "close with much behind"] {
            begin(&mut client, command);
            let mut worker = Typed::connect(node.redis);
            let id = worker.ask("client id")[1..].to_owned();
            if way == "reset" {
                // What is not read when a socket is closed makes that a reset.
                worker.send("ping");
            }
            worker.send(&command.replace('T', "0"));
            until_waiting(&mut client, 1);
            match way {
                "half close" => worker.reader.get_mut().shutdown(Shutdown::Write).expect("it was open"),
                "kill" => assert_eq!(client.ask(&format!("client kill id {id}")), ":1"),
                "close with much behind" => (0..300).for_each(|_| worker.send(&format!("echo {}", "x".repeat(1_000)))),
                _ => {}
            }
            if matches!(way, "half close" | "kill") {
                assert_eq!(worker.reader.read(&mut [0]).expect("an end in time"), 0, "{command}: {way}");
            }
            drop(worker);
            until_waiting(&mut client, 0);
            client.ask(push);
            assert_eq!(client.ask(look), *left, "{command}: {way}");
        }
    }
    client.await_clients("connected_clients:1");
}

/// A worker that is stopped between two jobs asks for the next one and closes its connection at once. The log takes longer than that.
#[test]
fn what_was_popped_goes_back_where_the_client_went_before_the_log_had_it() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    client.ask("rpush jobs 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19");
    (0..20).for_each(|_| Typed::connect(node.redis).send("blpop jobs 0"));
    client.await_clients("connected_clients:1");
    assert_ne!(client.ask("llen jobs"), ":0");
}

#[test]
fn what_a_client_sends_behind_a_command_that_waits_is_done_afterwards() {
    let node = Node::fresh(&[]);
    let (mut client, mut worker) = (Typed::connect(node.redis), Typed::connect(node.redis));
    for kilobytes in [1, 100, 1_000] {
        worker.send("blpop a 0");
        until_waiting(&mut client, 1);
        (0..kilobytes).for_each(|at| worker.send(&format!("echo {at}{}", "x".repeat(1_000))));
        client.ask("rpush a job");
        assert_eq!(worker.answer(), "[a job]");
        (0..kilobytes).for_each(|at| assert!(worker.answer().starts_with(&format!("{at}x"))));
    }
}

#[test]
fn waiting_clients_are_served_in_their_order_and_by_what_their_keys_become() {
    let node = Node::fresh(&[]);
    let mut client = Typed::connect(node.redis);
    let waiting = |client: &mut Typed, lines: &[&str]| -> Vec<Typed> {
        let wait = |(at, line): (usize, &&str)| {
            let mut worker = Typed::connect(node.redis);
            worker.send(line);
            until_waiting(client, at + 1);
            worker
        };
        lines.iter().enumerate().map(wait).collect()
    };
    let answers = |workers: Vec<Typed>| workers.into_iter().map(|mut worker| worker.answer()).collect::<Vec<_>>();

    let workers = waiting(&mut client, &["blpop a b 0", "blmpop 0 1 b left count 2", "brpop b a 0", "blmove b a left left 0"]);
    for line in ["multi", "rpush b 1 2", "lpush b 0", "rpush b 3 4", "exec"] {
        client.ask(line);
    }
    assert_eq!(answers(workers), ["[b 0]", "[b [1 2]]", "[b 4]", "3"]);
    assert_eq!((client.ask("lrange a 0 -1"), client.ask("exists b")), ("[3]".to_owned(), ":0".to_owned()));

    // Another type does not end a wait for a list, and none is served by what its own transaction removes.
    client.ask("del a");
    let workers = waiting(&mut client, &["blpop a 0", "blmove a c left left 0"]);
    for line in ["set a text", "del a", "zadd a 1 x", "del a", "multi", "rpush a gone", "del a", "exec", "set c text", "rpush a 1 2"] {
        client.ask(line);
    }
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(answers(workers), ["[a 1]", wrong]);
    assert_eq!(client.ask("lrange a 0 -1"), "[2]");

    // It ends the wait for what a group is to get.
    let no_group = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
    let ends =
        [("del s", no_group), ("flushdb", no_group), ("xgroup destroy s g", no_group), ("pexpire s 1", no_group), ("set s x", wrong)];
    for (line, said) in ends {
        client.ask("del s");
        client.ask("xgroup create s g $ mkstream");
        let workers = waiting(&mut client, &["xreadgroup group g one block 0 streams s >", "xreadgroup group g two block 0 streams s >"]);
        client.ask(line);
        assert_eq!(answers(workers), [said, said], "{line}");
    }
    assert_eq!(client.ask("xread block 0 streams s $"), wrong);
}

/// Looking through thousands of keys is done in slices, while others go on.
#[test]
fn waiting_for_thousands_of_keys_or_entries_ends_well() {
    const MANY: usize = 3_000;
    let node = Node::fresh(&[]);
    let (mut client, mut first, mut second) = (Typed::connect(node.redis), Typed::connect(node.redis), Typed::connect(node.redis));
    let keys: Vec<String> = (0..MANY).map(|at| format!("k{at}")).collect();
    let line = format!("blmpop 0 {MANY} {} left", keys.join(" "));
    first.send(&line);
    until_waiting(&mut client, 1);
    second.send(&line);
    until_waiting(&mut client, 2);
    let last = MANY - 1;
    client.ask(&format!("rpush k{last} 1"));
    assert_eq!(first.answer(), format!("[k{last} [1]]"));
    client.ask(&format!("rpush k{last} 2"));
    assert_eq!(second.answer(), format!("[k{last} [2]]"));

    first.send("xread block 0 streams s $");
    until_waiting(&mut client, 1);
    client.ask("multi");
    (1..=MANY).for_each(|at| client.send(&format!("xadd s {at}-0 f v")));
    (1..=MANY).for_each(|_| assert_eq!(client.answer(), "+QUEUED"));
    client.ask("exec");
    assert_eq!(first.answer().matches("[f v]").count(), MANY);
}

/// After a start, the node has to load what it changes.
#[test]
fn waiting_clients_keep_their_order_where_data_is_on_the_disk() {
    const WORKERS: usize = 8;
    let folder = Folder::new();
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    let old: Vec<String> = (0..20_000).map(|at| format!("{at}-{}", "x".repeat(40))).collect();
    for part in old.chunks(1_000) {
        client.ask(&format!("rpush done {}", part.join(" ")));
    }
    client.ask("xgroup create s g 0 mkstream");
    // Where a database with a large collection is emptied, all that is in memory goes to the disk first.
    assert_eq!(
        (client.ask("select 1"), client.ask(&format!("rpush old {}", old[..1_000].join(" ")))),
        ("+OK".to_owned(), ":1000".to_owned())
    );
    assert_eq!(client.ask("flushdb"), "+OK");
    assert_eq!(node.stop().code, 0);
    let node = Node::start(&folder.data(), &[]);
    let mut client = Typed::connect(node.redis);
    let mut workers: Vec<Typed> = (0..WORKERS).map(|_| Typed::connect(node.redis)).collect();
    for round in 0..5 {
        for (at, worker) in workers.iter_mut().enumerate() {
            worker.send("blmove jobs done left right 0");
            until_waiting(&mut client, at + 1);
        }
        let jobs: Vec<String> = (0..WORKERS).map(|at| format!("{round}:{at}")).collect();
        client.ask(&format!("rpush jobs {}", jobs.join(" ")));
        assert_eq!(workers.iter_mut().map(Typed::answer).collect::<Vec<_>>(), jobs);
    }
    assert_eq!((client.ask("llen jobs"), client.ask("llen done")), (":0".to_owned(), format!(":{}", 20_000 + 5 * WORKERS)));
    for (at, worker) in workers.iter_mut().enumerate() {
        worker.send(&format!("xreadgroup group g w{at} count 1 block 0 streams s >"));
        until_waiting(&mut client, at + 1);
    }
    (1..=WORKERS).for_each(|at| drop(client.ask(&format!("xadd s {at}-0 f {at}"))));
    for (at, worker) in workers.iter_mut().enumerate() {
        assert_eq!(worker.answer(), format!("[[s [[{0}-0 [f {0}]]]]]", at + 1));
    }
    assert!(client.ask("xpending s g").starts_with(&format!("[:{WORKERS} ")));
}

/// Ends a worker's side of the stream. Returns all that was sent to it until the node saw that.
fn end(worker: Typed) -> String {
    worker.reader.get_ref().shutdown(Shutdown::Write).expect("it was open");
    std::io::read_to_string(worker.reader).expect("the node ends the stream in time")
}

/// Workers come and go at any moment, also while something is pushed for them. Elements have names like `e7.`.
#[test]
fn what_was_taken_was_sent_or_is_still_there() {
    const STEPS: usize = 600;
    let node = Node::fresh(&[]);
    let (mut client, mut prng) = (Typed::connect(node.redis), Prng::new(27));
    let (mut workers, mut pushed, mut said) = (Vec::new(), 0, String::new());
    let waits =
        ["blpop a b 0", "brpop b 0", "blmpop 0 2 b a right count 3", "bzpopmin x y 0", "bzmpop 0 2 y x max count 2", "bzpopmax x 0.001"];
    for _ in 0..STEPS {
        match prng.below(8) {
            0..3 => workers.push(Typed::connect(node.redis)),
            3 | 4 if !workers.is_empty() => {
                let at = prng.below(workers.len() as u64) as usize;
                let line = waits[prng.below(waits.len() as u64) as usize];
                workers[at].send(line);
            }
            5 | 6 => {
                let names: Vec<String> = (0..prng.between(1, 4)).map(|at| format!("e{}.", pushed + at)).collect();
                pushed += names.len() as u64;
                let (list, set) = (["a", "b"][prng.below(2) as usize], ["x", "y"][prng.below(2) as usize]);
                client.send(&match prng.below(3) {
                    0 => format!("rpush {list} {}", names.join(" ")),
                    1 => format!("eval \"return redis.call('lpush', KEYS[1], unpack(ARGV))\" 1 {list} {}", names.join(" ")),
                    _ => format!("zadd {set} 1 {}", names.join(" 1 ")),
                });
                // Somebody may go before the log has what was taken for it.
                if prng.one_in(2) && !workers.is_empty() {
                    said += &end(workers.swap_remove(prng.below(workers.len() as u64) as usize));
                }
                client.answer();
            }
            _ if !workers.is_empty() => said += &end(workers.swap_remove(prng.below(workers.len() as u64) as usize)),
            _ => {}
        }
    }
    workers.into_iter().for_each(|worker| said += &end(worker));
    let sent = said.matches('.').count();
    for line in ["lrange a 0 -1", "lrange b 0 -1", "zrange x 0 -1", "zrange y 0 -1"] {
        said += &client.ask(line).replace([' ', ']', '['], "\r\n");
    }
    let mut seen = BTreeMap::<&str, usize>::new();
    said.split("\r\n").filter(|word| word.starts_with('e') && word.ends_with('.')).for_each(|name| *seen.entry(name).or_default() += 1);
    let wrong: Vec<String> = (0..pushed).map(|at| format!("e{at}.")).filter(|name| seen.get(&name[..]) != Some(&1)).collect();
    assert!(wrong.is_empty(), "of {pushed}, {sent} sent: {wrong:?}");
    assert!(sent > 100, "{sent}");
}
