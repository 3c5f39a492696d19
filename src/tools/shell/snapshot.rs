//! `ringkv snapshot`. For a whole cluster it has three steps:
//!
//! 1. Each node takes a snapshot under a temporary name. That has its quorum namespaces, and a copy of each of its replicas.
//! 2. The leaders of all groups take a cut, and replace their copies with it. A restored group begins with its newest copy.
//! 3. Each node gives its snapshot the real name.

use super::{Failure, connect_with, say};
use ringkv_client::{Answer, Client, ClientConfig, Data};
use ringkv_config::command::{SnapshotFlags, Target};
use ringkv_config::exit;
use ringkv_io::host;
use ringkv_runtime::node::{PARTIAL_SNAPSHOT, SNAPSHOT_NAMES, is_snapshot_name};
use ringkv_wire::command::Command;
use std::collections::BTreeSet;
use std::time::Duration;

const TRIES: u32 = 5;
const TRY_PAUSE: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// The temporary snapshot of a run that was killed is removed after this long.
const PARTIAL_MS_MAX: u64 = 3_600_000;
/// The form of the time that `--keep` adds to a name. Each 0 stands for a digit.
const STAMP: &str = "-0000-00-00-000000";

/// A connection to each node, with the node's id.
struct Nodes(Vec<(u64, Client)>);

fn connect(target: &Target, credential: &[u8]) -> Result<Client, Failure> {
    connect_with(
        target,
        credential,
        ClientConfig { request_timeout: ANSWER_MAX, follow_ring: false, single_connection: true, ..ClientConfig::default() },
    )
}

/// Sends words about snapshots, and returns the texts of the answer.
fn manage(node: &mut Client, words: &[&str]) -> Result<Vec<String>, Failure> {
    let words: Vec<&[u8]> = ["snapshots"].iter().chain(words).map(|word| word.as_bytes()).collect();
    let items = match node.command(Command::Catalog { words: words.into() }).and_then(Answer::to).map_err(say)? {
        Data::Array(items) => items,
        item => vec![item],
    };
    Ok(items
        .iter()
        .filter_map(|item| if let Data::Bytes(text) = item { Some(String::from_utf8_lossy(text).into_owned()) } else { None })
        .collect())
}

impl Nodes {
    fn connect(target: &Target, credential: &[u8]) -> Result<Nodes, Failure> {
        let server = connect(target, credential)?.server().clone();
        let mut nodes = Vec::new();
        for node in &server.nodes {
            // The user's address reaches the named node, also behind NAT.
            let other = Target { host: node.host.clone(), port: node.port, ..target.clone() };
            let client = connect(if node.id == server.node_id { target } else { &other }, credential);
            nodes.push((node.id, client.map_err(|why| format!("this needs all nodes, and node {} is missing: {why}", node.id))?));
        }
        Ok(Nodes(nodes))
    }

    /// Asks all nodes, also after one has failed.
    fn each<T>(&mut self, ask: impl Fn(&mut Client) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
        let answers: Vec<_> = self.0.iter_mut().map(|(id, node)| ask(node).map_err(|why| format!("node {id}: {why}"))).collect();
        answers.into_iter().collect()
    }

    fn remove(&mut self, name: &str) -> Result<(), Failure> {
        self.each(|node| manage(node, &["remove", name])).map(drop)
    }

    /// The snapshots of each node.
    fn names(&mut self) -> Result<Vec<Vec<String>>, Failure> {
        self.each(|node| manage(node, &[]))
    }

    /// Removes all but the last `keep` snapshots of a name, and adds a line to `text` for each.
    fn prune(&mut self, name: &str, keep: u16, text: &mut String) -> Result<(), Failure> {
        for old in outdated(&self.names()?, name, keep.into()) {
            self.remove(&old)?;
            *text += &format!("removed:{old}\n");
        }
        Ok(())
    }

    /// Steps 1 and 2.
    fn take(&mut self, target: &Target, credential: &[u8], partial: &str) -> Result<(), Failure> {
        self.each(|node| node.snapshot(partial).map_err(say))?;
        // Quorum data that changes its owners meanwhile could be missing from all snapshots.
        let mut client = connect(target, credential)?;
        if self.0.iter().any(|(_, node)| node.server().epoch != client.server().epoch) {
            return Err("vnodes have changed their owners meanwhile".to_owned());
        }
        let number = crate::backup::free_databases(&mut client)?.first().copied().unwrap_or(0);
        client.database(number).call("cut", &[&"snapshot", &partial]).map(drop).map_err(say)
    }
}

fn stamp(now_s: u64) -> String {
    format!("-{}-{:02}{:02}{:02}", &ringkv_tls::node::date(now_s as i64)[..10], now_s / 3600 % 24, now_s / 60 % 60, now_s % 60)
}

/// The snapshots of `--keep` that are older than the last `keep` which all nodes have.
fn outdated(of_nodes: &[Vec<String>], name: &str, keep: usize) -> Vec<String> {
    let is_stamp = |rest: &str| rest.replace(|sign: char| sign.is_ascii_digit(), "0") == STAMP;
    let all: BTreeSet<&String> = of_nodes.iter().flatten().filter(|other| other.strip_prefix(name).is_some_and(is_stamp)).collect();
    let oldest_kept = all.iter().rev().filter(|one| of_nodes.iter().all(|names| names.contains(one))).nth(keep - 1);
    all.iter().filter(|one| Some(*one) < oldest_kept).map(|one| (*one).clone()).collect()
}

fn is_abandoned(name: &str, now_ms: u64) -> bool {
    let began = || name.strip_prefix(PARTIAL_SNAPSHOT)?.strip_suffix("-of-ringkv")?.split('-').next()?.parse::<u64>().ok();
    began().is_some_and(|began_ms| now_ms.saturating_sub(began_ms) > PARTIAL_MS_MAX)
}

pub(super) fn run(
    target: &Target,
    credential: &[u8],
    name: &str,
    flags: SnapshotFlags,
    warn: &dyn Fn(&str),
    code: &mut i32,
) -> Result<String, Failure> {
    if flags == SnapshotFlags::default() {
        return connect(target, credential)?.snapshot(name).map_err(say);
    }
    let full = format!("{name}{}", flags.keep.map(|_| stamp(host::wall_ms() / 1000)).unwrap_or_default());
    if !is_snapshot_name(&full) {
        return Err(format!("{SNAPSHOT_NAMES}; --keep adds {} of them", STAMP.len()));
    }
    let mut nodes = Nodes::connect(target, credential)?;
    let known: BTreeSet<String> = nodes.names()?.into_iter().flatten().collect();
    match (flags.remove, known.contains(&full)) {
        (true, true) => return nodes.remove(name).map(|()| format!("removed:{name}")),
        (true, false) => return Err("no node has a snapshot of that name".to_owned()),
        (false, true) => return Err("there is a snapshot of that name; --remove removes it".to_owned()),
        (false, false) => known.iter().filter(|other| is_abandoned(other, host::wall_ms())).try_for_each(|other| nodes.remove(other))?,
    }
    let mut tries = 1..TRIES;
    let partial = loop {
        let partial = format!("{PARTIAL_SNAPSHOT}{}-{}-of-ringkv", host::wall_ms(), std::process::id());
        let Err(why) = nodes.take(target, credential, &partial) else { break partial };
        // What a node keeps is removed by a later run.
        let _ = nodes.remove(&partial);
        tries.next().ok_or_else(|| format!("no snapshot was taken: {why}"))?;
        warn(&format!("{why}; trying again"));
        host::sleep(TRY_PAUSE);
        nodes = Nodes::connect(target, credential).unwrap_or(nodes);
    };
    let folders = nodes.each(|node| manage(node, &["rename", &partial, &full]));
    let folders = folders.map_err(|why| format!("the snapshot is incomplete, so remove it with --remove: {why}"))?;
    let mut text = format!("snapshot:{full}\n");
    text.extend(nodes.0.iter().zip(folders).map(|((id, _), folder)| format!("node {id}:{}\n", folder.concat())));
    if let Some(keep) = flags.keep
        && let Err(why) = nodes.prune(name, keep, &mut text)
    {
        warn(&format!("{full} was taken, but older snapshots stay: {why}"));
        *code = exit::OLD_SNAPSHOTS_STAY;
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_snapshots_count_as_kept_and_other_names_stay() {
        let day = |number: u64| format!("daily{}", stamp(number * 86_400 + 3_723));
        assert_eq!(day(1), "daily-1970-01-02-010203");
        let both = [day(1), day(2), day(4), "daily".to_owned(), "daily-1".to_owned(), format!("daily-x{}", stamp(0))];
        let nodes = [both.to_vec(), [&both[..], &[day(0), day(3)]].concat()];
        assert_eq!(outdated(&nodes, "daily", 2), [day(0), day(1)]);
        assert!(outdated(&nodes, "daily", 4).is_empty());
        assert_eq!(
            ["partial-5-7-of-ringkv", "partial-5", "partial-9000000-7-of-ringkv"].map(|it| is_abandoned(it, 9_000_001)),
            [true, false, false]
        );
    }
}
