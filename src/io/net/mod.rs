//! Sockets above the drivers: listeners, TLS, names and blocking connections.

pub mod admin;
pub mod carried;
pub mod dial;
pub mod names;
pub mod paired;
pub mod tls;
pub mod unix;
