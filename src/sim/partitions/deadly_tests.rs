//! A request that ends the leaders that run it is given up after the second one.
//!
//! The crash is planted from outside: the simulated world cuts the power of any machine on which an endless script runs. A node has no
//! code for it.

use super::directed::Directed;
use crate::checks::final_look::Quiet;
use crate::cluster::{Run, address};
use ringkv_base::record::NamespaceId;
use ringkv_base::stopwatch;
use ringkv_base::time::Mono;
use ringkv_client::ClientError;
use ringkv_io::Class;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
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

/// Sends the script through a node. Returns the error and the number of crashes, unless that node was a victim.
fn send_deadly_script(run: &mut Run, through: usize, command: &'static str) -> Option<(ClientError, usize)> {
    let node = address(run.nodes[through].machine);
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
    Some((asking.take_result().expect("it is done").ok()?.expect_err("the script never ends"), crashes))
}

#[test]
#[ignore = "full tier"]
fn a_request_to_a_strict_namespace_ends_at_most_two_leaders() {
    for command in ["eval", "eval_ro"] {
        let through = |node| send_deadly_script(&mut Directed::new(5, 1).run, node, command);
        let (error, crashes) = (0..5).find_map(through).expect("two nodes have no replica of the key");
        assert_eq!(crashes, 2, "{command}: {error}");
        // The client's error for a write with an unknown outcome does not show the node's text.
        let is_told =
            if command == "eval" { matches!(error, ClientError::Unknown { .. }) } else { error.to_string().contains("two leaders") };
        assert!(is_told, "{command}: {error}");
    }
}
