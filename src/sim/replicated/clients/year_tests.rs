//! Replicas replay their logs long after the deadlines in them have passed.

use crate::replicated::Run;
use crate::replicated::refusal_tests::led_with_bug;
use ringkv_databases::Planted;
use std::time::Duration;

const KEYS: usize = 60;
const OWNERS: [usize; 3] = [0, 1, 2];
const SMALL_BYTES: usize = 48 << 10;
const HOUR: Duration = Duration::from_secs(3_600);

type Verdict = Result<(), String>;

fn value() -> String {
    "v".repeat(3_000)
}

impl Run {
    /// Sends each line for each key, which stands in the place of `#`. Returns the last replies.
    fn for_all_keys(&self, patterns: &[&str]) -> Vec<String> {
        let all: Vec<Vec<String>> =
            patterns.iter().map(|line| (0..KEYS).map(|key| line.replace('#', &format!("k{key}"))).collect()).collect();
        self.talk(0, async move |mut client| {
            let mut replies = Vec::new();
            for line in all.concat() {
                replies.push(client.insist(&line).await.concat());
            }
            replies.split_off(replies.len() - KEYS)
        })
    }

    fn restart_with(&mut self, nodes: &[usize], memtable_bytes: usize, sync_us: u64) -> Verdict {
        for at in nodes {
            self.nodes[*at].memtable_bytes = memtable_bytes;
            self.world.faults(self.id(*at), |faults| faults.sync_us = sync_us);
            self.reboot(*at);
        }
        self.pass(15_000)
    }

    /// Sets keys that live for ten minutes, and then changes them. One memtable has room for all of that.
    pub(super) fn renew_keys(&mut self, changes: &[&str]) -> Verdict {
        self.restart_with(&OWNERS, 4 << 20, 500)?;
        self.for_all_keys(&[&format!("set # {} ex 600", value())]);
        self.for_all_keys(changes);
        Ok(())
    }

    /// The floors pass the first deadlines.
    fn pass_an_hour(&mut self) -> Verdict {
        self.world.step_clocks(HOUR);
        self.pass(1_000)?;
        self.say("set later 1");
        self.pass(3_000)
    }

    /// After an hour, these nodes replay their logs in many memtables, with slow disks.
    fn replay_much_later(&mut self, nodes: &[usize]) -> Verdict {
        self.pass_an_hour()?;
        self.restart_with(nodes, SMALL_BYTES, 30_000)
    }

    pub(super) fn restart_much_later(&mut self, nodes: &[usize]) -> Verdict {
        self.replay_much_later(nodes)?;
        let gone = self.for_all_keys(&["strlen #"]).iter().position(|reply| reply == ":0");
        gone.map_or(Ok(()), |key| Err(format!("k{key} was made permanent, and is gone")))
    }

    fn warnings(&self, part: &str) -> Vec<String> {
        self.history.timeline.borrow().iter().filter(|line| line.contains(part)).cloned().collect()
    }

    /// The number of keys that are absent. The other keys must have this value, and all replicas must be equal.
    fn absent(&mut self, value: &str) -> Result<usize, String> {
        let found = self.for_all_keys(&["get #"]);
        assert!(found.iter().all(|found| found.is_empty() || found == value));
        assert_eq!(self.differences()?, [""; 0]);
        Ok(found.iter().filter(|found| found.is_empty()).count())
    }
}

/// A cluster in which these nodes have lost bases by replaying their logs as release 0.1.14 did, while other nodes were `down`.
fn with_lost_bases(damaged: &[usize], down: &[usize]) -> Result<Run, String> {
    let (mut run, _) = led_with_bug(1, None);
    run.renew_keys(&["append # x", "persist #"])?;
    run.pass_an_hour()?;
    down.iter().for_each(|at| run.nodes[*at].fall(true));
    run.world.plant(Some(Planted::FloorIsClock));
    run.restart_with(damaged, SMALL_BYTES, 30_000)?;
    for at in damaged {
        assert!(!run.warnings(&format!("node {}: this node's replica of", at + 1)).is_empty(), "{:?}", run.warnings(""));
    }
    run.world.plant(None::<Planted>);
    run.restart_with(damaged, SMALL_BYTES, 500)?;
    Ok(run)
}

#[test]
#[ignore = "full tier"]
fn a_replay_keeps_the_bases_of_renewed_keys() -> Verdict {
    let (mut run, _) = led_with_bug(1, None);
    run.renew_keys(&["append # x", "expire # 86400"])?;
    run.restart_much_later(&OWNERS)?;
    assert_eq!((run.warnings("lacks a value"), run.absent(&(value() + "x"))?), (Vec::new(), 0));
    run.world.end();
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_replay_keeps_renewed_keys_whose_stamps_were_ahead_of_the_clock() -> Verdict {
    let (mut run, _) = led_with_bug(1, None);
    let machines = Vec::from_iter((0..5).map(|at| run.id(at)).chain(run.sites.iter().map(|(machine, _)| machine.id)));
    for off_ms in [1_800_000, 0] {
        machines.iter().for_each(|machine| run.world.set_wall_offset_ms(*machine, off_ms));
        run.restart_with(&OWNERS, SMALL_BYTES, 500)?;
        run.say("set stamped 1");
    }
    run.renew_keys(&["persist #"])?;
    run.restart_much_later(&OWNERS)?;
    assert_eq!(run.absent(&value())?, 0);
    run.world.end();
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn replicas_that_have_lost_bases_fetch_a_copy() -> Verdict {
    let mut run = with_lost_bases(&[0], &[])?;
    assert_eq!((run.absent(&(value() + "x"))?, run.warnings(" is lost")), (0, Vec::new()));
    run.world.end();
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_key_is_given_up_only_when_every_replica_has_lost_it() -> Verdict {
    for planted in [None, Some(Planted::FloorIsClock)] {
        let mut run = with_lost_bases(&[0, 1], &[2])?;
        assert!(!run.warnings("wait for node 3").is_empty() && run.warnings(" is lost").is_empty(), "{:?}", run.warnings(""));
        run.world.plant(planted);
        run.restart_with(&[2], SMALL_BYTES, 30_000)?;
        run.world.plant(None::<Planted>);
        run.restart_with(&OWNERS, SMALL_BYTES, 500)?;
        run.pass(30_000)?;
        let (absent, named) = (run.absent(&(value() + "x"))?, run.warnings(" is lost").len());
        // The bug also drops keys between two deltas, which no replica notices.
        let is_right = if planted.is_some() { (1..=absent).contains(&named) } else { (absent, named) == (0, 0) };
        assert!(is_right, "{absent} keys are absent, and {named} are named");
        run.world.end();
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn a_comparison_under_load_names_only_the_keys_that_a_follower_has_lost() -> Verdict {
    let (mut run, _) = led_with_bug(1, None);
    run.renew_keys(&["persist #"])?;
    let first = run.sites[0].1.leader().expect("it has just answered").node as usize - 1;
    run.world.plant(Some(Planted::FloorIsClock));
    run.replay_much_later(&[first])?;
    assert_ne!(run.sites[0].1.leader().map(|leader| leader.node), Some(first as u64 + 1));
    let watchers = Vec::from_iter(run.sites.iter().map(|(_, watcher)| watcher.clone()));
    drop(super::start(&watchers, &run.history, false, &mut run.prng));
    let lost = run.differences()?;
    assert!(
        !lost.is_empty() && lost.iter().all(|line| line.starts_with('k') && line.ends_with(&format!("absent on node {}", first + 1))),
        "{lost:?}"
    );
    while run.history.writes.get() < 300 {
        assert_eq!(run.differences()?, lost);
    }
    run.world.end();
    Ok(())
}
