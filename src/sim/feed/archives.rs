//! `cargo sim --archives`: two regions, an archive and a consumer live through days with an operator (rules T7, T9 and T12).
//!
//! Nodes crash, clocks are wrong, and the store fails and loses objects. Disks rot, fill, hang, are set back and are cloned. The operator
//! switches, promotes, rehearses and restores, and is interrupted. The one check: **whatever succeeds equals a true moment of the source.**
//!
//! The nodes are real. The tools use threads and sockets, so `tools` takes their steps here, by the rules of `ringkv_feed`.
//!
//! | file | contents |
//! | --- | --- |
//! | `store` | an archive in memory that fails |
//! | `tools` | archiver, follower, restore and consumer |
//! | `days` | what happens, and what must hold afterwards |

mod days;
mod store;
mod tools;

use crate::SimRun;
use crate::seeds::{Kind, Outcome, Setup, Summary, Switch};
use ringkv_feed::Omitted;

const RESTORED: &str = "moments restored";
const REFUSED: &str = "restores refused";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Archives {
    crashes: bool,
    disks: bool,
    clock: bool,
    time: bool,
    store: bool,
    regions: bool,
}

impl Kind for Archives {
    type Planted = Omitted;

    const FLAGS: &'static str = " --archives";
    const WHAT: &'static str = " of archives";
    const SEEDS: u64 = 100;
    const COMMANDS: u64 = 2_000;
    const CRASHES_MIN: u64 = 0;
    const COUNTS: &'static [(&'static str, u64)] = &[(RESTORED, 1), (REFUSED, 0)];
    const PLANTED: &'static [Omitted] =
        &[Omitted::AnchorOfTool, Omitted::AnchorOfConsumer, Omitted::HandOver, Omitted::Alias, Omitted::WallClock, Omitted::Plan];
    const FAULTS: Archives = Archives { crashes: true, disks: true, clock: true, time: true, store: true, regions: true };
    const SWITCHES: &'static [Switch<Archives>] = &[
        ("crashes", |set| set.crashes = false),
        ("store", |set| set.store = false),
        ("time", |set| set.time = false),
        ("clock", |set| set.clock = false),
        ("disks", |set| set.disks = false),
        ("regions", |set| set.regions = false),
    ];

    fn name(planted: Omitted) -> &'static str {
        ["trusts-tools", "trusts-consumers", "promotion-takes-archive", "restore-is-heir", "stamps-are-times", "goal-moves"]
            [planted as usize]
    }

    fn run(setup: &Setup<Archives>) -> Outcome {
        days::run(setup)
    }

    fn lacks(_: &SimRun, all: &Summary) -> Vec<String> {
        all.missing(days::EVENTS.iter().map(|(name, ..)| name).chain([&days::GIVEN_UP]).filter(|_| all.is_long()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn what_succeeds_is_a_true_moment() {
        for seed in ringkv_base::prng::seeds(4) {
            let outcome = Archives::run(&Setup::of(seed, None));
            assert!(outcome.failures.is_empty() && outcome.counts[RESTORED] > 0, "seed {seed}: {:#?}", outcome.timeline);
        }
    }

    #[test]
    #[ignore = "full tier"]
    fn random_runs_miss_each_rule() {
        for rule in Archives::PLANTED {
            let fails = |seed, planted| !Archives::run(&Setup::of(seed, planted)).failures.is_empty();
            // These seeds have lone nodes.
            let seed = (0..40).map(|number| 4 * number + 1).find(|seed| fails(*seed, Some(*rule)));
            assert!(seed.is_some_and(|seed| !fails(seed, None)), "{rule:?}, seed {seed:?}");
        }
    }
}
