//! Files above the drivers: the disk's budget, the data folder, atomic files, recordings and explained errors.

pub mod budget;
pub mod draft;
pub mod folder;
mod gate;
pub mod private;
pub mod recording;
pub mod trouble;
