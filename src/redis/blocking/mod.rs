//! Blocking commands: who waits for which key, and how a write serves them.

pub(crate) mod claims;
pub(crate) mod herds;
pub(crate) mod put_back;
pub(crate) mod serve;
pub(crate) mod wait;
