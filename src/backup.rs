//! `ringkv backup` and `ringkv restore`: all keys of all namespaces and databases through the native client, from one cluster into a file
//! and from there into any other, while both serve. A cluster may have more or fewer nodes than the one before, and later programs read
//! older files.
//!
//! A backup has every write that was acknowledged before it began, and some of those that came meanwhile. It finds keys by scanning each
//! vnode on all nodes, because a single replica may lack a key, and it reads each value at a quorum, because a single replica may still
//! hold a deleted one.

mod databases;
pub mod file;
mod merging;

use crate::client::PolicyInfo;
use crate::client::{Answer, Client, ClientConfig, ClientError, NamespaceInfo, NamespaceOptions};
use crate::limits::SCAN_ENTRIES_MAX;
use crate::wire::command::{Command, Condition, ErrorCode, Put, Scan, TTL_NEVER, WriteOptions};
use crate::wire::command::{Level, LevelsAsked};
use databases::Home;
use file::{Opened, Record, Row, Writer};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::ops::Range;
use std::time::Duration;

/// Values that are read or written together hold about so much.
const TOGETHER_BYTES: usize = 8 * 1024 * 1024;
/// Requests that are under way together.
const TOGETHER_MAX: usize = 512;
/// Of the first ones, while the size of values is not known.
const TOGETHER_FIRST: usize = 4;

/// How a backup or its return went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub namespaces: u64,
    /// Of Redis clients.
    pub databases: u64,
    pub keys: u64,
    /// Of the file.
    pub bytes: u64,
    /// Keys of the file whose deadline was over.
    pub expired: u64,
}

fn cannot_write(error: std::io::Error) -> String {
    format!("the backup cannot be written: {error}")
}

/// Writes all keys to `out`. `config` leads to any node; its namespace does not matter. `now_ms` is the wall clock. `leave_out` is told, in
/// a sentence each, of what Redis clients have stored and a backup cannot hold.
///
/// Errors: a sentence. What was written then has no end, and `restore` refuses it.
pub fn save(
    config: &ClientConfig,
    now_ms: &dyn Fn() -> u64,
    out: &mut dyn Write,
    leave_out: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    let mut client = connect(config, "default")?;
    let swaps = databases::swaps(&mut client)?;
    let (namespaces, policies) = (client.namespaces().map_err(say)?, client.policies().map_err(say)?);
    let databases = databases::in_use(&mut client, leave_out)?;
    let writer = if policies.is_empty() { Writer::begin(out, !databases.is_empty()) } else { Writer::begin_with_policies(out) };
    let (mut writer, mut later_pieces) = (writer.map_err(cannot_write)?, 0);
    for row in &namespaces {
        let policy = policies.iter().find(|policy| policy.namespace == row.name);
        policy.map_or(Ok(()), |policy| merging::save_policy(&mut client, policy, &mut writer))?;
        writer.namespace(row).map_err(cannot_write)?;
        if policy.is_some_and(PolicyInfo::is_strict) {
            databases::save(&mut connect(config, &row.name)?, Home::Strict, &mut writer, leave_out)?;
            continue;
        }
        let mut namespace = Namespace::open(config, row)?;
        let (mut vnodes, mut pace, mut next) = (Pace::default(), Pace::default(), 0);
        while next < client.server().vnodes {
            let some = next..client.server().vnodes.min(next + vnodes.count as u32);
            next = some.end;
            let keys = namespace.keys(some.clone())?;
            vnodes.saw(some.len(), keys.iter().map(Vec::len).sum());
            if policy.is_some() {
                later_pieces += merging::save(&mut namespace.client, &keys, &mut writer)?;
                continue;
            }
            let mut left = &keys[..];
            while !left.is_empty() {
                let (some, others) = left.split_at(pace.count.min(left.len()));
                left = others;
                let mut bytes = 0;
                for (key, found) in some.iter().zip(namespace.values(some)?) {
                    let Some(found) = found else { continue };
                    let deadline_ms = found.remaining.map_or(0, |left| now_ms().saturating_add(left.as_millis() as u64));
                    writer.key(Row { key, value: &found.value, deadline_ms }).map_err(cannot_write)?;
                    bytes += found.value.len();
                }
                pace.saw(some.len(), bytes);
            }
        }
    }
    for &number in &databases {
        writer.database(number).map_err(cannot_write)?;
        databases::save(&mut client, Home::Database(number), &mut writer, leave_out)?;
    }
    if !databases.is_empty() && databases::swaps(&mut client)? != swaps {
        return Err("SWAPDB has swapped databases meanwhile, so one may be missing and another there twice: begin again".to_owned());
    }
    let (keys, bytes) = writer.end().map_err(cannot_write)?;
    Ok(Tally { namespaces: namespaces.len() as u64, databases: databases.len() as u64, keys: keys - later_pieces, bytes, expired: 0 })
}

/// Puts all keys of a backup. Namespaces that are not there are made as they were. Keys that the backup does not have stay.
///
/// Errors: a sentence. What was put until then stays, and the whole can be done again.
pub fn restore(config: &ClientConfig, now_ms: &dyn Fn() -> u64, from: &mut dyn Read) -> Result<Tally, String> {
    let (mut file, mut tally, mut client, mut database) = (Opened::new(from)?, Tally::default(), None, None);
    let (mut policy, mut rows_read) = (None::<(PolicyInfo, Vec<u8>)>, 0);
    loop {
        match file.read()? {
            Record::Policy { policy: next, lua } => policy = Some((next, lua)),
            Record::Namespace { name, options } => {
                policy.take_if(|(policy, _)| policy.namespace != name);
                make_namespace(config, &name, options, policy.as_ref())?;
                tally.namespaces += 1;
                let is_strict = policy.as_ref().is_some_and(|(policy, _)| policy.is_strict());
                (client, database) = (Some(connect(config, &name)?), is_strict.then_some(Home::Strict));
            }
            Record::Database { number } => {
                tally.databases += 1;
                (client, database) = (Some(connect(config, "default")?), Some(Home::Database(number)));
            }
            Record::Keys(keys) => {
                let client = client.as_mut().ok_or("the backup is damaged: keys of no namespace")?;
                let rows = keys.rows().map_err(|why| format!("the backup is damaged: {}", why.0))?;
                rows_read += rows.len() as u64;
                if policy.is_some() && database.is_none() {
                    let (keys, expired) = merging::restore(client, &rows)?;
                    (tally.keys, tally.expired) = (tally.keys + keys, tally.expired + expired);
                    continue;
                }
                let now = now_ms();
                let (live, dead): (Vec<Row>, Vec<Row>) = rows.iter().partition(|row| row.deadline_ms == 0 || row.deadline_ms > now);
                tally.keys += live.len() as u64;
                tally.expired += dead.len() as u64;
                match database {
                    Some(home) => databases::restore(client, home, &live)?,
                    None => live.chunks(TOGETHER_MAX).try_for_each(|some| put(client, some, now))?,
                }
            }
            Record::End { keys } if keys == rows_read => return Ok(tally),
            Record::End { .. } => return Err("the backup is damaged: keys are missing".to_owned()),
        }
    }
}

fn connect(config: &ClientConfig, namespace: &str) -> Result<Client, String> {
    let levels = config.levels.or(LevelsAsked::both(Level::Quorum));
    Client::connect(ClientConfig { namespace: namespace.to_owned(), levels, ..config.clone() }).map_err(say)
}

fn say(error: ClientError) -> String {
    error.to_string()
}

fn put(client: &mut Client, rows: &[Row<'_>], now_ms: u64) -> Result<(), String> {
    let mut pipeline = client.pipeline();
    for row in rows {
        let ttl_ms = if row.deadline_ms == 0 { TTL_NEVER } else { row.deadline_ms - now_ms };
        let (condition, write) = (Condition::Always, WriteOptions::default());
        pipeline.add(Command::Put(Put { key: row.key, value: row.value, ttl_ms, condition, write }));
    }
    let outcomes = pipeline.run();
    for (row, outcome) in rows.iter().zip(outcomes) {
        if let Err(error) = outcome {
            // A second put of the same value does no harm, whatever became of the first.
            let ttl = if row.deadline_ms == 0 { Duration::MAX } else { Duration::from_millis(row.deadline_ms - now_ms) };
            let options = crate::client::PutOptions { ttl: Some(ttl), ..Default::default() };
            client.put_with(row.key, row.value, options).map_err(|again| format!("{}: {again}, after {error}", row.key.escape_ascii()))?;
        }
    }
    Ok(())
}

/// Only the first node of a cluster makes namespaces, so all are asked.
fn make_namespace(
    config: &ClientConfig,
    name: &str,
    options: NamespaceOptions,
    policy: Option<&(PolicyInfo, Vec<u8>)>,
) -> Result<(), String> {
    let mut client = connect(config, "default")?;
    if client.namespaces().map_err(say)?.iter().any(|row| row.name == name) {
        let policies = client.policies().map_err(say)?;
        let has = policies.iter().find(|found| found.namespace == name).map_or("newest", |found| &found.policy);
        let needs = policy.map_or(has, |(policy, _)| &policy.policy);
        return if has == needs { Ok(()) } else { Err(format!("the namespace {name} has the policy {has}, and its backup {needs}")) };
    }
    let make = |node: &mut Client| match policy {
        Some(policy) => merging::make(node, policy, options),
        None => node.namespace_create_with(name, options).map(drop),
    };
    let Err(refused) = make(&mut client) else { return Ok(()) };
    let made = nodes(config, &client, "default").any(|mut node| make(&mut node).is_ok());
    if made { Ok(()) } else { Err(format!("the namespace {name} cannot be made: {refused}")) }
}

/// A client of each node that answers, over one connection, so that it alone is asked.
fn nodes<'a>(config: &'a ClientConfig, client: &Client, namespace: &'a str) -> impl Iterator<Item = Client> + use<'a> {
    let addresses: Vec<String> = client.server().nodes.iter().map(|node| format!("{}:{}", node.host, node.port)).collect();
    addresses.into_iter().filter_map(move |address| {
        let alone = ClientConfig { single_connection: true, follow_ring: false, retries: 0, ..config.clone().with_address(&address) };
        connect(&alone, namespace).ok()
    })
}

/// A namespace that is read.
struct Namespace {
    name: String,
    /// Of a majority, where each key has so many replicas.
    majority: usize,
    client: Client,
    /// Those that answer, each by itself.
    nodes: Vec<Client>,
}

impl Namespace {
    fn open(config: &ClientConfig, row: &NamespaceInfo) -> Result<Namespace, String> {
        let client = connect(config, &row.name)?;
        let all = client.server().nodes.len().max(1);
        let nodes: Vec<Client> = nodes(config, &client, &row.name).collect();
        // A node that is alone may know itself by an address that does not lead to it from here.
        let nodes = if all == 1 { vec![connect(config, &row.name)?] } else { nodes };
        Ok(Namespace { name: row.name.clone(), majority: usize::from(row.replicas).min(all) / 2 + 1, client, nodes })
    }

    /// The keys that any replica of these vnodes has, vnode by vnode. A node is asked for all of them at once: most vnodes of a small
    /// cluster are empty, and waiting for each would take longer than all else.
    fn keys(&mut self, vnodes: Range<u32>) -> Result<Vec<Vec<u8>>, String> {
        let mut found: Vec<(BTreeSet<Vec<u8>>, usize)> = vnodes.clone().map(|_| Default::default()).collect();
        let mut last = String::new();
        for node in &mut self.nodes {
            let mut pipeline = node.pipeline();
            vnodes.clone().for_each(|vnode| _ = pipeline.add(scan_of(vnode, b"")));
            let pages = pipeline.run();
            for ((vnode, page), (keys, answered)) in vnodes.clone().zip(pages).zip(&mut found) {
                match scan(node, vnode, page, keys) {
                    Ok(()) => *answered += 1,
                    Err(error) => last = error.to_string(),
                }
            }
        }
        if let Some((vnode, (_, answered))) = vnodes.zip(&found).find(|(_, (_, answered))| *answered < self.majority) {
            let (name, majority) = (&self.name, self.majority);
            return Err(format!(
                "vnode {vnode} of {name} needs {majority} replicas that answer, and has {answered}; the last error: {last}"
            ));
        }
        Ok(found.into_iter().flat_map(|(keys, _)| keys).collect())
    }

    /// What these keys have at a quorum.
    fn values(&mut self, keys: &[Vec<u8>]) -> Result<Vec<Option<crate::client::OwnedValue>>, String> {
        let mut pipeline = self.client.pipeline();
        keys.iter().for_each(|key| _ = pipeline.get(key));
        let outcomes = pipeline.run();
        let outcomes = keys.iter().zip(outcomes).map(|(key, outcome)| match outcome {
            Ok(Answer::Value(value)) => Ok(Some(value)),
            Ok(_) => Ok(None),
            Err(_) => self.client.get(key).map_err(|error| format!("{}: {error}", key.escape_ascii())),
        });
        outcomes.collect()
    }
}

fn scan_of(vnode: u32, cursor: &[u8]) -> Command<'_> {
    Command::Scan(Scan { vnode, cursor, limit: SCAN_ENTRIES_MAX as u32, with_values: false })
}

/// Adds the keys of a vnode that this node has, of which it was asked for the first page already.
fn scan(node: &mut Client, vnode: u32, mut page: Result<Answer, ClientError>, keys: &mut BTreeSet<Vec<u8>>) -> Result<(), ClientError> {
    let mut cursor = Vec::new();
    loop {
        if let Err(ClientError::Failed { code: ErrorCode::Overloaded | ErrorCode::DeadlinePassed, .. } | ClientError::TimedOut) = page {
            page = node.command(scan_of(vnode, &cursor));
        }
        let Answer::Page(found) = page? else { return Err(ClientError::Protocol("an answer of another kind than asked")) };
        keys.extend(found.entries.into_iter().map(|entry| entry.key));
        cursor = found.cursor;
        if cursor.is_empty() {
            return Ok(());
        }
        page = node.command(scan_of(vnode, &cursor));
    }
}

/// How many values are read, or vnodes scanned, together, so that they hold about `TOGETHER_BYTES` whatever their size.
struct Pace {
    count: usize,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { count: TOGETHER_FIRST }
    }
}

impl Pace {
    fn saw(&mut self, count: usize, bytes: usize) {
        let fitting = TOGETHER_BYTES / (bytes / count.max(1)).max(1);
        self.count = fitting.min(2 * self.count).clamp(1, TOGETHER_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_are_read_by_the_hundred_and_large_ones_alone() {
        let mut pace = Pace::default();
        (0..20).for_each(|_| pace.saw(pace.count, pace.count * 100));
        assert_eq!(pace.count, TOGETHER_MAX);
        pace.saw(512, 512 * 1024 * 1024);
        assert_eq!(pace.count, 8);
        pace.saw(8, 8 * 16 * 1024 * 1024);
        assert_eq!(pace.count, 1);
        pace.saw(1, 0);
        assert_eq!(pace.count, 2);
    }
}
