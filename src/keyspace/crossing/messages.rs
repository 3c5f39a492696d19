//! What coordinators and hosts send each other.

use super::feed::FeedRequest;
use super::hints::{Hinted, Hints};
use crate::capacity::counts::Size;
use crate::execution::unattended::{Forwarded, Replies};
use crate::parts::Evicted;
use crate::places::Part;
use crate::readers::moment::Step;
use ringkv_base::eviction::Policy;
use ringkv_base::record::{CollectionType, Version};
use ringkv_base::time::WallMs;
use ringkv_command::db::Use;
use ringkv_command::storage::nodes::Subtrees;
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Letter;
use ringkv_spread::PartitionId;
use ringkv_spread::locks::{Claim, Mode, Owner};
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::OwnedArgs;
use std::ops::Range;
use std::sync::Arc;

pub enum Message {
    Request {
        ticket: u64,
        part: Part,
        request: Request,
    },
    Reply {
        ticket: u64,
        answer: Result<Reply, EngineError>,
    },
    /// The command has no writes for this part.
    Release {
        owner: Owner,
        part: Part,
    },
    Deliver(Delivery),
    /// The host has the rows up to this number on disk.
    Acknowledge {
        line: Pair,
        number: u64,
    },
    /// The sender's log has failed. The next start decides whether its last commands have committed.
    Failed(String),
    /// A key was written that the receiver watches.
    Raise {
        flag: u64,
    },
    Unwatch {
        flag: u64,
    },
}

impl Letter for Message {}

/// The way from a coordinator's outbox to a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub coordinator: PartitionId,
    pub host: PartitionId,
}

/// An outbox row on its way.
#[derive(Clone)]
pub struct Delivery {
    pub line: Pair,
    /// A value of the coordinator's clock.
    pub number: u64,
    /// Who holds the locks. Nobody does for a row from before the start.
    pub owner: Option<Owner>,
    /// The id of the client, or 0.
    pub by: u64,
    /// Encoded shares.
    pub bytes: Arc<Vec<u8>>,
}

pub enum Request {
    /// Lock keys, and return their values and some nodes.
    Read(Read),
    /// Take a lock, and return the map.
    Lock {
        owner: Owner,
        is_patient: bool,
        claim: Claim,
    },
    /// The owner has all places, and runs this script for long. The flag says that it is no part of a transaction.
    Busy {
        owner: Owner,
        script: OwnedArgs,
        is_only: bool,
    },
    /// Store new nodes ahead of the commit.
    Build {
        owner: Owner,
        subtrees: Subtrees,
    },
    /// Store the order of this key's sorted set.
    StoreOrder(Vec<u8>),
    /// List keys from a place on.
    Page {
        from: u64,
        limit: usize,
    },
    Count,
    /// Remove all keys now. The sender has locked them.
    Empty,
    Run(Forwarded),
    /// For the home of a database: so many bytes were written to another part.
    MakeRoom {
        written: u64,
    },
    Measure,
    Evict {
        policy: Policy,
        wanted: u64,
        taken: u64,
    },
    /// For a source of a divided move: take some steps.
    Move,
    /// For the client side of another group: see `Observer::answer_group`.
    Ask(Vec<u8>),
    /// The others are for a whole core. Return the maps of its parts.
    Maps,
    /// Deliver the outbox rows from before the start.
    DeliverAll,
    /// Take a step of the cut with this id.
    Cut(u64, Step),
    /// From the first host. Both are answered with `Reply::Told`.
    Feed(FeedRequest),
    Replay(Vec<u8>),
    /// From the first group to one that no map uses: see `groups/ending.rs`.
    Retire,
    /// Recovery is over, and these are the maps.
    Serve(Vec<(u8, KeyMap)>),
    /// On a lone node: the maps after a move in which this core had no part.
    Learn(Vec<(u8, KeyMap)>),
}

impl Request {
    /// The try that it belongs to, if it takes locks or needs them.
    pub fn owner(&self) -> Option<Owner> {
        match self {
            Request::Read(Read { owner, .. })
            | Request::Lock { owner, .. }
            | Request::Busy { owner, .. }
            | Request::Build { owner, .. } => Some(*owner),
            _ => None,
        }
    }
}

pub struct Read {
    pub owner: Owner,
    pub mode: Mode,
    pub is_patient: bool,
    pub keys: OwnedArgs,
    pub nodes: Vec<u64>,
    /// The reply ends once it has this many bytes. All keys are locked anyway.
    pub bytes_max: usize,
    pub wishes: Wishes,
    pub hints: Hints,
}

/// What else a host does when it reads keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes {
    /// The keys do not count as used.
    pub is_silent: bool,
    pub with_versions: bool,
    /// The id of a client that caches the keys.
    pub reader: Option<u64>,
    /// This flag is raised when one of the keys is written.
    pub flag: Option<u64>,
}

pub enum Reply {
    Done,
    /// An older command has this claim's locks, or waits for them.
    GiveWay(Claim),
    TooManyLocks,
    /// The line to the host has ended, or the coordinator has missed a SWAPDB.
    Again,
    /// The part does not own a key. This is its map.
    NotOwner(KeyMap),
    Values(Values),
    Locked {
        map: KeyMap,
        has_data: bool,
        is_disk_full: bool,
        seen: Receipt,
        /// As in `Values`.
        clock: u64,
    },
    Page(Vec<Head>, Option<u64>),
    Count(Option<Size>),
    Ran(Replies),
    Room {
        fits: bool,
        taken: u64,
    },
    Bytes(u64),
    Evicted(Evicted),
    Told(Vec<u8>),
    /// The error is a reply for the client.
    Cut(Result<Vec<u8>, String>),
    /// The source's map, and why its last step has failed.
    Moved(KeyMap, Option<String>),
    Maps(Vec<(u8, KeyMap)>),
}

/// The first keys of a `Read`, and then its first nodes.
#[derive(Default)]
pub struct Values {
    pub rows: Vec<Value>,
    pub bytes: Vec<u8>,
    pub is_disk_full: bool,
    /// The host's clock. It decides which of the values have expired.
    pub now_ms: WallMs,
    /// No version at the host is higher.
    pub clock: u64,
    /// What the reply depends on in the coordinator's own log.
    pub seen: Receipt,
    pub hinted: Hinted,
}

#[derive(Clone, Debug, Default)]
pub struct Value {
    /// Its place in `Values::bytes`, or `None` if there is no such key or node.
    pub bytes: Option<Range<u32>>,
    pub collection: Option<CollectionType>,
    pub deadline_ms: WallMs,
    pub version: Version,
    pub used: Option<Use>,
}

impl Value {
    #[inline]
    pub(super) fn bytes_in<'a>(&self, reply: &'a [u8]) -> Option<&'a [u8]> {
        self.bytes.as_ref().map(|place| &reply[place.start as usize..place.end as usize])
    }
}
