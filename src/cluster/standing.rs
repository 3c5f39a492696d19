//! Whether this node's data folder has all that the node ever acknowledged. Only then may it vote (rules I1 to I3).
//!
//! Each start draws a name, and adds it to the *chain* of the folder's lives. A *position* counts the writes of this record through all
//! lives, so it also rises while the node runs. Other nodes are *witnesses*: they store the name and the position that they have met. A
//! folder that was set back lacks that name, or its life of that name ends at a lower position. No clock takes part, and a later start
//! cannot mend the chain, because it draws another name.
//!
//! The calls come in this order:
//!
//! 1. `Standing::begin` reads the stored record, and begins a life.
//! 2. The node writes `next_record` whenever `is_due`, soon after `take_news` has any, twice a second, and when it stops. It calls
//!    `on_stored` when that is durable.
//! 3. Both ends of a new link send `introduction`, and `check` the other's. They then call `meet`, and wait until `has_stored`.
//! 4. Nodes send each other `testimony` now and then, and `hear` it. So a witness need not answer itself.
//! 5. A refused node heals on an empty folder (I4). The member that has that decided calls `retire` for the node's earlier folders.
//!
//! The chain vouches only for the record. So the record vouches for the rest of the folder: the owner of each log calls `note_log` while
//! it runs, and `lacks_records` before it uses the log again. A log also names the last life that opened it, because a log from before a
//! healing may be the longer one.

use crate::coordinator::Planted;
use crate::groups::GroupId;
use crate::topology::founding;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::{CORES_MAX, NODES_MAX, VNODES_DEFAULT};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The owner of a log calls `note_log` at most this long after the log has grown.
pub const NOTE_EVERY: Duration = Duration::from_millis(10);
/// The chain keeps so many lives. A witness of an older one proves nothing.
const CHAIN_MAX: usize = 1024;
/// So many folders of other nodes are remembered.
const FOLDERS_MAX: usize = 2 * NODES_MAX;
/// An introduction has at most so many lives of its receiver.
const INTRODUCED_MAX: usize = 64;
/// A folder has at most a log and a manifest for each core, and a log for each group.
const LOGS_MAX: usize = 2 * CORES_MAX + VNODES_DEFAULT as usize;
/// The bound of a stored record.
pub const RECORD_BYTES_MAX: usize = 7 * 8 + (CHAIN_MAX + LOGS_MAX) * 16 + FOLDERS_MAX * 48;
/// The name of a folder that had data before it had a chain. It may be a copy of any folder of its node.
const ANY_FOLDER: u64 = 0;
/// No chain has this moment.
const RETIRED: Moment = Moment { position: u64::MAX, name: 0 };

/// A node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Life {
    pub node: u64,
    /// Drawn when the folder was empty. A new node may get the id of one that has left, and owes nothing of that one's data.
    pub folder: u64,
    pub moment: Moment,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// It begins at 1.
    pub position: u64,
    pub name: u64,
}

impl Moment {
    /// Two `u64`: position and name.
    pub fn encode(self) -> Vec<u8> {
        [self.position, self.name].map(u64::to_le_bytes).concat()
    }

    /// # Errors
    /// The bytes end too soon.
    pub fn read(reader: &mut Reader<'_>) -> Result<Moment, Malformed> {
        Ok(Moment { position: reader.u64()?, name: reader.u64()? })
    }
}

/// Each life is four `u64`: node, folder, position and name.
pub fn encode_lives(lives: &[Life]) -> Vec<u8> {
    lives.iter().flat_map(|life| [life.node, life.folder, life.moment.position, life.moment.name]).flat_map(u64::to_le_bytes).collect()
}

/// # Errors
/// The bytes end within a life.
pub fn decode_lives(bytes: &[u8]) -> Result<Vec<Life>, Malformed> {
    let (reader, mut lives) = (&mut Reader::new(bytes), Vec::new());
    while !reader.is_empty() {
        lives.push(Life { node: reader.u64()?, folder: reader.u64()?, moment: Moment::read(reader)? });
    }
    Ok(lives)
}

/// What is known of one folder of another node. A position of 0 is nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Witnessed {
    /// This node has used a link with that life. Only a life that has passed the check against it takes its place.
    met: Moment,
    /// A later life that other nodes have told of.
    heard: Moment,
}

/// A log of the data folder.
#[derive(Clone, Copy, Debug)]
pub enum Log {
    Replica(GroupId),
    Core(u16),
    /// A core's manifest is the only record of the tables that a move has brought. Its length is `Engine::ingested`.
    Manifest(u16),
}

/// The keys of the cores' logs begin here.
const CORE_KEYS: u64 = 1 << 16;
const MANIFEST_KEYS: u64 = 2 * CORE_KEYS;

impl Log {
    fn key(self) -> u64 {
        match self {
            Log::Replica(group) => group.into(),
            Log::Core(core) => CORE_KEYS + u64::from(core),
            Log::Manifest(core) => MANIFEST_KEYS + u64::from(core),
        }
    }
}

/// What a start finds of a log.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// Its last record.
    pub last: u64,
    /// The first moment of the last life that opened it, if it names one.
    pub life: Option<Moment>,
}

/// How a node has served on a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Served {
    #[default]
    Never,
    /// It was a quorum by itself.
    Alone,
    /// It has used a link, so other replicas may have built on its votes.
    WithPeers,
}

/// Why the record must be written soon. Until it is, and witnesses have stored that, a disk can lose its newest writes unnoticed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum News {
    /// A log of another node has grown.
    Heard,
    /// A log of this node has grown. Witnesses must hear of the next position.
    Grown,
}

/// What the data folder stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// How often the cluster was restored. A restore sets all nodes back on purpose, and begins a new record.
    restores: u64,
    folder: u64,
    position: u64,
    is_refused: bool,
    /// Since all members last checked the folder.
    served: Served,
    /// The first moment of each life, oldest first.
    chain: VecDeque<Moment>,
    /// Of the folder's layout. In another one, the logs of the cores begin anew.
    generation: u64,
    /// A durable record of each log, by `Log::key`.
    logs: BTreeMap<u64, u64>,
    /// By node and folder.
    others: BTreeMap<(u64, u64), Witnessed>,
}

impl Record {
    /// All fields are `u64`: restores, folder, position, flags, the length of the chain, and its moments. Then come the generation, the
    /// number of logs, and key and record of each. The rest is node, folder and two moments for each folder of another node. Bit 0 of
    /// the flags is the refusal, and the next two are `Served`.
    pub fn encode(&self) -> Vec<u8> {
        let words = |moment: &Moment| [moment.position, moment.name];
        let flags = u64::from(self.is_refused) | (self.served as u64) << 1;
        let head = [self.restores, self.folder, self.position, flags, self.chain.len() as u64];
        let others = self.others.iter().flat_map(|(&(node, folder), it)| [[node, folder], words(&it.met), words(&it.heard)]).flatten();
        let logs = [self.generation, self.logs.len() as u64].into_iter().chain(self.logs.iter().flat_map(|(key, record)| [*key, *record]));
        head.into_iter().chain(self.chain.iter().flat_map(words)).chain(logs).chain(others).flat_map(u64::to_le_bytes).collect()
    }

    /// # Errors
    /// The bytes are no such record.
    pub fn decode(bytes: &[u8]) -> Result<Record, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (restores, folder, position, flags) = (reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?);
        let served = match flags >> 1 {
            0 => Served::Never,
            1 => Served::Alone,
            2 => Served::WithPeers,
            _ => return Err(Malformed("unknown flags")),
        };
        let chain: VecDeque<Moment> = (0..reader.u64()?).map(|_| Moment::read(reader)).collect::<Result<_, _>>()?;
        let generation = reader.u64()?;
        let logs: BTreeMap<u64, u64> = (0..reader.u64()?).map(|_| Ok((reader.u64()?, reader.u64()?))).collect::<Result<_, _>>()?;
        if chain.len() > CHAIN_MAX || logs.len() > LOGS_MAX || position > u64::MAX / 2 {
            return Err(Malformed("a record that no node can have"));
        }
        let mut others = BTreeMap::new();
        while !reader.is_empty() {
            others.insert((reader.u64()?, reader.u64()?), Witnessed { met: Moment::read(reader)?, heard: Moment::read(reader)? });
        }
        Ok(Record { restores, folder, position, is_refused: flags & 1 == 1, served, chain, generation, logs, others })
    }

    /// Whether the folder has been that of a node among others.
    pub fn knows_others(&self) -> bool {
        !self.others.is_empty()
    }

    /// The logs whose lengths are known.
    pub fn logs(&self) -> impl Iterator<Item = Log> + '_ {
        self.logs.keys().map(|&key| match key {
            ..CORE_KEYS => Log::Replica(key as GroupId),
            CORE_KEYS..MANIFEST_KEYS => Log::Core((key - CORE_KEYS) as u16),
            MANIFEST_KEYS.. => Log::Manifest((key - MANIFEST_KEYS) as u16),
        })
    }

    /// Whether a log has had more than what was found of it in this layout. A start must ask before it moves the data to other cores or
    /// finds the folder empty, because `Standing::begin` then forgets the logs.
    pub fn has_had_more(&self, restores: u16, generation: u64, log: Log, found: Found) -> bool {
        let is_short = (self.generation == generation || matches!(log, Log::Replica(_))) && self.lacks_records(log, found);
        self.restores == u64::from(restores) && (self.generation > generation || is_short)
    }

    fn lacks_records(&self, log: Log, found: Found) -> bool {
        let is_forgotten = |life: Moment| self.chain.len() == CHAIN_MAX && life.position < self.chain[0].position;
        let is_foreign = found.life.is_some_and(|life| !self.chain.contains(&life) && !is_forgotten(life));
        self.logs.get(&log.key()).is_some_and(|durable| *durable > found.last || is_foreign)
    }

    fn has_met(&self, life: &Life) -> bool {
        self.others.get(&(life.node, life.folder)).is_some_and(|it| it.met.name == life.moment.name && it.met.position > 0)
    }
}

/// What a start brings.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    pub node: u64,
    /// A random number.
    pub name: u64,
    pub restores: u16,
    /// Of the folder's layout.
    pub generation: u64,
    /// Nothing was ever stored in the data folder.
    pub is_empty: bool,
    pub planted: Option<Planted>,
}

/// The folder lacks a life of its node, or the end of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetBack {
    /// On this folder, before a witness answered.
    pub served: Served,
}

/// See the module. The default is that of a node which has not read its folder yet: it introduces itself to nobody.
#[derive(Debug, Default)]
pub struct Standing {
    node: u64,
    planted: Option<Planted>,
    record: Record,
    /// The last record of this life that is durable.
    stored: Option<Record>,
    /// The last one that was given out for writing.
    written: Option<Record>,
    news: Option<News>,
    /// In this life.
    served: Served,
    /// The nodes whose check this life has passed, and whether those were all members at the last write.
    checked_by: BTreeSet<u64>,
    is_checked_by_all: bool,
    /// The folder began empty in this life, or all members have checked it once.
    is_whole: bool,
    /// At the last write, the node had other members.
    has_witnesses: bool,
    /// As `Topology::founding` gives it. The node sets it whenever it has a topology.
    pub founding: u64,
    /// The last node of another founding that has called this one. The node takes it, and reports it.
    pub stranger: Option<u64>,
}

impl Standing {
    pub fn begin(stored: Option<Record>, start: Start) -> Standing {
        let folder = if start.is_empty { start.name.max(1) } else { ANY_FOLDER };
        let restores = start.restores.into();
        let mut record = stored.filter(|record| record.restores == restores && !start.is_empty).unwrap_or(Record {
            restores,
            folder,
            ..Record::default()
        });
        if std::mem::replace(&mut record.generation, start.generation) != start.generation {
            record.logs.retain(|key, _| *key < CORE_KEYS);
        }
        record.position += 1;
        if record.chain.len() == CHAIN_MAX {
            record.chain.pop_front();
        }
        record.chain.push_back(Moment { position: record.position, name: start.name });
        Standing { node: start.node, planted: start.planted, record, is_whole: start.is_empty, ..Standing::default() }
    }

    /// Once this is set, the node must end, and never serves from this folder again.
    pub fn set_back(&self) -> Option<SetBack> {
        self.record.is_refused.then_some(SetBack { served: self.record.served })
    }

    /// Whether the node has voted with others, and a member has yet to check its folder.
    pub fn votes_unchecked(&self) -> bool {
        self.record.served == Served::WithPeers
    }

    /// The name of this life, while a member that has yet to check the folder may know a later life.
    pub fn doubted_life(&self) -> Option<u64> {
        self.record.chain.back().filter(|_| self.has_witnesses && !self.is_whole).map(|life| life.name)
    }

    /// Whether a later start would know from this record that the node may have voted unchecked.
    fn shows_service(&self, stored: &Record) -> bool {
        self.is_checked_by_all || stored.served >= self.served
    }

    /// Whether a link, or the node's end, waits for a write of the record.
    pub fn is_due(&self) -> bool {
        let is_stored = |stored: &Record| {
            let has = |(key, it): (_, &Witnessed)| stored.others.get(key).map_or(0, |known| known.met.name) == it.met.name;
            stored.is_refused == self.record.is_refused && self.shows_service(stored) && self.record.others.iter().all(has)
        };
        !self.stored.as_ref().is_some_and(is_stored)
    }

    /// The record to write. If it has too many folders, those of former members go first.
    pub fn next_record(&mut self, members: &[u64]) -> Record {
        if self.checked_by.len() > FOLDERS_MAX {
            self.checked_by.retain(|node| members.contains(node));
        }
        let mut witnesses = members.iter().filter(|node| **node != self.node).peekable();
        self.has_witnesses = witnesses.peek().is_some();
        self.is_checked_by_all = !self.record.is_refused && self.has_witnesses && witnesses.all(|node| self.checked_by.contains(node));
        self.is_whole |= self.is_checked_by_all;
        self.record.served = if self.is_checked_by_all { Served::Never } else { self.record.served.max(self.served) };
        let others = &mut self.record.others;
        if others.len() > FOLDERS_MAX {
            others.retain(|(node, _), _| members.contains(node));
        }
        while others.len() > FOLDERS_MAX {
            others.pop_first();
        }
        self.record.position += 1;
        self.written.insert(self.record.clone()).clone()
    }

    pub fn on_stored(&mut self, record: Record) {
        self.stored = Some(record);
    }

    /// The log is durable up to this record.
    pub fn note_log(&mut self, log: Log, durable: u64) {
        if self.record.logs.insert(log.key(), durable) != Some(durable) {
            self.add_news(News::Grown);
        }
    }

    pub fn add_news(&mut self, news: News) {
        self.news = self.news.max(Some(news)).filter(|_| !Planted::PositionLags.is_in(self.planted));
    }

    /// Call it before `next_record`.
    pub fn take_news(&mut self) -> Option<News> {
        self.news.take()
    }

    /// The log is gone, cut short, or from another copy of the folder.
    pub fn lacks_records(&self, log: Log, found: Found) -> bool {
        self.record.lacks_records(log, found)
    }

    /// What a log names once it has passed that check. None: this life is not durable yet, so a later chain may lack it.
    pub fn life(&self) -> Option<Moment> {
        self.stored.as_ref()?.chain.back().copied()
    }

    /// Returns true once that is durable. Only then may the log be removed.
    pub fn forget_log(&mut self, log: Log) -> bool {
        self.record.logs.remove(&log.key());
        // A write may be under way with a record from before the removal.
        [&self.stored, &self.written].into_iter().flatten().all(|record| !record.logs.contains_key(&log.key()))
    }

    /// This node's life, and then the lives of the nodes that are meant. None: its own life is not durable yet, or it is refused.
    pub fn testimony(&self, is_meant: impl Fn(u64) -> bool) -> Option<Vec<Life>> {
        let stored = self.stored.as_ref().filter(|_| !self.record.is_refused)?;
        let own = Life { node: self.node, folder: stored.folder, moment: Moment { position: stored.position, ..*stored.chain.back()? } };
        let others = self.record.others.iter().filter(|((node, _), _)| is_meant(*node));
        let others = others.flat_map(|(&(node, folder), it)| [it.met, it.heard].map(|moment| Life { node, folder, moment }));
        Some([own].into_iter().chain(others.filter(|life| life.moment.position > 0)).collect())
    }

    /// The `testimony` for the other end of a new link.
    pub fn introduction(&self, to: u64) -> Option<Vec<Life>> {
        let mut lives = self.testimony(|node| node == to)?;
        lives.truncate(1 + INTRODUCED_MAX);
        Some(lives)
    }

    /// Comes before `check`. Nodes of two foundings get no link, and are no witnesses of each other.
    pub fn shares_founding(&mut self, node: u64, theirs: u64) -> bool {
        let is_stranger = founding::differ(self.founding, theirs);
        self.stranger = is_stranger.then_some(node).or(self.stranger);
        !is_stranger
    }

    /// Whether this folder has every life of its node that another node's testimony has. If not, it is refused for good.
    pub fn check(&mut self, lives: &[Life]) -> bool {
        let Record { folder, position, chain, .. } = &self.record;
        let is_ours = |life: &&Life| life.node == self.node && (life.folder == *folder || *folder == ANY_FOLDER);
        let mut witnessed = lives.iter().filter(is_ours).filter(|_| !Planted::OlderFolderServes.is_in(self.planted));
        let lacks_one = witnessed.any(|Life { moment, .. }| {
            let life = chain.partition_point(|first| first.position <= moment.position).checked_sub(1);
            life.is_some_and(|life| chain[life].name != moment.name || moment.position > *position)
        });
        if lacks_one {
            (self.record.is_refused, self.record.served) = (true, self.record.served.max(self.served));
        }
        self.checked_by.extend(lives.first().map(|sender| sender.node).filter(|node| *node != self.node));
        !self.record.is_refused
    }

    /// The other end of a link has passed the check against `told`, this node's introduction. Returns false if this node has met another
    /// life of it meanwhile. The link must then begin again.
    pub fn meet(&mut self, life: Life, told: &[Life]) -> bool {
        let it = self.record.others.entry((life.node, life.folder)).or_default();
        let has_passed =
            |moment: Moment| moment.position == 0 || moment.name == life.moment.name || told.contains(&Life { moment, ..life });
        if !has_passed(it.met) || life.moment.position == 0 {
            return false;
        }
        if has_passed(it.heard) {
            it.heard = Moment::default();
        }
        it.met = if it.met.name == life.moment.name { it.met.max(life.moment) } else { life.moment };
        self.served = Served::WithPeers;
        true
    }

    /// Whether a link with this life may be used.
    pub fn has_stored(&self, life: &Life) -> bool {
        !self.record.is_refused && self.stored.as_ref().is_some_and(|stored| stored.has_met(life) && self.shows_service(stored))
    }

    /// The node serves, and has a quorum without any link.
    pub fn vote_alone(&mut self) {
        self.served = self.served.max(Served::Alone);
    }

    /// The folders that another node is known to have had.
    pub fn folders_of(&self, node: u64) -> Vec<u64> {
        self.record.others.range((node, 0)..=(node, u64::MAX)).map(|((_, folder), _)| *folder).collect()
    }

    /// From now on the node is refused on these folders, even on their newest copies: it acknowledges writes on another one.
    pub fn retire(&mut self, node: u64, folders: &[u64]) {
        self.record.others.extend(folders.iter().map(|folder| ((node, *folder), Witnessed { met: RETIRED, heard: Moment::default() })));
    }

    /// Takes in another node's testimony.
    pub fn hear(&mut self, lives: &[Life], is_member: impl Fn(u64) -> bool) {
        self.check(lives);
        for &Life { node, folder, moment } in lives.iter().filter(|life| life.node != self.node && is_member(life.node)).take(FOLDERS_MAX) {
            let it = self.record.others.entry((node, folder)).or_default();
            if moment.name == it.met.name {
                it.met = it.met.max(moment);
            } else if moment.position > it.met.position {
                it.heard = it.heard.max(moment);
            }
        }
    }
}

/// The standing of a node, for all its cores.
#[derive(Debug, Default)]
pub struct SharedStanding {
    standing: Mutex<Standing>,
    /// The record lags, so witnesses could not tell later copies of the folder apart. The node's logs wait meanwhile.
    pub holds_logs: Arc<AtomicBool>,
}

impl SharedStanding {
    pub fn lock(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says whether a write of the record has failed or takes long. That matters only in a life that has met a witness.
    pub fn set_lagging(&self, is_lagging: bool) {
        self.holds_logs.store(is_lagging && self.lock().served == Served::WithPeers, Relaxed);
    }
}

#[cfg(test)]
mod tests;
