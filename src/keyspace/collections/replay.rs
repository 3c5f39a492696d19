//! Reads the rows of changes (`changes`) after a restart, and when a node begins to lead. A change is made if its row is newer than the
//! part that it belongs to, so it does no harm to read the rows again.

use crate::collections::changes::slot_of;
use crate::collections::edit::Change;
use crate::collections::kept::Head;
use crate::collections::ring::Ring;
use crate::database::DatabasePart;
use crate::places::{PLACES, Part, key_in, namespace_of, place_of, token_at};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::CORE_READS_MAX;
use ringkv_base::record::{Body, CollectionType, Kind, NamespaceId, Record, Token, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_command::db::stress::{self, Path};
use ringkv_engine::store::scan::Head as Listed;
use ringkv_engine::{Batch, Engine, EngineError, Frozen, KeyRef};
use ringkv_io::Io;
use ringkv_io::executor::signal::all;
use std::time::Duration;

/// While flushes and merges do not keep up.
const PAUSE: Duration = Duration::from_millis(5);
/// Parts that are stored at once, and rows that are read at once.
const AT_ONCE: usize = 256;
const LISTED_AT_ONCE: usize = 1024;
/// Rows can name some 100,000 parts, and each wait for the disk lets a merge have a slice. So many are read together.
const READS_AT_ONCE: usize = CORE_READS_MAX / 2;
/// Changes are sorted in so many ranges of places, one at a time.
const SHELVES: usize = 256;
/// No head, leaf or branch can begin with these bytes.
const UNREADABLE: [u8; 20] = [0xFF; 20];

/// Rows with their versions.
type Rows = Vec<(Version, Vec<u8>)>;

/// A change with the version of its row, and the place of its part.
pub(crate) struct Dated<'r> {
    place: u64,
    version: Version,
    change: Change<'r>,
}

/// A part as it was stored, and what rows make of it.
struct Restored {
    version: Version,
    /// None: a node.
    of: Option<CollectionType>,
    deadline_ms: WallMs,
    bytes: Vec<u8>,
}

fn damaged(what: Malformed) -> EngineError {
    EngineError::corrupt("a row of changes", 0, what)
}

/// The changes of one part, out of all that `StoredPart::by_part` has sorted.
pub(crate) fn changes_of<'a, 'r>(sorted: &'a [Dated<'r>], part: (Space, &[u8])) -> &'a [Dated<'r>] {
    let wanted = (place_of(part.1), part);
    let rest = &sorted[sorted.partition_point(|dated| (dated.place, dated.change.of) < wanted)..];
    &rest[..rest.iter().take_while(|dated| dated.change.of == part).count()]
}

/// Where an engine has one part of a database. That is enough to read the part, also in a folder that no node serves.
#[derive(Clone, Copy)]
pub(crate) struct StoredPart<'a> {
    pub io: &'a Io,
    pub engine: &'a Engine,
    pub part: Part,
    pub vnodes: u32,
}

impl StoredPart<'_> {
    /// The namespace and the vnode of a space.
    pub(crate) fn range(&self, space: Space) -> (NamespaceId, u32) {
        (namespace_of(self.part.volume, space), self.part.partition.into())
    }

    pub(crate) fn token_at(&self, place: u64) -> Token {
        token_at(self.part.partition.into(), self.vnodes, place)
    }

    pub(crate) fn key<'k>(&self, space: Space, key: &'k [u8]) -> KeyRef<'k> {
        key_in(self.part, self.vnodes, space, key)
    }

    /// The first token and the length of a page: see `Space::Pages`.
    pub(crate) fn page_named(&self, name: &[u8]) -> (Token, usize) {
        let number = |at: usize| name.get(at..at + 8).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
        (self.token_at(number(0)), number(8) as usize)
    }

    /// All rows, the oldest first, and their keys. They are those of `frozen`, if it is given.
    pub(crate) async fn rows_of_changes(&self, frozen: Option<&Frozen>) -> Result<(Rows, Vec<Vec<u8>>), EngineError> {
        let (mut rows, mut keys, mut from) = (Vec::new(), Vec::new(), Some(self.token_at(0)));
        let (here, now_ms) = (self.range(Space::Changes), self.io.wall_ms());
        let take = |head: Listed, cell: &Record<'_>| (head, if let Body::Bytes(row) = cell.body { Some(row.to_vec()) } else { None });
        while let Some(token) = from {
            let (found, next) = match frozen {
                Some(frozen) => frozen.scan_cells(here, token, LISTED_AT_ONCE, now_ms, take).await?,
                None => self.engine.scan_cells(here, token, LISTED_AT_ONCE, now_ms, take).await?,
            };
            for (head, row) in found {
                rows.push((head.version, row.ok_or_else(|| damaged(Malformed("a row that is no string")))?));
                keys.push(head.key);
            }
            from = next;
        }
        rows.sort_unstable_by_key(|(version, _)| *version);
        Ok((rows, keys))
    }

    /// The changes of these rows. Those of one part stand together, the oldest first. Parts come as tables have them, so neighbours share
    /// a read.
    pub(crate) async fn by_part<'r>(&self, rows: &'r Rows) -> Result<Vec<Dated<'r>>, EngineError> {
        let mut shelves: Vec<Vec<Dated<'r>>> = std::iter::repeat_with(Vec::new).take(SHELVES).collect();
        for (version, row) in rows {
            let mut reader = Reader::new(row);
            while !reader.is_empty() {
                let change = Change::read(&mut reader).map_err(damaged)?;
                let place = place_of(change.of.1);
                shelves[(place / (PLACES / SHELVES as u64)) as usize].push(Dated { place, version: *version, change });
            }
            self.breathe().await;
        }
        let mut sorted = Vec::with_capacity(shelves.iter().map(Vec::len).sum());
        for mut shelf in shelves {
            // It is stable, so changes stay in their order.
            shelf.sort_by_key(|dated| (dated.place, dated.change.of));
            sorted.append(&mut shelf);
            self.breathe().await;
        }
        Ok(sorted)
    }

    /// A new leader of a cluster must go on talking to its followers meanwhile.
    async fn breathe(&self) {
        if self.io.slice_is_over() {
            self.io.yield_now().await;
        }
    }

    /// Makes those changes of a part that are newer than its `stored` version. Returns whether there were any. If one does not fit,
    /// the part becomes unreadable. So its key gives errors, and the node goes on.
    pub(crate) fn apply_changes(&self, changes: &[Dated<'_>], stored: Version, bytes: &mut Vec<u8>) -> bool {
        let mut has_changed = false;
        for Dated { change, .. } in changes.iter().filter(|dated| dated.version > stored) {
            match change.make(bytes) {
                Ok(()) => has_changed = true,
                // Of what was salvaged, changes between may be missing. Later ones do not fit then.
                Err(_) if self.engine.is_copy() => break,
                Err(_) => {
                    bytes.splice(..0, UNREADABLE);
                    return true;
                }
            }
        }
        has_changed
    }
}

impl DatabasePart {
    pub(crate) fn stored(&self) -> StoredPart<'_> {
        StoredPart { io: self.io(), engine: self.engine(), part: self.part(), vnodes: self.vnodes }
    }

    /// Makes the changes that only rows have. Before anybody sees the database.
    ///
    /// # Errors
    /// Of the disk; a row that makes no sense.
    pub async fn replay_changes(&self) -> Result<(), EngineError> {
        if !self.has(Space::Changes) {
            return Ok(());
        }
        let (rows, mut keys) = self.stored().rows_of_changes(None).await?;
        let changes = self.stored().by_part(&rows).await?;
        let parts: Vec<&[Dated<'_>]> = changes.chunk_by(|one, next| one.change.of == next.change.of).collect();
        for some in parts.chunks(AT_ONCE) {
            let mut changed = Vec::new();
            for few in some.chunks(READS_AT_ONCE) {
                for part in all(few.iter().map(|changes| self.changed_part(changes)).collect()).await {
                    changed.extend(part?);
                }
            }
            if !changed.is_empty() {
                stress::took(Path::ChangesReplayed);
                self.wait_for_room().await;
                self.commit_rows(false, |batch, version| {
                    changed.iter().for_each(|(key, part)| self.put_restored(batch, key, part, version));
                    // These changes were acknowledged. A full disk must not keep the database from opening.
                    batch.admit_like_deletes();
                })?;
            }
            self.io().yield_now().await;
        }
        // Other rows were written with more memory, or by an earlier program. The next start is not to read them again.
        let rows_max = self.bounds().rows;
        let spare_slot = |key: &Vec<u8>| slot_of(key).filter(|slot| u64::from(*slot) < rows_max);
        self.ring.replace(Ring::of_spare(keys.iter().filter_map(spare_slot).max().map_or(0, |last| last + 1)));
        keys.retain(|key| spare_slot(key).is_none());
        for some in keys.chunks(AT_ONCE) {
            self.wait_for_room().await;
            self.commit_rows(false, |batch, version| {
                let gone = Record::tombstone(version);
                some.iter().for_each(|key| batch.push(self.key(Space::Changes, key), Kind::Head, b"", &gone));
            })?;
            self.io().yield_now().await;
        }
        Ok(())
    }

    async fn wait_for_room(&self) {
        while self.engine().is_behind() {
            self.io().sleep(PAUSE).await;
        }
    }

    /// The key of a part, and what its changes make of it. None: it has gone since, or it is stored with all of them.
    async fn changed_part<'r>(&self, changes: &[Dated<'r>]) -> Result<Option<(&'r [u8], Restored)>, EngineError> {
        let (space, key) = changes[0].change.of;
        let Some(mut part) = self.stored_part(space, key).await? else { return Ok(None) };
        Ok(self.stored().apply_changes(changes, part.version, &mut part.bytes).then_some((key, part)))
    }

    /// None: it has gone, or nobody can read it, and whoever asks for it is told.
    async fn stored_part(&self, space: Space, key: &[u8]) -> Result<Option<Restored>, EngineError> {
        let found = match self.engine().read(self.key(space, key)).await {
            // In a cluster another replica can lead, which still needs the changes.
            Err(error) if error.is_damage() && !(self.engine().has_journal() && self.engine().has_damage()) => return Ok(None),
            found => found?,
        };
        let now_ms = self.shared.reclaim_ms();
        let Some(cell) = found.cell().filter(|cell| cell.expiry.deadline_ms == 0 || cell.expiry.deadline_ms > now_ms) else {
            return Ok(None);
        };
        let (of, bytes) = match cell.body {
            Body::Bytes(bytes) if space == Space::Nodes => (None, bytes),
            Body::Collection { of, context, .. } if space == Space::Keys => (Some(of), context),
            _ => return Ok(None),
        };
        let (version, deadline_ms) = (cell.version, cell.expiry.deadline_ms);
        Ok(Some(Restored { version, of, deadline_ms, bytes: bytes.to_vec() }))
    }

    fn put_restored(&self, batch: &mut Batch, key: &[u8], part: &Restored, version: Version) {
        match (part.of, key.first_chunk()) {
            (Some(of), _) => self.put_head(batch, &Head { key, of, deadline_ms: part.deadline_ms, bytes: &part.bytes }, version),
            (None, Some(id)) => self.put_node(batch, u64::from_be_bytes(*id), Some(&part.bytes), version),
            (None, None) => {}
        }
    }
}
