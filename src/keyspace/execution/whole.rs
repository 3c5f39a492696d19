//! What concerns all keys of a database: KEYS, SCAN, DBSIZE, FLUSHDB. They go through the keys a page at a time, and others are
//! served meanwhile.

use crate::capacity::counts::Size;
use crate::database::DatabasePart;
use crate::places::PLACES;
use ringkv_acl::UserId;
use ringkv_base::record::{Kind, Record, Token};
use ringkv_base::time::WallMs;
use ringkv_command::db::quota::Quota;
use ringkv_command::db::{CommandError, Listed, Page, Space};
use ringkv_command::keys::glob::{self, fits};
use ringkv_command::keys::scan::{PAGE_KEYS, SCANNED_BYTES_MAX, ScanOptions, answer as put_scan};
use ringkv_engine::EngineError;
use ringkv_engine::format::wal::VoidRecord;
use ringkv_engine::store::scan::Head;
use ringkv_peers::masters::{Resumed, SlotShare};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::map::slot_at;
use ringkv_wire::resp::Answer;
use std::ops::Range;
use std::time::Duration;

/// While flushes and merges do not keep up.
const BEHIND_PAUSE: Duration = Duration::from_millis(5);
/// A database of at most so many keys is emptied key by key. A larger one is made void, for which memory is flushed first.
const EMPTIED_KEYS_MAX: usize = 4096;
/// The same for the bytes that they take, which are free at once where it is made void.
const EMPTIED_BYTES_MAX: usize = 16 << 20;
/// About what RESP adds to a key.
const KEY_FRAME_BYTES: usize = 8;
/// A filter reads the clock when it has gone through keys of so many bytes.
const FILTERED_BYTES: usize = 256;
/// For a user who may not see all keys, one SCAN goes through at least so many pages.
const HIDING_PAGES: usize = 8;

/// Whom KEYS and SCAN answer.
#[derive(Clone, Copy)]
pub struct Viewer<'a> {
    pub user: UserId,
    /// A client of Redis Cluster sees only these slots.
    pub share: Option<&'a SlotShare>,
}

impl DatabasePart {
    /// Keys from a token on, and where the next ones begin.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn page(&self, space: Space, from: Token, limit: usize) -> Result<(Vec<Head>, Option<Token>), EngineError> {
        self.page_at(space, from, limit, self.io().wall_ms()).await
    }

    /// The same for the keys that have not expired at this time.
    async fn page_at(&self, space: Space, from: Token, limit: usize, now_ms: WallMs) -> Result<(Vec<Head>, Option<Token>), EngineError> {
        if !self.has_storage() {
            return Ok((Vec::new(), None));
        }
        self.read_or_hand_over(|| self.engine().scan_heads(self.namespace(space), self.vnode, from, limit, now_ms)).await
    }

    /// Whether a look at all keys needs locks: other partitions have some, or writes that were acknowledged may be on their way here.
    /// Nothing is on its way while somebody keeps writers out.
    pub(crate) fn needs_locks(&self) -> bool {
        self.is_spread() || self.visits.get() > 0 && self.turns.admits(true)
    }

    /// The keys of this part from a place on, and the place where the next ones begin. Moves need the expired keys that the horizon keeps,
    /// so those are among them: see `Shared::hide_expired`.
    pub(crate) async fn own_keys_from(&self, from: u64, limit: usize) -> Result<(Vec<Head>, Option<u64>), EngineError> {
        let (heads, next) = self.page_at(Space::Keys, self.token_at(from), limit, self.shared.reclaim_ms()).await?;
        Ok((heads, next.map(|token| self.place_at(token))))
    }

    /// The same for all parts of the database.
    async fn keys_from(&self, from: u64, limit: usize) -> Result<(Vec<Head>, Option<u64>), EngineError> {
        self.keys_within(from % PLACES..PLACES, limit).await
    }

    /// The same for some places. No place follows if these were all of their keys.
    pub async fn keys_within(&self, places: Range<u64>, limit: usize) -> Result<(Vec<Head>, Option<u64>), EngineError> {
        let (from, end) = (places.start, places.end);
        let (mut heads, next) = if self.needs_locks() {
            self.shared.parts()?.page(self.volume, places, limit).await?
        } else {
            let (heads, next) = self.page(Space::Keys, self.token_at(from), limit).await?;
            (heads, next.map(|token| self.place_at(token)))
        };
        if end < PLACES {
            heads.retain(|head| self.place(&head.key) < end);
        }
        Ok((heads, next.filter(|next| *next < end)))
    }

    /// The page of that name.
    pub(crate) async fn page_of(&self, name: &[u8]) -> Result<Page, EngineError> {
        let (from, limit) = self.stored().page_named(name);
        let (heads, next) = self.page(Space::Keys, from, limit).await?;
        let listed = |head: Head| Listed { key: head.key, collection: head.collection, deadline_ms: head.deadline_ms };
        Ok(Page { keys: heads.into_iter().map(listed).collect(), next: next.map(|token| self.place_at(token)) })
    }

    /// Whether a user may know the name of a key, or without a key all names.
    fn shows_to(&self, user: UserId) -> impl Fn(Option<&[u8]>) -> bool {
        let (grant, namespace) = (self.shared.common.grant(user), self.shared.common.node.redis().strict.name_of(self.volume));
        move |key| grant.sees(namespace.as_deref(), key)
    }

    /// KEYS.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn keys(&self, pattern: &[u8], Viewer { user, share }: Viewer<'_>, answer: &mut Answer<'_>) -> Result<(), EngineError> {
        if let Err(why) = glob::check(pattern) {
            answer.error(why);
            return Ok(());
        }
        let (at, mut count, mut from) = (answer.out.len(), 0, Some(0));
        let (mut quota, shows) = (Quota::new(self.shared.quota_bytes()), self.shows_to(user));
        let is_wanted = |key: &[u8]| share.is_none_or(|share| share.has_key(key)) && fits(pattern, key) && shows(Some(key));
        while let Some(place) = from {
            let (heads, next) = self.keys_from(place, PAGE_KEYS).await?;
            for head in self.filter(heads, |head| is_wanted(&head.key)).await {
                if let Err(CommandError::Reply(why)) = quota.answer(head.key.len()) {
                    answer.out.truncate(at);
                    answer.error(&why);
                    return Ok(());
                }
                answer.bulk(&head.key);
                count += 1;
            }
            from = next;
        }
        answer.array_from(at, count);
        Ok(())
    }

    /// The keys that are wanted. To match a long one with a pattern takes a while, so others are served in between.
    async fn filter(&self, mut heads: Vec<Head>, is_wanted: impl Fn(&Head) -> bool) -> Vec<Head> {
        let (mut wanted, mut bytes) = (0, 0);
        for at in 0..heads.len() {
            bytes += heads[at].key.len() + KEY_FRAME_BYTES;
            if is_wanted(&heads[at]) {
                heads.swap(wanted, at);
                wanted += 1;
            }
            if bytes >= FILTERED_BYTES {
                bytes = 0;
                if self.io().slice_is_over() {
                    self.io().yield_now().await;
                }
            }
        }
        heads.truncate(wanted);
        heads
    }

    /// SCAN. A cursor is the place of a key. So a user who may not see all keys gets a rounded one, which tells no key's hash.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn scan_keys(
        &self,
        options: &ScanOptions,
        Viewer { user, share }: Viewer<'_>,
        answer: &mut Answer<'_>,
    ) -> Result<(), EngineError> {
        let resumed = share.map_or(Resumed { place: options.cursor, tag: 0 }, |share| share.resume(options.cursor));
        let (mut grain, shown) = (if share.is_some() { SlotShare::GRAIN } else { 1 }, share.filter(|_| resumed.is_filtered()));
        let shows = self.shows_to(user);
        let is_shown = |key: &[u8]| shown.is_none_or(|it| it.has_key(key)) && options.wants(key) && shows(Some(key));
        let (is_wanted, is_hiding) = (|head: &Head| options.wants_type(head.collection) && is_shown(&head.key), !shows(None));
        let mut pages = std::iter::repeat_n(PAGE_KEYS, if is_hiding { HIDING_PAGES } else { 0 }).chain(options.key_pages());
        let (mut found, mut bytes, mut from) = (Vec::new(), 0, Some(resumed.place));
        while let Some(place) = from {
            // A coarse cursor must get past the one that came.
            let is_stuck = grain > 1 && place / grain == resumed.place % PLACES / grain;
            let Some(limit) = pages.next().filter(|_| bytes < SCANNED_BYTES_MAX).or(is_stuck.then_some(1)) else { break };
            let (heads, next) = self.keys_from(place, limit).await?;
            let heads = self.filter(heads, is_wanted).await;
            bytes += heads.iter().map(|head| head.key.len() + KEY_FRAME_BYTES).sum::<usize>();
            found.push(heads);
            from = next;
        }
        if let Some(place) = from.filter(|_| is_hiding) {
            grain = grain.max(1 << (place.saturating_sub(resumed.place % PLACES) / 4).max(1).ilog2());
        }
        let end = from.map(|place| place - place % grain);
        if let Some(end) = end.filter(|_| grain > 1) {
            found.iter_mut().for_each(|heads| heads.retain(|head| self.place(&head.key) < end));
        }
        let cursor = end.map_or(0, |place| share.map_or(place, |share| share.cursor(Resumed { place, ..resumed })));
        put_scan(answer, cursor, found.iter().map(Vec::len).sum(), b"");
        answer.out.reserve(bytes);
        found.iter().flatten().for_each(|head| answer.bulk(&head.key));
        Ok(())
    }

    /// How many keys it has, or the groups of a share have. None: the disk has not given any of them to count.
    pub async fn size(&self, share: Option<&SlotShare>) -> Result<Option<Size>, EngineError> {
        let groups = share.map(|share| share.groups.clone());
        Ok(match groups {
            Some(groups) if groups.is_empty() => Some(Size::default()),
            _ if self.is_strict() => Some(self.count_keys(share).await?),
            _ if self.needs_locks() => self.shared.parts()?.size(self.volume, groups).await?,
            _ => self.own_size().await,
        })
    }

    /// Goes through all keys. No sample is exact enough if they lie by slot: one tag may have most of them.
    async fn count_keys(&self, share: Option<&SlotShare>) -> Result<Size, EngineError> {
        let (mut size, mut from) = (Size::default(), Some(0));
        while let Some(place) = from {
            let (heads, next) = self.keys_from(place, PAGE_KEYS).await?;
            size.keys += self.filter(heads, |head| share.is_none_or(|share| share.has_key(&head.key))).await.len() as u64;
            from = next;
        }
        Ok(size)
    }

    /// The same for this part alone.
    pub(crate) async fn own_size(&self) -> Option<Size> {
        self.shared.counts.wait_for(self.io(), [self.index].into_iter()).await;
        self.estimated_size()
    }

    /// The same at once, with the volume in the place of the index.
    pub fn estimated_size(&self) -> Option<Size> {
        let bound = Some(self.shared.counts.bound(self.index)).filter(|bound| *bound > 0)?;
        let mut size = Size { database: self.volume.into(), ..self.shared.counts.size(self.index, self.io().wall_ms()) };
        if self.is_strict() && bound < PLACES {
            // The part's slots are not spread evenly over the places.
            let (map, end) = (self.map(), slot_at(bound));
            let own = |slots: Range<u16>| slots.filter(|slot| u32::from(map.target().partition_of_slot(*slot)) == self.vnode).count();
            let sampled = size.keys as f64 * bound as f64 / PLACES as f64;
            size.keys = (sampled * own(0..slot_at(PLACES)) as f64 / own(0..end).max(1) as f64) as u64;
        }
        Some(size)
    }

    /// Removes all keys, for whoever has the database alone.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn empty(&self) -> Result<Receipt, EngineError> {
        self.watchers.touch_existing();
        let emptied = self.remove_all().await;
        self.room.forget();
        self.room.gauge.reset();
        match emptied {
            Ok(_) => {
                self.forget_parts(|_| true).await;
                self.drop_all_ranks().await;
                self.shared.counts.emptied(self.index);
            }
            Err(_) => self.shared.counts.forget(self.index),
        }
        emptied
    }

    async fn remove_all(&self) -> Result<Receipt, EngineError> {
        let (mut heads, mut from) = (Vec::new(), Some(self.token_at(0)));
        // A lost range cannot be listed, but a void ends it.
        while let (Some(token), 0..=EMPTIED_KEYS_MAX, false) = (from, heads.len(), self.engine().has_lost_ranges()) {
            let (some, next) = self.page_at(Space::Keys, token, PAGE_KEYS, self.shared.reclaim_ms()).await?;
            heads.extend(some);
            from = next;
        }
        let has_parts = [Space::Nodes, Space::Times, Space::Ends].into_iter().any(|space| self.has(space));
        while self.engine().is_behind() {
            self.io().sleep(BEHIND_PAUSE).await;
        }
        if from.is_some() || has_parts || heads.iter().map(|head| head.bytes).sum::<usize>() > EMPTIED_BYTES_MAX {
            let ours =
                [Space::Keys, Space::Nodes, Space::Remains, Space::Times, Space::Ends, Space::Changes].map(|space| self.namespace(space));
            let engine = self.engine();
            if engine.has_journal() {
                engine.void_everywhere(VoidRecord { vnode: self.vnode, namespaces: ours.into() }).await?;
            } else {
                engine.void_vnodes(&[self.vnode], |namespace, _| ours.contains(&namespace), engine.incarnation(self.vnode)).await?;
            }
            return Ok(Receipt::FULFILLED);
        }
        self.commit_rows(true, |batch, version| {
            for head in &heads {
                self.hide_outdated_head(&head.key);
                batch.push(self.key(Space::Keys, &head.key), Kind::Head, b"", &Record::tombstone(version));
            }
        })
    }
}
