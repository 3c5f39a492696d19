//! `catalog cells`: what shippers, archivers, consumers and restores ask about a quorum namespace. `ringkv_regions::words` has the
//! requests, and `ringkv_quorum` the replicas' side.

use super::catalog::change_catalog;
use super::own::OwnRequest;
use super::shard::Shard;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{NamespaceId, Version, token_of};
use ringkv_base::time::Mono;
use ringkv_conflict::policy::Policy;
use ringkv_quorum::merging::failure::Failure;
use ringkv_quorum::regions::give;
use ringkv_quorum::regions::receive;
use ringkv_regions::cell::cells_of;
use ringkv_regions::ties::{Change, Occasion, SinkKind, Ties};
use ringkv_regions::wire::{Bytes, Wire};
use ringkv_regions::words::{Ask, Bundle, CELLS, Delivery, Description, Fate, NO_SINK, PIECE_BYTES, Seats};
use ringkv_runtime::namespaces::{Namespace, NamespaceError, NamespaceTable};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::call::{Item, encode_called};
use ringkv_wire::command::{Command, ErrorCode, LevelsAsked, Request};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// A node that has just started may have an old table, and its clock may be wrong. So it drops no silent sink before this pause.
const SILENCE_PAUSE: Duration = Duration::from_secs(3_600);
const ALONE: &str = "regions, archives and consumers of a namespace need a cluster; this node is in none";
const STRICT: &str = "a strict namespace is a database; the mirror, the archive and the feed of databases cover it";

/// The core that serves these words, if they are about cells. Core 0 changes the table, and refuses what is malformed.
pub(super) fn core_for(shard: &Shard, words: &[&[u8]]) -> Option<u16> {
    let [CELLS, core, piece, ..] = *words else { return None };
    let named = std::str::from_utf8(core).ok().and_then(|core| core.parse().ok()).filter(|core| *core < shard.common.node.cores);
    Some(if Ask::is_change(piece) { 0 } else { named.unwrap_or(shard.common.core()) })
}

pub(super) async fn answer(shard: &Rc<Shard>, ticket: &Ticket, words: &[&[u8]], deadline: Mono) -> Result<(), Failure> {
    let ask = Ask::decode(&words[2..].concat()).map_err(|why| Failure::new(ErrorCode::BadRequest, why.to_string()))?;
    let cluster = || shard.cluster.as_ref().ok_or(ALONE);
    let is_this_core = words[1].is_empty() || words[1] == shard.common.core().to_string().as_bytes();
    let bytes = match ask {
        Ask::Take { .. } | Ask::List { .. } if !is_this_core => return Err("this node has no such core".into()),
        Ask::Describe { name } => describe(shard, &name)?.encode(),
        Ask::Change { name, change } => {
            change_ties(shard, &name, &change, deadline).await?;
            describe(shard, &name)?.encode()
        }
        Ask::Take { take } => give::give_batch(cluster()?, take).await?.encode(),
        Ask::List { namespace, epoch, vnode, after } => give::give_page(cluster()?, (namespace, vnode), epoch, after).await?.encode(),
        Ask::Deliver { delivery } => deliver(shard, delivery, deadline).await?.encode(),
    };
    let (mut items, mut frames) = (vec![Item::Array(bytes.len().div_ceil(PIECE_BYTES) as _)], Vec::new());
    items.extend(bytes.chunks(PIECE_BYTES).map(Item::Bytes));
    encode_called(&mut frames, ticket.id, &items);
    // Nothing is lost with an answer that finds no room, because the next request gets the same cells.
    let _room = match ticket.origin {
        Origin::Connection(_) if frames.len() > CHUNK_BYTES => {
            shard.common.room_for(ticket, frames.len(), deadline).await.map_err(|(code, why)| Failure::new(code, why))?
        }
        _ => None,
    };
    shard.common.answer_frame(ticket, frames, true);
    Ok(())
}

fn row_of<'t>(table: &'t NamespaceTable, name: &str) -> Result<&'t Namespace, Failure> {
    match table.by_name(name) {
        None => Err(format!("{NO_SINK} there is no namespace of that name").into()),
        Some(row) if row.policy == Policy::Strict => Err(STRICT.into()),
        Some(row) => Ok(row),
    }
}

fn describe(shard: &Shard, name: &str) -> Result<Description, Failure> {
    let table = shard.common.namespaces();
    let row = row_of(&table, name)?;
    let map = Description {
        cluster: shard.common.node.node_id,
        namespace: row.id,
        policy: row.policy.to_string(),
        realm: row.realm(),
        now_ms: shard.now_ms(),
        ties: row.ties.as_deref().cloned().unwrap_or_default(),
        ..Description::default()
    };
    Ok(match &shard.cluster {
        Some(cluster) if !cluster.topology().is_founded() => return Err("this node has not joined its cluster yet".into()),
        Some(cluster) => give::describe(cluster, map),
        None => Description { vnodes: vec![Seats::default(); shard.common.node.vnodes as usize], ..map },
    })
}

async fn change_ties(shard: &Rc<Shard>, name: &str, change: &Change, deadline: Mono) -> Result<(), Failure> {
    if shard.cluster.is_none() && !matches!(change, Change::Load { .. } | Change::Drop { .. }) {
        return Err(ALONE.into());
    }
    row_of(&shard.common.namespaces(), name)?;
    let lineage = shard.cluster.as_ref().map_or(0, |cluster| cluster.ring.lineage());
    let random = shard.common.io.random_u64().max(1);
    let changed = |table: &NamespaceTable| {
        let occasion = Occasion { lineage, now_ms: shard.now_ms(), random };
        let row = table.by_name(name).filter(|row| row.policy != Policy::Strict).ok_or(NamespaceError::Missing)?;
        let (ties, is_anew) =
            row.ties.as_deref().cloned().unwrap_or_default().changed(change, occasion).map_err(NamespaceError::Refused)?;
        let replicas = shard.cluster.as_ref().map_or(row.replicas, |cluster| cluster.ring.copies(row));
        table.with_ties(name, ties, is_anew.then_some(replicas))
    };
    change_catalog(shard, deadline, &changed).await?;
    // See `Sink::since_ms`.
    let is_new =
        |ties: &Ties| matches!(change, Change::Enrol { key, .. } if ties.sinks.iter().any(|it| (it.key, it.since_ms) == (*key, 0)));
    if shard.common.namespaces().by_name(name).and_then(|row| row.ties.as_deref()).is_some_and(is_new) {
        change_catalog(shard, deadline, &changed).await?;
    }
    Ok(())
}

async fn deliver(shard: &Rc<Shard>, delivery: Delivery, deadline: Mono) -> Result<Vec<Fate>, Failure> {
    let table = shard.common.namespaces();
    let row = row_of(&table, &delivery.name)?;
    let is_known = row.ties.as_ref().is_some_and(|ties| match ties.sink(delivery.from).map(|sink| sink.kind) {
        Some(SinkKind::Region) => ties.own.id == delivery.to,
        kind => kind == Some(SinkKind::Loader),
    });
    match &shard.cluster {
        _ if !is_known => Err(format!("{NO_SINK} this cluster's namespace is not linked to the sender").into()),
        Some(cluster) => Ok(receive::deliver(cluster, row.id, delivery, deadline).await?),
        None => load_alone(shard, row.id, delivery).await,
    }
}

/// A restore into a node that is in no cluster. Each core stores its own cells.
async fn load_alone(shard: &Rc<Shard>, namespace: NamespaceId, mut delivery: Delivery) -> Result<Vec<Fate>, Failure> {
    let (common, bundles) = (&shard.common, std::mem::take(&mut delivery.bundles));
    let (mut others, mut own, mut count) = (BTreeMap::<u16, Vec<u8>>::new(), Vec::new(), 0);
    for bundle in &bundles {
        for cell in cells_of(&bundle.cells.0).map_err(|why| why.to_string())? {
            if bundle.is_offer || cell.element.is_some() != common.is_merging(namespace) {
                return Err("the cells are of a namespace with another conflict policy".into());
            }
            count += 1;
            match common.owner(token_of(cell.key)) {
                core if core != common.core() => cell.put(others.entry(core).or_default()),
                _ => own.push((common.key(namespace, cell.key), cell)),
            }
        }
    }
    let pass_on = |(core, cells): (u16, Vec<u8>)| {
        let delivery = Delivery { bundles: vec![Bundle { cells: Bytes(cells), ..Bundle::default() }], ..delivery.clone() };
        let (core, bytes) = (core.to_string(), Ask::Deliver { delivery }.encode());
        let words = Vec::from_iter([CELLS, core.as_bytes()].into_iter().chain(bytes.chunks(PIECE_BYTES))).into();
        OwnRequest::begin(
            shard,
            &Request { deadline_ms: 0, namespace: 0, levels: LevelsAsked::default(), command: Command::Catalog { words } },
        )
    };
    let asked = Vec::from_iter(others.into_iter().map(pass_on));
    if !own.is_empty() {
        let bytes = own.iter().map(|(_, cell)| cell.bytes()).sum();
        common.pace.join(bytes, common.io.now(), &common.engine).come().await;
        // A node that starts raises its floors before it has read its namespaces.
        if own.iter().any(|(key, _)| common.engine.marks(namespace, common.engine.vnode_of(*key)).floor > Version::ZERO) {
            return Err(format!("{NO_SINK} the node was restarted during the restore; begin it again").into());
        }
        let places = Vec::from_iter(own.iter().map(|(key, cell)| key.place(cell.kind(), cell.element.unwrap_or_default())));
        let copies = Vec::from_iter(places.iter().zip(&own).map(|(place, (_, cell))| (&place[..], cell.record)));
        common.engine.wait_durable(common.engine.store_copies(&copies)?).await?;
    }
    for asked in asked {
        asked.replies(|_| {}).await?;
    }
    Ok(vec![Fate::Held; count])
}

/// Rule S10: drops the archives and consumers that have been silent for a day. Core 0 runs it.
pub(crate) async fn keep_dropping_silent(shard: Rc<Shard>) {
    while !shard.common.is_ending() {
        shard.common.io.sleep(SILENCE_PAUSE).await;
        let (table, now_ms) = (shard.common.namespaces(), shard.now_ms());
        for (row, ties) in table.rows().iter().filter_map(|row| Some((row, row.ties.as_ref()?))) {
            if ties.silent(now_ms).next().is_some() {
                // A failure is tried again after the next pause.
                _ = change_ties(&shard, &row.name, &Change::DropSilent, shard.common.deadline(0)).await;
            }
        }
    }
}
