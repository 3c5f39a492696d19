//! The folder of a replica. `data-N` has an engine's tables, and `log` has the Raft log since then. The file `START` names the current data
//! folder and says where the log begins. Replacing `START` is atomic, so it also switches to other data atomically.
//!
//! ```text
//! START = "RKSTART1" | node | times begun | N of the data | last log record that is not needed | term | vote
//!         | term, index of an entry that the tables have | term, index of the last entry of a copy that was dropped
//!         | members | checksum u64
//!         | a record that the tables have u64 | position u64 and name u64 of a life | checksum u64 of all before it; or zeros
//! ```
//!
//! Numbers are varints, and `ringkv_cluster::raft::codec` encodes the vote and the members. The magic is `RKSTART2` while the replica
//! acknowledges entries from memory (`interval`), and after it was killed until it has caught up. A clean stop writes `RKSTART1` again.
//!
//! The folder of a group that has ended is renamed to `databases-N.ended`, and then removed. The first segment of a new replica's log is
//! sparse behind 8 MiB.
//!
//! A lone node that becomes a cluster first links its tables into `databases.new`, and then renames that to `databases/data-0`.
//!
//! When a replica starts, the tables have what was decided up to some record. The entries behind it are taken from the log: those that are
//! decided at once, and the others when the group says that they are.

use super::Host;
use super::replica::Replica;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::{BLOCK_BYTES, VNODES_DEFAULT, is_of_database};
use ringkv_base::record::core_of;
use ringkv_cluster::raft::codec::{Payload, put_id, put_members, put_some, read_id, read_members, read_record, read_some};
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{Change, EntryId, NodeId};
use ringkv_cluster::raft::{Group, recover};
use ringkv_cluster::standing::Moment;
use ringkv_engine::Frozen;
use ringkv_engine::folder::recover::{NodeConfig, NodeStore, exists, remove_all};
use ringkv_engine::format::Identity;
use ringkv_engine::wal::end::LOG_END;
use ringkv_engine::wal::replay::WalReader;
use ringkv_engine::wal::segments::segment_number;
use ringkv_engine::{Engine, EngineConfig, EngineError, Seq, reading};
use ringkv_io::Boxed;
use ringkv_io::Io;
use ringkv_io::driver::op::OpenHow;
use ringkv_keyspace::leading::Snapshots;
pub(crate) use ringkv_peers::bridge::LOG_FOLDER as LOG;
use ringkv_peers::bridge::{ADOPTED_FOLDER, ENDED_SUFFIX, folder_of};
use ringkv_runtime::node::SNAPSHOTS_FOLDER;
use std::collections::VecDeque;
use std::path::Path;
use std::rc::Rc;

pub(crate) const START: &str = "START";
const START_NEW: &str = "START.new";
const MAGIC: &[u8; 8] = b"RKSTART1";
/// The magic of a `START` that has the mark of `interval`. An older version must refuse it, because it would vote as if it had lost
/// nothing.
const MAGIC_MARKED: &[u8; 8] = b"RKSTART2";
/// How a replica's data is laid out.
pub(crate) const LAYOUT: NodeConfig = NodeConfig { cores: 1, vnodes: VNODES_DEFAULT, identity: None, core_of };

/// The content of `START`: the state from which a replica recovers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Start {
    pub node: NodeId,
    /// How often this replica has started.
    pub lives: u32,
    /// The N of its folder `data-N`.
    pub data: u64,
    /// Records of the log up to here are not needed.
    pub released: Seq,
    /// The term, and the vote in it. Records of the log may have newer ones.
    pub ballot: (u64, Option<NodeId>),
    /// The tables include all entries up to this one, and perhaps more.
    pub applied: EntryId,
    /// The last entry that the replica had when it dropped its data. It still refuses its vote to candidates with an older log.
    pub dropped: EntryId,
    /// The configuration as of `applied`. It is empty if the replica knows no group.
    pub members: Members,
    /// The log may lack entries that the replica has sent receipts for (`cluster::raft::interval`).
    pub is_marked: bool,
    /// The tables have the engine's records up to here. Tables that end earlier were set back. It is 0 until they are first flushed.
    pub flushed: Seq,
    /// The life of the node that wrote the file. A file from before a healing names one that `STANDING` lacks.
    pub life: Option<Moment>,
}

impl Start {
    pub(crate) fn data_name(&self) -> String {
        format!("data-{}", self.data)
    }

    /// The identity that the log's files carry.
    pub(crate) fn identity(&self) -> Identity {
        Identity { cluster: 0, node: self.node }
    }

    /// Fails if the tables in `root`, which have the engine's records up to `last`, were set back.
    pub(crate) fn check_tables(&self, root: &Path, last: Seq) -> Result<(), EngineError> {
        let what = Malformed("its tables had more when the replica last ran, so they are older than its log");
        if last < self.flushed { Err(EngineError::corrupt(&root.display().to_string(), 0, what)) } else { Ok(()) }
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = if self.is_marked { MAGIC_MARKED } else { MAGIC }.to_vec();
        for number in [self.node, u64::from(self.lives), self.data, self.released, self.ballot.0] {
            put_varint(&mut out, number);
        }
        put_some(&mut out, self.ballot.1);
        put_id(&mut out, self.applied);
        put_id(&mut out, self.dropped);
        put_members(&mut out, &self.members);
        let sum = hash64(&out);
        out.extend_from_slice(&sum.to_le_bytes());
        if self.flushed > 0 || self.life.is_some() {
            out.extend_from_slice(&self.flushed.to_le_bytes());
            out.extend_from_slice(&self.life.unwrap_or_default().encode());
            out.extend_from_slice(&hash64(&out).to_le_bytes());
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<Start, Malformed> {
        let reader = &mut Reader::new(bytes);
        let is_marked = match &reader.array()? {
            MAGIC => false,
            MAGIC_MARKED => true,
            _ => return Err(Malformed("another magic, or a later format")),
        };
        let node = reader.varint()?;
        let lives = u32::try_from(reader.varint()?).map_err(|_| Malformed("an impossible number of lives"))?;
        let data = reader.varint()?;
        let released = reader.varint()?;
        let ballot = (reader.varint()?, read_some(reader)?);
        let applied = read_id(reader)?;
        let dropped = read_id(reader)?;
        let members = read_members(reader)?;
        let covered = bytes.len() - reader.rest().len();
        if reader.u64()? != hash64(&bytes[..covered]) {
            return Err(Malformed("checksum"));
        }
        let (flushed, life, sum) = (reader.u64()?, Some(Moment::read(reader)?).filter(|life| *life != Moment::default()), reader.u64()?);
        if (flushed, life, sum) != (0, None, 0) && sum != hash64(&bytes[..covered + 32]) {
            return Err(Malformed("checksum"));
        }
        Ok(Start { node, lives, data, released, ballot, applied, dropped, members, is_marked, flushed, life })
    }

    /// Replaces `START` in `root`. It is durable when this returns.
    pub(crate) async fn write(&self, io: &Io, root: &Path) -> Result<(), EngineError> {
        let new = root.join(START_NEW);
        let bytes = self.encode();
        let mut block = io.buf(BLOCK_BYTES);
        remove_all(io, &new).await?;
        let file = io.open(&new, OpenHow::Create).await?;
        block[..bytes.len()].copy_from_slice(&bytes);
        io.write(&file, 0, block, true).await?;
        io.rename(&new, &root.join(START)).await?;
        Ok(io.sync_dir(root).await?)
    }

    /// Returns `None` if no replica has started in `root` yet.
    pub(crate) async fn read(io: &Io, root: &Path) -> Result<Option<Start>, EngineError> {
        let path = root.join(START);
        let damaged = |what| EngineError::corrupt(&path.display().to_string(), 0, what);
        if !exists(io, &path).await? {
            return if exists(io, &root.join(LOG)).await? { Err(damaged(Malformed("the file is gone"))) } else { Ok(None) };
        }
        let (block, _) = reading::read(io, &io.open(&path, OpenHow::Read).await?, &path, 0, BLOCK_BYTES).await?;
        let start = Start::decode(&block).map_err(damaged)?;
        let has_parts = exists(io, &root.join(start.data_name())).await? && (start.released == 0 || exists(io, &root.join(LOG)).await?);
        if start.applied.index > 0 && !has_parts { Err(damaged(Malformed("its data or its log is gone"))) } else { Ok(Some(start)) }
    }
}

/// Begins a life of node `me` in `root`, and removes files that earlier lives have left over.
///
/// # Errors
/// Damage; of the disk.
pub(crate) async fn open(io: &Io, root: &Path, me: NodeId, host: &dyn Host) -> Result<Start, EngineError> {
    io.make_durable_dir(root).await?;
    let mut start = match Start::read(io, root).await? {
        Some(start) if start.node != me => {
            return Err(EngineError::corrupt(&root.display().to_string(), 0, Malformed("it belongs to another node")));
        }
        Some(start) => start,
        None => Start { node: me, data: 1, ..Start::default() },
    };
    start.life = host.check_start(&root.join(START), start.life)?;
    // The last process may have renamed `START` without a sync. It must be durable before the data of the previous `START` is removed.
    io.sync_dir(root).await?;
    for entry in io.list(root).await? {
        if ![START, LOG, &start.data_name()].contains(&entry.name.as_str()) {
            remove_all(io, &root.join(&entry.name)).await?;
        }
    }
    start.lives += 1;
    start.write(io, root).await?;
    io.make_durable_dir(&root.join(LOG)).await?;
    Ok(start)
}

/// Turns the snapshot of a formerly single node into the data of a replica: one shard, no plain values, and no log of its own. Returns
/// false if there is no such snapshot. Otherwise this life must end, because the engine's tasks end only with their scope.
///
/// # Errors
/// Damage; of the disk.
pub(crate) async fn adopt(io: &Io, root: &Path, me: NodeId, config: &EngineConfig) -> Result<bool, EngineError> {
    if !exists(io, &root.join(ADOPTED_FOLDER)).await? || Start::read(io, root).await?.is_some() {
        return Ok(false);
    }
    let store = NodeStore::open(io, &root.join(ADOPTED_FOLDER), LAYOUT).await?;
    Engine::read_old_logs(io, &store, config).await?;
    let (engine, _) = Engine::open(io, &store, config.clone()).await?;
    store.commit(io).await?;
    engine.void_vnodes(&Vec::from_iter(0..store.vnodes()), |namespace, _| !is_of_database(namespace), 0).await?;
    engine.close().await?;
    for entry in io.list(&store.shard_dir(0)).await?.iter().filter(|entry| entry.name == LOG_END || segment_number(&entry.name).is_some()) {
        io.remove(&store.shard_dir(0).join(&entry.name)).await?;
    }
    Start { node: me, applied: EntryId { term: 0, index: 1 }, ..Start::default() }.write(io, root).await?;
    Ok(true)
}

/// Removes the folder of a replica. A crash leaves it whole, or under a name that the next start removes.
pub(crate) async fn remove(io: &Io, root: &Path) -> Result<(), EngineError> {
    let ended = root.with_extension(ENDED_SUFFIX.trim_start_matches('.'));
    io.rename(root, &ended).await?;
    io.sync_dir(root.parent().unwrap_or(root)).await?;
    remove_all(io, &ended).await
}

/// What was recovered from the log.
pub(crate) struct Recovered {
    pub group: Group<Payload>,
    /// Indexes of entries, each with the sequence of its record.
    pub places: VecDeque<(u64, Seq)>,
    pub reader: WalReader,
}

/// Reads the log; changes nothing.
///
/// # Errors
/// Damage, and records that contradict each other; of the disk.
pub(crate) async fn read_log(io: &Io, root: &Path, start: &Start) -> Result<Recovered, EngineError> {
    let dir = root.join(LOG);
    let mut records = Vec::new();
    let mut places = VecDeque::new();
    let file = dir.display().to_string();
    let mut reader = WalReader::open(io, &dir, start.identity(), start.released).await?;
    let mut take = |seq, bytes: &[u8]| {
        let record = read_record(bytes).map_err(|what| EngineError::corrupt(&file, seq, what))?;
        if let Change::Entry { index, .. } = record.change {
            places.push_back((index, seq));
        }
        records.push(record);
        Ok(())
    };
    while reader.next_group(&mut take).await? {}
    let from = recover::Start { applied: start.applied, members: Rc::new(start.members.clone()) };
    let contradiction = |what| EngineError::Corrupt { file, offset: 0, what: format!("records contradict each other: {what:?}") };
    let mut group = Group::recover(start.node, from, records).map_err(contradiction)?;
    group.remember(start.ballot);
    Ok(Recovered { group, places, reader })
}

/// Puts the replica's data into the snapshot `to`. It names no members there, so a restored cluster founds its group anew.
///
/// # Errors
/// Of the disk.
pub(crate) async fn snapshot(replica: &Replica, frozen: Option<&Frozen>, to: &Path) -> Result<(), EngineError> {
    let io = &replica.io;
    let root = to.join(folder_of(replica.setup.nodes.group()));
    let start = Start { released: 0, members: Members::default(), is_marked: false, flushed: 0, life: None, ..replica.start() };
    // An earlier life may have ended in the middle of this snapshot.
    if exists(io, &root).await? {
        remove_all(io, &root).await?;
    }
    io.make_durable_dir(&root).await?;
    replica.link_data(frozen, &root.join(start.data_name())).await?;
    start.write(io, &root).await
}

/// The other copies in the snapshot are from before the cut. So this one has the newest log, and a restored group begins with it.
impl Snapshots for Replica {
    fn snapshot<'a>(&'a self, frozen: &'a Frozen, name: &'a str) -> Boxed<'a, Result<(), EngineError>> {
        Box::pin(async move { snapshot(self, Some(frozen), &self.setup.plan.data.with_file_name(SNAPSHOTS_FOLDER).join(name)).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_comes_back_and_damage_is_seen() {
        let (applied, dropped, members) = (EntryId { term: 2, index: 9 }, EntryId { term: 1, index: 5 }, Members::new(7, &[1, 2]));
        let start = Start { node: 1, lives: 3, data: 6, released: 8, ballot: (4, Some(2)), applied, dropped, members, ..Start::default() };
        let marked = Start { is_marked: true, flushed: 77, life: Some(Moment { position: 1, name: 2 }), ..start.clone() };
        assert!(start.encode().starts_with(b"RKSTART1") && marked.encode().starts_with(b"RKSTART2"));
        assert_eq!(Start::decode(&marked.encode()), Ok(marked));
        let mut bytes = start.encode();
        let len = bytes.len();
        assert_eq!(bytes[MAGIC.len()..len - 8], [1, 3, 6, 8, 4, 1, 2, 2, 9, 1, 5, 7, 2, 1, 2, 0, 0], "as later versions read it");
        bytes.resize(BLOCK_BYTES, 0);
        assert_eq!(Start::decode(&bytes), Ok(start));
        for at in 0..len + 32 {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(Start::decode(&changed).is_err(), "byte {at}");
        }
        assert_eq!(Start::default().data_name(), ADOPTED_FOLDER);
    }
}
