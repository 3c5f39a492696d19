//! What founders do before they know of the founding, or of each other's racks.

use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::air::Air;
use crate::cluster::{Run, address};
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Put, Scan, WriteOptions};
use std::time::Duration;

#[test]
#[ignore = "full tier"]
fn the_racks_of_all_founders_count_although_gossip_is_late() {
    let (mut run, racks) = (Run::without_faults(1, None, 3, 1), ["a", "b", "c"]);
    let air = std::iter::repeat_with(|| Air::draw(&run.world, &mut run.prng, true)).find(Air::was_blocked).unwrap();
    run.air = Some(air.clone());
    run.specs.iter_mut().zip(racks).for_each(|(spec, rack)| spec.rack = rack.to_owned());
    run.boot().unwrap();
    run.look_at_operator();
    run.world.run_for(Duration::from_secs(2));
    assert!(run.operator.known().is_founded());
    air.clear();
    run.world.run_for(Duration::from_secs(15));
    assert_eq!(Vec::from_iter(run.operator.known().nodes().iter().map(|node| node.spec.rack.clone())), racks);
}

#[test]
fn a_founder_on_an_empty_disk_answers_no_read_at_one() -> Result<(), String> {
    let mut run = Run::without_faults(1, None, 3, 1);
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(Duration::from_secs(1));
    let node = address(run.nodes[1].machine);
    run.converse("writing", move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        quiet.set_levels(LevelsAsked::both(Level::All));
        let put = Put { key: b"key", value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        quiet.insist(FIRST_NAMESPACE, || Command::Put(put.clone())).await.map(drop)
    })?;
    // Any other node would tell it that it has lost its data.
    run.fall(0, false);
    run.fall(2, false);
    run.lose_disk(1);
    run.start(1);
    run.world.run_for(Duration::from_secs(1));
    run.converse("reading", move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        quiet.set_levels(LevelsAsked::both(Level::One));
        for read in [Command::Get { key: b"key" }, Command::Scan(Scan { vnode: 0, cursor: b"", limit: 0, with_values: false })] {
            if let Ok(Ok(answer)) = quiet.ask(FIRST_NAMESPACE, read).await {
                return Err(format!("the empty node answers {answer:?}"));
            }
        }
        Ok(())
    })?;
    run.world.end();
    Ok(())
}
