//! A page of a scan at a consistency level (rule P7). Any node coordinates it.
//!
//! R owners list their live keys. An acknowledged key is in one of those lists. A key on which the lists differ is read as by a get, which
//! also repairs it. So replicas that agree need one round for a page.

use crate::cluster::Cluster;
use crate::serving::listing::{Held, Listing, PageWanted};
use crate::serving::shares::{Refusers, first};
use crate::store::refusal_of;
use ringkv_base::limits::{CHUNK_BYTES, CLOCK_SKEW_MS_MAX};
use ringkv_base::record::{Body, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{BEHIND_RETRY, Levels, Outcome, Planted};
use ringkv_engine::store::scan::{Page, ScanEntry};
use ringkv_engine::{EngineError, KeyRef};
use ringkv_io::{Boxed, Class, within};
use ringkv_runtime::answers::shown_after;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Level, Request, Scan};
use ringkv_wire::peer::{Head, Message, Refusal};
use std::rc::Rc;
use std::time::Duration;

/// The other owners are asked too if the fastest have not answered by then.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// Keys of one page that are read at a time.
pub(crate) const READS_AT_ONCE: usize = 64;
/// About what a replica holds in memory while it lists a page.
const PAGE_BYTES: usize = 16 * CHUNK_BYTES;

impl Cluster {
    /// At most `scan.limit` plain values behind the key `after`.
    pub fn quorum_scan<'a>(
        self: &'a Rc<Cluster>,
        request: &'a Request<'_>,
        scan: &'a Scan<'_>,
        after: Option<&'a [u8]>,
        deadline: Mono,
    ) -> Boxed<'a, Result<Page, Outcome>> {
        Box::pin(async move {
            let (namespace, levels, &Scan { limit, with_values, .. }) = (request.namespace, self.levels(request), scan);
            let (first, after) = (self.first_token(scan.vnode), after.map(<[u8]>::to_vec));
            let mut wanted = PageWanted { namespace, first, after, limit, with_values, now_ms: 0 };
            let half_time = self.half_way_to(deadline);
            let Listing { mut keys, mut last } = list_live(self, levels.read, &mut wanted, deadline).await?;
            let (mut done, count) = (0, keys.len().min(limit as usize));
            let mut room_bytes = PAGE_BYTES;
            // If many keys need repair, the page ends early and in time.
            while done < count && room_bytes > 0 && (done == 0 || self.io.now() < half_time) {
                let some = &mut keys[done..count.min(done + READS_AT_ONCE)];
                done += read_doubtful(self, &wanted, some, &mut room_bytes, levels, deadline).await?;
            }
            if done < keys.len() {
                keys.truncate(done);
                last = keys.last().map(|(key, _)| key.clone());
            }
            let entry = |(key, held): (Vec<u8>, Option<Held>)| {
                held.map(|Held { version, deadline_ms, value }| ScanEntry { key, version, deadline_ms, value })
            };
            Ok(Page { entries: keys.into_iter().filter_map(entry).collect(), next: last, ..Page::default() })
        })
    }

    pub fn half_way_to(&self, deadline: Mono) -> Mono {
        self.io.now().plus(deadline.since(self.io.now()) / 2)
    }
}

/// Replicas judge deadlines by this node's clock. So they list again if that clock is set while they are asked.
async fn list_live(cluster: &Rc<Cluster>, level: Level, wanted: &mut PageWanted, deadline: Mono) -> Result<Listing, Outcome> {
    loop {
        let began = cluster.io.now();
        wanted.now_ms = cluster.now_ms();
        let listing = list_at(cluster, level, wanted, deadline).await?;
        let expected_ms = wanted.now_ms + cluster.io.now().since(began).as_millis() as u64;
        if cluster.now_ms().abs_diff(expected_ms) <= CLOCK_SKEW_MS_MAX {
            return Ok(listing);
        }
    }
}

/// Reads the keys that have no `Held`, until their values have used up the room. Returns how many keys are settled. Those of them that
/// have no `Held` afterwards are absent.
async fn read_doubtful(
    cluster: &Rc<Cluster>,
    wanted: &PageWanted,
    keys: &mut [(Vec<u8>, Option<Held>)],
    room_bytes: &mut usize,
    levels: Levels,
    deadline: Mono,
) -> Result<usize, Outcome> {
    let count = keys.len();
    let doubtful = keys.iter_mut().enumerate().filter(|(_, (_, held))| held.is_none());
    let (names, results): (Vec<_>, Vec<_>) = doubtful.map(|(at, (key, held))| (&key[..], (at, held))).unzip();
    let mut cells = cluster.quorum_cells(wanted.namespace, &names, levels, deadline).await;
    for (at, held) in results {
        if let Some(cell) = cells.next_cell().await?.as_ref().map(|cell| cell.as_cell()).filter(|cell| cell.is_live(cluster.now_ms()))
            && let Body::Bytes(value) = cell.body
        {
            let value = if wanted.with_values { value.to_vec() } else { Vec::new() };
            *room_bytes = room_bytes.saturating_sub(value.len());
            *held = Some(Held { version: cell.version, deadline_ms: cell.expiry.deadline_ms, value });
        }
        if *room_bytes == 0 {
            return Ok(at + 1);
        }
    }
    Ok(count)
}

/// The joined pages of as many owners as the level needs.
pub(crate) async fn list_at(cluster: &Rc<Cluster>, level: Level, wanted: &PageWanted, deadline: Mono) -> Result<Listing, Outcome> {
    let vnode = vnode_of(wanted.first, cluster.node.vnodes);
    let refusers = Refusers::default();
    while cluster.io.now() < deadline {
        let wanted = &PageWanted { namespace: cluster.successor(wanted.namespace).unwrap_or(wanted.namespace), ..wanted.clone() };
        let (topology, roster) = (cluster.topology(), cluster.ring.roster(wanted.namespace, wanted.first));
        let need = if Planted::ScanAsksOneReplica.is_in(cluster.planted) { 1 } else { roster.readers(level) };
        let mut owners = refusers.others(cluster, &roster, level)?;
        cluster.detector.borrow().order(cluster.io.now(), &mut owners);
        owners.sort_by_key(|node| *node != cluster.me);
        let ask = async |rank: usize, node: u64| {
            if rank >= need {
                cluster.io.sleep(HEDGE_AFTER).await;
            }
            // An owner that is behind is asked again, because the next one may be silent.
            while cluster.io.now() < deadline && cluster.is_alive(node) && cluster.topology().epoch_of(vnode) == topology.epoch_of(vnode) {
                match list_of(cluster, node, wanted, deadline).await {
                    Ok(page) => return Some(page),
                    Err(why) if refusers.note(node, why) || cluster.successor(wanted.namespace).is_some() => break,
                    Err(_) => cluster.io.sleep(BEHIND_RETRY).await,
                }
            }
            None
        };
        let pages = first(need, owners.iter().enumerate().map(|(rank, node)| ask(rank, *node))).await;
        if let Some(pages) = pages.filter(|_| cluster.topology().epoch_of(vnode) == topology.epoch_of(vnode)) {
            assert!(pages.len() >= need, "a page is made of as many replicas as its level says");
            let mut listing = Listing::join(pages, cluster.is_merging(wanted.namespace));
            // What a read shows must be at the pending owners too (M1). A get sees to that.
            if level != Level::One && topology.replicas(vnode, cluster.ring.rf(wanted.namespace)).pending.is_some() {
                listing.keys.iter_mut().for_each(|(_, held)| *held = None);
            }
            return Ok(listing);
        }
        cluster.io.sleep(BEHIND_RETRY).await;
    }
    Err(Outcome::DeadlinePassed)
}

/// The page of one owner. The errors are those of `errand`.
async fn list_of(cluster: &Rc<Cluster>, node: u64, wanted: &PageWanted, deadline: Mono) -> Result<Listing, Option<Refusal>> {
    if node == cluster.me {
        // A task finishes its disk reads even if other owners are faster.
        let (ours, wanted, head) = (cluster.clone(), wanted.clone(), cluster.head(cluster.io.now(), Some(deadline)));
        let task = cluster.io.spawn(Class::Read, async move { list_here(&ours, head, &wanted, deadline).await });
        return Ok(within(&cluster.io, deadline, task).await.ok_or(None)??);
    }
    let vnode = vnode_of(wanted.first, cluster.node.vnodes);
    match cluster.errand(node, vnode, Errand::List { question: &wanted.encode() }, deadline).await {
        Ok(bytes) => Listing::decode(&bytes).map_err(|_| Some(Refusal::Stopped)),
        Err(why) => Err(why),
    }
}

/// Answers `Errand::List`.
pub fn give_listing(cluster: &Rc<Cluster>, ticket: &Ticket, head: Head, question: &[u8]) {
    let vnode = |token| vnode_of(token, cluster.node.vnodes);
    let is_sound = |it: &PageWanted| it.after.as_ref().is_none_or(|key| vnode(token_of(key)) == vnode(it.first));
    let Some(wanted) = PageWanted::decode(question).ok().filter(|it| is_sound(it) && cluster.owner(it.first) == cluster.core()) else {
        return cluster.refuse_peer(ticket, Refusal::NotReplica);
    };
    if !cluster.admit.begin() {
        return cluster.refuse_peer(ticket, Refusal::Overloaded);
    }
    let (ours, ticket, deadline) = (cluster.clone(), ticket.clone(), cluster.deadline(head.deadline_ms));
    drop(cluster.io.spawn(Class::Read, async move {
        // The coordinator has reserved room for the page. If replicas did too, the scans of two nodes could wait for each other.
        match list_here(&ours, head, &wanted, deadline).await {
            Ok(page) => ours.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Errand { bytes: &page.encode() }),
            Err(why) => ours.refuse_peer(&ticket, why),
        }
        ours.admit.end();
    }));
}

/// This replica's page.
async fn list_here(cluster: &Cluster, head: Head, wanted: &PageWanted, deadline: Mono) -> Result<Listing, Refusal> {
    let key = KeyRef { namespace: wanted.namespace, token: wanted.first, key: b"" };
    let permit = within(&cluster.io, deadline, cluster.admit.read(PAGE_BYTES)).await.ok_or(Refusal::DeadlinePassed)?;
    cluster.store.may_read(head, key)?;
    let (listing, receipt) = read_listing(cluster, wanted).await.map_err(|error| refusal_of(&cluster.engine, &error))?;
    drop(permit);
    let durable = within(&cluster.io, deadline, receipt.fulfilled(&cluster.engine)).await.ok_or(Refusal::DeadlinePassed)?;
    durable.map_err(|error| refusal_of(&cluster.engine, &error))?;
    // The vnode may have left meanwhile, and its keys with it.
    cluster.store.may_read(head, key).map(|()| listing)
}

async fn read_listing(cluster: &Cluster, wanted: &PageWanted) -> Result<(Listing, Receipt), EngineError> {
    let &PageWanted { namespace, first, ref after, limit, with_values, now_ms } = wanted;
    if cluster.is_merging(namespace) {
        let (keys, next) = cluster.engine.keys_with_fields(namespace, first).await?;
        return Ok((Listing::of_names(keys, next.is_some()), Receipt::FULFILLED));
    }
    // A get fetches a value of several chunks from one replica only.
    let (vnode, len_max) = (vnode_of(first, cluster.node.vnodes), CHUNK_BYTES as u32);
    let page = cluster.engine.scan_small((namespace, vnode), after.as_deref(), (limit as usize, with_values), len_max, now_ms).await?;
    let listed = |(at, ScanEntry { key, version, deadline_ms, value })| {
        (key, (!page.unread.contains(&at)).then_some(Held { version, deadline_ms, value }))
    };
    let receipt = shown_after(cluster.namespace_durability(namespace).unwrap_or_default(), page.settled);
    Ok((Listing { keys: page.entries.into_iter().enumerate().map(listed).collect(), last: page.next }, receipt))
}
