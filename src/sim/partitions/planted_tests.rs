//! A script for each planted bug of spread databases and strict namespaces, on three whole nodes.

use super::directed::{Counter, Directed, keys};
use crate::Groups;
use crate::checks::planted::assert_breaks;
use crate::databases::{Talk, lines};
use crate::seeds::Kind;
use ringkv_base::limits::DATABASES;
use ringkv_client::Data;
use ringkv_databases::Planted::{LeaseIgnored, NoteIgnored};
use ringkv_keyspace::leading::Planted;
use std::time::Duration;

/// Enough for a command that waits for nothing, and far less than a lease.
const MOMENT: Duration = Duration::from_millis(50);
/// It changes nothing, unless it commits without its locks.
const WRITE_BACK: &str = "for _, key in ipairs(KEYS) do redis.call('set', key, redis.call('get', key) or 0) end";

type Verdict = Result<(), String>;

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Whether messages from a node to the other two wait.
fn set_mute(cluster: &Directed, node: usize, is_mute: bool) {
    let (world, from) = (&cluster.run.world, cluster.machine(node));
    for to in [1, 2].map(|step| cluster.machine((node + step) % 3)) {
        if is_mute { world.cut(from, to) } else { world.heal(from, to) }
    }
}

/// A key of the partition that a node leads: the node reads it without the others.
fn key_at(cluster: &Directed, node: usize) -> String {
    set_mute(cluster, node, true);
    let reads = Vec::from_iter(keys().into_iter().map(|key| (cluster.begin_call(node, words(&["get", &key])), key)));
    cluster.run.world.run_for(MOMENT);
    let (_, key) = reads.into_iter().find(|(read, _)| read.is_done()).expect("the node leads a partition");
    set_mute(cluster, node, false);
    cluster.run.world.run_for(MOMENT);
    key
}

fn judge_count(counter: &Counter) -> Verdict {
    let last = counter.acknowledged.get();
    match counter.errors.borrow().iter().find_map(|error| error.strip_prefix("Ok(Number(")?.trim_end_matches(')').parse::<i64>().ok()) {
        Some(got) => Err(format!("increments {}: got {got}", if got <= last { "are lost" } else { "ran twice" })),
        None => Ok(()),
    }
}

/// While a script waits for one host, its line to the other breaks, and a client writes there (rule X6).
fn break_line_under_script(cluster: Directed) -> Verdict {
    let (world, [own, shared, far]) = (&cluster.run.world, [0, 1, 2].map(|node| key_at(&cluster, node)));
    let [coordinator, broken, slow] = [0, 1, 2].map(|node| cluster.machine(node));
    let script = ["eval", WRITE_BACK, "3", &own, &shared, &far];
    cluster.call(0, None, &script)?;
    let counter = cluster.count(1, shared.clone(), MOMENT);
    // The line must come back before the slow host is given up, and after the client has written.
    for cut_ms in [200, 400, 700] {
        world.cut(coordinator, slow);
        cluster.begin_call(0, words(&script));
        world.run_for(MOMENT);
        world.reset_connections(coordinator, broken);
        world.run_for(Duration::from_millis(cut_ms));
        world.heal(coordinator, slow);
        cluster.pass(2);
    }
    judge_count(&counter)
}

/// A host falls after it has granted its lock, and before it gets the row. The network is slow, so the coordinator settles late.
fn read_at_new_host(mut cluster: Directed) -> Verdict {
    let (world, [own, hosted]) = (cluster.run.world.clone(), [0, 1].map(|node| key_at(&cluster, node)));
    let survivors = [0, 2].map(|node| cluster.machine(node));
    cluster.call(0, None, &["mset", &own, "old", &hosted, "old"])?;
    cluster.pass(1);
    survivors.iter().for_each(|machine| world.faults(*machine, |faults| faults.disk_hangs = true));
    let deletion = cluster.begin_call(0, words(&["del", &own, &hosted]));
    world.run_for(MOMENT);
    cluster.kill(1);
    survivors.iter().for_each(|machine| world.faults(*machine, |faults| (faults.disk_hangs, faults.net_us) = (false, 40_000)));
    cluster.await_that("the keys are deleted", |_| deletion.is_done());
    assert_eq!(deletion.take_result(), Some(Ok(Data::Number(2))));
    let reads = [0, 2].map(|node| cluster.begin_call(node, words(&["exists", &hosted])));
    cluster.await_that("a new leader answers", |_| reads.iter().all(|read| read.is_done()));
    reads.iter().try_for_each(|read| judge_deleted(read.take_result().expect("it is done")))
}

fn judge_deleted(exists: Result<Data, String>) -> Verdict {
    if exists == Ok(Data::Number(1)) { Err("a read misses an answered write".to_owned()) } else { Ok(()) }
}

/// The rounds whose values a new cut has.
async fn rounds_in_a_cut(talk: &Talk) -> Option<Vec<String>> {
    let ask = async |words: String| talk.ask(&lines(&[&format!("cut {words}")])).await?.pop();
    let begun = ask("begin".to_owned()).await?;
    let (id, mut rows) = (&begun[0][1..], String::new());
    for part in begun[1..begun.len() - usize::from(DATABASES)].chunks(4) {
        rows += &ask(format!("read {id} {} {} 0", &part[2][1..], &part[3][1..])).await?.concat();
    }
    ask(format!("end {id}")).await?;
    Some(rows.split("round-").skip(1).map(|rest| rest[..6].to_owned()).collect())
}

/// A command is committed, and its row for one host is held up during a cut. Any node may take the cut, so the roles go round.
fn cut_under_writer(cluster: Directed) -> Verdict {
    let cluster = cluster.with_spread_database();
    let write = |node, round: usize| {
        let pairs = Vec::from_iter(keys().iter().map(|key| format!("{key} round-{round:06}")));
        drop(cluster.send(node, lines(&[&format!("mset {}", pairs.join(" "))])));
        cluster.run.world.run_for(MOMENT);
    };
    let world = &cluster.run.world;
    let set_hanging = |hangs| (0..3).for_each(|node| world.faults(cluster.machine(node), |faults| faults.disk_hangs = hangs));
    for node in 0..3 {
        let [coordinator, host] = [node, (node + 1) % 3].map(|node| cluster.machine(node));
        write(node, 0);
        set_hanging(true);
        write(node, 1);
        world.cut(coordinator, host);
        set_hanging(false);
        let reader = cluster.connect((node + 2) % 3, async |talk, _| rounds_in_a_cut(&talk).await);
        world.run_for(MOMENT);
        world.heal(coordinator, host);
        let rounds = cluster.await_client(&reader);
        assert_eq!(rounds.len(), keys().len());
        if rounds.iter().any(|round| *round != rounds[0]) {
            return Err(format!("a cut has a part of a command: {rounds:?}"));
        }
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn each_planted_bug_of_spread_databases_breaks_its_promise() {
    for bug in Groups::PLANTED {
        let (script, broken): (fn(Directed) -> Verdict, _) = match bug {
            Planted::ServesUnsettled => (read_at_new_host, "a read misses an answered write"),
            Planted::KeepsLostLocks => (break_line_under_script, "increments are lost"),
            Planted::CutsWithoutHold => (cut_under_writer, "a cut has a part of a command"),
            Planted::ReadsOnUnlocked => (super::fetch_tests::read_another_key_after_the_unlock, "a read without its locks"),
            Planted::PinHidesHead => unreachable!("it needs stress mode, so `stress/tests.rs` has its script"),
        };
        assert_breaks(*bug, broken, |seed, planted| script(Directed::with_bug(seed, 3, 1, planted)));
    }
}

#[test]
#[ignore = "full tier"]
fn only_its_lease_keeps_a_deposed_leader_from_showing_old_values() {
    assert_breaks(LeaseIgnored, "a read misses an answered write", |seed, planted| {
        let cluster = Directed::with_bug(seed, 3, 1, planted);
        let key = key_at(&cluster, 0);
        cluster.call(0, None, &["set", &key, "old"])?;
        set_mute(&cluster, 0, true);
        (1..3).for_each(|node| cluster.run.world.cut(cluster.machine(node), cluster.machine(0)));
        cluster.call(1, None, &["del", &key])?;
        judge_deleted(cluster.call(0, None, &["exists", &key]))
    });
}

#[test]
#[ignore = "full tier"]
fn only_its_note_keeps_a_job_without_a_reply_from_running_twice() {
    assert_breaks(NoteIgnored, "increments ran twice", |seed, planted| {
        let mut cluster = Directed::with_bug(seed, 3, 1, planted);
        let counter = cluster.count(0, key_at(&cluster, 1), MOMENT);
        cluster.await_that("a write is answered", |_| counter.acknowledged.get() > 0);
        cluster.run.world.cut(cluster.machine(1), cluster.machine(0));
        cluster.run.world.run_for(4 * MOMENT);
        cluster.kill(1);
        cluster.pass(3);
        judge_count(&counter)
    });
}
