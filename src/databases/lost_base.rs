//! Mends a replica whose tables lack the base of a delta in its log. Release 0.1.14 left such tables behind.
//!
//! The replica applies nothing more and serves no reads. Its log is sound, so it still votes and acknowledges. It fetches a copy as soon as
//! a leader serves. That also brings back the keys that it has lost without noticing.
//!
//! If it is elected itself, it hands over to a replica that has come further. If all have stopped no later than it has, it asks them for
//! the base. It deletes the key only when each of them has answered that it lacks the base, too.

use super::copy::Part;
use super::founding;
use super::replica::Replica;
use ringkv_cluster::raft::message::NodeId;
use ringkv_engine::{EngineError, Seq};
use ringkv_io::executor::signal::all;
use ringkv_peers::stream::Stream;
use ringkv_wire::relay::Purpose;
use std::rc::Rc;
use std::time::Duration;

const AGAIN: Duration = Duration::from_millis(200);
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The first byte of an answer. The cell follows, if there is one.
const STOPPED_TOO: u8 = 1;

pub(crate) async fn keep_mending(replica: Rc<Replica>) {
    let has_lost_base = || replica.engine().has_lost_base();
    replica.changed.until(has_lost_base).await;
    let (host, name) = (&replica.setup.host, replica.setup.name());
    host.warn(&format!("this node's replica of {name} lacks a value that its log builds on, so it fetches a copy"));
    let mut awaited = Vec::new();
    while !replica.is_over() {
        replica.changed.until(has_lost_base).await;
        match replica.leader() {
            Some(leader) if leader == replica.me => match mend_as_leader(&replica).await {
                Ok(()) => {
                    replica.resume();
                    continue;
                }
                Err(silent) if silent.is_empty() || silent == awaited => {}
                Err(silent) => {
                    let nodes = silent.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
                    host.warn(&format!("{name} wait for node {nodes}, which may have a value that this node lacks: start or replace it"));
                    awaited = silent;
                }
            },
            Some(leader) if replica.copy_from.get().is_none() => {
                let status = founding::ask(&replica, leader).await;
                if status.is_some_and(|(_, status)| status.serves) {
                    replica.copy_from.set(Some(leader));
                    replica.changed.raise();
                }
            }
            _ => {}
        }
        replica.io.sleep(AGAIN).await;
    }
}

/// Restores the lost base, or gives it up. The error names the nodes that it waits for.
async fn mend_as_leader(replica: &Replica) -> Result<(), Vec<NodeId>> {
    let engine = replica.engine();
    let Some(place) = engine.lost_base() else { return Ok(()) };
    let (term, others) = (replica.status().term, Vec::from_iter(replica.members().all().filter(|node| *node != replica.me)));
    let answers = all(others.iter().map(|node| ask(replica, *node, &place)).collect()).await;
    let silent: Vec<NodeId> = others.iter().zip(&answers).filter(|(_, cell)| cell.is_none()).map(|(node, _)| *node).collect();
    if replica.is_over() || replica.status().term != term || replica.hand_over_to_any(&silent) {
        return Err(Vec::new());
    }
    if answers.iter().flatten().any(|cell| engine.restore_base(cell)) {
        return Ok(());
    }
    if !silent.is_empty() {
        return Err(silent);
    }
    give_up(replica);
    Ok(())
}

/// Deletes the key whose base is lost, and names it in the log.
pub(crate) fn give_up(replica: &Replica) {
    if let Some(key) = replica.engine().give_up_base() {
        let (key, name) = (key.escape_ascii(), replica.setup.name());
        replica.setup.host.warn(&format!("the key \"{key}\" is lost: no replica of {name} has its value"));
    }
}

/// A node's cell at the place; it is empty if there is none. `None`: the node has come further, or does not answer.
async fn ask(replica: &Replica, node: NodeId, place: &[u8]) -> Option<Vec<u8>> {
    let asked = async {
        let mut stream = replica.setup.nodes.open(node, &Purpose::Copy).await.ok()?;
        Part::Lost(replica.engine().last(), place).send(replica, &stream).await.ok()?;
        stream.receive().await?.strip_prefix(&[STOPPED_TOO]).map(<[u8]>::to_vec)
    };
    replica.io.within(ANSWER_MAX, asked).await.flatten()
}

/// Answers a leader that has stopped after the record `last`. A replica that may come further says nothing, as older releases do.
///
/// # Errors
/// Of reading the cell.
pub(crate) async fn answer(replica: &Replica, stream: &Stream, last: Seq, place: &[u8]) -> Result<(), EngineError> {
    let engine = replica.engine();
    if engine.has_lost_base() && engine.last() <= last {
        let cell = engine.read_base(place).await?;
        replica.io.within(ANSWER_MAX, stream.send(|out| out.extend([STOPPED_TOO].iter().chain(&cell)))).await;
    }
    Ok(())
}
