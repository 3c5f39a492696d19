//! What follows from a missing answer.
//!
//! A late request is hedged within the budget, and its connection gets a ping. The ping tells a slow request from a silent node. The
//! repeatable requests of a silent node go elsewhere within the same budget. Beyond it they go once the silence is too long for a pause.
//!
//! Almost every answer comes in time, so requests have no timer each. One sweep looks at all that are open.

use super::links::Purpose;
use super::operation::{Cost, Owner, Wait};
use super::topology::Target;
use super::{LinkId, NEVER, Router, Ticket, after};
use crate::answer::ClientError;
use crate::request::gone;
use std::time::Duration;

/// The least time between sweeps, and what each open operation adds to it.
const SWEEP_GAP: Duration = Duration::from_millis(1);
const SWEEP_GAP_EACH: Duration = Duration::from_nanos(250);
/// Any request is late after this time. A late one is looked at this often at least.
const LATE_MAX: Duration = Duration::from_millis(250);
/// A node pauses for at most `LATE_MAX`, or this long while many nodes are slow.
const LOADED_PAUSE_MAX: Duration = Duration::from_secs(2);

impl Router {
    /// A ping or a hello is overdue after this time.
    pub(super) fn silence(&self) -> Duration {
        self.routing.failover_after.max(2 * self.pace.late())
    }

    pub(super) fn run_timers(&mut self) {
        let (now, overslept) = (self.now, self.now.since(self.wake_at));
        self.wake_at = NEVER;
        let busy = self.links.iter().filter(|(_, link)| !link.flights.is_empty() || !link.queue.is_empty());
        let links: Vec<LinkId> = busy.map(|(id, _)| *id).collect();
        links.iter().for_each(|id| self.check_link(*id, overslept));
        self.check_waits();
        links.into_iter().for_each(|id| self.check_flights(id));
        if self.status.is_none() && self.topology.server.is_none() {
            self.dial_seed();
        }
        self.unpark();
        self.wake_at = self.wake_at.max(now.plus(SWEEP_GAP + SWEEP_GAP_EACH * self.operations.len() as u32));
    }

    fn check_link(&mut self, id: LinkId, overslept: Duration) {
        let (now, silence) = (self.now, self.silence());
        let Some(link) = self.links.get_mut(&id) else { return };
        link.queue.retain(|ticket| self.operations.get(ticket).is_some());
        if link.dial.is_some() && overslept > LATE_MAX {
            // The program has paused, and the handshake with it.
            for hello in link.flights.values_mut() {
                (hello.deadline, hello.check_at) = (after(hello.deadline, overslept), after(hello.check_at, overslept));
            }
        }
        let Some(pinged_at) = link.pinged_at else { return };
        if link.is_silent {
            return self.renew(id);
        }
        if now < after(pinged_at, silence) {
            return self.wake(after(pinged_at, silence));
        }
        link.is_silent = true;
        let node = link.seat.node;
        self.topology.note_slow(node, now);
        self.mark_down(node);
        self.renew(id);
    }

    fn check_waits(&mut self) {
        self.operations.trim();
        let mut due = Vec::new();
        for (ticket, operation) in self.operations.iter_mut() {
            if operation.give_up_at <= self.now && operation.first_node.is_none() && !operation.has_deadline {
                // A queue that advances is no reason to give up.
                let advanced_at = match operation.wait {
                    Wait::Room(link) => self.links.get(&link).map(|link| link.heard_at),
                    _ => operation.lane.map(|lane| self.lanes[&lane].advanced_at),
                };
                operation.give_up_at = after(advanced_at.unwrap_or_default(), self.config.time_of_all_tries(operation.timeout));
            }
            if operation.due() <= self.now {
                due.push(ticket);
            } else {
                self.wake_at = self.wake_at.min(operation.due());
            }
        }
        due.sort_unstable();
        for ticket in due {
            if self.operations[&ticket].give_up_at <= self.now { self.give_up(ticket) } else { self.reschedule(ticket, Wait::Turn) }
        }
    }

    fn check_flights(&mut self, id: LinkId) {
        let mut due = Vec::new();
        for (request, flight) in self.links.get(&id).iter().flat_map(|link| &link.flights) {
            if flight.check_at <= self.now {
                due.push((flight.deadline > self.now, *request));
            } else {
                self.wake_at = self.wake_at.min(flight.check_at);
            }
        }
        due.sort_unstable();
        let mut is_dead = false;
        for (has_time, request) in due {
            match self.links.get(&id) {
                None => return,
                Some(link) if link.dial.is_some() => self.check_dial(id, request),
                Some(_) if has_time => self.check_late(id, request),
                Some(_) => is_dead |= self.expire(id, request),
            }
        }
        if is_dead {
            self.seeds.current += 1;
            self.close(id, gone("the server is silent"));
        }
        self.drain_queue(id);
        self.close_if_spent(id);
    }

    /// The kernel of a frozen node still accepts connections. So a slow hello counts like a missed ping.
    fn check_dial(&mut self, id: LinkId, request: u64) {
        let now = self.now;
        let link = self.link(id);
        let (Some(dial), Some(hello)) = (&mut link.dial, link.flights.get_mut(&request)) else { return };
        if hello.deadline <= now {
            let error = gone(format!("{}: no hello in time", dial.address));
            return self.close(id, error);
        }
        hello.check_at = hello.deadline;
        let (was_awaited, node, sent_at, deadline) = (std::mem::take(&mut dial.is_awaited), link.seat.node, hello.sent_at, hello.deadline);
        self.wake(deadline);
        if was_awaited && !self.links.values().any(|link| link.seat.node == node && link.heard_at > sent_at) {
            self.mark_down(node);
        }
    }

    /// Gives up a try. Returns whether the connection should be closed.
    fn expire(&mut self, id: LinkId, request: u64) -> bool {
        let link = self.link(id);
        let Some(flight) = link.flights.remove(&request) else { return false };
        let (node, owed_since) = (link.seat.node, link.owed_since.unwrap_or(NEVER).min(flight.sent_at.max(link.heard_at)));
        link.owed_since = Some(owed_since);
        if let Some(ticket) = self.land(id, request, &flight) {
            // Its bytes may still leave.
            self.unanswered(ticket, node, true, ClientError::TimedOut);
        }
        self.now.since(owed_since) >= self.config.request_timeout
    }

    fn check_late(&mut self, id: LinkId, request: u64) {
        let (now, late, silence) = (self.now, self.pace.late(), self.silence());
        let link = self.link(id);
        let Some(flight) = link.flights.get_mut(&request) else { return };
        let age = now.since(flight.sent_at);
        flight.check_at = now.plus((age / 4).max(late).min(LATE_MAX)).min(flight.deadline);
        let is_slow = age >= silence && std::mem::take(&mut flight.judges_node);
        let (purpose, is_quick, check_at) = (flight.purpose, flight.is_quick, flight.check_at);
        let (node, is_quiet) = (link.seat.node, now.since(link.heard_at) >= late.max(age / 8).min(LATE_MAX));
        self.wake(check_at);
        if purpose == Purpose::Names && is_quiet {
            self.ping(id);
        }
        let Purpose::Try(ticket) = purpose else { return };
        if is_slow {
            self.topology.note_slow(node, now);
        }
        if is_quiet {
            self.ping(id);
        }
        match self.operations.get(&ticket) {
            Some(operation) if operation.owner == Owner::Cancelled => self.ask_to_end(ticket),
            Some(operation) if operation.flights.last() == Some(&(id, request)) && self.topology.is_cluster => {
                self.hedge(ticket, is_quick, age)
            }
            _ => {}
        }
    }

    fn hedge(&mut self, ticket: Ticket, is_quick: bool, age: Duration) {
        let operation = &self.operations[&ticket];
        let is_allowed = !operation.is_spent && operation.is_repeatable() && (self.config.retries > 0 || !operation.writes());
        if !is_allowed || operation.wait != Wait::Answer || operation.flights.is_full() || matches!(operation.target, Target::Only(_)) {
            return;
        }
        let is_failover = operation.flights.iter().all(|(link, _)| self.is_link_down(*link));
        // A second node would only ask the same leader, until an election is possible.
        let is_late = age >= LATE_MAX || is_quick && !matches!(operation.target, Target::Leader(_));
        let is_worthwhile = is_late && operation.flights.len() == 1 && operation.lane.is_none() && operation.cost != Cost::Blocking;
        let is_affordable = || {
            let pause_max = if self.topology.is_loaded(self.now) { LOADED_PAUSE_MAX } else { LATE_MAX };
            let is_gone = |link: &super::Link| self.now.since(link.heard_at).min(age) >= pause_max;
            self.pace.may_fail_over(operation.lane.map_or(1, |lane| self.lanes[&lane].open_calls()))
                || operation.flights.iter().all(|(link, _)| self.links.get(link).is_none_or(is_gone))
        };
        if !(is_failover && is_affordable() || is_worthwhile && self.routing.hedges && self.pace.may_hedge()) {
            return;
        }
        let (lane, owner) = (operation.lane, operation.owner);
        let Some(link) = self.choose_second(ticket, is_failover) else { return };
        event!(debug, parent: &self.operations[&ticket].span, node = self.links[&link].seat.node, is_failover, "hedged");
        if let Some(lane) = lane {
            return self.move_lane(lane, ticket);
        }
        self.pace.note_hedge();
        self.counters.hedges += u64::from(matches!(owner, Owner::Program(_)));
        self.send_or_queue(ticket, link);
    }
}
