//! Connections and what their clients ask for. This room sees all others of a core, and none of them sees it.

mod catalog;
pub mod census;
pub mod clustered;
pub mod execute;
pub mod gather;
mod own;
pub mod perform;
pub mod redis;
pub mod report;
mod rights;
pub mod route;
pub mod session;
mod several;
pub mod shard;
mod strict;
pub mod tls_acceptor;
pub mod welcome;
