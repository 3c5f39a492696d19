//! The foundation of ringkv: time, random numbers, the record model, checksums, maps, byte codecs and limits. It imports no other crate of
//! the project. It is internal to ringkv and has no stable API.
//!
//! The main types, in the order in which a write meets them:
//!
//! - [`record::Token`] is the hash of a key. It gives the key's vnode, and so its nodes and its core.
//! - [`time::HybridClock`] stamps the write. The stamp becomes a [`record::Version`].
//! - [`record::Record`] is what is stored: a version, a body and a deadline. [`record::join`] merges two records of one place.
//! - [`codec::Reader`] reads such bytes back, and returns an error for malformed ones.
//!
//! [`limits`] has every bound of the program, with its reason.

pub mod bar;
pub mod bytes;
pub mod checksum;
pub mod codec;
pub mod credential;
pub mod drill;
pub mod events;
pub mod eviction;
pub mod json;
pub mod limits;
pub mod map;
pub mod metrics;
mod planted;
pub mod prefetch;
pub mod prng;
pub mod record;
pub mod shorten;
pub mod stopwatch;
pub mod time;
pub mod units;
