//! Tests that need no process of the program: clients, the protocol, the control core, fuzz targets and the simulator.

mod client;
mod control;
mod fake_server;
mod fuzz_budget;
mod gossip_shell;
mod manual;
mod protocol;
mod simulator;
#[path = "../program/skip.rs"]
mod skip;
mod tokio_client;
