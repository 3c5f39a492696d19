//! Clients of namespaces with a conflict policy, and the ledger by which they are judged.
//!
//! Every write adds something that no other write adds: a sibling, an element of a merged array, a member, or a power of four to a counter.
//! So a read shows exactly which writes it has, and which it has twice.

use crate::checks::final_look::Quiet;
use crate::clients::workload::Shared;
use ringkv_base::prng::Prng;
use ringkv_base::record::NamespaceId;
use ringkv_client::{Answer, ClientError, Data};
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Level, LevelsAsked};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Of the namespaces 2, 3 and 4.
pub(crate) const POLICIES: [&str; 3] = ["siblings", "merge:union", "crdt"];
/// Increments of one counter.
const DIGITS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sort {
    Siblings,
    Merged,
    Set,
    Counter,
}

pub(crate) type Key = (Sort, usize);

/// What is known of a write, or of its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Never,
    Perhaps,
    /// Acknowledged at ONE, or by one of several regions.
    Done,
    AtQuorum,
}

/// For each key its writes by number: whether each was added, and removed.
#[derive(Default)]
pub(crate) struct Ledger {
    writes: BTreeMap<Key, Vec<(Fate, Fate)>>,
    increments: usize,
    pub acknowledged: u64,
    pub failures: Vec<String>,
}

impl Ledger {
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.writes.keys().copied().collect()
    }

    /// Judges what a read has shown. It must know the writes that had at least the fate `known` in `before`.
    fn judge(&mut self, key: Key, shown: &[usize], before: &[(Fate, Fate)], known: Fate) {
        let now = self.writes.entry(key).or_default();
        let mut fail = |number: usize, what: &str| self.failures.push(format!("{key:?}: write {number} {what} (of {known:?} writes)"));
        let mut seen = BTreeSet::new();
        for &number in shown {
            match now.get(number) {
                _ if !seen.insert(number) => fail(number, "counts twice"),
                None | Some((Fate::Never, _)) => fail(number, "is there and was refused"),
                _ if before.get(number).is_some_and(|(_, removed)| *removed >= known) => fail(number, "was removed and is back"),
                _ => {}
            }
        }
        let is_lost = |number: &usize| before[*number].0 >= known && now[*number].1 == Fate::Never && !seen.contains(number);
        (0..before.len()).filter(is_lost).for_each(|number| fail(number, "was acknowledged, nobody who saw it removed it, and it is lost"));
    }

    /// A key is deleted with these writes in it.
    pub(crate) fn delete(&mut self, key: Key, shown: &[usize]) {
        let writes = self.writes.entry(key).or_default().iter_mut().enumerate();
        writes.filter(|(number, _)| shown.contains(number)).for_each(|(_, (_, removed))| *removed = Fate::AtQuorum);
    }

    /// A region is gone, and with it perhaps the writes that only it had acknowledged.
    pub(crate) fn doubt_unsure(&mut self) {
        let fates = self.writes.values_mut().flatten().flat_map(|(added, removed)| [added, removed]);
        fates.filter(|fate| **fate == Fate::Done).for_each(|fate| *fate = Fate::Perhaps);
    }

    /// The same when all replicas agree.
    pub(crate) fn judge_at_rest(&mut self, key: Key, shown: &[usize]) {
        self.judge(key, shown, &self.writes[&key].clone(), Fate::Done);
    }
}

/// One command. A lost connection leaves its outcome unknown.
pub(crate) async fn call(node: &mut Quiet, name: &str, key: Key, rest: &[&str]) -> Result<Data, ClientError> {
    let (namespace, key) = ((2 + key.0 as NamespaceId).min(4), format!("{key:?}"));
    let words: Vec<&[u8]> = [name, &key].iter().chain(rest).map(|word| word.as_bytes()).collect();
    match node.ask(namespace, Command::NamespaceCall { words: words.into() }).await.map_err(ClientError::Disconnected)?? {
        Answer::Called(called) => called.data(),
        other => panic!("a call is answered with {other:?}"),
    }
}

/// The context of a key, and the numbers of its writes.
pub(crate) async fn read(node: &mut Quiet, key: Key) -> Result<(String, Vec<usize>), ClientError> {
    let text = |data| if let Data::Bytes(bytes) = data { String::from_utf8_lossy(&bytes).into_owned() } else { "0".to_owned() };
    let mut texts: Vec<String> = match call(node, ["siblings", "siblings", "smembers", "get"][key.0 as usize], key, &[]).await? {
        Data::Array(all) => all.into_iter().map(text).collect(),
        count => {
            let count: u64 = text(count).parse().unwrap_or(u64::MAX);
            return Ok((
                String::new(),
                (0..32).flat_map(|digit| std::iter::repeat_n(digit, (count >> (2 * digit)) as usize & 3)).collect(),
            ));
        }
    };
    let context = if key.0 == Sort::Set { String::new() } else { texts.remove(0) };
    Ok((
        context,
        texts.iter().flat_map(|text| text.trim_matches(['[', ']']).split(',')).map(|word| word.parse().unwrap_or(usize::MAX)).collect(),
    ))
}

/// One of several linked regions.
#[derive(Clone)]
pub(crate) struct Home {
    /// See `Quiet::numbers`.
    pub numbers: Vec<NamespaceId>,
    pub patience: Duration,
}

/// Connects to a node, which may be of a linked region.
pub(crate) async fn open_at(io: &Io, address: SocketAddr, home: Option<&Home>) -> Result<Quiet, String> {
    let mut node = Quiet::open(io.clone(), address).await?;
    if let Some(home) = home {
        node.numbers.clone_from(&home.numbers);
        node.set_patience(home.patience);
    }
    Ok(node)
}

/// A client that stays with one node for a while.
pub(crate) struct Writer {
    pub io: Io,
    pub nodes: Vec<SocketAddr>,
    pub shared: Rc<Shared>,
    pub ledger: Rc<RefCell<Ledger>>,
    pub prng: Prng,
    pub level: Level,
    pub home: Option<Home>,
}

impl Writer {
    pub(crate) async fn run(mut self) {
        self.shared.at_work.update(|count| count + 1);
        let mut contexts = BTreeMap::new();
        while !self.shared.stop.get() {
            let address = *self.prng.pick(&self.nodes).expect("there are nodes");
            if let Some(Ok(mut node)) = self.io.within(Duration::from_secs(1), open_at(&self.io, address, self.home.as_ref())).await {
                node.set_levels(LevelsAsked::both(self.level));
                while !self.shared.stop.get() && !self.prng.one_in(30) {
                    let _step = self.shared.calendar.step(&self.io).await;
                    if self.step(&mut node, &mut contexts).await.is_err() {
                        break;
                    }
                    self.shared.answered.update(|count| count + 1);
                    self.io.sleep(Duration::from_micros(self.prng.below(self.shared.thought_us_max.min(50_000)))).await;
                }
            }
            self.shared.answered.update(|count| count + 1);
            self.io.sleep(Duration::from_millis(20)).await;
        }
        self.shared.at_work.update(|count| count - 1);
    }

    fn fate(&self, outcome: &Result<Data, ClientError>) -> Fate {
        self.ledger.borrow_mut().acknowledged += u64::from(outcome.is_ok());
        match outcome {
            Ok(_) if self.level == Level::One || self.home.is_some() && self.level != Level::EACH_QUORUM => Fate::Done,
            Ok(_) => Fate::AtQuorum,
            Err(ClientError::Failed { .. } | ClientError::Unavailable { .. }) => Fate::Never,
            Err(_) => Fate::Perhaps,
        }
    }

    fn writes<R>(&self, key: Key, look: impl FnOnce(&mut Vec<(Fate, Fate)>) -> R) -> R {
        look(self.ledger.borrow_mut().writes.entry(key).or_default())
    }

    async fn step(&mut self, node: &mut Quiet, contexts: &mut BTreeMap<Key, (String, Vec<usize>)>) -> Result<(), ClientError> {
        let sort = [Sort::Siblings, Sort::Siblings, Sort::Merged, Sort::Set, Sort::Set, Sort::Counter][self.prng.below(6) as usize];
        // Keys go out of use, so that what is wrong with one is not overwritten.
        let generation = self.ledger.borrow().increments / DIGITS;
        let key = (sort, if sort == Sort::Counter { generation } else { 2 * generation + self.prng.below(2) as usize });
        let before = self.writes(key, |writes| writes.clone());
        if self.prng.one_in(3) {
            let found = read(node, key).await?;
            self.ledger.borrow_mut().judge(key, &found.1, if self.level == Level::One { &[] } else { &before }, Fate::AtQuorum);
            contexts.extend((sort == Sort::Siblings).then_some((key, found)));
            return Ok(());
        }
        let recent = before.len().checked_sub(1 + self.prng.below(3) as usize).filter(|number| before[*number].1 == Fate::Never);
        if let Some(number) = recent.filter(|_| sort == Sort::Set && self.prng.one_in(2)) {
            return self.remove(node, key, number).await;
        }
        self.add(node, key, contexts.remove(&key)).await
    }

    /// Removes a member of a set.
    pub(crate) async fn remove(&self, node: &mut Quiet, key: Key, number: usize) -> Result<(), ClientError> {
        self.writes(key, |writes| writes[number].1 = Fate::Perhaps);
        let outcome = call(node, "srem", key, &[&number.to_string()]).await;
        let fate = if outcome == Ok(Data::Number(0)) { Fate::Never } else { self.fate(&outcome) };
        self.writes(key, |writes| writes[number].1 = fate);
        outcome.map(drop)
    }

    /// Makes the key's next write. It replaces the siblings that a read has `seen`.
    pub(crate) async fn add(&self, node: &mut Quiet, key: Key, seen: Option<(String, Vec<usize>)>) -> Result<(), ClientError> {
        let (sort, number, (context, replaced)) = (key.0, self.writes(key, |writes| writes.len()), seen.unwrap_or_default());
        let remove = |fate| {
            self.writes(key, |writes| {
                replaced
                    .iter()
                    .for_each(|read| writes.iter_mut().skip(*read).take(1).for_each(|(_, removed)| *removed = Fate::max(fate, *removed)))
            })
        };
        self.writes(key, |writes| writes.push((Fate::Perhaps, Fate::Never)));
        self.ledger.borrow_mut().increments += usize::from(sort == Sort::Counter);
        remove(Fate::Perhaps);
        let outcome = match sort {
            Sort::Siblings => call(node, "resolve", key, &[&context, &number.to_string()]).await,
            Sort::Merged => call(node, "set", key, &[&format!("[{number}]")]).await,
            Sort::Set => call(node, "sadd", key, &[&number.to_string()]).await,
            Sort::Counter => call(node, "incrby", key, &[&(1u64 << (2 * number)).to_string()]).await,
        };
        let fate = self.fate(&outcome);
        self.writes(key, |writes| writes[number].0 = fate);
        remove(fate);
        outcome.map(drop)
    }
}
