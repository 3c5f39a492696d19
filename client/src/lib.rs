#![doc = include_str!("../README.md")]
#![deny(missing_docs)]

pub mod answer;
mod batch;
pub mod blocking;
mod bulk;
mod cause;
mod commands;
mod conflicts;
mod convert;
pub mod core;
mod data;
mod database;
mod options;
mod request;
pub mod router;
mod scan;
pub mod secure;
#[cfg(feature = "tokio")]
pub mod tokio;

pub use answer::{Answer, ClientError, KeyInfo, NamespaceInfo, NodeInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive, VersionedBytes};
pub use batch::Batch;
pub use blocking::{Client, Pipeline};
pub use cause::Cause;
pub use conflicts::{Context, PolicyInfo, Siblings};
pub use convert::FromData;
#[cfg(feature = "serde")]
pub use convert::Json;
pub use data::{Argument, Called, Data, Field};
pub use database::Database;
pub use options::{Counters, Routing};
pub use request::{ClientConfig, DeleteOptions, NEVER, NamespaceChanges, NamespaceOptions, PutOptions};
pub use ringkv_base::record::{NamespaceId, Version};
pub use ringkv_base::time::Mono;
pub use ringkv_tls::pipe::Pipe;
pub use ringkv_wire::command::{
    Call, Command, Compression, Condition, Delete, Durability, ErrorCode, Hello, HelloWants, Level, LevelsAsked, Limits, List, MultiPut,
    NamespaceChange, NamespaceSpec, Put, PutItem, Reply, Scan, TTL_NEVER, WriteOptions,
};
pub use scan::{ScanOptions, ScanPage};

/// The types of the protocol that `Command` and `Reply` are made of.
pub mod protocol {
    pub use ringkv_wire::call::Item;
    pub use ringkv_wire::command::*;
}
