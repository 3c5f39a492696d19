//! Makes room in a database that has reached its limit, as caches do: keys go that were not used for long.
//!
//! `size` measures a part. Keys go only while the sum is above the limit, and no more of them than make room for one *step* of writes.
//!
//! The limit of a spread database holds for all parts together. Its home asks them for their sizes, and has each evict its share.

use crate::capacity::room::{LOOK_AGAIN, Measured, is_volatile, may_evict};
use crate::database::DatabasePart;
use crate::figures::Count;
use crate::parts::Evicted;
use crate::places::{PLACES, Part, is_strict};
use crate::shared::Shared;
use ringkv_base::eviction::{Limit, Policy};
use ringkv_command::db::Space;
use ringkv_command::keys::{evict, evict_expiring};
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_io::Class;
use ringkv_runtime::sizes::size_refusal;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// What a client is told where there is none.
const NO_ROOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// A step is 1 / this of the limit, and at most so many bytes for each part. Writers wait while it is evicted.
const STEP_PART: u64 = 128;
const STEP_BYTES_MAX: u64 = 4 << 20;
/// At most 1 / this of a database goes before it is measured again, because the error is a share of its size.
const ROUND_PART: u64 = 4;
/// At least 1 / this of the keys that are compared may go. Reading them is most of the cost; Redis compares five for each.
const EVICTED_PART: u64 = 8;
/// Keys that were removed shorten a page. So many pages are put together at most.
const PAGES_MAX: usize = 8;
/// Keys among which those are found that go: each look costs some reads from the disk.
const COMPARED_KEYS: usize = 512;
/// If only some keys may go, more are read until this many can be compared.
const CANDIDATES: usize = 128;
/// That ends after this many keys, if it has found `CANDIDATES_MIN` or no key is known to have a deadline.
const READ_KEYS: usize = 32 * 1024;
const CANDIDATES_MIN: usize = 16;
const READ_KEYS_MAX: usize = 256 * 1024;
/// Where no key could go, none is looked for during this time, unless somebody writes.
const REFUSED: Duration = Duration::from_millis(200);
/// A size for monitoring holds this long, unless the number of keys changes much. Nobody waits longer for a new one, either.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// A size that was costly to find holds this many times as long as that took.
const MEASURE_PAUSE_FACTOR: u32 = 20;

/// The keys that may go, from one stretch of places.
#[derive(Default)]
struct Candidates {
    heads: Vec<Head>,
    /// The length of the stretch, and the bytes of the heads of its other keys.
    places: u64,
    other_bytes: u64,
}

impl Candidates {
    /// How many of them may go, in a part of `taken` bytes. Of the `wanted` bytes, `needed` are above the limit.
    fn evicted_max(&self, (needed, wanted): (u64, u64), taken: u64) -> usize {
        let bytes: u64 = self.heads.iter().map(|head| head.bytes as u64).sum();
        let evictable = (u128::from(taken) * u128::from(bytes) / u128::from(bytes + self.other_bytes).max(1)) as u64;
        let share = |part: u64, whole: u64| (self.heads.len() as u64 * part).div_ceil(whole.max(1)) as usize;
        share(1, EVICTED_PART).max(share(wanted, taken)).max(share(needed, evictable))
    }
}

impl DatabasePart {
    /// See `Room::limit`.
    pub(crate) fn limit(&self) -> Limit {
        self.room.limit(self.shared.limit.get())
    }

    /// Lets a write go on when there is room in its database, which it makes if it may. False: there is none.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn make_room(self: &Rc<DatabasePart>) -> Result<bool, EngineError> {
        let room = &self.room;
        loop {
            if room.is_enough(self.shared.limit.get()) || self.is_limit_suspended() {
                return Ok(true);
            }
            if room.is_making.get() {
                room.made.until(|| !room.is_making.get()).await;
            } else if room.awaits_count(self.limit()) {
                self.usage().await;
            } else {
                let _making = Making::begin(self);
                return if self.is_home() { Box::pin(self.look_and_evict()).await } else { self.ask_home_for_room().await };
            }
        }
    }

    /// F8: a mirror must have all keys of its source. Its size counts as unknown, so it is measured after a promotion.
    fn is_limit_suspended(&self) -> bool {
        if self.shared.has_horizon() {
            self.room.forget();
        }
        self.shared.has_horizon()
    }

    /// Makes room in the background: after writes that no session of this part has checked, after a start, and under a new limit.
    pub(crate) fn keep_room(self: &Rc<DatabasePart>) {
        let room = &self.room;
        if room.is_enough(self.shared.limit.get()) || self.is_limit_suspended() {
            return;
        }
        let has_changed = !room.is_known.get() || room.written.get() > 0;
        if has_changed && !room.is_making.get() && self.shared.counts.is_kept.get() {
            let database = self.clone();
            drop(self.io().spawn(Class::Foreground, async move { drop(database.make_room().await) }));
        }
    }

    async fn ask_home_for_room(self: &Rc<DatabasePart>) -> Result<bool, EngineError> {
        // These bytes count here until the answer includes them. Else writers would pass meanwhile.
        let (written, limit) = (self.room.written.get(), self.limit().bytes_max);
        let (fits, taken) = match self.shared.parts()?.make_room(self.volume, written).await {
            Ok(answer) => answer,
            // While the home is down, writes go on as long as this part stays within its share.
            Err(error) => match self.own_bytes().await? * self.room.parts.get() {
                assumed if assumed <= limit => (true, assumed),
                _ => {
                    self.room.forget();
                    return Err(error);
                }
            },
        };
        self.room.written.update(|all| all - written);
        self.room.taken.set(if fits { taken.min(limit) } else { taken });
        self.room.is_known.set(true);
        Ok(fits)
    }

    /// Has each part free its share of `wanted` bytes, until they have freed that much together. `needed` bytes are above the limit.
    async fn evict_everywhere(
        &self,
        policy: Policy,
        (needed, wanted): (u64, u64),
        mut sizes: Vec<(Part, u64)>,
    ) -> Result<Evicted, EngineError> {
        let (mut all, total, mut passed) = (Evicted::default(), sum(&sizes), 0);
        // One large key may be enough. So the first part is drawn, by size.
        let drawn = self.io().random_u64() % total;
        let first = (0..sizes.len()).find(|at| sum(&sizes[..=*at]) > drawn).unwrap_or(0);
        sizes.rotate_left(first);
        // Some parts may have no key that can go. Then the others make up for them, in a second pass.
        for &(part, taken) in sizes.iter().chain(sizes.iter().filter(|_| sizes.len() > 1)) {
            if passed == total && all.freed >= needed {
                break;
            }
            passed = total.min(passed + taken);
            let due = (u128::from(wanted) * u128::from(passed)).div_ceil(total.into()) as u64;
            if due > all.freed && taken > 0 {
                all.freed += self.shared.parts()?.evict(part, policy, due - all.freed, taken).await?.freed;
            }
        }
        Ok(all)
    }

    /// The size of each part. One that is down counts with its last size. A sum above `trusted_max` is measured again, with all parts and
    /// while no key moves.
    async fn sizes(&self, trusted_max: u64) -> Result<Vec<(Part, u64)>, EngineError> {
        let mut found = self.shared.parts()?.bytes_of_parts(self.volume, false).await?;
        if found.len() > 1 {
            let last = self.room.last_sizes.take();
            let last_of = |part| last.iter().find(|(known, _)| *known == part).map_or(0, |(_, bytes)| *bytes);
            let sizes: Vec<_> = found.into_iter().map(|(part, bytes)| (part, bytes.unwrap_or_else(|_| last_of(part)))).collect();
            self.room.last_sizes.set(sizes.clone());
            if sum(&sizes) <= trusted_max {
                return Ok(sizes);
            }
            found = self.shared.parts()?.bytes_of_parts(self.volume, true).await?;
        }
        found.into_iter().map(|(part, bytes)| Ok((part, bytes?))).collect()
    }

    async fn look_and_evict(self: &Rc<DatabasePart>) -> Result<bool, EngineError> {
        let room = &self.room;
        loop {
            let (written, was_refused) = (room.written.get(), room.refused.get().is_some_and(|at| self.io().now().since(at) < REFUSED));
            let limit = self.limit();
            let sizes = self.sizes(if was_refused { u64::MAX } else { limit.bytes_max }).await?;
            let taken = sum(&sizes);
            room.taken.set(taken);
            room.written.set(room.written.get() - written);
            room.is_known.set(true);
            if limit != self.limit() {
                continue;
            }
            if taken <= limit.bytes_max || limit.bytes_max == 0 || self.is_limit_suspended() {
                room.refused.set(None);
                return Ok(true);
            }
            if was_refused {
                return Ok(false);
            }
            if limit.policy != Policy::Noeviction {
                let wanted = taken - limit.bytes_max + (limit.bytes_max / STEP_PART).min(STEP_BYTES_MAX * sizes.len() as u64);
                let round = wanted.min(taken.div_ceil(ROUND_PART));
                let Evicted { freed } = self.evict_everywhere(limit.policy, (taken - limit.bytes_max, round), sizes).await?;
                room.taken.set(taken.saturating_sub(freed));
                if room.taken.get() <= limit.bytes_max {
                    return Ok(true);
                }
                if freed > 0 {
                    continue;
                }
            }
            room.refused.set(Some(self.io().now()));
            return Ok(false);
        }
    }

    /// Brings `Room::size` up to date, if there is a limit. If the disk fails or is slow, what the last writers found counts.
    pub async fn measure(&self) {
        let (room, now) = (&self.room, self.io().now());
        if self.limit().bytes_max == 0 || !self.is_home() || !room.is_limited {
            return;
        }
        let keys = self.shared.counts.size(self.index, self.io().wall_ms()).keys;
        if room.size_holds.get().is_some_and(|(until, had)| now < until && keys.abs_diff(had) <= had / LOOK_AGAIN) {
            return;
        }
        // Others take the last size meanwhile.
        room.size_holds.set(Some((now.plus(MEASURE_EVERY), keys)));
        let found = self.io().within(MEASURE_EVERY, Box::pin(self.sizes(0))).await.and_then(Result::ok).map(|sizes| sum(&sizes));
        let bytes = found.unwrap_or(if room.is_known.get() { room.taken.get() + room.written.get() } else { room.size.get().bytes });
        room.size.set(Measured { bytes, peak_bytes: bytes.max(room.size.get().peak_bytes) });
        room.size_holds.set(Some((now.plus(MEASURE_EVERY.max(self.io().now().since(now) * MEASURE_PAUSE_FACTOR)), keys)));
    }

    /// Some `limit` keys from a place on, and the place up to which these are all.
    async fn heads(&self, from: u64, limit: usize) -> Result<(Vec<Head>, u64), EngineError> {
        let (mut found, mut token) = (Vec::new(), self.token_at(from));
        for _ in 0..PAGES_MAX {
            let (heads, next) = self.page(Space::Keys, token, limit).await?;
            found.extend(heads);
            let Some(next) = next else { return Ok((found, PLACES)) };
            token = next;
            if found.len() >= limit {
                break;
            }
        }
        Ok((found, self.place_at(token)))
    }

    /// Removes keys until `wanted` bytes are free, or no more may go. The part has `taken` bytes.
    ///
    /// If few keys may go, a step can be more than all of them. So it ends once it has compared them all. The home asks again if it must.
    pub(crate) async fn evict(self: &Rc<DatabasePart>, policy: Policy, wanted: u64, taken: u64) -> Result<Evicted, EngineError> {
        let (usage, limit) = (self.usage().await, self.limit());
        let (mut freed, mut passed) = (0, 0);
        let needed = wanted.saturating_sub(limit.bytes_max / STEP_PART);
        while freed < wanted && passed < PLACES && limit == self.limit() {
            let candidates = self.next_candidates(policy).await?;
            passed += if candidates.other_bytes > 0 { candidates.places } else { 0 };
            let rank = |head: &Head| self.room.rank(head, policy, self.io().wall_ms(), self.io().random_u64());
            let mut ranked: Vec<(u64, &Head)> = candidates.heads.iter().map(|head| (rank(head), head)).collect();
            ranked.sort_by_key(|(rank, _)| *rank);
            ranked.truncate(candidates.evicted_max((needed, wanted), taken));
            let (mut words, mut bytes) = (OwnedArgs::default(), 0);
            words.push(b"evict");
            for (_, head) in ranked {
                if freed + bytes < wanted {
                    bytes += self.weigh_key(&usage, head).await?;
                    words.push(&head.key);
                }
            }
            let command = if is_volatile(policy) { evict_expiring } else { evict };
            let may_go = bytes > 0 && !self.is_limit_suspended();
            let reply = if may_go { self.run_for_node(command, &words).await? } else { Vec::new() };
            let Some(count) = reply.strip_prefix(b":").and_then(|count| parse_i64(count.trim_ascii_end())) else { break };
            self.shared.figures.add(Count::Evicted, count as u64);
            // A key that a client has deleted meanwhile has made room, too.
            freed += bytes;
        }
        Ok(Evicted { freed })
    }

    /// Reads the keys at the hand, which moves on, at most once around. After the last keys come the first.
    async fn next_candidates(&self, policy: Policy) -> Result<Candidates, EngineError> {
        let (mut found, mut keys, start) = (Candidates::default(), 0, self.room.hand.get());
        let has_deadlines = || self.shared.counts.size(self.index, self.io().wall_ms()).expires > 0;
        for read in (COMPARED_KEYS..=READ_KEYS_MAX).step_by(COMPARED_KEYS) {
            let from = (start + found.places) % PLACES;
            let (heads, end) = self.heads(from, COMPARED_KEYS).await?;
            let end = if from < start { end.min(start) } else { end };
            for head in heads.into_iter().filter(|head| self.place_at(head.token) < end) {
                keys += 1;
                if may_evict(&head, policy) { found.heads.push(head) } else { found.other_bytes += head.bytes as u64 }
            }
            found.places += end - from;
            let has_enough = found.heads.len() >= CANDIDATES && (end < PLACES || keys >= COMPARED_KEYS);
            if has_enough || found.places == PLACES || read >= READ_KEYS && (found.heads.len() >= CANDIDATES_MIN || !has_deadlines()) {
                break;
            }
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        self.room.hand.set((start + found.places) % PLACES);
        Ok(found)
    }
}

fn sum(sizes: &[(Part, u64)]) -> u64 {
    sizes.iter().map(|(_, bytes)| bytes).sum()
}

impl Shared {
    /// Whether `maxmemory` or the limit of a strict namespace holds for a volume.
    pub fn has_limit(&self, volume: u8) -> bool {
        if is_strict(volume) { self.max_bytes(volume) > 0 } else { self.limit.get().bytes_max > 0 }
    }

    fn max_bytes(&self, volume: u8) -> u64 {
        self.common.node.redis().strict.max_bytes(volume).load(Ordering::Relaxed)
    }

    /// The error of a strict namespace at its limit. None: the volume is a numbered database.
    pub(crate) fn size_refusal(&self, volume: u8) -> Option<String> {
        Some(size_refusal(&self.common.node.redis().strict.name_of(volume)?, self.max_bytes(volume)))
    }

    /// Counts a write that is refused for lack of room, and returns its error.
    pub fn refuse_write(&self, volume: u8) -> String {
        if let Some(refusal) = self.size_refusal(volume) {
            return refusal;
        }
        self.figures.add(Count::Refused, 1);
        NO_ROOM.to_owned()
    }
}

/// Somebody makes room; others wait for that.
struct Making(Rc<DatabasePart>);

impl Making {
    fn begin(database: &Rc<DatabasePart>) -> Making {
        database.room.is_making.set(true);
        Making(database.clone())
    }
}

impl Drop for Making {
    fn drop(&mut self) {
        self.0.room.is_making.set(false);
        self.0.room.made.raise();
    }
}
