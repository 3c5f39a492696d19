//! Connections and what their clients ask for. This room sees all others of a core, and none of them sees it.

mod catalog;
pub(crate) mod census;
pub(crate) mod clustered;
pub(crate) mod execute;
pub(crate) mod gather;
mod own;
pub(crate) mod perform;
pub mod redis;
pub mod report;
pub(crate) mod rights;
pub(crate) mod route;
pub(crate) mod session;
mod several;
pub mod shard;
mod strict;
pub(crate) mod tls_acceptor;
pub(crate) mod welcome;
