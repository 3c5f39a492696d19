//! Reads the strict namespaces of an earlier release. There each vnode was a Raft group, whose log and data lay in the engine of the
//! vnode's core.
//!
//! The key `converted` in 1024 marks a vnode that is done. Strict namespace number n then has its keys in 1024 + 8n, and the next four
//! namespaces are as for a database. A client's key has its usual token. Any other key has its partition's vnode in the top bits, and below
//! them its xxh3.
//!
//! - In 1024, the empty key: the state of the vnode's Raft group, below.
//! - In 1024, the key index and term, u64 big-endian each: the batch of that entry, if it has over 2 KiB and is not applied.
//! - In 1024, the key `starts`: how often the core has started, u32; at least the seconds since 2020.
//! - In 1025, the key coordinator u64, seat u32: the number u64 of that seat's last write, and its answer's frames if they have at most 64
//!   KiB. It expires after an hour.
//!
//! A moment is a version and a wall clock in ms (u64). A batch is a moment and rows: namespace varint, key (bytes), cell (bytes). A long
//! string is one cell there. The state is a format u8 (1), u8 1 if it was restored, the applied moment, then as varints the term, the
//! commit index and the index from which its data is of one moment. Then come the vote, the applied entry's id, the id at which it last
//! dropped its data, the applied members, and all later entries, each as Raft's codec writes them. An entry whose batch has a cell of its
//! own has an empty one here.

use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::PARTITION_NAMESPACES;
use ringkv_base::record::{Kind, NamespaceId, Token, Version, token_of, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_cluster::raft::codec::{Payload, read_entry, read_id, read_members, read_some};
use ringkv_cluster::raft::message::{Data, Entry, EntryId};
use ringkv_command::db::Space;
use ringkv_engine::format::parse_cell;
use ringkv_engine::{Batch, Engine, EngineError, KeyRef};
use std::collections::BTreeMap;

/// The state and the log of each group.
const GROUPS: NamespaceId = PARTITION_NAMESPACES.start;
/// The hidden namespaces of one strict namespace. The first ones have these spaces.
const EACH: u32 = 8;
const SPACES: [Space; 5] = [Space::Keys, Space::Nodes, Space::Remains, Space::Times, Space::Ends];
/// A batch begins with a version and a time.
const MOMENT_BYTES: usize = size_of::<Version>() + size_of::<WallMs>();
const STATE_KEY: &[u8] = b"";
/// This release writes it when the vnode is converted.
const DONE_KEY: &[u8] = b"converted";

/// What one node has of a vnode. The greatest is the one to convert.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holding {
    pub is_converted: bool,
    /// The last entry of its log. Zero: it has nothing.
    pub last: EntryId,
    /// No copy has brought it cells of later entries.
    pub is_whole: bool,
}

/// The entries that are not applied, and what they follow.
#[derive(Default)]
struct Log {
    applied: EntryId,
    whole_at: u64,
    entries: Vec<Entry<Payload>>,
}

impl Log {
    fn decode(bytes: &[u8]) -> Result<Log, Malformed> {
        let reader = &mut Reader::new(bytes);
        let [1, _is_restored] = reader.array()? else { return Err(Malformed("an unknown format of a partition's state")) };
        reader.take(MOMENT_BYTES)?;
        let (_term, _commit, whole_at) = (reader.varint()?, reader.varint()?, reader.varint()?);
        let (_vote, applied, _dropped, _members) = (read_some(reader)?, read_id(reader)?, read_id(reader)?, read_members(reader)?);
        let mut entries = Vec::new();
        while !reader.is_empty() {
            entries.push(read_entry(reader)?);
        }
        Ok(Log { applied, whole_at, entries })
    }
}

/// The hidden namespace that has one space of a strict namespace.
pub(super) fn namespace_of(strict: NamespaceId, space: Space) -> NamespaceId {
    GROUPS + strict * EACH + SPACES.iter().position(|known| *known == space).unwrap_or(SPACES.len()) as u32
}

/// One vnode of this core.
#[derive(Clone, Copy)]
pub(super) struct Partition<'a> {
    pub engine: &'a Engine,
    pub vnode: u32,
    pub vnodes: u32,
}

impl Partition<'_> {
    /// Keys of clients have their own tokens. All else is spread over the vnode.
    pub(super) fn key<'k>(&self, namespace: NamespaceId, key: &'k [u8]) -> KeyRef<'k> {
        let bits = self.vnodes.trailing_zeros();
        let is_clients = namespace >= GROUPS + EACH && (namespace - GROUPS).is_multiple_of(EACH);
        let token = if is_clients { token_of(key) } else { Token::from(self.vnode) << (Token::BITS - bits) | hash64(key) >> bits };
        KeyRef { namespace, token, key }
    }

    fn damaged(&self, what: Malformed) -> EngineError {
        EngineError::corrupt(&format!("the log of partition {}", self.vnode), 0, what)
    }

    async fn log(&self) -> Result<Log, EngineError> {
        let state = self.engine.read_value(self.key(GROUPS, STATE_KEY), 0).await?;
        state.map_or(Ok(Log::default()), |state| Log::decode(&state.bytes).map_err(|what| self.damaged(what)))
    }

    pub(super) async fn holding(&self) -> Result<Holding, EngineError> {
        let Log { applied, whole_at, entries } = self.log().await?;
        let last = entries.last().map_or(applied, |entry| EntryId { term: entry.term, index: applied.index + entries.len() as u64 });
        let is_converted = self.engine.read_value(self.key(GROUPS, DONE_KEY), 0).await?.is_some();
        Ok(Holding { is_converted, last, is_whole: last.index >= whole_at })
    }

    /// Applies all entries, also undecided ones: a leader may have answered them. Doing that twice changes nothing.
    pub(super) async fn apply_log(&self) -> Result<(), EngineError> {
        let log = self.log().await?;
        for (index, entry) in (log.applied.index + 1..).zip(log.entries) {
            let Data::Batch(mut payload) = entry.data else { continue };
            // A large batch has a cell of its own.
            if payload.is_empty() {
                let key = [index.to_be_bytes(), entry.term.to_be_bytes()].concat();
                let cell = self.engine.read_value(self.key(GROUPS, &key), 0).await?;
                payload = cell.ok_or_else(|| self.damaged(Malformed("a batch is gone")))?.bytes.into();
            }
            let batch = self.rows_of(&payload).map_err(|what| self.damaged(what))?;
            if !batch.is_empty() {
                self.engine.write_admitted(&batch)?;
            }
        }
        Ok(())
    }

    fn rows_of(&self, payload: &[u8]) -> Result<Batch, Malformed> {
        let (mut rows, mut batch) = (Reader::new(payload), Batch::new(false));
        rows.take(MOMENT_BYTES)?;
        while !rows.is_empty() {
            let namespace = u32::try_from(rows.varint()?).ok().filter(|id| *id != GROUPS && PARTITION_NAMESPACES.contains(id));
            let key = self.key(namespace.ok_or(Malformed("a row of another namespace"))?, rows.bytes()?);
            if vnode_of(key.token, self.vnodes) != self.vnode {
                return Err(Malformed("a row of another partition"));
            }
            batch.put_copy(key, Kind::Head, b"", &parse_cell(rows.bytes()?)?);
        }
        Ok(batch)
    }

    pub(super) fn mark_converted(&self) -> Result<(), EngineError> {
        let mut batch = Batch::new(true);
        batch.put_value(self.key(GROUPS, DONE_KEY), b"", self.engine.next_version(), 0);
        self.engine.write_admitted(&batch).map(drop)
    }
}

/// Deletes all that a core has in this format.
pub(super) async fn delete_all(engine: &Engine) -> Result<(), EngineError> {
    if !engine.namespaces().iter().any(|namespace| PARTITION_NAMESPACES.contains(namespace)) {
        return Ok(());
    }
    engine.flush().await?;
    let mut by_incarnation: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
    for (_, vnode) in engine.vnodes_with_data().await.into_iter().filter(|(namespace, _)| PARTITION_NAMESPACES.contains(namespace)) {
        by_incarnation.entry(engine.incarnation(vnode)).or_default().push(vnode);
    }
    for (incarnation, mut vnodes) in by_incarnation {
        vnodes.sort_unstable();
        vnodes.dedup();
        engine.void_vnodes(&vnodes, |namespace, _| PARTITION_NAMESPACES.contains(&namespace), incarnation).await?;
    }
    Ok(())
}
