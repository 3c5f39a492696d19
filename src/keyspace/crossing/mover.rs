//! Changes the map of a database, and moves its keys while clients work. Core 0 leads that, or the first group of a cluster.
//!
//! Each step is a crossing command. It locks the next places, removes the keys that leave, stores them at their new owners, and gives the
//! parts the new cursor. So a crash leaves each key in exactly one part.
//!
//! In a divided move (`KeyMap`), each source takes its own steps, and locks only itself and its targets. The leader of the move asks the
//! sources to go on, and collects their cursors. It takes the steps itself, for all parts, if all keys come from it, and while a move
//! is undone.

use super::Crossing;
use super::draft::Draft;
use super::hints::Extent;
use super::messages::{Reply, Request, Wishes};
use super::share::{Share, share_of};
use super::transaction::{Stop, Transaction};
use crate::execution::turns::claim_of_all;
use crate::places::{PLACES, Part, is_strict, order_of};
use ringkv_base::limits::VOLUMES;
use ringkv_command::db::CommandError;
use ringkv_command::keys::{Taken, put_copy, take};
use ringkv_command::roots_of;
use ringkv_engine::store::scan::Head;
use ringkv_io::{Boxed, Class};
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::locks::{Claim, Mode};
use ringkv_spread::map::{KeyMap, Kind, Layout, Rule};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// A step lists so many keys, and takes a millisecond or two. A core with little memory takes fewer.
const STEP_KEYS: usize = 1024;
const MEMORY_OF_KEY: usize = 128 * 1024;
/// A step moves about this part of what a commit holds.
const STEP_PART: usize = 16;
/// A collection with a tree of this height moves in a step of its own, so that no other key is locked for long.
const LARGE_HEIGHT: u8 = 3;
/// So many sources move at a time, each for this long. Then they report.
const SOURCES_MAX: usize = 32;
const SHIFT: Duration = Duration::from_millis(250);
/// The pause after a shift without news: the sources may not have the map yet.
const IDLE_PAUSE: Duration = Duration::from_millis(5);
const FAILED_PAUSE: Duration = Duration::from_secs(1);
const IS_MOVING: &str = "BUSY the keys of this database are moving. Wait for the end of the move, or undo it";

/// By volume.
pub(super) struct Moves(Box<[Move]>);

impl Default for Moves {
    fn default() -> Moves {
        Moves((0..VOLUMES).map(|_| Move::default()).collect())
    }
}

#[derive(Default)]
struct Move {
    is_running: Cell<bool>,
    /// Why the last step has failed.
    trouble: RefCell<Option<String>>,
    stride: Cell<Stride>,
}

/// A partition of this core that moves its own keys.
struct Source {
    partition: PartitionId,
    /// Of the map that has these targets.
    epoch: u64,
    targets: Vec<Part>,
}

impl Source {
    fn is_open(&self, map: &KeyMap) -> bool {
        map.epoch == self.epoch && map.open_sources().any(|(source, _)| source == self.partition)
    }
}

/// How many places the next step locks.
#[derive(Clone, Copy)]
struct Stride {
    places: u64,
    /// The next place has a large collection.
    is_single: bool,
}

impl Default for Stride {
    fn default() -> Stride {
        Stride { places: PLACES, is_single: false }
    }
}

impl Crossing {
    /// Why the keys of a volume do not move now, if they should.
    pub fn trouble(&self, volume: u8) -> Option<String> {
        self.moves.0[usize::from(volume)].trouble.borrow().clone()
    }

    /// Adds a rule to a database, durably. Its keys then move in the background. A rule that leads back undoes a running move. Without a
    /// rule, only the partitions change.
    pub async fn change(self: &Rc<Crossing>, volume: u8, rule: Option<&Rule>, with_queues: bool) -> Result<(), Stop> {
        assert_eq!(self.databases.here(), 0, "one core changes all maps");
        // No group ends meanwhile.
        let _changing = self.groups.as_ref().map(|groups| groups.changes.clone());
        let gathers = rule.is_some_and(|rule| rule.kind == Kind::Home && (rule.prefix.is_empty() || self.databases.map(volume).is_plain()));
        let partitions = match self.groups {
            Some(_) if gathers => Vec::new(),
            // A strict namespace must serve even if groups cannot be founded now. `keep_even` spreads it later.
            Some(_) if is_strict(volume) && self.databases.map(volume).epoch == 0 => {
                self.found_partitions(volume).await.unwrap_or_default()
            }
            Some(_) => self.found_partitions(volume).await?,
            None => self.databases.partitions_for(volume),
        };
        let each_try = async |transaction: &mut Transaction| {
            let map = self.databases.map(volume);
            let Some(rule) = rule.or(map.target().rules().first()) else { return Ok(()) };
            let add = if with_queues { Layout::with_rule } else { Layout::with_only_rule };
            let wanted = add(map.target(), rule.clone(), partitions.clone()).map_err(|why| Stop::Refused(format!("ERR {why}")))?;
            let is_repeated = || add(map.target(), rule.clone(), map.target().partitions().to_vec()).as_ref() == Ok(map.target());
            if wanted == *map.target() || self.groups.is_some() && map.is_moving() && is_repeated() {
                return Ok(());
            }
            if map.is_moving() && wanted != *map.old && wanted != *map.new {
                return Err(Stop::Refused(IS_MOVING.to_owned()));
            }
            let next_of = |map: &KeyMap| if map.is_moving() { map.turned() } else { map.begin(wanted.clone()) };
            let parts: Vec<Part> = next_of(&map).partitions().into_iter().map(|partition| Part { partition, volume }).collect();
            transaction.lock_parts(&parts, &claim_of_all(true)).await?;
            let now = self.databases.map(volume);
            if now.plan != map.plan || now.is_undoing != map.is_undoing {
                return Err(Stop::Again);
            }
            transaction.store_map(Vec::new(), &parts, &if now.is_moving() { next_of(&now) } else { next_of(&now).divided() }).await
        };
        Transaction::new(self, Mode::Exclusive, Wishes::default()).repeat(each_try).await?;
        self.resume_move(volume);
        Ok(())
    }

    pub(super) fn resume_move(self: &Rc<Crossing>, volume: u8) {
        if self.databases.map(volume).is_moving() && !self.moves.0[usize::from(volume)].is_running.replace(true) {
            drop(self.common.io.spawn(Class::Foreground, self.clone().keep_moving(volume)));
        }
    }

    async fn keep_moving(self: Rc<Crossing>, volume: u8) {
        let (state, common) = (&self.moves.0[usize::from(volume)], &self.common);
        while self.databases.map(volume).is_moving() && !common.is_ending() {
            let before = self.databases.map(volume);
            let has_sources = before.open_sources().next().is_some();
            let moved = if has_sources { self.run_shift(volume).await } else { self.take_step(volume, None).await };
            let had = state.trouble.replace(moved.as_ref().err().map(Stop::text));
            if let Err(stop) = moved {
                if had.is_none() && !common.is_ending() {
                    let name = common.node.redis().strict.name_of(volume).map(|name| format!("namespace {name}"));
                    let name = name.unwrap_or_else(|| format!("database {}", self.databases.volumes().number_of(volume)));
                    common.node.warn(&format!("the keys of {name} cannot move now: {}", stop.text()));
                }
                common.io.sleep(FAILED_PAUSE).await;
            } else if self.groups.is_none() && !self.databases.map(volume).is_moving() {
                self.announce_end(volume, &before.partitions()).await;
            }
        }
        state.is_running.set(false);
    }

    /// Cores without a part in a move may know of it, for example from a start with more cores. They would show it as running for ever.
    async fn announce_end(self: &Rc<Crossing>, volume: u8, partitions: &[PartitionId]) {
        let others = (1..self.common.node.cores).filter(|core| !partitions.contains(core));
        let request = || Request::Learn(vec![(volume, (*self.databases.map(volume)).clone())]);
        self.ask_all(others.map(|core| (Part { partition: core, volume: 0 }, request()))).await;
    }

    /// Lets the sources move that are furthest behind.
    async fn run_shift(self: &Rc<Crossing>, volume: u8) -> Result<(), Stop> {
        let before = self.databases.map(volume);
        let mut sources: Vec<_> = before.open_sources().collect();
        sources.sort_by_key(|(_, cursor)| *cursor);
        let requests = sources.into_iter().take(SOURCES_MAX).map(|(partition, _)| (Part { partition, volume }, Request::Move));
        let mut moved = Ok(());
        for (_, answer) in self.ask_all(requests).await {
            match answer {
                Ok(Reply::Moved(map, trouble)) => {
                    self.databases.learn_map(volume, &map);
                    moved = trouble.map_or(moved, |text| Err(Stop::Refused(text)));
                }
                Ok(_) => unreachable!("the reply to `Move`"),
                Err(error) => moved = Err(error.into()),
            }
        }
        if !before.lags_behind(&self.databases.map(volume)) {
            self.common.io.sleep(IDLE_PAUSE).await;
        }
        moved
    }

    /// One shift of a source.
    pub(super) async fn move_own_keys(self: &Rc<Crossing>, Part { partition, volume }: Part) -> Result<(), Stop> {
        let (map, until) = (self.databases.map(volume), self.common.io.now().plus(SHIFT));
        let source = Source {
            partition,
            epoch: map.epoch,
            targets: map.targets_of(partition).into_iter().map(|partition| Part { partition, volume }).collect(),
        };
        while source.is_open(&self.databases.map(volume)) && self.common.io.now() < until && !self.common.is_ending() {
            self.take_step(volume, Some(&source)).await?;
        }
        Ok(())
    }

    /// One step of a source or of all parts, at the pace of other writes.
    fn take_step<'a>(self: &'a Rc<Crossing>, volume: u8, source: Option<&'a Source>) -> Boxed<'a, Result<(), Stop>> {
        Box::pin(async move {
            let (state, common) = (&self.moves.0[usize::from(volume)], &self.common);
            let (mut stride, wishes) = (state.stride.get(), Wishes { is_silent: true, with_versions: true, ..Wishes::default() });
            let stepped =
                Transaction::new(self, Mode::Exclusive, wishes).repeat(async |it| it.step(volume, source, &mut stride).await).await;
            state.stride.set(if stepped.is_ok() { stride } else { Stride { places: stride.places.div_ceil(2), ..stride } });
            match stepped? {
                cost if common.may_write(cost) => common.io.yield_now().await,
                cost => common.pace.join(cost, common.io.now(), &common.engine).come().await,
            }
            Ok(())
        })
    }
}

impl Transaction {
    /// Commits shares together with a new map for these parts, and waits until that is durable.
    async fn store_map(&mut self, mut shares: Vec<Share>, parts: &[Part], map: &KeyMap) -> Result<(), Stop> {
        parts.iter().for_each(|part| share_of(&mut shares, *part).map = Some(map.clone()));
        self.store(shares, 0, false).await?;
        self.crossing.databases.learn_map(parts[0].volume, map);
        let engine = &self.crossing.common.engine;
        engine.hurry();
        Ok(Receipt::of_all(engine).fulfilled(engine).await?)
    }

    /// Ends a divided move whose sources are through.
    async fn finish(&mut self, volume: u8, map: &KeyMap) -> Result<(), Stop> {
        self.lock(&[volume], &claim_of_all(true)).await?;
        if self.crossing.databases.map(volume).epoch != map.epoch {
            return Err(Stop::Again);
        }
        self.store_map(Vec::new(), &self.parts_at(volume, &(0..PLACES)), &map.advanced(PLACES)).await
    }

    /// Locks the next places of a source or of all parts, and lists the keys there that change their owner. None: the stride was too long.
    async fn plan_step(
        &mut self,
        (volume, map): (u8, &KeyMap),
        source: Option<&Source>,
        stride: &mut Stride,
    ) -> Result<Option<Step>, Stop> {
        let databases = self.crossing.databases.clone();
        let cursor_in = |map: &KeyMap| source.map_or(map.cursor, |source| map.cursor_of(source.partition));
        let (cursor, places) = (cursor_in(map), if stride.is_single { 1 } else { stride.places });
        let mut range = if map.is_undoing { cursor.saturating_sub(places)..cursor } else { cursor..(cursor + places).min(PLACES) };
        let parts = source.map_or_else(|| self.parts_at(volume, &(0..PLACES)), |source| vec![Part { partition: source.partition, volume }]);
        // An empty range would not conflict with a change of the map.
        self.lock_parts(&parts, &Claim { range: Some(range.start..range.end.max(range.start + 1)), ..claim_of_all(true) }).await?;
        if databases.map(volume).epoch != map.epoch || cursor_in(&databases.map(volume)) != cursor {
            return Err(Stop::Again);
        }
        let limit = (databases.shared.core_bytes / MEMORY_OF_KEY).clamp(8, STEP_KEYS);
        let (mut heads, next) = self.list_in(parts, range.start, limit).await?;
        let listed = next.unwrap_or(PLACES) - range.start;
        // Keys are listed upwards. So a step downwards must have all of its range.
        stride.places = if map.is_undoing { (listed - listed / 4).min(2 * stride.places) } else { listed + listed / 4 }.clamp(1, PLACES);
        if map.is_undoing && range.start + listed < range.end {
            return Ok(None);
        }
        range.end = range.end.min(range.start + listed);
        heads.retain(|head| range.contains(&map.order.place(&head.key)) && map.owner(&head.key) != map.target().owner(&head.key));
        // Other sources may have brought keys here since `map` was read.
        heads.retain(|head| source.is_none_or(|source| map.old.owner(&head.key) == source.partition));
        if map.is_undoing {
            heads.reverse();
        }
        Ok(Some(Step {
            volume,
            target: Rc::new(map.target().clone()),
            heads,
            range,
            is_downwards: map.is_undoing,
            bytes_max: databases.shared.common.engine.record_bytes_max() / STEP_PART,
        }))
    }

    /// Moves the next keys. Returns the cost of its writes, for the pace.
    async fn step(&mut self, volume: u8, source: Option<&Source>, stride: &mut Stride) -> Result<usize, Stop> {
        let map = self.crossing.databases.map(volume);
        // The move may have turned since the caller looked.
        if source.map_or(map.open_sources().next().is_some(), |source| !source.is_open(&map)) {
            return Ok(0);
        }
        assert!(map.is_moving(), "only a step ends a move");
        if source.is_none() && map.is_divided() {
            return self.finish(volume, &map).await.map(|()| 0);
        }
        let Some(step) = self.plan_step((volume, &map), source, stride).await? else { return Ok(0) };
        if let Some(Source { targets, .. }) = source {
            // One place of the last step is among them, so a source never runs ahead of a slow target.
            self.lock_parts(targets, &Claim { range: Some(step.range.start.saturating_sub(1)..step.range.end), ..claim_of_all(true) })
                .await?;
        }
        let mut bytes = 0;
        for head in &step.heads {
            bytes += head.bytes;
            if bytes <= step.bytes_max {
                self.want(volume, &head.key, Extent::Value, None);
            }
        }
        self.fetch().await?;
        let ((cursor, is_single), outcome) = self.compute(move |draft| step.run(draft)).await?;
        self.fetched.borrow_mut().drop_values();
        stride.is_single = is_single;
        let cost = pace::cost(outcome.shares.iter().map(Share::record_bytes).sum(), 1);
        let (parts, next) = match source {
            Some(&Source { partition, ref targets, .. }) => {
                ([targets, &[Part { partition, volume }][..]].concat(), map.stepped(partition, cursor))
            }
            None => (self.parts_at(volume, &(0..PLACES)), map.advanced(cursor)),
        };
        self.store_map(outcome.shares, &parts, &next).await?;
        Ok(cost)
    }
}

struct Step {
    volume: u8,
    target: Rc<Layout>,
    /// The keys of the range that change their owner, in the direction of the move.
    heads: Vec<Head>,
    range: Range<u64>,
    is_downwards: bool,
    bytes_max: usize,
}

impl Step {
    /// Returns the new cursor, and whether it stands before a large collection.
    fn run(&self, draft: &mut Draft<'_>) -> Result<(u64, bool), CommandError> {
        draft.now_ms = draft.databases.shared.within_horizon(draft.now_ms);
        let mut last = None;
        for Head { key, bytes, .. } in &self.heads {
            let place = order_of(self.volume).place(key);
            let may_stop = last.replace(place) != Some(place) && self.range.end - self.range.start > 1;
            let before = place + u64::from(self.is_downwards);
            if may_stop && draft.bytes() > 0 && draft.bytes() + bytes > self.bytes_max {
                return Ok((before, false));
            }
            let Some(value) = draft.with(self.volume, |db| take(db, key))? else { continue };
            if may_stop
                && let Taken::Collection(of, head) = &value.0
                && roots_of(*of, head)?.iter().any(|(_, height)| *height >= LARGE_HEIGHT)
            {
                return Ok((before, true));
            }
            let clock = draft.with(self.volume, |db| db.clock_of(key))?;
            draft.with_section(self.volume, Some(&self.target), |db| put_copy(db, key, key, value).map(|()| db.keep_clock(key, clock)))?;
            draft.with(self.volume, |db| db.remove(key))?;
        }
        Ok((if self.is_downwards { self.range.start } else { self.range.end }, false))
    }
}
