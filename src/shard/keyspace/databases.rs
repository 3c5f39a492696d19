//! The databases of a core, and the routing to those of other cores.

use super::database::Database;
use super::places::vnode_of_volume;
use super::shared::Shared;
use super::volumes::Volumes;
use ringkv_base::eviction::Limit;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::core_of;
use std::cell::Cell;
use std::rc::Rc;

/// The databases that this core owns. It also maps every database number to its volume and core.
pub(crate) struct Databases {
    pub shared: Rc<Shared>,
    cores: u16,
    vnodes: u32,
    /// Indexed by volume. An entry is `None` if another core owns the volume.
    databases: Vec<Option<Rc<Database>>>,
    volumes: Cell<Volumes>,
}

impl Databases {
    /// Creates the databases of `core`. `seed` seeds the hash tables: see `base::map`.
    pub(crate) fn new(shared: &Rc<Shared>, (core, cores): (u16, u16), vnodes: u32, seed: u64, core_bytes: usize) -> Databases {
        let is_here = |volume: u8| core_of(vnode_of_volume(volume, vnodes), cores) == core;
        let database = |volume: u8| Rc::new(Database::new(shared, volume, vnodes, seed, core_bytes));
        let databases = (0..DATABASES).map(|volume| is_here(volume).then(|| database(volume))).collect();
        Databases { shared: shared.clone(), cores, vnodes, databases, volumes: Cell::default() }
    }

    /// The database that clients know by `number`, if this core owns it.
    pub(crate) fn get(&self, number: u8) -> Option<&Rc<Database>> {
        self.volume(self.volumes.get().of(number)?)
    }

    /// The database of a volume, if this core owns it.
    pub(crate) fn volume(&self, volume: u8) -> Option<&Rc<Database>> {
        self.databases.get(usize::from(volume))?.as_ref()
    }

    /// All databases of this core.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Rc<Database>> {
        self.databases.iter().flatten()
    }

    /// The core that owns a volume.
    pub(crate) fn core_of_volume(&self, volume: u8) -> u16 {
        core_of(vnode_of_volume(volume, self.vnodes), self.cores)
    }

    /// The core that owns a database number now.
    pub(crate) fn core_of(&self, number: u8) -> u16 {
        self.core_of_volume(self.volumes.get().of(number).expect("numbers are checked where they come in"))
    }

    pub(crate) fn volumes(&self) -> Volumes {
        self.volumes.get()
    }

    /// Applies a new mapping of numbers to volumes. Calls `changed` for each database of this core whose number has changed.
    pub(crate) fn set_volumes(&self, volumes: Volumes, mut changed: impl FnMut(&Database)) {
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
    pub(crate) fn set_limit(&self, limit: Limit) {
        self.shared.limit.set(limit);
        self.all().for_each(|database| database.room.limit_to(limit));
    }
}
