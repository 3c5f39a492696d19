//! Clients of a simulated cluster's databases, and what each must see.
//!
//! | client | what holds |
//! | --- | --- |
//! | registers | each history is linearizable |
//! | counter | every increment that was answered counts once, in pipelines and scripts too |
//! | queue | no element comes twice, and none is lost unless the outcome of a pop is unknown |
//! | all types | the database equals a model; a transaction or FLUSHDB with an unknown outcome is whole or absent |
//! | deadlines | a key that was made permanent stays |
//! | sessions | each lives exactly until its last deadline, with all that was appended (`sessions`) |
//! | a list through an outage | only its end is lost, and nothing that `WAIT`, `WAITAOF` or `SAVE` has covered |

#[cfg(test)]
mod planted_tests;
mod sessions;
#[cfg(test)]
mod year_tests;

use super::port;
use crate::databases::shapes::Shape;
use crate::databases::{Model, Talk, apply, draw, encoded, lines, read_model, strings};
use crate::faults::ages::Calendar;
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_cluster::checks::linearize::{Did, Op, is_linearizable};
use ringkv_io::sim::World;
use ringkv_io::{Class, Task};
use ringkv_peers::watcher::LeaderWatcher;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Operations on one register; `linearize` takes twice as many.
const REGISTER_OPS: usize = 60;
const MODEL_DATABASE: u8 = 1;
/// Writes under `interval` before an outage, or before the switch to `sync`.
pub(crate) const WRITES_BEFORE_SWITCH: usize = 100;

/// What happened, and what clients saw.
pub(crate) struct History {
    pub world: World,
    shape: Shape,
    pub timeline: RefCell<Vec<String>>,
    pub failures: RefCell<Vec<String>>,
    pub commands: Cell<u64>,
    pub writes: Cell<u64>,
    pub repeated: Cell<u64>,
    pub unknown: Cell<u64>,
    pub is_over: Cell<bool>,
    pub calendar: Rc<Calendar>,
    known: RefCell<Known>,
}

#[derive(Default)]
struct Known {
    /// The same register has so many operations in a row.
    ops: Vec<Op>,
    pushed: BTreeSet<String>,
    popped: BTreeSet<String>,
    unknown_pops: usize,
    model: Model,
    permanent: Vec<String>,
    sessions: sessions::Sessions,
    /// The list as it was after the last outage.
    outlived: Vec<String>,
}

/// What the run shares with the client that writes into an outage.
#[derive(Default)]
pub(crate) struct Outage {
    pub switches_to_sync: bool,
    pub has_begun: Cell<bool>,
    /// When each write was answered, and the same for those that are lost.
    pub answered: RefCell<Vec<Mono>>,
    pub lost: RefCell<Vec<Mono>>,
}

impl History {
    pub(crate) fn new(world: &World, seed: u64) -> History {
        let (timeline, failures, commands, writes, repeated, unknown, is_over, calendar, known) = Default::default();
        let (world, shape) = (world.clone(), Shape::of(seed));
        History { world, shape, timeline, failures, commands, writes, repeated, unknown, is_over, calendar, known }
    }

    pub(crate) fn note(&self, what: &str) {
        self.timeline.borrow_mut().push(format!("{:>10.4} s  {what}", self.world.now().0 as f64 / 1e9));
    }

    pub(crate) fn fail(&self, why: String) {
        self.failures.borrow_mut().push(why);
    }
}

fn add(counter: &Cell<u64>, count: usize) {
    counter.set(counter.get() + count as u64);
}

/// A connection that is made anew whenever it has ended.
struct Talker {
    watcher: Rc<LeaderWatcher>,
    history: Rc<History>,
    prng: Prng,
    database: u8,
    connection: Option<Talk>,
}

impl Talker {
    /// Pauses. False: the run is over.
    async fn goes_on(&mut self, pause_ms_max: u64) -> bool {
        self.watcher.io.sleep(Duration::from_millis(self.prng.below(pause_ms_max))).await;
        !self.history.is_over.get()
    }

    async fn connect(&mut self) -> Talk {
        loop {
            let connection = port::connect(&self.watcher.io).await;
            if connection
                .exchange(format!("select {}\r\nping\r\n", self.database).as_bytes(), 2, None)
                .await
                .is_some_and(|said| said.ends_with(b"PONG\r\n"))
            {
                return connection;
            }
            self.watcher.io.sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sends commands, now and then cut into two pieces. The strings of each answer; none if the outcome is unknown, or a full disk or
    /// another leader has refused one.
    async fn ask(&mut self, commands: &[Vec<String>]) -> Option<Vec<Vec<String>>> {
        let _step = self.history.calendar.step(&self.watcher.io).await;
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await,
        };
        let (bytes, leader, mut at) = (encoded(commands), self.watcher.leader(), 0);
        let (first, second) = bytes.split_at(if self.prng.one_in(4) { self.prng.below(bytes.len() as u64) as usize } else { 0 });
        add(&self.history.commands, commands.len());
        if !first.is_empty() {
            connection.exchange(first, 0, None).await;
            self.watcher.io.sleep(Duration::from_millis(1)).await;
        }
        let said = connection.exchange(second, commands.len(), None).await;
        let Some(said) = said.filter(|said| !said.windows(12).any(|word| word == b"-CLUSTERDOWN")) else {
            add(&self.history.unknown, 1);
            return None;
        };
        add(&self.history.repeated, usize::from(leader.is_some() && leader != self.watcher.leader()));
        self.connection = Some(connection);
        let mut answers = vec![Vec::new(); commands.len()];
        if answers.iter_mut().try_for_each(|found| strings(&said, &mut at, found)).is_none() || at != said.len() {
            self.history.fail(format!("{commands:?} were answered by {}", said.escape_ascii()));
        }
        let is_refused = answers.iter().flatten().any(|text| text.starts_with("-OOM") || text.starts_with("-EXECABORT"));
        (!is_refused).then_some(answers)
    }

    async fn say(&mut self, line: &str) -> Option<Vec<String>> {
        self.ask(&lines(&[line])).await?.pop()
    }

    /// The same, until there is an answer.
    async fn insist(&mut self, line: &str) -> Vec<String> {
        loop {
            if let Some(answer) = self.say(line).await {
                return answer;
            }
            self.watcher.io.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn use_registers(mut self, writes: bool) {
        while self.goes_on(150).await {
            let is_put = writes && self.prng.one_in(2);
            self.use_register(is_put).await;
        }
    }

    async fn use_register(&mut self, is_put: bool) {
        let history = self.history.clone();
        let at = history.known.borrow().ops.len();
        let (key, value) = (at / REGISTER_OPS, at as u32 + 1);
        let op = Op { began: history.world.now().0, ended: None, did: if is_put { Did::Put(value) } else { Did::Got(0) } };
        history.known.borrow_mut().ops.push(op);
        let line = if is_put { format!("set r{key} {value}") } else { format!("get r{key}") };
        if let Some(answer) = self.say(&line).await {
            let did = if is_put { op.did } else { Did::Got(answer.first().map_or(0, |text| text.parse().unwrap_or(u32::MAX))) };
            history.known.borrow_mut().ops[at] = Op { ended: Some(history.world.now().0), did, ..op };
        }
    }

    async fn count(mut self) {
        let script = self.insist("script load return(redis.call('incr','counter'))").await.concat();
        let (mut last, mut doubts) = (0, 0);
        while self.goes_on(60).await {
            let line = if self.prng.one_in(3) { format!("evalsha {script} 0") } else { "incr counter".to_owned() };
            let commands = lines(&vec![line.as_str(); self.prng.between(1, 4) as usize]);
            let Some(answers) = self.ask(&commands).await else {
                doubts += commands.len();
                continue;
            };
            for answer in answers {
                let got = answer.concat()[1..].parse().unwrap_or(0);
                if !(last + 1..=last + 1 + doubts).contains(&got) {
                    self.history
                        .fail(format!("the counter was {last}, with {doubts} unknown increments, and the next one gives {answer:?}"));
                }
                (last, doubts) = (got, 0);
                add(&self.history.writes, 1);
            }
        }
    }

    async fn push(mut self) {
        while self.goes_on(100).await {
            self.push_one().await;
        }
    }

    async fn push_one(&mut self) {
        let element = format!("{}{}", self.prng.next_u64(), "e".repeat(self.prng.below(1500) as usize));
        if self.say(&format!("rpush queue {element}")).await.is_some() {
            self.history.known.borrow_mut().pushed.insert(element);
            add(&self.history.writes, 1);
        }
    }

    async fn pop(mut self) {
        while self.goes_on(80).await {
            let answer = self.say("blpop queue 1").await;
            let mut known = self.history.known.borrow_mut();
            known.unknown_pops += usize::from(answer.is_none());
            if answer.and_then(|mut answer| answer.pop()).is_some_and(|element| !known.popped.insert(element)) {
                self.history.fail("an element of the queue came twice".to_owned());
            }
        }
    }

    /// Reads the database of all types. It must equal the model, or `other`.
    async fn compare(&mut self, other: &Model) {
        let found = read_model(async |line| Ok(self.insist(line).await)).await;
        let model = &mut self.history.known.borrow_mut().model;
        match found {
            Ok(found) if found == *model || found == *other => *model = found,
            found => self.history.fail(format!("the database is {found:?}, and should be {model:?}")),
        }
    }

    async fn use_all_types(mut self) {
        let mut serial = 0;
        while self.goes_on(60).await {
            let (count, mut after) = (self.prng.between(1, 4), self.history.known.borrow().model.clone());
            let mut step: Vec<_> = (1..=count).map(|at| self.history.shape.apply(draw(&mut self.prng, serial + at))).collect();
            step.iter().for_each(|words| apply(&mut after, words));
            serial += count;
            if self.prng.one_in(300) {
                (step, after) = (lines(&["flushdb"]), Model::new());
            } else if count > 1 {
                step = [lines(&["multi"]), step, lines(&["exec"])].concat();
            }
            let is_answered = self.ask(&step).await.is_some();
            if is_answered {
                self.history.known.borrow_mut().model.clone_from(&after);
                add(&self.history.writes, 1);
            }
            if !is_answered || self.prng.one_in(100) {
                self.compare(&after).await;
            }
        }
    }

    async fn switch_durability(mut self) {
        loop {
            let is_sync = self.prng.one_in(4);
            self.say(if is_sync { "config set appendfsync always" } else { "config set appendfsync everysec" }).await;
            if !self.goes_on(if is_sync { 1_500 } else { 4_000 }).await {
                return;
            }
        }
    }

    async fn use_deadlines(mut self) {
        while self.goes_on(100).await {
            let key = format!("d{}", self.prng.next_u64());
            self.say(&format!("set {key} kept px 1000")).await;
            self.goes_on(1_200).await;
            if self.say(&format!("persist {key}")).await.is_some_and(|answer| answer == [":1"]) {
                self.history.known.borrow_mut().permanent.push(key);
            }
        }
    }
}

/// Starts all clients. They end when the run is over.
pub(crate) fn start(watchers: &[Rc<LeaderWatcher>], history: &Rc<History>, has_interval: bool, prng: &mut Prng) -> Vec<Task<()>> {
    let start = |number: usize| {
        let (watcher, database) = (&watchers[number % watchers.len()], [MODEL_DATABASE, 2, 3].get(number).copied().unwrap_or(0));
        let talker = Talker { watcher: watcher.clone(), history: history.clone(), prng: prng.fork(), database, connection: None };
        watcher.io.spawn(Class::Foreground, async move {
            match number {
                0 => talker.use_all_types().await,
                1 | 2 => talker.count().await,
                3 => talker.push().await,
                4 => talker.pop().await,
                5 | 6 => talker.use_deadlines().await,
                11 => talker.switch_durability().await,
                12 => talker.use_sessions().await,
                // Those that may be cut off with a leader only read: a write would hold them up.
                _ => talker.use_registers(number.is_multiple_of(2)).await,
            }
        })
    };
    (0..11).chain(has_interval.then_some(11)).chain(history.calendar.is_on().then_some(12)).map(start).collect()
}

/// Pushes to a list until the outage begins, and then looks what is left of it.
pub(crate) async fn write_into(outage: Rc<Outage>, watcher: Rc<LeaderWatcher>, history: Rc<History>, prng: Prng) {
    let mut talker = Talker { watcher, history: history.clone(), prng, database: 0, connection: None };
    talker.insist("del outage").await;
    talker.insist("config set appendfsync everysec").await;
    talker.insist("save").await;
    let (mut pushed, mut covered) = (Vec::new(), 0);
    while !outage.has_begun.get() {
        if outage.switches_to_sync && pushed.len() == WRITES_BEFORE_SWITCH {
            talker.insist("config set appendfsync always").await;
        }
        let element = format!("{}{}", talker.prng.next_u64(), "e".repeat(talker.prng.below(600) as usize));
        let is_answered = talker.say(&format!("rpush outage {element}")).await.is_some();
        // The next leader may have answered it.
        if !is_answered || outage.has_begun.get() {
            break;
        }
        pushed.push(element);
        outage.answered.borrow_mut().push(history.world.now());
        let waits = ["wait 1 0", "waitaof 1 0 0", "save"].get(talker.prng.below(150) as usize);
        if let Some(line) = waits
            && talker.say(line).await.is_some()
            && !outage.has_begun.get()
        {
            covered = pushed.len();
        }
        talker.goes_on(3).await;
    }
    talker.insist("save").await;
    let left = talker.insist("lrange outage 0 -1").await;
    let kept = left.iter().zip(&pushed).take_while(|(left, pushed)| left == pushed).count();
    if kept < covered || left.len() > kept + 1 {
        history.fail(format!("{covered} elements were on disk before an outage; {} are there, and {kept} in their places", left.len()));
    }
    outage.lost.replace(outage.answered.borrow()[kept..].to_vec());
    history.known.borrow_mut().outlived = left;
}

/// Checks everything at rest, and waits until all replicas have it.
pub(crate) async fn look(watcher: Rc<LeaderWatcher>, history: Rc<History>) {
    let mut talker = Talker { watcher, history: history.clone(), prng: Prng::new(1), database: 0, connection: None };
    let left: BTreeSet<String> = talker.insist("lrange queue 0 -1").await.into_iter().collect();
    let (model, permanent) = {
        let known = history.known.borrow();
        let lost = known.pushed.iter().filter(|element| !known.popped.contains(*element) && !left.contains(*element)).count();
        if lost > known.unknown_pops || !left.is_disjoint(&known.popped) {
            history
                .fail(format!("{lost} elements of the queue are lost after {} unknown pops, or popped ones are back", known.unknown_pops));
        }
        if let Some(ops) = known.ops.chunks(REGISTER_OPS).find(|ops| !is_linearizable(ops)) {
            history.fail(format!("a register has an impossible history: {ops:?}"));
        }
        (known.model.clone(), known.permanent.clone())
    };
    for key in permanent {
        if talker.insist(&format!("get {key}")).await != ["kept"] {
            history.fail(format!("{key} was made permanent, and is gone"));
        }
    }
    talker.check_sessions().await;
    let outlived = history.known.borrow().outlived.clone();
    if !outlived.is_empty() && talker.insist("lrange outage 0 -1").await != outlived {
        history.fail("a list differs from what it was after the last outage".to_owned());
    }
    (talker.database, talker.connection) = (MODEL_DATABASE, None);
    talker.compare(&model).await;
    loop {
        let followers = talker.watcher.nodes.placement().map_or(2, |placement| placement.destination.len() - 1);
        if talker.insist(&format!("wait {followers} 0")).await == [format!(":{followers}")] {
            break;
        }
        talker.watcher.io.sleep(Duration::from_millis(10)).await;
    }
}
