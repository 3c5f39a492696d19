//! Keeps the order of calls that depend on each other.
//!
//! The open calls of a *lane* share a connection, and are never hedged. Several are open only where the node keeps their order: see
//! `Company`. After a failure the lane waits until none of its calls is open, and sends the rest in order, as go-back-N does. A call is not
//! retried once a later one has run.

use super::operation::{Cost, Guard, Wait, words_of};
use super::topology::{Seat, Target, Topology};
use super::{LinkId, Router, Ticket};
use crate::answer::{Answer, ClientError};
use crate::request::Outcome;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_wire::command::{Command, Condition, Delete, Put, Request};
use ringkv_wire::routes::NamespaceKind;
use std::collections::BTreeSet;

/// The calls of its lane beside which a call may be open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Company {
    #[default]
    None,
    /// Reads of a namespace. Their order does not matter.
    Reads,
    /// Calls that the node runs in the order of their connection.
    Queued,
}

/// Whether a namespace with a conflict policy makes a request for each key of this write.
fn writes_several(words: &[&[u8]]) -> bool {
    let is = |name: &str| words.first().is_some_and(|first| first.eq_ignore_ascii_case(name.as_bytes()));
    is("mset") || is("flushdb") || words.len() > 2 && (is("del") || is("unlink"))
}

impl Company {
    pub(super) fn of(request: &Request<'_>, target: Target, topology: &Topology) -> Company {
        let namespace = if let Target::Vnode { namespace, .. } = target { namespace } else { request.namespace };
        let (command, kind) = (&request.command, topology.kind(namespace));
        let is_queued = match (command, words_of(command)) {
            // The node makes several requests of these.
            (Command::MultiGet { .. } | Command::MultiPut(_) | Command::Scan(_), _) => false,
            (_, Some(words)) if namespace != 0 && kind != Some(NamespaceKind::Strict) => command.may_write() && !writes_several(words),
            (_, Some(_)) => true,
            _ if kind == Some(NamespaceKind::Strict) => true,
            // A read with a large answer may run again there.
            _ if kind == Some(NamespaceKind::Merging) => command.may_write(),
            // A lone node stamps them as they come.
            (Command::Put(Put { condition, write, .. }) | Command::Delete(Delete { condition, write, .. }), _) => {
                *condition == Condition::Always && write.version.is_none() && topology.is_lone_node()
            }
            _ => false,
        };
        match is_queued {
            true => Company::Queued,
            false if command.may_write() => Company::None,
            false => Company::Reads,
        }
    }
}

#[derive(Default)]
pub(super) struct Lane {
    /// Calls that wait for their turn.
    held: BTreeSet<Ticket>,
    /// Calls that the link has, and the reads among them.
    open: BTreeSet<Ticket>,
    open_reads: BTreeSet<Ticket>,
    /// The link that takes further calls. `None` after a failure.
    link: Option<LinkId>,
    /// The last call that has ended and may have run.
    passed: Option<Ticket>,
    /// The last call that may have run and will be retried.
    in_doubt: Option<Ticket>,
    /// That of the open calls.
    company: Company,
    /// The seat that answered last. At level `one`, only that one has the lane's writes for sure.
    seat: Option<Seat>,
    /// The highest version of its writes.
    pub version: Version,
    /// When a call last had a result.
    pub advanced_at: Mono,
}

impl Lane {
    pub(super) fn open_calls(&self) -> usize {
        self.open.len()
    }

    pub(super) fn join(&mut self, ticket: Ticket) {
        self.held.insert(ticket);
    }
}

impl Router {
    /// Dispatches a call if it has its turn.
    pub(super) fn dispatch_in_lane(&mut self, id: u64, ticket: Ticket) {
        let (lane, operation) = (&self.lanes[&id], &self.operations[&ticket]);
        if lane.held.first() != Some(&ticket) {
            return;
        }
        let (is_read, company) = (operation.is_short_read(), operation.company);
        let link = if lane.open.is_empty() {
            if lane.passed > Some(ticket) || lane.in_doubt > Some(ticket) && !operation.is_in_doubt {
                return self.give_up(ticket);
            }
            let may_stay = matches!(operation.target, Target::Vnode { .. }) && operation.error.is_none() && self.topology.is_cluster;
            let last = lane.seat.filter(|seat| may_stay && self.topology.seats(operation.target).contains(seat));
            let last = last.filter(|seat| !self.topology.is_down(seat.node) && operation.cost != Cost::Blocking);
            last.and_then(|seat| self.ready_link(seat, false)).or_else(|| self.choose_or_park(ticket))
        } else if lane.in_doubt > Some(ticket) && !operation.is_in_doubt || company == Company::None || company != lane.company {
            None
        } else {
            // A read could not be retried behind a write that may have run.
            let link = lane.link.filter(|_| lane.open_reads.is_empty() || !matches!(operation.guard, Guard::CallId(_)));
            let link = link.filter(|link| self.links.get(link).is_some_and(|link| !link.is_retired));
            link.filter(|link| operation.cost != Cost::Blocking || self.has_room_for_waits(*link))
        };
        let (Some(link), Some(lane)) = (link, self.lanes.get_mut(&id)) else { return };
        lane.held.remove(&ticket);
        lane.open.insert(ticket);
        lane.open_reads.extend(is_read.then_some(ticket));
        (lane.link, lane.company) = (Some(link), company);
        self.runnable.extend(lane.held.first());
        self.send_or_queue(ticket, link);
    }

    /// Plans another try.
    pub(super) fn reschedule(&mut self, ticket: Ticket, wait: Wait) {
        self.set_wait(ticket, wait);
        let operation = &self.operations[&ticket];
        let Some(lane) = operation.lane.and_then(|id| self.lanes.get_mut(&id)) else { return self.runnable.push_back(ticket) };
        if lane.open.remove(&ticket) {
            lane.link = None;
        }
        lane.open_reads.remove(&ticket);
        lane.held.insert(ticket);
        lane.in_doubt = lane.in_doubt.max(operation.is_in_doubt.then_some(ticket));
        self.runnable.extend(lane.held.first());
    }

    pub(super) fn keep_lane_at(&mut self, id: u64, seat: Seat) {
        self.lanes.entry(id).and_modify(|lane| lane.seat = Some(seat));
    }

    pub(super) fn note_outcome(&mut self, id: u64, outcome: Option<&Outcome>) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        if let Some(Ok(Answer::Done(version)) | Err(ClientError::Unknown { version: Some(version) })) = outcome {
            lane.version = lane.version.max(*version);
        }
        if matches!(outcome, None | Some(Ok(_) | Err(ClientError::Unknown { .. } | ClientError::NotMet { .. }))) {
            lane.advanced_at = self.now;
        }
    }

    pub(super) fn leave_lane(&mut self, id: u64, ticket: Ticket, may_have_run: bool) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        for calls in [&mut lane.held, &mut lane.open, &mut lane.open_reads] {
            calls.remove(&ticket);
        }
        if may_have_run {
            lane.passed = lane.passed.max(Some(ticket));
        }
        self.runnable.extend(lane.held.first());
        if lane.held.is_empty() && lane.open.is_empty() {
            self.lanes.remove(&id);
        }
    }

    /// Takes a lane away from a silent node, if all its open calls can be repeated.
    pub(super) fn move_lane(&mut self, id: u64, first: Ticket) {
        let lane = &self.lanes[&id];
        let is_movable = |ticket| self.operations.get(ticket).is_some_and(|call| call.flights.is_empty() || call.is_repeatable());
        if lane.open.first() != Some(&first) || lane.passed > Some(first) || !lane.open.iter().all(is_movable) {
            return;
        }
        for ticket in lane.open.clone() {
            let call = self.operation(ticket);
            let was_sent = call.flights.pop().is_some();
            call.is_in_doubt |= was_sent && call.writes();
            if was_sent {
                self.counters.hedges += 1;
                self.pace.note_hedge();
            }
            self.reschedule(ticket, Wait::Turn);
        }
    }
}
