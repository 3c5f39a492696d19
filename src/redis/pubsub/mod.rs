//! Pub/Sub, keyspace notifications and client-side caching.

pub(crate) mod channels;
pub(crate) mod events;
mod flow;
mod gaps;
pub(crate) mod post;
pub(crate) mod subscriptions;
pub(crate) mod tell;
pub(crate) mod tracking;
mod window;
