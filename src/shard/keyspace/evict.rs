//! Makes room in a database that has reached its limit, as caches do: keys go that were not used for long.
//!
//! Nobody counts bytes as they come and go: what expired or was overwritten leaves with merges. Instead the size is estimated from a part
//! of the keys. They are spread evenly over the database's tokens, so the whole is to that part as all tokens are to the part's. A
//! database of a few thousand keys is looked at whole.
//!
//! The limit of a spread database holds for all parts together. Its home asks them for their sizes, and has each evict its share.

use super::database::Database;
use super::figures::Count;
use super::parts::Evicted;
use super::places::{PLACES, Part};
use super::room::{LOOK_AGAIN, Measured};
use ringkv_base::eviction::{Limit, Policy};
use ringkv_command::db::Space;
use ringkv_command::keys::evict;
use ringkv_engine::EngineError;
use ringkv_engine::store_scan::Head;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;
use std::time::Duration;

/// What a client is told where there is none.
pub(crate) const NO_ROOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// Up to so many keys, a database is looked at whole.
const WHOLE_KEYS_MAX: usize = 2048;
/// Places at which a larger one is looked at, and keys at each. The error is about one in the root of their product.
const SAMPLES: u64 = 16;
const SAMPLE_KEYS: usize = 128;
/// Keys that were removed shorten a page. So many pages are put together at most.
const PAGES_MAX: usize = 8;
/// Keys among which those are found that go: each look costs some reads from the disk.
const COMPARED_KEYS: usize = 512;
/// Keys that are looked at, one after the other, for one that may go.
const VAIN_KEYS_MAX: usize = 32 * 1024;
/// For so long, nobody looks again where there was no room, unless somebody writes: only deletes do then.
const REFUSED: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(2);
/// Waiting for the background to remove what large collections left, in pauses.
const SWEEP_PAUSES: usize = 500;
/// A size for monitoring holds this long, unless the number of keys changes much. Nobody waits longer for a new one, either.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// A size that was costly to find holds this many times as long as that took.
const MEASURE_PAUSE_FACTOR: u32 = 20;

impl Database {
    /// Lets a write go on when there is room in its database, which it makes if it may. False: there is none.
    ///
    /// # Errors
    /// Of the disk.
    pub(crate) async fn make_room(self: &Rc<Database>) -> Result<bool, EngineError> {
        let (room, shared) = (&self.room, &self.shared);
        loop {
            let limit = shared.limit.get();
            if room.is_enough(limit) {
                return Ok(true);
            }
            if room.is_making.get() {
                room.made.until(|| !room.is_making.get()).await;
                continue;
            }
            if room.refused.get().is_some_and(|at| self.io().now().since(at) < REFUSED) {
                shared.figures.add(Count::Refused, 1);
                return Ok(false);
            }
            let _making = Making::begin(self);
            let made = if self.is_home() { self.look_and_evict(limit).await } else { return self.ask_home_for_room().await };
            room.refused.set(matches!(made, Ok(false)).then(|| self.io().now()));
            shared.figures.add(Count::Refused, u64::from(matches!(made, Ok(false))));
            return made;
        }
    }

    async fn ask_home_for_room(&self) -> Result<bool, EngineError> {
        let (fits, taken) = self.shared.parts()?.make_room(self.volume, self.room.written.take()).await?;
        self.room.taken.set(taken);
        self.room.is_known.set(true);
        Ok(fits)
    }

    /// The bytes of this part, more or less.
    pub(super) async fn own_bytes(&self) -> Result<u64, EngineError> {
        Ok(self.estimate(Space::Keys).await? + self.estimate(Space::Nodes).await?)
    }

    /// Has each part free its share of `wanted` bytes.
    async fn evict_everywhere(&self, policy: Policy, wanted: u64, sizes: &[(Part, u64)]) -> Result<Evicted, EngineError> {
        let mut all = Evicted::default();
        let total: u64 = sizes.iter().map(|(_, taken)| taken).sum();
        // Some parts may have no key that can go. Then the others make up for them, in a second pass.
        for (at, &(part, taken)) in sizes.iter().chain(sizes.iter().filter(|_| sizes.len() > 1)).enumerate() {
            let wanted = match wanted.saturating_sub(all.freed) {
                _ if at < sizes.len() => (u128::from(wanted) * u128::from(taken)).div_ceil(total.into()) as u64,
                rest @ 1.. if !all.has_nodes => rest,
                _ => break,
            };
            let evicted = self.shared.parts()?.evict(part, policy, wanted, taken).await?;
            all.freed += evicted.freed;
            all.has_nodes |= evicted.has_nodes;
        }
        Ok(all)
    }

    async fn look_and_evict(self: &Rc<Database>, limit: Limit) -> Result<bool, EngineError> {
        let room = &self.room;
        loop {
            let written = room.written.get();
            let sizes = self.shared.parts()?.bytes_of_parts(self.volume).await?;
            let taken = sizes.iter().map(|(_, bytes)| bytes).sum();
            room.taken.set(taken);
            room.written.set(room.written.get() - written);
            room.is_known.set(true);
            if taken <= limit.bytes_max {
                return Ok(true);
            }
            // Somewhat more, so that not every write finds the limit reached.
            let wanted = taken - limit.bytes_max + limit.bytes_max / LOOK_AGAIN;
            if limit.policy == Policy::Noeviction {
                return Ok(false);
            }
            let Evicted { freed, has_nodes } = self.evict_everywhere(limit.policy, wanted, &sizes).await?;
            if !has_nodes {
                room.taken.set(taken.saturating_sub(freed));
                return Ok(room.taken.get() <= limit.bytes_max);
            }
        }
    }

    /// Brings `Room::size` up to date, if there is a limit. If the disk fails or is slow, the estimate of the last writers counts.
    pub(crate) async fn measure(&self) {
        let (room, now) = (&self.room, self.io().now());
        if self.shared.limit.get().bytes_max == 0 || !self.is_home() || !room.is_limited {
            return;
        }
        let keys = self.shared.counts.size(self.index, self.io().wall_ms()).keys;
        if room.size_holds.get().is_some_and(|(until, had)| now < until && keys.abs_diff(had) <= had / LOOK_AGAIN) {
            return;
        }
        // Others take the last size meanwhile.
        room.size_holds.set(Some((now.plus(MEASURE_EVERY), keys)));
        let both = async { Some(self.shared.parts().ok()?.bytes_of_parts(self.volume).await.ok()?.iter().map(|(_, bytes)| bytes).sum()) };
        let found = self.io().within(MEASURE_EVERY, Box::pin(both)).await.flatten();
        let bytes = found.unwrap_or(if room.is_known.get() { room.taken.get() + room.written.get() } else { room.size.get().bytes });
        room.size.set(Measured { bytes, peak_bytes: bytes.max(room.size.get().peak_bytes) });
        room.size_holds.set(Some((now.plus(MEASURE_EVERY.max(self.io().now().since(now) * MEASURE_PAUSE_FACTOR)), keys)));
    }

    /// Bytes of a part of the database, more or less.
    async fn estimate(&self, space: Space) -> Result<u64, EngineError> {
        if !self.has(space) {
            return Ok(0);
        }
        let bytes_of = |heads: &[Head]| heads.iter().map(|head| head.bytes as u64).sum::<u64>();
        let (heads, end) = self.heads(space, 0, WHOLE_KEYS_MAX).await?;
        if end == PLACES {
            return Ok(bytes_of(&heads));
        }
        let (mut bytes, mut places) = (0, 0);
        let (apart, first) = (PLACES / SAMPLES, self.io().random_u64() % (PLACES / SAMPLES));
        for from in (0..SAMPLES).map(|at| first + at * apart) {
            let (heads, end) = self.heads(space, from, SAMPLE_KEYS).await?;
            bytes += bytes_of(&heads);
            places += end - from;
        }
        Ok((bytes as f64 * PLACES as f64 / places.max(1) as f64) as u64)
    }

    /// Some `limit` keys from a place on, and the place up to which these are all.
    async fn heads(&self, space: Space, from: u64, limit: usize) -> Result<(Vec<Head>, u64), EngineError> {
        let (mut found, mut token) = (Vec::new(), self.token_at(from));
        for _ in 0..PAGES_MAX {
            let (mut heads, next) = self.page(space, token, limit).await?;
            if space == Space::Keys {
                heads.iter_mut().for_each(|head| self.add_growth(head));
            }
            found.extend(heads);
            let Some(next) = next else { return Ok((found, PLACES)) };
            token = next;
            if found.len() >= limit {
                break;
            }
        }
        Ok((found, self.place_at(token)))
    }

    /// A key may hold more than the engine knows: see `changes`.
    fn add_growth(&self, head: &mut Head) {
        if let Some(open) = self.shared.kept.borrow().open_head(self.index, &head.key) {
            head.bytes = head.bytes.max(open.key.len() + open.bytes.len());
        }
    }

    /// Removes keys of about so many bytes in all, if so many may go, up to the first that has nodes: nobody knows their bytes.
    pub(super) async fn evict(self: &Rc<Database>, policy: Policy, wanted: u64, taken: u64) -> Result<Evicted, EngineError> {
        let (mut evicted, mut vain) = (Evicted::default(), 0);
        while evicted.freed < wanted && !evicted.has_nodes {
            let heads = self.next_heads().await?;
            let rank = |head: &Head| self.room.rank(head, policy, self.io().wall_ms(), self.io().random_u64());
            let mut ranked: Vec<(u64, &Head)> = heads.iter().filter_map(|head| Some((rank(head)?, head))).collect();
            if ranked.is_empty() {
                vain += COMPARED_KEYS;
                if vain > VAIN_KEYS_MAX {
                    break;
                }
                continue;
            }
            vain = 0;
            ranked.sort_by_key(|(rank, _)| *rank);
            // As large a part of these as of all.
            ranked.truncate((heads.len() as u64 * wanted).div_ceil(taken.max(1)) as usize);
            let mut words = OwnedArgs::default();
            words.push(b"evict");
            ranked.iter().for_each(|(_, head)| words.push(&head.key));
            evicted.has_nodes = self.run_for_node(evict, &words).await? != b":0\r\n";
            evicted.freed += ranked.iter().map(|(_, head)| head.bytes as u64).sum::<u64>();
            self.shared.figures.add(Count::Evicted, ranked.len() as u64);
        }
        if evicted.has_nodes {
            self.await_sweep().await?;
        }
        Ok(evicted)
    }

    /// The keys at the hand, which moves on. After the last ones come the first.
    async fn next_heads(&self) -> Result<Vec<Head>, EngineError> {
        let from = self.room.hand.get();
        let (mut heads, mut end) = self.heads(Space::Keys, from, COMPARED_KEYS).await?;
        if end == PLACES {
            let (first, up_to) = self.heads(Space::Keys, 0, COMPARED_KEYS.saturating_sub(heads.len())).await?;
            heads.extend(first.into_iter().filter(|head| self.place_at(head.token) < from));
            end = up_to % PLACES;
        }
        self.room.hand.set(end);
        Ok(heads)
    }

    /// The nodes of large collections go in the background; until then they count.
    async fn await_sweep(&self) -> Result<(), EngineError> {
        for _ in 0..SWEEP_PAUSES {
            if self.page(Space::Remains, self.token_at(0), 1).await?.0.is_empty() {
                break;
            }
            self.io().sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Somebody makes room; others wait for that.
struct Making(Rc<Database>);

impl Making {
    fn begin(database: &Rc<Database>) -> Making {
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
