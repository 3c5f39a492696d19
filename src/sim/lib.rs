//! Whole nodes in one thread, from a seed, under a checker: production code of every room over `io::sim`.
//!
//! `scenario` is one run; `workload` its clients; `checker` knows what answers may be; `final_look` reads everything at the end; `rot`
//! flips bits. `cluster` is a run of several nodes, `fates` what befalls them, `air` carries their gossip, `programs` gives them versions;
//! `operator` orders moves, `folders` sets data back, `agree`, `buried` and `revenants` look at its end. `seeds` runs many seeds of either
//! and makes a failing one smaller. `strict` is the databases of a cluster. `gossip` is membership alone, for clusters of any size. A seed
//! is a bug report: the same seed gives the same bytes.

mod agree;
mod air;
mod buried;
#[cfg(test)]
mod catch_up_tests;
mod checker;
pub mod cluster;
mod cluster_run;
pub mod conflicts;
mod databases;
mod estranged;
mod fates;
mod final_look;
mod folders;
pub mod gossip;
#[cfg(test)]
mod gossip_tests;
mod off_clocks;
mod one_fault;
mod operator;
pub mod partitions;
mod programs;
mod revenants;
mod rot;
pub mod scenario;
mod scenario_run;
pub mod seeds;
pub mod strict;
mod tellers;
mod workload;
mod writers;

use ringkv_base::limits::know_next_version;
use ringkv_config::SimRun;

/// Runs what the command line asks for; the exit code.
pub fn run(asked: &SimRun, say: &mut dyn FnMut(&str)) -> i32 {
    if asked.upgrades {
        know_next_version();
    }
    if asked.strict {
        return seeds::run::<partitions::Partitions>(asked, say);
    }
    if asked.conflicts {
        return seeds::run::<conflicts::Conflicts>(asked, say);
    }
    if asked.databases {
        return seeds::run::<strict::FaultSet>(asked, say);
    }
    if asked.cluster { seeds::run::<cluster::FaultSet>(asked, say) } else { seeds::run::<scenario::FaultSet>(asked, say) }
}
