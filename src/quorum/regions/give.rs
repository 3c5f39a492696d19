//! What a core tells the tools that read a namespace: its shape, what it owes (S3, S5), and all that it holds.

use super::sinks::{BEHIND, with_cell};
use crate::cluster::Cluster;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::limits::REPAIR_PAGE_BYTES;
use ringkv_base::record::{Body, Kind, NamespaceId, Version};
use ringkv_base::time::WallMs;
use ringkv_engine::store::repair::{ListMax, TokenRange};
use ringkv_engine::{Cause, EngineError};
use ringkv_regions::accord::Told;
use ringkv_regions::backlog::ScanStep;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_regions::ties::{Sink, SinkKind};
use ringkv_regions::wire::Bytes;
use ringkv_regions::words::{BATCH_BYTES_MAX, Batch, Claim, Description, NodeShape, Page, Parcel, Progress, Seats, Spot, Take};
use ringkv_wire::peer::Head;

/// One batch looks at so many scans, and reads pages of so many. The others are of vnodes without new cells.
const SCANS_MAX: usize = 512;
const PAGES_MAX: usize = 8;
const LIST_BYTES: usize = 1 << 20;
/// What a scan's parcel without cells takes.
const PARCEL_BYTES: usize = 32;

/// Cells in the order of their places.
#[derive(Default)]
struct Listed {
    cells: Vec<u8>,
    /// The place of the last one that was looked at, unless the vnode has ended.
    stopped_at: Option<Vec<u8>>,
    newest_ms: WallMs,
}

/// Adds what only a cluster has.
pub fn describe(cluster: &Cluster, mut map: Description) -> Description {
    let (topology, namespace, sinks) = (cluster.topology(), map.namespace, &cluster.sinks);
    let seats = |vnode| {
        let replicas = topology.replicas(vnode, cluster.ring.rf(namespace));
        Seats { since: topology.epoch_of(vnode), owners: replicas.owners.to_vec(), pending: replicas.pending.unwrap_or_default().to_vec() }
    };
    let progress = |sink: &Sink| Progress {
        sink: sink.id,
        resolved_ms: sinks.resolved.borrow().get(&(namespace, sink.id)).map_or(0, Told::of_all),
        received_ms: sinks.accord.borrow().received_ms(namespace, sink.id),
    };
    map.cluster = hash64_seeded(&topology.cluster().to_le_bytes(), cluster.key.restores().into());
    (map.lineage, map.epoch, map.now_ms) = (cluster.ring.lineage(), topology.epoch(), cluster.now_ms());
    map.progress = map.ties.sinks.iter().map(progress).collect();
    map.nodes = topology.nodes().iter().map(|node| NodeShape { id: node.spec.id, cores: cluster.ring.cores_of(node.spec.id) }).collect();
    map.vnodes = (0..topology.vnodes()).map(seats).collect();
    map
}

/// Confirms a reader's earlier batches, and gives the next one.
///
/// # Errors
/// A sentence for the operator.
pub async fn give_batch(cluster: &Cluster, mut take: Take) -> Result<Batch, String> {
    let (sinks, namespace) = (&cluster.sinks, take.namespace);
    let kind = cluster.sinks.check_sink(namespace, take.sink)?;
    take.bytes_max = take.bytes_max.min(BATCH_BYTES_MAX);
    take.skipped.sort_unstable();
    if take.life != sinks.life {
        take.under_way.clear();
    } else if !take.claims.is_empty() {
        sinks.backlog.borrow_mut().confirm(namespace, take.sink, &take.claims);
        sinks.confirmed.raise();
    }
    sinks.resolved.borrow_mut().entry((namespace, take.sink)).or_default().add(take.part, take.resolved_ms);
    let fenced = take.fenced.iter().filter(|vnode| kind == SinkKind::Region && cluster.forget.leads((namespace, **vnode)));
    fenced.for_each(|vnode| sinks.accord.borrow_mut().note_refusal((namespace, *vnode)));
    let scanned = scan_pages(cluster, &take, kind).await;
    cluster.sinks.check_sink(namespace, take.sink)?;
    let (taken, epoch) = (sinks.backlog.borrow_mut().take(&take, cluster.now_ms()).ok_or(BEHIND)?, cluster.epoch());
    let has_more = taken.is_full || !scanned.is_empty();
    // A scan of a vnode that has left meanwhile may have read nothing, and its claim finds no lane.
    let mut parcels = [taken.parcels, scanned].concat();
    for parcel in parcels.iter_mut().filter(|parcel| kind == SinkKind::Region && parcel.claim.page == 0) {
        add_extended(cluster, namespace, &mut parcel.cells.0).await.map_err(|error| error.to_string())?;
    }
    parcels.iter_mut().for_each(|parcel| parcel.fence = cluster.engine.marks(namespace, parcel.claim.vnode).fence);
    cluster.engine.wait_durable(taken.seq).await.map_err(|error| error.to_string())?;
    Ok(Batch {
        life: sinks.life,
        epoch,
        cores: cluster.node.cores,
        time_ms: taken.time_ms,
        standings: taken.standings,
        parcels,
        notices: if kind == SinkKind::Region { sinks.accord.borrow_mut().notices(namespace, take.part, cluster.io.now()) } else { vec![] },
        scans: sinks.backlog.borrow().owed(namespace, take.sink).scans as u32,
        has_more,
    })
}

/// A new deadline carries the value that its writer has read, but it holds for the newest value. This adds that one, because it may
/// have expired in the other region.
async fn add_extended(cluster: &Cluster, namespace: NamespaceId, cells: &mut Vec<u8>) -> Result<(), EngineError> {
    let (mut more, now_ms) = (Vec::new(), cluster.now_ms());
    for cell in cells_of(cells).expect("encoded here").into_iter().filter(|cell| cell.record.expiry.version > cell.record.version) {
        let place = cluster.key(namespace, cell.key).place(cell.kind(), cell.element.unwrap_or_default());
        let held = cluster.engine.read_versions(&place, Cause::Repair).await?.cell;
        if held.is_some_and(|held| held.is_live(now_ms) && (cell.record.version..cell.record.expiry.version).contains(&held.version))
            && (held.map(|held| held.version) > Some(cell.record.version) || !matches!(cell.record.body, Body::Bytes(_)))
        {
            let found = cluster.engine.cells_at(&[place], 0, now_ms).await?.1;
            found.iter().for_each(|found| Cell { record: found.cell(), ..cell }.put(&mut more));
        }
    }
    cells.append(&mut more);
    Ok(())
}

/// The next page of some scans. They take half of a batch's bytes, beside those of the queues.
async fn scan_pages(cluster: &Cluster, take: &Take, kind: SinkKind) -> Vec<Parcel> {
    let steps = cluster.sinks.backlog.borrow_mut().scans(take, SCANS_MAX);
    let bytes_max = take.bytes_max as usize / 2;
    let page_bytes = bytes_max / steps.len().clamp(1, PAGES_MAX);
    let (mut parcels, mut pages, mut bytes) = (Vec::new(), 0, 0);
    for ScanStep { vnode, page, from, after } in steps {
        let mut listed = Listed::default();
        if cluster.engine.has_lost_in(take.namespace, vnode) {
            continue;
        }
        if cluster.engine.newest_version(take.namespace, vnode).is_some_and(|newest| newest >= from) {
            pages += 1;
            let after = after.as_ref().map(|after| &after.0[..]);
            // The lane stays as it is, and the next batch tries again.
            let Ok(found) = list_from(cluster, (take.namespace, vnode), (from, after), page_bytes, kind).await else { continue };
            listed = found;
        }
        bytes += PARCEL_BYTES + listed.cells.len();
        let claim = Claim { vnode, upto: 0, page, next: listed.stopped_at.map(Bytes), newest_ms: listed.newest_ms };
        parcels.push(Parcel { claim, fence: Version::ZERO, cells: Bytes(listed.cells) });
        if pages >= PAGES_MAX || bytes >= bytes_max {
            break;
        }
    }
    parcels
}

/// A page of the cells of a vnode that have a part of version `from` or a newer one.
async fn list_from(
    cluster: &Cluster,
    (namespace, vnode): (NamespaceId, u32),
    (from, after): (Version, Option<&[u8]>),
    bytes: usize,
    kind: SinkKind,
) -> Result<Listed, EngineError> {
    let (now_ms, bytes) = (cluster.now_ms(), bytes.max(1));
    let _permit = cluster.admit.read(bytes.max(REPAIR_PAGE_BYTES)).await;
    let max = ListMax { bytes, found: bytes, ends_with_found: true, cause: Cause::Move, from, is_estimate: false };
    let list = cluster.engine.list_cells(TokenRange::of_vnode(namespace, vnode, cluster.node.vnodes), after, max, now_ms).await?;
    let mut listed = Listed { stopped_at: list.stopped_at, ..Listed::default() };
    for (at, entry) in list.cells.iter().enumerate().filter(|(_, entry)| entry.cell.newest() >= from) {
        // A large string is not in the list, and the value of a deadline may lie in a table that it has skipped.
        let (mut found, read) = (list.found.get(at).filter(|_| entry.cell.expiry.version == entry.cell.version), &mut Vec::new());
        if found.is_none() {
            *read = cluster.engine.cells_at(std::slice::from_ref(&entry.place), bytes, now_ms).await?.1;
            found = read.first();
        }
        let Some(mut record) = found.map(|found| found.cell()) else { continue };
        if kind == SinkKind::Region && record.is_expired(now_ms) {
            record = record.remnant();
        }
        // The moments before an expiry need the value that a merge has dropped.
        let expired_ms = if record.body == Body::Tombstone { record.expiry.deadline_ms.min(now_ms) } else { 0 };
        listed.newest_ms = listed.newest_ms.max(record.version.begun_ms()).max(record.expiry.version.begun_ms()).max(expired_ms);
        with_cell(&entry.place, record, |_, cell| cell.put(&mut listed.cells));
    }
    Ok(listed)
}

/// A page of all that this replica holds of a vnode.
///
/// # Errors
/// A sentence for the operator.
pub async fn give_page(cluster: &Cluster, (namespace, vnode): (NamespaceId, u32), epoch: u64, after: Option<Spot>) -> Result<Page, String> {
    if vnode >= cluster.node.vnodes || cluster.owner(cluster.first_token(vnode)) != cluster.core() || cluster.is_strict(namespace) {
        return Err("this core has no such vnode".to_owned());
    }
    let key = ringkv_engine::KeyRef { namespace, token: cluster.first_token(vnode), key: b"" };
    let check = || match cluster.store.may_read(Head { epoch, deadline_ms: 1 }, key) {
        Ok(()) if cluster.ring.has_copy(namespace, vnode) => Ok(()),
        _ => Err("this node does not own the vnode in that topology".to_owned()),
    };
    check()?;
    let after = after.map(|spot| {
        let kind = [Kind::Head, Kind::Chunk].into_iter().find(|kind| *kind as u8 == spot.kind).unwrap_or(Kind::Field);
        cluster.key(namespace, &spot.key.0).place(kind, &spot.element.0)
    });
    let listed = list_from(cluster, (namespace, vnode), (Version::ZERO, after.as_deref()), LIST_BYTES, SinkKind::Archive).await;
    let Listed { cells, stopped_at, .. } = listed.map_err(|error| error.to_string())?;
    check()?;
    let spot = |place: Vec<u8>| {
        let parsed = ringkv_engine::format::parse_place(&place).expect("a place of the engine");
        let key = Bytes(ringkv_engine::format::unescape(parsed.escaped_key));
        Spot { key, kind: parsed.kind as u8, element: Bytes(parsed.element.to_vec()) }
    };
    Ok(Page { cells: Bytes(cells), last: stopped_at.map(spot) })
}
