//! Clients, the protocol, the control core and fuzz targets. Only `journey` starts real nodes.

#[macro_use]
#[path = "../program/skip.rs"]
mod skip;

mod client;
#[allow(dead_code, reason = "tests/program uses the rest")]
#[path = "../program/common/mod.rs"]
mod common;
mod control;
mod fake_server;
mod fuzz_budget;
mod gossip_shell;
mod journey;
mod manual;
mod protocol;
mod tokio_client;
