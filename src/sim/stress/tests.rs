//! Stress mode tests the nodes, and this tests stress mode.

use super::Stressed;
use super::client::compare;
use super::oracle::Oracle;
use super::reply::Reply;
use super::writer::command;
use crate::checks::planted::assert_breaks;
use crate::databases::Talk;
use crate::scenario::planted_tests::{live, node};
use crate::seeds::{Kind, Setup};
use ringkv_command::db::stress::{Path, Stress};
use ringkv_keyspace::leading::Planted;

#[test]
#[ignore = "full tier"]
fn a_seed_repeats_its_run() {
    for seed in [3, 4] {
        let [one, other] = [(); 2].map(|()| Stressed::run(&Setup { commands: 1_000, ..Setup::of(seed, None) }));
        assert_eq!(one.failures, [""; 0]);
        assert_eq!((one.fingerprint, one.faults), (other.fingerprint, other.faults));
    }
}

/// The engine's memory has no key, so a transaction gets the head of its key as a pin. Its edit changes only the kept head.
#[test]
fn a_pin_that_hides_an_edited_head_gives_a_wrong_reply() {
    assert_breaks(Planted::PinHidesHead, "HLEN key gave", |seed, planted| {
        let steps = (0..20).map(|at| [command(&format!("HSET key f{at} {at:060}")), command("HLEN key")]);
        let (mut oracle, mut run) = (Oracle::new(0), node(seed, None));
        run.world.plant(planted);
        let talk = async move |_: &_, [talk, _]: [Talk; 2]| {
            let mut verdict = Ok(());
            for step in steps {
                talk.send(&[&[command("MULTI")], &step[..], &[command("EXEC")]].concat()).await;
                let Reply::Array(got) = Reply::of(&talk.receive(4).await?[3]) else { return None };
                verdict = verdict.and(compare(&step, &got, &step.each_ref().map(|words| oracle.run(words))));
            }
            Some(verdict)
        };
        Stress::during(Some(Stress::only(Path::CacheMissed)), || live(&mut run, talk))
    });
}
