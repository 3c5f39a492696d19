//! A node's clock is wrong.

use super::cancel_tests::ask_first_node;
use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::air::Air;
use crate::cluster::{COMPARED, Run, VNODES, address};
use crate::faults::ages::HOUR_MS;
use ringkv_base::record::{token_of, vnode_of};
use ringkv_client::Answer;
use ringkv_io::Class;
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Put, Scan, WriteOptions};
use std::time::Duration;

const KEY: &[u8] = b"key";

/// Puts a key that lives for an hour, and reads it. The reader's clock is so many hours ahead before and after the step.
/// Returns the time to live that the read shows, or `None` if the key is absent.
fn read_through_a_step([before, after]: [i64; 2], read: Command<'static>) -> Result<Option<Duration>, String> {
    let mut run = Run::without_faults(1, None, 3, 1);
    (0..3).for_each(|node| run.start(node));
    run.world.run_for(Duration::from_secs(1));
    let (world, [reader, second, third]) = (run.world.clone(), [0, 1, 2].map(|node| run.nodes[node].machine));
    run.converse("writing", move |io| async move {
        let mut quiet = Quiet::open(io, address(reader)).await?;
        quiet.set_levels(LevelsAsked::both(Level::All));
        let put = Put { key: KEY, value: b"value", ttl_ms: HOUR_MS, condition: Condition::Always, write: WriteOptions::default() };
        quiet.insist(FIRST_NAMESPACE, || Command::Put(put.clone())).await.map(drop)
    })?;
    let answer = run.converse("reading", async move |io| {
        let mut quiet = Quiet::open(io.clone(), address(reader)).await?;
        quiet.set_levels(LevelsAsked::both(Level::All));
        world.cut(reader, second);
        world.cut(reader, third);
        world.set_wall_offset_ms(reader, before * HOUR_MS as i64);
        io.sleep(Duration::from_millis(10)).await;
        let timer = io.clone();
        drop(io.spawn(Class::Foreground, async move {
            timer.sleep(Duration::from_millis(10)).await;
            world.set_wall_offset_ms(reader, after * HOUR_MS as i64);
            world.heal(reader, second);
            world.heal(reader, third);
        }));
        quiet.ask(FIRST_NAMESPACE, read).await?.map_err(|error| error.to_string())
    })?;
    run.world.end();
    match answer {
        Answer::Absent => Ok(None),
        Answer::Value(value) => Ok(value.remaining),
        Answer::Page(page) => Ok(page.entries.first().and_then(|entry| entry.remaining)),
        other => Err(format!("{other:?}")),
    }
}

fn scan() -> Command<'static> {
    Command::Scan(Scan { vnode: vnode_of(token_of(KEY), VNODES), cursor: b"", limit: 0, with_values: true })
}

fn assert_lives(read: Command<'static>) {
    let left_ms = read_through_a_step([2, 0], read).unwrap().map(|left| left.as_millis() as u64);
    assert!(left_ms.is_some_and(|ms| (HOUR_MS - 5_000..HOUR_MS).contains(&ms)), "{left_ms:?}");
}

#[test]
fn a_get_shows_a_live_key_although_the_clock_was_ahead() {
    assert_lives(Command::Get { key: KEY });
}

#[test]
fn a_scan_shows_a_live_key_although_the_clock_was_ahead() {
    assert_lives(scan());
}

#[test]
fn reads_hide_a_key_that_has_expired_by_the_new_time() {
    for read in [Command::Get { key: KEY }, scan()] {
        assert_eq!(read_through_a_step([0, 2], read), Ok(None));
    }
}

/// Each of two nodes takes its own clock for the wrong one, so each resigns as soon as it is elected.
#[test]
#[ignore = "full tier"]
fn commands_are_refused_while_every_leader_resigns() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot_with_groups();
    (0..3).for_each(|node| run.kill(node));
    run.world.set_wall_offset_ms(run.nodes[1].machine, 3_000);
    (0..2).for_each(|node| run.start(node));
    run.world.run_for(COMPARED);
    let answer = ask_first_node(&run, "set key value");
    assert!(answer.contains("CLUSTERDOWN"), "{answer}");
    run.world.set_wall_offset_ms(run.nodes[1].machine, 0);
    run.world.run_for(4 * COMPARED);
    assert!(ask_first_node(&run, "set key value").contains("OK"));
    run.world.end();
}
