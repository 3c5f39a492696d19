//! Clients of plain values in several regions, and the ledger by which their reads, the archive and the final state are judged.
//!
//! Keys go out of use, so that what is wrong with one is not overwritten. Only every third key has deadlines.

use super::network::Network;
use crate::checks::final_look::Quiet;
use crate::clients::workload::Shared;
use crate::faults::fates::any_of;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, LEAD_MS_MIN, NamespaceId, Version, token_of, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_client::{Answer, ClientError};
use ringkv_regions::cell::Cell;
use ringkv_regions::resolved::Cover;
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, Put, WriteOptions};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The keys in use, and after how many writes the oldest of them goes out of use.
const KEYS: u64 = 12;
const WRITES_A_KEY: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deed {
    Put { has_ttl: bool },
    Delete,
    Expire,
    Persist,
}

#[derive(Clone, Debug)]
struct Write {
    deed: Deed,
    /// That of a put may show only when it is read.
    version: Option<Version>,
    region: usize,
    /// When a quorum of its region, or of each region, had acknowledged it.
    acked_ms: Option<WallMs>,
    is_everywhere: bool,
}

/// What a read shows: the version of a value, and the number of its write.
pub(super) type Shown = Option<(Version, usize)>;

#[derive(Default)]
pub(super) struct Ledger {
    skew_ms: u64,
    writes: BTreeMap<Vec<u8>, Vec<Write>>,
    count: usize,
    /// The versions of each key's values and tombstones in the archive, and the time from which on it has them.
    pub history: BTreeMap<Vec<u8>, BTreeMap<Version, Option<usize>>>,
    since_ms: WallMs,
    /// The first region's acknowledged writes that were not looked for in the archive yet, oldest first.
    unarchived: std::collections::VecDeque<(Vec<u8>, usize)>,
    pub acknowledged: u64,
    pub promised_reads: u64,
    pub moments: u64,
    pub failures: Vec<String>,
}

fn value_of(number: usize, bytes: usize) -> Vec<u8> {
    format!("{number:<bytes$}", bytes = bytes.min(u16::MAX.into()))
        .into_bytes()
        .into_iter()
        .chain(std::iter::repeat(b' '))
        .take(bytes)
        .collect()
}

pub(super) fn number_in(value: &[u8]) -> usize {
    String::from_utf8_lossy(value).trim_end().parse().unwrap_or(usize::MAX)
}

impl Write {
    fn is_of_value(&self) -> bool {
        matches!(self.deed, Deed::Put { .. } | Deed::Delete)
    }

    fn has_deadline(&self) -> bool {
        matches!(self.deed, Deed::Put { has_ttl: true } | Deed::Expire)
    }
}

impl Ledger {
    pub(super) fn new(skew_ms: u64) -> Ledger {
        Ledger { skew_ms, ..Ledger::default() }
    }

    fn add(&mut self, key: &[u8], deed: Deed, version: Option<Version>, region: usize) -> usize {
        let writes = self.writes.entry(key.to_vec()).or_default();
        writes.push(Write { deed, version, region, acked_ms: None, is_everywhere: false });
        writes.len() - 1
    }

    /// A new key of a vnode with one put that nobody acknowledges, and its value.
    pub(super) fn add_phantom(&mut self, (vnode, vnodes): (u32, u32), version: Version) -> (Vec<u8>, Vec<u8>) {
        let names = (0..).map(|tried| format!("phantom {} {tried}", self.writes.len()).into_bytes());
        let key = names.into_iter().find(|key| vnode_of(token_of(key), vnodes) == vnode).expect("some key is of the vnode");
        let number = self.add(&key, Deed::Put { has_ttl: false }, Some(version), usize::MAX);
        (key, value_of(number, 8))
    }

    fn fail(&mut self, key: &[u8], what: &str) {
        let writes = self.writes.get(key).into_iter().flatten().enumerate().map(|(number, write)| format!("\n    {number}: {write:?}"));
        self.failures.push(format!("{}: {what}{}", String::from_utf8_lossy(key), String::from_iter(writes)));
    }

    fn learn_version(&mut self, key: &[u8], number: usize, version: Version) {
        let writes = self.writes.get_mut(key).expect("it has writes");
        writes[number].version = Some(version);
        if writes.iter().filter(|write| write.version == Some(version)).count() > 1 {
            self.fail(key, "two writes have one version");
        }
    }

    /// The highest version of the values and tombstones that `is_promised` picks.
    fn promised(&self, key: &[u8], is_promised: impl Fn(&Write, WallMs) -> bool) -> Option<Version> {
        let writes = self.writes.get(key).into_iter().flatten().filter(|write| write.is_of_value());
        writes.filter(|write| write.acked_ms.is_some_and(|acked_ms| is_promised(write, acked_ms))).filter_map(|write| write.version).max()
    }

    /// Judges what a key shows to somebody who was promised this version.
    fn judge(&mut self, key: &[u8], shown: Shown, promised: Option<Version>, who: &str) {
        let (writes, least) = (self.writes.get(key).map_or(&[][..], |writes| writes), promised.unwrap_or_default());
        let may_hide = |write: &Write| write.has_deadline() || write.deed == Deed::Delete && write.version >= Some(least);
        let wrong = match shown.map(|(version, number)| (version, number, writes.get(number))) {
            None if promised.is_none() || writes.iter().any(may_hide) => return,
            None => "lacks an acknowledged value",
            Some((version, _, _)) if version < least => "has a value that was replaced or deleted",
            Some((version, number, Some(Write { deed: Deed::Put { .. }, version: known, .. }))) if known.is_none_or(|it| it == version) => {
                return self.learn_version(key, number, version);
            }
            Some(_) => "has a value that nobody wrote under its version",
        };
        self.fail(key, &format!("{who} {wrong}: it shows {shown:?}, and {promised:?} was promised"));
    }

    /// A region is gone. Only what it had acknowledged at `each_quorum`, or before its resolved points, is still promised.
    pub(super) fn lose_region(&mut self, region: usize, resolved_ms: WallMs) {
        for write in self.writes.values_mut().flatten().filter(|write| write.region == region && !write.is_everywhere) {
            write.acked_ms.take_if(|acked_ms| *acked_ms + self.skew_ms >= resolved_ms);
        }
    }

    /// Judges the live values when all regions are equal. The archive must end with the same.
    pub(super) fn judge_at_rest(&mut self, live: &BTreeMap<Vec<u8>, (Version, usize)>) {
        for (key, writes) in self.writes.clone() {
            let shown = live.get(&key).copied();
            self.judge(&key, shown, self.promised(&key, |_, _| true), "every region");
            // The last word on a key with one put has taken its deadline away.
            let last = writes.iter().max_by_key(|write| write.version.unwrap_or(Version::MAX));
            let is_kept = last.is_some_and(|last| last.deed == Deed::Persist && last.acked_ms.is_some());
            if shown.is_none() && is_kept && writes.iter().filter(|write| write.is_of_value()).count() == 1 {
                self.fail(&key, "a value has expired although one region took its deadline away in time");
            }
            // A write that nobody acknowledged may have reached the archive from a replica that has since lost it, or its vnode.
            let is_acknowledged = |version| writes.iter().any(|write| write.version == Some(version) && write.acked_ms.is_some());
            let mut history = self.history.get(&key).into_iter().flatten().rev().map(|(at, number)| (*at, number.map(|it| (*at, it))));
            let archived = history.find(|(version, value)| *value == shown || is_acknowledged(*version)).and_then(|(_, value)| value);
            if archived != shown && (shown.is_some() || !writes.iter().any(Write::has_deadline)) {
                self.fail(&key, &format!("the archive ends with {archived:?}, and the regions with {shown:?}"));
            }
        }
    }

    pub(super) fn begin_history(&mut self, since_ms: WallMs) {
        (self.history, self.since_ms) = (BTreeMap::new(), since_ms);
    }

    /// Takes a harvest, and restores the moment after each write that the archive now covers.
    pub(super) fn add_history(&mut self, cells: &[Cell<'_>], cover: Cover) {
        for Cell { key, record, .. } in cells.iter().filter(|cell| cell.record.body != Body::Silent) {
            let known = self.history.entry(key.to_vec()).or_default().entry(record.version).or_default();
            *known = known.or(if let Body::Bytes(value) = record.body { Some(number_in(value)) } else { None });
        }
        // A write may be acknowledged because a newer one is there, whose clock is ahead.
        let margin_ms = LEAD_MS_MIN + 2 * self.skew_ms;
        while let Some((key, number)) = self.unarchived.front().cloned() {
            let Write { acked_ms: Some(acked_ms), version, .. } = self.writes[&key][number] else { unreachable!("it was acknowledged") };
            if acked_ms + margin_ms >= cover.until_ms {
                return;
            }
            self.unarchived.pop_front();
            let is_covered = acked_ms + margin_ms >= cover.from_ms.max(self.since_ms + margin_ms);
            let moment_ms = if is_covered { acked_ms + margin_ms } else { WallMs::MAX };
            let last = self.history.get(&key).into_iter().flatten().rfind(|(version, _)| version.begun_ms() <= moment_ms);
            let shown = last.and_then(|(version, number)| Some((*version, (*number)?)));
            // At a moment, only a delete that had begun by then may hide a value.
            if is_covered && acked_ms > self.since_ms + margin_ms && last.map(|(version, _)| *version) < version {
                self.fail(&key, &format!("the archive has {last:?} at {moment_ms} ms, after write {number} was acknowledged"));
            }
            self.judge(&key, shown, version, "the archive");
            self.moments += u64::from(is_covered);
        }
    }
}

/// A client that stays with one node of its region for a while.
pub(super) struct Client {
    pub network: Rc<Network>,
    pub shared: Rc<Shared>,
    pub ledger: Rc<RefCell<Ledger>>,
    pub prng: Prng,
    pub region: usize,
    pub name: &'static str,
    pub namespace: NamespaceId,
    /// Its highest level. A client at `each_quorum` stands still during a cut, so most do not use that.
    pub highest: Level,
}

impl Client {
    pub(super) async fn run(mut self) {
        let (io, shared) = (self.network.io.clone(), self.shared.clone());
        shared.at_work.update(|count| count + 1);
        while !shared.stop.get() {
            let address = *self.prng.pick(&self.network.sites[self.region].nodes.borrow()).expect("there are nodes");
            if let Some(Ok(mut node)) = io.within(Duration::from_secs(1), Quiet::open(io.clone(), address)).await {
                node.set_patience(self.network.pace.patience);
                while !shared.stop.get() && !self.prng.one_in(30) {
                    let step = shared.calendar.step(&io).await;
                    if io.within(2 * self.network.pace.patience, self.step(&mut node)).await.is_none_or(|stepped| stepped.is_err()) {
                        break;
                    }
                    drop(step);
                    shared.answered.update(|count| count + 1);
                    // Clients of all regions often write in the same millisecond.
                    let period_ms = any_of(&mut self.prng, &[10, 50, 100]);
                    io.sleep(Duration::from_millis(period_ms - io.wall_ms() % period_ms)).await;
                }
            }
            io.sleep(Duration::from_millis(20)).await;
        }
        shared.at_work.update(|count| count - 1);
    }

    /// The highest version that a quorum read in this region must show now.
    fn promised(&self, key: &[u8]) -> Option<Version> {
        let mut ledger = self.ledger.borrow_mut();
        let ways = self.network.resolved.borrow();
        let name = self.name;
        let has_arrived =
            |write: &Write, acked_ms| ways.get(&(name, write.region, self.region)).is_some_and(|ms| acked_ms + ledger.skew_ms < *ms);
        let own = ledger.promised(key, |write, _| write.region == self.region);
        let all = own.max(ledger.promised(key, |write, acked_ms| write.is_everywhere || has_arrived(write, acked_ms)));
        ledger.promised_reads += u64::from(all > own);
        all
    }

    async fn step(&mut self, node: &mut Quiet) -> Result<(), String> {
        let oldest = (self.ledger.borrow().count / WRITES_A_KEY) as u64;
        let is_read = self.prng.one_in(2);
        let number =
            (oldest + self.prng.below(KEYS)).saturating_sub(if is_read || self.prng.one_in(8) { self.prng.below(2 * KEYS) } else { 0 });
        let key = format!("key {number}").into_bytes();
        if is_read {
            return self.read(node, &key).await.map(drop);
        }
        let deed = match self.prng.below(8) {
            0..2 => Deed::Delete,
            2 if number.is_multiple_of(3) => Deed::Expire,
            3 | 4 if number.is_multiple_of(3) => Deed::Persist,
            _ => Deed::Put { has_ttl: number.is_multiple_of(3) && !self.prng.one_in(3) },
        };
        self.write(node, &key, deed).await
    }

    async fn read(&self, node: &mut Quiet, key: &[u8]) -> Result<Shown, String> {
        node.set_levels(LevelsAsked::both(Level::Quorum));
        let promised = self.promised(key);
        let shown = match node.ask(self.namespace, Command::Get { key }).await? {
            Ok(Answer::Value(found)) => Some((found.version, number_in(&found.value))),
            Ok(_) => None,
            Err(_) => return Ok(None),
        };
        self.ledger.borrow_mut().judge(key, shown, promised, &format!("region {}", self.region + 1));
        Ok(shown)
    }

    async fn write(&mut self, node: &mut Quiet, key: &[u8], deed: Deed) -> Result<(), String> {
        let level = any_of(&mut self.prng, &[Level::One, Level::One, Level::Quorum, Level::Quorum, self.highest, self.highest]);
        let is_put = matches!(deed, Deed::Put { .. });
        let seen = if level != Level::One && self.prng.one_in(2) { self.read(node, key).await?.map(|(version, _)| version) } else { None };
        let (least, mut write) = (seen.max(self.promised(key)).filter(|_| level != Level::One), WriteOptions::default());
        node.set_levels(LevelsAsked { read: Some(level.local()), write: Some(level) });
        // Only a put tells its version later.
        if !is_put || self.prng.one_in(2) {
            let stamp = Command::Stamp { keys: vec![key].into() };
            let Ok(Answer::Done(version)) = node.ask(self.namespace, stamp).await? else { return Ok(()) };
            write.version = Some(version);
        }
        let number = self.ledger.borrow_mut().add(key, deed, write.version, self.region);
        self.ledger.borrow_mut().count += 1;
        let value = value_of(number, if self.prng.one_in(300) { CHUNK_BYTES + 100 } else { self.prng.between(8, 600) as usize });
        let (ttl_ms, condition) = (self.prng.between(50, 1_500), Condition::Always);
        let command = match deed {
            Deed::Put { has_ttl } => Command::Put(Put { key, value: &value, ttl_ms: ttl_ms * u64::from(has_ttl), condition, write }),
            Deed::Delete => Command::Delete(Delete { key, condition, write }),
            Deed::Expire => Command::Expire { key, ttl_ms, write },
            Deed::Persist => Command::Persist { key, write },
        };
        let (answer, mut ledger) = (node.ask(self.namespace, command).await?, self.ledger.borrow_mut());
        let (Ok(Answer::Done(version)) | Err(ClientError::Unknown { version: Some(version) })) = answer else { return Ok(()) };
        ledger.learn_version(key, number, version);
        if Some(version) <= least {
            ledger.fail(key, &format!("write {number} is stamped below {least:?}, which its region had at a majority"));
        }
        // A write at ONE may be lost with one disk.
        if answer.is_ok() && level != Level::One {
            let write = &mut ledger.writes.get_mut(key).expect("just added")[number];
            (write.acked_ms, write.is_everywhere) = (Some(self.network.io.wall_ms()), level == Level::EACH_QUORUM);
            ledger.acknowledged += 1;
            ledger.unarchived.extend((self.region == 0 && (is_put || deed == Deed::Delete)).then(|| (key.to_vec(), number)));
        }
        Ok(())
    }
}
