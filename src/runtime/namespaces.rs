//! Namespaces: what a name means. Kept as cells of the system's namespace by core 0, known to every core as an immutable table.
//!
//! The table of namespaces is a format varint, the number of rows varint, and the rows. The lowest format that can hold the rows is
//! written, and older programs refuse a later one. Each format adds to the one before:
//!
//! - 1: the row: number varint, name (bytes), default time to live in ms varint, durability u8 (0 sync, 1 interval).
//! - 2: compression u8 (0 none, 1 LZ4).
//! - 3: levels u16, in the bits of a request's flags.
//! - 4: replicas u8: 1, 3 or 5.
//! - 5: policy as `--on-conflict` takes it, or `strict` (bytes), and its database u8 (255: none). After the rows: names and texts of merge
//!   functions (bytes each).
//! - 6: no field: strict namespaces are databases.
//! - 7: before the functions, the removed namespaces: their count (varint), and for each its number (varint) and whether it was strict
//!   (u8).
//! - 8: after those, the choice of the Redis Cluster port: a namespace's name (bytes), empty for database 0.
//! - 9: at each row's end, whether its default time to live covers all types (u8). A u8 before the choice says whether there is one.
//! - 10: after that, whether the row has ties (u8), and those as `ringkv_regions::ties` writes them.
//! - 11: after that, the row's limit of size in bytes (varint, 0: none).
//! - 12: after that, the row's first number (varint).

use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{
    DATABASE_NAMESPACE_FIRST, DATABASES, LATER_NAMESPACE_FIRST, MERGE_FUNCTION_BYTES_MAX, MERGE_FUNCTIONS_MAX, NAMESPACE_NAME_BYTES_MAX,
    NAMESPACES_MAX, RF_DEFAULT, RFS, VOLUMES,
};
use ringkv_base::record::{NAMESPACE_DEFAULT, NAMESPACE_SYSTEM, NamespaceId};
use ringkv_conflict::merge::BUILT_IN;
use ringkv_conflict::policy::Policy;
use ringkv_regions::ties::{SinkKind, Ties};
use ringkv_regions::wire::Wire;
use ringkv_wire::call::NEEDS_DELETES;
use ringkv_wire::command::{LevelsAsked, NamespaceChange, NamespaceSpec};
use ringkv_wire::native::{level_flags, levels_of};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// How its tables are kept.
pub use ringkv_wire::command::Compression;
/// When a write is acknowledged.
pub use ringkv_wire::command::Durability;

/// Two histories of a cluster draw the same id in one of so many cases. The ids last for half a million such draws.
const IDS_SKIPPED_MAX: u64 = 1 << 14;

/// One namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    /// Its keys are stored under this id. It gets a new one each time it is emptied.
    pub id: NamespaceId,
    /// The id that clients see and send. It stays when the namespace is emptied.
    pub first_id: NamespaceId,
    pub name: String,
    /// Given to puts that name no time to live; 0: none.
    pub default_ttl_ms: u64,
    pub durability: Durability,
    pub compression: Compression,
    /// Of requests that name none; a quorum where this names none either.
    pub levels: LevelsAsked,
    /// How many replicas it was created with. The topology has a later number (`Topology::copies_of`), and that of a strict one.
    pub replicas: u8,
    pub policy: Policy,
    /// The number under which the Redis port shows it; only with a conflict policy.
    pub database: Option<u8>,
    /// Its regions, archives and consumers. It is `None` until it has had one.
    pub ties: Option<Arc<Ties>>,
}

impl Namespace {
    /// What the contexts of a conflict policy are bound to. It is the same in all regions.
    pub fn realm(&self) -> u64 {
        let shared = self.ties.as_ref().map(|ties| ties.realm).filter(|realm| *realm != 0);
        shared.unwrap_or_else(|| hash64_seeded(self.name.as_bytes(), self.first_id.into()))
    }

    pub fn has_sink(&self, kind: SinkKind) -> bool {
        self.ties.as_ref().is_some_and(|ties| ties.of_kind(kind).next().is_some())
    }
}

/// The namespaces of the engine in which a strict namespace lies, by its volume. Some are spare.
pub const fn named_namespaces(volume: u8) -> Range<NamespaceId> {
    const EACH: u32 = 8;
    let first = 2 * DATABASE_NAMESPACE_FIRST + (volume - DATABASES) as u32 * EACH;
    first..first + EACH
}

/// All namespaces of a node, in order of ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceTable {
    rows: Vec<Namespace>,
    /// The Lua texts of merge functions, by name.
    functions: BTreeMap<String, Vec<u8>>,
    /// Its strict namespaces are databases. In a table of an earlier release they wait for `front::strict::convert`.
    is_converted: bool,
    /// The ids of removed namespaces, each with whether it was strict. They are not given again, since late writes may still come.
    /// Of the later ids, only the strict ones and the highest are kept.
    removed: BTreeMap<NamespaceId, bool>,
    port_choice: Option<PortChoice>,
    /// The strict namespaces whose default time to live covers all types. In the others it covers only puts.
    ttl_covers_all: BTreeSet<NamespaceId>,
    /// The limits of size. None is 0.
    max_bytes: BTreeMap<NamespaceId, u64>,
}

/// What the port for Redis Cluster clients shows on a node whose flags do not say it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortChoice {
    FirstDatabase,
    Namespace(String),
}

impl PortChoice {
    /// The name of the namespace. It is empty for database 0.
    pub fn as_word(&self) -> &str {
        if let PortChoice::Namespace(name) = self { name } else { "" }
    }

    pub fn of_word(word: &[u8]) -> Option<PortChoice> {
        match std::str::from_utf8(word).ok()? {
            "" => Some(PortChoice::FirstDatabase),
            name => is_name(name).then(|| PortChoice::Namespace(name.to_owned())),
        }
    }
}

/// Why a namespace was not made or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NamespaceError {
    Exists,
    Missing,
    BadName,
    TooMany,
    BadReplicas,
    /// About policies and merge functions.
    Refused(&'static str),
}

impl NamespaceError {
    pub fn sentence(self) -> &'static str {
        match self {
            NamespaceError::Exists => "a namespace of that name exists",
            NamespaceError::Missing => "no namespace of that name",
            NamespaceError::BadName => "a namespace's name has 1 to 64 letters, digits, '-', '_' or '.'",
            NamespaceError::TooMany => "no more namespaces fit; of the strict ones, removed ones count too",
            NamespaceError::BadReplicas => "a namespace has 1, 3 or 5 replicas",
            NamespaceError::Refused(why) => why,
        }
    }
}

const ROW_FORMAT: u64 = 1;
/// Rows end with their compression. Written only where one has some, so that builds that do not know it read the others.
const ROW_FORMAT_COMPRESSED: u64 = 2;
/// Rows end with their compression and their levels, two bytes. Written only where one has levels.
const ROW_FORMAT_LEVELS: u64 = 3;
/// Rows end with their compression, their levels, two bytes, and their number of replicas. Written only where one has another than usual.
const ROW_FORMAT_REPLICAS: u64 = 4;
/// Rows also end with their policy and database, and merge functions follow them. Written only where there is one of these.
const ROW_FORMAT_POLICIES: u64 = 5;
/// The same rows. Written once strict namespaces are databases.
const ROW_FORMAT_CONVERTED: u64 = 6;
/// Removed namespaces stand between the rows and the functions. Written only if there are some.
const ROW_FORMAT_REMOVED: u64 = 7;
/// The port's choice follows the removed namespaces. Written only if there is one.
const ROW_FORMAT_PORT: u64 = 8;
/// Rows also end with whether their default time to live covers all types. A byte says whether the port's choice follows.
const ROW_FORMAT_TTL: u64 = 9;
/// Rows also end with their ties. Written only if one has some.
const ROW_FORMAT_TIES: u64 = 10;
/// Rows also end with their limit of size. Written only if one has a limit.
const ROW_FORMAT_SIZES: u64 = 11;
/// Rows also end with their first id. Written only if one was emptied.
const ROW_FORMAT_EMPTIED: u64 = 12;
const DEFAULT_NAME: &str = "default";
pub const PAUSED: &str = "strict namespaces pause until all nodes are upgraded and their data is converted";
const NO_DATABASE: u8 = u8::MAX;
/// A replica that lost its last writes would overwrite them at the others (C1).
const ALWAYS_SYNC: NamespaceError = NamespaceError::Refused("a strict namespace, and one with a conflict policy, has durability sync");
/// The key in the system's namespace under which the table lies.
pub(crate) const TABLE_KEY: &[u8] = b"namespaces";

impl NamespaceTable {
    /// What a fresh node has: the default namespace.
    pub fn fresh(durability: Durability) -> NamespaceTable {
        let (id, name, compression, levels) = (NAMESPACE_DEFAULT, DEFAULT_NAME.to_owned(), Compression::None, LevelsAsked::default());
        let (first_id, replicas, policy, database, ties) = (id, RF_DEFAULT as u8, Policy::Newest, None, None);
        let row = Namespace { id, first_id, name, default_ttl_ms: 0, durability, compression, levels, replicas, policy, database, ties };
        let (functions, removed, ttl_covers_all, max_bytes) = Default::default();
        NamespaceTable { rows: vec![row], functions, is_converted: false, removed, port_choice: None, ttl_covers_all, max_bytes }
    }

    pub fn rows(&self) -> &[Namespace] {
        &self.rows
    }

    /// The rows as clients list them: by age, which emptying does not change.
    pub fn rows_by_age(&self) -> Vec<&Namespace> {
        let mut rows = Vec::from_iter(&self.rows);
        rows.sort_by_key(|row| row.first_id);
        rows
    }

    pub fn get(&self, id: NamespaceId) -> Option<&Namespace> {
        // The default namespace is nearly always asked for, and it is the first.
        self.rows.first().filter(|row| row.id == id).or_else(|| self.rows.iter().find(|row| row.id == id))
    }

    pub fn by_name(&self, name: &str) -> Option<&Namespace> {
        self.rows.iter().find(|row| row.name == name)
    }

    /// The namespace that a request means by this number. Clients keep the first id of an emptied namespace. They keep the first number
    /// of `default` also when it is made anew.
    pub fn meant_by(&self, id: NamespaceId) -> Option<&Namespace> {
        let is_meant = |row: &&Namespace| row.id == id || row.first_id == id || id == NAMESPACE_DEFAULT && row.name == DEFAULT_NAME;
        self.rows.iter().find(is_meant)
    }

    pub fn has_emptied(&self) -> bool {
        self.rows.iter().any(|row| row.id != row.first_id)
    }

    /// The table in which a namespace has no keys: it has a new id and so many replicas, and its old id is removed.
    pub fn emptied(&self, name: &str, replicas: u8) -> Result<NamespaceTable, NamespaceError> {
        let row = self.by_name(name).ok_or(NamespaceError::Missing)?;
        if row.policy == Policy::Strict {
            return Err(NamespaceError::Refused("a strict namespace is emptied by FLUSHDB"));
        }
        // Regions, archives and consumers learn only of deletes. A paused table must keep the format of the earlier release.
        if row.ties.as_ref().is_some_and(|ties| !ties.sinks.is_empty()) || self.is_paused() {
            return Err(NamespaceError::Refused(NEEDS_DELETES));
        }
        Ok(self.with_successor(row, Namespace { id: self.next_id()?, replicas, ..row.clone() }))
    }

    /// The table in which `new`, which has the next id, takes the place of `old` and its limit of size.
    fn with_successor(&self, old: &Namespace, new: Namespace) -> NamespaceTable {
        let mut table = self.converted();
        table.remove(old);
        table.max_bytes.extend(self.max_bytes(old.id).map(|max_bytes| (new.id, max_bytes)));
        table.rows.push(new);
        table
    }

    /// The table with other ties of a namespace. `anew` removes it, and makes an empty one like it with so many replicas.
    pub fn with_ties(&self, name: &str, ties: Ties, anew: Option<u8>) -> Result<NamespaceTable, NamespaceError> {
        let row = Namespace { ties: Some(Arc::new(ties)), ..self.by_name(name).ok_or(NamespaceError::Missing)?.clone() };
        if self.is_paused() {
            return Err(NamespaceError::Refused(PAUSED));
        }
        if let Some(replicas) = anew {
            let id = self.next_id()?;
            return Ok(self.with_successor(&row, Namespace { id, first_id: id, replicas, ..row.clone() }));
        }
        let mut table = self.converted();
        table.rows.retain(|other| other.id != row.id);
        table.rows.insert(table.rows.partition_point(|other| other.id < row.id), row);
        Ok(table)
    }

    /// The table that leaves up to `IDS_SKIPPED_MAX` ids out, by a random number.
    pub fn skipping_ids(&self, random: u64) -> NamespaceTable {
        let mut table = self.converted();
        let last_id = self.last_id().max(LATER_NAMESPACE_FIRST).saturating_add(1 + (random % IDS_SKIPPED_MAX) as NamespaceId);
        table.removed.retain(|id, is_strict| *is_strict || *id < LATER_NAMESPACE_FIRST);
        table.removed.insert(last_id.min(NamespaceId::MAX - 1), false);
        if table.last_id() > self.last_id() && !self.is_paused() { table } else { self.clone() }
    }

    fn next_id(&self) -> Result<NamespaceId, NamespaceError> {
        match self.last_id() {
            last if last as usize == NAMESPACES_MAX => Ok(LATER_NAMESPACE_FIRST),
            last => last.checked_add(1).filter(|id| *id < NamespaceId::MAX).ok_or(NamespaceError::TooMany),
        }
    }

    /// The table with one more namespace.
    pub fn with(&self, spec: &NamespaceSpec<'_>) -> Result<NamespaceTable, NamespaceError> {
        let NamespaceSpec { name, default_ttl_ms, durability, compression, levels, replicas } = *spec;
        if !is_name(name) {
            return Err(NamespaceError::BadName);
        }
        if self.by_name(name).is_some() {
            return Err(NamespaceError::Exists);
        }
        if self.rows.len() >= NAMESPACES_MAX {
            return Err(NamespaceError::TooMany);
        }
        if !RFS.contains(&usize::from(replicas)) {
            return Err(NamespaceError::BadReplicas);
        }
        let id = self.next_id()?;
        let mut table = self.clone();
        let (name, policy) = (name.to_owned(), Policy::Newest);
        table.rows.push(Namespace {
            id,
            first_id: id,
            name,
            default_ttl_ms,
            durability,
            compression,
            levels,
            replicas,
            policy,
            database: None,
            ties: None,
        });
        Ok(table)
    }

    /// The table with one namespace changed; `None` leaves as it is.
    pub fn altered(&self, change: &NamespaceChange<'_>) -> Result<NamespaceTable, NamespaceError> {
        let mut table = self.clone();
        let row = table.rows.iter_mut().find(|row| row.name == change.name).ok_or(NamespaceError::Missing)?;
        row.default_ttl_ms = change.default_ttl_ms.unwrap_or(row.default_ttl_ms);
        row.durability = change.durability.unwrap_or(row.durability);
        row.compression = change.compression.unwrap_or(row.compression);
        row.levels = change.levels.or(row.levels);
        if row.policy != Policy::Newest && row.durability != Durability::Sync { Err(ALWAYS_SYNC) } else { Ok(table) }
    }

    /// The table with one more namespace, which has a conflict policy.
    pub fn with_policy(&self, spec: &NamespaceSpec<'_>, policy: Policy) -> Result<NamespaceTable, NamespaceError> {
        if matches!(&policy, Policy::Merge(name) if !BUILT_IN.contains(&name.as_str()) && !self.functions.contains_key(name)) {
            let why = "no such merge function: there are max, min, longest, union, json, and those of `ringkv merge store`";
            return Err(NamespaceError::Refused(why));
        }
        if policy != Policy::Newest && spec.durability != Durability::Sync {
            return Err(ALWAYS_SYNC);
        }
        if policy == Policy::Strict && usize::from(spec.replicas) != RF_DEFAULT {
            return Err(NamespaceError::Refused("a strict namespace has 3 replicas, or 5 after `ringkv cluster replicas 5`"));
        }
        if policy == Policy::Strict && self.is_paused() {
            return Err(NamespaceError::Refused(PAUSED));
        }
        if policy == Policy::Strict && self.volumes().count() + self.removed_volumes().count() >= usize::from(VOLUMES - DATABASES) {
            return Err(NamespaceError::TooMany);
        }
        let mut table = self.with(spec)?;
        table.is_converted |= policy == Policy::Strict;
        table.rows.last_mut().expect("just added").policy = policy;
        Ok(table)
    }

    /// The table in which the default time to live of the newest namespace, a strict one, may cover all types.
    pub fn with_ttl_covering(mut self, covers_all: bool) -> NamespaceTable {
        self.ttl_covers_all.extend(self.rows.last().map(|row| row.id).filter(|_| covers_all));
        self
    }

    pub fn ttl_covers_all(&self, id: NamespaceId) -> bool {
        self.ttl_covers_all.contains(&id)
    }

    /// The table in which a namespace has this limit of size, or with 0 none.
    pub fn with_max_bytes(&self, name: &str, max_bytes: u64) -> Result<NamespaceTable, NamespaceError> {
        let id = self.by_name(name).ok_or(NamespaceError::Missing)?.id;
        if self.is_paused() {
            return Err(NamespaceError::Refused(PAUSED));
        }
        let mut table = if max_bytes > 0 { self.converted() } else { self.clone() };
        table.max_bytes.remove(&id);
        table.max_bytes.extend((max_bytes > 0).then_some((id, max_bytes)));
        Ok(table)
    }

    /// The limit on one copy of a namespace's live keys and values.
    pub fn max_bytes(&self, id: NamespaceId) -> Option<u64> {
        self.max_bytes.get(&id).copied()
    }

    /// The table in which a namespace stands behind a number of the Redis port, or behind none.
    pub fn with_database(&self, name: &str, database: Option<u8>) -> Result<NamespaceTable, NamespaceError> {
        let mut table = self.clone();
        let row = table.rows.iter_mut().find(|row| row.name == name).ok_or(NamespaceError::Missing)?;
        row.database = database;
        Err(NamespaceError::Refused(match database {
            Some(DATABASES..) => "a database has a number from 0 to 15",
            Some(_) if row.policy == Policy::Strict => "Redis clients reach a strict namespace on the port of --redis-cluster-port",
            Some(_) if row.policy == Policy::Newest => "only a namespace with a conflict policy can stand behind a database",
            Some(number) if self.behind(number).is_some_and(|other| other.name != name) => "another namespace stands behind that database",
            _ => return Ok(table),
        }))
    }

    /// The table with a merge function stored, replaced, or without a text removed.
    pub fn with_function(&self, name: &str, text: Option<&[u8]>) -> Result<NamespaceTable, NamespaceError> {
        let mut table = self.clone();
        let was_there = table.functions.remove(name).is_some();
        table.functions.extend(text.map(|text| (name.to_owned(), text.to_vec())));
        Err(NamespaceError::Refused(match text {
            _ if !is_name(name) => "a function's name has 1 to 64 letters, digits, '-', '_' or '.'",
            _ if BUILT_IN.contains(&name) => "a function of that name is built in",
            _ if table.functions.len() > MERGE_FUNCTIONS_MAX => "at most 32 merge functions can be stored",
            Some(text) if text.len() > MERGE_FUNCTION_BYTES_MAX => "a merge function has at most 16 KiB",
            None if !was_there => "no function of that name",
            None if self.rows.iter().any(|row| row.policy == Policy::Merge(name.to_owned())) => "a namespace uses that function",
            _ => return Ok(table),
        }))
    }

    pub fn functions(&self) -> &BTreeMap<String, Vec<u8>> {
        &self.functions
    }

    /// The namespace that stands behind a number of the Redis port.
    pub fn behind(&self, database: u8) -> Option<&Namespace> {
        self.rows.iter().find(|row| row.database == Some(database))
    }

    /// Programs that know no conflict policies cannot read it.
    pub fn has_policies(&self) -> bool {
        !self.functions.is_empty() || self.rows.iter().any(|row| row.policy != Policy::Newest)
    }

    /// The strict namespace of this name, or without a name the oldest.
    pub fn strict(&self, name: Option<&str>) -> Option<&Namespace> {
        self.rows.iter().find(|row| row.policy == Policy::Strict && name.is_none_or(|name| row.name == name))
    }

    pub fn port_choice(&self) -> Option<&PortChoice> {
        self.port_choice.as_ref()
    }

    /// The table with the port's choice, unless it has one. The first choice stays for good.
    pub fn with_port_choice(&self, choice: PortChoice) -> Result<NamespaceTable, NamespaceError> {
        if self.is_paused() {
            return Err(NamespaceError::Refused(PAUSED));
        }
        Ok(NamespaceTable { port_choice: self.port_choice.clone().or(Some(choice)), ..self.converted() })
    }

    pub fn has_strict(&self) -> bool {
        self.strict(None).is_some()
    }

    /// The strict namespaces with their volumes. A removed namespace keeps its volume, so these stay.
    pub fn volumes(&self) -> impl Iterator<Item = (u8, &Namespace)> {
        let strict = self.rows.iter().filter(|row| row.policy == Policy::Strict);
        strict.enumerate().filter_map(|(before, row)| Some((self.volume_behind(before, row.id)?, row)))
    }

    /// The volume of the strict namespace `id`, which has so many strict rows before it.
    fn volume_behind(&self, rows: usize, id: NamespaceId) -> Option<u8> {
        (DATABASES..VOLUMES).nth(rows + self.removed.range(..id).filter(|(_, is_strict)| **is_strict).count())
    }

    /// The highest id that was ever given.
    pub fn last_id(&self) -> NamespaceId {
        self.rows.last().map(|row| row.id).max(self.removed.keys().next_back().copied()).unwrap_or(NAMESPACE_SYSTEM)
    }

    pub fn is_removed(&self, id: NamespaceId) -> bool {
        self.removed.contains_key(&id) || (LATER_NAMESPACE_FIRST..self.last_id()).contains(&id) && self.get(id).is_none()
    }

    pub fn removed_volumes(&self) -> impl Iterator<Item = u8> {
        let strict = self.removed.iter().filter(|(_, is_strict)| **is_strict);
        strict.filter_map(|(id, _)| self.volume_behind(self.volumes().filter(|(_, row)| row.id < *id).count(), *id))
    }

    /// The table without a namespace.
    pub fn without(&self, name: &str) -> Result<NamespaceTable, NamespaceError> {
        let row = self.by_name(name).ok_or(NamespaceError::Missing)?;
        if row.name == DEFAULT_NAME {
            return Err(NamespaceError::Refused("the namespace default cannot be removed"));
        }
        if row.has_sink(SinkKind::Region) {
            return Err(NamespaceError::Refused("the namespace is linked to other regions; `ringkv region unlink` comes first"));
        }
        if self.is_paused() {
            return Err(NamespaceError::Refused(PAUSED));
        }
        let mut table = self.converted();
        table.remove(row);
        Ok(table)
    }

    fn remove(&mut self, row: &Namespace) {
        let last_id = self.last_id();
        self.rows.retain(|other| other.id != row.id);
        self.ttl_covers_all.remove(&row.id);
        self.max_bytes.remove(&row.id);
        self.removed.insert(row.id, row.policy == Policy::Strict);
        self.removed.retain(|id, is_strict| *is_strict || *id < LATER_NAMESPACE_FIRST || *id == last_id);
    }

    pub fn volume_of(&self, id: NamespaceId) -> Option<u8> {
        self.volumes().find(|(_, row)| row.id == id).map(|(volume, _)| volume)
    }

    /// Only an earlier release could make so many.
    pub fn has_strict_without_volume(&self) -> bool {
        self.rows.iter().filter(|row| row.policy == Policy::Strict).count() > self.volumes().count()
    }

    /// Whether there are strict namespaces of an earlier release, which serve no client until they are converted.
    #[inline]
    pub fn is_paused(&self) -> bool {
        !self.is_converted && self.has_strict()
    }

    /// The table after that.
    pub fn converted(&self) -> NamespaceTable {
        NamespaceTable { is_converted: true, ..self.clone() }
    }

    /// The namespaces of the engine whose tables are packed.
    pub(crate) fn packed(&self) -> Vec<NamespaceId> {
        let stored_as = |row: &Namespace| self.volume_of(row.id).map_or(row.id..row.id + 1, named_namespaces);
        self.rows.iter().filter(|row| row.compression != Compression::None).flat_map(stored_as).collect()
    }

    /// The bytes kept under `TABLE_KEY`.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let format = match self {
            _ if self.has_emptied() => ROW_FORMAT_EMPTIED,
            _ if !self.max_bytes.is_empty() => ROW_FORMAT_SIZES,
            _ if self.rows.iter().any(|row| row.ties.is_some()) => ROW_FORMAT_TIES,
            _ if !self.ttl_covers_all.is_empty() => ROW_FORMAT_TTL,
            _ if self.port_choice.is_some() => ROW_FORMAT_PORT,
            _ if !self.removed.is_empty() => ROW_FORMAT_REMOVED,
            _ if self.is_converted => ROW_FORMAT_CONVERTED,
            _ if self.has_policies() => ROW_FORMAT_POLICIES,
            _ if self.rows.iter().any(|row| usize::from(row.replicas) != RF_DEFAULT) => ROW_FORMAT_REPLICAS,
            _ if self.rows.iter().any(|row| row.levels != LevelsAsked::default()) => ROW_FORMAT_LEVELS,
            _ if !self.packed().is_empty() => ROW_FORMAT_COMPRESSED,
            _ => ROW_FORMAT,
        };
        put_varint(&mut out, format);
        put_varint(&mut out, self.rows.len() as u64);
        for row in &self.rows {
            put_varint(&mut out, u64::from(row.id));
            put_bytes(&mut out, row.name.as_bytes());
            put_varint(&mut out, row.default_ttl_ms);
            out.push(row.durability as u8);
            if format >= ROW_FORMAT_COMPRESSED {
                out.push(row.compression as u8);
            }
            if format >= ROW_FORMAT_LEVELS {
                out.extend(level_flags(row.levels).to_le_bytes());
            }
            if format >= ROW_FORMAT_REPLICAS {
                out.push(row.replicas);
            }
            if format >= ROW_FORMAT_POLICIES {
                put_bytes(&mut out, row.policy.to_string().as_bytes());
                out.push(row.database.unwrap_or(NO_DATABASE));
            }
            out.extend((format >= ROW_FORMAT_TTL).then_some(u8::from(self.ttl_covers_all(row.id))));
            if format >= ROW_FORMAT_TIES {
                row.ties.as_deref().cloned().put(&mut out);
            }
            if format >= ROW_FORMAT_SIZES {
                put_varint(&mut out, self.max_bytes(row.id).unwrap_or(0));
            }
            if format >= ROW_FORMAT_EMPTIED {
                put_varint(&mut out, u64::from(row.first_id));
            }
        }
        if format >= ROW_FORMAT_REMOVED {
            put_varint(&mut out, self.removed.len() as u64);
            for (id, is_strict) in &self.removed {
                put_varint(&mut out, u64::from(*id));
                out.push(u8::from(*is_strict));
            }
        }
        out.extend((format >= ROW_FORMAT_TTL).then_some(u8::from(self.port_choice.is_some())));
        if let Some(choice) = &self.port_choice {
            put_bytes(&mut out, choice.as_word().as_bytes());
        }
        for (name, text) in &self.functions {
            put_bytes(&mut out, name.as_bytes());
            put_bytes(&mut out, text);
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<NamespaceTable, Malformed> {
        let mut reader = Reader::new(bytes);
        let format = reader.varint()?;
        if !(ROW_FORMAT..=ROW_FORMAT_EMPTIED).contains(&format) {
            return Err(Malformed("unknown format of the namespace table"));
        }
        let count = reader.varint()?;
        if count > NAMESPACES_MAX as u64 {
            return Err(Malformed("too many namespaces"));
        }
        let (mut rows, mut ttl_covers_all, mut max_bytes) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for _ in 0..count {
            let id = read_id(&mut reader)?;
            let name = std::str::from_utf8(reader.bytes()?).map_err(|_| Malformed("namespace name"))?.to_owned();
            let default_ttl_ms = reader.varint()?;
            let durability = match reader.u8()? {
                0 => Durability::Sync,
                1 => Durability::Interval,
                _ => return Err(Malformed("unknown durability")),
            };
            let compression = match if format >= ROW_FORMAT_COMPRESSED { reader.u8()? } else { 0 } {
                0 => Compression::None,
                1 => Compression::Lz4,
                _ => return Err(Malformed("unknown compression")),
            };
            let flags = if format >= ROW_FORMAT_LEVELS { u16::from_le_bytes([reader.u8()?, reader.u8()?]) } else { 0 };
            let levels = levels_of(flags).map_err(|_| Malformed("unknown level"))?;
            let replicas = if format >= ROW_FORMAT_REPLICAS { reader.u8()? } else { RF_DEFAULT as u8 };
            if !RFS.contains(&usize::from(replicas)) {
                return Err(Malformed("no number of replicas"));
            }
            let (mut policy, mut database) = (Policy::Newest, None);
            if format >= ROW_FORMAT_POLICIES {
                policy = String::from_utf8_lossy(reader.bytes()?).parse().map_err(|_| Malformed("unknown conflict policy"))?;
                database = Some(reader.u8()?).filter(|number| *number < DATABASES);
            }
            ttl_covers_all.extend((format >= ROW_FORMAT_TTL && reader.u8()? != 0).then_some(id));
            let ties = if format >= ROW_FORMAT_TIES { Option::<Ties>::read(&mut reader)?.map(Arc::new) } else { None };
            max_bytes.extend(Some((id, if format >= ROW_FORMAT_SIZES { reader.varint()? } else { 0 })).filter(|(_, bytes)| *bytes > 0));
            let first_id = if format >= ROW_FORMAT_EMPTIED { read_id(&mut reader)? } else { id };
            rows.push(Namespace { id, first_id, name, default_ttl_ms, durability, compression, levels, replicas, policy, database, ties });
        }
        let mut removed = BTreeMap::new();
        for _ in 0..if format >= ROW_FORMAT_REMOVED { reader.varint()? } else { 0 } {
            let id = read_id(&mut reader)?;
            if rows.iter().any(|row| row.id == id) {
                return Err(Malformed("a removed namespace that exists"));
            }
            removed.insert(id, reader.u8()? != 0);
        }
        let word = (format == ROW_FORMAT_PORT || format >= ROW_FORMAT_TTL && reader.u8()? != 0).then(|| reader.bytes()).transpose()?;
        let port_choice = word.map(|word| PortChoice::of_word(word).ok_or(Malformed("the name of the port's namespace"))).transpose()?;
        let mut functions = BTreeMap::new();
        while format >= ROW_FORMAT_POLICIES && !reader.is_empty() && functions.len() < MERGE_FUNCTIONS_MAX {
            functions.insert(String::from_utf8_lossy(reader.bytes()?).into_owned(), reader.bytes()?.to_vec());
        }
        reader.end()?;
        Ok(NamespaceTable {
            rows,
            functions,
            removed,
            port_choice,
            ttl_covers_all,
            max_bytes,
            is_converted: format >= ROW_FORMAT_CONVERTED,
        })
    }
}

/// The ids that emptied namespaces had before, each with the present one. A core keeps them for the requests that are under way.
#[derive(Default)]
pub(crate) struct FormerIds(Vec<(NamespaceId, NamespaceId)>);

impl FormerIds {
    /// Only the latest are kept, because requests search them. A request that outlives so many emptyings fails.
    const MAX: usize = 32;

    /// Takes note of the next table. Tables in between may be missing.
    pub(crate) fn follow(&mut self, before: &NamespaceTable, after: &NamespaceTable) {
        let now = |id| before.get(id).and_then(|old| after.rows.iter().find(|row| row.first_id == old.first_id)).map(|row| row.id);
        let known = self.0.iter().copied().chain(before.rows.iter().map(|row| (row.id, row.id)));
        self.0 = known.filter_map(|(former, id)| Some((former, now(id).filter(|present| *present != former)?))).collect();
        self.0.drain(..self.0.len().saturating_sub(FormerIds::MAX));
    }

    #[inline]
    pub(crate) fn successor(&self, id: NamespaceId) -> Option<NamespaceId> {
        self.0.iter().find(|(former, _)| *former == id).map(|(_, present)| *present)
    }

    pub(crate) fn of(&self, id: NamespaceId) -> impl Iterator<Item = NamespaceId> {
        self.0.iter().filter(move |(_, present)| *present == id).map(|(former, _)| *former)
    }
}

fn read_id(reader: &mut Reader<'_>) -> Result<NamespaceId, Malformed> {
    let ids = [NAMESPACE_DEFAULT..NAMESPACES_MAX as u32 + 1, LATER_NAMESPACE_FIRST..NamespaceId::MAX];
    let id = u32::try_from(reader.varint()?).ok().filter(|id| ids.iter().any(|ids| ids.contains(id)));
    id.ok_or(Malformed("a namespace id that none can have"))
}

fn is_name(name: &str) -> bool {
    (1..=NAMESPACE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::command::Level;

    #[test]
    fn the_table_round_trips_and_names_are_checked() {
        let spec = |name| {
            let (durability, compression) = (Durability::Interval, Compression::None);
            NamespaceSpec { name, default_ttl_ms: 60_000, durability, compression, levels: LevelsAsked::default(), replicas: 3 }
        };
        let levels = LevelsAsked::default();
        let nothing = |name| NamespaceChange { name, default_ttl_ms: None, durability: None, compression: None, levels };
        let table = NamespaceTable::fresh(Durability::Sync).with(&spec("cache")).unwrap();
        assert_eq!(NamespaceTable::decode(&table.encode()), Ok(table.clone()));
        assert_eq!(table.by_name("cache").map(|row| row.id), Some(NAMESPACE_DEFAULT + 1));
        assert_eq!(table.with(&spec("cache")), Err(NamespaceError::Exists));
        assert_eq!(table.with(&spec("a b")), Err(NamespaceError::BadName));
        assert_eq!(table.altered(&nothing("nope")), Err(NamespaceError::Missing));
        let altered = table.altered(&NamespaceChange { default_ttl_ms: Some(5), ..nothing("cache") }).unwrap();
        assert_eq!(altered.by_name("cache").map(|row| row.default_ttl_ms), Some(5));
        // A build that knows no compression reads the table until there is some.
        assert_eq!((altered.encode()[0], altered.packed()), (1, vec![]));
        let packed = altered.altered(&NamespaceChange { compression: Some(Compression::Lz4), ..nothing("cache") }).unwrap();
        assert_eq!((packed.encode()[0], packed.packed()), (2, vec![NAMESPACE_DEFAULT + 1]));
        assert_eq!(NamespaceTable::decode(&packed.encode()), Ok(packed.clone()));
        // Nor one that knows no levels, until one has some; what is not named stays.
        let reads = LevelsAsked { read: Some(Level::One), write: None };
        let fast = packed.altered(&NamespaceChange { levels: reads, ..nothing("default") }).unwrap();
        let all = LevelsAsked { read: None, write: Some(Level::All) };
        let fast = fast.altered(&NamespaceChange { levels: all, ..nothing("default") }).unwrap();
        assert_eq!((fast.encode()[0], fast.rows()[0].levels), (3, LevelsAsked { read: Some(Level::One), write: Some(Level::All) }));
        assert_eq!(NamespaceTable::decode(&fast.encode()), Ok(fast.clone()));
        // Nor one that knows no other number of replicas.
        assert_eq!(fast.with(&NamespaceSpec { replicas: 2, ..spec("two") }), Err(NamespaceError::BadReplicas));
        let five = fast.with(&NamespaceSpec { replicas: 5, ..spec("five") }).unwrap();
        assert_eq!((five.encode()[0], five.rows().iter().map(|row| row.replicas).collect()), (4, vec![3, 3, 5]));
        assert_eq!(NamespaceTable::decode(&five.encode()), Ok(five.clone()));
        for id in [NAMESPACE_SYSTEM, NAMESPACES_MAX as u32 + 1, u32::MAX] {
            let mut foreign = five.clone();
            foreign.rows[0].id = id;
            assert!(NamespaceTable::decode(&foreign.encode()).is_err(), "{id}");
        }
    }

    #[test]
    fn a_limit_is_stored_only_while_there_is_one_and_goes_with_its_namespace() {
        let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
        let spec = NamespaceSpec { name: "acme", default_ttl_ms: 0, durability, compression, levels, replicas: 3 };
        let plain = NamespaceTable::fresh(durability).with(&spec).unwrap();
        let limit_of = |table: &NamespaceTable| table.max_bytes(table.by_name("acme").unwrap().id);
        assert_eq!(plain.with_max_bytes("acme", 0).unwrap().encode(), plain.encode());
        assert_eq!(plain.with_max_bytes("nope", 1), Err(NamespaceError::Missing));
        let limited = plain.with_max_bytes("acme", 10 << 30).unwrap();
        assert_eq!((limited.encode()[0], limit_of(&limited), limited.max_bytes(NAMESPACE_DEFAULT)), (11, Some(10 << 30), None));
        assert_eq!(NamespaceTable::decode(&limited.encode()), Ok(limited.clone()));
        assert_eq!(limit_of(&limited.with_ties("acme", Ties::default(), Some(3)).unwrap()), Some(10 << 30));
        for freed in [limited.with_max_bytes("acme", 0).unwrap(), limited.without("acme").unwrap().with(&spec).unwrap()] {
            assert!(limit_of(&freed).is_none() && freed.encode()[0] < 11);
        }
    }

    fn with_carts() -> NamespaceTable {
        let (durability, compression, levels) = (Durability::Sync, Compression::Lz4, LevelsAsked::both(Level::One));
        let spec = NamespaceSpec { name: "carts", default_ttl_ms: 9, durability, compression, levels, replicas: 3 };
        let table = NamespaceTable::fresh(durability).with_policy(&spec, "siblings".parse().unwrap()).unwrap();
        table.with_database("carts", Some(4)).unwrap().with_max_bytes("carts", 77).unwrap()
    }

    #[test]
    fn an_emptied_namespace_keeps_all_but_its_id() {
        for name in ["carts", "default"] {
            let start = with_carts();
            let (first, mut table) = (start.by_name(name).unwrap(), start.clone());
            // The ids go on past the first range.
            for _ in 0..300 {
                let old_id = table.by_name(name).unwrap().id;
                let bytes = table.emptied(name, 5).unwrap().encode();
                table = NamespaceTable::decode(&bytes).unwrap();
                let row = table.meant_by(first.id).unwrap();
                assert_eq!((bytes[0], row), (12, &Namespace { id: row.id, replicas: 5, ..first.clone() }));
                assert_eq!((row.realm(), table.max_bytes(row.id)), (first.realm(), start.max_bytes(first.id)));
                assert!(row.id > old_id && table.is_removed(old_id) && table.is_removed(first.id) && !table.is_removed(row.id));
                assert!(table.get(old_id).is_none() && table.rows().is_sorted_by_key(|row| row.id));
            }
            assert_eq!(Vec::from_iter(table.rows_by_age().iter().map(|row| &row.name)), ["default", "carts"]);
        }
    }

    #[test]
    fn the_first_id_ends_with_its_namespace() {
        let table = with_carts().emptied("carts", 3).unwrap();
        for ended in [table.without("carts").unwrap(), table.with_ties("carts", Ties::default(), Some(3)).unwrap()] {
            assert!(ended.meant_by(2).is_none() && ended.encode()[0] < 12);
        }
        let restored = table.with_ties("default", Ties::default(), Some(3)).unwrap().emptied("default", 3).unwrap();
        assert!([NAMESPACE_DEFAULT, 4, 5].iter().all(|id| restored.meant_by(*id) == restored.by_name("default")));
    }

    #[test]
    fn a_strict_namespace_and_one_with_sinks_are_not_emptied() {
        let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
        let spec = NamespaceSpec { name: "locks", default_ttl_ms: 0, durability, compression, levels, replicas: 3 };
        let table = with_carts().with_policy(&spec, Policy::Strict).unwrap();
        assert!(matches!(table.emptied("locks", 3), Err(NamespaceError::Refused(_))));
        assert_eq!(table.emptied("nope", 3), Err(NamespaceError::Missing));
        assert_eq!(table.emptied("carts", 3).unwrap().volume_of(3), table.volume_of(3));
        for kind in [SinkKind::Region, SinkKind::Archive, SinkKind::Consumer, SinkKind::Loader] {
            let ties = Ties { sinks: vec![ringkv_regions::ties::Sink { kind, ..Default::default() }], ..Ties::default() };
            assert_eq!(table.with_ties("carts", ties, None).unwrap().emptied("carts", 3), Err(NamespaceError::Refused(NEEDS_DELETES)));
        }
    }

    #[test]
    fn former_ids_lead_to_the_present_one() {
        let (mut former, start) = (FormerIds::default(), with_carts());
        let once = start.emptied("carts", 3).unwrap();
        let thrice = once.emptied("carts", 3).unwrap().emptied("carts", 3).unwrap();
        former.follow(&start, &once);
        former.follow(&once, &thrice);
        assert_eq!([1, 2, 3, 5].map(|id| former.successor(id)), [None, Some(5), Some(5), None]);
        assert_eq!(Vec::from_iter(former.of(5)), [2, 3]);
        former.follow(&thrice, &thrice.without("carts").unwrap());
        assert_eq!(former.successor(2), None);
    }

    #[test]
    fn removed_namespaces_use_up_neither_ids_nor_bytes() {
        let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
        let spec = NamespaceSpec { name: "nightly", default_ttl_ms: 0, durability, compression, levels, replicas: 3 };
        let (mut table, mut given) = (NamespaceTable::fresh(durability), Vec::new());
        for _ in 0..600 {
            table = NamespaceTable::decode(&table.with(&spec).unwrap().encode()).unwrap();
            let id = table.by_name("nightly").unwrap().id;
            assert!(!table.is_removed(id) && !table.is_removed(id + 1) && given.iter().all(|old| *old < id && table.is_removed(*old)));
            given.push(id);
            table = table.without("nightly").unwrap();
        }
        assert!(table.encode().len() < 700 && !table.is_removed(DATABASE_NAMESPACE_FIRST));
    }
}
