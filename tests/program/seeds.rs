//! Whole seeds of each kind of simulation, the same ones each time. A failing seed prints the command that repeats it.

use crate::common::BINARY;
use std::process::Command;

macro_rules! runs {
    ($($name:ident: $flags:literal,)*) => {$(
        #[test]
        fn $name() {
            let simulator = std::path::Path::new(BINARY).with_file_name("ringkv-sim");
            assert!(simulator.exists(), "the simulator is not built; run `cargo build`, or `scripts/check.sh seeds::`");
            assert!(Command::new(simulator).args(["--jobs", "1"]).args($flags.split(' ')).status().unwrap().success());
        }
    )*};
}

runs! {
    lone_node: "--seeds 50",
    quorums: "--cluster --seeds 40",
    upgrades: "--cluster --upgrades --seeds 20",
    databases: "--databases --seeds 20",
    spread_databases: "--spread --seeds 10",
    conflict_policies: "--conflicts --seeds 10",
    strict_namespaces: "--strict --seeds 15",
    all_commands: "--stress --seeds 40",
    slow_clients: "--crowds --seeds 16",
    overload: "--overload --seeds 8",
    planted_admits_all: "--overload --planted admits_all",
    native_clients: "--clients --seeds 12",
    regions: "--regions --seeds 4",
    planted_clock_not_raised: "--regions --planted clock_not_raised",
    planted_only_first_replica_owes: "--regions --planted only_first_replica_owes",
    planted_overflow_from_now: "--regions --planted overflow_from_now",
    planted_floor_without_regions: "--regions --planted floor_without_regions",
    planted_each_quorum_does_not_wait: "--regions --planted each_quorum_does_not_wait",
}
