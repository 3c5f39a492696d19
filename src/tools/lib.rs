//! The commands of the program other than the node and the simulator. This crate is internal to ringkv and has no stable API.
//!
//! `main` gets a command from `ringkv-config`, calls one function here, and prints what that reports. The modules do not share state.
//!
//! | module | entry | talks to |
//! | --- | --- | --- |
//! | [`shell`] | `run`, for `put`, `get`, `cluster` and the like | a node, through the client |
//! | [`backup`] | `save_with`, `restore` | a node, through the client |
//! | [`archive`] | `run`, `restore`, `verify` | a node, through the client; S3 or a folder |
//! | [`feed`], [`mirror`], [`region`] | `run` | one cluster or several, through the client |
//! | [`import`] | `run` | a Redis server or its files, and a node, over RESP |
//! | [`local`] | `run` | the node processes that it starts |
//! | [`verify`] | `run`, `salvage`, `inspect` | a data folder, through the engine |
//! | [`export`] | `run` | a node, over RESP |
//! | [`config`] | `from_redis`, `read` | configuration files |
//! | [`probe`] | `run` | the kernel |

pub mod archive;
pub mod backup;
mod cells;
pub mod config;
pub mod export;
pub mod feed;
pub mod import;
pub mod local;
pub mod mirror;
pub mod probe;
pub mod region;
pub mod shell;
pub mod verify;
