//! Commands over several partitions and databases of a simulated node, while an operator spreads and gathers them and the power fails.
//!
//! The appends must be strictly serializable (`appends`). A key that is moved about exists once. A database that one transaction empties
//! and fills shows one filling. A scan misses no key, and no job of a queue is lost or taken twice. No lock and no outbox row stays.

mod bulk;
mod cut;
pub(crate) mod groups;

use super::appends::{History, Seen};
use super::{ANSWERED, REDIS_PORT, Talk, lines};
use crate::checks::final_look::converse;
use crate::faults::fates::{CRASH_SITES, any_of};
use crate::feed::Recorder;
use crate::scenario::{Run, Setup};
use crate::seeds::Outcome;
use ringkv_base::prng::Prng;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{CrashSite, Faults, World};
use ringkv_io::{Class, Io, SocketAddr};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const LARGE: &str = "large commits";
const LIVES: u64 = 5;
/// The lists: the last ones are in database 1, and the others in database 0.
const LISTS: usize = 10;
const LISTS_AT_0: usize = 8;
/// Keys that never change. They make a move take several steps.
const STEADY: usize = 150;
const FILLING: usize = 5;
const JOBS: usize = 3;
/// How the errors begin that faults of a cluster explain.
pub(crate) const TROUBLES: [&str; 5] = ["-CLUSTERDOWN", "-TRYAGAIN", "-OOM", "-MISCONF", "-EXECABORT"];
/// Its keys are arguments, so they are not declared.
const SCRIPT: &str = "local r={} for i=1,#ARGV,3 do r[#r+1]=redis.call(ARGV[i],ARGV[i+1],ARGV[i+2]) or '' end return r";

#[derive(Default)]
struct Shared {
    history: RefCell<History>,
    /// The last filling that was answered.
    filling: Cell<u64>,
    cuts: Cell<u64>,
    wrong: RefCell<Option<String>>,
    /// Clients that still run.
    running: Cell<usize>,
    is_ending: Cell<bool>,
    /// Then a command may fail because a group has no leader or no room.
    is_in_cluster: bool,
    /// The last such error, or what was not at rest.
    last_trouble: RefCell<String>,
    /// A filling may still be under way whose client has gone, and replace a later one.
    is_filling_in_doubt: Cell<bool>,
    /// Some clients make large commits, and these are the last that were answered: see `bulk`.
    has_bulk: bool,
    bulk_writes: [Cell<u64>; 2],
    is_bulk_checked: Cell<bool>,
}

struct Client {
    talk: Talk,
    shared: Rc<Shared>,
    prng: Prng,
}

/// Gives a database another rule now and then, also in the midst of a move.
pub(super) async fn operate(talk: &Talk, prng: &mut Prng, numbers: &[u8]) -> Option<()> {
    let number = prng.pick(numbers)?;
    let line = match prng.below(6) {
        0 | 1 => format!("database gather {number}"),
        2 => format!("database together {number} {}", ["k", "l", "s1"][prng.below(3) as usize]),
        _ => format!("database spread {number}"),
    };
    talk.ask(&lines(&[&line])).await?;
    talk.io.sleep(Duration::from_micros(1 << prng.between(8, 16))).await;
    Some(())
}

impl Client {
    /// The strings of each answer, unless a cluster cannot run a command now.
    async fn ask_all(&self, commands: &[Vec<String>]) -> Option<Vec<Vec<String>>> {
        let answers = self.talk.ask(commands).await?;
        let is_trouble = |word: &&String| self.shared.is_in_cluster && TROUBLES.iter().any(|code| word.starts_with(code));
        match answers.iter().flatten().find(is_trouble) {
            Some(word) => drop(self.shared.last_trouble.replace(word.clone())),
            None => return Some(answers),
        }
        None
    }

    /// The strings of the last answer. No answer may be another error.
    async fn ask(&self, commands: &[Vec<String>]) -> Option<Vec<String>> {
        let mut answers = self.ask_all(commands).await?;
        self.expect(!answers.iter().flatten().any(|word| word.starts_with('-')), || format!("{commands:?} got {answers:?}"))?;
        answers.pop()
    }

    fn expect(&self, is_right: bool, what: impl FnOnce() -> String) -> Option<()> {
        if !is_right {
            self.shared.wrong.borrow_mut().get_or_insert_with(what);
        }
        is_right.then_some(())
    }

    /// One command, a transaction, a script, or a pipeline of independent commands.
    async fn append(&mut self) -> Option<()> {
        let form = self.prng.below(4);
        let lists = if form == 1 { LISTS } else { LISTS_AT_0 } as u64;
        let keys: BTreeSet<usize> =
            (0..if form == 0 { 1 } else { self.prng.between(2, 5) }).map(|_| self.prng.below(lists) as usize).collect();
        let only_reads = self.prng.one_in(3);
        let steps: Vec<(usize, bool)> = keys.into_iter().map(|key| (key, !only_reads && !self.prng.one_in(3))).collect();
        let groups: Vec<&[(usize, bool)]> = steps.chunks(if form == 3 { 1 } else { steps.len() }).collect();
        let begin =
            |group: &&[(usize, bool)]| self.shared.history.borrow_mut().begin(group.iter().filter(|step| step.1).map(|step| step.0));
        let numbers: Vec<usize> = groups.iter().map(begin).collect();
        let mut sent = Vec::new();
        for (at, (key, appends)) in steps.iter().enumerate() {
            let line = if *appends { format!("rpush l{key} {:040}", numbers[at % numbers.len()]) } else { format!("lindex l{key} -1") };
            sent.extend(if *key < LISTS_AT_0 { lines(&[&line]) } else { lines(&["select 1", &line, "select 0"]) });
        }
        let mut answers = match form {
            1 => self.ask(&[lines(&["multi"]), sent, lines(&["exec"])].concat()).await?,
            2 => self.ask(&[[["eval", SCRIPT, "0"].map(str::to_owned).into(), sent.concat()].concat()]).await?,
            _ => self.ask_all(&sent).await?.concat(),
        };
        answers.retain(|word| word != "+OK");
        self.expect(answers.len() == steps.len() && !answers.concat().contains('-'), || format!("{steps:?} got {answers:?}"))?;
        // Each list begins with a word, which is no number.
        let seen = |((key, appends), answer): (&(usize, bool), &String)| {
            (
                *key,
                if *appends { Seen::Appended(answer[1..].parse().ok().map(|len: usize| len - 1)) } else { Seen::Last(answer.parse().ok()) },
            )
        };
        let mut all = steps.iter().zip(&answers).map(seen);
        for (number, group) in numbers.into_iter().zip(groups) {
            self.shared.history.borrow_mut().end(number, all.by_ref().take(group.len()).collect());
        }
        Some(())
    }

    /// Moves a set between two names and two databases, or empties and fills database 2.
    async fn shuffle(&mut self) -> Option<()> {
        if self.prng.one_in(4) {
            let next = self.shared.filling.get() + 1;
            let pairs: String = (0..FILLING).map(|at| format!(" {next}:{at} x")).collect();
            let filled = self.ask(&lines(&["select 2", "multi", "flushdb", &format!("mset{pairs}"), "exec"])).await;
            self.shared.is_filling_in_doubt.update(|was| was || filled.is_none() && self.shared.is_in_cluster);
            filled?;
            self.shared.filling.set(next);
            return Some(());
        }
        let line = ["rename a b", "rename b a", "move a 0", "move a 1"][self.prng.below(4) as usize];
        self.talk.ask(&lines(&[&format!("select {}", self.prng.below(2)), line])).await.map(drop)
    }

    /// Passes a job on in a ring of queues.
    async fn work(&mut self, queue: usize) -> Option<()> {
        self.ask(&lines(&[&format!("blmove q{queue} q{} left right 0", (queue + 1) % JOBS)])).await?;
        self.talk.io.sleep(Duration::from_micros(self.prng.below(8_000))).await;
        Some(())
    }

    /// Checks what must hold at any time.
    async fn audit(&mut self) -> Option<()> {
        let sum = |answers: Vec<String>| answers.iter().filter_map(|word| word.strip_prefix(':')?.parse::<usize>().ok()).sum::<usize>();
        let members = sum(self.ask(&lines(&["multi", "select 1", "scard a", "scard b", "select 0", "scard a", "scard b", "exec"])).await?);
        self.expect(members == STEADY, || format!("the set that is moved about has {members} members in all"))?;
        let jobs = sum(self.ask(&lines(&["multi", "llen q0", "llen q1", "llen q2", "exec"])).await?);
        self.expect(jobs == 2, || format!("the queues have {jobs} jobs"))?;
        let least = self.shared.filling.get();
        let keys = self.ask(&lines(&["multi", "select 2", "keys *", "select 0", "exec"])).await?;
        let least = if self.shared.is_filling_in_doubt.get() { 0 } else { least };
        let fillings: Vec<u64> = keys.iter().filter_map(|key| key.split_once(':')?.0.parse().ok()).collect();
        let is_one = fillings.len() == FILLING && fillings.iter().all(|filling| *filling == fillings[0] && *filling >= least);
        self.expect(is_one, || format!("after filling {least}, database 2 has {keys:?}"))?;
        let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
        loop {
            let mut page = self.ask(&lines(&[&format!("scan {cursor} match s* count 40")])).await?;
            cursor = page.remove(0);
            found.append(&mut page);
            if cursor == "0" {
                break;
            }
        }
        self.talk.io.sleep(Duration::from_millis(10)).await;
        self.expect(found.len() == STEADY && BTreeSet::from_iter(&found).len() == STEADY, || format!("a scan shows {} keys", found.len()))
    }

    async fn fill(&self) -> Option<()> {
        let words = |each: &dyn Fn(usize) -> String, count| (0..count).map(each).collect::<String>();
        self.ask(&lines(&["select 2", &format!("mset{}", words(&|at| format!(" 0:{at} x"), FILLING))])).await?;
        for key in (0..LISTS).rev() {
            self.ask(&lines(&[&format!("select {}", key / LISTS_AT_0), &format!("rpush l{key} first")])).await?;
        }
        let (steady, members) = (words(&|at| format!(" s{at} x"), STEADY), words(&|at| format!(" {at:040}"), STEADY));
        if self.shared.has_bulk {
            self.ask(&lines(&["database spread 4"])).await?;
        }
        self.ask(&lines(&[&format!("mset{steady}"), &format!("sadd a{members}"), "rpush q0 one two", "database spread 0"])).await.map(drop)
    }

    /// Checks the history, when nothing else runs.
    async fn look_at_rest(&mut self) -> Option<()> {
        if self.shared.has_bulk && !self.shared.is_bulk_checked.get() {
            self.look_at_bulk().await?;
            self.shared.is_bulk_checked.set(true);
            // Its outbox rows are deleted meanwhile.
            self.talk.io.sleep(Duration::from_secs(1)).await;
        }
        self.audit().await?;
        let mut lists = Vec::new();
        for key in 0..LISTS {
            let list = self.ask(&lines(&[&format!("select {}", key / LISTS_AT_0), &format!("lrange l{key} 1 -1")])).await?;
            lists.push(list.iter().map(|number| number.parse().unwrap_or(usize::MAX)).collect());
        }
        let checked = self.shared.history.borrow().check(&lists);
        self.expect(checked.is_ok(), || checked.clone().unwrap_err())?;
        let info = self.ask(&lines(&["info spread"])).await?.concat();
        let is_clean = info.contains("crossing_locks:0\r\ncrossing_outbox_rows:0\r\n") && !info.contains("moving");
        let left = format!("something is left at rest: {info}");
        if self.shared.is_in_cluster {
            self.shared.last_trouble.replace(left);
            return is_clean.then_some(());
        }
        self.expect(is_clean, || left)
    }

    async fn play(&mut self, role: usize) -> Option<()> {
        match role {
            0..JOBS => self.work(role).await,
            JOBS => {
                operate(&self.talk, &mut self.prng, &[0, 0, 1, 2]).await?;
                // A move takes longer in a cluster.
                let pause_ms = if self.shared.is_in_cluster { 1 << self.prng.between(4, 12) } else { 0 };
                if pause_ms > 0 {
                    self.talk.io.sleep(Duration::from_millis(pause_ms)).await;
                }
                Some(())
            }
            4 => self.shuffle().await,
            5 if self.prng.one_in(3) => self.audit_cut().await,
            5 => self.audit().await,
            8.. if self.shared.has_bulk => self.play_bulk().await,
            _ => self.append().await,
        }
    }
}

const ROLES: usize = 8 + JOBS;

/// Large commits take much time, so only some seeds have them.
fn has_bulk(seed: u64) -> bool {
    seed % 7 == 3
}

async fn play(io: Io, address: SocketAddr, shared: Rc<Shared>, prng: Prng, role: usize) {
    let Some(talk) = Talk::open(&io, address).await else { return };
    let mut client = Client { talk, shared: shared.clone(), prng };
    shared.running.update(|running| running + 1);
    while client.play(role).await.is_some() && !shared.is_ending.get() {}
    shared.running.update(|running| running - 1);
}

fn alone(run: &mut Run, shared: &Rc<Shared>, talk: impl AsyncFnOnce(&mut Client) -> Option<()> + 'static) -> Result<(), String> {
    let (its, prng, address) = (shared.clone(), run.prng.fork(), SocketAddr::new(World::ip(run.node), REDIS_PORT));
    let done = converse(run, move |io, _| async move {
        let mut client = Client { talk: Talk::open(&io, address).await.ok_or("no connection")?, shared: its, prng };
        talk(&mut client).await.ok_or("no answer".to_owned())
    });
    shared.wrong.take().map_or(done, Err)
}

/// Runs the seed; what went wrong is among the outcome's failures.
pub(crate) fn run(setup: &Setup) -> Outcome {
    let (mut run, feed) = (Run::with_databases(setup), Recorder::of(setup));
    let cuts: Vec<_> = (0..setup.scaled(LIVES)).map(|_| (run.prng.between(5, 600), any_of(&mut run.prng, &CRASH_SITES))).collect();
    if let Err(why) = live(&mut run, &cuts, Duration::from_millis(50), has_bulk(setup.seed), &feed) {
        run.fail(format!("spread databases: {why}"));
    }
    feed.replay(run.finish())
}

/// Each life ends with a power cut, after so many operations of the disk. The last one runs for a while, and then comes to rest.
fn live(run: &mut Run, cuts: &[(u64, CrashSite)], last: Duration, has_bulk: bool, feed: &Rc<Recorder>) -> Result<(), String> {
    let (shared, address) = (Rc::new(Shared { has_bulk, ..Shared::default() }), SocketAddr::new(World::ip(run.node), REDIS_PORT));
    let (world, node) = (run.world.clone(), run.node);
    for life in 0..=cuts.len() {
        run.draw_cores();
        if life > 0 && run.prng.one_in(3) {
            // The power fails during the recovery, too.
            world.crash_at_op(node, world.disk_ops(node) + run.prng.between(1, 200), any_of(&mut run.prng, &CRASH_SITES));
            drop(run.boot());
            world.crash(node);
        }
        let current = run.boot_surely().ok_or("the node does not start")?;
        if life == 0 {
            alone(run, &shared, async |client| client.fill().await)?;
        }
        feed.start_at_node(run);
        let io = world.spawn_core(world.add_machine(Faults::default()), 0, &Wakers::new(1));
        (0..ROLES).for_each(|role| drop(io.spawn(Class::Foreground, play(io.clone(), address, shared.clone(), run.prng.fork(), role))));
        let Some((operations, site)) = cuts.get(life) else {
            world.run_for(last);
            shared.is_ending.set(true);
            feed.finish(&world)?;
            world.run_for(Duration::from_secs(2));
            // A worker may wait for a job that no other passes on any more. One has had a job, though.
            if shared.running.get() >= JOBS {
                return Err(format!("{} clients still wait", shared.running.get()));
            }
            alone(run, &shared, async |client| client.look_at_rest().await)?;
            run.shut_down(current);
            break;
        };
        world.crash_at_op(node, world.disk_ops(node) + operations, *site);
        world.run_until(Duration::from_secs(10), || !world.is_up(node));
        if let Some(what) = shared.wrong.take().or_else(|| world.is_up(node).then(|| "the clients are stuck".to_owned())) {
            return Err(format!("life {life}: {what}"));
        }
        world.run_until(Duration::from_secs(120), || shared.running.get() == 0);
    }
    *run.outcome.counts.entry(LARGE).or_default() += shared.bulk_writes.iter().map(Cell::get).sum::<u64>();
    *run.outcome.counts.entry(ANSWERED).or_default() += shared.history.borrow().answered() as u64;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first move and the first commits begin within these operations.
    #[test]
    #[ignore = "full tier"]
    fn the_power_may_fail_at_each_operation_of_a_move_and_of_commits() {
        for operation in 1..=60 {
            let mut run = Run::with_databases(&Setup { cores: Some(3), ..Setup::of(1, None) });
            let site = CRASH_SITES[operation as usize % CRASH_SITES.len()];
            assert_eq!(live(&mut run, &[(operation, site)], Duration::ZERO, false, &Rc::default()), Ok(()), "operation {operation}");
            assert_eq!(run.finish().failures, Vec::<String>::new(), "operation {operation}");
        }
    }

    /// In this seed, a client reads a list that a flush has cached ahead of the log. Then the power fails.
    #[test]
    #[ignore = "full tier"]
    fn a_read_during_a_flush_shows_only_durable_writes() {
        assert_eq!(run(&Setup::of(216, None)).failures, Vec::<String>::new());
    }

    #[test]
    fn a_subscriber_on_another_core_hears_only_of_durable_writes() {
        let mut run = Run::with_databases(&Setup { cores: Some(2), ..Setup::of(1, None) });
        let (_life, address) = (run.boot_surely().expect("it starts"), SocketAddr::new(World::ip(run.node), REDIS_PORT));
        let (world, node) = (run.world.clone(), run.node);
        let publish = async move |client: &mut Client| {
            let (io, subscriber) = (&client.talk.io, Talk::open(&client.talk.io, address).await?);
            subscriber.ask(&lines(&["subscribe news"])).await?;
            client.ask(&lines(&["select 1", "set a 1"])).await?;
            world.faults(node, |faults| faults.disk_hangs = true);
            io.send(&client.talk.socket, super::super::encoded(&lines(&["set a 2", "publish news a"]))).await.ok()?;
            let early = io.within(Duration::from_millis(100), io.receive_chunk(&subscriber.socket)).await;
            client.expect(early.is_none(), || "the message has overtaken the disk".to_owned())?;
            world.faults(node, |faults| faults.disk_hangs = false);
            io.receive_chunk(&subscriber.socket).await.ok()?.map(drop)
        };
        assert_eq!(alone(&mut run, &Rc::default(), publish), Ok(()));
    }

    #[test]
    #[ignore = "full tier"]
    fn sixteen_cores_share_the_connections_and_the_keys_evenly() {
        let mut run = Run::with_databases(&Setup { cores: Some(16), ..Setup::of(1, None) });
        let (life, shared) = (run.boot_surely().expect("it starts"), Rc::default());
        let address = SocketAddr::new(World::ip(run.node), REDIS_PORT);
        let load = async move |client: &mut Client| {
            client.ask(&lines(&["database spread 0"])).await?;
            client.talk.io.sleep(Duration::from_millis(100)).await;
            for _ in 0..16 {
                let talk = Talk::open(&client.talk.io, address).await?;
                talk.ask(&lines(&["get first"])).await?;
                for _ in 0..32 {
                    talk.ask(&(0..16).flat_map(|_| lines(&[&format!("set key:{} x", client.prng.next_u64())])).collect::<Vec<_>>()).await?;
                }
            }
            client.talk.io.sleep(Duration::from_millis(100)).await;
            Some(())
        };
        assert_eq!(alone(&mut run, &shared, load), Ok(()));
        let report = life.plan.registry.report();
        for metric in ["redis_commands_total", "redis_keys"] {
            let most = report.by_label(metric, "core").map(|(_, count)| count).fold(0.0, f64::max);
            let ratio = most / (report.total(metric) / 16.0);
            assert!(ratio <= 1.2, "{metric}: {ratio}");
        }
    }
}
