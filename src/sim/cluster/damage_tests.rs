//! A replica of the databases starts on tables of which nothing is sound.

use super::Run;
use super::cancel_tests::ask_first_node;
use crate::faults::rot::ROT;
use std::path::Path;
use std::time::Duration;

#[test]
#[ignore = "full tier"]
fn it_fetches_a_copy_and_then_carries_the_loss_of_another_node() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.boot_with_groups();
    for _ in 0..40 {
        ask_first_node(&run, "eval return(redis.call('rpush','list',string.rep('x',50000))) 0");
    }
    run.world.run_for(Duration::from_secs(3));
    run.fall(0, false);
    let machine = run.nodes[0].machine;
    let tables =
        Vec::from_iter(run.world.tree(machine).into_iter().filter(|(name, _)| name.contains("/databases/") && name.ends_with(".table")));
    assert!(!tables.is_empty());
    for (name, bytes) in tables {
        (0..bytes).step_by(32).for_each(|offset| drop(run.world.rot(machine, Path::new(&name), offset)));
    }
    run.happened(ROT);
    run.calm();
    run.world.run_for(Duration::from_secs(10));
    assert_eq!(run.care(0).unwrap().condition().lost_ranges, 0);
    run.fall(1, true);
    run.world.run_for(Duration::from_secs(5));
    assert_eq!(ask_first_node(&run, "rpush list y"), ":41");
}
