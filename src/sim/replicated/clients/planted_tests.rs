//! A script for each planted bug of a cluster's databases. The clients and the last look of the random runs judge it.

use super::Talker;
use crate::checks::planted::assert_breaks;
use crate::replicated::refusal_tests::led_with_bug;
use crate::replicated::{FaultSet, Run};
use crate::seeds::Kind;
use ringkv_base::prng::Prng;
use ringkv_databases::Planted;
use ringkv_io::sim::MachineId;
use ringkv_io::{Class, Task};
use std::time::Duration;

/// Enough for a lease to end, and for an election.
const FAILOVER_MS: u64 = 4_000;

type Verdict = Result<(), String>;
/// It is given the indices of the leader and of both followers.
type Script = fn(&mut Run, [usize; 3]) -> Verdict;

impl Run {
    pub(super) fn id(&self, at: usize) -> MachineId {
        self.nodes[at].machine.id
    }

    fn start_client<T: 'static>(&self, site: usize, talk: impl AsyncFnOnce(Talker) -> T + 'static) -> Task<T> {
        let (machine, watcher) = &self.sites[site];
        let talker = Talker { watcher: watcher.clone(), history: self.history.clone(), prng: Prng::new(1), database: 0, connection: None };
        self.world.wake(machine.id, 0);
        watcher.io.spawn(Class::Foreground, async move { talk(talker).await })
    }

    /// Returns at the moment at which the client is done.
    pub(super) fn talk<T: 'static>(&self, site: usize, talk: impl AsyncFnOnce(Talker) -> T + 'static) -> T {
        let task = self.start_client(site, talk);
        self.world.run_until(Duration::from_secs(60), || task.is_done());
        task.take_result().expect("the client is answered")
    }

    pub(super) fn say(&self, line: &'static str) -> Vec<String> {
        self.talk(0, async |mut client| client.insist(line).await)
    }

    pub(super) fn reboot(&mut self, at: usize) {
        self.nodes[at].fall(true);
        self.nodes[at].is_wanted = true;
    }
}

/// The leader is cut off together with a reader. That one reads as soon as the next leader has answered a write.
fn read_at_deposed_leader(run: &mut Run, [leader, followers @ ..]: [usize; 3]) -> Verdict {
    run.talk(1, async |mut client| client.use_register(true).await);
    run.set_cut(leader as u64 + 1, true);
    followers.iter().for_each(|at| run.world.cut(run.id(*at), run.sites[1].0.id));
    run.world.cut(run.sites[0].0.id, run.id(leader));
    drop(run.start_client(1, async |client| client.use_registers(false).await));
    run.talk(0, async |mut client| client.use_register(true).await);
    drop(run.start_client(1, async |mut client| client.use_register(false).await));
    run.pass(100)?;
    run.world.heal(run.sites[0].0.id, run.id(leader));
    run.set_cut(leader as u64 + 1, false);
    Ok(())
}

/// All disks hang while a client pushes, and then the power fails.
fn lose_power_before_sync(run: &mut Run, owners: [usize; 3]) -> Verdict {
    run.say("set warm up");
    owners.iter().for_each(|at| run.world.faults(run.id(*at), |faults| faults.disk_hangs = true));
    drop(run.start_client(0, Talker::push));
    run.pass(500)?;
    for at in owners {
        run.reboot(at);
        run.world.faults(run.id(at), |faults| faults.disk_hangs = false);
    }
    Ok(())
}

/// The leader commits an increment, and falls before its reply arrives.
fn lose_reply(run: &mut Run, [leader, ..]: [usize; 3]) -> Verdict {
    drop(run.start_client(0, Talker::count));
    run.wait("no write is answered", |run| run.history.writes.get() > 0)?;
    run.world.cut(run.id(leader), run.sites[0].0.id);
    run.pass(200)?;
    run.reboot(leader);
    run.pass(FAILOVER_MS)?;
    run.world.heal(run.id(leader), run.sites[0].0.id);
    Ok(())
}

/// The clocks of the followers are past a deadline for a while. Then the deadline is removed, and one of them takes over.
fn persist_behind_fast_clocks(run: &mut Run, [leader, followers @ ..]: [usize; 3]) -> Verdict {
    run.say("set key kept ex 60");
    for off_ms in [0, 3_600_000, 0] {
        followers.iter().for_each(|at| run.nodes[*at].machine.set_clock_off(off_ms));
        run.pass(1_000)?;
    }
    assert_eq!(run.say("persist key"), [":1"]);
    run.history.known.borrow_mut().permanent.push("key".to_owned());
    run.nodes[leader].fall(true);
    run.pass(FAILOVER_MS)?;
    run.nodes[leader].is_wanted = true;
    Ok(())
}

fn replay_renewals_much_later(run: &mut Run, owners: [usize; 3]) -> Verdict {
    run.renew_keys(&["persist #"])?;
    run.restart_much_later(&owners)
}

/// Under `interval`, the leader and one follower have a write in memory. That follower loses power, and the leader is cut off.
fn lose_one_holder(run: &mut Run, [leader, holder, lagging]: [usize; 3]) -> Verdict {
    run.say("config set appendfsync everysec");
    run.pass(1_000)?;
    run.world.cut(run.id(leader), run.id(lagging));
    run.world.faults(run.id(holder), |faults| faults.disk_hangs = true);
    run.talk(0, async |mut client| client.push_one().await);
    run.set_cut(leader as u64 + 1, true);
    run.reboot(holder);
    run.world.faults(run.id(holder), |faults| faults.disk_hangs = false);
    run.pass(FAILOVER_MS)?;
    run.set_cut(leader as u64 + 1, false);
    Ok(())
}

/// Only the leader and a node that joins have a write. That node loses its disk, and the leader is cut off.
fn empty_newcomer(run: &mut Run, [leader, lagging, _]: [usize; 3]) -> Verdict {
    const NEWCOMER: usize = 3;
    run.is_flip_held = true;
    run.place(vec![1, 2, 3], [leader, lagging, NEWCOMER].map(|at| at as u64 + 1).into());
    run.wait("the newcomer gets no vote", |run| run.sites[0].1.has_moved(&run.placement))?;
    run.pass(1_000)?;
    run.world.cut(run.id(leader), run.id(lagging));
    run.talk(0, async |mut client| client.push_one().await);
    run.set_cut(leader as u64 + 1, true);
    run.nodes[NEWCOMER].lose_disk();
    run.pass(2 * FAILOVER_MS)?;
    run.set_cut(leader as u64 + 1, false);
    run.is_flip_held = false;
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn each_planted_bug_breaks_its_promise() {
    for bug in FaultSet::PLANTED {
        let (script, broken): (Script, _) = match bug {
            Planted::LeaseIgnored => (read_at_deposed_leader, "a register has an impossible history"),
            Planted::AcknowledgesEarly => (lose_power_before_sync, "elements of the queue are lost"),
            Planted::NoteIgnored => (lose_reply, "with 0 unknown increments, and the next one gives"),
            Planted::OwnClock => (persist_behind_fast_clocks, "was made permanent, and is gone"),
            Planted::FloorIsClock => (replay_renewals_much_later, "was made permanent, and is gone"),
            Planted::KilledVotes => (lose_one_holder, "1 elements of the queue are lost"),
            Planted::NewcomerVotes => (empty_newcomer, "1 elements of the queue are lost"),
        };
        assert_breaks(*bug, broken, |seed, planted| {
            let (mut run, leader) = led_with_bug(seed, planted);
            let verdict = script(&mut run, [0, 1, 2].map(|step| (leader as usize - 1 + step) % 3)).and_then(|()| {
                run.history.is_over.set(true);
                run.pass(FAILOVER_MS)?;
                run.look()
            });
            run.world.end();
            verdict
        });
    }
}
