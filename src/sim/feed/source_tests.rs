//! What a source keeps and records, on a lone node and on three nodes.

use super::directed::{Source, Verdict, calm_region, keys};
use super::link::{Link, transaction};
use super::region::{Servers, Stage};
use super::stretch::Stretch;
use crate::cluster::COMPARED;
use crate::faults::fates::CRASH_SITES;
use crate::stress::reply::Reply;
use crate::stress::writer::command;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_feed::state::{Point, Status};
use ringkv_io::sim::World;
use ringkv_wire::command::Command;

fn on_both(script: impl Fn(&mut Source) -> Verdict) -> Verdict {
    [0, 3].into_iter().try_for_each(|nodes| script(&mut Source::new(1, nodes, None)?).map_err(|why| format!("{nodes} nodes: {why}")))
}

/// It cannot be compressed.
fn noise(world: &World, bytes: usize) -> String {
    (0..bytes / 16).map(|_| format!("{:016x}", world.random_u64())).collect()
}

/// The power of each node fails after so many operations of its disk.
fn doom(source: &Source, operations: u64) {
    let world = &source.stage.world;
    for node in source.region.machines() {
        world.crash_at_op(node, world.disk_ops(node) + operations, CRASH_SITES[operations as usize % CRASH_SITES.len()]);
    }
}

/// A hash of each log file of the databases.
fn logs(source: &Source) -> Vec<(String, u64)> {
    let (world, nodes) = (&source.stage.world, source.region.machines());
    let of = |node| {
        world.tree(node).into_keys().filter_map(move |name| world.file_bytes(node, name.as_ref()).ok().map(|bytes| (name, hash64(&bytes))))
    };
    let mark = if source.region.ports.is_cluster { "/log/wal-" } else { "/wal-" };
    nodes.into_iter().flat_map(of).filter(|(name, _)| name.contains(mark)).collect()
}

fn expect_gap(source: &mut Source) -> Verdict {
    match source.read(source.begin) {
        Err(why) if why.starts_with("FEEDGAP") => Ok(()),
        other => Err(format!("a late reader gets {:?} changes", other.map(|stretch| stretch.changes().count()))),
    }
}

/// Writes in rounds, and cuts the power while old rows go. A reader from any round gets all changes since then, or an error.
fn trim_through_restarts(source: &mut Source, limit: &str, holds: impl Fn(&Status) -> bool) -> Verdict {
    source.say(&format!("feed on {limit}"))?;
    let mut rounds: Vec<Stretch> = Vec::new();
    for round in 0..12 {
        source.say_for_keys(&format!("set # {round:0200}"))?;
        rounds.push(source.read(rounds.last().map_or(source.begin, Stretch::end))?);
        if round >= 4 {
            doom(source, round - 3);
        }
        source.pass(1_200)?;
        doom(source, u32::MAX.into());
        for (at, round) in rounds.iter().enumerate() {
            match source.read(round.begin) {
                Ok(again) => rounds[at..].iter().try_for_each(|round| round.compare(&again))?,
                Err(why) if why.starts_with("FEEDGAP") && round.begin.id < source.status()?.first => {}
                Err(why) => return Err(format!("{why}, but the state says {}", source.status()?.first)),
            }
        }
    }
    let status = source.status()?;
    assert!(holds(&status) && status.state.history == source.begin.history, "{status:?}");
    expect_gap(source)
}

#[test]
#[ignore = "full tier"]
fn old_rows_go_and_leave_no_gap() -> Verdict {
    on_both(|source| trim_through_restarts(source, "keep 6000", |status| status.first.ms() + 6_000 <= status.now_ms))
}

#[test]
#[ignore = "full tier"]
fn rows_above_the_limit_go_and_leave_no_gap() -> Verdict {
    on_both(|source| trim_through_restarts(source, "bytes 60000", |status| (20_000..=60_000).contains(&status.bytes)))
}

#[test]
#[ignore = "full tier"]
fn a_full_disk_drops_rows_and_takes_writes_again() -> Verdict {
    on_both(|source| {
        let world = source.stage.world.clone();
        let line = format!("set # {}", noise(&world, 8_000));
        source.say("set kept 1").and(source.say("feed on bytes 30000000"))?;
        (0..20).try_for_each(|_| source.say_for_keys(&line))?;
        source.pass(2_000)?;
        assert!(source.status()?.first <= source.begin.id);
        source.region.machines().into_iter().for_each(|node| world.set_capacity(node, world.disk_bytes(node)));
        (0..10).try_for_each(|_| source.say_for_keys(&line))?;
        assert_eq!(source.say("get kept")?, Reply::Bytes("1".into()));
        expect_gap(source)
    })
}

#[test]
#[ignore = "full tier"]
fn an_idle_source_logs_nothing_for_a_waiting_reader() -> Verdict {
    on_both(|source| {
        source.say_for_keys("set # 1")?;
        let end = source.read(source.begin)?.end();
        let mut disks = Vec::new();
        for _ in 0..3 {
            for _ in 0..5 {
                let page = source.talk(async move |link| link.read(end, 2_000).await)?;
                assert!(page.end == end.id && page.complete_ms > 0, "{page:?}");
            }
            disks.push(logs(source));
        }
        assert!(!disks[1].is_empty() && disks[1] == disks[2]);
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn groups_end_once_their_rows_are_trimmed() -> Verdict {
    let mut source = Source::new(1, 3, None)?;
    let replicas = |source: &Source| match &source.region.servers {
        Servers::Cluster(run) => run.figure(0, "partitions"),
        Servers::Lone(_) => unreachable!("it has three nodes"),
    };
    source.say_for_keys("set # 1")?;
    source.say("database gather 0")?;
    source.pass(15_000)?;
    let (end, before) = (source.read(source.begin)?.end(), replicas(&source));
    source.say("feed on keep 10000")?;
    source.pass(15_000)?;
    assert_eq!((before, replicas(&source)), (3, 1));
    source.talk(async |link| link.move_keys("database spread 0").await)?;
    source.say_for_keys("set # 2")?;
    assert_eq!(source.read(end)?.changes().count(), keys().count());
    expect_gap(&mut source)
}

/// The first group keeps all its replicas, so it learns of the loss only from another group.
#[test]
#[ignore = "full tier"]
fn a_group_that_lost_its_majority_begins_a_new_history() -> Verdict {
    let mut source = Source::new(1, 5, None)?;
    source.say_for_keys("set # 1")?;
    source.pass(5_000)?;
    let Servers::Cluster(run) = &mut source.region.servers else { unreachable!("it has five nodes") };
    let owners = run.founding.replicas(0, RF_DEFAULT).owners;
    let lost = Vec::from_iter((0..5).filter(|node| !owners.contains(&(*node as u16))));
    lost.iter().for_each(|node| run.bury(*node));
    let words = format!("lost {} {}", lost[0] + 1, lost[1] + 1);
    source.pass(5_000)?;
    source.talk(async move |link| {
        link.ports.open_native().await?.ask(0, Command::Cluster { words: &words }).await?.map_err(|why| why.to_string())
    })?;
    source.say_for_keys("set # 2")?;
    assert!(source.read(source.begin).is_err_and(|why| why.starts_with("FEEDHISTORY")));
    let begin = source.talk(async |link| Stretch::at_first(link).await)?.begin;
    let end = source.read(begin)?.end();
    source.say_for_keys("set # 3")?;
    assert_eq!(source.read(end)?.changes().count(), keys().count());
    source.begin.history = begin.history;
    expect_gap(&mut source)
}

/// A new group needs an answer from every node, so these groups never begin.
#[test]
#[ignore = "full tier"]
fn a_spread_that_fails_does_not_stall_the_feed() -> Verdict {
    let stage = Stage::new(1);
    let mut region = calm_region(&stage, 3)?;
    stage.talk(&mut region, async |link| link.say("feed on").await)?;
    let Servers::Cluster(run) = &mut region.servers else { unreachable!("it has three nodes") };
    run.bury(2);
    run.look_at_operator();
    let count = async |link: &mut Link| {
        for key in keys() {
            link.say(&format!("set {key} 1")).await?;
        }
        let begin = Stretch::at_first(link).await?.begin;
        Ok(link.read(begin, 0).await?.changes().count() / keys().count())
    };
    assert_eq!(stage.talk(&mut region, count)?, 1);
    assert_eq!(stage.talk(&mut region, async |link| link.attempt(&[command("database spread 0")]).await)?, None);
    assert_eq!(stage.talk(&mut region, count)?, 2);
    region.machines()[..2].iter().for_each(|node| stage.world.crash(*node));
    assert_eq!(stage.talk(&mut region, count)?, 3);
    let Servers::Cluster(run) = &mut region.servers else { unreachable!("it has three nodes") };
    run.nodes[2].is_dead = false;
    run.start(2);
    stage.talk(&mut region, async |link| link.move_keys("database spread 0").await)?;
    stage.world.run_for(COMPARED);
    stage.talk(&mut region, count).map(|rounds| assert_eq!(rounds, 4))
}

/// Stamps stay ahead after a clock was set right. They must not make a mirror drop the keys that expire before them.
#[test]
#[ignore = "full tier"]
fn a_base_whose_stamp_is_hours_ahead_keeps_its_keys() -> Verdict {
    let mut source = Source::new(1, 0, None)?;
    let (world, node) = (source.stage.world.clone(), source.region.machines()[0]);
    world.set_wall_offset_ms(node, 7_200_000);
    source.say("set early 1")?;
    world.crash(node);
    world.set_wall_offset_ms(node, 0);
    source.say_for_keys("set # 1 ex 600")?;
    source.bases.clear();
    source.take_base()?;
    source.say("persist k0")?;
    source.replay_into(3)
}

/// A base also has keys that have just expired. But the sweeper takes the nodes of such keys, and a move leaves them behind.
#[test]
#[ignore = "full tier"]
fn a_base_has_no_remains_of_expired_keys() -> Verdict {
    on_both(|source| {
        source.say(&(0..400).fold("sadd large".to_owned(), |line, at| format!("{line} member-{at}")))?;
        source.say("pexpire large 1").and(source.say_for_keys("set # old px 1"))?;
        source.pass(10)?;
        source.talk(async |link| link.move_keys("database gather 0").await)?;
        source.say_for_keys("rpush # new")?;
        source.take_base()?;
        source.pass(20_000)?;
        source.replay_into(0)
    })
}

/// Sends commands once while the power fails. The feed must have them exactly if the data does. Returns whether they were answered.
fn kill_during(source: &mut Source, operations: u64, lines: Vec<String>) -> Result<bool, String> {
    let commands = if lines.len() == 1 { vec![command(&lines[0])] } else { transaction(lines) };
    doom(source, operations);
    let reply = source.talk(async move |link| link.attempt(&commands).await)?;
    doom(source, u32::MAX.into());
    source.take_base().map(|()| reply.is_some())
}

#[test]
#[ignore = "full tier"]
fn a_large_commit_and_its_row_survive_together() -> Verdict {
    on_both(|source| {
        let (value, mut answered, mut round) = (noise(&source.stage.world, 300_000), 0, 0);
        let crashes = [1, 3, 8, 20, 45, 70, 110, 160];
        // A later try has no crash, but it may call a node that is still down.
        while round < crashes.len() || answered < 2 && round < 20 {
            let operations = crashes.get(round).copied().unwrap_or(100_000);
            // Every second one stays in one partition.
            let names = keys().take(4).map(|key| format!("{}{key}", "{one}".repeat(round % 2)));
            let lines = names.map(|key| format!("hset {key} f {round}{value}")).chain(["rpush {one} x".into()]).collect();
            answered += usize::from(kill_during(source, operations, lines)?);
            round += 1;
        }
        let sizes = Vec::from_iter(source.read(source.begin)?.changes().map(|(_, change)| change.effects().count()));
        assert!((answered.max(2)..round).contains(&sizes.len()) && sizes.iter().all(|size| *size == 5), "{sizes:?} of {answered}");
        source.replay_into(0)
    })
}

#[test]
#[ignore = "full tier"]
fn flushall_and_its_row_survive_together() -> Verdict {
    on_both(|source| {
        for operations in [1, 2, 3, 4, 5, 7, 10, 15, 22, 100_000] {
            source.say_for_keys("rpush # x").and(source.say("copy k0 k0 db 1 replace"))?;
            let lines = if u64::is_multiple_of(operations, 2) { &["flushall"][..] } else { &["rpush k1 y", "flushall", "rpush k2 z"] };
            kill_during(source, operations, lines.iter().map(|line| (*line).to_owned()).collect())?;
        }
        source.replay_into(0)
    })
}

#[test]
#[ignore = "full tier"]
fn swapdb_and_functions_replay_in_their_places() -> Verdict {
    on_both(|source| {
        for round in 1..=6 {
            let library = format!("#!lua name=l\nredis.register_function('f', function(k) return redis.call('rpush', k[1], {round}) end)");
            let load = [command("function load replace"), vec![library.into()]].concat();
            source.talk(async move |link| link.insist(&[load, command("select 1"), command("fcall f 1 list")]).await)?;
            kill_during(source, if round > 3 { 100_000 } else { round }, vec!["swapdb 1 2".into()])?;
            kill_during(source, round, vec![["function flush", "function delete l"][round as usize % 2].into()])?;
        }
        assert!(source.lines()?.iter().any(|line| line == "SWAPDB 1 2"));
        source.replay_into(if source.region.ports.is_cluster { 0 } else { 3 })
    })
}

#[test]
#[ignore = "full tier"]
fn a_burst_above_the_limit_leaves_its_newest_rows() -> Verdict {
    on_both(|source| {
        source.say("feed on bytes 60000")?;
        (0..12).try_for_each(|round| source.say_for_keys(&format!("set # {round:0200}")))?;
        let before_last = Point { id: source.status()?.last, ..source.begin };
        source.say("set last 1")?;
        source.pass(3_000)?;
        assert_eq!(source.read(before_last)?.changes().count(), 1);
        assert!((20_000..=60_000).contains(&source.status()?.bytes));
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn the_metrics_of_a_mirror_count_each_replayed_change_once() -> Verdict {
    let mut source = Source::new(1, 0, None)?;
    source.say_for_keys("set # x")?;
    let (stretch, mut mirror) = (source.recording()?, calm_region(&source.stage, 3)?);
    super::mirror::replay(&source.stage, &mut mirror, &stretch, false)?;
    source.stage.world.run_for(COMPARED);
    assert_eq!(mirror.replayed(), keys().count() as u64);
    Ok(())
}
