//! What every room stands on: time, random numbers, the record model, checksums, maps, byte codecs, credentials. Imports nothing of ours.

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
pub mod prefetch;
pub mod prng;
pub mod record;
pub mod shorten;
pub mod stopwatch;
pub mod time;
