//! Values that are larger than a node's account are put and read at all nodes at once (rule O1).

use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::{Run, STUCK, VNODES, address};
use ringkv_base::record::{token_of, vnode_of};
use ringkv_client::{Answer, ClientError};
use ringkv_io::executor::signal::all;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::memory::ledger::HeapLedger;
use ringkv_io::sim::Faults;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, ErrorCode, Level, LevelsAsked, MultiPut, Put, PutItem, Scan, WriteOptions};
use std::time::Duration;

const VALUE_BYTES: usize = 4 << 20;
const KEYS: u8 = 4;

/// A memtable has the size of a value, as with 128 MiB and the largest values.
fn started() -> Run {
    let mut run = Run::without_faults(1, None, 3, 1);
    (run.memory_bytes, run.account_bytes) = (Some(8 * VALUE_BYTES), Some(3 * VALUE_BYTES));
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(Duration::from_secs(2));
    run
}

fn value_of(client: u8) -> Vec<u8> {
    (0..251).map(|byte| byte ^ client).collect::<Vec<u8>>().repeat(VALUE_BYTES / 251)
}

/// Puts the client's key so many times, and never repeats a put.
async fn put(io: Io, node: SocketAddr, client: u8, times: usize) -> Result<Result<(), ClientError>, String> {
    let (mut quiet, value) = (Quiet::open(io, node).await?, value_of(client));
    quiet.set_levels(LevelsAsked::both(Level::Quorum));
    quiet.set_patience(Duration::from_secs(20));
    for _ in 0..times {
        let put = Put { key: &[client], value: &value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        if let Err(error) = quiet.ask(FIRST_NAMESPACE, Command::Put(put)).await? {
            return Ok(Err(error));
        }
    }
    Ok(Ok(()))
}

fn check_copy(run: &mut Run, node: usize, client: u8) -> Result<(), String> {
    let node = address(run.nodes[node].machine);
    run.converse("reading", move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        quiet.set_levels(LevelsAsked::both(Level::One));
        let answer = quiet.ask(FIRST_NAMESPACE, Command::Get { key: &[client] }).await?;
        let is_right = matches!(answer, Ok(Answer::Value(found)) if found.value == value_of(client));
        is_right.then_some(()).ok_or_else(|| format!("{node} lacks the value of client {client}"))
    })
}

#[test]
#[ignore = "full tier"]
fn a_node_holds_a_few_copies_however_many_clients_put_and_each_replica_gets_each_value() -> Result<(), String> {
    let mut run = started();
    let (nodes, heap) = (Vec::from_iter(run.nodes[..3].iter().map(|node| node.machine)), HeapLedger::open());
    let clients = Vec::from_iter((0..9).zip(nodes.iter().cycle().map(|machine| address(*machine))));
    let puts = |io: Io| async move { Ok(all(clients.into_iter().map(|(client, node)| put(io.clone(), node, client, 2)).collect()).await) };
    for outcome in run.converse("writing", puts)? {
        outcome?.map_err(|error| error.to_string())?;
    }
    let copies = Vec::from_iter(nodes.iter().map(|machine| heap.of(machine.0).peak_bytes / VALUE_BYTES));
    assert!(copies.iter().all(|copies| (3..=9).contains(copies)), "{copies:?}");
    (0..9).try_for_each(|client| (0..3).try_for_each(|node| check_copy(&mut run, node, client)))
}

/// Sends each kind of request that carries the value of a key, and begins with the client's own kind.
async fn ask_in_all_ways(io: Io, node: SocketAddr, client: u8) -> Result<(), String> {
    let (mut quiet, key, write) = (Quiet::open(io, node).await?, &[client % KEYS][..], WriteOptions::default());
    quiet.set_levels(LevelsAsked::both(Level::Quorum));
    quiet.set_patience(Duration::from_secs(20));
    let value = &value_of(key[0])[..];
    let mut commands = [
        Command::Get { key },
        Command::Put(Put { key, value, ttl_ms: 0, condition: Condition::Always, write }),
        Command::MultiGet { keys: vec![key].into() },
        Command::MultiPut(MultiPut { items: vec![PutItem { key, value, ttl_ms: 0 }].into(), write }),
        Command::Scan(Scan { vnode: vnode_of(token_of(key), VNODES), cursor: b"", limit: 0, with_values: true }),
        Command::Persist { key, write },
        Command::Ttl { key },
    ];
    commands.rotate_left(usize::from(client) % 7);
    for command in commands {
        let is_right = match quiet.ask(FIRST_NAMESPACE, command).await?.map_err(|error| error.to_string())? {
            Answer::Value(found) => found.value == value,
            Answer::Values(found) => matches!(&found[..], [Some((_, found))] if found == value),
            Answer::Page(page) => matches!(&page.entries[..], [first] if first.value == Some(value_of(first.key[0]))),
            other => matches!(other, Answer::Done(_) | Answer::Ttl(None)),
        };
        is_right.then_some(()).ok_or_else(|| format!("client {client} has got a wrong answer"))?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_node_holds_a_few_copies_whatever_its_clients_ask() -> Result<(), String> {
    let mut run = started();
    let (nodes, heap) = (Vec::from_iter(run.nodes[..3].iter().map(|node| node.machine)), HeapLedger::open());
    let first = address(nodes[0]);
    for key in 0..KEYS {
        run.converse("writing", move |io| put(io, first, key, 1))?.map_err(|error| error.to_string())?;
    }
    let clients = Vec::from_iter((0..15).zip(nodes.iter().cycle().map(|machine| address(*machine))));
    let ask = |io: Io| async move { Ok(all(clients.into_iter().map(|(at, node)| ask_in_all_ways(io.clone(), node, at)).collect()).await) };
    run.converse("asking", ask)?.into_iter().collect::<Result<(), String>>()?;
    let copies = Vec::from_iter(nodes.iter().map(|machine| heap.of(machine.0).peak_bytes / VALUE_BYTES));
    // An upload, a waiting put, three replies, a gathered value and its hedge, three of the replica, and one in a sealed memtable.
    assert!(copies.iter().all(|copies| (3..=11).contains(copies)), "{copies:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_multi_get_of_too_many_large_values_is_refused_before_it_has_read_them_all() -> Result<(), String> {
    let mut run = started();
    let (first, heap) = (run.nodes[0].machine, HeapLedger::open());
    run.converse("writing", move |io| put(io, address(first), 0, 1))?.map_err(|error| error.to_string())?;
    let answer = run.converse("reading", move |io| async move {
        let mut quiet = Quiet::open(io, address(first)).await?;
        quiet.set_patience(Duration::from_secs(20));
        quiet.ask(FIRST_NAMESPACE, Command::MultiGet { keys: vec![&[0][..]; 32].into() }).await
    })?;
    assert!(matches!(answer, Err(ClientError::Failed { code: ErrorCode::TooLarge, .. })), "{:?}", answer.err());
    assert!(heap.of(first.0).peak_bytes < 8 * VALUE_BYTES, "{}", heap.of(first.0).peak_bytes);
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_replica_with_a_slow_disk_queues_little_for_its_log() -> Result<(), String> {
    overwrite_beside_a_slow_disk(Duration::ZERO).and(overwrite_beside_a_slow_disk(Duration::from_millis(60)))
}

/// Overwrites do not fill a memtable, so no flush holds them up. With a pause, the link's wait for the pace does not either.
fn overwrite_beside_a_slow_disk(pause: Duration) -> Result<(), String> {
    let mut run = started();
    let (first, slow, heap) = (address(run.nodes[0].machine), run.nodes[2].machine, HeapLedger::open());
    run.world.faults(slow, |faults| faults.sync_us = 500_000);
    run.converse("writing", move |io| async move {
        let (mut quiet, value, write) = (Quiet::open(io.clone(), first).await?, &vec![7; 256 << 10][..], WriteOptions::default());
        for _ in 0..200 {
            io.sleep(pause).await;
            quiet
                .insist(FIRST_NAMESPACE, || Command::Put(Put { key: b"key", value, ttl_ms: 0, condition: Condition::Always, write }))
                .await?;
        }
        Ok(())
    })?;
    assert!(heap.of(slow.0).peak_bytes < 3 * VALUE_BYTES, "{}", heap.of(slow.0).peak_bytes);
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_node_that_freezes_in_the_middle_of_a_value_keeps_no_other_from_its_replicas() -> Result<(), String> {
    let mut run = started();
    let ([first, second, frozen], heap) = ([0, 1, 2].map(|node| run.nodes[node].machine), HeapLedger::open());
    let io = run.world.spawn_core(run.world.add_machine(Faults::default()), 0, &Wakers::new(1));
    drop(io.spawn(Class::Foreground, put(io.clone(), address(frozen), 2, 1)));
    run.world.run_until(STUCK, || [first, second].iter().all(|machine| heap.of(machine.0).peak_bytes > VALUE_BYTES / 4));
    run.world.freeze(frozen, Duration::from_secs(10));
    run.converse("writing", move |io| put(io, address(first), 0, 1))?.map_err(|error| error.to_string())?;
    // The rest of the refused value is skipped, so the links go on.
    run.world.run_for(Duration::from_secs(15));
    run.converse("writing", move |io| put(io, address(frozen), 1, 1))?.map_err(|error| error.to_string())?;
    check_copy(&mut run, 1, 0).and(check_copy(&mut run, 1, 1))
}
