//! How a core reaches other nodes, and the replicas of a cluster's databases. This crate does not know what a command means. It is internal
//! to ringkv and has no stable API.
//!
//! A group has one core on every node (`ringkv_cluster::groups::core_of_group`). That core runs the node's replica, if there is one, and
//! it alone watches the group. Anybody talks to a replica over a *stream*. Streams to another node share a few *links*; streams within a
//! node go by mail between its cores.
//!
//! Each core builds one [`Peers`], passes it the [`Notice`]s of other cores, and calls `flush` at the end of each turn.
//!
//! | modules | contents |
//! | --- | --- |
//! | `links`, `dialler`, `dial`, `witness` | a link's buffer; connecting and the keepalive; the hello; the check of both data folders |
//! | `stream`, `credits`, `switch` | a stream as its users see it; its flow control; its way over links and mail |
//! | `nodes`, `published`, `bridge`, `announce` | the cluster as a group sees it; what all cores share; addresses for clients |
//! | `dispatch`, `notice`, `inbox` | `Peers`; mail between cores; the work that waits for a replica |
//! | `watcher`, `heard`, `summary`, `routing`, `masters` | who leads each group; what leaders tell all nodes; where keys and slots are |

pub mod announce;
pub mod bridge;
mod credits;
pub mod dial;
pub mod dialler;
mod dispatch;
mod frames;
mod heard;
pub mod inbox;
pub mod links;
pub mod masters;
pub mod nodes;
mod notice;
pub mod published;
pub mod routing;
pub mod stream;
pub mod summary;
mod switch;
#[cfg(test)]
mod switch_tests;
pub mod view;
pub mod watcher;
pub mod witness;

pub use dispatch::Peers;
pub use notice::{Notice, Order};
