//! Hinted handoff on one core: what a replica missed is kept in a log and sent to it when it is there again. `cluster::hints` decides what
//! is kept, and in which order and at what pace it goes; `engine::hint_log` keeps it; here are the hands.
//!
//! A hint is a message of its own (`Road::Hint`), encoded when it is kept, and gets the epoch of the day when it is sent. An answer that
//! says "I hold it", or that the replica will never want it, ends it; any other, and none, leaves it for another time. Nothing waits for a
//! hint, and what is not kept, or lost, is repair's.

use super::cluster::Cluster;
use super::hints::Handoff;
use super::links::At;
use ringkv_base::codec::Reader;
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_base::record::{Record, token_of, vnode_of};
use ringkv_cluster::hints::HintRecord;
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{Head, Message, Place, Road, decode, encode};
use std::rc::Rc;
use std::time::Duration;

/// How often hints are sent, where there are any, and the bytes that each peer gets at a time: all that is kept for one within a minute.
const REPLAY_EVERY: Duration = Duration::from_millis(10);
const REPLAY_BYTES: usize = 48 * 1024;
/// How often the log is written and tidied, and hints that are too old are looked for.
const MAINTAIN_EVERY: Duration = Duration::from_millis(50);
const EXPIRE_EVERY: u32 = 100;
/// How long a replica may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

impl Handoff {
    /// Keeps a cell for a replica that has not said that it holds it.
    pub(crate) fn keep(&self, cluster: &Cluster, to: u64, place: &Place<'_>, cell: &Record<'_>) {
        let mut message = Vec::new();
        encode(&mut message, 0, Head { epoch: 0, deadline_ms: 0 }, &Message::Store { place: *place, road: Road::Hint, cell: *cell });
        let written_ms = cluster.io.wall_ms();
        let vnode = vnode_of(token_of(place.key), cluster.node.vnodes);
        let offered = self.hints.borrow_mut().offer(written_ms, to, message.len());
        let Ok(number) = offered else { return };
        let record = HintRecord { number, peer: to, written_ms, namespace: place.namespace, vnode, place: b"", cell: &message };
        let mut bytes = Vec::with_capacity(message.len() + 64);
        record.encode(&mut bytes);
        if self.log.append(number, &bytes).is_err() {
            self.hints.borrow_mut().withdraw(to, number);
            cluster.stats.hint_not_kept();
        }
    }

    /// Sends what is due to the peers that are there.
    async fn replay(&self, cluster: &Rc<Cluster>) {
        let nodes: Vec<u64> = cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me).collect();
        for node in nodes {
            if !self.hints.borrow().has(node) || !cluster.is_alive(node) {
                continue;
            }
            let numbers = self.hints.borrow_mut().next(cluster.io.now(), node, REPLAY_BYTES);
            let mut each = |number, bytes: Option<&[u8]>| match bytes {
                Some(bytes) => self.send(cluster, node, number, bytes),
                // Lost by the disk: repair's.
                None => _ = self.hints.borrow_mut().done(cluster.io.now(), node, number),
            };
            // What could not be read goes again after a silence.
            let _ = self.log.read_each(&numbers, &mut each).await;
        }
    }

    fn send(&self, cluster: &Rc<Cluster>, node: u64, number: u64, bytes: &[u8]) {
        let Ok(record) = HintRecord::decode(&mut Reader::new(bytes)) else { return };
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        for frame in reader.feed(record.cell).flatten() {
            let Ok((_, message @ Message::Store { place, .. })) = decode(&frame) else { continue };
            let Some(core) = cluster.core_at(node, token_of(place.key)) else { continue };
            let Ok(link) = cluster.link(At { node, core }) else { continue };
            let head = cluster.head(cluster.io.now(), Some(cluster.io.now().plus(ANSWER_MAX)));
            cluster.say(&link, crate::replica::requests::hint_frame(number), head, &message);
        }
    }

    /// Drops the hints of nodes that are no more.
    fn forget_strangers(&self, cluster: &Cluster) {
        let topology = cluster.topology();
        let strangers: Vec<u64> = self.hints.borrow().peers().filter(|peer| topology.index_of(*peer).is_none()).collect();
        for peer in strangers {
            self.hints.borrow_mut().forget(peer).into_iter().for_each(|number| self.log.done(number));
        }
    }

    /// As long as the shard lives.
    pub(crate) async fn keep_sending(&self, cluster: &Rc<Cluster>) {
        while !cluster.is_closing() && !cluster.io.is_shutting_down() {
            let has_any = self.hints.borrow().figures().hints > 0;
            if has_any {
                self.replay(cluster).await;
            }
            cluster.io.sleep(if has_any { REPLAY_EVERY } else { REPLAY_EVERY * 10 }).await;
        }
    }

    /// The same: the log's files, and what is too old.
    pub(crate) async fn keep_tidy(&self, cluster: &Rc<Cluster>) {
        let mut round = 0u32;
        while !cluster.is_closing() && !cluster.io.is_shutting_down() {
            cluster.io.sleep(MAINTAIN_EVERY).await;
            round = round.wrapping_add(1);
            if round.is_multiple_of(EXPIRE_EVERY) {
                self.hints.borrow_mut().expire(cluster.io.wall_ms()).into_iter().for_each(|number| self.log.done(number));
                self.forget_strangers(cluster);
            }
            // What could not be written is lost and counted: hints are only a faster repair.
            let _ = self.log.maintain().await;
        }
    }
}
