//! What cores of different nodes say to each other about partitions. It travels as `Errand::Partitions`; the first byte says what it is.

use super::Partitions;
use crate::common::errand::Errand;
use crate::common::leaders::Seat;
use crate::common::ticket::Ticket;
use crate::flow::receipt::Receipt;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::time::Mono;
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::Class;
use ringkv_wire::peer::{Head, Message, Refusal};
use ringkv_wire::relay::Status;
use std::rc::Rc;
use std::time::Duration;

/// Letters of groups, and heartbeats. They get no answer.
pub(crate) const LETTERS: u8 = 0;
/// For each vnode of the node: whether it leads and is ready, and the epoch of its settled members. An older program refuses this.
const SEATS: u8 = 1;
/// The status of some replicas.
const STATUSES: u8 = 2;
/// A client's request.
pub(crate) const JOB: u8 = 3;
/// A page of a copy.
pub(crate) const COPY: u8 = 4;
/// A heartbeat for a node that is no member. An older program refuses this.
pub(crate) const HEARTBEAT: u8 = 5;

const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The first bytes of an errand of this kind.
pub(crate) fn errand(kind: u8) -> Vec<u8> {
    Errand::Partitions { bytes: &[kind] }.encode()
}

impl Partitions {
    /// Answers another node.
    pub(crate) fn on_errand(self: &Rc<Partitions>, ticket: Ticket, head: Head, bytes: &[u8]) {
        let (kind, body) = bytes.split_first().map_or((u8::MAX, bytes), |(kind, body)| (*kind, body));
        let is_on = self.life.is_on.get();
        let answer = match kind {
            LETTERS => {
                self.life.is_wanted.set(true);
                if is_on && self.take_letters(Reader::new(body)).is_err() {
                    self.stats.malformed();
                }
                return self.answer_frame(&ticket, Vec::new(), true);
            }
            HEARTBEAT if is_on => Ok(self.heartbeat()),
            SEATS => Ok(self.seats_here()),
            STATUSES if self.life.is_loaded.get() => self.statuses(Reader::new(body)).map_err(|_| Refusal::NotReplica),
            JOB | COPY if is_on && self.admit.begin() => {
                let (this, body, deadline) = (self.clone(), body.to_vec(), self.deadline(head.deadline_ms));
                return drop(self.io.spawn(if kind == JOB { Class::Foreground } else { Class::Replication }, async move {
                    let answer = if kind == JOB { this.answer_job(&body, deadline).await } else { this.answer_copy(&body).await };
                    this.reply(&ticket, answer.ok_or(Refusal::NotReplica));
                    this.admit.end();
                }));
            }
            _ => Err(Refusal::NotReplica),
        };
        self.reply(&ticket, answer);
    }

    fn reply(&self, ticket: &Ticket, answer: Result<Vec<u8>, Refusal>) {
        match answer {
            Ok(bytes) => self.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes }),
            Err(why) => self.refuse_peer(ticket, why),
        }
    }

    /// Asks the core that has `vnode` at another node. `bytes` begin with the kind.
    ///
    /// # Errors
    /// Why it did nothing. None: it has not answered, and may have done it.
    pub(super) async fn ask(&self, node: NodeId, vnode: u32, bytes: &[u8], deadline: Mono) -> Result<Vec<u8>, Option<Refusal>> {
        self.cluster.as_ref().ok_or(Refusal::NotReplica)?.errand(node, vnode, Errand::Partitions { bytes }, deadline).await
    }

    fn seats_here(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for Seat { leader, is_ready, settled_epoch } in (0..self.node.vnodes).map(|vnode| self.node.leaders().get(vnode)) {
            put_varint(&mut out, settled_epoch << 2 | u64::from(is_ready) << 1 | u64::from(leader == Some(self.me)));
        }
        out
    }

    /// What a node has of each vnode; it names only itself as a leader. None: it does not answer, or knows no strict namespaces.
    pub(crate) async fn seats_of(&self, node: NodeId) -> Option<Vec<Seat>> {
        let bytes =
            if node == self.me { self.seats_here() } else { self.ask(node, 0, &[SEATS], self.io.now().plus(ANSWER_MAX)).await.ok()? };
        let seat = |bits: u64| Seat { leader: (bits & 1 == 1).then_some(node), is_ready: bits & 2 == 2, settled_epoch: bits >> 2 };
        let mut reader = Reader::new(&bytes);
        (0..self.node.vnodes).map(|_| reader.varint().ok().map(seat)).collect()
    }

    fn statuses(&self, mut vnodes: Reader<'_>) -> Result<Vec<u8>, Malformed> {
        let (mut out, epoch) = (Vec::new(), self.epoch());
        while !vnodes.is_empty() {
            let vnode = Some(vnodes.varint()?).filter(|vnode| self.is_here(*vnode)).ok_or(Malformed("a vnode of another core"))?;
            let mut bytes = Vec::new();
            self.replica(vnode as u32).map_or(Status { epoch, ..Status::default() }, |replica| self.status(&replica)).put(&mut bytes);
            put_bytes(&mut out, &bytes);
        }
        Ok(out)
    }

    /// The statuses of vnodes that one core of another node has.
    pub(crate) async fn statuses_of(&self, node: NodeId, vnodes: &[u32]) -> Option<Vec<Status>> {
        let mut question = vec![STATUSES];
        vnodes.iter().for_each(|vnode| put_varint(&mut question, (*vnode).into()));
        let answer = self.ask(node, *vnodes.first()?, &question, self.io.now().plus(ANSWER_MAX)).await.ok()?;
        let mut reader = Reader::new(&answer);
        vnodes.iter().map(|_| reader.bytes().and_then(Status::read).ok()).collect()
    }
}
