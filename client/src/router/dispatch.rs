//! Chooses the connection for a try, and sends the try.
//!
//! A request prefers the seats that serve it, in their order. It waits a moment for a seat that is being connected. Any node can pass a
//! request on, so any other connection is the last resort.

use super::links::{Flight, Purpose};
use super::operation::{Cost, Guard, Operation, Wait};
use super::topology::{Seat, Seats, Target};
use super::{LinkId, Router, Ticket, after};
use std::time::Duration;

/// A request that is not a small read has its node pinged after this time at the earliest.
const SLOW_CHECK: Duration = Duration::from_millis(25);
/// A ping waits behind the bytes before it. This allows for 20 MB/s.
const NS_PER_BYTE: u64 = 50;
const UPLOAD_MAX: Duration = Duration::from_secs(1);
/// Behind more requests than this, a slow answer says little about the node.
const SHALLOW_MAX: usize = 64;
/// No read joins a longer send, so that a large burst still spreads over all nodes.
const JOINED_BYTES_MAX: usize = 1024;

impl Router {
    pub(super) fn dispatch(&mut self, ticket: Ticket) {
        let Some(operation) = self.operations.get(&ticket).filter(|operation| operation.wait == Wait::Turn) else { return };
        if let Some(lane) = operation.lane {
            self.dispatch_in_lane(lane, ticket);
        } else if let Some(link) = self.choose_or_park(ticket) {
            self.send_or_queue(ticket, link);
        }
    }

    /// The usual case: nothing has failed, and the first seat is connected and healthy.
    ///
    /// A send costs more than all the rest of a small read. So a read that any replica can coordinate joins a send that is due anyway.
    fn choose_first(&mut self, ticket: Ticket) -> Option<LinkId> {
        let (topology, has_others) = (&self.topology, self.topology.is_cluster && self.operations.len() > 1);
        let is_fresh = |it: &Operation| it.failed_nodes.is_empty() && it.flights.is_empty() && !it.is_in_doubt && !it.suits_any_core();
        let operation = self.operations.get_mut(&ticket).filter(|operation| is_fresh(operation))?;
        let healthy = |seat: Seat| {
            let node = topology.nodes.get(&seat.node).filter(|node| !node.health.is_down && !node.is_suspect(self.now))?;
            let id = node.links[usize::from(seat.core)]?;
            let link = self.links.get(&id).filter(|link| link.dial.is_none() && link.pinged_at.is_none())?;
            Some((seat, id, link.outbox.unsent().len()))
        };
        let first @ (.., unsent) = healthy(topology.first_seat(operation.target)?)?;
        let may_join = has_others && unsent == 0 && operation.cost == Cost::Quick && operation.lane.is_none();
        let joined =
            || topology.equal_seats(operation.target).filter_map(healthy).find(|(.., unsent)| (1..JOINED_BYTES_MAX).contains(unsent));
        let (seat, id, _) = may_join.then(joined).flatten().unwrap_or(first);
        operation.direct = Some(seat);
        Some(id)
    }

    pub(super) fn choose_or_park(&mut self, ticket: Ticket) -> Option<LinkId> {
        let mut link = self.choose_first(ticket);
        if link.is_none() {
            link = if self.topology.is_cluster { self.choose_in_cluster(ticket) } else { self.choose_core(ticket) };
        }
        if self.operations[&ticket].cost == Cost::Blocking {
            link = link.and_then(|chosen| self.link_for_wait(chosen));
        }
        if link.is_none() {
            self.set_wait(ticket, Wait::Connection);
            self.parked.push(ticket);
        }
        link
    }

    /// Lets the parked operations choose again.
    pub(super) fn unpark(&mut self) {
        for ticket in self.parked.drain(..) {
            if let Some(operation) = self.operations.get_mut(&ticket).filter(|operation| operation.wait == Wait::Connection) {
                operation.wait = Wait::Turn;
                self.runnable.push_back(ticket);
            }
        }
    }

    /// On a lone node, a request with a key waits for its own core.
    fn choose_core(&mut self, ticket: Ticket) -> Option<LinkId> {
        let operation = &self.operations[&ticket];
        let seats = self.topology.seats(operation.target);
        if operation.suits_any_core() {
            return self.stand_in(ticket, &seats).or_else(|| {
                self.dial_seed();
                None
            });
        }
        let link = self.ready_link(*seats.first()?, false);
        if link.is_none() {
            if self.is_connected() { self.dial(seats[0]) } else { self.dial_seed() }
        }
        link
    }

    pub(super) fn ready_link(&self, seat: Seat, is_any_core: bool) -> Option<LinkId> {
        let links = &self.topology.nodes.get(&seat.node)?.links;
        let is_ready = |id: &LinkId| self.links[id].dial.is_none();
        if is_any_core { links.iter().flatten().copied().find(is_ready) } else { links.get(usize::from(seat.core))?.filter(is_ready) }
    }

    /// The seats of a target, with the suspect ones last. A leader stays first, since every other node would ask it.
    fn ranked_seats(&self, target: Target) -> Seats {
        let mut seats = self.topology.seats(target);
        // If most replicas are slow, the cause is load. The last one must not get it all.
        let healths = seats.iter().map(|seat| &self.topology.nodes[&seat.node].health);
        let is_loaded = 2 * healths.filter(|health| !health.is_down && health.is_avoided(self.now)).count() > seats.len();
        let is_suspect = |seat: &Seat| {
            let node = &self.topology.nodes[&seat.node];
            let is_pinged = node.links[usize::from(seat.core)].is_some_and(|id| self.links[&id].pinged_at.is_some());
            is_pinged || node.is_suspect(self.now) && !is_loaded
        };
        let fixed = usize::from(matches!(target, Target::Leader(_)));
        if seats.get(fixed).is_some_and(is_suspect) {
            seats[fixed..].sort_by_key(is_suspect);
        }
        seats
    }

    fn choose_in_cluster(&mut self, ticket: Ticket) -> Option<LinkId> {
        let operation = &self.operations[&ticket];
        let (target, started_at) = (operation.target, operation.started_at);
        let (seats, is_pinned) = (self.ranked_seats(target), matches!(target, Target::Only(_)));
        for seat in seats.iter().copied() {
            if self.topology.is_down(seat.node) && !is_pinned {
                self.revive(seat);
                continue;
            }
            if self.has_tried(ticket, seat.node) {
                continue;
            }
            match self.ready_link(seat, matches!(target, Target::Only(_) | Target::Any(_))) {
                Some(link) => return Some(link),
                None => self.dial(seat),
            }
            let dial = self.topology.slot(seat).and_then(|slot| self.links.get(&(*slot)?)?.dial.as_ref());
            if dial.is_some_and(|dial| is_pinned || dial.is_awaited && self.now.since(started_at) < self.silence()) {
                return None;
            }
        }
        let link = self.stand_in(ticket, &seats);
        if link.is_some_and(|link| !self.is_link_down(link)) {
            return link;
        }
        self.dial_any();
        link.filter(|_| !self.links.values().any(|link| link.dial.as_ref().is_some_and(|dial| dial.is_awaited)))
    }

    fn has_tried(&self, ticket: Ticket, node: u64) -> bool {
        let operation = &self.operations[&ticket];
        let is_there = |(link, _): &(LinkId, u64)| self.links.get(link).is_some_and(|link| link.seat.node == node);
        operation.failed_nodes.contains(&node) || operation.flights.iter().any(is_there)
    }

    /// The best of all open connections.
    fn stand_in(&self, ticket: Ticket, seats: &[Seat]) -> Option<LinkId> {
        let usable = self.links.iter().filter(|(_, link)| link.dial.is_none() && !link.is_retired);
        let best = usable.min_by_key(|(id, link)| {
            let node = link.seat.node;
            let rank = seats.iter().position(|seat| seat.node == node).unwrap_or(usize::MAX);
            (self.is_link_down(**id), self.has_tried(ticket, node), !seats.contains(&link.seat), rank, link.flights.len(), **id)
        });
        best.map(|(id, _)| *id)
    }

    /// A connection for a further try beside the open ones. `is_failover`: a node without a replica will do.
    pub(super) fn choose_second(&mut self, ticket: Ticket, is_failover: bool) -> Option<LinkId> {
        let seats = self.ranked_seats(self.operations[&ticket].target);
        let is_fresh = |router: &Router, node| !router.topology.is_down(node) && !router.has_tried(ticket, node);
        if let Some(seat) = seats.iter().find(|seat| is_fresh(self, seat.node)) {
            self.dial(*seat);
        }
        let link = self.stand_in(ticket, &seats).filter(|link| is_fresh(self, self.links[link].seat.node));
        if link.is_none() && is_failover {
            self.dial_any();
        }
        link.filter(|link| is_failover || seats.iter().any(|seat| seat.node == self.links[link].seat.node))
    }

    pub(super) fn send_or_queue(&mut self, ticket: Ticket, id: LinkId) {
        let (is_cluster, now, is_named) = (self.topology.is_cluster, self.now, self.operations[&ticket].namespace.is_some());
        let link = self.link(id);
        let may_be_held = link.note_use(now) || is_named;
        if link.queue.is_empty() && link.has_room(is_cluster) && !(may_be_held && self.is_held(ticket, id)) {
            return self.send(ticket, id);
        }
        self.link(id).queue.push_back(ticket);
        self.set_wait(ticket, Wait::Room(id));
    }

    /// Whether the connection must answer a question of the router before it takes this request.
    fn is_held(&mut self, ticket: Ticket, id: LinkId) -> bool {
        self.awaits_sign_of_life(ticket, id) || self.awaits_number(ticket, id)
    }

    pub(super) fn drain_queue(&mut self, id: LinkId) {
        while let Some(link) = self.links.get_mut(&id).filter(|link| link.has_room(self.topology.is_cluster))
            && let Some(ticket) = link.queue.pop_front()
        {
            if self.operations.get(&ticket).is_some_and(|operation| operation.wait == Wait::Room(id)) {
                if self.is_held(ticket, id) {
                    return self.link(id).queue.push_front(ticket);
                }
                self.send(ticket, id);
            }
        }
    }

    /// Lets the operations that wait for room on a link choose again.
    pub(super) fn evict_queue(&mut self, id: LinkId) {
        for ticket in std::mem::take(&mut self.link(id).queue) {
            if self.operations.get(&ticket).is_some_and(|operation| operation.wait == Wait::Room(id)) {
                self.reschedule(ticket, Wait::Turn);
            }
        }
    }

    fn send(&mut self, ticket: Ticket, id: LinkId) {
        let (now, request) = (self.now, self.next_serial());
        let (Some(operation), Some(link)) = (self.operations.get_mut(&ticket), self.links.get_mut(&id)) else { return };
        if operation.first_node.is_none() && !operation.has_deadline && (operation.lane.is_some() || operation.wait != Wait::Turn) {
            operation.give_up_at = after(now, self.config.time_of_all_tries(operation.timeout));
        }
        if now >= operation.give_up_at {
            return self.give_up(ticket);
        }
        if let (Guard::CallId(call_id @ None), Target::Leader(partition)) = (&mut operation.guard, operation.target) {
            *call_id = self.call_ids.draw(partition, now);
        }
        operation.wait = Wait::Answer;
        operation.first_node.get_or_insert(link.seat.node);
        operation.flights.push((id, request));
        if link.outbox.unsent().is_empty() {
            self.actions.push_back(super::Action::Send(id));
        }
        let (deadline, start) = (after(now, operation.timeout).min(operation.give_up_at), link.outbox.end());
        operation.encode(link.outbox.buffer(), request, deadline.since(now));
        let upload = Duration::from_nanos((link.outbox.end() - start) * NS_PER_BYTE);
        let uploaded_at = if link.flights.is_empty() { now } else { link.uploaded_at.max(now) };
        link.uploaded_at = uploaded_at.plus(upload).min(now.plus(UPLOAD_MAX));
        let is_quick = operation.cost == Cost::Quick || operation.stamp.is_some();
        let late = if is_quick { self.pace.late() } else { self.pace.late().max(SLOW_CHECK) };
        let flight = Flight {
            check_at: if self.topology.is_cluster || link.is_stale { link.uploaded_at.plus(late).min(deadline) } else { deadline },
            is_quick,
            is_alone: operation.flights.len() == 1,
            judges_node: is_quick && link.flights.len() < SHALLOW_MAX && !matches!(operation.target, Target::Leader(_)),
            ..Flight::new(Purpose::Try(ticket), now, deadline, link.outbox.end())
        };
        event!(trace, parent: &operation.span, node = link.seat.node, core = link.seat.core, "sent");
        self.wake_at = self.wake_at.min(flight.check_at);
        link.flights.insert(request, flight);
    }
}
