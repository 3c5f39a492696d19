//! Repair keeps nothing for an empty namespace, and still reaches a replica that has missed all its writes (rule O4).

use crate::checks::final_look::Quiet;
use crate::cluster::losses::create_named;
use crate::cluster::{COMPARED, Run, address};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::NamespaceId;
use ringkv_client::Answer;
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Put, WriteOptions};
use std::time::Duration;

/// How many vnodes of all namespaces a node looks after. None of them has a floor yet.
fn kept_vnodes(run: &Run, node: usize) -> u64 {
    run.figure(node, "forget_vnodes_without_floor")
}

fn create(run: &mut Run, name: String) -> NamespaceId {
    let node = address(run.nodes[0].machine);
    run.converse("making a namespace", async move |io| create_named(&io, node, &name, RF_DEFAULT).await).unwrap().namespace
}

/// Each namespace gets one key, which is its id. So the keys lie on different cores, and either replica may begin their comparisons.
#[test]
fn a_replica_without_any_write_of_a_namespace_gets_them_by_repair() {
    let mut run = Run::without_faults(1, None, 3, 2);
    (0..3).for_each(|node| run.start(node));
    assert!(run.await_ready());
    run.world.run_for(COMPARED);
    let before = kept_vnodes(&run, 2);
    let namespaces = Vec::from_iter((0..8).map(|number| create(&mut run, format!("tenant{number}"))));
    run.world.run_for(COMPARED);
    assert!(before > 0 && kept_vnodes(&run, 2) <= before, "{before}, and then {}", kept_vnodes(&run, 2));

    let [writer, absent] = [0, 2].map(|node| run.nodes[node].machine);
    run.world.cut(writer, absent);
    for namespace in namespaces.clone() {
        run.converse("writing", async move |io| {
            let key = namespace.to_le_bytes();
            let put = Put { key: &key, value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
            Quiet::open(io, address(writer)).await?.insist(namespace, || Command::Put(put.clone())).await
        })
        .unwrap();
    }
    // Its hints go with it.
    run.kill(0);
    run.world.run_for(Duration::from_secs(60));
    for namespace in namespaces {
        let found = run.converse("reading", async move |io| {
            let mut quiet = Quiet::open(io, address(absent)).await?;
            quiet.set_levels(LevelsAsked::both(Level::One));
            quiet.ask(namespace, Command::Get { key: &namespace.to_le_bytes() }).await
        });
        assert!(matches!(found, Ok(Ok(Answer::Value(_)))), "namespace {namespace}: {found:?}");
    }
}
