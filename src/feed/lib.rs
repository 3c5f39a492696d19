//! The rules of the change feed, without I/O. `docs/internals/feed.md` has them as F1 to F14.
//!
//! Each commit stores its effects as a *row*, under a *stamp* of the hybrid clock. All rows in stamp order are the feed. An archive stores
//! its pages, and a mirror replays them. A *host* is a core of a lone node, or a group of a cluster.
//!
//! | module | contents |
//! | --- | --- |
//! | `id` | positions in the feed |
//! | `anchor` | the last change before a position, by which a source knows its readers |
//! | `change` | the bytes of a row: changes and their effects |
//! | `entry` | a change as an entry of a Redis stream |
//! | `page` | a part of the feed without gaps; merging the rows of hosts |
//! | `state` | histories, and the roles of source and mirror |
//! | `retention` | which rows a host keeps |
//! | `roster` | which hosts a request must reach |
//! | `window` | how a mirror divides a page into batches |
//! | `switch` | the steps of following and of a planned switch |
//! | `archive` | the objects of an archive, and which ones a restore needs |
//!
//! This crate is internal to ringkv and has no stable API.
//!
//! # On disk
//!
//! These cells exist from cluster version 5 on, and only once the feed was used. Each lies in the vnode of its partition.
//!
//! | namespace | key | value |
//! | --- | --- | --- |
//! | 8000 to 8007 | stamp (8 bytes, big-endian) | a row (`change.rs`) |
//! | | stamp; then ticket, length and size of a piece, as varints | nothing: the row was logged ahead |
//! | | ticket and offset (8 bytes each), at place 0 | a piece of such a row |
//! | 4196 | `state` | the state (`state.rs`), the host's last term, and whether it has lost data |
//! | | `ring` | the floor and the segments (`retention.rs`) |
//! | | `mark`, batch (2 bytes) | a mark |
//! | | `replay`; `window`, index | a mirror's position and window (`keyspace/crossing/replay/stored.rs`) |
//! | | `note NAME` | what a tool has stored |
//! | 7999 | empty | the horizon in milliseconds (8 bytes). A lone node has a copy in each of its first 256 vnodes |

pub mod anchor;
pub mod archive;
pub mod change;
pub mod entry;
pub mod id;
pub mod page;
pub mod retention;
pub mod roster;
pub mod state;
pub mod switch;
pub mod window;

/// Bugs that the simulator plants, to check its checker. They come only from `Io::planted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    ReleaseWithoutClock,
    SettleWithoutClock,
    StampAfterNumbers,
    JobWithoutClock,
    SealInMemory,
    RosterReadFirst,
    EndsUnread,
    CutWithoutSeal,
    /// A mirror does not remove a key that was missing at the source.
    TrustsDeadlines,
    /// A batch commits without its mark.
    ReplaysTwice,
    /// A fenced host takes writes.
    IgnoresFence,
}

ringkv_base::plantable!(pub(crate) Planted);

/// The same for the runs of archives and mirrors. Each takes out one of the rules F11 to F13.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omitted {
    /// A source does not check the anchors of archivers and followers.
    AnchorOfTool,
    AnchorOfConsumer,
    /// Each promotion hands the archive over.
    HandOver,
    /// A restored cluster descends from the history of its base.
    Alias,
    /// A time is compared with stamps.
    WallClock,
    /// A cluster forgets the plan of its restore.
    Plan,
}
