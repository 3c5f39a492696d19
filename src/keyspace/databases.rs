//! The databases of a core, and the routing to those of other cores.

use super::database::DatabasePart;
use super::places::{INDEXES, Part, is_strict, plain_map, vnode_of_volume};
use super::shared::Shared;
use super::volumes::Volumes;
use ringkv_base::eviction::Limit;
use ringkv_base::limits::{DATABASES, VOLUMES};
use ringkv_base::record::core_of;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

/// The databases that this core owns, and its parts of spread ones. It also maps every database number to its volume and core.
pub struct Databases {
    pub shared: Rc<Shared>,
    /// Set at the leader of a cluster's group. Groups then take the place of cores.
    is_group: bool,
    core: u16,
    cores: u16,
    vnodes: u32,
    /// By `DatabasePart::index`: the homes of the numbered databases, and then other parts as they come. All entries from `end` on are
    /// empty.
    databases: Box<[OnceCell<Rc<DatabasePart>>]>,
    end: Cell<usize>,
    volumes: Cell<Volumes>,
    /// The newest map of each volume that this core has heard of. It is for routing: each part checks what it owns.
    maps: Box<[RefCell<Rc<KeyMap>>]>,
}

impl Databases {
    /// Creates the databases of `core`, or those of a group.
    pub fn new(shared: &Rc<Shared>, (core, cores): (u16, u16), group: Option<GroupId>, vnodes: u32) -> Databases {
        let home = |volume: u8| vnode_of_volume(volume, vnodes) as PartitionId;
        let all = Databases {
            shared: shared.clone(),
            is_group: group.is_some(),
            core: group.unwrap_or(core),
            cores,
            vnodes,
            databases: vec![OnceCell::new(); INDEXES].into(),
            end: Cell::new(DATABASES.into()),
            volumes: Cell::default(),
            maps: (0..VOLUMES).map(|volume| RefCell::new(Rc::new(plain_map(volume, vnodes)))).collect(),
        };
        for volume in (0..DATABASES).filter(|volume| all.is_here(home(*volume))) {
            let part = Part { partition: home(volume), volume };
            all.databases[usize::from(volume)].get_or_init(|| all.create(part, volume.into()));
        }
        // Clients of any database may come to such a group.
        if let Some(partition) = group.filter(|group| *group != FIRST) {
            (0..DATABASES).for_each(|volume| _ = all.part(Part { partition, volume }));
        }
        all
    }

    /// This core, or this group.
    #[inline]
    pub fn here(&self) -> u16 {
        self.core
    }

    /// Whether other nodes may have parts of these databases.
    #[inline]
    pub fn spans_nodes(&self) -> bool {
        self.is_group
    }

    /// The index that a part has, or is to get.
    fn index_of(&self, part: Part) -> u16 {
        debug_assert!(self.is_here(part.partition));
        self.parts_of(part.volume).find(|known| known.part() == part).map_or(self.end.get() as u16, |known| known.index)
    }

    /// Whether so many parts exist that only those of this start's own partitions may follow.
    pub(super) fn is_full(&self) -> bool {
        self.end.get() + 2 * usize::from(VOLUMES) >= INDEXES
    }

    fn create(&self, part: Part, index: u16) -> Rc<DatabasePart> {
        Rc::new(DatabasePart::new(&self.shared, part, index, self.vnodes, self.shared.seed, self.shared.core_bytes))
    }

    /// A part in one of this core's partitions. A new one owns no key until it gets a map.
    pub fn part(&self, part: Part) -> &Rc<DatabasePart> {
        let index = self.index_of(part);
        self.databases[usize::from(index)].get_or_init(|| {
            let (database, shared) = (self.create(part, index), &self.shared);
            self.end.set(self.end.get().max(usize::from(index) + 1));
            database.number.set(self.volumes().number_of(part.volume));
            database.room.limit_to(shared.limit.get());
            database.room.uses.decay_minutes.set(shared.values.lfu_decay_minutes.get() as u64);
            database.room.uses.log_factor.set(shared.values.lfu_log_factor.get() as u64);
            shared.counts.extend_to(index, shared.seed);
            if database.is_strict() {
                shared.has_named.set(true);
                if database.is_home() {
                    shared.counts.forget(index);
                }
            }
            if shared.counts.is_kept.get() {
                crate::upkeep::expiry::begin(&database);
            }
            database
        })
    }

    /// The database that clients know by `number`, or a part of it, if this core has one.
    pub fn get(&self, number: u8) -> Option<&Rc<DatabasePart>> {
        let volume = self.volumes.get().of(number)?;
        // The clients of a strict namespace stay on any core.
        let partition = || Some(self.map(volume).home()).filter(|home| self.is_here(*home)).unwrap_or(self.core);
        self.parts_of(volume).next().or_else(|| is_strict(volume).then(|| self.part(Part { partition: partition(), volume })))
    }

    /// The database with this `DatabasePart::index`.
    pub fn at(&self, index: u16) -> Option<&Rc<DatabasePart>> {
        self.databases.get(usize::from(index))?.get()
    }

    /// This core's parts of a volume. The home of a numbered database comes first.
    pub fn parts_of(&self, volume: u8) -> impl Iterator<Item = &Rc<DatabasePart>> {
        let home = self.databases[..DATABASES.into()].get(usize::from(volume));
        let others = &self.databases[DATABASES.into()..self.end.get()];
        home.into_iter().chain(others).filter_map(OnceCell::get).filter(move |part| part.volume == volume)
    }

    /// All databases and parts of this core.
    pub fn all(&self) -> impl Iterator<Item = &Rc<DatabasePart>> {
        self.databases[..self.end.get()].iter().filter_map(OnceCell::get)
    }

    /// The same without strict namespaces.
    pub fn numbered(&self) -> impl Iterator<Item = &Rc<DatabasePart>> {
        self.all().filter(|database| !database.is_strict())
    }

    pub fn map(&self, volume: u8) -> Rc<KeyMap> {
        self.maps[usize::from(volume)].borrow().clone()
    }

    /// The maps of the volumes that ever had a rule.
    pub fn changed_maps(&self) -> Vec<(u8, KeyMap)> {
        (0..VOLUMES)
            .zip(&self.maps)
            .filter(|(_, map)| map.borrow().epoch > 0)
            .map(|(volume, map)| (volume, (**map.borrow()).clone()))
            .collect()
    }

    /// Routes by the news in this map from now on.
    pub(crate) fn learn_map(&self, volume: u8, map: &KeyMap) {
        if self.map(volume).lags_behind(map) {
            self.maps[usize::from(volume)].replace(Rc::new(self.map(volume).merged(map)));
        }
    }

    /// Forgets the maps that name a group which has ended. The home then gives the new ones. A partition of a map gets them anyway.
    pub(crate) fn forget_maps_with(&self, ended: PartitionId) {
        for volume in (0..VOLUMES).filter(|_| self.core != FIRST) {
            let partitions = self.map(volume).partitions();
            if partitions.contains(&ended) && !partitions.contains(&self.core) {
                self.maps[usize::from(volume)].replace(Rc::new(plain_map(volume, self.vnodes)));
            }
        }
    }

    /// One partition on each core, for a volume that is to be spread. Its home comes first.
    pub fn partitions_for(&self, volume: u8) -> Vec<PartitionId> {
        let others = (0..self.cores).filter(|core| u32::from(*core) < self.vnodes && *core != self.core_of_volume(volume));
        std::iter::once(self.map(volume).home()).chain(others).collect()
    }

    pub fn core_of_partition(&self, partition: PartitionId) -> u16 {
        if self.is_group { group_of(partition) } else { core_of(partition.into(), self.cores) }
    }

    pub fn is_here(&self, partition: PartitionId) -> bool {
        self.core_of_partition(partition) == self.core
    }

    /// The core that has the home of a volume.
    pub fn core_of_volume(&self, volume: u8) -> u16 {
        core_of(vnode_of_volume(volume, self.vnodes), self.cores)
    }

    /// The core that owns a database number now.
    pub fn core_of(&self, number: u8) -> u16 {
        self.core_of_volume(self.volumes.get().of(number).expect("numbers are checked where they come in"))
    }

    pub fn volumes(&self) -> Volumes {
        self.volumes.get()
    }

    /// Applies a new mapping of numbers to volumes. Calls `changed` for each database of this core whose number has changed.
    pub fn set_volumes(&self, volumes: Volumes, mut changed: impl FnMut(&DatabasePart)) {
        self.volumes.set(volumes);
        for database in self.all() {
            let number = volumes.number_of(database.volume);
            if database.number.replace(number) != number {
                database.watchers.touch_all();
                changed(database);
            }
        }
    }

    /// Sets the size limit of every database.
    pub fn set_limit(&self, limit: Limit) {
        if self.shared.limit.replace(limit) != limit {
            self.all().for_each(|database| database.room.limit_to(limit));
        }
    }
}
