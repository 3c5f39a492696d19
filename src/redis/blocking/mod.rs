//! Blocking commands: who waits for which key, and how a write serves them.
//!
//! | files | contents |
//! | --- | --- |
//! | `wait`, `serve` | clients whose keys lie in one partition: the write itself serves them |
//! | `queues`, `probes`, `consumers` | clients whose keys lie in several partitions |
//! | `replies` | a large reply for many clients is one buffer |
//! | `claims`, `put_back` | `XREADGROUP CLAIM`; pops for clients that have gone |

pub(crate) mod claims;
pub(crate) mod consumers;
pub(crate) mod probes;
pub(crate) mod put_back;
pub(crate) mod queues;
pub(crate) mod replies;
pub(crate) mod serve;
pub(crate) mod wait;
