//! Finds the restored keys that the node has evicted again. Other keys may make room for a restore: that is what a cache does.
//!
//! The file may be a pipe, so the names of restored keys are kept in memory. They are looked up only if the node may have evicted any.

use super::calls::{Home, ask, data, run, says};
use super::file::Row;
use super::{Job, TOGETHER_MAX, rules, server};
use crate::import::facts::field;
use ringkv_base::limits::GOSSIP_CLOCK_MS_MAX;
use ringkv_client::{Client, Data};
use ringkv_command::migrate::piece::RESTORE_PREFIX;
use std::collections::{BTreeMap, BTreeSet};

/// The memory for names. Further keys are only counted.
const LISTED_BYTES_MAX: usize = 32 << 20;
const NAMED_MAX: u64 = 100;
/// Among this many names, each partition owns one.
const PROBES: u32 = 16 * 1024;
const ADVICE: &str = "raise maxmemory and restore again";

/// The keys that were restored into databases.
#[derive(Default)]
pub(super) struct Restored {
    /// Database, name and deadline.
    listed: Vec<(u8, Box<[u8]>, u64)>,
    bytes: usize,
    databases: BTreeSet<u8>,
    unlisted: u64,
    unlisted_expiring: u64,
}

impl Restored {
    pub(super) fn add(&mut self, home: &Home, row: &Row<'_>) {
        let Home::Database(number) = *home else { return };
        self.databases.insert(number);
        if self.bytes < LISTED_BYTES_MAX {
            self.bytes += size_of::<(u8, Box<[u8]>, u64)>() + row.key.len();
            self.listed.push((number, row.key.into(), row.deadline_ms));
        } else {
            self.unlisted += 1;
            self.unlisted_expiring += u64::from(row.deadline_ms != 0);
        }
    }
}

/// The text of INFO. It is empty if the user may not ask.
pub(super) struct Info(String);

impl Info {
    pub(super) fn ask(client: &mut Client) -> Result<Info, String> {
        let home = server::home(client)?;
        let text = if let Ok(Data::Bytes(text)) = ask(client, &home, &[b"info", b"memory", b"stats"])? { text } else { Vec::new() };
        Ok(Info(String::from_utf8_lossy(&text).into_owned()))
    }

    fn number(&self, name: &str) -> Option<u64> {
        field(&self.0, name)?.parse().ok()
    }

    fn has_policy(&self, start: &str) -> bool {
        field(&self.0, "maxmemory_policy").is_some_and(|policy| policy.starts_with(start))
    }

    fn never_evicts(&self) -> bool {
        self.number("maxmemory") == Some(0) || self.has_policy("noeviction")
    }

    fn has_evicted_since(&self, before: &Info) -> bool {
        let [now, then] = [self, before].map(|info| info.number("ringkv_evicted_keys_of_all_nodes"));
        now != then
    }

    /// The counter begins again with each new leader. So a database near its limit may have evicted keys, whatever that says.
    fn may_be_full(&self) -> bool {
        !self.never_evicts() && self.number("used_memory").zip(self.number("maxmemory")).is_none_or(|(used, limit)| used >= limit / 10 * 9)
    }
}

/// The last write can pass the limit, and keys go with the next one. So each partition gets a write that stores nothing.
fn make_room(client: &mut Client, number: u8) -> Result<(), String> {
    let (home, map) = (Home::Database(number), rules::map_of(client, number)?);
    let names = (0..PROBES).map(|at| format!("{RESTORE_PREFIX}{{{at}}}").into_bytes());
    let by_owner: BTreeMap<_, _> = names.map(|name| (map.as_ref().map(|map| map.owner(&name)), name)).collect();
    run(client, &Vec::from_iter(by_owner.values().map(|name| home.call(&[b"set", name, b"", b"xx"]))), data).map(drop)
}

/// Call it after the last key and the settings. `before` is from before the first key.
pub(super) fn check(job: &mut Job<'_>, client: &mut Client, before: &Info) -> Result<(), String> {
    let restored = std::mem::take(&mut job.restored);
    if restored.databases.is_empty() || Info::ask(client)?.never_evicts() && before.never_evicts() {
        return Ok(());
    }
    restored.databases.iter().try_for_each(|number| make_room(client, *number))?;
    let info = Info::ask(client)?;
    if !info.has_evicted_since(before) && !info.may_be_full() {
        return Ok(());
    }
    let spares_lasting = !info.has_policy("allkeys") && !before.has_policy("allkeys");
    let (mut missing, mut unchecked) = (0, if spares_lasting { restored.unlisted_expiring } else { restored.unlisted });
    for keys in restored.listed.chunks(TOGETHER_MAX) {
        // This changes nothing. Unlike EXISTS it counts as a write, so it sees evictions that are not durable yet.
        let calls: Vec<_> = keys.iter().map(|(number, key, _)| Home::Database(*number).call(&[b"renamenx", key, key])).collect();
        let outcomes = run(client, &calls, data)?;
        // The node's clock may be a little ahead.
        let expired = 1..=(job.now_ms)() + GOSSIP_CLOCK_MS_MAX;
        for ((number, key, deadline_ms), outcome) in keys.iter().zip(outcomes) {
            let is_missing = outcome.as_ref().is_err_and(|error| says(error, "ERR no such key"));
            unchecked += u64::from(outcome.is_err() && !is_missing);
            if is_missing && !expired.contains(deadline_ms) {
                missing += 1;
                if missing <= NAMED_MAX {
                    job.fail(&Home::Database(*number).name(key), format!("it was evicted or deleted meanwhile; {ADVICE}"));
                }
            }
        }
    }
    job.tally.keys -= missing;
    if missing > NAMED_MAX {
        (job.miss)(format!("{} more restored keys were evicted or deleted meanwhile", missing - NAMED_MAX));
    }
    if unchecked > 0 && info.has_evicted_since(before) {
        (job.miss)(format!("the node has evicted keys, and {unchecked} restored keys could not be checked; {ADVICE}"));
    }
    Ok(())
}
