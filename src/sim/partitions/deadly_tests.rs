//! A request that ends the leaders that run it is given up after the second one.
//!
//! The crash is planted from outside: the simulated world cuts the power of any machine on which an endless script runs. A node has no
//! code for it.

use super::Partitions;
use crate::cluster::{COMPARED, Run, Setup, VNODES, address};
use crate::conflicts::{make, until_true};
use crate::final_look::Quiet;
use crate::seeds::Kind;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::{NamespaceId, token_of, vnode_of};
use ringkv_base::stopwatch;
use ringkv_base::time::Mono;
use ringkv_client::ClientError;
use ringkv_io::Class;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::wakers::Wakers;
use ringkv_wire::command::Command;
use std::cell::Cell;
use std::time::Duration;

pub(crate) const DEADLY_SCRIPT: &str = "while true do end";
/// Only a script that runs for a whole slice reads the stopwatch this often within one turn.
const READINGS_MIN: u32 = 50;
const NAMESPACE: NamespaceId = 2;

thread_local! {
    static READINGS: Cell<u32> = const { Cell::new(0) };
}

/// Runs the world for at most `time`. If a machine runs the deadly script, it loses its power and is returned.
pub(crate) fn next_victim(world: &World, time: Duration) -> Option<MachineId> {
    stopwatch::install(|| {
        READINGS.set(READINGS.get() + 1);
        Mono(0)
    });
    let mut victim = None;
    world.run_until(time, || {
        victim = (READINGS.take() >= READINGS_MIN).then(|| world.last_turned());
        victim.is_some()
    });
    victim.inspect(|victim| world.crash(*victim))
}

/// Sends the script through a node that has no replica of its key. Returns the error and the number of crashes.
fn send_deadly_script(run: &mut Run, command: &'static str) -> (ClientError, usize) {
    let owners = run.founding.replicas(vnode_of(token_of(b"key"), VNODES), RF_DEFAULT).owners;
    let outsider = (0..run.nodes.len()).find(|node| !owners.contains(&(*node as u16))).expect("more nodes than replicas");
    let node = address(run.nodes[outsider].machine);
    let io = run.world.spawn_core(run.world.add_machine(Faults::default()), 0, &Wakers::new(1));
    let asking = io.clone().spawn(Class::Foreground, async move {
        let words = [command, DEADLY_SCRIPT, "1", "key"].map(str::as_bytes);
        Quiet::open(io, node).await?.ask(NAMESPACE, Command::NamespaceCall { words: words[..].into() }).await
    });
    let mut crashes = 0;
    while !asking.is_done() {
        if let Some(victim) = next_victim(&run.world, Duration::from_millis(50)) {
            crashes += 1;
            let node = run.nodes.iter().position(|node| node.machine == victim).expect("only nodes run scripts");
            run.world.run_for(Duration::from_millis(1));
            run.start(node);
        }
    }
    (asking.take_result().expect("it is done").expect("the connection stays").expect_err("the script never ends"), crashes)
}

#[test]
fn a_request_to_a_strict_namespace_ends_at_most_two_leaders() {
    for command in ["eval", "eval_ro"] {
        let mut faults = Partitions::FAULTS;
        Partitions::SWITCHES.iter().for_each(|(_, switch_off)| switch_off(&mut faults));
        let setups = (1..).map(|seed| Setup { seed, cores: Some(1), planted: None, commands: 0, faults: faults.0 });
        let mut run = setups.map(|setup| Run::new(&setup)).find(|run| run.nodes.len() > RF_DEFAULT).expect("a larger cluster");
        (run.replicas, run.has_groups) = (RF_DEFAULT, true);
        let first = address(run.nodes[0].machine);
        let create = |run: &mut Run| {
            run.converse("making a namespace", move |io| async move {
                until_true(&io, async || make(&io, first, "strict", RF_DEFAULT).await).await
            })
        };
        let mut outcome = None;
        run.go(create, |run| {
            run.world.run_for(COMPARED);
            outcome = Some(send_deadly_script(run, command));
            Ok(())
        });
        let (error, crashes) = outcome.unwrap_or_else(|| panic!("{:?}", run.outcome.failures));
        assert_eq!(crashes, 2, "{command}: {error}");
        // The client's error for a write with an unknown outcome does not show the node's text.
        let is_told =
            if command == "eval" { matches!(error, ClientError::Unknown { .. }) } else { error.to_string().contains("two leaders") };
        assert!(is_told, "{command}: {error}");
        run.world.end();
    }
}
