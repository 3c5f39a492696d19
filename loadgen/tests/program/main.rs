//! The load generator against servers: small ones with faults, redis-server and memcached.

#[macro_use]
#[path = "../../../tests/program/skip.rs"]
mod skip;

mod against_a_server;
mod binary;
mod cluster;
mod real_servers;
mod server;
