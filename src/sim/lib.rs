//! The deterministic simulator, `cargo sim`. It runs whole nodes and clusters in one thread, with the production code on the simulated
//! disk, network and clock of `ringkv_io::sim`. It injects faults, and checks every answer that clients get. The same seed gives the same
//! run, so a seed is a bug report.
//!
//! [`run`] picks a [`seeds::Kind`] of run from the command line, and builds a [`seeds::Setup`] for each seed. `Kind::run` creates the
//! world, runs clients and faults, and returns a [`seeds::Outcome`] with the failures. `seeds` shrinks a failing setup. A setup may name a
//! planted bug, which the checker must then find; it reaches the nodes only through `World::plant`.
//!
//! | module | contents |
//! | --- | --- |
//! | `scenario` | runs of one node |
//! | `cluster` | runs of quorum replication, with gossip, moves and upgrades |
//! | `conflicts`, `partitions` | such clusters with conflict policies; with strict namespaces |
//! | `replicated` | runs of the replicated databases of a cluster |
//! | `databases` | Redis clients, and runs of a cluster with spread databases |
//! | `stress` | the nodes and clusters above in stress mode, with all Redis commands |
//! | `crowds` | those nodes and clusters with hundreds of slow, frozen, blocked and large clients |
//! | `overload` | a cluster that gets more quorum requests than it can serve |
//! | `applications` | programs on the real clients' routing core, at a cluster and a lone node |
//! | `feed` | the change feed of those runs: a reader, and a mirror that replays it |
//! | `regions` | linked clusters with quorum namespaces, their shippers, and an archive |
//! | `gossip` | membership alone, for clusters of any size |
//! | `node`, `faults`, `clients`, `checks` | the parts that these runs share |
//!
//! This crate is internal to ringkv and has no stable API. It is empty without debug assertions, as in a release build: the simulated
//! world, the planted bugs and stress mode exist only with them.

#![cfg(debug_assertions)]

pub mod applications;
mod checks;
mod clients;
pub mod cluster;
pub mod conflicts;
pub mod crowds;
mod databases;
mod faults;
mod feed;
mod flags;
pub mod gossip;
mod node;
pub mod overload;
pub mod partitions;
pub mod regions;
pub mod replicated;
pub mod scenario;
pub mod seeds;
pub mod stress;

pub use databases::spread::groups::Groups;
pub use flags::SimRun;
use ringkv_base::limits::know_next_version;

/// Runs what the command line asks for; the exit code.
pub fn run(asked: &SimRun, say: &mut dyn FnMut(&str)) -> i32 {
    seeds::name_seed_at_panic();
    if asked.upgrades {
        know_next_version();
    }
    if asked.archives {
        return seeds::run::<feed::archives::Archives>(asked, say);
    }
    if asked.regions {
        return seeds::run::<regions::Regions>(asked, say);
    }
    if asked.clients {
        return seeds::run::<applications::Applications>(asked, say);
    }
    if asked.crowds {
        return seeds::run::<crowds::Crowds>(asked, say);
    }
    if asked.overload {
        return seeds::run::<overload::Overload>(asked, say);
    }
    if asked.stress {
        return seeds::run::<stress::Stressed>(asked, say);
    }
    if asked.spread {
        return seeds::run::<Groups>(asked, say);
    }
    if asked.strict {
        return seeds::run::<partitions::Partitions>(asked, say);
    }
    if asked.conflicts {
        return seeds::run::<conflicts::Conflicts>(asked, say);
    }
    if asked.databases {
        return seeds::run::<replicated::FaultSet>(asked, say);
    }
    if asked.cluster { seeds::run::<cluster::FaultSet>(asked, say) } else { seeds::run::<scenario::FaultSet>(asked, say) }
}
