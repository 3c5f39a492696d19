//! What tools ask nodes about cells, and what nodes answer. `wire` has their bytes.
//!
//! A request is `catalog cells CORE PIECE...`, where the pieces together are an [`Ask`]. An empty `CORE` stands for the connection's. The
//! answer is an array of pieces.

use crate::ties::{Change, Ties};
use crate::wire::{Bytes, wire_enum, wire_struct};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::WallMs;

/// The first word of the catalog's requests about cells.
pub const CELLS: &[u8] = b"cells";
/// Requests and answers are cut into words of this size.
pub const PIECE_BYTES: usize = 4 << 20;
/// The cells of one delivery, beside its first one.
pub const DELIVERY_BYTES: usize = 1 << 20;
pub const BATCH_BYTES_MAX: u32 = 4 << 20;
pub const PARTS_MAX: u16 = 256;
/// An error begins with this if the sink is gone for good.
pub const NO_SINK: &str = "NOSINK";

wire_enum! {
    Ask {
        /// Answered with a [`Description`].
        0 Describe { name: String },
        /// Answered with the [`Description`] after it.
        1 Change { name: String, change: Change },
        /// Answered with a [`Batch`].
        2 Take { take: Take },
        /// Answered with a [`Fate`] for each cell.
        3 Deliver { delivery: Delivery },
        /// Answered with a [`Page`] of one replica, which must know `epoch` or a later one with the same owners.
        4 List { namespace: NamespaceId, epoch: u64, vnode: u32, after: Option<Spot> },
    }
}

impl Ask {
    /// Whether these are the first bytes of a `Change`.
    pub fn is_change(bytes: &[u8]) -> bool {
        bytes.first() == Some(&1)
    }

    /// The same for a `Deliver`.
    pub fn is_delivery(bytes: &[u8]) -> bool {
        bytes.first() == Some(&3)
    }
}

wire_struct! {
    /// The vnodes whose number is `index` modulo `count`. A count of 0 stands for all.
    #[derive(Copy, PartialOrd, Ord)]
    Part {
        index: u16,
        count: u16,
    }
}

impl Part {
    pub fn has(self, vnode: u32) -> bool {
        self.count == 0 || vnode % u32::from(self.count) == u32::from(self.index)
    }
}

wire_struct! {
    NodeShape {
        id: u64,
        cores: u16,
    }
}

wire_struct! {
    /// The replicas of a vnode, as indexes into `Description::nodes`.
    Seats {
        /// The epoch since which they are these.
        since: u64,
        owners: Vec<u16>,
        /// Empty unless the vnode moves.
        pending: Vec<u16>,
    }
}

wire_struct! {
    /// What one core knows of a sink's progress. A time is 0 if it is not known.
    Progress {
        sink: u64,
        /// The sink has all writes that were acknowledged here before this time.
        resolved_ms: WallMs,
        /// This region has all that were acknowledged there before this time.
        received_ms: WallMs,
    }
}

wire_struct! {
    Description {
        /// It tells one cluster from another.
        cluster: u64,
        namespace: NamespaceId,
        policy: String,
        /// See `Ties::realm`.
        realm: u64,
        lineage: u64,
        now_ms: WallMs,
        ties: Ties,
        progress: Vec<Progress>,
        /// It is 0 at a node that is in no cluster.
        epoch: u64,
        nodes: Vec<NodeShape>,
        vnodes: Vec<Seats>,
    }
}

wire_struct! {
    /// A place within a vnode.
    Spot {
        key: Bytes,
        kind: u8,
        element: Bytes,
    }
}

wire_struct! {
    Page {
        cells: Bytes,
        /// The page has all cells up to here. `None`: up to the end of the vnode.
        last: Option<Spot>,
    }
}

wire_struct! {
    /// What a core may forget once a parcel has arrived.
    Claim {
        vnode: u32,
        /// Of a parcel from the queue, the number of its last cell. Otherwise 0.
        upto: u64,
        /// Of a parcel from a scan, the number of that page. Otherwise 0.
        page: u64,
        /// Where the scan goes on, unless it has ended.
        next: Option<Bytes>,
        /// When the newest write in the page began.
        newest_ms: WallMs,
    }
}

wire_struct! {
    /// Confirms earlier batches of a core, and asks for the next one.
    Take {
        namespace: NamespaceId,
        sink: u64,
        part: Part,
        bytes_max: u32,
        /// The `Batch::life` of the claims.
        life: u64,
        claims: Vec<Claim>,
        /// The claims of batches that are still under way. The next one goes on behind them.
        under_way: Vec<Claim>,
        /// Vnodes that cannot be delivered now.
        skipped: Vec<u32>,
        /// Vnodes whose cells the sink has refused by its fence.
        fenced: Vec<u32>,
        resolved_ms: WallMs,
    }
}

wire_struct! {
    /// Cells of one vnode.
    Parcel {
        claim: Claim,
        /// The replica's fence (S7).
        fence: Version,
        cells: Bytes,
    }
}

wire_struct! {
    /// Rules S6 and S10 for one replica of a vnode.
    #[derive(Copy)]
    Standing {
        vnode: u32,
        /// The sink has all that the replica stored before this time, or newer cells.
        passed_ms: WallMs,
        /// For moments from this time on, it has the cells themselves.
        exact_ms: WallMs,
    }
}

wire_struct! {
    /// A region's session of forgetting (S7, S8).
    #[derive(Copy)]
    Notice {
        vnode: u32,
        fence: Version,
        is_drained: bool,
    }
}

wire_struct! {
    Batch {
        /// Random for each start of the core.
        life: u64,
        epoch: u64,
        cores: u16,
        /// Once these parcels and those under way have arrived, the core's vnodes have passed this time, except those in `standings`.
        time_ms: WallMs,
        standings: Vec<Standing>,
        parcels: Vec<Parcel>,
        notices: Vec<Notice>,
        /// How many vnodes the core has yet to scan.
        scans: u32,
        has_more: bool,
    }
}

wire_struct! {
    /// What a region tells another one beside cells.
    News {
        part: Part,
        resolved_ms: WallMs,
        /// All replicas have passed this time, not only a majority.
        passed_ms: WallMs,
        notices: Vec<Notice>,
    }
}

wire_struct! {
    /// Cells that share their sender's fence.
    Bundle {
        fence: Version,
        /// They have no values. The sink only says whether it holds them.
        is_offer: bool,
        cells: Bytes,
    }
}

wire_struct! {
    Delivery {
        /// A name, because the sender cannot know the receiver's ids.
        name: String,
        /// The ids of both members. A restore has its loader's id, and 0.
        from: u64,
        to: u64,
        bundles: Vec<Bundle>,
        news: Option<News>,
    }
}

wire_enum! {
    /// What became of a delivered cell.
    #[derive(Copy)]
    Fate {
        /// A majority holds it, or a newer one.
        0 Held,
        /// It was offered, and is wanted.
        1 Wanted,
        2 Fenced,
        3 Failed,
    }
}

wire_enum! {
    /// What a core asks a replica in its own cluster.
    Errand {
        /// Answered with a [`Fate`] for each cell. `epoch` is that by which the replica was chosen.
        0 Store { namespace: NamespaceId, from: u64, epoch: u64, bundles: Vec<Bundle> },
        1 Hear { namespace: NamespaceId, from: u64, news: News },
        /// Answered once all other regions have what the replica holds of a vnode now.
        2 AwaitRegions { namespace: NamespaceId, vnode: u32, stamp: u64 },
    }
}
