//! Looks at all parts of a database: pages of keys, their number, and their size.

use super::Crossing;
use super::messages::{Reply, Request, Wishes};
use super::transaction::{Stop, Transaction};
use crate::capacity::counts::Size;
use crate::parts::{Asked, Committed, Evicted, Parts};
use crate::places::{PLACES, Part, order_of};
use ringkv_base::eviction::Policy;
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_command::db::Writes;
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_io::Boxed;
use ringkv_spread::locks::{Claim, Mode};
use std::ops::Range;
use std::rc::Rc;

/// Each part is asked for at least so many keys, or for the whole page. So one page has all keys of a small database.
const PART_KEYS_MIN: usize = 128;

fn error_of(stop: Stop) -> EngineError {
    if let Stop::Failed(error) = stop { error } else { EngineError::Overloaded }
}

impl Transaction {
    /// See `Parts::page`.
    pub(super) async fn list(&self, volume: u8, places: Range<u64>, limit: usize) -> Result<(Vec<Head>, Option<u64>), Stop> {
        let (mut heads, next) = self.list_in(self.parts_at(volume, &places), places.start, limit).await?;
        self.crossing.databases.shared.hide_expired(&mut heads);
        Ok((heads, next))
    }

    pub(super) async fn list_in(&self, parts: Vec<Part>, from: u64, limit: usize) -> Result<(Vec<Head>, Option<u64>), Stop> {
        let each = (2 * limit / parts.len()).max(PART_KEYS_MIN).min(limit);
        let (mut all, mut end) = (Vec::new(), PLACES);
        for (Part { volume, .. }, answer) in
            self.crossing.ask_all(parts.into_iter().map(|part| (part, Request::Page { from, limit: each }))).await
        {
            let Reply::Page(heads, next) = answer? else { unreachable!("the reply to `Page`") };
            all.extend(heads.into_iter().map(|head| (order_of(volume).place(&head.key), head)));
            end = end.min(next.unwrap_or(PLACES));
        }
        all.sort_by_key(|(place, _)| *place);
        if all.len() > limit {
            end = end.min(all[limit.saturating_sub(1)].0 + 1);
        }
        Ok((all.into_iter().filter(|(place, _)| *place < end).map(|(_, head)| head).collect(), (end < PLACES).then_some(end)))
    }
}

impl Crossing {
    /// Runs `look` while no key at these places moves or waits for a delivery. Commands within one partition go on.
    async fn look<T>(
        self: &Rc<Crossing>,
        volume: u8,
        places: Range<u64>,
        look: impl AsyncFn(&Transaction) -> Result<T, Stop>,
    ) -> Result<T, EngineError> {
        let claim = Claim { mode: Mode::Shared, places: Vec::new(), range: Some(places), stops_local: false };
        let each_try = async |transaction: &mut Transaction| {
            transaction.lock(&[volume], &claim).await?;
            look(transaction).await
        };
        let looked = Transaction::new(self, Mode::Shared, Wishes::default()).repeat(each_try).await;
        looked.map_err(error_of)
    }

    /// Waits until the parts of a volume have all that was committed so far.
    pub(super) async fn wait_for_deliveries(self: &Rc<Crossing>, volume: u8) -> Result<(), EngineError> {
        self.look(volume, 0..PLACES, async |_| Ok(())).await
    }

    async fn ask_parts(self: &Rc<Crossing>, volume: u8, request: impl Fn() -> Request) -> Vec<(Part, Result<Reply, EngineError>)> {
        let requests = self.databases.map(volume).partitions().into_iter().map(|partition| (Part { partition, volume }, request()));
        self.ask_all(requests).await
    }
}

impl Parts for Crossing {
    fn commit_in_parcels<'a>(self: Rc<Self>, part: Part, writes: &'a mut Writes) -> Boxed<'a, Result<Committed, EngineError>> {
        Box::pin(async move { Crossing::commit_in_parcels(&self, part, writes).await.map_err(error_of) })
    }

    fn page(self: Rc<Self>, volume: u8, places: Range<u64>, limit: usize) -> Asked<(Vec<Head>, Option<u64>)> {
        Box::pin(async move { self.look(volume, places.clone(), async |it| it.list(volume, places.clone(), limit).await).await })
    }

    fn size(self: Rc<Self>, volume: u8, only: Option<Vec<GroupId>>) -> Asked<Option<Size>> {
        let count = async move |transaction: &Transaction| {
            let mut sum = Size::default();
            for (part, reply) in transaction.crossing.ask_parts(volume, || Request::Count).await {
                let Reply::Count(Some(size)) = reply? else { return Ok(None) };
                if only.as_ref().is_none_or(|groups| groups.contains(&group_of(part.partition))) {
                    sum.add(&size);
                }
            }
            Ok(Some(sum))
        };
        Box::pin(async move { self.look(volume, 0..PLACES, count).await })
    }

    fn bytes_of_parts(self: Rc<Self>, volume: u8, is_locked: bool) -> Asked<Vec<(Part, Result<u64, EngineError>)>> {
        let bytes_of = |reply| if let Reply::Bytes(bytes) = reply { bytes } else { unreachable!("the reply to `Measure`") };
        Box::pin(async move {
            let ask = async || self.ask_parts(volume, || Request::Measure).await;
            let replies = if is_locked { self.look(volume, 0..PLACES, async |_| Ok(ask().await)).await? } else { ask().await };
            Ok(replies.into_iter().map(|(part, reply)| (part, reply.map(bytes_of))).collect())
        })
    }

    fn evict(self: Rc<Self>, part: Part, policy: Policy, wanted: u64, taken: u64) -> Asked<Evicted> {
        Box::pin(async move {
            let Reply::Evicted(evicted) = self.ask(part, Request::Evict { policy, wanted, taken }).await? else {
                unreachable!("the reply to `Evict`")
            };
            Ok(evicted)
        })
    }

    fn make_room(self: Rc<Self>, volume: u8, written: u64) -> Asked<(bool, u64)> {
        Box::pin(async move {
            let home = Part { partition: self.databases.map(volume).home(), volume };
            let Reply::Room { fits, taken } = self.ask(home, Request::MakeRoom { written }).await? else {
                unreachable!("the reply to `MakeRoom`")
            };
            Ok((fits, taken))
        })
    }
}
