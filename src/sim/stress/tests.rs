//! Stress mode tests the nodes, and this tests stress mode.

use super::Stressed;
use crate::seeds::{Kind, Setup};
use ringkv_keyspace::leading::Planted;

#[test]
fn a_seed_repeats_its_run() {
    for seed in [3, 4] {
        let [one, other] = [(); 2].map(|()| Stressed::run(&Setup { commands: 1_000, ..Setup::of(seed, None) }));
        assert_eq!(one.failures, [""; 0]);
        assert_eq!((one.fingerprint, one.faults), (other.fingerprint, other.faults));
    }
}

/// Most seeds find it, so none of them needs care after a change.
#[test]
fn a_pin_that_hides_an_edited_head_gives_a_wrong_reply() {
    let first_failure = |seed| Stressed::run(&Setup::of(seed, Some(Planted::PinHidesHead))).failures.into_iter().next();
    let why = (1..=12).find_map(first_failure).expect("the planted bug goes unnoticed");
    assert!(why.contains(" gave "), "{why}");
}
