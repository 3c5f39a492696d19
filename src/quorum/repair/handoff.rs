//! Hinted handoff on one core: a write that a replica missed is kept in a log, and sent when the replica is back.
//! `ringkv_cluster::repair::hints` decides which hints are kept, and in which order and at what rate they are sent.
//! `ringkv_engine::hint_log` stores them. This module does the I/O.
//!
//! A hint is a `Store` message with `Road::Hint`. It is encoded when it is kept, and gets the current epoch when it is sent. It is dropped
//! when the replica holds the write or will never want it. After any other answer, or none, it is sent again later. No request waits for a
//! hint, and repair makes up for hints that are lost or not kept.

use crate::cluster::Cluster;
use crate::repair::hints::Handoff;
use ringkv_base::codec::Reader;
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_base::record::{Record, token_of, vnode_of};
use ringkv_cluster::repair::hints::{HINT_MEMORY_BYTES, HintRecord};
use ringkv_peers::links::At;
use ringkv_runtime::flow::account::Stage;
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{Head, Message, Place, Road, decode, encode};
use std::rc::Rc;
use std::time::Duration;

/// How often hints are sent, and how many bytes each peer gets each time. That clears a peer's backlog within a minute.
const REPLAY_EVERY: Duration = Duration::from_millis(10);
const REPLAY_BYTES: usize = 48 * 1024;
/// How often the hint log is written and cleaned up. Every `EXPIRE_EVERY`th time, hints that are too old are dropped.
const MAINTAIN_EVERY: Duration = Duration::from_millis(50);
const EXPIRE_EVERY: u32 = 100;
/// How long a replica may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The hints of all cores get 1 / this of the disk that data leaves. Their files may take twice as much.
const DISK_PART: usize = 8;
/// A core may always keep so many bytes of hints. They are less than the file that is being written.
const ROOM_BYTES_MIN: usize = 4 << 20;
/// The account learns of their memory in such steps.
const MEMORY_STEP_BYTES: usize = 1 << 20;

impl Handoff {
    /// Keeps a hint for a replica that has not acknowledged a record.
    pub fn keep(&self, cluster: &Cluster, to: u64, place: &Place<'_>, cell: &Record<'_>) {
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

    /// Sends the hints that are due to the peers that are alive.
    async fn replay(&self, cluster: &Rc<Cluster>) {
        let nodes: Vec<u64> = cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me).collect();
        for node in nodes {
            if !self.hints.borrow().has(node) || !cluster.is_alive(node) {
                continue;
            }
            let numbers = self.hints.borrow_mut().next(cluster.io.now(), node, REPLAY_BYTES);
            let mut each = |number, bytes: Option<&[u8]>| match bytes {
                Some(bytes) => self.send(cluster, node, number, bytes),
                // The disk has lost the hint. Repair makes up for it.
                None => _ = self.hints.borrow_mut().done(cluster.io.now(), node, number),
            };
            // Hints that could not be read get no answer, so they are tried again after a timeout.
            let _ = self.log.read_each(&numbers, &mut each).await;
        }
    }

    fn send(&self, cluster: &Rc<Cluster>, node: u64, number: u64, bytes: &[u8]) {
        let Ok(record) = HintRecord::decode(&mut Reader::new(bytes)) else { return };
        // No replica will ever take it, and it would hold up the others.
        if cluster.namespaces().is_removed(record.namespace) {
            return self.finish(cluster.io.now(), node, number);
        }
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        for frame in reader.feed(record.cell).flatten() {
            let Ok((_, message @ Message::Store { place, .. })) = decode(&frame) else { continue };
            let Some(core) = cluster.ring.core_at(node, token_of(place.key)) else { continue };
            let Ok(link) = cluster.link(At { node, core }) else { continue };
            let head = cluster.head(cluster.io.now(), Some(cluster.io.now().plus(ANSWER_MAX)));
            cluster.say(&link, crate::serving::requests::hint_frame(number), head, &message);
        }
    }

    /// Drops the hints for nodes that have left the cluster.
    fn forget_strangers(&self, cluster: &Cluster) {
        let topology = cluster.topology();
        let strangers: Vec<u64> = self.hints.borrow().peers().filter(|peer| topology.index_of(*peer).is_none()).collect();
        for peer in strangers {
            self.hints.borrow_mut().forget(peer).into_iter().for_each(|number| self.log.done(number));
        }
    }

    /// Sends hints until the shard stops.
    pub async fn keep_sending(&self, cluster: &Rc<Cluster>) {
        let memory = cluster.admit.account.charge(Stage::Message, 0);
        while !cluster.is_closing() && !cluster.io.is_shutting_down() {
            let count = self.figures().hints;
            memory.resize((count * HINT_MEMORY_BYTES + self.log.unwritten_bytes()) / MEMORY_STEP_BYTES * MEMORY_STEP_BYTES);
            let has_any = count > 0;
            if has_any {
                self.replay(cluster).await;
            }
            cluster.io.sleep(if has_any { REPLAY_EVERY } else { REPLAY_EVERY * 10 }).await;
        }
    }

    /// Hints give way before data does (rule O3).
    async fn make_room(&self, cluster: &Cluster) {
        let bytes = self.figures().bytes;
        let free_bytes = if bytes < ROOM_BYTES_MIN / 2 { None } else { cluster.engine.free_bytes().await.ok() };
        let share = |free_bytes: u64| (free_bytes as usize / usize::from(cluster.node.cores)).saturating_add(bytes) / DISK_PART;
        let room_bytes = free_bytes.map_or(usize::MAX, share).max(ROOM_BYTES_MIN);
        self.hints.borrow_mut().fit_into(room_bytes).into_iter().for_each(|number| self.log.done(number));
    }

    /// Maintains the hint log and drops old hints, until the shard stops.
    pub(crate) async fn keep_tidy(&self, cluster: &Rc<Cluster>) {
        let mut round = 0u32;
        while !cluster.is_closing() && !cluster.io.is_shutting_down() {
            cluster.io.tick(MAINTAIN_EVERY).await;
            round = round.wrapping_add(1);
            if round.is_multiple_of(EXPIRE_EVERY) {
                self.hints.borrow_mut().expire(cluster.io.wall_ms()).into_iter().for_each(|number| self.log.done(number));
                self.forget_strangers(cluster);
            }
            self.make_room(cluster).await;
            // Hints that could not be written are lost and counted. Repair makes up for them.
            let _ = self.log.maintain().await;
        }
    }
}
