//! The mail between the cores of a node that is about the databases of its cluster.

use super::dial::TrafficClass;
use ringkv_cluster::groups::GroupId;
use ringkv_engine::EngineError;
use ringkv_io::Parcel;
use ringkv_wire::peer_stream::StreamMessage;
use std::path::PathBuf;
use std::sync::mpsc;

pub enum Notice {
    Packets(Vec<Packet>),
    /// A connection from a node that has shown the cluster's key, and what came over it already.
    Connection {
        from: u64,
        traffic: TrafficClass,
        parcel: Parcel,
        rest: Vec<u8>,
    },
    Order(GroupId, Order),
    /// The receiver is to watch this group.
    Watch(GroupId),
    /// The group has another leader, or that has sent another routing table.
    Changed(GroupId),
}

/// What any core may ask of a replica.
pub enum Order {
    /// If this node leads, it is to hand over to another.
    HandOver,
    /// The node will stop. If it leads, it warms its successor. Then it drops the sender.
    WarmUp(mpsc::Sender<()>),
    /// The replica's part of a snapshot is to be put into this data folder.
    Snapshot { to: PathBuf, done: mpsc::Sender<Result<(), EngineError>> },
}

/// A message of a stream, between two cores.
pub struct Packet {
    /// The link that carries the stream, at the core that is not the replica's. None: that core has opened the stream itself.
    pub(crate) link: Option<u32>,
    pub(crate) stream: u64,
    /// On the way to the replica: the node that has opened the stream. None on the way back.
    pub(crate) from: Option<u64>,
    pub(crate) message: StreamMessage,
}
