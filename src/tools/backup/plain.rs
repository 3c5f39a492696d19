//! Ordinary namespaces in a backup: each key with its value and deadline.
//!
//! Keys are found by a scan at a quorum, and each value is read at a quorum.

use super::calls::{Home, data, is_transient, run};
use super::file::{Row, Writer};
use super::{Job, Pace, TOGETHER_MAX, cannot_write, connect, say};
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_client::{Answer, Client, ClientConfig, ClientError, NamespaceInfo};
use ringkv_wire::command::{Command, Condition, ErrorCode, Level, Put, Scan, TTL_NEVER, WriteOptions};
use std::collections::BTreeSet;
use std::ops::Range;

/// Takes some keys, and a client of their namespace.
type ShowKeys<'a> = dyn FnMut(&mut Client, &[Vec<u8>]) -> Result<(), String> + 'a;

/// Why the user may not scan a namespace. A scan leaves out the keys that he may not see, but one `with_values` is refused instead.
pub(super) fn refusal(config: &ClientConfig, row: &NamespaceInfo, with_values: bool) -> Result<Option<String>, String> {
    let error = connect(config, &row.name)?.scan(0, b"", 1, with_values).err();
    Ok(error.filter(|error| matches!(error, ClientError::Failed { code: ErrorCode::Unauthorized, .. })).map(say))
}

/// Fails unless the user may read all keys.
pub(super) fn need_all_keys(config: &ClientConfig, row: &NamespaceInfo) -> Result<(), String> {
    refusal(config, row, true)?.map_or(Ok(()), |why| Err(format!("the keys of {} cannot be listed: {why}", row.name)))
}

/// Shows the keys of a namespace that is not strict, as far as the user may see them.
pub(super) fn each_key(config: &ClientConfig, row: &NamespaceInfo, show: &mut ShowKeys<'_>) -> Result<(), String> {
    walk(Namespace::open(config, row)?, show)
}

fn walk(mut namespace: Namespace, show: &mut ShowKeys<'_>) -> Result<(), String> {
    let (mut pace, mut next, vnodes) = (Pace::default(), 0, namespace.client.server().vnodes);
    while next < vnodes {
        let some = next..vnodes.min(next + pace.count as u32);
        next = some.end;
        let keys = namespace.keys(some.clone())?;
        pace.saw(some.len(), keys.iter().map(Vec::len).sum());
        show(&mut namespace.client, &keys)?;
    }
    Ok(())
}

/// It stops counting at `keys_max`.
pub(super) fn count_keys(config: &ClientConfig, row: &NamespaceInfo, keys_max: usize) -> Result<usize, String> {
    need_all_keys(config, row)?;
    let mut count = 0;
    let scanned = walk(Namespace { keys_max, ..Namespace::open(config, row)? }, &mut |_, keys| {
        count += keys.len();
        // An error ends the scan.
        if count >= keys_max { Err(String::new()) } else { Ok(()) }
    });
    if count >= keys_max { Ok(keys_max) } else { scanned.map(|()| count) }
}

pub(super) fn save(job: &mut Job<'_>, row: &NamespaceInfo, writer: &mut Writer<'_>) -> Result<(), String> {
    let (home, mut pace) = (Home::Namespace(row.name.clone()), Pace::default());
    each_key(job.config, row, &mut |client, mut keys| {
        while !keys.is_empty() {
            let some;
            (some, keys) = keys.split_at(pace.count.min(keys.len()));
            let gets: Vec<_> = some.iter().map(|key| Command::Get { key }).collect();
            let mut bytes = 0;
            for (key, outcome) in some.iter().zip(run(client, &gets, Ok)?) {
                match outcome {
                    Ok(Answer::Value(found)) => {
                        let deadline_ms = found.remaining.map_or(0, |left| (job.now_ms)().saturating_add(left.as_millis() as u64));
                        writer.key(Row { key, value: &found.value, deadline_ms }).map_err(cannot_write)?;
                        bytes += found.value.len();
                        job.tally.keys += 1;
                    }
                    Ok(_) => {}
                    Err(error) if is_transient(&error) => return Err(format!("{}: {}", home.name(key), say(error))),
                    Err(error) => job.leave_out(&home.name(key), say(error)),
                }
            }
            pace.saw(some.len(), bytes);
        }
        Ok(())
    })
}

pub(super) fn restore(job: &mut Job<'_>, client: &mut Client, home: &Home, rows: &[Row<'_>]) -> Result<(), String> {
    for some in rows.chunks(TOGETHER_MAX) {
        let now_ms = (job.now_ms)();
        let live: Vec<&Row<'_>> = some.iter().filter(|row| !row.has_expired(now_ms)).collect();
        job.tally.expired += (some.len() - live.len()) as u64;
        let puts = live.iter().map(|row| {
            let ttl_ms = if row.deadline_ms == 0 { TTL_NEVER } else { row.deadline_ms - now_ms };
            Command::Put(Put { key: row.key, value: row.value, ttl_ms, condition: Condition::Always, write: WriteOptions::default() })
        });
        for (row, outcome) in live.iter().zip(run(client, &puts.collect::<Vec<_>>(), data)?) {
            match outcome {
                Ok(_) => job.tally.keys += 1,
                Err(error) => job.fail_quorum_key(&home.name(row.key), say(error)),
            }
        }
    }
    Ok(())
}

/// A namespace that is read.
struct Namespace {
    name: String,
    /// The level of its scans.
    level: Level,
    /// The scan of a vnode ends once it has so many.
    keys_max: usize,
    client: Client,
}

impl Namespace {
    fn open(config: &ClientConfig, row: &NamespaceInfo) -> Result<Namespace, String> {
        let level = if config.levels.read == Some(Level::All) { Level::All } else { Level::Quorum };
        Ok(Namespace { name: row.name.clone(), level, keys_max: usize::MAX, client: connect(config, &row.name)? })
    }

    /// The keys of these vnodes, vnode by vnode. Their first pages are asked for at once: most vnodes of a small
    /// cluster are empty, and waiting for each would take longer than all else.
    fn keys(&mut self, vnodes: Range<u32>) -> Result<Vec<Vec<u8>>, String> {
        let (mut client, mut found) = (self.client.with_level(self.level), Vec::new());
        let mut pipeline = client.pipeline();
        vnodes.clone().for_each(|vnode| _ = pipeline.add(scan_of(vnode, b"")));
        let (pages, name) = (pipeline.run(), &self.name);
        let advice = if self.level == Level::All { "; `--level quorum` needs only a majority" } else { "" };
        for (vnode, page) in vnodes.zip(pages) {
            let mut keys = BTreeSet::new();
            scan(&mut client, (vnode, self.keys_max), page, &mut keys).map_err(|error| match error {
                error if is_transient(&error) => {
                    format!("vnode {vnode} of {name} has too few replicas that answer; the last error: {error}{advice}")
                }
                error => format!("vnode {vnode} of {name} cannot be listed: {}{advice}", say(error)),
            })?;
            found.extend(keys);
        }
        Ok(found)
    }
}

fn scan_of(vnode: u32, cursor: &[u8]) -> Command<'_> {
    Command::Scan(Scan { vnode, cursor, limit: SCAN_ENTRIES_MAX as u32, with_values: false })
}

/// Adds the keys of a vnode. `page` is the answer for its first page.
fn scan(
    client: &mut Client,
    (vnode, keys_max): (u32, usize),
    mut page: Result<Answer, ClientError>,
    keys: &mut BTreeSet<Vec<u8>>,
) -> Result<(), ClientError> {
    let mut cursor = Vec::new();
    loop {
        if let Err(ClientError::Failed { code: ErrorCode::Overloaded | ErrorCode::DeadlinePassed, .. } | ClientError::TimedOut) = page {
            page = client.command(scan_of(vnode, &cursor));
        }
        let Answer::Page(found) = page? else { return Err(ClientError::Protocol("an answer of another kind than asked")) };
        keys.extend(found.entries.into_iter().map(|entry| entry.key));
        cursor = found.cursor;
        if cursor.is_empty() || keys.len() >= keys_max {
            return Ok(());
        }
        page = client.command(scan_of(vnode, &cursor));
    }
}
