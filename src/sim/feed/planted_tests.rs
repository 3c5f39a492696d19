//! A script for each planted bug of the feed.

use super::directed::{Source, Verdict, calm_region, keys};
use super::image::Image;
use super::mirror::{follow, load};
use super::probes::Probes;
use crate::checks::planted::assert_breaks;
use crate::faults::fates::CRASH_SITES;
use crate::stress::reply::Reply;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_feed::Planted;
use ringkv_feed::state::Order;
use ringkv_io::Task;
use ringkv_io::sim::{Faults, MachineId};
use std::rc::Rc;
use std::time::Duration;

/// Enough for a command that waits for nothing, and far less than a lease or the skew.
const MOMENT_MS: u64 = 20;
const SKEW_MS: i64 = CLOCK_SKEW_MS_MAX as i64 * 9 / 10;
const DIFFERS: &str = "the data differs";

/// A node, and a set in the partition that it leads.
struct Leader {
    node: MachineId,
    key: String,
}

impl Leader {
    fn begin(&self, source: &Source, line: String) -> Task<Result<Reply, String>> {
        let mut link = source.link_to(self.node);
        source.stage.spawn(async move { link.say(&line).await })
    }

    fn say(&self, source: &mut Source, line: String) -> Result<Reply, String> {
        let mut link = source.link_to(self.node);
        source.talk(async move |_| link.say(&line).await)
    }
}

/// The first has a clock that is ahead. The last one leads the first group.
fn leaders<const N: usize>(source: &mut Source) -> Result<[Leader; N], String> {
    let (world, nodes, mut found) = (source.stage.world.clone(), source.region.machines(), Vec::new());
    source.pass(3_000)?;
    nodes.iter().for_each(|node| world.faults(*node, |faults| faults.net_us = 2_000));
    for &node in &nodes {
        let mut link = source.link_to(node);
        // A node reads its own keys without a round trip.
        let key = source.talk(async move |_| {
            let mut times = Vec::new();
            for key in keys() {
                let began = link.ports.io.now();
                link.say(&format!("exists {key}")).await?;
                times.push((link.ports.io.now().since(began), key));
            }
            Ok(times.into_iter().min().expect("there are keys").1)
        })?;
        source.say(&format!("sadd {key} {key}"))?;
        found.push((source.read(source.begin)?.changes().last().map(|(id, _)| id.host), Leader { node, key }));
    }
    nodes.iter().for_each(|node| world.faults(*node, |faults| *faults = Faults::default()));
    found.sort_by_key(|(host, _)| *host);
    found.dedup_by_key(|(host, _)| *host);
    let leaders = Vec::from_iter(found.into_iter().rev().map(|(_, leader)| leader));
    // This opens the lines.
    leaders[0].say(source, leaders.iter().fold("sunion".to_owned(), |line, leader| format!("{line} {}", leader.key)))?;
    source.pass(MOMENT_MS)?;
    world.set_wall_offset_ms(leaders[0].node, SKEW_MS);
    leaders.try_into().map_err(|_| "some node leads no partition".to_owned())
}

/// A command reads a key at a slow host. The next write of that key must follow it.
fn write_after_release(source: &mut Source) -> Verdict {
    let [fast, slow, _] = leaders(source)?;
    fast.say(source, format!("sunionstore {0} {0} {1}", fast.key, slow.key))?;
    slow.say(source, format!("sadd {} later", slow.key))?;
    source.replay_into(0)
}

/// The same, but the release is lost with its connection. A third host holds the commit up until then.
fn write_after_settling(source: &mut Source) -> Verdict {
    let (world, [fast, slow, third]) = (source.stage.world.clone(), leaders(source)?);
    let script = "redis.call('sunionstore',KEYS[1],KEYS[1],ARGV[1]);return(redis.call('scard',ARGV[2]))";
    world.cut(fast.node, third.node);
    let stored = fast.begin(source, format!("eval {script} 1 {} {} {}", fast.key, slow.key, third.key));
    source.pass(MOMENT_MS)?;
    world.cut(fast.node, slow.node);
    world.heal(fast.node, third.node);
    world.run_until(Duration::from_millis(SKEW_MS as u64 / 2), || stored.is_done());
    assert_eq!(stored.take_result(), Some(Ok(Reply::Number(1))));
    world.reset_connections(fast.node, slow.node);
    world.heal(fast.node, slow.node);
    slow.say(source, format!("sadd {} later", slow.key))?;
    source.replay_into(0)
}

/// A host knows only the number of its own outbox row. With many hosts, the first number lies far below the last.
fn write_after_delivery(source: &mut Source) -> Verdict {
    let all: [Leader; 6] = leaders(source)?;
    for slow in &all[1..] {
        all[0].say(source, all.iter().fold("mset".to_owned(), |line, leader| format!("{line} {} all", leader.key)))?;
        slow.say(source, format!("set {} later", slow.key))?;
        source.take_base()?;
    }
    source.replay_into(0)
}

/// Writes probes on one connection, lets something happen, and looks for them.
fn probe(source: &mut Source, node: MachineId, then: impl FnOnce(&mut Source) -> Verdict) -> Verdict {
    let (mut link, probes) = (source.link_to(node), Probes::default());
    let probes = source.talk(async move |_| probes.write(&mut link, 100).await.map(|()| probes))?;
    then(source)?;
    let stretch = source.read(source.begin)?;
    probes.find_in(&stretch.page(source.begin.id, stretch.end().id, usize::MAX))?;
    probes.check(100, stretch.end().id)
}

fn write_at_fast_and_slow_hosts(source: &mut Source) -> Verdict {
    let [_, slow, _] = leaders(source)?;
    probe(source, slow.node, |_| Ok(()))
}

fn read_after_groups_retire(source: &mut Source) -> Verdict {
    probe(source, source.region.machines()[0], |source| source.say("database gather 0").and_then(|_| source.pass(20_000)))
}

/// The power fails right after a base, and the node comes back with an earlier clock.
fn write_after_base(source: &mut Source) -> Verdict {
    let (world, node) = (source.stage.world.clone(), source.region.machines()[0]);
    source.pass(3_000)?;
    source.take_base()?;
    world.crash(node);
    world.set_wall_offset_ms(node, -2_000);
    source.say("set later 1")?;
    source.pass(3_000)?;
    source.replay_into(0)
}

/// A move drops keys that have expired. Then the clock goes back before their deadline.
fn write_over_expired_keys(source: &mut Source) -> Verdict {
    let (world, node) = (source.stage.world.clone(), source.region.machines()[0]);
    source.say_for_keys("rpush # old")?;
    source.say_for_keys("pexpire # 60000")?;
    world.set_wall_offset_ms(node, 3_600_000);
    source.talk(async |link| link.move_keys("database gather 0").await)?;
    world.crash(node);
    world.set_wall_offset_ms(node, 0);
    source.say_for_keys("rpush # new").and(source.say_for_keys("persist #"))?;
    world.set_wall_offset_ms(node, 3_600_000);
    source.replay_into(0)
}

/// The power of a mirror fails at each disk operation of a window.
fn crash_in_windows(source: &mut Source, nodes: usize, operations: u64) -> Verdict {
    for _ in 0..operations {
        source.say_for_keys("rpush # x")?;
        source.say("lmove k0 k1 left right").and(source.say("lmove k1 k2 left right"))?;
        source.take_base()?;
    }
    let (stretch, stage) = (source.recording()?, &source.stage);
    let (mut mirror, its) = (calm_region(stage, nodes)?, stretch.clone());
    stage.talk(&mut mirror, async |link| link.move_keys("database spread 0").await)?;
    let successor = stage.talk(&mut mirror, async move |link| load(link, &its.bases[0]).await)?;
    for at in 1..=operations {
        for node in mirror.machines() {
            stage.world.crash_at_op(node, stage.world.disk_ops(node) + at, CRASH_SITES[2]);
        }
        let stretch = Rc::clone(&stretch);
        stage.talk(&mut mirror, async move |link| {
            let base = &stretch.bases[at as usize];
            follow(&link.ports, &stretch, successor, base.point.id, false).await?;
            base.compare(&Image::of(link).await?)
        })?;
    }
    Ok(())
}

/// A command begins before the fence, and gets its last lock after it.
fn commit_behind_fence(source: &mut Source) -> Verdict {
    let (world, [own, far, first]) = (source.stage.world.clone(), leaders(source)?);
    world.cut(own.node, far.node);
    let stored = own.begin(source, format!("sunionstore {0} {0} {1}", own.key, far.key));
    source.pass(MOMENT_MS)?;
    first.say(source, format!("feed {}", Order::Fence { history: source.begin.history, successor: 1 }.words().join(" ")))?;
    assert!(!stored.is_done());
    world.heal(own.node, far.node);
    source.pass(1_000)?;
    match stored.take_result() {
        Some(Err(why)) if why.starts_with("READONLY") => {
            source.say(&format!("scard {}", own.key)).map(|it| assert_eq!(it, Reply::Number(1)))
        }
        other => Err(format!("a write behind the fence got {other:?}")),
    }
}

macro_rules! scripts {
    ($($name:ident: $bug:ident, $nodes:literal, $script:expr, $broken:expr;)*) => {
        // A new bug does not compile without its script. `ringkv_feed::roster` has the test of the last one.
        const _: fn(Planted) = |($(Planted::$bug)|* | Planted::RosterReadFirst)| ();
        $(
            #[test]
            #[ignore = "full tier"]
            fn $name() {
                let script: fn(&mut Source) -> Verdict = $script;
                assert_breaks(Planted::$bug, $broken, |seed, planted| script(&mut Source::new(seed, $nodes, planted)?));
            }
        )*
    };
}

scripts! {
    a_release_carries_the_clock: ReleaseWithoutClock, 3, write_after_release, DIFFERS;
    a_new_line_carries_the_clock: SettleWithoutClock, 3, write_after_settling, DIFFERS;
    a_stamp_lies_below_its_deliveries: StampAfterNumbers, 6, write_after_delivery, DIFFERS;
    a_job_carries_the_clock: JobWithoutClock, 3, write_at_fast_and_slow_hosts, "writes are reversed";
    a_seal_outlives_a_power_cut: SealInMemory, 0, write_after_base, DIFFERS;
    a_base_seals_its_hosts: CutWithoutSeal, 0, write_after_base, DIFFERS;
    a_group_stays_for_its_rows: EndsUnread, 3, read_after_groups_retire, "lacks an acknowledged write";
    a_missing_key_is_missing_at_the_mirror: TrustsDeadlines, 0, write_over_expired_keys, DIFFERS;
    a_batch_runs_once: ReplaysTwice, 0, |source| crash_in_windows(source, 0, 10), DIFFERS;
    the_fence_holds_at_the_commit: IgnoresFence, 3, commit_behind_fence, "behind the fence got Some(Ok";
}

#[test]
#[ignore = "full tier"]
fn a_cluster_finishes_its_window_after_a_power_cut() -> Verdict {
    crash_in_windows(&mut Source::new(1, 0, None)?, 3, 8)
}
