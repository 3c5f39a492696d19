//! Pub/Sub, keyspace notifications and client-side caching.

pub(crate) mod channels;
pub(crate) mod post;
pub(crate) mod tell;
pub(crate) mod tracking;
