//! Changes of the table of namespaces, and the `catalog` command, which is about conflict policies and merge functions. Core 0 does both.

use super::operations::{Catalog, CatalogRow};
use super::own::OwnRequest;
use super::shard::Shard;
use super::strict::opening::await_open;
use super::{cells, emptying, max_size};
use ringkv_base::drill;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::time::Mono;
use ringkv_conflict::policy::Policy;
use ringkv_quorum::merging::failure::Failure;
use ringkv_quorum::metadata::namespace_changes::TableChange;
use ringkv_redis::first_choice;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::namespaces::{NamespaceError, NamespaceTable, PortChoice};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::call::{TTL_COVERS_ALL, encode_called, items};
use ringkv_wire::command::{Call, Command, Compression, Durability, ErrorCode, Level, LevelsAsked, NamespaceSpec, Request};
use ringkv_wire::resp::Answer;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// How often a core or node that could not be asked is asked again, and a node for how long.
const AGAIN: Duration = Duration::from_millis(10);
const PROBE_MAX: Duration = Duration::from_secs(2);
/// The token whose lock orders the choices for the port. Token 0 has the lock of the table.
const PORT_LOCK: u64 = 1;
const UNKNOWN_WORDS: &str = "the catalog does not know these words";

fn parsed<T: FromStr<Err: ToString>>(word: &[u8]) -> Result<T, Failure> {
    String::from_utf8_lossy(word).parse().map_err(|why: T::Err| Failure::new(ErrorCode::BadRequest, why.to_string()))
}

/// An empty word says nothing.
fn optional<T: FromStr<Err: ToString>>(word: &[u8]) -> Result<Option<T>, Failure> {
    (!word.is_empty()).then(|| parsed(word)).transpose()
}

/// Stores a changed table, then tells all cores and nodes.
pub(super) async fn change_catalog(shard: &Rc<Shard>, deadline: Mono, change: TableChange<'_>) -> Result<(), Failure> {
    if let Some(cluster) = &shard.cluster {
        let deciders = cluster.namespace_deciders(deadline).await?;
        let before = shard.common.namespaces();
        let after = change(&before).map_err(NamespaceError::sentence)?;
        if after.has_strict() && !before.has_strict() {
            probe_partitions(shard, deadline).await?;
        }
        // Whoever moves vnodes has to know how many replicas a namespace has before there is a key of it.
        for new in after.rows().iter().filter(|row| row.id > before.last_id()) {
            cluster.decide_factor(new.replicas.into(), deadline).await?;
        }
        cluster.decide_namespaces(&deciders, change, deadline).await?;
    } else {
        let _guard = shard.common.locks.lock(0).await;
        let table = change(&shard.common.namespaces()).map_err(NamespaceError::sentence)?;
        shard.common.store_namespaces(&table, shard.common.engine.stamp(shard.now_ms())).await?;
        shard.publish_namespaces(Arc::new(table));
    }
    await_cores(shard).await;
    if let Some(cluster) = &shard.cluster {
        cluster.spread_namespaces().await;
    }
    Ok(())
}

/// Waits until all cores use the table of core 0. Mail is read in order: a core that answers a ping knows the table.
pub(super) async fn await_cores(shard: &Rc<Shard>) {
    let ping = Request { deadline_ms: 0, namespace: 0, levels: LevelsAsked::default(), command: Command::Ping };
    while let Err((ErrorCode::Overloaded, _)) = shard.ask_all(&Ticket { origin: Origin::Nobody, id: 0 }, &ping).wait().await {
        shard.common.io.sleep(AGAIN).await;
    }
}

/// The groups of strict namespaces are founded only when all nodes answer.
async fn probe_partitions(shard: &Shard, deadline: Mono) -> Result<(), Failure> {
    let Some(cluster) = &shard.cluster else { return Ok(()) };
    for node in cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me) {
        let until = deadline.min(shard.common.io.now().plus(PROBE_MAX));
        while cluster.errand(node, 0, Errand::Probe, deadline).await.is_err() {
            if shard.common.io.now() >= until {
                return Err(format!("node {node} is down; the first strict namespace needs all nodes").into());
            }
            shard.common.io.sleep(AGAIN).await;
        }
    }
    Ok(())
}

pub(super) async fn answer_catalog(shard: &Rc<Shard>, ticket: &Ticket, words: &[&[u8]], deadline: Mono) {
    if cells::core_for(shard, words).is_some() {
        return Box::pin(cells::answer(shard, ticket, words, deadline)).await.unwrap_or_else(|failure| failure.tell(&shard.common, ticket));
    }
    let (mut out, mut frames) = (Vec::new(), Vec::new());
    match catalog(shard, words, deadline, &mut Answer { out: &mut out, is_resp3: true }).await {
        Ok(()) => {
            encode_called(&mut frames, ticket.id, &items(if out.is_empty() { b"+OK\r\n" } else { &out }).expect("written here"));
            shard.common.answer_frame(ticket, frames, true);
        }
        Err(failure) => failure.tell(&shard.common, ticket),
    }
}

async fn catalog(shard: &Rc<Shard>, words: &[&[u8]], deadline: Mono, out: &mut Answer<'_>) -> Result<(), Failure> {
    let (table, name) = (shard.common.namespaces(), &*String::from_utf8_lossy(words.get(1).copied().unwrap_or_default()));
    match CatalogRow::of(words).ok_or_else(|| Failure::new(ErrorCode::BadRequest, UNKNOWN_WORDS))?.operation {
        Catalog::Routing | Catalog::Cells => unreachable!("these were answered before"),
        Catalog::Policies => {
            let rows: Vec<_> = table.rows_by_age().into_iter().filter(|row| row.policy != Policy::Newest).collect();
            out.array(rows.len());
            for row in rows {
                out.array(3);
                out.bulk(row.name.as_bytes());
                out.bulk(row.policy.to_string().as_bytes());
                out.int(row.database.map_or(-1, i64::from));
            }
        }
        Catalog::Port => match table.port_choice() {
            Some(choice) => out.bulk(choice.as_word().as_bytes()),
            None => out.null(),
        },
        Catalog::ChoosePort => {
            choose_for_port(shard, PortChoice::of_word(words[1]).ok_or(NamespaceError::BadName.sentence())?, deadline).await?
        }
        Catalog::Functions => {
            out.map(table.functions().len());
            table.functions().iter().flat_map(|(name, text)| [name.as_bytes(), text]).for_each(|bytes| out.bulk(bytes));
        }
        Catalog::Create => create(shard, name, &words[2..], deadline).await?,
        Catalog::TtlCoversAll => {
            let rows = Vec::from_iter(table.rows().iter().filter(|row| table.ttl_covers_all(row.id)));
            out.array(rows.len());
            rows.iter().for_each(|row| out.bulk(row.name.as_bytes()));
        }
        Catalog::MaxSize => {
            change_catalog(shard, deadline, &max_size::change(shard, name, parsed(words[2])?)?).await?;
        }
        Catalog::MaxSizes => max_size::list(&table, out),
        Catalog::Snapshots => Box::pin(super::snapshots::manage(shard, &words[1..], out)).await?,
        Catalog::Compare => Box::pin(super::compare::answer(shard, &words[1..], out)).await?,
        Catalog::Remove => change_catalog(shard, deadline, &|table| table.without(name)).await?,
        Catalog::Empty => Box::pin(emptying::empty(shard, name, deadline)).await?,
        Catalog::Database => {
            let database = free_database(shard, words[2]).await?;
            change_catalog(shard, deadline, &|table| table.with_database(name, database)).await?;
        }
        Catalog::Function => {
            let change = |table: &NamespaceTable| table.with_function(name, words.get(2).copied());
            change(&table).map_err(NamespaceError::sentence)?;
            words.get(2).map_or(Ok(()), |text| ringkv_script::merge::check(text))?;
            change_catalog(shard, deadline, &change).await?;
        }
        Catalog::Drill => {
            let word = words[0];
            let cluster = shard.cluster.as_ref().filter(|_| drill::set_cut_off(word == b"cut"));
            let cluster = cluster.ok_or("only a node in a cluster of `ringkv local` can be cut off")?;
            for node in cluster.topology().nodes().iter().map(|node| node.spec.id) {
                if word == b"cut" { cluster.links.cut(node) } else { cluster.links.redial(node) }
            }
        }
    }
    Ok(())
}

async fn create(shard: &Rc<Shard>, name: &str, terms: &[&[u8]], deadline: Mono) -> Result<(), Failure> {
    let shorter = terms.strip_suffix(&[TTL_COVERS_ALL.as_bytes()]);
    let [policy, database, ttl_ms, durability @ (b"sync" | b"interval"), compression @ (b"none" | b"lz4"), levels, replicas] =
        *shorter.unwrap_or(terms)
    else {
        return Err(Failure::new(ErrorCode::BadRequest, UNKNOWN_WORDS));
    };
    let (policy, database): (Policy, _) = (parsed(policy)?, free_database(shard, database).await?);
    let usual = if matches!(policy, Policy::Newest | Policy::Strict) { LevelsAsked::default() } else { LevelsAsked::both(Level::One) };
    let spec = NamespaceSpec {
        name,
        default_ttl_ms: parsed(ttl_ms)?,
        durability: if durability == b"sync" { Durability::Sync } else { Durability::Interval },
        compression: if compression == b"lz4" { Compression::Lz4 } else { Compression::None },
        levels: optional(levels)?.unwrap_or(usual),
        replicas: stored_replicas(shard, &policy, parsed(replicas)?),
    };
    let covers_all = policy == Policy::Strict && shorter.is_some();
    if policy == Policy::Strict {
        keep_port_on_database(shard, deadline).await?;
    }
    let change =
        |table: &NamespaceTable| table.with_policy(&spec, policy.clone())?.with_ttl_covering(covers_all).with_database(name, database);
    change_catalog(shard, deadline, &change).await?;
    if policy == Policy::Strict {
        // So the next request finds a leader, and the loss of a node does no harm.
        await_open(shard, Mono(deadline.0.saturating_sub(PROBE_MAX.as_nanos() as u64))).await;
    }
    Ok(())
}

/// Stores what the port for Redis Cluster clients shows, unless that is stored already.
async fn choose_for_port(shard: &Rc<Shard>, choice: PortChoice, deadline: Mono) -> Result<(), Failure> {
    // Clients that connect together all ask. One decision serves them.
    let _guard = shard.common.locks.lock(PORT_LOCK).await;
    if shard.common.namespaces().port_choice().is_none() {
        change_catalog(shard, deadline, &|table| table.with_port_choice(choice.clone())).await?;
    }
    Ok(())
}

/// An earlier release may have shown database 0 on that port without storing it. The first strict namespace must not hide those keys.
async fn keep_port_on_database(shard: &Rc<Shard>, deadline: Mono) -> Result<(), Failure> {
    let has_port = shard.common.node.redis().slots.listen.is_some();
    if !has_port || first_choice(&shard.redis) != Some(PortChoice::FirstDatabase) || keys_of(shard, 0).await? == 0 {
        return Ok(());
    }
    choose_for_port(shard, PortChoice::FirstDatabase, deadline).await
}

/// A strict namespace follows the size of the groups, so its row has no number of its own.
fn stored_replicas(shard: &Shard, policy: &Policy, asked: u8) -> u8 {
    if *policy == Policy::Strict && usize::from(asked) == shard.group_size() { RF_DEFAULT as u8 } else { asked }
}

/// The number of a database that has no keys: a namespace would hide them.
async fn free_database(shard: &Rc<Shard>, word: &[u8]) -> Result<Option<u8>, Failure> {
    let Some(number) = optional::<u8>(word)? else { return Ok(None) };
    if !shard.common.node.redis().is_merging(number) && keys_of(shard, number).await? > 0 {
        return Err(format!("database {number} has keys; empty it, or name another").into());
    }
    Ok(Some(number))
}

async fn keys_of(shard: &Rc<Shard>, database: u8) -> Result<i64, Failure> {
    let command = Command::Call(Call { database: database.into(), words: vec![&b"dbsize"[..]].into() });
    OwnRequest::begin(shard, &Request { deadline_ms: 0, namespace: 0, levels: LevelsAsked::default(), command }).number().await
}
