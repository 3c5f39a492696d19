//! The planted bugs of a lone node's databases. `engine/store/planted_tests.rs` has the others, and the `match` over all of them.

use super::{Run, Setup};
use crate::checks::final_look::converse;
use crate::checks::planted::assert_breaks;
use crate::databases::{Model, REDIS_PORT, Talk, apply, lines, read_model};
use ringkv_engine::Planted;
use ringkv_io::sim::Faults;
use ringkv_io::{Io, SocketAddr};
use std::time::Duration;

/// Enough simulated time for all that does not wait for a slow disk.
const A_WHILE: Duration = Duration::from_millis(500);
/// Both cores have some of them.
const KEYS: [&str; 4] = ["k0", "k1", "k2", "k3"];

pub(crate) fn node(seed: u64, planted: Option<Planted>) -> Run {
    Run::with_databases(&Setup { cores: Some(2), ..Setup::of(seed, planted) })
}

/// Starts the node, talks to it over two connections, and cuts the power.
pub(crate) fn live<T: 'static>(run: &mut Run, talk: impl AsyncFnOnce(&Io, [Talk; 2]) -> Option<T> + 'static) -> T {
    let _life = run.boot_surely().expect("the node starts");
    let said = converse(run, async move |io, node| {
        let open = async || Talk::open(&io, SocketAddr::new(node.ip(), REDIS_PORT)).await.expect("the node listens");
        Ok(talk(&io, [open().await, open().await]).await)
    });
    run.world.crash(run.node);
    said.unwrap().expect("the node answers")
}

fn data_after_restart(run: &mut Run) -> Model {
    live(run, async |_, [talk, _]| read_model(async |line| Ok(talk.ask(&lines(&[line])).await.ok_or("no answer")?.concat())).await.ok())
}

fn spread_node(seed: u64, planted: Option<Planted>) -> Run {
    let mut run = node(seed, planted);
    live(&mut run, async |io, [talk, _]| {
        talk.ask(&lines(&["database spread 0"])).await?;
        io.sleep(A_WHILE).await;
        Some(())
    });
    run
}

fn set_all(value: &str) -> Vec<Vec<String>> {
    lines(&[&format!("mset {}", KEYS.map(|key| format!("{key} {value}")).join(" "))])
}

/// Sends the commands one by one after `first`. Their key must have what they wrote after a power cut.
fn outlive_power_cut(run: &mut Run, first: Vec<Vec<String>>, commands: Vec<Vec<String>>) -> Result<(), String> {
    let (mut model, key) = (Model::new(), commands[0][1].clone());
    commands.iter().for_each(|words| apply(&mut model, words));
    live(run, async |_, [talk, _]| {
        for words in [first, commands].concat() {
            talk.ask(&[words]).await?;
        }
        Some(())
    });
    if data_after_restart(run).get(&key) == model.get(&key) { Ok(()) } else { Err(format!("{key} has lost an answered write")) }
}

#[test]
fn edits_that_only_change_rows_have_outlive_a_power_cut() {
    assert_breaks(Planted::ChangesForgotten, "has lost an answered write", |seed, planted| {
        let edits = (0..60).flat_map(|at| lines(&[&format!("hset k3 f{} {at:060}", at % 40)]));
        outlive_power_cut(&mut node(seed, planted), Vec::new(), edits.collect())
    });
}

/// The power fails before the deletion of the outbox row is durable.
#[test]
fn a_repeated_outbox_row_overwrites_no_later_write() {
    assert_breaks(Planted::DeliversTwice, "has lost an answered write", |seed, planted| {
        let mut run = spread_node(seed, planted);
        KEYS.iter().try_for_each(|key| outlive_power_cut(&mut run, set_all("old"), lines(&[&format!("set {key} new")])))
    });
}

/// The log of one core is stuck in an earlier write, so its part of a crossing command never reaches the disk.
#[test]
fn a_host_stores_nothing_that_its_coordinator_may_lose() {
    assert_breaks(Planted::DeliversEarly, "is half done", |seed, planted| {
        let mut run = spread_node(seed, planted);
        for key in KEYS {
            let (world, node) = (run.world.clone(), run.node);
            live(&mut run, async move |io, [one, other]| {
                other.ask(&set_all("old")).await?;
                io.sleep(A_WHILE).await;
                world.faults(node, |faults| faults.sync_us = 1 << 40);
                one.send(&lines(&[&format!("set {{{key}}} stuck")])).await;
                io.sleep(Duration::from_millis(5)).await;
                world.faults(node, |faults| *faults = Faults::default());
                other.send(&set_all("new")).await;
                io.sleep(A_WHILE).await;
                Some(())
            });
            let found = data_after_restart(&mut run);
            if found.values().any(|value| *value != found[key]) {
                return Err(format!("MSET is half done: {found:?}"));
            }
        }
        Ok(())
    });
}
