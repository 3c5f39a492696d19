//! A real cluster: three processes of the built binary on loopback, founded together. One of them is killed, stopped, started again, and
//! what the others answer meanwhile is judged.

mod cuts;
mod databases;
mod folders;
mod large_values;
mod memcached;
mod outages;
mod partitions;
mod pods;
mod replica_port;
mod restored;
mod route;
mod scans;
mod sentinel;
mod slots;
mod spread;
mod status;
mod users;

use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::tool;
use crate::common::{BINARY, Ended, NEXT_VERSION, Node, PATIENCE, becomes, eventually, run_program};
use ringkv::base::limits::CLUSTER_VERSION;
use ringkv::base::record::{token_of, vnode_of};
use ringkv::client::{Client, ClientConfig, ClientError, NamespaceChanges, NamespaceOptions, TimeToLive};
use ringkv::config::exit;
use ringkv::io::host::{self, Nudge, nudge};
use ringkv::wire::command::{Durability, Level, LevelsAsked, PutItem};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

#[test]
fn what_is_put_at_one_node_is_read_at_the_others_at_every_level() {
    let cluster = Cluster::start();
    for (name, level) in [("one", Level::One), ("quorum", Level::Quorum), ("all", Level::All), ("two", Level::Exactly(2))] {
        let mut clients = cluster.clients(level);
        for at in 0..NODES {
            let key = |number: u32| format!("{name} {at} {number}").into_bytes();
            for number in 0..20u32 {
                clients[at].put(&key(number), &number.to_le_bytes()).expect("a put");
            }
            for (other, client) in clients.iter_mut().enumerate() {
                let mut reads = |number: u32| {
                    let found = client.get(&key(number)).expect("a get");
                    found.is_some_and(|found| found.value == number.to_le_bytes())
                };
                for number in 0..20u32 {
                    // At ONE what was written reaches the others a moment later.
                    let found = if level == Level::One { becomes(PATIENCE, || reads(number)) } else { reads(number) };
                    assert!(found, "{name}: key {number} of node {} at node {}", at + 1, other + 1);
                }
            }
            clients[at].delete(&key(0)).expect("a delete");
            let gone = clients.iter_mut().all(|client| becomes(PATIENCE, || client.get(&key(0)).expect("a get").is_none()));
            assert!(gone, "{name}: a deleted key stays");
        }
    }
    // Levels of reading and of writing apart: W = all makes R = one see it.
    let levels = LevelsAsked { read: Some(Level::One), write: Some(Level::All) };
    let mut first = Client::connect(ClientConfig { levels, ..cluster.node(0).config() }).expect("a client");
    let mut last = Client::connect(ClientConfig { levels, ..cluster.node(2).config() }).expect("a client");
    for number in 0..50u8 {
        first.put(&[number], &[number]).expect("a put");
        assert_eq!(last.get(&[number]).expect("a get").map(|found| found.value), Some(vec![number]));
    }
}

#[test]
fn many_keys_at_once_and_deadlines_hold_at_every_node() {
    let cluster = Cluster::start();
    let mut clients = cluster.clients(Level::Quorum);
    let keys: Vec<Vec<u8>> = (0..300).map(|number| format!("many {number}").into_bytes()).collect();
    let items: Vec<PutItem<'_>> = keys.iter().map(|key| PutItem { key, value: &key[5..], ttl_ms: 0 }).collect();
    assert_eq!(clients[0].multi_put(&items).expect("a multi-put").len(), keys.len());
    let mut asked: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    asked.push(b"nothing is here");
    for client in &mut clients {
        let found = client.multi_get(&asked).expect("a multi-get");
        let right = found.iter().zip(&keys).all(|(found, key)| found.as_ref().is_some_and(|(_, value)| value[..] == key[5..]));
        assert!(right && found.len() == asked.len() && found[keys.len()].is_none());
    }
    let (soon, never) = (&keys[0], &keys[1]);
    clients[1].expire(soon, Duration::from_millis(1500)).expect("an expire").expect("it is there");
    clients[1].expire(never, Duration::from_secs(100)).expect("an expire").expect("it is there");
    assert!(matches!(clients[2].ttl(never).expect("a ttl"), TimeToLive::Remaining(left) if left > Duration::from_secs(60)));
    clients[2].persist(never).expect("a persist").expect("it is there");
    assert_eq!(clients[0].ttl(never).expect("a ttl"), TimeToLive::Never);
    assert!(clients[0].expire(b"nothing is here", Duration::from_secs(1)).expect("an expire").is_none());
    for client in &mut clients {
        assert!(becomes(PATIENCE, || client.get(soon).expect("a get").is_none()), "it outlives its deadline");
        assert!(client.get(never).expect("a get").is_some());
    }
}

#[test]
fn a_namespace_is_made_at_any_node_and_known_at_all() {
    let cluster = Cluster::start();
    let mut clients = cluster.clients(Level::Quorum);
    let made = clients[1].namespace_create("texts", Duration::ZERO, Durability::Sync).expect("any node makes it");
    for client in &mut clients {
        let known = becomes(PATIENCE, || client.namespaces().expect("a list").contains(&made));
        assert!(known, "a node does not know it");
    }
    let of = |at: usize| {
        let levels = LevelsAsked::both(Level::Quorum);
        let config = ClientConfig { levels, namespace: "texts".to_owned(), ..cluster.node(at).config() };
        Client::connect(config).expect("the namespace is found")
    };
    of(1).put(b"motto", b"stay").expect("a put");
    assert_eq!(of(2).get(b"motto").expect("a get").expect("just put").value, b"stay");
    assert!(clients[2].get(b"motto").expect("a get").is_none(), "namespaces are apart");
}

#[test]
fn the_shell_tells_of_a_namespace_what_the_cluster_really_gives() {
    let cluster = Cluster::start();
    assert!(tool(cluster.node(0), "ns create wide --replicas 5").ends_with(" replicas=5 (3 until the cluster has 5 nodes)"));
    tool(cluster.node(0), "ns create thin --replicas 1 --ttl 1h --default-level one");
    assert_eq!(
        tool(cluster.node(0), "ns alter thin --ttl none").split_once(" ttl=").unwrap().1,
        "none durability=sync level=one replicas=1"
    );
    let open = || Client::connect(ClientConfig { namespace: "thin".to_owned(), ..cluster.node(0).config() });
    let mut client = eventually(open);
    eventually(|| Client::connect(ClientConfig { namespace: "thin".to_owned(), ..cluster.node(1).config() }));
    // Each node has about a third of them.
    for key in (0..9).map(|key| format!("key{key}")) {
        eventually(|| client.put(key.as_bytes(), b"v"));
        let words = format!("scan --namespace thin --vnode {}", vnode_of(token_of(key.as_bytes()), crate::common::VNODES));
        assert_eq!(tool(cluster.node(1), &words), key);
        // The next key may have the same vnode.
        eventually(|| client.delete(key.as_bytes()));
    }
}

#[test]
fn what_names_no_level_has_those_of_its_namespace() {
    let mut cluster = Cluster::start();
    let mut first = cluster.client(0, Level::Quorum);
    let options = NamespaceOptions { levels: LevelsAsked { read: Some(Level::One), write: None }, ..NamespaceOptions::default() };
    let made = first.namespace_create_with("fast", options).expect("it is made");
    assert_eq!(made.levels, options.levels);
    let made = first.namespace_alter_with(
        "fast",
        NamespaceChanges { levels: LevelsAsked { read: None, write: Some(Level::One) }, ..NamespaceChanges::default() },
    );
    let made = made.expect("it is changed");
    assert_eq!(made.levels, LevelsAsked::both(Level::One), "what is not named stays");
    let mut second = cluster.client(1, Level::Quorum);
    assert!(becomes(PATIENCE, || second.namespaces().expect("a list").contains(&made)), "the second does not know it");
    let info = second.info().expect("a node tells about itself");
    assert!(info.contains(&format!("namespace_fast:id={} ttl_ms=0 durability=sync rf=3 level=one\n", made.id)), "{info}");
    assert!(info.contains("namespace_default:id=1 ttl_ms=0 durability=sync rf=3 level=quorum\n"), "{info}");
    let open = |namespace: &str, levels| {
        let config = ClientConfig { levels, namespace: namespace.to_owned(), retries: 0, ..cluster.node(1).config() };
        Client::connect(config).expect("the namespace is found")
    };
    let [mut fast, mut slow] = ["fast", "default"].map(|namespace| open(namespace, LevelsAsked::default()));
    let mut asked = open("fast", LevelsAsked::both(Level::Quorum));
    open("fast", LevelsAsked::both(Level::All)).put(b"motto", b"stay").expect("all three have it");
    cluster.kill(0);
    cluster.kill(2);
    let lacks = |outcome: Result<_, ClientError>| matches!(outcome, Err(ClientError::Unavailable { .. }));
    assert!(becomes(PATIENCE, || lacks(slow.put(b"motto", b"go"))), "a quorum is two of three");
    assert!(lacks(asked.put(b"motto", b"go")), "what a request names counts");
    assert_eq!(fast.get(b"motto").expect("one answers").expect("it was put").value, b"stay");
    fast.put(b"motto", b"go").expect("one takes it");
    assert_eq!(fast.get(b"motto").expect("one answers").expect("it was put").value, b"go");
}

#[test]
fn once_a_cluster_exists_its_founders_list_only_says_where_to_look() {
    let mut cluster = Cluster::start();
    // One more in the list, one less, and other cores.
    let cpus: Vec<String> = host::allowed_cpus().iter().take(2).map(usize::to_string).collect();
    cluster.kill(1);
    cluster.founders = 4;
    cluster.nodes[1] = Some(cluster.launch(1, &["--cores", &cpus.join(",")]));
    cluster.is_whole_again();
    cluster.kill(0);
    cluster.founders = 2;
    cluster.restart(0);
    cluster.is_whole_again();
    // A node that only the longer list has joins the cluster.
    cluster.founders = 4;
    let fourth = cluster.launch(3, &[]);
    let mut client = cluster.client(0, Level::Quorum);
    let is_let_in = |client: &mut Client| status(client).lines().any(|line| line.starts_with("4 "));
    assert!(becomes(PATIENCE, || is_let_in(&mut client)), "{}\n{}", status(&mut client), fourth.said());
    let told = status(&mut client);
    let cores =
        |node: &str| told.lines().find(|line| line.starts_with(node)).and_then(|line| line.split_whitespace().nth(2)).map(str::to_owned);
    assert_eq!(cores("2 "), Some(cpus.len().to_string()), "{told}");
    // A member's id with an empty folder is refused, whatever the list.
    let mut empty = Cluster::plan(NODES, &[]);
    empty.ports[..2].copy_from_slice(&cluster.ports[..2]);
    let ended = empty.refused(2, &[]);
    assert!(ended.code == exit::CONFIG && ended.err.contains("node-id 3 is taken"), "{ended:?}");
}

#[test]
fn nodes_are_found_at_new_addresses_one_after_another_and_all_at_once() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client(0, Level::Quorum);
    client.put(b"key", b"kept").expect("a put");
    // One comes back elsewhere and knows one of the others.
    cluster.kill(2);
    cluster.change_port(2);
    let first = cluster.node(0).native.to_string();
    cluster.nodes[2] = Some(cluster.launch(2, &["--node-id", "", "--founders", "", "--join", &first]));
    cluster.is_whole_again();
    let is_told = |client: &mut Client, port: u16| becomes(PATIENCE, || status(client).contains(&format!("127.0.0.1:{port} ")));
    assert!(is_told(&mut client, cluster.ports[2]), "{}", status(&mut client));
    let mut everywhere = cluster.client_of_all(0);
    assert!((0..50u8).all(|key| everywhere.put(&[key], b"all").is_ok()), "clients are told");
    // All at once: only the lists that they are started with say where they are.
    drop((client, everywhere));
    (0..NODES).for_each(|at| cluster.kill(at));
    (0..NODES).for_each(|at| cluster.change_port(at));
    for at in 0..NODES {
        cluster.restart(at);
    }
    cluster.is_whole_again();
    let mut client = cluster.client(1, Level::Quorum);
    assert_eq!(client.get(b"key").expect("a get").expect("it was put").value, b"kept");
    assert!((0..NODES).all(|at| is_told(&mut client, cluster.ports[at])), "{}", status(&mut client));
}

#[test]
fn a_killed_node_is_missed_by_all_alone_and_comes_back() {
    let mut cluster = Cluster::start();
    let mut clients = cluster.clients(Level::Quorum);
    (0..100u8).for_each(|number| _ = clients[2].put(&[number], b"before").expect("a put"));
    drop(clients.pop());
    let mut all = [cluster.client(0, Level::All), cluster.client(1, Level::All)];
    cluster.kill(2);
    // The node never answers, so an answer shows that nobody waits for it.
    for number in 0..100u8 {
        let [first, second] = &mut clients[..] else { panic!("two are left") };
        first.put(&[number], b"meanwhile").expect("QUORUM goes on");
        assert_eq!(second.get(&[number]).expect("QUORUM goes on").expect("just put").value, b"meanwhile");
    }
    for client in &mut all {
        let is_told = |outcome| matches!(outcome, Err(ClientError::Unavailable { need: 3, alive: 2 }));
        assert!(becomes(PATIENCE, || is_told(client.put(b"key", b"value").map(drop)) && is_told(client.get(b"key").map(drop))));
        assert!(is_told(client.put(b"key", b"value").map(drop)), "it is refused, and does not time out");
    }
    let page = |cluster: &Cluster| cluster.node(0).ask("/").1;
    assert!(becomes(PATIENCE, || page(&cluster).contains("does not answer")), "an operator sees who is missing");
    cluster.restart(2);
    // Read through the node that missed it.
    let mut back = cluster.client(2, Level::Quorum);
    for number in 0..100 {
        assert_eq!(eventually(|| back.get(&[number])).expect("it was acknowledged").value, b"meanwhile");
    }
    cluster.is_whole_again();
}

/// What clients have asked a node.
fn asked(node: &Node) -> f64 {
    node.metric("ringkv_requests_total")
}

#[test]
fn a_live_node_cannot_be_removed_by_mistake_for_a_dead_one() {
    let mut cluster = Cluster::start();
    let mut first = cluster.client(0, Level::Quorum);
    cluster.kill(2);
    let is_known = |row: &str| row.starts_with("3 ") && row.contains(" no ");
    assert!(becomes(PATIENCE, || status(&mut first).lines().any(is_known)), "{}", status(&mut first));
    for (mistake, meant) in [("leave 2", "leave 3"), ("plan leave 2", "leave 3"), ("weight 2 0", "weight 3 0")] {
        let refused = first.cluster(mistake).expect_err("two of three are needed").to_string();
        assert!(refused.contains("node 3 is down") && refused.contains(&format!("did you mean `{meant}`")), "{mistake}: {refused}");
    }
    first.put(b"key", b"value").expect("nothing has changed");
    let said = first.cluster("leave 3").expect("the dead node leaves");
    assert!(becomes(PATIENCE, || is_settled(&mut first, 2)), "{said}{}", status(&mut first));
    first.put(b"key", b"value").expect("both that are left are there");
}

#[test]
fn a_client_of_one_node_asks_each_for_what_it_owns_and_does_without_one_that_falls() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client_of_all(0);
    // What was on its way to a node as it fell may be stored or not: it is put again.
    let mut put = |number: u32| match client.put(&number.to_le_bytes(), b"stay") {
        Err(ClientError::Unknown { .. }) => client.put(&number.to_le_bytes(), b"stay").expect("a put").0,
        done => done.expect("a put").0,
    };
    put(0);
    let before = [0, 1, 2].map(|at| asked(cluster.node(at)));
    (0..240).for_each(|number| _ = put(number));
    let share = |at: usize| asked(cluster.node(at)) - before[at];
    assert!(becomes(PATIENCE, || (0..NODES).map(share).sum::<f64>() >= 240.0), "{:?}", [0, 1, 2].map(share));
    let shares = [0, 1, 2].map(share);
    assert!(shares.iter().all(|share| (40.0..128.0).contains(share)), "a third each: {shares:?}");
    cluster.kill(1);
    (0..240).for_each(|number| _ = put(number));
    cluster.restart(1);
    let mut number = 0;
    let is_asked_again = becomes(PATIENCE, || {
        put(number);
        number += 1;
        asked(cluster.node(1)) > 0.0
    });
    assert!(is_asked_again, "a node that is back is not asked");
    (0..240u32).for_each(|number| assert!(client.get(&number.to_le_bytes()).expect("a get").is_some(), "key {number}"));
}

#[test]
fn a_founder_without_its_disk_is_refused_though_nobody_could_tell_it_when_it_started() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client(0, Level::Quorum);
    (0..50u32).for_each(|key| _ = client.put(&key.to_le_bytes(), b"kept").expect("a put"));
    cluster.kill(2);
    fs::remove_dir_all(cluster.data(2)).expect("its data goes");
    let is_refused = |ended: &Ended| ended.code == exit::CONFIG && ended.err.contains("ringkv cluster replace 3 NEW");
    let ended = cluster.refused(2, &[]);
    assert!(is_refused(&ended), "{ended:?}");
    cluster.kill(0);
    cluster.kill(1);
    let alone = cluster.launch(2, &[]);
    cluster.restart(0);
    cluster.restart(1);
    let ended = alone.ends();
    assert!(is_refused(&ended), "{ended:?}");
    let mut client = cluster.client(1, Level::Quorum);
    for key in 0..50u32 {
        assert_eq!(eventually(|| client.get(&key.to_le_bytes())).expect("it was put").value, b"kept");
    }
}

#[test]
fn a_node_that_stands_still_is_left_out_and_taken_in_again() {
    let cluster = Cluster::start();
    for stopped in [2, 1] {
        let others: Vec<usize> = (0..NODES).filter(|at| *at != stopped).collect();
        let mut clients: Vec<Client> = others.iter().map(|at| cluster.client(*at, Level::Quorum)).collect();
        let mut all = cluster.client(others[0], Level::All);
        nudge(cluster.node(stopped).pid(), Nudge::Pause).expect("it is ours");
        // The node never answers, so an answer shows that nobody waits for it. `tests/faults/failover.py` measures how soon.
        let is_noticed = becomes(PATIENCE, || matches!(all.put(b"key", b"value"), Err(ClientError::Unavailable { need: 3, alive: 2 })));
        let is_answered = (0..64u8).all(|key| {
            let client = &mut clients[usize::from(key) % 2];
            eventually(|| client.put(&[b'p', key], b"value"));
            eventually(|| client.get(&[b'p', key])).is_some()
        });
        nudge(cluster.node(stopped).pid(), Nudge::Resume).expect("it is ours");
        assert_eq!((is_noticed, is_answered), (true, true));
        cluster.is_whole_again();
    }
}

/// A background client waits this long between requests, so that it does not take a whole CPU.
const PAUSE: Duration = Duration::from_millis(10);

/// One key's writes: numbers that rise, by one writer.
#[derive(Default)]
struct Record {
    issued: AtomicU64,
    /// The newest that was acknowledged.
    floor: AtomicU64,
    /// Nobody knows of these; one may show up at any later time.
    unknown: Mutex<BTreeSet<u64>>,
}

#[derive(Default)]
struct Judge {
    records: [Record; 32],
    stop: AtomicBool,
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    judged: AtomicU64,
    lost: AtomicU64,
    wrong: AtomicU64,
}

impl Judge {
    fn write(&self, mut client: Client) {
        for number in 0usize.. {
            if self.stop.load(Ordering::SeqCst) {
                return;
            }
            let at = number % self.records.len();
            let record = &self.records[at];
            let value = record.issued.fetch_add(1, Ordering::SeqCst) + 1;
            match client.put(format!("judged {at}").as_bytes(), format!("{at} {value}").as_bytes()) {
                Ok(_) => {
                    record.floor.store(value, Ordering::SeqCst);
                    self.acknowledged.fetch_add(1, Ordering::SeqCst);
                }
                Err(ClientError::Unknown { .. }) => {
                    record.unknown.lock().expect("nobody panics with it").insert(value);
                    self.unknown.fetch_add(1, Ordering::SeqCst);
                }
                // Surely not done.
                Err(_) => thread::sleep(Duration::from_millis(5)),
            }
            thread::sleep(PAUSE);
        }
    }

    fn read(&self, mut client: Client) {
        for number in 0usize.. {
            if self.stop.load(Ordering::SeqCst) {
                return;
            }
            self.judge(number * 7 % self.records.len(), &mut client);
            thread::sleep(PAUSE);
        }
    }

    /// Waits until so many more writes are acknowledged, and as many reads are judged.
    fn await_more(&self, count: u64) {
        for (done, before) in [&self.acknowledged, &self.judged].map(|done| (done, done.load(Ordering::SeqCst))) {
            assert!(becomes(PATIENCE, || done.load(Ordering::SeqCst) >= before + count), "the clients are stuck");
        }
    }

    /// Reads a key and judges what it shows. False: there was no answer.
    fn judge(&self, at: usize, client: &mut Client) -> bool {
        let record = &self.records[at];
        let floor = record.floor.load(Ordering::SeqCst);
        let Ok(found) = client.get(format!("judged {at}").as_bytes()) else { return false };
        self.judged.fetch_add(1, Ordering::SeqCst);
        let text = found.map(|found| String::from_utf8_lossy(&found.value).into_owned());
        let said =
            |text: &str| text.split_once(' ').and_then(|(key, value)| Some((key.parse::<usize>().ok()?, value.parse::<u64>().ok()?)));
        let (is_lost, is_wrong) = match text.as_deref().map(said) {
            None => (floor > 0, false),
            Some(Some((key, value))) if key == at && value <= record.issued.load(Ordering::SeqCst) => {
                (value < floor && !record.unknown.lock().expect("nobody panics with it").contains(&value), false)
            }
            Some(_) => (false, true),
        };
        self.lost.fetch_add(u64::from(is_lost), Ordering::SeqCst);
        self.wrong.fetch_add(u64::from(is_wrong), Ordering::SeqCst);
        if is_lost || is_wrong {
            eprintln!("key {at}: found {text:?}, acknowledged {floor}");
        }
        true
    }
}

/// Ends a load when the test does, by a panic too.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn status(client: &mut Client) -> String {
    client.cluster("status").expect("a status")
}

/// Nothing moves, and so many nodes are members.
fn is_settled(client: &mut Client, members: usize) -> bool {
    let status = status(client);
    status.contains("nothing moves") && status.lines().filter(|line| line.contains(" member ")).count() == members
}

fn moved(number: u32) -> Vec<u8> {
    format!("moved {number}").into_bytes()
}

/// A client of a namespace, at QUORUM.
fn client_in(namespace: &str, config: ClientConfig) -> Client {
    let config = ClientConfig { namespace: namespace.to_owned(), levels: LevelsAsked::both(Level::Quorum), ..config };
    Client::connect(config).expect("the namespace is found")
}

/// Two namespaces with 100 keys each: `single` has each key on one node alone, `five` on all that there are.
fn make_of_one_and_of_five(cluster: &Cluster, first: &mut Client) {
    let replicas = |replicas| NamespaceOptions { replicas: Some(replicas), ..NamespaceOptions::default() };
    for (name, count) in [("single", 1), ("five", 5)] {
        let made = first.namespace_create_with(name, replicas(count)).expect("it is made");
        assert_eq!(made.replicas, count);
        let mut client = client_in(name, cluster.node(0).config());
        (0..100u32).for_each(|number| _ = client.put(&moved(number), &number.to_le_bytes()).expect("a put"));
    }
    let refused = first.namespace_create_with("two", replicas(2)).expect_err("nobody has two").to_string();
    assert!(refused.contains("1, 3 or 5"), "{refused}");
    let info = first.info().expect("a node tells about itself");
    assert!(info.contains(" rf=1 ") && info.contains(" rf=5 ") && status(first).contains("namespaces of 1, 3, 5 replicas"), "{info}");
}

/// How many keys of one of these namespaces are there.
fn those_there(namespace: &str, config: ClientConfig) -> usize {
    let mut client = client_in(namespace, config);
    let is_there = |number: &u32| client.get(&moved(*number)).expect("a get").is_some_and(|found| found.value == number.to_le_bytes());
    (0..100u32).filter(is_there).count()
}

/// How many keys of `single` can be read when everybody knows that the second node is gone.
fn those_left(cluster: &Cluster) -> usize {
    let mut first = cluster.client(0, Level::Quorum);
    let is_known = |row: &str| row.starts_with("2 ") && row.contains(" no ");
    assert!(becomes(PATIENCE, || status(&mut first).lines().any(is_known)), "{}", status(&mut first));
    let config = ClientConfig { retries: 0, ..cluster.node(0).config() };
    let mut client = client_in("single", config);
    let left = (0..100u32).filter(|number| match client.get(&moved(*number)) {
        Err(ClientError::Unavailable { need: 1, alive: 0, .. }) => false,
        found => found.expect("it is there, or its node is not").is_some(),
    });
    let left = left.count();
    assert!((1..100).contains(&left), "{left} of 100 on two nodes of three");
    left
}

/// Every key has what was written last, of `last` writes over the first 100.
fn all_is_there(client: &mut Client, last: u32) {
    for number in 0..400u32 {
        let found = client.get(&moved(number)).expect("a get").expect("it was put").value;
        let found = u32::from_le_bytes(found.try_into().expect("four bytes"));
        let wanted = if number < 100 { (0..last).rev().find(|put| put % 100 == number).unwrap_or(number) } else { number };
        assert_eq!(found, wanted, "key {number}");
    }
}

fn third_is_told_to_leave(client: &mut Client) {
    assert!(becomes(PATIENCE, || is_settled(client, 4)));
    let planned = client.cluster("plan leave 1").expect("a plan");
    assert!(planned.contains("replicas of vnodes"), "{planned}");
    let refused = client.cluster("leave 9").expect_err("there is no such node").to_string();
    assert!(refused.contains("there is no node 9"), "{refused}");
    let said = client.cluster("leave 3").expect("it leaves");
    assert!(said.contains("vnodes move"), "{said}");
}

#[test]
fn a_node_joins_under_load_another_leaves_and_a_dead_one_is_replaced() {
    let mut cluster = Cluster::start();
    let mut clients = cluster.clients(Level::Quorum);
    (0..400u32).for_each(|number| _ = clients[0].put(&moved(number), &number.to_le_bytes()).expect("a put"));
    make_of_one_and_of_five(&cluster, &mut clients[0]);
    databases::fill(cluster.node(0));
    // Writes go on over all of it; none of them may fail while nobody falls.
    // The writer follows the ring: it hears of whoever comes and goes.
    let (stop, written, known) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        let (mut writer, stop, written, known) = (cluster.client_of_all(1), &stop, &written, &known);
        let _ends = Ends(stop);
        let writing = scope.spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let number = written.fetch_add(1, Ordering::Relaxed) as u32;
                writer.put(&moved(number % 100), &number.to_le_bytes()).expect("a put while vnodes move");
                let nodes = writer.server().nodes.iter().fold(0, |all, node| all | 1 << node.id);
                known.store(nodes, Ordering::Relaxed);
                thread::sleep(PAUSE);
            }
        });
        let knows = |nodes: u64| becomes(PATIENCE, || known.load(Ordering::Relaxed) == nodes);
        let fourth = cluster.launch(3, &[]);
        assert!(becomes(PATIENCE, || is_settled(&mut clients[0], 4)), "no join: {}", status(&mut clients[0]));
        assert!(knows(0b11110), "the client has not heard of the join: {:b}", known.load(Ordering::Relaxed));
        assert!(becomes(PATIENCE, || asked(&fourth) > 50.0), "the new node is not asked for what it owns");
        let mut at_fourth = Client::connect(ClientConfig { levels: LevelsAsked::both(Level::One), ..fourth.config() }).expect("a client");
        third_is_told_to_leave(&mut at_fourth);
        assert!(becomes(PATIENCE, || is_settled(&mut clients[0], 3)), "no leave: {}", status(&mut clients[0]));
        assert!(knows(0b10110), "the client has not heard of the leave: {:b}", known.load(Ordering::Relaxed));
        assert!(becomes(PATIENCE, || written.load(Ordering::Relaxed) > 100));
        stop.store(true, Ordering::Relaxed);
        writing.join().expect("no put failed");
        cluster.nodes[3] = Some(fourth);
    });
    // Who left serves clients still, and falls without being missed.
    cluster.kill(2);
    let last = written.load(Ordering::Relaxed) as u32;
    let all_is_there = |client: &mut Client| all_is_there(client, last);
    let mut ends = [cluster.client(0, Level::All), cluster.client(3, Level::Quorum)];
    ends.iter_mut().for_each(all_is_there);
    for namespace in ["single", "five"] {
        assert_eq!(those_there(namespace, cluster.node(3).config()), 100, "of {namespace}, after a join and a leave");
    }
    // The second one dies, and a node that stood by takes its place.
    cluster.kill(1);
    let left = those_left(&cluster);
    let fifth = cluster.launch(4, &["--standby"]);
    let replaced = becomes(PATIENCE, || ends[0].cluster("replace 2 5").is_ok_and(|said| said.contains("1 replica had on node 2 is lost")));
    assert!(replaced, "{:?}", ends[0].cluster("replace 2 5"));
    let mut first = cluster.client(0, Level::Quorum);
    assert!(becomes(PATIENCE, || is_settled(&mut first, 3)), "no replacement: {}", status(&mut first));
    let mut client = Client::connect(ClientConfig { levels: LevelsAsked::both(Level::All), ..fifth.config() }).expect("a client");
    eventually(|| client.get(&moved(0)));
    all_is_there(&mut client);
    assert_eq!(those_there("five", fifth.config()), 100, "after a replacement");
    assert_eq!(those_there("single", fifth.config()), left, "what the dead node alone had is gone, and nothing else");
    // The last founder goes: what the two who came have taken over has to be all.
    cluster.kill(0);
    databases::is_filled(&fifth);
    let mut client = Client::connect(ClientConfig { levels: LevelsAsked::both(Level::Quorum), ..fifth.config() }).expect("a client");
    eventually(|| client.get(&moved(0)));
    all_is_there(&mut client);
    // It comes back without its disk, and of those in its list of founders nobody is left: those whom it does not know tell it.
    fs::remove_dir_all(cluster.data(0)).expect("its data goes");
    let ended = cluster.launch(0, &[]).ends();
    assert!(ended.code == exit::CONFIG && ended.err.contains("ringkv cluster replace 1 NEW"), "{ended:?}");
    all_is_there(&mut client);
}

/// A node by itself with data of all kinds: 100 keys in the default namespace, as many in one of 1 replica, a large value, a deleted key.
fn alone_with_data(data: &Path) {
    let alone = Node::start(data, &[]);
    let mut client = alone.client();
    let single = NamespaceOptions { replicas: Some(1), ..NamespaceOptions::default() };
    client.namespace_create_with("single", single).expect("a namespace");
    for mut client in [alone.client(), alone.client_of("single")] {
        (0..100u32).for_each(|number| _ = client.put(&moved(number), &number.to_le_bytes()).expect("a put"));
    }
    client.put(b"large", &[7; 200_000]).expect("a put");
    client.put(b"deleted", b"value").expect("a put");
    client.delete(b"deleted").expect("a delete");
    databases::fill(&alone);
    partitions::fill(&alone);
    assert_eq!(alone.stop().code, exit::CLEAN);
}

#[test]
fn a_node_alone_grows_into_a_cluster_and_the_last_of_it_goes_on_alone() {
    let mut cluster = Cluster::plan(1, &[]);
    alone_with_data(&cluster.data(0));
    cluster.restart(0);
    let mut client = cluster.client(0, Level::Quorum);
    assert!(becomes(PATIENCE, || client.put(b"mine", b"first").is_ok() && is_settled(&mut client, 1)), "{}", status(&mut client));
    // By the id that its cluster knows it by, and no other.
    cluster.kill(0);
    let ended = cluster.refused(0, &["--node-id", "7", "--founders", &format!("7=127.0.0.1:{}", cluster.ports[0])]);
    assert!(ended.code == exit::CONFIG && ended.err.contains("node-id 7: the data folder was made for node 1"), "{ended:?}");
    cluster.restart(0);
    let others = [1, 2].map(|at| cluster.launch(at, &[]));
    let mut client = cluster.client(0, Level::Quorum);
    assert!(becomes(PATIENCE, || is_settled(&mut client, 3)), "{}", status(&mut client));
    let mut third = Client::connect(ClientConfig { levels: LevelsAsked::both(Level::All), ..others[1].config() }).expect("it serves");
    let is_there = |client: &mut Client| {
        (0..100u32).all(|key| client.get(&moved(key)).expect("a get").is_some_and(|one| one.value == key.to_le_bytes()))
    };
    assert!(becomes(PATIENCE, || third.put(b"key", b"all").is_ok()) && is_there(&mut third));
    assert_eq!(third.get(b"large").expect("a get").map(|found| found.value.len()), Some(200_000));
    assert!(third.get(b"deleted").expect("a get").is_none());
    assert_eq!(those_there("single", others[0].config()), 100);
    databases::is_filled(&others[1]);
    partitions::is_filled(&others[1]);
    // Two of three are lost for good.
    assert!(client.cluster("lost 2 3").is_err_and(|why| why.to_string().contains("node 2 is there")));
    drop(third);
    others.into_iter().for_each(Node::kill);
    let planned =
        becomes(PATIENCE, || client.cluster("plan lost 2 3").is_ok_and(|said| said.contains("64 have lost most of their copies")));
    assert!(planned && client.put(b"key", b"alone").is_err(), "there is no majority");
    assert!(client.cluster("lost 2").is_err_and(|why| why.to_string().contains("node 3 does not answer either")));
    let said = client.cluster("lost 2 3").expect("one is left");
    assert!(said.contains("goes on with nodes 1"), "{said}");
    let mut client = cluster.client(0, Level::All);
    assert!(becomes(PATIENCE, || client.put(b"key", b"alone").is_ok()) && is_there(&mut client), "{}", status(&mut client));
    let fourth = cluster.launch(3, &[]);
    assert!(becomes(PATIENCE, || is_settled(&mut client, 2)), "{}\n{}", status(&mut client), fourth.said());
    databases::is_filled(&fourth);
    partitions::is_filled(&fourth);
}

#[test]
fn an_only_founder_on_an_empty_folder_ends_when_the_others_reach_it() {
    let mut cluster = Cluster::plan(1, &[]);
    cluster.restart(0);
    let mut client = cluster.client(0, Level::Quorum);
    assert!(becomes(PATIENCE, || is_settled(&mut client, 1)), "{}", status(&mut client));
    let _others = [1, 2].map(|at| cluster.launch(at, &[]));
    assert!(becomes(PATIENCE, || is_settled(&mut client, 3)), "{}", status(&mut client));
    cluster.kill(0);
    fs::remove_dir_all(cluster.data(0)).expect("the folder is there");
    let ended = cluster.try_launch(BINARY, 0, &[]).map_or_else(|ended| ended, Node::ends);
    assert!(ended.code == exit::CONFIG && ended.err.contains("ringkv cluster replace 1 NEW"), "{ended:?}");
}

#[test]
fn racks_and_weights_of_founders_count() {
    let mut cluster = Cluster::plan(2, &[]);
    for (at, more) in [["--rack", "a", "--weight", "3"], ["--rack", "b", "--weight", "1"]].iter().enumerate() {
        cluster.nodes[at] = Some(cluster.launch(at, more));
    }
    let mut client = cluster.client(0, Level::Quorum);
    let has = |status: &str, node: &str, weight: &str, rack: &str| {
        let row = status.lines().find(|line| line.starts_with(node)).map(|line| line.split_whitespace().collect::<Vec<_>>());
        row.is_some_and(|row| row[3..5] == [weight, rack])
    };
    // A rack that has come to count may begin a move, so the end of moves is asked for last.
    let counts = becomes(PATIENCE, || {
        has(&status(&mut client), "1 ", "3", "a") && has(&status(&mut client), "2 ", "1", "b") && is_settled(&mut client, 2)
    });
    assert!(counts, "{}", status(&mut client));
    client.cluster("rack 2 c").expect("it is changed");
    assert!(has(&status(&mut client), "2 ", "1", "c"), "{}", status(&mut client));
}

#[test]
fn nothing_is_lost_and_nothing_wrong_over_kills_and_restarts() {
    let mut cluster = Cluster::start();
    let judge = Judge::default();
    let (writer, readers) = (cluster.client_from(1), [cluster.client_from(0), cluster.client_from(2)]);
    thread::scope(|scope| {
        // Ends the threads also where this one panics.
        let _end = Ends(&judge.stop);
        scope.spawn(|| judge.write(writer));
        readers.into_iter().for_each(|client| drop(scope.spawn(|| judge.read(client))));
        for killed in [2, 1] {
            judge.await_more(50);
            cluster.kill(killed);
            judge.await_more(160);
            cluster.restart(killed);
            cluster.is_whole_again();
        }
    });
    let mut last = cluster.client_from(2);
    (0..judge.records.len()).for_each(|at| assert!(becomes(PATIENCE, || judge.judge(at, &mut last)), "key {at} is not read back"));
    let count = |of: &AtomicU64| of.load(Ordering::SeqCst);
    let (acknowledged, unknown, judged) = (count(&judge.acknowledged), count(&judge.unknown), count(&judge.judged));
    eprintln!("{acknowledged} writes acknowledged, {unknown} unknown, {judged} answers judged");
    assert_eq!((count(&judge.lost), count(&judge.wrong)), (0, 0), "of {acknowledged} writes and {judged} answers");
    assert!(acknowledged > 400 && judged > 400, "{acknowledged} {judged}");
}

/// The version of a node's folder, as `ringkv inspect` of the newer program tells.
fn folder_version(cluster: &Cluster, at: usize) -> u64 {
    let told = run_program(NEXT_VERSION, &["inspect", cluster.data(at).join("LAYOUT").to_str().expect("plain names")]);
    let version = told.out.split_once("layout: version ").and_then(|(_, rest)| rest.split(',').next());
    version.and_then(|version| version.parse().ok()).unwrap_or_else(|| panic!("{told:?}"))
}

/// One program plays both versions, so this tests only the rules of versions. `tests/faults/upgrade.py` runs two programs.
#[test]
fn nodes_are_upgraded_one_after_another_and_what_is_new_begins_with_the_last() {
    if !cfg!(debug_assertions) {
        return crate::skip::skip("a release build plays no other version");
    }
    let mut cluster = Cluster::start();
    let judge = Judge::default();
    let (writer, readers) = (cluster.client_from(1), [cluster.client_from(0), cluster.client_from(2)]);
    let versions = |cluster: &Cluster| [0, 1, 2].map(|at| cluster.node(at).metric("ringkv_cluster_version") as u64);
    let (old, new) = (u64::from(CLUSTER_VERSION), u64::from(CLUSTER_VERSION) + 1);
    assert!(becomes(PATIENCE, || versions(&cluster) == [old; NODES]), "{:?}", versions(&cluster));
    thread::scope(|scope| {
        let _end = Ends(&judge.stop);
        scope.spawn(|| judge.write(writer));
        readers.into_iter().for_each(|client| drop(scope.spawn(|| judge.read(client))));
        // One goes back while it may.
        let steps = [(2, NEXT_VERSION), (0, NEXT_VERSION), (2, BINARY), (1, NEXT_VERSION), (2, NEXT_VERSION)];
        for (step, (at, program)) in steps.into_iter().enumerate() {
            let ended = cluster.nodes[at].take().expect("it runs").stop();
            assert!(ended.code == 0 && !ended.err.contains("malformed"), "{ended:?}");
            cluster.nodes[at] = Some(cluster.try_launch(program, at, &[]).expect("it starts"));
            cluster.is_whole_again();
            if step + 1 < steps.len() {
                // Longer than the nodes take to look.
                thread::sleep(Duration::from_secs(3));
                assert!(becomes(PATIENCE, || versions(&cluster) == [old; NODES]), "step {step}: {:?}", versions(&cluster));
                assert_eq!([0, 1, 2].map(|at| folder_version(&cluster, at)), [old; NODES], "step {step}");
            }
        }
        assert!(becomes(PATIENCE, || versions(&cluster) == [new; NODES]), "{:?}", versions(&cluster));
        assert_eq!([0, 1, 2].map(|at| folder_version(&cluster, at)), [new; NODES]);
        assert!(status(&mut cluster.client(1, Level::Quorum)).contains(&format!(", version {new}\n")));
        assert!(becomes(PATIENCE, || judge.acknowledged.load(Ordering::SeqCst) > 1_000), "writes do not go on");
    });
    // What the nodes say to each other from now on only the newer ones understand.
    let made = cluster.client(0, Level::Quorum).namespace_create_with("later", NamespaceOptions::default()).expect("it is made");
    for at in 0..NODES {
        assert!(becomes(PATIENCE, || cluster.client(at, Level::Quorum).namespaces().expect("a list").contains(&made)), "node {}", at + 1);
        assert_eq!(cluster.node(at).metric("ringkv_peer_frames_malformed_total"), 0.0, "node {}", at + 1);
    }
    let mut last = cluster.client_from(2);
    (0..judge.records.len()).for_each(|at| assert!(becomes(PATIENCE, || judge.judge(at, &mut last)), "key {at} is not read back"));
    let count = |of: &AtomicU64| of.load(Ordering::SeqCst);
    let acknowledged = count(&judge.acknowledged);
    assert_eq!((count(&judge.lost), count(&judge.wrong)), (0, 0), "of {acknowledged} writes");
    // An older program reads none of it, and is not let in.
    cluster.kill(2);
    let ended = cluster.refused(2, &[]);
    assert!(ended.code == 5 && ended.err.contains("a data folder of a later version"), "{ended:?}");
    let ended = cluster.refused(3, &[]);
    assert!(ended.err.contains(&format!("the cluster is at version {new}, and this program knows version {old}")), "{ended:?}");
    cluster.nodes[2] = Some(cluster.try_launch(NEXT_VERSION, 2, &[]).expect("it starts"));
    cluster.is_whole_again();
}
