//! The simulator tests the node, and this tests the simulator: it repeats, it passes on what is right, and it finds what is planted.

use ringkv::engine::Planted;
use ringkv::sim::scenario::{Setup, run};

fn setup(seed: u64, planted: Option<Planted>) -> Setup {
    Setup::of(seed, planted)
}

#[test]
fn the_same_seed_twice_is_the_same_run() {
    for seed in [3, 17] {
        let (one, two) = (run(&setup(seed, None)), run(&setup(seed, None)));
        assert_eq!(one.fingerprint, two.fingerprint, "seed {seed}");
        assert_eq!(one.timeline, two.timeline, "seed {seed}");
        assert_eq!((one.commands, one.acknowledged), (two.commands, two.acknowledged), "seed {seed}");
    }
    assert_ne!(run(&setup(3, None)).fingerprint, run(&setup(4, None)).fingerprint);
}

#[test]
fn some_seeds_of_the_right_node_pass() {
    for seed in 5_000..5_002 {
        let outcome = run(&setup(seed, None));
        assert_eq!(outcome.failures, Vec::<String>::new(), "seed {seed}: {:#?}", outcome.timeline);
        assert!(outcome.crashes >= 3 && outcome.commands >= 2_000 && outcome.counts["compactions"] >= 1, "seed {seed} is thin");
    }
}

fn is_found_within(seeds_max: u64, planted: Planted) {
    let found = (1..=seeds_max).find(|&seed| !run(&setup(seed, Some(planted))).failures.is_empty());
    println!("{planted:?} is found by seed {found:?}");
    assert!(found.is_some(), "{planted:?} was not found in {seeds_max} seeds");
}

/// The engine's own simulations find two of them: `FrontGivenBackEarly` takes more data than these nodes have (`engine::churn_tests`), and
/// `StaleCellShown` a key that is written all the time (`engine::busy_tests`).
#[test]
fn planted_bugs_are_found() {
    let is_rare = |planted: &Planted| matches!(planted, Planted::TornTailAccepted | Planted::FrontGivenBackEarly | Planted::StaleCellShown);
    let common = Planted::ALL.into_iter().filter(|planted| !is_rare(planted));
    common.for_each(|planted| is_found_within(50, planted));
}

/// About one seed in a hundred shows it; the log's own tests do at once.
#[test]
#[ignore = "minutes: cargo test --release --test library -- --ignored --nocapture"]
fn a_torn_end_that_is_accepted_is_found() {
    is_found_within(1_500, Planted::TornTailAccepted);
}

#[test]
fn databases_of_a_cluster_repeat_their_runs_and_planted_bugs_are_found() {
    use ringkv::sim::replicated::{FaultSet, Setup};
    use ringkv::sim::seeds::Kind;
    let short = Setup { commands: 1_000, ..Setup::of(1, None) };
    assert_eq!(FaultSet::run(&short).fingerprint, FaultSet::run(&short).fingerprint);
    // The seeds that show them are tried first. What a seed does changes with the code: then the test prints what to write here.
    for (planted, first) in FaultSet::PLANTED.iter().zip([1, 51, 2, 4, 12, 2]) {
        let found = (first..first + 200).find(|seed| !FaultSet::run(&Setup::of(*seed, Some(*planted))).failures.is_empty());
        println!("{planted:?} is found by seed {}", found.unwrap_or_else(|| panic!("{planted:?} was not found")));
    }
}

#[test]
fn planted_bugs_of_spread_databases_are_found() {
    use ringkv::sim::Groups;
    use ringkv::sim::seeds::{Kind, Setup};
    // `partitions/lock_tests.rs` and `partitions/cut_tests.rs` lead the simulator to the other two.
    let &[planted, _, _] = Groups::PLANTED else { panic!("a new planted bug needs a test") };
    let found = (17..217).find(|seed| !Groups::run(&Setup::of(*seed, Some(planted))).failures.is_empty());
    println!("{planted:?} is found by seed {}", found.unwrap_or_else(|| panic!("{planted:?} was not found")));
}

#[test]
fn planted_bugs_of_conflicts_are_found() {
    use ringkv::sim::conflicts::Conflicts;
    use ringkv::sim::seeds::{Kind, Setup};
    for (planted, first) in Conflicts::PLANTED.iter().zip([1, 1, 2]) {
        let is_lost = |seed: &u64| Conflicts::run(&Setup::of(*seed, Some(*planted))).failures.iter().any(|why| why.contains("it is lost"));
        println!(
            "{planted:?} is found by seed {}",
            (first..first + 50).find(is_lost).unwrap_or_else(|| panic!("{planted:?} was not found"))
        );
    }
}

#[test]
fn planted_bugs_of_strict_namespaces_are_found() {
    use ringkv::sim::partitions::Partitions;
    use ringkv::sim::seeds::{Kind, Setup};
    // The seeds that show them are tried first. Hardly any seed shows `LeaseIgnored`, so `partitions::sick_tests` has a test for it.
    for (planted, first) in Partitions::PLANTED[1..].iter().zip([13]) {
        let found = (first..first + 200).find(|seed| !Partitions::run(&Setup::of(*seed, Some(*planted))).failures.is_empty());
        println!("{planted:?} is found by seed {}", found.unwrap_or_else(|| panic!("{planted:?} was not found")));
    }
}

mod of_a_cluster {
    use ringkv::cluster::coordinator::Planted;
    use ringkv::io::host;
    use ringkv::sim::cluster::{FaultSet, Setup, run};
    use ringkv::sim::seeds::{Kind, Outcome, first_failing};

    /// The first seed that shows each; it is tried first. What a seed does changes with the code: then the next ones are searched, and the
    /// test prints what to write here, so that it stays quick. The bug without repair has a test of its own.
    const COMMON: [(Planted, u64); 14] = [
        (Planted::RetryNewStamp, 1),
        (Planted::PutRestamps, 1),
        (Planted::DupIsSuperseded, 4),
        (Planted::ClocksNotAsked, 1),
        (Planted::FloorLocalOnly, 1),
        (Planted::AbsentIsVersionZero, 3),
        (Planted::RepairCopyBelowFloor, 10),
        (Planted::HintCountedToW, 10),
        (Planted::ReadNoWriteback, 10),
        (Planted::RestoredReplicaVotes, 26),
        (Planted::AckBeforeSync, 30),
        (Planted::SilentLinkKept, 5),
        (Planted::MajorityNotAsked, 9),
        (Planted::ScanAsksOneReplica, 2),
    ];
    /// One seed in fifty to a hundred shows one of these, and one in a thousand `DropWithoutFence`. All but the last have quick tests, too,
    /// of what decides and nothing else (`coordinator_sim`, `repair_tests`, `past`).
    const RARE: [(Planted, u64); 6] = [
        (Planted::PendingNotInQuorum, 55),
        (Planted::DropWithoutFence, 1096),
        (Planted::OldEpochObeyed, 51),
        (Planted::FloorNotInherited, 91),
        (Planted::FlipAfterOneSource, 33),
        (Planted::OlderFolderServes, 152),
    ];

    /// Prints which seed finds each.
    fn are_found_within(seeds_max: u64, bugs: &[(Planted, u64)]) {
        for (planted, listed) in bugs {
            let setup = |seed| Setup::of(seed, Some(*planted));
            let search = || first_failing((1..=seeds_max).map(setup), host::allowed_cpus().len()).map(|setup| setup.seed);
            let found = if run(&setup(*listed)).failures.is_empty() { search() } else { Some(*listed) };
            println!("{} is found by seed {found:?}, listed with {listed}", planted.name());
            assert!(found.is_some(), "{planted:?} was not found in {seeds_max} seeds");
        }
    }

    #[test]
    fn planted_bugs_are_found() {
        let known = [&COMMON[..], &RARE[..]].concat();
        let is_known = |planted| planted == Planted::RepairOff || known.iter().any(|(known, _)| *known == planted);
        assert!(Planted::ALL.iter().all(|planted| is_known(*planted)));
        are_found_within(150, &COMMON);
    }

    #[test]
    #[ignore = "half an hour: cargo test --release --test library -- --ignored --nocapture"]
    fn rare_planted_bugs_are_found() {
        are_found_within(1_500, &RARE);
    }

    #[test]
    fn the_same_seed_gives_the_same_bytes() {
        let (one, two) = (outcome(5, None), outcome(5, None));
        assert_eq!((one.fingerprint, one.timeline, one.commands), (two.fingerprint, two.timeline, two.commands));
    }

    fn outcome(seed: u64, planted: Option<Planted>) -> Outcome {
        run(&Setup::of(seed, planted))
    }

    #[test]
    fn replicas_become_equal_after_the_faults_and_without_repair_they_do_not() {
        for seed in 1..=4 {
            let outcome = outcome(seed, None);
            assert_eq!(outcome.failures, Vec::<String>::new(), "seed {seed}: {:#?}", outcome.timeline);
        }
        // With nothing that moves: who takes a vnode over compares, too.
        let faults = FaultSet { moves: false, ..FaultSet::FAULTS };
        let without = |seed| run(&Setup { faults, ..Setup::of(seed, Some(Planted::RepairOff)) });
        // Nor is anything forgotten then: a seed whose replicas happen to agree fails for that.
        let differ = |seed| without(seed).failures.first().is_some_and(|why| why.starts_with("replicas differ"));
        assert!((1..=20).any(differ), "replicas agree although nothing repairs them");
    }
}
