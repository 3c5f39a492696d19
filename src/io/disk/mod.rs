//! Files above the drivers: the data folder, atomic files, recordings and explained errors.

pub mod draft;
pub mod folder;
pub mod recording;
pub mod trouble;
