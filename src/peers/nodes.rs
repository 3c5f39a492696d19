//! The cluster as one group of the databases sees it from one core.

use super::announce::Contacts;
use super::dial::{TrafficClass, Unreached};
use super::stream::Stream;
use super::switch::Switch;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{GroupId, PlacementPlan};
use ringkv_io::Boxed;
use ringkv_wire::relay::Purpose;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The first frame of a lane, in the place of a `Purpose`.
pub const LANE: &[u8] = &[6];
/// The same for a stream that warms the caches of the next leader.
pub const WARM_UP: &[u8] = &[16];
/// The same for a stream that asks a replica for a page of its rows.
pub const LISTING: &[u8] = &[17];
/// A warm-up delays a hand-over by at most this long.
pub const WARM_UP_MAX: Duration = Duration::from_secs(2);
/// In the place of a group: the stream ends at the core that has its link.
pub(crate) const CLIENT_SIDE: GroupId = GroupId::MAX - 1;

/// Cheap to clone. `Network` describes the facts.
#[derive(Clone)]
pub struct Nodes {
    pub(crate) switch: Rc<Switch>,
    pub(crate) group: GroupId,
}

impl Nodes {
    pub fn me(&self) -> u64 {
        self.switch.network.me()
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn of_group(&self, group: GroupId) -> Nodes {
        Nodes { switch: self.switch.clone(), group }
    }

    pub fn seats(&self) -> Option<PlacementPlan> {
        self.switch.network.seats()
    }

    pub fn placement(&self) -> Option<Arc<Placement>> {
        self.switch.network.placement(self.group)
    }

    pub fn why_refused(&self) -> Option<String> {
        self.switch.network.why_refused()
    }

    pub fn contacts(&self) -> Option<Arc<Contacts>> {
        self.switch.network.contacts()
    }

    pub fn is_alive(&self, node: u64) -> bool {
        self.switch.network.is_alive(node)
    }

    /// Opens a stream for jobs to a node's replica.
    pub fn open_lane(&self, node: u64) -> Boxed<'_, Result<Stream, Unreached>> {
        Box::pin(async move {
            let stream = self.switch.open(node, self.group, TrafficClass::Requests, false).await?;
            stream.send(|out| out.extend_from_slice(LANE)).await.ok_or(Unreached::Silent)?;
            Ok(stream)
        })
    }

    /// Opens a stream to a node's replica, and sends `WARM_UP` or `LISTING`.
    pub fn open_for(&self, node: u64, first: &'static [u8]) -> Boxed<'_, Option<Stream>> {
        Box::pin(async move {
            let stream = self.switch.open(node, self.group, TrafficClass::Requests, false).await.ok()?;
            stream.send(|out| out.extend_from_slice(first)).await?;
            Some(stream)
        })
    }

    /// Opens a stream to the client side of another node: see `Peers::on_visitor`.
    pub fn visit(&self, node: u64) -> Boxed<'_, Result<Stream, Unreached>> {
        Box::pin(self.switch.open(node, CLIENT_SIDE, TrafficClass::Requests, true))
    }

    /// Opens a stream to a node's replica, and says what for. It fails within two seconds.
    pub fn open<'a>(&'a self, node: u64, purpose: &'a Purpose) -> Boxed<'a, Result<Stream, Unreached>> {
        let (traffic, is_watched) = match purpose {
            Purpose::Letters | Purpose::Status => (TrafficClass::Control, true),
            Purpose::Group(_) => (TrafficClass::Requests, true),
            Purpose::Reads => (TrafficClass::Requests, false),
            Purpose::Copy => (TrafficClass::Copies, false),
        };
        Box::pin(async move {
            let stream = self.switch.open(node, self.group, traffic, is_watched).await?;
            stream.send(|out| purpose.put(out)).await.ok_or(Unreached::Silent)?;
            Ok(stream)
        })
    }
}
