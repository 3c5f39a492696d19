//! Many clients of a lone node get a large reply each. Its memory stays bounded.

use super::memory::Node;
use crate::checks::final_look::converse;
use crate::databases::{REDIS_PORT, Talk, lines};
use crate::scenario::{Run, Setup};
use ringkv_io::memory::ledger::HeapLedger;
use ringkv_io::{Io, SocketAddr};
use std::time::Duration;

const ACCOUNT_BYTES: usize = 2 << 20;
const VALUE_BYTES: usize = 300_000;
const CLIENTS: usize = 40;
/// Longer than a node takes to publish its metrics.
const A_WHILE: Duration = Duration::from_millis(600);

fn lone_node() -> Run {
    let mut run = Run::with_databases(&Setup { cores: Some(1), ..Setup::of(1, None) });
    run.account_bytes = Some(ACCOUNT_BYTES);
    run
}

/// Connects, and sends a command without reading its reply.
async fn send(io: &Io, node: SocketAddr, line: &str) -> Talk {
    let talk = Talk::open(io, SocketAddr::new(node.ip(), REDIS_PORT)).await.unwrap();
    assert!(talk.send(&lines(&[line])).await);
    talk
}

async fn store(io: &Io, node: SocketAddr, command: &str) {
    let reply = send(io, node, &format!("{command} {}", "v".repeat(VALUE_BYTES))).await.receive(1).await.unwrap().concat();
    assert!(!reply.starts_with(b"-"), "{}", reply.escape_ascii());
}

/// Reads all replies side by side. Each must have the value.
async fn receive_values(clients: &[Talk]) {
    for reply in ringkv_io::executor::signal::all(clients.iter().map(|client| client.receive(1)).collect()).await {
        assert!((VALUE_BYTES..VALUE_BYTES + 40).contains(&reply.unwrap().concat().len()));
    }
}

/// Each client waits at a key of its own, so each pop is the first of its line.
#[test]
#[ignore = "full tier"]
fn large_pops_at_many_keys_wait_while_unread_replies_fill_the_account() {
    let mut run = lone_node();
    let node = Node { machine: run.node, plan: run.boot_surely().unwrap().plan };
    run.world.faults(run.node, |faults| faults.window_bytes = 32 * 1024);
    let served = converse(&mut run, async |io, node| {
        let mut workers = Vec::new();
        for key in 0..CLIENTS {
            workers.push(send(&io, node, &format!("blpop jobs{key} 0")).await);
        }
        io.sleep(A_WHILE).await;
        for key in 0..CLIENTS {
            store(&io, node, &format!("rpush jobs{key}")).await;
        }
        receive_values(&workers).await;
        io.sleep(A_WHILE).await;
        Ok(())
    });
    served.unwrap();
    let peak = node.total("account_peak_bytes");
    assert!((ACCOUNT_BYTES / 4..ACCOUNT_BYTES + 4 * VALUE_BYTES).contains(&peak), "the account held {peak} bytes");
}

/// A long string reserves its whole reply, and then finds that its pieces are on the disk.
#[test]
#[ignore = "full tier"]
fn commands_that_wait_for_the_pieces_of_a_long_string_hold_no_reply_buffer() {
    let mut run = lone_node();
    let node = Node { machine: run.node, plan: run.boot_surely().unwrap().plan };
    let stored = converse(&mut run, async |io, node| {
        // A partial write puts the string into pieces. The other value pushes those out of the memtable.
        for command in ["set text", "setrange text 0", "set other"] {
            store(&io, node, command).await;
        }
        io.sleep(A_WHILE).await;
        Ok(())
    });
    stored.unwrap();
    run.world.faults(run.node, |faults| faults.read_us = 10_000);
    let heap = HeapLedger::open();
    let served = converse(&mut run, async |io, node| {
        let mut readers = Vec::new();
        for _ in 0..CLIENTS {
            readers.push(send(&io, node, "getex text").await);
        }
        receive_values(&readers).await;
        io.sleep(A_WHILE).await;
        Ok(())
    });
    served.unwrap();
    let (allocated, admitted) = (heap.of(run.node.0).peak_bytes, node.total("account_peak_bytes"));
    assert!((1..CLIENTS * VALUE_BYTES / 2).contains(&allocated), "the heap grew by {allocated} bytes, and the account held {admitted}");
}
