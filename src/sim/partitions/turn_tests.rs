//! Long scripts take turns with all that waits for them.

use super::directed::Directed;
use crate::databases::lines;
use ringkv_base::stopwatch;
use ringkv_base::time::Mono;
use ringkv_io::Task;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// It runs for `ARGV[1]` milliseconds. Tabs keep it one word of a line.
const SLOW: &str = "local\tnow=function()local\tt=redis.call('time')return(t[1]*1000+t[2]/1000)end;local\tstop=now()+ARGV[1];\
                    redis.call('incr',KEYS[1])repeat\tuntil(now()>stop)return(1)";
const SHORT: &str = "eval return(redis.call('incr',KEYS[1])) 1 short";

thread_local! {
    static STOPWATCH_NS: Cell<u64> = const { Cell::new(0) };
}

/// Database 0 is spread. The slices of a script take simulated time, and little real time.
fn slow_cluster() -> Directed {
    let cluster = Directed::steady();
    stopwatch::install(|| Mono(STOPWATCH_NS.replace(STOPWATCH_NS.get() + 2_100_000)));
    (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |it| (it.pause_one_in, it.pause_us_max) = (1, 60)));
    cluster
}

impl Directed {
    /// Starts a client that sends one command, and returns the first word of the reply.
    fn send_in(&self, database: u8, line: &str) -> Task<Option<String>> {
        let commands = lines(&[&format!("select {database}"), line]);
        self.connect(0, async move |talk, _| talk.ask(&commands).await?.pop()?.first()?.split(' ').next().map(str::to_owned))
    }

    fn reply_to(&self, task: &Task<Option<String>>) -> String {
        self.finish(5, task).expect("the command is answered")
    }

    /// Starts a client that repeats commands, and counts its rounds in `runs`.
    fn repeat_in(&self, database: u8, commands: &[&str], runs: &Rc<Cell<u32>>) {
        let (commands, runs) = (lines(commands), runs.clone());
        drop(self.connect(0, async move |talk, _| {
            talk.ask(&lines(&[&format!("select {database}")])).await?;
            while let Some(replies) = talk.ask(&commands).await {
                assert!(replies.concat().iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
                runs.update(|runs| runs + 1);
            }
            Some(())
        }));
    }
}

#[test]
#[ignore = "full tier"]
fn short_commands_wait_for_few_long_scripts_and_each_long_one_gets_its_turn() {
    let (cluster, slow) = (slow_cluster(), format!("eval {SLOW} 1 slow 60"));
    let runs: [Rc<Cell<u32>>; 8] = Default::default();
    for (database, runs) in [1, 1, 2, 2, 3].into_iter().zip(&runs) {
        cluster.repeat_in(database, &[&slow], runs);
    }
    // These hold their database while they wait for the Lua machine.
    runs[5..].iter().for_each(|runs| cluster.repeat_in(3, &["multi", &slow, "dbsize", "exec"], runs));
    cluster.await_that("each client has had two turns", |_| runs.iter().all(|runs| runs.get() >= 2));
    let total = || runs.iter().map(|runs| runs.get()).sum::<u32>();
    for (database, line) in [(4, SHORT), (1, SHORT), (1, "incr short"), (2, "incr short")] {
        let (before, crowd) = (total(), [(); 8].map(|()| cluster.send_in(database, line)));
        assert!(crowd.iter().all(|task| cluster.reply_to(task).starts_with(':')));
        assert!(total() - before <= 4, "{line} in database {database} has waited for {} scripts", total() - before);
    }
}

#[test]
#[ignore = "full tier"]
fn a_queued_script_holds_up_no_writer_and_is_not_killed() {
    let cluster = slow_cluster();
    let ask = |database, line| cluster.reply_to(&cluster.send_in(database, line));
    assert_eq!(ask(1, "config set busy-reply-threshold 300"), "+OK");
    let [endless, queued] = [(1, &format!("eval {SLOW} 1 slow 1e9")[..]), (2, SHORT)].map(|(database, line)| {
        let task = cluster.send_in(database, line);
        cluster.run.world.run_for(Duration::from_millis(100));
        task
    });
    assert_eq!([ask(2, "incr short"), ask(1, "incr short"), ask(1, "script kill")], [":1", "-BUSY", "+OK"]);
    assert_eq!([endless, queued].map(|task| cluster.reply_to(&task)), ["-ERR", ":2"]);
}

#[test]
#[ignore = "full tier"]
fn a_cut_gets_its_turn_among_long_scripts_of_all_kinds() {
    let (cluster, runs) = (slow_cluster(), Rc::default());
    let slow = |keys: &str, ms: u32| format!("eval {SLOW} {} {keys} {ms}", keys.split(' ').count());
    for (database, keys, ms) in [(1, "a", 300), (2, "a", 310), (0, "a", 270), (0, "b", 330), (0, "c", 350), (0, "d e f g h", 290)] {
        cluster.repeat_in(database, &[&slow(keys, ms)], &runs);
    }
    cluster.repeat_in(3, &["multi", &slow("a", 300), "dbsize", "exec"], &runs);
    for _ in 0..3 {
        let before = runs.get() + 4;
        cluster.await_that("the scripts go on", |_| runs.get() >= before);
        assert!(cluster.reply_to(&cluster.send_in(0, "cut begin")).starts_with(':'));
        assert!(runs.get() - before <= 7, "the cut has waited for {} scripts", runs.get() - before);
    }
}

#[test]
#[ignore = "full tier"]
fn other_clients_go_on_while_a_cut_waits_for_an_endless_script() {
    let cluster = slow_cluster();
    let ask = |database, line: &str| cluster.reply_to(&cluster.send_in(database, line));
    let [_endless, cut] = [&format!("eval {SLOW} 1 slow 1e9"), "cut begin"].map(|line| {
        let task = cluster.send_in(1, line);
        cluster.run.world.run_for(Duration::from_millis(400));
        task
    });
    let long = cluster.send_in(2, &format!("exists{}", " a".repeat(10_000)));
    assert_eq!([ask(2, "incr a"), ask(0, "mset a 1 b 2 c 3 d 4")], [":1", "+OK"]);
    assert_eq!(cluster.reply_to(&long), ":10000");
    assert!(!cut.is_done());
    assert_eq!(ask(1, "script kill"), "+OK");
    assert!(cluster.reply_to(&cut).starts_with(':'));
}
