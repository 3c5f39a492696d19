//! A few short seeds of each kind of simulation, in stress mode. `tests/program/seeds.rs` has the long runs. The directed tests of
//! planted bugs lie beside the code, mostly in files called `planted_tests.rs`.

use ringkv_command::db::stress::Stress;
use ringkv_sim::seeds::{Kind, Outcome, Setup};
use ringkv_sim::{Groups, cluster, conflicts, crowds, partitions, replicated, scenario, stress};
use std::process::Command;

fn run<K: Kind>(seed: u64) -> Outcome {
    let setup = Setup { commands: K::COMMANDS / 20, ..Setup::<K>::of(seed, None) };
    let outcome = Stress::during(Some(Stress::new(seed)), || K::run(&setup));
    assert_eq!(outcome.failures, [""; 0], "seed {seed}: {:#?}", outcome.timeline);
    assert!(outcome.acknowledged > 0, "seed {seed} wrote nothing");
    outcome
}

macro_rules! kinds {
    ($($name:ident: $kind:ty,)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn two_seeds_pass_in_stress_mode() {
                assert_ne!(run::<$kind>(1).fingerprint, run::<$kind>(2).fingerprint);
            }

            #[test]
            #[ignore = "full tier"]
            fn the_same_seed_gives_the_same_run() {
                let [one, two] = [4, 4].map(run::<$kind>).map(|run| (run.fingerprint, run.commands, run.acknowledged, run.timeline));
                assert_eq!(one, two);
            }
        }
    )*};
}

kinds! {
    lone_node: scenario::FaultSet,
    quorums: cluster::FaultSet,
    databases: replicated::FaultSet,
    spread_databases: Groups,
    conflict_policies: conflicts::Conflicts,
    strict_namespaces: partitions::Partitions,
    all_commands: stress::Stressed,
    slow_clients: crowds::Crowds,
}

#[test]
fn the_program_runs_a_seed_and_refuses_flags_that_contradict() {
    let start = |flags: &str| Command::new(env!("CARGO_BIN_EXE_ringkv-sim")).args(flags.split(' ')).output().unwrap();
    let ran = start("--seed 1 --commands 100");
    assert!(ran.status.success() && String::from_utf8_lossy(&ran.stdout).contains("seed 1 commands "), "{ran:?}");
    let refused = start("--seed 1 --seeds 2");
    assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("--seeds"), "{refused:?}");
}
