//! One `multi_put` has more bytes than the memtables of its replicas.

use crate::checks::final_look::Quiet;
use crate::cluster::{COMPARED, Run, address};
use ringkv_client::Answer;
use ringkv_wire::command::{Command, MultiPut, PutItem, WriteOptions};

const ITEMS: usize = 1_000;

#[test]
fn a_multi_put_waits_for_the_flushes_of_its_replicas() {
    let mut run = Run::without_faults(1, None, 3, 1);
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(3 * COMPARED);
    // A flush makes a file, and the log does not.
    run.nodes.iter().for_each(|node| run.world.faults(node.machine, |faults| faults.name_us = 30_000));
    let node = address(run.nodes[0].machine);
    let talk = move |io| async move {
        let (mut quiet, value) = (Quiet::open(io, node).await?, [7; 1_000]);
        let names = Vec::from_iter((0..ITEMS).map(|number| format!("key{number}")));
        let keys = Vec::from_iter(names.iter().map(String::as_bytes));
        let items = Vec::from_iter(keys.iter().map(|key| PutItem { key, value: &value, ttl_ms: 0 }));
        let put = quiet.ask(1, Command::MultiPut(MultiPut { items: items.into(), write: WriteOptions::default() })).await?;
        assert!(matches!(put, Ok(Answer::Done(_))), "{put:?}");
        for key in keys {
            let got = quiet.ask(1, Command::Get { key }).await?;
            assert!(matches!(&got, Ok(Answer::Value(found)) if found.value == value), "{got:?}");
        }
        Ok(())
    };
    assert_eq!(run.converse("a bulk", talk), Ok(()));
}
