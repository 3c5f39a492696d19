//! Large values take turns at a replica (rule O1). Each has several copies on its way to the disk: its frame, the log's
//! buffer and the memtable. So a value needs room in the account before it is received or stored, and holds that until it is durable.
//!
//! Coordinators wait for each other's replicas, and a link carries small messages too. So nobody waits for long: the value is refused.

use super::requests::NOBODY;
use crate::cluster::Cluster;
use ringkv_base::limits::LARGE_VALUE_BYTES;
use ringkv_base::time::Mono;
use ringkv_cluster::liveness::pulse::{BYTES_A_LOOK, LOOK_EVERY};
use ringkv_io::executor::signal::{Either, either};
use ringkv_io::{Class, within};
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{Message, Refusal};
use std::rc::Rc;
use std::time::Duration;

/// The longest wait for a turn. The largest frame arrives in less, on the slowest link that keeps its turn.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3);
/// A frame may be so many looks behind that pace while others wait.
const LOOKS_BEHIND_MAX: u32 = 3;

/// The room of one large value.
pub(crate) struct Turn(Lease);

impl Turn {
    /// None: it did not come in time.
    pub(crate) async fn take(cluster: &Cluster, bytes: usize) -> Option<Turn> {
        cluster.io.expect_value(bytes);
        let room = async {
            let lease = cluster.admit.account.reserve(Stage::Peer, bytes).await;
            cluster.engine.room_for_value(bytes).await;
            Turn(lease)
        };
        cluster.io.within(WAIT_MAX, room).await
    }

    /// Call it when the value is stored or refused.
    pub(crate) fn end(self, cluster: &Cluster) {
        let engine = cluster.engine.clone();
        engine.hurry();
        drop(cluster.io.spawn(Class::Foreground, async move {
            // A log that has stopped holds nothing either.
            drop(engine.wait_durable(engine.last()).await);
            drop(self.0);
        }));
    }
}

/// The large frame that is arriving over a link.
#[derive(Default)]
pub(crate) struct Arrival {
    /// Its turn, its id, and since when it has the turn.
    turn: Option<(Turn, u64, Mono)>,
    arrived_bytes: usize,
    /// So many bytes of a refused frame have yet to come.
    unwanted_bytes: usize,
}

impl Arrival {
    /// The part of a chunk that the reader gets.
    #[inline]
    pub(crate) fn wanted<'a>(&mut self, chunk: &'a [u8]) -> &'a [u8] {
        let skipped = self.unwanted_bytes.min(chunk.len());
        (self.unwanted_bytes, self.arrived_bytes) = (self.unwanted_bytes - skipped, self.arrived_bytes + chunk.len());
        &chunk[skipped..]
    }

    #[inline]
    pub(crate) fn is_under_way(&self, reader: &FrameReader) -> bool {
        self.turn.is_some() || large_frame(reader).is_some()
    }

    /// Call it after each read while a frame `is_under_way`. Afterwards the frame has a turn, or is refused.
    pub(crate) async fn see_to(&mut self, cluster: &Cluster, conn: &Rc<Conn>, reader: &mut FrameReader) {
        let frame = large_frame(reader);
        if let Some((turn, ..)) = self.turn.take_if(|(turn, id, _)| frame != Some((*id, turn.0.bytes()))) {
            turn.end(cluster);
        }
        let Some((id, bytes)) = frame else { return };
        match &self.turn {
            Some((.., since)) if !self.is_behind(cluster, *since) => return,
            Some(_) => self.turn = None,
            None => {
                let turn = match either(Turn::take(cluster, bytes), keep_alive(cluster, conn)).await {
                    Either::One(turn) => turn,
                    Either::Other(()) => None,
                };
                (self.turn, self.arrived_bytes) = (turn.map(|turn| (turn, id, cluster.io.now())), 0);
            }
        }
        if self.turn.is_none() {
            self.unwanted_bytes = reader.abandon();
            conn.begin_request();
            cluster.refuse_peer(&Ticket { origin: Origin::Peer(conn.clone()), id }, Refusal::Overloaded);
        }
    }

    /// A sender that is slow or frozen must not keep the turn from others.
    fn is_behind(&self, cluster: &Cluster, since: Mono) -> bool {
        let allowed = LOOK_EVERY * (LOOKS_BEHIND_MAX + (self.arrived_bytes / BYTES_A_LOOK) as u32);
        cluster.io.now().since(since) > allowed && cluster.admit.account.is_contended(Stage::Peer)
    }

    /// Awaits input, but only for a look while the frame has a turn. None: call `see_to` again.
    pub(crate) async fn watch<T>(&self, cluster: &Cluster, input: impl Future<Output = T>) -> Option<T> {
        if self.turn.is_some() { within(&cluster.io, cluster.io.now().plus(LOOK_EVERY), input).await } else { Some(input.await) }
    }
}

#[inline]
fn large_frame(reader: &FrameReader) -> Option<(u64, usize)> {
    reader.unfinished().filter(|(_, bytes)| *bytes > LARGE_VALUE_BYTES)
}

/// The other node's pings wait behind the frame, and it would take the link for stuck. This ends when the link does.
async fn keep_alive(cluster: &Cluster, conn: &Rc<Conn>) {
    while !conn.closed.get() {
        cluster.io.sleep(LOOK_EVERY).await;
        conn.begin_request();
        let ticket = Ticket { origin: Origin::Peer(conn.clone()), id: NOBODY };
        cluster.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Refused { why: Refusal::Overloaded });
    }
}
