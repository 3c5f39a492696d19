//! The native client: `core` is the protocol without I/O, `request` and `ring` what its faces share, `blocking` a face over std's sockets,
//! `tokio` (feature `tokio`) one over tokio's. `data` is what they share of the data types of Redis, and `database` their methods. Pulls in
//! no server code.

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
