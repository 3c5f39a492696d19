//! Founders vote before gossip has told their racks.

use crate::cluster::Run;
use crate::cluster::air::Air;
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
