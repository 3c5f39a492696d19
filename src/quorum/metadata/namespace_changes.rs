//! Changes of a cluster's table of namespaces, on core 0 of any node.
//!
//! Two changes must not miss each other: both could give the same id to a new namespace. So a majority of the members decides which table
//! follows the present one (`ringkv_cluster::topology::decide`). The decided table then spreads by its version (`decisions`).

use crate::cluster::Cluster;
use crate::metadata::decisions::{NAMESPACES_DECISION_KEY, read_namespaces, store_register};
use crate::metadata::proposer;
use crate::metadata::proposer::{ANSWER_MAX, Subject, TICK};
use crate::store::refusal_of;
use ringkv_base::time::Mono;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::FOUNDING_EPOCH;
use ringkv_cluster::topology::decide::{self, Outcome, Step};
use ringkv_io::executor::signal::all;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::namespaces::{NamespaceError, NamespaceTable};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Head, Message, Refusal};
use ringkv_wire::peer_moves::{MoveMessage, decode_body, encode_body};
use std::rc::Rc;

/// Makes the next table from the present one.
pub type TableChange<'a> = &'a dyn Fn(&NamespaceTable) -> Result<NamespaceTable, NamespaceError>;

/// A question or an answer of a decision as the bytes of an errand: its kind, then its body.
fn encode(message: &MoveMessage) -> Vec<u8> {
    let mut body = Vec::new();
    let kind = encode_body(&mut body, Head { epoch: 0, deadline_ms: 0 }, message);
    [&kind.to_le_bytes()[..], &body].concat()
}

fn decode(bytes: &[u8]) -> Option<MoveMessage> {
    let (kind, body) = bytes.split_first_chunk()?;
    decode_body(u16::from_le_bytes(*kind), body).ok().map(|(_, message)| message)
}

impl Cluster {
    /// The epoch of the present table in decisions. It rises with each change.
    pub(crate) fn namespaces_epoch(&self) -> u64 {
        self.namespaces_version.get().hlc()
    }

    /// Finds a majority of the members that can decide a change now, and fetches the newest table that they have.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn namespace_deciders(self: &Rc<Cluster>, deadline: Mono) -> Result<Vec<u64>, String> {
        let (members, until) = (decide::acceptors(&self.topology()), deadline.min(self.io.now().plus(ANSWER_MAX)));
        if members.is_empty() {
            return Err("the cluster has no members yet".to_owned());
        }
        let answers = all(members.iter().map(|node| answers_probe(self, *node, until)).collect()).await;
        let said = |answer| members.iter().zip(&answers).filter(move |(_, said)| **said == answer).map(|(node, _)| *node);
        if said(true).count() < majority(members.len()) {
            let (count, silent) = (members.len(), Vec::from_iter(said(false).map(|node| node.to_string())).join(", "));
            return Err(format!("a change of namespaces needs a majority of the {count} members; no answer from {silent}"));
        }
        all(said(true).filter(|node| *node != self.me).map(|node| self.begin_comparing_namespaces(node)).collect()).await;
        Ok(said(true).collect())
    }

    /// Has `deciders` decide a change, and stores the new table. If another change comes first, this one is made on top of it.
    ///
    /// # Errors
    /// A sentence for the operator.
    pub async fn decide_namespaces(self: &Rc<Cluster>, deciders: &[u64], change: TableChange<'_>, deadline: Mono) -> Result<(), String> {
        while self.io.now() < deadline && !self.is_closing() {
            let table = next_table(self, deciders, change).map_err(NamespaceError::sentence)?;
            self.engine.observe(self.namespaces_version.get());
            let version = self.engine.stamp(self.io.wall_ms());
            let among = (self.namespaces_epoch(), decide::acceptors(&self.topology()));
            let value = [&version.to_bytes()[..], &table.encode()].concat();
            match proposer::decide(self, Subject::Namespaces(deciders), among, value, deadline).await {
                Outcome::Chosen(chosen) => {
                    if !self.take_newer_namespaces(&chosen, deadline).await {
                        return Err("the change was decided, but this node cannot store it; it may still happen".to_owned());
                    }
                    if read_namespaces(&chosen).is_some_and(|(chosen, _)| chosen == version) {
                        return Ok(());
                    }
                }
                Outcome::Newer { node } => {
                    if node != self.me {
                        self.begin_comparing_namespaces(node).await;
                    }
                    // Another proposer may have found this change accepted, and completed it.
                    if self.namespaces_version.get() == version {
                        return Ok(());
                    }
                    self.io.sleep(TICK).await;
                }
                Outcome::Silent { answered, need } => {
                    return Err(format!(
                        "{answered} of the nodes that decide answered in time, and {need} are needed; it may still happen"
                    ));
                }
            }
        }
        Err("other changes of the namespaces kept coming first; try again".to_owned())
    }
}

/// A node that was set back may decide with a node that has missed a change, while the witnesses are down. An id that they give twice would
/// show the keys of one namespace in another. So a new id is random until all members have been heard.
fn next_table(cluster: &Cluster, deciders: &[u64], change: TableChange<'_>) -> Result<NamespaceTable, NamespaceError> {
    let (before, is_all) = (cluster.namespaces(), deciders.len() == decide::acceptors(&cluster.topology()).len());
    match change(&before)? {
        after if after.last_id() == before.last_id() || is_all || !cluster.standing.lock().votes_unchecked() => Ok(after),
        _ => change(&before.skipping_ids(cluster.io.random_u64())),
    }
}

async fn answers_probe(cluster: &Rc<Cluster>, node: u64, until: Mono) -> bool {
    while cluster.is_alive(node) && cluster.io.now() < until {
        if cluster.errand(node, 0, Errand::Probe, until).await.is_ok() {
            return true;
        }
        cluster.io.sleep(TICK).await;
    }
    false
}

impl Cluster {
    /// Puts a proposer's question to an acceptor.
    pub(crate) async fn ask_about_namespaces(self: &Rc<Cluster>, node: u64, question: &MoveMessage, deadline: Mono) -> Option<MoveMessage> {
        decode(&self.errand(node, 0, Errand::DecideNamespaces { bytes: &encode(question) }, deadline).await.ok()?)
    }
}

/// Answers a proposer. A promise or an acceptance is durable before the answer leaves.
pub fn answer_about_namespaces(cluster: &Cluster, ticket: &Ticket, head: Head, bytes: &[u8]) {
    let (0, Some(MoveMessage::Decide(ask))) = (cluster.core(), decode(bytes)) else {
        return cluster.refuse_peer(ticket, Refusal::NotReplica);
    };
    // M3: a founder that has lost its disk has forgotten its promises. It finds that out when it learns the topology.
    if (head.epoch > FOUNDING_EPOCH) != cluster.topology().is_founded() {
        return cluster.refuse_peer(ticket, Refusal::Behind { epoch: cluster.epoch() });
    }
    let epoch = cluster.namespaces_epoch();
    let follows = |next: &[u8]| read_namespaces(next).is_some_and(|(version, _)| version.hlc() > epoch);
    let step = cluster.namespaces_acceptor.borrow_mut().on_ask(epoch, ask, follows);
    let (receipt, answer) = match step {
        Step::Answer(answer) => (Receipt::FULFILLED, answer),
        Step::Persist { register, then } => match store_register(&cluster.engine, NAMESPACES_DECISION_KEY, &register) {
            Ok(seq) => (Receipt::of(seq), then),
            Err(error) => return cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
        },
    };
    let bytes = encode(&MoveMessage::Decided(answer));
    cluster.answer_peer(ticket, receipt, cluster.deadline(head.deadline_ms), &Message::Errand { bytes: &bytes });
}
