//! The databases of a simulated node: one client changes values of all types, the power fails again and again, and the node starts anew,
//! also with other cores. What was answered must be there afterwards, and of the command under way all or nothing.
//!
//! What single commands mean is compared with Redis elsewhere (`tests/compat/redis_diff.py`); here a few plain ones are enough.

use super::scenario::{Run, Setup};
use super::seeds::Outcome;
use crate::checks::final_look::converse;
use crate::faults::fates::{CRASH_SITES, any_of};
use crate::feed::Recorder;
use ringkv_base::prng::Prng;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::World;
use ringkv_io::{Class, Io, Socket, SocketAddr};
use ringkv_wire::call::AnswerEnds;
use ringkv_wire::resp::Answer;
use shapes::Shape;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

mod appends;
pub(crate) mod shapes;
pub(crate) mod spread;

pub(crate) const REDIS_PORT: u16 = 7379;
const LIVES: u64 = 4;
const KEYS: u64 = 8;
/// Entries of a stream that a trim leaves.
const TRIMMED: usize = 20;
/// By then the background has removed what has expired.
const SWEPT_AFTER: Duration = Duration::from_secs(20);
const SWAP_EVERY: Duration = Duration::from_millis(5);
const PATIENCE: Duration = Duration::from_secs(60);
/// What runs count.
pub(crate) const ANSWERED: &str = "redis commands";

/// A value as the model has it: pairs in the order in which the node shows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    String(String),
    List(Vec<String>),
    Set(BTreeMap<String, ()>),
    Hash(BTreeMap<String, String>),
    /// By score, then by member.
    Sorted(BTreeMap<(u64, String), ()>),
    Stream(Stream),
}

/// Ids are numbers here; a node shows them with `-1` behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stream {
    entries: BTreeMap<u64, String>,
    group: Option<Group>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Group {
    /// The last entry that was given to a reader.
    last: u64,
    /// Given, and not acknowledged.
    pending: BTreeSet<u64>,
}

impl Stream {
    fn apply(&mut self, words: &[String]) {
        let number = |text: &String| text.trim_end_matches("-1").parse().unwrap_or(0);
        match (words[0].as_str(), &mut self.group) {
            ("xadd", _) => drop(self.entries.insert(number(&words[2]), words[4].clone())),
            ("xtrim", _) => (0..self.entries.len().saturating_sub(TRIMMED)).for_each(|_| drop(self.entries.pop_first())),
            ("xgroup", group) => drop(group.get_or_insert_default()),
            ("xreadgroup", Some(group)) => {
                for (id, _) in self.entries.range(group.last + 1..).take(3) {
                    group.pending.insert(*id);
                    group.last = *id;
                }
            }
            ("xack", Some(group)) => drop(group.pending.remove(&number(&words[3]))),
            _ => {}
        }
    }
}

pub(super) type Model = BTreeMap<String, Value>;

/// Commands that are carried out together.
type Step = Vec<Vec<String>>;

/// Draws a command. Each key has a type of its own, by its number. `serial` grows from one to the next.
pub(super) fn draw(prng: &mut Prng, serial: u64) -> Vec<String> {
    let (number, member) = (prng.below(KEYS), prng.below(120));
    let key = format!("k{number}");
    // Long values make trees of several heights out of few members.
    let value = "v".repeat(prng.below(60) as usize) + &member.to_string();
    let words: Vec<String> = match (number % 6, prng.below(10)) {
        (_, 0) if prng.one_in(4) => vec!["del".into(), key],
        (0, _) => vec!["set".into(), key, value],
        (1, 0..6) => vec!["rpush".into(), key, value.clone(), format!("{value}2")],
        (1, _) => vec!["lpop".into(), key],
        (2, 0..7) => vec!["sadd".into(), key, value],
        (2, _) => vec!["srem".into(), key, value],
        (3, 0..7) => vec!["hset".into(), key, format!("f{member}"), value],
        (3, _) => vec!["hdel".into(), key, format!("f{member}")],
        // So many that their order goes into memory.
        (4, 0..8) => vec!["zadd".into(), key, prng.below(50).to_string(), format!("m{}", member + 120 * prng.below(3))],
        (4, _) => vec!["zrem".into(), key, format!("m{}", member + 120 * prng.below(3))],
        (_, 0..5) => vec!["xadd".into(), key, format!("{serial}-1"), "f".into(), value],
        (_, 5) => vec!["xtrim".into(), key, "maxlen".into(), TRIMMED.to_string()],
        (_, 6) => ["xgroup", "create", &key, "g", "0", "mkstream"].map(str::to_owned).into(),
        (_, 7 | 8) => ["xreadgroup", "group", "g", "c", "count", "3", "streams", &key, ">"].map(str::to_owned).into(),
        _ => vec!["xack".into(), key, "g".into(), format!("{}-1", serial.saturating_sub(member))],
    };
    words
}

pub(super) fn apply(model: &mut Model, words: &[String]) {
    if words[0].starts_with('x') {
        let key = words.iter().find(|word| word.starts_with('k')).expect("each command has a key");
        if matches!(words[0].as_str(), "xadd" | "xgroup") {
            model.entry(key.clone()).or_insert_with(|| Value::Stream(Stream::default()));
        }
        if let Some(Value::Stream(stream)) = model.get_mut(key) {
            stream.apply(words);
        }
        return;
    }
    let (key, rest) = (words[1].clone(), &words[2..]);
    let first = || rest[0].clone();
    match words[0].as_str() {
        "del" => drop(model.remove(&key)),
        "set" => drop(model.insert(key.clone(), Value::String(first()))),
        name => {
            let empty = match name {
                "rpush" | "lpop" => Value::List(Vec::new()),
                "sadd" | "srem" => Value::Set(BTreeMap::new()),
                "hset" | "hdel" => Value::Hash(BTreeMap::new()),
                _ => Value::Sorted(BTreeMap::new()),
            };
            let is_empty = match (name, model.entry(key.clone()).or_insert(empty)) {
                ("rpush", Value::List(list)) => {
                    list.extend_from_slice(rest);
                    false
                }
                (_, Value::List(list)) => {
                    list.drain(..list.len().min(1));
                    list.is_empty()
                }
                (name, Value::Set(set)) => {
                    _ = if name == "sadd" { set.insert(first(), ()) } else { set.remove(&first()) };
                    set.is_empty()
                }
                (name, Value::Hash(hash)) => {
                    if name == "hset" {
                        drop(hash.insert(first(), rest[1].clone()))
                    } else {
                        drop(hash.remove(&first()))
                    }
                    hash.is_empty()
                }
                (name, Value::Sorted(sorted)) => {
                    sorted.retain(|(_, member), ()| member != rest.last().expect("a member"));
                    if name == "zadd" {
                        sorted.insert((first().parse().expect("a score"), rest[1].clone()), ());
                    }
                    sorted.is_empty()
                }
                (_, Value::String(_) | Value::Stream(_)) => unreachable!("each key has one type"),
            };
            if is_empty {
                model.remove(&key);
            }
        }
    }
}

/// All strings of an answer that has come whole.
pub(super) fn strings(bytes: &[u8], at: &mut usize, found: &mut Vec<String>) -> Option<()> {
    let end = *at + bytes.get(*at..)?.windows(2).position(|pair| pair == b"\r\n")?;
    let (sign, text) = (bytes[*at], std::str::from_utf8(&bytes[*at + 1..end]).ok()?);
    *at = end + 2;
    let count: i64 = text.parse().unwrap_or(0);
    match sign {
        b'$' if count >= 0 => {
            let value = bytes.get(*at..*at + count as usize + 2)?;
            found.push(String::from_utf8_lossy(&value[..count as usize]).into_owned());
            *at += count as usize + 2;
        }
        b'*' => (0..count).try_for_each(|_| strings(bytes, at, found))?,
        b'$' => {}
        _ => found.push(format!("{}{text}", sign as char)),
    }
    Some(())
}

/// Commands as a client sends them.
pub(super) fn encoded(commands: &[Vec<impl AsRef<[u8]>>]) -> Vec<u8> {
    let mut out = Vec::new();
    for words in commands {
        let mut answer = Answer { out: &mut out, is_resp3: false };
        answer.array(words.len());
        words.iter().for_each(|word| answer.bulk(word.as_ref()));
    }
    out
}

/// The Redis ports of the nodes. A node may come back at another address.
pub(crate) type Nodes = Rc<dyn Fn() -> Vec<SocketAddr>>;

pub(super) struct Talk {
    /// What came after the last answer: a node says why it ends a connection.
    unread: Cell<Vec<u8>>,
    io: Io,
    socket: Socket,
}

impl Talk {
    pub(super) async fn open(io: &Io, address: SocketAddr) -> Option<Talk> {
        Some(Talk { unread: Cell::default(), io: io.clone(), socket: io.connect(address).await.ok()? })
    }

    /// Sends commands at once: the strings of each answer, or none if the connection ended before all had come.
    pub(super) async fn ask(&self, commands: &[Vec<String>]) -> Option<Vec<Vec<String>>> {
        self.send(commands).await.then_some(())?;
        let strings_of = |reply: &Vec<u8>| {
            let mut found = Vec::new();
            strings(reply, &mut 0, &mut found).map(|()| found)
        };
        self.receive(commands.len()).await?.iter().map(strings_of).collect()
    }

    /// Returns false if the connection has ended.
    pub(super) async fn send(&self, commands: &[Vec<impl AsRef<[u8]>>]) -> bool {
        self.io.send(&self.socket, encoded(commands)).await.is_ok()
    }

    /// The bytes of so many replies, or none if the connection ended before all had come.
    pub(super) async fn receive(&self, count: usize) -> Option<Vec<Vec<u8>>> {
        let mut bytes = self.unread.take();
        let replies = self.read_into(&mut bytes, count, Some(PATIENCE)).await?;
        self.unread.set(bytes.split_off(replies.last().map_or(0, |last| last.end)));
        Some(replies.into_iter().map(|reply| bytes[reply].to_vec()).collect())
    }

    /// Sends any bytes, and waits for so many replies. Returns all that has come meanwhile, also beyond them.
    pub(super) async fn exchange(&self, request: &[u8], count: usize, patience: Option<Duration>) -> Option<Vec<u8>> {
        self.io.send(&self.socket, request.to_vec()).await.ok()?;
        let mut bytes = Vec::new();
        self.read_into(&mut bytes, count, patience).await.map(|_| bytes)
    }

    /// Receives until `bytes` hold so many replies, and returns their places. `patience` limits the wait for each chunk.
    async fn read_into(&self, bytes: &mut Vec<u8>, count: usize, patience: Option<Duration>) -> Option<Vec<Range<usize>>> {
        let (mut replies, mut at, mut ends) = (Vec::new(), 0, AnswerEnds::default());
        while replies.len() < count {
            if let Some(len) = ends.next(&bytes[at..]) {
                replies.push(at..at + len);
                at += len;
                continue;
            }
            let chunk = match patience {
                Some(patience) => self.io.within(patience, self.io.receive_chunk(&self.socket)).await?,
                None => self.io.receive_chunk(&self.socket).await,
            };
            bytes.extend_from_slice(&chunk.ok()??);
        }
        Some(replies)
    }
}

/// What the client and the run share.
#[derive(Default)]
struct Shared {
    model: RefCell<Model>,
    /// Sent, and not answered.
    doubt: RefCell<Option<Step>>,
    answered: Cell<u64>,
    /// Of the last command.
    serial: Cell<u64>,
    is_over: Cell<bool>,
    /// What a client saw that cannot be.
    torn: RefCell<Option<String>>,
    /// How often one was added to `sum`, and how often nobody knows that.
    sum: Cell<u64>,
    sum_doubts: Cell<u64>,
    /// Databases 2 and 3 are swapped; a SWAPDB of them was not answered.
    is_swapped: Cell<bool>,
    has_swap_doubt: Cell<bool>,
}

/// Changes values, one step after the other, until the connection ends.
async fn work(io: Io, address: SocketAddr, shared: Rc<Shared>, mut prng: Prng, shape: Shape) {
    if let Some(talk) = Talk::open(&io, address).await {
        loop {
            let commands = if prng.one_in(5) { prng.between(2, 6) } else { 1 };
            let mut draw_next = || {
                shared.serial.set(shared.serial.get() + 1);
                shape.apply(draw(&mut prng, shared.serial.get()))
            };
            let step: Step = (0..commands).map(|_| draw_next()).collect();
            *shared.doubt.borrow_mut() = Some(step.clone());
            let mut sent = step.clone();
            let is_large = shape.is_large(shared.serial.get());
            if is_large {
                sent.push(Shape::ballast());
            }
            if sent.len() > 1 {
                sent.insert(0, vec!["multi".to_owned()]);
                sent.push(vec!["exec".to_owned()]);
            }
            if talk.ask(&sent).await.is_none() {
                break;
            }
            shared.doubt.take();
            step.iter().for_each(|words| apply(&mut shared.model.borrow_mut(), words));
            shared.answered.set(shared.answered.get() + step.len() as u64);
            if shape.is_checked(shared.serial.get()) {
                let ask = async |line: &str| talk.ask(&lines(&[line])).await.and_then(|mut answers| answers.pop()).ok_or_else(String::new);
                if read_model(ask).await.is_ok_and(|found| found != *shared.model.borrow()) {
                    shared.torn.replace(Some(format!("after command {}, the node shows other values than it took", shared.serial.get())));
                }
            }
        }
    }
    shared.is_over.set(true);
}

/// Works with transactions, beside another one like it. In one it looks at a key twice, with a look at the disk between: nobody may change
/// anything meanwhile. In the next it adds one to a number that it watches, unless the other one was first.
async fn transact(io: Io, address: SocketAddr, shared: Rc<Shared>, mut prng: Prng) {
    let Some(talk) = Talk::open(&io, address).await else { return };
    loop {
        let dump = format!("dump k{}", prng.below(KEYS));
        let sent = lines(&["multi", &dump, "dbsize", &dump, "exec"]);
        let Some(seen) = talk.ask(&sent).await.and_then(|mut answers| answers.pop()) else { return };
        // An absent key has no strings.
        if seen.len() == 2 || seen.len() == 3 && seen[0] != seen[2] {
            shared.torn.replace(Some(format!("{dump} gives two answers in one transaction")));
        }
        let Some(mut seen) = talk.ask(&lines(&["watch sum", "get sum"])).await else { return };
        let sum: u64 = seen.pop().and_then(|strings| strings.first()?.parse().ok()).unwrap_or(0);
        shared.sum_doubts.set(shared.sum_doubts.get() + 1);
        let add = lines(&["multi", &format!("set sum {}", sum + 1), &dump, "exec"]);
        let Some(mut seen) = talk.ask(&add).await else { return };
        shared.sum_doubts.set(shared.sum_doubts.get() - 1);
        // Nothing: the other one was first.
        shared.sum.set(shared.sum.get() + u64::from(seen.pop().is_some_and(|strings| !strings.is_empty())));
    }
}

pub(super) fn lines(lines: &[&str]) -> Vec<Vec<String>> {
    lines.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect()
}

/// Commands with `; ` between them.
#[cfg(test)]
pub(super) fn pipeline(commands: &str) -> Vec<Vec<String>> {
    lines(&Vec::from_iter(commands.split("; ")))
}

/// Swaps databases 2 and 3 again and again. Each has its number as a name, by which they are known.
async fn swap(io: Io, address: SocketAddr, shared: Rc<Shared>) {
    let Some(talk) = Talk::open(&io, address).await else { return };
    loop {
        shared.has_swap_doubt.set(true);
        let Some(answers) = talk.ask(&lines(&["select 2", "swapdb 2 3", "get name"])).await else { return };
        shared.has_swap_doubt.set(false);
        shared.is_swapped.set(!shared.is_swapped.get());
        if answers.last() != Some(&vec![if shared.is_swapped.get() { "3" } else { "2" }.to_owned()]) {
            shared.torn.replace(Some(format!("a database shows what it had before it was swapped: {answers:?}")));
        }
        io.sleep(SWAP_EVERY).await;
    }
}

/// Spreads and gathers the databases that the other clients use.
async fn keep_operating(io: Io, address: SocketAddr, mut prng: Prng) {
    let Some(talk) = Talk::open(&io, address).await else { return };
    while spread::operate(&talk, &mut prng, &[0, 0, 2]).await.is_some() {}
}

/// Whether these databases are swapped. The first life names them.
async fn look_at_swapped(io: Io, address: SocketAddr, is_first: bool) -> Result<bool, String> {
    let talk = Talk::open(&io, address).await.ok_or("no connection at rest")?;
    if is_first {
        talk.ask(&lines(&["select 2", "set name 2", "select 3", "set name 3"])).await.ok_or("no answer")?;
    }
    let found = talk.ask(&lines(&["select 2", "get name", "select 3", "get name"])).await.ok_or("no answer")?;
    match (found[1].concat().as_str(), found[3].concat().as_str()) {
        ("2", "3") => Ok(false),
        ("3", "2") => Ok(true),
        (two, three) => Err(format!("of two swapped databases, one is `{two}` and the other `{three}`")),
    }
}

/// The strings of an answer in rows of so many.
fn rows(shown: &[String], columns: usize) -> Result<std::slice::ChunksExact<'_, String>, String> {
    if shown.len().is_multiple_of(columns) { Ok(shown.chunks_exact(columns)) } else { Err(format!("an answer of {}", shown.join(" "))) }
}

/// All that the node has, and the sum.
async fn read_all(io: Io, address: SocketAddr) -> Result<(Model, u64), String> {
    let talk = Talk::open(&io, address).await.ok_or("no connection at rest")?;
    let ask = async |line: &str| {
        let answers = talk.ask(&lines(&[line])).await;
        answers.and_then(|mut answers| answers.pop()).ok_or_else(|| format!("no answer to {line}"))
    };
    Ok((read_model(ask).await?, ask("get sum").await?.join("").parse().unwrap_or(0)))
}

/// The keys of the model, as commands show them.
pub(super) async fn read_model(mut ask: impl AsyncFnMut(&str) -> Result<Vec<String>, String>) -> Result<Model, String> {
    let mut model = Model::new();
    for number in 0..KEYS {
        let key = format!("k{number}");
        let value = match ask(&format!("type {key}")).await?.join("").as_str() {
            "+none" => continue,
            "+string" => Value::String(ask(&format!("get {key}")).await?.join("")),
            "+list" => Value::List(ask(&format!("lrange {key} 0 -1")).await?),
            "+set" => Value::Set(ask(&format!("smembers {key}")).await?.into_iter().map(|member| (member, ())).collect()),
            "+hash" => {
                let shown = ask(&format!("hgetall {key}")).await?;
                Value::Hash(rows(&shown, 2)?.map(|pair| (pair[0].clone(), pair[1].clone())).collect())
            }
            "+zset" => {
                let shown = ask(&format!("zrange {key} 0 -1 withscores")).await?;
                Value::Sorted(rows(&shown, 2)?.map(|pair| ((pair[1].parse().unwrap_or(u64::MAX), pair[0].clone()), ())).collect())
            }
            "+stream" => {
                let number = |id: &String| id.trim_end_matches("-1").parse().unwrap_or(u64::MAX);
                let entries = ask(&format!("xrange {key} - +")).await?;
                let groups = ask(&format!("xinfo groups {key}")).await?;
                let last = groups.iter().skip_while(|word| *word != "last-delivered-id").nth(1);
                let group = match last {
                    None => None,
                    Some(last) => {
                        let pending = ask(&format!("xpending {key} g - + 10000")).await?;
                        let pending = rows(&pending, 4)?.map(|row| number(&row[0])).collect();
                        Some(Group { last: if last == "0-0" { 0 } else { number(last) }, pending })
                    }
                };
                Value::Stream(Stream { entries: rows(&entries, 3)?.map(|entry| (number(&entry[0]), entry[2].clone())).collect(), group })
            }
            other => return Err(format!("{key} has the type {other}")),
        };
        model.insert(key, value);
    }
    Ok(model)
}

/// A large collection that expires gives its room back.
async fn expire_large(io: Io, address: SocketAddr) -> Result<(), String> {
    let talk = Talk::open(&io, address).await.ok_or("no connection at rest")?;
    let freed = async || {
        io.sleep(SWEPT_AFTER).await;
        let info = talk.ask(&[vec!["info".into(), "memory".into()]]).await.ok_or("no INFO")?.concat().concat();
        let line = info.lines().find_map(|line| line.strip_prefix("lazyfreed_objects:"));
        line.and_then(|count| count.parse::<u64>().ok()).ok_or("INFO does not say what was removed".to_owned())
    };
    let before = freed().await?;
    let members = (0..400).map(|at| format!("member {at}"));
    let add = ["sadd".to_owned(), "large".to_owned()].into_iter().chain(members).collect();
    let expire = ["pexpire", "large", "1"].map(str::to_owned).into();
    talk.ask(&[add, expire]).await.ok_or("no answer")?;
    let removed = freed().await? - before;
    if removed == 1 { Ok(()) } else { Err(format!("a set has expired, and {removed} trees were removed")) }
}

/// Runs the seed's databases; what went wrong is among the outcome's failures.
pub(crate) fn run(setup: &Setup) -> Outcome {
    let (mut run, feed) = (Run::with_databases(setup), Recorder::of(setup));
    if let Err(why) = live(&mut run, Shape::of(setup.seed), 1 + setup.scaled(LIVES - 1), &feed) {
        run.fail(format!("databases: {why}"));
    }
    feed.replay(run.finish())
}

fn live(run: &mut Run, shape: Shape, lives: u64, feed: &Rc<Recorder>) -> Result<(), String> {
    let (shared, address) = (Rc::new(Shared::default()), SocketAddr::new(World::ip(run.node), REDIS_PORT));
    for life in 0..lives {
        run.draw_cores();
        let current = run.boot_surely().ok_or("the node does not start")?;
        let (found, sum) = converse(run, move |io, _| read_all(io, address))?;
        if !(shared.sum.get()..=shared.sum.get() + shared.sum_doubts.take()).contains(&sum) {
            return Err(format!("life {life}: the sum is {sum}, and one was added {} times", shared.sum.get()));
        }
        shared.sum.set(sum);
        let is_swapped = converse(run, move |io, _| look_at_swapped(io, address, life == 0))?;
        let (was_swapped, has_doubt) = (shared.is_swapped.replace(is_swapped), shared.has_swap_doubt.take());
        if is_swapped != was_swapped && !has_doubt {
            return Err(format!("life {life}: a SWAPDB that was answered is lost, or one that was not sent is there"));
        }
        let before = shared.model.borrow().clone();
        let mut after = before.clone();
        shared.doubt.take().iter().flatten().for_each(|words| apply(&mut after, words));
        if found != before && found != after {
            let differs = |key: &&String| found.get(*key) != before.get(*key) && found.get(*key) != after.get(*key);
            let key = before.keys().chain(found.keys()).find(differs).cloned().unwrap_or_default();
            return Err(format!("life {life}: {key} is {:?}, and was {:?}", found.get(&key), before.get(&key)));
        }
        *shared.model.borrow_mut() = found;
        feed.start_at_node(run);
        if life + 1 == lives {
            feed.finish(&run.world)?;
            converse(run, move |io, _| expire_large(io, address))?;
            run.shut_down(current);
            break;
        }
        shared.is_over.set(false);
        let client = run.world.add_machine(ringkv_io::sim::Faults::default());
        let io = run.world.spawn_core(client, 0, &Wakers::new(1));
        drop(io.spawn(Class::Foreground, work(io.clone(), address, shared.clone(), run.prng.fork(), shape)));
        for _ in 0..2 {
            drop(io.spawn(Class::Foreground, transact(io.clone(), address, shared.clone(), run.prng.fork())));
        }
        drop(io.spawn(Class::Foreground, swap(io.clone(), address, shared.clone())));
        if shape.is_spread {
            drop(io.spawn(Class::Foreground, keep_operating(io.clone(), address, run.prng.fork())));
        }
        let site = any_of(&mut run.prng, &CRASH_SITES);
        run.world.crash_at_op(run.node, run.world.disk_ops(run.node) + run.prng.between(50, 3_000), site);
        let (world, node) = (run.world.clone(), run.node);
        run.world.run_until(Duration::from_secs(120), || !world.is_up(node));
        run.world.crash(run.node);
        let over = shared.clone();
        run.world.run_until(Duration::from_secs(120), || over.is_over.get());
        if let Some(what) = shared.torn.take() {
            return Err(format!("life {life}: {what}"));
        }
    }
    *run.outcome.counts.entry(ANSWERED).or_default() += shared.answered.get();
    Ok(())
}
