//! The change feed in the simulator. Runs with databases or strict namespaces have it on if `Setup::has_feed` says so.
//!
//! A reader follows it through all faults. Each acknowledged write must be there once and in order, and only a full disk excuses `FEEDGAP`.
//! After the loss of a majority the old history must be refused. Then a mirror replays the feed, up to twelve minutes late. Its comparison
//! leaves out what expires within a second. A feed with `SWAPDB` goes only to a lone node.
//!
//! | module | contents |
//! | --- | --- |
//! | `link` | a connection that repeats its requests, and the command `FEED` |
//! | `image` | all data of a cut, in a form that does not depend on the cluster |
//! | `probes` | writers whose changes the reader must find once, and in order |
//! | `stretch` | pages without a gap, and the bases within them |
//! | `recorder` | turns the feed on under a run's load and faults, reads it, and takes bases |
//! | `region` | a lone node of `scenario` or a cluster of `cluster`, as one type |
//! | `mirror` | replays a recording into a region under faults, and compares it with each base |
//! | `archives` | a kind of run: two regions, an archive and a consumer, with an operator |

pub(crate) mod archives;
#[cfg(test)]
mod directed;
mod image;
mod link;
mod mirror;
#[cfg(test)]
mod planted_tests;
mod probes;
mod recorder;
mod region;
#[cfg(test)]
mod source_tests;
mod stretch;
#[cfg(test)]
mod switch_tests;

pub(crate) use link::Ports;
pub(crate) use mirror::REPLAYED;
pub(crate) use recorder::{DISK_FULL, Recorder};
