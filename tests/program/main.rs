//! Tests of the built program: real nodes and tools, each in a process of its own.

#[macro_use]
mod skip;

mod backup;
mod call;
mod cli;
mod clients;
mod cluster;
mod common;
mod config;
mod export;
mod host_scripts;
mod hostile;
mod import;
mod local;
mod memcached;
mod node;
mod readme;
mod redis;
mod scripts;
mod seeds;
mod service;
mod session;
mod tls;
mod tokio_node;
