//! Rule S4: carries one namespace to one other region. It keeps nothing that it cannot lose, so any number may run.
//!
//! A delivery takes the waiting cells of all batches. A cell that another batch has under way waits for that one. The own region's fresh
//! cells go with their values. Scanned and foreign cells are offered first, because the sink mostly has them; that also ends their echo.
//!
//! The driver calls `poll`, sends the calls, passes each answer to `on_answer`, and polls again, at `next_due` at the latest.

use crate::cell::Cell;
use crate::resolved::Cover;
use crate::source::{Answer, Arrived, BatchId, RETRY_AFTER, Reading, Source, Target};
use crate::wire::Wire;
use crate::words::{Ask, Batch, Bundle, DELIVERY_BYTES, Delivery, Description, Fate, News, Notice, Part};
use ringkv_base::codec::Reader;
use ringkv_base::map::Map;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// A core is asked at most this often, so that a request carries many cells. The lag grows by as much.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const IDLE_PAUSE: Duration = Duration::from_millis(40);
/// So many batches of a core may be under way. They cover a round trip of 160 ms.
const WINDOW: usize = 8;
/// Each has a connection, so a lost packet delays only its own cells.
const DELIVERIES_MAX: u16 = 64;
/// The sink hears of the resolved point this often, and of a session at once.
const NEWS_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It is yet to be sent, or waits for another batch that has it.
    Open,
    Sent,
    Arrived,
    Failed,
}

struct Item {
    id: u128,
    parcel: usize,
    /// Where it begins in its parcel.
    at: usize,
    is_offer: bool,
    stage: Stage,
}

struct Load {
    items: Vec<Item>,
    due: Mono,
}

/// The deliveries under way, each by its connection.
#[derive(Default)]
struct Outbox {
    /// Their items, in order.
    sent: BTreeMap<u16, Vec<(BatchId, usize)>>,
    /// Those that this poll has begun, and the bytes of the last one.
    ready: Vec<(u16, Vec<Bundle>)>,
    bytes: usize,
}

impl Outbox {
    /// False: all connections are busy.
    fn add(&mut self, item: (BatchId, usize), cell: &Cell<'_>, (fence, is_offer): (Version, bool)) -> bool {
        if self.ready.is_empty() || self.bytes + cell.bytes() > DELIVERY_BYTES {
            let is_full = self.sent.len() == usize::from(DELIVERIES_MAX);
            let Some(free) = (0..DELIVERIES_MAX).take_while(|_| !is_full).find(|line| !self.sent.contains_key(line)) else { return false };
            self.ready.push((free, Vec::new()));
            self.bytes = 0;
        }
        let (line, bundles) = self.ready.last_mut().expect("just added");
        if bundles.last().is_none_or(|last| (last.fence, last.is_offer) != (fence, is_offer)) {
            bundles.push(Bundle { fence, is_offer, ..Bundle::default() });
        }
        cell.put(&mut bundles.last_mut().expect("just added").cells.0);
        self.sent.entry(*line).or_default().push(item);
        self.bytes += cell.bytes();
        true
    }
}

/// What a shipper has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Cells that were sent with their values.
    pub cells: u64,
    pub bytes: u64,
}

/// See the module.
pub struct Shipper {
    pub source: Source,
    /// All deliveries begin like this one.
    blank: Delivery,
    part: Part,
    loads: BTreeMap<BatchId, Load>,
    outbox: Outbox,
    /// Each cell under way, with the batch that has sent it.
    claimed: Map<u128, BatchId>,
    arrived: Arrived,
    /// `None` while news are under way.
    news_at: Option<Mono>,
    told: Vec<Notice>,
    cover: Cover,
    advance_at: Mono,
    pub tally: Tally,
    /// Why the last delivery has failed.
    pub trouble: Option<String>,
}

fn cell_at<'a>(batch: &'a Batch, item: &Item) -> Cell<'a> {
    Cell::read(&mut Reader::new(&batch.parcels[item.parcel].cells.0[item.at..])).expect("read once before")
}

impl Shipper {
    /// `sink` is the id of the other region's member.
    pub fn new(name: &str, map: Description, (sink, part): (u64, Part), now: Mono) -> Shipper {
        let blank = Delivery { name: name.to_owned(), from: map.ties.own.id, to: sink, ..Delivery::default() };
        let batch_bytes = DELIVERY_BYTES as u32;
        let reading = Reading { sink, part, batch_bytes, window: WINDOW, busy_pause: BUSY_PAUSE, idle_pause: IDLE_PAUSE };
        let (loads, outbox, claimed, arrived, told, cover, tally, trouble) = Default::default();
        let source = Source::new(name, map, reading, now);
        Shipper { source, blank, part, loads, outbox, claimed, arrived, news_at: Some(now), told, cover, advance_at: now, tally, trouble }
    }

    /// The sink has every write that a quorum acknowledged before this time. It is 0 until that is known.
    pub fn resolved_ms(&self) -> u64 {
        self.cover.until_ms
    }

    pub fn poll(&mut self, now: Mono) -> Vec<(Target, Ask)> {
        self.source.held().into_iter().for_each(|held| self.step(now, held));
        let deliver = |(line, bundles)| (Target::Sink(Some(line)), Ask::Deliver { delivery: Delivery { bundles, ..self.blank.clone() } });
        let mut calls = Vec::from_iter(self.outbox.ready.drain(..).map(deliver));
        if now >= self.advance_at {
            (self.cover, self.advance_at) = (self.source.advance(), now.plus(BUSY_PAUSE / 2));
            let notices = self.source.notices();
            if self.news_at.take_if(|at| *at <= now || notices != self.told && self.trouble.is_none()).is_some() {
                self.told.clone_from(&notices);
                let passed_ms = self.source.resolver.passed_by_all(&self.source.map, self.part);
                let news = Some(News { part: self.part, resolved_ms: self.cover.until_ms, passed_ms, notices });
                calls.push((Target::Sink(None), Ask::Deliver { delivery: Delivery { news, ..self.blank.clone() } }));
            }
        }
        self.source.poll(now, &mut calls);
        calls
    }

    pub fn next_due(&self, now: Mono) -> Mono {
        let retries = self.loads.values().map(|load| load.due).filter(|due| *due > now);
        let advance = Some(self.advance_at).filter(|at| *at > now);
        retries.chain(self.source.next_due()).chain(advance).fold(now.plus(IDLE_PAUSE), Mono::min)
    }

    fn unpack(&self, batch: &Batch) -> Load {
        let (own, mut items, mut scratch) = (self.source.map.ties.own.region, Vec::new(), Vec::new());
        for (number, parcel) in batch.parcels.iter().enumerate() {
            let mut reader = Reader::new(&parcel.cells.0);
            while !reader.is_empty() {
                let at = parcel.cells.0.len() - reader.rest().len();
                let Ok(cell) = Cell::read(&mut reader) else {
                    items.push(Item { id: 0, parcel: number, at, is_offer: false, stage: Stage::Failed });
                    break;
                };
                let is_offer = (parcel.claim.page != 0 || cell.record.newest().region() != own) && cell != cell.without_value();
                items.push(Item { id: cell.id(&mut scratch), parcel: number, at, is_offer, stage: Stage::Open });
            }
        }
        Load { items, due: Mono::default() }
    }

    /// Sends what it can of a batch, or settles it if nothing is left.
    fn step(&mut self, now: Mono, held: BatchId) {
        let batch = self.source.batch(held).expect("it is held");
        if !self.loads.contains_key(&held) {
            self.loads.insert(held, self.unpack(batch));
        }
        let Load { items, due } = self.loads.get_mut(&held).expect("just added");
        for (number, item) in items.iter_mut().enumerate().filter(|(_, item)| item.stage == Stage::Open && *due <= now) {
            let sender = self.claimed.get(&item.id).copied();
            if sender.is_none() && self.arrived.has(item.id) {
                item.stage = Stage::Arrived;
            } else if sender.is_none_or(|sender| sender == held) {
                let cell = if item.is_offer { cell_at(batch, item).without_value() } else { cell_at(batch, item) };
                if self.outbox.add((held, number), &cell, (batch.parcels[item.parcel].fence, item.is_offer)) {
                    self.claimed.insert(item.id, held);
                    (item.stage, self.tally.bytes) = (Stage::Sent, self.tally.bytes + cell.bytes() as u64);
                }
            }
        }
        if items.iter().all(|item| matches!(item.stage, Stage::Arrived | Stage::Failed)) {
            let failed = items.iter().filter(|item| item.stage == Stage::Failed);
            let mut failed = Vec::from_iter(failed.map(|item| batch.parcels[item.parcel].claim.vnode));
            failed.dedup();
            self.loads.remove(&held);
            self.source.settle(now, held, &failed);
        }
    }

    pub fn on_answer(&mut self, now: Mono, target: Target, answer: Answer) {
        let Target::Sink(line) = target else { return self.source.on_answer(now, target, answer) };
        let fates = answer.and_then(|bytes| Vec::<Fate>::decode(&bytes).map_err(|why| why.to_string()));
        self.trouble = fates.as_ref().err().cloned();
        let Some(sent) = line.and_then(|line| self.outbox.sent.remove(&line)) else {
            self.news_at = Some(now.plus(NEWS_EVERY));
            return;
        };
        let fates = fates.ok().filter(|fates| fates.len() == sent.len());
        for (at, (held, number)) in sent.into_iter().enumerate() {
            let load = self.loads.get_mut(&held).expect("it has an item under way");
            let (item, fate) = (&mut load.items[number], fates.as_ref().map(|fates| fates[at]));
            if fate == Some(Fate::Wanted) && std::mem::take(&mut item.is_offer) {
                item.stage = Stage::Open;
                continue;
            }
            self.claimed.remove(&item.id);
            item.stage = match fate {
                None => Stage::Open,
                Some(Fate::Held) => Stage::Arrived,
                Some(_) => Stage::Failed,
            };
            match (item.stage, self.source.batch(held)) {
                // The batch is kept while the sink does not answer, so the replicas read nothing for it meanwhile.
                (Stage::Open, _) => load.due = now.plus(RETRY_AFTER),
                (Stage::Arrived, _) => {
                    self.arrived.add(item.id);
                    self.tally.cells += u64::from(!item.is_offer);
                }
                (_, Some(batch)) if fate == Some(Fate::Fenced) => self.source.note_fenced(batch.parcels[item.parcel].claim.vnode),
                _ => {}
            }
        }
    }
}
