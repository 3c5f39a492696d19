//! A get of a busy key does not wait for the log because of another client's write. It never skips its own client's write.

use crate::checks::final_look::{Quiet, converse};
use crate::cluster::address;
use crate::cluster::catch_up_tests::three_nodes;
use crate::scenario::{Run, Setup, VNODES};
use ringkv_base::record::{core_of, token_of, vnode_of};
use ringkv_client::Answer;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Io, SocketAddr, within};
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, MultiPut, Put, PutItem, WriteOptions};
use std::time::Duration;

const NAMESPACE: u32 = 1;
const KEY: &[u8] = b"busy";
/// Enough simulated time for any request that needs no disk, or a working one.
const A_WHILE: Duration = Duration::from_millis(20);

/// Makes a command that gives `KEY` a value.
type Write = fn(&'static [u8]) -> Command<'static>;

fn put(key: &'static [u8], value: &'static [u8]) -> Command<'static> {
    Command::Put(Put { key, value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() })
}

/// Its keys belong to several cores, if the node has them.
fn multi_put(value: &'static [u8]) -> Command<'static> {
    let items: Vec<_> = [KEY, b"a", b"b", b"c", b"d", b"e"].into_iter().map(|key| PutItem { key, value, ttl_ms: 0 }).collect();
    Command::MultiPut(MultiPut { items: items.into(), write: WriteOptions::default() })
}

const WRITES: [Write; 2] = [|value| put(KEY, value), multi_put];

/// The value of `KEY`, or `None` if the get waits.
async fn get(io: &Io, client: &mut Quiet) -> Option<Vec<u8>> {
    match within(io, io.now().plus(A_WHILE), client.ask(NAMESPACE, Command::Get { key: KEY })).await? {
        Ok(Ok(Answer::Value(found))) => Some(found.value),
        other => panic!("a get is answered with {other:?}"),
    }
}

/// The disk hangs under a write of `KEY`, and under the reader's write of another key. `core` owns `KEY`.
async fn check(io: Io, (node, core): (SocketAddr, u16), (world, machine): (World, MachineId), write: Write) -> Result<(), String> {
    let set_hanging = |hangs: bool| world.faults(machine, |faults| faults.disk_hangs = hangs);
    let mut writer = Quiet::open_on(io.clone(), node, core).await?;
    let mut reader = Quiet::open_on(io.clone(), node, core).await?;
    for client in [&mut writer, &mut reader] {
        client.set_levels(LevelsAsked { read: Some(Level::One), write: Some(Level::Quorum) });
    }
    writer.insist(NAMESPACE, || write(b"first")).await?;
    // A key counts as busy once two gets have waited for it.
    let mut seen = None;
    for value in [b"one", b"two", b"new"] {
        io.sleep(A_WHILE).await;
        set_hanging(true);
        writer.send(NAMESPACE, write(value)).await?;
        reader.send(NAMESPACE, put(b"another", value)).await?;
        io.sleep(A_WHILE).await;
        seen = get(&io, &mut reader).await;
        assert_eq!(get(&io, &mut writer).await, None, "the writer's own get waits");
        set_hanging(false);
        io.sleep(A_WHILE).await;
        assert_eq!(get(&io, &mut reader).await.as_deref(), Some(&value[..]));
    }
    assert_eq!(seen.as_deref(), Some(&b"two"[..]), "the reader gets the last durable value at once");
    Ok(())
}

#[test]
fn on_one_node() {
    for (cores, write) in [1, 2].into_iter().flat_map(|cores| WRITES.map(|write| (cores, write))) {
        let mut run = Run::with_databases(&Setup { cores: Some(cores), ..Setup::of(1, None) });
        let _life = run.boot_surely().unwrap();
        let core = core_of(vnode_of(token_of(KEY), VNODES), cores);
        let disk = (run.world.clone(), run.node);
        converse(&mut run, move |io, node| check(io, (node, core), disk, write)).unwrap();
    }
}

/// The other two replicas acknowledge the write.
#[test]
fn at_level_one_in_a_cluster() {
    let mut run = three_nodes();
    for write in WRITES {
        let machine = run.nodes[0].machine;
        let disk = (run.world.clone(), machine);
        run.converse("gets of a busy key", move |io| check(io, (address(machine), 0), disk, write)).unwrap();
    }
}
