//! The size of a database, and eviction at `maxmemory`.

pub mod counts;
pub(crate) mod evict;
pub(crate) mod gauge;
pub mod room;
pub(crate) mod size;
pub(crate) mod uses;
