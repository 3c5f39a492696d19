//! A *probe* is a write with a number of its own, so the reader can tell which of them the feed has.
//!
//! No probe is there twice. An acknowledged one is there, and lies behind the one before it on its connection. Some probes are transactions
//! that raise several counters, which a mirror must always show equal.

use super::link::{Link, transaction};
use crate::stress::reply::Reply;
use crate::stress::writer::command;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Enough that most partitions have one.
const KEYS: u64 = 16;
const COUNTERS: usize = 3;
const PREFIX: &str = "probe-";

struct Acknowledged {
    number: u64,
    previous: Option<u64>,
}

#[derive(Default)]
pub(super) struct Probes {
    sent: Cell<u64>,
    /// Those up to this number may have been trimmed.
    excused: Cell<u64>,
    acknowledged: RefCell<Vec<Acknowledged>>,
    checked: Cell<usize>,
    found: RefCell<BTreeMap<u64, Id>>,
}

impl Probes {
    /// Writes so many probes, each right after the reply to the last one.
    pub(super) async fn write(&self, link: &mut Link, count: u64) -> Result<(), String> {
        let mut previous = None;
        for _ in 0..count {
            self.sent.update(|sent| sent + 1);
            let number = self.sent.get();
            let set = format!("set probe{} {PREFIX}{number}", link.ports.below(KEYS));
            let raises = (0..COUNTERS).map(|at| format!("hincrby probed{at} n 1"));
            let commands = if link.ports.below(4) == 0 { transaction(raises.chain([set])) } else { vec![command(&set)] };
            if link.attempt(&commands).await?.is_none() {
                break;
            }
            self.acknowledged.borrow_mut().push(Acknowledged { number, previous: previous.replace(number) });
        }
        Ok(())
    }

    /// Reads the counters at one moment.
    pub(super) async fn count(link: &mut Link) -> Result<u64, String> {
        let reply = link.insist(&transaction((0..COUNTERS).map(|at| format!("hget probed{at} n")))).await?;
        match reply.items() {
            [first, others @ ..] if others.iter().any(|other| other != first) => Err(format!("a reader sees half of a change: {reply:?}")),
            [Reply::Bytes(count), ..] => String::from_utf8_lossy(count).parse().map_err(|_| format!("the counters are {reply:?}")),
            _ => Ok(0),
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.borrow().len()
    }

    pub(super) fn excuse_all_sent(&self) {
        self.excused.set(self.sent.get());
    }

    pub(super) fn find_in(&self, page: &Page) -> Result<(), String> {
        let number_of = |word: &[u8]| std::str::from_utf8(word.strip_prefix(PREFIX.as_bytes())?).ok()?.parse().ok();
        for (id, change) in page.changes() {
            let counters = change.effects().filter(|effect| effect.keys().any(|(key, _)| key.starts_with(b"probed"))).count();
            let numbers: Vec<u64> = change.effects().flat_map(|effect| effect.words()).filter_map(number_of).collect();
            match (&numbers[..], counters) {
                ([], 0) => {}
                ([number], 0 | COUNTERS) => {
                    if let Some(first) = self.found.borrow_mut().insert(*number, id) {
                        return Err(format!("the feed has a write twice: probe {number} at {first} and at {id}"));
                    }
                }
                _ => return Err(format!("change {id} is not one transaction: it has {counters} counters and the probes {numbers:?}")),
            }
        }
        Ok(())
    }

    /// The first `count` acknowledged probes must lie at or below `last`. The reader has come that far.
    pub(super) fn check(&self, count: usize, last: Id) -> Result<(), String> {
        let found = self.found.borrow();
        for Acknowledged { number, previous } in &self.acknowledged.borrow()[self.checked.replace(count)..count] {
            match (found.get(number), previous.and_then(|previous| found.get(&previous))) {
                (None, _) if *number > self.excused.get() => return Err(format!("the feed lacks an acknowledged write: probe {number}")),
                (Some(id), _) if *id > last => {
                    return Err(format!("probe {number} at {id} was acknowledged, and the feed ended at {last}"));
                }
                (Some(id), Some(before)) if id < before => return Err(format!("a connection's writes are reversed: {before} and {id}")),
                _ => {}
            }
        }
        Ok(())
    }
}
