//! Keeps the order of calls that depend on each other.
//!
//! A node keeps the order of one connection. So the calls of a *lane* share a connection, and are never hedged. After a failure the lane
//! waits until none of its calls is open, and sends the rest in order, as go-back-N does. A call is not retried once a later one has run.

use super::operation::{Guard, Wait};
use super::{LinkId, Router, Ticket};
use ringkv_base::time::Mono;
use std::collections::BTreeSet;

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
    /// When `passed` last changed.
    pub advanced_at: Mono,
}

impl Lane {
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
        let is_read = operation.is_short_read();
        let link = if lane.open.is_empty() {
            if lane.passed > Some(ticket) || lane.in_doubt > Some(ticket) && !operation.is_in_doubt {
                return self.give_up(ticket);
            }
            self.choose_or_park(ticket)
        } else if lane.in_doubt > Some(ticket) && !operation.is_in_doubt {
            None
        } else {
            // A read could not be retried behind a write that may have run.
            lane.link.filter(|_| lane.open_reads.is_empty() || !matches!(operation.guard, Guard::CallId(_)))
        };
        let (Some(link), Some(lane)) = (link, self.lanes.get_mut(&id)) else { return };
        lane.held.remove(&ticket);
        lane.open.insert(ticket);
        lane.open_reads.extend(is_read.then_some(ticket));
        lane.link = Some(link);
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

    pub(super) fn leave_lane(&mut self, id: u64, ticket: Ticket, may_have_run: bool) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        for calls in [&mut lane.held, &mut lane.open, &mut lane.open_reads] {
            calls.remove(&ticket);
        }
        if may_have_run {
            (lane.passed, lane.advanced_at) = (lane.passed.max(Some(ticket)), self.now);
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
            self.counters.hedges += u64::from(was_sent);
            self.reschedule(ticket, Wait::Turn);
        }
    }
}
