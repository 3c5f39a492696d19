//! The databases of a core, and which core has the others.

use super::database::Database;
use super::places::vnode_of_volume;
use super::shared::Shared;
use super::volumes::Volumes;
use ringkv_base::eviction::Limit;
use ringkv_base::limits::DATABASES;
use ringkv_base::record::core_of;
use std::cell::Cell;
use std::rc::Rc;

/// See the module.
pub(crate) struct Databases {
    pub shared: Rc<Shared>,
    cores: u16,
    vnodes: u32,
    /// By volume; none: another core has it.
    databases: Vec<Option<Rc<Database>>>,
    volumes: Cell<Volumes>,
}

impl Databases {
    /// Those of `core`. `seed` of the tables, see `base::map`.
    pub(crate) fn new(shared: &Rc<Shared>, (core, cores): (u16, u16), vnodes: u32, seed: u64, core_bytes: usize) -> Databases {
        let is_here = |volume: u8| core_of(vnode_of_volume(volume, vnodes), cores) == core;
        let database = |volume: u8| Rc::new(Database::new(shared, volume, vnodes, seed, core_bytes));
        let databases = (0..DATABASES).map(|volume| is_here(volume).then(|| database(volume))).collect();
        Databases { shared: shared.clone(), cores, vnodes, databases, volumes: Cell::default() }
    }

    /// A database of this core, by the number that clients say.
    pub(crate) fn get(&self, number: u8) -> Option<&Rc<Database>> {
        self.volume(self.volumes.get().of(number)?)
    }

    /// The same by its volume.
    pub(crate) fn volume(&self, volume: u8) -> Option<&Rc<Database>> {
        self.databases.get(usize::from(volume))?.as_ref()
    }

    /// All of this core.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Rc<Database>> {
        self.databases.iter().flatten()
    }

    /// The core that has a volume.
    pub(crate) fn core_of_volume(&self, volume: u8) -> u16 {
        core_of(vnode_of_volume(volume, self.vnodes), self.cores)
    }

    /// The core that has a database now.
    pub(crate) fn core_of(&self, number: u8) -> u16 {
        self.core_of_volume(self.volumes.get().of(number).expect("numbers are checked where they come in"))
    }

    pub(crate) fn volumes(&self) -> Volumes {
        self.volumes.get()
    }

    /// The databases have these volumes from now on. Shows those of this core that have another number than before.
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

    /// What each database may take from now on.
    pub(crate) fn set_limit(&self, limit: Limit) {
        self.shared.limit.set(limit);
        self.all().for_each(|database| database.room.limit_to(limit));
    }
}
