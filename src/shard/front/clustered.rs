//! Decides which native requests of a cluster go to the replicas of their keys, and starts them.
//!
//! A get, a put or a delete starts in the connection's turn. A request with several steps becomes a task of `perform`. A get at level ONE
//! of a key that this node stores is answered as on a single node.

use super::execute::{Progress, execute};
use super::perform;
use super::shard::Shard;
use ringkv_base::record::Token;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::serving::requests::Detail;
use ringkv_runtime::answers::ANSWER_BYTES_GUESS;
use ringkv_runtime::flow::pace;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Command, Condition, Delete, ErrorCode, Put, Request};
use ringkv_wire::native::Form;
use std::rc::Rc;

/// A conditional write needs one leader that checks the condition and writes.
const NO_CONDITIONS: &str = "in a cluster, conditions such as --if-absent need a strict namespace: ringkv namespace create NAME --strict";

/// Coordinates a request whose key this core owns.
pub(crate) fn coordinate(
    shard: &Rc<Shard>,
    cluster: &Rc<Cluster>,
    ticket: Ticket,
    request: &Request<'_>,
    token: Token,
    (form, body): (Form, &[u8]),
) {
    let deadline = shard.common.deadline(request.deadline_ms);
    let later = |ticket| perform::spawn(shard, ticket, form, body, deadline);
    let reads_here = matches!(request.command, Command::Get { .. } | Command::Ttl { .. }) && cluster.reads_here(request, token);
    if reads_here && matches!(execute(shard, &ticket, request, token), Progress::Done) {
        return;
    }
    if cluster.refuses(&ticket, request, deadline) {
        return;
    }
    match &request.command {
        _ if reads_here => later(ticket),
        Command::Get { key } => match &ticket.origin {
            // As on a single node, room for the answer is reserved before the answer is made.
            Origin::Connection(conn) => match conn.try_promise(ANSWER_BYTES_GUESS) {
                Some(room) => cluster.quorum_get(ticket, request, (key, token, Detail::Value), Some(room), deadline),
                None => later(ticket),
            },
            _ => cluster.quorum_get(ticket, request, (key, token, Detail::Value), None, deadline),
        },
        Command::Ttl { key } => cluster.quorum_get(ticket, request, (key, token, Detail::Ttl), None, deadline),
        Command::Put(Put { condition: Condition::Always, .. }) | Command::Delete(Delete { condition: Condition::Always, .. }) => {
            if cluster.clock.may_stamp() && shard.common.may_write(pace::cost(body.len(), 1)) {
                cluster.coordinate_write(ticket, request, token, deadline, None)
            } else {
                cluster.write_later(ticket, form, body.to_vec(), deadline)
            }
        }
        Command::Put(_) | Command::Delete(_) => shard.common.fail(&ticket, ErrorCode::Failed, NO_CONDITIONS),
        Command::MultiGet { .. } | Command::MultiPut(_) | Command::Expire { .. } | Command::Persist { .. } | Command::Scan(_) => {
            later(ticket)
        }
        _ => match execute(shard, &ticket, request, token) {
            Progress::Done => {}
            Progress::Wait | Progress::WaitTurn { .. } => later(ticket),
        },
    }
}
