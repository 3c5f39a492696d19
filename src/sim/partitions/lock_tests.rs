//! Rule X6: a crossing command begins anew when the line to one of its hosts has ended.

use super::directed::{Directed, keys};
use ringkv_keyspace::leading::Planted;
use std::time::Duration;

/// It changes nothing, unless it commits without its locks.
const WRITE_BACK: &str = "for _, key in ipairs(KEYS) do redis.call('set', key, redis.call('get', key) or 0) end";

/// While a script waits for one host, its line to the other breaks, and clients write there. Returns the wrong counts that they get.
fn wrong_counts(planted: Option<Planted>) -> usize {
    let cluster = Directed::new(3, 1);
    let world = &cluster.run.world;
    world.plant(planted);
    let script = [vec!["eval".to_owned(), WRITE_BACK.to_owned(), keys().len().to_string()], keys()].concat();
    let mut wrong = 0;
    // One of the three coordinates the script.
    for node in 0..3 {
        let [coordinator, broken, slow] = [0, 1, 2].map(|step| cluster.machine((node + step) % 3));
        keys().iter().for_each(|key| drop(cluster.call(node, None, &["del", key]).unwrap()));
        cluster.call(node, None, &script.iter().map(String::as_str).collect::<Vec<_>>()).unwrap();
        let counters: Vec<_> = keys().into_iter().map(|key| cluster.count((node + 1) % 3, key, Duration::from_millis(50))).collect();
        world.run_for(Duration::from_millis(100));
        world.cut(coordinator, slow);
        cluster.begin_call(node, script.clone());
        world.run_for(Duration::from_millis(50));
        world.reset_connections(coordinator, broken);
        world.run_for(Duration::from_millis(900));
        world.heal(coordinator, slow);
        cluster.pass(2);
        counters.iter().for_each(|counter| counter.is_stopped.set(true));
        cluster.pass(5);
        wrong += counters.iter().filter(|counter| counter.errors.borrow().iter().any(|error| error.starts_with("Ok("))).count();
    }
    wrong
}

#[test]
fn a_command_that_has_lost_its_locks_begins_anew() {
    assert_eq!(wrong_counts(None), 0);
    assert!(wrong_counts(Some(Planted::KeepsLostLocks)) > 0, "the planted bug goes unnoticed");
}
