//! Clients of a simulated strict namespace, and what each must see.
//!
//! | keys | what holds |
//! | --- | --- |
//! | accounts: a counter and a list | each write has one place, in the order of real time; no read goes back; none at ONE is torn |
//! | registers | each history of puts, deletes and gets is linearizable; one conditional put wins for each version |
//! | keys with a deadline | one that was seen absent stays so |
//! | large sets that come and go | all replicas end with the same members |

use crate::checks::final_look::Quiet;
use crate::clients::workload::Shared;
use crate::conflicts::until_true;
use ringkv_base::prng::Prng;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_client::{Answer, ClientError, Data};
use ringkv_cluster::checks::linearize::{Did, Op, is_linearizable};
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, Put, WriteOptions};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const NAMESPACE: NamespaceId = 2;
const ACCOUNTS: usize = 4;
const SETS: u64 = 3;
/// Registers that are in use at a time, and the operations that each gets.
const REGISTERS: usize = 6;
const REGISTER_OPS: usize = 30;
const APPEND: &str = "redis.call('rpush', KEYS[2], ARGV[1]) return redis.call('incr', KEYS[1])";
const DIGEST: &str = "return redis.sha1hex(redis.call('dump', KEYS[1]) or '')";
const COUNT: &str = "return {tonumber(redis.call('get', KEYS[1]) or 0), redis.call('llen', KEYS[2])}";

/// What is known of a write to an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Never,
    Perhaps,
    /// The counter's value after it.
    At(i64),
}

#[derive(Default)]
struct Account {
    writes: Vec<Fate>,
    /// The highest value that a client has been told.
    told: i64,
}

/// What all clients have seen.
#[derive(Default)]
pub(crate) struct Books {
    accounts: [Account; ACCOUNTS],
    /// By place and generation.
    registers: BTreeMap<(usize, usize), Vec<Op>>,
    generations: [usize; REGISTERS],
    values: u32,
    won: BTreeSet<(String, Version)>,
    /// Keys with a deadline that were stored, and whether they were seen absent afterwards.
    timed: Vec<(u32, bool)>,
    pub acknowledged: u64,
    pub failures: Vec<String>,
}

async fn ask(node: &mut Quiet, level: Level, command: Command<'_>) -> Result<Answer, ClientError> {
    node.set_levels(LevelsAsked { read: Some(level), write: None });
    node.ask(NAMESPACE, command).await.map_err(ClientError::Disconnected)?
}

async fn call(node: &mut Quiet, level: Level, words: &[&str]) -> Result<Data, ClientError> {
    match ask(node, level, Command::NamespaceCall { words: words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().into() }).await? {
        Answer::Called(called) => called.data(),
        other => panic!("a call is answered with {other:?}"),
    }
}

/// The number at the beginning of a value, and its version.
async fn get(node: &mut Quiet, level: Level, key: &str) -> Result<Option<(u32, Version)>, ClientError> {
    let Answer::Value(found) = ask(node, level, Command::Get { key: key.as_bytes() }).await? else { return Ok(None) };
    Ok(Some((number_in(&found.value), found.version)))
}

fn number_in(value: &[u8]) -> u32 {
    String::from_utf8_lossy(value).trim_end().parse().unwrap_or(u32::MAX)
}

fn is_unknown(error: &ClientError) -> bool {
    matches!(error, ClientError::Unknown { .. } | ClientError::Disconnected(_))
}

fn keys_of(account: usize) -> [String; 2] {
    ["count", "list"].map(|part| format!("{{account {account}}} {part}"))
}

/// A client that stays with one node for a while.
pub(crate) struct Teller {
    pub io: Io,
    pub nodes: Vec<SocketAddr>,
    pub shared: Rc<Shared>,
    pub books: Rc<RefCell<Books>>,
    pub prng: Prng,
}

impl Teller {
    pub(crate) async fn run(mut self) {
        let shared = self.shared.clone();
        shared.at_work.update(|count| count + 1);
        while !shared.stop.get() {
            let opened = Quiet::open(self.io.clone(), self.nodes[self.prng.below(self.nodes.len() as u64) as usize]);
            if let Some(Ok(mut node)) = self.io.within(Duration::from_secs(1), opened).await {
                while !shared.stop.get() && !self.prng.one_in(50) {
                    let _step = shared.calendar.step(&self.io).await;
                    if matches!(self.act(&mut node).await, Err(ClientError::Disconnected(_))) {
                        break;
                    }
                    shared.answered.update(|count| count + 1);
                    self.io.sleep(Duration::from_micros(self.prng.below(shared.thought_us_max))).await;
                }
            }
            self.io.sleep(Duration::from_millis(20)).await;
        }
        shared.at_work.update(|count| count - 1);
    }

    async fn act(&mut self, node: &mut Quiet) -> Result<(), ClientError> {
        let account = self.prng.below(ACCOUNTS as u64) as usize;
        match self.prng.below(16) {
            0..4 => self.append(node, account).await?,
            4..6 => self.count(node, account, Level::Quorum).await?,
            6 => self.count(node, account, Level::One).await?,
            7..12 => self.register(node).await?,
            12..15 => self.timed(node).await?,
            _ => self.set(node).await?,
        }
        self.books.borrow_mut().acknowledged += 1;
        Ok(())
    }

    /// A number, mostly in few bytes. Large entries have cells of their own.
    fn value(&mut self, number: u32) -> String {
        format!("{number:<0$}", if self.prng.one_in(20) { 3000 } else { 40 })
    }

    fn told(&self, account: usize, before: i64, now: i64, what: &str) {
        let books = &mut *self.books.borrow_mut();
        books.accounts[account].told = books.accounts[account].told.max(now);
        if now < before {
            books.failures.push(format!("account {account}: {what} {now} at {:?}, and it had to be {before} at least", self.io.now()));
        }
    }

    async fn append(&mut self, node: &mut Quiet, account: usize) -> Result<(), ClientError> {
        let (number, before) = {
            let Account { writes, told } = &mut self.books.borrow_mut().accounts[account];
            writes.push(Fate::Perhaps);
            (writes.len() - 1, *told)
        };
        let ([count, list], value) = (keys_of(account), self.value(number as u32));
        let answer = call(node, Level::Quorum, &["eval", APPEND, "2", &count, &list, &value]).await;
        self.books.borrow_mut().accounts[account].writes[number] = match &answer {
            Ok(Data::Number(place)) => Fate::At(*place),
            Err(error) if !is_unknown(error) => Fate::Never,
            _ => Fate::Perhaps,
        };
        self.told(account, before + 1, if let Data::Number(place) = answer? { place } else { 0 }, "a write has made it");
        Ok(())
    }

    async fn count(&mut self, node: &mut Quiet, account: usize, level: Level) -> Result<(), ClientError> {
        let (before, [count, list]) = (self.books.borrow().accounts[account].told, keys_of(account));
        match call(node, level, &["eval_ro", COUNT, "2", &count, &list]).await? {
            Data::Array(both)
                if let [Data::Number(count), Data::Number(len)] = both[..]
                    && count == len =>
            {
                self.told(account, if level == Level::One { 0 } else { before }, count, "a read shows");
            }
            torn => self.books.borrow_mut().failures.push(format!("account {account}: its counter and its list are {torn:?} at {level:?}")),
        }
        Ok(())
    }

    /// Notes an operation on a register. One that was refused has not happened.
    fn note<T>(&self, name: (usize, usize), began: u64, did: Did, outcome: Result<T, ClientError>) -> Result<T, ClientError> {
        if outcome.as_ref().map_or_else(is_unknown, |_| true) {
            let (books, ended) = (&mut *self.books.borrow_mut(), outcome.is_ok().then(|| self.io.now().0));
            let history = books.registers.entry(name).or_default();
            history.push(Op { began, ended, did });
            books.generations[name.0] = books.generations[name.0].max(name.1 + usize::from(history.len() >= REGISTER_OPS));
        }
        outcome
    }

    async fn register(&mut self, node: &mut Quiet) -> Result<(), ClientError> {
        let place = self.prng.below(REGISTERS as u64) as usize;
        let name = (place, self.books.borrow().generations[place]);
        let (key, action, mut condition, write) = (format!("{name:?}"), self.prng.below(6), Condition::Always, WriteOptions::default());
        if action < 3 {
            let (began, found) = (self.io.now().0, get(node, Level::Quorum, &key).await?);
            self.note(name, began, Did::Got(found.map_or(0, |(value, _)| value)), Ok(()))?;
            let Some((_, version)) = found.filter(|_| action == 2) else { return Ok(()) };
            condition = Condition::IfVersion(version);
        }
        self.books.borrow_mut().values += 1;
        let (number, began) = (if action >= 4 { 0 } else { self.books.borrow().values }, self.io.now().0);
        let (key, value) = (key.as_bytes(), self.value(number));
        let command = match number {
            0 => Command::Delete(Delete { key, condition, write }),
            _ => Command::Put(Put { key, value: value.as_bytes(), ttl_ms: 0, condition, write }),
        };
        self.note(name, began, Did::Put(number), ask(node, Level::Quorum, command).await)?;
        let books = &mut *self.books.borrow_mut();
        if let Condition::IfVersion(version) = condition
            && !books.won.insert((format!("{name:?}"), version))
        {
            books.failures.push(format!("register {name:?}: two puts have replaced version {version:?}"));
        }
        Ok(())
    }

    async fn timed(&mut self, node: &mut Quiet) -> Result<(), ClientError> {
        let Some(at) = self.books.borrow().timed.len().checked_sub(1 + self.prng.below(3) as usize).filter(|_| !self.prng.one_in(4)) else {
            self.books.borrow_mut().values += 1;
            let (number, ttl_ms, write) = (self.books.borrow().values, self.prng.between(1, 200), WriteOptions::default());
            let key = format!("timed {number}");
            ask(node, Level::Quorum, Command::Put(Put { key: key.as_bytes(), value: b"1", ttl_ms, condition: Condition::Always, write }))
                .await?;
            self.books.borrow_mut().timed.push((number, false));
            return Ok(());
        };
        let (number, was_absent) = self.books.borrow().timed[at];
        let is_absent = get(node, Level::Quorum, &format!("timed {number}")).await?.is_none();
        let books = &mut *self.books.borrow_mut();
        books.timed[at].1 |= is_absent;
        if was_absent && !is_absent {
            books.failures.push(format!("key {number} had expired, and is back at {:?}", self.io.now()));
        }
        Ok(())
    }

    async fn set(&mut self, node: &mut Quiet) -> Result<(), ClientError> {
        let key = format!("set {}", self.prng.below(SETS));
        let members: Vec<String> = (0..20).map(|_| format!("{:<50}", self.prng.below(1000))).collect();
        let words = if self.prng.one_in(5) {
            vec!["del", &key]
        } else {
            ["sadd", &key].into_iter().chain(members.iter().map(|it| &**it)).collect()
        };
        call(node, Level::Quorum, &words).await.map(drop)
    }
}

/// Reads what all accounts and registers have in the end, and judges their histories.
pub(crate) async fn judge_all(io: &Io, node: &mut Quiet, books: &RefCell<Books>) -> Result<(), String> {
    for account in 0..ACCOUNTS {
        let (key, mut list) = (&keys_of(account)[1], Vec::new());
        loop {
            let (range, mut page) = ([list.len(), list.len() + 9].map(|at| at.to_string()), Data::Null);
            until_read(io, async || call(node, Level::Quorum, &["lrange", key, &range[0], &range[1]]).await.map(|found| page = found))
                .await?;
            match page {
                Data::Array(items) if !items.is_empty() => list.extend(items),
                _ => break,
            }
        }
        let numbers: Vec<usize> =
            list.iter().map(|item| if let Data::Bytes(value) = item { number_in(value) as usize } else { usize::MAX }).collect();
        for (number, fate) in books.borrow().accounts[account].writes.iter().enumerate() {
            let places: Vec<i64> = (1..).zip(&numbers).filter(|(_, found)| **found == number).map(|(place, _)| place).collect();
            if !matches!((fate, &places[..]), (Fate::Never | Fate::Perhaps, []) | (Fate::Perhaps, [_])) && places != [place_of(*fate)] {
                return Err(format!("account {account}: write {number} was answered with {fate:?}, and has the places {places:?}"));
            }
        }
    }
    let registers = books.borrow().registers.clone();
    for (name, mut history) in registers {
        let (began, mut last) = (io.now().0, None);
        until_read(io, async || get(node, Level::Quorum, &format!("{name:?}")).await.map(|found| last = found)).await?;
        history.push(Op { began, ended: Some(io.now().0), did: Did::Got(last.map_or(0, |(value, _)| value)) });
        if !is_linearizable(&history) {
            return Err(format!("register {name:?} is not linearizable: {history:?}"));
        }
    }
    Ok(())
}

fn place_of(fate: Fate) -> i64 {
    if let Fate::At(place) = fate { place } else { 0 }
}

async fn until_read(io: &Io, mut read: impl AsyncFnMut() -> Result<(), ClientError>) -> Result<(), String> {
    until_true(io, async || read().await.map_err(|why| format!("a read after the faults: {why}"))).await
}

/// Every node shows the same at ONE, where each replica answers for itself (R19).
pub(crate) async fn same_everywhere(nodes: &mut [Quiet], books: &RefCell<Books>) -> Result<(), String> {
    let registers: Vec<String> = books.borrow().registers.keys().map(|name| format!("{name:?}")).collect();
    for key in registers.into_iter().chain((0..ACCOUNTS).flat_map(keys_of)).chain((0..SETS).map(|set| format!("set {set}"))) {
        let mut shown = Vec::new();
        for node in &mut *nodes {
            shown.push(call(node, Level::One, &["eval_ro", DIGEST, "1", &key]).await.map_err(|why| format!("{key} at ONE: {why}"))?);
        }
        if let Some(other) = shown.iter().position(|other| *other != shown[0]) {
            return Err(format!("the replicas of {key} differ: those of the first node and of the one at place {other}"));
        }
    }
    Ok(())
}
