#![doc = include_str!("../README.md")]

pub mod answer;
pub mod blocking;
mod conflicts;
pub mod core;
mod data;
mod database;
mod request;
mod ring;
pub mod secure;
#[cfg(feature = "tokio")]
pub mod tokio;

pub use answer::{Answer, ClientError, KeyInfo, NamespaceInfo, NodeInfo, OwnedPage, OwnedValue, ServerInfo, TimeToLive, VersionedBytes};
pub use blocking::{Client, Pipeline};
pub use conflicts::{Context, PolicyInfo, Siblings};
pub use data::{Argument, Called, Data, Field};
pub use database::Database;
pub use request::{ClientConfig, DeleteOptions, NEVER, NamespaceChanges, NamespaceOptions, PutOptions};
pub use ringkv_base::record::{NamespaceId, Version};
pub use ringkv_wire::command::{Command, Compression, Condition, Durability, ErrorCode, Level, LevelsAsked};
