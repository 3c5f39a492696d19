//! Scans of a simulated cluster. A page is a read of every key in its range: the checker hears of those that it lacks, too.

use crate::checks::checker::{Shown, Span};
use crate::checks::final_look::Quiet;
use crate::clients::workload::{Shared, key_name, reads_value};
use ringkv_base::prng::Prng;
use ringkv_base::record::{token_of, vnode_of};
use ringkv_base::time::{Mono, WallMs};
use ringkv_client::{Answer, ClientError};
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Level, LevelsAsked, Scan};
use std::rc::Rc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(1);

/// A client that scans one vnode after another, each at any node, until the run stops.
pub(crate) async fn keep_scanning(io: Io, nodes: Vec<SocketAddr>, shared: Rc<Shared>, vnodes: u32, mut prng: Prng) {
    shared.at_work.update(|count| count + 1);
    while !shared.stop.get() {
        let vnode = vnode_of(token_of(&key_name(prng.below(shared.keys.into()) as u32)), vnodes);
        let visit = async {
            let mut quiet = Quiet::open(io.clone(), *prng.pick(&nodes).expect("there are nodes")).await?;
            quiet.set_levels(LevelsAsked::both(if prng.one_in(5) { Level::All } else { Level::Quorum }));
            scan_vnode(&io, &mut quiet, &shared, (vnode, vnodes), prng.below(6) as u32).await
        };
        // Faults may refuse a page. The checker has heard of each wrong one.
        let _ = io.within(PATIENCE, visit).await;
        io.sleep(Duration::from_millis(prng.between(1, 80))).await;
    }
    shared.at_work.update(|count| count - 1);
}

/// Err: a page was not answered.
async fn scan_vnode(io: &Io, quiet: &mut Quiet, shared: &Shared, (vnode, vnodes): (u32, u32), limit: u32) -> Result<(), String> {
    let token = |key: &u32| token_of(&key_name(*key));
    let mut keys: Vec<u32> = (0..shared.keys).filter(|key| vnode_of(token(key), vnodes) == vnode).collect();
    keys.sort_by_key(token);
    let (mut keys, mut cursor) = (keys.into_iter().peekable(), Vec::new());
    loop {
        let (asked, asked_ms) = (io.now(), (shared.wall_ms)());
        let scan = Command::Scan(Scan { vnode, cursor: &cursor, limit, with_values: true });
        let answer = quiet.ask(shared.namespaces[0].get(), scan).await?.map_err(|error: ClientError| format!("a scan fails: {error}"))?;
        let Answer::Page(page) = answer else { panic!("a scan is answered with {answer:?}") };
        let (span, checker) = (Span { asked, asked_ms, answered_ms: (shared.latest_ms)() }, &mut *shared.checkers[0].borrow_mut());
        if limit > 0 && page.entries.len() > limit as usize {
            checker.failures.push(format!("a page has {} keys, and its limit is {limit}", page.entries.len()));
        }
        let mut entries = page.entries.iter().peekable();
        while let Some(key) = keys.next_if(|key| page.cursor.is_empty() || token(key) <= token_of(&page.cursor)) {
            match entries.next_if(|entry| entry.key == key_name(key)) {
                Some(entry) => reads_value(checker, key, Some((entry.version, entry.value.as_deref().unwrap_or_default())), span, io.now()),
                None => checker.read(key, Shown::Absent, span, io.now()),
            }
        }
        checker.failures.extend(entries.map(|entry| format!("a scan shows {} out of its order", entry.key.escape_ascii())));
        cursor = page.cursor;
        if cursor.is_empty() {
            return Ok(());
        }
    }
}

/// Scans all vnodes through a node at rest. No page may fail.
pub(crate) async fn scan_all(io: Io, address: SocketAddr, shared: &Shared, vnodes: u32) -> Result<(), String> {
    let mut quiet = Quiet::open(io.clone(), address).await?;
    for vnode in 0..vnodes {
        scan_vnode(&io, &mut quiet, shared, (vnode, vnodes), 0).await?;
    }
    Ok(())
}

/// The same with a get of each key.
pub(crate) async fn read_all(io: Io, address: SocketAddr, shared: &Shared) -> Result<(), String> {
    let mut quiet = Quiet::open(io.clone(), address).await?;
    for key in 0..shared.keys {
        let (asked, asked_ms): (Mono, WallMs) = (io.now(), (shared.wall_ms)());
        let answer = quiet.ask(shared.namespaces[0].get(), Command::Get { key: &key_name(key) }).await?;
        let value = match &answer {
            Ok(Answer::Absent) => None,
            Ok(Answer::Value(value)) => Some((value.version, &value.value[..])),
            other => return Err(format!("key {key}: the last look is answered with {other:?}")),
        };
        let span = Span { asked, asked_ms, answered_ms: (shared.latest_ms)() };
        reads_value(&mut shared.checkers[0].borrow_mut(), key, value, span, io.now());
    }
    Ok(())
}
