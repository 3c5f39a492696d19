//! `ns empty` is one decision. It holds for a replica that returns and for hints, and running clients go on.

use crate::checks::final_look::Quiet;
use crate::cluster::{COMPARED, Run, address, orders};
use crate::conflicts::create_namespace;
use ringkv_base::record::{NAMESPACE_DEFAULT, NamespaceId};
use ringkv_client::{Answer, ClientError, Data};
use ringkv_io::executor::signal::all;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, ErrorCode, Level, LevelsAsked, NamespaceChange, Put, Scan, WriteOptions};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const OLD_KEYS: usize = 24;
const CLIENTS: usize = 8;
/// The rounds of each client after the last emptying.
const LATER_ROUNDS: usize = 3;
/// Simulated time. It is far below the deadline of a request.
const ROUND_MAX: Duration = Duration::from_secs(1);
const MADE: NamespaceId = 2;

fn three_nodes() -> Run {
    let mut run = Run::without_faults(1, None, 3, 2);
    run.boot().unwrap();
    run.look_at_operator();
    run.world.run_for(COMPARED);
    run
}

fn address_of(run: &Run, node: usize) -> SocketAddr {
    address(run.nodes[node].machine)
}

fn put(key: &str) -> Command<'_> {
    Command::Put(Put { key: key.as_bytes(), value: b"v", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() })
}

fn call<'a>(words: &[&'a str]) -> Command<'a> {
    Command::NamespaceCall { words: Vec::from_iter(words.iter().map(|word| word.as_bytes())).into() }
}

fn put_all(run: &mut Run, keys: &[String], level: Level) {
    let (node, keys) = (address_of(run, 0), keys.to_vec());
    let done = run.converse("puts", move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        quiet.set_levels(LevelsAsked::both(level));
        for key in &keys {
            quiet.insist(NAMESPACE_DEFAULT, || put(key)).await?;
        }
        Ok(())
    });
    done.unwrap();
}

/// How many of the keys a node shows.
fn count(run: &mut Run, node: usize, keys: &[String], level: Level) -> usize {
    let (node, keys) = (address_of(run, node), keys.to_vec());
    let counted = run.converse("gets", move |io| async move {
        let (mut quiet, mut found) = (Quiet::open(io, node).await?, 0);
        quiet.set_levels(LevelsAsked::both(level));
        for key in &keys {
            let answer = quiet.ask(NAMESPACE_DEFAULT, Command::Get { key: key.as_bytes() }).await?.map_err(|error| error.to_string())?;
            found += usize::from(matches!(answer, Answer::Value(_)));
        }
        Ok(found)
    });
    counted.unwrap()
}

async fn empty(io: Io, node: SocketAddr, name: &str) -> Result<(), String> {
    orders::send(&mut Quiet::open(io, node).await?, &format!("ns empty {name}")).await?.map(drop).map_err(|error| error.to_string())
}

/// Empties a namespace at each of the first two nodes, while clients of both run `round` with new keys. Returns the keys of the rounds
/// that began afterwards.
fn empty_under_load(
    run: &mut Run,
    name: &'static str,
    round: impl AsyncFn(&mut Quiet, &str) -> Result<(), String> + 'static,
) -> Vec<String> {
    let nodes = [0, 1].map(|node| address_of(run, node));
    let later = run.converse("emptying", move |io| async move {
        let is_emptied = Rc::new(Cell::new(false));
        let (operator, flag) = (io.clone(), is_emptied.clone());
        let emptying = io.spawn(Class::Foreground, async move {
            let mut outcome = Ok(());
            for node in nodes {
                operator.sleep(Duration::from_millis(30)).await;
                outcome = outcome.and(empty(operator.clone(), node, name).await);
            }
            flag.set(true);
            outcome
        });
        let client = async |number: usize| {
            let (mut quiet, mut later) = (Quiet::open(io.clone(), nodes[number % 2]).await?, Vec::new());
            while later.len() < LATER_ROUNDS {
                let (began, is_later) = (io.now(), is_emptied.get());
                let key = format!("client {number} at {}", began.0);
                round(&mut quiet, &key).await?;
                assert!(io.now().since(began) < ROUND_MAX, "a request of {key} has hung");
                later.extend(is_later.then_some(key));
            }
            Ok(later)
        };
        let later: Result<Vec<_>, String> = all((0..CLIENTS).map(client).collect()).await.into_iter().collect();
        emptying.await.and(later)
    });
    later.unwrap().concat()
}

/// The put is repeated as a client repeats it. The reads must not fail.
async fn put_and_read(quiet: &mut Quiet, key: &str) -> Result<(), String> {
    while let Err(error) = quiet.ask(NAMESPACE_DEFAULT, put(key)).await? {
        assert!(matches!(error, ClientError::Unknown { version: Some(_) } | ClientError::Failed { code: ErrorCode::Overloaded, .. }));
    }
    let keys = vec![key.as_bytes(), b"old 0", b"old 1"].into();
    let scan = Scan { vnode: 0, cursor: b"", limit: 0, with_values: false };
    for read in [Command::Get { key: key.as_bytes() }, Command::MultiGet { keys }, Command::Scan(scan)] {
        quiet.ask(NAMESPACE_DEFAULT, read).await?.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[test]
fn neither_a_replica_that_returns_nor_hints_bring_keys_back() {
    let (mut run, old) = (three_nodes(), Vec::from_iter((0..OLD_KEYS).map(|number| format!("old {number}"))));
    put_all(&mut run, &old[..OLD_KEYS / 2], Level::All);
    run.kill(2);
    put_all(&mut run, &old[OLD_KEYS / 2..], Level::Quorum);
    run.world.run_for(COMPARED);
    assert!(run.figure(0, "hints") >= OLD_KEYS as u64 / 2);
    let later = empty_under_load(&mut run, "default", put_and_read);
    run.start(2);
    assert!(run.await_ready());
    assert_eq!(count(&mut run, 2, &old, Level::One), 0, "right after the start");
    run.world.run_for(2 * COMPARED);
    assert_eq!([0, 1].map(|node| run.figure(node, "hints")), [0, 0]);
    for (node, level) in (0..3).flat_map(|node| [(node, Level::One), (node, Level::Quorum)]) {
        assert_eq!([&old, &later].map(|keys| count(&mut run, node, keys, level)), [0, later.len()], "node {node} at {level:?}");
    }
}

/// Three increments in a pipeline. An emptying may take the first ones, but none fails, counts twice, or overtakes another.
async fn count_to_three(quiet: &mut Quiet, key: &str) -> Result<(), String> {
    let mut ids = [0; 3];
    for (id, step) in ids.iter_mut().zip(["100", "10", "1"]) {
        *id = quiet.send(MADE, call(&["incrby", key, step])).await?;
    }
    let sums = quiet.answers(ids).await?.map(|answer| match answer? {
        Answer::Called(called) => called.data(),
        other => panic!("a call is answered with {other:?}"),
    });
    match sums {
        [Ok(Data::Number(100)), Ok(Data::Number(10 | 110)), Ok(Data::Number(1 | 11 | 111))] => Ok(()),
        other => Err(format!("{key}: {other:?}")),
    }
}

#[test]
fn commands_under_a_conflict_policy_begin_again_in_their_order() {
    let mut run = three_nodes();
    create_namespace(&mut run, "crdt", 3).unwrap();
    let node = address_of(&run, 0);
    let alter = move |io| async move {
        let levels = LevelsAsked::both(Level::Quorum);
        let change = NamespaceChange { name: "crdt", default_ttl_ms: None, durability: None, compression: None, levels };
        Quiet::open(io, node).await?.ask(0, Command::NamespaceChange(change)).await?.map_err(|error| error.to_string())
    };
    run.converse("levels", alter).unwrap();
    assert_eq!(empty_under_load(&mut run, "crdt", count_to_three).len(), CLIENTS * LATER_ROUNDS);
}

#[test]
fn the_answer_names_the_nodes_that_could_still_serve_old_keys() {
    let mut run = three_nodes();
    create_namespace(&mut run, "newest", 1).unwrap();
    run.kill(2);
    let node = address_of(&run, 0);
    let why = run.converse("emptying", move |io| empty(io, node, "newe")).unwrap_err();
    assert!(why.contains("the emptying is decided") && why.ends_with(": 3"), "{why}");
}

#[test]
fn a_move_ends_although_a_namespace_is_emptied_in_its_middle() {
    let mut run = Run::without_faults(1, None, 4, 1);
    run.boot().unwrap();
    run.look_at_operator();
    run.world.run_for(COMPARED);
    let node = address_of(&run, 0);
    let fill = move |io| async move {
        let (mut quiet, value) = (Quiet::open(io, node).await?, vec![7; 100_000]);
        for key in (0..64u8).map(|key| [key]) {
            let put = Put { key: &key, value: &value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
            quiet.insist(NAMESPACE_DEFAULT, || Command::Put(put.clone())).await?;
        }
        Ok(())
    };
    run.converse("puts", fill).unwrap();
    run.say("rate moves 1MiB").unwrap();
    let said = run.say("weight 4 0").unwrap();
    run.operator.await_epoch_of(&said);
    run.world.run_for(Duration::from_millis(300));
    run.converse("emptying", move |io| empty(io, node, "default")).unwrap();
    assert!(run.operator.known().moving().len() > 0);
    run.await_moves().unwrap();
}
