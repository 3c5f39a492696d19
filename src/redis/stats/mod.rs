//! What INFO, SLOWLOG, LATENCY and MONITOR show.

pub(crate) mod count;
pub(crate) mod facts;
pub(crate) mod latency;
pub(crate) mod measure;
pub(crate) mod monitor;
pub(crate) mod sampler;
pub(crate) mod secrets;
pub(crate) mod slowlog;
pub(crate) mod times;
mod usage;
