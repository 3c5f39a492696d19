//! Changes the map of a database, and moves its keys while clients work. Only core 0 does this, or the first group of a cluster.
//!
//! Each step is a crossing command. It locks the next places in all parts, removes the keys that leave, stores them at their new owners,
//! and gives every part the map with the new cursor. So a crash leaves each key in exactly one part.

use super::Crossing;
use super::draft::Draft;
use super::messages::Wishes;
use super::share::{Share, share_of};
use super::transaction::{Stop, Transaction};
use crate::places::{PLACES, Part, is_strict, order_of};
use crate::turns::claim_of_all;
use ringkv_base::limits::VOLUMES;
use ringkv_command::db::CommandError;
use ringkv_command::keys::{Taken, put_copy, take};
use ringkv_command::roots_of;
use ringkv_engine::store_scan::Head;
use ringkv_io::Class;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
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
}

/// How many places the next step locks.
struct Stride {
    places: u64,
    /// The next place has a large collection.
    is_single: bool,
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
            transaction.store_map(Vec::new(), &parts, &next_of(&now)).await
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
        let mut stride = Stride { places: PLACES, is_single: false };
        while self.databases.map(volume).is_moving() && !common.is_ending() {
            let mut transaction =
                Transaction::new(&self, Mode::Exclusive, Wishes { is_silent: true, with_versions: true, ..Wishes::default() });
            let stepped = transaction.repeat(async |transaction| transaction.step(volume, &mut stride).await).await;
            drop(transaction);
            let had = state.trouble.replace(stepped.as_ref().err().map(Stop::text));
            match stepped {
                Ok(cost) if common.may_write(cost) => common.io.yield_now().await,
                Ok(cost) => common.pace.join(cost, common.io.now(), &common.engine).come().await,
                Err(stop) => {
                    if had.is_none() && !common.is_ending() {
                        let name = common.node.redis().strict.name_of(volume).map(|name| format!("namespace {name}"));
                        let name = name.unwrap_or_else(|| format!("database {}", self.databases.volumes().number_of(volume)));
                        common.node.warn(&format!("the keys of {name} cannot move now: {}", stop.text()));
                    }
                    stride.places = stride.places.div_ceil(2);
                    common.io.sleep(FAILED_PAUSE).await;
                }
            }
        }
        state.is_running.set(false);
    }
}

impl Transaction {
    /// Commits shares together with a new map for all parts, and waits until that is durable.
    async fn store_map(&mut self, mut shares: Vec<Share>, parts: &[Part], map: &KeyMap) -> Result<(), Stop> {
        parts.iter().for_each(|part| share_of(&mut shares, *part).map = Some(map.clone()));
        self.store(shares, 0).await?;
        self.crossing.databases.learn_map(parts[0].volume, map);
        let engine = &self.crossing.common.engine;
        engine.hurry();
        Ok(Receipt::of_all(engine).fulfilled(engine).await?)
    }

    /// Moves the next keys. Returns the cost of its writes, for the pace.
    async fn step(&mut self, volume: u8, stride: &mut Stride) -> Result<usize, Stop> {
        let databases = self.crossing.databases.clone();
        let map = databases.map(volume);
        debug_assert!(map.is_moving(), "only a step ends a move");
        let places = if stride.is_single { 1 } else { stride.places };
        let mut range =
            if map.is_undoing { map.cursor.saturating_sub(places)..map.cursor } else { map.cursor..(map.cursor + places).min(PLACES) };
        // An empty range would not conflict with a change of the map.
        let locked = range.start..range.end.max(range.start + 1);
        self.lock(&[volume], &Claim { range: Some(locked), ..claim_of_all(true) }).await?;
        if databases.map(volume).epoch != map.epoch {
            return Err(Stop::Again);
        }
        let limit = (databases.shared.core_bytes / MEMORY_OF_KEY).clamp(8, STEP_KEYS);
        let (mut heads, next) = self.list(volume, range.start..PLACES, limit).await?;
        let listed = next.unwrap_or(PLACES) - range.start;
        // Keys are listed upwards. So a step downwards must have all of its range.
        stride.places = if map.is_undoing { (listed - listed / 4).min(2 * stride.places) } else { listed + listed / 4 }.clamp(1, PLACES);
        if map.is_undoing && range.start + listed < range.end {
            return Ok(0);
        }
        range.end = range.end.min(range.start + listed);
        heads.retain(|head| range.contains(&map.order.place(&head.key)) && map.old.owner(&head.key) != map.new.owner(&head.key));
        if map.is_undoing {
            heads.reverse();
        }
        let step = Step {
            volume,
            target: Rc::new(map.target().clone()),
            heads,
            range,
            is_downwards: map.is_undoing,
            bytes_max: databases.shared.common.engine.record_bytes_max() / STEP_PART,
        };
        let mut bytes = 0;
        for head in &step.heads {
            bytes += head.bytes;
            if bytes <= step.bytes_max {
                self.want(volume, &head.key);
            }
        }
        self.fetch().await?;
        let ((cursor, is_single), outcome) = self.compute(move |draft| step.run(draft)).await?;
        self.fetched.borrow_mut().drop_values();
        stride.is_single = is_single;
        let cost = pace::cost(outcome.shares.iter().map(Share::record_bytes).sum(), 1);
        self.store_map(outcome.shares, &self.parts_at(volume, &(0..PLACES)), &map.advanced(cursor)).await?;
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
