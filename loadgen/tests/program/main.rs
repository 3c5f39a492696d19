//! The load generator against servers: small ones with faults, redis-server and memcached.

mod against_a_server;
mod binary;
mod cluster;
mod real_servers;
mod server;
