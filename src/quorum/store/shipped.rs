//! Stores the cells that a shipper or a restore brings to this replica (rules S4 and S7).

use super::{Store, refusal_of, write_copies};
use crate::repair::antientropy::{parts, parts_of};
use ringkv_base::record::{Body, NamespaceId, Record, Version, join};
use ringkv_cluster::repair::forget::{Admit, Road, admits_cell};
use ringkv_engine::store::repair::FoundCell;
use ringkv_engine::{Cause, EngineError, Versions};
use ringkv_regions::Planted;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Bundle, Fate};
use ringkv_runtime::flow::budget::Reservation;
use ringkv_wire::peer::{Head, Refusal};

/// A cell of a delivery, with what its bundle says.
pub(crate) struct Shipped<'a> {
    pub cell: Cell<'a>,
    pub fence: Version,
    pub is_offer: bool,
}

pub(crate) fn unpack(bundles: &[Bundle]) -> Option<Vec<Shipped<'_>>> {
    let mut all = Vec::new();
    for Bundle { fence, is_offer, cells } in bundles {
        all.extend(cells_of(&cells.0).ok()?.into_iter().map(|cell| Shipped { cell, fence: *fence, is_offer: *is_offer }));
    }
    Some(all)
}

/// What a replica has at the place of a shipped cell.
struct Held {
    versions: Versions,
    /// The value, if the cell renews its deadline. A merge under way may have found that value expired, so it is stored again.
    renewed: Vec<FoundCell>,
    _room: Option<Reservation>,
}

impl Store {
    /// All that the answer calls held is durable.
    pub(crate) async fn put_shipped(
        &self,
        (namespace, from): (NamespaceId, u64),
        epoch: u64,
        bundles: &[Bundle],
    ) -> Result<Vec<u8>, Refusal> {
        let (shipped, mut read) = (unpack(bundles).ok_or(Refusal::NotReplica)?, Vec::new());
        for Shipped { cell, is_offer, .. } in &shipped {
            let key = self.key(namespace, cell.key);
            let place = key.place(cell.kind(), cell.element.unwrap_or_default());
            let is_here = self.owner(key.token) == self.core();
            let held = if is_here { self.read_held(&place, (!is_offer).then_some(cell.record)).await } else { None };
            read.push((key, held, place));
            if self.io.slice_is_over() {
                self.io.yield_now().await;
            }
        }
        // Beside a renewed value of the largest size, a log record has no room for other cells.
        let is_huge = |held: &Held| held.renewed.iter().any(|found| found.bytes.len() > self.sinks.renewals.max());
        if read.iter().any(|(_, held, _)| held.as_ref().is_some_and(is_huge)) {
            read.iter_mut().for_each(|(_, held, _)| _ = held.take_if(|held| !is_huge(held)));
        }
        // From here to the write is one turn, so no fence rises between them.
        self.sinks.check_sink(namespace, from).map_err(|_| Refusal::NotReplica)?;
        let (mut fates, mut admitted, mut owed, mut settled) = (Vec::new(), Vec::<(&[u8], Record<'_>)>::new(), Vec::new(), 0);
        for (shipped, (key, held, place)) in shipped.iter().zip(&read) {
            let verdict = held.as_ref().filter(|_| self.may_read(Head { epoch, deadline_ms: 1 }, *key).is_ok()).and_then(|held| {
                settled = settled.max(held.versions.settled);
                self.judge_shipped((namespace, self.engine.vnode_of(*key)), shipped, held.versions.cell)
            });
            fates.push(match verdict {
                None => Fate::Failed,
                Some((Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) if Planted::RefusalConfirms.is_in(self.sinks.planted) => {
                    Fate::Held
                }
                Some((Admit::RefuseFenced, _) | (_, Admit::RefuseFenced)) => Fate::Fenced,
                Some((Admit::AckHeld, Admit::AckHeld)) => Fate::Held,
                Some(_) if shipped.is_offer => Fate::Wanted,
                Some(verdict) => {
                    admitted.extend(parts_of(shipped.cell.record, verdict).map(|kept| (&place[..], kept)));
                    let renewed = held.iter().flat_map(|held| &held.renewed).map(FoundCell::cell).filter(|_| verdict.1 == Admit::Store);
                    let is_kept = |cell: &Record<'_>| !self.engine.may_forget(namespace, self.engine.vnode_of(*key), cell);
                    admitted.extend(renewed.filter(is_kept).map(|cell| (&place[..], cell)));
                    owed.push((*key, shipped.cell));
                    Fate::Held
                }
            });
        }
        // A hash tree takes one change of a place at a time.
        admitted.sort_by_key(|(place, _)| *place);
        admitted.dedup_by(|(place, cell), (kept_place, kept)| place == kept_place && (*kept = join(*kept, *cell), true).1);
        let clock = self.engine.with_clock(|clock| clock.clone());
        let stored = |seq| {
            owed.iter().for_each(|(key, cell)| self.sinks.owe(*key, cell, seq));
            if Planted::ClockNotRaised.is_in(self.sinks.planted) {
                self.engine.with_clock(|raised| *raised = clock);
            }
        };
        let refusal = |error: EngineError| refusal_of(&self.engine, &error);
        write_copies(&self.engine, &self.trees, &admitted, self.io.wall_ms(), stored).await.map_err(refusal)?;
        self.engine.wait_durable(settled).await.map_err(refusal)?;
        Ok(fates.encode())
    }

    /// `None`: the disk has failed, or there is no room for the value now. The cell is then sent again.
    async fn read_held(&self, place: &[u8], shipped: Option<Record<'_>>) -> Option<Held> {
        let versions = self.engine.read_versions(place, Cause::Repair).await.ok()?;
        let is_renewed = |(held, shipped): &(Record<'_>, Record<'_>)| {
            held.expiry.deadline_ms != 0 && shipped.version <= held.version && held.expiry.version < shipped.expiry.version
        };
        let Some((held, _)) = versions.cell.zip(shipped).filter(is_renewed) else {
            return Some(Held { versions, renewed: Vec::new(), _room: None });
        };
        // Only a large value tells its length before it is read.
        let room = if let Body::Chunked { len } = held.body { Some(self.sinks.renewals.try_take(len as usize)?) } else { None };
        let renewed = self.engine.cells_at(&[place.to_vec()], 0, self.clock.now_ms()).await.ok()?.1;
        let room = room.or_else(|| self.sinks.renewals.try_take(renewed.iter().map(|found| found.bytes.len()).sum()))?;
        Some(Held { versions, renewed, _room: Some(room) })
    }

    /// Rule S7. `None`: the vnode is not open here.
    fn judge_shipped(&self, pair: (NamespaceId, u32), shipped: &Shipped<'_>, held: Option<Record<'_>>) -> Option<(Admit, Admit)> {
        let told = self.moves.told(self.epoch.get(), pair.1, pair.0, self.ring.rf(pair.0)).ok()?;
        let marks = self.forget.marks(&self.engine, pair).0.inherit([told], None);
        let held = held.filter(|held| !self.engine.may_forget(pair.0, pair.1, held));
        let fence = if Planted::ShippedPassesFence.is_in(self.sinks.planted) { Version::MAX } else { shipped.fence };
        Some(admits_cell(
            parts(&shipped.cell.record),
            Road::Shipped { fence },
            marks,
            None,
            held.as_ref().map(parts).unwrap_or_default(),
            None,
        ))
    }
}
